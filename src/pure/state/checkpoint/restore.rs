//! Reads the files of a checkpoint and restores the state.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use super::format::{FormatError, Manifest, ReplicatedState, SegmentEntry};
use super::writer::Checkpointer;
use etchd_consensus::wal::{RecoveryStart, WalIdentity};
use etchd_stdx::append::{AppendBuf, PageSource};
use etchd_stdx::types::{LogIndex, Term};
use etchd_stdx::workers::Workers;
use etchd_store::files::FileName;
use etchd_store::mvcc::{CheckedImage, ScannedSegment, SegmentCorruption, SegmentScan, Store, StoreLoader};
use etchd_store::revfile::HeaderError;

/// Why a checkpoint can't be used. The member must not start without it, because the WAL before it no longer
/// exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CorruptFile {
    /// The corrupt file.
    pub file: FileName,
    /// The kind of corruption.
    pub kind: CorruptionKind,
}

/// How a file is corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CorruptionKind {
    /// The manifest or the state file can't be decoded.
    Format(FormatError),
    /// The file is shorter or longer than the manifest says.
    Size {
        /// The size in the manifest, in bytes.
        expected: u64,
        /// The actual size, in bytes.
        found: u64,
    },
    /// A segment of records is corrupt.
    Records(SegmentCorruption),
}

impl CorruptionKind {
    /// True if the file is intact, but has a format that this release does not know.
    pub fn is_other_version(self) -> bool {
        matches!(
            self,
            CorruptionKind::Format(FormatError::OtherVersion(_))
                | CorruptionKind::Records(SegmentCorruption::Header(HeaderError::OtherVersion(_)))
        )
    }
}

impl fmt::Display for CorruptionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use SegmentCorruption::{Header, Order, Record};
        match self {
            CorruptionKind::Format(FormatError::Corrupt) => write!(f, "its contents are corrupt"),
            CorruptionKind::Format(FormatError::OtherVersion(version))
            | CorruptionKind::Records(Header(HeaderError::OtherVersion(version))) => {
                write!(f, "it has format {version}, which this version does not read")
            }
            CorruptionKind::Size { expected, found } => {
                write!(f, "it has {found} bytes instead of {expected}")
            }
            CorruptionKind::Records(Header(HeaderError::Corrupt)) => write!(f, "its first page is corrupt"),
            CorruptionKind::Records(Header(HeaderError::OtherFile(number))) => {
                write!(f, "it has the contents of {}", FileName::Records(*number))
            }
            CorruptionKind::Records(Record { offset }) => write!(f, "the record at byte {offset} is corrupt"),
            CorruptionKind::Records(Order { offset }) => {
                write!(f, "the record at byte {offset} is out of order")
            }
        }
    }
}

/// The state with which a member starts.
pub struct RestoredState {
    /// The key space.
    pub store: Store,
    /// The replicated state without the keys.
    pub replicated: ReplicatedState,
    /// The term and the index of the last entry whose effect is in the state; (0, 0) for a new member.
    pub applied: (Term, LogIndex),
    /// The position from which the WAL must be replayed.
    pub log: RecoveryStart,
    /// The cluster and the member to which the data belongs; `None` for the empty checkpoint.
    pub identity: Option<WalIdentity>,
    /// Writes the next checkpoint.
    pub checkpointer: Checkpointer,
}

impl RestoredState {
    /// The initial state for a directory without a checkpoint. `names` are the leftover files in the directory, which
    /// are queued for removal.
    pub fn empty(hash_seed: u64, pages: PageSource, names: &[FileName]) -> RestoredState {
        let (records, checkpoints) = highest_file_numbers(names);
        let mut store = Store::with_page_source(hash_seed, pages);
        store.skip_file_numbers(records);
        RestoredState {
            store,
            replicated: ReplicatedState::default(),
            applied: Default::default(),
            log: RecoveryStart::WHOLE,
            identity: None,
            checkpointer: Checkpointer::resume(checkpoints, BTreeSet::new(), names.iter().copied().collect()),
        }
    }
}

/// Verifies every byte of a segment's file, whose expected length is `bytes`. Any thread may do this.
///
/// # Errors
/// The corruption that was found.
pub fn check_segment(
    name: FileName,
    bytes: u64,
    image: Arc<AppendBuf>,
) -> Result<CheckedImage, CorruptionKind> {
    check_size(bytes, &image)?;
    CheckedImage::new(name.number(), image).map_err(CorruptionKind::Records)
}

