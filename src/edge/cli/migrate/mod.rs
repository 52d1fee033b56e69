//! `etchd migrate`, which reports the stage of a migration from etcd to etchd or back, and the next step.
//!
//! Owns: the command's arguments, its advice, and its output.
//! Always true: it only reads, and keeps no state. The stage is derived from the members. It never recommends
//! replacing a member while another one is unhealthy.
//! Not here: how a shadow compares its data (`sequencer::node`).
//!
//! `survey` queries the cluster, `advice` evaluates the result, `obstacles` and `steps` supply the messages and
//! commands, and `output` prints them. `lists` compares the member lists, and `releases` lists the differences
//! between etcd releases.

mod advice;
pub(crate) mod facts;
mod lists;
mod obstacles;
mod output;
mod releases;
mod steps;
pub(crate) mod survey;
#[cfg(test)]
mod tests;

use std::time::Duration;

use self::advice::{MigrateOptions, MigrationAdvice};
use etchd_tool::command_line::CommandLine;
use etchd_tool::output::{complain, print};
use etchd_tool::remote::RemoteServers;
use etchd_tool::spans;

/// The default of `--after`.
const TRIAL: Duration = Duration::from_secs(24 * 3_600);

/// Runs the command and returns the exit code: 0 if the next step is safe or none is left, 3 if it is too early,
/// and 1 if there is an obstacle or the cluster can't be read.
///
/// # Errors
/// The arguments are invalid.
pub fn run(line: &CommandLine) -> Result<i32, String> {
    let (options, is_json) =
        (parse_options(line)?, line.choice("write-out", &[(false, "table"), (true, "json")])?);
    let facts = match survey::survey(&RemoteServers::of(line, Duration::from_secs(5))?) {
        Ok(facts) => facts,
        Err(failures) if is_json => return Ok(print(&output::json_of_failures(&failures)).max(1)),
        Err(failures) => {
            let mut lines =
                [&["etchd migrate: no voter returned a member list".to_owned()], &failures[..]].concat();
            if failures.iter().any(|why| obstacles::is_auth_error(why)) {
                lines.push(obstacles::USER_ADVICE.to_owned());
            }
            complain(&lines.join("\n"));
            return Ok(1);
        }
    };
    let advice = MigrationAdvice::new(&facts, &options);
    let text = if is_json { output::json(&facts, &advice) } else { output::text(&facts, &advice) };
    Ok(if print(&text) == 0 { advice.exit_code() } else { 1 })
}

fn parse_options(line: &CommandLine) -> Result<MigrateOptions, String> {
    line.limit_words(0)?;
    let time = |text: &str| spans::parse(text).map_err(|why| format!("--after: {text:?} {why}"));
    let count = |text: &str| {
        text.parse()
            .ok()
            .filter(|count| *count > 0)
            .ok_or_else(|| format!("--voters: {text:?} is not a positive integer such as 3"))
    };
    let (goes_back, is_in_place) = (line.is_set("back")?, line.is_set("in-place")?);
    if is_in_place && !goes_back {
        return Err("--in-place requires --back".to_owned());
    }
    Ok(MigrateOptions {
        goes_back,
        is_in_place,
        allows_older_etcd: line.is_set("allow-older-etcd")?,
        trial: line.text("after")?.map_or(Ok(TRIAL), time)?,
        voters: line.text("voters")?.map(count).transpose()?,
        etcdctl_flags: etcdctl_flags(line)?,
    })
}

/// The flags that let etcdctl connect as this command did. A password is never printed: etcdctl prompts for it.
fn etcdctl_flags(line: &CommandLine) -> Result<Vec<(&'static str, String)>, String> {
    let mut flags = Vec::new();
    for flag in ["cacert", "cert", "key", "insecure-skip-tls-verify", "user"] {
        let Some(value) = line.text(flag)? else { continue };
        let shown = match value.split_once(':') {
            Some((user, _)) if flag == "user" => user,
            _ => value,
        };
        flags.push((flag, shown.to_owned()));
    }
    Ok(flags)
}
