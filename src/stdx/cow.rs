//! An ordered map whose old versions stay readable: a B+tree with copy-on-write nodes.
//!
//! Owns: [`CowMap`], its nodes and the totals that they contain. Positions are given as predicates that are true
//! for the first keys and false for the others. Values, ranks and weights are found in O(log n), and
//! iteration can skip entries without weight.
//! Always true: a clone never changes. Keys are strictly ascending. The totals of a node are those of its
//! entries. The same operations give the same nodes.
//! Not here: the meaning of keys and weights.
//!
//! Cloning takes O(1). A change copies those nodes on its path that are shared with a clone, and edits the
//! others in place. So a batch of changes between two clones copies each node at most once.

use std::cmp::Ordering;
use std::sync::Arc;

/// The maximum number of entries in a leaf, and of children in an inner node.
const FANOUT: usize = 32;
/// A node with fewer entries is merged with its neighbour, or gets some of the neighbour's entries.
const FILL_MIN: usize = FANOUT / 4;

/// The weight of a value, which is part of the totals in the nodes.
pub trait Weighted {
    /// The weight. It is 0 in maps that do not need it.
    fn weight(&self) -> u64 {
        0
    }
}

/// Shared values have no weight.
impl<T: ?Sized> Weighted for Arc<T> {}

/// The totals of consecutive entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryTotals {
    /// The number of entries.
    pub entries: u64,
    /// The sum of their weights.
    pub weight: u64,
}

impl EntryTotals {
    fn add(&mut self, other: EntryTotals) {
        self.entries += other.entries;
        self.weight += other.weight;
    }

    fn subtract(&mut self, other: EntryTotals) {
        self.entries -= other.entries;
        self.weight -= other.weight;
    }
}

/// The change in the ancestors' totals after an insertion. Recomputing the totals would read all sibling nodes,
/// most of which are not in the cache.
#[derive(Clone, Copy)]
struct TotalsChange {
    entries: u64,
    weight_new: u64,
    weight_old: u64,
}

impl TotalsChange {
    /// The change from inserting a value of weight `weight_new`. `replaced` is the key's previous value, if it had
    /// one.
    fn of<V: Weighted>(weight_new: u64, replaced: Option<&V>) -> TotalsChange {
        let weight_old = replaced.map_or(0, Weighted::weight);
        TotalsChange { entries: u64::from(replaced.is_none()), weight_new, weight_old }
    }

    fn apply(self, totals: &mut EntryTotals) {
        totals.entries += self.entries;
        totals.weight = totals.weight + self.weight_new - self.weight_old;
    }
}

/// An ordered map that can be cloned in O(1).
#[derive(Clone, Debug)]
pub struct CowMap<K, V> {
    root: Arc<CowNode<K, V>>,
    totals: EntryTotals,
}

#[derive(Clone, Debug)]
enum CowNode<K, V> {
    Leaf(Vec<(K, V)>),
    Inner(Vec<CowChild<K, V>>),
}

#[derive(Clone, Debug)]
struct CowChild<K, V> {
    /// The first key of the subtree.
    first: K,
    totals: EntryTotals,
    node: Arc<CowNode<K, V>>,
}

impl<K, V> Default for CowMap<K, V> {
    fn default() -> Self {
        CowMap { root: Arc::new(CowNode::Leaf(Vec::new())), totals: EntryTotals::default() }
    }
}

impl<K, V> CowMap<K, V> {
    /// The number of entries and the sum of their weights.
    pub fn totals(&self) -> EntryTotals {
        self.totals
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.totals.entries as usize
    }

    /// True if there are no entries.
    pub fn is_empty(&self) -> bool {
        self.totals.entries == 0
    }

    /// Finds the entry for which `compare(key)` is `Equal`. The result has to be `Less` for all keys before
    /// it and `Greater` for all keys after it.
    pub fn find(&self, compare: impl Fn(&K) -> Ordering) -> Option<(&K, &V)> {
        let mut node = &*self.root;
        loop {
            match node {
                CowNode::Inner(children) => {
                    let after = children.partition_point(|c| compare(&c.first) != Ordering::Greater);
                    node = &children[after.checked_sub(1)?].node;
                }
                CowNode::Leaf(items) => {
                    let at = items.binary_search_by(|item| compare(&item.0)).ok()?;
                    return Some((&items[at].0, &items[at].1));
                }
            }
        }
    }

