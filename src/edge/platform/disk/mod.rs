//! The data directory: WAL and checkpoint files.
//!
//! Owns: the directory's layout and lock, segment file names, the order of WAL writes, the threads for blocking
//! file I/O and for loading a checkpoint, and the WAL mirror for tests.
//! Takes: paths and options, segment numbers and sizes, and the bytes that recovery writes.
//! Gives: segment contents, segments that are ready for writes, and errors that say what to do.
//! Always true: a file is named `*.log` only once it is complete, zero-filled and synced, and its directory is
//! then synced. A directory with etcd's own data is not changed. Only one process at a time uses a directory.
//! Not here: the segment format, and how a write is executed (`platform::reactor::ring`,
//! `platform::reactor::epoll`).

mod bulk;
mod directory;
mod discarded;
mod end_mark;
mod evidence;
mod file_systems;
mod files;
mod flush;
mod foreign;
mod generation;
mod imported;
mod imported_log;
mod incoming;
mod inline_writes;
mod jobs;
mod layout;
mod loading;
mod lock;
mod mirror;
mod notes;
mod paths;
mod placeholder;
mod received;
mod relocate;
mod rollback;
#[cfg(any(test, feature = "testing"))]
mod scratch;
mod segments;
mod throttle;
mod verify;
mod writes;

pub use directory::{DataDirectory, DiskError, DiskOptions, SyncPolicy};
pub use directory::{
    advice_on, is_placeholder_deleted_after_serving, may_have_data, sync_directory, sync_parent, write_file,
};
use discarded::TrashDir;
pub use evidence::CorruptionEvidence;
pub use files::DataFiles;
pub(crate) use flush::DurabilityMethod;
pub use foreign::{
    files_of_etcd, has_data_of_etcd, has_database_of_etcd, has_wal_of_etcd, lock_for_take_over, wals_of_etcd,
};
pub use generation::{advance_generation, has_generation, outdated_wal, overwritten_by_older_copy};
pub use imported::{OldCopy, delete_wal_of_etcd, retire_etcd_files};
pub use incoming::{ReceiveRunner, SnapshotInstall, TransientDatabase};
pub(crate) use jobs::FileThreads;
pub use layout::{
    DataDirLayout, IMPORTED, MEMBER, OWN, UNFINISHED_IMPORT, UNFINISHED_TAKEOVER, default_wal_dir,
    has_former_layout, home, is_legacy_etchd_symlink, own_directory, snap_dir,
};
pub use loading::{load_workers, with_huge_pages_if_large};
pub use lock::{is_in_use, take_shared_lock};
pub use mirror::{WalMirror, is_mirrored};
pub use notes::{NoteFile, NoteKind};
pub use paths::{create_directory, is_inside, is_there, move_directory, remove_if_there};
pub use placeholder::{PlaceholderKind, has_placeholder, write_placeholder};
pub use received::ReceivedFiles;
pub use relocate::{Relocation, RelocationOutcome, bytes_below, has_data_without_member_dir, has_two_states};
pub use rollback::{EtcdFiles, RollbackDirectory, is_rolling_back};
#[cfg(any(test, feature = "testing"))]
pub use scratch::ScratchDir;
pub(crate) use segments::SegmentFile;
pub use segments::{LogFiles, has_segments};
pub use throttle::JobThrottle;
pub(crate) use writes::{HeldWriteAction, LogWrites};
