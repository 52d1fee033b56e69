//! The connections of one shard that use TLS, or may use it.
//!
//! Owns: each of these connections from its accept to its close.
//! Takes: data from the socket and from the session, and the time.
//! Gives: [`TlsEvent`]s, which must be handled in order.
//! Always true: a client that sends nothing costs only a small entry, and does not crowd out other clients. Every
//! handshake has a timeout. The session learns of a client only once it is accepted.

use std::collections::VecDeque;
use std::mem;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::error_text::{self, TlsFailure};
use super::handshake::{Handshake, HandshakeState, HandshakeStep};
use super::outbox::EncryptedOutbox;
use super::records::{EstablishedConnection, RecordOutcome};
use super::threads::HandshakeQueue;
use crate::log::repeats::RepeatedWarnings;
use crate::os::clock::Clock;
use etchd_protocol::wire::h2::frame::looks_like_tls;
use etchd_stdx::limits::tls::{
    GRACE_MILLISECONDS, HANDSHAKE_BYTES_MAX, HANDSHAKE_SECONDS, KEPT_BYTES, SILENT_BYTES_MAX, SILENT_MAX,
};
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;

/// How long a client has to receive the last bytes of a closing connection before it is cut off.
const CLOSE_MILLISECONDS: u64 = 1_000;

/// The protocol that a listener accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ListenerSecurity {
    /// Connections without TLS.
    #[default]
    Plain,
    /// Connections with TLS.
    Tls,
    /// Both. The first byte shows which one a client uses.
    Both,
}

/// Something that the event loop has to do.
#[derive(Debug)]
pub enum TlsEvent {
    /// Notify the session that a client was accepted.
    Accepted {
        /// The connection of the client.
        key: SlabKey,
        /// The number of the listener.
        listener: usize,
        /// The common name of the client's certificate, if it identifies the user.
        common_name: Option<Arc<str>>,
    },
    /// Pass this decrypted data to the session. [`TlsClients::recycle`] takes the buffer back.
    Received(SlabKey, Vec<u8>),
    /// Notify the session that the client sends nothing more or, if the value is true, that the connection is
    /// broken.
    Ended(SlabKey, bool),
    /// Notify the session that its data has been sent.
    Sent(SlabKey),
    /// Send these bytes.
    Send(SlabKey, Vec<u8>),
    /// Stop receiving on the connection until [`TlsEvent::Resume`].
    Pause(SlabKey),
    /// Resume receiving after [`TlsEvent::Pause`].
    Resume(SlabKey),
    /// Close the connection. Its state here is already gone.
    Close(SlabKey),
}

/// The TLS connections of one shard.
#[derive(Default)]
pub struct TlsClients {
    /// The kind of the endpoint for the log, `client` or `peer`.
    endpoint: &'static str,
    /// The security of each listener. Listeners beyond the end have no TLS.
    listeners: Arc<[ListenerSecurity]>,
    queue: Option<HandshakeQueue>,
    /// The clients, by the slots of their keys.
    clients: Vec<Option<Box<TlsConnection>>>,
    /// Clients in their handshake, in the order in which they connected. Some of them may have finished.
    handshakes: VecDeque<(Monotonic, SlabKey)>,
    /// Clients that have not sent a whole record yet, in the order in which they connected. Some may have
    /// sent one since.
    silent: VecDeque<(Monotonic, SlabKey)>,
    silent_live: usize,
    silent_bytes: usize,
    /// This shard's part of `SILENT_BYTES_MAX`.
    silent_bytes_max: usize,
    /// Clients in [`TlsStage::Closing`], oldest first.
    closing: VecDeque<(Monotonic, SlabKey)>,
    /// Clients whose handshake waits for a thread, in order. Some may be gone.
    ready: VecDeque<SlabKey>,
    events: VecDeque<TlsEvent>,
    /// A reused buffer for decrypted data.
    plain: Vec<u8>,
    /// The time of the last turn.
    now: Monotonic,
}

