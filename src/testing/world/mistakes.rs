//! Runs with operator mistakes. The cluster grows from one member and shrinks to one again, in episodes.
//!
//! Each episode begins with traffic and the plan's faults. When the cluster is idle, the operator replaces a member's
//! disk (`returns`), forces a new cluster (`forced`), or makes an administrative call and then restarts some members.
//!
//! Checker C30: an acknowledged administrative call is in effect on every member that restarts, without a
//! later write. A majority of the new membership that has applied it elects a leader.

use std::collections::BTreeMap;

use super::admin_calls::AdminCall;
use super::forced::{self, ForcedStart};
use super::plan::{FaultKind, RunPlan};
use super::returns::{self, MemberReturn};
use super::{FOREVER, MILLI, ProcessDeath, SECOND, World, WorldEvent};
use crate::history::SimTime;
use crate::injected_bug::InjectedBug;
use etchd_sequencer::node::View;
use etchd_stdx::prng::Prng;

/// The operator polls the cluster at this interval.
const POLL: SimTime = 20 * MILLI;
/// Each step has to end within this time. No fault lasts meanwhile.
const STEP_MAX: SimTime = 60 * SECOND;
/// The operator abandons a call after this time, which is longer than a member's own timeout.
const CALL_MAX: SimTime = 9 * SECOND;

const GROWN: &str = "clusters grown to all machines";
const SHRUNK: &str = "clusters shrunk to one member";
const BARE_MAJORITY: &str = "restarts of a bare majority";

/// What the operator waits for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) enum OperatorStep {
    /// The run has no episode left, or never had one.
    #[default]
    Done,
    /// Clients work and faults happen until this time.
    Traffic(SimTime),
    /// All members serve and have applied the whole log.
    Settling,
    /// The response to a call.
    Calling { call: AdminCall, client: usize, link: usize, stream: u32 },
    /// Nothing is written until this time.
    Idling(AdminCall, SimTime),
    /// The members that were restarted serve again.
    Restarting(AdminCall),
    /// A member with a replaced disk has caught up or was removed.
    Returning(MemberReturn),
    /// A member that was restarted with `--force-new-cluster` serves again.
    Forcing(ForcedStart),
}

/// The operator's state.
#[derive(Default)]
pub(super) struct OperatorMistakes {
    pub(super) step: OperatorStep,
    /// When the step began.
    pub(super) since: SimTime,
    episodes_left: u32,
    shrinks: bool,
    /// The call that the next episode has to make.
    undo: Option<AdminCall>,
    /// Machines from this life on were started after the last acknowledged call.
    first_life_after_call: usize,
    pub(super) counts: BTreeMap<&'static str, u64>,
}

impl OperatorMistakes {
    /// Increments the statistics counter with this name.
    pub(super) fn count(&mut self, event: &'static str) {
        *self.counts.get_mut(event).expect("all events are listed") += 1;
    }

    /// True if random faults may begin: during an episode's traffic step, and whenever no episode is in progress.
    pub(super) fn allows_faults(&self) -> bool {
        matches!(self.step, OperatorStep::Done | OperatorStep::Traffic(_))
    }

    /// True if clients may start new work: whenever faults are allowed, and sometimes while a member returns with a
    /// replaced disk.
    pub(super) fn allows_traffic(&self) -> bool {
        self.allows_faults()
            || matches!(self.step, OperatorStep::Returning(MemberReturn { has_traffic: true, .. }))
    }
}

impl RunPlan {
    /// Turns a plan with membership changes into one with operator mistakes: replaced disks, and restarts after
    /// administrative calls.
    pub(super) fn draw_mistakes(&mut self, prng: &mut Prng, injected_bug: Option<InjectedBug>) {
        self.episodes = 16 + prng.below(10) as u32;
        let machines = [2, 3, 3, 3, 4, 5][prng.below(6) as usize];
        self.members = if prng.chance(1, 6) { machines } else { 1 };
        self.spares = machines - self.members;
        // These runs are long, and other runs cover the load.
        self.call_every = self.call_every.max(100 * MILLI);
        self.value_bytes = self.value_bytes.min(2_000);
        self.flood = 0;
        self.rest_time = 60 * SECOND;
        self.window = self.window.max(65_535);
        self.faults[FaultKind::NoSpace as usize] = prng.below(2);
        self.draw_flags(prng, injected_bug);
    }
}

