//! Events that an operator may want to find in the log. The event loop logs them, with etcd's texts where there
//! are any.

use std::sync::Arc;
use std::time::Duration;

use super::memory_use::MemoryUse;
use super::settings::{AutoCompaction, SettingsChanged};
use etchd_consensus::cluster::Member;
use etchd_consensus::raft::MemberId;
use etchd_state::api::responses::AlarmMember;
use etchd_state::apply::ApplyError;
use etchd_stdx::types::{LogIndex, Revision, Term};
use etchd_store::files::StoredFile;
use etchd_store::mvcc::HistoryHash;

/// An event that no client has requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeReport {
    /// A serving learner's data has become too stale, or is fresh enough again.
    DataAge {
        /// True in the first case.
        is_too_old: bool,
        /// The value of `--learner-max-age`.
        limit: std::time::Duration,
    },
    /// This member clears its NOSPACE alarm, because of `--auto-disarm`.
    Disarming,
    /// A checkpoint is complete, and the next start will use it.
    Checkpointed {
        /// The last entry whose effect it has.
        applied: LogIndex,
    },
    /// An operator has changed settings of this member.
    SettingsChanged(Box<SettingsChanged>),
    /// An automatic compaction begins.
    AutoCompactionBegins {
        /// The amount of history that is kept.
        kept: AutoCompaction,
        /// The revision that it compacts to.
        revision: Revision,
    },
    /// An automatic compaction has ended.
    AutoCompactionEnds {
        /// The amount of history that is kept.
        kept: AutoCompaction,
        /// The revision to which it had to compact.
        revision: Revision,
        /// The duration of the compaction.
        took: Duration,
        /// The reason if the compaction has failed. It is tried again.
        error: Option<ApplyError>,
    },
    /// A cluster of several members has found or lost its leader.
    LeaderChanged {
        /// The new leader, or `None` if contact with the last one was lost.
        leader: Option<MemberId>,
        /// The current term.
        term: Term,
    },
    /// This leader begins to transfer leadership.
    LeaderTransfer {
        /// The successor.
        to: MemberId,
        /// Why it does so.
        reason: TransferReason,
    },
    /// A member joined the cluster.
    MemberAdded(Member),
    /// A member was removed. These are its last attributes.
    MemberRemoved(Member),
    /// The peer URLs of a member have changed to these.
    MemberUpdated(Member),
    /// A learner was promoted.
    MemberPromoted(MemberId),
    /// A peer contradicts the member list that an earlier release has stored. This member may just be behind.
    OtherList {
        /// A member that has another list.
        reporter: MemberId,
        /// The member about which the lists differ.
        member: MemberId,
    },
    /// A peer leads or campaigns in the same cluster, while this member leads as the sole voter.
    ForeignLeader {
        /// That peer.
        peer: MemberId,
        /// True if this member rejects clients for that reason.
        is_superseded: bool,
    },
    /// That leader has fallen silent, and this member serves again.
    ForeignLeaderSilent,
    /// A cluster that was restored has a second voter, so its data no longer counts as restored.
    RestoredClusterGrew,
    /// The cluster version has changed.
    ClusterVersion {
        /// The previous version, or `None` if this is the first one.
        from: Option<Arc<str>>,
        /// The version that the cluster has now.
        to: Arc<str>,
    },
    /// All members have the target version of the downgrade.
    Downgraded(String),
    /// A client has set a key through the v2 API of an etcd member.
    DroppedV2Key,
    /// The old state is dropped, because the leader's snapshot does not fit beside it.
    DroppingOldState,
    /// The leader's snapshot resets a shadow's record of equal comparisons.
    ShadowReset,
    /// The member serves the state of the leader's snapshot.
    SnapshotApplied {
        /// The snapshot's last entry.
        index: LogIndex,
        /// Its revision.
        revision: Revision,
    },
    /// The data was compared with that of other members.
    DataCompared {
        /// The part of the data that was compared.
        what: ComparedData,
        /// The number of members that have responded.
        members: usize,
        /// The number of compactions that were compared.
        compactions: usize,
    },
    /// Another member has different data.
    DataDiffers {
        /// The part of the data that differs.
        what: ComparedData,
        /// The hash of this member.
        own: HistoryHash,
        /// The other member.
        member: MemberId,
        /// The hash of the other member.
        theirs: HistoryHash,
    },
    /// A shadow has compared its data.
    ShadowCompared {
        /// The hash of the shadow.
        own: HistoryHash,
        /// The result.
        finding: ShadowFinding,
    },
    /// A member that was started as a shadow has become a voter, and is now an ordinary member.
    ShadowHasVote,
    /// An alarm was raised.
    AlarmRaised(AlarmMember),
    /// An alarm that was raised before this process began is still active.
    AlarmActive(AlarmMember),
    /// The prefixes with the most bytes, and these bytes, after the alarm NOSPACE was reported.
    LargestPrefixes(Vec<(Vec<u8>, u64)>),
    /// An alarm was cleared.
    AlarmDisarmed(AlarmMember),
    /// A disk is full, so no data is added.
    DiskFull {
        /// The disk that is full.
        disk: FullDisk,
        /// True if there is no other member that could serve instead.
        is_alone: bool,
    },
    /// The disk has free space again.
    DiskHasSpace,
    /// From now on, older records are read from mapped files.
    ReadsFromDisk {
        /// The bytes of all records.
        bytes: u64,
        /// The bytes of memory that the process should stay within.
        budget: u64,
    },
    /// A file that a restart needs is corrupt or missing, and is being replaced from memory.
    FileCorrupt {
        /// The file.
        file: StoredFile,
        /// What is wrong with it.
        reason: String,
    },
    /// A restart no longer needs that file.
    FileReplaced(StoredFile),
    /// The scrubber has completed a pass.
    Scrubbed {
        /// True if a defragmentation has started it.
        was_requested: bool,
    },
    /// The member has recovered its data from its peers.
    Repaired {
        /// Its revision now.
        revision: Revision,
    },
    /// All voters have the same hash again, so this member clears the CORRUPT alarm.
    ClearingCorruptAlarm,
    /// Memory is so short that no data is added.
    MemoryFull(MemoryUse),
    /// A request was rejected, because it does not fit in memory.
    RequestTooLarge {
        /// The bytes that it would take.
        needed: u64,
        /// The bytes that are left for it.
        left: u64,
    },
    /// The next entry does not fit in memory, so this member has stopped applying.
    EntryWaits {
        /// The bytes that it would take.
        needed: u64,
        /// The bytes that are left for it.
        left: u64,
    },
    /// There is enough memory again.
    MemoryAvailable,
    /// The data exceeds the quota of this member, which is a learner and continues.
    LearnerOverQuota {
        /// Bytes of all records.
        bytes: u64,
        /// The quota in bytes.
        quota: u64,
    },
    /// An entry took too long to be applied.
    SlowApply {
        /// The operation's name, such as `Txn`.
        operation: &'static str,
        /// The duration.
        took: Duration,
    },
    /// A client has requested a defragmentation.
    Defragmenting,
    /// The space that a compaction has freed is available again.
    Compacted {
        /// The compaction's revision. Below it, only versions that readers still need are left.
        revision: Revision,
        /// The hash of the history up to it, if one was taken.
        hash: Option<HistoryHash>,
        /// Bytes of all records.
        bytes: u64,
        /// Bytes of the records that are retained.
        bytes_in_use: u64,
    },
}

