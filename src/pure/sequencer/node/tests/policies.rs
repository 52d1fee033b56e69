//! Tests of the member's automatic actions, and of requests that it rejects before they reach the log.

use super::*;
use etchd_state::api::requests::{AlarmRequest, DowngradeInfoSet};
use etchd_state::apply::alarms::{action, kind};
use etchd_stdx::work::SliceStep;
use etchd_store::mvcc::{HashWalk, HistoryHash};

#[test]
fn the_member_compacts_by_itself() {
    let kept = AutoCompaction::Revisions(10);
    let mut fixture = fixture_as(wal::WalConfig::standard(), |config| config.settings.auto_compaction = kept);
    fixture.settle();
    fixture.reports.clear();
    for n in 0..50 {
        fixture.put(n, "a");
    }
    fixture.settle();
    assert_eq!(fixture.view().kv.compact_revision(), -1);
    let due = Monotonic(1) + Duration::from_secs(300);
    while fixture.now < due {
        fixture.now = fixture.node.next_timeout().expect("a compaction is due").min(due);
        fixture.settle();
    }
    assert_eq!(fixture.view().kv.compact_revision(), 41);
    let ended = NodeReport::AutoCompactionEnds { kept, revision: 41, took: Duration::ZERO, error: None };
    assert_eq!(fixture.reports, [NodeReport::AutoCompactionBegins { kept, revision: 41 }, ended]);
}

#[test]
fn a_checkpoint_follows_a_burst_of_writes_in_the_next_pause() {
    let mut fixture = fixture();
    let segments = |fixture: &NodeFixture| {
        fixture.files.iter().filter(|job| matches!(job, Job::Written(FileName::Records(_)))).count()
    };
    let burst_and_wait = |fixture: &mut NodeFixture, puts: u64, time: Duration| {
        (0..puts).for_each(|n| fixture.put(n, &"k".repeat(1_000)));
        fixture.settle();
        let end = fixture.now + time;
        while let Some(at) = fixture.node.next_timeout().filter(|at| *at <= end) {
            fixture.now = at;
            fixture.settle();
        }
    };
    burst_and_wait(&mut fixture, 100, Duration::from_secs(10));
    assert_eq!(segments(&fixture), 0, "the records are too few");
    burst_and_wait(&mut fixture, 100, Duration::from_millis(99));
    assert_eq!(segments(&fixture), 0, "the pause is too short");
    burst_and_wait(&mut fixture, 0, Duration::from_millis(100));
    assert_eq!(segments(&fixture), 1);
    burst_and_wait(&mut fixture, 1, Duration::from_secs(10));
    assert_eq!(segments(&fixture), 1, "there are few records again");
}

#[test]
fn shutdown_waits_for_the_checkpoint_after_a_learner_is_added_or_rejected() {
    let mut fixture = fixture_as(wal::WalConfig::standard(), |config| config.can_be_joined = true);
    fixture.settle();
    for id in [101, 102] {
        let learner =
            Member { id, is_learner: true, peer_urls: vec![format!("http://m:{id}")], ..Member::default() };
        let context = context::encode(&learner).into();
        let change = ConfChange { id, kind: ConfChangeKind::AddLearnerNode, member: MemberId(id), context };
        fixture.send_request(id, SequencerRequest::ChangeMembers(change));
        for _ in 0..10 {
            fixture.turn();
            fixture.complete_write();
        }
        assert!(fixture.replies().contains(&id));
        assert!(!fixture.node.is_idle(fixture.now));
        fixture.settle();
        assert!(fixture.node.is_idle(fixture.now));
        assert_eq!(
            fixture.reports.last(),
            Some(&NodeReport::Checkpointed { applied: fixture.view().applied })
        );
        assert_eq!(fixture.view().members.len(), 2, "the default limit rejects the second learner");
    }
}

