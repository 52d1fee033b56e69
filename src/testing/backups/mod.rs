//! Simulates backup runs against models of clusters and of backup storage. `checks.rs` and `users.rs` check them.
//!
//! Owns: the true time, the clusters, the storage, and the machines of the runs.
//! Always true: runs, retention and restores use the product's own logic.
//! Not here: envelopes, foreign keys, and paginated listings, which `tests/compat/backup/storage.py` tests.
//!
//! A seed has one run or two. The second one backs up the same cluster, a twin with the same id, or a foreign
//! cluster. Runs are stopped and killed, clocks step in both directions, users change, and clusters are
//! compacted, restored and lost.
//! The storage loses objects and responses, fills up, and fails in the middle of a retention pass.

mod checks;
mod cluster;
mod storage;
mod users;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use self::cluster::ModelCluster;
use self::storage::SimBackupStorage;
use crate::history::{TraceHash, Violation};
use crate::injected_bug::InjectedBug;
use crate::world;
use etchd_backup_core::changes::AuthVersion;
use etchd_backup_core::changes::LeaseTtl;
use etchd_backup_core::clock::ClockReading;
use etchd_backup_core::names::{BackupObject, BackupTime, ChainId, ObjectKind};
use etchd_backup_core::retention::{Retention, RetentionResult};
use etchd_backup_core::run::{
    BackupRun, BaseSnapshot, EffectOutcome, InjectedBugs, ProbeResult, RunConfig, RunEffect, RunReport,
    WatchResponse, WatchSpec,
};
use etchd_stdx::prng::Prng;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;

/// The events that a run counts. Each has to occur in some seed.
const EVENTS: [&str; 13] = [
    "chains removed",
    "last states kept",
    "namespaced replays",
    "refused restores",
    "regranted leases",
    "restores under a backup",
    "revisions of gaps",
    "stale users refused",
    "stops that saved users",
    "sure restores",
    "unsure restores",
    "users restored",
    "wrong clocks",
];

/// The step in milliseconds, and the true times at which a seed begins, stops injecting faults, and ends.
const STEP: BackupTime = 50;
const BEGIN: BackupTime = 6_000_000;
const CALM: BackupTime = BEGIN + 150_000;
const END: BackupTime = CALM + 120_000;
/// In milliseconds: the longest time that a request or a response is in flight, and the timeout for unresponsive
/// storage.
const SLOW: BackupTime = 3_000;
const SILENCE: BackupTime = 10_000;
/// The retention period in milliseconds, in the seeds that have one.
const KEEP: BackupTime = 40_000;

/// The faults that only some seeds have. Without them, no restore may be rejected.
struct FaultPlan {
    sets_clocks: bool,
    restores: bool,
    loses_objects: bool,
    fills_up: bool,
    /// The mean number of steps between changes to the users, if they change at all.
    changes_users: Option<u64>,
}

/// Work in flight.
enum PendingWork {
    Requested(RunEffect),
    /// A snapshot of this history, with the revision that was read before it. With `true` its contents are
    /// fixed.
    Snapshot(ChainId, ClockReading, usize, Revision, bool),
    Removal(RetentionResult),
    Done(EffectOutcome),
}

/// A machine on which a backup runs.
struct BackupMachine {
    cluster: usize,
    /// Milliseconds by which its clock is ahead, and until when.
    error: (i64, BackupTime),
    process: BackupProcess,
}

/// One process lifetime of a run.
struct BackupProcess {
    starts_at: BackupTime,
    run: BackupRun,
    retention: Retention,
    chain: Option<ChainId>,
    /// A watch, its history, and the revision and the event that it delivers next.
    watch: Option<(WatchSpec, usize, (Revision, usize))>,
    work: Vec<(BackupTime, PendingWork)>,
    /// The users before the last snapshot, and that snapshot.
    users: Option<AuthVersion>,
    snapshot: Bytes,
    /// When it got SIGTERM.
    signalled_at: Option<BackupTime>,
    /// The users in the response to the probe in flight.
    probed_users: Option<AuthVersion>,
    /// The time and the revision of the last probe.
    probed: (BackupTime, Revision),
    /// The times of the restores that the probe in flight shows.
    shown_restores: Vec<BackupTime>,
    /// When the storage responded to the last three checks, the latest first.
    checked_at: [BackupTime; 3],
    /// When it last reported less than two seconds of data at risk. The metric lags while a new watch is compared.
    current_at: BackupTime,
}

