//! The state machine of `etchd-backup run`.
//!
//! Owns: the current chain, the changes waiting for upload, and all backoffs and retries.
//! Takes: the [`EffectOutcome`] of each effect, and a [`BackupRun::turn`] at least every [`TICK`]. Gives:
//! [`RunEffect`]s.
//! Always true: objects are stored in order. Buffered data is bounded, apart from one revision, and the cluster
//! never waits for the backup.
//! Not here: how effects are executed.

mod bases;
mod chain;
mod inventory;
mod leases;
mod messages;
mod outbox;
mod recent;
mod retry;
mod watching;

use std::collections::VecDeque;
use std::time::Duration;

use self::bases::{BaseSnapshots, BaseStep};
use self::chain::ChainTail;
use self::inventory::ChainInventory;
use self::leases::SeenLeases;
pub use self::messages::{
    BaseSnapshot, ChainBreak, EffectOutcome, ProbeResult, RunConfig, RunEffect, RunReport, RunStatus,
    StopSummary, WatchResponse, WatchSpec,
};
use self::outbox::UploadOutbox;
use self::retry::{PAUSE_MAX, RetryBackoff};
use self::watching::{RunWatches, WatchEndReason};
use crate::clock::{ClockReading, SteadyClock};
use crate::names::{BackupObject, BackupTime, ChainId, ObjectKind};
use crate::retention::SILENCE_OF_ENDED;
use etchd_state::api::status::{AUTH_FAILED, PERMISSION_DENIED, USER_EMPTY};
use etchd_stdx::prng::Prng;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;

/// The longest time between two turns.
pub const TICK: Duration = Duration::from_millis(50);
/// An object is sealed when it reaches `waiting_bytes_max` divided by this.
const OBJECTS_WAITING: usize = 8;
/// How often the users are probed. Each probe is a write to the Raft log.
const USERS_INTERVAL: Duration = Duration::from_secs(10);
/// How long a stop waits for its last probe of the users, and then for a base with them.
const LAST_PROBE_MAX: Duration = Duration::from_secs(3);
const LAST_BASE_MAX: Duration = Duration::from_secs(15);
/// How often an empty object is stored for an idle cluster, to record that nothing has changed.
const QUIET_INTERVAL: Duration = Duration::from_secs(60);
/// How long a base waits for the events of the first revision of a chain.
const LEARNING_MAX: Duration = Duration::from_secs(2);
/// How often expired objects are removed.
const PRUNE_INTERVAL: Duration = Duration::from_secs(3_600);

/// The bugs that the simulator injects.
#[cfg(feature = "testing")]
#[derive(Clone, Copy, Debug, Default)]
pub struct InjectedBugs {
    /// A new watch continues the chain without a comparison.
    pub trusts_watches: bool,
    /// A fragment counts as the end of its revision.
    pub ends_at_fragments: bool,
    /// The system clock is used directly, without step detection.
    pub trusts_clock: bool,
    /// Continues the chain although an object is missing from backup storage.
    pub ignores_losses: bool,
    /// Changes to the users are neither recorded nor snapshotted.
    pub ignores_users: bool,
}

/// The state of one `etchd-backup run` process.
pub struct BackupRun {
    config: RunConfig,
    prng: Prng,
    effects: VecDeque<RunEffect>,
    clock: SteadyClock,
    /// Its `safe_until` is on the steady clock.
    status: RunStatus,
    /// The index of the server in use.
    endpoint: usize,
    chain: Option<ChainTail>,
    watching: RunWatches,
    probing: ProbeSchedule,
    outbox: UploadOutbox,
    inventory: ChainInventory,
    bases: BaseSnapshots,
    leases: SeenLeases,
    /// When expired objects are next removed. `None` while that is in progress.
    prune_at: Option<Monotonic>,
    /// The pause after the next pruning, capped at a tenth of the retention period.
    prune_pause: Duration,
    /// True if the last chain with a base ended before it had one with its newest users.
    has_ended_without_users: bool,
    /// When a stop was requested. The run continues until it has saved the users as of that moment.
    stop_requested_at: Option<Monotonic>,
    /// True once the run only uploads what it already has.
    is_stopping: bool,
    /// The enabled bugs.
    #[cfg(feature = "testing")]
    pub bugs: InjectedBugs,
}

#[derive(Default)]
struct ProbeSchedule {
    /// The send time of the probe in flight, and the last revision received by then.
    requested: Option<(BackupTime, Revision)>,
    next_at: Monotonic,
    /// When the users are to be probed next.
    users_at: Monotonic,
    /// True if the probe in flight includes the users.
    has_users: bool,
    retry: RetryBackoff,
}

