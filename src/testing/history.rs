//! What the clients of a run saw and what its members published, as plain data for the checkers.
//!
//! Owns: nothing. Takes and gives: records that the world appends and the checkers read.
//! Always true: a record is written once, and its end is added once. All times are true time, not the clock
//! of a member.
//! Not here: the checks themselves.

use std::collections::BTreeSet;

use bytes::Bytes;

use etchd_state::api::requests::{
    CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, Permission, PutRequest,
    RangeRequest, TxnRequest, WatchCreateRequest,
};
use etchd_stdx::types::{LeaseId, Revision};
use etchd_store::mvcc::HistoryHash;

/// Nanoseconds of true time since the run began.
pub type SimTime = u64;

/// The request of a unary call.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are etcd's own")]
pub enum RecordedRequest {
    Range(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
    Grant(LeaseGrantRequest),
    Revoke(LeaseRevokeRequest),
}

impl RecordedRequest {
    /// True if the request may change the store.
    pub fn is_mutation(&self) -> bool {
        !matches!(self, RecordedRequest::Range(_))
    }
}

/// A key with its value, as clients see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields are those of etcd's message")]
pub struct KeyValue {
    pub key: Bytes,
    pub create_revision: Revision,
    pub mod_revision: Revision,
    pub version: i64,
    pub value: Bytes,
    pub lease: LeaseId,
}

/// The result of a range.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "fields are those of etcd's message")]
pub struct RecordedRange {
    pub kvs: Vec<KeyValue>,
    pub more: bool,
    pub count: i64,
}

/// The content of a response without its header.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are etcd's own")]
pub enum ResponseBody {
    Range(RecordedRange),
    Put(Option<KeyValue>),
    Delete { deleted: i64, previous: Vec<KeyValue> },
    Txn { succeeded: bool, responses: Vec<ResponseBody> },
    Compact,
    Grant { id: LeaseId, ttl: i64 },
    Revoke,
}

/// The result of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallOutcome {
    /// The client does not know whether the call took effect.
    Unknown,
    /// The call did not take effect and never will.
    Rejected(DefiniteError),
    /// The call took effect.
    Responded {
        /// The revision in the response header.
        revision: Revision,
        /// The response without its header.
        response: ResponseBody,
    },
}

/// The definite errors that the checkers distinguish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are etcd's own")]
pub enum DefiniteError {
    Compacted,
    FutureRevision,
    LeaseNotFound,
    LeaseExists,
    NoSpace,
    /// HTTP/2 reports that the server never processed the call.
    NotTaken,
    /// The user lacks the permission.
    Denied,
    /// The users or roles have changed since the server admitted the request.
    UsersChanged,
    /// Any other definite error.
    Other,
}

/// One unary call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedCall {
    /// The number of the client.
    pub client: usize,
    /// The life of the member that was called.
    pub life: usize,
    /// When the client sent the request.
    pub invoked: SimTime,
    /// When the response arrived, or when the client abandoned the call.
    pub returned: SimTime,
    /// The request of the call.
    pub request: RecordedRequest,
    /// The result of the call.
    pub outcome: CallOutcome,
}

impl RecordedCall {
    /// The revision in the response header, if there was a response.
    pub fn revision(&self) -> Option<Revision> {
        match &self.outcome {
            CallOutcome::Responded { revision, .. } => Some(*revision),
            CallOutcome::Unknown | CallOutcome::Rejected(_) => None,
        }
    }
}

/// One keepalive of a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordedRenewal {
    /// The id of the lease.
    pub lease: LeaseId,
    /// The life of the member that was called.
    pub life: usize,
    /// When the client sent the keepalive.
    pub sent: SimTime,
    /// When the response arrived, or when the client abandoned the keepalive.
    pub returned: SimTime,
    /// The TTL of the response in seconds. 0 means that the lease no longer exists, `None` that no response
    /// arrived.
    pub ttl: Option<i64>,
}

