//! Takes over the data directory of an etcd when a server is started on it, so that an operator only has to
//! replace the binary.
//!
//! The directory goes through these stages:
//!
//! ```text
//! member/                                       etcd's data
//! member/, unfinished-import/                   it is being read; after a kill, the next start continues
//! member/, unfinished-import/source, etchd/     everything is written and durable
//! the same, but member/ has the placeholder     etcd's data is unchanged in imported/member/
//! member/etchd/                                 etchd's data is in its place (`disk::relocate`)
//! ```
//!
//! All of this happens before the first request is served. The file `source` says which state of etcd's data
//! etchd has. If etcd's data is found beside etchd's in another state, or at a later time, somebody has put
//! it there, and only the operator knows which of the two is valid.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use super::options::Request;
use super::original::keep;
use super::source::{self, Opened};
use super::target::{Target, imported_state};
use super::{DAMAGED_ADVICE, Failure, begin_import, import_to, refused};
use crate::config::Config;
use crate::entrance::while_unready;
use crate::start::{ROLLBACK_ADVICE, StartError};
use etchd_platform::disk::{
    DiskError, MEMBER, has_data_of_etcd, has_former_layout, has_note, is_mirrored, is_rolling_back,
    own_folder, two_states,
};
use etchd_platform::os::memory;
use etchd_sequencer::etcd::import::ImportAs;
use etchd_sequencer::etcd::source::Source;
use etchd_sequencer::node::MemoryUse;
use etchd_stdx::limits::memory::EMPTY_MEMBER_BYTES;

/// Takes over the data of an etcd, if the directory has any that was not taken over yet. Returns true if it
/// has.
///
/// # Errors
/// The obstacle, and what to do about it.
pub(super) fn take_over(config: &Config) -> Result<bool, StartError> {
    if is_mirrored(&config.storage.data_dir) {
        return Ok(false);
    }
    if let Some(failure) = conflict(&config.storage.data_dir) {
        return Err(failure.into());
    }
    if !has_data_of_etcd(&config.storage.data_dir) {
        return Ok(false);
    }
    if !own_folder(&config.storage.data_dir).exists() {
        // If an etcd still runs with this data, its lock reveals that now. Later only its addresses would.
        let opened = open(&config.storage.data_dir, config.storage.wal_dir_of_etcd.as_deref())?;
        let why = "the etcd data is being imported";
        while_unready(config, why, || import(config, &opened))??;
    }
    let kept = keep(&config.storage.data_dir)?;
    tracing::info!(
        "the original etcd data is kept in {}; to roll back without losing later writes, use `etchd rollback`",
        kept.display()
    );
    Ok(true)
}

/// The flags of a start that decide whether it accepts a data directory.
#[derive(Clone, Copy, Debug, Default)]
pub struct StartFlags {
    /// True with `--shadow`.
    pub is_shadow: bool,
    /// True with `--force-new-cluster`.
    pub leaves_others: bool,
    /// True if `--v2-deprecation` allows dropping v2 keys.
    pub drops_v2_keys: bool,
    /// The value of `--max-learners`, if it is known.
    pub learners_max: Option<usize>,
}

impl StartFlags {
    /// The flags of this configuration.
    pub fn of(config: &Config) -> StartFlags {
        StartFlags {
            is_shadow: config.sequencer.shadow.is_some(),
            leaves_others: config.cluster.force_new_cluster,
            drops_v2_keys: config.storage.drops_v2_keys,
            learners_max: Some(config.sequencer.learners_max),
        }
    }

    fn request(self, data_dir: &Path) -> Request {
        Request {
            source: data_dir.to_owned(),
            log: None,
            wal_dir: None,
            data_dir: data_dir.to_owned(),
            import_as: if self.leaves_others { ImportAs::ItselfAlone } else { ImportAs::ItselfInPlace },
            skips_hash_check: false,
            revision_bump: 0,
        }
    }
}

/// Returns why a start would refuse a directory before it reads etchd's own data.
pub(super) fn refusal(data_dir: &Path, wal_dir: Option<&Path>, flags: StartFlags) -> Option<Failure> {
    if two_states(data_dir) {
        return Some(Failure::new(DiskError::TwoStates(data_dir.to_owned()), ""));
    }
    let read_all = || {
        let opened = open(data_dir, wal_dir)?;
        check(&opened, flags)?;
        let mut import = begin_import(&flags.request(data_dir), &opened)?;
        while import.next_segment().map_err(refused(data_dir))?.is_some() {}
        Ok(())
    };
    conflict(data_dir).or_else(|| {
        let is_to_be_imported = !own_folder(data_dir).exists() && has_data_of_etcd(data_dir);
        is_to_be_imported.then(read_all)?.err()
    })
}

