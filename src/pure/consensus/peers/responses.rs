//! Responses to peer queries, byte for byte as in etcd.

use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;

use super::http::PeerHttpResponse;
use crate::cluster::{Member, context, version_json};
use etchd_protocol::wire::protobuf::{
    FieldReader, FieldValue, bytes_field_len, int_field_len, put_bytes_field, put_int_field, put_message_head,
};
use etchd_stdx::time::timestamp;
use etchd_stdx::types::{LeaseId, Revision};
use etchd_store::mvcc::HistoryHash;

/// The node's response to a [`super::PeerQuery`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerResponse {
    /// The Unix time.
    Clock(Duration),
    /// The members. This is also the response to a promotion.
    Members(Vec<Member>),
    /// The cluster's version, as in `3.7.0`, or `None` until it is decided.
    ClusterVersion(Option<String>),
    /// Whether the cluster is being downgraded to an older version.
    IsDowngradeEnabled(bool),
    /// The hash of the key space.
    HashKv {
        /// The current revision.
        present: Revision,
        /// The hash at the requested revision.
        hash: HistoryHash,
    },
    /// The lease was renewed.
    LeaseRenewed {
        /// The id of the lease.
        lease: LeaseId,
        /// The TTL after the renewal.
        ttl_seconds: i64,
    },
    /// The remaining time of a lease.
    LeaseTimeToLive {
        /// The id of the lease.
        lease: LeaseId,
        /// The remaining seconds.
        ttl_seconds: i64,
        /// The TTL with which the lease was granted.
        granted_ttl_seconds: i64,
        /// The keys attached to the lease, if requested.
        keys: Vec<Bytes>,
    },
    /// The request can't be fulfilled.
    Failed {
        /// The HTTP status that etcd uses for the case: 404, 408, 412 and so on.
        status: u16,
        /// The error text, without a newline.
        text: String,
    },
    /// A promotion failed for a reason that etcd does not disclose.
    InternalError,
}

impl PeerResponse {
    /// Builds the HTTP response. `version` is this member's.
    pub(super) fn to_response(&self, version: &str) -> PeerHttpResponse {
        match self {
            PeerResponse::Clock(time) => {
                let body = format!("{{\"OK\":true,\"Now\":\"{}\"}}\n", rfc3339(*time));
                PeerHttpResponse::ok("text/plain; charset=utf-8", body.into_bytes())
            }
            PeerResponse::Members(members) => PeerHttpResponse::ok("application/json", members_json(members)),
            PeerResponse::ClusterVersion(cluster) => PeerHttpResponse::ok(
                "application/json",
                version_json(version, cluster.as_deref()).into_bytes(),
            ),
            PeerResponse::IsDowngradeEnabled(is_enabled) => {
                PeerHttpResponse::ok("text/plain", is_enabled.to_string().into_bytes())
            }
            PeerResponse::HashKv { present, hash } => {
                let mut body = format!("{{\"header\":{{{}}}", json_field("revision", *present));
                for (name, value) in [
                    ("hash", i64::from(hash.hash)),
                    ("compact_revision", hash.compact_revision),
                    ("hash_revision", hash.revision),
                ] {
                    body += if value == 0 { "" } else { "," };
                    body += &json_field(name, value);
                }
                PeerHttpResponse::ok("application/json", (body + "}").into_bytes())
            }
            PeerResponse::LeaseRenewed { lease, ttl_seconds } => {
                let mut body = Vec::new();
                put_int_field(&mut body, 2, *lease);
                put_int_field(&mut body, 3, *ttl_seconds);
                PeerHttpResponse::ok("application/protobuf", body)
            }
            PeerResponse::LeaseTimeToLive { lease, ttl_seconds, granted_ttl_seconds, keys } => {
                let numbers = [(2, *lease), (3, *ttl_seconds), (4, *granted_ttl_seconds)];
                PeerHttpResponse::ok("application/protobuf", encode_time_to_live(numbers, keys))
            }
            PeerResponse::Failed { status, text } => PeerHttpResponse::error(*status, text),
            PeerResponse::InternalError => PeerHttpResponse {
                status: 500,
                fields: vec![("Content-Type", "application/json".into())],
                body: br#"{"message":"Internal Server Error"}"#.to_vec(),
            },
        }
    }
}

/// A response of another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerReply {
    /// The HTTP status.
    pub status: u16,
    /// The cluster that the member belongs to, if the response names it.
    pub cluster: Option<u64>,
    /// The body, unchanged.
    pub body: Bytes,
}

impl PeerReply {
    /// Returns the peer's version from its response to [`super::PeerQuery::Versions`].
    pub fn server_version(&self) -> Option<String> {
        let versions: serde_json::Value = serde_json::from_slice(&self.body).ok()?;
        versions.get("etcdserver")?.as_str().map(str::to_owned)
    }

