//! Compares the index with an ordinary map, while views of many moments are held.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::change::FenceKeys;
use super::*;
use crate::mvcc::holds::{GarbageGenerations, GenerationHold};
use crate::mvcc::versions::UnlinkedMemory;
use crate::mvcc::{KeyVersion, RecordAddress};
use etchd_stdx::append::PageSource;
use etchd_stdx::pool::MemoryPool;
use etchd_stdx::prng::Prng;
use etchd_stdx::types::Revision;
use etchd_stdx::work::WorkBudget;
use etchd_stdx::workers::Workers;

/// For each key: its entry, and the revisions at which it was created and deleted in turn.
type Model = BTreeMap<Vec<u8>, (EntryRef, Vec<Revision>)>;

fn is_live(changes: &[Revision], revision: Revision) -> bool {
    changes.iter().filter(|change| **change <= revision).count() % 2 == 1
}

/// A random key under one of several prefixes. There are short and long keys, keys that are prefixes of others,
/// and keys with zeros.
fn key(prng: &mut Prng) -> Vec<u8> {
    const DIRS: [&str; 5] = [
        "",
        "/",
        "/registry/pods/default/",
        "/registry/pods/default-",
        "/registry/a folder of a long name of keys/",
    ];
    let mut key = DIRS[prng.below(5) as usize].as_bytes().to_vec();
    let number = prng.below(400);
    match prng.below(4) {
        0 => key.extend(number.to_be_bytes()),
        1 => key.extend(vec![0; number as usize % 12]),
        2 => key.extend(format!("the same beginning {number}").bytes()),
        _ => key.extend(number.to_string().bytes()),
    }
    key
}

fn live(revision: Revision) -> KeyVersion {
    KeyVersion { main: revision, create: revision, version: 1, lease: 0, addr: RecordAddress(0) }
}

fn tombstone(revision: Revision) -> KeyVersion {
    KeyVersion { create: 0, version: 0, ..live(revision) }
}

/// A view with its expected contents from the revision `low` on.
struct Held {
    view: IndexView,
    model: Model,
    low: Revision,
    high: Revision,
    _hold: Arc<GenerationHold>,
}

struct World {
    index: KeyIndex,
    holds: GarbageGenerations,
    model: Model,
    revision: Revision,
    /// No key is read at a lower revision.
    cleaned_to: Revision,
    pool: MemoryPool,
    prng: Prng,
}

impl Drop for World {
    fn drop(&mut self) {
        let entries =
            self.model.values().map(|(entry, _)| *entry).chain(self.index.take_removed_separators());
        self.holds.keep_alive_until_last_view(
            entries.map(|entry| UnlinkedMemory::Entry { entry }).collect(),
            Vec::new(),
        );
    }
}

impl World {
    fn new(seed: u64) -> World {
        World {
            index: KeyIndex::default(),
            holds: GarbageGenerations::new(),
            model: Model::new(),
            revision: 1,
            cleaned_to: 0,
            pool: MemoryPool::new(PageSource::HEAP),
            prng: Prng::new(seed),
        }
    }

    /// Creates a key, or deletes it if it is live.
    fn toggle(&mut self, key: Vec<u8>) {
        let revision = self.revision;
        let Some((entry, changes)) = self.model.get_mut(&key) else {
            let entry = EntryRef::alloc(&key, live(revision), &self.pool);
            self.index.insert(entry, revision);
            self.model.insert(key, (entry, vec![revision]));
            return;
        };
        if changes.last() == Some(&revision) {
            return;
        }
        let is_live = changes.len() % 2 == 0;
        entry.entry().append(if is_live { live(revision) } else { tombstone(revision) }, &self.pool);
        changes.push(revision);
        self.index.mark(&[*entry], is_live, revision);
    }

    /// Deletes some successive live keys together.
    fn delete_some(&mut self, from: &[u8]) {
        let revision = self.revision;
        let found =
            self.index.as_index_ref().live_from(LowerBound { key: from, is_after: false }, Revision::MAX);
        let found: Vec<EntryRef> =
            found.take(self.prng.below(50) as usize).map(|entry| entry.reference()).collect();
        // A key that was created at this revision would have two versions of it.
        let found = found.split(|entry| entry.entry().newest().main == revision).next().unwrap_or_default();
        for entry in found {
            entry.entry().append(tombstone(revision), &self.pool);
            self.model.get_mut(entry.entry().key()).expect("it is live").1.push(revision);
        }
        self.index.mark(found, false, revision);
    }

