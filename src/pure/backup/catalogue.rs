//! Derives from the object names in backup storage what can be restored, and from which objects.

use crate::clock::ClockSteps;
use crate::names::{BackupObject, BackupTime, ChainId, ObjectKind};
use etchd_stdx::types::Revision;

/// The objects in backup storage.
#[derive(Clone, Debug, Default)]
pub struct BackupCatalogue(Vec<BackupObject>);

/// The objects of one chain, by kind and sorted.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "`ObjectKind` describes them")]
pub struct BackupChain<'a> {
    pub id: ChainId,
    pub bases: &'a [BackupObject],
    pub changes: &'a [BackupObject],
    pub notes: &'a [BackupObject],
}

/// A revision and a time by which it was committed. Positions sort by revision first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupPosition {
    /// The revision.
    pub revision: Revision,
    /// Milliseconds of Unix time.
    pub time: BackupTime,
}

/// A contiguous range of restorable revisions in one chain. Its times use the last setting of the system clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestorableSpan {
    /// The chain that holds the revisions.
    pub chain: ChainId,
    /// The revision and the time of its first base.
    pub first: BackupPosition,
    /// The newest revision, and the latest time.
    pub last: BackupPosition,
    /// The oldest revision in that base's history. The times of revisions before the base are unknown.
    pub oldest: Revision,
}

/// A period that no span of a cluster covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CoverageGap {
    /// The span before the gap.
    pub before: RestorableSpan,
    /// The span after the gap.
    pub after: RestorableSpan,
    /// True if the earlier chain has a `kept` note, so it may be the end of its history.
    is_noted: bool,
}

/// A restore point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestorePoint {
    /// The newest state.
    Newest,
    /// The state after this revision.
    Revision(Revision),
    /// The state after the last revision known to have been committed by this time.
    Time(BackupTime),
}

/// The objects that a restore reads.
#[derive(Clone, Copy, Debug)]
pub struct RestorePlan<'a> {
    /// The snapshot to start from.
    pub base: BackupObject,
    /// The contiguous change objects from the base on. The last one may extend past the restore point.
    pub changes: &'a [BackupObject],
}

impl CoverageGap {
    /// True if a wall-clock time falls within the gap.
    pub fn contains_time(&self, time: BackupTime) -> bool {
        self.before.last.time < time && time < self.after.first.time
    }

    /// True if the gap's revisions can still be restored: the later span's base snapshot has all of them in its
    /// history, and the earlier chain has no `kept` note, which would mark the possible end of its history.
    pub fn is_filled(&self) -> bool {
        !self.is_noted && (self.after.oldest..=self.after.first.revision).contains(&self.before.last.revision)
    }

    /// The first restorable revision after the start of the gap.
    pub fn resume_revision(&self) -> Revision {
        (self.before.last.revision + 1).max(self.after.oldest).min(self.after.first.revision)
    }
}

impl RestorableSpan {
    /// True if the two spans overlap in time.
    pub fn overlaps(&self, other: &RestorableSpan) -> bool {
        self.first.time <= other.last.time && other.first.time <= self.last.time
    }

    /// How far a point is outside of the span, in revisions or milliseconds. 0 if it is inside, and for `Newest`.
    pub(crate) fn distance(&self, point: RestorePoint) -> u64 {
        match point {
            RestorePoint::Newest => 0,
            RestorePoint::Revision(revision) => {
                revision.abs_diff(revision.clamp(self.first.revision, self.last.revision))
            }
            RestorePoint::Time(time) => time.abs_diff(time.clamp(self.first.time, self.last.time)),
        }
    }
}

impl BackupCatalogue {
    /// The catalogue of these objects.
    pub fn new(mut objects: Vec<BackupObject>) -> BackupCatalogue {
        objects.sort_unstable();
        objects.dedup();
        BackupCatalogue(objects)
    }

    /// All objects, sorted.
    pub fn objects(&self) -> &[BackupObject] {
        &self.0
    }

    /// Removes the objects for which `is_kept` is false.
    pub fn retain(&mut self, is_kept: impl FnMut(&BackupObject) -> bool) {
        self.0.retain(is_kept);
    }

