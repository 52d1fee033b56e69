//! One watch stream, with its watches by id and its ordered queue.
//!
//! Owns: the ids, the queue, and the watchers that wait for space in it.
//! Takes: messages, in the order in which the client has to get them.
//! Gives: the next message.
//! Always true: the queue never exceeds the limit that applied when the last event was added
//! ([`WatchQueueBudget`]), except for one oversized revision and for responses to the client's own requests. While
//! the stream is congested, no event is queued.
//! Not here: which events match, and when a watcher catches up.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashTable;

use super::message::{EventBatch, MessagePiece, WatchMessage};
use etchd_state::api::status;
use etchd_stdx::limits::fetch::RECORDS_MAX;
use etchd_stdx::limits::watch::{MESSAGE_OVERHEAD_BYTES, QUEUES_PARTS, STALLED_QUEUE_BYTES_PER_WATCH};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;

/// A stream, as the hub stores it.
pub(super) struct WatchStream {
    /// The watchers by watch id. The registry hashes and compares the ids.
    pub ids: HashTable<u32>,
    /// The ids of watches that were cancelled with a compact revision. As in etcd, they stay in use until the
    /// client cancels them.
    pub lost: BTreeSet<i64>,
    /// Where the search for a free id continues.
    pub next_id: i64,
    queue: VecDeque<QueuedMessage>,
    /// True if the stream is in the hub's list of ready streams.
    pub is_ready: bool,
    /// True if all queued messages may be delayed while other streams are served.
    pub may_wait: bool,
    /// The number of pieces already fetched from disk, in the queued batches that had unread pieces.
    pub read_pieces: usize,
    /// True if the stream is in the hub's list of streams whose first message has unread pieces.
    pub is_being_read: bool,
    /// True if the client could not accept the queued messages. Cleared when the queue is empty.
    pub is_stalled: bool,
    /// The number of messages that were taken from the queue.
    pub sent_messages: u64,
    /// The size of everything that is queued, or that sweeps have gathered for this stream, in bytes.
    queued_bytes: usize,
    /// True from when an event did not fit until the queue has drained to `resume_bytes`.
    congested: bool,
    resume_bytes: usize,
    /// The watchers that fell behind because the queue was full.
    pub blocked: Vec<u32>,
    /// The revision pinned against cleaning for the `blocked` watchers, unless the pin was released.
    pub pin: Option<Revision>,
    /// The number of watchers that are behind, including blocked and held ones.
    pub behind: usize,
    /// The number of watchers that are held for lack of permission.
    pub held: usize,
    /// Watchers that start at a revision that did not exist when they were created, by that revision.
    pub future: BTreeSet<(Revision, u32)>,
    /// A progress request that waits until everything up to this revision is delivered.
    pub progress: Option<Revision>,
    /// True if the stream is in the hub's list of streams whose progress response may be sent.
    pub is_progress_due: bool,
    /// Watchers that want periodic progress notifications, with their serial numbers. Some may be gone.
    pub notified: Vec<(u32, u32)>,
    /// The number of watchers in `notified` that still exist.
    pub notified_count: usize,
    /// The position in `notified` that the current tick has reached.
    pub tick_at: usize,
    /// The time between two ticks, including jitter.
    pub tick_period: Duration,
    /// The time of the next tick.
    pub tick_time: Monotonic,
}

/// A queued message in a compact form. `is_last` marks a cancellation after which the stream may have to end
/// (`ending`).
#[derive(Clone)]
pub(super) enum QueuedMessage {
    Events { watch_id: i64, revision: Revision, batch: Arc<EventBatch>, fragment: bool },
    Progress { watch_id: i64, revision: Revision },
    Created { watch_id: i64, revision: Revision },
    Rejected { revision: Revision, reason: Box<str> },
    Canceled { watch_id: i64, revision: Revision },
    Denied { watch_id: i64, revision: Revision, next_revision: Revision, is_last: bool },
    Compacted { watch_id: i64, compact_revision: Revision, is_last: bool },
    End,
}

/// How much the streams of a shard may queue at the moment.
#[derive(Clone, Copy)]
pub(super) struct WatchQueueBudget {
    /// The bytes that one turn may queue on a stream whose client has read everything so far.
    pub open_bytes: usize,
    /// The base byte limit of a stalled stream. Each watch adds to it.
    pub stalled_bytes: usize,
    /// The messages that a stalled stream may hold even above its byte limit, while less than half of `all_bytes`
    /// is used.
    pub stalled_messages: usize,
    /// The remaining and the total byte budget of all streams together.
    pub left_bytes: usize,
    pub all_bytes: usize,
}

impl WatchQueueBudget {
    /// The queue limit in bytes for a stream whose client does not read. It grows with the stream's watches, and also
    /// caps the events queued for lagging watchers.
    pub(crate) fn stalled_limit(&self, stream: &WatchStream) -> usize {
        let more = stream.ids.len().saturating_mul(STALLED_QUEUE_BYTES_PER_WATCH);
        self.stalled_bytes.saturating_add(more).min(self.open_bytes)
    }

