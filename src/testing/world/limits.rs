//! Members with a small memory limit, clients that fill it, and checker C28.
//!
//! C28: a member never exceeds its limit, not even at startup. It rejects writes only while its keys fill the
//! memory. Once a majority has the same limit, deletes and compactions lead back to an empty store that accepts
//! writes. Puts through larger members leave a small member enough memory for I/O buffers.
//!
//! The limits are a few hundred KiB. Requests, segments, windows and cleaning slices are scaled down to match.

use bytes::Bytes;

use super::outages::FlowLimits;
use super::plan::{FaultKind, RunPlan};
use super::{MILLI, RunPhase, SECOND, World, WorldEvent};
use crate::history::{CallOutcome, DefiniteError, RecordedRequest, SimTime};
use crate::injected_bug::InjectedBug;
use etchd_sequencer::node::{HeldMemory, MemoryUse};
use etchd_state::api::requests::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use etchd_stdx::prng::Prng;

/// A process without data uses 1/`BASE_PART` of the run's initial limit.
const BASE_PART: u64 = 16;
/// The longest request is 1/`REQUEST_PART` of the initial limit.
const REQUEST_PART: u64 = 64;
/// I/O buffers and kernel memory can take 1/`BURST_PART` of the margin between two measurements.
const BURST_PART: u64 = 4;
/// How long a member may reject writes although its keys leave free memory, because it measures only once a
/// second.
const NOTICE_MAX: SimTime = 3 * SECOND;

/// The limits of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunLimits {
    /// The limit that the members begin with, in bytes.
    pub(super) bytes: u64,
    growth: GrowthKind,
    /// True if limits are raised and lowered while faults happen.
    are_changing: bool,
    /// The member that has half the limit for the whole run.
    small_member: Option<usize>,
    /// True if the others have far more memory, and clients keep adding data when that member is short of it.
    overruns_small_member: bool,
}

impl RunLimits {
    /// The memory limit of all members except `small_member`. It is four times as high if clients are to overload that
    /// member, because the leader then has to keep the log for it.
    fn large_bytes(self) -> u64 {
        if self.overruns_small_member { 4 * self.bytes } else { self.bytes }
    }
}

/// What the clients fill the memory with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum GrowthKind {
    ShortKeys,
    LongKeys,
    /// Versions of a hundred keys, all of which each transaction writes.
    History,
    /// Large values of a few keys. They can move to files, so no write may be rejected.
    Values,
}

/// The state of the clients and the checker in such a run.
#[derive(Default)]
pub(super) struct FillState {
    /// All keys that fill the memory have a lower number.
    keys: u64,
    /// True once a member has rejected writes. Clients then try to delete keys, all at once.
    has_been_short: bool,
    /// True once the small member has led. As the leader, it admits writes by other rules.
    has_small_member_led: bool,
    way_out: WayOut,
}

