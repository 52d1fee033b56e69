//! Writes a stopped member's state as an etcd database.

use std::fs::File;
use std::io::{self, Write as _};

use etchd_member::recovery::OnProgress;
use etchd_sequencer::etcd::snapshot::{SnapshotGenerator, SnapshotParts};
use etchd_sequencer::node::View;
use etchd_stdx::limits::response::SNAPSHOT_BLOB_BYTES;
use etchd_stdx::work::WorkBudget;

/// A database whose size has been measured. It can be written only once.
pub(super) struct MeasuredDatabase<'a> {
    pub(super) bytes: u64,
    view: &'a View,
    parts: SnapshotParts,
}

impl MeasuredDatabase<'_> {
    /// Computes the size of the etcd database for `view`, without writing it.
    pub(super) fn measure(view: &View) -> MeasuredDatabase<'_> {
        let mut parts = SnapshotParts::new(SnapshotGenerator::new(view), SNAPSHOT_BLOB_BYTES);
        loop {
            if let Some(bytes) = parts.measure(&view.kv, &mut WorkBudget::new(u32::MAX)) {
                return MeasuredDatabase { bytes, view, parts };
            }
        }
    }

    /// Appends the database to `file`, without an fsync. `on_part` sees every byte once, in order.
    pub(super) fn write(
        &mut self,
        file: &mut File,
        mut on_part: impl FnMut(&[u8]),
        on_progress: OnProgress<'_>,
    ) -> io::Result<()> {
        loop {
            let step = self.parts.step(&self.view.kv, &mut WorkBudget::new(u32::MAX), |_, _| ());
            let Some((part, remaining)) = step else { continue };
            on_part(&part);
            file.write_all(&part)?;
            on_progress("saving the snapshot", self.bytes - remaining, self.bytes);
            if remaining == 0 {
                return Ok(());
            }
        }
    }
}
