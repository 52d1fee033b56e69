//! The counters of the shards. The metrics show the sums over all shards.

use std::time::Duration;

use crate::status::http::HealthCounters;
use etchd_clients::front::{self, ClientCount, RpcCounts, RpcDurations};
use etchd_clients::watch;
use etchd_protocol::session::ClientLimit;
use etchd_state::api::rpcs::Rpc;
use etchd_stdx::histogram::Histogram;

/// The counters of a shard.
#[derive(Clone)]
pub struct ShardCounts {
    /// The number of calls by RPC, in the order of [`Rpc::ALL`].
    pub calls: Vec<RpcCounts>,
    /// The duration of requests by RPC. Empty if it is not measured.
    pub seconds: Vec<Histogram>,
    /// The duration of requests by RPC, in etcd's buckets.
    pub durations: Vec<RpcDurations>,
    /// The number of requests by kind of client.
    pub clients: Vec<ClientCount>,
    /// The bytes of messages from clients.
    pub received_bytes: u64,
    /// The bytes of messages to clients.
    pub sent_bytes: u64,
    /// How often clients have reached each limit, in the order of [`ClientLimit::ALL`].
    pub bounds_reached: [u64; ClientLimit::ALL.len()],
    /// The bytes held for clients: requests in progress, and unsent responses.
    pub held_bytes: usize,
    /// The number of proposals in flight.
    pub outstanding: usize,
    /// The number of proposals that have failed.
    pub proposals_failed: u64,
    /// The number of requests and watches rejected by a per-client limit.
    pub over_limits: u64,
    /// The total time for which greedy clients were throttled.
    pub paused: Duration,
    /// The counters of watches.
    pub watch: watch::WatchCounts,
    /// The results of health requests.
    pub health: HealthCounters,
    /// The durations of the event loop's turns.
    pub turn_seconds: Histogram,
    /// The number of major page faults on the cores' threads.
    pub major_faults: u64,
}

impl ShardCounts {
    /// The counters of a core without clients.
    pub fn none() -> ShardCounts {
        ShardCounts {
            calls: vec![RpcCounts::default(); Rpc::ALL.len()],
            seconds: Vec::new(),
            durations: Rpc::ALL.iter().map(|rpc| RpcDurations::of(*rpc)).collect(),
            clients: Vec::new(),
            received_bytes: 0,
            sent_bytes: 0,
            bounds_reached: [0; ClientLimit::ALL.len()],
            held_bytes: 0,
            outstanding: 0,
            proposals_failed: 0,
            over_limits: 0,
            paused: Duration::ZERO,
            watch: watch::WatchCounts::default(),
            health: HealthCounters::default(),
            // From 16 us to half a second.
            turn_seconds: Histogram::doubling(0.001 / 64.0, 16),
            major_faults: 0,
        }
    }

    /// Adds the counters of another shard.
    pub fn add(&mut self, other: &ShardCounts) {
        for (calls, more) in self.calls.iter_mut().zip(&other.calls) {
            calls.add(more);
        }
        if self.seconds.is_empty() {
            self.seconds = vec![front::default_seconds_histogram(); other.seconds.len()];
        }
        self.seconds.iter_mut().zip(&other.seconds).for_each(|(seconds, more)| seconds.merge(more));
        self.durations.iter_mut().zip(&other.durations).for_each(|(durations, more)| durations.add(more));
        for more in &other.clients {
            let is_same =
                |count: &&mut ClientCount| count.is_unary == more.is_unary && count.version == more.version;
            match self.clients.iter_mut().find(is_same) {
                Some(count) => count.requests += more.requests,
                None => self.clients.push(more.clone()),
            }
        }
        self.received_bytes += other.received_bytes;
        self.sent_bytes += other.sent_bytes;
        for (count, more) in self.bounds_reached.iter_mut().zip(&other.bounds_reached) {
            *count += more;
        }
        self.held_bytes += other.held_bytes;
        self.outstanding += other.outstanding;
        self.proposals_failed += other.proposals_failed;
        self.over_limits += other.over_limits;
        self.paused += other.paused;
        self.watch.add(&other.watch);
        self.health.add(&other.health);
        self.turn_seconds.merge(&other.turn_seconds);
        self.major_faults += other.major_faults;
    }
}
