//! The links between this member and the others: etcd's peer protocol (rafthttp), without sockets.
//!
//! Owns: the known members and their URLs, the connections with the purpose of each, and the data that waits
//! to be sent.
//! Takes: messages of Raft, the members, events on connections, answers of the node, and the time.
//! Gives: effects ([`Effect`]): connections to open, bytes to write, messages, and questions to the node.
//! Always true: the data that may wait is bounded; data beyond that is dropped, and the loss is reported.
//! Nothing that belongs to a connection is handled after the connection's end. A message for another member,
//! or from a removed one, never reaches Raft.
//! Not here: sockets and TLS, the meaning of a message (`raft`), the formats (`wire::peer`, `wire::http1`),
//! and the content of a snapshot (`etcd`).
//!
//! # Who connects to whom
//!
//! The receiver of messages opens the connection. Each member sends every other member two requests, one for
//! each [`Channel`](crate::peer_wire::Channel). The responses have no end, and the other member sends
//! its messages in them:
//!
//! ```text
//! A                                                          B
//! |-- GET /raft/stream/msgapp/A, GET /raft/stream/message/A ->|   B's messages to A come back on these
//! |<- GET /raft/stream/msgapp/B, GET /raft/stream/message/B --|   A's messages to B leave on these
//! |-- POST /raft -------------------------------------------->|   one message, while B has not connected yet
//! |-- POST /raft/snapshot ----------------------------------->|   a snapshot, on a connection of its own
//! |-- POST /leases, GET /version ... ------------------------>|   questions, on a few connections of each kind
//! ```
//!
//! A stream that is silent for 5 s counts as dead, so it carries heartbeats, which Raft never sees. A member
//! that has lost a stream connects again at once, but not twice within 100 ms. If a URL fails, it tries the
//! next one. Each purpose has a fixed number of connections to each member, and an attempt counts among them
//! until it has failed or was closed. So a silent member takes nothing from the others.
//! A refused connection alone is no sign of a death, because a firewall or a proxy may refuse one direction.
//!
//! # How to drive it
//!
//! Report what happens (`handle_*`, [`Peers::send`], [`Peers::answer`] ...). Then carry out the effects that
//! [`Peers::poll_effect`] returns, in their order, until it returns `None`. Call [`Peers::handle_timeout`] at
//! [`Peers::next_timeout`].
//!
//! | file | owns |
//! |---|---|
//! | `members` | the known members, their URLs, and the streams that are missing |
//! | `sending` | outgoing messages: the way that each one takes, streams to others, posts |
//! | `receiving` | streams from others |
//! | `serving` | connections that others have opened, until their purpose is known |
//! | `gate` | which requests are accepted, with etcd's checks in etcd's order |
//! | `questions`, `answers` | requests other than messages, and responses with etcd's bytes |
//! | `asking` | the node's questions, and the connections that they share |
//! | `calls` | requests to another member and their responses |
//! | `snapshots` | the transfer of snapshots in both directions, part by part |
//! | `connections` | each connection: its purpose, its bytes, its deadline, its end |
//! | `output` | the outgoing bytes of one connection |
//! | `counts` | the counters of each member |
//! | `news` | changes that an operator may want to know of |

mod answers;
mod asking;
mod calls;
mod connections;
mod counts;
mod gate;
mod members;
mod news;
mod output;
mod questions;
mod receiving;
mod sending;
mod serving;
mod snapshots;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use crate::raft::{MemberId, Message};
use etchd_stdx::limits::peers::{SILENCE_SECONDS, STREAM_BYTES_MAX};
use etchd_stdx::time::Monotonic;

use asking::Pool;
use connections::Connection;
use members::Peer;
use questions::Kind;

pub use answers::{Answer, LeaseLeft};
pub use asking::QuestionId;
pub use calls::{CallFailed, Reply};
pub use counts::{Counts, Transfers};
pub use news::{News, Probe};
pub use questions::Question;
pub use serving::PeerRequest;

/// Settings that do not change while a member runs.
#[derive(Clone, Debug)]
pub struct Config {
    /// This member's id.
    pub member: MemberId,
    /// The id of its cluster.
    pub cluster: u64,
    /// The version of etcd that this member announces, as in `3.7.0`. It is a promise, because leaders raise
    /// the cluster's version by it.
    pub version: String,
    /// The URLs at which others reach this member, `--initial-advertise-peer-urls`.
    pub urls: Vec<String>,
    /// `--election-timeout`. The opening of a connection may take one second more.
    pub election_timeout: Duration,
    /// When a connection to another member is considered dead.
    pub timeouts: Timeouts,
    /// `--avoid-leading`, which the others are told.
    pub avoids_leading: bool,
}

