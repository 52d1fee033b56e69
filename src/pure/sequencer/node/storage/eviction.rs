//! Moves old segments from memory to their files, and holds writes back while the checkpoints can't keep up with that.
//!
//! Always true: only the file of a durable checkpoint is mapped. Nothing moves back.

use std::collections::VecDeque;
use std::sync::Arc;

use super::checkpoints::Checkpoints;
use crate::node::core::Core;
use crate::node::memory_use::{MemoryUse, StoreUse};
use crate::node::messages::{Proposal, Refusal, Ticket};
use crate::node::reports::Report;
use etchd_stdx::append::AppendBuf;
use etchd_stdx::time::Monotonic;
use etchd_store::files::{FileJob, FileName, JobToken};

/// The move of segments to their files.
#[derive(Default)]
pub(super) struct Eviction {
    /// The segment that is being mapped, with the number of its file.
    moving: Option<(u64, Arc<AppendBuf>)>,
    /// True if no more records may be made in memory before a checkpoint has written those that are there.
    pub(super) is_crowded: bool,
    /// True if new data has to wait: while the memory is crowded, and while half as many records have no file yet. Each file of a
    /// checkpoint ends the second case, so writes wait for one segment at a time. A whole checkpoint can take longer than their timeout.
    pub(super) holds_writes: bool,
    /// Requests that wait for that, since the given time. Each uses one of a shard's credits, which limits their number.
    waiting: VecDeque<(Monotonic, Ticket, Proposal)>,
    has_reported: bool,
}

impl Eviction {
    /// Takes a measurement, and maps the oldest segment if too many are in memory.
    pub(super) fn measured(
        &mut self,
        core: &mut Core,
        checkpoints: &Checkpoints,
        memory: MemoryUse,
        store: StoreUse,
    ) {
        core.counters.memory_budget = memory.budget;
        core.counters.bytes_in_files = store.records - store.in_memory;
        let unwritten_max = memory.records_unwritten_max(store);
        self.is_crowded = false;
        if store.in_memory > memory.records_kept_max(store) {
            let is_early = |file| core.bugs().maps_early && file + 1 < core.applier.store().next_file();
            let is_durable = |file| checkpoints.files().contains(&FileName::Records(file)) || is_early(file);
            let in_memory = core.applier.store().segments().filter(|(_, image)| !image.is_in_file());
            let (durable, unwritten): (Vec<_>, Vec<_>) = in_memory.partition(|(file, _)| is_durable(*file));
            let unwritten: u64 = unwritten.iter().map(|(_, image)| image.len() as u64).sum();
            self.is_crowded = unwritten > unwritten_max;
            if let Some((file, image)) = durable.first().filter(|_| self.moving.is_none()) {
                let job = FileJob::Map { name: FileName::Records(*file), image: Arc::clone(image) };
                self.moving = Some((*file, Arc::clone(image)));
                core.start_job(JobToken::Map, job);
            }
        }
        let may_be_ahead = memory.budget.is_some() && store.in_memory > unwritten_max / 2;
        self.holds_writes =
            self.is_crowded || may_be_ahead && checkpoints.unwritten_bytes(core) > unwritten_max / 2;
        if !self.has_reported && store.in_memory < store.records {
            self.has_reported = true;
            core.report(Report::ReadsFromDisk {
                bytes: store.records,
                budget: memory.budget.unwrap_or(memory.limit),
            });
        }
    }

    /// Handles the end of the job. Returns the number of the file if it could not be mapped.
    pub(super) fn job_done(&mut self) -> Option<u64> {
        self.moving.take().filter(|(_, image)| !image.is_in_file()).map(|(file, _)| file)
    }

    /// True if memory has no copy of the records in this file, or is about to give it up.
    pub(super) fn depends_on(&self, core: &Core, file: u64) -> bool {
        let is_moving = self.moving.as_ref().is_some_and(|(moving, _)| *moving == file);
        core.applier.store().segments().any(|(of, image)| of == file && (is_moving || image.is_in_file()))
    }

    /// Lets a request wait until the checkpoints have caught up.
    pub(super) fn hold(&mut self, ticket: Ticket, proposal: Proposal, now: Monotonic) {
        self.waiting.push_back((now, ticket, proposal));
    }

    /// Takes the requests that have to be decided again, or refuses those that have waited too long. `is_hopeless` is true if no
    /// checkpoint can make room.
    #[inline]
    pub(super) fn release(&mut self, core: &mut Core, is_hopeless: bool) -> Option<(Ticket, Proposal)> {
        while let Some((since, ..)) = self.waiting.front() {
            let is_late = core.now.since(*since) >= core.request_timeout();
            if self.holds_writes && !is_hopeless && !is_late {
                break;
            }
            let (_, ticket, proposal) = self.waiting.pop_front()?;
            if !is_late {
                return Some((ticket, proposal));
            }
            core.refuse(ticket, Refusal::NotProposed);
        }
        None
    }
}
