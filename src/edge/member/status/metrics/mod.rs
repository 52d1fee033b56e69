//! The text for `/metrics`, with etcd's names, types and labels.
//!
//! Owns: the names and descriptions of metrics, and the format of the text.
//! Always true: all metric families are built anew for each scrape from [`MetricSources`], and nothing is
//! registered or shared.
//! Not here: counting, and how the text is requested (`status::http`).
//!
//! Some metrics are gauges although their names end in `_total`, because etcd defines them so.

mod memory;
mod peers;
mod process;
#[cfg(test)]
mod reference;
mod shadow;
mod shards;
mod usage;

use std::cmp::Ordering;

use prometheus::proto::{Bucket, Counter, Gauge, LabelPair, Metric, MetricFamily, MetricType};
use prometheus::{Encoder, TextEncoder};

use super::http::{ActiveAlarm, HealthCounters};
use crate::traces;
use etchd_clients::front::{RpcCounts, RpcDurations};
use etchd_consensus::peers::PeerCounts;
use etchd_consensus::raft::RaftStatus;
use etchd_protocol::session::ClientLimit;
use etchd_sequencer::node::{ApplyStats, FullDisk, NodeCounters, View};
use etchd_state::api::availability::Condition;
use etchd_state::api::rpcs::{Rpc, StreamingKind};
use etchd_state::apply::alarms::kind;
use etchd_stdx::histogram::Histogram;

pub use process::ProcessStats;
pub use shards::ShardCounts;
pub use usage::render as render_usage;

/// The content type of the text.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8; escaping=underscores";

/// The names of the gRPC codes, ordered by number.
pub const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// A current or former member, other than this one.
#[derive(Clone, Debug)]
pub struct PeerMetrics {
    /// The id of the member.
    pub id: u64,
    /// True if the member is active now.
    pub is_active: bool,
    /// The counters about the member.
    pub counts: PeerCounts,
}

/// A feature gate, as the metrics show it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeatureMetric {
    /// The name of the gate.
    pub name: &'static str,
    /// The stage, either `ALPHA` or `BETA`.
    pub stage: &'static str,
    /// True if the gate is on.
    pub is_on: bool,
}

/// A copy of the data for a scrape, which any thread can render. Totals count from the start of the process.
pub struct MetricSources {
    /// The id of this member.
    pub member_id: u64,
    /// The feature gates.
    pub features: Vec<FeatureMetric>,
    /// Each certificate's flag, and its expiry as Unix time in seconds.
    pub certificate_ends: Vec<(String, u64)>,
    /// The sum of the counters of all shards.
    pub shards: ShardCounts,
    /// The newest view.
    pub view: View,
    /// The age of the data of a learner that serves.
    pub data_age: Option<std::time::Duration>,
    /// The counters of the sequencer.
    pub counters: NodeCounters,
    /// True while a snapshot from the leader is being installed.
    pub is_installing: bool,
    /// The member's Raft status.
    pub raft: RaftStatus,
    /// The measurements of the disk.
    pub disk: DiskCounts,
    /// The other members, including former ones.
    pub peers: Vec<PeerMetrics>,
}

/// The first core's disk measurements.
#[derive(Clone, Debug)]
pub struct DiskCounts {
    /// The duration of each WAL write, in seconds.
    pub sync_seconds: Histogram,
    /// The duration of each durable write to a checkpoint, in seconds.
    pub commit_seconds: Histogram,
    /// The bytes written to the WAL.
    pub log_bytes_written: u64,
    /// The time from each compaction until its space was reclaimed.
    pub compaction_milliseconds: Histogram,
    /// The duration of each slice that removed compacted records.
    pub compaction_slice_milliseconds: Histogram,
    /// The sum of those slices for each compaction.
    pub compaction_index_milliseconds: Histogram,
    /// Unix time in seconds at which the last compaction finished, or 0 if there was none since startup.
    pub last_compaction_time: u64,
    /// The Unix time in seconds at which the scrubber last completed a pass, or 0.
    pub last_scrub_time: u64,
}

impl Default for DiskCounts {
    fn default() -> DiskCounts {
        DiskCounts {
            sync_seconds: disk_histogram(),
            commit_seconds: disk_histogram(),
            log_bytes_written: 0,
            compaction_milliseconds: Histogram::doubling(100.0, 14),
            compaction_slice_milliseconds: Histogram::doubling(1.0, 13),
            compaction_index_milliseconds: Histogram::doubling(0.5, 14),
            last_compaction_time: 0,
            last_scrub_time: 0,
        }
    }
}

/// An empty histogram for fsync and commit latencies, with buckets from 1 ms to 8.192 s.
fn disk_histogram() -> Histogram {
    Histogram::doubling(0.001, 14)
}

/// Renders the metrics as Prometheus text. `process` is `None` if `/proc` cannot be read.
pub fn render(now: &MetricSources, process: Option<&ProcessStats>) -> String {
    collect(now, process).encode()
}

