//! Selects the chain to restore a point from, or explains why none qualifies.
//!
//! Clusters started with the same flags have the same id, and a restored cluster reuses revision numbers. So
//! chains count as one history only if no evidence contradicts it: where several could be meant, their contents
//! are compared.

use std::cmp::Reverse;

use crate::catalogue::{BackupCatalogue, RestorableSpan, RestorePoint};
use crate::changes::ChangeBatch;
use crate::lineage::{ComparisonDepth, Lineage};
use crate::names::{BackupObject, BackupTime, ChainId};
use crate::replay::{ObjectSource, ReadError, ReplayedState, replay};
use etchd_stdx::types::Revision;

/// The tolerated skew in milliseconds between two clocks, or two settings of one. Within it, the earlier state is
/// returned and marked as uncertain.
const SKEW_MAX: BackupTime = 2_000;
/// How far in the future a chain may end, in milliseconds, before its clock is considered wrong.
const AHEAD_MAX: BackupTime = 60_000;
/// How many of a chain's last objects are tried in order to find a readable one.
const LAST_OBJECTS: usize = 4;

/// Why no state can be returned.
#[derive(Debug)]
pub enum RestorePointError {
    /// No chain covers this point, possibly because of this problem with an object.
    Absent(RestorePoint, Option<ReadError>),
    /// The user has to choose among these spans.
    Ambiguous(LineageProblem, Vec<RestorableSpan>),
    /// This chain's system clock was stepped, so the time could mean roughly any of these revisions.
    ClockSet(ChainId, Vec<Revision>),
    /// Backup storage or the local machine failed.
    Failed(String),
}

/// Why chains do not count as one history.
#[derive(Debug)]
pub enum LineageProblem {
    /// They have different cluster ids.
    Clusters,
    /// They have different keys at the same revision.
    Keys,
    /// Their revisions are inconsistent with their times.
    Times,
    /// The latest one ends at a lower revision than another, as after a data loss.
    Rewound,
    /// One of them can't be compared.
    Unreadable(ReadError),
}

/// A caveat about a returned state.
#[derive(Debug)]
pub enum RestoreWarning {
    /// An object was unusable, but other objects produced the same state.
    Bypassed(ReadError),
    /// This chain might have covered the point, but lacks its base or some changes.
    Broken(RestorableSpan),
    /// This chain may belong to a different history.
    Other(RestorableSpan),
    /// This chain has later times, but the chosen one continues it.
    Overtaken(RestorableSpan),
}

/// The search for one state.
pub struct RestorePointSearch<'a, S> {
    /// The objects. Those found to be corrupt are removed.
    pub catalogue: &'a mut BackupCatalogue,
    /// Their contents.
    pub source: &'a S,
    /// The caller's wall-clock time.
    pub now: BackupTime,
    /// The warnings collected so far.
    pub warnings: Vec<RestoreWarning>,
}

