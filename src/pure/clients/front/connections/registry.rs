//! A shard's connections and their timers.
//!
//! Counts and timers reflect the state that [`ConnectionTable::update_tracking`] last recorded for each connection. A
//! connection is taken out of its slot while it is being served.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::connection::ClientConnection;
use crate::front::memory::MemoryLedger;
use crate::front::schedule::shares::ClientShares;
use etchd_stdx::limits::shard::{
    HANDSHAKE_GRACE_MILLISECONDS, HANDSHAKES_MAX, SPARE_DESCRIPTORS_DIVISOR, STALL_CHECK_SECONDS,
};
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;

/// The number of connections that one turn checks for stalls.
const STALLED_LOOKS_PER_TURN: usize = 1_024;
/// The grace period during which a connection is not closed in favour of others.
const GRACE: Duration = Duration::from_millis(HANDSHAKE_GRACE_MILLISECONDS);

/// The connections of the shard.
pub(crate) struct ConnectionTable {
    slots: Vec<Option<Box<ClientConnection>>>,
    live: usize,
    /// The shard's share of the client descriptors, and the connection count above which descriptors are scarce.
    live_max: usize,
    live_plenty: usize,
    /// The silent connections, ordered by when they fell silent.
    silent: BTreeSet<(Monotonic, SlabKey)>,
    timers: BTreeSet<(Monotonic, SlabKey)>,
    /// Connections with the times at which they began their handshake, oldest first. Some have finished it
    /// since.
    handshakes: VecDeque<(Monotonic, SlabKey)>,
    handshakes_live: usize,
    /// The time of the next check for stalled connections, and the slot where it continues.
    stalled_look_at: Monotonic,
    stalled_looked: usize,
}

impl Default for ConnectionTable {
    fn default() -> ConnectionTable {
        ConnectionTable {
            slots: Vec::new(),
            live: 0,
            live_max: usize::MAX,
            live_plenty: usize::MAX,
            silent: BTreeSet::new(),
            timers: BTreeSet::new(),
            handshakes: VecDeque::new(),
            handshakes_live: 0,
            stalled_look_at: Monotonic(0),
            stalled_looked: 0,
        }
    }
}

impl ConnectionTable {
    /// Adds the connection of a new client.
    pub(crate) fn insert(&mut self, mut connection: Box<ClientConnection>) {
        self.update_tracking(&mut connection);
        let key = connection.key;
        if self.slots.len() <= key.slot() {
            self.slots.resize_with(key.slot() + 1, || None);
        }
        let earlier = self.slots[key.slot()].replace(connection);
        assert!(earlier.is_none(), "a slot is reused only after its connection was given up");
        self.live += 1;
    }

    /// Sets the number of connections for which the shard has descriptors.
    pub(crate) fn set_connections_max(&mut self, most: usize) {
        self.live_max = most;
        self.live_plenty = most - most.div_ceil(SPARE_DESCRIPTORS_DIVISOR);
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, key: SlabKey) -> Option<&mut ClientConnection> {
        let slot = self.slots.get_mut(key.slot())?.as_deref_mut();
        slot.filter(|connection| connection.key == key)
    }

    /// Takes a connection out of its slot, to be put back or removed.
    pub(crate) fn take(&mut self, key: SlabKey) -> Option<Box<ClientConnection>> {
        self.slots.get_mut(key.slot())?.take_if(|connection| connection.key == key)
    }

    /// Puts back a connection from [`ConnectionTable::take`].
    pub(crate) fn put_back(&mut self, connection: Box<ClientConnection>) {
        let slot = connection.key.slot();
        self.slots[slot] = Some(connection);
    }

    /// Removes a connection.
    pub(crate) fn remove(&mut self, key: SlabKey) -> Option<Box<ClientConnection>> {
        let connection = self.take(key)?;
        self.live -= 1;
        self.handshakes_live -= usize::from(connection.is_in_handshake);
        if let Some(at) = connection.timer {
            self.timers.remove(&(at, key));
        }
        if let Some(since) = connection.silent_since {
            self.silent.remove(&(since, key));
        }
        Some(connection)
    }

    /// Updates the idle set, the handshake queue and the timers from a connection's current state.
    pub(crate) fn update_tracking(&mut self, connection: &mut ClientConnection) {
        let is_silent = connection.session.is_silent() && !connection.is_sending;
        let is_in_handshake = connection.session.is_in_handshake();
        if is_silent || connection.silent_since.is_some() || is_in_handshake != connection.is_in_handshake {
            self.update_silent_and_handshake(connection, is_silent, is_in_handshake);
        }
        self.arm_timer(connection);
    }

    /// Updates the connection's entries in the set of idle ("silent") connections and in the queue of handshakes.
    #[cold]
    fn update_silent_and_handshake(
        &mut self,
        connection: &mut ClientConnection,
        is_silent: bool,
        is_in_handshake: bool,
    ) {
        let entry = (connection.received_at, connection.key);
        if let Some(since) = std::mem::replace(&mut connection.silent_since, is_silent.then_some(entry.0)) {
            self.silent.remove(&(since, connection.key));
        }
        if is_silent {
            self.silent.insert(entry);
        }
        match (std::mem::replace(&mut connection.is_in_handshake, is_in_handshake), is_in_handshake) {
            (false, true) => {
                self.handshakes_live += 1;
                self.handshakes.push_back(entry);
            }
            (true, false) => self.handshakes_live -= 1,
            (false, false) | (true, true) => {}
        }
    }

