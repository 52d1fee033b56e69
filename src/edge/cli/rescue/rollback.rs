//! `etchd rollback` converts a stopped member's data directory in place: to etcd's format, or to that of etchd 0.7.

use std::io::ErrorKind;
use std::path::Path;

use super::database::MeasuredDatabase;
use super::{OfflineDataDir, lease_ttl_min, with_progress};
use etchd_consensus::cluster::releases;
use etchd_consensus::raft;
use etchd_consensus::wal::{self, RecoveryOutcome, WalIdentity};
use etchd_member::config::arguments::from_arguments;
use etchd_member::housekeeping::quota;
use etchd_member::import::etcd_cluster_version;
use etchd_member::recovery::{self, RecoverError, raft_error, recover_error};
use etchd_member::start::StartError;
use etchd_platform::datadir::{
    DataDirLayout, EtcdFiles, RollbackDirectory, is_in_use, restore_former_wal_names, survey,
};
use etchd_platform::disk::DiskError;
use etchd_platform::os::clock::Clock;
use etchd_sequencer::boot::{Conflict, DataDirState, MirrorNote, StoredMembers, classify};
use etchd_sequencer::etcd::rollback::{MinorVersion, RollbackData, RollbackError};
use etchd_sequencer::etcd::snapshot::defragmented_bytes;
use etchd_state::apply::Applier;
use etchd_state::apply::alarms::kind;
use etchd_stdx::text::visible;
use etchd_tool::command_line::CommandLine;
use etchd_tool::output::{complain, print};

/// A defragmentation writes a checkpoint, which records what is committed.
const SETTLE: &str = "Start etchd, wait until it is healthy and /version is right, run `etcdctl defrag` on this \
    member, and stop it again.";

/// The etcd release that will run on the converted data.
struct TargetRelease<'a> {
    version: MinorVersion,
    /// The version as it was given, perhaps with a patch number.
    release: &'a str,
    /// Its quota, if it overrides etchd's. `Some(None)` means unlimited.
    quota: Option<Option<u64>>,
    allows_older_etcd: bool,
}

/// Runs the command and returns the exit code: 0 if the directory has the requested format, and 1 if not.
///
/// # Errors
/// The arguments are invalid.
pub fn run(line: &CommandLine) -> Result<i32, String> {
    line.limit_words(0)?;
    // As for the server, an empty path means that the flag is not set.
    let path = |flag| line.value(flag).filter(|value| !value.is_empty()).map(Path::new);
    let data_dir = path("data-dir").ok_or("--data-dir is required")?;
    let to = line.text("to")?.ok_or("--to is required, as in --to 3.6.18")?;
    let layout = DataDirLayout::resolve(data_dir, path("wal-dir"));
    if ["0.7", "0.7.0"].contains(&to.strip_prefix('v').unwrap_or(to)) {
        return Ok(report(&layout, roll_back_to_previous_release(&layout)));
    }

    let quota = line
        .text("quota-backend-bytes")?
        .map(|bytes| from_arguments(&[format!("--quota-backend-bytes={bytes}")]));
    let successor = TargetRelease {
        version: parse_target(to)?,
        release: to.strip_prefix('v').unwrap_or(to),
        quota: quota.transpose()?.map(|config| config.sequencer.quota_bytes),
        allows_older_etcd: line.is_set("allow-older-etcd")?,
    };
    Ok(report(&layout, roll_back(&layout, &successor)))
}

/// Prints the outcome, and returns the exit code.
fn report(layout: &DataDirLayout, outcome: Result<String, String>) -> i32 {
    match outcome {
        Ok(report) => print(&report),
        Err(problem) => {
            complain(&format!("etchd rollback: {problem}"));
            if survey(layout).is_rolling_back {
                complain(
                    "The rollback is unfinished. Neither etcd nor etchd starts until this command succeeds.",
                );
            }
            1
        }
    }
}

/// Gives the WAL the names that etchd 0.7.0 expects, and returns the report. The content is the same in both releases.
fn roll_back_to_previous_release(layout: &DataDirLayout) -> Result<String, String> {
    let _directory = RollbackDirectory::lock(layout).map_err(explain_disk_error)?;
    let offline = lock_and_check(layout)?;
    if let Some(outdated) = offline.survey.outdated_wal_files().first() {
        return Err(format!(
            "{outdated:?} remains of an earlier copy. Start this release once, which sets it aside."
        ));
    }

    // 0.7.0 would not notice a missing end mark.
    read(&offline)?;
    restore_former_wal_names(&offline.survey.paths.own, layout.wal_dir.as_deref())
        .map_err(explain_disk_error)?;

    let data_dir = visible(layout.data_dir.as_os_str().as_encoded_bytes());
    Ok(format!("{data_dir} is ready for etchd 0.7.0. A start of this release converts it again.\n"))
}

