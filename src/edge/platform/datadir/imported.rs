//! The directories called `imported`, which keep etcd's files for a while after a takeover.
//!
//! ```text
//! imported/member/{snap,wal}/                 usually
//! member/imported/{snap,wal}/                 if `member` is a symlink or a mount point
//! member/snap/imported/, WAL_DIR/imported/    the files of such a directory, which cannot leave it
//! ```
//!
//! Always true: only files are moved, because a directory may be a mount point or in the lower layer of an
//! overlay. The database is moved first and replaced by the placeholder, so etcd either finds all of its data or
//! does not start.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use super::foreign::is_etcd_file_name;
use super::layout::{DataDirLayout, snap_dir};
use super::placeholder::{self, PlaceholderKind, is_placeholder, write_placeholder};
use crate::disk::names::{DATABASE, IMPORTED, MEMBER, ROLLED_BACK};
use crate::disk::paths::{
    create_directory, entries, is_stored_separately, is_there, remove_if_there, rename_to_numbered,
};
use crate::disk::{NoteKind, sync_directory, sync_parent};
use crate::os::system;
use etchd_sequencer::boot::Survey;

/// An empty file that allows the deletion of its directory.
const EXPENDABLE: &str = "expendable";

/// Where the files of one etcd directory are moved.
struct MoveDestination {
    from: PathBuf,
    /// The directory called `imported`.
    root: PathBuf,
    to: PathBuf,
}

/// Where etcd's files are moved after their in-place conversion. The first entry is for `member/snap`, and the others
/// are for etcd's WAL directories.
fn destinations(layout: &DataDirLayout) -> Vec<MoveDestination> {
    let (data_dir, member) = (&layout.data_dir, layout.data_dir.join(MEMBER));
    let outside = data_dir.join(IMPORTED);
    let (root, base) = if is_stored_separately(&member, data_dir) || is_stored_separately(&outside, data_dir)
    {
        (member.join(IMPORTED), member.join(IMPORTED))
    } else {
        (outside.clone(), outside.join(MEMBER))
    };
    let destination = |(from, name): (PathBuf, &str)| {
        if is_stored_separately(&from, &member) {
            MoveDestination { root: from.join(IMPORTED), to: from.join(IMPORTED), from }
        } else {
            MoveDestination { root: root.clone(), to: base.join(name), from }
        }
    };
    let wals = layout.etcd_wal_dirs().into_iter().map(|wal| (wal, "wal"));
    std::iter::once((snap_dir(data_dir), "snap")).chain(wals).map(destination).collect()
}

/// Moves etcd's files into `imported` directories, where etcd does not find them, and returns the directory that holds
/// the database. Existing `imported` directories are renamed first. `is_expendable` allows deleting the files later; it
/// is false if they may contain v2 keys that the operator has not agreed to discard.
///
/// # Errors
/// The disk has failed. Calling this again resumes the move.
pub fn retire_etcd_files(
    layout: &DataDirLayout,
    survey: &Survey,
    is_expendable: bool,
) -> io::Result<PathBuf> {
    let all = destinations(layout);
    let snap = &all[0];
    if survey.etcd.has_database {
        let (database, kept) = (snap.from.join(DATABASE), snap.to.join(DATABASE));
        if is_placeholder(&kept) {
            // Left by an interrupted takeover. The loop below removes only empty directories.
            remove_if_there(&kept)?;
        }
        for directory in snap.to.ancestors().take_while(|directory| directory.starts_with(&snap.root)) {
            drop(fs::remove_dir(directory));
        }
        for earlier in all.iter().map(|it| &it.root).filter(|root| is_there(root)) {
            rename_to_numbered(earlier)?;
            sync_parent(earlier)?;
        }
        NoteKind::BESIDE_DATA.iter().try_for_each(|note| note.file(&survey.paths.home).remove())?;
        placeholder::create(&kept)?;
        if !system::exchange(&database, &kept)? {
            remove_if_there(&kept)?;
            fs::rename(&database, &kept)?;
        }
        sync_parent(&kept)?;
    }
    write_placeholder(&layout.data_dir, PlaceholderKind::Directory)?;
    sync_directory(&snap.from)?;
    for MoveDestination { from, root, to } in &all {
        let files = entries(from, is_etcd_file_name);
        if !files.is_empty() {
            create_directory(to)?;
            files
                .iter()
                .try_for_each(|file| fs::rename(file, to.join(file.file_name().expect("is an entry"))))?;
            sync_directory(to)?;
            sync_directory(from)?;
        }
        if is_expendable && is_there(root) {
            mark_expendable(root)?;
        }
    }
    Ok(snap.root.clone())
}

/// Durably creates the [`EXPENDABLE`] file, which allows deleting `root` later.
fn mark_expendable(root: &Path) -> io::Result<()> {
    if !is_there(&root.join(EXPENDABLE)) {
        File::create_new(root.join(EXPENDABLE))?;
    }
    sync_directory(root)
}

/// A directory with an outdated copy of this member's data.
#[derive(Debug)]
pub struct OldCopy {
    /// The directory.
    pub path: PathBuf,
    /// The directory with `snap` and `wal`, if an earlier release has left them and they may have v2 keys.
    pub unchecked: Option<PathBuf>,
}