/// The ground truth about a chain.
struct ChainTruth {
    cluster: usize,
    /// The revision and the time of its beginning.
    began: (Revision, BackupTime),
    /// The last time at which its clock was wrong, or 0.
    wrong_at: BackupTime,
    /// The time of its last revision or base that has reached storage.
    reached: BackupTime,
    /// True once it could restore something.
    had_span: bool,
    /// The highest revision that its watches have delivered.
    delivered: Revision,
    /// The restores that one of its probes revealed by a lower revision: the time of each, and `delivered` when
    /// the probe's response arrived.
    seen_restores: Vec<(BackupTime, Revision)>,
    /// The users that its run observed, each with the time of the response.
    users_shown: Vec<(BackupTime, AuthVersion)>,
}

struct BackupWorld {
    prng: Prng,
    /// Draws the changes to users and the graceful stops.
    users_prng: Prng,
    now: BackupTime,
    plan: FaultPlan,
    config: RunConfig,
    bug: Option<InjectedBug>,
    clusters: Vec<ModelCluster>,
    machines: Vec<BackupMachine>,
    storage: SimBackupStorage,
    chains: BTreeMap<ChainId, ChainTruth>,
    /// When each base was taken.
    taken: BTreeMap<BackupObject, BackupTime>,
    /// When the storage last lost an object.
    corrupt_at: BackupTime,
    counts: BTreeMap<&'static str, u64>,
    violations: Vec<Violation>,
}

/// Simulates backup processes for one seed, and reports the first violation, if any.
pub fn run(seed: u64, bug: Option<InjectedBug>) -> world::SeedReport {
    let mut prng = Prng::new(seed);
    let mut config = RunConfig {
        endpoints: 3,
        interval: Duration::from_secs(1),
        base_interval: Duration::from_secs(5 << prng.below(7)),
        keep: prng.chance(1, 2).then_some(Duration::from_millis(KEEP)),
        waiting_bytes_max: 500 << prng.below(6),
        message_bytes_max: 1 << 20,
        is_encrypted: false,
        seed,
    };
    let [sets_clocks, restores, loses_objects, fills_up] = [2, 2, 3, 4].map(|one_in| prng.chance(1, one_in));
    let mut users_prng = Prng::new(seed ^ 0x05E2_5000);
    let changes_users = [None, Some(50), Some(500)][users_prng.below(3) as usize];
    let mut plan = FaultPlan { sets_clocks, restores, loses_objects, fills_up, changes_users };
    let mut kind = prng.below(8);
    match bug {
        Some(InjectedBug::M56) => (kind, config.keep) = (0, Some(Duration::from_millis(KEEP))),
        // The next base would hide the loss.
        Some(InjectedBug::M58) => (plan.loses_objects, config.base_interval) = (true, Duration::MAX),
        _ => {}
    }
    let (ids, runs): (&[u64], usize) = match kind {
        0 | 1 => (&[7, 7], 2),
        2 => (&[7, 8], 2),
        3 | 4 => (&[7], 2),
        _ => (&[7], 1),
    };
    let clusters = ids.iter().map(|id| ModelCluster::new(*id, &mut prng)).collect();
    let machine = |nth: usize| {
        let process = BackupProcess::new(RunConfig { seed: prng.next_u64(), ..config }, bug, BEGIN);
        BackupMachine { cluster: nth % ids.len(), error: (0, 0), process }
    };
    let mut world = BackupWorld {
        machines: (0..runs).map(machine).collect(),
        prng,
        users_prng,
        now: BEGIN,
        plan,
        config,
        bug,
        clusters,
        storage: SimBackupStorage::default(),
        chains: BTreeMap::new(),
        taken: BTreeMap::new(),
        corrupt_at: 0,
        counts: EVENTS.map(|event| (event, 0)).into(),
        violations: Vec::new(),
    };
    while world.now < END && world.violations.is_empty() {
        world.step();
    }
    world.violations.truncate(1);
    world::SeedReport {
        violations: world.violations,
        trace: TraceHash::new(false),
        summary: format!("backup of seed {seed}"),
        counts: world.counts.into_iter().collect(),
    }
}

