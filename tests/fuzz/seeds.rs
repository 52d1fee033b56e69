//! Valid inputs, made by our own encoders.

use bytes::Bytes;
use etchd_consensus::raft::{
    ConfState, Entry, EntryKind, HardState, MemberId, Message, MessageKind, SnapshotMeta, Ticket,
};
use etchd_consensus::wal::{Identity, Outcome, Recovery, RecoveryStart, SEGMENT_HEADER_BYTES, Writer};
use etchd_protocol::wire::dns;
use etchd_protocol::wire::grpc::request;
use etchd_protocol::wire::grpc::{gzip, message, status};
use etchd_protocol::wire::h2::frame::{self, FrameHead, PREFACE, flag, kind, setting};
use etchd_state::api::codec::encode;
use etchd_state::api::log_payload;
use etchd_state::api::requests::*;
use etchd_stdx::types::{LogIndex, Term};
use etchd_store::mvcc::Store;

use super::targets::{NAME, NOW, SEGMENT_BYTES, carry_out, log_config, member};

const REPAIR_MARKER: &str = r#"{"cluster_id":1,"member_id":2,"floor":[4,3,9],"reason":"r","file":"f","mismatch":false,"stage":"rebuilding","members":[{"id":2,"peerURLs":["http://a:1"]},{"id":3,"peerURLs":["http://b:1"]}]}"#;

/// The valid inputs of a target.
pub(crate) fn of(target: &str) -> Vec<Vec<u8>> {
    match target {
        "frames" => connections(),
        "http1" => requests_over_http1(),
        "hpack" => vec![blocks(false), blocks(true)],
        "grpc" => vec![bodies()],
        "requests" => roots(),
        "log_payload" => payloads(),
        "canonical" => roots().into_iter().map(|root| root[1..].to_vec()).collect(),
        "log" => vec![log(1), log(20), log(120)],
        "repair_marker" => vec![REPAIR_MARKER.into()],
        "records" => vec![records(1), records(60)],
        "etcd_files" => vec![
            etcd_files([OLD_DATABASE, OLD_SNAPSHOT, OLD_LOG]),
            etcd_files([NEW_DATABASE, NEW_SNAPSHOT, NEW_LOG]),
        ],
        "peers" => links(),
        "services" => vec![responses_of_services()],
        "names" => {
            vec![response_of_names(), b"nameserver 10.0.0.1\nsearch a b.\noptions ndots:3 timeout:1".to_vec()]
        }
        "json" => bodies_in_json(),
        "backups" => vec![backup()],
        "configuration" => configurations(),
        "certificates" => super::certificates::seeds(),
        "tls" => super::tls::seeds(),
        other => panic!("{other} has no seeds"),
    }
}

fn backup() -> Vec<u8> {
    let objects = [("base", 2, 3), ("changes", 1, 4), ("base", 4, 5), ("changes", 4, 4), ("changes", 4, 5)];
    let name = |(kind, after, last)| {
        format!("{:016x}/{:013}-{:08x}/{kind}-{after:019}-{last:019}-{last:013}.gz\n", 1, 2, 3)
    };
    [objects.map(name).concat().as_bytes(), b"\x0a\x0b\x08\x05\x22\x07\x12\x05\x0a\x01k\x18\x05"].concat()
}

fn configurations() -> Vec<Vec<u8>> {
    let files = [
        include_str!("../compat/settings/samples/by-hand.yml"),
        include_str!("../compat/settings/samples/rke2.yml"),
        "x: &x {client-cert-auth: y, cert-file: 'c', key-file: \"\\u006b\"}\nclient-transport-security:\n  <<: [*x, {}]\n",
        "%YAML 1.1\n--- !!map\nquota-backend-bytes: 8.589934592e+09\nname: >-\n  a\n  b\n? snapshot-count\n: 0x10\n...\n",
    ];
    files.map(|text| text.as_bytes().to_vec()).into()
}

fn raw(out: &mut Vec<u8>, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
    out.extend_from_slice(&FrameHead { length: payload.len() as u32, kind, flags, stream }.to_bytes());
    out.extend_from_slice(payload);
}

fn head(path: &str, extra: &[(&str, &str)]) -> Vec<u8> {
    request::block(path, "etchd", extra)
}

