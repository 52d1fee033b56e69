//! The recorder observes the life cycle of requests, and collects all their metrics, logs and traces.
//!
//! For a request, the calls are [`record_begin`](RequestRecorder::record_begin),
//! [`before_handler`](RequestRecorder::before_handler) and
//! [`after_sampled_handler`](RequestRecorder::after_sampled_handler),
//! [`record_sequencer_reply`](RequestRecorder::record_sequencer_reply) if the sequencer is involved,
//! [`note_response`](RequestRecorder::note_response), and [`ended`](RequestRecorder::ended).
//!
//! Owns: the `counters` for the metrics, the `meter` for `etchd top`, the `access_log`, the `slow_log`, and the
//! spans of `traces`.
//! Always true: nothing here changes what a request does, or when it runs.
//! Not here: the formatting of metrics and log lines (`member::status`, `member::shard`).

pub(crate) mod access_log;
pub(crate) mod counters;
pub(crate) mod meter;
pub(crate) mod slow_log;
mod traces;

use std::sync::Arc;

use super::calls::{Call, CallOrigin, CallState, CallTable};
use super::config::FrontConfig;
use super::connections::connection::ClientConnection;
use crate::watch::WatchMessage;
use access_log::{AccessLine, AccessLog};
use counters::ShardCounters;
use etchd_protocol::session::{ClientLimit, RequestMetadata};
use etchd_protocol::wire::otlp::TraceSpan;
use etchd_sequencer::node::{FromSequencer, SequencerReply, SequencerRequest, View};
use etchd_state::api::log_payload;
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::{self, Status};
use etchd_state::usage::UsageMetric;
use etchd_stdx::limits::slice::EVENT_UNITS;
use etchd_stdx::limits::usage::LOGGED_KEY_BYTES_MAX;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;
use meter::{CostSample, SampleKind, UsageMeter, WATCH_EVENT_UNITS, write_units};
use slow_log::{SlowLog, SlowRequests};
use traces::RequestTracer;

/// A write that takes at least this many work units to apply is charged to its prefix by those units. A faster one
/// counts only by its size.
const LONG_APPLY_UNITS: u32 = 128;

/// What has to be logged or exported about requests that have ended.
pub struct RequestRecords {
    /// The spans of those that are traced.
    pub spans: Vec<TraceSpan>,
    /// The lines of the access log.
    pub lines: Vec<AccessLine>,
    /// The slow ones, if they have to be reported now.
    pub slow: Option<SlowRequests>,
}

/// Something about a client that operators should know.
pub enum ClientWarning {
    /// Watches were denied because their user lost permission.
    DeniedWatches {
        /// The user of the watches.
        user: Arc<str>,
    },
    /// A request was rejected because its token is unknown or has expired.
    InvalidToken {
        /// The client's address, unless it uses a Unix socket.
        address: Option<Arc<str>>,
    },
    /// A response was aborted because it held too much memory or disk space.
    Aborted {
        /// The client's address, unless it uses a Unix socket.
        address: Option<Arc<str>>,
    },
}

/// Counters that are read before and after a handler. Their difference is the request's cost.
pub(crate) struct CounterReadings {
    /// The bytes that wait to be sent on its connection.
    pub unsent_bytes: usize,
    /// The units of work that the connection has used in its part of the turn.
    pub units: u32,
    /// The bytes of proposals that the sequencer has not replied to.
    pub proposed_bytes: usize,
}

/// Where the current request's key must be stored. The code that sends a response does not know the key, so its
/// caller supplies it afterwards. That costs all other requests only one branch.
enum KeyTarget {
    /// The request has ended, and is the slowest so far.
    SlowLog,
    /// The request continues as this long read.
    Call(SlabKey),
}

/// The first key of a call's request, if it has one.
fn first_key(call: &Call) -> Option<&[u8]> {
    match &call.state {
        CallState::Waiting { message, .. }
        | CallState::ReadIndex { message, .. }
        | CallState::Early { message, .. }
        | CallState::NoLeader { message, .. } => meter::peek_request_key(call.origin.rpc, message),
        _ => call.key.as_deref(),
    }
}

/// The recorder of one shard.
pub(crate) struct RequestRecorder {
    pub counters: ShardCounters,
    pub meter: UsageMeter,
    /// Warnings that the event loop has not logged yet.
    pub warnings: Vec<ClientWarning>,
    pub slow_log: SlowLog,
    key_target: Option<(CallOrigin, KeyTarget)>,
    /// Buffers for [`Call::key`], so that writes allocate none. There are at most as many as there have been
    /// calls in flight at once.
    key_buffers: Vec<Vec<u8>>,
    access_log: AccessLog,
    /// `None` if requests are not traced.
    tracer: Option<RequestTracer>,
}

