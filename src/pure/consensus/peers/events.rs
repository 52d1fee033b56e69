//! Link events for the operator: which members are connected, which belong to another cluster, whose clock is
//! behind, and which fail to receive a snapshot.

use std::time::Duration;

use crate::raft::MemberId;

/// A state change. It is reported once, until the state changes again.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerEvent {
    /// This member is connected.
    Heard(MemberId),
    /// The connection from this member is lost, or could never be opened.
    Silent(MemberId),
    /// This member's URL leads to a member of another cluster, which rejects every request.
    OfOtherCluster {
        /// The member that was expected there.
        member: MemberId,
        /// The id of the other cluster.
        cluster: u64,
    },
    /// A member of another cluster treats this member as its peer. Its messages are rejected.
    Stranger {
        /// The id of the other member.
        member: MemberId,
        /// The id of the other member's cluster.
        cluster: u64,
    },
    /// A gRPC client has connected to the peer port, where only etcd 3.5 and earlier serve it. This is
    /// reported for each connection.
    Client,
    /// A snapshot transfer failed. Further failures for the same reason are not reported until one succeeds.
    SnapshotFailed {
        /// The member that needs the snapshot.
        member: MemberId,
        /// Why it failed. The text may come from that member.
        reason: String,
    },
    /// A member's clock is behind. This is repeated for as long as it lasts, as in etcd.
    ClockBehind {
        /// The member's response to the probe.
        probe: ProbeResponse,
        /// By how much its clock is behind.
        drift: Duration,
    },
}

/// A member's response to a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProbeResponse {
    /// The member that responded.
    pub member: MemberId,
    /// The member's Unix time.
    pub clock: Duration,
    /// The time from request to response.
    pub round_trip: Duration,
}
