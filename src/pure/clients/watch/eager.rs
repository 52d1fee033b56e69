//! Extra progress notifications for a client that has just requested progress, and probably waits for more.
//!
//! Kubernetes' API server serves a consistent read from its cache: it reads the store's revision, and waits until
//! its watch has reached it. For a rarely changing resource, only a progress notification ends the wait, and the
//! API server requests one at most every 100 ms. So for that long after a request, its stream gets unsolicited
//! notifications of new revisions.
//!
//! Each notification costs the client CPU time, so one is sent immediately only when the stream's connection has
//! read a newer revision. A client with several endpoints may have read it from another member. It then repeats
//! its request as soon as it may, and only such a stream also gets notifications from a slow timer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::StreamKey;
use super::registry::WatcherRegistry;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;
use etchd_stdx::work::WorkBudget;

/// How long after a progress request its stream gets further notifications.
const PERIOD: Duration = Duration::from_millis(100);
/// A request within this time of the last one shows that a read has waited for it.
const REPEAT_WITHIN: Duration = Duration::from_millis(110);
/// The interval of timer-driven notifications. `SPACING_AFTER_READ` is the minimum interval once the connection
/// has read a newer revision.
const SPACING: Duration = Duration::from_millis(25);
const SPACING_AFTER_READ: Duration = Duration::from_millis(2);
/// The most `progress_notify` watchers that a stream may have to get eager notifications. Each needs its own
/// message.
const WATCHERS_MAX: usize = 4;
/// The limit on the length of a stream's list of such watchers, which includes recently cancelled ones.
const LISTED_MAX: usize = 32;

/// The streams that have requested progress within the last [`REPEAT_WITHIN`]. Some may be closed.
#[derive(Default)]
pub(super) struct EagerProgress {
    streams: BTreeMap<StreamKey, ProgressRequester>,
    /// One entry per stream, ordered by [`ProgressRequester::next_timer_at`].
    timers: BTreeSet<(Monotonic, StreamKey)>,
}

#[derive(Clone, Copy)]
struct ProgressRequester {
    requested_at: Monotonic,
    has_repeated: bool,
    /// The last revision that the stream was considered for, and the time of that.
    reported: Revision,
    reported_at: Monotonic,
    /// The newest revision that its connection has read.
    read: Revision,
}

impl ProgressRequester {
    /// When this stream's timer fires: at its next notification, or, if none is left, when its entry expires.
    fn next_timer_at(&self) -> Monotonic {
        let spacing = match (self.read > self.reported, self.has_repeated) {
            (true, _) => SPACING_AFTER_READ,
            (false, true) => SPACING,
            (false, false) => PERIOD,
        };
        let next = self.reported_at + spacing;
        if next < self.requested_at + PERIOD { next } else { self.requested_at + REPEAT_WITHIN }
    }
}

impl EagerProgress {
    /// Records a progress request, whose response will have at least this revision.
    pub(crate) fn record_progress_request(&mut self, key: StreamKey, revision: Revision, now: Monotonic) {
        let has_repeated = self.streams.contains_key(&key);
        self.set(
            key,
            ProgressRequester {
                requested_at: now,
                has_repeated,
                reported: revision,
                reported_at: now,
                read: revision,
            },
        );
    }

    /// Records that the stream's connection has read this revision. False if the stream has no recent progress
    /// request.
    pub(crate) fn record_read(&mut self, key: StreamKey, read: Revision) -> bool {
        let Some(&requester) = self.streams.get(&key) else { return false };
        if read > requester.read {
            self.set(key, ProgressRequester { read, ..requester });
        }
        true
    }

    /// When the next extra progress notification is due, or a stream's entry expires.
    pub(crate) fn next_timeout(&self) -> Option<Monotonic> {
        self.timers.first().map(|&(due, _)| due)
    }

    /// Queues the notifications that are due. Synced watchers have all events up to `delivered`. Streams whose last
    /// request is older than [`REPEAT_WITHIN`] are forgotten.
    pub(crate) fn handle_timeout(
        &mut self,
        registry: &mut WatcherRegistry,
        delivered: Revision,
        now: Monotonic,
        work: &mut WorkBudget,
    ) {
        while let Some(&(due, key)) = self.timers.first()
            && due <= now
            && !work.is_spent()
        {
            work.charge(1);
            let requester = self.streams[&key];
            if requester.requested_at + REPEAT_WITHIN <= now {
                self.timers.pop_first();
                self.streams.remove(&key);
                continue;
            }
            if delivered > requester.reported && now < requester.requested_at + PERIOD {
                notify(registry, key, delivered);
            }
            self.set(
                key,
                ProgressRequester {
                    reported: delivered.max(requester.reported),
                    reported_at: now,
                    ..requester
                },
            );
        }
    }

    /// Stores a stream's entry and reschedules its timer.
    fn set(&mut self, key: StreamKey, requester: ProgressRequester) {
        if let Some(before) = self.streams.insert(key, requester) {
            self.timers.remove(&(before.next_timer_at(), key));
        }
        self.timers.insert((requester.next_timer_at(), key));
    }
}

/// Notifies a stream's watchers that want progress notifications and have no event at revision `delivered`. Does
/// nothing if the stream has too many of them, is stalled, or has a pending progress request.
fn notify(registry: &mut WatcherRegistry, key: StreamKey, delivered: Revision) {
    let Some(stream) = registry.streams.get(key.0) else { return };
    let has_few = stream.notified_count <= WATCHERS_MAX && stream.notified.len() <= LISTED_MAX;
    if !has_few || stream.is_stalled || stream.progress.is_some() {
        return;
    }
    let revision = delivered + i64::from(registry.has_bug(super::WatchBug::Hasty));
    for (number, serial) in stream.notified.clone() {
        let watcher = &registry.watchers[number];
        if watcher.serial == serial && watcher.last_event < delivered {
            registry.notify_progress(number, revision);
        }
    }
}
