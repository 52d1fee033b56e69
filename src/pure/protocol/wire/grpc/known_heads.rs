//! A cache of the last few header blocks that a connection accepted, keyed by their outlines.

use crate::wire::hpack::BlockOutline;

/// The number of header blocks that a connection caches to avoid decoding them again. The oldest is evicted.
const KNOWN_HEADS_MAX: usize = 4;

/// The decoded form of a header block with this outline.
#[derive(Debug)]
pub(super) struct KnownHead<T> {
    pub(super) outline: Box<[u64]>,
    pub(super) head: T,
}

/// At most [`KNOWN_HEADS_MAX`] entries, newest first.
#[derive(Debug)]
pub(super) struct HeaderBlockCache<T>(Vec<KnownHead<T>>);

impl<T> Default for HeaderBlockCache<T> {
    fn default() -> HeaderBlockCache<T> {
        HeaderBlockCache(Vec::new())
    }
}

impl<T> HeaderBlockCache<T> {
    /// The decoded headers cached under the key `outline`, if any.
    pub(super) fn find(&self, outline: &BlockOutline) -> Option<&T> {
        self.0.iter().find(|known| *known.outline == *outline.words()).map(|known| &known.head)
    }

    /// Caches decoded headers, and evicts the oldest entry if the cache is full.
    pub(super) fn add(&mut self, known: KnownHead<T>) {
        self.0.truncate(KNOWN_HEADS_MAX - 1);
        self.0.insert(0, known);
    }
}
