//! Decides from the versions of a cluster's members whether a server of this version may join them.

use std::fmt;

use super::major_minor;

/// The oldest compatible version. Older members stop on the first log entry in which a newer member publishes its
/// attributes.
const VERSION_MIN: (u64, u64) = (3, 5);
/// etcd's cluster version until all members have reported theirs.
const UNDECIDED: (u64, u64) = (3, 0);

/// Why the server may not join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinError {
    /// The cluster or one of its members has this version, which is too old.
    Older(String),
    /// The cluster has this newer version, and may write entries that this server does not know.
    Newer(String),
    /// The cluster is being downgraded. An etcd that is one minor version older than the cluster is then allowed
    /// to join, but stops when it learns the cluster version.
    Downgrading,
    /// No member has reported its version.
    Unknown,
}

impl fmt::Display for JoinError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            JoinError::Older(version) => write!(f, "the cluster has members running version {version}"),
            JoinError::Newer(version) => {
                write!(f, "the cluster has version {version}, and this server is older")
            }
            JoinError::Downgrading => write!(f, "the cluster is being downgraded"),
            JoinError::Unknown => write!(f, "no member reported its version"),
        }
    }
}

impl JoinError {
    /// What the operator can do.
    pub fn advice(&self) -> &'static str {
        match self {
            JoinError::Older(_) => "upgrade all members to etcd 3.5 or newer first",
            JoinError::Newer(_) => "start a server of that version or newer",
            JoinError::Downgrading => {
                "wait for the downgrade to finish, or cancel it with `etcdctl downgrade cancel`; then restart this member"
            }
            JoinError::Unknown => {
                "check that the other members are running and reachable from this host, then restart this member"
            }
        }
    }
}

/// The versions that a member has reported. Missing ones are empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemberVersions<'a> {
    /// The version of the member itself.
    pub server: &'a str,
    /// The cluster version, or a text saying that it is undecided.
    pub cluster: &'a str,
}

/// True if a cluster of this version has members that are not compatible with a server of this version.
pub fn is_too_old(cluster: &str) -> bool {
    major_minor(cluster).is_some_and(|cluster| cluster < VERSION_MIN && cluster != UNDECIDED)
}

/// Checks the versions of the members that responded.
///
/// # Errors
/// The reason why a server of version `own` may not join them.
pub fn check_versions<'a>(
    own: &str,
    responses: impl IntoIterator<Item = MemberVersions<'a>>,
) -> Result<(), JoinError> {
    let mut result = Err(JoinError::Unknown);
    for MemberVersions { server, cluster } in responses {
        if let Some(old) = [server, cluster].into_iter().find(|version| is_too_old(version)) {
            return Err(JoinError::Older(old.to_owned()));
        }
        if major_minor(own) < major_minor(cluster) {
            return Err(JoinError::Newer(cluster.to_owned()));
        }
        result = Ok(());
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_member_of_another_version_is_enough_to_reject() {
        let check = |responses: &[(&'static str, &'static str)]| {
            let responses = responses.iter().map(|(server, cluster)| MemberVersions { server, cluster });
            check_versions("3.7.0", responses)
        };
        let older = |version: &str| Err(JoinError::Older(version.to_owned()));
        let newer = |version: &str| Err(JoinError::Newer(version.to_owned()));
        assert_eq!(check(&[("3.7.4", "3.7.0"), ("3.8.0", "3.7.0")]), Ok(()));
        assert_eq!(check(&[("3.5.1", "3.5.0")]), Ok(()));
        assert_eq!(check(&[("3.7.4", "not_decided"), ("3.5.1", "3.0.0")]), Ok(()));
        assert_eq!(check(&[("3.5.1", "3.0.0"), ("3.4.23", "3.0.0")]), older("3.4.23"));
        assert_eq!(check(&[("3.5.1", "3.4.0")]), older("3.4.0"), "somebody is away who is");
        assert_eq!(check(&[("3.8.0", "3.7.0"), ("3.8.0", "3.8.0")]), newer("3.8.0"));
        assert_eq!(check(&[("4.0.0", "4.0.0")]), newer("4.0.0"));
        assert_eq!(check(&[]), Err(JoinError::Unknown));
    }
}
