//! Tests of queries that share connections.

use super::network::{Network, id};
use super::*;
use etchd_stdx::limits::peers::{PIPELINED_MAX, QUERY_CONNECTIONS_MAX};

/// Creates two connected members. The first responds to queries only when the test makes it.
fn network() -> Network {
    let mut network = Network::new(2, 1);
    network.run(MOMENT);
    network.holds_responses = true;
    network
}

fn send_request(network: &mut Network, query: PeerQuery) -> QueryId {
    network.members[1].send_request(network.now, id(0), query)
}

/// Takes the queries that have arrived at the first member.
fn arrived(network: &mut Network) -> Vec<(PeerRequest, PeerQuery)> {
    let requested = network.reported[0].drain(..).filter_map(|(_, effect)| match effect {
        PeerEffect::Requested { request, query } => Some((request, query)),
        _ => None,
    });
    requested.collect()
}

/// Takes the second member's query results.
fn results(network: &mut Network) -> BTreeMap<QueryId, Result<PeerReply, CallFailed>> {
    let mut results = BTreeMap::new();
    for (_, effect) in network.reported[1].drain(..) {
        if let PeerEffect::Responded { query, reply } = effect {
            assert_eq!(results.insert(query, reply), None, "a question has one result");
        }
    }
    results
}

#[test]
fn thousands_of_keepalives_share_a_few_connections() {
    let mut network = network();
    network.holds_responses = false;
    let before = dials(&network, 1);
    for round in 0..30 {
        for lease in 0..500 {
            send_request(&mut network, PeerQuery::RenewLease(lease));
        }
        network.run(Duration::from_millis(100));
        let renewed = results(&mut network).into_values().filter_map(|reply| reply.ok()?.renewed_seconds());
        assert_eq!(renewed.count(), 500, "round {round}");
    }
    assert!(dials(&network, 1) - before <= QUERY_CONNECTIONS_MAX as u64);
    network.run(Duration::from_secs(5));
    assert!(network.members[1].requester.pools.is_empty(), "idle connections are closed");
}

/// The leader confirms many keepalives with one round of heartbeats, so it has to see them together.
#[test]
fn pipelined_queries_arrive_together_and_each_gets_its_own_response() {
    let mut network = network();
    let leases = 1..=PIPELINED_MAX as i64 + 10;
    let requested: Vec<_> =
        leases.map(|lease| (send_request(&mut network, PeerQuery::RenewLease(lease)), lease)).collect();
    for expected in [PIPELINED_MAX, 10] {
        network.run(MOMENT);
        let queries = arrived(&mut network);
        assert_eq!(queries.len(), expected);
        queries.iter().rev().for_each(|(request, query)| network.respond(0, *request, query));
    }
    network.run(MOMENT);
    let results = results(&mut network);
    for (query, lease) in requested {
        let expected = PeerResponse::LeaseRenewed { lease, ttl_seconds: 60 }.to_response("").body;
        assert_eq!(results[&query].as_ref().map(|reply| reply.body.to_vec()), Ok(expected));
    }
}

#[test]
fn a_confirmation_arrives_with_its_query_only() {
    let mut network = network();
    let by = Confirmation { member: MemberId(0xabc), term: etchd_stdx::types::Term(26) };
    let queries = [PeerQuery::RenewLease(1).confirming(Some(by)), PeerQuery::RenewLease(2)];
    for query in &queries {
        send_request(&mut network, query.clone());
    }

    network.run(MOMENT);
    assert_eq!(arrived(&mut network).into_iter().map(|(_, query)| query).collect::<Vec<_>>(), queries);
}

#[test]
fn a_slow_response_holds_up_no_query_of_another_kind() {
    let mut network = network();
    send_request(&mut network, PeerQuery::HashKv { revision: 0 });
    send_request(&mut network, PeerQuery::LeaseTimeToLive { lease: 1, with_keys: true });
    network.run(MOMENT);
    assert_eq!(arrived(&mut network).len(), 2);
    network.holds_responses = false;
    let renewal = send_request(&mut network, PeerQuery::RenewLease(1));
    network.run(MOMENT);
    assert_eq!(results(&mut network).into_keys().collect::<Vec<_>>(), [renewal]);
}

#[test]
fn queries_to_a_silent_leader_are_withdrawn_at_once() {
    let mut network = network();
    let sent = send_request(&mut network, PeerQuery::RenewLease(1));
    network.run(MOMENT);
    network.cut = [(0, 1), (1, 0)].into();
    let unsent = send_request(&mut network, PeerQuery::LeaseTimeToLive { lease: 1, with_keys: false });
    let version = send_request(&mut network, PeerQuery::Versions);
    network.members[1].withdraw_queries(network.now);
    network.run(MOMENT);
    assert_eq!(results(&mut network), [sent, unsent].map(|query| (query, Err(CallFailed::Lost))).into());
    network.run(Duration::from_secs(3));
    assert_eq!(results(&mut network), [(version, Err(CallFailed::Lost))].into());
}

#[test]
fn each_query_has_one_result_whatever_happens_to_its_connection() {
    for seed in 0..20 {
        let mut network = Network::new(2, seed);
        let mut prng = Prng::new(seed);
        let mut requested = Vec::new();
        for lease in 0..600 {
            network.resets = [0, 0, 30, 3][prng.below(4) as usize];
            match prng.below(200) {
                0 => network.members[1].withdraw_queries(network.now),
                1 => network.members[1].set_members(network.now, &[], &[]),
                2 => network.cut = [(0, 1)].into(),
                3..=12 => {
                    network.cut.clear();
                    network.members[1].set_members(network.now, &[contact(0)], &[]);
                }
                _ => {}
            }
            let query = if prng.chance(1, 4) { PeerQuery::Versions } else { PeerQuery::RenewLease(lease) };
            requested.push(send_request(&mut network, query));
            network.run(Duration::from_millis(prng.below(20)));
            assert!(network.members[1].queues().attempts <= 5, "two streams, a probe and two pools");
        }
        network.run(Duration::from_secs(30));
        assert_eq!(results(&mut network).into_keys().collect::<Vec<_>>(), requested, "seed {seed}");
    }
}
