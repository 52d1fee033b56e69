//! Tokenizes a JSON value whose syntax was checked (`scan`), and produces protojson's error messages and
//! positions.

use std::borrow::Cow;

use etchd_protocol::wire::grpc::status::quote;

/// The kind of a token. Commas and colons are not tokens, and a field name is a string.
#[derive(Debug)]
pub(super) enum JsonTokenKind<'a> {
    Null,
    Bool(bool),
    /// A number, which `JsonToken::raw` contains.
    Number,
    Text(Cow<'a, str>),
    /// One of the four brackets.
    Bracket(u8),
}

#[derive(Debug)]
pub(super) struct JsonToken<'a> {
    pub(super) kind: JsonTokenKind<'a>,
    /// The position of the first byte.
    pub(super) at: usize,
    /// The token's source text.
    pub(super) raw: &'a [u8],
}

impl JsonToken<'_> {
    /// True if the token is this bracket.
    pub(super) fn is(&self, bracket: u8) -> bool {
        matches!(self.kind, JsonTokenKind::Bracket(found) if found == bracket)
    }

    /// The token's source text, for messages. It is always valid UTF-8.
    pub(super) fn source_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(self.raw)
    }
}

/// Reads a value from its beginning to its end.
#[derive(Debug)]
pub(super) struct Tokenizer<'a> {
    json: &'a [u8],
    at: usize,
}

impl<'a> Tokenizer<'a> {
    /// `json` has to be exactly one value, whose syntax was checked.
    pub(super) fn new(json: &'a [u8]) -> Tokenizer<'a> {
        Tokenizer { json, at: 0 }
    }

    /// The first byte of the next token.
    pub(super) fn peek(&mut self) -> u8 {
        while let b' ' | b'\t' | b'\r' | b'\n' | b',' | b':' = self.json[self.at] {
            self.at += 1;
        }
        self.json[self.at]
    }

    /// Consumes the next token.
    ///
    /// # Errors
    /// protojson's message for a string with invalid contents.
    pub(super) fn next(&mut self) -> Result<JsonToken<'a>, String> {
        let first = self.peek();
        let at = self.at;
        let kind = match first {
            b'"' => JsonTokenKind::Text(self.text()?),
            b'[' | b']' | b'{' | b'}' => {
                self.at += 1;
                JsonTokenKind::Bracket(first)
            }
            _ => {
                let rest = &self.json[at..];
                self.at += rest.iter().take_while(|byte| continues_literal(**byte)).count();
                match first {
                    b'n' => JsonTokenKind::Null,
                    b't' | b'f' => JsonTokenKind::Bool(first == b't'),
                    _ => JsonTokenKind::Number,
                }
            }
        };
        Ok(JsonToken { kind, at, raw: &self.json[at..self.at] })
    }

    /// Skips a whole value, and still validates its strings.
    pub(super) fn skip_value(&mut self) -> Result<(), String> {
        let mut open = 0_usize;
        loop {
            match self.next()?.kind {
                JsonTokenKind::Bracket(b'[' | b'{') => open += 1,
                JsonTokenKind::Bracket(_) => open -= 1,
                JsonTokenKind::Null
                | JsonTokenKind::Bool(_)
                | JsonTokenKind::Number
                | JsonTokenKind::Text(_) => {}
            }
            if open == 0 {
                return Ok(());
            }
        }
    }

