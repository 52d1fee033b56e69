//! Tests the checkers with fixed histories. Each pair has a legal history, which every checker has to accept, and
//! an illegal one with a single difference, which the named checker has to detect and report.
//!
//! Owns: the pairs. Takes: nothing. Gives: the pairs that got the wrong verdict.
//! Always true: each pair breaks one rule. Other checkers may complain only if the pair says so.
//! Not here: the rules.

mod calls;
mod durable;
mod leases;
mod liveness;
mod locks;
mod log;
mod majority;
mod permissions;
mod queues;
mod reads;
mod states;
mod traces;
mod watches;

use bytes::Bytes;

use super::all;
use crate::history::{
    CallOutcome, DefiniteError, GroundTruth, History, KeyValue, LeadershipPeriod, LeaseLife, MajorityPeriod,
    PublishedRevision, RecordedCall, RecordedEvent, RecordedRange, RecordedRenewal, RecordedRequest,
    RecordedWatch, ResponseBody, ResponseKind, SeenRevisions, StoredChange, Violation, WatchResponse,
    WatchResumption,
};
use etchd_state::api::requests::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp,
    TxnRequest, WatchCreateRequest,
};
use etchd_stdx::types::Revision;

const SECOND: u64 = 1_000_000_000;

/// A change of the base history.
type HistoryEdit = fn(&mut History, &mut GroundTruth);

/// A legal history and an illegal one.
struct HistoryPair {
    checker: &'static str,
    /// What is wrong with the illegal history.
    name: &'static str,
    /// Text that the checker has to report.
    says: &'static str,
    /// Other checkers that necessarily complain too.
    also: &'static [&'static str],
    /// Turns the base history into the legal one.
    legal: HistoryEdit,
    /// Turns the legal history into the illegal one.
    illegal: HistoryEdit,
}

/// Builds a test case: `legal` edits the base history into one that all checkers accept, and `illegal` edits that into
/// one for which `checker` has to report the text `says`.
const fn pair(
    checker: &'static str,
    name: &'static str,
    says: &'static str,
    legal: HistoryEdit,
    illegal: HistoryEdit,
) -> HistoryPair {
    HistoryPair { checker, name, says, also: &[], legal, illegal }
}

impl HistoryPair {
    /// Names other checkers that complain about the illegal history too.
    const fn also(self, also: &'static [&'static str]) -> HistoryPair {
        HistoryPair { also, ..self }
    }
}

/// The result of checking one pair.
pub struct PairResult {
    /// The checker that the pair tests.
    pub checker: &'static str,
    /// The name of the pair.
    pub name: &'static str,
    /// How the verdict was wrong, or `None` if it was right.
    pub problem: Option<String>,
}

/// Describes how the checkers failed a test case, or returns `None` if they passed. `legal` and `illegal` are the
/// violations reported for its two histories. `legal` must be empty. In `illegal`, `checker` must report the text
/// `says`, and only the checkers in `also` may report anything else.
fn problem(
    checker: &str,
    says: &str,
    also: &[&str],
    legal: &[Violation],
    illegal: &[Violation],
) -> Option<String> {
    if let Some(violation) = legal.first() {
        return Some(format!("the legal one is blamed: {violation:?}"));
    }
    if !illegal.iter().any(|found| found.checker == checker && found.text.contains(says)) {
        return Some(format!("{checker} does not say {says:?}, but {illegal:?}"));
    }
    let other = illegal.iter().find(|found| found.checker != checker && !also.contains(&found.checker))?;
    Some(format!("another checker complains: {other:?}"))
}

