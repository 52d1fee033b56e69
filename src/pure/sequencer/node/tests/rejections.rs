//! Tests of rejections that depend on timing which the simulator's seeds do not hit.

use super::majority::leader;
use super::*;
use etchd_state::api::requests::{AlarmRequest, LeaseCheckpoint};
use etchd_state::apply::alarms::{action, kind};

impl NodeFixture {
    fn rejection(&mut self, request: u64) -> RequestRejection {
        self.settle();
        let SequencerReply::Rejected(rejection) = self.reply(request) else {
            panic!("{request} was not refused")
        };
        *rejection
    }
}

#[test]
fn writes_are_rejected_behind_a_long_backlog_and_after_the_stop() {
    let mut fixture = fixture();
    fixture.node.testing().suspend_applies(true);
    (0..=limits::request::APPLY_BACKLOG_ENTRIES_MAX).for_each(|request| fixture.put(request + 2, "a"));
    fixture.settle();
    fixture.put(0, "a");
    assert_eq!(fixture.rejection(0), RequestRejection::TooManyRequests);
    fixture.node.handle_event(NodeEvent::Stopped, fixture.now);
    fixture.put(1, "a");
    assert_eq!(fixture.rejection(1), RequestRejection::Stopped);
}

#[test]
fn a_new_member_needs_a_url_of_its_own_and_a_cluster_that_it_can_reach() {
    let mut fixture = fixture();
    let cases = [
        (1, "http://LOCALHOST:7", RequestRejection::UrlTaken),
        (2, "http://localhost:8", RequestRejection::Unhealthy),
    ];
    for (id, url, rejection) in cases {
        let context =
            context::encode(&Member { id, peer_urls: vec![url.into()], ..Member::default() }).into();
        let change = ConfChange { id, kind: ConfChangeKind::AddNode, member: MemberId(id), context };
        fixture.send_request(id, SequencerRequest::ChangeMembers(change));
        assert_eq!(fixture.rejection(id), rejection);
    }
}

#[test]
fn a_write_over_the_quota_is_rejected_if_its_alarm_is_never_committed() {
    let mut fixture = leader();
    fixture.node.core.config.settings.quota_bytes = Some(1_000);
    let proposal = Proposal { cost: 2_000, ..fixture.proposal(LogOperation::Put(PutRequest::default())) };
    fixture.send_request(1, SequencerRequest::Propose(proposal));
    fixture.clean();
    assert!(fixture.replies().is_empty(), "it waits for the alarm");
    fixture.now = fixture.now + fixture.node.core.request_timeout();
    assert_eq!(fixture.rejection(1), RequestRejection::NoSpace);
}

#[test]
fn a_keepalive_does_not_wait_for_a_revoke_that_an_alarm_prevents() {
    let mut fixture = fixture();
    fixture.propose(1, LogOperation::LeaseGrant(LeaseGrantRequest::new(2, 5)));
    fixture.settle();
    let alarm = AlarmRequest { action: action::ACTIVATE, member_id: MEMBER, alarm: kind::CORRUPT };
    fixture.node.testing().suspend_applies(true);
    fixture.propose(2, LogOperation::Alarm(alarm));
    fixture.settle();
    fixture.now = fixture.now + Duration::from_millis(2_100);
    fixture.send_request(3, SequencerRequest::KeepAlive(5));
    assert_eq!(fixture.node.testing().queues().expiring, 1);
    fixture.node.testing().suspend_applies(false);
    assert_eq!(fixture.rejection(3), RequestRejection::Corrupt);
}

#[test]
fn a_keepalive_fails_if_the_checkpoint_of_its_lease_is_not_made_void() {
    let mut fixture = leader();
    fixture.propose(1, LogOperation::LeaseGrant(LeaseGrantRequest::new(60, 5)));
    fixture.propose(2, LogOperation::LeaseCheckpoint(vec![LeaseCheckpoint { id: 5, remaining_ttl: 30 }]));
    fixture.settle();
    fixture.hear(MessageKind::AppendResponse);
    fixture.send_request(3, SequencerRequest::KeepAlive(5));
    fixture.settle();
    fixture.gets_response_from(8, MessageKind::HeartbeatResponse, fixture.heartbeat_context.clone());
    assert_eq!(fixture.node.testing().queues().waiting, 1);
    fixture.now = fixture.now + fixture.node.core.request_timeout();
    assert_eq!(fixture.rejection(3), RequestRejection::TimedOut);
}
