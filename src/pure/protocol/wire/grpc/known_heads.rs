//! The last few heads that a connection has accepted, which are found by their outlines.

use crate::wire::hpack::Outline;

/// Heads of requests that a connection remembers, so that they are not decoded again. A further one replaces
/// the oldest.
const KNOWN_HEADS_MAX: usize = 4;

/// What was read from a head with this outline.
#[derive(Debug)]
pub(super) struct KnownHead<T> {
    pub(super) outline: Box<[u64]>,
    pub(super) head: T,
}

/// At most [`KNOWN_HEADS_MAX`] heads, the newest one first.
#[derive(Debug)]
pub(super) struct KnownHeads<T>(Vec<KnownHead<T>>);

impl<T> Default for KnownHeads<T> {
    fn default() -> KnownHeads<T> {
        KnownHeads(Vec::new())
    }
}

impl<T> KnownHeads<T> {
    pub(super) fn find(&self, outline: &Outline) -> Option<&T> {
        self.0.iter().find(|known| *known.outline == *outline.words()).map(|known| &known.head)
    }

    pub(super) fn add(&mut self, known: KnownHead<T>) {
        self.0.truncate(KNOWN_HEADS_MAX - 1);
        self.0.insert(0, known);
    }
}
