//! Reads and writes of keys.

use super::message::{
    HUGE_BYTES, LARGE, LARGE_BYTES, PODS, SETTINGS, SMALL_BYTES, key, message, prefix, put, transaction,
    value,
};
use super::session::CostSession;
use super::{CostSetup, TimedOperation};
use crate::load::kinds::{bytes_field, count_fields, revision};

/// The prefixes of keys that rows create, and of those that they delete.
const WRITTEN: &str = "/written/";
const DELETED: &str = "/deleted/";
/// The fields of `RequestOp`.
const RANGE: u32 = 1;
const PUT: u32 = 2;
const DELETE: u32 = 3;

/// The range request for one key under `PODS`. Each round starts at a different key.
fn get_request(session: &CostSession, number: u64) -> Vec<u8> {
    message! { 1: key(PODS, (session.turn * 1_009 + number) % session.keys) }
}

/// An operation that times `count` range reads of all keys under `PODS`. `options` holds extra encoded fields.
fn list_operation(name: &'static str, count: u64, options: Vec<u8>) -> TimedOperation {
    TimedOperation::unary(name, "Range", count, move |_, _| [prefix(PODS), options.clone()].concat())
}

/// An operation that times `count` RangeStream calls, and checks that each returns `expected_keys` keys.
fn range_stream_operation(
    name: &'static str,
    count: u64,
    request: Vec<u8>,
    expected_keys: fn(&CostSession) -> u64,
) -> TimedOperation {
    let turn = move |session: &mut CostSession| {
        session.time(count, |session, _| {
            let mut found = 0;
            session
                .download("RangeStream", &request, |part| found += count_fields(bytes_field(part, 1), 2))?;
            (found == expected_keys(session)).then_some(()).ok_or(format!("the stream had {found} keys"))
        })
    };
    TimedOperation::new(name, "RangeStream", turn).only_in(CostSetup::GRPC)
}

/// The operations that read keys: gets, lists, range streams and read-only transactions.
pub fn reads() -> Vec<TimedOperation> {
    let range = |name, count, request: fn(&CostSession, u64) -> Vec<u8>| {
        TimedOperation::unary(name, "Range", count, request)
    };
    let txn = |name, count, request: fn(&CostSession, u64) -> Vec<u8>| {
        TimedOperation::unary(name, "Txn", count, request)
    };
    /// The field that makes a range request read at the session's old revision.
    fn at_old_revision(session: &CostSession) -> Vec<u8> {
        message! { 4: session.old_revision }
    }
    vec![
        range("get", 500, get_request),
        range("get-serializable", 500, |s, n| [get_request(s, n), message! { 7: 1 }].concat()),
        range("get-missing", 500, |_, n| message! { 1: key("/missing/", n) }),
        range("get-old", 500, |s, n| [get_request(s, n), at_old_revision(s)].concat()),
        range("get-5k", 500, |s, n| message! { 1: key(LARGE, n % s.large_keys()) }),
        range("list-100", 200, |_, _| prefix(SETTINGS)),
        range("list-5k", 3, |_, _| prefix(LARGE)),
        range("list-old", 2, |s, _| [prefix(PODS), at_old_revision(s)].concat()),
        range("list-page-old", 20, |s, _| [prefix(PODS), at_old_revision(s), message! { 3: 500 }].concat()),
        range("list-filtered", 2, |s, _| [prefix(PODS), message! { 11: s.old_revision + 1 }].concat()),
        list_operation("list-all", 2, Vec::new()),
        list_operation("list-page", 20, message! { 3: 500 }),
        list_operation("list-count", 20, message! { 9: 1 }),
        list_operation("list-keys-only", 3, message! { 8: 1 }),
        list_operation("list-descending", 2, message! { 5: 2 }),
        list_operation("list-last", 2, message! { 3: 1, 5: 2 }),
        list_operation("list-by-version", 2, message! { 5: 1, 6: 1 }),
        list_operation("list-by-create", 2, message! { 5: 1, 6: 2 }),
        list_operation("list-by-mod", 2, message! { 5: 2, 6: 3 }),
        list_operation("list-by-value", 2, message! { 5: 1, 6: 4 }),
        list_operation("list-by-value-10", 2, message! { 3: 10, 5: 1, 6: 4 }),
        range_stream_operation("range-stream-100", 200, prefix(SETTINGS), |_| super::session::SETTING_KEYS),
        range_stream_operation("range-stream-all", 2, prefix(PODS), |session| session.keys),
        txn("txn-get", 500, |s, n| transaction(RANGE, [get_request(s, n)].into_iter())),
        txn("txn-get-100", 50, |s, n| transaction(RANGE, (0..100).map(|at| get_request(s, 100 * n + at)))),
        txn("txn-list", 2, |_, _| transaction(RANGE, [prefix(PODS)].into_iter())),
        txn("txn-compare-all", 2, |_, _| message! { 1: message! { 1: 1, 3: PODS, 64: "/pods0" } }),
    ]
}

