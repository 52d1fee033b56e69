//! Tests of a member whose list of members has to be confirmed.

use super::*;

const ELECTION: Duration = Duration::from_secs(1);

/// A member that takes itself for the only voter beside these learners.
fn doubting(learners: &[u64]) -> Desk {
    let mut desk = desk_with(wal::Config::standard());
    let changes = [MEMBER].iter().chain(learners).zip(1..).map(|(id, index)| {
        let kind = if *id == MEMBER { ConfChangeKind::AddNode } else { ConfChangeKind::AddLearnerNode };
        let context = context::encode(&listed(*id, *id != MEMBER)).into();
        let payload = ConfChange { id: 0, kind, member: MemberId(*id), context }.encode();
        Entry { kind: EntryKind::ConfChange, term: Term(1), index: LogIndex(index), payload }
    });
    let entries: Vec<Entry> = changes.collect();
    let config = raft::Config { doubts_members: true, ..raft::Config::standard(MemberId(MEMBER), 1) };
    desk.node.core.raft = Raft::restart(config, raft::Start::default()).expect("it has no entries");
    desk.node.core.policy.learners_max = learners.len();
    let commit = LogIndex(entries.len() as u64);
    let (from, to) = (MemberId(8), MemberId(MEMBER));
    let append =
        Message { kind: MessageKind::Append, from, to, term: Term(1), commit, entries, ..Message::default() };
    desk.node.handle_message(append).expect("any member may lead");
    desk.settle();
    desk
}

fn listed(id: u64, is_learner: bool) -> Member {
    Member { id, is_learner, peer_urls: vec![format!("http://m:{id}")], ..Member::default() }
}

impl Desk {
    fn waits(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now = self.now + ELECTION / 10;
            self.settle();
        }
    }

    /// Answers the question of the check with a list of these voters.
    fn is_listed(&mut self, member: u64, cluster: u64, voters: &[u64]) {
        let members: Vec<Member> = voters.iter().map(|id| listed(*id, false)).collect();
        self.is_told_members(member, Asker::ListCheck, cluster, &members);
    }

    pub(super) fn is_told_members(&mut self, member: u64, asker: Asker, cluster: u64, members: &[Member]) {
        let members: Vec<Vec<u8>> = members.iter().map(context::encode).collect();
        let body = [b"[", &members.join(&b',')[..], b"]"].concat().into();
        let answer = Ok(peers::Reply { status: 200, cluster: Some(cluster), body });
        self.node.handle_event(Event::Answered { member: MemberId(member), asker, answer }, self.now);
        self.settle();
    }

    fn is_held_back(&self) -> bool {
        !self.node.status().leads() && !self.node.status().is_ready()
    }
}

#[test]
fn a_member_leads_only_when_half_of_all_members_know_no_other_voter() {
    let mut desk = doubting(&[8, 9]);
    desk.waits(20 * ELECTION);
    desk.is_listed(9, 1234, &[MEMBER]);
    assert!(desk.is_held_back(), "only a member of another cluster has answered");
    desk.is_listed(9, 9, &[MEMBER]);
    assert!(desk.node.status().is_ready() && desk.node.status().has_confirmed_members());
}

#[test]
fn a_single_voter_starts_without_its_one_learner_and_asks_again_at_the_next_start() {
    let mut desk = doubting(&[8]);
    assert!(desk.is_held_back(), "the learner may still answer");
    desk.waits(4 * ELECTION);
    assert!(desk.node.status().is_ready() && !desk.node.status().has_confirmed_members());
}

#[test]
fn one_member_that_knows_another_vote_outweighs_those_that_agree() {
    let mut desk = doubting(&[8, 9]);
    desk.is_listed(9, 9, &[MEMBER]);
    desk.is_listed(8, 9, &[MEMBER, 8]);
    desk.waits(20 * ELECTION);
    assert!(desk.is_held_back() && desk.node.status().fatal_error().is_none(), "it may only be behind");
    let (teller, voter) = (MemberId(8), MemberId(8));
    assert_eq!(desk.reports.iter().filter(|it| **it == Report::UnknownVote { teller, voter }).count(), 1);
    desk.node.core.requests.forget_published();
    desk.node.core.startup = Startup::Ready;
    desk.waits(6 * ELECTION);
    assert!(desk.is_held_back());
    assert_eq!(desk.node.status().fatal_error(), Some(&FatalError::UnknownVote { teller, voter }));
}

#[test]
fn a_member_that_was_only_behind_goes_on_when_it_has_the_promotion() {
    let mut desk = doubting(&[8]);
    desk.is_listed(8, 9, &[MEMBER, 8]);
    assert!(desk.node.status().doubts_members());
    let context = context::encode_promotion(8).into();
    let promotion = ConfChange { id: 0, kind: ConfChangeKind::AddNode, member: MemberId(8), context };
    assert!(desk.is_sent(EntryKind::ConfChange, promotion.encode()));
    desk.is_listed(8, 9, &[MEMBER, 8]);
    assert!(!desk.node.status().doubts_members() && desk.node.status().has_confirmed_members());
}
