//! The records that etcd would have on disk at one moment, in revision order.
//!
//! Owns: a place in the log.
//! Always true: the records are those of the revision and the compact revision at the start, however far both
//! have moved since, and a second walk from the same start returns the same records.
//! Not here: the file format, and that the compact revision stays pinned in the meantime.

use etchd_stdx::types::Revision;
use etchd_stdx::work::{Step, Work};

use super::cursor::LogCursor;
use super::hash::is_that;
use super::records::RecordRef;
use super::view::KvView;

/// A walk over the records of a snapshot. Its compact revision has to stay pinned while it runs.
#[derive(Clone, Debug)]
pub struct SnapshotWalk {
    revision: Revision,
    compact_revision: Revision,
    cursor: LogCursor,
}

impl SnapshotWalk {
    /// Begins a walk over what `view` shows.
    pub fn new(view: &KvView) -> SnapshotWalk {
        SnapshotWalk {
            revision: view.revision(),
            compact_revision: view.compact_revision(),
            cursor: LogCursor::default(),
        }
    }

    /// The revision of the snapshot.
    #[cfg(any(test, feature = "internals"))]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The compact revision of the snapshot, -1 if the store was never compacted.
    pub fn compact_revision(&self) -> Revision {
        self.compact_revision
    }

    /// The next record, or `None` after the last one.
    pub fn next(&mut self, view: &KvView, work: &mut Work) -> Step<Option<RecordRef>> {
        assert!(self.revision <= view.revision(), "a walk goes on with newer views only");
        while !work.is_spent() {
            work.charge(1);
            let Step::Done(record) = view.next_until(&mut self.cursor, self.revision, work) else { break };
            if record.as_ref().is_none_or(|record| self.is_kept(view, record)) {
                return Step::Done(record);
            }
        }
        Step::More
    }

    /// etcd's compaction leaves what a read at the compact revision sees. It also leaves a tombstone of
    /// exactly that revision, because a watcher that begins there gets its event.
    fn is_kept(&self, view: &KvView, record: &RecordRef) -> bool {
        if record.main() > self.compact_revision {
            return true;
        }
        match view.get(record.key(), self.compact_revision) {
            Some(version) => is_that(&version, record, |at| view.record(at)),
            None => record.main() == self.compact_revision && record.is_tombstone(),
        }
    }
}
