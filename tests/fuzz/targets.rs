//! One function for each decoder of untrusted input. None of them may panic on any input.

use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use etchd_backup_core::catalogue::{BackupCatalogue, RestorePoint};
use etchd_backup_core::changes::ChangeBatch;
use etchd_backup_core::choice::RestorePointSearch;
use etchd_backup_core::names::BackupObject;
use etchd_backup_core::replay::{self, ReadError};
use etchd_backup_core::retention::Retention;
use etchd_clients::front::resolve_rpc_path;
use etchd_clients::gateway;
use etchd_clients::gateway::socket::SocketText;
use etchd_consensus::cluster::registry::{self, DiscoveryRegistry};
use etchd_consensus::peers::{
    self, ConnectionId, MemberContact, PeerEffect, PeerResponse, PeerTransport, SnapshotEvent,
};
use etchd_consensus::raft::MemberId;
use etchd_consensus::repair::RepairMarker;
use etchd_consensus::wal::{
    self, RecoveryOutcome, RecoveryStart, SEGMENT_HEADER_BYTES, SegmentBlock, WalError, WalRecovery,
};
use etchd_member::config::HostFacts;
use etchd_member::config::options::{self, RequestedCommand};
use etchd_protocol::session::{
    AcceptedProtocols, Code, HttpRequest, HttpVersion, JsonCall, JsonMessage, JsonWriter, MemoryPressure,
    RequestMetadata, ResponsePiece, RpcKind, Session, SessionConfig, SessionEvent, SocketUpgrade, TextReader,
    Transmit,
};
use etchd_protocol::wire::client::GrpcClient;
use etchd_protocol::wire::dns;
use etchd_protocol::wire::grpc::gzip;
use etchd_protocol::wire::grpc::message::MessageAssembler;
use etchd_protocol::wire::hpack::{FieldSink, HpackDecoder};
use etchd_protocol::wire::protobuf;
use etchd_sequencer::etcd::arriving::ArrivingDatabase;
use etchd_sequencer::etcd::received::InstallMark;
use etchd_sequencer::etcd::schema::KeyRecord;
use etchd_sequencer::etcd::source::{EtcdSource, SourceFiles};
use etchd_sequencer::etcd::wal::{EtcdWalSegment, SegmentName};
use etchd_state::api::canonical;
use etchd_state::api::codec::{Decode, Encode, decode, decode_txn, encode};
use etchd_state::api::login;
use etchd_state::api::requests::*;
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::{log_payload, validate};
use etchd_state::checkpoint::rebuild;
use etchd_stdx::append::PageSource;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::{LogIndex, Revision};
use etchd_store::mvcc::{StoreMetadata, salvage_segment};

/// A target, and the memory that it may use: a fixed number of bytes, plus a number for each byte of input.
pub(crate) struct Target {
    pub name: &'static str,
    pub run: fn(&[u8]),
    pub bytes_max: usize,
    pub bytes_max_per_byte: usize,
}

