//! A request as a value, with its sender, its message, and the destination of its response.
//!
//! A handler gets an [`IncomingRequest`]. It decodes the message, and has the request admitted under the identity
//! that came with it. Only an [`AdmittedRequest`] can be responded to, proposed, or passed to the sequencer. A
//! call that responds later uses a [`Responder`].

use std::ops::{Deref, DerefMut, Range};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::admission::{Admission, RequiredAccess, admit};
use super::calls::{Call, CallOrigin, CallState, SliceOutcome};
use super::config::FrontConfig;
use super::connections::connection::ClientConnection;
use super::context::ShardContext;
use super::identity::{CallerIdentity, StreamUser};
use super::permitted::WatchSubscriber;
use super::sequencer::InFlightBytes;
use crate::watch::{StreamKey, WatchCreate};
use etchd_protocol::session::{ClientLimit, RequestMetadata, ResponsePiece, SharedBytes};
use etchd_sequencer::node::{Proposal, SequencerRequest, View};
use etchd_state::api::codec::Encode;
use etchd_state::api::log_payload::{self, EntryHeader};
use etchd_state::api::requests::{InternalRequest, LogOperation};
use etchd_state::api::responses::{self, BodyBuilder, ResponseHeader};
use etchd_state::api::rpcs::{RequestPriority, RpcPermission};
use etchd_state::api::status::{self, Status};
use etchd_state::apply::status_of;
use etchd_state::auth::Caller;
use etchd_state::credentials::CredentialJob;
use etchd_stdx::limits;
use etchd_stdx::limits::account::{HEAD_START_MILLISECONDS, LONG_RESPONSES_MAX};
use etchd_stdx::slab::SlabKey;
use etchd_stdx::types::Revision;
use etchd_store::mvcc::RecordRef;

/// A connection that is being served, with the parts of the shard that its requests use.
pub(super) struct ConnectionScope<'a> {
    pub(super) context: &'a mut ShardContext,
    pub(super) connection: &'a mut ClientConnection,
    pub(super) view: &'a View,
}

impl ConnectionScope<'_> {
    /// The responder for one of the connection's requests.
    pub(super) fn responder(&mut self, origin: CallOrigin) -> Responder<'_> {
        Responder { context: self.context, connection: self.connection, view: self.view, origin }
    }

    /// Stores an unfinished read as a call. `slice`, the outcome of its last time slice, decides what it waits for:
    /// another slice, the send backlog to drain, records to be paged in, or flow-control space on its stream.
    pub(super) fn suspend_read(&mut self, mut call: Call, slice: SliceOutcome) {
        self.connection.charge(&mut call);
        let (origin, lacks_key) = (call.origin, call.key.is_none());
        let key = self.context.calls.insert(call);
        self.connection.calls.insert(origin.stream, key);
        if lacks_key {
            self.context.recorder.await_key_for_call(origin, key);
        }
        match slice {
            SliceOutcome::More => self.context.calls.queue_for_slice(key),
            SliceOutcome::Deferred => self.connection.deferred.push_back(key),
            SliceOutcome::Fetch(fetch) => self.context.calls.suspend_for_fetch(key, fetch),
            SliceOutcome::NoSpace | SliceOutcome::Done => {}
        }
    }
}

/// The destination of a request's response.
pub(super) struct Responder<'a> {
    pub(super) context: &'a mut ShardContext,
    pub(super) connection: &'a mut ClientConnection,
    pub(super) view: &'a View,
    pub(super) origin: CallOrigin,
}

/// A request with a message, before it was admitted.
pub(super) struct IncomingRequest<'a> {
    responder: Responder<'a>,
    pub(super) meta: RequestMetadata,
    pub(super) message: &'a Bytes,
    identity: CallerIdentity,
}

/// An admitted request. It dereferences to its responder.
pub(super) struct AdmittedRequest<'r, 'a> {
    responder: &'r mut Responder<'a>,
    admission: Admission,
}

/// What is left to do for a request when its handler returns. Only an admitted request can have something
/// left to do.
pub(super) struct HandlerOutcome(NextAction);

/// The next step for a request (see [`HandlerOutcome`]).
pub(super) enum NextAction {
    /// Nothing. The response was sent, or a call is waiting to send it.
    Nothing,
    /// Run this read. A short one completes immediately.
    Read(CallState),
    /// Restart the request when it has its turn among the connection's long responses.
    WaitForTurn,
}

