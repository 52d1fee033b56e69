//! Commands that run while requests are sent.
//!
//! Always true: the shell gets a command exactly as it stands in the scenario, and nothing else from there.
//! Not here: what clients felt meanwhile (`report::disturbances`).

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::load::Nanos;
use crate::scenario::Fault;
use crate::threads::Clock;

/// The time for which a command may go on after the end of the run.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// How often a wait looks whether the run is interrupted.
const SLEEP_MAX: Duration = Duration::from_millis(100);
/// How often a command is asked whether it is over.
const LOOK: Duration = Duration::from_millis(2);

/// A command that has run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ran {
    /// When it began.
    pub began: Nanos,
    /// When it was over, or was no longer waited for.
    pub ended: Nanos,
    /// How it ended.
    pub result: String,
}

/// Waits until the clock shows this time. Gives false if the run is interrupted before.
pub fn wait_until(time: Nanos, clock: Clock, is_interrupted: fn() -> bool) -> bool {
    while !is_interrupted() {
        match time.saturating_sub(clock.now()) {
            0 => return true,
            rest => std::thread::sleep(Duration::from_nanos(rest).min(SLEEP_MAX)),
        }
    }
    false
}

/// Runs each command at its time after `begin`, and waits for all of them. `end` is the end of the run. After
/// an interrupt no command is started, which gives `None`, and none is waited for.
pub fn run(
    faults: &[Fault],
    begin: Nanos,
    end: Nanos,
    clock: Clock,
    is_interrupted: fn() -> bool,
) -> Vec<Option<Ran>> {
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

fn run_one(command: &str, is_awaited: impl Fn() -> bool, clock: Clock) -> Ran {
    let began = clock.now();
    // The table is on stdout, so what the command prints goes where the progress is.
    let child = Command::new("/bin/sh")
        .arg("-c")
        .arg(command)
        .stdin(Stdio::null())
        .stdout(std::io::stderr())
        .stderr(Stdio::inherit())
        .spawn();
    let result = match child {
        Ok(child) => wait(child, is_awaited),
        Err(error) => format!("not started: {error}"),
    };
    Ran { began, ended: clock.now(), result }
}

fn wait(mut child: Child, is_awaited: impl Fn() -> bool) -> String {
    loop {
        match child.try_wait() {
            Ok(Some(status)) => return status.to_string(),
            Ok(None) if is_awaited() => std::thread::sleep(LOOK),
            Ok(None) => return "still running".to_owned(),
            Err(error) => return error.to_string(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Span;

    /// Names that other tools replace stay as they are.
    #[test]
    fn commands_run_at_their_times_and_as_typed() {
        let fault = |milliseconds, run: &str| Fault {
            at: Span(Duration::from_millis(milliseconds)),
            run: run.to_owned(),
            lasts: Span::default(),
        };
        let faults = [
            fault(60, "sleep 0.05; test '{name} $endpoint %s' = \"{name} \\$endpoint %s\""),
            fault(20, "exit 3"),
        ];
        let clock = Clock::new();
        let ran: Vec<Ran> = run(&faults, 0, 0, clock, || false).into_iter().flatten().collect();
        assert_eq!([&ran[0].result, &ran[1].result], ["exit status: 0", "exit status: 3"]);
        assert!(ran[0].began >= 60_000_000 && ran[1].began >= 20_000_000);
        assert!(ran[0].ended - ran[0].began >= 50_000_000);
    }
}
