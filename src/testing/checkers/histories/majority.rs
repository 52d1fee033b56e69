//! Pairs for checker C16: a healthy majority that accepts writes and keeps leases, and one that does not.

use super::{HistoryEdit, PairResult, SECOND, check_pair, put};
use crate::checkers::majority::check;
use crate::history::{
    CallOutcome, DefiniteError, GroundTruth, History, LeaseLife, MajorityPeriod, RecordedCall,
    RecordedRenewal, RecordedRequest, ResponseBody,
};
use etchd_state::api::requests::LeaseRevokeRequest;

const WRITE: &str = "was not taken";
const LEASE: &str = "got a keepalive";

/// Each row has the name of the fault, the text that reports it, the edit that produces the legal history, and the
/// edit that then makes it illegal.
const PAIRS: &[(&str, &str, HistoryEdit, HistoryEdit)] = &[
    ("a put has no answer", WRITE, |_, _| {}, |h, _| h.calls[0].outcome = CallOutcome::Unknown),
    (
        "a put is not even refused",
        WRITE,
        |h, _| h.calls[0].outcome = CallOutcome::Rejected(DefiniteError::LeaseNotFound),
        |h, _| h.calls[0].outcome = CallOutcome::Unknown,
    ),
    (
        "ten election timeouts are over",
        WRITE,
        |h, _| (h.calls[0].outcome, h.calls[0].invoked) = (CallOutcome::Unknown, 20 * SECOND - 1),
        |h, _| h.calls[0].invoked += 1,
    ),
    (
        "the next fault came only after the put's time",
        WRITE,
        |h, t| (h.calls[0].outcome, t.majorities[0].until) = (CallOutcome::Unknown, 33 * SECOND),
        |_, t| t.majorities[0].until = 34 * SECOND,
    ),
    (
        "the member of the put is not silent",
        WRITE,
        |h, _| (h.calls[0].outcome, h.calls[0].life) = (CallOutcome::Unknown, 9),
        |h, _| h.calls[0].life = 1,
    ),
    ("a keepalive has no effect", LEASE, |_, _| {}, |_, t| t.leases[0].gone = Some(15 * SECOND)),
    (
        "the member of the keepalive is not silent",
        LEASE,
        |h, t| (h.renewals[0].life, t.leases[0].gone) = (9, Some(15 * SECOND)),
        |h, _| h.renewals[0].life = 1,
    ),
    (
        "the keepalive came in time",
        LEASE,
        |_, t| t.leases[0].gone = Some(13 * SECOND - 1),
        |_, t| t.leases[0].gone = Some(13 * SECOND),
    ),
    (
        "the majority never lost its links",
        LEASE,
        |_, t| (t.majorities[0].was_parted, t.leases[0].gone) = (true, Some(15 * SECOND)),
        |_, t| t.majorities[0].was_parted = false,
    ),
    (
        "nobody has revoked the lease",
        LEASE,
        |h, t| {
            let request = RecordedRequest::Revoke(LeaseRevokeRequest { id: 7 });
            h.calls.push(RecordedCall { request, invoked: 14 * SECOND, ..h.calls[0].clone() });
            t.leases[0].gone = Some(15 * SECOND);
        },
        |h, _| h.calls.truncate(1),
    ),
    ("a stream has overflowed", "dropped 1 messages", |_, _| {}, |_, t| t.dropped_messages = 1),
];

/// The legal history that each test edits. A majority is healthy from second 10 on, while process 9 is unreachable. A
/// put at second 30 succeeds. A keepalive at second 12 gets no response, and its lease of 5 s ends at second 17.
fn base() -> (History, GroundTruth) {
    let (invoked, outcome) =
        (30 * SECOND, CallOutcome::Responded { revision: 2, response: ResponseBody::Put(None) });
    let call = RecordedCall {
        client: 0,
        life: 1,
        invoked,
        returned: invoked + SECOND,
        request: put("a", "1"),
        outcome,
    };
    let renewal = RecordedRenewal { lease: 7, life: 1, sent: 12 * SECOND, returned: 19 * SECOND, ttl: None };
    let truth = GroundTruth {
        majorities: vec![MajorityPeriod { from: 10 * SECOND, until: 60 * SECOND, was_parted: false }],
        silent_lives: [9].into(),
        leases: vec![LeaseLife { id: 7, ttl: 5, from: 9 * SECOND, gone: Some(17 * SECOND) }],
        ..GroundTruth::default()
    };
    (History { calls: vec![call], renewals: vec![renewal], ..History::default() }, truth)
}

/// Tests checker C16 with the legal and the illegal history of each row of `PAIRS`.
pub(super) fn check_histories() -> Vec<PairResult> {
    let verify = |(name, says, legal, illegal): &(_, _, HistoryEdit, HistoryEdit)| {
        let (legal, illegal) = (|(h, t): &mut _| legal(h, t), |(h, t): &mut _| illegal(h, t));
        check_pair(["C16", *name, *says], base(), legal, illegal, |(history, truth)| check(history, truth))
    };
    PAIRS.iter().map(verify).collect()
}
