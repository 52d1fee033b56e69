//! `etchd-backup run`: the loop around the state machine, and a thread for each kind of its work.
//!
//! Owns: the threads, the connections, and the snapshot that is waiting to be stored.
//! Always true: the loop blocks only on outcomes, so neither a server nor the backup storage delays other work.
//! Not here: scheduling (`etchd_backup_core::run`).

mod cluster;
mod metrics;

use std::fs::File;
use std::io::IsTerminal;
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc::{Sender, SyncSender, channel, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::thread::{self, Scope};
use std::time::Duration;

use bytes::Bytes;

use self::cluster::ClusterClient;
use crate::commands::CommandFailure;
use crate::envelope::{AgeIdentities, AgeRecipients, scratch_failed, scratch_file};
use crate::reading::chain_name;
use crate::source::ObjectReader;
use crate::storage::BackupStorage;
use crate::times::{in_words, span_of};
use etchd_backup_core::catalogue::BackupCatalogue;
use etchd_backup_core::clock::ClockReading;
use etchd_backup_core::names::{BackupObject, ChainId};
use etchd_backup_core::retention::Retention;
use etchd_backup_core::run::{
    BackupRun, ChainBreak, EffectOutcome, RunConfig, RunEffect, RunReport, StopSummary, TICK, WatchSpec,
};
use etchd_platform::log::repeats::RepeatedWarnings;
use etchd_platform::log::{self, LogConfig, SUMMARY};
use etchd_platform::os::clock::Clock;
use etchd_platform::os::signals::{self, StopSignals};
use etchd_platform::os::system;
use etchd_protocol::wire::client::TOO_LONG;
use etchd_stdx::limits::shard::MAPPED_BLOCK_BYTES_MIN;
use etchd_tool::command_line::CommandLine;
use etchd_tool::remote::RemoteServers;

/// The limit on changes waiting to be stored. It leaves enough of 128 MiB for a watch message and everything else.
const WAITING_BYTES_MAX: usize = 48 << 20;
/// The size of the largest state whose keys a run compares before it removes a chain. The tables need about three
/// times as much memory.
const COMPARED_BYTES_MAX: usize = 16 << 20;
/// The capacity of the outcome channel. At 0, every watch message would cost a context switch.
const OUTCOMES_MAX: usize = 2;
/// The grace period for storing the last changes when the run is stopped.
const STOP_TIME: Duration = Duration::from_secs(10);

/// What all threads share.
struct SharedRunState {
    servers: RemoteServers,
    /// It has no secret key, so it can read only unencrypted objects.
    reader: ObjectReader,
    keep: Option<Duration>,
    recipients: AgeRecipients,
    status: Mutex<metrics::RunMetrics>,
    /// The number of the current watch, and its socket once it is connected.
    watch: Mutex<(u64, Option<TcpStream>)>,
}

/// Runs `etchd-backup run` until a signal stops it. The exit code is 1 if the received changes are not all restorable
/// by then.
pub(crate) fn run(line: &CommandLine) -> Result<i32, CommandFailure> {
    let (keep, recipients) = (span_of(line, "keep")?, AgeRecipients::of(line)?);
    let (interval, day) =
        (span_of(line, "interval")?.unwrap_or(Duration::from_secs(1)), Duration::from_secs(86_400));
    let base_interval = span_of(line, "base-interval")?.unwrap_or(day.min(keep.unwrap_or(day)));
    let listeners = line.text("listen-metrics-urls")?.map_or(Ok(Vec::new()), metrics::listen)?;
    let (servers, storage) =
        (RemoteServers::of(line, Duration::from_secs(5))?, BackupStorage::from_flag(line, "to")?);
    scratch_file().map_err(CommandFailure::Work)?;
    let (endpoints, is_encrypted, seed) =
        (servers.endpoints.len(), recipients.is_encrypting(), Clock.entropy_u64());
    let config = RunConfig {
        endpoints,
        interval,
        base_interval,
        keep,
        waiting_bytes_max: WAITING_BYTES_MAX,
        message_bytes_max: cluster::MESSAGE_BYTES_MAX,
        is_encrypted,
        seed,
    };

    log::set_up(&LogConfig::EARLY).map_err(CommandFailure::Work)?;
    let understood = format!(
        "Backing up to {storage}, {}. Changes are stored every {}, and a base snapshot at least every {}. \
         {}.",
        if is_encrypted { "encrypted" } else { "not encrypted" },
        in_words(interval),
        in_words(base_interval),
        keep.map_or("Nothing is removed".to_owned(), |keep| format!(
            "Every state is kept for {}",
            in_words(keep)
        ))
    );
    if std::io::stderr().is_terminal() {
        log::use_human_readable_format();
        tracing::info!(target: SUMMARY, "{understood} Press Ctrl-C to stop.");
    } else {
        tracing::info!("{understood}");
    }
    system::set_mmap_threshold(MAPPED_BLOCK_BYTES_MIN);
    let _signals = StopSignals::install()
        .map_err(|error| CommandFailure::Work(format!("failed to set up signal handling: {error}")))?;
    let reader =
        ObjectReader { storage, identities: AgeIdentities::default(), bytes_max: COMPARED_BYTES_MAX };
    let shared = SharedRunState {
        servers,
        reader,
        keep,
        recipients,
        status: Mutex::default(),
        watch: Mutex::default(),
    };
    thread::scope(|scope| {
        for listener in listeners.iter().flat_map(|listener| [listener; metrics::THREADS]) {
            scope.spawn(|| metrics::serve(listener, &shared.status));
        }
        let code = drive(BackupRun::new(config), &shared, scope);
        log::flush();
        // Exit without joining the threads, which may be blocked on dead servers.
        std::process::exit(code)
    })
}

/// The main loop: feeds outcomes to `run`, publishes its status, and dispatches its effects to the threads. After a
/// signal, returns the exit code once the run has stopped or `STOP_TIME` has passed.
fn drive<'a>(mut run: BackupRun, shared: &'a SharedRunState, scope: &'a Scope<'a, '_>) -> i32 {
    let (outcomes, received) = sync_channel(OUTCOMES_MAX);
    let [probes, leases, bases, changes, checks, pruning] =
        [(); 6].map(|()| spawn_worker(shared, outcomes.clone(), scope));
    let (repeats, mut stopped_at, mut surveyed) = (RepeatedWarnings::new(), None, None);
    loop {
        let outcome = received.recv_timeout(TICK);
        let now = read_clocks();
        outcome.into_iter().for_each(|outcome| run.handle(outcome, now));
        let stopped = signals::received().map(|_| run.stop(now.monotonic));
        run.turn(now);
        let status = run.status();
        shared.status.lock().unwrap_or_else(PoisonError::into_inner).status = status;
        match stopped {
            Some(Some(StopSummary::Complete)) => {
                tracing::info!(revision = status.revision, "stopped; all received changes are stored");
                return 0;
            }
            Some(Some(StopSummary::StaleUsers)) => {
                tracing::error!(
                    revision = status.revision,
                    what_to_do = "start the backup process again, which takes a base snapshot",
                    "stopped; all received keys are stored, but the latest changes to users and roles are not"
                );
                return 1;
            }
            Some(Some(StopSummary::NoBase)) => {
                tracing::error!(
                    "stopped before a base snapshot was stored, so the current state can't be restored"
                );
                return 1;
            }
            Some(None)
                if run.is_stopping()
                    && now.monotonic.since(*stopped_at.get_or_insert(now.monotonic)) > STOP_TIME =>
            {
                tracing::error!(
                    revision = status.revision,
                    "stopped; changes after this revision could not be written to the backup storage"
                );
                return 1;
            }
            _ => {}
        }
        while let Some(effect) = run.poll_effect() {
            let worker = match effect {
                RunEffect::Probe(..) => &probes,
                RunEffect::RequestTtls(..) => &leases,
                RunEffect::TakeBase(..) | RunEffect::StoreBase(_) => &bases,
                RunEffect::Store(..) => &changes,
                RunEffect::Check(..) => &checks,
                RunEffect::Prune(..) => &pruning,
                RunEffect::Watch(endpoint, watch) => {
                    shared.set_current_watch(watch.number);
                    let outcomes = outcomes.clone();
                    scope.spawn(move || shared.watch(endpoint, watch, &outcomes));
                    continue;
                }
                RunEffect::Unwatch => {
                    shared.set_current_watch(0);
                    continue;
                }
                RunEffect::Report(report) => {
                    // A gap ends with the first base of a chain.
                    if let RunReport::BaseStored(base) = report
                        && surveyed.replace(base.chain) != Some(base.chain)
                    {
                        scope.spawn(move || shared.find_newest_gap(base.chain));
                    }
                    log_report(&report, &shared.servers, &repeats);
                    continue;
                }
            };
            worker.send(effect).expect("a panic ends the process");
        }
    }
}

