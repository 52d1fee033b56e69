//! A large buffer that is read once, and frees its memory as it is consumed.

use std::cell::Cell;
use std::ops::Range;

use super::system::{self, HUGE_PAGE_BYTES};

/// Whatever is built from the bytes reuses the pages that were just freed. That halves peak memory, and such pages
/// are cheap: a virtual machine has not yet returned them to its host.
pub struct ShrinkingBuffer {
    bytes: Vec<u8>,
    /// For each huge page that the buffer touches, the number of bytes not yet released.
    needed: Vec<Cell<usize>>,
}

impl ShrinkingBuffer {
    /// Wraps `bytes`, with nothing released yet.
    pub fn new(bytes: Vec<u8>) -> ShrinkingBuffer {
        ShrinkingBuffer { needed: vec![Cell::new(HUGE_PAGE_BYTES); bytes.len() / HUGE_PAGE_BYTES + 2], bytes }
    }

    /// The whole buffer. Released ranges may have become zeros.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Releases a range, which must never be read or released again. Only whole huge pages are freed.
    pub(crate) fn release(&self, range: Range<usize>) {
        let skipped = self.bytes.as_ptr().addr() % HUGE_PAGE_BYTES;
        let (start, end) = (skipped + range.start, skipped + range.end);
        for page in start / HUGE_PAGE_BYTES..end.div_ceil(HUGE_PAGE_BYTES) {
            let (first, last) = (page * HUGE_PAGE_BYTES, (page + 1) * HUGE_PAGE_BYTES);
            let needed = &self.needed[page];
            needed.set(needed.get().saturating_sub(end.min(last) - start.max(first)));
            let whole = first.checked_sub(skipped).and_then(|first| self.bytes.get(first..last - skipped));
            whole.filter(|_| needed.get() == 0).into_iter().for_each(system::discard_pages);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_huge_pages_that_were_released_whole_are_freed() {
        let buffer = ShrinkingBuffer::new(vec![7; 6 * HUGE_PAGE_BYTES]);
        let first = buffer.bytes().as_ptr().align_offset(HUGE_PAGE_BYTES);
        let kept = first + 2 * HUGE_PAGE_BYTES + 5;
        for range in [kept + 1..first + 5 * HUGE_PAGE_BYTES - 1, 100_000..kept, 0..100_000] {
            buffer.release(range);
        }
        let byte = |page| std::hint::black_box(buffer.bytes())[first + page * HUGE_PAGE_BYTES];
        assert_eq!([0, 1, 2, 3, 4].map(byte), [0, 0, 7, 0, 7]);
    }
}
