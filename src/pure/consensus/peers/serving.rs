//! An accepted connection: its requests, and their responses in the same order.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use super::connections::AfterInput;
use super::core::PeerState;
use super::effects::{ConnectionId, PeerEffect, PeerRequest};
use super::events::PeerEvent;
use super::gate::{PeerRoute, admit};
use super::http::{PeerHttpResponse, rejection};
use super::queries::PeerQuery;
use super::responses::PeerResponse;
use super::snapshots::IncomingSnapshot;
use crate::peer_wire::{ByteSink, decode_message};
use etchd_protocol::wire::http1::{BodyFraming, Http1Error, take_request};
use etchd_stdx::limits::peers::{LINGER_SECONDS, PIPELINED_MAX};
use etchd_stdx::time::Monotonic;

/// The most request bytes that may be buffered behind pending requests. Exceeding it closes the connection.
const PIPELINED_BYTES_MAX: usize = 4 << 20;
/// Seconds without a request after which an accepted connection is closed.
const IDLE_SECONDS: u64 = 30;

/// The server's side of a connection.
#[derive(Debug)]
pub(super) struct ServedConnection {
    connection: ConnectionId,
    /// Received bytes that were not parsed yet.
    input: Vec<u8>,
    pub(super) phase: ServingPhase,
    /// The requests whose responses were not written yet, in their order. The first one waits for the node.
    pending: VecDeque<PendingResponse>,
    /// The number of responses that were written.
    written: u64,
}

/// A request whose response waits for the node, or for earlier responses.
#[derive(Debug)]
struct PendingResponse {
    response: Option<PeerHttpResponse>,
    keeps_connection: bool,
    /// True if the response must include the cluster id.
    is_named: bool,
    /// True if the next request may be handled before this one has a response.
    is_pipelined: bool,
}

/// The state of a connection:
///
/// ```text
/// Head --> Body --> Head ... --last response--> Over
///   +--> Snapshot --> Over
///   +--> a stream: the connection leaves this state machine
/// ```
#[derive(Debug)]
pub(super) enum ServingPhase {
    /// Waits for a request line and headers.
    Head,
    /// Waits for the body of a request.
    Body(PartialRequest),
    /// Receives a snapshot, and waits until the node has stored it.
    Snapshot(Box<IncomingSnapshot>),
    /// The last response is being sent. Further input is read and discarded for a while, because closing a
    /// connection with unread bytes would also discard the response.
    Over { until: Monotonic },
}

impl ServingPhase {
    /// The phase after the last response, in which input is discarded for `LINGER_SECONDS`.
    fn lingering(now: Monotonic) -> ServingPhase {
        ServingPhase::Over { until: now + Duration::from_secs(LINGER_SECONDS) }
    }
}

/// A request whose body is not complete.
#[derive(Debug)]
pub(super) struct PartialRequest {
    route: PeerRoute,
    keeps_connection: bool,
    body: BodyFraming,
    bytes: Vec<u8>,
}

/// The result of one parsing step: `None` if another step follows. An error is the connection's final response.
type ParseStep = Result<Option<AfterInput>, PeerHttpResponse>;

impl ServedConnection {
    pub(super) fn new(connection: ConnectionId) -> ServedConnection {
        ServedConnection {
            connection,
            input: Vec::new(),
            phase: ServingPhase::Head,
            pending: VecDeque::new(),
            written: 0,
        }
    }

    /// Returns true if no request is being read or awaits a response.
    pub(super) fn is_idle(&self) -> bool {
        matches!(self.phase, ServingPhase::Head) && self.pending.is_empty()
    }

    /// Returns when the connection is closed if nothing more arrives.
    pub(super) fn due_at(&self, core: &PeerState) -> Option<Monotonic> {
        let heard_at = core.connections.all[&self.connection].heard_at;
        match &self.phase {
            ServingPhase::Head if self.is_idle() => Some(heard_at + Duration::from_secs(IDLE_SECONDS)),
            ServingPhase::Head => None,
            ServingPhase::Body(_) => Some(heard_at + core.config.timeouts.read),
            ServingPhase::Snapshot(incoming) => incoming.due_at(heard_at),
            ServingPhase::Over { until } => Some(*until),
        }
    }

