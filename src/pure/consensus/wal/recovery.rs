//! Recovery reads all segments. It returns the member's durable state, a verdict, and a fresh segment in which the
//! WAL continues.
//!
//! Recovery follows the valid batches from the WAL's first position. It stops at X, the first position without a
//! valid batch. Every valid header found anywhere, before or after X, claims that everything below some position
//! was durable when the header was written. M is the greatest of these positions. If X < M, the WAL is corrupt,
//! and recovery rejects it.
//!
//! No header covers the last batch before a crash. If that batch is broken within one sector, it is corrupt,
//! because sector writes are atomic. Recovery then rejects the WAL, since the batch may have been acknowledged.
//! Otherwise a power failure may have torn the batch, and it is discarded. Corruption can look the same, so the
//! verdict does not claim that nothing was acknowledged. The [`EndMark`] exposes such corruption, and a lost tail
//! of any length, unless the writes were the very last before a crash.
//!
//! The batches in [M, X) may be only in the page cache (if the process died but the machine did not). They are
//! therefore rewritten to their own segment, and synced before anything relies on them.

use std::collections::VecDeque;
use std::fmt;

use bytes::{Bytes, BytesMut};

use super::format::{
    BATCH_EARLY, BATCH_HEADER_BYTES, BatchHeader, FORMAT_VERSION, FrameKind, Lsn, SEGMENT_HEADER_BYTES,
    SegmentHead, SegmentHeader, WalFrame, WalIdentity, is_corrupt_header, is_corrupt_in_first_sector,
    is_zero, walk_frames,
};
use super::fresh::{
    FreshSegment, FreshSpec, TailBatch, build_fresh_segment, group_into_batches, kept_frames,
};
use super::{EndMark, NEXT_SEGMENT_DIVISOR, ResumePoint, SegmentSpan, WalConfig};
use crate::raft::{Entry, HardState};
use etchd_stdx::limits::log::{BLOCK_BYTES, REPLAY_BLOCK_BYTES};
use etchd_stdx::types::{LogIndex, Term};

/// The first block of a segment's file. It is shorter if the file is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentBlock {
    /// The number in the file's name.
    pub number: u64,
    /// At most [`SEGMENT_HEADER_BYTES`] bytes.
    pub bytes: Vec<u8>,
}

/// What is known before the segments are read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveryStart {
    /// Where reading begins: at the first batch of a segment. A checkpoint covers everything before it.
    pub first_lsn: Lsn,
    /// Number of the batch at that position.
    pub batch_number: u64,
    /// The position up to which the manifest recorded the WAL as durable, or 0.
    pub durable_to: Lsn,
    /// Term and index of the entry before the first one in the WAL.
    pub before: (Term, LogIndex),
}

impl RecoveryStart {
    /// Reads a WAL from its beginning.
    pub const WHOLE: RecoveryStart = RecoveryStart {
        first_lsn: Lsn(0),
        batch_number: 1,
        durable_to: Lsn(0),
        before: (Term(0), LogIndex(0)),
    };

    /// Reads a WAL from its beginning. Its first entry follows `before`.
    pub fn after(before: (Term, LogIndex)) -> RecoveryStart {
        RecoveryStart { before, ..RecoveryStart::WHOLE }
    }
}

/// Why a WAL is rejected. The member must not start with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub enum WalError {
    /// Something that was durable is missing.
    Corrupt(CorruptionSite),
    /// The WAL was written in another format version.
    OtherVersion {
        /// The segment whose header has that version.
        segment: u64,
        /// The version that was found.
        found: u32,
        /// The version that this code reads.
        known: u32,
    },
}

/// A corruption and its location.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CorruptionSite {
    /// Number of the corrupt segment.
    pub segment: u64,
    /// Offset in the segment's file, in bytes.
    pub offset: u64,
    /// The position at which reading stopped.
    pub lsn: Lsn,
    /// The position up to which the WAL is known to have been durable.
    pub durable_to: Lsn,
    /// The kind of corruption.
    pub corruption: WalCorruption,
}

impl fmt::Display for CorruptionSite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CorruptionSite { lsn, durable_to, corruption, .. } = self;
        if durable_to <= lsn {
            return write!(
                f,
                "{corruption}: a power failure cannot cause this, and the write may have been acknowledged"
            );
        }
        write!(
            f,
            "{corruption}: the WAL was durable up to position {}, but is readable only up to {}",
            durable_to.0, lsn.0
        )
    }
}

/// The kinds of corruption.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WalCorruption {
    /// The segment's header can't be read although batches follow it.
    SegmentHeader,
    /// The segment belongs to another data directory.
    ForeignSegment,
    /// The segment in which the WAL continues is missing, or its file is incomplete.
    MissingSegment,
    /// The file is shorter than it was.
    Truncated,
    /// The WAL looks complete, but ends before its [`EndMark`].
    LostEnd,
    /// There is no valid batch header.
    BatchHeader,
    /// A frame of the batch does not match its checksum.
    Frame,
    /// All checksums are right, but the content is impossible: a gap in the indexes, a committed entry that
    /// is overridden, a commit index past the end, or two identities.
    Content,
}

