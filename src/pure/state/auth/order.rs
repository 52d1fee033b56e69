//! The order in which etcd keeps the permissions of a role.
//!
//! etcd sorts them only by key, with Go's unstable `sort.Sort`, and a later grant checks only the first permission
//! for its key. The order of several permissions for one key therefore decides what a grant changes. If members
//! differed in this order, their permissions would diverge. This module follows the pattern-defeating quicksort of
//! Go 1.19 and newer step by step, so that equal elements get the same order.

/// Ranges up to this length use insertion sort.
const SHORT: usize = 12;
/// From this length on, the pivot is a median of medians, and a partial insertion sort is tried.
const LONG: usize = 50;
/// The number of out-of-order elements that a partial insertion sort fixes before it fails.
const REPAIRED_MAX: usize = 5;
/// The number of swaps during pivot selection if a long range is in descending order.
const EXCHANGES_MAX: u32 = 12;

/// Sorts like `sort.Sort`. `is_less` compares two elements.
pub(super) fn sort<T>(items: &mut [T], is_less: impl Fn(&T, &T) -> bool) {
    let length = items.len();
    if length > 1 {
        PdqSorter { items, is_less }.sort(0, length, usize::BITS - length.leading_zeros());
    }
}

struct PdqSorter<'a, T, F> {
    items: &'a mut [T],
    is_less: F,
}

