//! The clients of a shard, and each one's share of the core and of the proposal pipeline.
//!
//! A client is a user, or else a name in a certificate together with an address, or else an address. Its
//! connections share what it gets.
//! Always true: a sole client may use the whole core, and nearly all credits. No client can take all of them.
//!
//! The Raft log is a single FIFO queue, so a share limits what a client may have in it:
//!
//! - **Credits.** A client may take seven for each one that is still free, which leaves some for a newcomer.
//!   Urgent requests may take fifteen.
//! - **A window of proposals**, while others are writing too. It scales with the latency of the fastest recent
//!   write: a fixed one would cost throughput on a slow disk, or add much latency on a fast one.
//! - **Apply work.** A small transaction can take long to apply. Each reply reports the work that its entry took,
//!   and a client with expensive entries may have fewer in flight.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::pace::PaceBucket;
use crate::front::peer::RemotePeer;
use crate::front::sequencer::{Credits, InFlight, InFlightBytes, SequencerLink};
use etchd_state::usage::{ClientTotals, UsageStats};
use etchd_stdx::limits::shares::{
    APPLY_UNITS_MAX, BYTE_NANOSECONDS, PROPOSAL_NANOSECONDS, SHARED_APPLY_UNITS_MAX, WINDOW_BYTES_MIN,
    WINDOW_PROPOSALS_MIN,
};
use etchd_stdx::limits::usage::NAME_BYTES_MAX;
use etchd_stdx::slab::{Slab, SlabKey};
use etchd_stdx::time::Monotonic;

/// Requests that a client may have outstanding for each credit that is still free, and likewise for bytes. A sole
/// client thus gets seven eighths of the credits, and some are always left for another one.
const CREDITS_FOR_EACH_FREE_ONE: usize = 7;
/// [`CREDITS_FOR_EACH_FREE_ONE`] for keepalives and other urgent requests. They overtake their client's other
/// requests, and still leave a sixteenth of the credits to other clients.
const URGENT_CREDITS_FOR_EACH_FREE_ONE: usize = 15;

/// A client of this shard. It is valid while the client has a connection here, or waits for the sequencer.
pub(crate) type ClientKey = SlabKey;

/// The name that identifies a connection's client: `user:NAME`, else `cn:NAME@ADDRESS`, else the address.
fn client_name(user: Option<&str>, peer: &RemotePeer) -> Vec<u8> {
    let cut = |name: &str| name.as_bytes()[..name.len().min(NAME_BYTES_MAX)].to_vec();
    let address = peer.address.as_deref().unwrap_or("local").as_bytes();
    match (user, peer.common_name.as_deref().filter(|name| !name.is_empty())) {
        (Some(user), _) => [b"user:", &cut(user)[..]].concat(),
        (None, Some(name)) => [b"cn:", &cut(name)[..], b"@", address].concat(),
        (None, None) => address.to_vec(),
    }
}

pub(super) struct ClientShare {
    pub totals: Arc<ClientTotals>,
    pub is_user: bool,
    connections: usize,
    /// All requests awaiting the sequencer's reply. `proposals` is the number of proposals among them.
    in_flight: InFlight,
    proposals: usize,
    /// The last turn in which the client's requests were handled, and their units of work in it.
    worked: (u64, u32),
    pub bucket: PaceBucket,
    /// The units of work that applying one of the client's recent proposals has taken, on average.
    apply_units: usize,
}

/// The shares of all clients.
#[derive(Default)]
pub(crate) struct ClientShares {
    clients: Slab<ClientShare>,
    by_name: BTreeMap<Arc<[u8]>, ClientKey>,
    turn: u64,
    /// True while several clients send requests to the member.
    pub(super) is_core_shared: bool,
    /// While several clients are writing: the proposals that each may have in flight, split evenly among its
    /// shards.
    window: Option<Credits>,
    /// The limit, if any, on the expected total apply work of a client's proposals in flight.
    apply_units_max: Option<usize>,
    /// The shortest time that a proposal took since the shares were last adapted, in nanoseconds.
    quickest: Option<u64>,
    /// The first two clients that have proposed since then.
    writers: Vec<Arc<[u8]>>,
}

impl ClientShares {
    #[inline]
    pub(super) fn get(&self, client: ClientKey) -> Option<&ClientShare> {
        self.clients.get(client)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, client: ClientKey) -> Option<&mut ClientShare> {
        self.clients.get_mut(client)
    }

