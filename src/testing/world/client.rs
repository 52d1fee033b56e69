//! A simulated client: its connection, its calls and watches, and the history that it records of them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::contests::OpenCall;
use super::responses;
use super::streams::{PAUSE_MIN, StreamEndCause};
use super::watch_style::WatchStyle;
use super::wire::{ServerEvent, WireState};
use super::{MILLI, RunPhase, SECOND, World, WorldEvent};
use crate::history::{
    CallOutcome, DefiniteError, RecordedCall, RecordedRenewal, RecordedRequest, RecordedWatch, ResponseKind,
    SimTime, WatchResponse,
};
use crate::injected_bug::InjectedBug;
use etchd_state::api::codec::{Encode, encode};
use etchd_state::api::requests::{
    LeaseKeepAliveRequest, RangeRequest, WatchCancelRequest, WatchCreateRequest, WatchRequest,
};
use etchd_stdx::limits::watch::STALLED_QUEUE_MESSAGES;
use etchd_stdx::prng::Prng;
use etchd_stdx::types::{LeaseId, Revision};

/// A simulated client.
pub(super) struct SimClient {
    pub(super) id: usize,
    pub(super) prng: Prng,
    pub(super) link: Option<usize>,
    wire: Option<WireState>,
    ready: bool,
    /// The number of the call on each stream.
    pub(super) calls: BTreeMap<u32, usize>,
    /// The calls of contenders on each stream.
    pub(super) lock_calls: BTreeMap<u32, OpenCall>,
    /// The paths of the calls of operators on each stream.
    pub(super) errands: BTreeMap<u32, &'static str>,
    /// The lease and send time of each LeaseTimeToLive query in flight, by link and stream.
    pub(super) ttl_queries: BTreeMap<(usize, u32), (LeaseId, SimTime)>,
    pub(super) watch_stream: Option<u32>,
    /// The open watches of the watch stream, by their ids.
    pub(super) watches: BTreeMap<i64, usize>,
    next_watch_id: i64,
    pub(super) watch_style: WatchStyle,
    /// The number of responses on the watch stream.
    watch_responses: usize,
    /// When the last of them arrived.
    watch_heard: SimTime,
    /// The end of the last long pause between two of them.
    pub(super) paused_until: SimTime,
    /// The watches whose start was not compacted when they were created.
    accepted: BTreeSet<usize>,
    /// The stream's watches that the member has cancelled where etcd would not have.
    interrupted: Vec<usize>,
    held: bool,
    /// True if a compaction has ended a watch of the stream. As in etcd, the stream then gets no more responses to
    /// progress requests.
    compacted: bool,
    pub(super) keepalive_stream: Option<u32>,
    /// Keepalives without a response, in the order in which they were sent.
    renewals: Vec<usize>,
    pub(super) leases: Vec<LeaseId>,
    pub(super) next_lease: LeaseId,
    pub(super) next_value: u64,
    /// The greatest revision that the server has reported to this client.
    pub(super) latest: Revision,
    /// The revision of this client's last compaction.
    pub(super) compacted_at: Revision,
    /// Watches that the client opens again after it lost its connection.
    resume: Vec<WatchCreateRequest>,
    /// Calls to retry: reads without a response, and calls that the member never processed.
    retry: VecDeque<RecordedRequest>,
    /// When the last byte arrived on the connection.
    heard: SimTime,
    /// The client connects again no sooner than this. The delay grows after each failure.
    dial_from: SimTime,
    dial_backoff: SimTime,
}

/// The delay after the first failure to connect. It doubles with each further failure, up to
/// `DIAL_DELAY_MAX`.
const DIAL_BACKOFF: SimTime = 10 * MILLI;
const DIAL_DELAY_MAX: SimTime = SECOND;
/// The maximum number of calls queued for a retry.
const RETRIES_MAX: usize = 16;

