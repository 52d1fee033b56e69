//! A small blocking gRPC client with pipelining, built on the crate's own codecs.

use std::collections::{HashMap, VecDeque};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use etchd_protocol::wire::grpc::message;
use etchd_protocol::wire::grpc::request;
use etchd_protocol::wire::h2::frame::{self, FrameHead, HEAD_BYTES, PREFACE, flag, kind, setting};
use etchd_protocol::wire::hpack::{FieldSink, HpackDecoder};
use etchd_protocol::wire::protobuf::{FieldReader, FieldValue};
use etchd_state::api::codec::{Encode, encode};
use etchd_state::api::requests::{
    CompactionRequest, EmptyRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, WatchRequest,
};

/// The longest wait in any test. Even on a busy machine a response arrives within this time.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);

/// gRPC's code for a full store.
pub(crate) const RESOURCE_EXHAUSTED: u32 = 8;
/// gRPC's code for a service that does not exist at this address.
pub(crate) const UNIMPLEMENTED: u32 = 12;

/// The address of a server.
#[derive(Clone, Debug)]
pub(crate) enum Endpoint {
    /// A port of 127.0.0.1.
    Tcp(u16),
    /// The path of a Unix socket.
    Unix(PathBuf),
}

/// The status with which a call ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Status {
    /// gRPC's status code, 0 for success.
    pub code: u32,
    /// The message of the status, with its percent-encoding.
    pub text: String,
}

/// Something that the server has sent.
#[derive(Debug)]
pub(crate) enum Event {
    /// A message on a stream.
    Message(u32, Vec<u8>),
    /// The end of a stream, with its status.
    End(u32, Status),
    /// The server accepts no streams above this one.
    GoAway(u32),
}

/// Why a unary call returned no response.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The server returned an error.
    Status(Status),
    /// The connection ended.
    Connection(#[expect(dead_code, reason = "shown by Debug")] io::Error),
}

trait Socket: Read + Write + Send {}

impl Socket for TcpStream {}

impl Socket for UnixStream {}

/// One connection.
pub(crate) struct Client {
    socket: Box<dyn Socket>,
    input: Vec<u8>,
    /// The number of bytes of `input` that were already processed.
    taken: usize,
    output: Vec<u8>,
    decoder: HpackDecoder,
    stream_next: u32,
    /// Incomplete messages, by their streams.
    bodies: HashMap<u32, Vec<u8>>,
    statuses: HashMap<u32, Status>,
    events: VecDeque<Event>,
    settings_came: bool,
    /// The number of bytes that may be sent on the connection.
    window: i64,
    /// The number of bytes that were received since the last WINDOW_UPDATE.
    received: u32,
}

/// Collects the status from response headers or trailers.
#[derive(Default)]
struct Fields(Status);

impl FieldSink for Fields {
    fn classify(&self, _name: &[u8], _value: &[u8]) -> u32 {
        0
    }

    fn begin(&mut self) {}

    fn field(&mut self, _tag: u32, name: &[u8], value: &[u8]) {
        let text = String::from_utf8_lossy(value);
        match name {
            b"grpc-status" => self.0.code = text.parse().expect("a status is a number"),
            b"grpc-message" => self.0.text = text.into_owned(),
            _ => {}
        }
    }
}

impl Client {
    /// Connects and waits for the server's SETTINGS.
    pub(crate) fn connect(endpoint: &Endpoint) -> io::Result<Client> {
        let socket: Box<dyn Socket> = match endpoint {
            Endpoint::Tcp(port) => {
                let socket = TcpStream::connect(("127.0.0.1", *port))?;
                socket.set_nodelay(true)?;
                socket.set_read_timeout(Some(WAIT_MAX))?;
                socket.set_write_timeout(Some(WAIT_MAX))?;
                Box::new(socket)
            }
            Endpoint::Unix(path) => {
                let socket = UnixStream::connect(path)?;
                socket.set_read_timeout(Some(WAIT_MAX))?;
                Box::new(socket)
            }
        };
        let mut client = Client {
            socket,
            input: Vec::new(),
            taken: 0,
            output: PREFACE.to_vec(),
            decoder: HpackDecoder::default(),
            stream_next: 1,
            bodies: HashMap::new(),
            statuses: HashMap::new(),
            events: VecDeque::new(),
            settings_came: false,
            window: i64::from(frame::INITIAL_WINDOW),
            received: 0,
        };
        frame::write_settings(&mut client.output, &[(setting::INITIAL_WINDOW_SIZE, 0x7fff_ffff)]);
        frame::write_window_update(&mut client.output, 0, 1 << 30);
        client.flush()?;
        while !client.settings_came {
            client.read_frame()?;
        }
        Ok(client)
    }

