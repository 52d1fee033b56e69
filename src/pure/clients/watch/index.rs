//! Finds the watchers of a key.
//!
//! Owns: the watched keys and intervals, each stored once, and the watchers of each.
//! Takes: an interval and the number of a watcher (a slot that the caller chooses); a key.
//! Gives: the watchers of a key, by class.
//! Always true: a watcher is in exactly one node. The watchers of a node are sorted by class, so a flow never
//! visits another flow's watchers. Each subtree records its greatest interval end.
//! Not here: which events a watcher wants, and when it gets them.
//!
//! Exact keys are found by hash. So are prefixes, with one lookup per prefix length in use. The number of lengths
//! is limited, so many prefixes cost only cache misses. All other intervals are in a treap that is ordered by
//! start and augmented with the greatest end of each subtree.

use std::cmp::Ordering;
use std::hash::{BuildHasher, Hasher};

use foldhash::quality::FixedState;
use hashbrown::HashTable;

use super::pages::PagedList;
use etchd_stdx::prng::Prng;

/// The most distinct prefix lengths that are looked up by hash. Prefixes of other lengths go into the treap.
const HASHED_LENGTHS_MAX: usize = 16;
/// The longest prefix that is looked up by hash, which keeps hashing cheap for long keys. Longer prefixes go into
/// the treap.
const HASHED_PREFIX_BYTES_MAX: usize = 256;

/// The flow that serves a watcher. The watchers within a node are in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatcherClass {
    /// The flow at the newest revision.
    Synced = 0,
    /// The sweep that starts near the newest revision.
    Near = 1,
    /// The sweep that starts far behind.
    Far = 2,
    /// The sweep for watchers that resume after their stream was full.
    Resumed = 3,
    /// Not served by any flow at the moment.
    Resting = 4,
}

const CLASSES: [WatcherClass; 5] = [
    WatcherClass::Synced,
    WatcherClass::Near,
    WatcherClass::Far,
    WatcherClass::Resumed,
    WatcherClass::Resting,
];

/// A watched interval of keys, which is never empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyInterval<'a> {
    /// A single key.
    Point(&'a [u8]),
    /// The half-open range `start..end`, where `start < end`.
    Between(&'a [u8], &'a [u8]),
    /// All keys from this one on.
    From(&'a [u8]),
}

impl KeyInterval<'_> {
    /// True if the interval contains `key`.
    #[cfg(any(test, feature = "internals"))]
    pub fn contains(&self, key: &[u8]) -> bool {
        match *self {
            KeyInterval::Point(point) => key == point,
            KeyInterval::Between(start, end) => start <= key && key < end,
            KeyInterval::From(start) => start <= key,
        }
    }
}

/// The index of all watched intervals.
pub struct WatchIndex {
    nodes: PagedList<IntervalNode>,
    /// The treap links, indexed by node. Only as long as the treap's nodes require.
    links: Vec<TreapLinks>,
    free: Vec<u32>,
    /// The nodes of the kinds `Point` and `Prefix`.
    hashed: HashTable<u32>,
    /// The lengths of the hashed prefixes in ascending order, each with the number of its nodes.
    lengths: Vec<(usize, u32)>,
    /// The root of the treap, which has all other nodes.
    root: u32,
    /// The node and position of each watcher, indexed by watcher number.
    places: Vec<WatcherPosition>,
    hasher: FixedState,
    priorities: Prng,
}

#[derive(Clone, Copy, Debug)]
struct WatcherPosition {
    node: u32,
    position: u32,
}

/// How a node is found, and what its bytes contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NodeKind {
    /// Found by hash. The bytes are the key.
    Point,
    /// Found by hash. The bytes are the prefix, from which the end follows.
    Prefix,
    /// In the treap. The bytes are the start, followed by the end.
    Between,
    /// In the treap. The bytes are the start.
    From,
}

