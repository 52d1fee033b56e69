//! The connections, each with its role, its outgoing bytes and its deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::calls::PeerCall;
use super::config::PeerConfig;
use super::effects::ConnectionId;
use super::output::OutputBuffer;
use crate::peer_wire::StreamKind;
use crate::raft::MemberId;
use etchd_stdx::limits::peers::LINK_HEARTBEAT_MILLISECONDS;
use etchd_stdx::time::Monotonic;

/// One of the two streams to another member, or of the two from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StreamId {
    pub(super) member: MemberId,
    pub(super) channel: StreamKind,
}

/// The purpose of a connection, which selects the component that gets its events.
#[derive(Debug)]
pub(super) enum ConnectionRole {
    /// An accepted connection on which a peer or any other client sends requests.
    Serving,
    /// A stream on which this member sends messages to another one.
    Sending(StreamId),
    /// A stream on which this member receives messages from another one.
    Receiving(StreamId),
    /// This member sends requests.
    Calling(PeerCall),
}

/// What to do with a connection after a component has handled its input.
#[must_use]
pub(super) enum AfterInput {
    Keep,
    Close,
    /// Turn it into the stream that the peer requested.
    Send(StreamId),
}

#[derive(Debug)]
pub(super) struct PeerConnection {
    pub(super) output: OutputBuffer,
    pub(super) role: ConnectionRole,
    /// The URL that was dialed. Empty for an accepted connection.
    pub(super) url: String,
    pub(super) is_open: bool,
    /// True until the expected response arrives. If the connection ends before that, its URL may be at fault.
    pub(super) is_outstanding: bool,
    pub(super) heard_at: Monotonic,
}

impl PeerConnection {
    /// Returns the member at the other end, if it is known.
    pub(super) fn member(&self) -> Option<MemberId> {
        match &self.role {
            ConnectionRole::Serving => None,
            ConnectionRole::Sending(stream) | ConnectionRole::Receiving(stream) => Some(stream.member),
            ConnectionRole::Calling(call) => Some(call.to),
        }
    }

    /// The state of the outgoing HTTP request on this connection. Panics unless the role is `Calling`.
    pub(super) fn call(&mut self) -> &mut PeerCall {
        let ConnectionRole::Calling(call) = &mut self.role else { unreachable!("it was opened for a call") };
        call
    }

    /// When the connection times out, or when an idle outbound stream needs its next heartbeat. `served` is the read
    /// deadline of an accepted connection. Timeouts are postponed to `earliest`, so that peers get a grace period after
    /// this process was paused.
    pub(super) fn due_at(
        &self,
        config: &PeerConfig,
        served: Option<Monotonic>,
        earliest: Monotonic,
    ) -> Option<Monotonic> {
        let limit = match &self.role {
            // etcd has the same limit.
            _ if !self.is_open => Some(config.election_timeout + Duration::from_secs(1)),
            // The peer may be slow to receive a snapshot.
            ConnectionRole::Calling(_) => None,
            ConnectionRole::Serving | ConnectionRole::Sending(_) | ConnectionRole::Receiving(_) => {
                Some(config.timeouts.write)
            }
        };
        let written = self.output.busy_since.zip(limit).map(|(since, limit)| since + limit);
        let heartbeat = Duration::from_millis(LINK_HEARTBEAT_MILLISECONDS);
        let heard = match &self.role {
            ConnectionRole::Serving => served,
            ConnectionRole::Sending(_) if written.is_some() => None,
            ConnectionRole::Sending(_) => return Some(self.output.written_at + heartbeat),
            ConnectionRole::Receiving(_) => Some(self.heard_at + config.timeouts.read),
            ConnectionRole::Calling(call) => Some(call.until),
        };
        written.into_iter().chain(heard).min().map(|deadline| deadline.max(earliest))
    }
}

#[derive(Debug, Default)]
pub(super) struct PeerConnections {
    pub(super) all: BTreeMap<ConnectionId, PeerConnection>,
    pub(super) last_id: u64,
    /// Connections that may have something to write, or a new deadline.
    pub(super) touched: BTreeSet<ConnectionId>,
}

impl PeerConnections {
    /// Adds a connection. A `Serving` connection is open already. For any other role, the caller must dial `url`, and
    /// output waits until the connection is open.
    pub(super) fn insert(&mut self, now: Monotonic, role: ConnectionRole, url: String) -> ConnectionId {
        self.last_id += 1;
        let id = ConnectionId(self.last_id);
        let is_open = matches!(role, ConnectionRole::Serving);
        let mut output = OutputBuffer::open(now);
        output.busy_since = if is_open { None } else { Some(now) };
        let state = PeerConnection { output, role, url, is_open, is_outstanding: !is_open, heard_at: now };
        self.all.insert(id, state);
        self.touched.insert(id);
        id
    }

    /// Returns a connection for modification, and queues it to have its output flushed and its deadline rescheduled.
    /// `None` if it has ended.
    pub(super) fn try_touch(&mut self, id: ConnectionId) -> Option<&mut PeerConnection> {
        let state = self.all.get_mut(&id)?;
        self.touched.insert(id);
        Some(state)
    }

    /// Like `try_touch`, but panics if the connection has ended.
    pub(super) fn touch(&mut self, id: ConnectionId) -> &mut PeerConnection {
        self.try_touch(id).expect("a part forgets a connection at its end")
    }

    pub(super) fn ids_where(&self, is_wanted: impl Fn(&PeerConnection) -> bool) -> Vec<ConnectionId> {
        self.all.iter().filter(|(_, state)| is_wanted(state)).map(|(id, _)| *id).collect()
    }
}
