//! Finds the stage of a migration and its next step.

use std::time::Duration;

use super::facts::{ClusterSurvey, ComparisonResult, SurveyedMember};
use super::obstacles::{USER_ADVICE, obstacles, warnings};
use super::steps::{MigrationStep, StepBuilder};
use super::{lists, releases};
use etchd_state::api::status::INVALID_AUTH_TOKEN;
use etchd_state::shadow::ShadowVerdict;
use etchd_tool::units::span;

/// An older comparison says too little about the current data. A shadow compares at least once an hour.
const RESULT_AGE_MAX: Duration = Duration::from_secs(2 * 3_600);

const IN_PLACE: &str = "An in-place rollback is simpler: `etchd rollback` converts a stopped member's data, \
    without a membership change or a restore. Add --in-place to see those steps instead.";

/// The command's arguments.
pub(super) struct MigrateOptions {
    /// True for a rollback from etchd to etcd.
    pub goes_back: bool,
    /// True if a rollback converts each member's data instead of replacing the member.
    pub is_in_place: bool,
    /// True if the operator accepts that an etcd release applies some requests differently.
    pub allows_older_etcd: bool,
    /// How long the shadow's data must match the cluster's.
    pub trial: Duration,
    /// The intended number of voters, if given.
    pub voters: Option<usize>,
    /// The names and values of the flags that etcdctl needs.
    pub etcdctl_flags: Vec<(&'static str, String)>,
}

/// How far a migration has progressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MigrationStage {
    NoShadow,
    CatchingUp,
    Comparing,
    /// The first voter may be replaced.
    Ready,
    /// Some voters are replaced, or all are and only the shadow remains to be removed.
    Mixed,
    Done,
}

impl MigrationStage {
    /// The stage's name in the JSON output.
    pub(crate) fn name(self) -> &'static str {
        match self {
            MigrationStage::NoShadow => "no-shadow",
            MigrationStage::CatchingUp => "catching-up",
            MigrationStage::Comparing => "comparing",
            MigrationStage::Ready => "ready",
            MigrationStage::Mixed => "mixed",
            MigrationStage::Done => "done",
        }
    }
}

/// The advice for the operator.
pub(super) struct MigrationAdvice {
    pub stage: MigrationStage,
    /// Problems to fix first. While there are any, there is no next step.
    pub obstacles: Vec<String>,
    /// Notes to read before the next step.
    pub warnings: Vec<String>,
    /// The reason to wait, if any.
    pub wait: Option<String>,
    /// While `wait` is set, this can only be a reminder to start a learner.
    pub next: Option<MigrationStep>,
}

impl MigrationAdvice {
    /// Works out the stage and the next step from the survey. If a member is catching up, the advice is to wait
    /// instead. If there is an obstacle, there is neither a step nor a wait.
    pub(crate) fn new(facts: &ClusterSurvey, options: &MigrateOptions) -> MigrationAdvice {
        let steps = StepBuilder::new(facts, &options.etcdctl_flags);
        let (mut advice, awaited) = if options.goes_back {
            advise_rollback(facts, options, &steps)
        } else {
            advise_migration(facts, options, &steps)
        };
        advice.obstacles.extend(obstacles(facts, awaited, advice.stage, options.goes_back));
        advice.warnings.extend(warnings(facts, advice.stage, options.goes_back));
        // Once etcd and etchd voters are mixed, finishing the migration ends the risk soonest. A lone voter is
        // never in a mixed cluster.
        let has_choice = !matches!(advice.stage, MigrationStage::Mixed | MigrationStage::Done)
            && !options.goes_back
            && facts.voters().count() > 1;
        match releases::etcd_divergence_warning(facts) {
            Some(rules) if has_choice && !options.allows_older_etcd => advice.obstacles.push(format!(
                "{rules} Upgrade etcd first. If your clients send no such requests, continue with \
                 --allow-older-etcd."
            )),
            Some(rules) if advice.stage != MigrationStage::Done => advice.warnings.push(rules),
            _ => {}
        }
        // All other advice relies on one of these lists, and could recommend removing a real voter.
        if let Some(disagreement) = lists::disagreement(facts) {
            advice.obstacles = vec![disagreement];
            advice.warnings = Vec::new();
        }
        if let Some(member) = facts.members.iter().find(|member| member.is_behind()) {
            advice.wait = Some(format!("{} is catching up.", member.name()));
            advice.next = None;
        }
        if !advice.obstacles.is_empty() {
            advice.wait = None;
            advice.next = None;
        }
        advice
    }