impl fmt::Display for WalCorruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            WalCorruption::SegmentHeader => "invalid segment header",
            WalCorruption::ForeignSegment => "the file belongs to another data directory",
            WalCorruption::MissingSegment => "the next segment is missing",
            WalCorruption::Truncated => "the file is truncated",
            WalCorruption::LostEnd => "the last writes or the last segment are missing",
            WalCorruption::BatchHeader => "invalid batch header",
            WalCorruption::Frame => "checksum mismatch",
            WalCorruption::Content => "the contents are inconsistent with the preceding records",
        })
    }
}

const OUTDATED_COPY: &str = "this is a copy of a data directory, and its WAL lacks the last writes of the original. \
                             That is expected if the member was running while it was copied";

/// How the WAL ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WalEnd {
    /// Nothing follows the last batch.
    Clean,
    /// The WAL ends before its [`EndMark`], which is a copy.
    OutdatedCopy,
    /// An incomplete batch follows, and is discarded. If a power failure tore the write, it was not acknowledged;
    /// if it was corrupted later, it may have been.
    Torn {
        /// Number of the segment.
        segment: u64,
        /// Offset in the segment's file, in bytes.
        offset: u64,
    },
}

impl WalEnd {
    /// Returns the warning for the operator if the WAL may lack writes.
    pub fn warning(&self) -> Option<String> {
        let (segment, offset) = match self {
            WalEnd::Clean => return None,
            WalEnd::OutdatedCopy => return Some(OUTDATED_COPY.to_owned()),
            WalEnd::Torn { segment, offset } => (segment, offset),
        };
        Some(format!(
            "the WAL ends with a torn write in segment {segment:016x} at byte {offset}, which is discarded. This is \
             expected after a power failure during a write, in which case the write was never acknowledged. If there \
             was no power failure, the disk corrupted the write, and the last change before the server stopped may be \
             lost"
        ))
    }
}

/// A directory without a WAL.
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct NoLog {
    number: u64,
    /// Numbers and sizes of segments left over from an interrupted startup.
    unused: Vec<(u64, u64)>,
}

impl NoLog {
    /// The state of an empty directory.
    pub const EMPTY: NoLog = NoLog { number: 1, unused: Vec::new() };

    /// The state of a directory whose segments, numbered up to `last`, were removed. The new WAL continues their
    /// numbering, so that no open file is mistaken for a new segment.
    pub fn after_segment(last: u64) -> NoLog {
        NoLog { number: last + 1, unused: Vec::new() }
    }

    /// Builds the first segment of a new member's WAL, and the point to pass to [`super::WalWriter::resume`] once
    /// that segment is on disk. `salt` is random, which keeps a client's payload from looking like a batch.
    pub fn create(
        &self,
        config: &WalConfig,
        salt: u64,
        identity: WalIdentity,
    ) -> (FreshSegment, ResumePoint) {
        self.create_after(config, salt, identity, HardState::default(), Default::default(), &[])
    }

    /// Like `create`, for a member whose state comes from outside this WAL, such as a snapshot. `entries` follow the
    /// entry `applied`. A checkpoint must cover everything up to `applied`, and must start recovery at
    /// [`RecoveryStart::after`].
    pub fn create_after(
        &self,
        config: &WalConfig,
        salt: u64,
        identity: WalIdentity,
        hard_state: HardState,
        applied: (Term, LogIndex),
        entries: &[Entry],
    ) -> (FreshSegment, ResumePoint) {
        let spec = FreshSpec {
            number: self.number,
            salt,
            identity,
            first_lsn: Lsn(0),
            before: applied,
            first_batch_number: 1,
            durable_to: Lsn(0),
            hard_state,
            last: entries.last().map_or(applied, |entry| (entry.term, entry.index)),
        };
        let (fresh, mut resume) = build_fresh_segment(config, &spec, group_into_batches(config, entries));
        resume.unused.clone_from(&self.unused);
        (fresh, resume)
    }
}

/// The content of a WAL.
#[derive(Debug)]
#[must_use]
pub struct RecoveredWal {
    /// The cluster and the member that the WAL belongs to.
    pub identity: WalIdentity,
    /// The last hard state. Its commit index is at most the last entry's index.
    pub hard_state: HardState,
    /// The entries that `WalRecovery::drain_committed` has not handed out, ascending and without gaps.
    pub entries: Vec<Entry>,
    /// Term and index of the last entry, or (0, 0) if there is none.
    pub last: (Term, LogIndex),
    /// The position at which reading ended (X).
    #[allow(dead_code, reason = "tests compare it with what was written")]
    pub end: Lsn,
    /// The position up to which the WAL is proven to have been durable (M).
    #[allow(dead_code, reason = "tests compare it with what was written")]
    pub durable_to: Lsn,
    /// How the WAL ended.
    pub verdict: WalEnd,
    /// True if the WAL may have lost its tail: it looks torn or truncated, or the next segment seems to be
    /// missing. This is no proof, but if a leader proves a loss, it distinguishes corruption from an old copy.
    pub has_suspect_end: bool,
    /// The writes to carry out before a message is sent or an entry counts as persisted.
    pub fresh: FreshSegment,
    /// The value for [`super::WalWriter::resume`] after those writes.
    pub resume: ResumePoint,
    /// The value for [`super::WalWriter::resume`] if the disk has no space for a fresh segment. The
    /// WAL then continues in the segment in which it ended. This is allowed only if everything that was read is
    /// known to be durable.
    pub in_place: ResumePoint,
}

