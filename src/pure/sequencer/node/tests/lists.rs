//! Tests of a member whose list of members has to be confirmed.

use super::*;

const ELECTION: Duration = Duration::from_secs(1);

/// A member whose unconfirmed list has itself as the only voter, plus these learners.
fn doubting(learners: &[u64]) -> NodeFixture {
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

impl NodeFixture {
    fn waits(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.now = self.now + ELECTION / 10;
            self.settle();
        }
    }

    /// Delivers `member`'s response to the list check: this node's own list, modified by `change`.
    fn is_listed(&mut self, member: u64, change: fn(&mut [Member])) {
        let mut members = self.node.status().members().to_vec();
        change(&mut members);
        self.is_reported_members(member, QueryOrigin::ListCheck, 9, &members);
    }

    pub(super) fn is_reported_members(
        &mut self,
        member: u64,
        requester: QueryOrigin,
        cluster: u64,
        members: &[Member],
    ) {
        let members: Vec<Vec<u8>> = members.iter().map(context::encode).collect();
        let body = [b"[", &members.join(&b',')[..], b"]"].concat().into();
        let response = Ok(peers::Reply { status: 200, cluster: Some(cluster), body });
        self.node.handle_event(Event::Responded { member: MemberId(member), requester, response }, self.now);
        self.settle();
    }

    fn is_held_back(&self) -> bool {
        !self.node.status().leads() && !self.node.status().is_ready()
    }
}

fn promoted(members: &mut [Member]) {
    members[1].is_learner = false;
}

const ABOUT_8: FatalError = FatalError::OtherList { reporter: MemberId(8), member: MemberId(8) };

#[test]
fn a_member_leads_only_when_all_learners_but_one_have_agreed() {
    let mut desk = doubting(&[8, 9, 10]);
    desk.waits(10 * ELECTION);
    desk.is_listed(10, |_| {});
    let members = Arc::clone(desk.node.status().members());
    desk.is_reported_members(9, QueryOrigin::ListCheck, 1234, &members);
    assert!(desk.is_held_back(), "9 is of another cluster, and it would be a majority of three with 8");
    desk.is_listed(9, |_| {});
    assert!(desk.node.status().is_ready() && !desk.node.status().has_confirmed_members());
    desk.is_listed(8, |_| {});
    assert!(desk.node.status().has_confirmed_members());
}

#[test]
fn a_single_voter_starts_without_its_one_learner_and_ends_if_that_has_a_vote() {
    let mut desk = doubting(&[8]);
    assert!(desk.is_held_back(), "the learner may still answer");
    desk.waits(4 * ELECTION);
    assert!(desk.node.status().is_ready());
    desk.is_listed(8, promoted);
    desk.waits(3 * ELECTION);
    assert_eq!(desk.node.status().fatal_error(), Some(&ABOUT_8));
}

#[test]
fn one_member_that_knows_another_vote_outweighs_those_that_agree() {
    let mut desk = doubting(&[8, 9]);
    desk.is_listed(9, |_| {});
    desk.is_listed(8, promoted);
    desk.waits(20 * ELECTION);
    assert!(desk.is_held_back() && desk.node.status().fatal_error().is_none(), "it may only be behind");
    assert_eq!(desk.reports.iter().filter(|report| matches!(report, Report::OtherList { .. })).count(), 1);
    desk.node.list_check.read_ended(Some(desk.now));
    desk.settle();
    assert_eq!(desk.node.status().fatal_error(), Some(&ABOUT_8));
}

#[test]
fn another_peer_url_counts_only_if_no_member_has_the_own_one() {
    let mut desk = doubting(&[8, 9]);
    desk.waits(ELECTION / 2);
    for member in [8, 9] {
        desk.is_listed(member, |members| members[1].peer_urls.clear());
    }
    desk.waits(3 * ELECTION);
    assert!(desk.is_held_back());
    desk.is_listed(9, |_| {});
    assert!(desk.node.status().has_confirmed_members());
}

#[test]
fn a_member_that_was_only_behind_goes_on_when_it_has_the_promotion() {
    let mut desk = doubting(&[8]);
    desk.waits(2 * ELECTION / 10);
    desk.is_listed(8, promoted);
    assert!(desk.node.status().doubts_members());
    let context = context::encode_promotion(8).into();
    let promotion = ConfChange { id: 0, kind: ConfChangeKind::AddNode, member: MemberId(8), context };
    assert!(desk.is_sent(EntryKind::ConfChange, promotion.encode()));
    desk.waits(ELECTION);
    assert!(!desk.node.status().doubts_members() && desk.node.status().has_confirmed_members());
}

#[test]
fn a_new_learner_without_a_list_contradicts_nothing() {
    let mut desk = doubting(&[8]);
    desk.waits(ELECTION / 10);
    desk.is_reported_members(8, QueryOrigin::ListCheck, 9, &[]);
    desk.waits(3 * ELECTION);
    assert!(desk.node.status().leads());
}
