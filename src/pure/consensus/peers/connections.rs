//! The connections: the purpose of each, its bytes in both directions, its deadline and its end.

use std::time::Duration;

use super::calls::{Call, Purpose};
use super::output::Output;
use super::receiving::Inbound;
use super::sending::{LINK_HEARTBEAT, Outbound};
use super::serving::{Phase, Serving};
use super::{ConnectionId, DialFailed, Effect, Peers, SnapshotEvent, Timeouts};
use crate::raft::MemberId;
use etchd_stdx::limits::peers::{ACCEPTED_MAX, IDLE_SECONDS};
use etchd_stdx::time::Monotonic;

#[derive(Debug)]
pub(super) struct Connection {
    pub(super) output: Output,
    pub(super) role: Role,
    /// The URL that the connection leads to. It is empty if the other side opened the connection.
    pub(super) url: String,
    is_open: bool,
    pub(super) heard_at: Monotonic,
}

/// The purpose of a connection.
#[derive(Debug)]
pub(super) enum Role {
    /// Another member or somebody else sends requests here.
    Serving(Serving),
    /// A stream on which this member sends messages to another one.
    Sending(Outbound),
    /// A stream on which this member receives messages from another one.
    Receiving(Inbound),
    /// This member sends requests.
    Calling(Call),
}

impl Connection {
    /// Returns the bytes of a snapshot that have arrived on the connection and are not written to disk yet.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn unkept_bytes(&self) -> usize {
        match &self.role {
            Role::Serving(Serving { phase: Phase::Snapshot(incoming), .. }) => incoming.unkept_bytes,
            _ => 0,
        }
    }

    /// Returns the member to which this one still tries to open the connection.
    #[cfg(any(test, feature = "testing"))]
    pub(super) fn being_opened_to(&self) -> Option<MemberId> {
        self.role.member().filter(|_| !self.is_open)
    }

    /// Returns when the connection needs attention if nothing happens until then.
    fn due_at(&self, dial_timeout: Duration, timeouts: Timeouts) -> Option<Monotonic> {
        let limit = match &self.role {
            _ if !self.is_open => Some(dial_timeout),
            // The other side may take its time to receive a snapshot.
            Role::Calling(_) => None,
            Role::Serving(_) | Role::Sending(_) | Role::Receiving(_) => Some(timeouts.write),
        };
        let written = self.output.busy_since.zip(limit).map(|(since, limit)| since + limit);
        let heard = match &self.role {
            Role::Serving(serving) => match &serving.phase {
                Phase::Head if serving.has_questions() => None,
                Phase::Head => Some(self.heard_at + Duration::from_secs(IDLE_SECONDS)),
                Phase::Body(_) => Some(self.heard_at + timeouts.read),
                Phase::Snapshot(incoming) => incoming.due_at(self.heard_at),
                Phase::Storing => None,
                Phase::Over { until } => Some(*until),
            },
            Role::Sending(_) => Some(self.output.written_at + LINK_HEARTBEAT).filter(|_| written.is_none()),
            Role::Receiving(_) => Some(self.heard_at + timeouts.read),
            Role::Calling(call) => Some(call.until),
        };
        written.into_iter().chain(heard).min()
    }
}

impl Peers {
    /// Handles a connection that somebody opened to this member.
    pub fn handle_accepted(&mut self, now: Monotonic) -> ConnectionId {
        let connection = self.insert(now, Output::open(now), Role::Serving(Serving::default()), "", true);
        let accepted = self.connections.iter().filter(|(_, state)| state.url.is_empty());
        if accepted.clone().count() > ACCEPTED_MAX {
            let idle = accepted.filter(|(_, state)| state.role.is_idle());
            let longest = idle.min_by_key(|(_, state)| state.heard_at).map(|(longest, _)| *longest);
            self.close(now, longest.expect("the new one is"));
        }
        connection
    }

    /// Handles a connection that was asked for and is now open.
    pub fn handle_connected(&mut self, now: Monotonic, connection: ConnectionId) {
        let Some(state) = self.connections.get_mut(&connection) else { return };
        (state.is_open, state.heard_at) = (true, now);
        state.output.handle_written();
        let (to, url) = (state.role.member(), state.url.clone());
        if let Role::Calling(call) = &mut state.role {
            // Opening a connection takes round trips of its own, with TLS several.
            call.began_at = now;
            if let Purpose::Ask { to, kind } = call.purpose {
                self.begin_questions(now, connection, to, kind);
            }
        }
        self.touched.insert(connection);
        if let Some(to) = to {
            self.note_listener(to, &url);
        }
    }

    /// Handles a connection that was asked for and could not be opened.
    pub fn handle_dial_failed(&mut self, now: Monotonic, connection: ConnectionId, why: DialFailed) {
        self.end(now, connection, why);
    }

    /// Reports that the last [`Effect::Write`] of this connection is done.
    pub fn handle_written(&mut self, now: Monotonic, connection: ConnectionId) {
        if let Some(state) = self.connections.get_mut(&connection) {
            state.output.handle_written();
            if let Role::Calling(call) = &mut state.role {
                call.handle_snapshot_progress(now);
            }
            self.touched.insert(connection);
        }
    }

