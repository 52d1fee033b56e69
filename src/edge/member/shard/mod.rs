//! A core's event loop. Each turn waits for completions, passes them to `pure`, sends its output, and wakes other
//! cores. It makes no decisions.
//!
//! Owns: one `Io`, the parts of this core (a shard, the sequencer, or both), and its ends of the lines to
//! other cores.
//! Always true: the view that serves a request is loaded after the request's bytes were received. A failed WAL
//! write ends the process before any further completion is handled. A core is woken after its message was queued,
//! never before.
//! Not here: the meaning of bytes, and of Raft's terms.
//!
//! An idle core sleeps until it is woken:
//! - Requests wake the first core, and replies wake their shard.
//! - A new revision wakes every shard that has synced watchers. To avoid a lost wakeup, a shard announces that it has
//!   watchers before it loads its last view and sleeps.
//! - All shards wake after a compaction or a change to users or roles, when the member loses or finds a leader, and
//!   when it falls behind or catches up.
//! - A reader that finishes wakes no thread. The first core polls instead, after 1 ms for an epoch and after 20 ms for
//!   a pinned revision.
//!
//! Turns are longer during a write burst or while a follower catches up, when each can receive, write and apply about
//! 4 MiB. Smaller batches would reduce throughput on slow disks. They are also longer on a shard whose watchers lag,
//! because it serves more of them per turn. `tests/turns.py` counts the instructions of the longest turns.

mod agenda;
pub mod assemble;
mod control;
mod first;
mod http;
mod links;
mod load;
mod placement;
mod reachability;
mod reports;
mod scrape;
mod secure;
mod sequencer;
mod slot;
mod snapshots;
#[cfg(test)]
mod tests;

#[cfg(all(test, etchd_loom))]
mod loom {
    mod tests;
}

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub use assemble::CoreParts;
pub use first::{ExternalPredicate, FirstCore};
pub use links::PeerLinks;
pub use sequencer::SequencerDriver;
pub use slot::ShardSlot;

use self::agenda::TurnAgenda;
use self::control::{ControlChannel, CoreChannel, StopMode, ToFirst, ToOther};
use self::http::HttpRequests;
use self::load::CoreLoad;
use self::placement::FIRST;
use self::reports::UnexpectedTlsWarning;
use crate::status::metrics::ShardCounts;
use crate::traces;
use etchd_clients::front::{ClientFrontend, ConnectionAction, RemotePeer, RequestRecords};
use etchd_platform::io::{Completion, ConnId, Io, SendPieces, Waker};
use etchd_platform::os::memory::MemoryGauge;
use etchd_platform::os::{background, heap, system};
use etchd_platform::tls;
use etchd_protocol::session::{ClientLimit, ResponsePiece, SharedBytes, Transmit, TransmitPart};
use etchd_sequencer::node::{FatalError, FromSequencer, NodeEvent, ToSequencer, View};
use etchd_state::usage::PeriodCounters;
use etchd_stdx::histogram::Histogram;
use etchd_stdx::limits;
use etchd_stdx::mesh::{EpochReader, MailboxReceiver, MailboxSender};
use etchd_stdx::time::Monotonic;

/// How many sends to clients may precede a commit's announcement to the peers. More would delay the other members'
/// clients.
const SENDS_BEFORE_COMMITS: usize = 2;

/// A shard: its clients, and its connection to the sequencer.
pub struct Shard {
    /// The clients of this shard.
    pub front: ClientFrontend,
    /// The published view, with the epoch slot of this shard.
    pub views: EpochReader<View>,
    /// Requests to the sequencer. Its capacity covers all of the shard's credits.
    requests: MailboxSender<ToSequencer>,
    /// Replies from the sequencer. Its capacity covers all of the shard's credits.
    replies: MailboxReceiver<FromSequencer>,
    /// The slot in which this shard announces its state.
    slot: ShardSlot,
    /// The slots of all shards.
    slots: Arc<[ShardSlot]>,
    /// The number of watches that was announced last.
    watches: usize,
    /// The number of connections that were ever adopted.
    adopted: u64,
    http: HttpRequests,
    foreign: UnexpectedTlsWarning,
    /// Measures the memory, as [`CoreWiring::measures_memory`](assemble::CoreWiring::measures_memory) says.
    memory: Option<MemoryGauge>,
}

