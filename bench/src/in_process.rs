//! Shared code of the microbenchmarks: encoded client requests, a server without sockets or disk, and filled
//! stores.
//!
//! Owns: [`RepeatingClient`] (the bytes of HTTP/2 requests), [`InProcessServer`] (a shard and the sequencer on one
//! thread).
//! Takes: bytes. Gives: bytes. Always true: a WAL write completes immediately, so that only our own work is
//! measured.
//! Not here: measuring.

use std::time::Duration;

use bytes::Bytes;
use etchd_clients::front::{self, ClientFrontend, ConnectionAction, RemotePeer};
use etchd_consensus::cluster::Member;
use etchd_consensus::raft::{self, MemberId};
use etchd_consensus::wal::{
    BatchBuffer, RecoveryOutcome, RecoveryStart, WalConfig, WalIdentity, WalRecovery, WalWriter, WriteBatch,
};
use etchd_member::recovery::bootstrap_raft;
use etchd_protocol::session::Transmit;
use etchd_sequencer::node::{self, NodeEffect, SequencerNode, View};
use etchd_state::api::log_payload::RequestIds;
use etchd_state::checkpoint::RestoredState;
use etchd_stdx::append::PageSource;
use etchd_stdx::limits;
use etchd_stdx::prng::Prng;
use etchd_stdx::slab::{Slab, SlabKey};
use etchd_stdx::time::Monotonic;
use etchd_store::mvcc::Store;

/// Requests per connection that arrive in one receive, as with 16 streams.
pub const TOGETHER: usize = 16;

/// A Kubernetes-style key.
pub fn key(number: u64) -> Vec<u8> {
    format!("/registry/pods/default/pod-{number:08}").into_bytes()
}

/// A length-delimited protobuf field.
pub fn field(number: u8, content: &[u8]) -> Vec<u8> {
    let mut bytes = vec![number << 3 | 2];
    let mut length = content.len();
    while length >= 128 {
        bytes.push(length as u8 | 128);
        length >>= 7;
    }
    bytes.push(length as u8);
    bytes.extend_from_slice(content);
    bytes
}

/// A PutRequest.
pub fn put_request(key: &[u8], value: &[u8]) -> Vec<u8> {
    [field(1, key), field(2, value)].concat()
}

/// A client that repeats one method, as h2load does: after the first request all fields are in the HPACK
/// table.
pub struct RepeatingClient {
    path: &'static str,
    stream: u32,
}

impl RepeatingClient {
    /// A client that calls one method, such as `/etcdserverpb.KV/Put`.
    pub fn new(path: &'static str) -> RepeatingClient {
        RepeatingClient { path, stream: 1 }
    }

    /// The bytes that open an HTTP/2 connection: the preface, SETTINGS, a SETTINGS ACK and a WINDOW_UPDATE.
    pub fn connection_preface(&self) -> Vec<u8> {
        let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        bytes.extend_from_slice(&frame(4, 0, 0, &[]));
        // Acknowledge the server's SETTINGS.
        bytes.extend_from_slice(&frame(4, 1, 0, &[]));
        // Open the connection window wide enough for all responses.
        bytes.extend_from_slice(&frame(8, 0, 0, &(1_u32 << 30).to_be_bytes()));
        bytes
    }

    /// Appends a request with one message.
    pub fn request(&mut self, message: &[u8], out: &mut Vec<u8>) {
        let stream = self.stream;
        self.stream += 2;
        // HEADERS (type 1) with END_HEADERS. After the first request, every field is an HPACK index.
        match stream {
            1 => put_frame(out, 1, 4, stream, &[&self.first_header_block()]),
            _ => put_frame(out, 1, 4, stream, &[&[0x83, 0x86, 0xc2, 0xc1, 0xc0, 0xbf, 0xbe]]),
        }
        // DATA (type 0) with END_STREAM.
        put_frame(out, 0, 1, stream, &[&message_head(message), message]);
    }

