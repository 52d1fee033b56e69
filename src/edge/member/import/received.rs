//! Installs the snapshot of another member. A member that lacks too much of the log receives the whole state,
//! and starts again with that.
//!
//! The folder `member`, or a data directory with the former layout, goes through these stages:
//!
//! ```text
//! etchd/, received-snapshot/                        the snapshot is arriving, or never arrived completely
//! etchd/, received-snapshot/ready                   it is complete and valid
//! etchd/, ..., unfinished-import/etchd/             it is being converted, unless `convert.rs` has done that
//! ..., unfinished-import/former/, etchd/            the new state is in the place of the old one
//! received-snapshot/ without ready, ..., etchd/     the new state is the member's own
//! to-be-removed/, etchd/                            the rest is removed while the member serves clients
//! ```

use std::fs;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use super::source::{self, Opened};
use super::target::{Origin, Target};
use super::{Failure, RESEND_ADVICE, disk_failed, failed, refused, steps};
use crate::config::Config;
use crate::recovery::Loaded;
use crate::start::StartError;
use etchd_platform::disk::{DataDirectory, Discarded, ReceivedFiles, home, sync_directory};
use etchd_platform::os::{memory, system};
use etchd_sequencer::etcd::import::Import;
use etchd_sequencer::etcd::received::{InstallMark, Replace, install_received};
use etchd_sequencer::etcd::source::Source;
use etchd_stdx::limits::import::WORKING_BYTES;

/// How often and at what interval free space is polled after the old records were deleted.
const FREE_POLLS: u32 = 600;
const FREE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Imports the state that another member has sent, if there is one.
///
/// # Errors
/// The obstacle, and what to do about it.
pub(super) fn take_received(config: &Config) -> Result<(), StartError> {
    let files = Files::new(&config.storage.layout.data_dir, config.storage.layout.wal_dir.clone());
    Ok(install_received(&files)?)
}

/// Returns why a start would refuse the state that another member has sent.
pub(super) fn refusal(data_dir: &Path) -> Option<Failure> {
    let files = Files::new(data_dir, None);
    let mark = files.mark().transpose()?;
    if files.target.has_replaced() || files.received.is_converted() {
        return None;
    }
    mark.and_then(|mark| files.import(mark, |_, _| Ok(()))).err()
}

/// True if the next start takes a state that another member has sent.
pub fn has_received(config: &Config) -> bool {
    let files = Files::new(&config.storage.layout.data_dir, config.storage.layout.wal_dir.clone());
    // An unreadable mark stops the start itself, which says why.
    matches!(files.mark(), Ok(Some(_)))
}

/// Does most of the import before the restart, while this member still serves its former state. This only
/// saves time: if something goes wrong here, the start meets the same problem and reports it.
pub fn prepare_received(config: &Config) -> Option<Loaded> {
    // The former state may fill the memory, and only the restart frees it.
    let memory = memory::measure();
    if memory.used.saturating_add(WORKING_BYTES) > memory.hard_limit {
        return None;
    }
    Files::new(&config.storage.layout.data_dir, config.storage.layout.wal_dir.clone())
        .prepare()
        .unwrap_or_else(|Failure { what, .. }| {
            tracing::debug!(error = what, "failed to prepare the snapshot received from a peer");
            None
        })
}

/// The folders in the data directory that a start has to consider.
pub(super) struct Files {
    pub(super) received: ReceivedFiles,
    old: DataDirectory,
    target: Target,
    discarded: Discarded,
}

impl Files {
    pub(super) fn new(data_dir: &Path, wal_dir: Option<PathBuf>) -> Files {
        let home = home(data_dir);
        Files {
            received: ReceivedFiles::new(data_dir),
            old: DataDirectory::unlocked(data_dir, None),
            target: Target::replacing(&home, wal_dir),
            discarded: Discarded::new(&home),
        }
    }

