//! Opens a data directory for a server, or for reading.

use std::path::{Path, PathBuf};

use super::foreign::has_data_of_etcd;
use super::imported_log;
use super::layout::{DataDirLayout, home, own_directory};
use super::lock::lock_member;
use super::placeholder::{has_placeholder, was_placeholder_deleted};
use super::relocate::remove_leftovers;
use super::rollback::{discard_staged, is_rolling_back};
use crate::disk::lock::LOCK_TIMEOUT;
use crate::disk::names::{OWN, UNFINISHED_IMPORT, UNFINISHED_TAKEOVER, WAL};
use crate::disk::paths::make_private_directory;
use crate::disk::{
    DataDirectory, DiskError, LogFiles, NoteKind, SyncPolicy, is_there, remove_if_there, sync_parent,
};
use etchd_sequencer::boot::Survey;

/// True if a server has run with this directory, and `member/snap/db` (etchd's placeholder, which stops etcd from
/// starting) was deleted since. The operator may have meant to delete the data, as deleting `snap` and `wal` does with
/// etcd.
pub fn is_placeholder_deleted_after_serving(data_dir: &Path) -> bool {
    was_placeholder_deleted(data_dir) && is_there(NoteKind::WalPath.file(&home(data_dir)).path())
}

/// Returns true if the directory has etcd or etchd data, or cannot be read. A failed join leaves no data.
pub fn may_have_data(data_dir: &Path) -> bool {
    let data = unlocked(data_dir, None);
    has_data_of_etcd(data_dir)
        || has_placeholder(data_dir) && !own_directory(data_dir).exists()
        || data.has_checked_members()
        || !matches!(data.recorded_wal_path(), Ok(None))
        || imported_log::has_segments(data.log())
        || data.evidence().has_marker()
}

/// Creates missing directories and takes the locks. Rejects etcd's data, an unfinished import or rollback, and an
/// outdated WAL. Then moves an imported WAL to `--wal-dir`, and removes what finished operations have left.
pub fn open(layout: &DataDirLayout, syncs: SyncPolicy) -> Result<DataDirectory, DiskError> {
    let (data_dir, wal_dir) = (&layout.data_dir, layout.wal_dir.as_deref());
    // Without this lock, a rollback could move the data after these checks, and the member would start empty.
    let _member = lock_member(data_dir, LOCK_TIMEOUT)?;
    if is_rolling_back(data_dir) {
        return Err(DiskError::UnfinishedRollback(data_dir.clone()));
    }
    let home = home(data_dir);
    if !imported_log::has_segments(DataDirectory::at(&home, wal_dir, syncs).log())
        && has_data_of_etcd(data_dir)
    {
        return Err(DiskError::ForeignData(data_dir.clone()));
    }
    let places = [data_dir, &home];
    if let Some(place) = places.iter().find(|place| place.join(UNFINISHED_IMPORT).exists())
        && !home.join(OWN).exists()
    {
        return Err(DiskError::UnfinishedImport((*place).clone()));
    }

    let warning = make_private_directory(data_dir)?;
    let mut data = DataDirectory::create(&home, wal_dir, syncs)?;
    data.warn(warning);
    data.reject_outdated_log()?;

    if let Some(imported) = data.imported_log() {
        let moved = imported_log::move_segments(&imported, data.log());
        moved.map_err(DiskError::on("move the WAL to --wal-dir from", imported.path()))?;
    }
    let imports = places.map(|place| place.join(UNFINISHED_IMPORT));
    for unfinished in imports.into_iter().chain([home.join(UNFINISHED_TAKEOVER)]) {
        if unfinished.exists() {
            // The import is complete: the data has its final name, and etcd's own data was moved away.
            let removed = remove_if_there(&unfinished).and_then(|()| sync_parent(&unfinished));
            removed.map_err(DiskError::on("remove", &unfinished))?;
        }
    }
    if home != *data_dir {
        let tidied = remove_leftovers(data_dir).and_then(|()| discard_staged(data_dir, wal_dir));
        tidied.map_err(DiskError::on("clean up", data_dir))?;
    }
    Ok(data)
}