    /// Advice for `stage` with an optional reason to `wait` and `next` step, but no obstacles or warnings.
    fn for_stage(
        stage: MigrationStage,
        wait: Option<String>,
        next: Option<MigrationStep>,
    ) -> MigrationAdvice {
        MigrationAdvice { stage, obstacles: Vec::new(), warnings: Vec::new(), wait, next }
    }

    /// 1 if there is an obstacle, 3 if the operator has to wait, and otherwise 0.
    pub(crate) fn exit_code(&self) -> i32 {
        match (self.obstacles.is_empty(), &self.wait) {
            (false, _) => 1,
            (true, Some(_)) => 3,
            (true, None) => 0,
        }
    }
}

/// The next voter to replace among those that run etchd (if `is_etchd`) or those that do not. The leader comes last,
/// so that leadership changes only once.
fn next_voter(facts: &ClusterSurvey, is_etchd: bool) -> Option<&SurveyedMember> {
    facts.voters().filter(|member| member.is_etchd() == is_etchd).min_by_key(|member| facts.is_leader(member))
}

/// The message for waiting until `learner` has started and caught up. Always `Some`.
fn learner_wait_reason(learner: &SurveyedMember) -> Option<String> {
    Some(format!("The learner {} has not started, or is still catching up.", learner.name()))
}

/// Returns the advice for migrating to etchd. Also returns the learner that was added but has not started, if any; it
/// is assumed to be the new shadow (an etchd learner that compares its data with the cluster's).
fn advise_migration<'a>(
    facts: &'a ClusterSurvey,
    options: &MigrateOptions,
    steps: &StepBuilder<'_>,
) -> (MigrationAdvice, Option<&'a SurveyedMember>) {
    let has_begun = facts.voters().any(SurveyedMember::is_etchd);
    let advice = match (next_voter(facts, false), facts.shadow()) {
        (None, None) => MigrationAdvice::for_stage(MigrationStage::Done, None, None),
        (None, Some((shadow, _))) => {
            MigrationAdvice::for_stage(MigrationStage::Mixed, None, Some(steps.remove_shadow(shadow)))
        }
        (Some(voter), _) if has_begun => {
            MigrationAdvice::for_stage(MigrationStage::Mixed, None, Some(steps.replace_by_etchd(voter)))
        }
        (Some(_), Some((shadow, _))) if shadow.is_behind() => {
            MigrationAdvice::for_stage(MigrationStage::CatchingUp, None, None)
        }
        (Some(voter), Some((_, verdict))) => {
            match comparison_wait_reason(verdict, options.trial, facts.now) {
                None if facts.users == ComparisonResult::Unknown => MigrationAdvice::for_stage(
                    MigrationStage::Comparing,
                    Some(format!("The users could not be compared. {USER_ADVICE}")),
                    None,
                ),
                None => MigrationAdvice::for_stage(
                    MigrationStage::Ready,
                    None,
                    Some(steps.replace_by_etchd(voter)),
                ),
                wait => MigrationAdvice::for_stage(MigrationStage::Comparing, wait, None),
            }
        }
        (Some(_), None) => match facts.other_learners().find(|learner| !learner.has_run()) {
            Some(new) => {
                return (
                    MigrationAdvice::for_stage(
                        MigrationStage::CatchingUp,
                        learner_wait_reason(new),
                        Some(steps.start_shadow(new)),
                    ),
                    Some(new),
                );
            }
            None => MigrationAdvice::for_stage(MigrationStage::NoShadow, None, Some(steps.add_shadow())),
        },
    };
    (advice, None)
}

