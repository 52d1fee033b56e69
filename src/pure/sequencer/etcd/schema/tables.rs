//! All buckets but the key space. They are small and are read and written as a whole, except for the leases,
//! of which there may be many.

use serde_json::Value as Json;

use super::records::RevisionKey;
use crate::etcd::membership::EtcdMembership;
use crate::etcd::wal::decode_three_varints;
use etchd_consensus::cluster::Member;
use etchd_consensus::cluster::context::{self, decode_member};
use etchd_consensus::raft::{ConfState, MemberId};
use etchd_protocol::wire::protobuf as pb;
use etchd_state::api::codec::encode;
use etchd_state::api::responses::AlarmMember;
use etchd_state::auth::{self, Role, User};
use etchd_stdx::types::{LeaseId, LogIndex, Revision, Term};

/// The key and the value of a pair.
pub type TablePair = (Vec<u8>, Vec<u8>);

/// The contents of all buckets but the key space.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EtcdTables {
    /// The last log entry whose effects are in the database. 0 if there is none, or if the etcd was too old to
    /// record it.
    pub consistent_index: LogIndex,
    /// The term of that entry. 0 means that it is unknown, as in databases before 3.5.
    pub term: Term,
    /// The voters and learners of Raft. `None` in databases before 3.5.
    pub conf_state: Option<ConfState>,
    /// The version of the format, as `major.minor.0` of a release. `None` in databases before 3.6.
    pub storage_version: Option<String>,
    /// The revision of the last compaction that was requested.
    pub scheduled_compaction: Option<Revision>,
    /// The revision of the last compaction that has finished.
    pub finished_compaction: Option<Revision>,
    /// The leases in the order of the file: by id, with negative ids at the end.
    pub leases: Vec<StoredLease>,
    /// The active alarms.
    pub alarms: Vec<AlarmMember>,
    /// Users and roles.
    pub auth: AuthTables,
    /// The members of the cluster.
    pub membership: EtcdMembership,
    /// The last downgrade that was requested.
    pub downgrade: Option<StoredDowngrade>,
}

/// A lease without its keys, which are known from the records of the key space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoredLease {
    /// The lease's id, which is never 0.
    pub id: LeaseId,
    /// The granted TTL in seconds.
    pub ttl: i64,
    /// The remaining TTL of the last checkpoint, in seconds; 0 if there was no checkpoint.
    pub remaining_ttl: i64,
}

/// Users and roles, and whether authentication is on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuthTables {
    /// True while authentication is on.
    pub is_enabled: bool,
    /// The number of changes of users and roles, counted from 1 on; 0 if it is unknown.
    pub revision: u64,
    /// All users, sorted by name.
    pub users: Vec<User>,
    /// All roles, sorted by name.
    pub roles: Vec<Role>,
}

/// A downgrade of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredDowngrade {
    /// The target version; empty if the downgrade was cancelled.
    pub target_version: String,
    /// False if the downgrade was cancelled.
    pub is_enabled: bool,
}

impl EtcdTables {
    /// Decodes a key-value pair of any bucket but `key` into these tables; `None` if it cannot be decoded. Unknown
    /// keys belong to later releases and are ignored, as in etcd.
    pub(super) fn read(&mut self, bucket: &'static str, key: &[u8], value: &[u8]) -> Option<()> {
        match (bucket, key) {
            ("meta", b"consistent_index") => self.consistent_index = LogIndex(decode_u64(value)?),
            ("meta", b"term") => self.term = Term(decode_u64(value)?),
            ("meta", b"confState") => self.conf_state = Some(decode_conf_state(value)?),
            ("meta", b"storageVersion") => self.storage_version = Some(text(value)?),
            ("meta", b"scheduledCompactRev") => {
                self.scheduled_compaction = Some(RevisionKey::parse(value)?.0)
            }
            ("meta", b"finishedCompactRev") => self.finished_compaction = Some(RevisionKey::parse(value)?.0),
            ("lease", _) => self.leases.push(StoredLease::decode(key, value)?),
            ("alarm", _) => self.alarms.push(decode_alarm(key)?),
            ("auth", b"authEnabled") => self.auth.is_enabled = value == [1],
            ("auth", b"authRevision") => self.auth.revision = decode_u64(value)?,
            ("authUsers", _) => self.auth.users.push(User::decode(key, value)?),
            ("authRoles", _) => self.auth.roles.push(Role::decode(key, value)?),
            ("members", _) => self.membership.members.push(decode_member_pair(key, value)?),
            ("members_removed", _) => self.membership.removed.push(member_id(key)?),
            ("cluster", b"clusterVersion") => self.membership.cluster_version = Some(text(value)?),
            ("cluster", b"downgrade") => self.downgrade = Some(StoredDowngrade::decode(value)?),
            _ => {}
        }
        Some(())
    }

