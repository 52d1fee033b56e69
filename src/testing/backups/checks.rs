//! Checker C19, which verifies these guarantees of a backup:
//!
//! - A restore yields the keys that one cluster had at the revision or time, or it is rejected, or it reports that
//!   it is uncertain.
//! - Changes that contradict their base are never restored.
//! - Once a run has caught up, no lease is restored with the TTL of an earlier grant of its id.
//! - While the metric is current, a current state can be restored, unless the corruption is newer than the run's
//!   last checks.
//! - Nothing removes a state that is not old enough, or the last state of a history.
//!
//! A wrong clock can't be detected before it is corrected. Nor can object names distinguish two histories if one
//! follows the other both in time and in revisions.

use prost::Message;

use super::{BEGIN, BackupWorld, KEEP, SLOW, STEP};
use crate::history::Violation;
use etchd_backup_core::catalogue::{BackupCatalogue, BackupChain, RestorePoint};
use etchd_backup_core::changes::KeyValue;
use etchd_backup_core::choice::{RestorePointSearch, RestoreWarning};
use etchd_backup_core::names::{BackupObject, BackupTime, ChainId, ObjectKind};
use etchd_backup_core::replay::{ObjectSource, ReplayedState, replay};
use etchd_stdx::types::Revision;

/// How many random revisions, and how many random times, one check requests.
const QUERIES: usize = 6;

/// A revision with its keys.
type ExpectedKeys = (Revision, Vec<KeyValue>);

fn revision_and_keys(state: &ReplayedState) -> ExpectedKeys {
    (state.table.reached().revision, state.table.with_prefix(b""))
}

impl BackupWorld {
    pub(super) fn violation(&mut self, text: String) {
        self.violations.push(Violation::new("C19", format!("at {}: {text}", self.now)));
    }

    /// The true time at which a base was taken, or a change object's last revision was committed. 0 for other
    /// objects.
    pub(super) fn true_time_of(&self, object: &BackupObject) -> BackupTime {
        let of_changes = || {
            let commit = self.storage.changes(&[*object]).next()?.ok()?.commits.pop()?;
            let histories = &self.clusters[self.chains[&object.chain].cluster].histories;
            let mut all = histories.iter().filter_map(|it| it.revisions.get(commit.revision as usize - 1));
            all.find(|made| made.events[0].kv == commit.events[0].kv).map(|made| made.at)
        };
        self.taken.get(object).copied().or_else(of_changes).unwrap_or(0)
    }

    /// True if the system clock of the chain's backup process was never wrong, or the chain has a stored change object
    /// from after the correction.
    fn has_reliable_times(&self, chain: BackupChain<'_>) -> bool {
        let wrong_at = self.chains[&chain.id].wrong_at;
        wrong_at == 0 || chain.changes.iter().rev().any(|object| self.true_time_of(object) > wrong_at)
    }

    /// True if the simulation has one cluster, and no clock steps, cluster restores or lost objects. Every restore must
    /// then succeed, and every expired base snapshot be removed.
    fn is_plain(&self) -> bool {
        self.clusters.len() == 1 && !(self.plan.sets_clocks || self.plan.restores || self.plan.loses_objects)
    }

    /// When a chain's cluster first had these keys at this revision. `None` if it never did.
    fn first_committed_at(&self, chain: ChainId, (revision, keys): &ExpectedKeys) -> Option<BackupTime> {
        self.clusters[self.chains[&chain].cluster]
            .histories
            .iter()
            .find_map(|it| it.committed_at(*revision, keys))
    }

    /// Replays a chain up to `point`. `None` if the chain does not cover the point, or the replay fails.
    fn restore(&self, chain: BackupChain<'_>, point: RestorePoint) -> Option<ExpectedKeys> {
        replay(&self.storage, chain.plan(point)?, point).ok().as_ref().map(revision_and_keys)
    }

    /// Checks that every revision of every chain restores to the keys that its cluster had.
    pub(super) fn check_revisions(&mut self) {
        let catalogue = self.storage.catalogue();
        for span in catalogue.spans() {
            for revision in span.oldest..=span.last.revision {
                let found = self.restore(catalogue.chain(span.chain), RestorePoint::Revision(revision));
                if found
                    .as_ref()
                    .is_none_or(|it| it.0 != revision || self.first_committed_at(span.chain, it).is_none())
                {
                    return self.violation(format!("revision {revision} of {span:?} gives {found:?}"));
                }
            }
        }
    }

