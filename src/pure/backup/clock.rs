//! The steady clock of a run, and what a time means after the clock of the machine was set.
//!
//! A run reads the time of day at its start, and from then on follows no step of it. So the times of a chain
//! have the order of its revisions, and the right distances. Each step gets a note, from which a reader
//! learns what the machine's clock has shown.

use crate::names::{ChainId, Kind, Object, Time};
use etchd_stdx::time::Monotonic;

/// Milliseconds of the largest step that gets no note. Both clocks are slewed together, so only steps move
/// them apart.
const UNNOTED_MAX: u64 = 100;

/// A moment by two clocks.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The clock for all waiting.
    pub monotonic: Monotonic,
    /// The time of day.
    pub unix: Time,
}

impl Now {
    /// The time of day at a later moment, if the clock is not set meanwhile.
    pub fn at(&self, later: Monotonic) -> Time {
        self.unix + later.0.saturating_sub(self.monotonic.0).div_ceil(1_000_000)
    }
}

/// The clock of a run.
#[derive(Default)]
pub(crate) struct SteadyClock {
    start: Option<Now>,
    /// Milliseconds by which the clock of the machine is ahead.
    shift: i64,
    last: Time,
}

impl SteadyClock {
    /// The steady time of a moment, and the milliseconds of the step that the machine's clock has made since
    /// the last call.
    pub(crate) fn read(&mut self, now: Now) -> (Time, Option<i64>) {
        let shift = now.unix.wrapping_sub(self.start.get_or_insert(now).at(now.monotonic)).cast_signed();
        let step = Some(shift - self.shift).filter(|step| step.unsigned_abs() > UNNOTED_MAX);
        self.shift += step.unwrap_or(0);
        // Each note needs a time of its own, which gives their order.
        self.last = now.unix.saturating_add_signed(-self.shift).max(self.last + u64::from(step.is_some()));
        (self.last, step)
    }

    /// A steady time by the machine's clock as it is set now.
    pub(crate) fn shown(&self, time: Time) -> Time {
        time.saturating_add_signed(self.shift)
    }

    /// The note that says how the machine's clock is set from a steady time on.
    pub(crate) fn note(&self, chain: ChainId, time: Time, is_encrypted: bool) -> Object {
        let shown = self.shown(time).cast_signed();
        Object { chain, kind: Kind::Clock, after: shown, last: shown, time, is_encrypted }
    }
}

/// The settings of the machine's clock during a chain, each with the steady time from which it held, and with
/// its shift.
pub struct Steps(Vec<(Time, i64)>);

impl Steps {
    pub(crate) fn of(chain: ChainId, notes: &[Object]) -> Steps {
        let notes = notes.iter().filter(|note| note.kind == Kind::Clock);
        let mut steps = vec![(chain.began, 0)];
        steps.extend(notes.map(|note| (note.time, note.last - note.time.cast_signed())));
        steps.sort_by_key(|(time, _)| *time);
        Steps(steps)
    }

    /// How often the clock was set.
    pub fn count(&self) -> usize {
        self.0.len() - 1
    }

    /// A steady time by the clock as it was last set.
    pub fn shown(&self, time: Time) -> Time {
        time.saturating_add_signed(self.0[self.count()].1)
    }

    /// A steady time as the clock showed it at that moment.
    pub fn shown_then(&self, time: Time) -> Time {
        time.saturating_add_signed(
            self.0.iter().rfind(|(from, _)| *from <= time).map_or(0, |(_, shift)| *shift),
        )
    }

    /// The reverse of [`Steps::shown`].
    pub fn steady(&self, time: Time) -> Time {
        time.saturating_add_signed(-self.0[self.count()].1)
    }

    /// The steady times that a time of day may mean, in their order. The last setting is taken to be right.
    /// An earlier one may have been right while it held, because the steady clock stands still while a
    /// machine sleeps.
    pub fn moments(&self, time: Time) -> Vec<Time> {
        let mut moments = vec![self.steady(time)];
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
            let (steady, step) = clock.read(Now { monotonic: Monotonic(time * 1_000_000), unix });
            assert_eq!(steady, time);
            notes.extend(step.map(|_| clock.note(chain, steady, false)));
        }
        let ends = |time| Steps::of(chain, &notes).moments(time).into_iter().max();
        assert_eq!([12_000, 13_500, 18_500, 20_000].map(ends), [12_000, 18_500, 23_500, 20_000].map(Some));
    }
}