/// One LeaseTimeToLive call that got a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TtlQuery {
    /// The id of the lease.
    pub lease: LeaseId,
    /// When the client sent the request.
    pub sent: SimTime,
    /// When the response arrived.
    pub returned: SimTime,
    /// True if the response reports that the lease exists.
    pub exists: bool,
}

/// The kind of a call to the Lock or Election service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockRpc {
    /// The RPC Lock.
    Lock,
    /// The RPC Campaign.
    Campaign,
    /// Unlock or Resign.
    Release,
}

/// One call of those services.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockCall {
    /// The kind of the call.
    pub rpc: LockRpc,
    /// The key that the call competes with, or releases.
    pub key: Bytes,
    /// When the client sent the request.
    pub invoked: SimTime,
    /// When the response arrived, or when the client abandoned the call.
    pub returned: SimTime,
    /// The revision of the response, if there was one: that of the leader's key for Campaign, and otherwise that
    /// of the header.
    pub reported: Option<Revision>,
}

/// A change that a watch reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecordedEvent {
    /// True for a deletion, false for a put.
    pub is_delete: bool,
    /// The key after the change.
    pub kv: KeyValue,
    /// The key before the change, if the watch requested it.
    pub previous: Option<KeyValue>,
}

/// One response of a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchResponse {
    /// When the response arrived.
    pub at: SimTime,
    /// The revision in the header of the response.
    pub revision: Revision,
    /// The content of the response.
    pub what: ResponseKind,
}

/// The content of a watch response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ResponseKind {
    /// Changes of the watched keys.
    Events {
        /// The events, in the order in which they arrived.
        events: Vec<RecordedEvent>,
        /// True if more parts of the same response follow.
        fragment: bool,
    },
    /// A progress notification.
    Progress,
    /// The server has ended the watch.
    Canceled {
        /// The compact revision, or the first undelivered revision of a denied watch. 0 if the client cancelled
        /// it.
        compact_revision: Revision,
    },
}

/// One watch, with everything that it reported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordedWatch {
    /// The request that created the watch.
    pub request: WatchCreateRequest,
    /// When the client sent that request.
    pub sent: SimTime,
    /// The revision of the `created` response, or `None` if that response never arrived.
    pub created: Option<Revision>,
    /// True if the client sent a cancel request for the watch.
    pub cancel_requested: bool,
    /// All responses, in the order in which they arrived.
    pub responses: Vec<WatchResponse>,
    /// When the connection ended; `None` if it was open to the end of the run.
    pub closed: Option<SimTime>,
    /// True if the client sent a progress request at the very end of the run, when nothing else was going on.
    pub requested_at_end: bool,
    /// How the client has continued with a new watch, if it has.
    pub resumed: Option<WatchResumption>,
    /// True after a response that etcd would not have sent, and that only the end of the stream justifies.
    pub awaits_end: bool,
    /// True if the server has cancelled the watch for lack of permission.
    pub is_denied: bool,
}

/// The point at which a client has replaced a watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WatchResumption {
    /// The number of responses that the client has consumed.
    pub responses: usize,
    /// The start revision of the new watch.
    pub revision: Revision,
}

/// Everything that the clients of a run saw.
#[derive(Clone, Debug, Default)]
pub struct History {
    /// Calls, in the order in which they began.
    pub calls: Vec<RecordedCall>,
    /// Keepalives, in the order in which they were sent.
    pub renewals: Vec<RecordedRenewal>,
    /// LeaseTimeToLive calls, in the order of their responses.
    pub ttl_queries: Vec<TtlQuery>,
    /// Watches, in the order in which they were created.
    pub watches: Vec<RecordedWatch>,
    /// Calls of the services Lock and Election, in the order in which they began.
    pub lock_calls: Vec<LockCall>,
}

/// A change of one key, as a member stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredChange {
    /// True for a deletion, false for a put.
    pub is_delete: bool,
    /// The key after the change. A deletion has only the key and the mod revision.
    pub kv: KeyValue,
}