impl World {
    /// Sets up the counters, begins the first episode, and schedules the operator's first poll.
    pub(super) fn begin_mistakes(&mut self) {
        let events = [GROWN, SHRUNK, BARE_MAJORITY]
            .into_iter()
            .chain(AdminCall::EVENTS)
            .chain(returns::EVENTS)
            .chain(forced::EVENTS);
        self.mistakes.counts = events.map(|event| (event, 0)).collect();
        self.mistakes.episodes_left = self.plan.episodes;
        self.truth.settled = FOREVER;
        self.begin_episode();
        self.after(POLL, WorldEvent::Mistake);
    }

    pub(super) fn enter_operator_step(&mut self, step: OperatorStep) {
        (self.mistakes.step, self.mistakes.since) = (step, self.now);
    }

    /// Starts the next episode, a period of traffic and faults followed by one operator action. If none is left,
    /// schedules the end of the run.
    pub(super) fn begin_episode(&mut self) {
        self.excuse_late_leases_until(self.now);
        if self.mistakes.episodes_left == 0 {
            self.enter_operator_step(OperatorStep::Done);
            return self.schedule_end(self.now);
        }
        self.mistakes.episodes_left -= 1;
        self.truth.calm = self.now + self.later.below(2 * SECOND);
        self.enter_operator_step(OperatorStep::Traffic(self.truth.calm));
    }

    /// Advances the operator to its next step if the current one is complete. A step that lasts longer than `STEP_MAX`
    /// is a violation. Schedules the next poll until all episodes are done.
    pub(super) fn poll_mistakes(&mut self) {
        let (step, waited) = (self.mistakes.step, self.now - self.mistakes.since);
        (0..self.machines.len()).for_each(|machine| self.assign_member(machine));
        match step {
            OperatorStep::Done => return,
            _ if waited > STEP_MAX => {
                let checker = match step {
                    OperatorStep::Returning(_) => "C29",
                    OperatorStep::Restarting(_) => "C30",
                    OperatorStep::Forcing(_) => "C37",
                    _ => "C12",
                };
                let down: Vec<usize> = self.listed().filter(|it| !self.machines[*it].serving).collect();
                self.violation(checker, format!("{step:?} does not end, and members {down:?} do not serve"));
            }
            OperatorStep::Traffic(until) if until <= self.now => {
                self.end_faults();
                self.enter_operator_step(OperatorStep::Settling);
            }
            OperatorStep::Settling if self.is_settled() => self.make_mistake(),
            OperatorStep::Calling { .. } if waited > CALL_MAX => self.begin_episode(),
            OperatorStep::Idling(call, until) if until <= self.now => self.restart_some_members(call),
            OperatorStep::Restarting(_) => self.poll_restart(),
            OperatorStep::Returning(returning) => self.poll_return(returning),
            OperatorStep::Forcing(forced) => self.poll_forced_start(forced),
            OperatorStep::Traffic(_)
            | OperatorStep::Settling
            | OperatorStep::Calling { .. }
            | OperatorStep::Idling(..) => {}
        }
        self.after(POLL, WorldEvent::Mistake);
    }

    /// The machines whose members belong to the cluster.
    pub(super) fn listed(&self) -> impl Iterator<Item = usize> {
        (0..self.machines.len()).filter(|machine| self.is_listed(*machine))
    }

    /// Draws the machine of a random member of the cluster.
    pub(super) fn draw_member_machine(&mut self) -> usize {
        let listed: Vec<usize> = self.listed().collect();
        listed[self.later.below(listed.len() as u64) as usize]
    }

    /// The ID of the member on this machine. Panics for a spare machine.
    pub(super) fn id_of(&self, machine: usize) -> u64 {
        self.machines[machine].member_config.as_ref().expect("it runs a member").id
    }

    pub(super) fn voter_count(&self) -> usize {
        self.members.iter().filter(|member| !member.is_learner).count()
    }

    /// True if all members serve and have applied every entry that any of them has.
    fn is_settled(&self) -> bool {
        let term = self.machines[self.leader].known.0;
        let is_settled = |number: &usize| {
            let machine = &self.machines[*number];
            machine.is_up(self.now)
                && machine.seen_applied == (machine.life, self.frontier)
                && machine.last_index == self.frontier
                && machine.on_disk == (term, self.frontier)
        };
        self.listed().filter(is_settled).count() == self.members.len()
    }