/// Builds all metric families from `now`. `process` is `None` if `/proc` cannot be read.
fn collect(now: &MetricSources, process: Option<&ProcessStats>) -> MetricFamilies {
    let mut families = MetricFamilies::default();
    add_server_metrics(&mut families, now);
    peers::add(&mut families, now);
    add_storage_metrics(&mut families, now);
    memory::add(&mut families, now);
    shadow::add(&mut families, now);
    add_debugging_metrics(&mut families, now);
    add_rpc_metrics(&mut families, now);
    add_health_metrics(&mut families, &now.shards.health);
    add_client_metrics(&mut families, now);
    if let Some(process) = process {
        process::add(&mut families, process);
    }
    families
}

fn add_build_info(families: &mut MetricFamilies) {
    let labels = [("commit", crate::release::commit()), ("version", env!("CARGO_PKG_VERSION"))];
    families.labelled_gauge("etchd_build_info", "The etchd release and its commit, as labels.", &labels, 1.0);
}

fn add_has_leader(families: &mut MetricFamilies, is_known: bool) {
    families.gauge("etcd_server_has_leader", "1 if this member knows a leader.", flag(is_known));
}

fn add_repair_in_progress(families: &mut MetricFamilies, is_repairing: bool) {
    families.gauge(
        "etchd_repair_in_progress",
        "1 while this member waits for its peers, or gets their data, to replace corrupt data.",
        flag(is_repairing),
    );
}

fn add_corruption_metrics(families: &mut MetricFamilies, now: &MetricSources) {
    let counters = &now.counters;
    families.counter(
        "etchd_corrupt_files_total",
        "Corrupt or missing files that were found.",
        counters.corrupt_files,
    );
    let repairs = [("memory", counters.repairs_from_memory), ("peer", counters.repairs_from_peers)];
    families.add(
        "etchd_repairs_total",
        "Completed repairs of corrupt data.",
        MetricType::COUNTER,
        repairs.into_iter().map(|(source, count)| counter(&[("source", source)], count)),
    );
    add_repair_in_progress(families, now.view.availability.has(Condition::Repairing));
    families.gauge(
        "etchd_scrub_last_completed_timestamp_seconds",
        "Unix time at which the scrubber last finished verifying all files, or 0 if it has not since startup.",
        number(now.disk.last_scrub_time),
    );
}

