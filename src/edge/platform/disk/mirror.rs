//! A second copy of the WAL in etcd's format (`--mirror-wal`), for test suites that read a member's `member/wal`.
//!
//! ```text
//! member/etchd-mirror     says what this is; created first
//! member/wal/0-0.wal      all entries from the first on; gets this name once its header is complete
//! ```
//!
//! Each batch is written here before it is written to the WAL, so nothing is missing after the process is killed.
//! If the last entries did not reach the WAL, later ones override them, just as a new leader's entries override an
//! old one's. Nothing is synced, because that would take longer than the WAL write itself. After a power failure
//! entries may therefore be missing, and the next start then fails.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::error::DiskError;
use super::names::MIRROR_NOTE;
use etchd_consensus::raft::MemberId;
use etchd_consensus::wal::{WalIdentity, batch_contents};
use etchd_sequencer::etcd::wal::{EtcdWal, EtcdWalSegment, SegmentName};
use etchd_sequencer::etcd::wal_writer::EtcdWalWriter;
use etchd_stdx::types::LogIndex;

/// `datadir::placeholder` writes the same file with a different text.
const NOTE_TEXT: &str = "\
wal/ holds a copy of etchd's log in etcd's format, made by --mirror-wal. Etchd itself does not need it.
";
/// The words that distinguish the two.
pub(crate) const MIRROR_TEXT_START: &str = "wal/ holds a copy of etchd";
/// The only file. The mirror never begins a second one.
const NAME: SegmentName = SegmentName::FIRST;

/// The open mirror of a WAL.
#[derive(Debug)]
pub struct WalMirror {
    path: PathBuf,
    file: File,
    writer: EtcdWalWriter,
    /// A buffer that is reused for each write.
    records: Vec<u8>,
}

impl WalMirror {
    /// Opens the existing mirror, or creates one. `last` is the index of the last entry in the real WAL.
    ///
    /// # Errors
    /// The WAL has entries that were never mirrored, or the files can't be read or written.
    pub fn open(data_dir: &Path, identity: WalIdentity, last: LogIndex) -> Result<WalMirror, DiskError> {
        let path = data_dir.join("member").join("wal").join(NAME.to_string());
        let failed = |error| DiskError::Failed { action: "mirror the WAL to", path: path.clone(), error };
        let log = match fs::read(&path) {
            Ok(bytes) => {
                let segment = EtcdWalSegment { name: NAME, bytes: Bytes::from(bytes) };
                Some(EtcdWal::read(&[segment]).map_err(|error| failed(io::Error::other(error)))?)
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                None
            }
            Err(error) => return Err(failed(error)),
        };
        let mirrored = log.as_ref().map_or(LogIndex(0), EtcdWal::last_index);
        let is_same = log.as_ref().is_none_or(|log| {
            (log.member, log.cluster) == (MemberId(identity.member_id), identity.cluster_id)
        });
        if mirrored < last || !is_same {
            let text =
                "the mirror is missing WAL entries; mirroring can only be enabled on a new data directory";
            return Err(failed(io::Error::other(text)));
        }
        let (file, writer) = match log {
            Some(log) => OpenOptions::new()
                .append(true)
                .open(&path)
                .and_then(|file| file.set_len(log.end.offset).map(|()| (file, EtcdWalWriter::resume(&log)))),
            None => create_mirror_file(&path, identity),
        }
        .map_err(failed)?;
        Ok(WalMirror { path, file, writer, records: Vec::new() })
    }

    /// Writes a batch that is about to be written to the WAL.
    pub(super) fn write(&mut self, batch: &[u8]) -> io::Result<()> {
        let Some((entries, hard_state)) = batch_contents(batch) else { return Ok(()) };
        self.records.clear();
        self.writer.save(&entries, hard_state, &mut self.records);
        let of_mirror =
            |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", self.path.display()));
        self.file.write_all(&self.records).map_err(of_mirror)
    }
}

