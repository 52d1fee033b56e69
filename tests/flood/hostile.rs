//! The harness for all floods: one hostile client, one well-behaved client, and the assertions about both.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use etchd_protocol::wire::grpc::message;
use etchd_protocol::wire::grpc::request;
use etchd_protocol::wire::h2::frame::{self, FrameHead, HEAD_BYTES, PREFACE, flag, kind, setting};
use etchd_state::api::requests::RangeRequest;
use etchd_stdx::limits;

use crate::crash::client::{WAIT_MAX, http_get, path, put, puts};
use crate::crash::server::{Server, on};
use crate::crash::system::{Scratch, free_port};

/// The minimum number of frames that a flood sends.
pub(crate) const FRAMES: u64 = 1_000_000;
/// A flood ends after this number of frames, whatever the other client has done until then.
const FRAMES_MAX: u64 = 2 * FRAMES;
/// The number of puts that the other client makes during a flood.
pub(crate) const PUTS: usize = 1_000;
/// How much the server's resident memory may grow at any moment of a flood: 8 MiB, plus a core's cache of freed
/// blocks. The cache counts twice, because its blocks are scattered and keep the surrounding pages resident.
pub(crate) const GROWTH_BYTES_MAX: u64 = (8 << 20) + 2 * limits::shard::FREE_BYTES_MAX as u64;
/// The number of bytes that are written at once.
const BATCH_BYTES: usize = 64 * 1024;
/// A client that does not read responses reconnects if its write blocks for this long.
const STUCK: Duration = Duration::from_millis(50);
/// The server counts as idle after it has used less than a tenth of a CPU for this long. The threshold is low
/// because on a loaded machine even a busy server gets less than a whole CPU.
const IDLE: Duration = Duration::from_millis(300);
/// If memory has grown by this many times the allowed amount, the test has failed and stops waiting.
const HOPELESS: u64 = 8;
/// The length of the values that are listed, in bytes.
const LISTED_VALUE_BYTES: usize = 100;

/// The frames that are still to be sent to the server, and the counters of the connection.
pub(crate) struct Wire {
    /// The encoded frames.
    pub out: Vec<u8>,
    /// The number of frames so far.
    pub frames: u64,
    /// The id of the next stream on this connection.
    pub stream: u32,
}

impl Wire {
    /// Appends a frame of any type.
    pub(crate) fn raw(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let length = u32::try_from(payload.len()).expect("frames are short");
        self.out.extend_from_slice(&FrameHead { length, kind, flags, stream }.to_bytes());
        self.out.extend_from_slice(payload);
        self.frames += 1;
    }

    /// True before the first stream of the connection.
    pub(crate) fn is_new(&self) -> bool {
        self.stream == 1
    }

    /// The id of a new stream.
    pub(crate) fn open(&mut self) -> u32 {
        let stream = self.stream;
        self.stream += 2;
        stream
    }

    /// Appends the HEADERS frame of a call, and returns its stream.
    pub(crate) fn call(&mut self, path: &str, extra: &[(&str, &str)]) -> u32 {
        let stream = self.open();
        self.raw(kind::HEADERS, flag::END_HEADERS, stream, &head(path, extra));
        stream
    }

    /// Appends a DATA frame with one message.
    pub(crate) fn message(&mut self, stream: u32, message: &[u8], end: bool) {
        self.data(stream, false, message, end);
    }

    /// Appends a DATA frame with one compressed message. The call has to announce the compression.
    pub(crate) fn compressed_message(&mut self, stream: u32, message: &[u8], end: bool) {
        self.data(stream, true, message, end);
    }

    fn data(&mut self, stream: u32, compressed: bool, message: &[u8], end: bool) {
        let mut body = message::prefix(compressed, message.len()).to_vec();
        body.extend_from_slice(message);
        self.raw(kind::DATA, if end { flag::END_STREAM } else { 0 }, stream, &body);
    }

    /// Appends an RST_STREAM frame with the code CANCEL.
    pub(crate) fn reset(&mut self, stream: u32) {
        self.raw(kind::RST_STREAM, 0, stream, &8_u32.to_be_bytes());
    }

    /// Appends a WINDOW_UPDATE frame.
    pub(crate) fn window(&mut self, stream: u32, increment: u32) {
        self.raw(kind::WINDOW_UPDATE, 0, stream, &increment.to_be_bytes());
    }
}

