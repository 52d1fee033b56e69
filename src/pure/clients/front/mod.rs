//! The state machine that serves a shard's clients.
//!
//! Owns: these parts, each with its own invariants:
//!
//! - `connections`: the open connections, their timers, and the order in which they send;
//! - `context`: the state that requests use, such as `calls`, `sequencer` and `watches`;
//! - `memory`: the ledger and the budgets of the memory that clients occupy;
//! - `schedule`: client identities, whose events run next, and each client's share under contention;
//! - `record`: the counters, the statistics of `etchd top`, the access log and the spans;
//! - `request`: a request as a value, which is admitted (`identity`, `admission`) before it does anything;
//! - `services`: the handlers of the RPCs, one file for each service, except that `locks` has Lock and
//!   Election.
//!
//! Takes: connection input, sequencer replies, views, times. Gives: bytes to send, sequencer requests, HTTP
//! requests, the oldest revision that reads still need.
//! Always true: a client event passes from its session through `events` and `run` to its RPC's handler, which
//! responds, sends a request to the sequencer, or starts a long read (`reads`). A long read holds no view between
//! turns, and only pins its revision.
//! Not here: sockets, the WAL, other shards.

mod abandoned;
mod admission;
mod calls;
mod config;
mod connections;
mod context;
mod drain;
mod events;
mod fan_out;
mod gateway;
mod generations;
mod headroom;
mod http_policy;
mod identity;
mod leaderless;
mod locks;
mod memory;
mod overtaking;
mod peer;
mod permitted;
mod pinned;
mod reads;
mod record;
mod request;
mod run;
mod schedule;
mod sequencer;
mod services;
#[cfg(test)]
mod tests;
mod watch_pins;
mod watches;

use std::time::Duration;

use bytes::Bytes;

use connections::connection::ClientConnection;
use connections::output::OutputQueues;
use connections::registry::ConnectionTable;
use context::ShardContext;
use drain::DrainState;
use fan_out::FanOutLane;
use headroom::HeadroomGuard;
use pinned::{AbortTarget, PinTracker};
use record::RequestRecorder;
use request::ConnectionScope;
use schedule::ClientScheduler;
use sequencer::SequencerLink;

use crate::watch;
use etchd_protocol::session::{ClientLimit, HttpRequest, ResetCode, Transmit};
use etchd_sequencer::node::{FromSequencer, InstallPhase, RequestRejection, ToSequencer, View};
use etchd_state::api::status::{self, Status};
use etchd_state::credentials::{CredentialJob, CredentialResult};
use etchd_state::usage::{LogLoad, RunQueueWaits};
use etchd_stdx::fetch::Fetch;
use etchd_stdx::limits;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;
use etchd_stdx::work::WorkBudget;

#[cfg(any(test, feature = "testing"))]
pub use calls::FetchBug;
pub use config::{FrontConfig, ListenerRole, resolve_rpc_path};
pub use connections::output::ConnectionAction;
pub use context::HttpOrigin;
#[cfg(any(test, feature = "testing"))]
pub use context::LockBug;
pub use http_policy::{AllowedOrigin, Allowlist, HttpAccessPolicy, NotServed};
pub use peer::RemotePeer;
pub use record::access_log::AccessLine;
pub use record::counters::{ClientCount, RpcCounts, RpcDurations, ShardCounters, default_seconds_histogram};
pub use record::meter::REPORT_INTERVAL;
pub use record::slow_log::SlowRequests;
pub use record::{ClientWarning, RequestRecords};

/// Units that one long read may use before it yields to the next.
const RANGE_QUANTUM_UNITS: u32 = 128;

/// The clients of one shard.
///
/// The event loop reports events with `handle_*`, and then collects the resulting actions with `poll_*`. It calls
/// [`ClientFrontend::turn`] once per turn, and [`ClientFrontend::read`] after the short responses have been sent.
pub struct ClientFrontend {
    context: ShardContext,
    connections: ConnectionTable,
    output: OutputQueues,
    headroom: HeadroomGuard,
    pinned: PinTracker,
    /// Set once a graceful stop has begun.
    drain: Option<DrainState>,
    /// For tests: the common name assigned, without certificates, to the clients of each of these listeners.
    #[cfg(any(test, feature = "testing"))]
    client_names: std::collections::BTreeMap<usize, std::sync::Arc<str>>,
}

/// A shard's current gauge values.
#[derive(Clone, Copy, Debug, Default)]
pub struct FrontGauges {
    /// Bytes that the sessions hold for their clients.
    pub held_bytes: usize,
    /// Requests that await the sequencer's reply.
    pub outstanding: usize,
    /// The numbers of watches and of their events.
    pub watch: watch::WatchCounts,
    /// The total time for which greedy clients were throttled.
    pub paused: Duration,
}

