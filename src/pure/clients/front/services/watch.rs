//! The Watch service: handles requests on watch streams, and sends the hub's messages to clients.
//!
//! `pure/clients/watch` decides which watcher gets which event.

use crate::front::admission::RequiredAccess;
use crate::front::calls::{Call, CallState};
use crate::front::connections::connection::ClientConnection;
use crate::front::connections::watch_holding::WatchHolding;
use crate::front::request::{ConnectionScope, IncomingRequest, Responder, record_piece};
use crate::watch::{self, HeaderIds, StreamKey, WatchCreate, WatchEncoder, WatchMessage};
use etchd_protocol::session::{ClientLimit, ResponsePiece, StreamId};
use etchd_state::api::codec::decode;
use etchd_state::api::requests::{WatchCreateRequest, WatchRequest};
use etchd_state::api::status::{self, Status};
use etchd_stdx::limits;
use etchd_stdx::slab::SlabKey;

/// Watch messages up to this size are copied into one buffer. Larger ones are sent in pieces.
const COPIED_BYTES_MAX: usize = 64 * 1024;
/// A watch stream is refilled when its session holds less than the stream's limit divided by this. A stalled
/// stream then holds few copies, and an active one still has messages queued while others are being sent.
pub(crate) const REFILL_PARTS: usize = 8;

/// Creates the call and the hub stream for a new Watch RPC, and returns the call's key. The stream authenticates only
/// once, because the Go client puts all its watches on one stream, and cannot give that a new token.
pub(crate) fn open(request: &mut IncomingRequest<'_>) -> SlabKey {
    let user = request.logged_in_user().map(std::sync::Arc::new);
    let meta = std::mem::take(&mut request.meta);
    let to = request.without_admission();
    let hub_stream = to.context.watches.open(to.context.now);
    let watches = Box::new(WatchHolding::new(to.connection.memory.client()));
    let call = to.open_call(CallState::Watch { hub_stream, meta, watches, user });
    to.context.watches.assign_call(hub_stream, call);
    call
}

/// Handles a create, cancel or progress request on the watch stream of `call`. Then updates the client's memory
/// charge for its watches, and sends the queued messages.
pub(crate) fn handle_message(request: &mut IncomingRequest<'_>, call: SlabKey) -> Result<(), Status> {
    let message: WatchRequest = decode(request.message).map_err(Status::undecodable_message)?;
    let Some(hub_stream) = hub_stream_of(&request.scope(), call) else { return Ok(()) };
    // Clients may always cancel their own watches, and request their progress.
    let Responder { context, connection, view, .. } = request.without_admission();
    let mut changed = None;
    match message {
        WatchRequest::None => {}
        WatchRequest::Create(watch) => {
            let bytes = watch.key.len() + watch.range_end.len();
            changed = create_watch(request, hub_stream, watch).map(|id| (id, bytes));
        }
        WatchRequest::Cancel(watch) => {
            context.watches.hub.cancel(hub_stream, watch.watch_id, &view.kv);
            changed = Some((watch.watch_id, 0));
        }
        WatchRequest::Progress => {
            context.watches.hub.request_progress(hub_stream, &view.kv, context.now);
            connection.progress_requester = Some(hub_stream);
        }
    }
    let mut scope = request.scope();
    if let Some(Call { state: CallState::Watch { watches, .. }, .. }) = scope.context.calls.get_mut(call) {
        if let Some((id, key_bytes)) = changed {
            watches.track_long_key(id, key_bytes);
        }
        watches.set(scope.context.watches.hub.watch_count(hub_stream));
    }
    deliver_with_backpressure(&mut scope, call);
    Ok(())
}

/// Notifies the watch hub of a Range on a connection that has recently requested watch progress. Its client probably
/// waits for its watch to reach the revision that it has read, so it gets an early progress notification.
#[inline]
pub(crate) fn note_read(scope: &mut ConnectionScope<'_>) {
    if let Some(stream) = scope.connection.progress_requester
        && !scope.context.watches.hub.note_read(stream, &scope.view.kv)
    {
        scope.connection.progress_requester = None;
    }
}

/// The watch hub's stream for `call`, or `None` if that is not an open Watch call.
fn hub_stream_of(scope: &ConnectionScope<'_>, call: SlabKey) -> Option<StreamKey> {
    match scope.context.calls.get(call) {
        Some(Call { state: CallState::Watch { hub_stream, .. }, .. }) => Some(*hub_stream),
        _ => None,
    }
}

