//! The scheduler decides whose work a shard does next.
//!
//! A shard is one thread, and the Raft log is one queue. If both served requests in arrival order, a client with
//! thousands of calls in flight would put all of them ahead of another client's single get, or of the keepalive
//! that a lock depends on. Rejecting such a client would need a limit, and no value is right for all workloads. So
//! the scheduler rejects nothing. It tracks what requests cost, and decides whether a client may start another
//! one. The rest stay in their connections, where flow control applies backpressure to the client.
//!
//! Suppose that A has sent 10,000 puts, and B sends a get:
//!
//! 1. A's connection gets a part of the turn. It ends after about 100 µs, because another client is active,
//!    or earlier if A has filled its window of proposals ([`shares`]). The connection then waits in the
//!    scheduler's queue and is not read.
//! 2. B's connection gets its own part, and the get completes in the same turn.
//! 3. A sends a keepalive on a second connection. Its [`SchedulingClass`] lets it go first, although A has no share
//!    left.
//! 4. The sequencer replies to some of the puts. A has capacity again, and a later turn dequeues its connection.
//!
//! Long reads get slices at the end of a turn. With `--greedy-client-percent`, A would also pause between its
//! parts while B's thread waits for a CPU ([`pace`]).
//!
//! Owns: the share of each client, the queue of connections whose events wait, and the work that is left in a
//! turn.
//! Always true: a sole client may use the whole core. A connection is in the queue at most once, and the queue
//! serves clients round-robin.
//! Not here: the order of sends (`connections::output`), and the limits that operators set (`state::usage`).
//! Decision 0019 has the reasons.

mod pace;
pub(crate) mod shares;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use super::connections::connection::ClientConnection;
use super::sequencer::{InFlightBytes, SequencerLink};
use etchd_protocol::session::UpcomingEvent;
use etchd_sequencer::node::View;
use etchd_state::api::rpcs::{Rpc, SchedulingClass};
use etchd_state::usage::{RunQueueWaits, UsageStats};
use etchd_stdx::limits::shares::{TURN_UNITS, TURNS_WITHOUT_READS_MAX, URGENT_BYTES_MAX};
use etchd_stdx::limits::slice::{EVENTS_UNITS, EVENTS_UNITS_PER_TURN, PROPOSAL_UNITS, RANGE_UNITS};
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;
use etchd_stdx::turns::RoundRobinQueue;
use etchd_stdx::work::WorkBudget;
use pace::ClientPacer;
use shares::{ClientKey, ClientShares};

/// Long reads get one unit of work for every this many units that requests have used.
const REQUEST_UNITS_FOR_EACH_READ_UNIT: u32 = 8;

/// The scheduler of one shard.
#[derive(Default)]
pub(crate) struct ClientScheduler {
    pub shares: ClientShares,
    /// The current connection's work budget in this turn. Handlers charge their work to it.
    pub work: WorkBudget,
    /// `None` until `--greedy-client-percent` is set for the first time.
    pace: Option<ClientPacer>,
    /// True while authentication is on.
    has_users: bool,
    /// The connections whose events wait for credits or for the next turn, and their number.
    waiting: RoundRobinQueue<ClientKey, VecDeque<SlabKey>>,
    waiting_count: usize,
    /// The units of work that requests have used in this turn, and since the long reads last had a turn.
    units_of_turn: u32,
    units_since_reads: u32,
    /// The number of consecutive turns in which long reads have yielded.
    turns_without_reads: u32,
}

/// Accounting: the scheduler's inputs.
impl ClientScheduler {
    /// Samples the CPU time and the run-queue waits of the shard's thread, if throttling greedy clients needs them.
    #[inline]
    pub(crate) fn read_clocks(
        &mut self,
        cpu_time: impl FnOnce() -> Duration,
        waits: impl FnOnce() -> RunQueueWaits,
        now: Monotonic,
    ) {
        if let Some(pace) = &mut self.pace {
            pace.measure(cpu_time, waits, now);
        }
    }

    /// Passes the current time to the pacer, which throttles greedy clients.
    #[inline]
    pub(crate) fn set_time(&mut self, now: Monotonic) {
        self.pace.iter_mut().for_each(|pace| pace.set_time(now));
    }

    /// Resets the work counters for a new event loop turn, and applies `--greedy-client-percent`. The pacer is created
    /// when that flag is first set.
    pub(crate) fn begin_turn(&mut self, view: &View, usage_stats: &UsageStats, now: Monotonic) {
        self.units_of_turn = 0;
        self.has_users = view.auth.is_enabled();
        self.shares.begin_turn();
        let percent = view.settings.greedy_percent;
        if percent.is_some() || self.pace.is_some() {
            self.pace
                .get_or_insert_with(|| ClientPacer::new(Arc::clone(&usage_stats.crowding), now))
                .begin_turn(percent);
        }
    }

