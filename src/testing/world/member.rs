//! One member of the cluster: its turns, and what the run records of its views.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use super::cores::SimCores;
use super::corruption::CorruptionTarget;
use super::forgetful::LossyDisk;
use super::received::OWN;
use super::start::{NotStarted, SimDataDirectory, start};
use super::{FIRST, Outage, ProcessDeath, RunOptions, RunPhase, SECOND, World};
use crate::checkers;
use crate::checkers::liveness::DEPARTURE_MAX;
use crate::history::{
    AppliedState, CallOutcome, CommittedEntry, KeyValue, LateLead, LeadershipPeriod, LeaseLife,
    MemberDeparture, PublishedRevision, RaftStatus, RecordedCall, RecordedRequest, SeenRevisions,
    SentRaftState, SimTime, StoredChange,
};
use crate::injected_bug::InjectedBug;
use etchd_clients::front;
use etchd_consensus::cluster;
use etchd_consensus::peers;
use etchd_consensus::raft::{self, Message, MessageKind, RaftRole};
use etchd_member::recovery::RepairStore;
use etchd_member::shard::LoopExit;
use etchd_protocol::session::ClientLimit;
use etchd_protocol::wire::h2::frame::HEAD_BYTES;
use etchd_sequencer::node::{self, InstallPhase, View};
use etchd_state::api::availability::Condition;
use etchd_state::api::requests::CompactionRequest;
use etchd_state::apply::alarms::kind;
use etchd_stdx::limits;
use etchd_stdx::types::{LogIndex, Revision};
use etchd_store::mvcc::LogCursor;

/// One member of the cluster.
pub(super) struct SimMember {
    pub(super) number: usize,
    options: RunOptions,
    /// The cores of the running process; `None` if no process runs.
    pub(super) cores: Option<SimCores>,
    /// True if the member has published its attributes in this life.
    pub(super) is_ready: bool,
    /// The last revision that any member had published when this one was started. When it is ready, it has to
    /// have that revision.
    least: Revision,
    /// The position after the last record that was examined.
    observed: LogCursor,
    /// The generation of the store to which that position belongs.
    generation: u32,
    /// The index in `GroundTruth::lives` of the period in which the member leads, if it leads.
    leads: Option<usize>,
    /// True if the member could already expire leases in that period.
    expires_leases: bool,
    /// True if it led and served clients at its last turn.
    serves_as_leader: bool,
    /// The term, whether the member led, and its commit index, when its log was last examined.
    known: (u64, bool, LogIndex),
    /// The leader that it knew then.
    leader: Option<raft::MemberId>,
}

impl SimMember {
    pub(super) fn new(number: usize, options: RunOptions) -> SimMember {
        let observed = LogCursor::default();
        let known = (0, false, LogIndex(0));
        SimMember {
            number,
            options,
            cores: None,
            is_ready: false,
            least: 0,
            observed,
            generation: 0,
            leads: None,
            expires_leases: false,
            serves_as_leader: false,
            known,
            leader: None,
        }
    }

    /// Starts the member's process if its downtime is over. If it is already running, carries out any pending step of a
    /// snapshot install, and ends the process if it was killed.
    pub(super) fn start_or_end(&mut self, world: &Rc<RefCell<World>>) {
        if self.cores.is_some() {
            super::received::run_install_job(world, self.number);
            if world.borrow().machines[self.number].is_dead() {
                self.end(world);
            }
            return;
        }
        if world.borrow().machines[self.number].down_until > world.borrow().now {
            return;
        }
        self.least = world.borrow().truth.revision();
        match start(world, self.number, self.options) {
            Ok(cores) => self.cores = Some(cores),
            Err(reason) => {
                if let NotStarted::Rejected(what) = reason {
                    world.borrow_mut().handle_rejected_data(self.number, &what);
                }
                world.borrow_mut().after_death(self.number);
            }
        }
    }

    /// Ends the process, if one runs, and schedules its restart. First checks that its metrics leak no client data.
    pub(super) fn end(&mut self, world: &Rc<RefCell<World>>) {
        let Some(mut cores) = self.cores.take() else { return };
        let leak = checkers::permissions::check_text("metrics", &cores.metrics());
        world.borrow_mut().violations.extend(leak);
        world.borrow_mut().count_shortcuts(cores.node().testing().raft().shortcuts());
        self.is_ready = false;
        self.known = (0, false, LogIndex(0));
        self.leader = None;
        let world = &mut *world.borrow_mut();
        if let Some(life) = self.leads.take() {
            world.truth.lives[life].ended = world.now;
        }
        world.after_death(self.number);
    }