    /// Encodes one request per message into a single buffer.
    pub fn requests<'a>(&mut self, messages: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
        let mut out = Vec::new();
        messages.for_each(|message| self.request(message, &mut out));
        out
    }

    /// The first header block. Its literals enter the HPACK dynamic table, the newest at index 62.
    fn first_header_block(&self) -> Vec<u8> {
        let literal = |head: &[u8], value: &str| [head, &[value.len() as u8], value.as_bytes()].concat();
        [
            vec![0x83, 0x86],
            literal(&[0x44], self.path),
            literal(&[0x41], "127.0.0.1:2379"),
            literal(&[0x5f], "application/grpc"),
            literal(&[0x40, 2, b't', b'e'], "trailers"),
            literal(&[0x7a], "h2load nghttp2/1.59.0"),
        ]
        .concat()
    }
}

/// The gRPC prefix of an uncompressed message.
fn message_head(message: &[u8]) -> [u8; 5] {
    let [a, b, c, d] = (message.len() as u32).to_be_bytes();
    [0, a, b, c, d]
}

/// An HTTP/2 frame.
pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_frame(&mut bytes, kind, flags, stream, &[payload]);
    bytes
}

/// Appends a frame whose payload is in parts.
fn put_frame(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, parts: &[&[u8]]) {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    out.extend_from_slice(&(length as u32).to_be_bytes()[1..]);
    out.extend_from_slice(&[kind, flags]);
    out.extend_from_slice(&stream.to_be_bytes());
    parts.iter().for_each(|part| out.extend_from_slice(part));
}

/// A writer for the empty WAL of a new member.
pub fn empty_wal_writer() -> WalWriter {
    let config = WalConfig::standard();
    let recovery = WalRecovery::new(config, RecoveryStart::WHOLE, Vec::new()).expect("an empty directory");
    let Ok(RecoveryOutcome::NoLog(none)) = recovery.finish(None) else { unreachable!("nothing is there") };
    let (_, resume) = none.create(&config, 1, WalIdentity { cluster_id: 2, member_id: 1 });
    WalWriter::resume(config, resume)
}

/// A buffer in which WAL batches are built.
#[derive(Default)]
pub struct BatchMemory(Vec<u8>);

impl BatchBuffer for BatchMemory {
    /// Resets the buffer to `bytes` zeros and returns it, for the WAL writer to build a batch in.
    fn lend(&mut self, bytes: usize) -> &mut [u8] {
        self.0.clear();
        self.0.resize(bytes, 0);
        &mut self.0
    }
}

/// One core of a server without sockets and disk.
pub struct InProcessServer {
    front: ClientFrontend,
    node: SequencerNode,
    view: View,
    connections: Slab<()>,
    transmit: Transmit,
    memory: BatchMemory,
    now: Monotonic,
}

impl Default for InProcessServer {
    fn default() -> InProcessServer {
        InProcessServer::new()
    }
}

impl InProcessServer {
    /// Creates a single-member server, and runs it until it leads and is ready for requests.
    pub fn new() -> InProcessServer {
        let urls = vec!["http://127.0.0.1:2379".to_owned()];
        let member = Member {
            id: 1,
            name: "m".into(),
            peer_urls: urls.clone(),
            client_urls: Vec::new(),
            is_learner: false,
        };
        let raft_config =
            raft::RaftConfig { forces_sole_vote: true, ..raft::RaftConfig::standard(MemberId(1), 1) };
        let raft = bootstrap_raft(raft_config, &[member]);
        let node_config = node::NodeConfig {
            name: "m".into(),
            client_urls: urls,
            can_be_joined: false,
            checkpoint_log_bytes: u64::MAX,
            reserve_bytes: 0,
            ..node::NodeConfig::standard(1)
        };
        let restored = RestoredState::empty(1, PageSource::HEAP, &[]);
        let mut node =
            SequencerNode::new(node_config, raft, empty_wal_writer(), RequestIds::new(1, 0), restored);
        let ids = RequestIds::new(2, 0);
        let front = ClientFrontend::new(front::FrontConfig::standard(2, 1, ids, &mut Prng::new(1)));
        let view = node.view();
        let mut server = InProcessServer {
            front,
            node,
            view,
            connections: Slab::default(),
            transmit: Transmit::new(limits::shard::SEND_BYTES_MAX, limits::shard::SEND_PIECES_MAX),
            memory: BatchMemory::default(),
            now: Monotonic(0),
        };
        for _ in 0..100 {
            server.turn();
        }
        assert!(server.node.status().is_ready(), "a sole member is ready after some turns");
        server
    }