/// With data on disk, the next hash request may always arrive before the previous one has completed.
#[test]
fn cleaning_has_its_turn_between_the_hashes_that_other_members_request() {
    let mut fixture = fixture();
    (0..200).for_each(|n| fixture.put(n, "a"));
    let compaction = LogOperation::Compaction(CompactionRequest { revision: 150, physical: true });
    let proposal = Proposal { until_clean: true, ..fixture.proposal(compaction) };
    fixture.send_request(200, SequencerRequest::Propose(proposal));
    fixture.settle();
    for _ in 0..3 {
        assert!(
            fixture
                .node
                .respond_to_member(PEER_REQUEST, &PeerQuery::HashKv { revision: 0 }, None, fixture.now)
                .is_none()
        );
    }
    while !fixture.replies().contains(&200) {
        fixture.node.clean(ReaderPins::NONE);
        fixture.settle();
    }
    assert_eq!(fixture.responses.len(), 1);
    fixture.clean();
    assert_eq!(fixture.responses.len(), 3);
}

/// A node with a quota of this many bytes.
fn fixture_of(quota: u64) -> NodeFixture {
    let mut fixture =
        fixture_as(wal::WalConfig::standard(), |config| config.settings.quota_bytes = Some(quota));
    fixture.settle();
    fixture.seen.clear();
    fixture
}

impl NodeFixture {
    /// Proposes a put of this many bytes that counts against the quota.
    fn put_if_space(&mut self, request: u64, key: &str, bytes: usize) {
        let value = vec![b'v'; bytes];
        let put = PutRequest { key: key.to_owned().into(), value: value.into(), ..PutRequest::default() };
        let proposal = Proposal { cost: 256 + bytes as u64, ..self.proposal(LogOperation::Put(put)) };
        self.send_request(request, SequencerRequest::Propose(proposal));
        self.settle();
    }

    pub(super) fn clean(&mut self) {
        while self.node.wants_cleaning(ReaderPins::NONE) {
            self.node.clean(ReaderPins::NONE);
        }
        self.settle();
    }
}

#[test]
fn a_full_quota_raises_the_alarm_and_an_operator_ends_it() {
    let mut fixture = fixture_of(10_500);
    for request in 0..9 {
        fixture.put_if_space(request, "a", 1_000);
        assert!(
            matches!(fixture.reply(request), SequencerReply::Applied(ApplyOutcome::Put { .. })),
            "{request}"
        );
    }
    assert!(!fixture.view().alarms.has(kind::NO_SPACE));
    fixture.put_if_space(100, "a", 1_000);
    fixture.put_if_space(101, "a", 1);
    assert!(matches!(fixture.reply(100), SequencerReply::Rejected(RequestRejection::NoSpace)));
    assert!(
        matches!(fixture.reply(101), SequencerReply::Rejected(RequestRejection::NoSpace)),
        "whatever its size"
    );
    let raised = fixture.view().alarms.list(kind::NONE);
    assert_eq!(raised.iter().map(|alarm| (alarm.member_id, alarm.alarm)).collect::<Vec<_>>(), [(MEMBER, 1)]);
    let reported =
        fixture.seen.iter().position(|seen| matches!(seen, Seen::Reply(100, _))).expect("was told");
    let shown =
        fixture.seen[..reported].iter().any(|seen| matches!(seen, Seen::View(view) if view.alarms.has(1)));
    assert!(shown, "who is refused finds the alarm");

    // This is etcd's procedure: compact, defragment, disarm.
    let compaction = LogOperation::Compaction(CompactionRequest { revision: 10, physical: false });
    fixture.propose(102, compaction);
    fixture.settle();
    fixture.send_request(103, SequencerRequest::Defragment);
    fixture.clean();
    assert!(fixture.view().db_bytes < 1_200);
    let disarm = AlarmRequest { action: action::DEACTIVATE, member_id: MEMBER, alarm: kind::NO_SPACE };
    fixture.propose(104, LogOperation::Alarm(disarm));
    fixture.settle();
    fixture.put_if_space(105, "b", 1_000);
    assert!(matches!(fixture.reply(105), SequencerReply::Applied(ApplyOutcome::Put { .. })));
    let reported = fixture
        .reports
        .iter()
        .filter(|report| matches!(report, NodeReport::AlarmRaised(_) | NodeReport::AlarmDisarmed(_)));
    let expected = [NodeReport::AlarmRaised(raised[0]), NodeReport::AlarmDisarmed(raised[0])];
    assert!(reported.eq(&expected), "{:?}", fixture.reports);
}

