//! etcd's Raft snapshots (`.snap`). They record where the log was truncated, and the members at that time as a
//! tree of the old v2 store.
//!
//! Owns: the format of the file and of the members in it.
//! Always true: a corrupt file counts as missing, because etcd then uses an older one.
//! Not here: the key space, which is in the database.

use serde_json::{Value as Json, json};

use super::membership::EtcdMembership;
use super::wal::SnapshotMetadata;
use etchd_consensus::cluster::Member;
use etchd_consensus::cluster::context::decode_member;
use etchd_consensus::peer_wire::{decode_conf_state, encode_snapshot};
use etchd_consensus::raft::SnapshotMeta;
use etchd_protocol::wire::protobuf::{self as pb, FieldReader, FieldValue};
use etchd_stdx::types::{LogIndex, Term};

/// A Raft snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftSnapshot {
    /// The last entry that the snapshot covers.
    pub metadata: SnapshotMetadata,
    /// The members at that time. `None` from 3.8 on.
    pub membership: Option<EtcdMembership>,
}

impl RaftSnapshot {
    /// Decodes a `.snap` file, and also returns the JSON of its v2 store; `None` if the file is corrupt.
    pub(super) fn decode(file: &[u8]) -> Option<(RaftSnapshot, &[u8])> {
        let (mut sum, mut data): (u64, &[u8]) = (0, &[]);
        let mut reader = FieldReader::new(file);
        while let Some(field) = reader.next().ok()? {
            match (field.number, field.value) {
                (1, FieldValue::Varint(crc)) => sum = crc,
                (2, FieldValue::Bytes(bytes)) => data = bytes,
                _ => return None,
            }
        }
        let is_whole = !data.is_empty() && sum == u64::from(crc32c::crc32c(data));
        let (mut store, mut metadata): (&[u8], _) = (&[], SnapshotMetadata::default());
        let mut reader = FieldReader::new(data);
        while let Some(field) = reader.next().ok()? {
            match (field.number, field.value) {
                (1, FieldValue::Bytes(json)) => store = json,
                (2, FieldValue::Bytes(bytes)) => metadata = decode_metadata(bytes)?,
                _ => return None,
            }
        }
        let membership = if store.is_empty() { None } else { Some(decode_store(store)?) };
        is_whole.then_some((RaftSnapshot { metadata, membership }, store))
    }

    /// The membership at the time of the snapshot: its own list, or the database's list `stored` if it has none. A
    /// missing cluster version also comes from `stored`. Raft's configuration decides who is a member and who
    /// votes.
    pub fn merged_membership(&self, stored: EtcdMembership) -> EtcdMembership {
        let mut membership = match self.membership.clone() {
            Some(own) => {
                EtcdMembership { cluster_version: own.cluster_version.or(stored.cluster_version), ..own }
            }
            None => stored,
        };
        self.metadata.conf_state.iter().for_each(|conf_state| membership.correct(conf_state));
        membership
    }
}

/// Encodes a `.snap` file. `store` is the JSON of the v2 store, from [`encode_store`].
pub(super) fn encode(meta: &SnapshotMeta, store: &[u8]) -> Vec<u8> {
    let (mut data, mut file) = (Vec::new(), Vec::new());
    encode_snapshot(meta, store, &mut data);
    pb::put_uint_field(&mut file, 1, crc32c::crc32c(&data).into());
    pb::put_bytes_field(&mut file, 2, &data);
    file
}

fn decode_metadata(message: &[u8]) -> Option<SnapshotMetadata> {
    let mut metadata = SnapshotMetadata::default();
    let mut reader = FieldReader::new(message);
    while let Some(field) = reader.next().ok()? {
        match (field.number, field.value) {
            (1, FieldValue::Bytes(state)) => metadata.conf_state = Some(decode_conf_state(state).ok()?),
            (2, FieldValue::Varint(index)) => metadata.index = LogIndex(index),
            (3, FieldValue::Varint(term)) => metadata.term = Term(term),
            _ => return None,
        }
    }
    Some(metadata)
}