/// Adds the metrics about the member's identity, Raft, corruption, quota, alarms and request latency.
fn add_server_metrics(families: &mut MetricFamilies, now: &MetricSources) {
    add_corruption_metrics(families, now);
    let counters = &now.counters;
    let id = format!("{:x}", now.member_id);
    families.labelled_gauge(
        "etcd_server_id",
        "The member ID in hexadecimal, as a label.",
        &[("server_id", &id)],
        1.0,
    );
    let version = [("server_version", etchd_consensus::cluster::ETCD_VERSION)];
    families.labelled_gauge(
        "etcd_server_version",
        "The etcd version that this server implements, as a label.",
        &version,
        1.0,
    );
    if let Some(version) = &now.view.cluster_version {
        // etcd leaves out the patch version, which is always 0.
        let label = [("cluster_version", version.strip_suffix(".0").unwrap_or(version))];
        families.labelled_gauge("etcd_cluster_version", "The cluster's version, as a label.", &label, 1.0);
    }
    add_build_info(families);
    add_has_leader(families, now.view.leader != 0);
    families.gauge(
        "etcd_server_is_leader",
        "1 if this member is the leader.",
        flag(now.view.leader == now.member_id),
    );
    families.gauge("etcd_server_is_learner", "1 if this member is a learner.", flag(now.view.is_learner));
    if let Some(age) = now.data_age {
        let help = "Upper bound on the staleness of a serving learner's data.";
        families.gauge("etchd_data_age_seconds", help, age.as_secs_f64());
    }
    families.counter(
        "etcd_server_leader_changes_seen_total",
        "Leader changes seen, including the first election.",
        counters.leader_changes,
    );
    families.gauge(
        "etcd_server_proposals_committed_total",
        "Index of the last committed entry.",
        number(now.view.committed.0),
    );
    families.gauge(
        "etcd_server_proposals_applied_total",
        "Index of the last applied entry.",
        number(now.view.applied.0),
    );
    families.gauge(
        "etcd_server_proposals_pending",
        "Proposals in flight.",
        number(now.shards.outstanding as u64),
    );
    families.counter(
        "etcd_server_proposals_failed_total",
        "Proposals that timed out or were dropped.",
        counters.proposals_failed + now.shards.proposals_failed,
    );
    families.counter(
        "etcd_server_heartbeat_send_failures_total",
        "Heartbeats that this leader sent late.",
        counters.late_heartbeats,
    );
    families.counter(
        "etchd_foreign_leader_messages_total",
        "Messages from other leaders and candidates that this member ignored as the only voter.",
        counters.foreign_leader_messages,
    );
    families.counter(
        "etcd_server_learner_promote_successes",
        "Learner promotions that succeeded while this member was leader.",
        counters.promotions,
    );
    families.add(
        "etcd_server_learner_promote_failures",
        "Learner promotions that were rejected while this member was leader.",
        MetricType::COUNTER,
        counters.rejected_promotions.iter().map(|(reason, count)| counter(&[("Reason", reason)], *count)),
    );
    families.gauge(
        "etcd_server_snapshot_apply_in_progress_total",
        "1 while this member installs a snapshot from the leader.",
        flag(now.is_installing),
    );
    families.add(
        "etcd_server_feature_enabled",
        "1 for each enabled feature gate.",
        MetricType::GAUGE,
        now.features
            .iter()
            .map(|feature| gauge(&[("name", feature.name), ("stage", feature.stage)], flag(feature.is_on))),
    );
    families.counter(
        "etcd_server_slow_apply_total",
        "Entries that were slow to apply.",
        counters.slow_applies,
    );
    families.counter(
        "etcd_server_read_indexes_failed_total",
        "ReadIndex requests that failed because the leader changed.",
        counters.read_indexes_failed,
    );
    families.counter(
        "etcd_server_slow_read_indexes_total",
        "ReadIndex requests that timed out.",
        counters.slow_read_indexes,
    );
    // As in etcd, this is negative without a quota, because alerts divide by it.
    let quota = now.view.settings.quota_bytes.map_or(-1.0, number);
    families.gauge(
        "etcd_server_quota_backend_bytes",
        "Storage quota in bytes, or -1 if there is none.",
        quota,
    );
    families.add(
        "etcd_debugging_server_alarms",
        "1 for each active alarm.",
        MetricType::GAUGE,
        now.view.shown_alarms(now.member_id, kind::NONE).iter().map(|alarm| {
            let kind = ActiveAlarm::of(alarm.alarm).name();
            gauge(&[("alarm_type", kind), ("server_id", &format!("{:x}", alarm.member_id))], 1.0)
        }),
    );
    families.add(
        "etcd_server_client_requests_total",
        "Client requests by API version.",
        MetricType::COUNTER,
        now.shards.clients.iter().map(|client| {
            let version = if client.version.is_empty() { "unknown" } else { &client.version };
            let kind = if client.is_unary { "unary" } else { "stream" };
            counter(&[("client_api_version", version), ("type", kind)], client.requests)
        }),
    );
    add_apply_durations(families, counters.apply_times.kinds());
    families.add(
        "etcd_server_request_duration_seconds",
        "Request latency by request type.",
        MetricType::HISTOGRAM,
        Rpc::ALL.iter().zip(&now.shards.durations).flat_map(|(rpc, durations)| {
            let results = [("true", &durations.succeeded), ("false", &durations.failed)];
            let kind = rpc.row().duration_type;
            let counted =
                results.into_iter().filter(move |(_, duration)| kind.is_some() && duration.count() > 0);
            counted.map(move |(success, duration)| {
                histogram(&[("success", success), ("type", kind.unwrap_or_default())], duration)
            })
        }),
    );
}

fn add_apply_durations(families: &mut MetricFamilies, applies: &[ApplyStats]) {
    families.add(
        "etcd_server_apply_duration_seconds",
        "Apply latency by operation.",
        MetricType::HISTOGRAM,
        applies.iter().map(|applies| {
            let success = if applies.success { "true" } else { "false" };
            let labels = [("op", applies.operation), ("success", success), ("version", "v3")];
            histogram(&labels, &applies.seconds)
        }),
    );
}

