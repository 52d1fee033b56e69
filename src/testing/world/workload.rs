//! The requests of the clients: random requests from the seed, over a small key space.

use bytes::Bytes;

use super::client::SimClient;
use super::plan::RunPlan;
use super::watch_style::WatchStyle;
use super::{SECOND, World};
use crate::history::RecordedRequest;
use etchd_state::api::requests::{
    CompactionRequest, Compare, CompareOperand, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest,
    Permission, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchFilters,
};
use etchd_stdx::prng::Prng;

/// The lease ids of a client begin at its number times this.
const LEASES_PER_CLIENT: i64 = 1_000_000;
/// The maximum number of floods in a run. Their responses are kept until the checkers have run.
const FLOODS_MAX: u64 = 4;
/// The largest number of watches that a client keeps open.
const WATCHES_MAX: usize = 6;

pub(super) fn key(number: u64) -> Bytes {
    format!("k{number:03}").into()
}

fn draw_key(prng: &mut Prng, plan: &RunPlan) -> Bytes {
    key(prng.below(plan.keys))
}

/// Picks a random `(key, range_end)`: one key, some keys, all keys, or all keys from one on.
fn draw_key_range(prng: &mut Prng, plan: &RunPlan) -> (Bytes, Bytes) {
    match prng.below(6) {
        0..=2 => (draw_key(prng, plan), Bytes::new()),
        3 => (draw_key(prng, plan), Bytes::from_static(b"\0")),
        4 => {
            let from = prng.below(plan.keys);
            let span = 1 + prng.below(plan.keys);
            (key(from), key(from + span))
        }
        _ => (Bytes::from_static(b"k"), Bytes::from_static(b"l")),
    }
}

impl SimClient {
    /// A value that no other put has.
    fn value(&mut self, plan: &RunPlan) -> Bytes {
        self.value_of(plan.value_bytes)
    }

    /// A unique value, padded to a random length below `bytes`.
    pub(super) fn value_of(&mut self, bytes: u64) -> Bytes {
        self.next_value += 1;
        let mut value = format!("{}-{}.", self.id, self.next_value).into_bytes();
        let length = self.prng.below(bytes) as usize;
        value.resize(value.len().max(length), b'x');
        value.into()
    }

    /// Draws a put of a unique value, sometimes with one of the client's leases.
    fn draw_put(&mut self, plan: &RunPlan, key: Bytes) -> PutRequest {
        let leased = !self.leases.is_empty() && self.prng.chance(1, 3);
        let lease = if leased { self.leases[self.prng.below(self.leases.len() as u64) as usize] } else { 0 };
        let (value, prev_kv) = (self.value(plan), self.prng.chance(1, 3));
        PutRequest { key, value, lease, prev_kv, ..PutRequest::default() }
    }

    /// Draws a range with random options: mostly at the current revision, sometimes at a past or future one.
    fn draw_range(&mut self, plan: &RunPlan) -> RangeRequest {
        let (key, range_end) = draw_key_range(&mut self.prng, plan);
        let prng = &mut self.prng;
        let revision = match prng.below(8) {
            0..=4 => 0,
            5 | 6 => self.latest - prng.below(30.min(self.latest as u64)) as i64,
            _ => self.latest + 1 + prng.below(20) as i64,
        };
        RangeRequest {
            key,
            range_end,
            revision,
            limit: if prng.chance(1, 4) { 1 + prng.below(4) as i64 } else { 0 },
            sort_order: if prng.chance(1, 5) { 2 } else { 0 },
            serializable: prng.chance(1, 4),
            keys_only: prng.chance(1, 8),
            count_only: prng.chance(1, 8),
            max_mod_revision: if prng.chance(1, 10) { self.latest } else { 0 },
            ..RangeRequest::default()
        }
    }

    fn draw_compare(&mut self, plan: &RunPlan) -> Compare {
        let key = draw_key(&mut self.prng, plan);
        let number = self.prng.below(4) as i64;
        let revision = self.latest - self.prng.below(6.min(self.latest as u64)) as i64;
        let (target, operand) = match self.prng.below(5) {
            0 => (0, CompareOperand::Version(number)),
            1 => (1, CompareOperand::CreateRevision(if number == 0 { 0 } else { revision })),
            2 => (2, CompareOperand::ModRevision(revision)),
            3 => (3, CompareOperand::Value(format!("{}-{}.", self.id, self.next_value).into())),
            _ => (4, CompareOperand::Lease(self.leases.last().copied().unwrap_or(0))),
        };
        Compare { result: self.prng.below(4) as i32, target, key, operand, range_end: Bytes::new() }
    }