impl<S: ObjectSource> RestorePointSearch<'_, S> {
    /// The state at a point. [`ReplayedState::next`] is set only if the state is uncertain, because the next
    /// revision may have been committed before the point.
    ///
    /// # Errors
    /// There is no such state, or more than one.
    pub fn state_at(&mut self, point: RestorePoint) -> Result<ReplayedState, RestorePointError> {
        let mut spans = self.catalogue.spans();
        spans.sort_by_key(|span| Reverse((span.last.time, span.chain)));
        let (span, state) = match point {
            RestorePoint::Newest => self.newest_state(&spans)?,
            RestorePoint::Revision(revision) => self.restore_revision(&spans, revision)?,
            RestorePoint::Time(time) => self.restore_time(&spans, time)?,
        };
        self.check_concurrent_chains(&spans, &span, &state)?;
        self.warn_of_history_breaks(&spans, &span, point);
        self.warn_of_broken_chain(&span, point);
        Ok(state)
    }

    /// Restores the end of the span that ends last, or of the cluster's span with the highest revision if that overlaps
    /// or continues it. Fails on concurrent clusters, times in the future, missing objects or a rollback. `spans` must
    /// be sorted by end time, latest first.
    fn newest_state(
        &mut self,
        spans: &[RestorableSpan],
    ) -> Result<(RestorableSpan, ReplayedState), RestorePointError> {
        let latest = *spans.first().ok_or(RestorePointError::Absent(RestorePoint::Newest, None))?;
        require_one_cluster(spans.iter().filter(|it| it.overlaps(&latest)))?;
        let of_cluster = spans.iter().rev().filter(|it| it.chain.cluster == latest.chain.cluster);
        let highest = *of_cluster.max_by_key(|it| it.last.revision).expect("the latest is one");
        let mut span = latest;
        if highest.overlaps(&latest) {
            span = highest;
        } else if highest.first.revision >= latest.last.revision
            && latest.last.revision > latest.first.revision
            && self.require_same_keys(&latest, None, &highest).is_ok()
        {
            // Only a wrong clock explains this. A restored cluster would not have repeated the same changes.
            self.warnings.push(RestoreWarning::Overtaken(latest));
            span = highest;
        } else if latest.last.time > self.now.saturating_add(AHEAD_MAX) {
            return Err(RestorePointError::Ambiguous(LineageProblem::Times, vec![latest, highest]));
        }
        let chain = self.catalogue.chain(span.chain);
        if let Some([_, later]) =
            chain.missing_changes().last().filter(|[_, later]| later.last > span.last.revision)
        {
            let last = chain.changes.last().unwrap_or(later).last;
            return Err(RestorePointError::Absent(RestorePoint::Revision(last), None));
        }
        // The latest state may be from a cluster that lost its data and restarted empty.
        if let Some(higher) = spans.iter().find(|it| it.last.revision > span.last.revision) {
            return Err(RestorePointError::Ambiguous(LineageProblem::Rewound, vec![span, *higher]));
        }
        let is_other = |it: &&RestorableSpan| it.chain.cluster != span.chain.cluster;
        self.warnings.extend(spans.iter().find(is_other).copied().map(RestoreWarning::Other));
        Ok((span, self.replay_chain(span.chain, RestorePoint::Revision(span.last.revision))?))
    }

    /// Restores a revision from the first span that covers it. Fails if another span has different keys at that
    /// revision. If no span covers it, falls back to the history in a base snapshot.
    fn restore_revision(
        &mut self,
        spans: &[RestorableSpan],
        revision: Revision,
    ) -> Result<(RestorableSpan, ReplayedState), RestorePointError> {
        let point = RestorePoint::Revision(revision);
        let having = require_one_cluster(spans.iter().filter(|span| span.distance(point) == 0))?;
        let Some((span, others)) = having.split_first() else {
            return self.restore_from_base_history(spans, revision);
        };
        let state = self.replay_chain(span.chain, point)?;
        for other in others {
            self.require_same_keys_at(revision, span, Some(&state), other)?;
        }
        Ok((*span, state))
    }

    /// Restores a revision that no span has as changes, from the uncompacted history in a later base snapshot.
    fn restore_from_base_history(
        &mut self,
        spans: &[RestorableSpan],
        revision: Revision,
    ) -> Result<(RestorableSpan, ReplayedState), RestorePointError> {
        let having = require_one_cluster(
            spans.iter().filter(|it| (it.oldest..it.first.revision).contains(&revision)),
        )?;
        let point = RestorePoint::Revision(revision);
        let span = *having.iter().min_by_key(|it| it.first).ok_or(RestorePointError::Absent(point, None))?;
        let state = self.replay_chain(span.chain, point)?;
        let earlier = spans.iter().filter(|it| {
            it.chain.cluster == span.chain.cluster && (span.oldest..revision).contains(&it.last.revision)
        });
        if let Some(before) = earlier.max_by_key(|it| it.last) {
            self.require_same_keys(&span, None, before)?;
        }
        // If the cluster has been restored since, the newest base has a different history.
        if having[0] != span {
            self.require_same_keys_at(revision, &span, Some(&state), &having[0])?;
        }
        Ok((span, state))
    }

    /// Restores the state at a wall-clock time. If several spans cover the time, the lowest of their revisions is
    /// used, and all must have the same keys there. If none does, this falls back to `restore_time_in_gap`.
    fn restore_time(
        &mut self,
        spans: &[RestorableSpan],
        time: BackupTime,
    ) -> Result<(RestorableSpan, ReplayedState), RestorePointError> {
        let having = require_one_cluster(spans.iter().filter(|span| {
            let steps = self.catalogue.chain(span.chain).clock_steps();
            steps
                .possible_steady_times(time)
                .into_iter()
                .any(|at| span.distance(RestorePoint::Time(steps.to_wall_time(at))) == 0)
        }))?;
        let mut found = Vec::new();
        for span in &having {
            found.push((
                *span,
                self.replay_to_wall_time(span, time).map_err(|why| ambiguous_if_unreadable(why, &having))?,
            ));
        }
        found.sort_by_key(|(_, (state, _))| Reverse(state.table.reached().revision));
        let Some((span, (mut state, mut latest))) = found.pop() else {
            return self.restore_time_in_gap(time);
        };
        if found
            .first()
            .is_some_and(|(_, (other, _))| other.table.reached().revision > state.table.reached().revision)
        {
            // Another run had already seen the next revision by then.
            if state.next.is_some_and(|(earliest, _)| earliest > latest.saturating_add(SKEW_MAX)) {
                return Err(RestorePointError::Ambiguous(LineageProblem::Times, having));
            }
            state.next = state.next.or(Some((latest, latest)));
            // This keeps `next` below, so that the state is marked as uncertain.
            latest = BackupTime::MAX;
        }
        for (other, _) in found {
            self.require_same_keys_at(
                state.table.reached().revision.max(other.oldest),
                &span,
                Some(&state),
                &other,
            )?;
        }
        state.next.take_if(|(earliest, _)| *earliest > latest);
        Ok((span, state))
    }

    /// Replays a span up to a wall-clock time. After a system clock step, that time can mean several times on the
    /// chain's steady clock. Returns the state at the earliest candidate, and the time of the latest candidate. Fails
    /// with `ClockSet` if the steps make the revision ambiguous or unknown.
    fn replay_to_wall_time(
        &mut self,
        span: &RestorableSpan,
        time: BackupTime,
    ) -> Result<(ReplayedState, BackupTime), RestorePointError> {
        let chain = self.catalogue.chain(span.chain);
        let moments = chain.clock_steps().possible_steady_times(time);
        let (earliest, latest) = (moments[0], moments[moments.len() - 1]);
        let revision_at = |at: &BackupTime| {
            let before = chain.changes.iter().take_while(|object| object.time <= *at).last();
            chain.plan(RestorePoint::Time(*at)).map(|plan| before.map_or(0, |it| it.last).max(plan.base.last))
        };
        let mut revisions: Vec<Revision> = moments.iter().filter_map(revision_at).collect();
        let is_unknown = self.lacks_clock_notes(span.chain) || revisions.len() < moments.len();
        revisions.dedup();
        let is_far = latest - earliest > SKEW_MAX;
        if is_unknown || is_far && revisions.len() > 1 {
            return Err(RestorePointError::ClockSet(span.chain, revisions));
        }
        let mut state = self.replay_chain(span.chain, RestorePoint::Time(earliest))?;
        let shows_no_change =
            |base: &BackupObject| base.time >= latest && base.last == state.table.reached().revision;
        state.next.take_if(|_| self.catalogue.chain(span.chain).bases.iter().any(shows_no_change));
        Ok((state, latest))
    }

    /// True if the record of a system clock step is missing from backup storage, so that none of the chain's times can
    /// be trusted.
    fn lacks_clock_notes(&self, chain: ChainId) -> bool {
        let noted = self.catalogue.chain(chain).clock_steps().count();
        self.last_changes(chain).is_some_and(|last| last.clock_steps as usize > noted)
    }

    /// True if the two spans overlap in time only because the run that wrote `span` was lagging: its changes are
    /// complete only up to a time before `later` begins. `later` may then continue it.
    fn lags_behind(&self, span: &RestorableSpan, later: &RestorableSpan) -> bool {
        let complete_until = self.last_changes(span.chain).and_then(|last| last.complete_until);
        let steps = self.catalogue.chain(span.chain).clock_steps();
        let is_before = complete_until.is_some_and(|time| steps.to_wall_time(time) < later.first.time);
        is_before && span.last.revision < later.oldest && span.overlaps(later)
    }

    /// Decodes the chain's newest readable change object. `None` if none of the last `LAST_OBJECTS` is readable.
    fn last_changes(&self, chain: ChainId) -> Option<ChangeBatch> {
        let mut last = self.catalogue.chain(chain).changes.rchunks(1).take(LAST_OBJECTS);
        last.find_map(|object| self.source.changes(object).next()?.ok())
    }

    /// Restores a time between two spans, if the later span's base snapshot has the gap's revisions and the same
    /// history. Their commit times are unknown, so this returns the state before the gap, marked as uncertain.
    fn restore_time_in_gap(
        &mut self,
        time: BackupTime,
    ) -> Result<(RestorableSpan, ReplayedState), RestorePointError> {
        let mut gaps = self.catalogue.gaps();
        gaps.retain(|gap| gap.contains_time(time));
        require_one_cluster(gaps.iter().map(|gap| &gap.before))?;
        let gap = gaps
            .pop()
            .filter(|gap| gap.is_filled())
            .ok_or(RestorePointError::Absent(RestorePoint::Time(time), None))?;
        if self.lacks_clock_notes(gap.before.chain) {
            return Err(RestorePointError::ClockSet(gap.before.chain, vec![gap.before.last.revision]));
        }
        let mut state =
            self.replay_chain(gap.before.chain, RestorePoint::Revision(gap.before.last.revision))?;
        self.require_same_keys(&gap.before, Some(&state), &gap.after)?;
        let steps = self.catalogue.chain(gap.before.chain).clock_steps();
        state.next =
            Some((steps.to_steady_time(gap.before.last.time), steps.to_steady_time(gap.after.first.time)));
        Ok((gap.before, state))
    }

    /// Compares the contents of the cluster's chains that were written at the same time. Fails if one differs from the
    /// chosen `span`, whose restored state is `state`. Warns if other chains differ from each other, or one is marked
    /// as the possible end of another history.
    fn check_concurrent_chains(
        &mut self,
        spans: &[RestorableSpan],
        span: &RestorableSpan,
        state: &ReplayedState,
    ) -> Result<(), RestorePointError> {
        let spans: Vec<&RestorableSpan> =
            spans.iter().filter(|it| it.chain.cluster == span.chain.cluster).collect();
        let extents: Vec<_> = spans.iter().map(|it| self.catalogue.chain(it.chain).extent()).collect();
        let mut is_compared = false;
        for (one, other) in (0..spans.len()).flat_map(|one| (0..one).map(move |other| (other, one))) {
            let overlapping = extents[one].zip(extents[other]).filter(|(one, other)| one.overlaps(other));
            let (one, other) =
                if spans[other] == span { (span, spans[one]) } else { (spans[one], spans[other]) };
            let Some(both) = overlapping.filter(|_| one.chain != other.chain) else { continue };
            let lineage = |depth| Lineage::of(self.catalogue, both.into(), depth);
            let is_beside = one == span && one.overlaps(other);
            match lineage(ComparisonDepth::Events(self.source)) {
                Lineage::Different(_) if one == span => {
                    return Err(RestorePointError::Ambiguous(LineageProblem::Keys, vec![*one, *other]));
                }
                // Twin clusters may receive the same writes for a while. Comparing all keys costs a restore, so
                // when the events match it is done only once.
                Lineage::Same if !is_beside || is_compared => {}
                _ if is_beside => {
                    is_compared = self.require_same_keys(span, Some(state), other).map(|()| true)?
                }
                Lineage::Unknown if lineage(ComparisonDepth::Keys(self.source)) == Lineage::Same => {}
                _ => self.warn_of_other_history(other),
            }
        }
        for other in spans.into_iter().filter(|it| it.chain != span.chain) {
            if self.catalogue.chain(other.chain).is_kept() {
                self.warn_of_other_history(other);
            }
        }
        Ok(())
    }

    /// Warns if a chain of the cluster does not continue an earlier one. `spans` are sorted by their ends,
    /// latest first.
    fn warn_of_history_breaks(
        &mut self,
        spans: &[RestorableSpan],
        chosen: &RestorableSpan,
        point: RestorePoint,
    ) {
        let spans = || spans.iter().filter(|it| it.chain.cluster == chosen.chain.cluster);
        let precedes = |earlier: &RestorableSpan, later: &RestorableSpan| {
            earlier.chain != later.chain && earlier.last.time < later.first.time
        };
        let predecessor = spans().find(|it| precedes(it, chosen));
        let mut pairs = spans()
            .flat_map(|later| spans().map(move |earlier| (earlier, later)))
            .filter(|(earlier, later)| precedes(earlier, later));
        let found = pairs.find(|&(earlier, later)| {
            // Comparing keys costs two more restores. Only the runner-up for the newest state is worth that.
            let is_rival = point == RestorePoint::Newest && later == chosen && Some(earlier) == predecessor;
            let depth = if is_rival { ComparisonDepth::Keys(self.source) } else { ComparisonDepth::Names };
            let is_explained =
                self.warnings.iter().any(|it| matches!(it, RestoreWarning::Overtaken(span) if span == later));
            !is_explained && Lineage::of(self.catalogue, [*earlier, *later], depth).is_different()
        });
        if let Some((earlier, later)) = found {
            let is_after_break = precedes(earlier, chosen) || later.chain == chosen.chain;
            self.warn_of_other_history(if is_after_break { earlier } else { later });
        }
    }

    /// Warns that `other` may belong to a different history. Adds at most one [`RestoreWarning::Other`] per cluster
    /// id.
    fn warn_of_other_history(&mut self, other: &RestorableSpan) {
        let cluster = other.chain.cluster;
        if !self
            .warnings
            .iter()
            .any(|it| matches!(it, RestoreWarning::Other(span) if span.chain.cluster == cluster))
        {
            self.warnings.push(RestoreWarning::Other(*other));
        }
    }

    /// Warns of another chain that should cover the point, but lacks the objects to restore it.
    fn warn_of_broken_chain(&mut self, span: &RestorableSpan, point: RestorePoint) {
        let broken = self.catalogue.chains().filter(|it| it.id != span.chain).find_map(|chain| {
            let covers = |it: &RestorableSpan| match point {
                RestorePoint::Newest => {
                    it.last.time > span.last.time && it.last.revision != span.last.revision
                }
                _ => it.distance(point) == 0,
            };
            let is_broken = || {
                chain.bases.is_empty() || !chain.missing_changes().is_empty() || point == RestorePoint::Newest
            };
            chain.extent().filter(|it| covers(it) && is_broken() && !chain.spans().iter().any(covers))
        });
        self.warnings.extend(broken.map(RestoreWarning::Broken));
    }

    /// Requires the same keys at the last revision that two spans have in common.
    fn require_same_keys(
        &mut self,
        span: &RestorableSpan,
        known: Option<&ReplayedState>,
        other: &RestorableSpan,
    ) -> Result<(), RestorePointError> {
        self.require_same_keys_at(span.last.revision.min(other.last.revision), span, known, other)
    }

    /// Fails unless both spans have the same keys at `revision`. Unlike [`Lineage`], this compares one state, which
    /// diverged histories may share. `known` is an already loaded state of `span`, which may save a replay. A span
    /// that lacks the revision is an error too, but only a warning if one run lagged behind the other.
    fn require_same_keys_at(
        &mut self,
        revision: Revision,
        span: &RestorableSpan,
        known: Option<&ReplayedState>,
        other: &RestorableSpan,
    ) -> Result<(), RestorePointError> {
        let both = [*span, *other];
        if both.iter().any(|it| !(it.oldest..=it.last.revision).contains(&revision)) {
            if !self.lags_behind(span, other) && !self.lags_behind(other, span) {
                return Err(RestorePointError::Ambiguous(LineageProblem::Times, both.to_vec()));
            }
            self.warn_of_other_history(other);
            return Ok(());
        }
        let mut read = |it: &RestorableSpan| {
            self.replay_chain(it.chain, RestorePoint::Revision(revision))
                .map_err(|why| ambiguous_if_unreadable(why, &both))
        };
        let own = match known.filter(|known| known.table.reached().revision == revision) {
            Some(known) => known,
            None => &read(span)?,
        };
        match read(other)?.table.difference(&own.table) {
            None => Ok(()),
            Some(_) => Err(RestorePointError::Ambiguous(LineageProblem::Keys, both.to_vec())),
        }
    }

    /// Replays a chain up to a revision or a steady time. If a base is corrupt, an earlier one is used. Unusable
    /// objects are removed from the catalogue.
    fn replay_chain(
        &mut self,
        chain: ChainId,
        point: RestorePoint,
    ) -> Result<ReplayedState, RestorePointError> {
        let (steps, mut cause) = (self.catalogue.chain(chain).clock_steps(), None);
        while let Some(plan) = self.catalogue.chain(chain).plan(point) {
            self.warnings.extend(cause.take().map(RestoreWarning::Bypassed));
            match replay(self.source, plan, point) {
                Ok(state) => return Ok(state),
                Err(ReadError::Other(why)) => return Err(RestorePointError::Failed(why)),
                Err(problem) => cause.insert(problem).remove_from(self.catalogue),
            }
        }
        let point = if let RestorePoint::Time(time) = point {
            RestorePoint::Time(steps.to_wall_time(time))
        } else {
            point
        };
        Err(RestorePointError::Absent(point, cause))
    }
}

