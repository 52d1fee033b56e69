//! Decides whether two chains share a history. Retention and all commands use this comparison.
//!
//! The cluster id does not settle it: clusters started with the same flags have the same id, and a restored
//! cluster reuses revision numbers.

use std::collections::BTreeMap;

use crate::catalogue::{BackupCatalogue, BackupChain, RestorableSpan, RestorePoint};
use crate::changes::RevisionDigest;
use crate::replay::{ObjectSource, replay};
use etchd_stdx::types::Revision;

/// The most revisions whose events are compared between two chains.
const COMPARED_REVISIONS_MAX: Revision = 1_000;
/// The most objects that this comparison reads from each chain.
const COMPARED_OBJECTS_MAX: usize = 64;

/// Whether two chains share a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lineage {
    /// Their contents match.
    Same,
    /// Neither may be treated as a continuation of the other.
    Different(DivergenceEvidence),
    /// The object names show no difference, and the contents were not or could not be compared.
    Unknown,
}

/// What shows that two histories differ, in order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DivergenceEvidence {
    /// The later chain starts below the last revision of the earlier one.
    Rollback,
    /// The keys differ at the last common revision.
    Keys,
    /// A common revision has different events.
    Events,
    /// The earlier chain has a `kept` note.
    Note,
}

/// How much a comparison may read.
#[derive(Clone, Copy)]
pub enum ComparisonDepth<'a> {
    /// Only object names, which never prove [`Lineage::Same`].
    Names,
    /// Also the latest common events.
    Events(&'a dyn ObjectContents),
    /// Also all keys, which costs two restores. Falls back to events if the keys can't be loaded.
    Keys(&'a dyn ObjectContents),
}

impl Lineage {
    /// Compares two spans or chain extents with the same cluster id, given in any order. Unreadable objects
    /// count as missing evidence.
    pub fn of(
        catalogue: &BackupCatalogue,
        mut spans: [RestorableSpan; 2],
        depth: ComparisonDepth<'_>,
    ) -> Lineage {
        spans.sort_by_key(|span| span.first.time);
        let ([earlier, later], chains) = (spans, spans.map(|span| catalogue.chain(span.chain)));
        let is_sequential = earlier.last.time < later.first.time;
        // The cluster may have passed its old revision between the start of the chain and its first base.
        let mut starts = chains[1].extent().into_iter().chain([later]).map(|span| span.first);
        if is_sequential
            && starts.any(|it| it.time > earlier.last.time && it.revision < earlier.last.revision)
        {
            return Lineage::Different(DivergenceEvidence::Rollback);
        }
        let events = |contents: &dyn ObjectContents| {
            contents.have_same_events(chains).zip(Some(DivergenceEvidence::Events))
        };
        let compared = match depth {
            ComparisonDepth::Names => None,
            ComparisonDepth::Events(contents) => events(contents),
            ComparisonDepth::Keys(contents) => contents
                .have_same_keys(chains)
                .zip(Some(DivergenceEvidence::Keys))
                .or_else(|| events(contents)),
        };
        match compared {
            Some((true, _)) => Lineage::Same,
            Some((false, evidence)) => Lineage::Different(evidence),
            None if is_sequential && chains[0].is_kept() => Lineage::Different(DivergenceEvidence::Note),
            None => Lineage::Unknown,
        }
    }

    /// True for [`Lineage::Different`], whatever the evidence.
    pub fn is_different(self) -> bool {
        matches!(self, Lineage::Different(_))
    }
}

/// The comparisons that read objects. Every [`ObjectSource`] provides them.
pub trait ObjectContents {
    /// Whether two chains have the same keys at the lower of their last revisions. `None` if either can't restore
    /// that state.
    fn have_same_keys(&self, chains: [BackupChain<'_>; 2]) -> Option<bool>;

    /// Whether the last common revisions of two chains have the same events. `None` if they can't be read, or are
    /// inconclusive because none of them has a put.
    fn have_same_events(&self, chains: [BackupChain<'_>; 2]) -> Option<bool>;
}

impl<S: ObjectSource> ObjectContents for S {
    fn have_same_keys(&self, chains: [BackupChain<'_>; 2]) -> Option<bool> {
        let point = RestorePoint::Revision(
            chains[0].spans().pop()?.last.revision.min(chains[1].spans().pop()?.last.revision),
        );
        let plans = [chains[0].plan(point)?, chains[1].plan(point)?];
        let table = |plan| replay(self, plan, point).ok().map(|state| state.table);
        Some(table(plans[0])?.difference(&table(plans[1])?).is_none())
    }

    fn have_same_events(&self, chains: [BackupChain<'_>; 2]) -> Option<bool> {
        let last = chains[0].changes.last()?.last.min(chains[1].changes.last()?.last);
        let first =
            chains[0].changes[0].after.max(chains[1].changes[0].after).max(last - COMPARED_REVISIONS_MAX);
        let digests = |chain: BackupChain<'_>| {
            let mut digests = BTreeMap::new();
            let objects = chain.changes.iter().rev().filter(|it| it.after.max(first) < it.last.min(last));
            // Reading one object at a time limits the memory use of a run.
            for object in objects.take(COMPARED_OBJECTS_MAX) {
                let changes = self.changes(std::slice::from_ref(object)).next()?.ok()?;
                let commits = changes.commits.iter().filter(|it| first < it.revision && it.revision <= last);
                digests.extend(commits.map(|commit| (commit.revision, RevisionDigest::of(&commit.events))));
            }
            Some(digests)
        };
        let (one, other) = (digests(chains[0])?, digests(chains[1])?);
        let mut pairs = one.iter().filter_map(|(revision, digest)| Some((digest, other.get(revision)?)));
        if pairs.clone().any(|(one, other)| one != other) {
            return Some(false);
        }
        pairs.any(|(digest, _)| digest.has_put).then_some(true)
    }
}

#[cfg(test)]
mod tests {
    use super::DivergenceEvidence::{Events, Keys, Note, Rollback};
    use super::Lineage::{Different, Same, Unknown};
    use super::*;
    use crate::catalogue::tests::catalogue;
    use crate::replay::tests::Storage;

    #[test]
    fn each_depth_uses_the_strongest_evidence_it_has() {
        const OVERLAPS: &str = "b20:4-4@21 c20:4-12@60";
        const FOLLOWS: &str = "b50:12-12@51 h50:1-12@51";
        const NOTED: &str = "k1:2-2@10 b50:9-9@51";
        let (same, forked) = (Storage::default(), Storage::forked_at(7));
        let large = |storage| Storage { is_too_large: true, ..storage };
        // The expected results for `ComparisonDepth::Names`, `ComparisonDepth::Events` and `ComparisonDepth::Keys`.
        for (other, storage, expected) in [
            (OVERLAPS, same, [Unknown, Same, Same]),
            (OVERLAPS, forked, [Unknown, Different(Events), Different(Keys)]),
            (OVERLAPS, large(same), [Unknown, Same, Same]),
            (OVERLAPS, large(forked), [Unknown, Different(Events), Different(Events)]),
            (FOLLOWS, same, [Unknown, Unknown, Same]),
            (FOLLOWS, forked, [Unknown, Unknown, Different(Keys)]),
            (FOLLOWS, large(forked), [Unknown; 3]),
            ("b50:12-12@51", forked, [Unknown; 3]),
            ("b50:8-8@51 c50:8-12@60", same, [Different(Rollback); 3]),
            ("c50:3-12@55 b50:12-12@56", same, [Different(Rollback); 3]),
            (NOTED, same, [Different(Note), Different(Note), Same]),
            (NOTED, large(same), [Different(Note); 3]),
        ] {
            let all = catalogue(&format!("b1:2-2@10 c1:2-9@40 {other}"));
            let [first, second] = all.spans()[..] else { panic!("{other}") };
            for spans in [[first, second], [second, first]] {
                let depths = [
                    ComparisonDepth::Names,
                    ComparisonDepth::Events(&storage),
                    ComparisonDepth::Keys(&storage),
                ];
                assert_eq!(
                    depths.map(|depth| Lineage::of(&all, spans, depth)),
                    expected,
                    "{other} {storage:?}"
                );
            }
        }
    }
}
