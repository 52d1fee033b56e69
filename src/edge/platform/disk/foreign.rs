//! The folder `member`, in which an etcd keeps its data: checks whether there is any, and writes what a
//! directory of etchd has in its place, beside its own files (`layout`).
//!
//! ```text
//! member/etchd-mirror    makes older releases of etchd ignore the folder; they expect a plain file `member`
//! member/wal/            empty
//! member/snap/db         a note for people; an etcd can't open it, and refuses to start
//! ```
//!
//! Without the note, an etcd that is started on a directory of etchd would log a warning and serve an empty
//! cluster. Start scripts and Kubernetes distributions look for the two folders to find out whether a member
//! has data. Where the folders are missing, some of these scripts start a new member, and some delete the
//! directory.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::directory::{sync_directory, sync_parent, write_note};
use super::layout::{MEMBER, UNFINISHED_ROLLBACK};
use super::lock::{LOCK, lock_member};
use super::mirror::{MIRROR_NOTE, is_mirrored};
use super::segments::segment_number;
use crate::os::system;

/// The text with which each note begins, also in older releases.
const BELONGS: &str = "The data here belongs to etchd";

/// The text with which the notes begin that releases with the former layout have written.
const EARLIER: &str = "The data here belongs to etchd and lies in";

const NOTE: &str = "\
The data here belongs to etchd. It is in member/etchd, so copy, replace or delete the member directory as a whole, as with etcd.
This file is neither a database nor a backup. It stops etcd from starting an empty cluster here, so do not delete it.

To switch this member to etcd with all its data, stop the server and run:

    etchd rollback --to ETCD_VERSION --data-dir DIR

Add --wal-dir if the server uses it. If the command is interrupted, run it again. Then start etcd with its usual flags.
In a cluster, roll back one member at a time: `etchd migrate --back --in-place` prints the steps.

After a takeover, imported/member or member/imported holds etcd's old data, without any later writes. Never start a member of a
larger cluster from it.

If the data directory has a subdirectory called etchd, rather than a symlink, the data is still there. The startup log says why.
";

const MARK: &str = "\
No data of etcd is in this folder: see snap/db. Releases of etchd that would take the note there for data look for this file.
";

/// Returns true if an etcd has left data there. An etcd that was stopped before it had any data leaves empty
/// folders. Earlier releases of etchd have put their own log into `member/wal` if `--wal-dir` named it.
pub fn has_data_of_etcd(data_dir: &Path) -> bool {
    let is_own_name =
        |name: &str| [LOCK, UNFINISHED_ROLLBACK].contains(&name) || segment_number(name).is_some();
    let is_own =
        |entry: &fs::DirEntry| entry.file_name().to_str().is_some_and(is_own_name) || is_note(&entry.path());
    ["snap", "wal"].iter().any(|name| match fs::read_dir(data_dir.join(MEMBER).join(name)) {
        Ok(entries) => entries.flatten().any(|entry| !is_own(&entry)),
        Err(error) => !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
    })
}

/// Waits until no other process takes over the data of an etcd in this directory, and keeps others waiting
/// while the result lives. The locks in etchd's own folders can't do that, because a take-over moves them.
/// Returns `None` without such data, or if the folder can't be locked.
pub fn lock_for_take_over(data_dir: &Path) -> Option<File> {
    has_data_of_etcd(data_dir).then(|| lock_member(data_dir, Duration::MAX))?.ok()?
}

/// Returns true if a note says that the data belongs to etchd.
pub fn has_note(data_dir: &Path) -> bool {
    data_dir.join(MEMBER).is_file() || is_note(&note_in(data_dir))
}

/// Returns true if a release with the former layout was the last to start here. Each release writes its own
/// note at a start.
pub(super) fn has_earlier_note(data_dir: &Path) -> bool {
    begins_with(&note_in(data_dir), EARLIER)
}

/// Writes the note into a directory of etchd, unless something else is in its place. A failure is only
/// logged, because a server can run without the note.
pub fn keep_etcd_out(data_dir: &Path) {
    if let Err(error) = write_notes(data_dir) {
        tracing::warn!(
            file = %note_in(data_dir).display(),
            %error,
            "cannot write the marker file that prevents etcd from starting with this directory"
        );
    }
}

/// Does the work of [`keep_etcd_out`].
pub(super) fn write_notes(data_dir: &Path) -> io::Result<()> {
    let member = data_dir.join(MEMBER);
    if is_mirrored(data_dir) || has_data_of_etcd(data_dir) || member.is_file() && !is_note(&member) {
        return Ok(());
    }
    write(data_dir, &member)
}

/// Moves etcd's `member` or `member/snap` and leaves the placeholder in the same step, so that etcd cannot start
/// empty in between. `snap` is where that directory ends up: `to`, or `to/snap`. `to` must not exist. A file
/// system that cannot swap directories gets a plain rename.
pub fn move_leaving_note(from: &Path, to: &Path, snap: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(snap)?;
    write_note(&snap.join("db"), NOTE)?;
    sync_parent(snap)?;
    match system::exchange(from, to) {
        Ok(true) => Ok(()),
        not_swapped => {
            discard_note(snap);
            not_swapped.and_then(|_| fs::rename(from, to))
        }
    }
}

