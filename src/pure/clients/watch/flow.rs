//! A flow reads the revision log, and delivers events to the watchers that it serves.
//!
//! Owns: its position, the current revision, the events of the slice, and, for a sweep, its watchers.
//! Takes: a view and work units. Gives: messages in the queues of the registry's streams.
//! Always true: a watcher gets all its events of a revision or none of them. Within a slice a watcher has at
//! most one entry. Events that a sweep has gathered are queued at the end of the slice.
//! Not here: which flow serves a waiting watcher, and the requests of clients.
//!
//! The flow at the newest revision (the head) and the catch-up flows behind it (sweeps) share this code. They
//! differ in two ways. The head queues each revision as it arrives, while a sweep gathers many revisions into one
//! response. And a sweep takes its watchers from `waiting` when it reaches their revision, and passes them to the
//! head once it has caught up.

use std::collections::VecDeque;

use super::event::{EMPTY, EventListId, SliceEvents};
use super::index::WatcherClass;
use super::pause::SweepPause;
use super::registry::{NONE, Watcher, WatcherFlags, WatcherRegistry, WatcherState};
use super::stream::QueuedMessage;
use super::{StreamKey, WatchBug};
use etchd_stdx::fetch::FetchWait;
use etchd_stdx::limits::watch::{CATCH_UP_REVISIONS_MAX, MESSAGE_OVERHEAD_BYTES};
use etchd_stdx::types::Revision;
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::{KvView, LogCursor, RecordRef};

/// A flow. For each revision it passes through these phases:
///
/// ```text
/// Reading (records of the revision arrive) --> Matching (record by record) --> Committing (entry by entry)
///    ^                                                                              |
///    +------------------------------------------------------------------------------+
/// ```
pub(super) struct WatchFlow {
    class: WatcherClass,
    place: WatcherState,
    /// The first revision that is not delivered yet.
    next: Revision,
    cursor: LogCursor,
    /// The records of the current revision, in order.
    records: Vec<RecordRef>,
    /// Records that were read ahead.
    ahead: VecDeque<RecordRef>,
    /// The flow gets no slice while records are fetched for it.
    pub wait: FetchWait,
    phase: FlowPhase,
    /// True if the events of the current revision have their previous versions. They are missing only at the
    /// first revision of the history.
    shows_previous: bool,
    events: SliceEvents,
    entries: Vec<WatcherEvents>,
    /// The entries that have events of the current revision.
    touched: Vec<u32>,
    matched: Vec<u32>,
    /// The watchers of a sweep.
    members: Vec<u32>,
    /// The records that a sweep has delivered since it was last empty.
    turn_records: usize,
    /// The sweep starts no pass until this is over.
    pub pause: SweepPause,
    /// The compact revision of the last snapshot. No pin has kept the history below it.
    floor: Revision,
    /// The next watcher to check while the head is stopped before a gap of compacted revisions.
    checked: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FlowPhase {
    Reading,
    Matching { record: usize },
    Committing { at: usize },
}

/// The events that a watcher gets in this slice.
struct WatcherEvents {
    /// The watcher, or [`NONE`] if it has left.
    watcher: u32,
    is_touched: bool,
    /// All its events, including those of the current revision.
    list: EventListId,
    /// Its events of complete revisions. Space for them is reserved in its stream.
    committed: EventListId,
}

impl WatchFlow {
    /// The flow at the newest revision. It starts after `delivered`.
    pub(crate) fn head(delivered: Revision) -> WatchFlow {
        WatchFlow::new(WatcherClass::Synced, WatcherState::Synced, delivered + 1)
    }

    /// The catch-up flow (sweep) for watchers that are close to the newest revision.
    pub(crate) fn near() -> WatchFlow {
        WatchFlow::new(WatcherClass::Near, WatcherState::Near, 0)
    }

    /// The catch-up flow (sweep) for watchers that are far behind.
    pub(crate) fn far() -> WatchFlow {
        WatchFlow::new(WatcherClass::Far, WatcherState::Far, 0)
    }

    /// The catch-up flow (sweep) for watchers whose streams were full and have space again. It serves them in turns.
    /// The other sweeps have moved on by then, and would come back only after a pass over the whole history.
    pub(crate) fn resumed() -> WatchFlow {
        WatchFlow::new(WatcherClass::Resumed, WatcherState::Resumed, 0)
    }

