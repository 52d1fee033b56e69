//! Asks the operator.

use std::io::{self, BufRead, IsTerminal, Write};

/// Asks a question that is answered with yes or no. `None` if nobody is there who could answer.
pub(super) fn ask(question: &str) -> Option<bool> {
    if !io::stdin().is_terminal() {
        return None;
    }
    print!("{question} [y/N] ");
    io::stdout().flush().ok()?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer).ok()?;
    Some(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
}
