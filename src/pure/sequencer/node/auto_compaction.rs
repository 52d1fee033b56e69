//! Automatic compactions (`--auto-compaction-*`), at the same times and to the same revisions as in etcd.

use std::collections::VecDeque;
use std::time::Duration;

use super::core::SharedNodeState;
use super::reports::NodeReport;
use super::requests::RequestWaiter;
use super::settings::AutoCompaction;
use etchd_state::api::requests::{CompactionRequest, LogOperation};
use etchd_state::apply::{ApplyError, ApplyOutcome};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;

const HOUR: Duration = Duration::from_secs(3_600);
/// The current revision is sampled this many times per retention period, or per hour if that is shorter.
const NOTES_PER_INTERVAL: u32 = 10;
/// The interval at which the number of revisions is checked.
const REVISIONS_INTERVAL: Duration = Duration::from_secs(300);
/// The shortest interval, even if the retention is shorter. Otherwise the member would do nothing else.
const INTERVAL_MIN: Duration = Duration::from_millis(1);

/// Decides when to compact next, and to which revision.
#[derive(Debug)]
pub(super) struct AutoCompactor {
    kept: AutoCompaction,
    next: Monotonic,
    /// The time of the last successful compaction, or of the member's start.
    succeeded_at: Monotonic,
    /// No further compaction is proposed before this time, because the last one is in flight.
    awaited_until: Monotonic,
    /// The revision of the last successful compaction.
    compacted: Revision,
    /// The revisions sampled within the retention period, oldest first.
    noted: VecDeque<Revision>,
}

impl AutoCompactor {
    /// A compactor that does nothing, used until the member has replayed its log.
    pub(super) fn off() -> AutoCompactor {
        AutoCompactor::new(AutoCompaction::Off, 0, Monotonic(0))
    }

    /// Starts with `revision` as the only sample, because the times of older revisions are not known. `kept` says
    /// how much history to retain.
    fn new(kept: AutoCompaction, revision: Revision, now: Monotonic) -> AutoCompactor {
        let mut compactor = AutoCompactor {
            kept,
            next: now,
            succeeded_at: now,
            awaited_until: now,
            compacted: 0,
            noted: VecDeque::new(),
        };
        compactor.sample_revision(revision);
        compactor.next = now + compactor.interval();
        compactor
    }

    /// Restarts the retention period from now, so all existing history counts as new. Called once the member has
    /// replayed its log, and when the setting changes.
    pub(super) fn begin(&mut self, core: &SharedNodeState) {
        *self = AutoCompactor::new(
            core.config.settings.auto_compaction,
            core.applier.store().revision(),
            core.now,
        );
    }

    /// The time between two checks for a due compaction.
    fn interval(&self) -> Duration {
        match self.kept {
            AutoCompaction::Off | AutoCompaction::Revisions(_) => REVISIONS_INTERVAL,
            AutoCompaction::Periodic(retention) => {
                (retention.min(HOUR) / NOTES_PER_INTERVAL).max(INTERVAL_MIN)
            }
        }
    }

    /// In periodic mode, records the current revision and drops the sample that has left the retention period.
    fn sample_revision(&mut self, revision: Revision) {
        let AutoCompaction::Periodic(retention) = self.kept else { return };
        let notes_max = retention.as_nanos() / self.interval().as_nanos() + 1;
        self.noted.push_back(revision);
        if self.noted.len() as u128 > notes_max {
            self.noted.pop_front();
        }
    }

    /// If a check is due, samples the current `revision`, schedules the next check, and returns the revision to
    /// compact to. `None` if no compaction is due or `leads` is false. Later checks retry until
    /// [`AutoCompactor::succeeded`] is called.
    fn poll(&mut self, revision: Revision, leads: bool, now: Monotonic) -> Option<Revision> {
        if self.next_timeout().is_none_or(|next| next > now) {
            return None;
        }
        self.next = now + self.interval();
        let due = match self.kept {
            AutoCompaction::Off => None,
            AutoCompaction::Revisions(kept) => Some(revision - kept).filter(|revision| *revision > 0),
            AutoCompaction::Periodic(retention) => {
                // The first compaction waits for the whole retention.
                let pause = if self.compacted == 0 { retention } else { retention.min(HOUR) };
                self.noted.front().copied().filter(|_| now.since(self.succeeded_at) >= pause)
            }
        };
        self.sample_revision(revision);
        due.filter(|due| leads && *due != self.compacted)
    }

    /// Records that everything below this revision was compacted, by this compactor or by a client.
    fn succeeded(&mut self, revision: Revision, now: Monotonic) {
        self.compacted = revision;
        self.succeeded_at = now;
    }