pub(crate) const ALL: [Target; 19] = [
    // The decompressed message, which exists twice for a moment, and the session's responses.
    Target { name: "frames", run: frames, bytes_max: 16 << 20, bytes_max_per_byte: 64 },
    Target { name: "http1", run: http1, bytes_max: 1 << 20, bytes_max_per_byte: 16 },
    Target { name: "hpack", run: hpack, bytes_max: 1 << 20, bytes_max_per_byte: 4 },
    Target { name: "grpc", run: grpc, bytes_max: 8 << 20, bytes_max_per_byte: 8 },
    // An element of a list may be empty. It then takes two bytes of input, and as much memory as its type, in
    // a list that doubles when it grows.
    Target { name: "requests", run: requests, bytes_max: 64 << 10, bytes_max_per_byte: 512 },
    Target { name: "log_payload", run: payloads, bytes_max: 64 << 10, bytes_max_per_byte: 512 },
    Target { name: "canonical", run: canonical_form, bytes_max: 64 << 10, bytes_max_per_byte: 64 },
    Target { name: "log", run: log, bytes_max: 1 << 20, bytes_max_per_byte: 16 },
    // Two bytes may be an empty JSON object.
    Target { name: "repair_marker", run: repair_marker, bytes_max: 64 << 10, bytes_max_per_byte: 512 },
    Target { name: "records", run: records, bytes_max: 4 << 20, bytes_max_per_byte: 64 },
    // An entry of eight bytes takes a hundred bytes of memory, and may contain empty operations.
    Target { name: "etcd_files", run: etcd_files, bytes_max: 1 << 20, bytes_max_per_byte: 512 },
    // An entry may be just as small here.
    Target { name: "peers", run: peers, bytes_max: 1 << 20, bytes_max_per_byte: 512 },
    Target { name: "services", run: services, bytes_max: 4 << 20, bytes_max_per_byte: 64 },
    // A pointer in a name takes two bytes and may lead to a hundred labels. A record of twelve bytes may have
    // two such names.
    Target { name: "names", run: names, bytes_max: 1 << 20, bytes_max_per_byte: 1_024 },
    // The schema is read once. Two bytes may be a request of a stream.
    Target { name: "json", run: json, bytes_max: 256 << 10, bytes_max_per_byte: 128 },
    // Two bytes may be an empty event.
    Target { name: "backups", run: backups, bytes_max: 64 << 10, bytes_max_per_byte: 128 },
    // Aliases may copy as much as the parser allows.
    Target { name: "configuration", run: configuration, bytes_max: 64 << 20, bytes_max_per_byte: 512 },
    // The script has a bounded number of steps. A flood is twice this size, so it must not be buffered.
    Target { name: "tls", run: super::tls::run, bytes_max: 2 << 20, bytes_max_per_byte: 0 },
    // A name constraint of four bytes takes two strings.
    Target {
        name: "certificates",
        run: super::certificates::run,
        bytes_max: 64 << 10,
        bytes_max_per_byte: 128,
    },
];

/// A client connection. The bytes arrive in fragments, and the application responds to requests, ends streams and
/// forgets them.
pub(crate) fn frames(input: &[u8]) {
    connection(input, AcceptedProtocols::Both);
}

/// The connection of a client at a listener that speaks only HTTP/1.
pub(crate) fn http1(input: &[u8]) {
    connection(input, AcceptedProtocols::Http);
}

fn connection(input: &[u8], protocols: AcceptedProtocols) {
    let mut now = Monotonic(1);
    let mut session = Session::new(SessionConfig { protocols, ..SessionConfig::new(resolve_rpc_path) }, now);
    let mut transmit = Transmit::new(64 * 1024, 16);
    let mut rest = input;
    let mut turn = input.len();
    while !rest.is_empty() && !session.is_closed() {
        turn = turn.wrapping_mul(31).wrapping_add(7);
        let (part, after) = rest.split_at((1 + turn % 5_000).min(rest.len()));
        let client_excess = if turn.is_multiple_of(11) { usize::MAX } else { 0 };
        session.set_pressure(MemoryPressure { is_member_full: turn.is_multiple_of(53), client_excess });
        session.handle_bytes(now, part);
        rest = after;
        loop {
            match session.poll_event() {
                Some(event) => respond(&mut session, event, turn, now),
                None if session.handle_unread(now) => {}
                None => break,
            }
        }
        if !turn.is_multiple_of(3) {
            transmit.clear();
            session.poll_transmit(&mut transmit);
            assert_eq!(transmit.slices().map(<[u8]>::len).sum::<usize>(), transmit.len());
        }
        now = now + Duration::from_millis((turn % 2_000) as u64);
        if session.next_timeout().is_some_and(|at| at <= now) {
            session.handle_timeout(now);
        }
    }
    session.handle_disconnect();
    while session.poll_event().is_some() {}
    if !session.is_closed() {
        assert_eq!(
            session.requests_live(),
            1,
            "a client of HTTP/1 that sends nothing more still gets its answer"
        );
        return;
    }
    assert_eq!(session.requests_live(), 0, "nothing is left of a connection that is over");
    assert!(session.next_timeout().is_none(), "nor is there anything to wait for");
}

/// A JSON writer that emits each message verbatim.
const WRITER: JsonWriter = JsonWriter {
    message: |_, length| Box::new(Verbatim { unwritten: Vec::new(), left: length }),
    status: |_, text| (500, text.into()),
    last_line: |_, text| text.into(),
};

#[derive(Clone, Debug)]
struct Verbatim {
    unwritten: Vec<u8>,
    left: usize,
}

