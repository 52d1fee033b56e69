//! When requests are due.

use std::collections::VecDeque;

use etchd_stdx::prng::Prng;

/// Nanoseconds since the beginning of the run's clock.
pub type Nanos = u64;

/// The times at which the requests of one load are due on one thread.
pub struct RequestSchedule {
    how: ScheduleKind,
    /// Nothing is due at or after this time. It is 0 before the start.
    end: Nanos,
    /// Requests that may still begin.
    left: u64,
    /// The rate limit of a closed loop.
    limit: Option<RateLimit>,
}

/// A rate limit that allows a burst after a pause.
struct RateLimit {
    interval: Nanos,
    /// How far ahead of the steady rate a request may start.
    burst: Nanos,
    /// When the next request would start at the steady rate.
    next: Nanos,
}

impl RateLimit {
    /// The earliest time at which the next request may start, allowing for a burst.
    fn earliest_start(&self) -> Nanos {
        self.next.saturating_sub(self.burst)
    }
}

enum ScheduleKind {
    /// Request `number` is due at `begin + offset + number * interval`, all in nanoseconds.
    Open { begin: Nanos, offset: f64, interval: f64, number: u64 },
    /// The next request is due at `due`. The gaps are exponential, with a mean of `interval` nanoseconds.
    Random { due: Nanos, interval: f64, prng: Prng },
    /// `free` holds the time at which each idle client became idle.
    Closed { free: VecDeque<Nanos>, concurrency: usize },
}

impl RequestSchedule {
    /// An open loop. The first request is due `offset` nanoseconds after the beginning, and another one every
    /// `interval`.
    pub fn open(offset: f64, interval: f64) -> RequestSchedule {
        RequestSchedule {
            how: ScheduleKind::Open { begin: 0, offset, interval, number: 0 },
            end: 0,
            left: u64::MAX,
            limit: None,
        }
    }

    /// An open loop whose requests are due at random moments, `interval` nanoseconds apart on average.
    pub fn random(interval: f64, seed: u64) -> RequestSchedule {
        RequestSchedule {
            how: ScheduleKind::Random { due: 0, interval, prng: Prng::new(seed) },
            end: 0,
            left: u64::MAX,
            limit: None,
        }
    }

    /// A closed loop with `concurrency` requests in flight.
    pub fn closed(concurrency: u32) -> RequestSchedule {
        let free = (0..concurrency).map(|_| 0).collect();
        RequestSchedule {
            how: ScheduleKind::Closed { free, concurrency: concurrency as usize },
            end: 0,
            left: u64::MAX,
            limit: None,
        }
    }

    /// Limits the total number of requests.
    pub fn at_most(self, requests: u64) -> RequestSchedule {
        RequestSchedule { left: requests, ..self }
    }

    /// Limits a closed loop to one request per `interval` nanoseconds, with bursts of up to `burst` after a pause.
    pub fn rate_limited(self, interval: f64, burst: u32) -> RequestSchedule {
        let burst = (interval * f64::from(burst.max(1) - 1)) as Nanos;
        RequestSchedule { limit: Some(RateLimit { interval: interval as Nanos, burst, next: 0 }), ..self }
    }

    /// The earliest time at which the rate limit allows another request; `None` without a limit or remaining
    /// requests.
    pub fn next_allowed_start(&self) -> Option<Nanos> {
        if self.left > 0 { self.limit.as_ref().map(RateLimit::earliest_start) } else { None }
    }

    /// Sets the start and end times.
    pub fn start(&mut self, begin: Nanos, end: Nanos) {
        self.end = end;
        match &mut self.how {
            ScheduleKind::Open { begin: at, .. } | ScheduleKind::Random { due: at, .. } => *at = begin,
            ScheduleKind::Closed { free, .. } => free.iter_mut().for_each(|at| *at = begin),
        }
    }

    /// Moves the end time earlier.
    pub fn end_at(&mut self, end: Nanos) {
        self.end = self.end.min(end);
    }

    /// When the next request is due; `None` if a closed loop must first wait for a response, or if no request is left.
    pub fn due(&self) -> Option<Nanos> {
        let due = match &self.how {
            ScheduleKind::Open { begin, offset, interval, number } => {
                begin.saturating_add((offset + *number as f64 * interval) as u64)
            }
            ScheduleKind::Random { due, .. } => *due,
            ScheduleKind::Closed { free, .. } => {
                (*free.front()?).max(self.limit.as_ref().map_or(0, RateLimit::earliest_start))
            }
        };
        (due < self.end && self.left > 0).then_some(due)
    }

    /// Records that the next request has started, and advances the schedule.
    pub fn begin(&mut self) {
        let due = self.due();
        if let (Some(limit), Some(due)) = (&mut self.limit, due) {
            limit.next = limit.next.max(due) + limit.interval;
        }
        self.left -= 1;
        match &mut self.how {
            ScheduleKind::Open { number, .. } => *number += 1,
            ScheduleKind::Random { due, interval, prng } => {
                // Draw an exponential gap. Adding 1 avoids the logarithm of 0.
                let uniform = (prng.next_u64() as f64 + 1.0) / u64::MAX as f64;
                *due += (-uniform.ln() * *interval) as Nanos;
            }
            ScheduleKind::Closed { free, .. } => {
                free.pop_front();
            }
        }
    }

    /// Records that a request completed at `now`, which makes another one due in a closed loop.
    pub fn finish(&mut self, now: Nanos) {
        if let ScheduleKind::Closed { free, .. } = &mut self.how {
            free.push_back(now);
        }
    }

    /// The concurrency of a closed loop; 0 for an open one.
    pub fn concurrency(&self) -> usize {
        if let ScheduleKind::Closed { concurrency, .. } = self.how { concurrency } else { 0 }
    }

    /// True for a closed loop.
    pub fn is_closed(&self) -> bool {
        matches!(self.how, ScheduleKind::Closed { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_moments_keep_the_rate_and_have_exponential_gaps() {
        let (mut pace, mut begun) = (RequestSchedule::random(1e3, 1), Vec::new());
        pace.start(10_000_000, 20_000_000);
        while let Some(due) = pace.due() {
            begun.push(due);
            pace.begin();
        }
        assert!((9_700..10_300).contains(&begun.len()), "{}", begun.len());
        let long = begun.windows(2).filter(|pair| pair[1] - pair[0] > 2_000).count();
        assert!((1_200..1_500).contains(&long), "{long} gaps exceed twice the mean");
    }

    /// Two requests may start at once, and then one every 10 ns unless both clients are busy.
    #[test]
    fn a_closed_loop_with_a_highest_rate() {
        let mut pace = RequestSchedule::closed(2).rate_limited(10.0, 2).at_most(5);
        pace.start(100, Nanos::MAX);
        let mut begun = Vec::new();
        for responded in [101, 102, 150] {
            while let Some(due) = pace.due() {
                begun.push(due);
                pace.begin();
            }
            pace.finish(responded);
        }
        begun.extend(pace.due());
        assert_eq!(begun, [100, 100, 110, 120, 150]);
        assert_eq!(pace.next_allowed_start(), Some(130));
    }
}
