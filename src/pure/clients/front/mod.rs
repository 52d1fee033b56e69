//! A shard's clients: everything that is decided for them.
//!
//! Owns: its parts, each of which keeps its own promises:
//!
//! - `connections`: which there are, when each is woken, who sends next;
//! - `context`: what requests use, such as `calls`, `sequencer` and `watches`;
//! - `schedule`: who the clients are, whose events are next, and how much each may do while others wait;
//! - `record`: the counters, the figures of `etchd top`, the access log and the spans;
//! - `request`: a request as a value, which is admitted (`identity`, `admission`) before it does anything;
//! - `services`: the handlers of the RPCs, one file for each service, except that `locks` has Lock and
//!   Election.
//!
//! Takes: bytes of connections, replies of the sequencer, views, times. Gives: bytes to send, requests to the
//! sequencer, HTTP requests, the least revision that reads still need.
//! Always true: an event of a client goes from its session by `events` and `run` to the handler of its RPC,
//! which answers, asks the sequencer, or leaves a call that reads (`reads`); a long read holds no view
//! between turns, and only pins its revision.
//! Not here: sockets, the log, what other shards do.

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
mod superseded;
#[cfg(test)]
mod tests;
mod watch_pins;
mod watches;

use std::time::Duration;

use bytes::Bytes;

use connections::connection::Connection;
use connections::output::Output;
use connections::registry::Connections;
use context::Context;
use drain::Drain;
use fan_out::Lane;
use headroom::Headroom;
use pinned::{Pinned, Victim};
use record::Recorder;
use request::ConnectionScope;
use schedule::Scheduler;
use sequencer::SequencerLink;

use crate::watch;
use etchd_protocol::session::{Bound, HttpRequest, ResetCode, Transmit};
use etchd_sequencer::node::{FromSequencer, Install, Rejection, ToSequencer, View};
use etchd_state::api::status::{self, Status};
use etchd_state::credentials::{CredentialJob, CredentialResult};
use etchd_state::usage::{LogLoad, ProcessorWaits};
use etchd_stdx::fetch::Fetch;
use etchd_stdx::limits;
use etchd_stdx::slab::Key;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;
use etchd_stdx::work::Work;

#[cfg(any(test, feature = "testing"))]
pub use calls::FetchBug;
pub use config::{Config, Serves, resolve};
pub use connections::output::Outgoing;
pub use context::HttpOrigin;
#[cfg(any(test, feature = "testing"))]
pub use context::LockBug;
pub use http_policy::{Access, Allowed, AllowedOrigin, NotServed};
pub use peer::Peer;
pub use record::access_log::AccessLine;
pub use record::counters::{ClientCount, Counters, Durations, RpcCounts, seconds};
pub use record::meter::REPORT_INTERVAL;
pub use record::slow_log::SlowRequests;
pub use record::{Records, Warning};

/// Units that one long read may use before the next one has its turn.
const RANGE_QUANTUM_UNITS: u32 = 128;

/// The clients of one shard.
///
/// The loop reports events with `handle_*`, and then asks with `poll_*` what has to be done. It calls
/// [`Front::turn`] once in each of its turns, and [`Front::read`] after the short answers were sent.
pub struct Front {
    context: Context,
    connections: Connections,
    output: Output,
    headroom: Headroom,
    pinned: Pinned,
    /// It is there from the beginning of a stop on.
    drain: Option<Drain>,
    /// The common names that the clients of some listeners have without certificates, for tests.
    #[cfg(any(test, feature = "testing"))]
    client_names: std::collections::BTreeMap<usize, std::sync::Arc<str>>,
}

/// The current numbers of a shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct Gauges {
    /// Bytes that the sessions hold for their clients.
    pub held_bytes: usize,
    /// Requests that the sequencer has not answered yet.
    pub outstanding: usize,
    /// The numbers of watches and of their events.
    pub watch: watch::Counts,
    /// The sum of the pauses that greedy clients have made.
    pub paused: Duration,
}

