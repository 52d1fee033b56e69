//! Measures a core's load between its reports to the member's usage statistics.

use std::sync::Arc;
use std::time::Duration;

use crate::status::metrics::DiskCounts;
use etchd_clients::front::REPORT_INTERVAL;
use etchd_state::usage::{LogLoad, UsageStats};
use etchd_stdx::time::Monotonic;

/// The totals of a core at its last report.
pub(super) struct CoreLoad {
    pub(super) usage_stats: Arc<UsageStats>,
    reported_at: Monotonic,
    /// The CPU time, or `None` before the first report. That report is immediate and counts no CPU time, so that
    /// clients are not charged for startup.
    cpu: Option<Duration>,
    log: LogLoad,
}

impl CoreLoad {
    pub(super) fn new(usage_stats: Arc<UsageStats>) -> CoreLoad {
        CoreLoad { usage_stats, reported_at: Monotonic(0), cpu: None, log: LogLoad::default() }
    }

    /// True if the next load report is due: at once for the first, and then every `REPORT_INTERVAL`.
    pub(super) fn is_due(&self, now: Monotonic) -> bool {
        self.cpu.is_none() || now >= self.reported_at + REPORT_INTERVAL
    }

    /// Returns the CPU time and the WAL load since the last call. `cpu` is the thread's total CPU time, and `disk`
    /// has the WAL totals if this core writes the WAL.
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
