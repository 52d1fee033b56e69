//! A server with a known response time, which the tool uses to check itself. It stores keys as etcd does, and can
//! inject a bug.
//!
//! The caller supplies the time, so that a test knows every latency exactly. [`listen`] serves a stub over
//! sockets.

mod sockets;

use std::collections::{BTreeMap, VecDeque};

use etchd_protocol::session::{Code, RpcKind, Session, SessionConfig, SessionEvent, StreamId, Transmit};
use etchd_protocol::wire::grpc::head::ResolvedPath;
use etchd_protocol::wire::protobuf::{FieldValue, put_bytes_field, put_int_field, put_uint_field};
use etchd_stdx::time::Monotonic;

use crate::checks::FinalKeyState;
use crate::load::Nanos;
use crate::load::keys::key_number;
use crate::load::kinds::{for_each_field, int_field};
use crate::load::order::KeyVersions;

pub use sockets::{StubListener, listen, listen_secure};

/// An injected bug. Numbers count from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StubBug {
    /// The event with this number, counted across all watchers, is never sent.
    Dropped(u64),
    /// This event is sent twice.
    Repeated(u64),
    /// This event is sent after the next one.
    Late(u64),
    /// The put with this number is acknowledged, but not applied.
    Lost(u64),
    /// This put stores a corrupt value.
    Altered(u64),
    /// From this put on, single-key reads return the previous version.
    Stale(u64),
    /// Locks are not exclusive: every client acquires one immediately.
    Shared,
}

struct StubEntry {
    created: i64,
    modified: i64,
    version: i64,
    value: Vec<u8>,
    /// The revision and value of the previous put.
    before: (i64, Vec<u8>),
}

/// A request whose response is delayed until `at`.
struct DelayedRequest {
    at: Nanos,
    link: usize,
    stream: StreamId,
    route: u16,
    message: Vec<u8>,
}

struct StubWatcher {
    link: usize,
    stream: StreamId,
    first: Vec<u8>,
    end: Vec<u8>,
}

/// The server.
pub struct StubServer {
    delay: Nanos,
    /// The periods in which it sends no responses.
    pauses: Vec<(Nanos, Nanos)>,
    wrong: Option<StubBug>,
    sessions: Vec<Session>,
    waiting: VecDeque<DelayedRequest>,
    keys: BTreeMap<Vec<u8>, StubEntry>,
    revision: i64,
    puts: u64,
    leases: i64,
    streams_max: u32,
    /// For each lock, by name: the client that holds it, and the clients that wait.
    locks: BTreeMap<Vec<u8>, VecDeque<(usize, StreamId)>>,
    watchers: Vec<StubWatcher>,
    events: u64,
    late: Option<Vec<u8>>,
}

const PUT: u16 = 1;
const RANGE: u16 = 2;
const TXN: u16 = 3;
const WATCH: u16 = 4;
const STATUS: u16 = 5;
const RANGE_STREAM: u16 = 6;
const GRANT: u16 = 7;
const KEEP_ALIVE: u16 = 8;
const LOCK: u16 = 9;
const UNLOCK: u16 = 10;
const AUTHENTICATE: u16 = 11;

/// Maps a gRPC path to the stub's route number and the RPC's streaming kind.
fn resolve(path: &[u8]) -> ResolvedPath {
    let rpc = |route, kind| ResolvedPath::Rpc { route, kind };
    match path {
        b"/etcdserverpb.KV/Put" => rpc(PUT, RpcKind::Unary),
        b"/etcdserverpb.KV/Range" => rpc(RANGE, RpcKind::Unary),
        b"/etcdserverpb.KV/Txn" => rpc(TXN, RpcKind::Unary),
        b"/etcdserverpb.KV/RangeStream" => rpc(RANGE_STREAM, RpcKind::ServerStream),
        b"/etcdserverpb.Lease/LeaseGrant" => rpc(GRANT, RpcKind::Unary),
        // The real RPC is bidirectional, but the tool half-closes it after one message.
        b"/etcdserverpb.Lease/LeaseKeepAlive" => rpc(KEEP_ALIVE, RpcKind::ServerStream),
        b"/v3lockpb.Lock/Lock" => rpc(LOCK, RpcKind::Unary),
        b"/v3lockpb.Lock/Unlock" => rpc(UNLOCK, RpcKind::Unary),
        b"/etcdserverpb.Auth/Authenticate" => rpc(AUTHENTICATE, RpcKind::Unary),
        b"/etcdserverpb.Watch/Watch" => rpc(WATCH, RpcKind::ClientStream),
        b"/etcdserverpb.Maintenance/Status" => rpc(STATUS, RpcKind::Unary),
        _ => ResolvedPath::UnknownService,
    }
}

