//! Finds the heaviest of any number of names in bounded memory, by several measures at once.
//!
//! This is the Space-Saving algorithm, with batched evictions. A new name is ranked as if it already had the count
//! of the heaviest evicted name, because it may be that one. So a name with more than `1 / kept` of a measure's
//! total is never lost. The reported counts are those since the name was last inserted, and are thus never too
//! high.

use std::sync::Arc;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::add;

/// Names with `N` counts each.
#[derive(Clone, Debug)]
pub struct TopKSketch<const N: usize> {
    rows: HashMap<Arc<[u8]>, SketchRow<N>, FixedState>,
    /// The number of names that an eviction keeps for each measure.
    kept: usize,
    /// For each measure, an upper bound on the count of any name without a row.
    evicted: [u64; N],
}

#[derive(Clone, Copy, Debug)]
struct SketchRow<const N: usize> {
    counts: [u64; N],
    /// An upper bound on the name's counts before this row was inserted.
    earlier: [u64; N],
}

impl<const N: usize> SketchRow<N> {
    /// An upper bound on the name's true count for the counter with index `measure`.
    fn rank(&self, measure: usize) -> u64 {
        self.counts[measure].saturating_add(self.earlier[measure])
    }
}

impl<const N: usize> TopKSketch<N> {
    /// An empty sketch. For each of the `N` counters it keeps at least the `kept` names with the highest counts, and in
    /// total at most `2 * N * kept` names.
    pub fn new(kept: usize) -> TopKSketch<N> {
        TopKSketch { rows: HashMap::default(), kept, evicted: [0; N] }
    }

    /// Adds counts to a name. A new name first triggers an eviction if the sketch is full.
    pub fn add(&mut self, name: &[u8], counts: &[u64; N]) {
        if let Some(row) = self.rows.get_mut(name) {
            return add(&mut row.counts, counts);
        }
        if self.rows.len() >= 2 * N * self.kept {
            self.evict();
        }
        self.rows.insert(name.into(), SketchRow { counts: *counts, earlier: self.evicted });
    }

    /// Adds all names of another sketch, after mapping their counts with `convert`.
    pub fn merge(&mut self, other: &TopKSketch<N>, convert: impl Fn([u64; N]) -> [u64; N]) {
        other.iter().for_each(|(name, counts)| self.add(name, &convert(counts)));
    }

    /// Drops the names that are not among the `kept` heaviest by any measure, and raises `evicted` to their rank.
    fn evict(&mut self) {
        // A name stays if it has more than this of any measure.
        let bounds: [u64; N] = std::array::from_fn(|measure| {
            let mut ranks: Vec<u64> = self.rows.values().map(|row| row.rank(measure)).collect();
            *ranks.select_nth_unstable_by(self.kept, |a, b| b.cmp(a)).1
        });
        self.rows.retain(|_, row| (0..N).any(|measure| row.rank(measure) > bounds[measure]));
        self.evicted = std::array::from_fn(|measure| self.evicted[measure].max(bounds[measure]));
    }

    /// True if no name was ever evicted, so that all counts are complete.
    pub fn is_exact(&self) -> bool {
        self.evicted == [0; N]
    }

    /// All names with their counts, in no particular order.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], [u64; N])> {
        self.rows.iter().map(|(name, row)| (&name[..], row.counts))
    }

    /// The names that are among the `count` heaviest by any measure, sorted by name.
    pub fn heaviest(&self, count: usize) -> Vec<(&[u8], [u64; N])> {
        let (mut all, mut heaviest): (Vec<_>, Vec<_>) = (self.iter().collect(), Vec::new());
        for measure in 0..N {
            all.sort_unstable_by_key(|(name, counts)| (std::cmp::Reverse(counts[measure]), *name));
            heaviest.extend(all.iter().take(count).filter(|(_, counts)| counts[measure] > 0));
        }
        heaviest.sort_unstable();
        heaviest.dedup();
        heaviest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_stdx::prng::Prng;

    #[test]
    fn few_names_are_counted_exactly() {
        let mut sketch = TopKSketch::new(2);
        for (name, counts) in [("a", [1, 9]), ("b", [5, 0]), ("c", [2, 2]), ("a", [1, 1])] {
            sketch.add(name.as_bytes(), &counts);
        }
        assert!(sketch.is_exact());
        assert_eq!(sketch.heaviest(1), [(&b"a"[..], [2, 10]), (b"b", [5, 0])]);
    }

    #[test]
    fn a_heavy_name_that_comes_late_and_in_small_parts_is_found() {
        const KEPT: usize = 8;
        for seed in 0..5 {
            let (mut sketch, mut prng) = (TopKSketch::new(KEPT), Prng::new(seed));
            (0..4 * KEPT).for_each(|early| sketch.add(format!("early{early}").as_bytes(), &[100, 100]));
            let mut truth = 0;
            for _ in 0..20_000 {
                let is_heavy = prng.chance(1, 4);
                truth += u64::from(is_heavy);
                let name = if is_heavy { "heavy".to_owned() } else { prng.next_u64().to_string() };
                sketch.add(name.as_bytes(), &[u64::from(!is_heavy), 1]);
                assert!(sketch.iter().count() <= 4 * KEPT);
            }
            let (_, found) =
                sketch.heaviest(1).into_iter().find(|(name, _)| *name == b"heavy").expect("it is there");
            assert!(truth / 2 < found[1] && found[1] <= truth, "{found:?} of {truth}");
            assert!(!sketch.is_exact());
        }
    }
}
