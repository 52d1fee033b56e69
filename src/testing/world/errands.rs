//! The calls of operators and their tools, which overlap and are cancelled like those of clients.
//!
//! No checker inspects their responses. C24 reports the calls that never get one.

use super::contests::contest_name;
use super::plan::RunPlan;
use super::{MILLI, RunPhase, World, WorldEvent};
use crate::injected_bug::InjectedBug;
use etchd_state::api::codec::encode;
use etchd_state::api::requests::{
    HashKvRequest, LeaderRequest, LeaseTimeToLiveRequest, MemberListRequest, MemberPromoteRequest,
    MemberUpdateRequest, MoveLeaderRequest,
};
use etchd_stdx::prng::Prng;

/// The largest number of calls that are made at once.
const CALLS_MAX: u64 = 8;
/// The one call that only its client ends.
const OBSERVE: &str = "/v3electionpb.Election/Observe";

impl RunPlan {
    /// Decides at random whether the run includes administrative RPCs, such as Status and MoveLeader.
    pub(super) fn draw_operator_calls(&mut self, prng: &mut Prng, injected_bug: Option<InjectedBug>) {
        self.has_errands =
            injected_bug.map_or(self.greed == 0 && prng.chance(1, 2), |bug| bug == InjectedBug::M47);
    }
}

impl World {
    /// During the fault phase, sends a burst of operator calls of one kind through a random client, and schedules
    /// the next burst.
    pub(super) fn send_operator_calls(&mut self) {
        if self.phase != RunPhase::Faults {
            return;
        }
        let pause = self.later.below(self.plan.election);
        self.after(pause, WorldEvent::Errands);
        let id = self.later.below(self.clients.len() as u64) as usize;
        let Some(link) = self.clients[id].link else {
            return;
        };
        if !self.is_ready(id) || self.plan.guest() == Some(id) {
            return;
        }
        let kind = self.later.below(16);
        for _ in 0..=self.later.below(CALLS_MAX) {
            let (path, message) = self.draw_operator_call(kind, id);
            let stream = self.send_request(id, path, &message);
            self.clients[id].errands.insert(stream, path);
            self.counts.errands += 1;
            if path == OBSERVE || self.later.chance(1, 2) {
                let most = if self.later.chance(1, 2) { 20 * MILLI } else { 3 * self.plan.election };
                let timeout = self.later.below(most);
                self.after(timeout, WorldEvent::Timeout { client: id, link, stream });
            }
        }
        self.flush(id);
    }

    /// Builds the gRPC path and the encoded request of an operator's call, with random arguments. `kind`, below 16,
    /// selects the RPC. A kind that the plan does not allow becomes a Status call.
    fn draw_operator_call(&mut self, kind: u64, client: usize) -> (&'static str, Vec<u8>) {
        let member = &self.members[self.later.below(self.members.len() as u64) as usize];
        let (id, peer_urls) = (member.id, member.peer_urls.clone());
        let election = || encode(&LeaderRequest { name: contest_name(1).into() });
        // The other kinds of run check guarantees that a leader change may break.
        let may_move = !self.plan.is_steady && self.plan.outage.is_none();
        match kind {
            0..=3 if may_move => {
                ("/etcdserverpb.Maintenance/MoveLeader", encode(&MoveLeaderRequest { target_id: id }))
            }
            4 if self.plan.defragments => ("/etcdserverpb.Maintenance/Defragment", Vec::new()),
            5 => ("/etcdserverpb.Maintenance/Alarm", Vec::new()),
            6 => {
                let revision = self.later.below(self.clients[client].latest as u64 + 2) as i64;
                ("/etcdserverpb.Maintenance/HashKV", encode(&HashKvRequest { revision }))
            }
            7 => ("/etcdserverpb.Cluster/MemberList", encode(&MemberListRequest { linearizable: true })),
            8 => ("/etcdserverpb.Cluster/MemberUpdate", encode(&MemberUpdateRequest { id, peer_urls })),
            9 if !(member.is_learner && self.plan.only_learners_join) => {
                ("/etcdserverpb.Cluster/MemberPromote", encode(&MemberPromoteRequest { id }))
            }
            10 => ("/etcdserverpb.Lease/LeaseLeases", Vec::new()),
            11 | 12 => {
                let id = self.clients[client].leases.last().copied().unwrap_or(7);
                let request = LeaseTimeToLiveRequest { id, keys: self.later.chance(1, 2) };
                ("/etcdserverpb.Lease/LeaseTimeToLive", encode(&request))
            }
            13 => ("/v3electionpb.Election/Leader", election()),
            14 => (OBSERVE, election()),
            _ => ("/etcdserverpb.Maintenance/Status", Vec::new()),
        }
    }

    /// Checker C24: at the end of a run, each operator call has got its response, or was cancelled.
    pub(super) fn check_operator_calls(&mut self) {
        if let Some(path) = self.clients.iter().flat_map(|client| client.errands.values()).next() {
            self.violation("C24", format!("a call of {path} has never been answered"));
        }
    }
}
