//! Tests of a shadow beside the voters 8, 9 and 10, of which 8 leads.

use super::*;
use etchd_state::api::requests::AlarmRequest;
use etchd_state::apply::alarms::action;
use etchd_store::mvcc::HistoryHash;

const DELAY: Duration = Duration::from_secs(30);
const HOUR: Duration = Duration::from_secs(3_600);
const VOTERS: [u64; 3] = [8, 9, 10];

fn shadow() -> NodeFixture {
    let mut fixture = fixture_among(&[8, 9, 10], wal::WalConfig::standard(), |_| {});
    let began = (fixture.now, Duration::from_secs(1_000));
    let config = ShadowConfig { delay: DELAY, present_interval: HOUR, began };
    fixture.node.start_shadow(config, ShadowVerdict::default());
    fixture.settle();
    fixture.is_led_by(8);
    let member =
        Member { id: MEMBER, is_learner: true, peer_urls: vec!["http://s:1".into()], ..Member::default() };
    fixture.changes(ConfChangeKind::AddLearnerNode, context::encode(&member));
    fixture.hear(MessageKind::Heartbeat);
    assert!(fixture.sent.contains(&MessageKind::Propose), "it publishes its name");
    fixture.node.core.requests.drop_publish_waiters();
    fixture.node.core.startup = StartupSequence::Ready;
    fixture.sent.clear();
    assert!(fixture.follows(put("a")));
    fixture
}

fn put(key: &'static str) -> LogOperation {
    LogOperation::Put(PutRequest { key: key.into(), value: "v".into(), ..PutRequest::default() })
}

impl NodeFixture {
    fn changes(&mut self, kind: ConfChangeKind, context: Vec<u8>) {
        let change = ConfChange { id: 0, kind, member: MemberId(MEMBER), context: context.into() };
        assert!(self.is_sent(EntryKind::ConfChange, change.encode()));
    }

    /// Advances time, and returns the members that the shadow has queried meanwhile, with the revisions.
    fn requests_within(&mut self, time: Duration) -> Vec<(u64, Revision)> {
        for step in [time, Duration::from_secs(1)] {
            self.now = self.now + step;
            self.settle();
            self.hear(MessageKind::Heartbeat);
            self.clean();
        }
        std::mem::take(&mut self.requested)
    }

    /// Compacts to the current revision, and returns the hash of that compaction.
    fn compacts(&mut self) -> HistoryHash {
        let revision = self.view().kv.revision();
        assert!(self.follows(LogOperation::Compaction(CompactionRequest { revision, physical: false })));
        self.clean();
        *self.view().hashes.last().expect("it was taken")
    }

    /// Delivers a voter's responses to both queries: a member list equal to the shadow's, and `hash`.
    fn deliver_responses(&mut self, member: u64, hash: Option<HistoryHash>) {
        let members = Arc::clone(self.node.status().members());
        self.deliver_members(member, QueryOrigin::ShadowList, 9, &members);
        self.deliver_hash(member, hash.map(|hash| (hash.revision, hash)));
    }

    /// Delivers a voter's response with its current revision and its hash.
    fn deliver_hash(&mut self, member: u64, reported: Option<(Revision, HistoryHash)>) {
        let response = reported.ok_or(peers::CallFailed::Lost).map(|(revision, HistoryHash { compact_revision, hash, .. })| {
            let body = serde_json::json!({"header": {"revision": revision}, "hash": hash, "compact_revision": compact_revision});
            peers::PeerReply { status: 200, cluster: None, body: body.to_string().into() }
        });
        self.node.handle_event(
            NodeEvent::Responded { member: MemberId(member), requester: QueryOrigin::Shadow, response },
            self.now,
        );
        self.settle();
    }

    /// Fails the first hash query after startup, which is for the current revision. Returns the shadow's hash.
    fn fails_first_comparison(&mut self) -> HistoryHash {
        assert_eq!(self.requests_within(DELAY), [(9, 2)], "one follower is asked");
        self.deliver_responses(9, None);
        let own = self.reports.iter().find_map(|report| match report {
            NodeReport::ShadowCompared { own, finding: ShadowFinding::Unknown } => Some(*own),
            _ => None,
        });
        own.expect("it is reported")
    }

