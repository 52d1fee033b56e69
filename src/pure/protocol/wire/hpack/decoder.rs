//! Decodes header blocks to fields.

use std::collections::VecDeque;

use super::huffman;
use super::outline::{BlockOutline, OutlineWord};
use super::tables::STATIC_TABLE;
use etchd_stdx::limits::http2::{
    HEADER_LIST_BYTES_MAX, HPACK_SIZE_UPDATES_MAX, HPACK_TABLE_BYTES_MAX, KEPT_CAPACITY_BYTES,
};

/// Bytes that RFC 7541, section 4.1, adds to the size of every entry.
const ENTRY_OVERHEAD_BYTES: usize = 32;
/// Marks a field of the static table that has not been classified yet.
const UNKNOWN_TAG: u32 = u32::MAX;

/// Receives the fields of a block.
pub trait FieldSink {
    /// Computes a field's tag, a number below `u32::MAX` that tells `field` what the field means. It must depend only
    /// on the arguments, because the decoder caches it with the HPACK table entry.
    fn classify(&self, name: &[u8], value: &[u8]) -> u32;

    /// Starts a new request. The sink must discard any fields left from the previous request, which may have been
    /// rejected halfway.
    fn begin(&mut self);

    /// Receives the next field of the block, with the result of `classify`.
    fn field(&mut self, tag: u32, name: &[u8], value: &[u8]);

    /// The name of the field whose value may differ between two requests with the same [`BlockOutline`].
    const VARYING: &'static [u8] = b"";

    /// Starts a new request by reusing the headers cached under the key `outline`, with a new value for the `VARYING`
    /// field. Returns false if they must be decoded; [`FieldSink::begin`] and the fields then follow.
    fn try_reuse_cached_headers(&mut self, _outline: &BlockOutline, _varying: Option<&[u8]>) -> bool {
        false
    }

    /// Gives the sink the key under which it may cache the headers that it has just received.
    fn set_cache_key(&mut self, _outline: &BlockOutline) {}
}

/// What [`HpackDecoder::outline`] learned about a block besides its outline.
#[derive(Clone, Copy, Debug, Default)]
pub struct OutlineInfo {
    /// The length of the varying field's name, if the block has that field as a literal. The field is in the
    /// decoder's `scratch`.
    varying_name_bytes: Option<usize>,
    /// True if that field enters the dynamic table.
    is_kept: bool,
}

/// The block is not valid HPACK. The connection ends with COMPRESSION_ERROR, because the dynamic table no
/// longer matches that of the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HpackError;

/// The remaining size budget of a header list. `None` once the list has exceeded `HEADER_LIST_BYTES_MAX`.
type HeaderBudget = Option<usize>;

/// The decoder of one connection.
#[derive(Debug)]
pub struct HpackDecoder {
    /// The dynamic table, with the newest entry first, as the protocol counts them.
    entries: VecDeque<TableEntry>,
    /// The number of entries that were ever added.
    added: u64,
    /// The size of `entries` according to RFC 7541, section 4.1. It is at most `table_bytes_max`.
    table_bytes: usize,
    /// The size that the peer chose last. It is at most `HPACK_TABLE_BYTES_MAX`.
    table_bytes_max: usize,
    static_tags: Box<[u32; STATIC_TABLE.len()]>,
    /// A buffer for the decoded name and value of a literal.
    scratch: Vec<u8>,
    /// The outline of the block that was outlined last.
    outline: BlockOutline,
    /// The bytes of that block, as long as they would still decode to the same fields. Otherwise empty.
    repeatable: Vec<u8>,
}

/// A field of the dynamic table.
#[derive(Debug)]
struct TableEntry {
    /// The name, followed by the value.
    bytes: Vec<u8>,
    name_bytes: usize,
    tag: u32,
}

impl TableEntry {
    /// The entry's size as HPACK counts it (RFC 7541, section 4.1).
    fn size(&self) -> usize {
        self.bytes.len() + ENTRY_OVERHEAD_BYTES
    }
}

impl Default for HpackDecoder {
    fn default() -> HpackDecoder {
        HpackDecoder {
            entries: VecDeque::new(),
            added: 0,
            table_bytes: 0,
            table_bytes_max: HPACK_TABLE_BYTES_MAX,
            static_tags: Box::new([UNKNOWN_TAG; STATIC_TABLE.len()]),
            scratch: Vec::new(),
            outline: BlockOutline::default(),
            repeatable: Vec::new(),
        }
    }
}