impl BackupRun {
    /// Creates a run that has not contacted any server yet.
    pub fn new(config: RunConfig) -> BackupRun {
        BackupRun {
            config,
            prng: Prng::new(config.seed),
            effects: VecDeque::new(),
            clock: SteadyClock::default(),
            status: RunStatus::default(),
            endpoint: 0,
            chain: None,
            watching: RunWatches::default(),
            probing: ProbeSchedule::default(),
            outbox: UploadOutbox::default(),
            inventory: ChainInventory::default(),
            bases: BaseSnapshots::new(),
            leases: SeenLeases::default(),
            prune_at: Some(Monotonic(0)),
            // The second pass is the first that can detect that an earlier run's chain has ended.
            prune_pause: SILENCE_OF_ENDED,
            has_ended_without_users: false,
            stop_requested_at: None,
            is_stopping: false,
            #[cfg(feature = "testing")]
            bugs: InjectedBugs::default(),
        }
    }

    /// Returns the next effect to execute.
    pub fn poll_effect(&mut self) -> Option<RunEffect> {
        self.effects.pop_front()
    }

    /// The metrics for monitoring.
    pub fn status(&self) -> RunStatus {
        let safe_until = Some(self.status.safe_until).filter(|time| *time > 0);
        RunStatus { safe_until: safe_until.map_or(0, |time| self.clock.to_wall_time(time)), ..self.status }
    }

    /// Advances a graceful stop, which saves the current users and then uploads the changes received so far.
    /// Returns `None` while that is in progress. Call it before each turn until it returns `Some`.
    pub fn stop(&mut self, now: Monotonic) -> Option<StopSummary> {
        let requested_at = self.stop_requested_at.unwrap_or_else(|| {
            // Seal now, because a supervisor may kill the process before the base is done.
            self.seal(now);
            self.bases.reset_rate_limits();
            (self.probing.users_at, self.probing.next_at) = (Monotonic(0), Monotonic(0));
            *self.stop_requested_at.insert(now)
        });
        let chain = self.chain.as_ref();
        let has_base =
            chain.map_or(self.status.revision > 0, |chain| self.bases.last_of_chain(chain.id).is_some());
        let lacks_users = self.lacks_users();
        let is_base_ready = matches!(self.bases.step, BaseStep::Ready(_) | BaseStep::Storing(_));
        if !self.is_stopping {
            let is_probing = self.probing.users_at == Monotonic(0) || self.probing.has_users;
            let awaits_probe = is_probing && (has_base || is_base_ready);
            let waited = now.since(requested_at);
            if awaits_probe && waited < LAST_PROBE_MAX || lacks_users && waited < LAST_BASE_MAX {
                return None;
            }
            self.is_stopping = true;
            self.unwatch();
            self.seal(now);
        }
        let stopped = match (has_base, lacks_users) {
            (false, _) => StopSummary::NoBase,
            (true, true) => StopSummary::StaleUsers,
            (true, false) => StopSummary::Complete,
        };
        let awaits_base = stopped != StopSummary::Complete && is_base_ready;
        (self.outbox.is_empty() && !awaits_base).then_some(stopped)
    }

    /// True if the users or roles have changed since the last stored base.
    fn lacks_users(&self) -> bool {
        match &self.chain {
            Some(chain) if self.bases.last_of_chain(chain.id).is_some() => {
                self.bases.lacks_users(chain.id, chain.users())
            }
            _ => self.has_ended_without_users,
        }
    }

    /// True once a stop has ended the watch, and only waits for uploads.
    pub fn is_stopping(&self) -> bool {
        self.is_stopping
    }

