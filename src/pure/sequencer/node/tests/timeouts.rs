//! Tests of the time from which a request's timeout counts.

use super::*;

#[test]
fn a_pause_before_a_request_is_read_does_not_count_toward_its_timeout() {
    let mut fixture = majority::leader();
    fixture.now = fixture.now + 2 * fixture.node.core.request_timeout();
    fixture.put(1, "key");
    fixture.settle();
    assert!(fixture.replies().is_empty());
    fixture.hear(MessageKind::AppendResponse);
    assert!(matches!(fixture.reply(1), SequencerReply::Applied(_)));
}

#[test]
fn requests_in_flight_get_a_timeout_when_a_single_member_gains_a_voter() {
    let mut fixture = fixture();
    fixture.node.core.config.can_be_joined = true;
    let member = Member { id: 8, peer_urls: vec!["http://localhost:8".into()], ..Member::default() };
    let context = context::encode(&member).into();
    let change = ConfChange { id: 77, kind: ConfChangeKind::AddNode, member: MemberId(8), context };
    fixture.send_request(1, SequencerRequest::ChangeMembers(change));
    let mut last = 1;
    while fixture.node.core.raft.is_alone() {
        assert!(last < 10, "the change is not applied");
        fixture.turn();
        last += 1;
        fixture.put(last, "key");
        fixture.turn();
        fixture.complete_write();
    }
    fixture.settle();
    assert!(!fixture.replies().contains(&last), "the new voter has not started");
    fixture.now = fixture.now + fixture.node.core.request_timeout();
    fixture.settle();
    assert_eq!(BTreeSet::from_iter(fixture.replies()), BTreeSet::from_iter(1..=last));
}