    /// Picks up to three random operations for a transaction branch. No two write the same key.
    fn draw_ops(&mut self, plan: &RunPlan) -> Vec<RequestOp> {
        let first = self.prng.below(plan.keys);
        let count = self.prng.below(4).min(plan.keys);
        let mut ops = Vec::new();
        for number in 0..count {
            let key = key((first + number) % plan.keys);
            ops.push(match self.prng.below(4) {
                0 => RequestOp::DeleteRange(DeleteRangeRequest {
                    key,
                    range_end: Bytes::new(),
                    prev_kv: self.prng.chance(1, 2),
                }),
                1 => {
                    let range = self.draw_range(plan);
                    RequestOp::Range(RangeRequest { max_mod_revision: 0, ..range })
                }
                _ => RequestOp::Put(self.draw_put(plan, key)),
            });
        }
        ops
    }

    fn draw_txn(&mut self, plan: &RunPlan) -> TxnRequest {
        let compare = (0..self.prng.below(3)).map(|_| self.draw_compare(plan)).collect();
        TxnRequest { compare, success: self.draw_ops(plan), failure: self.draw_ops(plan) }
    }

    /// A read-only transaction that compares a value, so that the server may have to wait for the disk before it can
    /// pick a branch.
    fn conditional_read(&mut self, plan: &RunPlan) -> TxnRequest {
        let compare =
            Compare { target: 3, operand: CompareOperand::Value(Bytes::new()), ..self.draw_compare(plan) };
        let range = RangeRequest { revision: 0, max_mod_revision: 0, ..self.draw_range(plan) };
        let ops = vec![RequestOp::Range(range)];
        TxnRequest { compare: vec![compare], success: ops.clone(), failure: ops }
    }

    /// Draws any unary request, including some that have to fail.
    pub(super) fn draw_request(&mut self, plan: &RunPlan) -> RecordedRequest {
        let has_files = plan.memory_budget.is_some();
        if has_files && self.prng.chance(1, 6) {
            return RecordedRequest::Txn(self.conditional_read(plan));
        }
        if plan.compact_every > 0 && self.prng.chance(1, plan.compact_every) {
            let revision = match self.prng.below(8) {
                0 => self.latest,
                1 => self.latest + 1_000,
                2..=4 if has_files => self.latest,
                _ => 1 + self.prng.below(self.latest as u64) as i64,
            };
            return RecordedRequest::Compact(CompactionRequest {
                revision,
                physical: self.prng.chance(1, 3),
            });
        }
        match self.prng.below(20) {
            0..=7 => {
                let key = draw_key(&mut self.prng, plan);
                RecordedRequest::Put(self.draw_put(plan, key))
            }
            8..=12 => RecordedRequest::Range(self.draw_range(plan)),
            13 | 14 => {
                let (key, range_end) = draw_key_range(&mut self.prng, plan);
                RecordedRequest::Delete(DeleteRangeRequest {
                    key,
                    range_end,
                    prev_kv: self.prng.chance(1, 2),
                })
            }
            15..=17 => RecordedRequest::Txn(self.draw_txn(plan)),
            18 => {
                // Some grants reuse the id of a lease that may still exist.
                let known = self.leases.last().copied().filter(|_| self.prng.chance(1, 8));
                self.next_lease += 1;
                let id = known.unwrap_or((self.id as i64 + 1) * LEASES_PER_CLIENT + self.next_lease);
                let is_long = plan.notes_lease_times.is_some() || plan.is_steady && plan.has_contests;
                let seconds = (plan.election / SECOND) as i64 * if is_long { 6 } else { 1 };
                RecordedRequest::Grant(LeaseGrantRequest::new(seconds * (1 + self.prng.below(4) as i64), id))
            }
            _ => match self.leases.first().copied() {
                Some(id) => {
                    if self.prng.chance(1, 2) {
                        self.leases.remove(0);
                    }
                    RecordedRequest::Revoke(LeaseRevokeRequest { id })
                }
                // No client ever grants this id.
                None => RecordedRequest::Revoke(LeaseRevokeRequest { id: 7 }),
            },
        }
    }

    /// A random Range, Put, DeleteRange or Txn for the client with restricted permissions. Half of the transactions are
    /// nested.
    fn guest_request(&mut self, plan: &RunPlan) -> RecordedRequest {
        let is_about_keys = |request: &RecordedRequest| {
            matches!(
                request,
                RecordedRequest::Range(_)
                    | RecordedRequest::Put(_)
                    | RecordedRequest::Delete(_)
                    | RecordedRequest::Txn(_)
            )
        };
        let request = std::iter::repeat_with(|| self.draw_request(plan)).find(is_about_keys);
        match request.expect("it goes on until there is one") {
            RecordedRequest::Txn(inner) if self.prng.chance(1, 2) => {
                let success = vec![RequestOp::Txn(inner)];
                RecordedRequest::Txn(TxnRequest { success, ..TxnRequest::default() })
            }
            request => request,
        }
    }

