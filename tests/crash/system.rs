//! Operating system helpers for the tests: signals, file systems, and seccomp filters.

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};
use std::time::Duration;

/// A directory that is removed with its content when this value is dropped. A test that fails keeps it.
pub(crate) struct Scratch(pub PathBuf);

impl Scratch {
    /// Creates a directory in the system's temporary directory.
    pub(crate) fn new(name: &str) -> Scratch {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("etchd-crash-{}-{count}-{name}", std::process::id()));
        fs::create_dir(&path).expect("makes a scratch directory");
        Scratch(path)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the test has failed, and its files are kept in {}", self.0.display());
        } else if let Err(error) = fs::remove_dir_all(&self.0) {
            eprintln!("{} is left: {error}", self.0.display());
        }
    }
}

/// A free port outside the kernel's ephemeral range, so that it is still free when a server restarts.
pub(crate) fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let first = 12_000 + (std::process::id() % 190) as u16 * 100;
    loop {
        let port = first + NEXT.fetch_add(1, Ordering::Relaxed) % 1_000;
        if std::net::TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}

/// Sends a signal to a child that was not waited for yet.
pub(crate) fn signal(child: &std::process::Child, signal: i32) {
    let id = i32::try_from(child.id()).expect("process ids are small");
    // SAFETY: kill takes no pointers. The child has not been waited for, so the number still belongs to it.
    assert_eq!(unsafe { libc::kill(id, signal) }, 0, "{}", io::Error::last_os_error());
}

/// The system calls of io_uring.
const IO_URING: [libc::c_long; 3] =
    [libc::SYS_io_uring_setup, libc::SYS_io_uring_enter, libc::SYS_io_uring_register];

/// The system calls that a server and the unit tests may use under a container runtime: a subset of what the
/// runtimes' default profiles allow.
const CONTAINED: &[libc::c_long] = &[
    // Files.
    libc::SYS_read,
    libc::SYS_write,
    libc::SYS_readv,
    libc::SYS_writev,
    libc::SYS_pread64,
    libc::SYS_pwrite64,
    libc::SYS_pwritev2,
    libc::SYS_openat,
    libc::SYS_close,
    libc::SYS_fstat,
    libc::SYS_newfstatat,
    libc::SYS_statx,
    libc::SYS_lseek,
    libc::SYS_fcntl,
    libc::SYS_ioctl,
    libc::SYS_flock,
    libc::SYS_fsync,
    libc::SYS_fdatasync,
    libc::SYS_ftruncate,
    libc::SYS_fallocate,
    libc::SYS_fadvise64,
    libc::SYS_utimensat,
    libc::SYS_getdents64,
    libc::SYS_mkdirat,
    libc::SYS_unlinkat,
    libc::SYS_symlinkat,
    libc::SYS_renameat,
    libc::SYS_renameat2,
    libc::SYS_readlinkat,
    libc::SYS_faccessat,
    libc::SYS_fchmod,
    libc::SYS_fchmodat,
    libc::SYS_faccessat2,
    libc::SYS_fstatfs,
    libc::SYS_statfs,
    libc::SYS_getcwd,
    libc::SYS_dup,
    libc::SYS_dup3,
    libc::SYS_pipe2,
    // Memory.
    libc::SYS_brk,
    libc::SYS_mmap,
    libc::SYS_mprotect,
    libc::SYS_munmap,
    libc::SYS_mremap,
    libc::SYS_madvise,
    libc::SYS_memfd_create,
    // Sockets and waiting.
    libc::SYS_socket,
    libc::SYS_socketpair,
    libc::SYS_bind,
    libc::SYS_listen,
    libc::SYS_accept4,
    libc::SYS_connect,
    libc::SYS_getsockname,
    libc::SYS_getpeername,
    libc::SYS_setsockopt,
    libc::SYS_getsockopt,
    libc::SYS_sendto,
    libc::SYS_recvfrom,
    libc::SYS_sendmsg,
    libc::SYS_recvmsg,
    libc::SYS_shutdown,
    libc::SYS_eventfd2,
    libc::SYS_epoll_create1,
    libc::SYS_epoll_ctl,
    libc::SYS_epoll_pwait,
    libc::SYS_ppoll,
    // Processes, threads, signals.
    libc::SYS_execve,
    libc::SYS_wait4,
    libc::SYS_waitid,
    libc::SYS_exit,
    libc::SYS_exit_group,
    libc::SYS_futex,
    libc::SYS_set_robust_list,
    libc::SYS_timer_create,
    libc::SYS_timer_settime,
    libc::SYS_timer_delete,
    libc::SYS_set_tid_address,
    libc::SYS_rseq,
    libc::SYS_getpid,
    libc::SYS_gettid,
    libc::SYS_getuid,
    libc::SYS_geteuid,
    libc::SYS_getgid,
    libc::SYS_getegid,
    libc::SYS_kill,
    libc::SYS_tgkill,
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_sigaltstack,
    libc::SYS_restart_syscall,
    libc::SYS_prctl,
    libc::SYS_prlimit64,
    libc::SYS_sched_getaffinity,
    libc::SYS_sched_getattr,
    libc::SYS_sched_setaffinity,
    libc::SYS_sched_setattr,
    libc::SYS_sched_yield,
    libc::SYS_membarrier,
    // Time, random numbers, the machine.
    libc::SYS_clock_gettime,
    libc::SYS_clock_nanosleep,
    libc::SYS_nanosleep,
    libc::SYS_gettimeofday,
    libc::SYS_getrandom,
    libc::SYS_uname,
    libc::SYS_sysinfo,
    libc::SYS_umask,
];