/// An operation that creates `keys` keys and times their deletion: as one range if `is_range`, otherwise one at a time.
/// `options` holds extra encoded request fields.
fn delete_operation(
    name: &'static str,
    keys: fn(&CostSession) -> u64,
    is_range: bool,
    options: Vec<u8>,
) -> TimedOperation {
    TimedOperation::new(name, "DeleteRange", move |session| {
        session.fill(DELETED, keys(session), SMALL_BYTES, 0)?;
        session.time(if is_range { 1 } else { keys(session) }, |session, number| {
            let keys = if is_range {
                prefix(DELETED)
            } else {
                message! { 1: key(DELETED, number) }
            };
            session.call("DeleteRange", &[keys, options.clone()].concat())
        })
    })
}

/// The operations that write keys: puts, deletes and write transactions.
pub fn writes() -> Vec<TimedOperation> {
    let put_of = |name, count, request: fn(&CostSession, u64) -> Vec<u8>| {
        TimedOperation::unary(name, "Put", count, request)
    };
    let txn = |name, count, request: fn(&CostSession, u64) -> Vec<u8>| {
        TimedOperation::unary(name, "Txn", count, request)
    };
    vec![
        put_of("put-new", 100, |s, n| put(WRITTEN, 100 * s.turn + n, SMALL_BYTES)),
        put_of("put-existing", 100, |_, n| put(PODS, n, SMALL_BYTES)),
        put_of("put-prev-kv", 100, |_, n| [put(PODS, n, SMALL_BYTES), message! { 4: 1 }].concat()),
        put_of("put-ignore-value", 100, |s, n| [get_request(s, n), message! { 5: 1, 6: 1 }].concat()),
        put_of("put-5k", 100, |_, n| put(WRITTEN, n, LARGE_BYTES)),
        put_of("put-1m", 8, |_, _| put(WRITTEN, 0, HUGE_BYTES)),
        txn("txn-put-100", 20, |_, n| {
            transaction(PUT, (0..100).map(|at| put(PODS, 100 * n + at, SMALL_BYTES)))
        }),
        txn("txn-nested", 100, |_, n| {
            let inner = |at| transaction(PUT, [put(WRITTEN, 10 * n + at, SMALL_BYTES)].into_iter());
            transaction(4, (0..10).map(inner))
        }),
        TimedOperation::new("txn-update", "Txn", |session| {
            // As Kubernetes updates an object: compare its revision, and read it if that fails.
            let (key, value) = (key(WRITTEN, 0), value(0, LARGE_BYTES));
            let mut known = revision(&session.call_untimed("Put", &message! { 1: key, 2: value })?);
            session.time(100, |session, _| {
                let request = message! {
                    1: message! { 2: 2, 3: key, 6: known },
                    2: message! { 2: message! { 1: key, 2: value } },
                    3: message! { 1: message! { 1: key } },
                };
                session.call("Txn", &request).map(|response| known = revision(&response))
            })
        }),
        TimedOperation::new("txn-delete-100", "Txn", |session| {
            session.fill(DELETED, 2_000, SMALL_BYTES, 0)?;
            session.time(20, |session, number| {
                let keys = (0..100).map(|at| message! { 1: key(DELETED, 100 * number + at) });
                session.call("Txn", &transaction(DELETE, keys))
            })
        }),
        delete_operation("delete", |_| 100, false, Vec::new()),
        delete_operation("delete-prev-kv", |_| 100, false, message! { 3: 1 }),
        delete_operation("delete-range", |session| session.keys / 5, true, Vec::new()),
        delete_operation("delete-range-prev-kv", |session| session.keys / 5, true, message! { 3: 1 }),
    ]
}