/// The lengths of a shard's queues. Of each kind, this is the longest one.
#[cfg(any(test, feature = "testing"))]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Queues {
    /// Requests that the sequencer has not answered yet.
    pub requests: usize,
    /// Bytes of their payloads.
    pub request_bytes: usize,
    /// Queues of a connection.
    pub session: etchd_protocol::session::Queues,
    /// Bytes of the events of a watch stream.
    pub watch_bytes: usize,
}

impl Front {
    /// A shard without clients.
    pub fn new(config: Config) -> Front {
        let mut connections = Connections::default();
        connections.set_live_max(config.connections_max);
        connections.set_held_bytes_max(config.held_bytes_max());
        Front {
            context: Context::new(config),
            connections,
            output: Output::default(),
            headroom: Headroom::default(),
            pinned: Pinned::default(),
            drain: None,
            #[cfg(any(test, feature = "testing"))]
            client_names: Default::default(),
        }
    }

    /// Sets the time for the replies that are handled next.
    pub fn set_time(&mut self, now: Monotonic) {
        self.context.now = now;
        self.context.scheduler.set_time(now);
    }

    /// Lets the shard read the wall clock's seconds since 1970, the CPU time of its thread, the thread's
    /// waits for a processor, and the bytes of memory that answers may still take. It reads the first only if
    /// signed tokens are accepted, and the others only now and then. Calls end whose answers do not fit.
    pub fn read_machine(
        &mut self,
        unix_seconds: impl FnOnce() -> u64,
        cpu_time: impl FnOnce() -> Duration,
        waits: impl FnOnce() -> ProcessorWaits,
        response_budget: impl FnOnce() -> u64,
        now: Monotonic,
    ) {
        if self.context.config.jwt.is_some() {
            self.context.authenticator.set_unix_seconds(unix_seconds());
        }
        self.context.scheduler.read_clocks(cpu_time, waits, now);
        let Context { calls, watches, .. } = &self.context;
        let ending = self.headroom.calls_to_end(calls, &watches.hub, response_budget, now);
        if !ending.is_empty() {
            self.set_time(now);
            self.end_streams(ending, &status::NO_MEMORY_FOR_RESPONSE);
        }
    }