/// System calls that newer architectures don't have. C libraries still use them on this one.
#[cfg(target_arch = "x86_64")]
const CONTAINED_OLD: &[libc::c_long] = &[
    libc::SYS_open,
    libc::SYS_stat,
    libc::SYS_lstat,
    libc::SYS_access,
    libc::SYS_mkdir,
    libc::SYS_rmdir,
    libc::SYS_chmod,
    libc::SYS_dup2,
    libc::SYS_fork,
    libc::SYS_vfork,
    libc::SYS_unlink,
    libc::SYS_symlink,
    libc::SYS_rename,
    libc::SYS_readlink,
    libc::SYS_poll,
    libc::SYS_epoll_wait,
    libc::SYS_arch_prctl,
];
#[cfg(not(target_arch = "x86_64"))]
const CONTAINED_OLD: &[libc::c_long] = &[];

/// A seccomp filter under construction.
struct Filter(Vec<libc::sock_filter>);

impl Filter {
    /// A new filter, which begins by loading the number of the system call.
    fn new() -> Filter {
        let mut filter = Filter(Vec::new());
        filter.add(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0);
        filter
    }

    fn add(&mut self, code: u32, k: u32, jf: u8) {
        let code = u16::try_from(code).expect("codes have 16 bits");
        self.0.push(libc::sock_filter { code, jt: 0, jf, k });
    }

    /// Applies `action` to this system call.
    fn on(&mut self, call: libc::c_long, action: u32) {
        let number = u32::try_from(call).expect("numbers are small");
        self.add(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, number, 1);
        self.add(libc::BPF_RET | libc::BPF_K, action, 0);
    }

    /// Applies `action` to all other system calls.
    fn otherwise(&mut self, action: u32) {
        self.add(libc::BPF_RET | libc::BPF_K, action, 0);
    }

    /// Installs the filter in the program of `command`.
    fn install(self, command: &mut Command) {
        let install = move || {
            let length = u16::try_from(self.0.len()).expect("filters are short");
            let program = libc::sock_fprog { len: length, filter: self.0.as_ptr().cast_mut() };
            // SAFETY: the call takes only numbers.
            let first = unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) };
            let mode = libc::SECCOMP_MODE_FILTER;
            // SAFETY: the program and the filter live longer than the call, which only reads them.
            let second = unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program, 0, 0) };
            if first == 0 && second == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
        };
        // SAFETY: between fork and exec the closure makes two system calls and allocates nothing.
        unsafe { command.pre_exec(install) };
    }
}

fn error(number: i32) -> u32 {
    libc::SECCOMP_RET_ERRNO | number.cast_unsigned()
}

/// Makes all calls of io_uring fail with this error for the program of `command`. All other calls work.
pub(crate) fn reject_io_uring(command: &mut Command, number: i32) {
    reject_calls(command, &IO_URING, number);
}

/// Makes these calls fail with this error for the program of `command`. All other calls work.
pub(crate) fn reject_calls(command: &mut Command, calls: &[libc::c_long], number: i32) {
    let mut filter = Filter::new();
    calls.iter().for_each(|call| filter.on(*call, error(number)));
    filter.otherwise(libc::SECCOMP_RET_ALLOW);
    filter.install(command);
}

/// Runs the program of `command` as a systemd unit with `SystemCallFilter=~@resources` does: a process that
/// makes one of these calls is killed at once.
pub(crate) fn harden(command: &mut Command) {
    const RESOURCES: [libc::c_long; 11] = [
        libc::SYS_ioprio_set,
        libc::SYS_mbind,
        libc::SYS_migrate_pages,
        libc::SYS_move_pages,
        libc::SYS_sched_setaffinity,
        libc::SYS_sched_setattr,
        libc::SYS_sched_setparam,
        libc::SYS_sched_setscheduler,
        libc::SYS_set_mempolicy,
        libc::SYS_setpriority,
        libc::SYS_setrlimit,
    ];
    kill_at_calls(command, &RESOURCES);
}

