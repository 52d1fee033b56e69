//! Reads a data directory without taking memory that other processes need.
//!
//! In a server's cgroup, the kernel would OOM-kill the server, because it is the larger process. The manifest does
//! not say how much memory the keys need, and the server's usage changes, so every step is checked.

use std::io::ErrorKind;

use super::directory::KEY_BYTES_MIN;
use super::repair::diagnose;
use super::{OnProgress, RecoverError, RecoveryDirectory, read, read_within_memory};
use etchd_consensus::wal::{self, RecoveryOutcome};
use etchd_platform::disk::{DataDirectory, DiskError};
use etchd_platform::os::memory;
use etchd_sequencer::node::{MemoryUse, START_BYTES_PER_KEY};
use etchd_state::checkpoint::{CheckpointReader, CorruptionKind, RestoredState};
use etchd_stdx::append::PageSource;
use etchd_stdx::workers::Workers;
use etchd_store::files::FileName;
use etchd_store::mvcc::ScannedSegment;

/// Bytes that stay free for kernel memory, for huge pages, and for what the server allocates during a step.
const RESERVE_BYTES: u64 = 8 << 20;
/// Bytes per key for sorting the keys and building the index.
const INDEX_BYTES_PER_KEY: u64 = 2 * START_BYTES_PER_KEY;
/// The overhead of the shortest keys is this many times the size of their records.
const KEY_OVERHEAD_FACTOR: u64 = 3;
/// A decoded manifest or state file takes about this many times its size.
const DECODED_FACTOR: u64 = 4;

/// Reads like [`read`], but returns `None` if other processes leave too little memory.
///
/// # Errors
/// An I/O error, or the reason why the data cannot be used.
pub fn read_if_memory_allows(
    data: &DataDirectory,
    on_progress: OnProgress<'_>,
) -> Result<Option<(RestoredState, RecoveryOutcome)>, RecoverError<DiskError>> {
    let (config, guarded, hash_seed) = (wal::WalConfig::standard(), MemoryGuardedDirectory(data), 1);
    if memory::free_if_shared().is_none() {
        return read(config, data, hash_seed, on_progress).map(Some);
    }
    match read_within_memory(config, &guarded, hash_seed, on_progress) {
        Err(RecoverError::Store(DiskError::Failed { error, .. }))
            if error.kind() == ErrorKind::OutOfMemory =>
        {
            Ok(None)
        }
        found => found.map(Some),
    }
}

/// True if `error` means corruption, and the readable data still lists a peer that could repair it.
pub fn is_repairable(data: &DataDirectory, error: &RecoverError<DiskError>) -> bool {
    let diagnosis = diagnose(wal::WalConfig::standard(), data, error, None).ok().flatten();
    diagnosis.is_some_and(|diagnosis| diagnosis.marker.if_repairable().is_some())
}

/// The bytes that this process may still allocate: the free memory minus `RESERVE_BYTES`, or `u64::MAX` if no running
/// server can be sharing the memory limit.
fn spare_bytes() -> u64 {
    memory::free_if_shared().map_or(u64::MAX, |free| free.saturating_sub(RESERVE_BYTES))
}

/// A read-only data directory whose reads fail with [`ErrorKind::OutOfMemory`] before they take too much.
struct MemoryGuardedDirectory<'a>(&'a DataDirectory);

impl MemoryGuardedDirectory<'_> {
    fn require_spare_memory(&self, bytes: u64) -> Result<(), DiskError> {
        if bytes <= spare_bytes() { Ok(()) } else { self.fail("read", ErrorKind::OutOfMemory) }
    }

    /// Always returns an I/O error of this `kind` for `action` on the checkpoint directory.
    fn fail(&self, action: &'static str, kind: ErrorKind) -> Result<(), DiskError> {
        Err(DiskError::Failed { action, path: self.0.files().path().to_owned(), error: kind.into() })
    }
}

/// The size of a file, or 0 if it is missing, which the subsequent read reports.
fn file_bytes(path: &std::path::Path) -> u64 {
    path.metadata().map_or(0, |metadata| metadata.len())
}

