//! Commands that run while requests are sent.
//!
//! Always true: the shell gets each command verbatim, and nothing else from the scenario.
//! Not here: the impact on clients (`report::disturbances`).

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::load::Nanos;
use crate::scenario::TimelineCommand;
use crate::threads::RunClock;

/// How long to wait for a command after the run has ended.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// How often a wait checks for an interrupt.
const SLEEP_MAX: Duration = Duration::from_millis(100);
/// How often a command is polled for its exit.
const LOOK: Duration = Duration::from_millis(2);

/// A command that has run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandRun {
    /// When it began.
    pub began: Nanos,
    /// When it exited, or when the wait for it was abandoned.
    pub ended: Nanos,
    /// How it ended.
    pub result: String,
}

/// Waits until `time`. Returns false if the run is interrupted first.
pub fn wait_until(time: Nanos, clock: RunClock, is_interrupted: fn() -> bool) -> bool {
    while !is_interrupted() {
        match time.saturating_sub(clock.now()) {
            0 => return true,
            rest => std::thread::sleep(Duration::from_nanos(rest).min(SLEEP_MAX)),
        }
    }
    false
}

/// Runs each command at its time after `begin`, and waits for all of them. `end` is the end of the run. After an
/// interrupt, running commands are not waited for, and the others are skipped and yield `None`.
pub fn run(
    faults: &[TimelineCommand],
    begin: Nanos,
    end: Nanos,
    clock: RunClock,
    is_interrupted: fn() -> bool,
) -> Vec<Option<CommandRun>> {
    let is_awaited = move || clock.now() < end + WAIT_MAX.as_nanos() as Nanos && !is_interrupted();
    std::thread::scope(|scope| {
        let threads: Vec<_> = faults
            .iter()
            .map(|fault| {
                scope.spawn(move || {
                    wait_until(begin + fault.at.0.as_nanos() as Nanos, clock, is_interrupted)
                        .then(|| run_one(&fault.run, is_awaited, clock))
                })
            })
            .collect();
        threads.into_iter().map(|thread| thread.join().expect("a command's thread panicked")).collect()
    })
}

/// Runs a command in the shell, and waits for it for as long as `keep_waiting` returns true.
fn run_one(command: &str, keep_waiting: impl Fn() -> bool, clock: RunClock) -> CommandRun {
    let began = clock.now();
    // The table goes to stdout, so send the command's output to stderr with the progress.
    let child = Command::new("/bin/sh")
        .arg("-c")
        .arg(command)
        .stdin(Stdio::null())
        .stdout(std::io::stderr())
        .stderr(Stdio::inherit())
        .spawn();
    let result = match child {
        Ok(child) => wait(child, keep_waiting),
        Err(error) => format!("not started: {error}"),
    };
    CommandRun { began, ended: clock.now(), result }
}

/// Polls the child until it exits, and returns its status as text. Once `keep_waiting` returns false, returns "still
/// running" and leaves the child running.
fn wait(mut child: Child, keep_waiting: impl Fn() -> bool) -> String {
    loop {
        match child.try_wait() {
            Ok(Some(status)) => return status.to_string(),
            Ok(None) if keep_waiting() => std::thread::sleep(LOOK),
            Ok(None) => return "still running".to_owned(),
            Err(error) => return error.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::TimeSpan;

    /// Placeholders that other tools would substitute are passed through unchanged.
    #[test]
    fn commands_run_at_their_times_and_as_typed() {
        let fault = |milliseconds, run: &str| TimelineCommand {
            at: TimeSpan(Duration::from_millis(milliseconds)),
            run: run.to_owned(),
            lasts: TimeSpan::default(),
        };
        let faults = [
            fault(60, "sleep 0.05; test '{name} $endpoint %s' = \"{name} \\$endpoint %s\""),
            fault(20, "exit 3"),
        ];
        let clock = RunClock::new();
        let ran: Vec<CommandRun> = run(&faults, 0, 0, clock, || false).into_iter().flatten().collect();
        assert_eq!([&ran[0].result, &ran[1].result], ["exit status: 0", "exit status: 3"]);
        assert!(ran[0].began >= 60_000_000 && ran[1].began >= 20_000_000);
        assert!(ran[0].ended - ran[0].began >= 50_000_000);
    }
}
