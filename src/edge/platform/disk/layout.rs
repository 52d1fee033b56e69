//! Where etchd's files are in a data directory.
//!
//! ```text
//! member/etchd/                 the lock, the log and the checkpoints
//! member/received-snapshot/     these three exist while the state of another member is installed
//! member/unfinished-import/
//! member/to-be-removed/
//! etchd -> member/etchd         a symlink for releases up to 0.3; new directories have none
//! imported/member/              the data of the etcd that was taken over
//! ```
//!
//! Runbooks copy, replace or delete `member`, so everything that a member serves has to lie below it. The
//! *former layout* has the first four folders in the data directory itself. Earlier releases and imports
//! write it, and `relocate` ends it.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

/// etcd's folder in its data directory.
pub const MEMBER: &str = "member";
/// The folder with the lock, the log and the checkpoints.
pub const OWN: &str = "etchd";
/// The folder in it with the checkpoints.
pub(super) const CHECKPOINTS: &str = "data";
/// The folder that keeps the unchanged data of an etcd.
pub const IMPORTED: &str = "imported";
/// A folder that an import creates in the directory that it fills, and that stays there until the import is
/// complete.
pub const UNFINISHED_IMPORT: &str = "unfinished-import";
/// The data that an import has replaced. It is in the folder of the unfinished import.
pub const REPLACED: &str = "former";
/// The folder for the state that another member sends.
pub(super) const RECEIVED: &str = "received-snapshot";
/// The file in that folder which marks the state as complete and valid, and says which member it is for.
pub(super) const RECEIVED_MARK: &str = "ready";
/// The folder for folders that are not needed any more.
pub(super) const DISCARDED: &str = "to-be-removed";
/// The directory in `member/snap` and in the WAL directory where a rollback stages etcd's files.
pub(super) const UNFINISHED_ROLLBACK: &str = "unfinished-rollback";
/// The directory in `member` and in a separate WAL directory that keeps the files which a rollback replaced.
pub(super) const ROLLED_BACK: &str = "rolled-back";

/// Returns the folder that has etchd's folders, or will have them: `member`, or the data directory itself in
/// the former layout.
pub fn home(data_dir: &Path) -> PathBuf {
    if has_former_layout(data_dir) { data_dir.to_owned() } else { data_dir.join(MEMBER) }
}

/// Returns the folder with the lock, the log and the checkpoints. It need not exist.
pub fn own_folder(data_dir: &Path) -> PathBuf {
    home(data_dir).join(OWN)
}

/// Returns true if the member's data is not below `member`.
pub fn has_former_layout(data_dir: &Path) -> bool {
    let former = data_dir.join(OWN);
    let is_data =
        is_there(&former) && !is_own_link(&former) && !is_same(&former, &data_dir.join(link_target()));
    // An earlier release puts a state that it receives beside the link, and then in the place of the link.
    let is_received = || {
        let folder = data_dir.join(RECEIVED);
        let has_member = former.exists() || is_there(&data_dir.join(UNFINISHED_IMPORT).join(REPLACED));
        !folder.is_symlink() && folder.join(RECEIVED_MARK).exists() && has_member
    };
    is_data || is_received()
}

/// Returns true if something has this name, even a link that leads nowhere.
pub fn is_there(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok()
}

fn is_same(one: &Path, other: &Path) -> bool {
    let identity = |path| fs::metadata(path).map(|metadata| (metadata.dev(), metadata.ino())).ok();
    identity(one).is_some_and(|one| Some(one) == identity(other))
}

/// The link is relative, so that a copy of the data directory does not lead to the original.
fn link_target() -> PathBuf {
    Path::new(MEMBER).join(OWN)
}

/// Returns true if this is the link for earlier releases. It is left when `member` is deleted.
pub fn is_own_link(path: &Path) -> bool {
    fs::read_link(path).is_ok_and(|target| target == link_target())
}

/// Makes the link for earlier releases under this name in the data directory.
pub(super) fn make_link(path: &Path) -> io::Result<()> {
    symlink(link_target(), path)
}

/// Removes a file, a link or a folder with its content, if it is there.
pub(super) fn remove_if_there(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Frees a name by giving what has it the first free name of `NAME.1`, `NAME.2` and so on. Returns that name.
pub fn set_aside(path: &Path) -> io::Result<PathBuf> {
    let mut names = (1_u64..).map(|number| path.with_extension(number.to_string()));
    let aside = names.find(|name| !is_there(name)).expect("numbers do not end");
    fs::rename(path, &aside).map(|()| aside)
}
