//! Small text files about a member.

use std::io;
use std::path::{Path, PathBuf};

use super::durable::write_file;
use super::names::OWN;
use super::paths::{read_text_if_exists, remove_durably};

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
    /// The WAL directory of the last start. Before the first checkpoint, nothing else reveals a missing WAL.
    WalPath,
    /// The separate WAL directory to which an import wrote.
    ImportedWalPath,
    /// The member list is known to have the correct voters.
    CheckedMembers,
    /// The data comes from a restore, a recovery or a forced start, and has had a single voter since.
    Restored,
    /// The WAL's end mark has been durable, so its absence may hide a lost segment.
    ExpectsEndMark,
    /// The fingerprints of the simple tokens, from a clean stop until the next start.
    Tokens,
}

impl NoteKind {
    /// The notes beside etchd's directory. They do not move with the data, so a rollback or takeover removes them.
    pub(crate) const BESIDE_DATA: [NoteKind; 5] =
        [NoteKind::Verdict, NoteKind::ForcedStart, NoteKind::Quota, NoteKind::Expiry, NoteKind::Repairs];

    /// The file of this note. `home` is the parent of etchd's directory.
    pub(crate) fn file(self, home: &Path) -> NoteFile {
        NoteFile(match self {
            NoteKind::Verdict => home.join("shadow.json"),
            NoteKind::ForcedStart => home.join("forced-new-cluster"),
            NoteKind::Quota => home.join("quota"),
            NoteKind::Expiry => home.join("imported-expiry"),
            NoteKind::Repairs => home.join("recent-repairs"),
            NoteKind::WalPath => home.join(OWN).join("log-path"),
            NoteKind::ImportedWalPath => home.join(OWN).join("imported-log-path"),
            NoteKind::CheckedMembers => home.join(OWN).join("members-checked"),
            NoteKind::Restored => home.join(OWN).join("restored"),
            NoteKind::ExpectsEndMark => home.join(OWN).join("expects-end"),
            NoteKind::Tokens => home.join(OWN).join("tokens"),
        })
    }
}

/// The file of a note. Clones refer to the same one.
#[derive(Clone, Debug)]
pub struct NoteFile(PathBuf);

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
        remove_durably(&self.0)
    }
}