/// The result of a successful recovery.
#[derive(Debug)]
#[must_use]
pub enum RecoveryOutcome {
    /// The directory has no WAL.
    NoLog(NoLog),
    /// The directory has a WAL, with this content.
    Log(Box<RecoveredWal>),
}

/// A recovery in progress. Segments are read one at a time:
///
/// ```text
/// let mut recovery = WalRecovery::new(config, start, first blocks of all files)?;
/// while let Some(number) = recovery.poll_segment() {
///     if recovery.skip_segment(its size) { continue }      optional: saves reading
///     recovery.handle_segment(number, its whole file)?;
///     recovery.drain_committed(|entry| replay);      optional: keeps memory small
/// }
/// match recovery.finish(the end mark)? { .. }
/// ```
///
/// Entries are not final until `finish` has succeeded. If it rejects the WAL, drop everything built from them.
#[derive(Debug)]
pub struct WalRecovery {
    config: WalConfig,
    segments: Vec<ScannedWalSegment>,
    /// Index of the segment that is read next.
    at: usize,
    salt: Option<u64>,
    /// The greatest position that was claimed to be durable so far (M).
    durable_to: Lsn,
    /// Where reading began. A checkpoint covers everything before it.
    first_lsn: Lsn,
    /// The current position, and finally the one at which reading stopped.
    lsn: Lsn,
    batch_number: u64,
    stop: Option<ScanStop>,
    /// A segment without a header whose batches begin at the current position.
    suspect: Option<u64>,
    state: FrameState,
    /// The last batches that were read. At the end they include at least all from M on.
    tail: VecDeque<TailBatch>,
    /// First position of the segment that is being read.
    segment_first_lsn: Lsn,
    /// True if that segment holds a batch that was written after its header was synced.
    segment_header_is_durable: bool,
}

#[derive(Debug)]
struct ScannedWalSegment {
    number: u64,
    header: Option<SegmentHeader>,
    /// First position that a later segment overrides.
    end: Lsn,
    /// True if there is no header although the first block is not empty.
    headless: bool,
    /// Size of the file in bytes, once it was read.
    bytes: u64,
    /// Where the WAL begins in this segment, if the segment holds any of its batches.
    used: Option<RecoveryStart>,
}

#[derive(Debug, Clone, Copy)]
struct ScanStop {
    segment: u64,
    offset: u64,
    corruption: WalCorruption,
    /// True if nothing there belongs to the WAL.
    clean: bool,
    /// True if the bytes there were once a complete batch, whatever the headers claim.
    was_whole: bool,
}

/// The state that results from the frames.
#[derive(Debug, Default)]
struct FrameState {
    identity: Option<WalIdentity>,
    hard_state: HardState,
    entries: VecDeque<Entry>,
    last: (Term, LogIndex),
    handed_out: LogIndex,
    /// Index of the last committed entry that was handed out. Unlike `handed_out`, it does not count the entry
    /// before the WAL.
    settled: LogIndex,
    /// Term of the last entry that was handed out, or of the entry before the WAL.
    handed_out_term: Term,
    /// The unused rest of the block into which payloads are copied.
    block: BytesMut,
    /// The size of the next block, unless a payload is longer.
    block_bytes: usize,
}

impl WalRecovery {
    /// Begins with the first block of every segment file in the directory, in any order.
    ///
    /// # Errors
    /// A segment has another format version or belongs to another data directory.
    pub fn new(
        config: WalConfig,
        start: RecoveryStart,
        mut blocks: Vec<SegmentBlock>,
    ) -> Result<WalRecovery, WalError> {
        blocks.sort_unstable_by_key(|block| block.number);
        let mut segments = Vec::with_capacity(blocks.len());
        let (mut salt, mut durable_to) = (None, start.durable_to);
        for SegmentBlock { number, bytes } in blocks {
            let header = match SegmentHeader::decode(&bytes) {
                SegmentHead::Header(header) => Some(header).filter(|header| header.number == number),
                SegmentHead::OtherVersion(found) => {
                    return Err(WalError::OtherVersion { segment: number, found, known: FORMAT_VERSION });
                }
                SegmentHead::None => None,
            };
            if let Some(header) = header {
                if *salt.get_or_insert(header.salt) != header.salt {
                    let corruption = WalCorruption::ForeignSegment;
                    let lsn = header.first_lsn;
                    return Err(WalError::Corrupt(CorruptionSite {
                        segment: number,
                        offset: 0,
                        lsn,
                        durable_to,
                        corruption,
                    }));
                }
                durable_to = durable_to.max(header.durable_to);
            }
            let headless = header.is_none() && !is_zero(&bytes);
            segments.push(ScannedWalSegment {
                number,
                header,
                end: Lsn(u64::MAX),
                headless,
                bytes: 0,
                used: None,
            });
        }
        // Each segment ends at the lowest position at which a later one begins.
        let mut end = Lsn(u64::MAX);
        for segment in segments.iter_mut().rev() {
            segment.end = end;
            end = segment.header.map_or(end, |header| end.min(header.first_lsn));
        }
        let (term, index) = start.before;
        let state = FrameState {
            last: start.before,
            handed_out: index,
            settled: LogIndex(0),
            handed_out_term: term,
            // The commit index on disk may be older than the entries there. A checkpoint may know a newer
            // one.
            hard_state: HardState { term, ..HardState::default() },
            ..FrameState::default()
        };
        let (lsn, batch_number) = (start.first_lsn, start.batch_number);
        Ok(WalRecovery {
            config,
            segments,
            at: 0,
            salt,
            durable_to,
            first_lsn: lsn,
            lsn,
            batch_number,
            stop: None,
            suspect: None,
            state,
            tail: VecDeque::new(),
            segment_first_lsn: lsn,
            segment_header_is_durable: false,
        })
    }

