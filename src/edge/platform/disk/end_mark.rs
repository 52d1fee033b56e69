//! The file with the WAL's [`EndMark`].
//!
//! A file-by-file copy of a running member can have a newer mark than its segments, and is not corrupt for that.
//! So the file names its own inode, and a copy of it does not count.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::time::UNIX_EPOCH;

use super::directory::{Syncs, sync_directory};
use super::segments::LogFiles;
use etchd_consensus::wal::{END_MARK_FILE, EndMark};

/// The inode's number and its creation time, without which a reused number would match.
fn identity(file: &File) -> io::Result<Vec<u8>> {
    let metadata = file.metadata()?;
    let created = metadata.created().unwrap_or(UNIX_EPOCH).duration_since(UNIX_EPOCH).unwrap_or_default();
    Ok([&metadata.ino().to_le_bytes()[..], &created.as_nanos().to_le_bytes()].concat())
}

impl LogFiles {
    /// Returns the mark, unless it is missing, unreadable or a copy.
    pub fn read_end_mark(&self) -> Option<EndMark> {
        let mut file = File::open(self.path.join(END_MARK_FILE)).ok()?;
        let identity = identity(&file).ok()?;
        let mut content = vec![0; EndMark::BYTES + identity.len()];
        file.read_exact(&mut content).ok()?;
        EndMark::decode(content.strip_suffix(&identity[..])?)
    }

    /// Overwrites the mark durably. Without fsync, no part of the WAL is known to be durable.
    pub(super) fn write_end_mark(&self, mark: &[u8]) -> io::Result<()> {
        if self.syncs == Syncs::Off {
            return Ok(());
        }
        let path = self.path.join(END_MARK_FILE);
        let file = OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
        let is_new = file.metadata()?.len() == 0;
        file.write_all_at(&[mark, &identity(&file)?].concat(), 0)?;
        file.sync_data()?;
        if is_new { sync_directory(&self.path) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::disk::{DataDirectory, Scratch};
    use etchd_consensus::wal::{Config, Identity, NoLog, Writer};

    #[test]
    fn a_mark_counts_in_its_own_file_only() {
        let scratch = Scratch::new("end-mark");
        let data = DataDirectory::open(&scratch.options()).expect("opens");
        let (log, identity) = (data.log(), Identity { cluster_id: 1, member_id: 2 });
        let (_, resume) = NoLog::EMPTY.create(&Config::standard(), 77, identity);
        let mark = Writer::resume(Config::standard(), resume).end_mark();
        assert_eq!(log.read_end_mark(), None);
        for _ in 0..2 {
            log.write_end_mark(&mark.encode()).expect("writes");
            assert_eq!(log.read_end_mark(), Some(mark));
            let (path, copy) = (log.path().join(END_MARK_FILE), scratch.0.join("copy"));
            fs::copy(&path, &copy).and_then(|_| fs::rename(&copy, &path)).expect("copies");
            assert_eq!(log.read_end_mark(), None);
        }
    }
}
