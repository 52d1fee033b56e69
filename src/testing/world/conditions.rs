//! Conditions that last for a whole run: distant members, a low-bandwidth uplink, disks that stall periodically,
//! slow applies, and firewalls and proxies that reject connections in one direction.
//!
//! etcd keeps its leader and serves its clients under each of them. A run that has no other faults is *steady*,
//! and the checkers C24 to C26 require the same of it.

use super::machine::SimProcess;
use super::outages::FlowLimits;
use super::plan::RunPlan;
use super::{FIRST, MILLI, RECOVERY, SECOND, World, WorldEvent};
use crate::history::{SimTime, SteadyPeriod};
use crate::injected_bug::InjectedBug;
use etchd_stdx::limits::raft::LOG_BYTES_KEPT;
use etchd_stdx::prng::Prng;

/// A condition that lasts for `length`, and recurs every `period`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConditionCycle {
    length: SimTime,
    period: SimTime,
}

/// A link that carries everything that one machine sends to the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Uplink {
    machine: usize,
    /// Bytes per second for each connection.
    bandwidth: u64,
    /// The time that a packet waits in the queue of the link, which other traffic keeps full.
    queue: SimTime,
}

/// A firewall or proxy that rejects new connections between members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionBarrier {
    /// A firewall rejects all connections that this machine opens.
    From(usize),
    /// A firewall rejects all connections to this machine.
    To(usize),
    /// A proxy in front of this machine's peer port restarts periodically.
    Proxy(usize, ConditionCycle),
    /// The proxies of all machines are restarted together, which takes a small part of an election timeout.
    AllProxies(ConditionCycle),
}

/// The conditions of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunConditions {
    /// The round-trip time between a distant machine and each other one.
    round_trip: SimTime,
    /// Bit `n` is set if machine `n` is distant.
    far_machines: u64,
    pub(super) uplink: Option<Uplink>,
    /// Each disk stalls once in a period, one after the other.
    stalls: Option<ConditionCycle>,
    /// This machine applies no entries for a part of each period.
    slow_applies: Option<(usize, ConditionCycle)>,
    barrier: Option<ConnectionBarrier>,
}

/// The beginning of the next cycle of a condition.
#[derive(Clone, Copy, Debug)]
pub(super) enum CycleStart {
    Stall { machine: usize },
    SlowApply,
    ProxyRestart,
}

impl RunConditions {
    /// Picks random conditions. With an `election` timeout over a second, some machines are distant; otherwise one may
    /// have a slow uplink. Disk stalls and slow applies are independent of that. A firewall or proxy is possible only
    /// without distant machines and a slow uplink.
    fn draw(prng: &mut Prng, machines: usize, election: SimTime) -> RunConditions {
        // The first machine is the only voter of a small cluster.
        let machine = |prng: &mut Prng| (prng.below(machines as u64) * prng.below(2)) as usize;
        let cycle = |prng: &mut Prng, length| ConditionCycle {
            length,
            period: length + length * (1 + prng.below(8)) / 4,
        };
        let mut conditions = RunConditions::default();
        if election > SECOND {
            // The manual recommends an election timeout of ten round trips.
            conditions.round_trip = election / 10;
            conditions.far_machines = if prng.chance(1, 2) { u64::MAX } else { 1 << machine(prng) };
        } else if prng.chance(1, 3) {
            let (bandwidth, queue) = (300_000 + prng.below(300_000), (100 + prng.below(500)) * MILLI);
            conditions.uplink = Some(Uplink { machine: machine(prng), bandwidth, queue });
        }
        if prng.chance(1, 3) {
            let length = election * (3 + prng.below(6)) / 10;
            conditions.stalls = Some(ConditionCycle { length, period: election * (5 + prng.below(3)) });
        }
        if prng.chance(1, 3) {
            let length = (20 + prng.below(600)) * MILLI;
            conditions.slow_applies = Some((machine(prng), cycle(prng, length)));
        }
        if conditions.round_trip == 0 && conditions.uplink.is_none() && prng.chance(1, 2) {
            let restarts = ConditionCycle { length: (50 + prng.below(1_500)) * MILLI, period: 4 * SECOND };
            let machine = machine(prng);
            let all =
                ConnectionBarrier::AllProxies(ConditionCycle { length: restarts.length / 5, ..restarts });
            let barriers = [
                ConnectionBarrier::From(machine),
                ConnectionBarrier::To(machine),
                ConnectionBarrier::Proxy(machine, restarts),
                all,
            ];
            conditions.barrier = Some(barriers[prng.below(4) as usize]);
        }
        conditions
    }

    /// The one-way latency from one machine to another, on top of the usual network delay.
    pub(super) fn latency(&self, from: usize, to: usize) -> SimTime {
        let is_far = self.far_machines & (1 << from | 1 << to) != 0;
        let queue = self.uplink.filter(|uplink| uplink.machine == from).map_or(0, |uplink| uplink.queue);
        queue + if is_far { self.round_trip / 2 } else { 0 }
    }

