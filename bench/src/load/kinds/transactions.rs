//! Transactions that read and put several keys, and reads that are followed by a conditional put.

use etchd_protocol::wire::protobuf::{put_bytes_field, put_int_field, put_uint_field};

use super::single::{has_succeeded, parse_get_response, write_get, write_operation};
use super::slots::OperationSlots;
use super::{CallTimes, PendingCall, PutLoad, RequestKind, path, revision};
use crate::checks::ObservationLog;
use crate::load::Nanos;
use crate::load::keys::write_key;

/// Puts many keys with one transaction.
pub struct FillLoad {
    /// Builds the puts.
    pub put: PutLoad,
    /// Puts per transaction.
    pub puts: usize,
}

impl RequestKind for FillLoad {
    /// Builds one transaction that puts the next `puts` keys.
    fn begin(&mut self, _due: Nanos, message: &mut Vec<u8>) -> PendingCall {
        let mut put = Vec::new();
        for _ in 0..self.puts {
            let number = self.put.picker.pick();
            put.clear();
            self.put.write(number, 0, &mut put);
            write_operation(2, &put, message);
        }
        PendingCall { path: path::TXN, call_tag: 0 }
    }
}

/// Reads and puts keys with one transaction.
pub struct TxnLoad {
    put: PutLoad,
    gets: u32,
    puts: u32,
    /// The keys that each transaction puts.
    written: OperationSlots<Vec<u64>>,
}

impl TxnLoad {
    /// Transactions with `gets` reads, and `puts` puts of distinct keys.
    pub fn new(put: PutLoad, gets: u32, puts: u32) -> TxnLoad {
        TxnLoad { put, gets, puts, written: OperationSlots::default() }
    }
}

impl RequestKind for TxnLoad {
    /// Builds one transaction with `gets` reads and `puts` puts, and remembers which keys it puts.
    fn begin(&mut self, due: Nanos, message: &mut Vec<u8>) -> PendingCall {
        let mut request = Vec::new();
        for _ in 0..self.gets {
            request.clear();
            let number = self.put.picker.pick();
            write_get(&self.put.picker.prefix, number, false, &mut request);
            write_operation(1, &request, message);
        }
        let mut keys = Vec::new();
        for _ in 0..self.puts {
            // etcd rejects a transaction that puts a key twice. There are enough keys, so probing finds a free
            // one.
            let mut number = self.put.picker.pick();
            while keys.contains(&number) {
                number = (number + 1) % self.put.picker.count();
            }
            keys.push(number);
            request.clear();
            self.put.write(number, due, &mut request);
            write_operation(2, &request, message);
        }
        PendingCall { path: path::TXN, call_tag: self.written.add(keys) }
    }

    /// Records each of the transaction's puts as acknowledged.
    fn on_response(&mut self, times: CallTimes, call_tag: u64, message: &[u8]) {
        let revision = revision(message);
        for key in self.written.get(call_tag).iter() {
            self.put.log.record_put(*key, times, revision);
        }
    }

    /// Forgets the transaction's keys. Always returns `None`, because a transaction is a single call.
    fn follow_up_call(&mut self, call_tag: u64, _is_ok: bool, _message: &mut Vec<u8>) -> Option<PendingCall> {
        self.written.remove(call_tag);
        None
    }

    /// Takes the record of acknowledged puts, for the final consistency checks.
    fn take_log(&mut self) -> Option<ObservationLog> {
        self.put.take_log()
    }
}

/// Reads a key and puts it if it is unchanged, retrying until that succeeds. This is how Kubernetes updates
/// objects.
pub struct UpdateLoad {
    put: PutLoad,
    run: u64,
    updates: OperationSlots<UpdateOperation>,
}

struct UpdateOperation {
    key: u64,
    due: Nanos,
    /// The revision that was read.
    revision: i64,
    has_read: bool,
    is_done: bool,
}

impl UpdateLoad {
    /// Creates a load that writes with `put`. `run` identifies the run in value stamps.
    pub fn new(put: PutLoad, run: u64) -> UpdateLoad {
        UpdateLoad { put, run, updates: OperationSlots::default() }
    }
}

impl RequestKind for UpdateLoad {
    /// Picks a key and reads it, to learn the revision that the conditional put will compare.
    fn begin(&mut self, due: Nanos, message: &mut Vec<u8>) -> PendingCall {
        let key = self.put.picker.pick();
        write_get(&self.put.picker.prefix, key, false, message);
        let call_tag =
            self.updates.add(UpdateOperation { key, due, revision: 0, has_read: false, is_done: false });
        PendingCall { path: path::RANGE, call_tag }
    }

    /// Records the read or the successful put. After a conflict, marks the key to be read again.
    fn on_response(&mut self, times: CallTimes, call_tag: u64, message: &[u8]) {
        let update = self.updates.get(call_tag);
        if !update.has_read {
            let (revision, stamp) = parse_get_response(self.run, message);
            update.revision = revision;
            update.has_read = true;
            self.put.log.record_read(update.key, times, revision, stamp);
        } else if has_succeeded(message) {
            update.is_done = true;
            self.put.log.record_put(update.key, times, revision(message));
        } else {
            // Another client changed the key, so read it again.
            update.has_read = false;
        }
    }

    /// Follows a read with the conditional put, and a conflict with another read. Returns `None` once the update in
    /// slot `call_tag` has succeeded or a call has failed.
    fn follow_up_call(&mut self, call_tag: u64, is_ok: bool, message: &mut Vec<u8>) -> Option<PendingCall> {
        let UpdateOperation { key, due, revision, has_read, is_done } = *self.updates.get(call_tag);
        if !is_ok || is_done {
            self.updates.remove(call_tag);
            return None;
        }
        if !has_read {
            write_get(&self.put.picker.prefix, key, false, message);
            return Some(PendingCall { path: path::RANGE, call_tag });
        }
        let (mut compare, mut name, mut put) = (Vec::new(), Vec::new(), Vec::new());
        write_key(&self.put.picker.prefix, key, &mut name);
        // Compare that the mod revision (target 2) equals (result 0, so omitted) the one that was read.
        put_uint_field(&mut compare, 2, 2);
        put_bytes_field(&mut compare, 3, &name);
        put_int_field(&mut compare, 6, revision);
        put_bytes_field(message, 1, &compare);
        self.put.write(key, due, &mut put);
        write_operation(2, &put, message);
        Some(PendingCall { path: path::TXN, call_tag })
    }

    /// Takes the record of reads and puts, for the final consistency checks.
    fn take_log(&mut self) -> Option<ObservationLog> {
        self.put.take_log()
    }
}