fn framed(message: &[u8], compressed: bool) -> Vec<u8> {
    [&message::prefix(compressed, message.len())[..], message].concat()
}

fn connections() -> Vec<Vec<u8>> {
    let mut out = PREFACE.to_vec();
    frame::write_settings(&mut out, &[(setting::INITIAL_WINDOW_SIZE, 100), (setting::HEADER_TABLE_SIZE, 0)]);
    frame::write_settings_ack(&mut out);
    let put = encode(&PutRequest {
        key: Bytes::from_static(b"k"),
        value: Bytes::from_static(b"v"),
        ..Default::default()
    });
    for (number, extra) in [
        vec![],
        vec![("grpc-timeout", "5m")],
        vec![("grpc-encoding", "gzip")],
        vec![("token", "abc"), ("hasleader", "true"), ("x-bin", "AAAA")],
    ]
    .iter()
    .enumerate()
    {
        let stream = 1 + 2 * number as u32;
        let block = head("/etcdserverpb.KV/Put", extra);
        let (first, second) = block.split_at(block.len() / 2);
        raw(&mut out, kind::HEADERS, 0, stream, first);
        raw(&mut out, kind::CONTINUATION, flag::END_HEADERS, stream, second);
        let gzipped = gzip::deflate(&put);
        let body = if number == 2 { framed(&gzipped, true) } else { framed(&put, false) };
        raw(&mut out, kind::DATA, 0, stream, &body[..3]);
        raw(&mut out, kind::DATA, flag::END_STREAM, stream, &body[3..]);
    }
    raw(&mut out, kind::HEADERS, flag::END_HEADERS, 9, &head("/etcdserverpb.Watch/Watch", &[]));
    let watch = encode(&WatchRequest::Create(WatchCreateRequest::default()));
    raw(&mut out, kind::DATA, 0, 9, &framed(&watch, false));
    raw(&mut out, kind::WINDOW_UPDATE, 0, 9, &1_u32.to_be_bytes());
    raw(&mut out, kind::WINDOW_UPDATE, 0, 0, &1_000_u32.to_be_bytes());
    raw(&mut out, kind::PING, 0, 0, &[1; 8]);
    raw(&mut out, kind::PRIORITY, 0, 9, &[0, 0, 0, 1, 2]);
    raw(&mut out, kind::DATA, flag::PADDED, 9, &[2, 0, 0, 0]);
    raw(&mut out, kind::HEADERS, flag::END_HEADERS | flag::END_STREAM, 9, &[]);
    raw(&mut out, kind::HEADERS, flag::END_HEADERS, 11, &head("/grpc.health.v1.Health/Watch", &[]));
    raw(&mut out, kind::DATA, flag::END_STREAM, 11, &framed(&[], false));
    raw(&mut out, kind::RST_STREAM, 0, 9, &8_u32.to_be_bytes());
    raw(&mut out, kind::GOAWAY, 0, 0, &[0; 8]);
    // A message that becomes a thousand times longer when it is decompressed.
    let mut bomb = PREFACE.to_vec();
    frame::write_settings(&mut bomb, &[]);
    raw(
        &mut bomb,
        kind::HEADERS,
        flag::END_HEADERS,
        1,
        &head("/etcdserverpb.KV/Put", &[("grpc-encoding", "gzip")]),
    );
    raw(&mut bomb, kind::DATA, flag::END_STREAM, 1, &framed(&gzip::deflate(&vec![0; 1 << 20]), true));
    vec![out, bomb, requests_over_http1().remove(0)]
}

fn responses_of_services() -> Vec<u8> {
    let mut out = Vec::new();
    frame::write_settings(&mut out, &[(setting::INITIAL_WINDOW_SIZE, 1_000)]);
    // A response header, and a key with its revision and its value.
    let message = b"\x0a\x02\x18\x05\x12\x0e\x0a\x03key\x10\x05\x2a\x05a=b:1";
    let end = flag::END_HEADERS | flag::END_STREAM;
    for stream in [1, 3, 5] {
        raw(&mut out, kind::HEADERS, flag::END_HEADERS, stream, status::HEAD);
        raw(&mut out, kind::DATA, flag::PADDED, stream, &[&[1][..], &framed(message, false), &[0]].concat());
        let (first, second) = status::TRAILERS_OK.split_at(4);
        raw(&mut out, kind::HEADERS, flag::END_STREAM, stream, first);
        raw(&mut out, kind::CONTINUATION, flag::END_HEADERS, stream, second);
        raw(&mut out, kind::PING, 0, 0, &[1; 8]);
    }
    let rejection = status::trailers_only_block(200, b"", status::Code::NotFound, "none, 100 %");
    raw(&mut out, kind::HEADERS, end, 7, &rejection);
    raw(&mut out, kind::RST_STREAM, 0, 7, &[0; 4]);
    raw(&mut out, kind::GOAWAY, 0, 0, &[0, 0, 0, 7, 0, 0, 0, 0]);
    out
}