/// What a member says about itself at the beginning of its streams. A member of etcd says nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traits {
    /// What the member's calls of Lock and Campaign can bear.
    pub lock_rules: LockRules,
    /// True if the member has `--avoid-leading`.
    pub avoids_leading: bool,
}

/// What the calls of Lock and Campaign do at a member, on which the clean-up of other calls relies. Each value includes those
/// before it. Decision 0020 has the rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockRules {
    /// They behave as those of etcd.
    #[default]
    OfEtcd,
    /// A repeated call marks its key.
    Marks,
    /// A call that waits enters again if the clean-up of another one has deleted its key.
    EntersAgain,
}

/// The times after which a connection to another member is considered dead. None is shorter than the default, because
/// members send a heartbeat at fixed intervals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timeouts {
    /// The longest silence of the other member (`--raft-read-timeout`).
    pub read: Duration,
    /// The longest time for which the other member takes nothing (`--raft-write-timeout`).
    pub write: Duration,
}

impl Default for Timeouts {
    fn default() -> Timeouts {
        let silence = Duration::from_secs(SILENCE_SECONDS);
        Timeouts { read: silence, write: silence }
    }
}

/// A member and its URLs, as in `http://10.0.0.1:2380`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    /// The member's id.
    pub id: MemberId,
    /// The member's URLs, at least one.
    pub urls: Vec<String>,
}

/// Identifies a connection. An id is never used for another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionId(pub u64);

/// Why a connection could not be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialFailed {
    /// The other machine reports that nobody listens.
    Refused,
    /// Any other reason: a timeout, a reset, no route, or a certificate.
    Other,
}

/// The effects that the driver has to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum Effect {
    /// Open a connection, then call [`Peers::handle_connected`] or [`Peers::handle_dial_failed`]. The attempt must
    /// not wait for another one. It needs no timeout, because an [`Effect::Close`] ends it.
    Dial {
        /// The id that the connection has from now on.
        connection: ConnectionId,
        /// The scheme, host and port to connect to.
        url: String,
    },
    /// Write these bytes, and call [`Peers::handle_written`] when all of them are written. There is no other
    /// write for this connection until then.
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
    /// All streams to and from this member have ended, and nobody listens at any of its URLs. Its process is gone, so there is
    /// no need to wait for a timeout.
    Gone(MemberId),
    /// The other members say that this member was removed from the cluster. It has to stop.
    Removed,
    /// Another member asks the node a question. Answer it with [`Peers::answer`].
    Asked {
        /// The request that waits for the answer.
        request: PeerRequest,
        /// The question that the node has to answer.
        question: Question,
    },
    /// The result of a [`Peers::ask`].
    Answered {
        /// The id that [`Peers::ask`] returned.
        question: QuestionId,
        /// The response, whatever its status.
        reply: Result<Reply, CallFailed>,
    },
    /// A member has answered a probe. Pass the result to [`Peers::compare_clock`], with this member's time.
    Probed(Probe),
    /// Something has happened in the transfer of a snapshot.
    Snapshot(SnapshotEvent),
}

/// What the driver has to do for the transfer of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotEvent {
    /// There is room for the next part of the snapshot that is being sent to this member. Pass it to
    /// [`Peers::send_snapshot_part`].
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
    /// Write the next part of the database to disk, then call [`Peers::handle_snapshot_kept`].
    Part {
        /// The connection on which the snapshot arrives.
        connection: ConnectionId,
        /// The bytes of this part.
        bytes: Bytes,
    },
    /// The snapshot is complete. Call [`Peers::answer_snapshot`] when it is durable and Raft has the message.
    Ends(ConnectionId),
    /// The rest of the snapshot will not arrive. Delete its parts.
    Lost(ConnectionId),
}

