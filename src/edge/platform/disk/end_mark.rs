//! The file with the WAL's [`EndMark`].
//!
//! A file-by-file copy of a running member can have a newer mark than its segments without being corrupt. To
//! recognize such a copy, the file records its own inode until the member stops.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::UNIX_EPOCH;

use rustix::fs::OFlags;

use super::directory::DataDirectory;
use super::durable::SyncPolicy;
use super::notes::NoteKind;
use super::segments::LogFiles;
use etchd_consensus::wal::{END_MARK_FILE, EndMark};

/// The identity written at shutdown. It matches every copy.
const ANY_FILE: [u8; 24] = [0; 24];

/// Bytes that distinguish a file from its copies: the inode number, plus the creation time because inode numbers
/// are reused.
fn identity(file: &File) -> io::Result<Vec<u8>> {
    let metadata = file.metadata()?;
    let created = metadata.created().unwrap_or(UNIX_EPOCH).duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok([&metadata.ino().to_le_bytes()[..], &created.as_nanos().to_le_bytes()].concat())
}

impl LogFiles {
    /// Reads the record of where the WAL ends, or returns `None` if it is missing or unreadable. Its `is_copy` is
    /// set if the file was copied from a running member.
    pub fn read_end_mark(&self) -> Option<EndMark> {
        let mut file = self.directory.open(END_MARK_FILE, OFlags::RDONLY).ok()?;
        let mut content = [0; EndMark::BYTES + ANY_FILE.len()];
        file.read_exact(&mut content).ok()?;
        let (mark, named) = content.split_at(EndMark::BYTES);
        let mut mark = EndMark::decode(mark)?;
        mark.is_copy = named != ANY_FILE && named != identity(&file).ok()?;
        Some(mark)
    }

    /// Durably overwrites the record of where the WAL ends. With `is_last` (at shutdown) it omits the file's
    /// identity, so that copies of the file count as the original. Does nothing if syncs are off, because no part
    /// of the WAL is then known to be durable.
    pub(super) fn write_end_mark(&self, mark: &[u8], is_last: bool) -> io::Result<()> {
        if self.syncs == SyncPolicy::Off {
            return Ok(());
        }
        let file = self.directory.open(END_MARK_FILE, OFlags::WRONLY | OFlags::CREATE)?;
        let is_new = file.metadata()?.len() == 0;
        let named = if is_last { ANY_FILE.to_vec() } else { identity(&file)? };
        file.write_all_at(&[mark, &named].concat(), 0)?;
        file.sync_data()?;
        if is_new { self.directory.sync() } else { Ok(()) }
    }
}

impl DataDirectory {
    /// Writes the end mark, and then the note that there is one.
    pub(super) fn write_end_mark(&self, mark: &[u8], is_last: bool) -> io::Result<()> {
        self.log().write_end_mark(mark, is_last)?;

        let note = self.note(NoteKind::ExpectsEndMark);
        let is_due =
            self.log().syncs == SyncPolicy::On && note.read()?.is_none() && self.replaced_file().is_none();
        if is_due { note.write("") } else { Ok(()) }
    }

    /// True if the end mark was deleted or emptied. The last segment may then have gone with it, unnoticed.
    pub fn has_lost_end_mark(&self) -> bool {
        // A running member writes the note last.
        let is_expected = matches!(self.note(NoteKind::ExpectsEndMark).read(), Ok(Some(_)));
        let bytes = || self.log().directory.metadata(END_MARK_FILE).map(|mark| mark.len());
        is_expected
            && bytes().map_or_else(|error| error.kind() == io::ErrorKind::NotFound, |bytes| bytes == 0)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::disk::ScratchDir;
    use etchd_consensus::wal::{NoLog, WalConfig, WalIdentity, WalWriter};

    #[test]
    fn a_copy_is_recognized_unless_the_member_had_stopped() {
        let scratch = ScratchDir::new("end-mark");
        let data = scratch.open();
        let (log, identity) = (data.log(), WalIdentity { cluster_id: 1, member_id: 2 });
        let (_, resume) = NoLog::EMPTY.create(&WalConfig::standard(), 77, identity);
        let mark = WalWriter::resume(WalConfig::standard(), resume).end_mark();
        assert_eq!(log.read_end_mark(), None);
        for is_last in [false, false, true] {
            log.write_end_mark(&mark.encode(), is_last).expect("writes");
            assert_eq!(log.read_end_mark(), Some(mark));
            let (path, copy) = (log.path().join(END_MARK_FILE), scratch.0.join("copy"));
            fs::copy(&path, &copy).and_then(|_| fs::rename(&copy, &path)).expect("copies");
            assert_eq!(log.read_end_mark().map(|mark| mark.is_copy), Some(!is_last));
        }
    }
}
