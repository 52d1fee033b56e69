//! Deletes the copies of the data that takeovers leave behind, so that a purged value leaves the disk as with
//! etcd.
//!
//! Once compaction has reached their last revision, the copies are deleted at the next defragmentation, or a week
//! after this release first saw them.

use std::time::Duration;

use super::parse_two_numbers;
use crate::config::ServerConfig;
use crate::import::has_v2_keys;
use etchd_platform::datadir::{DataDirLayout, OldCopy, delete_wal_of_etcd, has_wal_of_etcd, survey};
use etchd_platform::disk::NoteFile;
use etchd_platform::os::clock::Clock;
use etchd_sequencer::boot::MirrorNote;
use etchd_stdx::types::Revision;

const KEPT_FOR: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The old copies in one data directory.
pub(super) struct CopyExpiry {
    layout: DataDirLayout,
    note: NoteFile,
    drops_v2_keys: bool,
    /// The member's revision when the copies were first seen.
    revision: Revision,
    /// The Unix time from which they may be deleted.
    due: i64,
    /// The member's compact revision.
    pub(super) compacted: Revision,
}

/// The current Unix time plus `later`, in seconds.
fn unix_seconds_after(later: Duration) -> i64 {
    i64::try_from((Clock.unix_time() + later).as_secs()).unwrap_or(i64::MAX)
}

impl CopyExpiry {
    /// Loads the old copies' expiry from the file that records it. If that file is missing, creates it: the copies then
    /// expire in a week, provided that compaction has reached `revision`. Returns `None`, and removes the file, if
    /// there are no copies.
    pub(super) fn find(config: &ServerConfig, note: NoteFile, revision: Revision) -> Option<CopyExpiry> {
        let layout = config.storage.layout.clone();
        if OldCopy::find(&layout).is_empty() {
            // A takeover removes the note, too.
            drop(note.remove());
            return None;
        }
        let recorded = note.read().ok().flatten().and_then(|text| parse_two_numbers(&text));
        let (revision, due) = recorded.unwrap_or((revision, unix_seconds_after(KEPT_FOR)));
        let expiry = CopyExpiry {
            layout,
            note,
            drops_v2_keys: config.storage.drops_v2_keys,
            revision,
            due,
            compacted: -1,
        };
        if recorded.is_none() {
            expiry.record();
        }
        Some(expiry)
    }

    /// Persists the revision and the due time in the data directory. A failure is only logged.
    fn record(&self) {
        let note = &self.note;
        if let Err(error) = note.write(&format!("{} {}\n", self.revision, self.due)) {
            tracing::warn!(%error, file = %note.path().display(), "failed to record when imported data expires");
        }
    }

    /// Called on a defragmentation: makes the copies due for deletion now, if compaction has reached their revision.
    /// This is persisted, so that the next startup finishes an interrupted deletion.
    pub(super) fn defragment(&mut self) {
        if self.compacted >= self.revision {
            self.due = 0;
            self.record();
        }
    }

    /// True if the copies may be deleted: compaction has reached their revision, and their due time has come.
    pub(super) fn is_due(&self) -> bool {
        self.compacted >= self.revision && unix_seconds_after(Duration::ZERO) >= self.due
    }

    /// Deletes all old copies. A copy that can't be deleted, or has v2 keys that must be kept, only causes a warning.
    pub(super) fn delete(self) {
        for copy in OldCopy::find(&self.layout) {
            let directory = copy.path.display();
            match self.delete_copy(&copy) {
                Ok(()) => tracing::info!(%directory, "deleted an outdated copy of the data"),
                Err(reason) => tracing::warn!(
                    %directory,
                    reason,
                    what_to_do = "delete it yourself once you no longer need it: it may have values that were purged",
                    "keeping an outdated copy of the data"
                ),
            }
        }
    }

    /// Deletes one copy. Fails if the takeover never checked it for v2 keys and it has some, unless `--v2-deprecation`
    /// allows dropping them.
    fn delete_copy(&self, copy: &OldCopy) -> Result<(), String> {
        let Some(member) = &copy.unchecked else { return copy.delete().map_err(|error| error.to_string()) };
        // Earlier releases left etcd's WAL in a separate WAL directory. It belongs to the last takeover.
        let is_last =
            copy.path.extension().is_none() && survey(&self.layout).mirror_note != MirrorNote::Mirror;
        let separate =
            self.layout.wal_dir.as_ref().filter(|_| is_last && !has_wal_of_etcd(&member.join("wal")));
        let wal = separate.cloned().unwrap_or_else(|| member.join("wal"));
        if !self.drops_v2_keys && has_v2_keys(&member.join("snap"), &wal)? {
            return Err("it has v2 keys, which etchd has not imported".to_owned());
        }
        let deleted = copy.delete().and_then(|()| separate.map_or(Ok(()), |wal| delete_wal_of_etcd(wal)));
        deleted.map_err(|error| error.to_string())
    }
}