    /// Runs one iteration of a core's event loop, then runs the checks on the member's state and records what has
    /// changed. Ends the process if the event loop has exited.
    pub(super) fn turn(&mut self, world: &Rc<RefCell<World>>, core: usize) {
        let cores = self.cores.as_mut().expect("it has something to do");
        inject_bug(world, self.number, cores);
        if core == FIRST {
            maybe_repeat_message(&mut world.borrow_mut(), cores);
        }
        let has_limit = core == FIRST && world.borrow().plan.limits.is_some();
        let held = has_limit.then(|| cores.node().testing().held());
        if core == FIRST && world.borrow().memory_use(self.number, held).is_some() {
            cores.watch_memory(|| {
                world.borrow_mut().set_next_limit(self.number);
                world.borrow().memory_use(self.number, held).expect("the plan has not changed")
            });
            if !has_limit {
                cores.node().testing().keep_log_bytes(world.borrow().plan.log_bytes_kept);
            }
        }
        let page_cache = Arc::clone(&world.borrow().machines[self.number].page_cache);
        // Only the member's own accesses count as page faults, not those of the checks below.
        page_cache.bypass(false);
        let turned = cores.turn(world, core);
        page_cache.bypass(true);
        world.borrow_mut().machines[self.number].is_reading = cores.is_busy();
        world.borrow_mut().check_page_faults(self.number);
        record_queue_levels(world, self.number, cores, core);
        if world.borrow().machines[self.number].is_dead() {
            return;
        }
        if has_limit && turned.is_ok() {
            let is_rejecting =
                cores.views().enter().load().full_memory.is_some() && !cores.node().testing().is_blocked;
            let leads = cores.node().status().leads();
            world.borrow_mut().check_memory(self.number, cores.node().testing().held(), is_rejecting, leads);
            let pinned = cores.fronts().filter_map(|front| front.oldest_pinned()).min();
            let aborted = cores
                .fronts()
                .map(|front| front.counters().bounds_reached()[ClientLimit::Pinned as usize])
                .sum();
            world.borrow_mut().check_pins(self.number, cores.views().enter().load(), pinned, aborted);
        }
        world.borrow_mut().machines[self.number].last_index = cores.node().testing().raft().last_index().0;
        if cores.views().enter().load().is_cleaning_awaited {
            world.borrow_mut().record_awaited_cleaning();
        }
        let is_superseded = cores.views().enter().load().availability.has(Condition::Superseded);
        if world.borrow_mut().check_returning_member(self.number, cores.node().status(), is_superseded) {
            return;
        }
        if world.borrow().plan.has_peers() {
            self.record_raft_state(&mut world.borrow_mut());
            self.check_raft_membership(&mut world.borrow_mut());
        }
        let cores = self.cores.as_mut().expect("it runs");
        if world.borrow().plan.corrupts.is_some() {
            let alarms = cores.views().enter().load().alarms.list(kind::CORRUPT);
            world.borrow_mut().record_integrity(self.number, cores.node().status(), !alarms.is_empty());
        }
        let diverges = world.borrow().machines[self.number].integrity.diverges;
        if cores.node().status().data_differs_from_peers()
            && matches!(world.borrow().plan.corrupts, Some(CorruptionTarget::Values(_)))
        {
            // The server exits.
            return self.end(world);
        } else if cores.node().status().data_differs_from_peers() {
            let text = format!("member {} started with other data than the rest", self.number);
            world.borrow_mut().violation("C6", text);
        }
        if core == FIRST && world.borrow().plan.operation != Default::default() {
            let has_watchers = cores.fronts().any(|front| front.has_watchers());
            world.borrow_mut().check_tested_feature(self.number, cores.views().enter().load(), has_watchers);
        }
        if core == FIRST && !world.borrow().plan.flags.is_empty() {
            world.borrow_mut().check_avoid_leading(self.number, cores.node().status().leads());
        }
        let is_shadow = world.borrow().is_shadow(self.number);
        if is_shadow {
            world.borrow_mut().check_shadow_verdict(cores.views().enter().load());
        }
        let (generation, install) = {
            let views = cores.views().enter();
            (views.load().generation, views.load().install)
        };
        if install == InstallPhase::NoData {
            // The view has no state to examine.
        } else if is_shadow && world.borrow().injected_bug == Some(InjectedBug::M37) {
            // The shadow has to find the difference by itself.
            self.is_ready = cores.is_ready();
        } else if diverges {
            // Its peers have to find the difference.
            self.is_ready = cores.is_ready();
            world.borrow_mut().machines[self.number].serving = self.is_ready;
        } else if !self.is_ready && cores.is_ready() || self.is_ready && generation != self.generation {
            self.check_first_view(&mut world.borrow_mut());
        } else if self.is_ready && turned.is_ok() && core == FIRST {
            self.record_new_revisions(&mut world.borrow_mut());
        } else if !self.is_ready {
            // Records the state of the checkpoint, and what the log adds to it.
            let views = cores.views().enter();
            world.borrow_mut().record_applied_state(views.load());
            // A sole voter that finds a second voter in its WAL is not ready until the operator starts it.
            world.borrow_mut().record_members(views.load());
        }
        match turned {
            Ok(()) => {
                self.track_leadership(&mut world.borrow_mut());
                self.end_if_removed_too_long(&mut world.borrow_mut());
            }
            Err(LoopExit::Removed) => {
                if world.borrow().is_listed(self.number) {
                    let text = format!("member {} ended as if it were removed", self.number);
                    world.borrow_mut().violation("C12", text);
                }
                world.borrow_mut().record_departure(self.number);
                self.end(world);
            }
            Err(stopped) => {
                if let Some(marker) = self.cores.as_mut().expect("it runs").node().repair_marker() {
                    // If the write fails, the next start finds the same corruption again.
                    _ = SimDataDirectory { world, member: self.number, directory: OWN }.write_marker(&marker);
                }
                if matches!(stopped, LoopExit::Requested) {
                    let saved = self.cores.as_mut().expect("it runs").node().save_tokens();
                    world.borrow_mut().machines[self.number].saved_tokens = Some(saved);
                }
                if let LoopExit::Fatal(invalid) = stopped {
                    world.borrow_mut().handle_rejected_data(self.number, &format!("{invalid:?}"));
                }
                self.end(world);
            }
        }
    }

