//! Tests of a member whose memory is short. All its records have to stay in memory.

use super::space::{follower, large_put};
use super::*;
use crate::node::memory_use::extra_bytes_for_restart;
use etchd_state::api::availability::Condition;
use etchd_state::api::cost;
use etchd_state::api::requests::{
    AuthOperation, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, Compare, CompareOperand, Permission,
    RangeRequest, RequestOp, TxnRequest,
};
use etchd_state::apply::alarms::kind;

/// At a limit this small, the margin is a quarter of it.
const LIMIT: u64 = 400_000;
const SHORT: u64 = 310_000;

fn key(nth: u64) -> Bytes {
    format!("k{nth:04}").into()
}

fn put(key: Bytes) -> PutRequest {
    PutRequest { key, ..PutRequest::default() }
}

fn put_of(bytes: usize) -> LogOperation {
    LogOperation::Put(PutRequest { value: vec![b'v'; bytes].into(), ..put("a".into()) })
}

fn delete(from: u64, to: u64) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key(from), range_end: key(to), prev_kv: false }
}

fn txn(success: Vec<RequestOp>) -> TxnRequest {
    TxnRequest { success, ..TxnRequest::default() }
}

/// A txn with a put and `count` ranges over a thousand keys.
fn lists(count: usize) -> LogOperation {
    let list =
        RequestOp::Range(RangeRequest { key: key(0), range_end: key(1_000), ..RangeRequest::default() });
    LogOperation::Txn(txn([vec![RequestOp::Put(put("a".into()))], vec![list; count]].concat()))
}

fn thousand_keys() -> LogOperation {
    LogOperation::Txn(txn((0..1_000).map(|nth| RequestOp::Put(put(key(nth)))).collect()))
}

impl NodeFixture {
    /// Advances time and reports a memory use of `used`, which includes what the next startup needs and excludes
    /// the Raft log.
    fn uses(&mut self, used: u64, after: Duration) {
        self.now = self.now + after;
        let core = &self.node.core;
        let used = used + core.log_bytes() - extra_bytes_for_restart(core.applier.store());
        self.node.core.now = self.now;
        self.node.storage.memory.forget_measurement();
        self.node.storage.memory_measured(&mut self.node.core, MemoryUse::within(LIMIT, used, None));
    }

    /// Reports `used` now, and again after any checkpoint and cleaning that the measurement triggers.
    fn has_memory(&mut self, used: u64) {
        for _ in 0..2 {
            self.uses(used, Duration::ZERO);
            self.settle();
            while self.node.wants_cleaning(ReaderPins::NONE) {
                self.node.clean(ReaderPins::NONE);
            }
        }
    }

    fn submits(&mut self, request: u64, operation: LogOperation) {
        let cost = match &operation {
            LogOperation::Put(put) => cost::of_put(&put.into()),
            LogOperation::Txn(txn) => cost::of_txn(txn),
            _ => 0,
        };
        let proposal = Proposal { cost, ..self.proposal(operation) };
        self.send_request(request, SequencerRequest::Propose(proposal));
    }

    fn rejected(&mut self, request: u64) -> Option<RequestRejection> {
        if let SequencerReply::Rejected(rejection) = self.reply(request) { Some(*rejection) } else { None }
    }

    fn rejection_of(&mut self, request: u64, operation: LogOperation) -> Option<RequestRejection> {
        self.submits(request, operation);
        self.settle();
        self.rejected(request)
    }

    fn gets_proposals<const N: usize>(&mut self, operations: [LogOperation; N]) {
        let entries =
            operations.map(|of| Entry { payload: self.proposal(of).payload, ..Entry::default() }).into();
        let (from, to) = (MemberId(8), MemberId(MEMBER));
        let forwarded = Message { kind: MessageKind::Propose, from, to, entries, ..Message::default() };
        self.node.handle_message(forwarded).expect("it is a member");
        self.turn();
    }
}

fn fixture_with_keys() -> NodeFixture {
    let mut fixture = fixture();
    assert_eq!(fixture.rejection_of(0, thousand_keys()), None);
    fixture
}

fn follower_with_keys() -> NodeFixture {
    let mut fixture = follower(None);
    assert!(fixture.follows(thousand_keys()));
    fixture
}