/// Parses `--to`, such as `v3.6.18`, into a minor version. Fails unless etchd can roll back to that version.
fn parse_target(text: &str) -> Result<MinorVersion, String> {
    let (oldest, newest) = (MinorVersion::OLDEST, MinorVersion::own());
    let target = MinorVersion::parse(text.strip_prefix('v').unwrap_or(text));
    let target = target.filter(|target| (oldest..=newest).contains(target));
    target.ok_or_else(|| {
        format!("--to: {text:?} is neither an etcd version from {oldest} to {newest} nor 0.7, for any earlier etchd")
    })
}

/// Converts the directory or resumes an interrupted conversion, verifies the result, and returns the report. A
/// directory that already has etcd's data is only verified and cleaned up.
fn roll_back(layout: &DataDirLayout, successor: &TargetRelease<'_>) -> Result<String, String> {
    let (data_dir, target) = (&*layout.data_dir, successor.version);
    let directory = RollbackDirectory::lock(layout).map_err(explain_disk_error)?;
    let shown = |path: &Path| visible(path.as_os_str().as_encoded_bytes());

    let mut rows = match classify(&survey(layout)) {
        Err(Conflict::UnfinishedRollback(_)) if directory.has_staged_wal() => {
            vec![("resumed", "an interrupted rollback".to_owned())]
        }
        Err(Conflict::UnfinishedRollback(_)) => {
            return Err("the interrupted rollback had a different --wal-dir. Pass the same one, and check that its volume \
                        is mounted."
                .to_owned());
        }
        // These conflicts stop only a takeover.
        Ok(DataDirState::Etcd)
        | Err(Conflict::Rke2(_) | Conflict::LinkedDatabase(_) | Conflict::TwoEtcdWals(_)) => {
            verify_etcd_files(layout, target)?;
            directory.clean_up().map_err(explain_disk_error)?;
            return Ok(format!("{} already contains etcd data\n", shown(data_dir)));
        }
        // A server may be running, so everything else is decided once it is locked out.
        _ => convert(&directory, &open(layout)?, successor)?,
    };

    directory.finish().map_err(explain_disk_error)?;
    verify_etcd_files(layout, target)?;
    rows.extend(directory.backups().iter().map(|path| ("backup", shown(path))));
    rows.push(("next", "start etcd without etchd's own flags, such as --keep-cluster-version".to_owned()));
    rows.push(("then", "delete the backup once the member is healthy".to_owned()));
    Ok(rows.iter().map(|(label, text)| format!("{label:<12} {text}\n")).collect())
}

/// Checks the converted etcd files, which an earlier run may have written with other flags. Fails if their cluster
/// version is newer than `target`, or if they are unreadable and no server is using them.
fn verify_etcd_files(
    DataDirLayout { data_dir, etcd_wal_dir, .. }: &DataDirLayout,
    target: MinorVersion,
) -> Result<(), String> {
    match etcd_cluster_version(data_dir, Some(etcd_wal_dir)).map(|version| MinorVersion::parse(&version?)) {
        Ok(Some(cluster)) if cluster > target => Err(format!(
            "the data is in etcd's format, but etcd {target} cannot start with its cluster version. Start etcd \
             {cluster}, and use etcd's own downgrade."
        )),
        // A supervisor may already have started etcd.
        Err(error) if !is_in_use(data_dir) => Err(explain_start_error(error)),
        _ => Ok(()),
    }
}

/// Locks servers out of a data directory. Fails unless one would start there with the WAL that it last used.
fn lock_and_check(layout: &DataDirLayout) -> Result<OfflineDataDir, String> {
    let offline = OfflineDataDir::lock(layout.clone())?;
    // etcd would find no WAL of its own in the server's directory, and delete etchd's.
    if let Some(other) = &offline.survey.wal.other {
        return Err(format!(
            "the server last used the WAL in {other:?}, so pass the same --wal-dir as it has. If this data \
             directory is a copy, that would convert the original's WAL: convert copies on another machine."
        ));
    }

    offline.check().map(|()| offline)
}

/// Opens a data directory, which must contain only etchd's current layout.
fn open(layout: &DataDirLayout) -> Result<OfflineDataDir, String> {
    let offline = lock_and_check(layout)?;
    if offline.survey.former_layout.is_some() {
        return Err("the data is not in member/etchd. If --data-dir is the server's, start this etchd release once, which \
                    moves the data there or logs why it cannot."
            .to_owned());
    }
    if offline.survey.mirror_note == MirrorNote::Mirror {
        return Err("the member has run with --mirror-wal. Delete member/wal and member/etchd-mirror first."
            .to_owned());
    }
    Ok(offline)
}

