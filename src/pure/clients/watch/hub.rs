//! The hub, which is the interface of this module for a shard.
//!
//! Owns: the registry, the flow at the newest revision (the head), three sweeps, the streams that are being
//! closed, and the timers of progress notifications.
//! Takes: requests, views, work units and the time. Gives: messages, and the revisions that have to be kept.
//! Always true: all sweeps are at or below the head. Everything runs on the one thread of the shard.
//! Not here: how an event finds its watchers (`flow`, `index`), watches without permission (`denied`), and
//! pinned revisions (`history`).

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use hashbrown::hash_table;

use super::eager::EagerProgress;
use super::ending::EndingStreams;
use super::flow::WatchFlow;
use super::index::KeyInterval;
use super::message::{EventBatch, WatchMessage};
use super::registry::{NONE, Watcher, WatcherFlags, WatcherRegistry, WatcherState};
use super::stream::{QueuedMessage, WatchStream};
use super::unread::UnreadStreams;
use super::{HubConfig, StreamKey, WatchCreate};
use etchd_state::api::status::watch_reason;
use etchd_stdx::fetch::{Fetch, FetchWait};
use etchd_stdx::limits::watch::QUANTUM_UNITS;
use etchd_stdx::prng::Prng;
use etchd_stdx::time::Monotonic;
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::KvView;

/// The watch streams of one shard.
pub struct WatchHub {
    pub(super) registry: WatcherRegistry,
    pub(super) head: WatchFlow,
    near: WatchFlow,
    far: WatchFlow,
    resumed: WatchFlow,
    unread: UnreadStreams,
    /// At most one for each flow, and one for the unread events.
    fetches: Vec<Fetch>,
    /// Watchers of closed streams that are still to be removed.
    closing: VecDeque<hash_table::IntoIter<u32>>,
    /// The time of each stream's next tick.
    ticks: BTreeSet<(Monotonic, StreamKey)>,
    eager: EagerProgress,
    ending: EndingStreams,
}

/// A stream that has messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadyStream {
    /// The stream.
    pub stream: StreamKey,
    /// True if it has only a few events, which many other streams have too. It is reported again when that
    /// changes.
    pub may_wait: bool,
}

/// The number of watchers of closed streams that each create request removes.
const CLOSED_PER_CREATE: u32 = 2;

/// Counts for the metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchCounts {
    /// The number of open streams.
    pub streams: usize,
    /// All watchers, including those that are behind.
    pub watchers: usize,
    /// Watchers that are behind.
    pub slow_watchers: usize,
    /// Events that `poll_message` has returned so far.
    pub events_sent: u64,
    /// Events in the queues.
    pub events_pending: u64,
    /// How often a watcher fell behind because its stream was full.
    pub became_unsynced: u64,
    /// Queued bytes. Encoded events that several streams share count for each of them.
    pub queued_bytes: usize,
}

impl WatchCounts {
    /// Adds the counts of another shard.
    pub fn add(&mut self, other: &WatchCounts) {
        self.streams += other.streams;
        self.watchers += other.watchers;
        self.slow_watchers += other.slow_watchers;
        self.events_sent += other.events_sent;
        self.events_pending += other.events_pending;
        self.became_unsynced += other.became_unsynced;
        self.queued_bytes += other.queued_bytes;
    }
}

impl WatchHub {
    /// Creates a hub without streams.
    pub fn new(config: HubConfig) -> WatchHub {
        WatchHub {
            registry: WatcherRegistry::new(config),
            head: WatchFlow::head(0),
            near: WatchFlow::near(),
            far: WatchFlow::far(),
            resumed: WatchFlow::resumed(),
            unread: UnreadStreams::default(),
            fetches: Vec::new(),
            closing: VecDeque::new(),
            ticks: BTreeSet::new(),
            eager: EagerProgress::default(),
            ending: EndingStreams::default(),
        }
    }

    /// Opens a stream. Its interval for periodic progress notifications gets up to a tenth of jitter, drawn once.
    pub fn open_stream(&mut self, now: Monotonic, prng: &mut Prng) -> StreamKey {
        let interval = self.registry.config.progress_interval;
        let jitter_max = u64::try_from(interval.as_nanos() / 10).unwrap_or(u64::MAX);
        let period = interval + Duration::from_nanos(prng.below(jitter_max.max(1)));
        let stream = WatchStream::new(now + period, period);
        let key = StreamKey(self.registry.streams.insert(stream));
        self.ticks.insert((now + period, key));
        key
    }

