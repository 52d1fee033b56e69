//! Derives from the object names in backup storage what can be restored, and from which objects.

use crate::clock::Steps;
use crate::names::{ChainId, Kind, Object, Time};
use etchd_stdx::types::Revision;

/// The objects in backup storage.
#[derive(Clone, Debug, Default)]
pub struct Catalogue(Vec<Object>);

/// The objects of one chain, by kind and sorted.
#[derive(Clone, Copy, Debug)]
#[allow(missing_docs, reason = "`Kind` describes them")]
pub struct Chain<'a> {
    pub id: ChainId,
    pub bases: &'a [Object],
    pub changes: &'a [Object],
    pub notes: &'a [Object],
}

/// A revision and a time by which it was committed. Positions sort by revision first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// The revision.
    pub revision: Revision,
    /// Milliseconds of Unix time.
    pub time: Time,
}

/// A contiguous range of restorable revisions in one chain. Its times use the last setting of the system clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The chain that holds the revisions.
    pub chain: ChainId,
    /// The revision and the time of its first base.
    pub first: Position,
    /// The newest revision, and the latest time.
    pub last: Position,
    /// The oldest revision in that base's history. The times of revisions before the base are unknown.
    pub oldest: Revision,
}

/// A period that no span of a cluster covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The span before the gap.
    pub before: Span,
    /// The span after the gap.
    pub after: Span,
    /// True if the earlier chain has a `kept` note, so it may be the end of its history.
    is_noted: bool,
}

/// A restore point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    /// The newest state.
    Newest,
    /// The state after this revision.
    Revision(Revision),
    /// The state after the last revision known to have been committed by this time.
    Time(Time),
}

/// The objects that a restore reads.
#[derive(Clone, Copy, Debug)]
pub struct Plan<'a> {
    /// The snapshot to start from.
    pub base: Object,
    /// The contiguous change objects from the base on. The last one may extend past the restore point.
    pub changes: &'a [Object],
}

impl Gap {
    /// True if a wall-clock time falls within the gap.
    pub fn has(&self, time: Time) -> bool {
        self.before.last.time < time && time < self.after.first.time
    }

    /// True if the later span has all revisions committed during the gap. Otherwise the gap is a hole.
    pub fn is_filled(&self) -> bool {
        !self.is_noted && (self.after.oldest..=self.after.first.revision).contains(&self.before.last.revision)
    }

    /// The first restorable revision after the start of the gap.
    pub fn resumes_at(&self) -> Revision {
        (self.before.last.revision + 1).max(self.after.oldest).min(self.after.first.revision)
    }
}

impl Span {
    /// True if the two spans overlap in time.
    pub fn overlaps(&self, other: &Span) -> bool {
        self.first.time <= other.last.time && other.first.time <= self.last.time
    }

    /// How far a point is outside of the span, in revisions or milliseconds.
    pub(crate) fn distance(&self, point: Point) -> u64 {
        match point {
            Point::Newest => 0,
            Point::Revision(revision) => {
                revision.abs_diff(revision.clamp(self.first.revision, self.last.revision))
            }
            Point::Time(time) => time.abs_diff(time.clamp(self.first.time, self.last.time)),
        }
    }
}

impl Catalogue {
    /// The catalogue of these objects.
    pub fn new(mut objects: Vec<Object>) -> Catalogue {
        objects.sort_unstable();
        objects.dedup();
        Catalogue(objects)
    }

    /// All objects, sorted.
    pub fn objects(&self) -> &[Object] {
        &self.0
    }

    /// Removes the objects for which `is_kept` is false.
    pub fn retain(&mut self, is_kept: impl FnMut(&Object) -> bool) {
        self.0.retain(is_kept);
    }