    /// Kills a removed member that has not stopped by itself in time. The checkers see a late departure only if some
    /// member that it knows is still in the cluster and could have notified it.
    fn end_if_removed_too_long(&mut self, world: &mut World) {
        let Some(removed) = world.machines[self.number].left_alone else { return };
        if world.now <= removed.max(world.truth.settled) + 2 * DEPARTURE_MAX + world.truth.slack {
            return;
        }
        let known = self.cores.as_mut().expect("it runs").node().status().members();
        let is_there = |one: &cluster::Member| world.members.iter().any(|member| member.id == one.id);
        if !known.iter().any(is_there) {
            world.machines[self.number].left_alone = None;
        }
        world.record_departure(self.number);
        world.begin_process_death(self.number, ProcessDeath::Kill);
    }

    /// Records the member's sent votes and acknowledgements, its Raft role and its newly committed entries for
    /// checkers C9 and C38, and a lost leader for C26.
    fn record_raft_state(&mut self, world: &mut World) {
        let node = self.cores.as_mut().expect("it runs").node();
        let member = world.machines[self.number].member_config.as_ref().expect("it runs a member").id;
        let on_disk = world.machines[self.number].on_disk;
        let sent = node.testing().take_sent();
        world.check_read_indexes(member, node.testing().take_reads());
        if world.plan.corrupts.is_some() {
            world.check_promises(self.number, node.testing().raft(), &sent);
        }
        let is_binding =
            |said: &&Message| !matches!(said.kind, MessageKind::PreVote | MessageKind::PreVoteResponse);
        let sent_states = sent.iter().filter(is_binding).map(|said| sent_state(said, member, on_disk));
        let machine = &mut world.machines[self.number];
        // A member that has lost its vote may legitimately vote again.
        if !matches!(machine.memory, LossyDisk::Lost) {
            world.truth.sent_states.extend(sent_states);
        }
        let raft = node.testing().raft();
        machine.applied = machine.applied.max(raft.applied().0);
        machine.known = (raft.term().0, machine.known.1.max(raft.last_index().0));
        if std::mem::replace(&mut self.leader, raft.leader())
            .is_some_and(|before| Some(before) != raft.leader())
        {
            world.truth.lost_leaders.push((world.now, self.number));
        }
        world.check_first_commit(member, on_disk.1, raft);
        let known = (raft.term().0, raft.role() == RaftRole::Leader, raft.committed());
        let before = std::mem::replace(&mut self.known, known);
        if known == before {
            return;
        }
        if world.plan.has_shadows && known.1 {
            raft.committed_since(before.2).for_each(|entry| world.check_author(entry));
        }
        let committed = raft.committed_since(before.2).map(|entry| CommittedEntry {
            index: entry.index.0,
            term: entry.term.0,
            crc: crc32c::crc32c(&entry.payload),
        });
        let committed = committed.collect();
        world.truth.statuses.push(RaftStatus { member, term: known.0, leads: known.1, committed });
        world.truth.commit_index = world.truth.commit_index.max(raft.committed().0);
    }