/// A watched interval. It fits one cache line, because with many intervals each lookup misses the cache.
#[derive(Debug)]
#[repr(align(64))]
struct IntervalNode {
    bytes: NodeBytes,
    start_len: u32,
    kind: NodeKind,
    holders: NodeWatchers,
}

const _: () = assert!(size_of::<IntervalNode>() == 64);

/// The start and end of an interval, stored inline if they are short.
#[derive(Debug)]
enum NodeBytes {
    Inline(u8, [u8; INLINE_BYTES]),
    Heap(Box<[u8]>),
}

/// The number of bytes that fill a node up to one cache line.
const INLINE_BYTES: usize = 38;

/// A node's links in the treap.
#[derive(Clone, Copy, Debug)]
struct TreapLinks {
    left: u32,
    right: u32,
    /// The node with the greatest end in this subtree.
    greatest: u32,
    priority: u32,
}

/// The watchers of a node. Most nodes have one.
#[derive(Debug)]
enum NodeWatchers {
    None,
    One(u32, WatcherClass),
    Many(Box<SortedWatchers>),
}

/// Watchers sorted by class. Class c ends at `bounds[c]`, and the last class at the end of the list.
#[derive(Debug, Default)]
struct SortedWatchers {
    watchers: Vec<u32>,
    bounds: [u32; CLASSES.len() - 1],
}

const NIL: u32 = u32::MAX;

impl WatchIndex {
    /// An empty index. The seed affects the hash and the shape of the treap, but never which watchers are
    /// found.
    pub fn new(seed: u64) -> WatchIndex {
        WatchIndex {
            nodes: PagedList::default(),
            links: Vec::new(),
            free: Vec::new(),
            hashed: HashTable::new(),
            lengths: Vec::new(),
            root: NIL,
            places: Vec::new(),
            hasher: FixedState::with_seed(seed),
            priorities: Prng::new(seed),
        }
    }

    /// Adds a watcher with the class `Resting`. Its number must be unused. The caller should reuse small numbers,
    /// because the index's memory grows with the greatest one.
    pub fn insert(&mut self, watcher: u32, interval: KeyInterval<'_>) {
        let node = match self.find(interval) {
            Some(node) => node,
            None => self.insert_node(interval),
        };
        let slot = watcher as usize;
        if self.places.len() <= slot {
            self.places.resize(slot + 1, WatcherPosition { node: NIL, position: 0 });
        }
        assert_eq!(self.places[slot].node, NIL, "a watcher is in one node");
        let holders = &mut self.nodes[node].holders;
        let position = match holders {
            NodeWatchers::None => {
                *holders = NodeWatchers::One(watcher, WatcherClass::Resting);
                0
            }
            NodeWatchers::One(first, class) => {
                let mut many = SortedWatchers { watchers: vec![*first, watcher], bounds: Default::default() };
                for bound in *class as usize..many.bounds.len() {
                    many.bounds[bound] = 1;
                }
                *holders = NodeWatchers::Many(Box::new(many));
                1
            }
            NodeWatchers::Many(many) => {
                many.watchers.push(watcher);
                many.watchers.len() as u32 - 1
            }
        };
        self.places[slot] = WatcherPosition { node, position };
    }

    /// Removes a watcher.
    pub fn remove(&mut self, watcher: u32) {
        self.set_class(watcher, WatcherClass::Resting);
        let WatcherPosition { node, position } = self.places[watcher as usize];
        self.places[watcher as usize].node = NIL;
        let holders = &mut self.nodes[node].holders;
        match holders {
            NodeWatchers::None => unreachable!("the watcher's place names its node"),
            NodeWatchers::One(..) => {
                *holders = NodeWatchers::None;
                self.remove_node(node);
            }
            NodeWatchers::Many(many) => {
                // The last class has no end bound to adjust, so the last watcher can fill the gap.
                many.watchers.swap_remove(position as usize);
                if let Some(moved) = many.watchers.get(position as usize) {
                    self.places[*moved as usize].position = position;
                }
                if let [only] = many.watchers[..] {
                    let class = many.class_at(0);
                    self.places[only as usize].position = 0;
                    *holders = NodeWatchers::One(only, class);
                }
            }
        }
    }