/// The lengths of a shard's queues. Each field reports the longest queue of its kind.
#[cfg(any(test, feature = "testing"))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FrontQueues {
    /// Requests that await the sequencer's reply.
    pub requests: usize,
    /// Bytes of their payloads.
    pub request_bytes: usize,
    /// Queues of a connection.
    pub session: etchd_protocol::session::SessionQueues,
    /// Bytes of the events of a watch stream.
    pub watch_bytes: usize,
}

impl ClientFrontend {
    /// A shard without clients.
    pub fn new(config: FrontConfig) -> ClientFrontend {
        let mut connections = ConnectionTable::default();
        connections.set_connections_max(config.connections_max);
        ClientFrontend {
            context: ShardContext::new(config),
            connections,
            output: OutputQueues::default(),
            headroom: HeadroomGuard::default(),
            pinned: PinTracker::default(),
            drain: None,
            #[cfg(any(test, feature = "testing"))]
            client_names: Default::default(),
        }
    }

    /// Sets the current time, which applies to the events and sequencer replies that are handled next.
    pub fn set_time(&mut self, now: Monotonic) {
        self.context.now = now;
        self.context.scheduler.set_time(now);
    }

    /// Reads the clocks and the free memory, and aborts calls whose responses do not fit. Each closure is called only
    /// when needed: `unix_seconds` for signed tokens, `cpu_time` and `waits` (run-queue waits) to throttle greedy
    /// clients, and `response_budget` (the bytes still available) while a response is large.
    pub fn sample_machine_state(
        &mut self,
        unix_seconds: impl FnOnce() -> u64,
        cpu_time: impl FnOnce() -> Duration,
        waits: impl FnOnce() -> RunQueueWaits,
        response_budget: impl FnOnce() -> u64,
        now: Monotonic,
    ) {
        if self.context.config.jwt.is_some() {
            self.context.authenticator.set_unix_seconds(unix_seconds());
        }
        self.context.scheduler.read_clocks(cpu_time, waits, now);
        let ShardContext { calls, watches, .. } = &self.context;
        let ending = self.headroom.calls_to_abort(calls, &watches.hub, response_budget, now);
        if !ending.is_empty() {
            self.set_time(now);
            self.end_streams(ending, &status::NO_MEMORY_FOR_RESPONSE);
        }
    }

    /// Runs one turn: timers, closing of stalled and idle connections, calls that can resume, watch event delivery,
    /// and queued input. Returns true if the watches have work left.
    pub fn turn(&mut self, view: &View, now: Monotonic) -> bool {
        self.set_time(now);
        self.follow_snapshot_install(view);
        if let Some(late) = self.context.generations.turn(&self.context.calls, now) {
            self.end_streams(late, &status::LOST_IN_SNAPSHOT);
        }
        self.context.recorder.slow_log.threshold = view.settings.slow_request;
        self.context.recorder.slow_log.has_whole_keys = view.settings.access_log.has_whole_keys;
        let ShardContext { memory, sequencer, watches, config, .. } = &mut self.context;
        memory.update_budgets(view, config);
        sequencer.set_bytes_max(memory.budgets.proposals);
        watches.hub.set_queues_bytes_max(memory.budgets.watch_queues);
        let request_units = self.context.scheduler.units_used_in_turn();
        self.context.scheduler.begin_turn(view, &self.context.config.usage_stats, now);
        for key in self.connections.take_expired_timers(now) {
            let connection = self.connections.get_mut(key);
            if connection.is_some_and(|connection| connection.linger_until.is_some_and(|until| until <= now))
            {
                self.close(key, None);
                continue;
            }
            self.serve_connection(key, |context, connection| {
                connection.session.handle_timeout(now);
                let scope = &mut ConnectionScope { context, connection, view };
                run::release_overdue_exclusive_turn(scope, now);
                events::handle_events(scope, now);
            });
        }
        if self.drain.as_mut().is_some_and(|drain| drain.poll_scan_due(now)) {
            for key in self.connections.iter().map(|connection| connection.key).collect::<Vec<_>>() {
                if self.connections.get_mut(key).is_some_and(|connection| connection.is_frozen(now)) {
                    self.close(key, None);
                }
            }
        }
        while let Some(key) = self.connections.poll_idle_to_close(now) {
            self.close(key, Some(ClientLimit::Descriptors));
        }
        for key in self.connections.take_stalled(&self.context.memory, &self.context.scheduler.shares, now) {
            self.close(key, Some(ClientLimit::Stalled));
        }
        let ShardContext { calls, config, leaderless, wants_leader, scheduler, .. } = &mut self.context;
        if view.leader != 0 && std::mem::take(wants_leader) {
            let waiting = self.connections.iter_mut().filter(|found| !found.waiting_for_leader.is_empty());
            waiting.for_each(|connection| scheduler.queue_connection(connection));
        }
        if let Some((ending, status)) = leaderless.turn(calls, view, config.leaderless_max, now) {
            self.end_streams(ending, &status);
        }
        self.context.early_reads.handle_timeout(now, &mut self.context.steps);
        while let Some(call) = self.context.take_resumable_call(view) {
            self.serve_connection(call.origin.connection, |context, connection| {
                run::resume(&mut ConnectionScope { context, connection, view }, call);
            });
        }
        while let Some(call) = self.context.calls.take_fetched() {
            self.serve_connection(call.origin.connection, |context, connection| {
                let work = &mut WorkBudget::fetching(limits::slice::READ_BEGIN_UNITS);
                reads::resume(&mut ConnectionScope { context, connection, view }, call, work);
            });
        }
        self.serve_watches(view, request_units);
        for _ in 0..self.context.scheduler.waiting_connections() {
            let Some(key) = self.context.scheduler.poll(&self.context.sequencer) else { break };
            self.serve_connection(key, |context, connection| {
                connection.is_in_input = false;
                connection.is_read_ahead = false;
                context.memory.set_pressure(connection, &context.scheduler.shares);
                events::handle_events(&mut ConnectionScope { context, connection, view }, now);
            });
        }
        if view.leader == 0 && std::mem::take(&mut self.context.has_abandoned) {
            abandoned::cancel_abandoned_proposals(&mut self.context, &mut self.connections);
        }
        if self.context.has_abandoned_renewals {
            abandoned::cancel_abandoned_renewals(&mut self.context);
        }
        if self.pinned.has_work(&self.context, view) {
            for victim in self.pinned.turn(&mut self.context, &mut self.connections, view) {
                self.abort(victim);
            }
        }
        self.context.watches.has_work(view)
    }

