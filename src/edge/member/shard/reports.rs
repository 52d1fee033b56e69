//! Logs the node's reports, with etcd's messages for the same events.

use std::path::PathBuf;
use std::sync::Once;
use std::time::Duration;

use crate::start::WRONG_LIST_ADVICE;
use crate::status::metrics::CODES;
use etchd_clients::front::{AccessLine, ClientWarning, SlowRequests};
use etchd_consensus::cluster::major_minor;
use etchd_consensus::peers::PeerEvent;
use etchd_consensus::wal::WalIdentity;
use etchd_platform::disk::DataDirectory;
use etchd_platform::log::ROUTINE;
use etchd_platform::log::repeats::RepeatedWarnings;
use etchd_sequencer::node::{
    AutoCompaction, ComparedData, FullDisk, NodeReport, ShadowFinding, TransferReason,
};
use etchd_state::apply::status_of;
use etchd_state::usage::printable;
use etchd_stdx::limits::files::RESUME_SPACE_BYTES;
use etchd_stdx::time::{Monotonic, go_duration};
use etchd_stdx::types::Term;
use etchd_store::mvcc::HistoryHash;

/// Logs an event about the connection to another member.
pub(super) fn log_peer_event(events: &PeerEvent, own: &WalIdentity, now: Monotonic) {
    let (own, cluster) = (format!("{:x}", own.member_id), format!("{:x}", own.cluster_id));
    match events {
        PeerEvent::Heard(member) => {
            let peer = format!("{:x}", member.0);
            // Startup scripts wait for this line. Hearing from a peer means that it has accepted this member as
            // part of its cluster.
            tracing::info!(
                local_member_id = own,
                remote_peer_id = peer,
                "established TCP streaming connection with remote peer"
            );
            tracing::info!(peer_id = peer, "peer became active");
        }
        PeerEvent::Silent(member) => tracing::warn!(
            peer_id = %format_args!("{:x}", member.0),
            "peer became inactive: no messages received; this member keeps trying to reach it"
        ),
        PeerEvent::OfOtherCluster { member, cluster: theirs } => tracing::error!(
            remote_peer_id = %format_args!("{:x}", member.0),
            remote_peer_cluster_id = %format_args!("{theirs:x}"),
            local_member_id = own,
            local_member_cluster_id = cluster,
            error = "cluster ID mismatch",
            what_to_do = "check that --initial-cluster and --initial-cluster-token match the values that the cluster was created with",
            "request sent was ignored by remote peer due to cluster ID mismatch"
        ),
        PeerEvent::Stranger { member, cluster: theirs } => tracing::warn!(
            remote_peer_server_name = %format_args!("{:x}", member.0),
            remote_peer_cluster_id = %format_args!("{theirs:x}"),
            local_member_id = own,
            local_member_cluster_id = cluster,
            "request cluster ID mismatch: a member of another cluster tried to connect to this member"
        ),
        PeerEvent::Client => {
            static REPEATS: RepeatedWarnings = RepeatedWarnings::new();
            if REPEATS.admit(String::new(), now).is_some() {
                tracing::warn!(
                    what_to_do = "point the client at one of --advertise-client-urls",
                    "rejected a gRPC client at the peer port, where only etcd 3.5 and earlier serve clients"
                );
            }
        }
        PeerEvent::SnapshotFailed { member, reason } => tracing::warn!(
            remote_peer_id = %format_args!("{:x}", member.0),
            error = reason,
            what_to_do = "check that the member is reachable at its peer URL and has free disk space; the transfer is \
                          retried with backoff",
            "failed to send database snapshot"
        ),
        PeerEvent::ClockBehind { probe, drift } => tracing::warn!(
            round_tripper_name = "ROUND_TRIPPER_RAFT_MESSAGE",
            remote_peer_id = %format_args!("{:x}", probe.member.0),
            clock_drift = %go_duration(*drift),
            rtt = %go_duration(probe.round_trip),
            "prober found high clock drift"
        ),
    }
}