    /// Checker C27: the list of members equals Raft's configuration. C6 compares the lists of all members.
    fn check_raft_membership(&mut self, world: &mut World) {
        let node = self.cores.as_mut().expect("it runs").node();
        if !self.is_ready || node.status().is_installing() {
            return;
        }
        let members = Arc::clone(node.status().members());
        let conf = node.testing().raft().conf_state();
        let is_in_conf = |member: &cluster::Member| {
            (if member.is_learner { &conf.learners } else { &conf.voters })
                .contains(&raft::MemberId(member.id))
        };
        if members.len() != conf.voters.len() + conf.learners.len() || !members.iter().all(is_in_conf) {
            world.violation(
                "C27",
                format!("member {} lists {members:?}, and its Raft has {conf:?}", self.number),
            );
        }
    }

    /// Checker C24: at the end of a run, the member has no calls waiting and no request slots (credits) in use, and has
    /// freed every old state that a snapshot replaced.
    pub(super) fn check_leftovers(&mut self, world: &mut World) {
        let Some(cores) = self.cores.as_mut() else { return };
        // A member that was paused may still be cleaning up after its clients.
        if world.machines[self.number].paused_until >= world.truth.settled {
            return;
        }
        if cores.node().testing().replaced_states > 0
            && world.now > world.machines[self.number].installed_at + 10 * SECOND
        {
            world.violation(
                "C24",
                format!("member {} keeps a state that a snapshot has replaced", self.number),
            );
        }
        for front in cores.fronts() {
            let (calls, credits) = (front.waiting_calls(), front.queues().requests);
            if !calls.is_empty() || credits > 0 {
                let text =
                    format!("member {} is left with {calls:?}, and lacks {credits} credits", self.number);
                world.violation("C24", text);
            }
        }
    }

    /// Records the periods in which this member is the leader and expires leases. A period can begin before it serves
    /// clients, as when its initial corruption check waits for a paused peer. When it first serves as the leader, sets
    /// `World::leader` and may have a client revoke a lease. After that, records long waits for its disk.
    fn track_leadership(&mut self, world: &mut World) {
        let leads = self.cores.as_mut().is_some_and(|cores| cores.node().status().leads());
        let has_served = std::mem::replace(&mut self.serves_as_leader, leads && self.is_ready);
        if self.serves_as_leader && has_served && self.leads.is_some() {
            world.record_leader_disk_wait(self.number);
        } else if self.serves_as_leader {
            world.counts.leaders += 1;
            world.leader = self.number;
            world.revoke_at_new_leader();
        }
        match self.leads {
            None if leads => {
                self.leads = Some(world.truth.lives.len());
                self.expires_leases = false;
                world.truth.lives.push(LeadershipPeriod { ready: world.now, ended: SimTime::MAX });
            }
            Some(life) if leads && !self.expires_leases => {
                let node = self.cores.as_mut().expect("it leads").node();
                self.expires_leases = node.testing().expires_leases();
                world.truth.lives[life].ready = world.now;
            }
            Some(life) if !leads => {
                world.truth.lives[life].ended = world.now;
                self.leads = None;
            }
            _ => {}
        }
    }

    /// Checks the member's first state after a start or a snapshot install against the revisions that any member
    /// published before, and records new revisions. The member then counts as serving.
    fn check_first_view(&mut self, world: &mut World) {
        self.is_ready = true;
        let views = self.cores.as_mut().expect("it runs").views().enter();
        let view = views.load();
        let mut found: BTreeMap<Revision, Vec<StoredChange>> = BTreeMap::new();
        (self.observed, self.generation) = (LogCursor::default(), view.generation);
        for_each_new_record(view, &mut self.observed, |revision, change| {
            found.entry(revision).or_default().push(change);
        });
        let (revision, compacted) = (view.kv.revision(), view.kv.compact_revision());
        let violations =
            checkers::durable::check_recovery(&world.truth, self.least, &found, revision, compacted);
        world.violations.extend(violations);
        for (_, changes) in found.split_off(&(world.truth.revision() + 1)) {
            world.truth.revisions.push(PublishedRevision { at: world.now, changes });
        }
        world.record_view(self.number, view);
        world.check_admin_call(self.number, view);
        let machine = &mut world.machines[self.number];
        machine.serving = machine.dying.is_none();
    }

