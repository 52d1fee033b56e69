//! Decides which objects in a cluster's directory have expired, and which final states are kept.
//!
//! The wall clock is never read, because it may be wrong. An object's age is the steady time for which runs have
//! been active since it was created. A whole chain is deleted only if another one continues its history. Otherwise
//! its last state is kept, and a `kept` note records that, because the chains that prove the difference expire
//! too.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::catalogue::{BackupCatalogue, BackupChain, BackupPosition, RestorableSpan};
use crate::lineage::{ComparisonDepth, Lineage};
use crate::names::{BackupObject, BackupTime, ChainId, ObjectKind};
use crate::replay::ObjectSource;
use etchd_stdx::time::Monotonic;

/// A chain without a new object for this long has ended. A run stores one every minute.
pub(crate) const SILENCE_OF_ENDED: Duration = Duration::from_secs(180);
/// This many of the longest pauses between runs do not count towards an age, because a wrong clock looks like a
/// pause. The others count, for backups that run only occasionally.
const DOUBTED_PAUSES: usize = 3;

/// What a run remembers from one pass to the next.
pub struct Retention {
    /// Milliseconds for which every state is kept.
    keep: BackupTime,
    ends: BTreeMap<ChainId, ChainEnd>,
    /// When the last pass ran.
    passed_at: Option<Monotonic>,
    /// The injected bug that treats all chains with the same cluster id as one history.
    #[cfg(feature = "testing")]
    pub trusts_ids: bool,
}

/// The last base and the last change object of a chain.
#[derive(Clone, Copy)]
struct ChainEnd {
    objects: [Option<BackupObject>; 2],
    /// The last pass that did not see them, and the first one that did.
    unseen_at: Option<Monotonic>,
    seen_at: Monotonic,
}

/// The result of one pass.
#[derive(Debug, Default)]
pub struct RetentionResult {
    /// The objects to remove, in this order.
    pub objects: Vec<BackupObject>,
    /// The notes to store after the removals have freed space.
    pub notes: Vec<BackupObject>,
}

/// A chain, with the facts derived from its object names.
struct ChainSummary<'a> {
    chain: BackupChain<'a>,
    extent: RestorableSpan,
    /// Its last span, if it has any.
    span: Option<RestorableSpan>,
    /// The age of its end.
    age: MinimumAge,
}

/// A lower bound on an age.
#[derive(Clone, Copy)]
struct MinimumAge {
    millis: BackupTime,
    /// The pauses between runs that `millis` excludes, in milliseconds, longest first.
    excluded_pauses: [BackupTime; DOUBTED_PAUSES],
}

