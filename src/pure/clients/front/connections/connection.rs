//! One client connection of the shard.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use hashbrown::HashMap;

use super::long_responses::LongResponses;
use crate::front::calls::Call;
use crate::front::config::ListenerRole;
use crate::front::identity::KnownToken;
use crate::front::peer::RemotePeer;
use crate::front::schedule::shares::ClientKey;
use crate::watch::StreamKey;
use etchd_protocol::session::{self, MemoryAccount, MemoryPurpose, Session, SharedMemory, StreamId};
use etchd_state::usage::{ClientTotals, HeldResource, ResourceHolding, UsageCounts};
use etchd_stdx::limits::http2::{DRAIN_SECONDS, FROZEN_SECONDS, LINGER_SECONDS};
use etchd_stdx::limits::request::UNREAD_RESPONSES_BYTES_MAX;
use etchd_stdx::limits::shard::STALLED_SECONDS_UNDER_MEMORY_PRESSURE;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;

/// A connection: its session, its calls, and its membership in the shard's queues.
pub(crate) struct ClientConnection {
    pub key: SlabKey,
    pub session: Session,
    /// What the connection's listener serves.
    pub serves: ListenerRole,
    pub peer: RemotePeer,
    pub known_token: Option<KnownToken>,
    /// The client that the connection is attributed to. `user` is set if that client is an authenticated user.
    pub client: ClientKey,
    pub user: Option<Arc<str>>,
    /// The stream and the user of the latest login, for the slow-request log.
    pub login: Option<Box<(StreamId, Arc<str>)>>,
    /// The connection's share of its client's memory.
    pub memory: ResourceHolding,
    /// The connection's usage counters for the meter, except for bytes. `collected_bytes` is how many bytes the
    /// meter has already collected.
    pub usage: UsageCounts,
    pub collected_bytes: u64,
    /// True if the meter knows that the connection may have uncollected usage.
    pub is_counting: bool,
    /// Calls that can receive more events, or that the client can cancel.
    pub calls: HashMap<StreamId, SlabKey, foldhash::fast::FixedState>,
    /// Requests that the client has abandoned while the sequencer's reply is pending.
    pub given_up: Vec<StreamId>,
    pub long_responses: LongResponses,
    /// Calls that wait for a leader, in arrival order. Some may have ended.
    pub waiting_for_leader: VecDeque<SlabKey>,
    /// Calls that were accepted before the session became backlogged, and wait until the client has read enough of
    /// its responses. Some may have ended.
    pub deferred: VecDeque<SlabKey>,
    /// Calls whose watch streams have messages. Some may have ended.
    pub ready_calls: VecDeque<SlabKey>,
    /// Whether the connection is in each lane of the fan-out.
    pub is_in_lane: [bool; 2],
    /// True if its next send has already had its turn in the fan-out, and so bypasses the queue of large sends.
    pub sends_at_once: bool,
    /// The watch stream that last requested progress, while the hub wants to be notified of reads for it.
    pub progress_requester: Option<StreamKey>,
    /// True while a send is in flight.
    pub is_sending: bool,
    /// The shared memory in the last send. The kernel reads from it until that send completes.
    pub in_flight: Vec<Weak<dyn SharedMemory>>,
    /// The size of the send in flight, if a long JSON message pushes it over the normal limit.
    pub oversized_send: usize,
    /// True if the connection is in the queue of those that may have something to send.
    pub is_in_output: bool,
    /// True if the connection is in the queue of those with pending events.
    pub is_in_input: bool,
    /// True if the connection is still read while its events wait, because later ones may overtake them
    /// (`overtaking`).
    pub is_read_ahead: bool,
    /// True once the client has sent keepalives on this connection.
    pub renews_leases: bool,
    /// Held while a connection with keepalives is in the input queue, so that the member's usage statistics see
    /// it.
    pub held_keepalives: Option<Arc<()>>,
    pub receive_paused: bool,
    /// True once the client has finished sending.
    pub ended: bool,
    /// Set when the session is over. A client that has not read the last bytes by this time is disconnected.
    pub linger_until: Option<Monotonic>,
    /// When the last large send happened. Its tail may still be in the kernel's send buffer.
    pub bulk_sent_at: Option<Monotonic>,
    /// True if the socket stays open until the client closes it, or until `linger_until`.
    pub awaits_end: bool,
    /// When bytes were last received, or else when the connection was accepted.
    pub received_at: Monotonic,
    /// This field and the next two cache what `ConnectionTable` last recorded: the connection's timer, whether it
    /// is in its handshake, and since when it has been idle.
    pub timer: Option<Monotonic>,
    pub is_in_handshake: bool,
    pub silent_since: Option<Monotonic>,
    /// The bytes with which the shard's `MemoryLedger` counts the connection.
    pub held_bytes: usize,
    /// The number of bytes that were passed on to be sent.
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// Sent plus received bytes at the last check during shutdown, and when that total was first seen.
    traffic_seen: (u64, Monotonic),
    /// `sent_bytes` and `received_bytes` at the last stall check, and since when they have been unchanged although
    /// data is pending.
    sent_seen: u64,
    received_seen: u64,
    stalled_since: Option<Monotonic>,
}