    /// Handles the outcome of an effect. Call `turn` afterwards.
    pub fn handle(&mut self, outcome: EffectOutcome, now: ClockReading) {
        let now = self.read_steady_clock(now);
        match outcome {
            EffectOutcome::Probed(result) => {
                let requested = self.probing.requested.take().expect("it was asked for");
                let has_users = std::mem::take(&mut self.probing.has_users);
                if has_users && result.is_err() {
                    // The next probe has to include the users again.
                    self.probing.users_at = Monotonic(0);
                }
                match result {
                    // A chain must record the users from its first object on.
                    Ok(_) if self.chain.is_none() && !has_users => self.probing.next_at = Monotonic(0),
                    Ok(probe) => self.handle_probe(probe, requested, now),
                    Err(why) => {
                        if [AUTH_FAILED, USER_EMPTY, PERMISSION_DENIED]
                            .iter()
                            .any(|status| why == *status.message)
                        {
                            self.chain.iter_mut().for_each(|chain| chain.record_lockout(requested.0));
                        }
                        self.fail_over("read the revision", why, now.monotonic);
                    }
                }
            }
            EffectOutcome::Watched(number, _) | EffectOutcome::TooLong(number)
                if self.watching.number() != Some(number) => {}
            EffectOutcome::TooLong(_) => {
                self.watching.wants_fragments = true;
                self.unwatch();
            }
            // A watch canceled for lack of permission also has a compact revision, but it has a reason as well.
            EffectOutcome::Watched(_, Ok(response))
                if response.compact_revision > 0 && response.cancel_reason.is_empty() =>
            {
                let chain = self.chain.as_mut().expect("a watch has a chain");
                match chain.handle_compaction(response.compact_revision) {
                    Ok(()) => self.unwatch(),
                    Err(why) => self.end_chain(why, now.monotonic),
                }
            }
            EffectOutcome::Watched(
                _,
                Ok(WatchResponse { canceled: true, cancel_reason: why, .. }) | Err(why),
            ) => {
                self.fail_over("watch", why, now.monotonic);
            }
            EffectOutcome::Watched(_, Ok(response)) => self.handle_watch_response(response, now),
            EffectOutcome::Ttls(Ok(leases)) => {
                let leases = self.leases.handle_response(leases);
                if let Some(chain) = &mut self.chain {
                    chain.add_leases(leases);
                }
            }
            EffectOutcome::Ttls(Err(why)) => {
                self.leases.failed(now.monotonic);
                self.report_failure("read a lease TTL", Some(self.endpoint), why);
            }
            EffectOutcome::BaseTaken(result) => match (self.bases.step, result) {
                (BaseStep::Taking(watch), Ok(base)) => self.bases.step = BaseStep::Taken(watch, base),
                (_, Err(why)) => {
                    self.bases.fail(BaseStep::None, now.monotonic);
                    self.report_failure("take a base snapshot", Some(self.endpoint), why);
                }
                (_, Ok(_)) => unreachable!("it was asked for"),
            },
            EffectOutcome::BaseStored(result) => self.handle_base_upload(result, now.monotonic),
            EffectOutcome::Stored(Ok(bytes)) => {
                self.inventory.add(self.outbox.upload_succeeded(&self.config), bytes)
            }
            EffectOutcome::Stored(Err(why)) => {
                self.outbox.upload_failed(now.monotonic);
                self.report_failure("store changes", None, why);
            }
            EffectOutcome::Checked(result) => self.handle_inventory_check(result, now.monotonic),
            EffectOutcome::Pruned(result) => {
                let pause = std::mem::replace(&mut self.prune_pause, PRUNE_INTERVAL);
                self.prune_at = self.config.keep.map(|keep| now.monotonic + pause.min(keep / 10));
                result.unwrap_or_else(|why| self.report_failure("remove expired objects", None, why));
            }
        }
    }

    /// Starts any upload, cluster request, base snapshot or pruning that is due, and updates the status.
    pub fn turn(&mut self, now: ClockReading) {
        let now = self.read_steady_clock(now);
        self.poll_outbox(now.monotonic);
        if !self.is_stopping {
            self.poll_watch_and_probe(now);
            if let Some(chain) = &self.chain
                && let Some(leases) = self.leases.next_request(chain.received, now.monotonic)
            {
                self.effects.push_back(RunEffect::RequestTtls(self.endpoint, leases));
            }
        }
        self.poll_bases(now);
        let (Some(chain), now) = (&self.chain, now.monotonic) else { return };
        // Pruning does not wait for a base, which may not fit if backup storage is full.
        if self.config.keep.is_some() && self.prune_at.take_if(|at| *at <= now).is_some() {
            self.effects.push_back(RunEffect::Prune(chain.id));
        }
        let Some((base, _)) = self.bases.last_of_chain(chain.id) else { return };
        self.effects.extend(self.inventory.start_check_if_due(&self.config, now));
        let safe = match self.outbox.is_empty() && chain.bytes() == 0 {
            true => Some((chain.received, chain.complete_until)),
            false => self.outbox.stored_up_to(chain.id),
        };
        if let Some((revision, time)) = safe.filter(|(revision, _)| *revision >= base.object.last) {
            self.status.revision = revision;
            if !self.bases.is_overdue(&self.config, now) {
                self.status.safe_until = time.max(self.status.safe_until);
            }
        }
    }