#[test]
fn short_memory_rejects_puts_until_deletes_have_made_space() {
    let mut fixture = fixture();
    for request in 0..2 {
        fixture.has_memory(SHORT);
        assert_eq!(
            fixture.rejection_of(request, put_of(30_000)),
            None,
            "the data is not what fills the memory"
        );
    }
    fixture.has_memory(LIMIT * 3 / 4);
    assert_eq!(fixture.rejection_of(2, put_of(0)), None, "the margin is left");
    fixture.has_memory(SHORT);
    assert_eq!(fixture.rejection_of(3, put_of(0)), Some(RequestRejection::NoSpace));
    let view = fixture.view();
    assert_eq!(
        (view.shown_alarms(MEMBER, kind::NO_SPACE).len(), view.alarms.has(kind::NO_SPACE)),
        (1, false)
    );

    fixture.propose(
        4,
        LogOperation::DeleteRange(DeleteRangeRequest { key: "a".into(), ..DeleteRangeRequest::default() }),
    );
    fixture.propose(5, LogOperation::Compaction(CompactionRequest { revision: 5, physical: false }));
    fixture.settle();
    while fixture.node.wants_cleaning(ReaderPins::NONE) {
        fixture.node.clean(ReaderPins::NONE);
    }
    fixture.settle();
    assert!(fixture.view().db_bytes < 100, "no defragmentation is needed");
    fixture.has_memory(LIMIT / 2);
    assert!(fixture.rejection_of(6, put_of(0)).is_none() && !fixture.view().is_full());
    let reported = fixture
        .reports
        .iter()
        .filter(|report| matches!(report, NodeReport::MemoryFull(_) | NodeReport::MemoryAvailable));
    assert!(
        reported.eq(&[
            NodeReport::MemoryFull(MemoryUse::within(LIMIT, SHORT, None)),
            NodeReport::MemoryAvailable
        ])
    );
}

#[test]
fn what_clients_hold_for_a_moment_rejects_no_put() {
    let mut fixture = fixture_with_keys();
    fixture.has_memory(LIMIT / 2);
    let mut is_short_after = |seconds| {
        fixture.now = fixture.now + Duration::from_secs(seconds);
        fixture.node.watch_memory(fixture.now, |_| MemoryUse::within(LIMIT, SHORT, None));
        fixture.node.view().full_memory.is_some()
    };
    assert_eq!([1, 1, 10].map(&mut is_short_after), [false, false, true]);
}

#[test]
fn a_request_is_checked_by_what_it_needs_now() {
    let deletes = |deletes: &[(u64, u64)]| {
        deletes.iter().map(|(from, to)| RequestOp::DeleteRange(delete(*from, *to))).collect()
    };
    let unless_version = |version| {
        let compare = Compare {
            result: 0,
            target: 0,
            key: key(0),
            operand: CompareOperand::Version(version),
            range_end: Bytes::new(),
        };
        LogOperation::Txn(TxnRequest {
            compare: vec![compare],
            success: Vec::new(),
            failure: deletes(&[(0, 1_000)]),
        })
    };
    let cases = [
        (LogOperation::DeleteRange(delete(0, 1_000)), false),
        (LogOperation::DeleteRange(delete(0, 400)), true),
        (LogOperation::Txn(txn(vec![RequestOp::Txn(txn(deletes(&[(0, 600)])))])), false),
        (LogOperation::Txn(txn(deletes(&[(0, 300), (300, 600)]))), false),
        (LogOperation::Txn(txn(deletes(&[(100, 400), (0, 300), (0, 400)]))), true),
        (unless_version(1), true),
        (unless_version(2), false),
        (lists(1), true),
        (lists(10), false),
    ];
    for (nth, (operation, fits)) in cases.into_iter().enumerate() {
        let mut fixture = fixture_with_keys();
        fixture.has_memory(290_000);
        assert_eq!(
            fixture.rejection_of(1, operation),
            (!fits).then_some(RequestRejection::NoMemory),
            "{nth}"
        );
        let deliver_responses =
            fixture.reports.iter().any(|report| matches!(report, NodeReport::RequestTooLarge { .. }));
        assert_eq!(deliver_responses, !fits, "{nth}");
    }
}

