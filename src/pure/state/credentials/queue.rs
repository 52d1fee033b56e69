//! One shard's queue of jobs for the credential threads.
//!
//! Comparing a password takes 50 ms of CPU time. A client that tries wrong passwords must not delay the logins of
//! others, so users are served round-robin, and so are the clients that log in as the same user. Jobs are dropped
//! if their clients no longer wait. Logins with equal passwords share one comparison, because clients that
//! reconnect after a restart, or that have a wrong password, request the same one thousands of times.

use std::collections::VecDeque;

use bytes::Bytes;

use super::jobs::{CredentialJob, CredentialResult, TOO_MANY_JOBS};
use crate::api::status::Status;
use etchd_stdx::limits::credentials::{JOBS_AT_ONCE, JOBS_WAITING_MAX};
use etchd_stdx::turns::{Dequeue, RoundRobinQueue};

/// The jobs that are queued or in flight. The owner identifies each job by a token of its choice.
#[derive(Debug, Default)]
pub struct JobQueue {
    /// Jobs of logins whose password was already compared. They take less than 1 ms.
    short: VecDeque<QueuedJob>,
    /// All other jobs, first by the hash of the user's password, which differs even between users with equal
    /// passwords, and then by client.
    long: RoundRobinQueue<Bytes, RoundRobinQueue<u64, VecDeque<QueuedJob>>>,
    /// Jobs that were dispatched and have no result yet.
    in_flight: Vec<QueuedJob>,
    /// The number of jobs in both queues, including abandoned ones.
    waiting: usize,
    /// The number of jobs added since the last sweep for abandoned ones.
    added: usize,
}

#[derive(Clone, Debug)]
struct QueuedJob {
    token: u64,
    job: CredentialJob,
}

impl JobQueue {
    /// Queues a client's job under `token`, a job id that the caller chooses. `is_wanted` says whether a client still
    /// waits for the job with a given id, and is used to purge abandoned jobs.
    ///
    /// # Errors
    /// Returns ResourceExhausted if [`JOBS_WAITING_MAX`] other jobs wait.
    pub fn push(
        &mut self,
        client: u64,
        token: u64,
        job: CredentialJob,
        is_wanted: impl Fn(u64) -> bool,
    ) -> Result<(), Status> {
        self.added += 1;
        // This amortizes the cost of a sweep over the jobs added since the last one.
        if self.added > JOBS_AT_ONCE + self.waiting / 2 {
            self.retain(|requested| is_wanted(requested.token));
            self.added = 0;
        }
        if self.waiting >= JOBS_WAITING_MAX {
            return Err(TOO_MANY_JOBS);
        }
        self.waiting += 1;
        let user = match &job {
            CredentialJob::CheckPassword { hash, .. } => hash.0.clone(),
            // New passwords are set by administrators. All of these jobs share one turn.
            CredentialJob::HashPassword { .. } => Bytes::new(),
            CredentialJob::SignToken { .. } | CredentialJob::DrawToken { .. } => {
                self.short.push_back(QueuedJob { token, job });
                return Ok(());
            }
        };
        self.long.of(user).of(client).push_back(QueuedJob { token, job });
        Ok(())
    }

    /// Returns the next job to run and its id, or `None` if there is none or [`JOBS_AT_ONCE`] jobs are in flight. Short
    /// jobs come first, and jobs whose id `is_wanted` rejects are dropped. The caller must report the result with
    /// [`JobQueue::done`].
    pub fn pop(&mut self, is_wanted: impl Fn(u64) -> bool) -> Option<(u64, CredentialJob)> {
        while self.in_flight.len() < JOBS_AT_ONCE {
            let next = self.short.pop().or_else(|| self.long.pop())?;
            self.waiting -= 1;
            if is_wanted(next.token) {
                self.in_flight.push(next.clone());
                return Some((next.token, next.job));
            }
        }
        None
    }

    /// Handles the result of the job with the id `token`. Queued logins with the same user and password reuse its
    /// password comparison.
    pub fn done(&mut self, token: u64, result: &CredentialResult) {
        let Some(place) = self.in_flight.iter().position(|requested| requested.token == token) else {
            return;
        };
        let ended = self.in_flight.swap_remove(place);
        let (CredentialJob::CheckPassword { password, hash }, CredentialResult::Checked { fits, .. }) =
            (ended.job, result)
        else {
            return;
        };
        let short = &mut self.short;
        let Some(of_user) = self.long.get_mut(&hash.0) else { return };
        of_user.retain(&mut |requested| {
            let is_equal = matches!(&requested.job, CredentialJob::CheckPassword { password: other, .. } if *other == password);
            if is_equal {
                let job = CredentialJob::DrawToken { fits: *fits };
                short.push_back(QueuedJob { token: requested.token, job });
            }
            !is_equal
        });
    }

