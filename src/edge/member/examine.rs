//! Predicts what startup would do with a data directory, for `etchd inspect` and `etchd --check`.
//!
//! Always true: nothing is written and no lock is held. Every byte that startup would read is read and checked by
//! the same code, unless other processes leave too little memory. If that is slow, a terminal shows the progress.

use std::fmt::Write;

use crate::former_peers::FormerPeers;
use crate::import::{self, StartFlags};
use crate::recovery::{self, RecoverError, RecoveryDirectory, raft_error, recover_error};
use crate::start::StartError;
use etchd_consensus::raft::StartRejected;
use etchd_consensus::wal::RecoveryOutcome;
use etchd_platform::datadir::{DataDirLayout, read_only};
use etchd_platform::disk::{DataDirectory, DiskError};
use etchd_platform::log::progress::{ProgressDisplay, ProgressUnit};
use etchd_sequencer::boot::{
    BootFacts, BootPlan, DataDirState, Origin, StoredMembers, Survey, classify, plan,
};
use etchd_state::checkpoint::{CheckpointReader, Manifest, RestoredState};
use etchd_store::files::FileName;

/// The verdict for [`DataDirFindings::Unchecked`].
pub const UNCHECKED: &str = "not checked: too little memory is free, and reading the data could get a running server OOM-killed. \
                             Run this outside the server's cgroup, on a copy elsewhere, or after stopping the server";

/// The advice for [`DataDirFindings::Repairable`].
const REPAIR_ADVICE: &str = "check the disk, and start the member as usual: it repairs itself from its peers. If it cannot, its \
    log says what to do";

/// What startup would find in a data directory.
pub enum DataDirFindings {
    /// etchd data, what startup would do with it, and its plan if that is known yet.
    Own(String, Option<BootPlan>),
    /// etchd data that was not read completely, for the reason in [`UNCHECKED`].
    Unchecked,
    /// Corrupt etchd data that peers could replace, or an unfinished repair, with a description of the problem.
    Repairable(String),
    /// etcd data.
    OfEtcd,
    /// No data.
    Nothing,
}

/// Reads a surveyed data directory, and appends a description of any etchd data to `report`.
///
/// # Errors
/// Returns why startup would reject the directory.
pub fn examine(
    layout: &DataDirLayout,
    survey: &Survey,
    flags: StartFlags,
    peers: FormerPeers<'_>,
    report: &mut String,
) -> Result<DataDirFindings, String> {
    let state = classify(survey).map_err(|conflict| {
        push_line(report, "what to do", &conflict.advice());
        conflict.to_string()
    })?;
    if state == DataDirState::FormerLayout {
        push_line(
            report,
            "layout",
            "the data is in the etchd subdirectory: startup moves it to member/etchd if possible",
        );
    }

    let data = read_only(survey);
    let found = match state {
        DataDirState::Empty => Ok(DataDirFindings::Nothing),
        DataDirState::Etcd => {
            import::rehearse_takeover(layout, survey, flags).map(|()| DataDirFindings::OfEtcd)
        }
        DataDirState::TakeoverStaged => Ok(DataDirFindings::OfEtcd),
        DataDirState::Installing => inspect_install(&data),
        DataDirState::FormerLayout
        | DataDirState::Repairing
        | DataDirState::Imported
        | DataDirState::Member => inspect(survey, &data, flags, peers, report),
    };

    match found {
        Ok(DataDirFindings::Repairable(problem)) | Err(problem) if flags.boot.force_new_cluster => {
            Err(problem)
        }
        Err(problem) if survey.has_repair_marker => Ok(DataDirFindings::Repairable(problem)),
        found => found,
    }
}

/// Checks only the received snapshot, because the checkpoint and the WAL do not match until it is installed.
fn inspect_install(data: &DataDirectory) -> Result<DataDirFindings, String> {
    match import::rehearse_install(data.received()) {
        Ok(()) => Ok(DataDirFindings::Own(
            "a snapshot from a peer is being installed: startup finishes that".to_owned(),
            None,
        )),
        Err(failure)
            if failure.is_corrupt_snapshot
                && recovery::is_repairable(data, &RecoverError::CorruptInstall) =>
        {
            Ok(DataDirFindings::Repairable(failure.what))
        }
        Err(failure) => Err(failure.what),
    }
}