    /// The largest size of queued events that any stream has, in bytes.
    #[cfg(any(test, feature = "testing"))]
    pub fn queued_event_bytes_max(&self) -> usize {
        self.registry.streams.iter().map(|(_, stream)| stream.event_bytes()).max().unwrap_or(0)
    }

    /// Closes a stream, which then yields no more messages. Later slices remove its watchers.
    pub fn close_stream(&mut self, key: StreamKey) {
        self.registry.set_pin(key, None);
        let Some(stream) = self.registry.streams.remove(key.0) else { return };
        self.ticks.remove(&(stream.tick_time, key));
        self.registry.events_pending -= stream.queued_events();
        self.registry.queued_bytes -= stream.queued_bytes();
        self.closing.push_back(stream.ids.into_iter());
    }

    /// Handles a create request, with etcd's checks in etcd's order. `permitted` has the error message if the
    /// caller may not watch the range. Returns the id if the watch was created. The response is queued in either
    /// case. A watch that starts below the compact revision is reported as created and then cancelled, and returns
    /// `None`.
    pub fn create(
        &mut self,
        key: StreamKey,
        request: &WatchCreate,
        permitted: Result<(), String>,
        view: &KvView,
    ) -> Option<i64> {
        // This drains the watchers of closed streams even if many streams are created between two slices.
        self.remove_closed_watchers(&mut WorkBudget::new(CLOSED_PER_CREATE));
        let stream = self.registry.streams.get(key.0)?;
        let start_key: &[u8] = if request.key.is_empty() { b"\0" } else { &request.key };
        let interval = match &request.range_end[..] {
            b"" => KeyInterval::Point(start_key),
            b"\0" => KeyInterval::From(start_key),
            end => KeyInterval::Between(start_key, end),
        };
        let is_empty = matches!(interval, KeyInterval::Between(start, end) if start >= end);
        let is_taken = request.watch_id != 0
            && (stream.lost.contains(&request.watch_id)
                || self.registry.find(stream, request.watch_id).is_some());
        let rejection = if request.start_revision < 0 {
            Some(watch_reason::NEGATIVE_START.into())
        } else if let Err(reason) = permitted {
            Some(reason)
        } else if is_empty {
            Some(watch_reason::EMPTY_RANGE.into())
        } else if is_taken {
            Some(watch_reason::DUPLICATE_ID.into())
        } else if stream.ids.len() + stream.lost.len() >= self.registry.config.watches_per_stream_max {
            self.registry.rejected += 1;
            Some(watch_reason::TOO_MANY.into())
        } else if self.registry.count() + self.registry.watches_elsewhere >= self.registry.config.watches_max
        {
            self.registry.rejected += 1;
            Some(watch_reason::TOO_MANY_OF_MEMBER.into())
        } else {
            None
        };
        let revision = view.revision();
        if let Some(reason) = rejection {
            self.registry.push(key, QueuedMessage::Rejected { revision, reason: reason.into_boxed_str() });
            return None;
        }
        let id = if request.watch_id == 0 { self.choose_id(key) } else { request.watch_id };
        self.registry.push(key, QueuedMessage::Created { watch_id: id, revision });
        let start = request.start_revision;
        if start != 0 && start < view.compact_revision() {
            let compact_revision = view.compact_revision();
            self.registry
                .push(key, QueuedMessage::Compacted { watch_id: id, compact_revision, is_last: false });
            if let Some(stream) = self.registry.streams.get_mut(key.0) {
                stream.lost.insert(id);
            }
            return None;
        }
        self.prepare_for_watcher(view);
        let mut flags = WatcherFlags::default();
        flags.set(WatcherFlags::NO_PUT, request.no_put);
        flags.set(WatcherFlags::NO_DELETE, request.no_delete);
        flags.set(WatcherFlags::PREV_KV, request.prev_kv);
        flags.set(WatcherFlags::NOTIFY, request.progress_notify);
        flags.set(WatcherFlags::FRAGMENT, request.fragment);
        let next_revision = if start == 0 { revision + 1 } else { start };
        let is_behind = next_revision < self.head.next_for_joiners();
        flags.set(WatcherFlags::FUTURE, start != 0 && !is_behind);
        let place = if is_behind { WatcherState::Waiting } else { WatcherState::Synced };
        let watcher = Watcher {
            stream: key,
            id,
            next_revision,
            last_event: 0,
            ticket: None,
            is_behind_early: false,
            entry: NONE,
            member: NONE,
            serial: 0,
            flags,
            place,
        };
        self.registry.add(watcher, interval);
        Some(id)
    }

