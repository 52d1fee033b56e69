//! Holds, resumes and cancels watches whose users have lost the permission for their keys.
//!
//! A held watcher gets no response and pins no revision. It counts as behind, so its stream gets no progress
//! notification for all watches, which clients would apply to this one, too.
//! Not here: who may read what, and how long a watch is held (`front/permitted`).

use super::StreamKey;
use super::hub::WatchHub;
use super::registry::{WatcherFlags, WatcherState};
use super::stream::QueuedMessage;
use etchd_stdx::types::Revision;
use etchd_store::mvcc::KvView;

/// A watch that is held after a permission check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldWatch {
    /// True if it was not held before.
    pub is_new: bool,
    /// The first revision that it has not received.
    pub next_revision: Revision,
}

impl WatchHub {
    /// The ids of a stream's watches.
    pub fn watch_ids(&self, key: StreamKey) -> impl Iterator<Item = i64> {
        let numbers = self.registry.streams.get(key.0).into_iter().flat_map(|stream| &stream.ids);
        numbers.map(|number| self.registry.watchers[*number].id)
    }

    /// The number of a stream's watches that are suspended because their user has lost permission.
    pub fn held_watches(&self, key: StreamKey) -> usize {
        self.registry.streams.get(key.0).map_or(0, |stream| stream.held)
    }

    /// Suspends (holds) a watch if `may_read` rejects it, and resumes a held one if it is accepted. `may_read` gets
    /// the key, the range end, and whether the watch is held. Events that are already queued are still sent.
    /// Returns `Some` if the watch is held afterwards.
    pub fn check_permission(
        &mut self,
        key: StreamKey,
        id: i64,
        view: &KvView,
        may_read: impl FnOnce(&[u8], &[u8], bool) -> bool,
    ) -> Option<HeldWatch> {
        let number = self.registry.find(self.registry.streams.get(key.0)?, id)?;
        let was_held = self.registry.watchers[number].place == WatcherState::Held;
        let (first, range_end) = self.registry.index.range_of(number);
        if may_read(first, &range_end, was_held) {
            if was_held {
                self.prepare_for_watcher(view);
                self.registry.resume(number, self.head.next_for_joiners());
            }
            return None;
        }
        if !was_held {
            let next_revision = match self.flow_of(number) {
                (Some(flow), registry) => {
                    let reached = flow.flush_watcher(registry, number);
                    flow.remove_watcher(registry, number);
                    reached + 1
                }
                (None, registry) => registry.watchers[number].next_revision,
            };
            self.registry.hold(number, next_revision);
        }
        Some(HeldWatch { is_new: !was_held, next_revision: self.registry.watchers[number].next_revision })
    }

    /// Cancels a watch that was suspended for lack of permission. The response names its first undelivered revision as
    /// the compact revision, because etcd's grpc-proxy forwards no other kind of cancellation, and several clients
    /// report no other kind.
    pub fn cancel_denied(&mut self, key: StreamKey, id: i64, view: &KvView) {
        let Some(number) = self.registry.streams.get(key.0).and_then(|stream| self.registry.find(stream, id))
        else {
            return;
        };
        let next_revision = self.registry.watchers[number].next_revision;
        let revision = view.revision().min(next_revision - 1);
        self.registry.cancel(number, |is_last| QueuedMessage::Denied {
            watch_id: id,
            revision,
            next_revision,
            is_last,
        });
    }

    /// True if the client may be etcd's grpc-proxy: all its watches have `prev_kv` and `progress_notify` set.
    pub fn may_be_proxy(&self, key: StreamKey) -> bool {
        let numbers = self.registry.streams.get(key.0).into_iter().flat_map(|stream| &stream.ids);
        let mut options = numbers.map(|number| self.registry.watchers[*number].flags);
        options.all(|flags| flags.has(WatcherFlags::PREV_KV) && flags.has(WatcherFlags::NOTIFY))
    }

    /// Ends a stream and returns true if all its watches are suspended for lack of permission. They are not cancelled,
    /// so that the client resumes them on a new stream. They get a progress notification first, or an idle watch would
    /// resume at a revision that may be compacted.
    pub fn end_if_all_held(&mut self, key: StreamKey, view: &KvView) -> bool {
        let stream = self.registry.streams.get(key.0);
        let Some(stream) = stream.filter(|stream| stream.held > 0 && stream.held == stream.ids.len()) else {
            return false;
        };
        let watchers = stream.ids.iter().map(|number| &self.registry.watchers[*number]);
        let progress = watchers.filter_map(|watcher| {
            let revision = watcher.next_revision - 1;
            (watcher.last_event < revision && revision <= view.revision())
                .then_some(QueuedMessage::Progress { watch_id: watcher.id, revision })
        });
        for message in progress.chain([QueuedMessage::End]).collect::<Vec<_>>() {
            self.registry.push(key, message);
        }
        true
    }
}