    /// Records the revisions that the member has published since the last call. Reports a violation if another member
    /// published one of them with different changes.
    fn record_new_revisions(&mut self, world: &mut World) {
        let views = self.cores.as_mut().expect("it runs").views().enter();
        let view = views.load();
        let mut found: Vec<(Revision, Vec<StoredChange>)> = Vec::new();
        for_each_new_record(view, &mut self.observed, |revision, change| match found.last_mut() {
            Some((last, changes)) if *last == revision => changes.push(change),
            _ => found.push((revision, vec![change])),
        });
        for (revision, changes) in found {
            match world.truth.at(revision) {
                None => world.truth.revisions.push(PublishedRevision { at: world.now, changes }),
                Some(published) if published.changes == changes => {}
                // A compaction in the same turn may have removed some of the changes.
                Some(published)
                    if revision <= view.kv.compact_revision()
                        && changes.iter().all(|change| published.changes.contains(change)) => {}
                Some(published) => {
                    let text = format!(
                        "revision {revision} is {changes:?} at member {}, and was {:?} at another one",
                        self.number, published.changes
                    );
                    world.violation("C6", text);
                }
            }
        }
        world.record_view(self.number, view);
        world.truth.hashes.extend(view.hashes.iter().copied());
    }
}

/// Switches on the injected bugs that are in the node, and lets it apply slowly if the plan says so.
fn inject_bug(world: &Rc<RefCell<World>>, member: usize, cores: &mut SimCores) {
    let world = world.borrow();
    cores.node().testing().suspend_applies(world.machines[member].applies_from > world.now);
    cores.node().testing().inject(node::InjectedBugs {
        wall_ahead: if world.injected_bug == Some(InjectedBug::M13) {
            world.machines[member].wall_ahead
        } else {
            0
        },
        revision_of_newest_key: world.injected_bug == Some(InjectedBug::M25),
        applied_lags: world.injected_bug == Some(InjectedBug::M4),
        checkpoints_early: world.injected_bug == Some(InjectedBug::M33),
        maps_early: world.injected_bug == Some(InjectedBug::M34),
        raft: raft::RaftBugs {
            commits_alone: world.injected_bug == Some(InjectedBug::M2),
            counts_former_terms: world.injected_bug == Some(InjectedBug::M5),
            ignores_late_disk: world.injected_bug == Some(InjectedBug::M22),
            is_impatient: world.injected_bug == Some(InjectedBug::M49),
            overlooks_learners: world.injected_bug == Some(InjectedBug::M51),
            skips_listening: world.injected_bug == Some(InjectedBug::M60),
            responds_to_foreign_leader: world.injected_bug == Some(InjectedBug::M61),
            skips_commit_write: world.injected_bug == Some(InjectedBug::M62),
            ignores_floor: world.injected_bug == Some(InjectedBug::M80),
            trusts_majority_term: world.injected_bug == Some(InjectedBug::M82),
            responds_without_term: world.injected_bug == Some(InjectedBug::M83),
            ignores_offers: world.injected_bug == Some(InjectedBug::M90),
            commits_offer_alone: world.injected_bug == Some(InjectedBug::M91),
            offers_with_many_voters: world.injected_bug == Some(InjectedBug::M92),
            sends_floor_as_index: world.injected_bug == Some(InjectedBug::M93),
            ..raft::RaftBugs::default()
        },
        sends_early: world.injected_bug == Some(InjectedBug::M3),
        reads_alone: world.injected_bug == Some(InjectedBug::M6),
        reuses_rounds: world.injected_bug == Some(InjectedBug::M7),
        forwards_revokes: world.injected_bug == Some(InjectedBug::M12),
        sends_no_leases: world.injected_bug == Some(InjectedBug::M27),
        skips_nested: world.injected_bug == Some(InjectedBug::M20),
        reads_for_own_only: world.injected_bug == Some(InjectedBug::M14),
        forgets_removed: world.injected_bug == Some(InjectedBug::M21),
        shadow_changes_values: world.injected_bug == Some(InjectedBug::M37) && world.is_shadow(member)
            || world.machines[member].integrity.diverges,
        shadow_raises_alarm: world.injected_bug == Some(InjectedBug::M38),
        stops_slowly: world.injected_bug == Some(InjectedBug::M41),
        ages_from_response: world.injected_bug == Some(InjectedBug::M42),
        disarms_at_once: world.injected_bug == Some(InjectedBug::M44),
        forgets_move_leader: world.injected_bug == Some(InjectedBug::M47),
        forgets_rounds: world.injected_bug == Some(InjectedBug::M48),
        hides_promotions: world.injected_bug == Some(InjectedBug::M50),
        forgets_full_wal: world.injected_bug == Some(InjectedBug::M69),
        replays_learners: world.injected_bug == Some(InjectedBug::M70),
        applies_anything: world.injected_bug == Some(InjectedBug::M53),
        reserves_nothing: world.injected_bug == Some(InjectedBug::M54),
        keeps_any_log: world.injected_bug == Some(InjectedBug::M55),
        denies_skipped_proposals: world.injected_bug == Some(InjectedBug::M78),
        keeps_void_tokens: world.injected_bug == Some(InjectedBug::M79),
        follows_alarm: world.injected_bug == Some(InjectedBug::M85),
        serves_during_repair: world.injected_bug == Some(InjectedBug::M86),
    });
}