/// Whether this is the first core or another one.
enum CoreRole<S> {
    First(Box<FirstCore<S>>),
    Other(ControlChannel<S>),
}

impl<S> CoreRole<S> {
    /// The first core's parts. Panics on any other core.
    fn first(&mut self) -> &mut FirstCore<S> {
        let CoreRole::First(first) = self else {
            unreachable!("only the first core has listeners, files and links")
        };
        first
    }
}

/// Why an event loop has ended.
#[derive(Debug)]
pub enum LoopExit {
    /// A stop was requested, and its clients are drained.
    Requested,
    /// The other members report that this one was removed from the cluster.
    Removed,
    /// The member cannot continue, because of its data or its version.
    Fatal(FatalError),
    /// A WAL write failed. The exit code is 74.
    LogFailed(std::io::Error),
    /// A snapshot that Raft has accepted could not be installed. The exit code is 74.
    InstallFailed(std::io::Error),
}

/// The event loop of one core, with a shard, the sequencer, or both.
pub struct EventLoop<I: Io> {
    io: I,
    core: usize,
    /// `None` for a first core that only runs the sequencer.
    shard: Option<Shard>,
    role: CoreRole<I::Socket>,
    /// The TLS layer between the sockets and the sessions of this core's clients.
    secure: tls::TlsClients,
    /// The wakers of all cores, and whether each core must be woken. This core's own flag lets its shard and its
    /// sequencer schedule each other.
    wakers: Vec<Waker>,
    to_wake: Vec<bool>,
    completions: Vec<Completion<I::Socket>>,
    pieces: SendPieces,
    transmit: Transmit,
    /// While the core stops: the time at which the remaining connections are closed.
    stop_by: Option<Monotonic>,
    /// The times at which the shard and the sequencer need a turn, if nothing else happens.
    shard_due: Option<Monotonic>,
    sequencer_due: Option<Monotonic>,
    load: CoreLoad,
    /// The time from the end of each wait to the end of its turn.
    turn_seconds: Histogram,
    /// True if the loop polls instead of sleeping.
    polls: bool,
}

/// The grace period in which clients can close their connections at shutdown.
const DRAIN: Duration = Duration::from_secs(limits::http2::DRAIN_SECONDS);

impl<I: Io> EventLoop<I> {
    /// Creates a core's loop. `wakers` are those of all cores, including this one.
    pub fn new(io: I, parts: CoreParts<I::Socket>, wakers: Vec<Waker>) -> EventLoop<I> {
        let CoreParts { core, mut shard, role, secure, usage_stats, polls } = parts;
        if let Some(shard) = &mut shard {
            shard.http.waker = Some(io.waker());
            shard.http.usage_stats = Arc::clone(&usage_stats);
        }
        let secure = secure.map(|secure| secure.clients(io.waker())).unwrap_or_default();
        let transmit = Transmit::new(limits::shard::SEND_BYTES_MAX, limits::shard::SEND_PIECES_MAX);
        EventLoop {
            io,
            core,
            shard,
            role,
            secure,
            to_wake: vec![false; wakers.len()],
            wakers,
            completions: Vec::new(),
            pieces: SendPieces::default(),
            transmit,
            stop_by: None,
            shard_due: None,
            sequencer_due: None,
            load: CoreLoad::new(usage_stats),
            turn_seconds: ShardCounts::none().turn_seconds,
            polls,
        }
    }

    /// The I/O backend.
    pub fn io(&mut self) -> &mut I {
        &mut self.io
    }

    /// The driver of Raft, the WAL and the store. Panics on any core but the first.
    pub fn sequencer(&mut self) -> &mut SequencerDriver {
        &mut self.role.first().sequencer
    }

    /// The reader of the state snapshots that the sequencer publishes. Panics on any core but the first.
    #[cfg(any(test, feature = "internals"))]
    pub fn views(&mut self) -> &mut EpochReader<View> {
        &mut self.role.first().views
    }

    /// The shard, if this core serves clients.
    #[cfg(any(test, feature = "internals"))]
    pub fn shard(&mut self) -> Option<&mut Shard> {
        self.shard.as_mut()
    }

    /// The text of the metrics with the counters of this core only. Only for the first core.
    #[cfg(any(test, feature = "testing"))]
    pub fn metrics(&mut self) -> String {
        let counts = core_counts(self.shard.as_ref(), &self.turn_seconds);
        crate::status::metrics::render(&self.role.first().metric_sources(counts), None)
    }