impl RequestRecorder {
    pub(crate) fn new(config: &FrontConfig) -> RequestRecorder {
        RequestRecorder {
            counters: ShardCounters::new(config.is_timed),
            meter: UsageMeter::new(config.seed),
            warnings: Vec::new(),
            slow_log: SlowLog::new(),
            key_target: None,
            key_buffers: Vec::new(),
            access_log: AccessLog::new(config.seed),
            tracer: config.traced_per_million.map(|rate| RequestTracer::new(rate, config.seed)),
        }
    }

    /// Counts a new request, and starts its span and its access log line. Its message has `bytes` bytes.
    #[inline]
    pub(crate) fn record_begin(
        &mut self,
        origin: &CallOrigin,
        from: &ClientConnection,
        meta: &mut RequestMetadata,
        user: Option<&Arc<str>>,
        bytes: usize,
        view: &View,
    ) {
        self.counters.of(origin.rpc).started += 1;
        if let Ok(version) = std::str::from_utf8(meta.client_version().unwrap_or_default()) {
            self.counters.count_client(origin.rpc, version);
        }
        if let Some(tracer) = &mut self.tracer {
            tracer.begin(origin, &from.peer, meta.trace.take());
        }
        if view.settings.access_log.is_on() {
            self.access_log.begin(view.settings.access_log, origin, from, user, bytes);
        }
    }

    /// Counts a response that was aborted for keeping too much memory or disk space alive, and queues a warning.
    pub(crate) fn aborted(&mut self, to: &ClientConnection) {
        self.counters.bounds_reached[ClientLimit::Pinned as usize] += 1;
        self.warnings.push(ClientWarning::Aborted { address: to.peer.address.clone() });
    }

    /// Queues a warning if a request was denied for its token.
    #[cold]
    pub(crate) fn denied(&mut self, from: &ClientConnection, status: &Status) {
        if *status == status::INVALID_AUTH_TOKEN {
            self.warnings.push(ClientWarning::InvalidToken { address: from.peer.address.clone() });
        }
    }

    /// Counts a message of `bytes` bytes on a request stream.
    #[inline]
    pub(crate) fn received(&mut self, origin: &CallOrigin, from: &mut ClientConnection, bytes: usize) {
        self.counters.of(origin.rpc).received += 1;
        from.usage[UsageMetric::Requests as usize] += 1;
        if let Some(line) = self.access_log.of(origin) {
            line.received(bytes);
        }
    }

    /// Records that a request's handler is about to run. Returns true if the request is sampled, in which case
    /// [`RequestRecorder::after_sampled_handler`] must follow.
    #[inline]
    pub(crate) fn before_handler(
        &mut self,
        origin: &CallOrigin,
        message: &[u8],
        view: &View,
        now: Monotonic,
    ) -> bool {
        if let Some(line) = self.access_log.of(origin) {
            line.record_start(meter::peek_request_key(origin.rpc, message), view.kv.revision(), now);
        }
        self.meter.should_sample(SampleKind::Request)
    }

    /// Adds a sampled request's cost to the usage of its key's prefixes. The cost is the difference between the counter
    /// readings before and after its handler.
    pub(crate) fn after_sampled_handler(
        &mut self,
        rpc: Rpc,
        message: &[u8],
        before: &CounterReadings,
        after: &CounterReadings,
    ) {
        let bytes = message.len() + after.unsent_bytes.saturating_sub(before.unsent_bytes);
        let written =
            if after.proposed_bytes > before.proposed_bytes { write_units(message.len()) } else { 0 };
        let units = u64::from(EVENT_UNITS + after.units.saturating_sub(before.units)) + written;
        let sample = CostSample { requests: 1, bytes, units, ..CostSample::default() };
        self.meter.count_sample(SampleKind::Request, meter::peek_request_key(rpc, message), sample);
    }

    /// Charges the work `units` of one time slice of a long read to its client and, if sampled, to its key's prefixes.
    /// `unsent_bytes` is the connection's send backlog before the slice.
    pub(crate) fn record_read_slice(
        &mut self,
        call: &Call,
        on: &mut ClientConnection,
        unsent_bytes: usize,
        units: u32,
    ) {
        on.usage[UsageMetric::Time as usize] += u64::from(units);
        if self.meter.should_sample(SampleKind::Slice) {
            let bytes = on.session.unsent_bytes().saturating_sub(unsent_bytes);
            let sample = CostSample { bytes, units: units.into(), ..CostSample::default() };
            self.meter.count_sample(SampleKind::Slice, call.key.as_deref(), sample);
        }
    }

