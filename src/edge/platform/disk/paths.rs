//! Compares and moves paths that may be symlinks, mount points, or in the lower layer of an overlay.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use super::durable::{sync_directory, sync_parent};
use super::error::DiskError;
use crate::os::system;

/// Returns true if the path exists, even as a dangling symlink.
pub fn is_there(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok()
}

/// The absolute path, with the symlinks resolved in the part of it that exists.
fn resolved(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let real = |known: &Path| Some(known.canonicalize().ok()?.join(path.strip_prefix(known).ok()?));
    // Joining an empty remainder leaves a trailing slash, with which a file cannot be opened.
    path.ancestors().find_map(real).unwrap_or_else(|| path.clone()).components().collect()
}

/// True if `path` is `directory` or below it once symlinks are resolved. Neither needs to exist.
pub fn is_inside(path: &Path, directory: &Path) -> bool {
    resolved(path).starts_with(resolved(directory))
}

/// The device number and mount ID of `path`, or of its nearest existing ancestor. Both are needed: bind mounts
/// differ only in the mount ID, and btrfs subvolumes only in the device.
fn mount_of(path: &Path) -> Option<(u64, Option<u64>)> {
    let open = |path| OpenOptions::new().read(true).custom_flags(libc::O_PATH).open(path).ok();
    let path = resolved(path);
    let file = path.ancestors().find_map(open)?;
    let info = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).unwrap_or_default();
    Some((file.metadata().ok()?.dev(), system::field(&info, "mnt_id:")))
}

/// True if `path` is a dangling symlink, resolves to somewhere outside `directory`, or is on another mount. One of the
/// two may then outlive the other, and a rename between them may fail.
pub(crate) fn is_stored_separately(path: &Path, directory: &Path) -> bool {
    path.is_symlink() && !path.exists()
        || !is_inside(path, directory)
        || mount_of(path) != mount_of(directory)
}

/// True if `file`, an entry of `directory`, is a mount point. Only mount IDs are compared, because on overlayfs a
/// file reports the device of its layer.
pub(crate) fn is_mount_point(file: &Path, directory: &Path) -> bool {
    mount_of(file).map(|(_, id)| id) != mount_of(directory).map(|(_, id)| id)
}

/// The sorted paths of the directory's entries whose names match. Empty if the directory cannot be read.
pub(crate) fn entries(directory: &Path, matches: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let all = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut found: Vec<PathBuf> =
        all.filter(|entry| matches(&entry.file_name().to_string_lossy())).map(|entry| entry.path()).collect();
    found.sort_unstable();
    found
}

/// Creates a private directory with its missing parents, durably.
pub fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() || path.as_os_str().is_empty() {
        return Ok(());
    }
    path.parent().map_or(Ok(()), create_directory)?;
    DirBuilder::new().mode(0o700).create(path)?;
    sync_parent(path)
}

/// Creates a directory with mode 0700. If it exists with other permissions, returns etcd's warning about that.
pub(crate) fn make_private_directory(path: &Path) -> Result<Option<String>, DiskError> {
    match fs::metadata(path) {
        Ok(metadata) if metadata.is_dir() => {
            let mode = metadata.permissions().mode() & 0o777;
            return Ok((mode != 0o700).then(|| {
                format!(
                    "directory {path:?} exist, but the permission is {:?}. The recommended permission is \
                     \"-rwx------\" to prevent possible unprivileged access to the data",
                    mode_text(mode)
                )
            }));
        }
        Ok(_) => return Err(DiskError::on("use as a directory", path)(ErrorKind::NotADirectory.into())),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(DiskError::on("stat", path)(error)),
    }

    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(DiskError::on("create directory", path))?;
    // Nothing in the directory is durable until its own name is.
    sync_parent(path).map_err(DiskError::on("sync the parent directory of", path))?;
    Ok(None)
}

/// Formats the permissions of a directory as Go does.
fn mode_text(mode: u32) -> String {
    let bits = (0..9).rev().zip("rwxrwxrwx".chars());
    let letters = bits.map(|(bit, letter)| if mode >> bit & 1 == 1 { letter } else { '-' });
    std::iter::once('d').chain(letters).collect()
}

/// True if an error only means that there is no such file.
pub(crate) fn is_absence(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Reads a text file, or returns `None` if it does not exist.
pub(crate) fn read_text_if_exists(path: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if is_absence(&error) => Ok(None),
        text => text.map(Some),
    }
}

