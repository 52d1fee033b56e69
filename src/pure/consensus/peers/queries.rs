//! Queries between members, outside of Raft, and their HTTP encoding.

use serde_json::Value as Json;

use super::http::{HttpRequest, PeerHttpResponse};
use crate::raft::MemberId;
use etchd_protocol::wire::protobuf::{
    DecodeError, FieldReader, FieldValue, int_field_len, put_int_field, put_message_head, put_uint_field,
    uint_field_len,
};
use etchd_stdx::types::{LeaseId, Revision, Term};

/// A query from or to a peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerQuery {
    /// Requests the time, to compare clocks.
    Clock,
    /// Requests the member list.
    Members,
    /// Requests the server and cluster versions.
    Versions,
    /// Queries whether the cluster is being downgraded. The response is linearizable.
    IsDowngradeEnabled,
    /// Requests the promotion of a learner to a voter.
    Promote {
        /// The learner to promote.
        member: MemberId,
        /// The requesting user's token, or empty.
        token: String,
    },
    /// Requests the hash of the key space.
    HashKv {
        /// The revision to hash, or 0 for the current one.
        revision: Revision,
    },
    /// Asks the leader to renew a lease. The leader first applies everything that is committed.
    RenewLease(LeaseId),
    /// Asks the leader for the remaining time of a lease. The leader first applies everything that is
    /// committed.
    LeaseTimeToLive {
        /// The id of the lease.
        lease: LeaseId,
        /// Whether to return the keys that are attached to the lease.
        with_keys: bool,
    },
    /// A lease query with which a follower confirms its leader, so that the leader needs no round of heartbeats.
    Confirming(Confirmation, Box<PeerQuery>),
}

/// A follower was in this term after a request began. It travels in a header, which etcd ignores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmation {
    /// The follower.
    pub member: MemberId,
    /// Its term.
    pub term: Term,
}

impl Confirmation {
    pub(super) const HEADER: &str = "x-etchd-follower";

    /// Parses the header: the member ID and the term in hexadecimal, with a slash between them.
    pub(super) fn parse(text: &str) -> Option<Confirmation> {
        let (member, term) = text.split_once('/')?;
        let number = |text| u64::from_str_radix(text, 16).ok();
        Some(Confirmation { member: MemberId(number(member)?), term: Term(number(term)?) })
    }
}

/// A class of queries that may share a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum QueryClass {
    Renewal,
    TimeToLive,
    /// The remaining time of a lease together with its keys, which can be many.
    LeaseKeys,
    Promotion,
    Hash,
    /// Queries that any member can serve immediately, such as its version.
    Fact,
}

impl QueryClass {
    /// True if queries of this class use HTTP pipelining, which suits their small and fast responses.
    pub(super) fn is_pipelined(self) -> bool {
        matches!(self, QueryClass::Renewal | QueryClass::TimeToLive)
    }

    /// True if only the leader can serve it.
    pub(super) fn is_for_leader(self) -> bool {
        !matches!(self, QueryClass::Hash | QueryClass::Fact)
    }
}

/// The kind of a query whose body has not arrived yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum QueryKind {
    HashKv,
    RenewLease,
    LeaseTimeToLive,
}

impl QueryKind {
    /// Decodes the query from its body.
    ///
    /// # Errors
    /// The response with which etcd rejects a malformed body.
    pub(super) fn read(self, body: &[u8]) -> Result<PeerQuery, PeerHttpResponse> {
        let query = match self {
            QueryKind::HashKv => decode_hash_kv(body),
            QueryKind::RenewLease => {
                decode_lease_request(body).map(|requested| PeerQuery::RenewLease(requested.id)).ok()
            }
            QueryKind::LeaseTimeToLive => decode_lease_time_to_live(body).ok(),
        };
        query.ok_or_else(|| PeerHttpResponse::error(400, "error unmarshalling request"))
    }
}

fn decode_hash_kv(body: &[u8]) -> Option<PeerQuery> {
    let Json::Object(request) = serde_json::from_slice(body).ok()? else { return None };
    let revision = request.get("revision").map_or(Some(0), Json::as_i64)?;
    Some(PeerQuery::HashKv { revision })
}

/// A LeaseTimeToLiveRequest, or a LeaseKeepAliveRequest, which has only the id.
#[derive(Default)]
struct LeaseRequest {
    id: LeaseId,
    with_keys: bool,
}

