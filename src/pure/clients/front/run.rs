//! Decides when a request runs: at once, after ReadIndex, when a leader is known, or when it has its turn.
//! Also continues a call when it gets its reply.
//!
//! A linearizable read shows everything that any client was told before it began. A member that is alone can
//! always show that. Other members use ReadIndex: the leader confirms with a quorum that it still leads, and
//! says up to which entry the member has to apply. Until then the request waits with its encoded message.
//!
//! A request also waits for ReadIndex if its token comes from a login that this member has not applied yet.
//! etcd waits until it has applied the index in the token, which may be any number. With ReadIndex, a wrong
//! token is found out at once.
//!
//! A serializable read of a revision that the member lacks waits only for a limited time (`calls::early_reads`).

use bytes::Bytes;

use super::calls::{Call, Origin, State};
use super::connections::connection::Connection;
use super::context::Context;
use super::meter::{self, Occasion};
use super::reads;
use super::request::{Client, Next, Request, Responder};
use super::services::{self, Freshness, Handler, auth, lease};
use etchd_sequencer::node::{Ask, FromSequencer, Reply, View};
use etchd_state::api::status;
use etchd_state::credentials::CredentialResult;
use etchd_state::usage::Measure;
use etchd_stdx::limits;
use etchd_stdx::slab::Key;
use etchd_stdx::time::Monotonic;
use etchd_stdx::work::Work;

/// Begins a request with one message, or lets it wait for a leader or for ReadIndex.
pub(super) fn begin(request: &mut Request<'_>) {
    let (message, ops_max) = (request.message, request.config().txn_ops_max);
    if request.meta.require_leader && request.without_admission().view.leader == 0 {
        let meta = std::mem::take(&mut request.meta);
        return request.without_admission().wait_for_leader(meta, message.clone());
    }
    let is_ahead = request.is_ahead();
    let to = request.without_admission();
    if to.view.local_read_ok {
        return run(request);
    }
    let freshness = match services::handler(to.origin.rpc) {
        Handler::Read(_, freshness) => freshness(message, ops_max),
        Handler::Call(_) | Handler::Stream(..) => Freshness::ANY,
    };
    if let (Freshness::Revision(revision), false) = (freshness, is_ahead) {
        let may_catch_up = revision > to.view.kv.revision() && to.view.leader != 0 && !to.view.is_left_behind;
        return if may_catch_up { wait_for_revision(request) } else { run(request) };
    }
    if to.view.is_learner && freshness == Freshness::Linearizable {
        return to.end(&status::NOT_SUPPORTED_FOR_LEARNER);
    }
    let meta = std::mem::take(&mut request.meta);
    let to = request.without_admission();
    let mut call = Call::new(to.origin, State::ReadIndex { message: message.clone(), meta });
    to.connection.charge(&mut call);
    let key = to.context.calls.insert(call);
    to.context.ask(key, Ask::ReadIndex);
}

/// Lets a serializable read wait for one ReadIndex, and for an election timeout at most.
fn wait_for_revision(request: &mut Request<'_>) {
    let election_timeout = request.config().leaderless_max / limits::raft::LEADERLESS_ELECTIONS_MAX;
    let state = State::Early { message: request.message.clone(), meta: std::mem::take(&mut request.meta) };
    let to = request.without_admission();
    let call = to.open_charged_call(state);
    to.context.early_reads.add(call, to.context.now + election_timeout);
    to.context.catch_up(to.origin);
}

/// Continues a call that has waited for a turn in which the sequencer takes requests.
pub(super) fn go_on(client: &mut Client<'_>, mut call: Call) {
    client.connection.release(&mut call);
    client.connection.calls.remove(&call.origin.stream);
    let mut to = client.responder(call.origin);
    match call.state {
        State::Early { message, meta } => run(&mut Request::new(to, meta, &message)),
        state => services::go_on(&mut to, state),
    }
}

/// Runs a request with one message, and counts it for its key.
fn run(request: &mut Request<'_>) {
    let message = request.message;
    let Responder { context, connection, view, origin } = request.without_admission();
    let key = {
        let rpc = origin.rpc;
        move || meter::key_of(rpc, message)
    };
    if let Some(line) = context.access_log.of(origin) {
        line.runs(key(), view.kv.revision(), context.now);
    }
    let before = (context.meter.is_sample(Occasion::Request)).then(|| {
        (connection.session.unsent_bytes(), context.scheduler.work.used(), context.sequencer.free().bytes)
    });
    call_handler(request);
    let Some((unsent, worked, free)) = before else { return };
    let Responder { context, connection, .. } = request.without_admission();
    let bytes = message.len() + connection.session.unsent_bytes().saturating_sub(unsent);
    let units = limits::slice::EVENT_UNITS + context.scheduler.work.used().saturating_sub(worked);
    let written = if context.sequencer.free().bytes < free { meter::write_units(message.len()) } else { 0 };
    context.meter.count_sample(Occasion::Request, key(), [1, bytes as u64, u64::from(units) + written, 0, 0]);
}