    /// An empty flow that starts at the revision `next`. Its watchers have `class` in the index, and `place` as their
    /// state in the registry.
    fn new(class: WatcherClass, place: WatcherState, next: Revision) -> WatchFlow {
        WatchFlow {
            class,
            place,
            next,
            cursor: LogCursor::at(next),
            records: Vec::new(),
            ahead: VecDeque::new(),
            wait: FetchWait::default(),
            phase: FlowPhase::Reading,
            shows_previous: false,
            events: SliceEvents::default(),
            entries: Vec::new(),
            touched: Vec::new(),
            matched: Vec::new(),
            members: Vec::new(),
            turn_records: 0,
            pause: SweepPause::Over,
            floor: -1,
            checked: 0,
        }
    }

    /// The last revision that was delivered completely.
    pub(crate) fn delivered(&self) -> Revision {
        self.next - 1
    }

    /// The first revision whose events a watcher would get in full if it joined this flow now.
    pub(crate) fn next_for_joiners(&self) -> Revision {
        self.floor.max(self.next + i64::from(self.is_mid_revision()))
    }

    /// True in the middle of a revision, when some watchers may have its events and others may not.
    pub(crate) fn is_mid_revision(&self) -> bool {
        self.phase != FlowPhase::Reading
    }

    /// The approximate extra memory needed by the events found so far for the current revision.
    pub(crate) fn unfinished_revision_bytes(&self) -> usize {
        if matches!(self.phase, FlowPhase::Matching { .. }) { self.events.bytes_to_send() } else { 0 }
    }

    /// The watchers that have events in the unfinished revision, and at least `bytes_min` bytes of events not yet
    /// queued.
    pub(crate) fn watchers_with_pending_bytes(&self, bytes_min: usize) -> impl Iterator<Item = u32> {
        let entries = self.touched.iter().map(|at| &self.entries[*at as usize]);
        let entries =
            entries.filter(move |entry| entry.is_touched && self.events.bytes(entry.list) >= bytes_min);
        entries.map(|entry| entry.watcher).filter(|watcher| *watcher != NONE)
    }

    /// True if this catch-up flow is serving any watchers.
    pub(crate) fn has_members(&self) -> bool {
        !self.members.is_empty()
    }

    /// True if a sweep has no watchers and holds no records.
    pub(crate) fn is_idle(&self) -> bool {
        self.members.is_empty() && self.ahead.is_empty() && self.records.is_empty()
    }

    /// Continues at the revision `next`. The flow must not be in the middle of a revision.
    pub(crate) fn seek(&mut self, next: Revision) {
        assert!(!self.is_mid_revision(), "a revision is delivered whole");
        self.next = next;
        self.cursor.seek(next);
        self.records.clear();
        self.ahead.clear();
    }

    /// Discards what was read ahead from a replaced store. The current revision is finished from its collected
    /// records. `floor` is the new store's compact revision, or -1 if it is to be ignored.
    pub(crate) fn store_replaced(&mut self, floor: Revision) {
        if !self.is_mid_revision() {
            self.records.clear();
        }
        self.ahead.clear();
        self.cursor = LogCursor::at(self.next + i64::from(self.is_mid_revision()));
        self.shows_previous &= self.next > floor;
        (self.floor, self.checked) = (floor.max(self.floor), 0);
    }

    /// One step of skipping revisions that are missing from an installed snapshot: cancels the next watcher if it
    /// is synced and needs them. Once all watchers are checked, the head seeks to the first revision that exists.
    #[cold]
    fn step_over_compacted_gap(&mut self, registry: &mut WatcherRegistry) {
        let (number, first) = (self.checked, self.floor);
        if number >= registry.watchers.len() {
            return self.seek(first);
        }
        self.checked += 1;
        let watcher = &registry.watchers[number];
        // The watchers of a closed stream are about to be removed.
        let is_open = registry.streams.get(watcher.stream.0).is_some();
        if watcher.place == WatcherState::Synced && watcher.next_revision < first && is_open {
            self.remove_watcher(registry, number);
            let watcher = &mut registry.watchers[number];
            // Patroni 4.0.6 ignores the cancellation, and recovers only if the stream ends.
            watcher.is_behind_early = true;
            let watch_id = watcher.id;
            registry.cancel(number, |is_last| QueuedMessage::Compacted {
                watch_id,
                compact_revision: first,
                is_last,
            });
        }
    }

