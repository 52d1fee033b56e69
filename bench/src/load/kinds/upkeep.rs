//! Requests that keep a store's size steady: key churn and compactions.

use etchd_protocol::wire::protobuf::{put_bytes_field, put_int_field, put_uint_field};

use super::single::{write_get, write_operation};
use super::{CallTimes, PendingCall, PutLoad, RequestKind, path, revision};
use crate::load::Nanos;
use crate::load::keys::{KeyPicker, write_key};

/// Creates a key if it is absent and deletes it otherwise, in one transaction.
pub struct ChurnLoad(pub PutLoad);

impl RequestKind for ChurnLoad {
    /// Builds a transaction that puts the next key if it is absent, and deletes it otherwise.
    fn begin(&mut self, due: Nanos, message: &mut Vec<u8>) -> PendingCall {
        let key = self.0.picker.pick();
        let [mut name, mut compare, mut put, mut delete, mut operation] = [const { Vec::new() }; 5];
        write_key(&self.0.picker.prefix, key, &mut name);
        // Compare the mod revision (target 2) with 0, the default of the omitted value.
        put_uint_field(&mut compare, 2, 2);
        put_bytes_field(&mut compare, 3, &name);
        put_bytes_field(message, 1, &compare);
        self.0.write(key, due, &mut put);
        write_operation(2, &put, message);
        // Otherwise (field 3) the key is deleted (operation 3).
        put_bytes_field(&mut delete, 1, &name);
        put_bytes_field(&mut operation, 3, &delete);
        put_bytes_field(message, 3, &operation);
        PendingCall { path: path::TXN, call_tag: 0 }
    }
}

/// Reads the current revision, and then compacts at the revision of the previous read, as Kubernetes does.
pub struct CompactLoad {
    picker: KeyPicker,
    is_physical: bool,
    /// The revisions of the last read and of the next compaction; 0 if there is none.
    seen: i64,
    due: i64,
}

/// The notes of the two calls.
const READS: u64 = 0;
const COMPACTS: u64 = 1;

impl CompactLoad {
    /// Creates a load that learns the current revision by reading a key from `picker`.
    pub fn new(picker: KeyPicker, is_physical: bool) -> CompactLoad {
        CompactLoad { picker, is_physical, seen: 0, due: 0 }
    }
}

impl RequestKind for CompactLoad {
    /// Reads a key, to learn the current revision.
    fn begin(&mut self, _due: Nanos, message: &mut Vec<u8>) -> PendingCall {
        let key = self.picker.pick();
        write_get(&self.picker.prefix, key, false, message);
        PendingCall { path: path::RANGE, call_tag: READS }
    }

    /// If a read shows a newer revision, schedules a compaction at the revision of the previous read.
    fn on_response(&mut self, _times: CallTimes, call_tag: u64, message: &[u8]) {
        // Servers reject a second compaction at the same revision.
        if call_tag == READS && revision(message) > self.seen {
            self.due = std::mem::replace(&mut self.seen, revision(message));
        }
    }

    /// Follows the read with the Compact call, if a compaction is scheduled.
    fn follow_up_call(&mut self, call_tag: u64, _is_ok: bool, message: &mut Vec<u8>) -> Option<PendingCall> {
        (call_tag == READS && self.due > 0).then(|| {
            put_int_field(message, 1, std::mem::take(&mut self.due));
            put_uint_field(message, 2, self.is_physical.into());
            PendingCall { path: path::COMPACT, call_tag: COMPACTS }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::kinds::int_field;
    use crate::scenario::{ByteSize, KeyChoice, KeySet};

    #[test]
    fn a_compaction_leaves_the_history_since_the_one_before() {
        let keys = KeySet { prefix: "/a/".into(), count: 1, value_size: ByteSize(1), fill: false };
        let mut compact = CompactLoad::new(KeyPicker::new(&keys, KeyChoice::Uniform, 0, 1, 0), true);
        let compacted = [5, 9, 9, 12].map(|newest| {
            let (call, mut message) = (compact.begin(0, &mut Vec::new()), Vec::new());
            compact.on_response(
                CallTimes { due: 0, began: 0, ended: 0 },
                call.call_tag,
                &[0x0a, 2, 0x18, newest],
            );
            compact
                .follow_up_call(call.call_tag, true, &mut message)
                .map(|_| [1, 2].map(|field| int_field(&message, field)))
        });
        assert_eq!(compacted, [None, Some([5, 1]), None, Some([9, 1])]);
    }
}