    /// Runs until a stop is requested or the member fails.
    pub fn run(&mut self) -> LoopExit {
        let mut busy = true;
        let turns = || loop {
            match self.turn(busy) {
                Ok(more) => busy = more,
                Err(stopped) => return stopped,
            }
        };
        heap::with_free_lists(|| background::with_loop(turns))
    }

    /// Runs one iteration of the event loop. With `busy`, work is left over, so it does not wait for I/O completions.
    /// Returns the value of `busy` for the next iteration.
    ///
    /// # Errors
    /// Returns the reason if the loop ends.
    pub fn turn(&mut self, busy: bool) -> Result<bool, LoopExit> {
        let timeout = if busy { Some(Duration::ZERO) } else { self.until_next_timeout() };
        let mut completions = std::mem::take(&mut self.completions);
        let due = timeout.map(|timeout| self.io.now() + timeout);
        if self.polls {
            busy_poll(&mut self.io, due, &mut completions);
        } else {
            self.io.wait(timeout, &mut completions);
        }
        let now = self.io.now();
        let is_due = due.is_some_and(|due| due <= now) || self.load.is_due(now) || self.stop_by.is_some();
        let mut agenda = if is_due {
            TurnAgenda::ALL
        } else {
            TurnAgenda::of(&completions, |conn| self.is_peer_connection(conn))
        };
        if agenda.shard {
            self.sample_machine_state(now);
        }
        if let CoreRole::First(first) = &mut self.role {
            first
                .sequencer
                .node
                .handle_event(NodeEvent::KeepAlivesHeld(self.load.usage_stats.holds_keepalives()), now);
            first.report_if_blocked(self.io.blocked(), due.map_or(Duration::ZERO, |due| now.since(due)), now);
        }
        for completion in completions.drain(..) {
            self.dispatch_completion(completion, now)?;
        }
        self.completions = completions;
        if self.load.is_due(now) {
            self.report_usage(now);
        }
        if agenda.shard {
            self.handle_control_messages(now);
            self.advance_tls_handshakes(now);
            self.forward_requests();
        }
        // This core's own flag is set when its shard has sent a request, and again below when its sequencer has a
        // reply or a view for the shard.
        agenda.sequencer |= std::mem::take(&mut self.to_wake[self.core]);
        let mut busy = self.turn_sequencer(agenda, now);
        if !agenda.shard && self.to_wake[self.core] {
            agenda.shard = true;
            self.sample_machine_state(now);
        }
        if agenda.shard {
            // Start the disk and the other cores first, so that they work during this shard's turn.
            self.wake_others();
            self.io.submit();
            busy |= self.turn_shard(now);
        }
        busy |= self.announce_commits(now);
        if agenda.shard {
            busy |= self.end_shard_turn(now);
        }
        if self.advance_shutdown(now) {
            return Err(LoopExit::Requested);
        }
        busy |= self.end_first_core_turn()?;
        self.wake_others();
        if !busy {
            self.update_deadlines(agenda, now);
        }
        self.turn_seconds.observe_duration(self.io.since_wait());
        Ok(busy)
    }

    /// Lets the frontend sample the clocks and the memory left for responses. See
    /// [`ClientFrontend::sample_machine_state`].
    fn sample_machine_state(&mut self, now: Monotonic) {
        let (Some(shard), io) = (&mut self.shard, &self.io) else { return };
        shard.front.sample_machine_state(
            || io.unix_time().as_secs(),
            || io.cpu_time(),
            || io.run_queue_waits(),
            || shard.memory.as_mut().map_or(u64::MAX, |gauge| gauge.response_budget(now)),
            now,
        );
    }

    /// Ends the shard's turn: gathers metrics, forwards requests to the sequencer, sends responses, and continues
    /// long reads. Returns true if more work is ready.
    fn end_shard_turn(&mut self, now: Monotonic) -> bool {
        self.gather_metrics(now);
        let mut busy = self.shard.as_ref().is_some_and(|shard| shard.http.needs_metrics_round());
        self.forward_requests();
        if self.shard.as_mut().is_some_and(|shard| shard.front.should_skip_long_reads()) {
            busy |= self.submit_sends(limits::shard::SEND_BYTES_PER_TURN);
            busy |= self.has_long_reads();
        } else {
            busy |= self.continue_long_reads();
            busy |= self.submit_sends(0);
        }
        self.submit_fetches();
        self.announce_connections();
        busy
    }

