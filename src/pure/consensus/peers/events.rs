//! Changes of the links that an operator may want to know of: which members are connected, which belong
//! to another cluster, whose clock is behind, and which get no snapshot.

use std::time::Duration;

use crate::raft::MemberId;

/// A change. It is reported once, until the state changes again.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerEvent {
    /// This member is connected.
    Heard(MemberId),
    /// The connection from this member is lost, or could never be opened.
    Silent(MemberId),
    /// At the URL of this member, a member of another cluster answers and refuses everything.
    OfOtherCluster {
        /// The member that was expected there.
        member: MemberId,
        /// The id of the other cluster.
        cluster: u64,
    },
    /// A member of another cluster believes that this one belongs to its cluster. Its messages are refused.
    Stranger {
        /// The id of the other member.
        member: MemberId,
        /// The id of the other member's cluster.
        cluster: u64,
    },
    /// A gRPC client has connected to the peer port, where only etcd 3.5 and earlier serve it. This is
    /// reported for each connection.
    Client,
    /// A snapshot has not arrived. Further failures for the same reason are not reported until one has.
    SnapshotFailed {
        /// The member that needs the snapshot.
        member: MemberId,
        /// Why it has failed. The text may come from that member.
        reason: String,
    },
    /// The clock of a member is behind. This is repeated as long as it lasts, as by etcd.
    ClockBehind {
        /// The member's answer to the probe.
        probe: Probe,
        /// By how much its clock is behind.
        drift: Duration,
    },
}

/// The answer of a member to a probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Probe {
    /// The member that has answered.
    pub member: MemberId,
    /// The member's time since 1970.
    pub clock: Duration,
    /// The time from the question to the answer.
    pub round_trip: Duration,
}
