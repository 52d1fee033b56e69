//! Reads stored files from the disk instead of the page cache, and checks them for the scrubber.

use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::os::fd::AsFd;
use std::sync::Arc;

use rustix::fs::OFlags;

use super::bulk::rejects_direct;
use super::directory::DataDirectory;
use super::throttle::JobThrottle;
use crate::os::buffer::AlignedBuffer;
use crate::os::system;
use etchd_consensus::wal;
use etchd_state::checkpoint::check_file;
use etchd_stdx::append::BufAppender;
use etchd_stdx::limits::files::WRITE_BYTES;
use etchd_store::files::StoredFile;

/// Reads a file from the disk and checks that it is not corrupt. As in [`etchd_store::files::FileJob::Check`],
/// `bytes` is a checkpoint file's size if it is known, or a WAL segment's durable length.
pub(super) fn verify(
    data: &DataDirectory,
    file: StoredFile,
    bytes: Option<u64>,
    throttle: &JobThrottle,
) -> io::Result<()> {
    let mut reader = UncachedReader::open(data, file, throttle)?;
    let name = match file {
        StoredFile::Checkpoint(name) => name,
        StoredFile::Wal(number) => return wal::verify(number, bytes.unwrap_or_default(), reader),
    };

    let length = usize::try_from(reader.file.metadata()?.len()).map_err(|_| io::ErrorKind::FileTooLarge)?;
    let mut appender = BufAppender::new(length, system::PAGES);
    appender.append_with(|space| reader.read_exact(&mut space[..length]).map(|()| length))?;
    let checked = check_file(name, bytes, Arc::clone(appender.buffer()));
    checked.map_err(|corruption| io::Error::new(io::ErrorKind::InvalidData, corruption.to_string()))
}

/// Reads in small chunks with pauses. O_DIRECT avoids read-ahead, behind which a WAL write would queue, and
/// does not pollute the page cache.
struct UncachedReader {
    file: File,
    chunk: AlignedBuffer,
    unread: Range<usize>,
    /// True after a short read. The position may then not be aligned any more.
    is_at_end: bool,
    throttle: JobThrottle,
}

impl UncachedReader {
    /// Opens the file and reads its first chunk. If O_DIRECT is rejected, it evicts the file from the page cache
    /// instead.
    fn open(data: &DataDirectory, file: StoredFile, throttle: &JobThrottle) -> io::Result<UncachedReader> {
        let (directory, name) = (data.directory_of(file), file.to_string());
        let open = |file| {
            let (chunk, throttle) = (AlignedBuffer::new(WRITE_BYTES), throttle.clone());
            let mut reader = UncachedReader { file, chunk, unread: 0..0, is_at_end: false, throttle };
            reader.read_chunk().map(|()| reader)
        };
        match directory.open(&name, OFlags::RDONLY | OFlags::DIRECT).and_then(open) {
            Err(error) if rejects_direct(&error) => {
                let file = directory.open(&name, OFlags::RDONLY)?;
                system::evict_from_page_cache(file.as_fd()).and_then(|()| open(file))
            }
            opened => opened,
        }
    }

    fn read_chunk(&mut self) -> io::Result<()> {
        let bytes = self
            .throttle
            .scrub_step(|| self.file.read(&mut self.chunk.whole_capacity_mut()[..WRITE_BYTES]))?;
        (self.unread, self.is_at_end) = (0..bytes, bytes < WRITE_BYTES);
        Ok(())
    }
}

impl Read for UncachedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() && !self.is_at_end {
            self.read_chunk()?;
        }
        let bytes = (&self.chunk.whole_capacity_mut()[self.unread.clone()]).read(buffer)?;
        self.unread.start += bytes;
        Ok(bytes)
    }
}