    /// The chains that have a base snapshot or a change object, sorted by id.
    pub fn chains(&self) -> impl Iterator<Item = BackupChain<'_>> {
        let all = self.0.chunk_by(|one, next| one.chain == next.chain);
        all.filter(|objects| objects[0].kind <= ObjectKind::Changes)
            .map(|objects| self.chain(objects[0].chain))
    }

    /// The objects of a chain. There may be none.
    pub fn chain(&self, id: ChainId) -> BackupChain<'_> {
        let at = |kind| self.0.partition_point(|object| (object.chain, object.kind) < (id, kind));
        let end = self.0.partition_point(|object| object.chain <= id);
        BackupChain {
            id,
            bases: &self.0[at(ObjectKind::Base)..at(ObjectKind::Changes)],
            changes: &self.0[at(ObjectKind::Changes)..at(ObjectKind::History)],
            notes: &self.0[at(ObjectKind::History)..end],
        }
    }

    /// All restorable spans, sorted by cluster and then by start time.
    pub fn spans(&self) -> Vec<RestorableSpan> {
        let mut spans: Vec<RestorableSpan> = self.chains().flat_map(|chain| chain.spans()).collect();
        spans.sort_by_key(|span| (span.chain.cluster, span.first.time));
        spans
    }

    /// The gaps between the spans of each cluster.
    pub fn gaps(&self) -> Vec<CoverageGap> {
        let mut reached: Option<RestorableSpan> = None;
        let gap_before = |after: RestorableSpan| {
            let before = reached.filter(|before| before.chain.cluster == after.chain.cluster);
            reached = before.filter(|before| before.last.time > after.last.time).or(Some(after));
            let before = before.filter(|before| before.last.time < after.first.time)?;
            Some(CoverageGap { before, after, is_noted: self.chain(before.chain).is_kept() })
        };
        self.spans().into_iter().filter_map(gap_before).collect()
    }

    /// For a `point` that no span covers, returns the closest start or end of a span. `None` if there are no spans.
    pub fn nearest_restorable(&self, point: RestorePoint) -> Option<(ChainId, BackupPosition)> {
        let spans = self.spans().into_iter().map(|span| match point {
            RestorePoint::Revision(_) => {
                RestorableSpan { first: BackupPosition { revision: span.oldest, ..span.first }, ..span }
            }
            _ => span,
        });
        // On a tie, the span that ends latest wins.
        let span = spans.min_by_key(|span| (span.distance(point), BackupTime::MAX - span.last.time))?;
        let is_before = match point {
            RestorePoint::Newest => false,
            RestorePoint::Revision(revision) => revision < span.first.revision,
            RestorePoint::Time(time) => time < span.first.time,
        };
        Some((span.chain, if is_before { span.first } else { span.last }))
    }
}

impl<'a> BackupChain<'a> {
    /// The system clock steps recorded during this chain.
    pub fn clock_steps(&self) -> ClockSteps {
        ClockSteps::of(self.id, self.notes)
    }

    /// True if the chain has a `kept` marker object: no other chain is known to continue it, so its last state never
    /// expires.
    pub fn is_kept(&self) -> bool {
        self.notes.last().is_some_and(|note| note.kind == ObjectKind::Kept)
    }

    /// The chain's first and last revisions and times, even if missing objects prevent restoring them. `None` if it
    /// has no base and no changes.
    pub fn extent(&self) -> Option<RestorableSpan> {
        let ends = [self.bases, self.changes].map(|objects| [objects.first(), objects.last()]);
        let (ends, steps) = (|| ends.into_iter().flatten().flatten(), self.clock_steps());
        let oldest = ends().map(|object| object.after).min()?;
        let time = steps.to_wall_time(ends().map(|it| it.time).max()?);
        let first = BackupPosition { revision: oldest, time: steps.to_wall_time(self.id.began).min(time) };
        let last = BackupPosition { revision: ends().map(|it| it.last).max()?, time };
        Some(RestorableSpan { chain: self.id, first, last, oldest })
    }

