//! The order in which connections get the messages of their watch streams.
//!
//! A send costs far more than an event, so a revision for thousands of connections is sent over many turns,
//! and requests are answered in between. The messages stay in the hub until it is their connection's turn.
//! Later events join them there, and leave with the same send. A stream that waits here is not stalled.
//!
//! Messages that may not wait (see `watch::Ready`) have a queue of their own, and the hub finds no further
//! events until that is empty. This bounds what a stream holds, so that no watcher falls behind by waiting.

use std::collections::VecDeque;

use super::connections::connection::Connection;
use super::connections::registry::Connections;
use etchd_stdx::limits::slice::EVENT_UNITS;
use etchd_stdx::slab::Key;

/// The units of work for requests that allow one more send in the same turn.
const UNITS_PER_SEND: u32 = 4 * EVENT_UNITS;

/// One of the two queues of connections.
#[derive(Clone, Copy)]
pub(super) enum Lane {
    Urgent,
    Patient,
}

/// The calls of one connection whose streams have messages. Some may have ended.
#[derive(Default)]
pub struct ReadyCalls {
    calls: VecDeque<Key>,
    /// Whether the connection is in the queue of each lane.
    is_queued: [bool; 2],
}

impl ReadyCalls {
    pub(super) fn pop(&mut self) -> Option<Key> {
        self.calls.pop_front()
    }
}

/// The connections that wait for their messages. Each is at most once in each lane, and some may be closed.
#[derive(Default)]
pub(super) struct FanOut {
    lanes: [VecDeque<Key>; 2],
}

impl FanOut {
    /// Notes that the stream of a call has messages.
    pub(super) fn add(&mut self, connection: &mut Connection, call: Key, lane: Lane) {
        connection.ready.calls.push_back(call);
        if !std::mem::replace(&mut connection.ready.is_queued[lane as usize], true) {
            self.lanes[lane as usize].push_back(connection.key);
        }
    }

    /// Takes the next connection of a lane that has ready calls.
    pub(super) fn poll(&mut self, lane: Lane, connections: &mut Connections) -> Option<Key> {
        while let Some(key) = self.lanes[lane as usize].pop_front() {
            let Some(connection) = connections.get_mut(key) else { continue };
            connection.ready.is_queued[lane as usize] = false;
            if !connection.ready.calls.is_empty() {
                return Some(key);
            }
        }
        None
    }

    pub(super) fn has_urgent(&self) -> bool {
        !self.lanes[Lane::Urgent as usize].is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lanes.iter().all(VecDeque::is_empty)
    }
}

/// The number of connections that each lane serves in a turn beyond the usual ones. It grows with the turn's
/// requests and with the revisions that wait, so that neither readers nor writers starve the watchers.
pub(super) fn extra_sends(request_units: u32, revisions_behind: usize) -> usize {
    (request_units / UNITS_PER_SEND) as usize + revisions_behind
}
