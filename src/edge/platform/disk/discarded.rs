//! A trash directory for obsolete directories. Removing a large one takes seconds, so it happens in the background
//! while the server serves clients.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::thread;

use super::names::DISCARDED;
use super::paths::remove_if_there;

/// The trash directory.
pub(super) struct TrashDir {
    directory: PathBuf,
}

impl TrashDir {
    /// The trash directory in `home`, the parent of etchd's directories. It need not exist.
    pub(super) fn new(home: &Path) -> TrashDir {
        TrashDir { directory: home.join(DISCARDED) }
    }

    /// Moves a directory or file into the trash if it exists, or deletes it at once if the move fails.
    pub(super) fn add(&self, directory: &Path) -> io::Result<()> {
        if !directory.exists() {
            return Ok(());
        }
        // A full disk may have no space for another directory.
        self.move_in(directory).or_else(|_| remove_if_there(directory))
    }

    /// Moves `directory` into the trash, named by the first unused number. Creates the trash directory if needed.
    fn move_in(&self, directory: &Path) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        let is_free = |place: &PathBuf| !place.exists();
        let mut places = (0_u64..).map(|number| self.directory.join(number.to_string()));
        fs::rename(directory, places.find(is_free).expect("numbers do not end"))
    }

    /// Empties the trash on a background thread. If the process exits first, the next start removes the rest.
    pub(super) fn empty_in_background(&self) {
        let directory = self.directory.clone();
        if directory.exists() {
            thread::spawn(move || {
                if let Err(error) = remove_content(&directory) {
                    tracing::warn!(folder = %directory.display(), %error, "failed to remove obsolete files");
                }
                // This fails if more directories were added meanwhile. Another call removes those.
                drop(fs::remove_dir(&directory));
            });
        }
    }
}

/// Removes everything in the directory. Another thread may be removing the same files.
fn remove_content(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        match remove_if_there(&entry?.path()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::ScratchDir;

    #[test]
    fn dirs_leave_their_place_at_once_and_go() {
        let scratch = ScratchDir::new("discarded");
        let directory = scratch.0.join("folder");
        for _ in 0..2 {
            fs::create_dir_all(directory.join("inner")).expect("makes it");
            TrashDir::new(&scratch.0).add(&directory).expect("moves it");
            assert!(!directory.exists());
        }
        let discarded = TrashDir::new(&scratch.0);
        discarded.add(&directory).expect("there is nothing to do");
        let all = discarded.directory.clone();
        assert_eq!(fs::read_dir(&all).expect("is there").count(), 2);
        discarded.empty_in_background();
        while all.exists() {
            thread::yield_now();
        }
    }
}
