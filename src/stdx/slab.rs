//! A slab whose handles contain a generation, so that an old handle of a reused slot finds nothing.

use super::prefetch;

/// A handle for a value in a [`Slab`]: the slot and its generation. It can be converted to a number of
/// 64 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct SlabKey {
    slot: u32,
    generation: u32,
}

impl SlabKey {
    /// The handle as one number, for example for tokens that are passed to the kernel.
    pub fn to_u64(self) -> u64 {
        u64::from(self.generation) << 32 | u64::from(self.slot)
    }

    /// The handle for which [`SlabKey::to_u64`] gave this number.
    pub fn from_u64(token: u64) -> SlabKey {
        SlabKey { slot: token as u32, generation: (token >> 32) as u32 }
    }

    /// The index of the slot. Indices are dense and are reused after a removal.
    pub fn slot(self) -> usize {
        self.slot as usize
    }
}

/// Values of type `T` in slots. The slot that was freed last is reused first. Generations start again after
/// 2^31 reuses of a slot.
#[derive(Debug)]
pub struct Slab<T> {
    slots: Vec<(u32, Option<T>)>,
    free: Vec<u32>,
    /// The generation of new slots. It is greater than those of all slots whose memory was freed.
    generation_first: u32,
}

/// Slots that an empty slab may keep.
pub const SLOTS_KEPT: usize = 64;

impl<T> Default for Slab<T> {
    fn default() -> Self {
        Slab { slots: Vec::new(), free: Vec::new(), generation_first: 0 }
    }
}

impl<T> Slab<T> {
    /// Stores a value and returns its handle.
    pub fn insert(&mut self, value: T) -> SlabKey {
        if let Some(slot) = self.free.pop() {
            if let Some(next) = self.free.last() {
                prefetch::whole(&self.slots[*next as usize]);
            }
            let entry = &mut self.slots[slot as usize];
            entry.1 = Some(value);
            return SlabKey { slot, generation: entry.0 };
        }
        let slot = u32::try_from(self.slots.len()).expect("fewer than 2^32 slots");
        self.slots.push((self.generation_first, Some(value)));
        SlabKey { slot, generation: self.generation_first }
    }

    /// The value of a valid handle.
    #[inline]
    pub fn get(&self, key: SlabKey) -> Option<&T> {
        self.slots.get(key.slot()).filter(|s| s.0 == key.generation).and_then(|s| s.1.as_ref())
    }

    /// A mutable reference to the value of a valid handle.
    #[inline]
    pub fn get_mut(&mut self, key: SlabKey) -> Option<&mut T> {
        self.slots.get_mut(key.slot()).filter(|s| s.0 == key.generation).and_then(|s| s.1.as_mut())
    }

    /// Removes and returns the value. The handle and its copies are invalid from then on.
    pub fn remove(&mut self, key: SlabKey) -> Option<T> {
        let entry = self.slots.get_mut(key.slot()).filter(|s| s.0 == key.generation)?;
        let value = entry.1.take()?;
        // Generations wrap at 2^31, so the top bit of `SlabKey::to_u64` is always clear.
        entry.0 = (entry.0 + 1) & 0x7fff_ffff;
        self.free.push(key.slot);
        Some(value)
    }

    /// Frees the memory of an empty slab that has more than [`SLOTS_KEPT`] slots. Old handles stay invalid.
    pub fn trim(&mut self) {
        if !self.is_empty() || self.slots.len() <= SLOTS_KEPT {
            return;
        }
        self.generation_first = self.slots.iter().map(|slot| slot.0).max().expect("there are slots");
        self.slots = Vec::new();
        self.free = Vec::new();
    }

    /// The number of stored values.
    pub fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// True if no value is stored.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// All values with their handles, in the order of the slots.
    pub fn iter(&self) -> impl Iterator<Item = (SlabKey, &T)> {
        self.slots.iter().enumerate().filter_map(|(slot, (generation, value))| {
            value.as_ref().map(|v| (SlabKey { slot: slot as u32, generation: *generation }, v))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_handle_finds_nothing() {
        let mut slab = Slab::default();
        let first = slab.insert("a");
        assert_eq!(slab.remove(first), Some("a"));
        let second = slab.insert("b");
        assert_eq!(first.slot(), second.slot());
        assert_eq!(slab.get(first), None);
        assert_eq!(slab.remove(first), None);
        assert_eq!(slab.get(SlabKey::from_u64(second.to_u64())), Some(&"b"));
        assert_eq!(slab.len(), 1);
    }

    #[test]
    fn a_trimmed_slab_knows_no_old_handle() {
        let mut slab = Slab::default();
        let old: Vec<SlabKey> = (0..1_000).map(|number| slab.insert(number)).collect();
        let first = old[0];
        slab.remove(first);
        let reused = slab.insert(1_000);
        for key in old[1..].iter().chain([&reused]) {
            assert!(slab.remove(*key).is_some());
        }
        slab.trim();
        assert_eq!(slab.slots.capacity(), 0);
        let new = slab.insert(7);
        assert!(old.iter().chain([&reused]).all(|key| slab.get(*key).is_none()));
        assert_eq!(slab.get(new), Some(&7));
    }
}
