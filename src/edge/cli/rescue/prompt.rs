//! Confirmation prompts.

use std::io::{self, BufRead, IsTerminal, Write};

/// Prompts for yes or no. Returns `None` if there is no usable terminal.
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
