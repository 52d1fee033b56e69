//! Reclaims memory after a compaction, a slice at a time.
//!
//! Owns: the progress of cleaning.
//! Always true: cleaning touches nothing that a read at or above the oldest pinned revision needs, and no
//! record at or above that revision dies. Each dead record is counted once. A check and the removal that it
//! allows happen in the same slice.
//! Not here: which reads pin a revision, and when garbage is freed (`holds`).
//!
//! All views share the version lists. Holding a view therefore keeps memory, but not the versions that a read
//! at an old revision needs. A read that takes more than one turn pins its revision, and cleaning keeps
//! every version that a read at or above the oldest pinned revision can see. A compaction is cleaned only
//! after every shard has seen a view that includes it, because until then a shard may still begin a read
//! below the compact revision.
//!
//! A pass cleans from the revision P, where the previous pass ended, up to F. A record is dead if it is below F
//! and is a tombstone or has a successor at or below F. The pass visits every record from P to F once. A record
//! that was kept below P can die only through a successor, and is found at the end of its key's list.
//! After a pass, sealed segments that are mostly dead are rewritten together with their neighbours.

use std::sync::Arc;

use foldhash::fast::FixedState;
use hashbrown::HashSet;

use crate::revfile::HEADER_BYTES;
use etchd_stdx::append::BufAppender;
use etchd_stdx::types::Revision;
use etchd_stdx::work::{SliceStep, WorkBudget};

use super::cursor::{LogCursor, RequiredOffset};
use super::origin::SegmentOrigin;
use super::records::RecordRef;
use super::segments::{HistoryPosition, Segment};
use super::store::Store;
use super::versions::{ChunkChain, EntryRef, UnlinkedMemory};
use super::{KeyVersion, RecordAddress};

/// The most segments merged in one rewrite. The last step replaces all of them within a turn.
const SEGMENTS_JOINED_MAX: usize = 64;
/// Percentage of dead bytes above which a sealed segment is rewritten.
const SEGMENT_DEAD_PERCENT: u64 = 50;

/// The progress of cleaning, and the work in progress.
#[derive(Default)]
pub(super) struct Cleaner {
    /// The revision up to which the last complete pass has cleaned.
    cleaned: Revision,
    pass: Option<CleaningPass>,
    /// Where the scan for sparse segments resumes.
    scan: Option<CleaningScan>,
    rewrite: Option<SegmentRewrite>,
    /// Chains that were cut off version lists and still have to be freed, piece by piece.
    detached: Vec<ChunkChain>,
    /// The largest segment copy that fits in memory, in bytes, if that is known.
    copy_bytes_max: Option<u64>,
    /// True if a forced scan has skipped a segment because of `copy_bytes_max`.
    has_skipped: bool,
}

struct CleaningPass {
    up_to: Revision,
    cursor: LogCursor,
    /// The number of records from the cursor on whose keys have been prefetched.
    ahead: usize,
    /// Keys whose lists were cut in this pass and have so many newer versions that traversing them again would
    /// cost too much.
    long: HashSet<EntryRef, FixedState>,
    /// The bytes of keys and versions that this pass has freed.
    freed_bytes: u64,
}

/// A list is long if a cut has to traverse at least this many chunks.
const LONG_CHUNKS: u32 = 8;

#[derive(Clone, Copy)]
struct CleaningScan {
    from: HistoryPosition,
    forced: bool,
}

/// Neighbouring segments that are being copied into one.
struct SegmentRewrite {
    inputs: Vec<(HistoryPosition, Segment)>,
    /// The next record to copy: the index of its segment in `inputs`, and its offset there.
    input: usize,
    offset: usize,
    required: RequiredOffset,
    output: BufAppender,
    /// The position of the output's first record, and the number of the output's segment.
    first: Option<(HistoryPosition, u32)>,
    /// The number of the output's file.
    file: u64,
    /// The source files of the output's records. It is `None` if one of them may be corrupt.
    origin: Option<SegmentOrigin>,
    /// Where the scan resumes afterwards.
    scan: CleaningScan,
}

