//! WAL and checkpoint files.
//!
//! Owns: file names and locks, the order of WAL writes, the threads for blocking file I/O and for loading a
//! checkpoint, and the WAL mirror for tests.
//! Takes: resolved paths, segment numbers and sizes, and the bytes that recovery writes.
//! Gives: segment contents, segments that are ready for writes, and errors that say what to do.
//! Always true: a file has the name of a WAL segment only once it is complete, zero-filled and synced, and its directory is
//! then synced. Only one process at a time uses a directory.
//! Not here: the segment format, how a write is executed (`platform::reactor::ring`, `platform::reactor::epoll`),
//! and where a data directory keeps these files (`platform::datadir`).

mod bulk;
mod conversion;
mod directory;
mod discarded;
mod durable;
mod end_mark;
pub(crate) mod error;
mod evidence;
mod file_systems;
mod files;
mod flush;
mod held;
mod incoming;
mod inline_writes;
mod jobs;
mod loading;
pub(crate) mod lock;
mod mirror;
pub(crate) mod names;
mod notes;
pub(crate) mod paths;
mod received;
#[cfg(any(test, feature = "testing"))]
mod scratch;
pub(crate) mod segments;
mod stamps;
mod throttle;
mod verify;
mod writes;

pub use conversion::SnapshotArrival;
pub use directory::DataDirectory;
pub use durable::{SyncPolicy, sync_directory, sync_parent, write_file};
pub use error::{DiskError, advice_on};
pub use evidence::CorruptionEvidence;
pub use files::DataFiles;
pub(crate) use flush::DurabilityMethod;
pub use incoming::{ReceiveRunner, SnapshotInstall, TransientDatabase};
pub use loading::{load_workers, with_huge_pages_if_large};
pub use lock::take_shared_lock;
pub(crate) use mirror::MIRROR_TEXT_START;
pub use mirror::WalMirror;
pub use names::{IMPORT_SOURCE, IMPORTED, LOCK, MEMBER, OWN, UNFINISHED_IMPORT, UNFINISHED_TAKEOVER};
pub use notes::{NoteFile, NoteKind};
pub use paths::{create_directory, is_inside, is_there, move_directory, remove_if_there};
pub use received::ReceivedFiles;
#[cfg(any(test, feature = "testing"))]
pub use scratch::ScratchDir;
pub use segments::LogFiles;
pub use throttle::JobThrottle;
pub(crate) use writes::{HeldWriteAction, LogWrites};
