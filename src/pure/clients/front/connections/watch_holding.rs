//! What the watches of one stream count for the limits of their client.

use std::collections::BTreeMap;
use std::sync::Arc;

use etchd_state::usage::{ClientTotals, Held, Holding};
use etchd_stdx::limits::account::WATCH_BYTES;

/// A watch stream's part of its client's watches and memory. Dropping it gives both back.
pub(crate) struct WatchHolding {
    watches: Holding,
    memory: Holding,
    /// The bytes of key and range end by the id of their watch, if they are long, and the sum of them.
    long_keys: BTreeMap<i64, usize>,
    long_key_bytes: usize,
}

impl WatchHolding {
    /// The part of a stream without watches.
    pub(crate) fn new(client: &Arc<ClientTotals>) -> WatchHolding {
        let [watches, memory] =
            [Held::Watches, Held::Bytes].map(|what| Holding::new(Arc::clone(client), what));
        WatchHolding { watches, memory, long_keys: BTreeMap::new(), long_key_bytes: 0 }
    }

    /// Notes the bytes of key and range end that the watch with this id has now, which are 0 after it was
    /// cancelled.
    pub(crate) fn note_keys(&mut self, id: i64, bytes: usize) {
        self.long_key_bytes -= self.long_keys.remove(&id).unwrap_or(0);
        if bytes > WATCH_BYTES / 2 {
            self.long_keys.insert(id, bytes);
            self.long_key_bytes += bytes;
        }
    }

    /// Tells the client's totals that the stream has this many watches now.
    pub(crate) fn set(&mut self, watches: usize) {
        self.watches.set(watches as u64);
        self.memory.set((watches * WATCH_BYTES + self.long_key_bytes) as u64);
    }
}