    /// Finds the last entry for which `before` is true. It has to be true for the first keys and false for
    /// all others.
    pub fn last_while(&self, before: impl Fn(&K) -> bool) -> Option<(&K, &V)> {
        let mut node = &*self.root;
        loop {
            match node {
                CowNode::Inner(children) => {
                    let after = children.partition_point(|c| before(&c.first));
                    node = &children[after.checked_sub(1)?].node;
                }
                CowNode::Leaf(items) => {
                    let after = items.partition_point(|item| before(&item.0));
                    let (key, value) = items.get(after.checked_sub(1)?)?;
                    return Some((key, value));
                }
            }
        }
    }

    /// Finds the last entry for which `before` is true, with the totals of the entries before it.
    pub fn ranked_last_while(&self, before: impl Fn(&K) -> bool) -> Option<(EntryTotals, &K, &V)>
    where
        V: Weighted,
    {
        let mut totals = EntryTotals::default();
        let mut node = &*self.root;
        loop {
            match node {
                CowNode::Inner(children) => {
                    let last = children.partition_point(|c| before(&c.first)).checked_sub(1)?;
                    children[..last].iter().for_each(|c| totals.add(c.totals));
                    node = &children[last].node;
                }
                CowNode::Leaf(items) => {
                    let last = items.partition_point(|item| before(&item.0)).checked_sub(1)?;
                    totals.add(sum_items(&items[..last]));
                    return Some((totals, &items[last].0, &items[last].1));
                }
            }
        }
    }

    /// Iterates over the entries in order, starting with the first one for which `before` is false.
    pub fn iter_from(&self, before: impl Fn(&K) -> bool) -> Iter<'_, K, V> {
        let mut iter = Iter { path: Vec::with_capacity(8), leaf: &[], weighted: false };
        let mut node = &*self.root;
        loop {
            match node {
                CowNode::Inner(children) => {
                    let at = children.partition_point(|c| before(&c.first)).saturating_sub(1);
                    iter.path.push(&children[at + 1..]);
                    node = &children[at].node;
                }
                CowNode::Leaf(items) => {
                    iter.leaf = &items[items.partition_point(|item| before(&item.0))..];
                    return iter;
                }
            }
        }
    }

    /// Iterates over all entries in order.
    pub fn iter(&self) -> Iter<'_, K, V> {
        self.iter_from(|_| false)
    }
}

impl<K: Ord, V> CowMap<K, V> {
    /// The value of `key`.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.find(|k| k.cmp(key)).map(|(_, value)| value)
    }
}

impl<K: Ord + Clone, V: Clone + Weighted> CowMap<K, V> {
    /// Builds a map in O(n) from entries whose keys are strictly ascending. The nodes are not quite full, so
    /// that some entries can be added.
    pub fn from_sorted(items: Vec<(K, V)>) -> CowMap<K, V> {
        const FILL: usize = FANOUT - FANOUT / 8;
        debug_assert!(items.is_sorted_by(|a, b| a.0 < b.0), "the keys ascend strictly");
        if items.is_empty() {
            return CowMap::default();
        }
        let totals = sum_items(&items);
        let mut items = items.into_iter();
        let mut level: Vec<CowChild<K, V>> = Vec::with_capacity(items.len().div_ceil(FILL));
        while items.len() > 0 {
            let mut leaf = Vec::with_capacity(FANOUT + 1);
            leaf.extend(items.by_ref().take(FILL));
            level.push(CowChild {
                first: leaf[0].0.clone(),
                totals: sum_items(&leaf),
                node: Arc::new(CowNode::Leaf(leaf)),
            });
        }
        while level.len() > 1 {
            let mut children = std::mem::take(&mut level).into_iter();
            while children.len() > 0 {
                let mut inner = Vec::with_capacity(FANOUT + 1);
                inner.extend(children.by_ref().take(FILL));
                let (first, node) = (inner[0].first.clone(), CowNode::Inner(inner));
                level.push(CowChild { first, totals: sum_node(&node), node: Arc::new(node) });
            }
        }
        let root = level.pop().expect("there is at least one leaf").node;
        CowMap { root, totals }
    }

