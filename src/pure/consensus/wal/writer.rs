//! The writer forms batches of the pending entries and has one write in flight at a time.

use std::collections::VecDeque;

use super::format::{
    BATCH_HEADER_BYTES, BatchEncoder, BatchHeader, HARD_STATE_FRAME_BYTES, IDENTITY_FRAME_BYTES, Lsn,
    SEGMENT_HEADER_BYTES, SegmentHeader, WalFrame, WalIdentity, block_aligned, frame_bytes,
};
use super::fresh::{push_hard_state, push_identity};
use super::{EndMark, NEXT_SEGMENT_DIVISOR, RecoveryStart, ResumePoint, SegmentSpan, WalConfig};
use crate::raft::{Entry, HardState, PersistTicket, PersistedPosition};
use etchd_stdx::limits::log::{BLOCK_BYTES, ENTRY_BYTES_MAX, SPACE_RESERVE_BYTES};
use etchd_stdx::types::{LogIndex, Term};

/// Segments that are kept for reuse once no checkpoint needs them. Further ones are removed.
const SPARE_SEGMENTS_MAX: usize = 2;
/// In a batch of up to this many blocks, the entries of an almost empty last block are left to the next batch.
const WHOLE_BLOCKS_MAX: usize = 16;

/// Forms batches, and tracks how much of the WAL is durable.
///
/// On every turn, the sequencer calls it like this:
///
/// ```text
/// writer.append(ticket, hard_state, entries)          for each Persist of Raft
/// while let Some(need) = writer.poll_segment()        create the file of zeros, then
///                                                     handle_segment_ready / handle_segment_failed
/// if let Some(write) = writer.poll_write(&mut buffer) one write with O_DIRECT and RWF_DSYNC, then
///                                                     handle_written / handle_write_failed
/// ```
///
/// Three positions only grow, and always `claimed <= durable_to <= lsn`. A batch is in flight exactly when
/// the last two differ.
#[derive(Debug)]
pub struct WalWriter {
    config: WalConfig,
    salt: u64,
    identity: WalIdentity,
    segment: OpenSegment,
    /// The greatest segment number that was found at startup.
    highest: u64,
    /// Earlier segments that may still be needed, oldest first.
    former: VecDeque<SegmentSpan>,
    /// Numbers and sizes of segments that only an earlier copy of the checkpoints needs, oldest first.
    retained: VecDeque<(u64, u64)>,
    retained_bytes_max: u64,
    /// Numbers and sizes of segments that are not needed any more.
    spare: Vec<(u64, u64)>,
    /// How many spare segments are kept for recycling.
    spares_kept: usize,
    /// Segments that are corrupt on disk. The writer leaves them as soon as possible, and never reuses them.
    corrupt: Vec<u64>,
    next: NextSegment,
    /// Whether the last attempt to create a segment failed. Unlike [`NextSegment::Failed`], it lasts through
    /// retries.
    has_segment_failed: bool,
    /// End of the batches that have been formed.
    lsn: Lsn,
    /// End of the batches that are on disk.
    durable_to: Lsn,
    /// The greatest `durable_to` that is itself on disk. Recovery can prove that the WAL was durable up to here.
    claimed: Lsn,
    /// End of the last durable batch that held something to acknowledge.
    needs_proof_to: Lsn,
    batch_number: u64,
    entries: PendingEntries,
    /// The newest state, and the state in the last batch that was formed.
    hard_state: HardState,
    hard_state_formed: HardState,
    flight: Option<BatchInFlight>,
    /// Number of entries that were appended while the last write was in flight.
    came_meanwhile: u64,
    writes: u64,
    persisted: PersistedPosition,
    idle_due: bool,
    poisoned: bool,
}

/// The segment that batches are written to.
#[derive(Debug)]
struct OpenSegment {
    number: u64,
    bytes: u64,
    start: RecoveryStart,
    /// Offset of the next batch in the segment's file.
    offset: u64,
    has_identity: bool,
}

/// The state of the segment that follows the current one.
#[derive(Debug, Clone, Copy)]
enum NextSegment {
    NotNeeded,
    Wanted(NeedSegment),
    Requested(NeedSegment),
    Failed(NeedSegment),
    Ready(NeedSegment),
}

/// Entries that wait to be put into a batch.
#[derive(Debug, Default)]
struct PendingEntries {
    queue: VecDeque<Entry>,
    /// Sum of [`WalWriter::cost_of`] over the queue.
    cost_bytes: u64,
    /// Number of entries in the queue that override an earlier one.
    overrides: u64,
    /// The last entry that was appended, and the last one that was put into a batch.
    last: (Term, LogIndex),
    last_formed: (Term, LogIndex),
    /// How many entries were appended, and put into batches, since startup. A ticket waits until `formed` reaches
    /// the count stored with it.
    appended: u64,
    formed: u64,
    tickets: VecDeque<(u64, PersistTicket)>,
    ticket_formed: PersistTicket,
}

