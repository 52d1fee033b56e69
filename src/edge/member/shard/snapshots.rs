//! Snapshots for other members, which are read from this member's state in slices.

use etchd_sequencer::etcd::snapshot::{Parts, Snapshot};
use etchd_stdx::limits::slice::RANGE_UNITS;
use etchd_stdx::types::Revision;
use etchd_stdx::work::Work;
use etchd_store::mvcc::KvView;

/// A snapshot that is being sent to another member.
pub(super) struct Outgoing {
    /// The floor of cleaning that the snapshot needs.
    pub(super) floor: Revision,
    parts: Parts,
    /// True if there is room to send the next part.
    pub(super) is_wanted: bool,
}

impl Outgoing {
    pub(super) fn new(snapshot: Snapshot) -> Outgoing {
        Outgoing { floor: snapshot.floor(), parts: Parts::new(snapshot), is_wanted: false }
    }

    /// Works for a slice. Returns the next part when it is complete, and an empty one at the end.
    pub(super) fn step(&mut self, view: &KvView) -> Option<Vec<u8>> {
        let (part, _) = self.parts.step(view, &mut Work::new(RANGE_UNITS), |_, _| {})?;
        self.is_wanted = false;
        Some(part)
    }
}