    /// Saves the first key of a proposed write in its call, because the message is gone by the time the reply
    /// arrives. Other requests are ignored.
    #[inline]
    pub(crate) fn save_proposal_key(&mut self, call: &mut Call, request: &SequencerRequest) {
        let SequencerRequest::Propose(proposal) = request else { return };
        let key = match call.origin.rpc {
            Rpc::Put => log_payload::peek_put_key(&proposal.payload),
            rpc @ (Rpc::Txn | Rpc::DeleteRange) => log_payload::peek_txn_or_delete(&proposal.payload)
                .and_then(|message| meter::peek_request_key(rpc, message)),
            _ => None,
        };
        if let Some(key) = key {
            self.keep_key(call, key);
        }
    }

    /// Stores the key in the call, truncated, in a recycled buffer.
    #[inline]
    fn keep_key(&mut self, call: &mut Call, key: &[u8]) {
        let buffer = call.key.insert(self.key_buffers.pop().unwrap_or_default());
        buffer.clear();
        buffer.extend_from_slice(&key[..key.len().min(LOGGED_KEY_BYTES_MAX)]);
    }

    /// Notes that a request continues as a long read in this call, so that [`RequestRecorder::offer_key`] stores
    /// its key there.
    pub(crate) fn await_key_for_call(&mut self, origin: CallOrigin, call: SlabKey) {
        self.key_target = Some((origin, KeyTarget::Call(call)));
    }

