//! Shows the progress of a long startup or import: as a bar on a terminal, otherwise as log lines. It also
//! notifies systemd, which kills a startup that stays silent for too long.
//!
//! Work that takes less than two seconds is not shown.

use std::io::{IsTerminal, Write, stderr};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::os::clock::Clock;
use crate::os::systemd;
use etchd_stdx::text::COLUMNS;
use etchd_stdx::time::Monotonic;

const SILENT: Duration = Duration::from_secs(2);
const LINE_EVERY: Duration = Duration::from_secs(5);
const BAR_EVERY: Duration = Duration::from_millis(100);

/// The unit in which progress is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProgressUnit {
    /// Bytes, shown as MiB.
    Bytes,
    /// WAL entries.
    Entries,
    /// Objects of a backup.
    Objects,
    /// Keys of a cluster.
    Keys,
}

impl ProgressUnit {
    fn format_count(self, count: u64) -> String {
        match self {
            ProgressUnit::Bytes => format!("{} MiB", count >> 20),
            ProgressUnit::Entries => format!("{count} entries"),
            ProgressUnit::Objects => format!("{count} objects"),
            ProgressUnit::Keys => format!("{count} keys"),
        }
    }
}

/// The display of the work in progress.
pub struct ProgressDisplay {
    unit: ProgressUnit,
    what: &'static str,
    began: Monotonic,
    /// The count at the beginning. It is not zero if an import continues an earlier one.
    from: u64,
    shown: Option<Monotonic>,
    on_terminal: bool,
    /// True if progress is logged when there is no terminal.
    is_logged: bool,
    /// The time of the last notification to systemd, and how much was done then.
    reported: (Monotonic, u64),
}

impl ProgressDisplay {
    /// Creates a display that draws a bar if standard error is a terminal, and logs its progress otherwise.
    pub fn of(unit: ProgressUnit) -> ProgressDisplay {
        let now = Clock.now();
        ProgressDisplay {
            unit,
            what: "",
            began: now,
            from: 0,
            shown: None,
            on_terminal: stderr().is_terminal(),
            is_logged: true,
            reported: (now, 0),
        }
    }

    /// Creates a display that draws a bar on a terminal and shows nothing otherwise, for a program whose output
    /// scripts may read.
    pub fn on_terminal(unit: ProgressUnit) -> ProgressDisplay {
        ProgressDisplay { is_logged: false, ..ProgressDisplay::of(unit) }
    }

    /// Shows that `done` of `total` units are complete, if an update is due. `what` describes the current phase.
    /// Also notifies systemd if `done` has changed.
    pub fn update(&mut self, what: &'static str, done: u64, total: u64) {
        let now = Clock.now();
        let every = if self.on_terminal { BAR_EVERY } else { LINE_EVERY };
        let is_due = self.is_due(what, done, now, every);
        if done != self.reported.1 {
            self.notify_systemd(what, done, now);
        }
        if !is_due || total == 0 || !(self.on_terminal || self.is_logged) {
            return;
        }
        self.shown = Some(now);
        let ProgressEstimate { percent, per_second, seconds_left } =
            estimate(now.since(self.began), self.from, done, total);
        let per_second = self.unit.format_count(per_second);
        if !self.on_terminal {
            let (done, total) = (self.unit.format_count(done), self.unit.format_count(total));
            tracing::info!(percent, %per_second, seconds_left, %done, %total, "{what}");
            return;
        }
        let figures = format!("{percent:>3} %, {per_second}/s, {seconds_left} s left ");
        // A line that wraps can't be overwritten.
        let width = (COLUMNS - 1).saturating_sub(what.len() + " [] ".len() + figures.len());
        let bar = "#".repeat(width * percent as usize / 100);
        let bar = format!("\r{what} [{bar:<width$}] {figures}");
        // A closed terminal must not prevent startup.
        drop(stderr().write_all(bar.as_bytes()));
    }

    /// Shows that the work is waiting for other members, and so has nothing to count.
    pub fn show_waiting(&mut self, what: &'static str) {
        self.log_wait(what, || tracing::info!("{what}"));
    }

    /// Like [`ProgressDisplay::show_waiting`], for a wait that may not end until the operator acts.
    pub fn warn_waiting(&mut self, what: &'static str, what_to_do: &str) {
        self.log_wait(what, || tracing::warn!(what_to_do, "{what}"));
    }

