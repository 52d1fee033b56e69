//! What the driver has to carry out, and the ids by which it reports back.

use std::time::Duration;

use bytes::Bytes;

use super::events::ProbeResponse;
use super::queries::PeerQuery;
use super::responses::PeerReply;
use crate::raft::{MemberId, Message};

/// Identifies a connection. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// Identifies a query to a peer. Ids are never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueryId(pub(super) u64);

/// Identifies a peer's request that is waiting for the node's response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerRequest {
    /// The connection on which the request arrived.
    pub connection: ConnectionId,
    /// The number of earlier requests on that connection.
    pub number: u64,
}

/// Why there is no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallFailed {
    /// Connection refused.
    ConnectionRefused,
    /// No complete response arrived in time.
    Lost,
}

/// Why a connection could not be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialFailed {
    /// Connection refused: nothing listens at that address.
    ConnectionRefused,
    /// Any other reason: a timeout, a reset, no route, or a certificate.
    Other,
}

/// The effects that the driver has to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum PeerEffect {
    /// Open a connection, then call [`super::PeerTransport::handle_connected`] or
    /// [`super::PeerTransport::handle_dial_failed`]. The attempt must not wait for another one. It needs no
    /// timeout, because a [`PeerEffect::Close`] ends it.
    Dial {
        /// The id that the connection has from now on.
        connection: ConnectionId,
        /// The scheme, host and port to connect to.
        url: String,
    },
    /// Write these bytes, then call [`super::PeerTransport::handle_written`]. No other write is issued for this
    /// connection until then.
    Write {
        /// The connection to write to.
        connection: ConnectionId,
        /// The bytes to write, in at most `SEND_PIECES_MAX` pieces.
        pieces: Vec<Bytes>,
    },
    /// Close this connection, even if something is in progress on it. No further event on it has to be
    /// reported.
    Close(ConnectionId),
    /// Fail this connection if written bytes stay unacknowledged for this long.
    LimitUnacknowledged(ConnectionId, Duration),
    /// Stop reading from this connection until [`PeerEffect::Resume`].
    Pause(ConnectionId),
    /// Read from this connection again.
    Resume(ConnectionId),
    /// Pass this message to Raft.
    Deliver(Message),
    /// Report to Raft that something for this member was lost.
    Unreachable(MemberId),
    /// All streams to and from this member have ended, and nothing listens at any of its URLs. Its process has
    /// exited, so there is no need to wait for a timeout.
    Gone(MemberId),
    /// A peer that is not in the log's member list has requested a stream, using this member's id and cluster id.
    UnknownPeer(MemberId),
    /// A peer reports that this member was removed from the cluster. It must stop.
    Removed,
    /// A peer has sent a query for the node. Respond with [`super::PeerTransport::respond`].
    Requested {
        /// The request to respond to.
        request: PeerRequest,
        /// The peer's query.
        query: PeerQuery,
    },
    /// The result of a [`super::PeerTransport::send_request`].
    Responded {
        /// The id that [`super::PeerTransport::send_request`] returned.
        query: QueryId,
        /// The response, whatever its status.
        reply: Result<PeerReply, CallFailed>,
    },
    /// A peer has responded to a probe. Pass the result to [`super::PeerTransport::compare_clock`], with this
    /// member's time.
    Probed(ProbeResponse),
    /// An event in a snapshot transfer.
    Snapshot(SnapshotEvent),
}

/// What the driver must do for a snapshot transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotEvent {
    /// The connection can take the next part of the snapshot for this member. Pass it to
    /// [`super::PeerTransport::send_snapshot_part`].
    Wanted(MemberId),
    /// Report to Raft whether a snapshot has arrived at its receiver.
    Sent {
        /// The member that receives the snapshot.
        to: MemberId,
        /// True if the receiver has the snapshot.
        is_done: bool,
    },
    /// A snapshot begins to arrive. Its parts follow.
    Begins {
        /// The connection on which it arrives.
        connection: ConnectionId,
        /// The message that has to be passed to Raft once the snapshot is on disk.
        message: Message,
        /// The members as JSON in the form of etcd's v2 store. Empty from version 3.8 on.
        data: Bytes,
    },
    /// Write the next part of the database to disk, then call [`super::PeerTransport::handle_snapshot_part_written`].
    Part {
        /// The connection on which the snapshot arrives.
        connection: ConnectionId,
        /// The bytes of this part.
        bytes: Bytes,
    },
    /// The snapshot is complete. Call [`super::PeerTransport::respond_to_snapshot`] when it is durable and Raft has
    /// the message.
    Ends(ConnectionId),
    /// The rest of the snapshot will not arrive. Delete its parts.
    Lost(ConnectionId),
}
