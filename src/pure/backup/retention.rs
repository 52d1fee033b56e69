//! Decides which objects in a cluster's directory have expired, and which final states are kept.
//!
//! The wall clock is never read, because it may be wrong. An object's age is the steady time for which runs have
//! been active since it was created. A whole chain is deleted only if another one continues its history. Otherwise
//! its last state is kept, and a `kept` note records that, because the chains that prove the difference expire
//! too.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::catalogue::{Catalogue, Chain, Position, Span};
use crate::lineage::{Depth, Lineage};
use crate::names::{ChainId, Kind, Object, Time};
use crate::replay::Source;
use etchd_stdx::time::Monotonic;

/// A chain without a new object for this long has ended. A run stores one every minute.
pub(crate) const SILENCE_OF_ENDED: Duration = Duration::from_secs(180);
/// This many of the longest pauses between runs do not count towards an age, because a wrong clock looks like a
/// pause. The others count, for backups that run only occasionally.
const DOUBTED_PAUSES: usize = 3;

/// What a run remembers from one pass to the next.
pub struct Retention {
    /// Milliseconds for which every state is kept.
    keep: Time,
    ends: BTreeMap<ChainId, End>,
    /// When the last pass ran.
    passed_at: Option<Monotonic>,
    /// The injected bug that treats all chains with the same cluster id as one history.
    #[cfg(feature = "testing")]
    pub trusts_ids: bool,
}

/// The last base and the last change object of a chain.
#[derive(Clone, Copy)]
struct End {
    objects: [Option<Object>; 2],
    /// The last pass that did not see them, and the first one that did.
    unseen_at: Option<Monotonic>,
    seen_at: Monotonic,
}

/// The result of one pass.
#[derive(Debug, Default)]
pub struct Expired {
    /// The objects to remove, in this order.
    pub objects: Vec<Object>,
    /// The notes to store after the removals have freed space.
    pub notes: Vec<Object>,
}

/// A chain, with the facts derived from its object names.
struct Entry<'a> {
    chain: Chain<'a>,
    extent: Span,
    /// Its last span, if it has any.
    span: Option<Span>,
    /// The age of its end.
    age: Age,
}

/// A lower bound on an age.
#[derive(Clone, Copy)]
struct Age {
    millis: Time,
    /// The pauses between runs that `millis` excludes, in milliseconds, longest first.
    excluded_pauses: [Time; DOUBTED_PAUSES],
}

/// What a pass does with a chain.
#[derive(Clone, Copy, PartialEq)]
enum Disposition {
    Keep,
    /// Its expired states are removed, but not its last one.
    Trimmed,
    /// It is trimmed, and gets a `kept` note.
    Noted,
    Delete,
}

impl Retention {
    /// Creates the state before the first pass.
    pub fn new(keep: Duration) -> Retention {
        Retention {
            keep: keep.as_millis().try_into().unwrap_or(Time::MAX),
            ends: BTreeMap::new(),
            passed_at: None,
            #[cfg(feature = "testing")]
            trusts_ids: false,
        }
    }

    /// Finds what has expired in a complete listing of the directory that contains `own`. `empty` has the
    /// zero-length objects, and `catalogue` the others.
    pub fn expired(
        &mut self,
        (catalogue, empty): (&Catalogue, &[Object]),
        source: &impl Source,
        own: ChainId,
        now: Monotonic,
    ) -> Expired {
        let (entries, mut expired, mut cuts) =
            (self.entries(catalogue, own, now), Expired::default(), BTreeMap::new());
        for entry in &entries {
            let Entry { chain, .. } = entry;
            let outcome = if chain.id == own {
                Disposition::Trimmed
            } else {
                self.outcome(entry, &entries, catalogue, source)
            };
            match outcome {
                Disposition::Keep => {}
                Disposition::Delete => drop(cuts.insert(chain.id, None)),
                outcome => {
                    cuts.extend(self.first_needed(entry).map(|base| (chain.id, Some(base))));
                    if outcome == Disposition::Noted {
                        expired.notes.extend(chain.bases.last().map(|it| Object { kind: Kind::Kept, ..*it }));
                    }
                }
            }
        }
        // The evidence for the notes must remain until they are stored. Meanwhile, removing old bases frees space.
        let is_free = expired.notes.is_empty();
        let is_expired = |object: &&Object| match (cuts.get(&object.chain), object.kind) {
            (None, _) | (Some(Some(_)), Kind::Clock | Kind::Kept) => false,
            (Some(None), _) => is_free,
            (Some(Some(first)), Kind::Base | Kind::History) => object.time < first.time,
            (Some(Some(first)), Kind::Changes) => is_free && object.last < first.after,
        };
        expired.objects = empty.iter().chain(catalogue.objects()).filter(is_expired).copied().collect();
        expired
    }