    /// Sets the value of `key` and returns the previous one.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let weight = value.weight();
        let (replaced, split) = insert(&mut self.root, key, value);
        TotalsChange::of(weight, replaced.as_ref()).apply(&mut self.totals);
        if let Some(right) = split {
            let mut left_totals = self.totals;
            left_totals.subtract(right.totals);
            let left = std::mem::replace(&mut self.root, Arc::new(CowNode::Leaf(Vec::new())));
            let first = first_key(&left).expect("a split leaves both halves filled").clone();
            let mut children = Vec::with_capacity(FANOUT + 1);
            children.push(CowChild { first, totals: left_totals, node: left });
            children.push(right);
            self.root = Arc::new(CowNode::Inner(children));
        }
        replaced
    }

    /// Changes the value of the last entry for which `before` is true. `None` if there is no such entry.
    pub fn change_last_while<R>(
        &mut self,
        before: impl Fn(&K) -> bool,
        change: impl FnOnce(&mut V) -> R,
    ) -> Option<R> {
        // The entry is looked up first, so that no nodes are copied if it does not exist.
        self.last_while(&before)?;
        let (result, weights) = change_last(&mut self.root, &before, change);
        weights.apply(&mut self.totals);
        Some(result)
    }

    /// Removes `key` and returns its value.
    pub fn remove(&mut self, key: &K) -> Option<V> {
        // The entry is looked up first, so that no nodes are copied if it does not exist.
        self.get(key)?;
        let removed = remove(&mut self.root, key);
        if let CowNode::Inner(children) = &*self.root
            && children.len() == 1
        {
            let only = Arc::clone(&children[0].node);
            self.root = only;
        }
        self.totals = sum_node(&self.root);
        removed
    }
}

fn sum_items<K, V: Weighted>(items: &[(K, V)]) -> EntryTotals {
    EntryTotals { entries: items.len() as u64, weight: items.iter().map(|item| item.1.weight()).sum() }
}

fn sum_node<K, V: Weighted>(node: &CowNode<K, V>) -> EntryTotals {
    match node {
        CowNode::Leaf(items) => sum_items(items),
        CowNode::Inner(children) => {
            let mut totals = EntryTotals::default();
            children.iter().for_each(|c| totals.add(c.totals));
            totals
        }
    }
}

fn first_key<K, V>(node: &CowNode<K, V>) -> Option<&K> {
    match node {
        CowNode::Leaf(items) => items.first().map(|item| &item.0),
        CowNode::Inner(children) => children.first().map(|c| &c.first),
    }
}

fn node_len<K, V>(node: &CowNode<K, V>) -> usize {
    match node {
        CowNode::Leaf(items) => items.len(),
        CowNode::Inner(children) => children.len(),
    }
}

/// The position at which a full node is split after an insertion at `at`. When keys are inserted in ascending
/// order, the left node stays almost full.
fn split_point(len: usize, at: usize) -> usize {
    if at + 1 == len { len - FANOUT / 8 } else { len / 2 }
}

fn split_off<T>(items: &mut Vec<T>, at: usize) -> Vec<T> {
    let mut right = Vec::with_capacity(FANOUT + 1);
    right.extend(items.drain(at..));
    right
}

