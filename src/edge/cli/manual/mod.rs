//! `etchd help`, `etchd completion` and `etchd man`: what they tell about the arguments of the program.
//!
//! Owns: the scripts for shells, and the form of the manual page.
//! Takes: the tables of flags and commands (`member::config`).
//! Gives: texts, and the candidates for a word that a user has begun.
//! Always true: the scripts contain no text of the tables. They ask the program, so that no shell ever reads
//! a help text as a part of a program.
//! Not here: what the arguments mean.

mod complete;
mod page;
#[cfg(test)]
mod reference;
mod words;

use std::ffi::OsString;

use etchd_member::config::{commands, hints};
use etchd_platform::os::clock::Clock;
use etchd_stdx::time::timestamp;
use etchd_tool::command_line::CommandLine;
use etchd_tool::output::print;

/// The word with which the scripts ask for candidates. It is that of cobra, the library of etcdctl's command
/// line, and so is the form of the answer.
pub const COMPLETE: &str = "__complete";

const SCRIPTS: [(&str, &str); 3] = [
    ("bash", include_str!("etchd.bash")),
    ("zsh", include_str!("etchd.zsh")),
    ("fish", include_str!("etchd.fish")),
];

/// Prints the candidates for the last of these words, and returns the exit code.
pub fn complete(words: &[OsString]) -> i32 {
    let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
    print(&complete::complete(&words.iter().map(|word| &**word).collect::<Vec<_>>()).to_string())
}

/// Runs `etchd help`, and returns the exit code.
///
/// # Errors
/// What is wrong with the arguments.
pub fn print_help(line: &CommandLine) -> Result<i32, String> {
    let Some(word) = line.texts()?.first().copied() else { return Ok(print(&commands::overview())) };
    let unknown = || format!("unknown command {word:?} ({})", hints::for_word(word, None));
    Ok(print(&commands::help(commands::find(word).ok_or_else(unknown)?, "etchd")))
}

/// Runs `etchd completion`, and returns the exit code.
///
/// # Errors
/// What is wrong with the arguments.
pub fn print_script(line: &CommandLine) -> Result<i32, String> {
    let (_, script) =
        SCRIPTS.iter().find(|(shell, _)| line.words() == [*shell]).ok_or("expected bash, zsh or fish")?;
    Ok(print(script))
}

/// Runs `etchd man`, and returns the exit code.
///
/// # Errors
/// What is wrong with the arguments.
pub fn print_page(line: &CommandLine) -> Result<i32, String> {
    if line.words().is_empty() {
        Ok(print(&page::page(&date())))
    } else {
        Err("expected no arguments".to_owned())
    }
}

/// The date of the manual page: today, or that of the release if the variable `SOURCE_DATE_EPOCH` has its
/// seconds since 1970.
fn date() -> String {
    let of_release = std::env::var("SOURCE_DATE_EPOCH").ok().and_then(|seconds| seconds.parse().ok());
    timestamp(of_release.map_or_else(|| Clock.unix_time(), std::time::Duration::from_secs))
        .strftime("%F")
        .to_string()
}
