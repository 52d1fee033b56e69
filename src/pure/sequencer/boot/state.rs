//! The rules that turn a [`Survey`] into a state or a conflict. `schema/disk/directory.md` has them as a table.

use super::conflict::{Conflict, Salvage};
use super::survey::{
    DataDirPaths, FormerLayout, MirrorNote, Placeholder, ReceivedSnapshot, SecondCopy, Survey,
};

/// A data directory that startup can proceed with. States stack: after the step of one, another may apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataDirState {
    /// There is no data, so startup creates a new member.
    Empty,
    /// etcd's data, which startup takes over.
    Etcd,
    /// A takeover has converted etcd's data, and startup finishes it.
    TakeoverStaged,
    /// A snapshot from a peer is being installed, and startup finishes that.
    Installing,
    /// etchd's data is outside `member`, and startup moves it there if it can.
    FormerLayout,
    /// A repair from the peers has begun, and startup resumes it.
    Repairing,
    /// An import has written the data, and no server has run with it.
    Imported,
    /// The data of a member. Its files may still turn out to be corrupt.
    Member,
}

/// Classifies a data directory.
///
/// # Errors
/// The first reason why no server may start there until the operator acts.
pub fn classify(survey: &Survey) -> Result<DataDirState, Conflict> {
    conflicts(survey).into_iter().next().map_or(Ok(state(survey)), Err)
}

/// Like [`classify`], but accepts the conflicts from which an export can still save etchd's data, and returns them.
///
/// # Errors
/// The first other conflict.
pub fn classify_for_salvage(survey: &Survey) -> Result<(DataDirState, Vec<Conflict>), Conflict> {
    let conflicts = conflicts(survey);
    match conflicts.iter().find(|conflict| !survey.has_own || conflict.salvage() == Salvage::Impossible) {
        Some(conflict) => Err(conflict.clone()),
        None => Ok((state(survey), conflicts)),
    }
}

/// A release up to 0.6 that was killed during an install can leave nothing but the snapshot.
fn has_own_data(survey: &Survey) -> bool {
    survey.has_own || survey.received == ReceivedSnapshot::Accepted
}

fn has_etcd_data(survey: &Survey) -> bool {
    !survey.etcd.files.is_empty() && survey.mirror_note != MirrorNote::Mirror
}

/// 0.1 served a directory without recording its WAL, but it did not check its members either.
fn is_imported(survey: &Survey) -> bool {
    survey.has_checked_members && survey.wal.recorded.is_none()
}

fn is_takeover_staged(survey: &Survey) -> bool {
    // With its database still in place, etcd may have run since the data was staged.
    if survey.has_staged_takeover && !survey.etcd.has_database {
        return true;
    }

    // A release up to 0.3 staged nothing: it imported the data in place, and then moved etcd's files away.
    let is_partly_moved = survey.placeholder.is_present() || !survey.etcd.has_snap_dir;
    let is_importing =
        |former: FormerLayout| former.has_import_source && (former.has_same_source || is_partly_moved);
    survey.has_own && has_etcd_data(survey) && survey.former_layout.is_some_and(is_importing)
}

/// The state, provided that there is no conflict.
fn state(survey: &Survey) -> DataDirState {
    let wal = &survey.wal;
    if is_takeover_staged(survey) {
        DataDirState::TakeoverStaged
    } else if !has_own_data(survey) && has_etcd_data(survey) {
        DataDirState::Etcd
    } else if survey.received != ReceivedSnapshot::None {
        DataDirState::Installing
    } else if survey.former_layout.is_some() {
        DataDirState::FormerLayout
    } else if survey.has_repair_marker {
        DataDirState::Repairing
    } else if is_imported(survey) {
        DataDirState::Imported
    } else if wal.recorded.is_some() || wal.has_segments || survey.has_checkpoint_files {
        DataDirState::Member
    } else {
        // A failed join leaves only directories and the placeholder.
        DataDirState::Empty
    }
}

/// All conflicts. One that explains others comes before them.
fn conflicts(survey: &Survey) -> Vec<Conflict> {
    let paths = &survey.paths;
    let has_mirror = survey.mirror_note == MirrorNote::Mirror && !survey.etcd.files.is_empty();
    let mut found = vec![
        survey.is_rolling_back.then(|| Conflict::UnfinishedRollback(paths.data_dir.clone())),
        survey.unreadable.clone().map(Conflict::Unreadable),
        (survey.is_managed_by_rke2 && !has_own_data(survey)).then(|| Conflict::Rke2(paths.data_dir.clone())),
        (has_mirror && !survey.wal.has_segments).then(|| Conflict::OnlyMirror(paths.member.clone())),
    ];

    // In the middle of a takeover, files are rightly missing or doubled.
    if !is_takeover_staged(survey) {
        if has_own_data(survey) {
            found.extend(mixed_files(survey));
            found.push(wrong_wal(survey));
        } else {
            found.extend(lost_data(survey));
            found.extend(takeover_obstacles(survey));
        }
    }
    found.push(hidden_data(survey));
    found.into_iter().flatten().collect()
}

/// Detects a member that would start empty only because a configuration file was added to its settings.
fn hidden_data(survey: &Survey) -> Option<Conflict> {
    let has_data = |survey: &Survey| state(survey) != DataDirState::Empty;
    let ignored = survey.ignored.as_deref().filter(|ignored| has_data(ignored) && !has_data(survey))?;
    Some(Conflict::HiddenData {
        ignored: ignored.paths.data_dir.clone(),
        effective: survey.paths.data_dir.clone(),
    })
}