    /// Encodes the pairs of a bucket, sorted by key. Panics for the buckets `key` and `lease`, which are written
    /// pair by pair.
    pub fn pairs(&self, bucket: &str) -> Vec<TablePair> {
        let mut pairs = match bucket {
            "meta" => self.meta_pairs(),
            "alarm" => self.alarms.iter().map(|alarm| (encode(alarm), Vec::new())).collect(),
            "auth" => self.auth.settings_pairs(),
            "authUsers" => self.auth.users.iter().map(User::encode).collect(),
            "authRoles" => self.auth.roles.iter().map(Role::encode).collect(),
            "members" => {
                let members = self.membership.members.iter();
                members.map(|member| (encode_member_id(member.id), context::encode(member))).collect()
            }
            "members_removed" => self
                .membership
                .removed
                .iter()
                .map(|id| (encode_member_id(*id), b"removed".to_vec()))
                .collect(),
            "cluster" => self.cluster_pairs(),
            _ => unreachable!("its pairs are written one by one"),
        };
        pairs.sort_unstable();
        pairs
    }

    fn meta_pairs(&self) -> Vec<TablePair> {
        let revision = |main: Revision| RevisionKey::new(main, 0, false).as_bytes().to_vec();
        present_pairs([
            ("consistent_index", encode_nonzero(self.consistent_index.0)),
            ("term", encode_nonzero(self.term.0)),
            ("confState", self.conf_state.as_ref().map(encode_conf_state)),
            ("storageVersion", self.storage_version.clone().map(String::into_bytes)),
            ("scheduledCompactRev", self.scheduled_compaction.map(revision)),
            ("finishedCompactRev", self.finished_compaction.map(revision)),
        ])
    }

    fn cluster_pairs(&self) -> Vec<TablePair> {
        present_pairs([
            ("clusterVersion", self.membership.cluster_version.clone().map(String::into_bytes)),
            ("downgrade", self.downgrade.as_ref().map(StoredDowngrade::encode)),
        ])
    }
}

/// Converts named optional values to key-value pairs, omitting those that are `None`.
fn present_pairs<const N: usize>(pairs: [(&str, Option<Vec<u8>>); N]) -> Vec<TablePair> {
    pairs.into_iter().filter_map(|(key, value)| Some((key.as_bytes().to_vec(), value?))).collect()
}

impl StoredLease {
    /// Encodes the lease as a pair of its bucket.
    pub fn encode(&self) -> TablePair {
        let mut message = Vec::new();
        pb::put_int_field(&mut message, 1, self.id);
        pb::put_int_field(&mut message, 2, self.ttl);
        pb::put_int_field(&mut message, 3, self.remaining_ttl);
        (self.id.to_be_bytes().to_vec(), message)
    }

    fn decode(key: &[u8], message: &[u8]) -> Option<StoredLease> {
        let [id, ttl, remaining_ttl] = decode_three_varints(message)?.map(u64::cast_signed);
        (id != 0 && key == id.to_be_bytes()).then_some(StoredLease { id, ttl, remaining_ttl })
    }
}

