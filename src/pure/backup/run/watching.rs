//! The watch of a run: whether it requests fragments, and how long it may be silent.
//!
//! etcd takes quadratic time to split many small events into fragments. Without fragments, it sends a lagging
//! watcher 1,000 revisions in one message, however large they are. So a watch requests fragments only after a
//! message was too long, and until it has caught up.

use std::time::Duration;

use super::chain::ChainTail;
use super::messages::{RunConfig, WatchSpec};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;

/// How long a watch may be silent although it has something to deliver.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// How many times that timeout may double for successive watches. A large message is slow to build in etcd, and to
/// send over a slow link.
const DOUBLINGS_MAX: u32 = 4;
/// Events up to `message_bytes_max` divided by this are expected to arrive quickly.
const SHORT_PART: usize = 8;

/// Why a watch has to end.
pub(super) enum WatchEndReason {
    /// It does not deliver what the cluster has.
    Silent,
    /// It does not deliver the last revisions of the chain again, so the cluster seems to lack their events.
    Unproven,
    /// It no longer needs fragments.
    CaughtUp,
}

/// The watches of a run. At most one is active.
#[derive(Default)]
pub(super) struct RunWatches {
    count: u64,
    /// When the active watch began.
    began: Option<Monotonic>,
    /// When it last delivered something, or had nothing to deliver.
    heard: Monotonic,
    doublings: u32,
    pub wants_fragments: bool,
}

impl RunWatches {
    /// The sequence number of the active watch, or `None` if there is none.
    pub(crate) fn number(&self) -> Option<u64> {
        self.began.map(|_| self.count)
    }

    /// How long the active watch has been running.
    pub(crate) fn age(&self, now: Monotonic) -> Option<Duration> {
        self.began.map(|began| now.since(began))
    }

    /// Marks a new watch as active, and returns the parameters to open it with, starting at revision `from`.
    pub(crate) fn begin(&mut self, from: Revision, now: Monotonic) -> WatchSpec {
        self.count += 1;
        self.began = Some(now);
        self.heard = now;
        WatchSpec { number: self.count, from, is_fragmented: self.wants_fragments }
    }

    /// Marks the watch as ended, and returns whether one was running.
    pub(crate) fn end(&mut self) -> bool {
        self.began.take().is_some()
    }

    pub(crate) fn record_delivery(&mut self, now: Monotonic) {
        self.heard = now;
    }

    /// Returns why the watch must end now, or `None` if it may continue. The silence timeout restarts while there is
    /// nothing to deliver. When it expires on a watch that may just be slow, it doubles for the next watch.
    pub(crate) fn poll_end_reason(
        &mut self,
        chain: &ChainTail,
        config: &RunConfig,
        now: Monotonic,
    ) -> Option<WatchEndReason> {
        self.began?;
        let repeats_little = chain.repeated_bytes() <= config.message_bytes_max / SHORT_PART;
        if !chain.is_behind() {
            self.heard = now;
            self.doublings = 0;
            let is_done = self.wants_fragments && repeats_little && !chain.awaits_first_events();
            return is_done.then_some(WatchEndReason::CaughtUp);
        }
        if now.since(self.heard) <= SILENCE_MAX * (1 << self.doublings) {
            return None;
        }
        let may_be_slow = (chain.lacks_revisions() || !repeats_little) && self.doublings < DOUBLINGS_MAX;
        self.doublings += u32::from(may_be_slow);
        Some(if chain.is_comparing() && !may_be_slow {
            WatchEndReason::Unproven
        } else {
            WatchEndReason::Silent
        })
    }
}
