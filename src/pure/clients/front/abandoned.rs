//! Withdraws the writes and keepalives that wait for a leader when their clients have gone.
//!
//! A client whose write has passed its deadline repeats it at another member, and goes on. If this member
//! proposed the first attempt when it finds a leader again, an old value would replace a newer one, and an
//! old Unlock would free a lock that is held again. etcd drops such a write, too.
//!
//! While a leader is known, it gets each write at once. So writes are not indexed by their streams, and are
//! searched here.

use super::calls::State;
use super::connections::registry::Connections;
use super::context::Context;

/// Tells the sequencer of all proposals for which no client waits any more.
#[cold]
pub(super) fn give_up_proposals(
    Context { calls, sequencer, .. }: &mut Context,
    connections: &mut Connections,
) {
    // Only proposals have a payload.
    for (key, call) in calls.iter().filter(|(_, call)| call.outstanding_bytes > 0) {
        let is_abandoned = match &call.state {
            State::Withdrawal(_) => false,
            State::Contender(contender) => contender.is_abandoned,
            _ => connections.get_mut(call.origin.connection).is_none_or(|connection| {
                connection.ended || connection.given_up.contains(&call.origin.stream)
            }),
        };
        if is_abandoned && call.waits_for_sequencer() {
            sequencer.give_up(key);
        }
    }
}

/// Tells the sequencer of all keepalives whose stream has ended. If it repeated them, the lock of a dead
/// client would last longer.
#[cold]
pub(super) fn give_up_renewals(Context { calls, sequencer, has_abandoned_renewals, .. }: &mut Context) {
    *has_abandoned_renewals = false;
    for (key, call) in calls.iter() {
        if matches!(call.state, State::Renewal { of, .. } if calls.get(of).is_none()) {
            sequencer.give_up(key);
        }
    }
}