    /// Delivers events to the synced watchers, up to the view's revision. If there are no such watchers, it skips
    /// to that revision.
    pub(crate) fn run_head(
        &mut self,
        registry: &mut WatcherRegistry,
        view: &KvView,
        work: &mut WorkBudget,
    ) -> SliceStep<()> {
        while self.next <= view.revision() {
            if work.is_spent() {
                return SliceStep::More;
            }
            if !self.is_mid_revision() && registry.synced_count == 0 {
                self.seek(view.revision() + 1);
                break;
            }
            if self.next < self.floor && !self.is_mid_revision() {
                work.charge(1);
                self.step_over_compacted_gap(registry);
                continue;
            }
            if self.skip_unwatched(registry, view, work) {
                continue;
            }
            match self.deliver_next_revision(registry, view, view.revision(), work) {
                SliceStep::Done(()) => self.end_slice(registry),
                stopped => return stopped,
            }
        }
        SliceStep::Done(())
    }

    /// Delivers old revisions to lagging watchers. Those that have caught up move to `head` once it is between
    /// revisions. Watchers whose events were compacted are cancelled. Watchers that resumed after a full stream wait
    /// again when their turn is over. Returns `Done` when the sweep is empty and cannot start another pass.
    pub(crate) fn run_sweep(
        &mut self,
        registry: &mut WatcherRegistry,
        view: &KvView,
        head: &WatchFlow,
        work: &mut WorkBudget,
    ) -> SliceStep<()> {
        loop {
            if work.is_spent() {
                return SliceStep::More;
            }
            if !self.is_mid_revision() {
                if self.members.is_empty() {
                    let records = std::mem::take(&mut self.turn_records);
                    if self.place != WatcherState::Resumed && records > 0 {
                        self.pause = SweepPause::after(records, registry.config.pause_per_record);
                    }
                    let Some(first) = self.start_revision(registry, head) else {
                        if !self.is_idle() {
                            // These records would keep their segments alive while the sweep is idle.
                            self.seek(self.next);
                        }
                        return SliceStep::Done(());
                    };
                    if first != self.next {
                        self.end_slice(registry);
                        self.seek(first);
                    }
                }
                if self.next < registry.history_start {
                    self.end_slice(registry);
                    self.cancel_one_compacted(registry, view.compact_revision());
                    work.charge(1);
                    continue;
                }
                if self.next > head.delivered() {
                    if head.is_mid_revision() {
                        return SliceStep::More;
                    }
                    if !self.admit_waiting(registry, self.next, work) {
                        return SliceStep::More;
                    }
                    self.end_slice(registry);
                    self.move_one_to_head(registry, head.next);
                    work.charge(1);
                    continue;
                }
                if self.is_turn_over(registry)
                    && let Some(&number) = self.members.last()
                {
                    self.end_slice(registry);
                    self.remove_watcher(registry, number);
                    registry.queue_for_catch_up(number, self.next);
                    work.charge(1);
                    continue;
                }
            }
            match self.deliver_next_revision(registry, view, head.delivered(), work) {
                SliceStep::Done(()) => {}
                stopped => return stopped,
            }
        }
    }

    /// The revision at which this catch-up flow starts its next pass. `None` if no watcher is waiting for the flow, or
    /// while the flow pauses between passes.
    pub(crate) fn start_revision(&self, registry: &WatcherRegistry, head: &WatchFlow) -> Option<Revision> {
        let near = (head.delivered() - registry.config.near_revisions, 0);
        let mut waiting = match self.place {
            WatcherState::Resumed => return registry.next_resumed(),
            WatcherState::Near => registry.waiting.range(near..),
            _ => registry.waiting.range(..near),
        };
        waiting.next().filter(|_| self.pause == SweepPause::Over).map(|&(first, _)| first)
    }

    /// True if this sweep serves watchers that resumed after a full stream, has used up their turn, and others are
    /// waiting. A turn grows with the number of its watchers, because each of them has to leave and rejoin.
    fn is_turn_over(&self, registry: &WatcherRegistry) -> bool {
        self.place == WatcherState::Resumed
            && self.turn_records >= registry.config.turn_records + self.members.len()
            && registry.next_resumed().is_some()
    }