impl SimClient {
    /// Creates a disconnected client. `seed` and the injected `bug` also determine how it handles watches.
    pub(super) fn new(id: usize, seed: u64, bug: Option<InjectedBug>) -> SimClient {
        SimClient {
            id,
            prng: Prng::new(seed),
            link: None,
            wire: None,
            ready: false,
            calls: BTreeMap::new(),
            lock_calls: BTreeMap::new(),
            errands: BTreeMap::new(),
            ttl_queries: BTreeMap::new(),
            watch_stream: None,
            watches: BTreeMap::new(),
            next_watch_id: 1,
            watch_style: WatchStyle::of(seed, bug),
            watch_responses: 0,
            watch_heard: 0,
            paused_until: 0,
            accepted: BTreeSet::new(),
            interrupted: Vec::new(),
            held: false,
            compacted: false,
            keepalive_stream: None,
            renewals: Vec::new(),
            leases: Vec::new(),
            next_lease: 1,
            next_value: 0,
            latest: 1,
            compacted_at: 1,
            resume: Vec::new(),
            retry: VecDeque::new(),
            heard: 0,
            dial_from: 0,
            dial_backoff: DIAL_BACKOFF,
        }
    }

    /// The HTTP/2 state of the client's connection. Panics if it is not connected.
    pub(super) fn wire(&mut self) -> &mut WireState {
        self.wire.as_mut().expect("the client is connected")
    }
}

fn rpc_path(request: &RecordedRequest) -> &'static str {
    match request {
        RecordedRequest::Range(_) => "/etcdserverpb.KV/Range",
        RecordedRequest::Put(_) => "/etcdserverpb.KV/Put",
        RecordedRequest::Delete(_) => "/etcdserverpb.KV/DeleteRange",
        RecordedRequest::Txn(_) => "/etcdserverpb.KV/Txn",
        RecordedRequest::Compact(_) => "/etcdserverpb.KV/Compact",
        RecordedRequest::Grant(_) => "/etcdserverpb.Lease/LeaseGrant",
        RecordedRequest::Revoke(_) => "/etcdserverpb.Lease/LeaseRevoke",
    }
}

fn encode_request(request: &RecordedRequest) -> Vec<u8> {
    /// Encodes a protobuf message.
    fn bytes(message: &impl Encode) -> Vec<u8> {
        encode(message)
    }
    match request {
        RecordedRequest::Range(request) => bytes(request),
        RecordedRequest::Put(request) => bytes(&etchd_state::api::requests::PutView::from(request)),
        RecordedRequest::Delete(request) => bytes(request),
        RecordedRequest::Txn(request) => bytes(request),
        RecordedRequest::Compact(request) => bytes(request),
        RecordedRequest::Grant(request) => bytes(request),
        RecordedRequest::Revoke(request) => bytes(request),
    }
}

/// True if a learner rejected a request that only voters serve.
fn is_learner_rejection(text: &str) -> bool {
    text.contains("not supported for learner")
}

/// Maps a gRPC status to an outcome: a definite rejection, or unknown.
fn outcome_of_status(code: u32, text: &str) -> CallOutcome {
    let rejection = match (code, text) {
        (11, text) if text.contains("compacted") => DefiniteError::Compacted,
        (11, _) => DefiniteError::FutureRevision,
        (5, text) if text.contains("lease not found") => DefiniteError::LeaseNotFound,
        (9, text) if text.contains("lease already exists") => DefiniteError::LeaseExists,
        (8, text) if text.contains("space exceeded") => DefiniteError::NoSpace,
        (7, _) => DefiniteError::Denied,
        (3, text)
            if ["revision of auth store is old", "user name is empty"].iter().any(|of| text.contains(of)) =>
        {
            DefiniteError::UsersChanged
        }
        // Another member may accept the request.
        (9, text) if is_learner_rejection(text) => return CallOutcome::Unknown,
        (3 | 5 | 6 | 8 | 9 | 12 | 16, _) => DefiniteError::Other,
        _ => return CallOutcome::Unknown,
    };
    CallOutcome::Rejected(rejection)
}

