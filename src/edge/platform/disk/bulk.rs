//! Writes large files in chunks, so that a WAL write never queues behind more than one chunk of each.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use bytes::Bytes;
use rustix::fs::OFlags;

use super::durable::SyncPolicy;
use super::file_systems::HAS_RANGE_WRITEBACK;
use super::held::HeldDirectory;
use super::throttle::JobThrottle;
use crate::os::system::{self, WritebackMode};
use etchd_stdx::limits::files::{WRITE_BYTES, WRITE_BYTES_MAX};
use etchd_stdx::limits::log::BLOCK_BYTES;

/// A tail of up to this size is not worth a separate round trip to the disk.
const TAIL_BYTES_MAX: usize = WRITE_BYTES / 4;

/// How writing a file uses the page cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PageCache {
    /// Write through the page cache, so that startup need not read the file from disk.
    Fill,
    /// Write with O_DIRECT if the file system allows it.
    Bypass,
}

/// A new file. Nothing in it is durable before [`sync_together`].
///
/// After any error the file must be abandoned: the kernel reports a writeback error only once, so a later
/// fsync could succeed although data was lost.
#[derive(Debug)]
pub(super) struct BulkFile {
    file: File,
    /// A second descriptor of `file`, with O_DIRECT, as long as that works.
    direct: Option<File>,
    has_range_writeback: bool,
    syncs: SyncPolicy,
    len: u64,
    /// Bytes in the page cache whose writeback has not been awaited.
    dirty_bytes: usize,
}

impl BulkFile {
    /// Creates an empty file, replacing any with this name.
    pub(super) fn create(
        directory: &HeldDirectory,
        name: &str,
        cache: PageCache,
        syncs: SyncPolicy,
    ) -> io::Result<BulkFile> {
        let file = directory.open(name, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?;
        let open_direct = || directory.open(name, OFlags::WRONLY | OFlags::DIRECT).ok();
        let direct = (cache == PageCache::Bypass).then(open_direct).flatten();
        let has_range_writeback = HAS_RANGE_WRITEBACK.contains(&system::file_system_kind(file.as_fd())?);
        Ok(BulkFile { file, direct, has_range_writeback, syncs, len: 0, dirty_bytes: 0 })
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    /// The number of bytes appended.
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Appends bytes, and returns how long each chunk took, excluding the throttle's pause.
    pub(super) fn append(&mut self, mut bytes: &[u8], throttle: &JobThrottle) -> io::Result<Vec<Duration>> {
        let mut times = Vec::new();
        while !bytes.is_empty() {
            times.push(throttle.step(|chunk_bytes| {
                let is_last = bytes.len() <= chunk_bytes + TAIL_BYTES_MAX;
                let chunk;
                (chunk, bytes) = bytes.split_at(if is_last { bytes.len() } else { chunk_bytes });
                self.write_chunk(chunk)
            })?);
        }
        Ok(times)
    }

    /// Appends parts of any size. Small parts are coalesced, to avoid one wait for the disk per part.
    pub(super) fn append_parts(&mut self, parts: &[Bytes], throttle: &JobThrottle) -> io::Result<()> {
        let mut joined = Vec::new();
        for piece in parts.iter().flat_map(|part| part.chunks(TAIL_BYTES_MAX)) {
            joined.extend_from_slice(piece);
            if joined.len() >= WRITE_BYTES_MAX {
                self.append(&joined, throttle)?;
                joined.clear();
            }
        }
        self.append(&joined, throttle).map(drop)
    }

    /// Closes the O_DIRECT descriptor, which a complete file does not need.
    pub(super) fn finish(self) -> BulkFile {
        BulkFile { direct: None, ..self }
    }

    /// Appends a chunk, with O_DIRECT as far as possible. If syncs are on, it waits for writeback once more than
    /// [`TAIL_BYTES_MAX`] are dirty.
    fn write_chunk(&mut self, mut chunk: &[u8]) -> io::Result<()> {
        if let Some(direct) = &self.direct {
            // O_DIRECT takes only whole blocks.
            let (blocks, rest) = chunk.split_at(chunk.len() - chunk.len() % BLOCK_BYTES);
            match direct.write_all_at(blocks, self.len) {
                Err(error) if rejects_direct(&error) => self.direct = None,
                Err(error) => return Err(error),
                Ok(()) => (chunk, self.len) = (rest, self.len + blocks.len() as u64),
            }
        }
        self.file.write_all_at(chunk, self.len)?;
        self.len += chunk.len() as u64;
        self.dirty_bytes += chunk.len();
        if self.dirty_bytes > TAIL_BYTES_MAX && self.syncs == SyncPolicy::On {
            self.dirty_bytes = 0;
            if !self.write_back(WritebackMode::Wait)? {
                self.file.sync_data()?;
            }
        }
        Ok(())
    }

    /// Starts writeback of the dirty pages, and waits for it if `mode` says so, without a journal commit. Returns
    /// false if `sync_file_range` is not usable here.
    fn write_back(&self, mode: WritebackMode) -> io::Result<bool> {
        if !self.has_range_writeback {
            return Ok(false);
        }
        match system::write_back(self.file.as_fd(), mode) {
            // A sandbox has rejected the call.
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) => Ok(false),
            written => written.map(|()| true),
        }
    }
}

/// Makes the contents of the files durable, but not their names. All data is written before the first fsync,
/// so that one journal commit covers all files.
pub(super) fn sync_together(files: &[BulkFile]) -> io::Result<()> {
    let files = || files.iter().filter(|file| file.syncs == SyncPolicy::On);
    for mode in [WritebackMode::Start, WritebackMode::Wait] {
        files().filter(|file| file.dirty_bytes > 0).try_for_each(|file| file.write_back(mode).map(drop))?;
    }
    files().try_for_each(|file| file.file.sync_all())
}

/// Returns true if the error means that O_DIRECT is unsupported, at least with our alignment.
pub(super) fn rejects_direct(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EOPNOTSUPP))
}