/// Has the program of `command` killed at once if it makes one of these calls. All other calls work.
pub(crate) fn kill_at_calls(command: &mut Command, calls: &[libc::c_long]) {
    let mut filter = Filter::new();
    calls.iter().for_each(|call| filter.on(*call, libc::SECCOMP_RET_KILL_PROCESS));
    filter.otherwise(libc::SECCOMP_RET_ALLOW);
    filter.install(command);
}

/// Runs the program of `command` under a filter like the default one of container runtimes. Everything that
/// is not on the list is forbidden, including io_uring, and new processes can't get namespaces of their own.
pub(crate) fn contain(command: &mut Command) {
    /// The flags of clone that create namespaces.
    const NAME_SPACES: u32 = 0x7e02_0000;
    let mut filter = Filter::new();
    let allowed = CONTAINED.iter().chain(CONTAINED_OLD);
    allowed.for_each(|call| filter.on(*call, libc::SECCOMP_RET_ALLOW));
    // The flags of `clone3` are in memory, which a filter can't read. On `ENOSYS`, C libraries fall back to
    // `clone`.
    filter.on(libc::SYS_clone3, error(libc::ENOSYS));
    let clone = u32::try_from(libc::SYS_clone).expect("numbers are small");
    filter.add(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, clone, 4);
    // The lower half of the first argument.
    filter.add(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 16, 0);
    filter.add(libc::BPF_ALU | libc::BPF_AND | libc::BPF_K, NAME_SPACES, 0);
    filter.add(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 0, 1);
    filter.add(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ALLOW, 0);
    filter.otherwise(error(libc::EPERM));
    filter.install(command);
}

/// Runs the program of `command` as the user `nobody`, with this locked memory limit in bytes. Requires root.
pub(crate) fn as_nobody(command: &mut Command, locked_bytes: u64) {
    let limit = libc::rlimit { rlim_cur: locked_bytes, rlim_max: locked_bytes };
    let set = move || {
        // SAFETY: the kernel reads one limit, which lives longer than the call.
        let result = unsafe { libc::setrlimit(libc::RLIMIT_MEMLOCK, &raw const limit) };
        if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    };
    command.uid(NOBODY).gid(NOBODY);
    // SAFETY: the closure makes one system call and allocates nothing.
    unsafe { command.pre_exec(set) };
}

/// The id of the user without any permissions.
pub(crate) const NOBODY: u32 = 65_534;

/// True if the tests run as root, who may mount file systems and run programs as other users.
pub(crate) fn is_root() -> bool {
    // SAFETY: the call takes nothing and can't fail.
    unsafe { libc::geteuid() == 0 }
}

/// A mounted file system: an ext4 or a btrfs in a file, or a ramfs.
pub(crate) struct FileSystem {
    mounted: bool,
    image: PathBuf,
    /// The directory at which it is mounted.
    pub path: PathBuf,
    _scratch: Option<Scratch>,
}

impl FileSystem {
    /// Creates an ext4 of this size and mounts it.
    ///
    /// # Errors
    /// The reason why this machine or user can't do it.
    pub(crate) fn new(name: &str, bytes: u64) -> Result<FileSystem, String> {
        FileSystem::made(name, bytes, make_ext4)
    }

