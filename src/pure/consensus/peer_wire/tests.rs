use bytes::Bytes;

use super::*;
use crate::raft::{ConfState, Entry, EntryKind, HardState, MemberId, Message, MessageKind, SnapshotMeta};
use etchd_stdx::limits::peers::{ENTRIES_MAX, FRAME_BYTES_MAX};
use etchd_stdx::prng::Prng;
use etchd_stdx::types::{LogIndex, Term};

fn bytes(hex: &str) -> Bytes {
    let digits: Vec<u8> = hex.chars().filter_map(|c| c.to_digit(16)).map(|digit| digit as u8).collect();
    assert!(digits.len().is_multiple_of(2));
    digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect()
}

/// A leader with etcd 3.5.1 sent this message to its learner. It has every field, and a snapshot with
/// index 0.
#[test]
fn a_heartbeat_of_etcd_is_read() {
    let wire = bytes(
        "0808 109cb9e6fbceacf5abd101 18e098a5a1ccb891d851 2002 2800 3000 40b529 4a0a12080a02280010001800 5000 5800",
    );
    let heartbeat = Message {
        kind: MessageKind::Heartbeat,
        to: MemberId(0xd157d564ef799c9c),
        from: MemberId(0x51b045c4c4294c60),
        term: Term(2),
        commit: LogIndex(5301),
        ..Message::default()
    };
    let envelope = decode_message(&wire).expect("well formed").expect("it travels");
    assert_eq!(envelope, MessageEnvelope { message: heartbeat, snapshot_data: Bytes::new() });
}

/// Link heartbeats in both forms: that of etcd up to 3.6, and that of later versions.
#[test]
fn heartbeats_of_the_link_are_left_out() {
    let old = "000000000000001e 08081000180020002800300040004a0a12080a0228001000180050005800";
    let new = "0000000000000002 0808";
    let mut decoder = StreamDecoder::new(StreamKind::Message, MemberId(1), MemberId(2));
    decoder.push(&bytes(old));
    decoder.push(&bytes(new));
    decoder.push(&bytes("0000000000000004 08061005"));
    let behind = Message { kind: MessageKind::VoteResponse, to: MemberId(5), ..Message::default() };
    assert_eq!((decoder.decode(), decoder.decode()), (Ok(Some(behind)), Ok(None)));
    let mut ours = Vec::new();
    StreamEncoder::new(StreamKind::Message).encode_heartbeat(&mut ours);
    assert_eq!(ours, bytes(new));
}

fn append(term: u64, index: u64, entries: u64, commit: u64) -> Message {
    let entries = (1..=entries).map(|nth| Entry {
        term: Term(term),
        index: LogIndex(index + nth),
        kind: EntryKind::Normal,
        payload: Bytes::from(vec![7; nth as usize]),
    });
    Message {
        kind: MessageKind::Append,
        to: MemberId(2),
        from: MemberId(1),
        term: Term(term),
        log_term: Term(term),
        index: LogIndex(index),
        entries: entries.collect(),
        commit: LogIndex(commit),
        ..Message::default()
    }
}

/// A leader with etcd 3.5.1 began its stream to a new learner like this: heartbeats, then a whole message,
/// then frames with entries only.
#[test]
fn appends_are_whole_once_and_then_only_entries() {
    let mut encoder = StreamEncoder::new(StreamKind::Append);
    let mut wire = Vec::new();
    encoder.encode_heartbeat(&mut wire);
    let first = append(2, 5301, 1, 5302);
    encoder.encode(&first, &mut wire);
    assert_eq!(wire[..2], [0, 2]);
    let second_at = wire.len();
    let second = append(2, 5302, 1, 5303);
    encoder.encode(&second, &mut wire);
    let entry = "1002 18b729 220107";
    let expected = bytes(&format!("01 0000000000000001 0000000000000008 {entry} 00000000000014b7"));
    assert_eq!(wire[second_at..], expected);
    // After an append without entries comes one of another term, which is sent whole again.
    let (third, fourth) = (append(2, 5303, 0, 5303), append(3, 5303, 2, 5303));
    encoder.encode(&third, &mut wire);
    let fourth_at = wire.len();
    encoder.encode(&fourth, &mut wire);
    assert_eq!(wire[fourth_at], 2);

    for step in [1, 3, wire.len()] {
        let mut decoder = StreamDecoder::new(StreamKind::Append, MemberId(1), MemberId(2));
        let mut seen = Vec::new();
        for part in wire.chunks(step) {
            decoder.push(part);
            while let Some(message) = decoder.decode().expect("well formed") {
                seen.push(message);
            }
        }
        assert_eq!(seen, [&first, &second, &third, &fourth].map(Clone::clone));
    }
}

