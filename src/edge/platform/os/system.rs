//! System calls that the standard library lacks, each behind a safe function.
//!
//! Owns: nothing.
//! Takes: descriptors and plain values.
//! Gives: the results of the calls as [`io::Result`].
//! Always true: no pointer is used after its call, except for those of a [`MappedFile`], which keeps the
//! memory.
//! Not here: io_uring.

use std::io::{self, IoSlice, Read};
use std::mem::ManuallyDrop;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::path::Path;
use std::ptr::NonNull;
use std::sync::OnceLock;
use std::time::Duration;

use rustix::event::{EventfdFlags, PollFd, PollFlags};
use rustix::fs::{Access, AtFlags, CWD, FallocateFlags, FlockOperation, IFlags, OFlags, RenameFlags};
use rustix::io::{Errno, ReadWriteFlags, retry_on_intr};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, sockopt};
use rustix::thread::CpuSet;

use etchd_state::usage::RunQueueWaits;
use etchd_stdx::append::PageSource;

/// The memory source for record segments that are built outside of a loop. Each segment has its own mapping, so
/// freed memory returns to the system at once. The writer prefaults pages a little ahead of their use, and the
/// rest take no memory.
// SAFETY: `map_pages` returns new, private, zeroed memory, which only `unmap_pages` unmaps. `populate` changes no
// byte.
pub const PAGES: PageSource =
    unsafe { PageSource::new(map_pages, unmap_pages).with_prepare(populate, populate) };

/// The size of a huge page on systems with 4 KiB pages.
pub(crate) const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Returns the page size: 4 KiB, or 16 or 64 KiB on some arm64 kernels.
pub(crate) fn page_bytes() -> usize {
    rustix::param::page_size()
}

/// Maps zeroed pages, which take no memory until they are written to, or returns `None` if `mmap` fails. A mapping
/// of at least one huge page is aligned to the huge page size, because the kernel could otherwise use no huge
/// pages at its two ends.
pub(crate) fn map_pages(bytes: usize) -> Option<NonNull<u8>> {
    let (access, kind) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
    let mapping = MappingSizes::of(bytes, page_bytes());
    // SAFETY: this creates a new mapping at an address that the kernel chooses.
    let start =
        unsafe { libc::mmap(std::ptr::null_mut(), mapping.bytes + mapping.spare, access, kind, -1, 0) };
    if start == libc::MAP_FAILED {
        return None;
    }
    let start = NonNull::new(start.cast::<u8>())?;
    let before = mapping.leading_bytes_to_unmap(start.addr().get());
    // SAFETY: both addresses are inside the mapping.
    let (first, end) = unsafe { (start.add(before), start.add(before + mapping.bytes)) };
    for (unused, bytes) in [(start, before), (end, mapping.spare - before)] {
        if bytes > 0 {
            // SAFETY: these pages were just mapped, and are outside the part that is returned.
            unsafe { unmap_pages(unused, bytes) };
        }
    }
    Some(first)
}

/// The sizes of a mapping. All of them are multiples of the page size, because the kernel unmaps only whole
/// pages.
#[derive(Clone, Copy, Debug)]
struct MappingSizes {
    /// The bytes that are kept.
    bytes: usize,
    /// Extra bytes that are mapped at first, so that the kept part can be aligned to a huge page.
    spare: usize,
}

impl MappingSizes {
    /// The sizes for mapping `bytes` bytes, rounded up to whole pages.
    fn of(bytes: usize, page_bytes: usize) -> MappingSizes {
        let bytes = bytes.max(1).next_multiple_of(page_bytes);
        let spare = if bytes < HUGE_PAGE_BYTES { 0 } else { HUGE_PAGE_BYTES - page_bytes };
        MappingSizes { bytes, spare }
    }

    /// How many bytes to unmap at the front of a mapping that begins at `start`, to align the rest to a huge page.
    fn leading_bytes_to_unmap(&self, start: usize) -> usize {
        if self.spare == 0 {
            return 0;
        }
        let before = start.next_multiple_of(HUGE_PAGE_BYTES) - start;
        assert!(before <= self.spare, "mappings begin with a page");
        before
    }
}

