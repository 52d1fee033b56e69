//! The running member's part in a repair from its peers: it completes one, and stops the process to start one.
//!
//! Always true: the marker stays until the durable log has reached the floor, and the data was compared with
//! that of the peers.
//! Not here: what the floor forbids (`raft/repair.rs`), and how a start begins a repair (`member::recovery`).

use super::core::SharedNodeState;
use super::fatal_error::FatalError;
use super::leader_transfer::LeaderTransfer;
use super::reports::{NodeReport, TransferReason};
use etchd_consensus::raft::MemberId;
use etchd_consensus::repair::{RepairMarker, RepairStage};
use etchd_consensus::wal::WalIdentity;
use etchd_state::apply::alarms::kind;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::{LogIndex, Term};
use etchd_store::files::{FileJob, JobToken};

/// The job that writes the marker, and the shutdown of a member that has found its data corrupt.
#[derive(Default)]
pub(super) struct SelfRepair {
    is_writing: bool,
    /// The time at which a corrupt leader stops, even if it has found no successor.
    stops_at: Option<Monotonic>,
}

impl SelfRepair {
    /// When this member has to stop because it has found its data corrupt; `None` if it has not.
    pub(super) fn next_timeout(&self, core: &SharedNodeState) -> Option<Monotonic> {
        core.found_corruption.as_ref().map(|_| self.stops_at.unwrap_or(core.now))
    }

    /// Stops a member that has found corruption, or else keeps the marker of an ongoing repair up to date.
    #[inline]
    pub(super) fn turn(&mut self, core: &mut SharedNodeState, transfer: &mut LeaderTransfer) {
        if core.found_corruption.is_some() {
            self.stop_for_corruption(core, transfer);
        } else if core.repair.is_some() && !self.is_writing {
            self.update_marker(core);
        }
    }

    /// Makes the corruption fatal. A leader first tries to transfer leadership, for at most an election timeout.
    #[cold]
    fn stop_for_corruption(&mut self, core: &mut SharedNodeState, transfer: &mut LeaderTransfer) {
        if self.stops_at.is_none() {
            transfer.begin(core, TransferReason::Corruption);
        }
        let at = *self.stops_at.get_or_insert(core.now + core.config.election_timeout);
        // The successor may need this member's vote.
        if !core.raft.is_between_leaders() || at <= core.now {
            core.fatal_error = core.found_corruption.take();
        }
    }

    /// Rewrites the repair marker file if Raft's vote floor has changed. Ends the repair and removes the marker
    /// once the member is ready and, after a hash mismatch, the CORRUPT alarm is cleared.
    #[cold]
    fn update_marker(&mut self, core: &mut SharedNodeState) {
        let is_ready = core.is_ready();
        let marker = core.repair.as_mut().expect("the caller has checked");
        let awaits_disarm = marker.is_mismatch && core.applier.alarms().has(kind::CORRUPT);
        let content = match core.raft.repair() {
            // Without this, a restart would need all voters again.
            Some(repair) if repair.floor() != marker.floor => {
                marker.floor = repair.floor();
                Some(marker.encode())
            }
            None if is_ready && !awaits_disarm => {
                core.repair = None;
                core.is_view_outdated = true;
                None
            }
            _ => return,
        };
        self.is_writing = true;
        core.start_job(JobToken::RepairMarker, FileJob::WriteRepairMarker(content));
    }

    /// Handles the end of the job that writes or removes the repair marker file. A removal completes the repair. If
    /// the disk was full, the previous marker stays, which is safe because it is stricter.
    pub(super) fn marker_written(&mut self, core: &mut SharedNodeState) {
        self.is_writing = false;
        if core.repair.is_none() {
            core.counters.repairs_from_peers += 1;
            core.report(NodeReport::Repaired { revision: core.applier.store().revision() });
        }
    }
}

impl SharedNodeState {
    /// True if a snapshot up to the entry `last` makes the records worthless that this member's repair has set aside: it has
    /// all that the member had promised, and no other voter is missing, whose loss could make them the best copy.
    pub fn supersedes_evidence(
        &self,
        last: (Term, LogIndex),
        is_connected: impl Fn(MemberId) -> bool,
    ) -> bool {
        self.repair.as_ref().is_some_and(|marker| {
            marker.floor.is_some_and(|floor| floor.last <= last)
                && marker.other_voters().all(|voter| is_connected(MemberId(voter.id)))
        })
    }
}

/// The marker that makes the next start repair this member, if its fatal error is one that startup could not detect
/// in the files: a hash mismatch, or a lost WAL tail. `None` otherwise, or if no repair is allowed or possible.
pub(super) fn repair_marker_for(core: &SharedNodeState, identity: WalIdentity) -> Option<RepairMarker> {
    let error = core.fatal_error.as_ref().filter(|_| core.policy.self_repair && !core.is_installing())?;
    let (floor, reason) = match error {
        FatalError::HashMismatch { revision } => {
            (core.raft.floor_for_new_repair(), format!("a majority has another hash at revision {revision}"))
        }
        // Otherwise the directory may be an old copy that an operator has restored on purpose.
        FatalError::LogLost { acknowledged, last } if core.policy.has_suspect_wal_end => {
            (None, format!("the WAL ends at entry {}, but had acknowledged {}", last.0, acknowledged.0))
        }
        _ => return None,
    };
    let members = core.repair.iter().flat_map(|marker| &marker.members).chain(core.members().iter());
    let marker = RepairMarker {
        identity,
        floor,
        members: members.cloned().collect(),
        reason,
        file: None,
        is_mismatch: matches!(error, FatalError::HashMismatch { .. }),
        stage: RepairStage::MovingData,
    };
    // A marker that no start could act on would only lock the operator out.
    marker.if_repairable()
}