impl JsonMessage for Verbatim {
    fn append(&mut self, pieces: Vec<ResponsePiece>) {
        pieces.iter().for_each(|piece| self.unwritten.extend_from_slice(piece.as_slice()));
    }

    fn write(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        let count = bytes_max.min(self.unwritten.len());
        out.extend(self.unwritten.drain(..count));
        self.left -= count;
        self.left == 0
    }

    fn unwritten(&self) -> usize {
        self.unwritten.len()
    }

    fn held_bytes(&self) -> usize {
        self.unwritten.capacity()
    }

    fn unconverted_pieces_mut(&mut self) -> &mut [ResponsePiece] {
        &mut []
    }

    fn duplicate(&self) -> Box<dyn JsonMessage> {
        Box::new(self.clone())
    }
}

fn respond(session: &mut Session, event: SessionEvent, turn: usize, now: Monotonic) {
    match event {
        SessionEvent::Call { stream, message, .. } => match turn % 4 {
            0 => {}
            1 => session.send_status(stream, Code::Internal, "no"),
            _ => session.send_unary(stream, &message[..message.len().min(100)]),
        },
        SessionEvent::Message { stream, .. } => {
            match turn % 5 {
                0 => session.hold_messages(stream),
                1 => {
                    session.release_messages(stream);
                }
                _ => {}
            }
            session.send_message(stream, b"message");
        }
        SessionEvent::HalfClosed { stream } => session.send_status(stream, Code::Ok, ""),
        SessionEvent::Http { stream, request } => {
            let is_upgrade = request.field("upgrade").is_some();
            let kind = match turn % 5 {
                0 => RpcKind::Unary,
                1 => RpcKind::ServerStream,
                2 => RpcKind::ClientStream,
                _ => return session.respond(now, stream, 200, &[("A", "b")], Bytes::from_static(b"body")),
            };
            let (meta, messages) = (RequestMetadata::default(), vec![request.body; turn % 3]);
            let (fields, writer, deadline) = (Vec::new(), WRITER, turn.is_multiple_of(7).then_some(now));
            let call = JsonCall { route: 0, kind, meta, messages, deadline, fields, writer };
            if is_upgrade {
                let rpc = if kind == RpcKind::ClientStream { Rpc::Watch } else { Rpc::Txn };
                let upgrade =
                    SocketUpgrade { fields: Vec::new(), reader: Box::new(SocketText::new(rpc, 1_000)) };
                return session.begin_socket(stream, JsonCall { messages: Vec::new(), ..call }, upgrade);
            }
            session.begin_json(stream, call);
        }
        SessionEvent::Request { .. }
        | SessionEvent::Cancelled { .. }
        | SessionEvent::DeadlineExceeded { .. }
        | SessionEvent::Writable { .. }
        | SessionEvent::Undone { .. } => {}
    }
}

/// Bodies of the JSON gateway. The first byte selects the path.
pub(crate) fn json(input: &[u8]) {
    const PATHS: [&str; 5] = ["kv/txn", "kv/range", "watch", "auth/role/grant", "cluster/member/add"];
    let Some((first, body)) = input.split_first() else { return };
    let request = HttpRequest {
        method: "POST".to_owned(),
        path: format!("/v3/{}", PATHS[usize::from(*first) % PATHS.len()]),
        query: String::new(),
        fields: Vec::new(),
        body: Bytes::copy_from_slice(body),
        version: HttpVersion::Http11,
    };
    // The receiver of a message has to be able to decode it.
    for message in gateway::parse_request(&request, 1 << 20).map(|begun| begun.messages).unwrap_or_default() {
        let mut reader = protobuf::FieldReader::new(&message);
        while reader.next().expect("it was just written").is_some() {}
    }
    // A WebSocket that sends the lines of a body as messages yields the same requests as that body.
    let whole = gateway::parse_request(&HttpRequest { path: "/v3/watch".to_owned(), ..request }, usize::MAX);
    let (mut text, mut requests) = (SocketText::new(Rpc::Watch, usize::MAX), Vec::new());
    'lines: for line in body.split(|byte| *byte == b'\n') {
        text.append(line.to_vec());
        while let Some(next) = text.take().transpose() {
            let Ok(request) = next else { break 'lines };
            requests.push(request);
        }
    }
    assert!(whole.is_err() || whole.is_ok_and(|whole| whole.messages == requests));
}

