//! Calls: requests that could not be completed immediately.
//!
//! Owns: all calls of the shard, and the order in which long reads get their slices.
//! Takes: calls that start, resume and end. Gives: the next read, and the lowest revision that any read still
//! needs.
//! Always true: a call that awaits a reply from the sequencer stays here until it arrives, whatever its client
//! does.
//! Not here: what a call does (`services`), and when it resumes (`run`, `reads`).

pub(crate) mod early_reads;
mod fetches;
pub(crate) mod login;
pub(crate) mod long_response;
pub(crate) mod range_stream;
pub(crate) mod snapshot;
pub(crate) mod snapshot_space;

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;

use fetches::CallFetches;
use login::{LoginCall, NewPassword};
use long_response::LongResponse;
use range_stream::StreamRead;
use snapshot::{SnapshotPins, SnapshotRead};

use super::sequencer::InFlightBytes;
use crate::front::admission::Admission;
use crate::front::connections::watch_holding::WatchHolding;
use crate::front::identity::StreamUser;
use crate::front::locks::contender::{self, LockContender};
use crate::front::locks::observer::{self, ElectionObserver};
use crate::front::locks::withdrawal::KeyWithdrawal;
use crate::front::schedule::shares::ClientKey;
use crate::watch::StreamKey;
use etchd_protocol::session::{MemoryPurpose, RequestMetadata, StreamId};
use etchd_state::api::responses::ResponseHeader;
use etchd_state::api::responses::ValueInclusion;
use etchd_state::api::rpcs::Rpc;
use etchd_state::apply::TxnRun;
use etchd_state::usage::SizeWalk;
use etchd_stdx::fetch::Fetch;
use etchd_stdx::limits::account::LONG_RESPONSES_MAX;
use etchd_stdx::slab::{Slab, SlabKey};
use etchd_stdx::time::Monotonic;
use etchd_stdx::turns::RoundRobinQueue;
use etchd_stdx::types::{LeaseId, Revision};
use etchd_stdx::work::WorkBudget;
use etchd_store::mvcc::{HashWalk, RangeWalk};

/// The memory of a call's table entries and its state, excluding what the state points to.
const CALL_BYTES: usize = 512;

/// An injected bug in reads that wait for records in files.
#[cfg(any(test, feature = "testing"))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchBug {
    /// M35: such a read pins no revision.
    PinsNothing,
    /// M36: a read does not resume after its fetch.
    LostWake,
}

/// The calls of all clients of the shard.
#[derive(Default)]
pub(crate) struct CallTable {
    all: Slab<Call>,
    /// Long reads that wait for a slice, served round-robin. Each client has one queue for its lists of keys, and
    /// one for the rest.
    reading: RoundRobinQueue<(ClientKey, bool), VecDeque<SlabKey>>,
    /// Reads that wait for records in files.
    fetches: CallFetches,
    #[cfg(any(test, feature = "testing"))]
    pub fetch_bug: Option<FetchBug>,
    /// The revisions pinned by snapshots, both running and waiting for their clients.
    pub snapshot_pins: SnapshotPins,
}

impl CallTable {
    #[inline]
    pub(crate) fn insert(&mut self, call: Call) -> SlabKey {
        self.all.insert(call)
    }

    pub(crate) fn get(&self, key: SlabKey) -> Option<&Call> {
        self.all.get(key)
    }

    pub(crate) fn get_mut(&mut self, key: SlabKey) -> Option<&mut Call> {
        self.all.get_mut(key)
    }