/// The result of a handler for requests with one message: what is left to do, or the status that ends the
/// request.
pub(super) type HandlerResult = Result<HandlerOutcome, Status>;

impl HandlerOutcome {
    /// What the caller of the handler must do next.
    pub(super) fn next(self) -> NextAction {
        self.0
    }
}

impl<'a> IncomingRequest<'a> {
    /// A request that has just arrived, or one that restarts after waiting.
    #[inline]
    pub(super) fn new(
        responder: Responder<'a>,
        meta: RequestMetadata,
        message: &'a Bytes,
    ) -> IncomingRequest<'a> {
        let ShardContext { authenticator, now, .. } = &mut *responder.context;
        let ClientConnection { known_token, peer, .. } = &mut *responder.connection;
        let identity = authenticator.identify(known_token, peer, &meta, responder.view, *now);
        IncomingRequest::with_identity(responder, meta, message, identity)
    }

    /// The request for a later message on a stream that has already authenticated as `user`.
    pub(super) fn for_stream_user(
        responder: Responder<'a>,
        meta: RequestMetadata,
        message: &'a Bytes,
        user: &StreamUser,
    ) -> IncomingRequest<'a> {
        let ShardContext { authenticator, now, .. } = &mut *responder.context;
        let known_token = &mut responder.connection.known_token;
        let identity = authenticator.identify_again(
            user,
            responder.origin.rpc,
            known_token,
            &meta,
            responder.view,
            *now,
        );
        IncomingRequest::with_identity(responder, meta, message, identity)
    }

    /// Builds the request. If it names a different user than before, its connection is attributed to that user from
    /// now on.
    #[inline]
    fn with_identity(
        mut responder: Responder<'a>,
        meta: RequestMetadata,
        message: &'a Bytes,
        identity: CallerIdentity,
    ) -> IncomingRequest<'a> {
        // A request without a user, such as a login, does not detach a connection from its user.
        let is_named = identity.user().is_some() || !responder.view.auth.is_enabled();
        if is_named && identity.user() != responder.connection.user.as_ref() {
            responder.context.attribute_to_user(responder.connection, identity.user());
            responder.origin.client = responder.connection.client;
        }
        responder.origin.has_user = identity.user().is_some();
        IncomingRequest { responder, meta, message, identity }
    }

    /// Notifies the recorder that the request has arrived.
    #[inline]
    pub(super) fn record_arrival(&mut self) {
        let Responder { context, connection, view, origin } = &mut self.responder;
        context.recorder.record_begin(
            origin,
            connection,
            &mut self.meta,
            self.identity.user(),
            self.message.len(),
            view,
        );
    }

    /// The member's newest published state.
    pub(super) fn view(&self) -> &'a View {
        self.responder.view
    }

    /// Where the request comes from, and its RPC.
    pub(super) fn origin(&self) -> CallOrigin {
        self.responder.origin
    }

    /// True if the client has closed its side of the connection.
    pub(super) fn has_client_gone(&self) -> bool {
        self.responder.connection.ended
    }

    /// Reborrows the request's connection, the shard's context and the view.
    pub(super) fn scope(&mut self) -> ConnectionScope<'_> {
        self.responder.scope()
    }

    /// Parks the request in a cancellable call, whose state is built from its message and its metadata (which is moved
    /// out). The request is authorized when it restarts.
    pub(super) fn suspend(&mut self, state: impl FnOnce(Bytes, RequestMetadata) -> CallState) -> SlabKey {
        self.responder.open_charged_call(state(self.message.clone(), std::mem::take(&mut self.meta)))
    }

    /// True if the RPC needs a user, and the token's login may be in a log entry that this member has not applied
    /// yet.
    pub(super) fn is_ahead(&self) -> bool {
        self.identity.is_ahead() && self.responder.origin.rpc.row().permission != RpcPermission::Open
    }

    /// The user of the request's token, or `None` if users or roles have changed since the token was issued: an older
    /// signed token may come from a previous password. Call this before [`IncomingRequest::admit`].
    pub(super) fn logged_in_user(&self) -> Option<StreamUser> {
        let auth = &self.responder.view.auth;
        let is_current = self.identity.caller().revision == auth.revision();
        StreamUser::of_token(&self.identity, &self.meta, auth).filter(|_| is_current)
    }

    /// The identity for rechecking the permissions of a watch or observer later. `None` without
    /// `--cancel-denied-watches`. Call this before [`IncomingRequest::admit`].
    pub(super) fn subscriber(&self) -> Option<WatchSubscriber> {
        let Responder { context, connection, view, .. } = &self.responder;
        context.config.cancels_denied_watches.then(|| {
            let user = StreamUser::of_token(&self.identity, &self.meta, &view.auth)
                .or_else(|| StreamUser::of_certificate(&connection.peer, &self.meta));
            WatchSubscriber::new(user, &view.auth)
        })
    }

    pub(super) fn config(&self) -> &FrontConfig {
        &self.responder.context.config
    }

    /// A request id that is unique in the cluster.
    pub(super) fn next_id(&mut self) -> u64 {
        self.responder.context.config.ids.next()
    }

    /// Decides whether the request may run as the user whom it names. A request can be admitted only once,
    /// because its identity moves to the result.
    ///
    /// # Errors
    /// Returns the status that ends the request.
    #[inline]
    pub(super) fn admit(&mut self, wanted: RequiredAccess<'_>) -> Result<AdmittedRequest<'_, 'a>, Status> {
        let identity = std::mem::take(&mut self.identity);
        let Responder { context, connection, view, origin } = &mut self.responder;
        let admission = admit(origin.rpc, identity, wanted, view, &context.config)
            .inspect_err(|status| context.recorder.denied(connection, status))?;
        Ok(AdmittedRequest { responder: &mut self.responder, admission })
    }

    /// The responder of a request that was not admitted. It is for rejections, and for RPCs that need no
    /// permission.
    pub(super) fn without_admission(&mut self) -> &mut Responder<'a> {
        &mut self.responder
    }
}