    /// Returns the number of the segment to read next.
    pub fn poll_segment(&self) -> Option<u64> {
        self.segments.get(self.at).map(|segment| segment.number)
    }

    /// Skips the segment that [`WalRecovery::poll_segment`] returned, if it ends before the position where reading
    /// begins. `bytes` is the size of its file. Returns false if the segment has to be read.
    pub fn skip_segment(&mut self, bytes: u64) -> bool {
        let segment = &mut self.segments[self.at];
        let is_covered = self.stop.is_none() && segment.header.is_some() && segment.end <= self.first_lsn;
        if is_covered {
            segment.bytes = bytes;
            self.at += 1;
        }
        is_covered
    }

    /// Replays the segment that [`WalRecovery::poll_segment`] returned; `image` is its whole file. Past the end of the
    /// WAL, it only reads the batch headers' `durable_to`. It keeps no reference to `image`, so startup holds only one
    /// file in memory at a time.
    ///
    /// # Errors
    /// The WAL is certainly corrupt.
    pub fn handle_segment(&mut self, number: u64, image: Bytes) -> Result<(), WalError> {
        assert_eq!(self.poll_segment(), Some(number), "segments are read in the order that is asked for");
        let segment = &self.segments[self.at];
        let (header, end) = (segment.header, segment.end);
        self.segments[self.at].bytes = image.len() as u64;
        self.state.block_bytes = image.len().min(REPLAY_BLOCK_BYTES);
        self.at += 1;
        let Some(header) = header else { return self.scan_without_header(number, &image) };
        let mut offset = SEGMENT_HEADER_BYTES as u64;
        if self.stop.is_none() && header.first_lsn <= self.lsn && self.lsn < end {
            if header.first_lsn < self.lsn {
                // Two headers claim the same range, which no crash leaves behind.
                return Err(self.corruption_error(number, 0, WalCorruption::Content));
            }
            offset = self.replay_segment(&header, end, &image)?;
            self.tail.iter_mut().for_each(|batch| batch.bytes = Bytes::copy_from_slice(&batch.bytes));
        } else if self.stop.is_none() && self.lsn < header.first_lsn && header.first_lsn < end {
            self.stop = Some(self.stop_at_gap(number));
        }
        if let Some(stop) = self.stop {
            self.scan_for_durable_to(&header, &image, offset);
            // There is no need to read on, unless a missing header may be the reason for the stop.
            if self.segments[self.at..].iter().all(|segment| !segment.headless) {
                self.check_stop(stop)?;
            }
        }
        Ok(())
    }

    /// The payloads of the entries read so far, in order. The caller may move them elsewhere, or drop those that
    /// it will not use.
    pub fn payloads_mut(&mut self) -> impl Iterator<Item = (LogIndex, &mut Bytes)> {
        self.state.entries.iter_mut().map(|entry| (entry.index, &mut entry.payload))
    }

    /// Removes the committed entries read so far, and passes them to `each` in order. No later record can override
    /// them.
    #[cfg(any(test, feature = "internals"))]
    pub fn drain_committed(&mut self, mut each: impl FnMut(Entry)) {
        while let Some(entry) = self.state.entries.front()
            && entry.index <= self.state.hard_state.commit
        {
            self.state.handed_out = entry.index;
            self.state.settled = entry.index;
            self.state.handed_out_term = entry.term;
            each(self.state.entries.pop_front().expect("seen above"));
        }
    }

