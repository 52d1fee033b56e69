//! Members with less memory than data: their budget, their mapped files, and checker C17.
//!
//! C17: only a durable file with the same bytes is mapped over a segment, and an event loop touches no page of it
//! that was not required first.

use std::sync::Arc;

use super::machine::SimProcess;
use super::{MILLI, World, WorldEvent};
use etchd_sequencer::node::{HeldMemory, MemoryUse};
use etchd_stdx::append::AppendBuf;
use etchd_stdx::fetch::Fetch;
use etchd_store::files::FileName;
use etchd_store::revfile::HEADER_BYTES;

impl World {
    /// The memory usage that a member measures when its data takes the bytes in `held`. If the plan has only a
    /// `memory_budget`, the usage is 0 of a huge limit. `None` if the plan restricts memory in no way.
    pub(super) fn memory_use(&self, member: usize, held: Option<HeldMemory>) -> Option<MemoryUse> {
        self.memory_use_under_limit(member, held)
            .or_else(|| Some(MemoryUse::within(1 << 50, 0, Some(self.plan.memory_budget?))))
    }

    /// Checker C17: a file that a member is about to map has the same records as `image`, the segment in memory.
    pub(super) fn check_map(&mut self, member: usize, name: FileName, image: &AppendBuf) {
        let (disk, name) = (&self.machines[member].disk, name.to_string());
        let is_same =
            disk.read(&name).is_ok_and(|file| file.get(HEADER_BYTES..) == image.bytes().get(HEADER_BYTES..));
        if !is_same && !self.machines[member].integrity.was_corrupted {
            self.violation(
                "C17",
                format!("member {member} maps {name}, which lacks the records of its segment"),
            );
        }
    }

    /// Simulates memory-mapping the file `name` in place of `image`, its copy in memory. Does nothing if the file was
    /// removed meanwhile.
    pub(super) fn map_file(&mut self, member: usize, name: FileName, image: &AppendBuf) {
        let machine = &self.machines[member];
        if machine.disk.read(&name.to_string()).is_ok() {
            self.counts.mapped += 1;
            match machine.is_reading || machine.fetches > 0 {
                true => machine.page_cache.map_in_use(image),
                false => machine.page_cache.map(image),
            }
        }
    }

    /// Starts reading pages of a mapped file into the page cache, which completes after a random delay.
    pub(super) fn begin_fetch(&mut self, process: SimProcess, core: usize, fetch: Fetch) {
        self.machines[process.member].fetches += 1;
        let most = self.plan.fetch_delay;
        let delay = self.delay(MILLI / 20, most);
        self.after(delay, WorldEvent::Fetch { process, core, fetch });
    }

    /// Loads the requested pages into the simulated page cache, and wakes the core. Sometimes the kernel evicts them at
    /// once.
    pub(super) fn end_fetch(&mut self, process: SimProcess, core: usize, fetch: Fetch) {
        let machine = &mut self.machines[process.member];
        machine.fetches -= 1;
        let cache = Arc::clone(&machine.page_cache);
        self.counts.fetches += 1;
        fetch.carry_out();
        if self.prng.chance(1, 2) {
            cache.evict();
        }
        self.after(0, WorldEvent::Wake { process, core });
    }

    /// Checks that the member's last event loop iteration caused no page fault. Sometimes evicts the page cache
    /// afterwards.
    pub(super) fn check_page_faults(&mut self, member: usize) {
        let cache = Arc::clone(&self.machines[member].page_cache);
        if cache.take_faults() > 0 {
            self.violation("C17", format!("a core of member {member} has waited for the disk"));
        }
        if self.plan.memory_budget.is_some() && self.prng.chance(1, 16) {
            cache.evict();
        }
    }
}
