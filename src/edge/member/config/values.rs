//! Parses values exactly as Go's `flag` package does. These notations are part of etcd's interface: existing
//! manifests use `0x10`, `1_000`, `1h30m` and `T`. Sizes may also have a unit, which etcd does not support.

use etchd_consensus::cluster::urls::UrlError;
use etchd_tool::spans::scaled;

/// The error for an invalid value. This is the text that etcd prints after the flag's name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueError(pub String);

impl From<UrlError> for ValueError {
    fn from(UrlError(text): UrlError) -> ValueError {
        ValueError(text)
    }
}

impl ValueError {
    /// The error for malformed text, in Go's wording.
    fn syntax() -> ValueError {
        ValueError("parse error".to_owned())
    }

    /// The error for a number that is out of range, in Go's wording.
    fn range() -> ValueError {
        ValueError("value out of range".to_owned())
    }
}

impl std::fmt::Display for ValueError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

/// Why digits are not a valid number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NumberError {
    Syntax,
    Range,
}

impl From<NumberError> for ValueError {
    fn from(error: NumberError) -> ValueError {
        match error {
            NumberError::Syntax => ValueError::syntax(),
            NumberError::Range => ValueError::range(),
        }
    }
}

/// Parses a boolean, such as `1`, `t`, `T`, `TRUE`, `true` or `True`.
pub fn parse_bool(text: &str) -> Result<bool, ValueError> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Ok(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Ok(false),
        _ => Err(ValueError::syntax()),
    }
}

/// Parses an unsigned number. It is decimal, or begins with `0x`, `0o` (or only a zero) or `0b`, and can have
/// underscores between digits.
pub fn parse_uint(text: &str) -> Result<u64, ValueError> {
    Ok(parse_go_unsigned(text)?)
}

/// Parses a signed number in the notations of [`parse_uint`].
pub fn parse_int(text: &str) -> Result<i64, ValueError> {
    let (negative, magnitude) = match text.as_bytes().first() {
        Some(b'-') => (true, parse_go_unsigned(&text[1..])?),
        Some(b'+') => (false, parse_go_unsigned(&text[1..])?),
        _ => (false, parse_go_unsigned(text)?),
    };
    let signed = if negative { -i128::from(magnitude) } else { i128::from(magnitude) };
    i64::try_from(signed).map_err(|_| ValueError::range())
}

/// Parses an unsigned 32-bit number. etcd's error messages differ for this type.
pub fn parse_uint32(text: &str) -> Result<u32, ValueError> {
    parse_go_unsigned(text).and_then(|number| u32::try_from(number).map_err(|_| NumberError::Range)).map_err(
        |error| {
            let reason = match error {
                NumberError::Syntax => "invalid syntax",
                NumberError::Range => "value out of range",
            };
            ValueError(format!("strconv.ParseUint: parsing {text:?}: {reason}"))
        },
    )
}

/// Parses a size in bytes: a number as for [`parse_uint`], or a decimal one with a unit. As in GNU tools, `8G`,
/// `8Gi` and `8GiB` use powers of 1,024, and `8GB` uses powers of 1,000.
pub fn parse_size(text: &str) -> Result<u64, ValueError> {
    match parse_go_unsigned(text) {
        Err(NumberError::Syntax) => {}
        plain => return Ok(plain?),
    }
    let (number, unit) = text.split_at(text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len()));
    let scale = match unit.to_ascii_lowercase().as_bytes() {
        b"b" => 1,
        [prefix, rest @ ..] => {
            let power =
                b"kmgt".iter().zip(1..).find(|(known, _)| *known == prefix).ok_or_else(ValueError::syntax)?.1;
            match rest {
                b"" | b"i" | b"ib" => 1_024_i128.pow(power),
                b"b" => 1_000_i128.pow(power),
                _ => return Err(ValueError::syntax()),
            }
        }
        [] => return Err(ValueError::syntax()),
    };
    let number = number.strip_suffix(' ').unwrap_or(number);
    let is_decimal = number.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let bytes = is_decimal.then(|| scaled(number, scale)).flatten().ok_or_else(ValueError::syntax)?;
    u64::try_from(bytes).map_err(|_| ValueError::range())
}