impl<T, F: Fn(&T, &T) -> bool> PdqSorter<'_, T, F> {
    fn less(&self, one: usize, other: usize) -> bool {
        (self.is_less)(&self.items[one], &self.items[other])
    }

    /// Sorts `from..to`. After `bad_pivots_left` bad pivots it falls back to heapsort.
    fn sort(&mut self, mut from: usize, mut to: usize, mut bad_pivots_left: u32) {
        let (mut was_balanced, mut was_partitioned) = (true, true);
        while to - from > SHORT {
            if bad_pivots_left == 0 {
                return self.sort_by_heap(from, to);
            }
            if !was_balanced {
                self.break_patterns(from, to);
                bad_pivots_left -= 1;
            }
            let length = to - from;
            let (mut pivot, exchanges) = self.choose_pivot(from, to);
            let mut seems_sorted = exchanges == 0;
            if exchanges == EXCHANGES_MAX {
                self.items[from..to].reverse();
                pivot = to - 1 - (pivot - from);
                seems_sorted = true;
            }
            if was_balanced && was_partitioned && seems_sorted && self.partial_insertion_sort(from, to) {
                return;
            }
            // No element before the range is greater than one inside it, so the pivot is the range's minimum.
            if from > 0 && !self.less(from - 1, pivot) {
                from = self.partition_equal(from, to, pivot);
                continue;
            }
            let middle;
            (middle, was_partitioned) = self.partition(from, to, pivot);
            let (before, behind) = (middle - from, to - middle);
            was_balanced = before.min(behind) >= length / 8;
            if before < behind {
                self.sort(from, middle, bad_pivots_left);
                from = middle + 1;
            } else {
                self.sort(middle + 1, to, bad_pivots_left);
                to = middle;
            }
        }
        for end in from + 1..to.max(from + 1) {
            self.insert(end, from);
        }
    }

    /// One insertion sort step: moves the element at `at` left past all greater elements, but not before `first`.
    fn insert(&mut self, mut at: usize, first: usize) {
        while at > first && self.less(at, at - 1) {
            self.items.swap(at, at - 1);
            at -= 1;
        }
    }

    fn sort_by_heap(&mut self, from: usize, to: usize) {
        let length = to - from;
        for root in (0..=(length - 1) / 2).rev() {
            self.sift_down(root, length, from);
        }
        for last in (0..length).rev() {
            self.items.swap(from, from + last);
            self.sift_down(0, last, from);
        }
    }

    /// Restores the max-heap below `root`. The heap is the `length` elements starting at `from`, and `root` is an index
    /// within the heap.
    fn sift_down(&mut self, mut root: usize, length: usize, from: usize) {
        loop {
            let mut child = 2 * root + 1;
            if child >= length {
                return;
            }
            if child + 1 < length && self.less(from + child, from + child + 1) {
                child += 1;
            }
            if !self.less(from + root, from + child) {
                return;
            }
            self.items.swap(from + root, from + child);
            root = child;
        }
    }

    /// Swaps three elements in the middle with pseudorandom others. The choice depends only on the length.
    fn break_patterns(&mut self, from: usize, to: usize) {
        let length = to - from;
        let mask = (1_u64 << (u64::BITS - (length as u64).leading_zeros())) - 1;
        let middle = from + length / 4 * 2;
        let mut random = length as u64;
        for at in middle - 1..=middle + 1 {
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            let other = (random & mask) as usize;
            self.items.swap(at, from + if other >= length { other - length } else { other });
        }
    }

    /// Returns the position of the pivot, and the number of swaps that would have sorted the sampled elements.
    fn choose_pivot(&self, from: usize, to: usize) -> (usize, u32) {
        let (quarter, mut exchanges) = ((to - from) / 4, 0);
        let mut some = [from + quarter, from + 2 * quarter, from + 3 * quarter];
        if to - from >= LONG {
            some = some.map(|at| self.median([at - 1, at, at + 1], &mut exchanges));
        }
        let pivot = self.median(some, &mut exchanges);
        (pivot, exchanges)
    }

    /// Returns the position of the median of three elements, without moving any. Adds the swaps that would sort
    /// them to `exchanges`.
    fn median(&self, [mut a, mut b, mut c]: [usize; 3], exchanges: &mut u32) -> usize {
        let mut order = |one: &mut usize, other: &mut usize| {
            if self.less(*other, *one) {
                std::mem::swap(one, other);
                *exchanges += 1;
            }
        };
        order(&mut a, &mut b);
        order(&mut b, &mut c);
        order(&mut a, &mut b);
        b
    }

    /// Sorts a range with few out-of-order elements. False if there are more, or if the range is too short.
    fn partial_insertion_sort(&mut self, from: usize, to: usize) -> bool {
        let mut at = from + 1;
        for _ in 0..REPAIRED_MAX {
            while at < to && !self.less(at, at - 1) {
                at += 1;
            }
            if at == to {
                return true;
            }
            if to - from < LONG {
                return false;
            }
            self.items.swap(at, at - 1);
            if at - from >= 2 {
                // Go stops at the first element of the whole list, not of the range. The result is the same,
                // because no element before the range is greater.
                self.insert(at - 1, 0);
            }
            let mut next = at + 1;
            while next < to && self.less(next, next - 1) {
                self.items.swap(next, next - 1);
                next += 1;
            }
        }
        false
    }

    /// Moves all elements that equal the pivot to the front, when the pivot is the smallest element. Returns
    /// the position after them.
    fn partition_equal(&mut self, from: usize, to: usize, pivot: usize) -> usize {
        self.items.swap(from, pivot);
        let (mut left, mut right) = (from + 1, to - 1);
        loop {
            while left <= right && !self.less(from, left) {
                left += 1;
            }
            while left <= right && self.less(from, right) {
                right -= 1;
            }
            if left > right {
                return left;
            }
            self.items.swap(left, right);
            left += 1;
            right -= 1;
        }
    }

    /// Moves the elements that are less than the pivot before it. Returns the new position of the pivot, and
    /// whether the range was already partitioned.
    fn partition(&mut self, from: usize, to: usize, pivot: usize) -> (usize, bool) {
        self.items.swap(from, pivot);
        let (mut left, mut right, mut was_partitioned) = (from + 1, to - 1, true);
        loop {
            while left <= right && self.less(left, from) {
                left += 1;
            }
            while left <= right && !self.less(right, from) {
                right -= 1;
            }
            if left > right {
                self.items.swap(right, from);
                return (right, was_partitioned);
            }
            self.items.swap(left, right);
            left += 1;
            right -= 1;
            was_partitioned = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::sort;

    /// The number of elements, the kind of input order, and a hash of the order that Go 1.26 produces.
    const BY_GO: [(usize, u32, u32); 36] = [
        (12, 0, 0x6382_dc47),
        (12, 1, 0x292a_0633),
        (12, 2, 0x0acf_b24b),
        (12, 3, 0x4a50_9959),
        (13, 0, 0xf3f8_03dd),
        (13, 1, 0x6ed0_dc23),
        (13, 2, 0x50bf_503d),
        (13, 3, 0x51e1_60cf),
        (20, 0, 0x3ded_0d29),
        (20, 1, 0x908a_e5a1),
        (20, 2, 0xab13_f0bb),
        (20, 3, 0x646f_d881),
        (49, 0, 0x2b88_2649),
        (49, 1, 0xc9ea_4f0b),
        (49, 2, 0xf0ef_abbd),
        (49, 3, 0x0b15_07eb),
        (50, 0, 0x0b4f_3f46),
        (50, 1, 0x2dff_f97e),
        (50, 2, 0x140e_9ec6),
        (50, 3, 0x81c6_86bc),
        (51, 0, 0x4fb0_e15e),
        (51, 1, 0xe804_a650),
        (51, 2, 0x7e3d_7858),
        (51, 3, 0xd985_d18a),
        (100, 0, 0x069a_0d53),
        (100, 1, 0x72af_b863),
        (100, 2, 0x0fdb_6949),
        (100, 3, 0x83f9_eb2f),
        (500, 0, 0x9497_e793),
        (500, 1, 0x0057_cc4f),
        (500, 2, 0xf91e_8a39),
        (500, 3, 0xd303_655f),
        (3000, 0, 0xb43c_9f0f),
        (3000, 1, 0x2a52_127b),
        (3000, 2, 0xf523_ba55),
        (3000, 3, 0x6721_2071),
    ];

    #[test]
    fn equals_are_where_go_puts_them() {
        for (count, kind, expected) in BY_GO {
            let mut random = count as u32 * 4 + kind + 1;
            let mut items: Vec<(usize, usize)> = Vec::new();
            for number in 0..count {
                random = random.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
                let key = match kind {
                    2 => (count - number) / 2,
                    3 => number % 17,
                    _ => (random >> 16) as usize % (count / 3 + 1),
                };
                items.push((key, number));
                if kind == 1 {
                    sort(&mut items, |one, other| one.0 < other.0);
                }
            }
            sort(&mut items, |one, other| one.0 < other.0);
            assert!(items.is_sorted_by_key(|item| item.0), "{count} {kind}");
            let mix = |hash: u32, item: &(usize, usize)| (hash ^ item.1 as u32).wrapping_mul(16_777_619);
            assert_eq!(items.iter().fold(2_166_136_261, mix), expected, "{count} {kind}");
        }
    }
}