/// Reads a stopped etcd's files, and returns their cluster version if it is decided.
///
/// # Errors
/// The files are missing, corrupt or in use.
pub fn etcd_cluster_version(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Option<String>, StartError> {
    let Opened::Member(member) = source::open(data_dir, wal_dir)? else { return Ok(None) };
    let source = Source::of_member(&member.files()).map_err(|error| Failure::new(error, DAMAGED_ADVICE))?;
    Ok(source.tables.membership.cluster_version)
}

/// Opens the data of etcd. `wal_dir` is the directory of its log if the log is not in the data directory.
fn open(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Opened, Failure> {
    let log = fs::read_dir(data_dir.join(MEMBER).join("wal"));
    let has_log = log.is_ok_and(|mut files| files.next().is_some());
    source::open(data_dir, if has_log { None } else { wal_dir })
}

/// Returns `None` for a source that can't be read, which the import itself reports.
pub(super) fn read(opened: &Opened) -> Option<Source<'_>> {
    let Opened::Member(member) = opened else { return None };
    Source::of_member(&member.files()).ok()
}

/// Refuses data with which etchd would be killed, or would take no write. An etcd needs less, because it
/// leaves its data in a file, and it could not start again after the take-over. `before` is the memory
/// without the data.
pub(super) fn check_memory(
    source: &Source<'_>,
    database_bytes: u64,
    before: MemoryUse,
) -> Result<(), Failure> {
    let before = MemoryUse { used: before.used.max(EMPTY_MEMBER_BYTES), ..before };
    let Some(after) = source.shortage(database_bytes, before) else { return Ok(()) };
    let advice = format!(
        "Nothing was changed, so etcd can start here again. {}, or use etcd to shrink the data",
        crate::shortage::advice()
    );
    Err(Failure::new(after.shortage("the etcd data"), &advice))
}

/// Returns what is wrong if data is missing, or if there is data of an etcd beside etchd's that was not
/// imported.
fn conflict(data_dir: &Path) -> Option<Failure> {
    let (member, own) = (data_dir.join(MEMBER), own_folder(data_dir));
    if is_rolling_back(data_dir) {
        return Some(Failure::new(DiskError::UnfinishedRollback(data_dir.to_owned()), ROLLBACK_ADVICE));
    }
    if has_note(data_dir) && !own.exists() {
        let what = format!(
            "{} marks this as an etchd data directory, but {} is missing",
            member.display(),
            own.display()
        );
        return Some(Failure::new(
            what,
            "A copy of the member directory made under an earlier release contains no data, because those releases \
             keep it in the etchd directory next to member. If the cluster has other members, replace this member. \
             Otherwise, restore a backup. To start without data, remove the member directory",
        ));
    }
    if !has_data_of_etcd(data_dir) || !own.exists() || is_mirrored(data_dir) {
        return None;
    }
    // The process was killed before it had moved all of the imported data.
    let is_partly_moved = has_note(data_dir) || !member.join("snap").exists();
    if let Some(imported) = imported_state(data_dir)
        && has_former_layout(data_dir)
        && (Some(imported) == source::state_of_member(data_dir).ok() || is_partly_moved)
    {
        return None;
    }
    let what = format!(
        "{} contains etchd data, but {} contains etcd data that was added or modified later",
        data_dir.display(),
        member.display()
    );
    let advice = format!(
        "Only one of them can be kept, so choose the server that accepted writes last. If that was etcd, move {} \
         elsewhere. If it was etchd, move snap and wal out of {}. A snapshot must be restored with \
         `etchd import`, not copied to snap/db",
        own.display(),
        member.display()
    );
    Some(Failure::new(what, &advice))
}

fn is_of_voter(source: &Source<'_>) -> bool {
    let own = source.member.map(|identity| identity.member.0);
    source.tables.membership.members.iter().any(|member| Some(member.id) == own && !member.is_learner)
}

/// Refuses data that could be imported, but does not fit this start.
fn check(opened: &Opened, flags: StartFlags) -> Result<(), Failure> {
    let before = memory::measure();
    let Some(source) = read(opened) else { return Ok(()) };
    check_memory(&source, opened.bytes(), before)?;
    if source.has_v2_keys && !flags.drops_v2_keys {
        return Err(Failure::new(
            "the etcd data has v2 keys or recent v2 writes, which etchd would drop; \
             --v2-deprecation=write-only-drop-data allows that",
            "Nothing was changed, so etcd can start here again. Move these keys and their clients to the v3 \
             API before you set that flag",
        ));
    }
    if flags.is_shadow && is_of_voter(&source) {
        let advice = "Nothing was changed, so etcd can start here again. A shadow must be a new member: etchd migrate \
                      prints the commands to add one";
        return Err(Failure::new("--shadow is set, but this data belongs to a voting etcd member", advice));
    }
    Ok(())
}

fn import(config: &Config, opened: &Opened) -> Result<(), Failure> {
    let (data_dir, flags) = (&config.storage.data_dir, StartFlags::of(config));
    check(opened, flags)?;
    let owner = |path: &Path| fs::metadata(path).map(|file| file.uid()).ok();
    if let Some(uid) = owner(&data_dir.join(MEMBER)).filter(|uid| Some(*uid) != owner("/proc/self".as_ref()))
    {
        tracing::warn!(
            uid,
            what_to_do = "before you start the server as that user, restore the ownership of the whole data directory with chown -R",
            "the etcd data belongs to another user, who cannot read the files that this process creates"
        );
    }
    tracing::info!(data_dir = %data_dir.display(), "found etcd data; importing it");
    let target = Target::in_place(data_dir, config.storage.wal_dir.clone());
    let report = import_to(&target, &flags.request(data_dir), opened)?;
    tracing::info!("imported the etcd data: {report}");
    Ok(())
}