/// The header block of a call.
pub(crate) fn head(path: &str, extra: &[(&str, &str)]) -> Vec<u8> {
    request::block(path, "etchd", extra)
}

/// The limits that an attack has to hit.
pub(crate) enum Breach {
    /// The attack has to increment this counter in `/metrics`.
    Of(&'static str),
    /// The attack stays within all limits.
    Nothing,
    /// The attack may hit any limit, or none.
    Any,
}

/// The description of an attack.
pub(crate) struct Attack {
    /// The settings that each connection announces.
    pub settings: Vec<(u16, u32)>,
    /// Whether the client reads responses.
    pub reads: bool,
    /// The number of frames that the attack sends.
    pub frames: u64,
    /// The number of keys that exist before the attack begins. Their names begin with `listed/`, and each has
    /// a different value of 100 bytes.
    pub keys: usize,
    /// True if the attack targets response memory. Each connection is then kept open until the server has built
    /// all the responses that it is going to, and a new one is opened when the server stops reading requests.
    pub waits: bool,
    /// The limits that the attack hits.
    pub breach: Breach,
    /// How much resident memory may grow, in bytes.
    pub growth_bytes_max: u64,
}

impl Attack {
    /// An attack that reads its responses and exceeds this limit.
    pub(crate) fn beyond(breach: &'static str) -> Attack {
        Attack {
            settings: vec![(setting::INITIAL_WINDOW_SIZE, 1 << 30)],
            reads: true,
            frames: FRAMES,
            keys: 0,
            waits: false,
            breach: Breach::Of(breach),
            growth_bytes_max: GROWTH_BYTES_MAX,
        }
    }

    /// An attack that reads its responses and stays within all limits.
    pub(crate) fn within() -> Attack {
        Attack { breach: Breach::Nothing, ..Attack::beyond("") }
    }

    /// An attack that requests many keys, with two frames per request, and opens no window for the responses. Each
    /// request is expensive, so there are fewer than a million.
    pub(crate) fn untaken(keys: usize, requests: u64) -> Attack {
        Attack {
            settings: vec![(setting::INITIAL_WINDOW_SIZE, 0)],
            frames: 2 * requests,
            keys,
            waits: true,
            breach: Breach::Any,
            ..Attack::within()
        }
    }

    /// An attack that requests many keys and opens the windows, but does not read from the socket.
    pub(crate) fn unread(keys: usize, requests: u64) -> Attack {
        Attack { settings: Attack::within().settings, reads: false, ..Attack::untaken(keys, requests) }
    }
}

/// What the hostile client has sent and received.
#[derive(Debug, Default)]
pub(crate) struct Seen {
    /// The number of connections that it opened.
    pub connections: u64,
    /// The number of frames that it sent.
    pub frames: u64,
    /// The number of frames that it received, by type.
    pub received: BTreeMap<u8, u64>,
}

/// A server that is ready to be attacked.
pub(crate) struct Target {
    /// The server process.
    pub server: Server,
    /// The port on which the server listens.
    pub port: u16,
    baseline: u64,
    scratch: Scratch,
}

impl Target {
    /// Starts a server and warms it up with some calls, so that its baseline memory is resident.
    pub(crate) fn start(name: &str) -> Target {
        Target::start_with_keys(name, 0)
    }

    /// Starts a server with this number of keys that attacks can list.
    pub(crate) fn start_with_keys(name: &str, keys: usize) -> Target {
        let (scratch, port) = (Scratch::new(name), free_port());
        let data = scratch.0.join("data");
        // Syncs don't matter to floods but would take most of the time. There is one shard because limits are per
        // shard.
        let arguments = ["--unsafe-no-fsync", "--shards", "1"];
        let server = Server::start_with(on(&data, port).args(arguments), port);
        serve(&server, 200);
        touch_receive_buffers(&server);
        put_listed(&server, keys);
        http_get(port, "/metrics");
        let baseline = server.resident_bytes();
        Target { server, port, baseline, scratch }
    }

    /// The peak growth of the server's memory since the start of the test, in bytes.
    pub(crate) fn growth_bytes(&self) -> u64 {
        self.server.resident_bytes_peak().saturating_sub(self.baseline)
    }

    /// The current growth of the server's memory since the start of the test, in bytes.
    pub(crate) fn growth_bytes_now(&self) -> u64 {
        self.server.resident_bytes().saturating_sub(self.baseline)
    }