    /// Sets `work` to the budget that one connection of this client may use now.
    #[inline]
    pub(crate) fn begin_connection_work(&mut self, client: ClientKey) {
        let left = EVENTS_UNITS_PER_TURN - self.units_of_turn;
        self.work = WorkBudget::new(left.min(EVENTS_UNITS).min(self.units_left(client)));
    }

    /// Accounts for the work units that the connection has used, and returns them. A request may have attributed the
    /// connection to another client: the turn's share is charged to `at_beginning`, and throttling to `at_end`.
    #[inline]
    pub(crate) fn end_connection_work(&mut self, at_beginning: ClientKey, at_end: ClientKey) -> u32 {
        let units = self.work.used();
        self.units_of_turn += units;
        self.units_since_reads = self.units_since_reads.saturating_add(units);
        self.shares.record_work(at_beginning, units);
        self.charge_pace(at_end, units);
        units
    }

    /// Charges a request to the sequencer to its client's in-flight share, and a proposal also to its throttle.
    #[inline]
    pub(crate) fn record_request(&mut self, client: ClientKey, bytes: InFlightBytes) {
        self.charge_pace(client, if bytes.payload > 0 { PROPOSAL_UNITS } else { 0 });
        self.shares.record_request(client, bytes);
    }

    /// Records the sequencer's reply to a client's request. `nanoseconds` is the latency, and `units` the sequencer's
    /// work for the request.
    #[inline]
    pub(crate) fn note_response(
        &mut self,
        client: ClientKey,
        bytes: InFlightBytes,
        nanoseconds: u64,
        units: u32,
    ) {
        self.charge_pace(client, units.saturating_sub(PROPOSAL_UNITS));
        self.shares.note_response(client, bytes, nanoseconds, units);
    }

    /// Charges the work of a long read's time slice to the client's throttle, if the RPC lists keys.
    pub(crate) fn charge_read_slice(&mut self, client: ClientKey, class: SchedulingClass, units: u32) {
        self.charge_pace(client, if class.lists_keys() { units } else { 0 });
    }

    /// Queues a connection, so that its events are handled in the next turn in which its client may work.
    pub(crate) fn queue_connection(&mut self, connection: &mut ClientConnection) {
        if !connection.is_in_input {
            connection.is_in_input = true;
            self.waiting.of(connection.client).push_back(connection.key);
            self.waiting_count += 1;
        }
    }

    /// Charges work to the leaky bucket that throttles a greedy client, if there is a pacer. With authentication on,
    /// only users are charged, or a greedy user's login or new connection would look like a modest client.
    #[inline]
    fn charge_pace(&mut self, client: ClientKey, units: u32) {
        if let Some(pace) = self.pace.as_mut()
            && units > 0
            && let Some(share) = self.shares.get_mut(client).filter(|share| share.is_user || !self.has_users)
        {
            pace.charge(&mut share.bucket, &share.totals, units);
        }
    }
}

/// Decisions: the scheduler's outputs.
impl ClientScheduler {
    /// True if the current connection may start another request: it has work budget left, and its client is within its
    /// limit of requests in flight to the sequencer.
    #[inline]
    pub(crate) fn may_work(&self, client: ClientKey, link: &SequencerLink) -> bool {
        !self.work.is_spent() && self.shares.has_space(client, link)
    }

    /// True if the connection may continue although its client's fair share is used up: its next event is urgent, such
    /// as a keepalive, and the client is within the limit for urgent requests. Having no event counts as urgent too,
    /// because a queued connection is not read, so its next keepalive would wait.
    pub(crate) fn may_bypass_share(
        &self,
        connection: &ClientConnection,
        view: &View,
        link: &SequencerLink,
    ) -> bool {
        let is_urgent = match connection.session.upcoming() {
            UpcomingEvent::NoRpc => {
                !connection.session.has_unread() && connection.waiting_for_leader.is_empty()
            }
            UpcomingEvent::Rpc { route, bytes: ..=URGENT_BYTES_MAX } => {
                match Rpc::ALL[usize::from(route)].row().class {
                    SchedulingClass::Liveness => true,
                    SchedulingClass::Relief => view.is_full() || view.alarms.growth_error().is_some(),
                    _ => false,
                }
            }
            UpcomingEvent::Rpc { .. } | UpcomingEvent::Unknown => false,
        };
        is_urgent && self.shares.may_send_urgent(connection.client, link)
    }

