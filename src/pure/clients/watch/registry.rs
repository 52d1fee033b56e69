//! The watchers and streams of a shard, and the flow that serves each watcher.
//!
//! Owns: watchers, streams, the index, and the order in which waiting watchers are served.
//! Takes: changes to a watcher's state (`WatcherPosition`). Gives: counts, and streams that have become ready.
//! Always true: a watcher's state, its class in the index, the registry's counts and its stream's counts agree. A
//! waiting watcher is in `waiting` under its next revision, and a blocked one is in its stream's list.
//! Not here: records and events.
//!
//! ```text
//!             create                      create (past start)
//!               v                            v
//!   +-------> Synced --is full--> Blocked --> Waiting --its revision is due--> a sweep --+
//!   |                              ^   (drained)                                |        |
//!   |                              +---------------is full----------------------+        |
//!   +--------------------------------the sweep has caught up-----------------------------+
//! ```
//!
//! "Is full" and "drained" refer to the stream's queue. Watchers in the `Resumed` sweep also return to `Waiting`
//! at the end of their turn. A watcher in any state becomes `Held` when it loses its permission, and resumes as
//! `Waiting` or `Synced`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::BuildHasher;
use std::num::NonZeroU64;

use foldhash::quality::FixedState;

use super::index::{KeyInterval, WatchIndex, WatcherClass};
use super::pages::PagedList;
use super::stream::{QueuedMessage, WatchQueueBudget, WatchStream};
use super::{HubConfig, StreamKey, WatchBug};
use etchd_stdx::limits::watch::{MESSAGE_OVERHEAD_BYTES, STALLED_QUEUE_MESSAGES};
use etchd_stdx::slab::Slab;
use etchd_stdx::types::Revision;

/// The state of a watcher.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WatcherState {
    /// The watcher is synced: it gets events as they happen.
    Synced,
    /// In the sweep that started near the newest revision.
    Near,
    /// In the sweep that started far behind.
    Far,
    /// In the sweep for watchers that resume after their stream was full.
    Resumed,
    /// Behind, with space in its stream. It waits until a sweep reaches its next revision.
    Waiting,
    /// Behind, and its stream is full.
    Blocked,
    /// Behind, without permission for its keys.
    Held,
    /// A free slot without a watcher.
    Free,
}

impl WatcherState {
    /// The class under which the index lists a watcher in this state. States that get no events share one class.
    fn class(self) -> WatcherClass {
        match self {
            WatcherState::Synced => WatcherClass::Synced,
            WatcherState::Near => WatcherClass::Near,
            WatcherState::Far => WatcherClass::Far,
            WatcherState::Resumed => WatcherClass::Resumed,
            WatcherState::Waiting | WatcherState::Blocked | WatcherState::Held | WatcherState::Free => {
                WatcherClass::Resting
            }
        }
    }
}

/// A watcher. Its interval is in the index. It fits one cache line, because each event takes a cache miss on it.
#[derive(Debug)]
#[repr(align(64))]
pub(super) struct Watcher {
    pub stream: StreamKey,
    pub id: i64,
    /// Events below this revision are not delivered. Not updated while the watcher is synced.
    pub next_revision: Revision,
    /// The revision of the last event that it got, or 0.
    pub last_event: Revision,
    /// Its key in [`WatcherRegistry::resumed`] while it waits. `None` if its stream has never been full.
    pub ticket: Option<NonZeroU64>,
    /// True if, since it was last synced, it was held, was overtaken by a snapshot, or fell behind with fewer
    /// unread responses than etcd buffers. Its client then has no reason to expect a cancellation.
    pub is_behind_early: bool,
    /// The index of its entry in the current slice of its flow, or [`NONE`].
    pub entry: u32,
    /// Its position in the list of its sweep, or among the blocked watchers of its stream.
    pub member: u32,
    /// Distinguishes this watcher from earlier ones in the same slot.
    pub serial: u32,
    pub flags: WatcherFlags,
    pub place: WatcherState,
}