    /// Moves calls, lock queues and watches to the new store if a snapshot from the leader has replaced the old one.
    /// Every method that takes a view calls this before it uses the view.
    #[inline]
    fn follow_snapshot_install(&mut self, view: &View) {
        let ShardContext { generations, calls, waiting_lines, watches, now, .. } = &mut self.context;
        if generations.is_behind(view)
            && let Some(ending) = generations.follow(calls, view, *now)
        {
            waiting_lines.store_replaced();
            watches.hub.store_replaced(&view.kv, view.install != InstallPhase::NoData);
            self.end_streams(ending, &status::LOST_IN_SNAPSHOT);
        }
    }

    /// Aborts a response that pins too much memory or disk space.
    fn abort(&mut self, victim: AbortTarget) {
        let (AbortTarget::Snapshot(key, _) | AbortTarget::Stream(key, _) | AbortTarget::Connection(key)) =
            victim;
        let Some(connection) = self.connections.get_mut(key) else { return };
        self.context.recorder.aborted(connection);
        match victim {
            AbortTarget::Snapshot(_, call) => self.end_streams(vec![call], &status::SNAPSHOT_TOO_SLOW),
            // No status can follow a partial message. etcd's client resumes its watches after this reset code.
            AbortTarget::Stream(_, stream) => self.serve_connection(key, |context, connection| {
                connection.session.reset(stream, ResetCode::Internal);
                if let Some(call) = connection.calls.remove(&stream) {
                    context.end_abandoned_call(connection, call, &status::NO_MEMORY_FOR_RESPONSE);
                }
            }),
            AbortTarget::Connection(_) => self.close(key, None),
        }
    }

    /// Collects new watch events, and delivers queued messages to as many connections as this turn's send budget
    /// allows. `request_units` is the work spent on requests since the last call.
    fn serve_watches(&mut self, view: &View, request_units: u32) {
        let ShardContext { watches, calls, config, now, .. } = &mut self.context;
        if watches.permitted.is_behind(&view.auth) {
            locks::election::detect_deleted_users(calls, &view.auth);
        }
        watches.turn(view, *now);
        watches.limit_pinned_history(calls, &mut self.connections, view, *now);
        watches.queue_ready_connections(calls, &mut self.connections);
        let behind = watches.hub.revisions_behind(&view.kv);
        watches.fan_out.begin_turn(config.hub.sends_per_turn, request_units, behind, *now);
        for lane in [FanOutLane::Urgent, FanOutLane::Deferrable] {
            while let Some(key) = self.context.watches.fan_out.poll(lane, &mut self.connections) {
                self.serve_connection(key, |context, connection| {
                    while let Some(call) = connection.ready_calls.pop_front() {
                        services::deliver(&mut ConnectionScope { context, connection, view }, call);
                    }
                    context.watches.fan_out.charge_send(lane, connection);
                });
            }
        }
    }