/// The directories that disk reports refer to.
#[derive(Default)]
pub(crate) struct DiskDirectories {
    log: PathBuf,
    data: PathBuf,
}

impl From<&DataDirectory> for DiskDirectories {
    /// Makes the paths absolute, because the reader of the log does not know the server's working directory.
    fn from(directory: &DataDirectory) -> DiskDirectories {
        let absolute = |path| std::path::absolute(path).unwrap_or_else(|_| PathBuf::from(path));
        DiskDirectories { log: absolute(directory.log().path()), data: absolute(directory.files().path()) }
    }
}

/// Logs the result of comparing `own`, the hash of a `--shadow` member's data, with the voters' hashes.
fn log_shadow_comparison(own: &HistoryHash, finding: ShadowFinding) {
    let HistoryHash { revision, compact_revision, hash } = *own;
    match finding {
        ShadowFinding::Equal { members: 1 } => {
            tracing::info!("the data matches 1 member up to revision {revision}")
        }
        ShadowFinding::Equal { members } => {
            tracing::info!("the data matches {members} members up to revision {revision}");
        }
        ShadowFinding::Different { member, hash: peer_hash } => tracing::error!(
            revision,
            compact_revision,
            hash,
            peer_id = %format_args!("{:x}", member.0),
            peer_hash,
            what_to_do = "do not migrate; stop the shadow, and keep its data directory as evidence; the cluster is not affected",
            "the shadow's data differs from the cluster's data"
        ),
        ShadowFinding::Disputed { member, hash: peer_hash } => tracing::error!(
            revision,
            compact_revision,
            hash,
            peer_id = %format_args!("{:x}", member.0),
            peer_hash,
            what_to_do = "find the corrupt member with `etcdctl endpoint hashkv --endpoints VOTERS --rev REVISION`, and replace it",
            "the voters disagree: some match the shadow's hash, but this voter does not"
        ),
        ShadowFinding::Behind { revision: cluster_revision } => tracing::warn!(
            revision,
            cluster_revision,
            what_to_do =
                "check whether the shadow is low on disk space or memory, or cannot reach the leader",
            "the comparison does not count, because the shadow is lagging behind the voters"
        ),
        ShadowFinding::OtherMembers { member } => tracing::warn!(
            peer_id = %format_args!("{:x}", member.0),
            what_to_do = "unless the membership has just changed, run etchd migrate to see the difference",
            "the comparison does not count, because this voter and the shadow have different member lists"
        ),
        ShadowFinding::Unknown => tracing::info!(
            revision,
            compact_revision,
            "the data could not be compared, because no member returned a hash for the same revisions; will retry"
        ),
    }
}