#[test]
fn requests_that_each_fit_alone_are_not_all_admitted() {
    let mut fixture = fixture_with_keys();
    fixture.has_memory(290_000);
    (1..=3)
        .for_each(|nth| fixture.submits(nth, LogOperation::DeleteRange(delete(nth * 200 - 200, nth * 200))));
    fixture.submits(4, LogOperation::DeleteRange(delete(999, 1_000)));
    fixture.settle();
    assert_eq!(
        [1, 2, 3, 4].map(|request| fixture.rejected(request)),
        [None, None, Some(RequestRejection::NoMemory), None]
    );
    assert_eq!(fixture.node.core.requests.reserved_bytes(), 0);
}

#[test]
fn a_request_that_would_take_the_last_memory_is_not_kept() {
    let mut fixture = fixture();
    fixture.has_memory(LIMIT - 15_000);
    assert_eq!(fixture.rejection_of(1, put_of(10_000)), Some(RequestRejection::TooManyRequests));
    assert_eq!(fixture.rejection_of(2, put_of(1)), None);
}

#[test]
fn permissions_count_as_data() {
    let mut fixture = fixture();
    fixture.propose(0, LogOperation::Auth(AuthOperation::RoleAdd(AuthRoleAddRequest { name: "r".into() })));
    let granted = (1..100).take_while(|nth| {
        fixture.has_memory(0);
        let perm = Some(Permission { key: vec![*nth; 10_000].into(), ..Permission::default() });
        let grant =
            AuthOperation::RoleGrantPermission(AuthRoleGrantPermissionRequest { name: "r".into(), perm });
        fixture.rejection_of((*nth).into(), LogOperation::Auth(grant)).is_none()
    });
    assert_eq!(granted.count(), 8);
}

#[test]
fn a_follower_makes_no_lists_for_the_clients_of_others() {
    let mut fixture = follower_with_keys();
    fixture.has_memory(SHORT);
    let payload = fixture.proposal(lists(100)).payload;
    let index = fixture.gets_entries(1, EntryKind::Normal, payload);
    while fixture.node.core.applied < index {
        fixture.turn();
        assert_eq!(fixture.node.core.applier.response_bytes(), 0);
    }
}

#[test]
fn a_follower_that_can_not_apply_an_entry_waits_for_more_memory() {
    let mut fixture = follower_with_keys();
    fixture.has_memory(SHORT);
    assert!(fixture.follows(put_of(20_000)), "a leader of the same size stops by itself");
    assert_eq!(fixture.rejection_of(1, large_put()), Some(RequestRejection::NotHere));
    fixture.has_memory(SHORT);
    assert!(!fixture.follows(LogOperation::DeleteRange(delete(0, 1_000))));
    fixture.has_memory(SHORT);
    assert!(
        !fixture.view().availability.has(Condition::LeftBehind),
        "what others hold may be given back in a moment"
    );
    fixture.uses(SHORT, Duration::from_secs(1));
    fixture.settle();
    assert!(
        fixture.view().availability.has(Condition::LeftBehind)
            && fixture.reports.iter().any(|report| matches!(report, NodeReport::EntryWaits { .. }))
    );
    fixture.sent.clear();
    assert!(
        !fixture.is_sent(EntryKind::Normal, Bytes::new()) && fixture.sent.is_empty(),
        "no probe is answered"
    );
    fixture.has_memory(LIMIT / 2);
    assert_eq!(
        (fixture.view().kv.live_keys(), fixture.view().availability.has(Condition::LeftBehind)),
        (1, false)
    );
    assert!(fixture.follows(put_of(20_000)));
}

#[test]
fn a_follower_appends_only_the_puts_that_leave_its_reserve() {
    let mut fixture = follower_with_keys();
    fixture.has_memory(SHORT);
    let (last, payload) = (fixture.node.core.raft.last_index(), fixture.proposal(put_of(13_400)).payload);
    fixture.gets_entries(4, EntryKind::Normal, payload.clone());
    fixture.gets_entries(1, EntryKind::Normal, payload);
    assert_eq!(fixture.node.core.raft.last_index().0, last.0 + 2);
    fixture.settle();
    let full = SHORT + 45_000;
    fixture.has_memory(full);
    assert!(fixture.follows(LogOperation::DeleteRange(delete(0, 10))), "deletes may use the reserve");

    fixture.sent.clear();
    assert!(!fixture.follows(put_of(1)) && fixture.sent.is_empty());
    fixture.has_memory(full);
    fixture.uses(full, Duration::from_secs(1));
    fixture.settle();
    assert!(fixture.view().availability.has(Condition::LeftBehind));
    assert_eq!(
        fixture.node.core.raft.last_index(),
        fixture.node.core.applied,
        "a restart has nothing to replay"
    );
    fixture.has_memory(SHORT);
    assert!(fixture.follows(put_of(1)) && !fixture.view().availability.has(Condition::LeftBehind));
}

