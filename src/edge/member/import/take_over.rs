//! Takes over an etcd data directory when the server is started on it, so that an operator only has to replace the
//! binary.
//!
//! `member`, or the volume in it that has the database, goes through these stages:
//!
//! ```text
//! stage                                          etcd       etchd's next start
//! unfinished-takeover/ is being written          starts     continues, unless etcd has written since
//! unfinished-takeover/etchd/ is complete         starts     begins again
//! the placeholder has replaced snap/db           fails      continues
//! etcd's other files are in imported/            fails      continues
//! etchd/ is renamed into place                   fails      serves
//! ```
//!
//! Every check comes before the first change.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::options::ImportRequest;
use super::source::{self, OpenedSource};
use super::target::ImportTarget;
use super::{CORRUPTION_ADVICE, ImportFailure, begin_import, failed, import_to, rejected};
use crate::config::ServerConfig;
use crate::listeners::{self, while_unready};
use crate::mixing;
use crate::start::StartError;
use etchd_consensus::wal::WalIdentity;
use etchd_platform::datadir::{DataDirLayout, retire_etcd_files, survey};
use etchd_platform::disk::{OWN, UNFINISHED_TAKEOVER, move_directory, remove_if_there, sync_parent};
use etchd_platform::os::memory;
use etchd_sequencer::boot::{BootFlags, DataDirState, Survey, classify};
use etchd_sequencer::etcd::import::ImportAs;
use etchd_sequencer::etcd::source::EtcdSource;
use etchd_sequencer::node::MemoryUse;
use etchd_state::api::availability::Condition;
use etchd_stdx::limits::memory::EMPTY_MEMBER_BYTES;

/// Where a takeover stages the data once it is complete.
fn staged_data_path(survey: &Survey) -> PathBuf {
    survey.paths.home.join(UNFINISHED_TAKEOVER).join(OWN)
}

/// Takes over etcd's data. The caller has surveyed it under the lock for takeovers.
///
/// # Errors
/// The problem, with advice for the operator.
pub(super) fn take_over(config: &ServerConfig, found: &Survey) -> Result<(), StartError> {
    let layout = &config.storage.layout;
    // Lock first: that reveals an etcd still running on this data, which would otherwise show up only as
    // addresses in use. The lock is held until the database has been moved.
    let opened = open(layout, found)?;

    while_unready(config, Condition::Importing, || {
        check_memory_and_flags(&opened, StartFlags::of(config))?;
        check_peers(config, &opened)?;

        let done = import_to_staging(config, found, &opened)
            .map_err(StartError::from)
            .and_then(|()| finish_take_over(layout, found));
        if done.is_err() && survey(layout).etcd.has_database {
            // etcd can still start, and may need the space.
            drop(remove_if_there(&staged_data_path(found)));
        }
        done
    })?
}

/// Moves etcd's files away, and the staged data into place.
///
/// # Errors
/// The disk has failed.
pub(super) fn finish_take_over(layout: &DataDirLayout, survey: &Survey) -> Result<(), StartError> {
    // An earlier release that got this far with the former layout may not have checked for v2 keys.
    let retired = retire_etcd_files(layout, survey, !survey.has_own);
    let kept = retired.map_err(failed("move etcd's files in", &layout.data_dir))?;
    let own = &survey.paths.own;
    move_directory(&staged_data_path(survey), own)
        .and_then(|()| sync_parent(own))
        .map_err(failed("name", own))?;

    tracing::info!(
        "the original etcd data is kept in {} until a compaction has passed it, and then for a week at most; to roll \
         back without losing later writes, use `etchd rollback`",
        kept.display()
    );
    Ok(())
}

/// Opens the data that startup would take over. Errors are ignored: a running etcd locks its files, and other
/// checks report unreadable ones.
fn open_if_due(layout: &DataDirLayout) -> Option<OpenedSource> {
    let found = survey(layout);
    (classify(&found) == Ok(DataDirState::Etcd)).then(|| open(layout, &found))?.ok()
}

