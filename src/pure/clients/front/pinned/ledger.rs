//! Which response keeps which orphans alive, and which responses are aborted when that is too much.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::Victim;
use etchd_protocol::session::StreamId;
use etchd_sequencer::node::View;
use etchd_stdx::limits::mvcc::QUOTA_BYTES_DEFAULT;
use etchd_stdx::limits::pinned::GRACE_SECONDS;
use etchd_stdx::orphans::Orphan;
use etchd_stdx::slab::Key;
use etchd_stdx::time::Monotonic;

/// An orphan is sparse if copies for all its references take at most one part in this many of it.
const SPARSE_PARTS: u64 = 4;

/// Something that refers to records, with the key of its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Holder {
    Stream(Key, StreamId),
    /// A send in flight, named by the bytes that the connection has sent with it.
    Send(Key, u64),
}

/// What one scan has found.
#[derive(Default)]
pub(super) struct Ledger {
    /// By the id of the orphan.
    segments: BTreeMap<u64, Segment>,
    holders: BTreeMap<Holder, Holding>,
}

struct Segment {
    bytes: u64,
    is_file: bool,
    /// The bytes of its records, once for each reference.
    referenced: u64,
    /// True if it is sparse and no scan has tried to copy its records yet.
    awaits_copy: bool,
}

#[derive(Default)]
struct Holding {
    segments: BTreeSet<u64>,
    /// The end of the first of the successive scans that have found it.
    since: Monotonic,
}

/// The limit for the orphans in memory, or for those in files, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Budget {
    in_files: bool,
    /// What the orphans of the whole member exceed their limit by.
    excess: u64,
    /// This shard's part of the limit. It may pin more while there is no excess.
    share: u64,
    /// This shard's part of what is left of half the limit. Filling it gets no response aborted.
    pub spare: u64,
}

impl Budget {
    pub(super) fn of(view: &View, in_files: bool, shards: usize) -> Budget {
        // A single response pins no more than the store had.
        let quota = view.settings.quota_bytes.unwrap_or(view.db_bytes.max(QUOTA_BYTES_DEFAULT));
        let limit = match in_files {
            false => quota.min(view.room_for_requests as u64),
            true if view.full_disk.is_some() => 0,
            true => quota,
        };
        let (used, shards) = (view.kv.orphans().bytes(in_files), shards as u64);
        let spare = (limit / 2).saturating_sub(used) / shards;
        Budget { in_files, excess: used.saturating_sub(limit), share: limit / shards, spare }
    }
}

impl Segment {
    fn is_sparse(&self) -> bool {
        self.referenced <= self.bytes / SPARSE_PARTS
    }
}

impl Ledger {
    /// Counts a reference to `record_bytes` of an orphan.
    pub(super) fn add(&mut self, holder: Holder, orphan: &Orphan, record_bytes: usize) {
        let new = Segment { bytes: orphan.bytes, is_file: orphan.is_file, referenced: 0, awaits_copy: false };
        self.segments.entry(orphan.id).or_insert(new).referenced += record_bytes as u64;
        self.holders.entry(holder).or_default().segments.insert(orphan.id);
    }

    /// Completes the result of a scan with what the one before knew.
    pub(super) fn following(mut self, before: &Ledger, now: Monotonic) -> Ledger {
        for (holder, holding) in &mut self.holders {
            holding.since = before.holders.get(holder).map_or(now, |before| before.since);
        }
        for (id, segment) in &mut self.segments {
            segment.awaits_copy = segment.is_sparse() && !before.is_sparse(*id);
        }
        self
    }

    /// True if copying the referenced records of this orphan would free most of it.
    pub(super) fn is_sparse(&self, id: u64) -> bool {
        self.segments.get(&id).is_some_and(Segment::is_sparse)
    }

    /// True if the next scan has records to copy.
    pub(super) fn has_new_sparse(&self) -> bool {
        self.segments.values().any(|segment| segment.awaits_copy)
    }

    /// Removes holders until the budget is kept. The greatest product of bytes and age goes first, which
    /// spares both a large list that is being read and a paused watcher with a few events.
    pub(super) fn take_victims(&mut self, budget: Budget, now: Monotonic) -> Vec<Victim> {
        if budget.excess == 0 {
            return Vec::new();
        }
        let size = |id: &u64| {
            let segment = &self.segments[id];
            if segment.is_file == budget.in_files && !segment.awaits_copy { segment.bytes } else { 0 }
        };
        let (mut candidates, mut holders_of) = (Vec::new(), BTreeMap::<u64, usize>::new());
        for (holder, Holding { segments, since }) in &self.holders {
            let age = now.since(*since);
            if age >= Duration::from_secs(GRACE_SECONDS) {
                candidates
                    .push((u128::from(segments.iter().map(size).sum::<u64>()) * age.as_millis(), *holder));
                segments.iter().for_each(|id| *holders_of.entry(*id).or_default() += 1);
            }
        }
        candidates.sort_unstable();
        let mut excess =
            holders_of.keys().map(size).sum::<u64>().saturating_sub(budget.share).min(budget.excess);
        let mut victims = Vec::new();
        while excess > 0
            && let Some((_, holder)) = candidates.pop()
        {
            for id in self.holders.remove(&holder).into_iter().flat_map(|holding| holding.segments) {
                let holders = holders_of.get_mut(&id).expect("each segment of a candidate was counted");
                *holders -= 1;
                excess = excess.saturating_sub(if *holders == 0 { size(&id) } else { 0 });
            }
            victims.push(match holder {
                Holder::Stream(connection, stream) => Victim::Stream(connection, stream),
                Holder::Send(connection, _) => Victim::Connection(connection),
            });
        }
        victims
    }
}
