//! A point-in-time view of all replicated state. The sequencer publishes one per batch.

use std::sync::Arc;

use super::memory_use::MemoryUse;
use super::reports::FullDisk;
use super::settings::RuntimeSettings;
use etchd_consensus::cluster::{Member, RemovedMembers};
use etchd_consensus::peers::LockRules;
use etchd_state::api::availability::Availability;
use etchd_state::api::responses::AlarmMember;
use etchd_state::apply::alarms::kind;
use etchd_state::apply::{Alarms, Applier, LockMarks};
use etchd_state::auth::AuthState;
use etchd_state::credentials::TokenTable;
use etchd_state::lease::LeaseTable;
use etchd_state::shadow::ShadowVerdict;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::{LogIndex, Term};
use etchd_store::mvcc::{HistoryHash, KvView};

/// The state of a view's keys while a snapshot from the leader is being installed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InstallPhase {
    /// No snapshot is being installed.
    #[default]
    None,
    /// The keys are the last ones of their generation.
    OldData,
    /// The keys were dropped to free memory. The store is an empty placeholder, which must not be read.
    NoData,
}

/// The state after the entry `applied`, from which all shards read. It is immutable and can be shared.
#[derive(Clone)]
pub struct View {
    /// The key space.
    pub kv: KvView,
    /// Changes when another store replaces the key space. Walks and cursors are valid in one generation only.
    pub generation: u32,
    /// The progress of a snapshot install.
    pub install: InstallPhase,
    /// The leases.
    pub leases: LeaseTable,
    /// The members, sorted by id.
    pub members: Arc<Vec<Member>>,
    /// The cluster's version as `major.minor.patch`, once it is decided.
    pub cluster_version: Option<Arc<str>>,
    /// The target version of a downgrade in progress.
    pub downgrade_target: Option<Arc<str>>,
    /// Users and roles, and whether authentication is enabled.
    pub auth: AuthState,
    /// The retained data about removed members.
    pub removed_members: Arc<RemovedMembers>,
    /// The last entry that was applied. `applied <= committed`.
    pub applied: LogIndex,
    /// The last entry that is committed.
    pub committed: LogIndex,
    /// The term of the entry `applied`, not Raft's current one. Clients recognize a stale member by it, as with
    /// etcd, and the log continues from it after a snapshot.
    pub term: Term,
    /// Id of the leader, 0 if none is known.
    pub leader: u64,
    /// True if this member has no vote.
    pub is_learner: bool,
    /// What this member may serve.
    pub availability: Availability,
    /// For a serving learner: this view includes everything that any client observed before this time.
    pub fresh_at: Option<Monotonic>,
    /// True while a physical compaction or a defragmentation waits for the cleaner.
    pub is_cleaning_awaited: bool,
    /// This member's full disk, if any.
    pub full_disk: Option<FullDisk>,
    /// This member's last memory measurement, excluding evictable memory.
    pub memory: Option<MemoryUse>,
    /// The bytes of memory that are free or could be evicted, beyond the margin.
    pub spare_memory: u64,
    /// This member's memory usage while it rejects puts for lack of memory.
    pub full_memory: Option<MemoryUse>,
    /// The memory budget for the in-flight requests of all shards, in bytes.
    pub request_budget: usize,
    /// True if a read of this view is linearizable without a round of messages. That is so if this member is
    /// the only voter, leads, and has applied an entry of its own term. Before that entry, the view may lack
    /// writes that were acknowledged to clients.
    pub local_read_ok: bool,
    /// The tokens of users who have logged in.
    pub tokens: TokenTable,
    /// The alarms.
    pub alarms: Alarms,
    /// Hashes of the newest compactions.
    pub hashes: Arc<Vec<HistoryHash>>,
    /// Bytes of all records. Dead ones count until they are cleaned away.
    pub db_bytes: u64,
    /// Bytes of the records that are retained.
    pub db_bytes_in_use: u64,
    /// The settings of this member that apply now.
    pub settings: RuntimeSettings,
    /// The time at which a write of another member's client was last applied here.
    pub others_wrote_at: Option<Monotonic>,
    /// The newest marks on keys of locks, and the shared keys that a clean-up has deleted.
    pub marks: LockMarks,
    /// The rules that all voters are known to follow for Lock and Campaign calls.
    pub lock_rules: LockRules,
    /// The results of the comparisons, if the member was started as a shadow.
    pub verdict: Option<Arc<ShadowVerdict>>,
    /// False with `--keep-cluster-version=false`.
    pub keeps_version: bool,
}

impl View {
    /// The view of a stopped member's state after the entry `applied`.
    pub fn of_stopped_member(state: &mut Applier, applied: (Term, LogIndex)) -> View {
        let bytes = state.store().bytes();
        View {
            kv: state.store_mut().view(),
            generation: 0,
            install: InstallPhase::None,
            leases: state.leases().clone(),
            members: state.members().clone(),
            cluster_version: state.cluster_version().cloned(),
            downgrade_target: state.downgrade_target().cloned(),
            auth: state.auth().clone(),
            removed_members: state.removed_members().clone(),
            applied: applied.1,
            committed: applied.1,
            term: applied.0,
            leader: 0,
            is_learner: false,
            availability: Availability::default(),
            fresh_at: None,
            is_cleaning_awaited: false,
            full_disk: None,
            memory: None,
            spare_memory: u64::MAX,
            full_memory: None,
            request_budget: usize::MAX,
            local_read_ok: false,
            tokens: TokenTable::default(),
            alarms: state.alarms().clone(),
            hashes: Arc::default(),
            db_bytes: bytes.total,
            db_bytes_in_use: bytes.retained,
            settings: RuntimeSettings::STANDARD,
            others_wrote_at: None,
            marks: LockMarks::default(),
            lock_rules: LockRules::OfEtcd,
            verdict: None,
            keeps_version: false,
        }
    }

    /// True if a disk or the memory of this member is full.
    pub fn is_full(&self) -> bool {
        self.full_disk.is_some() || self.full_memory.is_some()
    }

    /// The alarms of one kind, or all of them, as the member `own` reports them. A full disk or memory appears as
    /// etcd's NOSPACE alarm, because operators and their tools look for that. This local alarm does not affect
    /// other members, and clears by itself.
    pub fn shown_alarms(&self, own: u64, of_kind: i32) -> Vec<AlarmMember> {
        let mut alarms = self.alarms.list(of_kind);
        let full = AlarmMember { member_id: own, alarm: kind::NO_SPACE };
        if self.is_full() && [kind::NONE, kind::NO_SPACE].contains(&of_kind) && !alarms.contains(&full) {
            alarms.push(full);
        }
        alarms
    }
}
