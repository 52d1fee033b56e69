//! The settings for elections, membership changes and the replicated data.

use std::time::Duration;

use super::ConfigError;
use super::error::ConfigFindings;
use super::options::{ConfigNotice, FlagOptions};
use super::values::parse_duration;
use etchd_consensus::raft;
use etchd_sequencer::node::{self, AutoCompaction, ClusterPolicy, CorruptionChecks, VersionPolicy};
use etchd_state::lease::CHECKPOINT_INTERVAL;
use etchd_stdx::limits::mvcc::{QUOTA_BYTES_ADVISED_MAX, QUOTA_BYTES_DEFAULT};
use etchd_stdx::limits::raft::CATCH_UP_ENTRIES;

/// The longest election timeout, so that a split vote does not last for minutes.
const ELECTION_MS_MAX: u64 = 50_000;

/// How often a shadow compares its current data when there is no compaction to compare, unless
/// `--corrupt-check-time` is set.
const SHADOW_INTERVAL: Duration = Duration::from_secs(3_600);

/// The settings of the sequencer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SequencerSettings {
    /// The heartbeat interval (`--heartbeat-interval`), which is positive.
    pub heartbeat: Duration,
    /// The election timeout (`--election-timeout`): at least five heartbeats, and at most 50 s.
    pub election: Duration,
    /// Whether a member runs a pre-vote round before it starts an election (`--pre-vote`).
    pub pre_vote: bool,
    /// The shortest TTL of a lease in seconds: one and a half election timeouts, rounded up.
    pub lease_ttl_seconds_min: i64,
    /// The value of `--snapshot-count`.
    pub snapshot_count: u64,
    /// The value of `--snapshot-count` if it was given and is not 0. A checkpoint is written after this many
    /// entries, even if the WAL has hardly grown.
    pub checkpoint_entries: Option<u64>,
    /// The value of `--snapshot-catchup-entries`. As in etcd, 0 stands for the default.
    pub snapshot_catchup_entries: u64,
    /// Whether the remaining TTLs of leases are replicated (the feature gate `LeaseCheckpoint`).
    pub keeps_lease_times: bool,
    /// When the cluster version is raised (`--keep-cluster-version`).
    pub version_policy: VersionPolicy,
    /// Whether a member that joins as a learner requests its own promotion (`--auto-promote`).
    pub auto_promote: bool,
    /// With `--learner-serves`: the value of `--learner-max-age`, or `Duration::MAX` for no limit.
    pub learner_age_max: Option<Duration>,
    /// Whether the member leads only while no other one can (`--avoid-leading`).
    pub avoids_leading: bool,
    /// Whether the member clears its own NOSPACE alarm (`--auto-disarm`).
    pub disarms: bool,
    /// Whether corrupt data is replaced from the peers (`--self-repair`).
    pub self_repair: bool,
    /// With `--shadow`: the delay and the interval of [`node::ShadowConfig`].
    pub shadow: Option<(Duration, Duration)>,
    /// Whether membership changes that would lose the quorum are rejected (`--strict-reconfig-check`).
    pub strict_reconfig_check: bool,
    /// The maximum number of learners (`--max-learners`).
    pub learners_max: usize,
    /// The quota in bytes (`--quota-backend-bytes`). With `None`, there is no limit.
    pub quota_bytes: Option<u64>,
    /// The settings `--auto-compaction-mode` and `--auto-compaction-retention`.
    pub auto_compaction: AutoCompaction,
    /// The settings `--corrupt-check-time` and `--compact-hash-check-time`, with their feature gates.
    pub corruption_checks: CorruptionChecks,
    /// Entries that take longer to apply are logged (`--warning-apply-duration`).
    pub slow_apply: Duration,
}

impl SequencerSettings {
    /// Reads the flags.
    pub(super) fn new(options: &FlagOptions, found: &mut ConfigFindings) -> SequencerSettings {
        let (heartbeat_ms, election_ms) = read_heartbeat_and_election_ms(options, found);
        let auto_compaction = found.accept(auto_compaction(options)).unwrap_or(AutoCompaction::Off);
        SequencerSettings {
            heartbeat: Duration::from_millis(heartbeat_ms),
            election: Duration::from_millis(election_ms),
            pre_vote: options.bool("pre-vote"),
            lease_ttl_seconds_min: lease_ttl_seconds_min(heartbeat_ms, election_ms),
            snapshot_count: options.uint("snapshot-count"),
            checkpoint_entries: Some(options.uint("snapshot-count"))
                .filter(|count| *count > 0 && options.is_set("snapshot-count")),
            snapshot_catchup_entries: match options.uint("snapshot-catchup-entries") {
                0 => CATCH_UP_ENTRIES,
                entries => entries,
            },
            keeps_lease_times: options.is_on("LeaseCheckpoint", "experimental-enable-lease-checkpoint"),
            version_policy: match (
                options.bool("keep-cluster-version"),
                options.is_set("keep-cluster-version"),
            ) {
                (false, _) => VersionPolicy::Raise,
                (true, false) => VersionPolicy::FollowEtcd,
                (true, true) => VersionPolicy::Keep,
            },
            auto_promote: options.bool("auto-promote") && options.text("initial-cluster-state") == "existing",
            shadow: shadow(options, found),
            learner_age_max: learner_age_max(options, found),
            avoids_leading: options.bool("avoid-leading"),
            disarms: options.bool("auto-disarm"),
            self_repair: options.bool("self-repair"),
            strict_reconfig_check: options.bool("strict-reconfig-check"),
            learners_max: usize::try_from(options.int("max-learners")).unwrap_or_default(),
            quota_bytes: quota(options, &mut found.notices),
            auto_compaction,
            corruption_checks: corruption_checks(options, found),
            slow_apply: options.positive_duration("warning-apply-duration").unwrap_or_default(),
        }
    }

