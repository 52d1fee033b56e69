//! The events of one slice, each encoded once, and the lists of events for the watchers.
//!
//! Owns: encoded events and lists until the slice ends. Takes: records with their previous versions.
//! Gives: batches that can be queued.
//! Always true: watchers with the same events share one list and one batch. A list is immutable; extending it
//! creates a new one.
//! Not here: which watcher gets which list.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::message::{EventBatch, MessagePiece, field_bytes, put_event_head, put_prev_head};
use etchd_stdx::limits::http2::COPIED_SHARED_PIECE_BYTES_MAX;
use etchd_stdx::limits::watch::COPIED_BYTES_MAX;
use etchd_stdx::types::Revision;
use etchd_store::mvcc::RecordRef;

/// An event references a record of at least this many bytes instead of copying it.
const RECORD_SHARED_BYTES_MIN: usize = 4 * 1024;

/// The number of a list of events. [`EMPTY`] has no events.
pub(super) type EventListId = u32;

/// The list without events.
pub(super) const EMPTY: EventListId = 0;

/// The events and lists of one slice.
pub(super) struct SliceEvents {
    /// The encoded bytes of all events, without large records.
    text: Vec<u8>,
    parts: Vec<EventPart>,
    events: Vec<EncodedEvent>,
    /// All lists. The first one is the empty list.
    lists: Vec<ListNode>,
    /// The batches of lists that had to be cut into fragments.
    fragments: Vec<(EventListId, Vec<Arc<EventBatch>>)>,
    /// Reused memory for the events of a list in order.
    order: Vec<u32>,
}

enum EventPart {
    Text(Range<usize>),
    Record(RecordRef),
}

struct EncodedEvent {
    revision: Revision,
    parts: Range<usize>,
    bytes: usize,
    /// The list that was last extended with this event, and the resulting list.
    extended: (EventListId, EventListId),
}

struct ListNode {
    base: EventListId,
    event: u32,
    events: u32,
    revisions: u32,
    bytes: usize,
    batch: Option<Arc<EventBatch>>,
}

impl Default for SliceEvents {
    fn default() -> SliceEvents {
        let empty = ListNode { base: EMPTY, event: u32::MAX, events: 0, revisions: 0, bytes: 0, batch: None };
        SliceEvents {
            text: Vec::new(),
            parts: Vec::new(),
            events: Vec::new(),
            lists: vec![empty],
            fragments: Vec::new(),
            order: Vec::new(),
        }
    }
}

impl SliceEvents {
    /// Encodes the watch event for `record`, with `previous` as its `prev_kv`, and returns the event's index.
    pub(crate) fn encode(&mut self, record: &RecordRef, previous: Option<&RecordRef>) -> u32 {
        let first_part = self.parts.len();
        let kv_bytes = record.kv_len();
        let prev_field_bytes = previous.map_or(0, |previous| field_bytes(previous.kv_len()));
        let mut start = self.text.len();
        put_event_head(&mut self.text, record.is_tombstone(), kv_bytes, prev_field_bytes);
        let mut bytes = self.text.len() - start + kv_bytes + prev_field_bytes;
        self.put_record(record, &mut start);
        if let Some(previous) = previous {
            put_prev_head(&mut self.text, previous.kv_len());
            self.put_record(previous, &mut start);
        }
        if start < self.text.len() {
            self.parts.push(EventPart::Text(start..self.text.len()));
        }
        let parts = first_part..self.parts.len();
        debug_assert_eq!(bytes, self.parts[parts.clone()].iter().map(EventPart::len).sum::<usize>());
        bytes = bytes.max(1);
        self.events.push(EncodedEvent { revision: record.main(), parts, bytes, extended: (u32::MAX, EMPTY) });
        self.events.len() as u32 - 1
    }

    /// Copies a small record into `text`, or adds a reference to a record that is large or still on disk. `start` is
    /// the offset of the first byte of `text` that `parts` does not cover yet, and advances after a reference.
    fn put_record(&mut self, record: &RecordRef, start: &mut usize) {
        let bytes = record.kv_len();
        let saves_memory = self.text.len() > COPIED_BYTES_MAX && bytes > COPIED_SHARED_PIECE_BYTES_MAX;
        if bytes < RECORD_SHARED_BYTES_MIN && !saves_memory && !record.is_unread() {
            self.text.extend_from_slice(record.kv_bytes());
            return;
        }
        self.parts.push(EventPart::Text(*start..self.text.len()));
        self.parts.push(EventPart::Record(record.clone()));
        *start = self.text.len();
    }

    /// Returns the list `base` with `event` appended.
    pub(crate) fn extend(&mut self, base: EventListId, event: u32) -> EventListId {
        let of_event = &mut self.events[event as usize];
        if of_event.extended.0 == base {
            return of_event.extended.1;
        }
        let list = self.lists.len() as EventListId;
        of_event.extended = (base, list);
        let (revision, bytes) = (of_event.revision, of_event.bytes);
        let before = &self.lists[base as usize];
        let same_revision = base != EMPTY && self.events[before.event as usize].revision == revision;
        let node = ListNode {
            base,
            event,
            events: before.events + 1,
            revisions: before.revisions + u32::from(!same_revision),
            bytes: before.bytes + bytes,
            batch: None,
        };
        self.lists.push(node);
        list
    }

