//! The process lifetimes ("lives") of all members: they start, get turns, end, and restart. At the end of the run
//! the checkers are applied.

use std::cell::RefCell;
use std::rc::Rc;

use super::forgetful::LossyDisk;
use super::logs::LogChecker;
use super::machine::{SimProcess, segment_name};
use super::member::SimMember;
use super::{FOREVER, MILLI, ProcessDeath, RunOptions, SECOND, SeedReport, World};
use crate::checkers;
use crate::history::SimTime;
use etchd_consensus::wal;
use etchd_stdx::limits::log::BLOCK_BYTES;
use etchd_stdx::prng::Prng;
use etchd_stdx::simulated_disk::SectorSurvival;

/// The longest time for which a member is down when the faults are about to end.
pub(super) const DOWN_TIME: SimTime = 2 * SECOND;
/// After the run all members have to be ready again within this time.
const LAST_START: SimTime = 60 * SECOND;

/// Simulates one seed and runs all checkers on it, including the check that logs contain no client data.
pub fn run(seed: u64, options: RunOptions) -> SeedReport {
    let logs = LogChecker::default();
    let mut report = logs.check_logs_of(|| run_without_log_check(seed, options));
    report.violations.extend(logs.take());
    report
}

/// Like `run`, but does not check the log lines.
fn run_without_log_check(seed: u64, options: RunOptions) -> SeedReport {
    let world = Rc::new(RefCell::new(World::new(seed, options)));
    let mut members: Vec<SimMember> =
        (0..world.borrow().machines.len()).map(|number| SimMember::new(number, options)).collect();
    while !world.borrow().over && world.borrow().violations.is_empty() {
        step(&world, &mut members);
    }
    if world.borrow().violations.is_empty() && !world.borrow().corruption.has_stopped {
        members.iter_mut().for_each(|member| member.check_leftovers(&mut world.borrow_mut()));
    }
    finish(&world, &mut members, seed)
}

/// Runs the due events, starts or ends processes, and then runs one iteration of a random core's event loop. If no core
/// can run, advances time instead.
fn step(world: &Rc<RefCell<World>>, members: &mut [SimMember]) {
    world.borrow_mut().run_due_events();
    for member in &mut *members {
        member.start_or_end(world);
    }
    let next = draw_next_turn(&mut world.borrow_mut(), members);
    if let Some((member, core)) = next {
        members[member].turn(world, core);
    }
}

/// Picks a random runnable core, as `(member, core)`. If none can run, advances time to the next event or timeout and
/// returns `None`. Also returns `None` if the run is over.
fn draw_next_turn(world: &mut World, members: &[SimMember]) -> Option<(usize, usize)> {
    if world.over || !world.violations.is_empty() {
        return None;
    }
    let (now, mut runnable, mut wait) = (world.now, Vec::new(), SimTime::MAX);
    for (member, machine) in members.iter().zip(&world.machines) {
        let Some(cores) = &member.cores else {
            wait = wait.min(machine.down_until);
            continue;
        };
        for (core, due) in cores.due(machine, now) {
            if due <= now {
                runnable.push((member.number, core));
            }
            wait = wait.min(due);
        }
    }
    if runnable.is_empty() {
        let next = world.events.first_key_value().map_or(SimTime::MAX, |((time, _), _)| *time);
        world.now = now.max(next.min(wait));
        return None;
    }
    let drawn = if runnable.len() > 1 { world.prng.below(runnable.len() as u64) } else { 0 };
    Some(runnable[drawn as usize])
}