/// A configuration file, with all rules for its settings.
pub(crate) fn configuration(input: &[u8]) {
    let files = options::ConfigFiles { read: &|_| Ok(input.to_vec()), exists: &|_| false };
    let arguments = ["--config-file=etcd.yml".to_owned()];
    if let Ok(RequestedCommand::Serve(options, _)) = options::parse(&arguments, &[], &files) {
        let host = HostFacts { default_address: None, cores: 1, memory_bytes: u64::MAX, resolve: &|_| None };
        drop(etchd_member::config::ServerConfig::new(&options, &host));
    }
}

/// Adds up the lengths of the fields that it gets, and keeps them.
#[derive(Default)]
struct Sum(usize, Vec<u8>);

impl FieldSink for Sum {
    fn classify(&self, name: &[u8], value: &[u8]) -> u32 {
        (name.len() + value.len()) as u32 & 0xffff
    }
    fn begin(&mut self) {}
    fn field(&mut self, tag: u32, name: &[u8], value: &[u8]) {
        assert_eq!(tag, self.classify(name, value), "a tag stays with its field");
        self.0 += name.len() + value.len() + 32;
        self.1.extend([name, b":", if name == VARYING { b"" } else { value }, b"\n"].concat());
    }
}

const VARYING: &[u8] = b"grpc-timeout";

/// A sequence of header blocks, each with a two-byte length prefix. A second decoder skips those that have an
/// outline.
pub(crate) fn hpack(input: &[u8]) {
    let (mut decoder, mut passing) = (HpackDecoder::default(), HpackDecoder::default());
    let mut last = (Vec::new(), Vec::new());
    let mut rest = input;
    while let Some((length, tail)) = rest.split_first_chunk::<2>() {
        let length = usize::from(u16::from_be_bytes(*length)).min(tail.len());
        let (block, after) = tail.split_at(length);
        let mut sum = Sum::default();
        let decoded = decoder.decode(block, &mut sum);
        assert!(sum.0 <= etchd_stdx::limits::http2::HEADER_LIST_BYTES_MAX, "a list keeps its bound");
        assert!(
            decoder.table_bytes() <= etchd_stdx::limits::http2::HPACK_TABLE_BYTES_MAX,
            "so does the table"
        );
        let outlined = passing.outline(block, VARYING);
        let outline = passing.last_outline();
        if decoded.is_err() {
            assert!(
                outlined.is_none() || outline.words() != last.0,
                "a malformed block is like none before it"
            );
            return;
        }
        match outlined {
            Some(outlined) => {
                assert!(outline.words() != last.0 || sum.1 == last.1, "equal outlines have equal fields");
                last = (outline.words().to_vec(), sum.1);
                passing.skip_decoding(outlined, &Sum::default());
            }
            None => assert_eq!(passing.decode(block, &mut Sum::default()), decoded),
        }
        assert_eq!(passing.table_bytes(), decoder.table_bytes());
        rest = after;
    }
}

/// The body of a request, which arrives in parts and has compressed messages.
pub(crate) fn grpc(input: &[u8]) {
    const BYTES_MAX: usize = 1 << 20;
    let mut assembler = MessageAssembler::default();
    let (mut rest, mut turn) = (input, input.len());
    while !rest.is_empty() {
        turn = turn.wrapping_mul(31).wrapping_add(7);
        let (part, after) = rest.split_at((1 + turn % 100).min(rest.len()));
        let mut part = part;
        while !part.is_empty() {
            match assembler.feed(&mut part, BYTES_MAX) {
                Ok(Some(framed)) => {
                    if let Ok(inflated) = gzip::inflate(&framed.bytes, BYTES_MAX) {
                        assert!(inflated.len() <= BYTES_MAX);
                    }
                }
                Ok(None) => {}
                Err(_) => return,
            }
        }
        rest = after;
    }
}

/// A message that decodes has to be the same after it is encoded and decoded again.
fn again<M: Decode + Encode + PartialEq + Debug>(message: &Bytes) -> Option<M> {
    let decoded: M = decode(message).ok()?;
    let encoded = encode(&decoded);
    assert_eq!(encoded.len(), decoded.encoded_len());
    assert_eq!(decode::<M>(&Bytes::from(encoded)).as_ref(), Ok(&decoded));
    Some(decoded)
}

