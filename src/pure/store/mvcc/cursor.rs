//! A cursor that reads records in revision order.

use std::sync::{Arc, Weak};

use crate::revfile::HEADER_BYTES;
use etchd_stdx::append::AppendBuf;
use etchd_stdx::limits::fetch::{BYTES_MAX, BYTES_PER_UNIT};
use etchd_stdx::types::Revision;
use etchd_stdx::work::{SliceStep, WorkBudget};

use super::RecordAddress;
use super::records::{self, RecordRef};
use super::segments::{HistoryPosition, Segment, SegmentTable};

/// A position in the log of revisions.
#[derive(Clone, Debug, Default)]
pub struct LogCursor {
    after: HistoryPosition,
    hint: Option<OffsetHint>,
}

/// The offset of the record after `after`, or of an earlier one. The hint is a weak reference, valid as long as
/// the segment is alive.
#[derive(Clone, Debug)]
struct OffsetHint {
    buffer: Weak<AppendBuf>,
    number: u32,
    offset: usize,
    /// True if the cursor was moved forward since, perhaps into another segment.
    has_jumped: bool,
    required: RequiredOffset,
}

impl LogCursor {
    /// A cursor whose next record is the first with `main >= revision`.
    pub fn at(revision: Revision) -> LogCursor {
        LogCursor { after: HistoryPosition { main: revision.saturating_sub(1), sub: i64::MAX }, hint: None }
    }

    /// True if the next record may be below the revision.
    pub fn is_below(&self, revision: Revision) -> bool {
        self.after.main < revision
    }

    /// Moves forward or back to the first record with `main >= revision`. Moving forward keeps the hint, so
    /// that many short walks along the log cost no more than one long walk.
    pub fn seek(&mut self, revision: Revision) {
        let target = LogCursor::at(revision);
        if target.after < self.after {
            *self = target;
        } else {
            self.hint.iter_mut().for_each(|hint| hint.has_jumped |= target.after > self.after);
            self.after = target.after;
        }
    }

    /// Returns the next record with its address and moves past it; `Done(None)` if there is none up to `revision`.
    /// `end` is the position of the table's last record. Returns `More` only if a record must be fetched from disk,
    /// or a search through a file has spent the work budget.
    #[inline]
    pub(super) fn next(
        &mut self,
        table: &SegmentTable,
        end: HistoryPosition,
        revision: Revision,
        work: &mut WorkBudget,
    ) -> SliceStep<Option<(RecordAddress, RecordRef)>> {
        if self.after >= end {
            return SliceStep::Done(None);
        }
        loop {
            let Some(buffer) = self.buffer(table) else { return SliceStep::Done(None) };
            let hint = self.hint.as_mut().expect("the buffer is that of the hint");
            let is_in_file = buffer.is_in_file();
            if !is_in_file {
                hint.offset = offset_after(&buffer, hint.offset, self.after);
                if hint.offset == buffer.len() {
                    continue;
                }
            }
            let SliceStep::Done(record) = hint.required.read(buffer, hint.offset, work) else {
                return SliceStep::More;
            };
            let (position, length) = (record.position(), record.stored_bytes());
            if position.main > revision && position > self.after {
                return SliceStep::Done(None);
            }
            let addr = RecordAddress::new(hint.number, hint.offset, length);
            hint.offset += length;
            if position > self.after {
                self.after = position;
                return SliceStep::Done(Some((addr, record)));
            }
            work.charge(1);
            if work.is_spent() {
                return SliceStep::More;
            }
        }
    }