#[test]
fn dead_bytes_are_given_back_before_anybody_is_rejected() {
    let mut fixture = fixture_of(10_500);
    for request in 0..9 {
        fixture.put_if_space(request, "a", 1_000);
    }
    // There are so few dead bytes that the cleaner would not remove them without a request.
    fixture.propose(99, LogOperation::Compaction(CompactionRequest { revision: 4, physical: false }));
    fixture.settle();
    for request in 100..104 {
        fixture.put_if_space(request, "a", 1_000);
    }
    assert!(fixture.replies().iter().all(|request| *request < 100), "they wait");
    fixture.clean();
    for request in 100..102 {
        assert!(
            matches!(fixture.reply(request), SequencerReply::Applied(ApplyOutcome::Put { .. })),
            "there is room for two"
        );
    }
    for request in 102..104 {
        assert!(matches!(fixture.reply(request), SequencerReply::Rejected(RequestRejection::NoSpace)));
    }
    assert!(fixture.view().alarms.has(kind::NO_SPACE));
}

#[test]
fn a_member_whose_log_was_lost_knows_it_by_the_next_heartbeat() {
    let mut fixture = majority::leader();
    let last = fixture.node.core.raft.last_index();
    let heartbeat = |commit| Message {
        kind: MessageKind::Heartbeat,
        from: MemberId(8),
        to: MemberId(MEMBER),
        term: Term(9),
        commit,
        ..Message::default()
    };
    fixture.node.handle_message(heartbeat(last)).expect("it has that much");
    assert_eq!(fixture.node.status().fatal_error(), None);
    fixture.node.handle_message(heartbeat(last.next())).expect_err("it has less");
    assert_eq!(
        fixture.node.status().fatal_error(),
        Some(&FatalError::LogLost { acknowledged: last.next(), last })
    );
}

#[test]
fn a_member_older_than_its_cluster_ends_unless_that_has_come_down_since() {
    let version = |version: &str| LogOperation::ClusterVersionSet(version.to_owned());
    let mut fixture = fixture_with(wal::WalConfig::standard());
    // This version is in the log before the member is ready, as after a downgrade.
    fixture.propose(1, version("3.8.0"));
    fixture.propose(2, version("3.7.0"));
    fixture.settle();
    assert!(fixture.node.status().is_ready());
    assert_eq!(fixture.node.status().fatal_error(), None);
    fixture.propose(3, version("3.6.0"));
    fixture.settle();
    assert_eq!(fixture.node.status().fatal_error(), None, "a cluster may be older than its members");
    fixture.propose(4, version("3.8.0"));
    fixture.settle();
    assert_eq!(fixture.node.status().fatal_error(), Some(&FatalError::TooOld("3.8.0".to_owned())));
}

#[test]
fn the_cluster_version_rises_only_as_the_policy_allows() {
    use crate::node::VersionPolicy::{FollowEtcd, Keep, Raise};
    let (alone, other) = (&[][..], &[(MemberId(8), (3, 6))][..]);
    for (policy, current, others, has_etcd_voter, expected) in [
        (FollowEtcd, "3.5.0", alone, false, None),
        (FollowEtcd, "3.5.0", other, false, None),
        (FollowEtcd, "3.5.0", other, true, Some("3.6.0")),
        (FollowEtcd, "3.4.0", alone, false, Some("3.7.0")),
        (Keep, "3.5.0", other, true, None),
        (Raise, "3.5.0", alone, false, Some("3.7.0")),
    ] {
        let mut fixture = fixture();
        fixture.node.core.policy.version_policy = Keep;
        fixture.propose(1, LogOperation::ClusterVersionSet(current.to_owned()));
        fixture.settle();
        let core = &mut fixture.node.core;
        (core.policy.version_policy, core.has_etcd_voter) = (policy, has_etcd_voter);
        let expected = expected.map(|version| LogOperation::ClusterVersionSet(version.to_owned()));
        assert_eq!(versions::next_version_operation(core, others), expected, "{policy:?} from {current}");
    }
}

