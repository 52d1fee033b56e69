//! The KV service: Range, RangeStream, Put, DeleteRange, Txn and Compact.
//!
//! Requests are decoded and validated in etcd's order, then admitted, then read or proposed.

use std::collections::VecDeque;

use bytes::Bytes;

use super::freshness::ViewFreshness;
use crate::front::admission::RequiredAccess;
use crate::front::calls::long_response::LongResponse;
use crate::front::calls::range_stream::{RangeChunk, StreamRead};
use crate::front::calls::{Call, CallState, SliceOutcome};
use crate::front::request::{AdmittedRequest, HandlerResult, IncomingRequest, Responder};
use etchd_protocol::session::{Session, StreamId};
use etchd_sequencer::node::SequencerRequest;
use etchd_state::api::codec::{decode, decode_request, decode_txn};
use etchd_state::api::requests::{
    CompactionRequest, DeleteRangeRequest, GetView, PutView, RangeRequest, RequestOp, TxnRequest,
};
use etchd_state::api::responses::{
    BodyBuilder, DeleteRangeResponse, HeaderOnly, LongTxn, PutResponse, RangeResponse, ResponseOp, StoredKv,
    TxnResponse, ValueInclusion, encode_range_stream_chunk,
};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::{self, Status};
use etchd_state::api::{cost, log_payload, validate};
use etchd_state::apply::{ReadState, TxnRun, range_query};
use etchd_state::apply::{need, status_of};
use etchd_stdx::limits;
use etchd_stdx::limits::response::{RECORD_COPIED_BYTES_MAX, SMALL_BYTES, WHOLE_RECORDS_MAX};
use etchd_stdx::types::Revision;
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::{KeyVersion, KvView, OutOfReach, RangeWalk, RecordRef};

/// Serves a get of one key directly, and starts a walk for any other range.
pub(crate) fn range(request: &mut IncomingRequest<'_>) -> HandlerResult {
    super::watch::note_read(&mut request.scope());
    if let Some(get) = GetView::decode(request.message) {
        return get_key(request, get.key);
    }
    let range: RangeRequest = decode_request(request.message)?;
    validate::validate_range(&range)?;
    walk_range(request.admit(RequiredAccess::range(&range))?, &range)
}

/// Reads the newest version of one key. Most reads are of this kind, and need neither a walk nor a call.
fn get_key(request: &mut IncomingRequest<'_>, key: &[u8]) -> HandlerResult {
    let mut admitted = request.admit(RequiredAccess::Keys(key, b""))?;
    let (kv, own) = (&admitted.view.kv, admitted.origin.stream);
    let version = match admitted.context.found_ahead.front() {
        Some(&(stream, version)) if stream == own => {
            admitted.context.found_ahead.pop_front();
            Some(version)
        }
        Some(_) | None => kv.get(key, kv.revision()),
    };
    let record = version.map(|version| kv.record(version.addr));
    let (header, count) = (Some(admitted.newest_header()), i64::from(record.is_some()));
    admitted.context.scheduler.work.charge(1);
    // The record stays outside of the response, whose list would need an allocation.
    let response =
        RangeResponse { header, records: Vec::new(), values: ValueInclusion::Included, more: false, count };
    let mut body = BodyBuilder::with_capacity(0, response_capacity(record.as_slice()));
    response.encode_with(record.as_slice(), &mut body);
    respond_with_records(&mut admitted, body);
    Ok(admitted.finish_handling())
}

/// Starts the walk of a range, or fails if its revision is compacted or in the future.
fn walk_range(admitted: AdmittedRequest<'_, '_>, range: &RangeRequest) -> HandlerResult {
    let kv = &admitted.view.kv;
    let revision = resolve_revision(range.revision, kv)?;
    let state = CallState::Range {
        walk: Box::new(RangeWalk::new(range_query(range, revision))),
        values: ValueInclusion::of(range.keys_only),
        revision: kv.revision(),
    };
    Ok(admitted.read(state))
}

