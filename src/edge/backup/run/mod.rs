//! `etchd-backup run`: the loop around the state machine, and a thread for each kind of its work.
//!
//! Owns: the threads, the connections, and the snapshot that waits for the place.
//! Always true: the loop waits for nothing but outcomes, so neither a server nor the place holds up other work.
//! Not here: what is done when (`etchd_backup_core::run`).

pub(crate) mod cluster;
mod metrics;

use std::fs::File;
use std::io::IsTerminal;
use std::net::{Shutdown, TcpStream};
use std::sync::mpsc::{Sender, SyncSender, channel, sync_channel};
use std::sync::{Mutex, PoisonError};
use std::thread::{self, Scope};
use std::time::Duration;

use self::cluster::Caller;
use crate::commands::Failure;
use crate::envelope::{Recipients, scratch_file};
use crate::place::Place;
use crate::reading::name;
use crate::times::span_of;
use etchd_backup_core::names::{ChainId, Object, Time};
use etchd_backup_core::run::{Break, Config, Effect, Now, Outcome, Report, Run, Status, TICK};
use etchd_cli::remote::Servers;
use etchd_member::config::command_line::CommandLine;
use etchd_platform::log::repeats::Repeats;
use etchd_platform::log::{self, LogConfig, SUMMARY};
use etchd_platform::os::clock::Clock;
use etchd_platform::os::signals::{self, Signals};
use etchd_platform::os::system;
use etchd_stdx::limits::shard::MAPPED_BLOCK_BYTES_MIN;
use etchd_stdx::types::Revision;

/// Bytes of changes that wait for the place, which leaves room for all else in 100 MiB.
const WAITING_BYTES_MAX: usize = 48 << 20;
/// Outcomes that wait for the loop. A message of a watch has up to 2 MiB.
const OUTCOMES_MAX: usize = 2;
/// How long the last changes have to reach the place when the run is stopped.
const STOP_TIME: Duration = Duration::from_secs(10);

/// What all threads share.
struct Shared {
    servers: Servers,
    place: Place,
    recipients: Recipients,
    status: Mutex<Status>,
    /// The number of the watch that is wanted, and its socket once it has one.
    watch: Mutex<(u64, Option<TcpStream>)>,
}

/// Runs the command until a signal ends it. The exit code is 1 if changes were left that the place has not taken.
pub(crate) fn run(line: &CommandLine) -> Result<i32, Failure> {
    let (keep, recipients) = (span_of(line, "keep")?, Recipients::of(line)?);
    let (interval, day) =
        (span_of(line, "interval")?.unwrap_or(Duration::from_secs(1)), Duration::from_secs(86_400));
    let base_interval = span_of(line, "base-interval")?.unwrap_or(day.min(keep.unwrap_or(day)));
    let listeners = line.text("listen-metrics-urls")?.map_or(Ok(Vec::new()), metrics::listen)?;
    let (servers, place) = (Servers::of(line, Duration::from_secs(5))?, Place::of(line, "to")?);
    scratch_file().map_err(Failure::Work)?;
    let (endpoints, is_encrypted, seed) =
        (servers.endpoints.len(), recipients.encrypt(), Clock.entropy_u64());
    let config = Config {
        endpoints,
        interval,
        base_interval,
        keep,
        waiting_bytes_max: WAITING_BYTES_MAX,
        is_encrypted,
        seed,
    };

    log::set_up(&LogConfig::EARLY).map_err(Failure::Work)?;
    if std::io::stderr().is_terminal() {
        log::write_for_people();
        tracing::info!(target: SUMMARY, "Keeping the backup current. Ctrl-C ends this.");
    }
    system::map_blocks_from(MAPPED_BLOCK_BYTES_MIN);
    let _signals =
        Signals::install().map_err(|error| Failure::Work(format!("signals can't be received: {error}")))?;
    let shared = Shared { servers, place, recipients, status: Mutex::default(), watch: Mutex::default() };
    thread::scope(|scope| {
        for listener in listeners.iter().flat_map(|listener| [listener; metrics::THREADS]) {
            scope.spawn(|| metrics::serve(listener, &shared.status));
        }
        let code = drive(Run::new(config), &shared, scope);
        log::flush();
        // The threads may wait for servers that are gone.
        std::process::exit(code)
    })
}

fn drive<'a>(mut run: Run, shared: &'a Shared, scope: &'a Scope<'a, '_>) -> i32 {
    let (outcomes, received) = sync_channel(OUTCOMES_MAX);
    let [probes, leases, bases, changes, pruning] = [(); 5].map(|()| worker(shared, outcomes.clone(), scope));
    let (repeats, mut stopped_at) = (Repeats::new(), None);
    loop {
        let outcome = received.recv_timeout(TICK);
        let now = Now { monotonic: Clock.now(), unix: Clock.unix_millis() };
        outcome.into_iter().for_each(|outcome| run.handle(outcome, now));
        if signals::received().is_some() && run.stop(now) {
            tracing::info!(
                revision = run.status().revision,
                "stopped; all changes that have arrived are stored"
            );
            return 0;
        }
        if signals::received().is_some()
            && now.monotonic.since(*stopped_at.get_or_insert(now.monotonic)) > STOP_TIME
        {
            tracing::error!(
                revision = run.status().revision,
                "stopped; the place has not taken the changes after this revision"
            );
            return 1;
        }
        run.turn(now);
        *shared.status.lock().unwrap_or_else(PoisonError::into_inner) = run.status();
        while let Some(effect) = run.poll_effect() {
            let worker = match effect {
                Effect::Probe(..) => &probes,
                Effect::AskTtls(..) => &leases,
                Effect::TakeBase(..) | Effect::StoreBase(_) => &bases,
                Effect::Store(..) => &changes,
                Effect::Prune(..) => &pruning,
                Effect::Watch(endpoint, from, number) => {
                    shared.want_watch(number);
                    let outcomes = outcomes.clone();
                    scope.spawn(move || shared.watch(endpoint, from, number, &outcomes));
                    continue;
                }
                Effect::Unwatch => {
                    shared.want_watch(0);
                    continue;
                }
                Effect::Report(report) => {
                    tell(&report, &shared.servers, &repeats);
                    continue;
                }
            };
            worker.send(effect).expect("a panic ends the process");
        }
    }
}