    /// The limit in bytes on the messages that a stream's session may hold unsent. It is at least 1.
    pub(crate) fn session_unsent_limit(&self, stream: &WatchStream) -> usize {
        (self.stalled_limit(stream) / 2).max(1)
    }

    /// The queue limit in bytes for events of synced watchers. It is `open_bytes` unless the client has stopped
    /// reading. Then it is the stalled limit, capped by a fraction of the remaining shared budget. A stalled stream
    /// with few messages may exceed that cap while more than half of the shared budget is free.
    pub(crate) fn synced_queue_limit(&self, stream: &WatchStream) -> usize {
        if !stream.is_stalled {
            return self.open_bytes;
        }
        let has_few = stream.queue.len() < self.stalled_messages;
        let spare = if has_few { self.left_bytes.saturating_sub(self.all_bytes / 2) / 2 } else { 0 };
        self.stalled_limit(stream).min(self.left_bytes / QUEUES_PARTS).max(spare)
    }

    /// The queue limit in bytes for events of lagging watchers. Their client has been slow before, so this never
    /// exceeds the limit of a stalled stream.
    pub(crate) fn catch_up_queue_limit(&self, stream: &WatchStream) -> usize {
        self.stalled_limit(stream).min(self.synced_queue_limit(stream))
    }
}

impl WatchStream {
    /// An empty stream whose periodic progress notifications are first due at `tick_time`, and then every
    /// `tick_period`.
    pub(crate) fn new(tick_time: Monotonic, tick_period: Duration) -> WatchStream {
        WatchStream {
            ids: HashTable::new(),
            lost: BTreeSet::new(),
            next_id: 0,
            queue: VecDeque::new(),
            is_ready: false,
            may_wait: false,
            read_pieces: 0,
            is_being_read: false,
            is_stalled: false,
            sent_messages: 0,
            queued_bytes: 0,
            congested: false,
            resume_bytes: 0,
            blocked: Vec::new(),
            pin: None,
            behind: 0,
            held: 0,
            future: BTreeSet::new(),
            progress: None,
            is_progress_due: false,
            notified: Vec::new(),
            notified_count: 0,
            tick_at: 0,
            tick_period,
            tick_time,
        }
    }

    /// True if events of this size may be added: the stream is not congested, and they fit or the queue is empty.
    pub(crate) fn admits(&self, bytes: usize, bytes_max: usize) -> bool {
        !self.congested && (self.queued_bytes == 0 || self.queued_bytes + bytes <= bytes_max)
    }

    /// Records that events of this size did not fit. No more events are accepted until most of the queue has
    /// drained and these events fit. Watchers that fell behind then catch up in large batches.
    pub(crate) fn mark_congested(&mut self, bytes: usize, bytes_max: usize) {
        let resume_bytes = (bytes_max / 8).min(bytes_max.saturating_sub(bytes));
        self.resume_bytes = if self.congested { self.resume_bytes.min(resume_bytes) } else { resume_bytes };
        self.congested = true;
    }

    /// True while events are rejected until the queue has drained.
    pub(crate) fn is_congested(&self) -> bool {
        self.congested
    }

    /// Reserves queue space for events that a catch-up flow has gathered and will queue later.
    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.queued_bytes += bytes;
    }

    /// Undoes [`WatchStream::reserve`].
    pub(crate) fn unreserve(&mut self, bytes: usize) {
        self.queued_bytes -= bytes;
    }

    /// Appends a message, which is deferrable if `may_wait`. Returns true if the caller must add the stream to the
    /// ready list, because its queue was empty or is no longer deferrable.
    #[inline]
    pub(crate) fn push(&mut self, message: QueuedMessage, may_wait: bool) -> bool {
        self.queued_bytes += message.cost();
        self.queue.push_back(message);
        if self.queue.len() > 1 && (may_wait || !self.may_wait) {
            return false;
        }
        self.may_wait = may_wait;
        !std::mem::replace(&mut self.is_ready, true)
    }

    /// Puts a message at the front of the queue, for an injected bug. Returns true if the stream has become ready.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn push_to_front(&mut self, message: QueuedMessage) -> bool {
        self.queued_bytes += message.cost();
        self.queue.push_front(message);
        self.queue.len() == 1 && !std::mem::replace(&mut self.is_ready, true)
    }

    /// True if the first message can't be sent without waiting for the disk.
    #[inline]
    pub(crate) fn front_needs_disk_read(&self) -> bool {
        self.queue.front().is_some_and(|message| message.unread_pieces().len() > self.read_pieces)
    }

    /// The pieces of the first queued messages that have not been read from disk yet, or may not have been.
    pub(crate) fn unread_pieces(&self) -> impl Iterator<Item = &MessagePiece> {
        self.queue.iter().take(RECORDS_MAX).flat_map(QueuedMessage::unread_pieces).skip(self.read_pieces)
    }

    /// Takes the first message, whose pieces must all have been fetched.
    #[inline]
    pub(crate) fn pop(&mut self) -> Option<QueuedMessage> {
        let message = self.queue.pop_front()?;
        self.read_pieces -= message.unread_pieces().len();
        self.queued_bytes -= message.cost();
        self.sent_messages += 1;
        if self.queue.is_empty() {
            self.is_stalled = false;
            self.queue.shrink_to(QUEUE_SLOTS_KEPT);
        }
        Some(message)
    }

    /// Ends the congestion if the queue has drained enough. True if it has ended just now.
    pub(crate) fn end_congestion_if_drained(&mut self) -> bool {
        let ends = self.congested && self.queued_bytes <= self.resume_bytes;
        self.congested &= !ends;
        ends
    }

    /// The number of bytes that the stream holds.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// The bytes that the stream holds, excluding responses to the client's own requests.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn event_bytes(&self) -> usize {
        let responses = self.queue.iter().filter(|queued| queued.events() == 0).map(QueuedMessage::cost);
        self.queued_bytes - responses.sum::<usize>()
    }

    /// The events of the queued messages.
    pub(crate) fn batches_mut(&mut self) -> impl Iterator<Item = &mut Arc<EventBatch>> {
        self.queue.iter_mut().filter_map(|message| match message {
            QueuedMessage::Events { batch, .. } => Some(batch),
            _ => None,
        })
    }

    /// The number of messages in the queue.
    pub(crate) fn queued_messages(&self) -> usize {
        self.queue.len()
    }

    /// The number of events in the queue.
    pub(crate) fn queued_events(&self) -> u64 {
        self.queue.iter().map(QueuedMessage::events).sum()
    }

    /// True if the queue is empty.
    pub(crate) fn is_drained(&self) -> bool {
        self.queue.is_empty()
    }
}

