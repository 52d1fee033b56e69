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
//! Every check comes before the first change. etcd files next to etchd's must have been put there externally, and
//! only the operator knows which of the two is valid.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::options::ImportRequest;
use super::source::{self, OpenedSource};
use super::target::{ImportTarget, recorded_source_fingerprint};
use super::{CORRUPTION_ADVICE, ImportFailure, begin_import, failed, import_to, rejected};
use crate::config::ServerConfig;
use crate::listeners::{self, while_unready};
use crate::mixing;
use crate::start::{ROLLBACK_ADVICE, StartError};
use etchd_platform::datadir::{
    DataDirLayout, files_of_etcd, has_data_of_etcd, has_database_of_etcd, has_former_layout, has_placeholder,
    home, is_placeholder_deleted_after_serving, is_rolling_back, lock_for_take_over, outdated_wal,
    overwritten_by_older_copy, own_directory, retire_etcd_files, snap_dir, survey, wals_of_etcd,
};
use etchd_platform::disk::{
    DiskError, MEMBER, OWN, UNFINISHED_TAKEOVER, has_segments, is_mirrored, move_directory, remove_if_there,
    sync_parent,
};
use etchd_platform::os::memory;
use etchd_sequencer::etcd::import::ImportAs;
use etchd_sequencer::etcd::source::EtcdSource;
use etchd_sequencer::node::MemoryUse;
use etchd_stdx::limits::memory::EMPTY_MEMBER_BYTES;
use etchd_stdx::text::quoted;

/// Where a takeover stages the data once it is complete.
fn staged_data_path(data_dir: &Path) -> PathBuf {
    home(data_dir).join(UNFINISHED_TAKEOVER).join(OWN)
}

/// True if a takeover stopped midway: etcd's database has been moved away, but the imported data has not been renamed
/// into place.
pub(crate) fn is_interrupted(data_dir: &Path) -> bool {
    staged_data_path(data_dir).exists() && !has_database_of_etcd(data_dir)
}

/// True if startup would import etcd's data.
pub(crate) fn is_takeover_due(data_dir: &Path) -> bool {
    has_data_of_etcd(data_dir) && !own_directory(data_dir).exists() && !is_interrupted(data_dir)
}

/// Takes over the etcd data in the directory, unless there is none or that is already done.
///
/// # Errors
/// The problem, with advice for the operator.
pub(super) fn take_over(config: &ServerConfig) -> Result<(), StartError> {
    let layout = &config.storage.layout;
    let data_dir = &layout.data_dir;
    if is_mirrored(data_dir) {
        return Ok(());
    }
    let has_work = || has_data_of_etcd(data_dir) || is_interrupted(data_dir);
    let _lock = has_work().then(|| lock_for_take_over(data_dir));
    if let Some(ImportFailure { what, advice, .. }) = detect_conflicting_files(layout) {
        return Err(StartError::Preflight { what, advice });
    }
    if !has_work() {
        return Ok(());
    }
    // An earlier release that got this far with the old layout may not have checked for v2 keys.
    let is_expendable = !own_directory(data_dir).exists();
    let finish = || {
        let kept =
            retire_etcd_files(layout, is_expendable).map_err(failed("move etcd's files in", data_dir))?;
        let own = own_directory(data_dir);
        move_directory(&staged_data_path(data_dir), &own)
            .and_then(|()| sync_parent(&own))
            .map_err(failed("name", &own))?;
        Ok(kept)
    };
    let kept = if is_takeover_due(data_dir) {
        // Lock first: that reveals an etcd still running on this data, which would otherwise show up only as
        // addresses in use. The lock is held until the database has been moved.
        let opened = open(layout)?;
        while_unready(config, "the etcd data is being imported", || {
            check_memory_and_flags(&opened, StartFlags::of(config))?;
            check_peers(config, &opened)?;
            let kept = import_to_staging(config, &opened).and_then(|()| finish());
            if kept.is_err() && has_database_of_etcd(data_dir) {
                // etcd can still start, and may need the space.
                drop(remove_if_there(&staged_data_path(data_dir)));
            }
            Ok::<_, StartError>(kept?)
        })??
    } else {
        finish()?
    };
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
    is_takeover_due(&layout.data_dir).then(|| open(layout))?.ok()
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
    mixing::check_takeover(config, own.member.0, &tables, listeners::existing_peer_tls(config).as_ref())
}

