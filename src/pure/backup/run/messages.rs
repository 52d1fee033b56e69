//! What the state machine of a run is told, and what it asks for.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use crate::changes::{Event, Lease};
use crate::names::{ChainId, Object, Time};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::{LeaseId, Revision};

/// The settings of a run.
#[derive(Clone, Copy, Debug)]
pub struct Config {
    /// The number of servers, which are tried in turn. It is above zero.
    pub endpoints: usize,
    /// The longest time for which an event waits for further ones. The revision of the cluster is read as often.
    pub interval: Duration,
    /// The longest time between two bases.
    pub base_interval: Duration,
    /// For how long every revision is kept; `None` keeps all.
    pub keep: Option<Duration>,
    /// Bytes of changes that wait for the place. Beyond that the watch ends, and the history of the cluster is the buffer.
    pub waiting_bytes_max: usize,
    /// True if the objects are encrypted.
    pub is_encrypted: bool,
    /// The source of the random parts of names.
    pub seed: u64,
}

/// A moment by both clocks.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The clock for all waiting.
    pub monotonic: Monotonic,
    /// The clock for names and revisions.
    pub unix: Time,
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
    /// The revision of its users, if that was asked for.
    pub users: Option<u64>,
}

/// A snapshot that waits on the machine of the run.
#[derive(Clone, Copy, Debug)]
pub struct Base {
    /// Its name.
    pub object: Object,
    /// Its length before compression.
    pub bytes: u64,
    /// The revision of the users before it was taken.
    pub users: u64,
}

/// Work for the threads of a run. Each kind is asked for again only after its [`Outcome`].
#[derive(Debug)]
pub enum Effect {
    /// Makes a [`Probe`] at the server with this number. With `true` it includes the users.
    Probe(usize, bool),
    /// Asks that server for the TTLs of these leases.
    AskTtls(usize, Vec<LeaseId>),
    /// Watches all keys from a revision on. The number tells the messages of this watch from those of earlier ones.
    Watch(usize, Revision, u64),
    /// Ends the watch. It has no outcome.
    Unwatch,
    /// Takes a snapshot for this chain, and keeps it in the place of an earlier one.
    TakeBase(usize, ChainId),
    /// Stores that snapshot.
    StoreBase(Object),
    /// Stores an object of changes, and then looks whether the place still has these earlier objects. A disk may have been swapped.
    Store(Object, Bytes, Vec<Object>),
    /// Removes what has [expired](crate::catalogue::Catalogue::expired) for this chain and limit.
    Prune(ChainId, Time),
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
    BaseTaken(Result<Base, String>),
    BaseStored(Result<(), String>),
    /// With `false`, an earlier object is gone.
    Stored(Result<bool, String>),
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
}

/// Why a chain can't be continued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Break {
    /// The cluster has compacted revisions that the run needs.
    Compacted,
    /// The cluster has another id, a lower revision, or other events.
    Restored,
    /// Nothing proves that the cluster still has the same history.
    Unproven,
    /// The place has lost an object of the chain.
    Lost,
}

/// The figures of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// All that the cluster had acknowledged by this time can be restored; 0 before the first base.
    pub safe_until: Time,
    /// The newest revision that can be restored.
    pub revision: Revision,
    /// The chains that have broken.
    pub holes: u64,
    /// The pieces of work that have failed.
    pub errors: u64,
}
