//! The messages between a shard and the sequencer. All values are owned.

use std::sync::Arc;

use bytes::Bytes;

use super::settings::{Operator, SettingsChange};
use super::stages::StageTimes;
use etchd_consensus::peers::{LeaseLeft, PeerRequest};
use etchd_consensus::raft::{ConfChange, MemberId};
use etchd_state::api::rpcs::RequestPriority;
use etchd_state::api::status::{self, Status};
use etchd_state::apply::ApplyOutcome;
use etchd_stdx::types::{LeaseId, Revision};

/// Identifies a request. The shard creates the ticket and gets it back with the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket {
    /// The shard that has sent the request.
    pub shard: u16,
    /// The shard's number for the request.
    pub request: u64,
}

/// The component of this member that has queried another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QueryOrigin {
    /// A client's query that only the leader can serve, by its number among those queries.
    Client(u64),
    /// The leader's decision on the cluster version, which depends on the members' versions.
    Version,
    /// The comparison of the members' data.
    Comparison,
    /// The request for the hashes of this revision, which a repair will compare once its snapshot is installed.
    EarlyComparison(Revision),
    /// A shadow's comparison of hashes.
    Shadow,
    /// A shadow's comparison of member lists.
    ShadowList,
    /// The check of a list of members that may be wrong.
    ListCheck,
}

/// The recipient of a response that only the leader can give.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplyRecipient {
    Client(Ticket),
    /// Another member, which regards this one as the leader.
    Member(PeerRequest),
}

/// A shard's request.
pub struct ToSequencer {
    /// Names the request. Each ticket gets exactly one reply.
    pub ticket: Ticket,
    /// The kind of the request.
    pub request: SequencerRequest,
}

// Each put is moved several times in this form, and the compiler calls `memcpy` for a value of more than 128
// bytes.
const _: () = assert!(size_of::<ToSequencer>() <= 128);

/// The kinds of requests from a shard (see [`ToSequencer`]).
pub enum SequencerRequest {
    /// Write this entry to the log and apply it.
    Propose(Proposal),
    /// Reply when the published state includes everything acknowledged to any client before this request.
    ReadIndex,
    /// Renew a lease.
    KeepAlive(LeaseId),
    /// Return the remaining time of a lease.
    TimeToLive {
        /// The lease.
        lease: LeaseId,
        /// True if the keys that are attached to the lease are wanted, too.
        with_keys: bool,
    },
    /// Return the ids of all leases, soonest expiry first.
    Leases,
    /// Change the members. The change's id is that of the request.
    ChangeMembers(ConfChange),
    /// The clients with these tickets have gone. Reject their proposals and membership changes unless a leader may
    /// have them, and do not retry their keepalives.
    GiveUp(Vec<Ticket>),
    /// Promote a learner. Only the leader can decide whether it is ready.
    Promote {
        /// The learner.
        learner: MemberId,
        /// The token of the user who requests this, which the leader needs. It is empty without a token.
        token: String,
    },
    /// Transfer the leadership to another member.
    MoveLeader(MemberId),
    /// Free the space of all dead records.
    Defragment,
    /// Change settings of this member.
    ChangeSettings(Box<(SettingsChange, Operator)>),
    /// Extend these tokens, which were used within about the last second.
    TokensUsed(Vec<Arc<str>>),
}

/// A request for the log.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// The id in the header of the request. The waiter is found by it when the entry is applied.
    pub id: u64,
    /// The encoded `InternalRaftRequest`. Its header has the id, the user, and the revision of users and
    /// roles with which the shard has checked the permission.
    pub payload: Bytes,
    /// Determines how many entries may wait to be applied before the request is rejected.
    pub priority: RequestPriority,
    /// The number of bytes that the request may add to the data. 0 means that it needs no space.
    pub cost: u64,
    /// False for a transaction that may need far more memory than its size (see `apply::need::is_plain`).
    pub is_plain: bool,
    /// The request frees space (a physical compaction), and gets its reply once that space is reclaimed.
    pub until_clean: bool,
}

/// The sequencer's reply.
pub struct FromSequencer {
    /// The request's ticket.
    pub ticket: Ticket,
    /// The reply. The view that shows its effect was published before.
    pub reply: SequencerReply,
    /// The stages that the request's entry went through, while the access log is on.
    pub stages: Option<Box<StageTimes>>,
    /// The work units that the sequencer has spent on the request, mostly to apply its entry. A shard can't derive
    /// them from the request.
    pub units: u32,
}

