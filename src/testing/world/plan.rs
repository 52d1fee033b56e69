//! The plan of a run, drawn from its seed: sizes, rates, and the faults that may happen.

use bytes::Bytes;

use super::conditions::RunConditions;
use super::corruption::CorruptionTarget;
use super::flags::MachineFlags;
use super::forgetful::LossMode;
use super::limits::RunLimits;
use super::lives::DOWN_TIME;
use super::minority::{self, LastingFault};
use super::outages::{FlowLimits, Outage};
use super::{GAIN_MAX, LEADER_BACK, MILLI, SECOND, workload};
use crate::history::SimTime;
use crate::injected_bug::InjectedBug;
use etchd_protocol::wire::h2::connection::SendLimits;
use etchd_state::api::requests::Permission;
use etchd_stdx::limits::raft::LOG_BYTES_KEPT;
use etchd_stdx::prng::Prng;

/// Everything that is drawn before a run begins.
#[derive(Clone, Debug)]
pub struct RunPlan {
    /// The number of members.
    pub members: usize,
    /// The number of spare machines. If there are any, members are added and removed.
    pub spares: usize,
    /// The number of episodes with operator mistakes. If there are any, they replace `fault_time`.
    pub episodes: u32,
    /// The value of `--max-learners`.
    pub learners_max: usize,
    /// The value of `--election-timeout`, in whole seconds.
    pub election: SimTime,
    /// The other flags of each machine. Machines beyond the list have the defaults.
    pub flags: Vec<MachineFlags>,
    /// The conditions that last for the whole run.
    pub conditions: RunConditions,
    /// True if the run has no faults besides these conditions.
    pub is_steady: bool,
    /// True if operators make calls as long as faults may happen.
    pub has_errands: bool,
    /// True if the leader's disk hangs for a while after the other faults.
    pub leader_sticks: bool,
    /// For how long the leader's disk hangs.
    pub leader_sticks_for: SimTime,
    /// Members that stay faulty after the other faults, and what is wrong with each. They are fewer than
    /// half.
    pub lasting_faults: Vec<(usize, LastingFault)>,
    /// The network fault that lasts for the whole fault phase, in a run without other faults.
    pub outage: Option<Outage>,
    /// The bandwidth of a connection between members, in bytes per second and direction.
    pub bandwidth: u64,
    /// The flow-control limits between members: the real ones, or small ones that a run can reach.
    pub flow: FlowLimits,
    /// True if a partition may leave one member that reaches both sides.
    pub has_bridges: bool,
    /// True if new members stay learners, and no member is removed.
    pub only_learners_join: bool,
    /// True if those learners are shadows.
    pub has_shadows: bool,
    /// True if a shadow is over its quota from the first key on.
    pub is_shadow_over_quota: bool,
    /// Which shutdown scenario or operator flag the run tests.
    pub operation: super::operations::TestedFeature,
    /// The number of clients.
    pub clients: usize,
    /// The number of cores of each member.
    pub cores: usize,
    /// The longest time until a core notices that it was woken.
    pub wake_delay: SimTime,
    /// One turn in this many is followed by a pause of its core; 0 for no pauses.
    pub pause_every: u64,
    /// The number of keys that clients use.
    pub keys: u64,
    /// The length of the longest value in bytes.
    pub value_bytes: u64,
    /// The mean time between two calls of a client.
    pub call_every: SimTime,
    /// The number of calls that a client may have in flight.
    pub calls_at_once: usize,
    /// How long a client waits for the response to a call.
    pub call_timeout: SimTime,
    /// How long a client waits for a connection, and how long a connection may be silent, before the client
    /// abandons it.
    pub timeout: SimTime,
    /// After this time of silence the member checks whether a client is still there; 0 for never.
    pub keepalive_idle: SimTime,
    /// The number of streams that a member accepts on a connection. Clients may ignore it, as real ones do.
    pub streams_max: u32,
    /// The size of the stream window that clients announce, in bytes.
    pub window: u32,
    /// True if clients sometimes stop reading their watches.
    pub stalls: bool,
    /// True if the last client never reads its responses.
    pub has_stalled_reader: bool,
    /// The size of the events that a watch stream may queue, in bytes.
    pub queue_bytes_max: usize,
    /// The size of a WAL segment in bytes.
    pub segment_bytes: u64,
    /// The longest delay of the network.
    pub network_delay: SimTime,
    /// The longest duration of a WAL write.
    pub disk_delay: SimTime,
    /// The number of bytes of a send that a socket buffers.
    pub socket_bytes: usize,
    /// The mean time between two faults; 0 for no faults.
    pub fault_every: SimTime,
    /// The weights of the faults, in the order of `FaultKind`.
    pub faults: [u64; FAULTS],
    /// True if monotonic clocks drift, by up to `clock_error`.
    pub clocks_drift: bool,
    /// The largest error of a clock, in nanoseconds per second.
    pub clock_error: SimTime,
    /// How often the log records the remaining TTL of leases. If it does, the TTLs are longer.
    pub notes_lease_times: Option<SimTime>,
    /// After one turn in this many, a message of another member is repeated; 0 for never.
    pub repeat_every: u64,
    /// True if a start may find an unreadable file.
    pub read_errors: bool,
    /// The member whose disk loses synced data, and how that happens.
    pub forgetful: Option<(usize, LossMode)>,
    /// True if data is corrupted while the power is off, by flipped bits and by misdirected writes.
    pub rot: bool,
    /// True if the power or the disk may fail during recovery.
    pub cut_recovery: bool,
    /// One call in this many is a compaction; 0 for no compactions.
    pub compact_every: u64,
    /// The interval of periodic progress notifications.
    pub progress_interval: SimTime,
    /// The number of requests that the member's front may have in flight.
    pub credits: usize,
    /// The limits on unsent data: the real ones, or small ones that a run can reach.
    pub send: SendLimits,
    /// The size of the segments of records in memory, in bytes.
    pub record_segment_bytes: usize,
    /// The number of bytes of log after which a checkpoint is written.
    pub checkpoint_log_bytes: u64,
    /// The number of bytes of log that members keep in memory for others. A member that lacks more gets a
    /// snapshot.
    pub log_bytes_kept: usize,
    /// The longest time for which a member is down. With a short log it is often long.
    pub down_time: SimTime,
    /// The memory budget in bytes, beyond which segments move to their files. With `None`, nothing is measured.
    pub memory_budget: Option<u64>,
    /// The memory limits, if they are so small that clients fill them.
    pub limits: Option<RunLimits>,
    /// The longest duration of a fetch from a mapped file.
    pub fetch_delay: SimTime,
    /// True if members compare their data, before they serve and every second.
    pub compares_data: bool,
    /// True if clients sometimes request a defragmentation.
    pub defragments: bool,
    /// Sometimes a client sends this many large requests at once and does not read the responses; 0 for never.
    pub flood: usize,
    /// If this is not 0, all clients but the first write as fast as they can from one address, each with this many
    /// calls in flight. The first makes one call at a time from another address, and nothing else happens.
    pub greed: usize,
    /// True if a third of what clients do is to compete for a lock and in an election.
    pub has_contests: bool,
    /// The permissions of the last client's user, while all other clients may do everything. If this is
    /// empty, there are no users.
    pub grants: Vec<Permission>,
    /// True if that client watches, and loses all its permissions after a while.
    pub revokes: bool,
    /// True if the permissions are also regranted, and revoked again.
    pub regrants: bool,
    /// How long faults happen.
    pub fault_time: SimTime,
    /// How long clients continue to work after the last fault.
    pub calm_time: SimTime,
    /// How long clients are idle at the end, so that leases expire.
    pub rest_time: SimTime,
    /// What becomes corrupt, in a run in which members repair themselves.
    pub corrupts: Option<CorruptionTarget>,
}

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultKind {
    Kill,
    PowerCut,
    Stop,
    WriteError,
    NoSpace,
    Stall,
    CloseLink,
    ResetLink,
    LoseLink,
    StickLink,
    RefuseConnections,
    Jump,
    StickDisk,
    Part,
}