/// Gives mutable access to a node. A shared node is copied first, with spare capacity for growth.
fn make_writable<K: Clone, V: Clone + Weighted>(node: &mut Arc<CowNode<K, V>>) -> &mut CowNode<K, V> {
    fn copy<T: Clone>(items: &[T]) -> Vec<T> {
        // Most leases have a map of their own with a single key, which must not take a whole leaf.
        let mut copied =
            Vec::with_capacity(if items.len() < FANOUT / 8 { items.len() + 1 } else { FANOUT + 1 });
        copied.extend_from_slice(items);
        copied
    }
    if Arc::get_mut(node).is_none() {
        *node = Arc::new(match &**node {
            // Copying a value often changes its reference count, and each such change would stall on a cache miss.
            // Reading all values first lets the CPU overlap the misses.
            CowNode::Leaf(items) => {
                std::hint::black_box(sum_items(items));
                CowNode::Leaf(copy(items))
            }
            CowNode::Inner(children) => {
                let counts = children.iter().map(|child| Arc::strong_count(&child.node));
                std::hint::black_box(counts.fold(0, usize::wrapping_add));
                CowNode::Inner(copy(children))
            }
        });
    }
    Arc::get_mut(node).expect("it is shared with nobody, or was just made")
}

/// Inserts an entry below `node`. Returns the replaced value, and the right half of the node if it had to
/// be split.
fn insert<K: Ord + Clone, V: Clone + Weighted>(
    node: &mut Arc<CowNode<K, V>>,
    key: K,
    value: V,
) -> (Option<V>, Option<CowChild<K, V>>) {
    match make_writable(node) {
        CowNode::Leaf(items) => {
            let at = match items.binary_search_by(|item| item.0.cmp(&key)) {
                Ok(at) => return (Some(std::mem::replace(&mut items[at].1, value)), None),
                Err(at) => at,
            };
            items.insert(at, (key, value));
            if items.len() <= FANOUT {
                return (None, None);
            }
            let right = split_off(items, split_point(items.len(), at));
            let (first, totals) = (right[0].0.clone(), sum_items(&right));
            (None, Some(CowChild { first, totals, node: Arc::new(CowNode::Leaf(right)) }))
        }
        CowNode::Inner(children) => {
            let at = children.partition_point(|c| c.first <= key).saturating_sub(1);
            if key < children[at].first {
                children[at].first = key.clone();
            }
            let weight = value.weight();
            let (replaced, split) = insert(&mut children[at].node, key, value);
            TotalsChange::of(weight, replaced.as_ref()).apply(&mut children[at].totals);
            let Some(split) = split else { return (replaced, None) };
            children[at].totals.subtract(split.totals);
            children.insert(at + 1, split);
            if children.len() <= FANOUT {
                return (replaced, None);
            }
            let right = split_off(children, split_point(children.len(), at + 1));
            let first = right[0].first.clone();
            let node = CowNode::Inner(right);
            (replaced, Some(CowChild { first, totals: sum_node(&node), node: Arc::new(node) }))
        }
    }
}

/// Applies `change` to the last value below `node` whose key satisfies `before`, which must exist. Returns the
/// closure's result, and the change in the totals.
fn change_last<K: Clone, V: Clone + Weighted, R>(
    node: &mut Arc<CowNode<K, V>>,
    before: &impl Fn(&K) -> bool,
    change: impl FnOnce(&mut V) -> R,
) -> (R, TotalsChange) {
    match make_writable(node) {
        CowNode::Leaf(items) => {
            let at = items.partition_point(|item| before(&item.0)) - 1;
            let value = &mut items[at].1;
            let weight_old = value.weight();
            let result = change(value);
            (result, TotalsChange { entries: 0, weight_new: value.weight(), weight_old })
        }
        CowNode::Inner(children) => {
            let at = children.partition_point(|c| before(&c.first)) - 1;
            let (result, weights) = change_last(&mut children[at].node, before, change);
            weights.apply(&mut children[at].totals);
            (result, weights)
        }
    }
}

/// Removes a key that exists below `node`.
fn remove<K: Ord + Clone, V: Clone + Weighted>(node: &mut Arc<CowNode<K, V>>, key: &K) -> Option<V> {
    match make_writable(node) {
        CowNode::Leaf(items) => {
            let at = items.binary_search_by(|item| item.0.cmp(key)).ok()?;
            Some(items.remove(at).1)
        }
        CowNode::Inner(children) => {
            let at = children.partition_point(|c| c.first <= *key).checked_sub(1)?;
            let removed = remove(&mut children[at].node, key);
            refresh(&mut children[at]);
            if node_len(&children[at].node) < FILL_MIN && children.len() > 1 {
                merge_or_rebalance(children, at);
            }
            removed
        }
    }
}