impl World {
    /// Runs one step of client `id`: it connects if disconnected, or performs one random action if ready. Schedules its
    /// next step.
    pub(super) fn step_client(&mut self, id: usize) {
        let every = self.plan.call_every;
        let client = &mut self.clients[id];
        let next = every / 4 + client.prng.below(every * 3 / 2);
        let (connected, ready) = (client.link.is_some(), client.ready);
        self.after(next, WorldEvent::Client { client: id });
        if !connected {
            if self.clients[id].dial_from > self.now {
                return;
            }
            let link = self.dial(id);
            let (now, window, timeout) = (self.now, self.plan.window_of(id), self.plan.timeout);
            let client = &mut self.clients[id];
            client.link = Some(link);
            client.wire = Some(WireState::new(window));
            client.ready = false;
            client.heard = now;
            self.after(timeout, WorldEvent::LinkTimeout { client: id, link });
        } else if ready {
            self.do_client_work(id);
        }
        self.flush(id);
    }

    /// Sends the HTTP/2 bytes that client `id` has queued to the simulated network.
    pub(super) fn flush(&mut self, id: usize) {
        let client = &mut self.clients[id];
        let (Some(link), Some(wire)) = (client.link, client.wire.as_mut()) else { return };
        let bytes = wire.take_output();
        self.client_sends(link, &bytes);
    }

    /// True if the client has a connection on which it can send requests.
    pub(super) fn is_ready(&self, id: usize) -> bool {
        self.clients[id].ready
    }

    /// The number of client `id`'s recorded unary calls in flight.
    pub(super) fn calls_waiting(&self, id: usize) -> usize {
        self.clients[id].calls.len()
    }

    /// Sends a request from client `id`, records it in the history for the checkers, and returns its HTTP/2 stream ID.
    pub(super) fn call(&mut self, id: usize, request: RecordedRequest) -> u32 {
        let (now, timeout) = (self.now, self.call_timeout());
        let client = &mut self.clients[id];
        let link = client.link.expect("the client is connected");
        let stream = client.wire().open(rpc_path(&request));
        client.wire().send_message(stream, &encode_request(&request), true);
        client.calls.insert(stream, self.history.calls.len());
        let life = self.network.life(link);
        let (invoked, returned) = (now, SimTime::MAX);
        self.history.calls.push(RecordedCall {
            client: id,
            life,
            invoked,
            returned,
            request,
            outcome: CallOutcome::Unknown,
        });
        self.after(timeout, WorldEvent::Timeout { client: id, link, stream });
        stream
    }

    /// Makes client `id` request all keys many times at once, and then stop reading responses for a while.
    pub(super) fn flood(&mut self, id: usize) {
        self.counts.floods += 1;
        for _ in 0..self.plan.flood {
            let every = RangeRequest { key: "k".into(), range_end: "l".into(), ..RangeRequest::default() };
            self.call(id, RecordedRequest::Range(every));
        }
        let link = self.clients[id].link.expect("the client is connected");
        let time = self.delay(100 * MILLI, SECOND);
        self.stop_reading(link, time);
    }

    /// Sends a Defragment request. Its response contains nothing to check.
    pub(super) fn defragment(&mut self, id: usize) {
        self.counts.defragments += 1;
        self.send_request(id, "/etcdserverpb.Maintenance/Defragment", &[]);
    }

    /// Queues an unrecorded request on client `id`'s connection, and returns its HTTP/2 stream ID.
    pub(super) fn send_request(&mut self, id: usize, path: &str, message: &[u8]) -> u32 {
        let wire = self.clients[id].wire();
        let stream = wire.open(path);
        wire.send_message(stream, message, true);
        stream
    }

    /// Sends an unrecorded request through a random connected client. Does nothing if none is connected.
    pub(super) fn send_via_any_client(&mut self, path: &'static str, message: &[u8]) {
        let connected: Vec<usize> =
            self.clients.iter().filter(|client| client.ready).map(|client| client.id).collect();
        if !connected.is_empty() {
            let id = connected[self.prng.below(connected.len() as u64) as usize];
            self.send_request(id, path, message);
            self.flush(id);
        }
    }