impl FromSequencer {
    /// A reply that is not about an applied entry.
    pub fn new(ticket: Ticket, reply: SequencerReply) -> FromSequencer {
        FromSequencer { ticket, units: reply.units(), reply, stages: None }
    }
}

/// The kinds of replies (see [`FromSequencer`]).
pub enum SequencerReply {
    /// The entry was applied.
    Applied(ApplyOutcome),
    /// The result of a keepalive: the granted TTL in seconds, or 0 if the lease does not exist.
    Renewed(i64),
    /// What the leader knows about a lease, or `None` if there is no such lease.
    Remaining(Option<LeaseLeft>),
    /// The ids of the leases.
    Leases(Vec<LeaseId>),
    /// The published state includes everything acknowledged to any client before the request.
    ReadIndex,
    /// The request was carried out.
    Done,
    /// The request was rejected, or its result is unknown.
    Rejected(RequestRejection),
}

impl SequencerReply {
    /// The work units for building the list in this reply: one for each key or lease.
    pub(super) fn units(&self) -> u32 {
        let listed = match self {
            SequencerReply::Remaining(Some(left)) => left.keys.len(),
            SequencerReply::Leases(ids) => ids.len(),
            _ => 0,
        };
        u32::try_from(listed).unwrap_or(u32::MAX)
    }
}

/// Why a request was rejected, with the text for the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestRejection {
    /// The WAL is out of space or the quota is exceeded: `etcdserver: mvcc: database space exceeded`.
    NoSpace,
    /// The request needs more memory than this member has left. It was not proposed.
    NoMemory,
    /// This member can't serve the request, but others may. Its disk is full, or a snapshot is about to
    /// replace its state. The text is `there is no connection available`.
    NotHere,
    /// The members' data differ: `etcdserver: corrupt cluster`.
    Corrupt,
    /// Too many committed entries wait to be applied: `etcdserver: too many requests`.
    TooManyRequests,
    /// The server is stopping: `etcdserver: server stopped`.
    Stopped,
    /// The other members did not respond in time. A proposal may still be applied. `etcdserver: request timed
    /// out`.
    TimedOut,
    /// No leader was found in time, and the request will never be proposed: `context deadline exceeded`.
    NotProposed,
    /// No leader was found in time, and only the leader can serve the request: `etcdserver: no leader`.
    NoLeader,
    /// The request timed out, and a leader was lost meanwhile.
    LeaderFailed,
    /// Too few members have started to remove one or to add one.
    NotEnoughStarted,
    /// Too many members are not connected.
    Unhealthy,
    /// The learner is too far behind to be promoted.
    LearnerNotReady,
    /// The leader knows no such member.
    MemberNotFound,
    /// Another member has one of the peer URLs, in another spelling.
    UrlTaken,
    /// The member is already a voter.
    NotLearner,
    /// Another member leads.
    NotLeader,
    /// The target of a leadership transfer is not a voter.
    BadTransferee,
}

impl RequestRejection {
    /// True if the request timed out.
    pub fn is_timeout(self) -> bool {
        matches!(
            self,
            RequestRejection::TimedOut | RequestRejection::NotProposed | RequestRejection::LeaderFailed
        )
    }

    /// The status that etcd gives to the client.
    pub fn status(self) -> Status {
        match self {
            RequestRejection::NoSpace => status::NO_SPACE,
            RequestRejection::NoMemory => status::NO_MEMORY_FOR_REQUEST,
            RequestRejection::NotHere => status::NOT_HERE,
            RequestRejection::Corrupt => status::CORRUPT,
            RequestRejection::TooManyRequests => status::REQUEST_TOO_MANY_REQUESTS,
            RequestRejection::Stopped => status::STOPPED,
            RequestRejection::TimedOut => status::TIMEOUT,
            RequestRejection::NotProposed => status::CONTEXT_DEADLINE,
            RequestRejection::NoLeader => status::NO_LEADER,
            RequestRejection::LeaderFailed => status::TIMEOUT_DUE_TO_LEADER_FAIL,
            RequestRejection::NotEnoughStarted => status::MEMBER_NOT_ENOUGH_STARTED,
            RequestRejection::Unhealthy => status::UNHEALTHY,
            RequestRejection::LearnerNotReady => status::LEARNER_NOT_READY,
            RequestRejection::MemberNotFound => status::MEMBER_NOT_FOUND,
            RequestRejection::UrlTaken => status::PEER_URL_EXIST,
            RequestRejection::NotLearner => status::MEMBER_NOT_LEARNER,
            RequestRejection::NotLeader => status::NOT_LEADER,
            RequestRejection::BadTransferee => status::BAD_LEADER_TRANSFEREE,
        }
    }
}