    /// How often a limit was hit, from the metrics.
    pub(crate) fn breaches(&self, bound: &str) -> u64 {
        let line = format!("etchd_client_bounds_reached_total{{bound=\"{bound}\"}} ");
        let text = http_get(self.port, "/metrics");
        let value = text.lines().find_map(|l| l.strip_prefix(&line));
        value.unwrap_or_else(|| panic!("no {line}in\n{text}")).parse().expect("a number")
    }

    /// Waits until the server has little to do, or until its memory has grown far beyond the allowed amount.
    /// The wait has a time limit.
    fn wait_idle(&self, growth_bytes_max: u64) {
        let begun = Instant::now();
        let mut before = self.processor_seconds();
        while begun.elapsed() < WAIT_MAX && self.growth_bytes() < HOPELESS * growth_bytes_max {
            std::thread::sleep(IDLE);
            let now = self.processor_seconds();
            if now - before < IDLE.as_secs_f64() / 10.0 {
                return;
            }
            before = now;
        }
    }

    fn processor_seconds(&self) -> f64 {
        let text = http_get(self.port, "/metrics");
        let value = text.lines().find_map(|line| line.strip_prefix("process_cpu_seconds_total "));
        value.expect("the process is measured").parse().expect("a number")
    }

    /// All limits that were hit, for error messages.
    pub(crate) fn breaches_all(&self) -> Vec<String> {
        let text = http_get(self.port, "/metrics");
        let lines = text.lines().filter_map(|line| line.strip_prefix("etchd_client_bounds_reached_total"));
        lines.filter(|line| !line.ends_with(" 0")).map(str::to_owned).collect()
    }

