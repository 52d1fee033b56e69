//! Parses durations for all subcommands. The server's own flags follow Go's syntax instead, as etcd's do.
//!
//! It accepts all of Go's notation, plus spelled-out units, spaces, uppercase, and units larger than an hour.

use std::time::Duration;

const SECOND: i128 = 1_000_000_000;
const DAY: i128 = 86_400 * SECOND;
/// Durations are capped at this, which is effectively forever and fits in 63 bits of nanoseconds.
const LONGEST: i128 = 100_000 * DAY;

/// The nanoseconds of each unit, and its names. A month has 30.44 days, and a year 365.25.
const UNITS: [(i128, &[&str]); 10] = [
    (1, &["ns", "nsec", "nanos", "nanosecond", "nanoseconds"]),
    (1_000, &["us", "µs", "μs", "usec", "microsecond", "microseconds"]),
    (1_000_000, &["ms", "msec", "millis", "millisecond", "milliseconds"]),
    (SECOND, &["s", "sec", "secs", "second", "seconds"]),
    (60 * SECOND, &["m", "min", "mins", "minute", "minutes"]),
    (3_600 * SECOND, &["h", "hr", "hrs", "hour", "hours"]),
    (DAY, &["d", "day", "days"]),
    (7 * DAY, &["w", "wk", "wks", "week", "weeks"]),
    (2_630_016 * SECOND, &["month", "months"]),
    (31_557_600 * SECOND, &["y", "yr", "yrs", "year", "years"]),
];

const NO_SPAN: &str = "is not a duration such as 500ms, 90m or 7d";
const AMBIGUOUS: &str = "uses the unit M, which could mean minutes or months; write min or months";

/// Parses a duration such as `1h30m`, `7D` or `1.5 days`. It may be zero, and is capped at 100,000 days.
///
/// # Errors
/// The problem, phrased to follow the input in a message.
pub fn parse(text: &str) -> Result<Duration, &'static str> {
    let text = text.trim();
    let (mut rest, mut total) = (text.strip_prefix('+').unwrap_or(text), 0);
    if rest == "0" {
        return Ok(Duration::ZERO);
    }
    loop {
        let number = take_while(&mut rest, |letter| letter.is_ascii_digit() || letter == '.');
        let unit = match take_while(&mut rest, char::is_alphabetic) {
            "M" => return Err(AMBIGUOUS),
            unit => unit.to_ascii_lowercase(),
        };
        let (scale, _) = UNITS.iter().find(|(_, names)| names.contains(&unit.as_str())).ok_or(NO_SPAN)?;
        total = LONGEST.min(total + scaled(number, *scale).ok_or(NO_SPAN)?);
        if rest.is_empty() {
            return Ok(Duration::from_nanos(total.try_into().expect("the longest span fits")));
        }
    }
}

/// Parses the value of a flag that must be a positive duration.
///
/// # Errors
/// A message that names the flag, and is safe to print in a terminal.
pub fn above_zero(flag: &str, text: &str) -> Result<Duration, String> {
    parse(text)
        .and_then(|span| if span.is_zero() { Err("must be greater than zero") } else { Ok(span) })
        .map_err(|why| format!("--{flag}: {text:?} {why}"))
}

/// Multiplies a decimal such as `1.5` by `scale`, rounding down. `None` if it is not a valid number.
pub fn scaled(number: &str, scale: i128) -> Option<i128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return None;
    }
    let whole: i128 = if whole.is_empty() { 0 } else { i128::from(whole.parse::<u64>().ok()?) };
    // Digits after the fifteenth are less than a nanosecond or a byte in any unit.
    let kept = &fraction[..fraction.len().min(15)];
    let fraction: i128 = if kept.is_empty() {
        0
    } else {
        i128::from(kept.parse::<u64>().ok()?) * scale / 10_i128.pow(u32::try_from(kept.len()).ok()?)
    };
    Some(whole * scale + fraction)
}

/// Consumes the leading characters that match `is_wanted`, and any whitespace after them.
fn take_while<'a>(rest: &mut &'a str, is_wanted: impl Fn(char) -> bool) -> &'a str {
    let (taken, tail) = rest.split_at(rest.find(|letter| !is_wanted(letter)).unwrap_or(rest.len()));
    *rest = tail.trim_start();
    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spans_are_read_as_people_write_them() {
        for text in ["7d", "7D", " 7 Days\r\n", "1w", "168h", "+6d 23H60m", "6.5d .5d", "10080 MIN"] {
            assert_eq!(parse(text), Ok(Duration::from_secs(604_800)), "{text}");
        }
        for text in ["5M", "5 M", "1h30M", "1M2d"] {
            assert_eq!(parse(text), Err(AMBIGUOUS), "{text}");
        }
        for text in ["", "+", "5", "1h30", "1 5m", "1,5h", "-1s", "d", "1.2.3s", "1 m s"] {
            assert_eq!(parse(text), Err(NO_SPAN), "{text}");
        }
        assert_eq!(parse("18446744073709551615y"), parse("100000d"));
        assert_eq!(above_zero("keep", "0s"), Err("--keep: \"0s\" must be greater than zero".to_owned()));
    }
}
