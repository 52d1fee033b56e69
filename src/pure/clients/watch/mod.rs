//! The watch streams of a shard and their events.
//!
//! Owns: the shard's watchers, their index, and the ordered queue of each of its watch streams.
//! Takes: client requests, published views, and the time. Gives: messages, one stream at a time.
//! Always true: a watcher gets every matching event from its start revision on, exactly once and in ascending
//! order. All events of a revision are sent in one response, or in fragments if the client allows them. `created`
//! is first, and nothing follows `canceled`. Neither a progress notification nor the header of a complete response
//! covers an event that is sent later. A stream whose client does not read queues at most its limit plus one
//! revision. A compaction cancels only a watcher that is behind and has lost its pin (`history`). The hub ends a
//! stream only when no permitted watch is left on it.
//! Not here: connections and their flow control, authorization, and the revision log itself.
//!
//! The revision log is the queue between the sequencer and the shard. [`WatchHub::pump`] reads it up to the
//! published view and delivers each event to the streams. A watcher that gets events as they happen is *synced*, as
//! in etcd. A watcher whose stream is full, or that starts in the past, is *behind* (etcd: unsynced). Sweeps over
//! older revisions serve it until it is synced again.

mod denied;
mod eager;
mod ending;
mod event;
mod flow;
mod history;
mod hub;
pub mod index;
mod message;
mod pages;
mod pause;
mod registry;
mod stream;
#[cfg(test)]
mod tests;
mod unread;

use std::time::Duration;

use bytes::Bytes;

pub use denied::HeldWatch;
pub use hub::{ReadyStream, WatchCounts, WatchHub};
pub use message::{EventBatch, HeaderIds, MessagePiece, WatchEncoder, WatchMessage};

use etchd_stdx::limits;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::types::Revision;

/// A send takes 10 to 30 µs in the kernel, so this many sends keep a turn below a millisecond.
const SENDS_PER_TURN: usize = 32;
/// The most revisions that a watcher may lag and still be served by the near sweep, where it never waits for a
/// watcher that is far behind.
const NEAR_REVISIONS: i64 = 2_000;
/// Reading this many records takes about as long as seeking to the first of them in a segment.
const TURN_RECORDS: usize = 1_024;

/// Identifies a watch stream of a hub. Lookups fail once the stream is closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamKey(pub(super) SlabKey);

impl StreamKey {
    /// The key as a single number, for the caller's tables.
    pub fn to_u64(self) -> u64 {
        self.0.to_u64()
    }
}

/// The content of a `WatchCreateRequest`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchCreate {
    /// The first key. Empty means the smallest key, `\0`.
    pub key: Bytes,
    /// The end of the interval. Empty means a single key, and `\0` means all keys from `key` on.
    pub range_end: Bytes,
    /// The first revision to report. 0 means the next one.
    pub start_revision: Revision,
    /// The id that the client has chosen. With 0 the hub chooses one.
    pub watch_id: i64,
    /// True to leave out puts (the filter NOPUT).
    pub no_put: bool,
    /// True to leave out deletes (the filter NODELETE).
    pub no_delete: bool,
    /// True if events include the previous version of the key.
    pub prev_kv: bool,
    /// True if the client wants periodic progress notifications.
    pub progress_notify: bool,
    /// True if large responses may come in fragments.
    pub fragment: bool,
}

/// The configuration of a hub.
#[derive(Clone, Debug)]
pub struct HubConfig {
    /// The seed for private hashes and for the shape of the index.
    pub seed: u64,
    /// The interval between periodic progress notifications, before jitter.
    pub progress_interval: Duration,
    /// True if a stream gets extra notifications for a short time after a progress request
    /// (`--watch-progress-eager`).
    pub has_eager_progress: bool,
    /// The number of connections that get events in one turn of a mostly idle shard. The events of a revision with
    /// more watchers than this have lower priority than others.
    pub sends_per_turn: usize,
    /// How many revisions before the newest one the near sweep covers.
    pub near_revisions: i64,
    /// The minimum number of records per turn for watchers that resume after their stream was full.
    pub turn_records: usize,
    /// The pause after a pass over the history, per record read.
    pub pause_per_record: Duration,
    /// The size in bytes at which a response is fragmented, if the client allows it.
    pub fragment_bytes: usize,
    /// The bytes of events that one turn may queue on a stream whose client has kept up. Beyond this, watchers
    /// fall behind.
    pub queue_bytes_max: usize,
    /// The bytes of events that may be queued on a stream whose client does not read. Each watch on the stream
    /// raises this limit.
    pub stalled_queue_bytes: usize,
    /// The number of messages that a stalled stream may queue regardless of their size, while the shared budget of
    /// all streams has ample space.
    pub stalled_messages: usize,
    /// The bytes of events that may be queued on all streams together.
    pub queues_bytes_max: usize,
    /// The maximum number of watches on one stream.
    pub watches_per_stream_max: usize,
    /// The maximum number of watches on the member.
    pub watches_max: usize,
    /// The bug that a test injects.
    #[cfg(any(test, feature = "testing"))]
    pub injected_bug: Option<WatchBug>,
}

impl HubConfig {
    /// The limits of `limits::watch`, with the values of `--max-request-bytes` and
    /// `--watch-progress-notify-interval`. An interval below the minimum is raised to it.
    pub fn new(seed: u64, max_request_bytes: usize, progress_interval: Duration) -> HubConfig {
        let interval_min = Duration::from_millis(limits::watch::PROGRESS_INTERVAL_MILLIS_MIN);
        HubConfig {
            seed,
            progress_interval: progress_interval.max(interval_min),
            has_eager_progress: true,
            sends_per_turn: SENDS_PER_TURN,
            near_revisions: NEAR_REVISIONS,
            turn_records: TURN_RECORDS,
            pause_per_record: pause::PER_RECORD,
            fragment_bytes: max_request_bytes + limits::request::ENVELOPE_BYTES,
            queue_bytes_max: limits::watch::STREAM_QUEUE_BYTES_MAX,
            stalled_queue_bytes: limits::watch::STALLED_QUEUE_BYTES,
            stalled_messages: limits::watch::STALLED_QUEUE_MESSAGES,
            queues_bytes_max: limits::watch::QUEUES_BYTES_MAX,
            watches_per_stream_max: limits::watch::WATCHES_PER_STREAM_MAX,
            watches_max: limits::watch::WATCHES_MAX,
            #[cfg(any(test, feature = "testing"))]
            injected_bug: None,
        }
    }
}

/// Bugs that tests inject to check that the checkers find them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(dead_code, reason = "only tests choose one")]
pub enum WatchBug {
    /// M8: a progress notification overtakes events.
    Overtake,
    /// M10: an event is delivered again after a watcher was behind.
    Twice,
    /// M11: the events of one revision come in several responses.
    Split,
    /// M9: the deletes of the compact revision are missing.
    Drop,
    /// M23: a watcher whose stream is full loses the event.
    Swallow,
    /// M59: an eager progress notification names a revision that was not delivered yet.
    Hasty,
    /// M63: the header of a catch-up response covers a revision that was not delivered yet.
    HeaderAhead,
    /// M64: the stream stays open after losing its last watch to a cancellation that etcd would not have issued.
    SilentCancel,
    /// M73: such a cancellation ends the stream although it has other watches.
    EndsSiblings,
    /// M74: a watcher that is behind pins no revision.
    Unpinned,
    /// M75: a held watcher resumes at the newest revision.
    SkipsHeld,
    /// M76: synced watchers skip the revisions that a snapshot has compacted.
    SkipsGap,
}
