//! One client connection of the shard.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use hashbrown::HashMap;

use super::long_responses::LongResponses;
use crate::front::calls::Call;
use crate::front::config::Serves;
use crate::front::identity::KnownToken;
use crate::front::peer::Peer;
use crate::front::schedule::shares::ClientKey;
use crate::watch::StreamKey;
use etchd_protocol::session::{self, Account, MemoryPurpose, Session, SharedMemory, StreamId};
use etchd_state::usage::{ClientTotals, Held, Holding, Usage};
use etchd_stdx::limits::http2::{DRAIN_SECONDS, FROZEN_SECONDS, LINGER_SECONDS};
use etchd_stdx::limits::request::UNREAD_RESPONSES_BYTES_MAX;
use etchd_stdx::limits::shard::STALLED_SECONDS_UNDER_MEMORY_PRESSURE;
use etchd_stdx::slab::Key;
use etchd_stdx::time::Monotonic;

/// A connection: its session, its calls, and its places in the shard's queues.
pub(crate) struct Connection {
    pub key: Key,
    pub session: Session,
    /// What the connection's listener serves.
    pub serves: Serves,
    pub peer: Peer,
    pub known_token: Option<KnownToken>,
    /// The client that the connection belongs to, and the user by which it does, if it does.
    pub client: ClientKey,
    pub user: Option<Arc<str>>,
    /// The stream and the user of the latest login, for the slow-request log.
    pub login: Option<Box<(StreamId, Arc<str>)>>,
    /// The connection's part of the memory of its client. It is kept up only while that has a limit.
    pub memory: Holding,
    /// What the connection has counted for the meter, apart from the bytes. Of those, the meter has taken
    /// `collected_bytes`.
    pub usage: Usage,
    pub collected_bytes: u64,
    /// True if the meter knows that the connection may have counted something.
    pub is_counting: bool,
    /// Calls for which more events can come, or which the client can cancel.
    pub calls: HashMap<StreamId, Key, foldhash::fast::FixedState>,
    /// Requests that the client has given up, and that the sequencer has not answered yet.
    pub given_up: Vec<StreamId>,
    pub long_responses: LongResponses,
    /// Calls that wait for a leader, in the order in which their requests came. Some may have ended.
    pub waiting_for_leader: VecDeque<Key>,
    /// Calls that were taken before the session became backlogged, and wait until the client has read enough
    /// of its answers. Some may have ended.
    pub deferred: VecDeque<Key>,
    /// Calls whose watch streams have messages. Some may have ended.
    pub ready_calls: VecDeque<Key>,
    /// Whether the connection is in each lane of the fan-out.
    pub is_in_lane: [bool; 2],
    /// True if its next send has had its turn in the fan-out, and does not wait among the long ones.
    pub sends_at_once: bool,
    /// The watch stream that has requested progress last, while the hub wants to hear of reads for it.
    pub progress_requester: Option<StreamKey>,
    /// True while a send has not ended.
    pub is_sending: bool,
    /// The shared memory in the last send. The kernel reads from it until that send ends.
    pub in_flight: Vec<Weak<dyn SharedMemory>>,
    /// The bytes of the send in flight, if a long JSON message makes it larger than a send should be.
    pub oversized_send: usize,
    /// True if the connection is in the queue of those that may have something to send.
    pub is_in_output: bool,
    /// True if the connection is in the queue of those whose events wait.
    pub is_in_input: bool,
    /// True if the connection is read although its events wait, because later ones may overtake them
    /// (`overtaking`).
    pub is_read_ahead: bool,
    /// True once the client has sent keepalives on this connection.
    pub renews_leases: bool,
    /// Tells the member's board that such a connection is in that queue.
    pub held_keepalives: Option<Arc<()>>,
    pub receive_paused: bool,
    /// True if the client sends nothing more.
    pub ended: bool,
    /// Set when the session is over. A client that has not read the last bytes by this time is disconnected.
    pub linger_until: Option<Monotonic>,
    /// The time of the last large send, whose end may still be in the kernel's queue.
    pub bulk_sent_at: Option<Monotonic>,
    /// True if the socket stays open until the client closes it, or until `linger_until`.
    pub awaits_end: bool,
    /// The time at which bytes came last, or else at which the connection was accepted.
    pub received_at: Monotonic,
    /// This field and the next three are what `Connections` has noted last: when the connection is woken,
    /// whether it is in its handshake, since when it is silent, and how many bytes it holds.
    pub timer: Option<Monotonic>,
    pub is_in_handshake: bool,
    pub silent_since: Option<Monotonic>,
    pub held_bytes: usize,
    /// The number of bytes that were passed on to be sent.
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// The sum of both at the last check of a stop, and the time of the first check that found it.
    traffic_seen: (u64, Monotonic),
    /// `sent_bytes` and `received_bytes` at the last check for stalled connections, and the time since which
    /// they have not changed although more waits.
    sent_seen: u64,
    received_seen: u64,
    stalled_since: Option<Monotonic>,
}

