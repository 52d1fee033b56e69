//! Reads of many keys.

use etchd_protocol::wire::protobuf::{FieldValue, put_bytes_field, put_int_field, put_uint_field};

use super::slots::OperationSlots;
use super::{CallTimes, PendingCall, RequestKind, bytes_field, for_each_field, path, revision};
use crate::load::Nanos;
use crate::load::keys::{KeyPicker, range_end, write_key};

/// What one request reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RangeShape {
    /// One response's worth of keys, starting at a random key.
    Some,
    /// All keys, page by page and at one revision.
    Pages,
    /// All keys with one RangeStream.
    Stream,
}

/// Reads many keys.
pub struct RangeLoad {
    picker: KeyPicker,
    limit: u32,
    is_serializable: bool,
    reads: RangeShape,
    /// Lists that are read page by page.
    lists: OperationSlots<Pagination>,
}

/// The pagination state of a list.
#[derive(Default)]
struct Pagination {
    revision: i64,
    last_key: Vec<u8>,
    has_more: bool,
}

impl RangeLoad {
    /// Reads up to `limit` keys per response; 0 for no limit.
    pub fn new(picker: KeyPicker, limit: u32, reads: RangeShape, is_serializable: bool) -> RangeLoad {
        RangeLoad { picker, limit, is_serializable, reads, lists: OperationSlots::default() }
    }

    /// Appends a request for the keys from `key` to the end of the prefix. A `revision` of 0 reads the latest.
    fn write(&self, key: &[u8], revision: i64, message: &mut Vec<u8>) {
        put_bytes_field(message, 1, key);
        put_bytes_field(message, 2, &range_end(self.picker.prefix.as_bytes()));
        put_uint_field(message, 3, u64::from(self.limit));
        put_int_field(message, 4, revision);
        put_uint_field(message, 7, u64::from(self.is_serializable));
    }
}

impl RequestKind for RangeLoad {
    /// Requests a range from a random key, the first page of all keys, or a stream of all keys, according to `reads`.
    fn begin(&mut self, _due: Nanos, message: &mut Vec<u8>) -> PendingCall {
        let (mut key, mut call) = (Vec::new(), PendingCall { path: path::RANGE, call_tag: 0 });
        match self.reads {
            RangeShape::Some => {
                let number = self.picker.pick();
                write_key(&self.picker.prefix, number, &mut key);
            }
            RangeShape::Pages => {
                key.extend_from_slice(self.picker.prefix.as_bytes());
                call.call_tag = self.lists.add(Pagination::default());
            }
            RangeShape::Stream => {
                key.extend_from_slice(self.picker.prefix.as_bytes());
                call.path = path::RANGE_STREAM;
            }
        }
        self.write(&key, 0, message);
        call
    }

    /// For a paginated list, stores its revision, the page's last key, and whether more pages follow.
    fn on_response(&mut self, _times: CallTimes, call_tag: u64, message: &[u8]) {
        if self.reads != RangeShape::Pages {
            return;
        }
        let list = self.lists.get(call_tag);
        if list.revision == 0 {
            list.revision = revision(message);
        }
        let mut last = None;
        list.has_more = false;
        for_each_field(message, |number, value| match (number, value) {
            (2, FieldValue::Bytes(kv)) => last = Some(kv),
            (3, FieldValue::Varint(more)) => list.has_more = more != 0,
            _ => {}
        });
        list.last_key.clear();
        list.last_key.extend_from_slice(bytes_field(last.unwrap_or_default(), 1));
    }

    /// Requests the next page of the paginated list in slot `call_tag`, if there is one and the last call succeeded.
    fn follow_up_call(&mut self, call_tag: u64, is_ok: bool, message: &mut Vec<u8>) -> Option<PendingCall> {
        if self.reads != RangeShape::Pages {
            return None;
        }
        let list = self.lists.get(call_tag);
        if !is_ok || !list.has_more || list.last_key.is_empty() {
            self.lists.remove(call_tag);
            return None;
        }
        // The next key in order.
        list.last_key.push(0);
        let (key, revision) = (std::mem::take(&mut list.last_key), list.revision);
        self.write(&key, revision, message);
        Some(PendingCall { path: path::RANGE, call_tag })
    }
}