/// Logs an event that the node has reported. `compacting` is the time since the last compaction began.
pub(super) fn log_node_report(
    report: &NodeReport,
    own: &WalIdentity,
    directories: &DiskDirectories,
    compacting: Duration,
) {
    let (own, cluster) = (format!("{:x}", own.member_id), format!("{:x}", own.cluster_id));
    match report {
        NodeReport::Defragmenting => tracing::info!("starting defragment"),
        NodeReport::Checkpointed { applied } => tracing::info!(snapshot_index = applied.0, "saved snapshot"),
        NodeReport::Compacted { revision, hash, bytes, bytes_in_use } => tracing::info!(
            compact_revision = revision,
            took = %go_duration(compacting),
            hash = hash.map(|hash| hash.hash),
            current_db_size_bytes = bytes,
            current_db_size_in_use_bytes = bytes_in_use,
            "finished scheduled compaction"
        ),
        NodeReport::LeaderChanged { leader: Some(leader), term } => {
            tracing::info!(target: ROUTINE, leader = %format_args!("{:x}", leader.0), term = term.0, "elected leader");
        }
        // The next leader may follow at once, so [`LeaderlessSince`] decides about the warning.
        NodeReport::LeaderChanged { leader: None, .. } => {}
        NodeReport::LeaderTransfer { to, reason } => tracing::info!(
            local_member_id = own,
            current_leader_member_id = own,
            transferee_member_id = %format_args!("{:x}", to.0),
            reason = match reason {
                TransferReason::Operator => "requested by an operator",
                TransferReason::Stop => "this member is shutting down",
                TransferReason::Removal => "this member is being removed",
                TransferReason::StuckDisk => "this member's WAL disk is stalled",
                TransferReason::Memory { .. } => "this member is low on memory",
                TransferReason::Corruption => "this member's data is corrupt",
                TransferReason::Reluctance => "this member has --avoid-leading",
            },
            "leadership transfer starting"
        ),
        NodeReport::MemberAdded(member) => tracing::info!(
            target: ROUTINE,
            cluster_id = cluster,
            local_member_id = own,
            added_peer_id = %format_args!("{:x}", member.id),
            added_peer_peer_urls = ?member.peer_urls,
            added_peer_is_learner = member.is_learner,
            "added member"
        ),
        NodeReport::MemberRemoved(member) => tracing::info!(
            cluster_id = cluster,
            local_member_id = own,
            removed_remote_peer_id = %format_args!("{:x}", member.id),
            removed_remote_peer_urls = ?member.peer_urls,
            removed_remote_peer_is_learner = member.is_learner,
            "removed member"
        ),
        NodeReport::MemberUpdated(member) => tracing::info!(
            cluster_id = cluster,
            local_member_id = own,
            updated_remote_peer_id = %format_args!("{:x}", member.id),
            updated_remote_peer_urls = ?member.peer_urls,
            updated_remote_peer_is_learner = member.is_learner,
            "updated member"
        ),
        NodeReport::MemberPromoted(member) => tracing::info!(
            cluster_id = cluster,
            local_member_id = own,
            promoted_member_id = %format_args!("{:x}", member.0),
            "promote member"
        ),
        NodeReport::ClusterVersion { from: None, to } => tracing::info!(
            target: ROUTINE,
            cluster_id = cluster,
            local_member_id = own,
            cluster_version = without_patch(to),
            "set initial cluster version"
        ),
        NodeReport::ClusterVersion { from: Some(from), to } => {
            tracing::info!(
                cluster_id = cluster,
                local_member_id = own,
                from = without_patch(from),
                to = without_patch(to),
                "updated cluster version"
            );
            if major_minor(from) < major_minor(to) {
                tracing::warn!(
                    what_to_do = "to roll back to an older etcd, downgrade one minor version at a time: run `etcdctl \
                                  downgrade enable`, then replace every member with an etcd member of that version",
                    "the cluster version was raised: etcd servers older than {} can no longer be members",
                    without_patch(to)
                );
            }
        }
        NodeReport::DroppedV2Key => log_dropped_v2_keys(),
        NodeReport::ShadowReset => tracing::warn!(
            "a snapshot from the leader is replacing the shadow's data, so the comparison count is reset"
        ),
        NodeReport::DroppingOldState => tracing::warn!(
            "the snapshot from a peer does not fit beside this member's outdated data, so reads fail until it is loaded"
        ),
        NodeReport::SnapshotApplied { index, revision } => {
            tracing::info!(incoming_leader_snapshot_index = index.0, revision, "applied snapshot");
        }
        NodeReport::Downgraded(version) => {
            tracing::info!(cluster_version = version, "the cluster has been downgraded");
        }
        NodeReport::DataCompared { what: ComparedData::Start, .. } => {
            tracing::info!("finished initial corruption check");
        }
        NodeReport::DataCompared { what: ComparedData::Present | ComparedData::Alarm, members, .. } => {
            tracing::info!(number_of_peers_checked = members, "finished peer corruption check");
        }
        NodeReport::DataCompared { what: ComparedData::Compactions, compactions, .. } => {
            tracing::info!(number_of_hashes_checked = compactions, "finished compaction hash check");
        }
        NodeReport::DataDiffers { what, own, member, theirs } => tracing::error!(
            compared = ?what,
            revision = own.revision,
            compact_revision = own.compact_revision,
            hash = own.hash,
            peer_id = %format_args!("{:x}", member.0),
            peer_hash = theirs.hash,
            "found different hash values from remote peer"
        ),
        NodeReport::ShadowCompared { own, finding } => log_shadow_comparison(own, *finding),
        NodeReport::OtherList { reporter, member } => tracing::warn!(
            peer_id = %format_args!("{:x}", reporter.0),
            about_id = %format_args!("{:x}", member.0),
            what_to_do = %format_args!("if this member does not become ready although the others have a leader, {WRONG_LIST_ADVICE}"),
            "a peer's member list differs from the list that an earlier release stored here; this member may just be lagging"
        ),
        NodeReport::ForeignLeader { peer, is_superseded: true } => tracing::error!(
            peer_id = %format_args!("{:x}", peer.0),
            what_to_do = "if this member came back with an empty or old data directory, stop it, and only then remove and replace it: \
                          the others do not have the writes that it has accepted. If its data is the right one, stop the old members, \
                          or restart it with --force-new-cluster",
            "split brain: this member is the only voter in its data, but its cluster has another leader; rejecting client requests"
        ),
        NodeReport::ForeignLeaderSilent => {
            tracing::warn!(
                "the other leader has fallen silent; serving client requests again as the only voter"
            )
        }
        NodeReport::RestoredClusterGrew => {}
        NodeReport::ForeignLeader { peer, is_superseded: false } => tracing::error!(
            peer_id = %format_args!("{:x}", peer.0),
            what_to_do = "if this member came back with an empty or old data directory, stop it now and replace it: the others do \
                          not have the writes that it accepts. If you restored it on purpose, stop the old members before you restart it",
            "split brain: this member is the only voter in its data, but a peer with the same cluster ID leads or campaigns; ignoring that peer"
        ),
        NodeReport::ShadowHasVote => tracing::error!(
            what_to_do =
                "if this was unintended, remove the member with `etcdctl member remove` before you stop it",
            "the shadow was promoted to a voter, so it is now an ordinary member and no longer compares data"
        ),
        NodeReport::DataAge { is_too_old: true, limit } => tracing::warn!(
            limit = ?limit,
            what_to_do = "check the connection to the leader and this member's disk",
            "this learner's data is older than --learner-max-age; disconnecting its watchers"
        ),
        NodeReport::DataAge { .. } => tracing::info!("this learner's data is within --learner-max-age again"),
        NodeReport::Disarming => {
            tracing::info!("the data has stayed below 90 % of the quota; disarming the NOSPACE alarm")
        }
        NodeReport::AlarmRaised(alarm) => {
            tracing::warn!(alarm = alarm.kind(), from = %format_args!("{:x}", alarm.member_id), "alarm raised");
        }
        NodeReport::AlarmActive(alarm) => {
            tracing::warn!(alarm = alarm.kind(), from = %format_args!("{:x}", alarm.member_id), "an alarm raised before this member started is still active");
        }
        NodeReport::LargestPrefixes(largest) => {
            let shown =
                largest.iter().map(|(prefix, bytes)| format!("\"{}\" {bytes} bytes", printable(prefix)));
            tracing::warn!(
                alarm = "NOSPACE",
                largest_prefixes = shown.collect::<Vec<_>>().join(", "),
                "the data has reached the quota; etchd size shows all prefixes"
            );
        }
        NodeReport::AlarmDisarmed(alarm) => {
            tracing::warn!(alarm = alarm.kind(), from = %format_args!("{:x}", alarm.member_id), "alarm disarmed");
        }
        NodeReport::DiskFull { disk, is_alone } => tracing::warn!(
            disk = match disk {
                FullDisk::Log => "WAL (--wal-dir, if set)",
                FullDisk::Data => "data directory",
            },
            path = %match disk {
                FullDisk::Log => directories.log.display(),
                FullDisk::Data => directories.data.display(),
            },
            mib_needed = RESUME_SPACE_BYTES >> 20,
            "no space on the disk: {}",
            if *is_alone {
                "writes that add data are rejected until space is freed; reads, deletes and compactions still work"
            } else {
                "this member cannot replicate until space is freed, and sends its clients to other members"
            }
        ),
        NodeReport::DiskHasSpace => tracing::info!("disk space is available again"),
        NodeReport::ReadsFromDisk { bytes, budget } => tracing::info!(
            mib_data = bytes >> 20,
            mib_budget = budget >> 20,
            "older values are now read from disk, because the data has outgrown its memory budget"
        ),
        NodeReport::FileCorrupt { file, reason } => {
            tracing::error!(%file, damage = reason, "a file is corrupt and is being rewritten from memory; check the disk");
        }
        NodeReport::FileReplaced(file) => tracing::warn!(%file, "replaced a corrupt file"),
        NodeReport::Scrubbed { was_requested } => {
            tracing::info!(requested = was_requested, "finished verifying all files")
        }
        NodeReport::Repaired { revision } => tracing::warn!(revision, "repaired this member from its peers"),
        NodeReport::ClearingCorruptAlarm => {
            tracing::warn!("all voters have the same hash again; clearing the CORRUPT alarm")
        }
        NodeReport::MemoryFull(memory) => tracing::warn!(
            mib_used = memory.used >> 20,
            mib_limit = memory.limit >> 20,
            what_to_do = "raise the memory limit, or delete keys and compact",
            "no space in memory: this member rejects writes that add data until memory is freed; reads, deletes and \
             compactions still work"
        ),
        NodeReport::RequestTooLarge { needed, left } => tracing::warn!(
            mib_needed = needed.div_ceil(1 << 20),
            mib_left = left >> 20,
            what_to_do = "request fewer keys at a time and compact after each batch of deletes, or raise the memory limit",
            "no space in memory for a request, which was rejected: range reads use memory, and so do deleted keys \
             until they are compacted"
        ),
        NodeReport::EntryWaits { needed, left } => tracing::error!(
            mib_needed = needed.div_ceil(1 << 20),
            mib_left = left >> 20,
            what_to_do =
                "raise the memory limit (no restart is needed), or shrink the data and replace this member",
            "no space in memory for the next Raft entry: this member has stopped replicating and accepts no writes"
        ),
        NodeReport::MemoryAvailable => tracing::info!("memory is available again"),
        NodeReport::LearnerOverQuota { bytes, quota } => tracing::warn!(
            bytes,
            quota_size_bytes = quota,
            what_to_do = "raise --quota-backend-bytes before this member is promoted",
            "the data exceeds this learner's quota; it keeps replicating, but as a voter it would raise NOSPACE for the whole cluster"
        ),
        NodeReport::SlowApply { operation, took } => {
            tracing::warn!(took = %go_duration(*took), request = operation, "apply request took too long");
        }
        NodeReport::SettingsChanged(changed) => crate::config::changeable::log_change(changed),
        NodeReport::AutoCompactionBegins { kept, revision } => match kept {
            AutoCompaction::Revisions(kept) => tracing::info!(
                revision,
                revision_compaction_retention = kept,
                "starting auto revision compaction"
            ),
            _ => tracing::info!(
                revision,
                compact_period = %format_compaction_period(*kept),
                "starting auto periodic compaction"
            ),
        },
        NodeReport::AutoCompactionEnds { kept, revision, took, error: None } => match kept {
            AutoCompaction::Revisions(kept) => tracing::info!(
                revision,
                revision_compaction_retention = kept,
                took = %go_duration(*took),
                "completed auto revision compaction"
            ),
            _ => tracing::info!(
                revision,
                compact_period = %format_compaction_period(*kept),
                took = %go_duration(*took),
                "completed auto periodic compaction"
            ),
        },
        NodeReport::AutoCompactionEnds { kept, revision, error: Some(error), .. } => {
            let error = status_of(*error).message;
            match kept {
                AutoCompaction::Revisions(kept) => tracing::warn!(
                    revision,
                    revision_compaction_retention = kept,
                    %error,
                    "failed auto revision compaction"
                ),
                _ => tracing::warn!(
                    revision,
                    compact_period = %format_compaction_period(*kept),
                    %error,
                    "failed auto periodic compaction"
                ),
            }
        }
    }
}

