//! WAL segment files: naming, creating, reading, opening for writes, and recycling.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::OFlags;

use super::bulk::{BulkFile, PageCache, rejects_direct, sync_together};
use super::durable::SyncPolicy;
use super::error::{DiskError, classify_file_error, ignore_failed_cleanup};
use super::file_systems::{BTRFS, HONOURS_DSYNC};
use super::held::HeldDirectory;
use super::names::{FORMER_WAL, WAL};
use super::paths::entries;
use super::throttle::JobThrottle;
use crate::io::FileError;
use crate::os::buffer::AlignedBuffer;
use crate::os::system;
use etchd_consensus::wal;
use etchd_stdx::limits::files::WRITE_BYTES_MAX;
use etchd_stdx::limits::log::BLOCK_BYTES;
use etchd_store::files::{StoredFile, WAL_EXTENSION};

/// The WAL directory and its segment files. Clones are cheap and refer to the same files.
#[derive(Clone, Debug)]
pub struct LogFiles {
    pub(super) directory: HeldDirectory,
    pub(super) syncs: SyncPolicy,
    /// True if files with the names of releases up to 0.7.0 are no part of this WAL.
    pub(super) ignores_former: bool,
    /// Simulates a file system that rejects O_DIRECT.
    pub(super) rejects_direct: bool,
    /// Overrides the file system type in tests.
    pub(super) assumed_kind: Option<i64>,
}

/// A segment that is open for WAL writes.
#[derive(Debug)]
pub(crate) struct SegmentFile {
    pub(crate) file: Arc<File>,
    /// True if the file is open with O_DIRECT. Otherwise writes go through the page cache, one at a time (see
    /// `writes`).
    pub(crate) direct: bool,
    /// True if a write with `RWF_DSYNC` is durable as soon as it completes.
    pub(crate) keeps_flag: bool,
}

/// Appends zeros until the segment is `bytes` bytes long.
fn fill_with_zeros(segment: &mut BulkFile, bytes: u64, throttle: &JobThrottle) -> io::Result<()> {
    let mut zeros = AlignedBuffer::new(WRITE_BYTES_MAX);
    zeros.whole_capacity_mut().fill(0);
    while segment.len() < bytes {
        let length = (bytes - segment.len()).min(WRITE_BYTES_MAX as u64);
        segment.append(&zeros.whole_capacity_mut()[..length as usize], throttle)?;
    }
    Ok(())
}

impl LogFiles {
    pub(crate) fn new(path: PathBuf, syncs: SyncPolicy) -> LogFiles {
        LogFiles {
            directory: HeldDirectory::at(path),
            syncs,
            ignores_former: false,
            rejects_direct: false,
            assumed_kind: None,
        }
    }

    /// Returns the WAL directory.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }

    /// Returns whether writes wait for the disk.
    pub fn syncs(&self) -> SyncPolicy {
        self.syncs
    }