#[derive(Debug)]
struct BatchInFlight {
    token: u64,
    bytes: usize,
    /// The position that `claimed` takes once this write is on disk.
    claims: Lsn,
    /// True if the write holds something that may be acknowledged.
    needs_proof: bool,
    last: (Term, LogIndex),
    ticket: PersistTicket,
    /// How many entries had been appended when the write began.
    appended: u64,
    /// Set if the write is the header of this segment.
    opens: Option<NeedSegment>,
}

/// A request for a file of `bytes` zeros. The file and its directory must be synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub struct NeedSegment {
    /// The number for the file's name.
    pub number: u64,
    /// Size of the file in bytes.
    pub bytes: u64,
    /// The number of an unused segment of that size, to be renamed to `number`.
    pub recycled: Option<u64>,
}

/// One write that must be synced. Its bytes are in the caller's buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub struct WriteBatch {
    /// Number of the segment.
    pub segment: u64,
    /// Offset in the segment's file, a multiple of the block size.
    pub offset: u64,
    /// Bytes of the write, a multiple of the block size.
    pub bytes: usize,
    /// The token to pass to [`WalWriter::handle_written`].
    pub token: u64,
    /// Term and index of the last entry in the batch, or of the last one before it if it holds none.
    pub last: (Term, LogIndex),
    /// Injected bug M1: the driver leaves out the sync of this write.
    #[cfg(any(test, feature = "testing"))]
    pub skip_sync: bool,
}

/// A write failed or was short. What is on disk is unknown, and nothing is ever written again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub struct WalPoisoned;

/// A buffer that the caller lends for a batch. The caller aligns it as its disk requires, and may reuse it.
pub trait BatchBuffer {
    /// Returns exactly `bytes` bytes of any content. All of them will be overwritten.
    fn lend(&mut self, bytes: usize) -> &mut [u8];
}

impl BatchBuffer for Vec<u8> {
    /// Resizes the vector to `bytes`, without any alignment.
    fn lend(&mut self, bytes: usize) -> &mut [u8] {
        self.resize(bytes, 0);
        self
    }
}

/// The content of the next batch.
struct BatchPlan {
    entries: usize,
    bytes: usize,
    hard_state: Option<HardState>,
}

impl PendingEntries {
    /// The highest log index that no entry after the first `taken` queued entries will overwrite. `u64::MAX` if the
    /// queue has no further entries.
    fn last_final_index(&self, taken: usize) -> LogIndex {
        // Overrides are rare. Without any, the next entry has the lowest index.
        let look_at = if self.overrides == 0 { 1 } else { self.queue.len() };
        let lowest = self.queue.iter().skip(taken).take(look_at).map(|entry| entry.index.0).min();
        LogIndex(lowest.map_or(u64::MAX, |index| index - 1))
    }
}

impl WalWriter {
    /// Continues at the end of a fresh segment. The caller has carried out and synced all writes of the
    /// [`super::FreshSegment`] that came with `resume`. If there was no space for a fresh segment, the writer
    /// continues where the WAL ended: see [`super::RecoveredWal::in_place`].
    pub fn resume(config: WalConfig, resume: ResumePoint) -> WalWriter {
        let (term, index) = resume.last;
        let mut writer = WalWriter {
            config,
            salt: resume.salt,
            identity: resume.identity,
            segment: OpenSegment {
                number: resume.segment,
                bytes: resume.segment_bytes,
                start: resume.start,
                offset: resume.offset,
                has_identity: resume.offset > SEGMENT_HEADER_BYTES as u64,
            },
            highest: resume.highest,
            former: resume.former.into(),
            retained: VecDeque::new(),
            retained_bytes_max: 0,
            spare: resume.unused,
            spares_kept: SPARE_SEGMENTS_MAX,
            corrupt: Vec::new(),
            next: NextSegment::NotNeeded,
            has_segment_failed: false,
            lsn: resume.lsn,
            durable_to: resume.lsn,
            claimed: resume.claimed,
            needs_proof_to: resume.lsn,
            batch_number: resume.batch_number,
            entries: PendingEntries {
                last: resume.last,
                last_formed: resume.last,
                ..PendingEntries::default()
            },
            hard_state: resume.hard_state,
            hard_state_formed: resume.hard_state,
            flight: None,
            came_meanwhile: 0,
            writes: 0,
            persisted: PersistedPosition { ticket: PersistTicket(0), term, index },
            idle_due: false,
            poisoned: false,
        };
        writer.retain_released(config.retained_bytes);
        writer.check_invariants();
        writer
    }

