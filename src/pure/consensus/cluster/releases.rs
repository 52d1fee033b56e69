//! Requests that older etcd releases apply and etchd rejects, so that members diverge without an alarm.
//!
//! `docs/older-etcd-versions.md` lists the same changes with their sources.

use super::major_minor;
use etchd_stdx::text::visible;

/// The minor versions of etcd 3 with which etchd forms a cluster.
const MINORS: [u64; 3] = [5, 6, 7];

/// A behaviour change between etcd releases.
pub struct ReleaseChange {
    /// The first patch release that has it, for 3.5, 3.6 and 3.7.
    pub since: [u64; 3],
    /// True if it matters only while authentication is on.
    pub needs_users: bool,
    /// What a release without it does. The subject of the sentence is that release.
    pub text: &'static str,
}

/// Without these changes, etcd applies a request that etchd rejects.
const RULES: [ReleaseChange; 5] = [
    ReleaseChange { since: [8, 0, 0], needs_users: true, text: "grants permissions for empty ranges" },
    ReleaseChange {
        since: [28, 9, 0],
        needs_users: true,
        text: "skips permission checks in a nested transaction",
    },
    ReleaseChange {
        since: [30, 11, 0],
        needs_users: true,
        text: "skips permission checks for prev_kv and for the lease of a put in a transaction",
    },
    ReleaseChange {
        since: [33, 14, 1],
        needs_users: false,
        text: "applies puts in a nested transaction during a NOSPACE alarm",
    },
    ReleaseChange {
        since: [36, 0, 0],
        needs_users: true,
        text: "skips permission checks after it has raised an alarm",
    },
];

impl ReleaseChange {
    /// True if etcd `version` lacks this change. Changes to authentication are ignored unless the cluster `has_users`.
    pub fn is_missing_in(&self, version: &str, has_users: bool) -> bool {
        parse_release(version).is_some_and(|(minor, patch)| patch < self.since[minor])
            && self.is_relevant(has_users)
    }

    /// False if the change concerns only authentication and the cluster has no users.
    fn is_relevant(&self, has_users: bool) -> bool {
        !self.needs_users || has_users
    }
}

/// Parses an etcd version into the index of its minor version in [`MINORS`] and its patch number. `None` for any
/// other minor version. A missing patch number could be any, so it counts as 0.
fn parse_release(version: &str) -> Option<(usize, u64)> {
    let minor = MINORS.iter().position(|minor| major_minor(version) == Some((3, *minor)))?;
    Some((minor, version.split(['.', '-', '+']).nth(2).and_then(|patch| patch.parse().ok()).unwrap_or(0)))
}

/// The first etcd releases that apply requests as etchd does, such as `3.5.33, 3.6.14 or 3.7.1`. Changes to
/// authentication are ignored unless the cluster `has_users`.
pub fn first_compatible_releases(has_users: bool) -> String {
    let first = |minor: usize| {
        let patches = RULES.iter().filter(|rule| rule.is_relevant(has_users)).map(|rule| rule.since[minor]);
        format!("3.{}.{}", MINORS[minor], patches.max().unwrap_or(0))
    };
    format!("{}, {} or {}", first(0), first(1), first(2))
}

/// Returns a warning if any of the etcd `versions` applies requests that etchd rejects. Differences in authentication
/// are ignored unless the cluster `has_users`.
pub fn divergence_warning(versions: &[&str], has_users: bool) -> Option<String> {
    let lacks = |rule: &ReleaseChange| versions.iter().find(|version| rule.is_missing_in(version, has_users));
    let version = RULES.iter().find_map(lacks)?;
    let texts: Vec<&str> = RULES.iter().filter(|rule| lacks(rule).is_some()).map(|rule| rule.text).collect();
    Some(format!(
        "etcd {} applies requests that etchd rejects, so members can diverge without an alarm: it {}. The first \
         releases without these bugs are {}.",
        visible(version),
        texts.join("; it "),
        first_compatible_releases(has_users)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_release_fits_from_the_last_rule_that_matters() {
        for (version, without_users, with_users) in [
            ("3.5.32", false, false),
            ("3.5.33", true, false),
            ("3.5.36", true, true),
            ("3.6", false, false),
            ("3.6.14-0", true, true),
            ("3.8.0", true, true),
        ] {
            let fits = |has_users| divergence_warning(&["3.7.4", version], has_users).is_none();
            assert_eq!((fits(false), fits(true)), (without_users, with_users), "{version}");
        }
    }
}
