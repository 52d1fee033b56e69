//! Requests for one key.

use etchd_protocol::wire::protobuf::{FieldValue, put_bytes_field, put_message_head, put_uint_field};

use super::{CallTimes, PendingCall, RequestKind, bytes_field, for_each_field, int_field, path, revision};
use crate::checks::ObservationLog;
use crate::load::Nanos;
use crate::load::keys::{KeyPicker, key_len, write_key};
use crate::load::stamp::{ValueGenerator, stamped_due_time};

/// Puts one key.
pub struct PutLoad {
    /// Chooses the key.
    pub picker: KeyPicker,
    /// Generates the value.
    pub values: ValueGenerator,
    /// The value size in bytes.
    pub value_bytes: usize,
    /// The acknowledged puts.
    pub log: ObservationLog,
}

impl PutLoad {
    /// Appends the PutRequest for key `number`. `due`, the put's scheduled time, determines the value.
    pub fn write(&self, number: u64, due: Nanos, message: &mut Vec<u8>) {
        put_message_head(message, 1, key_len(&self.picker.prefix, number));
        write_key(&self.picker.prefix, number, message);
        put_message_head(message, 2, self.value_bytes);
        self.values.write(due, self.value_bytes, message);
    }
}

impl RequestKind for PutLoad {
    /// Puts the next key. The call's tag is the key's number.
    fn begin(&mut self, due: Nanos, message: &mut Vec<u8>) -> PendingCall {
        let number = self.picker.pick();
        self.write(number, due, message);
        PendingCall { path: path::PUT, call_tag: number }
    }

    /// Records the acknowledged put. `call_tag` is the key's number.
    fn on_response(&mut self, times: CallTimes, call_tag: u64, message: &[u8]) {
        self.log.record_put(call_tag, times, revision(message));
    }

    /// Takes the record of acknowledged puts, for the final consistency checks.
    fn take_log(&mut self) -> Option<ObservationLog> {
        Some(std::mem::take(&mut self.log))
    }
}

/// Reads one key.
pub struct GetLoad {
    /// Chooses the key.
    pub picker: KeyPicker,
    /// The run that has stamped the values.
    pub run: u64,
    /// Whether a member may respond from its local state.
    pub is_serializable: bool,
    /// The observed reads.
    pub log: ObservationLog,
}

/// Appends the RangeRequest for one key.
pub fn write_get(prefix: &str, number: u64, is_serializable: bool, message: &mut Vec<u8>) {
    put_message_head(message, 1, key_len(prefix, number));
    write_key(prefix, number, message);
    put_uint_field(message, 7, u64::from(is_serializable));
}

/// The mod revision of the key in a range response, and the put's scheduled time from the start of its value. Both are
/// 0 if the key does not exist. The time is also 0 unless run number `run` wrote the value.
pub fn parse_get_response(run: u64, response: &[u8]) -> (i64, Nanos) {
    let kv = bytes_field(response, 2);
    (int_field(kv, 3), stamped_due_time(run, bytes_field(kv, 5)).unwrap_or(0))
}

impl RequestKind for GetLoad {
    /// Reads the next key. The call's tag is the key's number.
    fn begin(&mut self, _due: Nanos, message: &mut Vec<u8>) -> PendingCall {
        let number = self.picker.pick();
        write_get(&self.picker.prefix, number, self.is_serializable, message);
        PendingCall { path: path::RANGE, call_tag: number }
    }

    /// Records a linearizable read of a sampled key for the consistency checks. `call_tag` is the key's number.
    fn on_response(&mut self, times: CallTimes, call_tag: u64, message: &[u8]) {
        // A serializable read may be stale, so it is not checked.
        if !self.is_serializable && self.log.is_sampled(call_tag) {
            let (revision, stamp) = parse_get_response(self.run, message);
            self.log.record_read(call_tag, times, revision, stamp);
        }
    }

    /// Takes the record of observed reads, for the final consistency checks.
    fn take_log(&mut self) -> Option<ObservationLog> {
        Some(std::mem::take(&mut self.log))
    }
}

/// Appends an operation to a transaction. `field` is 1 for a range and 2 for a put.
pub fn write_operation(field: u32, request: &[u8], transaction: &mut Vec<u8>) {
    let mut operation = Vec::new();
    put_bytes_field(&mut operation, field, request);
    // The success branch.
    put_bytes_field(transaction, 2, &operation);
}

/// True if the comparisons of a transaction held.
pub fn has_succeeded(response: &[u8]) -> bool {
    let mut succeeded = false;
    for_each_field(response, |number, value| {
        if let (2, FieldValue::Varint(value)) = (number, value) {
            succeeded = value != 0;
        }
    });
    succeeded
}