    /// Buffers received bytes and serves the requests in them. Closes the connection if more than
    /// [`PIPELINED_BYTES_MAX`] wait behind a pending response.
    pub(super) fn receive(&mut self, core: &mut PeerState, now: Monotonic, bytes: &[u8]) -> AfterInput {
        let is_stored = matches!(&self.phase, ServingPhase::Snapshot(incoming) if incoming.is_complete());
        if (is_stored || !self.pending.is_empty()) && self.input.len() > PIPELINED_BYTES_MAX {
            return AfterInput::Close;
        }
        if !matches!(self.phase, ServingPhase::Over { .. }) {
            self.input.extend_from_slice(bytes);
        }
        self.serve(core, now)
    }

    /// Handles input until more bytes or a response from the node are needed.
    fn serve(&mut self, core: &mut PeerState, now: Monotonic) -> AfterInput {
        loop {
            let step = match &mut self.phase {
                ServingPhase::Head => self.serve_head(core, now),
                ServingPhase::Body(_) => self.serve_body(core, now),
                ServingPhase::Snapshot(incoming) if !incoming.is_complete() => {
                    let Err(rejected) = incoming.receive(core, now, &mut self.input) else {
                        return AfterInput::Keep;
                    };
                    Err(rejected.with_cluster_id(&core.config))
                }
                ServingPhase::Snapshot(_) | ServingPhase::Over { .. } => return AfterInput::Keep,
            };
            match step {
                Ok(None) => {}
                Ok(Some(next)) => return next,
                Err(response) => self.send_response(core, now, response, false),
            }
        }
    }

    /// Parses and routes the next request's headers, unless it must wait for a pending response.
    fn serve_head(&mut self, core: &mut PeerState, now: Monotonic) -> ParseStep {
        let may_follow = self.pending.back().is_none_or(|last| last.is_pipelined && last.keeps_connection);
        if !may_follow || self.pending.len() >= PIPELINED_MAX {
            return Ok(Some(AfterInput::Keep));
        }
        let head = take_request(&mut self.input);
        // The HTTP/2 preface identifies a gRPC client.
        if head.is_err() && self.input.starts_with(b"PRI * HTTP/2") {
            core.members.events.push_back(PeerEvent::Client);
        }
        let Some((request, body)) = head.map_err(rejection)? else { return Ok(Some(AfterInput::Keep)) };
        let keeps_connection = request.keeps_connection();
        match admit(core, &request) {
            // There is no need to wait for the body of a rejected request.
            Err(response) => {
                self.send_response(core, now, response, keeps_connection && body == BodyFraming::NONE)
            }
            // Streams and snapshots need the connection to themselves.
            Ok(PeerRoute::Stream(_) | PeerRoute::Snapshot) if !self.is_idle() => {
                return Err(rejection(Http1Error(400)));
            }
            Ok(PeerRoute::Stream(stream)) => return Ok(Some(AfterInput::Send(stream))),
            Ok(PeerRoute::Snapshot) => {
                self.phase = ServingPhase::Snapshot(IncomingSnapshot::new(self.connection, body).into())
            }
            Ok(route) => {
                self.phase =
                    ServingPhase::Body(PartialRequest { route, keeps_connection, body, bytes: vec![] })
            }
        }
        Ok(None)
    }

    /// Collects a request's body. Once it is complete, passes the query to the node or the message to Raft.
    fn serve_body(&mut self, core: &mut PeerState, now: Monotonic) -> ParseStep {
        let ServingPhase::Body(begun) = &mut self.phase else { unreachable!("told by the caller") };
        let space = begun.route.body_bytes_max() - begun.bytes.len();
        let taken = begun.body.take(&mut self.input, space, |part| begun.bytes.extend_from_slice(part));
        if !taken.map_err(rejection)? {
            return Ok(Some(AfterInput::Keep));
        }
        let body = Bytes::from(std::mem::take(&mut begun.bytes));
        let keeps_connection = begun.keeps_connection;
        match begun.route.clone() {
            PeerRoute::Query(query) => self.query_node(core, query, keeps_connection),
            PeerRoute::QueryBody(requests, confirmation) => match requests.read(&body) {
                Ok(query) => self.query_node(core, query.confirming(confirmation), keeps_connection),
                Err(response) => self.send_response(core, now, response, keeps_connection),
            },
            PeerRoute::Message => {
                let response = deliver_posted_message(core, &body)?;
                self.send_response(core, now, response, keeps_connection);
            }
            PeerRoute::Stream(_) | PeerRoute::Snapshot => unreachable!("they have phases of their own"),
        }
        Ok(None)
    }