/// A copy of the bytes field with number `wanted`; empty if it is absent.
fn bytes_field(message: &[u8], wanted: u32) -> Vec<u8> {
    crate::load::kinds::bytes_field(message, wanted).to_vec()
}

impl StubServer {
    /// A server that responds to each request after `delay`. `pauses` are (start, end) times, and a response that is
    /// due during a pause waits until its end. `wrong` is the bug to inject.
    pub fn new(delay: Nanos, pauses: &[(Nanos, Nanos)], wrong: Option<StubBug>) -> StubServer {
        StubServer {
            delay,
            pauses: pauses.to_vec(),
            wrong,
            sessions: Vec::new(),
            waiting: VecDeque::new(),
            keys: BTreeMap::new(),
            revision: 1,
            puts: 0,
            leases: 0,
            streams_max: u32::MAX,
            locks: BTreeMap::new(),
            watchers: Vec::new(),
            events: 0,
            late: None,
        }
    }

    /// Limits the concurrent streams per connection.
    pub fn with_stream_limit(self, streams_max: u32) -> StubServer {
        StubServer { streams_max, ..self }
    }

    /// Accepts a connection. Connections are numbered consecutively.
    pub fn accept(&mut self) {
        let mut config = SessionConfig::new(resolve);
        config.h2.concurrent_streams_max = self.streams_max;
        self.sessions.push(Session::new(config, Monotonic(0)));
    }

    /// When the next response is due.
    pub fn due(&self) -> Option<Nanos> {
        self.waiting.iter().map(|one| one.at).min()
    }

    /// Receives bytes of a connection, and schedules each request's response after the delay and any pause.
    pub fn receive(&mut self, link: usize, bytes: &[u8], now: Nanos) {
        let mut at = now + self.delay;
        for (from, to) in &self.pauses {
            if (*from..*to).contains(&at) {
                at = *to;
            }
        }
        self.sessions[link].handle_bytes(Monotonic(now), bytes);
        while let Some(event) = self.sessions[link].poll_event() {
            let (stream, route, message) = match event {
                SessionEvent::Call { stream, route, message, .. } => (stream, route, message),
                SessionEvent::Message { stream, message } => (stream, WATCH, message),
                _ => continue,
            };
            self.waiting.push_back(DelayedRequest { at, link, stream, route, message: message.to_vec() });
        }
    }

    /// Sends the responses that are due.
    pub fn turn(&mut self, now: Nanos) {
        for _ in 0..self.waiting.len() {
            let one = self.waiting.pop_front().expect("as many are there");
            if one.at <= now {
                self.respond(one);
            } else {
                self.waiting.push_back(one);
            }
        }
    }

    /// Takes the pending output of connection `link`.
    pub fn take_output(&mut self, link: usize) -> Vec<u8> {
        let mut transmit = Transmit::new(1 << 20, 1 << 10);
        self.sessions[link].poll_transmit(&mut transmit);
        transmit.slices().collect::<Vec<_>>().concat()
    }

    /// The version of each key, by its number.
    pub fn versions(&self, prefix: &str) -> KeyVersions {
        let keys = self.keys.iter();
        keys.filter_map(|(key, entry)| Some((key_number(prefix, key)?, entry.version))).collect()
    }

