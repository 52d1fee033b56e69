//! What the names in a place say: what can be restored, from which objects, and what has expired.

use crate::names::{ChainId, Kind, Object, Time};
use etchd_stdx::types::Revision;

/// The objects of a place.
#[derive(Clone, Debug, Default)]
pub struct Catalogue(Vec<Object>);

/// Revisions of one chain, each of which can be restored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The chain that has them.
    pub chain: ChainId,
    /// The oldest revision, and the earliest time.
    pub first: (Revision, Time),
    /// The newest revision, and the latest time.
    pub last: (Revision, Time),
}

/// What a user wants to go back to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Point {
    /// The newest state.
    Newest,
    /// The state after this revision.
    Revision(Revision),
    /// The state after the last revision that is known to have been made by this time.
    Time(Time),
}

/// The objects that a restore reads.
#[derive(Clone, Copy, Debug)]
pub struct Plan<'a> {
    /// The snapshot that it begins with.
    pub base: Object,
    /// The changes from the base on, without a gap. The last one may go beyond the point.
    pub changes: &'a [Object],
    /// The objects that follow, which may have the TTLs of the newest leases.
    pub later: &'a [Object],
}

impl Span {
    /// How far a point is outside of the span, in revisions or milliseconds.
    fn distance(&self, point: Point) -> u64 {
        match point {
            Point::Newest => 0,
            Point::Revision(revision) => revision.abs_diff(revision.clamp(self.first.0, self.last.0)),
            Point::Time(time) => time.abs_diff(time.clamp(self.first.1, self.last.1)),
        }
    }
}

impl Catalogue {
    /// The catalogue of these objects.
    pub fn new(mut objects: Vec<Object>) -> Catalogue {
        objects.sort_unstable();
        Catalogue(objects)
    }

    /// All objects in their order.
    pub fn objects(&self) -> &[Object] {
        &self.0
    }

    /// Forgets the objects for which `is_kept` is false.
    pub fn retain(&mut self, is_kept: impl FnMut(&Object) -> bool) {
        self.0.retain(is_kept);
    }

    /// The bases and the changes of each chain, the oldest chain first.
    pub fn chains(&self) -> impl Iterator<Item = (ChainId, &[Object], &[Object])> {
        self.0.chunk_by(|one, next| one.chain == next.chain).map(|objects| {
            let (bases, changes) =
                objects.split_at(objects.partition_point(|object| object.kind == Kind::Base));
            (objects[0].chain, bases, changes)
        })
    }

    /// All that can be restored, in the order of the first times.
    pub fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for (_, bases, changes) in self.chains() {
            for span in bases.iter().filter_map(|base| Some(reach(base, changes)?.0)) {
                match spans.last_mut().filter(|open| open.chain == span.chain && open.last.0 >= span.first.0)
                {
                    Some(open) => open.last = (open.last.0.max(span.last.0), open.last.1.max(span.last.1)),
                    None => spans.push(span),
                }
            }
        }
        spans.sort_by_key(|span| span.first.1);
        spans
    }

    /// The spans that have a point, the one that reaches the latest time first. For the newest state these are all that overlap with
    /// that one.
    pub fn having(&self, point: Point) -> Vec<Span> {
        let mut spans = self.spans();
        spans.sort_by_key(|span| std::cmp::Reverse((span.last.1, span.chain)));
        let began = spans.first().filter(|_| point == Point::Newest).map_or(0, |newest| newest.first.1);
        spans.retain(|span| span.distance(point) == 0 && span.last.1 >= began);
        spans
    }

    /// The end of a span that is closest to a point which no span has.
    pub fn nearest(&self, point: Point) -> Option<(ChainId, (Revision, Time))> {
        let span = self.spans().into_iter().rev().min_by_key(|span| span.distance(point))?;
        let is_before = match point {
            Point::Newest => false,
            Point::Revision(revision) => revision < span.first.0,
            Point::Time(time) => time < span.first.1,
        };
        Some((span.chain, if is_before { span.first } else { span.last }))
    }

    /// The changes that a chain must once have had, each as the chain and the revision before them.
    pub fn missing(&self) -> Vec<(ChainId, Revision)> {
        let mut missing = Vec::new();
        for (chain, bases, changes) in self.chains() {
            let mut last = bases.first().map(|base| base.after);
            for object in changes {
                missing.extend(last.filter(|last| *last < object.after).map(|last| (chain, last)));
                last = last.max(Some(object.last));
            }
        }
        missing
    }

    /// The objects that give a point of a span, beginning with the newest base that fits.
    ///
    /// # Panics
    /// When the span is not of this catalogue, or does not have the point.
    pub fn plan(&self, span: &Span, point: Point) -> Plan<'_> {
        let (_, bases, changes) =
            self.chains().find(|(chain, ..)| *chain == span.chain).expect("it has the span");
        let point = if point == Point::Newest { Point::Revision(span.last.0) } else { point };
        let is_reached = |object: &Object| match point {
            Point::Time(time) => object.time <= time,
            Point::Revision(revision) => object.last <= revision,
            Point::Newest => unreachable!("it was replaced"),
        };
        let mut fitting = bases
            .iter()
            .rev()
            .filter(|base| is_reached(base))
            .filter_map(|base| Some((*base, reach(base, changes)?)));
        let (base, (_, following)) = fitting.next().expect("the span has the point");
        // The base needs all changes up to its upper bound, whatever their times are.
        let needs = |object: &Object| match point {
            Point::Revision(revision) => object.after < revision,
            _ => object.after < base.last || is_reached(object),
        };
        let count = following.partition_point(needs) + usize::from(matches!(point, Point::Time(_)));
        let (changes, later) = following.split_at(count.min(following.len()));
        Plan { base, changes, later }
    }

    /// The objects that a run can remove from the folder of its cluster, while it keeps all times from `limit` on. Another chain goes
    /// as a whole, because its run may keep it for longer. It goes only when a later one is older than the limit, too: after a long
    /// pause, it may be the last backup of a cluster that has lost its data.
    pub fn expired(&self, own: ChainId, limit: Time) -> Vec<Object> {
        let mut expired = Vec::new();
        let firsts = self
            .spans()
            .into_iter()
            .filter(|span| span.chain.cluster == own.cluster)
            .map(|span| span.first.1);
        let replaced_at = firsts.filter(|first| *first <= limit).max().unwrap_or(0);
        for (chain, bases, changes) in self.chains().filter(|(chain, ..)| chain.cluster == own.cluster) {
            let all = bases.iter().chain(changes);
            if chain != own {
                expired.extend(
                    all.clone().all(|object| object.time < replaced_at).then_some(all).into_iter().flatten(),
                );
            } else if let Some(kept) = bases.iter().rfind(|base| {
                base.time <= limit && reach(base, changes).is_some_and(|(span, _)| span.last.1 >= limit)
            }) {
                expired.extend(all.filter(|object| {
                    if object.kind == Kind::Base { *object < kept } else { object.last < kept.after }
                }));
            }
        }
        expired
    }
}