impl Watcher {
    /// True if the watcher is synced and has reached its start revision, so that it may get a progress notification for
    /// the revision `delivered`.
    fn is_synced_at(&self, delivered: Revision) -> bool {
        let first = self.next_revision - i64::from(!self.flags.has(WatcherFlags::FUTURE));
        self.place == WatcherState::Synced && delivered >= first
    }
}

/// The options of a watcher, one bit each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct WatcherFlags(pub u8);

impl WatcherFlags {
    pub(crate) const NO_PUT: WatcherFlags = WatcherFlags(1);
    pub(crate) const NO_DELETE: WatcherFlags = WatcherFlags(2);
    pub(crate) const PREV_KV: WatcherFlags = WatcherFlags(4);
    pub(crate) const NOTIFY: WatcherFlags = WatcherFlags(8);
    pub(crate) const FRAGMENT: WatcherFlags = WatcherFlags(16);
    /// The watcher is in its stream's `future`.
    pub(crate) const FUTURE: WatcherFlags = WatcherFlags(32);
    /// The watcher got events since the last tick.
    pub(crate) const SENT: WatcherFlags = WatcherFlags(64);

    pub(crate) fn has(self, flag: WatcherFlags) -> bool {
        self.0 & flag.0 != 0
    }

    pub(crate) fn set(&mut self, flag: WatcherFlags, on: bool) {
        self.0 = if on { self.0 | flag.0 } else { self.0 & !flag.0 };
    }
}

/// Means that a watcher has no entry, or no position in a list.
pub(super) const NONE: u32 = u32::MAX;

/// Deferrable messages take at most one part in this many of a queue limit. A stream's session then has space for
/// all of them at once, and they fit in a small send.
const WAITING_PARTS: usize = 4;

/// The state that all flows share.
pub(super) struct WatcherRegistry {
    pub config: HubConfig,
    pub index: WatchIndex,
    pub watchers: PagedList<Watcher>,
    free: Vec<u32>,
    pub streams: Slab<WatchStream>,
    /// Watchers that are behind and whose stream has space, ordered by next revision.
    pub waiting: BTreeSet<(Revision, u32)>,
    /// The waiting watchers whose stream has been full, in the order they will be served.
    resumed: BTreeMap<NonZeroU64, u32>,
    /// Streams that have blocked watchers and have drained.
    pub released: VecDeque<StreamKey>,
    /// Streams that have had messages since they were last empty.
    pub ready: VecDeque<StreamKey>,
    /// Streams whose progress request may now be satisfiable.
    pub progress_due: Vec<StreamKey>,
    /// The streams with blocked watchers, by their [`WatchStream::pin`].
    pub pins: BTreeSet<(Revision, StreamKey)>,
    /// The first revision whose events are guaranteed to exist. Pins keep it below the compact revision.
    pub history_start: Revision,
    pub synced_count: usize,
    pub behind_count: usize,
    pub events_sent: u64,
    pub events_pending: u64,
    /// How often a watcher fell behind because its stream was full.
    pub became_unsynced: u64,
    /// The bytes queued on all streams, including those that sweeps have gathered for them.
    pub queued_bytes: usize,
    /// The number of create requests rejected by a limit since the caller last drained this count.
    pub rejected: u64,
    /// The number of watches of the other shards, as last reported.
    pub watches_elsewhere: usize,
    serial: u32,
    hasher: FixedState,
}

impl WatcherRegistry {
    pub(crate) fn new(config: HubConfig) -> WatcherRegistry {
        WatcherRegistry {
            index: WatchIndex::new(config.seed),
            watchers: PagedList::default(),
            free: Vec::new(),
            streams: Slab::default(),
            waiting: BTreeSet::new(),
            resumed: BTreeMap::new(),
            released: VecDeque::new(),
            ready: VecDeque::new(),
            progress_due: Vec::new(),
            pins: BTreeSet::new(),
            history_start: Revision::MIN,
            synced_count: 0,
            behind_count: 0,
            events_sent: 0,
            events_pending: 0,
            became_unsynced: 0,
            queued_bytes: 0,
            rejected: 0,
            watches_elsewhere: 0,
            serial: 0,
            hasher: FixedState::with_seed(config.seed),
            config,
        }
    }

