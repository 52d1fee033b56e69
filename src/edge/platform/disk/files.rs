//! Checkpoint files.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustix::fs::OFlags;

use super::bulk::{BulkFile, PageCache, sync_together};
use super::durable::SyncPolicy;
use super::error::{DiskError, classify_file_error, ignore_failed_cleanup};
use super::held::HeldDirectory;
use super::loading::load_workers;
use super::throttle::JobThrottle;
use crate::io::FileError;
use crate::os::clock::Clock;
use crate::os::huge_pages::STORE_PAGES;
use crate::os::{mapped, system};
use etchd_state::checkpoint::{CheckpointReader, CorruptionKind, SegmentRead};
use etchd_stdx::append::{AppendBuf, BufAppender};
use etchd_stdx::limits::files::READ_BYTES;
use etchd_store::files::{FileContent, FileName, RESERVE, SyncBatch};
use etchd_store::mvcc::ScannedSegment;

/// The directory of checkpoints. Clones are cheap and refer to the same files.
#[derive(Clone, Debug)]
pub struct DataFiles {
    pub(super) directory: HeldDirectory,
    syncs: SyncPolicy,
}

impl DataFiles {
    pub(super) fn new(path: PathBuf, syncs: SyncPolicy) -> DataFiles {
        DataFiles { directory: HeldDirectory::at(path), syncs }
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Returns the path of a file.
    pub fn path_of(&self, name: FileName) -> PathBuf {
        self.path().join(name.to_string())
    }

    /// Returns the names of all files that belong to checkpoints, in any order. There are none if the
    /// directory is missing, because early releases did not create it.
    ///
    /// # Errors
    /// The directory can't be listed.
    pub fn names(&self) -> Result<Vec<FileName>, DiskError> {
        let failed = |error| DiskError::Failed { action: "list", path: self.path().to_owned(), error };
        let mut names = Vec::new();
        let entries = match fs::read_dir(self.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(names),
            entries => entries.map_err(failed)?,
        };
        for entry in entries {
            names.extend(entry.map_err(failed)?.file_name().to_str().and_then(FileName::parse));
        }
        Ok(names)
    }

    /// Returns the content of a file.
    ///
    /// # Errors
    /// The file can't be read.
    pub fn read(&self, name: FileName) -> Result<Vec<u8>, DiskError> {
        let path = self.path_of(name);
        fs::read(&path).map_err(|error| DiskError::Failed { action: "read", path, error })
    }

    /// Reads and scans a checkpoint's next segments on several threads, and returns them in order, ending with the
    /// first corrupt one. Calls `on_read` with the number of bytes that this call has read so far.
    ///
    /// # Errors
    /// A segment can't be read, and none before it is corrupt.
    pub fn read_segments(
        &self,
        restore: &CheckpointReader,
        on_read: &mut (dyn FnMut(u64) + Send),
    ) -> Result<Vec<Result<ScannedSegment, CorruptionKind>>, DiskError> {
        let (progress, first_failed) = (Mutex::new((0_u64, on_read)), AtomicUsize::new(usize::MAX));
        // The threads reuse buffers, but only within this call, because the running member needs that memory.
        let buffers = Mutex::new(Vec::<Vec<u8>>::new());
        let buffers = || buffers.lock().unwrap_or_else(PoisonError::into_inner);
        let files = restore.next_segments().into_iter();
        let read = load_workers(restore.bytes()).map(files, |(nth, name, bytes)| {
            if nth > first_failed.load(Ordering::Relaxed) {
                return None;
            }
            let (mut scan, mut buffer) = (restore.scan(nth), buffers().pop().unwrap_or_default());
            let segment = self
                .load_segment(name, bytes, restore.uses_memory_maps().then_some(&mut buffer), &mut scan)
                .map(|image| scan.finish(image));
            buffers().push(buffer);
            if !matches!(segment, Ok(Ok(_))) {
                first_failed.fetch_min(nth, Ordering::Relaxed);
            }
            let (read, on_read) = &mut *progress.lock().unwrap_or_else(PoisonError::into_inner);
            *read = read.saturating_add(bytes);
            on_read(*read);
            Some(segment)
        });
        let mut segments = Vec::new();
        for segment in read.into_iter().map_while(|segment| segment) {
            segments.push(segment?);
            if segments.last().is_some_and(Result::is_err) {
                break;
            }
        }
        Ok(segments)
    }

    /// Reads a record segment into the store's memory. If `mapped_scan_buffer` is given and mmap is possible, maps the
    /// file instead, and scans it through that buffer. `bytes` is the expected size; one more byte is read if the file
    /// is longer. `scan` sees each chunk while it is still in the CPU cache.
    fn load_segment(
        &self,
        name: FileName,
        bytes: u64,
        mapped_scan_buffer: Option<&mut Vec<u8>>,
        scan: &mut SegmentRead<'_>,
    ) -> Result<Arc<AppendBuf>, DiskError> {
        let path = self.path_of(name);
        let read = || {
            let file = File::open(&path)?;
            let bytes = usize::try_from(file.metadata()?.len().min(bytes.saturating_add(1)));
            let bytes = bytes.map_err(|_| io::ErrorKind::FileTooLarge)?;
            if let Some(buffer) = mapped_scan_buffer
                && bytes > 0
                && mapped::is_possible()
                && let Some(image) = mapped::open(&file, name, bytes)
            {
                return scan_file(&file, bytes, buffer, scan).map(|()| image);
            }
            let mut appender = BufAppender::new(bytes, STORE_PAGES);
            while appender.spare_capacity() > 0 {
                let part = appender.spare_capacity().min(READ_BYTES);
                appender.append_with(|space| (&file).read_exact(&mut space[..part]).map(|()| part))?;
                scan.advance(0, appender.buffer().bytes());
            }
            Ok(Arc::clone(appender.buffer()))
        };
        read().map_err(|error| DiskError::Failed { action: "read", path: path.clone(), error })
    }

    /// Replaces the memory of `image` with a mapping of its checkpoint file, so that the kernel can evict it. Does
    /// nothing if the file is missing or differs in size. The memory must come from [`STORE_PAGES`].
    ///
    /// # Errors
    /// The file can't be opened.
    pub fn map(&self, name: FileName, image: &AppendBuf) -> Result<(), FileError> {
        let map = || -> io::Result<()> {
            let file = self.directory.open(&name.to_string(), OFlags::RDONLY)?;
            if file.metadata()?.len() == image.len() as u64 {
                mapped::replace(image, &file, name);
            }
            Ok(())
        };
        match map() {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(FileError::Failed(error)),
            _ => Ok(()),
        }
    }

    /// Writes and fsyncs a batch of files, but not their directory. Returns how long each chunk and the final sync
    /// took, without the throttle's pauses.
    ///
    /// # Errors
    /// A write or a sync failed. All files of the batch are removed then.
    pub fn write(&self, batch: SyncBatch, throttle: &JobThrottle) -> Result<Vec<Duration>, FileError> {
        let names: Vec<String> = batch.iter().map(|(name, _)| name.to_string()).collect();
        let write = || {
            let (mut files, mut times) = (Vec::new(), Vec::new());
            for (name, (_, content)) in names.iter().zip(batch) {
                let is_cached = !matches!(content, FileContent::Uncached(_));
                let cache = if is_cached { PageCache::Fill } else { PageCache::Bypass };
                let mut file = BulkFile::create(&self.directory, name, cache, self.syncs)?;
                times.extend(content.with_bytes(|bytes| file.append(bytes, throttle))?);
                files.push(file.finish());
            }
            let begun = Clock.now();
            sync_together(&files)?;
            times.push(Clock.now().since(begun));
            Ok(times)
        };
        let written = write();
        if written.is_err() {
            // Only the first error is reported. A file that can't be removed now is removed at the next
            // start.
            names.iter().for_each(|name| ignore_failed_cleanup(self.directory.remove(name)));
        }
        written.map_err(classify_file_error)
    }

    /// Fails if `directory` shares a file system with these files, and fewer than `bytes` bytes are free there.
    pub(super) fn check_space_if_same_device(&self, directory: &Path, bytes: u64) -> Result<(), FileError> {
        let has_space = || {
            let own = File::open(self.path())?;
            Ok(own.metadata()?.dev() != fs::metadata(directory)?.dev()
                || system::available_bytes(own.as_fd())? >= bytes)
        };
        if has_space().map_err(classify_file_error)? { Ok(()) } else { Err(FileError::NoSpace) }
    }

    /// Creates a file of `bytes` preallocated bytes, which can be deleted to free space when the disk is full.
    pub(super) fn make_reserve(&self, bytes: u64) -> Result<(), FileError> {
        let make = || {
            let file = self.directory.open(RESERVE, OFlags::WRONLY | OFlags::CREATE)?;
            match system::preallocate(file.as_fd(), bytes) {
                // Reserve nothing if the file system cannot preallocate.
                Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => Ok(()),
                made => made,
            }
        };
        let made = make();
        if made.is_err() {
            // A partial reserve would only take space from other files.
            ignore_failed_cleanup(self.directory.remove(RESERVE));
        }
        made.map_err(classify_file_error)
    }

    /// Deletes the file that reserves disk space, if it exists.
    pub(super) fn free_reserve(&self) -> Result<(), FileError> {
        self.directory.remove(RESERVE).map_err(FileError::Failed)
    }

    /// Renames a file. The new name is not durable yet.
    pub fn rename(&self, source: FileName, target: FileName) -> Result<(), FileError> {
        self.directory.rename(&source.to_string(), &target.to_string()).map_err(classify_file_error)
    }

    /// Fsyncs the checkpoint directory, which makes the names of all its files durable.
    pub fn sync_names(&self) -> Result<(), FileError> {
        match self.syncs {
            // Even `ENOSPC` counts as a failure, because the on-disk state is unknown after a failed fsync.
            SyncPolicy::On => self.directory.sync().map_err(FileError::Failed),
            SyncPolicy::Off => Ok(()),
        }
    }

    /// Removes a file, if it exists.
    pub fn remove(&self, name: FileName) -> Result<(), FileError> {
        self.directory.remove(&name.to_string()).map_err(classify_file_error)
    }

    /// Removes a file, if it exists, as a throttled step. A file system that discards the freed blocks at once
    /// keeps the disk busy for milliseconds, and a compaction leaves hundreds of files to remove.
    pub(super) fn remove_throttled(&self, name: FileName, throttle: &JobThrottle) -> Result<(), FileError> {
        throttle.step(|_| Ok(self.remove(name)?)).map(drop).map_err(classify_file_error)
    }
}

/// Reads the first `bytes` bytes of a file through `buffer`, and feeds them to `scan`. That is cheaper than reading
/// its mapping, and a disk error does not raise `SIGBUS`. Scanned records leave the buffer, because a member whose
/// keys nearly fill its memory has none left for a whole segment.
fn scan_file(
    mut file: &File,
    bytes: usize,
    buffer: &mut Vec<u8>,
    scan: &mut SegmentRead<'_>,
) -> io::Result<()> {
    buffer.clear();
    let mut start = 0;
    while start + buffer.len() < bytes {
        let kept = buffer.len();
        buffer.resize((kept + READ_BYTES).min(bytes - start), 0);
        file.read_exact(&mut buffer[kept..])?;
        // A truncated file can end before the offset of its first record.
        let scanned = (scan.advance(start, buffer) - start).min(buffer.len());
        buffer.drain(..scanned);
        start += scanned;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::ScratchDir;
    use etchd_stdx::limits::files::WRITE_BYTES_MAX;

    fn image(bytes: usize) -> Arc<AppendBuf> {
        let mut image = BufAppender::new(bytes, STORE_PAGES);
        image.append(&[&(0..bytes).map(|at| (at % 251) as u8).collect::<Vec<_>>()]);
        Arc::clone(image.buffer())
    }

    #[test]
    fn files_of_any_length_are_whole_with_and_without_the_page_cache() {
        let scratch = ScratchDir::new("batch");
        let files = DataFiles::new(scratch.0.clone(), SyncPolicy::On);
        for bytes in [1, 4_096, WRITE_BYTES_MAX + 9_000, 2 * WRITE_BYTES_MAX + 300_001] {
            let image = image(bytes);
            let contents =
                [FileContent::Image, FileContent::Uncached].map(|content| content(Arc::clone(&image)));
            let batch = (1..).map(FileName::Records).zip(contents).collect();
            assert!(files.write(batch, &JobThrottle::default()).is_ok());
            // O_DIRECT rejects unaligned memory, so the write falls back to the page cache.
            let name = FileName::Records(3).to_string();
            let mut unaligned = BulkFile::create(&files.directory, &name, PageCache::Bypass, SyncPolicy::On)
                .expect("creates");
            unaligned.append(&image.bytes()[1..], &JobThrottle::default()).expect("writes");
            for (number, skipped) in [(1, 0), (2, 0), (3, 1)] {
                let found = files.read(FileName::Records(number)).expect("it was written");
                assert!(found == image.bytes()[skipped..], "file {number} of {bytes} bytes");
            }
        }
    }

    #[test]
    fn a_failed_batch_leaves_no_unsynced_file() {
        let scratch = ScratchDir::new("batch");
        let files = DataFiles::new(scratch.0.clone(), SyncPolicy::On);
        fs::create_dir(files.path_of(FileName::Records(2))).expect("blocks the name");
        let batch = [1, 2].map(|number| (FileName::Records(number), FileContent::Image(image(9))));
        assert!(files.write(batch.into(), &JobThrottle::default()).is_err());
        assert!(!files.path_of(FileName::Records(1)).exists());
    }
}
