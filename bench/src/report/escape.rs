//! Escapes text from users and servers for HTML and for terminals.

use std::fmt::Write;

/// Escapes text for an HTML element or a quoted attribute. Invisible and bidirectional control characters become
/// escapes such as `\u{202e}`.
pub fn escape(text: &str) -> String {
    let mut html = String::with_capacity(text.len());
    for one in text.chars() {
        match one {
            '&' => html.push_str("&amp;"),
            '<' => html.push_str("&lt;"),
            '>' => html.push_str("&gt;"),
            '"' => html.push_str("&quot;"),
            '\'' => html.push_str("&#39;"),
            '\n' | '\t' => html.push(one),
            '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}' => {
                write!(html, "{}", one.escape_unicode()).expect("a string takes all");
            }
            _ if one.is_control() => {
                write!(html, "{}", one.escape_unicode()).expect("a string takes all");
            }
            _ => html.push(one),
        }
    }
    html
}

/// Escapes newlines and control characters for a terminal. Quotes and backslashes are kept, so that a command can
/// be copied.
pub fn printable(text: &str) -> String {
    const KEPT: [char; 3] = ['\'', '"', '\\'];
    let parts = text.split_inclusive(KEPT).map(|part| {
        let (rest, kept) = part.split_at(part.trim_end_matches(KEPT).len());
        format!("{}{kept}", rest.escape_debug())
    });
    parts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_obeyed() {
        assert_eq!(escape("<a href='x\"'>&amp;"), "&lt;a href=&#39;x&quot;&#39;&gt;&amp;amp;");
        assert_eq!(escape("a\u{1b}[2J\n\u{202e}ü"), "a\\u{1b}[2J\n\\u{202e}ü");
    }

    #[test]
    fn a_terminal_gets_commands_as_they_were_typed() {
        let command = r#"kill -9 "$(pgrep -f 'etcd\b')" # ü"#;
        assert_eq!(printable(command), command);
        assert_eq!(printable("'a\u{1b}[2J\n\u{202e}"), "'a\\u{1b}[2J\\n\\u{202e}");
    }
}
