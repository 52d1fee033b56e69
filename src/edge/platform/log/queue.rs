//! The queue of lines for one output of the log.
//!
//! A thread drains the queue. A stuck output, such as a pipe that is not being read or a hung disk, therefore
//! blocks no loop. If the queue is full, further lines are counted and dropped, and the log reports their number
//! later.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use etchd_stdx::limits::logging::QUEUE_BYTES_MAX;

/// A complete line with its syslog priority.
#[derive(Clone)]
pub(super) struct LogLine {
    pub priority: u8,
    pub text: Arc<[u8]>,
}

/// The syslog priority of fatal events.
pub(super) const CRITICAL: u8 = 2;

/// The lines queued for one output.
#[derive(Default)]
pub(super) struct LineQueue {
    state: Mutex<LineQueueState>,
    has_lines: Condvar,
    has_written: Condvar,
}

#[derive(Default)]
struct LineQueueState {
    lines: VecDeque<LogLine>,
    /// The number of bytes in `lines`.
    bytes: usize,
    /// True while a line that was taken out of `lines` is being written.
    is_writing: bool,
    /// The number of lines that were written, including failed attempts.
    written: u64,
    /// The number of dropped lines that the log has not reported yet.
    lost: u64,
}

impl LineQueue {
    /// Adds a line unless the queue is full. A fatal line is always added.
    pub(super) fn push(&self, line: LogLine) {
        let mut state = self.lock();
        if state.bytes >= QUEUE_BYTES_MAX && line.priority > CRITICAL {
            state.lost += 1;
            return;
        }
        state.bytes += line.text.len();
        state.lines.push_back(line);
        self.has_lines.notify_one();
    }

    /// Waits for the next line and passes it to `write`, which may block indefinitely. Once the queue is at most
    /// half full, `report` gets the number of dropped lines.
    pub(super) fn write_next(&self, write: impl FnOnce(&LogLine), report: impl FnOnce(u64)) {
        let state = self.lock();
        let is_empty = |state: &mut LineQueueState| state.lines.is_empty();
        let mut state = self.has_lines.wait_while(state, is_empty).unwrap_or_else(PoisonError::into_inner);
        let line = state.lines.pop_front().expect("it was waited for");
        state.bytes -= line.text.len();
        state.is_writing = true;
        drop(state);
        write(&line);
        let mut state = self.lock();
        state.is_writing = false;
        state.written += 1;
        let has_space = state.bytes <= QUEUE_BYTES_MAX / 2;
        let lost = if has_space { std::mem::take(&mut state.lost) } else { 0 };
        drop(state);
        if lost > 0 {
            report(lost);
        }
        self.has_written.notify_all();
    }

    /// Waits until all lines are written. Gives up and returns false if the output makes no progress for `wait_max`.
    pub(super) fn flush(&self, wait_max: Duration) -> bool {
        let mut state = self.lock();
        while state.is_writing || !state.lines.is_empty() {
            let written = state.written;
            let is_stuck = |state: &mut LineQueueState| state.written == written;
            let waited = self.has_written.wait_timeout_while(state, wait_max, is_stuck);
            let (after, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
            if timeout.timed_out() {
                return false;
            }
            state = after;
        }
        true
    }

    fn lock(&self) -> MutexGuard<'_, LineQueueState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;
    use std::thread;

    use super::*;

    fn line(priority: u8, number: usize) -> LogLine {
        LogLine { priority, text: format!("{number:>1023}\n").into_bytes().into() }
    }

    /// The output is stuck at first. Later all lines that fitted in the queue come out in order, and so does the
    /// fatal line.
    #[test]
    fn a_place_that_takes_nothing_holds_nobody_up() {
        const MORE: usize = 100;
        let (queue, fits) = (Arc::new(LineQueue::default()), QUEUE_BYTES_MAX / 1_024);
        let ((open, opened), (report, reported)) = (channel::<()>(), channel());
        let writer = Arc::clone(&queue);
        let thread = thread::spawn(move || {
            let (mut written, mut lost) = (Vec::new(), 0);
            while written.len() < fits + 2 {
                let write = |line: &LogLine| {
                    if written.is_empty() {
                        report.send(()).expect("the test waits");
                        opened.recv().expect("the test opens it");
                    }
                    written.push(String::from_utf8_lossy(&line.text).trim().parse::<usize>());
                };
                writer.write_next(write, |more| lost += more);
            }
            (written, lost)
        });
        queue.push(line(6, 0));
        reported.recv().expect("the first line is being written");
        (1..=fits + MORE).for_each(|number| queue.push(line(6, number)));
        queue.push(line(CRITICAL, usize::MAX));
        assert!(!queue.flush(Duration::from_millis(20)), "nothing is taken");
        open.send(()).expect("the writer waits");
        assert!(queue.flush(Duration::from_secs(60)));
        let (written, lost) = thread.join().expect("it ends");
        let expected = (0..=fits).chain([usize::MAX]).map(Ok);
        assert!(written.into_iter().eq(expected), "in their order");
        assert_eq!(lost, MORE as u64);
    }
}
