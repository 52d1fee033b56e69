//! Round-robin queues, which are fair between the owners of the values.

use std::collections::{BTreeMap, VecDeque};

/// A queue with its own dequeue order. It can consist of other queues.
pub trait Dequeue: Default {
    /// The type of its values.
    type Item;

    /// Takes the next value.
    fn pop(&mut self) -> Option<Self::Item>;

    /// Drops the values for which `is_kept` is false.
    fn retain(&mut self, is_kept: &mut dyn FnMut(&Self::Item) -> bool);

    /// True if there is no value.
    fn is_empty(&self) -> bool;
}

impl<T> Dequeue for VecDeque<T> {
    type Item = T;

    fn pop(&mut self) -> Option<T> {
        self.pop_front()
    }

    fn retain(&mut self, is_kept: &mut dyn FnMut(&T) -> bool) {
        VecDeque::retain(self, is_kept);
    }

    fn is_empty(&self) -> bool {
        VecDeque::is_empty(self)
    }
}

/// One queue for each owner that has values waiting. Each turn takes one value from one owner, so an owner
/// with many values delays the others by at most one value in each round.
#[derive(Debug)]
pub struct RoundRobinQueue<K, Q> {
    queues: BTreeMap<K, Q>,
    /// Each owner with a queue, once. The front one has the next turn.
    order: VecDeque<K>,
}

impl<K, Q> Default for RoundRobinQueue<K, Q> {
    fn default() -> RoundRobinQueue<K, Q> {
        RoundRobinQueue { queues: BTreeMap::new(), order: VecDeque::new() }
    }
}

impl<K: Ord + Clone, Q: Dequeue> RoundRobinQueue<K, Q> {
    /// The queue of `owner`, created if necessary, for the caller to push to. A new owner gets its turn last.
    pub fn of(&mut self, owner: K) -> &mut Q {
        if !self.queues.contains_key(&owner) {
            self.order.push_back(owner.clone());
        }
        self.queues.entry(owner).or_default()
    }

    /// The queue of an owner that has values waiting.
    pub fn get_mut(&mut self, owner: &K) -> Option<&mut Q> {
        self.queues.get_mut(owner)
    }
}

impl<K: Ord + Copy, T> RoundRobinQueue<K, VecDeque<T>> {
    /// Takes the next value of the first owner that `may_go` accepts. Skipped owners keep their place in the order.
    pub fn pop_from_eligible_owner(&mut self, may_go: impl Fn(K) -> bool) -> Option<T> {
        let owner = self.order.remove(self.order.iter().position(|owner| may_go(*owner))?)?;
        self.order.push_front(owner);
        self.pop()
    }

    /// The owners that have values waiting.
    pub fn owners(&self) -> impl Iterator<Item = K> {
        self.order.iter().copied()
    }

    /// All values, owner by owner.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.order.iter().flat_map(|owner| &self.queues[owner])
    }
}

impl<K: Ord + Clone, Q: Dequeue> Dequeue for RoundRobinQueue<K, Q> {
    type Item = Q::Item;

    fn pop(&mut self) -> Option<Q::Item> {
        while let Some(owner) = self.order.pop_front() {
            let queue = self.queues.get_mut(&owner).expect("an owner in the order has a queue");
            let value = queue.pop();
            if queue.is_empty() {
                self.queues.remove(&owner);
            } else {
                self.order.push_back(owner);
            }
            if value.is_some() {
                return value;
            }
        }
        None
    }

    fn retain(&mut self, is_kept: &mut dyn FnMut(&Q::Item) -> bool) {
        self.queues.retain(|_, queue| {
            queue.retain(is_kept);
            !queue.is_empty()
        });
        self.order.retain(|owner| self.queues.contains_key(owner));
    }

    fn is_empty(&self) -> bool {
        self.queues.values().all(Dequeue::is_empty)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn drained(queue: &mut impl Dequeue<Item = u32>) -> Vec<u32> {
        std::iter::from_fn(|| queue.pop()).collect()
    }

    #[test]
    fn owners_take_turns_and_so_do_owners_of_owners() {
        let mut turns: RoundRobinQueue<&str, RoundRobinQueue<u32, VecDeque<u32>>> =
            RoundRobinQueue::default();
        for value in 0..4 {
            turns.of("a").of(1).push_back(value);
        }
        turns.of("a").of(2).push_back(10);
        turns.of("b").of(1).push_back(20);
        turns.of("b").of(1).push_back(21);
        assert_eq!(drained(&mut turns), [0, 20, 10, 21, 1, 2, 3]);
        assert!(turns.is_empty() && turns.order.is_empty());
    }

    #[test]
    fn an_owner_without_values_is_forgotten() {
        let mut turns: RoundRobinQueue<u32, VecDeque<u32>> = RoundRobinQueue::default();
        for value in 0..9 {
            turns.of(value % 3).push_back(value);
        }
        turns.retain(&mut |value| value % 3 != 1);
        assert_eq!((turns.queues.len(), turns.order.len()), (2, 2));
        turns.of(1).push_back(9);
        assert_eq!(drained(&mut turns), [0, 2, 9, 3, 5, 6, 8]);
    }
}
