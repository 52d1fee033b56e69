//! Opens a data directory for a server, or for reading.

use std::error::Error;
use std::fmt;
use std::path::PathBuf;

use super::imported_log::move_segments;
use super::layout::DataDirLayout;
use super::lock::lock_member;
use super::relocate::remove_leftovers;
use super::rollback::discard_staged;
use super::survey::survey;
use super::wal_names::use_current_wal_names;
use crate::disk::lock::LOCK_TIMEOUT;
use crate::disk::names::{UNFINISHED_IMPORT, UNFINISHED_TAKEOVER};
use crate::disk::paths::{make_private_directory, remove_durably, rename_to_numbered};
use crate::disk::{DataDirectory, DiskError, SyncPolicy, sync_parent};
use etchd_sequencer::boot::{Conflict, DataDirPaths, DataDirState, Survey, classify};

/// Why a data directory was not opened.
#[derive(Debug)]
pub enum OpenError {
    /// It needs its operator.
    Conflict(Conflict),
    /// etcd's data in this directory has not been taken over.
    NotTakenOver(PathBuf),
    /// It is locked, or a file operation has failed.
    Disk(DiskError),
}

impl fmt::Display for OpenError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            OpenError::Conflict(conflict) => conflict.fmt(formatter),
            OpenError::NotTakenOver(path) => {
                write!(formatter, "data directory {path:?} now contains etcd data, and was left unchanged")
            }
            OpenError::Disk(error) => error.fmt(formatter),
        }
    }
}

impl Error for OpenError {}

impl From<DiskError> for OpenError {
    fn from(error: DiskError) -> OpenError {
        OpenError::Disk(error)
    }
}

/// Creates missing directories and takes the locks. Then renames the WAL of an earlier release, moves an imported WAL
/// to `--wal-dir`, and removes what finished operations have left. The survey is the one made under the locks.
pub fn open(layout: &DataDirLayout, syncs: SyncPolicy) -> Result<(DataDirectory, Survey), OpenError> {
    // Without this lock, a rollback could move the data after the check, and the member would start empty.
    let _member = lock_member(&layout.data_dir, LOCK_TIMEOUT)?;
    let home = survey_own(layout)?.paths.home;

    let warning = make_private_directory(&layout.data_dir)?;
    let mut data = DataDirectory::create(&home, layout.wal_dir.as_deref(), syncs)?;
    data.warn(warning);

    // This precedes the next survey: an old snapshot beside a dangling `etchd` symlink would now look like an install.
    if home != layout.data_dir {
        remove_leftovers(&layout.data_dir).map_err(DiskError::on("clean up", &layout.data_dir))?;
    }

    // The previous holder of the locks may have changed anything during the wait for them.
    let mut found = survey_own(layout)?;
    for outdated in found.outdated_wal_files() {
        let aside = rename_to_numbered(outdated).and_then(|aside| sync_parent(&aside).map(|()| aside));
        let (aside, what_to_do) =
            (aside.map_err(DiskError::on("move", outdated))?, "delete it once this member is healthy");
        tracing::warn!(path = %aside.display(), what_to_do, "set aside WAL data that an earlier release had left here");
    }

    if use_current_wal_names(&found.paths.own, layout.wal_dir.as_deref())? {
        if layout.wal_dir.is_none() {
            data.follow_renamed_wal()?;
        }
        found = survey_own(layout)?;
        let what_to_do = "to go back to 0.7.0, stop this member and run `etchd rollback --to 0.7`";
        tracing::info!(wal_dir = %data.log().path().display(), what_to_do, "renamed the WAL files of an earlier release");
    }

    if found.wal.awaits_move {
        let imported = read_only(&found);
        let failed = DiskError::on("move the WAL to --wal-dir from", imported.log().path());
        move_segments(imported.log(), data.log()).map_err(failed)?;
        found.wal.awaits_move = false;
    }
    remove_finished_work(layout, &found.paths)?;
    Ok((data, found))
}

