//! The folder for the state that another member sends.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::directory::{no_space, read_note, sync_directory, sync_parent, write_note};
use super::layout::{MEMBER, RECEIVED, RECEIVED_MARK as MARK, home};
use crate::io::FileError;
use crate::os::memory;
use crate::os::system;
use crate::os::system::MappedFile;
use etchd_sequencer::etcd::source::Source;
use etchd_sequencer::node::MemoryUse;
use etchd_stdx::limits::import::ROOM_BYTES;
use etchd_stdx::limits::memory::EMPTY_MEMBER_BYTES;
use etchd_stdx::limits::peers::SNAPSHOT_BYTES_AHEAD;
use etchd_stdx::limits::shard::{RECEIVE_BUFFER_BYTES, RECEIVE_BUFFERS};
use etchd_store::files::ReceiveJob;

/// Bytes of memory that a transfer can take. Reading pauses only after the turn that has reached
/// [`SNAPSHOT_BYTES_AHEAD`], and that turn may fill all receive buffers and copy them.
const TRANSFER_BYTES: u64 =
    (2 * RECEIVE_BUFFERS as usize * RECEIVE_BUFFER_BYTES + SNAPSHOT_BYTES_AHEAD) as u64;

/// Name of the database in the folder.
const DATABASE: &str = "db";

/// The folder. Clones are cheap and refer to the same files.
#[derive(Clone, Debug)]
pub struct ReceivedFiles {
    folder: PathBuf,
    /// Where earlier releases look for the folder.
    former: PathBuf,
    /// The limit of memory that was too low for the last database, or 0.
    outgrown: Arc<AtomicU64>,
}

impl ReceivedFiles {
    /// The folder in this data directory. It need not exist.
    pub fn new(data_dir: &Path) -> ReceivedFiles {
        ReceivedFiles {
            folder: home(data_dir).join(RECEIVED),
            former: data_dir.join(RECEIVED),
            outgrown: Arc::default(),
        }
    }

    /// Returns the path of the folder.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Returns the path of the database.
    pub fn database(&self) -> PathBuf {
        self.folder.join(DATABASE)
    }

    /// Does a job, and returns when it is complete.
    pub fn carry_out(&self, job: ReceiveJob) -> Result<(), FileError> {
        let done = match job {
            ReceiveJob::Begin(bytes) => self.begin(bytes),
            ReceiveJob::Add(parts) => self.add(&parts),
            ReceiveJob::Sync => self.sync(),
            ReceiveJob::Mark(text) => self.set_mark(&text),
        };
        done.map_err(no_space)
    }

    fn begin(&self, expected_bytes: u64) -> io::Result<()> {
        self.remove()?;
        let memory = memory::measure();
        if memory.hard_limit.saturating_sub(memory.used) < TRANSFER_BYTES {
            return Err(io::Error::new(io::ErrorKind::OutOfMemory, "no memory is left for the transfer"));
        }
        if expected_bytes > 0 && memory.limit <= self.outgrown.load(Ordering::Relaxed) {
            return Err(io::Error::new(
                io::ErrorKind::OutOfMemory,
                "the previous snapshot did not fit in memory",
            ));
        }
        DirBuilder::new().mode(0o700).create(&self.folder)?;
        // The database is there twice while it is imported.
        self.require_room(&File::create(self.database())?, 2 * expected_bytes)
    }

    fn add(&self, parts: &[impl AsRef<[u8]>]) -> io::Result<()> {
        let mut file = File::options().append(true).open(self.database())?;
        // This ends a hopeless transfer before it has filled the disk that the log needs.
        self.require_room(&file, file.metadata()?.len())?;
        parts.iter().try_for_each(|part| file.write_all(part.as_ref()))?;
        // A single sync at the end would block the log of every member on this disk for seconds.
        file.sync_data()
    }

    fn sync(&self) -> io::Result<()> {
        let file = File::open(self.database())?;
        self.require_room(&file, file.metadata()?.len())?;
        let memory = memory::measure();
        let checked = check_memory(&file, memory);
        self.outgrown.store(if checked.is_err() { memory.limit } else { 0 }, Ordering::Relaxed);
        if let Err(error) = checked {
            self.remove()?;
            return Err(error);
        }
        file.sync_all()?;
        sync_directory(&self.folder)?;
        sync_parent(&self.folder)
    }

    /// Removes the folder and fails unless the disk has room for an import and this many bytes. If a start
    /// had no space to import the database, this member would be left without any state.
    fn require_room(&self, file: &File, bytes: u64) -> io::Result<()> {
        if system::available_bytes(file.as_fd())? < bytes + ROOM_BYTES {
            self.remove()?;
            return Err(io::Error::from_raw_os_error(libc::ENOSPC));
        }
        Ok(())
    }