impl ClientConnection {
    /// A connection that was just accepted. `seed` seeds the hasher of its call table.
    pub(crate) fn new(
        key: SlabKey,
        serves: ListenerRole,
        peer: RemotePeer,
        (client, totals): (ClientKey, Arc<ClientTotals>),
        config: session::SessionConfig,
        seed: u64,
        now: Monotonic,
    ) -> ClientConnection {
        ClientConnection {
            key,
            session: Session::new(serves.session(config, &peer), now),
            serves,
            peer,
            known_token: None,
            client,
            user: None,
            login: None,
            memory: ResourceHolding::new(totals, HeldResource::Bytes),
            usage: UsageCounts::default(),
            collected_bytes: 0,
            is_counting: false,
            calls: HashMap::with_hasher(foldhash::fast::FixedState::with_seed(seed)),
            given_up: Vec::new(),
            long_responses: LongResponses::default(),
            waiting_for_leader: VecDeque::new(),
            deferred: VecDeque::new(),
            ready_calls: VecDeque::new(),
            is_in_lane: [false; 2],
            sends_at_once: false,
            progress_requester: None,
            is_sending: false,
            in_flight: Vec::new(),
            oversized_send: 0,
            is_in_output: false,
            is_in_input: false,
            is_read_ahead: false,
            renews_leases: false,
            held_keepalives: None,
            receive_paused: false,
            ended: false,
            linger_until: None,
            bulk_sent_at: None,
            awaits_end: false,
            received_at: now,
            timer: None,
            is_in_handshake: false,
            silent_since: None,
            held_bytes: 0,
            sent_bytes: 0,
            received_bytes: 0,
            traffic_seen: (u64::MAX, Monotonic::default()),
            sent_seen: 0,
            received_seen: 0,
            stalled_since: None,
        }
    }

    /// Removes `stream` from the requests that the client has abandoned while the sequencer's reply was pending.
    /// Returns true if it was one of them.
    pub(crate) fn take_abandoned(&mut self, stream: StreamId) -> bool {
        let place = self.given_up.iter().position(|given_up| *given_up == stream);
        place.map(|place| self.given_up.swap_remove(place)).is_some()
    }

    /// Recomputes a call's memory and long-response weight, and charges them to the connection in place of the
    /// previous values.
    pub(crate) fn charge(&mut self, call: &mut Call) {
        self.release(call);
        call.charged_bytes = call.state.kept_bytes(call.request_bytes);
        call.weight = call.state.weight();
        self.long_responses.weight += call.weight;
        self.account().charge(call.state.memory_purpose(), call.charged_bytes);
    }

    /// Undoes `charge`: takes the call's bytes and long-response weight off the connection's totals.
    pub(crate) fn release(&mut self, call: &mut Call) {
        self.long_responses.weight -= call.weight;
        self.account().release(call.state.memory_purpose(), call.charged_bytes);
        call.charged_bytes = 0;
        call.weight = 0;
    }

    /// Removes a waiting call from the connection and releases its charge, because it is about to be resumed.
    pub(crate) fn unregister_call(&mut self, call: &mut Call) {
        self.release(call);
        self.calls.remove(&call.origin.stream);
    }