impl BackupProcess {
    fn new(config: RunConfig, bug: Option<InjectedBug>, starts_at: BackupTime) -> BackupProcess {
        let (mut run, mut retention) = (BackupRun::new(config), Retention::new(Duration::from_millis(KEEP)));
        run.bugs = InjectedBugs {
            trusts_watches: bug == Some(InjectedBug::M39),
            ends_at_fragments: bug == Some(InjectedBug::M40),
            trusts_clock: bug == Some(InjectedBug::M57),
            ignores_losses: bug == Some(InjectedBug::M58),
            ignores_users: bug == Some(InjectedBug::M72),
        };
        retention.trusts_ids = bug == Some(InjectedBug::M56);
        BackupProcess {
            starts_at,
            run,
            retention,
            chain: None,
            watch: None,
            work: Vec::new(),
            users: None,
            snapshot: Bytes::new(),
            signalled_at: None,
            probed_users: None,
            probed: (0, 0),
            shown_restores: Vec::new(),
            checked_at: [0; 3],
            current_at: 0,
        }
    }
}

impl BackupMachine {
    /// Reads the machine's clocks at the true time `now`. Only the wall clock has an error.
    fn clocks(&self, now: BackupTime) -> ClockReading {
        let monotonic = Monotonic((now - self.process.starts_at) * 1_000_000);
        ClockReading { monotonic, unix: now.saturating_add_signed(self.error.0) }
    }

    /// Passes the outcome of an effect to this machine's backup process.
    fn handle(&mut self, outcome: EffectOutcome, now: BackupTime) {
        self.process.run.handle(outcome, self.clocks(now));
    }
}

impl BackupWorld {
    /// Draws whether a fault happens now: once in `one_in` calls on average, and never after `CALM`.
    fn draws_fault(&mut self, one_in: u64) -> bool {
        self.now < CALM && self.prng.chance(1, one_in)
    }

    /// A random end time for a fault that starts now and lasts from 0.25 to 16 seconds.
    fn draw_fault_end(&mut self) -> BackupTime {
        self.now + (250 << self.prng.below(7))
    }

    /// Increments the counter of one of the `EVENTS`.
    fn count(&mut self, what: &'static str) {
        *self.counts.get_mut(what).expect("all events are listed") += 1;
    }

    /// Advances time by `STEP`, steps the clusters, the storage and the runs, and makes the checks that are due.
    fn step(&mut self) {
        self.now += STEP;
        (0..self.clusters.len()).for_each(|nth| self.step_cluster(nth));
        self.step_storage();
        for nth in 0..self.machines.len() {
            self.inject_machine_fault(nth);
            if self.machines[nth].process.starts_at <= self.now {
                self.step_process(nth);
                self.check_safety_metric(nth);
                self.step_stop(nth);
            }
        }
        if self.now.is_multiple_of(30_000) {
            self.check_random_restores();
        }
        if self.now == if self.config.keep.is_some() { CALM } else { END } {
            self.check_revisions();
            self.check_namespaced();
        }
        if self.now == END {
            self.check_end();
            self.check_ttls();
            self.check_final_users();
        }
    }

    /// At random, writes to cluster `nth`, changes its users, compacts it, makes it unreachable, or restores it.
    fn step_cluster(&mut self, nth: usize) {
        // Quiet times matter, too.
        if (self.now / 20_000) % 3 != 2 && self.draws_fault(6) {
            self.clusters[nth].write(&mut self.prng, self.now);
        }
        if self.has_users_event(self.plan.changes_users) {
            self.clusters[nth].change_users(&mut self.users_prng, self.now);
        }
        if self.draws_fault(300) {
            let cluster = &mut self.clusters[nth];
            cluster.compacted = cluster.compacted.max(cluster.revision() - self.prng.below(20).cast_signed());
        }
        if self.draws_fault(500) {
            let until =
                if nth > 0 && self.prng.chance(1, 4) { BackupTime::MAX } else { self.draw_fault_end() };
            self.clusters[nth].away_until = until.max(self.clusters[nth].away_until);
        }
        if self.plan.restores && self.draws_fault(700) {
            self.clusters[nth].restore(&mut self.prng, self.now);
            self.count("restores under a backup");
        }
    }