    fn set_mark(&self, text: &str) -> io::Result<()> {
        // From here on the member's former state does not count, so an earlier release has to find the new
        // one, too. If no link can be made, there is none to the member's own data either.
        if self.former != self.folder && symlink(Path::new(MEMBER).join(RECEIVED), &self.former).is_ok() {
            sync_parent(&self.former)?;
        }
        write_note(&self.folder.join(MARK), text)
    }

    /// Removes the link for earlier releases. They could not make the folder while a link leads nowhere.
    fn unlink(&self) -> io::Result<()> {
        if self.former != self.folder && self.former.is_symlink() {
            fs::remove_file(&self.former)?;
        }
        Ok(())
    }

    /// Returns the text of the mark, if there is one.
    pub fn mark(&self) -> io::Result<Option<String>> {
        read_note(&self.folder.join(MARK))
    }

    /// Removes the mark. The database does not count any more, whatever happens from here on.
    pub fn unmark(&self) -> io::Result<()> {
        fs::remove_file(self.folder.join(MARK))?;
        sync_directory(&self.folder)?;
        self.unlink()
    }

    /// Removes the folder, if it exists.
    fn remove(&self) -> io::Result<()> {
        self.unlink()?;
        if self.folder.exists() { fs::remove_dir_all(&self.folder) } else { Ok(()) }
    }
}

/// Refuses a database with which each start would be killed. One that would only leave the memory short is
/// taken.
fn check_memory(file: &File, memory: MemoryUse) -> io::Result<()> {
    let database = MappedFile::new(file.as_fd())?;
    // The import reports a database that can't be read.
    let Ok(source) = Source::of_database(&database) else { return Ok(()) };
    let before = MemoryUse { used: memory.used.min(EMPTY_MEMBER_BYTES), ..memory };
    let excess = source.excess(database.len() as u64, before);
    excess
        .map_or(Ok(()), |after| Err(io::Error::new(io::ErrorKind::OutOfMemory, after.shortage("the state"))))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::disk::Scratch;

    #[test]
    fn a_state_beyond_the_memory_is_refused() {
        let scratch = Scratch::new("received");
        let (path, database) = (scratch.0.join(DATABASE), etchd_sequencer::etcd::samples::long_database(1));
        fs::write(&path, &database).expect("writes");
        let check = |limit: usize, budget| {
            let memory = MemoryUse::within(limit as u64, 0, budget);
            check_memory(&File::open(&path).expect("opens"), memory).map_err(|error| error.kind())
        };
        let refused = Err(io::ErrorKind::OutOfMemory);
        assert_eq!((check(database.len() / 2, None), check(database.len() * 2, None)), (refused, Ok(())));
        assert_eq!(
            (check(100, Some(0)), check(database.len() / 2, Some(0))),
            (refused, Ok(())),
            "only the keys have to fit"
        );
    }

    #[test]
    fn after_a_state_beyond_the_memory_the_next_is_refused_unseen_until_the_limit_rises() {
        let scratch = Scratch::new("received");
        fs::create_dir(scratch.0.join(MEMBER)).expect("makes a folder");
        let (received, limit) = (ReceivedFiles::new(&scratch.0), memory::measure().limit);
        let begins = |outgrown, expected_bytes| {
            received.outgrown.store(outgrown, Ordering::Relaxed);
            received.begin(expected_bytes).is_ok()
        };
        assert_eq!([begins(limit, 1), begins(limit, 0), begins(limit - 1, 1)], [false, true, true]);
    }

    #[test]
    fn what_comes_is_kept_and_marked() {
        let scratch = Scratch::new("received");
        fs::create_dir(scratch.0.join(MEMBER)).expect("makes a folder");
        let received = ReceivedFiles::new(&scratch.0);
        let carry_out = |job| received.carry_out(job).expect("there is a disk");
        for _ in 0..2 {
            carry_out(ReceiveJob::Begin(0));
            carry_out(ReceiveJob::Add(vec![Bytes::from_static(b"ab"), Bytes::from_static(b"c")]));
            carry_out(ReceiveJob::Add(vec![Bytes::from_static(b"d")]));
            carry_out(ReceiveJob::Sync);
            assert_eq!(fs::read(received.database()).expect("it is there"), b"abcd");
            assert_eq!(received.mark().expect("can be looked for"), None);
        }
        carry_out(ReceiveJob::Mark("mine".to_owned()));
        assert_eq!(received.mark().expect("is there"), Some("mine".to_owned()));
        let former = scratch.0.join(RECEIVED);
        assert!(former.join(MARK).exists() && received.folder().starts_with(scratch.0.join(MEMBER)));
        received.unmark().expect("it is there");
        assert!(!former.is_symlink());
        assert_eq!(received.mark().expect("can be looked for"), None);
        received.remove().expect("it is there");
        assert!(!received.folder().exists());
    }
}
