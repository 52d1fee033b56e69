//! Tests of a member that has a smaller quota or less disk space than its cluster needs.

use super::*;

pub(super) fn large_put() -> Operation {
    Operation::Put(PutRequest { key: "a".into(), value: vec![b'v'; 60_000].into(), ..PutRequest::default() })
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

    pub(super) fn follows(&mut self, operation: Operation) -> bool {
        let payload = self.proposal(operation).payload;
        self.is_sent(EntryKind::Normal, payload)
    }
}

pub(super) fn follower(quota_bytes: Option<u64>) -> NodeFixture {
    let mut desk = desk_among(&[MEMBER, 8, 9], wal::Config::standard(), |config| {
        config.settings.quota_bytes = quota_bytes
    });
    desk.settle();
    desk.is_led_by(8);
    desk
}

#[test]
fn a_learner_over_its_quota_warns_and_raises_no_alarm() {
    let mut desk = follower(Some(100_000));
    let becomes = |desk: &mut NodeFixture, kind| {
        let change = ConfChange { id: 0, kind, member: MemberId(MEMBER), context: Bytes::new() };
        desk.node.core.raft.apply_conf_change(Some(&change)).expect("there are other voters");
    };
    becomes(&mut desk, ConfChangeKind::AddLearnerNode);
    desk.sent.clear();
    assert!(desk.follows(large_put()) && !desk.node.storage.is_ineligible_to_vote(&desk.node.core));
    assert!((0..3).all(|_| desk.follows(large_put())));
    assert!(
        !desk.sent.contains(&MessageKind::Propose)
            && desk.node.storage.is_ineligible_to_vote(&desk.node.core)
    );
    let warnings = desk
        .reports
        .iter()
        .filter(|report| matches!(report, Report::LearnerOverQuota { quota: 100_000, .. }));
    assert_eq!(warnings.count(), 1);
    becomes(&mut desk, ConfChangeKind::AddNode);
    assert!(desk.follows(large_put()) && !desk.sent.contains(&MessageKind::Propose), "it is still starting");
    desk.node.core.startup = Startup::Ready;
    assert!(
        desk.follows(large_put()) && desk.sent.contains(&MessageKind::Propose),
        "a voter does as in etcd"
    );
}

#[test]
fn a_new_segment_of_the_log_leaves_space_for_the_checkpoint() {
    let bytes = 128 * 1024;
    let mut desk = desk_with(wal::Config {
        segment_bytes_first: bytes,
        segment_bytes: bytes,
        ..wal::Config::standard()
    });
    desk.settle();
    let mut left = Vec::new();
    for request in 0..10 {
        desk.propose(request, large_put());
        while !desk.replies().contains(&request) {
            desk.turn();
            for (token, job) in std::mem::take(&mut desk.jobs) {
                if let FileJob::MakeLogSegment { leaves, .. } = job {
                    left.push(leaves);
                }
                desk.node.handle_file_done(token, Ok(()), desk.now);
            }
            desk.complete_write();
        }
    }
    assert!(
        left.is_sorted() && left.last().is_some_and(|last| (400_000..620_000).contains(last)),
        "{left:?}"
    );
}
