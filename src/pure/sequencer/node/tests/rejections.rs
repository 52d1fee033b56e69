//! Tests of rejections that depend on timing which the simulator's seeds do not hit.

use super::majority::leader;
use super::*;
use etchd_state::api::requests::{AlarmRequest, LeaseCheckpoint};
use etchd_state::apply::alarms::{action, kind};

impl NodeFixture {
    fn rejection(&mut self, request: u64) -> Rejection {
        self.settle();
        let Reply::Rejected(rejection) = self.reply(request) else { panic!("{request} was not refused") };
        *rejection
    }
}

#[test]
fn writes_are_rejected_behind_a_long_backlog_and_after_the_stop() {
    let mut desk = desk();
    desk.node.testing().hold_applies(true);
    (0..=limits::request::APPLY_BACKLOG_ENTRIES_MAX).for_each(|request| desk.put(request + 2, "a"));
    desk.settle();
    desk.put(0, "a");
    assert_eq!(desk.rejection(0), Rejection::TooManyRequests);
    desk.node.handle_event(Event::Stopped, desk.now);
    desk.put(1, "a");
    assert_eq!(desk.rejection(1), Rejection::Stopped);
}

#[test]
fn a_new_member_needs_a_url_of_its_own_and_a_cluster_that_it_can_reach() {
    let mut desk = desk();
    let cases =
        [(1, "http://LOCALHOST:7", Rejection::UrlTaken), (2, "http://localhost:8", Rejection::Unhealthy)];
    for (id, url, rejection) in cases {
        let context =
            context::encode(&Member { id, peer_urls: vec![url.into()], ..Member::default() }).into();
        let change = ConfChange { id, kind: ConfChangeKind::AddNode, member: MemberId(id), context };
        desk.send_request(id, SequencerRequest::ChangeMembers(change));
        assert_eq!(desk.rejection(id), rejection);
    }
}

#[test]
fn a_write_over_the_quota_is_rejected_if_its_alarm_is_never_committed() {
    let mut desk = leader();
    desk.node.core.config.settings.quota_bytes = Some(1_000);
    let proposal = Proposal { cost: 2_000, ..desk.proposal(Operation::Put(PutRequest::default())) };
    desk.send_request(1, SequencerRequest::Propose(proposal));
    desk.clean();
    assert!(desk.replies().is_empty(), "it waits for the alarm");
    desk.now = desk.now + desk.node.core.request_timeout();
    assert_eq!(desk.rejection(1), Rejection::NoSpace);
}

#[test]
fn a_keepalive_does_not_wait_for_a_revoke_that_an_alarm_prevents() {
    let mut desk = desk();
    desk.propose(1, Operation::LeaseGrant(LeaseGrantRequest::new(2, 5)));
    desk.settle();
    let alarm = AlarmRequest { action: action::ACTIVATE, member_id: MEMBER, alarm: kind::CORRUPT };
    desk.node.testing().hold_applies(true);
    desk.propose(2, Operation::Alarm(alarm));
    desk.settle();
    desk.now = desk.now + Duration::from_millis(2_100);
    desk.send_request(3, SequencerRequest::KeepAlive(5));
    assert_eq!(desk.node.testing().queues().expiring, 1);
    desk.node.testing().hold_applies(false);
    assert_eq!(desk.rejection(3), Rejection::Corrupt);
}

#[test]
fn a_keepalive_fails_if_the_checkpoint_of_its_lease_is_not_made_void() {
    let mut desk = leader();
    desk.propose(1, Operation::LeaseGrant(LeaseGrantRequest::new(60, 5)));
    desk.propose(2, Operation::LeaseCheckpoint(vec![LeaseCheckpoint { id: 5, remaining_ttl: 30 }]));
    desk.settle();
    desk.hear(MessageKind::AppendResponse);
    desk.send_request(3, SequencerRequest::KeepAlive(5));
    desk.settle();
    desk.gets_response_from(8, MessageKind::HeartbeatResponse, desk.heartbeat_context.clone());
    assert_eq!(desk.node.testing().queues().waiting, 1);
    desk.now = desk.now + desk.node.core.request_timeout();
    assert_eq!(desk.rejection(3), Rejection::TimedOut);
}
