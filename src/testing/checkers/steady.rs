//! The guarantees of a steady run: one with run-wide conditions and no other faults.
//!
//! - C24: a contender's key is deleted when all its calls were abandoned. The world checks that every call ends.
//! - C25: a member that serves its puts also serves its linearizable reads, keepalives and locks.
//! - C26: no member loses its leader. C7 then checks that each lease expires on time.

use std::collections::BTreeMap;

use super::locks::LockQueues;
use super::replay::may_be_stale;
use crate::history::{
    CallOutcome, GroundTruth, History, LockRpc, RecordedRequest, SimTime, SteadyPeriod, Violation,
};

const SECOND: SimTime = 1_000_000_000;
/// The time in which a low-latency cluster has to act on a call, or on its cancellation.
const PROMPT: SimTime = 2 * SECOND;
/// Fewer calls than this prove nothing.
const CALLS_MIN: usize = 5;
/// Calls are served steadily if at least this percentage of them get a response.
const STEADY_PERCENT: usize = 90;

/// Runs C24 to C26 on a run whose only faults are run-wide conditions, such as latency. Other runs pass.
pub fn check(history: &History, truth: &GroundTruth) -> Vec<Violation> {
    let Some(steady) = &truth.steady else { return Vec::new() };
    let lines = LockQueues::new(history, truth);
    // Behind a firewall or proxy, etcd also loses proposals and fails to forward keepalives.
    let is_open = |_: &String| !steady.has_barrier;
    let found = [
        ("C24", abandoned_key(history, truth, steady, &lines).filter(is_open)),
        ("C25", unserved_calls(history, steady)),
        ("C25", unreported_holder(history, truth, steady, &lines).filter(is_open)),
        ("C26", lost_leader(truth, steady)),
    ];
    found.into_iter().filter_map(|(checker, text)| Some(Violation::new(checker, text?))).collect()
}

/// The number of calls that got a response, and the number of all calls.
#[derive(Clone, Copy, Default)]
struct ResponseRatio(usize, usize);

impl ResponseRatio {
    /// Counts one call.
    fn add(&mut self, has_response: bool) {
        *self = ResponseRatio(self.0 + usize::from(has_response), self.1 + 1);
    }

    /// Whether at least `STEADY_PERCENT` of the calls got a response. `None` if there are too few calls to tell.
    fn is_steady(self) -> Option<bool> {
        (self.1 >= CALLS_MIN).then_some(self.0 * 100 >= self.1 * STEADY_PERCENT)
    }
}

/// Reports a member process that responds to at least `STEADY_PERCENT` of its puts, but not of its linearizable reads
/// or its keepalives.
fn unserved_calls(history: &History, steady: &SteadyPeriod) -> Option<String> {
    // The puts, the linearizable reads and the keepalives of each life of a member.
    let mut lives: BTreeMap<usize, [ResponseRatio; 3]> = BTreeMap::new();
    for call in history.calls.iter().filter(|call| steady.contains(call.invoked)) {
        let kind = match &call.request {
            RecordedRequest::Put(_) => 0,
            read @ RecordedRequest::Range(_) if !may_be_stale(read) => 1,
            _ => continue,
        };
        lives.entry(call.life).or_default()[kind].add(call.outcome != CallOutcome::Unknown);
    }
    for renewal in
        history.renewals.iter().filter(|renewal| steady.contains(renewal.sent) && !steady.has_barrier)
    {
        lives.entry(renewal.life).or_default()[2].add(renewal.ttl.is_some());
    }
    lives.into_iter().filter(|(_, [puts, ..])| puts.is_steady() == Some(true)).find_map(|(life, shares)| {
        let kinds = [("linearizable reads", shares[1]), ("keepalives", shares[2])];
        let (kind, ResponseRatio(responded, all)) =
            kinds.into_iter().find(|(_, share)| share.is_steady() == Some(false))?;
        Some(format!("life {life} answers its puts, but only {responded} of {all} {kind}"))
    })
}

/// Reports a Lock or Campaign call that did not succeed although its key had been the first in line for `PROMPT`.
fn unreported_holder(
    history: &History,
    truth: &GroundTruth,
    steady: &SteadyPeriod,
    lines: &LockQueues<'_>,
) -> Option<String> {
    let calls =
        history.lock_calls.iter().filter(|call| call.rpc != LockRpc::Release && call.reported.is_none());
    calls.filter(|call| steady.contains(call.invoked)).find_map(|call| {
        let ended = call.returned.min(truth.ended);
        let since = ended.checked_sub(PROMPT + truth.slack).filter(|since| *since >= call.invoked)?;
        let (created, is_first) = lines.creation_and_is_first(&call.key, since)?;
        (is_first && lines.creation_and_is_first(&call.key, ended) == Some((created, true)))
            .then(|| format!("{call:?} was not told yes, although its key has been the first since {since}"))
    })
}

/// Reports a lock key that still waits in its queue `PROMPT` after its last call has ended. The first key in the queue
/// may stay, because a successful response may have been in flight.
fn abandoned_key(
    history: &History,
    truth: &GroundTruth,
    steady: &SteadyPeriod,
    lines: &LockQueues<'_>,
) -> Option<String> {
    let calls = || history.lock_calls.iter().filter(|call| call.rpc != LockRpc::Release);
    calls().filter(|call| steady.contains(call.invoked) && call.returned < truth.ended).find_map(|call| {
        let due = call.returned + PROMPT + truth.slack;
        let is_wanted = calls()
            .any(|other| other.key == call.key && other.invoked <= due && other.returned > call.returned);
        let (created, is_first) = lines.creation_and_is_first(&call.key, due)?;
        if is_wanted {
            return None;
        }
        (!is_first && steady.contains(created)).then(|| {
            format!(
                "{:?} is in line at {due}, although its last call has ended at {}",
                call.key, call.returned
            )
        })
    })
}

/// Reports the first time that a member lost its leader after the steady period began.
fn lost_leader(truth: &GroundTruth, steady: &SteadyPeriod) -> Option<String> {
    let mut losses = truth.lost_leaders.iter().filter(|(at, _)| *at >= steady.from && *at < truth.ended);
    let (at, machine) = losses.next()?;
    Some(format!(
        "member {machine} has lost its leader at {at} without a cause, and {} more losses follow",
        losses.count()
    ))
}
