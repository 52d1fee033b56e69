//! The placeholders that an etchd data directory has instead of etcd's files.
//!
//! ```text
//! member/etchd-mirror     makes earlier releases ignore `snap` and `wal`
//! member/wal/             has no file of etcd
//! member/snap/db/README   a note for people
//! ```
//!
//! Without something unreadable at `db`, etcd would log a warning and serve an empty cluster. It is a directory
//! so that `cp member/snap/db`, a way to back up etcd, fails. Start scripts and Kubernetes distributions look for
//! `snap` and `wal` to find out whether a member has data. If they are missing, some start a new member, and some
//! delete the data directory.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::Path;

use super::layout::{default_wal_dir, snap_dir};
use crate::disk::names::{DATABASE, MEMBER, MIRROR_NOTE};
use crate::disk::paths::{create_directory, is_there, remove_if_there, replace};
use crate::disk::write_file;

/// The prefix of every note, including those of older releases.
pub(super) const BELONGS: &str = "The data here belongs to etchd";

/// The prefix of the notes from releases with the former layout.
pub(super) const OF_FORMER_LAYOUT: &str = "The data here belongs to etchd and lies in";

const NOTE: &str = "\
The data here belongs to etchd. Copy, replace or delete the member directory as a whole, as with etcd.
member/snap/db is neither a database nor a backup. It stops etcd from starting an empty cluster here, so do not delete it.
For a backup, run `etcdctl snapshot save`.

To switch this member to etcd with all its data, stop the server and run:

    etchd rollback --to ETCD_VERSION --data-dir DIR

Add --wal-dir if the server uses it. If the command is interrupted, run it again. Then start etcd with its usual flags.
In a cluster, roll back one member at a time: `etchd migrate --back --in-place` prints the steps.

If the data directory has a subdirectory called etchd, rather than a symlink, the data is there. The startup log says why.
";

/// The note's name in the directory.
pub(super) const README: &str = "README";
/// The temporary name of a placeholder in `snap`.
pub(super) const UNFINISHED: &str = "placeholder.tmp";

/// Releases up to 0.6.0 would mistake a directory at `db` for etcd's data, unless the marker begins with the first
/// five words of this text. They then leave the marker and the placeholder alone.
const MARK: &str = "\
wal/ holds a copy of the WAL only with --mirror-wal. No data of etcd is in this directory: see snap/db.
";

/// The start of that marker in releases up to 0.6.0.
pub(super) const LEGACY_MARK: &str = "No data of etcd";

/// What `member/snap/db` is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlaceholderKind {
    /// A directory with the note in it.
    Directory,
    /// The note itself, for installers that test for a file.
    File,
}

/// True for a placeholder of this release or an older one. Any directory counts as one.
pub(super) fn is_placeholder(path: &Path) -> bool {
    path.is_dir() || file_starts_with(path, BELONGS)
}

fn file_starts_with(path: &Path, text: &str) -> bool {
    let mut beginning = Vec::new();
    let read = File::open(path).and_then(|file| file.take(text.len() as u64).read_to_end(&mut beginning));
    read.is_ok() && beginning == text.as_bytes()
}

/// Creates a placeholder directory at any path.
pub(super) fn create(path: &Path) -> io::Result<()> {
    create_directory(path)?;
    write_if_different(&path.join(README), NOTE)
}

fn write_if_different(path: &Path, text: &str) -> io::Result<()> {
    if fs::read(path).is_ok_and(|found| found == text.as_bytes()) { Ok(()) } else { write_file(path, text) }
}