    /// Creates an ext4 of which half is reserved for root, and mounts it.
    ///
    /// # Errors
    /// The reason why this machine or user can't do it.
    pub(crate) fn with_root_reserve(name: &str, bytes: u64) -> Result<FileSystem, String> {
        FileSystem::made(name, bytes, |image| {
            run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "50"]).arg(image))
        })
    }

    /// Creates a btrfs of this size and mounts it.
    ///
    /// # Errors
    /// The reason why this machine or user can't do it.
    pub(crate) fn btrfs(name: &str, bytes: u64) -> Result<FileSystem, String> {
        FileSystem::made(name, bytes, |image| run(Command::new("mkfs.btrfs").arg("-q").arg(image)))
    }

    fn made(
        name: &str,
        bytes: u64,
        make_in: impl FnOnce(&Path) -> Result<(), String>,
    ) -> Result<FileSystem, String> {
        if !is_root() {
            return Err("only root can mount".to_owned());
        }
        let scratch = Scratch::new(name);
        let (image, path) = (scratch.0.join("image"), scratch.0.join("mounted"));
        let make = || -> io::Result<()> {
            fs::create_dir(&path)?;
            File::create(&image)?.set_len(bytes)
        };
        make().map_err(|error| error.to_string())?;
        make_in(&image)?;
        let mut system = FileSystem::of(image, path)?;
        system._scratch = Some(scratch);
        Ok(system)
    }

    /// Mounts the ext4 in the file `image` at `path`.
    ///
    /// # Errors
    /// The reason why this machine or user can't do it.
    pub(crate) fn of(image: PathBuf, path: PathBuf) -> Result<FileSystem, String> {
        let mut system = FileSystem { mounted: false, image, path, _scratch: None };
        system.mount()?;
        Ok(system)
    }

    /// Mounts a ramfs, which does not support `O_DIRECT`.
    ///
    /// # Errors
    /// The reason why this machine or user can't do it.
    pub(crate) fn without_direct(name: &str) -> Result<FileSystem, String> {
        if !is_root() {
            return Err("only root can mount".to_owned());
        }
        let scratch = Scratch::new(name);
        let path = scratch.0.join("mounted");
        fs::create_dir(&path).map_err(|error| error.to_string())?;
        run(Command::new("mount").args(["-t", "ramfs", "ramfs"]).arg(&path))?;
        Ok(FileSystem { mounted: true, image: PathBuf::new(), path, _scratch: Some(scratch) })
    }

    /// Mounts the file system, also after it was unmounted.
    pub(crate) fn mount(&mut self) -> Result<(), String> {
        run(Command::new("mount").args(["-o", "loop"]).arg(&self.image).arg(&self.path))?;
        self.mounted = true;
        Ok(())
    }

    /// Mounts what [`FileSystem::cut_power`] has left on the device.
    ///
    /// A mount namespace that another process has created meanwhile keeps the failed file system alive, and
    /// mounting the same image would return it. A copy gets a loop device of its own.
    pub(crate) fn restore_power(&mut self) -> Result<(), String> {
        self.unmount();
        let copy = self.image.with_extension("copy");
        run(Command::new("cp").arg("--sparse=always").arg(&self.image).arg(&copy))?;
        fs::rename(copy, &self.image).map_err(|error| error.to_string())?;
        self.mount()
    }

    /// Unmounts the file system.
    pub(crate) fn unmount(&mut self) {
        self.mounted = false;
        if let Err(error) = unmount(&self.path) {
            eprintln!("{} stays mounted: {error}", self.path.display());
        }
    }

    /// Cuts the file system off from its device, like a power failure. Unsynced data is lost, and every later
    /// operation fails.
    pub(crate) fn cut_power(&self) {
        /// The ioctl `EXT4_IOC_SHUTDOWN`, and its flag "without flushing the journal".
        const SHUTDOWN: libc::c_ulong = 0x8004_587d;
        const WITHOUT_FLUSH: u32 = 2;
        let flags = WITHOUT_FLUSH;
        let directory = File::open(&self.path).expect("it is mounted");
        // SAFETY: the call reads 4 bytes that live longer than the call.
        let result = unsafe { libc::ioctl(directory.as_raw_fd(), SHUTDOWN as _, &raw const flags) };
        assert_eq!(result, 0, "{}", io::Error::last_os_error());
    }
}

impl Drop for FileSystem {
    fn drop(&mut self) {
        if self.mounted {
            self.unmount();
        }
    }
}

/// Unmounts the file system at this path. This may take some time, because the kernel may still hold files of
/// a killed process.
pub(crate) fn unmount(path: &Path) -> io::Result<()> {
    const PAUSE: Duration = Duration::from_millis(2);
    const PAUSES_MAX: u32 = 30_000;
    let path = CString::new(path.as_os_str().as_bytes())?;
    let mut pauses = 0;
    loop {
        // SAFETY: the kernel reads the path, which lives longer than the call.
        if unsafe { libc::umount2(path.as_ptr(), 0) } == 0 {
            return Ok(());
        }
        let error = io::Error::last_os_error();
        if error.raw_os_error() != Some(libc::EBUSY) || pauses == PAUSES_MAX {
            return Err(error);
        }
        pauses += 1;
        std::thread::sleep(PAUSE);
    }
}

/// Creates an ext4 in a file without changing the size of the file.
pub(crate) fn make_ext4(image: &Path) -> Result<(), String> {
    run(Command::new("mkfs.ext4").args(["-q", "-F", "-m", "0"]).arg(image))
}

fn run(command: &mut Command) -> Result<(), String> {
    match command.output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => Err(String::from_utf8_lossy(&output.stderr).trim().to_owned()),
        Err(error) => Err(format!("{}: {error}", command.get_program().display())),
    }
}

/// Copies a directory with its whole content. Links stay links.
pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).expect("makes a directory");
    for entry in fs::read_dir(from).expect("lists") {
        let entry = entry.expect("lists");
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        if let Ok(link) = fs::read_link(&source) {
            std::os::unix::fs::symlink(link, &target).expect("makes a link");
        } else if source.is_dir() {
            copy(&source, &target);
        } else {
            fs::copy(&source, &target).expect("copies");
        }
    }
}
