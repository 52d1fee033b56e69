//! Raw disk latencies, the baseline for interpreting write latencies.

use std::fs::{File, remove_file};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

/// The size of each write, about what a server writes for a put.
const WRITE_BYTES: usize = 4_096;
/// The file's size. It is written once and then overwritten, like a preallocated WAL.
const FILE_BYTES: u64 = 4 << 20;
/// The duration of one measurement.
const TIME: Duration = Duration::from_millis(500);

/// Writes to a temporary file in `directory`, with an fdatasync after each write, and records the latencies in
/// nanoseconds.
///
/// # Errors
/// The directory is not writable.
pub fn measure(directory: &Path, times: &mut Histogram<u64>) -> io::Result<()> {
    let path = directory.join(format!(".etchd-bench-{}", std::process::id()));
    let result = File::create_new(&path).and_then(|file| time_synced_writes(&file, times));
    result.and(remove_file(&path))
}

/// Prewrites the file, and then overwrites and syncs one block after another for `TIME`.
fn time_synced_writes(file: &File, times: &mut Histogram<u64>) -> io::Result<()> {
    file.write_all_at(&vec![1; FILE_BYTES as usize], 0)?;
    file.sync_all()?;
    let (begin, mut at) = (Instant::now(), 0);
    while begin.elapsed() < TIME {
        let began = Instant::now();
        file.write_all_at(&[2; WRITE_BYTES], at)?;
        file.sync_data()?;
        times.saturating_record(began.elapsed().as_nanos() as u64);
        at = (at + WRITE_BYTES as u64) % FILE_BYTES;
    }
    Ok(())
}

/// Reads the block at `offset` with `O_DIRECT`, and returns the latency.
///
/// # Errors
/// The file can't be read with `O_DIRECT`.
pub fn direct_read(path: &Path, offset: u64) -> io::Result<Duration> {
    let (file, mut space) =
        (File::options().read(true).custom_flags(libc::O_DIRECT).open(path)?, [0; 2 * WRITE_BYTES]);
    let (skipped, began) = (space.as_ptr().align_offset(WRITE_BYTES), Instant::now());
    file.read_at(&mut space[skipped..][..WRITE_BYTES], offset - offset % WRITE_BYTES as u64)
        .map(|_| began.elapsed())
}

/// A file opened with `O_DIRECT | O_DSYNC`. No server can make a write durable faster.
pub struct DirectFile {
    file: File,
    /// One block longer than the file, so that it contains an aligned slice of the file's size.
    zeros: Vec<u8>,
    at: u64,
}

impl DirectFile {
    /// Creates an unlinked file in `directory`. Its blocks are prewritten, so that writes change no metadata.
    ///
    /// # Errors
    /// The directory is not writable, or its file system does not support `O_DIRECT`.
    pub fn new(directory: &Path) -> io::Result<DirectFile> {
        let path = directory.join("direct");
        std::fs::write(&path, vec![1; FILE_BYTES as usize])?;
        let file = File::options().write(true).custom_flags(libc::O_DIRECT | libc::O_DSYNC).open(&path);
        let file = remove_file(&path).and(file)?;
        file.sync_all()?;
        Ok(DirectFile { file, zeros: vec![0; FILE_BYTES as usize + WRITE_BYTES], at: 0 })
    }

    /// Writes the next block, and returns the latency.
    ///
    /// # Errors
    /// The write fails.
    pub fn write(&mut self) -> io::Result<Duration> {
        let began = Instant::now();
        self.write_bytes(WRITE_BYTES).map(|()| began.elapsed())
    }

    /// Writes `bytes`, rounded up to whole blocks and capped at the file's size. Writes nothing for 0.
    ///
    /// # Errors
    /// The write fails.
    pub fn write_bytes(&mut self, bytes: usize) -> io::Result<()> {
        let bytes = (bytes.next_multiple_of(WRITE_BYTES) as u64).min(FILE_BYTES);
        let at = if self.at + bytes > FILE_BYTES { 0 } else { self.at };
        self.at = at + bytes;
        let aligned = &self.zeros[self.zeros.as_ptr().align_offset(WRITE_BYTES)..];
        self.file.write_all_at(&aligned[..bytes as usize], at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_measured_and_nothing_stays() {
        let directory = std::env::temp_dir().join(format!("etchd-bench-disk-{}", std::process::id()));
        std::fs::create_dir(&directory).expect("it is new");
        let mut times = Histogram::new_with_max(60_000_000_000, 3).expect("the bounds are valid");
        measure(&directory, &mut times).expect("it can be written to");
        assert!(!times.is_empty() && times.min() > 0);
        std::fs::remove_dir(&directory).expect("it is empty again");
        assert!(measure(&directory, &mut times).is_err());
    }
}