/// What a pass does with a chain.
#[derive(Clone, Copy, PartialEq)]
enum RetentionAction {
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
            keep: keep.as_millis().try_into().unwrap_or(BackupTime::MAX),
            ends: BTreeMap::new(),
            passed_at: None,
            #[cfg(feature = "testing")]
            trusts_ids: false,
        }
    }

    /// Runs one retention pass over a complete listing of a cluster's directory, and returns what to delete and to
    /// store. Updates the ages for the next pass. `own` is the chain that this process writes. `empty` lists the
    /// zero-length objects, and `catalogue` all others.
    pub fn expired(
        &mut self,
        (catalogue, empty): (&BackupCatalogue, &[BackupObject]),
        source: &impl ObjectSource,
        own: ChainId,
        now: Monotonic,
    ) -> RetentionResult {
        // `cuts` maps a chain to the first base that it keeps, or to `None` if the whole chain is deleted.
        let (entries, mut expired, mut cuts) =
            (self.summarize_chains(catalogue, own, now), RetentionResult::default(), BTreeMap::new());
        for entry in &entries {
            let ChainSummary { chain, .. } = entry;
            let outcome = if chain.id == own {
                RetentionAction::Trimmed
            } else {
                self.choose_action(entry, &entries, catalogue, source)
            };
            match outcome {
                RetentionAction::Keep => {}
                RetentionAction::Delete => drop(cuts.insert(chain.id, None)),
                outcome => {
                    cuts.extend(self.first_needed_base(entry).map(|base| (chain.id, Some(base))));
                    if outcome == RetentionAction::Noted {
                        expired.notes.extend(
                            chain.bases.last().map(|it| BackupObject { kind: ObjectKind::Kept, ..*it }),
                        );
                    }
                }
            }
        }
        // The evidence for the notes must remain until they are stored. Meanwhile, removing old bases frees space.
        let is_free = expired.notes.is_empty();
        let is_expired = |object: &&BackupObject| match (cuts.get(&object.chain), object.kind) {
            (None, _) | (Some(Some(_)), ObjectKind::Clock | ObjectKind::Kept) => false,
            (Some(None), _) => is_free,
            (Some(Some(first)), ObjectKind::Base | ObjectKind::History) => object.time < first.time,
            (Some(Some(first)), ObjectKind::Changes) => is_free && object.last < first.after,
        };
        expired.objects = empty.iter().chain(catalogue.objects()).filter(is_expired).copied().collect();
        expired
    }

    /// The chains with their ages, sorted by end time, latest first. Also records when each chain's last objects were
    /// first seen. `own` is the chain that this process writes.
    fn summarize_chains<'a>(
        &mut self,
        catalogue: &'a BackupCatalogue,
        own: ChainId,
        now: Monotonic,
    ) -> Vec<ChainSummary<'a>> {
        let (before, unseen_at) = (std::mem::take(&mut self.ends), self.passed_at.replace(now));
        let since = |at: Monotonic| now.since(at).as_millis() as BackupTime;
        let mut entries = Vec::new();
        for (chain, extent) in catalogue.chains().filter_map(|chain| Some((chain, chain.extent()?))) {
            let objects = [chain.bases, chain.changes].map(|objects| objects.last().copied());
            let known = before.get(&chain.id).copied().filter(|end| end.objects == objects);
            let end = known.unwrap_or(ChainEnd { objects, unseen_at, seen_at: now });
            self.ends.insert(chain.id, end);
            let age = MinimumAge { millis: since(end.seen_at), excluded_pauses: [0; DOUBTED_PAUSES] };
            entries.push(ChainSummary { chain, extent, span: chain.spans().pop(), age });
        }
        entries.sort_by_key(|entry| std::cmp::Reverse((entry.extent.last.time, entry.chain.id)));
        for at in 0..entries.len() {
            let ages =
                entries[..at].iter().filter_map(|later| later.age_of_earlier_chain(&entries[at].extent));
            // On a tie, prefer the age derived from the nearest chain, which has excluded the least time.
            let older =
                |one: MinimumAge, next: MinimumAge| if next.millis >= one.millis { next } else { one };
            let (id, age) = (entries[at].chain.id, ages.fold(entries[at].age, older));
            // Whatever a chain's clock says, an object that this run saw appear is no older than its appearance.
            let arrival = if id == own { Some(self.ends[&id].seen_at) } else { self.ends[&id].unseen_at };
            entries[at].age =
                MinimumAge { millis: age.millis.min(arrival.map_or(BackupTime::MAX, since)), ..age };
        }
        entries
    }

    /// Decides what happens to a chain that this process does not write. It is deleted only once it has expired and
    /// another chain replaces it. It is marked as `kept` if a later or concurrent chain may have a different history.
    fn choose_action(
        &self,
        entry: &ChainSummary<'_>,
        all: &[ChainSummary<'_>],
        catalogue: &BackupCatalogue,
        source: &impl ObjectSource,
    ) -> RetentionAction {
        let (extent, age) = (entry.extent, entry.age.millis);
        let others = || all.iter().filter(|it| it.chain.id != entry.chain.id);
        let later = || others().filter(|it| it.extent.first.time > extent.last.time);
        let next = later().filter(|it| it.span.is_some()).min_by_key(|it| it.extent.first.time);
        let is_replaced = age >= self.keep && next.is_some_and(|next| next.age_of_start() >= self.keep);
        let Some(span) = entry.span else {
            return if is_replaced { RetentionAction::Delete } else { RetentionAction::Keep };
        };
        #[cfg(feature = "testing")]
        if self.trusts_ids && age >= self.keep {
            return RetentionAction::Delete;
        }
        let mut following =
            later().filter(|it| next.is_none_or(|next| it.extent.first.time <= next.extent.first.time));
        let differs = |other: &ChainSummary<'_>, depth| {
            Lineage::of(catalogue, [span, other.extent], depth).is_different()
        };
        if !entry.chain.is_kept() && following.any(|it| differs(it, ComparisonDepth::Names)) {
            return RetentionAction::Noted;
        }
        let mut beside = others().filter(|it| it.extent.overlaps(&extent)).peekable();
        if age < self.keep {
            // A run that is still active may have a longer retention period.
            let has_ended = beside.peek().is_none() && Duration::from_millis(age) >= SILENCE_OF_ENDED;
            return if has_ended { RetentionAction::Trimmed } else { RetentionAction::Keep };
        }
        if entry.chain.is_kept() {
            return RetentionAction::Trimmed;
        }
        let mut outcome = if is_replaced && let Some(next) = next {
            if differs(next, ComparisonDepth::Keys(source)) {
                RetentionAction::Noted
            } else {
                RetentionAction::Delete
            }
        } else {
            RetentionAction::Trimmed
        };
        for other in beside {
            if Lineage::of(catalogue, [extent, other.extent], ComparisonDepth::Keys(source)) != Lineage::Same
            {
                outcome = RetentionAction::Noted;
            } else if other.span.is_some_and(|it| (it.last, it.chain) > (span.last, span.chain)) {
                return RetentionAction::Delete;
            }
        }
        outcome
    }

    /// The newest base from which a chain can restore all its unexpired states and its last state. Objects before
    /// it may be removed. `None` if the chain has to stay whole.
    fn first_needed_base(
        &self,
        ChainSummary { chain, extent, span, age }: &ChainSummary<'_>,
    ) -> Option<BackupObject> {
        let (steps, last) = (chain.clock_steps(), span.as_ref()?.last.time);
        let limit =
            steps.to_steady_time(extent.last.time).saturating_add(age.millis).checked_sub(self.keep)?;
        let reaches = |base: &&BackupObject| {
            chain
                .restorable_from(base)
                .is_some_and(|(end, _)| end.time >= limit.min(steps.to_steady_time(last)))
        };
        chain.bases.iter().rev().filter(|base| base.time <= limit).find(reaches).copied()
    }
}

