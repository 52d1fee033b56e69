//! Opens the source's files for reading. They are memory-mapped, because they may exceed the free memory.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::{ImportFailure, failed};
use etchd_platform::datadir::{DataDirLayout, snap_dir, survey};
use etchd_platform::os::system::{self, MappedFile};
use etchd_sequencer::boot::{Conflict, DataDirState, Survey, classify};
use etchd_sequencer::etcd::bolt::TransactionId;
use etchd_sequencer::etcd::source::{SourceFiles, check_snapshot};
use etchd_sequencer::etcd::wal::{EtcdWalSegment, SegmentName, parse_hex16};
use etchd_stdx::text::quoted;
use etchd_stdx::types::LogIndex;

/// What was found at the source's path.
pub(super) enum OpenedSource {
    /// A data directory.
    Member(MemberFiles),
    /// A file: a snapshot or a copied database.
    Database(MappedFile),
}

/// The files of a data directory.
pub(super) struct MemberFiles {
    database: MappedFile,
    received: Vec<(LogIndex, MappedFile)>,
    snapshots: Vec<Bytes>,
    log: Vec<EtcdWalSegment>,
    /// A lock on the database, which keeps etcd from starting during the import.
    _lock: File,
}

impl OpenedSource {
    /// Returns the size of the database in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            OpenedSource::Member(member) => member.database.len() as u64,
            OpenedSource::Database(file) => file.len() as u64,
        }
    }
}

impl MemberFiles {
    /// Returns the files in the form that `sequencer::etcd` takes.
    pub(crate) fn files(&self) -> SourceFiles<'_> {
        SourceFiles {
            database: &self.database,
            received: self.received.iter().map(|(index, file)| (*index, &file[..])).collect(),
            snapshots: self.snapshots.clone(),
            log: self.log.clone(),
        }
    }
}

/// Returns a fingerprint of the source's state, which differs whenever the content does.
pub(super) fn fingerprint(path: &Path, transaction_id: TransactionId) -> Result<String, ImportFailure> {
    let file = if path.is_file() { path.to_owned() } else { database_path(path) };
    etchd_platform::datadir::fingerprint(&file, transaction_id).map_err(failed("read", &file))
}

fn database_path(data_dir: &Path) -> PathBuf {
    snap_dir(data_dir).join("db")
}

/// Opens a source. `log` is its WAL directory, if that is separate.
pub(super) fn open(path: &Path, log: Option<&Path>) -> Result<OpenedSource, ImportFailure> {
    if path.is_file() {
        let file = map(path)?;
        if let Some(program) = packer_of(&file) {
            let what = format!("{} is packed with {program}", path.display());
            return Err(ImportFailure::new(what, "Unpack it and import the snapshot that it contains."));
        }
        return Ok(OpenedSource::Database(file));
    }
    if path.metadata().is_ok_and(|found| !found.is_dir()) {
        let what = format!("{} is a pipe or a device, which can't be read more than once", path.display());
        return Err(ImportFailure::new(what, "Save the snapshot to a file and import the file."));
    }

    let layout = DataDirLayout::resolve(path, log);
    let survey = survey(&layout);
    match classify(&survey) {
        // These conflicts stop only a conversion in place.
        Ok(DataDirState::Empty | DataDirState::Etcd)
        | Err(Conflict::Rke2(_) | Conflict::LinkedDatabase(_) | Conflict::TwoEtcdWals(_)) => {
            open_directory(&survey, &layout.etcd_wal_dir)
        }
        Ok(
            DataDirState::TakeoverStaged
            | DataDirState::Installing
            | DataDirState::FormerLayout
            | DataDirState::Repairing
            | DataDirState::Imported
            | DataDirState::Member,
        ) => Err(no_etcd_data(path, "This is already an etchd data directory: start etchd with it.")),
        Err(conflict) => Err(conflict.into()),
    }
}

/// Opens etcd's files in a surveyed data directory, with the WAL in `wal`.
pub(super) fn open_directory(
    Survey { paths, etcd, .. }: &Survey,
    wal: &Path,
) -> Result<OpenedSource, ImportFailure> {
    if !etcd.has_database {
        return Err(no_etcd_data(&paths.data_dir, "Specify etcd's --data-dir or a snapshot file."));
    }
    open_member(&snap_dir(&paths.data_dir), wal).map(OpenedSource::Member)
}

fn no_etcd_data(path: &Path, advice: &str) -> ImportFailure {
    ImportFailure::new(format!("{}: no etcd data found", path.display()), advice)
}