    /// Updates which history is still readable, and skips delivery ahead to the view's revision if no watcher is
    /// synced. Call it before a watcher is added or resumed.
    pub(super) fn prepare_for_watcher(&mut self, view: &KvView) {
        self.advance_history(view);
        if self.registry.synced_count == 0 && !self.head.is_mid_revision() {
            // No watcher needs the revisions in between, so none of them is pinned.
            self.head.seek(view.revision() + 1);
        }
    }

    /// Handles a cancel request. Events that are already queued are sent first. A request with an unknown id gets
    /// no response.
    pub fn cancel(&mut self, key: StreamKey, id: i64, view: &KvView) {
        let Some(stream) = self.registry.streams.get(key.0) else { return };
        let Some(number) = self.registry.find(stream, id) else {
            self.release_canceled_id(key, id, view);
            return;
        };
        self.registry.push(key, QueuedMessage::Canceled { watch_id: id, revision: view.revision() });
        self.remove(number);
    }

    /// Handles the cancel request for a watch that a compaction has already cancelled. Its id is free from
    /// then on.
    fn release_canceled_id(&mut self, key: StreamKey, id: i64, view: &KvView) {
        let Some(stream) = self.registry.streams.get_mut(key.0) else { return };
        if stream.lost.remove(&id) {
            self.registry.push(key, QueuedMessage::Canceled { watch_id: id, revision: view.revision() });
        }
    }

    /// Handles a progress request. The response is queued once all watches of the stream have everything up to the
    /// view's revision. There is no response if the stream has no watch, if one starts in the future, or if a
    /// compaction has cancelled one that the client has not cancelled since. Pending requests share one response.
    pub fn request_progress(&mut self, key: StreamKey, view: &KvView, now: Monotonic) {
        #[cfg(any(test, feature = "testing"))]
        if self.registry.has_bug(super::WatchBug::Overtake)
            && let Some(stream) = self.registry.streams.get_mut(key.0)
            && !stream.ids.is_empty()
        {
            let message = QueuedMessage::Progress { watch_id: -1, revision: view.revision() };
            self.registry.queued_bytes += message.cost();
            if stream.push_to_front(message) {
                self.registry.ready.push_back(key);
            }
            return;
        }
        let Some(stream) = self.registry.streams.get_mut(key.0) else { return };
        let is_future = stream.future.last().is_some_and(|&(start, _)| start > view.revision());
        // For etcd, a watch that a compaction has cancelled never counts as synced.
        if stream.ids.is_empty() || is_future || !stream.lost.is_empty() {
            return;
        }
        stream.progress = Some(view.revision());
        if self.registry.config.has_eager_progress && stream.notified_count > 0 {
            self.eager.record_progress_request(key, view.revision(), now);
        }
        if self.head.is_mid_revision() {
            self.registry.mark_progress_due(key);
        } else {
            self.registry.try_send_progress(key, self.head.delivered());
        }
    }

    /// Records that a stream's connection has read the view's revision, so that it gets a progress notification
    /// soon. Returns false if the stream has no recent progress request, and its reads need not be reported.
    pub fn note_read(&mut self, key: StreamKey, view: &KvView) -> bool {
        self.eager.record_read(key, view.revision())
    }

    /// Switches to the store of an installed snapshot. Watchers get the revisions that they missed, or are cancelled if
    /// those are compacted. `have_data` is false while `view` is the empty placeholder of an install in progress.
    /// `pump` must not be called with that view.
    pub fn store_replaced(&mut self, view: &KvView, have_data: bool) {
        let has_gap = have_data && !self.registry.has_bug(super::WatchBug::SkipsGap);
        let floor = if has_gap { view.compact_revision() } else { -1 };
        self.registry.history_start = self.registry.history_start.max(floor);
        for flow in [&mut self.head, &mut self.near, &mut self.far, &mut self.resumed] {
            flow.store_replaced(floor);
        }
    }

