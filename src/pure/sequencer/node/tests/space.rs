//! Tests of a member that has a smaller quota or less disk space than its cluster needs.

use super::*;

pub(super) fn large_put() -> LogOperation {
    LogOperation::Put(PutRequest {
        key: "a".into(),
        value: vec![b'v'; 60_000].into(),
        ..PutRequest::default()
    })
}

impl NodeFixture {
    /// Delivers `count` committed entries from the leader, member 8. Returns the index of the last one.
    pub(super) fn gets_entries(&mut self, count: u64, kind: EntryKind, payload: Bytes) -> LogIndex {
        let raft = &self.node.core.raft;
        let (index, term) = (raft.last_index(), raft.term());
        let entry = |nth| Entry { index: LogIndex(index.0 + nth), term, kind, payload: payload.clone() };
        let entries = (1..=count).map(entry).collect();
        let (from, to, commit) = (MemberId(8), MemberId(MEMBER), LogIndex(index.0 + count));
        let append = Message {
            kind: MessageKind::Append,
            from,
            to,
            term,
            log_term: term,
            index,
            commit,
            entries,
            ..Message::default()
        };
        self.node.handle_message(append).expect("it leads");
        commit
    }

    /// Delivers one entry from the leader, and returns true if it was applied.
    pub(super) fn is_sent(&mut self, kind: EntryKind, payload: Bytes) -> bool {
        let commit = self.gets_entries(1, kind, payload);
        self.settle();
        self.view().applied == commit
    }

    pub(super) fn follows(&mut self, operation: LogOperation) -> bool {
        let payload = self.proposal(operation).payload;
        self.is_sent(EntryKind::Normal, payload)
    }
}

pub(super) fn follower(quota_bytes: Option<u64>) -> NodeFixture {
    let mut fixture = fixture_among(&[MEMBER, 8, 9], wal::WalConfig::standard(), |config| {
        config.settings.quota_bytes = quota_bytes
    });
    fixture.settle();
    fixture.is_led_by(8);
    fixture
}

#[test]
fn a_learner_over_its_quota_warns_and_raises_no_alarm() {
    let mut fixture = follower(Some(100_000));
    let becomes = |fixture: &mut NodeFixture, kind| {
        let change = ConfChange { id: 0, kind, member: MemberId(MEMBER), context: Bytes::new() };
        fixture.node.core.raft.apply_conf_change(Some(&change)).expect("there are other voters");
    };
    becomes(&mut fixture, ConfChangeKind::AddLearnerNode);
    fixture.sent.clear();
    assert!(fixture.follows(large_put()) && !fixture.node.storage.is_ineligible_to_vote(&fixture.node.core));
    assert!((0..3).all(|_| fixture.follows(large_put())));
    assert!(
        !fixture.sent.contains(&MessageKind::Propose)
            && fixture.node.storage.is_ineligible_to_vote(&fixture.node.core)
    );
    let warnings = fixture
        .reports
        .iter()
        .filter(|report| matches!(report, NodeReport::LearnerOverQuota { quota: 100_000, .. }));
    assert_eq!(warnings.count(), 1);
    becomes(&mut fixture, ConfChangeKind::AddNode);
    assert!(
        fixture.follows(large_put()) && !fixture.sent.contains(&MessageKind::Propose),
        "it is still starting"
    );
    fixture.node.core.startup = StartupSequence::Ready;
    assert!(
        fixture.follows(large_put()) && fixture.sent.contains(&MessageKind::Propose),
        "a voter does as in etcd"
    );
}

#[test]
fn a_new_segment_of_the_log_leaves_space_for_the_checkpoint() {
    let bytes = 128 * 1024;
    let mut fixture = fixture_with(wal::WalConfig {
        segment_bytes_first: bytes,
        segment_bytes: bytes,
        ..wal::WalConfig::standard()
    });
    fixture.settle();
    let mut left = Vec::new();
    for request in 0..10 {
        fixture.propose(request, large_put());
        while !fixture.replies().contains(&request) {
            fixture.turn();
            for (token, job) in std::mem::take(&mut fixture.jobs) {
                if let FileJob::MakeLogSegment { leaves, .. } = job {
                    left.push(leaves);
                }
                fixture.node.handle_file_done(token, Ok(()), fixture.now);
            }
            fixture.complete_write();
        }
    }
    assert!(
        left.is_sorted() && left.last().is_some_and(|last| (400_000..620_000).contains(last)),
        "{left:?}"
    );
}
