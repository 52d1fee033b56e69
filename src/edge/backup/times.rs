//! Parses and formats human-readable times and durations. All output is in UTC.

use std::time::Duration;
use std::{env, fs};

use jiff::civil::{self, Date};
use jiff::fmt::strtime;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};

use etchd_backup_core::names::BackupTime;
use etchd_platform::os::clock::Clock;
use etchd_stdx::time::timestamp;
use etchd_tool::command_line::CommandLine;
use etchd_tool::output::complain;
use etchd_tool::spans;

/// Converts milliseconds of Unix time to a `Timestamp`.
fn to_timestamp(time: BackupTime) -> Timestamp {
    timestamp(Duration::from_millis(time))
}

/// Formats a time in UTC with milliseconds, such as `2026-05-04 14:03:20.417`.
pub(crate) fn format_utc(time: BackupTime) -> String {
    to_timestamp(time).strftime("%F %T%.3f").to_string()
}

/// A time in the form `2026-05-04T14:03:20.417Z`.
pub(crate) fn rfc_3339(time: BackupTime) -> String {
    format!("{:.3}", to_timestamp(time))
}

/// Formats a duration in the largest unit that gives a whole number, such as `7 days` or `90 minutes`.
pub(crate) fn in_words(span: Duration) -> String {
    let (mut number, mut unit) = (span.as_nanos(), "nanosecond");
    for (factor, larger) in [
        (1_000, "microsecond"),
        (1_000, "millisecond"),
        (1_000, "second"),
        (60, "minute"),
        (60, "hour"),
        (24, "day"),
    ] {
        if !number.is_multiple_of(factor) {
            break;
        }
        number /= factor;
        unit = larger;
    }
    format!("{number} {unit}{}", if number == 1 { "" } else { "s" })
}

/// Parses a flag as a positive duration; `None` if it is not given. For `--keep` only, the unit `M` is read as
/// months, with a warning.
///
/// # Errors
/// The value is not a positive duration.
pub(crate) fn span_of(line: &CommandLine, flag: &str) -> Result<Option<Duration>, String> {
    let read = |text: &str| {
        spans::above_zero(flag, text).or_else(|rejection| {
            if flag != "keep" {
                return Err(rejection);
            }
            // A backup with `--keep 6M` must still start after an upgrade, and reading `M` as months loses no
            // data.
            let months = spans::above_zero(flag, &text.replace('M', "months")).ok();
            months
                .inspect(|_| complain(&format!("warning: {rejection}. Interpreting it as months")))
                .ok_or(rejection)
        })
    };
    line.text(flag)?.map(read).transpose()
}

/// Parses a flag as a point in time; `None` if it is not given.
///
/// # Errors
/// It is not a time, or it is a local time that is ambiguous, was skipped, or is in an unknown zone.
pub(crate) fn time_of(line: &CommandLine, flag: &str) -> Result<Option<BackupTime>, String> {
    let Some(text) = line.text(flag)? else { return Ok(None) };
    let is_utc = || is_utc_without_tzdata(env::var("TZ").ok().as_deref(), "/etc/localtime");
    let local = TimeZone::try_system().ok().or_else(|| is_utc().then_some(TimeZone::UTC));
    let time = parse(text, local.as_ref(), Clock.unix_millis());
    time.map(Some).map_err(|why| format!("--{flag}: {text:?} {why}"))
}

/// True if the local time zone is UTC or not configured. It looks only at names, because most containers have no
/// tzdata. `variable` is the value of `TZ`, which takes precedence over `system_file`.
fn is_utc_without_tzdata(variable: Option<&str>, system_file: &str) -> bool {
    const UTC_NAMES: [&str; 6] = ["UTC", "UCT", "GMT", "Greenwich", "Universal", "Zulu"];
    let zone = variable.filter(|zone| *zone != "localtime").unwrap_or(system_file);
    let name = zone.strip_prefix(':').unwrap_or(zone);
    let is_unconfigured = name.is_empty() || name == system_file && fs::symlink_metadata(name).is_err();
    let path = fs::read_link(name).unwrap_or_else(|_| name.into());
    is_unconfigured
        || path.file_name().is_some_and(|file| UTC_NAMES.iter().any(|utc| file.eq_ignore_ascii_case(utc)))
}

