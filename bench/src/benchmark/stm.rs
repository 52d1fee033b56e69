//! Software transactional memory as in etcd's client library, and the optional locks around it.

use std::collections::{BTreeMap, BTreeSet};

use etchd_protocol::wire::protobuf::{FieldValue, put_bytes_field, put_int_field, put_uint_field};
use etchd_stdx::prng::Prng;

use super::requests::{add_operation, error_text, key};
use super::samples::ThreadSamples;
use crate::load::Nanos;
use crate::load::keys::range_end;
use crate::load::kinds::slots::OperationSlots;
use crate::load::kinds::{
    CallTimes, PendingCall, RequestKind, bytes_field, for_each_field, int_field, path, revision,
};
use crate::wire::{CallFollowUp, GrpcError};

/// The gRPC path for deletes, which no other workload sends.
const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
const KEY_BYTES: usize = 16;
/// The name of the lock.
const LOCK: &[u8] = b"stmlock";
/// The key prefix of the lock's waiters.
const WAITING: &[u8] = b"stmlock/";

/// The isolation level of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IsolationLevel {
    /// Reads see committed data, at any revision.
    ReadCommitted,
    /// The keys read must be unchanged at commit.
    RepeatableReads,
    /// In addition, all reads use the revision of the first read.
    Serializable,
    /// In addition, the keys written must be unchanged.
    SerializableSnapshot,
}

impl IsolationLevel {
    fn is_serializable(self) -> bool {
        matches!(self, IsolationLevel::Serializable | IsolationLevel::SerializableSnapshot)
    }
}

/// The lock around each transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StmLock {
    /// There is no lock.
    Stm,
    /// The client locks with transactions and watches, as the Go library does.
    Client,
    /// The client uses the server's lock service.
    Service,
}

/// The settings from the command line.
#[derive(Clone, Copy, Debug)]
pub struct StmSettings {
    /// The isolation level.
    pub isolation: IsolationLevel,
    /// The kind of lock.
    pub locker: StmLock,
    /// The number of distinct keys.
    pub keys: u64,
    /// The number of keys per transaction.
    pub keys_per_txn: u64,
    /// The percentage of a transaction's keys that it overwrites.
    pub write_percent: u64,
    /// The value size in bytes.
    pub value_bytes: usize,
}

/// Runs transactions, retrying each until it commits.
pub struct StmLoad {
    settings: StmSettings,
    report: ThreadSamples,
    random: Prng,
    /// The leases of idle clients.
    leases: Vec<i64>,
    running: OperationSlots<StmTransaction>,
}

struct StmTransaction {
    keys: Vec<Vec<u8>>,
    /// For each key read, its mod revision and the revision of the response.
    reads: BTreeMap<Vec<u8>, (i64, i64)>,
    /// The revision of the first read.
    base: i64,
    has_succeeded: bool,
    step: StmStep,
    lease: i64,
    /// This client's lock key.
    owner: Vec<u8>,
    /// The create revision of `owner`.
    created: i64,
    /// The key of an earlier waiter, and the revision at which it was seen.
    before: Option<(Vec<u8>, i64)>,
    times: Option<CallTimes>,
    has_failed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StmStep {
    /// Calls the lock service.
    Lock,
    /// Creates this client's key in the wait queue.
    Enter,
    /// Searches for an earlier waiter.
    Look,
    /// Waits until that waiter's key is deleted.
    Wait,
    Read,
    Commit,
    Unlock,
}

impl StmLoad {
    /// Creates a workload that records into `report`. With a lock, each client needs a lease.
    pub fn new(settings: StmSettings, report: ThreadSamples, leases: Vec<i64>, seed: u64) -> StmLoad {
        StmLoad { settings, report, random: Prng::new(seed), leases, running: OperationSlots::default() }
    }

