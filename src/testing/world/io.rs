//! The simulator's implementation of `Io`. Commands of the event loop go into the simulated world, and
//! completions come out of it.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::machine::{SimProcess, segment_name};
use super::network::SimSocket;
use super::{FIRST, LogWrite, MILLI, ProcessDeath, RunPhase, World, WorldEvent};
use crate::history::{SimTime, WrittenCheckpoint};
use crate::injected_bug::InjectedBug;
use etchd_consensus::wal;
use etchd_platform::io::{
    AlignedBuffer, Completion, ConnId, CredentialIo, FileError, FileIo, Io, SendPieces, SocketIo,
    WakeBackend, Waker, WalIo,
};
use etchd_state::checkpoint::Manifest;
use etchd_state::credentials::CredentialJob;
use etchd_state::usage::RunQueueWaits;
use etchd_stdx::fetch::Fetch;
use etchd_stdx::simulated_disk::{DiskError, SECTOR_BYTES};
use etchd_stdx::time::Monotonic;
use etchd_store::files::{FileJob, FileName, JobToken, ReceiveJob};

/// The longest time that a turn of the event loop takes.
const TURN_COST: SimTime = MILLI / 20;

/// The I/O of one core, for one life of the process.
pub(super) struct SimIo {
    world: Rc<RefCell<World>>,
    process: SimProcess,
    core: usize,
    now: Monotonic,
}

/// Records that a core was woken. The world delivers the wake later.
struct SimWake(Arc<AtomicBool>);