struct TlsConnection {
    key: SlabKey,
    listener: usize,
    stage: TlsStage,
    outbox: EncryptedOutbox,
    /// True if receiving is paused because too much input is waiting for the handshake threads.
    is_paused: bool,
    /// True if the stream has ended, but some of its input is still unprocessed.
    is_over: bool,
}

enum TlsStage {
    /// The client has sent nothing, or less than a record.
    Silent(Vec<u8>, Option<SocketAddr>),
    /// The handshake waits for the client.
    Shaking(Box<Handshake>),
    /// The handshake can continue, but the threads' queue is full.
    Ready(Box<Handshake>),
    /// A thread has the handshake. This holds the bytes that arrive meanwhile.
    Away(Vec<u8>),
    /// The handshake is complete.
    Open(EstablishedConnection),
    /// The last bytes are being sent, for at most [`CLOSE_MILLISECONDS`].
    Closing,
}

impl TlsClients {
    /// Creates a shard's empty set of connections. `endpoint` is `client` or `peer`, for the log, and `queue` leads
    /// to the handshake threads.
    pub(super) fn new(
        endpoint: &'static str,
        listeners: Arc<[ListenerSecurity]>,
        queue: HandshakeQueue,
        shards: usize,
    ) -> TlsClients {
        let silent_bytes_max = SILENT_BYTES_MAX / shards;
        TlsClients { endpoint, listeners, queue: Some(queue), silent_bytes_max, ..TlsClients::default() }
    }

    /// True if this listener accepts TLS, whether or not it also accepts plaintext.
    pub fn is_secure(&self, listener: usize) -> bool {
        self.listeners.get(listener).copied().unwrap_or_default() != ListenerSecurity::Plain
    }

    /// True if this connection is tracked here, because it uses TLS or has not yet shown whether it does.
    pub fn has(&self, key: SlabKey) -> bool {
        self.clients
            .get(key.slot())
            .is_some_and(|client| client.as_ref().is_some_and(|client| client.key == key))
    }

    /// Starts tracking a new connection of a listener that accepts TLS. `client` is its remote address, if it has one.
    pub fn accept(&mut self, key: SlabKey, listener: usize, client: Option<SocketAddr>, now: Monotonic) {
        if self.clients.len() <= key.slot() {
            self.clients.resize_with(key.slot() + 1, || None);
        }
        let stage = TlsStage::Silent(Vec::new(), client);
        let client = TlsConnection {
            key,
            listener,
            stage,
            outbox: EncryptedOutbox::default(),
            is_paused: false,
            is_over: false,
        };
        self.clients[key.slot()] = Some(Box::new(client));
        self.handshakes.push_back((now, key));
        self.silent.push_back((now, key));
        self.silent_live += 1;
        self.evict_silent_clients(now);
    }

    /// Closes the oldest clients that have not yet sent a whole TLS record, while there are too many such clients or
    /// they buffer too many bytes. A client that has just connected is closed only because of the byte limit.
    fn evict_silent_clients(&mut self, now: Monotonic) {
        while self.silent_live > SILENT_MAX || self.silent_bytes > self.silent_bytes_max {
            let Some((since, key)) = self.silent.front().copied() else { return };
            let is_silent = self.is_silent(key);
            let is_young = now.since(since) < Duration::from_millis(GRACE_MILLISECONDS);
            if is_silent && is_young && self.silent_bytes <= self.silent_bytes_max {
                return;
            }
            self.silent.pop_front();
            if is_silent {
                self.close(key);
            }
        }
    }