/// Shortens `major.minor.patch` to `major.minor`, as etcd logs it.
fn without_patch(version: &str) -> &str {
    version.rsplit_once('.').map_or(version, |(minor, _)| minor)
}

/// Warns that v2 keys are dropped, only once per process, because a v2 client may write all the time.
pub(super) fn log_dropped_v2_keys() {
    static WARNING: Once = Once::new();
    WARNING.call_once(|| {
        tracing::warn!(
            what_to_do = "move their clients to the v3 API before you replace another etcd member",
            "dropping v2 keys replicated from etcd; snapshots that this member sends will lack them"
        );
    });
}

/// Writes a line of the access log. Its times are in microseconds.
pub(super) fn log_access(line: &AccessLine) {
    let microseconds = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
    tracing::info!(
        client = printable(&line.client),
        user = line.user.as_ref().map(|user| printable(user.as_bytes())),
        rpc = line.rpc.row().path,
        key = line.key.as_deref().map(printable),
        revision = line.revision,
        code = CODES[line.code as usize],
        request_bytes = line.request_bytes,
        response_bytes = line.response_bytes,
        waiting_us = microseconds(line.waiting),
        disk_us = microseconds(line.disk),
        quorum_us = microseconds(line.quorum),
        applying_us = microseconds(line.applying),
        sending_us = microseconds(line.sending),
        "access"
    );
}

