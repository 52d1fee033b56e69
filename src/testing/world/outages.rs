//! Long network faults: machines that are silent for minutes, and a member behind a low-bandwidth link. A run with
//! one of them has no other faults, so that the healthy majority's guarantees can be checked throughout.

use super::plan::RunPlan;
use super::{FOREVER, MILLI, RunPhase, SECOND, World, WorldEvent};
use crate::checkers::liveness::RESPONSE_MAX;
use crate::history::{MajorityPeriod, SimTime};
use crate::injected_bug::InjectedBug;
use etchd_stdx::limits::peers::STREAM_BYTES_MAX;
use etchd_stdx::limits::raft::INFLIGHT_BYTES_MAX;
use etchd_stdx::limits::slice::APPEND_BYTES;
use etchd_stdx::prng::Prng;

/// The machines fall silent when the cluster has worked for this long.
const SILENT_AFTER: SimTime = 6 * SECOND;
/// Behind a low-bandwidth link, windows, messages and streams are smaller by this factor, so that a run can fill
/// them.
const SCALE: usize = 64;

/// A network fault that lasts for the whole fault phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// This many machines, fewer than half, neither send nor receive a packet. Now and then one of the others
    /// is cut off for some seconds.
    Silence(usize),
    /// Each connection of a member to the others carries less than the clients write.
    Narrow {
        /// The number of the member.
        member: usize,
        /// The bandwidth in bytes per second.
        bandwidth: u64,
    },
}

/// The flow-control limits between members, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FlowLimits {
    /// The unacknowledged data that the leader may have in flight to a member.
    pub window: usize,
    /// The entries of one message.
    pub message: usize,
    /// The data that may be queued on a stream.
    pub stream: usize,
}

impl FlowLimits {
    pub(super) const REAL: FlowLimits =
        FlowLimits { window: INFLIGHT_BYTES_MAX, message: APPEND_BYTES, stream: STREAM_BYTES_MAX };
}

impl RunPlan {
    /// Picks the bandwidth between members at random, and gives some clusters an [`Outage`], which replaces the plan's
    /// other faults.
    pub(super) fn draw_outage(&mut self, prng: &mut Prng, injected_bug: Option<InjectedBug>) {
        self.bandwidth = 10_000_000 << prng.below(7);
        if self.value_bytes < 1_000 && prng.chance(1, 3) {
            // Any fault that lasts a few seconds fills such a window.
            self.flow = FlowLimits { window: 32 << 10, message: 4 << 10, ..FlowLimits::REAL };
        }
        let is_silence = match injected_bug {
            Some(InjectedBug::M31) => true,
            Some(InjectedBug::M32) => false,
            None if self.members > 2 && self.spares == 0 && prng.chance(1, 5) => prng.chance(2, 3),
            _ => return,
        };
        self.fault_every = 0;
        self.flood = 0;
        self.leader_sticks = false;
        self.forgetful = None;
        self.cut_recovery = false;
        self.read_errors = false;
        self.clients = 4;
        self.credits = 4_096;
        self.streams_max = u32::MAX;
        self.calls_at_once = 8;
        self.lasting_faults.clear();
        // Repeated heartbeats would make a silent leader seem alive, and repeated rejections would refill a
        // window.
        self.repeat_every = 0;
        if is_silence {
            if injected_bug.is_some() {
                self.members = 5;
            }
            let most = (self.members - 1) / 2;
            self.outage = Some(Outage::Silence(most - prng.below(2 * most as u64) as usize / (most + 1)));
            self.fault_time = (70 + prng.below(110)) * SECOND;
            self.call_timeout = RESPONSE_MAX;
            self.call_every = (150 + prng.below(200)) * MILLI;
            self.value_bytes = self.value_bytes.min(600);
            self.compact_every = self.compact_every.max(100);
        } else {
            let (member, bandwidth) =
                (prng.below(self.members as u64) as usize, 100_000 + prng.below(200_000));
            self.outage = Some(Outage::Narrow { member, bandwidth });
            let FlowLimits { window, message, stream } = FlowLimits::REAL;
            self.flow =
                FlowLimits { window: window / SCALE, message: message / SCALE, stream: stream / SCALE };
            self.fault_time = 7 * SECOND;
            self.call_every = 20 * MILLI;
            self.value_bytes = 16 << 10;
            self.keys = self.keys.min(4);
            self.window = 1 << 20;
            self.rest_time = 180 * SECOND;
            if injected_bug.is_some() {
                self.flow.window = usize::MAX;
            }
        }
    }

    /// The bandwidth of a new connection from the first member to the second, in bytes per second.
    pub(super) fn bandwidth_between(&self, members: [usize; 2], phase: RunPhase) -> u64 {
        match self.outage {
            Some(Outage::Narrow { member, bandwidth })
                if members.contains(&member) && phase == RunPhase::Faults =>
            {
                bandwidth
            }
            _ => self.bandwidth.min(self.conditions.bandwidth(members[0])),
        }
    }
}

impl World {
    /// Schedules the outage of the plan, if it has one.
    pub(super) fn begin_outage(&mut self) {
        match self.plan.outage {
            Some(Outage::Silence(machines)) => self.after(SILENT_AFTER, WorldEvent::Silence { machines }),
            Some(Outage::Narrow { .. }) => self.counts.narrow_links += 1,
            None => {}
        }
    }

    /// Cuts off this number of machines from all members and clients until the network is healed. The leader is often
    /// among them.
    pub(super) fn silence_machines(&mut self, machines: usize) {
        let all = self.machines.len();
        let first = if self.later.chance(1, 2) { self.leader } else { self.later.below(all as u64) as usize };
        for member in (first..first + machines).map(|member| member % all) {
            self.counts.silent_machines += 1;
            self.cut_off(member, 2, FOREVER);
            self.cut_off_clients(member);
            self.truth.silent_lives.insert(self.machines[member].life);
        }
        self.expect_majority(self.now, false);
    }

    /// Partitions one random member of the healthy majority for 1 to 10 s, so that its connections have to be opened
    /// again.
    pub(super) fn interrupt_majority(&mut self) {
        let is_well = |member: &usize| !self.truth.silent_lives.contains(&self.machines[*member].life);
        let well: Vec<usize> = (0..self.machines.len()).filter(is_well).collect();
        let member = well[self.later.below(well.len() as u64) as usize];
        let until = self.now + SECOND + self.later.below(9 * SECOND);
        self.counts.partitions += 1;
        self.cut_off(member, 2, until);
        self.expect_majority(until, true);
    }

    /// Records for checker C16 that the healthy majority is connected from the time `from` on and must serve clients.
    /// Schedules its next partition, if there is time. `was_parted` is true if such a partition ends at `from`.
    fn expect_majority(&mut self, from: SimTime, was_parted: bool) {
        let mut until = from + 20 * SECOND + self.later.below(25 * SECOND);
        if until + 10 * SECOND < self.truth.calm {
            self.at(until, WorldEvent::Interruption);
        } else {
            until = self.truth.calm;
        }
        self.truth.majorities.push(MajorityPeriod { from, until, was_parted });
    }
}
