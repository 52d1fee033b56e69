//! The requests of the simple subcommands: single calls and paginated reads.

use etchd_protocol::wire::protobuf::{FieldValue, put_bytes_field, put_int_field, put_uint_field};
use etchd_stdx::prng::Prng;

use super::go::put_varint;
use super::samples::ThreadSamples;
use crate::load::Nanos;
use crate::load::kinds::slots::OperationSlots;
use crate::load::kinds::{
    CallTimes, PendingCall, RequestKind, bytes_field, for_each_field, int_field, path, revision,
};
use crate::load::plan::ThreadShare;
use crate::wire::GrpcError;

/// The page size that Kubernetes' watch cache uses.
const PAGE_KEYS: u64 = 10_000;
/// The gRPC status codes, as Go spells them.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Formats an error as etcd's Go client does.
pub fn error_text(rejection: &GrpcError) -> String {
    if rejection.text.starts_with("etcdserver: ") {
        return rejection.text.clone();
    }
    let code = CODES.get(rejection.code as usize).copied().unwrap_or("Unknown");
    format!("rpc error: code = {code} desc = {}", rejection.text)
}

/// Operations of one call each. `write` appends the message, and returns the path and the report's index.
pub struct SingleCallLoad<W> {
    write: W,
    reports: Vec<ThreadSamples>,
    calls: OperationSlots<(usize, Option<CallTimes>)>,
}

impl<W> SingleCallLoad<W> {
    /// Creates a workload whose `write` appends a request, and returns its gRPC path and the index in `reports` under
    /// which to record it.
    pub fn new(write: W, reports: Vec<ThreadSamples>) -> SingleCallLoad<W> {
        SingleCallLoad { write, reports, calls: OperationSlots::default() }
    }
}

impl<W: FnMut(&mut Vec<u8>) -> (&'static str, usize) + Send> RequestKind for SingleCallLoad<W> {
    /// Writes the next request with the `write` callback, and remembers which report it belongs to.
    fn begin(&mut self, _due: Nanos, message: &mut Vec<u8>) -> PendingCall {
        let (path, report) = (self.write)(message);
        PendingCall { path, call_tag: self.calls.add((report, None)) }
    }

    /// Stores the call's times, which are recorded when the call ends.
    fn on_response(&mut self, times: CallTimes, call_tag: u64, _message: &[u8]) {
        // A stream's latency ends at its last message.
        self.calls.get(call_tag).1 = Some(times);
    }

    /// Counts the error in the call's report.
    fn on_rejection(&mut self, call_tag: u64, rejection: &GrpcError) {
        let report = self.calls.get(call_tag).0;
        self.reports[report].fail(error_text(rejection));
    }

    /// Records the latency if the call succeeded. Always returns `None`, because each operation is a single call.
    fn follow_up_call(&mut self, call_tag: u64, is_ok: bool, _message: &mut Vec<u8>) -> Option<PendingCall> {
        let (report, times) = *self.calls.get(call_tag);
        if let Some(times) = times
            && is_ok
        {
            self.reports[report].add(times.due, times.ended);
        }
        self.calls.remove(call_tag);
        None
    }
}

/// The keys and values that puts write.
#[derive(Clone, Copy, Debug)]
pub struct PutSpec {
    /// The key size in bytes.
    pub key_bytes: usize,
    /// The value size in bytes.
    pub value_bytes: usize,
    /// The number of different keys.
    pub keys: u64,
    /// Whether keys are written sequentially instead of in random order.
    pub is_sequential: bool,
}

/// Generates puts. The threads interleave their indexes to form one sequence.
pub struct PutGenerator {
    writes: PutSpec,
    value: Vec<u8>,
    next: u64,
    step: u64,
    random: Prng,
}

impl PutGenerator {
    /// Creates the generator for one thread.
    pub fn new(writes: PutSpec, share: ThreadShare) -> PutGenerator {
        let mut random = Prng::new(share.run ^ u64::from(share.thread) << 32);
        let value = (0..writes.value_bytes).map(|_| random.next_u64() as u8).collect();
        PutGenerator { writes, value, next: share.thread.into(), step: share.threads.into(), random }
    }

    /// Returns the global index of this thread's next request, and advances it.
    pub fn next_index(&mut self) -> u64 {
        let place = self.next;
        self.next += self.step;
        place
    }

    /// Appends a put of the key with this number.
    pub fn write(&self, number: u64, message: &mut Vec<u8>) {
        put_bytes_field(message, 1, &key(number, self.writes.key_bytes));
        put_bytes_field(message, 2, &self.value);
    }

    /// Appends the next put.
    pub fn write_next(&mut self, message: &mut Vec<u8>) {
        let place = self.next_index();
        let keys = self.writes.keys;
        let number = if self.writes.is_sequential { place % keys } else { self.random.below(keys) };
        self.write(number, message);
    }
}

