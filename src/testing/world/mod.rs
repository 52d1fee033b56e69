//! A cluster and its clients in a simulated world that is generated from a seed.
//!
//! Owns: true time, the event queue, the network links, the members' machines, the clients, and scheduled faults.
//! Takes: a seed, and a bug to inject. Gives: a [`SeedReport`].
//! Always true: everything runs on one thread, on which the cores of all members take turns. The seed decides
//! everything that happens. Time passes only between turns and while a member starts. A member that was
//! killed does nothing more, whatever its code still tries.
//! Not here: checking correctness (`checkers`), and the meaning of requests (`model`).

mod admin_calls;
mod client;
mod commits;
mod conditions;
mod contests;
mod cores;
mod corruption;
mod dials;
mod errands;
mod flags;
mod forced;
mod forgetful;
mod io;
mod limits;
mod lives;
mod logs;
mod machine;
mod member;
mod memory;
mod minority;
mod mistakes;
mod network;
mod operations;
mod operator;
mod outages;
mod plan;
mod received;
pub mod responses;
mod returns;
mod rollback;
mod shadow;
mod stalled_reader;
mod start;
mod streams;
mod ttl_queries;
mod watch_style;
mod wire;
mod workload;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use client::SimClient;
use contests::{CONTENDERS, SimContender};
use dials::DialAttempts;
pub use forgetful::LossMode;
pub use lives::run;
use machine::{SimMachine, SimProcess};
pub use minority::LastingFault;
use network::{LinkFault, SimNetwork};
use operations::TestedFeature;
use operator::MemberConfig;
pub use outages::{FlowLimits, Outage};
pub use plan::{REMOVABLE_FAULTS, RunPlan};

use super::history::{GroundTruth, History, RestrictedClient, SimTime, TraceEvent, TraceHash, Violation};
use super::injected_bug::InjectedBug;
use etchd_consensus::cluster::Member;
use etchd_consensus::peers::DialFailed;
use etchd_platform::io::{AlignedBuffer, Completion};
use etchd_state::credentials::CredentialResult;
use etchd_stdx::fetch::Fetch;
use etchd_stdx::limits::request::PROPOSALS_OUTSTANDING_MAX;
use etchd_stdx::prng::Prng;
use etchd_stdx::simulated_disk::DiskFaults;
use etchd_store::files::{FileJob, JobToken};

/// The core that sequences requests and accepts connections.
const FIRST: usize = 0;
/// Nanoseconds in a millisecond.
pub(super) const MILLI: SimTime = 1_000_000;
/// Nanoseconds in a second.
pub(super) const SECOND: SimTime = 1_000 * MILLI;

/// From this seed on, members join and leave the cluster.
pub const CHANGING_FROM: u64 = 1 << 32;
/// From this seed on, members have small memory limits instead.
pub const LIMITED_FROM: u64 = 1 << 33;
/// From this seed on, the operator makes mistakes instead.
pub const MISTAKES_FROM: u64 = 1 << 34;
/// From this seed on, data becomes corrupt instead.
pub const CORRUPT_FROM: u64 = 1 << 36;

/// A time later than the end of every run.
const FOREVER: SimTime = SimTime::MAX / 4;

/// The time that a cluster has after the last fault to recover: to connect, to elect a leader, and to let
/// slow members catch up.
const RECOVERY: SimTime = 8 * SECOND;
/// By then the cluster has a leader again, whose disk may hang for the rest of the recovery time.
const LEADER_BACK: SimTime = 4 * SECOND;

/// While a leader's disk hangs, the other members have to serve again after this time, which is when it transfers
/// leadership.
const LEADERLESS_MAX: SimTime = 2 * SECOND;

/// The largest error of a clock in nanoseconds per second: 500 ppm.
const GAIN_MAX: SimTime = SECOND / 2_000;

/// The options of a run besides its seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct RunOptions {
    /// The bug to inject.
    pub injected_bug: Option<InjectedBug>,
    /// Real entropy, for the one injected bug that must be nondeterministic.
    pub entropy: u64,
    /// Keeps every event of the trace, to find the first one that differs.
    pub keep_trace_events: bool,
    /// The kinds of fault to remove from the plan. Bit `n` stands for `REMOVABLE_FAULTS[n]`.
    pub without: u64,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct SeedReport {
    /// The violated guarantees.
    pub violations: Vec<Violation>,
    /// Everything that went into or out of the members, in order, with its times.
    pub trace: TraceHash,
    /// What happened, in one line.
    pub summary: String,
    /// How often each kind of event happened.
    pub counts: Vec<(&'static str, u64)>,
}

/// How a process dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProcessDeath {
    /// `kill -9`: data that is already in the page cache survives.
    Kill,
    /// Loss of power: unsynced data may survive or not.
    PowerCut,
    /// A request to stop, as by SIGTERM.
    Stop,
}