/// Removes a file, a link or a directory tree, if it exists.
pub fn remove_if_there(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path),
        Ok(_) => fs::remove_file(path),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Like [`remove_if_there`], but also makes a removal durable.
pub(crate) fn remove_durably(path: &Path) -> io::Result<()> {
    if is_there(path) { remove_if_there(path).and_then(|()| sync_parent(path)) } else { Ok(()) }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Where [`move_directory`] collects the files until it has them all.
pub(crate) fn partial_path(target: &Path) -> PathBuf {
    with_suffix(target, ".part")
}

/// Renames a directory, if it exists. overlayfs cannot rename one from a lower layer, so its files are then
/// moved one by one. `to` appears only when it is complete, and another call finishes an interrupted move.
pub fn move_directory(from: &Path, to: &Path) -> io::Result<()> {
    let partial = partial_path(to);
    if !is_there(&partial) {
        if !is_there(from) {
            return Ok(());
        }
        match fs::rename(from, to) {
            Err(error) if error.kind() == ErrorKind::CrossesDevices => {}
            renamed => return renamed,
        }
    }
    if is_there(from) {
        move_content(from, &partial)?;
    }
    fs::rename(&partial, to)
}

/// Durably moves a tree file by file into `to`, which may already exist, and removes `from`.
fn move_content(from: &Path, to: &Path) -> io::Result<()> {
    create_directory(to)?;
    for entry in fs::read_dir(from)?.collect::<io::Result<Vec<_>>>()? {
        let (source, target) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() {
            move_content(&source, &target)
        } else {
            fs::rename(source, target)
        }?;
    }
    sync_directory(to)?;
    fs::remove_dir(from)?;
    sync_parent(from)
}

/// Renames a directory to the first free name of `NAME.1`, `NAME.2` and so on, and returns the new path.
pub(crate) fn rename_to_numbered(path: &Path) -> io::Result<PathBuf> {
    let mut names = (1_u64..).map(|number| with_suffix(path, &format!(".{number}")));
    let aside = names.find(|name| !is_there(name)).expect("numbers do not end");
    move_directory(path, &aside).map(|()| aside)
}

/// Replaces `path` with `new`, even if one is a file and the other a directory. `path` is briefly missing only if
/// the file system cannot swap the two atomically.
pub(crate) fn replace(new: &Path, path: &Path) -> io::Result<()> {
    if is_there(path) && new.is_dir() != path.is_dir() {
        if system::exchange(new, path)? {
            sync_parent(path)?;
            return remove_if_there(new);
        }
        remove_if_there(path)?;
    }
    fs::rename(new, path)?;
    sync_parent(path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::disk::ScratchDir;

    #[test]
    fn paths_are_compared_after_their_symlinks_are_resolved() {
        let scratch = ScratchDir::new("paths");
        let path = |name| scratch.0.join(name);
        for directory in ["data/member/wal", "disk"] {
            create_directory(&path(directory)).expect("creates");
        }
        for (link, target) in [("link", "data"), ("data/member/snap", "disk"), ("data/gone", "unmounted")] {
            symlink(path(target), path(link)).expect("links");
        }
        let member = path("data/member");
        assert!(
            !is_stored_separately(&path("link/member/wal"), &member)
                && !is_stored_separately(&path("link/member/new"), &member)
        );
        assert!(
            is_stored_separately(&path("data/member/snap"), &member)
                && is_stored_separately(&path("data/gone"), &path("data"))
        );
        assert!(
            is_inside(Path::new("/proc"), Path::new("/"))
                && is_stored_separately(Path::new("/proc"), Path::new("/"))
        );
    }

    #[test]
    fn an_interrupted_move_is_finished() {
        let scratch = ScratchDir::new("paths");
        let (from, to) = (scratch.0.join("from"), scratch.0.join("to"));
        for file in [from.join("inner/left"), partial_path(&to).join("inner/moved")] {
            create_directory(file.parent().expect("has one"))
                .and_then(|()| fs::write(file, ""))
                .expect("writes");
        }
        for _ in 0..2 {
            move_directory(&from, &to).expect("moves");
            assert_eq!(entries(&scratch.0, |_| true), std::slice::from_ref(&to));
            assert_eq!(entries(&to.join("inner"), |_| true), [to.join("inner/left"), to.join("inner/moved")]);
        }
    }
}