    /// Renames the keys in each chain's changes but not in its base, as a namespace proxy does. The replay
    /// has to fail if the changes update a key of the base.
    pub(super) fn check_namespaced(&mut self) {
        let (catalogue, mut storage) = (self.storage.catalogue(), self.storage.clone());
        for plan in catalogue.chains().filter_map(|chain| chain.plan(RestorePoint::Newest)) {
            let mut updates_base = false;
            for (object, changes) in plan.changes.iter().zip(self.storage.changes(plan.changes)) {
                let mut changes = changes.expect("the catalogue has only readable objects");
                for event in changes.commits.iter_mut().flat_map(|commit| &mut commit.events) {
                    let pair = event.key_value().expect("the model encoded it");
                    updates_base |= !event.is_delete
                        && pair.create_revision <= plan.base.after
                        && pair.mod_revision > plan.base.last;
                    event.kv =
                        KeyValue { key: pair.key.to_ascii_uppercase().into(), ..pair }.encode_to_vec().into();
                }
                storage.objects.insert(*object, Some(changes.encode_to_vec().into()));
            }
            if updates_base {
                self.count("namespaced replays");
                if replay(&storage, plan, RestorePoint::Newest).is_ok() {
                    self.violation(format!("{} accepts changes of another namespace", plan.base));
                }
            }
        }
    }

    /// Requests restores of the newest state and of random points, as a user would, and checks each result.
    pub(super) fn check_random_restores(&mut self) {
        let mut points = vec![RestorePoint::Newest];
        for _ in 0..QUERIES {
            points.push(RestorePoint::Revision(
                1 + self.prng.below(self.clusters[0].revision() as u64).cast_signed(),
            ));
            points.push(RestorePoint::Time(BEGIN + self.prng.below(self.now - BEGIN)));
        }
        let whole = self.storage.catalogue();
        for point in points {
            let mut catalogue = BackupCatalogue::new(self.storage.objects.keys().copied().collect());
            let mut choice = RestorePointSearch {
                catalogue: &mut catalogue,
                source: &self.storage,
                now: self.now,
                warnings: Vec::new(),
            };
            let found = choice.state_at(point);
            let is_warned = choice.warnings.iter().any(|it| !matches!(it, RestoreWarning::Bypassed(_)));
            let is_offered = whole.spans().iter().any(|span| match point {
                RestorePoint::Newest => true,
                RestorePoint::Revision(revision) => (span.oldest..=span.last.revision).contains(&revision),
                RestorePoint::Time(time) => (span.first.time..=span.last.time).contains(&time),
            });
            if let Ok(state) = &found {
                self.check_users(&catalogue, state, point);
            }
            let (what, verdict) = match found {
                Ok(state) if state.next.is_some() => {
                    ("unsure restores", self.check_state(&whole, &state, point, is_warned))
                }
                Ok(state) => ("sure restores", self.check_state(&whole, &state, point, is_warned)),
                Err(why) => ("refused restores", (is_offered && self.is_plain()).then(|| format!("{why:?}"))),
            };
            self.count(what);
            if let Some(why) = verdict {
                self.violation(format!("{point:?}: {why}"));
            }
        }
    }

    /// Checks the `state` that a restore of `point` has chosen against the cluster's true history. Returns what is
    /// wrong, or `None` if it is acceptable. `is_warned` is true if the user got a warning other than one about a
    /// bypassed object.
    fn check_state(
        &self,
        catalogue: &BackupCatalogue,
        state: &ReplayedState,
        point: RestorePoint,
        is_warned: bool,
    ) -> Option<String> {
        let (found, truth, chain) =
            (revision_and_keys(state), &self.chains[&state.chain], catalogue.chain(state.chain));
        let wrong = |why: &str| Some(format!("revision {} of {} {why}", found.0, state.chain));
        let Some(made) = self.first_committed_at(state.chain, &found) else {
            return wrong("never had these keys");
        };
        let cluster = &self.clusters[truth.cluster];
        let has_rival = catalogue.spans().iter().any(|other| {
            let revisions = other.first.revision..=other.last.revision;
            let has_it = matches!(point, RestorePoint::Revision(it) if revisions.contains(&it));
            self.are_twins(state.chain, other.chain)
                || has_it && self.restore(catalogue.chain(other.chain), point).as_ref() != Some(&found)
        });
        let went_back = catalogue.gaps().iter().any(|gap| {
            gap.after.chain.cluster == state.chain.cluster
                && gap.after.first.revision < gap.before.last.revision
        });
        match point {
            _ if has_rival && !is_warned => wrong("is chosen among several histories without a word"),
            _ if went_back && !is_warned => {
                wrong("is chosen without a warning, although the cluster went back")
            }
            RestorePoint::Revision(wanted) if wanted != found.0 => wrong("is another one"),
            RestorePoint::Newest if self.clusters.len() == 1 && !self.plan.restores && !is_warned => {
                let has_newer = catalogue.spans().iter().any(|it| it.last.revision > found.0);
                if has_newer { wrong("is not the newest") } else { None }
            }
            RestorePoint::Time(time) if self.has_reliable_times(chain) => {
                let mut restores =
                    cluster.histories.iter().map(|it| it.since).filter(|at| time <= at + 2 * SLOW);
                if made > time {
                    // A run that is behind may give a revision the time that its number had in the old
                    // history, until a probe shows the restore.
                    let was_seen = |at| {
                        truth.seen_restores.iter().any(|(it, delivered)| *it == at && *delivered < found.0)
                    };
                    let is_unseen = restores.any(|at| at <= made && !was_seen(at));
                    return if is_unseen { None } else { wrong(&format!("was made at {made}")) };
                }
                // A revision that a restore rolled back before a watch delivered it can't be known to the backup.
                let (history, revision) = cluster.at(time - STEP);
                let is_outdated = history.committed_at(found.0, &found.1).is_some() && revision > found.0;
                let is_taken_back = || {
                    let next = |it: &[_]| it.get(found.0 as usize).map(std::rc::Rc::as_ptr);
                    next(&history.revisions) != next(cluster.revisions())
                };
                let is_gone =
                    restores.next().is_none() && cluster.at(time).0.committed_at(found.0, &found.1).is_none();
                let is_wrong = state.next.is_none() && (is_gone || is_outdated && !is_taken_back());
                if is_wrong { wrong("was outdated") } else { None }
            }
            _ => None,
        }
    }