/// One revision of the key space.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PublishedRevision {
    /// When a view first showed it.
    pub at: SimTime,
    /// Its changes, in order.
    pub changes: Vec<StoredChange>,
}

/// The life of a lease, as the views of the members showed it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseLife {
    /// The id of the lease.
    pub id: LeaseId,
    /// The granted TTL in seconds.
    pub ttl: i64,
    /// When a view first showed the lease.
    pub from: SimTime,
    /// When a view first no longer showed it.
    pub gone: Option<SimTime>,
}

/// A period in which one member led.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeadershipPeriod {
    /// When the member could expire leases: it led, and had applied an entry of its own term.
    pub ready: SimTime,
    /// When it stopped leading.
    pub ended: SimTime,
}

/// The revisions that views showed at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeenRevisions {
    /// When the view was examined.
    pub at: SimTime,
    /// The revision of the view.
    pub revision: Revision,
    /// The compact revision of the view.
    pub compact_revision: Revision,
}

/// What really happened, as the members published it.
#[derive(Clone, Debug, Default)]
pub struct GroundTruth {
    /// Revisions from 2 on. Revision 1 is the empty store.
    pub revisions: Vec<PublishedRevision>,
    /// Leases, in the order in which they appeared.
    pub leases: Vec<LeaseLife>,
    /// The periods in which a member led and served, and could therefore expire leases.
    pub lives: Vec<LeadershipPeriod>,
    /// The revisions that views showed, whenever one of them changed.
    pub seen: Vec<SeenRevisions>,
    /// The sum of the times for which the process was stalled from outside.
    pub stalled: SimTime,
    /// The total time in which a member could not receive keepalives, because it or its disk was stalled.
    pub unheard: SimTime,
    /// True if the shards have so few credits that waiting writes leave none for a keepalive.
    pub lacks_credits: bool,
    /// Until shortly before this time, a disk was full or stuck, or a cluster had faults.
    pub disturbed_until: SimTime,
    /// When the last fault ended.
    pub calm: SimTime,
    /// Lives of members that stayed faulty. Their clients may wait for ever; all other clients have to get
    /// responses in time.
    pub faulty_lives: BTreeSet<usize>,
    /// Lives of members whose machines were silent for a long time.
    pub silent_lives: BTreeSet<usize>,
    /// The periods in which all other members could reach each other meanwhile.
    pub majorities: Vec<MajorityPeriod>,
    /// The period in which the cluster worked under run-wide conditions, if the run has no other faults.
    pub steady: Option<SteadyPeriod>,
    /// How much longer anything may take than in a low-latency cluster with the default timeouts.
    pub slack: SimTime,
    /// When a running member has lost its leader or found another one, and the number of its machine.
    pub lost_leaders: Vec<(SimTime, usize)>,
    /// The most messages that a member behind a low-bandwidth link, or one that sends to it, has dropped from full
    /// streams.
    pub dropped_messages: u64,
    /// The error of the clocks in nanoseconds per second, if it is larger than leases allow for.
    pub clock_error: SimTime,
    /// The remaining TTL of leases, whenever the log recorded it, in order. 0 means that the lease has its
    /// full TTL again.
    pub lease_times: Vec<(SimTime, LeaseId, i64)>,
    /// When the cluster had recovered after the last fault.
    pub settled: SimTime,
    /// When clients stopped starting new work.
    pub rest: SimTime,
    /// When the run ended.
    pub ended: SimTime,
    /// The highest fill level of each of the member's queues.
    pub queues: Vec<HighWater>,
    /// The replicated state after each entry, once for each time that a member applied the entry.
    pub states: Vec<AppliedState>,
    /// Members that were removed from the cluster and then left to run.
    pub departures: Vec<MemberDeparture>,
    /// Periods in which a leader waited for its disk.
    pub late_leads: Vec<LateLead>,
    /// Each cluster member's Raft status, whenever it changed.
    pub statuses: Vec<RaftStatus>,
    /// The highest commit index of any member of a cluster. `statuses` can end before it, because it misses
    /// entries that are committed, applied and freed in one turn.
    pub commit_index: u64,
    /// The terms, votes and log positions that members have sent to each other.
    pub sent_states: Vec<SentRaftState>,
    /// The manifests that members have written.
    pub checkpoints: Vec<WrittenCheckpoint>,
    /// Hashes of the history that members have computed.
    pub hashes: BTreeSet<HistoryHash>,
    /// If all clients but the first are greedy: the longest time that the first one may wait for a response.
    pub modest_wait_max: Option<SimTime>,
    /// The client with restricted permissions, if the run has one.
    pub guest: Option<RestrictedClient>,
}

