//! Decides which requests of other members are accepted, with etcd's checks in etcd's order.

use super::connections::StreamId;
use super::core::PeerState;
use super::effects::PeerEffect;
use super::http::{MIN_CLUSTER_VERSION, PeerHttpResponse, parse_cluster_id, parse_member_id};
use super::members::MemberContact;
use super::queries::{Confirmation, PeerQuery, QueryKind};
use crate::cluster::major_minor;
use crate::peer_wire::StreamKind;
use crate::raft::MemberId;
use etchd_protocol::wire::http1::Request;
use etchd_stdx::limits::peers::{FRAME_BYTES_MAX, QUERY_BYTES_MAX};

/// The purpose of a request, as far as its request line and headers show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PeerRoute {
    /// A single message for Raft.
    Message,
    /// A request for a stream to a member.
    Stream(StreamId),
    /// A snapshot that another member sends.
    Snapshot,
    /// A query without a body.
    Query(PeerQuery),
    /// A query whose arguments are in the body.
    QueryBody(QueryKind, Option<Confirmation>),
}

impl PeerRoute {
    /// Returns the maximum length of the body in bytes.
    pub(super) fn body_bytes_max(&self) -> usize {
        match self {
            PeerRoute::Message => FRAME_BYTES_MAX,
            PeerRoute::Stream(_) | PeerRoute::Snapshot | PeerRoute::Query(_) | PeerRoute::QueryBody(..) => {
                QUERY_BYTES_MAX
            }
        }
    }
}

/// Routes a request, or returns the response that rejects it.
pub(super) fn admit(core: &mut PeerState, request: &Request) -> Result<PeerRoute, PeerHttpResponse> {
    let path = request.path.as_str();
    match path {
        "/raft" => require_method("POST", request)
            .and_then(|()| admit_member(core, request))
            .map(|()| PeerRoute::Message),
        "/raft/snapshot" => require_method("POST", request)
            .and_then(|()| admit_member(core, request))
            .map(|()| PeerRoute::Snapshot),
        "/raft/probing" => Ok(PeerRoute::Query(PeerQuery::Clock)),
        "/members" => require_method("GET", request).map(|()| PeerRoute::Query(PeerQuery::Members)),
        "/version" => require_method("GET", request).map(|()| PeerRoute::Query(PeerQuery::Versions)),
        "/downgrade/enabled" => {
            require_method("GET", request).map(|()| PeerRoute::Query(PeerQuery::IsDowngradeEnabled))
        }
        "/members/hashkv" => admit_hash_kv(core, request),
        "/leases" => admit_lease_query(request, QueryKind::RenewLease),
        "/leases/internal" => admit_lease_query(request, QueryKind::LeaseTimeToLive),
        _ => {
            if let Some(rest) = path.strip_prefix("/raft/stream/") {
                admit_stream(core, rest, request)
            } else if let Some(id) = path.strip_prefix("/members/promote/") {
                require_method("POST", request)?;
                route_promotion(id, request).map_err(|rejected| rejected.with_cluster_id(&core.config))
            } else {
                Err(PeerHttpResponse::error(404, "404 page not found"))
            }
        }
    }
}

/// Checks the version and cluster id headers of a peer's request. Records the peer's URLs, so that it can be replied to
/// before the local log lists it as a member.
fn admit_member(core: &mut PeerState, request: &Request) -> Result<(), PeerHttpResponse> {
    let version = |name| match header_text(request, name) {
        // etcd treats a missing version header as 2.0.
        "" => Some((2, 0)),
        text => major_minor(text),
    };
    let oldest = major_minor(MIN_CLUSTER_VERSION);
    let ours = major_minor(&core.config.version);
    let server = version("x-server-version");
    let cluster = version("x-min-cluster-version");
    if server.is_none() || server < oldest || cluster.is_none() || cluster > ours {
        return Err(PeerHttpResponse::error(412, "incompatible version").with_cluster_id(&core.config));
    }
    if header_text(request, "x-etcd-cluster-id") != format!("{:x}", core.config.cluster) {
        if let (Some(member), Some(cluster)) = (
            parse_member_id(header_text(request, "x-server-from")),
            parse_cluster_id(request.field("x-etcd-cluster-id")),
        ) {
            core.members.report_foreign_member(member, cluster);
        }
        return Err(PeerHttpResponse::error(412, "cluster ID mismatch").with_cluster_id(&core.config));
    }
    let urls = header_text(request, "x-peerurls");
    if let Some(id) = parse_member_id(header_text(request, "x-server-from"))
        && !urls.is_empty()
    {
        core.members.add_remote(&MemberContact { id, urls: urls.split(',').map(str::to_owned).collect() });
    }
    Ok(())
}