    /// The chains that have a base or changes, sorted by id.
    pub fn chains(&self) -> impl Iterator<Item = Chain<'_>> {
        let all = self.0.chunk_by(|one, next| one.chain == next.chain);
        all.filter(|objects| objects[0].kind <= Kind::Changes).map(|objects| self.chain(objects[0].chain))
    }

    /// The objects of a chain. There may be none.
    pub fn chain(&self, id: ChainId) -> Chain<'_> {
        let at = |kind| self.0.partition_point(|object| (object.chain, object.kind) < (id, kind));
        let end = self.0.partition_point(|object| object.chain <= id);
        Chain {
            id,
            bases: &self.0[at(Kind::Base)..at(Kind::Changes)],
            changes: &self.0[at(Kind::Changes)..at(Kind::History)],
            notes: &self.0[at(Kind::History)..end],
        }
    }

    /// All restorable spans, sorted by cluster and then by start time.
    pub fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = self.chains().flat_map(|chain| chain.spans()).collect();
        spans.sort_by_key(|span| (span.chain.cluster, span.first.time));
        spans
    }

    /// The gaps between the spans of each cluster.
    pub fn gaps(&self) -> Vec<Gap> {
        let mut reached: Option<Span> = None;
        let gap_before = |after: Span| {
            let before = reached.filter(|before| before.chain.cluster == after.chain.cluster);
            reached = before.filter(|before| before.last.time > after.last.time).or(Some(after));
            let before = before.filter(|before| before.last.time < after.first.time)?;
            Some(Gap { before, after, is_noted: self.chain(before.chain).is_kept() })
        };
        self.spans().into_iter().filter_map(gap_before).collect()
    }

    /// The start or end of a span that is closest to `point`, which no span covers.
    pub fn nearest(&self, point: Point) -> Option<(ChainId, Position)> {
        let spans = self.spans().into_iter().map(|span| match point {
            Point::Revision(_) => Span { first: Position { revision: span.oldest, ..span.first }, ..span },
            _ => span,
        });
        let span = spans.min_by_key(|span| (span.distance(point), Time::MAX - span.last.time))?;
        let is_before = match point {
            Point::Newest => false,
            Point::Revision(revision) => revision < span.first.revision,
            Point::Time(time) => time < span.first.time,
        };
        Some((span.chain, if is_before { span.first } else { span.last }))
    }
}

impl<'a> Chain<'a> {
    /// The system clock steps recorded during this chain.
    pub fn steps(&self) -> Steps {
        Steps::of(self.id, self.notes)
    }

    /// True if the chain has a `kept` note, so its last state never expires.
    pub fn is_kept(&self) -> bool {
        self.notes.last().is_some_and(|note| note.kind == Kind::Kept)
    }

    /// Its first and last revisions and times, whether or not they can be restored. `None` if it has only
    /// notes.
    pub fn extent(&self) -> Option<Span> {
        let ends = [self.bases, self.changes].map(|objects| [objects.first(), objects.last()]);
        let (ends, steps) = (|| ends.into_iter().flatten().flatten(), self.steps());
        let oldest = ends().map(|object| object.after).min()?;
        let time = steps.shown(ends().map(|it| it.time).max()?);
        let first = Position { revision: oldest, time: steps.shown(self.id.began).min(time) };
        let last = Position { revision: ends().map(|it| it.last).max()?, time };
        Some(Span { chain: self.id, first, last, oldest })
    }

    /// The restorable spans, in revision order.
    pub fn spans(&self) -> Vec<Span> {
        let (mut spans, steps) = (Vec::<Span>::new(), self.steps());
        for base in self.bases {
            let Some((end, _)) = self.reach(base) else { continue };
            let first = Position { revision: base.last, time: steps.shown(base.time) };
            let last = Position { time: steps.shown(end.time), ..end };
            match spans.last_mut().filter(|open| open.last.revision >= first.revision) {
                Some(open) => {
                    open.last.revision = open.last.revision.max(last.revision);
                    open.last.time = open.last.time.max(last.time);
                }
                None => spans.push(Span { chain: self.id, first, last, oldest: self.oldest(base) }),
            }
        }
        spans
    }

    /// The oldest revision that can be restored from a base.
    pub fn oldest(&self, base: &Object) -> Revision {
        let is_its = |it: &&Object| (it.kind, it.last, it.time) == (Kind::History, base.last, base.time);
        self.notes.iter().find(is_its).map_or(base.last, |note| note.after)
    }

    /// The missing change objects, each range given as the objects before and after it.
    pub fn missing(&self) -> Vec<[Object; 2]> {
        let mut missing = Vec::new();
        let mut before = self.bases.first().map(|base| Object { last: base.after, ..*base });
        for object in self.changes {
            missing.extend(before.filter(|it| it.last < object.after).map(|it| [it, *object]));
            before = before.filter(|it| it.last > object.last).or(Some(*object));
        }
        missing
    }