/// Surveys a directory, and fails unless it is etchd's to open.
fn survey_own(layout: &DataDirLayout) -> Result<Survey, OpenError> {
    let found = survey(layout);
    match classify(&found).map_err(OpenError::Conflict)? {
        DataDirState::Etcd | DataDirState::TakeoverStaged => {
            Err(OpenError::NotTakenOver(found.paths.data_dir))
        }
        DataDirState::Empty
        | DataDirState::Installing
        | DataDirState::FormerLayout
        | DataDirState::Repairing
        | DataDirState::Imported
        | DataDirState::Member => Ok(found),
    }
}

/// Removes the staging directories of a complete import or takeover, and of a rollback that was given up.
fn remove_finished_work(
    layout: &DataDirLayout,
    DataDirPaths { data_dir, home, .. }: &DataDirPaths,
) -> Result<(), DiskError> {
    for staging in
        [data_dir.join(UNFINISHED_IMPORT), home.join(UNFINISHED_IMPORT), home.join(UNFINISHED_TAKEOVER)]
    {
        remove_durably(&staging).map_err(DiskError::on("remove", &staging))?;
    }

    if home != data_dir {
        discard_staged(data_dir, layout.wal_dir.as_deref()).map_err(DiskError::on("clean up", data_dir))?;
    }
    Ok(())
}

/// Returns a handle for reading the surveyed data. It is neither created nor locked.
pub fn read_only(survey: &Survey) -> DataDirectory {
    let Survey { paths, wal, .. } = survey;
    let wal_dir = (paths.has_separate_wal && !wal.awaits_move).then_some(&*paths.wal);
    let mut data = DataDirectory::at(&paths.home, wal_dir, SyncPolicy::On);
    if !survey.outdated_wal_files().is_empty() {
        data.ignore_former_wal_names();
    }
    data
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use super::*;
    use crate::disk::ScratchDir;

    fn open_at(data_dir: &Path) -> Result<DataDirectory, String> {
        open(&DataDirLayout::resolve(data_dir, None), SyncPolicy::On)
            .map(|(data, _)| data)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn a_fresh_directory_is_private() {
        let scratch = ScratchDir::new("fresh");
        let data_dir = scratch.0.join("data");
        assert!(open_at(&data_dir).expect("opens").warnings().is_empty());
        for (path, mode) in
            [("", 0o700), ("member", 0o700), ("member/etchd/raft", 0o700), ("member/etchd/LOCK", 0o600)]
        {
            let found = fs::metadata(data_dir.join(path)).expect("exists").permissions().mode();
            assert_eq!(found & 0o777, mode, "{path}");
        }
    }

    #[test]
    fn the_data_of_etcd_is_rejected_and_left_alone() {
        for (name, file) in [("snap", "db"), ("wal", "0.wal")] {
            let scratch = ScratchDir::new("foreign");
            let directory = scratch.0.join("member").join(name);
            fs::create_dir_all(&directory).expect("makes etcd's directories");
            fs::write(directory.join(file), "").expect("writes a file");
            let error = open_at(&scratch.0).expect_err("is etcd's");
            assert!(error.contains("etcd data") && error.contains("unchanged"), "{error}");
            assert_eq!(
                fs::read_dir(scratch.0.join("member")).expect("lists").count(),
                1,
                "nothing was added"
            );
        }
    }

    #[test]
    fn a_wider_mode_is_warned_about() {
        let scratch = ScratchDir::new("mode");
        fs::set_permissions(&scratch.0, fs::Permissions::from_mode(0o755)).expect("opens it up");
        let data = open_at(&scratch.0).expect("opens");
        let [warning] = data.warnings() else { panic!("{:?}", data.warnings()) };
        assert!(warning.contains("\"drwxr-xr-x\""), "{warning}");
    }

    #[test]
    fn a_file_in_the_way_is_named() {
        let scratch = ScratchDir::new("file");
        fs::write(scratch.0.join("data"), "").expect("writes a file");
        let error = open_at(&scratch.0.join("data")).expect_err("is a file");
        assert!(error.contains("as a directory") && error.contains("data"), "{error}");
    }
}