/// Looks up the keys of the session's pipelined gets as a batch, so that their cache misses overlap. Appends the
/// versions to `found`, for the handlers to use.
pub(crate) fn look_up_pipelined_gets(
    session: &Session,
    kv: &KvView,
    found: &mut VecDeque<(StreamId, KeyVersion)>,
) {
    let calls = session.waiting_calls(Rpc::Range as u16);
    let keys = calls.filter_map(|(stream, message)| Some((stream, GetView::decode(message)?.key)));
    kv.get_ahead(keys, |stream, version| found.push_back((stream, version)));
}

/// How fresh the state must be for a Range request: linearizable, or at the revision that a serializable one names. An
/// undecodable request needs none, because its handler rejects it.
pub(crate) fn freshness_of_range(message: &Bytes, _: usize) -> ViewFreshness {
    let of = |serializable, revision| {
        if serializable { ViewFreshness::Revision(revision) } else { ViewFreshness::Linearizable }
    };
    match GetView::decode(message) {
        Some(get) => of(get.serializable, 0),
        None => decode::<RangeRequest>(message)
            .map_or(ViewFreshness::ANY, |range| of(range.serializable, range.revision)),
    }
}

/// The revision that a range reads, or etcd's error if `requested` is compacted or in the future.
fn resolve_revision(requested: Revision, kv: &KvView) -> Result<Revision, Status> {
    kv.resolve(requested).map_err(unreadable_revision_status)
}

/// The status for a revision that can't be read.
pub(crate) fn unreadable_revision_status(why: OutOfReach) -> Status {
    match why {
        OutOfReach::Compacted => status::COMPACTED,
        OutOfReach::Future => status::FUTURE_REV,
    }
}

/// Runs a slice of a range. Once the walk is complete, the response is sent whole or in parts.
pub(crate) fn read_range(to: &mut Responder<'_>, call: &mut Call, work: &mut WorkBudget) -> SliceOutcome {
    if let CallState::Range { walk, values, revision } = &mut call.state {
        let SliceStep::Done(found) = walk.step(&to.view.kv, work) else { return SliceOutcome::More };
        let response = RangeResponse {
            header: Some(to.header(*revision)),
            records: found.records,
            values: *values,
            more: found.more,
            count: found.count,
        };
        if response.records.len() <= WHOLE_RECORDS_MAX {
            respond_to_range(to, &response);
            return SliceOutcome::Done;
        }
        call.state = CallState::Responding(Box::new(LongResponse::of_range(response)));
    }
    continue_long_response(to, call, work)
}

/// Runs one time slice of sending a long response. Sending does not begin while other long responses of the connection
/// are ahead of it.
pub(crate) fn continue_long_response(
    to: &mut Responder<'_>,
    call: &mut Call,
    work: &mut WorkBudget,
) -> SliceOutcome {
    let CallState::Responding(response) = &mut call.state else { unreachable!("the call has its answer") };
    if call.has_no_turn && !response.announced {
        SliceOutcome::More
    } else {
        send_response(to, response, work)
    }
}

fn respond_to_range(to: &mut Responder<'_>, response: &RangeResponse) {
    let mut body = BodyBuilder::with_capacity(0, response_capacity(&response.records));
    response.encode(&mut body);
    respond_with_records(to, body);
}

/// Sends a response. If some of its records must first be paged in from files, a call waits for them.
#[inline]
fn respond_with_records(to: &mut Responder<'_>, body: BodyBuilder) {
    if body.has_unread() { respond_from_files(to, body) } else { to.respond_with_body(body) }
}

/// Sends as much of a response as is possible without waiting for its records' files. A call sends the rest.
#[cold]
fn respond_from_files(to: &mut Responder<'_>, body: BodyBuilder) {
    let (mut response, mut work) =
        (LongResponse::of_body(body), WorkBudget::fetching(limits::slice::READ_BEGIN_UNITS));
    let slice = send_response(to, &mut response, &mut work).or_fetch(&mut work);
    to.context.scheduler.work.charge(work.used());
    if !matches!(slice, SliceOutcome::Done) {
        let call = Call::new(to.origin, CallState::Responding(Box::new(response)));
        to.scope().suspend_read(call, slice);
    }
}