/// An event that will happen at some time.
#[derive(Debug)]
enum WorldEvent {
    /// Bytes arrive at one end of a link.
    Arrival { link: usize, end: usize },
    /// All of one end's pending send is in the socket's buffer.
    Sent { link: usize, end: usize },
    /// The connection request of a link arrives at the member.
    Connect { link: usize },
    /// A member learns the result of its attempt to connect.
    DialEnds { link: usize, result: Result<(), DialFailed> },
    /// One end of a link notices that it is broken.
    Broken { link: usize, end: usize },
    /// A link is reset.
    Reset { link: usize },
    /// A client stops waiting for a connection to be established.
    LinkTimeout { client: usize, link: usize },
    /// A client acts.
    Client { client: usize },
    /// A client's call times out.
    Timeout { client: usize, link: usize, stream: u32 },
    /// The disk receives the bytes of the WAL write in flight.
    LogTake { process: SimProcess },
    /// The WAL write in flight completes.
    LogDone { process: SimProcess },
    /// A file job is carried out.
    FileJob { process: SimProcess, token: JobToken, job: FileJob },
    /// The bytes that a file job has written are synced.
    FileSync { process: SimProcess, token: JobToken, unsynced: Vec<String> },
    /// The result of hashing or comparing a password arrives at a core.
    CredentialDone { process: SimProcess, core: usize, token: u64, result: CredentialResult },
    /// Records were read from their files for a core.
    Fetch { process: SimProcess, core: usize, fetch: Fetch },
    /// A core notices that another one has woken it.
    Wake { process: SimProcess, core: usize },
    /// The next fault happens.
    Fault,
    /// This many machines fall silent.
    Silence { machines: usize },
    /// One of the members that are not silent is cut off for some seconds.
    Interruption,
    /// The process of a member dies.
    Death { member: usize, death: ProcessDeath },
    /// The leader's disk hangs while all other members work.
    LeaderSticks,
    /// The operator changes the membership.
    Operator,
    /// The operator who makes mistakes polls the cluster.
    Mistake,
    /// Operators make some calls.
    Errands,
    /// The next cycle of a run-wide condition begins.
    Recurs(conditions::CycleStart),
    /// The operator creates users, until all users of the plan exist, and may revoke and regrant their permissions
    /// later.
    Users,
    /// A member's memory limit changes.
    LimitChanges,
    /// A full disk has free space again.
    SpaceAvailable { member: usize },
    /// A disk starts to lie, or is about to lose data.
    DiskFails { member: usize },
    /// Data becomes corrupt, or its repair is polled.
    Corruption,
    /// Faults end.
    Calm,
    /// Clients stop starting new work.
    Rest,
    /// Clients send their last progress requests.
    LastWords,
    /// The run ends.
    End,
}

/// A WAL write in flight.
struct LogWrite {
    token: u64,
    segment: u64,
    offset: u64,
    buffer: AlignedBuffer,
    /// The newest term in the write, and the index of its last entry.
    term: Option<u64>,
    last: Option<u64>,
    skip_sync: bool,
    failed: bool,
    began: SimTime,
}