    /// Emits `PeerEffect::Requested` so that the caller serves the query, and reserves the response's position in the
    /// connection's response order.
    fn query_node(&mut self, core: &mut PeerState, query: PeerQuery, keeps_connection: bool) {
        let number = self.written + self.pending.len() as u64;
        let request = PeerRequest { connection: self.connection, number };
        let is_named = query.response_has_cluster_id();
        let is_pipelined = query.class().is_pipelined();
        self.pending.push_back(PendingResponse { response: None, keeps_connection, is_named, is_pipelined });
        self.phase = ServingPhase::Head;
        core.effects.push_back(PeerEffect::Requested { request, query });
    }

    /// Stores the response to this connection's request number `number`, counted from 0. Then writes the responses that
    /// are ready, and serves buffered requests.
    pub(super) fn respond(
        &mut self,
        core: &mut PeerState,
        now: Monotonic,
        number: u64,
        reply: &PeerResponse,
    ) -> AfterInput {
        let pending = &mut self.pending[(number - self.written) as usize];
        let response = reply.to_response(&core.config.version);
        pending.response =
            Some(if pending.is_named { response.with_cluster_id(&core.config) } else { response });
        self.write_responses(core, now);
        self.serve(core, now)
    }

    /// Responds with 204, or with 500 and the error text, as the connection's last response. Does nothing unless a
    /// snapshot is being received.
    pub(super) fn respond_to_snapshot(
        &mut self,
        core: &mut PeerState,
        now: Monotonic,
        result: Result<(), &str>,
    ) {
        if matches!(self.phase, ServingPhase::Snapshot(_)) {
            let response = result
                .map_or_else(|text| PeerHttpResponse::error(500, text), |()| PeerHttpResponse::empty(204));
            self.send_response(core, now, response.with_cluster_id(&core.config), false);
        }
    }

    /// Responds to the request that is being read, after any pending responses, and ends an incoming snapshot.
    /// Without `keeps_connection`, this is the connection's last response.
    fn send_response(
        &mut self,
        core: &mut PeerState,
        now: Monotonic,
        response: PeerHttpResponse,
        keeps_connection: bool,
    ) {
        if let ServingPhase::Snapshot(incoming) = &self.phase {
            incoming.end(core, now, response.status == 204);
        }
        self.phase = if keeps_connection { ServingPhase::Head } else { ServingPhase::lingering(now) };
        let response = Some(response);
        self.pending.push_back(PendingResponse {
            response,
            keeps_connection,
            is_named: false,
            is_pipelined: false,
        });
        self.write_responses(core, now);
    }

    /// Writes the responses that are ready, in request order.
    fn write_responses(&mut self, core: &mut PeerState, now: Monotonic) {
        let out = core.connections.touch(self.connection).output.buffer();
        while let Some(PendingResponse { response: Some(response), keeps_connection, .. }) =
            self.pending.front()
        {
            response.write(*keeps_connection, out);
            if !keeps_connection {
                self.phase = ServingPhase::lingering(now);
            }
            self.pending.pop_front();
            self.written += 1;
        }
    }
}

/// Decodes a POSTed message, passes it to Raft, and returns the response. If the message is dropped instead, the
/// response is an `Err`, which closes the connection, as in etcd.
fn deliver_posted_message(core: &mut PeerState, body: &Bytes) -> Result<PeerHttpResponse, PeerHttpResponse> {
    let Ok(envelope) = decode_message(body) else {
        return Ok(
            PeerHttpResponse::error(400, "error unmarshalling raft message").with_cluster_id(&core.config)
        );
    };
    if let Some(envelope) = envelope {
        core.members
            .update_counts(envelope.message.from, |counts| counts.received_bytes += body.len() as u64);
        if !core.deliver(envelope.message) {
            return Err(
                PeerHttpResponse::error(500, "error processing raft message").with_cluster_id(&core.config)
            );
        }
    }
    Ok(PeerHttpResponse::empty(204).with_cluster_id(&core.config))
}