/// Sends parts of a long response while the stream has space. If the response is short, or the session cannot take
/// it in parts, it is gathered and sent whole.
fn send_response(to: &mut Responder<'_>, response: &mut LongResponse, work: &mut WorkBudget) -> SliceOutcome {
    let Some(length) = response.measure(work) else { return SliceOutcome::More };
    let stream = to.origin.stream;
    // A short response is queued whole, and thousands of them may have been waiting for the disk.
    if response.is_short() && to.connection.session.is_backlogged() {
        response.reset_required_records();
        return SliceOutcome::Deferred;
    }
    if !response.announced {
        if response.is_short()
            || response.is_gathering()
            || !to.connection.session.begin_message(stream, length)
        {
            let Some(body) = response.gather(work) else { return SliceOutcome::More };
            to.respond_with_body(body);
            return SliceOutcome::Done;
        }
        response.announced = true;
        to.context.recorder.response_begins(&mut to.origin, to.connection, length, to.context.now);
    }
    loop {
        let space = to.connection.session.stream_space(stream);
        if space == 0 {
            response.reset_required_records();
            return to.wait_for_space();
        }
        let part = space.min(limits::response::PART_BYTES);
        let mut body = BodyBuilder::with_capacity(0, part);
        let is_last = response.fill(&mut body, part, work);
        if body.message_len() > 0 {
            to.append_body(body);
        }
        if is_last {
            to.record_response(length, length);
            to.connection.session.send_status(stream, Status::OK.code, "");
            return SliceOutcome::Done;
        }
        if work.is_spent() {
            return SliceOutcome::More;
        }
    }
}

/// The buffer size to allocate for encoding a response with these records.
fn response_capacity(records: &[RecordRef]) -> usize {
    let copied = records.iter().filter(|record| record.is_copied());
    // Each record also needs a few bytes for its field's tag and length.
    SMALL_BYTES + 8 * records.len() + copied.map(RecordRef::kv_len).sum::<usize>()
}

/// Handles RangeStream: validates and authorizes the range, and starts sending it in chunks.
pub(crate) fn range_stream(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let range: RangeRequest = decode(request.message).map_err(Status::undecodable_message)?;
    validate::validate_range(&range)?;
    validate::validate_range_stream(&range)?;
    let admitted = request.admit(RequiredAccess::range(&range))?;
    let kv = &admitted.view.kv;
    let revision = resolve_revision(range.revision, kv)?;
    let read = StreamRead::new(range, revision, kv.revision(), admitted.context.config.request_bytes_max);
    Ok(admitted.read(CallState::RangeStream(Box::new(read))))
}

/// Runs a slice of a RangeStream.
pub(crate) fn read_range_stream(
    to: &mut Responder<'_>,
    read: &mut StreamRead,
    work: &mut WorkBudget,
) -> SliceOutcome {
    // A chunk in progress continues even if the stream has no space, because a call that waits for space pins no
    // revision.
    if read.pinned().is_none() {
        read.is_waiting = to.connection.session.stream_space(to.origin.stream) == 0;
        if read.is_waiting {
            return to.wait_for_space();
        }
        // Between chunks the stream pins no revision, so a compaction may end it, as in etcd.
        if read.revision() < to.view.kv.compact_revision() {
            to.end(&status::COMPACTED);
            return SliceOutcome::Done;
        }
    }
    let header = to.header(read.header_revision());
    let SliceStep::Done(RangeChunk { response, is_last }) = read.step(&to.view.kv, header, work) else {
        return SliceOutcome::More;
    };
    let mut body = BodyBuilder::with_capacity(0, response_capacity(&response.records));
    encode_range_stream_chunk(&response, &mut body);
    read.adapt_chunk_size(body.message_len());
    to.send_body(body);
    if !is_last {
        return SliceOutcome::More;
    }
    to.end(&Status::OK);
    SliceOutcome::Done
}

pub(crate) fn put(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let put = PutView::decode(request.message).map_err(Status::undecodable_request)?;
    validate::validate_put(&put)?;
    let mut admitted = request.admit(RequiredAccess::Propose)?;
    let proposal = admitted.proposal(cost::of_put(&put), |header| log_payload::encode_put(header, &put))?;
    Ok(admitted.propose(proposal))
}

