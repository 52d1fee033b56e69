//! Connections that others have opened, until their purpose is known.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::answers::{Answer, Response};
use super::connections::{Connection, Role};
use super::gate::Route;
use super::snapshots::Incoming;
use super::{ConnectionId, Effect, Peers, SnapshotEvent};
use crate::peer_wire::Sink;
use crate::peer_wire::decode_message;
use crate::raft::MemberId;
use etchd_protocol::wire::http1::{Body, Refused, Request, reason, take_request};
use etchd_stdx::limits::peers::{LINGER_SECONDS, PIPELINED_BYTES_MAX, PIPELINED_MAX};
use etchd_stdx::time::Monotonic;

/// The server's side of a connection.
#[derive(Debug, Default)]
pub(super) struct Serving {
    /// Received bytes that were not parsed yet.
    pub(super) input: Vec<u8>,
    pub(super) phase: Phase,
    /// The member that sends a snapshot on this connection, and since when.
    pub(super) snapshot: Option<(MemberId, Monotonic)>,
    /// The requests whose responses were not written yet, in their order. The first one waits for the node.
    pending: VecDeque<Pending>,
    /// The number of responses that were written.
    written: u64,
}

/// Identifies a request of another member that waits for the node's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerRequest {
    /// The connection on which the request came.
    pub connection: ConnectionId,
    /// The number of earlier requests on that connection.
    pub number: u64,
}

/// A request whose response waits for the node, or for earlier responses.
#[derive(Debug)]
struct Pending {
    response: Option<Response>,
    keeps_connection: bool,
    /// True if the response has to name the cluster.
    is_named: bool,
    /// True if the next request may be handled before this one is answered.
    is_pipelined: bool,
}

impl Serving {
    /// Returns true while a request waits for the node.
    pub(super) fn has_questions(&self) -> bool {
        !self.pending.is_empty()
    }

    fn takes_request(&self) -> bool {
        self.pending.len() < PIPELINED_MAX
            && self.pending.back().is_none_or(|last| last.is_pipelined && last.keeps_connection)
    }

    /// Appends the responses whose turn it is.
    fn write_responses(&mut self, now: Monotonic, out: &mut Vec<u8>) {
        while let Some(Pending { response: Some(response), keeps_connection, .. }) = self.pending.front() {
            response.write(*keeps_connection, out);
            if !keeps_connection {
                self.phase = Phase::over(now);
            }
            self.pending.pop_front();
            self.written += 1;
        }
    }
}

/// The state of a connection:
///
/// ```text
/// Head --> Body --> Head ... --last response--> Over
///   +--> Snapshot --> Storing --> Over
///   +--> a stream: the connection leaves this state machine
/// ```
#[derive(Debug, Default)]
pub(super) enum Phase {
    /// Waits for the head of a request.
    #[default]
    Head,
    /// Waits for the body of a request.
    Body(Box<Begun>),
    /// Receives a snapshot.
    Snapshot(Box<Incoming>),
    /// Waits until the node has stored a snapshot.
    Storing,
    /// The last response is being sent. Further input is read and discarded for a while, because closing a
    /// connection with unread bytes would also discard the response.
    Over { until: Monotonic },
}

impl Phase {
    fn over(now: Monotonic) -> Phase {
        Phase::Over { until: now + Duration::from_secs(LINGER_SECONDS) }
    }
}

/// A request whose body is not complete.
#[derive(Debug)]
pub(super) struct Begun {
    request: Request,
    route: Route,
    body: Body,
    bytes: Vec<u8>,
}

impl Peers {
    pub(super) fn handle_request_bytes(&mut self, now: Monotonic, connection: ConnectionId, bytes: &[u8]) {
        let serving = serving(&mut self.connections, connection);
        if serving.has_questions() && serving.input.len() > PIPELINED_BYTES_MAX {
            self.close(now, connection);
        } else if !matches!(serving.phase, Phase::Over { .. }) {
            serving.input.extend_from_slice(bytes);
            self.serve(now, connection);
        }
    }

    /// Handles the input until more bytes or an answer are needed.
    pub(super) fn serve(&mut self, now: Monotonic, connection: ConnectionId) {
        while let Some(Connection { role: Role::Serving(serving), .. }) =
            self.connections.get_mut(&connection)
        {
            let step = match &serving.phase {
                Phase::Head if !serving.takes_request() => return,
                Phase::Head => self.serve_head(now, connection),
                Phase::Body(_) => self.serve_body(now, connection),
                Phase::Snapshot(_) => {
                    self.receive_snapshot(now, connection).map_err(|refused| self.named(refused))
                }
                Phase::Storing | Phase::Over { .. } => return,
            };
            match step {
                Ok(true) => {}
                Ok(false) => return,
                Err(response) => return self.respond(now, connection, response, false),
            }
        }
    }

    /// Handles the head of a request. Returns true if it was complete.
    fn serve_head(&mut self, now: Monotonic, connection: ConnectionId) -> Result<bool, Response> {
        let Some((request, body)) =
            take_request(&mut serving(&mut self.connections, connection).input).map_err(refusal)?
        else {
            return Ok(false);
        };
        let route = match self.admit(&request) {
            Ok(route) => route,
            // There is no need to wait for the body of a refused request.
            Err(response) => {
                let keeps_connection = body == Body::NONE && request.keeps_connection();
                self.respond(now, connection, response, keeps_connection);
                return Ok(true);
            }
        };
        let serving = serving(&mut self.connections, connection);
        serving.phase = match route {
            // They take the whole connection.
            Route::Stream { .. } | Route::Snapshot if serving.has_questions() => {
                return Err(refusal(Refused(400)));
            }
            Route::Stream { to, channel } => {
                self.begin_outbound(now, connection, to, channel);
                return Ok(false);
            }
            Route::Snapshot => Phase::Snapshot(Box::new(Incoming::new(body))),
            _ => Phase::Body(Box::new(Begun { request, route, body, bytes: Vec::new() })),
        };
        Ok(true)
    }