/// Adds the metrics about the disk, the store, certificate expiry and gRPC traffic.
fn add_storage_metrics(families: &mut MetricFamilies, now: &MetricSources) {
    let counters = &now.counters;
    families.histogram(
        "etcd_disk_wal_fsync_duration_seconds",
        "Latency of durable WAL writes, including the fsync.",
        &now.disk.sync_seconds,
    );
    families.histogram(
        "etcd_disk_backend_commit_duration_seconds",
        "Latency of checkpoint writes and fsyncs.",
        &now.disk.commit_seconds,
    );
    families.add(
        "etchd_certificate_expiration_timestamp_seconds",
        "Unix time at which the certificate given by a flag expires.",
        MetricType::GAUGE,
        now.certificate_ends.iter().map(|(name, end)| gauge(&[("flag", name)], number(*end))),
    );
    families.add(
        "etchd_disk_full",
        "1 if the WAL disk (log) or the data disk (data) is full, so that writes that add data are rejected.",
        MetricType::GAUGE,
        [(FullDisk::Log, "log"), (FullDisk::Data, "data")]
            .into_iter()
            .map(|(disk, name)| gauge(&[("disk", name)], flag(now.view.full_disk == Some(disk)))),
    );
    families.gauge(
        "etcd_disk_wal_write_bytes_total",
        "Bytes written to the WAL.",
        number(now.disk.log_bytes_written),
    );
    let succeeded = |rpc: Rpc| -> &Histogram {
        let durations: &RpcDurations = &now.shards.durations[rpc as usize];
        &durations.succeeded
    };
    families.histogram(
        "etcd_disk_backend_defrag_duration_seconds",
        "Duration of defragmentations.",
        succeeded(Rpc::Defragment),
    );
    families.histogram(
        "etcd_disk_backend_snapshot_duration_seconds",
        "Duration of snapshot downloads by clients.",
        succeeded(Rpc::Snapshot),
    );
    families.histogram("etcd_mvcc_hash_duration_seconds", "Duration of Hash calls.", succeeded(Rpc::Hash));
    families.histogram(
        "etcd_mvcc_hash_rev_duration_seconds",
        "Duration of HashKV calls.",
        succeeded(Rpc::HashKV),
    );
    families.gauge(
        "etcd_disk_defrag_inflight",
        "Always 0, because defragmentation does not block the member.",
        0.0,
    );
    families.gauge(
        "etcd_mvcc_db_total_size_in_bytes",
        "Size of all records, including compacted ones that are not reclaimed yet.",
        number(now.view.db_bytes),
    );
    families.gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "Size of the records in use.",
        number(now.view.db_bytes_in_use),
    );
    families.counter(
        "etcd_mvcc_range_total",
        "Range requests.",
        now.shards.calls[Rpc::Range as usize].started,
    );
    families.counter("etcd_mvcc_put_total", "Puts applied.", counters.puts);
    families.counter("etcd_mvcc_delete_total", "Deletes applied.", counters.deletes);
    families.counter("etcd_mvcc_txn_total", "Transactions.", counters.txns);
    families.counter(
        "etcd_network_client_grpc_received_bytes_total",
        "Message bytes received from gRPC clients.",
        now.shards.received_bytes,
    );
    families.counter(
        "etcd_network_client_grpc_sent_bytes_total",
        "Message bytes sent to gRPC clients.",
        now.shards.sent_bytes,
    );
}

/// Adds the `etcd_debugging_*` metrics about the store, watches, leases and authentication.
fn add_debugging_metrics(families: &mut MetricFamilies, now: &MetricSources) {
    let counters = &now.counters;
    let watch = now.shards.watch;
    families.gauge(
        "etcd_debugging_auth_revision",
        "Current revision of users and roles.",
        number(now.view.auth.revision()),
    );
    families.gauge("etcd_debugging_mvcc_keys_total", "Live keys.", number(now.view.kv.live_keys()));
    families.gauge(
        "etcd_debugging_mvcc_current_revision",
        "Current revision of the store.",
        now.view.kv.revision() as f64,
    );
    families.gauge(
        "etcd_debugging_mvcc_compact_revision",
        "Revision of the last compaction.",
        now.view.kv.compact_revision() as f64,
    );
    families.histogram(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "Time from a compaction until its space is reclaimed.",
        &now.disk.compaction_milliseconds,
    );
    families.histogram(
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "Duration of each batch of a compaction, for which writes wait.",
        &now.disk.compaction_slice_milliseconds,
    );
    families.histogram(
        "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds",
        "Total time that each compaction took to remove its revisions from the index.",
        &now.disk.compaction_index_milliseconds,
    );
    families.counter(
        "etcd_debugging_mvcc_db_compaction_keys_total",
        "Revisions of keys that compactions have removed.",
        counters.compacted_records,
    );
    families.gauge(
        "etcd_debugging_mvcc_db_compaction_last",
        "Unix time at which the last compaction finished, or 0 if there was none since startup.",
        number(now.disk.last_compaction_time),
    );
    families.counter("etcd_debugging_mvcc_events_total", "Events sent to watchers.", watch.events_sent);
    families.gauge(
        "etcd_debugging_mvcc_pending_events_total",
        "Events queued for watchers.",
        number(watch.events_pending),
    );
    families.gauge(
        "etcd_debugging_mvcc_watch_stream_total",
        "Open watch streams.",
        number(watch.streams as u64),
    );
    families.gauge("etcd_debugging_mvcc_watcher_total", "Open watchers.", number(watch.watchers as u64));
    families.gauge(
        "etcd_debugging_mvcc_slow_watcher_total",
        "Watchers that lag behind.",
        number(watch.slow_watchers as u64),
    );
    families.counter("etcd_debugging_lease_granted_total", "Leases granted.", counters.leases_granted);
    families.histogram(
        "etcd_debugging_lease_ttl_total",
        "TTLs of granted leases, in seconds.",
        &counters.lease_ttls,
    );
    families.counter("etcd_debugging_lease_renewed_total", "Leases renewed.", counters.leases_renewed);
    families.counter("etcd_debugging_lease_revoked_total", "Leases revoked.", counters.leases_revoked);
    families.counter("etcd_debugging_server_lease_expired_total", "Leases expired.", counters.leases_expired);
}

/// The labels of etcd's metrics about RPCs.
fn labels_of(rpc: Rpc) -> [(&'static str, &'static str); 3] {
    let row = rpc.row();
    let kind = match row.kind {
        StreamingKind::Unary => "unary",
        StreamingKind::ServerStream => "server_stream",
        StreamingKind::ClientStream => "client_stream",
        StreamingKind::Bidi => "bidi_stream",
    };
    [("grpc_method", row.method), ("grpc_service", row.service), ("grpc_type", kind)]
}

