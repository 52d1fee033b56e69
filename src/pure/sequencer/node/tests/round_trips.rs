//! Tests of lease queries at a leader whose followers save round trips.

use super::*;
use etchd_consensus::peers::{Confirmation, PeerCapabilities};

/// A leader of three members of one release, with lease 5.
fn leader_with_lease() -> NodeFixture {
    let mut fixture = majority::leader();
    let capabilities = PeerCapabilities { is_same_release: true, ..PeerCapabilities::default() };
    let voters = [8, 9].map(|id| (MemberId(id), capabilities));
    fixture.node.handle_event(NodeEvent::Voters(voters.into()), fixture.now);

    fixture.propose(1, LogOperation::LeaseGrant(LeaseGrantRequest::new(600, 5)));
    fixture.settle();
    fixture.hear(MessageKind::AppendResponse);
    fixture.hear(MessageKind::HeartbeatResponse);
    fixture
}

/// Delivers a query of member 8, which was `terms_behind` when it sent it.
fn receive(fixture: &mut NodeFixture, query: PeerQuery, terms_behind: u64) {
    let by = Confirmation { member: MemberId(8), term: Term(fixture.node.core.raft.term().0 - terms_behind) };
    fixture.now = fixture.now + Duration::from_millis(2);
    fixture.node.respond_to_member(
        PEER_REQUEST,
        &PeerQuery::Confirming(by, Box::new(query)),
        None,
        fixture.now,
    );
    fixture.settle();
}

#[test]
fn a_query_needs_a_round_unless_its_follower_is_in_the_leaders_term() {
    for query in [PeerQuery::RenewLease(5), PeerQuery::LeaseTimeToLive { lease: 5, with_keys: true }] {
        let mut fixture = leader_with_lease();
        receive(&mut fixture, query.clone(), 1);
        receive(&mut fixture, query, 0);
        assert_eq!(fixture.responses.len(), 1, "the second query confirms only itself");

        fixture.gets_response_from(9, MessageKind::HeartbeatResponse, fixture.heartbeat_context.clone());
        assert_eq!(fixture.responses.len(), 2);
    }
}

#[test]
fn the_keys_of_a_lease_include_a_put_that_only_a_follower_may_have_committed() {
    let mut fixture = leader_with_lease();
    fixture.propose(2, LogOperation::Put(PutRequest { key: "a".into(), lease: 5, ..PutRequest::default() }));
    fixture.settle();
    assert!(fixture.node.core.raft.read_floor() > fixture.node.core.raft.committed());

    receive(&mut fixture, PeerQuery::LeaseTimeToLive { lease: 5, with_keys: true }, 0);
    receive(&mut fixture, PeerQuery::RenewLease(5), 0);
    assert!(matches!(fixture.responses[..], [PeerResponse::LeaseRenewed { .. }]), "{:?}", fixture.responses);

    fixture.hear(MessageKind::AppendResponse);
    assert!(matches!(&fixture.responses[1], PeerResponse::LeaseTimeToLive { keys, .. } if keys == &["a"]));
}