    /// Returns the Raft configuration `standard` with these settings applied.
    pub fn raft(&self, standard: raft::RaftConfig) -> raft::RaftConfig {
        let ticks = self.election.as_millis() / self.heartbeat.as_millis().max(1);
        raft::RaftConfig {
            election_ticks: u32::try_from(ticks).unwrap_or(10),
            pre_vote: self.pre_vote,
            avoids_leading: self.avoids_leading,
            catch_up_entries: self.snapshot_catchup_entries,
            ..standard
        }
    }

    /// Returns the node configuration `standard` with these settings applied.
    pub fn node(&self, standard: node::NodeConfig) -> node::NodeConfig {
        let SequencerSettings {
            heartbeat,
            election,
            lease_ttl_seconds_min,
            checkpoint_entries,
            // These are in `NodeConfig::settings`.
            quota_bytes: _,
            auto_compaction: _,
            slow_apply: _,
            // These are used by `raft`, by `policy`, or only for logging.
            snapshot_count: _,
            snapshot_catchup_entries: _,
            pre_vote: _,
            keeps_lease_times: _,
            version_policy: _,
            auto_promote: _,
            shadow: _,
            learner_age_max: _,
            avoids_leading: _,
            disarms: _,
            self_repair: _,
            strict_reconfig_check: _,
            learners_max: _,
            corruption_checks: _,
        } = *self;
        node::NodeConfig {
            election_timeout: election,
            heartbeat,
            ttl_seconds_min: lease_ttl_seconds_min,
            checkpoint_entries: checkpoint_entries.unwrap_or(u64::MAX),
            ..standard
        }
    }

    /// The cluster policy. Without `has_data`, the member is new and skips the initial corruption check.
    pub fn policy(&self, has_data: bool) -> ClusterPolicy {
        let at_start = self.corruption_checks.at_start && has_data;
        ClusterPolicy {
            learners_max: self.learners_max,
            is_strict: self.strict_reconfig_check,
            corruption_checks: CorruptionChecks { at_start, ..self.corruption_checks },
            requests_promotion: self.auto_promote,
            notes_lease_times: self.keeps_lease_times.then_some(CHECKPOINT_INTERVAL),
            version_policy: self.version_policy,
            learner_age_max: self.learner_age_max,
            disarms: self.disarms,
            ..ClusterPolicy::default()
        }
    }
}

/// The heartbeat interval and the election timeout in milliseconds. Rejects values outside etcd's bounds.
fn read_heartbeat_and_election_ms(options: &FlagOptions, found: &mut ConfigFindings) -> (u64, u64) {
    let heartbeat = options.uint("heartbeat-interval");
    let election = options.uint("election-timeout");
    if heartbeat == 0 {
        found.reject("--heartbeat-interval must be >0 (set to 0ms)");
    }
    if election == 0 {
        found.reject("--election-timeout must be >0 (set to 0ms)");
    } else if heartbeat.saturating_mul(5) > election {
        found.reject(format!(
            "--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"
        ));
    }
    if election > ELECTION_MS_MAX {
        found.reject(format!(
            "--election-timeout[{election}ms] is too long, and should be set less than {ELECTION_MS_MAX}ms"
        ));
    }
    (heartbeat, election)
}

/// The shortest TTL of a lease in seconds. As in etcd, it is counted in whole heartbeats: 3 × ticks / 2,
/// rounded down, and then rounded up to seconds.
fn lease_ttl_seconds_min(heartbeat_ms: u64, election_ms: u64) -> i64 {
    let ticks = election_ms / heartbeat_ms.max(1);
    let milliseconds = (ticks.saturating_mul(3) / 2).saturating_mul(heartbeat_ms);
    i64::try_from(milliseconds.div_ceil(1000)).unwrap_or(i64::MAX)
}

/// Reads `--quota-backend-bytes`. Zero selects the default. A negative value means no limit, and returns `None`.
fn quota(options: &FlagOptions, notices: &mut Vec<ConfigNotice>) -> Option<u64> {
    let quota = match u64::try_from(options.int("quota-backend-bytes")).ok()? {
        0 => QUOTA_BYTES_DEFAULT,
        bytes => bytes,
    };
    if quota > QUOTA_BYTES_ADVISED_MAX {
        notices.push(ConfigNotice::Adjusted(format!(
            "quota exceeds the maximum value: --quota-backend-bytes={quota} is above {QUOTA_BYTES_ADVISED_MAX}"
        )));
    }
    Some(quota)
}

