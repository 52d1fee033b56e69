//! Renames the WAL of releases up to 0.7.0, which is `log/*.log`, and undoes that for a rollback.
//!
//! 0.7.0 would take the renamed WAL for a lost one, and repair the member or log at level `fatal`. It checks the
//! generation before it changes anything, on every layout, so a name that is ahead of all generations keeps it out.
//!
//! Always true: the caller holds the locks. That name is durable for as long as anything else has its current name.
//! Every mix of names is a whole WAL, so either direction can follow a kill at any step. No step needs disk space.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::Path;

use super::generation::{self, LOCKOUT, number_in_name};
use crate::disk::names::{FORMER_WAL, WAL};
use crate::disk::paths::{entries, is_inside, is_there, remove_durably};
use crate::disk::segments::{segment_number, wal_dir_in};
use crate::disk::{DiskError, sync_directory, sync_parent, write_file};
use etchd_store::files::WAL_EXTENSION;

const LOCKOUT_TEXT: &str = "\
etchd 0.8 or later has renamed the WAL of this member. This file stops etchd 0.7.0, which would not find the WAL.
Do not delete it. To go back, stop the server and run this with the newer release, adding --wal-dir if the server has it:

    etchd rollback --to 0.7 --data-dir DIR
";

/// Gives the WAL its current names. `own` is etchd's directory, and `wal_dir` is the WAL directory if that is separate.
/// Returns true if anything was renamed.
///
/// # Errors
/// The disk has failed. The next call resumes the work.
pub fn use_current_wal_names(own: &Path, wal_dir: Option<&Path>) -> Result<bool, DiskError> {
    lock_out(own).map_err(DiskError::on("write", &own.join(LOCKOUT)))?;
    let has_renamed = rename_all_segments(own, wal_dir, WAL_EXTENSION)?;

    let inner = wal_dir_in(own);
    if wal_dir.is_some_and(|named| is_inside(named, &inner)) {
        return Ok(has_renamed);
    }
    match rename_directory(&inner, &own.join(WAL)) {
        Err(error) if is_unmovable(&error) => {
            let what_to_do = "make sure that no backup or cleanup job matches this directory by its name";
            tracing::warn!(directory = %inner.display(), %error, what_to_do, "cannot rename the WAL directory to {WAL}");
            Ok(has_renamed)
        }
        renamed => Ok(renamed.map_err(DiskError::on("rename", &inner))? || has_renamed),
    }
}

/// Undoes [`use_current_wal_names`].
///
/// # Errors
/// The disk has failed. The current release can still start, and the next call resumes the work.
pub fn restore_former_wal_names(own: &Path, wal_dir: Option<&Path>) -> Result<(), DiskError> {
    // Beside a list of ancestors, the former names would count as the remains of an earlier copy.
    for path in entries(own, |name| number_in_name(name).is_some()) {
        File::create(&path).and_then(|file| file.sync_all()).map_err(DiskError::on("truncate", &path))?;
    }

    let (inner, former) = (wal_dir_in(own), own.join(FORMER_WAL));
    if !is_inside(&former, &inner) {
        let renamed = match rename_directory(&inner, &former) {
            Err(error) if is_unmovable(&error) => symlink(WAL, &former).and_then(|()| sync_directory(own)),
            renamed => renamed.map(drop),
        };
        renamed.map_err(DiskError::on("rename", &inner))?;
    }
    rename_all_segments(own, wal_dir, FORMER_WAL)?;

    let lockout = own.join(LOCKOUT);
    remove_durably(&lockout).map_err(DiskError::on("remove", &lockout))
}

/// Makes 0.7.0 exit. That release compares the name with the number in the file `generation`, so it needs both.
fn lock_out(own: &Path) -> io::Result<()> {
    let (lockout, number) = (own.join(LOCKOUT), own.join(generation::FILE));
    if is_there(&lockout) {
        return Ok(());
    }

    // Data of 0.6.0 has no number. If the disk is too full for one, that release's note stays, which does as well.
    if !is_there(&number) {
        write_file(&number, "0\n").or_else(|error| if is_full(&error) { Ok(()) } else { Err(error) })?;
    }

    // Only the name matters. If there is no inode for it either, the last generation gives up its own.
    match fs::write(&lockout, LOCKOUT_TEXT) {
        Err(error) if is_full(&error) && !is_there(&lockout) => {
            fs::rename(entries(own, |name| number_in_name(name).is_some()).pop().ok_or(error)?, lockout)?;
        }
        Err(error) if !is_full(&error) => return Err(error),
        _ => {}
    }
    sync_directory(own)
}

/// True for the error of renaming a mount point, or a directory in an image layer.
fn is_unmovable(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::ResourceBusy | ErrorKind::CrossesDevices)
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Durably gives the segments in both possible directories this extension. Returns true if any had another one.
fn rename_all_segments(own: &Path, wal_dir: Option<&Path>, extension: &str) -> Result<bool, DiskError> {
    let mut has_renamed = false;
    for directory in [&*wal_dir_in(own)].into_iter().chain(wal_dir) {
        let segments =
            entries(directory, |name| segment_number(name).is_some() && !name.ends_with(extension));
        for path in &segments {
            fs::rename(path, path.with_extension(extension)).map_err(DiskError::on("rename", path))?;
        }

        if !segments.is_empty() {
            sync_directory(directory).map_err(DiskError::on("sync", directory))?;
            has_renamed = true;
        }
    }
    Ok(has_renamed)
}

/// Durably renames the WAL directory inside etchd's own, if there is one. Returns true if it had another name.
fn rename_directory(from: &Path, to: &Path) -> io::Result<bool> {
    if from == to || !from.is_dir() {
        return Ok(false);
    }

    // This replaces the empty `log` that releases up to 0.6.0 create before they fail.
    fs::rename(from, to)?;
    sync_parent(to).map(|()| true)
}
