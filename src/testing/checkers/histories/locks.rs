//! Pairs for checker C15.

use super::*;
use crate::history::{LockCall, LockRpc};
use etchd_state::api::requests::LeaseRevokeRequest;

const FIRST: &str = "contest-l/1";
const SECOND_KEY: &str = "contest-l/2";

/// A recorded Lock or Election call. `reported` is the revision in its response, or `None` for no response.
fn lock_call(
    rpc: LockRpc,
    key: &'static str,
    [invoked, returned]: [u64; 2],
    reported: Option<Revision>,
) -> LockCall {
    LockCall { rpc, key: key.into(), invoked, returned, reported }
}

/// Publishes the next revision at time `at`, which puts or deletes `key` with lease 9. Also removes the watches, which
/// would miss it.
fn publish_lock_change(
    history: &mut History,
    truth: &mut GroundTruth,
    at: u64,
    key: &'static str,
    is_delete: bool,
) {
    let revision = truth.revision() + 1;
    let put = put_change(KeyValue { lease: 9, ..kv(key, revision, revision, 1, "") });
    truth.revisions.push(PublishedRevision {
        at,
        changes: vec![if is_delete { delete_change(key, revision) } else { put }],
    });
    truth.seen.push(SeenRevisions { at, revision, compact_revision: 2 });
    history.watches.clear();
}

/// Adds two successive lock holders to the history. Call 0 gets the lock at revision 5. Call 1 adds its key at 6 and
/// waits. Call 2 unlocks at 7, so that call 1 acquires the lock. Call 3 unlocks at 8.
fn two_holders(history: &mut History, truth: &mut GroundTruth) {
    history.lock_calls = vec![
        lock_call(LockRpc::Lock, FIRST, [200, 220], Some(5)),
        lock_call(LockRpc::Lock, SECOND_KEY, [300, 430], Some(7)),
        lock_call(LockRpc::Release, FIRST, [400, 420], Some(7)),
        lock_call(LockRpc::Release, SECOND_KEY, [500, 520], Some(8)),
    ];
    for (at, key, is_delete) in
        [(210, FIRST, false), (310, SECOND_KEY, false), (410, FIRST, true), (510, SECOND_KEY, true)]
    {
        publish_lock_change(history, truth, at, key, is_delete);
    }
}

/// Adds two successive leaders of an election to the history, with the same steps as `two_holders`.
fn two_leaders(history: &mut History, truth: &mut GroundTruth) {
    two_holders(history, truth);
    history.lock_calls[..2].iter_mut().for_each(|call| call.rpc = LockRpc::Campaign);
    history.lock_calls[1].reported = Some(6);
}

/// Adds a single Lock call that gets no response. Its key is put at 210 ns, put again at the times `between`, and
/// deleted at 410 ns.
fn abandoned_call(history: &mut History, truth: &mut GroundTruth, between: &[u64]) {
    history.lock_calls = vec![lock_call(LockRpc::Lock, FIRST, [200, 205], None)];
    for at in [210].iter().chain(between) {
        publish_lock_change(history, truth, *at, FIRST, false);
    }
    publish_lock_change(history, truth, 410, FIRST, true);
}

pub(super) const PAIRS: &[HistoryPair] = &[
    pair("C15", "the key of a holder is deleted", "whose client was told yes", two_holders, |h, _| {
        h.lock_calls.remove(2);
    }),
    pair("C15", "the key of a leader is deleted", "whose client was told yes", two_leaders, |h, _| {
        h.lock_calls.pop();
    }),
    pair(
        "C15",
        "the clean-up of a call deletes the key of its repetition",
        "whose client was told yes",
        |h, t| abandoned_call(h, t, &[]),
        |h, _| h.lock_calls.push(lock_call(LockRpc::Lock, FIRST, [206, 220], Some(5))),
    ),
    pair(
        "C15",
        "the clean-up of a call deletes a key with which another one waits",
        "which several calls have used",
        |h, t| {
            abandoned_call(h, t, &[310]);
            h.lock_calls.push(lock_call(LockRpc::Release, FIRST, [400, 405], None));
        },
        |h, _| h.lock_calls[1] = lock_call(LockRpc::Lock, FIRST, [300, 600], None),
    ),
    pair("C15", "a key is deleted before its release", "for no reason", two_holders, |h, _| {
        h.lock_calls[2].invoked = 411;
    }),
    pair("C15", "a release has found the key deleted", "for no reason", two_holders, |h, _| {
        h.lock_calls[2].reported = Some(8);
    }),
    pair(
        "C15",
        "a key is deleted before the end of its lease",
        "for no reason",
        |h, t| {
            two_holders(h, t);
            h.lock_calls.pop();
            let gone = t.leases[0].gone.expect("it ends");
            (t.revisions[6].at, t.seen[8].at) = (gone, gone);
        },
        |_, t| (t.revisions[6].at, t.seen[8].at) = (SECOND, SECOND),
    ),
    pair(
        "C15",
        "a key is deleted, and another lease was revoked",
        "for no reason",
        |h, t| {
            two_holders(h, t);
            h.lock_calls.pop();
            let revoke = call(
                500,
                505,
                RecordedRequest::Revoke(LeaseRevokeRequest { id: 9 }),
                0,
                ResponseBody::Revoke,
            );
            h.calls.push(RecordedCall { outcome: CallOutcome::Unknown, ..revoke });
        },
        |h, _| last(h).request = RecordedRequest::Revoke(LeaseRevokeRequest { id: 8 }),
    ),
    pair("C15", "two clients hold a lock", "held the lock", two_holders, |h, _| {
        (h.lock_calls[1].returned, h.lock_calls[1].reported) = (409, Some(6));
    }),
    pair("C15", "two clients lead", "held the lock", two_leaders, |h, _| h.lock_calls[1].returned = 409),
    pair(
        "C15",
        "a later holder is told the same revision",
        "was told revision 6, and a holder before it 6",
        |h, t| {
            two_holders(h, t);
            h.lock_calls.push(lock_call(LockRpc::Lock, FIRST, [320, 330], Some(6)));
        },
        |h, _| h.lock_calls[1].reported = Some(6),
    ),
    pair(
        "C15",
        "a holder is told a revision after its key",
        "that its key does not have",
        two_holders,
        |h, _| {
            h.lock_calls[0].reported = Some(7);
        },
    ),
    pair(
        "C15",
        "a leader is told another create revision",
        "that its key does not have",
        two_leaders,
        |h, _| {
            h.lock_calls[1].reported = Some(7);
        },
    ),
    pair(
        "C15",
        "a repeated call is told yes after the release",
        "gone before it began",
        |h, t| {
            two_holders(h, t);
            h.lock_calls.push(lock_call(LockRpc::Lock, FIRST, [409, 440], Some(5)));
        },
        |h, _| h.lock_calls[4].invoked = 411,
    ),
    pair("C15", "a client is told yes before its entry", "before its key was there", two_holders, |h, _| {
        h.lock_calls[0].returned = 209;
    }),
    pair("C15", "a key is added before its call", "nobody had asked for", two_holders, |h, _| {
        h.lock_calls[1].invoked = 311;
    }),
];