/// Ends a run: cuts the power of all machines, restarts them, and checks that every published revision has survived.
/// Then runs the checkers and builds the report. A run that has failed or stopped early gets no restart, and only some
/// checkers.
fn finish(world: &Rc<RefCell<World>>, members: &mut [SimMember], seed: u64) -> SeedReport {
    let failed = !world.borrow().violations.is_empty() || world.borrow().corruption.has_stopped;
    members.iter_mut().for_each(|member| member.end(world));
    if !failed {
        let until = {
            let world = &mut *world.borrow_mut();
            world.heal_all();
            world.equalize_limits();
            world.forbid_learners();
            for member in 0..members.len() {
                if world.machines[member].member_config.is_some() {
                    world.power_cut(member);
                    world.machines[member].down_until = 0;
                }
            }
            world.over = false;
            world.now + LAST_START + world.plan.recovery()
        };
        let are_ready = |members: &[SimMember]| {
            let machines = &world.borrow().machines;
            members
                .iter()
                .zip(machines)
                .all(|(member, machine)| member.is_ready || machine.member_config.is_none())
        };
        while !are_ready(members) && world.borrow().violations.is_empty() {
            step(world, members);
            if world.borrow().now > until {
                let text = "not all members are ready long after a start of them all".to_owned();
                world.borrow_mut().violation("C12", text);
            }
        }
    }
    let mut world = world.borrow_mut();
    let world = &mut *world;
    if failed {
        // The reason why the run stopped is already known. Only these checkers can add to it: a revision that
        // went back may appear as a violation of C8, C6 or C10.
        world.violations.extend(checkers::durable::check_monotonic_revisions(&world.history, &world.truth));
        world.violations.extend(checkers::log::check(&world.truth.statuses));
        world.violations.extend(checkers::log::check_sent_states(&world.truth.sent_states));
        world.violations.extend(checkers::log::check_checkpoints(&world.truth.checkpoints));
        world.violations.extend(checkers::states::check(&world.truth.states));
        world.violations.extend(checkers::states::check_hashes(&world.truth.hashes));
    } else {
        world.violations.extend(checkers::all(&world.history, &world.truth));
    }
    let responded = world.history.calls.iter().filter(|call| call.revision().is_some()).count();
    let counts = match world.plan.episodes {
        _ if world.plan.corrupts.is_some() => world.corruption.counts.clone().into_iter().collect(),
        0 => world.counts.list(&world.plan),
        _ => world.mistakes.counts.clone().into_iter().collect(),
    };
    let happened: Vec<String> = counts.iter().map(|(what, times)| format!("{times} {what}")).collect();
    let summary = format!(
        "seed {seed}: {} members, {} calls ({responded} answered), {} keepalives, {} watches, revision {}, {} lives, {}, {} s",
        members.len(),
        world.history.calls.len(),
        world.history.renewals.len(),
        world.history.watches.len(),
        world.truth.revision(),
        world.next_life,
        happened.join(", "),
        world.now / SECOND,
    );
    let trace = world.trace.clone();
    SeedReport { violations: std::mem::take(&mut world.violations), trace, summary, counts }
}

impl World {
    /// Lowers `--max-learners` to 0 for later starts, to test that this changes no member's state (C6). Does nothing if
    /// a member lags, because, as in etcd, it would then be unsafe.
    fn forbid_learners(&mut self) {
        let mut configured = self.machines.iter().filter(|machine| machine.member_config.is_some());
        if configured.all(|machine| !machine.is_faulty && machine.applied >= self.members_index) {
            self.plan.learners_max = 0;
        }
    }

    /// Handles the end of a process: what happens to its files and connections, and when it starts again.
    pub(super) fn after_death(&mut self, member: usize) {
        let machine = &mut self.machines[member];
        machine.running = false;
        machine.serving = false;
        let (death, process) = (machine.dying.take(), SimProcess { member, life: machine.life });
        match death {
            Some(ProcessDeath::PowerCut) => self.counts.power_cuts += 1,
            Some(ProcessDeath::Stop) => self.counts.stops += 1,
            Some(ProcessDeath::Kill) => self.counts.kills += 1,
            None => {}
        }
        if death == Some(ProcessDeath::Stop) && self.now > self.truth.calm {
            // Requests in flight to this member get no response until their clients time out.
            self.truth.settled = self.truth.settled.max(self.now + self.plan.recovery());
        }
        self.abandon_write(member);
        if death == Some(ProcessDeath::PowerCut) {
            self.power_cut_with_data_loss(member);
        }
        self.process_gone(process);
        let is_long = self.now + self.plan.down_time < self.truth.calm;
        let down = self.delay(10 * MILLI, if is_long { self.plan.down_time } else { DOWN_TIME });
        let machine = &mut self.machines[member];
        machine.file_jobs = 0;
        machine.completions.iter_mut().for_each(Vec::clear);
        machine.life = self.next_life;
        self.next_life += 1;
        // Scheduled faults of the disk do not apply to the next life, which might otherwise never finish its
        // start.
        machine.disk.set_faults(Default::default());
        machine.down_until = if machine.is_lost { FOREVER } else { self.now + down };
        if machine.is_faulty {
            self.truth.faulty_lives.insert(machine.life);
        }
        if machine.is_given_up {
            self.reset_to_spare(member);
        }
    }

