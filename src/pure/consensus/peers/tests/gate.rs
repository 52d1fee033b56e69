//! Tests of raw requests, with the responses that etcd gives.

use super::network::{Network, config, contact, id};
use super::*;
use etchd_stdx::limits::peers::ACCEPTED_MAX;

const SECOND: Duration = Duration::from_secs(1);

/// Returns the response of a member that knows one other member.
fn response_of(request: &[u8]) -> String {
    let now = Monotonic(1);
    let mut peers = PeerTransport::new(config(0));
    peers.set_members(now, &[contact(1)], &[id(2)]);
    let connection = peers.handle_accepted(now);
    peers.handle_bytes(now, connection, request);
    let mut written = Vec::new();
    while let Some(effect) = peers.poll_effect(now) {
        match effect {
            PeerEffect::Write { connection: to, pieces } if to == connection => {
                written.extend(pieces.concat());
                peers.handle_written(now, connection);
            }
            PeerEffect::Requested { request, query } => {
                let text = format!("{query:?}");
                peers.respond(now, request, &PeerResponse::Failed { status: 408, text });
            }
            _ => {}
        }
    }
    String::from_utf8(written).expect("text")
}

fn status_and_body(response: &str) -> (&str, &str) {
    let (head, body) = response.split_once("\r\n\r\n").expect("a head");
    (&head["HTTP/1.1 ".len()..][..3], body)
}

const MEMBER: &str = "X-Server-Version: 3.5.1\r\nX-Min-Cluster-Version: 3.0.0\r\nX-Etcd-Cluster-ID: c1\r\n";

#[test]
fn requests_are_checked_in_etcds_order() {
    let removed = "X-Raft-To: a0\r\n";
    let other = MEMBER.replace("c1", "c2");
    let old = MEMBER.replace("3.5.1", "2.3.8");
    let new = MEMBER.replace("3.0.0", "3.8.0");
    let strange = MEMBER.replace("3.5.1", "three");
    for (line, fields, status, body) in [
        ("GET /nothing", "", "404", "404 page not found\n"),
        ("GET /lease", "", "404", "404 page not found\n"),
        ("GET /raft", MEMBER, "405", "Method Not Allowed\n"),
        ("POST /raft", "", "412", "incompatible version\n"),
        ("POST /raft", "X-Etcd-Cluster-ID: c1\r\n", "412", "incompatible version\n"),
        ("POST /raft", &old, "412", "incompatible version\n"),
        ("POST /raft", &new, "412", "incompatible version\n"),
        ("POST /raft", &strange, "412", "incompatible version\n"),
        ("POST /raft", &other, "412", "cluster ID mismatch\n"),
        ("POST /raft/stream/msgapp/a1", MEMBER, "405", "Method Not Allowed\n"),
        ("GET /raft/stream/other/a1", &other, "412", "cluster ID mismatch\n"),
        ("GET /raft/stream/other/a1", MEMBER, "404", "invalid path\n"),
        ("GET /raft/stream/msgapp/x", MEMBER, "404", "invalid from\n"),
        ("GET /raft/stream/msgapp/a2", MEMBER, "410", "removed member\n"),
        ("GET /raft/stream/msgapp/a3", MEMBER, "404", "error sender not found\n"),
        ("GET /raft/stream/message/a1", MEMBER, "412", "to field mismatch\n"),
        ("GET /raft/stream/message/a2", removed, "412", "incompatible version\n"),
        ("PUT /raft/snapshot", "", "405", "Method Not Allowed\n"),
        ("POST /raft/snapshot", MEMBER, "400", "failed to decode raft message (unexpected EOF)\n"),
        ("POST /members", "", "405", "Method Not Allowed\n"),
        ("GET /members", "", "408", "Members\n"),
        ("GET /members/promote/5", "", "405", "Method Not Allowed\n"),
        ("POST /members/promote/x", "", "404", "member x not found in cluster\n"),
        ("POST /members/hashkv", "", "405", "Method Not Allowed\n"),
        ("GET /members/hashkv", &other, "412", "cluster ID mismatch\n"),
        ("GET /members/hashkv", "", "400", "error unmarshalling request\n"),
        ("GET /leases", "", "405", "Method Not Allowed\n"),
        ("POST /leases", "", "408", "RenewLease(0)\n"),
        ("POST /leases", "X-Etchd-Follower: a1/x\r\n", "408", "RenewLease(0)\n"),
        ("POST /version", "", "405", "Method Not Allowed\n"),
        ("GET /downgrade/enabled", "", "408", "IsDowngradeEnabled\n"),
    ] {
        let request = format!("{line} HTTP/1.1\r\nHost: m0\r\n{fields}\r\n");
        let response = response_of(request.as_bytes());
        assert_eq!(status_and_body(&response), (status, body), "{line} {fields}");
        assert_eq!(response.contains("Allow: "), status == "405" && !line.contains("/leases"), "{line}");
        let is_stream = line.contains("/stream/") && status != "405";
        assert_eq!(response.contains("X-Server-Version: 3.7.0\r\n"), is_stream, "{line}");
    }
}