/// Reads the member's identity, checkpointed state, Raft log and members as strictly as a server does. It never salvages,
/// because salvaged data must not rejoin its cluster.
fn read(
    OfflineDataDir { data, .. }: &OfflineDataDir,
) -> Result<(WalIdentity, Applier, raft::StartState, StoredMembers), String> {
    recovery::check_memory(data).map_err(explain_start_error)?;
    let found = with_progress(|on_progress| {
        recovery::read_within_memory(wal::WalConfig::standard(), data, Clock.entropy_u64(), on_progress)
    });
    let (restored, RecoveryOutcome::Log(mut log)) =
        found.map_err(|error| explain_start_error(recover_error(error, data)))?
    else {
        return Err(format!(
            "{:?} contains no WAL. Use the same --wal-dir as the server.",
            data.log().path()
        ));
    };
    log.verdict.warning().inspect(|warning| complain(&format!("warning: {warning}")));
    let start = recovery::take_start(&restored, &mut log).unwrap_or_default();
    start.check().map_err(|rejected| explain_start_error(raft_error(rejected)))?;

    let members = recovery::stored_members(&restored, &start, log.identity.member_id);
    if data.has_lost_end_mark() && members.has_other_voters() {
        return Err(explain_start_error(recover_error(RecoverError::EndMarkMissing, data)));
    }
    Ok((log.identity, Applier::new(restored.store, restored.replicated, lease_ttl_min()), start, members))
}

/// Writes etcd's files to a staging area, and returns the report's rows as (label, text). Fails before writing if the
/// target release can't run on the data, or if the data would exceed its quota.
fn convert(
    directory: &RollbackDirectory,
    offline: &OfflineDataDir,
    successor: &TargetRelease<'_>,
) -> Result<Vec<(&'static str, String)>, String> {
    let target = successor.version;
    let quota = successor.quota.unwrap_or_else(|| quota::of_last_start(&offline.data));
    let (identity, mut state, log, members) = read(offline)?;
    if members.may_be_wrong && !offline.survey.has_checked_members {
        return Err(format!(
            "an earlier release stored the member list, and no peer has confirmed it. {SETTLE}"
        ));
    }

    let rollback = RollbackData::new(identity, &mut state, log).map_err(|error| error.to_string())?;
    rollback.check(target).map_err(|rejection| explain_rejection(rejection, target))?;
    let view = &rollback.view;
    check_no_divergence(&rollback, successor)?;
    let mut database = MeasuredDatabase::measure(view);
    // Values can take twice their size in etcd's pages.
    let unapplied: u64 = rollback.tail.iter().map(|entry| 2 * entry.payload.len() as u64).sum();
    let needed = database.bytes.max(defragmented_bytes(view)) + unapplied;
    if let Some(quota) = quota.filter(|quota| *quota <= needed) {
        return Err(format!(
            "cannot roll back: after a defragmentation, etcd's database would take {needed} bytes, which exceeds the quota \
             of {quota}. etcd would raise the NOSPACE alarm, which stops writes on all members. Nothing was changed.\n\
             Start etchd and compact, or give etcd a higher --quota-backend-bytes and pass the same flag to this command."
        ));
    }
    let files = EtcdFiles {
        database_bytes: database.bytes,
        write_database: &mut |file| with_progress(|on_progress| database.write(file, |_| (), on_progress)),
        snap: rollback.snap(),
        wal: rollback.wal(),
    };
    directory.prepare(&offline.survey, files).map_err(explain_disk_error)?;
    let (revision, keys, leases) = (view.kv.revision(), view.kv.live_keys(), view.leases.len());
    Ok(vec![
        (
            "converted",
            format!(
                "member {:x} of cluster {:x}, for etcd {target}",
                identity.member_id, identity.cluster_id
            ),
        ),
        (
            "database",
            format!("revision {revision}, keys {keys}, leases {leases}, users {}", view.auth.users().count()),
        ),
        ("quota", format!("etcd's --quota-backend-bytes must be well above {needed}")),
        ("WAL", format!("applied index {}, unapplied entries {}", view.applied.0, rollback.tail.len())),
    ])
}

