//! Recognizes etcd's own files in a data directory.

use std::fs::{self, File};
use std::io::{self};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::disk::paths::entries;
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

/// True if the directory contains etcd WAL files.
pub fn has_wal_of_etcd(directory: &Path) -> bool {
    !entries(directory, |name| name.ends_with(".wal")).is_empty()
}