/// Collects the spans, and fails unless they all have the same cluster id.
fn require_one_cluster<'a>(
    spans: impl Iterator<Item = &'a RestorableSpan>,
) -> Result<Vec<RestorableSpan>, RestorePointError> {
    let spans: Vec<RestorableSpan> = spans.copied().collect();
    let is_one = spans.iter().all(|span| span.chain.cluster == spans[0].chain.cluster);
    if is_one { Ok(spans) } else { Err(RestorePointError::Ambiguous(LineageProblem::Clusters, spans)) }
}

/// Turns the error for an unreadable object into an ambiguity if there are several spans, because the user may
/// still choose another one.
fn ambiguous_if_unreadable(rejection: RestorePointError, spans: &[RestorableSpan]) -> RestorePointError {
    match rejection {
        RestorePointError::Absent(_, Some(problem)) if spans.len() > 1 => {
            RestorePointError::Ambiguous(LineageProblem::Unreadable(problem), spans.to_vec())
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::RestorePoint::{Newest, Revision, Time};
    use super::{RestorePoint, RestorePointError, RestorePointSearch, RestoreWarning};
    use crate::catalogue::tests::catalogue;
    use crate::replay::tests::Storage;

    /// Describes the result as `chain:revision` with its warnings, for chain 1 and some more objects.
    fn choose(more: &str, source: &Storage, point: RestorePoint) -> String {
        let catalogue = &mut catalogue(&format!("b1:2-2@10 c1:2-5@20 c1:5-9@40 {more}"));
        let mut choice = RestorePointSearch { catalogue, source, now: 1_000, warnings: Vec::new() };
        let state = match choice.state_at(point) {
            Ok(state) => state,
            Err(RestorePointError::Absent(..)) => return "absent".to_owned(),
            Err(RestorePointError::Ambiguous(doubt, _)) => return format!("ambiguous {doubt:?}"),
            Err(other) => panic!("{other:?}"),
        };
        let mut text = format!("{}:{}", state.chain.began, state.table.reached().revision);
        text.extend(state.next.map(|_| " unsure"));
        text.extend(choice.warnings.iter().map(|warning| match warning {
            RestoreWarning::Bypassed(_) => " bypassed".to_owned(),
            RestoreWarning::Broken(span) => format!(" broken {}", span.chain.began),
            RestoreWarning::Other(span) => format!(" other {}", span.chain.began),
            RestoreWarning::Overtaken(span) => format!(" overtaken {}", span.chain.began),
        }));
        text
    }

    #[test]
    fn one_history_gives_the_requested_state() {
        for (more, point, expected) in [
            ("", Newest, "1:9"),
            ("", Revision(4), "1:4"),
            ("", Revision(10), "absent"),
            ("", Time(30), "1:5"),
            ("", Time(5), "absent"),
            ("c1:10-11@45", Newest, "absent"),
            ("b1:7-7@33", Newest, "1:9 bypassed"),
            ("c50:9-12@60", Newest, "1:9 broken 50"),
            ("b20:4-4@21 c20:4-12@60", Newest, "20:12"),
            ("b50:12-12@51", Newest, "50:12"),
            ("b50:12-12@51", Revision(10), "absent"),
            ("b50:12-12@51 h50:1-12@51", Newest, "50:12"),
            ("b50:12-12@51 h50:1-12@51", Revision(10), "50:10"),
            ("b50:12-12@51 h50:1-12@51", Time(45), "1:9 unsure"),
            ("b0:9-9@0 c0:9-12@0", Newest, "0:12 overtaken 1"),
        ] {
            let storage = Storage { corrupt: Some(33), ..Storage::default() };
            assert_eq!(choose(more, &storage, point), expected, "{more} {point:?}");
        }
    }

    #[test]
    fn diverged_histories_give_an_error_or_a_warning() {
        for (more, point, expected) in [
            ("b20:4-4@21 c20:4-12@60", Newest, "ambiguous Keys"),
            ("b50:3-3@51", Newest, "ambiguous Rewound"),
            ("b50:3-3@51 c50:3-12@60", Newest, "50:12 other 1"),
            ("b50:3-3@51 c50:3-12@60", Revision(11), "50:11 other 1"),
            ("b50:3-3@51 c50:3-12@60", Time(30), "1:5 other 50"),
            ("b50:3-3@51 c50:3-12@60 b70:20-20@71", Newest, "70:20 other 1"),
            ("b50:12-12@51 h50:1-12@51", Newest, "50:12 other 1"),
            ("b50:3-3@51 c50:3-12@60", Revision(8), "ambiguous Keys"),
            ("b50:12-12@51 h50:1-12@51", Revision(10), "ambiguous Keys"),
            ("b50:12-12@51 h50:1-12@51", Time(45), "ambiguous Keys"),
            ("k1:2-2@10 b50:12-12@51", Newest, "50:12 other 1"),
            ("b90000:3-3@90000", Newest, "ambiguous Times"),
        ] {
            assert_eq!(choose(more, &Storage::forked_at(7), point), expected, "{more} {point:?}");
        }
    }
}
