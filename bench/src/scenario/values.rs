//! Parses human-readable durations and sizes.

use std::fmt;
use std::time::Duration;

use serde::de::{self, Deserialize, Deserializer, Visitor};

/// A time, such as `500ms`, `10s`, `1h` or `1m30s`. A number without a unit means seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TimeSpan(pub Duration);

/// A number of bytes, such as `256`, `4KiB` or `1MB`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteSize(pub usize);

const TIMES: [(&str, f64); 6] =
    [("us", 1e-6), ("ms", 1e-3), ("s", 1.0), ("m", 60.0), ("h", 3_600.0), ("", 1.0)];
/// 1 GiB. gRPC can't carry a 2 GiB message, and the tool holds several copies of a value.
const SIZE_MAX: f64 = 1_073_741_824.0;
const SIZES: [(&str, f64); 12] = [
    ("KiB", 1_024.0),
    ("MiB", 1_048_576.0),
    ("GiB", 1_073_741_824.0),
    ("TiB", 1_099_511_627_776.0),
    ("KB", 1e3),
    ("kB", 1e3),
    ("MB", 1e6),
    ("GB", 1e9),
    ("TB", 1e12),
    ("k", 1_024.0),
    ("B", 1.0),
    ("", 1.0),
];

/// Parses a number followed by one of these units, and multiplies it by the unit's factor.
fn parse_with_unit(text: &str, units: &[(&str, f64)]) -> Option<f64> {
    let at = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(at);
    let (_, factor) = units.iter().find(|(known, _)| *known == unit.trim())?;
    Some(number.parse::<f64>().ok()? * factor)
}

/// Parses one duration, or a sum such as `1m30s`, into seconds.
fn read_seconds(text: &str) -> Option<f64> {
    let unit = text.find(|c: char| c.is_ascii_alphabetic()).unwrap_or(text.len());
    let Some(next) = text[unit..].find(|c: char| c.is_ascii_digit()) else {
        return parse_with_unit(text, &TIMES);
    };
    let (first, rest) = text.split_at(unit + next);
    // The trailing number in `1m30` is ambiguous.
    let rest = Some(rest).filter(|rest| rest.ends_with(|c: char| c.is_ascii_alphabetic()))?;
    Some(parse_with_unit(first, &TIMES)? + read_seconds(rest)?)
}

impl std::str::FromStr for TimeSpan {
    type Err = String;

    fn from_str(text: &str) -> Result<TimeSpan, String> {
        read_seconds(text)
            .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok())
            .map(TimeSpan)
            .ok_or_else(|| {
                format!("invalid duration `{text}`: expected a value such as `500ms`, `10s` or `2m`")
            })
    }
}

impl std::str::FromStr for ByteSize {
    type Err = String;

    fn from_str(text: &str) -> Result<ByteSize, String> {
        match parse_with_unit(text, &SIZES) {
            Some(bytes @ ..=SIZE_MAX) => Ok(ByteSize(bytes as usize)),
            Some(_) => Err(format!("`{text}` is too large: the maximum size is 1GiB")),
            None => Err(format!("invalid size `{text}`: expected a value such as `256` or `4KiB`")),
        }
    }
}

/// Deserializes a string or a number through the type's [`std::str::FromStr`].
struct FromStrVisitor<T>(std::marker::PhantomData<T>);

impl<T: std::str::FromStr<Err = String>> Visitor<'_> for FromStrVisitor<T> {
    type Value = T;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a number, or a string with a number and its unit")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<T, E> {
        number.to_string().parse().map_err(E::custom)
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<T, E> {
        number.to_string().parse().map_err(E::custom)
    }

    fn visit_f64<E: de::Error>(self, number: f64) -> Result<T, E> {
        number.to_string().parse().map_err(E::custom)
    }
}

impl<'de> Deserialize<'de> for TimeSpan {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<TimeSpan, D::Error> {
        from.deserialize_any(FromStrVisitor(std::marker::PhantomData))
    }
}

impl<'de> Deserialize<'de> for ByteSize {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<ByteSize, D::Error> {
        from.deserialize_any(FromStrVisitor(std::marker::PhantomData))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units() {
        for (text, milliseconds) in [
            ("500ms", 500),
            ("1.5s", 1_500),
            ("2m", 120_000),
            ("3", 3_000),
            ("1 h", 3_600_000),
            ("1m30s", 90_000),
            ("1h 2m3.5s", 3_723_500),
        ] {
            assert_eq!(text.parse(), Ok(TimeSpan(Duration::from_millis(milliseconds))));
        }
        for (text, bytes) in [("4KiB", 4_096), ("1MB", 1_000_000), ("256", 256), ("2k", 2_048)] {
            assert_eq!(text.parse(), Ok(ByteSize(bytes)));
        }
        assert_eq!("1GiB".parse(), Ok(ByteSize(1 << 30)));
        for (text, why) in [("100GiB", "is too large"), ("2000MB", "is too large"), ("1 ton", "invalid size")]
        {
            assert!(text.parse::<ByteSize>().is_err_and(|said| said.contains(why)), "{text}");
        }
        for text in ["", "s", "5 days", "-1s", "1.2.3s", "1m30", "1e3s"] {
            assert!(text.parse::<TimeSpan>().is_err(), "{text}");
        }
    }
}