/// Accepts a request for a stream. `rest` is the path from the stream type on. The sender must be a member in the
/// log, and the request must be addressed to this member. An unknown sender that addresses this member is reported
/// as [`PeerEffect::UnknownPeer`].
fn admit_stream(core: &mut PeerState, rest: &str, request: &Request) -> Result<PeerRoute, PeerHttpResponse> {
    require_method("GET", request)?;
    admit_member(core, request).map_err(|response| response.with_version(&core.config))?;
    let PeerState { config, members, effects, .. } = core;
    let rejected = |status, text| {
        Err(PeerHttpResponse::error(status, text).with_cluster_id(config).with_version(config))
    };
    let (channel, id) = match rest.split_once('/') {
        Some(("msgapp", id)) if !id.contains('/') => (StreamKind::Append, id),
        Some(("message", id)) if !id.contains('/') => (StreamKind::Message, id),
        _ => return rejected(404, "invalid path"),
    };
    let Some(to) = parse_member_id(id) else { return rejected(404, "invalid from") };
    if members.is_removed(to) {
        return rejected(410, "removed member");
    }
    let is_for_this_member = header_text(request, "x-raft-to") == format!("{:x}", config.member.0);
    if !members.is_in_log(to) {
        if is_for_this_member {
            effects.push_back(PeerEffect::UnknownPeer(to));
        }
        return rejected(404, "error sender not found");
    }
    if !is_for_this_member {
        return rejected(412, "to field mismatch");
    }
    Ok(PeerRoute::Stream(StreamId { member: to, channel }))
}

/// Routes a HashKV query. It must be a GET, and its cluster id, if it has one, must be this cluster's.
fn admit_hash_kv(core: &PeerState, request: &Request) -> Result<PeerRoute, PeerHttpResponse> {
    require_method("GET", request)?;
    let cluster = header_text(request, "x-etcd-cluster-id");
    if !cluster.is_empty() && cluster != format!("{:x}", core.config.cluster) {
        return Err(PeerHttpResponse::error(412, "cluster ID mismatch"));
    }
    Ok(PeerRoute::QueryBody(QueryKind::HashKv, None))
}

fn require_method(method: &'static str, request: &Request) -> Result<(), PeerHttpResponse> {
    if request.method == method {
        return Ok(());
    }
    Err(PeerHttpResponse::error(405, "Method Not Allowed").with("Allow", method.into()))
}

/// Routes a lease query, and rejects any method but POST. As in etcd, and unlike in [`require_method`], the rejection
/// has no `Allow` header.
fn admit_lease_query(request: &Request, requests: QueryKind) -> Result<PeerRoute, PeerHttpResponse> {
    if request.method == "POST" {
        Ok(PeerRoute::QueryBody(requests, Confirmation::parse(header_text(request, Confirmation::HEADER))))
    } else {
        Err(PeerHttpResponse::error(405, "Method Not Allowed"))
    }
}

/// Routes a request to promote the learner `id`, and passes the user's token on. An id that is not a decimal number
/// gets a 404.
fn route_promotion(id: &str, request: &Request) -> Result<PeerRoute, PeerHttpResponse> {
    let is_decimal = id.bytes().all(|digit| digit.is_ascii_digit());
    if is_decimal && let Ok(member) = id.parse().map(MemberId) {
        let token = header_text(request, "authorization").to_owned();
        return Ok(PeerRoute::Query(PeerQuery::Promote { member, token }));
    }
    Err(PeerHttpResponse::error(404, &format!("member {id} not found in cluster")))
}

/// Returns the value of a header, or an empty string if it is missing.
fn header_text<'a>(request: &'a Request, name: &str) -> &'a str {
    request.field(name).and_then(|value| std::str::from_utf8(value).ok()).unwrap_or_default()
}