/// Request messages. The first byte selects the type, and the rest is the message.
pub(crate) fn requests(input: &[u8]) {
    let Some((root, message)) = input.split_first() else { return };
    let message = Bytes::copy_from_slice(message);
    match root % 20 {
        0 => {
            let range = again::<RangeRequest>(&message);
            if let Some(GetView { key, serializable }) = GetView::decode(&message) {
                assert_eq!(
                    range,
                    Some(RangeRequest { key: message.slice_ref(key), serializable, ..Default::default() })
                );
            }
            let Some(range) = range else { return };
            drop((validate::validate_range(&range), validate::validate_range_stream(&range)));
        }
        1 => {
            let view = PutView::decode(&message).ok();
            let put = again::<PutRequest>(&message);
            assert_eq!(view.map(|view| view.to_request(&message)), put);
            drop(view.map(|view| validate::validate_put(&view)));
        }
        2 => {
            drop(again::<DeleteRangeRequest>(&message).map(|delete| validate::validate_delete_range(&delete)))
        }
        3 => {
            let whole = again::<TxnRequest>(&message);
            for ops_max in [128, 3] {
                // The parts that a bounded decoder omits must not change the validation result.
                let bounded = decode_txn(&message, ops_max).ok();
                assert_eq!(bounded.is_some(), whole.is_some());
                let verdict = |txn: &TxnRequest| validate::validate_txn(txn, ops_max);
                let verdicts = [&bounded, &whole].map(|txn| txn.as_ref().map(verdict));
                assert_eq!(verdicts[0], verdicts[1]);
                assert!(bounded == whole || verdicts[0] != Some(Ok(())), "what is valid is whole");
            }
            let Some(txn) = whole else { return };
            validate::is_read_only(&txn);
            validate::is_serializable(&txn);
        }
        4 => drop(again::<CompactionRequest>(&message)),
        5 => drop(again::<LeaseGrantRequest>(&message)),
        6 => drop(again::<LeaseRevokeRequest>(&message)),
        7 => drop(again::<LeaseCheckpoint>(&message)),
        8 => drop(again::<AlarmRequest>(&message)),
        9 => drop(again::<WatchRequest>(&message)),
        10 => drop(again::<WatchCreateRequest>(&message)),
        11 => drop(again::<WatchCancelRequest>(&message)),
        12 => drop(again::<LeaseKeepAliveRequest>(&message)),
        13 => drop(again::<LeaseTimeToLiveRequest>(&message)),
        14 => drop(again::<MemberListRequest>(&message)),
        15 => drop(again::<HashKvRequest>(&message)),
        16 => drop(again::<HealthCheckRequest>(&message)),
        17 => drop(again::<EmptyRequest>(&message)),
        18 => drop(again::<MemberAttributes>(&message)),
        _ => drop(again::<Compare>(&message)),
    }
}

/// The payload of a log entry.
pub(crate) fn payloads(input: &[u8]) {
    log_payload::decode_put(input);
    let payload = Bytes::copy_from_slice(input);
    if let Ok(mut request) = log_payload::decode(&payload) {
        let encoded = Bytes::from(log_payload::encode(&request));
        // An entry that was read can have a password, but none may be written.
        if let LogOperation::Auth(operation) = &mut request.operation
            && let AuthOperation::Authenticate(InternalAuthenticateRequest { password, .. })
            | AuthOperation::UserAdd(AuthUserAddRequest { password, .. })
            | AuthOperation::UserChangePassword(AuthUserChangePasswordRequest { password, .. }) = operation
        {
            *password = Default::default();
        }
        assert_eq!(log_payload::decode(&encoded).as_ref(), Ok(&request));
    }
}

/// Bytes that enter the log unchanged. A canonical message has to be encoded to the same bytes.
pub(crate) fn canonical_form(input: &[u8]) {
    let message = Bytes::copy_from_slice(input);
    if canonical::is_canonical(&canonical::PUT, input) {
        let put: PutRequest = decode(&message).expect("what is canonical decodes");
        assert_eq!(encode(&put), input, "a canonical put is what we would write");
    }
    if canonical::is_canonical(&canonical::TXN, input) {
        decode::<TxnRequest>(&message).expect("what is canonical decodes");
    }
}

