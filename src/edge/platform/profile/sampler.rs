//! Samples the running threads.
//!
//! Each thread has a CPU-time timer that sends it SIGPROF. The handler copies the registers and the top of the
//! stack, and another thread unwinds them later. The kernel makes the copy, through a write to a memfd, so an
//! unreadable address ends the copy instead of the process.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::ptr::{null, null_mut};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};
use std::time::Duration;

/// The capacity of the sample ring. Further samples are dropped until some are collected.
const SLOTS_COUNT: usize = 256;
/// How much of the stack is copied. Frames beyond that are lost.
const STACK_BYTES: usize = 32 << 10;

/// Storage for one sample.
struct SampleSlot {
    /// The number of stack bytes plus one, or 0 while the slot is empty.
    filled: AtomicU64,
    thread: AtomicI32,
    registers: [AtomicU64; 4],
}

static SLOTS: [SampleSlot; SLOTS_COUNT] = [const {
    SampleSlot {
        filled: AtomicU64::new(0),
        thread: AtomicI32::new(0),
        registers: [const { AtomicU64::new(0) }; 4],
    }
}; SLOTS_COUNT];
/// The number of samples that were begun, and of those that were collected.
static BEGUN: AtomicU64 = AtomicU64::new(0);
static COLLECTED: AtomicU64 = AtomicU64::new(0);
static MISSED: AtomicU64 = AtomicU64::new(0);
/// True while a profile is recorded.
static IS_RECORDING: AtomicBool = AtomicBool::new(false);
/// The memfd with the stacks of all slots. It is never closed, because a handler may run at any time.
static FILE: OnceLock<fs::File> = OnceLock::new();

/// What a thread was doing at one moment.
#[derive(Clone, Debug, Default)]
pub(super) struct TakenSample {
    pub thread: i32,
    /// The address of the next instruction.
    pub pc: u64,
    pub sp: u64,
    pub fp: u64,
    /// The link register on aarch64, which holds the return address of leaf functions.
    pub lr: u64,
    /// The stack from `sp` on.
    pub stack: Vec<u8>,
}

/// True while there is a [`Sampler`].
pub(super) fn is_in_use() -> bool {
    IS_RECORDING.load(Ordering::SeqCst)
}

/// The running profiler. The process has at most one.
pub(super) struct Sampler {
    period: Duration,
    timers: BTreeMap<i32, CpuTimer>,
    own_thread: i32,
}

impl Sampler {
    /// Begins to sample all other threads.
    pub(crate) fn start(period: Duration) -> Result<Sampler, String> {
        if IS_RECORDING.swap(true, Ordering::SeqCst) {
            return Err("cpu profiling already in use".to_owned());
        }
        // SAFETY: the call takes no arguments.
        let own_thread = unsafe { libc::gettid() };
        let mut sampler = Sampler { period, timers: BTreeMap::new(), own_thread };
        let failed = |error: io::Error| format!("the kernel does not allow it: {error}");
        sampler.install_sigprof_handler().map_err(failed)?;
        MISSED.store(0, Ordering::Relaxed);
        // The main thread always exists, so its timer shows whether timers are allowed at all.
        // SAFETY: the call takes no arguments.
        let first = unsafe { libc::getpid() };
        sampler.timers.insert(first, CpuTimer::start(first, period).map_err(failed)?);
        sampler.sample_new_threads();
        Ok(sampler)
    }

    /// Creates the memfd for the stacks if there is none, and installs the SIGPROF handler.
    fn install_sigprof_handler(&self) -> io::Result<()> {
        if FILE.get().is_none() {
            // SAFETY: the name is NUL-terminated.
            let file = unsafe { libc::memfd_create(c"etchd-stacks".as_ptr(), libc::MFD_CLOEXEC) };
            if file < 0 {
                return Err(io::Error::last_os_error());
            }
            // SAFETY: the descriptor is new, and nothing else owns it.
            FILE.get_or_init(|| fs::File::from(unsafe { OwnedFd::from_raw_fd(file) }));
        }
        // SAFETY: an action of zeros is valid: it has no flags and an empty mask.
        let mut action: libc::sigaction = unsafe { std::mem::zeroed() };
        type Handler = extern "C" fn(libc::c_int, *mut libc::siginfo_t, *mut libc::c_void);
        action.sa_sigaction = handle as Handler as libc::sighandler_t;
        action.sa_flags = libc::SA_SIGINFO | libc::SA_RESTART;
        // The handler is never removed, because a late signal would otherwise end the process.
        // SAFETY: the handler is async-signal-safe.
        if unsafe { libc::sigaction(libc::SIGPROF, &raw const action, null_mut()) } < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(())
    }

