//! A snapshot for a client: the whole database, sent as fast as the client reads it.
//!
//! etcd keeps a database transaction open meanwhile. Here the compact revision as of the snapshot is pinned from
//! the first byte to the last, even while the snapshot waits for its client. The cleaner keeps everything above
//! it, until the member needs that space (`snapshot_space`).

use std::sync::{Arc, Weak};

use aws_lc_rs::digest::{Context, SHA256};

use super::snapshot_space::FreeSpace;
use etchd_protocol::session::StreamId;
use etchd_sequencer::etcd::snapshot::{SnapshotGenerator, SnapshotParts};
use etchd_sequencer::node::View;
use etchd_stdx::limits::response::SNAPSHOT_BLOB_BYTES;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;
use etchd_stdx::work::WorkBudget;
use etchd_store::mvcc::KvView;

/// The bytes that SHA-256 can hash per unit of work, on a CPU with SHA instructions.
const BYTES_HASHED_PER_UNIT: usize = 128;

/// A snapshot that is being sent to a client.
pub(crate) struct SnapshotRead {
    pub parts: SnapshotParts,
    /// The etcd version whose tools and members can load the snapshot.
    pub version: String,
    /// The revision stays pinned as long as this reference lives.
    _pin: Arc<SnapshotPin>,
    /// The checksum of everything produced so far.
    hash: Context,
    /// The most free space observed on the member since the snapshot began.
    pub most_space: FreeSpace,
    /// The time since which the snapshot has been waiting for its client.
    pub waiting_since: Option<Monotonic>,
}

/// The result of a snapshot's step.
pub(crate) enum SnapshotPart {
    /// The slice ended before a message was complete.
    More,
    /// The blob of a message, and the number of bytes in the file that follow it.
    Blob { blob: Vec<u8>, remaining_bytes: u64 },
    /// The blob of the last message: the checksum of the file.
    Checksum(Vec<u8>),
}

impl SnapshotRead {
    /// The approximate memory that a snapshot holds: a partial message, and the incomplete pages.
    pub(crate) const KEPT_BYTES: usize = 2 * SNAPSHOT_BLOB_BYTES;

    /// Starts a snapshot of this view, and pins its revision in `pins`. `version` is the storage version that each
    /// message reports, and `origin` is the connection and stream of the download.
    pub(crate) fn new(
        view: &View,
        version: String,
        origin: (SlabKey, StreamId),
        pins: &mut SnapshotPins,
    ) -> SnapshotRead {
        let snapshot = SnapshotGenerator::new(view);
        SnapshotRead {
            _pin: pins.add(SnapshotPin { revision: snapshot.pinned(), origin }),
            parts: SnapshotParts::new(snapshot, SNAPSHOT_BLOB_BYTES),
            version,
            hash: Context::new(&SHA256),
            most_space: FreeSpace::of(view),
            waiting_since: None,
        }
    }

    /// Generates and hashes snapshot data until a message is complete or the work budget runs out.
    pub(crate) fn step(&mut self, view: &KvView, work: &mut WorkBudget) -> SnapshotPart {
        let hash = &mut self.hash;
        let note = |new: &[u8], work: &mut WorkBudget| {
            hash.update(new);
            work.charge((new.len() / BYTES_HASHED_PER_UNIT) as u32);
        };
        match self.parts.step(view, work, note) {
            None => SnapshotPart::More,
            Some((blob, _)) if blob.is_empty() => {
                SnapshotPart::Checksum(self.hash.clone().finish().as_ref().to_vec())
            }
            Some((blob, remaining_bytes)) => SnapshotPart::Blob { blob, remaining_bytes },
        }
    }
}

/// The revision that one snapshot pins.
struct SnapshotPin {
    revision: Revision,
    origin: (SlabKey, StreamId),
}

/// The revisions that a shard's snapshots pin. Each pin lasts as long as its snapshot, however that ends.
#[derive(Default)]
pub(crate) struct SnapshotPins(Vec<Weak<SnapshotPin>>);

impl SnapshotPins {
    fn add(&mut self, pinned: SnapshotPin) -> Arc<SnapshotPin> {
        let pinned = Arc::new(pinned);
        self.0.push(Arc::downgrade(&pinned));
        pinned
    }

    /// The oldest pinned revision.
    pub(crate) fn oldest(&self) -> Option<Revision> {
        self.0.iter().filter_map(|pinned| pinned.upgrade()).map(|pinned| pinned.revision).min()
    }

    /// True if no pin is listed. The pin of an ended snapshot stays listed until
    /// [`SnapshotPins::downloads_holding_back`] is called.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The connection and stream of each download that pins a revision below `compact_revision`. Also drops the pins of
    /// finished snapshots.
    pub(crate) fn downloads_holding_back(&mut self, compact_revision: Revision) -> Vec<(SlabKey, StreamId)> {
        self.0.retain(|pinned| pinned.strong_count() > 0);
        let pins = self.0.iter().filter_map(Weak::upgrade);
        pins.filter(|pin| pin.revision < compact_revision).map(|pin| pin.origin).collect()
    }
}
