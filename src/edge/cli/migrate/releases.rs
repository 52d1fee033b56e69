//! Differences between older etcd releases and etchd that can make members diverge.
//!
//! `docs/older-etcd-versions.md` lists the same changes with their upstream threads, and the harmless ones too.

use super::facts::{ClusterSurvey, SurveyedMember};
use etchd_consensus::cluster::releases::{self, ReleaseChange};
use etchd_stdx::text::visible;

/// Replaces the patch number for a minor version that never got the change.
const NEVER: u64 = u64::MAX;

/// A new member that lacks this change has to be restarted.
const RESTART: ReleaseChange = ReleaseChange {
    since: [6, 0, 0],
    needs_users: true,
    text: "rejects users after it receives a snapshot, until it is restarted.",
};

/// etcd bugs that affect a cluster with or without etchd, and how to avoid them.
const KNOWN_BUGS: [ReleaseChange; 8] = [
    ReleaseChange {
        since: [3, 0, 0],
        needs_users: true,
        text: "rejects the simple tokens issued by all later releases, and therefore etchd's. If clients \
            authenticate with a password and use several members, upgrade etcd first.",
    },
    RESTART,
    ReleaseChange {
        since: [23, 5, 0],
        needs_users: false,
        text: "can corrupt its data if it crashes or receives a snapshot during defragmentation. Do not \
            defragment during the migration.",
    },
    ReleaseChange {
        since: [26, 0, 0],
        needs_users: false,
        text: "leaves incorrect member records in its database, especially after a promotion. etchd \
            corrects them, but etcd 3.6 may not. Upgrade to 3.5.26 or later before you upgrade to etcd \
            3.6.",
    },
    ReleaseChange {
        since: [0, 4, 0],
        needs_users: false,
        text: "can fail to start after a learner was promoted. Use 3.6.4 or later.",
    },
    ReleaseChange {
        since: [31, 12, 0],
        needs_users: false,
        text: "lists a learner as a voter after `etcdctl member update`. Never update a learner or the shadow: remove it, and add it \
               again.",
    },
    ReleaseChange {
        since: [NEVER, NEVER, 0],
        needs_users: false,
        text: "applies a write transaction that reads a compacted or future revision, except on the \
            member that received the request. etchd never applies it. The members then diverge, as they \
            would without etchd.",
    },
    ReleaseChange {
        since: [NEVER, 0, 0],
        needs_users: false,
        text: "can hold v2 API keys, which etchd drops, and allows only one learner. Leave etchd's \
            --max-learners at 1.",
    },
];

/// The version of a member that runs etcd.
fn etcd_version_of(member: &SurveyedMember) -> Option<&str> {
    member.status().filter(|_| !member.is_etchd()).map(|status| status.version.as_str())
}

/// Lists, as text, the earliest etcd releases that apply this cluster's requests as etchd does.
pub(super) fn earliest_compatible(facts: &ClusterSurvey) -> String {
    releases::first_compatible_releases(facts.has_users)
}

/// A warning if a member runs an etcd release that applies requests which etchd rejects.
pub(super) fn etcd_divergence_warning(facts: &ClusterSurvey) -> Option<String> {
    releases::divergence_warning(
        &facts.members.iter().filter_map(etcd_version_of).collect::<Vec<_>>(),
        facts.has_users,
    )
}

/// A warning for each known bug that affects an etcd member.
pub(super) fn known_bugs(facts: &ClusterSurvey) -> impl Iterator<Item = String> {
    KNOWN_BUGS.iter().filter_map(|fault| {
        let mut versions = facts.members.iter().filter_map(etcd_version_of);
        let version = versions.find(|version| fault.is_missing_in(version, facts.has_users))?;
        Some(format!("etcd {} {}", visible(version), fault.text))
    })
}

/// True if the member runs an etcd release that must be restarted after it receives a snapshot.
pub(super) fn needs_restart(member: &SurveyedMember, facts: &ClusterSurvey) -> bool {
    etcd_version_of(member).is_some_and(|version| RESTART.is_missing_in(version, facts.has_users))
}