    #[inline]
    pub(crate) fn remove(&mut self, key: SlabKey) -> Option<Call> {
        self.all.remove(key)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (SlabKey, &Call)> {
        self.all.iter()
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.all.len()
    }

    /// Puts a long read at the end of its client's queue, to wait for its next time slice.
    pub(crate) fn queue_for_slice(&mut self, key: SlabKey) {
        if let Some(Call { origin, .. }) = self.all.get(key) {
            self.reading.of((origin.client, origin.rpc.row().class.lists_keys())).push_back(key);
        }
    }

    /// Parks a read until its records have been fetched.
    pub(crate) fn suspend_for_fetch(&mut self, key: SlabKey, fetch: Fetch) {
        let call = self.all.get(key).expect("the call was just kept");
        let is_pinning = call.pinned_revision().is_some();
        #[cfg(any(test, feature = "testing"))]
        let is_pinning = is_pinning && self.fetch_bug != Some(FetchBug::PinsNothing);
        self.fetches.add(call.origin.client, key, is_pinning, fetch);
    }

    /// The next fetch that may begin.
    #[inline]
    pub(crate) fn poll_fetch(&mut self) -> Option<Fetch> {
        self.fetches.poll(|key| self.all.get(key).is_some())
    }

    /// Resumes the calls whose records have been paged in. Removes and returns the next one that only has a short
    /// response left to send, and queues the others for their next time slice.
    #[inline]
    pub(crate) fn take_fetched(&mut self) -> Option<Call> {
        while let Some(key) = self.fetches.take_done() {
            match self.all.get(key).map(|call| &call.state) {
                #[cfg(any(test, feature = "testing"))]
                _ if self.fetch_bug == Some(FetchBug::LostWake) => {}
                Some(CallState::Responding(response)) if response.is_short() => return self.all.remove(key),
                _ => self.queue_for_slice(key),
            }
        }
        None
    }

    /// Dequeues the long read that gets the next time slice, among those that `may_read` accepts. `may_read` gets the
    /// client, and whether the RPC lists keys. The returned call may have ended.
    pub(crate) fn next_to_read(&mut self, may_read: impl Fn((ClientKey, bool)) -> bool) -> Option<SlabKey> {
        self.reading.pop_from_eligible_owner(may_read)
    }

    /// True if a long read that `may_read` accepts is waiting for a slice.
    pub(crate) fn has_runnable_read(&self, may_read: impl Fn((ClientKey, bool)) -> bool) -> bool {
        self.reading.owners().any(may_read)
    }

    /// The clients that have a list of keys waiting for a slice.
    pub(crate) fn listing_clients(&self) -> impl Iterator<Item = ClientKey> {
        self.reading.owners().filter_map(|(client, is_list)| is_list.then_some(client))
    }

    /// The running range or read-only transaction that holds the most memory. `None` if all of them together hold
    /// less than `bytes_min`.
    pub(crate) fn largest_running_read(&self, bytes_min: usize) -> Option<SlabKey> {
        let lists = || {
            let reads = self.reading.values().chain(self.fetches.pinning_calls());
            let reads = reads.filter_map(|key| Some((*key, self.get(*key)?)));
            reads.filter(|(_, call)| matches!(call.state, CallState::Range { .. } | CallState::Txn { .. }))
        };
        if lists().map(|(_, call)| call.charged_bytes).sum::<usize>() < bytes_min {
            return None;
        }
        lists().max_by_key(|(_, call)| call.charged_bytes).map(|(key, _)| key)
    }

    /// The lowest revision that a running read or a snapshot download still needs.
    pub(crate) fn oldest_pinned(&self) -> Option<Revision> {
        let reads = self.reading.values().chain(self.fetches.pinning_calls());
        let reads = reads.filter_map(|key| self.get(*key)).filter_map(Call::pinned_revision);
        reads.chain(self.snapshot_pins.oldest()).min()
    }
}

/// The request that a call belongs to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallOrigin {
    pub connection: SlabKey,
    pub client: ClientKey,
    pub stream: StreamId,
    pub rpc: Rpc,
    /// When the request arrived.
    pub begun: Monotonic,
    /// The size of the request's message.
    pub request_bytes: u32,
    /// True if the request names a user.
    pub has_user: bool,
    /// True if the metrics already have the request's end, because its long response has begun.
    pub is_counted: bool,
}