/// Unmaps memory that [`map_pages`] returned for the same size, or a mapped file.
///
/// # Safety
/// The caller owns these pages, and they are never used again.
pub(crate) unsafe fn unmap_pages(start: NonNull<u8>, bytes: usize) {
    // SAFETY: the caller guarantees this.
    let result = unsafe { libc::munmap(start.as_ptr().cast(), bytes.max(1)) };
    assert_eq!(result, 0, "memory that was mapped can be unmapped: {}", io::Error::last_os_error());
}

/// Requests huge pages for memory that is about to be filled. This speeds up the writes and all later accesses. It
/// is harmless if none are available.
///
/// With 16 or 64 KiB pages, a huge page has 32 or 512 MiB. Those are disabled instead, because one write would
/// take far more memory and time than the callers expect.
pub(crate) fn prefer_huge_pages<T>(memory: &mut [T]) {
    let advice = if page_bytes() == 4_096 { libc::MADV_HUGEPAGE } else { libc::MADV_NOHUGEPAGE };
    let (start, bytes) = (memory.as_mut_ptr().cast::<u8>(), size_of_val(memory));
    let skipped = start.align_offset(page_bytes()).min(bytes);
    let whole = start.wrapping_add(skipped).cast();
    // SAFETY: the call changes no content. It only changes how the kernel maps pages of the caller's own
    // memory, and of the memory that shares the last page.
    unsafe { libc::madvise(whole, bytes - skipped, advice) };
}

/// Prefaults mapped pages in one call, which is cheaper than a fault for each. Kernels before 5.14 reject the
/// call, and the pages then fault as usual.
pub(crate) fn populate(start: NonNull<u8>, bytes: usize) {
    // SAFETY: the call changes no content.
    unsafe { libc::madvise(start.as_ptr().cast(), bytes, libc::MADV_POPULATE_WRITE) };
}

/// Like [`populate`], for the pages that begin within `memory`.
pub(crate) fn populate_slice(memory: &mut [std::mem::MaybeUninit<u8>]) {
    let skipped = memory.as_ptr().align_offset(page_bytes()).min(memory.len());
    let pages = NonNull::from(&mut memory[skipped..]);
    populate(pages.cast(), pages.len());
}

/// Frees whole pages of anonymous memory that are never read again. They would read as zeros.
pub(super) fn discard_pages(pages: &[u8]) {
    // SAFETY: the pages stay mapped, and the caller no longer reads them.
    unsafe { libc::madvise(pages.as_ptr().cast_mut().cast(), pages.len(), libc::MADV_DONTNEED) };
}