    /// Handles received bytes of one of these connections. They are decrypted in place once the connection is
    /// established, and buffered for the handshake before that.
    pub fn receive(&mut self, key: SlabKey, bytes: &mut [u8]) {
        let Some(client) = find(&mut self.clients, key) else { return };
        match &mut client.stage {
            TlsStage::Open(open) => {
                let mut plain = mem::take(&mut self.plain);
                let mut own = Vec::new();
                let RecordOutcome { is_over, error, .. } = open.receive(bytes, &mut plain, &mut own);
                if plain.is_empty() {
                    self.plain = plain;
                } else {
                    self.events.push_back(TlsEvent::Received(key, plain));
                }
                if let Some(own) = client.outbox.push(own, false) {
                    self.events.push_back(TlsEvent::Send(key, own));
                }
                if is_over {
                    self.events.push_back(TlsEvent::Ended(key, false));
                }
                if let Some(error) = error {
                    tracing::debug!(error = %error_text::of(&error), "a client TLS connection failed");
                    self.events.push_back(TlsEvent::Ended(key, true));
                }
            }
            TlsStage::Silent(input, _) => {
                input.extend_from_slice(bytes);
                self.silent_bytes += bytes.len();
                self.detect_protocol(key);
                self.evict_silent_clients(self.now);
            }
            TlsStage::Away(input) => {
                if buffer_during_handshake(input, bytes, &mut client.is_paused) {
                    self.events.push_back(TlsEvent::Pause(key));
                }
            }
            TlsStage::Shaking(handshake) => {
                handshake.input.extend_from_slice(bytes);
                if has_record(&handshake.input) {
                    self.submit_handshake(key);
                }
            }
            TlsStage::Ready(handshake) => {
                if buffer_during_handshake(&mut handshake.input, bytes, &mut client.is_paused) {
                    self.events.push_back(TlsEvent::Pause(key));
                }
            }
            TlsStage::Closing => {}
        }
    }

    /// Examines a client's first bytes, and starts the handshake once they are a whole TLS record. A plaintext
    /// client is rejected, unless the listener accepts both: then it is passed to the session and no longer tracked
    /// here.
    fn detect_protocol(&mut self, key: SlabKey) {
        let Some(client) = find(&mut self.clients, key) else { return };
        let TlsStage::Silent(input, address) = &mut client.stage else { return };
        let is_plain = !looks_like_tls(input);
        if !is_plain && !has_record(input) {
            return;
        }
        let (input, address) = (mem::take(input), *address);
        self.silent_live -= 1;
        self.silent_bytes -= input.len();
        if !is_plain {
            client.stage =
                TlsStage::Shaking(Box::new(Handshake { key, client: address, input, connection: None }));
            return self.submit_handshake(key);
        }
        if self.listeners[client.listener] == ListenerSecurity::Both {
            let listener = client.listener;
            self.clients[key.slot()] = None;
            self.events.push_back(TlsEvent::Accepted { key, listener, common_name: None });
            self.events.push_back(TlsEvent::Received(key, input));
            return;
        }
        log_rejection(
            self.endpoint,
            address,
            "tls: first record does not look like a TLS handshake".to_owned().into(),
        );
        let response = if looks_like_http(&input) { HTTP_TO_HTTPS } else { b"" };
        if let Some(response) = client.outbox.push(response.to_vec(), false) {
            self.events.push_back(TlsEvent::Send(key, response));
        }
        self.end(key);
    }

    /// Passes a connection's handshake to the handshake threads, or queues it here if they are at their limit.
    fn submit_handshake(&mut self, key: SlabKey) {
        let queue = self.queue.as_mut().expect("a listener with TLS has threads for it");
        let Some(client) = find(&mut self.clients, key) else {
            return;
        };
        let stage = mem::replace(&mut client.stage, TlsStage::Away(Vec::new()));
        let (TlsStage::Shaking(handshake) | TlsStage::Ready(handshake)) = stage else {
            // The connection was ended while it waited for a thread.
            client.stage = stage;
            return;
        };
        if let Err(handshake) = queue.send(handshake) {
            client.stage = TlsStage::Ready(handshake);
            self.ready.push_back(key);
        }
    }

