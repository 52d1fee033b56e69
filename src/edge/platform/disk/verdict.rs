//! The file with the verdict of a shadow. It lies beside etchd's own folder, which a snapshot from the leader
//! replaces.

use std::io;
use std::path::{Path, PathBuf};

use super::directory::{read_note, write_note};
use super::layout::home;

/// The file. Clones refer to the same one.
#[derive(Clone, Debug)]
pub struct VerdictFile(PathBuf);

impl VerdictFile {
    /// The file in this data directory. It need not exist.
    pub fn new(data_dir: &Path) -> VerdictFile {
        VerdictFile(home(data_dir).join("shadow.json"))
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Returns its text, or `None` if there is no such file.
    pub fn read(&self) -> io::Result<Option<String>> {
        read_note(&self.0)
    }

    /// Replaces its text durably.
    pub fn write(&self, text: &str) -> io::Result<()> {
        write_note(&self.0, text)
    }
}
