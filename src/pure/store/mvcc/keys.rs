//! A hash map from keys to their entries, for the writer alone.
//!
//! Owns: the hash tables, and the pool that entries are allocated from.
//! Always true: the order of the tables never has a visible effect.
//! Not here: the order of keys (`index`), and the contents of an entry (`versions`).

use std::hash::{BuildHasher, Hasher};

use foldhash::fast::FixedState;
use hashbrown::HashTable;

use super::KeyVersion;
use super::versions::EntryRef;
use etchd_stdx::append::PageSource;
use etchd_stdx::pool::MemoryPool;
use etchd_stdx::prefetch;

/// A reference to an entry, with part of its key's hash, so that a table can grow without reading entries. It is
/// packed because there is one for each key.
#[derive(Clone, Copy)]
#[repr(C, packed(4))]
struct KeyTableItem {
    hash: u32,
    entry: EntryRef,
}

/// Number of hash tables. There are many small ones, so that none takes long to grow.
pub(super) const TABLES: usize = 256;

/// The map from keys to entries.
pub(super) struct KeyMap {
    state: FixedState,
    tables: Vec<HashTable<KeyTableItem>>,
    pool: MemoryPool,
}

/// The hash of a key.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct KeyHash(u64);

impl KeyHash {
    /// The index of the hash table for this key. The shares are unequal on purpose: the last table gets nearly
    /// twice as many keys as the first. The tables then double at different times, so their total memory grows in
    /// proportion to the number of keys.
    pub(crate) fn table(self) -> usize {
        // For x uniform in 0..1 and shares that grow linearly from 1 to 2, the table's relative index is sqrt(1 +
        // 3x) - 1.
        let x = (self.0 >> 40) as f32 / (1 << 24) as f32;
        (((1.0 + 3.0 * x).sqrt() - 1.0) * TABLES as f32) as usize % TABLES
    }

    /// The low 32 bits of the hash, which the table stores with each entry.
    pub(crate) fn stored_bits(self) -> u32 {
        self.0 as u32
    }
}

/// Expands the stored part of a hash to 64 bits. The table takes the bucket from the low bits and a tag from the
/// highest ones.
fn expand_hash(kept: u32) -> u64 {
    u64::from(kept) << 32 | u64::from(kept)
}

/// The 64-bit hash with which a table places `item`, without reading its key.
fn rehash(item: &KeyTableItem) -> u64 {
    expand_hash(item.hash)
}

impl KeyMap {
    /// An empty map. `seed` is the seed of the hash function.
    pub(crate) fn new(seed: u64, pages: PageSource) -> KeyMap {
        let tables = (0..TABLES).map(|_| HashTable::new()).collect();
        KeyMap { state: FixedState::with_seed(seed), tables, pool: MemoryPool::new(pages) }
    }

    /// The memory for the versions of keys.
    pub(crate) fn pool(&self) -> &MemoryPool {
        &self.pool
    }

    /// Allocates an entry. The caller must insert or free it.
    pub(crate) fn alloc_entry(&self, key: &[u8], version: KeyVersion) -> EntryRef {
        EntryRef::alloc(key, version, &self.pool)
    }

    /// Hashes a key with this map's seed.
    #[inline]
    pub(crate) fn hash(&self, key: &[u8]) -> KeyHash {
        let mut hasher = self.state.build_hasher();
        hasher.write(key);
        KeyHash(hasher.finish())
    }

    pub(crate) fn find(&self, key: &[u8]) -> Option<EntryRef> {
        self.find_hashed(self.hash(key), key)
    }

    /// Finds the entry of `key`, whose `hash` the caller has already computed.
    pub(crate) fn find_hashed(&self, hash: KeyHash, key: &[u8]) -> Option<EntryRef> {
        let kept = hash.stored_bits();
        let same = |item: &KeyTableItem| item.hash == kept && { item.entry }.entry().key() == key;
        self.tables[hash.table()].find(expand_hash(kept), same).map(|item| item.entry)
    }

