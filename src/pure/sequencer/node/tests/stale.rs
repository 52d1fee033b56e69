//! Tests of what a member reports when it may be out of date.

use super::*;

#[test]
fn views_report_the_term_of_the_last_applied_entry() {
    let mut desk = majority::leader();
    let term = desk.node.core.raft.term();
    let (from, to) = (MemberId(8), MemberId(MEMBER));
    let heartbeat =
        Message { kind: MessageKind::Heartbeat, from, to, term: Term(term.0 + 1), ..Message::default() };
    desk.node.handle_message(heartbeat).unwrap();
    desk.settle();
    assert_eq!((desk.view().leader, desk.view().term), (8, term));
}

#[test]
fn a_leader_confirms_its_leadership_before_it_reports_a_ttl() {
    let mut desk = majority::leader();
    desk.propose(1, Operation::LeaseGrant(LeaseGrantRequest::new(600, 5)));
    desk.settle();
    desk.hear(MessageKind::AppendResponse);
    desk.send_request(2, SequencerRequest::TimeToLive { lease: 5, with_keys: false });
    desk.send_request(3, SequencerRequest::TimeToLive { lease: 6, with_keys: true });
    desk.settle();
    assert_eq!(desk.replies(), [1]);
    desk.gets_response_from(8, MessageKind::HeartbeatResponse, desk.heartbeat_context.clone());
    assert!(matches!((desk.reply(2), desk.reply(3)), (Reply::Remaining(Some(_)), Reply::Remaining(None))));
}

impl NodeFixture {
    /// Delivers a message from a member that the sole voter does not know. Returns whether it is superseded then.
    fn hears_stranger(&mut self, kind: MessageKind) -> bool {
        let message =
            Message { kind, from: MemberId(20), to: MemberId(MEMBER), term: Term(9), ..Message::default() };
        assert_eq!(self.node.handle_message(message), Err(MessageRejected::SoleVoter));
        self.settle();
        self.node.view().is_superseded
    }
}

#[test]
fn a_sole_voter_is_superseded_while_it_hears_a_leader() {
    let mut desk = desk();
    assert!(!desk.hears_stranger(MessageKind::PreVote) && !desk.hears_stranger(MessageKind::Vote));
    for _ in 0..2 {
        assert!(desk.hears_stranger(MessageKind::Heartbeat));
        // The member cannot know whether the leader was silent during its own pause.
        for seconds in [60, 1, 1, 1, 1, 1, 1, 1, 1] {
            desk.now = desk.now + Duration::from_secs(seconds);
            desk.settle();
            assert!(desk.view().is_superseded);
        }
    }
    assert!(desk.hears_stranger(MessageKind::PreVote));
    desk.now = desk.now + Duration::from_secs(1);
    desk.settle();
    assert!(!desk.view().is_superseded);
}

#[test]
fn a_restored_or_forced_member_is_not_superseded() {
    for (is_restored, is_forced) in [(true, false), (false, true)] {
        let mut desk = desk();
        desk.node.set_policy(ClusterPolicy { is_restored, is_forced, ..ClusterPolicy::default() });
        desk.settle();
        assert!(!desk.hears_stranger(MessageKind::Heartbeat));
    }
}

#[test]
fn data_counts_as_restored_until_there_is_a_second_voter() {
    for (kind, stays_restored) in [(ConfChangeKind::AddLearnerNode, true), (ConfChangeKind::AddNode, false)] {
        let mut desk = desk();
        desk.node.core.config.can_be_joined = true;
        desk.node.set_policy(ClusterPolicy { is_restored: true, ..ClusterPolicy::default() });
        let peer_urls = vec!["http://localhost:8".into()];
        let member = Member { id: 8, peer_urls, is_learner: stays_restored, ..Member::default() };
        let context = context::encode(&member).into();
        desk.send_request(
            1,
            SequencerRequest::ChangeMembers(ConfChange { id: 77, kind, member: MemberId(8), context }),
        );
        desk.settle();
        desk.turn();
        let has_grown = desk.reports.iter().any(|report| matches!(report, Report::RestoredClusterGrew));
        assert_eq!((desk.node.status().members().len(), has_grown), (2, !stays_restored));
    }
}
