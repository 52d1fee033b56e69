//! A directory whose files are reached through a descriptor.
//!
//! An operator may put a restored directory in the place of one that a member is still using. A path would then lead
//! into the restored one. The descriptor keeps leading to the one that the member has opened.

use std::fs::{File, Metadata};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{AtFlags, CWD, Mode, OFlags, mkdirat, openat, renameat, unlinkat};

/// A directory with WAL segments or checkpoint files. Clones share the descriptor.
#[derive(Clone, Debug)]
pub(super) struct HeldDirectory {
    path: PathBuf,
    /// An open directory, and the path from there. `None` until [`HeldDirectory::hold`].
    anchor: Option<(Arc<OwnedFd>, PathBuf)>,
}

impl HeldDirectory {
    /// A directory that is reached by its path, and need not exist.
    pub(super) fn at(path: PathBuf) -> HeldDirectory {
        HeldDirectory { path, anchor: None }
    }

    /// Holds this directory or, if it is inside `own`, that one: an installed snapshot replaces the inner directory.
    pub(super) fn hold(&mut self, own: &Path) -> io::Result<()> {
        let (anchor, rest) =
            self.path.strip_prefix(own).map_or((&*self.path, Path::new("")), |rest| (own, rest));
        let descriptor =
            openat(CWD, anchor, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        self.anchor = Some((Arc::new(descriptor), rest.to_owned()));
        Ok(())
    }

    /// The path at which the directory was found.
    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Durably creates the directory again if it was deleted from the one that is held.
    pub(super) fn recreate(&self) -> io::Result<()> {
        let Some((anchor, rest)) = self.anchor.as_ref().filter(|(_, rest)| !rest.as_os_str().is_empty())
        else {
            return Ok(());
        };
        match mkdirat(anchor, rest, Mode::RWXU) {
            Ok(()) => self.open("..", OFlags::RDONLY)?.sync_all(),
            Err(_) if self.metadata(".").is_ok() => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    fn locate(&self, name: &str) -> (BorrowedFd<'_>, PathBuf) {
        match &self.anchor {
            Some((anchor, rest)) => (anchor.as_fd(), rest.join(name)),
            None => (CWD, self.path.join(name)),
        }
    }

    /// Opens a file, or with `.` the directory itself. A new file is private.
    pub(super) fn open(&self, name: &str, flags: OFlags) -> io::Result<File> {
        let (anchor, path) = self.locate(name);
        let opened = rustix::io::retry_on_intr(|| {
            openat(anchor, &path, flags | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR)
        });
        Ok(opened?.into())
    }

    pub(super) fn metadata(&self, name: &str) -> io::Result<Metadata> {
        self.open(name, OFlags::PATH)?.metadata()
    }

    pub(super) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let [(anchor, from), (_, to)] = [from, to].map(|name| self.locate(name));
        Ok(renameat(anchor, from, anchor, to)?)
    }

    /// Removes a file, if it exists.
    pub(super) fn remove(&self, name: &str) -> io::Result<()> {
        let (anchor, path) = self.locate(name);
        match unlinkat(anchor, path, AtFlags::empty()) {
            Err(rustix::io::Errno::NOENT) => Ok(()),
            removed => Ok(removed?),
        }
    }

    /// Makes the names in the directory durable.
    pub(super) fn sync(&self) -> io::Result<()> {
        self.open(".", OFlags::RDONLY)?.sync_all()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::disk::ScratchDir;

    #[test]
    fn a_directory_that_took_the_place_is_left_alone() {
        let scratch = ScratchDir::new("held");
        let (own, inner) = (scratch.0.join("own"), scratch.0.join("own/inner"));
        fs::create_dir_all(&inner).expect("creates");
        let mut held = HeldDirectory::at(inner.clone());
        held.hold(&own).expect("opens");

        fs::remove_dir_all(&own).and_then(|()| fs::create_dir_all(&inner)).expect("replaces");
        fs::write(inner.join("restored"), "").expect("writes");
        assert!(held.open("new", OFlags::WRONLY | OFlags::CREATE).is_err());
        assert!(held.rename("restored", "new").is_err());
        held.remove("restored").expect("it is not there");
        assert!(inner.join("restored").is_file() && fs::read_dir(&inner).expect("lists").count() == 1);
    }
}