const UNKNOWN_ZONE: &str = "is a local time, but the time zone in TZ or /etc/localtime is unknown; \
     add UTC or an offset such as +02:00, or install tzdata";

const NO_TIME: &str = "is not a valid time such as 14:03, \"2026-05-04 14:03:20 UTC\", \"yesterday 2pm\" \
    or \"10m ago\"; a time zone must be UTC or an offset such as +02:00";

/// Parses `now`, `DURATION ago`, or a time with an optional zone suffix. `local` is `None` if the local zone is
/// unknown. The error is worded to follow the input.
fn parse(text: &str, local: Option<&TimeZone>, now: BackupTime) -> Result<BackupTime, &'static str> {
    // A pasted time may contain a line break.
    let written = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let text = written.to_ascii_lowercase();
    if text == "now" {
        return Ok(now);
    }
    if let Some(span) = text.strip_suffix("ago") {
        let span = spans::parse(&written[..span.len()])?;
        return u64::try_from(span.as_millis()).ok().and_then(|span| now.checked_sub(span)).ok_or(NO_TIME);
    }
    // An offset's sign follows the time of day, whereas the date's hyphens precede it.
    let sign = text.find([':', 'm']).and_then(|clock| text[clock..].find(['+', '-']).map(|at| clock + at));
    match (["utc", "gmt", "z"].iter().find_map(|name| text.strip_suffix(name)), sign) {
        (Some(rest), _) => parse_in_zone(rest, &TimeZone::UTC, now),
        (None, Some(at)) => {
            let offset =
                strtime::parse("%z", text[at..].replacen(':', "", 1)).ok().and_then(|parsed| parsed.offset());
            parse_in_zone(&text[..at], &offset.ok_or(NO_TIME)?.to_time_zone(), now)
        }
        (None, None) => parse_in_zone(&text, local.ok_or(UNKNOWN_ZONE)?, now),
    }
}