    /// On the first core, fails if the member was removed or has a fatal error, and returns true if the sequencer
    /// has requests left. Returns false on other cores.
    fn end_first_core_turn(&mut self) -> Result<bool, LoopExit> {
        let CoreRole::First(first) = &mut self.role else { return Ok(false) };
        if first.sequencer.is_removed {
            return Err(LoopExit::Removed);
        }
        if let Some(invalid) = first.sequencer.node.status().fatal_error() {
            return Err(LoopExit::Fatal(invalid.clone()));
        }
        Ok(first.sequencer.has_requests())
    }

    /// Recomputes the next timeout of the shard and of the sequencer, for whichever of them `agenda` ran in this turn.
    fn update_deadlines(&mut self, agenda: TurnAgenda, now: Monotonic) {
        if agenda.shard {
            let front = self.shard.as_ref().and_then(|shard| shard.front.next_timeout());
            self.shard_due = [front, self.secure.next_timeout()].into_iter().flatten().min();
        }
        if let CoreRole::First(first) = &self.role
            && (agenda.sequencer || agenda.links)
        {
            let node = if agenda.sequencer { first.sequencer.next_timeout(now) } else { self.sequencer_due };
            let links = first.sequencer.links.as_ref().map(PeerLinks::next_timeout);
            self.sequencer_due = [node, links].into_iter().flatten().min();
        }
    }

    /// How long an idle turn may wait for completions. `None` means indefinitely.
    pub fn until_next_timeout(&self) -> Option<Duration> {
        let next = [self.sequencer_due, self.shard_due, self.stop_by].into_iter().flatten().min()?;
        Some(next.since(self.io.now()))
    }

    /// Passes a completion to the peer links, the TLS layer, the shard or the sequencer. A wakeup begins the
    /// shutdown if one was requested. Fails if a WAL write, a file job or a snapshot install has failed.
    fn dispatch_completion(
        &mut self,
        completion: Completion<I::Socket>,
        now: Monotonic,
    ) -> Result<(), LoopExit> {
        match completion {
            Completion::Incoming { socket, listener } => self.accept(socket, listener, now),
            Completion::Received { conn, mut bytes } if self.is_peer_connection(conn) => {
                self.with_links(|links, io| links.receive(io, conn, &mut bytes, now));
            }
            Completion::Closed { conn, cause } if self.is_peer_connection(conn) => {
                self.with_links(|links, io| links.handle_socket_closed(io, conn, cause.is_break(), now));
            }
            Completion::Sent { conn } if self.is_peer_connection(conn) => {
                self.with_links(|links, io| links.handle_sent(io, conn, now))
            }
            Completion::Dialled { token, result } => {
                self.with_links(|links, io| links.handle_dialled(io, token, result, now));
            }
            // A core without clients gets these for a peer connection that was just closed.
            Completion::Received { .. } | Completion::Closed { .. } | Completion::Sent { .. }
                if self.shard.is_none() => {}
            Completion::Received { conn, bytes } if self.secure.has(conn.0) => {
                self.receive_tls(conn, bytes, now);
            }
            Completion::Received { conn, bytes } => {
                self.serving_shard().with_front(|front, view| front.handle_bytes(conn.0, &bytes, view, now));
            }
            Completion::Closed { conn, cause } => {
                let at_once = cause.is_break();
                if self.secure.has(conn.0) {
                    self.handle_tls_socket_closed(conn, at_once, now);
                } else if self.serving_shard().handle_closed(conn, at_once, now) {
                    self.io.close(conn);
                }
            }
            Completion::Sent { conn } if self.secure.has(conn.0) => {
                self.secure.sent(conn.0);
                self.handle_tls_events(now);
            }
            Completion::Sent { conn } => {
                self.serving_shard().with_front(|front, view| front.handle_sent(conn.0, view, now));
            }
            Completion::LogWritten { token, buffer } => {
                self.sequencer().handle_log_written(token, &buffer, now)
            }
            Completion::LogFailed { token, error } => self.sequencer().handle_log_failed(token, error)?,
            Completion::FileDone { token, result, writes } => {
                self.sequencer().record_write_durations(&writes);
                self.sequencer().handle_file_done(token, result, now)?;
            }
            Completion::CredentialDone { token, result } => {
                let done = |front: &mut ClientFrontend, view: &View| {
                    front.handle_credential_done(token, result, view, now);
                };
                self.serving_shard().with_front(done);
            }
            Completion::Woken => {
                if let (CoreRole::First(first), None) = (&mut self.role, self.stop_by)
                    && first.has_to_stop.as_mut().is_some_and(|has_to_stop| has_to_stop())
                {
                    let is_alone = first.sequencer.node.status().is_last_member();
                    // With peers, close the listeners, so that clients fail over.
                    if is_alone && first.sequencer.keeps_listeners {
                        self.io.keep_listeners();
                    } else {
                        self.io.stop_accepting();
                    }
                    self.begin_to_stop(now, StopMode { within: DRAIN, is_alone });
                }
            }
        }
        Ok(())
    }

