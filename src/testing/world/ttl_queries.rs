//! LeaseTimeToLive calls that follow a grant or a revocation at once, when a deposed leader would get them
//! wrong. Checker C7 validates the responses.

use super::{RunPhase, World, responses};
use crate::history::{RecordedRequest, TtlQuery};
use etchd_state::api::codec::encode;
use etchd_state::api::requests::{LeaseRevokeRequest, LeaseTimeToLiveRequest};
use etchd_stdx::types::LeaseId;

const PATH: &str = "/etcdserverpb.Lease/LeaseTimeToLive";

impl World {
    /// Makes the clients revoke one existing lease right after an election, while the old leader may not know that it
    /// was deposed. Only in the fault phase of clusters with operator calls.
    pub(super) fn revoke_at_new_leader(&mut self) {
        if !self.plan.has_errands || self.phase != RunPhase::Faults || !self.plan.has_peers() {
            return;
        }
        let is_alive =
            |id: &LeaseId| self.truth.leases.iter().any(|life| life.id == *id && life.gone.is_none());
        let mut leases = self.clients.iter().flat_map(|client| &client.leases).copied();
        let Some(id) = leases.find(is_alive) else { return };
        for client in 0..self.clients.len() {
            if self.is_ready(client) && self.plan.guest() != Some(client) {
                self.call(client, RecordedRequest::Revoke(LeaseRevokeRequest { id }));
                self.flush(client);
            }
        }
    }

    /// Has the clients query a lease that was just granted or revoked. Any of them may be at a deposed leader.
    pub(super) fn query_ttl(&mut self, lease: LeaseId) {
        if self.plan.has_errands && self.phase == RunPhase::Faults {
            (0..self.clients.len()).for_each(|client| self.send_ttl_query(client, lease));
        }
    }

    /// Sends a LeaseTimeToLive call, unless the client is not ready or is the restricted one.
    fn send_ttl_query(&mut self, client: usize, lease: LeaseId) {
        let Some(link) = self.clients[client].link else { return };
        if !self.is_ready(client) || self.plan.guest() == Some(client) {
            return;
        }
        let stream =
            self.send_request(client, PATH, &encode(&LeaseTimeToLiveRequest { id: lease, keys: false }));
        self.clients[client].errands.insert(stream, PATH);
        self.clients[client].ttl_queries.insert((link, stream), (lease, self.now));
        self.flush(client);
    }

    /// If `stream` carries one of the client's LeaseTimeToLive queries, records in the history whether the response
    /// says that the lease exists.
    pub(super) fn record_ttl(&mut self, client: usize, stream: u32, message: &[u8]) {
        let client = &mut self.clients[client];
        if let Some((lease, sent)) = client.link.and_then(|link| client.ttl_queries.remove(&(link, stream))) {
            let exists = responses::granted_ttl(message) > 0;
            self.history.ttl_queries.push(TtlQuery { lease, sent, returned: self.now, exists });
        }
    }
}