impl Cleaner {
    /// Continues at the revision up to which a checkpoint was cleaned.
    pub(crate) fn resume(&mut self, cleaned: Revision, compact_revision: Revision) {
        self.cleaned = cleaned;
        // A checkpoint does not record whether the scan after the pass had finished, so it is repeated. A pass
        // that is still due starts its own scan.
        self.scan = (cleaned == compact_revision)
            .then_some(CleaningScan { from: HistoryPosition::default(), forced: false });
    }

    /// The revision up to which the last complete pass has cleaned.
    pub(crate) fn cleaned(&self) -> Revision {
        self.cleaned
    }

    /// Forgets which files the rewrite in progress copies from, so that no checkpoint lists them in place of its
    /// output. Called when a file is corrupt.
    pub(crate) fn forget_rewrite_origin(&mut self) {
        self.rewrite.iter_mut().for_each(|rewrite| rewrite.origin = None);
    }

    /// Takes the chains of version chunks that cleaning has unlinked but not yet freed.
    pub(crate) fn take_detached(&mut self) -> Vec<ChunkChain> {
        std::mem::take(&mut self.detached)
    }
}

impl Store {
    /// Makes cleaning skip any rewrite that would copy more than `bytes` into memory.
    pub fn set_copy_bytes_max(&mut self, bytes: u64) {
        self.cleaner.copy_bytes_max = Some(bytes);
    }

    /// The bytes of keys and versions that an unfinished pass has freed. Their records may not be marked as dead
    /// yet, so a restart from a checkpoint taken now would need that memory again.
    pub fn bytes_freed_in_pass(&self) -> u64 {
        self.cleaner.pass.as_ref().map_or(0, |pass| pass.freed_bytes)
    }

    /// Subtracts freed bytes from the store's memory count, and adds them to the current pass's total. It frees
    /// nothing itself.
    pub(super) fn count_freed_key_bytes(&mut self, bytes: u64) {
        self.footprint.key_bytes -= bytes;
        self.cleaner.pass.iter_mut().for_each(|pass| pass.freed_bytes += bytes);
    }

    /// The final size of the segment copy in progress, or 0.
    pub fn copy_bytes(&self) -> u64 {
        self.cleaner.rewrite.as_ref().map_or(0, |rewrite| rewrite.output.buffer().capacity() as u64)
    }

    /// Does a slice of cleaning: reclaims what compactions at or below `up_to` have made unnecessary, and
    /// joins sparse segments. Reads at or above `up_to` lose nothing. If `forced` is set, every segment with
    /// a dead byte is rewritten.
    pub fn clean(&mut self, up_to: Revision, forced: bool, work: &mut WorkBudget) -> SliceStep<()> {
        let target = up_to.min(self.compact_revision);
        loop {
            if work.is_spent() {
                return SliceStep::More;
            }
            if let Some(chain) = self.cleaner.detached.last_mut() {
                work.charge(1);
                match chain.split_off_piece() {
                    Some(piece) => {
                        self.count_freed_key_bytes(piece.bytes());
                        self.holds.discard(UnlinkedMemory::Chunks { _chain: piece });
                    }
                    None => drop(self.cleaner.detached.pop()),
                }
            } else if self.cleaner.pass.is_some() {
                self.step_pass(work);
            } else if self.cleaner.rewrite.is_some() {
                self.step_rewrite(work);
            } else if let Some(scan) = self.cleaner.scan {
                self.step_scan(scan, work);
            } else if target > self.cleaner.cleaned {
                let cursor = LogCursor::at(self.cleaner.cleaned);
                self.cleaner.pass = Some(CleaningPass {
                    up_to: target,
                    cursor,
                    ahead: 0,
                    long: HashSet::default(),
                    freed_bytes: 0,
                });
            } else if !std::mem::take(&mut self.cleaner.has_skipped)
                && forced
                && self.log.bytes().retained < self.log.bytes().total
            {
                // A forced scan that skipped a segment is not repeated at once, because that would never end.
                self.log.seal_if_dead();
                self.cleaner.scan = Some(CleaningScan { from: HistoryPosition::default(), forced: true });
            } else {
                return SliceStep::Done(());
            }
        }
    }