    /// Changes a watcher's class, which says which flow delivers its events.
    pub fn set_class(&mut self, watcher: u32, class: WatcherClass) {
        let WatcherPosition { node, position } = self.places[watcher as usize];
        match &mut self.nodes[node].holders {
            NodeWatchers::None => unreachable!("the watcher's place names its node"),
            NodeWatchers::One(_, current) => *current = class,
            NodeWatchers::Many(many) => {
                let places = &mut self.places;
                many.move_to_class(position, class, |moved, position| {
                    places[moved as usize].position = position
                });
            }
        }
    }

    /// A watcher's interval as the `key` and `range_end` of a request.
    pub fn range_of(&self, watcher: u32) -> (&[u8], Vec<u8>) {
        let node = &self.nodes[self.places[watcher as usize].node];
        let range_end = match node.kind {
            NodeKind::Point => Vec::new(),
            NodeKind::Between => node.end().to_vec(),
            NodeKind::From => vec![0],
            NodeKind::Prefix => {
                let last =
                    node.start().iter().rposition(|&byte| byte != 0xff).expect("such a prefix has an end");
                [&node.start()[..last], &[node.start()[last] + 1]].concat()
            }
        };
        (node.start(), range_end)
    }

    /// The class of a watcher.
    #[cfg(any(test, feature = "internals"))]
    pub fn class(&self, watcher: u32) -> WatcherClass {
        let WatcherPosition { node, position } = self.places[watcher as usize];
        match &self.nodes[node].holders {
            NodeWatchers::None => unreachable!("the watcher's place names its node"),
            NodeWatchers::One(_, class) => *class,
            NodeWatchers::Many(many) => many.class_at(position),
        }
    }

    /// Appends the watchers of `class` whose interval contains `key`, each once. The order depends only on
    /// the earlier calls.
    pub fn collect(&self, key: &[u8], class: WatcherClass, into: &mut Vec<u32>) {
        if let Some(node) = self.find_hashed(NodeKind::Point, key) {
            self.nodes[node].holders.collect(class, into);
        }
        for &(length, _) in &self.lengths {
            let Some(prefix) = key.get(..length) else { break };
            if let Some(node) = self.find_hashed(NodeKind::Prefix, prefix) {
                self.nodes[node].holders.collect(class, into);
            }
        }
        self.collect_in_subtree(self.root, key, class, into);
    }