    /// Performs the episode's operator action: replaces a member's disk, or sends an administrative call. That call
    /// undoes the previous one, resizes the cluster, or is random. Does nothing until a client is ready.
    fn make_mistake(&mut self) {
        let ready: Vec<usize> = (0..self.clients.len()).filter(|client| self.is_ready(*client)).collect();
        if ready.is_empty() {
            return;
        }
        self.copy_some_disks();
        let is_full_size = self.voter_count() == self.machines.len();
        if self.mistakes.shrinks && self.members.len() == 1 || !self.mistakes.shrinks && is_full_size {
            self.mistakes.count(if is_full_size { GROWN } else { SHRUNK });
            self.mistakes.shrinks = is_full_size;
        }
        // The cluster is left with one member, so this waits until it is shrinking anyway.
        let may_force =
            self.injected_bug.is_none_or(|bug| bug == InjectedBug::M89) && self.mistakes.undo.is_none();
        if may_force && self.mistakes.shrinks && self.members.len() > 1 && self.later.chance(1, 4) {
            return self.force_a_member();
        }
        if self.later.chance(1, 2) && self.replace_a_disk() {
            return;
        }
        let call = match self.mistakes.undo.take() {
            None if self.later.chance(3, 4) => self.draw_resize(!self.mistakes.shrinks),
            undo => undo,
        };
        let call = call.unwrap_or_else(|| self.draw_admin_call());
        self.mistakes.undo = call.undo();
        let client = ready[self.later.below(ready.len() as u64) as usize];
        let stream = self.send_admin_call(client, call);
        let link = self.clients[client].link.expect("it is ready");
        self.enter_operator_step(OperatorStep::Calling { call, client, link, stream });
        self.flush(client);
    }

    /// Called whenever a client's stream ends, with its gRPC status `code`. Acts only on the operator's administrative
    /// call: a failure ends the episode, and success leads to restarts, at once or after an idle time.
    pub(super) fn admin_call_ended(&mut self, of_client: usize, of_stream: u32, code: u32) {
        let OperatorStep::Calling { call, client, link, stream } = self.mistakes.step else { return };
        if (of_client, self.clients[of_client].link, of_stream) != (client, Some(link), stream) {
            return;
        }
        if code != 0 {
            return self.begin_episode();
        }
        self.mistakes.first_life_after_call = self.next_life;
        if self.later.chance(1, 2) {
            return self.restart_some_members(call);
        }
        let until = self.now + self.later.below(3 * SECOND);
        self.enter_operator_step(OperatorStep::Idling(call, until));
    }

    /// Wipes removed members, and restarts a random set of the others. If all have applied `call`, a minority may stay
    /// down.
    fn restart_some_members(&mut self, call: AdminCall) {
        self.mistakes.count(call.event());
        let mut dispensable = if self.is_settled() { (self.voter_count() - 1) / 2 } else { 0 };
        let restarts_all = self.later.chance(1, 2);
        for number in 0..self.machines.len() {
            if !self.is_listed(number) {
                self.wipe(number);
            } else if self.machines[number].running && (restarts_all || self.later.chance(1, 2)) {
                if dispensable > 0 && self.later.chance(1, 2) {
                    dispensable -= 1;
                    self.machines[number].is_lost = true;
                    if dispensable == 0 {
                        self.mistakes.count(BARE_MAJORITY);
                    }
                }
                let death = [ProcessDeath::Kill, ProcessDeath::PowerCut, ProcessDeath::Stop]
                    [self.later.below(3) as usize];
                self.begin_process_death(number, death);
            }
        }
        self.enter_operator_step(OperatorStep::Restarting(call));
    }

    /// Once all restarted members serve, starts one of those that were kept down. Ends the episode when none is
    /// left.
    fn poll_restart(&mut self) {
        let is_due = |number: usize| match &self.machines[number] {
            machine if machine.is_lost => machine.running,
            machine => !machine.is_up(self.now),
        };
        if self.listed().any(is_due) {
            return;
        }
        match self.machines.iter_mut().find(|machine| machine.is_lost) {
            Some(machine) => (machine.is_lost, machine.down_until) = (false, self.now),
            None => self.begin_episode(),
        }
    }

    /// If the member was restarted after the operator's administrative call, checks that `view`, its first state, shows
    /// the call's effect.
    pub(super) fn check_admin_call(&mut self, number: usize, view: &View) {
        if let OperatorStep::Restarting(call) = self.mistakes.step
            && self.machines[number].life >= self.mistakes.first_life_after_call
            && !call.is_in_effect(view)
        {
            self.violation("C30", format!("member {number} has restarted without the effect of {call:?}"));
        }
    }
}