/// Returns the CPU time that the calling thread has used.
pub(crate) fn thread_cpu_time() -> std::time::Duration {
    rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

/// Returns the calling thread's number of major page faults.
pub fn thread_major_faults() -> u64 {
    // SAFETY: all zeros are a valid rusage.
    let mut usage: libc::rusage = unsafe { std::mem::zeroed() };
    // SAFETY: the kernel writes one rusage into `usage`, and leaves it at zero if it fails.
    unsafe { libc::getrusage(libc::RUSAGE_THREAD, &raw mut usage) };
    usage.ru_majflt.unsigned_abs()
}

/// Returns how long the calling thread has waited for a CPU. The numbers are zero if the kernel does not report
/// them.
pub fn run_queue_waits() -> RunQueueWaits {
    let mut text = [0; 64];
    let length = std::fs::File::open("/proc/thread-self/schedstat").and_then(|mut file| file.read(&mut text));
    // The first of the three numbers is the CPU time.
    let words = str::from_utf8(&text[..length.unwrap_or(0)]).unwrap_or("").split_ascii_whitespace();
    let mut numbers = words.skip(1).map(|word| word.parse().unwrap_or(0));
    RunQueueWaits { nanoseconds: numbers.next().unwrap_or(0), count: numbers.next().unwrap_or(0) }
}

/// Fixes the size from which glibc allocates with `mmap`. Otherwise glibc raises that threshold whenever a large block
/// is freed, and then keeps up to 64 MiB per thread that [`return_freed_memory`] cannot release.
pub fn set_mmap_threshold(bytes: i32) {
    #[cfg(target_env = "gnu")]
    for (setting, value) in [(libc::M_MMAP_THRESHOLD, bytes), (libc::M_TRIM_THRESHOLD, 2 * bytes)] {
        // SAFETY: the call takes no pointers, and takes the allocator's own lock.
        unsafe { libc::mallopt(setting, value) };
    }
}

/// Returns freed memory to the system that the allocator would otherwise keep.
pub fn return_freed_memory() {
    #[cfg(target_env = "gnu")]
    // SAFETY: any thread may call this at any time.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Makes a statically linked program resolve host names through `/etc/hosts` and DNS, regardless of
/// `nsswitch.conf`. Otherwise glibc would load the NSS modules named there, and modules from another glibc release
/// crash the program. Call this before the first lookup.
pub fn look_names_up_without_modules() {
    // Static linking is decided only at link time, so detect it at run time: there is no dynamic loader.
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes no pointers.
    if unsafe { libc::getauxval(libc::AT_BASE) } == 0 {
        unsafe extern "C" {
            fn __nss_configure_lookup(
                database: *const libc::c_char,
                services: *const libc::c_char,
            ) -> libc::c_int;
        }
        // SAFETY: the call reads two NUL-terminated strings, and takes glibc's own lock.
        let result = unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
        assert_eq!(result, 0, "glibc has both services built in: {}", io::Error::last_os_error());
    }
}

/// Fills `bytes` with random bytes from the kernel. Early after boot it waits until there are some.
pub(crate) fn random(bytes: &mut [u8]) {
    let mut filled = 0;
    while filled < bytes.len() {
        let count = retry_on_intr(|| {
            rustix::rand::getrandom(&mut bytes[filled..], rustix::rand::GetRandomFlags::empty())
        });
        filled += count.expect("getrandom provides entropy");
    }
}

/// A read-only mapping of a file. The file must not be written to or truncated while it is mapped.
#[derive(Debug)]
pub struct MappedFile {
    start: NonNull<u8>,
    bytes: usize,
}

// SAFETY: the memory is only read, and it is unmapped once.
unsafe impl Send for MappedFile {}
// SAFETY: the reasons are the same as for `Send`.
unsafe impl Sync for MappedFile {}

impl MappedFile {
    /// Maps a whole file.
    pub fn new(file: BorrowedFd<'_>) -> io::Result<MappedFile> {
        let bytes = std::fs::File::from(file.try_clone_to_owned()?).metadata()?.len();
        let bytes = usize::try_from(bytes).map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?;
        if bytes == 0 {
            return Ok(MappedFile { start: NonNull::dangling(), bytes });
        }
        let (access, kind) = (libc::PROT_READ, libc::MAP_PRIVATE);
        // SAFETY: this creates a new mapping at an address that the kernel chooses.
        let start = unsafe { libc::mmap(std::ptr::null_mut(), bytes, access, kind, file.as_raw_fd(), 0) };
        match NonNull::new(start.cast()).filter(|_| start != libc::MAP_FAILED) {
            Some(start) => Ok(MappedFile { start, bytes }),
            None => Err(io::Error::last_os_error()),
        }
    }
}

impl std::ops::Deref for MappedFile {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: this many bytes are mapped until `drop`, and nothing writes to them.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.bytes) }
    }
}

impl AsRef<[u8]> for MappedFile {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Drop for MappedFile {
    fn drop(&mut self) {
        if self.bytes > 0 {
            // SAFETY: this value owns the mapping, and no borrow outlives it.
            unsafe { unmap_pages(self.start, self.bytes) };
        }
    }
}

/// Tries to take the exclusive `flock` of a file without waiting. Returns false if it is already locked.
pub fn try_lock(file: BorrowedFd<'_>) -> io::Result<bool> {
    try_flock(file, FlockOperation::NonBlockingLockExclusive)
}

/// Tries to take the shared `flock` of a file without waiting, and returns false if it is locked exclusively. On
/// any file system, this works with a file that was opened for reading.
pub fn try_lock_shared(file: BorrowedFd<'_>) -> io::Result<bool> {
    try_flock(file, FlockOperation::NonBlockingLockShared)
}

fn try_flock(file: BorrowedFd<'_>, kind: FlockOperation) -> io::Result<bool> {
    match retry_on_intr(|| rustix::fs::flock(file, kind)) {
        Err(Errno::WOULDBLOCK) => Ok(false),
        result => Ok(result.map(|()| true)?),
    }
}

/// Atomically swaps two paths (`RENAME_EXCHANGE`). Returns false if the file system or a sandbox does not support that.
pub(crate) fn exchange(one: &Path, other: &Path) -> io::Result<bool> {
    match rustix::fs::renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE) {
        Err(Errno::INVAL | Errno::OPNOTSUPP | Errno::NOSYS | Errno::PERM | Errno::XDEV) => Ok(false),
        result => Ok(result.map(|()| true)?),
    }
}