/// The flags that decide whether startup accepts a data directory.
#[derive(Clone, Copy, Debug, Default)]
pub struct StartFlags {
    /// True with `--shadow`.
    pub is_shadow: bool,
    /// True with `--force-new-cluster`.
    pub leaves_others: bool,
    /// True if `--v2-deprecation` allows dropping v2 keys.
    pub drops_v2_keys: bool,
    /// True with `--unsafe-no-fsync`.
    pub no_fsync: bool,
    /// The value of `--max-learners`, if it is known.
    pub learners_max: Option<usize>,
}

impl StartFlags {
    /// The flags of this configuration.
    pub fn of(config: &ServerConfig) -> StartFlags {
        StartFlags {
            is_shadow: config.sequencer.shadow.is_some(),
            leaves_others: config.cluster.force_new_cluster,
            drops_v2_keys: config.storage.drops_v2_keys,
            no_fsync: config.storage.no_fsync,
            learners_max: Some(config.sequencer.learners_max),
        }
    }

    /// The settings for importing etcd's data in `data_dir` into that same directory.
    fn import_request(self, data_dir: &Path) -> ImportRequest {
        ImportRequest {
            source: data_dir.to_owned(),
            log: None,
            wal_dir: None,
            data_dir: data_dir.to_owned(),
            import_as: if self.leaves_others { ImportAs::ItselfAlone } else { ImportAs::ItselfInPlace },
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
pub(crate) fn rehearse_takeover(layout: &DataDirLayout, flags: StartFlags) -> Result<(), String> {
    let read_all = || {
        let opened = open(layout)?;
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

/// Opens etcd's data, unless its layout cannot be taken over.
fn open(layout: &DataDirLayout) -> Result<OpenedSource, ImportFailure> {
    if let Some(database) = layout.symlinked_or_mounted_database() {
        return Err(ImportFailure::new(
            format!("{} is a symlink or a mount point, so etchd cannot replace it", database.display()),
            "Nothing was changed, so etcd can start here again. Link or mount the whole directory member/snap instead",
        ));
    }
    match &wals_of_etcd(layout)[..] {
        [] => source::open_directory(&survey(layout), &layout.etcd_wal_dir),
        [wal] => source::open_directory(&survey(layout), wal),
        [named, default, ..] => Err(ImportFailure::new(
            format!("both {} and {} contain a WAL of etcd", named.display(), default.display()),
            "Nothing was changed, so etcd can start here again. Move the outdated .wal files elsewhere: those in \
             member/wal if etcd has been running with this --wal-dir, and the others after a restore",
        )),
    }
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

/// Detects missing data, and files that were copied next to etchd's or over them. Returns why startup must fail,
/// which includes an unfinished rollback.
fn detect_conflicting_files(layout: &DataDirLayout) -> Option<ImportFailure> {
    let data_dir = &layout.data_dir;
    let (member, own) = (data_dir.join(MEMBER), own_directory(data_dir));
    if is_rolling_back(data_dir) {
        return Some(ImportFailure::new(DiskError::UnfinishedRollback(data_dir.to_owned()), ROLLBACK_ADVICE));
    }
    if is_interrupted(data_dir) {
        return None;
    }
    if !own.exists() {
        return detect_missing_data(layout);
    }
    if is_mirrored(data_dir) {
        return None;
    }
    if !has_data_of_etcd(data_dir) {
        return detect_partial_restore(layout);
    }
    // A release that imported into the old layout was killed before it had moved all of etcd's files.
    let is_partly_moved = has_placeholder(data_dir) || !snap_dir(data_dir).exists();
    if let Some(imported) = recorded_source_fingerprint(data_dir)
        && has_former_layout(data_dir)
        && (Some(imported) == source::fingerprint_of_member(data_dir).ok() || is_partly_moved)
    {
        return None;
    }
    let what = format!(
        "{} contains etchd data, but {} contains etcd data that was added or modified later",
        data_dir.display(),
        member.display()
    );
    let files: Vec<String> = files_of_etcd(data_dir).iter().map(|file| file.display().to_string()).collect();
    // An archive that is unpacked over the placeholder leaves no database.
    let for_etcd = if has_database_of_etcd(data_dir) {
        format!("move {} elsewhere", own.display())
    } else {
        format!("move {} elsewhere, and restore its files again", member.display())
    };
    let advice = format!(
        "Only one of them can be kept, so choose the server that accepted writes last. If that was etcd, {for_etcd}. \
         If it was etchd, move these files elsewhere: {}. A snapshot must be restored with `etchd import`, not \
         copied to snap/db",
        files.join(", ")
    );
    Some(ImportFailure::new(what, &advice))
}

/// For a directory without etchd data, looks for signs that data was lost: the placeholder that etchd leaves at
/// `member/snap/db`, or a WAL without a database. Returns the error that prevents starting as a new member.
fn detect_missing_data(layout: &DataDirLayout) -> Option<ImportFailure> {
    let (data_dir, member) = (&layout.data_dir, layout.data_dir.join(MEMBER));
    if has_placeholder(data_dir) {
        return Some(ImportFailure::new(
            format!(
                "{} marks this as an etchd data directory, but {} is missing",
                member.display(),
                own_directory(data_dir).display()
            ),
            "A copy of the member directory made under an earlier release contains no data, because those releases \
             keep it in the etchd directory next to member. If the cluster has other members, replace this member. \
             Otherwise, restore a backup. To start without data, remove the member directory",
        ));
    }
    let own_wal = layout.wal_dir.clone().filter(|wal| has_segments(wal));
    let wal =
        wals_of_etcd(layout).into_iter().chain(own_wal).next().filter(|_| !has_data_of_etcd(data_dir))?;
    Some(ImportFailure::new(
        format!("{} contains a WAL, but {} has no data", wal.display(), member.display()),
        "Nothing was changed. Check --data-dir, and that its volume is mounted. To start without data, move the WAL \
         files elsewhere",
    ))
}

/// Detects an etcd reset or restore procedure that has replaced only some of etchd's files.
fn detect_partial_restore(layout: &DataDirLayout) -> Option<ImportFailure> {
    let (data_dir, member) = (&layout.data_dir, layout.data_dir.join(MEMBER));
    if let Some(proof) = outdated_wal(layout) {
        return Some(ImportFailure::new(
            format!("the WAL directory is older than {}, as {} shows", member.display(), proof.display()),
            "Nothing was changed. Restore both directories from the same copy. If the cluster has other members, \
             replace this member instead. If you have moved the current .log files there, delete that file",
        ));
    }
    if let Some(proof) = overwritten_by_older_copy(data_dir) {
        let what = format!(
            "an older copy was unpacked over {}, which still has newer files, such as {}",
            member.display(),
            proof.display()
        );
        return Some(ImportFailure::new(
            what,
            "Nothing was changed. Move the member directory and the files in a separate --wal-dir elsewhere, and unpack \
             the copy again. If the cluster has other members, replace this member instead",
        ));
    }
    is_placeholder_deleted_after_serving(data_dir).then(|| {
        let (database, own) = (snap_dir(data_dir).join("db"), own_directory(data_dir));
        let what = format!("{} was deleted, but {} still has this member's data", database.display(), own.display());
        let advice = format!(
            "Nothing was changed. To start without data, delete all of {}, and the files in a separate --wal-dir. To \
             keep the data, run `mkdir -p {}` as the server's user",
            member.display(),
            quoted(&database.to_string_lossy())
        );
        ImportFailure::new(what, &advice)
    })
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
fn import_to_staging(config: &ServerConfig, opened: &OpenedSource) -> Result<(), ImportFailure> {
    let (data_dir, flags) = (&config.storage.layout.data_dir, StartFlags::of(config));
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
    // etcd may have run since an earlier attempt staged its data.
    remove_if_there(&staged_data_path(data_dir)).map_err(failed("remove", &staged_data_path(data_dir)))?;
    let target = ImportTarget::in_place(&survey(&config.storage.layout));
    let report = import_to(&target, &flags.import_request(data_dir), opened)?;
    tracing::info!("imported the etcd data: {report}");
    Ok(())
}