/// Everything outside of the members.
struct World {
    now: SimTime,
    next_event: u64,
    events: BTreeMap<(SimTime, u64), WorldEvent>,
    prng: Prng,
    /// A second PRNG for newer features, so that the first one still gives the same numbers for a seed.
    later: Prng,
    plan: RunPlan,
    injected_bug: Option<InjectedBug>,
    trace: TraceHash,
    machines: Vec<SimMachine>,
    /// The number of the next life of any member.
    next_life: usize,
    network: SimNetwork,
    /// The attempts to connect, by the life of their member.
    dials: BTreeMap<usize, DialAttempts>,
    clients: Vec<SimClient>,
    contenders: [SimContender; CONTENDERS],
    history: History,
    truth: GroundTruth,
    violations: Vec<Violation>,
    phase: RunPhase,
    over: bool,
    /// The greatest index that any ready member has applied.
    frontier: u64,
    /// The members according to the newest entry.
    members: Arc<Vec<Member>>,
    /// The index of that entry. It can exceed `frontier` if only members that are not ready have applied it.
    members_index: u64,
    /// The member that last became the leader.
    leader: usize,
    counts: EventCounts,
    streams: streams::EndedStreams,
    /// Whether authentication was on in the newest view, and its revision of users and roles.
    auth_seen: (bool, u64),
    observations: operations::OperationObservations,
    filling: limits::FillState,
    mistakes: mistakes::OperatorMistakes,
    corruption: corruption::CorruptionState,
    commits: commits::CommitRecord,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum RunPhase {
    Faults,
    Calm,
    Rest,
}

/// How often each kind of event happened.
#[derive(Clone, Copy, Debug, Default)]
struct EventCounts {
    kills: u64,
    power_cuts: u64,
    stops: u64,
    write_errors: u64,
    rejections: u64,
    cuts_of_links: u64,
    resets: u64,
    partitions: u64,
    blackouts: u64,
    disks_stuck: u64,
    leaders: u64,
    changes: u64,
    departures: u64,
    restored: u64,
    restored_from_memory: u64,
    restored_in_place: u64,
    rollbacks_with_tail: u64,
    half_open: u64,
    stuck: u64,
    dials_refused: u64,
    timeout: u64,
    retries: u64,
    not_taken: u64,
    resumed: u64,
    compacted_watches: u64,
    no_space: u64,
    jumps: u64,
    lasting_faults: u64,
    silent_machines: u64,
    narrow_links: u64,
    forgotten: u64,
    forgotten_found: u64,
    read_errors: u64,
    repeated: u64,
    confirmed_reads: u64,
    offered_commits: u64,
    raised_floors: u64,
    lease_times: u64,
    equal_shadows: u64,
    ages: u64,
    stuck_turns: u64,
    reluctant_terms: u64,
    disarmed: u64,
    mapped: u64,
    fetches: u64,
    floods: u64,
    greedy_calls: u64,
    defragments: u64,
    denied: u64,
    locks_held: u64,
    lock_calls_repeated: u64,
    far_clusters: u64,
    narrow_uplinks: u64,
    disk_stalls: u64,
    slow_applies: u64,
    dials_barred: u64,
    errands: u64,
    denied_watches: u64,
    denied_beside_others: u64,
    events_after_regrant: u64,
    events_after_compaction: u64,
    reopened: u64,
    cancels_ignored: u64,
    /// The most responses that one member has aborted.
    aborted: u64,
    limits_changed: u64,
    turns_short: u64,
    deletes_rejected: u64,
    turns: u64,
}

impl EventCounts {
    /// Each counter's name and value, leaving out those that can't occur in this kind of run.
    fn list(&self, plan: &RunPlan) -> Vec<(&'static str, u64)> {
        if plan.limits.is_some() {
            return vec![
                ("kills", self.kills),
                ("power cuts", self.power_cuts),
                ("leaders", self.leaders),
                ("segments mapped", self.mapped),
                ("states of other members taken", self.restored),
                ("limits changed", self.limits_changed),
                ("turns short of memory", self.turns_short),
                ("deletes refused", self.deletes_rejected),
                ("responses aborted", self.aborted),
                ("turns", self.turns),
            ];
        }
        let changes = plan.spares > 0;
        let of_members = [
            ("changes of members", self.changes, changes),
            ("removed members left alone", self.departures, changes && !plan.only_learners_join),
            ("forgotten data found out", self.forgotten_found, !changes),
        ];
        let of_minorities = [
            ("members ill to the end", self.lasting_faults),
            ("machines silent for minutes", self.silent_machines),
            ("members behind narrow links", self.narrow_links),
            ("disks that forgot", self.forgotten),
            ("greedy calls", self.greedy_calls),
            ("alarms that ended by themselves", self.disarmed),
            ("turns long after a full disk stopped replication", self.stuck_turns),
        ];
        let of_members =
            of_members.into_iter().filter_map(|(what, times, can_occur)| can_occur.then_some((what, times)));
        let some = of_members.chain(of_minorities.into_iter().filter(|_| !changes));
        let always = [
            ("kills", self.kills),
            ("power cuts", self.power_cuts),
            ("stops", self.stops),
            ("write errors", self.write_errors),
            ("times without space", self.no_space),
            ("refused logs", self.rejections),
            ("clock jumps", self.jumps),
            ("floods", self.floods),
            ("defragmentations", self.defragments),
            ("links closed", self.cuts_of_links),
            ("links reset", self.resets),
            ("partitions", self.partitions),
            ("power cuts everywhere", self.blackouts),
            ("disks stuck", self.disks_stuck),
            ("leaders", self.leaders),
            ("read errors", self.read_errors),
            ("messages repeated", self.repeated),
            ("reads confirmed by their requester", self.confirmed_reads),
            ("commits by an offer", self.offered_commits),
            ("reads above the commit index", self.raised_floors),
            ("lease times noted", self.lease_times),
            ("segments mapped", self.mapped),
            ("fetches", self.fetches),
            ("equal comparisons of shadows", self.equal_shadows),
            ("ages of learners checked", self.ages),
            ("terms led reluctantly", self.reluctant_terms),
            ("states of other members taken", self.restored),
            ("snapshots converted in memory", self.restored_from_memory),
            ("old states deleted for a snapshot", self.restored_in_place),
            ("rollbacks with unapplied entries", self.rollbacks_with_tail),
            ("links half-open", self.half_open),
            ("links stuck", self.stuck),
            ("dials refused", self.dials_refused),
            ("links given up", self.timeout),
            ("reads retried", self.retries),
            ("calls not taken", self.not_taken),
            ("watches resumed", self.resumed),
            ("watches compacted", self.compacted_watches),
            ("calls denied", self.denied),
            ("locks held", self.locks_held),
            ("lock calls repeated", self.lock_calls_repeated),
            ("far clusters", self.far_clusters),
            ("narrow uplinks", self.narrow_uplinks),
            ("stalls of disks", self.disk_stalls),
            ("slow applies", self.slow_applies),
            ("dials barred", self.dials_barred),
            ("calls of operators", self.errands),
            ("watches denied", self.denied_watches),
            ("watches denied beside others", self.denied_beside_others),
            ("events delivered after a regrant", self.events_after_regrant),
            ("events delivered after their compaction", self.events_after_compaction),
            ("watches reopened after a response", self.reopened),
            ("cancellations ignored", self.cancels_ignored),
            ("turns", self.turns),
        ];
        always.into_iter().chain(some).collect()
    }
}

/// The plan of a seed: all parameters that are picked at random before the run begins.
pub fn plan(seed: u64, options: RunOptions) -> RunPlan {
    draw_plan(seed, options).1
}

/// Picks the random plan of a seed, whose range selects the kind of run. Also returns the PRNG with which the run
/// continues.
fn draw_plan(seed: u64, options: RunOptions) -> (Prng, RunPlan) {
    let mut prng = Prng::new(seed ^ 0x005E_ED0F_E7C4_D000);
    if options.injected_bug.map_or(seed >= CORRUPT_FROM, InjectedBug::needs_corruption) {
        let mut plan =
            RunPlan::draw(&mut prng, options.injected_bug, seed >= CORRUPT_FROM && seed.is_multiple_of(5));
        plan.draw_corruption(&mut Prng::new(seed ^ 0x0000_C022_0B70), options.injected_bug);
        if options.injected_bug.is_none() {
            plan.draw_memory(&mut Prng::new(seed ^ 0x0000_C01D_0000), None);
            plan.draw_flags(&mut Prng::new(seed ^ 0x0000_F1A6_5000), None);
        }
        plan.leave_out(options.without);
        return (prng, plan);
    }
    if options
        .injected_bug
        .map_or(seed >= MISTAKES_FROM, |bug| matches!(bug.checker(), "C29" | "C30" | "C37"))
    {
        let mut plan = RunPlan::draw(&mut prng, options.injected_bug, true);
        plan.draw_mistakes(&mut Prng::new(seed ^ 0x0000_3157_A4E5), options.injected_bug);
        plan.leave_out(options.without);
        return (prng, plan);
    }
    if options.injected_bug.map_or(seed >= LIMITED_FROM, |bug| matches!(bug.checker(), "C28" | "C32")) {
        let mut plan = RunPlan::draw(&mut prng, options.injected_bug, false);
        plan.draw_limits(&mut Prng::new(seed ^ 0x0000_11A1_7500), options.injected_bug);
        plan.draw_stalled_reader(&mut Prng::new(seed ^ 0x0000_57A1_1ED0), options.injected_bug);
        plan.leave_out(options.without);
        return (prng, plan);
    }
    let changes = seed >= CHANGING_FROM
        || matches!(options.injected_bug, Some(InjectedBug::M21 | InjectedBug::M50 | InjectedBug::M70));
    let mut plan = RunPlan::draw(&mut prng, options.injected_bug, changes);
    if options.injected_bug.is_none() {
        plan.draw_cluster_shape(&mut Prng::new(seed ^ 0x0000_517E_5000), changes);
        plan.draw_lasting_faults(&mut Prng::new(seed ^ 0x0000_0111_5000), changes);
        plan.draw_further_faults(&mut Prng::new(seed ^ 0x0000_4E57_5000), changes);
    }
    plan.draw_users(&mut Prng::new(seed ^ 0x0000_05E2_5000), options.injected_bug);
    plan.draw_greedy_clients(&mut Prng::new(seed ^ 0x0000_62EE_D000), options.injected_bug);
    plan.draw_contests(&mut Prng::new(seed ^ 0x0000_10CC_5000), options.injected_bug);
    plan.draw_outage(&mut Prng::new(seed ^ 0x0000_007A_6E00), options.injected_bug);
    plan.draw_memory(&mut Prng::new(seed ^ 0x0000_C01D_0000), options.injected_bug);
    plan.draw_conditions(&mut Prng::new(seed ^ 0x0000_C02D_1700), options.injected_bug, changes);
    plan.draw_shadows(&mut Prng::new(seed ^ 0x0000_5AD0_0000), options.injected_bug);
    plan.draw_tested_feature(&mut Prng::new(seed ^ 0x0000_09E8_A700), options.injected_bug);
    plan.draw_flags(&mut Prng::new(seed ^ 0x0000_F1A6_5000), options.injected_bug);
    plan.draw_operator_calls(&mut Prng::new(seed ^ 0x0000_E22A_D500), options.injected_bug);
    // With a faulty member, C12 gives each call a time limit. A few defragmentations, each of which waits for a
    // checkpoint, would hold all of a small number of credits for longer than that.
    if plan.defragments
        && (plan.leader_sticks || !plan.lasting_faults.is_empty())
        && options.injected_bug.is_none()
    {
        plan.credits = 4_096;
    }
    if !plan.has_peers() {
        // A single member spends an election timeout of each life listening for a leader.
        plan.fault_time += plan.election + if plan.has_deaths() { plan.fault_time / 2 } else { 0 };
    }
    plan.leave_out(options.without);
    (prng, plan)
}

/// Draws a delay between `least` and `most`, mostly near `least`. If `least` is the greater one, the delay is
/// `least`.
fn delay(prng: &mut Prng, least: SimTime, most: SimTime) -> SimTime {
    let spread = most.saturating_sub(least) + 1;
    let (a, b, c) = (prng.below(spread), prng.below(spread), prng.below(spread));
    least + a.min(b).min(c)
}

impl World {
    /// Draws the plan of a seed, creates its machines and clients, and schedules the first events. No member runs
    /// yet.
    fn new(seed: u64, options: RunOptions) -> World {
        let (mut prng, plan) = draw_plan(seed, options);
        let mut world = World {
            now: SECOND,
            next_event: 0,
            events: BTreeMap::new(),
            clients: (0..plan.clients)
                .map(|id| SimClient::new(id, prng.next_u64(), options.injected_bug))
                .collect(),
            contenders: Default::default(),
            network: SimNetwork::default(),
            dials: BTreeMap::new(),
            prng,
            later: Prng::new(seed ^ 0x001A_7E12_5000),
            injected_bug: options.injected_bug,
            trace: TraceHash::new(options.keep_trace_events),
            machines: (0..plan.members + plan.spares)
                .map(|member| SimMachine::new(member, plan.cores))
                .collect(),
            next_life: plan.members + plan.spares,
            history: History::default(),
            truth: GroundTruth::default(),
            violations: Vec::new(),
            phase: RunPhase::Faults,
            over: false,
            frontier: 0,
            members: Arc::new(start::first_members(plan.members)),
            members_index: 0,
            leader: 0,
            counts: EventCounts::default(),
            observations: Default::default(),
            filling: Default::default(),
            mistakes: Default::default(),
            corruption: Default::default(),
            commits: Default::default(),
            streams: Default::default(),
            auth_seen: (false, 0),
            plan,
        };
        for member in 0..world.plan.members {
            let machine = &mut world.machines[member];
            if world.plan.clocks_drift {
                let most = world.plan.clock_error;
                machine.gains = world.prng.below(2 * most + 1).cast_signed() - most.cast_signed();
            }
            machine.member_config = Some(MemberConfig::first(member, world.plan.members));
            machine.down_until = 0;
        }
        if world.plan.spares > 0 && world.plan.episodes == 0 {
            world.after(SECOND, WorldEvent::Operator);
        }
        if world.plan.has_errands {
            world.after(SECOND, WorldEvent::Errands);
        }
        for client in 0..world.clients.len() {
            world.after(MILLI, WorldEvent::Client { client });
        }
        if let Some(client) = world.plan.guest() {
            if options.injected_bug.is_none() && world.later.chance(1, 2) {
                world.clients[client].watch_style = watch_style::WatchStyle::IgnoresCanceled;
            }
            let grants = world.plan.grants.clone();
            world.truth.guest = Some(RestrictedClient { client, grants, ..RestrictedClient::default() });
            world.after(SECOND, WorldEvent::Users);
        }
        world.truth.modest_wait_max = (world.plan.greed > 0).then(|| world.plan.modest_wait_max());
        world.truth.lacks_credits = world.plan.credits < PROPOSALS_OUTSTANDING_MAX;
        if world.plan.clock_error > GAIN_MAX {
            world.truth.clock_error = world.plan.clock_error;
        }
        if let Some((member, _)) = world.plan.forgetful {
            let delay = SECOND + world.later.below(world.plan.fault_time / 2);
            world.after(delay, WorldEvent::DiskFails { member });
        }
        if world.plan.episodes > 0 {
            world.begin_mistakes();
        } else {
            world.schedule_end(world.now + world.plan.fault_time);
        }
        world.schedule_fault();
        world.begin_outage();
        world.begin_conditions();
        world.begin_limits();
        world.begin_corruption();
        world
    }

