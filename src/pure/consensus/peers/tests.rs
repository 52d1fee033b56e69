mod gate;
mod network;
mod querying;

use network::{LATENCY, Network, config, contact, id, url};

use super::*;
use crate::peer_wire::StreamKind;
use crate::raft::{ConfState, Entry, MessageKind, SnapshotMeta};
use etchd_stdx::limits::peers::{SNAPSHOT_BYTES_AHEAD, STREAM_BYTES_MAX, WRITE_BYTES_MAX};
use etchd_stdx::prng::Prng;
use etchd_stdx::types::{LogIndex, Term};

const MOMENT: Duration = Duration::from_millis(10);

fn message(kind: MessageKind, from: usize, to: usize, index: u64) -> Message {
    let index = LogIndex(index);
    Message {
        kind,
        from: id(from),
        to: id(to),
        term: Term(2),
        log_term: Term(2),
        index,
        ..Message::default()
    }
}

fn append(from: usize, to: usize, index: u64, payload: usize) -> Message {
    let payload = Bytes::from(vec![7; payload]);
    let entry = Entry { term: Term(2), index: LogIndex(index + 1), payload, ..Entry::default() };
    Message { entries: vec![entry], ..message(MessageKind::Append, from, to, index) }
}

fn heartbeat(from: usize, to: usize, commit: u64) -> Message {
    Message { commit: LogIndex(commit), ..message(MessageKind::Heartbeat, from, to, 0) }
}

/// Returns the counters that a member has for another one.
fn counts(network: &Network, member: usize, of: usize) -> PeerCounts {
    let found = network.members[member].counts().find(|(other, ..)| *other == id(of));
    found.expect("they know each other").1.clone()
}

fn dials(network: &Network, member: usize) -> u64 {
    network.members[member].core.connections.last_id
}

/// Returns the connections of the streams to a member, the append stream first.
fn streams(peers: &PeerTransport, to: usize) -> Vec<ConnectionId> {
    let connection = |channel| peers.sender.connection(connections::StreamId { member: id(to), channel });
    [StreamKind::Append, StreamKind::Message].into_iter().filter_map(connection).collect()
}

#[test]
fn messages_travel_on_the_streams_that_their_receiver_has_requested() {
    let mut network = Network::new(3, 1);
    network.run(MOMENT);
    for (member, peers) in network.members.iter().enumerate() {
        for other in (0..3).filter(|other| *other != member) {
            assert_eq!(streams(peers, other).len(), 2, "{member} to {other}");
            assert!(peers.connected_since(id(other)).is_some());
        }
    }
    let sent = [heartbeat(0, 1, 5), append(0, 1, 7, 30), append(0, 1, 8, 0), heartbeat(0, 2, 4)];
    network.members[0].send(network.now, sent.to_vec());
    network.run(MOMENT);
    let mut delivered = network.delivered(1);
    delivered.sort_by_key(|message| (message.kind as u64, message.index));
    assert_eq!(delivered, [&sent[1], &sent[2], &sent[0]].map(Clone::clone));
    assert_eq!(network.delivered(2), [sent[3].clone()]);
    assert!(network.reported[0].is_empty());
}

/// A peer that the log does not list yet can only be reached by POSTs.
#[test]
fn a_peer_without_streams_gets_posts() {
    let mut network = Network::new(2, 2);
    network.members[0].set_members(network.now, &[], &[]);
    network.run(MOMENT);
    let members = &network.members[0].core.members;
    assert!(
        members.known.contains_key(&id(1)) && !members.is_in_log(id(1)),
        "its request has told where it is"
    );
    let sent: Vec<Message> = (0..20).map(|index| heartbeat(0, 1, index)).collect();
    network.members[0].send(network.now, sent.clone());
    network.run(MOMENT);
    let mut delivered = network.delivered(1);
    // Four POSTs are in flight at a time, so they may be reordered.
    delivered.sort_by_key(|message| message.commit);
    assert_eq!(delivered, sent);
    // Once the log lists the peer, streams are opened and the POSTs stop.
    network.members[0].set_members(network.now, &[contact(1)], &[]);
    network.run(Duration::from_millis(4_500));
    assert!(network.members[0].core.members.is_in_log(id(1)));
    assert_eq!(streams(&network.members[0], 1).len(), 2);
    let connections = network.members[0].core.connections.all.values();
    let posts = connections.filter(|state| matches!(state.role, ConnectionRole::Calling(_)));
    assert_eq!(posts.count(), 0, "etcd would close them");
    let is_unknown =
        |(_, effect): &(_, PeerEffect)| matches!(effect, PeerEffect::UnknownPeer(peer) if *peer == id(1));
    assert!(
        !network.reported[0].is_empty() && network.reported[0].iter().all(is_unknown),
        "{:?}",
        network.reported[0]
    );
}