/// Logs that requests were slow.
pub(super) fn log_slow(slow: &SlowRequests) {
    tracing::warn!(
        time_spent = %go_duration(slow.took),
        remote = slow.address.as_deref(),
        user = slow.user.as_deref().map(printable),
        response_type = slow.rpc.row().path,
        key = slow.key.as_deref().map(printable),
        request_size = slow.request_bytes,
        response_size = slow.response_bytes,
        other_slow_requests = slow.others,
        "request stats"
    );
}

/// Logs a warning about a client. Aborted responses are logged at most every 10 seconds.
pub(super) fn log_warning(warning: &ClientWarning, now: Monotonic) {
    static REPEATS: RepeatedWarnings = RepeatedWarnings::new();
    match warning {
        ClientWarning::DeniedWatches { user } => tracing::warn!(
            user = &**user,
            "stopped watches whose user lacks the read permission; they are canceled unless it is granted again in time"
        ),
        ClientWarning::InvalidToken { address } => {
            let Some(repeated) = REPEATS.admit("token".to_owned(), now) else { return };
            tracing::warn!(
                remote = address.as_deref(),
                repeated = (repeated > 0).then_some(repeated),
                "invalid auth token"
            );
        }
        ClientWarning::Aborted { address } => {
            let Some(repeated) = REPEATS.admit(String::new(), now) else { return };
            tracing::warn!(
                remote = address.as_deref(),
                repeated = (repeated > 0).then_some(repeated),
                "aborted a response to a slow client, because the member needs its memory or disk space"
            );
        }
    }
}

