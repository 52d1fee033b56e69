//! The text and JSON output of `etchd migrate`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::advice::{MigrationAdvice, MigrationStage};
use super::facts::{ClusterSurvey, ComparisonResult, SurveyedMember};
use super::steps::{ActionKind, MigrationStep, StepAction};
use etchd_sequencer::node::memory_to_hold;
use etchd_state::shadow::ShadowVerdict;
use etchd_stdx::text::{COLUMNS, visible, wrapped};
use etchd_tool::units::{bytes, count, span};

/// The width of the label column.
const INDENT: usize = 11;
/// Disk space for the WAL and the reserve, with headroom for the WAL to grow.
const LOG_SPACE_BYTES: u64 = 128 << 20;

/// Returns the bytes of memory needed to keep all values in RAM, and the bytes of free disk space needed. The memory
/// includes the per-key overhead only once an etchd member has reported the key count.
fn memory_and_disk_needed(facts: &ClusterSurvey) -> (u64, u64) {
    let keys =
        facts.members.iter().filter_map(SurveyedMember::report).map(|report| report.keys).max().unwrap_or(0);
    (
        memory_to_hold(facts.data_bytes(), keys),
        facts.data_bytes().saturating_mul(3).saturating_add(LOG_SPACE_BYTES),
    )
}

/// Formats the survey and the advice for a terminal: labelled rows, then the next step's shell commands.
pub(super) fn text(facts: &ClusterSurvey, advice: &MigrationAdvice) -> String {
    let mut rows = vec![("cluster", describe_cluster(facts))];
    rows.extend(facts.shadow().map(|(_, verdict)| ("shadow", describe_shadow(facts, verdict))));
    if matches!(
        advice.stage,
        MigrationStage::NoShadow
            | MigrationStage::CatchingUp
            | MigrationStage::Comparing
            | MigrationStage::Ready
    ) && facts.voters().any(|voter| !voter.is_etchd())
    {
        let (memory, disk) = memory_and_disk_needed(facts);
        let (memory, disk) = (bytes(memory as f64), bytes(disk as f64));
        rows.push((
            "needs",
            format!(
                "about {disk} of free disk space on each member, and {memory} of memory to keep all \
                 values in RAM"
            ),
        ));
        rows.extend(facts.shadow().map(|_| ("not shown", "how etchd responds to your clients".to_owned())));
    }
    rows.extend(advice.warnings.iter().map(|text| ("note", text.clone())));
    rows.extend(advice.obstacles.iter().map(|text| ("in the way", text.clone())));
    rows.extend(advice.wait.iter().map(|text| ("wait", text.clone())));
    rows.extend(advice.next.iter().map(|step| ("next", step.text.clone())));
    if advice.stage == MigrationStage::Done && advice.exit_code() == 0 {
        rows.push(("done", completion_text(facts).to_owned()));
    }
    let row = |(label, text): &(&str, String)| wrapped(&format!("{label:<INDENT$}{text}\n"), INDENT);
    rows.iter().map(row).chain(advice.next.as_ref().map(format_script)).collect()
}

/// The message for a finished migration or rollback. After a migration, it also explains how to roll back.
fn completion_text(facts: &ClusterSurvey) -> &'static str {
    match facts
        .voters()
        // The maximum is `None` if no voter runs etchd, and `Some(true)` if any keeps the cluster version.
        .map(|voter| voter.report().map(|report| report.keeps_cluster_version))
        .max()
        .flatten()
    {
        None => "All members are etcd.",
        Some(false) => {
            "All members are etchd. To roll back to etcd, run etchd migrate --back. etcd releases before \
             3.7 can no longer join, so pass the etchd image to `kubeadm join` with --patches."
        }
        Some(true) => {
            "All members are etchd. To roll back to etcd, run etchd migrate --back. Once you are sure \
             that you will stay on etchd, restart the members with --keep-cluster-version=false. Do not do so \
             as long as a new node would start an etcd release before 3.7, as `kubeadm join` does \
             unless --patches selects the etchd image."
        }
    }
}

/// `etchd`, or `etcd` with its version. `None` if the member did not respond.
fn program_name(member: &SurveyedMember) -> Option<String> {
    let version = &member.status()?.version;
    Some(if member.is_etchd() { "etchd".to_owned() } else { format!("etcd {}", visible(version)) })
}

/// The number of voters that run each program, and the size of the data.
fn describe_cluster(facts: &ClusterSurvey) -> String {
    let mut programs: BTreeMap<String, usize> = BTreeMap::new();
    for voter in facts.voters() {
        *programs
            .entry(program_name(voter).map_or("with no response".to_owned(), |it| format!("running {it}")))
            .or_default() += 1;
    }
    let voters = programs
        .iter()
        .map(|(program, count)| format!("{} {program}", count_with_noun(*count as u64, "voter")));
    format!("{}; {} of data", voters.collect::<Vec<_>>().join(", "), bytes(facts.data_bytes() as f64))
}

/// A number with its noun, such as `1 voter` or `3 voters`.
fn count_with_noun(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", count(number as f64), if number == 1 { "" } else { "s" })
}

