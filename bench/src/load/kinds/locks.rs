//! Locks for which clients compete.

use etchd_protocol::wire::protobuf::{put_bytes_field, put_int_field, put_uint_field};

use super::slots::OperationSlots;
use super::{CallTimes, PendingCall, PutLoad, RequestKind, bytes_field, int_field, path, revision};
use crate::checks::{LockHoldInterval, ObservationLog};
use crate::load::Nanos;
use crate::load::keys::write_key;

/// Acquires a lock, puts the key of the same name, and releases the lock. Each in-flight operation has its own
/// lease, which later operations reuse.
pub struct LockLoad {
    put: PutLoad,
    ttl_seconds: u64,
    /// Unused leases, and when each was granted.
    leases: Vec<(i64, Nanos)>,
    calls: OperationSlots<LockOperation>,
}

struct LockOperation {
    key: u64,
    due: Nanos,
    lease: i64,
    granted: Nanos,
    /// The key of the owner, once the lock is held.
    owner: Vec<u8>,
    held_since: Nanos,
    step: LockStep,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum LockStep {
    Grant,
    Lock,
    Put,
    Unlock,
}

impl LockLoad {
    /// Locks the keys that `put` chooses, with leases whose TTL is `ttl_seconds`.
    pub fn new(put: PutLoad, ttl_seconds: u64) -> LockLoad {
        LockLoad { put, ttl_seconds, leases: Vec::new(), calls: OperationSlots::default() }
    }

    /// Appends the Lock request of the operation in slot `call_tag`, and returns its call.
    fn write_lock_request(&mut self, call_tag: u64, message: &mut Vec<u8>) -> PendingCall {
        let LockOperation { key, lease, .. } = *self.calls.get(call_tag);
        let mut name = Vec::new();
        write_key(&self.put.picker.prefix, key, &mut name);
        put_bytes_field(message, 1, &name);
        put_int_field(message, 2, lease);
        PendingCall { path: path::LOCK, call_tag }
    }
}

impl RequestKind for LockLoad {
    /// Picks a lock and requests it with an unused lease. If no fresh lease is available, requests a lease first.
    fn begin(&mut self, due: Nanos, message: &mut Vec<u8>) -> PendingCall {
        // Reuse a lease only if at least half of its TTL remains.
        let oldest = due.saturating_sub(self.ttl_seconds * 500_000_000);
        let known = self.leases.pop().filter(|(_, granted)| *granted >= oldest);
        let (lease, granted) = known.unwrap_or((0, due));
        let step = if known.is_some() { LockStep::Lock } else { LockStep::Grant };
        let key = self.put.picker.pick();
        let call_tag = self.calls.add(LockOperation {
            key,
            due,
            lease,
            granted,
            owner: Vec::new(),
            held_since: 0,
            step,
        });
        if known.is_some() {
            return self.write_lock_request(call_tag, message);
        }
        put_uint_field(message, 1, self.ttl_seconds);
        PendingCall { path: path::GRANT, call_tag }
    }

    /// Stores the lease ID or the lock owner's key, or records the put or the interval for which the lock was held.
    fn on_response(&mut self, times: CallTimes, call_tag: u64, message: &[u8]) {
        let call = self.calls.get(call_tag);
        match call.step {
            LockStep::Grant => call.lease = int_field(message, 2),
            LockStep::Lock => {
                call.owner = bytes_field(message, 2).to_vec();
                call.held_since = times.ended;
            }
            LockStep::Put => self.put.log.record_put(call.key, times, revision(message)),
            // The server may have released the lock as soon as the call started.
            LockStep::Unlock => {
                let hold = LockHoldInterval { lock: call.key, from: call.held_since, to: times.began };
                self.put.log.record_lock_hold(hold);
            }
        }
    }

    /// Returns the next call (grant, lock, put, unlock) of the operation in slot `call_tag`; `None` after the unlock or
    /// an error. A successful operation's lease is kept for reuse.
    fn follow_up_call(&mut self, call_tag: u64, is_ok: bool, message: &mut Vec<u8>) -> Option<PendingCall> {
        let call = self.calls.get(call_tag);
        let step = call.step;
        if is_ok && step != LockStep::Unlock {
            if step == LockStep::Grant {
                call.step = LockStep::Lock;
                return Some(self.write_lock_request(call_tag, message));
            }
            if step == LockStep::Lock {
                call.step = LockStep::Put;
                let (key, due) = (call.key, call.due);
                self.put.write(key, due, message);
                return Some(PendingCall { path: path::PUT, call_tag });
            }
            call.step = LockStep::Unlock;
            put_bytes_field(message, 1, &call.owner);
            return Some(PendingCall { path: path::UNLOCK, call_tag });
        }
        // After an error the lease is dropped, and its expiry releases any lock that it holds.
        if is_ok {
            self.leases.push((call.lease, call.granted));
        }
        self.calls.remove(call_tag);
        None
    }

    /// Takes the record of the puts and held locks, for the final consistency checks.
    fn take_log(&mut self) -> Option<ObservationLog> {
        self.put.take_log()
    }
}
