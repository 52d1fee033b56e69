//! `etchd inspect DIR` describes a data directory for an operator who has to find a problem quickly.
//!
//! Owns: nothing.
//! Takes: a directory. A server may be running with it.
//! Gives: a report and an exit code.
//! Always true: an inspection writes nothing and holds no lock.
//! Not here: how the directory is read (`member::examine`), and how damaged data is saved (`cli::rescue`).

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::rescue::{self, Exported};
use etchd_member::examine::{Found, examine};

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