/// Warns if a WAL write took more than a second, with the message that etcd operators search for. Returns true if it
/// warned.
pub(super) fn log_slow_sync(took: Duration) -> bool {
    let is_slow = took > Duration::from_secs(1);
    if is_slow {
        tracing::warn!(took = %go_duration(took), expected_duration = "1s", "slow fdatasync");
    }
    is_slow
}

/// Logs that an HTTP request named a host that `--host-whitelist` does not contain, at most every 10 seconds. All
/// hosts share that limit.
pub(super) fn log_unknown_host(host: &str, now: Monotonic) {
    static REPEATS: RepeatedWarnings = RepeatedWarnings::new();
    let Some(repeated) = REPEATS.admit(String::new(), now) else { return };
    let repeated = (repeated > 0).then_some(repeated);
    tracing::warn!(host, repeated, "rejecting HTTP request to prevent DNS rebinding attacks");
}

/// Rate-limits the warning about clients that send TLS to a plaintext listener.
#[derive(Default)]
pub(super) struct UnexpectedTlsWarning {
    reported: u64,
    reported_at: Option<Monotonic>,
}

impl UnexpectedTlsWarning {
    /// Logs how many clients have sent TLS to a plaintext listener since the last warning, at most every 10 seconds,
    /// because they keep retrying. `clients` is the total since startup.
    pub(super) fn warn_if_due(&mut self, clients: u64, now: Monotonic) {
        const INTERVAL: Duration = Duration::from_secs(10);
        if clients == self.reported || self.reported_at.is_some_and(|at| now.since(at) < INTERVAL) {
            return;
        }
        tracing::warn!(
            clients = clients - self.reported,
            error = "the client sent a TLS handshake to a plaintext listener",
            what_to_do = "connect with http://, or use https:// in --listen-client-urls and set --cert-file and --key-file",
            "rejected connection on client endpoint"
        );
        self.reported = clients;
        self.reported_at = Some(now);
    }
}