/// A client can cause an entry larger than the 64 MiB that etcd allows for a snapshot header.
#[test]
fn a_very_large_entry_travels() {
    let mut large = append(2, 5, 1, 5);
    large.entries[0].payload = Bytes::from(vec![9; 160 << 20]);
    for channel in [StreamKind::Append, StreamKind::Message] {
        let (mut encoder, mut wire) = (StreamEncoder::new(channel), Vec::new());
        // On the append channel, the second message is an entries frame.
        let mut next = large.clone();
        (next.index, next.entries[0].index) = (LogIndex(6), LogIndex(7));
        encoder.encode(&large, &mut wire);
        encoder.encode(&next, &mut wire);
        let mut decoder = StreamDecoder::new(channel, MemberId(1), MemberId(2));
        decoder.push(&wire);
        assert!(decoder.decode() == Ok(Some(large.clone())) && decoder.decode() == Ok(Some(next)));
    }
}

/// An append is sent in full if it continues the receiver's log but the preceding entry has a different term.
/// Otherwise the receiver would decode it as an append of the old term.
#[test]
fn a_new_term_is_never_left_out() {
    let mut encoder = StreamEncoder::new(StreamKind::Append);
    let mut wire = Vec::new();
    encoder.encode(&append(2, 10, 1, 10), &mut wire);
    let mut later = append(3, 11, 1, 10);
    later.log_term = Term(2);
    let at = wire.len();
    encoder.encode(&later, &mut wire);
    assert_eq!(wire[at], 2);
}

fn rejection(channel: StreamKind, wire: &[u8]) -> PeerWireError {
    let mut decoder = StreamDecoder::new(channel, MemberId(1), MemberId(2));
    decoder.push(wire);
    loop {
        match decoder.decode() {
            Ok(message) => assert!(message.is_some(), "it should be refused"),
            Err(error) => return error,
        }
    }
}

#[test]
fn what_would_hurt_is_rejected() {
    let framed = |message: &Message| {
        let mut out = vec![2];
        encode_snapshot_head(message, &[], &mut out);
        out
    };
    let mut gap = append(2, 5, 3, 5);
    gap.entries.remove(1);
    assert_eq!(rejection(StreamKind::Append, &framed(&gap)), PeerWireError::Gap);
    let mut older = append(2, 5, 3, 5);
    older.entries[1].term = Term(1);
    assert_eq!(rejection(StreamKind::Append, &framed(&older)), PeerWireError::Gap);
    let mut newer = append(2, 5, 3, 5);
    newer.entries[2].term = Term(3);
    assert_eq!(rejection(StreamKind::Append, &framed(&newer)), PeerWireError::Gap);
    // These entries leave a gap, because the initial position is (0, 0).
    let alone = bytes("01 0000000000000001 0000000000000004 10021805 0000000000000000");
    assert_eq!(rejection(StreamKind::Append, &alone), PeerWireError::Gap);

    let vote = Message { kind: MessageKind::Vote, term: Term(1), ..Message::default() };
    assert_eq!(rejection(StreamKind::Append, &framed(&vote)), PeerWireError::Value);
    assert_eq!(rejection(StreamKind::Append, &[3]), PeerWireError::Frame(3));
    assert_eq!(rejection(StreamKind::Message, &bytes("0000000000000002 0880")), PeerWireError::Malformed);
    let long = (FRAME_BYTES_MAX as u64 + 1).to_be_bytes();
    assert_eq!(rejection(StreamKind::Message, &long), PeerWireError::TooLarge);
    let many = [&[1][..], &(ENTRIES_MAX as u64 + 1).to_be_bytes()].concat();
    assert_eq!(rejection(StreamKind::Append, &many), PeerWireError::TooLarge);
    let hollow = Bytes::from([0x3a, 0].repeat(ENTRIES_MAX + 1));
    assert_eq!(decode_message(&hollow), Err(PeerWireError::TooLarge));
    let strange_entry = bytes("0803 3a020803");
    assert_eq!(decode_message(&strange_entry), Err(PeerWireError::Value));
}

/// Kinds of messages that a member sends only to itself, and those of later versions.
#[test]
fn foreign_kinds_are_passed_over() {
    for kind in [0_u8, 1, 10, 11, 12, 19, 22, 23, 99] {
        assert_eq!(decode_message(&Bytes::from(vec![8, kind, 0x10, 5])), Ok(None), "{kind}");
    }
    let mut decoder = StreamDecoder::new(StreamKind::Message, MemberId(1), MemberId(2));
    decoder.push(&bytes("0000000000000002 0817 0000000000000004 08061005"));
    let vote_response = Message { kind: MessageKind::VoteResponse, to: MemberId(5), ..Message::default() };
    assert_eq!(decoder.decode(), Ok(Some(vote_response)));
}

#[test]
fn members_of_a_snapshot_are_one_list() {
    let state = ConfState { voters: vec![MemberId(1), MemberId(300)], learners: vec![MemberId(7)] };
    // The lists may be packed or not and in any order, and etcd writes auto_leave.
    for wire in ["08ac02 0801 1007 2800", "0a03ac0201 120107"] {
        assert_eq!(decode_conf_state(&bytes(wire)), Ok(state.clone()), "{wire}");
    }
    for (wire, what) in
        [("0801 1801", "joint"), ("0801 2801", "joint"), ("0801 1001", "twice"), ("0800", "nobody")]
    {
        assert_eq!(decode_conf_state(&bytes(wire)), Err(PeerWireError::Value), "{what}");
    }
}

