//! Writes to stdout and stderr, and shell-quotes the arguments of printed commands.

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

/// Quotes text as one shell word that neither a shell nor a terminal interprets.
pub fn quoted(text: &str) -> String {
    quoted_bytes(text.as_bytes())
}

/// Works like [`quoted`] for bytes that need not be UTF-8.
pub fn quoted_bytes(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.,:/@%+".contains(&byte);
    if !text.is_empty() && bytes.iter().copied().all(is_plain) {
        text.into_owned()
    } else if bytes.iter().copied().all(|byte| (b' '..=b'~').contains(&byte) && byte != b'\'') {
        format!("'{text}'")
    } else {
        let escaped =
            |byte: u8| if is_plain(byte) { char::from(byte).to_string() } else { format!("\\{byte:03o}") };
        format!("$'{}'", bytes.iter().copied().map(escaped).collect::<String>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_stays_one_shell_word() {
        assert_eq!(quoted("node1"), "node1");
        assert_eq!(quoted("http://node1:2380,http://[::1]:2380"), "'http://node1:2380,http://[::1]:2380'");
        assert_eq!(quoted("a; '$b'\n"), r"$'a\073\040\047\044b\047\012'");
        assert_eq!(quoted(""), "''");
    }
}
