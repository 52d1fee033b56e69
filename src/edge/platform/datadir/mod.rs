//! A data directory as a whole: its layout, and the conversions between its states.
//!
//! Owns: where etchd's and etcd's files are, and the crash-safe steps of a takeover, a relocation and a rollback.
//! Always true: a directory with etcd's own data is changed only by a takeover.
//! Not here: reading and writing the WAL and checkpoints (`platform::disk`).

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

pub use foreign::{
    files_of_etcd, fingerprint, has_data_of_etcd, has_database_of_etcd, has_wal_of_etcd, wals_of_etcd,
};
pub use generation::{advance_generation, has_generation, outdated_wal, overwritten_by_older_copy};
pub use imported::{OldCopy, delete_wal_of_etcd, retire_etcd_files};
pub use layout::{
    DataDirLayout, default_wal_dir, has_former_layout, home, is_legacy_etchd_symlink, own_directory, snap_dir,
};
pub use lock::{is_in_use, lock_for_take_over};
pub use open::{is_placeholder_deleted_after_serving, may_have_data, open, read_only, unlocked};
pub use placeholder::{PlaceholderKind, has_placeholder, write_placeholder};
pub use relocate::{Relocation, RelocationOutcome, bytes_below, has_data_without_member_dir, has_two_states};
pub use rollback::{EtcdFiles, RollbackDirectory, is_rolling_back};
pub use survey::survey;