/// The operator who empties the store after the faults, as the manual says.
#[derive(Default)]
struct WayOut {
    step: FillStep,
    /// The call of that step, once it was made.
    call: Option<usize>,
    /// The keys below this number are deleted.
    from: u64,
    /// How often a delete was rejected. Each rejection halves the size of the next delete.
    rejections: u32,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum FillStep {
    #[default]
    Read,
    Compact,
    Delete,
    Put,
    Done,
}

/// The key with this number among those that clients fill the memory with.
fn key(number: u64) -> Bytes {
    format!("g{number:06}").into()
}

/// A request that deletes the filling keys with the numbers `from..to`.
fn delete(from: u64, to: u64) -> RecordedRequest {
    RecordedRequest::Delete(DeleteRangeRequest { key: key(from), range_end: key(to), prev_kv: false })
}

impl RunPlan {
    /// Turns the plan into one with small memory limits. It keeps the faults of processes, disks and links.
    pub(super) fn draw_limits(&mut self, prng: &mut Prng, bug: Option<InjectedBug>) {
        let growth = [GrowthKind::ShortKeys, GrowthKind::LongKeys, GrowthKind::History, GrowthKind::Values];
        let (bytes, growth) = ((256 + prng.below(256)) << 10, growth[prng.below(4) as usize]);
        let small_member = (self.members > 1 && prng.chance(1, 4)).then(|| prng.below(3) as usize);
        let are_changing = prng.chance(1, 3);
        self.members = self.members.min(if prng.chance(1, 2) { 3 } else { 5 });
        self.faults[FaultKind::NoSpace as usize] = 0;
        if self.members > 1 && growth == GrowthKind::Values {
            (self.faults[FaultKind::StickDisk as usize], self.fault_every) = (4, SECOND);
        }
        self.clients = 2 + prng.below(3) as usize;
        self.calls_at_once = 1 + prng.below(8) as usize;
        self.call_every = (20 + prng.below(30)) * MILLI;
        self.call_timeout = self.call_timeout.max(2 * SECOND);
        self.value_bytes = 200;
        self.keys = self.keys.min(6);
        self.flood = 0;
        self.window = 1 << 20;
        self.socket_bytes = self.socket_bytes.max(32 << 10);
        self.streams_max = u32::MAX;
        self.compact_every = [0, 0, 100][prng.below(3) as usize];
        self.record_segment_bytes = 2 << 10;
        self.checkpoint_log_bytes = 256 << 10;
        self.flow = FlowLimits { window: 32 << 10, message: 4 << 10, ..FlowLimits::REAL };
        self.memory_budget = Some(bytes);
        self.log_bytes_kept = 128 << 10;
        self.fault_time = (4 + prng.below(4)) * SECOND;
        self.calm_time = 30 * SECOND;
        self.rest_time = 10 * SECOND;
        self.rot = false;
        let overruns_small_member = self.members > 1 && growth != GrowthKind::Values && prng.chance(1, 4);
        let small_member = small_member.or(overruns_small_member.then_some(0));
        let are_changing = are_changing && !overruns_small_member;
        self.limits = Some(RunLimits { bytes, growth, are_changing, small_member, overruns_small_member });
        if bug == Some(InjectedBug::M54) {
            // Only reservations protect a member that is alone. Under this limit, one transaction takes the
            // last free slot of each key, and the chunks for the next one do not fit.
            let (bytes, growth) = (280 << 10, GrowthKind::History);
            self.limits = Some(RunLimits {
                bytes,
                growth,
                are_changing: false,
                small_member: None,
                overruns_small_member: false,
            });
            self.members = 1;
            self.clients = 4;
            self.calls_at_once = 8;
            self.call_every = 2 * MILLI;
        }
    }
}

impl World {
    /// Sets each machine's memory limit, and schedules the first change of a limit, if the plan has these.
    pub(super) fn begin_limits(&mut self) {
        let Some(limits) = self.plan.limits else { return };
        for (number, machine) in self.machines.iter_mut().enumerate() {
            machine.memory_limit =
                if limits.small_member == Some(number) { limits.bytes / 2 } else { limits.large_bytes() };
        }
        if limits.are_changing {
            self.after(SECOND, WorldEvent::LimitChanges);
        }
    }

    /// The memory usage that a member would measure when its data takes the bytes in `held`, or when it has no data for
    /// `None`. Returns `None` in a run without memory limits.
    pub(super) fn memory_use_under_limit(
        &self,
        member: usize,
        held: Option<HeldMemory>,
    ) -> Option<MemoryUse> {
        let (base, limit) = (self.plan.limits?.bytes / BASE_PART, self.machines[member].memory_limit);
        let used = base + held.map_or(0, |held| held.keys + held.records + held.log + held.response);
        Some(MemoryUse::within(limit, used, Some(limit)))
    }

    /// During the fault phase, picks a new memory limit for a random running member, which takes effect at its next
    /// measurement. Schedules the next change.
    pub(super) fn change_limit(&mut self) {
        if self.phase != RunPhase::Faults {
            return;
        }
        let Some(limits) = self.plan.limits else { return };
        self.after(SECOND, WorldEvent::LimitChanges);
        let member = self.later.below(self.machines.len() as u64) as usize;
        let wanted = limits.bytes / 2 + self.later.below(limits.bytes);
        if self.machines[member].running && limits.small_member != Some(member) {
            self.machines[member].next_memory_limit = Some(wanted);
        }
    }

    /// Applies a member's pending memory limit. Call it just before the member measures its memory, because it can't
    /// respect a limit that it has not seen. A limit is never lowered below 4/3 of the member's usage.
    pub(super) fn set_next_limit(&mut self, member: usize) {
        let machine = &mut self.machines[member];
        if let Some(wanted) = machine.next_memory_limit.take()
            && self.phase == RunPhase::Faults
        {
            machine.memory_limit = wanted.max((machine.memory_needed * 4 / 3).min(machine.memory_limit));
            self.counts.limits_changed += 1;
            self.excuse_late_leases_until(self.truth.calm);
        }
    }

