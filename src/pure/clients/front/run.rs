//! Decides when a request runs: immediately, after ReadIndex, when a leader is known, when it has its turn, or
//! when the client has read its earlier responses. Also resumes a call when its reply arrives.
//!
//! A linearizable read reflects everything that any client had observed before it began. A sole member can always
//! guarantee that. Other members use ReadIndex: the leader confirms with a quorum that it still leads, and returns
//! the index up to which the member must apply. Until then the request waits with its encoded message.
//!
//! A request also waits for ReadIndex if its token comes from a login that this member has not applied yet. etcd
//! waits until it has applied the index in the token, which may be any number. With ReadIndex, an invalid token is
//! detected promptly.
//!
//! A serializable read of a revision that the member lacks waits only for a limited time
//! (`calls::early_reads`).

use std::sync::Arc;

use bytes::Bytes;

use super::calls::{Call, CallOrigin, CallState};
use super::connections::connection::ClientConnection;
use super::context::ShardContext;
use super::locks::{election, steps};
use super::reads;
use super::record::{CounterReadings, meter};
use super::request::{ConnectionScope, IncomingRequest, NextAction};
use super::services::{self, RpcHandler, ViewFreshness, auth, lease};
use etchd_sequencer::node::{FromSequencer, SequencerReply, SequencerRequest, View};
use etchd_state::api::availability::StreamEnd;
use etchd_state::credentials::CredentialResult;
use etchd_stdx::limits;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;
use etchd_stdx::work::WorkBudget;

/// Starts a single-message request, or makes it wait for a leader or for ReadIndex.
pub(super) fn begin(request: &mut IncomingRequest<'_>) {
    let (origin, view, message) = (request.origin(), request.view(), request.message);
    if request.meta.require_leader && view.leader == 0 {
        let call = request.suspend(|message, meta| CallState::NoLeader { message, meta });
        return request.scope().connection.waiting_for_leader.push_back(call);
    }
    if view.local_read_ok {
        return run(request);
    }
    let freshness = match services::handler(origin.rpc) {
        RpcHandler::Read(_, freshness) => freshness(message, request.config().txn_ops_max),
        RpcHandler::Call(_) | RpcHandler::Stream(..) => ViewFreshness::ANY,
    };
    if freshness != ViewFreshness::Linearizable && !request.is_ahead() {
        let may_be_behind = match freshness {
            ViewFreshness::Revision(revision) => revision > view.kv.revision(),
            _ => view.leader == request.config().member_id,
        };
        let gets_updates = view.leader != 0 && view.availability.stream_end() == StreamEnd::Never;
        return if may_be_behind && gets_updates { wait_for_revision(request) } else { run(request) };
    }
    let meta = std::mem::take(&mut request.meta);
    let mut call = Call::new(origin, CallState::ReadIndex { message: message.clone(), meta });
    let ConnectionScope { context, connection, .. } = request.scope();
    connection.charge(&mut call);
    let key = context.calls.insert(call);
    context.send_request(key, SequencerRequest::ReadIndex);
}

/// Makes a serializable read wait for one ReadIndex, but no longer than an election timeout.
fn wait_for_revision(request: &mut IncomingRequest<'_>) {
    let election_timeout = request.config().leaderless_max / limits::raft::LEADERLESS_ELECTIONS_MAX;
    let call = request.suspend(|message, meta| CallState::Early { message, meta });
    let (origin, context) = (request.origin(), request.scope().context);
    context.early_reads.add(call, context.now + election_timeout);
    context.start_shared_read_index(origin);
}

/// Resumes a suspended call: reruns a read that waited for its revision, or continues a lock or election call.
pub(super) fn resume(scope: &mut ConnectionScope<'_>, mut call: Call) {
    scope.connection.unregister_call(&mut call);
    let mut to = scope.responder(call.origin);
    match call.state {
        CallState::Early { message, meta } => run(&mut IncomingRequest::new(to, meta, &message)),
        state => services::resume(&mut to, state),
    }
}

