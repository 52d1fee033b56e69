//! What older releases of etcd do differently from etchd, as far as that can make members differ.
//!
//! `docs/older-etcd-versions.md` has the same changes with their threads, and those that make no difference.

use super::facts::{Facts, Member};
use etchd_consensus::cluster::major_minor;
use etchd_stdx::text::visible;

/// The minor versions of etcd 3 with which etchd forms a cluster.
const MINORS: [u64; 3] = [5, 6, 7];
/// Stands for the first release of a minor version that has not got a change.
const NEVER: u64 = u64::MAX;

/// A change in the history of etcd.
struct Change {
    /// The first patch release that has it, for each of [`MINORS`].
    since: [u64; 3],
    /// True if it matters only while authentication is on.
    needs_users: bool,
    /// What a release without it does. The subject of the sentence is that release.
    text: &'static str,
}

/// Without these changes, etcd applies a request that etchd refuses.
const RULES: [Change; 5] = [
    Change { since: [8, 0, 0], needs_users: true, text: "grants permissions for empty ranges" },
    Change { since: [28, 9, 0], needs_users: true, text: "skips permission checks in a nested transaction" },
    Change {
        since: [30, 11, 0],
        needs_users: true,
        text: "skips permission checks for prev_kv and for the lease of a put in a transaction",
    },
    Change {
        since: [33, 14, 1],
        needs_users: false,
        text: "applies puts in a nested transaction during a NOSPACE alarm",
    },
    Change {
        since: [36, 0, 0],
        needs_users: true,
        text: "skips permission checks after it has raised an alarm",
    },
];

/// A new member that lacks this change has to be restarted.
const RESTART: Change = Change {
    since: [6, 0, 0],
    needs_users: true,
    text: "rejects users after it receives a snapshot, until it is restarted.",
};

/// Faults that a cluster has with or without etchd, and what an operator has to avoid because of them.
const FAULTS: [Change; 8] = [
    Change {
        since: [3, 0, 0],
        needs_users: true,
        text: "rejects the simple tokens issued by all later releases, and therefore etchd's. If clients \
            authenticate with a password and use several members, upgrade etcd first.",
    },
    RESTART,
    Change {
        since: [23, 5, 0],
        needs_users: false,
        text: "can corrupt its data if it crashes or receives a snapshot during defragmentation. Do not \
            defragment during the migration.",
    },
    Change {
        since: [26, 0, 0],
        needs_users: false,
        text: "leaves incorrect member records in its database, especially after a promotion. etchd \
            corrects them, but etcd 3.6 may not. Upgrade to 3.5.26 or later before you upgrade to etcd \
            3.6.",
    },
    Change {
        since: [0, 4, 0],
        needs_users: false,
        text: "can fail to start after a learner was promoted. Use 3.6.4 or later.",
    },
    Change {
        since: [31, 12, 0],
        needs_users: false,
        text: "lists a learner as a voter after `etcdctl member update`. Never update a learner or the shadow: remove it, and add it \
               again.",
    },
    Change {
        since: [NEVER, NEVER, 0],
        needs_users: false,
        text: "applies a write transaction that reads a compacted or future revision, except on the \
            member that received the request. etchd never applies it. The members then diverge, as they \
            would without etchd.",
    },
    Change {
        since: [NEVER, 0, 0],
        needs_users: false,
        text: "can hold v2 API keys, which etchd drops, and allows only one learner. Leave etchd's \
            --max-learners at 1.",
    },
];

impl Change {
    /// True if the member is an etcd without this change, and that matters in this cluster.
    fn is_missing_in(&self, member: &Member, facts: &Facts) -> bool {
        if member.is_etchd() {
            return false;
        }
        let release = member.status().and_then(|status| release(&status.version));
        release.is_some_and(|(place, patch)| patch < self.since[place]) && self.matters_in(facts)
    }

    fn matters_in(&self, facts: &Facts) -> bool {
        !self.needs_users || facts.has_users
    }

    /// The version of the first member that lacks this change.
    fn lacked_by(&self, facts: &Facts) -> Option<String> {
        let member = facts.members.iter().find(|member| self.is_missing_in(member, facts))?;
        Some(visible(&member.status()?.version))
    }
}

/// The place of a version in [`MINORS`], and its third number.
fn release(version: &str) -> Option<(usize, u64)> {
    let place = MINORS.iter().position(|minor| major_minor(version) == Some((3, *minor)))?;
    Some((place, version.split(['.', '-', '+']).nth(2)?.parse().ok()?))
}

/// The first releases that have all [`RULES`] that matter in this cluster, such as `3.5.33, 3.6.14 or 3.7.1`.
pub(super) fn fitting(facts: &Facts) -> String {
    let first = |place: usize| {
        let patches = RULES.iter().filter(|rule| rule.matters_in(facts)).map(|rule| rule.since[place]);
        format!("3.{}.{}", MINORS[place], patches.max().unwrap_or(0))
    };
    format!("{}, {} or {}", first(0), first(1), first(2))
}

/// Says which requests a member of etcd would apply although etchd refuses them, if there are any.
pub(super) fn other_rules(facts: &Facts) -> Option<String> {
    let lacked: Vec<(String, &str)> =
        RULES.iter().filter_map(|rule| Some((rule.lacked_by(facts)?, rule.text))).collect();
    let (version, _) = lacked.first()?;
    let texts: Vec<&str> = lacked.iter().map(|(_, text)| *text).collect();
    Some(format!(
        "etcd {version} applies requests that etchd rejects, so members can diverge without an alarm: it \
         {}. The first releases without these bugs are {}.",
        texts.join("; it "),
        fitting(facts)
    ))
}

/// A note for each fault that a member of etcd has.
pub(super) fn faults(facts: &Facts) -> impl Iterator<Item = String> {
    FAULTS.iter().filter_map(|fault| Some(format!("etcd {} {}", fault.lacked_by(facts)?, fault.text)))
}

/// True if the member is an etcd that has to be restarted after it has got the data.
pub(super) fn needs_restart(member: &Member, facts: &Facts) -> bool {
    RESTART.is_missing_in(member, facts)
}
