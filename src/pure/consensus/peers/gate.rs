//! Decides which requests of other members are accepted, with etcd's checks in etcd's order.

use super::connections::StreamId;
use super::core::Core;
use super::effects::Effect;
use super::http::{MIN_CLUSTER_VERSION, Response, cluster_of, hex};
use super::members::Contact;
use super::queries::{PeerQuery, QueryKind};
use crate::cluster::major_minor;
use crate::peer_wire::Channel;
use crate::raft::MemberId;
use etchd_protocol::wire::http1::Request;
use etchd_stdx::limits::peers::{FRAME_BYTES_MAX, QUERY_BYTES_MAX};

/// The purpose of a request, as far as its request line and headers show it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// A single message for Raft.
    Message,
    /// A request for a stream to a member.
    Stream(StreamId),
    /// A snapshot that another member sends.
    Snapshot,
    /// A query without a body.
    Query(PeerQuery),
    /// A query whose arguments are in the body.
    QueryBody(QueryKind),
}

impl Route {
    /// Returns the maximum length of the body in bytes.
    pub(super) fn body_bytes_max(&self) -> usize {
        match self {
            Route::Message => FRAME_BYTES_MAX,
            Route::Stream(_) | Route::Snapshot | Route::Query(_) | Route::QueryBody(_) => QUERY_BYTES_MAX,
        }
    }
}

/// Routes a request, or returns the response that rejects it.
pub(super) fn admit(core: &mut Core, request: &Request) -> Result<Route, Response> {
    let path = request.path.as_str();
    match path {
        "/raft" => only("POST", request).and_then(|()| admit_member(core, request)).map(|()| Route::Message),
        "/raft/snapshot" => {
            only("POST", request).and_then(|()| admit_member(core, request)).map(|()| Route::Snapshot)
        }
        "/raft/probing" => Ok(Route::Query(PeerQuery::Clock)),
        "/members" => only("GET", request).map(|()| Route::Query(PeerQuery::Members)),
        "/version" => only("GET", request).map(|()| Route::Query(PeerQuery::Versions)),
        "/downgrade/enabled" => only("GET", request).map(|()| Route::Query(PeerQuery::IsDowngradeEnabled)),
        "/members/hashkv" => admit_hash_kv(core, request),
        "/leases" => lease(request, QueryKind::RenewLease),
        "/leases/internal" => lease(request, QueryKind::LeaseTimeToLive),
        _ => {
            if let Some(rest) = path.strip_prefix("/raft/stream/") {
                admit_stream(core, rest, request)
            } else if let Some(id) = path.strip_prefix("/members/promote/") {
                only("POST", request)?;
                promotion(id, request).map_err(|rejected| rejected.named(&core.config))
            } else {
                Err(Response::error(404, "404 page not found"))
            }
        }
    }
}

/// Checks the headers that a peer must send before its messages are accepted. Records its URLs, so that it can be
/// replied to before the local log lists it as a member.
fn admit_member(core: &mut Core, request: &Request) -> Result<(), Response> {
    let version = |name| match text(request, name) {
        "" => Some((2, 0)),
        text => major_minor(text),
    };
    let oldest = major_minor(MIN_CLUSTER_VERSION);
    let ours = major_minor(&core.config.version);
    let server = version("x-server-version");
    let cluster = version("x-min-cluster-version");
    if server.is_none() || server < oldest || cluster.is_none() || cluster > ours {
        return Err(Response::error(412, "incompatible version").named(&core.config));
    }
    if text(request, "x-etcd-cluster-id") != format!("{:x}", core.config.cluster) {
        if let (Some(member), Some(cluster)) =
            (hex(text(request, "x-server-from")), cluster_of(request.field("x-etcd-cluster-id")))
        {
            core.members.note_stranger(member, cluster);
        }
        return Err(Response::error(412, "cluster ID mismatch").named(&core.config));
    }
    let urls = text(request, "x-peerurls");
    if let Some(id) = hex(text(request, "x-server-from"))
        && !urls.is_empty()
    {
        core.members.add_remote(&Contact { id, urls: urls.split(',').map(str::to_owned).collect() });
    }
    Ok(())
}

/// Accepts a request for a stream. `rest` is the path from the stream type on.
fn admit_stream(core: &mut Core, rest: &str, request: &Request) -> Result<Route, Response> {
    only("GET", request)?;
    admit_member(core, request).map_err(|response| response.versioned(&core.config))?;
    let Core { config, members, effects, .. } = core;
    let rejected = |status, text| Err(Response::error(status, text).named(config).versioned(config));
    let (channel, id) = match rest.split_once('/') {
        Some(("msgapp", id)) if !id.contains('/') => (Channel::Append, id),
        Some(("message", id)) if !id.contains('/') => (Channel::Message, id),
        _ => return rejected(404, "invalid path"),
    };
    let Some(to) = hex(id) else { return rejected(404, "invalid from") };
    if members.is_removed(to) {
        return rejected(410, "removed member");
    }
    let is_for_this_member = text(request, "x-raft-to") == format!("{:x}", config.member.0);
    if !members.is_in_log(to) {
        if is_for_this_member {
            effects.push_back(Effect::UnknownPeer(to));
        }
        return rejected(404, "error sender not found");
    }
    if !is_for_this_member {
        return rejected(412, "to field mismatch");
    }
    Ok(Route::Stream(StreamId { member: to, channel }))
}

fn admit_hash_kv(core: &Core, request: &Request) -> Result<Route, Response> {
    only("GET", request)?;
    let cluster = text(request, "x-etcd-cluster-id");
    if !cluster.is_empty() && cluster != format!("{:x}", core.config.cluster) {
        return Err(Response::error(412, "cluster ID mismatch"));
    }
    Ok(Route::QueryBody(QueryKind::HashKv))
}

fn only(method: &'static str, request: &Request) -> Result<(), Response> {
    if request.method == method {
        return Ok(());
    }
    Err(Response::error(405, "Method Not Allowed").with("Allow", method.into()))
}

/// Like [`only`], but without an `Allow` header, which etcd omits for these paths.
fn lease(request: &Request, requests: QueryKind) -> Result<Route, Response> {
    if request.method == "POST" {
        Ok(Route::QueryBody(requests))
    } else {
        Err(Response::error(405, "Method Not Allowed"))
    }
}

fn promotion(id: &str, request: &Request) -> Result<Route, Response> {
    let is_decimal = id.bytes().all(|digit| digit.is_ascii_digit());
    if is_decimal && let Ok(member) = id.parse().map(MemberId) {
        let token = text(request, "authorization").to_owned();
        return Ok(Route::Query(PeerQuery::Promote { member, token }));
    }
    Err(Response::error(404, &format!("member {id} not found in cluster")))
}

/// Returns the value of a header, or an empty string if it is missing.
fn text<'a>(request: &'a Request, name: &str) -> &'a str {
    request.field(name).and_then(|value| std::str::from_utf8(value).ok()).unwrap_or_default()
}