    /// The number and the size in bytes of each segment, sorted by number. Omits the file that marks a repair in
    /// progress, which is named like segment 0. A missing directory has no segments.
    pub fn segments(&self) -> Result<Vec<(u64, u64)>, DiskError> {
        let failed = |error| self.failed("list the WAL directory", error);
        let mut segments = Vec::new();
        let entries = match fs::read_dir(self.path()) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(segments),
            entries => entries.map_err(failed)?,
        };
        for entry in entries {
            let entry = entry.map_err(failed)?;
            if let Some(number) = entry.file_name().to_str().and_then(segment_number)
                && number != wal::REPAIR_SEGMENT
                && !(self.ignores_former && is_former_segment(&entry.file_name().to_string_lossy()))
            {
                segments.push((number, entry.metadata().map_err(failed)?.len()));
            }
        }
        segments.sort_unstable();
        Ok(segments)
    }

    /// Returns the sum of the segments' sizes in bytes.
    pub fn bytes(&self) -> Result<u64, DiskError> {
        Ok(self.segments()?.iter().map(|segment| segment.1).sum())
    }

    /// The bytes that the segments have, plus those that are free on their file system. What cannot be measured counts as 0.
    pub fn space(&self) -> u64 {
        let free = File::open(self.path()).and_then(|directory| system::available_bytes(directory.as_fd()));
        self.bytes().unwrap_or(0).saturating_add(free.unwrap_or(0))
    }

    /// Reads a whole segment for recovery.
    pub fn read_segment(&self, number: u64) -> Result<Vec<u8>, DiskError> {
        let path = self.segment_path(number);
        let read = || {
            let mut file = File::open(&path)?;
            let bytes = usize::try_from(file.metadata()?.len()).map_err(|_| io::ErrorKind::FileTooLarge)?;
            let mut content = Vec::new();
            content.try_reserve_exact(bytes)?;
            system::prefer_huge_pages(content.spare_capacity_mut());
            file.read_to_end(&mut content).map(|_| content)
        };
        read().map_err(|error| DiskError::Failed { action: "read WAL segment", path: path.clone(), error })
    }

    /// Reads the first `bytes` bytes of a segment, or all of it if it is shorter.
    pub fn read_head(&self, number: u64, bytes: usize) -> Result<Vec<u8>, DiskError> {
        let path = self.segment_path(number);
        let mut head = Vec::with_capacity(bytes);
        let read = File::open(&path).and_then(|file| file.take(bytes as u64).read_to_end(&mut head));
        match read {
            Ok(_) => Ok(head),
            Err(error) => Err(DiskError::Failed { action: "read WAL segment", path, error }),
        }
    }

    /// Creates a segment of `bytes` zeros. On return, both its content and its name are durable.
    pub fn create_segment(&self, number: u64, bytes: u64) -> Result<(), DiskError> {
        self.create_segment_throttled(number, bytes, &JobThrottle::default()).map_err(|error| {
            DiskError::Failed {
                action: "create WAL segment",
                path: self.segment_path(number),
                error: error.into(),
            }
        })
    }

    /// Writes a part of a segment and syncs it (unless syncs are off). Recovery uses this.
    pub fn write_synced(&self, number: u64, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let path = self.segment_path(number);
        let write = || {
            let file = self.directory.open(&self.name_of(number), OFlags::WRONLY)?;
            file.write_all_at(bytes, offset)?;
            self.sync_if_enabled(&file)
        };
        write().map_err(|error| DiskError::Failed { action: "write WAL segment", path: path.clone(), error })
    }

    /// Syncs all segments and drops them from the page cache, so that later reads see only durable data. This
    /// discards data that a failed write left only in the cache.
    pub fn sync_and_evict(&self) -> Result<(), DiskError> {
        for (number, _) in self.segments()? {
            let path = self.segment_path(number);
            let settle = || {
                let file = File::open(&path)?;
                self.sync_if_enabled(&file)?;
                system::evict_from_page_cache(file.as_fd())
            };
            settle().map_err(|error| DiskError::Failed {
                action: "sync WAL segment",
                path: path.clone(),
                error,
            })?;
        }
        Ok(())
    }

    /// Like [`LogFiles::create_segment`], but throttled to leave the disk free for WAL writes.
    pub(super) fn create_segment_throttled(
        &self,
        number: u64,
        bytes: u64,
        throttle: &JobThrottle,
    ) -> Result<(), FileError> {
        let unfinished = format!("{number:016x}.tmp");
        let result = self.create_zeroed_and_rename(&unfinished, &self.name_of(number), bytes, throttle);
        if result.is_err() {
            // Only the first error is reported. A file that can't be removed now is removed at the next
            // start.
            ignore_failed_cleanup(self.directory.remove(&unfinished));
        }
        result.map_err(classify_file_error)
    }

    /// Renames an obsolete segment to a new number. Its old content, including the header, carries the old number
    /// and is therefore ignored.
    pub fn recycle_segment(&self, old: u64, number: u64) -> Result<(), FileError> {
        let recycle = || {
            self.directory.rename(&self.name_of(old), &self.name_of(number))?;
            self.sync_if_enabled(&self.directory.open(".", OFlags::RDONLY)?)
        };
        recycle().map_err(classify_file_error)
    }

    /// Renames the obsolete segment `old` to `number` like `recycle_segment`, but with the error type that startup
    /// needs.
    pub fn reuse_segment(&self, old: u64, number: u64) -> Result<(), DiskError> {
        self.recycle_segment(old, number).map_err(|error| DiskError::Failed {
            action: "use WAL segment",
            path: self.segment_path(old),
            error: error.into(),
        })
    }

    /// Removes a segment, if it exists.
    pub fn remove_segment(&self, number: u64) -> Result<(), FileError> {
        self.directory.remove(&self.name_of(number)).map_err(classify_file_error)
    }

    /// Creates a segment of zeros at `unfinished`, syncs it, and durably renames it to `name`, which must not
    /// exist.
    fn create_zeroed_and_rename(
        &self,
        unfinished: &str,
        name: &str,
        bytes: u64,
        throttle: &JobThrottle,
    ) -> io::Result<()> {
        if self.directory.metadata(name).is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let cache = if self.rejects_direct || self.syncs == SyncPolicy::Off {
            PageCache::Fill
        } else {
            PageCache::Bypass
        };
        let mut segment = BulkFile::create(&self.directory, unfinished, cache, self.syncs)?;
        let file = segment.file();
        // Check the free space first, because a failing attempt would take the last free bytes from other writers.
        if system::available_bytes(file.as_fd())? < bytes {
            return Err(io::Error::from_raw_os_error(libc::ENOSPC));
        }
        disable_copy_on_write(file)?;
        match system::preallocate(file.as_fd(), bytes) {
            // Some file systems can't preallocate. The zeros reserve the space as well.
            Err(error) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {
                fill_with_zeros(&mut segment, bytes, throttle)?
            }
            // Writing the zeros would only save each later fsync a journal commit.
            Ok(()) if self.syncs == SyncPolicy::Off => file.set_len(bytes)?,
            other => other.and_then(|()| fill_with_zeros(&mut segment, bytes, throttle))?,
        }
        sync_together(&[segment])?;
        self.directory.rename(unfinished, name)?;
        self.sync_if_enabled(&self.directory.open(".", OFlags::RDONLY)?)
    }

    /// Opens a segment for WAL writes, with O_DIRECT if syncs are on and the file system supports it.
    pub(crate) fn open_segment(&self, number: u64) -> io::Result<SegmentFile> {
        let name = self.name_of(number);
        let open = |flags| self.directory.open(&name, OFlags::RDWR | flags);
        let opened = |file: File, direct| {
            let kind = self.assumed_kind.map_or_else(|| system::file_system_kind(file.as_fd()), Ok)?;
            Ok(SegmentFile { file: Arc::new(file), direct, keeps_flag: HONOURS_DSYNC.contains(&kind) })
        };
        let buffered = || opened(open(OFlags::empty())?, false);
        if self.syncs == SyncPolicy::Off {
            return buffered();
        }
        let direct = match self.rejects_direct {
            false => open(OFlags::DIRECT),
            true => Err(io::Error::from_raw_os_error(libc::EINVAL)),
        };
        let file = match direct {
            Err(error) if rejects_direct(&error) => return buffered(),
            other => other?,
        };
        // Some file systems reject O_DIRECT only at the first read or write, because of their alignment
        // requirements.
        let mut probe = AlignedBuffer::new(BLOCK_BYTES);
        match file.read_at(probe.whole_capacity_mut(), 0) {
            Err(error) if rejects_direct(&error) => buffered(),
            Err(error) => Err(error),
            Ok(_) => opened(file, true),
        }
    }

    /// Returns whether the newest segment can be opened with O_DIRECT, or `None` if there is no segment.
    pub(crate) fn opens_direct(&self) -> Option<bool> {
        let (newest, _) = *self.segments().ok()?.last()?;
        self.open_segment(newest).ok().map(|segment| segment.direct)
    }

    /// Returns the path of a segment's file.
    pub fn segment_path(&self, number: u64) -> PathBuf {
        self.path().join(self.name_of(number))
    }

    /// The name of a segment's file. Commands that only read leave an earlier release's names as they are.
    fn name_of(&self, number: u64) -> String {
        let former = format!("{number:016x}.{FORMER_WAL}");
        if !self.ignores_former && self.directory.metadata(&former).is_ok() {
            former
        } else {
            StoredFile::Wal(number).to_string()
        }
    }

    /// Removes segments that did not get their final names because of a crash.
    pub(super) fn remove_unfinished(&self) -> Result<(), DiskError> {
        let failed = |error| self.failed("clean up the WAL directory", error);
        for entry in fs::read_dir(self.path()).map_err(failed)? {
            let path = entry.map_err(failed)?.path();
            let is_unfinished = path.extension().is_some_and(|extension| extension == "tmp")
                && path
                    .with_extension(WAL_EXTENSION)
                    .file_name()
                    .and_then(|name| name.to_str())
                    .is_some_and(|name| segment_number(name).is_some());
            if is_unfinished {
                fs::remove_file(&path).map_err(failed)?;
            }
        }
        Ok(())
    }

    fn sync_if_enabled(&self, file: &File) -> io::Result<()> {
        match self.syncs {
            SyncPolicy::On => file.sync_all(),
            SyncPolicy::Off => Ok(()),
        }
    }

    fn failed(&self, action: &'static str, error: io::Error) -> DiskError {
        DiskError::Failed { action, path: self.path().to_owned(), error }
    }
}