    /// Visits the next record of the cleaning pass, and marks it as dead if no read needs it. After the last
    /// record, ends the pass and starts the scan for mostly dead segments.
    fn step_pass(&mut self, work: &mut WorkBudget) {
        work.charge(1);
        let pass = self.cleaner.pass.as_ref().expect("the caller looked");
        let ahead =
            if pass.ahead > 0 { pass.ahead } else { self.prefetch_record_keys(&pass.cursor, pass.up_to) };
        let pass = self.cleaner.pass.as_mut().expect("the caller looked");
        pass.ahead = ahead.saturating_sub(1);
        let up_to = pass.up_to;
        let SliceStep::Done(next) = pass.cursor.next(&self.log.table, self.log.end, up_to, work) else {
            return;
        };
        let Some((addr, record)) = next else {
            self.cleaner.pass = None;
            self.cleaner.cleaned = up_to;
            self.cleaner.scan = Some(CleaningScan { from: HistoryPosition::default(), forced: false });
            return;
        };
        // The record may have been marked as dead by a pass that a restart interrupted.
        if !self.log.is_dead(addr) && self.prune_versions_and_check_dead(&record, addr, up_to, work) {
            self.log.mark_dead(addr, record.stored_bytes());
        }
    }

    /// Drops the versions of the record's key that no read at or above `up_to` needs, and returns true if the
    /// record is dead. That may also mark an older record as dead, and remove the key. A long version list is cut
    /// only once per pass.
    fn prune_versions_and_check_dead(
        &mut self,
        record: &RecordRef,
        addr: RecordAddress,
        up_to: Revision,
        work: &mut WorkBudget,
    ) -> bool {
        let below = record.main() < up_to;
        let Some(entry) = self.keys.find(record.key()) else { return below };
        let pass = self.cleaner.pass.as_mut().expect("records are looked at in a pass");
        if !pass.long.contains(&entry) {
            let cut =
                entry.entry().cut(up_to, self.cleaner.cleaned, &mut self.cleaner.detached, self.keys.pool());
            work.charge(cut.chunks / 8);
            self.footprint.add_key_bytes(cut.allocated);
            if cut.kept && cut.chunks >= LONG_CHUNKS {
                pass.long.insert(entry);
            }
            if let Some(KeyVersion { addr, .. }) = cut.dead {
                let length = self.log.record(addr).stored_bytes();
                self.log.mark_dead(addr, length);
            }
            if !cut.kept {
                self.remove_entry(entry);
                return below;
            }
        }
        let oldest = entry.entry().oldest();
        // The addresses differ if a later change of the same transaction took the slot.
        below && (oldest.main > record.main() || (oldest.main == record.main() && oldest.addr != addr))
    }

    /// Checks the next segments, and begins to rewrite them if that saves enough memory.
    fn step_scan(&mut self, scan: CleaningScan, work: &mut WorkBudget) {
        work.charge(1);
        let (inputs, next) = self.next_rewrite_inputs(scan, work);
        self.cleaner.scan = next.map(|from| CleaningScan { from, ..scan });
        let Some(from) = next.or(inputs.last().map(|(first, _)| *first)) else { return };
        let retained: u64 = inputs.iter().map(|(_, s)| s.record_bytes() - self.log.dead_bytes_of(s)).sum();
        let sparse = inputs.iter().any(|(_, s)| self.is_sparse(s, scan.forced));
        if !sparse && inputs.len() < 2 {
            return;
        }
        if self.cleaner.copy_bytes_max.is_some_and(|most| retained > most) {
            self.cleaner.has_skipped |= scan.forced;
            return;
        }
        let (output, file) = self.log.begin_segment(retained as usize, false);
        let scan = CleaningScan { from, ..scan };
        self.cleaner.scan = None;
        self.cleaner.rewrite = Some(SegmentRewrite {
            inputs,
            input: 0,
            offset: HEADER_BYTES,
            required: RequiredOffset::default(),
            output,
            first: None,
            file,
            origin: Some(SegmentOrigin::default()),
            scan,
        });
    }