    /// The number of revisions of the view that synced watchers do not have yet.
    pub fn revisions_behind(&self, view: &KvView) -> usize {
        usize::try_from(view.revision() - self.head.delivered()).unwrap_or(0)
    }

    /// Delivers events for one slice of work: removes watchers of closed streams, moves the head towards the
    /// view's revision, lets watchers that are behind catch up, and responds to progress requests.
    pub fn pump(&mut self, view: &KvView, work: &mut WorkBudget) -> SliceStep<()> {
        self.advance_history(view);
        let result = loop {
            let used_before = work.used();
            let was_spent = work.is_spent();
            let steps = [
                self.run_quantum(work, |hub, work| hub.clean_up_and_unblock(work)),
                self.run_flow(
                    |hub| &mut hub.head.wait,
                    work,
                    |hub, work| hub.head.run_head(&mut hub.registry, view, work),
                ),
                match self.registry.behind_count == 0 && self.sweeps().into_iter().all(WatchFlow::is_idle) {
                    true => SliceStep::Done(()),
                    false => self.run_sweeps(view, work),
                },
                match self.unread.is_empty() {
                    true => SliceStep::Done(()),
                    false => self.run_flow(
                        |hub| &mut hub.unread.wait,
                        work,
                        |hub, work| hub.unread.run(&mut hub.registry, work),
                    ),
                },
            ];
            if steps.iter().all(|step| *step == SliceStep::Done(())) && self.registry.released.is_empty() {
                break SliceStep::Done(());
            }
            if was_spent || work.is_spent() || work.used() == used_before {
                break SliceStep::More;
            }
        };
        for sweep in [&mut self.near, &mut self.far, &mut self.resumed] {
            sweep.end_slice(&mut self.registry);
        }
        if !self.head.is_mid_revision() {
            for key in std::mem::take(&mut self.registry.progress_due) {
                if let Some(stream) = self.registry.streams.get_mut(key.0) {
                    stream.is_progress_due = false;
                }
                self.registry.try_send_progress(key, self.head.delivered());
            }
        }
        result
    }

    /// The approximate extra memory needed by the events found so far for unfinished revisions.
    pub fn unfinished_revision_bytes(&self) -> usize {
        [&self.head, &self.near, &self.far, &self.resumed]
            .into_iter()
            .map(WatchFlow::unfinished_revision_bytes)
            .sum()
    }

    /// The streams with a watcher that has at least `bytes_min` bytes of events pending in an unfinished revision.
    pub fn streams_with_pending_bytes(&self, bytes_min: usize) -> BTreeSet<StreamKey> {
        let flows = [&self.head, &self.near, &self.far, &self.resumed].into_iter();
        let watchers = flows.flat_map(|flow| flow.watchers_with_pending_bytes(bytes_min));
        watchers.map(|number| self.registry.watchers[number].stream).collect()
    }

    /// True if `pump` would do something with this view.
    pub fn has_work(&self, view: &KvView) -> bool {
        let flows_have_work = (self.registry.synced_count > 0 && self.head.delivered() < view.revision())
            || self.head.is_mid_revision()
            || self.sweeps().into_iter().any(|sweep| {
                let may_start = || sweep.start_revision(&self.registry, &self.head).is_some();
                (!sweep.is_idle() || self.registry.behind_count > 0 && may_start()) && sweep.wait.is_over()
            })
            || !self.registry.progress_due.is_empty();
        // Sweeps and progress responses may be waiting for the head.
        flows_have_work && self.head.wait.is_over()
            || !self.unread.is_empty() && self.unread.wait.is_over()
            || !self.registry.released.is_empty()
            || !self.closing.is_empty()
    }

    /// The next stream whose queue has become non-empty. The caller takes its messages until none are left. If it
    /// runs out of space first, it must poll the stream again on its own.
    pub fn poll_ready(&mut self) -> Option<ReadyStream> {
        while let Some(key) = self.registry.ready.pop_front() {
            let Some(stream) = self.registry.streams.get_mut(key.0) else { continue };
            stream.is_ready = false;
            if !stream.is_drained() {
                return Some(ReadyStream { stream: key, may_wait: stream.may_wait });
            }
        }
        None
    }