impl<'a> Deref for AdmittedRequest<'_, 'a> {
    type Target = Responder<'a>;

    fn deref(&self) -> &Responder<'a> {
        self.responder
    }
}

impl<'a> DerefMut for AdmittedRequest<'_, 'a> {
    fn deref_mut(&mut self) -> &mut Responder<'a> {
        self.responder
    }
}

impl AdmittedRequest<'_, '_> {
    /// Responds to a unary RPC.
    pub(super) fn respond(self, message: &impl Encode) -> HandlerOutcome {
        self.responder.respond(message);
        HandlerOutcome(NextAction::Nothing)
    }

    /// The outcome that makes the caller start the read in `state`.
    pub(super) fn read(self, state: CallState) -> HandlerOutcome {
        HandlerOutcome(NextAction::Read(state))
    }

    /// The outcome that queues the request, to restart when its connection may build another long response.
    pub(super) fn wait_for_turn(self) -> HandlerOutcome {
        HandlerOutcome(NextAction::WaitForTurn)
    }

    /// The outcome for a request that needs nothing more: it has its response, or a call that will send it.
    pub(super) fn finish_handling(self) -> HandlerOutcome {
        HandlerOutcome(NextAction::Nothing)
    }

    /// Sends a request to the sequencer. Its reply goes to a new call with this state.
    pub(super) fn send_request(self, request: SequencerRequest, state: CallState) -> HandlerOutcome {
        let call = self.responder.create_call(state);
        self.responder.context.send_request(call, request);
        HandlerOutcome(NextAction::Nothing)
    }

    /// Sends a request to the sequencer. Its reply goes to a new call, whose state receives the admission so that
    /// the request can continue with it.
    pub(super) fn send_request_with_admission(
        self,
        request: SequencerRequest,
        state: impl FnOnce(Admission) -> CallState,
    ) -> HandlerOutcome {
        let call = self.responder.create_call(state(self.admission));
        self.responder.context.send_request(call, request);
        HandlerOutcome(NextAction::Nothing)
    }

    /// Requests a membership change from the sequencer. If the client cancels its call before a leader has
    /// received the change, the change is abandoned.
    pub(super) fn request_membership_change(self, request: SequencerRequest, member: u64) -> HandlerOutcome {
        let call = self.responder.open_call(CallState::Members { changed: member });
        self.responder.context.send_request(call, request);
        HandlerOutcome(NextAction::Nothing)
    }

    /// Proposes an entry. Its outcome becomes the response.
    pub(super) fn propose(self, proposal: Proposal) -> HandlerOutcome {
        self.send_request(SequencerRequest::Propose(proposal), CallState::Requested)
    }