    /// Appends the request for the current step of the transaction in slot `call_tag`, and returns the call to send.
    fn write_step_request(&mut self, call_tag: u64, message: &mut Vec<u8>) -> PendingCall {
        let running = self.running.get(call_tag);
        let path = match running.step {
            StmStep::Lock => {
                put_bytes_field(message, 1, LOCK);
                put_int_field(message, 2, running.lease);
                path::LOCK
            }
            StmStep::Enter => {
                running.owner = [WAITING, format!("{:x}", running.lease).as_bytes()].concat();
                let (mut put, mut get, mut first) = (Vec::new(), Vec::new(), Vec::new());
                write_comparison(1, 0, &running.owner, 0, message);
                put_bytes_field(&mut put, 1, &running.owner);
                put_int_field(&mut put, 3, running.lease);
                put_bytes_field(&mut get, 1, &running.owner);
                // The oldest key belongs to the lock holder.
                write_waiter_range(1, 0, &mut first);
                add_operation(2, 2, &put, message);
                add_operation(2, 1, &first, message);
                add_operation(3, 1, &get, message);
                add_operation(3, 1, &first, message);
                path::TXN
            }
            StmStep::Look => {
                write_waiter_range(2, running.created - 1, message);
                path::RANGE
            }
            StmStep::Wait => {
                let (other, revision) = running.before.clone().unwrap_or_default();
                let mut create = Vec::new();
                put_bytes_field(&mut create, 1, &other);
                put_int_field(&mut create, 3, revision);
                put_bytes_field(message, 1, &create);
                path::WATCH
            }
            StmStep::Read => {
                let next = running.keys.iter().find(|key| !running.reads.contains_key(*key));
                let mut read = Vec::new();
                put_bytes_field(&mut read, 1, next.expect("one is left"));
                // The first read of a serializable transaction fixes the revision for the others.
                let is_first = self.settings.isolation.is_serializable() && running.base == 0;
                put_int_field(&mut read, 4, running.base);
                put_uint_field(&mut read, 7, u64::from(!is_first));
                add_operation(2, 1, &read, message);
                path::TXN
            }
            StmStep::Commit => {
                write_commit_txn(self.settings, running, &mut self.random, message);
                path::TXN
            }
            StmStep::Unlock if self.settings.locker == StmLock::Service => {
                put_bytes_field(message, 1, &running.owner);
                path::UNLOCK
            }
            StmStep::Unlock => {
                put_bytes_field(message, 1, &running.owner);
                DELETE
            }
        };
        PendingCall { path, call_tag }
    }
}

impl StmTransaction {
    /// `Commit` if all of the transaction's keys have been read, otherwise `Read`.
    fn read_or_commit_step(&self) -> StmStep {
        if self.keys.iter().all(|key| self.reads.contains_key(key)) { StmStep::Commit } else { StmStep::Read }
    }