/// A client whose user has one role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestrictedClient {
    /// The number of the client.
    pub client: usize,
    /// The permissions of the role.
    pub grants: Vec<Permission>,
    /// When the role took effect; `None` if it never did.
    pub since: Option<SimTime>,
    /// When the operator first requested to revoke a permission.
    pub until: Option<SimTime>,
    /// The permissions that the client has had, in order.
    pub periods: Vec<AccessPeriod>,
    /// The numbers of the client's watches.
    pub watches: Vec<usize>,
}

/// A period in which the permissions of the restricted client did not change. It lasts until the next one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccessPeriod {
    /// When a view first showed it.
    pub from: SimTime,
    /// The revision of that view. Later revisions were not written in an earlier period.
    pub revision: Revision,
    /// The permissions, or `None` for changes that no examined view has shown one by one.
    pub grants: Option<Vec<Permission>>,
}

/// The time in which a cluster has to serve steadily.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SteadyPeriod {
    /// The end of the time allowed for the cluster's startup.
    pub from: SimTime,
    /// When clients stopped starting new work.
    pub until: SimTime,
    /// True if a firewall or a proxy has rejected connections between members.
    pub has_barrier: bool,
}

impl SteadyPeriod {
    /// True if `moment` is within this period.
    pub fn contains(&self, moment: SimTime) -> bool {
        (self.from..self.until).contains(&moment)
    }
}

/// The end of a member that was removed from the cluster while it knew members that stayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberDeparture {
    /// When the member was removed.
    pub removed: SimTime,
    /// When its process exited by itself, or when the run stopped waiting for that.
    pub ended: SimTime,
}

/// A time in which a majority of the members was healthy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MajorityPeriod {
    /// When the others fell silent, or when the links within the majority worked again.
    pub from: SimTime,
    /// When the next fault began.
    pub until: SimTime,
    /// True if links within the majority were cut before this time.
    pub was_parted: bool,
}

/// A WAL write for which a leader waited unusually long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LateLead {
    /// When the write began.
    pub from: SimTime,
    /// When the member was last seen to lead and to wait.
    pub until: SimTime,
}

/// A member's Raft role, and the entries that it has learned to be committed since the last observation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    /// The id of the member.
    pub member: u64,
    /// The newest term that the member knows.
    pub term: u64,
    /// True if the member leads in that term.
    pub leads: bool,
    /// The entries that are newly known to be committed, in order.
    pub committed: Vec<CommittedEntry>,
}

/// What one message between members says about the state of its sender.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SentRaftState {
    /// The id of the sender.
    pub member: u64,
    /// The term of the sender.
    pub term: u64,
    /// The candidate that the sender votes for in that term, if the message is a vote.
    pub vote: Option<u64>,
    /// The index of the last entry that the message acknowledges; 0 if it acknowledges none.
    pub last: u64,
    /// The term, and the index of the last entry, that were on the sender's disk when the message left.
    pub on_disk: (u64, u64),
}

/// A checkpoint at the moment at which its manifest was written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WrittenCheckpoint {
    /// The number of the machine.
    pub machine: usize,
    /// The index of the last entry whose effect the checkpoint has.
    pub applied: u64,
    /// The index of the last entry in the WAL on the same disk.
    pub logged: u64,
}

/// An entry that a member considers committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CommittedEntry {
    /// The index of the entry in the log.
    pub index: u64,
    /// The term in which the entry was created.
    pub term: u64,
    /// The checksum of the entry's content.
    pub crc: u32,
}

