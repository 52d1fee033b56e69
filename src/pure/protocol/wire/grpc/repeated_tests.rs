//! Tests that cached request headers give the same result as decoding them.

use std::collections::VecDeque;

use super::head::{HeadReader, ResolvedPath, RpcKind};
use crate::wire::h2::connection::{H2Config, H2Connection, H2Event};
use crate::wire::h2::frame::{flag, kind};
use crate::wire::h2::testkit::{block, hello, raw_frame};
use crate::wire::h2::transmit::Transmit;
use crate::wire::hpack::{BlockOutline, FieldSink};
use etchd_stdx::prng::Prng;
use etchd_stdx::time::Monotonic;

const NOW: Monotonic = Monotonic(1_000);
const STATIC_ENTRIES: usize = 61;

/// A server connection, with or without the header cache.
struct Server {
    connection: H2Connection<()>,
    reader: Reader,
}

struct Reader {
    heads: HeadReader,
    /// The number of cache hits, or `None` if the cache is off.
    repeated: Option<usize>,
}

impl FieldSink for Reader {
    const VARYING: &'static [u8] = HeadReader::VARYING;

    fn classify(&self, name: &[u8], value: &[u8]) -> u32 {
        self.heads.classify(name, value)
    }

    fn begin(&mut self) {
        self.heads.begin();
    }

    fn field(&mut self, tag: u32, name: &[u8], value: &[u8]) {
        self.heads.field(tag, name, value);
    }

    fn try_reuse_cached_headers(&mut self, outline: &BlockOutline, varying: Option<&[u8]>) -> bool {
        let Some(repeated) = &mut self.repeated else { return false };
        let is_known = self.heads.try_reuse_cached_headers(outline, varying);
        *repeated += usize::from(is_known);
        is_known
    }

    fn set_cache_key(&mut self, outline: &BlockOutline) {
        self.heads.set_cache_key(outline);
    }
}

impl Server {
    fn new(repeated: Option<usize>) -> Server {
        let resolve = |path: &[u8]| match path {
            [b'/', b'a', b'/', route] => ResolvedPath::Rpc { route: u16::from(*route), kind: RpcKind::Unary },
            _ => ResolvedPath::UnknownService,
        };
        let reader = Reader { heads: HeadReader::new(resolve, true), repeated };
        let mut server = Server { connection: H2Connection::new(H2Config::default(), NOW), reader };
        server.read(&hello(&[]));
        server
    }

    /// Returns a dump of everything that the server parsed and sent.
    fn read(&mut self, mut bytes: &[u8]) -> String {
        let mut reported = String::new();
        while let Some(received) = self.connection.handle_bytes(NOW, &mut bytes, &mut self.reader) {
            if let H2Event::Head { key, .. } = received {
                reported += &match self.reader.heads.take_http() {
                    Some(request) => format!("{request:?}"),
                    None => format!("{:?}", self.reader.heads.finish(NOW)),
                };
                self.connection.send_head(key, &[], true);
            }
        }
        let mut transmit = Transmit::new(1 << 20, 64);
        self.connection.poll_transmit(&mut transmit);
        format!("{reported} {:?}", transmit.slices().collect::<Vec<_>>())
    }
}

/// A client's side of HPACK.
struct Client {
    /// Newest entry first. Evicted entries stay, so that the client can reference them by mistake.
    table: VecDeque<(String, String)>,
    table_bytes_max: usize,
    /// The names of the fields that never enter the table.
    unindexed: &'static [&'static str],
}

impl Client {
    fn encode(&mut self, name: &str, value: &str, is_mistaken: bool) -> Vec<u8> {
        let plain = block(&[(name, value)]);
        if plain.len() == 1 || self.unindexed.contains(&name) {
            return plain;
        }
        let mut bytes = 0;
        let entries = self.table.iter().take_while(|(name, value)| {
            bytes += name.len() + value.len() + 32;
            bytes <= self.table_bytes_max || is_mistaken
        });
        let index = entries.take(120).position(|entry| entry.0 == name && entry.1 == value);
        match index.map(|position| STATIC_ENTRIES + 1 + position) {
            Some(index @ ..127) => return vec![0x80 | index as u8],
            Some(index) => return vec![0xff, (index - 127) as u8],
            None => self.table.push_front((name.to_owned(), value.to_owned())),
        }
        [&[0x40, name.len() as u8], name.as_bytes(), &[value.len() as u8], value.as_bytes()].concat()
    }
}