    /// Prefetches a hash's bucket. The bucket's tag is read at once, but nothing depends on it, so the cache
    /// misses of many hashes overlap.
    #[inline]
    pub(crate) fn prefetch(&self, hash: KeyHash) {
        let table = &self.tables[hash.table()];
        let item = table.get_bucket(hash.stored_bits() as usize & (table.num_buckets() - 1));
        prefetch::lines(item.map_or(std::ptr::null(), std::ptr::from_ref), 1);
    }

    /// The entry that a hash probably belongs to. The key is not compared.
    #[inline]
    pub(crate) fn guess(&self, hash: KeyHash) -> Option<EntryRef> {
        let kept = hash.stored_bits();
        self.tables[hash.table()].find(expand_hash(kept), |item| item.hash == kept).map(|item| item.entry)
    }

    /// Adds the entry of a key that is not in the map yet.
    pub(crate) fn insert(&mut self, hash: KeyHash, entry: EntryRef) {
        let item = KeyTableItem { hash: hash.stored_bits(), entry };
        self.tables[hash.table()].insert_unique(rehash(&item), item, rehash);
    }

    /// All hash tables in order, so that each can be filled on its own thread, and the pool to allocate their
    /// entries from.
    pub(crate) fn tables(&mut self) -> (impl Iterator<Item = KeyTable<'_>>, &MemoryPool) {
        (self.tables.iter_mut().map(KeyTable), &self.pool)
    }

    /// The number of entries.
    pub(crate) fn len(&self) -> usize {
        self.tables.iter().map(HashTable::len).sum()
    }

    /// Removes a key, which must be in the map, without freeing its entry. A mostly empty table shrinks.
    pub(crate) fn remove(&mut self, key: &[u8]) {
        let hash = self.hash(key);
        let same =
            |item: &KeyTableItem| item.hash == hash.stored_bits() && { item.entry }.entry().key() == key;
        let table = &mut self.tables[hash.table()];
        let found = table.find_entry(expand_hash(hash.stored_bits()), same);
        found.unwrap_or_else(|_| unreachable!("an entry is in the hash until it is removed")).remove();
        if table.len() < table.capacity() / 8 {
            table.shrink_to(2 * table.len(), rehash);
        }
    }

    /// All entries, in no particular order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = EntryRef> {
        self.tables.iter().flatten().map(|item| item.entry)
    }

    /// Takes out all entries, in no particular order.
    pub(crate) fn drain(&mut self) -> impl Iterator<Item = EntryRef> {
        self.tables.iter_mut().flat_map(|table| table.drain()).map(|item| item.entry)
    }
}

/// One of the tables. It holds the keys whose [`KeyHash::table`] selects it, hashed by [`KeyHash::stored_bits`].
pub(super) struct KeyTable<'a>(&'a mut HashTable<KeyTableItem>);

impl KeyTable<'_> {
    /// Reserves capacity for `entries` more entries.
    pub(crate) fn reserve(&mut self, entries: usize) {
        self.0.reserve(entries, rehash);
    }

    /// Releases unused capacity.
    pub(crate) fn shrink(&mut self) {
        self.0.shrink_to_fit(rehash);
    }

    /// Finds an entry. `is_wanted` is called with the key of each entry that has this hash.
    pub(crate) fn find(&self, hash: u32, is_wanted: impl Fn(&[u8]) -> bool) -> Option<EntryRef> {
        let same = |item: &KeyTableItem| item.hash == hash && is_wanted({ item.entry }.entry().key());
        self.0.find(expand_hash(hash), same).map(|item| item.entry)
    }

    /// Adds the entry of a key that is not in the table yet.
    pub(crate) fn insert(&mut self, hash: u32, entry: EntryRef) {
        self.0.insert_unique(expand_hash(hash), KeyTableItem { hash, entry }, rehash);
    }
}
