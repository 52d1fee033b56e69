//! The checkers. Each verifies one guarantee to clients, in one pass over the records of a run.
//!
//! Owns: nothing. Takes: the history of the clients, and the log of revisions that the members published.
//! Gives: violations.
//! Always true: a checker reads only plain data, so that tests can give it fixed legal and illegal histories.
//! Not here: how the data is generated (`world`).

pub mod durable;
pub mod histories;
pub mod leases;
pub mod liveness;
pub mod locks;
pub mod log;
pub mod majority;
pub mod permissions;
pub mod queues;
pub mod replay;
pub mod states;
pub mod steady;
pub mod traces;
pub mod watches;

use super::history::{GroundTruth, History, Violation};

/// Runs all checkers that apply to a finished run.
pub fn all(history: &History, truth: &GroundTruth) -> Vec<Violation> {
    let (replay, mut violations) = replay::replay(history, truth);
    violations.extend(replay::check_serializable_reads(history, truth, &replay.model));
    violations.extend(watches::check(history, truth, &replay.model));
    violations.extend(leases::check(history, truth, &replay.model));
    violations.extend(locks::check(history, truth));
    violations.extend(durable::check_writes_against_log(history, truth));
    violations.extend(durable::check_monotonic_revisions(history, truth));
    violations.extend(liveness::check(history, truth));
    violations.extend(majority::check(history, truth));
    violations.extend(steady::check(history, truth));
    violations.extend(permissions::check(history, truth));
    violations.extend(queues::check(&truth.queues));
    violations.extend(log::check(&truth.statuses));
    violations.extend(log::check_sent_states(&truth.sent_states));
    violations.extend(log::check_checkpoints(&truth.checkpoints));
    violations.extend(states::check(&truth.states));
    violations.extend(states::check_hashes(&truth.hashes));
    violations
}