    /// Ends recovery after the last segment. Returns the recovered state, and a fresh segment that repeats the last
    /// batches, which are not proven durable. The WAL must reach the end mark, unless the directory is a copy.
    ///
    /// # Errors
    /// The WAL is corrupt at a position that was durable.
    pub fn finish(mut self, mark: Option<EndMark>) -> Result<RecoveryOutcome, WalError> {
        assert_eq!(self.poll_segment(), None, "all segments were read");
        let highest = self.segments.last().map_or(0, |segment| segment.number);
        let number = highest
            .checked_add(1)
            .ok_or_else(|| self.corruption_error(highest, 0, WalCorruption::ForeignSegment))?;
        let stop = self.stop.unwrap_or_else(|| self.stop_at_gap(highest));
        let blamed = self.suspect.filter(|_| stop.clean).map_or(stop, |segment| ScanStop {
            segment,
            offset: 0,
            corruption: WalCorruption::SegmentHeader,
            clean: false,
            was_whole: false,
        });
        self.check_stop(blamed)?;
        let unreached =
            mark.filter(|mark| self.ends_before(*mark) && !self.config.injected_bugs.ignores_end_mark());
        if unreached.is_some_and(|mark| !mark.is_copy || self.salt.is_none()) {
            let corruption =
                if blamed.clean || self.salt.is_none() { WalCorruption::LostEnd } else { blamed.corruption };
            return Err(self.corruption_error(blamed.segment, blamed.offset, corruption));
        }
        let (Some(salt), Some(identity)) = (self.salt, self.state.identity) else {
            if self.salt.is_some() && self.lsn > Lsn(0) {
                return Err(self.corruption_error(stop.segment, stop.offset, WalCorruption::Content));
            }
            let unused = numbers_and_sizes(&self.segments, |segment| segment.used.is_none());
            return Ok(RecoveryOutcome::NoLog(NoLog { number, unused }));
        };
        if self.state.hard_state.commit > self.state.last.1 {
            return Err(self.corruption_error(stop.segment, stop.offset, WalCorruption::Content));
        }
        // Headers after the end may have raised the claims.
        self.trim_tail();
        let first_lsn = self.tail.front().map_or(self.lsn, |batch| batch.header.lsn);
        if self.durable_to < first_lsn {
            // The recorded position is inside a batch.
            return Err(self.corruption_error(stop.segment, stop.offset, WalCorruption::Content));
        }
        // If the segment's header was never synced, it may be missing at the next start, together with what
        // it claims.
        let proven = if self.segment_header_is_durable { self.lsn } else { self.segment_first_lsn };
        let spec = FreshSpec {
            number,
            salt,
            identity,
            first_lsn,
            before: self.tail.front().map_or(self.state.last, |batch| batch.before),
            first_batch_number: self.batch_number - self.tail.len() as u64,
            durable_to: self.durable_to.min(proven),
            hard_state: self.state.hard_state,
            last: self.state.last,
        };
        let (mut fresh, mut resume) =
            build_fresh_segment(&self.config, &spec, self.tail.iter().map(kept_frames).collect());
        // A segment whose batches are being moved is never recycled: until the fresh segment has its header, it
        // holds their only copy. Nor is a segment that is overridden only by a header that may never have been
        // synced.
        let may_count_again = |segment: &ScannedWalSegment| {
            !self.segment_header_is_durable
                && segment.header.is_some()
                && segment.end >= self.segment_first_lsn
        };
        let is_retained = |segment: &ScannedWalSegment| {
            let is_released =
                |header: SegmentHeader| header.first_lsn < segment.end && segment.end <= self.first_lsn;
            self.config.retained_bytes > 0 && segment.header.is_some_and(is_released)
        };
        let is_spare = |segment: &&ScannedWalSegment| {
            segment.used.is_none()
                && !is_retained(segment)
                && !may_count_again(segment)
                && segment.bytes >= fresh.segment_bytes
        };
        let spare = self.segments.iter().filter(is_spare).min_by_key(|segment| segment.bytes);
        let spare = spare.map(|segment| (segment.number, segment.bytes));
        // A segment that was moved as a whole is not needed any more either.
        let former = |segment: &ScannedWalSegment| segment.used.filter(|start| start.first_lsn < first_lsn);
        let span =
            |s: &ScannedWalSegment| Some(SegmentSpan { number: s.number, bytes: s.bytes, start: former(s)? });
        resume.former = self.segments.iter().filter_map(span).collect();
        resume.unused = numbers_and_sizes(&self.segments, |segment| former(segment).is_none());
        if let Some((number, bytes)) = spare {
            fresh.recycled = Some(number);
            fresh.segment_bytes = bytes;
            resume.segment_bytes = bytes;
            resume.unused.retain(|(unused, _)| *unused != number);
        }
        let in_place = self.in_place_resume_point(salt, identity, highest);
        let verdict = match unreached {
            Some(_) => WalEnd::OutdatedCopy,
            None if stop.clean => WalEnd::Clean,
            None => WalEnd::Torn { segment: stop.segment, offset: stop.offset },
        };
        let has_suspect_end = unreached.is_some() || self.is_suspect_end(stop);
        Ok(RecoveryOutcome::Log(Box::new(RecoveredWal {
            identity,
            hard_state: self.state.hard_state,
            entries: self.state.entries.into(),
            last: self.state.last,
            end: self.lsn,
            durable_to: self.durable_to,
            verdict,
            has_suspect_end,
            fresh,
            resume,
            in_place,
        })))
    }