    /// Gives all members the same memory limit, at least the highest that any may have had. The plan's `small_member`
    /// instead counts as faulty, and gets that limit only once the run is over.
    pub(super) fn equalize_limits(&mut self) {
        let Some(limits) = self.plan.limits else { return };
        for (number, machine) in self.machines.iter_mut().enumerate() {
            if limits.small_member == Some(number) && !self.over {
                machine.is_faulty = true;
                self.truth.faulty_lives.insert(machine.life);
            } else if limits.are_changing || limits.small_member.is_some() {
                machine.memory_limit =
                    if limits.are_changing { limits.bytes * 3 / 2 } else { limits.large_bytes() };
            }
        }
    }

    /// Checks that a member stayed within its memory limit while it loaded its data.
    pub(super) fn check_startup_memory(&mut self, member: usize, held: HeldMemory) {
        self.check_within_memory_limit(
            member,
            HeldMemory { keys: held.keys + held.start, ..held },
            "at its start",
        );
    }

    /// Checks that a member is within its memory limit, and does not keep rejecting writes while its keys leave memory
    /// free. `held` is its memory usage by kind, and `leads` is true for the leader.
    pub(super) fn check_memory(&mut self, member: usize, held: HeldMemory, is_rejecting: bool, leads: bool) {
        self.check_within_memory_limit(member, held, "while it runs");
        let lasting = HeldMemory { keys: held.keys + held.start, records: 0, log: 0, response: 0, ..held };
        let Some(memory) = self.memory_use_under_limit(member, Some(lasting)) else { return };
        self.counts.turns_short += u64::from(is_rejecting);
        let is_overrun =
            |limits: RunLimits| limits.overruns_small_member && limits.small_member == Some(member);
        if self.plan.limits.is_some_and(is_overrun) {
            self.check_burst(
                member,
                leads,
                held,
                MemoryUse { used: memory.used + held.log - held.freed, ..memory },
            );
        } else {
            self.filling.has_been_short |= is_rejecting;
        }
        let has_space = memory.needed() + memory.margin() / 2 < memory.limit;
        if self.condition_duration(member, is_rejecting && has_space) > NOTICE_MAX {
            self.violation(
                "C28",
                format!(
                    "member {member} refuses writes although its keys leave room: {held:?} of {}",
                    memory.limit
                ),
            );
        }
    }

    /// Checks that the keys and the log of the member with the smaller memory limit leave headroom for the entries that
    /// the leader keeps sending. Bulk deletes and snapshots may use that headroom, so the check ends once they can
    /// occur.
    fn check_burst(&mut self, member: usize, leads: bool, held: HeldMemory, memory: MemoryUse) {
        let is_only_growing =
            self.phase == RunPhase::Faults && !self.filling.has_been_short && self.counts.restored == 0;
        self.filling.has_small_member_led |= leads;
        if is_only_growing
            && !self.filling.has_small_member_led
            && memory.used + memory.margin() / BURST_PART > memory.limit
        {
            self.violation(
                "C28",
                format!("member {member} is killed by a burst of entries: {held:?} of {}", memory.limit),
            );
        }
    }

    /// Records the member's memory usage, and reports a violation if it exceeds the limit. `when` goes into the
    /// message.
    fn check_within_memory_limit(&mut self, member: usize, held: HeldMemory, when: &str) {
        let Some(MemoryUse { used, limit, .. }) = self.memory_use_under_limit(member, Some(held)) else {
            return;
        };
        self.machines[member].memory_needed = used + held.start;
        if used > limit {
            self.violation("C28", format!("member {member} is killed {when}: {held:?} of {limit}"));
        }
    }

    /// Checker C28: in a run with limits, the operator has emptied the store and written to it again by now.
    pub(super) fn check_store_emptied(&mut self) {
        let WayOut { step, from, rejections, .. } = self.filling.way_out;
        if self.plan.limits.is_some() && step != FillStep::Done {
            let keys = self.filling.keys;
            self.violation(
                "C28",
                format!("no way out: {step:?} at key {from} of {keys}, after {rejections} refused deletes"),
            );
        }
    }

    /// Lets a connected client do one thing in a run with limits. During the faults it fills the memory.
    /// Afterwards, client 0 empties the store.
    pub(super) fn fill_or_empty_store(&mut self, id: usize, limits: RunLimits) {
        if self.phase != RunPhase::Faults {
            if id == 0 {
                self.step_emptying_store(id, limits);
            }
        } else if self.calls_waiting(id) < self.plan.calls_at_once {
            let request = self.filling_request(id, limits);
            self.call(id, request);
        }
    }