/// The log that lists the peers arrives on streams that only those peers serve.
#[test]
fn a_joining_member_requests_streams_even_if_nobody_reaches_it() {
    let mut network = Network::new(3, 5);
    network.run(MOMENT);
    network.stop(1);
    network.stop(2);
    // Nothing listens at the URL that the other member has for this one.
    network.members[0].set_members(network.now, &[MemberContact { id: id(1), urls: vec![url(2)] }], &[]);
    network.start(1, &[]);
    network.members[1].add_reported(&contact(0));
    network.run(MOMENT);
    let sent = heartbeat(0, 1, 5);
    network.members[0].send(network.now, vec![sent.clone()]);
    network.run(MOMENT);
    assert_eq!(network.delivered(1), [sent]);
    // The member list of the log does not open the streams again.
    let before = dials(&network, 1);
    network.members[1].set_members(network.now, &[contact(0)], &[]);
    network.run(MOMENT);
    assert_eq!(dials(&network, 1), before);
}

#[test]
fn silent_streams_stay() {
    let mut network = Network::new(2, 3);
    network.run(MOMENT);
    let since = network.members[0].connected_since(id(1));
    let before = streams(&network.members[0], 1);
    network.run(Duration::from_secs(60));
    assert_eq!(streams(&network.members[0], 1), before);
    assert_eq!(network.members[0].connected_since(id(1)), since);
    let counts = counts(&network, 0, 1);
    let round_trips = counts.round_trip_seconds;
    assert!((14..=16).contains(&round_trips.count()), "one every 4 s: {}", round_trips.count());
    let round_trip = round_trips.sum() / round_trips.count() as f64;
    assert!((2.0 * LATENCY.as_secs_f64()..3.0 * LATENCY.as_secs_f64()).contains(&round_trip), "{round_trip}");
    assert_eq!((counts.disconnections, counts.send_failures), (0, 0));
    assert!(network.reported.iter().all(Vec::is_empty));
}

#[test]
fn streams_survive_a_pause_of_all_members_unless_they_stay_silent() {
    for is_cut in [false, true] {
        let mut network = Network::new(2, 3);
        network.run(MOMENT);
        let since = network.members[0].connected_since(id(1));
        network.now = network.now + Duration::from_secs(8);
        if is_cut {
            network.cut = [(0, 1), (1, 0)].into();
        }
        network.run(Duration::from_secs(2));
        assert_eq!(network.members[0].connected_since(id(1)), since.filter(|_| !is_cut));
    }
}