    /// Fast path of the head: skips the next revision if it has a single record that nobody watches, and returns
    /// true then. Most revisions are like this when there are many watchers and each has keys of its own.
    fn skip_unwatched(&mut self, registry: &WatcherRegistry, view: &KvView, work: &mut WorkBudget) -> bool {
        if self.is_mid_revision() || !self.records.is_empty() {
            return false;
        }
        let is_end = self.ahead.len() <= 1 && self.read_ahead(registry, view, work);
        let Some(record) = self.ahead.front() else { return false };
        let revision = record.main();
        let is_alone = self.ahead.get(1).map_or(is_end, |behind| behind.main() != revision);
        if !is_alone {
            return false;
        }
        self.matched.clear();
        registry.index.collect(record.key(), self.class, &mut self.matched);
        if !self.matched.is_empty() {
            return false;
        }
        work.charge(1);
        self.ahead.pop_front();
        self.next = revision + 1;
        true
    }

    /// Delivers the next existing revision, if it is at most `last`.
    fn deliver_next_revision(
        &mut self,
        registry: &mut WatcherRegistry,
        view: &KvView,
        last: Revision,
        work: &mut WorkBudget,
    ) -> SliceStep<()> {
        loop {
            match self.phase {
                FlowPhase::Reading => match self.read_next_revision(registry, view, last, work) {
                    SliceStep::Done(Some(revision)) => {
                        if self.place != WatcherState::Synced && !self.admit_waiting(registry, revision, work)
                        {
                            return SliceStep::More;
                        }
                        self.next = revision;
                        let is_pinned = self.place == WatcherState::Synced && revision > self.floor;
                        self.shows_previous = is_pinned || revision > registry.history_start;
                        self.phase = FlowPhase::Matching { record: 0 };
                    }
                    SliceStep::Done(None) => {
                        // There is nothing left up to `last`, because revision 1 has no record and compacted
                        // history has gaps. Watchers that start there continue after it.
                        if self.place != WatcherState::Synced && !self.admit_waiting(registry, last, work) {
                            return SliceStep::More;
                        }
                        self.next = last + 1;
                        return SliceStep::Done(());
                    }
                    SliceStep::More => return SliceStep::More,
                },
                FlowPhase::Matching { record } if record == self.records.len() => {
                    self.phase = FlowPhase::Committing { at: 0 };
                }
                FlowPhase::Matching { record } => {
                    if work.is_spent() {
                        return SliceStep::More;
                    }
                    self.match_record(registry, view, record, work);
                    self.phase = FlowPhase::Matching { record: record + 1 };
                }
                FlowPhase::Committing { at } if at == self.touched.len() => {
                    self.turn_records += self.records.len();
                    self.touched.clear();
                    self.records.clear();
                    self.next += 1;
                    self.phase = FlowPhase::Reading;
                    return SliceStep::Done(());
                }
                FlowPhase::Committing { at } => {
                    if work.is_spent() {
                        return SliceStep::More;
                    }
                    // Four watchers cost one unit.
                    work.charge(u32::from(at % 4 == 0));
                    self.commit_entry(registry, self.touched[at]);
                    self.phase = FlowPhase::Committing { at: at + 1 };
                }
            }
        }
    }

    /// Collects the records of the next revision. `None` if there is no revision up to `last`.
    fn read_next_revision(
        &mut self,
        registry: &WatcherRegistry,
        view: &KvView,
        last: Revision,
        work: &mut WorkBudget,
    ) -> SliceStep<Option<Revision>> {
        loop {
            let must_pause = self.ahead.is_empty()
                && (work.is_spent() || !self.read_ahead(registry, view, work) && self.ahead.is_empty());
            if must_pause {
                return SliceStep::More;
            }
            let record = self.ahead.pop_front();
            let revision = self.records.first().map(RecordRef::main);
            match record {
                None => return SliceStep::Done(revision),
                Some(record) if revision.unwrap_or(record.main()) != record.main() => {
                    self.ahead.push_front(record);
                    return SliceStep::Done(revision);
                }
                Some(record) if record.main() > last => {
                    self.ahead.push_front(record);
                    return SliceStep::Done(None);
                }
                Some(record) if self.is_dropped_by_bug(registry, view, &record) => work.charge(1),
                Some(record) => {
                    assert!(record.main() >= self.next, "the log is in order");
                    work.charge(1);
                    self.records.push(record);
                }
            }
        }
    }