    /// True if the connection's concurrency and memory limits allow another long response. `weight` is how much it
    /// counts against the concurrency limit.
    pub(crate) fn may_start_long_response(&mut self, weight: u32) -> bool {
        let sent_lately = self.sent_bytes - self.sent_seen;
        let account = self.session.account().expect("only sessions with an account have calls");
        self.long_responses.has_space(weight, account, sent_lately) && !self.session.is_backlogged()
    }

    /// True if calls were deferred until the client reads its responses, and that backlog has now drained.
    pub(crate) fn can_resume_deferred(&self) -> bool {
        !self.deferred.is_empty() && !self.session.is_backlogged()
    }

    fn account(&mut self) -> &mut MemoryAccount {
        self.session.account().expect("only sessions with an account have calls")
    }

    /// Applies backpressure to a stream: holds its requests while its unsent responses exceed a byte limit, and
    /// releases them at half of that. Returns true if requests were released. etcd behaves likewise, because it
    /// does not read a stream whose responses are blocked.
    pub(crate) fn apply_backpressure(&mut self, stream: StreamId, waiting_bytes: usize) -> bool {
        if waiting_bytes > UNREAD_RESPONSES_BYTES_MAX {
            self.session.hold_messages(stream);
        }
        waiting_bytes <= UNREAD_RESPONSES_BYTES_MAX / 2 && self.session.release_messages(stream)
    }

    /// Sets the deadline for closing the socket of a finished session.
    ///
    /// An HTTP/2 client sends window updates while it reads. A closed socket would respond to them with a reset,
    /// and drop the kernel's unsent data. So during shutdown, a client that was just sent a large response keeps
    /// its socket for as long as it keeps sending.
    pub(crate) fn linger(&mut self, is_stopping: bool, now: Monotonic) {
        let is_sent =
            is_stopping && self.session.is_http2() && self.session.wants_close() && !self.is_sending;
        match self
            .bulk_sent_at
            .filter(|at| is_sent && !self.ended && now.since(*at) < Duration::from_secs(DRAIN_SECONDS))
        {
            Some(at) => {
                self.awaits_end = true;
                self.linger_until = Some(at.max(self.received_at) + Duration::from_secs(FROZEN_SECONDS));
            }
            None => self.linger_until = self.linger_until.or(Some(now + Duration::from_secs(LINGER_SECONDS))),
        }
    }

    /// For shutdown: true if there was no traffic for [`FROZEN_SECONDS`], and the client either does not read its
    /// responses or has no open call. It also records the current traffic for the next check.
    pub(crate) fn is_frozen(&mut self, now: Monotonic) -> bool {
        let traffic = self.sent_bytes + self.received_bytes;
        let takes_nothing = self.is_sending || self.session.unsent_bytes() > 0;
        if self.traffic_seen.0 != traffic {
            self.traffic_seen = (traffic, now);
        }
        now.since(self.traffic_seen.1) >= Duration::from_secs(FROZEN_SECONDS)
            && (takes_nothing || self.calls.is_empty())
    }

    /// Records the client's progress, and returns true if it has made none for too long while the shard is under
    /// memory pressure. `share` is the connection's memory allowance in bytes, or `None` without pressure.
    pub(crate) fn is_stalled(&mut self, share: Option<usize>, now: Monotonic) -> bool {
        let (sent, received) = (self.sent_bytes, self.received_bytes);
        let takes_nothing = self.is_sending || self.session.unsent_bytes() > 0;
        // The client's incomplete requests exceed its share, and it sends nothing to complete them.
        let ends_nothing = share.is_some_and(|share| self.session.unfinished_bytes() > share)
            && self.received_seen == received;
        // Responses hold much memory, and the client does not read them.
        let kept = self.session.account().map_or(0, |account| account.held(MemoryPurpose::LongResponses));
        let gives_no_space = share.is_some_and(|share| kept > share) && !self.long_responses.is_building();
        let stays = self.sent_seen == sent && (takes_nothing || ends_nothing || gives_no_space);
        self.sent_seen = sent;
        self.received_seen = received;
        self.stalled_since = stays.then(|| self.stalled_since.unwrap_or(now));
        let timeout = Duration::from_secs(STALLED_SECONDS_UNDER_MEMORY_PRESSURE);
        share.is_some() && self.stalled_since.is_some_and(|since| now.since(since) >= timeout)
    }
}