    /// Builds a random request to fill the memory: mostly a transaction that grows the store, sometimes an ordinary
    /// request, and often a range delete once a member has rejected writes.
    fn filling_request(&mut self, id: usize, limits: RunLimits) -> RecordedRequest {
        let (client, FillState { keys, has_been_short, .. }) = (&mut self.clients[id], &mut self.filling);
        let dice = client.prng.below(100);
        if dice < 10 {
            return client.draw_request(&self.plan);
        }
        if dice < 50 && *has_been_short {
            let from = client.prng.below(*keys + 1);
            return delete(from, from + 1 + (*keys >> client.prng.below(6)));
        }
        let bytes = limits.bytes / REQUEST_PART;
        let (first, count, padding, value_bytes) = match limits.growth {
            GrowthKind::ShortKeys => (*keys, 24, 0, 1),
            GrowthKind::LongKeys => (*keys, 2, client.prng.below(bytes / 2), 1),
            GrowthKind::History => (0, 100, 0, 1),
            GrowthKind::Values => (client.prng.below(8), 1, 0, bytes),
        };
        *keys = (first + count).max(*keys);
        let value = client.value_of(value_bytes);
        let put = |number| {
            let key = [&key(number)[..], &vec![b'k'; padding as usize]].concat().into();
            RequestOp::Put(PutRequest { key, value: value.clone(), ..PutRequest::default() })
        };
        let mut success: Vec<RequestOp> = (first..first + count).map(put).collect();
        if dice == 99 && limits.growth == GrowthKind::ShortKeys {
            let all = RangeRequest { key: key(0), range_end: key(*keys), ..RangeRequest::default() };
            success.extend(vec![RequestOp::Range(all); 1 << client.prng.below(6)]);
        }
        RecordedRequest::Txn(TxnRequest { success, ..TxnRequest::default() })
    }

    /// Sends client `id`'s next request to empty the store, once the previous one has returned. It alternates between
    /// deleting keys and compacting, and ends with a put that must succeed.
    fn step_emptying_store(&mut self, id: usize, limits: RunLimits) {
        let (keys, way) = (self.filling.keys, &mut self.filling.way_out);
        let end = |way: &WayOut| way.from + 1 + (keys >> way.rejections.min(20));
        if let Some(call) = way.call.map(|call| &self.history.calls[call]) {
            if call.returned == SimTime::MAX {
                return;
            }
            way.call = None;
            let is_small = limits.small_member.is_some_and(|member| self.machines[member].life == call.life);
            // Another member may have more memory.
            if matches!(call.outcome, CallOutcome::Unknown)
                || is_small && matches!(call.outcome, CallOutcome::Rejected(DefiniteError::NoSpace))
            {
                let link = self.clients[id].link.expect("the client is connected");
                return self.hang_up(link, false);
            }
            way.step = match (way.step, &call.outcome) {
                (FillStep::Read, CallOutcome::Responded { .. }) => FillStep::Compact,
                (FillStep::Compact, _) if way.from >= keys => FillStep::Put,
                (FillStep::Compact, _) => FillStep::Delete,
                (FillStep::Delete, CallOutcome::Responded { .. }) => {
                    way.from = end(way);
                    // Deletes may have been rejected only until a stalled snapshot was aborted.
                    way.rejections = way.rejections.saturating_sub(u32::from(self.plan.has_stalled_reader));
                    FillStep::Compact
                }
                (FillStep::Delete, CallOutcome::Rejected(DefiniteError::NoSpace)) => {
                    way.rejections += 1;
                    self.counts.deletes_rejected += 1;
                    FillStep::Read
                }
                (FillStep::Put, CallOutcome::Responded { .. }) => FillStep::Done,
                (_, _) => FillStep::Read,
            };
        }
        let request = match way.step {
            FillStep::Read => RecordedRequest::Range(RangeRequest {
                key: key(0),
                count_only: true,
                ..RangeRequest::default()
            }),
            FillStep::Compact => RecordedRequest::Compact(CompactionRequest {
                revision: self.clients[id].latest,
                physical: true,
            }),
            FillStep::Delete => delete(0, end(way)),
            FillStep::Put => RecordedRequest::Put(PutRequest {
                key: key(0),
                value: self.clients[id].value_of(1),
                ..PutRequest::default()
            }),
            FillStep::Done => return,
        };
        way.call = Some(self.history.calls.len());
        self.call(id, request);
    }
}