/// Parses a lowercase date, time of day, or both. A date alone means its midnight.
fn parse_in_zone(text: &str, zone: &TimeZone, now: BackupTime) -> Result<BackupTime, &'static str> {
    let present = zone.to_datetime(to_timestamp(now));
    let (today, text) = (present.date(), text.trim());
    let text = match ["am", "pm"].iter().find_map(|half| Some((text.strip_suffix(half)?.trim_end(), half))) {
        Some((hour, half)) if !hour.contains(':') => &format!("{hour}:00{half}"),
        _ => text,
    };
    let (day, clock) = match text.find(':') {
        Some(colon) => {
            text.split_at(text[..colon].trim_end_matches(|letter: char| letter.is_ascii_digit()).len())
        }
        None => (text, "0:00"),
    };
    let clock = ["%H:%M:%S%.f", "%H:%M", "%I:%M:%S%.f %p", "%I:%M %p"]
        .iter()
        .find_map(|form| civil::Time::strptime(form, clock).ok())
        .ok_or(NO_TIME)?;
    let day = match day.trim_end_matches([' ', 't']) {
        // A bare time that is still ahead today means yesterday.
        "" if !text.is_empty() => today - i32::from(clock > present.time()).days(),
        "today" => today,
        "yesterday" => today - 1.day(),
        date => Date::strptime("%Y-%m-%d", date).map_err(|_| NO_TIME)?,
    };
    let time = zone.to_ambiguous_timestamp(day.to_datetime(clock));
    if time.is_ambiguous() {
        return Err(
            "is ambiguous or does not exist in the local time zone, because the clocks were changed; \
            add a zone such as UTC or +02:00",
        );
    }
    time.unambiguous().ok().and_then(|time| time.as_millisecond().try_into().ok()).ok_or(NO_TIME)
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_stdx::prng::Prng;

    #[test]
    fn what_is_printed_can_be_pasted_back() {
        let (mut prng, west) = (Prng::new(1), jiff::tz::offset(-5).to_time_zone());
        for _ in 0..2_000 {
            let time = prng.below(1 << 42);
            for (middle, end) in
                [(" ", " UTC"), (" ", "Z"), ("T", "Z"), ("T", "000+00:00"), ("\r\n  ", "\n  UTC\r")]
            {
                let text = format_utc(time).replace(' ', middle) + end;
                assert_eq!(parse(&text, Some(&west), 0), Ok(time), "{text}");
            }
            let span =
                Duration::from_nanos(time >> 26) * [1, 1_000, 1_000_000, 3_600_000_000][time as usize % 4];
            assert_eq!(spans::parse(&in_words(span)), Ok(span));
        }
        assert_eq!(
            [1, 5_400, 604_800].map(Duration::from_secs).map(in_words),
            ["1 second", "90 minutes", "7 days"]
        );
    }

    #[test]
    fn only_utc_is_known_without_tzdata() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| format!("{}/{name}", directory.path().display());
        std::os::unix::fs::symlink("missing/Europe/Berlin", path("dangling")).unwrap();
        std::os::unix::fs::symlink("missing/Etc/UTC", path("dangling-utc")).unwrap();
        fs::write(path("corrupt"), "TZif").unwrap();
        for (variable, file, expected) in [
            (Some("Europe/Nowhere"), "absent", false),
            (Some(":Europe/Nowhere"), "absent", false),
            (Some(""), "dangling", true),
            (Some(":/missing/UTC"), "dangling", true),
            (None, "absent", true),
            (None, "dangling", false),
            (None, "dangling-utc", true),
            (None, "corrupt", false),
        ] {
            assert_eq!(is_utc_without_tzdata(variable, &path(file)), expected, "{variable:?} {file}");
        }
    }

    #[test]
    fn a_local_time_that_is_skipped_or_repeated_is_rejected() {
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        for text in ["2026-03-29 2:30", "2026-10-25 2:30"] {
            assert!(parse(text, Some(&berlin), 0).unwrap_err().contains("clocks were changed"));
        }
        assert_eq!(
            parse("2026-10-25 3:30", Some(&berlin), 0).map(format_utc).unwrap(),
            "2026-10-25 02:30:00.000"
        );
    }

    #[test]
    fn a_span_before_now_is_read_like_any_other() {
        assert_eq!(parse("1D AGO", Some(&TimeZone::UTC), 86_400_001), Ok(1));
        assert!(parse("1M ago", Some(&TimeZone::UTC), 1 << 40).unwrap_err().contains("minutes or months"));
    }

    #[test]
    fn times_are_read_as_people_write_them() {
        let east = jiff::tz::offset(2).to_time_zone();
        let now = parse("2026-05-04T12:00:00Z", Some(&east), 0).unwrap();
        for (text, expected) in [
            ("13:03", "2026-05-04 11:03:00.000"),
            ("14:03:20", "2026-05-03 12:03:20.000"),
            ("9:15 UTC", "2026-05-04 09:15:00.000"),
            ("Yesterday 1:00", "2026-05-02 23:00:00.000"),
            ("1:03 PM", "2026-05-04 11:03:00.000"),
            ("yesterday 2pm GMT", "2026-05-03 14:00:00.000"),
            ("2026-01-02 12 am -01:00", "2026-01-02 01:00:00.000"),
            ("2026-01-02", "2026-01-01 22:00:00.000"),
            ("2026-01-02 03:04:05.678 UTC", "2026-01-02 03:04:05.678"),
            ("2026-01-02T03:04:05-05:00", "2026-01-02 08:04:05.000"),
            ("2026-01-02 03:04 +0100", "2026-01-02 02:04:00.000"),
            ("1h 30m ago", "2026-05-04 10:30:00.000"),
            ("10 minutes ago", "2026-05-04 11:50:00.000"),
        ] {
            assert_eq!(parse(text, Some(&east), now).map(format_utc).as_deref(), Ok(expected), "{text}");
        }
        for text in [
            "",
            "z",
            "1403",
            "25:00",
            "14:03 pm",
            "pm",
            "14:03 CEST",
            "04.05.2026",
            "1969-01-01",
            "99y ago",
            "é:é+",
            "1:00+99",
        ] {
            assert_eq!(parse(text, Some(&east), now), Err(NO_TIME), "{text}");
        }
    }
}