    /// Loads the hashed nodes for these keys into the CPU cache, and appends one watcher of each to `into`, so that
    /// the caller can load those too. The matches are approximate. Doing this as a batch overlaps the cache misses.
    pub fn prefetch<'a>(&self, keys: impl Iterator<Item = &'a [u8]>, into: &mut Vec<u32>) {
        let first = into.len();
        for key in keys {
            into.extend(self.hashed.find(self.hash(NodeKind::Point, key), |_| true));
            for &(length, _) in &self.lengths {
                let Some(prefix) = key.get(..length) else { break };
                into.extend(self.hashed.find(self.hash(NodeKind::Prefix, prefix), |_| true));
            }
        }
        for slot in &mut into[first..] {
            *slot = match &self.nodes[*slot].holders {
                NodeWatchers::One(watcher, _) => *watcher,
                NodeWatchers::Many(many) => many.watchers[0],
                NodeWatchers::None => unreachable!("a hashed node is held"),
            };
        }
    }

    /// The number of different intervals that are watched.
    pub fn intervals(&self) -> usize {
        self.nodes.len() as usize - self.free.len()
    }

    /// Appends the matching watchers in the treap's subtree at `at`, which may be [`NIL`].
    fn collect_in_subtree(&self, at: u32, key: &[u8], class: WatcherClass, into: &mut Vec<u32>) {
        let Some(node) = self.nodes.get(at) else { return };
        let links = self.links[at as usize];
        if !self.nodes[links.greatest].ends_after(key) {
            return;
        }
        self.collect_in_subtree(links.left, key, class, into);
        if node.start() <= key {
            if node.ends_after(key) {
                node.holders.collect(class, into);
            }
            self.collect_in_subtree(links.right, key, class, into);
        }
    }

    /// The node for exactly this interval, if any watcher has it.
    fn find(&self, interval: KeyInterval<'_>) -> Option<u32> {
        match interval {
            KeyInterval::Point(key) => self.find_hashed(NodeKind::Point, key),
            KeyInterval::Between(start, end) if is_prefix(start, end) => {
                // A prefix that was added when all lengths were in use is in the treap.
                self.find_hashed(NodeKind::Prefix, start).or_else(|| self.find_in_tree(interval))
            }
            KeyInterval::Between(..) | KeyInterval::From(_) => self.find_in_tree(interval),
        }
    }

    fn hash(&self, kind: NodeKind, bytes: &[u8]) -> u64 {
        let mut hasher = self.hasher.build_hasher();
        hasher.write_u8(kind as u8);
        hasher.write(bytes);
        hasher.finish()
    }

    /// The node in the hash table for this exact key or prefix.
    fn find_hashed(&self, kind: NodeKind, bytes: &[u8]) -> Option<u32> {
        if self.hashed.is_empty() {
            return None;
        }
        let equal = |&node: &u32| {
            let node = &self.nodes[node];
            node.kind == kind && node.bytes.as_slice() == bytes
        };
        self.hashed.find(self.hash(kind, bytes), equal).copied()
    }

    fn find_in_tree(&self, interval: KeyInterval<'_>) -> Option<u32> {
        let mut at = self.root;
        while let Some(node) = self.nodes.get(at) {
            at = match compare(interval, node.interval()) {
                Ordering::Less => self.links[at as usize].left,
                Ordering::Greater => self.links[at as usize].right,
                Ordering::Equal => return Some(at),
            };
        }
        None
    }

    /// Counts a prefix of this length for the hash table. Returns false if it is too long or too many lengths are
    /// in use, so that it must go into the treap.
    fn register_prefix_length(&mut self, length: usize) -> bool {
        match self.lengths.binary_search_by_key(&length, |&(length, _)| length) {
            Ok(at) => {
                self.lengths[at].1 += 1;
                true
            }
            Err(at) if self.lengths.len() < HASHED_LENGTHS_MAX && length <= HASHED_PREFIX_BYTES_MAX => {
                self.lengths.insert(at, (length, 1));
                true
            }
            Err(_) => false,
        }
    }

    /// Creates a node without watchers. A key goes into the hash table, and so does a prefix if its length can be
    /// hashed. All other intervals go into the treap.
    fn insert_node(&mut self, interval: KeyInterval<'_>) -> u32 {
        let (kind, start, end) = match interval {
            KeyInterval::Point(key) => (NodeKind::Point, key, &b""[..]),
            KeyInterval::Between(start, end)
                if is_prefix(start, end) && self.register_prefix_length(start.len()) =>
            {
                (NodeKind::Prefix, start, &b""[..])
            }
            KeyInterval::Between(start, end) => (NodeKind::Between, start, end),
            KeyInterval::From(start) => (NodeKind::From, start, &b""[..]),
        };
        let node = IntervalNode {
            bytes: NodeBytes::new(start, end),
            start_len: u32::try_from(start.len()).expect("a key is smaller than a request"),
            kind,
            holders: NodeWatchers::None,
        };
        let at = match self.free.pop() {
            Some(at) => {
                self.nodes[at] = node;
                at
            }
            None => self.nodes.push(node),
        };
        match kind {
            NodeKind::Point | NodeKind::Prefix => {
                let hash = self.hash(kind, start);
                let (nodes, hasher) = (&self.nodes, &self.hasher);
                self.hashed.insert_unique(hash, at, |&other| {
                    let node = &nodes[other];
                    let mut hasher = hasher.build_hasher();
                    hasher.write_u8(node.kind as u8);
                    hasher.write(node.bytes.as_slice());
                    hasher.finish()
                });
            }
            NodeKind::Between | NodeKind::From => {
                let priority = (self.priorities.next_u64() >> 32) as u32;
                let links = TreapLinks { left: NIL, right: NIL, greatest: at, priority };
                if self.links.len() <= at as usize {
                    self.links.resize(at as usize + 1, links);
                }
                self.links[at as usize] = links;
                self.root = self.tree_insert(self.root, at);
            }
        }
        at
    }

    /// Takes the node `at`, which has no watchers left, out of the hash table or the treap, and frees its slot.
    fn remove_node(&mut self, at: u32) {
        let node = &self.nodes[at];
        match node.kind {
            NodeKind::Point | NodeKind::Prefix => {
                let bytes = node.bytes.as_slice();
                let (kind, length, hash) = (node.kind, bytes.len(), self.hash(node.kind, bytes));
                match self.hashed.find_entry(hash, |&other| other == at) {
                    Ok(entry) => drop(entry.remove()),
                    Err(_) => unreachable!("a hashed node is in the table"),
                }
                if kind == NodeKind::Prefix {
                    let of_length = self.lengths.iter().position(|&(other, _)| other == length);
                    let slot = of_length.expect("the length of a hashed prefix is counted");
                    self.lengths[slot].1 -= 1;
                    if self.lengths[slot].1 == 0 {
                        self.lengths.remove(slot);
                    }
                }
            }
            NodeKind::Between | NodeKind::From => self.root = self.tree_remove(self.root, at),
        }
        self.nodes[at].bytes = NodeBytes::new(b"", b"");
        self.free.push(at);
    }

    /// Inserts `new` below `at` and returns the new root of the subtree. The random priorities keep the depth
    /// logarithmic.
    fn tree_insert(&mut self, at: u32, new: u32) -> u32 {
        if at == NIL {
            self.update_greatest_end(new);
            return new;
        }
        let slot = at as usize;
        if compare(self.nodes[new].interval(), self.nodes[at].interval()) == Ordering::Less {
            let left = self.tree_insert(self.links[slot].left, new);
            self.links[slot].left = left;
            if self.links[left as usize].priority > self.links[slot].priority {
                self.links[slot].left = self.links[left as usize].right;
                self.links[left as usize].right = at;
                self.update_greatest_end(at);
                self.update_greatest_end(left);
                return left;
            }
        } else {
            let right = self.tree_insert(self.links[slot].right, new);
            self.links[slot].right = right;
            if self.links[right as usize].priority > self.links[slot].priority {
                self.links[slot].right = self.links[right as usize].left;
                self.links[right as usize].left = at;
                self.update_greatest_end(at);
                self.update_greatest_end(right);
                return right;
            }
        }
        self.update_greatest_end(at);
        at
    }

    /// Removes `gone` from the subtree at `at`, and returns the subtree's new root.
    fn tree_remove(&mut self, at: u32, gone: u32) -> u32 {
        assert_ne!(at, NIL, "a node of the tree is found from its root");
        let slot = at as usize;
        if at == gone {
            return self.tree_merge(self.links[slot].left, self.links[slot].right);
        }
        if compare(self.nodes[gone].interval(), self.nodes[at].interval()) == Ordering::Less {
            self.links[slot].left = self.tree_remove(self.links[slot].left, gone);
        } else {
            self.links[slot].right = self.tree_remove(self.links[slot].right, gone);
        }
        self.update_greatest_end(at);
        at
    }

    /// Joins two subtrees and returns the new root. All intervals of `left` must sort before those of `right`.
    fn tree_merge(&mut self, left: u32, right: u32) -> u32 {
        if left == NIL {
            return right;
        }
        if right == NIL {
            return left;
        }
        if self.links[left as usize].priority > self.links[right as usize].priority {
            let merged = self.tree_merge(self.links[left as usize].right, right);
            self.links[left as usize].right = merged;
            self.update_greatest_end(left);
            left
        } else {
            let merged = self.tree_merge(left, self.links[right as usize].left);
            self.links[right as usize].left = merged;
            self.update_greatest_end(right);
            right
        }
    }

    /// Recalculates the greatest end of a subtree from its children.
    fn update_greatest_end(&mut self, at: u32) {
        let mut greatest = at;
        for child in [self.links[at as usize].left, self.links[at as usize].right] {
            let Some(links) = self.links.get(child as usize) else { continue };
            if self.nodes[links.greatest].ends_beyond(&self.nodes[greatest]) {
                greatest = links.greatest;
            }
        }
        self.links[at as usize].greatest = greatest;
    }

    /// Checks the invariants in the module header. The time grows with the size of the index.
    #[cfg(test)]
    pub fn verify(&self) {
        let mut watchers = 0;
        for at in 0..self.nodes.len() {
            let node = &self.nodes[at];
            let mut holders = Vec::new();
            for class in CLASSES {
                let before = holders.len();
                node.holders.collect(class, &mut holders);
                for &watcher in &holders[before..] {
                    assert_eq!(self.class(watcher), class);
                    assert_eq!(self.places[watcher as usize].node, at);
                }
            }
            assert_eq!(holders.is_empty(), self.free.contains(&at));
            watchers += holders.len();
        }
        assert_eq!(watchers, self.places.iter().filter(|place| place.node != NIL).count());
        let hashed: u32 = self.lengths.iter().map(|&(_, count)| count).sum();
        let prefixes = self.hashed.iter().filter(|&&node| self.nodes[node].kind == NodeKind::Prefix);
        assert_eq!(hashed as usize, prefixes.count());
        assert_eq!(self.verify_below(self.root) + self.hashed.len(), self.intervals());
    }

    /// Checks the subtree at `at`, and returns the number of its nodes.
    #[cfg(test)]
    fn verify_below(&self, at: u32) -> usize {
        let Some(node) = self.nodes.get(at) else { return 0 };
        let links = self.links[at as usize];
        for child in [links.left, links.right] {
            let Some(below) = self.nodes.get(child) else { continue };
            let of_child = self.links[child as usize];
            assert!(of_child.priority <= links.priority);
            assert_eq!(compare(below.interval(), node.interval()) == Ordering::Less, child == links.left);
            let (mine, childs) = (&self.nodes[links.greatest], &self.nodes[of_child.greatest]);
            assert!(!childs.ends_beyond(mine) && !node.ends_beyond(mine));
        }
        1 + self.verify_below(links.left) + self.verify_below(links.right)
    }
}

