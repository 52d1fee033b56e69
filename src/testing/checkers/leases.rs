//! C7: a lease never expires early, expires soon after it is due, and can't be renewed after its end.
//! LeaseTimeToLive reports it from its grant to its end, and never afterwards.

use crate::history::{
    CallOutcome, GroundTruth, History, LeaseLife, RecordedRenewal, RecordedRequest, ResponseBody, SimTime,
    Violation,
};
use crate::model::KvModel;
use etchd_stdx::types::LeaseId;

const SECOND: SimTime = 1_000_000_000;
/// How late an expiry may be, in addition to the promised second. It covers the latency of the log, the network
/// and the event loop.
const SLACK: SimTime = 500_000_000;
/// The time that a restart adds to the TTL of a lease.
const ELECTION: SimTime = SECOND;
/// A keepalive can wait this long for a credit if writes hold all of them until they time out. The member then
/// processes it before it notices that its client has gone.
const REQUEST_TIMEOUT: SimTime = 7 * SECOND;

/// Checks all leases of a run.
pub fn check(history: &History, truth: &GroundTruth, model: &KvModel) -> Vec<Violation> {
    let mut violations = Vec::new();
    for life in &truth.leases {
        if truth.leases.iter().filter(|other| other.id == life.id).count() > 1 {
            // A keepalive names only the id, so it is unknown which of the leases with this id it renewed.
            continue;
        }
        violations.extend(early_expiry(history, truth, life));
        violations.extend(late_expiry(history, truth, life));
        violations.extend(renewal_after_end(history, life));
        violations.extend(wrong_ttl_response(history, life));
        violations.extend(key_outliving_lease(truth, model, life));
    }
    violations.extend(wrong_keepalive_responses(history, truth));
    violations
}

/// Converts a TTL in seconds to nanoseconds. A negative one becomes 0.
fn nanos(ttl: i64) -> SimTime {
    u64::try_from(ttl).unwrap_or(0) * SECOND
}

/// The longest that a TTL of `seconds` may really last, in nanoseconds, when a member measures it with a slow clock.
fn longest_true_time(seconds: i64, truth: &GroundTruth) -> SimTime {
    // A member adds 500 ppm to each TTL, because its clock may be wrong by that much.
    nanos(seconds) + nanos(seconds) / 2_000 + clock_error_allowance(nanos(seconds), truth)
}

/// The tolerance to apply to a duration `time`, in runs whose clocks drift more than leases allow for. 0 in other runs.
fn clock_error_allowance(time: SimTime, truth: &GroundTruth) -> SimTime {
    // The relative error of a slow clock is slightly larger when measured in true time.
    time / 100 * (truth.clock_error / (SECOND / 100)) * 9 / 8
}

/// The time that the lease had left according to the log, when a new leader took over at the time `ready`. If the log
/// has no TTL checkpoint for it, this is `ttl`, its full TTL in nanoseconds.
fn remaining_at_election(life: &LeaseLife, ready: SimTime, ttl: SimTime, truth: &GroundTruth) -> SimTime {
    let noted = truth.lease_times.iter().rev().find(|(at, id, _)| *id == life.id && *at <= ready);
    noted
        .filter(|(_, _, left)| *left > 0)
        .map_or(ttl, |(_, _, left)| longest_true_time(*left, truth).min(ttl))
}

/// True if a client had sent a request to revoke the lease by the time `by`, and it was not rejected.
pub(super) fn is_revoked(history: &History, lease: LeaseId, by: SimTime) -> bool {
    history.calls.iter().any(|call| {
        let revokes = matches!(&call.request, RecordedRequest::Revoke(revoke) if revoke.id == lease);
        revokes && call.invoked <= by && !matches!(call.outcome, CallOutcome::Rejected(_))
    })
}

/// The shortest time in nanoseconds that a lease of `ttl` seconds must live after a renewal, allowing for clock drift.
pub(super) fn shortest_life(ttl: i64, truth: &GroundTruth) -> SimTime {
    nanos(ttl) - clock_error_allowance(nanos(ttl), truth)
}

/// Reports a lease that was not revoked, and ended before the TTL of an acknowledged grant or keepalive was over.
fn early_expiry(history: &History, truth: &GroundTruth, life: &LeaseLife) -> Option<Violation> {
    let gone = life.gone.filter(|gone| !is_revoked(history, life.id, *gone))?;
    let grants = history.calls.iter().filter_map(|call| match &call.outcome {
        // A later grant of the same id created a different lease.
        CallOutcome::Responded { response: ResponseBody::Grant { id, ttl }, .. } if *id == life.id => {
            (call.invoked <= life.from).then_some((call.invoked, *ttl))
        }
        _ => None,
    });
    let renewals = history.renewals.iter().filter(|renewal| renewal.lease == life.id && renewal.sent <= gone);
    let renewals = renewals.filter_map(|renewal| Some((renewal.sent, renewal.ttl.filter(|ttl| *ttl > 0)?)));
    // Each response is a promise, whatever TTL the members have stored.
    let is_broken = |(sent, ttl): &(SimTime, i64)| gone < sent + shortest_life(life.ttl.max(*ttl), truth);
    grants.chain(renewals).filter(is_broken).max().map(|(sent, ttl)| {
        let text = format!("lease {} got {ttl} s at {sent} and ended at {gone}", life.id);
        Violation::new("C7", text)
    })
}