/// Creates the mirror's WAL file with its header, and the file `etchd-mirror` that marks it as a mirror.
fn create_mirror_file(path: &Path, identity: WalIdentity) -> io::Result<(File, EtcdWalWriter)> {
    let directory = path.parent().expect("it is in a folder");
    let member = directory.parent().expect("and that in another");
    let make = |directory| DirBuilder::new().recursive(true).mode(0o700).create(directory);
    make(member)?;
    fs::write(member.join(MIRROR_NOTE), NOTE_TEXT)?;
    make(directory)?;

    let mut head = Vec::new();
    let writer = EtcdWalWriter::begin(MemberId(identity.member_id), identity.cluster_id, &mut head);
    let unfinished = directory.join("0.tmp");
    let mut file = OpenOptions::new().create(true).append(true).mode(0o600).open(&unfinished)?;
    file.set_len(0)?;
    file.write_all(&head)?;
    fs::rename(&unfinished, path)?;
    Ok((file, writer))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::ScratchDir;
    use etchd_consensus::raft::{Entry, EntryKind, HardState, PersistTicket};
    use etchd_consensus::wal;
    use etchd_stdx::types::Term;

    const IDENTITY: WalIdentity = WalIdentity { cluster_id: 8, member_id: 7 };

    fn entry(term: u64, index: u64) -> Entry {
        let payload = Bytes::from(format!("{term}.{index}"));
        Entry { term: Term(term), index: LogIndex(index), kind: EntryKind::Normal, payload }
    }

    fn state(term: u64) -> HardState {
        HardState { term: Term(term), vote: MemberId(7), commit: LogIndex(1) }
    }

    /// Appends an entry to the WAL, and returns the resulting batch.
    fn batch(log: &mut wal::WalWriter, ticket: u64, term: u64, index: u64) -> Vec<u8> {
        log.append(PersistTicket(ticket), Some(state(term)), vec![entry(term, index)]);
        let mut batch = Vec::new();
        let write = log.poll_write(&mut batch).expect("there is an entry");
        log.handle_written(write.token, write.bytes).expect("is whole");
        batch
    }

    #[test]
    fn nothing_is_missing_after_a_kill() {
        let scratch = ScratchDir::new("mirror");
        let open = |last| WalMirror::open(&scratch.0, IDENTITY, LogIndex(last));
        let (_, resume) = wal::NoLog::EMPTY.create(&wal::WalConfig::standard(), 1, IDENTITY);
        let mut log = wal::WalWriter::resume(wal::WalConfig::standard(), resume);

        let mut mirror = open(0).expect("begins");
        assert!(
            fs::read_to_string(scratch.0.join("member/etchd-mirror"))
                .expect("reads")
                .starts_with(MIRROR_TEXT_START)
        );
        for index in 1..=3 {
            mirror.write(&batch(&mut log, index, 1, index)).expect("writes");
        }
        let path = mirror.path.clone();
        // The process was killed during the fourth write, and the third never reached the WAL.
        let whole = fs::read(&path).expect("reads");
        mirror.write(&batch(&mut log, 4, 1, 4)).expect("writes");
        mirror.file.set_len(whole.len() as u64 + 20).expect("cuts");
        drop(mirror);
        let mut mirror = open(2).expect("goes on");
        assert_eq!(fs::read(&path).expect("reads"), whole);
        mirror.write(&batch(&mut log, 5, 2, 3)).expect("writes");

        let segment = EtcdWalSegment { name: NAME, bytes: fs::read(&path).expect("reads").into() };
        let read = EtcdWal::read(&[segment]).expect("is whole");
        assert_eq!((read.torn, read.hard_state), (None, state(2)));
        let entries = read.entries_after(LogIndex(0)).expect("has no gap");
        assert_eq!(entries, [entry(1, 1), entry(1, 2), entry(2, 3)]);

        let rejected = open(4).expect_err("entry 4 was not mirrored").to_string();
        assert!(rejected.contains("is missing WAL entries"), "{rejected}");
        let other = WalIdentity { member_id: 9, ..IDENTITY };
        WalMirror::open(&scratch.0, other, LogIndex(3)).expect_err("is of another member");
    }
}