/// The size of each segment in [`log`], a multiple of the block size.
pub(crate) const SEGMENT_BYTES: u64 = 32 << 10;

/// The WAL configuration in these tests.
pub(crate) fn log_config() -> wal::WalConfig {
    let (segment_bytes_first, segment_bytes) = (SEGMENT_BYTES, SEGMENT_BYTES);
    wal::WalConfig {
        segment_bytes_first,
        segment_bytes,
        batch_bytes_max: 6 << 10,
        ..wal::WalConfig::standard()
    }
}

/// The concatenated segments of a WAL. All but the last have `SEGMENT_BYTES`.
pub(crate) fn log(input: &[u8]) {
    // Rejecting the WAL is a valid result.
    std::hint::black_box(recover(input)).ok();
    let images = input.chunks(SEGMENT_BYTES as usize).zip(1..);
    let segments = images.map(|(image, number)| SegmentBlock { number, bytes: image.to_vec() });
    let left = wal::salvage(RecoveryStart::WHOLE, segments.collect(), None);
    let gaps = left.gaps_after(LogIndex(0));
    assert!(gaps.iter().all(|(first, last)| first <= last && !left.entries.contains_key(first)));
    let mut remains = wal::IntactWalState::default();
    for (image, number) in input.chunks(SEGMENT_BYTES as usize).zip(1..) {
        remains.add_segment(&log_config(), number, Some(image));
        std::hint::black_box(wal::verify(number, image.len() as u64, image)).ok();
    }
    std::hint::black_box(remains.floor(wal::Lsn(0), wal::EndMark::decode(input)));
}

/// The marker of a repair, without its header and its checksum.
pub(crate) fn repair_marker(input: &[u8]) {
    let checksum = format!("\n{:08x}\n", crc32c::crc32c(input));
    if let Some(marker) = RepairMarker::decode(&[&wal::repair_header(), input, checksum.as_bytes()].concat())
    {
        assert_eq!(RepairMarker::decode(&marker.encode()).as_ref(), Some(&marker));
        std::hint::black_box(marker.confirm(|_| Some(marker.members.clone()))).ok();
    }
}

/// A segment of records, some of which may be salvageable from a corrupt file.
pub(crate) fn records(input: &[u8]) {
    let (pages, newest) = (PageSource::HEAP, Revision::MAX);
    let Some(segment) = salvage_segment(1, input, input.len() + 9, None, None, newest, pages).segment else {
        return;
    };
    let revision = segment.0.span()[1].0;
    let marks = StoreMetadata { revision, compact_revision: -1, cleaned_revision: 0, next_file: 2, keys: 0 };
    drop(rebuild(marks, vec![segment], None, 1, pages));
}

fn recover(input: &[u8]) -> Result<(), WalError> {
    let images: Vec<Bytes> = input.chunks(SEGMENT_BYTES as usize).map(Bytes::copy_from_slice).collect();
    let head = |bytes: &Bytes| bytes[..bytes.len().min(SEGMENT_HEADER_BYTES)].to_vec();
    let blocks = images.iter().zip(1..).map(|(image, number)| SegmentBlock { number, bytes: head(image) });
    let mut recovery = WalRecovery::new(log_config(), RecoveryStart::WHOLE, blocks.collect())?;
    let mut last = 0;
    let mut follows = |index: u64| {
        assert_eq!(index, last + 1, "entries have no gaps");
        last = index;
    };
    while let Some(number) = recovery.poll_segment() {
        recovery.handle_segment(number, images[number as usize - 1].clone())?;
        recovery.drain_committed(|entry| follows(entry.index.0));
    }
    match recovery.finish(None)? {
        RecoveryOutcome::NoLog(_) => {}
        RecoveryOutcome::Log(found) => found.entries.iter().for_each(|entry| follows(entry.index.0)),
    }
    Ok(())
}