    /// Counts a connection for its client, which is `user` or else derived from `peer`, and is created if it is
    /// new. Returns the client's key and its usage totals.
    pub(crate) fn join(
        &mut self,
        user: Option<&str>,
        peer: &RemotePeer,
        usage_stats: &UsageStats,
        now: Monotonic,
    ) -> (ClientKey, Arc<ClientTotals>) {
        let name = client_name(user, peer);
        let key = self.by_name.get(&name[..]).copied().unwrap_or_else(|| {
            let totals = usage_stats.client(&name, now);
            let name = Arc::clone(totals.name());
            let share = ClientShare {
                totals,
                is_user: user.is_some(),
                connections: 0,
                in_flight: InFlight::default(),
                proposals: 0,
                worked: (0, 0),
                bucket: PaceBucket::default(),
                apply_units: 0,
            };
            let key = self.clients.insert(share);
            self.by_name.insert(name, key);
            key
        });
        let share = self.clients.get_mut(key).expect("a name leads to its client");
        share.connections += 1;
        (key, Arc::clone(&share.totals))
    }

    /// Removes a connection from its client.
    pub(crate) fn leave(&mut self, client: ClientKey) {
        self.clients.get_mut(client).expect("a client with a connection is there").connections -= 1;
        self.remove_if_unused(client);
    }

    /// Removes a client that has no connection and no request in flight.
    fn remove_if_unused(&mut self, client: ClientKey) {
        let is_gone = |share: &ClientShare| share.connections == 0 && share.in_flight.requests == 0;
        if self.clients.get(client).is_some_and(is_gone) {
            let share = self.clients.remove(client).expect("it was just seen");
            self.by_name.remove(share.totals.name());
        }
    }

    /// Counts a request to the sequencer as in flight for its client. A proposal also marks the client as a writer.
    #[inline]
    pub(super) fn record_request(&mut self, client: ClientKey, bytes: InFlightBytes) {
        let Some(share) = self.clients.get_mut(client) else { return };
        share.in_flight.add(bytes);
        if bytes.payload > 0 {
            share.proposals += 1;
            if share.proposals == 1 {
                share.totals.update_writing_shards(true);
            }
            let name = share.totals.name();
            if self.writers.len() < 2 && self.writers.first().is_none_or(|first| !Arc::ptr_eq(first, name)) {
                self.writers.push(Arc::clone(name));
            }
        }
    }

    /// Records the sequencer's reply to a request. `nanoseconds` is its latency, and `units` the sequencer's work
    /// for it. The client is forgotten if it has no connection or request left.
    #[inline]
    pub(super) fn note_response(
        &mut self,
        client: ClientKey,
        bytes: InFlightBytes,
        nanoseconds: u64,
        units: u32,
    ) {
        let Some(share) = self.clients.get_mut(client) else { return };
        share.in_flight.remove(bytes);
        if bytes.payload > 0 {
            share.apply_units = (share.apply_units + units as usize) / 2;
            share.proposals -= 1;
            if share.proposals == 0 {
                share.totals.update_writing_shards(false);
            }
            self.quickest = Some(self.quickest.map_or(nanoseconds, |quickest| quickest.min(nanoseconds)));
        }
        if share.connections == 0 {
            self.remove_if_unused(client);
        }
    }

    /// True if the client may send another request to the sequencer.
    #[inline]
    pub(crate) fn has_space(&self, client: ClientKey, link: &SequencerLink) -> bool {
        let Some(share) = self.clients.get(client) else { return link.has_credit() };
        self.has_credit(share, link, CREDITS_FOR_EACH_FREE_ONE)
            && self.apply_units_max.is_none_or(|most| share.proposals * share.apply_units < most)
            && self.window.is_none_or(|window| {
                let parts = share.totals.writing_shards();
                share.proposals * parts < window.requests
                    && share.in_flight.payload_bytes * parts < window.bytes
            })
    }

    /// True if the client may send an urgent request, such as a keepalive, to the sequencer. Urgent requests have a
    /// higher in-flight limit, and ignore the limits on proposals.
    pub(crate) fn may_send_urgent(&self, client: ClientKey, link: &SequencerLink) -> bool {
        self.clients
            .get(client)
            .is_some_and(|share| self.has_credit(share, link, URGENT_CREDITS_FOR_EACH_FREE_ONE))
    }

    /// True if the client has fewer than `for_each_free_one` requests in flight for each one that the shard may still
    /// send to the sequencer, and likewise for bytes.
    #[inline]
    fn has_credit(&self, share: &ClientShare, link: &SequencerLink, for_each_free_one: usize) -> bool {
        let free = link.free();
        share.in_flight.requests < for_each_free_one * free.requests
            && share.in_flight.bytes < for_each_free_one * free.bytes
    }

    /// Starts a new event loop turn, in which each client's work counts from zero.
    pub(super) fn begin_turn(&mut self) {
        self.turn += 1;
    }

    /// The units of work that the client's requests have taken in this turn.
    #[inline]
    pub(super) fn units_in_turn(&self, client: ClientKey) -> u32 {
        self.clients.get(client).filter(|share| share.worked.0 == self.turn).map_or(0, |share| share.worked.1)
    }