/// Why a leader transfers leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransferReason {
    /// An operator has called MoveLeader.
    Operator,
    /// It is about to stop.
    Stop,
    /// It is about to be removed from the cluster.
    Removal,
    /// Its disk is stuck.
    StuckDisk,
    /// It lacks the memory for the next entry, or for the proposals of another member.
    Memory {
        /// That member. It has memory to spare, or it would have rejected its clients' requests itself.
        has_space: Option<MemberId>,
    },
    /// It has found its data corrupt.
    Corruption,
    /// It has `--avoid-leading`.
    Reluctance,
}

/// The disk that is full. The WAL and the data may be on the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FullDisk {
    /// The one with the WAL.
    Log,
    /// The one with the checkpoints.
    Data,
}

/// A part of the data that members compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ComparedData {
    /// The data with which this member starts.
    Start,
    /// The current data of the leader.
    Present,
    /// The current data of any member, while there is a CORRUPT alarm.
    Alarm,
    /// The compactions since the last one that was the same everywhere. Their hashes are known, so that this
    /// costs little.
    Compactions,
}

/// The result of a shadow's comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShadowFinding {
    /// All voters that returned a comparable hash have the shadow's.
    Equal {
        /// Their number, which is at least 1.
        members: usize,
    },
    /// None of the voters that returned a comparable hash has the shadow's.
    Different {
        /// One of them.
        member: MemberId,
        /// Its hash.
        hash: u32,
    },
    /// Some voters have the shadow's hash, and some have another one.
    Disputed {
        /// One of the latter.
        member: MemberId,
        /// Its hash.
        hash: u32,
    },
    /// The hashes are equal, but the shadow does not catch up, so they are those of old data.
    Behind {
        /// The revision that a voter had when it responded.
        revision: Revision,
    },
    /// The hashes are equal, but a voter has another list of members.
    OtherMembers {
        /// That voter.
        member: MemberId,
    },
    /// No voter has returned a conclusive hash.
    Unknown,
}