    /// Injected bug M9: watchers that catch up do not get the deletes of the compact revision.
    #[cfg(any(test, feature = "testing"))]
    fn is_dropped_by_bug(&self, registry: &WatcherRegistry, view: &KvView, record: &RecordRef) -> bool {
        let at_compaction = record.is_tombstone() && record.main() == view.compact_revision();
        at_compaction && self.place != WatcherState::Synced && registry.has_bug(WatchBug::Drop)
    }

    #[cfg(not(any(test, feature = "testing")))]
    fn is_dropped_by_bug(&self, _: &WatcherRegistry, _: &KvView, _: &RecordRef) -> bool {
        false
    }

    /// Reads records into `ahead` until it is full, the log ends or the slice ends. With a large index, it also
    /// prefetches their watchers. Returns true at the end of the log.
    fn read_ahead(&mut self, registry: &WatcherRegistry, view: &KvView, work: &mut WorkBudget) -> bool {
        let mut is_end = false;
        while self.ahead.len() < READ_AHEAD_RECORDS {
            match view.step_record(&mut self.cursor, work) {
                SliceStep::Done(Some(record)) => self.ahead.push_back(record),
                SliceStep::More => break,
                SliceStep::Done(None) => {
                    is_end = true;
                    break;
                }
            }
        }
        if self.ahead.len() > 1 && registry.index.intervals() >= PREFETCH_INTERVALS_MIN {
            self.matched.clear();
            registry.index.prefetch(self.ahead.iter().map(RecordRef::key), &mut self.matched);
            // Load each watcher into the CPU cache. The sum only keeps the loads from being optimized away.
            let revisions = self.matched.iter().map(|&number| registry.watchers[number].next_revision);
            std::hint::black_box(revisions.fold(0, Revision::wrapping_add));
        }
        is_end
    }

    /// Encodes the record at index `at` of the current revision, and appends the event to the list of each watcher
    /// that wants it. The previous version is looked up only if one of them has `prev_kv`.
    fn match_record(
        &mut self,
        registry: &mut WatcherRegistry,
        view: &KvView,
        at: usize,
        work: &mut WorkBudget,
    ) {
        let record = &self.records[at];
        let revision = record.main();
        self.matched.clear();
        registry.index.collect(record.key(), self.class, &mut self.matched);
        // Four records, or eight matches, cost one unit.
        work.charge(u32::from(at % 4 == 3) + self.matched.len() as u32 / 8);
        let unwanted = if record.is_tombstone() { WatcherFlags::NO_DELETE } else { WatcherFlags::NO_PUT };
        let watchers = &mut registry.watchers;
        let mut wants_prev = false;
        self.matched.retain(|&number| {
            let watcher = &watchers[number];
            let wanted = watcher.next_revision <= revision && !watcher.flags.has(unwanted);
            wants_prev |= wanted && watcher.flags.has(WatcherFlags::PREV_KV);
            wanted
        });
        if self.matched.is_empty() {
            return;
        }
        // A new key has no previous version.
        let is_create = !record.is_tombstone() && record.create() == revision;
        let version = if wants_prev && !is_create && self.shows_previous {
            view.previous(record.key(), revision)
        } else {
            None
        };
        let previous = version.map(|version| view.record(version.addr));
        // A version that is only on the disk stays unread. Only the streams that get it wait for it
        // (`unread.rs`).
        previous
            .iter()
            .filter(|previous| previous.is_unread())
            .for_each(|previous| previous.check_if_resident(work));
        let (mut plain, mut with_prev) = (None, None);
        for &number in &self.matched {
            let watcher = &mut watchers[number];
            let event = match &previous {
                Some(previous) if watcher.flags.has(WatcherFlags::PREV_KV) => {
                    *with_prev.get_or_insert_with(|| self.events.encode(record, Some(previous)))
                }
                _ => *plain.get_or_insert_with(|| self.events.encode(record, None)),
            };
            if watcher.entry == NONE {
                watcher.entry = self.entries.len() as u32;
                let entry =
                    WatcherEvents { watcher: number, is_touched: false, list: EMPTY, committed: EMPTY };
                self.entries.push(entry);
            }
            let entry = &mut self.entries[watcher.entry as usize];
            if !entry.is_touched {
                entry.is_touched = true;
                self.touched.push(watcher.entry);
            }
            entry.list = self.events.extend(entry.list, event);
        }
    }

