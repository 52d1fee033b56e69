//! Decides which connection's events are handled next, and how much work a turn has for them.
//!
//! A connection is in the queue at most once. It gets a part of the turn's work, and then a connection of each other client
//! gets one.

use std::collections::VecDeque;

use super::connection::Connection;
use crate::front::shares::ClientKey;
use etchd_stdx::limits;
use etchd_stdx::slab::Key;
use etchd_stdx::turns::Turns;
use etchd_stdx::work::Work;

/// The input of all connections.
pub struct Input {
    /// The connections whose events wait for credits or for the next turn, and their number.
    waiting: Turns<ClientKey, VecDeque<Key>>,
    waiting_count: usize,
    /// The work that is left in this turn.
    units_left: u32,
    /// The work that was done since [`Input::take_units_used`].
    units_used: u32,
    /// The part of the turn's work for the current connection.
    pub work: Work,
}

impl Default for Input {
    fn default() -> Input {
        let units_left = limits::slice::EVENTS_UNITS_PER_TURN;
        Input { waiting: Turns::default(), waiting_count: 0, units_left, units_used: 0, work: Work::new(0) }
    }
}

impl Input {
    /// Begins a turn.
    pub fn begin_turn(&mut self) {
        self.units_left = limits::slice::EVENTS_UNITS_PER_TURN;
    }

    /// Begins a connection's part of the turn. `share` is the work that its client has left.
    pub fn begin_part(&mut self, share: u32) {
        self.work = Work::new(self.units_left.min(limits::slice::EVENTS_UNITS).min(share));
    }

    /// Ends a connection's part of the turn, and returns the work that it has used.
    pub fn end_part(&mut self) -> u32 {
        self.units_left -= self.work.used();
        self.units_used = self.units_used.saturating_add(self.work.used());
        self.work.used()
    }

    /// The work that requests have used since the last call.
    pub fn take_units_used(&mut self) -> u32 {
        std::mem::take(&mut self.units_used)
    }

    /// Puts a connection into the queue, so that the next turn with credits handles its events.
    pub fn wait(&mut self, connection: &mut Connection) {
        if !connection.is_in_input {
            connection.is_in_input = true;
            self.waiting.of(connection.client).push_back(connection.key);
            self.waiting_count += 1;
        }
    }

    /// Number of connections whose events wait.
    pub fn waiting(&self) -> usize {
        self.waiting_count
    }

    /// The clients of these connections.
    pub fn waiting_clients(&self) -> impl Iterator<Item = ClientKey> {
        self.waiting.owners()
    }

    /// The next connection whose events wait and whose client `may_go`, if the turn has work left for them.
    pub fn poll(&mut self, may_go: impl Fn(ClientKey) -> bool) -> Option<Key> {
        let key = if self.units_left == 0 { None } else { self.waiting.pop_of(may_go) };
        self.waiting_count -= usize::from(key.is_some());
        key
    }
}