    /// Consumes a string, starting at its opening quote, and resolves its escapes.
    fn text(&mut self) -> Result<Cow<'a, str>, String> {
        let begin = self.at;
        self.at += 1;
        let mut text = self.read_unescaped(begin)?;
        loop {
            self.at += 1;
            if self.json[self.at - 1] == b'"' {
                return Ok(text);
            }
            let escaped = self.json[self.at];
            self.at += 1;
            let letter = match escaped {
                b'b' => '\u{8}',
                b'f' => '\u{c}',
                b'n' => '\n',
                b'r' => '\r',
                b't' => '\t',
                b'u' => self.code_point(begin)?,
                other => char::from(other),
            };
            let plain = self.read_unescaped(begin)?;
            let text = text.to_mut();
            text.push(letter);
            text.push_str(&plain);
        }
    }

    /// Consumes text up to the next escape or the closing quote. `begin` is the start of the string, for error
    /// messages.
    fn read_unescaped(&mut self, begin: usize) -> Result<Cow<'a, str>, String> {
        let rest = &self.json[self.at..];
        let length = rest.iter().take_while(|byte| !matches!(byte, b'"' | b'\\')).count();
        let Ok(plain) = std::str::from_utf8(&rest[..length]) else {
            return Err(self.syntax_error(begin, "invalid UTF-8 in string"));
        };
        self.at += length;
        Ok(Cow::Borrowed(plain))
    }

    /// Consumes the digits after `\u`, and the second half of a surrogate pair.
    fn code_point(&mut self, begin: usize) -> Result<char, String> {
        let mut units = vec![code_unit(&self.json[self.at..]).expect("the syntax was checked")];
        self.at += 4;
        if matches!(units[0], 0xd800..0xe000) {
            let Some(next) = self.json.get(self.at..self.at + 6) else {
                return Err("proto: unexpected EOF".to_owned());
            };
            units.extend(next.strip_prefix(b"\\u").and_then(code_unit));
            self.at += 6;
        }
        match char::decode_utf16(units.iter().copied()).next() {
            Some(Ok(letter)) if units.len() == letter.len_utf16() => Ok(letter),
            _ => {
                let wrong = quote(&self.json[self.at - 6..self.at]);
                Err(self.syntax_error(begin, &format!("invalid escape code {wrong} in string")))
            }
        }
    }

    /// protojson's error message for a position.
    pub(super) fn error(&self, at: usize, text: &str) -> String {
        format!("proto: ({}): {text}", self.position(at))
    }

    /// protojson's error message for an unexpected token.
    pub(super) fn unexpected(&self, token: &JsonToken<'_>) -> String {
        self.syntax_error(token.at, &format!("unexpected token {}", token.source_text()))
    }

    fn syntax_error(&self, at: usize, text: &str) -> String {
        format!("proto: syntax error ({}): {text}", self.position(at))
    }

    /// The line and the column, which counts code points. Both begin with 1.
    fn position(&self, at: usize) -> String {
        let before = &self.json[..at];
        let lines = before.iter().filter(|byte| **byte == b'\n').count();
        let line = before.rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
        // As in Go, each invalid UTF-8 byte counts as one column.
        let letters: usize =
            line.utf8_chunks().map(|chunk| chunk.valid().chars().count() + chunk.invalid().len()).sum();
        format!("line {}:{}", lines + 1, letters + 1)
    }
}

/// True for a byte that can continue a number or a literal, by protojson's rule.
fn continues_literal(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.' | b'_')
}

/// Parses the four hex digits of a `\u` escape.
fn code_unit(digits: &[u8]) -> Option<u16> {
    u16::from_str_radix(std::str::from_utf8(digits.get(..4)?).ok()?, 16).ok()
}

/// The value of the number at the start of `text`, if it is an integer. As in protojson, the exponent may have no
/// digits, and what follows the number is ignored if a delimiter separates it.
pub(super) fn integer(text: &[u8]) -> Option<i128> {
    let (is_negative, text) = text.strip_prefix(b"-").map_or((false, text), |rest| (true, rest));
    let digits = |text: &[u8]| text.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let whole_len = if text.first() == Some(&b'0') { 1 } else { digits(text) };
    let (whole, mut rest) = text.split_at(whole_len);
    let mut fraction: &[u8] = b"";
    if let [b'.', after @ ..] = rest
        && digits(after) > 0
    {
        (fraction, rest) = after.split_at(digits(after));
    }
    let mut exponent: &[u8] = b"";
    if let [b'e' | b'E', after @ ..] = rest
        && !after.is_empty()
    {
        let sign = usize::from(matches!(after[0], b'+' | b'-'));
        (exponent, rest) = after.split_at(sign + digits(&after[sign..]));
    }
    let is_complete = !whole.is_empty() && !matches!(exponent, b"+" | b"-");
    if !is_complete || rest.first().is_some_and(|byte| continues_literal(*byte)) {
        return None;
    }
    let whole = if whole == b"0" { b"" } else { whole };
    let zeros = fraction.iter().rev().take_while(|digit| **digit == b'0').count();
    let fraction = &fraction[..fraction.len() - zeros];
    if whole.is_empty() && fraction.is_empty() {
        return Some(0);
    }
    let exponent: i32 = match exponent {
        b"" => 0,
        digits => std::str::from_utf8(digits).ok()?.parse().ok()?,
    };
    let shift = usize::try_from(exponent.unsigned_abs()).ok()?;
    let mut all = whole.to_vec();
    if exponent >= 0 {
        // No field takes more digits than this.
        if fraction.len() > shift || whole.len() + shift > UINT64_DIGITS {
            return None;
        }
        all.extend_from_slice(fraction);
        all.resize(whole.len() + shift, b'0');
    } else {
        if !fraction.is_empty() {
            return None;
        }
        let left = whole.len().checked_sub(shift)?;
        if all.split_off(left).iter().any(|digit| *digit != b'0') {
            return None;
        }
    }
    let value: i128 = std::str::from_utf8(&all).ok()?.parse().ok()?;
    Some(if is_negative { -value } else { value })
}

/// The number of digits of the greatest `uint64`.
const UINT64_DIGITS: usize = 20;