fn call_handler(request: &mut Request<'_>) {
    let (Handler::Call(handle) | Handler::Read(handle, _)) =
        services::handler(request.without_admission().origin.rpc)
    else {
        unreachable!("streams of requests do not come here")
    };
    let result = handle(request);
    let (meta, message) = (std::mem::take(&mut request.meta), request.message);
    let to = request.without_admission();
    match result.map(|handled| handled.next()) {
        Ok(Next::Nothing) => {}
        Ok(Next::Read(state)) => reads::begin(to, state, meta, message),
        Ok(Next::WaitForTurn) => to.wait_for_turn(meta, message.clone()),
        Err(status) => to.end(&status),
    }
}

/// Takes a message for the stream of requests with this call. It is handled now or after ReadIndex. The order
/// of messages is kept.
pub(super) fn take_message(client: &mut Client<'_>, stream: Key, message: Bytes) {
    let Some(call) = client.context.calls.get(stream) else { return };
    let (origin, has_waiting) = (call.origin, call.messages_waiting > 0);
    client.context.counters.of(origin.rpc).received += 1;
    client.connection.usage[Measure::Requests as usize] += 1;
    if let Some(line) = client.context.access_log.of(&origin) {
        line.received(message.len());
    }
    let may_wait = !client.view.local_read_ok;
    let mut request = stream_request(client, stream, &message);
    if !(may_wait && (has_waiting || request.is_ahead())) {
        return handle_message(&mut request, stream);
    }
    let Client { context, connection, .. } = client;
    // The client has to keep further messages until this one was handled.
    connection.session.hold_messages(origin.stream);
    let mut call = Call::new(origin, State::Message { message, of: stream });
    connection.charge(&mut call);
    let key = context.calls.insert(call);
    context.calls.get_mut(stream).expect("it was found above").messages_waiting += 1;
    context.ask(key, Ask::ReadIndex);
}

/// Handles a message that has waited for ReadIndex. If ReadIndex failed and the token may still be a good one, the stream
/// ends with that failure. Clients open it again then, while they give up a watch whose token is refused.
fn go_on_with_message(client: &mut Client<'_>, stream: Key, message: &Bytes, reply: &Reply) {
    let Some(call) = client.context.calls.get_mut(stream) else { return };
    call.messages_waiting -= 1;
    let (is_last, id) = (call.messages_waiting == 0, call.origin.stream);
    let mut request = stream_request(client, stream, message);
    if let (Reply::Refused(refusal), true) = (reply, request.is_ahead()) {
        return client.context.end_stream(client.connection, stream, &refusal.status());
    }
    handle_message(&mut request, stream);
    if is_last && client.connection.session.release_messages(id) {
        client.context.scheduler.wait(client.connection);
    }
}

/// The request for one message of a stream. Each message is authorized again, because users and tokens may
/// have changed.
fn stream_request<'a>(client: &'a mut Client<'_>, stream: Key, message: &'a Bytes) -> Request<'a> {
    let call = client.context.calls.get(stream).expect("the stream is there");
    let (State::Watch { meta, .. } | State::KeepAlive { meta, .. }) = &call.state else {
        unreachable!("only streams of requests have messages")
    };
    let (meta, origin) = (meta.clone(), Origin { begun: client.context.now, ..call.origin });
    Request::new(client.responder(origin), meta, message)
}

fn handle_message(request: &mut Request<'_>, stream: Key) {
    let Handler::Stream(_, handle) = services::handler(request.without_admission().origin.rpc) else {
        unreachable!("only streams of requests have messages")
    };
    if let Err(status) = handle(request, stream) {
        let to = request.without_admission();
        to.context.end_stream(to.connection, stream, &status);
    }
}

/// Begins the requests of a connection that have waited for a leader, if one is known now and as long as the
/// turn has work left.
pub(super) fn begin_with_leader(client: &mut Client<'_>) {
    while let Some(key) = client.connection.waiting_for_leader.front().copied() {
        client.context.wants_leader |= client.view.leader == 0;
        if client.view.leader == 0 || !client.context.may_work(client.connection) {
            return;
        }
        client.connection.waiting_for_leader.pop_front();
        let Some(mut call) = client.context.calls.remove(key) else { continue };
        client.connection.release(&mut call);
        client.connection.calls.remove(&call.origin.stream);
        let State::NoLeader { message, meta } = call.state else {
            unreachable!("only such calls are in the queue")
        };
        client.context.scheduler.work.charge(limits::slice::EVENT_UNITS);
        begin(&mut Request::new(client.responder(call.origin), meta, &message));
    }
}

/// Runs the requests of a connection that wait for their turn, as long as there is room and the turn has work left for them.
pub(super) fn run_waiting(client: &mut Client<'_>) {
    while let Some(key) = client.connection.long_answers.waiting.front().copied() {
        let may_go_on = client.context.calls.get(key).is_none()
            || client.context.has_turn(client.connection) && client.context.may_work(client.connection);
        if !may_go_on {
            return;
        }
        client.connection.long_answers.waiting.pop_front();
        let Some(mut call) = client.context.calls.remove(key) else { continue };
        client.connection.release(&mut call);
        client.connection.calls.remove(&call.origin.stream);
        let State::Waiting { message, meta } = call.state else {
            unreachable!("only such calls are in the queue")
        };
        run(&mut Request::new(client.responder(call.origin), meta, &message));
    }
}