/// Opens the files in etcd's `snap` and WAL directories. They stay locked against etcd, and this fails if etcd is
/// running.
pub(super) fn open_member(snap: &Path, log: &Path) -> Result<MemberFiles, ImportFailure> {
    let database = snap.join("db");
    let lock = File::open(&database).map_err(failed("open", &database))?;
    if !system::try_lock_shared(lock.as_fd()).map_err(failed("lock", &database))? {
        let what = format!("{}: in use by a running etcd", database.display());
        return Err(ImportFailure::new(what, "Stop etcd, or import a snapshot: etcdctl snapshot save FILE"));
    }
    let names = sorted_file_names(snap)?;
    // The newest snapshots come first, because their names begin with the term.
    let snapshots: Vec<(u64, &String)> =
        names.iter().rev().filter_map(|name| Some((snapshot_index_of(name)?, name))).collect();
    let received = names.iter().filter_map(|name| Some((parse_hex16(name.strip_suffix(".snap.db")?)?, name)));
    let received = received.map(|(index, name)| Ok((LogIndex(index), map(&snap.join(name))?)));
    let read = |name: &String| fs::read(snap.join(name)).map_err(failed("read", &snap.join(name)));
    let oldest = snapshots.iter().map(|(index, _)| *index).min().unwrap_or(0);
    Ok(MemberFiles {
        database: map(&database)?,
        received: received.collect::<Result<_, ImportFailure>>()?,
        snapshots: snapshots
            .iter()
            .map(|(_, name)| read(name).map(Bytes::from))
            .collect::<Result<_, ImportFailure>>()?,
        log: required_wal_segments(&database, log, oldest)?,
        _lock: lock,
    })
}

/// The program that compressed or archived this file, detected by its magic bytes. `None` for any other file, such
/// as a database, which begins with zeros.
fn packer_of(file: &[u8]) -> Option<&'static str> {
    match file {
        [0x1f, 0x8b, ..] => Some("gzip"),
        [b'P', b'K', 3, 4, ..] => Some("zip"),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Some("zstd"),
        [0x04, 0x22, 0x4d, 0x18, ..] => Some("lz4"),
        [0xfd, b'7', b'z', b'X', b'Z', ..] => Some("xz"),
        [b'B', b'Z', b'h', ..] => Some("bzip2"),
        _ => (file.get(257..262) == Some(b"ustar")).then_some("tar"),
    }
}

/// Returns the index in the name of a Raft snapshot, `TERM-INDEX.snap`.
fn snapshot_index_of(name: &str) -> Option<u64> {
    let (term, index) = name.strip_suffix(".snap")?.split_once('-')?;
    parse_hex16(term).and(parse_hex16(index))
}

/// Returns the segments in the WAL directory `log` that may have entries after the index `oldest`. Fails if there are
/// none, with advice that depends on whether the database is a snapshot.
fn required_wal_segments(
    database: &Path,
    log: &Path,
    oldest: u64,
) -> Result<Vec<EtcdWalSegment>, ImportFailure> {
    let segments = if log.exists() { wal_segments_after(log, oldest)? } else { Vec::new() };
    if !segments.is_empty() {
        return Ok(segments);
    }
    let import = format!("etchd import {} --data-dir NEW", quoted(&database.to_string_lossy()));
    if check_snapshot(&map(database)?).is_ok() {
        let what = format!("{} is a snapshot, which must be restored rather than copied", database.display());
        return Err(ImportFailure::new(what, &format!("Run `{import}`, and start with that directory.")));
    }
    let advice = format!(
        "Nothing was changed. If etcd was started with --wal-dir, etchd needs the same flag; for `etchd import`, \
         use --source-wal-dir. If you only have the database, restore it with `{import} --skip-hash-check`."
    );
    let what = match log.exists() {
        true => format!("there are no WAL files in {}", log.display()),
        false => format!("{} is missing: etcd's WAL was expected there", log.display()),
    };
    Err(ImportFailure::new(what, &advice))
}

/// Returns the WAL segments that may have entries after this index.
fn wal_segments_after(path: &Path, after: u64) -> Result<Vec<EtcdWalSegment>, ImportFailure> {
    let names: Vec<SegmentName> =
        sorted_file_names(path)?.iter().filter_map(|name| SegmentName::parse(name)).collect();
    let first = names.iter().rposition(|name| name.index <= after).unwrap_or(0);
    let segment = |name: &SegmentName| {
        let file = map(&path.join(name.to_string()))?;
        Ok(EtcdWalSegment { name: *name, bytes: Bytes::from_owner(file) })
    };
    names[first..].iter().map(segment).collect()
}

/// Returns the names in a directory, sorted.
fn sorted_file_names(path: &Path) -> Result<Vec<String>, ImportFailure> {
    let list = || {
        let entries = fs::read_dir(path)?.collect::<io::Result<Vec<_>>>()?;
        Ok(entries.into_iter().filter_map(|entry| entry.file_name().into_string().ok()).collect::<Vec<_>>())
    };
    let mut names = list().map_err(failed("list", path))?;
    names.sort_unstable();
    Ok(names)
}

/// Memory-maps a file for reading.
fn map(path: &Path) -> Result<MappedFile, ImportFailure> {
    let map = || MappedFile::new(File::open(path)?.as_fd());
    map().map_err(failed("read", path))
}