    /// Appends Raft's hard state and entries to the WAL. They reach the disk together, and `ticket` is reported
    /// once all of them have.
    pub fn append(&mut self, ticket: PersistTicket, hard_state: Option<HardState>, entries: Vec<Entry>) {
        if let Some(state) = hard_state {
            self.set_hard_state(state);
        }
        for entry in entries {
            self.append_entry(entry);
        }
        let newest = self.entries.tickets.back().map_or(self.entries.ticket_formed, |(_, newest)| *newest);
        assert!(newest < ticket, "tickets ascend");
        self.entries.tickets.push_back((self.entries.appended, ticket));
        self.request_segment_if_due();
        self.check_invariants();
    }

    /// Appends an entry. If its index is already there, it overrides that entry and all after it.
    pub fn append_entry(&mut self, entry: Entry) {
        assert!(entry.payload.len() <= ENTRY_BYTES_MAX, "requests are refused far below this size");
        assert!(LogIndex(0) < entry.index, "the first entry has index 1");
        assert!(entry.index <= self.entries.last.1.next(), "the log has no gaps");
        self.entries.overrides += u64::from(entry.index <= self.entries.last.1);
        self.entries.last = (entry.term, entry.index);
        self.entries.cost_bytes += WalWriter::cost_of(entry.payload.len());
        self.entries.appended += 1;
        self.entries.queue.push_back(entry);
    }

    /// Sets the hard state that the next batch starts with. A change of the commit index alone does not cause a write;
    /// it is written along with the next batch (etcd does not sync it either).
    pub fn set_hard_state(&mut self, state: HardState) {
        assert!(self.hard_state.term <= state.term, "terms only grow");
        self.hard_state = state;
    }

    /// Returns the cluster and the member that the WAL belongs to.
    pub fn identity(&self) -> WalIdentity {
        self.identity
    }

    /// True if entries, unacknowledged `append` calls, or a new term or vote wait to be put into a batch. A new commit
    /// index alone does not count.
    pub fn has_pending(&self) -> bool {
        let formed = &self.hard_state_formed;
        let promised = (formed.term, formed.vote) != (self.hard_state.term, self.hard_state.vote);
        promised || !self.entries.queue.is_empty() || !self.entries.tickets.is_empty()
    }

    /// Returns true if the end of the WAL is durable but nothing on disk proves it, so corruption there would look
    /// like a torn write. The node calls [`WalWriter::request_idle_batch`] when this has lasted for 1 s.
    pub fn needs_idle_batch(&self) -> bool {
        self.claimed < self.needs_proof_to && self.flight.is_none() && !self.has_pending()
    }

    /// Makes the next [`WalWriter::poll_write`] return an empty batch, which proves that everything before it is
    /// durable.
    pub fn request_idle_batch(&mut self) {
        self.idle_due = self.needs_idle_batch();
    }

    /// The end of the last durable batch that Raft waited for, such as one with entries or a new term or vote.
    pub fn acknowledged_to(&self) -> Lsn {
        self.needs_proof_to
    }

    /// The `EndMark` that records the number of the last durable batch.
    pub fn end_mark(&self) -> EndMark {
        let in_flight = u64::from(self.durable_to < self.lsn);
        EndMark { salt: self.salt, batch_number: self.batch_number - 1 - in_flight, is_copy: false }
    }

    /// Makes the next batch open a new segment, from which recovery can start without any earlier entry.
    pub fn end_segment(&mut self) {
        self.segment.bytes = self.segment.offset;
        self.request_segment_if_due();
    }

    /// The segments that a restart needs, as pairs of segment number and durable length in bytes.
    pub fn needed_segments(&self) -> impl Iterator<Item = (u64, u64)> {
        let starts = self.former.iter().map(|span| (span.number, span.start.first_lsn));
        let starts = starts.chain([(self.segment.number, self.segment.start.first_lsn)]);
        let ends = starts.clone().skip(1).map(|(_, first)| first).chain([self.durable_to]);
        starts.zip(ends).map(|((number, first), end)| (number, SEGMENT_HEADER_BYTES as u64 + end.0 - first.0))
    }