/// Updates the first key and the totals of a child from its node. The first key has to be exact: a removed
/// key must not stay in memory, and `last_while` relies on it.
fn refresh<K: Clone, V: Weighted>(child: &mut CowChild<K, V>) {
    child.totals = sum_node(&child.node);
    if let Some(first) = first_key(&child.node) {
        child.first = first.clone();
    }
}

/// Merges a child that has few entries with a neighbour. If there are too many entries for one node, they are
/// distributed evenly to both.
fn merge_or_rebalance<K: Clone, V: Clone + Weighted>(children: &mut Vec<CowChild<K, V>>, at: usize) {
    let left = if at + 1 < children.len() { at } else { at - 1 };
    let mut right = children.remove(left + 1);
    let target = &mut children[left];
    let rest = match (make_writable(&mut target.node), make_writable(&mut right.node)) {
        (CowNode::Leaf(a), CowNode::Leaf(b)) => join(a, b).map(CowNode::Leaf),
        (CowNode::Inner(a), CowNode::Inner(b)) => join(a, b).map(CowNode::Inner),
        (CowNode::Leaf(_), CowNode::Inner(_)) | (CowNode::Inner(_), CowNode::Leaf(_)) => {
            unreachable!("all leaves are equally deep")
        }
    };
    refresh(target);
    if let Some(rest) = rest {
        right.node = Arc::new(rest);
        refresh(&mut right);
        children.insert(left + 1, right);
    }
}

/// Moves all items to `left`. If they are too many for one node, splits off the second half and returns it.
fn join<T>(left: &mut Vec<T>, right: &mut Vec<T>) -> Option<Vec<T>> {
    left.append(right);
    (left.len() > FANOUT).then(|| split_off(left, left.len() / 2))
}

/// Iterates over the entries of a map in order.
#[derive(Debug)]
pub struct Iter<'a, K, V> {
    /// The remaining children of each inner node on the path to the current leaf.
    path: Vec<&'a [CowChild<K, V>]>,
    leaf: &'a [(K, V)],
    weighted: bool,
}

impl<'a, K, V> Iter<'a, K, V> {
    /// Restricts the iteration to entries with a non-zero weight. Subtrees without any are skipped as a whole.
    pub fn weighted(mut self) -> Iter<'a, K, V> {
        self.weighted = true;
        self
    }

    /// Goes to the next leaf. False at the end of the map.
    fn advance_to_next_leaf(&mut self) -> bool {
        loop {
            let Some(rest) = self.path.last_mut() else { return false };
            let Some((child, others)) = rest.split_first() else {
                self.path.pop();
                continue;
            };
            *rest = others;
            if self.weighted && child.totals.weight == 0 {
                continue;
            }
            match &*child.node {
                CowNode::Inner(children) => self.path.push(children),
                CowNode::Leaf(items) => {
                    self.leaf = items;
                    return true;
                }
            }
        }
    }
}

