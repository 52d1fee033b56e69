//! A fixed set of benchmarks that compares servers which the tool starts itself.
//!
//! Owns: the servers' processes and files, and the order of the measurements. Takes: a command for each
//! server, and the names of rows. Gives: the values of each round.
//! Always true: the servers take turns, and a different one goes first in each round. While one is measured, the
//! others are idle. A failed measurement yields no value, and the remaining ones still run.
//! Not here: the command line (`cli`).

pub mod catalog;
pub mod certificates;
mod control_group;
pub mod directory;
mod drive;
mod floor;
pub mod machine;
mod measure;
pub mod page;
pub mod picture;
mod published;
mod relay;
mod requests;
pub mod result;
pub mod servers;

use std::path::PathBuf;
use std::time::Duration;

use crate::report::table::number;
use crate::system;
use catalog::{GROUPS, Measurement, MeasurementGroup, RowSelection};
use directory::TempDirectory;
use floor::with_floor;
use measure::ServerUnderTest;
use result::RowResult;
use servers::{LocalCluster, ServerProgram};

/// The settings from the command line.
pub struct SuiteSettings {
    /// The number of rounds per measurement.
    pub rounds: u32,
    /// The number of keys in the large store. Other sizes scale with it.
    pub keys: u64,
    /// The base duration of time-limited loads.
    pub time: Duration,
    /// Threads of the load generator.
    pub threads: u32,
    /// The directory for the servers' data.
    pub directory: PathBuf,
    /// The path of etcd's `benchmark`, if given.
    pub benchmark: Option<PathBuf>,
}

/// Measures the selected rows, and passes each to `on_row` as soon as it is complete.
///
/// # Errors
/// A server can't be started or filled, or the user has interrupted the run.
pub fn run(
    programs: &[ServerProgram],
    selection: &RowSelection,
    settings: &SuiteSettings,
    mut on_row: impl FnMut(RowResult),
) -> Result<(), String> {
    for group in GROUPS {
        let mut subjects = Vec::new();
        for measurement in group.measurements {
            if !measurement.rows.iter().any(|row| selection.has(measurement, row)) {
                continue;
            }
            if subjects.is_empty() {
                subjects =
                    programs.iter().map(|one| start(one, group, settings)).collect::<Result<_, _>>()?;
            }
            let taken = measure_rounds(group, measurement, programs, &mut subjects, settings);
            check_interrupt()?;
            if taken.is_err() {
                // The servers' state is now unknown, so the next measurement starts new ones.
                subjects.clear();
            }
            for (at, row) in
                measurement.rows.iter().enumerate().filter(|(_, row)| selection.has(measurement, row))
            {
                let of_row =
                    |rounds: &RoundValues| -> Vec<f64> { rounds.iter().map(|values| values[at]).collect() };
                let figure = RowResult {
                    group: group.title,
                    row,
                    meaning: row.meaning.replace("{keys}", &number((group.keys)(settings.keys) as f64)),
                    values: taken.iter().flat_map(|taken| &taken.servers).map(of_row).collect(),
                    floor: taken.iter().flat_map(|taken| of_row(&taken.floor)).collect(),
                    error: taken.as_ref().err().cloned(),
                };
                on_row(figure);
            }
        }
    }
    Ok(())
}

fn check_interrupt() -> Result<(), String> {
    if system::is_interrupted() { Err("interrupted".to_owned()) } else { Ok(()) }
}

/// Starts a group's cluster with one program, and fills it.
fn start<'a>(
    program: &ServerProgram,
    group: &MeasurementGroup,
    settings: &'a SuiteSettings,
) -> Result<ServerUnderTest<'a>, String> {
    let memory_bytes = group.memory_bytes.map(|bytes| bytes(settings.keys));
    let started = LocalCluster::start(program, group.layout, &settings.directory, memory_bytes)
        .and_then(|cluster| ServerUnderTest::new(cluster, settings, (group.keys)(settings.keys)));
    check_interrupt()?;
    started.map_err(|why| format!("{}: {why}", program.name))
}

/// The values of a measurement's rows in each round.
type RoundValues = Vec<Vec<f64>>;

/// The results of a measurement.
struct MeasurementResult {
    servers: Vec<RoundValues>,
    /// It is empty for a measurement without a floor.
    floor: RoundValues,
}

/// Runs every round of a measurement on each server, rotating which goes first. If the measurement also applies to the
/// floor (a minimal server that only writes and responds), the floor ends each round. Stops at the first failure.
fn measure_rounds(
    group: &MeasurementGroup,
    measurement: &Measurement,
    programs: &[ServerProgram],
    subjects: &mut [ServerUnderTest<'_>],
    settings: &SuiteSettings,
) -> Result<MeasurementResult, String> {
    let mut taken = MeasurementResult { servers: vec![Vec::new(); subjects.len()], floor: Vec::new() };
    for round in 0..if measurement.when.is_once() { 1 } else { settings.rounds as usize } {
        for turn in 0..subjects.len() {
            check_interrupt()?;
            let at = (round + turn) % subjects.len();
            let subject = &mut subjects[at];
            subject.turns += 1;
            let values = (measurement.take)(subject);
            // A crashed server's last output is more useful than the connection error.
            let values = subject.cluster.check().and(values);
            taken.servers[at].push(values.map_err(|why| format!("{}: {why}", programs[at].name))?);
            if measurement.floor.is_some() {
                // A server's deferred work would disturb the next one's latencies.
                drive::sample_when_idle(&subject.cluster.pids());
            }
        }
        if let Some(load) = measurement.floor {
            let (members, directory) = (group.layout.members, TempDirectory::new(&settings.directory)?);
            taken.floor.push(with_floor(members, directory.path(), settings.threads, |floor| {
                load(floor, settings)
            })?);
        }
    }
    Ok(taken)
}