/// Responds to an applied put. `previous` is the overwritten record, if the client requested `prev_kv`.
pub(crate) fn respond_to_put(to: &mut Responder<'_>, revision: Revision, previous: Option<RecordRef>) {
    let header = to.header(revision);
    if previous.is_none() {
        to.respond(&HeaderOnly { header });
        return;
    }
    let mut body = BodyBuilder::new(0);
    PutResponse { header, prev_kv: previous }.encode(&mut body);
    respond_with_records(to, body);
}

pub(crate) fn delete_range(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let (message, delete): (_, DeleteRangeRequest) = (request.message, decode_request(request.message)?);
    validate::validate_delete_range(&delete)?;
    let mut admitted = request.admit(RequiredAccess::Propose)?;
    // The cost is 0, so that a delete is allowed when the quota is exceeded.
    let proposal = admitted.proposal(0, |header| log_payload::encode_raw(header, message, &delete))?;
    Ok(admitted.propose(proposal))
}

pub(crate) fn respond_to_delete_range(
    to: &mut Responder<'_>,
    revision: Revision,
    deleted: i64,
    previous: Vec<RecordRef>,
) {
    let mut body = BodyBuilder::new(0);
    DeleteRangeResponse { header: to.header(revision), deleted, prev_kvs: previous }.encode(&mut body);
    respond_with_records(to, body);
}

/// Handles Txn: runs a read-only transaction locally, and proposes any other. A proposal reserves memory for its
/// response. If the response size has no bound, it runs as its connection's only long response instead.
pub(crate) fn txn(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let (message, ops_max) = (request.message, request.config().txn_ops_max);
    let txn = decode_txn(message, ops_max)?;
    validate::validate_txn(&txn, ops_max)?;
    if validate::is_read_only(&txn) {
        let admitted = request.admit(RequiredAccess::Reads(&txn))?;
        let kv = &admitted.view.kv;
        let (revision, compact_revision) = (kv.revision(), kv.compact_revision());
        let run = Box::new(TxnRun::new(txn));
        return Ok(admitted.read(CallState::Txn { run, revision, compact_revision }));
    }
    let mut admitted = request.admit(RequiredAccess::Propose)?;
    let mut proposal =
        admitted.proposal(cost::of_txn(&txn), |header| log_payload::encode_raw(header, message, &txn))?;
    proposal.is_plain = need::is_plain(&txn);
    Ok(match response_bytes(&txn) {
        Some(bytes) => admitted.propose_reserving(proposal, bytes.min(limits::request::RESERVED_BYTES_MAX)),
        None => {
            admitted.send_exclusive_request(SequencerRequest::Propose(proposal), |_| CallState::Requested)
        }
    })
}

/// How fresh the state must be for a read-only transaction. Any other transaction needs no freshness, because it runs
/// when it is applied, or is rejected.
pub(crate) fn freshness_of_txn(message: &Bytes, ops_max: usize) -> ViewFreshness {
    let Some(txn) = decode_txn(message, ops_max).ok().filter(validate::is_read_only) else {
        return ViewFreshness::ANY;
    };
    if !validate::is_serializable(&txn) {
        return ViewFreshness::Linearizable;
    }
    let revisions = txn.success.iter().chain(&txn.failure).map(|op| match op {
        RequestOp::Range(range) => range.revision,
        RequestOp::Put(_) | RequestOp::DeleteRange(_) | RequestOp::Txn(_) | RequestOp::None => 0,
    });
    ViewFreshness::Revision(revisions.max().unwrap_or(0))
}

/// True for a read-only transaction that may run on any view.
pub(crate) fn is_serializable_read(message: &Bytes, ops_max: usize) -> bool {
    decode_txn(message, ops_max)
        .is_ok_and(|txn| validate::is_read_only(&txn) && validate::is_serializable(&txn))
}

/// True for a transaction that only reads.
pub(crate) fn is_read_only_txn(message: &Bytes, ops_max: usize) -> bool {
    decode_txn(message, ops_max).is_ok_and(|txn| validate::is_read_only(&txn))
}