    /// Marks a segment that a restart needs as corrupt on disk. Writing moves on to the next segment, so that a
    /// checkpoint can release the corrupt segment. The next segment is a new file, because spare files may be corrupt
    /// or missing too.
    pub fn abandon_segment(&mut self, number: u64) {
        self.corrupt.push(number);
        // A size of 0 makes a segment surplus, so that it is removed.
        self.spare.iter_mut().for_each(|(_, bytes)| *bytes = 0);
        if let NextSegment::Ready(next) = self.next
            && self.flight.as_ref().is_none_or(|flight| flight.opens.is_none())
        {
            self.spare.push((next.number, 0));
            self.next = NextSegment::Wanted(self.new_segment_request(next.number + 1));
        }
        self.request_segment_if_due();
    }

    /// True while a restart would still have to read a corrupt segment, because no checkpoint has released it yet.
    pub fn needs_corrupt_segment(&self) -> bool {
        !self.corrupt.is_empty()
    }

    fn is_in_corrupt_segment(&self) -> bool {
        self.corrupt.contains(&self.segment.number)
    }

    /// Fills `out` with the next write, if one is due and none is in flight. The write is a batch, or the next
    /// segment's header if the current segment is full or corrupt. `out` must not change until the write is done.
    pub fn poll_write(&mut self, out: &mut impl BatchBuffer) -> Option<WriteBatch> {
        // A checkpoint can start the WAL at the next segment only once that has a batch.
        let has_next = matches!(self.next, NextSegment::Ready(next) if self.fits_next_entry(next));
        let leaves_segment = self.is_in_corrupt_segment() && has_next;
        let lacks_batch = !self.corrupt.is_empty() && !self.segment.has_identity;
        let due = self.has_pending() || self.idle_due || leaves_segment || lacks_batch;
        if self.poisoned || self.flight.is_some() || !due {
            return None;
        }
        let write = match self.plan_batch().filter(|_| !leaves_segment) {
            Some(plan) => Some(self.form_batch(&plan, out)),
            None => match self.next {
                NextSegment::Ready(next) if self.fits_next_entry(next) => Some(self.form_header(next, out)),
                NextSegment::Ready(_)
                | NextSegment::NotNeeded
                | NextSegment::Wanted(_)
                | NextSegment::Requested(_)
                | NextSegment::Failed(_) => None,
            },
        };
        // The next segment's header proves the end of a full segment.
        self.idle_due = false;
        self.request_segment_if_due();
        self.check_invariants();
        write
    }

    /// Handles the end of a write that returned `bytes` without an error. Returns what is on disk now. After a
    /// segment's header, the writer moves to that segment.
    ///
    /// # Errors
    /// A short write counts as a failed one.
    pub fn handle_written(&mut self, token: u64, bytes: usize) -> Result<PersistedPosition, WalPoisoned> {
        if self.poisoned {
            return Err(WalPoisoned);
        }
        let flight = self.flight.take().expect("a write is in flight");
        assert_eq!(flight.token, token, "one write is in flight, and this is its token");
        if bytes != flight.bytes {
            self.poisoned = true;
            return Err(WalPoisoned);
        }
        self.claimed = flight.claims;
        self.durable_to = self.lsn;
        self.came_meanwhile = self.entries.appended - flight.appended;
        if let Some(next) = flight.opens {
            let OpenSegment { number, bytes, start, .. } = self.segment;
            self.former.push_back(SegmentSpan { number, bytes, start });
            self.segment = OpenSegment {
                number: next.number,
                bytes: next.bytes,
                start: RecoveryStart {
                    first_lsn: self.lsn,
                    batch_number: self.batch_number,
                    durable_to: self.durable_to,
                    before: self.entries.last_formed,
                },
                offset: SEGMENT_HEADER_BYTES as u64,
                has_identity: false,
            };
            self.next = NextSegment::NotNeeded;
        }
        if flight.needs_proof {
            self.needs_proof_to = self.durable_to;
        }
        let (term, index) = flight.last;
        self.persisted = PersistedPosition { ticket: flight.ticket, term, index };
        self.request_segment_if_due();
        self.check_invariants();
        Ok(self.persisted)
    }

    /// Handles a failed write, and returns an error unless a bug is injected. Nothing is acknowledged from here on.
    /// The process has to stop (exit code 74), and recovery decides what is on disk.
    pub fn handle_write_failed(&mut self, token: u64) -> Result<PersistedPosition, WalPoisoned> {
        if self.config.injected_bugs.believes_failed_write() {
            let bytes = self.flight.as_ref().map_or(0, |flight| flight.bytes);
            return self.handle_written(token, bytes);
        }
        self.poisoned = true;
        Err(WalPoisoned)
    }