    /// Passes the comparison of the current revision, so that only compactions are compared for an hour.
    fn passes_comparison(&mut self) {
        let own = self.fails_first_comparison();
        assert_eq!(self.requests_within(2 * DELAY), [(10, 2)], "the other follower is asked");
        self.deliver_responses(10, Some(own));
    }

    /// Compacts, and responds for each voter with its function in `reported`, applied to the shadow's hash.
    fn compares_compaction(
        &mut self,
        reported: [fn(HistoryHash) -> Option<HistoryHash>; 3],
    ) -> ShadowVerdict {
        let own = self.compacts();
        assert_eq!(self.requests_within(DELAY), VOTERS.map(|id| (id, own.revision)));
        VOTERS.into_iter().zip(reported).for_each(|(id, reported)| self.deliver_responses(id, reported(own)));
        self.verdict()
    }

    /// The verdict, which has to be the same in the view and in the file.
    fn verdict(&self) -> ShadowVerdict {
        let shown = **self.view().verdict.as_ref().expect("it is a shadow");
        assert_eq!(self.files.iter().rfind(|job| matches!(job, Job::Verdict(_))), Some(&Job::Verdict(shown)));
        shown
    }
}

fn other(own: HistoryHash) -> Option<HistoryHash> {
    Some(HistoryHash { hash: !own.hash, ..own })
}

fn results(verdict: ShadowVerdict) -> [u64; 3] {
    [verdict.equal, verdict.different, verdict.unknown]
}

#[test]
fn a_shadow_proposes_nothing_and_shows_no_hash_until_it_has_a_vote() {
    let mut fixture = shadow();
    let disturbs = |fixture: &mut NodeFixture| {
        let alarm = AlarmRequest { action: action::ACTIVATE, member_id: MEMBER, alarm: kind::CORRUPT };
        fixture.node.core.propose(LogOperation::Alarm(alarm), None);
        fixture.put(1, "a");
        fixture.settle();
        let rejection = fixture.node.respond_to_member(
            PEER_REQUEST,
            &PeerQuery::HashKv { revision: 0 },
            None,
            fixture.now,
        );
        fixture.clean();
        (fixture.sent.contains(&MessageKind::Propose), rejection.is_none() && !fixture.responses.is_empty())
    };
    assert_eq!(disturbs(&mut fixture), (false, false));
    fixture.changes(ConfChangeKind::AddNode, context::encode_promotion(MEMBER));
    assert_eq!(disturbs(&mut fixture), (true, true));
    assert_eq!(fixture.requests_within(HOUR), []);
    assert_eq!(fixture.reports.iter().filter(|report| **report == NodeReport::ShadowHasVote).count(), 1);
}

#[test]
fn a_difference_stays_and_a_failed_comparison_is_not_equal() {
    let mut fixture = shadow();
    fixture.passes_comparison();
    assert_eq!(results(fixture.verdict()), [1, 0, 1]);
    assert!(fixture.follows(put("b")));
    let verdict = fixture.compares_compaction([Some, |_| None, Some]);
    assert_eq!((results(verdict), verdict.equal_revision, verdict.equal_revisions), ([2, 0, 1], 3, 3));
    assert_eq!((verdict.equal_milliseconds, verdict.last_equal_time), (31_000, 1_123));
    assert!(fixture.follows(put("c")));
    assert_eq!(results(fixture.compares_compaction([other; 3])), [2, 1, 1]);
    assert!(fixture.follows(put("d")));
    let verdict = fixture.compares_compaction([Some; 3]);
    assert_eq!((results(verdict), verdict.different_revision), ([3, 1, 1], 4));
    assert_eq!(fixture.requests_within(HOUR / 2), [], "the compactions have made the present needless");
}