    /// True for connections to and from other members.
    fn is_peer_connection(&self, conn: ConnId) -> bool {
        matches!(&self.role, CoreRole::First(first) if first.sequencer.links.as_ref().is_some_and(|links| links.has(conn)))
    }

    /// Calls `act` with the peer connections and the I/O backend. Panics on a core without peer connections.
    fn with_links(&mut self, act: impl FnOnce(&mut PeerLinks, &mut I)) {
        act(self.role.first().sequencer.links(), &mut self.io);
    }

    /// This core's shard. Panics if the core serves no clients.
    fn serving_shard(&mut self) -> &mut Shard {
        self.shard.as_mut().expect("only a serving core has connections")
    }

    /// Accepts a peer connection, or assigns a new client to a shard. `listener` is an index into all listeners, of
    /// which the peer listeners come first.
    fn accept(&mut self, socket: I::Socket, listener: usize, now: Monotonic) {
        let first = self.role.first();
        let Some(listener) = listener.checked_sub(first.peer_listeners) else {
            return first.sequencer.links().accept(&mut self.io, socket, listener, now);
        };
        if let Some(socket) = first.assign_client(socket, listener, &mut self.to_wake, now) {
            self.adopt(socket, listener, now);
        }
    }

    /// Starts serving a client on this core. With TLS, the frontend sees the client only after the handshake.
    fn adopt(&mut self, socket: I::Socket, listener: usize, now: Monotonic) {
        let conn = self.io.adopt(socket);
        self.serving_shard().adopted += 1;
        if self.secure.is_secure(listener) {
            let client = self.io.peer_address(conn);
            return self.secure.accept(conn.0, listener, client, now);
        }
        let peer = self.remote_peer(conn, None, false);
        self.serving_shard().front.handle_accepted(conn.0, listener, peer, now);
    }

    /// Describes a client connection for the frontend. `common_name` is from the client's TLS certificate, if any.
    fn remote_peer(&mut self, conn: ConnId, common_name: Option<Arc<str>>, is_encrypted: bool) -> RemotePeer {
        let server = if traces::is_started() { self.io.local_address(conn) } else { None };
        let is_local = self.io.is_local(conn);
        RemotePeer {
            common_name,
            address: self.io.peer_address(conn).map(|address| address.ip().to_canonical().to_string().into()),
            is_local,
            is_encrypted,
            server: server.map(|server| (server.ip().to_string().into(), server.port())),
        }
    }

    /// Starts draining the clients of all cores.
    fn begin_to_stop(&mut self, now: Monotonic, stop: StopMode) {
        self.stop_by = Some(now + stop.within);
        if let Some(shard) = &mut self.shard {
            shard.front.drain(stop.is_alone, now);
        }
        if let CoreRole::First(first) = &mut self.role {
            first.sequencer.node.handle_event(NodeEvent::Stopping, now);
            first.stop_others(stop, &mut self.to_wake);
        }
    }

    /// Handles the messages of other cores.
    fn handle_control_messages(&mut self, now: Monotonic) {
        loop {
            let message = match &mut self.role {
                CoreRole::First(first) => return first.receive_control_messages(),
                CoreRole::Other(channel) => channel.receiver.receive(),
            };
            match message {
                None => return,
                Some(ToOther::Connection { socket, listener }) => self.adopt(socket, listener, now),
                Some(ToOther::Report) => {
                    let counts = core_counts(self.shard.as_ref(), &self.turn_seconds);
                    self.send_to_first(ToFirst::Counts(Box::new(counts)));
                }
                Some(ToOther::Metrics(sources)) => self.serving_shard().http.render(sources, now),
                Some(ToOther::Stop(stop)) => self.begin_to_stop(now, stop),
            }
        }
    }