    /// Supplies the first key of a request that has ended or has become a long read. `key` is called only if the
    /// slow-request log or a call is waiting for one.
    #[inline]
    pub(crate) fn offer_key<'k>(
        &mut self,
        origin: &CallOrigin,
        calls: &mut CallTable,
        key: impl FnOnce() -> Option<&'k [u8]>,
    ) {
        if self.key_target.is_some() {
            self.deliver_key(origin, calls, key());
        }
    }

    /// Stores `key` in the slow-request log or in a long read's call, if either is waiting for this request's key.
    #[cold]
    fn deliver_key(&mut self, origin: &CallOrigin, calls: &mut CallTable, key: Option<&[u8]>) {
        let (Some((of, target)), Some(key)) = (self.key_target.take(), key) else { return };
        // The target may be left over from a request without a key.
        if (of.connection, of.stream, of.begun) != (origin.connection, origin.stream, origin.begun) {
            return;
        }
        match target {
            KeyTarget::SlowLog => self.slow_log.set_key(key),
            KeyTarget::Call(call) => {
                if let Some(call) = calls.get_mut(call) {
                    self.keep_key(call, key);
                }
            }
        }
    }

    /// Cleans up after a call that is over: passes its key to the slow-request log or a successor call, if one is
    /// waiting for it, and recycles its key buffer.
    #[inline]
    pub(crate) fn retire(&mut self, call: &mut Call, calls: &mut CallTable) {
        self.offer_key(&call.origin, calls, || first_key(call));
        if let Some(buffer) = call.key.take() {
            self.key_buffers.push(buffer);
        }
    }

    /// Charges the sequencer's work for a call to its client, and records its stage times for the access log. `on`
    /// is `None` if the connection is gone.
    #[inline]
    pub(crate) fn record_sequencer_reply(
        &mut self,
        call: &Call,
        on: Option<&mut ClientConnection>,
        message: &FromSequencer,
        now: Monotonic,
    ) {
        // Only proposals have a payload.
        let (bytes, units) = (call.in_flight.payload, u64::from(message.units));
        let usual = if bytes > 0 { write_units(bytes) } else { 0 };
        if let Some(connection) = on {
            connection.usage[UsageMetric::Time as usize] += usual.max(units);
        }
        if message.units >= LONG_APPLY_UNITS && self.meter.should_sample(SampleKind::LongApply) {
            // The usual work for a write of this size was counted with the request.
            let sample = CostSample { units: units.saturating_sub(usual), ..CostSample::default() };
            self.meter.count_sample(SampleKind::LongApply, call.key.as_deref(), sample);
        }
        if let Some(line) = self.access_log.of(&call.origin) {
            match (&message.reply, &message.stages) {
                (SequencerReply::ReadIndex, _) => line.record_read_index(now),
                (SequencerReply::Applied(outcome), Some(stages)) => {
                    line.applied(stages, outcome.revision_of_write())
                }
                _ => {}
            }
        }
    }

    /// Counts a request to watch this key: as a watch, or as over a per-client limit if it `is_rejected`.
    pub(crate) fn record_watch_request(
        &mut self,
        origin: &CallOrigin,
        on: &mut ClientConnection,
        key: &[u8],
        is_rejected: bool,
        view: &View,
        now: Monotonic,
    ) {
        if let Some(line) = self.access_log.of(origin) {
            line.record_start(Some(key), view.kv.revision(), now);
        }
        self.counters.over_limits += u64::from(is_rejected);
        on.usage[UsageMetric::Watches as usize] += u64::from(!is_rejected);
        if !is_rejected && self.meter.should_sample(SampleKind::Watch) {
            let sample = CostSample {
                requests: 1,
                bytes: key.len(),
                units: EVENT_UNITS.into(),
                watches: 1,
                events: 0,
            };
            self.meter.count_sample(SampleKind::Watch, Some(key), sample);
        }
    }

    /// Counts a message to a watcher, with its events. `head_bytes` gives its length without the events.
    #[inline]
    pub(crate) fn record_watch_message(
        &mut self,
        origin: &CallOrigin,
        on: &mut ClientConnection,
        message: &WatchMessage,
        head_bytes: impl FnOnce() -> usize,
    ) {
        self.counters.of(Rpc::Watch).sent += 1;
        let events = u64::from(message.event_count());
        let units = WATCH_EVENT_UNITS * events;
        on.usage[UsageMetric::Events as usize] += events;
        on.usage[UsageMetric::Time as usize] += units;
        if self.meter.should_sample(SampleKind::Events) {
            let sample = CostSample { bytes: message.pieces_bytes(), units, events, ..CostSample::default() };
            self.meter.count_sample(SampleKind::Events, message.first_key(), sample);
        }
        if let Some(line) = self.access_log.of(origin) {
            line.note_response(head_bytes() + message.pieces_bytes());
        }
    }

    /// Records that `bytes` bytes of a response were passed to the session. `messages` is how many messages start
    /// in them.
    #[inline]
    pub(crate) fn note_response(&mut self, origin: &CallOrigin, messages: u64, bytes: usize) {
        self.counters.of(origin.rpc).sent += messages;
        if let Some(line) = self.access_log.of(origin) {
            line.note_response(bytes);
        }
    }

    /// Records the end of a request in the metrics, the logs and its span. `response_bytes` is the size of a unary
    /// response.
    pub(crate) fn ended(
        &mut self,
        origin: &CallOrigin,
        from: &ClientConnection,
        status: &Status,
        response_bytes: usize,
        now: Monotonic,
    ) {
        if !origin.is_counted {
            self.count_end(origin, from, status, response_bytes, now);
        }
        self.end_line_and_span(origin, status, now);
    }

    /// Records a request in the metrics and the slow-request log when its long response begins. As in etcd, they leave
    /// out the time that its client takes to download that.
    pub(crate) fn response_begins(
        &mut self,
        origin: &mut CallOrigin,
        from: &ClientConnection,
        bytes: usize,
        now: Monotonic,
    ) {
        origin.is_counted = true;
        self.count_end(origin, from, &Status::OK, bytes, now);
    }

    #[inline]
    fn count_end(
        &mut self,
        origin: &CallOrigin,
        from: &ClientConnection,
        status: &Status,
        response_bytes: usize,
        now: Monotonic,
    ) {
        let took = now.since(origin.begun);
        self.counters.ended(origin.rpc, status.code, took);
        if took > self.slow_log.threshold && self.slow_log.record(origin, from, took, response_bytes) {
            self.key_target = Some((*origin, KeyTarget::SlowLog));
        }
        self.meter.ended(origin.rpc, status.code, now.0.saturating_sub(origin.begun.0));
    }

    /// Ends the access log line and the span of a request whose client no longer waits. The metrics count it only
    /// when it has [`ended`](RequestRecorder::ended).
    #[inline]
    pub(crate) fn end_line_and_span(&mut self, origin: &CallOrigin, status: &Status, now: Monotonic) {
        if let Some(line) = self.access_log.of(origin) {
            line.ended(status.code, now);
        }
        if let Some(tracer) = &mut self.tracer {
            tracer.end(origin, status, now);
        }
    }

    /// Handles a completed send: finishes the access log lines of the responses that are now fully sent.
    #[inline]
    pub(crate) fn sent(&mut self, connection: &mut ClientConnection, now: Monotonic) {
        self.access_log.complete(connection, false, now);
    }

    /// Ends the spans and access log lines of a closed connection, and collects its remaining usage.
    pub(crate) fn closed(&mut self, connection: &mut ClientConnection, now: Monotonic) {
        if let Some(tracer) = &mut self.tracer {
            tracer.end_all(connection.key, &status::CONTEXT_CANCELED, now);
        }
        self.access_log.complete(connection, true, now);
        self.meter.collect(connection);
    }

    /// What has to be logged or exported about the requests that have ended since the last call.
    pub(crate) fn take_records(&mut self, now: Monotonic) -> RequestRecords {
        RequestRecords {
            spans: self.tracer.as_mut().map(|tracer| std::mem::take(&mut tracer.ended)).unwrap_or_default(),
            lines: std::mem::take(&mut self.access_log.lines),
            slow: self.slow_log.poll(now),
        }
    }
}