    /// The length of a list's encoded events in bytes.
    pub(crate) fn bytes(&self, list: EventListId) -> usize {
        self.lists[list as usize].bytes
    }

    /// The number of different revisions in a list.
    pub(crate) fn revisions(&self, list: EventListId) -> usize {
        self.lists[list as usize].revisions as usize
    }

    /// The number of events in a list.
    pub(crate) fn count(&self, list: EventListId) -> usize {
        self.lists[list as usize].events as usize
    }

    /// The approximate extra memory needed to send all events once: a copy of the text, and pieces for the large
    /// records.
    pub(crate) fn bytes_to_send(&self) -> usize {
        const PIECES_BYTES: usize = 200;
        self.text.len() + (self.parts.len() - self.events.len()) * PIECES_BYTES
    }

    /// The list's events as one encoded batch, which is built once and then shared.
    pub(crate) fn batch(&mut self, list: EventListId) -> Arc<EventBatch> {
        if let Some(batch) = &self.lists[list as usize].batch {
            return batch.clone();
        }
        let order = self.take_event_numbers(list);
        let batch = Arc::new(self.build(&order));
        self.order = order;
        self.lists[list as usize].batch = Some(batch.clone());
        batch
    }

    /// The list as several batches below `bytes_max`, cut between events. A single event may be larger.
    pub(crate) fn fragments(&mut self, list: EventListId, bytes_max: usize) -> &[Arc<EventBatch>] {
        if let Some(at) = self.fragments.iter().position(|(of, _)| *of == list) {
            return &self.fragments[at].1;
        }
        let order = self.take_event_numbers(list);
        let (mut batches, mut first, mut bytes) = (Vec::new(), 0, 0);
        for (at, &event) in order.iter().enumerate() {
            let more = self.events[event as usize].bytes;
            if at > first && bytes + more >= bytes_max {
                batches.push(Arc::new(self.build(&order[first..at])));
                first = at;
                bytes = 0;
            }
            bytes += more;
        }
        batches.push(Arc::new(self.build(&order[first..])));
        self.order = order;
        self.fragments.push((list, batches));
        &self.fragments.last().expect("just pushed").1
    }

    /// Removes everything, and keeps as much memory as one slice usually needs.
    pub(crate) fn clear(&mut self) {
        self.text.clear();
        self.parts.clear();
        self.events.clear();
        self.lists.truncate(1);
        self.fragments.clear();
        self.text.shrink_to(TEXT_KEPT_BYTES);
        self.parts.shrink_to(EVENTS_KEPT);
        self.events.shrink_to(EVENTS_KEPT);
        self.lists.shrink_to(EVENTS_KEPT);
        self.order.shrink_to(EVENTS_KEPT);
    }

    /// The event numbers of a list, oldest first. This takes the reusable buffer `self.order`, which the caller
    /// puts back.
    fn take_event_numbers(&mut self, list: EventListId) -> Vec<u32> {
        let mut order = std::mem::take(&mut self.order);
        order.clear();
        let mut at = list;
        while at != EMPTY {
            let node = &self.lists[at as usize];
            order.push(node.event);
            at = node.base;
        }
        order.reverse();
        order
    }

    /// Concatenates these events into a batch. Text is copied, and large or unread records stay references.
    fn build(&self, order: &[u32]) -> EventBatch {
        let parts = order.iter().flat_map(|&event| &self.parts[self.events[event as usize].parts.clone()]);
        let (mut pieces, mut text, mut bytes) = (Vec::with_capacity(1), Vec::new(), 0);
        let mut has_unread = false;
        for part in parts {
            bytes += part.len();
            match part {
                EventPart::Text(range) => text.extend_from_slice(&self.text[range.clone()]),
                EventPart::Record(record) => {
                    pieces.push(MessagePiece::Bytes(Bytes::from(std::mem::take(&mut text))));
                    pieces.push(MessagePiece::Record(record.clone()));
                    has_unread |= record.is_unread();
                }
            }
        }
        if !text.is_empty() {
            pieces.push(MessagePiece::Bytes(Bytes::from(text)));
        }
        EventBatch { events: order.len() as u32, bytes, has_unread, pieces: pieces.into() }
    }
}

impl EventPart {
    fn len(&self) -> usize {
        match self {
            EventPart::Text(range) => range.len(),
            EventPart::Record(record) => record.kv_len(),
        }
    }
}

/// The amount of memory that is kept for the next slice.
const TEXT_KEPT_BYTES: usize = 256 * 1024;
const EVENTS_KEPT: usize = 4_096;