    /// Cancels the call on `stream`, if it is still open on the connection `link`. For a call recorded in the history,
    /// the client also abandons the connection if that has been silent for too long.
    pub(super) fn call_timed_out(&mut self, id: usize, link: usize, stream: u32) {
        let client = &mut self.clients[id];
        if client.link != Some(link) {
            return;
        }
        if client.errands.remove(&stream).is_some() {
            client.wire().cancel(stream);
            return self.flush(id);
        }
        let Some(call) = client.calls.remove(&stream) else { return self.cancel_lock_call(id, stream) };
        client.wire().cancel(stream);
        self.history.calls[call].returned = self.now;
        let is_silent = client.heard < self.history.calls[call].invoked;
        let heard = client.heard;
        self.flush(id);
        if is_silent && self.now - heard > self.plan.timeout {
            self.abandon_connection(id, link);
        }
    }

    /// Abandons the connection if it was not established in time.
    pub(super) fn connect_timed_out(&mut self, id: usize, link: usize) {
        let client = &self.clients[id];
        if client.link == Some(link) && !client.ready {
            self.abandon_connection(id, link);
        }
    }

    /// Abandons a connection after a timeout, with a reset or a close at random.
    fn abandon_connection(&mut self, id: usize, link: usize) {
        self.counts.timeout += 1;
        let abort = self.clients[id].prng.chance(1, 2);
        self.hang_up(link, abort);
    }

    /// Handles the history's call number `call`, whose outcome is unknown: a read is usually queued for a retry, a
    /// write never.
    fn retry_if_safe(&mut self, id: usize, call: usize) {
        let request = &self.history.calls[call].request;
        let client = &mut self.clients[id];
        if !request.is_mutation() && client.retry.len() < RETRIES_MAX && client.prng.chance(3, 4) {
            client.retry.push_back(request.clone());
        }
    }

    /// Takes the next call to retry.
    pub(super) fn take_retry(&mut self, id: usize) -> Option<RecordedRequest> {
        let request = self.clients[id].retry.pop_front()?;
        self.counts.retries += 1;
        Some(request)
    }

    /// Opens a watch on the client's watch stream.
    pub(super) fn open_watch(&mut self, id: usize, mut request: WatchCreateRequest) {
        let now = self.now;
        let client = &mut self.clients[id];
        request.watch_id = client.next_watch_id;
        client.next_watch_id += 1;
        let stream = match client.watch_stream {
            Some(stream) => stream,
            None => client.wire().open("/etcdserverpb.Watch/Watch"),
        };
        client.watch_stream = Some(stream);
        client.watches.insert(request.watch_id, self.history.watches.len());
        client.wire().send_message(stream, &encode(&WatchRequest::Create(request.clone())), false);
        if let Some(guest) = self.truth.guest.as_mut().filter(|guest| guest.client == id) {
            guest.watches.push(self.history.watches.len());
        }
        self.history.watches.push(RecordedWatch {
            request,
            sent: now,
            created: None,
            cancel_requested: false,
            responses: Vec::new(),
            closed: None,
            requested_at_end: false,
            resumed: None,
            awaits_end: false,
            is_denied: false,
        });
    }

    pub(super) fn cancel_watch(&mut self, id: usize, watch_id: i64) {
        let client = &mut self.clients[id];
        let Some(stream) = client.watch_stream else { return };
        let watch = client.watches[&watch_id];
        self.history.watches[watch].cancel_requested = true;
        client.wire().send_message(
            stream,
            &encode(&WatchRequest::Cancel(WatchCancelRequest { watch_id })),
            false,
        );
    }

    pub(super) fn request_progress(&mut self, id: usize) {
        let client = &mut self.clients[id];
        let Some(stream) = client.watch_stream else { return };
        client.wire().send_message(stream, &encode(&WatchRequest::Progress), false);
    }

    /// Makes the client stop reading its watch stream if `held`, and otherwise resume reading it.
    pub(super) fn hold_watches(&mut self, id: usize, held: bool) {
        let client = &mut self.clients[id];
        let Some(stream) = client.watch_stream else { return };
        client.held = held;
        client.wire().hold(stream, held);
    }