/// The signs that a directory without etchd's data is not new.
fn lost_data(survey: &Survey) -> [Option<Conflict>; 3] {
    let DataDirPaths { member, own, wal, .. } = &survey.paths;
    let own_wal = (survey.wal.has_segments || survey.wal.has_repair_marker).then_some(wal);
    let any_wal = survey.etcd.wals.first().or(own_wal);

    // A takeover resumes or replaces what an earlier one has left.
    let has_no_data = !has_etcd_data(survey);
    [
        survey
            .placeholder
            .is_present()
            .then(|| Conflict::OwnMissing { member: member.clone(), own: own.clone() }),
        survey.unfinished_import.clone().filter(|_| has_no_data).map(Conflict::UnfinishedImport),
        any_wal
            .filter(|_| has_no_data)
            .map(|wal| Conflict::WalWithoutData { wal: wal.clone(), member: member.clone() }),
    ]
}

/// The layouts of etcd's data that cannot be taken over.
fn takeover_obstacles(survey: &Survey) -> [Option<Conflict>; 2] {
    [
        survey.etcd.has_linked_database.then(|| Conflict::LinkedDatabase(survey.paths.database.clone())),
        survey.etcd.wals.clone().try_into().ok().map(Conflict::TwoEtcdWals),
    ]
}

/// The signs that a reset or restore has put files beside etchd's, or has replaced only some of them.
fn mixed_files(survey: &Survey) -> [Option<Conflict>; 7] {
    let Survey { paths, etcd, generations, mirror_note, placeholder, .. } = survey;
    let beside = has_etcd_data(survey).then(|| Conflict::EtcdBesideOwn {
        paths: Box::new(paths.clone()),
        files: etcd.files.clone(),
        has_database: etcd.has_database,
    });

    let older_wal = generations
        .in_wal_dir
        .clone()
        .filter(|(number, _)| generations.stored.is_some_and(|stored| *number < stored));
    // A copy from a release without generations is recognizable only by its note.
    let is_newer = |number| {
        *mirror_note == MirrorNote::Legacy || generations.stored.is_some_and(|stored| stored < number)
    };
    let newer_file = generations.named.last().filter(|(number, _)| is_newer(*number)).cloned();

    // A newer copy may be unpacked over an earlier one of the same member, but not over one that has run by itself.
    let ancestors = &generations.ancestors;
    let is_stray = |number: &u64| {
        let is_between =
            ancestors.last().is_some_and(|oldest| oldest < number) && Some(*number) < generations.stored;
        is_between && !ancestors.contains(number)
    };
    let stray_file = generations.named.iter().find(|(number, _)| is_stray(number)).cloned();

    let has_two_wals = survey.wal.is_doubled && survey.outdated_wal_files().is_empty();

    // The operator may have meant to delete the data, as deleting `snap` and `wal` does with etcd.
    let had_placeholder = *mirror_note == MirrorNote::AfterPlaceholder && survey.wal.recorded.is_some();
    let is_deleted = had_placeholder && *placeholder == Placeholder::Absent && !etcd.has_database;

    // A release up to 0.3 uses only the former place, so if it ran last, the other copy is outdated.
    let differs = survey.former_layout.is_some_and(|former| former.second_copy == SecondCopy::Different);
    let has_two_states = differs && *placeholder != Placeholder::OfFormerLayout;

    [
        beside,
        older_wal.map(|(_, proof)| Conflict::OlderWal { member: paths.member.clone(), proof }),
        newer_file.map(|(_, proof)| Conflict::OlderCopy { member: paths.member.clone(), proof }),
        stray_file.map(|(_, proof)| Conflict::TwoHistories { member: paths.member.clone(), proof }),
        has_two_wals.then(|| Conflict::TwoWals(survey.wal.former_files.clone())),
        is_deleted.then(|| Conflict::PlaceholderDeleted(Box::new(paths.clone()))),
        has_two_states.then(|| Conflict::TwoStates(paths.data_dir.clone())),
    ]
}

/// Checks that the WAL directory has the WAL of this data, or that something will replace it.
fn wrong_wal(survey: &Survey) -> Option<Conflict> {
    let Survey { paths, wal, .. } = survey;
    if survey.received == ReceivedSnapshot::Accepted {
        return None;
    }
    if is_imported(survey) && wal.other.is_some() {
        return Some(Conflict::ForeignWal(paths.wal.clone()));
    }

    // A WAL that was moved back from a separate directory has brought its generation along.
    let is_left_over = wal.has_segments
        && !paths.has_separate_wal
        && survey.generations.in_default_wal_dir < survey.generations.stored;
    if let Some(recorded) = wal.recorded.as_ref().filter(|recorded| is_left_over && !recorded.is_default) {
        return Some(Conflict::LeftoverWal { wal: paths.wal.clone(), recorded: recorded.path.clone() });
    }

    // The peers may replace a lost WAL, unless it could merely be on an unmounted volume, or nothing identifies the member.
    let recorded = wal.recorded.as_ref().filter(|_| !wal.has_segments)?;
    let is_in_place = recorded.is_default && !paths.has_separate_wal;
    let is_replaceable =
        wal.has_repair_marker || is_in_place && (survey.has_manifest || survey.has_repair_marker);
    (!is_replaceable)
        .then(|| Conflict::WalMissing { paths: Box::new(paths.clone()), recorded: recorded.clone() })
}
