//! `etchd inspect DIR` describes a data directory for an operator who has to find a problem quickly.
//!
//! Owns: nothing.
//! Takes: a directory. A server may be running with it.
//! Gives: a report and an exit code.
//! Always true: an inspection writes nothing and holds no lock. Every byte that a start would read is read and
//! checked by the same code.
//! Not here: the formats (`pure::checkpoint`, `pure::wal`), and how damaged data is saved (`edge::rescue`).

use std::ffi::{OsStr, OsString};
use std::fmt::Write;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::edge::disk::{DataDirectory, DiskError, has_data_of_etcd, has_former_layout, own_folder};
use crate::edge::import;
use crate::edge::recovery::recover_error;
use crate::edge::recovery::{self, DataStore};
use crate::edge::rescue::{self, Exported};
use crate::edge::start::DAMAGED_ADVICE;
use crate::pure::checkpoint::{DamageKind, Manifest, Restore, Restored};
use crate::pure::files::FileName;
use crate::pure::wal::{self, Outcome};

const NAME: &str = "inspect";

const USAGE: &str = "Usage:

  etchd inspect DIR [--wal-dir DIR]
    Show what is in a data directory and whether a start would take it: checkpoint, records, log. Reads only, and also
    while a server runs with it, whose newest writes may then be missing.

  etchd inspect DIR --export FILE [--wal-dir DIR]
    Save what can be read of a data directory as a snapshot, and list what is lost. The directory may be damaged, and is
    only read. No server may run with it. FILE must not exist. etchd import and etcdutl snapshot restore take it.
";

/// Returns true if a program's arguments ask for an inspection.
pub fn is_asked(arguments: &[OsString]) -> bool {
    arguments.get(1).is_some_and(|word| word == NAME)
}

/// What the arguments after the word `inspect` ask for.
#[derive(Debug, PartialEq, Eq)]
enum Asked {
    Help,
    Inspection { folder: PathBuf, log: Option<PathBuf>, export: Option<PathBuf> },
}

fn parse(arguments: &[OsString]) -> Result<Asked, String> {
    let (mut folders, mut log, mut export) = (Vec::new(), None, None);
    let mut rest = arguments.iter();
    while let Some(argument) = rest.next() {
        let bytes = argument.as_bytes();
        if !bytes.starts_with(b"-") {
            folders.push(PathBuf::from(argument));
            continue;
        }
        // A path need not be UTF-8.
        let end = bytes.iter().position(|byte| *byte == b'=');
        let (name, value) = bytes.split_at(end.unwrap_or(bytes.len()));
        let flag = match name {
            b"--help" | b"-h" => return Ok(Asked::Help),
            b"--wal-dir" => &mut log,
            b"--export" => &mut export,
            _ => return Err(format!("it has no flag {}", argument.display())),
        };
        let value = match value.split_first() {
            Some((_, value)) => Some(OsStr::from_bytes(value)),
            None => rest.next().map(OsString::as_os_str),
        };
        let value = value.filter(|value| !value.is_empty());
        *flag = Some(PathBuf::from(value.ok_or_else(|| format!("{} needs a value", argument.display()))?));
    }
    match <[PathBuf; 1]>::try_from(folders) {
        Ok([folder]) => Ok(Asked::Inspection { folder, log, export }),
        Err(folders) => Err(format!("it takes one data directory, not {}", folders.len())),
    }
}

/// Runs the program and returns the exit code. An inspection gives 0 if a start would continue with the data, and 1 if not. An
/// export gives 0 if it has saved everything, 1 if it has saved nothing, and 3 if something is lost. Both give 2 if the
/// arguments are wrong. The first two arguments are the program's name and the word `inspect`.
pub fn run(arguments: &[OsString]) -> i32 {
    let (folder, log, export) = match parse(&arguments[2..]) {
        Ok(Asked::Help) => {
            println!("{USAGE}");
            return 0;
        }
        Ok(Asked::Inspection { folder, log, export }) => (folder, log, export),
        Err(problem) => {
            eprintln!("etchd inspect: {problem}\n\n{USAGE}");
            return 2;
        }
    };
    if let Some(file) = export {
        return save(&folder, log.as_deref(), &file);
    }
    let mut report = String::new();
    let found = examine(&folder, log.as_deref(), &mut report);
    print!("{report}");
    let (verdict, code) = match found {
        Ok(Found::Own(verdict)) => (verdict, 0),
        Ok(Found::OfEtcd) => ("the data of an etcd: a start imports it, and keeps it".to_owned(), 0),
        Ok(Found::Nothing) => {
            (format!("{} has no data; a start there begins with none", folder.display()), 1)
        }
        Err(problem) => (format!("a start would refuse: {problem}"), 1),
    };
    println!("verdict      {verdict}");
    code
}

/// Saves the data as a snapshot.
fn save(folder: &Path, log: Option<&Path>, file: &Path) -> i32 {
    match rescue::export(folder, log, file) {
        Ok(Exported { report, is_whole: true }) => {
            print!("{report}");
            0
        }
        Ok(Exported { report, is_whole: false }) => {
            print!("{report}");
            println!(
                "verdict      not everything could be read. A key whose last change is lost has its former value in the snapshot, or is \
                 missing"
            );
            3
        }
        Err(problem) => {
            eprintln!("etchd inspect: {problem}");
            1
        }
    }
}

/// What a start would find in a data directory.
pub(in crate::edge) enum Found {
    /// Data of etchd, and what the start would do with it.
    Own(String),
    /// The data of an etcd.
    OfEtcd,
    /// No data.
    Nothing,
}

