//! `etchd-backup undo` puts keys back into a running cluster.
//!
//! Owns: the plan, and the file that records a preview.
//! Always true: nothing is written before the whole plan is shown, and each put is conditional on the mod revision
//! that the plan saw.
//! Not here: which state of the backup a revision or a time means (`etchd_backup_core::choice`).
//!
//! | module | what it does |
//! |---|---|
//! | `options.rs` | reads the arguments |
//! | `past.rs` | loads the keys from the backup |
//! | `live.rs` | compares those with the cluster, and detects a different history |
//! | `plan.rs` | decides on each key |
//! | `beside.rs` | lists cluster-scoped objects that may be related to a namespace |
//! | `preview.rs` | binds a later command to the plan that was shown |
//! | `write.rs` | applies a plan |

mod beside;
mod live;
mod options;
mod past;
mod plan;
mod preview;
mod write;

use std::io::{IsTerminal, Write, stderr, stdin};
use std::time::Duration;

use self::live::LiveCluster;
use self::options::UndoOptions;
use self::past::BackedUpState;
use self::plan::UndoPlan;
use self::preview::PreviewFile;
use crate::commands::CommandFailure;
use etchd_platform::grpc_client::AuthenticatedConnection;
use etchd_state::api::rpcs::Rpc;
use etchd_stdx::text::{visible, wrapped};
use etchd_tool::command_line::CommandLine;
use etchd_tool::output::{complain, print};
use etchd_tool::remote::{CallError, ConnectAttempt, RemoteServers, call};

/// Runs the command. The exit code is 1 if the user confirmed the plan and one of its keys was not written. Without
/// `--yes`, it shows the plan, records the preview, and writes only after a confirmation on the terminal.
pub(crate) fn run(line: &CommandLine) -> Result<i32, CommandFailure> {
    let options = UndoOptions::of(line)?;
    let servers = RemoteServers::of(line, Duration::from_secs(30))?;
    let past = BackedUpState::read(line, &options)?;
    let mut live = LiveCluster::open(connect(&servers)?, &past, &options.selection)?;
    let memory = PreviewFile::of(line, &servers, live.cluster);
    let remembered = match options.previewed_at {
        None if options.is_agreed && options.overwrites => memory.recall(&past)?,
        _ => None,
    };
    let plan = UndoPlan::make(&mut live, &past, &options, options.previewed_at.or(remembered))?;
    let beside = beside::lines(&mut live, &past, &options.selection)?;
    let foreign = live.why_foreign();
    let notes = foreign.as_deref().map(note).unwrap_or_default();
    let code = print(&format!("{}{}{beside}{notes}{}", past.description, plan.lines, plan.summary()));
    if code != 0 {
        return Ok(code);
    }

    if !options.is_agreed {
        if let Err(error) = memory.save(&past, live.revision)
            && options.overwrites
        {
            complain(&format!(
                "warning: this preview can't be saved ({error}), so the same command with --yes may \
                 overwrite more keys than shown"
            ));
        }
        if plan.steps.is_empty() {
            return Ok(0);
        }
        if !confirm() {
            let command = preview::command(line, &servers, &past, &live);
            // Print it unwrapped, so that it can be pasted.
            drop(writeln!(
                stderr(),
                "Nothing was written. Add --yes to apply the plan. To apply exactly this plan:\n  \
                 {command}"
            ));
            return Ok(0);
        }
    } else if foreign.is_some()
        && !options.allows_other_cluster
        && !(options.has_chosen_chain && live.cluster == past.start.chain.cluster)
    {
        return Err(CommandFailure::Work(
            "nothing was written, because the backup is not from this cluster. Check --endpoints and \
             --from, or add --other-cluster to write anyway"
                .to_owned(),
        ));
    }
    let code = carry_out(&servers, &plan)?;
    if code == 0 {
        memory.forget();
    }
    Ok(code)
}

/// Writes the plan's keys, and returns the exit code: 1 if any was skipped. Fails afterwards if the plan left out
/// keys that changed since the preview.
fn carry_out(servers: &RemoteServers, plan: &UndoPlan<'_>) -> Result<i32, CommandFailure> {
    let mut code = 0;
    if !plan.steps.is_empty() {
        // Reconnect, because the auth token may have expired while the user was deciding.
        let written = write::write(&mut connect(servers)?, &plan.steps);
        code = print(&format!("done       keys written: {} of {}\n", written.count, plan.steps.len()))
            .max((written.count < plan.steps.len()).into());
        if let Some(why) = written.failure {
            return Err(CommandFailure::Work(format!(
                "{why}; more keys may have been written. Run the same command again to plan the remaining \
                 keys"
            )));
        }
    }
    match plan.unseen {
        0 => Ok(code),
        count => Err(preview::stale_preview_error(&format!(
            "keys skipped because they have changed since the preview: {count}"
        ))),
    }
}

/// Formats a remark for the printed plan, labeled `note` and word-wrapped.
fn note(text: &str) -> String {
    wrapped(&format!("note       {text}\n"), 11)
}

/// Connects to the first server that responds and is not a learner.
fn connect(servers: &RemoteServers) -> Result<AuthenticatedConnection, CommandFailure> {
    let mut failures = String::new();
    for ConnectAttempt { endpoint, connection } in servers.attempts() {
        match connection.and_then(reject_learner) {
            Ok(connection) => return Ok(connection),
            Err(why) => failures += &format!("\n  {}: {why}", visible(endpoint)),
        }
    }
    Err(CommandFailure::Work(format!("no server in --endpoints responded:{failures}")))
}

/// Returns the connection, unless its server does not respond or is a learner. Learners accept connections, but reject
/// the RPCs that `undo` needs.
fn reject_learner(mut connection: AuthenticatedConnection) -> Result<AuthenticatedConnection, String> {
    match call::<()>(&mut connection, Rpc::MemberList, &[]) {
        Err(CallError::Failed(why)) => Err(visible(why)),
        Err(error) if error.is_of_learner() => Err(error.to_string()),
        _ => Ok(connection),
    }
}

/// Prompts whether to apply the plan. False if standard input is not a terminal.
fn confirm() -> bool {
    if !stdin().is_terminal() {
        return false;
    }
    eprint!("Apply this plan? [y/N] ");
    let mut response = String::new();
    stdin().read_line(&mut response).is_ok()
        && ["y", "yes"].contains(&response.trim().to_lowercase().as_str())
}