/// The database, the Raft snapshot and the WAL of an etcd member, preceded by the lengths of the first two. The
/// input is also parsed as the later lines of a received snapshot's `InstallMark`.
pub(crate) fn etcd_files(input: &[u8]) {
    let lines = String::from_utf8_lossy(&input[..input.len().min(4_096)]);
    for known in ["1 2 3 4\n", "1 2 3 4\n5 6\n7 8\n9\n"] {
        drop(InstallMark::parse(&format!("{known}{lines}")));
    }
    let Some((lengths, files)) = input.split_first_chunk::<8>() else { return };
    let length = |at: usize| u32::from_le_bytes(lengths[at..at + 4].try_into().expect("four bytes")) as usize;
    let (database, rest) = files.split_at(length(0).min(files.len()));
    arriving_database(database);

    let (snapshot, log) = rest.split_at(length(4).min(rest.len()));
    let name = SegmentName { sequence: 0, index: 0 };
    let files = SourceFiles {
        database,
        received: Vec::new(),
        snapshots: vec![Bytes::copy_from_slice(snapshot)],
        log: vec![EtcdWalSegment { name, bytes: Bytes::copy_from_slice(log) }],
    };
    let Ok(mut source) = EtcdSource::of_member(&files).or_else(|_| EtcdSource::from_database(database))
    else {
        return;
    };
    while let Ok(Some((key, value))) = source.records.next() {
        if KeyRecord::decode(key, value).is_err() {
            return;
        }
    }
}

/// A database that announces its records, in parts.
fn arriving_database(database: &[u8]) -> Option<()> {
    let mut arriving = ArrivingDatabase::announced_by(database.iter(), PageSource::HEAP)?;
    database.chunks(1_001).try_for_each(|part| arriving.add(part).map(drop)).ok()?;
    EtcdSource::from_other_pages(&arriving.finish().ok()?.0).map(drop).ok()
}

/// Member 1 or 2 of a cluster. Each requests the streams of the other.
pub(crate) fn member(id: u64) -> PeerTransport {
    let url = |id: u64| vec![format!("http://m{id}")];
    let (member, urls, election_timeout) = (MemberId(id), url(id), Duration::from_secs(1));
    let version = "3.7.0".to_owned();
    let timeouts = peers::PeerTimeouts::default();
    let mut peers = PeerTransport::new(peers::PeerConfig {
        member,
        cluster: 7,
        version,
        urls,
        election_timeout,
        timeouts,
        avoids_leading: false,
    });
    peers.set_members(NOW, &[MemberContact { id: MemberId(3 - id), urls: url(3 - id) }], &[]);
    peers.handle_timeout(NOW);
    peers
}

/// The fixed time in these tests.
pub(crate) const NOW: Monotonic = Monotonic(1);

/// Executes all effects that a member requests. Returns the connections that it has opened, and all bytes that it
/// has written.
pub(crate) fn carry_out(peers: &mut PeerTransport) -> (Vec<ConnectionId>, Vec<u8>) {
    let (mut dialled, mut written) = (Vec::new(), Vec::new());
    while let Some(effect) = peers.poll_effect(NOW) {
        match effect {
            PeerEffect::Dial { connection, .. } => {
                dialled.push(connection);
                peers.handle_connected(NOW, connection);
            }
            PeerEffect::Write { connection, pieces } => {
                written.extend(pieces.concat());
                peers.handle_written(NOW, connection);
            }
            PeerEffect::Requested { request, .. } => {
                peers.respond(NOW, request, &PeerResponse::InternalError)
            }
            PeerEffect::Snapshot(SnapshotEvent::Ends(connection)) => {
                peers.respond_to_snapshot(NOW, connection, Ok(()))
            }
            PeerEffect::Snapshot(SnapshotEvent::Wanted(to)) => peers.send_snapshot_part(to, &Bytes::new()),
            PeerEffect::Snapshot(SnapshotEvent::Part { connection, bytes }) => {
                peers.handle_snapshot_part_written(NOW, connection, bytes.len());
            }
            _ => {}
        }
    }
    (dialled, written)
}

/// A discovery service's responses to several calls, which arrive in fragments.
pub(crate) fn services(input: &[u8]) {
    let mut client = GrpcClient::new("a:1".to_owned(), false);
    let (mut rest, mut turn, mut has_response) = (input, input.len(), true);
    while !rest.is_empty() {
        if has_response && client.call("/a.B/C", &[("token", "t")], b"message").is_err() {
            return;
        }
        turn = turn.wrapping_mul(31).wrapping_add(7);
        let (part, after) = rest.split_at((1 + turn % 500).min(rest.len()));
        let Ok(respond) = client.receive(part) else { return };
        has_response = respond.is_some();
        if let Some(Ok(message)) = respond {
            assert!(message.len() <= etchd_stdx::limits::discovery::RESPONSE_BYTES_MAX);
            let registry = DiscoveryRegistry::new("t", 1);
            drop(registry::read_entries(&message).map(|entries| registry.registration_state(entries, 2)));
            drop(login::read_token(&message));
        }
        client.take_output();
        rest = after;
    }
}