    /// Does one turn: timers, the delivery of watch events, and input that waits. Returns true if more of it
    /// is left.
    pub fn turn(&mut self, view: &View, now: Monotonic) -> bool {
        self.set_time(now);
        self.follow(view);
        if let Some(late) = self.context.generations.turn(&self.context.calls, now) {
            self.end_streams(late, &status::LOST_IN_SNAPSHOT);
        }
        self.context.recorder.slow_log.threshold = view.settings.slow_request;
        self.context.recorder.slow_log.has_whole_keys = view.settings.access_log.has_whole_keys;
        let space = view.request_budget / self.context.config.shards;
        self.context.sequencer.set_space(space);
        self.context.watches.hub.set_queues_bytes_max(space.min(self.context.config.hub.queues_bytes_max));
        self.context.limits_memory = view.settings.client_limits.bytes.is_some();
        let request_units = self.context.scheduler.units_of_turn();
        self.context.scheduler.begin_turn(view, &self.context.config.board, now);
        for key in self.connections.take_due(now) {
            let connection = self.connections.get_mut(key);
            if connection.is_some_and(|connection| connection.linger_until.is_some_and(|until| until <= now))
            {
                self.close(key, None);
                continue;
            }
            self.visit(key, |context, connection| {
                connection.session.handle_timeout(now);
                let scope = &mut ConnectionScope { context, connection, view };
                run::end_late_turn(scope, now);
                events::take(scope, now);
            });
        }
        if self.drain.as_mut().is_some_and(|drain| drain.is_due(now)) {
            for key in self.connections.iter().map(|connection| connection.key).collect::<Vec<_>>() {
                if self.connections.get_mut(key).is_some_and(|connection| connection.is_frozen(now)) {
                    self.close(key, None);
                }
            }
        }
        while let Some(key) = self.connections.poll_silent(now) {
            self.close(key, Some(Bound::Descriptors));
        }
        for key in self.connections.take_stalled(&self.context.scheduler.shares, now) {
            self.close(key, Some(Bound::Stalled));
        }
        let Context { calls, config, leaderless, wants_leader, scheduler, .. } = &mut self.context;
        if view.leader != 0 && std::mem::take(wants_leader) {
            let waiting = self.connections.iter_mut().filter(|found| !found.waiting_for_leader.is_empty());
            waiting.for_each(|connection| scheduler.wait(connection));
        }
        if let Some((ending, status)) = leaderless.turn(calls, view, config.leaderless_max, now) {
            self.end_streams(ending, &status);
        }
        self.context.early_reads.handle_timeout(now, &mut self.context.steps);
        while let Some(call) = self.context.next_step(view) {
            self.visit(call.origin.connection, |context, connection| {
                run::resume(&mut ConnectionScope { context, connection, view }, call);
            });
        }
        while let Some(call) = self.context.calls.take_fetched() {
            self.visit(call.origin.connection, |context, connection| {
                let work = &mut Work::fetching(limits::slice::READ_BEGIN_UNITS);
                reads::resume(&mut ConnectionScope { context, connection, view }, call, work);
            });
        }
        self.serve_watches(view, request_units);
        for _ in 0..self.context.scheduler.waiting() {
            let Some(key) = self.context.scheduler.poll(&self.context.sequencer) else { break };
            let shared = self.connections.shared_bytes();
            self.visit(key, |context, connection| {
                connection.is_in_input = false;
                connection.is_read_ahead = false;
                context.set_pressure(connection, shared, view);
                events::take(&mut ConnectionScope { context, connection, view }, now);
            });
        }
        if view.leader == 0 && std::mem::take(&mut self.context.has_abandoned) {
            abandoned::give_up_proposals(&mut self.context, &mut self.connections);
        }
        if self.context.has_abandoned_renewals {
            abandoned::give_up_renewals(&mut self.context);
        }
        if self.pinned.has_work(&self.context, &self.connections, view) {
            for victim in self.pinned.turn(&mut self.context, &mut self.connections, view) {
                self.abort(victim);
            }
        }
        self.context.watches.has_work(view)
    }

    /// Adapts to a snapshot install. Every method that takes a view calls this before it uses the view.
    #[inline]
    fn follow(&mut self, view: &View) {
        let Context { generations, calls, waiting_lines, watches, now, .. } = &mut self.context;
        if generations.is_behind(view)
            && let Some(ending) = generations.follow(calls, view, *now)
        {
            waiting_lines.store_replaced();
            watches.hub.store_replaced(&view.kv, view.install != Install::NoData);
            self.end_streams(ending, &status::LOST_IN_SNAPSHOT);
        }
    }

    /// Drops a response that holds too much memory or disk space.
    fn abort(&mut self, victim: Victim) {
        let (Victim::Snapshot(key, _) | Victim::Stream(key, _) | Victim::Connection(key)) = victim;
        let Some(connection) = self.connections.get_mut(key) else { return };
        self.context.recorder.aborted(connection);
        match victim {
            Victim::Snapshot(_, call) => self.end_streams(vec![call], &status::SNAPSHOT_TOO_SLOW),
            // No status can follow half a message. After this code, etcd's client resumes its watches.
            Victim::Stream(_, stream) => self.visit(key, |context, connection| {
                connection.session.reset(stream, ResetCode::Internal);
                if let Some(call) = connection.calls.remove(&stream) {
                    context.give_up(connection, call, &status::NO_MEMORY_FOR_RESPONSE);
                }
            }),
            Victim::Connection(_) => self.close(key, None),
        }
    }