#[test]
fn a_stream_begins_with_an_endless_response() {
    let request =
        format!("GET /raft/stream/message/a1 HTTP/1.1\r\nHost: m0\r\nX-Raft-To: a0\r\n{MEMBER}\r\n");
    let expected = format!(
        "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-Id: c1\r\nX-Server-Version: 3.7.0\r\nX-Etchd-Marks-Locks: 2\r\n\
         X-Etchd-Release: {}\r\nTransfer-Encoding: chunked\r\n\r\n",
        env!("CARGO_PKG_VERSION")
    );
    assert_eq!(response_of(request.as_bytes()), expected);
}

/// A member may notice the loss of a stream before this one does.
#[test]
fn a_newer_stream_replaces_the_older() {
    let now = Monotonic(1);
    let mut peers = PeerTransport::new(config(0));
    peers.set_members(now, &[contact(1)], &[]);
    let mut request = |kind: &str| {
        let connection = peers.handle_accepted(now);
        let line = format!("GET /raft/stream/{kind}/a1 HTTP/1.1\r\nHost: m0\r\nX-Raft-To: a0\r\n");
        peers.handle_bytes(now, connection, format!("{line}{MEMBER}\r\n").as_bytes());
        let effects = std::iter::from_fn(|| peers.poll_effect(now));
        let closed: Vec<PeerEffect> =
            effects.filter(|effect| matches!(effect, PeerEffect::Close(_))).collect();
        (connection, closed)
    };
    let (older, nothing) = request("msgapp");
    assert_eq!(nothing, []);
    assert_eq!(request("message").1, [], "another kind");
    assert_eq!(request("msgapp").1, [PeerEffect::Close(older)]);
}

#[test]
fn posted_messages_get_responses_when_raft_has_them() {
    for (body, status, text) in [
        // The cases: a message to this member, a local-only message type, a message to another member, one from a
        // removed member, and invalid bytes.
        (&b"\x08\x08\x10\xa0\x01\x18\xa1\x01"[..], "204", ""),
        (b"\x08\x13", "204", ""),
        (b"\x08\x08\x10\xa5\x01", "500", "error processing raft message\n"),
        (b"\x08\x08\x10\xa0\x01\x18\xa2\x01", "500", "error processing raft message\n"),
        (b"\x08", "400", "error unmarshalling raft message\n"),
    ] {
        let length = body.len();
        let head = format!("POST /raft HTTP/1.1\r\nHost: m0\r\n{MEMBER}Content-Length: {length}\r\n\r\n");
        let response = response_of(&[head.as_bytes(), body].concat());
        assert_eq!(status_and_body(&response), (status, text), "{body:?}");
        assert_eq!(response.contains("Connection: close"), status == "500");
    }
}

/// Every query survives the round trip, and its response has etcd's bytes.
#[test]
fn queries_are_understood() {
    let lease = 0x7fff;
    for (query, status, body) in [
        (PeerQuery::Clock, 200, &b"{\"OK\":true,\"Now\":\"1970-01-01T00:00:00.000600001Z\"}\n"[..]),
        (PeerQuery::Members, 200, b"[{\"id\":160,\"peerURLs\":[\"http://m0:2380\"]}]\n"),
        (
            PeerQuery::Versions,
            200,
            b"{\"etcdserver\":\"3.7.0\",\"etcdcluster\":\"not_decided\",\"storage\":\"unknown\"}",
        ),
        (PeerQuery::IsDowngradeEnabled, 200, b"false"),
        (
            PeerQuery::Promote { member: id(1), token: "t.1".to_owned() },
            200,
            b"[{\"id\":160,\"peerURLs\":[\"http://m0:2380\"]}]\n",
        ),
        (
            PeerQuery::HashKv { revision: 4 },
            200,
            b"{\"header\":{\"revision\":9},\"hash\":7,\"compact_revision\":-1,\"hash_revision\":4}",
        ),
        (PeerQuery::RenewLease(lease), 200, b"\x10\xff\xff\x01\x18\x3c"),
        (
            PeerQuery::LeaseTimeToLive { lease, with_keys: true },
            200,
            b"\x0a\x0d\x0a\x00\x10\xff\xff\x01\x18\x05\x20\x3c\x2a\x01k",
        ),
    ] {
        let mut network = Network::new(2, 1);
        let requested = network.members[1].send_request(network.now, id(0), query.clone());
        network.run(SECOND);
        let cluster = query.response_has_cluster_id().then_some(0xc1);
        let reply = Ok(PeerReply { status, cluster, body: Bytes::copy_from_slice(body) });
        let responded = PeerEffect::Responded { query: requested, reply };
        assert!(network.was_reported(1, &responded), "{query:?}: {:?}", network.reported[1]);
    }
}

