//! Cancels the writes and keepalives that are waiting for a leader after their clients have left.
//!
//! A client whose write timed out retries it on another member, and moves on. If this member proposed the first
//! attempt once it had a leader again, an old value would overwrite a newer one, and an old Unlock would release a
//! lock that is held again. etcd drops such a write too.
//!
//! While there is a leader, each write is passed to it immediately. So writes are not indexed by stream, and this
//! module scans for them.

use super::calls::CallState;
use super::connections::registry::ConnectionTable;
use super::context::ShardContext;

/// Notifies the sequencer of all proposals that no client is waiting for any more.
#[cold]
pub(super) fn cancel_abandoned_proposals(
    ShardContext { calls, sequencer, .. }: &mut ShardContext,
    connections: &mut ConnectionTable,
) {
    // Only proposals have a payload.
    for (key, call) in calls.iter().filter(|(_, call)| call.in_flight.payload > 0) {
        let is_abandoned = match &call.state {
            CallState::Withdrawal(_) => false,
            CallState::Contender(contender) => contender.is_abandoned,
            _ => connections.get_mut(call.origin.connection).is_none_or(|connection| {
                connection.ended || connection.given_up.contains(&call.origin.stream)
            }),
        };
        if is_abandoned && call.waits_for_sequencer() {
            sequencer.give_up(key);
        }
    }
}

/// Notifies the sequencer of all keepalives whose stream has ended. Retrying them would prolong a dead client's
/// lock.
#[cold]
pub(super) fn cancel_abandoned_renewals(
    ShardContext { calls, sequencer, has_abandoned_renewals, .. }: &mut ShardContext,
) {
    *has_abandoned_renewals = false;
    for (key, call) in calls.iter() {
        if matches!(call.state, CallState::Renewal { of, .. } if calls.get(of).is_none()) {
            sequencer.give_up(key);
        }
    }
}