/// An answer with an alias, and with a record of the service whose name is [`NAME`].
fn response_of_names() -> Vec<u8> {
    let mut response = dns::query(7, NAME).expect("it is a name");
    let query_bytes = response.len() - 11;
    response[2..12].copy_from_slice(&[0x81, 0x80, 0, 1, 0, 2, 0, 0, 0, 1]);
    let records = b"\xc0\x0c\0\x05\0\x01\0\0\0\x3c\0\x04\x01c\xc0\x0c\xc0\x0c\0\x21\0\x01\0\0\0\x3c\0\x0a\0\x01\0\x02\x09\x4c\x01d\xc0\x0c";
    response.splice(query_bytes..query_bytes, records.iter().copied());
    assert!(matches!(dns::read_answer(7, NAME, &response, true), dns::Answer::Services(_)));
    response
}

fn requests_over_http1() -> Vec<Vec<u8>> {
    let chunked = "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n4;x=y\r\nabcd\r\n0\r\nA: b\r\n\r\n";
    let sized =
        "POST /v3/kv/put HTTP/1.1\r\nHost: a\r\nContent-Length: 4\r\nExpect: 100-continue\r\n\r\nabcd";
    let get = "GET /health?a=b HTTP/1.1\r\nHost: a\r\n\r\n";
    let old = "GET /metrics HTTP/1.0\r\nConnection: keep-alive\r\n\r\n";
    vec![format!("{get}{chunked}{sized}{old}").into_bytes(), chunked.into(), sized.into()]
}

fn bodies_in_json() -> Vec<Vec<u8>> {
    let txn = r#"{"compare":[{"key":"YQ==","target":"VALUE","value":"Yg"}],
        "success":[{"request_range":{"key":"YQ==","limit":"5","sortOrder":2}},{"requestTxn":{"failure":[{}]}}]}"#;
    let watch = r#"{"create_request":{"key":"YQ==","filters":["NOPUT",1],"x":[1e3,-0.5,null]}}{"progress_request":{}}"#;
    let grant = r#"{"name":"\u00e9\n","perm":{"permType":"WRITE","key":"_-8="}}"#;
    let range = r#"{"key":"YQ\n==","range_end":"\u0059R","limit":"9.25e2","revision":-500e-2,"sort_order":"NONE","x":"\ud83d\ude00"} x"#;
    let lone = r#"{"key":null,"limit":"5 ,","y":"\ud800\u0041"}"#;
    let member = r#"{"peerURLs":["http://a:1","\"\\\/\b\f\r\t",""],"isLearner":true,"is_learner":false}"#;
    let nested = format!("{}{{}}{}", r#"{"success":[{"request_txn":"#.repeat(20), "}]}".repeat(20));
    let bodies = [(0, txn), (0, &nested), (1, range), (1, lone), (2, watch), (3, grant), (4, member)];
    bodies.map(|(path, body)| [&[path], body.as_bytes()].concat()).to_vec()
}

fn blocks(huffman: bool) -> Vec<u8> {
    let mut out = Vec::new();
    for number in 0..8 {
        let mut block = if number == 4 { vec![0x20, 0x3f, 0xe1, 0x1f] } else { Vec::new() };
        block.extend_from_slice(&head("/etcdserverpb.KV/Range", &[("token", "abcdef")]));
        block.extend_from_slice(&[0x40, 1, b'x', 3, b'0', b'0' + number, b'z', 0xbe, 0x7e, 2, b'a', b'b']);
        if huffman {
            block.extend_from_slice(&[
                0x41, 0x8c, 0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff,
            ]);
        }
        out.extend_from_slice(&(block.len() as u16).to_be_bytes());
        out.extend_from_slice(&block);
    }
    out
}