    /// The bandwidth of a connection from machine `from`, in bytes per second. `u64::MAX` unless it has the slow
    /// uplink.
    pub(super) fn bandwidth(&self, from: usize) -> u64 {
        self.uplink.filter(|uplink| uplink.machine == from).map_or(u64::MAX, |uplink| uplink.bandwidth)
    }

    /// How much longer a call may take because of these conditions. It allows for four round trips, which a Lock call
    /// needs at a follower.
    fn delay(&self) -> SimTime {
        let round_trip = self.round_trip + self.uplink.map_or(0, |uplink| uplink.queue);
        let cycles = [self.stalls, self.slow_applies.map(|(_, cycle)| cycle)];
        4 * round_trip + 2 * cycles.into_iter().flatten().map(|cycle| cycle.length).sum::<SimTime>()
    }
}

impl RunPlan {
    /// Gives some runs conditions that last throughout, and adapts the rest of the plan to them. `changes` is true if
    /// members join and leave. Otherwise this also picks a new cluster size, and two in three such runs get no other
    /// faults.
    pub(super) fn draw_conditions(
        &mut self,
        prng: &mut Prng,
        injected_bug: Option<InjectedBug>,
        changes: bool,
    ) {
        use InjectedBug::{M48, M49, M51, M52};
        let is_wanted = match injected_bug {
            Some(bug) => matches!(bug, M48 | M49 | M51 | M52),
            None => self.greed == 0 && self.outage.is_none() && prng.chance(2, 5),
        };
        if !is_wanted {
            return;
        }
        if !changes {
            self.members = [1, 1, 2, 3, 3, 3, 3, 4, 5][prng.below(9) as usize];
            self.spares =
                if self.members == 1 { 1 + prng.below(2) } else { prng.below(5).saturating_sub(2) } as usize;
            self.only_learners_join = true;
            self.learners_max = 2;
        }
        self.election = [1, 1, 1, 1, 3, 6, 10][prng.below(7) as usize] * SECOND;
        self.conditions = RunConditions::draw(prng, self.members + self.spares, self.election);
        self.is_steady = !changes && (injected_bug.is_some() || prng.chance(2, 3));
        match injected_bug {
            Some(M48) => {
                self.election = 6 * SECOND;
                self.conditions = RunConditions::draw(prng, 1, 6 * SECOND);
            }
            Some(M51) => (self.members, self.spares) = (1, 1),
            Some(M52) => self.has_contests = true,
            _ => {}
        }
        if self.members == 1 && (injected_bug == Some(M51) || prng.chance(1, 2)) {
            // The learners then apply entries before the only voter does.
            self.conditions.slow_applies =
                Some((0, ConditionCycle { length: 300 * MILLI, period: 500 * MILLI }));
        }
        if matches!(self.conditions.barrier, Some(ConnectionBarrier::From(_) | ConnectionBarrier::To(_))) {
            // Snapshots can't pass a firewall, so no member may need one.
            if self.is_steady && self.spares == 0 {
                self.log_bytes_kept = LOG_BYTES_KEPT;
            } else {
                self.conditions.barrier = None;
            }
        }
        self.leader_sticks = false;
        self.forgetful = None;
        self.flood = 0;
        self.lasting_faults.clear();
        self.value_bytes = self.value_bytes.min(600);
        if self.is_steady {
            self.make_steady(prng);
        }
        if self.conditions.uplink.is_some() {
            self.value_bytes = 16 << 10;
            self.keys = self.keys.min(4);
            self.window = 1 << 20;
            // With a small window the link would carry less than the clients write.
            self.flow = FlowLimits::REAL;
            self.clients = self.clients.min(4);
            self.call_every = self.call_every.max(100 * MILLI);
        }
        self.scale_times_to_election_timeout();
    }

    /// Removes all faults but the run-wide conditions, and all limits that would make a client queue behind its own
    /// requests.
    fn make_steady(&mut self, prng: &mut Prng) {
        self.fault_every = 0;
        self.repeat_every = 0;
        self.cut_recovery = false;
        self.read_errors = false;
        self.clients = 4;
        self.call_every = (60 + prng.below(60)) * MILLI;
        self.calls_at_once = 64;
        self.credits = 4_096;
        self.streams_max = u32::MAX;
        self.flow = FlowLimits::REAL;
        self.call_timeout = 8 * SECOND;
        self.timeout = 8 * SECOND;
        self.keepalive_idle = 0;
        self.fault_time = RECOVERY + (15 + prng.below(10)) * SECOND;
        self.fetch_delay = MILLI;
        self.window = self.window.max(65_535);
        self.socket_bytes = self.socket_bytes.max(64 << 10);
        self.log_bytes_kept = LOG_BYTES_KEPT;
    }

