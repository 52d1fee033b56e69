//! C16: members that form a majority and reach each other accept writes within ten election timeouts, however long
//! the others have been silent. A lease that is renewed at such a member does not expire. A slow member applies
//! backpressure to the leader, and loses no message.

use super::leases::{is_revoked, shortest_life};
use super::liveness::RESPONSE_MAX;
use crate::history::{
    CallOutcome, GroundTruth, History, MajorityPeriod, RecordedCall, RecordedRenewal, RecordedRequest,
    SimTime, Violation,
};

const SECOND: SimTime = 1_000_000_000;
/// Ten election timeouts.
const RECOVERY_MAX: SimTime = 10 * SECOND;
/// A keepalive is in time if it was sent this long before the end of its lease.
const RENEWAL_MAX: SimTime = SECOND;

/// Checks that a healthy majority served puts and kept renewed leases alive, and that no member dropped messages from a
/// full stream.
pub fn check(history: &History, truth: &GroundTruth) -> Vec<Violation> {
    let broken = truth.majorities.iter().flat_map(|majority| {
        [unserved_put(history, truth, majority), wrongly_expired_lease(history, truth, majority)]
    });
    let dropped = (truth.dropped_messages > 0).then(|| {
        format!("a member has dropped {} messages because a stream was full", truth.dropped_messages)
    });
    broken.chain([dropped]).flatten().map(|text| Violation::new("C16", text)).collect()
}

/// Reports a put to a healthy member that got no response, although the majority had had time to recover.
fn unserved_put(history: &History, truth: &GroundTruth, majority: &MajorityPeriod) -> Option<String> {
    let is_checked = |call: &&RecordedCall| {
        let is_in_time =
            call.invoked >= majority.from + RECOVERY_MAX && call.invoked + RESPONSE_MAX <= majority.until;
        is_in_time
            && matches!(call.request, RecordedRequest::Put(_))
            && !truth.silent_lives.contains(&call.life)
    };
    let call = history.calls.iter().filter(is_checked).find(|call| call.outcome == CallOutcome::Unknown)?;
    Some(format!(
        "a put at {} was not taken, although a majority was healthy since {}",
        call.invoked, majority.from
    ))
}

/// Reports a lease that expired in this period, although a healthy member got a keepalive in time.
fn wrongly_expired_lease(
    history: &History,
    truth: &GroundTruth,
    majority: &MajorityPeriod,
) -> Option<String> {
    // If only the others have fallen silent, a new leader resets each lease to its full TTL.
    let from = majority.from + if majority.was_parted { RECOVERY_MAX } else { 0 };
    truth.leases.iter().find_map(|life| {
        let gone =
            life.gone.filter(|gone| *gone <= majority.until && !is_revoked(history, life.id, *gone))?;
        let is_in_time = |renewal: &&RecordedRenewal| {
            let has_waited = renewal.ttl.is_some() || renewal.returned >= renewal.sent + RENEWAL_MAX;
            let is_heard = has_waited && !truth.silent_lives.contains(&renewal.life);
            is_heard && renewal.sent >= from.max(life.from) && renewal.sent + RENEWAL_MAX <= gone
        };
        let sent = history.renewals.iter().filter(|renewal| renewal.lease == life.id).rfind(is_in_time)?.sent;
        (gone < sent + shortest_life(life.ttl, truth)).then(|| {
            format!(
                "lease {} of {} s ended at {gone}, although a healthy member got a keepalive of {sent}",
                life.id, life.ttl
            )
        })
    })
}