    /// True if a long read is ready for a slice from [`ClientFrontend::read`].
    pub fn is_reading(&self) -> bool {
        self.context.calls.has_runnable_read(|reader| self.context.scheduler.may_read(reader))
    }

    /// Returns true if long reads skip this turn, because large sends or queued requests are waiting. Call it once
    /// per turn: it counts the skipped turns, to limit them.
    pub fn should_skip_long_reads(&mut self) -> bool {
        let (is_reading, has_bulk) = (self.is_reading(), self.has_bulk());
        self.context.scheduler.should_skip_long_reads(is_reading, has_bulk)
    }

    /// Runs one turn of long reads. They get slices round-robin until the turn's work budget is used up.
    pub fn read(&mut self, view: &View) {
        self.follow_snapshot_install(view);
        let mut left = self.context.scheduler.take_read_units();
        while left > 0 {
            let ShardContext { calls, scheduler, .. } = &mut self.context;
            let Some(key) = calls.next_to_read(|reader| scheduler.may_read(reader)) else { return };
            let mut work = WorkBudget::fetching(left.min(RANGE_QUANTUM_UNITS));
            // The call is gone if it was cancelled.
            if let Some(call) = self.context.calls.remove(key) {
                self.serve_connection(call.origin.connection, |context, connection| {
                    reads::resume(&mut ConnectionScope { context, connection, view }, call, &mut work);
                });
            }
            left = left.saturating_sub(work.used().max(1));
        }
    }

    /// The time at which [`ClientFrontend::turn`] and [`ClientFrontend::report_usage`] have to be called if nothing
    /// else happens.
    pub fn next_timeout(&self) -> Option<Monotonic> {
        let due = [
            self.connections.next_timeout(),
            self.drain.and_then(|drain| drain.check_at),
            self.context.watches.next_timeout().filter(|_| !self.context.generations.has_no_data()),
            self.context.generations.next_timeout(),
            self.context.leaderless.next_timeout(),
            self.pinned.next_timeout(),
            self.context.early_reads.next_timeout(),
            self.context.recorder.meter.next_timeout(),
            self.context.scheduler.next_timeout(self.context.calls.listing_clients()),
        ];
        due.into_iter().flatten().min()
    }

    /// The lowest revision that running reads and watches need.
    pub fn oldest_pinned(&self) -> Option<Revision> {
        self.context.calls.oldest_pinned().into_iter().chain(self.oldest_watched()).min()
    }

    /// The lowest revision that watches need.
    pub fn oldest_watched(&self) -> Option<Revision> {
        self.context.watches.hub.pinned()
    }

    /// True if the client still waits for the response to this HTTP request: none was sent, and the client has neither
    /// reset the stream nor half-closed the connection.
    pub fn is_awaited(&mut self, origin: HttpOrigin) -> bool {
        let connection = self.connections.get_mut(origin.connection);
        connection
            .is_some_and(|connection| !connection.ended && connection.session.is_outstanding(origin.stream))
    }

    /// Begins a graceful stop: open requests finish, and no new ones start. The timeout is shorter if the member
    /// `is_alone` in its cluster.
    pub fn drain(&mut self, is_alone: bool, now: Monotonic) {
        let DrainState { timeout, .. } = *self.drain.insert(DrainState::new(is_alone, now));
        self.context.is_draining = true;
        let keys: Vec<SlabKey> = self.connections.iter().map(|connection| connection.key).collect();
        for key in keys {
            self.serve_connection(key, |_, connection| connection.session.go_away_graceful(now, timeout));
        }
        // Streams that do not end by themselves are ended now.
        let calls = self.context.calls.iter();
        let streams = calls.filter(|(_, call)| call.is_endless()).map(|(key, _)| key).collect();
        self.end_streams(streams, &status::STOPPED);
    }

    /// True when no connection is left, and no work remains for closed ones.
    pub fn is_empty(&self) -> bool {
        self.connections.len() == 0 && self.context.steps.is_empty()
    }