#[test]
fn a_downgrade_is_over_when_the_last_member_has_come_down() {
    let set =
        |enabled, ver: &str| LogOperation::DowngradeInfoSet(DowngradeInfoSet { enabled, ver: ver.into() });
    let mut fixture = fixture();
    fixture.propose(1, set(true, "3.6.0"));
    fixture.settle();
    let view = fixture.view();
    let found = (view.cluster_version.as_deref(), view.downgrade_target.as_deref());
    assert_eq!(found, (Some("3.6.0"), Some("3.6.0")), "older members may come");

    let mut fixture = fixture_with(wal::WalConfig::standard());
    // A newer member has left this version in the log.
    fixture.propose(1, LogOperation::ClusterVersionSet("3.8.0".to_owned()));
    fixture.propose(2, set(true, "3.7.0"));
    fixture.propose(3, LogOperation::ClusterVersionSet("3.7.0".to_owned()));
    fixture.settle();
    let newer = [(MemberId(8), (3, 8))];
    assert_eq!(
        versions::next_version_operation(&mut fixture.node.core, &newer),
        None,
        "one is still to come down"
    );
    versions::next_version_operation(&mut fixture.node.core, &[])
        .into_iter()
        .for_each(|decision| fixture.propose(4, decision));
    fixture.settle();
    let view = fixture.view();
    let found = (view.cluster_version.as_deref(), view.downgrade_target.as_deref());
    assert_eq!(found, (Some("3.7.0"), None));
    assert!(fixture.reports.contains(&NodeReport::Downgraded("3.7.0".to_owned())));
}

#[test]
fn other_members_get_hashes_as_from_etcd() {
    let mut fixture = fixture();
    for n in 0..9 {
        fixture.put(n, &format!("k{}", n % 3));
    }
    fixture.settle();
    let mut request = |revision| {
        let waits =
            fixture.node.respond_to_member(PEER_REQUEST, &PeerQuery::HashKv { revision }, None, fixture.now);
        assert_eq!(waits, None);
        fixture.clean();
        fixture.responses.pop().expect("it is told")
    };
    let hash = |response| match response {
        PeerResponse::HashKv { present: 10, hash } => hash,
        other => panic!("{other:?}"),
    };
    let (past, present) = (hash(request(5)), hash(request(0)));
    assert_eq!((past.revision, past.compact_revision, present.revision), (5, -1, 10));
    assert_ne!(past.hash, present.hash);
    let rejected = |text: &str| PeerResponse::Failed { status: 400, text: text.to_owned() };
    assert_eq!(request(11), rejected("mvcc: required revision is a future revision"));
    fixture.propose(100, LogOperation::Compaction(CompactionRequest { revision: 5, physical: false }));
    fixture.settle();
    let mut request = |revision| {
        fixture.node.respond_to_member(PEER_REQUEST, &PeerQuery::HashKv { revision }, None, fixture.now);
        fixture.clean();
        fixture.responses.pop().expect("it is told")
    };
    assert_eq!(hash(request(5)), past, "the same after a compaction as before");
    assert_eq!(request(4), rejected("mvcc: required revision has been compacted"));
}