/// The replicated state of a member after it applied an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppliedState {
    /// The index of the entry.
    pub applied: u64,
    /// The term that response headers report.
    pub term: u64,
    /// The current revision.
    pub revision: Revision,
    /// The compact revision.
    pub compact_revision: Revision,
    /// The number of keys that exist.
    pub live_keys: u64,
    /// The id, the TTL and the remaining TTL of each lease, in seconds.
    pub leases: Vec<(i64, i64, i64)>,
    /// The names of the members, marked if they are learners.
    pub members: Vec<String>,
    /// Whether authentication is on, and how often users and roles have changed.
    pub auth: (bool, u64),
    /// The member and the kind of each alarm.
    pub alarms: Vec<(u64, i32)>,
}

impl GroundTruth {
    /// The last published revision.
    pub fn revision(&self) -> Revision {
        i64::try_from(self.revisions.len()).expect("few revisions") + 1
    }

    /// The last revision that was published by this time.
    pub fn revision_at(&self, time: SimTime) -> Revision {
        self.revisions.partition_point(|published| published.at <= time) as Revision + 1
    }

    /// Raises the high-water mark of each queue. A mark has the queue's name, its current length and its limit.
    /// Every call has to list the same queues in the same order.
    pub fn record_queue_high_water(&mut self, marks: &[(&'static str, usize, u64)]) {
        if self.queues.is_empty() {
            self.queues.extend(marks.iter().map(|(queue, _, bound)| HighWater {
                queue,
                highest: 0,
                bound: *bound,
            }));
        }
        for (mark, (_, items, _)) in self.queues.iter_mut().zip(marks) {
            mark.highest = mark.highest.max(*items as u64);
        }
    }

    /// The changes of a revision, or `None` if there is no such revision.
    pub fn at(&self, revision: Revision) -> Option<&PublishedRevision> {
        self.revisions.get(usize::try_from(revision - 2).ok()?)
    }
}

/// The highest fill level that a queue ever reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HighWater {
    /// The name of the queue.
    pub queue: &'static str,
    /// The highest level, in the unit of the limit.
    pub highest: u64,
    /// The limit that `limits.rs` declares, plus what a single item may add to it.
    pub bound: u64,
}

/// Something that went into or out of the member under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceEvent {
    /// When it happened.
    pub at: SimTime,
    /// A number for its kind.
    pub what: u64,
    /// Its length in bytes.
    pub bytes: u64,
    /// The checksum of its content.
    pub crc: u32,
}

/// A hash of everything that went into or out of the member under test, in order. Each event is kept too, if
/// that was requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceHash {
    hash: u64,
    count: u64,
    events: Option<Vec<TraceEvent>>,
}

impl TraceHash {
    /// An empty trace. With `keep_trace_events` it keeps all events and not only their hash.
    pub fn new(keep_trace_events: bool) -> TraceHash {
        TraceHash { hash: 0xcbf2_9ce4_8422_2325, count: 0, events: keep_trace_events.then(Vec::new) }
    }

    /// Appends an event.
    pub fn push(&mut self, event: TraceEvent) {
        for word in [event.at, event.what, event.bytes, u64::from(event.crc)] {
            self.hash = (self.hash ^ word).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23);
        }
        self.count += 1;
        if let Some(events) = &mut self.events {
            events.push(event);
        }
    }

    /// The hash of all events.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// The number of events.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// All events in order, or nothing if they were not kept.
    pub fn events(&self) -> &[TraceEvent] {
        self.events.as_deref().unwrap_or_default()
    }
}

/// A violated guarantee that a checker has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the checker, such as `C1`.
    pub checker: &'static str,
    /// A description of what is wrong.
    pub text: String,
}

impl Violation {
    /// Creates a violation that this checker reports.
    pub fn new(checker: &'static str, text: impl Into<String>) -> Violation {
        Violation { checker, text: text.into() }
    }
}