    /// True if the WAL has fewer batches than `mark` records. Also true if there are segment files but none has a valid
    /// header: without a mark, those would look like the remains of an interrupted startup.
    fn ends_before(&self, mark: EndMark) -> bool {
        self.salt.map_or(!self.segments.is_empty(), |salt| mark.is_past(salt, self.batch_number - 1))
    }

    /// True if the WAL may have lost its tail: it ends in a torn batch, less than a block of its segment is left,
    /// or the next segment is missing although it should have been created by now.
    fn is_suspect_end(&self, stop: ScanStop) -> bool {
        let size_of = |number| self.segments.iter().find(|it| it.number == number).map(|it| it.bytes);
        let bytes = size_of(stop.segment).unwrap_or(0);
        let has_next = size_of(stop.segment + 1) > Some(SEGMENT_HEADER_BYTES as u64);
        let lacks_next = stop.offset > bytes / NEXT_SEGMENT_DIVISOR && !has_next;
        !stop.clean || stop.offset + BLOCK_BYTES as u64 > bytes || lacks_next
    }

    /// The resume point for a writer that continues in the segment where the WAL ended, instead of in a fresh one.
    /// `highest` is the greatest segment number in the directory.
    fn in_place_resume_point(&self, salt: u64, identity: WalIdentity, highest: u64) -> ResumePoint {
        let is_last = |segment: &&ScannedWalSegment| {
            segment.header.is_some_and(|h| h.first_lsn == self.segment_first_lsn)
        };
        let last = self.segments.iter().rfind(is_last).expect("the walk was in it");
        // That segment may have no batch yet.
        let here = RecoveryStart {
            first_lsn: self.lsn,
            batch_number: self.batch_number,
            durable_to: self.lsn,
            before: self.state.last,
        };
        let others = || self.segments.iter().filter(|segment| segment.number != last.number);
        let span =
            |s: &ScannedWalSegment| Some(SegmentSpan { number: s.number, bytes: s.bytes, start: s.used? });
        ResumePoint {
            salt,
            identity,
            segment: last.number,
            segment_bytes: last.bytes,
            offset: SEGMENT_HEADER_BYTES as u64 + self.lsn.0 - self.segment_first_lsn.0,
            lsn: self.lsn,
            claimed: self.durable_to.min(self.lsn),
            batch_number: self.batch_number,
            hard_state: self.state.hard_state,
            last: self.state.last,
            start: last.used.unwrap_or(here),
            former: others().filter_map(span).collect(),
            unused: numbers_and_sizes(others(), |segment| segment.used.is_none()),
            highest,
        }
    }

    /// Replays a segment's batches up to the WAL position `end`, and returns the file offset reached. Sets `self.stop`
    /// if it finds no valid batch before `end`.
    fn replay_segment(&mut self, header: &SegmentHeader, end: Lsn, image: &Bytes) -> Result<u64, WalError> {
        let mut offset = SEGMENT_HEADER_BYTES as u64;
        self.segment_first_lsn = header.first_lsn;
        self.segment_header_is_durable = false;
        let start = RecoveryStart {
            first_lsn: self.lsn,
            batch_number: self.batch_number,
            durable_to: self.lsn,
            before: self.state.last,
        };
        while self.lsn < end {
            match self.read_batch(header, end, image, offset) {
                Ok((batch, frames)) => {
                    self.accept(&batch, &frames, image, offset)?;
                    offset += u64::from(batch.bytes);
                    self.trim_tail();
                }
                Err(stop) => {
                    self.stop = Some(stop);
                    break;
                }
            }
        }
        let is_used = offset > SEGMENT_HEADER_BYTES as u64;
        self.segments[self.at - 1].used = is_used.then_some(start);
        Ok(offset)
    }

