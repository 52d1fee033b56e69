//! A client that never reads its watches, lists and snapshots, in a run with small memory limits, and checker
//! C32.
//!
//! C32: what such a client keeps alive stays within the budget, and does not keep a member full. C28 counts
//! it as used memory at every turn.

use super::plan::RunPlan;
use super::{RunPhase, SECOND, World};
use crate::history::{RecordedRequest, SimTime};
use crate::injected_bug::InjectedBug;
use etchd_sequencer::node::View;
use etchd_state::api::codec::encode;
use etchd_state::api::requests::{
    CompactionRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
};
use etchd_stdx::limits::pinned::SNAPSHOT_STALL_SECONDS;
use etchd_stdx::limits::response::WHOLE_RECORDS_MAX;
use etchd_stdx::prng::Prng;
use etchd_stdx::types::Revision;

/// The bytes that the client accepts of each response.
const WINDOW_BYTES: u32 = 100;
/// The time for which a limit may be exceeded.
const EXCESS_MAX: SimTime = (SNAPSHOT_STALL_SECONDS + 2) * SECOND;

impl RunPlan {
    /// Adds a client that never reads its responses to some runs.
    pub(super) fn draw_stalled_reader(&mut self, prng: &mut Prng, bug: Option<InjectedBug>) {
        self.has_stalled_reader = bug.map_or(prng.chance(1, 2), |bug| bug == InjectedBug::M65);
        if self.has_stalled_reader {
            self.clients += 1;
            // Responses then wait in their calls, and use small parts of segments.
            (self.send.stream, self.send.stream_min) = (2 << 10, 1 << 10);
            self.record_segment_bytes <<= prng.below(3);
            self.calm_time += EXCESS_MAX;
        }
    }

    /// The number of the client that never reads, if the run has one.
    pub(super) fn stalled_reader(&self) -> Option<usize> {
        self.has_stalled_reader.then(|| self.clients - 1)
    }

    /// The flow-control window of a client's streams, in bytes.
    pub(super) fn window_of(&self, client: usize) -> u32 {
        if self.stalled_reader() == Some(client) { WINDOW_BYTES } else { self.window }
    }
}

impl World {
    /// Lets the stalled client open one more call that it never reads, or has client 0 overwrite or compact the
    /// data that those calls pin.
    pub(super) fn step_stalled_reader(&mut self, id: usize) {
        if self.phase != RunPhase::Faults {
            return;
        }
        let (key, range_end) =
            ("f".into(), if self.clients[id].prng.chance(1, 4) { "h" } else { "g" }.into());
        let (path, message) = match self.clients[id].prng.below(200) {
            0 => ("/etcdserverpb.Maintenance/Snapshot", Vec::new()),
            1..=10 => {
                let create = WatchCreateRequest { key, range_end, prev_kv: true, ..Default::default() };
                ("/etcdserverpb.Watch/Watch", encode(&WatchRequest::Create(create)))
            }
            11..=60 => {
                ("/etcdserverpb.KV/Range", encode(&RangeRequest { key, range_end, ..Default::default() }))
            }
            61..=90 if self.is_ready(0) => {
                let revision = self.clients[0].latest;
                self.call(0, RecordedRequest::Compact(CompactionRequest { revision, physical: false }));
                return self.flush(0);
            }
            91..=130 if self.is_ready(0) => {
                let value = self.clients[0].value_of(60);
                let put =
                    |key: String| PutRequest { key: key.into(), value: value.clone(), ..Default::default() };
                // A shorter list would be copied.
                let success =
                    (0..=WHOLE_RECORDS_MAX).map(|at| RequestOp::Put(put(format!("f{at}")))).collect();
                self.call(0, RecordedRequest::Txn(TxnRequest { success, ..TxnRequest::default() }));
                return self.flush(0);
            }
            _ => return,
        };
        let stream = self.send_request(id, path, &message);
        self.clients[id].wire().hold(stream, true);
    }

    /// Disconnects the stalled client, so that C24 finds anything that the member keeps of its calls.
    pub(super) fn disconnect_stalled_reader(&mut self) {
        if let Some(link) = self.plan.stalled_reader().and_then(|id| self.clients[id].link) {
            self.hang_up(link, true);
        }
    }

    /// Checker C32: once the faults have ended, clients do not keep too much compacted data in memory for long.
    /// `pinned` is the oldest revision that the member's clients still need, and `aborted` the number of responses that
    /// it has aborted.
    pub(super) fn check_pins(&mut self, member: usize, view: &View, pinned: Option<Revision>, aborted: u64) {
        let (machine, bytes) = (&mut self.machines[member], view.kv.orphans().bytes(false));
        self.counts.aborted = self.counts.aborted.max(aborted);
        let keeps_full = view.is_full() && pinned.is_some_and(|pinned| pinned < view.kv.compact_revision());
        // During the faults, a checkpoint on a stuck disk keeps segments alive, too.
        let is_beyond = self.phase != RunPhase::Faults && (keeps_full || bytes > machine.memory_limit / 2);
        machine.pinned_since = is_beyond.then(|| machine.pinned_since.unwrap_or(self.now));
        if machine.pinned_since.take_if(|since| self.now - *since > EXCESS_MAX).is_some() {
            self.violation(
                "C32",
                format!("clients of member {member} keep {bytes} bytes and revision {pinned:?} alive"),
            );
        }
    }
}
