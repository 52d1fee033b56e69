//! Counts the watches of one stream towards their client's limits.

use std::collections::BTreeMap;
use std::sync::Arc;

use etchd_state::usage::{ClientTotals, HeldResource, ResourceHolding};
use etchd_stdx::limits::account::WATCH_BYTES;

/// A watch stream's share of its client's watch count and memory. Dropping it releases both.
pub(crate) struct WatchHolding {
    watches: ResourceHolding,
    memory: ResourceHolding,
    /// The combined length of key and range end by watch id, for long ones only. `long_key_bytes` is their sum.
    long_keys: BTreeMap<i64, usize>,
    long_key_bytes: usize,
}

impl WatchHolding {
    /// Starts counting for a stream of `client` that has no watches yet.
    pub(crate) fn new(client: &Arc<ClientTotals>) -> WatchHolding {
        let [watches, memory] = [HeldResource::Watches, HeldResource::Bytes]
            .map(|what| ResourceHolding::new(Arc::clone(client), what));
        WatchHolding { watches, memory, long_keys: BTreeMap::new(), long_key_bytes: 0 }
    }

    /// Remembers the combined length of a watch's key and range end if it exceeds half of `WATCH_BYTES`, for the next
    /// `set` to charge. Pass 0 when the watch is cancelled.
    pub(crate) fn track_long_key(&mut self, id: i64, bytes: usize) {
        self.long_key_bytes -= self.long_keys.remove(&id).unwrap_or(0);
        if bytes > WATCH_BYTES / 2 {
            self.long_keys.insert(id, bytes);
            self.long_key_bytes += bytes;
        }
    }

    /// Updates the client's totals with the stream's current number of watches.
    pub(crate) fn set(&mut self, watches: usize) {
        self.watches.set(watches as u64);
        self.memory.set((watches * WATCH_BYTES + self.long_key_bytes) as u64);
    }
}