/// Reserves space for the first `bytes` bytes of a file, and extends the file to this size.
pub(crate) fn preallocate(file: BorrowedFd<'_>, bytes: u64) -> io::Result<()> {
    Ok(retry_on_intr(|| rustix::fs::fallocate(file, FallocateFlags::empty(), 0, bytes))?)
}

/// Frees the disk space of a byte range of a file, which then reads as zeros.
pub(crate) fn punch_hole(file: BorrowedFd<'_>, range: &std::ops::Range<u64>) -> io::Result<()> {
    let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    Ok(retry_on_intr(|| rustix::fs::fallocate(file, mode, range.start, range.end - range.start))?)
}

/// Whether [`write_back`] waits for the disk.
#[derive(Clone, Copy)]
pub(crate) enum WritebackMode {
    Start,
    Wait,
}

/// Starts writeback of a file's dirty pages with `sync_file_range`, and waits for it if `mode` says so. This makes
/// nothing durable, because it writes no metadata and flushes no disk cache.
pub(crate) fn write_back(file: BorrowedFd<'_>, mode: WritebackMode) -> io::Result<()> {
    let waits = match mode {
        WritebackMode::Start => 0,
        WritebackMode::Wait => libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WAIT_AFTER,
    };
    let flags = libc::SYNC_FILE_RANGE_WRITE | waits;
    // SAFETY: the call takes no pointers.
    retry_on_eintr(|| unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) }).map(drop)
}

/// Evicts a file from the page cache, so that the next read comes from the disk.
pub(crate) fn evict_from_page_cache(file: BorrowedFd<'_>) -> io::Result<()> {
    Ok(rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?)
}

/// Returns the bytes that this process may still allocate on the file system of a file.
pub fn available_bytes(file: BorrowedFd<'_>) -> io::Result<u64> {
    let status = retry_on_intr(|| rustix::fs::fstatvfs(file))?;
    if status.f_blocks == 0 {
        // The file system reports no blocks (ramfs, and some FUSE ones). Only a write can show whether there is
        // space.
        return Ok(u64::MAX);
    }
    let mut blocks = status.f_bavail;
    if status.f_bfree > blocks && is_real_root() && file_system_kind(file)? == EXT4 {
        // ext4 reserves blocks for root, and up to 4,096 more for itself. Other file systems, such as btrfs, count
        // unusable blocks as free.
        blocks = blocks.max(status.f_bfree.saturating_sub((status.f_blocks / 50).min(4_096)));
    }
    Ok(blocks.saturating_mul(status.f_frsize))
}

/// The magic number of ext4, and of ext2 and ext3.
pub(crate) const EXT4: i64 = 0xEF53;

/// True for root, unless a user namespace maps it to another user.
fn is_real_root() -> bool {
    static IS: OnceLock<bool> = OnceLock::new();
    *IS.get_or_init(|| {
        let map = std::fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
        rustix::process::geteuid().is_root() && map.split_whitespace().take(2).all(|id| id == "0")
    })
}

/// Returns the type of a file's file system, as one of the kernel's `*_MAGIC` numbers.
pub(crate) fn file_system_kind(file: BorrowedFd<'_>) -> io::Result<i64> {
    let status = retry_on_intr(|| rustix::fs::fstatfs(file))?;
    // These numbers have 32 bits, even if the field has more.
    Ok(i64::from(status.f_type as u32))
}

/// Disables copy-on-write (btrfs) for this file, so that preallocated space stays reserved. The file must be
/// empty.
pub(crate) fn set_no_copy_on_write(file: BorrowedFd<'_>) -> io::Result<()> {
    let flags = retry_on_intr(|| rustix::fs::ioctl_getflags(file))?;
    Ok(retry_on_intr(|| rustix::fs::ioctl_setflags(file, flags | IFlags::NOCOW))?)
}

/// Returns the CPUs on which the calling thread may run.
pub fn allowed_cpus() -> Vec<usize> {
    let Ok(set) = rustix::thread::sched_getaffinity(None) else { return Vec::new() };
    (0..CpuSet::MAX_CPU).filter(|cpu| set.is_set(*cpu)).collect()
}