impl OldCopy {
    /// Finds the old data that conversions from etcd, and earlier rollbacks to etcd, have left. Symlinks, mount points
    /// and directories that merely have a matching name belong to the operator, and are skipped.
    pub fn find(layout: &DataDirLayout) -> Vec<OldCopy> {
        let is_named = |name: &str, stem: &str| {
            let suffix = name.strip_prefix(stem).map(|suffix| suffix.strip_suffix(".part").unwrap_or(suffix));
            suffix.is_some_and(|it| {
                it.is_empty() || it.strip_prefix('.').is_some_and(|it| it.parse::<u64>().is_ok())
            })
        };
        let mut parents = vec![layout.data_dir.join(MEMBER), snap_dir(&layout.data_dir)];
        parents.extend(layout.etcd_wal_dirs());
        let rolled_back =
            parents.iter().flat_map(|parent| entries(parent, |name| is_named(name, ROLLED_BACK)));
        let mut copies: Vec<OldCopy> = rolled_back.map(|path| OldCopy { path, unchecked: None }).collect();
        parents.push(layout.data_dir.clone());
        for path in parents.iter().flat_map(|parent| entries(parent, |name| is_named(name, IMPORTED))) {
            let mut members = [path.join(MEMBER), path.clone()].into_iter();
            if is_there(&path.join(EXPENDABLE)) {
                copies.push(OldCopy { path, unchecked: None });
            } else if let Some(member) = members.find(|member| member.join("snap").join(DATABASE).is_file()) {
                copies.push(OldCopy { path, unchecked: Some(member) });
            }
        }
        copies.retain(|copy| is_plain_directory(&copy.path));
        copies
    }

    /// Deletes the directory. It follows no symlink, and fails at a mount point without entering it.
    ///
    /// # Errors
    /// A file cannot be removed. [`OldCopy::find`] still finds the rest.
    pub fn delete(&self) -> io::Result<()> {
        mark_expendable(&self.path)?;
        entries(&self.path, |name| name != EXPENDABLE).iter().try_for_each(|path| remove_tree(path))?;
        remove_tree(&self.path)?;
        sync_parent(&self.path)
    }
}

/// Deletes etcd's WAL files in a separate WAL directory, where releases up to 0.6.0 have left them.
///
/// # Errors
/// A file cannot be removed.
pub fn delete_wal_of_etcd(directory: &Path) -> io::Result<()> {
    entries(directory, is_etcd_file_name).iter().try_for_each(fs::remove_file)
}

/// True for a directory that is neither a symlink nor a mount point.
fn is_plain_directory(path: &Path) -> bool {
    path.is_dir()
        && !path.is_symlink()
        && path.parent().is_some_and(|parent| !is_stored_separately(path, parent))
}

/// Removes a file or a directory tree. It follows no symlink, and fails at a mount point.
fn remove_tree(path: &Path) -> io::Result<()> {
    if !is_plain_directory(path) {
        return fs::remove_file(path);
    }
    entries(path, |_| true).iter().try_for_each(|path| remove_tree(path))?;
    fs::remove_dir(path)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::datadir::survey;
    use crate::disk::ScratchDir;

    fn write(path: &Path) {
        create_directory(path.parent().expect("has one"))
            .and_then(|()| fs::write(path, "etcd's"))
            .expect("writes");
    }

    #[test]
    fn files_stay_on_their_volume_and_no_earlier_copy_is_overwritten() {
        let scratch = ScratchDir::new("imported");
        let (data, disk) = (scratch.0.join("data"), scratch.0.join("disk"));
        [&data.join(MEMBER), &disk].into_iter().try_for_each(|path| create_directory(path)).expect("creates");
        symlink(&disk, data.join("member/wal")).expect("links");
        let layout = DataDirLayout::resolve(&data, None);
        for _ in 0..2 {
            remove_if_there(&data.join("member/snap/db")).expect("removes");
            ["snap/db", "snap/1-1.snap", "wal/0.wal"]
                .iter()
                .for_each(|name| write(&data.join(MEMBER).join(name)));
            for _ in 0..2 {
                assert_eq!(
                    retire_etcd_files(&layout, &survey(&layout), true).expect("moves"),
                    data.join(IMPORTED)
                );
            }
            let found = survey(&layout);
            assert!(found.placeholder.is_present() && found.etcd.files.is_empty());
        }
        for root in ["imported", "imported.1"] {
            let snap = data.join(root).join("member/snap");
            assert!(
                [snap.join("db"), snap.join("1-1.snap"), disk.join(root).join("0.wal")]
                    .iter()
                    .all(|it| it.is_file())
            );
        }
        assert_eq!(OldCopy::find(&layout).len(), 4);
    }

    #[test]
    fn only_copies_are_deleted_and_no_symlink_is_followed() {
        let scratch = ScratchDir::new("imported");
        let (data, disk) = (scratch.0.join("data"), scratch.0.join("disk"));
        let others =
            [data.join("imported.2/photo"), data.join("imported.old/member/snap/db"), disk.join("snap/db")];
        others.iter().for_each(|path| write(path));
        write(&data.join("imported/member/snap/db"));
        symlink(&disk, data.join("imported/member/wal")).expect("links");
        symlink(&disk, data.join("imported.1")).expect("links");
        let [copy] = &OldCopy::find(&DataDirLayout::resolve(&data, None))[..] else {
            panic!("there is one copy")
        };
        assert_eq!(copy.unchecked, Some(data.join("imported/member")));
        copy.delete().expect("deletes");
        assert!(!is_there(&data.join(IMPORTED)) && others.iter().all(|path| path.is_file()));
    }
}