    /// Returns the valid batch at the current position, with all its frames, or the reason why there is none.
    /// Changes nothing.
    fn read_batch<'a>(
        &self,
        header: &SegmentHeader,
        end: Lsn,
        image: &'a [u8],
        offset: u64,
    ) -> Result<(BatchHeader, Vec<WalFrame<'a>>), ScanStop> {
        let stop = |at, corruption, was_whole| ScanStop {
            segment: header.number,
            offset: at,
            corruption,
            clean: false,
            was_whole,
        };
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let rest = image.get(start..).unwrap_or(&[]);
        let head = &rest[..rest.len().min(BATCH_HEADER_BYTES)];
        if head.len() < BATCH_HEADER_BYTES && (image.len() as u64) < header.file_bytes {
            return Err(stop(offset, WalCorruption::Truncated, true));
        }
        let found = BatchHeader::decode(head).filter(|batch| {
            batch.segment == header.number
                && batch.salt == header.salt
                && batch.lsn == self.lsn
                && batch.batch_number == self.batch_number
                && has_plausible_durable_to(batch)
                && u64::from(batch.bytes) <= end.0 - self.lsn.0
        });
        let Some(batch) = found else {
            let was_whole = is_corrupt_header(head, &self.expected_header(header));
            let clean = !was_whole && is_clean_end(header.number, rest);
            return Err(ScanStop { clean, ..stop(offset, WalCorruption::BatchHeader, was_whole) });
        };
        let Some(bytes) = rest.get(..batch.bytes as usize) else {
            // The writer never writes past the end of a file, so the file was longer.
            return Err(stop(offset, WalCorruption::Frame, true));
        };
        let mut frames = Vec::new();
        let checked = !self.config.injected_bugs.ignores_checksums();
        walk_frames(&batch, bytes, checked, |frame, _| frames.push(frame)).map_err(|broken| {
            let was_whole = is_corrupt_in_first_sector(&batch, bytes, broken);
            stop(offset + broken.0, WalCorruption::Frame, was_whole)
        })?;
        Ok((batch, frames))
    }

    /// Returns the fields of the next batch's header that are known before it is read.
    fn expected_header(&self, segment: &SegmentHeader) -> BatchHeader {
        BatchHeader {
            bytes: 0,
            used_bytes: 0,
            segment: segment.number,
            salt: segment.salt,
            lsn: self.lsn,
            batch_number: self.batch_number,
            durable_to: Lsn(0),
            frames: 0,
            flags: 0,
        }
    }

    /// Applies the frames of a valid batch, advances the position past it, and adds it to the tail. Fails if a
    /// frame is impossible.
    fn accept(
        &mut self,
        batch: &BatchHeader,
        frames: &[WalFrame<'_>],
        image: &Bytes,
        offset: u64,
    ) -> Result<(), WalError> {
        let before = self.state.last;
        for frame in frames {
            if !self.state.accept(frame) {
                return Err(self.corruption_error(batch.segment, offset, WalCorruption::Content));
            }
        }
        self.durable_to = self.durable_to.max(batch.durable_to);
        self.segment_header_is_durable |= !was_written_before_header(batch);
        self.lsn = self.lsn.plus(u64::from(batch.bytes));
        self.batch_number += 1;
        let start = usize::try_from(offset).expect("the batch was read there");
        let bytes = image.slice(start..start + batch.bytes as usize);
        self.tail.push_back(TailBatch { header: *batch, bytes, before });
        Ok(())
    }

    /// Drops the batches that are proven durable from `tail`, the list of batches to copy to the fresh segment. The
    /// current segment is copied whole in two cases. If it is nearly empty, copying frees its file, so that a crash
    /// loop does not leave a segment behind each time. If all its batches were written before its header, that header
    /// may never have been synced, and the batches are invalid without it.
    fn trim_tail(&mut self) {
        let little = self.lsn.0 - self.segment_first_lsn.0 <= self.config.segment_bytes_first / 8;
        let moved = little || !self.segment_header_is_durable;
        let keep_from = if moved { self.segment_first_lsn.min(self.durable_to) } else { self.durable_to };
        while self.tail.front().is_some_and(|batch| batch.header.lsn < keep_from) {
            self.tail.pop_front();
        }
    }

    /// Scans the blocks after the end of the WAL, from the file offset `from` on, and raises `self.durable_to` to the
    /// highest `durable_to` in any batch header there.
    fn scan_for_durable_to(&mut self, header: &SegmentHeader, image: &[u8], from: u64) {
        let from = usize::try_from(from).unwrap_or(usize::MAX);
        for offset in (from..image.len()).step_by(BLOCK_BYTES) {
            let lsn = header.first_lsn.plus((offset - SEGMENT_HEADER_BYTES) as u64);
            let found = BatchHeader::decode(&image[offset..]).filter(|batch| {
                batch.segment == header.number
                    && batch.salt == header.salt
                    && batch.lsn == lsn
                    && has_plausible_durable_to(batch)
            });
            self.durable_to = self.durable_to.max(found.map_or(Lsn(0), |batch| batch.durable_to));
        }
    }

    /// Scans a segment without a valid header, and raises `durable_to` to what its batches record. Fails if one of
    /// them was written after the header was durable, since the header is then corrupt and not merely unwritten.
    fn scan_without_header(&mut self, number: u64, image: &[u8]) -> Result<(), WalError> {
        for offset in (SEGMENT_HEADER_BYTES..image.len()).step_by(BLOCK_BYTES) {
            let found = BatchHeader::decode(&image[offset..]).filter(|batch| {
                // Other batches are left over from before the file was recycled, or a checkpoint covers them.
                // Neither kind is needed.
                batch.segment == number
                    && batch.lsn >= self.first_lsn
                    && self.salt.is_none_or(|salt| salt == batch.salt)
                    && has_plausible_durable_to(batch)
            });
            let Some(batch) = found else { continue };
            self.durable_to = self.durable_to.max(batch.durable_to);
            if batch.lsn == self.lsn {
                // The WAL would continue here. If it must continue, this segment is the corrupt one.
                self.suspect = Some(number);
            }
            if !was_written_before_header(&batch) && !self.config.injected_bugs.cuts_at_corruption() {
                return Err(self.corruption_error(number, 0, WalCorruption::SegmentHeader));
            }
        }
        Ok(())
    }

    /// Fails if reading stopped below a position that was claimed to be durable, or at a batch that was once
    /// complete.
    fn check_stop(&self, stop: ScanStop) -> Result<(), WalError> {
        let is_corruption = self.lsn < self.durable_to || stop.was_whole;
        if is_corruption && !self.config.injected_bugs.cuts_at_corruption() {
            return Err(self.corruption_error(stop.segment, stop.offset, stop.corruption));
        }
        Ok(())
    }

    /// Builds the reason for stopping when no segment has the next batch. If a segment after the last used segment has
    /// a corrupt header, it is blamed. Otherwise a missing segment is reported at `segment`.
    fn stop_at_gap(&self, segment: u64) -> ScanStop {
        let read = &self.segments[..self.at];
        let headless = read.iter().rev().take_while(|s| s.used.is_none()).find(|s| s.headless);
        let (segment, corruption) = headless
            .map_or((segment, WalCorruption::MissingSegment), |s| (s.number, WalCorruption::SegmentHeader));
        ScanStop { segment, offset: 0, corruption, clean: self.segments.is_empty(), was_whole: false }
    }

    fn corruption_error(&self, segment: u64, offset: u64, corruption: WalCorruption) -> WalError {
        let (lsn, durable_to) = (self.lsn, self.durable_to);
        WalError::Corrupt(CorruptionSite { segment, offset, lsn, durable_to, corruption })
    }
}