impl QueuedMessage {
    /// All of the message's pieces if any of its records was still on disk when it was built, and none otherwise.
    #[inline]
    fn unread_pieces(&self) -> &[MessagePiece] {
        match self {
            QueuedMessage::Events { batch, .. } if batch.has_unread => &batch.pieces,
            _ => &[],
        }
    }

    /// The number of events in the message.
    pub(crate) fn events(&self) -> u64 {
        match self {
            QueuedMessage::Events { batch, .. } => u64::from(batch.events),
            QueuedMessage::Progress { .. }
            | QueuedMessage::Created { .. }
            | QueuedMessage::Rejected { .. }
            | QueuedMessage::Canceled { .. }
            | QueuedMessage::Denied { .. }
            | QueuedMessage::Compacted { .. }
            | QueuedMessage::End => 0,
        }
    }

    /// The bytes that the message counts against the queue limits.
    pub(crate) fn cost(&self) -> usize {
        MESSAGE_OVERHEAD_BYTES
            + match self {
                QueuedMessage::Events { batch, .. } => batch.bytes,
                QueuedMessage::Rejected { reason, .. } => reason.len(),
                QueuedMessage::Progress { .. }
                | QueuedMessage::Created { .. }
                | QueuedMessage::Canceled { .. }
                | QueuedMessage::Denied { .. }
                | QueuedMessage::Compacted { .. }
                | QueuedMessage::End => 0,
            }
    }

    /// Expands the compact form into a full message.
    pub(crate) fn into_message(self) -> WatchMessage {
        let empty = WatchMessage {
            watch_id: -1,
            revision: 0,
            created: false,
            canceled: false,
            compact_revision: 0,
            cancel_reason: "".into(),
            fragment: false,
            events: None,
            ends_stream: false,
        };
        match self {
            QueuedMessage::Events { watch_id, revision, batch, fragment } => {
                WatchMessage { watch_id, revision, fragment, events: Some(batch), ..empty }
            }
            QueuedMessage::Progress { watch_id, revision } => WatchMessage { watch_id, revision, ..empty },
            QueuedMessage::Created { watch_id, revision } => {
                WatchMessage { watch_id, revision, created: true, ..empty }
            }
            QueuedMessage::Rejected { revision, reason } => {
                let cancel_reason = String::from(reason).into();
                WatchMessage { revision, created: true, canceled: true, cancel_reason, ..empty }
            }
            QueuedMessage::Canceled { watch_id, revision } => {
                WatchMessage { watch_id, revision, canceled: true, ..empty }
            }
            QueuedMessage::Denied { watch_id, revision, next_revision: compact_revision, .. } => {
                let cancel_reason = status::PERMISSION_DENIED.to_string().into();
                WatchMessage { watch_id, revision, canceled: true, compact_revision, cancel_reason, ..empty }
            }
            QueuedMessage::Compacted { watch_id, compact_revision, .. } => {
                WatchMessage { watch_id, canceled: true, compact_revision, ..empty }
            }
            QueuedMessage::End => WatchMessage { ends_stream: true, ..empty },
        }
    }
}

/// The capacity, in slots, that an empty queue keeps.
const QUEUE_SLOTS_KEPT: usize = 16;
