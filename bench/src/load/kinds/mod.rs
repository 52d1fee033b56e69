//! The request kinds: how each builds its requests and interprets the responses.

mod leases;
mod locks;
mod range;
mod single;
pub mod slots;
mod transactions;
mod upkeep;

use etchd_protocol::wire::protobuf::{FieldReader, FieldValue};

use super::Nanos;
use crate::checks::ObservationLog;
use crate::wire::{CallFollowUp, GrpcError};

pub use leases::LeaseLoad;
pub use locks::LockLoad;
pub use range::{RangeLoad, RangeShape};
pub use single::{GetLoad, PutLoad, write_operation};
pub use transactions::{FillLoad, TxnLoad, UpdateLoad};
pub use upkeep::{ChurnLoad, CompactLoad};

/// The gRPC method paths.
pub mod path {
    #![allow(missing_docs, reason = "the names of etcd's API")]
    pub const PUT: &str = "/etcdserverpb.KV/Put";
    pub const RANGE: &str = "/etcdserverpb.KV/Range";
    pub const RANGE_STREAM: &str = "/etcdserverpb.KV/RangeStream";
    pub const TXN: &str = "/etcdserverpb.KV/Txn";
    pub const COMPACT: &str = "/etcdserverpb.KV/Compact";
    pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
    pub const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
    pub const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
    pub const LOCK: &str = "/v3lockpb.Lock/Lock";
    pub const UNLOCK: &str = "/v3lockpb.Lock/Unlock";
}

/// A call whose message has just been written.
#[derive(Clone, Copy, Debug)]
pub struct PendingCall {
    /// The path of the method.
    pub path: &'static str,
    /// An opaque tag that is passed back to the [`RequestKind`] with the response.
    pub call_tag: u64,
}

impl PendingCall {
    /// True if the client half-closes the stream after this message, as it does for every call but a watch.
    pub fn has_single_message(&self) -> bool {
        self.path != path::WATCH
    }
}

/// The timestamps of a call whose response has arrived.
#[derive(Clone, Copy, Debug)]
pub struct CallTimes {
    /// When its operation was due.
    pub due: Nanos,
    /// When the call started. The server cannot have seen it earlier.
    pub began: Nanos,
    /// When the response was read.
    pub ended: Nanos,
}

/// One kind of request. An operation is a sequence of one or more calls, and its latency ends at the last
/// response.
pub trait RequestKind: Send {
    /// Begins an operation that was scheduled for `due`. Appends the message of its first call, and returns that call.
    fn begin(&mut self, due: Nanos, message: &mut Vec<u8>) -> PendingCall;

    /// Handles one response message. `call_tag` comes from the call's `PendingCall`.
    fn on_response(&mut self, _times: CallTimes, _call_tag: u64, _message: &[u8]) {}

    /// Decides whether a streaming call waits, sends another message or is canceled, after the messages just received.
    fn next_stream_action(&mut self, _call_tag: u64) -> CallFollowUp {
        CallFollowUp::Wait
    }

    /// Handles a call's error. Called before [`RequestKind::follow_up_call`].
    fn on_rejection(&mut self, _call_tag: u64, _rejection: &GrpcError) {}

    /// Called when the call with this tag ends, successfully if `is_ok`. Appends the message of the operation's next
    /// call and returns that call, or returns `None` if the operation is complete.
    fn follow_up_call(
        &mut self,
        _call_tag: u64,
        _is_ok: bool,
        _message: &mut Vec<u8>,
    ) -> Option<PendingCall> {
        None
    }

    /// Takes the record of writes and reads for the final consistency checks; `None` if this kind keeps none.
    fn take_log(&mut self) -> Option<ObservationLog> {
        None
    }
}

/// Calls `handle` for each field of a message, up to the first decoding error.
pub fn for_each_field<'a>(message: &'a [u8], mut handle: impl FnMut(u32, FieldValue<'a>)) {
    let mut reader = FieldReader::new(message);
    while let Ok(Some(field)) = reader.next() {
        handle(field.number, field.value);
    }
}

/// The number of occurrences of field number `wanted` in a protobuf message.
pub fn count_fields(message: &[u8], wanted: u32) -> u64 {
    let mut count = 0;
    for_each_field(message, |number, _| count += u64::from(number == wanted));
    count
}

/// The value of the varint field with number `wanted`, or 0 if it is absent.
pub fn int_field(message: &[u8], wanted: u32) -> i64 {
    let mut found = 0;
    for_each_field(message, |number, value| {
        if let (true, FieldValue::Varint(value)) = (number == wanted, value) {
            found = value.cast_signed();
        }
    });
    found
}

/// The value of the bytes field with number `wanted`, or an empty slice if it is absent.
pub fn bytes_field(message: &[u8], wanted: u32) -> &[u8] {
    let mut found: &[u8] = &[];
    for_each_field(message, |number, value| {
        if let (true, FieldValue::Bytes(value)) = (number == wanted, value) {
            found = value;
        }
    });
    found
}

/// The revision in a response's header.
pub fn revision(response: &[u8]) -> i64 {
    int_field(bytes_field(response, 1), 3)
}