    /// The time of the next check; `None` if automatic compaction is off.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        (self.kept != AutoCompaction::Off).then_some(self.next)
    }

    /// Proposes a compaction if one is due and the previous one is no longer in flight.
    pub(super) fn turn(&mut self, core: &mut SharedNodeState) {
        let (present, leads, now) = (core.applier.store().revision(), core.leads(), core.now);
        let Some(revision) = self.poll(present, leads && self.awaited_until <= now, now) else { return };
        self.awaited_until = now + core.request_timeout();
        let request = CompactionRequest { revision, physical: false };
        core.propose(LogOperation::Compaction(request), Some(RequestWaiter::AutoCompaction(revision, now)));
        core.report(NodeReport::AutoCompactionBegins { kept: self.kept, revision });
    }

    /// Handles the end of a compaction to `revision` that began at `since`. If a client has already compacted
    /// as far, this counts as a success.
    pub(super) fn ended(
        &mut self,
        core: &mut SharedNodeState,
        revision: Revision,
        since: Monotonic,
        outcome: &ApplyOutcome,
    ) {
        let error = match outcome {
            ApplyOutcome::Failed(error) if *error != ApplyError::Compacted => Some(*error),
            _ => None,
        };
        self.awaited_until = core.now;
        if error.is_none() {
            self.succeeded(revision, core.now);
        }
        let (kept, took) = (self.kept, core.now.since(since));
        core.report(NodeReport::AutoCompactionEnds { kept, revision, took, error });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    /// Polls the compactor `polls` times at its own timeouts, each time with one more revision. Returns the polls
    /// at which it compacted, numbered from 1, with the target revisions.
    fn compactions(kept: AutoCompaction, polls: i64, failing: &[i64], paused: i64) -> Vec<(i64, Revision)> {
        let mut compactor = AutoCompactor::new(kept, 1, Monotonic(7));
        let mut made = Vec::new();
        for poll in 1..=polls {
            let now = compactor.next_timeout().expect("it is on");
            assert_eq!(compactor.poll(0, true, Monotonic(now.0 - 1)), None, "not before its time");
            let Some(revision) = compactor.poll(poll + 1, poll > paused, now) else { continue };
            made.push((poll, revision));
            if !failing.contains(&poll) {
                compactor.succeeded(revision, now);
            }
        }
        made
    }

    /// An etcd 3.7 does the same with this clock and these revisions.
    #[test]
    fn periodic() {
        let two_hours = AutoCompaction::Periodic(2 * HOUR);
        assert_eq!(compactions(two_hours, 55, &[], 0), [(20, 1), (30, 10), (40, 20), (50, 30)]);
        let five_minutes = AutoCompaction::Periodic(5 * MINUTE);
        assert_eq!(compactions(five_minutes, 45, &[], 0), [(10, 1), (20, 10), (30, 20), (40, 30)]);
        assert_eq!(AutoCompactor::new(two_hours, 1, Monotonic(0)).interval(), 6 * MINUTE);
        assert_eq!(AutoCompactor::new(five_minutes, 1, Monotonic(0)).interval(), MINUTE / 2);
    }

    #[test]
    fn a_failed_one_is_tried_again_with_newer_revisions() {
        let five_minutes = AutoCompaction::Periodic(5 * MINUTE);
        assert_eq!(compactions(five_minutes, 25, &[20, 21], 0), [(10, 1), (20, 10), (21, 11), (22, 12)]);
    }

    /// After three hours as a follower, the member compacts to the revision of an hour before.
    #[test]
    fn revisions_are_noted_while_another_member_leads() {
        assert_eq!(compactions(AutoCompaction::Periodic(HOUR), 34, &[], 33), [(34, 24)]);
    }

    #[test]
    fn by_revisions() {
        let mut compactor = AutoCompactor::new(AutoCompaction::Revisions(10), 1, Monotonic(0));
        let mut poll = |revision| {
            let now = compactor.next_timeout().expect("it is on");
            let due = compactor.poll(revision, true, now);
            due.into_iter().for_each(|due| compactor.succeeded(due, now));
            (due, now.0 / 1_000_000_000)
        };
        assert_eq!(poll(10), (None, 300));
        assert_eq!(poll(11), (Some(1), 600));
        assert_eq!(poll(11), (None, 900));
        assert_eq!(poll(25), (Some(15), 1_200));
    }

    #[test]
    fn nothing_without_a_change_and_nothing_when_off() {
        let kept = AutoCompaction::Periodic(Duration::from_nanos(5));
        let mut compactor = AutoCompactor::new(kept, 9, Monotonic(0));
        let mut made = 0;
        for _ in 0..100 {
            let now = compactor.next_timeout().expect("it is on");
            assert!(now.0.is_multiple_of(1_000_000), "however short the retention is");
            made += compactor.poll(9, true, now).inspect(|due| compactor.succeeded(*due, now)).iter().count();
        }
        assert_eq!(made, 1);
        assert_eq!(AutoCompactor::new(AutoCompaction::Off, 1, Monotonic(0)).next_timeout(), None);
    }
}
