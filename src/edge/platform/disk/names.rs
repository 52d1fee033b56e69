//! The names in a data directory, apart from those of WAL segments and checkpoint files. `schema/disk/directory.md`
//! describes each.

/// etcd's subdirectory of its data directory.
pub const MEMBER: &str = "member";
/// The name of etcd's database in `member/snap`.
pub(crate) const DATABASE: &str = "db";
/// The directory with the lock, the WAL and the checkpoints.
pub const OWN: &str = "etchd";
/// The checkpoint directory inside [`OWN`].
pub(crate) const CHECKPOINTS: &str = "data";
/// The WAL directory inside [`OWN`].
pub(crate) const WAL: &str = "raft";
/// The name of that directory, and the extension of its segments, in releases up to 0.7.0.
pub(crate) const FORMER_WAL: &str = "log";
/// The file that a server locks, in [`OWN`] and in a separate WAL directory.
pub const LOCK: &str = "LOCK";
/// The file that says what `member/wal` holds.
pub(crate) const MIRROR_NOTE: &str = "etchd-mirror";
/// The directory that preserves etcd's unchanged data.
pub const IMPORTED: &str = "imported";
/// A directory that an import creates inside its target, and that exists until the import is complete.
pub const UNFINISHED_IMPORT: &str = "unfinished-import";
/// The file in [`UNFINISHED_IMPORT`] that identifies the state of the source.
pub const IMPORT_SOURCE: &str = "source";
/// The directory in which a takeover stages the imported data until etcd's files have been moved away.
pub const UNFINISHED_TAKEOVER: &str = "unfinished-takeover";
/// Where releases up to 0.6 keep the data that a snapshot replaces, inside [`UNFINISHED_IMPORT`].
pub(crate) const REPLACED: &str = "former";
/// The directory for a snapshot from another member.
pub(crate) const RECEIVED: &str = "received-snapshot";
/// The file in [`RECEIVED`] that marks the snapshot as complete and valid, and names the member it is for.
pub(crate) const RECEIVED_MARK: &str = "ready";
/// The trash directory for obsolete directories.
pub(crate) const DISCARDED: &str = "to-be-removed";
/// The directory in `member/snap` and in the WAL directory where a rollback stages etcd's files.
pub(crate) const UNFINISHED_ROLLBACK: &str = "unfinished-rollback";
/// The directory in `member` and in a separate WAL directory that keeps the files which a rollback replaced.
pub(crate) const ROLLED_BACK: &str = "rolled-back";