impl IntervalNode {
    fn start(&self) -> &[u8] {
        &self.bytes.as_slice()[..self.start_len as usize]
    }

    fn end(&self) -> &[u8] {
        &self.bytes.as_slice()[self.start_len as usize..]
    }

    /// True if the interval ends after `key`. Only for nodes in the treap.
    fn ends_after(&self, key: &[u8]) -> bool {
        self.kind == NodeKind::From || key < self.end()
    }

    /// True if the interval ends after that of `other`. Only for nodes in the treap.
    fn ends_beyond(&self, other: &IntervalNode) -> bool {
        match (self.kind, other.kind) {
            (_, NodeKind::From) => false,
            (NodeKind::From, _) => true,
            _ => self.end() > other.end(),
        }
    }

    /// The interval of a node in the treap.
    fn interval(&self) -> KeyInterval<'_> {
        match self.kind {
            NodeKind::Between => KeyInterval::Between(self.start(), self.end()),
            NodeKind::From => KeyInterval::From(self.start()),
            NodeKind::Point | NodeKind::Prefix => unreachable!("hashed nodes are not in the treap"),
        }
    }
}

impl NodeBytes {
    /// Stores `start` followed by `end`.
    fn new(start: &[u8], end: &[u8]) -> NodeBytes {
        let length = start.len() + end.len();
        if length > INLINE_BYTES {
            return NodeBytes::Heap([start, end].concat().into_boxed_slice());
        }
        let mut bytes = [0; INLINE_BYTES];
        bytes[..start.len()].copy_from_slice(start);
        bytes[start.len()..length].copy_from_slice(end);
        NodeBytes::Inline(length as u8, bytes)
    }

