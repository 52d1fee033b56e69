//! `etchd top` and `etchd size`, which show who uses running members and what fills them.
//!
//! Owns: the arguments of both programs, their connections, and the terminal.
//! Always true: nothing that a server sends reaches the terminal without being escaped.
//! Not here: how a member finds its figures (`state::usage`).

mod ask;
mod live;
mod screen;
pub mod size;
mod summary;
mod units;

use std::io::IsTerminal as _;
use std::time::Duration;

use self::ask::Asker;
use self::summary::{Choice, MEASURES, Summary};
use crate::print;
use crate::remote::Servers;
use etchd_member::config::command_line::CommandLine;
use etchd_state::usage::Window;
use etchd_state::usage::messages::SizeRequest;

/// The values of `--write-out`, with true for JSON.
const FORMATS: [(bool, &str); 2] = [(false, "table"), (true, "json")];
/// Columns and lines of a table that is not for a terminal.
const PRINTED_SIZE: (usize, usize) = (120, 40);

/// Runs `etchd top` and returns the exit code, which is 1 if a server that was asked once has not answered.
///
/// # Errors
/// What is wrong with the arguments.
pub fn run(line: &CommandLine) -> Result<i32, String> {
    if let Some(word) = line.words().first() {
        return Err(format!("unexpected argument {word:?}"));
    }
    let choice =
        Choice { measure: line.choice("sort", &MEASURES)?, window: line.choice("window", &Window::ALL)? };
    let (is_once, is_json) = (line.is_set("once")?, line.choice("write-out", &FORMATS)?);
    let servers = Servers::of(line, Duration::from_secs(5))?;
    let is_live = !is_once && !is_json && std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    Ok(if is_live { live::run(servers, choice) } else { once(&servers, choice, is_json) })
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
    print(&format!("{text}\n")).max(i32::from(has_failed))
}