    /// The chains with their ages, sorted by end time, latest first.
    fn entries<'a>(&mut self, catalogue: &'a Catalogue, own: ChainId, now: Monotonic) -> Vec<Entry<'a>> {
        let (before, unseen_at) = (std::mem::take(&mut self.ends), self.passed_at.replace(now));
        let since = |at: Monotonic| now.since(at).as_millis() as Time;
        let mut entries = Vec::new();
        for (chain, extent) in catalogue.chains().filter_map(|chain| Some((chain, chain.extent()?))) {
            let objects = [chain.bases, chain.changes].map(|objects| objects.last().copied());
            let known = before.get(&chain.id).copied().filter(|end| end.objects == objects);
            let end = known.unwrap_or(End { objects, unseen_at, seen_at: now });
            self.ends.insert(chain.id, end);
            let age = Age { millis: since(end.seen_at), excluded_pauses: [0; DOUBTED_PAUSES] };
            entries.push(Entry { chain, extent, span: chain.spans().pop(), age });
        }
        entries.sort_by_key(|entry| std::cmp::Reverse((entry.extent.last.time, entry.chain.id)));
        for at in 0..entries.len() {
            let ages = entries[..at].iter().filter_map(|later| later.age_of(&entries[at].extent));
            // On a tie, prefer the age derived from the nearest chain, which has excluded the least time.
            let older = |one: Age, next: Age| if next.millis >= one.millis { next } else { one };
            let (id, age) = (entries[at].chain.id, ages.fold(entries[at].age, older));
            // Whatever a chain's clock says, an object that this run saw appear is no older than its appearance.
            let arrival = if id == own { Some(self.ends[&id].seen_at) } else { self.ends[&id].unseen_at };
            entries[at].age = Age { millis: age.millis.min(arrival.map_or(Time::MAX, since)), ..age };
        }
        entries
    }

    /// The disposition of a chain other than the run's own.
    fn outcome(
        &self,
        entry: &Entry<'_>,
        all: &[Entry<'_>],
        catalogue: &Catalogue,
        source: &impl Source,
    ) -> Disposition {
        let (extent, age) = (entry.extent, entry.age.millis);
        let others = || all.iter().filter(|it| it.chain.id != entry.chain.id);
        let later = || others().filter(|it| it.extent.first.time > extent.last.time);
        let next = later().filter(|it| it.span.is_some()).min_by_key(|it| it.extent.first.time);
        let is_replaced = age >= self.keep && next.is_some_and(|next| next.age_of_start() >= self.keep);
        let Some(span) = entry.span else {
            return if is_replaced { Disposition::Delete } else { Disposition::Keep };
        };
        #[cfg(feature = "testing")]
        if self.trusts_ids && age >= self.keep {
            return Disposition::Delete;
        }
        let mut following =
            later().filter(|it| next.is_none_or(|next| it.extent.first.time <= next.extent.first.time));
        let differs =
            |other: &Entry<'_>, depth| Lineage::of(catalogue, [span, other.extent], depth).is_different();
        if !entry.chain.is_kept() && following.any(|it| differs(it, Depth::Names)) {
            return Disposition::Noted;
        }
        let mut beside = others().filter(|it| it.extent.overlaps(&extent)).peekable();
        if age < self.keep {
            // A run that is still active may have a longer retention period.
            let has_ended = beside.peek().is_none() && Duration::from_millis(age) >= SILENCE_OF_ENDED;
            return if has_ended { Disposition::Trimmed } else { Disposition::Keep };
        }
        if entry.chain.is_kept() {
            return Disposition::Trimmed;
        }
        let mut outcome = if is_replaced && let Some(next) = next {
            if differs(next, Depth::Keys(source)) { Disposition::Noted } else { Disposition::Delete }
        } else {
            Disposition::Trimmed
        };
        for other in beside {
            if Lineage::of(catalogue, [extent, other.extent], Depth::Keys(source)) != Lineage::Same {
                outcome = Disposition::Noted;
            } else if other.span.is_some_and(|it| (it.last, it.chain) > (span.last, span.chain)) {
                return Disposition::Delete;
            }
        }
        outcome
    }

    /// The newest base from which a chain can restore all its unexpired states and its last state.
    fn first_needed(&self, Entry { chain, extent, span, age }: &Entry<'_>) -> Option<Object> {
        let (steps, last) = (chain.steps(), span.as_ref()?.last.time);
        let limit = steps.steady(extent.last.time).saturating_add(age.millis).checked_sub(self.keep)?;
        let reaches = |base: &&Object| {
            chain.reach(base).is_some_and(|(end, _)| end.time >= limit.min(steps.steady(last)))
        };
        chain.bases.iter().rev().filter(|base| base.time <= limit).find(reaches).copied()
    }
}

