//! Tests of keepalives under load, during a snapshot and during a leadership transfer.

use super::*;
use etchd_state::api::requests::LeaseCheckpoint;

pub(super) fn message(kind: MessageKind, from: u64, term: Term) -> Message {
    Message { kind, from: MemberId(from), to: MemberId(MEMBER), term, ..Message::default() }
}

#[test]
fn a_member_that_installs_a_snapshot_forwards_keepalives_to_the_current_leader() {
    let mut fixture = majority::leader();
    install::accept(&mut fixture);
    fixture.settle();
    fixture.send_request(1, SequencerRequest::KeepAlive(5));
    fixture.settle();
    fixture.node.handle_message(message(MessageKind::Heartbeat, 9, Term(6))).unwrap();
    fixture.send_request(2, SequencerRequest::KeepAlive(5));
    fixture.settle();
    assert_eq!(fixture.renewed_at, [8, 9]);
}

#[test]
fn a_keepalive_is_repeated_if_the_next_leader_has_begun_with_the_old_checkpoint() {
    let mut fixture = majority::leader();
    fixture.propose(1, LogOperation::LeaseGrant(LeaseGrantRequest::new(600, 5)));
    fixture.propose(2, LogOperation::LeaseCheckpoint(vec![LeaseCheckpoint { id: 5, remaining_ttl: 20 }]));
    fixture.settle();
    fixture.hear(MessageKind::AppendResponse);
    fixture.send_request(3, SequencerRequest::MoveLeader(MemberId(8)));
    fixture.send_request(4, SequencerRequest::KeepAlive(5));
    fixture.settle();
    fixture.gets_response_from(9, MessageKind::HeartbeatResponse, fixture.heartbeat_context.clone());
    fixture.is_led_by(8);
    let (term, index) = (fixture.node.core.raft.term(), fixture.node.core.raft.last_index());
    let cleared =
        fixture.forwarded.pop().expect("the transfer has held back the entry that clears the checkpoint");
    let entries = vec![Entry { term, index: index.next(), ..cleared }];
    let append = message(MessageKind::Append, 8, term);
    fixture
        .node
        .handle_message(Message { log_term: term, index, commit: index.next(), entries, ..append })
        .unwrap();
    fixture.settle();
    assert_eq!((fixture.replies(), fixture.renewed_at), (vec![1, 2, 3], vec![8]));
}

#[test]
fn only_overlapping_keepalives_wait_to_share_a_round() {
    let mut fixture = majority::leader();
    fixture.propose(1, LogOperation::LeaseGrant(LeaseGrantRequest::new(600, 5)));
    fixture.settle();
    fixture.hear(MessageKind::AppendResponse);
    let pass = |fixture: &mut NodeFixture, micros| {
        fixture.now = fixture.now + Duration::from_micros(micros);
        fixture.settle();
    };
    let renew = |fixture: &mut NodeFixture, request| {
        pass(fixture, 10);
        fixture.send_request(request, SequencerRequest::KeepAlive(5));
        fixture.settle();
    };
    let confirm = |fixture: &mut NodeFixture| {
        fixture.gets_response_from(9, MessageKind::HeartbeatResponse, fixture.heartbeat_context.clone());
        fixture.replies().last().copied().expect("the grant was answered")
    };
    for request in 2..5 {
        renew(&mut fixture, request);
        assert_eq!(confirm(&mut fixture), request);
    }
    (5..7).for_each(|request| renew(&mut fixture, request));
    assert_eq!([confirm(&mut fixture), confirm(&mut fixture)], [5, 6]);
    (7..9).for_each(|request| renew(&mut fixture, request));
    assert_eq!(confirm(&mut fixture), 6, "no round has begun");
    assert!(fixture.node.next_timeout() <= Some(fixture.now + Duration::from_millis(1)));
    pass(&mut fixture, 1_000);
    assert_eq!(confirm(&mut fixture), 8);
}
