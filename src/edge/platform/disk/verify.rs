//! Reads stored files from the disk instead of the page cache, and checks them for the scrubber.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::ops::Range;
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;

use super::DataDirectory;
use super::bulk::refuses_direct;
use super::throttle::at_pace;
use crate::os::buffer::AlignedBuffer;
use crate::os::system;
use etchd_consensus::wal;
use etchd_state::checkpoint::check_file;
use etchd_stdx::append::Appender;
use etchd_stdx::limits::files::WRITE_BYTES;
use etchd_store::files::StoredFile;
use etchd_store::pacing::Pace;

/// Checks that a file holds what was written. For `bytes`, see [`etchd_store::files::FileJob::Check`].
pub(super) fn verify(data: &DataDirectory, file: StoredFile, bytes: Option<u64>) -> io::Result<()> {
    let name = match file {
        StoredFile::Checkpoint(name) => name,
        StoredFile::Wal(number) => {
            let reader = UncachedReader::open(&data.log().segment_path(number))?;
            return wal::verify(number, bytes.unwrap_or_default(), reader);
        }
    };
    let mut reader = UncachedReader::open(&data.files().path_of(name))?;
    let length = usize::try_from(reader.file.metadata()?.len()).map_err(|_| io::ErrorKind::FileTooLarge)?;
    let mut appender = Appender::new(length, system::PAGES);
    appender.append_with(|room| reader.read_exact(&mut room[..length]).map(|()| length))?;
    let checked = check_file(name, bytes, Arc::clone(appender.buffer()));
    checked.map_err(|damage| io::Error::new(io::ErrorKind::InvalidData, damage.to_string()))
}

/// Reads in small chunks with pauses. O_DIRECT avoids read-ahead, behind which a WAL write would queue, and
/// leaves the page cache to those who need it.
struct UncachedReader {
    file: File,
    chunk: AlignedBuffer,
    unread: Range<usize>,
}

impl UncachedReader {
    fn open(path: &Path) -> io::Result<UncachedReader> {
        let open = |file| {
            let mut reader = UncachedReader { file, chunk: AlignedBuffer::new(WRITE_BYTES), unread: 0..0 };
            reader.fill().map(|()| reader)
        };
        match OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path).and_then(open) {
            Err(error) if refuses_direct(&error) => {
                let file = File::open(path)?;
                system::forget_cached(file.as_fd()).and_then(|()| open(file))
            }
            opened => opened,
        }
    }

    fn fill(&mut self) -> io::Result<()> {
        let chunk = &mut self.chunk.room()[..WRITE_BYTES];
        at_pace(Pace::THROTTLED, || self.file.read(chunk).map(|bytes| self.unread = 0..bytes)).map(drop)
    }
}

impl Read for UncachedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // After a short chunk the position is at the end of the file, and may not be aligned.
        if self.unread.is_empty() && self.unread.end == WRITE_BYTES {
            self.fill()?;
        }
        let bytes = (&self.chunk.room()[self.unread.clone()]).read(buffer)?;
        self.unread.start += bytes;
        Ok(bytes)
    }
}
