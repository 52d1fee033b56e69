//! Pairs for checker C7.

use super::*;
use crate::history::TtlQuery;
use etchd_state::api::requests::LeaseRevokeRequest;

/// Edits the history so that a client revokes lease 9 after 1.2 s.
fn add_revoke(history: &mut History, truth: &mut GroundTruth) {
    let revoke = RecordedRequest::Revoke(LeaseRevokeRequest { id: 9 });
    history.calls.push(call(SECOND / 5 * 6, 2 * SECOND, revoke, 4, ResponseBody::Revoke));
    truth.leases[0].gone = Some(SECOND / 10 * 13);
}

/// A keepalive of lease 9 that takes 5 ns. `ttl` is the response's TTL in seconds, or `None` for no response.
fn renewal(sent: u64, ttl: Option<i64>) -> RecordedRenewal {
    RecordedRenewal { lease: 9, life: 0, sent, returned: sent + 5, ttl }
}

/// A LeaseTimeToLive call for lease 9 that takes 5 ns, and reports whether the lease `exists`.
fn ttl_query(sent: u64, exists: bool) -> TtlQuery {
    TtlQuery { lease: 9, sent, returned: sent + 5, exists }
}

pub(super) const PAIRS: &[HistoryPair] = &[
    pair(
        "C7",
        "a lease is reported as alive after its end",
        "exists: true } contradicts",
        |h, _| h.ttl_queries.push(ttl_query(SECOND, true)),
        |h, _| h.ttl_queries[0] = ttl_query(9 * SECOND, true),
    ),
    pair(
        "C7",
        "a lease is reported as expired while it lives",
        "exists: false } contradicts",
        |h, _| h.ttl_queries.push(ttl_query(9 * SECOND, false)),
        |h, _| h.ttl_queries[0] = ttl_query(SECOND, false),
    ),
    pair(
        "C7",
        "a lease ends before its renewed time",
        "got 2 s at 1000000000 and ended at 2999999999",
        |_, t| t.leases[0].gone = Some(3 * SECOND),
        |_, t| t.leases[0].gone = Some(3 * SECOND - 1),
    ),
    pair(
        "C7",
        "a lease ends before its granted time",
        "got 2 s at 67",
        |h, t| {
            h.renewals.clear();
            t.leases[0].gone = Some(2 * SECOND + 67);
        },
        |_, t| t.leases[0].gone = Some(2 * SECOND + 66),
    ),
    pair(
        "C7",
        "a lease ends although a second keepalive was answered",
        "got 2 s at 2000000000",
        |h, _| h.renewals.push(renewal(2 * SECOND, None)),
        |h, _| h.renewals[1].ttl = Some(2),
    ),
    pair(
        "C7",
        "a lease ends early, and another one was revoked",
        "got 2 s at 1000000000",
        add_revoke,
        |h, _| last(h).request = RecordedRequest::Revoke(LeaseRevokeRequest { id: 8 }),
    ),
    pair(
        "C7",
        "a lease ends before its revoke was asked for",
        "got 2 s at 1000000000",
        add_revoke,
        |h, _| last(h).invoked = SECOND / 10 * 14,
    ),
    pair(
        "C7",
        "a lease never ends",
        "is there until 10000000000",
        |_, t| (t.leases[0].gone, t.ended) = (None, 4 * SECOND),
        |_, t| t.ended = 10 * SECOND,
    ),
    pair(
        "C7",
        "a lease ends late",
        "is there until 4600000000",
        |_, t| t.leases[0].gone = Some(4 * SECOND + SECOND / 2),
        |_, t| t.leases[0].gone = Some(4 * SECOND + SECOND / 10 * 6),
    ),
    pair(
        "C7",
        "a lease ends late without a restart",
        "is there until 5900000000",
        |_, t| {
            t.lives = vec![
                LeadershipPeriod { ready: 1, ended: 2 * SECOND },
                LeadershipPeriod { ready: SECOND / 2 * 5, ended: u64::MAX },
            ];
            t.leases[0].gone = Some(SECOND / 10 * 59);
        },
        |_, t| t.lives = vec![LeadershipPeriod { ready: 1, ended: u64::MAX }],
    ),
    pair(
        "C7",
        "a lease has its whole time again with another leader, although it was noted what was left",
        "is there until 6500000000",
        |_, t| {
            t.lives = vec![
                LeadershipPeriod { ready: 1, ended: 2 * SECOND },
                LeadershipPeriod { ready: SECOND / 2 * 5, ended: u64::MAX },
            ];
            (t.lease_times, t.leases[0].gone) =
                (vec![(SECOND, 9, 1), (2 * SECOND, 9, 0)], Some(SECOND / 2 * 13));
        },
        |_, t| t.lease_times.truncate(1),
    ),
    pair(
        "C7",
        "a lease ends before its time by a clock that is right",
        "got 2 s at 1000000000 and ended at 2800000000",
        |_, t| (t.clock_error, t.leases[0].gone) = (SECOND / 10, Some(SECOND / 10 * 28)),
        |_, t| t.clock_error = 0,
    ),
    pair(
        "C7",
        "a lease ends late with room on the disk",
        "is there until 6000000000",
        |_, t| (t.disturbed_until, t.leases[0].gone) = (5 * SECOND, Some(6 * SECOND)),
        |_, t| t.disturbed_until = 0,
    ),
    pair(
        "C7",
        "a lease ends late without a stall",
        "is there until 6000000000",
        |_, t| (t.stalled, t.leases[0].gone) = (2 * SECOND, Some(6 * SECOND)),
        |_, t| t.stalled = 0,
    ),
    pair(
        "C7",
        "a lease gets more than one TTL for the time in which the disk stood still",
        "is there until 6600000000",
        |_, t| (t.unheard, t.leases[0].gone) = (5 * SECOND, Some(6 * SECOND)),
        |_, t| t.leases[0].gone = Some(SECOND / 10 * 66),
    ),
    pair(
        "C7",
        "a lease ends late, and the partition began after its last keepalive had failed",
        "is there until 7000000000",
        |h, t| {
            h.renewals.push(renewal(2 * SECOND, None));
            t.majorities = vec![
                MajorityPeriod { from: 0, until: 2 * SECOND, was_parted: false },
                MajorityPeriod { from: 5 * SECOND, until: 6 * SECOND, was_parted: true },
            ];
            t.leases[0].gone = Some(7 * SECOND);
        },
        |_, t| t.majorities[0].until = 3 * SECOND,
    ),
    pair(
        "C7",
        "a keepalive after the end",
        "and was renewed at 5000000000",
        |h, _| h.renewals.push(renewal(5 * SECOND, Some(0))),
        |h, _| h.renewals[1].ttl = Some(2),
    ),
    pair(
        "C7",
        "a keepalive of no lease",
        "the keepalive of lease 8",
        |h, _| h.renewals.push(RecordedRenewal { lease: 8, ..renewal(2 * SECOND, Some(0)) }),
        |h, _| h.renewals[1].ttl = Some(2),
    ),
    pair(
        "C7",
        "a keepalive that fails in vain",
        "the keepalive of lease 9 at 2000000000 got Some(0)",
        |h, _| h.renewals.push(renewal(5 * SECOND, Some(0))),
        |h, _| (h.renewals[1].sent, h.renewals[1].returned) = (2 * SECOND, 2 * SECOND + 5),
    ),
    pair(
        "C7",
        "a lease leaves a key behind",
        "and left b\"zz\" behind",
        |h, t| {
            unwatched(h, t);
            let RecordedRequest::Put(put) = &mut last(h).request else { unreachable!("a put") };
            put.lease = 9;
            t.revisions[3].changes[0].kv.lease = 9;
            publish(h, t, vec![delete_change("zz", 6)]);
            let end = 3 * SECOND + SECOND / 2;
            (t.revisions[4].at, t.seen.last_mut().expect("seen").at) = (end, end);
        },
        |h, t| {
            t.revisions.pop();
            t.seen.pop();
            h.watches[0].responses[4].revision = 5;
        },
    ),
];
