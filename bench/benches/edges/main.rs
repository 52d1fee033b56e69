//! Measures the benefit of each kernel fast path: the CPU time of a message, a wakeup and a WAL write, with and
//! without it. The variants alternate for several rounds, and the results are medians and their ratios. A
//! difference below 5 % is noise.
//!
//!     cargo bench -p etchd-bench --bench edges [-- echo | wake | log]
//!     cargo bench -p etchd-bench --bench edges --features foundations -- foundations
//!
//! The log benchmark writes to `BENCH_DIR`, which should be on a disk. By default it uses the directory for
//! temporary files.

#[cfg(feature = "foundations")]
mod foundations;

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use etchd_platform::disk::{DataDirectory, SyncPolicy};
use etchd_platform::io::{Completion, ConnId, SendPieces};
use etchd_platform::net::{ListenAddress, Listener};
use etchd_platform::reactor::epoll::EpollReactor;
use etchd_platform::reactor::host::{FaultInjection, HostIo, HostOptions, IoOperation};
use etchd_platform::reactor::ring::{RingFeatures, RingReactor};

const ROUNDS: usize = 9;
const CONNECTIONS: usize = 32;
const MESSAGES: usize = 40_000;
const WAKES: usize = 20_000;
const WRITES: u64 = 400;
const BLOCK: u64 = 4_096;
const SEGMENT_BYTES: u64 = 16 << 20;

/// This thread's CPU time in nanoseconds.
fn thread_cpu() -> u64 {
    schedstat_cpu_nanos("/proc/thread-self/schedstat")
}

/// The CPU time of all running threads, in nanoseconds.
fn process_cpu() -> u64 {
    let tasks = fs::read_dir("/proc/self/task").expect("this process is there");
    tasks
        .map(|task| schedstat_cpu_nanos(&format!("{}/schedstat", task.expect("a thread").path().display())))
        .sum()
}

/// The CPU time in the thread's `schedstat` file at `path`; 0 if the file cannot be read.
fn schedstat_cpu_nanos(path: &str) -> u64 {
    // The thread may have ended in the meantime.
    let text = fs::read_to_string(path).unwrap_or_default();
    text.split_whitespace().next().map_or(0, |number| number.parse().expect("a number"))
}

/// The result of a variant: CPU time and elapsed time per unit of work, in nanoseconds.
type VariantCost = (f64, f64);

/// Runs all variants in turn for some rounds. Prints the medians, and their ratios to the first variant.
fn compare(title: &str, variants: &[(&str, &dyn Fn() -> VariantCost)]) {
    let mut costs = vec![Vec::new(); variants.len()];
    for _ in 0..ROUNDS {
        for (costs, (_, run)) in costs.iter_mut().zip(variants) {
            costs.push(run());
        }
    }
    let median = |costs: &[VariantCost], part: fn(&VariantCost) -> f64| {
        let mut values: Vec<f64> = costs.iter().map(part).collect();
        values.sort_by(f64::total_cmp);
        values[values.len() / 2]
    };
    println!("{title} ({ROUNDS} rounds)");
    let first = (median(&costs[0], |cost| cost.0), median(&costs[0], |cost| cost.1));
    for ((name, _), costs) in variants.iter().zip(&costs) {
        let (cpu, time) = (median(costs, |cost| cost.0), median(costs, |cost| cost.1));
        println!(
            "  {name:<44} CPU {:>6.2} us, {:>5.2}   time {:>7.2} us, {:>5.2}",
            cpu / 1e3,
            cpu / first.0,
            time / 1e3,
            time / first.1
        );
    }
}

/// Returns a constructor of io_uring reactors that use only `features`.
fn ring_reactor_factory(features: RingFeatures) -> impl Fn(HostOptions) -> RingReactor {
    move |options| RingReactor::with_features(options, features).expect("io_uring works here")
}

fn epoll(options: HostOptions) -> EpollReactor {
    EpollReactor::new(options).expect("epoll works here")
}

// The cost of a message.

/// Echoes everything it receives until all clients have disconnected.
fn echo<I: HostIo>(io: &mut I) {
    let mut queued: BTreeMap<ConnId, (Vec<Bytes>, bool)> = BTreeMap::new();
    let (mut out, mut pieces, mut gone) = (Vec::new(), SendPieces::default(), 0);
    while gone < CONNECTIONS {
        io.wait(None, &mut out);
        for completion in out.drain(..) {
            match completion {
                Completion::Incoming { socket, .. } => {
                    queued.insert(io.adopt(socket), (Vec::new(), false));
                }
                Completion::Received { conn, bytes } => {
                    queued.get_mut(&conn).expect("is open").0.push(Bytes::copy_from_slice(&bytes));
                }
                Completion::Sent { conn } => queued.get_mut(&conn).expect("is open").1 = false,
                Completion::Closed { conn, .. } => {
                    io.close(conn);
                    queued.remove(&conn);
                    gone += 1;
                }
                other => panic!("unexpected {other:?}"),
            }
        }
        for (conn, (bytes, sending)) in &mut queued {
            if !*sending && !bytes.is_empty() {
                bytes.drain(..bytes.len().min(64)).for_each(|bytes| pieces.push(bytes));
                io.send(*conn, &mut pieces);
                *sending = true;
            }
        }
    }
}

