//! Evicts old segments from memory by mapping their files.
//!
//! Always true: only files of a durable checkpoint are mapped. An evicted segment never returns to memory.

use std::sync::Arc;

use super::checkpoints::CheckpointScheduler;
use crate::node::core::SharedNodeState;
use crate::node::reports::NodeReport;
use etchd_stdx::append::AppendBuf;
use etchd_store::files::{FileJob, FileName, JobToken};

/// The state of segment eviction.
#[derive(Default)]
pub(super) struct Eviction {
    /// The segment that is being mapped, with the number of its file.
    moving: Option<(u64, Arc<AppendBuf>)>,
    has_reported: bool,
}

impl Eviction {
    /// Starts evicting the oldest in-memory segment that has a durable file, by mapping the file over its memory.
    /// Does nothing while another eviction is in flight.
    pub(super) fn evict_oldest(&mut self, core: &mut SharedNodeState, checkpoints: &CheckpointScheduler) {
        let store = core.applier.store();
        let is_early = |file| core.bugs().maps_early && file + 1 < store.next_file();
        let is_durable = |file| checkpoints.files().contains(&FileName::Records(file)) || is_early(file);
        let oldest = store.segments().find(|(file, image)| !image.is_in_file() && is_durable(*file));
        if let Some((file, image)) = oldest
            && self.moving.is_none()
        {
            let job = FileJob::Map { name: FileName::Records(file), image: Arc::clone(image) };
            self.moving = Some((file, Arc::clone(image)));
            core.start_job(JobToken::Map, job);
        }
    }

    /// Reports once to the operator that records are now read from files.
    pub(super) fn report(&mut self, core: &mut SharedNodeState, budget: u64) {
        if core.counters.bytes_in_files > 0 && !std::mem::replace(&mut self.has_reported, true) {
            core.report(NodeReport::ReadsFromDisk { bytes: core.applier.store().bytes().total, budget });
        }
    }

    /// Handles the completion of the map job. Returns the number of the file if it could not be mapped.
    pub(super) fn job_done(&mut self) -> Option<u64> {
        self.moving.take().filter(|(_, image)| !image.is_in_file()).map(|(file, _)| file)
    }

    /// True if the records in this file have no copy in memory, or that copy is being evicted.
    pub(super) fn depends_on(&self, core: &SharedNodeState, file: u64) -> bool {
        let is_moving = self.moving.as_ref().is_some_and(|(moving, _)| *moving == file);
        core.applier.store().segments().any(|(of, image)| of == file && (is_moving || image.is_in_file()))
    }
}