fn decode_lease_request(message: &[u8]) -> Result<LeaseRequest, DecodeError> {
    let mut requested = LeaseRequest::default();
    let mut reader = FieldReader::new(message);
    while let Some(field) = reader.next()? {
        match (field.number, field.value) {
            (1, FieldValue::Varint(id)) => requested.id = id.cast_signed(),
            (2, FieldValue::Varint(keys)) => requested.with_keys = keys != 0,
            _ => {}
        }
    }
    Ok(requested)
}

/// Decodes a LeaseInternalRequest, which is an envelope around a LeaseTimeToLiveRequest.
fn decode_lease_time_to_live(message: &[u8]) -> Result<PeerQuery, DecodeError> {
    let mut reader = FieldReader::new(message);
    let mut requested = LeaseRequest::default();
    while let Some(field) = reader.next()? {
        if let (1, FieldValue::Bytes(request)) = (field.number, field.value) {
            requested = decode_lease_request(request)?;
        }
    }
    Ok(PeerQuery::LeaseTimeToLive { lease: requested.id, with_keys: requested.with_keys })
}

impl PeerQuery {
    /// This query, with the confirmation if there is one.
    #[must_use]
    pub fn confirming(self, confirmation: Option<Confirmation>) -> PeerQuery {
        match (confirmation, &self) {
            (Some(confirmation), PeerQuery::RenewLease(_) | PeerQuery::LeaseTimeToLive { .. }) => {
                PeerQuery::Confirming(confirmation, Box::new(self))
            }
            _ => self,
        }
    }

    pub(super) fn class(&self) -> QueryClass {
        match self {
            PeerQuery::Confirming(_, query) => query.class(),
            PeerQuery::RenewLease(_) => QueryClass::Renewal,
            PeerQuery::LeaseTimeToLive { with_keys: false, .. } => QueryClass::TimeToLive,
            PeerQuery::LeaseTimeToLive { with_keys: true, .. } => QueryClass::LeaseKeys,
            PeerQuery::Promote { .. } => QueryClass::Promotion,
            PeerQuery::HashKv { .. } => QueryClass::Hash,
            PeerQuery::Clock | PeerQuery::Members | PeerQuery::Versions | PeerQuery::IsDowngradeEnabled => {
                QueryClass::Fact
            }
        }
    }

    pub(super) fn response_has_cluster_id(&self) -> bool {
        match self {
            PeerQuery::Clock | PeerQuery::Versions => false,
            PeerQuery::RenewLease(_) | PeerQuery::LeaseTimeToLive { .. } | PeerQuery::Confirming(..) => false,
            PeerQuery::Members | PeerQuery::IsDowngradeEnabled => true,
            PeerQuery::Promote { .. } | PeerQuery::HashKv { .. } => true,
        }
    }

    /// Builds the HTTP request for this query.
    pub(super) fn http_request(&self) -> HttpRequest {
        let get = |path| HttpRequest::new("GET", path, vec![]);
        let post = |path: &str, body| HttpRequest::new("POST", path, body);
        match self {
            PeerQuery::Confirming(Confirmation { member, term }, query) => {
                let mut http_request = query.http_request();
                http_request.fields.push((Confirmation::HEADER, format!("{:x}/{:x}", member.0, term.0)));
                http_request
            }
            PeerQuery::Clock => get("/raft/probing"),
            PeerQuery::Members => get("/members"),
            PeerQuery::Versions => get("/version"),
            PeerQuery::IsDowngradeEnabled => get("/downgrade/enabled"),
            PeerQuery::Promote { member, token } => {
                let mut http_request = post(&format!("/members/promote/{}", member.0), vec![]);
                // The token comes from a client. One with characters that could end the header line is invalid,
                // and is omitted.
                let is_token = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
                http_request.fields.extend(is_token.then(|| ("Authorization", token.clone())));
                http_request
            }
            PeerQuery::HashKv { revision } => {
                let body = format!("{{\"revision\":{revision}}}").into_bytes();
                HttpRequest::new("GET", "/members/hashkv", body).with("Content-Type", "application/json")
            }
            PeerQuery::RenewLease(lease) => {
                let mut body = Vec::new();
                put_int_field(&mut body, 1, *lease);
                post("/leases", body)
            }
            PeerQuery::LeaseTimeToLive { lease, with_keys } => {
                let with_keys = u64::from(*with_keys);
                let mut body = Vec::new();
                put_message_head(&mut body, 1, int_field_len(1, *lease) + uint_field_len(2, with_keys));
                put_int_field(&mut body, 1, *lease);
                put_uint_field(&mut body, 2, with_keys);
                post("/leases/internal", body)
            }
        }
    }
}