#[test]
fn a_follower_stops_waiting_for_the_put_of_a_former_leader() {
    let mut fixture = follower_with_keys();
    fixture.has_memory(SHORT);
    assert!(!fixture.follows(large_put()) && fixture.node.storage.memory.is_blocking());
    fixture.is_elected();
    fixture.has_memory(SHORT);
    assert!(!fixture.node.storage.memory.is_blocking());
}

#[test]
fn a_follower_that_can_not_store_a_snapshot_sends_its_readers_away_until_it_has_caught_up() {
    let mut fixture = follower_with_keys();
    fixture.send_request(1, SequencerRequest::ReadIndex);
    fixture.node.handle_event(NodeEvent::SnapshotRejected(fixture.node.core.applied.next()), fixture.now);
    fixture.settle();
    assert_eq!(
        (fixture.rejected(1), fixture.view().availability.has(Condition::LeftBehind)),
        (Some(RequestRejection::NotHere), true)
    );
    assert!(fixture.follows(put_of(1)));
    assert!(!fixture.view().availability.has(Condition::LeftBehind));
}

#[test]
fn a_leader_without_memory_transfers_to_a_member_with_space() {
    let mut fixture = follower_with_keys();
    fixture.is_elected();
    fixture.has_memory(SHORT);
    let last = fixture.node.core.raft.last_index();
    fixture.gets_proposals([large_put()]);
    assert!(fixture.sent.contains(&MessageKind::TimeoutNow), "{:?}", fixture.sent);
    assert_eq!(fixture.node.core.raft.last_index(), last);
}

#[test]
fn a_leader_reserves_memory_for_the_requests_of_other_members() {
    let mut fixture = follower_with_keys();
    fixture.is_elected();
    fixture.has_memory(290_000);
    let last = fixture.node.core.raft.last_index();
    (0..2).for_each(|nth| {
        fixture.gets_proposals([LogOperation::DeleteRange(delete(nth * 400, nth * 400 + 400))])
    });
    assert_eq!(fixture.node.core.raft.last_index(), last.next());
}

#[test]
fn a_leader_checks_the_proposals_of_one_message_one_by_one() {
    let mut fixture = follower_with_keys();
    fixture.is_elected();
    fixture.has_memory(290_000);
    let last = fixture.node.core.raft.last_index();
    fixture.gets_proposals([0, 400].map(|from| LogOperation::DeleteRange(delete(from, from + 400))));
    assert_eq!(fixture.node.core.raft.last_index(), last.next());
}

#[test]
fn a_new_leader_checks_again_what_it_could_not_forward() {
    let mut fixture = follower_with_keys();
    fixture.sent.clear();
    while !fixture.sent.contains(&MessageKind::PreVote) {
        fixture.now = fixture.now + Duration::from_millis(100);
        fixture.settle();
    }
    fixture.submits(1, LogOperation::DeleteRange(delete(0, 1_000)));
    fixture.turn();
    assert_eq!(fixture.node.core.requests.queued(), 1);
    fixture.has_memory(290_000);
    fixture.is_elected();
    fixture.settle();
    assert_eq!(fixture.rejected(1), Some(RequestRejection::NoMemory));
}

#[test]
fn what_the_end_of_a_large_lease_needs_is_kept_back() {
    let mut fixture = fixture();
    fixture.propose(1, LogOperation::LeaseGrant(LeaseGrantRequest::new(60, 7)));
    let long_key = Bytes::from(vec![b'k'; 1 << 20]);
    fixture.propose(2, LogOperation::Put(PutRequest { lease: 7, ..put(long_key) }));
    fixture.settle();
    fixture.node.watch_memory(fixture.now, |_| MemoryUse::within(8 << 20, 5_500_000, None));
    assert!(fixture.node.view().full_memory.is_some_and(|memory| memory.used > 6_500_000));
}
