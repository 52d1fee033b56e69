//! File mappings that replace anonymous memory: segments, and temporary copies of a long log.
//!
//! Owns: the number of such mappings, and what happens when one of them can't be read.
//! Always true: a mapping that replaces memory has the same bytes at the same addresses, so readers notice
//! nothing. The kernel reads no more of a file than is requested.
//! Not here: which segments are mapped (`sequencer::node`), and the threads that fetch their pages
//! (`reactor::fetches`).

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Once};

use crate::log;
use crate::os::huge_pages::{self, STORE_PAGES};
use crate::os::restart;
use crate::os::system::{self, HUGE_PAGE_BYTES};
use bytes::Bytes;
use etchd_sequencer::boot::CORRUPTION_ADVICE;
use etchd_stdx::append::{AppendBuf, FileBacking};
use etchd_store::files::FileName;

/// The exit code when the data directory fails.
pub const EXIT_DISK_FAILED: i32 = 74;

/// The most bytes that one `MADV_WILLNEED` is sure to cover. The kernel truncates a longer range to the disk's
/// read-ahead setting.
const ANNOUNCED_BYTES_MAX: usize = 128 * 1024;

static COUNT: AtomicUsize = AtomicUsize::new(0);
static IS_OFF: AtomicBool = AtomicBool::new(false);

/// The kernel limits the mappings of a process. A quarter of them is left for memory and threads.
static COUNT_MAX: LazyLock<usize> = LazyLock::new(|| {
    let allowed = std::fs::read_to_string("/proc/sys/vm/max_map_count").unwrap_or_default();
    allowed.trim().parse().unwrap_or(65_530) / 4 * 3
});

/// False if `mincore` is blocked, as under systemd's `SystemCallFilter=@system-service`. All bytes then count as
/// not resident, and a fetch thread touches them first.
static MAY_CALL_MINCORE: LazyLock<bool> =
    LazyLock::new(|| system::may_call(&[libc::SYS_mincore]) != Some(false));

/// Probes whether `mincore` is allowed. Call this early: the probe may fork, which is cheap only in a small process.
pub fn prepare() {
    LazyLock::force(&MAY_CALL_MINCORE);
}

/// Stops mapping checkpoint files, so that all further segments stay in memory.
pub fn turn_off() {
    IS_OFF.store(true, Ordering::Relaxed);
}

/// True if another segment's file may be mapped: mapping is not turned off, and the limit on mappings is not reached.
pub fn is_possible() -> bool {
    let count = COUNT.load(Ordering::Relaxed);
    !IS_OFF.load(Ordering::Relaxed) && (count == 0 || count < *COUNT_MAX)
}

/// The file of a segment.
#[derive(Debug)]
struct MappedSegment(FileName);

impl MappedSegment {
    /// Counts a new mapping, and warns if it reaches the limit.
    fn new(name: FileName) -> Box<MappedSegment> {
        if COUNT.fetch_add(1, Ordering::Relaxed) + 1 == *COUNT_MAX {
            tracing::warn!(
                what_to_do = "raise the sysctl vm.max_map_count",
                "cannot mmap any more files: newer values stay in memory"
            );
        }
        Box::new(MappedSegment(name))
    }
}