/// Checks a create request's permission, filters and client limits, and passes it to the hub. Registers a new watch
/// for later permission checks, and returns its id. `None` if no watch was created.
fn create_watch(
    request: &mut IncomingRequest<'_>,
    hub_stream: StreamKey,
    watch: WatchCreateRequest,
) -> Option<i64> {
    let (subscriber, is_json) = (request.subscriber(), request.meta.is_json);
    let permitted = request.admit(RequiredAccess::Watch(&watch.key, &watch.range_end));
    let is_valid = if watch.filters.has_unknown { Err(status::INVALID_WATCH_FILTER) } else { Ok(()) };
    let permitted = permitted.and(is_valid).map_err(|status| status.to_string());
    let permitted = permitted.and_then(|()| count_and_limit_watch(request, &watch.key));
    let create = WatchCreate {
        key: watch.key,
        range_end: watch.range_end,
        start_revision: watch.start_revision,
        watch_id: watch.watch_id,
        no_put: watch.filters.no_put,
        no_delete: watch.filters.no_delete,
        prev_kv: watch.prev_kv,
        progress_notify: watch.progress_notify,
        fragment: watch.fragment,
    };
    let ConnectionScope { context, view, .. } = request.scope();
    // The hub queues the response on the stream, whether or not the watch was created.
    let id = context.watches.hub.create(hub_stream, &create, permitted, &view.kv);
    if let Some(subscriber) = subscriber.filter(|_| id.is_some()) {
        context.watches.permitted.add(hub_stream, subscriber, is_json, &view.auth);
    }
    context.recorder.counters.bounds_reached[ClientLimit::Watches as usize] +=
        context.watches.hub.take_rejected_count();
    id
}

/// Counts a watch request for its client and its key. Returns the reason if a limit rejects it.
fn count_and_limit_watch(request: &mut IncomingRequest<'_>, key: &[u8]) -> Result<(), String> {
    let (origin, ConnectionScope { context, connection, view }) = (request.origin(), request.scope());
    let admitted = connection.memory.client().admit_watch(&view.settings.client_limits, context.now);
    context.recorder.record_watch_request(&origin, connection, key, admitted.is_err(), view, context.now);
    admitted.map_err(|status| status.message.into_owned())
}

/// Sends a watch stream's queued messages. While too many remain unsent, it also stops handling the stream's requests.
/// Events have their own limit.
pub(crate) fn deliver_with_backpressure(scope: &mut ConnectionScope<'_>, call: SlabKey) {
    let has_space = deliver(scope, call);
    let Some(hub_stream) = hub_stream_of(scope, call) else { return };
    let Some(call) = scope.context.calls.get(call) else { return };
    // If the stream has no space, the session will report when it does.
    let waiting = if has_space { 0 } else { scope.context.watches.hub.queued_bytes(hub_stream) };
    scope.connection.apply_backpressure(call.origin.stream, waiting);
}

/// Sends the messages of a watch stream while it has space. Returns false if it ran out. The session then reports
/// when there is space again.
pub(crate) fn deliver(scope: &mut ConnectionScope<'_>, call: SlabKey) -> bool {
    let ConnectionScope { context, connection, view } = scope;
    let Some(Call { origin, state: CallState::Watch { hub_stream, .. }, .. }) = context.calls.get(call)
    else {
        return true;
    };
    let (origin, stream, hub_stream) = (*origin, origin.stream, *hub_stream);
    let mut encoder = WatchEncoder::new(HeaderIds {
        cluster_id: context.config.cluster_id,
        member_id: context.config.member_id,
        raft_term: view.term,
    });
    // Messages in the session are copies for this stream alone, while those in the hub are shared. The
    // session therefore gets only a few.
    let unsent_bytes_max = context.watches.hub.unsent_bytes_max(hub_stream);
    let mut space = sendable_bytes(connection, stream, unsent_bytes_max);
    loop {
        let Some(message) = context.watches.hub.poll_message(hub_stream, space) else {
            if space == 0 {
                connection.session.want_space(stream);
            }
            return space > 0;
        };
        if message.ends_stream {
            context.end_stream(connection, call, &status::WATCH_STREAM_ENDED);
            return true;
        }
        context.recorder.record_watch_message(&origin, connection, &message, || encoder.head(&message).len());
        space = space.saturating_sub(message.pieces_bytes() + limits::watch::MESSAGE_OVERHEAD_BYTES);
        send(connection, stream, &message, &mut encoder);
        if space == 0 {
            // A message may have been compressed, or may be smaller than it was counted.
            space = sendable_bytes(connection, stream, unsent_bytes_max);
        }
    }
}

/// How many more bytes may be passed to the session for a watch stream. It is 0 until the client has read most of
/// what is queued, so that refills are large. The completion of that send then reports the space.
fn sendable_bytes(connection: &mut ClientConnection, stream: StreamId, unsent_bytes_max: usize) -> usize {
    let unsent = connection.session.stream_unsent(stream);
    if unsent > unsent_bytes_max / REFILL_PARTS {
        return 0;
    }
    connection.session.stream_space(stream).min(unsent_bytes_max - unsent)
}

/// Sends a small message as one copy, and a large one as pieces that share the stored records.
fn send(
    connection: &mut ClientConnection,
    stream: StreamId,
    message: &WatchMessage,
    encoder: &mut WatchEncoder,
) {
    if message.pieces_bytes() <= COPIED_BYTES_MAX {
        return connection.session.send_message(stream, encoder.whole(message));
    }
    let mut pieces = vec![ResponsePiece::from(encoder.head(message).to_vec())];
    pieces.extend(message.pieces().iter().map(|piece| match piece {
        watch::MessagePiece::Bytes(bytes) => ResponsePiece::Bytes(bytes.clone()),
        watch::MessagePiece::Record(record) => record_piece(record.clone()),
    }));
    connection.session.send_message_pieces(stream, pieces);
}