    /// Like [`AdmittedRequest::propose`], and counts `response_bytes` against the in-flight limit until the reply
    /// arrives. Writes in flight complete even if their client stops reading, so nothing else bounds the memory of
    /// their responses.
    pub(super) fn propose_reserving(self, proposal: Proposal, response_bytes: usize) -> HandlerOutcome {
        let Responder { context, origin, .. } = self.responder;
        let in_flight = InFlightBytes { payload: 0, response: response_bytes };
        let call = context.calls.insert(Call { in_flight, ..Call::new(*origin, CallState::Requested) });
        context.send_request(call, SequencerRequest::Propose(proposal));
        HandlerOutcome(NextAction::Nothing)
    }

    /// Proposes an entry for a call that the client can cancel, and whose state gets the admission.
    pub(super) fn propose_cancellable(
        self,
        proposal: Proposal,
        state: impl FnOnce(Admission) -> CallState,
    ) -> HandlerOutcome {
        let call = self.responder.open_charged_call(state(self.admission));
        self.responder.context.send_request(call, SequencerRequest::Propose(proposal));
        HandlerOutcome(NextAction::Nothing)
    }

    /// Like [`AdmittedRequest::send_request_with_admission`], for a possibly long response that is built all at once.
    /// The request waits until its connection builds no other long response, and then blocks later long responses. The
    /// block has a time limit, because the sequencer's reply is late if the leader fails.
    pub(super) fn send_exclusive_request(
        self,
        request: SequencerRequest,
        state: impl FnOnce(Admission) -> CallState,
    ) -> HandlerOutcome {
        let Responder { context, connection, origin, .. } = self.responder;
        debug_assert!(origin.rpc.row().class.is_made_in_one_piece());
        if !connection.may_start_long_response(LONG_RESPONSES_MAX) {
            return HandlerOutcome(NextAction::WaitForTurn);
        }
        let call = Call { weight: LONG_RESPONSES_MAX, ..Call::new(*origin, state(self.admission)) };
        let key = context.calls.insert(call);
        let until = context.now + Duration::from_millis(HEAD_START_MILLISECONDS);
        connection.long_responses.weight += LONG_RESPONSES_MAX;
        connection.long_responses.alone = Some((key, until));
        context.send_request(key, request);
        HandlerOutcome(NextAction::Nothing)
    }

    /// Runs a password or token job on a worker thread. Its result goes to a new call, whose state receives the
    /// admission so that the request can continue.
    pub(super) fn start_credential_job(
        self,
        job: CredentialJob,
        state: impl FnOnce(Admission) -> CallState,
    ) -> HandlerOutcome {
        let state = state(self.admission);
        self.responder.start_credential_job(job, state);
        HandlerOutcome(NextAction::Nothing)
    }