/// Runs a single-message request's handler and samples its cost, or defers the request while its session is
/// backlogged.
///
/// A backlogged session emits no new calls. But one ReadIndex or election releases many earlier calls at once, and
/// their responses would all be queued.
fn run(request: &mut IncomingRequest<'_>) {
    if request.scope().connection.session.is_backlogged() {
        let call = request.suspend(|message, meta| CallState::Waiting { message, meta });
        return request.scope().connection.deferred.push_back(call);
    }
    let (origin, message) = (request.origin(), request.message);
    let ConnectionScope { context, view, .. } = request.scope();
    let before = context
        .recorder
        .before_handler(&origin, message, view, context.now)
        .then(|| read_cost_counters(request));
    call_handler(request);
    if let Some(before) = before {
        let after = read_cost_counters(request);
        request.scope().context.recorder.after_sampled_handler(origin.rpc, message, &before, &after);
    }
}

/// The current values of the counters whose change is a sampled request's cost.
fn read_cost_counters(request: &mut IncomingRequest<'_>) -> CounterReadings {
    let ConnectionScope { context, connection, .. } = request.scope();
    let (units, proposed_bytes) = (context.scheduler.work.used(), context.sequencer.in_flight.payload_bytes);
    CounterReadings { unsent_bytes: connection.session.unsent_bytes(), units, proposed_bytes }
}

/// Runs the RPC's handler, and then the action that it returns, or ends the request with its error.
fn call_handler(request: &mut IncomingRequest<'_>) {
    let (RpcHandler::Call(handle) | RpcHandler::Read(handle, _)) = services::handler(request.origin().rpc)
    else {
        unreachable!("streams of requests do not come here")
    };
    let (rpc, view) = (request.origin().rpc, request.view());
    // The request may have waited since it was checked.
    let result = if view.availability.is_complete() {
        handle(request)
    } else {
        let need = services::need_of(rpc, request.message, request.config().txn_ops_max);
        view.availability.check(need, request.meta.is_json).and_then(|()| handle(request))
    };
    let (meta, message) = (std::mem::take(&mut request.meta), request.message);
    let to = request.without_admission();
    match result.map(|handled| handled.next()) {
        Ok(NextAction::Nothing) => {}
        Ok(NextAction::Read(state)) => reads::begin(to, state, meta, message),
        Ok(NextAction::WaitForTurn) => to.wait_for_turn(meta, message.clone()),
        Err(status) => to.end(&status),
    }
    to.context
        .recorder
        .offer_key(&to.origin, &mut to.context.calls, || meter::peek_request_key(rpc, message));
}

/// Accepts a message on the request stream whose call is `stream`. It is handled now or after ReadIndex, in order.
pub(super) fn accept_stream_message(scope: &mut ConnectionScope<'_>, stream: SlabKey, message: Bytes) {
    let Some(call) = scope.context.calls.get(stream) else { return };
    let (origin, has_waiting) = (call.origin, call.messages_waiting > 0);
    scope.context.recorder.received(&origin, scope.connection, message.len());
    let may_wait = !scope.view.local_read_ok;
    let mut request = request_for_stream_message(scope, stream, &message);
    if !(may_wait && (has_waiting || request.is_ahead())) {
        return handle_message(&mut request, stream);
    }
    let ConnectionScope { context, connection, .. } = scope;
    // Hold further messages until this one has been handled.
    connection.session.hold_messages(origin.stream);
    let mut call = Call::new(origin, CallState::Message { message, of: stream });
    connection.charge(&mut call);
    let key = context.calls.insert(call);
    context.calls.get_mut(stream).expect("it was found above").messages_waiting += 1;
    context.send_request(key, SequencerRequest::ReadIndex);
}

/// Handles a message that has waited for ReadIndex. If ReadIndex failed and the token may still be valid, the
/// stream ends with that failure. Clients then reopen it, whereas they abandon a watch whose token is rejected.
fn resume_with_message(
    scope: &mut ConnectionScope<'_>,
    stream: SlabKey,
    message: &Bytes,
    reply: &SequencerReply,
) {
    let Some(call) = scope.context.calls.get_mut(stream) else { return };
    call.messages_waiting -= 1;
    let (is_last, id) = (call.messages_waiting == 0, call.origin.stream);
    let mut request = request_for_stream_message(scope, stream, message);
    if let (SequencerReply::Rejected(rejection), true) = (reply, request.is_ahead()) {
        return scope.context.end_stream(scope.connection, stream, &rejection.status());
    }
    handle_message(&mut request, stream);
    if is_last && scope.connection.session.release_messages(id) {
        scope.context.scheduler.queue_connection(scope.connection);
    }
}

