//! Where the data is, and how it is written.

use std::path::PathBuf;

use super::options::{ConfigNotice, FlagOptions};
use etchd_platform::datadir::{DataDirLayout, PlaceholderKind};
use etchd_platform::disk::SyncPolicy;
use etchd_stdx::limits::memory::LIMIT_BYTES_MIN;

/// The storage settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageConfig {
    /// The data directory (`--data-dir`, by default `<name>.etcd`) and the WAL directory (`--wal-dir`).
    pub layout: DataDirLayout,
    /// Whether `member/snap/db` is a file or a directory (`--placeholder-file`).
    pub placeholder: PlaceholderKind,
    /// How many of etcd's WAL files a separate WAL directory keeps (`--max-wals`), or 0 for all.
    max_wals: u64,
    /// Whether fsync is disabled (`--unsafe-no-fsync`).
    pub no_fsync: bool,
    /// Whether the WAL is also written in etcd's format (`--mirror-wal`).
    pub mirror_wal: bool,
    /// Whether a takeover may drop v2 keys (`--v2-deprecation`).
    pub drops_v2_keys: bool,
    /// The memory limit in bytes (`--memory-bytes`). With `None`, the system's limit applies.
    pub memory_bytes: Option<u64>,
    /// Whether all data is locked in memory, so that it is never swapped out (`--memory-mlock`).
    pub memory_lock: bool,
}

impl StorageConfig {
    /// Reads the flags.
    pub(super) fn new(options: &FlagOptions, notices: &mut Vec<ConfigNotice>) -> StorageConfig {
        if let bytes @ 1..LIMIT_BYTES_MIN = options.uint("memory-bytes") {
            notices.push(ConfigNotice::Adjusted(format!(
                "--memory-bytes is {bytes} bytes, but the server needs at least {} MiB: the limit is not \
                 enforced, and all values are moved to disk. Add a unit, as in 4096MiB",
                LIMIT_BYTES_MIN >> 20
            )));
        }
        let wal_dir = Some(options.text("wal-dir")).filter(|text| !text.is_empty()).map(PathBuf::from);
        StorageConfig {
            layout: DataDirLayout {
                ignored_data_dir: options.ignored_data_dir(),
                ..DataDirLayout::resolve(&options.data_dir(), wal_dir.as_deref())
            },
            placeholder: if options.bool("placeholder-file") {
                PlaceholderKind::File
            } else {
                PlaceholderKind::Directory
            },
            max_wals: options.uint("max-wals"),
            no_fsync: options.bool("unsafe-no-fsync"),
            mirror_wal: options.bool("mirror-wal"),
            drops_v2_keys: matches!(
                &*options.text("v2-deprecation"),
                "write-only-drop-data" | "write-only-skip-check"
            ),
            memory_bytes: Some(options.uint("memory-bytes")).filter(|bytes| *bytes > 0),
            memory_lock: options.bool("memory-mlock"),
        }
    }

    /// The bytes of old WAL segments to keep, if the WAL's file system has `space` for it in all. With etcd, a backup may
    /// snapshot the data volume first and the WAL volume later, so etchd keeps as much as etcd would.
    pub fn retained_wal_bytes(&self, space: u64) -> u64 {
        const ETCD_WAL_FILE_BYTES: u64 = 64_000_000;
        match self.max_wals {
            _ if self.layout.wal_dir.is_none() => 0,
            0 => space / 4,
            files => files.saturating_mul(ETCD_WAL_FILE_BYTES).min(space / 4),
        }
    }

    /// Whether writes wait for the disk.
    pub fn syncs(&self) -> SyncPolicy {
        if self.no_fsync { SyncPolicy::Off } else { SyncPolicy::On }
    }
}
