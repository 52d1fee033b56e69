//! `etchd inspect DIR` describes a data directory for an operator who has to find a problem quickly. It also
//! checks a snapshot.
//!
//! Owns: nothing.
//! Takes: a directory, which a running server may be using.
//! Gives: a report and an exit code.
//! Always true: an inspection writes nothing and holds no lock.
//! Not here: how the directory is read (`member::examine`), and how corrupt data is salvaged (`cli::rescue`).

use std::fs::File;
use std::io::IsTerminal as _;
use std::os::fd::AsFd as _;
use std::path::Path;

use crate::rescue::{self, ExportResult, RecoverySafeguards};
use etchd_member::examine::{DataDirFindings, UNCHECKED, examine};
use etchd_member::former_peers::FormerPeers;
use etchd_member::import::StartFlags;
use etchd_platform::datadir::{DataDirLayout, survey};
use etchd_platform::net::reason;
use etchd_platform::os::system::MappedFile;
use etchd_sequencer::etcd::source::{EtcdSource, check_snapshot};
use etchd_stdx::text::wrapped;
use etchd_tool::command_line::CommandLine;

/// Runs the command and returns the exit code. An inspection returns 0 if a server would start with the data or
/// the snapshot is valid, 1 if not, and 3 if there is too little free memory to check. An export returns 0 if it
/// saved everything, 1 if it saved nothing, and 3 if some data is lost.
///
/// # Errors
/// The arguments are invalid.
pub fn run(line: &CommandLine) -> Result<i32, String> {
    let directory = match line.words()[..] {
        [directory] => Path::new(directory),
        ref directories => return Err(format!("expected one data directory, got {}", directories.len())),
    };
    let path = |flag| match line.value(flag) {
        Some(value) if value.is_empty() => Err(format!("--{flag} needs a value")),
        value => Ok(value.map(Path::new)),
    };
    let log = path("wal-dir")?;
    let safeguards = RecoverySafeguards::parse(line)?;
    if safeguards != RecoverySafeguards::default() && path("export")?.is_none() {
        return Err("--bump-revision, --root-password-file and --allow-stale-auth need --export".to_owned());
    }
    if directory.is_file() {
        if log.is_some() || path("export")?.is_some() {
            return Err(format!(
                "{} is a file, but these flags apply only to a data directory",
                directory.display()
            ));
        }
        return Ok(inspect_snapshot(directory));
    }
    if let Some(file) = path("export")? {
        return Ok(export_snapshot(directory, log, file, &safeguards));
    }
    let mut report = String::new();
    let layout = DataDirLayout::resolve(directory, log);
    let found =
        examine(&layout, &survey(&layout), StartFlags::default(), FormerPeers::default(), &mut report);
    let (verdict, code) = match found {
        Ok(DataDirFindings::Own(verdict, _)) => (verdict, 0),
        Ok(DataDirFindings::Unchecked) => (UNCHECKED.to_owned(), 3),
        Ok(DataDirFindings::OfEtcd) => {
            ("etcd data: etchd will import it at startup and keep the original".to_owned(), 0)
        }
        Ok(DataDirFindings::Nothing) => {
            (format!("{} has no data; a server started there will be empty", directory.display()), 1)
        }
        Ok(DataDirFindings::Repairable(problem)) => {
            (format!("a start would need a repair from the peers: {problem}"), 1)
        }
        Err(problem) => (format!("a start would refuse: {problem}"), 1),
    };
    Ok(print(&format!("{report}verdict      {verdict}\n")).max(code))
}

/// Reports whether a file is a valid snapshot, and returns the exit code.
fn inspect_snapshot(path: &Path) -> i32 {
    let file = File::open(path).and_then(|file| MappedFile::new(file.as_fd()));
    let file = file.map_err(|error| format!("the file can't be read: {}", reason(&error)));
    let report = file.and_then(|file| {
        let source = check_snapshot(&file).and_then(EtcdSource::from_database);
        let tables = source.map_err(|error| format!("this file is not a valid snapshot: {error}"))?.tables;
        Ok(format!(
            "snapshot     {} bytes, up to entry {} of the log, with {} leases\n\
             verdict      good: its checksum matches\n\
             to restore   etchd import {} --data-dir DIR\n",
            file.len(),
            tables.consistent_index.0,
            tables.leases.len(),
            path.display()
        ))
    });
    match report {
        Ok(report) => print(&report),
        Err(problem) => print(&format!("verdict      {problem}\n")).max(1),
    }
}

/// Prints a report, and returns the exit code. On a terminal, long lines are wrapped and indented past the labels.
fn print(report: &str) -> i32 {
    if std::io::stdout().is_terminal() {
        etchd_tool::output::print(&wrapped(report, 13))
    } else {
        etchd_tool::output::print(report)
    }
}

/// Exports the data as the snapshot `file`. `log` is the WAL directory, if it is separate. Returns the exit code: 0, 3
/// if some data is lost, or 1 if nothing was saved.
fn export_snapshot(
    directory: &Path,
    log: Option<&Path>,
    file: &Path,
    safeguards: &RecoverySafeguards,
) -> i32 {
    match rescue::export(directory, log, file, safeguards) {
        Ok(ExportResult { report, is_whole: true }) => print(&report),
        Ok(ExportResult { report, is_whole: false }) => 3.max(print(&format!(
            "{report}verdict      not everything could be read. A key whose last change was lost has its \
             previous value in the snapshot, or is missing\n"
        ))),
        Err(problem) => {
            eprintln!("etchd inspect: {problem}");
            1
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_arguments_are_named() {
        for (line, text) in [
            ("inspect", "expected one data directory, got 0"),
            ("inspect a b", "expected one data directory, got 2"),
            ("inspect a --export", "--export needs a value"),
            ("inspect a --export=", "--export needs a value"),
            (
                "inspect a --allow-stale-auth",
                "--bump-revision, --root-password-file and --allow-stale-auth need --export",
            ),
            ("inspect a --force", "unknown flag --force"),
        ] {
            assert_eq!(
                etchd_member::config::commands::line_of(line).and_then(|line| run(&line)),
                Err(text.to_owned()),
                "{line}"
            );
        }
    }
}
