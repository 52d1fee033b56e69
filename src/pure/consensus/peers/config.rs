//! The settings of this member's links.

use std::time::Duration;

use crate::raft::MemberId;
use etchd_stdx::limits::peers::SILENCE_SECONDS;

/// Seconds that a peer has to respond to a request, on top of two election timeouts. Some requests wait on the
/// peer for a linearizable read, which takes up to 5 s on top of those timeouts.
const CALL_SECONDS: u64 = 8;

/// Settings that do not change while a member runs.
#[derive(Clone, Debug)]
pub struct PeerConfig {
    /// This member's id.
    pub member: MemberId,
    /// The id of its cluster.
    pub cluster: u64,
    /// The etcd version that this member announces, such as `3.7.0`. It must be fully supported, because leaders
    /// raise the cluster version based on it.
    pub version: String,
    /// The URLs at which others reach this member, `--initial-advertise-peer-urls`.
    pub urls: Vec<String>,
    /// `--election-timeout`. The connect timeout is one second longer.
    pub election_timeout: Duration,
    /// When a connection to another member is considered dead.
    pub timeouts: PeerTimeouts,
    /// `--avoid-leading`, which is announced to peers.
    pub avoids_leading: bool,
}

impl PeerConfig {
    /// Returns how long a peer may take to respond to a request.
    pub(super) fn call_timeout(&self) -> Duration {
        Duration::from_secs(CALL_SECONDS) + 2 * self.election_timeout
    }
}

/// The timeouts after which a peer connection is considered dead. Neither is shorter than the default, because
/// members send heartbeats at a fixed interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerTimeouts {
    /// The longest time without input from the peer (`--raft-read-timeout`).
    pub read: Duration,
    /// The longest time that a write to the peer may stall (`--raft-write-timeout`).
    pub write: Duration,
}

impl Default for PeerTimeouts {
    fn default() -> PeerTimeouts {
        let silence = Duration::from_secs(SILENCE_SECONDS);
        PeerTimeouts { read: silence, write: silence }
    }
}

/// This etchd release, which a member announces on its streams.
pub(super) const RELEASE: &str = env!("CARGO_PKG_VERSION");
