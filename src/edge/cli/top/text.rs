//! Escapes keys and names for a terminal, and lays them out in columns.

use unicode_properties::{GeneralCategoryGroup, UnicodeGeneralCategory as _};
use unicode_width::UnicodeWidthChar as _;

use etchd_state::usage::printable;

/// Formats a key or name for display. Printable UTF-8 is kept, and all other bytes are escaped as by
/// [`printable`].
pub(super) fn escape_for_terminal(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        let mut follows_letter = false;
        for letter in chunk.valid().chars() {
            let is_kept = !letter.is_ascii() && is_harmless(letter, follows_letter);
            if is_kept {
                text.push(letter);
            } else {
                text += &printable(letter.encode_utf8(&mut [0; 4]).as_bytes());
            }
            follows_letter = is_kept || letter.is_ascii_alphabetic();
        }
        text += &printable(chunk.invalid());
    }
    text
}

/// True if a character is visible and does not affect the rest of its line. A combining mark must follow a letter.
fn is_harmless(letter: char, follows_letter: bool) -> bool {
    match letter {
        // After a right-to-left letter, some terminals reverse the order of a row's numbers.
        '\u{590}'..='\u{8ff}'
        | '\u{fb1d}'..='\u{fdff}'
        | '\u{fe70}'..='\u{feff}'
        | '\u{10800}'..='\u{10fff}'
        | '\u{1e800}'..='\u{1efff}' => false,
        // These letters and marks are invisible, so different keys would look alike.
        '\u{34f}'
        | '\u{115f}'
        | '\u{1160}'
        | '\u{17b4}'
        | '\u{17b5}'
        | '\u{180b}'..='\u{180f}'
        | '\u{3164}'
        | '\u{fe00}'..='\u{fe0f}'
        | '\u{ffa0}'
        | '\u{e0000}'..='\u{e0fff}' => false,
        _ if letter.general_category_group() == GeneralCategoryGroup::Mark => follows_letter,
        // The standard library escapes control, format and separator characters, and unassigned code points.
        _ => letter.escape_debug().len() == 1,
    }
}

/// Formats a prefix for display.
pub(super) fn prefix(bytes: &[u8]) -> String {
    if bytes.is_empty() { "(no prefix)".to_owned() } else { escape_for_terminal(bytes) }
}

/// The display width of a text. Most terminals have no ligatures, so each character is counted separately.
pub(super) fn display_width(text: &str) -> usize {
    text.chars().map(|letter| letter.width().unwrap_or(0)).sum()
}

/// Pads a text with spaces to `width` columns.
pub(super) fn pad(text: &str, width: usize) -> String {
    format!("{text}{}", " ".repeat(width.saturating_sub(display_width(text))))
}

/// The UTF-8 length in bytes of as many of `letters` as fit in `width` columns.
fn fitting_bytes(letters: impl Iterator<Item = char>, width: usize) -> usize {
    let lengths = letters.scan(width, |left, letter| {
        *left = left.checked_sub(letter.width().unwrap_or(0))?;
        Some(letter.len_utf8())
    });
    lengths.sum()
}

/// The longest prefix of a text that fits in `width` columns.
pub(super) fn truncate_to_width(text: &str, width: usize) -> &str {
    &text[..fitting_bytes(text.chars(), width)]
}

/// Elides the middle of a text that is wider than `width`, because a name's ends are the most informative.
pub(super) fn elide_middle(text: &str, width: usize) -> String {
    if display_width(text) <= width {
        return text.to_owned();
    }
    let kept = width.saturating_sub(2);
    let tail = &text[text.len() - fitting_bytes(text.chars().rev(), kept.div_ceil(2))..];
    truncate_to_width(&format!("{}..{tail}", truncate_to_width(text, kept / 2)), width).to_owned()
}

/// Word-wraps a message. The first line begins with `start`, and the others are indented to match. Anything beyond
/// four lines is dropped.
pub(super) fn wrap(start: &str, message: &str, width: usize) -> Vec<String> {
    const LINES_MAX: usize = 4;
    let (mut lines, space) = (Vec::<String>::new(), width.saturating_sub(display_width(start)));
    for word in message.split_whitespace() {
        match lines.last_mut().filter(|line| display_width(line) + 1 + display_width(word) <= space) {
            Some(line) => *line += &format!(" {word}"),
            None => lines.push(elide_middle(word, space)),
        }
    }
    lines.resize(lines.len().clamp(1, LINES_MAX), String::new());
    let starts = std::iter::once(start.to_owned()).chain(std::iter::repeat(pad("", display_width(start))));
    starts.zip(lines).map(|(start, line)| start + &line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printable_utf8_stays_and_nothing_else() {
        for kept in ["/größe/東京/ключ/", "e\u{301}", "हिन्दी", "🔑"] {
            assert_eq!(escape_for_terminal(kept.as_bytes()), kept);
        }
        assert_eq!(escape_for_terminal(b"\xc3\xa4\x1b\xc3\"\n\xff"), r#"ä\x1b\xc3\"\n\xff"#);
        let controls = "\u{7f}\u{85}\u{9b}\u{2028}";
        let directions = "\u{61c}\u{200e}\u{200f}\u{202a}\u{202e}\u{2066}\u{2069}א";
        let unseen = "\u{a0}\u{ad}\u{200b}\u{200d}\u{3164}\u{fe0f}\u{feff}\u{e000}\u{e0041}";
        for letter in [controls, directions, unseen].concat().chars() {
            let key = format!("a{letter}");
            assert_eq!(escape_for_terminal(key.as_bytes()), printable(key.as_bytes()), "{letter:?}");
        }
        assert_eq!(escape_for_terminal("/\u{301}".as_bytes()), r"/\xcc\x81");
    }

    #[test]
    fn names_keep_their_ends() {
        assert_eq!(
            [9, 7, 1, 0].map(|width| elide_middle("abcdefghi", width)),
            ["abcdefghi", "ab..ghi", ".", ""]
        );
        assert_eq!([8, 7, 5].map(|width| elide_middle("東西南北", width)), ["東西南北", "東..北", "..北"]);
        assert_eq!(pad("東", 3), "東 ");
    }
}