    /// Takes a stream's next message, even if it exceeds `space`, the bytes that the caller can send. If `space` is 0,
    /// returns `None` and marks the stream as stalled, which lowers its queue limit until it has drained. Also returns
    /// `None` if the message must first be read from disk; the stream becomes ready again after that.
    pub fn poll_message(&mut self, key: StreamKey, space: usize) -> Option<WatchMessage> {
        let stream = self.registry.streams.get_mut(key.0)?;
        if space == 0 {
            stream.is_stalled = !stream.is_drained();
            return None;
        }
        if stream.front_needs_disk_read() {
            self.unread.add(key, stream);
            return None;
        }
        let message = stream.pop()?;
        self.registry.queued_bytes -= message.cost();
        self.registry.events_pending -= message.events();
        self.registry.events_sent += message.events();
        self.registry.end_congestion_if_drained(key);
        self.registry.mark_progress_due(key);
        if let QueuedMessage::Compacted { is_last: true, .. } | QueuedMessage::Denied { is_last: true, .. } =
            message
        {
            self.ending.add(key);
        }
        Some(message.into_message())
    }

    /// The limit in bytes on the messages that a stream's session may hold unsent, in addition to what is queued
    /// here.
    pub fn unsent_bytes_max(&self, key: StreamKey) -> usize {
        self.registry
            .streams
            .get(key.0)
            .map_or(0, |stream| self.registry.budget().session_unsent_limit(stream))
    }

    /// The number of watch ids in use on a stream. A watch that the server has cancelled keeps its id until the
    /// client cancels it too.
    pub fn watch_count(&self, key: StreamKey) -> usize {
        self.registry.streams.get(key.0).map_or(0, |stream| stream.ids.len() + stream.lost.len())
    }

    /// The number of create requests rejected by a limit since the last call.
    pub fn take_rejected_count(&mut self) -> u64 {
        std::mem::take(&mut self.registry.rejected)
    }

    /// The number of watches, including those that are behind.
    #[cfg(test)]
    pub fn watches(&self) -> usize {
        self.registry.count()
    }

    /// Sets the number of watches of the member's other shards, which count against `watches_max` too.
    pub fn set_watches_elsewhere(&mut self, watches: usize) {
        self.registry.watches_elsewhere = watches;
    }

    /// When `handle_timeout` has to be called next.
    pub fn next_timeout(&self) -> Option<Monotonic> {
        let tick = self.ticks.first().map(|&(time, _)| time);
        let [near, far] = [&self.near, &self.far].map(|sweep| sweep.pause.next_timeout());
        [tick, self.eager.next_timeout(), self.ending.next_timeout(), near, far].into_iter().flatten().min()
    }

    /// Queues the progress notifications that are due. A watch gets a periodic one if it wants them, is
    /// synced, does not start in the future, and got no event since the last tick. Call this after `pump`.
    /// Notifications that the slice does not reach stay due.
    pub fn handle_timeout(&mut self, now: Monotonic, work: &mut WorkBudget) {
        self.ending.handle_timeout(&mut self.registry, now);
        self.near.pause.handle_timeout(now);
        self.far.pause.handle_timeout(now);
        if self.head.is_mid_revision() {
            return;
        }
        self.eager.handle_timeout(&mut self.registry, self.head.delivered(), now, work);
        while let Some(&(time, key)) = self.ticks.first() {
            if time > now || work.is_spent() {
                return;
            }
            if !self.send_periodic_progress(key, work) {
                return;
            }
            self.ticks.pop_first();
            let stream = self.registry.streams.get_mut(key.0).expect("a closed stream has no tick");
            // Missed ticks are dropped, and later ones keep their phase.
            let period_nanos = u64::try_from(stream.tick_period.as_nanos()).unwrap_or(u64::MAX).max(1);
            let missed = (now.0 - time.0) / period_nanos;
            stream.tick_time = Monotonic(time.0.saturating_add((missed + 1).saturating_mul(period_nanos)));
            self.ticks.insert((stream.tick_time, key));
        }
    }

    /// True if a new revision may matter to a watcher. Watchers that are behind do not wait for one, because
    /// they either have work already, or their clients have to read first.
    pub fn has_synced_watchers(&self) -> bool {
        self.registry.synced_count > 0
    }