    /// True if the client has stopped reading its watch stream.
    pub(super) fn is_held(&self, id: usize) -> bool {
        self.clients[id].held
    }

    /// Makes all connected clients read their watch streams again.
    pub(super) fn resume_all_watch_streams(&mut self) {
        for id in 0..self.clients.len() {
            if self.clients[id].wire.is_some() {
                self.hold_watches(id, false);
                self.flush(id);
            }
        }
    }

    /// At the end of a run, sends a progress request on each watch stream that can get a response, and marks its
    /// watches so that the watch checker (C5) expects one.
    pub(super) fn request_progress_at_end(&mut self) {
        let revision = self.truth.revision();
        for id in 0..self.clients.len() {
            if self.clients[id].watch_stream.is_none() {
                continue;
            }
            let watches: Vec<usize> = self.clients[id].watches.values().copied().collect();
            // A watch that starts at a future revision keeps its whole stream from getting progress
            // notifications.
            let future =
                watches.iter().any(|watch| self.history.watches[*watch].request.start_revision > revision);
            if !future && !self.clients[id].compacted {
                watches.iter().for_each(|watch| self.history.watches[*watch].requested_at_end = true);
                self.request_progress(id);
                self.flush(id);
            }
        }
    }

    /// Sends a keepalive and records it in the history. Opens the keepalive stream if necessary.
    pub(super) fn send_keepalive(&mut self, id: usize, lease: LeaseId) {
        let now = self.now;
        let client = &mut self.clients[id];
        let stream = match client.keepalive_stream {
            Some(stream) => stream,
            None => client.wire().open("/etcdserverpb.Lease/LeaseKeepAlive"),
        };
        client.keepalive_stream = Some(stream);
        client.wire().send_message(stream, &encode(&LeaseKeepAliveRequest { id: lease }), false);
        client.renewals.push(self.history.renewals.len());
        let life = self.network.life(client.link.expect("the client is connected"));
        self.history.renewals.push(RecordedRenewal {
            lease,
            life,
            sent: now,
            returned: SimTime::MAX,
            ttl: None,
        });
    }

    /// Takes the create request of a closed watch that client `id` is to reopen, if any.
    pub(super) fn take_watch_to_resume(&mut self, id: usize) -> Option<WatchCreateRequest> {
        let request = self.clients[id].resume.pop()?;
        self.counts.resumed += 1;
        Some(request)
    }

    /// Handles bytes that the member has sent.
    pub(super) fn client_receives(&mut self, link: usize, bytes: &[u8]) {
        let id = self.network.client(link);
        if self.clients[id].link != Some(link) {
            return;
        }
        let mut got = Vec::new();
        self.clients[id].heard = self.now;
        self.clients[id].wire().receive(bytes, &mut got);
        let (mut leaving, mut leaves) = (false, false);
        for what in got {
            match what {
                ServerEvent::Ready => {
                    let client = &mut self.clients[id];
                    client.ready = true;
                    client.dial_backoff = DIAL_BACKOFF;
                }
                ServerEvent::GoAway { last } => {
                    leaving = true;
                    self.handle_unprocessed_calls(id, |stream| stream > last);
                }
                ServerEvent::Rejected { stream } if self.clients[id].calls.contains_key(&stream) => {
                    self.handle_unprocessed_calls(id, |of| of == stream);
                }
                ServerEvent::Rejected { stream } => {
                    self.handle_stream_end(id, stream, CallOutcome::Unknown, u32::MAX)
                }
                ServerEvent::Message { stream, message } => {
                    self.handle_response_message(id, stream, &message)
                }
                ServerEvent::Ended { stream, code, text } => {
                    let is_of_client = !self.clients[id].errands.contains_key(&stream);
                    if is_learner_rejection(&text)
                        && is_of_client
                        && self.plan.operation == super::TestedFeature::LearnersServe
                    {
                        self.violation("C21", "a learner that serves has refused a request".to_owned());
                    }
                    // The client eventually looks for another member.
                    leaves |= is_learner_rejection(&text) && self.clients[id].prng.chance(1, 8);
                    self.record_stream_ends(id, &StreamEndCause::Status(text.clone()), |of| of == stream);
                    self.handle_stream_end(id, stream, outcome_of_status(code, &text), code);
                }
                ServerEvent::Reset { stream } => {
                    self.record_stream_ends(id, &StreamEndCause::Reset, |of| of == stream);
                    self.handle_stream_end(id, stream, CallOutcome::Unknown, u32::MAX);
                }
            }
        }
        self.flush(id);
        if leaving {
            self.clients[id].ready = false;
        }
        if leaves {
            self.hang_up(link, false);
        }
    }