    /// Completes the current revision for the watcher of `entries[at]`. The head flow queues the events at once, while
    /// a sweep reserves queue space and gathers up to `CATCH_UP_REVISIONS_MAX` revisions. If the stream's queue is
    /// full, the watcher leaves the flow and is blocked at this revision.
    fn commit_entry(&mut self, registry: &mut WatcherRegistry, at: u32) {
        let entry = &mut self.entries[at as usize];
        entry.is_touched = false;
        let (number, list, committed) = (entry.watcher, entry.list, entry.committed);
        if number == NONE {
            return;
        }
        let space = registry.budget();
        let watcher = &mut registry.watchers[number];
        let Some(stream) = registry.streams.get_mut(watcher.stream.0) else { return };
        let bytes_max = if self.place == WatcherState::Synced {
            space.synced_queue_limit(stream)
        } else {
            space.catch_up_queue_limit(stream)
        };
        let more = self.events.bytes(list) - self.events.bytes(committed)
            + if committed == EMPTY { MESSAGE_OVERHEAD_BYTES } else { 0 };
        if stream.admits(more, bytes_max) {
            watcher.flags.set(WatcherFlags::SENT, true);
            watcher.last_event = self.next;
            if self.place == WatcherState::Synced {
                self.queue(registry, number, list, self.next);
                return;
            }
            stream.reserve(more);
            registry.queued_bytes += more;
            self.entries[at as usize].committed = list;
            if self.events.revisions(list) >= CATCH_UP_REVISIONS_MAX {
                self.flush_entry(registry, at);
            }
            return;
        }
        stream.mark_congested(more, bytes_max);
        if registry.has_bug(WatchBug::Swallow) {
            self.entries[at as usize].list = committed;
            return;
        }
        self.flush_entry(registry, at);
        self.remove_watcher(registry, number);
        registry.block(number, self.next);
    }

    /// Queues the events of complete revisions that a sweep has gathered in `entries[at]` on their watcher's stream.
    fn flush_entry(&mut self, registry: &mut WatcherRegistry, at: u32) {
        let entry = &mut self.entries[at as usize];
        let (number, list) = (entry.watcher, entry.committed);
        entry.list = EMPTY;
        entry.committed = EMPTY;
        if number == NONE || list == EMPTY {
            return;
        }
        self.unreserve(registry, registry.watchers[number].stream, list);
        // Clients resume after the header's revision, so it must not cover an event of a later response.
        let revision = self.complete_revision_for(&registry.watchers[number])
            + i64::from(registry.has_bug(WatchBug::HeaderAhead));
        self.queue(registry, number, list, revision);
    }

    /// The revision up to which this flow has found all events for one of its watchers.
    fn complete_revision_for(&self, watcher: &Watcher) -> Revision {
        self.delivered().max(watcher.last_event).max(watcher.next_revision - 1)
    }

    /// Queues the events gathered for the watcher `number` before it is suspended. Returns the revision up to which it
    /// then has all events.
    pub(crate) fn flush_watcher(&mut self, registry: &mut WatcherRegistry, number: u32) -> Revision {
        if registry.watchers[number].entry != NONE {
            self.flush_entry(registry, registry.watchers[number].entry);
        }
        self.complete_revision_for(&registry.watchers[number])
    }

    /// Gives back the queue space that the stream `key` had reserved for a message with the events of `list`.
    fn unreserve(&self, registry: &mut WatcherRegistry, key: StreamKey, list: EventListId) {
        if let Some(stream) = registry.streams.get_mut(key.0) {
            let bytes = self.events.bytes(list) + MESSAGE_OVERHEAD_BYTES;
            stream.unreserve(bytes);
            registry.queued_bytes -= bytes;
        }
    }

    /// Queues a list of events for a watcher, as one message, or as fragments if the client allows them.
    /// `revision` is that of the header.
    fn queue(&mut self, registry: &mut WatcherRegistry, number: u32, list: EventListId, revision: Revision) {
        let watcher = &registry.watchers[number];
        let (key, watch_id) = (watcher.stream, watcher.id);
        let bytes_max = registry.config.fragment_bytes.saturating_sub(HEAD_BYTES);
        let is_cut = watcher.flags.has(WatcherFlags::FRAGMENT)
            && self.events.bytes(list) >= bytes_max
            && self.events.count(list) >= 2;
        let is_split = registry.has_bug(WatchBug::Split) && self.events.count(list) >= 2;
        if !is_cut && !is_split {
            let batch = self.events.batch(list);
            registry.push_in_fan_out(
                key,
                QueuedMessage::Events { watch_id, revision, batch, fragment: false },
                self.entries.len(),
            );
            return;
        }
        let bytes_max = if is_split { 0 } else { bytes_max };
        let batches = self.events.fragments(list, bytes_max);
        for (at, batch) in batches.iter().enumerate() {
            let fragment = at + 1 < batches.len() && !is_split;
            registry.push(key, QueuedMessage::Events { watch_id, revision, batch: batch.clone(), fragment });
        }
    }