/// Returns true if the process may change the scheduling of its threads. `SystemCallFilter=~@resources` of
/// systemd forbids that.
fn may_schedule() -> bool {
    static MAY: OnceLock<bool> = OnceLock::new();
    *MAY.get_or_init(|| {
        may_call(&[libc::SYS_sched_getattr, libc::SYS_sched_setattr, libc::SYS_sched_setaffinity])
            == Some(true)
    })
}

/// Whether the process would survive these system calls, or `None` if that is unknown. A seccomp filter may kill a
/// process without a log message, so under a filter a child process tries the calls first. Each call must have no
/// effect if all its arguments are 0.
pub(crate) fn may_call(calls: &[libc::c_long]) -> Option<bool> {
    if field(&std::fs::read_to_string("/proc/self/status").unwrap_or_default(), "Seccomp:") == Some(0) {
        return Some(true);
    }
    // SAFETY: the child only makes system calls until it exits. It takes no locks, because it may have inherited
    // one in the locked state.
    let child = unsafe { libc::fork() };
    if child == 0 {
        // SAFETY: the child writes no core file, and the calls change nothing.
        unsafe {
            libc::prctl(libc::PR_SET_DUMPABLE, 0, 0, 0, 0);
            for call in calls {
                libc::syscall(*call, 0_usize, 0_usize, 0_usize, 0_usize, 0_usize, 0_usize);
            }
            libc::_exit(0);
        }
    }
    let mut status = -1;
    // SAFETY: the kernel writes one number into `status`.
    let waited = retry_on_eintr(|| unsafe { libc::waitpid(child, &raw mut status, 0) });
    (child > 0 && waited.is_ok()).then_some(status == 0)
}

/// The error to return instead of making a call that would kill the process.
pub(crate) fn seccomp_kill_error() -> io::Error {
    io::Error::new(
        io::ErrorKind::PermissionDenied,
        "a seccomp filter kills processes that make this system call",
    )
}

/// Restricts the calling thread to these CPUs.
pub fn run_thread_on(cpus: &[usize]) -> io::Result<()> {
    if !may_schedule() {
        return Err(seccomp_kill_error());
    }
    let mut set = CpuSet::new();
    cpus.iter().for_each(|cpu| set.set(*cpu));
    Ok(rustix::thread::sched_setaffinity(None, &set)?)
}

/// Requests short time slices for the calling thread and the threads that it will start, so that they are
/// scheduled sooner. Custom time slices need Linux 6.12; older kernels ignore the request. A scheduling policy
/// that an operator has chosen is not changed.
pub fn request_short_time_slices(nanoseconds: u64) -> io::Result<()> {
    change_scheduling(|attributes| attributes.sched_runtime = nanoseconds)
}

/// Raises the nice value of the calling thread, and of the threads that it will start, by `by`. Their time
/// slices have the usual length.
pub(crate) fn make_thread_nicer(by: i32) -> io::Result<()> {
    change_scheduling(|attributes| {
        attributes.sched_nice = (attributes.sched_nice + by).min(19);
        attributes.sched_runtime = 0;
    })
}

/// Stops the calling thread from preempting others when it wakes. Its CPU share stays the same.
pub(crate) fn never_preempt() -> io::Result<()> {
    change_scheduling(|attributes| attributes.sched_policy = libc::SCHED_BATCH as u32)
}

/// Changes how the calling thread is scheduled, if it has the default scheduling policy.
fn change_scheduling(change: impl FnOnce(&mut libc::sched_attr)) -> io::Result<()> {
    if !may_schedule() {
        return Err(seccomp_kill_error());
    }
    let mut attributes = std::mem::MaybeUninit::<libc::sched_attr>::zeroed();
    let (bytes, this_thread, no_flags) = (size_of::<libc::sched_attr>(), 0, 0);
    // SAFETY: the kernel writes at most `bytes` bytes into `attributes`.
    let result = unsafe {
        libc::syscall(libc::SYS_sched_getattr, this_thread, attributes.as_mut_ptr(), bytes, no_flags)
    };
    size_or_errno(result as isize)?;
    // SAFETY: a value of zeros is valid, so it does not matter whether the kernel has filled it.
    let mut attributes = unsafe { attributes.assume_init() };
    if attributes.sched_policy != libc::SCHED_OTHER as u32 {
        return Ok(());
    }
    change(&mut attributes);
    // SAFETY: the kernel reads `attributes`, which contains its own size.
    let result =
        unsafe { libc::syscall(libc::SYS_sched_setattr, this_thread, &raw const attributes, no_flags) };
    size_or_errno(result as isize).map(drop)
}

