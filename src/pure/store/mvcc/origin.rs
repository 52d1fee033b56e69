//! The files from which cleaning has copied the records of a segment, until the segment has a file of its
//! own.
//!
//! A checkpoint on a full disk names these files instead of the segment. It then equals the checkpoint that would
//! have been written without the rewrite.
//!
//! Always true: a record of an original is marked as dead unless its copy is in the segment and alive.

use std::sync::Arc;

use crate::revfile::DeadRecords;

/// A segment that cleaning has replaced.
#[derive(Clone, Debug)]
pub struct OriginalSegment {
    /// The number of its file.
    pub file: u64,
    /// The size of that file in bytes.
    pub bytes: u64,
    /// Marks the records in it that are dead.
    pub dead: Option<Arc<DeadRecords>>,
}

/// Records that are contiguous both in an original and in the copy.
#[derive(Clone, Copy)]
struct CopiedRun {
    /// The offsets of the first one.
    in_copy: u32,
    in_original: u32,
    /// The index in [`SegmentOrigin::originals`].
    original: u32,
}

/// Where each record of a segment was copied from. Only segments created by cleaning have originals.
#[derive(Clone, Default)]
pub(super) struct SegmentOrigin {
    /// In revision order.
    pub originals: Vec<OriginalSegment>,
    runs: Vec<CopiedRun>,
}

impl SegmentOrigin {
    /// Records that the next copied record, at offset `in_copy`, came from offset `in_original` of `original`.
    /// Calls must be in offset order.
    pub(crate) fn add(&mut self, in_copy: usize, original: &OriginalSegment, in_original: usize) {
        if self.originals.last().is_none_or(|last| last.file != original.file) {
            self.originals.push(original.clone());
        }
        let place = self.originals.len() - 1;
        if self.runs.last().is_none_or(|last| last.source_of(in_copy) != (place, in_original)) {
            let small = |number: usize| u32::try_from(number).expect("addresses have offsets of 32 bits");
            self.runs.push(CopiedRun {
                in_copy: small(in_copy),
                in_original: small(in_original),
                original: small(place),
            });
        }
    }

    /// The original of the record at this offset of the copy, and the record's offset there.
    pub(crate) fn find(&self, in_copy: usize) -> Option<(&OriginalSegment, usize)> {
        self.locate(in_copy).map(|(place, offset)| (&self.originals[place], offset))
    }

    /// Marks the original of the record at this offset of the copy as dead.
    pub(crate) fn mark_dead(&mut self, in_copy: usize) {
        if let Some((place, offset)) = self.locate(in_copy) {
            Arc::make_mut(self.originals[place].dead.get_or_insert_default()).mark(offset);
        }
    }

    /// For the record at offset `in_copy`, the index of its source in `originals` and its offset there.
    fn locate(&self, in_copy: usize) -> Option<(usize, usize)> {
        let after = self.runs.partition_point(|run| run.in_copy as usize <= in_copy);
        Some(self.runs[after.checked_sub(1)?].source_of(in_copy))
    }
}

impl CopiedRun {
    /// Maps the offset `in_copy` to (index of the source segment, offset there), assuming that the run extends that
    /// far.
    fn source_of(self, in_copy: usize) -> (usize, usize) {
        (self.original as usize, self.in_original as usize + (in_copy - self.in_copy as usize))
    }
}
