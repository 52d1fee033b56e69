//! Lets requests that need no leader overtake the waiting calls of their connection while there is none.
//! Requests that require a leader (`hasleader`) do so too, because they want to be refused soon.
//!
//! Calls begin in their order, and when too many wait for the sequencer, the next ones stay in their session.
//! With a leader that lasts for a moment. Without one it lasts as long as the outage, in which serializable
//! reads are all that a client has. The connection is then still read, up to its window and its number of
//! streams.
//!
//! A slow disk or a snapshot can also hold calls up for longer than a lease lasts. On a connection that renews
//! leases, the messages of streams therefore overtake with a leader, too, and the window is extended for them.

use bytes::Bytes;

use super::request::ConnectionScope;
use super::services::{self, Freshness, Handler, kv};
use etchd_protocol::session::{Meta, SessionEvent};
use etchd_state::api::rpcs::Rpc;
use etchd_stdx::limits::shares::URGENT_BYTES_MAX;
use etchd_stdx::time::Monotonic;

/// True if events of this connection must not wait behind its calls.
#[inline]
pub(super) fn is_needed(ConnectionScope { context, connection, view }: &ConnectionScope<'_>) -> bool {
    view.leader == 0
        || connection.renews_leases
            && !context.scheduler.shares.has_space(connection.client, &context.sequencer)
}

/// The next event that may overtake. It may take a credit, as an urgent request does.
pub(super) fn poll(
    ConnectionScope { context, connection, view }: &mut ConnectionScope<'_>,
    now: Monotonic,
) -> Option<SessionEvent> {
    connection.is_read_ahead = true;
    if connection.renews_leases {
        connection.session.extend_window();
    }
    let ops_max = context.config.txn_ops_max;
    let may_overtake = |route, meta: &Meta, message: &[u8]| {
        view.leader == 0
            && (meta.require_leader || needs_no_leader(Rpc::ALL[usize::from(route)], message, ops_max))
    };
    while context.scheduler.shares.has_space_for_urgent(connection.client, &context.sequencer) {
        let event = connection.session.poll_overtaking(may_overtake);
        if event.is_some() || !connection.session.handle_unread(now) {
            return event;
        }
    }
    None
}

/// True for short requests that a member answers by itself.
fn needs_no_leader(rpc: Rpc, message: &[u8], ops_max: usize) -> bool {
    match (rpc, services::handler(rpc)) {
        (Rpc::Status | Rpc::HealthCheck | Rpc::HealthWatch | Rpc::HealthList, _) => true,
        (Rpc::Range | Rpc::RangeStream | Rpc::MemberList, Handler::Read(_, freshness)) => {
            message.len() <= URGENT_BYTES_MAX
                && freshness(&Bytes::copy_from_slice(message), ops_max) != Freshness::Linearizable
        }
        (Rpc::Txn, _) => {
            message.len() <= URGENT_BYTES_MAX
                && kv::is_serializable_read(&Bytes::copy_from_slice(message), ops_max)
        }
        _ => false,
    }
}