    /// Raises `cleaned_to`, and removes keys that have been dead since then.
    fn compact(&mut self) {
        self.cleaned_to += self.prng.below((self.revision - self.cleaned_to) as u64) as Revision;
        let (up_to, prng) = (self.cleaned_to, &mut self.prng);
        let dead = self
            .model
            .iter()
            .filter(|(_, (_, changes))| changes.len() % 2 == 0 && changes.iter().all(|r| *r <= up_to));
        let dead: Vec<Vec<u8>> = dead.filter(|_| prng.chance(9, 10)).map(|(key, _)| key.clone()).collect();
        for key in dead {
            let (entry, _) = self.model.remove(&key).expect("it was just found");
            self.index.remove(entry, |entry| self.holds.discard(UnlinkedMemory::Entry { entry }));
        }
    }

    fn view(&mut self) -> (IndexView, Arc<GenerationHold>) {
        self.index.take_replaced_nodes(self.holds.replaced_nodes_mut());
        let hold = self.holds.hold();
        drop(self.holds.take_unreachable());
        self.index.free_nodes(self.holds.unreachable_nodes());
        (self.index.view(), hold)
    }

    fn hold(&mut self) -> Held {
        let (view, _hold) = self.view();
        Held { view, model: self.model.clone(), low: self.cleaned_to, high: self.revision, _hold }
    }

    /// Rebuilds the index, as startup does.
    fn reload(&mut self) {
        let sorted: Vec<EntryRef> = self.model.values().map(|(entry, _)| *entry).collect();
        let (index, picked) =
            KeyIndex::from_sorted(&sorted, Workers::spawned(2), |picked: &mut Vec<_>, entry, _| {
                picked.push(entry)
            });
        let picked = picked.concat();
        assert_eq!(picked, sorted);
        let mut former = std::mem::replace(&mut self.index, index);
        // Nodes of the old index are not known to the new one.
        former
            .take_removed_separators()
            .for_each(|entry| self.holds.discard(UnlinkedMemory::Entry { entry }));
        self.holds = GarbageGenerations::new();
    }
}

impl Held {
    fn check(&self, prng: &mut Prng) {
        let (look, model) = (self.view.as_index_ref(), &self.model);
        assert_eq!(
            look.live(),
            model.values().filter(|(_, changes)| is_live(changes, self.high)).count() as u64
        );
        for _ in 0..12 {
            let revision = self.low + prng.below((self.high - self.low + 1) as u64) as Revision;
            let (from, to) = (key(prng), key(prng));
            let to = prng.chance(4, 5).then_some(to);
            assert_eq!(
                look.find(&from).map(|entry| entry.reference()),
                model.get(&from).map(|(entry, _)| *entry)
            );
            let is_after = prng.chance(1, 2);
            let inside = model.iter().filter(|(key, _)| if is_after { **key > from } else { **key >= from });
            let expected = inside.filter(|(_, (_, changes))| is_live(changes, revision));
            let expected: Vec<&[u8]> = expected.map(|(key, _)| &key[..]).collect();
            let found = look.live_from(LowerBound { key: &from, is_after }, revision);
            let found = found.filter(|entry| entry.at(revision).is_some_and(|version| version.is_live()));
            assert!(found.map(|entry| entry.key()).eq(expected.iter().copied()));
            let expected =
                expected.iter().filter(|key| to.as_ref().is_none_or(|to| **key < &to[..])).count() as u64;
            let (mut counted, mut last, slice) = (0, None::<Vec<u8>>, 1 + prng.below(60) as u32);
            loop {
                let from = LowerBound {
                    key: last.as_deref().unwrap_or(&from),
                    is_after: is_after || last.is_some(),
                };
                let (keys, next) = look.count(from, to.as_deref(), revision, &mut WorkBudget::new(slice));
                counted += keys;
                let Some(next) = next else { break };
                last = Some(next.to_vec());
            }
            assert_eq!(counted, expected, "{from:?} to {to:?} at {revision}");
        }
    }
}