/// Reads both clocks at nearly the same moment. A pause between the reads would look like a wall clock step.
fn read_clocks() -> ClockReading {
    loop {
        let now = ClockReading { monotonic: Clock.now(), unix: Clock.unix_millis() };
        if Clock.now().since(now.monotonic) < Duration::from_millis(5) {
            return now;
        }
    }
}

/// Starts a thread that executes effects one at a time. It keeps a downloaded snapshot until that is stored, so
/// `TakeBase` and `StoreBase` must go to the same thread.
fn spawn_worker<'a>(
    shared: &'a SharedRunState,
    outcomes: SyncSender<EffectOutcome>,
    scope: &'a Scope<'a, '_>,
) -> Sender<RunEffect> {
    let (effects, received) = channel();
    let (mut caller, mut snapshot) = (ClusterClient::new(&shared.servers), None::<File>);
    let (storage, mut sealed, mut retention) =
        (&shared.reader.storage, None, shared.keep.map(Retention::new));
    let work = move |effect| match effect {
        RunEffect::Probe(endpoint, with_users) => EffectOutcome::Probed(
            caller.with_connection(endpoint, |connection| cluster::probe(connection, with_users)),
        ),
        RunEffect::RequestTtls(endpoint, ids) => EffectOutcome::Ttls(
            caller.with_connection(endpoint, |connection| cluster::lease_ttls(connection, &ids)),
        ),
        RunEffect::TakeBase(endpoint, chain, requested) => {
            snapshot = None;
            let taken = cluster::take_base(&shared.servers, endpoint, chain, requested, &shared.recipients);
            EffectOutcome::BaseTaken(taken.map(|(base, file)| {
                snapshot = Some(file);
                base
            }))
        }
        RunEffect::StoreBase(object) => {
            let file = snapshot.as_ref().expect("it was taken");
            let stored = storage
                .put_file(&object, file)
                .and_then(|()| Ok(file.metadata().map_err(scratch_failed)?.len()));
            EffectOutcome::BaseStored(stored.inspect(|_| snapshot = None))
        }
        RunEffect::Store(object, contents) => {
            EffectOutcome::Stored(shared.store(&object, &contents, &mut sealed))
        }
        RunEffect::Check(base, changes) => EffectOutcome::Checked(
            storage.sizes(&[base]).and_then(|of_base| Ok([of_base, storage.sizes(&changes)?].concat())),
        ),
        RunEffect::Prune(chain) => {
            EffectOutcome::Pruned(shared.prune(retention.as_mut().expect("it has a time to keep"), chain))
        }
        RunEffect::Watch(..) | RunEffect::Unwatch | RunEffect::Report(_) => {
            unreachable!("the loop does that")
        }
    };
    scope.spawn(move || received.into_iter().map(work).all(|outcome| outcomes.send(outcome).is_ok()));
    effects
}

