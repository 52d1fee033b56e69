//! Outlines: a compact form of a header block that can be compared with that of an earlier block.
//!
//! Clients repeat their headers, but not always as the same bytes. Each request's deadline is a new dynamic table
//! entry, which shifts the indexes of all others. An outline therefore identifies entries by insertion order.

/// The maximum length of an outline. A block that needs more words has none.
const WORDS_MAX: usize = 24;

/// Two blocks of one connection with equal outlines have the same fields in the same order. Only the value of
/// their varying field may differ, and it has the same length.
#[derive(Debug, Default)]
pub struct BlockOutline {
    words: [u64; WORDS_MAX],
    len: usize,
}

/// What a word of an outline stands for. The kind is in its upper bits, and a number in the others.
#[derive(Clone, Copy)]
pub(super) enum OutlineWord {
    /// An entry of the static table, by its position.
    Static,
    /// An entry of the dynamic table, by the number of those that were added before it.
    Dynamic,
    /// A literal field of this many bytes, which follow as they were received.
    Literal,
    /// The varying field, with a value of this many bytes.
    Varying,
}

impl BlockOutline {
    /// The encoded outline, for storing and comparing as a cache key.
    pub fn words(&self) -> &[u64] {
        &self.words[..self.len]
    }

    pub(super) fn clear(&mut self) {
        self.len = 0;
    }

    /// Adds a word, or returns `None` if the outline is full.
    #[inline]
    pub(super) fn push(&mut self, kind: OutlineWord, number: u64) -> Option<()> {
        self.push_word((kind as u64) << 62 | number)
    }

    /// Adds the encoded form of a literal field, or returns `None` if it does not fit.
    pub(super) fn push_literal(&mut self, bytes: &[u8]) -> Option<()> {
        self.push(OutlineWord::Literal, bytes.len() as u64)?;
        let (words, rest) = bytes.as_chunks();
        words.iter().try_for_each(|word| self.push_word(u64::from_le_bytes(*word)))?;
        self.push_word(rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte)))
    }

    /// Appends a raw word, or returns `None` if the outline is full.
    #[inline]
    fn push_word(&mut self, word: u64) -> Option<()> {
        *self.words.get_mut(self.len)? = word;
        self.len += 1;
        Some(())
    }
}