/// Adds the metrics about RPCs. Every series exists from the start, because `rate()` would miss the first
/// event of a series that begins at 1.
fn add_rpc_metrics(families: &mut MetricFamilies, now: &MetricSources) {
    // These are most series of a scrape. Sorting their labels is much cheaper than sorting the series.
    let mut rpcs: Vec<_> = Rpc::ALL.iter().map(|rpc| labels_of(*rpc)).zip(&now.shards.calls).collect();
    rpcs.sort_unstable_by_key(|(labels, _)| *labels);
    let mut codes: Vec<_> = CODES.into_iter().zip(0..).collect();
    codes.sort_unstable();
    let total = |count: fn(&RpcCounts) -> u64| {
        rpcs.iter().map(move |(labels, counts)| counter(labels, count(counts)))
    };
    families.add(
        "grpc_server_started_total",
        "RPCs started.",
        MetricType::COUNTER,
        total(|counts| counts.started),
    );
    families.add(
        "grpc_server_msg_received_total",
        "gRPC messages received.",
        MetricType::COUNTER,
        total(|counts| counts.received),
    );
    families.add(
        "grpc_server_msg_sent_total",
        "gRPC messages sent.",
        MetricType::COUNTER,
        total(|counts| counts.sent),
    );
    families.add(
        "grpc_server_handling_seconds",
        "RPC latency. Requires --metrics=extensive.",
        MetricType::HISTOGRAM,
        Rpc::ALL.iter().zip(&now.shards.seconds).map(|(rpc, seconds)| histogram(&labels_of(*rpc), seconds)),
    );
    let handled = codes.into_iter().flat_map(|(code, number)| {
        rpcs.iter().map(move |&([method, service, kind], counts)| {
            counter(&[("grpc_code", code), method, service, kind], counts.handled[number])
        })
    });
    families.add(
        "grpc_server_handled_total",
        "RPCs completed, by status code.",
        MetricType::COUNTER,
        handled,
    );
}

/// Adds etchd's own metrics about loop turns, client limits, memory held for clients, and traces.
fn add_client_metrics(families: &mut MetricFamilies, now: &MetricSources) {
    families.histogram(
        "etchd_loop_turn_duration_seconds",
        "Duration of event loop iterations. A new request waits for the current iteration to finish.",
        &now.shards.turn_seconds,
    );
    families.counter(
        "etchd_client_limit_refusals_total",
        "Requests and watches rejected because their client exceeded a limit.",
        now.shards.over_limits,
    );
    families.add(
        "etchd_greedy_client_pause_seconds_total",
        "Time for which greedy clients were throttled, summed over clients and cores.",
        MetricType::COUNTER,
        std::iter::once(counter_value(&[], now.shards.paused.as_secs_f64())),
    );
    let watch = now.shards.watch;
    families.add(
        "etchd_client_bounds_reached_total",
        "Times that clients reached a built-in resource limit.",
        MetricType::COUNTER,
        ClientLimit::ALL
            .iter()
            .zip(&now.shards.bounds_reached)
            .map(|((_, bound), count)| counter(&[("bound", bound)], *count)),
    );
    families.gauge(
        "etchd_client_held_bytes",
        "Memory held for in-flight requests and unsent responses.",
        number(now.shards.held_bytes as u64),
    );
    let orphans = now.view.kv.orphans();
    families.gauge(
        "etchd_pinned_memory_bytes",
        "Memory of compacted data that unread responses or a running checkpoint keep alive.",
        number(orphans.bytes(false)),
    );
    families.gauge(
        "etchd_pinned_file_bytes",
        "Disk space of compacted data that unread responses or a running checkpoint keep alive.",
        number(orphans.bytes(true)),
    );
    families.counter(
        "etchd_watchers_turned_behind_total",
        "Times that a watcher fell behind because its stream's queue was full. It then catches up from the store.",
        watch.became_unsynced,
    );
    families.counter(
        "etchd_trace_spans_dropped_total",
        "Spans that did not reach the trace collector, or that it rejected.",
        traces::dropped(),
    );
    families.gauge(
        "etchd_watch_queued_bytes",
        "Bytes of events queued for watch streams.",
        number(watch.queued_bytes as u64),
    );
}

fn add_health_metrics(families: &mut MetricFamilies, counters: &HealthCounters) {
    families.counter("etcd_server_health_success", "Successful /health checks.", counters.good);
    families.counter("etcd_server_health_failures", "Failed /health checks.", counters.bad);
    let done = || counters.checks().filter(|check| check.passed_count + check.failed_count > 0);
    families.add(
        "etcd_server_healthcheck",
        "Last result of each /livez and /readyz check.",
        MetricType::GAUGE,
        done().map(|check| gauge(&[("name", check.name), ("type", check.kind)], flag(check.passed_last))),
    );
    families.add(
        "etcd_server_healthchecks_total",
        "Completed /livez and /readyz checks.",
        MetricType::COUNTER,
        done()
            .flat_map(|check| [(check, "success", check.passed_count), (check, "error", check.failed_count)])
            .filter(|(_, _, count)| *count > 0)
            .map(|(check, status, count)| {
                counter(&[("name", check.name), ("status", status), ("type", check.kind)], count)
            }),
    );
}