    /// Schedules the end of the faults at the time `calm`, and then the end of the traffic, the last progress requests
    /// and the end of the run.
    fn schedule_end(&mut self, calm: SimTime) {
        let rest = calm + self.plan.calm_time;
        self.truth.calm = calm;
        self.truth.settled = calm + self.plan.recovery();
        self.truth.rest = rest;
        self.at(calm, WorldEvent::Calm);
        self.at(rest, WorldEvent::Rest);
        self.at(rest + self.plan.rest_time, WorldEvent::LastWords);
        self.at(rest + self.plan.rest_time + 2 * SECOND, WorldEvent::End);
    }

    /// Schedules an event for a time.
    fn at(&mut self, time: SimTime, event: WorldEvent) {
        self.next_event += 1;
        self.events.insert((time, self.next_event), event);
    }

    /// Schedules an event for `delay` from now.
    fn after(&mut self, delay: SimTime, event: WorldEvent) {
        self.at(self.now + delay, event);
    }

    /// Draws a delay between `least` and `most`, mostly near `least`.
    fn delay(&mut self, least: SimTime, most: SimTime) -> SimTime {
        delay(&mut self.prng, least, most)
    }

    /// Appends an event to the trace. `what` is an arbitrary number that is distinct for each kind of event.
    fn trace_event(&mut self, what: u64, bytes: &[u8]) {
        let (at, crc) = (self.now, crc32c::crc32c(bytes));
        self.trace.push(TraceEvent { at, what, bytes: bytes.len() as u64, crc });
    }

