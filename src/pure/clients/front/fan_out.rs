//! The order in which connections get the messages of their watch streams.
//!
//! A send costs far more than an event, so a revision for thousands of connections is sent over many turns, and
//! requests are served in between. Messages stay in the hub until it is their connection's turn. Later events are
//! appended there, and share the same send. A stream that waits here does not count as stalled.
//!
//! Urgent messages (see `ReadyStream`) have their own queue, and the hub collects no further events until it is
//! empty. This bounds what a stream holds, so that no watcher falls behind merely by waiting. If that keeps the
//! hub behind for long, the shard has more events than it can send. All urgent messages then go to their sessions
//! immediately, so that the watchers of the large fan-out fall behind, and the others stay current.

use std::collections::VecDeque;
use std::time::Duration;

use super::connections::connection::ClientConnection;
use super::connections::registry::ConnectionTable;
use etchd_stdx::limits::slice::EVENT_UNITS;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;

/// Each time this many work units are spent on requests, one more send is allowed in the same turn.
const UNITS_PER_SEND: u32 = 2 * EVENT_UNITS;
/// The bytes that count as one more send.
const BYTES_PER_SEND: usize = 8 * 1024;
/// A served connection with up to this many unsent bytes sends immediately. Otherwise thousands of them would wait
/// behind long responses, each holding a copy. Longer messages are not copied.
const SENT_AT_ONCE_BYTES_MAX: usize = 64 * 1024;
/// How long the hub may lag behind the newest revision before the shard counts as overloaded.
const BEHIND_MAX: Duration = Duration::from_secs(1);

/// One of the two queues of connections.
#[derive(Clone, Copy)]
pub(super) enum FanOutLane {
    Urgent,
    Deferrable,
}

/// The connections that wait for their messages. Each is at most once in each lane, and some may be closed.
#[derive(Default)]
pub(super) struct FanOut {
    lanes: [VecDeque<SlabKey>; 2],
    /// Since when the hub has been behind the newest revision.
    behind_since: Option<Monotonic>,
    is_overloaded: bool,
    /// The remaining sends of each lane in this turn.
    sends_left: [usize; 2],
}

impl FanOut {
    /// Queues a call whose watch stream has messages, and puts its connection in `lane` unless it is already there.
    pub(super) fn add(&mut self, connection: &mut ClientConnection, call: SlabKey, lane: FanOutLane) {
        connection.ready_calls.push_back(call);
        if !std::mem::replace(&mut connection.is_in_lane[lane as usize], true) {
            self.lanes[lane as usize].push_back(connection.key);
        }
    }

    /// Sets each lane's send budget for an event loop turn: `sends`, plus extra sends for the work spent on requests
    /// (`request_units`) and for the revisions that the watch hub is `behind`. So neither readers nor writers starve
    /// the watchers. Under overload, the urgent lane has no limit.
    pub(super) fn begin_turn(&mut self, sends: usize, request_units: u32, behind: usize, now: Monotonic) {
        self.behind_since = (behind > 0).then(|| self.behind_since.unwrap_or(now));
        self.is_overloaded = self.behind_since.is_some_and(|since| since + BEHIND_MAX <= now);
        self.sends_left = [sends + (request_units / UNITS_PER_SEND) as usize + behind; 2];
        if self.is_overloaded {
            self.sends_left[FanOutLane::Urgent as usize] = usize::MAX;
        }
    }

    /// Deducts a connection's pending send from the lane's budget, after its watch messages were passed to its
    /// session. Unless the shard is overloaded, a short send is marked to skip the queue of large sends.
    pub(super) fn charge_send(&mut self, lane: FanOutLane, connection: &mut ClientConnection) {
        let unsent = connection.session.unsent_bytes();
        connection.sends_at_once = unsent <= SENT_AT_ONCE_BYTES_MAX && !self.is_overloaded;
        let sends = 1 + if connection.sends_at_once { unsent / BYTES_PER_SEND } else { 0 };
        self.sends_left[lane as usize] = self.sends_left[lane as usize].saturating_sub(sends);
    }

    /// Takes the next connection of a lane that has ready calls, if the turn has a send left for it.
    pub(super) fn poll(&mut self, lane: FanOutLane, connections: &mut ConnectionTable) -> Option<SlabKey> {
        while self.sends_left[lane as usize] > 0 {
            let key = self.lanes[lane as usize].pop_front()?;
            let Some(connection) = connections.get_mut(key) else { continue };
            connection.is_in_lane[lane as usize] = false;
            if !connection.ready_calls.is_empty() {
                return Some(key);
            }
        }
        None
    }

    /// True if a connection is waiting in the urgent lane.
    pub(super) fn has_urgent(&self) -> bool {
        !self.lanes[FanOutLane::Urgent as usize].is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lanes.iter().all(VecDeque::is_empty)
    }
}
