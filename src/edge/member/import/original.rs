//! Moves etcd's original data out of `member` after a takeover has imported it.
//!
//! A `member` that is a mount point or a symlink can't be moved itself. Its content is moved instead, and to
//! `member/imported/` if it is on another file system.
//!
//! Always true: etcd finds either all of its data or the placeholder, if the file system can swap directories.
//! The next start finishes an interrupted move.

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::{Failure, failed};
use etchd_platform::disk::{
    IMPORTED, MEMBER, discard_note, has_note, move_leaving_note, set_aside, sync_directory,
};

/// Moves etcd's data to where no etcd looks for it, and returns that directory. Data from an earlier takeover
/// is renamed.
pub(super) fn keep(data_dir: &Path) -> Result<PathBuf, Failure> {
    let (member, outside) = (data_dir.join(MEMBER), data_dir.join(IMPORTED));
    let (kept, inside) = (outside.join(MEMBER), member.join(IMPORTED));
    let has_snap = member.join("snap").exists() && !has_note(data_dir);
    // True if a directory has older data, rather than a part of this data.
    let is_taken = |target: &Path| {
        has_snap && target.join("snap").exists() || member.join("wal").exists() && target.join("wal").exists()
    };
    [&kept, &inside].into_iter().for_each(|target| discard_note(&target.join("snap")));
    // Here and below, only empty directories are removed.
    drop(fs::remove_dir(&kept));
    let move_outside = || {
        if is_taken(&kept) {
            set_aside(&outside)?;
        }
        DirBuilder::new().recursive(true).mode(0o700).create(&outside)?;
        sync_directory(data_dir)?;
        if member.is_symlink() || kept.exists() {
            move_content(&member, &kept, has_snap)
        } else {
            move_leaving_note(&member, &kept, &kept.join("snap"))
        }?;
        sync_directory(&outside)?;
        sync_directory(data_dir)
    };
    let is_fixed =
        |error: &io::Error| matches!(error.kind(), ErrorKind::ResourceBusy | ErrorKind::CrossesDevices);
    if !inside.exists() {
        match move_outside() {
            Err(error) if is_fixed(&error) => drop((fs::remove_dir(&kept), fs::remove_dir(&outside))),
            moved => return moved.map(|()| kept).map_err(failed("move", &member)),
        }
    }
    if is_taken(&inside) {
        set_aside(&inside).map_err(failed("move", &inside))?;
    }
    move_content(&member, &inside, has_snap).map_err(failed("move the contents of", &member))?;
    Ok(inside)
}

/// The WAL goes last, because etcd would bootstrap a new cluster around a database without one.
fn move_content(member: &Path, kept: &Path, has_snap: bool) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(kept)?;
    if has_snap {
        move_leaving_note(&member.join("snap"), &kept.join("snap"), &kept.join("snap"))?;
    }
    sync_directory(member)?;
    match fs::rename(member.join("wal"), kept.join("wal")) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        moved => moved?,
    }
    sync_directory(kept)?;
    sync_directory(member)
}
