//! Passes the events of a connection's session to their handlers.

use bytes::Bytes;
use std::sync::Arc;

use super::admission;
use super::calls::CallOrigin;
use super::config::ListenerRole;
use super::connections::connection::ClientConnection;
use super::context::{HttpOrigin, ShardContext};
use super::overtaking;
use super::request::{ConnectionScope, IncomingRequest};
use super::run;
use super::services::{self, RpcHandler, lease};
use etchd_protocol::session::{HttpRequest, MetadataValues, RequestMetadata, SessionEvent, StreamId};
use etchd_state::api::rpcs::{Rpc, SchedulingClass, StreamingKind};
use etchd_state::api::status::{self, Status};
use etchd_state::usage::UsageMetric;
use etchd_stdx::limits;
use etchd_stdx::time::Monotonic;

/// Handles a connection's session events until its client's share of the work budget is used up, and then a few urgent
/// ones. Waiting calls resume first. If events remain, the connection is queued for a later turn.
pub(super) fn handle_events(scope: &mut ConnectionScope<'_>, now: Monotonic) {
    let owner = scope.connection.client;
    scope.context.scheduler.begin_connection_work(owner);
    let mut urgent_left = limits::shares::URGENT_EVENTS_MAX;
    loop {
        run::resume_deferred(scope);
        run::begin_calls_awaiting_leader(scope);
        run::run_queued_long_requests(scope);
        if !scope.context.may_work(scope.connection) {
            let ShardContext { scheduler, sequencer, .. } = &*scope.context;
            if urgent_left == 0 || !scheduler.may_bypass_share(scope.connection, scope.view, sequencer) {
                scope.context.scheduler.queue_connection(scope.connection);
                break;
            }
            urgent_left -= 1;
        }
        match scope.connection.session.poll_event() {
            Some(event) => {
                scope.context.scheduler.work.charge(event_work_units(&event));
                dispatch_event(scope, event);
            }
            None if scope.connection.session.handle_unread(now) => {}
            None => break,
        }
    }
    if overtaking::is_needed(scope) {
        handle_overtaking_events(scope, now);
    }
    let units = scope.context.scheduler.end_connection_work(owner, scope.connection.client);
    scope.connection.usage[UsageMetric::Time as usize] += u64::from(units);
    if scope.connection.session.is_closed() {
        scope.connection.linger(scope.context.is_draining, now);
    }
}

/// Handles up to `URGENT_EVENTS_MAX` events that may overtake the connection's waiting calls. More follow once the
/// responses have been sent. Cancellations and timeouts do not count, because nothing is sent for them.
#[cold]
fn handle_overtaking_events(scope: &mut ConnectionScope<'_>, now: Monotonic) {
    let mut left = limits::shares::URGENT_EVENTS_MAX;
    while left > 0
        && let Some(event) = overtaking::poll(scope, now)
    {
        left -= u32::from(!matches!(
            event,
            SessionEvent::Cancelled { .. } | SessionEvent::DeadlineExceeded { .. }
        ));
        scope.context.scheduler.work.charge(event_work_units(&event));
        dispatch_event(scope, event);
    }
}

/// The work units for scanning, and perhaps decompressing, an event's message. Its handler charges its own work.
fn event_work_units(event: &SessionEvent) -> u32 {
    let bytes = match event {
        SessionEvent::Call { message, .. } | SessionEvent::Message { message, .. } => message.len(),
        SessionEvent::Undone { bytes } => *bytes,
        SessionEvent::Http { request, .. } => request.head_memory(),
        _ => 0,
    };
    limits::slice::EVENT_UNITS + (bytes / limits::response::BYTES_PER_UNIT) as u32
}

/// Passes one session event, such as a request, a stream message or a cancellation, to its handler.
#[inline(always)]
fn dispatch_event(scope: &mut ConnectionScope<'_>, event: SessionEvent) {
    match event {
        SessionEvent::Call { stream, route, meta, message } => {
            let rpc = Rpc::ALL[usize::from(route)];
            begin(scope, stream, rpc, meta, &message, |request| {
                request.scope().context.recorder.counters.of(rpc).received += 1;
                run::begin(request);
            });
        }
        SessionEvent::Request { stream, route, meta } => {
            begin(scope, stream, Rpc::ALL[usize::from(route)], meta, &Bytes::new(), open_stream);
        }
        SessionEvent::Message { stream, message } => {
            if let Some(call) = scope.connection.calls.get(&stream).copied() {
                run::accept_stream_message(scope, call, message);
            }
        }
        SessionEvent::HalfClosed { stream } => {
            // A watch stream continues until the client cancels it.
            if let Some(call) = scope.connection.calls.get(&stream).copied() {
                lease::handle_half_close(scope, call);
            }
        }
        SessionEvent::Cancelled { stream } => give_up(scope, stream, &status::CONTEXT_CANCELED),
        SessionEvent::DeadlineExceeded { stream } => {
            // An open-ended stream was meant to last until its deadline, so it has not failed.
            let call = scope.connection.calls.get(&stream).and_then(|call| scope.context.calls.get(*call));
            let is_planned = call
                .is_some_and(|call| call.is_endless() && call.origin.rpc.row().kind != StreamingKind::Unary);
            give_up(
                scope,
                stream,
                &if is_planned { status::CONTEXT_CANCELED } else { status::CONTEXT_DEADLINE },
            );
        }
        SessionEvent::Writable { stream } => {
            if let Some(call) = scope.connection.calls.get(&stream).copied() {
                run::handle_writable(scope, call);
            }
        }
        SessionEvent::Undone { .. } => {}
        SessionEvent::Http { stream, request } => {
            let may_see_usage = request.path == "/metrics" && may_see_usage(scope, &request);
            let connection = &scope.connection;
            let origin = HttpOrigin {
                connection: connection.key,
                stream,
                serves: connection.serves,
                is_encrypted: connection.peer.is_encrypted,
                may_see_usage,
            };
            scope.context.http.push_back((origin, request));
        }
    }
}

