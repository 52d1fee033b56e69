//! Measures what a core has done between its reports to the member's board.

use std::sync::Arc;
use std::time::Duration;

use crate::status::metrics::DiskCounts;
use etchd_clients::front::REPORT_INTERVAL;
use etchd_state::usage::{LogLoad, UsageStats};
use etchd_stdx::time::Monotonic;

/// The totals of a core at its last report.
pub(super) struct Load {
    pub(super) board: Arc<UsageStats>,
    reported_at: Monotonic,
    /// `None` before the first report. That one is made at once and has no time, so that clients are not
    /// charged for the start.
    cpu: Option<Duration>,
    log: LogLoad,
}

impl Load {
    pub(super) fn new(board: Arc<UsageStats>) -> Load {
        Load { board, reported_at: Monotonic(0), cpu: None, log: LogLoad::default() }
    }

    pub(super) fn is_due(&self, now: Monotonic) -> bool {
        self.cpu.is_none() || now >= self.reported_at + REPORT_INTERVAL
    }

    /// Returns what the core, and the log if this core writes it, have done since the last call. `cpu` is the
    /// CPU time of the core's thread so far.
    pub(super) fn take(
        &mut self,
        cpu: Duration,
        disk: Option<&DiskCounts>,
        now: Monotonic,
    ) -> (Duration, LogLoad) {
        self.reported_at = now;
        let log = disk.map_or_else(LogLoad::default, |disk| LogLoad {
            nanoseconds: (disk.sync_seconds.sum() * 1e9) as u64,
            writes: disk.sync_seconds.count(),
            bytes: disk.log_bytes_written,
        });
        let before = std::mem::replace(&mut self.log, log);
        let log = LogLoad {
            nanoseconds: log.nanoseconds - before.nanoseconds,
            writes: log.writes - before.writes,
            bytes: log.bytes - before.bytes,
        };
        (cpu.saturating_sub(self.cpu.replace(cpu).unwrap_or(cpu)), log)
    }
}
