//! The configuration of a member, and the policy of its cluster.

use std::time::Duration;

use super::settings::RuntimeSettings;
use etchd_consensus::cluster::ETCD_CLUSTER_VERSION;
use etchd_stdx::limits;
use etchd_stdx::time::Monotonic;

/// The WAL growth that triggers the next checkpoint. Startup replays at most about twice as many bytes.
const CHECKPOINT_LOG_BYTES: u64 = 32 << 20;

/// The configuration of a member.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// This member's id.
    pub member_id: u64,
    /// The member's name, `--name`.
    pub name: String,
    /// The URLs at which clients reach the member, `--advertise-client-urls`.
    pub client_urls: Vec<String>,
    /// The cluster version that a new cluster decides on, `major.minor.0`.
    pub cluster_version: String,
    /// How long a follower waits for its leader before it campaigns, `--election-timeout`.
    pub election_timeout: Duration,
    /// How often a leader sends heartbeats, `--heartbeat-interval`.
    pub heartbeat: Duration,
    /// True if other members could reach this one.
    pub can_be_joined: bool,
    /// The settings that can change while the member runs.
    pub settings: RuntimeSettings,
    /// The shortest lease, in seconds. Shorter ones are raised to it.
    pub ttl_seconds_min: i64,
    /// `--auth-token-ttl`: how long a token lasts after its last use.
    pub token_ttl: Duration,
    /// A checkpoint is due when the WAL has grown by this many bytes since the last one.
    pub checkpoint_log_bytes: u64,
    /// The units of work in a slice of cleaning, each of which may copy a KiB into memory.
    pub clean_units: u32,
    /// Disk space reserved for the requests that free space when the disk is full.
    pub reserve_bytes: u64,
    /// A checkpoint is due after this many entries, however small they were.
    pub checkpoint_entries: u64,
    /// Injected bug M19: a delete walks its keys in the order of a hash with this seed.
    #[cfg(any(test, feature = "testing"))]
    pub delete_order_seed: Option<u64>,
}

impl NodeConfig {
    /// A configuration with etcd's defaults. Only the size of the WAL triggers checkpoints.
    ///
    /// The server, the simulator, the tests and the benches start from it and set what they need, so that a
    /// new field is written once.
    pub fn standard(member_id: u64) -> NodeConfig {
        NodeConfig {
            member_id,
            name: String::new(),
            client_urls: Vec::new(),
            cluster_version: ETCD_CLUSTER_VERSION.to_owned(),
            election_timeout: Duration::from_secs(1),
            heartbeat: Duration::from_millis(100),
            can_be_joined: true,
            settings: RuntimeSettings::STANDARD,
            ttl_seconds_min: 2,
            token_ttl: Duration::from_secs(300),
            checkpoint_log_bytes: CHECKPOINT_LOG_BYTES,
            clean_units: limits::slice::CLEAN_UNITS,
            reserve_bytes: limits::files::RESERVE_BYTES,
            checkpoint_entries: u64::MAX,
            #[cfg(any(test, feature = "testing"))]
            delete_order_seed: None,
        }
    }
}

/// The policy of a cluster for everything besides Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClusterPolicy {
    /// `--max-learners`: the maximum number of learners. All members need the same value.
    pub learners_max: usize,
    /// `--strict-reconfig-check`: reject a membership change that could lose quorum.
    pub is_strict: bool,
    /// When the members compare their data.
    pub corruption_checks: CorruptionChecks,
    /// `--auto-promote`: a learner requests its promotion as soon as it has caught up.
    pub requests_promotion: bool,
    /// Gate `LeaseCheckpoint`: the interval at which the remaining TTL of long leases is written to the log, so
    /// that the next leader continues from it. `None` turns this off.
    pub notes_lease_times: Option<Duration>,
    /// `--keep-cluster-version`: when the cluster's version rises while this member leads.
    pub version_policy: VersionPolicy,
    /// With `--learner-serves`: how stale a learner's data may get before it cancels its watches.
    pub learner_age_max: Option<Duration>,
    /// `--auto-disarm`: the member clears its own NOSPACE alarm when the data has stayed well below the quota.
    pub disarms: bool,
    /// `--force-new-cluster`: this member continues as the only one, whatever other members the cluster has.
    /// Raft's configuration must already have no other voter.
    pub leaves_others: bool,
    /// The process has `--force-new-cluster`, so the member serves even if it hears from another leader.
    pub is_forced: bool,
    /// The data comes from a restore, a recovery or a forced start, so the member serves even if it hears from
    /// another leader. This ends once there is a second voter.
    pub is_restored: bool,
    /// `--self-repair`: a member that finds its data corrupt fetches it again from its peers.
    pub self_repair: bool,
    /// True if this start found a WAL that may have lost its tail.
    pub has_suspect_wal_end: bool,
}

impl Default for ClusterPolicy {
    /// The policy that etcd has without flags.
    fn default() -> ClusterPolicy {
        ClusterPolicy {
            learners_max: limits::raft::LEARNERS_MAX_DEFAULT,
            is_strict: true,
            corruption_checks: CorruptionChecks::default(),
            requests_promotion: false,
            notes_lease_times: None,
            version_policy: VersionPolicy::FollowEtcd,
            learner_age_max: None,
            disarms: false,
            leaves_others: false,
            is_forced: false,
            is_restored: false,
            self_repair: false,
            has_suspect_wal_end: false,
        }
    }
}

/// When the cluster's version rises to the lowest version of its members. An older etcd cannot return afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VersionPolicy {
    /// It never rises.
    Keep,
    /// Only where it would without etchd: while a voter runs etcd, and when a downgrade is cancelled.
    FollowEtcd,
    /// As soon as all members are newer.
    Raise,
}

/// When members compare their data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CorruptionChecks {
    /// This member compares its data before it serves: gate `InitialCorruptCheck`.
    pub at_start: bool,
    /// The leader compares the current data at this interval: `--corrupt-check-time`.
    pub present: Option<Duration>,
    /// The leader compares what was compacted at this interval: gate `CompactHashCheck` and
    /// `--compact-hash-check-time`.
    pub compactions: Option<Duration>,
}

/// The timing of a shadow (`--shadow`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShadowConfig {
    /// How long the voters get to finish a compaction before its hash is requested. Greater than zero.
    pub delay: Duration,
    /// The current data is compared if there was nothing else to compare for this long.
    pub present_interval: Duration,
    /// When the member started, in monotonic and Unix time.
    pub began: (Monotonic, Duration),
}
