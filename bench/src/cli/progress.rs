//! Progress output during a run.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::{Duration, Instant};

use crate::load::IntervalStats;
use crate::report::escape::printable;
use crate::report::table::{number, time};
use crate::run::RunEvent;

/// A reminder is printed each time a step has run this much longer.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// The interval between checks for a due reminder.
const LOOK: Duration = Duration::from_millis(100);
/// The step that follows the load.
const LAST_RESPONSES: &str = "waiting for outstanding responses and commands";

/// How much is shown.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verbosity {
    /// Each step and each interval.
    All,
    /// Only reminders about slow steps.
    Waits,
    /// Nothing at all.
    Nothing,
}

/// Runs `work` and prints its progress to stderr.
pub fn with_progress<R>(shown: Verbosity, work: impl FnOnce(&Sender<RunEvent>) -> R) -> R {
    let (events, heard) = channel();
    std::thread::scope(|scope| {
        if shown != Verbosity::Nothing {
            scope.spawn(move || show(&heard, shown));
        }
        let result = work(&events);
        drop(events);
        result
    })
}

/// Prints progress until the channel closes. Also acknowledges an interrupt, once.
fn show(heard: &Receiver<RunEvent>, shown: Verbosity) {
    let (began, mut progress) = (Instant::now(), ProgressFormatter::default());
    let mut is_interrupted = false;
    loop {
        if !is_interrupted && crate::system::is_interrupted() {
            is_interrupted = true;
            progress.since = progress.since.min(began.elapsed());
            eprintln!("interrupted: partial results follow; press Ctrl-C again to exit immediately");
        }
        let line = match heard.recv_timeout(LOOK) {
            Ok(events) => {
                let line = progress.handle_event(events, began.elapsed());
                if shown == Verbosity::All { line } else { None }
            }
            Err(RecvTimeoutError::Timeout) => progress.due_reminder(began.elapsed()),
            Err(RecvTimeoutError::Disconnected) => return,
        };
        if let Some(line) = line {
            eprintln!("{line}");
        }
    }
}

/// Formats progress lines. Times are relative to an arbitrary origin.
#[derive(Default)]
struct ProgressFormatter {
    /// The names of the loads.
    names: Vec<String>,
    /// The step that the run is assumed to be in until the next event.
    step: String,
    /// When that step begins.
    since: Duration,
    reminders: u32,
}

impl ProgressFormatter {
    /// Returns the line to print for an event, if any. Every event except `Tick` starts a new step of the run, and
    /// restarts the timer for "still ..." reminders.
    fn handle_event(&mut self, event: RunEvent, now: Duration) -> Option<String> {
        let (step, since, is_shown) = match event {
            RunEvent::Tick(tick) => return Some(self.interval_line(&tick)),
            RunEvent::Connecting => ("waiting for the servers".to_owned(), now, false),
            RunEvent::Filling(prefix) => (format!("filling {}*", printable(&prefix)), now, true),
            RunEvent::Begins(names, duration) => {
                self.names = names;
                (LAST_RESPONSES.to_owned(), now + duration, false)
            }
            RunEvent::Checking => ("reading back what was written".to_owned(), now, true),
        };
        self.step = step;
        self.since = since;
        self.reminders = 0;
        is_shown.then(|| self.step.clone())
    }

    /// Formats each load's response count and p99 in an interval, and the number of requests in flight.
    fn interval_line(&self, tick: &IntervalStats) -> String {
        let loads = self.names.iter().zip(&tick.latencies).map(|(name, times)| match times.len() {
            0 => format!("{name} 0 p99 -"),
            count => {
                let p99 = time(times.value_at_quantile(0.99) as f64 / 1e3);
                format!("{name} {} p99 {p99}", number(count as f64))
            }
        });
        format!(
            "{:4}  {}   waiting {}",
            tick.interval + 1,
            loads.collect::<Vec<_>>().join("   "),
            tick.in_flight
        )
    }

    /// Returns a "still ..." line each time the current step has run for another `WAIT_MAX`, so that a frozen server
    /// does not look like a frozen tool.
    fn due_reminder(&mut self, now: Duration) -> Option<String> {
        let waited = now.saturating_sub(self.since);
        (waited >= WAIT_MAX * (self.reminders + 1)).then(|| {
            self.reminders += 1;
            format!("still {} after {} s", self.step, waited.as_secs())
        })
    }
}

#[cfg(test)]
mod tests {
    use hdrhistogram::Histogram;

    use super::*;

    fn begun() -> ProgressFormatter {
        let mut progress = ProgressFormatter::default();
        progress.handle_event(
            RunEvent::Begins(vec!["put".into(), "get".into()], Duration::from_secs(10)),
            Duration::ZERO,
        );
        progress
    }

    #[test]
    fn an_interval_without_responses_has_no_percentile() {
        let mut latencies = vec![Histogram::new(2).expect("two digits are valid"); 2];
        latencies[1].record(250).expect("it grows");
        let line = begun().handle_event(
            RunEvent::Tick(IntervalStats { interval: 0, latencies, in_flight: 7 }),
            Duration::ZERO,
        );
        assert_eq!(line.as_deref(), Some("   1  put 0 p99 -   get 1 p99 0.25 us   waiting 7"));
    }

    #[test]
    fn a_long_wait_is_not_silent() {
        let (mut progress, at) = (begun(), Duration::from_secs);
        let mut lines: Vec<String> =
            (0..=14).filter_map(|second| progress.due_reminder(at(second))).collect();
        progress.handle_event(RunEvent::Checking, at(20));
        lines.extend((20..=26).filter_map(|second| progress.due_reminder(at(second))));
        let expected = [
            "still waiting for outstanding responses and commands after 3 s",
            "still reading back what was written after 3 s",
            "still reading back what was written after 6 s",
        ];
        assert_eq!(lines, expected);
    }
}
