//! Lets a test skip what this machine can't run, and timing assertions that a busy machine can't check.

use std::fs::File;
use std::io::Write;

/// Prints the reason, and adds it to the file that the variable `ETCHD_SKIPS` names. Cargo hides what a
/// passing test prints, so `scripts/test` lists that file at its end.
///
/// # Panics
/// Panics if the file can't be written.
pub fn skip(reason: &str) {
    let line = format!("{}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    print!("skipped: {line}");
    if let Some(path) = std::env::var_os("ETCHD_SKIPS") {
        let file = File::options().append(true).create(true).open(path);
        file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the list of skips can be written");
    }
}

/// Whether a test's timing assertion passes. It is `verdict` if `ETCHD_TEST_TIMED` is set, as for a job that
/// runs alone. Otherwise it is always true, because such checks fail by chance on a busy machine.
pub fn in_time(verdict: bool) -> bool {
    verdict || std::env::var_os("ETCHD_TEST_TIMED").is_none()
}