fn check_size(expected: u64, image: &AppendBuf) -> Result<(), CorruptionKind> {
    let found = image.len() as u64;
    if found == expected { Ok(()) } else { Err(CorruptionKind::Size { expected, found }) }
}

/// A segment of a checkpoint that is being read.
pub struct SegmentRead<'a> {
    /// The expected size of the file.
    bytes: u64,
    records: SegmentScan<'a>,
}

impl SegmentRead<'_> {
    /// Continues the scan with `window`, the file's bytes from `start` on. Returns the offset of the first record
    /// that is left. See [`SegmentScan::advance`].
    pub fn advance(&mut self, start: usize, window: &[u8]) -> usize {
        self.records.advance(start, window)
    }

    /// Checks and scans the rest. `image` is the whole file.
    ///
    /// # Errors
    /// The corruption that was found.
    pub fn finish(self, image: Arc<AppendBuf>) -> Result<ScannedSegment, CorruptionKind> {
        check_size(self.bytes, &image)?;
        self.records.finish(image).map_err(CorruptionKind::Records)
    }
}

/// Checks every byte of any file of a checkpoint. Any thread may do this. `bytes` is the size that a
/// revision file should have, if that is known.
///
/// # Errors
/// The corruption that was found.
pub fn check_file(name: FileName, bytes: Option<u64>, content: Arc<AppendBuf>) -> Result<(), CorruptionKind> {
    match name {
        FileName::Records(_) => {
            let bytes = bytes.unwrap_or(content.len() as u64);
            check_segment(name, bytes, content).map(drop)
        }
        FileName::State(_) => {
            ReplicatedState::decode(content.bytes()).map(drop).map_err(CorruptionKind::Format)
        }
        FileName::Manifest(_) | FileName::Unfinished(_) => {
            Manifest::decode(content.bytes()).map(drop).map_err(CorruptionKind::Format)
        }
    }
}

/// The highest file numbers in use, as (record files, checkpoint files). New files need higher numbers, or they would
/// be deleted along with the leftovers of an unfinished checkpoint.
fn highest_file_numbers(names: &[FileName]) -> (u64, u64) {
    let last = |of_records: bool| {
        let numbers = names.iter().filter(|name| matches!(name, FileName::Records(_)) == of_records);
        numbers.map(|name| name.number()).max().unwrap_or(0)
    };
    (last(true), last(false))
}

/// A checkpoint that is being read:
///
/// ```text
/// let Some(newest) = CheckpointReader::newest(&names) else { RestoredState::empty(..) };
/// let mut restore = CheckpointReader::new(newest, manifest's bytes, ..)?;
/// restore.add_state(bytes of the state with the same number)?;
/// for (nth, file, bytes) in restore.next_segments() {          until there are none
///     let scanned = restore.scan(nth).finish(image of the file);      on any thread, in any order
///     restore.add_segment(scanned)?;
/// }
/// restore.finish(&names, workers)
/// ```
pub struct CheckpointReader {
    number: u64,
    manifest: Manifest,
    replicated: ReplicatedState,
    loader: StoreLoader,
    /// The number of segments that were added.
    added: usize,
    /// How many bytes of segments to read at a time, if they are mapped and not loaded.
    step_bytes: Option<u64>,
}

impl CheckpointReader {
    /// The newest manifest among the files of a directory, which is the valid one.
    pub fn newest(names: &[FileName]) -> Option<FileName> {
        names.iter().copied().filter(|name| matches!(name, FileName::Manifest(_))).max()
    }

    /// Starts a restore from the content of the manifest.
    ///
    /// # Errors
    /// The manifest is corrupt.
    pub fn new(
        name: FileName,
        bytes: &[u8],
        hash_seed: u64,
        pages: PageSource,
    ) -> Result<CheckpointReader, CorruptFile> {
        let FileName::Manifest(number) = name else { panic!("{name} is no manifest") };
        let manifest = Manifest::decode(bytes)
            .map_err(|error| CorruptFile { file: name, kind: CorruptionKind::Format(error) })?;
        let loader = StoreLoader::new(hash_seed, pages, manifest.marks);
        Ok(CheckpointReader {
            number,
            manifest,
            replicated: ReplicatedState::default(),
            loader,
            added: 0,
            step_bytes: None,
        })
    }