    /// At random, makes the storage unreachable or full, or deletes or truncates one of its objects.
    fn step_storage(&mut self) {
        if self.draws_fault(500) {
            self.storage.away_until = self.draw_fault_end();
        }
        if self.plan.fills_up && self.draws_fault(1_000) {
            self.storage.space = Some(self.storage.objects.len());
        }
        // Once the faults end, an operator adds space for the objects that retention can't remove.
        self.storage.space.take_if(|_| self.now >= CALM);
        if self.plan.loses_objects && self.draws_fault(700) {
            // Half of the losses hit one of the last few objects.
            let among = if self.prng.chance(1, 2) { 5 } else { self.storage.objects.len() as u64 + 1 };
            let Some(&lost) = self.storage.objects.keys().nth_back(self.prng.below(among) as usize) else {
                return;
            };
            match lost.kind <= ObjectKind::Changes && self.prng.chance(1, 3) {
                true => self.storage.objects.insert(lost, None),
                false => self.storage.objects.remove(&lost),
            };
            self.corrupt_at = self.now;
        }
    }

    /// At random, kills and restarts run `nth` or steps its clock. Corrects a clock whose error has expired.
    fn inject_machine_fault(&mut self, nth: usize) {
        if self.draws_fault(1_200) {
            let config = RunConfig { seed: self.prng.next_u64(), ..self.config };
            self.machines[nth].process = BackupProcess::new(config, self.bug, self.draw_fault_end());
        }
        let is_booting = self.machines[nth].process.starts_at == self.now;
        if self.plan.sets_clocks && self.draws_fault(if is_booting { 2 } else { 1_500 }) {
            let error = (500 << self.prng.below(12)) * if self.prng.chance(1, 2) { 1 } else { -1 };
            self.machines[nth].error = (error, self.draw_fault_end());
            self.count("wrong clocks");
        } else if self.machines[nth].error.1 <= self.now {
            self.machines[nth].error.0 = 0;
        }
    }

    /// Runs one step of backup process `nth`: delivers its due watch message and pending work, lets its state machine
    /// advance, and starts the effects that it requests.
    fn step_process(&mut self, nth: usize) {
        self.deliver_watch_message(nth);
        let (now, work) = (self.now, &mut self.machines[nth].process.work);
        let due: Vec<_> = work.extract_if(.., |(at, _)| *at <= now).collect();
        due.into_iter().for_each(|(_, work)| self.carry_out(nth, work));
        let clocks = self.machines[nth].clocks(now);
        self.machines[nth].process.run.turn(clocks);
        while let Some(effect) = self.machines[nth].process.run.poll_effect() {
            let BackupMachine { cluster, process, .. } = &mut self.machines[nth];
            match effect {
                RunEffect::Report(RunReport::Began(chain, revision)) => {
                    let (cluster, began) = (*cluster, (revision, now));
                    self.chains.insert(
                        chain,
                        ChainTruth {
                            cluster,
                            began,
                            wrong_at: 0,
                            reached: 0,
                            had_span: false,
                            delivered: revision,
                            seen_restores: Vec::new(),
                            users_shown: Vec::new(),
                        },
                    );
                    process.chain = Some(chain);
                }
                RunEffect::Report(_) => {}
                RunEffect::Unwatch => process.watch = None,
                RunEffect::Watch(_, watch) => {
                    process.watch =
                        Some((watch, self.clusters[*cluster].histories.len() - 1, (watch.from, 0)));
                }
                effect => self.schedule_work(nth, PendingWork::Requested(effect)),
            }
        }
        if let Some(chain) = self.machines[nth].process.chain
            && clocks.unix != now
        {
            self.chains.get_mut(&chain).expect("it has begun").wrong_at = now;
        }
    }

    /// Schedules work for run `nth` after a random delay, which is occasionally up to `SLOW`.
    fn schedule_work(&mut self, nth: usize, work: PendingWork) {
        let most = if self.draws_fault(20) { SLOW } else { 3 * STEP };
        self.machines[nth].process.work.push((self.now + self.prng.below(most), work));
    }