/// Fails if the target etcd release could apply requests differently from the other members, unless
/// `--allow-older-etcd` is set.
fn check_no_divergence(
    RollbackData { identity, view, .. }: &RollbackData,
    successor: &TargetRelease<'_>,
) -> Result<(), String> {
    let (has_users, release) = (view.auth.is_enabled(), successor.release);
    let has_others = view.members.iter().any(|member| member.id != identity.member_id);
    let matters =
        has_others && (has_users || view.alarms.has(kind::NO_SPACE)) && !successor.allows_older_etcd;
    let Some(rules) = releases::divergence_warning(&[release], has_users).filter(|_| matters) else {
        return Ok(());
    };
    Err(if release.split('.').count() < 3 {
        format!(
            "cannot roll back: with authentication or a NOSPACE alarm, etcd releases before {} can diverge from the other \
             members. Nothing was changed.\nPass the full version to --to, with its patch number.",
            releases::first_compatible_releases(has_users)
        )
    } else {
        format!(
            "cannot roll back: {rules} Nothing was changed.\nUse such a release. If your clients send no such requests, \
             pass --allow-older-etcd."
        )
    })
}

/// Formats a startup error with its remedy.
fn explain_start_error(error: StartError) -> String {
    format!("{error}\nWhat to do: {}", error.advice())
}

/// The message for a rejected rollback to `target`: the reason, and what to do next.
fn explain_rejection(rejection: RollbackError, target: MinorVersion) -> String {
    let (reason, next_step) = match rejection {
        RollbackError::Removed => (
            "this member was removed from its cluster".to_owned(),
            "Add it again with `etcdctl member add`, and start etcd with an empty data directory.".to_owned(),
        ),
        RollbackError::Unsettled => (
            "this member has not finished joining, or has not recorded the new cluster version".to_owned(),
            SETTLE.to_owned(),
        ),
        RollbackError::SecondLearner => (
            "this member has not recorded whether --max-learners allowed a second learner".to_owned(),
            SETTLE.to_owned(),
        ),
        RollbackError::ClusterNewer(cluster @ MinorVersion(major, minor)) => {
            let mut step = format!("Use --to {cluster}.");
            let mut lowest = cluster;
            if cluster == MinorVersion::own() {
                lowest = MinorVersion(major, minor - 1);
                step += &format!(
                    " Or start etchd, run `etcdctl downgrade enable {lowest}`, wait until /version reports that \
                     cluster version, run `etcdctl defrag --cluster`, and use --to {lowest}."
                );
            }
            if lowest != target {
                step +=
                    &format!(" Once all members run etcd {lowest}, use etcd's own downgrade to {target}.");
            }
            (format!("the cluster version is {cluster}"), step)
        }
        RollbackError::ClusterOlder(cluster) => (
            format!("the cluster version is {cluster}, and etcd does not support skipping a minor version"),
            format!(
                "Use --to {cluster}, or first restart all members as etchd with --keep-cluster-version=false."
            ),
        ),
        RollbackError::OtherDowngrade(other) => (
            format!("a downgrade to {other} is in progress"),
            "Start etchd and run `etcdctl downgrade cancel`.".to_owned(),
        ),
    };
    format!("cannot roll back to etcd {target}: {reason}. Nothing was changed.\n{next_step}")
}

/// Formats a disk error, with a remedy if it is a failed file operation.
fn explain_disk_error(problem: DiskError) -> String {
    let DiskError::Failed { action, path, error } = &problem else { return problem.to_string() };
    let next_step = match error.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            "Free up space, for example by moving any `imported` directory to another disk"
        }
        ErrorKind::PermissionDenied => "Switch to the server's user or root",
        _ => "Fix the cause",
    };
    format!("cannot {action} {path:?}: {error}\n{next_step}, then run this command again.")
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_member::config::commands::line_of;

    #[test]
    fn arguments_are_checked_before_any_file_is_read() {
        for text in ["3.6", "3.6.4", "v3.6.4", "3.6.4-0"] {
            assert_eq!(parse_target(text), Ok(MinorVersion(3, 6)));
        }
        for (arguments, text) in [
            ("--to 3.6", "--data-dir is required"),
            ("--to 3.6 --data-dir=", "--data-dir is required"),
            ("--data-dir d", "--to is required, as in --to 3.6.18"),
            (
                "--data-dir d --to 3.4.37",
                "--to: \"3.4.37\" is neither an etcd version from 3.5 to 3.7 nor 0.7, for any earlier etchd",
            ),
            (
                "--data-dir d --to 0.5.0",
                "--to: \"0.5.0\" is neither an etcd version from 3.5 to 3.7 nor 0.7, for any earlier etchd",
            ),
            (
                "--data-dir d --to 3.8",
                "--to: \"3.8\" is neither an etcd version from 3.5 to 3.7 nor 0.7, for any earlier etchd",
            ),
        ] {
            assert_eq!(run(&line_of(&format!("rollback {arguments}")).unwrap()), Err(text.to_owned()));
        }
    }
}