    /// Returns the counts for the metrics.
    pub fn counts(&self) -> WatchCounts {
        WatchCounts {
            streams: self.registry.streams.len(),
            watchers: self.registry.count(),
            slow_watchers: self.registry.behind_count,
            events_sent: self.registry.events_sent,
            events_pending: self.registry.events_pending,
            became_unsynced: self.registry.became_unsynced,
            queued_bytes: self.registry.queued_bytes,
        }
    }

    /// The bytes that are queued or reserved for a stream's messages.
    pub fn queued_bytes(&self, key: StreamKey) -> usize {
        self.registry.streams.get(key.0).map_or(0, WatchStream::queued_bytes)
    }

    /// The batches of events queued on a stream. The caller may swap a record in them for an identical copy.
    pub(crate) fn batches_mut(&mut self, key: StreamKey) -> impl Iterator<Item = &mut Arc<EventBatch>> {
        self.registry.streams.get_mut(key.0).into_iter().flat_map(WatchStream::batches_mut)
    }

    /// Sets the limit on event bytes queued on all streams together. Nothing already queued is dropped.
    pub(crate) fn set_queues_bytes_max(&mut self, bytes: usize) {
        self.registry.config.queues_bytes_max = bytes;
    }

    /// Checks the internal invariants. The time grows with the number of watchers and streams.
    #[cfg(test)]
    pub(super) fn verify(&self) {
        self.registry.verify();
        for (key, stream) in self.registry.streams.iter() {
            assert!(self.ticks.contains(&(stream.tick_time, StreamKey(key))));
        }
    }

    /// The ids of a stream's watches that are behind.
    #[cfg(test)]
    pub(super) fn behind(&self, key: StreamKey) -> Vec<i64> {
        let is_behind = |watcher: &&Watcher| {
            watcher.stream == key && !matches!(watcher.place, WatcherState::Synced | WatcherState::Free)
        };
        let watchers = &self.registry.watchers;
        (0..watchers.len()).map(|at| &watchers[at]).filter(is_behind).map(|watcher| watcher.id).collect()
    }

    /// True if the id is in use on the stream.
    #[cfg(test)]
    pub(super) fn has_watch(&self, key: StreamKey, id: i64) -> bool {
        let stream = self.registry.streams.get(key.0);
        stream.is_some_and(|stream| stream.lost.contains(&id) || self.registry.find(stream, id).is_some())
    }

    /// Chooses the next free id, starting from the stream's counter.
    fn choose_id(&mut self, key: StreamKey) -> i64 {
        let stream = self.registry.streams.get(key.0).expect("the caller found the stream");
        let mut id = stream.next_id;
        while stream.lost.contains(&id) || self.registry.find(stream, id).is_some() {
            id = id.wrapping_add(1);
        }
        let stream = self.registry.streams.get_mut(key.0).expect("the caller found the stream");
        stream.next_id = id.wrapping_add(1);
        id
    }

    /// The three catch-up flows, which deliver old revisions to watchers that are behind.
    pub(super) fn sweeps(&self) -> [&WatchFlow; 3] {
        [&self.near, &self.far, &self.resumed]
    }

    /// The flow that delivers events to the watcher `number`, and the registry, so that both can be borrowed at once.
    /// The flow is `None` while the watcher waits to catch up, has a full stream, or lacks permission.
    pub(super) fn flow_of(&mut self, number: u32) -> (Option<&mut WatchFlow>, &mut WatcherRegistry) {
        let flow = match self.registry.watchers[number].place {
            WatcherState::Synced => Some(&mut self.head),
            WatcherState::Near => Some(&mut self.near),
            WatcherState::Far => Some(&mut self.far),
            WatcherState::Resumed => Some(&mut self.resumed),
            WatcherState::Waiting | WatcherState::Blocked | WatcherState::Held => None,
            WatcherState::Free => unreachable!("a watcher is taken out once"),
        };
        (flow, &mut self.registry)
    }

    /// Removes the watcher `number` from its flow, if it has one, and from the registry.
    fn remove(&mut self, number: u32) {
        if let (Some(flow), registry) = self.flow_of(number) {
            flow.remove_watcher(registry, number);
        }
        self.registry.remove(number);
    }

