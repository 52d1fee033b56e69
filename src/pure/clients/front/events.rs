//! Passes the events of a connection's session to their handlers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::admission;
use super::calls::Origin;
use super::config::Serves;
use super::connections::connection::Connection;
use super::context::{Context, HttpOrigin};
use super::leaderless::Leaderless;
use super::overtaking;
use super::request::{Client, Request};
use super::run;
use super::services::{self, Handler, lease};
use etchd_protocol::session::{HttpRequest, Meta, SessionEvent, StreamId, Texts};
use etchd_sequencer::node::View;
use etchd_state::api::rpcs::{Class, Kind, Rpc, ServedBy};
use etchd_state::api::status::{self, Status};
use etchd_state::usage::Measure;
use etchd_stdx::limits;
use etchd_stdx::time::Monotonic;

/// Handles all events that the share of the connection's client allows, and beyond that a few urgent ones.
pub(super) fn take(client: &mut Client<'_>, now: Monotonic) {
    let owner = client.connection.client;
    client.context.scheduler.begin_part(owner);
    let mut urgent_left = limits::shares::URGENT_EVENTS_MAX;
    loop {
        run::begin_with_leader(client);
        run::run_waiting(client);
        if !client.context.may_work(client.connection) {
            let Context { scheduler, sequencer, .. } = &*client.context;
            if urgent_left == 0 || !scheduler.may_go_first(client.connection, client.view, sequencer) {
                client.context.scheduler.wait(client.connection);
                break;
            }
            urgent_left -= 1;
        }
        match client.connection.session.poll_event() {
            Some(event) => {
                client.context.scheduler.work.charge(cost_of(&event));
                handle(client, event);
            }
            None if client.connection.session.handle_unread(now) => {}
            None => break,
        }
    }
    if client.view.leader == 0 {
        take_overtaking(client, now);
    }
    let units = client.context.scheduler.end_part(owner, client.connection.client);
    client.connection.usage[Measure::Time as usize] += u64::from(units);
    let connection = &mut *client.connection;
    if connection.session.is_closed() && connection.linger_until.is_none() {
        connection.linger_until = Some(now + Duration::from_secs(limits::http2::LINGER_SECONDS));
    }
}

/// Handles a few events that overtake waiting calls. The next ones follow when the answers have been sent. Calls that have
/// ended do not count, because nothing is sent for them.
#[cold]
fn take_overtaking(client: &mut Client<'_>, now: Monotonic) {
    let mut left = limits::shares::URGENT_EVENTS_MAX;
    while left > 0
        && let Some(event) = overtaking::poll(client, now)
    {
        left -= u32::from(!matches!(
            event,
            SessionEvent::Cancelled { .. } | SessionEvent::DeadlineExceeded { .. }
        ));
        client.context.scheduler.work.charge(cost_of(&event));
        handle(client, event);
    }
}

/// The units of work that an event costs besides what its handler charges. Its message is examined, and may
/// have been inflated.
fn cost_of(event: &SessionEvent) -> u32 {
    let bytes = match event {
        SessionEvent::Call { message, .. } | SessionEvent::Message { message, .. } => message.len(),
        SessionEvent::Undone { bytes } => *bytes,
        SessionEvent::Http { request, .. } => request.head_memory(),
        _ => 0,
    };
    limits::slice::EVENT_UNITS + (bytes / limits::response::BYTES_PER_UNIT) as u32
}

#[inline(always)]
fn handle(client: &mut Client<'_>, event: SessionEvent) {
    match event {
        SessionEvent::Call { stream, route, meta, message } => {
            let rpc = Rpc::ALL[usize::from(route)];
            begin(client, stream, rpc, meta, &message, |request| {
                request.client().context.recorder.counters.of(rpc).received += 1;
                run::begin(request);
            });
        }
        SessionEvent::Request { stream, route, meta } => {
            begin(client, stream, Rpc::ALL[usize::from(route)], meta, &Bytes::new(), open_stream);
        }
        SessionEvent::Message { stream, message } => {
            if let Some(call) = client.connection.calls.get(&stream).copied() {
                run::take_message(client, call, message);
            }
        }
        SessionEvent::HalfClosed { stream } => {
            // A watch stream continues until the client cancels it.
            if let Some(call) = client.connection.calls.get(&stream).copied() {
                lease::half_closed(client, call);
            }
        }
        SessionEvent::Cancelled { stream } => give_up(client, stream, &status::CONTEXT_CANCELED),
        SessionEvent::DeadlineExceeded { stream } => {
            // A stream that has no end of its own was meant to last until its deadline, so it has not failed.
            let call = client.connection.calls.get(&stream).and_then(|call| client.context.calls.get(*call));
            let is_planned =
                call.is_some_and(|call| call.is_endless() && call.origin.rpc.row().kind != Kind::Unary);
            give_up(
                client,
                stream,
                &if is_planned { status::CONTEXT_CANCELED } else { status::CONTEXT_DEADLINE },
            );
        }
        SessionEvent::Room { stream } => {
            if let Some(call) = client.connection.calls.get(&stream).copied() {
                run::handle_room(client, call);
            }
        }
        SessionEvent::Undone { .. } => {}
        SessionEvent::Http { stream, request } => {
            let may_see_usage = request.path == "/metrics" && may_see_usage(client, &request);
            let connection = &client.connection;
            let origin = HttpOrigin {
                connection: connection.key,
                stream,
                serves: connection.serves,
                is_encrypted: connection.peer.is_encrypted,
                may_see_usage,
            };
            client.context.http.push_back((origin, request));
        }
    }
}

