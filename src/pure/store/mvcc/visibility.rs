//! Determines, for a walk through compacted records, which of them are still visible at a revision.
//!
//! Always true: a result depends only on the record and the revision, so it stays valid in later views.
//! Not here: which revision a hash or a snapshot uses.

use std::collections::VecDeque;

use etchd_stdx::types::Revision;

use super::records::RecordRef;
use super::segments::HistoryPosition;
use super::view::KvView;
use super::{KeyVersion, LOOK_AHEAD, RecordAddress};

/// What a read of a record's key finds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VisibleVersion {
    ThisRecord,
    AnotherVersion,
    Nothing,
}

/// The results for the next records. Their keys are looked up together, so that the cache misses overlap.
#[derive(Clone, Debug, Default)]
pub(super) struct VisibilityLookahead(VecDeque<(HistoryPosition, VisibleVersion)>);

impl VisibilityLookahead {
    /// Whether a read of the record's key at `revision` finds this record, another version or nothing. Records must
    /// be passed in order, with the same `revision`. The lookahead stops at the revision `last`, which no record
    /// may exceed.
    #[inline]
    pub(super) fn visibility_of(
        &mut self,
        view: &KvView,
        (addr, record): (RecordAddress, &RecordRef),
        revision: Revision,
        last: Revision,
    ) -> VisibleVersion {
        loop {
            match self.0.pop_front() {
                Some((position, visible)) if position == record.position() => return visible,
                // Cleaning has removed that record since.
                Some(_) => {}
                None => self.look_up_batch(view, (addr, record), revision, last),
            }
        }
    }

    /// Determines and queues the visibility at `revision` of `first` and of the records that follow it in memory,
    /// up to [`LOOK_AHEAD`] in all and not beyond the revision `last`.
    fn look_up_batch(
        &mut self,
        view: &KvView,
        (addr, first): (RecordAddress, &RecordRef),
        revision: Revision,
        last: Revision,
    ) {
        let (mut places, mut keys, mut count) =
            ([(first.position(), addr); LOOK_AHEAD], [&[][..]; LOOK_AHEAD], 0);
        for (position, addr, key) in first.with_successors(addr, last).take(LOOK_AHEAD) {
            (places[count], keys[count], count) = ((position, addr), key, count + 1);
        }
        let entries = view.guess_entries(&keys[..count]);
        for (((position, addr), key), guess) in places.into_iter().zip(&keys[..count]).zip(entries) {
            let version = match guess.filter(|entry| entry.key() == *key) {
                Some(entry) => entry.at(revision).filter(KeyVersion::is_live),
                None => view.get(key, revision),
            };
            let visible = match version {
                Some(version) if is_version_of_record(&version, position, addr, |at| view.record(at)) => {
                    VisibleVersion::ThisRecord
                }
                Some(_) => VisibleVersion::AnotherVersion,
                None => VisibleVersion::Nothing,
            };
            self.0.push_back((position, visible));
        }
    }
}

/// True if `version` refers to the record at `position` and `addr`, or to a copy of it that cleaning has made. If a
/// transaction changed the key twice, only the later record matches.
pub(super) fn is_version_of_record(
    version: &KeyVersion,
    position: HistoryPosition,
    addr: RecordAddress,
    record_at: impl FnOnce(RecordAddress) -> RecordRef,
) -> bool {
    version.main == position.main && (version.addr == addr || record_at(version.addr).sub() == position.sub)
}