    /// Handles a new client, after its TLS handshake if any. During a stop, it is served and drained like the
    /// others.
    pub fn handle_accepted(&mut self, key: SlabKey, listener: usize, peer: RemotePeer, now: Monotonic) {
        #[cfg(any(test, feature = "testing"))]
        let peer = match self.client_names.get(&listener) {
            Some(name) => RemotePeer { common_name: Some(std::sync::Arc::clone(name)), ..peer },
            None => peer,
        };
        let config = &self.context.config;
        let serves = config.listeners.get(listener).copied().unwrap_or_default();
        let client = self.context.scheduler.shares.join(None, &peer, &config.usage_stats, now);
        let connection = ClientConnection::new(key, serves, peer, client, config.session, config.seed, now);
        self.connections.insert(Box::new(connection));
        if let Some(DrainState { timeout, .. }) = self.drain {
            self.serve_connection(key, |_, connection| connection.session.go_away_graceful(now, timeout));
        }
        while let Some(late) = self.connections.poll_handshake_to_close(now) {
            self.close(late, Some(ClientLimit::Handshakes));
        }
    }

    /// Handles input from a client.
    pub fn handle_bytes(&mut self, key: SlabKey, bytes: &[u8], view: &View, now: Monotonic) {
        self.set_time(now);
        self.follow_snapshot_install(view);
        self.context.recorder.counters.received_bytes += bytes.len() as u64;
        self.serve_connection(key, |context, connection| {
            connection.received_bytes += bytes.len() as u64;
            connection.received_at = now;
            context.memory.set_pressure(connection, &context.scheduler.shares);
            connection.session.handle_bytes(now, bytes);
            services::kv::look_up_pipelined_gets(&connection.session, &view.kv, &mut context.found_ahead);
            events::handle_events(&mut ConnectionScope { context, connection, view }, now);
            context.found_ahead.clear();
        });
    }

    /// Handles EOF from a client, or a broken connection if `at_once` is set. If this returns true, the connection
    /// has to be closed now. Otherwise [`ConnectionAction::Close`] follows.
    pub fn handle_closed(&mut self, key: SlabKey, at_once: bool, view: &View, now: Monotonic) -> bool {
        self.set_time(now);
        self.follow_snapshot_install(view);
        let mut close = false;
        self.serve_connection(key, |context, connection| {
            connection.ended = true;
            context.has_abandoned = true;
            handle_end_of_input(&mut ConnectionScope { context, connection, view }, now);
            close = at_once || connection.session.wants_close() && !connection.is_sending;
        });
        if close {
            self.remove_connection(key);
        }
        close
    }

    /// Handles the completion of a send.
    pub fn handle_sent(&mut self, key: SlabKey, view: &View, now: Monotonic) {
        self.set_time(now);
        self.follow_snapshot_install(view);
        self.serve_connection(key, |context, connection| {
            connection.is_sending = false;
            connection.oversized_send = 0;
            // Below this limit, memory pressure blocks no call.
            if connection.held_bytes > limits::account::RESPONSES_BYTES_MAX {
                context.memory.set_pressure(connection, &context.scheduler.shares);
            }
            context.recorder.sent(connection, now);
            // There may be space for more responses, and for events that were held back.
            events::handle_events(&mut ConnectionScope { context, connection, view }, now);
        });
        if let Some(connection) = self.connections.get_mut(key) {
            self.output.add(connection);
        }
    }

