//! Tests of the time from which a request's timeout counts.

use super::*;

#[test]
fn a_pause_before_a_request_is_read_does_not_count_toward_its_timeout() {
    let mut desk = majority::leader();
    desk.now = desk.now + 2 * desk.node.core.request_timeout();
    desk.put(1, "key");
    desk.settle();
    assert!(desk.replies().is_empty());
    desk.hear(MessageKind::AppendResponse);
    assert!(matches!(desk.reply(1), Reply::Applied(_)));
}

#[test]
fn requests_in_flight_get_a_timeout_when_a_single_member_gains_a_voter() {
    let mut desk = desk();
    desk.node.core.config.can_be_joined = true;
    let member = Member { id: 8, peer_urls: vec!["http://localhost:8".into()], ..Member::default() };
    let context = context::encode(&member).into();
    let change = ConfChange { id: 77, kind: ConfChangeKind::AddNode, member: MemberId(8), context };
    desk.send_request(1, SequencerRequest::ChangeMembers(change));
    let mut last = 1;
    while desk.node.core.raft.is_alone() {
        assert!(last < 10, "the change is not applied");
        desk.turn();
        last += 1;
        desk.put(last, "key");
        desk.turn();
        desk.complete_write();
    }
    desk.settle();
    assert!(!desk.replies().contains(&last), "the new voter has not started");
    desk.now = desk.now + desk.node.core.request_timeout();
    desk.settle();
    assert_eq!(BTreeSet::from_iter(desk.replies()), BTreeSet::from_iter(1..=last));
}