    /// Imports the state beside the member's own one, as far as the latter can stay unchanged.
    pub(super) fn prepare(&self) -> Result<Option<Loaded>, Failure> {
        let Some(mark) = self.mark()?.filter(|_| !self.received.is_converted()) else { return Ok(None) };
        self.import(mark, |import, origin| self.target.begin(import, origin))
    }

    /// Imports the database that was received.
    fn import<T>(
        &self,
        mark: InstallMark,
        import_to: impl FnOnce(Import<'_>, Origin<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let path = self.received.database();
        let Opened::Database(opened) = source::open(&path, None)? else { unreachable!("it is a file") };
        let source = Source::of_database(&opened)
            .map_err(|error| Failure::new(format!("{}: {error}", path.display()), RESEND_ADVICE))?;
        let has_checked_members = mark.message.is_some();
        let import = mark.import(source, system::PAGES).map_err(refused(&path))?;
        let state = source::state(&path, import.transaction_id())?;
        import_to(
            import,
            Origin { path: &path, state: &state, bytes: opened.len() as u64, has_checked_members },
        )
    }
}

impl Replace for Files {
    type Error = Failure;

    fn mark(&self) -> Result<Option<InstallMark>, Failure> {
        let folder = self.received.folder();
        let cannot_read = |error| {
            // Usually the folder does not exist, and the data directory belongs to another user.
            let parent = folder.ancestors().skip(1).find(|parent| parent.exists());
            let parent = parent.filter(|parent| fs::read_dir(parent).is_err());
            failed("read", parent.unwrap_or(folder))(error)
        };
        let Some(text) = self.received.mark().map_err(cannot_read)? else { return Ok(None) };
        let unreadable =
            || Failure::new(format!("{}: cannot parse the marker file", folder.display()), RESEND_ADVICE);
        InstallMark::parse(&text).ok_or_else(unreadable).map(Some)
    }

    fn is_replaced(&self) -> Result<bool, Failure> {
        Ok(self.target.has_replaced())
    }

    fn sync_mark(&self) -> Result<(), Failure> {
        sync_directory(self.received.folder()).map_err(failed("sync", self.received.folder()))
    }

    fn make_room(&self, mark: &InstallMark) -> Result<(), Failure> {
        let folder = self.received.folder();
        let missing = || self.received.missing_bytes().map_err(failed("measure", folder));
        // If even that would not be enough, the old state is kept, and the import reports the lack of space.
        if self.received.is_converted() || !(1..=self.received.reclaimable_bytes()).contains(&missing()?) {
            return Ok(());
        }
        // A corrupt snapshot must not cost the old state.
        self.import(mark.clone(), |mut import, origin| {
            while import.next_segment().map_err(refused(origin.path))?.is_some() {}
            Ok(())
        })?;
        tracing::warn!(
            "deleting this member's outdated data to make room for the snapshot received from a peer"
        );
        steps::remove_records(&self.old).map_err(disk_failed)?;
        // The files may still be mapped for a moment, and some file systems free blocks in the background.
        let old = self.old.files().path();
        for _ in 0..FREE_POLLS {
            sync_directory(old).map_err(failed("sync", old))?;
            if missing()? == 0 {
                break;
            }
            sleep(FREE_POLL_INTERVAL);
        }
        Ok(())
    }

    fn replace(&self, mark: InstallMark) -> Result<(), Failure> {
        let report = if self.received.is_converted() {
            self.target.adopt(self.received.folder(), &mark)?
        } else {
            self.import(mark, |import, origin| self.target.fill(import, origin))?
        };
        tracing::info!("installed a snapshot from a peer: {report}");
        Ok(())
    }

    fn unmark(&self) -> Result<(), Failure> {
        self.received.unmark().map_err(failed("remove the marker file in", self.received.folder()))
    }

    fn clear(&self) -> Result<(), Failure> {
        let discard = |folder: &Path| self.discarded.add(folder).map_err(failed("remove", folder));
        // An import that was never marked belongs to another source.
        if self.target.has_replaced() {
            discard(self.target.unfinished())?;
        }
        discard(self.received.folder())?;
        self.discarded.remove();
        Ok(())
    }
}