impl SharedRunState {
    /// Compresses, encrypts and stores an object, and returns its stored length. After a failure, `sealed` keeps
    /// those bytes for the retry: encrypting again would give another length, and the first attempt may still
    /// arrive.
    fn store(
        &self,
        object: &BackupObject,
        contents: &[u8],
        sealed: &mut Option<Bytes>,
    ) -> Result<u64, String> {
        let bytes = sealed.take().map_or_else(|| seal(&self.recipients, object, contents), Ok)?;
        let stored = self.reader.storage.put(object, bytes.clone()).map(|()| bytes.len() as u64);
        stored.inspect_err(|_| *sealed = Some(bytes))
    }

    /// Removes the expired objects of the cluster that `own`, this process's chain, backs up. For each chain whose last
    /// state must be retained, stores a `kept` marker object and logs a warning.
    fn prune(&self, retention: &mut Retention, own: ChainId) -> Result<(), String> {
        let (storage, mut whole, mut empty) = (&self.reader.storage, Vec::new(), Vec::new());
        storage.for_each_object(Some(own.cluster), |object, bytes| {
            if bytes > 0 { &mut whole } else { &mut empty }.push(object)
        })?;
        let expired =
            retention.expired((&BackupCatalogue::new(whole), &empty), &self.reader, own, Clock.now());
        let removed = storage.remove(&expired.objects);
        if removed.is_ok() && !expired.objects.is_empty() {
            tracing::info!(objects = expired.objects.len(), "removed objects that have expired under --keep");
        }
        for note in expired.notes {
            self.store(
                &BackupObject { is_encrypted: self.recipients.is_encrypting(), ..note },
                &[],
                &mut None,
            )?;
            tracing::warn!(
                folder = %note.chain,
                what_to_do = "delete this directory from the backup storage when you no longer need it",
                "a chain may be the end of another history, so --keep retains its last state"
            );
        }
        removed
    }

    /// Finds the end of the newest gap in the backup of `own`'s cluster, for the metrics. The usual gap arises while no
    /// run is there to count it.
    fn find_newest_gap(&self, own: ChainId) {
        let mut objects = Vec::new();
        // A run may only have write permission, which the check of its objects reports.
        let listed = self.reader.storage.for_each_object(Some(own.cluster), |object, bytes| {
            objects.extend((bytes > 0).then_some(object));
        });
        if listed.is_err() {
            return;
        }

        let catalogue = BackupCatalogue::new(objects);
        let gaps = catalogue.gaps().into_iter().filter(|gap| crate::list::is_hole(&catalogue, gap));
        let newest = gaps.map(|gap| gap.after.first.time).max().unwrap_or(0);
        self.status.lock().unwrap_or_else(PoisonError::into_inner).last_gap = newest;
    }