impl HpackDecoder {
    /// Decodes a complete block and passes its fields to `sink`. Returns false if the fields exceed
    /// `HEADER_LIST_BYTES_MAX`. Fields past the limit still update the dynamic table, but `sink` does not get
    /// them.
    ///
    /// # Errors
    /// After an error the decoder must not be used any more.
    pub fn decode(&mut self, block: &[u8], sink: &mut impl FieldSink) -> Result<bool, HpackError> {
        self.repeatable.clear();
        let mut rest = block;
        let mut left = Some(HEADER_LIST_BYTES_MAX);
        // A first byte of 1xxxxxxx is an indexed field, 001xxxxx a table size update, 01xxxxxx a literal that
        // enters the table, and 000xxxxx one that does not (section 6).
        let mut updates_left = HPACK_SIZE_UPDATES_MAX;
        while let Some(&first) = rest.first() {
            if first & 0x80 != 0 {
                updates_left = 0;
                let index = read_integer(&mut rest, 7)?;
                self.decode_indexed(index, &mut left, sink)?;
            } else if first & 0xe0 == 0x20 {
                // Section 4.2 allows changes of the size only at the beginning of a block.
                updates_left = updates_left.checked_sub(1).ok_or(HpackError)?;
                self.resize(read_integer(&mut rest, 5)?)?;
            } else {
                updates_left = 0;
                let (prefix_bits, keep) = if first & 0x40 != 0 { (6, true) } else { (4, false) };
                let index = read_integer(&mut rest, prefix_bits)?;
                self.decode_literal(index, keep, &mut rest, &mut left, sink)?;
            }
        }
        if self.scratch.capacity() > KEPT_CAPACITY_BYTES {
            self.scratch = Vec::new();
        }
        Ok(left.is_some())
    }

    /// Computes a block's outline, the cache key for its headers, without changing the dynamic table. `varying` names
    /// the one field whose value may differ between requests. Returns `None` if the block is malformed or long, or if
    /// another literal field enters the dynamic table or has a name outside the static one.
    ///
    /// Either [`HpackDecoder::decode`] or [`HpackDecoder::skip_decoding`] has to follow.
    #[inline]
    pub fn outline(&mut self, block: &[u8], varying: &[u8]) -> Option<OutlineInfo> {
        if !block.is_empty() && block == self.repeatable {
            return Some(OutlineInfo::default());
        }
        self.repeatable.clear();
        let found = self.compute_outline(block, varying)?;
        if found.varying_name_bytes.is_none() {
            self.repeatable.extend_from_slice(block);
        }
        Some(found)
    }

    /// The cache key of the block last passed to [`HpackDecoder::outline`].
    pub fn last_outline(&self) -> &BlockOutline {
        &self.outline
    }

    /// Parses a block to compute its cache key, in `self.outline`. Returns `None` if the block cannot be cached.
    fn compute_outline(&mut self, block: &[u8], varying: &[u8]) -> Option<OutlineInfo> {
        self.outline.clear();
        let (mut rest, mut found) = (block, OutlineInfo::default());
        // If the block adds an entry, its later indexes are shifted by one, and cannot refer to the entries that
        // this evicts.
        let (mut first_dynamic, mut entries) = (STATIC_TABLE.len(), self.entries.len());
        while let Some(&first) = rest.first() {
            if first & 0x80 != 0 {
                let position = read_integer(&mut rest, 7).ok()?.checked_sub(1)?;
                if position < STATIC_TABLE.len() {
                    self.outline.push(OutlineWord::Static, position as u64)?;
                } else {
                    let position =
                        position.checked_sub(first_dynamic).filter(|position| *position < entries)?;
                    self.outline.push(OutlineWord::Dynamic, self.added - 1 - position as u64)?;
                }
                continue;
            }
            if first & 0xe0 == 0x20 {
                return None;
            }
            let (field, is_kept) = (rest, first & 0x40 != 0);
            let name_index = read_integer(&mut rest, if is_kept { 6 } else { 4 }).ok()?;
            if !is_kept && (1..=STATIC_TABLE.len()).contains(&name_index) {
                let value_bytes = read_integer(&mut rest, 7).ok()?;
                rest = rest.get(value_bytes..)?;
                self.outline.push_literal(&field[..field.len() - rest.len()])?;
                continue;
            }
            if found.varying_name_bytes.is_some() {
                return None;
            }
            let name_bytes = self.read_literal(name_index, &mut rest).ok()?;
            let (name, value) = self.scratch.split_at(name_bytes);
            if name != varying {
                return None;
            }
            self.outline.push(OutlineWord::Varying, value.len() as u64)?;
            found = OutlineInfo { varying_name_bytes: Some(name_bytes), is_kept };
            if is_kept {
                first_dynamic += 1;
                entries = self.entries_left_after_insert(self.scratch.len() + ENTRY_OVERHEAD_BYTES);
            }
        }
        Some(found)
    }