    /// Converts `now` to the steady clock, which ignores system clock steps. A new step is reported, and recorded in
    /// the chain.
    fn read_steady_clock(&mut self, now: ClockReading) -> ClockReading {
        #[cfg(feature = "testing")]
        if self.bugs.trusts_clock {
            return now;
        }
        let (unix, step) = self.clock.read(now);
        if let Some(step) = step {
            self.effects.push_back(RunEffect::Report(RunReport::ClockSet(step)));
            self.queue_clock_note(unix);
        }
        ClockReading { unix, ..now }
    }

    /// Queues the upload of an empty `clock` object, whose name records the system clock's setting from `time` on, and
    /// counts the step. Does nothing without a current chain.
    fn queue_clock_note(&mut self, time: BackupTime) {
        if let Some(chain) = &mut self.chain {
            chain.clock_steps += 1;
            self.outbox.push_note(self.clock.note(chain.id, time, self.config.is_encrypted));
        }
    }

    /// Counts an error and reports it. `work` names the operation that failed, and `endpoint` is the server's index, or
    /// `None` for backup storage.
    fn report_failure(&mut self, work: &'static str, endpoint: Option<usize>, why: String) {
        self.status.errors += 1;
        self.effects.push_back(RunEffect::Report(RunReport::Failed(work, endpoint, why)));
    }

    /// Reports that `work` failed on the current server, ends the watch, and moves to the next server after a
    /// backoff.
    fn fail_over(&mut self, work: &'static str, why: String, now: Monotonic) {
        self.report_failure(work, Some(self.endpoint), why);
        self.unwatch();
        self.chain.iter_mut().for_each(ChainTail::record_cluster_outage);
        // A probe in flight will fail on the same server, and must not make the run skip the next server.
        if self.probing.requested.is_none() {
            self.endpoint = (self.endpoint + 1) % self.config.endpoints;
        }
        self.probing.retry.delay(now, PAUSE_MAX);
    }

    /// Ends the watch, and makes a read of the cluster's revision due, whose response starts a new watch.
    fn unwatch(&mut self) {
        self.probing.next_at = Monotonic(0);
        if let Some(chain) = self.chain.as_mut()
            && self.watching.end()
        {
            chain.watch_ended();
            self.effects.push_back(RunEffect::Unwatch);
        }
    }

    /// Ends the watch, queues the chain's last changes for upload, and reports why the chain ends. If the cluster was
    /// restored, marks the chain as `kept`, so that its last state never expires. A later probe starts a new chain.
    fn end_chain(&mut self, why: ChainBreak, now: Monotonic) {
        self.unwatch();
        self.seal(now);
        self.has_ended_without_users = self.lacks_users();
        let chain = self.chain.take().expect("it has not ended before");
        self.leases.end_chain();
        // The new history may have passed this revision already, and would then look like a continuation.
        if let Some((base, _)) = self.bases.last_of_chain(chain.id)
            && why == ChainBreak::Restored
        {
            self.outbox.push_note(BackupObject { kind: ObjectKind::Kept, ..base.object });
        }
        self.probing.retry.delay(now, PAUSE_MAX);
        self.status.holes += 1;
        self.effects.push_back(RunEffect::Report(RunReport::Broke(chain.received, why)));
    }

    /// Handles the response to a probe, the periodic read of the cluster's ID and revision. Ends the chain if the
    /// cluster was restored, and otherwise starts a chain and a watch as needed. `requested` is when the probe was
    /// sent, and `received` the chain's revision at that time.
    fn handle_probe(
        &mut self,
        probe: ProbeResult,
        (requested, received): (BackupTime, Revision),
        now: ClockReading,
    ) {
        if self.is_stopping {
            return;
        }
        let is_restored = |chain: &ChainTail| {
            let has_older_users = probe.users.is_some() && probe.users < chain.users();
            chain.id.cluster != probe.cluster || probe.revision < received || has_older_users
        };
        if self.chain.as_ref().is_some_and(is_restored) {
            return self.end_chain(ChainBreak::Restored, now.monotonic);
        }
        if self.chain.is_none() {
            let id = ChainId { began: now.unix, cluster: probe.cluster, random: self.prng.next_u64() as u32 };
            self.effects.push_back(RunEffect::Report(RunReport::Began(id, probe.revision)));
            self.chain = Some(ChainTail::new(id, probe.revision));
            if self.clock.to_wall_time(now.unix) != now.unix {
                self.queue_clock_note(now.unix);
            }
        }
        let chain = self.chain.as_mut().expect("it has begun");
        #[cfg(feature = "testing")]
        let probe = ProbeResult { users: probe.users.filter(|_| !self.bugs.ignores_users), ..probe };
        probe.users.into_iter().for_each(|users| chain.record_users(users, requested));
        if self.watching.number().is_none() && !self.outbox.is_full {
            let from = match chain.watch_from(probe.revision) {
                #[cfg(feature = "testing")]
                Ok(_) if self.bugs.trusts_watches => chain.trust_by_bug(),
                Ok(from) => from,
                Err(why) => return self.end_chain(why, now.monotonic),
            };
            self.effects.push_back(RunEffect::Watch(self.endpoint, self.watching.begin(from, now.monotonic)));
        }
        chain.record_probe(probe.revision, requested, now.unix);
    }