    /// Begins a unary call. [`Client::flush`] sends it.
    pub(crate) fn call(&mut self, path: &str, message: &impl Encode) -> io::Result<u32> {
        let stream = self.head(path);
        self.message(stream, message, true)?;
        Ok(stream)
    }

    /// Begins a streaming call and sends its first message.
    pub(crate) fn open(&mut self, path: &str, message: &impl Encode) -> io::Result<u32> {
        let stream = self.head(path);
        self.message(stream, message, false)?;
        self.flush()?;
        Ok(stream)
    }

    fn head(&mut self, path: &str) -> u32 {
        let stream = self.stream_next;
        self.stream_next += 2;
        let block = request::block(path, "etchd", &[]);
        frame::write_headers(&mut self.output, stream, &block, false);
        stream
    }

    /// Sends another message on an open stream. The window of the stream, 1 MiB, is not counted, because no
    /// message in the tests is longer.
    pub(crate) fn message(&mut self, stream: u32, message: &impl Encode, end: bool) -> io::Result<()> {
        let message = encode(message);
        let mut body = message::prefix(false, message.len()).to_vec();
        body.extend_from_slice(&message);
        assert!(body.len() < 1 << 20, "the message fits the stream's window");
        let mut rest = &body[..];
        while !rest.is_empty() {
            let length = rest.len().min(16 * 1024);
            while self.window < length as i64 {
                self.flush()?;
                self.read_frame()?;
            }
            let (part, after) = rest.split_at(length);
            frame::write_data_head(&mut self.output, stream, length, end && after.is_empty());
            self.output.extend_from_slice(part);
            self.window -= length as i64;
            rest = after;
        }
        Ok(())
    }

