//! Decides which requests of other members are accepted, with etcd's checks in etcd's order.

use super::answers::Response;
use super::questions::{Asks, Question, text};
use super::{Contact, Peers};
use crate::cluster::major_minor;
use crate::peer_wire::Channel;
use crate::raft::MemberId;
use etchd_protocol::wire::http1::Request;
use etchd_stdx::limits::peers::{FRAME_BYTES_MAX, QUESTION_BYTES_MAX};

/// The oldest cluster version in which this member can work. All members of version 3.x announce this one.
pub(super) const MIN_CLUSTER_VERSION: &str = "3.0.0";

/// The purpose of a request, as far as its head shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Route {
    /// A single message for Raft.
    Message,
    /// A request for a stream to a member.
    Stream { to: MemberId, channel: Channel },
    /// A snapshot that another member sends.
    Snapshot,
    /// A question that is complete without a body.
    Question(Question),
    /// A question that the body contains.
    Asks(Asks),
}

impl Route {
    /// Returns the maximum length of the body in bytes.
    pub(super) fn body_bytes_max(&self) -> usize {
        match self {
            Route::Message => FRAME_BYTES_MAX,
            Route::Stream { .. } | Route::Snapshot | Route::Question(_) | Route::Asks(_) => {
                QUESTION_BYTES_MAX
            }
        }
    }
}

impl Peers {
    /// Accepts a request, or returns the response that refuses it.
    pub(super) fn admit(&mut self, request: &Request) -> Result<Route, Response> {
        let path = request.path.as_str();
        match path {
            "/raft" => {
                only("POST", request).and_then(|()| self.admit_member(request)).map(|()| Route::Message)
            }
            "/raft/snapshot" => {
                only("POST", request).and_then(|()| self.admit_member(request)).map(|()| Route::Snapshot)
            }
            "/raft/probing" => Ok(Route::Question(Question::Clock)),
            "/members" => only("GET", request).map(|()| Route::Question(Question::Members)),
            "/version" => only("GET", request).map(|()| Route::Question(Question::Versions)),
            "/downgrade/enabled" => {
                only("GET", request).map(|()| Route::Question(Question::IsDowngradeEnabled))
            }
            "/members/hashkv" => self.admit_hash_kv(request),
            "/leases" => lease(request, Asks::RenewLease),
            "/leases/internal" => lease(request, Asks::LeaseTimeToLive),
            _ => {
                if let Some(rest) = path.strip_prefix("/raft/stream/") {
                    self.admit_stream(rest, request)
                } else if let Some(id) = path.strip_prefix("/members/promote/") {
                    only("POST", request)?;
                    promotion(id, request).map_err(|refused| self.named(refused))
                } else {
                    Err(Response::error(404, "404 page not found"))
                }
            }
        }
    }

    /// Checks what a member has to present before its messages are accepted. Its URLs are noted, so that it
    /// can be answered before the local log names it.
    fn admit_member(&mut self, request: &Request) -> Result<(), Response> {
        let version = |name| match text(request, name) {
            "" => Some((2, 0)),
            text => major_minor(text),
        };
        let oldest = major_minor(MIN_CLUSTER_VERSION);
        let ours = major_minor(&self.config.version);
        let (server, cluster) = (version("x-server-version"), version("x-min-cluster-version"));
        if server.is_none() || server < oldest || cluster.is_none() || cluster > ours {
            return Err(self.named(Response::error(412, "incompatible version")));
        }
        if text(request, "x-etcd-cluster-id") != format!("{:x}", self.config.cluster) {
            if let (Some(member), Some(cluster)) =
                (hex(text(request, "x-server-from")), cluster_of(request.field("x-etcd-cluster-id")))
            {
                self.note_stranger(member, cluster);
            }
            return Err(self.named(Response::error(412, "cluster ID mismatch")));
        }
        let urls = text(request, "x-peerurls");
        if let Some(id) = hex(text(request, "x-server-from"))
            && !urls.is_empty()
        {
            self.add_remote(&Contact { id, urls: urls.split(',').map(str::to_owned).collect() });
        }
        Ok(())
    }

    /// Accepts a request for a stream. `rest` is the part of the path that begins with the kind of the
    /// stream.
    fn admit_stream(&mut self, rest: &str, request: &Request) -> Result<Route, Response> {
        only("GET", request)?;
        self.admit_member(request).map_err(|response| self.versioned(response))?;
        let refused = |status, text| Err(self.versioned(self.named(Response::error(status, text))));
        let (channel, id) = match rest.split_once('/') {
            Some(("msgapp", id)) if !id.contains('/') => (Channel::Append, id),
            Some(("message", id)) if !id.contains('/') => (Channel::Message, id),
            _ => return refused(404, "invalid path"),
        };
        let Some(to) = hex(id) else { return refused(404, "invalid from") };
        if self.removed.contains(&to) {
            return refused(410, "removed member");
        }
        if !self.is_member(to) {
            return refused(404, "error sender not found");
        }
        if text(request, "x-raft-to") != format!("{:x}", self.config.member.0) {
            return refused(412, "to field mismatch");
        }
        Ok(Route::Stream { to, channel })
    }

    fn admit_hash_kv(&self, request: &Request) -> Result<Route, Response> {
        only("GET", request)?;
        let cluster = text(request, "x-etcd-cluster-id");
        if !cluster.is_empty() && cluster != format!("{:x}", self.config.cluster) {
            return Err(Response::error(412, "cluster ID mismatch"));
        }
        Ok(Route::Asks(Asks::HashKv))
    }

    /// Adds the cluster's id to a response. New members learn the id from it.
    pub(super) fn named(&self, response: Response) -> Response {
        response.with("X-Etcd-Cluster-Id", format!("{:x}", self.config.cluster))
    }

    /// Adds this member's version to a response.
    pub(super) fn versioned(&self, response: Response) -> Response {
        response.with("X-Server-Version", self.config.version.clone())
    }
}

fn only(method: &'static str, request: &Request) -> Result<(), Response> {
    if request.method == method {
        return Ok(());
    }
    Err(Response::error(405, "Method Not Allowed").with("Allow", method.into()))
}

/// Does the check of [`only`]. For these paths, etcd does not say which method it would allow.
fn lease(request: &Request, asks: Asks) -> Result<Route, Response> {
    if request.method == "POST" {
        Ok(Route::Asks(asks))
    } else {
        Err(Response::error(405, "Method Not Allowed"))
    }
}

fn promotion(id: &str, request: &Request) -> Result<Route, Response> {
    let is_decimal = id.bytes().all(|digit| digit.is_ascii_digit());
    let Some(member) = id.parse().ok().filter(|_| is_decimal).map(MemberId) else {
        return Err(Response::error(404, &format!("member {id} not found in cluster")));
    };
    Ok(Route::Question(Question::Promote { member, token: text(request, "authorization").to_owned() }))
}

/// Parses an id as it is written in paths and header fields. 0 is not an id.
fn hex(text: &str) -> Option<MemberId> {
    let is_hex = !text.is_empty() && text.bytes().all(|digit| digit.is_ascii_hexdigit());
    u64::from_str_radix(text, 16).ok().filter(|id| is_hex && *id != 0).map(MemberId)
}

/// Returns the cluster that a header field names.
pub(super) fn cluster_of(field: Option<&[u8]>) -> Option<u64> {
    std::str::from_utf8(field?).ok().and_then(hex).map(|id| id.0)
}