/// A pending request, with the destination of its response and its current state.
pub(crate) struct Call {
    pub origin: CallOrigin,
    pub state: CallState,
    /// For a stream of requests, the number of messages that wait (see [`CallState::Message`]). Later messages
    /// wait behind them.
    pub messages_waiting: usize,
    /// The size of the call's request to the sequencer.
    pub in_flight: InFlightBytes,
    /// The bytes of the client's message.
    pub request_bytes: usize,
    /// True if other long responses on the connection are ahead of this one. It is then sent now only if it is
    /// short, and waits otherwise.
    pub has_no_turn: bool,
    /// True if a snapshot has replaced the store since the call began.
    pub began_in_previous_store: bool,
    /// The bytes for which the connection's account was charged.
    pub charged_bytes: usize,
    /// The call's weight among the long responses in progress on its connection.
    pub weight: u32,
    /// The first key of a write or a long read, truncated, for the meter and the slow-request log.
    pub key: Option<Vec<u8>>,
}

/// The state of a call.
///
/// ```text
/// unary:   (NoLeader | Waiting | ReadIndex | Early -->) Requested | Range | Txn | Hash | Size
///              (--> Responding) --> done
/// streams: (NoLeader | Waiting | ReadIndex | Early -->) RangeStream | Snapshot --> ended
///          Watch, KeepAlive, Health: until cancelled or ended
/// ```
///
/// Contenders and observers have stages of their own.
pub(crate) enum CallState {
    /// The request waits for its turn among the long responses of its connection, or for the session's backlog to
    /// drain. It then restarts.
    Waiting { message: Bytes, meta: RequestMetadata },
    /// A linearizable read that waits for ReadIndex. It starts once the view reflects everything that any client
    /// had observed before the request.
    ReadIndex { message: Bytes, meta: RequestMetadata },
    /// A serializable read of a revision that this member may be about to apply (see [`early_reads`]).
    Early { message: Bytes, meta: RequestMetadata },
    /// The call waits for the ReadIndex that early reads share. It has no client of its own.
    CatchUp,
    /// A message on a request stream waits for ReadIndex, because the member does not know its sender yet. `of` is
    /// the stream's call.
    Message { message: Bytes, of: SlabKey },
    /// The request requires a leader, and begins when one is known.
    NoLeader { message: Bytes, meta: RequestMetadata },
    /// The client waits for a membership change that affects this member id.
    Members { changed: u64 },
    /// The client waits for a change of this member's settings.
    Settings,
    /// The call waits for the sequencer, whose reply contains the whole response.
    Requested,
    /// The call waits for the password check, and then for the sequencer to assign a token.
    Login(Box<LoginCall>),
    /// The call waits for a new password to be hashed.
    Password(Box<NewPassword>),
    /// The call waits for the leader to report a lease's remaining TTL.
    TimeToLive { lease: LeaseId, admission: Admission },
    /// The call waits for one renewal on a keepalive stream. `of` is the stream's call. The response carries the
    /// header from before the renewal.
    Renewal { lease: LeaseId, of: SlabKey, header: ResponseHeader },
    /// Walks a range.
    Range { walk: Box<RangeWalk>, values: ValueInclusion, revision: Revision },
    /// The call sends a response that is long or has records in files. It pins no revision.
    Responding(Box<LongResponse>),
    /// Runs a read-only transaction at one revision.
    Txn { run: Box<TxnRun>, revision: Revision, compact_revision: Revision },
    /// Computes a hash.
    Hash { walk: Box<HashWalk>, revision: Revision },
    /// Adds up the records under each prefix.
    Size(Box<SizeWalk>),
    /// Sends a range in chunks.
    RangeStream(Box<StreamRead>),
    /// Sends the database in chunks. It pins its revision itself.
    Snapshot(Box<SnapshotRead>),
    /// A watch stream, with what it counts towards its client's limits.
    Watch {
        hub_stream: StreamKey,
        meta: RequestMetadata,
        watches: Box<WatchHolding>,
        user: Option<Arc<StreamUser>>,
    },
    /// A keepalive stream, with its number of outstanding renewals. `half_closed` is true if the client has
    /// finished sending. `user` is set once the stream's token has been accepted.
    KeepAlive { outstanding: usize, half_closed: bool, meta: RequestMetadata, user: Option<Arc<StreamUser>> },
    /// A health watch: it has sent the state once and stays open.
    Health,
    /// The call waits for the transaction that implements a Lock or Election request. The response is only a
    /// header.
    InnerTxn,
    /// The client competes for a lock or in an election.
    Contender(Box<LockContender>),
    /// Deletes a key that a contender left behind. No client waits for the reply.
    Withdrawal(Box<KeyWithdrawal>),
    /// The client is querying or observing the leader of an election.
    Observer(Box<ElectionObserver>),
}