/// Starts a thread that does one piece of work after the other.
fn worker<'a>(shared: &'a Shared, outcomes: SyncSender<Outcome>, scope: &'a Scope<'a, '_>) -> Sender<Effect> {
    let (effects, received) = channel();
    let (mut caller, mut snapshot) = (Caller::new(&shared.servers), None::<File>);
    let work = move |effect| match effect {
        Effect::Probe(endpoint, with_users) => {
            Outcome::Probed(caller.with(endpoint, |connection| cluster::probe(connection, with_users)))
        }
        Effect::AskTtls(endpoint, ids) => {
            Outcome::Ttls(caller.with(endpoint, |connection| cluster::leases(connection, &ids)))
        }
        Effect::TakeBase(endpoint, chain) => {
            snapshot = None;
            let taken = cluster::take_base(&shared.servers, endpoint, chain, &shared.recipients);
            Outcome::BaseTaken(taken.map(|(base, file)| {
                snapshot = Some(file);
                base
            }))
        }
        Effect::StoreBase(object) => {
            let stored = shared.place.put_file(&object, snapshot.as_ref().expect("it was taken"));
            Outcome::BaseStored(stored.inspect(|()| snapshot = None))
        }
        Effect::Store(object, contents, earlier) => Outcome::Stored(
            shared.store(&object, &contents).map(|()| !earlier.iter().any(|it| shared.place.lacks(it))),
        ),
        Effect::Prune(chain, limit) => Outcome::Pruned(shared.prune(chain, limit)),
        Effect::Watch(..) | Effect::Unwatch | Effect::Report(_) => unreachable!("the loop does that"),
    };
    scope.spawn(move || received.into_iter().map(work).all(|outcome| outcomes.send(outcome).is_ok()));
    effects
}

impl Shared {
    fn store(&self, object: &Object, contents: &[u8]) -> Result<(), String> {
        let sealer = self.recipients.seal(object, Vec::with_capacity(contents.len() + 4_096));
        let sealed = sealer.and_then(|mut sealer| sealer.write(contents).and_then(|()| sealer.finish()));
        self.place.put(object, sealed.map_err(|error| error.to_string())?)
    }

    fn prune(&self, chain: ChainId, limit: Time) -> Result<(), String> {
        let expired = self.place.list(Some(chain.cluster))?.expired(chain, limit);
        self.place.remove(&expired)?;
        if !expired.is_empty() {
            tracing::info!(objects = expired.len(), "removed what --keep does not need any more");
        }
        Ok(())
    }

    /// Ends the watch that runs, whose thread may wait for its socket.
    fn want_watch(&self, number: u64) {
        let (_, socket) = std::mem::replace(
            &mut *self.watch.lock().unwrap_or_else(PoisonError::into_inner),
            (number, None),
        );
        // This fails only if the connection has ended already.
        drop(socket.map(|socket| socket.shutdown(Shutdown::Both)));
    }

    fn watch(&self, endpoint: usize, from: Revision, number: u64, outcomes: &SyncSender<Outcome>) {
        let watched = self.servers.connect(&self.servers.endpoints[endpoint]).and_then(|mut connection| {
            match &mut *self.watch.lock().unwrap_or_else(PoisonError::into_inner) {
                (wanted, socket) if *wanted == number => {
                    *socket = Some(connection.socket().map_err(|error| error.to_string())?)
                }
                _ => return Ok(()),
            }
            cluster::watch(&mut connection, from, |response| {
                outcomes.send(Outcome::Watched(number, Ok(response))).is_ok()
            })
        });
        drop(watched.map_err(|why| outcomes.send(Outcome::Watched(number, Err(why)))));
    }
}

fn tell(report: &Report, servers: &Servers, repeats: &Repeats) {
    match report {
        Report::Began(chain, revision) => {
            tracing::info!(chain = name(*chain), revision, "began a chain, which needs a base first")
        }
        Report::BaseStored(base) => {
            tracing::info!(chain = name(base.chain), revision = base.last, "stored a base")
        }
        Report::Broke(revision, why) => tracing::warn!(
            revision,
            reason = match why {
                Break::Compacted => "the cluster has compacted revisions that the backup needs",
                Break::Restored => "the cluster has another history now, as after a restore",
                Break::Lost => "the place has lost an object of this chain",
                Break::Unproven => "nothing proves that the cluster still has the same history",
            },
            "the chain ends here, and a new one begins"
        ),
        Report::Paused => tracing::warn!(
            "the place is far behind, so the watch pauses; a compaction meanwhile leaves a hole"
        ),
        Report::Failed(work, endpoint, error) => {
            let endpoint = endpoint.map(|number| &servers.endpoints[number]);
            // The errors of a place differ in the name of the object and in durations.
            let reason = format!("{work} {:?}", endpoint.map(|endpoint| (endpoint, error)));
            if let Some(repeated) = repeats.count(reason, Clock.now()) {
                let is_denied = error.contains("permission denied") || error.contains("user name is empty");
                let what_to_do = (is_denied && endpoint.is_some())
                    .then_some("name a user with the role root, with --user");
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
