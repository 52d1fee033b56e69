//! Questions that members ask each other besides sending messages, and their form in HTTP.

use serde_json::Value as Json;

use super::answers::Response;
use crate::raft::MemberId;
use etchd_protocol::wire::http1::Request;
use etchd_protocol::wire::protobuf::{
    DecodeError, Reader, Value, int_field_len, put_int_field, put_message_head, put_uint_field,
    uint_field_len,
};
use etchd_stdx::types::{LeaseId, Revision};

/// A question to the node or to another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// Asks for the time. Members compare their clocks.
    Clock,
    /// Asks for the members of the cluster.
    Members,
    /// Asks for the versions of the member and of the cluster.
    Versions,
    /// Asks whether the cluster is being downgraded to an older version. The answer is linearizable.
    IsDowngradeEnabled,
    /// Asks to promote a learner to a voter.
    Promote {
        /// The learner that shall become a voter.
        member: MemberId,
        /// The token of the user who asks, or an empty text.
        token: String,
    },
    /// Asks for the hash of the key space.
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
}

/// The questions that may share a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Renewal,
    TimeToLive,
    /// The remaining time of a lease together with its keys, which can be many.
    LeaseKeys,
    Promotion,
    Hash,
    /// What every member knows at once, such as its version.
    Fact,
}

impl Kind {
    /// True if the next question may be sent and read before this one is answered. Its answer is short and quick.
    pub(super) fn is_pipelined(self) -> bool {
        matches!(self, Kind::Renewal | Kind::TimeToLive)
    }

    /// True if only the leader can answer.
    pub(super) fn is_for_leader(self) -> bool {
        !matches!(self, Kind::Hash | Kind::Fact)
    }
}

/// The kind of a question whose body has not arrived yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Asks {
    HashKv,
    RenewLease,
    LeaseTimeToLive,
}

impl Asks {
    /// Reads the question from its body.
    ///
    /// # Errors
    /// The response with which etcd refuses a body that can't be read.
    pub(super) fn read(self, body: &[u8]) -> Result<Question, Response> {
        let question = match self {
            Asks::HashKv => hash_kv(body),
            Asks::RenewLease => lease(body).map(|(lease, _)| Question::RenewLease(lease)).ok(),
            Asks::LeaseTimeToLive => lease_time_to_live(body).ok(),
        };
        question.ok_or_else(|| Response::error(400, "error unmarshalling request"))
    }
}

fn hash_kv(body: &[u8]) -> Option<Question> {
    let Json::Object(request) = serde_json::from_slice(body).ok()? else { return None };
    let revision = request.get("revision").map_or(Some(0), Json::as_i64)?;
    Some(Question::HashKv { revision })
}

/// Returns the fields `ID` and `keys` of a LeaseTimeToLiveRequest. A LeaseKeepAliveRequest has only the first
/// of them.
fn lease(message: &[u8]) -> Result<(LeaseId, bool), DecodeError> {
    let (mut lease, mut with_keys) = (0, false);
    let mut reader = Reader::new(message);
    while let Some(field) = reader.next()? {
        match (field.number, field.value) {
            (1, Value::Varint(id)) => lease = id.cast_signed(),
            (2, Value::Varint(keys)) => with_keys = keys != 0,
            _ => {}
        }
    }
    Ok((lease, with_keys))
}

fn lease_time_to_live(message: &[u8]) -> Result<Question, DecodeError> {
    let mut reader = Reader::new(message);
    let (mut id, mut with_keys) = (0, false);
    while let Some(field) = reader.next()? {
        if let (1, Value::Bytes(request)) = (field.number, field.value) {
            (id, with_keys) = lease(request)?;
        }
    }
    Ok(Question::LeaseTimeToLive { lease: id, with_keys })
}

/// A question in the form of an HTTP request.
pub(super) struct HttpRequest {
    pub(super) method: &'static str,
    pub(super) path: String,
    /// Header fields in addition to those that every request has.
    pub(super) fields: Vec<(&'static str, String)>,
    pub(super) body: Vec<u8>,
}

impl Question {
    pub(super) fn kind(&self) -> Kind {
        match self {
            Question::RenewLease(_) => Kind::Renewal,
            Question::LeaseTimeToLive { with_keys: false, .. } => Kind::TimeToLive,
            Question::LeaseTimeToLive { with_keys: true, .. } => Kind::LeaseKeys,
            Question::Promote { .. } => Kind::Promotion,
            Question::HashKv { .. } => Kind::Hash,
            Question::Clock | Question::Members | Question::Versions | Question::IsDowngradeEnabled => {
                Kind::Fact
            }
        }
    }

    /// Returns whether the answer names the cluster.
    pub(super) fn concerns_cluster(&self) -> bool {
        match self {
            Question::Clock | Question::Versions => false,
            Question::RenewLease(_) | Question::LeaseTimeToLive { .. } => false,
            Question::Members | Question::IsDowngradeEnabled => true,
            Question::Promote { .. } | Question::HashKv { .. } => true,
        }
    }

    /// Makes the HTTP request that asks the question.
    pub(super) fn http_request(&self) -> HttpRequest {
        let get =
            |path: &str| HttpRequest { method: "GET", path: path.to_owned(), fields: vec![], body: vec![] };
        let post = |path: &str, body| HttpRequest { method: "POST", body, ..get(path) };
        match self {
            Question::Clock => get("/raft/probing"),
            Question::Members => get("/members"),
            Question::Versions => get("/version"),
            Question::IsDowngradeEnabled => get("/downgrade/enabled"),
            Question::Promote { member, token } => {
                let mut http_request = post(&format!("/members/promote/{}", member.0), vec![]);
                // The token comes from a client. One with characters that could end the line is not a token
                // and is left out.
                let is_token = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
                http_request.fields.extend(is_token.then(|| ("Authorization", token.clone())));
                http_request
            }
            Question::HashKv { revision } => {
                let body = format!("{{\"revision\":{revision}}}").into_bytes();
                HttpRequest {
                    body,
                    fields: vec![("Content-Type", "application/json".into())],
                    ..get("/members/hashkv")
                }
            }
            Question::RenewLease(lease) => {
                let mut body = Vec::new();
                put_int_field(&mut body, 1, *lease);
                post("/leases", body)
            }
            Question::LeaseTimeToLive { lease, with_keys } => {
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

/// Returns the text of a header field, or an empty text if the field is missing.
pub(super) fn text<'a>(request: &'a Request, name: &str) -> &'a str {
    request.field(name).and_then(|value| std::str::from_utf8(value).ok()).unwrap_or_default()
}