    /// The value of the `varying` field in the block just passed to `outline`, if it has that field as a literal.
    pub fn varying_value(&self, outlined: OutlineInfo) -> Option<&[u8]> {
        outlined.varying_name_bytes.map(|name_bytes| &self.scratch[name_bytes..])
    }

    /// Skips decoding the block just passed to `outline`, but still applies its dynamic table insertion, if any.
    /// `sink` only classifies that entry.
    pub fn skip_decoding(&mut self, outlined: OutlineInfo, sink: &impl FieldSink) {
        if let OutlineInfo { varying_name_bytes: Some(name_bytes), is_kept: true } = outlined {
            let (name, value) = self.scratch.split_at(name_bytes);
            self.insert(name_bytes, sink.classify(name, value));
        }
    }

    /// The number of entries that stay in the table when one of this size is added.
    fn entries_left_after_insert(&self, size: usize) -> usize {
        let mut excess = (self.table_bytes + size).saturating_sub(self.table_bytes_max);
        let is_evicted = |entry: &&TableEntry| {
            let is_evicted = excess > 0;
            excess = excess.saturating_sub(entry.size());
            is_evicted
        };
        self.entries.len() - self.entries.iter().rev().take_while(is_evicted).count()
    }

    /// The size of the dynamic table according to section 4.1.
    #[cfg(any(test, feature = "internals"))]
    pub fn table_bytes(&self) -> usize {
        self.table_bytes
    }

    /// Passes the table entry at `index` to `sink`, if it fits into the header list's remaining budget `left`.
    fn decode_indexed(
        &mut self,
        index: usize,
        left: &mut HeaderBudget,
        sink: &mut impl FieldSink,
    ) -> Result<(), HpackError> {
        let position = index.checked_sub(1).ok_or(HpackError)?;
        if let Some(&(name, value)) = STATIC_TABLE.get(position) {
            if !charge_header_budget(left, name.len() + value.len()) {
                return Ok(());
            }
            let tag = &mut self.static_tags[position];
            if *tag == UNKNOWN_TAG {
                *tag = sink.classify(name, value);
            }
            sink.field(*tag, name, value);
            return Ok(());
        }
        let entry = self.entries.get(position - STATIC_TABLE.len()).ok_or(HpackError)?;
        if charge_header_budget(left, entry.bytes.len()) {
            let (name, value) = entry.bytes.split_at(entry.name_bytes);
            sink.field(entry.tag, name, value);
        }
        Ok(())
    }

    /// Passes a literal field to `sink` if it fits into the header list's remaining budget `left`. With `keep`, the
    /// field also enters the dynamic table.
    fn decode_literal(
        &mut self,
        name_index: usize,
        keep: bool,
        rest: &mut &[u8],
        left: &mut HeaderBudget,
        sink: &mut impl FieldSink,
    ) -> Result<(), HpackError> {
        let name_bytes = self.read_literal(name_index, rest)?;
        let (name, value) = self.scratch.split_at(name_bytes);
        let tag = sink.classify(name, value);
        if charge_header_budget(left, self.scratch.len()) {
            sink.field(tag, name, value);
        }
        if keep {
            self.insert(name_bytes, tag);
        }
        Ok(())
    }

