//! Writes files that nobody waits for, so that the log's writes are hardly delayed.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use super::Syncs;
use crate::os::clock::Clock;
use etchd_stdx::limits::files::{PAUSE_MILLISECONDS_MAX, WRITE_BYTES, WRITE_BYTES_MAX};
use etchd_stdx::limits::log::BLOCK_BYTES;

/// What the write of a file does with the kernel's page cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PageCache {
    /// The content is copied there, so that a start need not read it from the disk.
    Fill,
    /// The content goes to the disk with O_DIRECT if the file system allows that.
    Bypass,
}

/// Chooses the size of the parts from the recent writes of the log.
///
/// Small parts protect small writes of the log. Beside large ones they only cost CPU time and operations of
/// the disk.
#[derive(Clone, Copy, Default)]
pub(super) struct PartSize {
    /// A moving average of the bytes of about four writes.
    log_write_bytes: usize,
}

impl PartSize {
    pub(super) fn note_log_write(&mut self, bytes: usize) {
        self.log_write_bytes = (3 * self.log_write_bytes + bytes.min(WRITE_BYTES_MAX)) / 4;
    }

    /// A power of two from [`WRITE_BYTES`] to [`WRITE_BYTES_MAX`].
    pub(super) fn bytes(self) -> usize {
        self.log_write_bytes.next_power_of_two().max(WRITE_BYTES)
    }
}

/// A file that is written part by part, with the pauses of [`give_way`]. The caller has to sync it in the
/// end.
pub(super) struct Aside<'a> {
    file: &'a File,
    /// A second descriptor of `file`, with O_DIRECT, as long as that works.
    direct: Option<File>,
    syncs: Syncs,
}

impl Aside<'_> {
    /// `file` is open for writing at `path`.
    pub(super) fn new<'a>(file: &'a File, path: &Path, cache: PageCache, syncs: Syncs) -> Aside<'a> {
        let open_direct = || OpenOptions::new().write(true).custom_flags(libc::O_DIRECT).open(path).ok();
        Aside { file, direct: (cache == PageCache::Bypass).then(open_direct).flatten(), syncs }
    }

    /// Writes a part at an offset that is a multiple of [`BLOCK_BYTES`], and returns how long that took
    /// without the pause.
    pub(super) fn write(&mut self, part: &[u8], offset: u64) -> io::Result<Duration> {
        give_way(self.syncs, || {
            if let Some(direct) = &self.direct {
                // O_DIRECT takes only whole blocks. It leaves nothing in the cache that could pile up, and so
                // needs no sync.
                let (blocks, rest) = part.split_at(part.len() - part.len() % BLOCK_BYTES);
                match direct.write_all_at(blocks, offset) {
                    Err(error) if refuses_direct(&error) => self.direct = None,
                    Err(error) => return Err(error),
                    Ok(()) => return self.file.write_all_at(rest, offset + blocks.len() as u64),
                }
            }
            self.file.write_all_at(part, offset)?;
            if self.syncs == Syncs::On { self.file.sync_data() } else { Ok(()) }
        })
    }
}

/// Does a step of work on the disk that nobody waits for, and then pauses for as long as that took, unless
/// syncs are off. So no write of the log has to wait for more than one such step, and the log has half of the
/// disk's time for itself. Returns how long the step took.
pub(super) fn give_way<E>(syncs: Syncs, step: impl FnOnce() -> Result<(), E>) -> Result<Duration, E> {
    let begun = Clock.now();
    step()?;
    let took = Clock.now().since(begun);
    if syncs == Syncs::On {
        sleep(took.min(Duration::from_millis(PAUSE_MILLISECONDS_MAX)));
    }
    Ok(took)
}

/// Returns true if an error says that the file system does not allow O_DIRECT, or not with our alignment.
pub(super) fn refuses_direct(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINVAL | libc::EOPNOTSUPP))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_large_only_while_the_writes_of_the_log_are() {
        let mut size = PartSize::default();
        let mut after = |writes: usize, bytes: usize| {
            (0..writes).for_each(|_| size.note_log_write(bytes));
            size.bytes()
        };
        assert_eq!(after(1, 4 << 20), WRITE_BYTES, "one large value changes nothing");
        assert_eq!(after(100, WRITE_BYTES), WRITE_BYTES);
        assert_eq!(after(100, 4 << 20), WRITE_BYTES_MAX);
        assert_eq!(after(5, BLOCK_BYTES), WRITE_BYTES);
    }
}