    /// True if the chains belong to different clusters with the same id, and their object names show that they ran
    /// at the same time.
    fn are_twins(&self, one: ChainId, other: ChainId) -> bool {
        let [first, second] = [one, other].map(|chain| &self.chains[&chain]);
        let overlap = first.began.1 < second.reached && second.began.1 < first.reached;
        let is_visible = first.wrong_at + second.wrong_at + self.corrupt_at == 0 && second.had_span;
        one.cluster == other.cluster && first.cluster != second.cluster && overlap && is_visible
    }

    /// Checks the `safe_until` metric of backup process `nth`, if it is at most two seconds old: it must not be in the
    /// future, and storage must have the revision that the process reports. Also updates `current_at`.
    pub(super) fn check_safety_metric(&mut self, nth: usize) {
        let machine = &mut self.machines[nth];
        let status = machine.process.run.status();
        let age = machine.clocks(self.now).unix.cast_signed() - status.safe_until.cast_signed();
        if age > 2_000 {
            return;
        }
        machine.process.current_at = self.now;
        let (nth, is_checked) = (machine.cluster, machine.process.checked_at[2] > self.corrupt_at);
        if age < -1 {
            return self.violation(format!("{status:?} is in the future"));
        }
        if !self.now.is_multiple_of(2_000) || self.corrupt_at > 0 && !is_checked {
            return;
        }
        let (_, acknowledged) = self.clusters[nth].at(self.now - STEP - age.unsigned_abs());
        let spans = self.storage.catalogue().spans();
        let is_there = spans
            .iter()
            .any(|it| self.chains[&it.chain].cluster == nth && it.last.revision >= status.revision);
        if !is_there || status.revision < acknowledged && !self.plan.restores {
            self.violation(format!(
                "{status:?} is current at revision {acknowledged}, and the place has {spans:?}"
            ));
        }
    }

    /// Checks that a retention pass that is about to remove `expired` loses no unexpired state, and not the last
    /// state of a history.
    pub(super) fn check_removal(&mut self, expired: &[BackupObject]) {
        let before = self.storage.catalogue();
        let mut after = before.clone();
        after.retain(|object| !expired.contains(object));
        for chain in before.chains().filter(|chain| expired.iter().any(|it| it.chain == chain.id)) {
            let (Some(last), left) = (self.restore(chain, RestorePoint::Newest), after.chain(chain.id))
            else {
                continue;
            };
            let oldest = match left.bases.first() {
                Some(base) => self.taken[base],
                None => self.first_committed_at(chain.id, &last).unwrap_or(0),
            };
            // Only within one history do the revisions show that a clock was wrong.
            let may_err = self.plan.sets_clocks && (self.plan.restores || self.clusters.len() > 1);
            if oldest + KEEP > self.now + STEP && !may_err {
                self.violation(format!("{} loses the states before {oldest}", chain.id));
            }
            if left.bases.is_empty() {
                self.count("chains removed");
            }
            let is_lost = self.restore(left, RestorePoint::Newest).as_ref() != Some(&last);
            if is_lost && (!left.bases.is_empty() || self.is_last_of_history(chain.id, &last, &after)) {
                self.violation(format!("the last state of {} is removed", chain.id));
            }
        }
    }