    fn send_to_first(&mut self, message: ToFirst) {
        let CoreRole::Other(channel) = &mut self.role else {
            unreachable!("the first core tells itself nothing")
        };
        channel.send(message);
        self.to_wake[FIRST] = true;
    }

    /// Adds this core's load to the member's usage statistics.
    fn report_usage(&mut self, now: Monotonic) {
        let disk = if let CoreRole::First(first) = &self.role { Some(&first.sequencer.disk) } else { None };
        let (core, (cpu, log)) = (self.core, self.load.take(self.io.cpu_time(), disk, now));
        match &mut self.shard {
            Some(shard) => shard.with_front(|front, view| front.report_usage(core, cpu, log, view, now)),
            None => _ = self.load.usage_stats.add(core, cpu, PeriodCounters::of_log(log), &[], now),
        }
    }

    /// Submits the shard's pending credential jobs, queues its requests for the sequencer, and marks the sequencer's
    /// core to be woken.
    fn forward_requests(&mut self) {
        let Some(shard) = &mut self.shard else { return };
        while let Some((token, job)) = shard.front.poll_credential_job() {
            self.io.credential_job(token, job);
        }
        while let Some(request) = shard.front.poll_request() {
            let sent = shard.requests.send(request);
            assert!(sent.is_ok(), "a shard stays within its credits");
            self.to_wake[FIRST] = true;
        }
    }

    /// Starts the disk reads for values that the shard's requests need but that are not in memory.
    fn submit_fetches(&mut self) {
        while let Some(fetch) = self.shard.as_mut().and_then(|shard| shard.front.poll_fetch()) {
            self.io.fetch(fetch);
        }
    }

    /// Runs the whole sequencer, or only its peer connections, as `agenda` says. Returns true if more work is ready.
    fn turn_sequencer(&mut self, agenda: TurnAgenda, now: Monotonic) -> bool {
        let CoreRole::First(first) = &mut self.role else { return false };
        if agenda.sequencer {
            first.sequencer.turn(&mut self.io, now, &first.slots, &mut self.to_wake)
        } else {
            agenda.links && first.sequencer.turn_links(&mut self.io, now)
        }
    }

    /// Delivers the sequencer's replies and newly published state to this core's clients. Returns true if more work is
    /// ready.
    fn turn_shard(&mut self, now: Monotonic) -> bool {
        let Some(shard) = &mut self.shard else { return false };
        let is_interested = shard.front.needs_every_revision();
        shard.slot.announce_interest(is_interested);
        let busy = shard.run_turn(now);
        // If the first watcher arrived in this turn, it arrived after the interest was announced. Another
        // turn is needed then.
        busy || (!is_interested && shard.front.needs_every_revision())
    }

    /// Sends the peers the commit index updates that the sequencer deferred. The first client responses go out before
    /// them, because each send takes tens of microseconds on a CPU that has just woken. Returns true if the sequencer
    /// has more work.
    fn announce_commits(&mut self, now: Monotonic) -> bool {
        let CoreRole::First(first) = &mut self.role else { return false };
        if !std::mem::take(&mut first.sequencer.owes_commits) {
            return false;
        }
        self.wake_others();
        self.submit_some_sends(SENDS_BEFORE_COMMITS, 0);
        self.io.submit();
        self.role.first().sequencer.turn_links(&mut self.io, now)
    }

    /// Advances a metrics scrape, which needs the summed counters of all cores. Any other core requests the sum from
    /// the first core. The first core collects it, and starts rendering if its own clients are waiting.
    fn gather_metrics(&mut self, now: Monotonic) {
        let wants = self.shard.as_mut().is_some_and(|shard| shard.http.begin_metrics_round());
        let CoreRole::First(first) = &mut self.role else {
            return if wants {
                self.send_to_first(ToFirst::WantMetrics)
            };
        };
        if wants {
            first.gathering.queue_request(FIRST);
        }
        let own = || core_counts(self.shard.as_ref(), &self.turn_seconds);
        if let Some(sources) = first.gather_metrics(own, &mut self.to_wake) {
            self.serving_shard().http.render(sources, now);
        }
    }

