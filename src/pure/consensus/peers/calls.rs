//! Connections on which this member sends requests: their purpose, and response parsing.

use std::time::Duration;

use super::config::PeerConfig;
use super::effects::ConnectionId;
use super::http::parse_cluster_id;
use super::queries::QueryClass;
use super::responses::PeerReply;
use crate::raft::MemberId;
use etchd_protocol::wire::http1::{self, BodyFraming, Http1Error, take_response};
use etchd_stdx::limits::peers::FRAME_BYTES_MAX;
use etchd_stdx::time::Monotonic;

/// The purpose of a request, which selects the component that gets the response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallPurpose {
    Post,
    Probe,
    Snapshot,
    Query(QueryClass),
}

/// A request in flight, or the idle time between two requests.
#[derive(Debug)]
pub(super) struct PeerCall {
    pub(super) to: MemberId,
    pub(super) purpose: CallPurpose,
    pub(super) input: Vec<u8>,
    response: Option<(http1::ResponseHead, BodyFraming)>,
    body: Vec<u8>,
    /// When the connection became ready to send the request.
    pub(super) began_at: Monotonic,
    /// When the request times out.
    pub(super) until: Monotonic,
}

/// A request whose response has arrived.
pub(super) struct CompletedCall {
    pub(super) connection: ConnectionId,
    pub(super) to: MemberId,
    pub(super) reply: PeerReply,
    pub(super) took: Duration,
    pub(super) keeps_connection: bool,
}

impl PeerCall {
    pub(super) fn new(config: &PeerConfig, now: Monotonic, to: MemberId, purpose: CallPurpose) -> PeerCall {
        let until = now + config.call_timeout();
        PeerCall { to, purpose, input: vec![], response: None, body: vec![], began_at: now, until }
    }

    /// Returns the next response in the input once it is complete.
    pub(super) fn take_completed(
        &mut self,
        now: Monotonic,
        id: ConnectionId,
    ) -> Result<Option<CompletedCall>, Http1Error> {
        if self.response.is_none() {
            self.response = take_response(&mut self.input)?;
        }
        let Some((head, body)) = &mut self.response else { return Ok(None) };
        let space = FRAME_BYTES_MAX - self.body.len();
        if !body.take(&mut self.input, space, |part| self.body.extend_from_slice(part))? {
            return Ok(None);
        }
        let cluster = parse_cluster_id(head.field("x-etcd-cluster-id"));
        let reply = PeerReply { status: head.status, cluster, body: std::mem::take(&mut self.body).into() };
        let keeps_connection = head.keeps_connection();
        self.response = None;
        let took = now.since(self.began_at);
        Ok(Some(CompletedCall { connection: id, to: self.to, reply, took, keeps_connection }))
    }
}