/// Parses a number of bytes like [`parse_size`], or a number with a sign like [`parse_int`].
pub fn parse_signed_size(text: &str) -> Result<i64, ValueError> {
    if text.starts_with(['-', '+']) {
        return parse_int(text);
    }
    i64::try_from(parse_size(text)?).map_err(|_| ValueError::range())
}

fn parse_go_unsigned(text: &str) -> Result<u64, NumberError> {
    let lower = text.to_ascii_lowercase();
    let (radix, body) = match lower.as_bytes() {
        [b'0', b'x', ..] => (16, &lower[2..]),
        [b'0', b'o', ..] => (8, &lower[2..]),
        [b'0', b'b', ..] => (2, &lower[2..]),
        [b'0', _, ..] => (8, &lower[1..]),
        _ => (10, &lower[..]),
    };
    // An underscore has to stand between two digits. The prefix counts as a digit.
    let underscore_first_allowed = body.len() < lower.len();
    if body.ends_with('_') || body.contains("__") || (body.starts_with('_') && !underscore_first_allowed) {
        return Err(NumberError::Syntax);
    }
    let body = body.replace('_', "");
    if body.is_empty() || !body.chars().all(|digit| digit.is_digit(radix)) {
        return Err(NumberError::Syntax);
    }
    u64::from_str_radix(&body, radix).map_err(|_| NumberError::Range)
}

/// Parses a duration such as `1h30m` or `-1.5s` into nanoseconds. Only `0` may omit the unit.
pub fn parse_duration(text: &str) -> Result<i64, ValueError> {
    let (negative, mut rest) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        _ => (false, text),
    };
    if rest == "0" {
        return Ok(0);
    }
    if rest.is_empty() {
        return Err(ValueError::syntax());
    }
    let mut total: i128 = 0;
    while !rest.is_empty() {
        let number_length = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
        let (number, tail) = rest.split_at(number_length);
        let unit_length = tail.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(tail.len());
        let (unit, tail) = tail.split_at(unit_length);
        total += duration_part_nanoseconds(number, unit).ok_or_else(ValueError::syntax)?;
        if total > i128::from(i64::MAX) {
            return Err(ValueError::syntax());
        }
        rest = tail;
    }
    i64::try_from(if negative { -total } else { total }).map_err(|_| ValueError::syntax())
}

