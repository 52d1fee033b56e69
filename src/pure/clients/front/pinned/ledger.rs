//! Tracks which memory and files each response pins, and picks the responses to abort when over budget.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::front::memory::MemoryBudgets;
use etchd_protocol::session::StreamId;
use etchd_sequencer::node::{InstallPhase, View};
use etchd_stdx::limits::mvcc::QUOTA_BYTES_DEFAULT;
use etchd_stdx::limits::pinned::{GRACE_SECONDS, URGENT_GRACE_MILLISECONDS};
use etchd_stdx::orphans::Orphan;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;

/// An orphan is sparse if copies for all its references take at most its size divided by this.
const SPARSE_PARTS: u64 = 4;
/// Watchers share buffers of at least this many bytes, which therefore count only once.
const SHARED_BUFFER_BYTES_MIN: usize = 64 * 1024;

/// What to abort. The first field of each variant is the key of its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AbortTarget {
    /// The call of a snapshot download.
    Snapshot(SlabKey, SlabKey),
    /// A stream with everything that is queued for it.
    Stream(SlabKey, StreamId),
    /// A connection whose socket accepts no data. A send in flight can be aborted only by closing the socket.
    Connection(SlabKey),
}

/// A response or a part of one, with the key of its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PinHolder {
    Stream(SlabKey, StreamId),
    /// A send in flight, identified by the connection's total sent bytes including this send.
    Send(SlabKey, u64),
}

/// The result of one scan.
#[derive(Default)]
pub(super) struct PinLedger {
    blocks: BTreeMap<BlockId, PinnedBlock>,
    holders: BTreeMap<PinHolder, HeldBlocks>,
}

/// Memory or a file that is freed when all its holders are gone.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum BlockId {
    Orphan(u64),
    /// A large buffer, by its address.
    Buffer(usize),
    /// All small buffers of one holder.
    Own(PinHolder),
}

#[derive(Default)]
struct PinnedBlock {
    bytes: u64,
    is_file: bool,
    /// The bytes of an orphan's referenced records, counted once per reference.
    referenced: u64,
    /// True if it is sparse and no scan has tried to copy its records yet.
    awaits_copy: bool,
}

#[derive(Default)]
struct HeldBlocks {
    blocks: BTreeSet<BlockId>,
    /// Changes when the client reads. `None` if the response is not waiting for its client.
    progress: Option<u64>,
    /// The time of the first of the consecutive scans that saw this `progress`.
    stalled_since: Monotonic,
    /// The time of the first of the consecutive scans that found an orphan in `blocks`.
    pinning_since: Option<Monotonic>,
}

/// What a budget limits.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PinnedResource {
    /// Buffers, and the orphans in memory.
    Memory,
    OrphansInMemory,
    OrphansInFiles,
}

/// One of the member's limits for what responses hold. All amounts are bytes.
#[derive(Clone, Copy)]
pub(super) struct PinBudget {
    resource: PinnedResource,
    limit: u64,
    /// The total size of the orphans of all shards.
    orphans: u64,
    shards: u64,
    /// The time after which a client that reads nothing counts as stalled.
    timeout: Duration,
    /// True if clients that are still reading can also be aborted for pinning orphans.
    includes_readers: bool,
}