/// Encodes the members in the format of etcd's v2 store, which releases before 3.8 need in a snapshot. This is the
/// smallest form that they accept.
pub fn encode_store(members: &[Member], removed: &[u64], version: &str) -> Vec<u8> {
    /// A key node of the v2 store.
    fn leaf(path: String, value: &str) -> Json {
        json!({ "Path": path, "Value": value })
    }
    /// A directory node of the v2 store.
    fn directory(path: &str, children: serde_json::Map<String, Json>) -> Json {
        json!({ "Path": path, "Children": children })
    }
    let member = |member: &Member| {
        let (id, path) = (format!("{:x}", member.id), format!("/0/members/{:x}", member.id));
        let mut raft = json!({ "peerURLs": member.peer_urls });
        if member.is_learner {
            raft["isLearner"] = json!(true);
        }
        let own = json!({ "name": member.name, "clientURLs": member.client_urls }).to_string();
        let mut children = serde_json::Map::new();
        children.insert("raftAttributes".into(), leaf(format!("{path}/raftAttributes"), &raft.to_string()));
        if !member.name.is_empty() {
            children.insert("attributes".into(), leaf(format!("{path}/attributes"), &own));
        }
        (id, directory(&path, children))
    };
    let removed =
        removed.iter().map(|id| (format!("{id:x}"), leaf(format!("/0/removed_members/{id:x}"), "")));
    let cluster = [
        ("members".to_owned(), directory("/0/members", members.iter().map(member).collect())),
        ("removed_members".to_owned(), directory("/0/removed_members", removed.collect())),
    ];
    // etcd 3.5 panics on an empty version, but accepts a missing one.
    let version =
        (!version.is_empty()).then(|| ("version".to_owned(), leaf("/0/version".to_owned(), version)));
    let root = [
        ("0".to_owned(), directory("/0", cluster.into_iter().chain(version).collect())),
        ("1".to_owned(), directory("/1", serde_json::Map::new())),
    ];
    json!({ "Root": directory("/", root.into_iter().collect()) }).to_string().into_bytes()
}

/// True if the v2 store holds keys of clients. etchd drops them.
pub fn has_v2_keys(json: &[u8]) -> bool {
    let store: Json = serde_json::from_slice(json).unwrap_or_default();
    store["Root"]["Children"]["1"]["Children"].as_object().is_some_and(|keys| !keys.is_empty())
}

/// Reads the members, the removed members and the version of the cluster from the tree of the v2 store. Each
/// of them is a leaf that contains JSON. Returns `None` if the tree can't be read.
pub fn decode_store(json: &[u8]) -> Option<EtcdMembership> {
    let store: Json = serde_json::from_slice(json).ok()?;
    let cluster = store.get("Root")?.get("Children")?.get("0")?;
    let child =
        |node: &Json, name: &str| node.get("Children").and_then(|children| children.get(name)).cloned();
    let children = |name: &str| match child(cluster, name).and_then(|node| node.get("Children").cloned()) {
        Some(Json::Object(children)) => children,
        _ => serde_json::Map::new(),
    };
    let mut membership = EtcdMembership::default();
    for (id, node) in children("members") {
        let id = u64::from_str_radix(&id, 16).ok()?;
        let part = |name: &str| serde_json::from_str(child(&node, name)?.get("Value")?.as_str()?).ok();
        // Members that were added but never started have no attributes.
        let (raft, own) =
            (part("raftAttributes")?, part("attributes").unwrap_or_else(|| serde_json::json!({})));
        membership.members.push(decode_member(id, &[&raft, &own])?);
    }
    for id in children("removed_members").keys() {
        membership.removed.push(u64::from_str_radix(id, 16).ok()?);
    }
    let version = child(cluster, "version").and_then(|node| Some(node.get("Value")?.as_str()?.to_owned()));
    membership.cluster_version = version.filter(|version| !version.is_empty());
    membership.members.sort_unstable_by_key(|member| member.id);
    membership.removed.sort_unstable();
    Some(membership)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_encoded_is_decoded() {
        let member = |id, name: &str| Member {
            id,
            name: name.to_owned(),
            peer_urls: vec![format!("http://p:{id}")],
            client_urls: if name.is_empty() { vec![] } else { vec!["http://c:1".to_owned()] },
            is_learner: name.is_empty(),
        };
        let members = vec![member(5, "m"), member(u64::MAX, "")];
        let store = decode_store(&encode_store(&members, &[7], "3.7.0")).expect("readable");
        let cluster_version = Some("3.7.0".to_owned());
        assert_eq!(store, EtcdMembership { members, removed: vec![7], cluster_version });
        assert!(!String::from_utf8_lossy(&encode_store(&[], &[], "")).contains("version"));
    }
}