/// Measures an echo server's cost per message of `bytes` bytes. Each client sends `depth` messages at a time.
fn echo_cost<I: HostIo>(
    make: impl Fn(HostOptions) -> I + Send + Copy,
    bytes: usize,
    depth: usize,
) -> VariantCost {
    thread::scope(|scope| {
        let (report, address) = mpsc::channel::<SocketAddr>();
        let server = scope.spawn(move || {
            let any = ListenAddress::Tcp("127.0.0.1:0".parse().expect("an address"));
            let listener = Listener::bind(&any).expect("binds");
            let ListenAddress::Tcp(address) = *listener.address() else { panic!("not TCP") };
            let mut io = make(HostOptions::new(vec![listener], None));
            report.send(address).expect("somebody waits");
            let (cpu, start) = (thread_cpu(), Instant::now());
            echo(&mut io);
            let unit = 1.0 / MESSAGES as f64;
            ((thread_cpu() - cpu) as f64 * unit, start.elapsed().as_nanos() as f64 * unit)
        });
        let address = address.recv().expect("it listens");
        let connect = |_| TcpStream::connect(address).expect("connects");
        let mut clients: Vec<TcpStream> = (0..CONNECTIONS).map(connect).collect();
        let (message, mut response) = (vec![7; bytes * depth], vec![0; bytes * depth]);
        for _ in 0..MESSAGES / CONNECTIONS / depth {
            clients.iter_mut().for_each(|client| client.write_all(&message).expect("sends"));
            clients.iter_mut().for_each(|client| client.read_exact(&mut response).expect("receives"));
        }
        drop(clients);
        server.join().expect("serves")
    })
}

/// Compares an echo server's cost on io_uring, with and without deferred task work, and on epoll.
fn compare_echoes() {
    let not_deferred = RingFeatures { deferred_task_work: false, ..RingFeatures::ALL };
    for (bytes, depth) in [(64, 1), (64, 8), (4_096, 8)] {
        compare(
            &format!("echo, {CONNECTIONS} connections, {bytes} B, {depth} at a time"),
            &[
                ("ring: multishot receive, buffer ring", &|| echo_cost(full_ring_reactor, bytes, depth)),
                ("ring without deferred task work", &|| {
                    echo_cost(move |options| ring_reactor_factory(not_deferred)(options), bytes, depth)
                }),
                ("epoll", &|| echo_cost(epoll, bytes, depth)),
            ],
        );
    }
}

/// An io_uring reactor with all features enabled.
fn full_ring_reactor(options: HostOptions) -> RingReactor {
    ring_reactor_factory(RingFeatures::ALL)(options)
}

// The cost of a wake.

/// Measures the cost of one cross-thread wakeup, with two event loops that wake each other in turn.
fn wake_cost<I: HostIo>(make: impl Fn(HostOptions) -> I + Send + Sync + Copy) -> VariantCost {
    let play = |first: bool, report: mpsc::Sender<_>, other: mpsc::Receiver<_>| {
        let mut io = make(HostOptions::new(Vec::new(), None));
        report.send(io.waker()).expect("the other lives");
        let other = other.recv().expect("the other lives");
        let (cpu, start, mut out) = (thread_cpu(), Instant::now(), Vec::new());
        if first {
            io.wake(&other);
        }
        for _ in 0..WAKES {
            while !out.iter().any(|completion| matches!(completion, Completion::Woken)) {
                io.wait(Some(Duration::from_secs(10)), &mut out);
            }
            out.clear();
            io.wake(&other);
        }
        // This submits the last wake.
        io.wait(Some(Duration::ZERO), &mut out);
        ((thread_cpu() - cpu) as f64, start.elapsed().as_nanos() as f64)
    };
    let (to_first, from_second) = mpsc::channel();
    let (to_second, from_first) = mpsc::channel();
    thread::scope(|scope| {
        let second = scope.spawn(move || play(false, to_first, from_first));
        let first = play(true, to_second, from_second);
        let second = second.join().expect("plays");
        let unit = 1.0 / (2 * WAKES) as f64;
        ((first.0 + second.0) * unit, first.1 * unit)
    })
}

/// Compares the cost of a cross-thread wakeup with `MSG_RING` and with an eventfd.
fn compare_wakes() {
    let no_messages = RingFeatures { messages: false, ..RingFeatures::ALL };
    compare(
        "two loops wake each other, for each wake, both threads",
        &[
            ("ring: MSG_RING", &|| wake_cost(full_ring_reactor)),
            ("ring: eventfd", &|| wake_cost(move |options| ring_reactor_factory(no_messages)(options))),
            ("epoll: eventfd", &|| wake_cost(epoll)),
        ],
    );
}

