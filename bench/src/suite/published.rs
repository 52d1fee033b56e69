//! Rounds and formats figures for the Markdown page and the chart.
//!
//! Always true: a value has two significant digits, and a gain is the quotient of two such values, so that a
//! reader can repeat the division. A gain has two digits only if the rounds support them, and rounding never
//! overstates it by more than 5 %.

use super::catalog::RowUnit;
use super::result::RowResult;
use crate::compare::{MeasuredRatio, QuantityKind, median};
use crate::report::table::number;

/// A gain gets two digits if its confidence interval spans at most this factor.
const SPREAD_MAX: f64 = 2.0;

/// Rounds a positive number to `digits` significant digits with `round`.
fn round_to_digits(value: f64, digits: i32, round: fn(f64) -> f64) -> f64 {
    if value <= 0.0 {
        return value;
    }
    let unit = 10_f64.powi(value.log10().floor() as i32 + 1 - digits);
    // The epsilon is for quotients such as 0.6 / 0.2, which come out just below the whole number.
    round(value / unit + 1e-9) * unit
}

/// Scales the median of `rounds` to a readable unit. Returns (value with two significant digits, the unit's size, the
/// unit's name). For example, 1,234 microseconds give `(1.2, 1e3, "ms")`.
fn median_in_display_unit(unit: RowUnit, rounds: &[f64]) -> (f64, f64, &'static str) {
    let value = median(rounds);
    let (size, name) = match (unit, value) {
        (RowUnit::Microseconds, 0.0..0.995) => (1e-3, "ns"),
        (RowUnit::Microseconds, ..995.0) => (1.0, "µs"),
        (RowUnit::Microseconds, ..995e3) => (1e3, "ms"),
        (RowUnit::Microseconds, _) => (1e6, "s"),
        (RowUnit::Bytes, ..10_000.0) => (1.0, "B"),
        (RowUnit::Bytes, ..1e8) => (1e3, "kB"),
        (RowUnit::Bytes, _) => (f64::from(1 << 30), "GiB"),
        (RowUnit::Count, _) => (1.0, "times"),
        (RowUnit::PerSecond, _) => (1.0, "/s"),
        (RowUnit::Multiple, _) => (1.0, "x"),
        (RowUnit::RoundTrips, _) => (1.0, "RTT"),
    };
    (round_to_digits(value / size, 2, f64::round), size, name)
}

/// The median of the rounds with its unit, or a dash if there is none.
pub fn value(unit: RowUnit, rounds: &[f64]) -> String {
    match median_in_display_unit(unit, rounds) {
        (value, _, name) if value.is_finite() => format!("{} {name}", number(value)),
        _ => "-".to_owned(),
    }
}

/// How many times better a server is than the first one.
pub struct Gain {
    /// The quotient of the two values that are shown.
    pub quotient: f64,
    /// The 95 % confidence interval; `None` if there are too few rounds.
    between: Option<[f64; 2]>,
    /// True if the confidence interval includes 1.
    pub is_noise: bool,
    measure: QuantityKind,
}

impl Gain {
    /// The gain of `server` over the first server in one row; `None` unless all values of both are positive.
    pub fn of(figure: &RowResult, server: usize) -> Option<Gain> {
        let (ratio, unit) = (figure.gain(server, 0)?, figure.row.unit);
        let [first, own] = [0, server]
            .map(|at| median_in_display_unit(unit, &figure.values[at]))
            .map(|(value, size, _)| value * size);
        let quotient = if unit == RowUnit::PerSecond { own / first } else { first / own };
        Some(Gain {
            quotient,
            between: ratio.between,
            is_noise: ratio.between.is_some() && !ratio.is_different(),
            measure: unit.measure(),
        })
    }

    /// Formats the gain. With `show_interval`, the confidence interval follows in parentheses. An uncertain gain is
    /// prefixed with `about`, and from 2 up is rounded down to one digit.
    pub fn text(&self, show_interval: bool) -> String {
        let two_digits = |value| number(round_to_digits(value, 2, f64::round));
        // One digit would turn 1.9 into 1, and hide a real difference.
        let is_exact = self.between.is_some_and(|[low, high]| high <= SPREAD_MAX * low);
        let (shown, words) =
            MeasuredRatio { mean: self.quotient, between: self.between }.for_display(self.measure);
        let gain = match shown.mean {
            factor if is_exact => two_digits(factor),
            // Rounding down would understate a loss.
            factor if self.quotient < 2.0 => format!("about {}", two_digits(factor)),
            factor => format!("about {}", number(round_to_digits(factor, 1, f64::floor))),
        } + &words;
        let bounds = if show_interval {
            shown.between.map(|bounds| bounds.map(two_digits).join(" to "))
        } else {
            None
        };
        let notes: Vec<String> =
            bounds.into_iter().chain(self.is_noise.then(|| "noise".to_owned())).collect();
        if notes.is_empty() { gain } else { format!("{gain} ({})", notes.join(", ")) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite::result::tests::figure;

    #[test]
    fn a_gain_is_the_quotient_of_what_is_shown_with_the_digits_that_the_rounds_support() {
        let shown = |name, first: &[f64], own: &[f64]| {
            let figure = figure(name, &[first, own]);
            let gain = Gain::of(&figure, 1).expect("all are above 0");
            [value(figure.row.unit, first), value(figure.row.unit, own), gain.text(false)].join(" | ")
        };
        assert_eq!(shown("put-hot-cpu", &[1_040.0; 3], &[254.0; 3]), "1 ms | 250 µs | 4");
        assert_eq!(shown("put-hot-rate", &[22_460.0; 3], &[466_240.0; 3]), "22,000 /s | 470,000 /s | 21");
        assert_eq!(shown("put-hot-cpu", &[50.0, 78.0, 90.0], &[2.0; 3]), "78 µs | 2 µs | about 30");
        assert_eq!(shown("put-hot-cpu", &[2.0, 3.0, 9.0], &[2.0; 3]), "3 µs | 2 µs | about 1.5 (noise)");
        assert_eq!(shown("put-hot-cpu", &[2.0; 3], &[6.0; 3]), "2 µs | 6 µs | 3 times slower");
        assert_eq!(shown("files", &[10.0], &[29.0]), "10 B | 29 B | about 2.9 times larger");
        assert_eq!(value(RowUnit::Microseconds, &[]), "-");
    }
}
