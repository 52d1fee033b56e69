//! Migrates a directory from the former layout, by moving its data below `member` (see `layout`).
//!
//! ```text
//! the note in member/ is rewritten               the old one tells people to empty that directory
//! etchd/imported/   => imported/                 a backup of member/ should not include it
//! etchd/            => member/etchd/             from here on the directory has the new layout
//! ```
//!
//! If `member` is on another file system, these steps replace the last one:
//!
//! ```text
//! etchd/ is copied to member/unfinished-move/, synced, read back from disk and compared
//! member/unfinished-move/ => member/etchd/
//! etchd/                  => etchd.moved/        from here on the directory has the new layout
//! ```
//!
//! Always true: the lock is held. After a kill at any step, one complete directory is authoritative, and the next
//! start resumes the move. Data is removed only if an identical copy exists.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::compare::{are_equal, names, read_part};
use super::layout::DataDirLayout;
use super::placeholder::{PlaceholderKind, write_placeholder};
use super::survey::survey;
use crate::disk::lock::{LOCK_TIMEOUT, take_lock};
use crate::disk::names::{CHECKPOINTS, DISCARDED, IMPORTED, LOCK, MEMBER, OWN, RECEIVED};
use crate::disk::paths::{
    is_stored_separately, is_there, move_directory, remove_if_there, rename_to_numbered,
};
use crate::disk::segments::{disable_copy_on_write, segment_number, wal_dir_in};
use crate::disk::{DiskError, sync_directory};
use crate::os::system;
use etchd_sequencer::boot::{DataDirState, MirrorNote, SecondCopy, classify};
use etchd_stdx::limits::files::RESUME_SPACE_BYTES;

/// A symlink that releases up to 0.6 leave behind if they are killed during the move.
const NEW_LINK: &str = "etchd.link";
/// The original, after it was copied to another file system.
const COPIED: &str = "etchd.moved";
/// A copy in `member` that may be incomplete, and is never served.
const UNFINISHED: &str = "unfinished-move";

/// The outcome of a relocation.
#[derive(Debug, PartialEq, Eq)]
pub enum RelocationOutcome {
    /// The data is below `member` now.
    Moved,
    /// The directory keeps the former layout for this reason, and can be served as it is.
    Stays(String),
}

/// The move of one data directory.
pub struct Relocation {
    data_dir: PathBuf,
    member: PathBuf,
    from: PathBuf,
    to: PathBuf,
    /// True if `member` has the WAL mirror instead of a placeholder.
    is_mirrored: bool,
    lock: File,
}