impl PinBudget {
    /// The member's current limit on how much of `resource` unread responses may keep alive. It is lower while the
    /// member loads a snapshot, and zero for files while the disk is full. When memory is tight, even clients that are
    /// still reading can be aborted.
    pub(super) fn of(
        view: &View,
        resource: PinnedResource,
        budgets: MemoryBudgets,
        shards: usize,
    ) -> PinBudget {
        let limit = match resource {
            PinnedResource::Memory => budgets.pinned,
            PinnedResource::OrphansInFiles if view.full_disk.is_some() => 0,
            // A single response pins no more than the store's size at the time.
            _ => view.settings.quota_bytes.unwrap_or(view.db_bytes.max(QUOTA_BYTES_DEFAULT)),
        };
        // A member that has dropped its data waits for this space before it loads a snapshot.
        let beside_load = view
            .memory
            .filter(|_| view.install == InstallPhase::NoData && resource != PinnedResource::Memory);
        let limit = beside_load.map_or(limit, |memory| memory.orphan_budget_during_load() / 2);
        let is_tight = budgets.is_tight || beside_load.is_some();
        // If memory has only just run out, the member is not marked as full yet.
        let timeout = match is_tight && view.full_memory.is_none() {
            true => Duration::from_millis(URGENT_GRACE_MILLISECONDS),
            false => Duration::from_secs(GRACE_SECONDS),
        };
        PinBudget {
            resource,
            limit,
            orphans: view.kv.orphans().bytes(resource == PinnedResource::OrphansInFiles),
            shards: shards as u64,
            timeout,
            includes_readers: is_tight || resource != PinnedResource::Memory,
        }
    }

    /// True if the member's orphans and its `buffers` take at most half of the limit.
    pub(super) fn is_far_above(self, buffers: u64) -> bool {
        self.orphans + if self.resource == PinnedResource::Memory { buffers } else { 0 } <= self.limit / 2
    }

    /// How many bytes of records this shard may copy out of orphans (replaced segments that responses keep alive). The
    /// copies may fill only half of the limit, so that they cause no abort.
    pub(super) fn copy_space(self) -> u64 {
        (self.limit / 2).saturating_sub(self.orphans) / self.shards
    }
}

impl PinnedBlock {
    /// True if responses reference only a small part of this block, which is then a replaced segment (an orphan).
    fn is_sparse(&self) -> bool {
        (1..=self.bytes / SPARSE_PARTS).contains(&self.referenced)
    }
}

impl BlockId {
    fn is_orphan(&self) -> bool {
        matches!(self, BlockId::Orphan(_))
    }
}

impl PinLedger {
    /// Records that `holder` references `record_bytes` of a replaced segment, and so keeps all of it alive.
    pub(super) fn add_record(&mut self, holder: PinHolder, orphan: &Orphan, record_bytes: usize) {
        let block = self.hold(holder, BlockId::Orphan(orphan.id));
        (block.bytes, block.is_file) = (orphan.bytes, orphan.is_file);
        block.referenced += record_bytes as u64;
    }

    /// Records that `holder` keeps a buffer of encoded response bytes alive. A large shared buffer counts only once.
    pub(super) fn add_buffer(&mut self, holder: PinHolder, buffer: &[u8]) {
        if buffer.len() < SHARED_BUFFER_BYTES_MIN {
            return self.add_unshared(holder, buffer.len());
        }
        self.hold(holder, BlockId::Buffer(buffer.as_ptr().addr())).bytes = buffer.len() as u64;
    }

    /// Records that `holder` keeps `bytes` of memory alive that no other response shares.
    pub(super) fn add_unshared(&mut self, holder: PinHolder, bytes: usize) {
        self.hold(holder, BlockId::Own(holder)).bytes += bytes as u64;
    }

    /// Records that a response waits for its client. `progress` is a number that changes when the client reads.
    pub(super) fn set_progress(&mut self, holder: PinHolder, progress: u64) {
        self.holders.entry(holder).or_default().progress = Some(progress);
    }

    /// Records that `holder` pins a block, and returns the block, which is created if necessary.
    fn hold(&mut self, holder: PinHolder, id: BlockId) -> &mut PinnedBlock {
        self.holders.entry(holder).or_default().blocks.insert(id);
        self.blocks.entry(id).or_default()
    }

