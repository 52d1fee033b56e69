//! `etchd top` and `etchd size`, which show who uses running members and what fills them.
//!
//! Owns: the arguments of both programs, their connections, and the terminal.
//! Always true: nothing that a server sends reaches the terminal without being escaped.
//! Not here: how a member finds its figures (`state::usage`).

mod ask;
mod live;
mod screen;
mod size;
mod summary;
mod units;

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::time::Duration;

use self::ask::Asker;
use self::summary::{Choice, MEASURES, Summary};
use crate::remote::{self, Arguments, OwnFlags, Servers};
use etchd_state::usage::Window;
use etchd_state::usage::messages::SizeRequest;

const TOP: &str = "top";
const FLAGS: OwnFlags = OwnFlags {
    values: &["sort", "window", "write-out"],
    switches: &["once"],
    timeout: Duration::from_secs(5),
};

/// The values of `--write-out`, with true for JSON.
const FORMATS: [(bool, &str); 2] = [(false, "table"), (true, "json")];
/// Columns and lines of a table that is not for a terminal.
const PRINTED_SIZE: (usize, usize) = (120, 40);

/// Returns true if a program's arguments ask for one of the two programs.
pub fn is_asked(arguments: &[OsString]) -> bool {
    arguments.get(1).is_some_and(|word| word == TOP || word == size::NAME)
}

/// Runs the program and returns the exit code: 1 if a server that was asked once has not answered, and 2 if the arguments are
/// wrong. The first two arguments are the program's name and the word `top` or `size`.
pub fn run(arguments: &[OsString]) -> i32 {
    if arguments[1] == size::NAME {
        return size::run(arguments);
    }
    remote::run(TOP, arguments, &FLAGS, read, |(choice, is_once, is_json), servers| {
        let has_terminal = std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
        if is_once || is_json || !has_terminal {
            once(&servers, choice, is_json)
        } else {
            live::run(servers, choice)
        }
    })
}

/// Returns what is to be shown, whether only once, and whether as JSON.
fn read(arguments: &Arguments) -> Result<(Choice, bool, bool), String> {
    if let Some(word) = arguments.words.first() {
        return Err(format!("unexpected argument {word:?}"));
    }
    let choice = Choice {
        measure: arguments.choice("sort", &MEASURES)?,
        window: arguments.choice("window", &Window::ALL)?,
    };
    Ok((choice, arguments.flag("once") == Some("true"), arguments.choice("write-out", &FORMATS)?))
}

fn once(servers: &Servers, choice: Choice, is_json: bool) -> i32 {
    let answers: Vec<_> = std::thread::scope(|scope| {
        let ask = |endpoint| scope.spawn(move || Asker::new(servers, endpoint).top(choice.window));
        let threads: Vec<_> = servers.endpoints.iter().map(|endpoint| ask(endpoint.as_str())).collect();
        threads.into_iter().map(|thread| thread.join().expect("asking does not panic")).collect()
    });
    let answering = servers.endpoints.iter().zip(&answers).find(|(_, answer)| answer.is_ok());
    let sizes = answering
        .and_then(|(endpoint, _)| Asker::new(servers, endpoint).size(&SizeRequest::for_largest()).ok());
    let has_failed = answers.iter().any(|answer| matches!(answer, Err(ask::Failure::Other(_))));
    let summary = Summary::new(&servers.endpoints, &answers, sizes.as_ref(), choice);
    let text =
        if is_json { summary.json().to_string() } else { screen::table(&summary, PRINTED_SIZE).join("\n") };
    remote::print(&format!("{text}\n")).max(i32::from(has_failed))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_help_pages_have_all_flags() {
        crate::remote::check_help(super::TOP, &super::FLAGS);
        crate::remote::check_help(super::size::NAME, &super::size::FLAGS);
    }
}