    /// Collects the results of the handshake threads, submits queued handshakes, and closes connections that have timed
    /// out. Call this once per event loop iteration.
    pub fn turn(&mut self, now: Monotonic) {
        self.now = now;
        while let Some((handshake, step)) = self.queue.as_mut().and_then(HandshakeQueue::receive) {
            self.handle_handshake_step(handshake, step);
        }
        while self.queue.as_ref().is_some_and(HandshakeQueue::has_space) {
            let Some(key) = self.ready.pop_front() else { break };
            self.submit_handshake(key);
        }
        // Entries of clients that have sent something meanwhile must not pile up.
        while self.silent.front().is_some_and(|(_, key)| !self.is_silent(*key)) {
            self.silent.pop_front();
        }
        let timeout = Duration::from_secs(HANDSHAKE_SECONDS);
        while let Some((since, key)) = self.handshakes.front().copied() {
            let is_shaking = self.get(key).is_some_and(TlsConnection::is_handshaking);
            if is_shaking && now.since(since) < timeout {
                break;
            }
            self.handshakes.pop_front();
            if is_shaking {
                self.close(key);
            }
        }
        while let Some((since, key)) = self.closing.front().copied() {
            let is_closing = matches!(self.get(key), Some(TlsConnection { stage: TlsStage::Closing, .. }));
            if is_closing && now.since(since) < Duration::from_millis(CLOSE_MILLISECONDS) {
                break;
            }
            self.closing.pop_front();
            if is_closing {
                self.close(key);
            }
        }
    }

    /// When [`TlsClients::turn`] has to be called, unless something else happens before.
    #[inline]
    pub fn next_timeout(&self) -> Option<Monotonic> {
        let handshake =
            self.handshakes.front().map(|(since, _)| *since + Duration::from_secs(HANDSHAKE_SECONDS));
        let closing =
            self.closing.front().map(|(since, _)| *since + Duration::from_millis(CLOSE_MILLISECONDS));
        handshake.into_iter().chain(closing).min()
    }

    /// Sends the output of a handshake that a thread has returned. Then it continues the handshake, accepts the
    /// client or rejects it. Bytes that arrived meanwhile are processed, and paused receiving resumes.
    fn handle_handshake_step(&mut self, mut handshake: Box<Handshake>, step: HandshakeStep) {
        let key = handshake.key;
        let Some(client) = find(&mut self.clients, key) else {
            return;
        };
        let TlsStage::Away(meanwhile) = &mut client.stage else { return };
        let meanwhile = mem::take(meanwhile);
        if mem::take(&mut client.is_paused) {
            self.events.push_back(TlsEvent::Resume(key));
        }
        if let Some(output) = client.outbox.push(step.output, false) {
            self.events.push_back(TlsEvent::Send(key, output));
        }
        match step.state {
            HandshakeState::Waiting => {
                handshake.input.extend_from_slice(&meanwhile);
                let can_go_on = !meanwhile.is_empty() && has_record(&handshake.input);
                client.stage = TlsStage::Shaking(handshake);
                if can_go_on {
                    self.submit_handshake(key);
                } else if client.is_over {
                    self.close(key);
                }
            }
            HandshakeState::Done { plain, is_over, common_name } => {
                let connection = handshake.connection.take().expect("it is done");
                client.stage = TlsStage::Open(EstablishedConnection::new(connection, handshake.input));
                let (listener, is_over) = (client.listener, is_over || client.is_over);
                self.events.push_back(TlsEvent::Accepted { key, listener, common_name });
                if !plain.is_empty() {
                    self.events.push_back(TlsEvent::Received(key, plain));
                }
                if !meanwhile.is_empty() {
                    let mut meanwhile = meanwhile;
                    self.receive(key, &mut meanwhile);
                }
                if is_over {
                    self.events.push_back(TlsEvent::Ended(key, false));
                }
            }
            HandshakeState::Failed(failure) => {
                log_rejection(self.endpoint, handshake.client, failure);
                self.end(key);
            }
        }
    }