/// Runs one test case of a checker. `legal` edits `checked` into data that `check` must accept. `illegal` edits that
/// further, and `check` must then report the text `says`.
fn check_pair<T>(
    [checker, name, says]: [&'static str; 3],
    mut checked: T,
    legal: impl FnOnce(&mut T),
    illegal: impl FnOnce(&mut T),
    check: impl Fn(&T) -> Vec<Violation>,
) -> PairResult {
    legal(&mut checked);
    let blamed = check(&checked);
    illegal(&mut checked);
    PairResult { checker, name, problem: problem(checker, says, &[], &blamed, &check(&checked)) }
}

/// Tests every checker with its legal and illegal histories, and returns one result per test case.
pub fn check_all() -> Vec<PairResult> {
    let pairs = [calls::PAIRS, reads::PAIRS, watches::PAIRS, leases::PAIRS, durable::PAIRS, locks::PAIRS];
    let mut checked: Vec<PairResult> = pairs
        .into_iter()
        .flatten()
        .map(|pair| {
            let (mut history, mut truth) = base();
            (pair.legal)(&mut history, &mut truth);
            let legal = all(&history, &truth);
            (pair.illegal)(&mut history, &mut truth);
            let illegal = all(&history, &truth);
            let problem = problem(pair.checker, pair.says, pair.also, &legal, &illegal);
            PairResult { checker: pair.checker, name: pair.name, problem }
        })
        .collect();
    checked.extend(durable::check_recovered());
    checked.extend(traces::check_histories());
    checked.extend(queues::check_histories());
    checked.extend(states::check_histories());
    checked.extend(liveness::check_histories());
    checked.extend(log::check_histories());
    checked.extend(majority::check_histories());
    checked.extend(permissions::check_histories());
    checked
}

/// A key without a lease. `create` is its create revision, and `main` its mod revision.
fn kv(key: &'static str, create: Revision, main: Revision, version: i64, value: &'static str) -> KeyValue {
    KeyValue {
        key: key.into(),
        create_revision: create,
        mod_revision: main,
        version,
        value: value.into(),
        lease: 0,
    }
}

/// A successful call of client 0 to member process 0, with `revision` in its response header.
fn call(
    invoked: u64,
    returned: u64,
    request: RecordedRequest,
    revision: Revision,
    response: ResponseBody,
) -> RecordedCall {
    RecordedCall {
        client: 0,
        life: 0,
        invoked,
        returned,
        request,
        outcome: CallOutcome::Responded { revision, response },
    }
}

fn put_request(key: &'static str, value: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

fn put(key: &'static str, value: &'static str) -> RecordedRequest {
    RecordedRequest::Put(put_request(key, value))
}

fn delete(key: &'static str) -> RecordedRequest {
    RecordedRequest::Delete(DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() })
}

fn compact(revision: Revision) -> RecordedRequest {
    RecordedRequest::Compact(CompactionRequest { revision, physical: false })
}

/// A transaction that makes these puts.
fn txn(puts: &[(&'static str, &'static str)]) -> RecordedRequest {
    let success = puts.iter().map(|(key, value)| RequestOp::Put(put_request(key, value))).collect();
    RecordedRequest::Txn(TxnRequest { success, ..TxnRequest::default() })
}

fn single_key_range(key: &'static str, revision: Revision) -> RangeRequest {
    RangeRequest { key: key.into(), revision, ..RangeRequest::default() }
}

/// A range over all keys at a revision.
fn all_keys_range(revision: Revision) -> RangeRequest {
    RangeRequest { range_end: "zz".into(), ..single_key_range("a", revision) }
}

/// A read of the key `a`.
fn range(revision: Revision, serializable: bool) -> RecordedRequest {
    RecordedRequest::Range(RangeRequest { serializable, ..single_key_range("a", revision) })
}

fn range_response_with_one(kv: KeyValue) -> ResponseBody {
    range_response(vec![kv])
}

fn range_response(kvs: Vec<KeyValue>) -> ResponseBody {
    let count = kvs.len() as i64;
    ResponseBody::Range(RecordedRange { kvs, more: false, count })
}

/// A watch response that arrives at time `at`, with `revision` in its header.
fn response(at: u64, revision: Revision, what: ResponseKind) -> WatchResponse {
    WatchResponse { at, revision, what }
}

/// The content of an unfragmented watch response with these events.
fn events(events: Vec<RecordedEvent>) -> ResponseKind {
    ResponseKind::Events { events, fragment: false }
}

/// A put event without a previous value.
fn event(kv: KeyValue) -> RecordedEvent {
    RecordedEvent { is_delete: false, kv, previous: None }
}

/// The key-value pair of a delete at revision `main`.
fn tombstone(key: &'static str, main: Revision) -> KeyValue {
    KeyValue { key: key.into(), mod_revision: main, ..KeyValue::default() }
}

fn put_change(kv: KeyValue) -> StoredChange {
    StoredChange { is_delete: false, kv }
}

fn delete_change(key: &'static str, main: Revision) -> StoredChange {
    StoredChange { is_delete: true, kv: tombstone(key, main) }
}

/// A recorded watch of the keys from `a` to `z`, created at revision 1, that received these responses.
fn watch(start_revision: Revision, responses: Vec<WatchResponse>) -> RecordedWatch {
    let request = WatchCreateRequest {
        key: "a".into(),
        range_end: "z".into(),
        start_revision,
        watch_id: 1,
        ..WatchCreateRequest::default()
    };
    RecordedWatch {
        request,
        sent: 11,
        created: Some(1),
        cancel_requested: false,
        responses,
        closed: None,
        requested_at_end: false,
        resumed: None,
        awaits_end: false,
        is_denied: false,
    }
}

/// The three key-value pairs that the base history writes.
fn values() -> [KeyValue; 3] {
    [kv("a", 2, 2, 1, "1"), kv("a", 2, 3, 2, "2"), kv("b", 4, 4, 1, "3")]
}

/// The base history. Calls 0 and 1 put `a`, call 2 reads it, call 3 reads it serializably, call 4 reads
/// revision 2, call 5 deletes `b`, which does not exist, call 6 grants a lease, call 7 puts `b`, and call 8
/// compacts at revision 2. The watch covers everything from revision 2 on.
fn base() -> (History, GroundTruth) {
    let [a2, a3, b4] = values();
    let calls = vec![
        call(10, 20, put("a", "1"), 2, ResponseBody::Put(None)),
        call(30, 40, put("a", "2"), 3, ResponseBody::Put(None)),
        call(50, 60, range(0, false), 3, range_response_with_one(a3.clone())),
        call(61, 62, range(0, true), 3, range_response_with_one(a3.clone())),
        call(63, 64, range(2, false), 3, range_response_with_one(a2.clone())),
        call(65, 66, delete("b"), 3, ResponseBody::Delete { deleted: 0, previous: Vec::new() }),
        call(
            67,
            68,
            RecordedRequest::Grant(LeaseGrantRequest::new(2, 9)),
            3,
            ResponseBody::Grant { id: 9, ttl: 2 },
        ),
        call(70, 80, put("b", "3"), 4, ResponseBody::Put(None)),
        call(90, 100, compact(2), 4, ResponseBody::Compact),
    ];
    let watch = RecordedWatch {
        requested_at_end: true,
        ..watch(
            2,
            vec![
                response(25, 2, events(vec![event(a2.clone())])),
                response(45, 3, events(vec![event(a3.clone())])),
                response(46, 3, ResponseKind::Progress),
                response(85, 4, events(vec![event(b4.clone())])),
                response(8 * SECOND, 4, ResponseKind::Progress),
            ],
        )
    };
    let renewals =
        vec![RecordedRenewal { lease: 9, life: 0, sent: SECOND, returned: SECOND + 5, ttl: Some(2) }];
    let changes = [(15, a2), (35, a3), (75, b4)];
    let revisions = changes.map(|(at, kv)| PublishedRevision { at, changes: vec![put_change(kv)] });
    let seen = [(5, 1, -1), (15, 2, -1), (35, 3, -1), (75, 4, -1), (95, 4, 2)];
    let truth = GroundTruth {
        revisions: revisions.to_vec(),
        leases: vec![LeaseLife { id: 9, ttl: 2, from: 67, gone: Some(3 * SECOND + SECOND / 2) }],
        lives: vec![LeadershipPeriod { ready: 1, ended: u64::MAX }],
        seen: seen
            .map(|(at, revision, compact_revision)| SeenRevisions { at, revision, compact_revision })
            .to_vec(),
        ended: 10 * SECOND,
        ..GroundTruth::default()
    };
    (History { calls, renewals, watches: vec![watch], ..History::default() }, truth)
}

/// The first event in response number `at` of the first watch.
fn reported_event(history: &mut History, at: usize) -> &mut RecordedEvent {
    match &mut history.watches[0].responses[at].what {
        ResponseKind::Events { events, .. } => &mut events[0],
        other => unreachable!("{other:?} has no events"),
    }
}

/// Replaces the outcome of call number `at` with this response.
fn respond(history: &mut History, at: usize, revision: Revision, response: ResponseBody) {
    history.calls[at].outcome = CallOutcome::Responded { revision, response };
}

/// The call that was added last.
fn last(history: &mut History) -> &mut RecordedCall {
    history.calls.last_mut().expect("there are calls")
}

/// Appends a successful call with `revision` in its response header. It begins 20 ns after the previous call, which is
/// at 110 ns for the first one added, and takes 10 ns.
fn append_call(history: &mut History, request: RecordedRequest, revision: Revision, response: ResponseBody) {
    let invoked = last(history).invoked + 20;
    history.calls.push(call(invoked, invoked + 10, request, revision, response));
}

/// Adds a call that was rejected.
fn append_rejected_call(history: &mut History, request: RecordedRequest, rejection: DefiniteError) {
    append_call(history, request, 0, ResponseBody::Compact);
    last(history).outcome = CallOutcome::Rejected(rejection);
}

/// Publishes the next revision with these changes, halfway through the last call. The first watch gets the changes
/// whose keys are below `z`.
fn publish(history: &mut History, truth: &mut GroundTruth, changes: Vec<StoredChange>) {
    let at = last(history).invoked + 5;
    let compact_revision = truth.seen.last().expect("something was seen").compact_revision;
    let watch = &mut history.watches[0];
    let mut bookmark = watch.responses.pop().expect("the base ends with a bookmark");
    let revision = truth.revision() + 1;
    let of =
        |change: &StoredChange| RecordedEvent { is_delete: change.is_delete, ..event(change.kv.clone()) };
    let updates: Vec<RecordedEvent> =
        changes.iter().filter(|change| change.kv.key < Bytes::from_static(b"z")).map(of).collect();
    if !updates.is_empty() {
        watch.responses.push(response(at + 1, revision, events(updates)));
    }
    bookmark.revision = revision;
    watch.responses.push(bookmark);
    truth.revisions.push(PublishedRevision { at, changes });
    truth.seen.push(SeenRevisions { at, revision, compact_revision });
}

/// Adds a transaction that puts `c` and `d` as revision 5. The watch gets both in its response 4.
fn two_keys(history: &mut History, truth: &mut GroundTruth) {
    let responses = vec![ResponseBody::Put(None), ResponseBody::Put(None)];
    append_call(history, txn(&[("c", "4"), ("d", "5")]), 5, ResponseBody::Txn { succeeded: true, responses });
    publish(history, truth, vec![put_change(kv("c", 5, 5, 1, "4")), put_change(kv("d", 5, 5, 1, "5"))]);
}

/// Adds a put of `zz`, which no watch covers, as revision 5.
fn unwatched(history: &mut History, truth: &mut GroundTruth) {
    append_call(history, put("zz", "4"), 5, ResponseBody::Put(None));
    publish(history, truth, vec![put_change(kv("zz", 5, 5, 1, "4"))]);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn every_history_gets_the_right_verdict() {
        let wrong: Vec<_> = check_all()
            .into_iter()
            .filter_map(|checked| Some((checked.checker, checked.name, checked.problem?)))
            .collect();
        assert_eq!(wrong, []);
    }

    #[test]
    fn every_checker_has_ten_pairs_of_its_own() {
        let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
        check_all().iter().for_each(|checked| *counts.entry(checked.checker).or_default() += 1);
        let checkers: Vec<&str> = counts.keys().copied().collect();
        assert_eq!(
            checkers,
            [
                "C1", "C10", "C11", "C12", "C13", "C14", "C15", "C16", "C2", "C3", "C31", "C4", "C5", "C6",
                "C7", "C8", "C9"
            ]
        );
        assert!(counts.values().all(|count| *count >= 10), "{counts:?}");
    }
}