    /// Like [`LogCursor::next`], but leaves the record in `slot`. The slot must be empty or hold this cursor's
    /// last record. Reusing it avoids the segment's reference count, which costs more than most steps of a walk.
    #[inline]
    pub(super) fn next_into<'a>(
        &mut self,
        slot: &'a mut Option<RecordRef>,
        (table, end): (&SegmentTable, HistoryPosition),
        revision: Revision,
        work: &mut WorkBudget,
    ) -> SliceStep<Option<(RecordAddress, &'a RecordRef)>> {
        let addr = if let Some(record) = slot
            && let Some(hint) = &mut self.hint
            && self.after < end
            && let Some(position) = record.advance(revision)
        {
            let addr = RecordAddress::new(hint.number, hint.offset, record.stored_bytes());
            (self.after, hint.offset) = (position, hint.offset + record.stored_bytes());
            addr
        } else {
            let SliceStep::Done(next) = self.next(table, end, revision, work) else { return SliceStep::More };
            let Some((addr, record)) = next else { return SliceStep::Done(None) };
            *slot = Some(record);
            addr
        };
        SliceStep::Done(slot.as_ref().map(|record| (addr, record)))
    }

    /// The segment and offset of the cursor's next record. `None` if no segment is left, or the segment has been
    /// evicted to its file.
    pub(super) fn position_in_memory(mut self, table: &SegmentTable) -> Option<(Arc<AppendBuf>, usize)> {
        let buffer = self.buffer(table).filter(|buffer| !buffer.is_in_file())?;
        let offset = offset_after(&buffer, self.hint?.offset, self.after);
        Some((buffer, offset))
    }

    /// The segment in which to continue reading, at `self.hint.offset`. It is looked up if the hint is stale or
    /// used up. `None` at the end of the log.
    #[inline]
    fn buffer(&mut self, table: &SegmentTable) -> Option<Arc<AppendBuf>> {
        let hinted = self.hint.as_ref().and_then(|hint| Some((hint.buffer.upgrade()?, hint)));
        match hinted {
            Some((buffer, hint)) if hint.offset < buffer.len() && !hint.has_jumped => Some(buffer),
            hinted => self.find_segment(table, hinted.map(|(buffer, _)| buffer)),
        }
    }

    /// Looks up the segment to read next, and points the hint at it. That is the segment that contains
    /// `self.after`, or its successor if it was read to its end. `hinted` is the current hint's segment, whose
    /// offset is kept if it is chosen again.
    fn find_segment(
        &mut self,
        table: &SegmentTable,
        hinted: Option<Arc<AppendBuf>>,
    ) -> Option<Arc<AppendBuf>> {
        let after = self.after;
        if let Some((_, segment)) = table.last_while(|first| *first <= after) {
            let is_hinted = hinted.is_some_and(|hinted| Arc::ptr_eq(&hinted, &segment.buffer));
            let hint = match &mut self.hint {
                Some(hint) if is_hinted => hint,
                _ => return Some(self.set_hint(segment)),
            };
            hint.has_jumped = false;
            hint.required = RequiredOffset::default();
            if hint.offset < segment.buffer.len() {
                return Some(Arc::clone(&segment.buffer));
            }
        }
        let (_, segment) = table.iter_from(|first| *first <= after).next()?;
        Some(self.set_hint(segment))
    }

    /// Points the cursor's cached position at the first record of `segment`, and returns the segment's buffer.
    fn set_hint(&mut self, segment: &Segment) -> Arc<AppendBuf> {
        let (buffer, required) = (Arc::downgrade(&segment.buffer), RequiredOffset::default());
        self.hint = Some(OffsetHint {
            buffer,
            number: segment.number,
            offset: HEADER_BYTES,
            has_jumped: false,
            required,
        });
        Arc::clone(&segment.buffer)
    }
}

/// The offset of the first record after a position, searching from `begin`, or the end of the segment. This is a
/// linear scan of record headers, but is needed only for a cursor that starts or jumps, or whose segment was
/// cleaned away.
#[inline]
fn offset_after(buffer: &AppendBuf, begin: usize, after: HistoryPosition) -> usize {
    let (mut offset, bytes) = (begin, buffer.bytes());
    while offset < bytes.len() {
        let (position, length) = records::peek(&bytes[offset..]);
        if position > after {
            break;
        }
        offset += length;
    }
    offset
}

/// The offset up to which a sequential reader has passed a segment to `WorkBudget::require`.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RequiredOffset(usize);

impl RequiredOffset {
    /// Reads the record at `offset`. Returns `More` if it must first be fetched from disk.
    #[inline]
    pub(crate) fn read(
        &mut self,
        buffer: Arc<AppendBuf>,
        offset: usize,
        work: &mut WorkBudget,
    ) -> SliceStep<RecordRef> {
        if buffer.is_in_file() && !self.require_record(&buffer, offset, work) {
            return SliceStep::More;
        }
        SliceStep::Done(RecordRef::open(buffer, offset))
    }

    /// Checks that the record at `offset` and some read-ahead can be read without blocking, unless an earlier call
    /// covered them. Returns false if they must first be fetched from disk, which `work` then records.
    fn require_record(&mut self, buffer: &Arc<AppendBuf>, offset: usize, work: &mut WorkBudget) -> bool {
        let mut require = |bytes: usize| {
            let from = self.0.max(offset);
            if buffer.len().min(offset + bytes) > self.0 {
                self.0 = buffer.len().min((offset + bytes).max(from + BYTES_MAX));
                work.require(buffer, from..self.0);
            }
            !work.must_fetch()
        };
        // The length is in the header.
        let length = || records::peek(&buffer.bytes()[offset..]).1;
        let is_covered = require(records::HEADER_BYTES) && require(length());
        if is_covered {
            work.charge((length() / BYTES_PER_UNIT) as u32);
        }
        is_covered
    }
}