/// Decodes an alarm from its key. The value of such a pair is empty.
fn decode_alarm(key: &[u8]) -> Option<AlarmMember> {
    let [member_id, alarm, _] = decode_three_varints(key)?;
    Some(AlarmMember { member_id, alarm: i32::try_from(alarm).ok()? })
}

impl From<&auth::AuthState> for AuthTables {
    fn from(auth: &auth::AuthState) -> AuthTables {
        AuthTables {
            is_enabled: auth.is_enabled(),
            revision: auth.revision(),
            users: auth.users().cloned().collect(),
            roles: auth.roles().cloned().collect(),
        }
    }
}

impl AuthTables {
    /// Converts users and roles to the member's in-memory form.
    pub fn into_auth_state(self) -> auth::AuthState {
        auth::AuthState::restore(self.is_enabled, self.revision, self.users, self.roles)
    }

    /// The key-value pairs of the `auth` bucket.
    fn settings_pairs(&self) -> Vec<TablePair> {
        present_pairs([
            ("authEnabled", Some(vec![u8::from(self.is_enabled)])),
            ("authRevision", encode_nonzero(self.revision)),
        ])
    }
}

/// Encodes a `raftpb.ConfState` as JSON.
fn encode_conf_state(state: &ConfState) -> Vec<u8> {
    let list = |name: &str, ids: &[MemberId]| match ids {
        [] => String::new(),
        _ => format!("\"{name}\":{},", ids.iter().map(|id| id.0).collect::<Json>()),
    };
    let (voters, learners) = (list("voters", &state.voters), list("learners", &state.learners));
    format!("{{{voters}{learners}\"auto_leave\":false}}").into_bytes()
}

fn decode_conf_state(text: &[u8]) -> Option<ConfState> {
    let text: Json = serde_json::from_slice(text).ok()?;
    let ids = |name: &str| match text.get(name) {
        None | Some(Json::Null) => Some(Vec::new()),
        Some(ids) => ids.as_array()?.iter().map(|id| id.as_u64().map(MemberId)).collect(),
    };
    // etcd never uses joint consensus, in which two configurations are valid at once.
    let is_joint = ids("voters_outgoing")?.len() + ids("learners_next")?.len() > 0;
    (!is_joint).then_some(ConfState { voters: ids("voters")?, learners: ids("learners")? })
}

impl StoredDowngrade {
    fn encode(&self) -> Vec<u8> {
        let target = Json::from(self.target_version.as_str());
        format!("{{\"target-version\":{target},\"enabled\":{}}}", self.is_enabled).into_bytes()
    }

    fn decode(text: &[u8]) -> Option<StoredDowngrade> {
        let text: Json = serde_json::from_slice(text).ok()?;
        let target_version = text.get("target-version").and_then(Json::as_str).unwrap_or_default().to_owned();
        let is_enabled = text.get("enabled").and_then(Json::as_bool).unwrap_or_default();
        Some(StoredDowngrade { target_version, is_enabled })
    }
}

/// Encodes a member id as etcd writes it in keys: hexadecimal and without leading zeros.
fn encode_member_id(id: u64) -> Vec<u8> {
    format!("{id:x}").into_bytes()
}

/// Decodes a pair of the `members` bucket: a hexadecimal id, and the member as JSON.
fn decode_member_pair(key: &[u8], text: &[u8]) -> Option<Member> {
    decode_member(member_id(key)?, &[&serde_json::from_slice(text).ok()?])
}

/// Parses a member id from a hexadecimal key.
fn member_id(key: &[u8]) -> Option<u64> {
    u64::from_str_radix(std::str::from_utf8(key).ok()?, 16).ok()
}

/// The number as 8 big-endian bytes, or `None` for 0.
fn encode_nonzero(number: u64) -> Option<Vec<u8>> {
    (number != 0).then(|| number.to_be_bytes().to_vec())
}

fn decode_u64(value: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(value.try_into().ok()?))
}

/// Decodes a UTF-8 string.
fn text(value: &[u8]) -> Option<String> {
    String::from_utf8(value.to_vec()).ok()
}