/// All links of a member to the others.
#[derive(Debug)]
pub struct Peers {
    config: Config,
    members: BTreeMap<MemberId, Peer>,
    /// True if the members or their streams have changed since [`Peers::take_changed`].
    has_changed: bool,
    removed: BTreeSet<MemberId>,
    counts: BTreeMap<MemberId, Counts>,
    connections: BTreeMap<ConnectionId, Connection>,
    last_connection: ConnectionId,
    pools: BTreeMap<(MemberId, Kind), Pool>,
    last_question: QuestionId,
    /// `STREAM_BYTES_MAX`, unless a test has lowered it.
    stream_bytes_max: usize,
    /// The number of messages that were dropped because their stream was full.
    #[cfg(any(test, feature = "testing"))]
    dropped: u64,
    /// Connections that may have something to write, or a new deadline.
    touched: BTreeSet<ConnectionId>,
    effects: VecDeque<Effect>,
    news: VecDeque<News>,
    strangers: news::Strangers,
    /// The time before which nothing is due.
    next_timeout: Monotonic,
}

/// The length of the longest queue of each kind.
#[cfg(any(test, feature = "testing"))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Queues {
    /// Bytes that wait to be written to a connection.
    pub output_bytes: usize,
    /// Number of posts to a member that wait for a connection.
    pub posts: usize,
    /// Bytes of an arriving snapshot that are not written to disk yet.
    pub snapshot_bytes: usize,
    /// Number of connections to a member that are being opened.
    pub attempts: usize,
    /// Number of messages that were dropped so far because their stream was full.
    pub dropped: u64,
}

impl Peers {
    /// Starts without members. [`Peers::set_members`] adds them.
    pub fn new(config: Config) -> Peers {
        Peers {
            config,
            members: BTreeMap::new(),
            has_changed: false,
            removed: BTreeSet::new(),
            counts: BTreeMap::new(),
            connections: BTreeMap::new(),
            last_connection: ConnectionId(0),
            pools: BTreeMap::new(),
            last_question: QuestionId::default(),
            stream_bytes_max: STREAM_BYTES_MAX,
            #[cfg(any(test, feature = "testing"))]
            dropped: 0,
            touched: BTreeSet::new(),
            effects: VecDeque::new(),
            news: VecDeque::new(),
            strangers: news::Strangers::default(),
            next_timeout: Monotonic(u64::MAX),
        }
    }

    /// Returns the next effect to carry out, or `None` if there is nothing to do until something happens.
    pub fn poll_effect(&mut self, now: Monotonic) -> Option<Effect> {
        loop {
            if let Some(effect) = self.effects.pop_front() {
                return Some(effect);
            }
            let connection = self.touched.pop_first()?;
            self.settle(now, connection);
        }
    }

    /// Returns when [`Peers::handle_timeout`] has to be called at the latest. It may be called at any time.
    pub fn next_timeout(&self) -> Monotonic {
        self.next_timeout
    }

    /// Does what is due: closes connections that were silent for too long, sends heartbeats, and opens
    /// connections.
    pub fn handle_timeout(&mut self, now: Monotonic) {
        if now < self.next_timeout {
            return;
        }
        self.next_timeout = Monotonic(u64::MAX);
        let connections: Vec<ConnectionId> = self.connections.keys().copied().collect();
        for connection in connections {
            self.handle_due(now, connection);
        }
        self.dial_due(now);
        if let Some(at) = self.next_dial() {
            self.wake(at);
        }
    }

    /// Returns the lengths of the queues. The checker of bounded memory uses them.
    #[cfg(any(test, feature = "testing"))]
    pub fn queues(&self) -> Queues {
        let (connections, members) = (|| self.connections.values(), self.members.values());
        let opened: Vec<MemberId> = connections().filter_map(Connection::being_opened_to).collect();
        let attempts = |to: &MemberId| opened.iter().filter(|other| *other == to).count();
        Queues {
            output_bytes: connections().map(|one| one.output.waiting_bytes()).max().unwrap_or(0),
            posts: members.map(|member| member.posts.waiting()).max().unwrap_or(0),
            snapshot_bytes: connections().map(Connection::unkept_bytes).max().unwrap_or(0),
            attempts: opened.iter().map(attempts).max().unwrap_or(0),
            dropped: self.dropped,
        }
    }

    /// Lowers the bound of the streams, so that a test reaches it with little data.
    #[cfg(any(test, feature = "testing"))]
    pub fn set_stream_bytes_max(&mut self, bytes: usize) {
        self.stream_bytes_max = bytes;
    }

    fn wake(&mut self, at: Monotonic) {
        self.next_timeout = self.next_timeout.min(at);
    }
}

#[cfg(test)]
mod tests;