impl Entry<'_> {
    /// A lower bound on the age of its first base.
    fn age_of_start(&self) -> Time {
        let began = self.chain.bases.first().map_or(Time::MAX, |base| self.chain.steps().shown(base.time));
        self.age.millis.saturating_add(self.extent.last.time.saturating_sub(began))
    }

    /// A lower bound on the age of an earlier chain's end, counted from where this chain passed it in both
    /// revision and time.
    fn age_of(&self, earlier: &Span) -> Option<Age> {
        let Position { revision, time } = earlier.last;
        let first_beyond = |objects: &[Object]| {
            let is_before = |it: &Object| self.extent.first.revision < revision && it.last <= revision;
            objects.get(objects.partition_point(is_before)).map(|object| object.time)
        };
        let passed = [self.chain.bases, self.chain.changes].into_iter().filter_map(first_beyond).min()?;
        let run = self.extent.last.time.saturating_sub(self.chain.steps().shown(passed).max(time));
        let (mut age, mut pause) = (self.age, self.extent.first.time.saturating_sub(time));
        for longer in &mut age.excluded_pauses {
            (*longer, pause) = (pause.max(*longer), pause.min(*longer));
        }
        Some(Age { millis: age.millis.saturating_add(run).saturating_add(pause), ..age })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::tests::catalogue;
    use crate::changes::Changes;
    use crate::replay::Problem;
    use bytes::Bytes;

    struct Encrypted;

    impl Source for Encrypted {
        fn load(&self, _: &Object, _: &[Object]) -> Result<(Bytes, Vec<Bytes>), Problem> {
            Err(Problem::Other(String::new()))
        }

        fn changes(&self, objects: &[Object]) -> impl Iterator<Item = Result<Changes, Problem>> {
            objects.iter().map(|_| Err(Problem::Other(String::new())))
        }
    }

    #[test]
    fn only_what_is_surely_old_and_continued_goes() {
        const OLD: &str = "b1:2-2@10 c1:2-5@20 b1:6-6@31 c1:5-9@40";
        // The last chain is the run's own. Each row has the times of the removed objects, and the number of notes.
        for (what, later, gone, notes) in [
            ("young", "b50:9-9@51 c50:9-12@150", &[][..], 0),
            ("continued", "b50:9-9@51 c50:9-12@151", &[10, 31, 20, 40], 0),
            ("a clock that is ahead", "b9000:9-9@9001 c9000:9-12@9010", &[], 0),
            ("no later base", "c50:9-10@51 c50:10-12@900", &[10, 20], 0),
            ("gone back", "b50:3-3@51 c50:3-12@60 c50:12-13@900", &[10], 1),
            ("noted", "k1:6-6@31 b50:12-12@70 c50:12-13@900", &[10, 20], 0),
            ("a twin", "b5:9-9@6 c5:9-12@900", &[10], 1),
            ("short runs", "b200:9-9@200 b400:9-9@400 b600:9-9@600 b800:9-9@800", &[10, 20], 0),
        ] {
            let all = catalogue(&format!("{OLD} {later}"));
            let (own, mut retention) =
                (all.chains().last().unwrap().id, Retention::new(Duration::from_millis(100)));
            let expired = retention.expired((&all, &[]), &Encrypted, own, Monotonic(0));
            let times: Vec<Time> = expired.objects.iter().map(|object| object.time).collect();
            assert_eq!((&times[..], expired.notes.len()), (gone, notes), "{what}");
        }
    }
}
