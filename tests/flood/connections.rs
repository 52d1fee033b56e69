//! Hostile clients that open connections and send little or nothing on them.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use etchd_protocol::wire::h2::frame::{self, PREFACE, kind};

use super::hostile::{GROWTH_BYTES_MAX, Target, serve};
use crate::crash::client::WAIT_MAX;

fn connect(port: u16) -> TcpStream {
    let socket = TcpStream::connect(("127.0.0.1", port)).expect("the server takes connections");
    socket.set_read_timeout(Some(WAIT_MAX)).expect("sockets have timeouts");
    socket
}

/// `wanted`, capped at the connections that the descriptor limit allows while two other such tests run.
fn affordable(wanted: u64) -> u64 {
    let limits = std::fs::read_to_string("/proc/self/limits").expect("the process is there");
    let line = limits.lines().find(|line| line.starts_with("Max open files")).expect("files have a limit");
    // The numbers are the hard limit, to which the server raises its own limit, and the soft limit of this
    // process.
    let numbers: Vec<u64> = line.split_whitespace().filter_map(|word| word.parse().ok()).collect();
    wanted.min((numbers.iter().min().copied().unwrap_or(u64::MAX) - 500) / 3)
}

/// Reads until the server ends the connection.
fn wait_end(socket: &mut TcpStream) {
    let mut buffer = [0; 4_096];
    loop {
        match socket.read(&mut buffer) {
            Ok(0) => return,
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return,
            Err(error) => panic!("the server does not end the connection: {error}"),
        }
    }
}

/// Connections that never send anything. They all stay open, cost little, and are served once they send a request.
#[test]
fn silent_connections() {
    let count = affordable(10_000);
    let target = Target::start("silent");
    let mut silent: Vec<TcpStream> = (0..count).map(|_| connect(target.port)).collect();
    serve(&target.server, 1_000);
    let grown = target.growth_bytes() >> 10;
    println!("silent: grew {grown} KiB with {count}");
    assert!(grown <= 4 * count + 8_192, "silent connections take {grown} KiB");
    silent[0].write_all(b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n").expect("it reads");
    silent[0].read_exact(&mut [0; 12]).expect("it answers");
    assert_eq!(target.breaches_all(), Vec::<String>::new());
    drop(silent);
    target.stop();
}

/// Connections that send one byte. Some of them stay until the handshake times out, and the others are closed
/// when new connections arrive. None of them disturbs other clients.
#[test]
fn connections_that_only_begin() {
    let count = affordable(3_000);
    let target = Target::start("begun");
    let mut begun: Vec<TcpStream> = (0..count).map(|_| connect(target.port)).collect();
    begun.iter_mut().for_each(|socket| socket.write_all(&PREFACE[..1]).expect("it reads"));
    // After its first second, a handshake may be closed if there are too many. A new connection triggers that
    // check, and each metrics request opens one.
    while count > 1_100 && target.breaches("handshakes") == 0 {
        assert_eq!(
            target.breaches("handshake"),
            0,
            "they wait for the end of their time though they are too many"
        );
    }
    serve(&target.server, 1_000);
    begun.iter_mut().for_each(wait_end);
    let (grown, closed) = (target.growth_bytes() >> 10, target.breaches("handshakes"));
    println!("begun: grew {grown} KiB, {closed} closed early, of {count}");
    let late = target.breaches("handshake");
    assert_eq!(closed + late, count, "each is closed for a reason");
    assert!(grown <= 4 * count + 8_192, "these connections take {grown} KiB");
    target.stop();
}

/// A handshake that stalls at any stage times out. So do incomplete HTTP/1 headers and an incomplete frame.
#[test]
fn handshakes_that_stop_half_way() {
    let target = Target::start("half-way");
    let mut hello = PREFACE.to_vec();
    frame::write_settings(&mut hello, &[]);
    let mut whole = hello.clone();
    frame::write_settings_ack(&mut whole);
    let half_frame = [&whole[..], &[0, 0x10, 0, kind::HEADERS, 0, 0, 0, 0, 1, 0x83]].concat();
    let half_block = [&whole[..], &[0, 0, 1, kind::HEADERS, 0, 0, 0, 0, 1, 0x83]].concat();
    let stages: [(&[u8], &str); 6] = [
        (&PREFACE[..10], "handshake"),
        (PREFACE, "handshake"),
        (&hello, "handshake"),
        (b"GET /health HTTP/1.1\r\nHost", "handshake"),
        (&half_frame, "slow_frame"),
        (&half_block, "slow_frame"),
    ];
    let mut sockets: Vec<TcpStream> = stages.iter().map(|_| connect(target.port)).collect();
    for (socket, (bytes, _)) in sockets.iter_mut().zip(stages) {
        socket.write_all(bytes).expect("it reads");
    }
    sockets.iter_mut().for_each(wait_end);
    for bound in ["handshake", "slow_frame"] {
        let expected = stages.iter().filter(|(_, stage)| *stage == bound).count() as u64;
        assert_eq!(target.breaches(bound), expected, "{bound}: {:?}", target.breaches_all());
    }
    target.stop();
}

/// Pipelined HTTP/1 requests on one connection.
#[test]
fn pipelined_requests() {
    const REQUESTS: usize = 100_000;
    let target = Target::start("pipelined");
    let mut socket = connect(target.port);
    let mut reader = socket.try_clone().expect("descriptors are left");
    let requests = b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n".repeat(1_000);
    let responses = std::thread::scope(|scope| {
        let reading = scope.spawn(move || {
            let (mut responses, mut buffer, mut last) = (0, vec![0; 64 * 1024], Vec::new());
            while responses < REQUESTS {
                let count = reader.read(&mut buffer).expect("it answers");
                assert!(count > 0, "after {responses} answers");
                last.extend_from_slice(&buffer[..count]);
                responses += last.windows(9).filter(|window| window == b"HTTP/1.1 ").count();
                let kept = last.len().min(8);
                last.drain(..last.len() - kept);
            }
            responses
        });
        for _ in 0..REQUESTS / 1_000 {
            socket.write_all(&requests).expect("it reads");
        }
        serve(&target.server, 1_000);
        reading.join().expect("the reader ends")
    });
    assert_eq!(responses, REQUESTS);
    let grown = target.growth_bytes();
    println!("pipelined: grew {} KiB", grown >> 10);
    assert!(grown <= GROWTH_BYTES_MAX, "it grew by {grown} bytes");
    target.stop();
}

/// Idle connections that have finished their handshake.
#[test]
fn idle_connections() {
    let count = affordable(5_000);
    let target = Target::start("idle");
    let mut hello = PREFACE.to_vec();
    frame::write_settings(&mut hello, &[]);
    frame::write_settings_ack(&mut hello);
    let idle: Vec<TcpStream> = (0..count)
        .map(|_| {
            let mut socket = connect(target.port);
            socket.write_all(&hello).expect("it reads");
            // When the server's SETTINGS arrive, the server has accepted the connection.
            socket.read_exact(&mut [0; 9]).expect("it answers");
            socket
        })
        .collect();
    serve(&target.server, 1_000);
    let each = target.growth_bytes() / count;
    println!("idle: {each} bytes for a connection");
    assert!(each <= 4_096, "an idle connection takes {each} bytes");
    drop(idle);
    target.stop();
}