    /// Records a violated guarantee, which ends the run. `checker` is its ID, such as `C6`.
    fn violation(&mut self, checker: &'static str, text: String) {
        self.violations.push(Violation::new(checker, text));
    }

    /// Runs the events that are due, and returns whether there were any. Stops while a killed process still has to
    /// be ended.
    fn run_due_events(&mut self) -> bool {
        let mut stepped = false;
        while let Some(entry) = self.events.first_entry() {
            if entry.key().0 > self.now || self.machines.iter().any(SimMachine::is_dead) {
                break;
            }
            let event = entry.remove();
            stepped = true;
            self.carry_out(event);
        }
        stepped
    }

    /// Dispatches a due event to its handler.
    fn carry_out(&mut self, event: WorldEvent) {
        match event {
            WorldEvent::Arrival { link, end } => self.deliver_arrived_bytes(link, end),
            WorldEvent::Sent { link, end } => self.complete_send(link, end),
            WorldEvent::Connect { link } => self.connect(link),
            WorldEvent::DialEnds { link, result } => self.dial_ends(link, result),
            WorldEvent::Broken { link, end } => self.notice_break(link, end),
            WorldEvent::Reset { link } => self.reset_link(link),
            WorldEvent::LinkTimeout { client, link } => self.connect_timed_out(client, link),
            WorldEvent::Client { client } => self.step_client(client),
            WorldEvent::Timeout { client, link, stream } => self.call_timed_out(client, link, stream),
            WorldEvent::LogTake { process } => self.write_log_unsynced(process),
            WorldEvent::LogDone { process } => self.complete_log_write(process),
            WorldEvent::FileJob { process, token, job } => self.file_job(process, token, job),
            WorldEvent::FileSync { process, token, unsynced } => self.file_sync(process, token, unsynced),
            WorldEvent::CredentialDone { process, core, token, result } => {
                self.notify(process, core, Completion::CredentialDone { token, result });
            }
            WorldEvent::Fetch { process, core, fetch } => self.end_fetch(process, core, fetch),
            WorldEvent::Wake { process, core } => self.notify(process, core, Completion::Woken),
            WorldEvent::Fault => self.inject_random_fault(),
            WorldEvent::Silence { machines } => self.silence_machines(machines),
            WorldEvent::Interruption => self.interrupt_majority(),
            WorldEvent::Death { member, death } => self.begin_process_death(member, death),
            WorldEvent::LeaderSticks => self.hang_leader_disk(),
            WorldEvent::Operator => self.step_membership_operator(),
            WorldEvent::Mistake => self.poll_mistakes(),
            WorldEvent::Errands => self.send_operator_calls(),
            WorldEvent::Recurs(recurrence) => self.begin_cycle(recurrence),
            WorldEvent::Users => self.step_auth_operator(),
            WorldEvent::DiskFails { member } => self.step_lossy_disk(member),
            WorldEvent::Corruption => self.poll_corruption(),
            WorldEvent::LimitChanges => self.change_limit(),
            WorldEvent::SpaceAvailable { member } => {
                self.set_disk_capacity(member, None);
                self.excuse_late_leases_until(self.now);
            }
            WorldEvent::Calm => {
                self.phase = RunPhase::Calm;
                self.end_faults();
                self.heal_disks();
                if self.plan.has_peers() && !self.plan.is_steady {
                    self.excuse_late_leases_until(self.now + self.plan.recovery());
                }
                if self.plan.leader_sticks {
                    self.after(LEADER_BACK, WorldEvent::LeaderSticks);
                }
                self.resume_all_watch_streams();
                self.start_lasting_faults();
                self.equalize_limits();
            }
            WorldEvent::Rest => {
                self.phase = RunPhase::Rest;
                self.leave_faulty_members();
                self.check_store_emptied();
                self.disconnect_stalled_reader();
            }
            WorldEvent::LastWords => self.request_progress_at_end(),
            WorldEvent::End => {
                self.truth.ended = self.now;
                self.over = true;
                self.check_operator_calls();
                self.check_streams();
                self.stop_clients();
            }
        }
    }