    /// Applies a power cut to a member's disk: each unsynced sector keeps its old content, gets the new one, or becomes
    /// garbage. If the plan has bit rot (`rot`), durable WAL data may also be corrupted.
    pub(super) fn power_cut(&mut self, member: usize) {
        let mut dice = Prng::new(self.prng.next_u64());
        let disk = &mut self.machines[member].disk;
        let names = usize::try_from(dice.below(disk.volatile_name_changes() as u64 + 1)).expect("few names");
        // One probability for the whole power cut makes it likely that all sectors survive, or none.
        let (old, new) = [(1, 1), (9, 1), (1, 9), (1, 0), (0, 1)][dice.below(5) as usize];
        disk.power_cut(names, |_| match dice.below(old + new) {
            _ if dice.chance(1, 50) => SectorSurvival::Garbage,
            at if at < old => SectorSurvival::Old,
            _ => SectorSurvival::New,
        });
        if self.plan.rot && self.allows_new_faults() {
            self.corrupt_durable_wal(member);
        }
    }

    /// Corrupts the WAL before its last complete write. Either one bit flips, or a block gets the content of
    /// another one.
    fn corrupt_durable_wal(&mut self, member: usize) {
        let machine = &mut self.machines[member];
        let Some((segment, offset)) = machine.last_write else { return };
        let name = segment_name(segment);
        let known = machine.disk.names().any(|known| known == name);
        if !known || offset <= wal::SEGMENT_HEADER_BYTES as u64 {
            return;
        }
        let byte = usize::try_from(self.prng.below(offset)).expect("segments are small");
        let bit = self.prng.below(8) as u8;
        let content = machine.disk.read(&name).expect("the segment is there");
        let (place, corrupt) = if self.later.chance(1, 4) {
            let astray = self.later.below(offset / BLOCK_BYTES as u64) as usize * BLOCK_BYTES;
            (byte - byte % BLOCK_BYTES, content[astray..astray + BLOCK_BYTES].to_vec())
        } else {
            (byte, vec![content[byte] ^ 1 << bit])
        };
        let before = content[place..place + corrupt.len()].to_vec();
        if before != corrupt {
            machine.disk.corrupt(&name, place, &corrupt).expect("the segment is there");
            machine.rotten.push((name, place, before));
        }
    }

    /// Handles a member that rejected its data as corrupt, for the reason `rejected`. That is a violation unless
    /// the simulator had corrupted or lost some of the data.
    pub(super) fn handle_rejected_data(&mut self, member: usize, rejected: &str) {
        self.counts.rejections += 1;
        if self.record_stop_if_returning(member) {
            return;
        }
        let (is_removed, machine) = (!self.is_listed(member), &mut self.machines[member]);
        // Its supervisor restarts it, and C36 checks the outcome. No peer repairs a removed member.
        if machine.integrity.was_corrupted {
            machine.is_given_up |= is_removed;
            return;
        }
        if machine.rotten.is_empty() && matches!(machine.memory, LossyDisk::Lost) {
            // The rejection is right, because the disk has lost data. The operator takes the machine out of
            // service.
            self.counts.forgotten_found += 1;
            machine.member_config = None;
            machine.is_lost = true;
            return;
        }
        if machine.rotten.is_empty() {
            let text = format!("the data was refused although nothing durable was damaged: {rejected}");
            return self.violation("C8", text);
        }
        // The operator restores the corrupt sectors (several, if the power failed again before a start got this
        // far). Nothing else may have changed.
        for (name, place, before) in std::mem::take(&mut machine.rotten).into_iter().rev() {
            machine.disk.corrupt(&name, place, &before).expect("a refusal leaves the files alone");
        }
    }
}
