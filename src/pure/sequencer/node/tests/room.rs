//! Tests of a member that has less memory or a smaller quota than its cluster needs.

use super::*;
use etchd_state::api::requests::{RequestOp, TxnRequest};
use etchd_state::apply::alarms::kind;

const LIMIT: u64 = 400_000;
/// Of a limit so small, the margin is a quarter.
const SHORT: u64 = 310_000;
const EXHAUSTED: u64 = 360_000;

fn large_put() -> Operation {
    Operation::Put(PutRequest { key: "a".into(), value: vec![b'v'; 60_000].into(), ..PutRequest::default() })
}

fn delete() -> Operation {
    Operation::DeleteRange(DeleteRangeRequest { key: "a".into(), ..DeleteRangeRequest::default() })
}

impl Desk {
    /// Lets a second pass, and tells the node this use of memory if it asks. Returns true if it has.
    fn has_memory(&mut self, used: u64) -> bool {
        self.now = self.now + Duration::from_secs(1);
        let mut is_asked = false;
        self.node.watch_memory(self.now, |_| {
            is_asked = true;
            MemoryUse { limit: LIMIT, used, budget: None }
        });
        is_asked
    }

    /// Returns true if a put of a client is refused for this reason.
    fn refuses(&mut self, request: u64, refusal: Refusal) -> bool {
        let proposal = Proposal { cost: 60_256, ..self.proposal(large_put()) };
        self.ask(request, Ask::Propose(proposal));
        self.settle();
        self.replies().contains(&request)
            && matches!(self.reply(request), Reply::Refused(found) if *found == refusal)
    }

