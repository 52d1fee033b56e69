//! Small text files about a member. They are stored beside etchd's own directory, which a snapshot from the leader
//! replaces.

use std::io;
use std::path::{Path, PathBuf};

use super::directory::{read_text_if_exists, sync_parent, write_file};
use super::layout::home;
use super::paths::{is_there, remove_if_there};

/// The kinds of note. `schema/disk/directory.md` has the formats.
#[derive(Clone, Copy, Debug)]
pub enum NoteKind {
    /// The verdict of a shadow.
    Verdict,
    /// The last start had `--force-new-cluster`.
    ForcedStart,
    /// The quota from the flags, and the higher one from `etchd set`.
    Quota,
    /// When old copies of the data are deleted.
    Expiry,
    /// When the member was last repaired from its peers.
    Repairs,
}

impl NoteKind {
    /// The notes that are valid only until the next rollback or takeover.
    pub(super) const ALL: [NoteKind; 5] =
        [NoteKind::Verdict, NoteKind::ForcedStart, NoteKind::Quota, NoteKind::Expiry, NoteKind::Repairs];

    /// The note's file name.
    pub(super) fn name(self) -> &'static str {
        match self {
            NoteKind::Verdict => "shadow.json",
            NoteKind::ForcedStart => "forced-new-cluster",
            NoteKind::Quota => "quota",
            NoteKind::Expiry => "imported-expiry",
            NoteKind::Repairs => "recent-repairs",
        }
    }

    /// The file of this note in a data directory. It need not exist.
    pub fn file(self, data_dir: &Path) -> NoteFile {
        NoteFile(home(data_dir).join(self.name()))
    }
}

/// The file of a note. Clones refer to the same one.
#[derive(Clone, Debug)]
pub struct NoteFile(pub(super) PathBuf);

impl NoteFile {
    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns its text, or `None` if there is no such file.
    pub fn read(&self) -> io::Result<Option<String>> {
        read_text_if_exists(&self.0)
    }

    /// Replaces its text durably.
    pub fn write(&self, text: &str) -> io::Result<()> {
        write_file(&self.0, text)
    }

    /// Removes it durably, if it exists.
    pub fn remove(&self) -> io::Result<()> {
        if is_there(&self.0) { remove_if_there(&self.0).and_then(|()| sync_parent(&self.0)) } else { Ok(()) }
    }
}