/// Random request headers. Most are ordinary, and some are invalid in gRPC or HTTP/2.
fn random_head(random: &mut Prng, has_deadlines: bool) -> Vec<(&'static str, String)> {
    let mut rare = |values: &[&str]| {
        let nth = if random.chance(1, 25) { random.below(values.len() as u64) } else { 0 };
        values[nth as usize].to_owned()
    };
    let fields = [
        (":method", rare(&["POST", "GET"])),
        (":scheme", "http".to_owned()),
        (":path", rare(&["/a/1", "/a/2", "/a/3", "/health"])),
        (":authority", "localhost".to_owned()),
        ("content-type", rare(&["application/grpc", "application/grpc+proto", "text/plain"])),
        ("grpc-timeout", rare(&["", "1S", "00000u", "12345x", "1\n345u"])),
        ("grpc-timeout", "?".to_owned()),
        ("grpc-timeout", rare(&["", "2S"])),
        ("grpc-encoding", rare(&["", "gzip"])),
        ("content-length", rare(&["", "0", "5"])),
        ("token", rare(&["of-alice", "of-zoe", ""])),
        ("authorization", rare(&["", "of-alice", "of-alicf"])),
        ("hasleader", rare(&["", "true"])),
        ("traceparent", rare(&["", "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"])),
    ];
    let deadline = match (has_deadlines, random.below(40)) {
        (false, _) => String::new(),
        (true, 0) => "00000u".to_owned(),
        (true, _) => format!("{}u", 10_000 + random.below(90_000)),
    };
    let filled = fields.map(|(name, value)| (name, if value == "?" { deadline.clone() } else { value }));
    filled.into_iter().filter(|(_, value)| !value.is_empty()).collect()
}

#[test]
fn the_same_bytes_mean_another_head_after_the_table_has_changed() {
    let (mut repeating, mut decoding) = (Server::new(Some(0)), Server::new(None));
    let start = block(&[(":method", "POST"), (":scheme", "http")]);
    let end = block(&[(":authority", "localhost"), ("content-type", "application/grpc")]);
    let path = |route| vec![0x44, 4, b'/', b'a', b'/', route];
    let newest = || vec![0x80 | (STATIC_ENTRIES as u8 + 1)];
    let paths = [path(1), newest(), newest(), newest(), path(2), newest(), newest()];
    for (stream, path) in (1..).step_by(2).zip(paths) {
        let frame = raw_frame(kind::HEADERS, flag::END_HEADERS, stream, &[&start[..], &path, &end].concat());
        assert_eq!(repeating.read(&frame), decoding.read(&frame), "stream {stream}");
    }
    assert_eq!(repeating.reader.repeated, Some(3));
    // Trailers are never outlined, but they may change the table, too.
    let late = raw_frame(kind::HEADERS, flag::END_HEADERS, 13, &path(3));
    let next = raw_frame(kind::HEADERS, flag::END_HEADERS, 15, &[start, newest(), end].concat());
    for frame in [late, next] {
        assert_eq!(repeating.read(&frame), decoding.read(&frame));
    }
}

#[test]
fn repeated_heads_mean_what_decoded_ones_do() {
    const REQUESTS: usize = 300;
    for seed in 0..48 {
        let mut random = Prng::new(seed);
        let (has_deadlines, is_small, makes_mistakes) = (seed & 1 > 0, seed & 2 > 0, seed & 4 > 0);
        let unindexed: &[&str] = [&[][..], &[":path", "authorization"], &["grpc-timeout"]][seed as usize % 3];
        let table_bytes_max = if is_small { 600 } else { 4_096 };
        let mut client = Client { table: VecDeque::new(), table_bytes_max, unindexed };
        let (mut repeating, mut decoding) = (Server::new(Some(0)), Server::new(None));
        // This sets the size of the table to 600.
        let mut fields = if is_small { vec![0x3f, 0xb9, 0x04] } else { Vec::new() };
        for stream in (1..).step_by(2).take(REQUESTS) {
            for (name, value) in random_head(&mut random, has_deadlines) {
                fields.extend(client.encode(name, &value, makes_mistakes));
            }
            let frame = raw_frame(kind::HEADERS, flag::END_HEADERS | flag::END_STREAM, stream, &fields);
            assert_eq!(repeating.read(&frame), decoding.read(&frame), "seed {seed}, stream {stream}");
            fields.clear();
        }
        if !is_small && !makes_mistakes {
            let repeated = repeating.reader.repeated;
            assert!(repeated > Some(REQUESTS / 2), "seed {seed}: only {repeated:?} heads were repeated");
        }
    }
}