/// A key of `bytes` bytes: the varint of `number`, padded with zeros.
pub fn key(number: u64, bytes: usize) -> Vec<u8> {
    let mut key = vec![0; bytes];
    put_varint(&mut key, number.cast_signed());
    key
}

/// Appends an operation to a transaction. `branch` is 2 for success and 3 for failure. `kind` is 1 for a range, 2
/// for a put and 3 for a delete.
pub fn add_operation(branch: u32, kind: u32, request: &[u8], transaction: &mut Vec<u8>) {
    let mut operation = Vec::new();
    put_bytes_field(&mut operation, kind, request);
    put_bytes_field(transaction, branch, &operation);
}

/// A read as the flags of `range` describe it.
#[derive(Clone, Debug, Default)]
pub struct RangeSpec {
    /// The first key.
    pub key: Vec<u8>,
    /// The exclusive end of the range; empty for a single key.
    pub end: Vec<u8>,
    /// The maximum number of keys; 0 for no limit.
    pub limit: u64,
    /// Whether a member may respond from its local state.
    pub is_serializable: bool,
    /// Whether to omit values.
    pub keys_only: bool,
    /// Whether to return only the number of keys.
    pub count_only: bool,
}

impl RangeSpec {
    /// Appends the request. A `revision` of 0 reads the latest.
    pub fn write(&self, revision: i64, message: &mut Vec<u8>) {
        put_bytes_field(message, 1, &self.key);
        if !self.end.is_empty() {
            put_bytes_field(message, 2, &self.end);
        }
        put_uint_field(message, 3, self.limit);
        put_int_field(message, 4, revision);
        put_uint_field(message, 7, self.is_serializable.into());
        put_uint_field(message, 8, self.keys_only.into());
        put_uint_field(message, 9, self.count_only.into());
    }
}

/// Reads all keys of a range, page by page and at one revision.
pub struct PagedRangeLoad {
    read: RangeSpec,
    report: ThreadSamples,
    lists: OperationSlots<PagedListState>,
}

struct PagedListState {
    revision: i64,
    /// The start of the next page; empty after the last page.
    next_key: Vec<u8>,
    times: Option<CallTimes>,
}

impl PagedRangeLoad {
    /// Creates a workload that records into `report`.
    pub fn new(read: RangeSpec, report: ThreadSamples) -> PagedRangeLoad {
        PagedRangeLoad {
            read: RangeSpec { limit: PAGE_KEYS, ..read },
            report,
            lists: OperationSlots::default(),
        }
    }
}

impl RequestKind for PagedRangeLoad {
    /// Starts a paginated list by requesting its first page, at the latest revision.
    fn begin(&mut self, _due: Nanos, message: &mut Vec<u8>) -> PendingCall {
        self.read.write(0, message);
        let list = PagedListState { revision: 0, next_key: Vec::new(), times: None };
        PendingCall { path: path::RANGE, call_tag: self.lists.add(list) }
    }

    /// Stores the list's revision and the start key of its next page, if there is one.
    fn on_response(&mut self, times: CallTimes, call_tag: u64, message: &[u8]) {
        let list = self.lists.get(call_tag);
        list.times = Some(times);
        if list.revision == 0 {
            list.revision = revision(message);
        }
        list.next_key.clear();
        // If `more` is set, the next page starts right after this page's last key.
        if int_field(message, 3) != 0 {
            let mut last: &[u8] = &[];
            for_each_field(message, |number, value| {
                if let (2, FieldValue::Bytes(kv)) = (number, value) {
                    last = bytes_field(kv, 1);
                }
            });
            list.next_key.extend_from_slice(last);
            list.next_key.push(0);
        }
    }

    /// Counts the error in the report.
    fn on_rejection(&mut self, _call_tag: u64, rejection: &GrpcError) {
        self.report.fail(error_text(rejection));
    }

    /// Requests the next page of the list in slot `call_tag`. After the last page, records the latency and returns
    /// `None`. A failed call also ends the list.
    fn follow_up_call(&mut self, call_tag: u64, is_ok: bool, message: &mut Vec<u8>) -> Option<PendingCall> {
        let list = self.lists.get(call_tag);
        if is_ok && !list.next_key.is_empty() {
            let key = std::mem::take(&mut list.next_key);
            let revision = list.revision;
            RangeSpec { key, ..self.read.clone() }.write(revision, message);
            return Some(PendingCall { path: path::RANGE, call_tag });
        }
        if let Some(times) = list.times
            && is_ok
        {
            self.report.add(times.due, times.ended);
        }
        self.lists.remove(call_tag);
        None
    }
}