/// The result of a read's slice.
pub(crate) enum SliceOutcome {
    /// The read needs another slice.
    More,
    /// The client must read what it has been sent before the read can continue.
    NoSpace,
    /// The read resumes when the session is no longer backlogged.
    Deferred,
    /// The read resumes when these records have been fetched.
    Fetch(Fetch),
    /// The call is complete.
    Done,
}

impl SliceOutcome {
    /// Turns `More` into `Fetch` if the read stopped because records must be paged in from files.
    #[inline]
    pub(crate) fn or_fetch(self, work: &mut WorkBudget) -> SliceOutcome {
        match self {
            SliceOutcome::More => work.take_fetch().map_or(SliceOutcome::More, SliceOutcome::Fetch),
            other => other,
        }
    }
}

impl CallState {
    /// True for reads that have not passed any of their response to the session, and so can be restarted.
    pub(crate) fn is_restartable(&self) -> bool {
        match self {
            CallState::Range { .. } | CallState::Txn { .. } | CallState::Hash { .. } | CallState::Size(_) => {
                true
            }
            CallState::Responding(response) => !response.announced,
            _ => false,
        }
    }

    /// The bytes that the call holds for its client. `request` is the size of its message, which some states keep
    /// until they end.
    pub(crate) fn kept_bytes(&self, request: usize) -> usize {
        CALL_BYTES
            + match self {
                CallState::Range { walk, .. } => request + walk.kept_bytes(),
                CallState::Txn { run, .. } => request + run.kept_bytes(),
                CallState::RangeStream(read) => request + read.kept_bytes(),
                CallState::Snapshot(_) => SnapshotRead::KEPT_BYTES,
                CallState::Size(_) => request + SizeWalk::KEPT_BYTES,
                CallState::Responding(response) => response.kept_bytes(),
                CallState::Waiting { message, .. }
                | CallState::ReadIndex { message, .. }
                | CallState::Early { message, .. }
                | CallState::Message { message, .. }
                | CallState::NoLeader { message, .. } => message.len(),
                CallState::Login(login) => login.kept_bytes(),
                CallState::Contender(contender) => contender.kept_bytes(),
                CallState::Observer(observer) => observer.kept_bytes(),
                CallState::Requested
                | CallState::Settings
                | CallState::TimeToLive { .. }
                | CallState::Password(_)
                | CallState::Renewal { .. }
                | CallState::Members { .. }
                | CallState::Hash { .. }
                | CallState::Watch { .. }
                | CallState::KeepAlive { .. }
                | CallState::InnerTxn
                | CallState::Withdrawal(_)
                | CallState::CatchUp
                | CallState::Health => 0,
            }
    }