/// Occasionally repeats a message of another member, at any later time.
fn maybe_repeat_message(world: &mut World, cores: &mut SimCores) {
    let every = world.plan.repeat_every;
    if every > 0 && world.phase == RunPhase::Faults && world.later.chance(1, every) {
        world.counts.repeated += 1;
        cores.node().testing().repeat_message(world.later.below(1 << 16) as usize);
    }
}

/// Records for checker C13 how full all queues are after a turn.
fn record_queue_levels(world: &Rc<RefCell<World>>, member: usize, cores: &mut SimCores, core: usize) {
    let links = match cores.links() {
        Some(links) if core == FIRST => links.queues(),
        _ => Default::default(),
    };
    if matches!(world.borrow().plan.outage, Some(Outage::Narrow { .. })) {
        let truth = &mut world.borrow_mut().truth;
        truth.dropped_messages = truth.dropped_messages.max(links.dropped);
    }
    let file_jobs = world.borrow().machines[member].file_jobs as usize;
    let buffers = world.borrow().machines[member].buffers_of_turn_max;
    let node = cores.node();
    let raft = node.testing().raft();
    let raft = (raft.reads_waiting(), raft.deferred_bytes());
    let shared = SharedQueueLevels { node: node.testing().queues(), raft, links, file_jobs, buffers };
    for front in cores.fronts() {
        record_shard_queue_levels(&mut world.borrow_mut(), front.queues(), &shared);
    }
}

/// The fill levels of queues that all shards of a member share.
struct SharedQueueLevels {
    node: node::SequencerQueues,
    /// The member's own reads, and all reads, that wait for their ReadIndex; and the bytes of proposals that
    /// wait for a leader.
    raft: ((usize, usize), usize),
    links: peers::PeerQueues,
    file_jobs: usize,
    /// The most receive buffers in one turn.
    buffers: usize,
}