    /// True if the shard has reads in progress that take more than one turn.
    fn has_long_reads(&self) -> bool {
        self.shard.as_ref().is_some_and(|shard| shard.front.is_reading())
    }

    /// Sends the short responses that are ready, and then advances the reads that take several turns. Returns true if
    /// some are still unfinished.
    fn continue_long_reads(&mut self) -> bool {
        if !self.has_long_reads() {
            return false;
        }
        self.submit_sends(0);
        self.io.submit();
        let shard = self.serving_shard();
        shard.with_front(ClientFrontend::read);
        shard.front.is_reading()
    }

    /// Sends all short responses, and about `budget` bytes of long responses. Returns true if there is more to send in
    /// the next turn. Also closes, pauses and resumes connections as the frontend requests.
    fn submit_sends(&mut self, budget: usize) -> bool {
        self.submit_some_sends(usize::MAX, budget)
    }

    /// Like [`EventLoop::submit_sends`], for at most `count` sends or other actions.
    fn submit_some_sends(&mut self, count: usize, mut budget: usize) -> bool {
        let Some(shard) = &mut self.shard else { return false };
        for _ in 0..count {
            let Some(outgoing) = shard.front.poll_outgoing(&mut self.transmit, &mut budget) else { break };
            match outgoing {
                ConnectionAction::Send(conn) if self.secure.has(conn) => {
                    if let Some(records) = self.secure.seal(conn, self.transmit.slices()) {
                        self.pieces.push(records.into());
                        self.io.send(ConnId(conn), &mut self.pieces);
                    }
                    self.transmit.clear();
                }
                ConnectionAction::Send(conn) => {
                    move_into_pieces(&mut self.pieces, &mut self.transmit);
                    self.io.send(ConnId(conn), &mut self.pieces);
                }
                ConnectionAction::Close(conn) if self.secure.has(conn) => self.secure.end(conn),
                ConnectionAction::Close(conn) => self.io.close(ConnId(conn)),
                ConnectionAction::PauseReceive(conn) => self.io.pause_receive(ConnId(conn)),
                ConnectionAction::ResumeReceive(conn) => self.io.resume_receive(ConnId(conn)),
            }
        }
        shard.front.has_bulk() || self.secure.has_events()
    }

    /// Publishes the shard's connection counts, which the first core uses to choose a shard for each new client.
    fn announce_connections(&mut self) {
        if let Some(shard) = &self.shard {
            shard.slot.announce_connections(self.io.connections() as u64, shard.adopted);
        }
    }

    /// Advances a shutdown, and returns true once the clients are gone or the grace period is over. Within that
    /// period, the first core also waits for the node and its last WAL write. Other cores send their final
    /// counters.
    fn advance_shutdown(&mut self, now: Monotonic) -> bool {
        let Some(by) = self.stop_by else { return false };
        let (is_late, has_clients) = (now >= by, self.has_clients());
        match &mut self.role {
            _ if !is_late && has_clients => return false,
            CoreRole::First(first) => {
                if !is_late && !first.sequencer.node.is_idle(now) || first.sequencer.node.is_rewriting_files()
                {
                    return false;
                }
                first.sequencer.node.handle_event(NodeEvent::Stopped, now);
                // A final write proves to the next startup that the WAL is complete.
                if !is_late && first.sequencer.write_end_proof(&mut self.io, now, &mut self.to_wake) {
                    return false;
                }
            }
            CoreRole::Other(_) => {
                let last = core_counts(self.shard.as_ref(), &self.turn_seconds);
                self.send_to_first(ToFirst::Drained(Box::new(last)));
                self.wake_others();
                // This submits the wakeup for the first core.
                self.io.wait(Some(Duration::ZERO), &mut Vec::new());
            }
        }
        true
    }

    /// True while clients are still draining. On the first core, this includes the other cores' clients.
    fn has_clients(&self) -> bool {
        matches!(&self.role, CoreRole::First(first) if !first.lines.iter().all(CoreChannel::is_drained))
            || self.shard.as_ref().is_some_and(|shard| !shard.front.is_empty())
            || self.secure.has_pending_closes()
    }