    /// Carries the stall, pin and sparseness state over from the previous scan.
    pub(super) fn carry_over_from(mut self, before: &PinLedger, now: Monotonic) -> PinLedger {
        for (holder, holding) in &mut self.holders {
            let before = before.holders.get(holder);
            let unmoved =
                before.filter(|before| before.progress.is_some() && before.progress == holding.progress);
            holding.stalled_since = unmoved.map_or(now, |before| before.stalled_since);
            let since = before.and_then(|before| before.pinning_since).unwrap_or(now);
            holding.pinning_since = holding.blocks.iter().any(BlockId::is_orphan).then_some(since);
        }
        for (id, block) in &mut self.blocks {
            block.awaits_copy =
                block.is_sparse() && !before.blocks.get(id).is_some_and(PinnedBlock::is_sparse);
        }
        self
    }

    /// True if responses reference so little of this replaced segment that copying those records would free most of it.
    pub(super) fn is_sparse(&self, orphan: &Orphan) -> bool {
        self.blocks.get(&BlockId::Orphan(orphan.id)).is_some_and(PinnedBlock::is_sparse)
    }

    /// True if a replaced segment has become mostly unreferenced since the previous scan, so the next scan should copy
    /// its referenced records.
    pub(super) fn has_new_sparse(&self) -> bool {
        self.blocks.values().any(|block| block.awaits_copy)
    }

    /// Picks responses to abort until the budget is met, stalled ones first and then the largest, and removes them from
    /// the ledger. A stream behind a stalled send is aborted with its whole connection.
    pub(super) fn take_victims(&mut self, budget: PinBudget, now: Monotonic) -> Vec<AbortTarget> {
        let size = |id: &BlockId| {
            let block = &self.blocks[id];
            let counts = match budget.resource {
                PinnedResource::Memory => !block.is_file,
                PinnedResource::OrphansInMemory => !block.is_file && id.is_orphan(),
                PinnedResource::OrphansInFiles => block.is_file,
            };
            if counts && !block.awaits_copy { block.bytes } else { 0 }
        };
        let (mut candidates, mut holders_of, mut blocked) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
        for (holder, HeldBlocks { blocks, stalled_since, pinning_since, .. }) in &self.holders {
            let is_stalled = now.since(*stalled_since) >= budget.timeout;
            let is_pinning = pinning_since.is_some_and(|since| now.since(since).as_secs() >= GRACE_SECONDS);
            let bytes = blocks.iter().map(size).sum::<u64>();
            if bytes > 0 && (is_stalled || is_pinning && budget.includes_readers) {
                candidates.push((is_stalled, bytes, *holder));
                blocks.iter().for_each(|id| *holders_of.entry(*id).or_insert(0_usize) += 1);
            }
            if let (PinHolder::Send(connection, _), true) = (holder, is_stalled) {
                blocked.insert(*connection);
            }
        }
        // A shard may exceed its share while the member is within the limit. It cannot see the buffers of other
        // shards, so it assumes that they are as large as its own.
        let buffers = holders_of.keys().filter(|id| !id.is_orphan()).map(size).sum::<u64>();
        let of_member = (budget.orphans + buffers * budget.shards).saturating_sub(budget.limit);
        let of_shard = holders_of.keys().map(size).sum::<u64>().saturating_sub(budget.limit / budget.shards);
        let (mut excess, mut victims) = (of_shard.min(of_member), Vec::new());
        candidates.sort_unstable();
        while excess > 0
            && let Some((.., holder)) = candidates.pop()
        {
            for id in self.holders.remove(&holder).into_iter().flat_map(|holding| holding.blocks) {
                let holders = holders_of.get_mut(&id).expect("each block of a candidate was counted");
                *holders -= 1;
                excess = excess.saturating_sub(if *holders == 0 { size(&id) } else { 0 });
            }
            victims.push(match holder {
                PinHolder::Stream(connection, stream) if !blocked.contains(&connection) => {
                    AbortTarget::Stream(connection, stream)
                }
                PinHolder::Stream(connection, _) | PinHolder::Send(connection, _) => {
                    AbortTarget::Connection(connection)
                }
            });
        }
        victims
    }
}