    fn log_wait(&mut self, what: &'static str, log: impl FnOnce()) {
        let now = Clock.now();
        if self.is_due(what, 0, now, LINE_EVERY) {
            log();
            self.shown = Some(now);
        }
        self.notify_systemd(what, 0, now);
    }

    /// Notifies systemd that startup is progressing, at most once per [`SILENT`]. A hung startup sends nothing, so
    /// systemd restarts the server.
    fn notify_systemd(&mut self, what: &str, done: u64, now: Monotonic) {
        if now.since(self.reported.0) >= SILENT {
            self.reported = (now, done);
            notify_systemd(what);
        }
    }

    /// True if the display should be updated: `every` has passed since the last update, or [`SILENT`] before the first.
    /// If the phase `what` has changed, first ends the old display and restarts the measurement at the count `done`.
    fn is_due(&mut self, what: &'static str, done: u64, now: Monotonic, every: Duration) -> bool {
        if what != self.what {
            self.end();
            self.what = what;
            self.began = now;
            self.from = done;
        }
        self.shown.map_or(now.since(self.began) >= SILENT, |shown| now.since(shown) >= every)
    }

    /// Ends the display of the current work.
    pub fn end(&mut self) {
        if self.shown.take().is_some() && self.on_terminal {
            drop(stderr().write_all(b"\n"));
        }
    }
}

/// Notifies systemd that startup is still progressing, with `what` as the current phase. A failure is only logged.
fn notify_systemd(what: &str) {
    if let Err(error) = systemd::notify_starting(what) {
        tracing::debug!(%error, "failed to notify systemd of startup progress");
    }
}

/// Keeps notifying systemd that startup is progressing, until dropped. This is for blocking requests to other
/// machines, each of which has a timeout.
pub struct StartupNotifier {
    working: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl StartupNotifier {
    /// Starts notifying systemd that startup is waiting for `what`.
    pub fn begin(what: &'static str) -> StartupNotifier {
        let (working, over) = channel::<()>();
        let report = move || {
            while over.recv_timeout(SILENT) == Err(RecvTimeoutError::Timeout) {
                notify_systemd(what);
            }
        };
        // If the thread can't be started, systemd's usual time limit applies.
        let spawn = || thread::Builder::new().name("waiting".to_owned()).spawn(report).ok();
        let thread = systemd::expects_notifications().then(spawn).flatten();
        StartupNotifier { working: Some(working), thread }
    }
}

impl Drop for StartupNotifier {
    fn drop(&mut self) {
        self.working = None;
        let ended = self.thread.take().map(JoinHandle::join);
        debug_assert!(ended.is_none_or(|ended| ended.is_ok()));
    }
}

#[derive(Debug, PartialEq)]
struct ProgressEstimate {
    percent: u64,
    per_second: u64,
    seconds_left: u64,
}

/// Estimates the percentage, rate and remaining time, given that the count went from `from` to `done` in the time
/// `taken`.
fn estimate(taken: Duration, from: u64, done: u64, total: u64) -> ProgressEstimate {
    let total = total.max(1);
    let done = done.min(total);
    let per_second = done.saturating_sub(from).max(1) as f64 / taken.as_secs_f64().max(0.001);
    let seconds_left = ((total - done) as f64 / per_second).ceil() as u64;
    ProgressEstimate { percent: done * 100 / total, per_second: per_second as u64, seconds_left }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_takes_as_long_as_what_was_done() {
        let after_ten_seconds = |from, done, total| {
            let ProgressEstimate { percent, per_second, seconds_left } =
                estimate(Duration::from_secs(10), from, done, total);
            (percent, per_second, seconds_left)
        };
        assert_eq!(after_ten_seconds(0, 50, 100), (50, 5, 10));
        assert_eq!(after_ten_seconds(0, 10, 100), (10, 1, 90));
        assert_eq!(after_ten_seconds(0, 100, 100), (100, 10, 0));
        assert_eq!(after_ten_seconds(0, 0, 1_000), (0, 0, 10_000));
        assert_eq!(after_ten_seconds(800, 900, 1_000), (90, 10, 10), "what another has done says nothing");
    }
}