    /// True if retention must keep `last`, the last state of `chain`: none of the remaining chains in `left` continues
    /// it, and the object names suffice to show that.
    fn is_last_of_history(&self, chain: ChainId, last: &ExpectedKeys, left: &BackupCatalogue) -> bool {
        let truth = &self.chains[&chain];
        let histories = &self.clusters[truth.cluster].histories;
        let is_continued =
            left.chains().filter_map(|it| self.restore(it, RestorePoint::Newest)).any(|later| {
                later.0 >= last.0
                    && histories.iter().any(|it| {
                        it.committed_at(last.0, &last.1).and(it.committed_at(later.0, &later.1)).is_some()
                    })
            });
        let stored = || self.chains.iter().filter(|(id, it)| id.cluster == chain.cluster && it.reached > 0);
        let next = stored().map(|(_, it)| it.began).filter(|it| it.1 > truth.reached).min_by_key(|it| it.1);
        // A chain begins at the revision that its first probe read, up to `SLOW` earlier.
        let goes_back = next.is_some_and(|it| it.0 < last.0 && it.1 > truth.reached + SLOW)
            && !self.plan.sets_clocks
            && self.corrupt_at == 0;
        let is_only_history = self.clusters.len() == 1 && histories.len() == 1;
        !is_continued && (is_only_history || goes_back || stored().any(|(id, _)| self.are_twins(chain, *id)))
    }

    /// Checks that restores of each active chain's last revisions give no lease the TTL of an earlier grant of its ID.
    /// A longer TTL is accepted: a lagging backup process may see a later grant, and those are longer in this model.
    pub(super) fn check_ttls(&mut self) {
        let catalogue = self.storage.catalogue();
        for span in catalogue.spans() {
            let cluster = &self.clusters[self.chains[&span.chain].cluster];
            let is_running = self.machines.iter().any(|it| it.process.chain == Some(span.chain));
            if !is_running
                || self.corrupt_at > 0
                || cluster.histories.len() > 1
                || cluster.away_until >= self.now
            {
                continue;
            }
            let history = cluster.revisions().to_vec();
            let ttl_at = |revision: Revision, id| history[revision as usize - 1].ttls.get(&id).copied();
            for revision in (span.first.revision..=span.last.revision).rev().take(QUERIES) {
                let point = RestorePoint::Revision(revision);
                let plan = catalogue.chain(span.chain).plan(point).expect("the span has it");
                let mut state = replay(&self.storage, plan, point).expect("no object is damaged");
                state.find_ttls(&self.storage, &catalogue);
                for (id, ttl) in state.table.leases() {
                    if ttl_at(plan.base.last, id) < ttl_at(revision, id) {
                        self.count("regranted leases");
                    }
                    if ttl < ttl_at(revision, id) {
                        self.violation(format!(
                            "lease {id} has the outdated TTL {ttl:?} at revision {revision}"
                        ));
                    }
                }
            }
        }
    }

    /// Checks that after the final fault-free period each backup process has caught up, and expired objects are gone.
    pub(super) fn check_end(&mut self) {
        let (catalogue, mut wrong) = (self.storage.catalogue(), Vec::new());
        for machine in self.machines.iter().filter(|it| self.clusters[it.cluster].away_until < self.now) {
            let (process, cluster) = (&machine.process, &self.clusters[machine.cluster]);
            let newest =
                process.chain.and_then(|chain| self.restore(catalogue.chain(chain), RestorePoint::Newest));
            let is_there = newest.is_some_and(|(_, keys)| {
                cluster.at(self.now).0.committed_at(cluster.revision(), &keys).is_some()
            });
            let status = process.run.status();
            if !is_there || status.revision != cluster.revision() || process.current_at + 10_000 < self.now {
                wrong.push(format!(
                    "the cluster is at revision {}, and the run says {status:?}",
                    cluster.revision()
                ));
            }
        }
        for gap in catalogue.gaps().iter().filter(|gap| gap.is_filled()) {
            *self.counts.entry("revisions of gaps").or_default() +=
                gap.after.first.revision.abs_diff(gap.before.last.revision);
        }
        let is_left = |it: &&BackupObject| {
            it.kind == ObjectKind::Base && Some(it.chain) != self.machines[0].process.chain
        };
        if self.is_plain() && self.machines.len() == 1 && self.config.keep.is_some() {
            wrong.extend(
                catalogue.objects().iter().find(is_left).map(|base| format!("{base} has not expired")),
            );
        }
        wrong.into_iter().for_each(|text| self.violation(text));
    }
}