    /// Returns where recovery must begin if a checkpoint taken now covers everything up to `applied`.
    pub fn start_after(&self, applied: LogIndex) -> RecoveryStart {
        let former = self.former.iter().map(|span| span.start);
        // The identity and the hard state are in a segment's first batch. An idle WAL may end with a bare segment
        // header.
        let starts = former.chain([self.segment.start]).filter(|start| start.first_lsn < self.durable_to);
        let start = starts.take_while(|start| start.before.1 <= applied).last();
        let start = start.expect("the log goes back to the last checkpoint at least");
        RecoveryStart { durable_to: self.durable_to, ..start }
    }

    /// Returns true if [`WalWriter::release`] with this start would free a segment.
    pub fn would_release(&self, start: RecoveryStart) -> bool {
        self.former.front().is_some_and(|span| span.start.first_lsn < start.first_lsn)
    }

    /// Gives up the segments before `start`. Call it once a durable checkpoint lets recovery begin there.
    pub fn release(&mut self, start: RecoveryStart) {
        while self.would_release(start) {
            let span = self.former.pop_front().expect("it would be released");
            let is_corrupt = self.corrupt.contains(&span.number);
            self.corrupt.retain(|number| *number != span.number);
            if is_corrupt {
                self.spare.push((span.number, 0));
            } else {
                self.retained.push_back((span.number, span.bytes));
            }
        }
        self.limit_retained(self.retained_bytes_max);
    }

    /// From now on, leaves this many bytes of released segments untouched, beginning with those found at startup. A
    /// copy of the checkpoints then still fits a copy of the WAL that was made later.
    pub fn retain_released(&mut self, bytes_max: u64) {
        let first = self.former.front().map_or(self.segment.number, |span| span.number);
        self.retained.extend(self.spare.extract_if(.., |(number, _)| bytes_max > 0 && *number < first));
        self.limit_retained(bytes_max);
    }

    /// The limit from [`WalWriter::retain_released`].
    pub fn retained_bytes_max(&self) -> u64 {
        self.retained_bytes_max
    }

    /// Frees the retained segments because the disk is full, and retains only half as many bytes from now on.
    pub fn retain_less(&mut self) {
        let bytes: u64 = self.retained.iter().map(|(_, bytes)| bytes).sum();
        if bytes > 0 {
            self.limit_retained(0);
            self.retained_bytes_max = bytes / 2;
        }
    }

    /// Sets the limit, and turns the oldest retained segments beyond it into spares.
    fn limit_retained(&mut self, bytes_max: u64) {
        self.retained_bytes_max = bytes_max;
        while self.retained.iter().map(|(_, bytes)| bytes).sum::<u64>() > bytes_max {
            self.spare.extend(self.retained.pop_front());
        }
    }

    /// Marks all current spare segments for removal, to free disk space.
    pub fn discard_spare_segments(&mut self) {
        self.spares_kept = 0;
    }

    /// Returns the number of an unused segment to delete: one that has the wrong size for recycling, or a spare
    /// beyond the number to keep.
    pub fn poll_segment_to_delete(&mut self) -> Option<u64> {
        let bytes = self.config.segment_bytes;
        let of_use = |(_, size): &&(u64, u64)| *size == bytes;
        let surplus = match self.spare.iter().position(|spare| !of_use(&spare)) {
            Some(position) => position,
            None if self.spare.len() > self.spares_kept => 0,
            None => {
                // This ends the effect of `discard_spare_segments`.
                self.spares_kept = SPARE_SEGMENTS_MAX;
                return None;
            }
        };
        Some(self.spare.remove(surplus).0)
    }

    /// Returns the bytes written to the WAL since this position.
    pub fn bytes_since(&self, start: Lsn) -> u64 {
        self.lsn.0 - start.0
    }

    /// Returns the end of the batches that have been formed.
    pub fn end(&self) -> Lsn {
        self.lsn
    }

    /// Returns the request to create the next segment file, if one is due. Each request is returned once.
    pub fn poll_segment(&mut self) -> Option<NeedSegment> {
        let NextSegment::Wanted(need) = self.next else { return None };
        self.next = NextSegment::Requested(need);
        Some(need)
    }

    /// Reports that the segment exists: its file holds zeros and is synced, and so is its directory.
    pub fn handle_segment_ready(&mut self, number: u64) {
        match self.next {
            NextSegment::Requested(need) | NextSegment::Failed(need) if need.number == number => {
                self.next = NextSegment::Ready(need)
            }
            NextSegment::NotNeeded
            | NextSegment::Wanted(_)
            | NextSegment::Requested(_)
            | NextSegment::Failed(_)
            | NextSegment::Ready(_) => {
                panic!("segment {number} was not asked for")
            }
        }
        self.has_segment_failed = false;
        self.request_segment_if_due();
        self.check_invariants();
    }