impl KeyIndex {
    /// Checks the invariants of a subtree. Returns the number of leaves.
    fn check(&self, node: NodeId, height: usize, totals: SubtreeTotals, fences: FenceKeys) -> usize {
        if height == 0 {
            let leaf = self.leaves.get(node);
            assert_eq!(leaf.live().count_ones(), totals.live);
            assert!(leaf.len() > 0 || self.root.height == 0);
            for at in 0..leaf.len() {
                let key = leaf.entry(at).key();
                assert!(fences.low.is_none_or(|low| low.entry().key() <= key));
                assert!(fences.high.is_none_or(|high| key < high.entry().key()));
                assert_eq!(leaf.search(key), Ok(at));
            }
            return 1;
        }
        let inner = self.inners.get(node);
        assert_eq!(inner.sum(), totals);
        assert!(inner.len() >= if height == self.root.height { 2 } else { 3 });
        let below = (0..inner.len()).map(|at| {
            assert!((at == 0) == inner.separator(at).is_none());
            self.check(inner.node(at), height - 1, inner.totals(at), fences.of_child(inner, at))
        });
        below.sum()
    }

    fn check_all(&self) -> usize {
        let IndexRoot { node, height, totals } = self.root;
        self.check(node, height, totals, FenceKeys::default())
    }
}

#[test]
fn equals_an_ordinary_map_and_views_never_change() {
    for seed in 0..4 {
        let mut world = World::new(seed);
        let mut held: Vec<Held> = Vec::new();
        for round in 0..120 {
            for _ in 0..world.prng.below(90) {
                let key = key(&mut world.prng);
                match world.prng.below(30) {
                    0 => world.delete_some(&key),
                    _ => world.toggle(key),
                }
            }
            // The rounds alternate between growing and shrinking, so that nodes are split and joined.
            if round / 20 % 2 == 1 {
                world.delete_some(b"");
                world.compact();
            }
            held.push(world.hold());
            world.revision += 1;
            held.last().expect("it was just made").check(&mut world.prng);
            if held.len() > 6 {
                let at = world.prng.below(7) as usize;
                held.swap_remove(at).check(&mut world.prng);
            }
            if round % 50 == 49 {
                held.clear();
                world.reload();
            }
            world.index.check_all();
            let look = world.index.as_index_ref();
            assert!(world.model.keys().all(|key| look.find(key).is_some_and(|entry| entry.key() == key)));
        }
        held.clear();
        drop(world.view());
        assert_eq!(world.index.check_all(), world.index.leaves.len(), "no node is lost");
    }
}

fn filled(keys: usize) -> (World, Vec<EntryRef>) {
    let mut world = World::new(1);
    let keys = (0..keys).map(|n| format!("/key/{n:08}").into_bytes());
    keys.for_each(|key| world.toggle(key));
    let entries = world.model.values().map(|(entry, _)| *entry).collect();
    (world, entries)
}

#[test]
fn leaves_are_filled_and_joined() {
    let (mut world, entries) = filled(20_000);
    let leaves = world.index.check_all();
    assert!(leaves < 20_000 / (leaf::KEYS_MAX * 4 / 5), "{leaves} leaves");
    world.revision += 1;
    // Remove all keys except every hundredth.
    for (n, entry) in entries.iter().enumerate().filter(|(n, _)| n % 100 != 0) {
        let key = entry.entry().key();
        world.index.mark(&[*entry], false, world.revision);
        world.index.remove(*entry, |entry| world.holds.discard(UnlinkedMemory::Entry { entry }));
        assert!(world.model.remove(key).is_some(), "{n}");
    }
    let leaves = world.index.check_all();
    assert!(leaves <= 200 / (leaf::KEYS_MAX / 4), "{leaves} leaves for 200 keys");
}

/// Replaced nodes are reused as soon as no view can reach them.
#[test]
fn nodes_are_used_again() {
    let (mut world, entries) = filled(5_000);
    for round in 0..10 {
        for entry in &entries {
            world.index.mark(&[*entry], round % 2 == 1, world.revision);
            drop(world.view());
        }
    }
    let nodes: usize = world.index.leaves.blocks().iter().map(|block| block.len()).sum();
    assert!(nodes <= 1_024, "{nodes} nodes for 5,000 keys");
}