    /// Draws a watch that starts now, in the past (which may be compacted) or in the future. `World::open_watch` sets
    /// its id.
    fn draw_watch_request(&mut self, plan: &RunPlan) -> WatchCreateRequest {
        let (key, range_end) = draw_key_range(&mut self.prng, plan);
        let prng = &mut self.prng;
        let start_revision = match prng.below(6) {
            0 | 1 => 0,
            2 | 3 => self.latest - prng.below(40.min(self.latest as u64)) as i64,
            4 if prng.chance(1, 2) => self.compacted_at,
            4 => 1,
            _ => self.latest + prng.below(20) as i64,
        };
        WatchCreateRequest {
            key,
            range_end,
            start_revision,
            progress_notify: prng.chance(1, 3),
            filters: WatchFilters {
                no_put: prng.chance(1, 10),
                no_delete: prng.chance(1, 10),
                has_unknown: false,
            },
            prev_kv: prng.chance(1, 2),
            watch_id: 0,
            fragment: prng.chance(1, 3),
        }
    }
}

impl World {
    /// Reopens client `id`'s closed watches. Then, unless the traffic has ended or is paused, performs one random
    /// action that fits the client's role in the plan.
    pub(super) fn do_client_work(&mut self, id: usize) {
        while let Some(request) = self.take_watch_to_resume(id) {
            self.open_watch(id, request);
        }
        if !self.is_working() {
            return;
        }
        if self.plan.stalled_reader() == Some(id) {
            return self.step_stalled_reader(id);
        }
        if let Some(limits) = self.plan.limits {
            return self.fill_or_empty_store(id, limits);
        }
        if self.plan.greed > 0 {
            let calls = if id == 0 { 1 } else { self.plan.greed };
            for _ in self.calls_waiting(id)..calls {
                let client = &mut self.clients[id];
                let put = PutRequest {
                    key: draw_key(&mut client.prng, &self.plan),
                    value: client.value(&self.plan),
                    ..PutRequest::default()
                };
                self.counts.greedy_calls += u64::from(id > 0);
                self.call(id, RecordedRequest::Put(put));
            }
            return;
        }
        if self.calls_waiting(id) < self.plan.calls_at_once
            && let Some(request) = self.take_retry(id)
        {
            self.call(id, request);
            return;
        }
        if let Some(guest) = self.truth.guest.as_ref().filter(|guest| guest.client == id) {
            let client = &mut self.clients[id];
            let may_watch = self.plan.revokes && client.watches.len() < WATCHES_MAX;
            if may_watch && client.prng.chance(1, 10) {
                let mut request = client.draw_watch_request(&self.plan);
                // Any watch is accepted until authentication is enabled.
                if guest.since.is_some() || client.prng.chance(1, 2) {
                    Permission { key: request.key, range_end: request.range_end, .. } =
                        guest.grants[client.prng.below(guest.grants.len() as u64) as usize].clone();
                }
                self.open_watch(id, request);
            } else if self.plan.revokes && client.prng.chance(1, 20) {
                self.request_progress(id);
            } else if self.calls_waiting(id) < self.plan.calls_at_once {
                let request = self.clients[id].guest_request(&self.plan);
                self.call(id, request);
            }
            return;
        }
        if self.plan.has_contests && self.clients[id].prng.chance(1, 3) {
            return self.step_contender(id);
        }
        let dice = self.clients[id].prng.below(100);
        let watches = self.clients[id].watches.len();
        match dice {
            0..=5 if watches < WATCHES_MAX => {
                let request = self.clients[id].draw_watch_request(&self.plan);
                self.open_watch(id, request);
            }
            6 | 7 if watches > 0 && self.clients[id].watch_style != WatchStyle::NeverResumes => {
                let client = &mut self.clients[id];
                let nth = client.prng.below(watches as u64) as usize;
                let watch_id = *client.watches.keys().nth(nth).expect("counted above");
                self.cancel_watch(id, watch_id);
            }
            8..=13 => self.request_progress(id),
            14..=17 if self.plan.stalls => {
                let calm = self.phase != super::RunPhase::Faults;
                let held =
                    !calm && (!self.is_held(id) || self.clients[id].watch_style == WatchStyle::Sleeper);
                self.hold_watches(id, held);
            }
            18 => self.pause_reading(id),
            99 if self.plan.defragments => self.defragment(id),
            98 if self.plan.flood > 0
                && self.counts.floods < FLOODS_MAX
                && self.calls_waiting(id) <= self.plan.calls_at_once =>
            {
                self.flood(id)
            }
            19..=25 => {
                let client = &mut self.clients[id];
                if !client.leases.is_empty() {
                    let nth = client.prng.below(client.leases.len() as u64) as usize;
                    let lease = client.leases[nth];
                    if client.prng.chance(1, 10) {
                        client.leases.remove(nth);
                    }
                    self.send_keepalive(id, lease);
                }
            }
            _ if self.calls_waiting(id) < self.plan.calls_at_once => {
                let request = self.clients[id].draw_request(&self.plan);
                self.call(id, request);
            }
            _ => {}
        }
    }
}