/// Converts a number for Prometheus, which has only floats. Above 2^53, it is rounded.
fn number(value: u64) -> f64 {
    value as f64
}

/// Converts a boolean to a gauge value of 1 or 0.
fn flag(value: bool) -> f64 {
    if value { 1.0 } else { 0.0 }
}

/// A series with these labels and no value yet.
fn labelled(labels: &[(&str, &str)]) -> Metric {
    Metric::from_label(
        labels
            .iter()
            .map(|(name, value)| {
                let mut pair = LabelPair::default();
                pair.set_name((*name).to_owned());
                pair.set_value((*value).to_owned());
                pair
            })
            .collect(),
    )
}

/// A counter series with these labels.
fn counter(labels: &[(&str, &str)], value: u64) -> Metric {
    counter_value(labels, number(value))
}

/// A counter series with a fractional value.
fn counter_value(labels: &[(&str, &str)], value: f64) -> Metric {
    let mut metric = labelled(labels);
    let mut counter = Counter::default();
    counter.set_value(value);
    metric.set_counter(counter);
    metric
}

/// A gauge series with these labels.
fn gauge(labels: &[(&str, &str)], value: f64) -> Metric {
    let mut metric = labelled(labels);
    let mut gauge = Gauge::default();
    gauge.set_value(value);
    metric.set_gauge(gauge);
    metric
}

/// A histogram series with these labels.
fn histogram(labels: &[(&str, &str)], values: &Histogram) -> Metric {
    let mut metric = labelled(labels);
    let mut histogram = prometheus::proto::Histogram::default();
    let buckets = values.cumulative().map(|(bound, count)| {
        let mut bucket = Bucket::default();
        bucket.set_upper_bound(bound);
        bucket.set_cumulative_count(count);
        bucket
    });
    histogram.set_bucket(buckets.collect());
    histogram.set_sample_count(values.count());
    histogram.set_sample_sum(values.sum());
    metric.set_histogram(histogram);
    metric
}

#[derive(Default)]
struct MetricFamilies(Vec<MetricFamily>);

impl MetricFamilies {
    /// Adds a family with one unlabelled counter.
    fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.add(name, help, MetricType::COUNTER, std::iter::once(counter(&[], value)));
    }

    /// Adds a family with one unlabelled gauge.
    fn gauge(&mut self, name: &str, help: &str, value: f64) {
        self.labelled_gauge(name, help, &[], value);
    }

    fn labelled_gauge(&mut self, name: &str, help: &str, labels: &[(&str, &str)], value: f64) {
        self.add(name, help, MetricType::GAUGE, std::iter::once(gauge(labels, value)));
    }

    /// Adds a family with one unlabelled histogram.
    fn histogram(&mut self, name: &str, help: &str, values: &Histogram) {
        self.add(name, help, MetricType::HISTOGRAM, std::iter::once(histogram(&[], values)));
    }

    /// Adds a family, with its series sorted by their label values.
    fn add(&mut self, name: &str, help: &str, kind: MetricType, metrics: impl Iterator<Item = Metric>) {
        let mut metrics: Vec<Metric> = metrics.collect();
        metrics.sort_by(compare_by_labels);
        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        family.set_help(help.to_owned());
        family.set_field_type(kind);
        family.set_metric(metrics);
        self.0.push(family);
    }

    /// Returns Prometheus's text format, with the families sorted by name.
    fn encode(mut self) -> String {
        // As in etcd, a family without series is left out.
        self.0.retain(|family| !family.get_metric().is_empty());
        self.0.sort_by(|left, right| left.name().cmp(right.name()));
        let mut bytes = Vec::with_capacity(160 * 1024);
        let encoded = TextEncoder::new().encode(&self.0, &mut bytes);
        assert!(encoded.is_ok(), "families have names and series: {encoded:?}");
        String::from_utf8(bytes).expect("names, help and numbers are texts")
    }
}