/// Returns a socket bound to a local TCP address. `[::]` always covers both IPv6 and IPv4, because setting
/// `IPV6_V6ONLY` overrides `net.ipv6.bindv6only`. With `shares_port`, other sockets that set `SO_REUSEPORT` can
/// bind there too.
pub(crate) fn bind_tcp(address: SocketAddr, shares_port: bool) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = rustix::net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if shares_port {
        sockopt::set_socket_reuseport(&socket, true)?;
    }
    if address.is_ipv6() && address.ip().is_unspecified() {
        sockopt::set_ipv6_v6only(&socket, false)?;
    }
    rustix::net::bind(&socket, &address)?;
    Ok(socket)
}

/// Returns an error if this process may not write to a file, or create files in a directory.
pub fn may_write(path: &Path) -> io::Result<()> {
    Ok(rustix::fs::accessat(CWD, path, Access::WRITE_OK, AtFlags::EACCESS)?)
}

/// Locks all current and future memory of this process as it is touched, so that it is never swapped out.
///
/// # Errors
/// The process may lock only a limited amount, beyond which allocations would fail.
pub fn lock_memory() -> io::Result<()> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the kernel writes one rlimit into `limit`.
    errno_if_negative(unsafe { libc::getrlimit(libc::RLIMIT_MEMLOCK, &raw mut limit) })?;
    if limit.rlim_cur != libc::RLIM_INFINITY && !has_capability(CAP_IPC_LOCK) {
        return Err(io::Error::other(format!("the locked memory limit is only {} bytes", limit.rlim_cur)));
    }
    // SAFETY: the call takes no pointers.
    errno_if_negative(unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | libc::MCL_ONFAULT) })
        .map(drop)
}

/// The capability that exempts a process from the locked memory limit (`linux/capability.h`).
const CAP_IPC_LOCK: u32 = 14;

/// True if this process has the Linux capability with this number (a `CAP_*` constant) in its effective set.
fn has_capability(number: u32) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let held = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    held.and_then(|held| u64::from_str_radix(held.trim(), 16).ok())
        .is_some_and(|held| held >> number & 1 == 1)
}

/// Makes a socket listen, with at most `backlog` queued connections.
pub fn listen(socket: BorrowedFd<'_>, backlog: i32) -> io::Result<()> {
    Ok(rustix::net::listen(socket, backlog)?)
}

/// Stops reading, writing and listening on a socket, even if other descriptors of it are open.
pub(crate) fn shut_down(socket: BorrowedFd<'_>) -> io::Result<()> {
    Ok(rustix::net::shutdown(socket, rustix::net::Shutdown::Both)?)
}

/// Sets a socket option whose value is a number.
pub(crate) fn set_socket_option(socket: BorrowedFd<'_>, level: i32, name: i32, value: i32) -> io::Result<()> {
    let length = size_of::<i32>() as libc::socklen_t;
    // SAFETY: the kernel reads `length` bytes of `value`, which is valid until the call returns.
    let result = unsafe {
        libc::setsockopt(socket.as_raw_fd(), level, name, std::ptr::from_ref(&value).cast(), length)
    };
    errno_if_negative(result).map(drop)
}

/// Reads a socket option whose value is a number.
pub(crate) fn socket_option(socket: BorrowedFd<'_>, level: i32, name: i32) -> io::Result<i32> {
    let (mut value, mut length) = (0_i32, size_of::<i32>() as libc::socklen_t);
    let target = (&raw mut value).cast();
    // SAFETY: the kernel writes at most `length` bytes into `value`.
    errno_if_negative(unsafe { libc::getsockopt(socket.as_raw_fd(), level, name, target, &raw mut length) })?;
    Ok(value)
}