/// Ends the time for which the connection's other requests wait for an answer that is made in one piece.
pub(super) fn end_late_turn(client: &mut Client<'_>, now: Monotonic) {
    let long_answers = &mut client.connection.long_answers;
    let late = long_answers.alone.take_if(|(_, until)| *until <= now);
    if let Some(call) = late.and_then(|(key, _)| client.context.calls.get_mut(key)) {
        long_answers.weight -= std::mem::take(&mut call.weight);
    }
}

/// Takes the sequencer's reply for a call, whose connection may be gone.
pub(super) fn take_reply(
    context: &mut Context,
    connection: Option<&mut Connection>,
    view: &View,
    call: &mut Call,
    FromSequencer { reply, stages, units, .. }: FromSequencer,
) {
    context.sequencer.answered(call.outstanding_bytes);
    let took = context.now.0.saturating_sub(call.origin.begun.0);
    context.scheduler.answered(call.origin.client, call.outstanding_bytes, took, units);
    if units >= limits::usage::LONG_APPLY_UNITS && context.meter.is_sample(Occasion::LongApply) {
        // The usual work for a write of this size was counted with the request.
        let beyond = u64::from(units).saturating_sub(meter::write_units(call.outstanding_bytes));
        context.meter.count_sample(Occasion::LongApply, call.prefix.as_deref(), [0, 0, beyond, 0, 0]);
    }
    if let Some(line) = context.access_log.of(&call.origin) {
        match (&reply, &stages) {
            (Reply::ReadIndex, _) => line.confirmed(context.now),
            (Reply::Applied(outcome), Some(stages)) => line.applied(stages, outcome.revision_of_write()),
            _ => {}
        }
    }
    if context.handle_late_reply(call, &reply) {
        if let Some(connection) = connection.filter(|_| call.charged_bytes > 0) {
            connection.release(call);
        }
        return;
    }
    // Only proposals have a payload.
    let is_proposal = call.outstanding_bytes > 0;
    let is_lost = matches!(&reply, Reply::Refused(refusal) if refusal.is_loss());
    let mut has_client = false;
    if let Some(connection) = connection {
        has_client = !connection.take_given_up(call.origin.stream);
        let least = if is_proposal { meter::write_units(call.outstanding_bytes) } else { 0 };
        connection.usage[Measure::Time as usize] += least.max(units.into());
        handle_reply(&mut Client { context, connection, view }, call, reply);
    }
    // As in etcd, a proposal has also failed if its client did not wait for the answer.
    context.counters.proposals_failed += u64::from(is_proposal && (is_lost || !has_client));
}

/// Continues a call that has a reply of the sequencer.
fn handle_reply(client: &mut Client<'_>, call: &mut Call, reply: Reply) {
    if let State::Renewal { lease, of, header } = call.state {
        return lease::answer_keepalive(client, of, lease, header, &reply);
    }
    client.connection.release(call);
    if matches!(call.state, State::Members { .. }) {
        client.connection.calls.remove(&call.origin.stream);
    }
    if matches!(call.state, State::Contender(_)) {
        let State::Contender(contender) = std::mem::replace(&mut call.state, State::Asked) else { return };
        if let Some(call) = services::handle_contender_reply(client, call.origin, contender, reply) {
            reads::go_on(client, call, &mut Work::new(limits::slice::READ_BEGIN_UNITS));
        }
        return;
    }
    if let State::Message { message, of } = &call.state {
        return go_on_with_message(client, *of, message, &reply);
    }
    if let (State::ReadIndex { message, meta }, Reply::ReadIndex) = (&mut call.state, &reply) {
        return run(&mut Request::new(client.responder(call.origin), std::mem::take(meta), message));
    }
    services::answer(&mut client.responder(call.origin), &mut call.state, reply);
}

/// Goes on with a call whose credential job is done.
pub(super) fn handle_job_done(client: &mut Client<'_>, mut call: Call, result: CredentialResult) {
    client.connection.release(&mut call);
    client.connection.calls.remove(&call.origin.stream);
    let mut to = client.responder(call.origin);
    if let Err(status) = auth::handle_job_done(&mut to, call.state, result) {
        to.end(&status);
    }
}

/// Continues the answers of a call whose stream was full, because the client has room for them again.
pub(super) fn handle_room(client: &mut Client<'_>, key: Key) {
    match client.context.calls.get(key).map(|call| &call.state) {
        Some(State::Watch { .. }) => services::watch::deliver_and_pace(client, key),
        Some(State::KeepAlive { .. }) => {
            lease::pace(client, key);
        }
        Some(State::Observer(_)) => services::handle_observer_room(client, key),
        Some(State::RangeStream(_) | State::Snapshot(_) | State::Answering(_)) => {
            client.context.calls.read_in_turn(key);
        }
        _ => {}
    }
}
