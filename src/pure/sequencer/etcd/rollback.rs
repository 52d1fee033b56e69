//! Converts a stopped member's state and Raft log to the contents of etcd's files (decision 0034).
//!
//! Owns: which entries go into the database, and whether an etcd version can start with the result.
//! Always true: the IDs, term, vote and last entry stay the same. The database has only committed entries.
//! Not here: files and the order in which they are replaced (`platform::datadir::rollback`).

use std::fmt;

use super::snap;
use super::wal_writer::EtcdWalWriter;
use crate::node::View;
use etchd_consensus::cluster::{ETCD_VERSION, conf_state, major_minor};
use etchd_consensus::raft::{self, Entry, HardState, MemberId, SnapshotMeta};
use etchd_consensus::wal::WalIdentity;
use etchd_state::api::requests::LogOperation;
use etchd_state::apply::Applier;
use etchd_state::apply::entries::{self, EntryContent};
use etchd_state::apply::replay::replay;

/// An etcd version without its patch number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MinorVersion(pub u64, pub u64);

impl MinorVersion {
    /// The oldest version that can replace etchd.
    pub const OLDEST: MinorVersion = MinorVersion(3, 5);

    /// The etcd version that etchd reports. etchd can lower the cluster version only from this version, and only by
    /// one minor version.
    pub fn own() -> MinorVersion {
        MinorVersion::parse(ETCD_VERSION).expect("it is a version")
    }

    /// Parses the first two numbers of a version such as `3.6.4`.
    pub fn parse(text: &str) -> Option<MinorVersion> {
        major_minor(text).map(|(major, minor)| MinorVersion(major, minor))
    }
}

impl fmt::Display for MinorVersion {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.0, self.1)
    }
}

/// Why the target version could not start with this member's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RollbackError {
    /// The member was removed from its cluster.
    Removed,
    /// The member has not yet applied the entry that adds it, sets the first cluster version, or lowers it.
    Unsettled,
    /// A committed entry after the checkpoint adds a second learner, so `--max-learners` decides the members.
    SecondLearner,
    /// The cluster has this newer version, or an entry in the tail would set it.
    ClusterNewer(MinorVersion),
    /// The cluster has this version, and etcd can only be one minor version ahead of it.
    ClusterOlder(MinorVersion),
    /// A downgrade to this version is enabled, which etcd 3.5 only tolerates as its target.
    OtherDowngrade(MinorVersion),
}

/// A member's data, split as etcd stores it.
pub struct RollbackData {
    /// The cluster and member IDs.
    pub identity: WalIdentity,
    /// The state for the database and the Raft snapshot.
    pub view: View,
    /// The entries after `view`, which etcd applies if they are committed.
    pub tail: Vec<Entry>,
    hard_state: HardState,
    /// True if `tail` begins with a committed entry whose outcome is unknown.
    has_second_learner: bool,
}

impl RollbackData {
    /// Applies the committed entries of `log` to `state`, the checkpoint from which the log continues. Stops early
    /// at an entry that adds a second learner. `log` must have passed [`raft::StartState::check`].
    ///
    /// # Errors
    /// A committed entry cannot be decoded.
    pub fn new(
        identity: WalIdentity,
        state: &mut Applier,
        log: raft::StartState,
    ) -> Result<RollbackData, entries::EntryError> {
        let raft::StartState { mut hard_state, before: mut applied, entries: mut tail, .. } = log;
        let mut has_second_learner = false;
        for entry in &tail {
            if entry.index > log.applied {
                // A sole voter has acknowledged entries without writing the commit index again.
                let is_committed = entry.index <= hard_state.commit || is_sole_voter(state, identity);
                has_second_learner = is_committed && adds_second_learner(state, entry);
                if !is_committed || has_second_learner {
                    break;
                }
                replay(state, entry, None)?;
            }
            applied = (entry.term, entry.index);
        }
        tail.retain(|entry| entry.index > applied.1);
        hard_state.commit = hard_state.commit.max(applied.1);
        Ok(RollbackData {
            identity,
            view: View::of_stopped_member(state, applied),
            tail,
            hard_state,
            has_second_learner,
        })
    }

    /// Checks that etcd `target` can start with this data and apply the tail.
    ///
    /// # Errors
    /// The first obstacle.
    pub fn check(&self, target: MinorVersion) -> Result<(), RollbackError> {
        let (view, own) = (&self.view, self.identity.member_id);
        if view.removed_members.ids.contains(&own) {
            return Err(RollbackError::Removed);
        }
        if self.has_second_learner {
            return Err(RollbackError::SecondLearner);
        }
        let is_listed = view.members.iter().any(|member| member.id == own);
        let cluster = view.cluster_version.as_deref().and_then(MinorVersion::parse);
        let cluster = cluster.filter(|_| is_listed).ok_or(RollbackError::Unsettled)?;
        let (mut newest, mut last) = (cluster, cluster);
        let mut downgrade = view.downgrade_target.as_deref().and_then(MinorVersion::parse);
        for entry in &self.tail {
            match entries::decode(entry) {
                Ok(EntryContent::Operation(LogOperation::ClusterVersionSet(version))) => {
                    last = MinorVersion::parse(&version).unwrap_or(last);
                    newest = newest.max(last);
                }
                Ok(EntryContent::Operation(LogOperation::DowngradeInfoSet(info))) if info.enabled => {
                    downgrade = MinorVersion::parse(&info.ver);
                }
                _ => {}
            }
        }
        if newest > target {
            let is_downgrading = last <= target || (downgrade == Some(target) && last == MinorVersion::own());
            return Err(if is_downgrading {
                RollbackError::Unsettled
            } else {
                RollbackError::ClusterNewer(last)
            });
        }
        // A new etcd cluster has version 3.0 until all members have reported theirs.
        if last >= MinorVersion::OLDEST && target.1 > last.1 + 1 {
            return Err(RollbackError::ClusterOlder(last));
        }
        match downgrade {
            Some(other) if target == MinorVersion::OLDEST && other != target => {
                Err(RollbackError::OtherDowngrade(other))
            }
            _ => Ok(()),
        }
    }

    /// The file name and contents of the Raft snapshot (`.snap`) file, from which etcd 3.5 reads the members.
    pub fn snap(&self) -> (String, Vec<u8>) {
        let (view, meta) = (&self.view, self.snapshot_meta());
        let version = view.cluster_version.as_deref().unwrap_or_default();
        let store = snap::encode_store(&view.members, &view.removed_members.ids, version);
        (format!("{:016x}-{:016x}.snap", meta.term.0, meta.index.0), snap::encode(&meta, &store))
    }

    /// The contents of the only WAL file, [`super::wal::SegmentName::FIRST`].
    pub fn wal(&self) -> Vec<u8> {
        let mut file = Vec::new();
        let mut writer =
            EtcdWalWriter::begin(MemberId(self.identity.member_id), self.identity.cluster_id, &mut file);
        writer.snapshot(&self.snapshot_meta(), &mut file);
        writer.save(&self.tail, Some(self.hard_state), &mut file);
        file
    }

    fn snapshot_meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            conf_state: conf_state(&self.view.members),
            index: self.view.applied,
            term: self.view.term,
        }
    }
}

fn is_sole_voter(state: &Applier, identity: WalIdentity) -> bool {
    let voters = state.members().iter().filter(|member| !member.is_learner);
    voters.map(|voter| voter.id).eq([identity.member_id])
}

fn adds_second_learner(state: &Applier, entry: &Entry) -> bool {
    entry.adds_learner() && state.members().iter().any(|member| member.is_learner)
}

#[cfg(test)]
mod tests;