    /// Lets the watch deliver one message, or fail. A watch on a restored cluster may hang for a while.
    fn deliver_watch_message(&mut self, nth: usize) {
        let (is_cut, is_long) = (self.draws_fault(200), self.draws_fault(40));
        let (machine, events_max) = (&mut self.machines[nth], 1 + self.prng.below(9) as usize);
        let Some((WatchSpec { number, is_fragmented, .. }, history, next)) = &mut machine.process.watch
        else {
            return;
        };
        let (cluster, number) = (&self.clusters[machine.cluster], *number);
        let is_old = *history + 1 < cluster.histories.len();
        if is_cut || self.now < cluster.away_until || is_old && self.prng.chance(1, 30) {
            return machine.handle(EffectOutcome::Watched(number, Err("cut".to_owned())), self.now);
        }
        let mut response = WatchResponse::default();
        if next.0 < cluster.compacted && !is_old {
            response.compact_revision = cluster.compacted;
        }
        while let Some(made) = cluster.histories[*history].revisions.get(next.0 as usize - 1)
            && (response.events.len() < events_max || response.fragment && !*is_fragmented)
        {
            response.events.extend(made.events.get(next.1).cloned());
            response.fragment = next.1 + 1 < made.events.len();
            *next = if response.fragment { (next.0, next.1 + 1) } else { (next.0 + 1, 0) };
        }
        if is_long && !*is_fragmented && response.events.len() > 2 {
            machine.handle(EffectOutcome::TooLong(number), self.now);
        } else if !response.events.is_empty() || response.compact_revision > 0 {
            if let Some(truth) = machine.process.chain.and_then(|it| self.chains.get_mut(&it)) {
                truth.delivered = truth.delivered.max(next.0 - 1);
            }
            machine.handle(EffectOutcome::Watched(number, Ok(response)), self.now);
        }
    }

    /// Advances one piece of backup process `nth`'s pending work by one stage. A request is executed and its outcome
    /// scheduled. A snapshot or a retention pass takes several stages. A finished outcome goes to the state machine.
    fn carry_out(&mut self, nth: usize, work: PendingWork) {
        let (now, machine) = (self.now, &mut self.machines[nth]);
        let (cluster, monotonic) = (&self.clusters[machine.cluster], machine.clocks(now).monotonic);
        let (revision, history, process) =
            (cluster.revision(), cluster.histories.len() - 1, &mut machine.process);
        let [server, storage] = [cluster.away_until, self.storage.away_until]
            .map(|until| if now < until { Err("away".to_owned()) } else { Ok(()) });
        let outcome = match work {
            PendingWork::Done(outcome) => {
                if let EffectOutcome::Probed(_) = outcome {
                    let restores = std::mem::take(&mut process.shown_restores);
                    if let Some(truth) = process.chain.and_then(|it| self.chains.get_mut(&it)) {
                        truth.seen_restores.extend(restores.into_iter().map(|at| (at, truth.delivered)));
                        truth.users_shown.extend(process.probed_users.take().map(|users| (now, users)));
                    }
                }
                return machine.handle(outcome, now);
            }
            PendingWork::Requested(RunEffect::Probe(_, with_users)) => {
                EffectOutcome::Probed(server.map(|()| {
                    let (at, shown) = std::mem::replace(&mut process.probed, (now, revision));
                    if revision < shown {
                        let restores = cluster.histories.iter().map(|it| it.since).filter(|it| *it > at);
                        process.shown_restores = restores.collect();
                    }
                    process.probed_users = with_users.then(|| cluster.current_users());
                    ProbeResult { cluster: cluster.id, revision, users: process.probed_users }
                }))
            }
            PendingWork::Requested(RunEffect::RequestTtls(_, ids)) => {
                let lease =
                    |id| Some(LeaseTtl { id, ttl: *cluster.newest().ttls.get(&id)?, ..LeaseTtl::default() });
                EffectOutcome::Ttls(server.map(|()| ids.into_iter().filter_map(lease).collect()))
            }
            PendingWork::Requested(RunEffect::TakeBase(_, chain, requested)) => {
                process.users = Some(cluster.current_users());
                return self
                    .schedule_work(nth, PendingWork::Snapshot(chain, requested, history, revision, false));
            }
            PendingWork::Snapshot(_, _, of, ..) if of != history || server.is_err() => {
                EffectOutcome::BaseTaken(Err("cut".to_owned()))
            }
            PendingWork::Snapshot(chain, requested, _, after, false) => {
                process.snapshot = cluster.snapshot();
                return self
                    .schedule_work(nth, PendingWork::Snapshot(chain, requested, history, after, true));
            }
            PendingWork::Snapshot(chain, requested, _, after, true) => {
                let time = requested.at(monotonic);
                let object = BackupObject {
                    chain,
                    kind: ObjectKind::Base,
                    after,
                    last: revision,
                    time,
                    is_encrypted: false,
                };
                self.taken.insert(object, now);
                EffectOutcome::BaseTaken(Ok(BaseSnapshot {
                    object,
                    bytes: 1,
                    users: process.users,
                    oldest: cluster.compacted,
                }))
            }
            PendingWork::Requested(RunEffect::StoreBase(object)) => {
                let snapshot = process.snapshot.clone();
                let stored = storage.and_then(|()| self.store(object, snapshot));
                return self.respond(nth, stored, EffectOutcome::BaseStored);
            }
            PendingWork::Requested(RunEffect::Store(object, contents)) => {
                let stored = storage.and_then(|()| self.store(object, contents));
                return self.respond(nth, stored, EffectOutcome::Stored);
            }
            PendingWork::Requested(RunEffect::Check(base, changes)) => {
                EffectOutcome::Checked(storage.map(|()| {
                    process.checked_at = [now, process.checked_at[0], process.checked_at[1]];
                    [base].iter().chain(&changes).map(|object| self.storage.length(object)).collect()
                }))
            }
            PendingWork::Requested(RunEffect::Prune(_)) | PendingWork::Removal(_) if storage.is_err() => {
                EffectOutcome::Pruned(storage)
            }
            PendingWork::Requested(RunEffect::Prune(own)) => {
                let mut directory =
                    SimBackupStorage { is_large: self.config.seed.is_multiple_of(2), ..self.storage.clone() };
                directory.objects.retain(|object, _| object.chain.cluster == own.cluster);
                let empty: Vec<BackupObject> =
                    directory.objects.keys().copied().filter(|it| directory.length(it) == Some(0)).collect();
                let expired =
                    process.retention.expired((&directory.catalogue(), &empty), &directory, own, monotonic);
                self.check_removal(&expired.objects);
                return self.schedule_work(nth, PendingWork::Removal(expired));
            }
            PendingWork::Removal(expired) => {
                let removed = self.apply_retention(expired);
                return self.respond(nth, removed, EffectOutcome::Pruned);
            }
            PendingWork::Requested(other) => unreachable!("{other:?} takes no time"),
        };
        self.schedule_work(nth, PendingWork::Done(outcome));
    }

