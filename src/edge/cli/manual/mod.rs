//! `etchd completion` and `etchd man`: what shells and `man` tell about the arguments of the program.
//!
//! Owns: the scripts for shells, and the form of the manual page.
//! Takes: the tables of flags and commands (`member::config`).
//! Gives: texts, and the candidates for a word that a user has begun.
//! Always true: the scripts contain no text of the tables. They ask the program, so that no shell ever reads a help text as a
//! part of a program.
//! Not here: what the arguments mean.

mod complete;
mod page;
mod words;

use std::ffi::OsString;
use std::io::Write as _;

use etchd_member::config::commands;
use etchd_platform::os::clock::Clock;
use etchd_stdx::time::civil_date;

/// The word with which the scripts ask for candidates. It is that of cobra, the library of etcdctl's command line, and so is
/// the form of the answer.
const COMPLETE: &str = "__complete";

const SCRIPTS: [(&str, &str); 3] = [
    ("bash", include_str!("etchd.bash")),
    ("zsh", include_str!("etchd.zsh")),
    ("fish", include_str!("etchd.fish")),
];

/// Returns true if a program's arguments ask for something of this module.
pub fn is_asked(arguments: &[OsString]) -> bool {
    arguments.get(1).is_some_and(|word| ["completion", "man", COMPLETE].iter().any(|name| word == name))
}

/// Runs the program and returns the exit code: 0, or 2 if the arguments are wrong. The first two arguments are the program's
/// name and one of its words.
pub fn run(arguments: &[OsString]) -> i32 {
    let arguments: Vec<String> =
        arguments.iter().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let text = match words[..] {
        [COMPLETE, ref words @ ..] => Some(complete::complete(words).to_string()),
        ["man"] => Some(page::page(&date())),
        [name, "-h" | "--help"] => Some(commands::help(name)),
        ["completion", shell] => {
            SCRIPTS.iter().find(|(name, _)| *name == shell).map(|(_, script)| (*script).to_owned())
        }
        _ => None,
    };
    let Some(text) = text else {
        eprint!("{}", commands::help(words[0]));
        return 2;
    };
    let mut output = std::io::stdout().lock();
    // Nobody is left to tell when standard output is closed.
    i32::from(output.write_all(text.as_bytes()).and_then(|()| output.flush()).is_err())
}

/// The date of the manual page: today, or that of the release if the variable `SOURCE_DATE_EPOCH` has its seconds since 1970.
fn date() -> String {
    let of_release = std::env::var("SOURCE_DATE_EPOCH").ok().and_then(|seconds| seconds.parse().ok());
    let (year, month, day) = civil_date(of_release.unwrap_or_else(|| Clock.unix_time().as_secs()) / 86_400);
    format!("{year}-{month:02}-{day:02}")
}