/// Interprets `--auto-compaction-retention`. An integer is a number of hours or revisions, and anything else
/// is a duration.
fn auto_compaction(options: &FlagOptions) -> Result<AutoCompaction, ConfigError> {
    let mode = options.text("auto-compaction-mode");
    let by_revisions = match mode.as_str() {
        "periodic" => false,
        "revision" => true,
        "" => {
            return Err(ConfigError(
                "undefined auto-compaction-mode (expected periodic or revision)".to_owned(),
            ));
        }
        _ => {
            return Err(ConfigError(format!(
                "unknown auto-compaction-mode {mode:?} (expected periodic or revision)"
            )));
        }
    };
    let text = options.text("auto-compaction-retention");
    let text = if text.is_empty() { "0" } else { &text };
    // Go's Atoi accepts a sign.
    let number = text.strip_prefix('+').unwrap_or(text).parse::<i64>().ok().filter(|number| *number >= 0);
    let retention = match number {
        Some(number) if by_revisions => number,
        Some(hours) => hours.saturating_mul(3_600_000_000_000),
        None => go_duration(text)?,
    };
    Ok(match u64::try_from(retention) {
        Err(_) => {
            return Err(ConfigError(format!("--auto-compaction-retention must be >=0 (set to {text})")));
        }
        Ok(0) => AutoCompaction::Off,
        // etcd also interprets a duration as one revision for each nanosecond.
        Ok(_) if by_revisions => AutoCompaction::Revisions(retention),
        Ok(nanoseconds) => AutoCompaction::Periodic(Duration::from_nanos(nanoseconds)),
    })
}

/// Parses a duration into nanoseconds. The error has Go's text.
fn go_duration(text: &str) -> Result<i64, ConfigError> {
    parse_duration(text).map_err(|_| {
        let digits = text.trim_start_matches(['-', '+']);
        let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        let what = if is_number { "missing unit in duration" } else { "invalid duration" };
        let expected = "a duration such as 30m or 8h, or a number of hours or of revisions";
        ConfigError(format!("error parsing CompactionRetention: time: {what} {text:?} (expected {expected})"))
    })
}

/// How stale a learner's data may be while it serves clients (`--learner-max-age`), or `None` without
/// `--learner-serves`. 0 becomes `Duration::MAX`. Rejects a limit that is too low, and use with `--shadow`.
fn learner_age_max(options: &FlagOptions, found: &mut ConfigFindings) -> Option<Duration> {
    /// With a lower limit, the learner would spend all its time checking that it is up to date.
    const LEAST: Duration = Duration::from_millis(100);
    let limit = options.positive_duration("learner-max-age").unwrap_or(Duration::MAX);
    if limit < LEAST || options.nanoseconds("learner-max-age") < 0 {
        found.reject("--learner-max-age must be 0 or at least 100ms");
    }
    if options.bool("learner-serves") && options.bool("shadow") {
        found.reject(
            "--shadow and --learner-serves are mutually exclusive, because a shadow does not forward writes",
        );
    }
    options.bool("learner-serves").then_some(limit)
}

/// With `--shadow`, the member is a learner that compares its data with the cluster's. Returns the delay and the
/// interval of those comparisons, or `None` without the flag. Rejects the flags that would make it a voter.
fn shadow(options: &FlagOptions, found: &mut ConfigFindings) -> Option<(Duration, Duration)> {
    if !options.bool("shadow") {
        return None;
    }
    if options.text("initial-cluster-state") != "existing" {
        found.reject(
            "--shadow requires --initial-cluster-state=existing; etchd migrate prints the commands to set up \
             a shadow",
        );
    }
    for flag in ["auto-promote", "force-new-cluster"].into_iter().filter(|flag| options.bool(flag)) {
        found.reject(format!(
            "--shadow and --{flag} are mutually exclusive, because a shadow cannot be a voter"
        ));
    }
    // Waiting half the interval gets a compaction compared within the full interval.
    let delay = options.positive_duration("compact-hash-check-time")?.max(Duration::from_millis(2)) / 2;
    Some((delay, options.positive_duration("corrupt-check-time").unwrap_or(SHADOW_INTERVAL)))
}

/// Reads the flags that schedule hash comparisons between members: at startup, periodically, and after compactions.
fn corruption_checks(options: &FlagOptions, found: &mut ConfigFindings) -> CorruptionChecks {
    let interval = options.positive_duration("compact-hash-check-time");
    if interval.is_none() {
        let nanoseconds = options.nanoseconds("compact-hash-check-time");
        let shown = if nanoseconds == 0 { "0s".to_owned() } else { format!("{nanoseconds}ns") };
        found.reject(format!("--compact-hash-check-time must be >0 (set to {shown})"));
    }
    CorruptionChecks {
        at_start: options.is_on("InitialCorruptCheck", "experimental-initial-corrupt-check"),
        present: options.positive_duration("corrupt-check-time"),
        compactions: interval
            .filter(|_| options.is_on("CompactHashCheck", "experimental-compact-hash-check-enabled")),
    }
}