/// Removes what an interrupted [`move_leaving_note`] has prepared in `snap`. Real data is left alone.
pub fn discard_note(snap: &Path) {
    let note = snap.join("db");
    if is_note(&note) || matches!(note.try_exists(), Ok(false)) {
        // Whatever stays is set aside like an earlier backup.
        drop((fs::remove_file(note.with_extension("tmp")), fs::remove_file(note), fs::remove_dir(snap)));
    }
}

fn note_in(data_dir: &Path) -> PathBuf {
    data_dir.join(MEMBER).join("snap").join("db")
}

/// Returns true if the file is a note of this release or an older one.
fn is_note(path: &Path) -> bool {
    begins_with(path, BELONGS)
}

fn begins_with(path: &Path, text: &str) -> bool {
    let mut beginning = Vec::new();
    let read = File::open(path).and_then(|file| file.take(text.len() as u64).read_to_end(&mut beginning));
    read.is_ok() && beginning == text.as_bytes()
}

/// Writes the missing parts of the folder. The mark comes first, so that an older release can start wherever
/// this was interrupted.
fn write(data_dir: &Path, member: &Path) -> io::Result<()> {
    let (note, mark) = (note_in(data_dir), member.join(MIRROR_NOTE));
    if fs::read_to_string(&note).is_ok_and(|text| text == NOTE) && mark.exists() {
        return Ok(());
    }
    if member.is_file() {
        fs::remove_file(member)?;
    }
    let make = |folder: &Path| DirBuilder::new().recursive(true).mode(0o700).create(folder);
    make(member)?;
    write_note(&mark, MARK)?;
    make(&member.join("wal"))?;
    make(&member.join("snap"))?;
    // The unfinished note must not be in `snap`, where every other file counts as data of an etcd.
    let unfinished = member.join("note");
    write_note(&unfinished, NOTE)?;
    fs::rename(unfinished, &note)?;
    sync_parent(&note)?;
    sync_directory(member)?;
    sync_parent(member)
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;
    use crate::disk::Scratch;

    fn names(folder: &Path) -> Vec<String> {
        let entries = fs::read_dir(folder).expect("is a folder");
        let mut names: Vec<String> = entries
            .map(|entry| entry.expect("is there").file_name().into_string().expect("a name"))
            .collect();
        names.sort();
        names
    }

    #[test]
    fn there_are_the_folders_of_an_etcd_and_no_data() {
        let scratch = Scratch::new("note");
        let (data_dir, member) = (&scratch.0, scratch.0.join(MEMBER));
        assert!(!has_note(data_dir));
        // The states are: nothing, the plain file of older releases, and three that an interruption of
        // `keep_etcd_out` can leave.
        let former = format!("{BELONGS} and lies in etchd/. ...\n");
        let states: [&dyn Fn(); 5] = [
            &|| (),
            &|| fs::write(&member, &former).expect("writes"),
            &|| fs::create_dir(&member).expect("makes"),
            &|| {
                fs::create_dir_all(member.join("snap")).expect("makes");
                fs::write(member.join("note.tmp"), "The da").expect("writes");
            },
            &|| {
                fs::create_dir_all(member.join("snap")).expect("makes");
                fs::write(member.join("snap/db"), &former).expect("writes");
            },
        ];
        for state in states {
            state();
            for _ in 0..2 {
                keep_etcd_out(data_dir);
                assert_eq!(names(&member), [MIRROR_NOTE, "snap", "wal"]);
                assert_eq!(
                    (names(&member.join("snap")), names(&member.join("wal"))),
                    (vec!["db".into()], vec![])
                );
                assert_eq!(fs::read_to_string(note_in(data_dir)).expect("reads"), NOTE);
                assert!(has_note(data_dir) && !has_data_of_etcd(data_dir) && !is_mirrored(data_dir));
            }
            fs::remove_dir_all(&member).expect("removes");
        }
    }

    #[test]
    fn one_process_at_a_time_takes_over() {
        let scratch = Scratch::new("take-over");
        keep_etcd_out(&scratch.0);
        assert!(lock_for_take_over(&scratch.0).is_none(), "there is nothing to take over");
        fs::write(note_in(&scratch.0), "an etcd's").expect("writes");
        let other = File::open(scratch.0.join(MEMBER)).expect("opens");
        let lock = lock_for_take_over(&scratch.0);
        assert!(lock.is_some() && !system::try_lock(other.as_fd()).expect("can be locked"));
    }

    #[test]
    fn what_somebody_else_has_put_there_is_left_alone() {
        let scratch = Scratch::new("others");
        let (data_dir, member) = (&scratch.0, scratch.0.join(MEMBER));
        fs::write(&member, "mine").expect("writes");
        keep_etcd_out(data_dir);
        assert_eq!(fs::read_to_string(&member).expect("reads"), "mine");
        fs::remove_file(&member).expect("removes");

        keep_etcd_out(data_dir);
        for own in ["wal/LOCK", "wal/0000000000000001.log"] {
            fs::write(member.join(own), "etchd's").expect("writes");
        }
        assert!(!has_data_of_etcd(data_dir), "the log of an earlier release");
        fs::write(member.join("wal/0.wal"), "an etcd's").expect("writes");
        assert!(has_data_of_etcd(data_dir), "beside the note");
        fs::remove_file(member.join("wal/0.wal")).expect("removes");
        fs::write(member.join("snap/db"), "an etcd's").expect("writes");
        keep_etcd_out(data_dir);
        assert!(has_data_of_etcd(data_dir), "in its place");
        assert_eq!(fs::read_to_string(member.join("snap/db")).expect("reads"), "an etcd's");
    }
}