    /// Handles the body of a request. Returns true if it was complete.
    fn serve_body(&mut self, now: Monotonic, connection: ConnectionId) -> Result<bool, Response> {
        let serving = serving(&mut self.connections, connection);
        let Phase::Body(begun) = &mut serving.phase else { unreachable!("told by the caller") };
        let room = begun.route.body_bytes_max() - begun.bytes.len();
        let Begun { body, bytes, .. } = begun.as_mut();
        let taken = body.take(&mut serving.input, room, |part| bytes.extend_from_slice(part));
        if !taken.map_err(refusal)? {
            return Ok(false);
        }
        let body = Bytes::from(std::mem::take(bytes));
        let keeps_connection = begun.request.keeps_connection();
        let question = match begun.route.clone() {
            Route::Question(question) => question,
            Route::Asks(asks) => match asks.read(&body) {
                Ok(question) => question,
                Err(response) => {
                    self.respond(now, connection, response, keeps_connection);
                    return Ok(true);
                }
            },
            Route::Message => {
                let response = self.take_message(&body)?;
                self.respond(now, connection, response, keeps_connection);
                return Ok(true);
            }
            Route::Stream { .. } | Route::Snapshot => unreachable!("they have phases of their own"),
        };
        let request = PeerRequest { connection, number: serving.written + serving.pending.len() as u64 };
        let (is_named, is_pipelined) = (question.concerns_cluster(), question.kind().is_pipelined());
        serving.pending.push_back(Pending { response: None, keeps_connection, is_named, is_pipelined });
        serving.phase = Phase::Head;
        self.effects.push_back(Effect::Asked { request, question });
        Ok(true)
    }

    /// Handles a message that was posted. The response tells the sender whether Raft has the message. If the
    /// message can't be processed, the connection is closed, as in etcd.
    fn take_message(&mut self, body: &Bytes) -> Result<Response, Response> {
        let is_processed = match decode_message(body) {
            Ok(Some(envelope)) => {
                if let Some(counts) = self.count(envelope.message.from) {
                    counts.received_bytes += body.len() as u64;
                }
                self.deliver(envelope.message)
            }
            Ok(None) => true,
            Err(_) => return Ok(self.named(Response::error(400, "error unmarshalling raft message"))),
        };
        if is_processed {
            Ok(self.named(Response::empty(204)))
        } else {
            Err(self.named(Response::error(500, "error processing raft message")))
        }
    }

    /// Answers an [`Effect::Asked`]. The response leaves after those to earlier requests of the connection. Does
    /// nothing if the connection is gone.
    pub fn answer(&mut self, now: Monotonic, request: PeerRequest, answer: &Answer) {
        let PeerRequest { connection, number } = request;
        let Some(Connection { role: Role::Serving(serving), .. }) = self.connections.get(&connection) else {
            return;
        };
        let place = (number - serving.written) as usize;
        let response = answer.to_response(&self.config.version);
        let response = if serving.pending[place].is_named { self.named(response) } else { response };
        let Connection { role: Role::Serving(serving), output, .. } = self.touch(connection) else {
            unreachable!("it was just seen")
        };
        serving.pending[place].response = Some(response);
        serving.write_responses(now, output.buffer());
        self.serve(now, connection);
    }

    /// Ends the request that is being read with a response.
    pub(super) fn respond(
        &mut self,
        now: Monotonic,
        connection: ConnectionId,
        response: Response,
        keeps_connection: bool,
    ) {
        let Connection { role: Role::Serving(serving), output, .. } = self.touch(connection) else {
            unreachable!("told by the caller")
        };
        let is_taken = response.status == 204;
        let next = if keeps_connection { Phase::Head } else { Phase::over(now) };
        let (phase, snapshot) = (std::mem::replace(&mut serving.phase, next), serving.snapshot.take());
        let response = Some(response);
        serving.pending.push_back(Pending {
            response,
            keeps_connection,
            is_named: false,
            is_pipelined: false,
        });
        serving.write_responses(now, output.buffer());
        self.end_request(connection, &phase);
        self.count_received(snapshot, |since| is_taken.then(|| now.since(since)));
    }

    /// Handles a request that ends before it is complete.
    pub(super) fn end_request(&mut self, connection: ConnectionId, phase: &Phase) {
        if matches!(phase, Phase::Snapshot(incoming) if incoming.has_begun()) {
            self.effects.push_back(Effect::Snapshot(SnapshotEvent::Lost(connection)));
        }
    }
}

/// Returns the server's side of a connection that has one.
pub(super) fn serving(
    connections: &mut BTreeMap<ConnectionId, Connection>,
    connection: ConnectionId,
) -> &mut Serving {
    match connections.get_mut(&connection).map(|state| &mut state.role) {
        Some(Role::Serving(serving)) => serving,
        _ => unreachable!("told by the caller"),
    }
}

pub(super) fn refusal(Refused(status): Refused) -> Response {
    Response::error(status, reason(status))
}