/// Builds the request for one message of a stream. The stream keeps the user that it first authenticated as, whose
/// current permissions are checked for each message.
fn request_for_stream_message<'a>(
    scope: &'a mut ConnectionScope<'_>,
    stream: SlabKey,
    message: &'a Bytes,
) -> IncomingRequest<'a> {
    let call = scope.context.calls.get(stream).expect("the stream is there");
    let (CallState::Watch { meta, user, .. } | CallState::KeepAlive { meta, user, .. }) = &call.state else {
        unreachable!("only streams of requests have messages")
    };
    let (meta, origin) = (meta.clone(), CallOrigin { begun: scope.context.now, ..call.origin });
    if let Some(user) = user.clone().filter(|_| scope.view.auth.is_enabled()) {
        return IncomingRequest::for_stream_user(scope.responder(origin), meta, message, &user);
    }

    // The member may not have known the token when the stream began.
    let mut request = IncomingRequest::new(scope.responder(origin), meta, message);
    if let Some(logged_in) = request.logged_in_user()
        && let Some(Call { state: CallState::Watch { user, .. } | CallState::KeepAlive { user, .. }, .. }) =
            request.scope().context.calls.get_mut(stream)
    {
        *user = Some(Arc::new(logged_in));
    }
    request
}

/// Passes a message to its stream's handler, and ends the stream if that fails.
fn handle_message(request: &mut IncomingRequest<'_>, stream: SlabKey) {
    let RpcHandler::Stream(_, handle) = services::handler(request.origin().rpc) else {
        unreachable!("only streams of requests have messages")
    };
    if let Err(status) = handle(request, stream) {
        let ConnectionScope { context, connection, .. } = request.scope();
        context.end_stream(connection, stream, &status);
    }
}

/// Continues the deferred calls of a connection, as long as its session is not backlogged and the turn has
/// work left.
pub(super) fn resume_deferred(scope: &mut ConnectionScope<'_>) {
    while scope.connection.can_resume_deferred() && scope.context.may_work(scope.connection) {
        let key = scope.connection.deferred.pop_front();
        let Some(mut call) = key.and_then(|key| scope.context.calls.remove(key)) else { continue };
        scope.connection.unregister_call(&mut call);
        scope.context.scheduler.work.charge(limits::slice::EVENT_UNITS);
        if let CallState::Waiting { message, meta } = call.state {
            run(&mut IncomingRequest::new(scope.responder(call.origin), meta, &message));
        } else {
            let mut work = WorkBudget::fetching(limits::slice::READ_BEGIN_UNITS);
            reads::resume(scope, call, &mut work);
            scope.context.scheduler.work.charge(work.used());
        }
    }
}

/// Begins the requests of a connection that have waited for a leader, if one is known now and as long as the
/// turn has work left.
pub(super) fn begin_calls_awaiting_leader(scope: &mut ConnectionScope<'_>) {
    while let Some(key) = scope.connection.waiting_for_leader.front().copied() {
        scope.context.wants_leader |= scope.view.leader == 0;
        if scope.view.leader == 0 || !scope.context.may_work(scope.connection) {
            return;
        }
        scope.connection.waiting_for_leader.pop_front();
        let Some(mut call) = scope.context.calls.remove(key) else { continue };
        scope.connection.unregister_call(&mut call);
        let CallState::NoLeader { message, meta } = call.state else {
            unreachable!("only such calls are in the queue")
        };
        scope.context.scheduler.work.charge(limits::slice::EVENT_UNITS);
        begin(&mut IncomingRequest::new(scope.responder(call.origin), meta, &message));
    }
}

/// Runs a connection's requests that are queued behind its long responses, while there is capacity for another one
/// and the turn has work left.
pub(super) fn run_queued_long_requests(scope: &mut ConnectionScope<'_>) {
    while let Some(key) = scope.connection.long_responses.waiting.front().copied() {
        let may_go_on = scope.context.calls.get(key).is_none()
            || scope.context.may_start_queued_long_response(scope.connection)
                && scope.context.may_work(scope.connection);
        if !may_go_on {
            return;
        }
        scope.connection.long_responses.waiting.pop_front();
        let Some(mut call) = scope.context.calls.remove(key) else { continue };
        scope.connection.unregister_call(&mut call);
        let CallState::Waiting { message, meta } = call.state else {
            unreachable!("only such calls are in the queue")
        };
        run(&mut IncomingRequest::new(scope.responder(call.origin), meta, &message));
    }
}