    /// The number of watchers.
    pub(crate) fn count(&self) -> usize {
        self.synced_count + self.behind_count
    }

    /// True if a test has injected this bug.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn has_bug(&self, injected_bug: WatchBug) -> bool {
        self.config.injected_bug == Some(injected_bug)
    }

    /// Bugs are injected only in tests.
    #[cfg(not(any(test, feature = "testing")))]
    pub(crate) fn has_bug(&self, _injected_bug: WatchBug) -> bool {
        false
    }

    /// How much the streams may queue at the moment.
    pub(crate) fn budget(&self) -> WatchQueueBudget {
        WatchQueueBudget {
            open_bytes: self.config.queue_bytes_max,
            stalled_bytes: self.config.stalled_queue_bytes,
            stalled_messages: self.config.stalled_messages,
            left_bytes: self.config.queues_bytes_max.saturating_sub(self.queued_bytes),
            all_bytes: self.config.queues_bytes_max,
        }
    }

    /// The number (registry slot) of the watcher with this watch id on a stream.
    pub(crate) fn find(&self, stream: &WatchStream, id: i64) -> Option<u32> {
        let hash = self.hasher.hash_one(id);
        stream.ids.find(hash, |&watcher| self.watchers[watcher].id == id).copied()
    }

    /// Adds a watcher that is synced or waiting. The stream must exist, and the id must be unused on it. Returns
    /// the watcher's number.
    pub(crate) fn add(&mut self, mut watcher: Watcher, interval: KeyInterval<'_>) -> u32 {
        let (key, id, place, next_revision) =
            (watcher.stream, watcher.id, watcher.place, watcher.next_revision);
        self.serial = self.serial.wrapping_add(1);
        watcher.serial = self.serial;
        let (serial, flags) = (watcher.serial, watcher.flags);
        let number = match self.free.pop() {
            Some(number) => {
                self.watchers[number] = watcher;
                number
            }
            None => self.watchers.push(watcher),
        };
        self.index.insert(number, interval);
        self.index.set_class(number, place.class());
        let stream = self.streams.get_mut(key.0).expect("the caller found the stream");
        let (watchers, hasher) = (&self.watchers, &self.hasher);
        stream.ids.insert_unique(hasher.hash_one(id), number, |&other| hasher.hash_one(watchers[other].id));
        if flags.has(WatcherFlags::NOTIFY) {
            if stream.tick_at == 0 && stream.notified.len() > 2 * stream.notified_count + 16 {
                // Drop the watchers that were removed since the last tick.
                let watchers = &self.watchers;
                stream.notified.retain(|&(number, serial)| {
                    let watcher = &watchers[number];
                    watcher.serial == serial && watcher.place != WatcherState::Free
                });
            }
            stream.notified.push((number, serial));
            stream.notified_count += 1;
        }
        if flags.has(WatcherFlags::FUTURE) {
            stream.future.insert((next_revision, number));
        }
        match place {
            WatcherState::Synced => self.synced_count += 1,
            WatcherState::Waiting => {
                self.behind_count += 1;
                stream.behind += 1;
                self.waiting.insert((next_revision, number));
            }
            WatcherState::Near
            | WatcherState::Far
            | WatcherState::Resumed
            | WatcherState::Blocked
            | WatcherState::Held
            | WatcherState::Free => {
                unreachable!("a new watcher is synced or waits")
            }
        }
        number
    }

    /// Removes a watcher, which the caller must already have taken out of its delivery flow. Its stream may be closed.
    pub(crate) fn remove(&mut self, number: u32) {
        let Watcher { stream: key, id, next_revision, flags, place, .. } = self.watchers[number];
        self.leave_suspended_sets(number);
        self.index.remove(number);
        if let Some(stream) = self.streams.get_mut(key.0) {
            match stream.ids.find_entry(self.hasher.hash_one(id), |&other| other == number) {
                Ok(entry) => drop(entry.remove()),
                Err(_) => unreachable!("a watcher is among its stream's ids"),
            }
            if flags.has(WatcherFlags::NOTIFY) {
                stream.notified_count -= 1;
            }
            if flags.has(WatcherFlags::FUTURE) {
                stream.future.remove(&(next_revision, number));
            }
            if place != WatcherState::Synced {
                stream.behind -= 1;
            }
        }
        if place == WatcherState::Synced {
            self.synced_count -= 1;
        } else {
            self.behind_count -= 1;
        }
        self.watchers[number].place = WatcherState::Free;
        self.free.push(number);
        self.mark_progress_due(key);
    }

    /// Removes a watcher from the waiting, blocked or held set. The caller sets its new state.
    fn leave_suspended_sets(&mut self, number: u32) {
        let Watcher { stream: key, member, place, .. } = self.watchers[number];
        match (place, self.streams.get_mut(key.0)) {
            (WatcherState::Waiting, _) => self.stop_waiting(number),
            (WatcherState::Held, Some(stream)) => stream.held -= 1,
            (WatcherState::Blocked, Some(stream)) => {
                stream.blocked.swap_remove(member as usize);
                if let Some(&moved) = stream.blocked.get(member as usize) {
                    self.watchers[moved].member = member;
                } else if stream.blocked.is_empty() {
                    self.set_pin(key, None);
                }
            }
            _ => {}
        }
    }

    /// Counts a watcher that has left its delivery flow as behind, in the state `place`: `Blocked` (full stream) or
    /// `Held` (no permission). It will resume at `revision`.
    fn suspend(&mut self, number: u32, place: WatcherState, revision: Revision) {
        let watcher = &mut self.watchers[number];
        let was_synced = std::mem::replace(&mut watcher.place, place) == WatcherState::Synced;
        let before = std::mem::replace(&mut watcher.next_revision, revision);
        assert!(before <= revision, "the next revision only grows");
        let stream = self.streams.get_mut(watcher.stream.0).expect("the caller found the stream");
        if watcher.flags.has(WatcherFlags::FUTURE) {
            watcher.flags.set(WatcherFlags::FUTURE, false);
            stream.future.remove(&(before, number));
        }
        if was_synced {
            stream.behind += 1;
            self.synced_count -= 1;
            self.behind_count += 1;
        }
        self.index.set_class(number, WatcherClass::Resting);
    }

    /// Suspends a watcher that has lost its permission. `revision` is the first one that it has not received. It
    /// must already have left its flow.
    pub(crate) fn hold(&mut self, number: u32, revision: Revision) {
        self.leave_suspended_sets(number);
        self.suspend(number, WatcherState::Held, revision);
        let watcher = &mut self.watchers[number];
        watcher.is_behind_early = true;
        self.streams.get_mut(watcher.stream.0).expect("the caller found the stream").held += 1;
    }

    /// Resumes a watcher whose permission was restored. It becomes synced if it needs nothing before `head_next`, the
    /// next revision that synced watchers get. Otherwise it waits to catch up.
    pub(crate) fn resume(&mut self, number: u32, head_next: Revision) {
        self.leave_suspended_sets(number);
        let Watcher { stream: key, next_revision, .. } = self.watchers[number];
        if next_revision < head_next && !self.has_bug(WatchBug::SkipsHeld) {
            return self.queue_for_catch_up(number, next_revision);
        }
        if next_revision > head_next {
            self.watchers[number].flags.set(WatcherFlags::FUTURE, true);
            self.streams.get_mut(key.0).expect("the caller found it").future.insert((next_revision, number));
        }
        self.mark_synced(number, next_revision.max(head_next));
    }

    /// Sets the oldest revision that must survive compaction for a stream's blocked watchers. `None` releases it.
    pub(crate) fn set_pin(&mut self, key: StreamKey, pin: Option<Revision>) {
        let Some(stream) = self.streams.get_mut(key.0).filter(|stream| stream.pin != pin) else { return };
        if let Some(before) = std::mem::replace(&mut stream.pin, pin) {
            self.pins.remove(&(before, key));
        }
        self.pins.extend(pin.map(|pin| (pin, key)));
    }

    /// Blocks a watcher whose stream had no space for the events of `revision`, until the stream drains. The watcher
    /// must already have left its delivery flow. The stream pins `revision - 1` against compaction.
    pub(crate) fn block(&mut self, number: u32, revision: Revision) {
        self.suspend(number, WatcherState::Blocked, revision);
        let watcher = &mut self.watchers[number];
        let stream = self.streams.get_mut(watcher.stream.0).expect("a refusing stream lives");
        watcher.member = stream.blocked.len() as u32;
        stream.blocked.push(number);
        watcher.is_behind_early |= stream.queued_messages() < STALLED_QUEUE_MESSAGES;
        // If a revision takes several slices, the queue may have drained since it rejected the events. Then
        // nothing else would unblock the watcher.
        let is_free = !stream.is_congested() && stream.blocked.len() == 1;
        let (key, pin) = (watcher.stream, stream.pin.unwrap_or(Revision::MAX).min(revision - 1));
        self.set_pin(key, Some(pin));
        self.became_unsynced += 1;
        if is_free {
            self.released.push_back(key);
        }
    }

    /// Queues one of a stream's blocked watchers to catch up. After the last one, releases the revision that the stream
    /// has pinned. Returns true if more are blocked.
    pub(crate) fn unblock_one(&mut self, key: StreamKey) -> bool {
        let Some(stream) = self.streams.get_mut(key.0) else { return false };
        let Some(number) = stream.blocked.pop() else { return false };
        let more = !stream.blocked.is_empty();
        if !more {
            self.set_pin(key, None);
        }
        let is_twice = self.has_bug(WatchBug::Twice);
        let watcher = &mut self.watchers[number];
        watcher.next_revision -= i64::from(is_twice);
        // Both values are placeholders: `queue_for_catch_up` assigns the real ticket, and never lowers the next
        // revision.
        watcher.ticket = Some(NonZeroU64::MIN);
        self.queue_for_catch_up(number, Revision::MIN);
        more
    }

    /// Queues a lagging watcher, which has all events below `next_revision`, for a catch-up flow (sweep). If its stream
    /// has ever been full, it also joins the end of the `resumed` queue.
    pub(crate) fn queue_for_catch_up(&mut self, number: u32, next_revision: Revision) {
        let watcher = &mut self.watchers[number];
        watcher.next_revision = watcher.next_revision.max(next_revision);
        watcher.place = WatcherState::Waiting;
        watcher.member = NONE;
        self.index.set_class(number, WatcherClass::Resting);
        self.waiting.insert((watcher.next_revision, number));
        if let Some(ticket) = &mut watcher.ticket {
            *ticket =
                self.resumed.last_key_value().map_or(NonZeroU64::MIN, |(last, _)| last.saturating_add(1));
            self.resumed.insert(*ticket, number);
        }
    }

    /// Takes a watcher out of the `waiting` and `resumed` queues.
    fn stop_waiting(&mut self, number: u32) {
        let watcher = &self.watchers[number];
        let was_waiting = self.waiting.remove(&(watcher.next_revision, number));
        assert!(was_waiting, "a waiting watcher is listed");
        if let Some(ticket) = watcher.ticket {
            self.resumed.remove(&ticket);
        }
    }

    /// The next revision needed by the longest-waiting watcher among those whose stream has been full.
    #[inline]
    pub(crate) fn next_resumed(&self) -> Option<Revision> {
        self.resumed.first_key_value().map(|(_, &number)| self.watchers[number].next_revision)
    }

    /// Moves a waiting watcher into the catch-up flow (sweep) `place`, at position `member` of that flow's list.
    pub(crate) fn enter_sweep(&mut self, number: u32, place: WatcherState, member: u32) {
        self.stop_waiting(number);
        let watcher = &mut self.watchers[number];
        watcher.place = place;
        watcher.member = member;
        self.index.set_class(number, place.class());
    }

    /// Marks a watcher that has caught up as synced: it gets events as they happen, from `next_revision` on.
    pub(crate) fn mark_synced(&mut self, number: u32, next_revision: Revision) {
        let watcher = &mut self.watchers[number];
        assert!(watcher.next_revision <= next_revision, "the next revision only grows");
        watcher.next_revision = next_revision;
        watcher.place = WatcherState::Synced;
        watcher.is_behind_early = false;
        watcher.member = NONE;
        let key = watcher.stream;
        self.index.set_class(number, WatcherClass::Synced);
        self.synced_count += 1;
        self.behind_count -= 1;
        if let Some(stream) = self.streams.get_mut(key.0) {
            stream.behind -= 1;
        }
        self.mark_progress_due(key);
    }

    /// Queues a message on a stream, unless the stream is closed.
    pub(crate) fn push(&mut self, key: StreamKey, message: QueuedMessage) {
        self.push_in_fan_out(key, message, 1);
    }

    /// Queues a message with events that go to `count` watchers. If they are many, the message is marked as deferrable,
    /// so that it can share a send with later ones. That is done only while the queues are short, so that the delay
    /// cannot make a watcher fall behind.
    #[inline]
    pub(crate) fn push_in_fan_out(&mut self, key: StreamKey, message: QueuedMessage, count: usize) {
        let Some(stream) = self.streams.get_mut(key.0) else { return };
        self.events_pending += message.events();
        self.queued_bytes += message.cost();
        let config = &self.config;
        let may_wait = count > config.sends_per_turn
            && (stream.queued_bytes() + message.cost()) * WAITING_PARTS
                <= config.stalled_queue_bytes.min(config.queue_bytes_max)
            && self.queued_bytes * WAITING_PARTS <= config.queues_bytes_max;
        if stream.push(message, may_wait) {
            self.ready.push_back(key);
        }
    }

    /// Queues a progress notification for a watcher if it is synced, has started, and its stream has space.
    pub(crate) fn notify_progress(&mut self, number: u32, delivered: Revision) {
        let Watcher { stream: key, id, .. } = self.watchers[number];
        if self.watchers[number].is_synced_at(delivered)
            && let Some(stream) = self.streams.get(key.0)
            && stream.admits(MESSAGE_OVERHEAD_BYTES, self.budget().synced_queue_limit(stream))
        {
            self.push(key, QueuedMessage::Progress { watch_id: id, revision: delivered });
        }
    }

    /// Ends a stream's congestion if its queue has drained enough, and schedules its watchers to be unblocked.
    pub(crate) fn end_congestion_if_drained(&mut self, key: StreamKey) {
        if let Some(stream) = self.streams.get_mut(key.0)
            && stream.end_congestion_if_drained()
            && !stream.blocked.is_empty()
        {
            self.released.push_back(key);
        }
    }

    /// Removes a watcher on the server's initiative, and queues the cancellation that `response` builds. The
    /// watcher must already have left its flow.
    ///
    /// `response` is passed true if this was the stream's last watch and etcd would not have cancelled it. The
    /// stream then ends unless the client reacts. Other watches keep the stream open, because some clients never
    /// resume them.
    pub(crate) fn cancel(&mut self, number: u32, response: impl FnOnce(bool) -> QueuedMessage) {
        let Watcher { stream: key, id, is_behind_early, .. } = self.watchers[number];
        self.remove(number);
        let Some(stream) = self.streams.get_mut(key.0) else { return };
        stream.lost.insert(id);
        let is_last = is_behind_early && stream.ids.is_empty() && !self.has_bug(WatchBug::SilentCancel);
        self.push(key, response(is_last));
        if is_behind_early && self.has_bug(WatchBug::EndsSiblings) {
            self.push(key, QueuedMessage::End);
        }
    }

    /// Schedules the stream's pending progress request, if any, to be checked again.
    pub(crate) fn mark_progress_due(&mut self, key: StreamKey) {
        if let Some(stream) = self.streams.get_mut(key.0)
            && stream.progress.is_some()
            && stream.behind == 0
            && !stream.is_progress_due
        {
            stream.is_progress_due = true;
            self.progress_due.push(key);
        }
    }

    /// Responds to the stream's progress request once no watcher is behind, `delivered` has reached the requested
    /// revision, and the queue has space. Drops the request if the stream has no watch, one that the server has
    /// cancelled, or one that starts in the future.
    pub(crate) fn try_send_progress(&mut self, key: StreamKey, delivered: Revision) {
        let space = self.budget();
        let Some(stream) = self.streams.get_mut(key.0) else { return };
        let Some(requested) = stream.progress else { return };
        if stream.behind > 0 {
            // This is called again when the last watcher that is behind has caught up.
            return;
        }
        if delivered < requested {
            self.mark_progress_due(key);
            return;
        }
        if stream.ids.is_empty()
            || !stream.lost.is_empty()
            || stream.starts_in_future(delivered, &mut self.watchers)
        {
            stream.progress = None;
            return;
        }
        if !stream.admits(MESSAGE_OVERHEAD_BYTES, space.synced_queue_limit(stream)) {
            // This is called again when a message has been taken.
            return;
        }
        stream.progress = None;
        self.push(key, QueuedMessage::Progress { watch_id: -1, revision: delivered });
    }

    /// Checks that all counts agree. The time grows with the number of watchers and streams.
    #[cfg(test)]
    pub(crate) fn verify(&self) {
        let live = (0..self.watchers.len()).map(|number| (number, &self.watchers[number]));
        let live = live.filter(|(_, watcher)| watcher.place != WatcherState::Free);
        let (mut synced, mut behind, mut waiting) = (0, 0, 0);
        for (number, watcher) in live {
            assert_eq!(self.index.class(number), watcher.place.class());
            match watcher.place {
                WatcherState::Synced => synced += 1,
                _ => behind += 1,
            }
            if watcher.place == WatcherState::Waiting {
                waiting += 1;
                assert!(self.waiting.contains(&(watcher.next_revision, number)));
                assert!(watcher.ticket.is_none_or(|ticket| self.resumed[&ticket] == number));
            }
            let Some(stream) = self.streams.get(watcher.stream.0) else { continue };
            if watcher.place == WatcherState::Blocked {
                assert_eq!(stream.blocked[watcher.member as usize], number);
            }
            let is_future = stream.future.contains(&(watcher.next_revision, number));
            assert_eq!(watcher.flags.has(WatcherFlags::FUTURE), is_future);
        }
        assert_eq!((synced, behind, waiting), (self.synced_count, self.behind_count, self.waiting.len()));
        assert!(self.resumed.values().all(|&number| self.watchers[number].place == WatcherState::Waiting));
        let (mut pending, mut bytes) = (0, 0);
        for (key, stream) in self.streams.iter() {
            let watchers = stream.ids.iter().map(|&number| &self.watchers[number]);
            assert_eq!(
                stream.behind,
                watchers.filter(|watcher| watcher.place != WatcherState::Synced).count()
            );
            let held = stream.ids.iter().filter(|&&number| self.watchers[number].place == WatcherState::Held);
            assert_eq!(stream.held, held.count());
            let is_listed = |pin| !stream.blocked.is_empty() && self.pins.contains(&(pin, StreamKey(key)));
            assert!(stream.pin.is_none_or(is_listed));
            pending += stream.queued_events();
            bytes += stream.queued_bytes();
        }
        assert_eq!(self.pins.len(), self.streams.iter().filter(|(_, stream)| stream.pin.is_some()).count());
        assert_eq!((pending, bytes), (self.events_pending, self.queued_bytes));
        self.index.verify();
    }
}

impl WatchStream {
    /// True if a watcher of the stream starts above `delivered`. Also removes the watchers that no longer do from
    /// `future`.
    pub(crate) fn starts_in_future(
        &mut self,
        delivered: Revision,
        watchers: &mut PagedList<Watcher>,
    ) -> bool {
        while let Some(&(start, number)) = self.future.first() {
            if start > delivered {
                return true;
            }
            self.future.pop_first();
            watchers[number].flags.set(WatcherFlags::FUTURE, false);
        }
        false
    }
}