/// Returns the numbers and sizes of the segments that `which` selects.
fn numbers_and_sizes<'a>(
    segments: impl IntoIterator<Item = &'a ScannedWalSegment>,
    which: impl Fn(&ScannedWalSegment) -> bool,
) -> Vec<(u64, u64)> {
    segments
        .into_iter()
        .filter(|segment| which(segment))
        .map(|segment| (segment.number, segment.bytes))
        .collect()
}

/// True if `rest`, the bytes after the last batch of segment `number`, is no torn write: it starts with zeros, or has
/// blocks from before the file was recycled.
pub(super) fn is_clean_end(number: u64, rest: &[u8]) -> bool {
    let mut blocks = rest.as_chunks::<BLOCK_BYTES>().0.iter();
    is_zero(&rest[..rest.len().min(BATCH_HEADER_BYTES)])
        || blocks.any(|block| BatchHeader::decode(block).is_some_and(|batch| batch.segment != number))
}

/// True for a batch that was written before its segment's header, as the batches of a fresh segment are.
fn was_written_before_header(batch: &BatchHeader) -> bool {
    batch.flags & BATCH_EARLY != 0
}

/// False if the batch's `durable_to` lies beyond the batch's own position, unless the batch has `BATCH_EARLY`. Recovery
/// sets that flag on its copies of older batches, for which such a value is valid.
fn has_plausible_durable_to(batch: &BatchHeader) -> bool {
    was_written_before_header(batch) || batch.durable_to <= batch.lsn
}

impl FrameState {
    /// Applies one frame. Returns false if the frame is impossible at this position.
    fn accept(&mut self, frame: &WalFrame<'_>) -> bool {
        match frame.kind {
            FrameKind::Identity => {
                let Some(identity) = frame.identity() else { return false };
                *self.identity.get_or_insert(identity) == identity
            }
            FrameKind::HardState => {
                let Some(state) = frame.hard_state() else { return false };
                let forward = self.hard_state.term <= state.term && self.hard_state.commit <= state.commit;
                self.hard_state = state;
                forward
            }
            FrameKind::Entry => self.accept_entry(frame),
            // This version writes no such frames. If a reader skipped one, it would start with the wrong
            // state.
            FrameKind::SnapshotMarker | FrameKind::ConfState => false,
        }
    }

    /// Applies an entry frame. A repeated index replaces all entries from that index on. Returns false if the frame
    /// would replace a committed entry, leave a gap, or lower the term.
    fn accept_entry(&mut self, frame: &WalFrame<'_>) -> bool {
        let index = frame.index;
        if index > self.last.1.next() || index <= self.settled {
            return false;
        }
        // When the first segment began, not all entries before it were committed, and a leader may have
        // replaced some of them. The checkpoint covers those that were.
        if index <= self.handed_out {
            self.handed_out = LogIndex(index.0 - 1);
        }
        let keep = usize::try_from(index.0 - self.handed_out.0 - 1).unwrap_or(usize::MAX);
        self.entries.truncate(keep);
        let term_before = self.entries.back().map_or(self.handed_out_term, |entry| entry.term);
        if frame.term < term_before {
            return false;
        }
        self.last = (frame.term, index);
        let payload = self.copy_payload(frame.payload);
        self.entries.push_back(Entry { term: frame.term, index, kind: frame.entry_kind, payload });
        true
    }

    /// Copies a payload into a buffer that is shared with neighbouring payloads (see `REPLAY_BLOCK_BYTES`).
    fn copy_payload(&mut self, payload: &[u8]) -> Bytes {
        if self.block.capacity() < payload.len() {
            self.block = BytesMut::with_capacity(payload.len().max(self.block_bytes));
        }
        self.block.extend_from_slice(payload);
        self.block.split().freeze()
    }
}
