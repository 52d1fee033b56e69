//! Terminal output: line wrapping, shell quoting, and escaping of bytes that could act as terminal commands.

/// The columns of the narrowest usual terminal.
pub const COLUMNS: usize = 80;

/// Breaks lines of more than [`COLUMNS`] characters at spaces. Each further part of a line begins with
/// `indent` spaces. A word is never cut, so that a path or a URL can be copied.
pub fn wrapped(text: &str, indent: usize) -> String {
    let wrap = |line: &str| {
        let (mut parts, mut columns) = (String::new(), 0);
        for (position, word) in line.split(' ').enumerate() {
            let width = word.chars().count();
            if position > 0 && columns > indent && columns + 1 + width > COLUMNS {
                parts.push_str(&format!("\n{:indent$}", ""));
                columns = indent;
            } else if position > 0 {
                parts.push(' ');
                columns += 1;
            }
            parts.push_str(word);
            columns += width;
        }
        parts
    };
    text.split('\n').map(wrap).collect::<Vec<_>>().join("\n")
}

/// The bytes as one line of text. Control characters, those that change the direction of writing, and bytes
/// that are not UTF-8 become escapes such as `\n`, `\x1b` and `\u{202e}`.
pub fn visible(bytes: impl AsRef<[u8]>) -> String {
    let bytes = bytes.as_ref();
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter {
                '\0'..='\x1f' | '\x7f' => text.extend((letter as u8).escape_ascii().map(char::from)),
                '\u{80}'..='\u{9f}'
                | '\u{200e}'
                | '\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2066}'..='\u{2069}' => {
                    text.extend(letter.escape_unicode());
                }
                _ => text.push(letter),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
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

    #[test]
    fn long_lines_are_broken_between_words() {
        let (full, path) = ("é".repeat(COLUMNS - 2), "/".repeat(COLUMNS + 1));
        assert_eq!(wrapped(&format!("a {full}\n\n  b  c\n"), 2), format!("a {full}\n\n  b  c\n"));
        assert_eq!(wrapped(&format!("abc {full} d"), 2), format!("abc\n  {full}\n  d"));
        assert_eq!(wrapped(&format!("  {path} d"), 2), format!("  {path}\n  d"));
    }

    #[test]
    fn only_what_could_act_on_a_terminal_is_escaped() {
        assert_eq!(visible("grüß \"世界\" \\".as_bytes()), "grüß \"世界\" \\");
        assert_eq!(visible(b"a\n\x1b[2J\xff\xc2\x9b\xe2\x80\xae"), r"a\n\x1b[2J\xff\u{9b}\u{202e}");
    }
}
