//! The records that etcd would have on disk at one moment, in revision order.
//!
//! Owns: a position in the revision log.
//! Always true: the records are those of the revision and the compact revision at the start, however far both
//! have moved since, and a second walk from the same start returns the same records.
//! Not here: the file format, and that the compact revision stays pinned in the meantime.

use etchd_stdx::types::Revision;
use etchd_stdx::work::{SliceStep, WorkBudget};

use super::cursor::LogCursor;
use super::records::RecordRef;
use super::view::KvView;
use super::visibility::{VisibilityLookahead, VisibleVersion};

/// A walk over the records of a snapshot. Its compact revision has to stay pinned while it runs.
#[derive(Clone, Debug)]
pub struct SnapshotWalk {
    revision: Revision,
    compact_revision: Revision,
    cursor: LogCursor,
    visibility: VisibilityLookahead,
}

impl SnapshotWalk {
    /// Begins a walk over what `view` shows.
    pub fn new(view: &KvView) -> SnapshotWalk {
        SnapshotWalk {
            revision: view.revision(),
            compact_revision: view.compact_revision(),
            cursor: LogCursor::default(),
            visibility: VisibilityLookahead::default(),
        }
    }

    /// The revision of the snapshot.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The compact revision of the snapshot, -1 if the store was never compacted.
    pub fn compact_revision(&self) -> Revision {
        self.compact_revision
    }

    /// The next record, or `Done(None)` after the last one. `More` if `work` runs out or a record must be fetched
    /// from disk.
    #[inline]
    pub fn next(&mut self, view: &KvView, work: &mut WorkBudget) -> SliceStep<Option<RecordRef>> {
        let mut slot = None;
        self.advance(&mut slot, view, work).map(|has_next| slot.filter(|_| has_next))
    }

    /// Passes the next records to `visit` until the walk ends or `work` is spent. This is faster than calling
    /// `next` for each.
    pub fn visit(
        &mut self,
        view: &KvView,
        work: &mut WorkBudget,
        mut visit: impl FnMut(&RecordRef),
    ) -> SliceStep<()> {
        let mut slot = None;
        loop {
            match self.advance(&mut slot, view, work) {
                SliceStep::Done(true) => slot.iter().for_each(&mut visit),
                end => return end.map(drop),
            }
        }
    }

    /// Leaves the next record in `slot`. Returns false after the last one.
    #[inline]
    fn advance(
        &mut self,
        slot: &mut Option<RecordRef>,
        view: &KvView,
        work: &mut WorkBudget,
    ) -> SliceStep<bool> {
        assert!(self.revision <= view.revision(), "a walk goes on with newer views only");
        let compacted = self.compact_revision;
        while !work.is_spent() {
            work.charge(1);
            let SliceStep::Done(next) = self.cursor.next_into(slot, view.log(), self.revision, work) else {
                break;
            };
            let Some((addr, record)) = next else { return SliceStep::Done(false) };
            // etcd's compaction keeps the records that are visible at the compact revision. It also keeps a
            // tombstone of exactly that revision, because a watcher that starts there receives its event.
            let is_kept = record.main() > compacted
                || match self.visibility.visibility_of(view, (addr, record), compacted, compacted) {
                    VisibleVersion::ThisRecord => true,
                    VisibleVersion::AnotherVersion => false,
                    VisibleVersion::Nothing => record.main() == compacted && record.is_tombstone(),
                };
            if is_kept {
                return SliceStep::Done(true);
            }
        }
        SliceStep::More
    }
}