    /// Ends the faults of the network and of the disks.
    fn end_faults(&mut self) {
        for machine in &mut self.machines {
            machine.disk.set_faults(DiskFaults::default());
            machine.fuse = None;
            machine.disk_stuck_until = 0;
        }
        self.heal_network();
    }

    /// True while new faults may begin.
    fn allows_new_faults(&self) -> bool {
        self.phase == RunPhase::Faults && self.mistakes.allows_faults()
    }

    /// Schedules the next random fault, if the plan has any.
    fn schedule_fault(&mut self) {
        if self.plan.fault_every > 0 {
            let every = self.plan.fault_every;
            let delay = every / 4 + self.prng.below(every * 3 / 2);
            self.after(delay, WorldEvent::Fault);
        }
    }

    /// During the fault phase, injects a random fault of the plan and schedules the next one.
    fn inject_random_fault(&mut self) {
        if self.phase != RunPhase::Faults {
            return;
        }
        self.schedule_fault();
        // Frequent faults would otherwise end most lives of a single member before it has served.
        let is_listening = !self.plan.has_peers() && self.machines[0].running && !self.machines[0].serving;
        if !self.allows_new_faults() || is_listening && self.later.chance(3, 4) {
            return;
        }
        let member = self.prng.below(self.machines.len() as u64) as usize;
        match self.plan.draw_fault(&mut self.prng) {
            plan::FaultKind::Kill => self.begin_process_death(member, ProcessDeath::Kill),
            plan::FaultKind::PowerCut if self.plan.has_peers() && self.prng.chance(1, 3) => {
                self.counts.blackouts += 1;
                (0..self.machines.len())
                    .for_each(|member| self.begin_process_death(member, ProcessDeath::PowerCut));
            }
            plan::FaultKind::PowerCut => self.begin_process_death(member, ProcessDeath::PowerCut),
            plan::FaultKind::Stop => self.begin_process_death(member, ProcessDeath::Stop),
            plan::FaultKind::WriteError => {
                let (writes, syncs) = self.machines[member].disk.counts();
                let ahead = 1 + self.prng.below(3);
                let mut faults = DiskFaults::default();
                match self.prng.below(3) {
                    0 => faults.fail_sync = Some(syncs + ahead),
                    1 => faults.short_write = Some(writes + ahead),
                    _ => faults.fail_write = Some(writes + ahead),
                }
                self.machines[member].disk.set_faults(faults);
                if self.injected_bug == Some(InjectedBug::M17) {
                    // The bug shows only if the machine loses power before the same blocks are written again.
                    let delay = self.delay(50 * MILLI, SECOND);
                    self.after(delay, WorldEvent::Death { member, death: ProcessDeath::PowerCut });
                }
            }
            plan::FaultKind::NoSpace => {
                let (member, delay) = if self.plan.operation == TestedFeature::FullDisk {
                    (operations::FULL_MACHINE, self.truth.calm - self.now)
                } else {
                    (member, self.delay(500 * MILLI, 4 * SECOND))
                };
                let used = self.machines[member].disk_bytes();
                self.counts.no_space += 1;
                self.set_disk_capacity(member, Some(used));
                self.after(delay, WorldEvent::SpaceAvailable { member });
            }
            plan::FaultKind::CloseLink => self.inject_link_fault(LinkFault::Close),
            plan::FaultKind::ResetLink => self.inject_link_fault(LinkFault::Reset),
            plan::FaultKind::LoseLink => self.inject_link_fault(LinkFault::Lose),
            plan::FaultKind::StickLink => self.inject_link_fault(LinkFault::Stick),
            plan::FaultKind::Jump => {
                // Clocks jump by up to an hour in either direction.
                self.counts.jumps += 1;
                let hour = 3_600 * SECOND;
                let by = self.prng.below(2 * hour).cast_signed() - hour.cast_signed();
                self.machines[member].wall_ahead += by;
            }
            plan::FaultKind::RefuseConnections => self.refuse_connections(),
            plan::FaultKind::Stall => {
                // A cluster continues without one member. A leader that was paused does not know this when it
                // wakes.
                let is_long = self.plan.members > 2 && self.prng.chance(1, 3);
                let most = if is_long {
                    self.truth.calm.saturating_sub(self.now).max(SECOND)
                } else {
                    1_500 * MILLI
                };
                let time = self.delay(10 * MILLI, most);
                if self.plan.has_peers() {
                    self.truth.unheard += time;
                    self.excuse_late_leases_until(self.now + time);
                } else {
                    self.truth.stalled += time;
                }
                self.machines[member].paused_until = self.now + time;
            }
            plan::FaultKind::StickDisk => {
                self.counts.disks_stuck += 1;
                let until = self.now + self.delay(10 * MILLI, 4 * SECOND);
                self.machines[member].disk_stuck_until = until;
                self.truth.unheard += until - self.now;
                self.excuse_late_leases_until(until);
            }
            plan::FaultKind::Part => self.partition_members(),
        }
    }