    /// Finds new events, and gives some connections their messages. `request_units` is the work for requests
    /// since the last call.
    fn serve_watches(&mut self, view: &View, request_units: u32) {
        let Context { watches, calls, config, now, .. } = &mut self.context;
        if watches.permitted.is_behind(&view.auth) {
            locks::election::follow_users(calls, &view.auth);
        }
        watches.turn(view, *now);
        watches.limit_pins(calls, &mut self.connections, view, *now);
        watches.queue_ready(calls, &mut self.connections);
        let behind = watches.hub.revisions_behind(&view.kv);
        watches.fan_out.begin_turn(config.hub.sends_per_turn, request_units, behind, *now);
        for lane in [Lane::Urgent, Lane::Patient] {
            while let Some(key) = self.context.watches.fan_out.poll(lane, &mut self.connections) {
                self.visit(key, |context, connection| {
                    while let Some(call) = connection.ready_calls.pop_front() {
                        services::deliver(&mut ConnectionScope { context, connection, view }, call);
                    }
                    context.watches.fan_out.served(lane, connection);
                });
            }
        }
    }

    /// True if [`Front::read`] has something to do.
    pub fn is_reading(&self) -> bool {
        self.context.calls.is_reading(|reader| self.context.scheduler.may_read(reader))
    }

    /// Decides whether the rest of this turn belongs to long sends and to requests that wait, or to the long
    /// reads.
    pub fn gives_way_to_bulk(&mut self) -> bool {
        let (is_reading, has_bulk) = (self.is_reading(), self.has_bulk());
        self.context.scheduler.gives_way_to_bulk(is_reading, has_bulk)
    }

    /// Does one turn of the long reads. Each gets a slice, one after the other, until the turn's work is used
    /// up.
    pub fn read(&mut self, view: &View) {
        self.follow(view);
        let mut left = self.context.scheduler.take_read_units();
        while left > 0 {
            let Context { calls, scheduler, .. } = &mut self.context;
            let Some(key) = calls.next_to_read(|reader| scheduler.may_read(reader)) else { return };
            let mut work = Work::fetching(left.min(RANGE_QUANTUM_UNITS));
            // The call is gone if it was cancelled.
            if let Some(call) = self.context.calls.remove(key) {
                self.visit(call.origin.connection, |context, connection| {
                    reads::resume(&mut ConnectionScope { context, connection, view }, call, &mut work);
                });
            }
            left = left.saturating_sub(work.used().max(1));
        }
    }