    /// The objects needed to restore a point, starting from the newest suitable base. A time refers to the chain's
    /// steady clock.
    pub fn plan(&self, point: Point) -> Option<Plan<'a>> {
        let fits = |base: &Object, Position { revision, time }: Position| match point {
            Point::Newest => true,
            Point::Revision(wanted) => (self.oldest(base)..=revision).contains(&wanted),
            Point::Time(wanted) => (base.time..=time).contains(&wanted),
        };
        let (base, (_, following)) = self
            .bases
            .iter()
            .rev()
            .find_map(|base| Some((*base, self.reach(base).filter(|(last, _)| fits(base, *last))?)))?;
        // The base needs all changes up to its upper bound, whatever their times are.
        let needs = |object: &Object| match point {
            Point::Revision(revision) => object.after < revision,
            Point::Time(time) => object.after < base.last || object.time <= time,
            Point::Newest => true,
        };
        let count = following.partition_point(needs) + usize::from(matches!(point, Point::Time(_)));
        Some(Plan { base, changes: &following[..count.min(following.len())] })
    }

    /// The last revision and time restorable from a base, and the contiguous changes that follow it. `None` if
    /// changes up to the base's upper bound are missing.
    pub(crate) fn reach(&self, base: &Object) -> Option<(Position, &'a [Object])> {
        let is_before = |object: &Object| object.last <= base.after && object.after < base.after;
        let following = &self.changes[self.changes.partition_point(is_before)..];
        let (mut last, mut count) = (Position { revision: base.after, time: base.time }, 0);
        for object in following {
            if object.after > last.revision {
                break;
            }
            last = Position { revision: last.revision.max(object.last), time: last.time.max(object.time) };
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
    pub(crate) fn catalogue(text: &str) -> Catalogue {
        let object = |word: &str| {
            let numbers: Vec<u64> =
                word[1..].split([':', '-', '@']).map(|digits| digits.parse().unwrap()).collect();
            Object {
                chain: ChainId { began: numbers[0], cluster: 0, random: 0 },
                kind: match &word[..1] {
                    "b" => Kind::Base,
                    "c" => Kind::Changes,
                    "h" => Kind::History,
                    "t" => Kind::Clock,
                    _ => Kind::Kept,
                },
                after: numbers[1].cast_signed(),
                last: numbers[2].cast_signed(),
                time: numbers[3],
                is_encrypted: false,
            }
        };
        Catalogue::new(text.split_whitespace().map(object).collect())
    }

    const CHAIN: &str = "b1:2-3@10 c1:1-4@11 c1:4-4@20 c1:4-7@30 b1:6-8@31 c1:7-9@40 c1:9-9@50";

    fn spans(catalogue: &Catalogue) -> Vec<[(Revision, Time); 2]> {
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
        assert!(chain.plan(Point::Revision(5)).is_none() && chain.plan(Point::Time(21)).is_none());
        let [[before, after]] = chain.missing()[..] else { panic!("one is missing") };
        assert_eq!((before.last, after.after), (4, 5));
        let nearest = [Point::Revision(5), Point::Revision(7), Point::Time(99)]
            .map(|point| cut.nearest(point).unwrap().1.revision);
        assert_eq!(nearest, [4, 8, 9]);
    }

    #[test]
    fn a_plan_begins_with_the_newest_base_that_fits() {
        let catalogue = catalogue(CHAIN);
        for (point, base, times) in [
            (Point::Revision(3), 10, &[11][..]),
            (Point::Revision(7), 10, &[11, 20, 30]),
            (Point::Revision(9), 31, &[30, 40]),
            (Point::Time(25), 10, &[11, 20, 30]),
            (Point::Time(31), 31, &[30, 40, 50]),
        ] {
            let plan = catalogue.chains().next().unwrap().plan(point).unwrap();
            let found: Vec<Time> = plan.changes.iter().map(|object| object.time).collect();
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
            assert_eq!((gap.is_filled(), gap.resumes_at()), expected, "{later}");
        }
    }
}