    /// Number of connections.
    pub(crate) fn len(&self) -> usize {
        self.live
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &ClientConnection> {
        self.slots.iter().filter_map(|slot| slot.as_deref())
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut ClientConnection> {
        self.slots.iter_mut().filter_map(|slot| slot.as_deref_mut())
    }

    /// The connection in the first used slot at or after `slot`.
    pub(crate) fn at_or_after(&self, slot: usize) -> Option<&ClientConnection> {
        self.slots.get(slot..)?.iter().find_map(|slot| slot.as_deref())
    }

    /// When the next connection timer or check is due.
    pub(crate) fn next_timeout(&self) -> Option<Monotonic> {
        let timer = self.timers.first().map(|(at, _)| *at);
        let timer = timer.into_iter().chain((self.live > 0).then_some(self.stalled_look_at)).min();
        match self.eviction_candidate() {
            None => timer,
            Some((since, _)) => timer.min(Some(since + GRACE)),
        }
    }

    /// If descriptors are scarce, the connection that has been idle longest, and since when.
    fn eviction_candidate(&self) -> Option<(Monotonic, SlabKey)> {
        if self.live > self.live_plenty { self.silent.first().copied() } else { None }
    }

    /// Returns the longest-idle connection if it must be closed to free a descriptor. Within its grace period, that
    /// happens only if no descriptor is left and it is not the only idle one, because all clients connect at once
    /// after a restart.
    #[inline]
    pub(crate) fn poll_idle_to_close(&self, now: Monotonic) -> Option<SlabKey> {
        let (since, key) = self.eviction_candidate()?;
        (since + GRACE <= now || self.live >= self.live_max && self.silent.len() > 1).then_some(key)
    }

    /// Registers the connection's next timeout if it is earlier than the registered one. A later timeout is registered
    /// when the earlier timer fires.
    fn arm_timer(&mut self, connection: &mut ClientConnection) {
        let timeouts = [
            connection.session.next_timeout(),
            connection.linger_until,
            connection.long_responses.next_timeout(),
        ];
        let Some(next) = timeouts.into_iter().flatten().min() else { return };
        if connection.timer.is_some_and(|at| at <= next) {
            return;
        }
        if let Some(at) = connection.timer.replace(next) {
            self.timers.remove(&(at, connection.key));
        }
        self.timers.insert((next, connection.key));
    }

    /// Removes the expired timers and returns their connections. Each appears once, so that a session whose timeout
    /// stays in the past cannot starve the others.
    pub(crate) fn take_expired_timers(&mut self, now: Monotonic) -> Vec<SlabKey> {
        let mut due = Vec::new();
        while let Some((_, key)) = self.timers.first().copied().filter(|(at, _)| *at <= now) {
            self.timers.pop_first();
            self.get_mut(key).expect("a connection with a timer is there").timer = None;
            due.push(key);
        }
        due
    }

    /// If too many handshakes are unfinished, returns the oldest, but only after its grace period.
    pub(crate) fn poll_handshake_to_close(&mut self, now: Monotonic) -> Option<SlabKey> {
        // Most connections in the queue finished their handshake long ago.
        if self.handshakes.len() > 2 * self.handshakes_live + HANDSHAKES_MAX {
            let mut handshakes = std::mem::take(&mut self.handshakes);
            handshakes.retain(|(_, key)| self.is_in_handshake(*key));
            self.handshakes = handshakes;
        }
        while self.handshakes_live > HANDSHAKES_MAX {
            let (since, key) = *self.handshakes.front()?;
            let is_unfinished = self.is_in_handshake(key);
            if is_unfinished && since + GRACE > now {
                return None;
            }
            self.handshakes.pop_front();
            if is_unfinished {
                return Some(key);
            }
        }
        None
    }

    fn is_in_handshake(&mut self, key: SlabKey) -> bool {
        self.get_mut(key).is_some_and(|connection| connection.is_in_handshake)
    }

    /// Checks periodically for stalled connections, one batch of slots per turn. Returns those to close.
    pub(crate) fn take_stalled(
        &mut self,
        memory: &MemoryLedger,
        shares: &ClientShares,
        now: Monotonic,
    ) -> Vec<SlabKey> {
        let mut stalled = Vec::new();
        if self.stalled_look_at > now {
            return stalled;
        }
        let end = self.slots.len().min(self.stalled_looked + STALLED_LOOKS_PER_TURN);
        for connection in self.slots[self.stalled_looked..end].iter_mut().flatten() {
            if connection.is_stalled(memory.allowance_under_pressure(connection, shares), now) {
                stalled.push(connection.key);
            }
        }
        self.stalled_looked = end;
        if end == self.slots.len() {
            self.stalled_looked = 0;
            self.stalled_look_at = now + Duration::from_secs(STALL_CHECK_SECONDS);
        }
        stalled
    }
}
