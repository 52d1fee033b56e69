//! What the driver has to carry out, and the ids by which it reports back.

use std::time::Duration;

use bytes::Bytes;

use super::events::Probe;
use super::queries::PeerQuery;
use super::responses::Reply;
use crate::raft::{MemberId, Message};

/// Identifies a connection. An id is never used for another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// Identifies a question to another member. An id is never used for another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueryId(pub(super) u64);

/// Identifies a request of another member that waits for the node's answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerRequest {
    /// The connection on which the request came.
    pub connection: ConnectionId,
    /// The number of earlier requests on that connection.
    pub number: u64,
}

/// Why there is no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CallFailed {
    /// Nobody listens at that address.
    Rejected,
    /// No complete response arrived in time.
    Lost,
}

/// Why a connection could not be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialFailed {
    /// The other machine reports that nobody listens.
    Rejected,
    /// Any other reason: a timeout, a reset, no route, or a certificate.
    Other,
}

/// The effects that the driver has to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum Effect {
    /// Open a connection, then call [`super::Peers::handle_connected`] or
    /// [`super::Peers::handle_dial_failed`]. The attempt must not wait for another one. It needs no timeout,
    /// because an [`Effect::Close`] ends it.
    Dial {
        /// The id that the connection has from now on.
        connection: ConnectionId,
        /// The scheme, host and port to connect to.
        url: String,
    },
    /// Write these bytes, and call [`super::Peers::handle_written`] when all of them are written. There is no
    /// other write for this connection until then.
    Write {
        /// The connection to write to.
        connection: ConnectionId,
        /// The bytes to write, in at most `SEND_PIECES_MAX` pieces.
        pieces: Vec<Bytes>,
    },
    /// Close this connection, even if something is in progress on it. No further event on it has to be
    /// reported.
    Close(ConnectionId),
    /// Let this connection break when bytes that were written to it stay unacknowledged for this long.
    LimitUnacknowledged(ConnectionId, Duration),
    /// Stop reading from this connection until [`Effect::Resume`].
    Pause(ConnectionId),
    /// Read from this connection again.
    Resume(ConnectionId),
    /// Pass this message to Raft.
    Deliver(Message),
    /// Report to Raft that something for this member was lost.
    Unreachable(MemberId),
    /// All streams to and from this member have ended, and nobody listens at any of its URLs. Its process is
    /// gone, so there is no need to wait for a timeout.
    Gone(MemberId),
    /// A peer that the log does not name has asked for a stream, with this member's id and cluster id.
    UnknownPeer(MemberId),
    /// The other members say that this member was removed from the cluster. It has to stop.
    Removed,
    /// Another member asks the node a question. Answer it with [`super::Peers::answer`].
    Requested {
        /// The request that waits for the answer.
        request: PeerRequest,
        /// The question that the node has to answer.
        query: PeerQuery,
    },
    /// The result of a [`super::Peers::ask`].
    Responded {
        /// The id that [`super::Peers::ask`] returned.
        query: QueryId,
        /// The response, whatever its status.
        reply: Result<Reply, CallFailed>,
    },
    /// A member has answered a probe. Pass the result to [`super::Peers::compare_clock`], with this member's
    /// time.
    Probed(Probe),
    /// Something has happened in the transfer of a snapshot.
    Snapshot(SnapshotEvent),
}

/// What the driver has to do for the transfer of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotEvent {
    /// There is room for the next part of the snapshot that is being sent to this member. Pass it to
    /// [`super::Peers::send_snapshot_part`].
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
    /// Write the next part of the database to disk, then call [`super::Peers::handle_snapshot_kept`].
    Part {
        /// The connection on which the snapshot arrives.
        connection: ConnectionId,
        /// The bytes of this part.
        bytes: Bytes,
    },
    /// The snapshot is complete. Call [`super::Peers::respond_to_snapshot`] when it is durable and Raft has the
    /// message.
    Ends(ConnectionId),
    /// The rest of the snapshot will not arrive. Delete its parts.
    Lost(ConnectionId),
}