fn bodies() -> Vec<u8> {
    let text: Vec<u8> = (0..3_000_u32).map(|number| (number % 251) as u8).collect();
    [framed(b"", false), framed(&text, false), framed(&gzip::deflate(&text), true), framed(b"abc", false)]
        .concat()
}

fn range() -> RangeRequest {
    RangeRequest {
        key: Bytes::from_static(b"key"),
        range_end: Bytes::from_static(b"kez"),
        limit: 7,
        revision: 300,
        keys_only: true,
        ..RangeRequest::default()
    }
}

fn txn(depth: usize) -> TxnRequest {
    let put = PutRequest {
        key: Bytes::from_static(b"key"),
        value: Bytes::from_static(&[7; 40]),
        ..Default::default()
    };
    let mut success = vec![RequestOp::Put(put), RequestOp::Range(range()), RequestOp::None];
    if depth > 0 {
        success.push(RequestOp::Txn(txn(depth - 1)));
    }
    TxnRequest { compare: vec![Compare::default(); 2], success, failure: vec![RequestOp::Range(range())] }
}

fn roots() -> Vec<Vec<u8>> {
    let messages = [
        (0, encode(&range())),
        (
            1,
            encode(&PutRequest {
                key: Bytes::from_static(b"key"),
                lease: -1,
                prev_kv: true,
                ..Default::default()
            }),
        ),
        (
            2,
            encode(&DeleteRangeRequest {
                key: Bytes::from_static(b"\0"),
                prev_kv: true,
                ..Default::default()
            }),
        ),
        (3, encode(&txn(0))),
        (3, encode(&txn(20))),
        (4, encode(&CompactionRequest { revision: 1 << 40, physical: true })),
        (5, encode(&LeaseGrantRequest::new(60, 9))),
        (
            9,
            encode(&WatchRequest::Create(WatchCreateRequest {
                key: Bytes::from_static(b"watched"),
                start_revision: 5,
                filters: WatchFilters { no_put: true, no_delete: true, has_unknown: false },
                ..WatchCreateRequest::default()
            })),
        ),
        (9, encode(&WatchRequest::Cancel(WatchCancelRequest { watch_id: 3 }))),
        (13, encode(&LeaseTimeToLiveRequest { id: 4, keys: true })),
        (16, encode(&HealthCheckRequest { service: "etcd".into() })),
        (
            18,
            encode(&MemberAttributes {
                member_id: 5,
                name: "m".into(),
                client_urls: vec!["http://a".into()],
            }),
        ),
        (19, encode(&Compare::default())),
    ];
    messages.into_iter().map(|(root, message)| [&[root][..], &message].concat()).collect()
}

fn payloads() -> Vec<Vec<u8>> {
    let header = log_payload::Header { id: 77, ..Default::default() };
    vec![
        log_payload::encode_typed(&header, &txn(3)),
        log_payload::encode_typed(&header, &LeaseGrantRequest::new(60, 9)),
        log_payload::encode_typed(&header, &CompactionRequest { revision: 3, physical: false }),
        log_payload::encode_put(&header, &PutView { key: b"key", value: b"value", ..PutView::default() }),
    ]
}

/// A segment with this number of changes.
fn records(changes: usize) -> Vec<u8> {
    let mut store = Store::new(1);
    for change in 0..changes {
        store.put(&[b'a' + change as u8 % 9], &vec![7; change * 5], 1 + change as i64 % 3);
        if change % 4 == 3 {
            store.delete(b"c");
        }
        store.end_txn();
    }
    store.cut().segments[0].image.bytes().to_vec()
}