    /// Returns the members from a response to [`super::PeerQuery::Members`], or `None` if it has no member list of
    /// this cluster.
    pub fn members(&self, cluster: u64) -> Option<Vec<Member>> {
        let is_ours = self.status == 200 && self.cluster == Some(cluster);
        if is_ours { context::decode_list(&self.body) } else { None }
    }

    /// Returns the peer's revision and the hash from its response to [`super::PeerQuery::HashKv`] for `revision`,
    /// or `None` if the response has no hash.
    pub fn hash_kv(&self, revision: Revision) -> Option<(Revision, HistoryHash)> {
        if self.status != 200 {
            return None;
        }
        let response: serde_json::Value = serde_json::from_slice(&self.body).ok()?;
        let number =
            |object: &serde_json::Value, name| object.get(name).map_or(Some(0), serde_json::Value::as_i64);
        let compact_revision = number(&response, "compact_revision")?;
        let hash = u32::try_from(number(&response, "hash")?).ok()?;
        let present = number(response.get("header")?, "revision")?;
        Some((present, HistoryHash { revision, compact_revision, hash }))
    }

    /// Returns a renewed lease's TTL in seconds, or `None` if the response is malformed.
    pub fn renewed_seconds(&self) -> Option<i64> {
        read_lease(&self.body).map(|lease| lease.ttl_seconds)
    }

    /// Decodes the response to a `LeaseTimeToLive` query. `None` if it is malformed.
    pub fn lease(&self) -> Option<LeaseLeft> {
        let mut reader = FieldReader::new(&self.body);
        while let Some(field) = reader.next().ok()? {
            if let (1, FieldValue::Bytes(response)) = (field.number, field.value) {
                return read_lease(response);
            }
        }
        None
    }
}

/// The state of a lease on the leader.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseLeft {
    /// The remaining time in seconds.
    pub ttl_seconds: i64,
    /// The time in seconds for which the lease was granted.
    pub granted_ttl_seconds: i64,
    /// The keys attached to it, if requested.
    pub keys: Vec<Bytes>,
}

/// Decodes a LeaseTimeToLiveResponse, or a LeaseKeepAliveResponse, which sets only `ttl_seconds`.
fn read_lease(response: &[u8]) -> Option<LeaseLeft> {
    let mut reader = FieldReader::new(response);
    let mut lease = LeaseLeft::default();
    while let Some(field) = reader.next().ok()? {
        match (field.number, field.value) {
            (3, FieldValue::Varint(value)) => lease.ttl_seconds = value.cast_signed(),
            (4, FieldValue::Varint(value)) => lease.granted_ttl_seconds = value.cast_signed(),
            (5, FieldValue::Bytes(key)) => lease.keys.push(Bytes::copy_from_slice(key)),
            _ => {}
        }
    }
    Some(lease)
}

/// Formats a JSON field. Like Go, it leaves out fields that are zero.
fn json_field(name: &str, value: i64) -> String {
    if value == 0 { String::new() } else { format!("\"{name}\":{value}") }
}

/// Encodes the members as a JSON array, sorted by id.
fn members_json(members: &[Member]) -> Vec<u8> {
    let mut members: Vec<&Member> = members.iter().collect();
    members.sort_unstable_by_key(|member| member.id);
    let members: Vec<Vec<u8>> = members.into_iter().map(context::encode).collect();
    [b"[", &members.join(&b","[..])[..], b"]\n"].concat()
}

/// Encodes a LeaseInternalResponse: an envelope around a LeaseTimeToLiveResponse with an empty header. `numbers`
/// are its integer fields, each with its field number.
fn encode_time_to_live(numbers: [(u32, i64); 3], keys: &[Bytes]) -> Vec<u8> {
    let header_bytes = 2;
    let length = header_bytes
        + numbers.iter().map(|(field, value)| int_field_len(*field, *value)).sum::<usize>()
        + keys.iter().map(|key| bytes_field_len(5, key.len())).sum::<usize>();
    let mut out = Vec::new();
    put_message_head(&mut out, 1, length);
    put_message_head(&mut out, 1, 0);
    for (field, value) in numbers {
        put_int_field(&mut out, field, value);
    }
    for key in keys {
        put_bytes_field(&mut out, 5, key);
    }
    out
}

/// Reads the Unix time from a probe response. etcd writes it in its local time zone.
pub(super) fn read_clock(body: &[u8]) -> Option<Duration> {
    let response: serde_json::Value = serde_json::from_slice(body).ok()?;
    let time: Timestamp = response.get("Now")?.as_str()?.parse().ok()?;
    Some(time.as_duration().try_into().unwrap_or_default())
}

/// Formats a time as Go does, without trailing zeros in the fraction.
fn rfc3339(unix_time: Duration) -> String {
    timestamp(unix_time).to_string()
}