impl FaultKind {
    const ALL: [FaultKind; FAULTS] = [
        FaultKind::Kill,
        FaultKind::PowerCut,
        FaultKind::Stop,
        FaultKind::WriteError,
        FaultKind::NoSpace,
        FaultKind::Stall,
        FaultKind::CloseLink,
        FaultKind::ResetLink,
        FaultKind::LoseLink,
        FaultKind::StickLink,
        FaultKind::RefuseConnections,
        FaultKind::Jump,
        FaultKind::StickDisk,
        FaultKind::Part,
    ];
}

const FAULTS: usize = 14;

/// A fault or feature that can be removed from a plan: its name, and the function that removes it.
pub(crate) type RemovableFault = (&'static str, fn(&mut RunPlan));

/// Everything that can be removed from a plan, to find the shortest run that still shows a violation.
pub const REMOVABLE_FAULTS: &[RemovableFault] = &[
    ("kills", |plan| plan.faults[FaultKind::Kill as usize] = 0),
    ("power-cuts", |plan| plan.faults[FaultKind::PowerCut as usize] = 0),
    ("stops", |plan| plan.faults[FaultKind::Stop as usize] = 0),
    ("write-errors", |plan| plan.faults[FaultKind::WriteError as usize] = 0),
    ("full-disks", |plan| plan.faults[FaultKind::NoSpace as usize] = 0),
    ("pauses", |plan| plan.faults[FaultKind::Stall as usize] = 0),
    ("closed-links", |plan| plan.faults[FaultKind::CloseLink as usize] = 0),
    ("reset-links", |plan| plan.faults[FaultKind::ResetLink as usize] = 0),
    ("lost-links", |plan| plan.faults[FaultKind::LoseLink as usize] = 0),
    ("stuck-links", |plan| plan.faults[FaultKind::StickLink as usize] = 0),
    ("refused-dials", |plan| plan.faults[FaultKind::RefuseConnections as usize] = 0),
    ("clock-jumps", |plan| plan.faults[FaultKind::Jump as usize] = 0),
    ("stuck-disks", |plan| plan.faults[FaultKind::StickDisk as usize] = 0),
    ("partitions", |plan| plan.faults[FaultKind::Part as usize] = 0),
    ("rot", |plan| plan.rot = false),
    ("cut-starts", |plan| plan.cut_recovery = false),
    ("clock-drift", |plan| plan.clocks_drift = false),
    ("read-errors", |plan| plan.read_errors = false),
    ("repeated-messages", |plan| plan.repeat_every = 0),
    ("lease-times", |plan| plan.notes_lease_times = None),
    ("forgetful-disk", |plan| plan.forgetful = None),
    ("stuck-leader", |plan| plan.leader_sticks = false),
    ("illness", |plan| plan.lasting_faults.clear()),
    ("outage", |plan| plan.outage = None),
    ("small-windows", |plan| plan.flow = FlowLimits::REAL),
    ("bridges", |plan| plan.has_bridges = false),
    ("stalled-watches", |plan| (plan.stalls, plan.has_stalled_reader) = (false, false)),
    ("compactions", |plan| plan.compact_every = 0),
    ("defragmentations", |plan| plan.defragments = false),
    ("checkpoints", |plan| plan.checkpoint_log_bytes = 1 << 40),
    ("short-log", |plan| plan.log_bytes_kept = LOG_BYTES_KEPT),
    ("comparisons", |plan| plan.compares_data = false),
    ("mapped-files", |plan| plan.memory_budget = None),
    ("shadows", |plan| plan.has_shadows = false),
    ("operations", |plan| plan.operation = Default::default()),
    ("conditions", |plan| plan.conditions = RunConditions::default()),
    ("flags", |plan| plan.flags.clear()),
    ("errands", |plan| plan.has_errands = false),
    ("revocations", |plan| plan.revokes = false),
    ("floods", |plan| plan.flood = 0),
    ("greed", |plan| plan.greed = 0),
    ("locks", |plan| plan.has_contests = false),
    ("users", |plan| plan.grants.clear()),
    ("more-cores", |plan| plan.cores = 1),
    ("more-members", |plan| {
        if plan.outage.is_none() {
            plan.members = plan.members.min(3);
        }
    }),
    ("more-clients", |plan| plan.clients = plan.clients.min(2)),
];

/// Limits on unsent data, small enough that a run reaches them.
const SMALL_SEND: SendLimits = SendLimits {
    stream: 8 << 10,
    stream_min: 1 << 10,
    connection: 32 << 10,
    stalled: 128 << 10,
    responses: 64 << 10,
};

impl RunPlan {
    /// Picks a random base plan, which the other `draw_*` methods then refine. With `changes`, members join and leave
    /// the cluster.
    pub(super) fn draw(prng: &mut Prng, injected_bug: Option<InjectedBug>, changes: bool) -> RunPlan {
        let big = prng.chance(1, 6);
        let small = prng.chance(1, 2);
        let keys_max = if prng.chance(1, 2) { 6 } else { 40 };
        let members = match injected_bug {
            _ if changes => 3,
            None => [1, 1, 3, 3, 3, 5][prng.below(6) as usize],
            Some(injected_bug) => 1 + 2 * usize::from(injected_bug.needs_several_members()),
        };
        let mut plan = RunPlan {
            members,
            spares: 0,
            episodes: 0,
            learners_max: 1,
            election: SECOND,
            flags: Vec::new(),
            conditions: RunConditions::default(),
            is_steady: false,
            has_errands: false,
            leader_sticks: false,
            leader_sticks_for: LEADER_BACK,
            lasting_faults: Vec::new(),
            outage: None,
            bandwidth: u64::MAX,
            flow: FlowLimits::REAL,
            has_bridges: true,
            only_learners_join: false,
            has_shadows: false,
            is_shadow_over_quota: false,
            operation: Default::default(),
            clients: 1 + prng.below(5) as usize,
            cores: [1, 1, 2, 3, 5][prng.below(5) as usize],
            wake_delay: (1 << prng.below(12)) * MILLI / 1_000,
            pause_every: [0, 20, 200][prng.below(3) as usize],
            keys: 1 + prng.below(keys_max),
            value_bytes: if big { 64 << 10 } else { 24 + prng.below(600) },
            call_every: (5 + prng.below(40)) * MILLI * if big { 8 } else { 1 },
            calls_at_once: 1 + prng.below(8) as usize,
            call_timeout: (300 + prng.below(4_000)) * MILLI,
            timeout: (500 + prng.below(5_000)) * MILLI,
            keepalive_idle: [0, 2 * SECOND][prng.below(2) as usize],
            streams_max: if prng.chance(1, 4) { 3 + prng.below(4) as u32 } else { u32::MAX },
            window: [65_535, 1 << 20, 2_000 + prng.below(20_000) as u32][prng.below(3) as usize],
            stalls: prng.chance(1, 2),
            has_stalled_reader: false,
            queue_bytes_max: [1 << 20, 4 << 10, 200][prng.below(3) as usize],
            segment_bytes: (256 << 10) << prng.below(3),
            network_delay: (1 + prng.below(40)) * MILLI,
            disk_delay: (1 + prng.below(20)) * MILLI,
            socket_bytes: 1 << (10 + prng.below(8)),
            fault_every: [0, SECOND / 2, SECOND, 3 * SECOND][prng.below(4) as usize],
            faults: [0; FAULTS],
            clocks_drift: false,
            clock_error: GAIN_MAX,
            notes_lease_times: None,
            repeat_every: 0,
            read_errors: false,
            forgetful: None,
            rot: prng.chance(1, 8),
            cut_recovery: prng.chance(1, 3),
            compact_every: [0, 20, 100][prng.below(3) as usize],
            progress_interval: [100 * MILLI, 2 * SECOND, 600 * SECOND][prng.below(3) as usize],
            credits: if small { 2 + prng.below(6) as usize } else { 4_096 },
            send: if small { SMALL_SEND } else { SendLimits::default() },
            record_segment_bytes: if prng.chance(1, 2) { 4 << 10 } else { 1 << 20 },
            checkpoint_log_bytes: [32 << 10, 256 << 10, 2 << 20][prng.below(3) as usize],
            log_bytes_kept: LOG_BYTES_KEPT,
            down_time: DOWN_TIME,
            memory_budget: None,
            limits: None,
            fetch_delay: MILLI,
            compares_data: false,
            defragments: prng.chance(1, 3),
            flood: if !big && prng.chance(1, 6) { 50 + prng.below(150) as usize } else { 0 },
            greed: 0,
            has_contests: false,
            grants: Vec::new(),
            revokes: false,
            regrants: false,
            fault_time: (3 + prng.below(9)) * SECOND,
            calm_time: (4 + prng.below(2)) * SECOND,
            rest_time: 60 * SECOND,
            corrupts: None,
        };
        if plan.cores == 5 && plan.keys.is_multiple_of(2) {
            // This is the default on a large host.
            plan.cores = 8;
        }
        for weight in &mut plan.faults {
            *weight = if prng.chance(1, 2) { 1 + prng.below(4) } else { 0 };
        }
        if members == 1 {
            plan.faults[FaultKind::Part as usize] = 0;
        } else {
            if injected_bug.is_none() && prng.chance(1, 2) {
                plan.shorten_log(prng);
            } else {
                // No checkpoint is due for any reason, so that the whole log is available to members that
                // come back.
                plan.checkpoint_log_bytes = 1 << 40;
                plan.defragments = false;
            }
            plan.faults[FaultKind::NoSpace as usize] = 0;
            plan.calm_time += 8 * SECOND;
            if changes {
                plan.spares = 1 + prng.below(2) as usize;
                plan.fault_time += 6 * SECOND;
            }
        }
        // A stream transfers one window in each round trip. Everything that a stalled reader missed has to
        // arrive before the run ends.
        if big {
            plan.window = plan.window.max(65_535);
            plan.rest_time = 180 * SECOND;
        } else if plan.window < 65_535 {
            plan.rest_time = 240 * SECOND;
        }
        plan.favour_injected_bug(injected_bug);
        if plan.faults.iter().sum::<u64>() == 0 {
            plan.fault_every = 0;
        }
        plan
    }

    /// Draws other cluster sizes, learners, many clients, and further faults. `changes` is true if members join and
    /// leave. A separate PRNG keeps the rest of a seed's plan as it is.
    pub(super) fn draw_cluster_shape(&mut self, prng: &mut Prng, changes: bool) {
        if changes {
            self.members = [1, 2, 3, 3, 3, 4, 5][prng.below(7) as usize];
            self.only_learners_join = prng.chance(1, 6);
        } else if self.members > 1 {
            self.members = match prng.below(24) {
                0 => 7,
                1 => 6,
                2..=4 => 4,
                5 | 6 => 2,
                _ => self.members,
            };
            if prng.chance(1, 8) {
                self.spares = 1;
                self.only_learners_join = true;
            }
        }
        if self.has_peers() && prng.chance(1, 4) {
            self.faults[FaultKind::NoSpace as usize] = 1 + prng.below(4);
        }
        self.clocks_drift = prng.chance(1, 4);
        self.leader_sticks = self.members > 2 && prng.chance(1, 3);
        if prng.chance(1, 16) {
            // All of them together send about as many requests as a few clients would.
            let crowd = 8 + prng.below(57);
            self.call_every *= crowd / self.clients as u64;
            self.clients = crowd as usize;
            self.calls_at_once = self.calls_at_once.min(2);
        }
    }

    /// In some runs, picks a minority of the members that stays faulty to the end. Does nothing if `changes`, which
    /// means that members join and leave.
    pub(super) fn draw_lasting_faults(&mut self, prng: &mut Prng, changes: bool) {
        if !changes && !self.leader_sticks && prng.chance(1, 2) {
            self.lasting_faults = minority::draw(prng, self.members);
            if self.lasting_faults.iter().any(|(_, fault)| *fault == LastingFault::Paused)
                && prng.chance(1, 3)
            {
                // Some pauses last for minutes.
                self.rest_time = self.rest_time.max(240 * SECOND);
            }
        }
    }

    /// Adds these at random: large clock errors, read errors, duplicated messages, lease TTL checkpoints, a long hang
    /// of the leader's disk, and a disk that loses synced data. The last needs a fixed membership, so `changes` must be
    /// false.
    pub(super) fn draw_further_faults(&mut self, prng: &mut Prng, changes: bool) {
        if prng.chance(1, 12) {
            self.clocks_drift = true;
            self.clock_error = SECOND / 10;
        }
        self.read_errors = prng.chance(1, 6);
        if self.has_peers() {
            self.repeat_every = [0, 0, 0, 20, 200][prng.below(5) as usize];
        }
        if prng.chance(1, 6) {
            self.notes_lease_times = Some((1 + prng.below(3)) * SECOND);
        }
        let is_well = self.lasting_faults.is_empty() && !self.leader_sticks && self.spares == 0;
        if self.leader_sticks && self.spares == 0 && prng.chance(1, 2) {
            self.leader_sticks_for = 10 * SECOND;
        }
        if self.members > 2 && !changes && is_well && prng.chance(1, 3) {
            let forgets = if prng.chance(1, 2) { LossMode::Syncs } else { LossMode::Days };
            self.forgetful = Some((prng.below(self.members as u64) as usize, forgets));
        }
    }

    /// Removes some kinds of fault from the plan. Bit `n` of `conditions` stands for `REMOVABLE_FAULTS[n]`.
    pub(super) fn leave_out(&mut self, conditions: u64) {
        let left_out =
            REMOVABLE_FAULTS.iter().enumerate().filter(|(number, _)| conditions >> number & 1 == 1);
        left_out.for_each(|(_, (_, take_out))| take_out(self));
        self.lasting_faults.retain(|(member, _)| *member < self.members);
        self.forgetful = self.forgetful.filter(|(member, _)| *member < self.members);
        if self.faults.iter().sum::<u64>() == 0 {
            self.fault_every = 0;
        }
    }

    /// The shortest lease TTL in seconds, which follows from the election timeout.
    pub(super) fn ttl_seconds_min(&self) -> i64 {
        (self.election * 3 / 2).div_ceil(SECOND) as i64
    }

    /// True if the cluster has several members, or may get more.
    pub(super) fn has_peers(&self) -> bool {
        self.members + self.spares > 1
    }

    /// In some runs, turns on authentication and picks the restricted client's permissions, and whether they get
    /// revoked.
    pub(super) fn draw_users(&mut self, prng: &mut Prng, injected_bug: Option<InjectedBug>) {
        let needs_revocation = |bug| {
            matches!(
                bug,
                InjectedBug::M46 | InjectedBug::M64 | InjectedBug::M73 | InjectedBug::M75 | InjectedBug::M79
            )
        };
        if !injected_bug
            .map_or_else(|| prng.chance(1, 4), |bug| bug.checker() == "C11" || needs_revocation(bug))
        {
            return;
        }
        self.clients = self.clients.max(2);
        for perm_type in [Permission::READ, Permission::WRITE, Permission::READWRITE, Permission::READWRITE] {
            let (from, keys) = (prng.below(self.keys), 1 + prng.below(self.keys));
            let range_end = if keys == 1 { Bytes::new() } else { workload::key(from + keys) };
            let grant = Permission { perm_type, key: workload::key(from), range_end };
            // A second permission for the same interval would replace the first one.
            let is_new =
                |other: &Permission| (&other.key, &other.range_end) != (&grant.key, &grant.range_end);
            if self.grants.iter().all(is_new) {
                self.grants.push(grant);
            }
        }
        self.revokes = injected_bug.map_or(prng.chance(3, 4), needs_revocation);
        self.regrants = injected_bug.map_or(prng.chance(3, 4), |bug| bug == InjectedBug::M75);
    }

    /// In some runs with a single member, makes all clients but the first write as fast as they can. Removes
    /// everything else that makes a client wait.
    pub(super) fn draw_greedy_clients(&mut self, prng: &mut Prng, injected_bug: Option<InjectedBug>) {
        if injected_bug != Some(InjectedBug::M28)
            && (injected_bug.is_some() || self.has_peers() || !prng.chance(1, 8))
        {
            return;
        }
        self.clients = 30 + prng.below(30) as usize;
        self.credits = 8 + prng.below(16) as usize;
        self.greed = self.credits;
        self.calls_at_once = 1;
        self.call_every = 10 * MILLI;
        self.fault_every = 0;
        self.pause_every = 0;
        self.fault_time = SECOND;
        self.calm_time = 2 * SECOND;
        self.disk_delay = self.disk_delay.max(50 * MILLI);
        self.network_delay = MILLI;
        self.wake_delay = MILLI / 10;
        self.value_bytes = 60;
        self.window = 65_535;
        self.streams_max = u32::MAX;
        self.call_timeout = 5 * SECOND;
        self.segment_bytes = 4 << 20;
        self.checkpoint_log_bytes = 1 << 40;
        self.cores = self.cores.min(2);
        self.grants.clear();
    }

    /// Decides at random whether clients use the Lock and Election services. Such calls replace some of their other
    /// calls.
    pub(super) fn draw_contests(&mut self, prng: &mut Prng, injected_bug: Option<InjectedBug>) {
        self.has_contests = injected_bug.map_or(prng.chance(1, 3), |bug| bug.checker() == "C15");
    }

    /// True if a lagging watcher may wait for one slow disk read per missed event: reads of mapped files have their
    /// longest ordinary delay, and its queue holds a single event.
    pub(super) fn fetches_each_event(&self) -> bool {
        self.fetch_delay == 50 * MILLI && self.queue_bytes_max < 1 << 10
    }

    /// In some runs, sets a memory budget smaller than the data, so that records are read from mapped files. Also makes
    /// checkpoints frequent, because only a checkpoint writes those files.
    pub(super) fn draw_memory(&mut self, prng: &mut Prng, injected_bug: Option<InjectedBug>) {
        use InjectedBug::{M34, M35, M36};
        if !injected_bug.map_or(self.greed == 0 && prng.chance(1, 3), |bug| matches!(bug, M34 | M35 | M36)) {
            return;
        }
        self.memory_budget = Some([0, 0, 16 << 10, 128 << 10][prng.below(4) as usize]);
        self.fetch_delay = [MILLI, 10 * MILLI, 50 * MILLI][prng.below(3) as usize];
        self.checkpoint_log_bytes = self.checkpoint_log_bytes.min(32 << 10);
        if self.fetches_each_event() {
            self.rest_time = self.rest_time.max(240 * SECOND);
        }
        match injected_bug {
            // C12 gives single calls a time limit only if there is a faulty minority.
            Some(M36) => {
                self.memory_budget = Some(0);
                self.lasting_faults = minority::draw(prng, self.members);
            }
            Some(_) => {
                self.memory_budget = Some(0);
                self.fetch_delay = 500 * MILLI;
                self.compact_every = 4;
            }
            None => {}
        }
        if injected_bug == Some(M35) {
            // During one fetch, a key has to be overwritten, compacted and cleaned.
            self.fetch_delay = 200 * MILLI;
            self.network_delay = 2 * MILLI;
            self.disk_delay = MILLI;
            self.clients = self.clients.max(3);
            self.calls_at_once = 8;
        }
    }

    /// The longest time that client 0 may wait while all other clients flood the member with writes: three WAL writes
    /// of up to two `disk_delay` each (the one in flight, one that the others fill, and its own), plus the network
    /// delays in both directions.
    pub(super) fn modest_wait_max(&self) -> SimTime {
        3 * 2 * self.disk_delay + 4 * self.network_delay
    }

    /// The last byte of a client's IP address. A member treats all connections from one address as one client.
    pub(super) fn address_of(&self, client: usize, injected_bug: Option<InjectedBug>) -> u8 {
        let addresses = if self.greed > 0 { 1 } else { 2 };
        match client {
            // This has the same effect as a member that treats each connection as a separate client.
            _ if injected_bug == Some(InjectedBug::M28) => client as u8,
            0 => 0,
            _ => 1 + (client % addresses) as u8,
        }
    }

    /// The index of the listener for ordinary clients. The peer listener, if any, comes before it, and the
    /// restricted client's comes after it.
    pub(super) fn client_listener(&self) -> usize {
        usize::from(self.has_peers())
    }

    /// The number of the client with restricted permissions, if there is one.
    pub(super) fn guest(&self) -> Option<usize> {
        (!self.grants.is_empty()).then(|| self.clients - 1)
    }

    /// Shortens the log, so that a member that was down usually gets a snapshot.
    pub(super) fn shorten_log(&mut self, prng: &mut Prng) {
        self.log_bytes_kept = 1 << (10 + prng.below(6));
        self.down_time = 8 * SECOND;
        self.compares_data = prng.chance(1, 2);
    }

    /// The approximate length of the longest response to a single call, in bytes: a transaction with three ranges over
    /// all keys. A run with memory limits adds four times the limit, because a response that lists all its keys is a
    /// few times as large as they are in memory.
    pub(super) fn response_bytes_max(&self) -> u64 {
        4 * self.keys * (self.value_bytes + 100) + 1_000 + self.limits.map_or(0, |limits| 4 * limits.bytes)
    }

    /// Adjusts the plan so that the injected bug can show, for example by making the fault that it needs frequent.
    fn favour_injected_bug(&mut self, injected_bug: Option<InjectedBug>) {
        match injected_bug {
            Some(InjectedBug::M1 | InjectedBug::M18) => self.make_fault_frequent(FaultKind::PowerCut),
            Some(InjectedBug::M2) => {
                self.make_fault_frequent(FaultKind::Kill);
                self.make_fault_frequent(FaultKind::Part);
            }
            Some(InjectedBug::M92) => self.members = 5,
            Some(InjectedBug::M5) => self.make_fault_frequent(FaultKind::Part),
            Some(InjectedBug::M21) => {
                self.make_fault_frequent(FaultKind::Part);
                self.make_fault_frequent(FaultKind::Kill);
            }
            Some(InjectedBug::M22) => (self.leader_sticks, self.leader_sticks_for) = (true, 10 * SECOND),
            Some(InjectedBug::M33) => {
                self.leader_sticks = true;
                self.checkpoint_log_bytes = 32 << 10;
                self.defragments = true;
            }
            Some(InjectedBug::M6 | InjectedBug::M7 | InjectedBug::M12) => {
                self.use_many_clients_with_fault(FaultKind::Part);
                self.has_bridges = false;
            }
            Some(InjectedBug::M3) => {
                self.use_many_clients_with_fault(FaultKind::PowerCut);
                self.disk_delay = 60 * MILLI;
            }
            Some(InjectedBug::M27 | InjectedBug::M45 | InjectedBug::M77) => {
                self.log_bytes_kept = 1 << 10;
                self.down_time = 8 * SECOND;
                self.make_fault_frequent(FaultKind::Kill);
            }
            Some(InjectedBug::M76 | InjectedBug::M78 | InjectedBug::M79) => {
                self.log_bytes_kept = 1 << 10;
                self.compact_every = 20;
                self.use_many_clients_with_fault(FaultKind::Part);
                // The requests have to outlast the partition.
                self.call_timeout = 8 * SECOND;
                self.checkpoint_log_bytes = 4 << 10;
            }
            Some(InjectedBug::M67) => {
                self.log_bytes_kept = 1 << 10;
                self.down_time = 8 * SECOND;
                self.make_fault_frequent(FaultKind::PowerCut);
            }
            Some(InjectedBug::M68) => self.make_fault_frequent(FaultKind::PowerCut),
            Some(InjectedBug::M17) => self.make_fault_frequent(FaultKind::WriteError),
            Some(InjectedBug::M16) => {
                self.rot = true;
                self.make_fault_frequent(FaultKind::PowerCut);
            }
            Some(InjectedBug::M8 | InjectedBug::M10) => {
                self.stalls = true;
                self.value_bytes = 64 << 10;
                self.flood = 0;
                self.queue_bytes_max = 200;
                self.window = 20_000;
                self.call_every = 10 * MILLI;
            }
            Some(InjectedBug::M4) => {
                self.checkpoint_log_bytes = 32 << 10;
                self.make_fault_frequent(FaultKind::Kill);
            }
            Some(InjectedBug::M66) => {
                self.checkpoint_log_bytes = 32 << 10;
                self.make_fault_frequent(FaultKind::PowerCut);
            }
            Some(InjectedBug::M9) => self.compact_every = 20,
            Some(InjectedBug::M13) => self.make_fault_frequent(FaultKind::Jump),
            Some(InjectedBug::M15) => {
                self.rot = true;
                self.make_fault_frequent(FaultKind::PowerCut);
            }
            Some(InjectedBug::M74) => {
                self.compact_every = 20;
                self.queue_bytes_max = 200;
                self.window = 2_000;
            }
            Some(InjectedBug::M23) => {
                self.stalls = true;
                self.queue_bytes_max = 200;
                self.window = 2_000;
            }
            Some(InjectedBug::M25) => {
                self.compact_every = 20;
                self.make_fault_frequent(FaultKind::Kill);
            }
            Some(InjectedBug::M26) => {
                self.credits = 2;
                self.send = SMALL_SEND;
                self.flood = 200;
                self.keys = 40;
                self.value_bytes = 600;
                self.queue_bytes_max = 4 << 10;
            }
            _ => {}
        }
    }

    /// Lets many clients work on all members, with one kind of fault.
    fn use_many_clients_with_fault(&mut self, fault: FaultKind) {
        // Calls without a response must not keep a client from making further calls.
        self.clients = 6;
        self.call_every = 10 * MILLI;
        self.calls_at_once = 1_000;
        self.credits = 4_096;
        self.call_timeout = 500 * MILLI;
        self.keys = 6;
        self.value_bytes = 60;
        self.flood = 0;
        self.faults = [0; FAULTS];
        self.make_fault_frequent(fault);
        self.fault_every = 3 * SECOND;
    }

    /// Gives a kind of fault the highest weight, and makes faults happen about once a second.
    fn make_fault_frequent(&mut self, fault: FaultKind) {
        self.fault_every = SECOND;
        self.faults[fault as usize] = 4;
    }

    /// True if members keep less of the Raft log than by default, so that lagging ones often need a snapshot.
    pub(super) fn has_short_log(&self) -> bool {
        self.log_bytes_kept < LOG_BYTES_KEPT
    }

    /// True if the random faults include kills or power cuts.
    pub(super) fn has_deaths(&self) -> bool {
        self.fault_every > 0
            && self.faults[FaultKind::Kill as usize] + self.faults[FaultKind::PowerCut as usize] > 0
    }

    /// Draws a kind of fault by the plan's weights, which must not all be 0.
    pub(super) fn draw_fault(&self, prng: &mut Prng) -> FaultKind {
        let mut at = prng.below(self.faults.iter().sum());
        for (fault, weight) in FaultKind::ALL.into_iter().zip(self.faults) {
            if at < weight {
                return fault;
            }
            at -= weight;
        }
        unreachable!("the weights were summed up")
    }
}