/// Returns a handle for reading the surveyed data. It is neither created nor locked.
pub fn read_only(Survey { paths, wal, .. }: &Survey) -> DataDirectory {
    let wal_dir = (paths.has_separate_wal && !wal.awaits_move).then_some(&*paths.wal);
    DataDirectory::at(&paths.home, wal_dir, SyncPolicy::On)
}

/// Returns a directory for reading only. It is neither created nor locked.
pub fn unlocked(data_dir: &Path, wal_dir: Option<&Path>) -> DataDirectory {
    let at = |wal_dir| DataDirectory::at(&home(data_dir), wal_dir, SyncPolicy::On);
    let wal_dir = DataDirLayout::resolve(data_dir, wal_dir).wal_dir;
    let data = at(wal_dir.as_deref());
    if data.imported_log().is_some() { at(None) } else { data }
}

impl DataDirectory {
    fn default_log(&self) -> LogFiles {
        LogFiles::new(self.note(NoteKind::WalPath).path().with_file_name(WAL), self.log().syncs())
    }

    /// The WAL's default location, or `None` once a server has run with this directory and recorded its WAL path.
    fn default_log_if_never_served(&self) -> Option<LogFiles> {
        (!is_there(self.note(NoteKind::WalPath).path())).then(|| self.default_log())
    }

    /// The WAL that an import left in the default location, if startup has yet to move it to `--wal-dir`.
    fn imported_log(&self) -> Option<LogFiles> {
        self.default_log_if_never_served().filter(|inner| imported_log::needs_move(inner, self.log()))
    }

    /// Fails if the data was just imported, but the WAL directory holds a WAL that the import did not write.
    ///
    /// # Errors
    /// [`DiskError::OutdatedLog`].
    pub fn reject_outdated_log(&self) -> Result<(), DiskError> {
        // 0.1 served a directory without recording its WAL path, but it did not check its members either.
        let Some(inner) = self.default_log_if_never_served().filter(|_| self.has_checked_members()) else {
            return Ok(());
        };
        let imported = self
            .read_path(NoteKind::ImportedWalPath)?
            .map_or(inner, |path| LogFiles::new(path, SyncPolicy::On));
        if imported_log::are_distinct_wals(&imported, self.log())
            && !imported_log::needs_move(&imported, self.log())
        {
            return Err(DiskError::OutdatedLog(self.log().path().to_owned()));
        }
        Ok(())
    }

    /// The WAL directory that the last server recorded, or `None` if none has run here.
    pub fn recorded_wal_path(&self) -> Result<Option<PathBuf>, DiskError> {
        self.read_path(NoteKind::WalPath)
    }

    /// Returns true if this data's member list is known to have the correct voters.
    pub fn has_checked_members(&self) -> bool {
        self.note(NoteKind::CheckedMembers).path().exists()
    }

    fn read_path(&self, kind: NoteKind) -> Result<Option<PathBuf>, DiskError> {
        let note = self.note(kind);
        let text = note.read().map_err(DiskError::on("read", note.path()))?;
        Ok(text.map(|text| PathBuf::from(text.trim_end())))
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::disk::ScratchDir;

    fn open_at(data_dir: &Path) -> Result<DataDirectory, String> {
        open(&DataDirLayout::resolve(data_dir, None), SyncPolicy::On).map_err(|error| error.to_string())
    }

    #[test]
    fn a_fresh_directory_is_private() {
        let scratch = ScratchDir::new("fresh");
        let data_dir = scratch.0.join("data");
        assert!(open_at(&data_dir).expect("opens").warnings().is_empty());
        for (path, mode) in
            [("", 0o700), ("member", 0o700), ("member/etchd/log", 0o700), ("member/etchd/LOCK", 0o600)]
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
