//! Power cuts on real files, with ext4 below the server.
//!
//! There are two kinds of cuts. In the first, mounted file systems are cut off from their devices at any
//! time, and everything that had reached a device stays. In the second, all writes to a disk are recorded.
//! Any moment of the run can then become a power cut, in which each unflushed sector may survive or not. In
//! both kinds a second cut may hit the recovery from the first one.
//!
//!     ETCHD_TEST_CUTS=5000 cargo test --test crash power -- --nocapture
//!
//! makes this many cuts of each kind. With `ETCHD_TEST_KEEP=FILE` the recorded disk of a failure is written
//! to that file, as it was before the start. It is an ext4 that can be mounted. Without root, loop devices,
//! `mkfs.ext4` or `/dev/fuse`, a test prints what is missing and what it did not test.

mod disk;
mod fuse;
mod history;
mod rollback;
mod snapshot;
mod space;
mod traffic;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use etchd_stdx::prng::Prng;
use etchd_stdx::skip::skip;

use self::disk::{Disk, Medium, Record};
use self::history::{History, Shown};
use self::space::{ends_with_us, in_mount_namespace};
use self::traffic::{Plan, Traffic};
use super::client::{Client, Endpoint};
use super::server::{Server, is_contained, on};
use super::system::{FileSystem, free_port, make_ext4};

/// Checkpoint intervals in entries. They vary so that recovery encounters every state.
const CHECKPOINT_ENTRIES: [&str; 4] = ["150", "500", "1000000", "50"];
/// Value lengths in bytes. Long values fill WAL segments, so that segments are recycled.
const VALUE_BYTES: [u64; 3] = [300, 16 * 1024, 3_000];

/// The indexes of a test's cuts. By default there are `usually` cuts, or fewer if they take too long.
/// `ETCHD_TEST_CUTS` overrides the count.
fn cuts(usually: u64) -> impl Iterator<Item = u64> {
    const SECONDS_MAX: u64 = 20;
    let requested = std::env::var("ETCHD_TEST_CUTS").ok();
    let requested = requested.map(|text| text.parse().expect("ETCHD_TEST_CUTS is a number"));
    let end = Instant::now() + Duration::from_secs(SECONDS_MAX);
    (0..requested.unwrap_or(usually)).take_while(move |_| requested.is_some() || Instant::now() < end)
}

/// Runs a test in its own mount namespace, or skips it with the reason. Only the setup returns an error.
fn run(name: &str, test: impl FnOnce(&Path) -> Result<(), String> + Send) {
    // These tests run only in the pass without a seccomp filter.
    if !is_contained()
        && let Err(reason) = in_mount_namespace(test)
    {
        skip(&format!("{name} are not looked at here: {reason}"));
    }
}

/// The command for a server on a mounted file system.
fn server(mounted: &Path, port: u16, life: u64) -> Command {
    let mut command = on(&mounted.join("data"), port);
    command.args(["--snapshot-count", CHECKPOINT_ENTRIES[life as usize % CHECKPOINT_ENTRIES.len()]]);
    // Some lives (runs of the server) map each segment as soon as it has a file.
    if life % 5 < 2 {
        command.arg("--memory-bytes=1");
    }
    // The epoll backend writes the WAL differently, so some lives use it.
    if life % 4 == 3 && std::env::var_os("ETCHD_TEST_IO").is_none() {
        command.args(["--io", "epoll"]);
    }
    ends_with_us(&mut command);
    command
}

fn plan(life: u64) -> Plan {
    Plan { name: format!("{life}"), value_bytes: VALUE_BYTES[life as usize % VALUE_BYTES.len()] }
}

/// Creates an empty directory as a mount point.
fn make_mount_point(space: &Path, name: &str) -> PathBuf {
    let mounted = space.join(name);
    fs::create_dir_all(&mounted).expect("makes a directory");
    mounted
}

/// Creates an ext4 in a file and mounts it.
fn make_file_system(space: &Path, name: &str) -> Result<FileSystem, String> {
    const BYTES: u64 = 1 << 30;
    let image = space.join(name).with_extension("image");
    let made = File::create(&image).and_then(|file| file.set_len(BYTES));
    made.map_err(|error| error.to_string())?;
    make_ext4(&image)?;
    FileSystem::of(image, make_mount_point(space, name))
}