#[test]
fn equal_hashes_count_only_if_the_shadow_catches_up_and_has_the_same_members() {
    let mut fixture = shadow();
    fixture.passes_comparison();
    let compares = |fixture: &mut NodeFixture, ahead: Revision, change: fn(&mut Vec<Member>)| {
        assert!(fixture.follows(put("b")));
        let (own, mut members) = (fixture.compacts(), fixture.node.status().members().to_vec());
        assert_eq!(fixture.requests_within(DELAY).len(), 3);
        change(&mut members);
        for voter in VOTERS {
            fixture.deliver_members(voter, QueryOrigin::ShadowList, 9, &members);
            fixture.deliver_hash(voter, Some((own.revision + ahead, own)));
        }
    };
    compares(&mut fixture, 1, |_| {});
    assert_eq!(results(fixture.verdict()), [1, 0, 1], "it may still catch up");
    assert!(fixture.follows(put("c")));
    fixture.requests_within(Duration::ZERO);
    let counted = fixture.verdict();
    assert_eq!(results(counted), [2, 0, 1]);

    type Case = (Revision, fn(&mut Vec<Member>), ShadowFinding);
    let cases: [Case; 2] = [
        (1, |_| {}, ShadowFinding::Behind { revision: 4 }),
        (0, |members| members[1].is_learner = true, ShadowFinding::OtherMembers { member: MemberId(8) }),
    ];
    for (ahead, change, expected) in cases {
        let mut fixture = shadow();
        fixture.passes_comparison();
        let before = fixture.verdict();
        compares(&mut fixture, ahead, change);
        fixture.requests_within(Duration::from_secs(7));
        assert_eq!(fixture.verdict(), ShadowVerdict { unknown: 2, ..before });
        assert!(
            fixture
                .reports
                .iter()
                .any(|it| matches!(it, NodeReport::ShadowCompared { finding, .. } if *finding == expected))
        );
    }
}

#[test]
fn voters_that_differ_among_themselves_are_no_difference_of_the_shadow() {
    let mut fixture = shadow();
    let own = fixture.fails_first_comparison();
    assert_eq!(fixture.requests_within(2 * DELAY), [(10, 2)]);
    fixture.deliver_responses(10, other(own));
    assert_eq!(std::mem::take(&mut fixture.requested), [(8, 2), (9, 2)], "the others are asked, too");
    [8, 9].into_iter().for_each(|id| fixture.deliver_responses(id, Some(own)));
    assert_eq!((results(fixture.verdict()), fixture.verdict().disputed_revision), ([0, 0, 2], 2));
    assert_eq!(fixture.compares_compaction([Some, Some, |_| None]).disputed_revision, 2);
    assert!(fixture.follows(put("b")));
    assert_eq!(fixture.compares_compaction([Some; 3]).disputed_revision, 0);
}

#[test]
fn the_present_stands_in_for_a_compaction_that_proves_nothing() {
    let mut fixture = shadow();
    fixture.passes_comparison();
    let delete = DeleteRangeRequest { key: "a".into(), ..DeleteRangeRequest::default() };
    assert!(fixture.follows(LogOperation::DeleteRange(delete)));
    assert_eq!(results(fixture.compares_compaction([other; 3])), [1, 0, 2], "no key is left");
    let [(requested, 0)] = fixture.requests_within(Duration::ZERO)[..] else {
        panic!("the present is compacted")
    };
    fixture.deliver_responses(
        requested,
        Some(HistoryHash { revision: 4, compact_revision: 3, hash: crc32c::crc32c(b"key") }),
    );
    assert_eq!(results(fixture.verdict()), [1, 0, 3], "the voter has another revision");
    assert!(fixture.follows(put("b")));
    let compacted_further = |own| Some(HistoryHash { compact_revision: 99, ..own });
    assert_eq!(results(fixture.compares_compaction([compacted_further; 3])), [1, 0, 4]);
}

#[test]
fn a_verdict_is_written_again_when_the_disk_has_space() {
    let mut fixture = shadow();
    assert_eq!(fixture.requests_within(DELAY).len(), 1);
    fixture.deliver_members(9, QueryOrigin::ShadowList, 9, &[]);
    let response = Err(peers::CallFailed::Lost);
    fixture.node.handle_event(
        NodeEvent::Responded { member: MemberId(9), requester: QueryOrigin::Shadow, response },
        fixture.now,
    );
    fixture.turn();
    assert!(
        fixture.jobs.pop().is_some_and(|(token, _)| token == JobToken::Verdict)
            && !fixture.node.is_idle(fixture.now)
    );
    fixture.node.handle_file_done(JobToken::Verdict, Err(NoSpace), fixture.now);
    fixture.requests_within(DELAY);
    assert_eq!(results(fixture.verdict()), [0, 0, 1]);
}