/// With TLS, opening a connection takes several round trips.
#[test]
fn the_time_to_connect_is_no_part_of_a_round_trip() {
    let at = |milliseconds: u64| Monotonic(milliseconds * 1_000_000);
    let mut peers = PeerTransport::new(network::config(0));
    peers.set_members(at(0), &[contact(1)], &[]);
    peers.handle_timeout(at(4_000));
    let effects = std::iter::from_fn(|| peers.poll_effect(at(4_000)));
    let dials = effects.filter_map(|effect| match effect {
        PeerEffect::Dial { connection, .. } => Some(connection),
        _ => None,
    });
    let probe = dials.last().expect("streams are asked for, then it is probed");
    peers.handle_connected(at(4_500), probe);
    peers.handle_bytes(at(4_502), probe, b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
    let (_, counts, _) = peers.counts().next().expect("it is known");
    assert_eq!((counts.round_trip_seconds.count(), counts.round_trip_seconds.sum()), (1, 0.002));
}

/// After a silent partition, the streams time out in 5 s, and reopen soon after it heals.
#[test]
fn dead_streams_are_given_up() {
    let mut network = Network::new(2, 4);
    network.run(MOMENT);
    network.cut = [(0, 1), (1, 0)].into();
    network.run(Duration::from_millis(4_900));
    assert!(network.members[0].connected_since(id(1)).is_some());
    network.run(Duration::from_millis(5_200));
    assert_eq!(network.members[0].connected_since(id(1)), None);
    assert!(!network.was_reported(0, &PeerEffect::Gone(id(1))), "nobody has refused");
    network.cut.clear();
    network.run(Duration::from_millis(2_200));
    assert_eq!(streams(&network.members[0], 1).len(), 2);
    assert!(network.was_reported(0, &PeerEffect::Unreachable(id(1))));
}

#[test]
fn a_process_that_is_gone_is_known_at_once() {
    let mut network = Network::new(3, 5);
    network.run(Duration::from_secs(1));
    network.stop(1);
    network.run(3 * LATENCY);
    for survivor in [0, 2] {
        assert!(network.was_reported(survivor, &PeerEffect::Gone(id(1))));
        assert!(!network.was_reported(survivor, &PeerEffect::Gone(id(2 - survivor))));
    }
    // Each of the two streams is redialed every 100 ms.
    let before = dials(&network, 0);
    network.run(Duration::from_secs(1));
    assert!((18..=24).contains(&(dials(&network, 0) - before)));
    network.start(1, &[contact(0), contact(2)]);
    network.run(Duration::from_millis(110));
    assert_eq!(streams(&network.members[0], 1).len(), 2);
}

#[test]
fn a_member_behind_a_firewall_is_gone_only_when_its_own_connections_end() {
    let mut network = Network::new(2, 5);
    network.rejected.insert((0, 1));
    network.run(Duration::from_secs(3));
    assert!(!network.was_reported(0, &PeerEffect::Gone(id(1))));
    network.stop(1);
    network.run(Duration::from_secs(3));
    assert_eq!(
        network.reported[0].iter().filter(|(_, reported)| *reported == PeerEffect::Gone(id(1))).count(),
        1
    );
}

#[test]
fn a_stream_reports_the_traits_of_its_sender_and_limits_unacknowledged_bytes() {
    let mut network = Network::new(3, 5);
    assert_eq!(network.members[0].capabilities(id(2)), PeerCapabilities::default());
    network.run(MOMENT);
    for (member, avoids_leading) in [(1, false), (2, true)] {
        let said = PeerCapabilities {
            lock_rules: LockRules::EntersAgain,
            avoids_leading,
            is_same_release: true,
            is_etcd: false,
        };
        assert_eq!(network.members[0].capabilities(id(member)), said);
    }
    assert_eq!(network.limits, [Duration::from_secs(5); 12], "each member has two streams to each other one");
}

/// A member with several URLs counts as gone only when nothing listens at any of them. Until then the next one is
/// tried.
#[test]
fn another_url_is_tried() {
    let mut network = Network::new(2, 6);
    let urls = vec!["http://nowhere:1".to_owned(), url(1), "http://nowhere:2".to_owned()];
    network.members[0].set_members(network.now, &[MemberContact { id: id(1), urls }], &[]);
    network.run(Duration::from_millis(110));
    assert!(network.members[0].connected_since(id(1)).is_some());
    assert!(!network.was_reported(0, &PeerEffect::Gone(id(1))));
    network.stop(1);
    network.run(Duration::from_millis(350));
    assert!(network.was_reported(0, &PeerEffect::Gone(id(1))));
}

fn take_events(network: &mut Network, member: usize) -> Vec<PeerEvent> {
    std::iter::from_fn(|| network.members[member].poll_peer_event()).collect()
}

#[test]
fn who_is_heard_and_who_is_not_is_reported_once() {
    let mut network = Network::new(3, 6);
    network.stop(2);
    network.run(Duration::from_secs(1));
    assert_eq!(take_events(&mut network, 0), [PeerEvent::Heard(id(1))]);
    network.stop(1);
    network.run(Duration::from_secs(20));
    assert_eq!(take_events(&mut network, 0), [PeerEvent::Silent(id(1)), PeerEvent::Silent(id(2))]);
    network.start(1, &[contact(0)]);
    network.run(Duration::from_secs(20));
    assert_eq!(take_events(&mut network, 0), [PeerEvent::Heard(id(1))]);
}

#[test]
fn both_sides_are_notified_of_two_clusters_at_one_address() {
    let mut network = Network::new(2, 6);
    let other = PeerConfig { cluster: 0xc2, ..config(1) };
    network.members[1] = PeerTransport::new(other);
    network.members[1].set_members(network.now, &[contact(0)], &[]);
    network.run(Duration::from_secs(20));
    for (member, cluster) in [(0, 0xc2), (1, 0xc1)] {
        let other = id(1 - member);
        let mut reported = take_events(&mut network, member);
        reported.sort_unstable();
        let expected = [
            PeerEvent::OfOtherCluster { member: other, cluster },
            PeerEvent::Stranger { member: other, cluster },
        ];
        assert_eq!(reported, expected, "each once");
    }
}

#[test]
fn a_removed_member_is_notified_and_not_heard() {
    let mut network = Network::new(2, 7);
    network.run(MOMENT);
    network.members[0].set_members(network.now, &[], &[id(1)]);
    network.members[1].send(network.now, vec![heartbeat(1, 0, 1)]);
    network.run(Duration::from_millis(200));
    assert!(network.was_reported(1, &PeerEffect::Removed));
    // The streams of that member are closed, so the message is posted.
    network.members[1].send(network.now, vec![heartbeat(1, 0, 2)]);
    network.run(MOMENT);
    assert_eq!(network.delivered(0), []);
    assert!(network.was_reported(1, &PeerEffect::Unreachable(id(0))));
    network.members[0].send(network.now, vec![heartbeat(0, 1, 3)]);
    network.run(MOMENT);
    assert_eq!(network.delivered(1), []);
}

/// Only the last append response to each leader is sent. There may briefly be two leaders.
#[test]
fn superseded_responses_are_not_sent() {
    let mut network = Network::new(3, 8);
    network.run(MOMENT);
    let responses = [(1, 5), (2, 6), (1, 7), (2, 8)]
        .map(|(to, index)| message(MessageKind::AppendResponse, 0, to, index));
    network.members[0].send(network.now, [responses.to_vec(), vec![heartbeat(0, 1, 1)]].concat());
    network.run(MOMENT);
    assert_eq!(network.delivered(1), [responses[2].clone(), heartbeat(0, 1, 1)]);
    assert_eq!(network.delivered(2), [responses[3].clone()]);
}

#[test]
fn what_a_slow_member_does_not_take_is_bounded_and_reported() {
    let mut network = Network::new(2, 9);
    network.run(MOMENT);
    let sender = &mut network.members[0];
    let payload = 1 << 20;
    let fits = (STREAM_BYTES_MAX + WRITE_BYTES_MAX) / payload + 2;
    for index in 0..fits as u64 + 5 {
        sender.send(network.now, vec![append(0, 1, index, payload)]);
    }
    let connection = streams(sender, 1)[0];
    let waiting = sender.core.connections.all[&connection].output.waiting_bytes();
    assert!(waiting > STREAM_BYTES_MAX && waiting < STREAM_BYTES_MAX + 2 * payload);
    network.run(Duration::from_secs(1));
    assert!(network.was_reported(0, &PeerEffect::Unreachable(id(1))));
    assert!(network.delivered(1).len() < fits + 2);
}

fn snapshot(to: usize) -> Message {
    let conf_state = ConfState { voters: vec![id(0)], learners: vec![id(to)] };
    let snapshot = Some(SnapshotMeta { conf_state, index: LogIndex(9), term: Term(2) });
    Message { snapshot, ..message(MessageKind::Snapshot, 0, to, 0) }
}

#[test]
fn a_snapshot_goes_part_by_part() {
    let mut network = Network::new(2, 10);
    network.run(MOMENT);
    let database: Vec<u8> = (0..3 * SNAPSHOT_BYTES_AHEAD).map(|at| (at / 1000) as u8).collect();
    network.database = database.clone();
    network.is_disk_stuck = true;
    assert!(network.members[0].send_snapshot(network.now, &snapshot(1), b"{}"));
    assert!(!network.members[0].send_snapshot(network.now, &snapshot(1), b"{}"), "one at a time");
    network.run(Duration::from_secs(20));
    // The receiver's disk is stuck. The rest of the snapshot waits at the sender, and neither side times out.
    assert!(network.snapshots.len() < SNAPSHOT_BYTES_AHEAD + WRITE_BYTES_MAX);
    assert!(network.database.len() > SNAPSHOT_BYTES_AHEAD);
    network.is_disk_stuck = false;
    network.keep(1);
    network.run(Duration::from_secs(5));
    let sent = PeerEffect::Snapshot(SnapshotEvent::Sent { to: id(1), is_done: true });
    assert!(network.was_reported(0, &sent), "{:?}", network.reported[0]);
    // The source returns its parts starting from the end.
    let expected: Vec<u8> = database.rchunks(50_000).flatten().copied().collect();
    assert!(network.snapshots == expected);
    let sent = counts(&network, 0, 1);
    let received = counts(&network, 1, 0);
    for (transfers, bytes) in
        [(sent.snapshots_sent, sent.sent_bytes), (received.snapshots_received, received.received_bytes)]
    {
        assert_eq!((transfers.in_flight, transfers.done, transfers.failed), (0, 1, 0));
        assert_eq!(transfers.seconds.count(), 1);
        assert!((expected.len() as u64..expected.len() as u64 + 10_000).contains(&bytes), "{bytes}");
    }
    let begun = &network.reported[1][0].1;
    let PeerEffect::Snapshot(SnapshotEvent::Begins { message, data, .. }) = begun else {
        panic!("{begun:?}")
    };
    assert_eq!((message, &data[..]), (&snapshot(1), &b"{}"[..]));
}

/// Creates two members in the middle of a snapshot transfer. The receiver's disk is stuck.
fn half_a_snapshot(seed: u64) -> Network {
    let mut network = Network::new(2, seed);
    network.run(MOMENT);
    network.database = vec![1; 10_000_000];
    network.is_disk_stuck = true;
    assert!(network.members[0].send_snapshot(network.now, &snapshot(1), b""));
    network.run(MOMENT);
    network
}

#[test]
fn both_sides_know_of_a_snapshot_that_breaks() {
    let mut network = half_a_snapshot(11);
    assert_eq!(counts(&network, 0, 1).snapshots_sent.in_flight, 1);
    assert_eq!(counts(&network, 1, 0).snapshots_received.in_flight, 1);
    network.resets = 1;
    network.is_disk_stuck = false;
    network.keep(1);
    network.run(MOMENT);
    assert!(
        network.was_reported(0, &PeerEffect::Snapshot(SnapshotEvent::Sent { to: id(1), is_done: false }))
    );
    assert!(
        network.reported[1]
            .iter()
            .any(|(_, effect)| matches!(effect, PeerEffect::Snapshot(SnapshotEvent::Lost(_))))
    );
    for transfers in [counts(&network, 0, 1).snapshots_sent, counts(&network, 1, 0).snapshots_received] {
        assert_eq!((transfers.in_flight, transfers.done, transfers.failed), (0, 0, 1));
    }
}

/// A full disk reports its error in the middle of the snapshot.
#[test]
fn a_snapshot_that_can_not_be_kept_is_rejected_before_its_end() {
    let mut network = half_a_snapshot(13);
    let begun = network.reported[1].iter().find_map(|(_, effect)| match effect {
        PeerEffect::Snapshot(SnapshotEvent::Begins { connection, .. }) => Some(*connection),
        _ => None,
    });
    network.members[1].respond_to_snapshot(
        network.now,
        begun.expect("it has begun"),
        Err("no space left on device"),
    );
    network.keep(1);
    network.run(Duration::from_secs(10));
    assert!(
        network.was_reported(0, &PeerEffect::Snapshot(SnapshotEvent::Sent { to: id(1), is_done: false }))
    );
    let reason = "the peer responded with 500: no space left on device".to_owned();
    assert!(take_events(&mut network, 0).contains(&PeerEvent::SnapshotFailed { member: id(1), reason }));
}

#[test]
fn the_reason_for_failed_snapshots_is_reported_once() {
    let mut network = Network::new(2, 14);
    network.stop(1);
    for _ in 0..3 {
        assert!(network.members[0].send_snapshot(network.now, &snapshot(1), b""));
        network.run(MOMENT);
    }
    let reason = "the member's peer URL refuses connections".to_owned();
    assert_eq!(take_events(&mut network, 0), [PeerEvent::SnapshotFailed { member: id(1), reason }]);
}

#[test]
fn a_clock_that_is_more_than_a_second_behind_is_reported_twice_a_minute() {
    for (milliseconds, expected) in [(990, 0), (1_010, 2), (3_600_000, 2)] {
        let mut network = Network::new(2, 15);
        network.others_ahead = Duration::from_millis(milliseconds);
        network.run(Duration::from_secs(60));
        let mut warnings = |member| {
            let is_right = |drift: &Duration| drift.abs_diff(Duration::from_millis(milliseconds)) < LATENCY;
            let reported = take_events(&mut network, member);
            reported
                .iter()
                .filter(|events| matches!(events, PeerEvent::ClockBehind { drift, .. } if is_right(drift)))
                .count()
        };
        assert_eq!((warnings(0), warnings(1)), (0, expected), "{milliseconds}");
    }
    let east = br#"{"OK":true,"Now":"1970-01-01T02:00:01.5+02:00"}"#;
    assert_eq!(responses::read_clock(east), Some(Duration::from_millis(1_500)));
}

#[test]
fn proposals_wait_while_the_stream_to_the_leader_is_busy() {
    let mut network = Network::new(2, 16);
    network.run(MOMENT);
    let space = network.members[0].forwarding_budget(id(1));
    let proposal = Message { kind: MessageKind::Propose, ..append(0, 1, 0, space) };
    network.members[0].send(network.now, vec![proposal]);
    assert_eq!(network.members[0].forwarding_budget(id(1)), 0);
    network.run(MOMENT);
    assert!(space > 0 && network.members[0].forwarding_budget(id(1)) == space);
}

/// A member has taken over another's address, and a third member still dials the old owner there.
#[test]
fn what_is_for_another_member_is_not_taken() {
    let mut network = Network::new(3, 12);
    network.members[0].set_members(network.now, &[MemberContact { id: id(1), urls: vec![url(2)] }], &[]);
    network.database = vec![1; 1_000];
    assert!(network.members[0].send_snapshot(network.now, &snapshot(1), b""));
    network.members[0].send(network.now, vec![heartbeat(0, 1, 1)]);
    network.run(Duration::from_secs(1));
    assert!(
        network.was_reported(0, &PeerEffect::Snapshot(SnapshotEvent::Sent { to: id(1), is_done: false }))
    );
    assert!(network.was_reported(0, &PeerEffect::Unreachable(id(1))));
    assert_eq!(network.members[0].connected_since(id(1)), None);
    assert!(network.reported[2].is_empty(), "{:?}", network.reported[2]);
}

/// The network breaks connections, and members stop. Every message that does not arrive is reported after it
/// was sent, and in the end messages arrive again.
#[test]
fn nothing_is_lost_in_silence() {
    for seed in 0..40 {
        let mut network = Network::new(3, seed);
        let mut prng = Prng::new(seed);
        let all: Vec<MemberContact> = (0..3).map(contact).collect();
        let mut sent = Vec::new();
        for index in 0..400 {
            network.resets = [0, 0, 30, 3][prng.below(4) as usize];
            match prng.below(40) {
                0 => network.stop(2),
                1 if network.stopped.contains(&2) => network.start(2, &all),
                _ => {}
            }
            let to = 1 + prng.below(2) as usize;
            let message = if prng.chance(1, 2) { append(0, to, index, 100) } else { heartbeat(0, to, index) };
            sent.push((network.now, message.clone()));
            network.members[0].send(network.now, vec![message]);
            network.run(Duration::from_millis(prng.below(30)));
        }
        network.resets = 0;
        network.start(2, &all);
        network.run(Duration::from_secs(1));
        let delivered = [network.delivered(1), network.delivered(2)].concat();
        let reported = |at, to| {
            network.reported[0]
                .iter()
                .any(|(reported_at, effect)| *reported_at >= at && *effect == PeerEffect::Unreachable(to))
        };
        for (at, message) in &sent {
            assert!(delivered.contains(message) || reported(*at, message.to), "seed {seed}: {message:?}");
        }
        let last = [append(0, 1, 1_000, 1), append(0, 2, 1_000, 1)];
        network.members[0].send(network.now, last.to_vec());
        network.run(MOMENT);
        assert_eq!(network.delivered(1).last(), Some(&last[0]), "seed {seed}");
        assert_eq!(network.delivered(2).last(), Some(&last[1]), "seed {seed}");
    }
}

#[test]
fn a_second_response_to_one_post_closes_its_connection() {
    let now = Monotonic(1);
    let mut peers = PeerTransport::new(config(0));
    peers.add_remote(&contact(1));
    peers.send(now, vec![heartbeat(0, 1, 1)]);
    let Some(PeerEffect::Dial { connection, .. }) = peers.poll_effect(now) else { panic!("it is posted") };
    peers.handle_connected(now, connection);
    for _ in 0..2 {
        peers.handle_bytes(now, connection, b"HTTP/1.1 204 No Content\r\n\r\n");
    }
    peers.handle_closed(now, connection);
    peers.send(now, vec![heartbeat(0, 1, 2)]);
    assert_eq!(peers.poll_effect(now), Some(PeerEffect::Close(connection)));
    assert!(matches!(peers.poll_effect(now), Some(PeerEffect::Dial { .. })));
}