    /// Queues the events gathered for each watcher, and clears the slice's buffers. Does nothing in the middle of a
    /// revision.
    pub(crate) fn end_slice(&mut self, registry: &mut WatcherRegistry) {
        if self.is_mid_revision() {
            return;
        }
        for at in 0..self.entries.len() {
            let number = self.entries[at].watcher;
            if number == NONE {
                continue;
            }
            self.flush_entry(registry, at as u32);
            registry.watchers[number].entry = NONE;
        }
        self.entries.clear();
        self.entries.shrink_to(ENTRIES_KEPT);
        self.matched.shrink_to(ENTRIES_KEPT);
        self.touched.shrink_to(ENTRIES_KEPT);
        self.records.shrink_to(ENTRIES_KEPT);
        self.events.clear();
    }

    /// Removes a watcher from this flow, together with the events that were gathered for it.
    pub(crate) fn remove_watcher(&mut self, registry: &mut WatcherRegistry, number: u32) {
        let watcher = &mut registry.watchers[number];
        let (key, entry, member) = (watcher.stream, watcher.entry, watcher.member);
        watcher.entry = NONE;
        if entry != NONE {
            let entry = &mut self.entries[entry as usize];
            let committed = std::mem::replace(&mut entry.committed, EMPTY);
            entry.watcher = NONE;
            if committed != EMPTY {
                self.unreserve(registry, key, committed);
                registry.end_congestion_if_drained(key);
            }
        }
        if self.place != WatcherState::Synced {
            self.members.swap_remove(member as usize);
            if let Some(&moved) = self.members.get(member as usize) {
                registry.watchers[moved].member = member;
            }
        }
    }

    /// Moves the waiting watchers whose next revision is in `self.next..=last` into this sweep. Returns false if
    /// the work budget ran out first.
    fn admit_waiting(
        &mut self,
        registry: &mut WatcherRegistry,
        last: Revision,
        work: &mut WorkBudget,
    ) -> bool {
        while let Some(&(_, number)) = registry.waiting.range((self.next, 0)..=(last, NONE)).next() {
            if work.is_spent() {
                return false;
            }
            work.charge(1);
            registry.enter_sweep(number, self.place, self.members.len() as u32);
            self.members.push(number);
        }
        true
    }

    /// Cancels one watcher whose events were compacted, from this sweep or else from the waiting watchers. If there is
    /// none, the sweep skips to the oldest revision that is still kept.
    fn cancel_one_compacted(&mut self, registry: &mut WatcherRegistry, compact_revision: Revision) {
        let number = match self.members.last() {
            Some(&member) => {
                self.remove_watcher(registry, member);
                member
            }
            None => match registry.waiting.first() {
                Some(&(next, number)) if next < registry.history_start => number,
                _ => return self.seek(registry.history_start),
            },
        };
        let watch_id = registry.watchers[number].id;
        registry.cancel(number, |is_last| QueuedMessage::Compacted { watch_id, compact_revision, is_last });
    }

    /// Moves one watcher from the sweep to the head, which the sweep has reached.
    fn move_one_to_head(&mut self, registry: &mut WatcherRegistry, next: Revision) {
        if let Some(&number) = self.members.last() {
            self.remove_watcher(registry, number);
            registry.mark_synced(number, next);
        }
    }
}

/// The approximate size in bytes of a message without its events. etcd includes it when deciding whether to
/// fragment a message.
const HEAD_BYTES: usize = 40;
/// The number of records that are read at once, so that the cache misses of their lookups overlap.
const READ_AHEAD_RECORDS: usize = 16;
/// With fewer intervals than this, the whole index is in the CPU cache anyway.
const PREFETCH_INTERVALS_MIN: usize = 4_096;
/// The number of entries whose memory is kept for the next slice.
const ENTRIES_KEPT: usize = 16 * 1024;
