//! Requests to other members and their responses.

use std::io::Write;
use std::time::Duration;

use bytes::Bytes;

use super::answers::read_clock;
use super::connections::Role;
use super::gate::{MIN_CLUSTER_VERSION, cluster_of};
use super::output::Output;
use super::questions::{HttpRequest, Kind, Question};
use super::snapshots::Source;
use super::{ConnectionId, DialFailed, Effect, Peers, Probe};
use crate::cluster::urls::authority;
use crate::peer_wire::Sink;
use crate::raft::MemberId;
use etchd_protocol::wire::http1::{self, Body, Refused, take_response};
use etchd_stdx::limits::peers::{CALL_IDLE_SECONDS, CALL_SECONDS, FRAME_BYTES_MAX, REASON_BYTES_MAX};
use etchd_stdx::time::Monotonic;

/// A response of another member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The HTTP status.
    pub status: u16,
    /// The cluster that the member belongs to, if the response names it.
    pub cluster: Option<u64>,
    /// The body, unchanged.
    pub body: Bytes,
}

/// Why there is no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallFailed {
    /// Nobody listens at that address.
    Refused,
    /// No complete response arrived in time.
    Lost,
}

/// The purpose of a request to another member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    /// Sends the member a message.
    Post(MemberId),
    /// Measures the round trip time.
    Probe(MemberId),
    /// Sends the member a snapshot.
    Snapshot { to: MemberId, source: Source },
    /// Asks the member questions of one kind.
    Ask { to: MemberId, kind: Kind },
}

/// A request in progress, or the pause between two requests.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) purpose: Purpose,
    input: Vec<u8>,
    response: Option<(http1::Response, Body)>,
    body: Vec<u8>,
    /// True once the expected answer has arrived.
    pub(super) is_answered: bool,
    /// When the request could be sent.
    pub(super) began_at: Monotonic,
    /// When the request is given up.
    pub(super) until: Monotonic,
}

impl Call {
    pub(super) fn new(purpose: Purpose, now: Monotonic, timeout: Duration) -> Call {
        let until = now + timeout;
        Call {
            purpose,
            input: vec![],
            response: None,
            body: vec![],
            is_answered: false,
            began_at: now,
            until,
        }
    }

    /// Returns the member that the request is for.
    pub(super) fn member(&self) -> MemberId {
        match self.purpose {
            Purpose::Post(to)
            | Purpose::Probe(to)
            | Purpose::Snapshot { to, .. }
            | Purpose::Ask { to, .. } => to,
        }
    }

    /// Takes received bytes, and returns the next response once it is complete.
    fn take(&mut self, bytes: &[u8]) -> Result<Option<http1::Response>, Refused> {
        self.input.extend_from_slice(bytes);
        if self.response.is_none() {
            self.response = take_response(&mut self.input)?;
        }
        let Some((_, body)) = &mut self.response else { return Ok(None) };
        let room = FRAME_BYTES_MAX - self.body.len();
        let is_complete = body.take(&mut self.input, room, |part| self.body.extend_from_slice(part))?;
        Ok(if is_complete { self.response.take().map(|(response, _)| response) } else { None })
    }
}

impl Peers {
    /// Returns how long another member may take to answer a request.
    pub(super) fn call_timeout(&self) -> Duration {
        Duration::from_secs(CALL_SECONDS) + 2 * self.config.election_timeout
    }

    pub(super) fn probe(&mut self, now: Monotonic, id: MemberId) {
        self.call_member(now, id, Purpose::Probe(id), &Question::Clock.http_request());
    }

    pub(super) fn call_member(
        &mut self,
        now: Monotonic,
        id: MemberId,
        purpose: Purpose,
        http_request: &HttpRequest,
    ) {
        let url = self.members[&id].urls.pick().to_owned();
        let request = self.request(&url, http_request);
        self.dial(now, &url, request, Role::Calling(Call::new(purpose, now, self.call_timeout())));
    }

    /// Sends the next request on a connection whose last request was answered.
    pub(super) fn call_again(
        &mut self,
        now: Monotonic,
        connection: ConnectionId,
        http_request: &HttpRequest,
    ) {
        let url = self.connections[&connection].url.clone();
        let request = self.request(&url, http_request);
        let timeout = self.call_timeout();
        let state = self.touch(connection);
        let Role::Calling(call) = &mut state.role else { unreachable!("it was one") };
        *call = Call::new(call.purpose, now, timeout);
        state.output.buffer().extend_from_slice(&request);
    }

    pub(super) fn handle_call_bytes(&mut self, now: Monotonic, connection: ConnectionId, mut bytes: &[u8]) {
        while let Some(Role::Calling(call)) =
            self.connections.get_mut(&connection).map(|state| &mut state.role)
        {
            match call.take(std::mem::take(&mut bytes)) {
                Ok(Some(response)) => self.handle_response(now, connection, &response),
                Ok(None) => return,
                Err(_) => self.close(now, connection),
            }
        }
    }

