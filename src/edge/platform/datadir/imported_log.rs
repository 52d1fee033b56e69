//! Moves an imported WAL from the data directory to the `--wal-dir` of the first start.
//!
//! The source is removed only when all copies are durable, so the next start resumes an interrupted move.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::disk::{LogFiles, is_inside, move_directory, sync_directory, sync_parent};

/// True if `source` has a WAL, and `target` is a different directory whose segments, if any, are copies of it.
pub(super) fn needs_move(source: &LogFiles, target: &LogFiles) -> bool {
    let is_copy = |number| -> io::Result<bool> {
        let [original, copy] = [source, target].map(|log| log.segment_path(number));
        Ok(identity(&original)? != identity(&copy)? && fs::read(&original)? == fs::read(&copy)?)
    };
    let has_only_copies =
        |segments: Vec<(u64, u64)>| segments.iter().all(|(number, _)| is_copy(*number).unwrap_or(false));
    has_segments(source)
        && !is_inside(target.path(), source.path())
        && target.segments().is_ok_and(has_only_copies)
}

/// True if these are different directories, and each has a WAL.
pub(super) fn are_distinct_wals(source: &LogFiles, target: &LogFiles) -> bool {
    has_segments(source)
        && has_segments(target)
        && identity(source.path()).ok() != identity(target.path()).ok()
}

fn has_segments(log: &LogFiles) -> bool {
    log.segments().is_ok_and(|segments| !segments.is_empty())
}

/// The device and inode, which are the same through every link and mount.
fn identity(path: &Path) -> io::Result<(u64, u64)> {
    fs::metadata(path).map(|file| (file.dev(), file.ino()))
}

/// Moves all segments. The two directories may be on different file systems.
pub(super) fn move_segments(source: &LogFiles, target: &LogFiles) -> io::Result<()> {
    let unfinished = target.path().join("moving");
    for (number, _) in source.segments().map_err(io::Error::other)? {
        fs::copy(source.segment_path(number), &unfinished)?;
        File::open(&unfinished)?.sync_all()?;
        fs::rename(&unfinished, target.segment_path(number))?;
    }
    sync_directory(target.path())?;
    let moved = source.path().with_extension("moved");
    move_directory(source.path(), &moved)?;
    sync_parent(&moved)?;
    fs::remove_dir_all(moved)
}