    /// Schedules the storage's `result` for backup process `nth`, wrapped by `outcome`. A fault may replace it with an
    /// error, which arrives after the usual delay or after the timeout `SILENCE`.
    fn respond<T>(
        &mut self,
        nth: usize,
        result: Result<T, String>,
        outcome: fn(Result<T, String>) -> EffectOutcome,
    ) {
        let lost = PendingWork::Done(outcome(Err("lost".to_owned())));
        if self.draws_fault(100) {
            self.machines[nth].process.work.push((self.now + SILENCE, lost));
        } else if self.draws_fault(10) {
            self.schedule_work(nth, lost);
        } else {
            self.schedule_work(nth, PendingWork::Done(outcome(result)));
        }
    }

    /// Stores an object and returns its length. Fails if the storage is full. Changing an object's contents is a
    /// violation.
    fn store(&mut self, object: BackupObject, contents: Bytes) -> Result<u64, String> {
        if self.storage.space.is_some_and(|space| self.storage.objects.len() >= space) {
            return Err("full".to_owned());
        }
        if self
            .storage
            .objects
            .insert(object, Some(contents.clone()))
            .flatten()
            .is_some_and(|it| it != contents)
        {
            self.violation(format!("{object} was changed"));
        }
        let reached = self.true_time_of(&object);
        let truth = self.chains.get_mut(&object.chain).expect("it has begun");
        truth.reached = truth.reached.max(reached);
        truth.had_span = truth.had_span || !self.storage.catalogue().chain(object.chain).spans().is_empty();
        Ok(self.storage.length(&object).expect("it was stored"))
    }

    /// Removes the expired objects, and then stores the pass's `kept` markers. A fault may stop it halfway.
    fn apply_retention(&mut self, RetentionResult { objects, notes }: RetentionResult) -> Result<(), String> {
        for object in objects {
            if self.draws_fault(50) {
                return Err("halfway".to_owned());
            }
            self.storage.objects.remove(&object);
        }
        notes.into_iter().try_for_each(|note| {
            self.count("last states kept");
            self.store(note, Bytes::new()).map(drop)
        })
    }
}
