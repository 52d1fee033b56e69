//! Measures a put and a get on their way through a shard and the sequencer, without the kernel and the disk.
//! The budgets are for a single request, and `elements/s` counts requests.

use std::hint::black_box;
use std::time::{Duration, Instant};

use criterion::{Criterion, Throughput, criterion_group, criterion_main};
use etchd_bench::in_process::{
    InProcessServer, RepeatingClient, TOGETHER, field, key, put_request, scattered,
};
use etchd_clients::front::resolve_rpc_path;
use etchd_protocol::session::{self, Session, SessionEvent, Transmit};
use etchd_state::api::requests::PutView;
use etchd_state::api::validate::validate_put;
use etchd_stdx::time::Monotonic;

/// Measures decoding a put request (HTTP/2 frames, HPACK, gRPC, protobuf and validation: 0.6 us) and encoding its
/// response (0.2 us). Each receive contains 16 requests.
fn bench_codec(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("codec");
    group.throughput(Throughput::Elements(TOGETHER as u64));
    let message = put_request(&key(7), &[b'v'; 256]);
    for part in ["put request, budget 600 ns each", "put answer, budget 200 ns each"] {
        group.bench_function(part, |bencher| {
            bencher.iter_custom(|rounds| {
                let mut session = Session::new(session::SessionConfig::new(resolve_rpc_path), Monotonic(0));
                let mut transmit = Transmit::new(1 << 20, 64);
                let mut client = RepeatingClient::new("/etcdserverpb.KV/Put");
                session.handle_bytes(Monotonic(0), &client.connection_preface());
                let (mut request, mut response) = (Duration::ZERO, Duration::ZERO);
                for _ in 0..rounds {
                    let bytes = client.requests((0..TOGETHER).map(|_| &message[..]));
                    let mut streams = Vec::with_capacity(TOGETHER);
                    let start = Instant::now();
                    session.handle_bytes(Monotonic(1), &bytes);
                    while let Some(event) = session.poll_event() {
                        let SessionEvent::Call { stream, message, .. } = event else { panic!("{event:?}") };
                        let put = PutView::decode(&message).expect("a PutRequest");
                        validate_put(&put).expect("valid");
                        black_box(put.value.len());
                        streams.push(stream);
                    }
                    request += start.elapsed();
                    assert_eq!(streams.len(), TOGETHER);
                    let start = Instant::now();
                    for stream in streams {
                        session.send_unary(
                            stream,
                            &[10, 20, 8, 1, 16, 2, 24, 3, 32, 4, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
                        );
                    }
                    session.poll_transmit(&mut transmit);
                    black_box(transmit.len());
                    transmit.clear();
                    response += start.elapsed();
                }
                if part.starts_with("put request") { request } else { response }
            });
        });
    }
    group.finish();
}

/// Measures puts and gets from request to response, with 16 requests from each of 64 connections per loop iteration.
/// Excluding the kernel, the budget for a put is 1.7 us (0.6 for the codec, 0.2 for mailboxes, 0.3 for the WAL, 0.4 to
/// apply it, and 0.2 for the response). A get has no budget of its own.
fn bench_end_to_end(criterion: &mut Criterion) {
    const CONNECTIONS: usize = 64;
    let mut group = criterion.benchmark_group("whole");
    group.throughput(Throughput::Elements((CONNECTIONS * TOGETHER) as u64));
    for (name, keys) in [
        ("put one key, budget 1700 ns each", 1),
        ("put existing of 1 M keys, budget 1700 ns each", 1_000_000),
        // A key count of 0 selects gets of a single key.
        ("get", 0),
    ] {
        let mut server = InProcessServer::new();
        let put = "/etcdserverpb.KV/Put";
        let mut filler = RepeatingClient::new(put);
        let connection = server.connect();
        server.receive(connection, &filler.connection_preface());
        let keys_max = u64::max(keys, 1);
        let mut filled = 0;
        while filled < keys_max {
            let mut bytes = Vec::new();
            for _ in 0..1_000.min(keys_max - filled) {
                filler.request(&put_request(&key(scattered(filled, keys_max)), &[b'v'; 256]), &mut bytes);
                filled += 1;
            }
            for chunk in bytes.chunks(16 * 1024) {
                server.receive(connection, chunk);
            }
            server.turn();
        }
        assert_eq!(server.revision(), 1 + filled as i64);
        let path = if keys == 0 { "/etcdserverpb.KV/Range" } else { put };
        let mut clients: Vec<_> =
            (0..CONNECTIONS).map(|_| (server.connect(), RepeatingClient::new(path))).collect();
        for (connection, client) in &clients {
            server.receive(*connection, &client.connection_preface());
        }
        server.turn();
        let mut next = 12_345;
        group.bench_function(name, |bencher| {
            bencher.iter_custom(|rounds| {
                let mut took = Duration::ZERO;
                for _ in 0..rounds {
                    let receives: Vec<_> = clients
                        .iter_mut()
                        .map(|(connection, client)| {
                            let mut bytes = Vec::new();
                            for _ in 0..TOGETHER {
                                next += 1;
                                let key = key(scattered(next % keys_max, keys_max));
                                let message =
                                    if keys == 0 { field(1, &key) } else { put_request(&key, &[b'v'; 256]) };
                                client.request(&message, &mut bytes);
                            }
                            (*connection, bytes)
                        })
                        .collect();
                    let before = server.revision();
                    let start = Instant::now();
                    for (connection, bytes) in &receives {
                        server.receive(*connection, bytes);
                    }
                    let sent = server.turn();
                    took += start.elapsed();
                    assert_eq!(sent, CONNECTIONS);
                    let moved = if keys == 0 { 0 } else { (CONNECTIONS * TOGETHER) as i64 };
                    assert_eq!(server.revision(), before + moved);
                }
                took
            });
        });
    }
    group.finish();
}

criterion_group! {
    name = benches;
    config = Criterion::default().sample_size(20).measurement_time(Duration::from_secs(4));
    targets = bench_codec, bench_end_to_end
}
criterion_main!(benches);
