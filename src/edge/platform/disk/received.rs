//! The directory for a snapshot received from another member.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use super::discarded::TrashDir;
use super::durable::{sync_directory, sync_parent, write_file};
use super::evidence::CorruptionEvidence;
use super::names::{CHECKPOINTS, OWN, RECEIVED, RECEIVED_MARK as MARK, REPLACED, UNFINISHED_IMPORT};
use super::paths::{entries, is_stored_separately, is_there, read_text_if_exists};
use crate::os::system;
use etchd_stdx::limits::import::FREE_SPACE_BYTES;
use etchd_store::files::FileName;

/// The file name of the received database.
pub(super) const DATABASE: &str = "db";

/// The directory of a received snapshot. Clones are cheap and refer to the same files.
#[derive(Clone, Debug)]
pub struct ReceivedFiles {
    directory: PathBuf,
}

/// The revision files in the checkpoint directory below `own`.
fn revision_files_in(own: &Path) -> Vec<PathBuf> {
    entries(&own.join(CHECKPOINTS), |name| matches!(FileName::parse(name), Some(FileName::Records(_))))
}

impl ReceivedFiles {
    /// The directory beside etchd's own in `home`. It need not exist.
    pub(super) fn new(home: &Path) -> ReceivedFiles {
        ReceivedFiles { directory: home.join(RECEIVED) }
    }

    /// Returns the path of the directory.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns the path of the database.
    pub fn database(&self) -> PathBuf {
        self.directory.join(DATABASE)
    }

    /// Removes the database durably, once it is converted.
    pub fn discard_database(&self) -> io::Result<()> {
        self.trash().add(&self.database())?;
        sync_directory(&self.directory)
    }

    /// Replaces the member's checkpoints with the checkpoint converted from the snapshot. The `manifest` file is the
    /// last to leave the snapshot's directory, so finding it there means that the replacement is incomplete.
    pub fn replace_checkpoints(&self, manifest: FileName) -> io::Result<()> {
        let [converted, own] = [&self.directory, self.home()].map(|home| home.join(OWN).join(CHECKPOINTS));
        if !is_stored_separately(&own, self.home()) {
            self.trash().add(&own)?;
            fs::rename(&converted, &own)?;
            return sync_parent(&own).and_then(|()| sync_parent(&converted));
        }
        // A rename cannot cross file systems, so copy the files.
        let is_checkpoint = |name: &str| FileName::parse(name).is_some();
        entries(&own, is_checkpoint).iter().try_for_each(fs::remove_file)?;
        for source in entries(&converted, is_checkpoint) {
            let target = own.join(source.file_name().expect("it is an entry"));
            fs::copy(source, &target)?;
            File::open(target)?.sync_all()?;
        }
        sync_directory(&own)?;
        fs::remove_file(converted.join(manifest.to_string()))?;
        sync_directory(&converted)
    }

    /// Recovers from a snapshot install by a release up to 0.6 that was killed while it swapped the `etchd`
    /// directory. If the new directory is in place, this removes the snapshot's marker. Otherwise it moves the old
    /// directory back.
    pub fn recover_interrupted_swap(&self) -> io::Result<()> {
        let own = self.directory.with_file_name(OWN);
        let former = self.directory.with_file_name(UNFINISHED_IMPORT).join(REPLACED);
        match (is_there(&former), own.exists()) {
            (true, true) => self.unmark(),
            (true, false) => fs::rename(&former, &own).and_then(|()| sync_parent(&own)),
            (false, _) => Ok(()),
        }
    }

    /// Moves the snapshot's directory to the trash, and empties the trash in the background, including the data
    /// that the snapshot replaced.
    pub fn clear(&self) -> io::Result<()> {
        let discarded = self.trash();
        discarded.add(&self.directory)?;
        discarded.empty_in_background();
        Ok(())
    }

    /// The parent directory, which also contains `etchd`. It is normally `member`.
    fn home(&self) -> &Path {
        self.directory.parent().expect("the folder is in a directory")
    }

    fn trash(&self) -> TrashDir {
        TrashDir::new(self.home())
    }

    pub(super) fn create(&self) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(&self.directory)
    }

    /// Fails unless `bytes` bytes are free. The error states the needed and the free space.
    pub(super) fn require_space(&self, bytes: u64) -> io::Result<()> {
        let available = self.available_bytes()?;
        if available >= bytes {
            return Ok(());
        }
        let (directory, needed, available) =
            (self.directory.display(), bytes.div_ceil(1 << 20), available >> 20);
        let text =
            format!("No space left on device: {directory} needs {needed} MiB, but {available} MiB is free");
        Err(io::Error::new(io::ErrorKind::StorageFull, text))
    }

    fn available_bytes(&self) -> io::Result<u64> {
        system::available_bytes(File::open(&self.directory)?.as_fd())
    }

    /// How many bytes of free disk space are lacking to convert the rest of the database; 0 if there is enough.
    ///
    /// # Errors
    /// The database is missing, or free space can't be measured.
    pub fn missing_bytes(&self) -> io::Result<u64> {
        let converted = self.bytes_freed_by_deleting(&revision_files_in(&self.directory.join(OWN)));
        let needed = fs::metadata(self.database())?.len().saturating_sub(converted) + FREE_SPACE_BYTES;
        Ok(needed.saturating_sub(self.available_bytes()?))
    }

    /// The disk space that deleting the member's old revision files would free, including the intact ones that a
    /// repair has moved to `evidence`.
    pub fn reclaimable_bytes(&self, evidence: &CorruptionEvidence) -> u64 {
        self.bytes_freed_by_deleting(
            &[revision_files_in(&self.directory.with_file_name(OWN)), evidence.intact_records()].concat(),
        )
    }

    /// The bytes that deleting `files` would free on the snapshot's file system. Files on another file system or with
    /// further hard links do not count.
    pub(super) fn bytes_freed_by_deleting(&self, files: &[PathBuf]) -> u64 {
        let device = fs::metadata(&self.directory).map(|directory| directory.dev()).ok();
        let files = files.iter().filter_map(|path| fs::symlink_metadata(path).ok());
        files.filter(|file| Some(file.dev()) == device && file.nlink() == 1).map(|file| file.len()).sum()
    }

    /// Atomically and durably writes the marker file, which declares the snapshot complete and valid.
    pub fn set_mark(&self, text: &str) -> io::Result<()> {
        write_file(&self.directory.join(MARK), text)
    }

    /// The text of the marker file, or `None` if the snapshot is not marked as complete.
    pub fn mark(&self) -> io::Result<Option<String>> {
        read_text_if_exists(&self.directory.join(MARK))
    }

    /// Durably removes the file that marks the snapshot as complete, so that its database is ignored from then on.
    pub fn unmark(&self) -> io::Result<()> {
        fs::remove_file(self.directory.join(MARK))?;
        sync_directory(&self.directory)
    }

    /// Removes the directory, if it exists.
    pub(super) fn remove(&self) -> io::Result<()> {
        if self.directory.exists() { fs::remove_dir_all(&self.directory) } else { Ok(()) }
    }
}