fn compare_by_labels(left: &Metric, right: &Metric) -> Ordering {
    left.get_label().iter().map(LabelPair::value).cmp(right.get_label().iter().map(LabelPair::value))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use bytes::Bytes;

    use super::*;
    use etchd_clients::front::ClientCount;
    use etchd_consensus::cluster::{Member, RemovedMembers};
    use etchd_consensus::raft::{self, Raft};
    use etchd_consensus::wal;
    use etchd_sequencer::node::{self, SequencerNode};
    use etchd_state::api::log_payload::RequestIds;
    use etchd_state::api::responses::AlarmMember;
    use etchd_state::apply::alarms::Alarms;
    use etchd_state::checkpoint::RestoredState;
    use etchd_stdx::append::PageSource;
    use etchd_stdx::types::LogIndex;

    /// A single member, whose log is not written anywhere.
    fn node() -> SequencerNode {
        let config = wal::WalConfig::standard();
        let (_, resume) =
            wal::NoLog::EMPTY.create(&config, 1, wal::WalIdentity { cluster_id: 1, member_id: OWN });
        let member = (raft::MemberId(OWN), Bytes::new());
        let raft = Raft::bootstrap(raft::RaftConfig::standard(member.0, 1), vec![member]);
        let config_of_node = {
            let settings =
                node::RuntimeSettings { quota_bytes: Some(53_248), ..node::RuntimeSettings::STANDARD };
            node::NodeConfig { settings, ..node::NodeConfig::standard(OWN) }
        };
        let restored = RestoredState::empty(1, PageSource::HEAP, &[]);
        SequencerNode::new(
            config_of_node,
            raft,
            wal::WalWriter::resume(config, resume),
            RequestIds::new(OWN, 0),
            restored,
        )
    }

    const OWN: u64 = 0x03db_3ab4_d40c_c978;

    fn text() -> String {
        render(&sources(), Some(&ProcessStats { open_descriptors: 9, ..ProcessStats::default() }))
    }

    pub(super) fn sources() -> MetricSources {
        let mut node = node();
        let mut view = node.view();
        view.cluster_version = Some("3.7.0".into());
        view.leader = OWN;
        view.committed = LogIndex(1_234_000);
        view.alarms = Alarms::new(vec![AlarmMember { member_id: 0x7a, alarm: 1 }]);
        let ids = [OWN, 0x7a];
        view.members = Arc::new(ids.map(|id| Member { id, ..Member::default() }).to_vec());
        view.removed_members = Arc::new(RemovedMembers { ids: vec![0x7b] });
        let mut disk = DiskCounts::default();
        disk.sync_seconds.observe(0.0015);
        let mut shards = ShardCounts::none();
        shards.calls[Rpc::Range as usize].started = 2;
        shards.calls[Rpc::Range as usize].handled[5] = 1;
        shards.clients = vec![ClientCount { is_unary: true, version: "3.5".to_owned(), requests: 2 }];
        shards.turn_seconds.observe(0.0007);
        shards.watch.became_unsynced = 3;
        shards.watch.queued_bytes = 4_096;
        let mut counts =
            PeerCounts { sent_bytes: 700, send_failures: 2, disconnections: 1, ..PeerCounts::default() };
        counts.round_trip_seconds.observe(0.0002);
        let peers = [PeerMetrics { id: 0x7a, is_active: true, counts }];
        MetricSources {
            data_age: None,
            member_id: OWN,
            features: Vec::new(),
            certificate_ends: vec![("peer-cert-file".to_owned(), 1_800_000_000)],
            shards,
            view,
            counters: node.status().counters().clone(),
            is_installing: false,
            raft: node.status().raft_status(),
            disk,
            peers: peers.into(),
        }
    }

    #[test]
    fn times_of_applies() {
        let mut seconds = Histogram::doubling(0.0001, 20);
        seconds.observe(0.0001);
        let mut families = MetricFamilies::default();
        add_apply_durations(&mut families, &[ApplyStats { operation: "Put", success: true, seconds }]);
        let text = families.encode();
        assert!(text.contains("# TYPE etcd_server_apply_duration_seconds histogram\n"), "{text}");
        for bound in ["0.0001", "52.4288"] {
            let labels = format!("op=\"Put\",success=\"true\",version=\"v3\",le=\"{bound}\"");
            let line = format!("etcd_server_apply_duration_seconds_bucket{{{labels}}} 1");
            assert!(text.lines().any(|other| other == line), "{line} is missing in {text}");
        }
    }

    fn lines<'a>(text: &'a str, start: &str) -> Vec<&'a str> {
        text.lines().filter(|line| line.starts_with(start)).collect()
    }

    #[test]
    fn golden_lines() {
        let text = text();
        for line in [
            "# TYPE etcd_server_proposals_committed_total gauge",
            "etcd_server_proposals_committed_total 1234000",
            "# TYPE etcd_server_proposals_failed_total counter",
            "etcd_server_proposals_failed_total 0",
            "etcd_server_id{server_id=\"3db3ab4d40cc978\"} 1",
            "etcd_server_version{server_version=\"3.7.5\"} 1",
            "etcd_cluster_version{cluster_version=\"3.7\"} 1",
            "etchd_watchers_turned_behind_total 3",
            "etchd_loop_turn_duration_seconds_bucket{le=\"0.0005\"} 0",
            "etchd_loop_turn_duration_seconds_bucket{le=\"0.001\"} 1",
            "etcd_server_quota_backend_bytes 53248",
            "etcd_debugging_server_alarms{alarm_type=\"NOSPACE\",server_id=\"7a\"} 1",
            "etchd_watch_queued_bytes 4096",
            "# TYPE etcd_disk_wal_fsync_duration_seconds histogram",
            "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.001\"} 0",
            "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"0.002\"} 1",
            "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"8.192\"} 1",
            "etcd_disk_wal_fsync_duration_seconds_bucket{le=\"+Inf\"} 1",
            "etcd_disk_wal_fsync_duration_seconds_sum 0.0015",
            "etcd_disk_wal_fsync_duration_seconds_count 1",
            "# TYPE etcd_debugging_mvcc_watcher_total gauge",
            "etcd_server_client_requests_total{client_api_version=\"3.5\",type=\"unary\"} 2",
            "grpc_server_started_total{grpc_method=\"Range\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"} 2",
            "grpc_server_handled_total{grpc_code=\"NotFound\",grpc_method=\"Range\",grpc_service=\"etcdserverpb.KV\",\
             grpc_type=\"unary\"} 1",
            "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Watch\",\
             grpc_service=\"etcdserverpb.Watch\",grpc_type=\"bidi_stream\"} 0",
            "process_open_fds 9",
            "etchd_certificate_expiration_timestamp_seconds{flag=\"peer-cert-file\"} 1800000000",
            "etchd_disk_full{disk=\"data\"} 0",
            "etcd_network_known_peers{Local=\"3db3ab4d40cc978\",Remote=\"3db3ab4d40cc978\"} 1",
            "etcd_network_known_peers{Local=\"3db3ab4d40cc978\",Remote=\"7b\"} 0",
            "etcd_network_active_peers{Local=\"3db3ab4d40cc978\",Remote=\"7a\"} 1",
            "etcd_network_disconnected_peers_total{Local=\"3db3ab4d40cc978\",Remote=\"7a\"} 1",
            "# TYPE etcd_network_peer_sent_bytes_total counter",
            "etcd_network_peer_sent_bytes_total{To=\"7a\"} 700",
            "etcd_network_peer_received_bytes_total{From=\"7a\"} 0",
            "etcd_network_peer_sent_failures_total{To=\"7a\"} 2",
            "etcd_network_peer_round_trip_time_seconds_bucket{To=\"7a\",le=\"0.0002\"} 1",
            "etcd_network_peer_round_trip_time_seconds_bucket{To=\"7a\",le=\"3.2768\"} 1",
            "etcd_network_snapshot_send_total_duration_seconds_bucket{To=\"7a\",le=\"51.2\"} 0",
            "etcd_network_snapshot_receive_success{From=\"7a\"} 0",
        ] {
            assert!(text.lines().any(|other| other == line), "{line:?} is missing in\n{text}");
        }
        assert_eq!(lines(&text, "grpc_server_handled_total{").len(), Rpc::ALL.len() * CODES.len());
        assert_eq!(lines(&text, "grpc_server_started_total{").len(), Rpc::ALL.len());
        assert!(text.ends_with('\n') && !text.contains("_created"));
    }

    #[test]
    fn families_are_sorted_and_unique() {
        let text = text();
        let names: Vec<&str> =
            lines(&text, "# TYPE ").iter().map(|line| line.split(' ').nth(2).unwrap()).collect();
        let mut sorted = names.clone();
        sorted.sort_unstable();
        sorted.dedup();
        assert_eq!(names, sorted);
    }

    /// These are the names and types of a real etcd 3.5.1 that dashboards and alerts use.
    #[test]
    fn names_and_types_of_etcd() {
        let expected = "etcd_server_has_leader gauge, etcd_server_leader_changes_seen_total counter, \
            etcd_server_proposals_failed_total counter, etcd_server_proposals_committed_total gauge, \
            etcd_server_proposals_applied_total gauge, etcd_server_proposals_pending gauge, \
            etcd_disk_wal_fsync_duration_seconds histogram, etcd_disk_backend_commit_duration_seconds histogram, \
            etcd_mvcc_db_total_size_in_bytes gauge, etcd_mvcc_db_total_size_in_use_in_bytes gauge, \
            etcd_server_quota_backend_bytes gauge, etcd_network_client_grpc_received_bytes_total counter, \
            etcd_network_client_grpc_sent_bytes_total counter, grpc_server_handled_total counter, \
            grpc_server_started_total counter, process_resident_memory_bytes gauge, process_open_fds gauge, \
            process_max_fds gauge, process_cpu_seconds_total counter, process_start_time_seconds gauge, \
            etcd_disk_wal_write_bytes_total gauge, etcd_debugging_mvcc_keys_total gauge, \
            etcd_debugging_mvcc_slow_watcher_total gauge, etcd_debugging_mvcc_events_total counter, \
            etcd_server_health_success counter, etcd_server_health_failures counter, \
            etcd_server_client_requests_total counter, \
            etcd_network_peer_round_trip_time_seconds histogram, etcd_network_peer_sent_failures_total counter, \
            etcd_server_is_learner gauge, etcd_debugging_server_lease_expired_total counter";
        let text = text();
        for pair in expected.split(", ") {
            let line = format!("# TYPE {}", pair.trim());
            assert!(text.lines().any(|other| other == line), "{line:?} is missing");
        }
    }
}