/// Records the fill level and the limit of each queue, for the checker of queue bounds (C13). `front` has the levels of
/// one core's client frontend, and `shared` those of the whole member.
fn record_shard_queue_levels(world: &mut World, front: front::FrontQueues, shared: &SharedQueueLevels) {
    let SharedQueueLevels { node, raft: ((own_reads, reads), stranded_bytes), links, file_jobs, buffers } =
        *shared;
    let plan = &world.plan;
    let response = plan.response_bytes_max();
    let watch_bytes = plan.queue_bytes_max as u64 + response;
    // The responses to requests that were in flight when the limit was reached come on top of it, and so does one
    // message of a watch stream.
    let in_flight = plan.credits.min(plan.calls_at_once) as u64 + 2;
    let unsent = plan.send.stalled as u64 + in_flight * response + watch_bytes;
    let credits = plan.credits as u64;
    // While a member catches up, the log's memory limit applies.
    let lag = if plan.has_peers() { limits::raft::LOG_BYTES_MAX as u64 } else { 0 };
    let all_credits = credits * plan.cores as u64;
    let request_bytes =
        (limits::request::PROPOSAL_BYTES_OUTSTANDING_MAX + limits::request::REQUEST_BYTES_MAX_DEFAULT) as u64;
    let unfinished = (limits::shard::HELD_BYTES_MAX + limits::http2::FRAME_BYTES_MAX) as u64;
    // One buffer of input may come on top.
    let events = limits::http2::EVENTS_WAITING_MAX + limits::shard::RECEIVE_BUFFER_BYTES / HEAD_BYTES;
    // One message may come on top, with one entry of any size.
    let output = limits::peers::STREAM_BYTES_MAX
        + limits::raft::MESSAGE_BYTES_MAX
        + limits::request::REQUEST_BYTES_MAX_DEFAULT;
    // Reading pauses only after the turn that has reached the limit, so the input of one turn may come on top.
    let snapshot = links.snapshot_bytes.saturating_sub(buffers * limits::shard::RECEIVE_BUFFER_BYTES);
    let proposals = limits::raft::UNCOMMITTED_BYTES_MAX;
    let password_jobs = if world.plan.revokes { limits::credentials::JOBS_AT_ONCE as u64 } else { 0 };
    // Two streams, the posts, a probe, a snapshot, and one for each of the six kinds of peer query.
    let attempts = 2 + limits::peers::POSTS_AT_ONCE + 1 + 1 + 6;
    let marks = [
        // The notice of abandoned requests needs no credit, and neither do finished password jobs.
        ("requests to the sequencer", front.requests, credits + 1 + password_jobs),
        ("bytes of requests", front.request_bytes, request_bytes),
        ("bytes of unsent answers", front.session.unsent_bytes, unsent),
        ("bytes of output", front.session.output_bytes, limits::http2::OUTPUT_BYTES_MAX as u64),
        ("control replies", front.session.control_replies, limits::http2::CONTROL_REPLIES_MAX as u64),
        ("events of a session", front.session.events, events as u64),
        ("bytes of unfinished messages", front.session.unfinished_bytes, unfinished),
        ("bytes of a watch stream's events", front.watch_bytes, watch_bytes),
        ("committed entries", node.committed, limits::request::APPLY_BACKLOG_ENTRIES_MAX + all_credits + lag),
        // The member makes six of its own: two about itself, a compaction, raising and clearing the NOSPACE alarm,
        // and its request for promotion.
        ("requests that wait for entries", node.waiting, all_credits + 6),
        (
            "keepalives of others that wait for entries",
            node.keepalives_of_others,
            limits::peers::PIPELINED_MAX as u64,
        ),
        ("keepalives that wait for a revoke", node.expiring, all_credits),
        ("file jobs", file_jobs, limits::files::JOBS_MAX as u64),
        ("own reads that wait for an index", own_reads, limits::raft::READS_WAITING_MAX as u64),
        ("reads that wait for an index", reads, limits::raft::READS_WAITING_MAX as u64),
        ("bytes of proposals that wait for a leader", stranded_bytes, proposals as u64),
        ("bytes to another member", links.output_bytes, output as u64),
        ("attempts to connect to another member", links.attempts, attempts as u64),
        ("posts to another member", links.posts, limits::peers::POSTS_WAITING_MAX as u64),
        ("bytes of another member's snapshot", snapshot, limits::peers::SNAPSHOT_BYTES_AHEAD as u64),
    ];
    world.truth.record_queue_high_water(&marks);
}

/// Extracts the term, the vote and the log index that `member` vouches for by sending the Raft message `said`.
/// `on_disk` is its durable term and last index.
fn sent_state(said: &Message, member: u64, on_disk: (u64, u64)) -> SentRaftState {
    let (vote, speaks_for_log) = match said.kind {
        MessageKind::Vote => (Some(member), true),
        MessageKind::VoteResponse if !said.reject => (Some(said.to.0), false),
        MessageKind::AppendResponse => (None, !said.reject),
        _ => (None, false),
    };
    SentRaftState {
        member,
        term: said.term.0,
        vote,
        last: if speaks_for_log { said.index.0 } else { 0 },
        on_disk,
    }
}

fn name_and_role(member: &cluster::Member) -> String {
    if member.is_learner { format!("{} (learner)", member.name) } else { member.name.clone() }
}

/// Calls `each` with the revision and the change of every record from `cursor` on, and advances the cursor.
fn for_each_new_record(view: &View, cursor: &mut LogCursor, mut each: impl FnMut(Revision, StoredChange)) {
    while let Some(record) = view.kv.next_record(cursor) {
        let copy = Bytes::copy_from_slice;
        let is_delete = record.is_tombstone();
        let kv = KeyValue {
            key: copy(record.key()),
            create_revision: if is_delete { 0 } else { record.create() },
            mod_revision: record.main(),
            version: if is_delete { 0 } else { record.version() },
            value: copy(record.value()),
            lease: record.lease(),
        };
        each(record.main(), StoredChange { is_delete, kv });
    }
}

impl World {
    /// Records that a removed member is about to stop, so that its machine will be wiped.
    fn record_departure(&mut self, member: usize) {
        let machine = &mut self.machines[member];
        machine.is_given_up = true;
        if let Some(removed) = machine.left_alone {
            self.counts.departures += 1;
            self.truth.departures.push(MemberDeparture { removed, ended: self.now });
        }
    }

