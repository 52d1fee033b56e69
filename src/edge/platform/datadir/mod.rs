//! A data directory as a whole: what it holds, and the steps between its states.
//!
//! Owns: where etchd's and etcd's files are, the survey, and the crash-safe steps of a takeover, a relocation and a
//! rollback.
//! Always true: only the survey tests for marker files. A step looks only for what it has left half done itself.
//! Not here: what a survey means (`sequencer::boot`), and reading and writing the WAL and checkpoints
//! (`platform::disk`).

mod compare;
mod foreign;
mod generation;
mod imported;
mod imported_log;
mod layout;
mod lock;
mod open;
mod placeholder;
mod relocate;
mod rollback;
mod survey;
mod wal_names;

pub use foreign::{fingerprint, has_wal_of_etcd};
pub use generation::{FILE as GENERATION_FILE, advance_generation};
pub use imported::{OldCopy, delete_wal_of_etcd, retire_etcd_files};
pub use layout::{DataDirLayout, is_legacy_etchd_symlink, snap_dir};
pub use lock::{is_in_use, lock_for_take_over};
pub use open::{OpenError, open, read_only};
pub use placeholder::{PlaceholderKind, write_placeholder};
pub use relocate::{Relocation, RelocationOutcome, bytes_below};
pub use rollback::{EtcdFiles, RollbackDirectory};
pub use survey::survey;
pub use wal_names::{restore_former_wal_names, use_current_wal_names};