    /// Records the mod revision of `key` and the store's revision, both from the `RangeResponse` in `response`.
    fn record_read(&mut self, key: Vec<u8>, response: &[u8]) {
        self.reads.insert(key, (int_field(bytes_field(response, 2), 3), revision(response)));
    }
}

/// Appends a comparison. `target` is 1 for the create revision and 2 for the mod revision. `result` is 0 for equal
/// and 2 for less.
fn write_comparison(target: u64, result: u64, key: &[u8], revision: i64, transaction: &mut Vec<u8>) {
    let mut compare = Vec::new();
    put_uint_field(&mut compare, 1, result);
    put_uint_field(&mut compare, 2, target);
    put_bytes_field(&mut compare, 3, key);
    put_int_field(&mut compare, if target == 1 { 5 } else { 6 }, revision);
    put_bytes_field(transaction, 1, &compare);
}

/// Appends a range request for one of the lock's waiters, by create revision: the oldest if `order` is 1, the newest
/// if it is 2. A `max_create_revision` of 0 means no limit.
fn write_waiter_range(order: u64, max_create_revision: i64, message: &mut Vec<u8>) {
    put_bytes_field(message, 1, WAITING);
    put_bytes_field(message, 2, &range_end(WAITING));
    put_uint_field(message, 3, 1);
    put_uint_field(message, 5, order);
    // Sort by create revision.
    put_uint_field(message, 6, 2);
    put_int_field(message, 13, max_create_revision);
}

/// Appends the commit transaction, which writes only if the keys it depends on are unchanged.
fn write_commit_txn(
    settings: StmSettings,
    running: &StmTransaction,
    random: &mut Prng,
    message: &mut Vec<u8>,
) {
    let writes = running.keys.len() as u64 * settings.write_percent / 100;
    if settings.isolation != IsolationLevel::ReadCommitted {
        for (key, (changed, _)) in &running.reads {
            write_comparison(2, 0, key, *changed, message);
        }
    }
    if settings.isolation == IsolationLevel::SerializableSnapshot {
        let first = running.reads.values().map(|(_, seen)| *seen).min().unwrap_or(0);
        for key in &running.keys[..writes as usize] {
            write_comparison(2, 2, key, first + 1, message);
        }
    }
    for key in &running.keys[..writes as usize] {
        let (mut put, value) = (Vec::new(), (0..settings.value_bytes).map(|_| random.next_u64() as u8));
        put_bytes_field(&mut put, 1, key);
        put_bytes_field(&mut put, 2, &value.collect::<Vec<_>>());
        add_operation(2, 2, &put, message);
    }
    if settings.isolation.is_serializable() {
        // On conflict, fetch the keys for the retry.
        for key in running.reads.keys() {
            let mut read = Vec::new();
            put_bytes_field(&mut read, 1, key);
            add_operation(3, 1, &read, message);
        }
    }
}

/// The responses to a transaction's operations, unwrapped from their `ResponseOp`s.
fn operation_responses(response: &[u8]) -> Vec<&[u8]> {
    let mut found = Vec::new();
    for_each_field(response, |number, value| {
        if let (3, FieldValue::Bytes(operation)) = (number, value) {
            for_each_field(operation, |_, value| {
                if let FieldValue::Bytes(response) = value {
                    found.push(response);
                }
            });
        }
    });
    found
}

impl RequestKind for StmLoad {
    /// Starts a transaction on random keys. Its first request acquires the lock, if one is configured.
    fn begin(&mut self, _due: Nanos, message: &mut Vec<u8>) -> PendingCall {
        let mut numbers = BTreeSet::new();
        while (numbers.len() as u64) < self.settings.keys_per_txn {
            numbers.insert(self.random.below(self.settings.keys));
        }
        let mut running = StmTransaction {
            keys: numbers.into_iter().map(|number| key(number, KEY_BYTES)).collect(),
            reads: BTreeMap::new(),
            base: 0,
            has_succeeded: false,
            step: StmStep::Lock,
            lease: self.leases.pop().unwrap_or(0),
            owner: Vec::new(),
            created: 0,
            before: None,
            times: None,
            has_failed: false,
        };
        running.step = match self.settings.locker {
            StmLock::Stm => running.read_or_commit_step(),
            StmLock::Client => StmStep::Enter,
            StmLock::Service => StmStep::Lock,
        };
        let call_tag = self.running.add(running);
        self.write_step_request(call_tag, message)
    }