    /// Adds a response's events to the chain and tracks their leases, or ends the chain if they do not continue it.
    fn handle_watch_response(&mut self, response: WatchResponse, now: ClockReading) {
        #[cfg(feature = "testing")]
        let response =
            WatchResponse { fragment: response.fragment && !self.bugs.ends_at_fragments, ..response };
        self.watching.record_delivery(now.monotonic);
        let chain = self.chain.as_mut().expect("a watch has a chain");
        if let Err(why) =
            chain.handle_watch_response(response, now.unix, |pair| self.leases.track_event(pair))
        {
            self.end_chain(why, now.monotonic);
        }
    }

    /// Ends the watch if it is silent, has not proven that it continues the chain, or no longer needs fragments. Then
    /// sends the next probe of the cluster's revision, if due.
    fn poll_watch_and_probe(&mut self, now: ClockReading) {
        let at = now.monotonic;
        // A watch that has lasted this long shows that the server works.
        if self.watching.age(at) > Some(PAUSE_MAX) {
            self.probing.retry = RetryBackoff::default();
        }
        match self.chain.as_ref().and_then(|chain| self.watching.poll_end_reason(chain, &self.config, at)) {
            Some(WatchEndReason::Unproven) => self.end_chain(ChainBreak::Unproven, at),
            Some(WatchEndReason::Silent) => {
                self.fail_over("watch", "the watch stopped responding".to_owned(), at)
            }
            // A base in progress depends on this watch.
            Some(WatchEndReason::CaughtUp) if matches!(self.bases.step, BaseStep::None) => {
                self.watching.wants_fragments = false;
                self.unwatch();
            }
            Some(WatchEndReason::CaughtUp) | None => {}
        }
        let probing = &mut self.probing;
        if probing.requested.is_none()
            && probing.next_at.min(probing.users_at) <= at
            && probing.retry.is_due(at)
        {
            let with_users = probing.users_at <= at || self.chain.is_none();
            if with_users {
                probing.users_at = at + USERS_INTERVAL.min(BaseSnapshots::min_interval(&self.config));
            }
            probing.has_users = with_users;
            probing.requested = Some((now.unix, self.chain.as_ref().map_or(0, |chain| chain.received)));
            probing.next_at = at + self.config.interval;
            self.effects.push_back(RunEffect::Probe(self.endpoint, with_users));
        }
    }

    /// Finishes the current change object if that is due, starts the next upload, and pauses the watch when the upload
    /// queue becomes full.
    fn poll_outbox(&mut self, now: Monotonic) {
        let (bytes, is_idle) = (self.chain.as_ref().map_or(0, ChainTail::bytes), self.outbox.is_empty());
        // Another run must not mistake an idle chain for an expired one.
        let quiet = self.config.keep.map_or(QUIET_INTERVAL, |keep| QUIET_INTERVAL.min(keep / 4));
        let is_due = match bytes {
            0 => now.since(self.outbox.sealed_at) >= quiet,
            _ => now.since(self.outbox.empty_at) >= self.config.interval,
        };
        if bytes == 0 {
            self.outbox.empty_at = now;
        }
        // While an upload is pending, one large object is better than many small ones.
        if is_due && is_idle || bytes >= self.config.waiting_bytes_max / OBJECTS_WAITING {
            self.seal(now);
        }
        self.effects.extend(self.outbox.start_upload(now));
        if self.outbox.mark_if_full(&self.config) {
            self.effects.push_back(RunEffect::Report(RunReport::Paused));
            self.bases.awaits_watch = true;
            self.unwatch();
        }
    }