    /// Reports that there is no disk space to create the segment. Writing continues to the end of the current one.
    pub fn handle_segment_failed(&mut self, number: u64) {
        let NextSegment::Requested(need) = self.next else { panic!("segment {number} was not asked for") };
        assert_eq!(need.number, number, "one segment is asked for at a time");
        self.next = NextSegment::Failed(need);
        self.has_segment_failed = true;
    }

    /// Retries a segment that could not be created. The node calls this periodically.
    pub fn retry_segment(&mut self) {
        let NextSegment::Failed(failed) = self.next else { return };
        if failed.recycled.is_some() {
            self.next = NextSegment::Wanted(failed);
            return;
        }
        // By now there may be a spare segment to recycle. Otherwise a smaller one may fit.
        let mut need = self.new_segment_request(failed.number);
        if need.recycled.is_none() {
            let half = block_aligned((failed.bytes / 2) as usize) as u64;
            need.bytes = half.max(self.config.segment_bytes_first).max(self.segment_bytes_for_next_entry());
        }
        self.next = NextSegment::Wanted(need);
    }

    /// Returns true if the disk had no space for the next segment, and no retry has succeeded yet.
    pub fn lacks_space(&self) -> bool {
        self.has_segment_failed
    }

    /// Returns true if [`WalWriter::lacks_space`], and the current segment is used up.
    pub fn is_full(&self) -> bool {
        self.lacks_space() && self.segment_bytes_left() <= SPACE_RESERVE_BYTES
    }

    /// How many more bytes of entries, counted by [`WalWriter::cost_of`], are sure to fit on disk. `u64::MAX` unless
    /// the next segment could not be created. The node rejects proposals that need more with `etcdserver: no space`.
    /// Entries that were already accepted wait for space, and are never lost.
    pub fn spare_capacity(&self) -> u64 {
        match self.next {
            NextSegment::Failed(_) => self.segment_bytes_left().saturating_sub(SPACE_RESERVE_BYTES),
            NextSegment::NotNeeded
            | NextSegment::Wanted(_)
            | NextSegment::Requested(_)
            | NextSegment::Ready(_) => u64::MAX,
        }
    }

    /// Returns a lower bound on the free bytes of the current segment after the pending entries.
    pub fn segment_bytes_left(&self) -> u64 {
        (self.segment.bytes - self.segment.offset).saturating_sub(self.entries.cost_bytes)
    }

    /// Returns true if the pending entries cost at most `bytes_max`, counted by [`WalWriter::cost_of`], and fit in
    /// an existing segment. They then reach the disk however full it is.
    pub fn pending_entries_fit(&self, bytes_max: u64) -> bool {
        let next = if let NextSegment::Ready(next) = self.next { next.bytes } else { 0 };
        let space = next.max(self.segment.bytes - self.segment.offset).saturating_sub(SPACE_RESERVE_BYTES);
        self.entries.cost_bytes <= space.min(bytes_max)
    }

    /// An upper bound on the disk bytes for an entry with this payload size: the size of a batch with only that entry.
    pub fn cost_of(payload_bytes: usize) -> u64 {
        block_aligned(BATCH_HEADER_BYTES + HARD_STATE_FRAME_BYTES + frame_bytes(payload_bytes)) as u64
    }

    /// Returns how far the WAL is durable.
    pub fn persisted(&self) -> PersistedPosition {
        self.persisted
    }

    /// Returns the token of the write in flight.
    pub fn write_token(&self) -> Option<u64> {
        self.flight.as_ref().map(|flight| flight.token)
    }

    /// Returns the number of the segment that is written to.
    #[cfg(any(test, feature = "internals"))]
    pub fn segment_number(&self) -> u64 {
        self.segment.number
    }

    /// Returns true after a failed write.
    #[cfg(any(test, feature = "internals"))]
    pub fn is_poisoned(&self) -> bool {
        self.poisoned
    }