/// After the file systems are cut off from their disks, under load or during a start, everything that was
/// acknowledged is there and nothing else. Later revisions continue from there.
///
/// The WAL has its own file system. On a shared one, ext4's journal would guarantee an ordering that the server
/// has to ensure itself.
#[test]
fn file_systems_that_are_cut_off_keep_what_was_acknowledged() {
    run("power cuts of mounted file systems", |space| {
        let mut disks = [make_file_system(space, "data")?, make_file_system(space, "log")?];
        let (port, log) = (free_port(), disks[1].path.join("log"));
        let server = |data: &FileSystem, life| {
            let mut command = server(&data.path, port, life);
            command.arg("--wal-dir").arg(&log);
            command
        };
        let cut = |disks: &mut [FileSystem; 2], mut server: Server, first: u64| {
            disks[first as usize].cut_power();
            disks[1 - first as usize].cut_power();
            server.kill();
            for disk in disks {
                disk.unmount();
                disk.mount().expect("it can be mounted again");
            }
        };
        let mut history = History::default();
        let mut random = Prng::new(20_260_102);
        let (mut made, mut during_starts, mut start_time) = (0, 0, Duration::from_millis(50));
        for life in cuts(24) {
            made += 1;
            let first = random.below(2);
            if random.chance(1, 3) {
                // Startup writes too, so it is also cut off, possibly several times in a row.
                let early = Server::spawn(&mut server(&disks[0], life), Endpoint::Tcp(port));
                std::thread::sleep(start_time.mul_f64(random.below(1_000) as f64 / 1_000.0));
                cut(&mut disks, early, first);
                during_starts += 1;
                continue;
            }
            let begun = Instant::now();
            let server = Server::start_with(&mut server(&disks[0], life), port);
            start_time = begun.elapsed();
            let shown = history.check(&mut server.connect(), 0, &mut random);
            history.go_on_from(shown.unwrap_or_else(|wrong| panic!("before life {life}: {wrong}")));
            let traffic = Traffic::start(&server.endpoint, plan(life), &mut history, || 0);
            traffic.wait_for(1 + random.below(1_500));
            cut(&mut disks, server, first);
            traffic.stop(&mut history);
        }
        let server = Server::start_with(&mut server(&disks[0], 0), port);
        let shown = history.check(&mut server.connect(), 0, &mut random);
        let shown = shown.unwrap_or_else(|wrong| panic!("after the last life: {wrong}"));
        println!("{made} cuts, {during_starts} of them during a start; revision {}", shown.revision);
        server.stop();
        disks.iter_mut().for_each(FileSystem::unmount);
        Ok(())
    });
}

/// The disk writes of several lives of a server, and the clients' history.
struct Run {
    record: Record,
    history: History,
    /// The moment at which the last server was killed.
    end: u64,
}

/// Creates an ext4 on a recorded disk and checks that it can be mounted.
fn format(space: &Path) -> Result<Medium, String> {
    let disk = Disk::new(space, Medium::default())
        .map_err(|error| format!("a disk of FUSE can't be made: {error}"))?;
    make_ext4(&disk.image())?;
    FileSystem::of(disk.image(), make_mount_point(space, "mounted"))?.unmount();
    Ok(disk.take_away().last().clone())
}

/// Runs servers on the disk in sequence. Each is killed after its count in `changes`. All but the first get
/// `arguments`.
fn record(space: &Path, medium: Medium, changes: &[u64], arguments: &[&str]) -> Run {
    let disk = Disk::new(space, medium).expect("as before");
    let mut files = FileSystem::of(disk.image(), make_mount_point(space, "mounted")).expect("as before");
    let (port, recorder) = (free_port(), disk.recorder());
    let mut history = History::default();
    for (life, changes) in (0..).zip(changes) {
        let arguments = if life == 0 { &[] } else { arguments };
        let mut server = Server::start_with(server(&files.path, port, life).args(arguments), port);
        let recorder = recorder.clone();
        let traffic = Traffic::start(&server.endpoint, plan(life), &mut history, move || recorder.now());
        traffic.wait_for(*changes);
        // The result of every call is known, so that the test can tell exactly what a cut may leave.
        traffic.stop(&mut history);
        server.kill();
    }
    let end = recorder.now();
    files.unmount();
    Run { record: disk.take_away(), history, end }
}

/// The state read after a start, the moment at which it was read, and the start's disk writes.
struct Start {
    shown: Shown,
    at: u64,
    record: Record,
}