    /// Finishes the current change object and queues it for upload, unless it would carry no information.
    fn seal(&mut self, now: Monotonic) {
        let Some(chain) = self.chain.as_mut().filter(|chain| chain.bytes() > 0 || chain.has_later_time())
        else {
            return;
        };
        let (object, contents) = chain.seal(self.config.is_encrypted);
        self.bases.changed_bytes += contents.len() as u64;
        self.outbox.push(object, contents, chain.complete_until, now);
    }

    /// Handles the object sizes that backup storage has reported. If an object is lost, resets the restorable revision
    /// and time in the status, and ends the current chain if the object belongs to it.
    fn handle_inventory_check(&mut self, result: Result<Vec<Option<u64>>, String>, now: Monotonic) {
        let lost = self.inventory.finish_check(result.as_deref().ok(), now);
        if let Err(why) = result {
            self.effects.push_back(RunEffect::Report(RunReport::Unchecked(why)));
            // Only an upload shows whether backup storage is unreachable, or merely denies listing.
            self.seal(now);
        }
        #[cfg(feature = "testing")]
        if self.bugs.ignores_losses {
            return;
        }
        let Some(lost) = lost else { return };
        self.status.safe_until = 0;
        self.status.revision = 0;
        if self.chain.as_ref().is_some_and(|chain| chain.id == lost.chain) {
            self.end_chain(ChainBreak::Lost(lost), now);
        }
    }

    /// Advances the base snapshot in progress by at most one [`BaseStep`], or starts one if due. The snapshot is
    /// discarded if its watch or chain ends before it has been checked.
    fn poll_bases(&mut self, moment: ClockReading) {
        let (now, watch) = (moment.monotonic, self.watching.number());
        let is_trusted = |chain: &&ChainTail| {
            !chain.is_comparing()
                && (!chain.awaits_first_events() || self.watching.age(now) >= Some(LEARNING_MAX))
        };
        self.bases.awaits_watch &= watch.is_none() || self.chain.as_ref().is_some_and(ChainTail::is_behind);
        let id = self.chain.as_ref().map(|chain| chain.id);
        match (self.bases.step, self.chain.as_ref().filter(is_trusted).zip(watch)) {
            (BaseStep::None, Some((chain, watch)))
                if self.bases.begin_if_due(&self.config, chain.id, chain.users(), watch, now) =>
            {
                self.effects.push_back(RunEffect::TakeBase(self.endpoint, chain.id, moment));
            }
            (BaseStep::Taken(of, _), _) if Some(of) != watch => self.bases.fail(BaseStep::None, now),
            (BaseStep::Taken(_, base), Some((chain, _))) if chain.received >= base.object.last => {
                self.bases.step = BaseStep::Checking(base);
                self.unwatch();
            }
            (BaseStep::Checking(base), _) if id != Some(base.object.chain) => {
                self.bases.step = BaseStep::None
            }
            (BaseStep::Checking(base), Some((chain, _))) => {
                self.bases.step = BaseStep::Ready(base);
                if self.bases.last_of_chain(chain.id).is_none() && base.oldest < base.object.last {
                    self.outbox.push_note(BackupObject {
                        kind: ObjectKind::History,
                        after: base.oldest,
                        ..base.object
                    });
                }
            }
            // The notes are needed to interpret the base, so they must be stored first.
            (BaseStep::Ready(base), _) if self.bases.storing.is_due(now) && !self.outbox.has_notes() => {
                self.bases.step = BaseStep::Storing(base);
                self.effects.push_back(RunEffect::StoreBase(base.object));
            }
            _ => {}
        }
    }

    /// Records and reports an uploaded base, or schedules another attempt to upload it.
    fn handle_base_upload(&mut self, result: Result<u64, String>, now: Monotonic) {
        let BaseStep::Storing(base) = self.bases.step else { unreachable!("it was asked for") };
        match result {
            Ok(bytes) => {
                self.bases.step = BaseStep::None;
                self.bases.last = Some((base, now));
                self.bases.storing = RetryBackoff::default();
                self.bases.failing_since = None;
                self.inventory.add(base.object, bytes);
                self.effects.push_back(RunEffect::Report(RunReport::BaseStored(base.object)));
            }
            Err(why) => {
                self.bases.fail(BaseStep::Ready(base), now);
                self.bases.storing.delay(now, PAUSE_MAX);
                self.report_failure("store a base snapshot", None, why);
            }
        }
    }
}