    /// Decides what goes into the next batch of the current segment. Returns `None` if not even one entry
    /// fits.
    fn plan_batch(&self) -> Option<BatchPlan> {
        let rest = usize::try_from(self.segment.bytes - self.segment.offset).unwrap_or(usize::MAX);
        let mut used = BATCH_HEADER_BYTES;
        let write_state = self.hard_state != self.hard_state_formed || !self.segment.has_identity;
        used += if self.segment.has_identity { 0 } else { IDENTITY_FRAME_BYTES };
        used += if write_state { HARD_STATE_FRAME_BYTES } else { 0 };
        let mut entries = 0;
        let mut payload_bytes = 0;
        let mut last = self.entries.last_formed;
        // The same three values at the last point where the entries filled their blocks.
        let mut whole = (used, entries, last);
        for entry in &self.entries.queue {
            let with = used + frame_bytes(entry.payload.len());
            payload_bytes += entry.payload.len();
            // The first entry is taken whatever its size.
            if block_aligned(with) > rest || entries > 0 && payload_bytes > self.config.batch_bytes_max {
                break;
            }
            if block_aligned(used) < block_aligned(with) {
                whole = (used, entries, last);
            }
            used = with;
            entries += 1;
            last = (entry.term, entry.index);
        }
        // Entries that would start a block without filling it wait for the next write. They always do if they are
        // few. More of them wait if so many entries arrive during a write that the next write fills the block.
        let padding = |used| block_aligned(used) - used;
        let is_small = used < WHOLE_BLOCKS_MAX * BLOCK_BYTES;
        let left = (entries - whole.1) as u64;
        let padding_max = if left < self.came_meanwhile { BLOCK_BYTES / 8 } else { BLOCK_BYTES / 2 };
        if is_small && whole.1 > 0 && padding(used) > padding_max && padding(whole.0) < BLOCK_BYTES / 8 {
            (used, entries, last) = whole;
        }
        let bytes = block_aligned(used);
        if bytes > rest || entries == 0 && !self.entries.queue.is_empty() {
            return None;
        }
        // A commit index never points past the entries that are on disk with it. Nor does it point to an
        // entry that another one of the same index is still going to override.
        let commit = self.hard_state.commit.min(last.1).min(self.entries.last_final_index(entries));
        assert!(self.hard_state_formed.commit <= commit, "committed entries are not overridden");
        let hard_state = write_state.then_some(HardState { commit, ..self.hard_state });
        Some(BatchPlan { entries, bytes, hard_state })
    }

    /// Encodes the planned batch into `out`, takes its entries and tickets from the queue, marks it as in flight,
    /// and advances the write position.
    fn form_batch(&mut self, plan: &BatchPlan, out: &mut impl BatchBuffer) -> WriteBatch {
        let buffer = out.lend(plan.bytes);
        assert_eq!(buffer.len(), plan.bytes, "the buffer has the size that was asked for");
        let mut encoder = BatchEncoder::new(
            buffer,
            BatchHeader {
                bytes: 0,
                used_bytes: 0,
                segment: self.segment.number,
                salt: self.salt,
                lsn: self.lsn,
                batch_number: self.batch_number,
                durable_to: self.durable_to,
                frames: 0,
                flags: 0,
            },
        );
        if !self.segment.has_identity {
            push_identity(&mut encoder, &self.identity);
        }
        // A commit index needs a proof only if a ticket waits for it.
        let mut needs_proof = plan.entries > 0 || !self.entries.tickets.is_empty();
        if let Some(state) = plan.hard_state {
            push_hard_state(&mut encoder, &state);
            let before = std::mem::replace(&mut self.hard_state_formed, state);
            needs_proof |= (before.term, before.vote) != (state.term, state.vote);
        }
        for entry in self.entries.queue.drain(..plan.entries) {
            encoder.push(&WalFrame::of_entry(&entry));
            self.entries.cost_bytes -= WalWriter::cost_of(entry.payload.len());
            self.entries.overrides -= u64::from(entry.index <= self.entries.last_formed.1);
            self.entries.last_formed = (entry.term, entry.index);
            self.entries.formed += 1;
        }
        let header = encoder.finish();
        // The hard state is already in the batch, so a ticket only waits for its entries.
        while let Some((at, ticket)) = self.entries.tickets.front().copied() {
            if self.entries.formed < at {
                break;
            }
            self.entries.ticket_formed = ticket;
            self.entries.tickets.pop_front();
        }
        let write = WriteBatch {
            segment: self.segment.number,
            offset: self.segment.offset,
            bytes: plan.bytes,
            token: self.writes,
            last: self.entries.last_formed,
            #[cfg(any(test, feature = "testing"))]
            skip_sync: self.config.injected_bugs.skips_sync(self.batch_number),
        };
        self.mark_in_flight(&write, header.durable_to, needs_proof, None);
        self.segment.offset += plan.bytes as u64;
        self.segment.has_identity = true;
        self.lsn = self.lsn.plus(plan.bytes as u64);
        self.batch_number += 1;
        write
    }