    /// Encrypts outgoing application data. Returns the bytes to send now, or `None` if they are queued behind the
    /// in-flight send or the connection is not established. [`TlsEvent::Sent`] reports when they have been sent.
    pub fn seal<'a>(
        &mut self,
        key: SlabKey,
        pieces: impl Iterator<Item = &'a [u8]> + Clone,
    ) -> Option<Vec<u8>> {
        let client = find(&mut self.clients, key)?;
        let TlsStage::Open(open) = &mut client.stage else { return None };
        let sealed = open.seal(pieces, &mut self.plain);
        self.plain.clear();
        match sealed {
            Ok(sealed) => client.outbox.push(sealed, true),
            // This happens after 2^24 records with TLS 1.2. The client has to connect again.
            Err(last) => {
                self.events.push_back(TlsEvent::Ended(key, true));
                client.outbox.push(last, false)
            }
        }
    }

    /// Handles the completion of the connection's in-flight send: sends the queued records or finishes a graceful
    /// close, and emits `TlsEvent::Sent` if application data was sent.
    pub fn sent(&mut self, key: SlabKey) {
        let Some(client) = find(&mut self.clients, key) else { return };
        let (next, is_for_session) = client.outbox.sent();
        if let Some(next) = next {
            self.events.push_back(TlsEvent::Send(key, next));
        } else if matches!(client.stage, TlsStage::Closing) {
            return self.close(key);
        }
        if is_for_session {
            self.events.push_back(TlsEvent::Sent(key));
        }
    }

    /// Handles EOF from a client or, with `is_broken`, a failure of its connection. Returns true if the handshake
    /// was complete, so that the caller must notify the session.
    pub fn ended(&mut self, key: SlabKey, is_broken: bool) -> bool {
        let Some(client) = find(&mut self.clients, key) else { return false };
        match &client.stage {
            TlsStage::Open(_) => return true,
            // A request may have arrived together with the end of the handshake.
            TlsStage::Ready(_) | TlsStage::Away(_) if !is_broken => {
                client.is_over = true;
                return false;
            }
            TlsStage::Silent(..) | TlsStage::Shaking(_) | TlsStage::Ready(_) | TlsStage::Away(_) => {
                let error = if is_broken { "connection reset by peer" } else { "EOF" };
                tracing::debug!(error, "rejected connection on {} endpoint", self.endpoint);
            }
            TlsStage::Closing => {}
        }
        self.close(key);
        false
    }

    /// Closes a connection gracefully, with close_notify if it is established.
    pub fn end(&mut self, key: SlabKey) {
        let Some(client) = find(&mut self.clients, key) else { return };
        let mut last = Vec::new();
        if let TlsStage::Open(open) = &mut client.stage {
            open.close(&mut last);
        }
        client.stage = TlsStage::Closing;
        self.closing.push_back((self.now, key));
        if let Some(last) = client.outbox.push(last, false) {
            self.events.push_back(TlsEvent::Send(key, last));
        }
        if client.outbox.is_empty() {
            self.close(key);
        }
    }

    /// Drops the connection's state, and emits `TlsEvent::Close` so that the loop closes it without sending
    /// anything more.
    fn close(&mut self, key: SlabKey) {
        if self.forget(key) {
            self.events.push_back(TlsEvent::Close(key));
        }
    }

    /// Drops the state of a connection without emitting an event. Returns false if it was not tracked here.
    pub fn forget(&mut self, key: SlabKey) -> bool {
        if !self.has(key) {
            return false;
        }
        if let Some(TlsStage::Silent(input, _)) = self.clients[key.slot()].take().map(|client| client.stage) {
            self.silent_live -= 1;
            self.silent_bytes -= input.len();
        }
        true
    }

    /// True if there are events to handle.
    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// True while events are pending, or some connections are still sending their last bytes.
    pub fn has_pending_closes(&self) -> bool {
        let is_closing = |client: &&TlsConnection| matches!(client.stage, TlsStage::Closing);
        self.has_events()
            || self.clients.iter().flatten().map(|client| &**client).any(|client| is_closing(&client))
    }

    /// The next event.
    #[inline]
    pub fn poll(&mut self) -> Option<TlsEvent> {
        self.events.pop_front()
    }

    /// Takes back the buffer of a [`TlsEvent::Received`].
    pub fn recycle(&mut self, mut plain: Vec<u8>) {
        plain.clear();
        if plain.capacity() <= KEPT_BYTES {
            self.plain = plain;
        }
    }

    /// True if the client has not yet sent a whole TLS record.
    fn is_silent(&self, key: SlabKey) -> bool {
        matches!(self.get(key), Some(TlsConnection { stage: TlsStage::Silent(..), .. }))
    }

    fn get(&self, key: SlabKey) -> Option<&TlsConnection> {
        self.clients.get(key.slot())?.as_deref().filter(|client| client.key == key)
    }
}