impl Connection {
    /// A connection that was just accepted.
    pub(crate) fn new(
        key: Key,
        serves: Serves,
        peer: Peer,
        (client, totals): (ClientKey, Arc<ClientTotals>),
        config: session::Config,
        seed: u64,
        now: Monotonic,
    ) -> Connection {
        Connection {
            key,
            session: Session::new(serves.session(config, &peer), now),
            serves,
            peer,
            known_token: None,
            client,
            user: None,
            login: None,
            memory: Holding::new(totals, Held::Bytes),
            usage: Usage::default(),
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

    /// Returns true, once, if the client has given up this request while the sequencer had to answer it.
    pub(crate) fn take_given_up(&mut self, stream: StreamId) -> bool {
        let place = self.given_up.iter().position(|given_up| *given_up == stream);
        place.map(|place| self.given_up.swap_remove(place)).is_some()
    }

    /// Updates the connection's account after a call has gone on.
    pub(crate) fn charge(&mut self, call: &mut Call) {
        self.release(call);
        call.charged_bytes = call.state.kept_bytes(call.request_bytes);
        call.weight = call.state.weight();
        self.long_responses.weight += call.weight;
        self.account().charge(call.state.held_for(), call.charged_bytes);
    }

    /// Returns the bytes for which a call was charged, because it has ended or continues outside of the
    /// account.
    pub(crate) fn release(&mut self, call: &mut Call) {
        self.long_responses.weight -= call.weight;
        self.account().release(call.state.held_for(), call.charged_bytes);
        call.charged_bytes = 0;
        call.weight = 0;
    }

    /// Forgets a call that has waited, because its handler goes on with it now.
    pub(crate) fn take_up(&mut self, call: &mut Call) {
        self.release(call);
        self.calls.remove(&call.origin.stream);
    }

    /// True if a long answer of this weight may begin now.
    pub(crate) fn may_make(&mut self, weight: u32) -> bool {
        let sent_lately = self.sent_bytes - self.sent_seen;
        let account = self.session.account().expect("only sessions with an account have calls");
        self.long_responses.has_space(weight, account, sent_lately) && !self.session.is_backlogged()
    }

    /// True if a deferred call may continue now.
    pub(crate) fn can_resume_deferred(&self) -> bool {
        !self.deferred.is_empty() && !self.session.is_backlogged()
    }

    fn account(&mut self) -> &mut Account {
        self.session.account().expect("only sessions with an account have calls")
    }

    /// Holds back a stream's requests while more than a bound of bytes of its answers wait, and releases them
    /// when at most half of that is left. Returns true if requests were released. etcd has the same effect,
    /// because it does not read a stream whose answers wait.
    pub(crate) fn pace(&mut self, stream: StreamId, waiting_bytes: usize) -> bool {
        if waiting_bytes > UNREAD_RESPONSES_BYTES_MAX {
            self.session.hold_messages(stream);
        }
        waiting_bytes <= UNREAD_RESPONSES_BYTES_MAX / 2 && self.session.release_messages(stream)
    }

    /// Sets the time by which the socket of a session that is over is closed.
    ///
    /// A client of HTTP/2 sends window updates while it reads. A closed socket would answer them with a
    /// reset, and drop what the kernel has not sent yet. So at a stop, a client that has just got a large
    /// answer keeps its socket for as long as it is heard.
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

    /// True if nothing was sent or received for [`FROZEN_SECONDS`] of a stop, and the client does not just
    /// wait for the server.
    pub(crate) fn is_frozen(&mut self, now: Monotonic) -> bool {
        let traffic = self.sent_bytes + self.received_bytes;
        let takes_nothing = self.is_sending || self.session.unsent_bytes() > 0;
        if self.traffic_seen.0 != traffic {
            self.traffic_seen = (traffic, now);
        }
        now.since(self.traffic_seen.1) >= Duration::from_secs(FROZEN_SECONDS)
            && (takes_nothing || self.calls.is_empty())
    }

    /// Checks whether the client makes progress. Returns true if it has made none for too long and memory is
    /// short. `share` is what a connection may hold when memory is short, and `None` otherwise.
    pub(crate) fn is_stalled(&mut self, share: Option<usize>, now: Monotonic) -> bool {
        let (sent, received) = (self.sent_bytes, self.received_bytes);
        let takes_nothing = self.is_sending || self.session.unsent_bytes() > 0;
        // The client has begun requests that fill the memory, and sends nothing to complete them.
        let ends_nothing = share.is_some_and(|share| self.session.unfinished_bytes() > share)
            && self.received_seen == received;
        // Answers keep much memory, and the client does not read them.
        let kept = self.session.account().map_or(0, |account| account.held(MemoryPurpose::LongResponses));
        let gives_no_space = share.is_some_and(|share| kept > share) && !self.long_responses.is_making();
        let stays = self.sent_seen == sent && (takes_nothing || ends_nothing || gives_no_space);
        self.sent_seen = sent;
        self.received_seen = received;
        self.stalled_since = stays.then(|| self.stalled_since.unwrap_or(now));
        let timeout = Duration::from_secs(STALLED_SECONDS_UNDER_MEMORY_PRESSURE);
        share.is_some() && self.stalled_since.is_some_and(|since| now.since(since) >= timeout)
    }
}