/// Called after each completed step. Tests abort the move from it.
type OnStep<'a> = &'a mut dyn FnMut(&'static str);

impl Relocation {
    /// Locks a directory with the former layout. Returns `None` if it no longer is one that is ready to move. Also removes
    /// an earlier copy from the destination, or renames outdated data there.
    ///
    /// # Errors
    /// A server is using the directory, or the disk has failed.
    pub fn begin(layout: &DataDirLayout) -> Result<Option<Relocation>, DiskError> {
        let (member, from) = (layout.data_dir.join(MEMBER), layout.data_dir.join(OWN));
        let lock = take_lock(&from.join(LOCK), LOCK_TIMEOUT)?;

        // The previous holder of the lock may have moved the data.
        let found = survey(layout);
        let (Ok(DataDirState::FormerLayout), Some(former)) = (classify(&found), found.former_layout) else {
            return Ok(None);
        };

        let (data_dir, is_mirrored) = (found.paths.data_dir, found.mirror_note == MirrorNote::Mirror);
        let relocation = Relocation { data_dir, to: member.join(OWN), member, from, is_mirrored, lock };
        relocation.clear_destination(former.second_copy)?;
        Ok(Some(relocation))
    }

    /// True if `member` is on another device, so that the move probably needs a slow copy instead of a rename.
    pub fn is_long(&self) -> bool {
        device(&self.member).is_ok_and(|member| device(&self.from).is_ok_and(|from| from != member))
    }

    /// Moves the data, or returns [`RelocationOutcome::Stays`] after a failure that left it in place.
    ///
    /// # Errors
    /// The data has left its old location, and a later step failed. The next start resumes the move.
    pub fn move_data(self) -> Result<RelocationOutcome, DiskError> {
        self.move_data_in_steps(&mut |step| tracing::debug!(step, "moving the data to member/etchd"))
    }

    /// Like [`Relocation::move_data`], but calls `on_step` after each step.
    fn move_data_in_steps(self, on_step: OnStep<'_>) -> Result<RelocationOutcome, DiskError> {
        if let Err(error) = self.prepare(on_step).and_then(|()| self.leave_old_location(on_step)) {
            // A copy must not stay, because the original is going to change.
            self.discard_copy().map_err(DiskError::on("remove", &self.to))?;
            return Ok(RelocationOutcome::Stays(error.to_string()));
        }
        on_step("the data has left its former place");
        for directory in [&self.member, &self.data_dir] {
            sync_directory(directory).map_err(DiskError::on("sync", directory))?;
        }
        if is_there(&self.data_dir.join(COPIED)) {
            // Never release the original's lock: a process waiting for it would go on to use the copy.
            std::mem::forget(self.lock);
        }
        Ok(RelocationOutcome::Moved)
    }

    /// Clears `member/etchd`: deletes an identical copy, and renames another, which is outdated because a release up to 0.3
    /// has run since. Call this before rewriting the placeholder `member/snap/db`, whose text shows that.
    fn clear_destination(&self, second_copy: SecondCopy) -> Result<(), DiskError> {
        match second_copy {
            SecondCopy::Absent => return Ok(()),
            SecondCopy::Equal => return self.discard_copy().map_err(DiskError::on("remove", &self.to)),
            SecondCopy::Different => {}
        }

        let aside =
            rename_to_numbered(&self.to).and_then(|aside| sync_directory(&self.member).map(|()| aside));
        let aside = aside.map_err(DiskError::on("move", &self.to))?;
        tracing::warn!(
            data = %self.from.display(),
            outdated = %aside.display(),
            what_to_do = "remove the outdated directory once this member is healthy",
            "an earlier release ran with data that differs from member/etchd; continuing with that release's data"
        );
        Ok(())
    }

    /// Deletes the copy in `member`, whether it is complete or not.
    fn discard_copy(&self) -> io::Result<()> {
        if !self.member.is_dir() {
            return Ok(());
        }
        let unfinished = self.member.join(UNFINISHED);
        remove_if_there(&unfinished)?;
        if is_there(&self.to) {
            // A half-removed directory would look like a second state.
            move_directory(&self.to, &unfinished)?;
            sync_directory(&self.member)?;
        }
        remove_if_there(&unfinished)
    }

    /// Rewrites the placeholder `member/snap/db`, moves `imported` out of etchd's directory, and removes leftovers.
    /// Fails without a change if the data is behind a symlink or a mount point.
    fn prepare(&self, on_step: OnStep<'_>) -> io::Result<()> {
        // An operator who put the data on a separate disk may have left `member` on a small or temporary one.
        for directory in [self.from.clone(), wal_dir_in(&self.from), self.from.join(CHECKPOINTS)] {
            if directory.is_symlink() || is_stored_separately(&directory, &self.data_dir) {
                return Err(io::Error::other(format!(
                    "{} is a symlink or a mount point",
                    directory.display()
                )));
            }
        }
        if !self.is_mirrored {
            write_placeholder(&self.data_dir, PlaceholderKind::Directory)?;
        }
        on_step("the note is rewritten");
        let (imported, kept) = (self.from.join(IMPORTED), self.data_dir.join(IMPORTED));
        // Earlier releases leave an empty directory if etcd's data stays in `member`.
        if is_there(&imported) && fs::remove_dir(&imported).is_err() {
            if is_there(&kept) {
                rename_to_numbered(&kept)?;
            }
            move_directory(&imported, &kept)?;
            sync_directory(&self.data_dir)?;
            sync_directory(&self.from)?;
            on_step("the data of etcd is outside");
        }
        remove_leftovers(&self.data_dir)
    }

    /// Renames the data to its new location or, across file systems, copies and compares it first. One rename
    /// commits the move, so after an error the data is still in the old location.
    fn leave_old_location(&self, on_step: OnStep<'_>) -> io::Result<()> {
        match fs::rename(&self.from, &self.to) {
            Err(error) if error.kind() == ErrorKind::CrossesDevices => {}
            renamed => return renamed,
        }
        self.discard_copy()?;
        let needed = bytes_below(&self.from) + RESUME_SPACE_BYTES;
        let free = system::available_bytes(File::open(&self.member)?.as_fd())?;
        if free < needed {
            return Err(io::Error::other(format!(
                "{} is on another file system, which has {} MiB free, but a copy needs {} MiB",
                self.member.display(),
                free >> 20,
                needed.div_ceil(1 << 20)
            )));
        }
        let unfinished = self.member.join(UNFINISHED);
        copy(&self.from, &unfinished, on_step)?;
        if !are_equal(&self.from, &unfinished)? {
            return Err(io::Error::other(format!(
                "the copy in {} differs from the original",
                unfinished.display()
            )));
        }
        on_step("the copy is compared");
        fs::rename(&unfinished, &self.to)?;
        sync_directory(&self.member)?;
        on_step("the copy has its name");
        fs::rename(&self.from, self.data_dir.join(COPIED))
    }
}

/// Removes what a move or an earlier release has left beside `member`. The caller holds the lock, and no received
/// snapshot is pending there.
pub(super) fn remove_leftovers(data_dir: &Path) -> io::Result<()> {
    [NEW_LINK, COPIED, RECEIVED, DISCARDED].iter().try_for_each(|name| remove_if_there(&data_dir.join(name)))
}

/// Returns the total size of the files in a directory tree. Unreadable files count as empty.
pub fn bytes_below(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_below(&entry.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    });
    bytes.sum()
}

fn device(path: &Path) -> io::Result<u64> {
    Ok(fs::metadata(path)?.dev())
}

/// Copies a file or directory durably, and drops the copy from the page cache, so that a comparison reads the
/// disk. Every byte is written, because a WAL segment that shared its blocks with the original would need new
/// space for later writes.
fn copy(from: &Path, to: &Path, on_step: OnStep<'_>) -> io::Result<()> {
    let kind = fs::symlink_metadata(from)?.file_type();
    if kind.is_dir() {
        DirBuilder::new().mode(0o700).create(to)?;
        names(from)?.iter().try_for_each(|name| copy(&from.join(name), &to.join(name), on_step))?;
        return sync_directory(to);
    }
    if !kind.is_file() {
        return Err(io::Error::other(format!("{} is not a regular file", from.display())));
    }
    let (source, mut part) = (File::open(from)?, Vec::new());
    let mut target = OpenOptions::new().write(true).create_new(true).mode(0o600).open(to)?;
    if from.file_name().and_then(|name| segment_number(name.to_str()?)).is_some() {
        disable_copy_on_write(&target)?;
    }
    while read_part(&source, &mut part)? {
        target.write_all(&part)?;
        target.sync_data()?;
        on_step("a part of a file is copied");
    }
    target.sync_all()?;
    system::evict_from_page_cache(target.as_fd())
}

#[cfg(test)]
mod tests;
