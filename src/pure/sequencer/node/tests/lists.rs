//! Tests of a member whose list of members has to be confirmed.

use super::*;

const ELECTION: Duration = Duration::from_secs(1);

/// A member whose unconfirmed list has itself as the only voter, plus these learners.
fn doubting(learners: &[u64]) -> NodeFixture {
    let mut fixture = fixture_with(wal::WalConfig::standard());
    let changes = [MEMBER].iter().chain(learners).zip(1..).map(|(id, index)| {
        let kind = if *id == MEMBER { ConfChangeKind::AddNode } else { ConfChangeKind::AddLearnerNode };
        let context = context::encode(&listed(*id, *id != MEMBER)).into();
        let payload = ConfChange { id: 0, kind, member: MemberId(*id), context }.encode();
        Entry { kind: EntryKind::ConfChange, term: Term(1), index: LogIndex(index), payload }
    });
    let entries: Vec<Entry> = changes.collect();
    let config = raft::RaftConfig { doubts_members: true, ..raft::RaftConfig::standard(MemberId(MEMBER), 1) };
    fixture.node.core.raft = Raft::restart(config, raft::StartState::default()).expect("it has no entries");
    fixture.node.core.policy.learners_max = learners.len();
    let commit = LogIndex(entries.len() as u64);
    let (from, to) = (MemberId(8), MemberId(MEMBER));
    let append =
        Message { kind: MessageKind::Append, from, to, term: Term(1), commit, entries, ..Message::default() };
    fixture.node.handle_message(append).expect("any member may lead");
    fixture.settle();
    fixture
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
        self.deliver_members(member, QueryOrigin::ListCheck, 9, &members);
    }

    pub(super) fn deliver_members(
        &mut self,
        member: u64,
        requester: QueryOrigin,
        cluster: u64,
        members: &[Member],
    ) {
        let members: Vec<Vec<u8>> = members.iter().map(context::encode).collect();
        let body = [b"[", &members.join(&b',')[..], b"]"].concat().into();
        let response = Ok(peers::PeerReply { status: 200, cluster: Some(cluster), body });
        self.node
            .handle_event(NodeEvent::Responded { member: MemberId(member), requester, response }, self.now);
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
    let mut fixture = doubting(&[8, 9, 10]);
    fixture.waits(10 * ELECTION);
    fixture.is_listed(10, |_| {});
    let members = Arc::clone(fixture.node.status().members());
    fixture.deliver_members(9, QueryOrigin::ListCheck, 1234, &members);
    assert!(fixture.is_held_back(), "9 is of another cluster, and it would be a majority of three with 8");
    fixture.is_listed(9, |_| {});
    assert!(fixture.node.status().is_ready() && !fixture.node.status().has_confirmed_members());
    fixture.is_listed(8, |_| {});
    assert!(fixture.node.status().has_confirmed_members());
}

#[test]
fn a_single_voter_starts_without_its_one_learner_and_ends_if_that_has_a_vote() {
    let mut fixture = doubting(&[8]);
    assert!(fixture.is_held_back(), "the learner may still answer");
    fixture.waits(4 * ELECTION);
    assert!(fixture.node.status().is_ready());
    fixture.is_listed(8, promoted);
    fixture.waits(3 * ELECTION);
    assert_eq!(fixture.node.status().fatal_error(), Some(&ABOUT_8));
}

#[test]
fn one_member_that_knows_another_vote_outweighs_those_that_agree() {
    let mut fixture = doubting(&[8, 9]);
    fixture.is_listed(9, |_| {});
    fixture.is_listed(8, promoted);
    fixture.waits(20 * ELECTION);
    assert!(fixture.is_held_back() && fixture.node.status().fatal_error().is_none(), "it may only be behind");
    assert_eq!(
        fixture.reports.iter().filter(|report| matches!(report, NodeReport::OtherList { .. })).count(),
        1
    );
    fixture.node.list_check.catch_up_read_ended(Some(fixture.now));
    fixture.settle();
    assert_eq!(fixture.node.status().fatal_error(), None, "the others get time to catch up, too");
    // The fixture's real read times out meanwhile.
    fixture.waits(3 * ELECTION);
    fixture.node.list_check.catch_up_read_ended(Some(fixture.now));
    fixture.settle();
    assert_eq!(fixture.node.status().fatal_error(), Some(&ABOUT_8));
}

#[test]
fn another_peer_url_counts_only_if_no_member_has_the_own_one() {
    let mut fixture = doubting(&[8, 9]);
    fixture.waits(ELECTION / 2);
    for member in [8, 9] {
        fixture.is_listed(member, |members| members[1].peer_urls.clear());
    }
    fixture.waits(3 * ELECTION);
    assert!(fixture.is_held_back());
    fixture.is_listed(9, |_| {});
    assert!(fixture.node.status().has_confirmed_members());
}

#[test]
fn a_member_that_was_only_behind_goes_on_when_it_has_the_promotion() {
    let mut fixture = doubting(&[8]);
    fixture.waits(2 * ELECTION / 10);
    fixture.is_listed(8, promoted);
    assert!(fixture.node.status().doubts_members());
    let context = context::encode_promotion(8).into();
    let promotion = ConfChange { id: 0, kind: ConfChangeKind::AddNode, member: MemberId(8), context };
    assert!(fixture.is_sent(EntryKind::ConfChange, promotion.encode()));
    fixture.waits(ELECTION);
    assert!(!fixture.node.status().doubts_members() && fixture.node.status().has_confirmed_members());
}

#[test]
fn a_new_learner_without_a_list_contradicts_nothing() {
    let mut fixture = doubting(&[8]);
    fixture.waits(ELECTION / 10);
    fixture.deliver_members(8, QueryOrigin::ListCheck, 9, &[]);
    fixture.waits(3 * ELECTION);
    assert!(fixture.node.status().leads());
}
