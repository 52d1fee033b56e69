//! Monotonic time as a value, which only `platform::os::clock` and `testing` create, and the formatting of
//! times.

use std::ops::Add;
use std::time::Duration;

use jiff::Timestamp;

/// Nanoseconds since an arbitrary origin that is fixed when the process starts. It never goes back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Monotonic(pub u64);

impl Monotonic {
    /// The time that has passed since `earlier`; zero if `earlier` is later.
    pub fn since(self, earlier: Monotonic) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Monotonic {
    type Output = Monotonic;

    fn add(self, duration: Duration) -> Monotonic {
        Monotonic(self.0.saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)))
    }
}

/// Converts a duration since the Unix epoch to a timestamp, which formats as UTC. Clamps it to the year 9999.
pub fn timestamp(unix_time: Duration) -> Timestamp {
    Timestamp::UNIX_EPOCH.checked_add(unix_time).unwrap_or(Timestamp::MAX)
}

/// Formats a duration as Go does, such as `1.5ms` or `1h0m0s`.
pub fn go_duration(duration: Duration) -> String {
    let (seconds, nanoseconds) = (duration.as_secs(), duration.subsec_nanos());
    if seconds == 0 {
        return if nanoseconds == 0 { "0s".to_owned() } else { format!("{duration:?}") };
    }
    let fraction = match format!("{nanoseconds:09}").trim_end_matches('0') {
        "" => String::new(),
        digits => format!(".{digits}"),
    };
    match (seconds / 3_600, seconds / 60 % 60, seconds % 60) {
        (0, 0, second) => format!("{second}{fraction}s"),
        (0, minute, second) => format!("{minute}m{second}{fraction}s"),
        (hour, minute, second) => format!("{hour}h{minute}m{second}{fraction}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_formatted_as_in_go() {
        let short = [0, 15, 1_500, 1_234_567, 5_000_000].map(Duration::from_nanos);
        assert_eq!(short.map(go_duration), ["0s", "15ns", "1.5µs", "1.234567ms", "5ms"]);
        let long = [1_500, 61_000, 300_000, 3_600_000, 3_661_010].map(Duration::from_millis);
        assert_eq!(long.map(go_duration), ["1.5s", "1m1s", "5m0s", "1h0m0s", "1h1m1.01s"]);
    }
}
