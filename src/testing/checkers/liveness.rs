//! C12: after the last fault the cluster serves again, even if a minority of its members stays faulty.
//! Another member takes over if the leader's disk hangs. A member that was removed stops. A client that uses less
//! than its fair share does not wait for greedy ones.

use crate::history::{
    CallOutcome, GroundTruth, History, LateLead, MemberDeparture, RecordedCall, SimTime, Violation,
};

const SECOND: SimTime = 1_000_000_000;
/// Fewer calls than this prove nothing, because each of them may have had too little time.
const CALLS_MIN: usize = 10;
/// A call is checked only if it began this long before clients stopped starting new work.
const CHANCE: SimTime = 2 * SECOND;
/// If a minority is faulty, the other members have to respond to every call within this time.
pub const RESPONSE_MAX: SimTime = 4 * SECOND;
/// Two election timeouts to be sure that the disk hangs, and one and a half to transfer leadership.
const LATE_MAX: SimTime = 7 * SECOND / 2;
/// A removed member has to stop within this time, because it learns of its removal when it next reaches
/// another member.
pub const DEPARTURE_MAX: SimTime = 5 * SECOND;

/// Runs the liveness checks (C12): the cluster responds after the last fault, no client is starved, removed members
/// stop, and a leader with a hung disk steps down.
pub fn check(history: &History, truth: &GroundTruth) -> Vec<Violation> {
    let departures = truth.departures.iter().filter_map(|departure| late_departure(departure, truth));
    let late_leads = truth.late_leads.iter().filter_map(|late| late_leadership_transfer(late, truth));
    let calls = stuck_cluster(history, truth)
        .into_iter()
        .chain(late_response(history, truth))
        .chain(starved_client(history, truth));
    calls.chain(departures).chain(late_leads).collect()
}

/// Reports a violation if, after the recovery time, the healthy members got at least `CALLS_MIN` calls and responded to
/// none.
fn stuck_cluster(history: &History, truth: &GroundTruth) -> Option<Violation> {
    let is_checked =
        |invoked: SimTime| invoked >= truth.settled && invoked + CHANCE + truth.slack < truth.rest;
    let of_core = |call: &&RecordedCall| !truth.faulty_lives.contains(&call.life);
    let calls: Vec<_> =
        history.calls.iter().filter(of_core).filter(|call| is_checked(call.invoked)).collect();
    let is_stuck = calls.len() >= CALLS_MIN && calls.iter().all(|call| call.outcome == CallOutcome::Unknown);
    is_stuck.then(|| {
        let text = format!(
            "of {} calls nobody was answered, long after the last fault at {}",
            calls.len(),
            truth.calm
        );
        Violation::new("C12", text)
    })
}

/// Reports a call that a healthy member did not respond to within `RESPONSE_MAX`, in a run in which a minority stays
/// faulty.
fn late_response(history: &History, truth: &GroundTruth) -> Option<Violation> {
    let is_late = |call: &&RecordedCall| {
        let waited = call.returned.min(truth.ended).saturating_sub(call.invoked);
        let is_checked = call.invoked >= truth.settled && !truth.faulty_lives.contains(&call.life);
        is_checked && waited >= RESPONSE_MAX
    };
    if truth.faulty_lives.is_empty() {
        return None;
    }
    let call = history.calls.iter().find(is_late)?;
    let text = format!(
        "client {} has waited since {} for a member that is well: {:?}",
        call.client, call.invoked, call.request
    );
    Some(Violation::new("C12", text))
}

/// In a run in which all other clients flood the member with writes, reports a call of client 0 that waited longer than
/// `modest_wait_max`.
fn starved_client(history: &History, truth: &GroundTruth) -> Option<Violation> {
    let most = truth.modest_wait_max?;
    let waited = |call: &RecordedCall| call.returned.min(truth.ended).saturating_sub(call.invoked);
    let call = history.calls.iter().find(|call| call.client == 0 && waited(call) > most)?;
    let text =
        format!("the modest client has waited {} from {} on, of at most {most}", waited(call), call.invoked);
    Some(Violation::new("C12", text))
}

/// Reports a removed member that did not stop in time.
fn late_departure(departure: &MemberDeparture, truth: &GroundTruth) -> Option<Violation> {
    let MemberDeparture { removed, ended } = *departure;
    (ended > removed.max(truth.settled) + DEPARTURE_MAX + truth.slack).then(|| {
        let text = format!("a member was removed at {removed} and went on until {ended}");
        Violation::new("C12", text)
    })
}

/// Reports a leader that, after the last fault, waited for its disk too long without transferring leadership.
fn late_leadership_transfer(late: &LateLead, truth: &GroundTruth) -> Option<Violation> {
    let LateLead { from, until } = *late;
    (from >= truth.calm && until > from + LATE_MAX + truth.slack).then(|| {
        let text = format!("a leader has waited for its disk from {from} to {until}, and others could lead");
        Violation::new("C12", text)
    })
}