impl WakeBackend for SimWake {
    fn wake(&self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl SimIo {
    /// Creates the I/O for one core of the process that is starting on machine `member`.
    pub(super) fn new(world: &Rc<RefCell<World>>, member: usize, core: usize) -> SimIo {
        let (life, now) = {
            let world = world.borrow();
            (world.machines[member].life, world.machines[member].clock(world.now))
        };
        SimIo { world: Rc::clone(world), process: SimProcess { member, life }, core, now }
    }

    /// Runs `body` on the world, unless this process has been killed or has ended.
    fn if_alive(&self, body: impl FnOnce(&mut World, SimProcess)) {
        let mut world = self.world.borrow_mut();
        let machine = &world.machines[self.process.member];
        if machine.life == self.process.life && !machine.is_dead() {
            body(&mut world, self.process);
        }
    }
}

impl Io for SimIo {
    fn now(&self) -> Monotonic {
        self.now
    }

    /// Always zero, because simulated time does not pass while the event loop runs.
    fn since_wait(&self) -> Duration {
        Duration::ZERO
    }

    fn cpu_time(&self) -> Duration {
        Duration::ZERO
    }

    fn run_queue_waits(&self) -> RunQueueWaits {
        RunQueueWaits::default()
    }

    /// The machine's monotonic time, which the simulator also uses as Unix time.
    fn unix_time(&self) -> Duration {
        Duration::from_nanos(self.now.0)
    }

    /// Advances simulated time by the cost of one event loop iteration, runs the due events, and moves the core's
    /// completions to `out`. Never blocks, because a core runs only when it has something to do ([`super::cores`]).
    fn wait(&mut self, _timeout: Option<Duration>, out: &mut Vec<Completion<SimSocket>>) {
        let mut world = self.world.borrow_mut();
        world.now += world.prng.below(TURN_COST);
        world.counts.turns += 1;
        world.run_due_events();
        let now = world.now;
        let machine = &mut world.machines[self.process.member];
        self.now = machine.clock(now);
        if !machine.is_dead() {
            out.append(&mut machine.completions[self.core]);
            let buffers = out.iter().filter(|it| matches!(it, Completion::Received { .. })).count();
            machine.buffers_of_turn_max = machine.buffers_of_turn_max.max(buffers);
        }
    }

    fn waker(&self) -> Waker {
        let world = self.world.borrow();
        Waker::new(Arc::new(SimWake(Arc::clone(&world.machines[self.process.member].wakes[self.core]))))
    }

    fn wake(&mut self, target: &Waker) {
        target.wake();
        self.if_alive(World::schedule_wakes);
    }
}

impl SocketIo for SimIo {
    type Socket = SimSocket;

    /// Starts connecting to the member at `url`. The result arrives as a completion with `token`.
    fn dial(&mut self, token: u64, url: &str) {
        self.if_alive(|world, process| world.member_dials(process, token, url));
    }

    fn cancel_dial(&mut self, token: u64) {
        self.if_alive(|world, process| world.member_cancels_dial(process, token));
    }

    /// Makes this core the owner of an established socket, and returns the connection's ID.
    fn adopt(&mut self, socket: SimSocket) -> ConnId {
        // Connections of a life that is over have no owner.
        self.world.borrow_mut().adopt(socket, self.process.member, self.core)
    }

    fn send(&mut self, conn: ConnId, pieces: &mut SendPieces) {
        let bytes: Vec<u8> = pieces.pieces().concat();
        pieces.clear();
        self.if_alive(|world, process| world.member_sends(process.member, conn.0, &bytes));
    }

    fn pause_receive(&mut self, conn: ConnId) {
        self.if_alive(|world, process| world.set_receive_paused(process.member, conn.0, true));
    }

    fn resume_receive(&mut self, conn: ConnId) {
        self.if_alive(|world, process| world.set_receive_paused(process.member, conn.0, false));
    }

    fn close(&mut self, conn: ConnId) {
        self.if_alive(|world, process| world.member_closes(process.member, conn.0));
    }

    /// Makes the connection break if sent bytes do not arrive within `time`, like `TCP_USER_TIMEOUT`.
    fn limit_unacknowledged(&mut self, conn: ConnId, time: Duration) {
        self.if_alive(|world, process| {
            world.limit_unacknowledged(process.member, conn.0, time.as_nanos() as SimTime)
        });
    }

    fn peer_address(&self, conn: ConnId) -> Option<std::net::SocketAddr> {
        Some((self.world.borrow().client_address(self.process.member, conn.0)?, 0).into())
    }

    /// The number of connections that this core owns.
    fn connections(&self) -> usize {
        self.world.borrow().connections_of(self.process.member, self.core)
    }

    fn stop_accepting(&mut self) {
        self.if_alive(|world, process| world.machines[process.member].serving = false);
    }
}

impl WalIo for SimIo {
    /// Allocates a buffer for a WAL write.
    fn log_buffer(&mut self, capacity: usize) -> AlignedBuffer {
        AlignedBuffer::new(capacity)
    }

    /// Starts writing `buffer` to a WAL segment. The result arrives as a completion with `token`.
    fn log_write(&mut self, token: u64, segment: u64, offset: u64, buffer: AlignedBuffer) {
        self.if_alive(|world, process| world.log_write(process, token, segment, offset, buffer));
    }

    /// Makes the next WAL write complete without an fsync.
    fn log_skip_sync(&mut self) {
        self.if_alive(|world, process| world.machines[process.member].skip_sync = true);
    }
}

impl FileIo for SimIo {
    /// Starts reading pages of a memory-mapped file into the page cache. The core is woken after a random delay.
    fn fetch(&mut self, fetch: Fetch) {
        let core = self.core;
        self.if_alive(|world, process| world.begin_fetch(process, core, fetch));
    }

    /// Schedules the job after a random delay. A job that maps a file is first checked against the records in memory
    /// (C17), and a job for a received snapshot may schedule a crash.
    fn file_job(&mut self, token: JobToken, job: FileJob) {
        self.if_alive(|world, process| {
            world.machines[process.member].file_jobs += 1;
            if let FileJob::Receive(_) = job {
                world.maybe_schedule_crash(process.member);
            }
            if let FileJob::Map { name, image } = &job {
                world.check_map(process.member, *name, image);
            }
            let most = 5 * world.plan.disk_delay;
            let delay = world.delay(MILLI / 2, most) + world.install_time(&job);
            world.after(delay, WorldEvent::FileJob { process, token, job });
        });
    }
}

impl CredentialIo for SimIo {
    /// Hashes or compares a password at once, with randomness from the seed, and delivers the result after a random
    /// delay.
    fn credential_job(&mut self, token: u64, job: CredentialJob) {
        let core = self.core;
        self.if_alive(|world, process| {
            let drawn = u128::from(world.prng.next_u64()) << 64 | u128::from(world.prng.next_u64());
            let result = job.carry_out(drawn.to_le_bytes());
            let delay = world.delay(MILLI, 200 * MILLI);
            world.after(delay, WorldEvent::CredentialDone { process, core, token, result });
        });
    }
}

impl World {
    /// Delivers a completion to a core, unless its process has ended.
    pub(super) fn notify(&mut self, process: SimProcess, core: usize, completion: Completion<SimSocket>) {
        let machine = &mut self.machines[process.member];
        if machine.is_running_process(process) {
            machine.completions[core].push(completion);
        }
    }

    /// Schedules the delivery of the wakes that cores have requested.
    fn schedule_wakes(&mut self, process: SimProcess) {
        for core in 0..self.plan.cores {
            if self.machines[process.member].wakes[core].swap(false, Ordering::Relaxed) {
                let most = self.plan.wake_delay;
                let delay = self.delay(MILLI / 1_000, most);
                self.after(delay, WorldEvent::Wake { process, core });
            }
        }
    }

    /// Starts a WAL write, and schedules its two steps: `write_log_unsynced` and `complete_log_write`.
    fn log_write(
        &mut self,
        process: SimProcess,
        token: u64,
        segment: u64,
        offset: u64,
        buffer: AlignedBuffer,
    ) {
        self.trace_event(7, &buffer);
        let machine = &mut self.machines[process.member];
        assert!(machine.write.is_none(), "the writer has one write in flight");
        let skip_sync = std::mem::take(&mut machine.skip_sync);
        let (entries, hard_state) = wal::batch_contents(&buffer).unwrap_or_default();
        let term = hard_state.map(|state| state.term.0);
        let last = entries.last().map(|entry| entry.index.0);
        machine.write = Some(LogWrite {
            token,
            segment,
            offset,
            buffer,
            term,
            last,
            skip_sync,
            failed: false,
            began: self.now,
        });
        let stuck = machine.disk_stuck_until.saturating_sub(self.now);
        let most = self.plan.disk_delay;
        let taken = stuck + self.delay(MILLI / 50, most);
        let synced = self.delay(MILLI / 50, most);
        self.after(taken, WorldEvent::LogTake { process });
        self.after(taken + synced, WorldEvent::LogDone { process });
    }

    /// Writes the bytes of the WAL write in flight to the disk, without making them durable.
    pub(super) fn write_log_unsynced(&mut self, process: SimProcess) {
        let machine = &mut self.machines[process.member];
        if machine.life != process.life {
            return;
        }
        let Some(mut write) = machine.write.take() else { return };
        let length = write.buffer.len();
        if self.injected_bug == Some(InjectedBug::M18) && self.prng.chance(1, 10) {
            // The injected bug reuses the buffer while the disk still reads from it, so that the end of the
            // write has other data.
            let from = self.prng.below(length as u64) as usize;
            let noise = self.prng.next_u64().to_le_bytes();
            write.buffer[from..]
                .iter_mut()
                .zip(noise.iter().cycle())
                .for_each(|(byte, noise)| *byte = *noise);
        }
        let name = segment_name(write.segment);
        let done = machine.disk.write(&name, write.offset, &write.buffer);
        write.failed = done != Ok(length);
        machine.write = Some(write);
    }

    /// Syncs the WAL write in flight, unless it skips the sync, and reports success or EIO to the first core.
    pub(super) fn complete_log_write(&mut self, process: SimProcess) {
        let machine = &mut self.machines[process.member];
        if machine.life != process.life {
            return;
        }
        let Some(write) = machine.write.take() else { return };
        let name = segment_name(write.segment);
        let bytes = write.buffer.len() as u64;
        let synced =
            write.skip_sync || !write.failed && machine.disk.sync_range(&name, write.offset, bytes).is_ok();
        let completion = if synced {
            machine.last_write = Some((write.segment, write.offset));
            let (term, last) = machine.on_disk;
            machine.on_disk = (write.term.unwrap_or(term), write.last.unwrap_or(last));
            Completion::LogWritten { token: write.token, buffer: write.buffer }
        } else {
            self.counts.write_errors += 1;
            Completion::LogFailed { token: write.token, error: std::io::Error::from_raw_os_error(libc::EIO) }
        };
        self.trace_event(8, &[u8::from(synced)]);
        self.notify(process, FIRST, completion);
    }

    /// Occasionally schedules a kill or a power cut while the member receives a snapshot, because replacing its
    /// state is the most dangerous moment.
    fn maybe_schedule_crash(&mut self, member: usize) {
        if self.phase == RunPhase::Faults && self.plan.has_deaths() && self.prng.chance(1, 20) {
            let death = if self.prng.chance(1, 2) { ProcessDeath::Kill } else { ProcessDeath::PowerCut };
            let delay = self.delay(0, 200 * MILLI);
            self.after(delay, WorldEvent::Death { member, death });
        }
    }

    /// Carries out a file job that is due. The files that it writes are synced a little later. The steps of a snapshot
    /// install are only queued for `run_install_job`.
    pub(super) fn file_job(&mut self, process: SimProcess, token: JobToken, job: FileJob) {
        let machine = &mut self.machines[process.member];
        if machine.life != process.life {
            return;
        }
        if let FileJob::Receive(job @ (ReceiveJob::Accept(_) | ReceiveJob::Install { .. })) = job {
            machine.install_job = Some((process, job));
            return;
        }
        if let FileJob::Check { .. } | FileJob::Find { .. } = job {
            let result = machine.scrub(job);
            return self.file_job_ends(process, token, result);
        }
        let FileJob::Write { files, .. } = job else {
            if let FileJob::Map { name, image } = &job {
                self.map_file(process.member, *name, image);
            }
            if let FileJob::WriteVerdict(text) = &job {
                self.write_verdict(process.member, text);
            }
            let done = match job {
                FileJob::Receive(job) => self.store_received_snapshot(process.member, job),
                FileJob::WriteRepairMarker(content) => self.write_marker(process.member, content.as_deref()),
                job => self.machines[process.member].carry_out(job),
            };
            return self.file_done(process, token, done);
        };
        let manifest =
            files.iter().map(|(name, _)| *name).find(|name| matches!(name, FileName::Unfinished(_)));
        let mut unsynced = match machine.write_batch("", files) {
            Ok(paths) => paths,
            Err(error) => return self.file_done(process, token, Err(error)),
        };
        if let Some(name) = manifest {
            let bytes = machine.disk.read(&name.to_string()).expect("it was just written");
            let applied = Manifest::decode(bytes).expect("it was just encoded").applied.1.0;
            let written = WrittenCheckpoint { machine: process.member, applied, logged: machine.on_disk.1 };
            self.truth.checkpoints.push(written);
        }
        if self.injected_bug == Some(InjectedBug::M66) {
            unsynced.drain(..unsynced.len() - 1);
        }
        self.sync_later(process, token, unsynced);
    }

    /// Schedules `file_sync` for the files of a job that are not synced yet.
    fn sync_later(&mut self, process: SimProcess, token: JobToken, unsynced: Vec<String>) {
        let most = 5 * self.plan.disk_delay;
        let delay = self.delay(MILLI / 50, most);
        self.after(delay, WorldEvent::FileSync { process, token, unsynced });
    }

    /// Syncs the next file of a batch. The power may fail between any two of them.
    pub(super) fn file_sync(&mut self, process: SimProcess, token: JobToken, mut unsynced: Vec<String>) {
        let machine = &mut self.machines[process.member];
        if machine.life != process.life {
            return;
        }
        match machine.disk.sync(&unsynced.remove(0)) {
            Ok(()) if !unsynced.is_empty() => self.sync_later(process, token, unsynced),
            synced => self.file_done(process, token, synced),
        }
    }

    /// Completes a file job with the disk's result. Every error but a full disk becomes EIO.
    pub(super) fn file_done(&mut self, process: SimProcess, token: JobToken, done: Result<(), DiskError>) {
        let result = done.map_err(|error| match error {
            DiskError::NoSpace => FileError::NoSpace,
            _ => FileError::Failed(std::io::Error::from_raw_os_error(libc::EIO)),
        });
        self.file_job_ends(process, token, result);
    }

    /// Delivers the result of a file job to the first core.
    fn file_job_ends(&mut self, process: SimProcess, token: JobToken, result: Result<(), FileError>) {
        self.machines[process.member].file_jobs -= 1;
        self.trace_event(9, &[u8::from(result.is_ok())]);
        self.notify(process, FIRST, Completion::FileDone { token, result, writes: Vec::new() });
    }

    /// When a process dies with a WAL write in flight, lets a random number of its first sectors reach the disk.
    pub(super) fn abandon_write(&mut self, member: usize) {
        let Some(write) = self.machines[member].write.take() else { return };
        if self.prng.chance(1, 2) {
            let name = segment_name(write.segment);
            let sectors = self.prng.below((write.buffer.len() / SECTOR_BYTES) as u64 + 1) as usize;
            let bytes = &write.buffer[..sectors * SECTOR_BYTES];
            let done = self.machines[member].disk.write(&name, write.offset, bytes);
            // No process is left that could see an error.
            self.trace_event(11, &[u8::from(done.is_ok())]);
        }
    }
}
