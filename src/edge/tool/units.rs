//! Compact number formats for tables. The output is ASCII, so one byte is one column.

use std::time::Duration;

/// Divides a number by `step` until it has at most three digits, and appends the matching unit.
fn format_scaled(mut number: f64, step: f64, units: &[&str]) -> String {
    let mut unit = 0;
    while number >= 999.5 && unit + 1 < units.len() {
        number /= step;
        unit += 1;
    }
    let decimals = usize::from(number < 9.95 && (number - number.round()).abs() >= 0.05);
    format!("{number:.decimals$}{}", units[unit])
}

/// A count or a rate, such as `12k`.
pub fn count(number: f64) -> String {
    format_scaled(number, 1_000.0, &["", "k", "M", "G"])
}

/// Bytes, such as `1.5 MiB`.
pub fn bytes(number: f64) -> String {
    format_scaled(number, 1_024.0, &[" B", " KiB", " MiB", " GiB", " TiB"])
}

/// Bytes in at most four columns, such as `1.5M`. The units are powers of 1,024, as in `--quota-backend-bytes`.
pub fn short_bytes(number: u64) -> String {
    format_scaled(number as f64, 1_024.0, &["B", "K", "M", "G", "T", "P", "E"])
}

/// A fraction as a percentage, such as `35%`.
pub fn percent(part: f64) -> String {
    format!("{:.0}%", 100.0 * part)
}

/// Formats nanoseconds as milliseconds. Anything below 0.1 ms is shown as `<0.1`, because a member reads its clock
/// only once per event loop turn.
pub fn milliseconds(nanoseconds: u64) -> String {
    if nanoseconds < 100_000 { "<0.1".to_owned() } else { count(nanoseconds as f64 / 1e6) }
}

/// A duration in the largest suitable unit, rounded down, such as `47 hours`.
pub fn span(time: Duration) -> String {
    let (number, unit) = match time.as_secs() {
        seconds @ ..120 => (seconds, "second"),
        seconds @ ..7_200 => (seconds / 60, "minute"),
        seconds @ ..259_200 => (seconds / 3_600, "hour"),
        seconds => (seconds / 86_400, "day"),
    };
    format!("{number} {unit}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short() {
        assert_eq!(
            [0.0, 0.34, 7.0, 9.96, 999.4, 999.6, 12_345.0].map(count),
            ["0", "0.3", "7", "10", "999", "1k", "12k"]
        );
        assert_eq!([512.0, 1_536.0, 1e9].map(bytes), ["512 B", "1.5 KiB", "954 MiB"]);
        assert_eq!([0, 100_000, 2 << 30, u64::MAX].map(short_bytes), ["0B", "98K", "2G", "16E"]);
    }
}