    /// The restorable spans, in revision order. Each starts at a base snapshot and extends while the change objects are
    /// contiguous, so it may include later bases.
    pub fn spans(&self) -> Vec<RestorableSpan> {
        let (mut spans, steps) = (Vec::<RestorableSpan>::new(), self.clock_steps());
        for base in self.bases {
            let Some((end, _)) = self.restorable_from(base) else { continue };
            let first = BackupPosition { revision: base.last, time: steps.to_wall_time(base.time) };
            let last = BackupPosition { time: steps.to_wall_time(end.time), ..end };
            match spans.last_mut().filter(|open| open.last.revision >= first.revision) {
                Some(open) => {
                    open.last.revision = open.last.revision.max(last.revision);
                    open.last.time = open.last.time.max(last.time);
                }
                None => spans.push(RestorableSpan {
                    chain: self.id,
                    first,
                    last,
                    oldest: self.oldest_restorable(base),
                }),
            }
        }
        spans
    }

    /// The oldest revision that can be restored from a base snapshot, which may hold uncompacted history.
    pub fn oldest_restorable(&self, base: &BackupObject) -> Revision {
        let is_its =
            |it: &&BackupObject| (it.kind, it.last, it.time) == (ObjectKind::History, base.last, base.time);
        self.notes.iter().find(is_its).map_or(base.last, |note| note.after)
    }

    /// The places where change objects are missing, each as the stored objects before and after it.
    pub fn missing_changes(&self) -> Vec<[BackupObject; 2]> {
        let mut missing = Vec::new();
        let mut before = self.bases.first().map(|base| BackupObject { last: base.after, ..*base });
        for object in self.changes {
            missing.extend(before.filter(|it| it.last < object.after).map(|it| [it, *object]));
            before = before.filter(|it| it.last > object.last).or(Some(*object));
        }
        missing
    }

