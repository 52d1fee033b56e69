//! Keys with leases.

use std::collections::HashMap;

use etchd_protocol::wire::protobuf::{put_int_field, put_uint_field};
use foldhash::fast::RandomState;

use super::slots::OperationSlots;
use super::{CallTimes, PendingCall, PutLoad, RequestKind, int_field, path, revision};
use crate::checks::{ExpectedEvent, ObservationLog};
use crate::load::Nanos;

/// Registers keys: grants a lease and puts a key with it. With keepalives, the next operation on the same key
/// renews its lease instead, and registers the key again if the lease has expired.
pub struct LeaseLoad {
    put: PutLoad,
    ttl_seconds: u64,
    /// The leases by key, if they are kept alive.
    kept: Option<HashMap<u64, i64, RandomState>>,
    keys_per_lease: u32,
    /// The newest lease, and how many more keys will be attached to it.
    shared: (i64, u32),
    calls: OperationSlots<LeaseRegistration>,
}

struct LeaseRegistration {
    key: u64,
    due: Nanos,
    lease: i64,
    step: RegistrationStep,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RegistrationStep {
    KeepAlive,
    Grant,
    Put,
}

impl LeaseLoad {
    /// Creates a load whose leases have a TTL of `ttl_seconds`. `keep_alive` turns on keepalives. Each new lease
    /// serves `keys_per_lease` puts, which must be at least 1.
    pub fn new(put: PutLoad, ttl_seconds: u64, keep_alive: bool, keys_per_lease: u32) -> LeaseLoad {
        LeaseLoad {
            put,
            ttl_seconds,
            kept: keep_alive.then(HashMap::default),
            keys_per_lease,
            shared: (0, 0),
            calls: OperationSlots::default(),
        }
    }

    /// Appends a LeaseGrant request, and returns its call, tagged with `call_tag`.
    fn write_grant_request(&self, call_tag: u64, message: &mut Vec<u8>) -> PendingCall {
        put_uint_field(message, 1, self.ttl_seconds);
        PendingCall { path: path::GRANT, call_tag }
    }

    /// Appends the put of key number `key` with `lease`, and returns its call, tagged with `call_tag`. `due`, the put's
    /// scheduled time, determines the value.
    fn put_with_lease(
        &self,
        lease: i64,
        (key, due): (u64, Nanos),
        call_tag: u64,
        message: &mut Vec<u8>,
    ) -> PendingCall {
        self.put.write(key, due, message);
        put_int_field(message, 3, lease);
        PendingCall { path: path::PUT, call_tag }
    }
}

impl RequestKind for LeaseLoad {
    /// Picks a key. If the newest lease has fewer than `keys_per_lease` keys, puts the key with it. Otherwise renews
    /// the key's existing lease (with keepalives on), or else grants a new lease.
    fn begin(&mut self, due: Nanos, message: &mut Vec<u8>) -> PendingCall {
        let key = self.put.picker.pick();
        if let (lease, left @ 1..) = self.shared {
            self.shared.1 = left - 1;
            let call_tag = self.calls.add(LeaseRegistration { key, due, lease, step: RegistrationStep::Put });
            return self.put_with_lease(lease, (key, due), call_tag, message);
        }
        let kept = self.kept.as_ref().and_then(|kept| kept.get(&key)).copied();
        let step = if kept.is_some() { RegistrationStep::KeepAlive } else { RegistrationStep::Grant };
        let call_tag = self.calls.add(LeaseRegistration { key, due, lease: kept.unwrap_or(0), step });
        match kept {
            None => self.write_grant_request(call_tag, message),
            Some(lease) => {
                put_int_field(message, 1, lease);
                PendingCall { path: path::KEEP_ALIVE, call_tag }
            }
        }
    }

    /// Stores a granted lease's ID, forgets an expired lease, or records the put as an event that watchers must
    /// receive.
    fn on_response(&mut self, _times: CallTimes, call_tag: u64, message: &[u8]) {
        let call = self.calls.get(call_tag);
        match call.step {
            // A TTL of 0 or less means that the lease has expired.
            RegistrationStep::KeepAlive if int_field(message, 3) <= 0 => call.lease = 0,
            RegistrationStep::Grant => call.lease = int_field(message, 2),
            RegistrationStep::Put => self.put.log.record_event(ExpectedEvent {
                key: call.key,
                revision: revision(message),
                due: call.due,
            }),
            RegistrationStep::KeepAlive => {}
        }
    }

    /// Follows a grant with the put, and a keepalive of an expired lease with a new grant. Otherwise ends the operation
    /// in slot `call_tag`.
    fn follow_up_call(&mut self, call_tag: u64, is_ok: bool, message: &mut Vec<u8>) -> Option<PendingCall> {
        let LeaseRegistration { key, due, lease, step } = *self.calls.get(call_tag);
        match step {
            RegistrationStep::Grant if is_ok => {
                self.calls.get(call_tag).step = RegistrationStep::Put;
                self.shared = (lease, self.keys_per_lease - 1);
                return Some(self.put_with_lease(lease, (key, due), call_tag, message));
            }
            RegistrationStep::KeepAlive if is_ok && lease == 0 => {
                self.calls.get(call_tag).step = RegistrationStep::Grant;
                return Some(self.write_grant_request(call_tag, message));
            }
            RegistrationStep::Put if is_ok => {
                if let Some(kept) = &mut self.kept {
                    kept.insert(key, lease);
                }
            }
            // The lease may have expired.
            RegistrationStep::Put => self.shared.1 = 0,
            _ => {}
        }
        self.calls.remove(call_tag);
        None
    }

    /// Takes the record of the puts, for the final consistency checks.
    fn take_log(&mut self) -> Option<ObservationLog> {
        self.put.take_log()
    }
}
