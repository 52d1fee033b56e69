//! Finds the end of a JSON value, and rejects malformed JSON with the messages of Go's `encoding/json`, which
//! reads the bodies of etcd's gateway before protojson does. String contents are checked later (`tokens`).

use std::ops::Range;

use etchd_protocol::wire::grpc::status::quote;
use etchd_stdx::limits::http2::JSON_LEVELS_MAX;

/// Finds the first value. `None` if there is only white space. Everything after the value is ignored.
///
/// # Errors
/// The syntax error, in Go's words.
pub(super) fn first_value(json: &[u8]) -> Result<Option<Range<usize>>, String> {
    let mut scanner = JsonScanner { json, at: 0 };
    let Some(_) = scanner.peek() else { return Ok(None) };
    let begin = scanner.at;
    scanner.value()?;
    Ok(Some(begin..scanner.at))
}

struct JsonScanner<'a> {
    json: &'a [u8],
    at: usize,
}

/// The bracket with which an open list or object ends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ClosingBracket {
    List = b']' as isize,
    Object = b'}' as isize,
}

impl JsonScanner<'_> {
    /// Skips whitespace, and returns the next byte without consuming it.
    fn peek(&mut self) -> Option<u8> {
        while let Some(b' ' | b'\t' | b'\r' | b'\n') = self.json.get(self.at) {
            self.at += 1;
        }
        self.json.get(self.at).copied()
    }

    fn peek_or_eof(&mut self) -> Result<u8, String> {
        self.peek().ok_or_else(eof_error)
    }

    /// Consumes the next byte, even if it is whitespace.
    fn next(&mut self) -> Result<u8, String> {
        let byte = self.json.get(self.at).copied().ok_or_else(eof_error)?;
        self.at += 1;
        Ok(byte)
    }

    /// Consumes one value, with at most `JSON_LEVELS_MAX` levels of nesting.
    fn value(&mut self) -> Result<(), String> {
        let mut open: Vec<ClosingBracket> = Vec::new();
        loop {
            let first = self.peek_or_eof()?;
            if let b'[' | b'{' = first {
                self.at += 1;
                if open.len() == JSON_LEVELS_MAX {
                    return Err(unexpected(first, "exceeded max depth"));
                }
                let kind = if first == b'[' { ClosingBracket::List } else { ClosingBracket::Object };
                open.push(kind);
                if self.peek_or_eof()? != kind as u8 {
                    if kind == ClosingBracket::Object {
                        self.key()?;
                    }
                    continue;
                }
            } else {
                self.scalar(first)?;
            }
            // A value has ended, or the next byte ends an empty list or object.
            loop {
                let Some(&kind) = open.last() else { return Ok(()) };
                let next = self.peek_or_eof()?;
                if next == kind as u8 {
                    self.at += 1;
                    open.pop();
                    continue;
                }
                if next != b',' {
                    let after =
                        if kind == ClosingBracket::List { "array element" } else { "object key:value pair" };
                    return Err(unexpected(next, &format!("after {after}")));
                }
                self.at += 1;
                if kind == ClosingBracket::Object {
                    self.key()?;
                }
                break;
            }
        }
    }

    /// Consumes an object's key and the colon.
    fn key(&mut self) -> Result<(), String> {
        let first = self.peek_or_eof()?;
        if first != b'"' {
            return Err(unexpected(first, "looking for beginning of object key string"));
        }
        self.string()?;
        match self.peek_or_eof()? {
            b':' => self.at += 1,
            other => return Err(unexpected(other, "after object key")),
        }
        Ok(())
    }

    /// Consumes a string, a number, `true`, `false` or `null`. `first` is its first byte, which is not consumed yet.
    fn scalar(&mut self, first: u8) -> Result<(), String> {
        match first {
            b'"' => self.string(),
            b'-' | b'0'..=b'9' => self.number(),
            b't' => self.skip_literal("true"),
            b'f' => self.skip_literal("false"),
            b'n' => self.skip_literal("null"),
            other => Err(unexpected(other, "looking for beginning of value")),
        }
    }

    /// Consumes the literal `word`, whose first byte the caller has checked.
    fn skip_literal(&mut self, word: &str) -> Result<(), String> {
        self.at += 1;
        for expected in &word.as_bytes()[1..] {
            let next = self.next()?;
            if next != *expected {
                let context = format!("in literal {word} (expecting '{}')", char::from(*expected));
                return Err(unexpected(next, &context));
            }
        }
        Ok(())
    }

    /// Consumes a string, starting at its opening quote. Checks the syntax of escapes, but not the UTF-8.
    fn string(&mut self) -> Result<(), String> {
        self.at += 1;
        loop {
            let plain =
                self.json[self.at..].iter().take_while(|byte| !matches!(byte, 0..0x20 | b'"' | b'\\'));
            self.at += plain.count();
            match self.next()? {
                b'"' => return Ok(()),
                b'\\' => match self.next()? {
                    b'b' | b'f' | b'n' | b'r' | b't' | b'\\' | b'/' | b'"' => {}
                    b'u' => {
                        for _ in 0..4 {
                            let digit = self.next()?;
                            if !digit.is_ascii_hexdigit() {
                                return Err(unexpected(digit, "in \\u hexadecimal character escape"));
                            }
                        }
                    }
                    other => return Err(unexpected(other, "in string escape code")),
                },
                control => return Err(unexpected(control, "in string literal")),
            }
        }
    }

    /// Consumes a number. The caller checks what follows it.
    fn number(&mut self) -> Result<(), String> {
        if self.json[self.at] == b'-' {
            self.at += 1;
            self.expect_digit("in numeric literal")?;
            // The digit is read again below, because no other digit may follow a leading zero.
            self.at -= 1;
        }
        if self.next()? != b'0' {
            self.digits();
        }
        if self.json.get(self.at) == Some(&b'.') {
            self.at += 1;
            self.expect_digit("after decimal point in numeric literal")?;
            self.digits();
        }
        if let Some(b'e' | b'E') = self.json.get(self.at) {
            self.at += 1;
            if let Some(b'+' | b'-') = self.json.get(self.at) {
                self.at += 1;
            }
            self.expect_digit("in exponent of numeric literal")?;
            self.digits();
        }
        Ok(())
    }

    /// Consumes one digit. `context` ends the error message if there is none.
    fn expect_digit(&mut self, context: &str) -> Result<(), String> {
        let next = self.next()?;
        if next.is_ascii_digit() { Ok(()) } else { Err(unexpected(next, context)) }
    }

    /// Consumes zero or more digits.
    fn digits(&mut self) {
        self.at += self.json[self.at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    }
}

fn eof_error() -> String {
    "unexpected EOF".to_owned()
}

/// Go's error message for an invalid character, with Go's quoting.
fn unexpected(byte: u8, context: &str) -> String {
    let shown = match byte {
        b'\'' => "\\'".to_owned(),
        b'"' => "\"".to_owned(),
        _ => {
            let quoted = quote(char::from(byte).encode_utf8(&mut [0; 2]).as_bytes());
            quoted[1..quoted.len() - 1].to_owned()
        }
    };
    format!("invalid character '{shown}' {context}")
}