/// Disables copy-on-write for an empty WAL file on btrfs. Otherwise each write would need new space, despite the
/// preallocation.
pub(crate) fn disable_copy_on_write(file: &File) -> io::Result<()> {
    if system::file_system_kind(file.as_fd())? == BTRFS
        && let Err(error) = system::set_no_copy_on_write(file.as_fd())
    {
        tracing::warn!(%error, "cannot disable btrfs copy-on-write for the WAL: a full disk will stop this server");
    }
    Ok(())
}

/// True if the directory has segments of a WAL.
pub(crate) fn has_segments(directory: &Path) -> bool {
    !entries(directory, |name| segment_number(name).is_some()).is_empty()
}

/// The WAL directory inside `own`, which is etchd's directory. It has its former name until startup renames it.
pub(crate) fn wal_dir_in(own: &Path) -> PathBuf {
    let (current, former) = (own.join(WAL), own.join(FORMER_WAL));
    let is_former =
        !has_segments(&current) && (has_segments(&former) || former.is_dir() && !current.is_dir());
    if is_former { former } else { current }
}

/// True for the name that a segment has in releases up to 0.7.0.
pub(crate) fn is_former_segment(name: &str) -> bool {
    segment_number(name).is_some() && name.ends_with(FORMER_WAL)
}

/// Parses the number in the current or the former name of a segment.
pub(crate) fn segment_number(name: &str) -> Option<u64> {
    let (digits, _) =
        name.split_once('.').filter(|(_, extension)| [WAL_EXTENSION, FORMER_WAL].contains(extension))?;
    let is_canonical = digits.len() == 16 && digits.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    is_canonical.then(|| u64::from_str_radix(digits, 16).ok())?
}