    /// Scales the plan's durations, so that each spans as many election timeouts as in a low-latency cluster.
    fn scale_times_to_election_timeout(&mut self) {
        let factor = self.election / SECOND;
        let RunPlan { call_every, call_timeout, fault_every, down_time, fault_time, calm_time, .. } = self;
        for time in [call_every, call_timeout, fault_every, down_time, fault_time, calm_time] {
            *time *= factor;
        }
        // Only a small window or slow fetches let clients read for longer than the calls of a cut-off member
        // take to time out.
        let reads_slowly = self.window < 65_535 || self.fetches_each_event();
        self.rest_time = (45 * self.election).max(if reads_slowly { self.rest_time } else { 0 });
    }

    /// The extra time that checkers allow in this run, compared with a low-latency cluster with the default timeouts.
    pub(super) fn slack(&self) -> SimTime {
        self.election - SECOND + self.conditions.delay()
    }

    /// The time that the cluster has to recover after the last fault, or to become ready after its start.
    pub(super) fn recovery(&self) -> SimTime {
        RECOVERY * (self.election / SECOND) + 2 * self.conditions.delay()
    }
}

impl World {
    /// Schedules the first disk stall, slow apply and proxy restart, as planned. Records the checkers' extra time
    /// allowance, and the fault-free period if the run has one.
    pub(super) fn begin_conditions(&mut self) {
        let RunConditions { round_trip, uplink, stalls, slow_applies, barrier, .. } = self.plan.conditions;
        self.counts.far_clusters += u64::from(round_trip > 0);
        self.counts.narrow_uplinks += u64::from(uplink.is_some());
        let first = [
            stalls.map(|_| CycleStart::Stall { machine: 0 }),
            slow_applies.map(|_| CycleStart::SlowApply),
            barrier.map(|_| CycleStart::ProxyRestart),
        ];
        first.into_iter().flatten().for_each(|recurrence| self.after(SECOND, WorldEvent::Recurs(recurrence)));
        self.truth.slack = self.plan.slack();
        self.truth.steady = self.plan.is_steady.then(|| SteadyPeriod {
            from: self.now + self.plan.recovery(),
            until: self.truth.rest,
            has_barrier: barrier.is_some(),
        });
    }

    /// Starts one occurrence of a periodic disk stall, slow apply or proxy restart, and schedules the next.
    pub(super) fn begin_cycle(&mut self, recurrence: CycleStart) {
        let (now, machines) = (self.now, self.machines.len());
        match (recurrence, self.plan.conditions) {
            (CycleStart::Stall { machine }, RunConditions { stalls: Some(cycle), .. }) => {
                self.counts.disk_stalls += 1;
                let until = &mut self.machines[machine].disk_stuck_until;
                *until = (now + cycle.length).max(*until);
                let next = CycleStart::Stall { machine: (machine + 1) % machines };
                self.after(cycle.period / machines as u64, WorldEvent::Recurs(next));
            }
            (CycleStart::SlowApply, RunConditions { slow_applies: Some((member, cycle)), .. }) => {
                self.counts.slow_applies += 1;
                let member = member % machines;
                self.machines[member].applies_from = now + cycle.length;
                let process = SimProcess { member, life: self.machines[member].life };
                self.after(cycle.length, WorldEvent::Wake { process, core: FIRST });
                self.after(cycle.period, WorldEvent::Recurs(recurrence));
            }
            (
                CycleStart::ProxyRestart,
                RunConditions { barrier: Some(ConnectionBarrier::Proxy(member, cycle)), .. },
            ) => {
                self.restart_proxies([member % machines], cycle);
            }
            (
                CycleStart::ProxyRestart,
                RunConditions { barrier: Some(ConnectionBarrier::AllProxies(cycle)), .. },
            ) => {
                self.restart_proxies(0..machines, cycle);
            }
            _ => {}
        }
    }

    /// Takes the proxies of `members` down for the cycle's length, resets their peer links, and schedules the next
    /// cycle.
    fn restart_proxies(&mut self, members: impl IntoIterator<Item = usize>, cycle: ConditionCycle) {
        for member in members {
            self.machines[member].proxy_down_until = self.now + cycle.length;
            self.reset_links_to(member);
        }
        self.after(cycle.period, WorldEvent::Recurs(CycleStart::ProxyRestart));
    }

    /// True if a firewall or a proxy rejects a new connection from one member to another.
    pub(super) fn is_dial_blocked(&self, from: usize, to: usize) -> bool {
        let barrier = self.plan.conditions.barrier;
        barrier == Some(ConnectionBarrier::From(from))
            || barrier == Some(ConnectionBarrier::To(to))
            || self.machines[to].proxy_down_until > self.now
    }
}
