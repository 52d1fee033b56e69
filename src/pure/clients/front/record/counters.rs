//! Counters and durations of requests, for the metrics.

use std::time::Duration;

use etchd_protocol::session::ClientLimit;
use etchd_state::api::rpcs::{Rpc, StreamingKind};
use etchd_state::api::status::Code;
use etchd_stdx::histogram::Histogram;
use etchd_stdx::limits::request::CLIENT_VERSIONS_MAX;

/// Counters of one RPC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RpcCounts {
    /// Requests that have begun.
    pub started: u64,
    /// Requests that have ended, by gRPC's status code.
    pub handled: [u64; 17],
    /// Messages received.
    pub received: u64,
    /// Messages sent.
    pub sent: u64,
}

impl RpcCounts {
    /// Adds the counters of another shard.
    pub fn add(&mut self, other: &RpcCounts) {
        self.started += other.started;
        for (count, more) in self.handled.iter_mut().zip(&other.handled) {
            *count += more;
        }
        self.received += other.received;
        self.sent += other.sent;
    }
}

/// Number of requests from clients of one version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCount {
    /// True for requests of unary RPCs, false for those with streams.
    pub is_unary: bool,
    /// The metadata `client-api-version`, such as `3.7`; empty if the client has sent none.
    pub version: String,
    /// Number of requests.
    pub requests: u64,
}

/// Durations of an RPC's requests in seconds, in etcd's buckets.
#[derive(Clone, Debug)]
pub struct RpcDurations {
    /// Requests that succeeded.
    pub succeeded: Histogram,
    /// Requests that failed.
    pub failed: Histogram,
}

impl RpcDurations {
    /// Empty histograms with the buckets that etcd has for this RPC.
    pub fn of(rpc: Rpc) -> RpcDurations {
        // etcd has a family of its own for each of these four, and one family for all the others.
        let (first, buckets) = if rpc == Rpc::Defragment {
            (0.1, 13)
        } else if rpc == Rpc::Snapshot {
            (0.01, 17)
        } else if rpc == Rpc::Hash || rpc == Rpc::HashKV {
            (0.01, 15)
        } else {
            (0.001, 14)
        };
        let empty = Histogram::doubling(first, buckets);
        RpcDurations { succeeded: empty.clone(), failed: empty }
    }

    /// Adds the durations of another shard.
    pub fn add(&mut self, other: &RpcDurations) {
        self.succeeded.merge(&other.succeeded);
        self.failed.merge(&other.failed);
    }
}

/// An empty histogram of requests' durations, with the default buckets of Prometheus' client libraries.
pub fn default_seconds_histogram() -> Histogram {
    Histogram::with_bounds(&[0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0])
}

/// What a shard has counted since its start.
pub struct ShardCounters {
    /// Proposals that were lost, or whose clients did not wait for the response.
    pub(crate) proposals_failed: u64,
    /// Requests and watches rejected by a per-client limit.
    pub over_limits: u64,
    /// The counters of each RPC, in the order of `Rpc::ALL`.
    rpcs: Vec<RpcCounts>,
    /// The durations of each RPC's requests, in the order of `Rpc::ALL`.
    durations: Vec<RpcDurations>,
    /// The durations in the buckets of [`default_seconds_histogram`], in the order of `Rpc::ALL`. The list is empty unless they
    /// are measured (`--metrics=extensive`).
    seconds: Vec<Histogram>,
    /// The numbers of requests by the version of the clients. The most frequent versions usually come first.
    clients: Vec<ClientCount>,
    /// How often clients have hit each limit, in the order of `ClientLimit::ALL`.
    pub(crate) bounds_reached: [u64; ClientLimit::ALL.len()],
    pub(crate) received_bytes: u64,
    pub(crate) sent_bytes: u64,
}