    /// Sends everything that is still buffered.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        let written = self.socket.write_all(&self.output);
        self.output.clear();
        written
    }

    /// Waits for the next event.
    pub(crate) fn next(&mut self) -> io::Result<Event> {
        self.flush()?;
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(event);
            }
            self.read_frame()?;
        }
    }

    /// True if [`Client::next`] returns without waiting.
    pub(crate) fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Waits for the next message of a stream. Events of other streams are dropped.
    pub(crate) fn next_message(&mut self, stream: u32) -> Result<Vec<u8>, Failure> {
        loop {
            match self.next().map_err(Failure::Connection)? {
                Event::Message(at, message) if at == stream => return Ok(message),
                Event::End(at, status) if at == stream => return Err(Failure::Status(status)),
                _ => {}
            }
        }
    }

    /// Makes a unary call and returns its response.
    pub(crate) fn unary(&mut self, path: &str, message: &impl Encode) -> Result<Vec<u8>, Failure> {
        let stream = self.call(path, message).map_err(Failure::Connection)?;
        let mut response = Vec::new();
        loop {
            match self.next().map_err(Failure::Connection)? {
                Event::Message(at, message) if at == stream => response = message,
                Event::End(at, Status { code: 0, .. }) if at == stream => return Ok(response),
                Event::End(at, status) if at == stream => return Err(Failure::Status(status)),
                _ => {}
            }
        }
    }

    fn need(&mut self, bytes: usize) -> io::Result<()> {
        if self.taken > 1 << 20 {
            self.input.drain(..self.taken);
            self.taken = 0;
        }
        let mut buffer = [0; 64 * 1024];
        while self.input.len() - self.taken < bytes {
            let count = self.socket.read(&mut buffer)?;
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            self.input.extend_from_slice(&buffer[..count]);
        }
        Ok(())
    }

    fn read_frame(&mut self) -> io::Result<()> {
        self.need(HEAD_BYTES)?;
        let head: [u8; HEAD_BYTES] = self.input[self.taken..][..HEAD_BYTES].try_into().expect("as long");
        let head = FrameHead::parse(&head);
        self.need(HEAD_BYTES + head.length as usize)?;
        let start = self.taken + HEAD_BYTES;
        let payload = self.input[start..start + head.length as usize].to_vec();
        self.taken = start + payload.len();
        let number = |at: usize| u32::from_be_bytes(payload[at..at + 4].try_into().expect("4 bytes"));
        match head.kind {
            kind::SETTINGS if !head.has(flag::ACK) => {
                frame::write_settings_ack(&mut self.output);
                self.settings_came = true;
            }
            kind::PING if !head.has(flag::ACK) => {
                frame::write_ping_ack(&mut self.output, payload[..8].try_into().expect("8 bytes"));
                self.flush()?;
            }
            kind::WINDOW_UPDATE if head.stream == 0 => self.window += i64::from(number(0)),
            kind::GOAWAY => self.events.push_back(Event::GoAway(number(0) & 0x7fff_ffff)),
            kind::RST_STREAM => {
                let text = format!("reset with code {}", number(0));
                self.end_stream(head.stream, Status { code: u32::MAX, text });
            }
            kind::DATA => {
                self.data(head.stream, &payload);
                self.received += head.length;
                if self.received > 1 << 28 {
                    frame::write_window_update(&mut self.output, 0, std::mem::take(&mut self.received));
                    self.flush()?;
                }
            }
            kind::HEADERS => {
                let mut fields = Fields::default();
                self.decoder.decode(&payload, &mut fields).expect("the server's blocks decode");
                let status = self.statuses.entry(head.stream).or_default();
                if fields.0 != Status::default() {
                    *status = fields.0;
                }
            }
            _ => {}
        }
        if matches!(head.kind, kind::DATA | kind::HEADERS) && head.has(flag::END_STREAM) {
            let status = self.statuses.remove(&head.stream).unwrap_or_default();
            self.end_stream(head.stream, status);
        }
        Ok(())
    }

    fn data(&mut self, stream: u32, payload: &[u8]) {
        let body = self.bodies.entry(stream).or_default();
        body.extend_from_slice(payload);
        while let Some(head) = body.get(1..message::PREFIX_BYTES) {
            let length = u32::from_be_bytes(head.try_into().expect("4 bytes")) as usize;
            let whole = message::PREFIX_BYTES + length;
            if body.len() < whole {
                return;
            }
            self.events.push_back(Event::Message(stream, body[message::PREFIX_BYTES..whole].to_vec()));
            body.drain(..whole);
        }
    }

    fn end_stream(&mut self, stream: u32, status: Status) {
        self.bodies.remove(&stream);
        self.events.push_back(Event::End(stream, status));
    }
}

/// The paths of the calls.
pub(crate) mod path {
    pub(crate) const RANGE: &str = "/etcdserverpb.KV/Range";
    pub(crate) const PUT: &str = "/etcdserverpb.KV/Put";
    pub(crate) const DELETE: &str = "/etcdserverpb.KV/DeleteRange";
    pub(crate) const TXN: &str = "/etcdserverpb.KV/Txn";
    pub(crate) const COMPACT: &str = "/etcdserverpb.KV/Compact";
    pub(crate) const HASH_KV: &str = "/etcdserverpb.Maintenance/HashKV";
    pub(crate) const DEFRAGMENT: &str = "/etcdserverpb.Maintenance/Defragment";
    pub(crate) const WATCH: &str = "/etcdserverpb.Watch/Watch";
    pub(crate) const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
    pub(crate) const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
    pub(crate) const TIME_TO_LIVE: &str = "/etcdserverpb.Lease/LeaseTimeToLive";
    pub(crate) const STATUS: &str = "/etcdserverpb.Maintenance/Status";
    pub(crate) const ALARM: &str = "/etcdserverpb.Maintenance/Alarm";
}

/// The first integer field with this number, or 0 if there is none, as in protobuf.
pub(crate) fn integer(message: &[u8], number: u32) -> i64 {
    let mut reader = FieldReader::new(message);
    while let Some(field) = reader.next().expect("the answer decodes") {
        if let (true, FieldValue::Varint(value)) = (field.number == number, field.value) {
            return value.cast_signed();
        }
    }
    0
}