    /// Updates the transaction's state from the response to its current step.
    fn on_response(&mut self, times: CallTimes, call_tag: u64, message: &[u8]) {
        let running = self.running.get(call_tag);
        running.times = Some(times);
        match running.step {
            StmStep::Lock => running.owner = bytes_field(message, 2).to_vec(),
            StmStep::Enter => {
                // The first response is the put of this client's key or, if the key existed, its read. The second
                // is the oldest waiter.
                let has_made = int_field(message, 2) != 0;
                let responses = operation_responses(message);
                let own = responses.first().map(|response| bytes_field(response, 2)).unwrap_or_default();
                running.created = if has_made { revision(message) } else { int_field(own, 2) };
                let first = responses.get(1).map(|response| bytes_field(response, 2)).unwrap_or_default();
                let is_first = int_field(first, 2) == 0 || int_field(first, 2) == running.created;
                // The placeholder leads to `Look`, which finds the actual predecessor.
                running.before = (!is_first).then(Default::default);
            }
            StmStep::Look => {
                let other = bytes_field(bytes_field(message, 2), 1).to_vec();
                running.before = (!other.is_empty()).then(|| (other, revision(message)));
            }
            // A delete event (type 1) ends the wait.
            StmStep::Wait => for_each_field(message, |number, value| {
                if let (11, FieldValue::Bytes(event)) = (number, value)
                    && int_field(event, 1) == 1
                {
                    running.before = None;
                }
            }),
            StmStep::Read => {
                let responses = operation_responses(message);
                let next = running.keys.iter().find(|key| !running.reads.contains_key(*key)).cloned();
                if let (Some(key), Some(response)) = (next, responses.first()) {
                    running.record_read(key, response);
                    if self.settings.isolation.is_serializable() && running.base == 0 {
                        running.base = revision(response);
                    }
                }
            }
            StmStep::Commit => {
                running.has_succeeded = int_field(message, 2) != 0;
                let known: Vec<Vec<u8>> = std::mem::take(&mut running.reads).into_keys().collect();
                running.base = 0;
                // The failure branch has read the keys again, in the same order.
                if !running.has_succeeded && self.settings.isolation.is_serializable() {
                    for (key, response) in known.into_iter().zip(operation_responses(message)) {
                        running.record_read(key, response);
                    }
                }
            }
            StmStep::Unlock => {}
        }
    }

    /// Cancels the watch on the lock's previous waiter once that waiter's key is deleted. Otherwise keeps waiting.
    fn next_stream_action(&mut self, call_tag: u64) -> CallFollowUp {
        let running = self.running.get(call_tag);
        if running.step == StmStep::Wait && running.before.is_none() {
            CallFollowUp::Cancel
        } else {
            CallFollowUp::Wait
        }
    }

    /// Marks the transaction as failed, and counts the error in the report.
    fn on_rejection(&mut self, call_tag: u64, rejection: &GrpcError) {
        self.running.get(call_tag).has_failed = true;
        self.report.fail(error_text(rejection));
    }

    /// Advances the transaction to its next step (lock, read, commit or unlock) and returns that step's call. After the
    /// last step, records the latency unless a call was rejected, and returns `None`.
    fn follow_up_call(&mut self, call_tag: u64, is_ok: bool, message: &mut Vec<u8>) -> Option<PendingCall> {
        let locker = self.settings.locker;
        let running = self.running.get(call_tag);
        let has_lock = !matches!(running.step, StmStep::Lock | StmStep::Unlock) && locker != StmLock::Stm;
        let next = match running.step {
            // An error ends the transaction, but the lock must still be released.
            _ if !is_ok => has_lock.then_some(StmStep::Unlock),
            StmStep::Enter | StmStep::Wait if running.before.is_some() || running.step == StmStep::Wait => {
                Some(StmStep::Look)
            }
            StmStep::Look if running.before.is_some() => Some(StmStep::Wait),
            StmStep::Lock | StmStep::Enter | StmStep::Look | StmStep::Wait | StmStep::Read => {
                Some(running.read_or_commit_step())
            }
            StmStep::Commit if !running.has_succeeded => Some(running.read_or_commit_step()),
            StmStep::Commit => has_lock.then_some(StmStep::Unlock),
            StmStep::Unlock => None,
        };
        if let Some(next) = next {
            running.step = next;
            return Some(self.write_step_request(call_tag, message));
        }
        if let Some(times) = running.times
            && !running.has_failed
        {
            self.report.add(times.due, times.ended);
        }
        if running.lease != 0 {
            self.leases.push(running.lease);
        }
        self.running.remove(call_tag);
        None
    }
}