/// The segments of a log with this number of entries.
fn log(entries: u64) -> Vec<u8> {
    let config = log_config();
    let recovery = Recovery::new(config, RecoveryStart::WHOLE, Vec::new()).expect("no file, no fault");
    let Ok(Outcome::NoLog(none)) = recovery.finish(None) else { panic!("there is no log") };
    let (fresh, resume) = none.create(&config, 0x5a17, Identity { cluster_id: 1, member_id: 2 });
    let mut image = vec![0; SEGMENT_BYTES as usize];
    image[SEGMENT_HEADER_BYTES..][..fresh.batches.len()].copy_from_slice(&fresh.batches);
    image[..fresh.header.len()].copy_from_slice(&fresh.header);
    let first = fresh.number;
    let mut writer = Writer::resume(config, resume);
    let mut buffer = Vec::new();
    for index in 1..=entries {
        let payload = Bytes::from(vec![index as u8; 100 + (index as usize * 37) % 900]);
        let entry = Entry { term: Term(1), index: LogIndex(index), kind: EntryKind::Normal, payload };
        let state =
            HardState { term: Term(1), commit: LogIndex(index.saturating_sub(3)), ..HardState::default() };
        writer.append(Ticket(index), Some(state), vec![entry]);
        loop {
            if let Some(need) = writer.poll_segment() {
                image.resize(((need.number - first + 1) * SEGMENT_BYTES) as usize, 0);
                writer.handle_segment_ready(need.number);
            }
            let Some(write) = writer.poll_write(&mut buffer) else { break };
            let at = ((write.segment - first) * SEGMENT_BYTES + write.offset) as usize;
            image[at..at + write.bytes].copy_from_slice(&buffer[..write.bytes]);
            writer.handle_written(write.token, write.bytes).expect("the write went well");
        }
    }
    image
}

const OLD_DATABASE: &[u8] = include_bytes!("../../src/pure/sequencer/etcd/cases/3.5.1/db.gz");
const OLD_SNAPSHOT: &[u8] = include_bytes!("../../src/pure/sequencer/etcd/cases/3.5.1/snap.gz");
const OLD_LOG: &[u8] = include_bytes!("../../src/pure/sequencer/etcd/cases/3.5.1/wal.gz");
const NEW_DATABASE: &[u8] = include_bytes!("../../src/pure/sequencer/etcd/cases/3.7.3/db.gz");
const NEW_SNAPSHOT: &[u8] = include_bytes!("../../src/pure/sequencer/etcd/cases/3.7.3/snap.gz");
const NEW_LOG: &[u8] = include_bytes!("../../src/pure/sequencer/etcd/cases/3.7.3/wal.gz");

/// Files that real members of etcd have left.
fn etcd_files(files: [&[u8]; 3]) -> Vec<u8> {
    let files = files.map(|file| gzip::inflate(file, 1 << 20).expect("packed"));
    let length = |file: &[u8]| (file.len() as u32).to_le_bytes();
    [&length(&files[0])[..], &length(&files[1]), &files[0], &files[1], &files[2]].concat()
}

/// What member 2 sends to member 1, on its own connections and on the streams that member 1 has requested.
fn links() -> Vec<Vec<u8>> {
    let to = |kind| Message { kind, to: MemberId(1), from: MemberId(2), term: Term(3), ..Message::default() };
    let said = |choice: u8, bytes: Vec<u8>| [vec![choice], bytes].concat();
    let mut member_2 = member(2);
    let requests_streams = carry_out(&mut member_2).1;
    member_2.send(NOW, vec![to(MessageKind::Vote)]);
    let posts = carry_out(&mut member_2).1;
    let conf_state = ConfState { voters: vec![MemberId(2)], learners: vec![MemberId(1)] };
    let snapshot = Some(SnapshotMeta { conf_state, index: LogIndex(5), term: Term(2) });
    member_2.send_snapshot(NOW, &Message { snapshot, ..to(MessageKind::Snapshot) }, b"{}");
    let sends_snapshot = carry_out(&mut member_2).1;

    let listener = member_2.handle_accepted(NOW);
    member_2.handle_bytes(NOW, listener, &carry_out(&mut member(1)).1);
    let entries = (1..4).map(|index| Entry {
        index: LogIndex(index),
        term: Term(3),
        payload: Bytes::from_static(b"payload"),
        ..Entry::default()
    });
    let append = Message { entries: entries.collect(), ..to(MessageKind::Append) };
    let next = Message { index: LogIndex(3), log_term: Term(3), ..to(MessageKind::Append) };
    member_2.send(NOW, vec![append, next]);
    let appends = carry_out(&mut member_2).1;
    vec![said(0, requests_streams), said(0, posts), said(0, sends_snapshot), said(1, appends)]
}