impl TlsConnection {
    /// True until the handshake is over, even if the client has sent nothing yet.
    fn is_handshaking(&self) -> bool {
        matches!(
            self.stage,
            TlsStage::Silent(..) | TlsStage::Shaking(_) | TlsStage::Ready(_) | TlsStage::Away(_)
        )
    }
}

/// Finds a client. The key of a closed connection never finds the one that has reused its slot.
fn find(clients: &mut [Option<Box<TlsConnection>>], key: SlabKey) -> Option<&mut TlsConnection> {
    clients.get_mut(key.slot())?.as_deref_mut().filter(|client| client.key == key)
}

/// Appends to `input` the bytes that a client sends while its handshake waits for a thread. When `input` first
/// exceeds its limit, this sets `is_paused` and returns true, and the caller must pause receiving.
fn buffer_during_handshake(input: &mut Vec<u8>, bytes: &[u8], is_paused: &mut bool) -> bool {
    input.extend_from_slice(bytes);
    input.len() > HANDSHAKE_BYTES_MAX && !mem::replace(is_paused, true)
}

/// Logs a warning about a rejected connection. Repeated warnings about the same peer are rate-limited.
fn log_rejection(endpoint: &str, client: Option<SocketAddr>, TlsFailure { error, advice }: TlsFailure) {
    // A rejected member retries several times a second.
    static REPEATS: RepeatedWarnings = RepeatedWarnings::new();
    let reason = format!("{endpoint} {:?} {error}", client.map(|client| client.ip()));
    let repeated = if endpoint == "peer" { REPEATS.admit(reason, Clock.now()) } else { Some(0) };
    let Some(repeated) = repeated else { return };
    let remote_addr = client.map(|client| client.to_string()).unwrap_or_default();
    let repeated = (repeated > 0).then_some(repeated);
    tracing::warn!(%remote_addr, server_name = "", %error, repeated, what_to_do = advice, "rejected connection on {endpoint} endpoint");
}

/// The size of a record header: type, version and length.
const RECORD_HEAD_BYTES: usize = 5;

/// The largest record that the protocol allows, in bytes.
const RECORD_BYTES_MAX: usize = 16_384 + 2_048;

/// True if `input` begins with a whole TLS record, or with the header of one that is too long to be valid. Either way,
/// a handshake thread can make progress.
fn has_record(input: &[u8]) -> bool {
    let Some(&[_, _, _, high, low]) = input.first_chunk::<RECORD_HEAD_BYTES>() else { return false };
    let length = usize::from(u16::from_be_bytes([high, low]));
    length > RECORD_BYTES_MAX || input.len() >= RECORD_HEAD_BYTES + length
}

/// Go's response to plaintext HTTP on a TLS port.
const HTTP_TO_HTTPS: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

fn looks_like_http(input: &[u8]) -> bool {
    [&b"GET /"[..], b"HEAD ", b"POST ", b"PUT /", b"OPTIO"].iter().any(|start| input.starts_with(start))
}