impl Drop for MappedSegment {
    fn drop(&mut self) {
        COUNT.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Splits the pages that contain `bytes` into ranges of at most `run_bytes`, and yields the address and length of each.
fn page_ranges(bytes: &[u8], run_bytes: usize) -> impl Iterator<Item = (*mut libc::c_void, usize)> {
    let before = bytes.as_ptr().addr() % system::page_bytes();
    let (start, length) = (bytes.as_ptr().wrapping_sub(before), before + bytes.len());
    (0..length)
        .step_by(run_bytes)
        .map(move |at| (start.wrapping_add(at).cast_mut().cast(), run_bytes.min(length - at)))
}

impl FileBacking for MappedSegment {
    /// True if `mincore` finds all pages of `bytes` in memory. False if the sandbox forbids that call.
    fn is_resident(&self, bytes: &[u8]) -> bool {
        const PAGES_MAX: usize = 256;
        *MAY_CALL_MINCORE
            && page_ranges(bytes, PAGES_MAX * system::page_bytes()).all(|(start, length)| {
                let mut pages = [1_u8; PAGES_MAX];
                // SAFETY: the kernel writes one byte for each page, and there are at most as many. If it
                // fails, all count as resident.
                unsafe { libc::mincore(start, length, pages.as_mut_ptr()) };
                pages[..length.div_ceil(system::page_bytes())].iter().all(|page| page & 1 == 1)
            })
    }

    /// Starts read-ahead of the pages that contain `bytes` (`MADV_WILLNEED`), without waiting for it.
    fn announce(&self, bytes: &[u8]) {
        for (start, length) in page_ranges(bytes, ANNOUNCED_BYTES_MAX) {
            // SAFETY: the call changes no content.
            unsafe { libc::madvise(start, length, libc::MADV_WILLNEED) };
        }
    }

    /// Touches each page of `bytes`, and so blocks until all of them have been read from the file.
    fn load(&self, bytes: &[u8]) {
        for byte in bytes.iter().step_by(system::page_bytes()).chain(bytes.last()) {
            // SAFETY: the pointer comes from a reference.
            unsafe { ptr::read_volatile(byte) };
        }
    }

    /// Reports a corrupt record at `offset` of the mapped `buffer`, and restarts the process for a repair, or exits.
    fn abort_on_corruption(&self, buffer: &[u8], offset: usize) -> ! {
        let file = file_mapped_at(buffer.as_ptr().addr()).unwrap_or_else(|| self.0.to_string());
        restart_or_exit(&format!(
            "the checkpoint is corrupt at {file}: the record at byte {offset} is corrupt and was not served"
        ))
    }
}

/// The current path of the file that is mapped at an address. Its directory may have been renamed since it was
/// opened.
fn file_mapped_at(address: usize) -> Option<String> {
    std::fs::read_to_string("/proc/self/maps").ok()?.lines().find_map(|line| {
        let (start, end) = line.split_once(' ')?.0.split_once('-')?;
        let range = usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?;
        range.contains(&address).then_some(line[line.find('/')?..].to_owned())
    })
}

/// Reports the corruption `what`, and restarts the process to repair it from a peer, or else exits. Any thread may
/// call this, because the WAL holds everything that was acknowledged.
fn restart_or_exit(what: &str) -> ! {
    static REPORTED: Once = Once::new();
    REPORTED.call_once(|| {
        restart::for_repair(what);
        if tracing::dispatcher::has_been_set() {
            tracing::error!(target: log::FATAL, error = %what, what_to_do = CORRUPTION_ADVICE, "server failed");
            log::flush();
        } else {
            eprintln!("{what}: {CORRUPTION_ADVICE}");
        }
    });
    // SAFETY: `_exit` ends the process without running any more of its code.
    unsafe { libc::_exit(EXIT_DISK_FAILED) }
}

/// Installs a `SIGBUS` handler that calls [`restart_or_exit`] when a mapped page can't be read from disk.
fn catch_unreadable_pages() {
    // The signal is raised where a thread reads a mapped file, which is never inside the allocator or the logger.
    // The handler may therefore use both.
    extern "C" fn handle(_: libc::c_int, info: &libc::siginfo_t, _: *mut libc::c_void) {
        // SAFETY: the `siginfo_t` of `SIGBUS` has an address.
        let file =
            file_mapped_at(unsafe { info.si_addr() }.addr()).unwrap_or_else(|| "a mapped file".to_owned());
        restart_or_exit(&format!("cannot read {file}: the disk has failed, or the file was truncated"));
    }
    // SAFETY: all zeros are a valid action.
    let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
    action.sa_sigaction = handle as *const () as libc::sighandler_t;
    action.sa_flags = libc::SA_SIGINFO;
    // SAFETY: `action` outlives the call, and its handler has the signature that `SA_SIGINFO` requires.
    unsafe { libc::sigaction(libc::SIGBUS, &raw const action, ptr::null_mut()) };
}

/// Maps the first `bytes` bytes of a file read-only, at an address that the kernel chooses. The first call also
/// installs the `SIGBUS` handler.
fn map_anywhere(file: &File, bytes: usize) -> io::Result<NonNull<u8>> {
    static HANDLER: Once = Once::new();
    HANDLER.call_once(catch_unreadable_pages);
    // SAFETY: this creates a new mapping at an address that the kernel chooses.
    let start =
        unsafe { libc::mmap(ptr::null_mut(), bytes, libc::PROT_READ, libc::MAP_SHARED, file.as_raw_fd(), 0) };
    match NonNull::new(start.cast()) {
        Some(mapped) if start != libc::MAP_FAILED => Ok(mapped),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Maps the file of a segment. If that fails, no segment is mapped from now on.
fn map(file: &File, bytes: usize) -> Option<NonNull<u8>> {
    let give_up = |error: &io::Error| {
        tracing::warn!(%error, "cannot mmap a checkpoint file: newer values stay in memory");
        turn_off();
    };
    let start = map_anywhere(file, bytes).inspect_err(give_up).ok()?;
    // SAFETY: the call changes no content.
    unsafe { libc::madvise(start.as_ptr().cast(), bytes, libc::MADV_RANDOM) };
    Some(start)
}

/// The address and length of a mapped, unnamed file.
struct TemporaryMapping(NonNull<u8>, usize);

// SAFETY: the pages never change, and are the same for all threads.
unsafe impl Send for TemporaryMapping {}

impl AsRef<[u8]> for TemporaryMapping {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the pages stay mapped until the drop, and the unnamed file cannot be opened for writing.
        unsafe { std::slice::from_raw_parts(self.0.as_ptr(), self.1) }
    }
}

impl Drop for TemporaryMapping {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping, and no borrow outlives it.
        unsafe { system::unmap_pages(self.0, self.1) };
    }
}

/// Copies the bytes to an unnamed file in `directory`, and returns its mapping. The file is deleted when the last
/// slice of the result is dropped.
///
/// # Errors
/// The file system is full or lacks `O_TMPFILE`, or `bytes` is empty.
pub fn temporary_copy(directory: &Path, bytes: &[u8]) -> io::Result<Bytes> {
    let mut file =
        File::options().read(true).write(true).custom_flags(libc::O_TMPFILE).mode(0o600).open(directory)?;
    file.write_all(bytes)?;
    // The kernel can evict only clean pages.
    file.sync_data()?;
    Ok(Bytes::from_owner(TemporaryMapping(map_anywhere(&file, bytes.len())?, bytes.len())))
}

/// Maps the first `bytes` bytes of a file as a segment, or returns `None` if that fails.
pub(crate) fn open(file: &File, name: FileName, bytes: usize) -> Option<Arc<AppendBuf>> {
    // SAFETY: checkpoint files are immutable, and `STORE_PAGES` can unmap any pages.
    let buffer = unsafe { AppendBuf::adopt(map(file, bytes)?, bytes, STORE_PAGES) };
    buffer.set_backing(MappedSegment::new(name));
    Some(Arc::new(buffer))
}

/// Replaces the memory of the segment `image` with a mapping of its file, at the same address. Does nothing if the
/// file can't be mapped. The memory has to come from [`STORE_PAGES`].
pub(crate) fn replace(image: &AppendBuf, file: &File, name: FileName) {
    let Some(mapped) = map(file, image.len()) else { return };
    image.set_backing(MappedSegment::new(name));
    huge_pages::forget(image.mapped_bytes());
    let (start, mut done) = (image.bytes().as_ptr(), 0);
    // Work in small steps, because no thread of the process can map memory during one.
    while done < image.len() {
        let (from, to) = (mapped.as_ptr().wrapping_add(done), start.wrapping_add(done));
        let step = (image.len() - done).min(HUGE_PAGE_BYTES - to.addr() % HUGE_PAGE_BYTES);
        // SAFETY: the pages at `to` belong to the segment alone, which is never written again, and those at
        // `from` have the same records. A thread that reads them meanwhile sees the one or the other.
        let moved =
            unsafe { libc::mremap(from.cast(), step, step, libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED, to) };
        assert!(moved != libc::MAP_FAILED, "a mapping can be moved: {}", io::Error::last_os_error());
        done += step;
    }
}