impl ChainSummary<'_> {
    /// A lower bound on the age of the chain's first base snapshot, in milliseconds.
    fn age_of_start(&self) -> BackupTime {
        let began = self
            .chain
            .bases
            .first()
            .map_or(BackupTime::MAX, |base| self.chain.clock_steps().to_wall_time(base.time));
        self.age.millis.saturating_add(self.extent.last.time.saturating_sub(began))
    }

    /// A lower bound on how long ago the chain `earlier` ended, counted from when this chain overtook it in both
    /// revision and time. `None` if this chain has not overtaken it.
    fn age_of_earlier_chain(&self, earlier: &RestorableSpan) -> Option<MinimumAge> {
        let BackupPosition { revision, time } = earlier.last;
        let first_beyond = |objects: &[BackupObject]| {
            let is_before = |it: &BackupObject| self.extent.first.revision < revision && it.last <= revision;
            objects.get(objects.partition_point(is_before)).map(|object| object.time)
        };
        let passed = [self.chain.bases, self.chain.changes].into_iter().filter_map(first_beyond).min()?;
        let run =
            self.extent.last.time.saturating_sub(self.chain.clock_steps().to_wall_time(passed).max(time));
        let (mut age, mut pause) = (self.age, self.extent.first.time.saturating_sub(time));
        // Insert the pause among the longest ones. The shortest drops out, and counts towards the age.
        for longer in &mut age.excluded_pauses {
            (*longer, pause) = (pause.max(*longer), pause.min(*longer));
        }
        Some(MinimumAge { millis: age.millis.saturating_add(run).saturating_add(pause), ..age })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::tests::catalogue;
    use crate::changes::ChangeBatch;
    use crate::replay::ReadError;
    use bytes::Bytes;

    struct Encrypted;

    impl ObjectSource for Encrypted {
        fn load(&self, _: &BackupObject, _: &[BackupObject]) -> Result<(Bytes, Vec<Bytes>), ReadError> {
            Err(ReadError::Other(String::new()))
        }

        fn changes(&self, objects: &[BackupObject]) -> impl Iterator<Item = Result<ChangeBatch, ReadError>> {
            objects.iter().map(|_| Err(ReadError::Other(String::new())))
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
            let times: Vec<BackupTime> = expired.objects.iter().map(|object| object.time).collect();
            assert_eq!((&times[..], expired.notes.len()), (gone, notes), "{what}");
        }
    }
}