/// Unblocks a connection's long responses if the request that blocks them (see `send_exclusive_request`) has passed its
/// deadline without a reply.
pub(super) fn release_overdue_exclusive_turn(scope: &mut ConnectionScope<'_>, now: Monotonic) {
    let long_responses = &mut scope.connection.long_responses;
    let late = long_responses.alone.take_if(|(_, until)| *until <= now);
    if let Some(call) = late.and_then(|(key, _)| scope.context.calls.get_mut(key)) {
        long_responses.weight -= std::mem::take(&mut call.weight);
    }
}

/// Handles the sequencer's reply for a call. `connection` is `None` if it has closed. Also takes the request off the
/// in-flight limits, and counts a failed proposal.
pub(super) fn handle_call_reply(
    context: &mut ShardContext,
    mut connection: Option<&mut ClientConnection>,
    view: &View,
    call: &mut Call,
    message: FromSequencer,
) {
    context.recorder.record_sequencer_reply(call, connection.as_deref_mut(), &message, context.now);
    let FromSequencer { reply, units, .. } = message;
    context.sequencer.in_flight.remove(call.in_flight);
    let took = context.now.0.saturating_sub(call.origin.begun.0);
    context.scheduler.note_response(call.origin.client, call.in_flight, took, units);
    if context.handle_clientless_reply(call, &reply) {
        if let Some(connection) = connection
            && call.charged_bytes > 0
        {
            connection.release(call);
        }
        return;
    }
    let is_proposal = call.in_flight.payload > 0;
    let is_lost = matches!(&reply, SequencerReply::Rejected(rejection) if rejection.is_timeout());
    let mut has_client = false;
    if let Some(connection) = connection {
        has_client = !connection.take_abandoned(call.origin.stream);
        handle_reply(&mut ConnectionScope { context, connection, view }, call, reply);
    }
    context.recorder.retire(call, &mut context.calls);
    // As in etcd, a proposal has also failed if its client did not wait for the response.
    context.recorder.counters.proposals_failed += u64::from(is_proposal && (is_lost || !has_client));
}

/// Resumes a call with the sequencer's reply.
fn handle_reply(scope: &mut ConnectionScope<'_>, call: &mut Call, reply: SequencerReply) {
    if let CallState::Renewal { lease, of, header } = call.state {
        return lease::respond_to_keepalive(scope, of, lease, header, &reply);
    }
    scope.connection.release(call);
    if matches!(call.state, CallState::Members { .. }) {
        scope.connection.calls.remove(&call.origin.stream);
    }
    if matches!(call.state, CallState::Contender(_)) {
        let CallState::Contender(contender) = std::mem::replace(&mut call.state, CallState::Requested) else {
            return;
        };
        if let Some(call) = steps::handle_reply(scope, call.origin, contender, reply) {
            reads::resume(scope, call, &mut WorkBudget::fetching(limits::slice::READ_BEGIN_UNITS));
        }
        return;
    }
    if let CallState::Message { message, of } = &call.state {
        return resume_with_message(scope, *of, message, &reply);
    }
    if let (CallState::ReadIndex { message, meta }, SequencerReply::ReadIndex) = (&mut call.state, &reply) {
        return run(&mut IncomingRequest::new(scope.responder(call.origin), std::mem::take(meta), message));
    }
    services::respond(&mut scope.responder(call.origin), &mut call.state, reply);
}

/// Resumes a call whose password or token job has finished.
pub(super) fn handle_job_done(scope: &mut ConnectionScope<'_>, mut call: Call, result: CredentialResult) {
    scope.connection.unregister_call(&mut call);
    let mut to = scope.responder(call.origin);
    if let Err(status) = auth::handle_job_done(&mut to, call.state, result) {
        to.end(&status);
    }
}

/// Resumes sending for a call whose stream was full and has space again.
pub(super) fn handle_writable(scope: &mut ConnectionScope<'_>, key: SlabKey) {
    match scope.context.calls.get(key).map(|call| &call.state) {
        Some(CallState::Watch { .. }) => services::watch::deliver_with_backpressure(scope, key),
        Some(CallState::KeepAlive { .. }) => {
            lease::apply_backpressure(scope, key);
        }
        Some(CallState::Observer(_)) => election::handle_writable(scope, key),
        Some(CallState::RangeStream(_) | CallState::Snapshot(_) | CallState::Responding(_)) => {
            scope.context.calls.queue_for_slice(key);
        }
        _ => {}
    }
}
