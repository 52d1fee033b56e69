//! Checks the log lines of all members during a run. They must not contain data that clients have stored.

use std::io::Write;
use std::sync::{Arc, Mutex};

use tracing::Level;
use tracing_subscriber::fmt::MakeWriter;

use crate::checkers::permissions;
use crate::history::Violation;

/// A log writer that checks each line and keeps only violations.
#[derive(Clone, Default)]
pub(super) struct LogChecker(Arc<Mutex<Vec<Violation>>>);

impl LogChecker {
    /// Runs `body` and checks everything that it logs, at every level.
    pub(super) fn check_logs_of<T>(&self, body: impl FnOnce() -> T) -> T {
        let lines = tracing_subscriber::fmt().with_max_level(Level::TRACE).with_writer(self.clone()).finish();
        tracing::subscriber::with_default(lines, body)
    }

    /// Takes the violations that were found so far.
    pub(super) fn take(&self) -> Vec<Violation> {
        std::mem::take(&mut self.0.lock().expect("no thread panics with it"))
    }
}

impl<'a> MakeWriter<'a> for LogChecker {
    type Writer = &'a LogChecker;

    fn make_writer(&'a self) -> &'a LogChecker {
        self
    }
}

impl Write for &LogChecker {
    /// Checks a log line for client data, and records a violation instead of printing the line.
    fn write(&mut self, line: &[u8]) -> std::io::Result<usize> {
        let violation = permissions::check_text("the log", &String::from_utf8_lossy(line));
        self.0.lock().expect("no thread panics with it").extend(violation);
        Ok(line.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::workload::key;

    #[test]
    fn keys_and_values_are_found_in_any_event() {
        let logs = LogChecker::default();
        logs.check_logs_of(|| tracing::trace!(revision = 17, "compacted"));
        assert_eq!(logs.take(), []);
        let found = |write: &dyn Fn()| {
            logs.check_logs_of(write);
            logs.take().len()
        };
        assert_eq!(found(&|| tracing::trace!(key = ?key(7), "slow")), 1);
        assert_eq!(found(&|| tracing::debug!("got {:?}", key(12).to_vec())), 1);
        assert_eq!(found(&|| tracing::error!(value = "3-1.xxxxxxxx")), 1);
    }
}