/// Why the operator must still wait for the shadow member's data comparisons. `None` once the last one is recent and
/// the data has matched for the `trial` period. `now` is the Unix time in seconds.
fn comparison_wait_reason(verdict: ShadowVerdict, trial: Duration, now: u64) -> Option<String> {
    let age = Duration::from_secs(now.saturating_sub(verdict.last_equal_time));
    let left = trial.saturating_sub(Duration::from_millis(verdict.equal_milliseconds));
    if verdict.equal == 0 {
        Some(
            "No comparison has found equal data yet. The first comparison runs within a minute after the \
            shadow starts."
                .to_owned(),
        )
    } else if age > RESULT_AGE_MAX {
        Some(format!("No comparison could be made for {}. See the shadow's log for the attempts.", span(age)))
    } else {
        (!left.is_zero()).then(|| {
            format!(
                "The data must stay equal for another {}; --after sets this duration. The timer advances \
                 only when the shadow compares data: after each compaction, and otherwise once per hour \
                 or at its --corrupt-check-time interval.",
                span(left)
            )
        })
    }
}

/// Returns the advice for rolling back to etcd, and the learner, if any, that is taking a removed voter's place.
fn advise_rollback<'a>(
    facts: &'a ClusterSurvey,
    options: &MigrateOptions,
    steps: &StepBuilder<'_>,
) -> (MigrationAdvice, Option<&'a SurveyedMember>) {
    let voters = facts.voters().count();
    // A voter is missing midway through its replacement. Starting on the next one would shrink the cluster.
    // By default, an odd number of voters is expected, except in place, where none is ever removed.
    let is_short = voters < options.voters.unwrap_or(if options.is_in_place { voters } else { voters | 1 });
    let stage = if facts.voters().all(SurveyedMember::is_etchd) && !is_short {
        MigrationStage::Ready
    } else {
        MigrationStage::Mixed
    };
    let rejects_tokens = |voter: &&SurveyedMember| {
        voter.rejection().is_some_and(|why| why.contains(&*INVALID_AUTH_TOKEN.message))
            && releases::needs_restart(voter, facts)
    };
    if let Some(voter) = facts.voters().find(rejects_tokens) {
        return (MigrationAdvice::for_stage(stage, None, Some(steps.restart_etcd(voter))), None);
    }
    let advice = match (next_voter(facts, true), facts.shadow(), facts.other_learners().next()) {
        (_, Some((shadow, _)), _) => {
            MigrationAdvice::for_stage(stage, None, Some(steps.remove_shadow(shadow)))
        }
        (_, _, Some(new)) if is_short && new.has_run() => {
            return (MigrationAdvice::for_stage(stage, None, Some(steps.promote(new))), Some(new));
        }
        (_, _, Some(new)) if is_short => {
            return (
                MigrationAdvice::for_stage(stage, learner_wait_reason(new), Some(steps.start_etcd(new))),
                Some(new),
            );
        }
        _ if is_short => {
            let missing = format!(
                "A voter seems to be missing. If you removed it, continue with `etcdctl member add NAME \
                 --learner --peer-urls=URL`. If the voter count of {voters} is intended, confirm it with \
                 --voters {voters}."
            );
            MigrationAdvice { obstacles: vec![missing], ..MigrationAdvice::for_stage(stage, None, None) }
        }
        (None, ..) => MigrationAdvice::for_stage(MigrationStage::Done, None, None),
        (Some(voter), ..) if options.is_in_place => {
            MigrationAdvice::for_stage(stage, None, Some(steps.roll_back(voter)))
        }
        (Some(voter), ..) => {
            let step = if voters == 1 { steps.restore_etcd(voter) } else { steps.replace_by_etcd(voter) };
            MigrationAdvice {
                warnings: vec![IN_PLACE.to_owned()],
                ..MigrationAdvice::for_stage(stage, None, Some(step))
            }
        }
    };
    (advice, None)
}
