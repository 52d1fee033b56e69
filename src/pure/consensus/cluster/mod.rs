//! The members of the cluster, and the ids that are derived from their URLs.
//!
//! Owns: the replicated list of members, and the rules for ids and versions.
//! Always true: the ids of the members and of the cluster never change after bootstrap.
//! Not here: Raft's own list of members, and the connections to them.

pub mod change;
pub mod context;
pub mod joining;
pub mod records;
pub mod registry;
pub mod releases;
mod removed_members;
pub mod survivors;
pub mod urls;

pub use removed_members::RemovedMembers;

use aws_lc_rs::digest::{Context, Digest, SHA1_FOR_LEGACY_USE_ONLY};

use crate::raft::{ConfState, MemberId};

/// The etcd version whose behaviour, commands and data formats this server implements. Clients see it as the
/// server version.
pub const ETCD_VERSION: &str = "3.7.5";
/// The version that a new cluster decides on, `major.minor.0`.
pub const ETCD_CLUSTER_VERSION: &str = "3.7.0";

/// One member of the cluster, as the response to MemberList shows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// The id. [`member_id`] derives it for the initial members.
    pub id: u64,
    /// `--name`; empty until the member has published it.
    pub name: String,
    /// The URLs at which other members reach this one, `--initial-advertise-peer-urls`.
    pub peer_urls: Vec<String>,
    /// `--advertise-client-urls`; empty until the member has published them.
    pub client_urls: Vec<String>,
    /// True for a non-voting member.
    pub is_learner: bool,
}

/// The voters and learners in a list of members.
pub fn conf_state(members: &[Member]) -> ConfState {
    let ids = |is_learner: bool| {
        let some = members.iter().filter(|member| member.is_learner == is_learner);
        some.map(|member| MemberId(member.id)).collect()
    };
    ConfState { voters: ids(false), learners: ids(true) }
}

/// True if two lists have the same members with the same roles and peer URLs. Names and client URLs are ignored,
/// because etcd 3.7 drops those that a 3.5 member has published.
pub fn are_same_members(one: &[Member], other: &[Member]) -> bool {
    let is_same =
        |a: &Member, b: &Member| (a.id, a.is_learner, &a.peer_urls) == (b.id, b.is_learner, &b.peer_urls);
    one.len() == other.len() && one.iter().all(|a| other.iter().any(|b| is_same(a, b)))
}

/// Derives the id of an initial member: the first 8 bytes, big-endian, of the SHA-1 of its sorted and concatenated
/// peer URLs followed by the cluster token (`--initial-cluster-token`).
pub fn member_id(peer_urls: &[String], cluster_token: &str) -> u64 {
    let mut sorted: Vec<&str> = peer_urls.iter().map(String::as_str).collect();
    sorted.sort_unstable();
    let mut hash = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    for url in sorted {
        hash.update(url.as_bytes());
    }
    hash.update(cluster_token.as_bytes());
    id_from_digest(&hash.finish())
}

/// Derives the id of a cluster: the first 8 bytes, big-endian, of the SHA-1 of its initial members' ids. These are
/// hashed in ascending order, as 8 big-endian bytes each.
pub fn cluster_id(member_ids: &[u64]) -> u64 {
    let mut sorted = member_ids.to_vec();
    sorted.sort_unstable();
    let mut hash = Context::new(&SHA1_FOR_LEGACY_USE_ONLY);
    for id in sorted {
        hash.update(&id.to_be_bytes());
    }
    id_from_digest(&hash.finish())
}

/// The response to `/version`, for clients and peers: this member's version, and the cluster version once it is
/// decided.
pub fn version_json(member: &str, cluster: Option<&str>) -> String {
    format!(
        "{{\"etcdserver\":\"{member}\",\"etcdcluster\":\"{}\",\"storage\":\"{}\"}}",
        cluster.unwrap_or("not_decided"),
        // The storage version follows the cluster version immediately.
        cluster.unwrap_or("unknown"),
    )
}

/// The first two numbers of a version such as `3.7.0`. Members ignore the rest.
pub fn major_minor(version: &str) -> Option<(u64, u64)> {
    let mut numbers = version.split('.').map(|number| number.parse().ok());
    Some((numbers.next()??, numbers.next()??))
}

/// Formats a cluster version, whose patch number is always 0.
pub fn version_text((major, minor): (u64, u64)) -> String {
    format!("{major}.{minor}.0")
}

fn id_from_digest(digest: &Digest) -> u64 {
    u64::from_be_bytes(digest.as_ref()[..8].try_into().expect("SHA-1 has 20 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The ids come from a real three-member cluster, created with etcd 3.5.1 and the token `tok-demo`.
    #[test]
    fn ids_equal_those_of_a_real_cluster() {
        let ids: Vec<u64> = (42381..=42383)
            .map(|port| member_id(&[format!("http://127.0.0.1:{port}")], "tok-demo"))
            .collect();
        assert_eq!(ids, [8128108202461973020, 7874398002763722684, 16262957827117977958]);
        assert_eq!(cluster_id(&ids), 5984286779237051143);
    }

    /// The ids are those of every etcd that was started without flags.
    #[test]
    fn ids_without_flags() {
        let id = member_id(&["http://localhost:2380".into()], "etcd-cluster");
        assert_eq!(id, 10276657743932975437);
        assert_eq!(cluster_id(&[id]), 14841639068965178418);
    }
}