/// Reads etchd data as startup would, appends a description of it to `report`, and returns the predicted outcome. An
/// error says why startup would fail.
fn inspect(
    survey: &Survey,
    data: &DataDirectory,
    flags: StartFlags,
    peers: FormerPeers<'_>,
    report: &mut String,
) -> Result<DataDirFindings, String> {
    let reported = |error: DiskError| error.to_string();
    let mut names = data.names().map_err(reported)?;
    names.sort_unstable();
    match CheckpointReader::newest(&names) {
        None => push_line(report, "checkpoint", "none: all data is in the WAL"),
        // A corrupt manifest is reported below, when the data is read.
        Some(newest) => {
            if let Some(manifest) = data.read(newest).ok().and_then(|bytes| Manifest::decode(&bytes).ok()) {
                describe_checkpoint(&manifest, newest, &names, report);
            }
        }
    }
    let segments = data.segments().map_err(reported)?;
    let sizes: Vec<String> =
        segments.iter().map(|(number, bytes)| format!("{number:x} ({} MiB)", bytes >> 20)).collect();
    push_line(report, "log", &format!("{} segments: {}", segments.len(), sizes.join(", ")));

    recovery::check_memory(data).map_err(|error| error.to_string())?;
    let mut progress = ProgressDisplay::on_terminal(ProgressUnit::Bytes);
    let mut on_progress = |what, done, total| progress.update(what, done, total);
    let found = recovery::read_if_memory_allows(data, &mut on_progress);
    progress.end();
    let (restored, outcome) = match found {
        Ok(Some(read)) => read,
        Ok(None) => return Ok(DataDirFindings::Unchecked),
        Err(error) => {
            let is_repairable = recovery::is_repairable(data, &error);
            let error = recover_error(error, data);
            if is_repairable || survey.has_repair_marker {
                push_line(report, "what to do", REPAIR_ADVICE);
                return Ok(DataDirFindings::Repairable(error.to_string()));
            }
            push_line(report, "what to do", &error.advice());
            return Err(error.to_string());
        }
    };
    if restored.identity.is_some() {
        describe_state(&restored, report);
    }
    let RecoveryOutcome::Log(mut log) = outcome else {
        recovery::reject_emptied_log(survey, flags.no_fsync).map_err(|error| error.to_string())?;
        return Ok(DataDirFindings::Own("empty: startup would create a new member".to_owned(), None));
    };
    let applied = restored.applied.1;
    push_line(
        report,
        "member",
        &format!("{:x} of cluster {:x}", log.identity.member_id, log.identity.cluster_id),
    );
    let entries = log.last.1.0.saturating_sub(applied.0);
    if let Some(warning) = log.verdict.warning() {
        push_line(report, "warning", &warning);
    }

    let start = recovery::take_start(&restored, &mut log);
    let members =
        start.as_ref().map(|start| recovery::stored_members(&restored, start, log.identity.member_id));
    if data.has_lost_end_mark() {
        let error = recover_error(RecoverError::EndMarkMissing, data);
        if members.as_ref().is_some_and(StoredMembers::has_other_voters) && !flags.boot.force_new_cluster {
            push_line(report, "what to do", &format!("{REPAIR_ADVICE}. Or, {}", error.advice()));
            return Ok(DataDirFindings::Repairable(error.to_string()));
        }
        push_line(report, "warning", &error.to_string());
    }

    let facts = BootFacts { members, is_repairing: false, notes: survey.into() };
    let planned = plan(flags.boot, &facts, &|peer| peers.query(log.identity, peer))
        .map_err(StartError::from)
        .and_then(|plan| match start.map(|start| start.check()) {
            Some(Err(StartRejected::NoVoter)) if plan.origin == Origin::DropOthers => Ok(plan),
            checked => checked.unwrap_or(Ok(())).map(|()| plan).map_err(raft_error),
        });
    let plan = planned
        .inspect_err(|error| push_line(report, "what to do", &error.advice()))
        .map_err(|error| error.to_string())?;

    let condition = if plan.doubts_members {
        ", but the member serves clients only after its peers confirm its member list"
    } else {
        ""
    };
    let (term, index) = (log.last.0.0, log.last.1.0);
    let verdict = format!(
        "good: startup would apply {entries} WAL entries (up to index {index}, term {term}){condition}"
    );
    Ok(DataDirFindings::Own(verdict, Some(plan)))
}

/// Describes the state in the checkpoint, without the changes in the WAL.
fn describe_state(restored: &RestoredState, report: &mut String) {
    let bytes = restored.store.bytes();
    push_line(
        report,
        "state",
        &format!(
            "at the checkpoint: revision {}, compacted to {}, {} MiB of records, {} MiB of them live; {} leases, {} members, {} alarms",
            restored.store.revision(),
            restored.store.compact_revision(),
            bytes.total >> 20,
            bytes.retained >> 20,
            restored.replicated.leases.len(),
            restored.replicated.members.len(),
            restored.replicated.alarms.len()
        ),
    );
}

/// Appends the checkpoint's position, its size, and the number of files that it does not reference.
fn describe_checkpoint(manifest: &Manifest, newest: FileName, names: &[FileName], report: &mut String) {
    let (term, index) = manifest.applied;
    let bytes: u64 = manifest.segments.iter().map(|segment| segment.bytes).sum();
    push_line(
        report,
        "checkpoint",
        &format!("{newest}: everything up to entry {} of term {}", index.0, term.0),
    );
    push_line(report, "records", &format!("{} files, {} MiB", manifest.segments.len(), bytes >> 20));
    let is_named = |name: &&FileName| match name {
        FileName::Records(file) => manifest.segments.iter().any(|segment| segment.file == *file),
        FileName::State(number) | FileName::Manifest(number) => *number == newest.number(),
        FileName::Unfinished(_) => false,
    };
    let left = names.iter().filter(|name| !is_named(name)).count();
    if left > 0 {
        push_line(
            report,
            "leftovers",
            &format!("{left} files that the checkpoint does not reference; the server removes them"),
        );
    }
}

/// Appends a line with the label `what` in an aligned first column.
fn push_line(report: &mut String, what: &str, text: &str) {
    writeln!(report, "{what:<12} {text}").expect("a string takes everything");
}