/// Finds the first line of `text` that begins with `name`, as in `/proc` files, and parses the number after it.
pub fn field(text: &str, name: &str) -> Option<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// The soft limits on open files and on mapped bytes. `None` means unlimited.
///
/// # Errors
/// A seccomp filter denies the call.
pub fn descriptor_and_address_limits() -> io::Result<[Option<u64>; 2]> {
    let soft = |resource| {
        let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
        // SAFETY: the kernel writes one rlimit into `limit`.
        errno_if_negative(unsafe { libc::getrlimit(resource, &raw mut limit) })?;
        io::Result::Ok((limit.rlim_cur != libc::RLIM_INFINITY).then_some(limit.rlim_cur))
    };
    Ok([soft(libc::RLIMIT_NOFILE)?, soft(libc::RLIMIT_AS)?])
}

/// Returns the limit of open file descriptors, after raising it as far as allowed.
pub fn raised_descriptor_limit() -> io::Result<u64> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // rustix assumes that this call cannot fail, but a seccomp filter can deny it.
    // SAFETY: the kernel writes one rlimit into `limit`.
    errno_if_negative(unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) })?;
    if limit.rlim_cur < limit.rlim_max {
        let raised = libc::rlimit { rlim_cur: limit.rlim_max, ..limit };
        // SAFETY: the kernel reads one rlimit from `raised`.
        if errno_if_negative(unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const raised) }).is_ok() {
            limit = raised;
        }
    }
    Ok(limit.rlim_cur)
}

/// Creates an eventfd with a count of zero.
pub fn new_eventfd() -> io::Result<OwnedFd> {
    // The eventfd is blocking, because an io_uring read would otherwise fail with EAGAIN instead of waiting.
    Ok(rustix::event::eventfd(0, EventfdFlags::CLOEXEC)?)
}

/// Creates a semaphore eventfd with a count of zero. A write adds to the count, and a read waits until it can
/// subtract one.
pub(crate) fn semaphore() -> io::Result<OwnedFd> {
    Ok(rustix::event::eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::SEMAPHORE)?)
}

/// An entry that [`epoll_wait`] fills: a set of `EPOLL*` bits, and the token of the descriptor.
pub(crate) type EpollReadiness = libc::epoll_event;

/// Creates an epoll instance.
pub fn epoll() -> io::Result<OwnedFd> {
    Ok(rustix::event::epoll::create(rustix::event::epoll::CreateFlags::CLOEXEC)?)
}

/// Adds a descriptor (`EPOLL_CTL_ADD`), or changes the events that are reported for it (`EPOLL_CTL_MOD`).
pub(crate) fn epoll_control(
    epoll: BorrowedFd<'_>,
    control: i32,
    target: BorrowedFd<'_>,
    events: i32,
    token: u64,
) -> io::Result<()> {
    let mut event = libc::epoll_event { events: events.cast_unsigned(), u64: token };
    // SAFETY: the kernel reads the event, which is valid until the call returns.
    let result = unsafe { libc::epoll_ctl(epoll.as_raw_fd(), control, target.as_raw_fd(), &raw mut event) };
    errno_if_negative(result).map(drop)
}

/// Waits for readiness and returns the number of filled entries. The timeout is rounded up to whole
/// milliseconds; without one, the wait may last forever.
pub(crate) fn epoll_wait(
    epoll: BorrowedFd<'_>,
    ready: &mut [EpollReadiness],
    timeout: Option<Duration>,
) -> io::Result<usize> {
    let count = i32::try_from(ready.len()).unwrap_or(i32::MAX);
    let milliseconds = timeout
        .map_or(-1, |timeout| i32::try_from(timeout.as_nanos().div_ceil(1_000_000)).unwrap_or(i32::MAX));
    // SAFETY: the kernel writes at most `count` entries into `ready`.
    let result = unsafe { libc::epoll_wait(epoll.as_raw_fd(), ready.as_mut_ptr(), count, milliseconds) };
    errno_if_negative(result).map(|count| usize::try_from(count).expect("checked"))
}

