//! Writes to stdout and stderr.

use std::io::{IsTerminal as _, Write as _};

use etchd_stdx::text::wrapped;

/// Writes a line to stderr, word-wrapped on a terminal. Write errors are ignored: the exit code has to suffice.
pub fn complain(text: &str) {
    let mut errors = std::io::stderr();
    let text = if errors.is_terminal() { wrapped(text, 2) } else { text.to_owned() };
    drop(errors.write_all(format!("{text}\n").as_bytes()));
}

/// Writes to stdout, and returns the exit code. A broken pipe, as when `head` exits, is not a failure.
pub fn print(text: &str) -> i32 {
    print_bytes(text.as_bytes())
}

/// Works like [`print()`] for bytes that need not be UTF-8.
pub fn print_bytes(bytes: &[u8]) -> i32 {
    match std::io::stdout().write_all(bytes) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            eprintln!("etchd: failed to write the output: {error}");
            1
        }
        _ => 0,
    }
}
