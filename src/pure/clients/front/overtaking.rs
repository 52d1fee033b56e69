//! While there is no leader, lets requests that need none overtake the waiting calls of their connection. Requests
//! that require a leader (`hasleader`) overtake too, because they should fail fast.
//!
//! Calls start in order, and when too many are waiting for the sequencer, the next ones stay in their session.
//! With a leader, that is brief. Without one it lasts for the whole outage, during which serializable reads are
//! all that a client has. So the connection is still read, up to its flow-control window and its stream limit.
//!
//! A slow disk or a snapshot can also delay calls for longer than a lease's TTL. So on a connection that renews
//! leases, stream messages overtake even with a leader, and the window is extended for them.

use bytes::Bytes;

use super::request::ConnectionScope;
use super::services::{self, RpcHandler, ViewFreshness, kv};
use etchd_protocol::session::{RequestMetadata, SessionEvent};
use etchd_state::api::rpcs::Rpc;
use etchd_stdx::limits::shares::URGENT_BYTES_MAX;
use etchd_stdx::time::Monotonic;

/// True if later events of the connection may overtake its waiting calls. That is so without a leader, or if the
/// connection renews leases and its client has reached its limit of requests to the sequencer.
#[inline]
pub(super) fn is_needed(ConnectionScope { context, connection, view }: &ConnectionScope<'_>) -> bool {
    view.leader == 0
        || connection.renews_leases
            && !context.scheduler.shares.has_space(connection.client, &context.sequencer)
}

/// Takes the next event that may overtake the connection's waiting calls, if its client may still send an urgent
/// request to the sequencer. Also keeps reads from the socket enabled.
pub(super) fn poll(
    ConnectionScope { context, connection, view }: &mut ConnectionScope<'_>,
    now: Monotonic,
) -> Option<SessionEvent> {
    connection.is_read_ahead = true;
    if connection.renews_leases {
        connection.session.extend_window();
    }
    let ops_max = context.config.txn_ops_max;
    let may_overtake = |route, meta: &RequestMetadata, message: &[u8]| {
        view.leader == 0
            && (meta.require_leader || needs_no_leader(Rpc::ALL[usize::from(route)], message, ops_max))
    };
    while context.scheduler.shares.may_send_urgent(connection.client, &context.sequencer) {
        let event = connection.session.poll_overtaking(may_overtake);
        if event.is_some() || !connection.session.handle_unread(now) {
            return event;
        }
    }
    None
}

/// True for short requests that a member can serve locally.
fn needs_no_leader(rpc: Rpc, message: &[u8], ops_max: usize) -> bool {
    match (rpc, services::handler(rpc)) {
        (Rpc::Status | Rpc::HealthCheck | Rpc::HealthWatch | Rpc::HealthList, _) => true,
        (Rpc::Range | Rpc::RangeStream | Rpc::MemberList, RpcHandler::Read(_, freshness)) => {
            message.len() <= URGENT_BYTES_MAX
                && freshness(&Bytes::copy_from_slice(message), ops_max) != ViewFreshness::Linearizable
        }
        (Rpc::Txn, _) => {
            message.len() <= URGENT_BYTES_MAX
                && kv::is_serializable_read(&Bytes::copy_from_slice(message), ops_max)
        }
        _ => false,
    }
}