/// A failed start, and the disk content that it started from.
struct Failure {
    wrong: String,
    found: Medium,
}

impl Failure {
    fn after(self, what: &str) -> Failure {
        Failure { wrong: format!("{what}: {}", self.wrong), ..self }
    }

    /// Fails the test, and keeps the disk if `ETCHD_TEST_KEEP` is set.
    fn notify(self) -> ! {
        if let Some(path) = std::env::var_os("ETCHD_TEST_KEEP") {
            self.found.save(Path::new(&path)).expect("keeps the disk");
        }
        panic!("{}", self.wrong)
    }
}

/// Starts a server on the disk that a cut at this moment has left.
fn start(
    space: &Path,
    found: Medium,
    history: &History,
    moment: u64,
    random: &mut Prng,
) -> Result<Start, Failure> {
    let started = try_start(space, found.clone(), history, moment, random);
    started.map_err(|wrong| Failure { wrong, found })
}

fn try_start(
    space: &Path,
    medium: Medium,
    history: &History,
    moment: u64,
    random: &mut Prng,
) -> Result<Start, String> {
    let disk = Disk::new(space, medium).expect("as before");
    let mut files = FileSystem::of(disk.image(), make_mount_point(space, "mounted"))?;
    let port = free_port();
    let mut server = Server::spawn(&mut server(&files.path, port, random.below(4)), Endpoint::Tcp(port));
    server.try_ready()?;
    let mut client = Client::connect(&server.endpoint).map_err(|error| error.to_string())?;
    let shown = history.check(&mut client, moment, random);
    let shown = shown.map_err(|wrong| format!("{wrong}\n{}", server.log()))?;
    let at = disk.recorder().now();
    server.kill();
    files.unmount();
    Ok(Start { shown, at, record: disk.take_away() })
}

/// Cuts a run at a moment, and in half of the cases also the start after it. Returns the number of cuts.
fn cut_and_start(space: &Path, run: &Run, moment: u64, random: &mut Prng) -> Result<u64, Failure> {
    let Run { record, history, .. } = run;
    let (medium, unflushed) = record.cut(moment, random);
    let cut = format!("cut at {moment}, {unflushed} writes not flushed");
    let first = start(space, medium, history, moment, random).map_err(|failure| failure.after(&cut))?;
    if random.chance(1, 2) {
        return Ok(1);
    }
    let again = first.record.moment(random);
    let (medium, unflushed) = first.record.cut(again, random);
    let cut = format!("{cut}, cut again at {again}, {unflushed} writes not flushed");
    let second = start(space, medium.clone(), history, moment, random);
    let second = second.map_err(|failure| failure.after(&cut))?;
    let (before, after) = (first.shown.revision, second.shown.revision);
    // Revisions that a client has read must not be lost either.
    if again >= first.at && after < before {
        let wrong = format!("{cut}: revision {before} was read, now it is {after}");
        return Err(Failure { wrong, found: medium });
    }
    Ok(2)
}

/// After a cut at any moment of a recorded run, with any part of the unflushed data, everything that was
/// acknowledged is there.
#[test]
fn a_recorded_disk_keeps_what_was_acknowledged_at_any_moment() {
    run("power cuts of a recorded disk", |space| {
        let run = record(space, format(space)?, &[1_000, 4_000, 1_500, 500], &[]);
        let mut made = 0;
        for number in cuts(40) {
            let mut random = Prng::new(number);
            let moment = run.record.moment(&mut random);
            made +=
                cut_and_start(space, &run, moment, &mut random).unwrap_or_else(|failure| failure.notify());
        }
        println!("{made} cuts of {} changes", run.history.changes.len());
        Ok(())
    });
}

/// If the server does not sync, the cuts reveal it. This shows that both the cuts and the comparison work.
#[test]
fn cuts_find_missing_syncs() {
    run("power cuts of a server without syncs", |space| {
        // The first server syncs, because a WAL that was lost whole is rejected before any comparison.
        let run = record(space, format(space)?, &[10, 200], &["--unsafe-no-fsync"]);
        let found = (0..10).any(|number| {
            let cut = cut_and_start(space, &run, run.end, &mut Prng::new(number));
            cut.is_err_and(|Failure { wrong, .. }| wrong.contains("was seen, now it is"))
        });
        assert!(found, "nothing was lost without syncs");
        Ok(())
    });
}