    /// Stops the server in the ordinary way, which shows that it still works.
    pub(crate) fn stop(self) {
        self.server.stop();
        drop(self.scratch);
    }
}

/// Makes puts one after the other on a new connection. All of them have to succeed.
pub(crate) fn serve(server: &Server, puts: usize) {
    let mut client = server.connect();
    for number in 0..puts {
        let key = format!("served/{}", number % 100);
        client.unary(path::PUT, &put(key.as_bytes(), b"value")).expect("the server serves others meanwhile");
    }
}

/// Sends several times as much data as the shard's receive buffers hold. Their memory becomes resident only
/// when they are used, and belongs to no client.
fn touch_receive_buffers(server: &Server) {
    let mut client = server.connect();
    let long = RangeRequest { key: vec![b'k'; 100_000].into(), ..RangeRequest::default() };
    let bytes = 4 * usize::from(limits::shard::RECEIVE_BUFFERS) * limits::shard::RECEIVE_BUFFER_BYTES;
    for _ in 0..bytes / long.key.len() {
        client.unary(path::RANGE, &long).expect("a quiet server answers");
    }
}

/// Puts the keys that attacks list.
fn put_listed(server: &Server, keys: usize) {
    let mut client = server.connect();
    let listed = |number: usize| {
        let key = format!("listed/{number:06}");
        put(key.as_bytes(), format!("{number:0LISTED_VALUE_BYTES$}").as_bytes())
    };
    for first in (0..keys).step_by(100) {
        let txn = puts((first..keys.min(first + 100)).map(listed));
        client.unary(path::TXN, &txn).expect("a quiet server takes puts");
    }
}

/// Runs the attack until its frames are sent and the other client has been served, whichever comes later.
/// `fill` appends some frames. It is called repeatedly, and `Wire::is_new` is true at the first call on each
/// connection.
pub(crate) fn flood(name: &str, attack: &Attack, fill: impl FnMut(&mut Wire) + Send) -> Seen {
    let target = Target::start_with_keys(name, attack.keys);
    let before = if let Breach::Of(bound) = attack.breach { target.breaches(bound) } else { 0 };
    let served = AtomicBool::new(false);
    let begun = Instant::now();
    let seen = std::thread::scope(|scope| {
        let hostile = scope.spawn(|| run(&target, attack, &served, fill));
        serve(&target.server, PUTS);
        served.store(true, Ordering::Relaxed);
        let put = begun.elapsed();
        let seen = hostile.join().expect("the hostile client ends");
        println!("{name}: puts {put:.1?}, flood {:.1?}", begun.elapsed());
        seen
    });
    let (grown, kept) = (target.growth_bytes(), target.growth_bytes_now());
    let breaches = target.breaches_all();
    println!("{name}: grew {} KiB, keeps {} KiB, {breaches:?}, {seen:?}", grown >> 10, kept >> 10);
    assert!(seen.frames >= attack.frames, "{seen:?}");
    match attack.breach {
        Breach::Of(bound) => {
            assert!(target.breaches(bound) > before, "{name} did not reach {bound}: {breaches:?}, {seen:?}");
        }
        Breach::Nothing => assert!(breaches.is_empty(), "{name} went beyond {breaches:?}, {seen:?}"),
        Breach::Any => {}
    }
    let (grown, max) = (grown >> 10, attack.growth_bytes_max >> 10);
    assert!(grown <= max, "{name}: memory grew by {grown} KiB of {max}, {seen:?}");
    serve(&target.server, 10);
    target.stop();
    seen
}

fn run(target: &Target, attack: &Attack, served: &AtomicBool, mut fill: impl FnMut(&mut Wire)) -> Seen {
    let mut seen = Seen::default();
    let mut wire = Wire { out: Vec::new(), frames: 0, stream: 1 };
    while goes_on(wire.frames, attack, served) {
        seen.connections += 1;
        let socket = TcpStream::connect(("127.0.0.1", target.port)).expect("the server takes connections");
        let timeout = if attack.reads && !attack.waits { WAIT_MAX } else { STUCK };
        socket.set_write_timeout(Some(timeout)).expect("sockets have timeouts");
        let reader = attack.reads.then(|| read(socket.try_clone().expect("descriptors are left")));
        wire.stream = 1;
        wire.out.clear();
        wire.out.extend_from_slice(PREFACE);
        frame::write_settings(&mut wire.out, &attack.settings);
        frame::write_settings_ack(&mut wire.out);
        if attack.reads || attack.waits {
            // Enough window for all the responses that a million frames can request.
            frame::write_window_update(&mut wire.out, 0, 1 << 30);
        }
        if let Err(error) = attack_once(&socket, attack, served, &mut wire, &mut fill) {
            let may_stop = attack.waits || !attack.reads;
            assert!(is_end(&error) || may_stop && is_stuck(&error), "writing: {error}");
        }
        if attack.waits {
            target.wait_idle(attack.growth_bytes_max);
        }
        // The connection may already be closed.
        drop(socket.shutdown(Shutdown::Both));
        for (kind, count) in reader.map(|r| r.join().expect("the reader ends")).into_iter().flatten() {
            *seen.received.entry(kind).or_default() += count;
        }
    }
    seen.frames = wire.frames;
    seen
}

/// True if frames are left to send, or if the other client is not served yet, because both have to run at the
/// same time. An attack with `waits` lasts long enough by itself.
fn goes_on(frames: u64, attack: &Attack, served: &AtomicBool) -> bool {
    frames < attack.frames || !attack.waits && frames < FRAMES_MAX && !served.load(Ordering::Relaxed)
}

/// Uses one connection until the server ends it or the attack is complete.
fn attack_once(
    mut socket: &TcpStream,
    attack: &Attack,
    served: &AtomicBool,
    wire: &mut Wire,
    fill: &mut impl FnMut(&mut Wire),
) -> io::Result<()> {
    while goes_on(wire.frames, attack, served) {
        // The protocol has no stream ids above 2^31.
        if wire.stream > 0x3fff_ffff {
            return Ok(());
        }
        while wire.out.len() < BATCH_BYTES && goes_on(wire.frames, attack, served) {
            fill(wire);
        }
        socket.write_all(&wire.out)?;
        wire.out.clear();
    }
    Ok(())
}

fn is_end(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
}

fn is_stuck(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}

/// Reads until the end of the connection, and counts the frames by type.
fn read(mut socket: TcpStream) -> JoinHandle<BTreeMap<u8, u64>> {
    std::thread::spawn(move || {
        let mut counts = BTreeMap::new();
        let mut input: Vec<u8> = Vec::new();
        let mut buffer = vec![0; 256 * 1024];
        while let Ok(count @ 1..) = socket.read(&mut buffer) {
            input.extend_from_slice(&buffer[..count]);
            let mut rest = input.as_slice();
            while let Some(head) = rest.first_chunk::<HEAD_BYTES>() {
                let head = FrameHead::parse(head);
                let Some(after) = rest.get(HEAD_BYTES + head.length as usize..) else { break };
                *counts.entry(head.kind).or_default() += 1;
                rest = after;
            }
            let left = rest.len();
            input.drain(..input.len() - left);
        }
        counts
    })
}