/// The period of automatic compactions as Go prints a duration, such as `1h0m0s`, `5m0s` or `1.5s`. It is empty for
/// other modes.
fn format_compaction_period(kept: AutoCompaction) -> String {
    let AutoCompaction::Periodic(period) = kept else { return String::new() };
    go_duration(period)
}

/// Since when no leader is known, and the term. It is `None` while there is a leader, and once the warning has
/// been logged.
#[derive(Default)]
pub(super) struct LeaderlessSince(Option<(Monotonic, Term)>);

impl LeaderlessSince {
    /// After a leadership transfer the next leader follows within milliseconds, which needs no warning.
    const LEADER_TRANSFER: Duration = Duration::from_millis(100);

    /// If `report` is a leader change, starts or stops timing the period without a leader.
    pub(super) fn track_leader_change(&mut self, report: &NodeReport, now: Monotonic) {
        if let NodeReport::LeaderChanged { leader, term } = report {
            self.0 = leader.is_none().then_some((now, *term));
        }
    }

    /// Logs a warning if there has been no leader for a while. Returns true if it did.
    pub(super) fn warn_if_overdue(&mut self, now: Monotonic) -> bool {
        let overdue = self.0.take_if(|(since, _)| now.since(*since) >= Self::LEADER_TRANSFER);
        let Some((_, term)) = overdue else { return false };
        tracing::warn!(
            term = term.0,
            "no contact with a leader: writes and linearizable reads wait until a leader is elected"
        );
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use etchd_consensus::raft::MemberId;

    #[test]
    fn a_handover_causes_no_warning() {
        let at = |milliseconds| Monotonic(0) + Duration::from_millis(milliseconds);
        let changed =
            |leader: Option<u64>| NodeReport::LeaderChanged { leader: leader.map(MemberId), term: Term(2) };
        let mut leaderless = LeaderlessSince::default();
        leaderless.track_leader_change(&changed(None), at(0));
        assert!(!leaderless.warn_if_overdue(at(3)));
        leaderless.track_leader_change(&changed(Some(1)), at(3));
        assert!(!leaderless.warn_if_overdue(at(1_000)), "the next one leads");
        leaderless.track_leader_change(&changed(None), at(2_000));
        assert!(leaderless.warn_if_overdue(at(2_100)), "nobody does");
        assert!(!leaderless.warn_if_overdue(at(2_200)), "once");
    }

    #[test]
    fn only_a_sync_of_more_than_a_second_is_logged() {
        assert_eq!([1, 1_000, 1_001].map(Duration::from_millis).map(log_slow_sync), [false, false, true]);
    }
}