/// Converts one number and unit of a duration to nanoseconds.
fn duration_part_nanoseconds(number: &str, unit: &str) -> Option<i128> {
    let scale: i128 = match unit {
        "ns" => 1,
        "us" | "µs" | "μs" => 1_000,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        _ => return None,
    };
    scaled(number, scale)
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_stdx::prng::Prng;
    use etchd_tool::spans;
    use std::time::Duration;

    #[test]
    fn numbers() {
        let table: &[(&str, Result<u64, &str>)] = &[
            ("0", Ok(0)),
            ("10", Ok(10)),
            ("1_0", Ok(10)),
            ("0x1F", Ok(31)),
            ("0X_1f", Ok(31)),
            ("0o17", Ok(15)),
            ("017", Ok(15)),
            ("0_7", Ok(7)),
            ("0b11", Ok(3)),
            ("18446744073709551615", Ok(u64::MAX)),
            ("18446744073709551616", Err("value out of range")),
            ("", Err("parse error")),
            ("0x", Err("parse error")),
            ("-1", Err("parse error")),
            ("+1", Err("parse error")),
            ("08", Err("parse error")),
            ("_1", Err("parse error")),
            ("1__0", Err("parse error")),
            ("1_", Err("parse error")),
            ("1.5", Err("parse error")),
            (" 1", Err("parse error")),
        ];
        for (text, expected) in table {
            let got = parse_uint(text);
            assert_eq!(got, expected.map_err(|error| ValueError(error.to_owned())), "{text:?}");
        }
    }

    #[test]
    fn sizes() {
        for text in [
            "8G",
            "8g",
            "8Gi",
            "8GiB",
            "8 GiB",
            "8192M",
            "0.0078125T",
            "8589934592",
            "0x2_0000_0000",
            "8589934592B",
        ] {
            assert_eq!((parse_size(text), parse_signed_size(text)), (Ok(8 << 30), Ok(8 << 30)), "{text}");
        }
        assert_eq!(["8GB", "1.5kB", "0x1B"].map(parse_size), [8_000_000_000, 1_500, 27].map(Ok));
        for text in
            ["", "G", "8X", "8GG", "8Gbit", "1e9", "-8G", "1.5", "1.2.3M", " 8G", "1.+5M", "8\u{e4}G", "0x8G"]
        {
            assert_eq!(parse_size(text), Err(ValueError::syntax()), "{text}");
        }
        assert_eq!(parse_size("99999999T"), Err(ValueError::range()));
        assert_eq!(["-1", "9999999T"].map(parse_signed_size), [Ok(-1), Err(ValueError::range())]);
    }

    #[test]
    fn signed_numbers() {
        assert_eq!(parse_int("-0x10"), Ok(-16));
        assert_eq!(parse_int("+7"), Ok(7));
        assert_eq!(parse_int("-9223372036854775808"), Ok(i64::MIN));
        assert_eq!(parse_int("9223372036854775808"), Err(ValueError::range()));
        assert_eq!(parse_int("--1"), Err(ValueError::syntax()));
    }

    #[test]
    fn numbers_of_32_bits_have_their_own_words() {
        assert_eq!(parse_uint32("4294967295"), Ok(u32::MAX));
        let error = parse_uint32("4294967296").unwrap_err();
        assert_eq!(error.0, "strconv.ParseUint: parsing \"4294967296\": value out of range");
        let error = parse_uint32("x").unwrap_err();
        assert_eq!(error.0, "strconv.ParseUint: parsing \"x\": invalid syntax");
    }

    #[test]
    fn durations() {
        let second = 1_000_000_000;
        let table: &[(&str, Option<i64>)] = &[
            ("0", Some(0)),
            ("-0", Some(0)),
            ("5s", Some(5 * second)),
            ("1h30m", Some(5400 * second)),
            ("100ms", Some(second / 10)),
            ("1.5h", Some(5400 * second)),
            (".5s", Some(second / 2)),
            ("5.s", Some(5 * second)),
            ("-1m", Some(-60 * second)),
            ("1us", Some(1000)),
            ("1µs", Some(1000)),
            ("", None),
            ("5", None),
            ("5q", None),
            (".s", None),
            ("1.5.h", None),
            ("s", None),
            ("1s2", None),
            ("9223372037s", None),
            ("99999999999999999999h", None),
        ];
        for (text, expected) in table {
            assert_eq!(parse_duration(text).ok(), *expected, "{text:?}");
        }
    }

    #[test]
    fn booleans() {
        for text in ["1", "t", "T", "TRUE", "true", "True"] {
            assert_eq!(parse_bool(text), Ok(true));
        }
        for text in ["0", "f", "F", "FALSE", "false", "False"] {
            assert_eq!(parse_bool(text), Ok(false));
        }
        for text in ["", "yes", "TRue", "on"] {
            assert_eq!(parse_bool(text), Err(ValueError::syntax()));
        }
    }

    #[test]
    fn any_span_is_read_or_rejected_and_means_what_it_does_in_go() {
        let pieces: Vec<&str> = "0|1|59|.|18446744073709551615|s|m|h|ns|µs|y|M| |\r|+|é".split('|').collect();
        let (mut prng, mut compared) = (Prng::new(1), 0);
        for round in 0..100_000 {
            let text: String = (0..round % 7).map(|_| pieces[prng.below(16) as usize]).collect();
            let read = spans::parse(&text);
            assert!(read.is_err() || !text.contains('M') || text.contains("Ms"), "{text:?}");
            assert_eq!(spans::parse(&format!(" {text}\r")), read, "{text:?}");
            if let Ok(nanoseconds) = parse_duration(&text) {
                assert_eq!(read, Ok(Duration::from_nanos(nanoseconds.cast_unsigned())), "{text:?}");
                compared += 1;
            }
        }
        assert!(compared > 1_000, "{compared}");
    }
}
