//! A growable list stored in pages, so that its values never move.
//!
//! Owns: values by number, which are never removed. Takes and gives: values.
//! Always true: growing allocates one page, whatever the length. A `Vec` would copy all its values, which takes
//! milliseconds, and leave a hole in the heap.
//! Not here: which slots are free.

use std::ops::{Index, IndexMut};

/// A list of values by number.
pub(super) struct PagedList<T> {
    pages: Vec<Vec<T>>,
}

const PAGE_BITS: u32 = 12;
const PAGE_SLOTS: usize = 1 << PAGE_BITS;

impl<T> Default for PagedList<T> {
    fn default() -> Self {
        PagedList { pages: Vec::new() }
    }
}

impl<T> PagedList<T> {
    /// Appends a value and returns its number.
    pub(crate) fn push(&mut self, value: T) -> u32 {
        let number = self.len();
        assert!(number < u32::MAX - PAGE_SLOTS as u32, "fewer than 2^32 values");
        if self.pages.last().is_none_or(|page| page.len() == PAGE_SLOTS) {
            self.pages.push(Vec::with_capacity(PAGE_SLOTS));
        }
        self.pages.last_mut().expect("there is room").push(value);
        number
    }

    /// The number of values.
    pub(crate) fn len(&self) -> u32 {
        let last = self.pages.last().map_or(PAGE_SLOTS, Vec::len);
        (self.pages.len() * PAGE_SLOTS + last - PAGE_SLOTS) as u32
    }

    /// The value with this number.
    pub(crate) fn get(&self, number: u32) -> Option<&T> {
        self.pages.get((number >> PAGE_BITS) as usize)?.get(number as usize % PAGE_SLOTS)
    }
}

impl<T> Index<u32> for PagedList<T> {
    type Output = T;

    fn index(&self, number: u32) -> &T {
        &self.pages[(number >> PAGE_BITS) as usize][number as usize % PAGE_SLOTS]
    }
}

impl<T> IndexMut<u32> for PagedList<T> {
    fn index_mut(&mut self, number: u32) -> &mut T {
        &mut self.pages[(number >> PAGE_BITS) as usize][number as usize % PAGE_SLOTS]
    }
}