/// Summarizes how the shadow member's data, leases and users compare with the cluster's.
fn describe_shadow(facts: &ClusterSurvey, verdict: ShadowVerdict) -> String {
    let (equal, revisions) =
        (count_with_noun(verdict.equal, "comparison"), count_with_noun(verdict.equal_revisions, "revision"));
    let mut parts = vec![match verdict {
        ShadowVerdict { different: 1.., .. } => {
            format!("DIFFERENT in {}", count_with_noun(verdict.different, "comparison"))
        }
        ShadowVerdict { equal: 0, .. } => "no result yet".to_owned(),
        _ => format!(
            "equal for {}: {equal}, {revisions}, no difference",
            span(Duration::from_millis(verdict.equal_milliseconds))
        ),
    }];
    if verdict.unknown > 0 {
        parts.push(format!("{} without a result", count_with_noun(verdict.unknown, "comparison")));
    }
    if verdict.snapshot_time > 0 {
        let ago = span(Duration::from_secs(facts.now.saturating_sub(verdict.snapshot_time)));
        parts.push(format!("a snapshot from the leader reset the count {ago} ago"));
    }
    parts.extend([("leases", facts.leases), ("users", facts.users)].map(
        |(what, agreement)| match agreement {
            ComparisonResult::Equal => format!("{what} are equal"),
            ComparisonResult::Different => format!("{what} DIFFER"),
            ComparisonResult::Unknown => format!("{what} could not be compared"),
        },
    ));
    parts.join("; ")
}

/// Formats the actions of a step as a shell script.
fn format_script(step: &MigrationStep) -> String {
    let mut text = String::new();
    for actions in step.actions.chunk_by(|one, next| one.machine == next.machine) {
        let place =
            actions[0].machine.as_ref().map_or("Here".to_owned(), |name| format!("On the machine of {name}"));
        text += &format!("\n  # {place}:\n");
        for action in actions {
            text += &match &action.what {
                ActionKind::Run(words) | ActionKind::Start(words) => wrap_command(words),
                ActionKind::Stop => "  # Stop the server.\n".to_owned(),
            };
        }
    }
    text + "\n  # Stop if a command fails. Then rerun etchd migrate with the same flags.\n"
}

/// Wraps a command to the terminal width with backslash continuations. Words are never split.
fn wrap_command(words: &[String]) -> String {
    let mut lines = vec![format!("  {}", words[0])];
    for word in &words[1..] {
        let last = lines.last_mut().expect("there is a line");
        if last.len() + 1 + word.len() + " \\".len() <= COLUMNS {
            *last += &format!(" {word}");
        } else {
            lines.push(format!("    {word}"));
        }
    }
    lines.join(" \\\n") + "\n"
}

/// Formats the survey and the advice as one line of JSON.
pub(super) fn json(facts: &ClusterSurvey, advice: &MigrationAdvice) -> String {
    let agreement = |agreement| match agreement {
        ComparisonResult::Equal => "equal",
        ComparisonResult::Different => "different",
        ComparisonResult::Unknown => "unknown",
    };
    let member = |member: &SurveyedMember| {
        json!({
            "id": format!("{:x}", member.listed.id),
            "name": member.listed.name,
            "program": member.status().map(|_| if member.is_etchd() { "etchd" } else { "etcd" }),
            "version": member.status().map(|status| &status.version),
            "is_leader": facts.is_leader(member),
            "is_learner": member.listed.is_learner,
            "is_shadow": member.is_shadow(),
            "error": member.response.as_ref().err(),
        })
    };
    let shadow = facts.shadow().map(|(_, verdict)| {
        let mut object = verdict.json();
        object.extend(
            [("leases", facts.leases), ("users", facts.users)]
                .map(|(name, it)| (name.to_owned(), agreement(it).into())),
        );
        object
    });
    let (memory, disk) = memory_and_disk_needed(facts);
    let next = |step: &MigrationStep| json!({"text": step.text, "actions": step.actions.iter().map(action_json).collect::<Vec<_>>()});
    let all = json!({
        "stage": advice.stage.name(),
        "members": facts.members.iter().map(member).collect::<Vec<_>>(),
        "shadow": shadow,
        "needs": {"memory_bytes": memory, "disk_bytes": disk},
        "notes": advice.warnings,
        "obstacles": advice.obstacles,
        "wait": advice.wait,
        "next": advice.next.as_ref().map(next),
    });
    format!("{all}\n")
}

fn action_json(action: &StepAction) -> Value {
    let (kind, words) = match &action.what {
        ActionKind::Run(words) => ("run", Some(words)),
        ActionKind::Start(words) => ("start", Some(words)),
        ActionKind::Stop => ("stop", None),
    };
    json!({"machine": action.machine, "kind": kind, "command": words.map(|words| words.join(" "))})
}

/// The JSON for a cluster that can't be read.
pub(super) fn json_of_failures(failures: &[String]) -> String {
    format!("{}\n", json!({"stage": null, "obstacles": failures, "wait": null, "next": null}))
}