    /// The category under which [`CallState::kept_bytes`] is charged to the connection's memory account.
    pub(crate) fn memory_purpose(&self) -> MemoryPurpose {
        match self {
            CallState::Waiting { .. }
            | CallState::ReadIndex { .. }
            | CallState::Early { .. }
            | CallState::Message { .. }
            | CallState::NoLeader { .. } => MemoryPurpose::LongRequests,
            // These may wait for hours, and must not block the connection's other requests. The limits on streams
            // and watches bound them.
            CallState::Contender(_) | CallState::Observer(_) => MemoryPurpose::Watches,
            _ => MemoryPurpose::LongResponses,
        }
    }

    /// The call's weight against the limit on concurrent long responses per connection.
    pub(crate) fn weight(&self) -> u32 {
        match self {
            CallState::Range { .. } | CallState::Hash { .. } | CallState::Size(_) => 1,
            CallState::Txn { .. } => LONG_RESPONSES_MAX,
            // More streams start only once it is known how much memory these hold while waiting.
            CallState::RangeStream(read) => u32::from(!read.is_waiting),
            CallState::Snapshot(read) => u32::from(read.waiting_since.is_none()),
            _ => 0,
        }
    }
}

impl Call {
    pub(crate) fn new(origin: CallOrigin, state: CallState) -> Call {
        Call {
            origin,
            state,
            messages_waiting: 0,
            in_flight: InFlightBytes::default(),
            request_bytes: 0,
            has_no_turn: false,
            began_in_previous_store: false,
            charged_bytes: 0,
            weight: 0,
            key: None,
        }
    }

    /// True while the sequencer will still send a reply for this call.
    pub(crate) fn waits_for_sequencer(&self) -> bool {
        match &self.state {
            CallState::Requested
            | CallState::Settings
            | CallState::TimeToLive { .. }
            | CallState::Renewal { .. }
            | CallState::ReadIndex { .. }
            | CallState::Message { .. }
            | CallState::InnerTxn
            | CallState::Withdrawal(_)
            | CallState::CatchUp
            | CallState::Members { .. } => true,
            CallState::Login(login) => login.waits_for_sequencer(),
            CallState::Contender(contender) => contender.waits_for_sequencer(),
            _ => false,
        }
    }

    /// True for calls that stay open indefinitely: watch, keepalive and health streams, and contenders and
    /// observers that are waiting for an event.
    pub(crate) fn is_endless(&self) -> bool {
        match &self.state {
            CallState::Watch { .. } | CallState::KeepAlive { .. } | CallState::Health => true,
            CallState::Contender(_) | CallState::Observer(_) => self.hub_stream().is_some(),
            _ => false,
        }
    }

    /// The stream of the watch hub that the call gets events from.
    pub(crate) fn hub_stream(&self) -> Option<StreamKey> {
        match &self.state {
            CallState::Watch { hub_stream, .. } => Some(*hub_stream),
            CallState::Contender(contender) => match contender.stage {
                contender::ContenderStage::Waiting(hub_stream) => Some(hub_stream),
                _ => None,
            },
            CallState::Observer(observer) => match observer.stage {
                observer::ObserverStage::Watching { hub_stream, .. } => Some(hub_stream),
                _ => None,
            },
            _ => None,
        }
    }

    /// The lowest revision whose history the cleaner has to keep for this call.
    pub(crate) fn pinned_revision(&self) -> Option<Revision> {
        match &self.state {
            CallState::Range { walk, .. } => Some(walk.revision()),
            CallState::Txn { revision, .. } => Some(*revision),
            // A hash reads all history from its compact revision on.
            CallState::Hash { walk, .. } => Some(walk.compact_revision()),
            // A stream needs its revision only inside a chunk.
            CallState::RangeStream(read) => read.pinned(),
            CallState::Contender(contender) => match &contender.stage {
                contender::ContenderStage::Searching(Some(walk)) => Some(walk.revision()),
                _ => None,
            },
            CallState::Observer(observer) => match &observer.stage {
                observer::ObserverStage::Searching(Some(walk)) => Some(walk.revision()),
                _ => None,
            },
            _ => None,
        }
    }
}
