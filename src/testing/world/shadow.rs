//! Shadows, and checker C18: a shadow proposes nothing but its name, finds no difference where there is none,
//! and forgets none.
//!
//! That a shadow's hash never makes a leader raise an alarm is checked by C6, under the injected bug M37.

use std::time::Duration;

use super::World;
use super::plan::RunPlan;
use crate::injected_bug::InjectedBug;
use etchd_consensus::raft::Entry;
use etchd_sequencer::node::{ShadowConfig, View};
use etchd_state::api::log_payload;
use etchd_state::api::requests::LogOperation;
use etchd_state::shadow::ShadowVerdict;
use etchd_stdx::prng::Prng;

impl RunPlan {
    /// Decides at random whether the permanent learners are shadows, which only compare their data with the cluster's.
    pub(super) fn draw_shadows(&mut self, prng: &mut Prng, injected_bug: Option<InjectedBug>) {
        if matches!(injected_bug, Some(InjectedBug::M37 | InjectedBug::M38)) {
            self.spares = 1;
            self.only_learners_join = true;
            self.has_shadows = true;
            self.is_shadow_over_quota = true;
            self.compares_data = true;
            self.compact_every = 100;
        } else if self.only_learners_join {
            self.has_shadows = prng.chance(2, 3);
            self.is_shadow_over_quota = prng.chance(1, 2);
        }
    }
}

impl World {
    /// True if the machine's member is a shadow: a permanent learner that compares its data with the cluster's.
    pub(super) fn is_shadow(&self, machine: usize) -> bool {
        self.plan.has_shadows && machine >= self.plan.members
    }

    /// A shadow learner's timing configuration, and the results of its earlier data comparisons, as stored in its file.
    pub(super) fn shadow_config_and_verdict(&self, machine: usize) -> (ShadowConfig, ShadowVerdict) {
        let machine = &self.machines[machine];
        let began = (machine.clock(self.now), Duration::from_nanos(self.now));
        let (delay, present_interval) = (Duration::from_millis(200), Duration::from_secs(2));
        (ShadowConfig { delay, present_interval, began }, machine.verdict)
    }

    /// Simulates a shadow learner writing the results of its data comparisons to a file. Checks that it forgets no
    /// earlier result, except that a snapshot resets the count of matches.
    pub(super) fn write_verdict(&mut self, machine: usize, text: &str) {
        let verdict = ShadowVerdict::parse(text).expect("it was just written");
        let before = std::mem::replace(&mut self.machines[machine].verdict, verdict);
        self.counts.equal_shadows += verdict.equal.saturating_sub(before.equal);
        let is_reset = verdict.equal == 0 && verdict.snapshot_time > 0;
        if verdict.different < before.different || verdict.equal < before.equal && !is_reset {
            self.violation("C18", format!("the verdict {before:?} was replaced by {verdict:?}"));
        }
    }

    /// Checker C18: a shadow reports no difference. All members have the same data, unless a bug is injected.
    pub(super) fn check_shadow_verdict(&mut self, view: &View) {
        if let Some(verdict) = view.verdict.as_ref().filter(|it| it.different > 0 || it.disputed_revision > 0)
        {
            self.violation("C18", format!("a shadow has found other data: {verdict:?}"));
        }
    }

    /// Checks that no shadow learner has proposed this committed entry, unless it only publishes the member's name. A
    /// request's ID begins with the lowest 16 bits of its member's ID.
    pub(super) fn check_author(&mut self, entry: &Entry) {
        let Ok(request) = log_payload::decode(&entry.payload) else { return };
        let may_be_of = |machine: &usize| {
            self.machines[*machine]
                .member_config
                .as_ref()
                .is_some_and(|it| it.id & 0xFFFF == request.id >> 48)
        };
        let authors: Vec<usize> = (0..self.machines.len()).filter(may_be_of).collect();
        let is_of_shadow = !authors.is_empty() && authors.iter().all(|machine| self.is_shadow(*machine));
        if is_of_shadow && !matches!(request.operation, LogOperation::ClusterMemberAttrSet(_)) {
            self.violation(
                "C18",
                format!("entry {} comes from a shadow: {:?}", entry.index.0, request.operation),
            );
        }
    }
}
