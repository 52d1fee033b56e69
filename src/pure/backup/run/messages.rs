//! What the state machine of a run is told, and what it asks for.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use crate::changes::Users;
use crate::changes::{Event, Lease};
use crate::clock::Now;
use crate::names::{ChainId, Object, Time};
use etchd_stdx::types::{LeaseId, Revision};

/// The settings of a run.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(test, derive(Default))]
pub struct Config {
    /// The number of servers, which are tried in turn. It is above zero.
    pub endpoints: usize,
    /// The longest time for which an event waits for further ones. The revision of the cluster is read as
    /// often.
    pub interval: Duration,
    /// The longest time between two bases.
    pub base_interval: Duration,
    /// For how long every revision is kept; `None` keeps all.
    pub keep: Option<Duration>,
    /// Bytes of changes that wait for the place. Beyond that the watch ends, and the history of the cluster
    /// is the buffer.
    pub waiting_bytes_max: usize,
    /// Bytes of the longest message of a watch that is taken in one piece.
    pub message_bytes_max: usize,
    /// True if the objects are encrypted.
    pub is_encrypted: bool,
    /// The source of the random parts of names.
    pub seed: u64,
}

/// The fields of etcd's `WatchResponse` that a run needs.
#[derive(Message)]
#[allow(missing_docs, reason = "schema/etcd describes the fields")]
pub struct WatchResponse {
    #[prost(bool, tag = "4")]
    pub canceled: bool,
    #[prost(int64, tag = "5")]
    pub compact_revision: Revision,
    #[prost(string, tag = "6")]
    pub cancel_reason: String,
    #[prost(bool, tag = "7")]
    pub fragment: bool,
    #[prost(message, repeated, tag = "11")]
    pub events: Vec<Event>,
}

/// What a linearizable read has shown.
#[derive(Clone, Copy, Debug)]
pub struct Probe {
    /// The id of the cluster.
    pub cluster: u64,
    /// Its revision.
    pub revision: Revision,
    /// The state of its users, if that was asked for.
    pub users: Option<Users>,
}

/// A watch of all keys.
#[derive(Clone, Copy, Debug)]
pub struct Watch {
    /// Tells the messages of this watch from those of earlier ones.
    pub number: u64,
    /// Its first revision.
    pub from: Revision,
    /// True if it asks for fragments. Otherwise a message above [`Config::message_bytes_max`] ends it.
    pub is_fragmented: bool,
}

/// A snapshot that waits on the machine of the run.
#[derive(Clone, Copy, Debug)]
pub struct Base {
    /// Its name.
    pub object: Object,
    /// Its length before compression.
    pub bytes: u64,
    /// The state of the users before it was taken.
    pub users: Option<Users>,
    /// The oldest revision that the cluster had not compacted afterwards.
    pub oldest: Revision,
}

/// Work for the threads of a run. Each kind is asked for again only after its [`Outcome`].
#[derive(Debug)]
pub enum Effect {
    /// Makes a [`Probe`] at the server with this number. With `true` it includes the users.
    Probe(usize, bool),
    /// Asks that server for the TTLs of these leases.
    RequestTtls(usize, Vec<LeaseId>),
    /// Begins a watch at that server.
    Watch(usize, Watch),
    /// Ends the watch. It has no outcome.
    Unwatch,
    /// Takes a snapshot for this chain, and keeps it in the place of an earlier one. Its time is counted from
    /// this moment.
    TakeBase(usize, ChainId, Now),
    /// Stores that snapshot.
    StoreBase(Object),
    /// Stores an object of changes, or a note.
    Store(Object, Bytes),
    /// Asks the place for the lengths of a base, and of neighbouring objects of changes.
    Check(Object, Vec<Object>),
    /// Removes what has [expired](crate::retention) for the run of this chain.
    Prune(ChainId),
    /// Tells the operator something. It has no outcome.
    Report(Report),
}

/// The result of an [`Effect`]. Errors are texts for the log.
#[derive(Debug)]
#[allow(missing_docs, reason = "each is named after its effect")]
pub enum Outcome {
    Probed(Result<Probe, String>),
    Ttls(Result<Vec<Lease>, String>),
    Watched(u64, Result<WatchResponse, String>),
    /// The watch with this number has ended at a message that is too long.
    TooLong(u64),
    BaseTaken(Result<Base, String>),
    /// The number is the length of the object in the place, as for `Stored`.
    BaseStored(Result<u64, String>),
    Stored(Result<u64, String>),
    /// The base comes first. An object that is gone has no length.
    Checked(Result<Vec<Option<u64>>, String>),
    Pruned(Result<(), String>),
}

/// News for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// A chain has begun at this revision.
    Began(ChainId, Revision),
    /// The chain ends at this revision, for this reason.
    Broke(Revision, Break),
    /// A base is in the place.
    BaseStored(Object),
    /// Work has failed, and will be tried again. The number is that of the server, if one was asked.
    Failed(&'static str, Option<usize>, String),
    /// The place is so far behind that the watch pauses.
    Paused,
    /// The clock of the machine was set, by so many milliseconds.
    ClockSet(i64),
    /// The place does not say which objects it has, for this reason. A run may have only the right to write.
    Unchecked(String),
}

/// What a run has stored when it stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stopped {
    /// Everything that it has seen.
    Complete,
    /// All changes to keys, but no base with the newest users.
    StaleUsers,
    /// No base, so nothing of its chain can be restored.
    NoBase,
}

/// Why a chain can't be continued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Break {
    /// The cluster has compacted revisions that the run needs.
    Compacted,
    /// The cluster has another id, a lower revision, other events or older users.
    Restored,
    /// Nothing proves that the cluster still has the same history.
    Unproven,
    /// The place has lost this object of the chain, or has it with another length.
    Lost(Object),
}

/// The figures of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// All that the cluster had acknowledged by this time of the machine's clock can be restored; 0 while
    /// there is no base.
    pub safe_until: Time,
    /// The newest revision that can be restored.
    pub revision: Revision,
    /// The chains that have broken.
    pub holes: u64,
    /// The pieces of work that have failed.
    pub errors: u64,
}
