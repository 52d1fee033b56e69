//! Tests of keepalives under load, during a snapshot and during a leadership transfer.

use super::*;
use etchd_state::api::requests::LeaseCheckpoint;

pub(super) fn message(kind: MessageKind, from: u64, term: Term) -> Message {
    Message { kind, from: MemberId(from), to: MemberId(MEMBER), term, ..Message::default() }
}

#[test]
fn a_member_that_installs_a_snapshot_forwards_keepalives_to_the_current_leader() {
    let mut desk = majority::leader();
    install::accept(&mut desk);
    desk.settle();
    desk.send_request(1, SequencerRequest::KeepAlive(5));
    desk.settle();
    desk.node.handle_message(message(MessageKind::Heartbeat, 9, Term(6))).unwrap();
    desk.send_request(2, SequencerRequest::KeepAlive(5));
    desk.settle();
    assert_eq!(desk.renewed_at, [8, 9]);
}

#[test]
fn a_keepalive_is_repeated_if_the_next_leader_has_begun_with_the_old_checkpoint() {
    let mut desk = majority::leader();
    desk.propose(1, Operation::LeaseGrant(LeaseGrantRequest::new(600, 5)));
    desk.propose(2, Operation::LeaseCheckpoint(vec![LeaseCheckpoint { id: 5, remaining_ttl: 20 }]));
    desk.settle();
    desk.hear(MessageKind::AppendResponse);
    desk.send_request(3, SequencerRequest::MoveLeader(MemberId(8)));
    desk.send_request(4, SequencerRequest::KeepAlive(5));
    desk.settle();
    desk.gets_response_from(9, MessageKind::HeartbeatResponse, desk.heartbeat_context.clone());
    desk.is_led_by(8);
    let (term, index) = (desk.node.core.raft.term(), desk.node.core.raft.last_index());
    let cleared =
        desk.forwarded.pop().expect("the transfer has held back the entry that clears the checkpoint");
    let entries = vec![Entry { term, index: index.next(), ..cleared }];
    let append = message(MessageKind::Append, 8, term);
    desk.node
        .handle_message(Message { log_term: term, index, commit: index.next(), entries, ..append })
        .unwrap();
    desk.settle();
    assert_eq!((desk.replies(), desk.renewed_at), (vec![1, 2, 3], vec![8]));
}

#[test]
fn only_overlapping_keepalives_wait_to_share_a_round() {
    let mut desk = majority::leader();
    desk.propose(1, Operation::LeaseGrant(LeaseGrantRequest::new(600, 5)));
    desk.settle();
    desk.hear(MessageKind::AppendResponse);
    let pass = |desk: &mut NodeFixture, micros| {
        desk.now = desk.now + Duration::from_micros(micros);
        desk.settle();
    };
    let renew = |desk: &mut NodeFixture, request| {
        pass(desk, 10);
        desk.send_request(request, SequencerRequest::KeepAlive(5));
        desk.settle();
    };
    let confirm = |desk: &mut NodeFixture| {
        desk.gets_response_from(9, MessageKind::HeartbeatResponse, desk.heartbeat_context.clone());
        desk.replies().last().copied().expect("the grant was answered")
    };
    for request in 2..5 {
        renew(&mut desk, request);
        assert_eq!(confirm(&mut desk), request);
    }
    (5..7).for_each(|request| renew(&mut desk, request));
    assert_eq!([confirm(&mut desk), confirm(&mut desk)], [5, 6]);
    (7..9).for_each(|request| renew(&mut desk, request));
    assert_eq!(confirm(&mut desk), 6, "no round has begun");
    assert!(desk.node.next_timeout() <= Some(desk.now + Duration::from_millis(1)));
    pass(&mut desk, 1_000);
    assert_eq!(confirm(&mut desk), 8);
}