    /// Records the calls on the streams that `which` accepts as never processed, and queues them for a retry.
    fn handle_unprocessed_calls(&mut self, id: usize, which: impl Fn(u32) -> bool) {
        let now = self.now;
        let client = &mut self.clients[id];
        let streams: Vec<u32> = client.calls.keys().copied().filter(|stream| which(*stream)).collect();
        for stream in streams {
            let client = &mut self.clients[id];
            client.wire().forget(stream);
            let call = client.calls.remove(&stream).expect("it was just listed");
            let call = &mut self.history.calls[call];
            call.outcome = CallOutcome::Rejected(DefiniteError::NotTaken);
            call.returned = now;
            self.counts.not_taken += 1;
            if client.retry.len() < RETRIES_MAX {
                client.retry.push_back(call.request.clone());
            }
        }
    }

    /// Records a response message in the history, according to the kind of its stream.
    fn handle_response_message(&mut self, id: usize, stream: u32, message: &[u8]) {
        let now = self.now;
        let client = &mut self.clients[id];
        if client.watch_stream == Some(stream) {
            self.handle_watch_response(id, message);
        } else if client.keepalive_stream == Some(stream) {
            let (lease, ttl) = responses::lease_id_and_ttl(message);
            let at =
                client.renewals.iter().position(|renewal| self.history.renewals[*renewal].lease == lease);
            let Some(at) = at else {
                self.violation("C7", format!("a keepalive's answer for lease {lease} that nobody waits for"));
                return;
            };
            let renewal = &mut self.history.renewals[client.renewals.remove(at)];
            renewal.returned = now;
            renewal.ttl = Some(ttl);
            if ttl == 0 {
                client.leases.retain(|known| *known != lease);
            }
        } else if let Some(open) = client.lock_calls.get(&stream).copied() {
            self.lock_call_responded(open, message);
        } else if let Some(call) = client.calls.get(&stream).copied() {
            let call = &mut self.history.calls[call];
            let (revision, response) = responses::decode_response(&call.request, message);
            if let (RecordedRequest::Grant(grant), CallOutcome::Unknown) = (&call.request, &call.outcome) {
                client.leases.push(grant.id);
            }
            client.latest = client.latest.max(revision);
            if let RecordedRequest::Compact(compact) = &call.request {
                client.compacted_at = client.compacted_at.max(compact.revision);
            }
            call.outcome = CallOutcome::Responded { revision, response };
            call.returned = now;
            if let RecordedRequest::Put(put) = &call.request {
                let key = put.key.clone();
                self.read_elsewhere(id, key);
            }
        } else {
            self.record_ttl(id, stream, message);
        }
    }

