//! The metrics about other members.

use prometheus::proto::{Metric, MetricType};

use super::{MetricFamilies, MetricSources, counter, flag, gauge, histogram, number};
use etchd_consensus::peers::{PeerCounts, TransferCounts};

/// Adds the per-peer metrics. Each member has its series as soon as it is known, because `rate()` would miss the
/// first event of a series that begins at 1.
pub(super) fn add(families: &mut MetricFamilies, now: &MetricSources) {
    let own = format!("{:x}", now.member_id);
    let known = |ids: &[u64], value: f64| -> Vec<Metric> {
        let known = |id: &u64| gauge(&[("Local", &own), ("Remote", &format!("{id:x}"))], value);
        ids.iter().map(known).collect()
    };
    let members: Vec<u64> = now.view.members.iter().map(|member| member.id).collect();
    families.add(
        "etcd_network_known_peers",
        "1 for each cluster member, 0 for each removed member.",
        MetricType::GAUGE,
        known(&members, 1.0).into_iter().chain(known(&now.view.removed_members.ids, 0.0)),
    );
    let peers = || now.peers.iter().map(|peer| (format!("{:x}", peer.id), peer));
    let between = |id: &str| [("Local", own.clone()), ("Remote", id.to_owned())];
    families.add(
        "etcd_network_active_peers",
        "1 for each reachable peer.",
        MetricType::GAUGE,
        peers().map(|(id, peer)| {
            let [local, remote] = between(&id);
            gauge(&[(local.0, &local.1), (remote.0, &remote.1)], flag(peer.is_active))
        }),
    );
    families.add(
        "etcd_network_disconnected_peers_total",
        "Times that a peer became unreachable.",
        MetricType::COUNTER,
        peers().map(|(id, peer)| {
            let [local, remote] = between(&id);
            counter(&[(local.0, &local.1), (remote.0, &remote.1)], peer.counts.disconnections)
        }),
    );
    families.add(
        "etcd_network_peer_sent_bytes_total",
        "Bytes sent to peers.",
        MetricType::COUNTER,
        peers().map(|(id, peer)| counter(&[("To", &id)], peer.counts.sent_bytes)),
    );
    families.add(
        "etcd_network_peer_received_bytes_total",
        "Bytes received from peers.",
        MetricType::COUNTER,
        peers().map(|(id, peer)| counter(&[("From", &id)], peer.counts.received_bytes)),
    );
    families.add(
        "etcd_network_peer_sent_failures_total",
        "Messages that could not be sent to peers.",
        MetricType::COUNTER,
        peers().map(|(id, peer)| counter(&[("To", &id)], peer.counts.send_failures)),
    );
    families.add(
        "etcd_network_peer_round_trip_time_seconds",
        "Round-trip time to peers.",
        MetricType::HISTOGRAM,
        peers().map(|(id, peer)| histogram(&[("To", &id)], &peer.counts.round_trip_seconds)),
    );
    add_snapshot_metrics(families, now, "send", "To", |counts| &counts.snapshots_sent);
    add_snapshot_metrics(families, now, "receive", "From", |counts| &counts.snapshots_received);
}

/// Adds the snapshot transfer metrics of one direction. `verb` is `send` or `receive`, `label` names the label with
/// the peer's ID, and `of` selects the counters.
fn add_snapshot_metrics(
    families: &mut MetricFamilies,
    now: &MetricSources,
    verb: &str,
    label: &str,
    of: fn(&PeerCounts) -> &TransferCounts,
) {
    let name = |end: &str| format!("etcd_network_snapshot_{verb}_{end}");
    let peers = || now.peers.iter().map(|peer| (format!("{:x}", peer.id), of(&peer.counts)));
    families.add(
        &name("inflights_total"),
        &format!("Snapshot {verb}s in flight."),
        MetricType::GAUGE,
        peers().map(|(id, transfers)| gauge(&[(label, &id)], number(transfers.in_flight))),
    );
    families.add(
        &name("success"),
        &format!("Completed snapshot {verb}s."),
        MetricType::COUNTER,
        peers().map(|(id, transfers)| counter(&[(label, &id)], transfers.done)),
    );
    families.add(
        &name("failures"),
        &format!("Failed snapshot {verb}s."),
        MetricType::COUNTER,
        peers().map(|(id, transfers)| counter(&[(label, &id)], transfers.failed)),
    );
    families.add(
        &name("total_duration_seconds"),
        &format!("Duration of completed snapshot {verb}s."),
        MetricType::HISTOGRAM,
        peers().map(|(id, transfers)| histogram(&[(label, &id)], &transfers.seconds)),
    );
}