/// The end of the last partition within the majority that overlaps a keepalive, or 0. A forwarded keepalive can
/// reach the leader that late, even if its client has timed out.
fn partition_end(truth: &GroundTruth, renewal: &RecordedRenewal) -> SimTime {
    let partitions = truth.majorities.windows(2).map(|pair| (pair[0].until, pair[1].from));
    let overlapping = partitions.filter(|(from, until)| *from <= renewal.returned && renewal.sent < *until);
    overlapping.map(|(_, until)| until).max().unwrap_or(0)
}

/// Reports a lease that outlived its last possible renewal by more than its TTL and the allowances for elections,
/// stalls and clock errors. A lease that was due while no member could expire it passes.
fn late_expiry(history: &History, truth: &GroundTruth, life: &LeaseLife) -> Option<Violation> {
    let end = life.gone.unwrap_or(truth.ended);
    let ttl = longest_true_time(life.ttl, truth);
    let renewals =
        history.renewals.iter().filter(|r| r.lease == life.id && r.ttl != Some(0) && r.sent <= end);
    let latest_effect = |renewal: &RecordedRenewal| match renewal.ttl {
        None if truth.lacks_credits && renewal.sent < truth.disturbed_until => {
            renewal.returned.max(renewal.sent + REQUEST_TIMEOUT)
        }
        None => renewal.returned.max(partition_end(truth, renewal)),
        Some(_) => renewal.returned,
    };
    let renewed = renewals.map(latest_effect).max().unwrap_or(0).min(truth.ended);
    let lives = truth.lives.iter().filter(|l| l.ready >= life.from && l.ready <= end);
    let restarted = lives
        .map(|l| l.ready + remaining_at_election(life, l.ready, ttl, truth) + ELECTION)
        .max()
        .unwrap_or(0);
    let due = (renewed.max(life.from) + ttl).max(restarted).max(truth.disturbed_until);
    // Without a leader the lease can't expire, and the next leader restarts its timer.
    let was_down =
        !truth.lives.iter().any(|l| l.ready <= due && due + SECOND + SLACK + truth.slack < l.ended);
    // Revocations are proposed a few at a time, so each lease of the run adds a millisecond.
    let many = truth.leases.len() as SimTime * SECOND / 1_000;
    let unheard = truth.stalled + truth.unheard.min(ttl) + truth.slack;
    let latest = due + SECOND + many + SLACK + unheard + clock_error_allowance(3 * SECOND, truth);
    (end > latest && !was_down).then(|| {
        let text = format!("lease {} was due at {due} and is there until {end}", life.id);
        Violation::new("C7", text)
    })
}

/// Reports a keepalive that succeeded although it was sent after the lease's end.
fn renewal_after_end(history: &History, life: &LeaseLife) -> Option<Violation> {
    let gone = life.gone?;
    let renewal = history.renewals.iter().find(|renewal| {
        renewal.lease == life.id && renewal.sent > gone && renewal.ttl.is_some_and(|ttl| ttl > 0)
    })?;
    let text = format!("lease {} ended at {gone} and was renewed at {}", life.id, renewal.sent);
    Some(Violation::new("C7", text))
}

/// Reports a LeaseTimeToLive response that contradicts the lease's lifetime.
fn wrong_ttl_response(history: &History, life: &LeaseLife) -> Option<Violation> {
    let query = history.ttl_queries.iter().filter(|query| query.lease == life.id).find(|query| {
        if query.exists {
            life.gone.is_some_and(|gone| gone <= query.sent)
        } else {
            life.from <= query.sent && life.gone.is_none_or(|gone| gone > query.returned)
        }
    })?;
    Some(Violation::new("C7", format!("{query:?} contradicts {life:?}")))
}

/// Reports a key that is still attached to a lease after the lease has ended.
fn key_outliving_lease(truth: &GroundTruth, model: &KvModel, life: &LeaseLife) -> Option<Violation> {
    let gone = life.gone?;
    let keys = model.attached(life.id, truth.revision_at(gone));
    let key = keys.first()?;
    Some(Violation::new("C7", format!("lease {} ended at {gone} and left {key:?} behind", life.id)))
}

/// Reports keepalives that succeed for leases that never existed, and keepalives that fail for existing ones.
fn wrong_keepalive_responses(history: &History, truth: &GroundTruth) -> Vec<Violation> {
    let mut violations = Vec::new();
    for renewal in &history.renewals {
        let alive = truth.leases.iter().any(|life| {
            life.id == renewal.lease
                && life.from < renewal.sent
                && life.gone.is_none_or(|gone| gone > renewal.returned)
        });
        let known = truth.leases.iter().any(|life| life.id == renewal.lease && life.from <= renewal.returned);
        let wrong = match renewal.ttl {
            Some(0) => alive,
            Some(_) => !known,
            None => false,
        };
        if wrong {
            let text =
                format!("the keepalive of lease {} at {} got {:?}", renewal.lease, renewal.sent, renewal.ttl);
            violations.push(Violation::new("C7", text));
        }
    }
    violations
}
