//! Tests of a member that has discarded its data.

use super::member::{ME, OTHER, THIRD, config, entry, from_other, on_disk, poll};
use crate::raft::*;
use etchd_stdx::types::{LogIndex, Term};

const FLOOR: VoteFloor = VoteFloor { term: Term(4), last: (Term(3), LogIndex(2)) };

fn repairing(floor: Option<VoteFloor>) -> Raft {
    let repair = Some(RepairState::new(floor, [OTHER, THIRD].into_iter()));
    let mut raft = Raft::restart(RaftConfig { repair, ..config() }, StartState::default()).unwrap();
    assert!(poll(&mut raft).contains(&"PreVote to 9 term 1 index 0".to_owned()));
    raft
}

fn report_term(raft: &mut Raft, from: MemberId, term: u64) {
    let response = Message { from, reject: true, ..from_other(MessageKind::PreVoteResponse, term) };
    assert_eq!(raft.handle_message(from, response), Err(MessageRejected::Repairing));
}

#[test]
fn it_votes_only_in_a_later_term_and_for_a_log_that_reaches_the_floor() {
    for (term, log_term, index, is_granted) in
        [(5, 3, 2, true), (5, 4, 1, true), (5, 3, 1, false), (4, 3, 2, false)]
    {
        let mut raft = repairing(Some(FLOOR));
        let (log_term, index) = (Term(log_term), LogIndex(index));
        _ = raft.handle_message(OTHER, Message { log_term, index, ..from_other(MessageKind::Vote, term) });
        assert_eq!(raft.hard_state().vote == OTHER, is_granted, "{term} {log_term:?} {index:?}");
    }
}

#[test]
fn it_follows_nobody_until_all_voters_have_reported_their_terms() {
    let mut raft = repairing(None);
    report_term(&mut raft, OTHER, 4);
    assert_eq!(
        raft.handle_message(OTHER, from_other(MessageKind::Heartbeat, 9)),
        Err(MessageRejected::Repairing)
    );
    report_term(&mut raft, THIRD, 6);
    assert_eq!(
        (raft.term(), raft.repair().unwrap().floor()),
        (Term(6), Some(VoteFloor::above_term(Term(6))))
    );
}

#[test]
fn it_ends_the_former_term_by_a_transfer_and_then_by_an_election() {
    let mut raft = repairing(Some(FLOOR));
    report_term(&mut raft, THIRD, 4);
    _ = raft.handle_message(OTHER, from_other(MessageKind::Heartbeat, 4));
    let Some(RaftEffect::Send { message, .. }) = raft.poll_effect() else { panic!("nothing is sent") };
    assert_eq!((message.kind, message.from, message.to), (MessageKind::TransferLeader, THIRD, OTHER));
    (0..11).for_each(|_| raft.handle_tick());
    (0..2).for_each(|_| _ = raft.handle_message(OTHER, from_other(MessageKind::Heartbeat, 4)));
    assert!(poll(&mut raft).iter().any(|line| line.starts_with("AppendResponse to 8 term 5 index 0")));
    assert_eq!((raft.leader(), raft.hard_state().vote == ME), (None, false));
}

#[test]
fn the_repair_ends_once_the_disk_has_reached_the_floor() {
    let mut raft = repairing(Some(FLOOR));
    let entries = vec![entry(3, 1, b""), entry(3, 2, b"")];
    raft.handle_message(OTHER, Message { entries, ..from_other(MessageKind::Append, 5) }).unwrap();
    poll(&mut raft);
    assert!(raft.repair().is_some());
    raft.handle_persisted(on_disk(2, 3, 2)).unwrap();
    assert!(raft.repair().is_none());
}
