//! The steady clock of a run, and how times are interpreted after the system clock is stepped.
//!
//! A run reads the wall clock at startup and ignores later steps. So a chain's times are ordered like its
//! revisions, and the intervals between them are correct. Each step is recorded in a `clock` note, from which a
//! reader reconstructs what the system clock showed.

use crate::names::{BackupObject, BackupTime, ChainId, ObjectKind};
use etchd_stdx::time::Monotonic;

/// The largest step, in milliseconds, that is not recorded. Both clocks are slewed together, so only steps move
/// them apart.
const UNNOTED_MAX: u64 = 100;

/// The current time on both clocks.
#[derive(Clone, Copy, Debug)]
pub struct ClockReading {
    /// The monotonic time, used for all timers.
    pub monotonic: Monotonic,
    /// The wall-clock time.
    pub unix: BackupTime,
}

impl ClockReading {
    /// Predicts the wall-clock time at the instant `later`, assuming that the system clock is not stepped meanwhile.
    pub fn at(&self, later: Monotonic) -> BackupTime {
        self.unix + later.0.saturating_sub(self.monotonic.0).div_ceil(1_000_000)
    }
}

/// The clock of a run.
#[derive(Default)]
pub(crate) struct SteadyClock {
    start: Option<ClockReading>,
    /// How far the system clock is ahead of this one, in milliseconds.
    shift: i64,
    last: BackupTime,
}

impl SteadyClock {
    /// Returns the steady time of `now`, and the system clock's step since the last call in milliseconds, if any.
    pub(crate) fn read(&mut self, now: ClockReading) -> (BackupTime, Option<i64>) {
        let shift = now.unix.wrapping_sub(self.start.get_or_insert(now).at(now.monotonic)).cast_signed();
        let step = Some(shift - self.shift).filter(|step| step.unsigned_abs() > UNNOTED_MAX);
        self.shift += step.unwrap_or(0);
        // Notes are ordered by time, so each needs a distinct one.
        self.last = now.unix.saturating_add_signed(-self.shift).max(self.last + u64::from(step.is_some()));
        (self.last, step)
    }

    /// Converts a steady time to wall-clock time, by the system clock's current setting.
    pub(crate) fn to_wall_time(&self, time: BackupTime) -> BackupTime {
        time.saturating_add_signed(self.shift)
    }

    /// Builds the empty `clock` object whose name records a system clock step: what that clock showed at the steady
    /// time `time`.
    pub(crate) fn note(&self, chain: ChainId, time: BackupTime, is_encrypted: bool) -> BackupObject {
        let shown = self.to_wall_time(time).cast_signed();
        BackupObject { chain, kind: ObjectKind::Clock, after: shown, last: shown, time, is_encrypted }
    }
}

/// The settings of the system clock during a chain: the steady time at which each took effect, and its offset.
pub struct ClockSteps(Vec<(BackupTime, i64)>);

impl ClockSteps {
    /// Collects the steps from the `clock` objects among `notes`, a chain's empty marker objects. The first setting has
    /// offset 0.
    pub(crate) fn of(chain: ChainId, notes: &[BackupObject]) -> ClockSteps {
        let notes = notes.iter().filter(|note| note.kind == ObjectKind::Clock);
        let mut steps = vec![(chain.began, 0)];
        steps.extend(notes.map(|note| (note.time, note.last - note.time.cast_signed())));
        steps.sort_by_key(|(time, _)| *time);
        ClockSteps(steps)
    }

    /// The number of clock steps.
    pub fn count(&self) -> usize {
        self.0.len() - 1
    }

    /// Converts a steady time to wall-clock time, by the system clock's last setting in the chain.
    pub fn to_wall_time(&self, time: BackupTime) -> BackupTime {
        time.saturating_add_signed(self.0[self.count()].1)
    }

    /// Converts a steady time to what the system clock showed at that moment.
    pub fn to_original_wall_time(&self, time: BackupTime) -> BackupTime {
        time.saturating_add_signed(
            self.0.iter().rfind(|(from, _)| *from <= time).map_or(0, |(_, shift)| *shift),
        )
    }

    /// The inverse of [`ClockSteps::to_wall_time`].
    pub fn to_steady_time(&self, time: BackupTime) -> BackupTime {
        time.saturating_add_signed(-self.0[self.count()].1)
    }

    /// The steady times that a wall-clock time may mean, sorted. The last setting is assumed to be correct. An
    /// earlier one may also have been correct while in effect, because the steady clock stops while a machine is
    /// suspended.
    pub fn possible_steady_times(&self, time: BackupTime) -> Vec<BackupTime> {
        let mut moments = vec![self.to_steady_time(time)];
        for pair in self.0.windows(2) {
            let (held, own) = (pair[0].0..pair[1].0, time.saturating_add_signed(-pair[0].1));
            if held.contains(&own) || held.contains(&moments[0]) {
                moments.push(own);
            }
        }
        moments.sort_unstable();
        moments
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_ambiguous_only_where_a_wrong_clock_has_touched_it() {
        let (mut clock, chain) = (SteadyClock::default(), ChainId { began: 10_000, cluster: 0, random: 0 });
        let mut notes = Vec::new();
        // The clock is five seconds slow from 18 s to 19 s.
        for (time, unix) in [(10_000, 10_000), (18_000, 13_000), (18_500, 13_500), (19_000, 19_000)] {
            let (steady, step) = clock.read(ClockReading { monotonic: Monotonic(time * 1_000_000), unix });
            assert_eq!(steady, time);
            notes.extend(step.map(|_| clock.note(chain, steady, false)));
        }
        let ends = |time| ClockSteps::of(chain, &notes).possible_steady_times(time).into_iter().max();
        assert_eq!([12_000, 13_500, 18_500, 20_000].map(ends), [12_000, 18_500, 23_500, 20_000].map(Some));
    }
}
