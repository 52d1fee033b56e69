//! Tests of what a member reports when it may be out of date.

use super::*;
use etchd_state::api::availability::Condition;

#[test]
fn views_report_the_term_of_the_last_applied_entry() {
    let mut fixture = majority::leader();
    let term = fixture.node.core.raft.term();
    let (from, to) = (MemberId(8), MemberId(MEMBER));
    let heartbeat =
        Message { kind: MessageKind::Heartbeat, from, to, term: Term(term.0 + 1), ..Message::default() };
    fixture.node.handle_message(heartbeat).unwrap();
    fixture.settle();
    assert_eq!((fixture.view().leader, fixture.view().term), (8, term));
}

#[test]
fn a_leader_confirms_its_leadership_before_it_reports_a_ttl() {
    let mut fixture = majority::leader();
    fixture.propose(1, LogOperation::LeaseGrant(LeaseGrantRequest::new(600, 5)));
    fixture.settle();
    fixture.hear(MessageKind::AppendResponse);
    fixture.send_request(2, SequencerRequest::TimeToLive { lease: 5, with_keys: false });
    fixture.send_request(3, SequencerRequest::TimeToLive { lease: 6, with_keys: true });
    fixture.settle();
    assert_eq!(fixture.replies(), [1]);
    fixture.gets_response_from(8, MessageKind::HeartbeatResponse, fixture.heartbeat_context.clone());
    assert!(matches!(
        (fixture.reply(2), fixture.reply(3)),
        (SequencerReply::Remaining(Some(_)), SequencerReply::Remaining(None))
    ));
}

impl NodeFixture {
    /// Delivers a message from a member that the sole voter does not know. Returns whether it is superseded then.
    fn hears_stranger(&mut self, kind: MessageKind) -> bool {
        let message =
            Message { kind, from: MemberId(20), to: MemberId(MEMBER), term: Term(9), ..Message::default() };
        assert_eq!(self.node.handle_message(message), Err(MessageRejected::SoleVoter));
        self.settle();
        self.node.view().availability.has(Condition::Superseded)
    }
}

#[test]
fn a_sole_voter_is_superseded_while_it_hears_a_leader() {
    let mut fixture = fixture();
    assert!(!fixture.hears_stranger(MessageKind::PreVote) && !fixture.hears_stranger(MessageKind::Vote));
    for _ in 0..2 {
        assert!(fixture.hears_stranger(MessageKind::Heartbeat));
        // The member cannot know whether the leader was silent during its own pause.
        for seconds in [60, 1, 1, 1, 1, 1, 1, 1, 1] {
            fixture.now = fixture.now + Duration::from_secs(seconds);
            fixture.settle();
            assert!(fixture.view().availability.has(Condition::Superseded));
        }
    }
    assert!(fixture.hears_stranger(MessageKind::PreVote));
    fixture.now = fixture.now + Duration::from_secs(1);
    fixture.settle();
    assert!(!fixture.view().availability.has(Condition::Superseded));
}

#[test]
fn a_restored_or_forced_member_is_not_superseded() {
    for (is_restored, is_forced) in [(true, false), (false, true)] {
        let mut fixture = fixture();
        fixture.node.set_policy(ClusterPolicy { is_restored, is_forced, ..ClusterPolicy::default() });
        fixture.settle();
        assert!(!fixture.hears_stranger(MessageKind::Heartbeat));
    }
}

#[test]
fn data_counts_as_restored_until_there_is_a_second_voter() {
    for (kind, stays_restored) in [(ConfChangeKind::AddLearnerNode, true), (ConfChangeKind::AddNode, false)] {
        let mut fixture = fixture();
        fixture.node.core.config.can_be_joined = true;
        fixture.node.set_policy(ClusterPolicy { is_restored: true, ..ClusterPolicy::default() });
        let peer_urls = vec!["http://localhost:8".into()];
        let member = Member { id: 8, peer_urls, is_learner: stays_restored, ..Member::default() };
        let context = context::encode(&member).into();
        fixture.send_request(
            1,
            SequencerRequest::ChangeMembers(ConfChange { id: 77, kind, member: MemberId(8), context }),
        );
        fixture.settle();
        fixture.turn();
        let has_grown =
            fixture.reports.iter().any(|report| matches!(report, NodeReport::RestoredClusterGrew));
        assert_eq!((fixture.node.status().members().len(), has_grown), (2, !stays_restored));
    }
}
