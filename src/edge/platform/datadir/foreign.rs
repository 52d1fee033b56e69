//! Recognizes etcd's own files in a data directory.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::layout::{DataDirLayout, default_wal_dir, snap_dir};
use super::placeholder::{added_files, is_placeholder};
use crate::disk::names::DATABASE;
use crate::disk::paths::{entries, is_there};
use crate::os::system::MappedFile;
use etchd_sequencer::etcd::bolt::{BoltDatabase, TransactionId};

/// True for the name of a Raft snapshot, a received database or a WAL file.
pub(super) fn is_etcd_data(name: &str) -> bool {
    [".snap", ".snap.db", ".wal"].iter().any(|suffix| name.ends_with(suffix))
}

/// True for the names of etcd's files, except its database. Temporary files count, because they can contain
/// values.
pub(super) fn is_etcd_file_name(name: &str) -> bool {
    is_etcd_data(name.strip_suffix(".broken").unwrap_or(name))
        || name.starts_with("db.tmp")
        || name.strip_prefix("tmp").is_some_and(|number| number.parse::<u64>().is_ok())
        || ["0.tmp", "1.tmp"].contains(&name)
}

/// Returns a fingerprint of the state of a database or snapshot file, which differs whenever the content does.
pub fn fingerprint(
    file: &Path,
    TransactionId { transaction, checksum }: TransactionId,
) -> io::Result<String> {
    let metadata = fs::metadata(file)?;
    let (bytes, seconds, nanoseconds) = (metadata.len(), metadata.mtime(), metadata.mtime_nsec());
    Ok(format!(
        "database of etcd: {bytes} bytes, written at {seconds}.{nanoseconds:09}, transaction {transaction}, checksum \
         {checksum:016x}\n"
    ))
}

/// The current [`fingerprint`] of a database, if it can be read.
pub(super) fn fingerprint_of_database(file: &Path) -> Option<String> {
    let mapped = MappedFile::new(File::open(file).ok()?.as_fd()).ok()?;
    fingerprint(file, BoltDatabase::open(&mapped).ok()?.transaction_id()).ok()
}

/// True if `member/snap/db` exists and is not the placeholder that etchd puts there to stop etcd from starting.
pub fn has_database_of_etcd(data_dir: &Path) -> bool {
    let database = snap_dir(data_dir).join(DATABASE);
    is_there(&database) && !is_placeholder(&database)
}

/// The etcd data files below `member`: its database, Raft snapshots and WAL. Files that someone has copied into the
/// placeholder directory at `snap/db` count, too.
pub fn files_of_etcd(data_dir: &Path) -> Vec<PathBuf> {
    let (snap, wal) = (snap_dir(data_dir), default_wal_dir(data_dir));
    let database = snap.join(DATABASE);
    let mut files = if has_database_of_etcd(data_dir) { vec![database] } else { added_files(&database) };
    files.extend([snap, wal].iter().flat_map(|directory| entries(directory, is_etcd_data)));
    files
}

/// Returns true if the directory contains etcd data, or might because a subdirectory is unreadable.
pub fn has_data_of_etcd(data_dir: &Path) -> bool {
    let is_unreadable = |directory| {
        fs::read_dir(directory)
            .is_err_and(|error| !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory))
    };
    !files_of_etcd(data_dir).is_empty()
        || [snap_dir(data_dir), default_wal_dir(data_dir)].into_iter().any(is_unreadable)
}

/// True if the directory contains etcd WAL files.
pub fn has_wal_of_etcd(directory: &Path) -> bool {
    !entries(directory, |name| name.ends_with(".wal")).is_empty()
}

/// The layout's WAL directories that contain etcd WAL files.
pub fn wals_of_etcd(layout: &DataDirLayout) -> Vec<PathBuf> {
    layout.etcd_wal_dirs().into_iter().filter(|directory| has_wal_of_etcd(directory)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::datadir::{PlaceholderKind, write_placeholder};
    use crate::disk::{MEMBER, ScratchDir};

    #[test]
    fn only_the_files_of_etcd_count() {
        let scratch = ScratchDir::new("others");
        let (data_dir, member) = (&scratch.0, scratch.0.join(MEMBER));
        write_placeholder(data_dir, PlaceholderKind::Directory).expect("writes");
        for other in ["wal/LOCK", "wal/0000000000000001.log", "wal/lost+found", "snap/etchd"] {
            fs::write(member.join(other), "").expect("writes");
        }
        assert!(!has_data_of_etcd(data_dir));
        // The last one is the result of `cp backup.db member/snap/db`.
        for file in ["wal/0.wal", "snap/1-2.snap", "snap/db/backup.db"].map(|name| member.join(name)) {
            fs::write(&file, "").expect("writes");
            assert_eq!(files_of_etcd(data_dir), std::slice::from_ref(&file));
            fs::remove_file(file).expect("removes");
        }
    }
}
