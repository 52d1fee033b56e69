//! The suite's results, and their formatting for the terminal.

use serde_derive::Serialize;

use super::catalog::{RowUnit, SuiteRow};
use super::machine::Machine;
use crate::compare::{MeasuredRatio, median};
use crate::report::table::{number, time};

/// The full results of a run of the suite.
#[derive(Serialize)]
pub struct SuiteResults {
    /// Where it ran.
    pub machine: Machine,
    /// The servers. The first is the baseline.
    pub servers: Vec<MeasuredServer>,
    /// The number of rounds per measurement.
    pub rounds: u32,
    /// The number of keys in the large store.
    pub keys: u64,
    /// The base duration of time-limited loads, in seconds.
    pub seconds: f64,
    /// Threads of the load generator.
    pub threads: u32,
    /// True if the user interrupted the run, so that rows are missing.
    pub interrupted: bool,
    /// The rows.
    pub figures: Vec<RowResult>,
}

/// A server that was measured.
#[derive(Serialize)]
pub struct MeasuredServer {
    /// The name that the user gave it.
    pub name: String,
    /// Its command, without the program's directory.
    pub command: String,
    /// Its `--version` output.
    pub version: String,
}

/// The values of one row.
#[derive(Serialize)]
pub struct RowResult {
    /// The heading of its group.
    pub group: &'static str,
    /// Its name and its unit.
    #[serde(flatten)]
    pub row: &'static SuiteRow,
    /// Its description.
    pub meaning: String,
    /// The value of each server in each round. It is empty after an error.
    pub values: Vec<Vec<f64>>,
    /// The value of the floor in each round. It is empty for a row that has no floor.
    pub floor: Vec<f64>,
    /// Why it could not be measured.
    pub error: Option<String>,
}

impl RowResult {
    /// The median of a server with its unit, or a dash if it has none.
    pub fn value(&self, server: usize) -> String {
        self.with_unit(self.values.get(server).map_or(f64::NAN, |rounds| median(rounds)))
    }

    /// The median of the floor (a minimal server that only writes and responds) with its unit, or a dash if the row was
    /// not measured on it.
    pub fn floor_value(&self) -> String {
        self.with_unit(median(&self.floor))
    }

    /// Formats `value` in the row's unit, or as a dash if it is not finite.
    fn with_unit(&self, value: f64) -> String {
        match self.row.unit {
            _ if !value.is_finite() => "-".to_owned(),
            RowUnit::Microseconds if (0.0..1.0).contains(&value) => format!("{:.0} ns", value * 1e3),
            RowUnit::Microseconds => time(value),
            RowUnit::Bytes if value >= 10_240.0 => format!("{} KiB", number(value / 1_024.0)),
            RowUnit::Bytes => format!("{} B", number(value)),
            RowUnit::PerSecond => format!("{} /s", number(value)),
            RowUnit::Count => number(value),
            RowUnit::Multiple => format!("{value:.2} x"),
            RowUnit::RoundTrips => format!("{value:.2} trips"),
        }
    }

    /// How many times better `server` is than `other`, both indexes; `None` unless all their values are above 0.
    pub fn gain(&self, server: usize, other: usize) -> Option<MeasuredRatio> {
        let (own, other) = (self.values.get(server)?, self.values.get(other)?);
        if self.row.unit == RowUnit::PerSecond {
            MeasuredRatio::of(own, other)
        } else {
            MeasuredRatio::of(other, own)
        }
    }

    /// Formats the gain of `server` over `other` with its confidence interval, or a dash if there is no gain to
    /// compute.
    pub fn gain_text(&self, server: usize, other: usize) -> String {
        self.gain(server, other).map_or("-".to_owned(), |gain| gain.text(self.row.unit.measure()))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::suite::catalog::GROUPS;

    /// A result of the catalog's row `name`, with `values` by server and round.
    pub fn figure(name: &str, values: &[&[f64]]) -> RowResult {
        let mut rows = GROUPS.iter().flat_map(|group| group.measurements).flat_map(|one| one.rows);
        let row = rows.find(|row| row.name == name).expect("it is a row");
        let values = values.iter().map(|rounds| rounds.to_vec()).collect();
        RowResult {
            group: "Group",
            row,
            meaning: row.meaning.to_owned(),
            values,
            floor: Vec::new(),
            error: None,
        }
    }

    #[test]
    fn a_gain_is_above_one_for_the_better_server() {
        let (low, high): (&[f64], &[f64]) = (&[10.0, 20.0, 30.0], &[40.0, 80.0, 120.0]);
        let cpu = figure("put-hot-cpu", &[high, low]);
        assert_eq!(
            [cpu.value(0), cpu.value(1), cpu.gain_text(1, 0)],
            ["80.0 us", "20.0 us", "4.00 (4.00 to 4.00)"]
        );
        assert_eq!(figure("put-hot-rate", &[high, low]).gain_text(1, 0), "4.00 times slower (4.00 to 4.00)");
        assert!(figure("put-hot-cpu", &[low, &[12.0, 17.0, 31.0]]).gain_text(1, 0).ends_with(", noise)"));
        assert_eq!(figure("files", &[&[600.0], &[300.0]]).gain_text(1, 0), "2.00");
        let missing = figure("beside-checkpoint", &[&[f64::NAN], &[1.1]]);
        assert_eq!([missing.value(0), missing.value(1), missing.gain_text(1, 0)], ["-", "1.10 x", "-"]);
    }
}