    /// Forms the write of a segment's header. The header is written and synced alone, before the first batch. So a
    /// batch proves that its segment had a header, and an unreadable header in front of a batch is corruption,
    /// never a torn write.
    fn form_header(&mut self, next: NeedSegment, out: &mut impl BatchBuffer) -> WriteBatch {
        assert_eq!(self.lsn, self.durable_to, "a header claims that all before it is durable");
        let header = SegmentHeader {
            number: next.number,
            salt: self.salt,
            first_lsn: self.lsn,
            first_index: self.entries.last_formed.1.next(),
            durable_to: self.lsn,
            file_bytes: next.bytes,
        };
        header.encode(out.lend(SEGMENT_HEADER_BYTES));
        let write = WriteBatch {
            segment: next.number,
            offset: 0,
            bytes: SEGMENT_HEADER_BYTES,
            token: self.writes,
            last: self.entries.last_formed,
            #[cfg(any(test, feature = "testing"))]
            skip_sync: false,
        };
        self.mark_in_flight(&write, self.lsn, false, Some(next));
        write
    }

    /// Records the write that is now in flight. `claims` is the `durable_to` in its header. `needs_proof` is true if
    /// Raft waits for the write, so that a later header must record it as durable. `opens` is the next segment, if the
    /// write is that segment's header.
    fn mark_in_flight(
        &mut self,
        write: &WriteBatch,
        claims: Lsn,
        needs_proof: bool,
        opens: Option<NeedSegment>,
    ) {
        assert!(self.flight.is_none(), "at most one write is in flight");
        self.writes += 1;
        self.flight = Some(BatchInFlight {
            token: write.token,
            bytes: write.bytes,
            claims,
            needs_proof,
            last: write.last,
            ticket: self.entries.ticket_formed,
            appended: self.entries.appended,
            opens,
        });
    }

    /// Requests the next segment ahead of time: when an eighth of the current segment is full, or the next entry does
    /// not fit. The new segment is larger than usual if that entry needs it.
    fn request_segment_if_due(&mut self) {
        match self.next {
            NextSegment::NotNeeded => {
                let stuck = self.has_pending() && self.plan_batch().is_none();
                let is_due = self.segment.offset >= self.segment.bytes / NEXT_SEGMENT_DIVISOR;
                if stuck || is_due || self.is_in_corrupt_segment() {
                    self.next = NextSegment::Wanted(
                        self.new_segment_request(self.segment.number.max(self.highest) + 1),
                    );
                }
            }
            NextSegment::Ready(next) if !self.fits_next_entry(next) => {
                self.next = NextSegment::Wanted(self.new_segment_request(next.number + 1))
            }
            NextSegment::Ready(_)
            | NextSegment::Wanted(_)
            | NextSegment::Requested(_)
            | NextSegment::Failed(_) => {}
        }
    }

    /// Builds the request for the segment `number`, large enough for the next entry. A spare of that size is taken
    /// for recycling.
    fn new_segment_request(&mut self, number: u64) -> NeedSegment {
        let bytes = self.config.segment_bytes.max(self.segment_bytes_for_next_entry());
        let spare = self.spare.iter().position(|(_, size)| *size == bytes);
        let recycled = spare.map(|position| self.spare.remove(position).0);
        NeedSegment { number, bytes, recycled }
    }

    fn fits_next_entry(&self, next: NeedSegment) -> bool {
        self.segment_bytes_for_next_entry() <= next.bytes
    }

    /// The size of the smallest segment that can hold the next entry.
    fn segment_bytes_for_next_entry(&self) -> u64 {
        let first = self.entries.queue.front().map_or(0, |entry| frame_bytes(entry.payload.len()));
        let batch = BATCH_HEADER_BYTES + IDENTITY_FRAME_BYTES + HARD_STATE_FRAME_BYTES + first;
        (SEGMENT_HEADER_BYTES + block_aligned(batch)) as u64
    }

    fn check_invariants(&self) {
        assert!(self.claimed <= self.durable_to && self.durable_to <= self.lsn, "positions are in order");
        assert!(self.needs_proof_to <= self.durable_to, "what needs proof is durable");
        assert!(self.segment.offset <= self.segment.bytes, "batches stay inside their segment");
        assert!(self.segment.offset.is_multiple_of(BLOCK_BYTES as u64), "batches are aligned");
        assert_eq!(self.entries.appended - self.entries.formed, self.entries.queue.len() as u64);
        assert!(
            self.persisted.ticket <= self.entries.ticket_formed,
            "nothing is durable before it is formed"
        );
        if self.flight.is_none() && !self.poisoned {
            assert_eq!(self.durable_to, self.lsn, "without a write in flight all that was formed is durable");
        }
    }
}