/// True if the sender of an HTTP request may see the names of clients and keys. It names its user by a token or a certificate.
fn may_see_usage(Client { context, connection, view }: &mut Client<'_>, request: &HttpRequest) -> bool {
    // Where the keys need a certificate, the address for monitoring must not show their names without one.
    if connection.serves == Serves::Metrics
        && context.config.asks_certificates
        && !connection.peer.is_encrypted
    {
        return false;
    }
    let texts = Texts { authorization: request.field("authorization").map(Arc::from), ..Texts::default() };
    let meta = Meta { texts: Some(Arc::new(texts)), is_forwarded: request.is_forwarded(), ..Meta::default() };
    let identity = context.authenticator.identify(&mut None, &connection.peer, &meta, view, context.now);
    admission::may_see_usage(identity, view)
}

fn give_up(client: &mut Client<'_>, stream: StreamId, status: &Status) {
    client.context.has_abandoned = true;
    match client.connection.calls.remove(&stream) {
        Some(call) => {
            client.context.give_up(client.connection, call, status);
            client.context.hurry_withdrawal(client.view);
        }
        // The sequencer still has to answer. Its answer decides whether a proposal has failed.
        None => client.connection.given_up.push(stream),
    }
}

/// Counts a new request. Begins it if this member can serve it now, and refuses it otherwise.
#[inline]
fn begin(
    client: &mut Client<'_>,
    stream: StreamId,
    rpc: Rpc,
    meta: Meta,
    message: &Bytes,
    begin: impl FnOnce(&mut Request<'_>),
) {
    let checked = check(rpc, &meta, client.view, client.context.leaderless);
    let Connection { key, client: owner, .. } = *client.connection;
    let origin = Origin { connection: key, client: owner, stream, rpc, begun: client.context.now };
    let mut request = Request::new(client.responder(origin), meta, message);
    request.record_beginning();
    match checked.and_then(|()| count_request(&mut request.client(), rpc)) {
        Ok(()) => begin(&mut request),
        Err(status) => request.without_admission().end(&status),
    }
}

/// Counts a request for its client, and checks it against the limits.
#[inline]
fn count_request(client: &mut Client<'_>, rpc: Rpc) -> Result<(), Status> {
    client.connection.usage[Measure::Requests as usize] += 1;
    let limits = &client.view.settings.client_limits;
    let is_limited = limits.requests_per_second.is_some() || limits.bytes.is_some();
    if !is_limited || matches!(rpc.row().class, Class::Liveness | Class::Unlimited) {
        return Ok(());
    }
    if limits.bytes.is_some() {
        // The earlier requests that came together with this one may have long answers.
        client.connection.memory.set(client.connection.session.held_bytes() as u64);
    }
    let admitted = client.connection.memory.client().admit_request(limits, client.context.now);
    client.context.recorder.counters.over_limits += u64::from(admitted.is_err());
    admitted
}

/// Checks whether this member can serve an RPC now.
fn check(rpc: Rpc, meta: &Meta, view: &View, leaderless: Leaderless) -> Result<(), Status> {
    if meta.client_version().is_some_and(|version| std::str::from_utf8(version).is_err()) {
        return Err(status::INVALID_CLIENT_API_VERSION);
    }
    // A learner serves ranges only if they are serializable, which is checked later.
    if view.is_learner && rpc.row().served_by == ServedBy::Voters {
        return Err(status::NOT_SUPPORTED_FOR_LEARNER);
    }
    if meta.require_leader && view.leader == 0 && leaderless.refuses() {
        return Err(status::NO_LEADER);
    }
    if rpc == Rpc::Watch && view.is_left_behind {
        return Err(status::NOT_HERE);
    }
    Ok(())
}

/// Begins a stream of requests.
fn open_stream(request: &mut Request<'_>) {
    let meta = std::mem::take(&mut request.meta);
    let to = request.without_admission();
    let Handler::Stream(open, _) = services::handler(to.origin.rpc) else {
        unreachable!("only streams of requests begin without a message")
    };
    let call = open(to, meta);
    if to.context.is_draining {
        to.context.end_stream(to.connection, call, &status::STOPPED);
    }
}