#[test]
fn a_query_to_nobody_fails() {
    let mut network = Network::new(2, 1);
    network.stop(0);
    let rejected = network.members[1].send_request(network.now, id(0), PeerQuery::Members);
    network.run(SECOND);
    assert!(network.was_reported(
        1,
        &PeerEffect::Responded { query: rejected, reply: Err(CallFailed::ConnectionRefused) }
    ));
    network.start(0, &[]);
    network.cut = [(0, 1)].into();
    let lost = network.members[1].send_request(network.now, id(0), PeerQuery::Members);
    network.run(10 * SECOND);
    assert!(network.was_reported(1, &PeerEffect::Responded { query: lost, reply: Err(CallFailed::Lost) }));
}

/// Clients that connect and send nothing do not block others for long.
#[test]
fn idle_connections_make_space() {
    let mut peers = PeerTransport::new(config(0));
    let first = peers.handle_accepted(Monotonic(1));
    peers.handle_bytes(Monotonic(1), first, b"POST /raft HTTP/1.1\r\nHost: m0\r\n");
    peers.handle_bytes(Monotonic(1), first, format!("{MEMBER}Content-Length: 1\r\n\r\n").as_bytes());
    let idle = peers.handle_accepted(Monotonic(2));
    for count in 3..=ACCEPTED_MAX as u64 + 1 {
        assert!(peers.core.connections.all.contains_key(&idle));
        peers.handle_accepted(Monotonic(count));
    }
    assert!(!peers.core.connections.all.contains_key(&idle));
    assert_eq!(
        (peers.core.connections.all.len(), peers.core.connections.all.contains_key(&first)),
        (ACCEPTED_MAX, true)
    );
}

/// Members are listed as in etcd: in ascending order of their ids, and without empty fields.
#[test]
fn members_are_listed_as_etcd_does() {
    use crate::cluster::Member;
    let urls = |url: &str| vec![url.to_owned()];
    let started = Member {
        id: 7,
        name: "m\"7".to_owned(),
        peer_urls: urls("http://b:1"),
        client_urls: urls("http://b:2"),
        is_learner: false,
    };
    let learner = Member { id: 5, peer_urls: urls("http://a:1"), is_learner: true, ..Member::default() };
    let listed = PeerResponse::Members(vec![started, learner]).to_response("3.7.0").body;
    let expected = "[{\"id\":5,\"peerURLs\":[\"http://a:1\"],\"isLearner\":true},\
                    {\"id\":7,\"peerURLs\":[\"http://b:1\"],\"name\":\"m\\\"7\",\"clientURLs\":[\"http://b:2\"]}]\n";
    assert_eq!(String::from_utf8(listed).expect("JSON"), expected);
    assert!(
        String::from_utf8_lossy(
            &PeerResponse::Clock(Duration::from_millis(1_795_231_690_120)).to_response("").body
        )
        .contains("\"2026-11-21T03:28:10.12Z\"")
    );
}

/// Whatever arrives on any connection, there is no panic, and the links to other members stay open.
#[test]
fn noise_never_panics() {
    let mut prng = etchd_stdx::prng::Prng::new(5);
    let head =
        format!("POST /raft/snapshot HTTP/1.1\r\nHost: m0\r\n{MEMBER}Transfer-Encoding: chunked\r\n\r\n");
    let beginnings = [
        "",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n",
        "HTTP/1.1 204 No Content\r\n\r\n",
        &head,
    ];
    for _ in 0..3_000 {
        let now = Monotonic(1);
        let mut peers = PeerTransport::new(config(0));
        peers.set_members(now, &[contact(1)], &[]);
        peers.send(now, vec![Message { to: id(1), ..Message::default() }]);
        peers.handle_timeout(now);
        let mut connections = vec![peers.handle_accepted(now)];
        for _ in 0..30 {
            while let Some(effect) = peers.poll_effect(now) {
                match effect {
                    PeerEffect::Dial { connection, .. } => {
                        peers.handle_connected(now, connection);
                        connections.push(connection);
                    }
                    PeerEffect::Write { connection, .. } => peers.handle_written(now, connection),
                    _ => {}
                }
            }
            let connection = connections[prng.below(connections.len() as u64) as usize];
            let mut bytes = beginnings[prng.below(4) as usize].as_bytes().to_vec();
            bytes.extend_from_slice(b"10\r\n\0\0\0\0\0\0\0\x08\x08\x07\x10\xa0\x01\x18\xa1\x01\r\n");
            for _ in 0..prng.below(3) {
                let at = prng.below(bytes.len() as u64) as usize;
                bytes[at] = prng.next_u64() as u8;
            }
            peers.handle_bytes(now, connection, &bytes);
        }
    }
}