/// Creates or updates the placeholder at `member/snap/db`, which stops etcd from starting here, along with
/// `member/etchd-mirror` and `member/wal`. Does nothing if an etcd database or another foreign file is in the
/// way. A directory with a WAL mirror must not get one.
///
/// # Errors
/// The disk is full or has failed. Calling this again resumes the work.
pub fn write_placeholder(data_dir: &Path, kind: PlaceholderKind) -> io::Result<()> {
    let (member, path) = (data_dir.join(MEMBER), snap_dir(data_dir).join(DATABASE));
    let is_foreign = |path: &Path| path.is_file() && !is_placeholder(path);
    if is_foreign(&member) || is_foreign(&path) {
        return Ok(());
    }
    if member.is_file() {
        fs::remove_file(&member)?;
    }
    create_directory(&snap_dir(data_dir))?;
    let (marker, unfinished) = (member.join(MIRROR_NOTE), path.with_file_name(UNFINISHED));
    // Earlier releases need the marker before a directory replaces their file. Otherwise it comes last, so
    // that a marker without a placeholder proves a deletion.
    if path.is_file() {
        write_if_different(&marker, MARK)?;
    }
    match kind {
        PlaceholderKind::Directory if path.is_dir() => create(&path)?,
        PlaceholderKind::Directory => {
            if !unfinished.is_dir() {
                remove_if_there(&unfinished)?;
            }
            create(&unfinished).and_then(|()| replace(&unfinished, &path))?;
        }
        PlaceholderKind::File if fs::read(&path).is_ok_and(|text| text == NOTE.as_bytes()) => {}
        PlaceholderKind::File => {
            if unfinished.is_dir() {
                remove_if_there(&unfinished)?;
            }
            let mut file = File::create(&unfinished)?;
            io::Write::write_all(&mut file, NOTE.as_bytes()).and_then(|()| file.sync_all())?;
            replace(&unfinished, &path)?;
        }
    }
    remove_if_there(&unfinished)?;
    write_if_different(&marker, MARK)?;
    let wal = default_wal_dir(data_dir);
    if is_there(&wal) { Ok(()) } else { create_directory(&wal) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::PathBuf;

    use crate::datadir::{DataDirLayout, survey};
    use crate::disk::ScratchDir;
    use crate::disk::paths::entries;
    use etchd_sequencer::boot::{MirrorNote, Placeholder};

    fn names(directory: &Path) -> Vec<String> {
        let name = |path: PathBuf| path.file_name().expect("has one").to_string_lossy().into_owned();
        entries(directory, |_| true).into_iter().map(name).collect()
    }

    #[test]
    fn there_are_the_directories_of_an_etcd_and_no_data() {
        let scratch = ScratchDir::new("note");
        let (data_dir, member) = (&scratch.0, scratch.0.join(MEMBER));
        let former = format!("{BELONGS} and lies in etchd/. ...\n");
        // The states are those of older releases, and those that an interruption can leave.
        for file in [
            None,
            Some(""),
            Some("/snap/db"),
            Some("/snap/placeholder.tmp"),
            Some("/snap/placeholder.tmp/README"),
        ] {
            if let Some(file) = file.map(|file| PathBuf::from(format!("{}{file}", member.display()))) {
                create_directory(file.parent().expect("has one"))
                    .and_then(|()| fs::write(file, &former))
                    .expect("writes");
            }
            for kind in [PlaceholderKind::Directory, PlaceholderKind::File, PlaceholderKind::Directory] {
                write_placeholder(data_dir, kind).expect("writes");
                assert_eq!(names(&member), [MIRROR_NOTE, "snap", "wal"]);
                assert_eq!(
                    (names(&member.join("snap")), names(&member.join("wal"))),
                    (vec!["db".into()], vec![])
                );
                let note = if kind == PlaceholderKind::File { "snap/db" } else { "snap/db/README" };
                assert_eq!(fs::read_to_string(member.join(note)).expect("reads"), NOTE);
                let found = survey(&DataDirLayout::resolve(data_dir, None));
                assert_eq!(
                    (found.placeholder, found.mirror_note),
                    (Placeholder::Present, MirrorNote::AfterPlaceholder)
                );
                assert!(found.etcd.files.is_empty());
            }
            fs::remove_dir_all(&member).expect("removes");
        }
    }

    #[test]
    fn what_somebody_else_has_put_there_is_left_alone() {
        let scratch = ScratchDir::new("others");
        for file in [scratch.0.join(MEMBER), scratch.0.join("member/snap/db")] {
            create_directory(file.parent().expect("has one"))
                .and_then(|()| fs::write(&file, "mine"))
                .expect("writes");
            write_placeholder(&scratch.0, PlaceholderKind::Directory).expect("does nothing");
            assert_eq!(fs::read_to_string(&file).expect("reads"), "mine");
            fs::remove_file(file).expect("removes");
        }
    }
}