impl ShardCounters {
    /// Zeroed counters. With `is_timed`, the durations for [`ShardCounters::seconds`] are measured too.
    pub(crate) fn new(is_timed: bool) -> ShardCounters {
        let timed = if is_timed { Rpc::ALL.len() } else { 0 };
        ShardCounters {
            proposals_failed: 0,
            over_limits: 0,
            rpcs: vec![RpcCounts::default(); Rpc::ALL.len()],
            durations: Rpc::ALL.iter().map(|rpc| RpcDurations::of(*rpc)).collect(),
            seconds: vec![default_seconds_histogram(); timed],
            clients: Vec::new(),
            bounds_reached: [0; ClientLimit::ALL.len()],
            received_bytes: 0,
            sent_bytes: 0,
        }
    }

    /// Proposals that were lost, or whose clients did not wait for the response.
    pub fn proposals_failed(&self) -> u64 {
        self.proposals_failed
    }

    /// Counters of each RPC, in the order of `Rpc::ALL`.
    pub fn rpcs(&self) -> &[RpcCounts] {
        &self.rpcs
    }

    /// Durations of each RPC's requests, in the order of `Rpc::ALL`.
    pub fn durations(&self) -> &[RpcDurations] {
        &self.durations
    }

    /// The extra duration histograms of `--metrics=extensive`, with the buckets of [`default_seconds_histogram`],
    /// in the order of `Rpc::ALL`. Empty without that flag.
    pub fn seconds(&self) -> &[Histogram] {
        &self.seconds
    }

    /// Requests by the version that the clients claim to have.
    pub fn clients(&self) -> &[ClientCount] {
        &self.clients
    }

    /// Bytes received and sent on all connections.
    pub fn traffic(&self) -> (u64, u64) {
        (self.received_bytes, self.sent_bytes)
    }

    /// How often clients have hit each limit, in the order of [`ClientLimit::ALL`].
    pub fn bounds_reached(&self) -> &[u64; ClientLimit::ALL.len()] {
        &self.bounds_reached
    }

    /// The counters of one RPC.
    pub(crate) fn of(&mut self, rpc: Rpc) -> &mut RpcCounts {
        &mut self.rpcs[rpc as usize]
    }

    /// Counts a request under the API version that its client claims. Once too many versions are tracked, a new one is
    /// counted as the empty version.
    pub(crate) fn count_client(&mut self, rpc: Rpc, version: &str) {
        let is_unary = rpc.row().kind == StreamingKind::Unary;
        // An empty string has a dangling pointer, on which glibc's `memcmp` is as slow as on a cache miss.
        let is_version = |other: &str| if version.is_empty() { other.is_empty() } else { other == version };
        let is_same = |count: &&mut ClientCount| count.is_unary == is_unary && is_version(&count.version);
        if let Some(count) = self.clients.iter_mut().find(is_same) {
            count.requests += 1;
        } else if version.is_empty() || self.clients.len() < CLIENT_VERSIONS_MAX {
            self.clients.push(ClientCount { is_unary, version: version.to_owned(), requests: 1 });
        } else {
            self.count_client(rpc, "");
        }
    }

    /// Counts the end of a request, with its duration.
    pub(crate) fn ended(&mut self, rpc: Rpc, code: Code, took: Duration) {
        self.of(rpc).handled[code as usize] += 1;
        let durations = &mut self.durations[rpc as usize];
        let durations = if code == Code::Ok { &mut durations.succeeded } else { &mut durations.failed };
        durations.observe_duration(took);
        if let Some(seconds) = self.seconds.get_mut(rpc as usize) {
            seconds.observe_duration(took);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extensive_metrics_time_each_rpc() {
        let mut counters = ShardCounters::new(true);
        for rpc in [Rpc::Put, Rpc::Put, Rpc::Watch] {
            counters.ended(rpc, Code::Ok, Duration::from_millis(300));
        }
        assert_eq!([Rpc::Put, Rpc::Watch].map(|rpc| counters.seconds[rpc as usize].count()), [2, 1]);
        assert!(ShardCounters::new(false).seconds.is_empty());
    }
}