    /// Decodes the name and value of a literal into `scratch`, and returns the length of the name. `name_index` is
    /// 0 if the name is a literal, too.
    fn read_literal(&mut self, name_index: usize, rest: &mut &[u8]) -> Result<usize, HpackError> {
        self.scratch.clear();
        match name_index.checked_sub(1) {
            None => read_string(rest, &mut self.scratch)?,
            Some(position) if position < STATIC_TABLE.len() => {
                self.scratch.extend_from_slice(STATIC_TABLE[position].0)
            }
            Some(position) => {
                let entry = self.entries.get(position - STATIC_TABLE.len()).ok_or(HpackError)?;
                self.scratch.extend_from_slice(&entry.bytes[..entry.name_bytes]);
            }
        }
        let name_bytes = self.scratch.len();
        read_string(rest, &mut self.scratch)?;
        Ok(name_bytes)
    }

    /// Adds the field in `scratch` to the dynamic table, evicting old entries first (section 4.4). A field that is
    /// larger than the table empties the table and is not added.
    fn insert(&mut self, name_bytes: usize, tag: u32) {
        let size = self.scratch.len() + ENTRY_OVERHEAD_BYTES;
        let mut spare = self.shrink_to(self.table_bytes_max.saturating_sub(size)).unwrap_or_default();
        if size > self.table_bytes_max {
            return;
        }
        // The memory of an evicted entry is reused, so that a steady stream of new values allocates nothing.
        spare.clear();
        spare.extend_from_slice(&self.scratch);
        self.table_bytes += size;
        self.added += 1;
        self.entries.push_front(TableEntry { bytes: spare, name_bytes, tag });
        assert!(self.table_bytes <= self.table_bytes_max, "the dynamic table keeps its bound");
    }

    /// Applies a dynamic table size update. Fails above `HPACK_TABLE_BYTES_MAX`.
    fn resize(&mut self, bytes_max: usize) -> Result<(), HpackError> {
        if bytes_max > HPACK_TABLE_BYTES_MAX {
            return Err(HpackError);
        }
        self.table_bytes_max = bytes_max;
        self.shrink_to(bytes_max);
        Ok(())
    }

    /// Evicts entries until the rest takes at most `bytes_max`. Returns the buffer of the last evicted entry.
    fn shrink_to(&mut self, bytes_max: usize) -> Option<Vec<u8>> {
        let mut spare = None;
        while self.table_bytes > bytes_max {
            let entry = self.entries.pop_back().expect("a size above zero has an entry");
            self.table_bytes -= entry.size();
            spare = Some(entry.bytes);
        }
        spare
    }
}

/// Subtracts a field of `bytes` bytes from the header list's remaining size budget. Returns true if it fits.
fn charge_header_budget(left: &mut HeaderBudget, bytes: usize) -> bool {
    *left = left.and_then(|left| left.checked_sub(bytes + ENTRY_OVERHEAD_BYTES));
    left.is_some()
}

/// Reads an integer (section 5.1). Rejects numbers of more than 28 bits, which would exceed every limit anyway.
#[inline]
fn read_integer(rest: &mut &[u8], prefix_bits: u8) -> Result<usize, HpackError> {
    let (&first, mut tail) = rest.split_first().ok_or(HpackError)?;
    let prefix_max = (1_usize << prefix_bits) - 1;
    let mut value = usize::from(first) & prefix_max;
    if value == prefix_max {
        let mut shift = 0;
        loop {
            let (&octet, after) = tail.split_first().ok_or(HpackError)?;
            tail = after;
            if shift > 21 {
                return Err(HpackError);
            }
            value += usize::from(octet & 0x7f) << shift;
            shift += 7;
            if octet & 0x80 == 0 {
                break;
            }
        }
    }
    *rest = tail;
    Ok(value)
}

/// Reads a string, plain or in Huffman code, and appends it to `target` (section 5.2).
fn read_string(rest: &mut &[u8], target: &mut Vec<u8>) -> Result<(), HpackError> {
    let huffman = rest.first().is_some_and(|first| first & 0x80 != 0);
    let bytes = read_integer(rest, 7)?;
    let (string, tail) = rest.split_at_checked(bytes).ok_or(HpackError)?;
    *rest = tail;
    if huffman {
        return huffman::decode(string, target).map_err(|_| HpackError);
    }
    target.extend_from_slice(string);
    Ok(())
}