    /// Starts a sampling timer for each thread of the process that has none yet, except the profiler's own.
    pub(crate) fn sample_new_threads(&mut self) {
        let names =
            fs::read_dir("/proc/self/task").into_iter().flatten().flatten().map(|entry| entry.file_name());
        for thread in names.filter_map(|name| name.to_str()?.parse::<i32>().ok()) {
            if thread != self.own_thread && !self.timers.contains_key(&thread) {
                // This fails if the thread has just ended.
                if let Ok(timer) = CpuTimer::start(thread, self.period) {
                    self.timers.insert(thread, timer);
                }
            }
        }
    }

    /// Moves the next sample into `sample`. Returns false if none is complete.
    pub(crate) fn take(&mut self, sample: &mut TakenSample) -> bool {
        let number = COLLECTED.load(Ordering::Relaxed);
        if number == BEGUN.load(Ordering::Acquire) {
            return false;
        }
        let index = slot_of(number);
        let slot = &SLOTS[index];
        let Some(length) = slot.filled.load(Ordering::Acquire).checked_sub(1) else { return false };
        sample.thread = slot.thread.load(Ordering::Relaxed);
        let [pc, sp, fp, lr] = &slot.registers;
        sample.pc = pc.load(Ordering::Relaxed);
        sample.sp = sp.load(Ordering::Relaxed);
        sample.fp = fp.load(Ordering::Relaxed);
        sample.lr = lr.load(Ordering::Relaxed);
        sample.stack.resize(usize::try_from(length).unwrap_or_default().min(STACK_BYTES), 0);
        let file = FILE.get().expect("it is made before the first sample");
        if file.read_exact_at(&mut sample.stack, (index * STACK_BYTES) as u64).is_err() {
            sample.stack.clear();
        }
        slot.filled.store(0, Ordering::Relaxed);
        COLLECTED.store(number + 1, Ordering::Release);
        true
    }

    /// Ends the profile. Returns the number of samples that were dropped because all slots were full.
    pub(crate) fn stop(self) -> u64 {
        MISSED.load(Ordering::Relaxed)
    }
}

impl Drop for Sampler {
    fn drop(&mut self) {
        self.timers.clear();
        // Discard the remaining samples. One that a handler is still writing is left to the next profile, which
        // waits for it.
        while self.take(&mut TakenSample::default()) {}
        IS_RECORDING.store(false, Ordering::SeqCst);
    }
}

/// The index in the ring buffer of the sample with this sequence number.
fn slot_of(number: u64) -> usize {
    usize::try_from(number % SLOTS_COUNT as u64).expect("less than the number of slots")
}