#[test]
fn the_database_follows_the_head_of_a_snapshot() {
    let conf_state = ConfState { voters: vec![MemberId(1)], learners: vec![MemberId(2)] };
    let snapshot = Some(SnapshotMeta { conf_state, index: LogIndex(9), term: Term(2) });
    let message = Message { kind: MessageKind::Snapshot, to: MemberId(2), snapshot, ..Message::default() };
    let mut wire = Vec::new();
    encode_snapshot_head(&message, b"{}", &mut wire);
    wire.extend_from_slice(b"database");
    for cut in 0..wire.len() - 8 {
        let mut head = SnapshotHead::default();
        assert_eq!(head.push(&wire[..cut]), Ok(None));
        let envelope = MessageEnvelope { message: message.clone(), snapshot_data: Bytes::from_static(b"{}") };
        assert_eq!(head.push(&wire[cut..]), Ok(Some((Some(envelope), Bytes::from_static(b"database")))));
    }
}

fn any_message(prng: &mut Prng) -> Message {
    let number = |prng: &mut Prng| prng.next_u64() >> prng.below(64);
    let kind = loop {
        if let Some(kind) = MessageKind::from_u64(prng.below(20)) {
            break kind;
        }
    };
    let mut message = append(1 + number(prng) / 2, number(prng) / 2, prng.below(5), number(prng));
    message.kind = kind;
    message.to = MemberId(number(prng));
    message.reject = prng.chance(1, 2);
    message.reject_hint = LogIndex(number(prng));
    message.context = Bytes::from(vec![1; prng.below(9) as usize]);
    if kind == MessageKind::Snapshot {
        let voters = (1..=prng.below(4)).map(|nth| MemberId(nth * 1000)).collect();
        let conf_state = ConfState { voters, learners: vec![MemberId(1 + prng.below(900))] };
        let index = LogIndex(1 + number(prng) / 2);
        message.snapshot = Some(SnapshotMeta { conf_state, index, term: Term(number(prng)) });
    }
    message
}

#[test]
fn what_is_encoded_is_decoded() {
    let mut prng = Prng::new(12);
    for _ in 0..5_000 {
        let message = any_message(&mut prng);
        let snapshot_data =
            if message.snapshot.is_some() { Bytes::from_static(b"{\"Root\":0}") } else { Bytes::new() };
        let mut wire = Vec::new();
        encode_message(&message, &snapshot_data, &mut wire);
        assert_eq!(wire.len(), message_len(&message, &snapshot_data));
        assert_eq!(decode_message(&wire.into()), Ok(Some(MessageEnvelope { message, snapshot_data })));
    }
    let state = HardState { term: Term(5), vote: MemberId(1 << 63), commit: LogIndex(300) };
    let mut wire = Vec::new();
    encode_hard_state(&state, &mut wire);
    assert_eq!(decode_hard_state(&wire), Ok(state));
}

/// Arbitrary bytes, however they are split, produce messages or an error.
#[test]
fn noise_never_panics() {
    let mut prng = Prng::new(13);
    for round in 0..20_000 {
        let channel = if prng.chance(1, 2) { StreamKind::Append } else { StreamKind::Message };
        let mut wire = Vec::new();
        let mut encoder = StreamEncoder::new(channel);
        for index in 0..prng.below(4) {
            encoder.encode(&append(2, 3 * index, 3, index), &mut wire);
        }
        for _ in 0..prng.below(4) {
            let at = prng.below(wire.len() as u64 + 1) as usize;
            wire.insert(at, prng.next_u64() as u8 >> prng.below(8));
        }
        let mut decoder = StreamDecoder::new(channel, MemberId(1), MemberId(2));
        'stream: for part in wire.chunks(1 + round % 40) {
            decoder.push(part);
            loop {
                match decoder.decode() {
                    Ok(Some(message)) => assert!(message.entries.len() <= wire.len()),
                    Ok(None) => break,
                    Err(_) => break 'stream,
                }
            }
        }
        drop(decode_message(&wire.into()));
    }
}

#[test]
fn a_long_entry_that_comes_in_parts_keeps_no_more_memory_than_its_own() {
    let mut messages: Vec<Message> = (1..5).map(|index| append(2, index, 1, index)).collect();
    let mut encoder = StreamEncoder::new(StreamKind::Append);
    let mut wire = Vec::new();
    for message in &mut messages {
        message.entries[0].payload = (0..30_000).map(|at| (at % 251 + message.index.0) as u8).collect();
        encoder.encode(message, &mut wire);
    }
    for part_bytes in [1, 1_000, 16_384] {
        let mut decoder = StreamDecoder::new(StreamKind::Append, MemberId(1), MemberId(2));
        let mut decoded = Vec::new();
        for part in wire.chunks(part_bytes) {
            decoder.push(part);
            decoded.extend(std::iter::from_fn(|| decoder.decode().expect("it is valid")));
        }
        assert!(decoded == messages, "parts of {part_bytes} bytes");
        for entry in decoded.into_iter().flat_map(|message| message.entries) {
            assert_eq!(entry.payload.try_into_mut().ok().map(|own| own.capacity()), Some(30_000));
        }
    }
}