    fn retain(&mut self, is_kept: impl Fn(&QueuedJob) -> bool) {
        let mut kept = 0;
        let mut count = |requested: &QueuedJob| {
            let is_kept = is_kept(requested);
            kept += usize::from(is_kept);
            is_kept
        };
        Dequeue::retain(&mut self.short, &mut count);
        self.long.retain(&mut count);
        self.waiting = kept;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::api::requests::Secret;
    use crate::auth::PasswordHash;

    fn check(user: &'static str, password: &str) -> CredentialJob {
        let hash = PasswordHash(Bytes::from_static(user.as_bytes()));
        CredentialJob::CheckPassword { password: Secret(password.to_owned()), hash }
    }

    fn checked(fits: bool) -> CredentialResult {
        CredentialResult::Checked { fits, token: Secret::default() }
    }

    /// Runs all jobs in turn, with every password wrong. Returns the tokens in that order.
    fn carry_out(queue: &mut JobQueue, gone: &BTreeSet<u64>) -> Vec<u64> {
        let mut order = Vec::new();
        while let Some((token, _)) = queue.pop(|token| !gone.contains(&token)) {
            queue.done(token, &checked(false));
            order.push(token);
        }
        order
    }

    #[test]
    fn a_login_does_not_wait_for_those_that_were_given_up() {
        let mut queue = JobQueue::default();
        for token in 0..300 {
            queue
                .push(token, token, check("root", &format!("wrong {token}")), |_| true)
                .expect("there is room");
        }
        let gone = (0..300).collect();
        queue.push(300, 300, check("root", "right"), |token| token >= 300).expect("there is room");
        assert_eq!(carry_out(&mut queue, &gone), [300]);
        assert_eq!((queue.waiting, queue.in_flight.len()), (0, 0));
    }

    #[test]
    fn clients_and_users_take_turns() {
        let mut queue = JobQueue::default();
        for token in 0..100 {
            queue.push(1, token, check("anna", &format!("wrong {token}")), |_| true).expect("there is room");
        }
        queue.push(2, 100, check("anna", "right"), |_| true).expect("there is room");
        queue.push(1, 101, check("berta", "right"), |_| true).expect("there is room");
        let order = carry_out(&mut queue, &BTreeSet::new());
        assert_eq!(order[..5], [0, 101, 100, 1, 2]);
        assert_eq!(order.len(), 102);
    }

    #[test]
    fn equal_passwords_are_compared_once() {
        let mut queue = JobQueue::default();
        for token in 0..1_000 {
            let password = if token % 2 == 0 { "right" } else { "wrong" };
            queue.push(token, token, check("anna", password), |_| true).expect("there is room");
        }
        queue.push(0, 1_000, check("berta", "right"), |_| true).expect("there is room");
        let (mut comparisons, mut responses) = (Vec::new(), BTreeSet::new());
        while let Some((token, job)) = queue.pop(|_| true) {
            let fits = match job {
                CredentialJob::DrawToken { fits } => fits,
                _ => {
                    comparisons.push(token);
                    token % 2 == 0
                }
            };
            assert_eq!(fits, token % 2 == 0, "{token}");
            queue.done(token, &checked(fits));
            assert!(responses.insert(token), "{token} is answered twice");
        }
        assert_eq!(comparisons, [0, 1_000, 1]);
        assert_eq!(responses.len(), 1_001);
    }

    #[test]
    fn only_as_many_are_in_flight_as_threads_may_need_and_the_rest_has_a_bound() {
        let mut queue = JobQueue::default();
        for token in 0..JOBS_WAITING_MAX as u64 {
            queue.push(token, token, check("anna", &token.to_string()), |_| true).expect("there is room");
        }
        let push = |queue: &mut JobQueue, first_wanted| {
            queue.push(0, 77_777, check("anna", "late"), |token| token >= first_wanted)
        };
        assert_eq!(push(&mut queue, 0), Err(TOO_MANY_JOBS));
        let given: Vec<u64> = std::iter::from_fn(|| queue.pop(|_| true)).map(|(token, _)| token).collect();
        assert_eq!(given, (0..JOBS_AT_ONCE as u64).collect::<Vec<_>>());
        queue.done(2, &checked(false));
        assert_eq!(queue.pop(|_| true).map(|(token, _)| token), Some(JOBS_AT_ONCE as u64));
        // Abandoned jobs free their slots, but not on every push.
        for _ in 0..JOBS_WAITING_MAX {
            if push(&mut queue, 9_000).is_ok() && queue.waiting < 2_000 {
                return;
            }
        }
        panic!("{} still wait", queue.waiting);
    }
}