    fn handle_response(&mut self, now: Monotonic, connection: ConnectionId, response: &http1::Response) {
        let Role::Calling(call) = &mut self.touch(connection).role else {
            unreachable!("told by the caller")
        };
        // Any other status in response to a message counts as a failure. This includes 403, which makes
        // etcd's senders believe that they were removed. It also comes from a member that has taken over
        // another one's URL; the streams report a removal reliably.
        call.is_answered = response.status == 204 || !matches!(call.purpose, Purpose::Post(_));
        let (purpose, took, body) = (call.purpose, now.since(call.began_at), std::mem::take(&mut call.body));
        match purpose {
            Purpose::Post(to) if call.is_answered && response.keeps_connection() => {
                call.until = now + Duration::from_secs(CALL_IDLE_SECONDS);
                // Nothing else was asked, so that further bytes could only pass for the next response.
                call.input.clear();
                return self.handle_posted(now, connection, to);
            }
            Purpose::Post(_) => {}
            Purpose::Probe(id) => {
                if let Some(counts) = self.count(id) {
                    counts.round_trip_seconds.observe_duration(took);
                }
                let probe = read_clock(&body).map(|clock| Probe { member: id, clock, round_trip: took });
                self.effects.extend(probe.map(Effect::Probed));
            }
            Purpose::Snapshot { to, .. } if response.status == 204 => self.finish_snapshot(to, Ok(took)),
            Purpose::Snapshot { to, .. } => {
                let text = String::from_utf8_lossy(&body[..body.len().min(REASON_BYTES_MAX)]);
                self.finish_snapshot(
                    to,
                    Err(format!("the member answered {}: {}", response.status, text.trim())),
                );
            }
            Purpose::Ask { to, kind } => {
                let cluster = cluster_of(response.field("x-etcd-cluster-id"));
                let reply = Reply { status: response.status, cluster, body: body.into() };
                return self.handle_reply(now, connection, (to, kind), reply, !response.keeps_connection());
            }
        }
        self.close(now, connection);
    }

    /// Handles the end of a call's connection, which may come before the answer.
    pub(super) fn end_call(&mut self, connection: ConnectionId, call: &Call, why: DialFailed) {
        match call.purpose {
            Purpose::Post(to) => self.end_post(connection, to),
            Purpose::Snapshot { to, .. } if !call.is_answered => {
                let text = match why {
                    DialFailed::Refused => "the member's peer URL refuses connections",
                    DialFailed::Other => "the connection to the member failed",
                };
                self.finish_snapshot(to, Err(text.to_owned()));
            }
            Purpose::Ask { to, kind } => {
                let failed = if why == DialFailed::Refused { CallFailed::Refused } else { CallFailed::Lost };
                self.end_questions(connection, (to, kind), failed);
            }
            Purpose::Snapshot { .. } | Purpose::Probe(_) => {}
        }
    }

    /// Opens a connection on which `request` is sent first.
    pub(super) fn dial(&mut self, now: Monotonic, url: &str, request: Vec<u8>, role: Role) -> ConnectionId {
        let connection = self.insert(now, Output::dialling(now, request), role, url, false);
        self.effects.push_back(Effect::Dial { connection, url: url.to_owned() });
        connection
    }

    /// Returns the bytes of a request, with the header fields in which members describe themselves.
    pub(super) fn request(&self, url: &str, http_request: &HttpRequest) -> Vec<u8> {
        let mut out = self.request_head(url, http_request);
        write!(out, "Content-Length: {}\r\n\r\n", http_request.body.len()).expect("memory takes all");
        out.extend_from_slice(&http_request.body);
        out
    }

    /// Returns the head of a request up to the field that says how the body is framed.
    pub(super) fn request_head(&self, url: &str, http_request: &HttpRequest) -> Vec<u8> {
        let host = authority(url);
        let config = &self.config;
        let mut out = Vec::with_capacity(512 + http_request.body.len());
        let HttpRequest { method, path, .. } = http_request;
        write!(out, "{method} {path} HTTP/1.1\r\nHost: {host}\r\n").expect("memory takes all");
        // Nobody looks at these fields in questions about leases, of which there are thousands a second.
        if !path.starts_with("/leases") {
            write!(
                out,
                "X-Server-From: {:x}\r\nX-Server-Version: {}\r\nX-Min-Cluster-Version: {MIN_CLUSTER_VERSION}\r\n\
                 X-Etcd-Cluster-ID: {:x}\r\nX-PeerURLs: {}\r\n",
                config.member.0,
                config.version,
                config.cluster,
                config.urls.join(","),
            )
            .expect("memory takes all");
        }
        for (name, value) in &http_request.fields {
            write!(out, "{name}: {value}\r\n").expect("memory takes all");
        }
        out
    }
}