/// The SIGPROF handler, which samples the interrupted thread. It may interrupt anything, even the allocator, so it
/// neither locks nor allocates.
extern "C" fn handle(_: libc::c_int, _: *mut libc::siginfo_t, context: *mut libc::c_void) {
    let Some(file) = FILE.get() else { return };
    if !IS_RECORDING.load(Ordering::Relaxed) {
        return;
    }
    let mut number = BEGUN.load(Ordering::Relaxed);
    loop {
        if number.wrapping_sub(COLLECTED.load(Ordering::Acquire)) >= SLOTS_COUNT as u64 {
            MISSED.fetch_add(1, Ordering::Relaxed);
            return;
        }
        match BEGUN.compare_exchange_weak(number, number + 1, Ordering::AcqRel, Ordering::Relaxed) {
            Ok(_) => break,
            Err(newer) => number = newer,
        }
    }
    let index = slot_of(number);
    let slot = &SLOTS[index];
    // SAFETY: with SA_SIGINFO the kernel passes the context of the interrupted thread.
    let registers = registers(unsafe { &*context.cast::<libc::ucontext_t>() });
    for (place, value) in slot.registers.iter().zip(registers) {
        place.store(value, Ordering::Relaxed);
    }
    let stack = registers[1] as *const libc::c_void;
    let offset = (index * STACK_BYTES) as libc::off_t;
    // SAFETY: `errno` is thread-local, and is restored for the interrupted code. The kernel checks the addresses
    // that it reads from, and writes only into the file.
    let copied = unsafe {
        let errno = libc::__errno_location();
        let kept = *errno;
        slot.thread.store(libc::gettid(), Ordering::Relaxed);
        // With libc's `pwrite`, the address sanitizer would check parts of the stack that belong to no variable.
        let copied = libc::syscall(libc::SYS_pwrite64, file.as_raw_fd(), stack, STACK_BYTES, offset);
        *errno = kept;
        copied
    };
    slot.filled.store(u64::try_from(copied).unwrap_or_default() + 1, Ordering::Release);
}

/// The program counter, the stack pointer, the frame pointer and the link register.
#[cfg(target_arch = "x86_64")]
fn registers(context: &libc::ucontext_t) -> [u64; 4] {
    let general = &context.uc_mcontext.gregs;
    let [pc, sp, fp] =
        [libc::REG_RIP, libc::REG_RSP, libc::REG_RBP].map(|name| general[name as usize].cast_unsigned());
    [pc, sp, fp, 0]
}

/// The program counter, the stack pointer, the frame pointer and the link register.
#[cfg(target_arch = "aarch64")]
fn registers(context: &libc::ucontext_t) -> [u64; 4] {
    let all = &context.uc_mcontext;
    [all.pc, all.sp, all.regs[29], all.regs[30]]
}

/// A timer on the CPU time of one thread.
struct CpuTimer(libc::c_int);

impl CpuTimer {
    /// Starts a timer that sends SIGPROF to `thread` after each `period` of its CPU time, which must be under a
    /// second.
    fn start(thread: i32, period: Duration) -> io::Result<CpuTimer> {
        /// The low bits of the clock id for a thread's CPU time. The other bits encode the thread id.
        const OF_THREAD: i32 = 0b110;
        let clock = !thread << 3 | OF_THREAD;
        // SAFETY: an event of zeros is valid.
        let mut event: libc::sigevent = unsafe { std::mem::zeroed() };
        event.sigev_notify = libc::SIGEV_THREAD_ID;
        event.sigev_signo = libc::SIGPROF;
        event.sigev_notify_thread_id = thread;
        let mut timer: libc::c_int = 0;
        // Use the raw system calls, because not every libc passes on the thread id.
        // SAFETY: the kernel reads the event and writes the id of the timer; both outlive the call.
        let made = unsafe { libc::syscall(libc::SYS_timer_create, clock, &raw const event, &raw mut timer) };
        if made < 0 {
            return Err(io::Error::last_os_error());
        }
        let timer = CpuTimer(timer);
        let nanos = libc::c_long::try_from(period.as_nanos()).expect("less than a second");
        let every = libc::timespec { tv_sec: 0, tv_nsec: nanos };
        let times = libc::itimerspec { it_interval: every, it_value: every };
        // SAFETY: the kernel reads the times, which outlive the call, and writes nothing.
        let set = unsafe {
            libc::syscall(libc::SYS_timer_settime, timer.0, 0, &raw const times, null::<libc::itimerspec>())
        };
        if set < 0 { Err(io::Error::last_os_error()) } else { Ok(timer) }
    }
}

impl Drop for CpuTimer {
    fn drop(&mut self) {
        // SAFETY: this value owns the timer, and it is not used again.
        unsafe { libc::syscall(libc::SYS_timer_delete, self.0) };
    }
}