    /// Handles bytes that arrived on a connection.
    pub fn handle_bytes(&mut self, now: Monotonic, connection: ConnectionId, bytes: &[u8]) {
        let Some(state) = self.connections.get_mut(&connection) else { return };
        state.heard_at = now;
        self.touched.insert(connection);
        if let Some(counts) = state.role.member().and_then(|from| self.counts.get_mut(&from)) {
            counts.received_bytes += bytes.len() as u64;
        }
        match &state.role {
            Role::Serving(_) => self.handle_request_bytes(now, connection, bytes),
            Role::Receiving(_) => self.handle_stream_bytes(now, connection, bytes),
            Role::Calling(_) => self.handle_call_bytes(now, connection, bytes),
            // The receiver of a stream has nothing to say.
            Role::Sending(_) => {}
        }
    }

    /// Handles a connection that the other side has closed, or that broke.
    pub fn handle_closed(&mut self, now: Monotonic, connection: ConnectionId) {
        self.end(now, connection, DialFailed::Other);
    }

    /// Closes a connection from this side.
    pub(super) fn close(&mut self, now: Monotonic, connection: ConnectionId) {
        if self.end(now, connection, DialFailed::Other) {
            self.effects.push_back(Effect::Close(connection));
        }
    }

    /// Removes a connection and handles the consequences. Returns false if that was done before.
    fn end(&mut self, now: Monotonic, connection: ConnectionId, why: DialFailed) -> bool {
        let Some(state) = self.connections.remove(&connection) else { return false };
        if let Some(member) = state.role.member()
            && !state.role.has_worked()
        {
            self.note_failure(member, &state.url, why);
        }
        match state.role {
            Role::Serving(serving) => {
                self.end_request(connection, &serving.phase);
                self.count_received(serving.snapshot, |_| None);
            }
            Role::Sending(stream) => self.end_outbound(connection, &stream),
            Role::Receiving(stream) => self.end_inbound(now, connection, &stream),
            Role::Calling(call) => self.end_call(connection, &call, why),
        }
        true
    }

    /// Closes all connections to and from a member.
    pub(super) fn close_all_of(&mut self, now: Monotonic, member: MemberId) {
        let theirs = self.connections.iter().filter(|(_, state)| state.role.member() == Some(member));
        let theirs: Vec<ConnectionId> = theirs.map(|(connection, _)| *connection).collect();
        for connection in theirs {
            self.close(now, connection);
        }
    }

    pub(super) fn insert(
        &mut self,
        now: Monotonic,
        output: Output,
        role: Role,
        url: &str,
        is_open: bool,
    ) -> ConnectionId {
        self.last_connection.0 += 1;
        let connection = self.last_connection;
        let state = Connection { output, role, url: url.to_owned(), is_open, heard_at: now };
        self.connections.insert(connection, state);
        self.touched.insert(connection);
        connection
    }

    /// Returns an existing connection in order to write to it or to change its purpose.
    pub(super) fn touch(&mut self, connection: ConnectionId) -> &mut Connection {
        self.touched.insert(connection);
        self.connections.get_mut(&connection).expect("looked up before")
    }

    /// Writes what waits after something has happened on a connection, and notes when to check the connection
    /// again.
    pub(super) fn settle(&mut self, now: Monotonic, connection: ConnectionId) {
        let (dial_timeout, timeouts) = (self.dial_timeout(), self.config.timeouts);
        let Some(state) = self.connections.get_mut(&connection) else { return };
        if let Some(pieces) = state.output.poll(now) {
            if let Some(counts) = state.role.member().and_then(|to| self.counts.get_mut(&to)) {
                counts.sent_bytes += pieces.iter().map(|piece| piece.len() as u64).sum::<u64>();
            }
            self.effects.push_back(Effect::Write { connection, pieces });
        }
        if let Role::Calling(call) = &mut state.role
            && state.output.waiting_bytes() == 0
            && let Some(to) = call.poll_snapshot()
        {
            self.effects.push_back(Effect::Snapshot(SnapshotEvent::Wanted(to)));
        }
        if let Some(at) = state.due_at(dial_timeout, timeouts) {
            self.wake(at);
        }
    }

    /// Does what is due for a connection.
    pub(super) fn handle_due(&mut self, now: Monotonic, connection: ConnectionId) {
        let (dial_timeout, timeouts) = (self.dial_timeout(), self.config.timeouts);
        let Some(state) = self.connections.get_mut(&connection) else { return };
        match state.due_at(dial_timeout, timeouts) {
            None => {}
            Some(at) if at > now => self.wake(at),
            Some(_) => match &state.role {
                Role::Sending(stream) if state.output.busy_since.is_none() => {
                    stream.put_heartbeat(&mut state.output);
                    self.touched.insert(connection);
                }
                _ => self.close(now, connection),
            },
        }
    }

    /// Returns how long the opening of a connection may take, as in etcd.
    fn dial_timeout(&self) -> Duration {
        self.config.election_timeout + Duration::from_secs(1)
    }
}

impl Role {
    /// Returns the member at the other end, if it is known.
    fn member(&self) -> Option<MemberId> {
        match self {
            Role::Serving(_) => None,
            Role::Sending(stream) => Some(stream.to),
            Role::Receiving(stream) => Some(stream.from),
            Role::Calling(call) => Some(call.member()),
        }
    }

    /// Returns true if the other side may send a request but has not begun one.
    fn is_idle(&self) -> bool {
        matches!(self, Role::Serving(serving @ Serving { phase: Phase::Head, .. }) if !serving.has_questions())
    }

    /// Returns false if the connection may have ended because of the URL by which it was opened.
    fn has_worked(&self) -> bool {
        match self {
            Role::Serving(_) | Role::Sending(_) => true,
            Role::Receiving(stream) => stream.is_open(),
            Role::Calling(call) => call.is_answered,
        }
    }
}