    /// Opens a simulated client connection and returns its key.
    pub fn connect(&mut self) -> SlabKey {
        let key = self.connections.insert(());
        self.front.handle_accepted(key, 0, RemotePeer::default(), self.now);
        key
    }

    /// Feeds a client's bytes to the server.
    pub fn receive(&mut self, connection: SlabKey, bytes: &[u8]) {
        self.front.handle_bytes(connection, bytes, &self.view, self.now);
    }

    /// Runs one event loop iteration: proposes, writes the WAL, applies, publishes and responds. Returns the number of
    /// socket sends.
    pub fn turn(&mut self) -> usize {
        self.now = self.now + Duration::from_micros(100);
        while let Some(request) = self.front.poll_request() {
            self.node.handle_sequencer_request(request, self.now);
        }
        // Propose and write, then apply as the next turn would.
        let mut more = true;
        while more {
            more = self.node.turn(self.now);
            self.perform_effects();
            while let Some(write) = self.next_wal_write() {
                self.node.handle_log_written(write.token, write.bytes, self.now);
                more = true;
            }
        }
        self.front.turn(&self.view, self.now);
        self.front.read(&self.view);
        let mut sent = 0;
        let mut budget = limits::shard::SEND_BYTES_PER_TURN;
        while let Some(outgoing) = self.front.poll_outgoing(&mut self.transmit, &mut budget) {
            if let ConnectionAction::Send(connection) = outgoing {
                let (copied, parts) = self.transmit.take();
                drop((parts, std::hint::black_box(copied)));
                sent += 1;
                self.front.handle_sent(connection, &self.view, self.now);
            }
        }
        sent
    }

    /// The next WAL write, skipping any wait for more entries.
    fn next_wal_write(&mut self) -> Option<WriteBatch> {
        let later = self.now + Duration::from_millis(2);
        let write = self.node.poll_log_write(&mut self.memory, self.now);
        write.or_else(|| self.node.poll_log_write(&mut self.memory, later))
    }

    /// Performs the node's effects. File operations succeed without any I/O.
    fn perform_effects(&mut self) {
        while let Some(effect) = self.node.poll_effect() {
            match effect {
                NodeEffect::File(token, _) => self.node.handle_file_done(token, Ok(()), self.now),
                NodeEffect::Fetch(fetch) => fetch.carry_out(),
                NodeEffect::Report(_) => {}
                NodeEffect::Publish(view) => self.view = *view,
                NodeEffect::Retire(_) | NodeEffect::RetireLease(_) => {}
                NodeEffect::Replies(replies) => {
                    self.front.handle_replies(replies.into_iter().map(|reply| (reply, &self.view)));
                }
                NodeEffect::Send(_)
                | NodeEffect::SendSnapshot(_)
                | NodeEffect::AcceptSnapshot(_)
                | NodeEffect::InstallSnapshot { .. }
                | NodeEffect::Free(_)
                | NodeEffect::Query { .. }
                | NodeEffect::WithdrawQueries
                | NodeEffect::Response(..) => unreachable!("it is alone"),
            }
        }
    }

    /// The store's revision as clients see it.
    pub fn revision(&self) -> i64 {
        self.view.kv.revision()
    }
}

/// A store of `keys` keys with 256-byte values, inserted in scattered order.
pub fn filled_store(keys: u64) -> Store {
    let mut store = Store::new(1);
    for number in 0..keys {
        store.put(&key(scattered(number, keys)), &[b'v'; 256], 0);
        store.end_txn();
    }
    store
}

/// Maps `number` through a permutation of `0..count` that puts consecutive numbers far apart.
pub fn scattered(number: u64, count: u64) -> u64 {
    // A prime, so it is coprime to any round count.
    number.wrapping_mul(7_368_787) % count
}

/// A typical 256-byte value.
pub fn value() -> Bytes {
    Bytes::from_static(&[b'v'; 256])
}