// The cost of a WAL write.

/// How the WAL is written.
#[derive(Clone, Copy)]
struct WalWriteMode<'a> {
    directory: &'a Path,
    /// True for O_DIRECT, false for the page cache.
    direct: bool,
    /// True for RWF_DSYNC, false for an fdatasync after the write.
    flag: bool,
}

/// Measures the cost of a durable one-block WAL write. The CPU time covers all threads.
fn wal_write_cost<I: HostIo + FaultInjection>(
    make: impl Fn(HostOptions) -> I,
    disk: WalWriteMode<'_>,
) -> VariantCost {
    // Each variant has its own file, because pages in the cache slow down direct writes.
    let name = format!("{}-{}", disk.direct, disk.flag);
    let mut data = DataDirectory::create(&disk.directory.join(name), None, SyncPolicy::On).expect("opens");
    if !disk.direct {
        data.simulate_no_direct_io();
    }
    if data.log().segments().expect("lists").is_empty() {
        data.log().create_segment(1, SEGMENT_BYTES).expect("creates");
    }
    let mut io = make(HostOptions::new(Vec::new(), Some(data)));
    // Failing the first write as unsupported makes the backend fall back to fdatasync.
    let mut reject = !disk.flag;
    io.set_fault_hook(Some(Box::new(move |operation, result| {
        let rejected = operation == IoOperation::LogWrite && std::mem::take(&mut reject);
        if rejected { UNSUPPORTED } else { result }
    })));
    let mut out = Vec::new();
    let mut write = |io: &mut I, number: u64| {
        let mut buffer = io.log_buffer(BLOCK as usize);
        buffer.resize_zeroed(BLOCK as usize);
        io.log_write(number, 1, number * BLOCK % SEGMENT_BYTES, buffer);
        while out.is_empty() {
            io.wait(None, &mut out);
        }
        assert!(matches!(out.pop(), Some(Completion::LogWritten { .. })));
    };
    // The first write probes whether the flag is supported.
    write(&mut io, 0);
    let (cpu, start) = (process_cpu(), Instant::now());
    (1..=WRITES).for_each(|number| write(&mut io, number));
    let unit = 1.0 / WRITES as f64;
    ((process_cpu() - cpu) as f64 * unit, start.elapsed().as_nanos() as f64 * unit)
}

/// The negated error EOPNOTSUPP.
const UNSUPPORTED: i32 = -95;

/// Compares the cost of a durable WAL write with and without `O_DIRECT` and `RWF_DSYNC`, on both I/O backends.
fn compare_log_writes() {
    let parent = std::env::var_os("BENCH_DIR").map_or_else(std::env::temp_dir, Into::into);
    let directory = parent.join(format!("etchd-edges-{}", std::process::id()));
    fs::create_dir(&directory).expect("makes a directory");
    let disk = WalWriteMode { directory: &directory, direct: true, flag: true };
    let cached = WalWriteMode { direct: false, ..disk };
    let synced = WalWriteMode { flag: false, ..disk };
    compare(
        "log: durable writes of 4 KiB, one at a time, all threads",
        &[
            ("ring: O_DIRECT + RWF_DSYNC", &|| wal_write_cost(full_ring_reactor, disk)),
            ("ring: page cache + RWF_DSYNC", &|| wal_write_cost(full_ring_reactor, cached)),
            ("ring: O_DIRECT, then fdatasync", &|| wal_write_cost(full_ring_reactor, synced)),
            ("epoll: O_DIRECT + RWF_DSYNC in a thread", &|| wal_write_cost(epoll, disk)),
            ("epoll: page cache + RWF_DSYNC", &|| wal_write_cost(epoll, cached)),
            ("epoll: page cache, then fdatasync", &|| {
                wal_write_cost(epoll, WalWriteMode { flag: false, ..cached })
            }),
        ],
    );
    fs::remove_dir_all(&directory).expect("removes the directory");
}

fn main() {
    let wanted: Vec<String> = std::env::args().skip(1).filter(|name| !name.starts_with('-')).collect();
    let parts: &[(&str, fn())] = &[
        ("echo", compare_echoes),
        ("wake", compare_wakes),
        ("log", compare_log_writes),
        #[cfg(feature = "foundations")]
        ("foundations", foundations::foundations),
    ];
    if let Some(unknown) = wanted.iter().find(|wanted| parts.iter().all(|(name, _)| name != wanted)) {
        eprintln!("`{unknown}` is none of echo, wake, log and, with the feature of that name, foundations");
        std::process::exit(2);
    }
    for (name, run) in parts {
        if wanted.is_empty() || wanted.iter().any(|wanted| wanted == name) {
            run();
        }
    }
}