    /// Handles the end of a stream of any kind. `code` is the gRPC status, or `u32::MAX` for a reset. Unless it is
    /// 0, a unary call gets `outcome`, and may be retried if that is unknown.
    fn handle_stream_end(&mut self, id: usize, stream: u32, outcome: CallOutcome, code: u32) {
        self.lock_call_ended(id, stream, code);
        self.admin_call_ended(id, stream, code);
        let now = self.now;
        let client = &mut self.clients[id];
        client.errands.remove(&stream);
        if let Some(number) = client.calls.remove(&stream) {
            let call = &mut self.history.calls[number];
            if code != 0 {
                self.counts.denied += u64::from(outcome == CallOutcome::Rejected(DefiniteError::Denied));
                let unknown = outcome == CallOutcome::Unknown;
                call.outcome = outcome;
                call.returned = now;
                if unknown {
                    self.retry_if_safe(id, number);
                }
            }
        } else if client.watch_stream == Some(stream) {
            client.watch_stream = None;
            client.held = false;
            self.watches_closed(id);
        } else if client.keepalive_stream == Some(stream) {
            client.keepalive_stream = None;
            for renewal in std::mem::take(&mut client.renewals) {
                self.history.renewals[renewal].returned = now;
            }
        }
    }

    /// Records a message of the watch stream in its watch's history, with what the checkers need to know about
    /// cancellations. A `OneShot` client cancels and reopens its watch after each unfragmented batch of events.
    fn handle_watch_response(&mut self, id: usize, message: &[u8]) {
        let now = self.now;
        let response = responses::decode_watch(message);
        let client = &mut self.clients[id];
        client.latest = client.latest.max(response.revision);
        client.watch_responses += 1;
        if now - std::mem::replace(&mut client.watch_heard, now) >= PAUSE_MIN {
            client.paused_until = now;
        }
        let compacted = self.truth.seen.last().map_or(0, |seen| seen.compact_revision);
        let at = |revision, what| WatchResponse { at: now, revision, what };
        let guest = self.truth.guest.as_ref().filter(|guest| guest.client == id);
        if response.created && response.canceled && guest.is_some() {
            // The role is gone, or this member does not know it yet. Responses arrive in request order.
            let rejected =
                client.watches.iter().find(|(_, watch)| self.history.watches[**watch].created.is_none());
            let (watch_id, watch) = rejected.map(|(id, watch)| (*id, *watch)).expect("it has asked");
            self.history.watches[watch].closed = Some(now);
            client.watches.remove(&watch_id);
            return;
        }
        // The response to a progress request applies to all watches of the stream.
        if response.watch_id == -1 {
            for watch in client.watches.values() {
                let watch = &mut self.history.watches[*watch];
                if watch.created.is_some() {
                    watch.responses.push(at(response.revision, ResponseKind::Progress));
                }
            }
            return;
        }
        let Some(number) = client.watches.get(&response.watch_id).copied() else {
            // As in etcd, the server still responds to a cancel request for a watch that a compaction has already
            // ended.
            if response.canceled && client.compacted {
                return;
            }
            self.violation("C3", format!("a response for watch {} that is not open", response.watch_id));
            return;
        };
        if response.created {
            // The member keeps a stream open that gets a new watch in time.
            client.interrupted.iter().for_each(|watch| self.history.watches[*watch].awaits_end = false);
        }
        let watch = &mut self.history.watches[number];
        if response.created {
            if watch.request.start_revision == 0 || watch.request.start_revision >= compacted {
                client.accepted.insert(number);
            }
            if watch.created.replace(response.revision).is_some() {
                self.violation("C3", format!("watch {} was created twice", response.watch_id));
            }
            return;
        }
        if response.canceled {
            client.watches.remove(&response.watch_id);
            let compact_revision = response.compact_revision;
            client.compacted |= compact_revision > 0;
            watch.is_denied = response.has_cancel_reason;
            self.counts.denied_watches += u64::from(watch.is_denied);
            self.counts.denied_beside_others += u64::from(watch.is_denied && !client.watches.is_empty());
            let is_buffered_by_etcd =
                watch.request.start_revision == 0 && client.watch_responses < STALLED_QUEUE_MESSAGES;
            if !watch.cancel_requested && (watch.is_denied || is_buffered_by_etcd) {
                watch.awaits_end = client.watches.is_empty();
                client.interrupted.push(number);
            }
            let is_compacted = compact_revision > 0 && !watch.is_denied;
            self.counts.compacted_watches += u64::from(is_compacted);
            watch.responses.push(at(response.revision, ResponseKind::Canceled { compact_revision }));
            // A watch that is held for lack of permission pins no history.
            let was_held = guest.is_some_and(|guest| guest.was_denied(watch));
            if is_compacted && client.accepted.contains(&number) && !was_held {
                self.record_watch_compacted(id, number);
            }
        } else if response.events.is_empty() {
            watch.responses.push(at(response.revision, ResponseKind::Progress));
            watch.awaits_end |= !watch.request.progress_notify;
        } else {
            let (events, fragment) = (response.events, response.fragment);
            let first = events[0].kv.mod_revision;
            self.counts.events_after_compaction += u64::from(first < compacted);
            let period = guest.and_then(|guest| guest.periods_since(first).next());
            let was_held = period.is_some_and(|period| period.allows(watch) == Some(false));
            self.counts.events_after_regrant += u64::from(was_held && watch.created < Some(first));
            watch.responses.push(at(response.revision, ResponseKind::Events { events, fragment }));
            if client.watch_style == WatchStyle::OneShot
                && !fragment
                && !watch.cancel_requested
                && self.phase == RunPhase::Faults
            {
                client.resume.push(client.watch_style.resume(watch));
                self.counts.reopened += 1;
                self.cancel_watch(id, response.watch_id);
            }
        }
    }

