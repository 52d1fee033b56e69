//! The counters for the metrics.

use std::collections::BTreeMap;

use super::apply_times::ApplyTimes;
use etchd_state::api::responses::{ResponseOp, TxnResponse};
use etchd_stdx::histogram::Histogram;

/// Counters since the process began. They never decrease.
#[derive(Clone)]
pub struct NodeCounters {
    /// Proposals that this member rejected for a local reason, plus its own proposals that were lost. The shards
    /// count lost client proposals.
    pub proposals_failed: u64,
    /// How often the leader changed while linearizable reads were waiting for the previous one.
    pub read_indexes_failed: u64,
    /// How often linearizable reads timed out waiting for a leader's confirmation. All that time out within one
    /// request timeout count as one, because etcd confirms all waiting reads together.
    pub slow_read_indexes: u64,
    /// How often the leader changed.
    pub leader_changes: u64,
    /// Messages from other leaders and candidates that this member has ignored as the sole voter.
    pub foreign_leader_messages: u64,
    /// Records that compactions have removed.
    pub compacted_records: u64,
    /// Corrupt or missing files that were found.
    pub corrupt_files: u64,
    /// Those that were replaced from memory.
    pub repairs_from_memory: u64,
    /// Completed repairs from peers.
    pub repairs_from_peers: u64,
    /// Leases that were granted.
    pub leases_granted: u64,
    /// The TTLs with which leases were granted, in seconds.
    pub lease_ttls: Histogram,
    /// Leases that were renewed.
    pub leases_renewed: u64,
    /// Leases that were revoked.
    pub leases_revoked: u64,
    /// Leases whose expiry was proposed.
    pub leases_expired: u64,
    /// Puts that were applied, those of transactions included.
    pub puts: u64,
    /// The memory budget in bytes at the last measurement, if records may be evicted to files.
    pub memory_budget: Option<u64>,
    /// The bytes of records that were in mapped files at that time.
    pub bytes_in_files: u64,
    /// Deletes that were applied, those of transactions included.
    pub deletes: u64,
    /// Applied transactions with more than one operation, which is how etcd counts them.
    pub txns: u64,
    /// Entries whose apply took longer than `--warning-apply-duration`.
    pub slow_applies: u64,
    /// Heartbeats that were sent late, counted for each member.
    pub late_heartbeats: u64,
    /// Learners that were promoted while this member led.
    pub promotions: u64,
    /// How often this member rejected a promotion while it led, by reason.
    pub rejected_promotions: BTreeMap<String, u64>,
    /// The durations of applying entries.
    pub apply_times: ApplyTimes,
}

impl Default for NodeCounters {
    fn default() -> NodeCounters {
        NodeCounters {
            proposals_failed: 0,
            read_indexes_failed: 0,
            slow_read_indexes: 0,
            leader_changes: 0,
            foreign_leader_messages: 0,
            corrupt_files: 0,
            compacted_records: 0,
            repairs_from_memory: 0,
            repairs_from_peers: 0,
            leases_granted: 0,
            // The buckets are etcd's: from 1 s to 97 days.
            lease_ttls: Histogram::doubling(1.0, 24),
            leases_renewed: 0,
            leases_revoked: 0,
            leases_expired: 0,
            puts: 0,
            memory_budget: None,
            bytes_in_files: 0,
            deletes: 0,
            txns: 0,
            slow_applies: 0,
            late_heartbeats: 0,
            promotions: 0,
            rejected_promotions: BTreeMap::new(),
            apply_times: ApplyTimes::default(),
        }
    }
}

impl NodeCounters {
    /// Counts a transaction as etcd does: its puts and deletes, including nested ones, count as such, and it counts in
    /// `txns` only if it ran more than one operation.
    pub(super) fn add_txn(&mut self, response: &TxnResponse) {
        let (mut txns, mut operations) = (vec![response], 0);
        while let Some(txn) = txns.pop() {
            operations +=
                txn.responses.iter().filter(|response| !matches!(response, ResponseOp::Txn(_))).count();
            for response in &txn.responses {
                match response {
                    ResponseOp::Put(_) => self.puts += 1,
                    ResponseOp::DeleteRange(_) => self.deletes += 1,
                    ResponseOp::Txn(nested) => txns.push(nested),
                    ResponseOp::Range(_) => {}
                }
            }
        }
        self.txns += u64::from(operations > 1);
    }

    pub(super) fn add_rejected_promotion(&mut self, reason: &str) {
        *self.rejected_promotions.entry(reason.to_owned()).or_default() += 1;
    }
}
