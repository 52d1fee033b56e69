//! The inputs and outputs of the run state machine.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use crate::changes::AuthVersion;
use crate::changes::{KeyEvent, LeaseTtl};
use crate::clock::ClockReading;
use crate::names::{BackupObject, BackupTime, ChainId};
use etchd_stdx::types::{LeaseId, Revision};

/// The settings of a run.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(test, derive(Default))]
pub struct RunConfig {
    /// The number of servers, which are tried in turn. It is at least one.
    pub endpoints: usize,
    /// The longest time that an event waits to be batched with others. Also the interval at which the cluster's
    /// revision is probed.
    pub interval: Duration,
    /// The longest time between two bases.
    pub base_interval: Duration,
    /// How long every revision is kept. `None` keeps all.
    pub keep: Option<Duration>,
    /// The limit on bytes of changes waiting for upload. Above it the watch is closed, and the cluster's history
    /// serves as the buffer.
    pub waiting_bytes_max: usize,
    /// The size limit in bytes for an unfragmented watch message.
    pub message_bytes_max: usize,
    /// True if the objects are encrypted.
    pub is_encrypted: bool,
    /// The seed for the random part of chain names.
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
    pub events: Vec<KeyEvent>,
}

/// The result of a linearizable read.
#[derive(Clone, Copy, Debug)]
pub struct ProbeResult {
    /// The id of the cluster.
    pub cluster: u64,
    /// Its revision.
    pub revision: Revision,
    /// The version of its users, if requested.
    pub users: Option<AuthVersion>,
}

/// A watch of all keys.
#[derive(Clone, Copy, Debug)]
pub struct WatchSpec {
    /// Distinguishes the messages of this watch from those of earlier ones.
    pub number: u64,
    /// Its first revision.
    pub from: Revision,
    /// True if it requests fragments. Otherwise a message above [`RunConfig::message_bytes_max`] ends it.
    pub is_fragmented: bool,
}

/// A snapshot held locally until it is uploaded.
#[derive(Clone, Copy, Debug)]
pub struct BaseSnapshot {
    /// Its name.
    pub object: BackupObject,
    /// Its length before compression.
    pub bytes: u64,
    /// The version of the users before it was taken.
    pub users: Option<AuthVersion>,
    /// The cluster's oldest uncompacted revision, read after the snapshot.
    pub oldest: Revision,
}

/// Work for the threads of a run. Each kind is issued again only after its [`EffectOutcome`].
#[derive(Debug)]
pub enum RunEffect {
    /// Probes the server with this index. With `true`, the [`ProbeResult`] includes the users.
    Probe(usize, bool),
    /// Queries that server for the TTLs of these leases.
    RequestTtls(usize, Vec<LeaseId>),
    /// Starts a watch on that server.
    Watch(usize, WatchSpec),
    /// Ends the watch. It has no outcome.
    Unwatch,
    /// Takes a snapshot for this chain, replacing any earlier local one. Its timestamp is computed relative to
    /// this `ClockReading`.
    TakeBase(usize, ChainId, ClockReading),
    /// Stores that snapshot.
    StoreBase(BackupObject),
    /// Stores a change object or a note.
    Store(BackupObject, Bytes),
    /// Queries backup storage for the lengths of a base and of consecutive change objects.
    Check(BackupObject, Vec<BackupObject>),
    /// Removes what has [expired](crate::retention) for the run of this chain.
    Prune(ChainId),
    /// Reports an event to the operator. It has no outcome.
    Report(RunReport),
}

/// The result of a [`RunEffect`]. Errors are log messages.
#[derive(Debug)]
#[allow(missing_docs, reason = "each is named after its effect")]
pub enum EffectOutcome {
    Probed(Result<ProbeResult, String>),
    Ttls(Result<Vec<LeaseTtl>, String>),
    Watched(u64, Result<WatchResponse, String>),
    /// The watch with this number ended because a message was too long.
    TooLong(u64),
    BaseTaken(Result<BaseSnapshot, String>),
    /// The number is the object's stored length, as for `Stored`.
    BaseStored(Result<u64, String>),
    Stored(Result<u64, String>),
    /// The lengths, with the base first. A missing object has `None`.
    Checked(Result<Vec<Option<u64>>, String>),
    Pruned(Result<(), String>),
}

/// An event to report to the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunReport {
    /// A chain has begun at this revision.
    Began(ChainId, Revision),
    /// The chain ends at this revision, for this reason.
    Broke(Revision, ChainBreak),
    /// A base was stored.
    BaseStored(BackupObject),
    /// An operation failed and will be retried. The number is the server's index, if one was involved.
    Failed(&'static str, Option<usize>, String),
    /// Uploads are so far behind that the watch is paused.
    Paused,
    /// The system clock was stepped by this many milliseconds.
    ClockSet(i64),
    /// Listing backup storage failed for this reason. A run may only have write permission.
    Unchecked(String),
}

/// What a run has stored when it stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopSummary {
    /// Everything that it has seen.
    Complete,
    /// All changes to keys, but no base with the newest users.
    StaleUsers,
    /// No base, so nothing in its chain can be restored.
    NoBase,
}

/// Why a chain can't be continued.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChainBreak {
    /// The cluster has compacted revisions that the run needs.
    Compacted,
    /// The cluster has a different id, a lower revision, different events or older users.
    Restored,
    /// Nothing proves that the cluster still has the same history.
    Unproven,
    /// This object of the chain is missing from backup storage, or has the wrong length.
    Lost(BackupObject),
}

/// The metrics of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunStatus {
    /// Everything that the cluster acknowledged by this system clock time can be restored. 0 while there is no
    /// base.
    pub safe_until: BackupTime,
    /// The newest revision that can be restored.
    pub revision: Revision,
    /// The number of broken chains.
    pub holes: u64,
    /// The number of failed operations.
    pub errors: u64,
}
