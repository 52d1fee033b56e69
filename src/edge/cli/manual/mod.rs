//! `etchd help`, `etchd completion` and `etchd man`, which document the program's arguments.
//!
//! Owns: the shell completion scripts, and the layout of the man page.
//! Takes: the tables of flags and commands (`member::config`).
//! Gives: texts, and the completions of a partial word.
//! Always true: the scripts contain no text from the tables. They query the program instead, so that no shell ever
//! interprets a help text as code.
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

/// The hidden subcommand with which the scripts request candidates. Its name and output format are those of cobra,
/// etcdctl's CLI library.
pub const COMPLETE: &str = "__complete";

const SCRIPTS: [(&str, &str); 3] = [
    ("bash", include_str!("etchd.bash")),
    ("zsh", include_str!("etchd.zsh")),
    ("fish", include_str!("etchd.fish")),
];

/// Prints the shell completions for the last of the typed `words`, and returns the exit code.
pub fn complete(words: &[OsString]) -> i32 {
    let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
    print(&complete::complete(&words.iter().map(|word| &**word).collect::<Vec<_>>()).to_string())
}

/// Runs `etchd help`, and returns the exit code.
///
/// # Errors
/// The arguments are invalid.
pub fn print_help(line: &CommandLine) -> Result<i32, String> {
    let Some(word) = line.texts()?.first().copied() else { return Ok(print(&commands::overview())) };
    let unknown = || format!("unknown command {word:?} ({})", hints::for_word(word, None));
    Ok(print(&commands::help(commands::find(word).ok_or_else(unknown)?, "etchd")))
}

/// Runs `etchd completion`, and returns the exit code.
///
/// # Errors
/// The arguments are invalid.
pub fn print_script(line: &CommandLine) -> Result<i32, String> {
    let (_, script) =
        SCRIPTS.iter().find(|(shell, _)| line.words() == [*shell]).ok_or("expected bash, zsh or fish")?;
    Ok(print(script))
}

/// Runs `etchd man`, and returns the exit code.
///
/// # Errors
/// The arguments are invalid.
pub fn print_page(line: &CommandLine) -> Result<i32, String> {
    if line.words().is_empty() {
        Ok(print(&page::page(&man_page_date())))
    } else {
        Err("expected no arguments".to_owned())
    }
}

/// The man page's date: the release's if `SOURCE_DATE_EPOCH` holds its Unix time, and otherwise today.
fn man_page_date() -> String {
    let of_release = std::env::var("SOURCE_DATE_EPOCH").ok().and_then(|seconds| seconds.parse().ok());
    timestamp(of_release.map_or_else(|| Clock.unix_time(), std::time::Duration::from_secs))
        .strftime("%F")
        .to_string()
}
