//! Asks the operator.

use std::io::{self, BufRead, IsTerminal, Write};

/// Asks a question that is answered with yes or no. `None` if nobody is there who could answer.
pub(super) fn confirm(query: &str) -> Option<bool> {
    if !io::stdin().is_terminal() {
        return None;
    }
    print!("{query} [y/N] ");
    io::stdout().flush().ok()?;
    let mut response = String::new();
    io::stdin().lock().read_line(&mut response).ok()?;
    Some(["y", "yes"].contains(&response.trim().to_lowercase().as_str()))
}