    /// Records work for the client's requests in this turn.
    #[inline]
    pub(super) fn record_work(&mut self, client: ClientKey, units: u32) {
        if let Some(ClientShare { worked, .. }) = self.clients.get_mut(client)
            && units > 0
        {
            *worked = (self.turn, units.saturating_add(if worked.0 == self.turn { worked.1 } else { 0 }));
        }
    }

    /// The divisor that gives a connection's fair share of memory: clients times this client's connections.
    pub(crate) fn memory_share_divisor(&self, client: ClientKey) -> usize {
        (self.clients.len() * self.clients.get(client).map_or(1, |share| share.connections)).max(1)
    }

    /// Takes the names of the first two clients that have proposed since the last call. Two are enough to show
    /// contention for the log.
    pub(crate) fn take_writers(&mut self) -> Vec<Arc<[u8]>> {
        std::mem::take(&mut self.writers)
    }

    /// Recomputes each client's limits on proposals in flight, from the latency of the fastest write since the last
    /// call. The flags say whether several clients compete for this core and for the Raft log.
    pub(crate) fn adapt(&mut self, is_core_shared: bool, is_log_shared: bool) {
        self.is_core_shared = is_core_shared;
        let window = self.quickest.take().map(|quickest| Credits {
            requests: WINDOW_PROPOSALS_MIN.max((quickest / PROPOSAL_NANOSECONDS) as usize),
            bytes: WINDOW_BYTES_MIN.max((quickest / BYTE_NANOSECONDS) as usize),
        });
        // While no write completes, a window helps no other client, and would hold back this client's reads.
        self.apply_units_max =
            window.map(|_| if is_log_shared { SHARED_APPLY_UNITS_MAX } else { APPLY_UNITS_MAX });
        self.window = if is_log_shared { window } else { None };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proposal(payload: usize) -> InFlightBytes {
        InFlightBytes { payload, response: 0 }
    }

    #[test]
    fn a_client_is_its_user_or_its_certificate_and_address_or_its_address() {
        let far = RemotePeer { address: Some("10.0.0.1".into()), ..RemotePeer::default() };
        let certified = RemotePeer { common_name: Some("api".into()), ..far.clone() };
        assert_eq!(client_name(Some("anna"), &certified), b"user:anna");
        assert_eq!(client_name(None, &certified), b"cn:api@10.0.0.1");
        assert_eq!(client_name(None, &far), b"10.0.0.1");
        assert_eq!(client_name(None, &RemotePeer::default()), b"local");
    }

    #[test]
    fn a_client_that_has_gone_keeps_its_share_until_its_requests_get_responses() {
        let (usage_stats, now) = (UsageStats::default(), Monotonic(0));
        let mut shares = ClientShares::default();
        let (first, _) = shares.join(None, &RemotePeer::default(), &usage_stats, now);
        shares.record_request(first, proposal(10));
        shares.leave(first);
        assert_eq!(shares.join(None, &RemotePeer::default(), &usage_stats, now).0, first);
        shares.leave(first);
        shares.note_response(first, proposal(10), 0, 0);
        assert!(shares.clients.is_empty() && shares.by_name.is_empty());
    }

    #[test]
    fn connections_on_more_shards_give_no_larger_window() {
        let (usage_stats, link) = (UsageStats::default(), SequencerLink::new(0));
        let mut shards = [ClientShares::default(), ClientShares::default()];
        let clients = shards.each_mut().map(|shares| {
            shares.quickest = Some(0);
            shares.adapt(false, true);
            let (client, _) = shares.join(None, &RemotePeer::default(), &usage_stats, Monotonic(0));
            (0..WINDOW_PROPOSALS_MIN / 2).for_each(|_| shares.record_request(client, proposal(1)));
            client
        });
        assert!(!shards[0].has_space(clients[0], &link));
        (0..WINDOW_PROPOSALS_MIN / 2).for_each(|_| shards[1].note_response(clients[1], proposal(1), 0, 0));
        assert!(shards[0].has_space(clients[0], &link));
    }

    #[test]
    fn the_window_grows_with_the_time_of_the_quickest_write() {
        let usage_stats = UsageStats::default();
        let mut shares = ClientShares::default();
        let (client, _) = shares.join(None, &RemotePeer::default(), &usage_stats, Monotonic(0));
        let mut window_after = |times: &[u64], is_shared| {
            for nanoseconds in times {
                shares.record_request(client, proposal(1));
                shares.note_response(client, proposal(1), *nanoseconds, 0);
            }
            shares.adapt(false, is_shared);
            shares.window.map(|window| window.requests)
        };
        assert_eq!(window_after(&[1_000], false), None);
        assert_eq!(window_after(&[1_000], true), Some(WINDOW_PROPOSALS_MIN));
        assert_eq!(window_after(&[9_000, 2_000, 5_000].map(|n| n * PROPOSAL_NANOSECONDS), true), Some(2_000));
        assert_eq!(window_after(&[], true), None);
    }
}