/// What a base can restore, and the changes that follow it without a gap. `None` if it lacks changes up to its upper bound.
pub fn reach<'a>(base: &Object, changes: &'a [Object]) -> Option<(Span, &'a [Object])> {
    let is_before = |object: &Object| object.last <= base.after && object.after < base.after;
    let following = &changes[changes.partition_point(is_before)..];
    let (mut last, mut count) = ((base.after, base.time), 0);
    for object in following.iter() {
        if object.after > last.0 {
            break;
        }
        (last, count) = ((last.0.max(object.last), last.1.max(object.time)), count + 1);
    }
    (last.0 >= base.last)
        .then(|| (Span { chain: base.chain, first: (base.last, base.time), last }, &following[..count]))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads objects such as `b1:2-3@40`, which is a base of the chain 1 with the bounds 2 and 3 and the time 40.
    fn catalogue(text: &str) -> Catalogue {
        let object = |word: &str| {
            let numbers: Vec<u64> =
                word[1..].split([':', '-', '@']).map(|digits| digits.parse().unwrap()).collect();
            Object {
                chain: ChainId { began: numbers[0], cluster: numbers[0] / 9, random: 0 },
                kind: if word.starts_with('b') { Kind::Base } else { Kind::Changes },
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
        catalogue.spans().iter().map(|span| [span.first, span.last]).collect()
    }

    #[test]
    fn a_missing_object_splits_a_span() {
        assert_eq!(spans(&catalogue(CHAIN)), [[(3, 10), (9, 50)]]);
        assert_eq!(spans(&catalogue(&CHAIN.replace("c1:1-4@11", ""))), [[(8, 31), (9, 50)]]);
        let cut = catalogue(&CHAIN.replace("c1:4-7@30", "c1:5-7@30"));
        assert_eq!(spans(&cut), [[(3, 10), (4, 20)], [(8, 31), (9, 50)]]);
        assert_eq!((cut.having(Point::Revision(5)), cut.having(Point::Time(21))), (vec![], vec![]));
        assert_eq!((cut.missing().len(), cut.missing()[0].1, catalogue(CHAIN).missing().len()), (1, 4, 0));
        let nearest = [Point::Revision(5), Point::Revision(7), Point::Time(99)]
            .map(|point| cut.nearest(point).unwrap().1.0);
        assert_eq!(nearest, [4, 8, 9]);
    }

    #[test]
    fn a_plan_begins_with_the_newest_base_that_fits() {
        let catalogue = catalogue(CHAIN);
        for (point, base, times) in [
            (Point::Revision(3), 10, &[11][..]),
            (Point::Revision(7), 10, &[11, 20, 30]),
            (Point::Newest, 31, &[30, 40]),
            (Point::Time(25), 10, &[11, 20, 30]),
            (Point::Time(31), 31, &[30, 40, 50]),
        ] {
            let plan = catalogue.plan(&catalogue.having(point)[0], point);
            let found: Vec<Time> = plan.changes.iter().map(|object| object.time).collect();
            assert_eq!((plan.base.time, &found[..]), (base, times), "{point:?}");
        }
    }

    #[test]
    fn all_times_from_the_limit_on_are_kept() {
        let all = catalogue(&format!("{CHAIN} b0:1-1@1 c0:1-2@5 b2:2-2@2 c2:2-3@45 b9:1-1@1"));
        let own = all.chains().nth(1).unwrap().0;
        let expired = |all: &Catalogue, limit| {
            all.expired(own, limit).iter().map(|object| object.time).collect::<Vec<_>>()
        };
        assert!(expired(&all, 5).is_empty());
        assert!(expired(&all, 9).is_empty(), "no later chain is that old");
        assert_eq!(expired(&all, 30), [1, 5]);
        assert_eq!(expired(&all, 31), [1, 5, 10, 11, 20]);
        assert!(expired(&catalogue("b0:1-1@1 c1:1-2@9"), 99).is_empty(), "the own chain has no base");
    }
}