    /// Handles sequencer replies, each with a view that reflects its effect. For consecutive replies to one connection,
    /// its scheduling state is updated only once.
    pub fn handle_replies<'v>(&mut self, replies: impl Iterator<Item = (FromSequencer, &'v View)>) {
        let mut visited = None;
        for (message, view) in replies {
            self.follow_snapshot_install(view);
            let Some(key) = SequencerLink::call_of_ticket(message.ticket) else {
                self.context.sequencer.handle_reply(&message.reply);
                continue;
            };
            let Some(mut call) = self.context.calls.remove(key) else {
                unreachable!("a call waits until its request is answered")
            };
            if let Some(other) =
                visited.replace(call.origin.connection).filter(|key| *key != call.origin.connection)
            {
                // The empty closure only updates the scheduling state of the previous connection.
                self.serve_connection(other, |_, _| {});
            }
            let connection = self.connections.get_mut(call.origin.connection);
            run::handle_call_reply(&mut self.context, connection, view, &mut call, message);
        }
        if let Some(last) = visited {
            self.serve_connection(last, |_, _| {});
        }
    }

    /// Handles a single reply.
    #[cfg(any(test, feature = "internals"))]
    pub fn handle_reply(&mut self, message: FromSequencer, view: &View) {
        self.handle_replies([(message, view)].into_iter());
    }

    /// Handles the result of a job from [`ClientFrontend::poll_credential_job`].
    pub fn handle_credential_done(
        &mut self,
        job: u64,
        result: CredentialResult,
        view: &View,
        now: Monotonic,
    ) {
        self.set_time(now);
        self.follow_snapshot_install(view);
        self.context.credential_jobs.done(job, &result);
        // The client may have abandoned the call meanwhile.
        let Some(call) = self.context.calls.remove(SlabKey::from_u64(job)) else { return };
        self.serve_connection(call.origin.connection, |context, connection| {
            run::handle_job_done(&mut ConnectionScope { context, connection, view }, call, result);
        });
    }

    /// The next request to send to the sequencer. Only a report of abandoned requests, and the results of password or
    /// token jobs that were already running, can exceed the limit on requests in flight.
    pub fn poll_request(&mut self) -> Option<ToSequencer> {
        let ShardContext { sequencer, authenticator, .. } = &mut self.context;
        sequencer.poll(&mut authenticator.tokens_used)
    }

    /// The next password or token job to run on a worker thread, with its id. Pass the id and the result to
    /// [`ClientFrontend::handle_credential_done`].
    pub fn poll_credential_job(&mut self) -> Option<(u64, CredentialJob)> {
        let ShardContext { calls, credential_jobs, sequencer, .. } = &mut self.context;
        // A finished job proposes without a credit. Waiting for a free one would let other requests starve it.
        if sequencer.is_overdrawn() {
            return None;
        }
        credential_jobs.pop(|token| calls.get(SlabKey::from_u64(token)).is_some())
    }

    /// The next records to fetch from their files. [`ClientFrontend::turn`] has to be called when that is done.
    #[inline]
    pub fn poll_fetch(&mut self) -> Option<Fetch> {
        self.context
            .watches
            .hub
            .poll_fetch()
            .or_else(|| self.context.calls.poll_fetch())
            .or_else(|| self.pinned.fetch.take())
    }

    /// The next I/O action for a connection. Bytes to send are put into `transmit`, which has to be empty.
    ///
    /// Connections with little to send go first. Bulk senders share `budget`, the turn's byte allowance for them
    /// (see [`ClientFrontend::has_bulk`]).
    pub fn poll_outgoing(&mut self, transmit: &mut Transmit, budget: &mut usize) -> Option<ConnectionAction> {
        let ClientFrontend { connections, context, output, .. } = self;
        let outgoing = output.poll(connections, &mut context.scheduler, transmit, budget);
        match outgoing {
            Some(ConnectionAction::Send(key)) => {
                context.recorder.counters.sent_bytes += transmit.len() as u64;
                if transmit.len() >= drain::BULK_BYTES
                    && let Some(connection) = connections.get_mut(key)
                {
                    connection.bulk_sent_at = Some(context.now);
                }
                if transmit.len() > 2 * limits::shard::SEND_BYTES_MAX {
                    self.serve_connection(key, |_, connection| connection.oversized_send = transmit.len());
                }
            }
            Some(ConnectionAction::Close(key)) => self.remove_connection(key),
            Some(ConnectionAction::PauseReceive(_) | ConnectionAction::ResumeReceive(_)) | None => {}
        }
        outgoing
    }

    /// True if connections have work for the next turn: bulk sends, queued input or queued calls.
    pub fn has_bulk(&self) -> bool {
        let ShardContext { scheduler, sequencer, steps, .. } = &self.context;
        self.output.has_large_sends()
            || !steps.is_empty() && sequencer.has_credit()
            || scheduler.has_input(sequencer)
    }

    /// The next HTTP request. Pass its response to [`ClientFrontend::respond_http`].
    pub fn poll_http(&mut self) -> Option<(HttpOrigin, HttpRequest)> {
        self.context.http.pop_front()
    }

    /// Responds to an HTTP request.
    pub fn respond_http(
        &mut self,
        origin: HttpOrigin,
        now: Monotonic,
        code: u16,
        fields: &[(&str, &str)],
        body: Bytes,
    ) {
        self.serve_connection(origin.connection, |_, connection| {
            connection.session.respond(now, origin.stream, code, fields, body);
        });
    }

    /// Applies the rules about hosts, origins and paths to an HTTP request.
    pub fn check_http(
        &self,
        request: &HttpRequest,
        from: &HttpOrigin,
    ) -> (AllowedOrigin, Result<(), NotServed>) {
        let FrontConfig { access, has_gateway, .. } = &self.context.config;
        access.check(request, from.serves, from.is_encrypted, *has_gateway)
    }

    /// True if the gateway is enabled (`--enable-grpc-gateway`) and an HTTP request is addressed to it.
    pub fn is_for_gateway(&self, request: &HttpRequest) -> bool {
        self.context.config.has_gateway && crate::gateway::is_path(&request.path)
    }

    /// Starts or rejects a gateway request from [`ClientFrontend::poll_http`]. `fields` are headers for every
    /// response.
    pub fn begin_json(
        &mut self,
        origin: HttpOrigin,
        request: &HttpRequest,
        fields: Vec<(&'static str, String)>,
        view: &View,
        now: Monotonic,
    ) {
        self.follow_snapshot_install(view);
        self.serve_connection(origin.connection, |context, connection| {
            let scope = &mut ConnectionScope { context, connection, view };
            gateway::begin(scope, origin.stream, request, fields, now);
            events::handle_events(scope, now);
            // The client's EOF may have arrived together with its request.
            if scope.connection.ended {
                handle_end_of_input(scope, now);
            }
        });
    }

    /// Starts a ReadIndex, which completes when the view reflects everything that any client observed before this
    /// call. [`ClientFrontend::poll_read_index`] returns the result.
    pub fn begin_read_index(&mut self) {
        self.context.sequencer.begin_read_index();
    }

    /// The next result of [`ClientFrontend::begin_read_index`]. Results come in the order of the calls.
    pub fn poll_read_index(&mut self) -> Option<Result<(), RequestRejection>> {
        self.context.sequencer.poll_read_index()
    }

    /// True if the shard needs a turn for each new revision: it has synced watchers, watchers that pin compacted
    /// revisions, or snapshot downloads.
    pub fn needs_every_revision(&self) -> bool {
        self.has_watchers() || self.context.watches.has_pins() || !self.context.calls.snapshot_pins.is_empty()
    }

    /// True if the shard has synced watchers, which wait for new revisions.
    pub fn has_watchers(&self) -> bool {
        self.context.watches.hub.has_synced_watchers()
    }

    /// Sets the number of watches on the member's other shards. They count towards the member's limit.
    pub fn set_watches_elsewhere(&mut self, watches: usize) {
        self.context.watches.hub.set_watches_elsewhere(watches);
    }

    /// The shard's counters since startup.
    pub fn counters(&self) -> &ShardCounters {
        &self.context.recorder.counters
    }

    /// The shard's current gauge values.
    pub fn gauges(&self) -> FrontGauges {
        FrontGauges {
            held_bytes: self.context.memory.held_bytes(),
            outstanding: self.context.sequencer.in_flight.requests,
            watch: self.context.watches.hub.counts(),
            paused: self.context.scheduler.paused(),
        }
    }

    /// The records to log or export for the requests that have ended since the last call.
    pub fn take_records(&mut self, now: Monotonic) -> RequestRecords {
        self.context.recorder.take_records(now)
    }

    /// The next warning for the log.
    #[inline]
    pub fn poll_warning(&mut self) -> Option<ClientWarning> {
        let denied =
            self.context.watches.permitted.poll_denied().map(|user| ClientWarning::DeniedWatches { user });
        denied.or_else(|| self.context.recorder.warnings.pop())
    }

    /// Adds the shard's usage to the member's statistics, and adapts the clients' fair shares to the contention on
    /// other shards and members. `cpu` and `log` are the core's CPU time and the WAL's load since the last call, which
    /// should be [`REPORT_INTERVAL`] ago.
    pub fn report_usage(&mut self, core: usize, cpu: Duration, log: LogLoad, view: &View, now: Monotonic) {
        let ShardContext {
            recorder: RequestRecorder { meter, .. },
            scheduler: ClientScheduler { shares, .. },
            config,
            ..
        } = &mut self.context;
        for key in meter.take_uncollected() {
            if let Some(connection) = self.connections.get_mut(key) {
                connection.is_counting = false;
                meter.collect(connection);
            }
        }
        let mut period = meter.take_period(now);
        period.log = log;
        let competition = config.usage_stats.add(core, cpu, period, &shares.take_writers(), now);
        let is_recent = |at| now.since(at).as_secs() < limits::usage::COMPETITION_SECONDS;
        let others_write = view.others_wrote_at.is_some_and(is_recent);
        shares.adapt(competition.for_cores > now, competition.for_log > now || others_write);
    }

    /// Runs `serve` on a connection, and then updates its scheduling state: queued input, pending output, whether
    /// to read from it, and its timer.
    fn serve_connection(
        &mut self,
        key: SlabKey,
        serve: impl FnOnce(&mut ShardContext, &mut ClientConnection),
    ) {
        let Some(mut connection) = self.connections.take(key) else { return };
        serve(&mut self.context, &mut connection);
        self.context.update_accounting(&mut connection);
        self.output.update_connection(&mut connection);
        self.connections.update_tracking(&mut connection);
        self.connections.put_back(connection);
    }

    /// Ends each of these calls that still exists with `status`.
    fn end_streams(&mut self, streams: Vec<SlabKey>, status: &Status) {
        for key in streams {
            if let Some(call) = self.context.calls.get(key) {
                self.serve_connection(call.origin.connection, |context, connection| {
                    context.end_stream(connection, key, status);
                });
            }
        }
    }

    /// Closes a connection. `reached` is the limit that its client hit, if that is the reason.
    fn close(&mut self, key: SlabKey, reached: Option<ClientLimit>) {
        if let Some(bound) = reached {
            self.context.recorder.counters.bounds_reached[bound as usize] += 1;
        }
        self.remove_connection(key);
        self.output.close(key);
    }

    /// Removes a connection. Only its calls that await a sequencer reply remain. The others are cancelled.
    fn remove_connection(&mut self, key: SlabKey) {
        let Some(mut connection) = self.connections.remove(key) else { return };
        self.context.memory.remove(&connection);
        self.context.has_abandoned = true;
        for call in std::mem::take(&mut connection.calls).into_values() {
            self.context.end_abandoned_call(&mut connection, call, &status::CONTEXT_CANCELED);
        }
        self.context.recorder.closed(&mut connection, self.context.now);
        self.context.scheduler.shares.leave(connection.client);
    }

    /// Lowers the limit on requests in flight to the sequencer, so that tests can reach it.
    ///
    /// # Panics
    /// Panics if the credits exceed the capacity of the mailboxes.
    #[cfg(any(test, feature = "testing"))]
    pub fn set_credits(&mut self, credits: usize) {
        self.context.sequencer.set_credits(credits);
    }

    /// Assigns this common name to the clients of a listener, without TLS.
    #[cfg(any(test, feature = "testing"))]
    pub fn name_clients(&mut self, listener: usize, name: &str) {
        self.client_names.insert(listener, name.into());
    }

    /// Turns on the injected bug M24: one in every `writes` writes gets an error response after it was proposed.
    #[cfg(any(test, feature = "testing"))]
    pub fn deny_every(&mut self, writes: u64) {
        self.context.deny_every = writes;
    }

    /// Turns on the injected bug M65: clients may keep any amount of compacted data alive.
    #[cfg(any(test, feature = "testing"))]
    pub fn ignore_pins(&mut self) {
        self.pinned.is_disabled = true;
    }

    /// Turns on the injected bugs of locks and of fetches.
    #[cfg(any(test, feature = "testing"))]
    pub fn inject_bugs(&mut self, of_locks: Option<LockBug>, of_fetches: Option<FetchBug>) {
        self.context.lock_bug = of_locks;
        self.context.calls.fetch_bug = of_fetches;
    }

    /// The RPCs of all pending calls, except for open-ended streams such as watches and keepalives.
    #[cfg(any(test, feature = "testing"))]
    pub fn waiting_calls(&self) -> Vec<etchd_state::api::rpcs::Rpc> {
        let is_stream =
            |call: &calls::Call| call.is_endless() && !matches!(call.state, calls::CallState::Contender(_));
        self.context
            .calls
            .iter()
            .filter(|(_, call)| !is_stream(call))
            .map(|(_, call)| call.origin.rpc)
            .collect()
    }

    /// The current queue lengths, for the bounded-memory checker.
    #[cfg(any(test, feature = "testing"))]
    pub fn queues(&self) -> FrontQueues {
        let mut fullest = etchd_protocol::session::SessionQueues::default();
        for session in self.connections.iter().map(|connection| connection.session.queues()) {
            fullest.unsent_bytes = fullest.unsent_bytes.max(session.unsent_bytes);
            fullest.output_bytes = fullest.output_bytes.max(session.output_bytes);
            fullest.control_replies = fullest.control_replies.max(session.control_replies);
            fullest.events = fullest.events.max(session.events);
            fullest.unfinished_bytes = fullest.unfinished_bytes.max(session.unfinished_bytes);
        }
        FrontQueues {
            requests: self.context.sequencer.in_flight.requests,
            request_bytes: self.context.sequencer.in_flight.payload_bytes,
            session: fullest,
            watch_bytes: self.context.watches.hub.queued_event_bytes_max(),
        }
    }
}

/// Ends the calls that a client no longer wants, because it has half-closed the connection. Then it handles the
/// remaining events.
fn handle_end_of_input(scope: &mut ConnectionScope<'_>, now: Monotonic) {
    scope.connection.session.handle_disconnect();
    if !scope.connection.session.is_closed() {
        scope.context.end_costly_call(scope.connection);
    }
    events::handle_events(scope, now);
}
