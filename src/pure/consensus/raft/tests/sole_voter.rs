//! Tests of a member whose data says that it is the only voter, rightly or wrongly.

use super::member::{
    ME, OTHER, append, config, elected, entry, from_other, leader, on_disk, poll, start_of_three, state,
};
use crate::raft::*;
use etchd_stdx::types::{LogIndex, Term};

/// Starts from data in which this member has led term 2 alone.
fn restarted(config: RaftConfig) -> Raft {
    let start = StartState {
        conf_state: ConfState::sole(ME),
        hard_state: state(2, ME, 2),
        before: (Term(2), LogIndex(2)),
        applied: LogIndex(2),
        ..StartState::default()
    };
    Raft::restart(config, start).unwrap()
}

/// The ticks after which the member leads, or `None` if a hundred are too few.
fn ticks_to_lead(raft: &mut Raft) -> Option<u32> {
    (0..100).find(|_| {
        let leads = raft.role() == RaftRole::Leader;
        raft.handle_tick();
        leads
    })
}

fn vote_request() -> Message {
    Message { log_term: Term(8), index: LogIndex(50), ..from_other(MessageKind::PreVote, 9) }
}

#[test]
fn it_listens_for_one_election_timeout_unless_it_is_forced() {
    assert_eq!(ticks_to_lead(&mut restarted(config())), Some(10));
    assert_eq!(ticks_to_lead(&mut restarted(RaftConfig { forces_sole_vote: true, ..config() })), Some(0));
}

#[test]
fn earlier_silence_shortens_the_wait_until_a_peer_is_heard() {
    let listened = |listened_ticks| restarted(RaftConfig { listened_ticks, ..config() });
    assert_eq!([7, 10, 99].map(|ticks| ticks_to_lead(&mut listened(ticks))), [Some(3), Some(0), Some(0)]);
    let mut raft = listened(7);
    raft.handle_unknown_peer(OTHER);
    assert_eq!(ticks_to_lead(&mut raft), Some(50));
}

#[test]
fn it_waits_for_an_election_among_unknown_peers() {
    let mut raft = restarted(config());
    raft.handle_unknown_peer(OTHER);
    assert_eq!(ticks_to_lead(&mut raft), Some(50));

    let mut raft = restarted(config());
    raft.handle_unknown_peer(OTHER);
    let learner = ConfChange { kind: ConfChangeKind::AddLearnerNode, member: OTHER, ..ConfChange::default() };
    raft.apply_conf_change(Some(&learner)).unwrap();
    assert_eq!(ticks_to_lead(&mut raft), Some(30), "the rest of its log has named that peer");
}

#[test]
fn it_never_leads_without_entries_that_a_leader_has_committed() {
    let mut raft = restarted(config());
    raft.handle_message(OTHER, Message { commit: LogIndex(50), ..append(3, 3, 50, vec![]) }).unwrap();
    poll(&mut raft);
    raft.handle_persisted(on_disk(1, 2, 2)).unwrap();
    assert_eq!(raft.leader(), Some(OTHER));
    raft.handle_peer_dead(OTHER);
    assert_eq!(ticks_to_lead(&mut raft), None);
}

#[test]
fn it_votes_for_another_member_only_if_it_has_no_data() {
    assert_eq!(restarted(config()).handle_message(OTHER, vote_request()), Err(MessageRejected::SoleVoter));
    let mut raft = Raft::bootstrap(config(), vec![(ME, "{}".into())]);
    raft.handle_message(OTHER, vote_request()).unwrap();
    assert!(poll(&mut raft).iter().any(|effect| effect.starts_with("PreVoteResponse to 8")));
}

#[test]
fn it_votes_and_waits_for_a_learner_that_campaigns_with_a_newer_log() {
    for (request, ticks) in [(vote_request(), 30), (Message { log_term: Term(1), ..vote_request() }, 1)] {
        let mut raft = restarted(config());
        let learner =
            ConfChange { kind: ConfChangeKind::AddLearnerNode, member: OTHER, ..ConfChange::default() };
        raft.apply_conf_change(Some(&learner)).unwrap();
        (0..29).for_each(|_| raft.handle_tick());
        raft.handle_message(OTHER, request).unwrap();
        assert_eq!(ticks_to_lead(&mut raft), Some(ticks));
    }
}

#[test]
fn it_ignores_other_leaders_once_it_has_led_alongside_them() {
    for (mut raft, terms) in [(leader(), 1..=9), (restarted(config()), 1..=2)] {
        for term in terms {
            let heartbeat = Message { commit: LogIndex(50), ..from_other(MessageKind::Heartbeat, term) };
            assert_eq!(raft.handle_message(OTHER, heartbeat), Err(MessageRejected::SoleVoter));
        }
        assert_eq!((raft.term(), poll(&mut raft)), (Term(2), vec![]));
    }
}

#[test]
fn the_other_voter_learns_of_its_removal_only_when_the_commit_is_durable() {
    let conf_state = ConfState { voters: vec![ME, OTHER], learners: vec![] };
    let start =
        StartState { conf_state, entries: vec![entry(1, 1, b"a"), entry(1, 2, b"b")], ..start_of_three() };
    let mut raft = elected(Raft::restart(config(), start).unwrap());
    let removal = ConfChange { kind: ConfChangeKind::RemoveNode, member: OTHER, ..ConfChange::default() };
    raft.propose_conf_change(&removal).unwrap();
    poll(&mut raft);
    raft.handle_persisted(on_disk(3, 2, 4)).unwrap();
    let acknowledged = Message { index: LogIndex(4), ..from_other(MessageKind::AppendResponse, 2) };
    raft.handle_message(OTHER, acknowledged).unwrap();
    assert_eq!(
        poll(&mut raft),
        ["persist #4 term 2 vote 7 commit 4 []", "Append to 8 term 2 index 4 after #4"]
    );
    raft.handle_persisted(on_disk(4, 2, 4)).unwrap();
    assert_eq!(poll(&mut raft), ["apply [conf 4@2]"]);
}