    /// Lets member 8 send so many committed entries as the leader. Returns the index of the last one.
    fn gets_entries(&mut self, count: u64, kind: EntryKind, payload: Bytes) -> LogIndex {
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

    /// Returns true if an entry of the leader was applied.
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

pub(super) fn follower(quota_bytes: Option<u64>) -> Desk {
    let mut desk = desk_among(&[MEMBER, 8, 9], wal::Config::standard(), |config| {
        config.settings.quota_bytes = quota_bytes
    });
    desk.settle();
    desk.is_led_by(8);
    desk
}

#[test]
fn short_memory_refuses_puts_until_deletes_have_made_room() {
    let mut desk = desk();
    assert!(desk.has_memory(EXHAUSTED));
    assert!(!desk.has_memory(EXHAUSTED), "nothing was written");
    assert!(!desk.refuses(1, Refusal::NoSpace), "the data is not what fills the memory");
    assert!(desk.has_memory(LIMIT * 3 / 4));
    assert!(!desk.refuses(2, Refusal::NoSpace), "the margin is left");
    desk.files.clear();
    assert!(desk.has_memory(SHORT));
    assert!(desk.refuses(3, Refusal::NoSpace));
    assert!(
        desk.files.iter().any(|job| matches!(job, Job::Written(FileName::State(_)))),
        "a start replays little"
    );
    let view = desk.view();
    assert_eq!(
        (view.shown_alarms(MEMBER, kind::NO_SPACE).len(), view.alarms.has(kind::NO_SPACE)),
        (1, false)
    );

    desk.propose(4, delete());
    desk.propose(5, Operation::Compaction(CompactionRequest { revision: 4, physical: false }));
    desk.settle();
    while desk.node.wants_cleaning(None) {
        desk.node.clean(None);
    }
    desk.settle();
    assert!(desk.view().db_bytes < 100, "no defragmentation is needed");
    assert!(desk.has_memory(LIMIT / 2));
    assert!(!desk.refuses(6, Refusal::NoSpace) && !desk.view().is_full());
    let told =
        desk.reports.iter().filter(|report| matches!(report, Report::MemoryFull(_) | Report::MemoryHasRoom));
    assert!(told.eq(&[
        Report::MemoryFull(MemoryUse { limit: LIMIT, used: SHORT, budget: None }),
        Report::MemoryHasRoom
    ]));
}

#[test]
fn a_delete_whose_tombstones_do_not_fit_is_refused() {
    let mut desk = desk();
    let key = |nth: u64| Bytes::from(format!("k{nth:04}"));
    for nth in 0..1_000 {
        desk.propose(nth, Operation::Put(PutRequest { key: key(nth), ..PutRequest::default() }));
        desk.settle();
    }
    let range = |end| DeleteRangeRequest { key: key(0), range_end: key(end), prev_kv: false };
    let txn = |delete| TxnRequest { failure: vec![RequestOp::DeleteRange(delete)], ..TxnRequest::default() };
    let nested = TxnRequest { success: vec![RequestOp::Txn(txn(range(600)))], ..TxnRequest::default() };
    assert!(desk.has_memory(LIMIT * 7 / 10) && !desk.view().is_full());
    assert!(desk.has_memory(SHORT), "the memory is measured again although nothing was written");
    let cases = [
        (Operation::DeleteRange(range(1_000)), true),
        (Operation::Txn(nested), true),
        (Operation::DeleteRange(range(400)), false),
    ];
    for (request, (operation, is_refused)) in (2_000..).zip(cases) {
        desk.propose(request, operation);
        desk.settle();
        assert_eq!(matches!(desk.reply(request), Reply::Refused(Refusal::NoSpace)), is_refused, "{request}");
    }
    assert!(desk.reports.contains(&Report::DeleteRefused { needed: 133_000, left: 65_000 }));
}

#[test]
fn a_follower_without_memory_stays_behind_alone() {
    let mut desk = follower(None);
    assert!(desk.follows(large_put()) && desk.has_memory(SHORT));
    assert!(desk.follows(large_put()), "a leader of the same size stops by itself");
    assert!(desk.refuses(1, Refusal::NotHere) && !desk.view().is_left_behind);
    assert!(desk.has_memory(EXHAUSTED) && desk.follows(delete()));
    assert!(!desk.follows(large_put()) && desk.view().is_left_behind);
    desk.sent.clear();
    assert!(!desk.is_sent(EntryKind::Normal, Bytes::new()) && desk.sent.is_empty(), "no probe is answered");
    assert!(desk.has_memory(LIMIT / 2) && desk.follows(large_put()) && !desk.view().is_left_behind);
}

#[test]
fn a_follower_that_is_short_of_memory_applies_before_it_takes_more() {
    for (used, takes) in [(LIMIT / 2, true), (SHORT, false)] {
        let mut desk = follower(None);
        assert!(desk.follows(large_put()) && desk.has_memory(used));
        let put = Operation::Put(PutRequest { key: "b".into(), ..PutRequest::default() });
        let payload = desk.proposal(put).payload;
        desk.gets_entries(1_001, EntryKind::Normal, payload);
        assert_eq!(desk.follows(large_put()), takes);
        assert!(desk.follows(large_put()));
    }
}

#[test]
fn a_leader_without_memory_hands_over_to_a_member_with_room() {
    let mut desk = follower(None);
    assert!(desk.follows(large_put()));
    desk.is_elected();
    assert!(desk.has_memory(EXHAUSTED));
    let last = desk.node.core.raft.last_index();
    let entries = vec![Entry { payload: desk.proposal(large_put()).payload, ..Entry::default() }];
    let (from, to) = (MemberId(8), MemberId(MEMBER));
    let forwarded = Message { kind: MessageKind::Propose, from, to, entries, ..Message::default() };
    desk.node.handle_message(forwarded).expect("it is a member");
    desk.turn();
    assert!(desk.sent.contains(&MessageKind::TimeoutNow), "{:?}", desk.sent);
    assert_eq!(desk.node.core.raft.last_index(), last);
}

#[test]
fn a_learner_over_its_quota_warns_and_raises_no_alarm() {
    let mut desk = follower(Some(100_000));
    let becomes = |desk: &mut Desk, kind| {
        let change = ConfChange { id: 0, kind, member: MemberId(MEMBER), context: Bytes::new() };
        desk.node.core.raft.apply_conf_change(Some(&change)).expect("there are other voters");
    };
    becomes(&mut desk, ConfChangeKind::AddLearnerNode);
    desk.sent.clear();
    assert!(desk.follows(large_put()) && !desk.node.storage.is_unfit_to_vote(&desk.node.core));
    assert!((0..3).all(|_| desk.follows(large_put())));
    assert!(
        !desk.sent.contains(&MessageKind::Propose) && desk.node.storage.is_unfit_to_vote(&desk.node.core)
    );
    let warnings = desk
        .reports
        .iter()
        .filter(|report| matches!(report, Report::LearnerOverQuota { quota: 100_000, .. }));
    assert_eq!(warnings.count(), 1);
    becomes(&mut desk, ConfChangeKind::AddNode);
    assert!(
        desk.follows(large_put()) && desk.sent.contains(&MessageKind::Propose),
        "a voter does as in etcd"
    );
}

#[test]
fn a_new_segment_of_the_log_leaves_room_for_the_checkpoint() {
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