/// Estimates the memory that a transaction's ranges and previous values hold until the client reads the response.
/// `None` if an operation may return more than [`WHOLE_RECORDS_MAX`] records.
fn response_bytes(txn: &TxnRequest) -> Option<usize> {
    let of_op = |op: &RequestOp| match op {
        RequestOp::Range(range) if range.range_end.is_empty() || range.count_only => {
            Some(<LongTxn>::range_bytes(1))
        }
        RequestOp::Range(range) => usize::try_from(range.limit)
            .ok()
            .filter(|limit| (1..=WHOLE_RECORDS_MAX).contains(limit))
            .map(<LongTxn>::range_bytes),
        RequestOp::Put(put) if put.prev_kv => Some(RECORD_COPIED_BYTES_MAX),
        RequestOp::DeleteRange(delete) if delete.prev_kv => {
            delete.range_end.is_empty().then_some(RECORD_COPIED_BYTES_MAX)
        }
        RequestOp::Txn(nested) => response_bytes(nested),
        RequestOp::Put(_) | RequestOp::DeleteRange(_) | RequestOp::None => Some(0),
    };
    let of_branch = |ops: &[RequestOp]| ops.iter().map(of_op).sum::<Option<usize>>();
    Some(of_branch(&txn.success)?.max(of_branch(&txn.failure)?))
}

/// Runs a slice of a transaction that only reads.
pub(crate) fn read_txn(to: &mut Responder<'_>, call: &mut Call, work: &mut WorkBudget) -> SliceOutcome {
    let CallState::Txn { run, revision, compact_revision } = &mut call.state else {
        unreachable!("a transaction runs, or has its answer")
    };
    let mut state = ReadState { view: &to.view.kv, revision: *revision, compact_revision: *compact_revision };
    match run.step(&mut state, work) {
        SliceStep::More => return SliceOutcome::More,
        SliceStep::Done(Ok(mut response)) => {
            response.header = to.header(*revision);
            if record_count(&response) > WHOLE_RECORDS_MAX {
                call.state = CallState::Responding(Box::new(LongResponse::of_txn(response)));
                return continue_long_response(to, call, work);
            }
            respond_to_short_txn(to, &response);
        }
        SliceStep::Done(Err(error)) => to.end(&status_of(error)),
    }
    SliceOutcome::Done
}

/// Responds to an applied transaction. A long response is encoded in slices like a long read, so that other
/// requests do not wait for it.
pub(crate) fn respond_to_txn(to: &mut Responder<'_>, mut response: TxnResponse) {
    response.header = to.header(response.header.revision);
    // Thousands of transactions may be in flight when the client stops reading, and a short response copies its
    // records.
    let records_max = if to.connection.session.is_backlogged() { 1 } else { WHOLE_RECORDS_MAX };
    if record_count(&response) > records_max {
        let state = CallState::Responding(Box::new(LongResponse::of_txn(response)));
        let call = Call::new(to.origin, state);
        to.scope().suspend_read(call, SliceOutcome::More);
    } else {
        respond_to_short_txn(to, &response);
    }
}

/// The number of records in a transaction's ranges.
fn record_count(response: &TxnResponse) -> usize {
    let lists = response.responses.iter().map(|response| match response {
        ResponseOp::Range(range) => range.records.len(),
        ResponseOp::Txn(nested) => record_count(nested),
        ResponseOp::Put(_) | ResponseOp::DeleteRange(_) => 0,
    });
    lists.sum()
}

/// Encodes a transaction's response in one piece, and sends it.
fn respond_to_short_txn(to: &mut Responder<'_>, response: &TxnResponse) {
    let lists = response.responses.iter().map(|response| match response {
        ResponseOp::Range(range) => response_capacity(&range.records),
        ResponseOp::Put(_) | ResponseOp::DeleteRange(_) | ResponseOp::Txn(_) => SMALL_BYTES,
    });
    let mut body = BodyBuilder::with_capacity(0, SMALL_BYTES + lists.sum::<usize>());
    response.encode(&mut body);
    respond_with_records(to, body);
}

/// Proposes a compaction. With `physical`, the response waits until the compacted history has been cleaned up.
pub(crate) fn compact(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let (message, compaction): (_, CompactionRequest) = (request.message, decode_request(request.message)?);
    let mut admitted = request.admit(RequiredAccess::Propose)?;
    let mut proposal =
        admitted.proposal(0, |header| log_payload::encode_raw(header, message, &compaction))?;
    proposal.until_clean = compaction.physical;
    Ok(admitted.propose(proposal))
}