    /// The time at which [`Front::turn`] and [`Front::report_usage`] have to be called if nothing else
    /// happens.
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
        self.context.calls.oldest_pinned().into_iter().chain(self.context.watches.hub.pinned()).min()
    }

    /// True until an HTTP request is answered, or its client has reset it or has closed its side of the
    /// connection.
    pub fn is_awaited(&mut self, origin: HttpOrigin) -> bool {
        let connection = self.connections.get_mut(origin.connection);
        connection
            .is_some_and(|connection| !connection.ended && connection.session.is_outstanding(origin.stream))
    }

    /// Begins a graceful stop: open requests are finished, and no new ones begin. A member that `is_alone`
    /// waits less long.
    pub fn drain(&mut self, is_alone: bool, now: Monotonic) {
        let Drain { timeout, .. } = *self.drain.insert(Drain::new(is_alone, now));
        self.context.is_draining = true;
        let keys: Vec<Key> = self.connections.iter().map(|connection| connection.key).collect();
        for key in keys {
            self.visit(key, |_, connection| connection.session.go_away_graceful(now, timeout));
        }
        // Streams that do not end by themselves are ended now.
        let calls = self.context.calls.iter();
        let streams = calls.filter(|(_, call)| call.is_endless()).map(|(key, _)| key).collect();
        self.end_streams(streams, &status::STOPPED);
    }

    /// True when no connection is left, and nothing that has to be done for those that were there.
    pub fn is_empty(&self) -> bool {
        self.connections.len() == 0 && self.context.steps.is_empty()
    }

    /// Handles a new client, whose TLS handshake is done if there was one. During a stop it is served, and
    /// sent away like the others.
    pub fn handle_accepted(&mut self, key: Key, listener: usize, peer: Peer, now: Monotonic) {
        #[cfg(any(test, feature = "testing"))]
        let peer = match self.client_names.get(&listener) {
            Some(name) => Peer { common_name: Some(std::sync::Arc::clone(name)), ..peer },
            None => peer,
        };
        let config = &self.context.config;
        let serves = config.listeners.get(listener).copied().unwrap_or_default();
        let client = self.context.scheduler.shares.join(None, &peer, &config.board, now);
        let connection = Connection::new(key, serves, peer, client, config.session, config.seed, now);
        self.connections.insert(Box::new(connection));
        if let Some(Drain { timeout, .. }) = self.drain {
            self.visit(key, |_, connection| connection.session.go_away_graceful(now, timeout));
        }
        while let Some(late) = self.connections.poll_late_handshake(now) {
            self.close(late, Some(Bound::Handshakes));
        }
    }

    /// Handles bytes of a client.
    pub fn handle_bytes(&mut self, key: Key, bytes: &[u8], view: &View, now: Monotonic) {
        self.set_time(now);
        self.follow(view);
        self.context.recorder.counters.received_bytes += bytes.len() as u64;
        let shared = self.connections.shared_bytes();
        self.visit(key, |context, connection| {
            connection.received_bytes += bytes.len() as u64;
            connection.received_at = now;
            context.set_pressure(connection, shared, view);
            connection.session.handle_bytes(now, bytes);
            services::kv::get_ahead(&connection.session, &view.kv, &mut context.found_ahead);
            events::take(&mut ConnectionScope { context, connection, view }, now);
            context.found_ahead.clear();
        });
    }

    /// Handles the end of a client's data, or with `at_once` a broken connection. If this returns true, the
    /// connection has to be closed now. Otherwise [`Outgoing::Close`] follows.
    pub fn handle_closed(&mut self, key: Key, at_once: bool, view: &View, now: Monotonic) -> bool {
        self.set_time(now);
        self.follow(view);
        let mut close = false;
        self.visit(key, |context, connection| {
            connection.ended = true;
            context.has_abandoned = true;
            end_input(&mut ConnectionScope { context, connection, view }, now);
            close = at_once || connection.session.wants_close() && !connection.is_sending;
        });
        if close {
            self.forget(key);
        }
        close
    }

    /// Handles the end of a send.
    pub fn handle_sent(&mut self, key: Key, view: &View, now: Monotonic) {
        self.set_time(now);
        self.follow(view);
        let shared = self.connections.shared_bytes();
        self.visit(key, |context, connection| {
            connection.is_sending = false;
            connection.oversized_send = 0;
            // Below this bound the pressure holds no call back.
            if connection.held_bytes > limits::account::RESPONSES_BYTES_MAX {
                context.set_pressure(connection, shared, view);
            }
            context.recorder.sent(connection, now);
            // There may be room for more answers, and for events that were held back.
            events::take(&mut ConnectionScope { context, connection, view }, now);
        });
        if let Some(connection) = self.connections.get_mut(key) {
            self.output.add(connection);
        }
    }

    /// Handles replies of the sequencer, each with a view that shows its effect. Successive replies for one
    /// connection are one visit of it.
    pub fn handle_replies<'v>(&mut self, replies: impl Iterator<Item = (FromSequencer, &'v View)>) {
        let mut visited = None;
        for (message, view) in replies {
            self.follow(view);
            let Some(key) = SequencerLink::call_of(message.ticket) else {
                self.context.sequencer.handle_reply(&message.reply);
                continue;
            };
            let Some(mut call) = self.context.calls.remove(key) else {
                unreachable!("a call waits until its request is answered")
            };
            if let Some(other) =
                visited.replace(call.origin.connection).filter(|key| *key != call.origin.connection)
            {
                self.visit(other, |_, _| {});
            }
            let connection = self.connections.get_mut(call.origin.connection);
            run::take_reply(&mut self.context, connection, view, &mut call, message);
        }
        if let Some(last) = visited {
            self.visit(last, |_, _| {});
        }
    }

    /// Handles a single reply.
    #[cfg(any(test, feature = "internals"))]
    pub fn handle_reply(&mut self, message: FromSequencer, view: &View) {
        self.handle_replies([(message, view)].into_iter());
    }

    /// Handles the result of a job from [`Front::poll_credential_job`].
    pub fn handle_credential_done(
        &mut self,
        job: u64,
        result: CredentialResult,
        view: &View,
        now: Monotonic,
    ) {
        self.set_time(now);
        self.follow(view);
        self.context.credential_jobs.done(job, &result);
        // The client may have gone meanwhile.
        let Some(call) = self.context.calls.remove(Key::from_u64(job)) else { return };
        self.visit(call.origin.connection, |context, connection| {
            run::handle_job_done(&mut ConnectionScope { context, connection, view }, call, result);
        });
    }

    /// The next request for the sequencer. Beyond the credits, there are at most one notice and the results of
    /// the credential jobs that were running.
    pub fn poll_request(&mut self) -> Option<ToSequencer> {
        let Context { sequencer, authenticator, .. } = &mut self.context;
        sequencer.poll(&mut authenticator.tokens_used)
    }

    /// The next job for [`Front::handle_credential_done`], with its name.
    pub fn poll_credential_job(&mut self) -> Option<(u64, CredentialJob)> {
        let Context { calls, credential_jobs, sequencer, .. } = &mut self.context;
        // A finished job proposes without a credit. Waiting for a free one would let other requests starve it.
        if sequencer.is_overdrawn() {
            return None;
        }
        credential_jobs.pop(|token| calls.get(Key::from_u64(token)).is_some())
    }

    /// The next records to fetch from their files. [`Front::turn`] has to be called when that is done.
    #[inline]
    pub fn poll_fetch(&mut self) -> Option<Fetch> {
        self.context
            .watches
            .hub
            .poll_fetch()
            .or_else(|| self.context.calls.poll_fetch())
            .or_else(|| self.pinned.fetch.take())
    }

    /// The next thing to do for a connection. The bytes to send are put into `transmit`, which has to be
    /// empty.
    ///
    /// Connections with little to send come first. Those with much share `budget`, the number of bytes that
    /// the turn has for them (see [`Front::has_bulk`]).
    pub fn poll_outgoing(&mut self, transmit: &mut Transmit, budget: &mut usize) -> Option<Outgoing> {
        let Front { connections, context, output, .. } = self;
        let outgoing = output.poll(connections, &mut context.scheduler, transmit, budget);
        match outgoing {
            Some(Outgoing::Send(key)) => {
                context.recorder.counters.sent_bytes += transmit.len() as u64;
                if transmit.len() >= drain::BULK_BYTES
                    && let Some(connection) = connections.get_mut(key)
                {
                    connection.bulk_sent_at = Some(context.now);
                }
                if transmit.len() > 2 * limits::shard::SEND_BYTES_MAX {
                    self.visit(key, |_, connection| connection.oversized_send = transmit.len());
                }
            }
            Some(Outgoing::Close(key)) => self.forget(key),
            Some(Outgoing::PauseReceive(_) | Outgoing::ResumeReceive(_)) | None => {}
        }
        outgoing
    }

    /// True if the next turn has something to do for connections: they have much to send, or input or calls
    /// that wait.
    pub fn has_bulk(&self) -> bool {
        let Context { scheduler, sequencer, steps, .. } = &self.context;
        self.output.has_bulk()
            || !steps.is_empty() && sequencer.has_credit()
            || scheduler.has_input(sequencer)
    }

    /// The next HTTP request. The answer goes to [`Front::respond_http`].
    pub fn poll_http(&mut self) -> Option<(HttpOrigin, HttpRequest)> {
        self.context.http.pop_front()
    }

    /// Answers an HTTP request.
    pub fn respond_http(
        &mut self,
        origin: HttpOrigin,
        now: Monotonic,
        code: u16,
        fields: &[(&str, &str)],
        body: Bytes,
    ) {
        self.visit(origin.connection, |_, connection| {
            connection.session.respond(now, origin.stream, code, fields, body);
        });
    }

    /// Applies the rules about hosts, origins and paths to an HTTP request.
    pub fn check_http(
        &self,
        request: &HttpRequest,
        from: &HttpOrigin,
    ) -> (AllowedOrigin, Result<(), NotServed>) {
        let Config { access, has_gateway, .. } = &self.context.config;
        access.check(request, from.serves, from.is_encrypted, *has_gateway)
    }

    /// True if an HTTP request is for the gateway, and there is one (`--enable-grpc-gateway`).
    pub fn is_for_gateway(&self, request: &HttpRequest) -> bool {
        self.context.config.has_gateway && crate::gateway::is_path(&request.path)
    }

    /// Begins a request for the gateway that came from [`Front::poll_http`], or refuses it. `fields` are
    /// header lines for every answer.
    pub fn begin_json(
        &mut self,
        origin: HttpOrigin,
        request: &HttpRequest,
        fields: Vec<(&'static str, String)>,
        view: &View,
        now: Monotonic,
    ) {
        self.follow(view);
        self.visit(origin.connection, |context, connection| {
            let scope = &mut ConnectionScope { context, connection, view };
            gateway::begin(scope, origin.stream, request, fields, now);
            events::take(scope, now);
            // The end of the client's data may have come together with its request.
            if scope.connection.ended {
                end_input(scope, now);
            }
        });
    }

    /// Begins to wait for the time when the view shows everything that any client was told before this call.
    /// [`Front::poll_read_index`] returns the result.
    pub fn begin_read_index(&mut self) {
        self.context.sequencer.begin_read_index();
    }

    /// The next result of [`Front::begin_read_index`]. Results come in the order of the calls.
    pub fn poll_read_index(&mut self) -> Option<Result<(), Rejection>> {
        self.context.sequencer.poll_read_index()
    }

    /// True if each new revision matters: to a watcher, or to the limit on what slow clients pin.
    pub fn follows_revisions(&self) -> bool {
        self.has_watchers() || self.context.watches.has_pins() || !self.context.calls.snapshot_pins.is_empty()
    }

    /// True if a new view may matter to a watcher.
    pub fn has_watchers(&self) -> bool {
        self.context.watches.hub.has_watchers()
    }

    /// Sets the number of watches on the member's other shards. They count for the bound of the member.
    pub fn set_watches_elsewhere(&mut self, watches: usize) {
        self.context.watches.hub.set_watches_elsewhere(watches);
    }

    /// What the shard has counted since its start.
    pub fn counters(&self) -> &Counters {
        &self.context.recorder.counters
    }

    /// The current numbers of the shard.
    pub fn gauges(&self) -> Gauges {
        Gauges {
            held_bytes: self.connections.held_bytes(),
            outstanding: self.context.sequencer.outstanding(),
            watch: self.context.watches.hub.counts(),
            paused: self.context.scheduler.paused(),
        }
    }

    /// What has to be logged or exported about the requests that have ended since the last call.
    pub fn take_records(&mut self, now: Monotonic) -> Records {
        self.context.recorder.take_records(now)
    }

    /// The next warning for the log.
    #[inline]
    pub fn poll_warning(&mut self) -> Option<Warning> {
        let denied = self.context.watches.permitted.poll_denied().map(|user| Warning::DeniedWatches { user });
        denied.or_else(|| self.context.recorder.warnings.pop())
    }

    /// Adds what the shard has counted to the member's board, and adapts the shares to what the other shards
    /// and members see. `cpu` and `log` are what the core and the log have done since the last call, which
    /// should be [`REPORT_INTERVAL`] ago.
    pub fn report_usage(&mut self, core: usize, cpu: Duration, log: LogLoad, view: &View, now: Monotonic) {
        let Context { recorder: Recorder { meter, .. }, scheduler: Scheduler { shares, .. }, config, .. } =
            &mut self.context;
        for key in meter.take_counting() {
            if let Some(connection) = self.connections.get_mut(key) {
                connection.is_counting = false;
                meter.collect(connection);
            }
        }
        let mut period = meter.take_period(now);
        period.log = log;
        let competition = config.board.add(core, cpu, period, &shares.take_writers(), now);
        let is_recent = |at| now.since(at).as_secs() < limits::usage::COMPETITION_SECONDS;
        let others_write = view.others_wrote_at.is_some_and(is_recent);
        shares.adapt(competition.for_cores > now, competition.for_log > now || others_write);
    }

    /// Serves a connection, and then notes whether it has more input, has something to send, should be read,
    /// and when it has to be woken.
    fn visit(&mut self, key: Key, serve: impl FnOnce(&mut Context, &mut Connection)) {
        let Some(mut connection) = self.connections.take(key) else { return };
        serve(&mut self.context, &mut connection);
        self.context.note(&mut connection);
        self.output.note(&mut connection);
        self.connections.note(&mut connection);
        self.connections.put_back(connection);
    }

    fn end_streams(&mut self, streams: Vec<Key>, status: &Status) {
        for key in streams {
            if let Some(call) = self.context.calls.get(key) {
                self.visit(call.origin.connection, |context, connection| {
                    context.end_stream(connection, key, status);
                });
            }
        }
    }

    /// Closes a connection, perhaps because its client has reached a bound.
    fn close(&mut self, key: Key, reached: Option<Bound>) {
        if let Some(bound) = reached {
            self.context.recorder.counters.bounds_reached[bound as usize] += 1;
        }
        self.forget(key);
        self.output.close(key);
    }

    /// Removes a connection. Only its calls that the sequencer still has to answer remain.
    fn forget(&mut self, key: Key) {
        let Some(mut connection) = self.connections.remove(key) else { return };
        self.context.has_abandoned = true;
        for call in std::mem::take(&mut connection.calls).into_values() {
            self.context.give_up(&mut connection, call, &status::CONTEXT_CANCELED);
        }
        self.context.recorder.closed(&mut connection, self.context.now);
        self.context.scheduler.shares.leave(connection.client);
    }

    /// Gives the shard fewer credits than the server has, so that tests can use them up.
    ///
    /// # Panics
    /// Panics if there are more credits than the mailboxes have room for.
    #[cfg(any(test, feature = "testing"))]
    pub fn set_credits(&mut self, credits: usize) {
        self.context.sequencer.set_credits(credits);
    }

    /// Lets the clients of a listener be known by this common name, without encryption.
    #[cfg(any(test, feature = "testing"))]
    pub fn name_clients(&mut self, listener: usize, name: &str) {
        self.client_names.insert(listener, name.into());
    }

    /// Turns on the injected bug M24 (see `Context::deny_every`).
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

    /// The RPCs of the calls that wait for something else than their clients.
    #[cfg(any(test, feature = "testing"))]
    pub fn waiting_calls(&self) -> Vec<etchd_state::api::rpcs::Rpc> {
        let is_stream =
            |call: &calls::Call| call.is_endless() && !matches!(call.state, calls::State::Contender(_));
        self.context
            .calls
            .iter()
            .filter(|(_, call)| !is_stream(call))
            .map(|(_, call)| call.origin.rpc)
            .collect()
    }

    /// How full the queues are now, for the checker of bounded memory.
    #[cfg(any(test, feature = "testing"))]
    pub fn queues(&self) -> Queues {
        let mut fullest = etchd_protocol::session::Queues::default();
        for session in self.connections.iter().map(|connection| connection.session.queues()) {
            fullest.unsent_bytes = fullest.unsent_bytes.max(session.unsent_bytes);
            fullest.output_bytes = fullest.output_bytes.max(session.output_bytes);
            fullest.control_replies = fullest.control_replies.max(session.control_replies);
            fullest.events = fullest.events.max(session.events);
            fullest.unfinished_bytes = fullest.unfinished_bytes.max(session.unfinished_bytes);
        }
        Queues {
            requests: self.context.sequencer.outstanding(),
            request_bytes: self.context.sequencer.outstanding_bytes(),
            session: fullest,
            watch_bytes: self.context.watches.hub.queued_event_bytes_max(),
        }
    }
}

/// Ends the calls that a client can't want any more, because it has closed its side of the connection.
fn end_input(scope: &mut ConnectionScope<'_>, now: Monotonic) {
    scope.connection.session.handle_disconnect();
    if !scope.connection.session.is_closed() {
        scope.context.end_costly(scope.connection);
    }
    events::take(scope, now);
}