impl RecoveryDirectory for MemoryGuardedDirectory<'_> {
    type Error = DiskError;

    const PAGES: PageSource = DataDirectory::PAGES;

    /// The memory usage, with the limit lowered to what other processes leave free. If that is tight, recovery
    /// leaves the values in their files.
    fn memory(&self) -> Option<MemoryUse> {
        let own = memory::measure();
        let limit = own.limit.min(own.used.saturating_add(spare_bytes()));
        Some(MemoryUse::within(limit, own.used, own.budget.map(|budget| budget.min(limit))))
    }

    fn read(&self, name: FileName) -> Result<Vec<u8>, DiskError> {
        self.require_spare_memory(file_bytes(&self.0.files().path_of(name)).saturating_mul(DECODED_FACTOR))?;
        self.0.read(name)
    }

    /// Reads a WAL segment. Fails if there is too little memory for it and for a copy of its entries.
    fn read_segment(&self, number: u64) -> Result<Vec<u8>, DiskError> {
        self.require_spare_memory(file_bytes(&self.0.log().segment_path(number)))?;
        let image = self.0.read_segment(number)?;
        // Recovery copies the entries. The unused end of a new segment is zeros.
        let written = image.iter().rposition(|byte| *byte != 0).unwrap_or(0);
        self.require_spare_memory(written as u64).map(|()| image)
    }

    /// Reads the checkpoint's next record segments. Fails if there is too little memory for them and for the key index.
    fn read_segments(
        &self,
        restore: &CheckpointReader,
        on_read: &mut (dyn FnMut(u64) + Send),
    ) -> Result<Vec<Result<ScannedSegment, CorruptionKind>>, DiskError> {
        let bytes =
            restore.next_segments().iter().fold(0, |sum: u64, (.., bytes)| sum.saturating_add(*bytes));
        let index = restore.keys().saturating_mul(INDEX_BYTES_PER_KEY);
        // Long keys are copied, and short ones have a fixed overhead.
        let overhead =
            restore.keys().saturating_mul(KEY_BYTES_MIN).min(bytes.saturating_mul(KEY_OVERHEAD_FACTOR));
        self.require_spare_memory(bytes.saturating_add(overhead).saturating_add(index))?;
        self.0.read_segments(restore, on_read)
    }

    fn segments(&self) -> Result<Vec<(u64, u64)>, DiskError> {
        self.0.segments()
    }

    /// Reads up to `bytes` bytes from the start of the WAL segment `number`.
    fn read_head(&self, number: u64, bytes: usize) -> Result<Vec<u8>, DiskError> {
        self.0.read_head(number, bytes)
    }

    /// Reads the separately stored record of where the WAL ends, if there is a valid one.
    fn end_mark(&self) -> Option<wal::EndMark> {
        self.0.end_mark()
    }

    /// The contents of each copy of the marker file that records an unfinished repair.
    fn repair_markers(&self) -> Result<Vec<Vec<u8>>, DiskError> {
        self.0.repair_markers()
    }

    fn names(&self) -> Result<Vec<FileName>, DiskError> {
        self.0.names()
    }

    /// The threads to use for loading this many bytes.
    fn workers(bytes: u64) -> Workers {
        DataDirectory::workers(bytes)
    }

    /// Runs `read` on another thread while `load` runs on this one, and returns both results.
    fn read_beside<L, E, R: Send>(
        &self,
        load: impl FnOnce() -> Result<L, E>,
        read: impl FnOnce(&Self) -> R + Send,
    ) -> Result<(L, R), E> {
        self.0.read_beside(load, |_| read(self))
    }

    fn is_full(error: &DiskError) -> bool {
        error.is_full()
    }

    fn create_segment(&self, _: u64, _: u64) -> Result<(), DiskError> {
        self.fail("write", ErrorKind::Unsupported)
    }

    fn recycle_segment(&self, _: u64, _: u64) -> Result<(), DiskError> {
        self.fail("write", ErrorKind::Unsupported)
    }

    fn write_synced(&self, _: u64, _: u64, _: &[u8]) -> Result<(), DiskError> {
        self.fail("write", ErrorKind::Unsupported)
    }

    /// Would fsync the WAL, and so always fails: this directory is read-only.
    fn settle_segments(&self) -> Result<(), DiskError> {
        self.fail("sync", ErrorKind::Unsupported)
    }
}