/// All length-delimited fields with this number.
pub(crate) fn nested(message: &[u8], number: u32) -> Vec<&[u8]> {
    let mut found = Vec::new();
    let mut reader = FieldReader::new(message);
    while let Some(field) = reader.next().expect("the answer decodes") {
        if let (true, FieldValue::Bytes(bytes)) = (field.number == number, field.value) {
            found.push(bytes);
        }
    }
    found
}

/// A field of a response header: 1 is the cluster id, 2 the member id, 3 the revision, 4 the term.
pub(crate) fn header(response: &[u8], number: u32) -> i64 {
    nested(response, 1).first().map_or(0, |header| integer(header, number))
}

/// The revision in a response header.
pub(crate) fn revision(response: &[u8]) -> i64 {
    header(response, 3)
}

/// A key-value pair from a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyValue {
    /// The name of the key.
    pub key: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
    /// The revision of its last change.
    pub mod_revision: i64,
    /// The number of changes since the key was created.
    pub version: i64,
    /// The id of its lease, or 0 for none.
    pub lease: i64,
}

impl KeyValue {
    /// Decodes an mvccpb.KeyValue.
    pub(crate) fn decode(message: &[u8]) -> KeyValue {
        let bytes = |number| nested(message, number).first().map(|bytes| bytes.to_vec()).unwrap_or_default();
        KeyValue {
            key: bytes(1),
            value: bytes(5),
            mod_revision: integer(message, 3),
            version: integer(message, 4),
            lease: integer(message, 6),
        }
    }
}

/// A put without options.
pub(crate) fn put(key: &[u8], value: &[u8]) -> PutRequest {
    PutRequest {
        key: Bytes::copy_from_slice(key),
        value: Bytes::copy_from_slice(value),
        ..PutRequest::default()
    }
}

/// A transaction of puts without conditions.
pub(crate) fn puts(puts: impl IntoIterator<Item = PutRequest>) -> TxnRequest {
    TxnRequest { success: puts.into_iter().map(RequestOp::Put).collect(), ..TxnRequest::default() }
}

/// A range that reads one key.
pub(crate) fn get(key: &[u8]) -> RangeRequest {
    RangeRequest { key: Bytes::copy_from_slice(key), ..RangeRequest::default() }
}

/// A range that reads all keys.
pub(crate) fn everything() -> RangeRequest {
    RangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        ..RangeRequest::default()
    }
}

/// The request for a watch of all keys from now on.
pub(crate) fn watch_everything() -> WatchRequest {
    WatchRequest::Create(WatchCreateRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        ..WatchCreateRequest::default()
    })
}

/// The keys in a range response.
pub(crate) fn keys(response: &[u8]) -> Vec<KeyValue> {
    nested(response, 2).into_iter().map(KeyValue::decode).collect()
}

/// The Raft index and term, from the server's status.
pub(crate) fn raft_position(client: &mut Client) -> (i64, i64) {
    let status = client.unary(path::STATUS, &EmptyRequest).expect("the server says its status");
    (integer(&status, 5), integer(&status, 6))
}

/// Grants a lease with this TTL in seconds, and returns its id.
pub(crate) fn grant(client: &mut Client, ttl: i64) -> i64 {
    let response = client.unary(path::GRANT, &LeaseGrantRequest::new(ttl, 0)).expect("the lease is granted");
    integer(&response, 2)
}

/// A physical compaction, which returns only after the space is freed.
pub(crate) fn compaction(revision: i64) -> CompactionRequest {
    CompactionRequest { revision, physical: true }
}

/// Sends an HTTP/1 GET and returns the whole response.
pub(crate) fn http_get(port: u16, path: &str) -> String {
    exchange(port, &format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"))
}

/// Sends an HTTP/1 request, which must make the server close the connection, and returns the whole response.
pub(crate) fn exchange(port: u16, request: &str) -> String {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).expect("it listens");
    socket.set_read_timeout(Some(WAIT_MAX)).expect("is set");
    // The request is sent in one piece. A server that closes the connection after the first bytes would
    // otherwise reset it when it gets more.
    socket.write_all(request.as_bytes()).expect("writes");
    let mut response = Vec::new();
    socket.read_to_end(&mut response).expect("the server answers and closes");
    String::from_utf8_lossy(&response).into_owned()
}