    /// Runs `part` with its own budget of `QUANTUM_UNITS`, even if `work` is spent, and charges what it used to
    /// `work`.
    fn run_quantum(
        &mut self,
        work: &mut WorkBudget,
        part: impl FnOnce(&mut WatchHub, &mut WorkBudget) -> SliceStep<()>,
    ) -> SliceStep<()> {
        let mut own = WorkBudget::fetching(QUANTUM_UNITS);
        let step = part(self, &mut own);
        work.charge(own.used());
        step
    }

    /// Runs one quantum of a flow with `run`, unless the flow is waiting for records from disk. `wait` selects the
    /// flow's handle for that wait. If `run` requests a fetch, it is queued for `poll_fetch`.
    #[inline]
    fn run_flow(
        &mut self,
        wait: fn(&mut WatchHub) -> &mut FetchWait,
        work: &mut WorkBudget,
        run: impl FnOnce(&mut WatchHub, &mut WorkBudget) -> SliceStep<()>,
    ) -> SliceStep<()> {
        if !wait(self).is_over() {
            return SliceStep::More;
        }
        self.run_quantum(work, |hub, work| {
            let step = run(hub, work);
            if let Some(fetch) = work.take_fetch() {
                *wait(hub) = fetch.waiter();
                hub.fetches.push(fetch);
            }
            step
        })
    }

    /// The next fetch that a flow waits for. `pump` must be called when it completes.
    pub fn poll_fetch(&mut self) -> Option<Fetch> {
        self.fetches.pop()
    }

    /// Removes watchers of closed streams, each for one unit of work.
    fn remove_closed_watchers(&mut self, work: &mut WorkBudget) {
        while let Some(numbers) = self.closing.front_mut() {
            let Some(number) = numbers.next() else {
                self.closing.pop_front();
                continue;
            };
            self.remove(number);
            work.charge(1);
            if work.is_spent() {
                return;
            }
        }
    }

    /// Removes watchers of closed streams, and resumes blocked watchers whose streams have space.
    fn clean_up_and_unblock(&mut self, work: &mut WorkBudget) -> SliceStep<()> {
        self.remove_closed_watchers(work);
        if !self.closing.is_empty() {
            return SliceStep::More;
        }
        while let Some(&key) = self.registry.released.front() {
            if work.is_spent() {
                return SliceStep::More;
            }
            work.charge(1);
            if !self.registry.unblock_one(key) {
                self.registry.released.pop_front();
            }
        }
        SliceStep::Done(())
    }

    /// Runs one quantum of each catch-up flow that is not waiting for records from disk.
    fn run_sweeps(&mut self, view: &KvView, work: &mut WorkBudget) -> SliceStep<()> {
        let WatchHub { registry, head, near, far, resumed, fetches, .. } = self;
        let mut result = SliceStep::Done(());
        for sweep in [near, far, resumed] {
            let mut own = WorkBudget::fetching(QUANTUM_UNITS);
            if !sweep.wait.is_over() || sweep.run_sweep(registry, view, head, &mut own) == SliceStep::More {
                result = SliceStep::More;
            }
            if let Some(fetch) = own.take_fetch() {
                sweep.wait = fetch.waiter();
                fetches.push(fetch);
            }
            work.charge(own.used());
        }
        result
    }

    /// Sends periodic progress notifications to a stream's watchers that got no event since the last tick. False if
    /// the slice did not reach all of them; the next call continues there.
    fn send_periodic_progress(&mut self, key: StreamKey, work: &mut WorkBudget) -> bool {
        let delivered = self.head.delivered();
        let mut stream = self.registry.streams.get_mut(key.0).expect("a closed stream has no tick");
        while let Some(&(number, serial)) = stream.notified.get(stream.tick_at) {
            if work.is_spent() {
                break;
            }
            work.charge(1);
            let watcher = &mut self.registry.watchers[number];
            if watcher.serial != serial || watcher.place == WatcherState::Free {
                // The watcher is gone. The order of the others does not matter.
                stream.notified.swap_remove(stream.tick_at);
                continue;
            }
            stream.tick_at += 1;
            let was_sent = watcher.flags.has(WatcherFlags::SENT);
            watcher.flags.set(WatcherFlags::SENT, false);
            if !was_sent {
                self.registry.notify_progress(number, delivered);
                stream = self.registry.streams.get_mut(key.0).expect("it was just there");
            }
        }
        if stream.tick_at < stream.notified.len() {
            return false;
        }
        stream.tick_at = 0;
        true
    }
}
