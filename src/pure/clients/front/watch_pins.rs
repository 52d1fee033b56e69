//! Limits how long watchers that are behind keep compacted revisions.
//!
//! A stream loses its pin when its client stops reading. All streams lose theirs when the space is needed, at
//! the limit for a stalled snapshot download: a watcher may never catch up, whereas a download ends.
//! Not here: the pins themselves (`watch/history`).

use std::collections::BTreeMap;
use std::time::Duration;

use super::calls::snapshot_space::{FreeSpace, must_abort};
use crate::watch::{StreamKey, WatchHub};
use etchd_sequencer::node::View;
use etchd_stdx::limits::pinned::WATCH_STALL_SECONDS;
use etchd_stdx::time::Monotonic;

/// The state tracked while watchers keep compacted revisions.
pub(super) struct WatchPins {
    /// The peak free space.
    most_space: FreeSpace,
    readers: BTreeMap<StreamKey, ReaderProgress>,
    pub(super) next_check: Monotonic,
}

struct ReaderProgress {
    /// The number of messages that the hub has sent, and the bytes of them that the client has not read. The
    /// second number shows progress within a large message.
    position: (u64, usize),
    /// The checks since `position` last changed. Counting checks means that a paused member stalls no client.
    stalled_seconds: u64,
}

impl WatchPins {
    /// Starts tracking, with the current free space as the peak.
    pub(super) fn new(view: &View, now: Monotonic) -> WatchPins {
        WatchPins { most_space: FreeSpace::of(view), readers: BTreeMap::new(), next_check: now }
    }

    /// Lets compaction remove the history that lagging watchers still need: for all streams if free space has fallen
    /// too far below its peak, and otherwise for those whose client has read nothing for `WATCH_STALL_SECONDS`, or for
    /// one second while a client waits for the space. Streams are checked once per second.
    pub(super) fn check(
        &mut self,
        hub: &mut WatchHub,
        view: &View,
        now: Monotonic,
        mut unsent_bytes: impl FnMut(StreamKey) -> usize,
    ) {
        let space = FreeSpace::of(view);
        self.most_space.update_peak(space);
        // `Duration::MAX` selects the limit for a stalled download.
        if must_abort(self.most_space, space, Duration::MAX) {
            return hub.release_compacted(&view.kv);
        }
        if now < self.next_check {
            return;
        }
        self.next_check = now + Duration::from_secs(1);
        let stalled_seconds_max = if view.is_cleaning_awaited { 1 } else { WATCH_STALL_SECONDS };
        let before = std::mem::take(&mut self.readers);
        for (stream, sent_messages) in hub.pinning_streams(&view.kv) {
            let position = (sent_messages, unsent_bytes(stream));
            let stalled = before.get(&stream).filter(|reader| reader.position == position);
            let stalled_seconds = stalled.map_or(0, |reader| reader.stalled_seconds + 1);
            if stalled_seconds < stalled_seconds_max {
                self.readers.insert(stream, ReaderProgress { position, stalled_seconds });
            } else {
                hub.release_pin(stream);
            }
        }
    }
}