/// True if the sender of an HTTP request may see client and key names. A token or a certificate identifies its
/// user.
fn may_see_usage(
    ConnectionScope { context, connection, view }: &mut ConnectionScope<'_>,
    request: &HttpRequest,
) -> bool {
    if connection.serves == ListenerRole::Metrics {
        if context.config.metrics_expose_names {
            return true;
        }
        // A local address proves nothing here: a scraper may be behind a relay, or unable to open the client
        // socket. And where the keys need a certificate, so do their names.
        if !view.auth.is_enabled() || context.config.requests_certificates && !connection.peer.is_encrypted {
            return false;
        }
    }
    let texts = MetadataValues {
        authorization: request.field("authorization").map(Arc::from),
        ..MetadataValues::default()
    };
    let meta = RequestMetadata {
        texts: Some(Arc::new(texts)),
        is_forwarded: request.is_forwarded(),
        ..RequestMetadata::default()
    };
    let identity = context.authenticator.identify(&mut None, &connection.peer, &meta, view, context.now);
    admission::may_see_usage(identity, view, &context.config)
}

/// Ends the call of a stream that was cancelled or has timed out. If the stream has no cancellable call, it is
/// recorded as abandoned until the sequencer replies.
fn give_up(scope: &mut ConnectionScope<'_>, stream: StreamId, status: &Status) {
    scope.context.has_abandoned = true;
    match scope.connection.calls.remove(&stream) {
        Some(call) => {
            scope.context.end_abandoned_call(scope.connection, call, status);
            scope.context.propose_withdrawal_now(scope.view);
        }
        // The sequencer's reply is pending, and decides whether a proposal has failed.
        None => scope.connection.given_up.push(stream),
    }
}

/// Records a new request, and passes it to `begin`. Rejects it instead if this member cannot serve it now, or its
/// client is over a limit.
#[inline]
fn begin(
    scope: &mut ConnectionScope<'_>,
    stream: StreamId,
    rpc: Rpc,
    meta: RequestMetadata,
    message: &Bytes,
    begin: impl FnOnce(&mut IncomingRequest<'_>),
) {
    let checked = check_can_serve(scope, rpc, &meta, message);
    let ClientConnection { key, client: owner, .. } = *scope.connection;
    let origin = CallOrigin {
        connection: key,
        client: owner,
        stream,
        rpc,
        begun: scope.context.now,
        request_bytes: message.len() as u32,
        has_user: false,
        is_counted: false,
    };
    let mut request = IncomingRequest::new(scope.responder(origin), meta, message);
    request.record_arrival();
    match checked.and_then(|()| count_and_limit_request(&mut request.scope(), rpc)) {
        Ok(()) => begin(&mut request),
        Err(status) => request.without_admission().end(&status),
    }
}

/// Counts a request for its client, and checks it against the limits.
#[inline]
fn count_and_limit_request(scope: &mut ConnectionScope<'_>, rpc: Rpc) -> Result<(), Status> {
    scope.connection.usage[UsageMetric::Requests as usize] += 1;
    let limits = &scope.view.settings.client_limits;
    let is_limited = limits.requests_per_second.is_some() || limits.bytes.is_some();
    if !is_limited || matches!(rpc.row().class, SchedulingClass::Liveness | SchedulingClass::Unlimited) {
        return Ok(());
    }
    if limits.bytes.is_some() {
        // Earlier requests from the same batch may have long responses.
        scope.context.memory.record(scope.connection);
    }
    let admitted = scope.connection.memory.client().admit_request(limits, scope.context.now);
    scope.context.recorder.counters.over_limits += u64::from(admitted.is_err());
    admitted
}

/// Checks whether this member can serve an RPC now.
fn check_can_serve(
    ConnectionScope { context, view, .. }: &ConnectionScope<'_>,
    rpc: Rpc,
    meta: &RequestMetadata,
    message: &Bytes,
) -> Result<(), Status> {
    if meta.client_version().is_some_and(|version| std::str::from_utf8(version).is_err()) {
        return Err(status::INVALID_CLIENT_API_VERSION);
    }
    if !view.availability.is_complete() {
        let need = services::need_of(rpc, message, context.config.txn_ops_max);
        view.availability.check_on_arrival(need, meta.is_json)?;
    }
    if meta.require_leader && view.leader == 0 && context.leaderless.rejects() {
        return Err(status::NO_LEADER);
    }
    Ok(())
}

/// Opens a request stream. During shutdown, it ends immediately with `STOPPED`.
fn open_stream(request: &mut IncomingRequest<'_>) {
    let RpcHandler::Stream(open, _) = services::handler(request.origin().rpc) else {
        unreachable!("only streams of requests begin without a message")
    };
    let call = open(request);
    let to = request.without_admission();
    if to.context.is_draining {
        to.context.end_stream(to.connection, call, &status::STOPPED);
    }
}