/// The object names in backup storage, one per line, followed by the contents of the last object.
pub(crate) fn backups(input: &[u8]) {
    let (mut objects, mut rest) = (Vec::new(), input);
    while let Some(end) = rest.iter().position(|byte| *byte == b'\n')
        && let Some(object) = std::str::from_utf8(&rest[..end]).ok().and_then(BackupObject::parse)
    {
        objects.push(object);
        rest = &rest[end + 1..];
    }
    if let Some(Ok(changes)) =
        objects.last().map(|last| ChangeBatch::decode_object(last, Bytes::copy_from_slice(rest)))
    {
        changes.commits.iter().flat_map(|commit| &commit.events).for_each(|event| drop(event.key_value()));
    }
    let catalogue = BackupCatalogue::new(objects);
    for span in catalogue.spans() {
        let chain = catalogue.chain(span.chain);
        for point in [
            RestorePoint::Revision(span.oldest),
            RestorePoint::Revision(span.last.revision),
            RestorePoint::Newest,
        ] {
            assert!(chain.plan(point).is_some(), "{point:?} of {span:?}");
        }
        for point in
            [RestorePoint::Revision(span.oldest), RestorePoint::Time(span.last.time), RestorePoint::Newest]
        {
            let catalogue = &mut catalogue.clone();
            assert!(
                RestorePointSearch { catalogue, source: &Unreadable, now: 0, warnings: Vec::new() }
                    .state_at(point)
                    .is_err()
            );
        }
        let mut retention = Retention::new(Duration::from_secs(1));
        let expired = retention.expired((&catalogue, &[]), &Unreadable, span.chain, Monotonic(0)).objects;
        assert!(chain.bases.iter().any(|base| !expired.contains(base)), "the own chain keeps a base");
    }
}

/// Backup storage whose objects are all unreadable.
struct Unreadable;

impl replay::ObjectSource for Unreadable {
    fn load(&self, base: &BackupObject, _: &[BackupObject]) -> Result<(Bytes, Vec<Bytes>), ReadError> {
        Err(ReadError::corrupt(base)(String::new()))
    }

    fn changes(&self, objects: &[BackupObject]) -> impl Iterator<Item = Result<ChangeBatch, ReadError>> {
        objects.iter().map(|object| Err(ReadError::corrupt(object)(String::new())))
    }
}

/// Parses the input as a DNS response and as a `resolv.conf`.
pub(crate) fn names(input: &[u8]) {
    for by_datagram in [true, false] {
        if let dns::DnsOutcome::Services(services) = dns::read_answer(7, NAME, input, by_datagram) {
            assert!(!services.is_empty() && services.is_sorted());
        }
    }
    let settings = dns::ResolverSettings::read(&String::from_utf8_lossy(input));
    assert!(!settings.servers.is_empty() && settings.attempts > 0);
    settings.names(NAME);
}

/// The name that [`names`] queries.
pub(crate) const NAME: &str = "_a._tcp.b";

/// Input from a peer. The first byte selects whether it arrives on an accepted or on a dialled connection.
pub(crate) fn peers(input: &[u8]) {
    let Some((choice, mut rest)) = input.split_first() else { return };
    let mut peers = member(1);
    let accepted = peers.handle_accepted(NOW);
    let (mut connections, _) = carry_out(&mut peers);
    connections.insert(0, accepted);
    let connection = connections[usize::from(*choice) % connections.len()];
    let mut turn = input.len();
    while !rest.is_empty() {
        turn = turn.wrapping_mul(31).wrapping_add(7);
        let (part, after) = rest.split_at((1 + turn % 500).min(rest.len()));
        peers.handle_bytes(NOW, connection, part);
        carry_out(&mut peers);
        rest = after;
    }
    peers.handle_closed(NOW, connection);
}