    fn as_slice(&self) -> &[u8] {
        match self {
            NodeBytes::Inline(length, bytes) => &bytes[..usize::from(*length)],
            NodeBytes::Heap(bytes) => bytes,
        }
    }
}

impl NodeWatchers {
    /// Appends the node's watchers of this class to `into`.
    fn collect(&self, class: WatcherClass, into: &mut Vec<u32>) {
        match self {
            NodeWatchers::None => {}
            NodeWatchers::One(watcher, current) => {
                if *current == class {
                    into.push(*watcher);
                }
            }
            NodeWatchers::Many(many) => {
                let class = class as usize;
                let first = if class == 0 { 0 } else { many.bounds[class - 1] as usize };
                let end = many.bounds.get(class).map_or(many.watchers.len(), |&bound| bound as usize);
                into.extend_from_slice(&many.watchers[first..end]);
            }
        }
    }
}

impl SortedWatchers {
    fn class_at(&self, position: u32) -> WatcherClass {
        CLASSES[self.bounds.iter().filter(|&&bound| bound <= position).count()]
    }

    /// Moves the watcher at `position` to `class`, with one swap per class boundary crossed. `placed` is called
    /// with each moved watcher and its new position.
    fn move_to_class(&mut self, mut position: u32, class: WatcherClass, mut placed: impl FnMut(u32, u32)) {
        let mut swap = |watchers: &mut Vec<u32>, from: u32, to: u32| {
            watchers.swap(from as usize, to as usize);
            placed(watchers[from as usize], from);
            placed(watchers[to as usize], to);
            to
        };
        let (source, target) = (self.class_at(position) as usize, class as usize);
        for border in source..target {
            self.bounds[border] -= 1;
            position = swap(&mut self.watchers, position, self.bounds[border]);
        }
        for border in (target..source).rev() {
            position = swap(&mut self.watchers, position, self.bounds[border]);
            self.bounds[border] += 1;
        }
    }
}