    /// Builds a log entry, with the checks that a shard can do. The sequencer checks whether there is space for
    /// it. `encode` receives the entry's header, which names the admitted user. `cost` is the number of bytes that
    /// the entry may add to the data.
    ///
    /// # Errors
    /// Returns the status of an entry that is too large. A sole voter also returns an alarm's error, which
    /// saves the WAL write. Other members may not have applied a disarm yet.
    #[inline]
    pub(super) fn proposal(
        &mut self,
        cost: u64,
        encode: impl FnOnce(&EntryHeader<'_>) -> Vec<u8>,
    ) -> Result<Proposal, Status> {
        let proposal = self.entry(cost, encode);
        let alarms = &self.responder.view.alarms;
        let rejection = if cost > 0 { alarms.growth_error() } else { alarms.change_error() };
        if let Some(error) = rejection
            && self.responder.view.local_read_ok
        {
            return Err(status_of(error));
        }
        self.check_size(&proposal)?;
        Ok(proposal)
    }

    /// Checks an entry's size.
    ///
    /// # Errors
    /// The status of an entry that is too large.
    pub(super) fn check_size(&self, entry: &Proposal) -> Result<(), Status> {
        log_payload::check_size(entry.payload.len(), self.responder.context.config.request_bytes_max)
    }

    /// Builds a log entry like [`AdmittedRequest::proposal`], but checks neither the alarms nor the size.
    #[inline]
    pub(super) fn entry(&mut self, cost: u64, encode: impl FnOnce(&EntryHeader<'_>) -> Vec<u8>) -> Proposal {
        let id = self.responder.context.config.ids.next();
        let Caller { name: username, revision: auth_revision } = self.admission.caller();
        let payload = encode(&EntryHeader { id, username, auth_revision });
        let has_priorities = self.responder.context.config.has_priorities;
        let priority =
            if has_priorities { self.responder.origin.rpc.row().priority } else { RequestPriority::Normal };
        Proposal { id, payload: payload.into(), priority, cost, is_plain: true, until_clean: false }
    }

    /// Builds the log entry for an operation that the server constructs, instead of a client's message. Its storage
    /// cost is 0.
    pub(super) fn internal_entry(&mut self, operation: LogOperation) -> Proposal {
        self.entry(0, |header| {
            let EntryHeader { id, username, auth_revision } = *header;
            log_payload::encode(&InternalRequest {
                id,
                username: username.to_owned(),
                auth_revision,
                operation,
            })
        })
    }
}

impl<'a> Responder<'a> {
    /// Rebuilds an admitted request from the admission that its call has kept. Nothing is checked again.
    pub(super) fn readmit(&mut self, admission: Admission) -> AdmittedRequest<'_, 'a> {
        AdmittedRequest { responder: self, admission }
    }

    /// Reborrows the request's connection, the shard's context and the view.
    pub(super) fn scope(&mut self) -> ConnectionScope<'_> {
        ConnectionScope { context: self.context, connection: self.connection, view: self.view }
    }

    /// The header of a response at this revision.
    pub(super) fn header(&self, revision: Revision) -> ResponseHeader {
        let FrontConfig { cluster_id, member_id, .. } = self.context.config;
        ResponseHeader { cluster_id, member_id, revision, raft_term: self.view.term.0 }
    }

    /// The header of a response at the newest revision of the key space.
    pub(super) fn newest_header(&self) -> ResponseHeader {
        self.header(self.view.kv.revision())
    }

    /// Ends the request with a status.
    pub(super) fn end(&mut self, status: &Status) {
        self.context.recorder.ended(&self.origin, self.connection, status, 0, self.context.now);
        self.connection.session.send_status(self.origin.stream, status.code, &status.message);
    }

    /// Records a successful response of `bytes` bytes in the metrics and logs. `recorded` of those bytes were already
    /// counted when earlier parts were sent.
    pub(super) fn record_response(&mut self, bytes: usize, recorded: usize) {
        self.context.recorder.ended(&self.origin, self.connection, &Status::OK, bytes, self.context.now);
        self.context.recorder.note_response(&self.origin, 1, bytes - recorded);
    }

    /// Responds to a unary RPC with a small message.
    pub(super) fn respond(&mut self, message: &impl Encode) {
        let bytes = encode_small(message);
        self.record_response(bytes.len(), 0);
        self.connection.session.send_unary(self.origin.stream, &bytes);
    }

    /// Responds to a unary RPC with a message that may contain records.
    pub(super) fn respond_with_body(&mut self, body: BodyBuilder) {
        self.record_response(body.message_len(), 0);
        let (stream, session) = (self.origin.stream, &mut self.connection.session);
        // A longer message is not worth a copy.
        match body.contiguous().filter(|bytes| bytes.len() <= limits::response::PART_BYTES) {
            Some(bytes) => session.send_unary(stream, bytes),
            None => {
                session.send_unary_pieces(stream, body.finish().0.into_iter().map(session_piece).collect())
            }
        }
    }

    /// Sends a small message of a stream.
    pub(super) fn send(&mut self, message: &impl Encode) {
        let bytes = encode_small(message);
        self.context.recorder.note_response(&self.origin, 1, bytes.len());
        self.connection.session.send_message(self.origin.stream, &bytes);
    }

    /// Sends a message of a stream that may have records.
    pub(super) fn send_body(&mut self, body: BodyBuilder) {
        let (pieces, bytes) = body.finish();
        self.context.recorder.note_response(&self.origin, 1, bytes);
        let pieces = pieces.into_iter().map(session_piece).collect();
        self.connection.session.send_message_pieces(self.origin.stream, pieces);
    }

    /// Sends the next part of a message whose total length the session already knows.
    pub(super) fn append_body(&mut self, body: BodyBuilder) {
        let (pieces, bytes) = body.finish();
        self.context.recorder.note_response(&self.origin, 0, bytes);
        let pieces = pieces.into_iter().map(session_piece).collect();
        self.connection.session.append_pieces(self.origin.stream, pieces);
    }

    /// Creates a call for the request. The client can't cancel it.
    pub(super) fn create_call(&mut self, state: CallState) -> SlabKey {
        self.context.calls.insert(Call::new(self.origin, state))
    }

    /// Creates a call for the request that the client can cancel, and that may get more events.
    pub(super) fn open_call(&mut self, state: CallState) -> SlabKey {
        let key = self.create_call(state);
        self.connection.calls.insert(self.origin.stream, key);
        key
    }

    /// Creates a call that the client can cancel, and charges the connection's account for the memory that it
    /// keeps.
    pub(super) fn open_charged_call(&mut self, state: CallState) -> SlabKey {
        let mut call = Call::new(self.origin, state);
        self.connection.charge(&mut call);
        let key = self.context.calls.insert(call);
        self.connection.calls.insert(self.origin.stream, key);
        key
    }

    /// Resumes the request with this state in the next turn in which the sequencer accepts requests.
    pub(super) fn resume_later(&mut self, state: CallState) {
        let call = self.open_charged_call(state);
        self.context.steps.push_back(call);
    }

    /// Creates a watch for the Lock and Election services, on a new internal stream whose first message is the creation
    /// response. The caller must assign the returned stream to a call.
    pub(super) fn watch(&mut self, watch: &WatchCreate) -> StreamKey {
        let ShardContext { watches, recorder, now, .. } = &mut *self.context;
        let stream = watches.open(*now);
        watches.hub.create(stream, watch, Ok(()), &self.view.kv);
        recorder.counters.bounds_reached[ClientLimit::Watches as usize] += watches.hub.take_rejected_count();
        stream
    }

    /// Runs a password or token job on a worker thread. Its result goes to a new call with this state. If the job queue
    /// rejects the job, the request ends with the queue's error.
    pub(super) fn start_credential_job(&mut self, job: CredentialJob, state: CallState) {
        let call = self.open_charged_call(state);
        let ShardContext { calls, credential_jobs, .. } = &mut *self.context;
        let is_wanted = |token| calls.get(SlabKey::from_u64(token)).is_some();
        let client = self.connection.key.to_u64();
        if let Err(status) = credential_jobs.push(client, call.to_u64(), job, is_wanted) {
            self.context.end_stream(self.connection, call, &status);
        }
    }

    /// Requests an event for when the stream has space, and returns `NoSpace`. If the client has cancelled the
    /// stream, no event would come, so this ends the request and returns `Done`.
    pub(super) fn wait_for_space(&mut self) -> SliceOutcome {
        if self.connection.session.want_space(self.origin.stream) {
            return SliceOutcome::NoSpace;
        }
        self.end(&status::CONTEXT_CANCELED);
        SliceOutcome::Done
    }

    /// Queues the request, to restart when its connection may build another long response.
    pub(super) fn wait_for_turn(&mut self, meta: RequestMetadata, message: Bytes) {
        let call = self.open_charged_call(CallState::Waiting { message, meta });
        self.connection.long_responses.waiting.push_back(call);
    }
}

/// Encodes a message that is probably little more than a header, and so is not measured first.
fn encode_small(message: &impl Encode) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(limits::response::SMALL_BYTES);
    message.encode(&mut bytes);
    bytes
}

/// A stored message as memory that a session may hold.
pub(super) struct RecordMemory(pub RecordRef);

impl AsRef<[u8]> for RecordMemory {
    fn as_ref(&self) -> &[u8] {
        self.0.kv_bytes()
    }
}

/// A record's stored message, sent without copying.
pub(super) fn record_piece(record: RecordRef) -> ResponsePiece {
    let range: Range<usize> = 0..record.kv_bytes().len();
    let memory: SharedBytes = Arc::new(RecordMemory(record));
    ResponsePiece::Shared(memory, range)
}

/// Converts a piece of an encoded response to the type that a session sends, without copying.
fn session_piece(piece: responses::BodyPiece) -> ResponsePiece {
    match piece {
        responses::BodyPiece::Bytes(bytes) => ResponsePiece::from(bytes),
        responses::BodyPiece::Record(record) => record_piece(record),
    }
}