    /// The next run of adjacent segments that can be merged into one, and the position at which the scan resumes
    /// (`None` at the end). Only sealed segments that are sparse or at most a quarter full qualify, so the run may
    /// be empty.
    fn next_rewrite_inputs(
        &self,
        scan: CleaningScan,
        work: &mut WorkBudget,
    ) -> (Vec<(HistoryPosition, Segment)>, Option<HistoryPosition>) {
        let (mut run, mut retained) = (Vec::new(), 0);
        let segment_size = self.log.segment_size() as u64;
        let mut segments = self.log.table.iter_from(|first| *first < scan.from).peekable();
        while let Some((first, segment)) = segments.next() {
            work.charge(1);
            // All records above the cleaned revision are retained. Their segments wait, so that the slot of each
            // moved record is at the end of its list, where it is found quickly.
            let settled = segments.peek().is_some_and(|(next, _)| next.main <= self.cleaner.cleaned);
            let live = segment.record_bytes() - self.log.dead_bytes_of(segment);
            let eligible = !self.log.is_active(segment)
                && (settled || scan.forced)
                && (self.is_sparse(segment, scan.forced) || live * 4 <= segment_size);
            let fits = run.is_empty() || retained + live <= segment_size && run.len() < SEGMENTS_JOINED_MAX;
            if eligible && fits {
                run.push((*first, segment.clone()));
                retained += live;
            } else if !run.is_empty() {
                return (run, Some(*first));
            } else {
                return (run, segments.next().map(|(next, _)| *next));
            }
        }
        (run, None)
    }

    /// True if more than [`SEGMENT_DEAD_PERCENT`] of the segment is dead, or with `forced` if anything is.
    fn is_sparse(&self, segment: &Segment, forced: bool) -> bool {
        let dead = self.log.dead_bytes_of(segment);
        let share = if forced { 0 } else { segment.record_bytes() * SEGMENT_DEAD_PERCENT };
        dead * 100 > share
    }

    /// Copies the next record of the rewrite unless it is dead, and points its key's version at the copy. After the
    /// last input, finishes the rewrite.
    fn step_rewrite(&mut self, work: &mut WorkBudget) {
        let rewrite = self.cleaner.rewrite.as_mut().expect("the caller looked");
        let Some((_, segment)) = rewrite.inputs.get(rewrite.input) else {
            self.finish_rewrite();
            return;
        };
        if rewrite.offset == segment.buffer.len() || self.log.dead_bytes_of(segment) == segment.record_bytes()
        {
            rewrite.input += 1;
            rewrite.offset = HEADER_BYTES;
            rewrite.required = RequiredOffset::default();
            return;
        }
        let SliceStep::Done(record) =
            rewrite.required.read(Arc::clone(&segment.buffer), rewrite.offset, work)
        else {
            return;
        };
        let length = record.stored_bytes();
        let from = RecordAddress::new(segment.number, rewrite.offset, length);
        rewrite.offset += length;
        work.charge(1 + (length / 1024) as u32);
        if self.log.is_dead(from) {
            return;
        }
        let entry = self.keys.find(record.key());
        let number = match rewrite.first {
            Some((_, number)) => number,
            None => {
                let number = self.log.register_buffer(rewrite.output.buffer());
                rewrite.first = Some((record.position(), number));
                number
            }
        };
        let to = RecordAddress::new(number, rewrite.output.append(&[record.bytes()]), length);
        if let Some(origin) = &mut rewrite.origin {
            self.log.record_copy(segment, from.offset(), to.offset(), origin);
        }
        // A retained record has no slot if a later change of the same transaction took the slot.
        if let Some(entry) = entry {
            let (_, chunks) = entry.entry().repoint_version(record.main(), from, to);
            work.charge(chunks / 8);
        }
    }

    /// Replaces the rewritten segments with their copy, retires them, and resumes the scan.
    fn finish_rewrite(&mut self) {
        let rewrite = self.cleaner.rewrite.take().expect("the caller looked");
        assert_eq!(rewrite.output.spare_capacity(), 0, "what was counted as retained was retained");
        let buffer = Arc::clone(rewrite.output.buffer());
        let origin = rewrite.origin.unwrap_or_default();
        let output = rewrite
            .first
            .map(|(first, number)| (first, Segment { buffer, number, file: rewrite.file }, origin));
        let garbage = self.log.replace(&rewrite.inputs, output);
        garbage.into_iter().for_each(|g| self.holds.discard(g));
        self.cleaner.scan = Some(rewrite.scan);
    }
}