/// Queries the other members, and returns the error with which startup would reject the takeover. `None` if it
/// would not, or if no takeover is due.
pub fn rejection_by_peers(config: &ServerConfig) -> Option<StartError> {
    check_peers(config, &open_if_due(&config.storage.layout)?).err()
}

/// The size of the cluster, if startup would take over one of its members.
pub(crate) fn etcd_member_count(layout: &DataDirLayout) -> Option<usize> {
    Some(read(&open_if_due(layout)?)?.tables.membership.members.len())
}

/// Rejects the takeover if etchd could not safely share a cluster with the other members, which it queries.
fn check_peers(config: &ServerConfig, opened: &OpenedSource) -> Result<(), StartError> {
    let Some(EtcdSource { member: Some(own), tables, .. }) = read(opened) else { return Ok(()) };
    let own = WalIdentity { cluster_id: own.cluster, member_id: own.member.0 };
    mixing::check_takeover(config, own, &tables, listeners::existing_peer_tls(config).as_ref())
}

/// The flags that decide whether startup accepts a data directory.
#[derive(Clone, Copy, Debug, Default)]
pub struct StartFlags {
    /// True with `--shadow`.
    pub is_shadow: bool,
    /// The flags that decide how a member starts.
    pub boot: BootFlags,
    /// True if `--v2-deprecation` allows dropping v2 keys.
    pub drops_v2_keys: bool,
    /// True with `--unsafe-no-fsync`.
    pub no_fsync: bool,
}

impl StartFlags {
    /// The flags of this configuration.
    pub fn of(config: &ServerConfig) -> StartFlags {
        StartFlags {
            is_shadow: config.sequencer.shadow.is_some(),
            boot: BootFlags {
                force_new_cluster: config.cluster.force_new_cluster,
                joins: config.cluster.bootstrap.as_ref().is_ok_and(|bootstrap| bootstrap.joins),
                names_others: config.cluster.names_others,
                self_repair: config.sequencer.self_repair,
                learners_max: Some(config.sequencer.learners_max),
            },
            drops_v2_keys: config.storage.drops_v2_keys,
            no_fsync: config.storage.no_fsync,
        }
    }

    /// The settings for importing etcd's data in `data_dir` into that same directory.
    fn import_request(self, data_dir: &Path) -> ImportRequest {
        ImportRequest {
            source: data_dir.to_owned(),
            log: None,
            wal_dir: None,
            data_dir: data_dir.to_owned(),
            import_as: if self.boot.force_new_cluster {
                ImportAs::ItselfAlone
            } else {
                ImportAs::ItselfInPlace
            },
            skips_hash_check: false,
            revision_bump: 0,
            drops_v2_keys: self.drops_v2_keys,
        }
    }
}

/// Converts etcd's data as a takeover would, but writes nothing.
///
/// # Errors
/// Why the takeover would fail.
pub(crate) fn rehearse_takeover(
    layout: &DataDirLayout,
    survey: &Survey,
    flags: StartFlags,
) -> Result<(), String> {
    let read_all = || {
        let opened = open(layout, survey)?;
        check_memory_and_flags(&opened, flags)?;
        let mut import = begin_import(&flags.import_request(&layout.data_dir), &opened)?;
        while import.next_segment().map_err(rejected(&layout.data_dir))?.is_some() {}
        Ok(())
    };
    read_all().map_err(|failure: ImportFailure| failure.what)
}

/// Reads a stopped etcd's files, and returns their cluster version if it is decided.
///
/// # Errors
/// The files are missing, corrupt or in use.
pub fn etcd_cluster_version(data_dir: &Path, wal_dir: Option<&Path>) -> Result<Option<String>, StartError> {
    let OpenedSource::Member(member) = source::open(data_dir, wal_dir)? else { return Ok(None) };
    let source = EtcdSource::of_member(&member.files())
        .map_err(|error| ImportFailure::new(error, CORRUPTION_ADVICE))?;
    Ok(source.tables.membership.cluster_version)
}