    /// The units of work that requests have used since [`ClientScheduler::begin_turn`].
    pub(crate) fn units_used_in_turn(&self) -> u32 {
        self.units_of_turn
    }

    /// The number of connections in the queue.
    pub(crate) fn waiting_connections(&self) -> usize {
        self.waiting_count
    }

    /// Dequeues the next connection whose client may work, if the turn has work left.
    pub(crate) fn poll(&mut self, link: &SequencerLink) -> Option<SlabKey> {
        if self.units_of_turn == EVENTS_UNITS_PER_TURN {
            return None;
        }
        let mut waiting = std::mem::take(&mut self.waiting);
        let key = waiting.pop_from_eligible_owner(|client| {
            self.shares.has_space(client, link) && self.units_left(client) > 0
        });
        self.waiting = waiting;
        self.waiting_count -= usize::from(key.is_some());
        key
    }

    /// True if a queued connection can run: its client may send more to the sequencer, and is not throttled.
    pub(crate) fn has_input(&self, link: &SequencerLink) -> bool {
        self.waiting
            .owners()
            .any(|client| self.shares.has_space(client, link) && self.pause_end(client).is_none())
    }

    /// Decides whether long reads skip this turn in favour of large sends and waiting requests (`has_bulk`). A turn
    /// does only one of the two, so that new requests do not wait for both. Reads skip only a limited number of
    /// consecutive turns. `is_reading` is true if a long read is ready to run.
    pub(crate) fn should_skip_long_reads(&mut self, is_reading: bool, has_bulk: bool) -> bool {
        if !is_reading {
            self.units_since_reads = 0;
            return has_bulk;
        }
        let gives_way = has_bulk && self.turns_without_reads < TURNS_WITHOUT_READS_MAX;
        self.turns_without_reads = if gives_way { self.turns_without_reads + 1 } else { 0 };
        gives_way
    }

    /// The work budget of the long reads in this turn. It grows with the work spent on requests since their last
    /// turn, so that reads keep a minimum share.
    pub(crate) fn take_read_units(&mut self) -> u32 {
        let requests = std::mem::take(&mut self.units_since_reads).min(EVENTS_UNITS_PER_TURN);
        let units = RANGE_UNITS.max(requests / REQUEST_UNITS_FOR_EACH_READ_UNIT);
        self.active_pacer().map_or(units, |pace| units.min(pace.slice_units()))
    }

    /// True if a long read of this client may run now. Reads that list keys wait while their client is throttled. The
    /// others, such as a backup, come from operators, and should not be throttled.
    pub(crate) fn may_read(&self, (client, lists_keys): (ClientKey, bool)) -> bool {
        !lists_keys || self.pause_end(client).is_none()
    }

    /// When the first throttled client may run again, among those with a queued connection and those in `listing`,
    /// which have a list request waiting to run.
    pub(crate) fn next_timeout(&self, listing: impl Iterator<Item = ClientKey>) -> Option<Monotonic> {
        self.active_pacer()?;
        self.waiting.owners().chain(listing).filter_map(|client| self.pause_end(client)).min()
    }

    /// The total time for which clients have been throttled since startup.
    pub(crate) fn paused(&self) -> Duration {
        self.pace.as_ref().map_or(Duration::ZERO, |pace| pace.paused)
    }

    /// The pacer, or `None` if greedy clients are not throttled in this turn.
    #[inline]
    fn active_pacer(&self) -> Option<&ClientPacer> {
        self.pace.as_ref().filter(|pace| pace.is_on)
    }

    /// When the pacer lets this client run again. `None` if it is not paused, or if it has already worked in this
    /// turn, so that its long reads still get their time.
    #[inline]
    fn pause_end(&self, client: ClientKey) -> Option<Monotonic> {
        let pace = self.active_pacer()?;
        if self.shares.units_in_turn(client) != 0 {
            return None;
        }
        pace.pause_end(&self.shares.get(client)?.bucket)
    }

    /// The units of work that the client's requests may still take in this turn.
    #[inline]
    fn units_left(&self, client: ClientKey) -> u32 {
        let share = match self.active_pacer() {
            Some(_) if self.pause_end(client).is_some() => return 0,
            Some(pace) => pace.slice_units().min(TURN_UNITS),
            None if self.shares.is_core_shared => TURN_UNITS,
            None => return u32::MAX,
        };
        share.saturating_sub(self.shares.units_in_turn(client))
    }
}
