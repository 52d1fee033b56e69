//! The settings of this member's links.

use std::time::Duration;

use crate::raft::MemberId;
use etchd_stdx::limits::peers::SILENCE_SECONDS;

/// Seconds that another member has to answer a request, besides two election timeouts. After that the request
/// is given up. Some requests wait there for a linearizable read, which takes up to 5 s besides those.
const CALL_SECONDS: u64 = 8;

/// Settings that do not change while a member runs.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's id.
    pub member: MemberId,
    /// The id of its cluster.
    pub cluster: u64,
    /// The version of etcd that this member announces, as in `3.7.0`. It is a promise, because leaders raise
    /// the cluster's version by it.
    pub version: String,
    /// The URLs at which others reach this member, `--initial-advertise-peer-urls`.
    pub urls: Vec<String>,
    /// `--election-timeout`. The opening of a connection may take one second more.
    pub election_timeout: Duration,
    /// When a connection to another member is considered dead.
    pub timeouts: Timeouts,
    /// `--avoid-leading`, which the others are told.
    pub avoids_leading: bool,
}

impl Config {
    /// Returns how long another member may take to answer a request.
    pub(super) fn call_timeout(&self) -> Duration {
        Duration::from_secs(CALL_SECONDS) + 2 * self.election_timeout
    }
}

/// The times after which a connection to another member is considered dead. None is shorter than the default,
/// because members send a heartbeat at fixed intervals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// The longest silence of the other member (`--raft-read-timeout`).
    pub read: Duration,
    /// The longest time for which the other member takes nothing (`--raft-write-timeout`).
    pub write: Duration,
}

impl Default for Timeouts {
    fn default() -> Timeouts {
        let silence = Duration::from_secs(SILENCE_SECONDS);
        Timeouts { read: silence, write: silence }
    }
}

/// This release of etchd, which a member names on its streams.
pub(super) const RELEASE: &str = env!("CARGO_PKG_VERSION");