/// Compares two intervals in the order of the treap: by start, then by end.
fn compare(a: KeyInterval<'_>, b: KeyInterval<'_>) -> Ordering {
    fn parts<'a>(interval: KeyInterval<'a>) -> (&'a [u8], bool, &'a [u8]) {
        match interval {
            KeyInterval::Point(_) => unreachable!("points are not in the treap"),
            KeyInterval::Between(start, end) => (start, false, end),
            KeyInterval::From(start) => (start, true, b""),
        }
    }
    parts(a).cmp(&parts(b))
}

/// True if `start..end` contains exactly the keys that begin with `start`.
fn is_prefix(start: &[u8], end: &[u8]) -> bool {
    let Some(last) = start.iter().rposition(|&byte| byte != 0xff) else { return false };
    end.len() == last + 1 && end[..last] == start[..last] && end[last] == start[last] + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(prng: &mut Prng) -> Vec<u8> {
        let bytes = [0, b'a', b'b', 0xff];
        (0..1 + prng.below(4)).map(|_| bytes[prng.below(4) as usize]).collect()
    }

    #[derive(Clone)]
    enum Owned {
        Point(Vec<u8>),
        Between(Vec<u8>, Vec<u8>),
        From(Vec<u8>),
    }

    impl Owned {
        fn interval(&self) -> KeyInterval<'_> {
            match self {
                Owned::Point(key) => KeyInterval::Point(key),
                Owned::Between(start, end) => KeyInterval::Between(start, end),
                Owned::From(start) => KeyInterval::From(start),
            }
        }
    }

    fn interval(prng: &mut Prng) -> Owned {
        let start = key(prng);
        match prng.below(4) {
            0 => Owned::Point(start),
            1 => {
                let mut end = start.clone();
                while end.last() == Some(&0xff) {
                    end.pop();
                }
                match end.last_mut() {
                    None => Owned::From(start),
                    Some(last) => {
                        *last += 1;
                        Owned::Between(start, end)
                    }
                }
            }
            2 => {
                let end = key(prng);
                if start < end { Owned::Between(start, end) } else { Owned::From(start) }
            }
            _ => Owned::From(start),
        }
    }

    /// Compares the index with a plain list of watchers under random inserts, removals and class changes.
    #[test]
    fn agrees_with_brute_force() {
        for seed in 0..60 {
            let mut prng = Prng::new(seed);
            let mut index = WatchIndex::new(seed);
            let mut model: Vec<Option<(Owned, WatcherClass)>> = vec![None; 40];
            for _ in 0..400 {
                let watcher = prng.below(40) as usize;
                let class = CLASSES[prng.below(CLASSES.len() as u64) as usize];
                match &mut model[watcher] {
                    None => {
                        let interval = interval(&mut prng);
                        index.insert(watcher as u32, interval.interval());
                        index.set_class(watcher as u32, class);
                        let (first, range_end) = match interval.clone() {
                            Owned::Point(key) => (key, Vec::new()),
                            Owned::Between(start, end) => (start, end),
                            Owned::From(start) => (start, vec![0]),
                        };
                        assert_eq!(index.range_of(watcher as u32), (&first[..], range_end));
                        model[watcher] = Some((interval, class));
                    }
                    Some(_) if prng.chance(1, 2) => {
                        index.remove(watcher as u32);
                        model[watcher] = None;
                    }
                    Some((_, current)) => {
                        index.set_class(watcher as u32, class);
                        *current = class;
                    }
                }
                let key = key(&mut prng);
                let class = CLASSES[prng.below(CLASSES.len() as u64) as usize];
                let mut found = Vec::new();
                index.collect(&key, class, &mut found);
                found.sort_unstable();
                let wanted: Vec<u32> = (0..40)
                    .filter(|&watcher| {
                        model[watcher as usize]
                            .as_ref()
                            .is_some_and(|(interval, of)| *of == class && interval.interval().contains(&key))
                    })
                    .collect();
                assert_eq!(found, wanted, "seed {seed}, key {key:?}");
            }
            index.verify();
        }
    }

    /// Prefixes beyond the limit on hashed lengths are found in the treap, and all can be removed again.
    #[test]
    fn prefixes_of_many_lengths_are_all_found() {
        let mut index = WatchIndex::new(1);
        let key = vec![b'k'; 600];
        for length in 1..=600 {
            let mut end = key[..length].to_vec();
            *end.last_mut().expect("not empty") += 1;
            index.insert(length as u32, KeyInterval::Between(&key[..length], &end));
        }
        index.verify();
        assert_eq!(index.lengths.len(), HASHED_LENGTHS_MAX);
        let mut found = Vec::new();
        index.collect(&key, WatcherClass::Resting, &mut found);
        found.sort_unstable();
        assert_eq!(found, (1..=600).collect::<Vec<u32>>());
        for length in 1..=600 {
            index.remove(length);
        }
        index.verify();
        assert_eq!(index.intervals(), 0);
    }

    #[test]
    fn a_prefix_is_distinguished_from_other_ranges() {
        assert!(is_prefix(b"a", b"b"));
        assert!(is_prefix(b"a\xff", b"b"));
        assert!(is_prefix(b"\0", b"\x01"));
        assert!(!is_prefix(b"a", b"c"));
        assert!(!is_prefix(b"a", b"b\0"));
        assert!(!is_prefix(b"\xff", b"\xff\xff"));
    }
}