    /// Wakes the cores for which this turn has queued something.
    fn wake_others(&mut self) {
        for (core, wake) in self.to_wake.iter_mut().enumerate() {
            if std::mem::take(wake) && core != self.core {
                self.io.wake(&self.wakers[core]);
            }
        }
    }
}

impl Shard {
    /// Runs `handle` on the frontend with the newest view of the store. Before releasing that view, it publishes the
    /// oldest revision that unfinished reads need, so that their records are not reclaimed.
    fn with_front<T>(&mut self, handle: impl FnOnce(&mut ClientFrontend, &View) -> T) -> T {
        let views = self.views.enter();
        let result = handle(&mut self.front, views.load());
        self.slot.announce_pinned(self.front.oldest_pinned());
        result
    }

    /// Handles a client connection that is broken (`at_once`) or only half-closed. Returns true if it must be
    /// closed now.
    fn handle_closed(&mut self, conn: ConnId, at_once: bool, now: Monotonic) -> bool {
        self.with_front(|front, view| front.handle_closed(conn.0, at_once, view, now))
    }

    /// Delivers replies and watch events, and handles HTTP requests. Returns true if there is more to do. Also exports
    /// the requests' spans and log lines, and publishes the shard's pinned revision and watch count.
    fn run_turn(&mut self, now: Monotonic) -> bool {
        let views = self.views.enter();
        let front = &mut self.front;
        front.set_time(now);
        front.handle_replies(std::iter::from_fn(|| Some((self.replies.receive()?, views.load()))));
        let busy = front.turn(views.load(), now);
        self.http.respond(front, views.load(), now);
        let RequestRecords { spans, lines, slow } = front.take_records(now);
        if !spans.is_empty() {
            traces::push(spans);
        }
        lines.iter().for_each(reports::log_access);
        slow.iter().for_each(reports::log_slow);
        while let Some(warning) = front.poll_warning() {
            reports::log_warning(&warning, now);
        }
        self.foreign.warn_if_due(front.counters().bounds_reached()[ClientLimit::Tls as usize], now);
        self.slot.announce_watched(front.oldest_watched());
        self.slot.announce_pinned(front.oldest_pinned());
        let watches = front.gauges().watch.watchers;
        if watches != self.watches {
            // Read the other shards' counts only after a change. Otherwise every put would read them, even with a
            // million idle watches.
            self.watches = watches;
            front.set_watches_elsewhere(self.slot.announce_watches(watches, &self.slots));
        }
        busy
    }
}

/// Busy-polls until there is a completion or `due` is reached, which avoids the CPU's wakeup latency.
fn busy_poll<I: Io>(io: &mut I, due: Option<Monotonic>, completions: &mut Vec<Completion<I::Socket>>) {
    loop {
        io.wait(Some(Duration::ZERO), completions);
        if !completions.is_empty() || due.is_some_and(|due| due <= io.now()) {
            return;
        }
        // If the CPU is shared after all, other threads must not wait for the end of a time slice.
        std::thread::yield_now();
    }
}

/// The counters of a core, which may have no clients.
fn core_counts(shard: Option<&Shard>, turn_seconds: &Histogram) -> ShardCounts {
    let of_clients = shard.map_or_else(ShardCounts::none, |shard| shard.http.counts(&shard.front));
    ShardCounts {
        turn_seconds: turn_seconds.clone(),
        major_faults: system::thread_major_faults(),
        ..of_clients
    }
}

/// A range of shared memory, viewed as bytes for a send.
struct SharedRange(SharedBytes, Range<usize>);

impl AsRef<[u8]> for SharedRange {
    fn as_ref(&self) -> &[u8] {
        &(*self.0).as_ref()[self.1.clone()]
    }
}

/// Moves a session's output from `transmit` to `pieces`, the buffer list of a vectored send, without copying it.
fn move_into_pieces(pieces: &mut SendPieces, transmit: &mut Transmit) {
    let (copied, parts) = transmit.take();
    let copied = Bytes::from(copied);
    for part in parts {
        pieces.push(match part {
            TransmitPart::Copied(range) => copied.slice(range),
            TransmitPart::Piece(ResponsePiece::Bytes(bytes)) => bytes,
            TransmitPart::Piece(ResponsePiece::Shared(memory, range)) => {
                Bytes::from_owner(SharedRange(memory, range))
            }
        });
    }
}
