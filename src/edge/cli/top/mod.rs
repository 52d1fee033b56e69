//! `etchd top` and `etchd size`, which show the load on running members and the size of their data.
//!
//! Owns: the arguments of both commands, their connections, and the terminal.
//! Always true: all text from a server is escaped before it reaches the terminal.
//! Not here: how a member collects its statistics (`state::usage`).

mod client;
mod live;
mod members;
mod screen;
pub mod size;
mod state;
mod summary;
mod text;

use std::io::IsTerminal as _;
use std::time::Duration;

use self::client::UsageClient;
use self::members::{MemberPoller, TargetMember};
use self::summary::{DisplayOptions, MEASURES, TopSummary};
use etchd_state::usage::ReportWindow;
use etchd_state::usage::messages::SizeRequest;
use etchd_tool::command_line::CommandLine;
use etchd_tool::output::print;
use etchd_tool::remote::RemoteServers;

/// The values of `--write-out`, with true for JSON.
const FORMATS: [(bool, &str); 2] = [(false, "table"), (true, "json")];
/// The columns and lines of a table that is printed once. On a terminal, its width is used instead.
const PRINTED_SIZE: (usize, usize) = (120, 40);

/// Runs `etchd top` and returns the exit code, which is 1 if a server fails to respond in one-shot mode.
///
/// # Errors
/// The arguments are invalid.
pub fn run(line: &CommandLine) -> Result<i32, String> {
    line.limit_words(0)?;
    let choice = DisplayOptions {
        measure: line.choice("sort", &MEASURES)?,
        window: line.choice("window", &ReportWindow::ALL)?,
    };
    let (is_once, is_json) = (line.is_set("once")?, line.choice("write-out", &FORMATS)?);
    let (is_cluster, servers) = (line.is_set("cluster")?, RemoteServers::of(line, Duration::from_secs(5))?);
    let targets =
        match if is_cluster { members::list(&servers) } else { Ok(TargetMember::from_endpoints(&servers)) } {
            Ok(targets) => targets,
            Err(failures) => {
                eprintln!("{failures}");
                return Ok(1);
            }
        };
    let is_live = !is_once && !is_json && std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    Ok(if is_live {
        live::run(servers, targets, choice)
    } else {
        print_once(&servers, &targets, choice, is_json)
    })
}

/// Polls all members in parallel, and prints one summary. Returns 1 if a member that should have statistics
/// returned none.
fn print_once(
    servers: &RemoteServers,
    targets: &[TargetMember],
    choice: DisplayOptions,
    is_json: bool,
) -> i32 {
    let responses: Vec<_> = std::thread::scope(|scope| {
        let request = |target| scope.spawn(move || MemberPoller::new(servers, target).sample(choice.window));
        let threads: Vec<_> = targets.iter().map(request).collect();
        threads.into_iter().map(|thread| thread.join().expect("asking does not panic")).collect()
    });
    let responding = responses.iter().find(|response| response.figures.is_ok());
    let sizes = responding.and_then(|response| {
        UsageClient::new(servers, &response.endpoint).size(&SizeRequest::for_largest()).ok()
    });
    let has_failed =
        responses.iter().any(|response| response.figures.as_ref().is_err_and(client::StatsFailure::is_error));
    let summary = TopSummary::new(&responses, sizes.as_ref(), choice);
    let (mut width, height) = PRINTED_SIZE;
    if std::io::stdout().is_terminal() {
        width = live::terminal_size().0.into();
    }
    let text = if is_json {
        summary.json().to_string()
    } else {
        screen::table(&summary, (width, height)).join("\n")
    };
    print(&format!("{text}\n")).max(i32::from(has_failed))
}