/// Reads a data directory, and adds a description of data of etchd to the report. `log` is the directory of the log
/// if the log is not in the data directory.
///
/// # Errors
/// Returns why a start would refuse the directory.
pub(in crate::edge) fn examine(
    folder: &Path,
    log: Option<&Path>,
    report: &mut String,
) -> Result<Found, String> {
    if let Some(problem) = import::refusal_in(folder, log) {
        return Err(problem);
    }
    if own_folder(folder).exists() {
        if has_former_layout(folder) {
            line(
                report,
                "layout",
                "the data is in the folder etchd: a start moves it below member if it can",
            );
        }
        return inspect(&DataDirectory::unlocked(folder, log), report).map(Found::Own);
    }
    Ok(if has_data_of_etcd(folder) { Found::OfEtcd } else { Found::Nothing })
}

/// Adds a description of the data to the report. Returns what a start would say.
fn inspect(data: &DataDirectory, report: &mut String) -> Result<String, String> {
    let told = |error: DiskError| error.to_string();
    let mut names = data.names().map_err(told)?;
    names.sort_unstable();
    match Restore::newest(&names) {
        None => line(report, "checkpoint", "none: the log holds everything"),
        Some(newest) => {
            let bytes = data.read(newest).map_err(told)?;
            let manifest = Manifest::decode(&bytes).map_err(|error| {
                line(report, "what to do", DAMAGED_ADVICE);
                format!("{newest}: {}", DamageKind::Format(error))
            })?;
            describe(&manifest, newest, &names, report);
        }
    }
    let segments = if data.log().path().exists() { data.segments().map_err(told)? } else { Vec::new() };
    if let Some(former) = data.former_log().map_err(told)?.filter(|_| segments.is_empty()) {
        line(report, "what to do", &recovery::missing_log_advice());
        return Err(format!(
            "the log was in {}, and {} has none",
            former.display(),
            data.log().path().display()
        ));
    }
    let sizes: Vec<String> =
        segments.iter().map(|(number, bytes)| format!("{number:x} ({} MiB)", bytes >> 20)).collect();
    line(report, "log", &format!("{} segments: {}", segments.len(), sizes.join(", ")));

    recovery::check_memory(data).map_err(|error| error.to_string())?;
    let found = recovery::read(wal::Config::standard(), data, 1, &mut |_, _, _| {});
    let (restored, outcome) = found.map_err(|error| {
        let error = recover_error(error, data);
        line(report, "what to do", &error.advice());
        error.to_string()
    })?;
    if restored.identity.is_some() {
        describe_state(&restored, report);
    }
    let Outcome::Log(log) = outcome else { return Ok("empty: a start would begin a new member".to_owned()) };
    let applied = restored.applied.1;
    line(report, "member", &format!("{:x} of cluster {:x}", log.identity.member_id, log.identity.cluster_id));
    let entries = log.last.1.0.saturating_sub(applied.0);
    if let Some(warning) = log.verdict.warning() {
        line(report, "warning", &warning);
    }
    Ok(format!(
        "good: a start would apply {entries} entries of the log (up to {} of term {})",
        log.last.1.0, log.last.0.0
    ))
}

/// Describes the state in the checkpoint, without the changes in the log.
fn describe_state(restored: &Restored, report: &mut String) {
    let bytes = restored.store.bytes();
    line(
        report,
        "state",
        &format!(
            "at the checkpoint: revision {}, compacted to {}, {} MiB of records, {} MiB of them alive; {} leases, {} members, {} alarms",
            restored.store.revision(),
            restored.store.compact_revision(),
            bytes.total >> 20,
            bytes.retained >> 20,
            restored.replicated.leases.len(),
            restored.replicated.members.len(),
            restored.replicated.alarms.len()
        ),
    );
}

fn describe(manifest: &Manifest, newest: FileName, names: &[FileName], report: &mut String) {
    let (term, index) = manifest.applied;
    let bytes: u64 = manifest.segments.iter().map(|segment| segment.bytes).sum();
    line(report, "checkpoint", &format!("{newest}: everything up to entry {} of term {}", index.0, term.0));
    line(report, "records", &format!("{} files, {} MiB", manifest.segments.len(), bytes >> 20));
    let is_named = |name: &&FileName| match name {
        FileName::Records(file) => manifest.segments.iter().any(|segment| segment.file == *file),
        FileName::State(number) | FileName::Manifest(number) => *number == newest.number(),
        FileName::Unfinished(_) => false,
    };
    let left = names.iter().filter(|name| !is_named(name)).count();
    if left > 0 {
        line(
            report,
            "leftovers",
            &format!("{left} files that the checkpoint does not name; a server removes them"),
        );
    }
}

fn line(report: &mut String, what: &str, text: &str) {
    writeln!(report, "{what:<12} {text}").expect("a string takes everything");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn asked(line: &str) -> Result<Asked, String> {
        parse(&line.split_whitespace().map(OsString::from).collect::<Vec<_>>())
    }

    #[test]
    fn flags_may_come_before_and_after_the_directory() {
        let all = |export: &str| Asked::Inspection {
            folder: "data".into(),
            log: Some("log".into()),
            export: Some(export.into()),
        };
        assert_eq!(asked("--export=a.db data --wal-dir log"), Ok(all("a.db")));
        assert_eq!(asked("data --wal-dir=log --export b=c"), Ok(all("b=c")));
        assert_eq!(asked("data"), Ok(Asked::Inspection { folder: "data".into(), log: None, export: None }));
        assert_eq!(asked("--help"), Ok(Asked::Help));
        for (line, text) in [
            ("", "it takes one data directory, not 0"),
            ("a b", "it takes one data directory, not 2"),
            ("a --export", "--export needs a value"),
            ("a --export=", "--export= needs a value"),
            ("a --force", "it has no flag --force"),
        ] {
            assert_eq!(asked(line), Err(text.to_owned()), "{line}");
        }
    }
}