/// Waits until some of the files are readable or closed, and returns the index of the first of them.
pub fn wait_readable(files: &[BorrowedFd<'_>]) -> io::Result<usize> {
    let mut entries: Vec<_> = files.iter().map(|file| PollFd::new(file, PollFlags::IN)).collect();
    rustix::event::poll(&mut entries, None)?;
    Ok(entries.iter().position(|entry| !entry.revents().is_empty()).expect("there is no timeout"))
}

/// Accepts a connection from a non-blocking listener. The new socket is non-blocking, too.
pub fn accept(listener: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    Ok(rustix::net::accept_with(listener, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK)?)
}

/// Lends a socket as one of the standard library's types. Unlike a duplicate descriptor, this cannot fail
/// when descriptors run out.
pub(crate) fn with_socket<S: FromRawFd, T>(socket: BorrowedFd<'_>, call: impl FnOnce(&S) -> T) -> T {
    // SAFETY: the descriptor stays open during the call, and the value is only borrowed and never dropped.
    let socket = ManuallyDrop::new(unsafe { S::from_raw_fd(socket.as_raw_fd()) });
    call(&socket)
}

/// Returns true if a descriptor has `O_NONBLOCK` set.
pub(crate) fn is_nonblocking(socket: BorrowedFd<'_>) -> bool {
    rustix::fs::fcntl_getfl(socket).is_ok_and(|flags| flags.contains(OFlags::NONBLOCK))
}

/// Receives without blocking, whatever the socket's mode. Zero means that the peer sends nothing more.
pub fn receive(socket: BorrowedFd<'_>, target: &mut [u8]) -> io::Result<usize> {
    Ok(rustix::net::recv(socket, target, RecvFlags::DONTWAIT)?.0)
}

/// Sends as many bytes of the pieces as the socket accepts without blocking. It never raises SIGPIPE.
pub fn send(socket: BorrowedFd<'_>, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
    Ok(rustix::net::sendmsg(
        socket,
        pieces,
        &mut Default::default(),
        SendFlags::NOSIGNAL | SendFlags::DONTWAIT,
    )?)
}

/// Writes once at an offset, with `RWF_*` flags. The write may be short.
pub(crate) fn write_at(file: BorrowedFd<'_>, bytes: &[u8], offset: u64, flags: i32) -> io::Result<usize> {
    let flags = ReadWriteFlags::from_bits_retain(flags.cast_unsigned());
    Ok(rustix::io::pwritev2(file, &[IoSlice::new(bytes)], offset, flags)?)
}

/// Returns true for the transient errors of an interrupted or cancelled operation. They say nothing about the file
/// or the socket, so the operation is retried.
pub(crate) fn is_transient(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EINTR | libc::EAGAIN | libc::ECANCELED))
}

/// Repeats a call as long as signals interrupt it.
fn retry_on_eintr(mut call: impl FnMut() -> i32) -> io::Result<i32> {
    loop {
        match errno_if_negative(call()) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}

fn errno_if_negative(result: i32) -> io::Result<i32> {
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

fn size_or_errno(result: isize) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::last_os_error())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_that_is_unmapped_is_whole_pages_of_any_size() {
        for page in [4 << 10, 16 << 10, 64 << 10] {
            for bytes in [0, 1, 4_096, HUGE_PAGE_BYTES, HUGE_PAGE_BYTES + 4_096, 5 * HUGE_PAGE_BYTES - 1] {
                let mapping = MappingSizes::of(bytes, page);
                assert!(
                    bytes <= mapping.bytes && mapping.bytes < bytes + page + 1,
                    "{mapping:?} for {bytes}"
                );
                for start in (HUGE_PAGE_BYTES..3 * HUGE_PAGE_BYTES).step_by(page) {
                    let before = mapping.leading_bytes_to_unmap(start);
                    let edges = [before, start + before + mapping.bytes, mapping.spare - before];
                    assert!(edges.iter().all(|edge| edge.is_multiple_of(page)), "{mapping:?} at {start:#x}");
                    let is_aligned = (start + before).is_multiple_of(HUGE_PAGE_BYTES);
                    assert!(is_aligned || bytes < HUGE_PAGE_BYTES);
                }
            }
        }
    }

    #[test]
    fn memory_of_any_size_is_mapped_and_given_back() {
        for bytes in [1, HUGE_PAGE_BYTES - 1, HUGE_PAGE_BYTES, 3 * HUGE_PAGE_BYTES + 4_096] {
            let start = map_pages(bytes).expect("there is memory");
            // SAFETY: this many bytes were mapped.
            unsafe { start.add(bytes - 1).write(1) };
            // SAFETY: the mapping is not used again.
            unsafe { unmap_pages(start, bytes) };
        }
    }
}
