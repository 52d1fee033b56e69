//! Keeps the revisions that watchers still need, even after a compaction.
//!
//! A watcher that is behind reads its events from the store at its client's speed, where etcd would have
//! buffered them. It therefore pins its next revision, and is cancelled only once that may have been cleaned.
//!
//! Always true: the cleaner has removed nothing that a read at `WatcherRegistry::history_start` needs. To keep this
//! so, [`WatchHub::advance_history`] runs before anything that lowers the pin.
//! Not here: when a pin costs too much (`front/watch_pins`).

use super::StreamKey;
use super::flow::WatchFlow;
use super::hub::WatchHub;
use etchd_stdx::types::Revision;
use etchd_store::mvcc::KvView;

impl WatchHub {
    /// The lowest revision that the cleaner must keep readable for watchers, or `None` if they need none. It is the
    /// revision before their next events, because those may need its values as `prev_kv`.
    #[inline]
    pub fn pinned(&self) -> Option<Revision> {
        let registry = &self.registry;
        let head = (registry.synced_count > 0).then(|| self.head.delivered());
        if registry.behind_count == 0 && !self.sweeps().into_iter().any(WatchFlow::is_mid_revision) {
            return head;
        }
        let sweeps = || self.sweeps().into_iter();
        let behind = (sweeps().filter(|sweep| sweep.has_members()).map(WatchFlow::delivered))
            .chain(registry.waiting.first().map(|(next, _)| next - 1))
            .chain(registry.pins.first().map(|(pinned, _)| *pinned))
            .min()
            .filter(|_| !registry.has_bug(super::WatchBug::Unpinned))
            .map(|pinned| pinned.max(registry.history_start));
        // A sweep finishes the revision that it has started, even if its pin is released meanwhile.
        sweeps()
            .filter(|sweep| sweep.is_mid_revision())
            .map(WatchFlow::delivered)
            .chain(behind)
            .chain(head)
            .min()
    }

    /// Advances `history_start` to the revision that the cleaner may have reached.
    #[inline]
    pub(super) fn advance_history(&mut self, view: &KvView) {
        if self.registry.history_start < view.compact_revision() {
            let cleanable = view.compact_revision().min(self.pinned().unwrap_or(Revision::MAX));
            self.registry.history_start = self.registry.history_start.max(cleanable);
        }
    }

    /// True if lagging watchers may be keeping the cleaner from removing compacted revisions.
    #[inline]
    pub fn may_pin_compacted(&self, view: &KvView) -> bool {
        self.registry.behind_count > 0 && self.registry.history_start < view.compact_revision()
    }

    /// The streams whose blocked watchers still need a compacted revision, each with its count of sent messages.
    pub fn pinning_streams(&self, view: &KvView) -> Vec<(StreamKey, u64)> {
        let pins = self.registry.pins.iter().take_while(|(pinned, _)| *pinned < view.compact_revision());
        pins.filter_map(|(_, key)| Some((*key, self.registry.streams.get(key.0)?.sent_messages))).collect()
    }

    /// Stops keeping history for a stream's blocked watchers. They are cancelled if their events are gone when the
    /// client reads again.
    pub fn release_pin(&mut self, key: StreamKey) {
        self.registry.set_pin(key, None);
    }

    /// Releases all compacted revisions. Watchers that are behind and need one are cancelled.
    pub fn release_compacted(&mut self, view: &KvView) {
        self.registry.history_start = view.compact_revision();
        for (key, _) in self.pinning_streams(view) {
            self.release_pin(key);
        }
    }
}