    /// Records how long a leader has waited for its disk, if that is a second or more.
    fn record_leader_disk_wait(&mut self, member: usize) {
        let until = self.now;
        let machine = &mut self.machines[member];
        // No request waits for the empty batch of an idle WAL, which etcd does not write at all.
        let has_entries = machine.last_index > machine.on_disk.1;
        machine.unwritten_since = has_entries.then(|| machine.unwritten_since.unwrap_or(until));
        let waited = machine.write.as_ref().zip(machine.unwritten_since);
        let from = waited.map_or(until, |(write, since)| write.began.max(since));
        if until - from < SECOND {
            return;
        }
        match self.truth.late_leads.last_mut().filter(|late| late.from == from) {
            Some(late) => late.until = until,
            None => self.truth.late_leads.push(LateLead { from, until }),
        }
    }

    /// Records a summary of the replicated state at the view's applied index, so that C6 can compare the members.
    pub(super) fn record_applied_state(&mut self, view: &View) {
        self.truth.states.push(AppliedState {
            applied: view.applied.0,
            term: view.term.0,
            revision: view.kv.revision(),
            compact_revision: view.kv.compact_revision(),
            live_keys: view.kv.live_keys(),
            leases: view.leases.iter().map(|l| (l.id, l.ttl, l.remaining_ttl)).collect(),
            members: view.members.iter().map(name_and_role).collect(),
            auth: (view.auth.is_enabled(), view.auth.revision()),
            alarms: view.alarms.list(kind::NONE).iter().map(|a| (a.member_id, a.alarm)).collect(),
        });
    }

    /// Checks a member's applied state and records it for comparison between members (C6), once per applied index. If
    /// no member has applied that far before, also records the members, users, revisions and leases, and has clients
    /// query the leases that appeared or ended.
    fn record_view(&mut self, member: usize, view: &View) {
        let (machine, applied) = (&mut self.machines[member], view.applied.0);
        // Only log entries change what is recorded here.
        let seen = (machine.life, applied);
        if std::mem::replace(&mut machine.seen_applied, seen) == seen {
            return;
        }
        self.record_applied_state(view);
        self.record_forced_notes(member, view);
        self.check_tokens(member, view);
        if view.alarms.has(kind::CORRUPT) && !matches!(self.plan.corrupts, Some(CorruptionTarget::Values(_)))
        {
            self.violation("C6", format!("the members say that their data differs at entry {applied}"));
        }
        if self.plan.has_peers() && applied <= self.frontier {
            return;
        }
        self.frontier = applied;
        self.record_members(view);
        self.record_permissions(&view.auth, view.kv.revision());
        let seen = SeenRevisions {
            at: self.now,
            revision: view.kv.revision(),
            compact_revision: view.kv.compact_revision(),
        };
        let last = self.truth.seen.last().map(|last| (last.revision, last.compact_revision));
        let has_compacted = last.is_none_or(|(_, compacted)| compacted < seen.compact_revision);
        if has_compacted
            && seen.compact_revision > 0
            && self.plan.flags.iter().any(|flags| flags.retention.is_some())
        {
            // To the checkers, an automatic compaction is a call whose client did not wait for the response.
            let request = RecordedRequest::Compact(CompactionRequest {
                revision: seen.compact_revision,
                physical: false,
            });
            let (client, life, outcome) = (usize::MAX, usize::MAX, CallOutcome::Unknown);
            self.history.calls.push(RecordedCall {
                client,
                life,
                invoked: self.now - 1,
                returned: self.now,
                request,
                outcome,
            });
        }
        if last != Some((seen.revision, seen.compact_revision)) {
            self.truth.seen.push(seen);
        }
        let (now, mut changed) = (self.now, Vec::new());
        for life in self.truth.leases.iter_mut().filter(|life| life.gone.is_none()) {
            // Between two views a lease may end, and another one get its id.
            if view.leases.get(life.id).is_none_or(|lease| lease.ttl != life.ttl) {
                life.gone = Some(now);
                changed.push(life.id);
            }
        }
        for lease in view.leases.iter() {
            let noted = self.truth.lease_times.iter().rev().find(|(_, id, _)| *id == lease.id);
            if noted.map_or(0, |(_, _, left)| *left) != lease.remaining_ttl {
                self.counts.lease_times += 1;
                self.truth.lease_times.push((now, lease.id, lease.remaining_ttl));
            }
            if !self.truth.leases.iter().any(|life| life.id == lease.id && life.gone.is_none()) {
                self.truth.leases.push(LeaseLife { id: lease.id, ttl: lease.ttl, from: now, gone: None });
                changed.push(lease.id);
            }
        }
        changed.into_iter().for_each(|lease| self.query_ttl(lease));
    }
}
