//! The cluster's version, which is the lowest version of its members. The leader decides it.
//!
//! A member that is older than the cluster's version exits. The version is therefore raised only when every
//! member has reported its own, and as far as [`VersionPolicy`] allows. A requested downgrade lowers it by one
//! minor version, so that older members can replace newer ones. The downgrade is over when all members have
//! been replaced.

use std::sync::Arc;
use std::time::Duration;

use super::config::VersionPolicy;
use super::core::SharedNodeState;
use super::fatal_error::FatalError;
use super::messages::QueryOrigin;
use super::reports::NodeReport;
use etchd_consensus::cluster::joining::is_too_old;
use etchd_consensus::cluster::{major_minor, version_text};
use etchd_consensus::peers::PeerQuery;
use etchd_consensus::raft::MemberId;
use etchd_state::api::requests::{DowngradeInfoSet, LogOperation};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::LogIndex;

/// The leader polls the other members' versions at this interval, as in etcd.
const INTERVAL: Duration = Duration::from_secs(4);

/// The major and the minor number of a version.
type MajorMinor = (u64, u64);

/// The versions of the other members, as far as the leader knows them.
#[derive(Default)]
pub(super) struct PeerVersions {
    /// The responses since the last poll.
    known: Vec<(MemberId, MajorMinor)>,
    send_at: Option<Monotonic>,
}

impl PeerVersions {
    /// When the leader next polls the other members' versions.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        self.send_at
    }

    /// Polls the other members, if there are any and this member leads.
    pub(super) fn turn(&mut self, core: &mut SharedNodeState) {
        if core.is_alone || !core.leads() {
            *self = PeerVersions::default();
            return;
        }
        if self.send_at.is_some_and(|at| at > core.now) {
            return;
        }
        // A new cluster needs its version soon, so it polls faster, and keeps responses from earlier polls.
        let has_version = core.applier.cluster_version().is_some();
        self.known.retain(|_| !has_version);
        self.send_at =
            Some(core.now + if has_version { INTERVAL } else { core.config.heartbeat.min(INTERVAL) });
        core.query_others(QueryOrigin::Version, &PeerQuery::Versions);
    }

    /// Records the version of another member, such as `3.5.1`. Once the leader knows all versions, it proposes
    /// what [`next_version_operation`] returns.
    pub(super) fn handle_version(&mut self, core: &mut SharedNodeState, member: MemberId, version: &str) {
        let Some(version) = major_minor(version) else { return };
        self.known.retain(|(known, _)| *known != member);
        self.known.push((member, version));
        let is_known = |id| id == core.own_id() || self.known.iter().any(|(known, _)| *known == id);
        if !core.leads() || !core.members().iter().all(|member| is_known(MemberId(member.id))) {
            return;
        }
        if let Some(decision) = next_version_operation(core, &self.known) {
            self.known.clear();
            core.propose(decision, None);
        }
    }
}

/// The operation to propose, given the other members' versions: a new cluster version, or the end of a downgrade,
/// which is also reported. `None` if nothing has to change.
pub(super) fn next_version_operation(
    core: &mut SharedNodeState,
    others: &[(MemberId, MajorMinor)],
) -> Option<LogOperation> {
    let own = major_minor(&core.config.cluster_version).expect("it is a version");
    let least = others.iter().map(|(_, version)| *version).fold(own, std::cmp::Ord::min);
    let decided = core.applier.cluster_version().and_then(|version| major_minor(version));
    let target = core.applier.downgrade_target().and_then(|version| major_minor(version));
    let next = match target {
        Some(target @ (major, minor)) => {
            let have_all = own == target && others.iter().all(|(_, version)| *version == target);
            if have_all && decided == Some(target) {
                core.report(NodeReport::Downgraded(version_text(target)));
                return Some(LogOperation::DowngradeInfoSet(DowngradeInfoSet::default()));
            }
            // The version is lowered only from the one just above the target.
            let above = (major, minor + 1);
            (decided == Some(above) && (have_all || least == above)).then_some(target)
        }
        None => decided
            .is_none_or(|decided| decided < least && may_raise_version(core, !others.is_empty()))
            .then_some(least),
    };
    next.map(|version| LogOperation::ClusterVersionSet(version_text(version)))
}

/// True if the version policy allows raising the cluster's version. `has_others` is false for a single member.
fn may_raise_version(core: &SharedNodeState, has_others: bool) -> bool {
    match core.policy.version_policy {
        VersionPolicy::Keep => false,
        VersionPolicy::Raise => true,
        // No member could join a cluster that is too old, and none can roll back to its version.
        VersionPolicy::FollowEtcd => {
            has_others && core.has_etcd_voter
                || core.was_downgraded
                || core.applier.cluster_version().is_some_and(|version| is_too_old(version))
        }
    }
}

/// Handles the beginning or the end of a downgrade. A member that is alone decides the next version at once.
/// Otherwise the other members' versions are polled first.
pub(super) fn downgrade_applied(core: &mut SharedNodeState) {
    if core.is_ready()
        && core.is_alone
        && let Some(decision) = next_version_operation(core, &[])
    {
        core.propose(decision, None);
    }
}

/// Logs a new cluster version, set by the entry `index`, and runs [`check_own_version`]. `from` is the previous
/// version.
pub(super) fn cluster_version_applied(core: &mut SharedNodeState, index: LogIndex, from: Option<Arc<str>>) {
    if let Some(to) = core.applier.cluster_version().cloned().filter(|to| from.as_ref() != Some(to)) {
        core.report_effect(index, NodeReport::ClusterVersion { from, to });
    }
    check_own_version(core);
}

/// Sets a fatal error if this member is older than the cluster's version, and updates `was_downgraded`. It does
/// nothing until the member is ready. Before that, the log may still contain the downgrade that has allowed this
/// member to replace a newer one.
pub(super) fn check_own_version(core: &mut SharedNodeState) {
    let own = major_minor(&core.config.cluster_version);
    // Replayed entries do not count, because their downgrade may have ended long ago.
    if core.is_ready() {
        let decided = core.applier.cluster_version().and_then(|version| major_minor(version));
        let target = core.applier.downgrade_target().and_then(|version| major_minor(version));
        core.was_downgraded = target == decided && target.map(|(major, minor)| (major, minor + 1)) == own;
    }
    if let Some(cluster) = core.applier.cluster_version()
        && core.is_ready()
        && own < major_minor(cluster)
    {
        core.fatal_error = Some(FatalError::TooOld(cluster.to_string()));
    }
}