/// Reads the files of a stopped etcd in these two directories, and returns whether they have v2 keys.
///
/// # Errors
/// Why the files cannot be read.
pub(crate) fn has_v2_keys(snap: &Path, wal: &Path) -> Result<bool, String> {
    let member = source::open_member(snap, wal).map_err(|failure| failure.what)?;
    Ok(EtcdSource::of_member(&member.files()).map_err(|error| error.to_string())?.has_v2_keys)
}

/// Opens etcd's data, with the WAL that the survey has found.
fn open(layout: &DataDirLayout, survey: &Survey) -> Result<OpenedSource, ImportFailure> {
    source::open_directory(survey, survey.etcd.wals.first().unwrap_or(&layout.etcd_wal_dir))
}

/// Parses the files of an opened etcd data directory. `None` for a snapshot file, or for unreadable data, which the
/// import itself reports.
pub(super) fn read(opened: &OpenedSource) -> Option<EtcdSource<'_>> {
    let OpenedSource::Member(member) = opened else { return None };
    EtcdSource::of_member(&member.files()).ok()
}

/// Fails if etchd would be OOM-killed or accept no writes with this data. etcd needs less memory, because it leaves its
/// data in a file, but it cannot start here again after the takeover. `before` is the memory usage without the data.
pub(super) fn check_memory(
    source: &EtcdSource<'_>,
    database_bytes: u64,
    before: MemoryUse,
) -> Result<(), ImportFailure> {
    let before = MemoryUse { used: before.used.max(EMPTY_MEMBER_BYTES), ..before };
    let shortage = source.memory_if_tight(database_bytes, before).and_then(|data| before.shortage_with(data));
    let Some(after) = shortage else { return Ok(()) };
    let advice = format!(
        "Nothing was changed, so etcd can start here again. {}, or use etcd to shrink the data",
        crate::shortage::advice()
    );
    Err(ImportFailure::new(after.shortage_message("the etcd data"), &advice))
}

/// True if this etcd data belongs to a voting member.
fn belongs_to_voter(source: &EtcdSource<'_>) -> bool {
    let own = source.member.map(|identity| identity.member.0);
    source.tables.membership.members.iter().any(|member| Some(member.id) == own && !member.is_learner)
}

/// Rejects importable data that does not suit the available memory or the flags.
fn check_memory_and_flags(opened: &OpenedSource, flags: StartFlags) -> Result<(), ImportFailure> {
    let before = memory::measure();
    let Some(source) = read(opened) else { return Ok(()) };
    check_memory(&source, opened.bytes(), before)?;
    super::check_v2_keys(&source, flags.drops_v2_keys)?;
    if flags.is_shadow && belongs_to_voter(&source) {
        let advice = "Nothing was changed, so etcd can start here again. A shadow must be a new member: etchd migrate \
                      prints the commands to add one";
        return Err(ImportFailure::new(
            "--shadow is set, but this data belongs to a voting etcd member",
            advice,
        ));
    }
    Ok(())
}

/// Converts etcd's data into the staging directory, replacing any complete data of an earlier attempt. etcd's files
/// are not touched.
fn import_to_staging(
    config: &ServerConfig,
    survey: &Survey,
    opened: &OpenedSource,
) -> Result<(), ImportFailure> {
    let (data_dir, flags) = (&config.storage.layout.data_dir, StartFlags::of(config));
    let owner = |path: &Path| fs::metadata(path).map(|file| file.uid()).ok();
    if let Some(uid) = owner(&survey.paths.member).filter(|uid| Some(*uid) != owner("/proc/self".as_ref())) {
        tracing::warn!(
            uid,
            what_to_do = "before you start the server as that user, restore the ownership of the whole data directory with chown -R",
            "the etcd data belongs to another user, who cannot read the files that this process creates"
        );
    }
    tracing::info!(data_dir = %data_dir.display(), "found etcd data; importing it");
    // etcd may have run since an earlier attempt staged its data.
    let staged = staged_data_path(survey);
    remove_if_there(&staged).map_err(failed("remove", &staged))?;
    let target = ImportTarget::in_place(survey);
    let report = import_to(&target, &flags.import_request(data_dir), opened)?;
    tracing::info!("imported the etcd data: {report}");
    Ok(())
}