impl<'a, K, V: Weighted> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<(&'a K, &'a V)> {
        loop {
            let Some(((key, value), rest)) = self.leaf.split_first() else {
                if self.advance_to_next_leaf() {
                    continue;
                }
                return None;
            };
            self.leaf = rest;
            if !self.weighted || value.weight() > 0 {
                return Some((key, value));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::prng::Prng;

    #[derive(Clone, Copy, Debug, PartialEq)]
    struct Mark(u64);

    impl Weighted for Mark {
        fn weight(&self) -> u64 {
            self.0
        }
    }

    /// Checks the order of the keys, the sizes of the nodes, the totals, and that all leaves are
    /// equally deep.
    fn check_node(node: &CowNode<u64, Mark>, depth: usize, depths: &mut Vec<usize>) -> EntryTotals {
        match node {
            CowNode::Leaf(items) => {
                depths.push(depth);
                assert!(items.len() <= FANOUT && items.windows(2).all(|w| w[0].0 < w[1].0));
                sum_items(items)
            }
            CowNode::Inner(children) => {
                assert!(children.len() <= FANOUT && children.len() > 1);
                let mut totals = EntryTotals::default();
                for (at, child) in children.iter().enumerate() {
                    assert_eq!(first_key(&child.node), Some(&child.first));
                    assert!(children.get(at + 1).is_none_or(|next| child.first < next.first));
                    assert_eq!(check_node(&child.node, depth + 1, depths), child.totals);
                    totals.add(child.totals);
                }
                totals
            }
        }
    }

    fn check(map: &CowMap<u64, Mark>, model: &BTreeMap<u64, Mark>, prng: &mut Prng) {
        let mut depths = Vec::new();
        assert_eq!(check_node(&map.root, 0, &mut depths), map.totals());
        assert!(depths.iter().all(|d| *d == depths[0]));
        assert!(map.iter().eq(model.iter()));
        for _ in 0..5 {
            let at = prng.below(1_100);
            assert_eq!(map.get(&at), model.get(&at));
            let before = model.range(..at);
            let weight = before.clone().map(|(_, v)| v.0).sum::<u64>();
            let last = before.clone().next_back();
            let ranked = last.map(|(key, value)| {
                let totals =
                    EntryTotals { entries: before.clone().count() as u64 - 1, weight: weight - value.0 };
                (totals, key, value)
            });
            assert_eq!(map.ranked_last_while(|k| *k < at), ranked);
            assert_eq!(map.last_while(|k| *k < at), last);
            assert!(map.iter_from(|k| *k < at).eq(model.range(at..)));
            assert!(map.iter_from(|k| *k < at).weighted().eq(model.range(at..).filter(|i| i.1.0 > 0)));
        }
    }

    #[test]
    fn equals_an_ordinary_map_and_clones_never_change() {
        for seed in 0..12 {
            let mut prng = Prng::new(seed);
            let (mut map, mut model) = (CowMap::default(), BTreeMap::new());
            let mut held = Vec::new();
            for round in 0..60 {
                // There are growing, shrinking and mixed phases, so that nodes are split, merged
                // and balanced.
                let removals = [1, 9, 5][round % 3];
                for _ in 0..prng.below(120) {
                    let key = prng.below(1_000);
                    if prng.chance(1, 8) {
                        let value = Mark(prng.below(3));
                        let former = map.change_last_while(|k| *k <= key, |v| std::mem::replace(v, value));
                        let expected = model.range_mut(..=key).next_back();
                        assert_eq!(former, expected.map(|(_, v)| std::mem::replace(v, value)));
                    } else if prng.below(10) < removals {
                        assert_eq!(map.remove(&key), model.remove(&key));
                    } else {
                        let value = Mark(prng.below(3));
                        assert_eq!(map.insert(key, value), model.insert(key, value));
                    }
                }
                check(&map, &model, &mut prng);
                held.push((map.clone(), model.clone()));
                if held.len() > 8 {
                    let (old, was) = held.swap_remove(prng.below(8) as usize);
                    check(&old, &was, &mut prng);
                }
            }
        }
    }

    #[test]
    fn ascending_keys_fill_their_nodes() {
        let mut map = CowMap::default();
        (0..10_000).for_each(|key| assert_eq!(map.insert(key, Mark(1)), None));
        let mut depths = Vec::new();
        check_node(&map.root, 0, &mut depths);
        assert!(depths.len() < 10_000 / (FANOUT * 3 / 4), "{} leaves", depths.len());
        (0..10_000).for_each(|key| assert_eq!(map.remove(&key), Some(Mark(1))));
        assert!(map.is_empty() && map.iter().next().is_none());
    }

    #[test]
    fn a_batch_copies_a_node_once() {
        let mut map = CowMap::default();
        (0..1_000_u64).for_each(|key| assert_eq!(map.insert(key * 2, Mark(1)), None));
        let held = map.clone();
        map.insert(501, Mark(1));
        let first = Arc::as_ptr(&map.root);
        assert_ne!(first, Arc::as_ptr(&held.root));
        map.insert(503, Mark(1));
        assert_eq!(first, Arc::as_ptr(&map.root));
    }
}
