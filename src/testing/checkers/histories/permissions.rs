//! Pairs for checker C11: a client that does what its role allows, and one that does more or was denied without
//! reason.

use super::{PairResult, SECOND, problem};
use crate::checkers::permissions::{check, check_text};
use crate::history::{
    CallOutcome, DefiniteError, GroundTruth, History, RecordedCall, RecordedRequest, ResponseBody,
    RestrictedClient, Violation,
};
use etchd_state::api::requests::{
    Compare, CompareOperand, DeleteRangeRequest, Permission, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

fn read(key: &'static str, range_end: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: range_end.into(), ..RangeRequest::default() }
}

fn put(key: &'static str, prev_kv: bool) -> PutRequest {
    PutRequest { key: key.into(), prev_kv, ..PutRequest::default() }
}

fn delete(key: &'static str, range_end: &'static str, prev_kv: bool) -> RecordedRequest {
    RecordedRequest::Delete(DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv })
}

/// A transaction that compares the version of `key`.
fn txn(key: &'static str, success: Vec<RequestOp>, failure: Vec<RequestOp>) -> TxnRequest {
    let (key, operand, range_end) = (key.into(), CompareOperand::Version(1), "".into());
    TxnRequest { compare: vec![Compare { result: 0, target: 0, key, operand, range_end }], success, failure }
}

/// The test cases, each with a name, an allowed request, and a similar forbidden one. The role may read the keys
/// `b..f`, write `c..f1`, and read and write the key `g` and all keys from `x` on.
fn pairs() -> Vec<(&'static str, RecordedRequest, RecordedRequest)> {
    let nested = |key| {
        RecordedRequest::Txn(txn(
            "b",
            vec![RequestOp::Txn(txn("b", vec![], vec![RequestOp::Put(put(key, false))]))],
            vec![],
        ))
    };
    let compared = |key| RecordedRequest::Txn(txn(key, vec![RequestOp::Put(put("c", false))], vec![]));
    vec![
        ("a key was read", RecordedRequest::Range(read("b", "")), RecordedRequest::Range(read("a", ""))),
        (
            "one key too many was read",
            RecordedRequest::Range(read("b", "f")),
            RecordedRequest::Range(read("b", "f0")),
        ),
        ("a gap was read", RecordedRequest::Range(read("g", "")), RecordedRequest::Range(read("e", "h"))),
        (
            "all from a key on was read",
            RecordedRequest::Range(read("x", "\0")),
            RecordedRequest::Range(read("w", "\0")),
        ),
        ("a key was written", RecordedRequest::Put(put("c", false)), RecordedRequest::Put(put("b", false))),
        (
            "a key was read by writing it",
            RecordedRequest::Put(put("g", true)),
            RecordedRequest::Put(put("f0", true)),
        ),
        ("keys were deleted", delete("c", "e", true), delete("b", "e", false)),
        ("keys were read by deleting them", delete("e", "f1", false), delete("e", "f1", true)),
        ("a key was compared", compared("b"), compared("a")),
        (
            "the other branch writes",
            RecordedRequest::Txn(txn("b", vec![], vec![RequestOp::Put(put("c", false))])),
            RecordedRequest::Txn(txn("b", vec![], vec![RequestOp::Put(put("b", false))])),
        ),
        ("a nested transaction writes", nested("c"), nested("b")),
    ]
}

/// The permissions of the role that `pairs` describes.
fn grants() -> Vec<Permission> {
    let grant = |perm_type, key: &'static str, range_end: &'static str| Permission {
        perm_type,
        key: key.into(),
        range_end: range_end.into(),
    };
    vec![
        grant(Permission::READ, "b", "d"),
        grant(Permission::READ, "c", "f"),
        grant(Permission::WRITE, "c", "f1"),
        grant(Permission::READWRITE, "g", ""),
        grant(Permission::READWRITE, "x", "\0"),
    ]
}

/// Each row has the name of the fault, a line that contains no stored data, and a line that does.
const TEXTS: &[(&str, &str, &str)] = &[
    ("a key in a log", "compacted to revision 104", "put of \"k104\" took long"),
    ("a value in a log", "value_bytes=12", "value=\"3-1.xxxxxxxx\""),
    ("a key as numbers", "members=[107, 49, 48]", "key=[107, 48, 49, 50]"),
];

/// Tests the permission checker (C11) with allowed and forbidden requests, and with log lines that do or do not leak
/// data.
pub(super) fn check_histories() -> Vec<PairResult> {
    let truth = |since| GroundTruth {
        guest: Some(RestrictedClient {
            client: 1,
            grants: grants(),
            since: Some(since),
            ..RestrictedClient::default()
        }),
        ..GroundTruth::default()
    };
    let verify = |request: &RecordedRequest, outcome: CallOutcome, client, since| {
        let (life, invoked, returned) = (0, 2 * SECOND, 3 * SECOND);
        let call = RecordedCall { client, life, invoked, returned, request: request.clone(), outcome };
        check(&History { calls: vec![call], ..History::default() }, &truth(since))
    };
    let responded = || CallOutcome::Responded { revision: 1, response: ResponseBody::Compact };
    let denied = || CallOutcome::Rejected(DefiniteError::Denied);
    let checked = |name, legal: [Vec<Violation>; 2], illegal: [Vec<Violation>; 2]| {
        let problems = legal
            .iter()
            .zip(&illegal)
            .find_map(|(legal, illegal)| problem("C11", "came to", &[], legal, illegal));
        PairResult { checker: "C11", name, problem: problems }
    };
    let mut all: Vec<PairResult> = pairs()
        .into_iter()
        .map(|(name, allowed, forbidden)| {
            let legal = [verify(&allowed, responded(), 1, 0), verify(&forbidden, denied(), 1, 0)];
            let illegal = [verify(&forbidden, responded(), 1, 0), verify(&allowed, denied(), 1, 0)];
            checked(name, legal, illegal)
        })
        .collect();
    let (_, _, forbidden) = &pairs()[0];
    let illegal = || verify(forbidden, responded(), 1, 0);
    let (before, another) =
        (verify(forbidden, responded(), 1, 2 * SECOND), verify(forbidden, responded(), 0, 0));
    all.push(checked(
        "the role was in force, and it was the client that has it",
        [before, another],
        [illegal(), illegal()],
    ));
    all.extend(TEXTS.iter().map(|(name, legal, illegal)| {
        let verify = |text: &str| -> Vec<Violation> { check_text("a log", text).into_iter().collect() };
        let [legal, illegal] = [legal, illegal].map(|text| verify(text));
        PairResult { checker: "C11", name, problem: problem("C11", "stored", &[], &legal, &illegal) }
    }));
    all
}