#[test]
fn hashes_of_compactions_are_taken_before_anything_goes_and_ten_are_remembered() {
    let mut fixture = fixture();
    for n in 0..40 {
        fixture.put(n, &format!("k{}", n % 3));
    }
    fixture.settle();
    let hash_at = |fixture: &mut NodeFixture, revision| {
        let view = fixture.node.view().kv;
        let mut walk = HashWalk::new(&view, revision);
        match walk.step(&view, &mut WorkBudget::new(u32::MAX)) {
            SliceStep::Done(hash) => {
                HistoryHash { revision, compact_revision: walk.compact_revision(), hash }
            }
            SliceStep::More => panic!("it has all the time"),
        }
    };
    let mut before = Vec::new();
    for revision in 20..32 {
        before.push(hash_at(&mut fixture, revision));
        let compaction = LogOperation::Compaction(CompactionRequest { revision, physical: false });
        fixture.propose(100 + revision.unsigned_abs(), compaction);
        fixture.settle();
        fixture.clean();
    }
    assert_eq!(*fixture.view().hashes, before[2..]);
    assert_eq!((before[2].revision, before[2].compact_revision), (22, 21));
    let report = fixture.reports.last().expect("what was done is said");
    assert!(
        matches!(report, NodeReport::Compacted { revision: 31, hash: Some(hash), .. } if *hash == before[11])
    );

    // A compaction that arrives while the first hash is being computed gets no hash, and nothing is cleaned too
    // early.
    for revision in [33, 35] {
        fixture.propose(200, LogOperation::Compaction(CompactionRequest { revision, physical: false }));
    }
    let first = hash_at(&mut fixture, 33);
    fixture.settle();
    fixture.clean();
    let newest = fixture.view().hashes.last().copied();
    assert_eq!(newest, Some(first));
}

#[test]
fn a_compaction_is_reported_with_its_own_revision_while_a_reader_pins_an_older_one() {
    let mut fixture = fixture();
    (0..20).for_each(|n| fixture.put(n, "a"));
    fixture.propose(100, LogOperation::Compaction(CompactionRequest { revision: 15, physical: false }));
    fixture.settle();
    let pins = ReaderPins { oldest: Some(7), of_watches: None };
    while fixture.node.wants_cleaning(pins) {
        fixture.node.clean(pins);
    }
    fixture.settle();
    let report = fixture.reports.last();
    assert!(matches!(report, Some(NodeReport::Compacted { revision: 15, .. })), "{report:?}");
}

#[test]
fn a_slow_apply_is_reported() {
    let mut fixture = fixture_as(wal::WalConfig::standard(), |config| {
        config.settings.slow_apply = Duration::from_millis(100)
    });
    fixture.settle();
    for n in 0..5_000 {
        fixture.put(n, &format!("k{n:05}"));
    }
    fixture.settle();
    let delete = || {
        let all = DeleteRangeRequest { key: "k".into(), range_end: "l".into(), prev_kv: false };
        LogOperation::DeleteRange(all)
    };
    fixture.propose(9_001, delete());
    fixture.turn();
    fixture.complete_write();
    while !fixture.replies().contains(&9_001) {
        fixture.turn();
        fixture.now = fixture.now + Duration::from_millis(10);
    }
    let reported = fixture
        .reports
        .iter()
        .filter(|report| matches!(report, NodeReport::SlowApply { operation: "DeleteRange", .. }));
    assert_eq!((reported.count(), fixture.node.status().counters().slow_applies), (1, 1));
    fixture.propose(9_002, delete());
    fixture.settle();
    assert_eq!(fixture.node.status().counters().slow_applies, 1, "nothing was there to delete");
}

#[test]
fn a_follower_stops_if_its_log_never_gave_the_leader_a_vote() {
    let mut fixture = fixture_with(wal::WalConfig::standard());
    let own = Member { id: MEMBER, peer_urls: vec!["http://m:7".to_owned()], ..Member::default() };
    let members = vec![(MemberId(MEMBER), context::encode(&own).into())];
    fixture.node.core.raft = Raft::bootstrap(raft::RaftConfig::standard(MemberId(MEMBER), 1), members);
    fixture.settle();
    fixture.is_led_by(8);
    assert_eq!(fixture.node.status().fatal_error(), Some(&FatalError::Diverged { leader: MemberId(8) }));
}