    /// Calls `visit` for each numbered key under `prefix`.
    pub fn for_each_key(&self, prefix: &str, mut visit: impl FnMut(FinalKeyState<'_>)) {
        for (name, entry) in &self.keys {
            if let Some(key) = key_number(prefix, name) {
                let StubEntry { modified, version, value, .. } = entry;
                visit(FinalKeyState { key, revision: *modified, version: *version, value });
            }
        }
    }

    /// Applies a request and sends its response. A request for a held lock gets its response only at a later unlock.
    fn respond(&mut self, request: DelayedRequest) {
        let DelayedRequest { link, stream, route, message, .. } = request;
        let response = match route {
            PUT => {
                self.revision += 1;
                self.put(&message);
                self.response_with_header()
            }
            RANGE => self.range(&message),
            TXN => self.transact(&message),
            RANGE_STREAM => {
                let mut response = Vec::new();
                put_bytes_field(&mut response, 1, &self.range(&message));
                return self.send_and_close(link, stream, &response);
            }
            GRANT => {
                let mut granted = self.response_with_header();
                self.leases += 1;
                put_int_field(&mut granted, 2, self.leases);
                granted
            }
            KEEP_ALIVE => {
                let mut kept = self.response_with_header();
                put_int_field(&mut kept, 2, int_field(&message, 1));
                put_int_field(&mut kept, 3, 60);
                return self.send_and_close(link, stream, &kept);
            }
            LOCK => {
                let name = bytes_field(&message, 1);
                let waiting = self.locks.entry(name.clone()).or_default();
                waiting.push_back((link, stream));
                if waiting.len() == 1 || self.wrong == Some(StubBug::Shared) {
                    self.grant_lock(&name, link, stream);
                }
                return;
            }
            UNLOCK => {
                let name = bytes_field(&message, 1);
                let waiting = self.locks.entry(name.clone()).or_default();
                waiting.pop_front();
                if let Some((link, stream)) = waiting.front().copied()
                    && self.wrong.is_none()
                {
                    self.grant_lock(&name, link, stream);
                }
                self.response_with_header()
            }
            AUTHENTICATE => {
                let mut response = self.response_with_header();
                put_bytes_field(&mut response, 2, b"token");
                response
            }
            WATCH => {
                let create = bytes_field(&message, 1);
                let (first, end) = (bytes_field(&create, 1), bytes_field(&create, 2));
                self.watchers.push(StubWatcher { link, stream, first, end });
                let mut created = self.response_with_header();
                put_uint_field(&mut created, 3, 1);
                return self.sessions[link].send_message(stream, &created);
            }
            _ => {
                let mut status = self.response_with_header();
                put_bytes_field(&mut status, 2, b"0.0.0-stub");
                status
            }
        };
        self.sessions[link].send_unary(stream, &response);
    }

    /// Sends `message`, and ends the stream with the status OK.
    fn send_and_close(&mut self, link: usize, stream: StreamId, message: &[u8]) {
        self.sessions[link].send_message(stream, message);
        self.sessions[link].send_status(stream, Code::Ok, "");
    }

    /// Responds to the Lock call on `stream` of connection `link`, which makes that client the holder of lock `name`.
    fn grant_lock(&mut self, name: &[u8], link: usize, stream: StreamId) {
        let mut response = self.response_with_header();
        put_bytes_field(&mut response, 2, name);
        self.sessions[link].send_unary(stream, &response);
    }

    /// Applies a transaction's puts if every compared key has the expected mod revision.
    fn transact(&mut self, message: &[u8]) -> Vec<u8> {
        let (mut holds, mut operations) = (true, Vec::new());
        for_each_field(message, |number, value| match (number, value) {
            (1, FieldValue::Bytes(compare)) => {
                let modified = self.keys.get(&bytes_field(compare, 3)).map_or(0, |entry| entry.modified);
                holds &= modified == int_field(compare, 6);
            }
            (2, FieldValue::Bytes(operation)) => operations.push(bytes_field(operation, 2)),
            _ => {}
        });
        operations.retain(|put| holds && !put.is_empty());
        // All of them have the same revision.
        self.revision += i64::from(!operations.is_empty());
        operations.iter().for_each(|put| self.put(put));
        let mut response = self.response_with_header();
        put_uint_field(&mut response, 2, u64::from(holds));
        response
    }

    /// Encodes a response that has only a header, with the current revision.
    fn response_with_header(&self) -> Vec<u8> {
        let (mut header, mut message) = (Vec::new(), Vec::new());
        put_int_field(&mut header, 3, self.revision);
        put_bytes_field(&mut message, 1, &header);
        message
    }

    fn encode_key_value(&self, key: &[u8]) -> Vec<u8> {
        let (entry, mut kv) = (&self.keys[key], Vec::new());
        put_bytes_field(&mut kv, 1, key);
        put_int_field(&mut kv, 2, entry.created);
        put_int_field(&mut kv, 3, entry.modified);
        put_int_field(&mut kv, 4, entry.version);
        put_bytes_field(&mut kv, 5, &entry.value);
        kv
    }

    /// Puts a key at the current revision, and sends the event to its watchers. Triggers the injected bug if it names
    /// this put or event.
    fn put(&mut self, message: &[u8]) {
        self.puts += 1;
        if self.wrong == Some(StubBug::Lost(self.puts)) {
            return;
        }
        let (key, modified) = (bytes_field(message, 1), self.revision);
        let entry = self.keys.entry(key.clone()).or_insert(StubEntry {
            created: modified,
            modified,
            version: 0,
            value: Vec::new(),
            before: (0, Vec::new()),
        });
        entry.before = (entry.modified, std::mem::take(&mut entry.value));
        entry.modified = modified;
        entry.version += 1;
        entry.value = bytes_field(message, 2);
        if self.wrong == Some(StubBug::Altered(self.puts)) {
            *entry.value.last_mut().expect("values are not empty") ^= 1;
        }
        if self.watchers.is_empty() {
            return;
        }
        let mut event = Vec::new();
        put_bytes_field(&mut event, 2, &self.encode_key_value(&key));
        let mut response = self.response_with_header();
        put_bytes_field(&mut response, 11, &event);
        for watcher in &self.watchers {
            if key != watcher.first && !(&watcher.first..&watcher.end).contains(&&key) {
                continue;
            }
            self.events += 1;
            let mut send = |message: &[u8]| self.sessions[watcher.link].send_message(watcher.stream, message);
            match self.wrong {
                Some(StubBug::Dropped(number)) if number == self.events => continue,
                Some(StubBug::Repeated(number)) if number == self.events => send(&response),
                Some(StubBug::Late(number)) if number == self.events => {
                    self.late = Some(response.clone());
                    continue;
                }
                _ => {}
            }
            send(&response);
            if let Some(late) = self.late.take() {
                send(&late);
            }
        }
    }

    /// Builds a range response from the latest state. With [`StubBug::Stale`], a single key has its previous value.
    fn range(&self, message: &[u8]) -> Vec<u8> {
        let (first, end, limit) = (bytes_field(message, 1), bytes_field(message, 2), int_field(message, 3));
        let mut response = self.response_with_header();
        if let (true, Some(StubBug::Stale(since)), Some(entry)) =
            (end.is_empty(), self.wrong, self.keys.get(&first))
            && self.puts >= since
        {
            let mut kv = Vec::new();
            put_bytes_field(&mut kv, 1, &first);
            put_int_field(&mut kv, 3, entry.before.0);
            put_bytes_field(&mut kv, 5, &entry.before.1);
            put_bytes_field(&mut response, 2, &kv);
            return response;
        }
        let keys: Vec<&Vec<u8>> = match end.is_empty() {
            true => self.keys.keys().filter(|key| **key == first).collect(),
            false => self.keys.range(first..).map(|(key, _)| key).take_while(|key| **key < end).collect(),
        };
        let shown = if limit == 0 { keys.len() } else { keys.len().min(limit as usize) };
        keys[..shown].iter().for_each(|key| put_bytes_field(&mut response, 2, &self.encode_key_value(key)));
        put_uint_field(&mut response, 3, u64::from(shown < keys.len()));
        put_int_field(&mut response, 4, keys.len() as i64);
        response
    }
}