    /// Makes `number` the current watch; 0 for none. Shuts down the previous one's socket, on which its thread may
    /// be blocked.
    fn set_current_watch(&self, number: u64) {
        let (_, socket) = std::mem::replace(
            &mut *self.watch.lock().unwrap_or_else(PoisonError::into_inner),
            (number, None),
        );
        // This fails only if the connection has ended already.
        drop(socket.map(|socket| socket.shutdown(Shutdown::Both)));
    }

    /// Connects, and forwards the watch's responses and its final error to `outcomes`. Does nothing if the watch was
    /// replaced while connecting.
    fn watch(&self, endpoint: usize, watch: WatchSpec, outcomes: &SyncSender<EffectOutcome>) {
        let number = watch.number;
        let watched = self.servers.connect(&self.servers.endpoints[endpoint]).and_then(|mut connection| {
            match &mut *self.watch.lock().unwrap_or_else(PoisonError::into_inner) {
                (wanted, socket) if *wanted == number => {
                    *socket = Some(connection.socket().map_err(|error| error.to_string())?)
                }
                _ => return Ok(()),
            }
            cluster::watch(&mut connection, watch, |response| {
                outcomes.send(EffectOutcome::Watched(number, Ok(response))).is_ok()
            })
        });
        let ended = |why: String| match why == TOO_LONG && !watch.is_fragmented {
            true => EffectOutcome::TooLong(number),
            false => EffectOutcome::Watched(number, Err(why)),
        };
        drop(watched.map_err(|why| outcomes.send(ended(why))));
    }
}

/// An object's bytes as they are stored: compressed and, if there are recipients, encrypted.
fn seal(recipients: &AgeRecipients, object: &BackupObject, contents: &[u8]) -> Result<Bytes, String> {
    let sealer = recipients.seal(object, Vec::with_capacity(contents.len() + 4_096));
    let sealed = sealer.and_then(|mut sealer| sealer.write(contents).and_then(|()| sealer.finish()));
    sealed.map(Bytes::from).map_err(|error| error.to_string())
}

/// Logs a report. Repeated failures are rate-limited.
fn log_report(report: &RunReport, servers: &RemoteServers, repeats: &RepeatedWarnings) {
    match report {
        RunReport::Began(chain, revision) => {
            tracing::info!(
                chain = chain_name(*chain),
                revision,
                "started a new chain, which needs a base snapshot first"
            )
        }
        RunReport::BaseStored(base) => {
            tracing::info!(chain = chain_name(base.chain), revision = base.last, "stored a base snapshot")
        }
        RunReport::Broke(revision, why) => tracing::warn!(
            revision,
            reason = match why {
                ChainBreak::Compacted => "the cluster has compacted revisions that the backup needs",
                ChainBreak::Restored => "the cluster now has another history, for example after a restore",
                ChainBreak::Lost(_) => "the backup storage has lost all or part of an object in this chain",
                ChainBreak::Unproven => "can't verify that the cluster still has the same history",
            },
            object = if let ChainBreak::Lost(object) = why { Some(object.to_string()) } else { None },
            "the chain ends here, and a new one begins"
        ),
        RunReport::Paused => tracing::warn!(
            "pausing the watch because the backup storage is far behind; a compaction during the pause \
             will leave a gap"
        ),
        RunReport::ClockSet(step) => tracing::warn!(
            seconds = *step as f64 / 1e3,
            "the system clock was changed; a restore may reject times that are now ambiguous"
        ),
        RunReport::Unchecked(error) => {
            if repeats.admit("check".to_owned(), Clock.now()).is_some() {
                tracing::warn!(
                    error,
                    "the backup storage can't be listed, so only etchd-backup verify can detect a lost \
                     object"
                );
            }
        }
        RunReport::Failed(work, endpoint, error) => {
            let endpoint = endpoint.map(|number| &servers.endpoints[number]);
            // Storage errors vary in object names and durations, so leave their text out of the deduplication key.
            let reason = format!("{work} {:?}", endpoint.map(|endpoint| (endpoint, error)));
            if let Some(repeated) = repeats.admit(reason, Clock.now()) {
                let is_denied = error.contains("permission denied") || error.contains("user name is empty");
                let what_to_do = (is_denied && endpoint.is_some())
                    .then_some("use --user to authenticate as a user with the root role");
                tracing::warn!(
                    endpoint,
                    error,
                    repeated = (repeated > 0).then_some(repeated),
                    what_to_do,
                    "failed to {work}; trying again"
                );
            }
        }
    }
}