    /// The objects needed to restore a point, starting from the newest suitable base. `None` if the chain can't
    /// restore it. A time refers to the chain's steady clock.
    pub fn plan(&self, point: RestorePoint) -> Option<RestorePlan<'a>> {
        let fits = |base: &BackupObject, BackupPosition { revision, time }: BackupPosition| match point {
            RestorePoint::Newest => true,
            RestorePoint::Revision(wanted) => (self.oldest_restorable(base)..=revision).contains(&wanted),
            RestorePoint::Time(wanted) => (base.time..=time).contains(&wanted),
        };
        let (base, (_, following)) = self.bases.iter().rev().find_map(|base| {
            Some((*base, self.restorable_from(base).filter(|(last, _)| fits(base, *last))?))
        })?;
        // The base needs all changes up to its upper bound, whatever their times are.
        let needs = |object: &BackupObject| match point {
            RestorePoint::Revision(revision) => object.after < revision,
            RestorePoint::Time(time) => object.after < base.last || object.time <= time,
            RestorePoint::Newest => true,
        };
        // A time may fall inside the next object, whose first later revision also bounds the uncertainty.
        let count = following.partition_point(needs) + usize::from(matches!(point, RestorePoint::Time(_)));
        Some(RestorePlan { base, changes: &following[..count.min(following.len())] })
    }

    /// The last position restorable from a base snapshot, and the contiguous change objects that lead there. `None` if
    /// the changes end before `base.last`, the first revision at which the snapshot's state is exact.
    pub(crate) fn restorable_from(
        &self,
        base: &BackupObject,
    ) -> Option<(BackupPosition, &'a [BackupObject])> {
        let is_before = |object: &BackupObject| object.last <= base.after && object.after < base.after;
        let following = &self.changes[self.changes.partition_point(is_before)..];
        let (mut last, mut count) = (BackupPosition { revision: base.after, time: base.time }, 0);
        for object in following {
            if object.after > last.revision {
                break;
            }
            last =
                BackupPosition { revision: last.revision.max(object.last), time: last.time.max(object.time) };
            count += 1;
        }
        // A later base can prove that nothing changed after the last change object.
        let later = self.bases[..self.bases.partition_point(|it| it.after <= last.revision)].iter();
        last.time =
            later.rev().find(|it| it.last <= last.revision).map_or(last.time, |it| it.time.max(last.time));
        (last.revision >= base.last).then(|| (last, &following[..count]))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Parses objects such as `b1:2-3@40`: a base of the chain that began at 1, with bounds 2 and 3 and time 40.
    pub(crate) fn catalogue(text: &str) -> BackupCatalogue {
        let object = |word: &str| {
            let numbers: Vec<u64> =
                word[1..].split([':', '-', '@']).map(|digits| digits.parse().unwrap()).collect();
            BackupObject {
                chain: ChainId { began: numbers[0], cluster: 0, random: 0 },
                kind: match &word[..1] {
                    "b" => ObjectKind::Base,
                    "c" => ObjectKind::Changes,
                    "h" => ObjectKind::History,
                    "t" => ObjectKind::Clock,
                    _ => ObjectKind::Kept,
                },
                after: numbers[1].cast_signed(),
                last: numbers[2].cast_signed(),
                time: numbers[3],
                is_encrypted: false,
            }
        };
        BackupCatalogue::new(text.split_whitespace().map(object).collect())
    }

    const CHAIN: &str = "b1:2-3@10 c1:1-4@11 c1:4-4@20 c1:4-7@30 b1:6-8@31 c1:7-9@40 c1:9-9@50";

    fn spans(catalogue: &BackupCatalogue) -> Vec<[(Revision, BackupTime); 2]> {
        catalogue
            .spans()
            .iter()
            .map(|span| [span.first, span.last].map(|it| (it.revision, it.time)))
            .collect()
    }

    #[test]
    fn a_missing_object_splits_a_span() {
        assert_eq!(spans(&catalogue(CHAIN)), [[(3, 10), (9, 50)]]);
        assert_eq!(spans(&catalogue(&CHAIN.replace("c1:1-4@11", ""))), [[(8, 31), (9, 50)]]);
        let cut = catalogue(&CHAIN.replace("c1:4-7@30", "c1:5-7@30"));
        assert_eq!(spans(&cut), [[(3, 10), (4, 20)], [(8, 31), (9, 50)]]);
        let chain = cut.chains().next().unwrap();
        assert!(
            chain.plan(RestorePoint::Revision(5)).is_none() && chain.plan(RestorePoint::Time(21)).is_none()
        );
        let [[before, after]] = chain.missing_changes()[..] else { panic!("one is missing") };
        assert_eq!((before.last, after.after), (4, 5));
        let nearest = [RestorePoint::Revision(5), RestorePoint::Revision(7), RestorePoint::Time(99)]
            .map(|point| cut.nearest_restorable(point).unwrap().1.revision);
        assert_eq!(nearest, [4, 8, 9]);
    }

    #[test]
    fn a_plan_begins_with_the_newest_base_that_fits() {
        let catalogue = catalogue(CHAIN);
        for (point, base, times) in [
            (RestorePoint::Revision(3), 10, &[11][..]),
            (RestorePoint::Revision(7), 10, &[11, 20, 30]),
            (RestorePoint::Revision(9), 31, &[30, 40]),
            (RestorePoint::Time(25), 10, &[11, 20, 30]),
            (RestorePoint::Time(31), 31, &[30, 40, 50]),
        ] {
            let plan = catalogue.chains().next().unwrap().plan(point).unwrap();
            let found: Vec<BackupTime> = plan.changes.iter().map(|object| object.time).collect();
            assert_eq!((plan.base.time, &found[..]), (base, times), "{point:?}");
        }
    }

    #[test]
    fn the_history_in_a_base_fills_a_gap() {
        for (later, expected) in [
            ("b60:20-20@61 h60:9-20@61", (true, 10)),
            ("b60:20-20@61 h60:15-20@61", (false, 15)),
            ("b60:20-20@61 h60:1-20@62", (false, 20)),
            ("b60:9-9@61", (true, 9)),
            ("b60:5-5@61 h60:1-5@61", (false, 5)),
        ] {
            let [gap] = catalogue(&format!("{CHAIN} {later}")).gaps()[..] else { panic!("{later}") };
            assert_eq!((gap.is_filled(), gap.resume_revision()), expected, "{later}");
        }
    }
}