    /// All files that belong to the checkpoint.
    pub fn files(&self) -> Vec<FileName> {
        self.manifest.files(self.number).into_iter().collect()
    }

    /// Adds the state without the keys.
    ///
    /// # Errors
    /// The state file is corrupt.
    pub fn add_state(&mut self, bytes: &[u8]) -> Result<(), CorruptFile> {
        let corruption =
            |error| CorruptFile { file: FileName::State(self.number), kind: CorruptionKind::Format(error) };
        self.replicated = ReplicatedState::decode(bytes).map_err(corruption)?;
        Ok(())
    }

    /// The position from which the WAL must be replayed.
    pub fn log(&self) -> RecoveryStart {
        self.manifest.log
    }

    /// The last entry whose effect is in the checkpoint.
    pub fn applied(&self) -> LogIndex {
        self.manifest.applied.1
    }

    /// Requests that segment files be memory-mapped instead of loaded. They are then scanned about `step_bytes` at a
    /// time, which should fit into the page cache.
    pub fn use_memory_maps(&mut self, step_bytes: u64) {
        self.step_bytes = Some(step_bytes);
    }

    /// True if the caller must memory-map the segment files instead of loading them.
    pub fn uses_memory_maps(&self) -> bool {
        self.step_bytes.is_some()
    }

    /// The segments to add next, in order: each one's index in the manifest, its file, and its size in bytes.
    pub fn next_segments(&self) -> Vec<(usize, FileName, u64)> {
        let mut left = self.step_bytes.unwrap_or(u64::MAX).max(1);
        let rest = self.manifest.segments.iter().enumerate().skip(self.added);
        let next = rest.take_while(|(_, segment)| {
            let has_space = left > 0;
            left = left.saturating_sub(segment.bytes);
            has_space
        });
        next.map(|(nth, segment)| (nth, FileName::Records(segment.file), segment.bytes)).collect()
    }

    /// Indexes the segments that were added since the last call, by attaching each version to its key. See
    /// [`StoreLoader::gather`].
    pub fn gather(&mut self, workers: Workers) {
        self.loader.gather(workers);
    }

    /// The approximate number of keys.
    pub fn keys(&self) -> u64 {
        self.manifest.marks.keys
    }

    /// The total size of the segment files.
    pub fn bytes(&self) -> u64 {
        self.manifest.segments.iter().fold(0, |sum, segment| sum.saturating_add(segment.bytes))
    }

    /// Starts scanning the manifest's `nth` segment.
    pub fn scan(&self, nth: usize) -> SegmentRead<'_> {
        let SegmentEntry { file, bytes, dead } = &self.manifest.segments[nth];
        SegmentRead { bytes: *bytes, records: self.loader.scan(nth, *file, dead.clone()) }
    }

    /// Adds the next segment, as [`SegmentRead::finish`] returned it.
    ///
    /// # Errors
    /// The segment is corrupt.
    pub fn add_segment(
        &mut self,
        segment: Result<ScannedSegment, CorruptionKind>,
    ) -> Result<(), CorruptFile> {
        let SegmentEntry { file, .. } = &self.manifest.segments[self.added];
        let added = segment.and_then(|segment| self.loader.add(segment).map_err(CorruptionKind::Records));
        added.map_err(|kind| CorruptFile { file: FileName::Records(*file), kind })?;
        self.added += 1;
        Ok(())
    }

    /// Returns the state once everything has been added. `names` are all files in the directory. Those that the
    /// manifest does not name are queued for removal.
    pub fn finish(self, names: &[FileName], workers: Workers) -> RestoredState {
        assert_eq!(self.added, self.manifest.segments.len(), "all segments were added");
        let CheckpointReader { number, manifest, mut replicated, loader, .. } = self;
        let leases = &mut replicated.leases;
        let mut store = loader.finish(workers, |lease, key| leases.attach(lease, key));
        let (records, checkpoints) = highest_file_numbers(names);
        store.skip_file_numbers(records);
        let durable = manifest.files(number);
        let unnamed = names.iter().copied().filter(|name| !durable.contains(name)).collect();
        RestoredState {
            store,
            replicated,
            applied: manifest.applied,
            log: manifest.log,
            identity: Some(manifest.identity),
            checkpointer: Checkpointer::resume(checkpoints, durable, unnamed),
        }
    }
}