    /// Hangs the leader's disk. Does nothing with one or two voters, because no other member could take over.
    fn hang_leader_disk(&mut self) {
        if self.voter_count() > 2 {
            self.counts.disks_stuck += 1;
            let machine = &mut self.machines[self.leader];
            machine.disk_stuck_until = self.now + self.plan.leader_sticks_for;
            if self.plan.leader_sticks_for > LEADER_BACK {
                // All other members have to serve when a new leader is elected.
                machine.is_faulty = true;
                self.truth.faulty_lives.insert(machine.life);
                self.truth.settled = self.now + LEADERLESS_MAX;
            }
        }
    }

    /// Limits the size of a member's disk, or lifts the limit with `None`. This replaces the disk's other pending
    /// faults.
    fn set_disk_capacity(&mut self, member: usize, bytes: Option<u64>) {
        let faults = DiskFaults { capacity_bytes: bytes, ..DiskFaults::default() };
        self.machines[member].disk.set_faults(faults);
    }

    /// Records a disturbance that may delay lease expiry, so that the lease checker tolerates late expiries up to 2 s
    /// after `until`.
    fn excuse_late_leases_until(&mut self, until: SimTime) {
        self.truth.disturbed_until = self.truth.disturbed_until.max(until + 2 * SECOND);
    }

    /// Marks a running process as dying, unless it already is. For `Stop`, this requests a graceful shutdown. After a
    /// kill or a power cut, `SimMember::start_or_end` ends the process later.
    fn begin_process_death(&mut self, member: usize, death: ProcessDeath) {
        let machine = &mut self.machines[member];
        if machine.dying.is_some() || !machine.running {
            return;
        }
        machine.dying = Some(death);
        if death == ProcessDeath::Stop {
            self.streams.stopped_lives.insert(machine.life);
            machine.stop_requested.store(true, Ordering::Relaxed);
            machine.completions[FIRST].push(Completion::Woken);
        }
        self.trace_event(1, &[death as u8]);
    }
}