    /// Marks all watches of client `id` as closed, after its watch stream has ended. Most are queued to reopen at the
    /// revision that they had reached.
    fn watches_closed(&mut self, id: usize) {
        let now = self.now;
        let client = &mut self.clients[id];
        (client.compacted, client.watch_responses) = (false, 0);
        for watch in std::mem::take(&mut client.interrupted) {
            let watch = &mut self.history.watches[watch];
            watch.closed = Some(now);
            if client.watch_style == WatchStyle::IgnoresCanceled {
                self.counts.cancels_ignored += 1;
                client.resume.push(client.watch_style.resume(watch));
            }
        }
        for (_, watch) in std::mem::take(&mut client.watches) {
            let watch = &mut self.history.watches[watch];
            watch.closed = Some(now);
            if !watch.cancel_requested
                && client.watch_style != WatchStyle::NeverResumes
                && client.prng.chance(3, 4)
            {
                client.resume.push(client.watch_style.resume(watch));
            }
        }
    }

    /// Handles a lost connection, with everything that was in flight on it.
    pub(super) fn handle_lost_connection(&mut self, link: usize) {
        let id = self.network.client(link);
        if self.clients[id].link != Some(link) {
            return;
        }
        self.watches_closed(id);
        while let Some(stream) = self.clients[id].lock_calls.keys().next().copied() {
            self.lock_call_ended(id, stream, u32::MAX);
        }
        let now = self.now;
        let client = &mut self.clients[id];
        let calls = std::mem::take(&mut client.calls);
        client.errands.clear();
        for renewal in std::mem::take(&mut client.renewals) {
            self.history.renewals[renewal].returned = now;
        }
        client.link = None;
        client.wire = None;
        client.ready = false;
        client.held = false;
        client.watch_stream = None;
        client.keepalive_stream = None;
        client.next_watch_id = 1;
        let wait = client.dial_backoff / 2 + client.prng.below(client.dial_backoff);
        client.dial_from = now + wait;
        client.dial_backoff = (2 * client.dial_backoff).min(DIAL_DELAY_MAX);
        for (_, number) in calls {
            let call = &mut self.history.calls[number];
            call.returned = call.returned.min(now);
            if call.outcome == CallOutcome::Unknown {
                self.retry_if_safe(id, number);
            }
        }
    }

    /// True if clients still start new work.
    pub(super) fn is_working(&self) -> bool {
        self.phase < RunPhase::Rest && self.mistakes.allows_traffic()
    }

    /// Makes client `id` stop reading from its connection for a random time of up to 500 ms.
    pub(super) fn pause_reading(&mut self, id: usize) {
        let Some(link) = self.clients[id].link else { return };
        let time = self.delay(MILLI, 500 * MILLI);
        self.stop_reading(link, time);
    }
}
