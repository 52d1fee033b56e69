//! The server lifecycle: it opens the data, recovers, becomes ready, serves and stops.
//!
//! Owns: the startup and shutdown sequences, and the threads of the cores.
//! Always true: clients are served only after the member has replayed its WAL and published its client URLs.
//! Monitoring always gets a response.
//! Not here: what a core does (`member::shard`), and how data is read (`member::recovery`).
//!
//! Startup loads the latest checkpoint on several threads, and concurrently recovers the WAL after it, which must reach
//! its end mark (`wal/end_mark.rs`). It rewrites any tail that is not known to be durable. A new member first locates
//! its peers (`discovery`, `join`). A member with data of an earlier release has its peers confirm its member list
//! before it serves (`node/list_check.rs`).
//!
//! Clients that connect meanwhile wait. Only if startup has to import data or install a snapshot does
//! `listeners/unready.rs` reject them with the reason. It also serves `--listen-metrics-urls` until the cores take over,
//! which they do even without a quorum.

mod announce;
mod boot;
mod check;
mod displaced;
mod early_listener;
mod join;
mod program;
mod repair;
mod shadow;
mod threads;
mod tokens;

use std::sync::Arc;
use std::thread;
use std::time::Duration;

use self::early_listener::{EarlyListener, bind_peers};
use self::join::discover_members;
pub use self::program::{EXIT_LOG_FAILED, ProcessExit, run, run_with};
use self::threads::CoreThreads;
use crate::config::ServerConfig;
use crate::config::flags::{FeatureGate, GATES};
use crate::housekeeping::Housekeeping;
use crate::housekeeping::quota::QuotaNote;
use crate::import;
use crate::listeners::{self, ClientListeners, connections_max};
use crate::recovery::{RecoveredData, raft_error};
use crate::shard::assemble::{CoreWiring, assemble};
use crate::shard::{EventLoop, LoopExit, PeerLinks};
use crate::start::{CORRUPTION_ADVICE, StartError, StopReason, WRONG_LIST_ADVICE, data_error};
use crate::status::metrics::FeatureMetric;
use crate::traces;
use etchd_clients::front;
use etchd_consensus::cluster::ETCD_VERSION;
use etchd_consensus::peers;
use etchd_consensus::raft::{self, MemberId, Raft};
use etchd_consensus::repair::RepairMarker;
use etchd_consensus::wal::WalIdentity;
use etchd_platform::datadir::{
    GENERATION_FILE, advance_generation, is_in_use, open, survey, write_placeholder,
};
use etchd_platform::disk::{DataDirectory, NoteKind, WalMirror};
use etchd_platform::io::Waker;
use etchd_platform::log::progress::{ProgressDisplay, ProgressUnit, StartupNotifier};
use etchd_platform::net::{ListenAddress, Listener};
use etchd_platform::os::background;
use etchd_platform::os::clock::Clock;
use etchd_platform::os::mapped;
use etchd_platform::os::memory;
use etchd_platform::os::restart;
use etchd_platform::os::signals::{self, StopSignals};
use etchd_platform::os::system;
use etchd_platform::profile;
use etchd_platform::reactor::epoll::EpollReactor;
use etchd_platform::reactor::host::{HostIo, HostOptions};
use etchd_platform::reactor::pick::{self, ReactorKind, ReactorPreference};
use etchd_platform::reactor::ring::{RingFeatures, RingReactor};
use etchd_platform::tls;
use etchd_protocol::session;
use etchd_sequencer::boot::{BootPlan, DataDirState, MirrorNote, Origin, ReceivedSnapshot, Survey, classify};
use etchd_sequencer::etcd::received::SharedOutputs;
use etchd_sequencer::node::{self, FatalError};
use etchd_state::api::availability::Condition;
use etchd_state::api::log_payload::RequestIds;
use etchd_state::credentials::jwt::Jwt;
use etchd_stdx::limits;
use etchd_stdx::prng::Prng;
use etchd_stdx::types::LogIndex;

/// The scheduler time slice that the cores' threads request, which is the shortest that Linux grants. With it, a
/// waking thread does not have to wait behind CPU-bound programs.
const TURN_NANOSECONDS: u64 = 100_000;

/// The process-wide settings, determined before the data directory is opened.
struct ProcessSettings {
    config: ServerConfig,
    connections_max: u64,
    /// The CPUs to pin the cores' threads to, or empty without pinning.
    cpus: Vec<usize>,
}

/// What a member has read from its data directory.
struct StoredData {
    /// A handle without the locks, which the first core holds.
    files: DataDirectory,
    plan: BootPlan,
    log: RecoveredData,
    /// Describes a repair in progress.
    marker: Option<RepairMarker>,
}

/// Runs a server until it stops.
///
/// # Errors
/// Why it did not start.
pub fn serve(config: ServerConfig) -> Result<StopReason, StartError> {
    // This raises the open file limit, so it must precede anything that opens files.
    let connections_max = connections_max(&config)?;
    set_up_memory(&config);
    // This must run before the thread is pinned to a CPU.
    let cpus = cpus_to_pin(&config);
    // Another start with `--force-new-cluster` could remove the members that were added since this one.
    let for_install = !config.cluster.force_new_cluster;
    restart::enable(restart::AllowedRestarts { for_repair: config.sequencer.self_repair, for_install });
    if restart::must_stay_idle() {
        return displaced::stay_idle(&config, connections_max);
    }

    background::start().map_err(|error| StartError::Other {
        what: format!("cannot start a background thread: {error}"),
        advice: "raise the process limit".to_owned(),
    })?;
    if config.threads.has_profiles {
        profile::enable();
        tracing::info!(path = "/debug/pprof", "pprof is enabled");
    }
    if let Some(config) = &config.traces {
        traces::start(config).map_err(|error| StartError::Other {
            what: format!("cannot start the trace exporter thread: {error}"),
            advice: "raise the process limit".to_owned(),
        })?;
    }
    if let Some(warning) = crate::shortage::quota_warning(config.sequencer.quota_bytes, memory::measure()) {
        tracing::warn!("{warning}");
    }
    if config.addresses.shares_ports {
        wait_for_data_dir_lock(&config);
    }

    let state = classify(&survey(&config.storage.layout));
    crate::tls_preflight::check_start(&config, state == Ok(DataDirState::Etcd))?;
    // Finishing an install is slow, so report the reason to clients meanwhile.
    let listeners = (state == Ok(DataDirState::Installing))
        .then(|| ClientListeners::open(&config, connections_max, Some(Condition::NoData)));
    let listeners = listeners.transpose()?;
    boot::rehearse_upgrade(&config)?;
    import::prepare_data_dir(&config, listeners.is_some())?;
    let stop = choose_io_and_serve(&ProcessSettings { config, connections_max, cpus }, listeners)?;
    traces::finish();
    Ok(stop)
}

/// Waits, as etcd does, until no other server holds the data directory. With `--socket-reuse-port`, a successor is
/// deliberately started before its predecessor stops.
fn wait_for_data_dir_lock(config: &ServerConfig) {
    const WHAT: &str = "waiting for the server that is using the data directory to exit";
    if is_in_use(&config.storage.layout.data_dir) {
        tracing::warn!(data_dir = %config.storage.layout.data_dir.display(), "{WHAT}");
        let _waiting = StartupNotifier::begin(WHAT);
        // This does not spin, because each check briefly waits for the lock.
        while is_in_use(&config.storage.layout.data_dir) {}
    }
}

/// Selects the I/O backend and serves with it, falling back to epoll if allowed.
fn choose_io_and_serve(
    process: &ProcessSettings,
    mut listeners: Option<ClientListeners>,
) -> Result<StopReason, StartError> {
    let preference = process.config.threads.io;
    let choice = pick::choose(preference, RingFeatures::probe)
        .map_err(|error| StartError::SetUp(ReactorKind::Uring, error))?;
    if let Some(warning) = &choice.warning {
        tracing::warn!("{warning}");
    }
    if choice.kind == ReactorKind::Epoll {
        return serve_with_backend::<EpollReactor>(ReactorKind::Epoll, process, &mut listeners);
    }
    match serve_with_backend::<RingReactor>(ReactorKind::Uring, process, &mut listeners) {
        // Resource limits may allow the probe's ring, but not one per core or everything registered with them.
        Err(StartError::SetUp(_, error)) if preference == ReactorPreference::Auto => {
            tracing::warn!("{}", pick::fallback_warning(&error));
            serve_with_backend::<EpollReactor>(ReactorKind::Epoll, process, &mut listeners)
        }
        other => other,
    }
}

/// Opens the listeners and the data, recovers or repairs it, sets up the I/O backend `I`, and runs the member until
/// it stops. If the backend's setup fails, the open `listeners` are left for an attempt with another one.
fn serve_with_backend<I: HostIo>(
    kind: ReactorKind,
    process: &ProcessSettings,
    listeners: &mut Option<ClientListeners>,
) -> Result<StopReason, StartError> {
    let ProcessSettings { connections_max, cpus, .. } = process;
    let mut config = process.config.clone();
    let opened = match listeners.take() {
        Some(opened) => opened,
        None => ClientListeners::open(&config, *connections_max, None)?,
    };
    let opened = listeners.insert(opened);
    join::check_etcd_members(&config, opened.members.as_ref())?;
    let (mut data, found) = open_data(&config)?;
    let outputs = SharedOutputs::default();
    data.set_installer(Arc::new(import::SnapshotInstaller::new(&data, outputs.clone())));
    let has_none = !found.wal.has_segments;
    if has_none && found.wal.recorded.is_none() && !found.has_repair_marker {
        discover_members(&mut config, opened)?;
    }
    for warning in data.warnings() {
        tracing::warn!("{warning}");
    }
    let mut early = if has_none { None } else { EarlyListener::start(bind_peers(&config)?) };
    let (log, marker) = repair::open(&config, &data, &found, opened, &mut early)?;
    let joins = config.cluster.bootstrap.as_ref().is_ok_and(|bootstrap| bootstrap.joins);
    if !has_none && log.is_new() && marker.is_none() && (joins || config.cluster.discovery.is_some()) {
        // An earlier startup stopped right after creating the WAL, and its discovery result was lost.
        discover_members(&mut config, opened)?;
    }

    let plan = boot::plan(&config, &found, &log, marker.is_some(), opened.members.as_ref())?;
    advance_generation_stamp(&config);
    data.watch_text_of(found.paths.own.join(GENERATION_FILE));
    match data.record_wal_path(NoteKind::WalPath) {
        // The note only helps later startups to detect a missing WAL. On a full disk the server must still start,
        // so that data can be deleted.
        Err(error) if error.is_full() => tracing::warn!(%error, "failed to record the WAL location"),
        noted => noted.map_err(data_error)?,
    }
    boot::record_plan(&config, &plan, &data)?;
    if config.storage.mirror_wal {
        let mirror = WalMirror::open(&config.storage.layout.data_dir, log.identity, log.last_index());
        data.set_mirror(mirror.map_err(data_error)?);
    }
    // This must precede starting the other threads, because they inherit it.
    if let Err(error) = system::request_short_time_slices(TURN_NANOSECONDS) {
        tracing::debug!(%error, "using the kernel scheduler's default time slice");
    }
    // Set up the other cores' rings first: they are required, while the first core's extra registrations are
    // optional.
    let threads = CoreThreads::start::<I>(kind, &config.threads, cpus)?;
    let stored = StoredData { files: data.share(), plan, log, marker };
    let receive_buffers = memory::measure().receive_buffers_max();
    let io = I::set_up(HostOptions { receive_buffers, ..HostOptions::new(Vec::new(), Some(data)) })
        .map_err(|error| StartError::SetUp(kind, error))?;
    announce::io(kind, &io.fast_paths());
    let opened = listeners.take().expect("it was opened above");
    run_member(config, (stored, early), io, threads, opened, outputs, process)
}

/// The CPUs to pin the threads to. Empty without `--pin`, or if there are fewer CPUs than shards.
fn cpus_to_pin(config: &ServerConfig) -> Vec<usize> {
    if !config.threads.pin {
        return Vec::new();
    }
    let cpus = system::allowed_cpus();
    if cpus.len() < config.threads.shards {
        tracing::warn!(
            shards = config.threads.shards,
            processors = cpus.len(),
            "--pin has no effect: there are more shards than CPUs"
        );
        return Vec::new();
    }
    cpus
}

fn pin_error(error: std::io::Error) -> StartError {
    StartError::Other {
        what: format!("--pin: cannot pin the thread to its CPU: {error}"),
        advice: "start without --pin".to_owned(),
    }
}

/// Opens and locks the data directory, and writes the placeholder `member/snap/db`, which keeps etcd from starting
/// there. A failure to write the placeholder is an error only for a new member.
fn open_data(config: &ServerConfig) -> Result<(DataDirectory, Survey), StartError> {
    let (data, found) = open(&config.storage.layout, config.storage.syncs())?;
    if found.received == ReceivedSnapshot::None {
        // This is what is left of a snapshot that Raft never accepted.
        let path = data.received().directory().to_owned();
        data.received().clear().map_err(|error| StartError::Data { doing: "remove", path, error })?;
    }

    let data_dir = &config.storage.layout.data_dir;
    if !config.storage.mirror_wal
        && found.mirror_note != MirrorNote::Mirror
        && let Err(error) = write_placeholder(data_dir, config.storage.placeholder)
    {
        // A member with data has to start on a full disk, so that data can be deleted.
        if found.wal.recorded.is_none() {
            let (doing, path) = ("write the placeholder member/snap/db in", data_dir.clone());
            return Err(StartError::Data { doing, path, error });
        }
        tracing::warn!(data_dir = %data_dir.display(), %error, "cannot update the placeholder member/snap/db");
    }
    Ok((data, found))
}

/// Advances the generation stamp in the data directory, so that every earlier copy is recognizable as outdated. A
/// failure is only logged.
fn advance_generation_stamp(config: &ServerConfig) {
    if let Err(error) = advance_generation(&survey(&config.storage.layout), Clock.unix_millis()) {
        tracing::warn!(%error, "failed to update the generation of the data directory");
    }
}

/// Resumes Raft from the WAL, or starts it for a new member. `marker` describes a repair in progress, if any.
/// `listened` is how long the peer listeners have already been open without a connection, which shortens a sole voter's
/// wait before it elects itself.
fn start_raft(
    config: &ServerConfig,
    plan: &BootPlan,
    log: &mut RecoveredData,
    marker: Option<&RepairMarker>,
    listened: Duration,
) -> Result<Raft, StartError> {
    // A new member whose peers can only be on this machine listens for just `LOCAL_PEERS_WAIT` of the election
    // timeout.
    let is_local = log.is_new() && marker.is_none() && config.addresses.has_only_local_peers();
    let saved =
        if is_local { config.sequencer.election.saturating_sub(raft::LOCAL_PEERS_WAIT) } else { listened };
    let standard = raft::RaftConfig {
        listened_ticks: saved.div_duration_f64(config.sequencer.heartbeat) as u32,
        repair: marker.map(RepairMarker::for_raft),
        ..raft::RaftConfig::standard(MemberId(log.identity.member_id), Clock.entropy_u64())
    };

    let is_new = log.is_new();
    let founders = match is_new && marker.is_none() {
        true => config.cluster.bootstrap.clone().map_err(StartError::Bootstrap)?.members,
        false => Vec::new(),
    };
    let raft = log.start_raft(plan, config.sequencer.raft(standard), &founders).map_err(raft_error)?;
    if !is_new {
        announce::restart(&log.identity, raft.committed(), plan.origin == Origin::DropOthers);
    }
    Ok(raft)
}

/// Sets up the peer connections. A single member needs them too, because another one may join.
fn set_up_peer_links(
    config: &ServerConfig,
    log: &RecoveredData,
    marker: Option<&RepairMarker>,
    secure: Option<tls::PeerTls>,
    jwt: Option<Arc<Jwt>>,
    waker: Waker,
    outputs: SharedOutputs,
) -> Result<PeerLinks, StartError> {
    let bootstrap = config.cluster.bootstrap.as_ref().ok();
    let targets = config.addresses.listen_peers(&config.security).map_err(StartError::Bootstrap)?;
    let spoken = targets.iter().map(|(_, spoken)| *spoken).collect();
    let peers = peers::PeerConfig {
        member: MemberId(log.identity.member_id),
        cluster: log.identity.cluster_id,
        version: ETCD_VERSION.to_owned(),
        urls: config.addresses.advertise_peer_urls.clone(),
        election_timeout: config.sequencer.election,
        timeouts: config.cluster.timeouts,
        avoids_leading: config.sequencer.avoids_leading,
    };
    let accepted = match &secure {
        Some(secure) => {
            listeners::handshakes("peer", secure.server(), limits::tls::MEMBER_THREADS, 1, spoken)?
                .clients(waker)
        }
        None => tls::TlsClients::default(),
    };
    let mut links = PeerLinks::new(peers, secure, accepted, jwt, outputs);
    // Only a new member has fetched its peers' IDs. IDs derived from the flags may match no member, and would be
    // dialled forever.
    if let Some(marker) = marker {
        links.add_reported(&marker.members);
    } else if let Some(bootstrap) = bootstrap.filter(|bootstrap| bootstrap.joins && log.is_new()) {
        links.add_reported(&bootstrap.members);
    }
    Ok(links)
}

/// Starts Raft and the cores, waits until the member is ready, and serves clients until it stops. This thread
/// becomes the first core.
fn run_member<I: HostIo>(
    config: ServerConfig,
    (StoredData { files, plan, mut log, marker }, early): (StoredData, Option<EarlyListener>),
    io: I,
    threads: CoreThreads,
    mut listener_set: ClientListeners,
    outputs: SharedOutputs,
    process: &ProcessSettings,
) -> Result<StopReason, StartError> {
    let cpu = process.cpus.first().copied();
    let secure = listener_set.handshakes(&config)?;
    let (members, jwt) = (listener_set.members.take(), listener_set.jwt.take());
    let (peer_listeners, listened) = match early.and_then(EarlyListener::finish) {
        Some(silent) => silent,
        None => (bind_peers(&config)?, Duration::ZERO),
    };
    let links = set_up_peer_links(&config, &log, marker.as_ref(), members, jwt.clone(), io.waker(), outputs)?;
    let (has_data, begins_cluster) = (!log.is_new(), plan.origin == Origin::Bootstrap);
    let raft = start_raft(&config, &plan, &mut log, marker.as_ref(), listened)?;
    let (identity, has_suspect_wal_end) = (log.identity, log.has_suspect_end);
    let ids = RequestIds::new(identity.member_id, Clock.unix_millis());
    let mut seeds = Prng::new(Clock.entropy_u64());
    let quota = QuotaNote::new(&config, &files);
    let settings = node::RuntimeSettings { quota_bytes: quota.at_start(), ..config.settings() };
    let housekeeping = Housekeeping::new(&config, &files, log.restored.store.revision());
    let node_config = config.sequencer.node(node::NodeConfig {
        name: config.cluster.name.clone(),
        client_urls: config.addresses.advertise_client_urls.clone(),
        settings,
        token_ttl: config.credentials.token_ttl,
        ..node::NodeConfig::standard(identity.member_id)
    });
    let front_config = front_config(&config, identity, ids, jwt, &mut seeds);
    let feature = |(gate, is_on): (&FeatureGate, &bool)| FeatureMetric {
        name: gate.name,
        stage: gate.stage_name(),
        is_on: *is_on,
    };
    let wiring = CoreWiring {
        cores: config.threads.shards,
        connections_max: listener_set.connections_max,
        secure,
        links: Some(links),
        peer_listeners: peer_listeners.len(),
        has_to_stop: Some(Box::new(|| signals::received().map(announce::stop).is_some())),
        polls: config.threads.polls,
        measures_memory: true,
        features: GATES.iter().zip(&config.gates).map(feature).collect(),
        certificate_ends: tls::CertificateEnds::watch(used_certificates(&config)),
    };
    let mut core = threads.assign(io, assemble(log, raft, node_config, front_config, wiring));
    if let Some((shadow, verdict)) = shadow::start(&config, &files)? {
        core.sequencer().node.start_shadow(shadow, verdict);
    }
    core.sequencer().node.set_policy(
        plan.policy(node::ClusterPolicy { has_suspect_wal_end, ..config.sequencer.policy(has_data) }),
    );
    marker.into_iter().for_each(|marker| core.sequencer().node.start_repair(marker));
    tokens::take(&files).into_iter().for_each(|saved| core.sequencer().node.load_tokens(saved, Clock.now()));
    core.sequencer().keeps_listeners = listeners::held::are_wanted(&config);
    core.sequencer().directories = (&files).into();
    core.sequencer().housekeeping = Some(housekeeping);
    let peer_addresses = bound_addresses(&peer_listeners);
    core.io().listen(peer_listeners);
    // As in etcd, monitoring is served from now on. Clients are served once the member has replayed its WAL and
    // published itself.
    let listeners = listener_set.take_monitoring(&config);
    let monitored = bound_addresses(&listeners);
    core.io().listen(listeners);
    announce::listening(&config, identity.member_id, &monitored);
    if let Some(stopped) = become_ready(&config, identity, &mut core, &mut listener_set)? {
        return Ok(files
            .replaced_file()
            .map_or_else(|| finish_serving(&files, stopped, core), displaced::leave));
    }
    if core.sequencer().node.status().has_confirmed_members() {
        // The event loop must not block on the disk. If the thread fails to start, only the note is lost.
        let data = files.share();
        drop(thread::Builder::new().spawn(move || boot::record_checked_members(&data)));
    }
    if config.cluster.force_new_cluster {
        boot::record_forced_start(&files);
    }
    let node = &mut core.sequencer().node;
    node.set_quota(quota.choose_after_replay(node.status().data_bytes()));
    announce::published(&config, &identity);
    // Reading and replaying the data needed more memory than serving does.
    system::return_freed_memory();
    let client_listeners = listener_set.into_listeners();
    let client_addresses = bound_addresses(&client_listeners);
    core.io().listen(client_listeners);
    let failed = |error: std::io::Error| StartError::Other {
        what: error.to_string(),
        advice: "free up system resources".into(),
    };
    let mut signals = StopSignals::install().map_err(failed)?;
    let waker = core.io().waker();
    signals.on_signal(move || waker.wake()).map_err(failed)?;
    // Pin last, so that the threads started above do not inherit the affinity.
    cpu.map_or(Ok(()), |cpu| system::run_thread_on(&[cpu])).map_err(pin_error)?;
    announce::ready(&config, &client_addresses);
    if begins_cluster {
        announce::first_command(&config, &client_addresses);
    }
    program::notify_init_daemon();
    let bound = announce::BoundAddresses {
        clients: &client_addresses,
        peers: &peer_addresses,
        monitoring: &monitored,
    };
    announce::summary(&config, &bound, begins_cluster);
    let stopped = core.run();
    // This explains any failure.
    if let Some(file) = files.replaced_file() {
        return Ok(displaced::leave(file));
    }

    if matches!(stopped, LoopExit::Requested) {
        tokens::save(&files, &core.sequencer().node.save_tokens());
        // This covers the copies that were made while the member ran.
        advance_generation_stamp(&config);
    }
    if matches!(stopped, LoopExit::Requested)
        && core.sequencer().keeps_listeners
        && core.sequencer().node.status().is_last_member()
    {
        // Skip the peer listeners, which come first.
        listeners::held::pass_to_systemd(core.io().take_listeners().into_iter().skip(peer_addresses.len()));
    }
    Ok(finish_serving(&files, stopped, core))
}

/// Runs the member until it has replayed its WAL and published its client URLs. Returns the reason if the event
/// loop stops earlier.
fn become_ready<I: HostIo>(
    config: &ServerConfig,
    identity: WalIdentity,
    core: &mut EventLoop<I>,
    listener_set: &mut ClientListeners,
) -> Result<Option<LoopExit>, StartError> {
    let mut busy = true;
    let mut progress = ProgressDisplay::of(ProgressUnit::Entries);
    let (first, _) = core.sequencer().node.status().applied_and_committed();
    let mut is_compared = false;
    while !core.sequencer().node.status().is_ready() {
        // This can last for hours, and a liveness probe that got no response would restart the member in vain.
        let is_left_behind = core.sequencer().node.availability().has(Condition::LeftBehind);
        if is_left_behind && listener_set.rejecting.is_none() {
            listener_set.reject_all(config, Condition::LeftBehind)?;
        }

        let status = core.sequencer().node.status();
        if status.is_publishing() && !is_compared {
            is_compared = true;
            let own = status.members().iter().find(|member| member.id == identity.member_id);
            own.into_iter().for_each(|own| announce::warn_if_other_member(config, own));
        }
        if status.data_differs_from_peers() {
            return Err(StartError::Other {
                what: format!("{:x} found data inconsistency with peers", identity.member_id),
                advice: "remove this member from the cluster and add it again without data, unless the corruption is \
                         on the other members"
                    .to_owned(),
            });
        }
        let (applied, committed) = status.applied_and_committed();
        if is_left_behind {
            progress.show_waiting("waiting for disk space or memory for the leader's entries");
        } else if first < applied && applied < committed {
            progress.update("replaying the WAL", applied, committed);
        } else if applied < committed {
            progress.show_waiting("waiting for a peer to send the data that this member is missing");
        } else if status.repair().is_some_and(|repair| repair.floor().is_none()) {
            progress.warn_waiting(
                "waiting for all other voters to report their terms, which this member has lost",
                "start those voters. If one is lost, or has lost its WAL too, run `etcdctl member remove` on it, and restart this member",
            );
        } else if status.repair().is_some() && !status.has_leader() {
            progress.warn_waiting(
                "waiting for a leader that has every entry which this member had before its repair",
                "start the members that are down. If no intact member has those entries, stop all members and run `etchd recover`",
            );
        } else if status.doubts_members() {
            progress.show_waiting(
                "waiting for half of the voters and all learners but one to confirm the member list, because an \
                 earlier release wrote this data: start those members, or remove any that are permanently lost",
            );
        } else if status.has_leader() {
            progress.show_waiting("waiting for the cluster to record this member's client URLs");
        } else if status.members().len() == 1 {
            progress.show_waiting("listening for an existing leader before this member elects itself");
        } else {
            progress.show_waiting("waiting for a quorum of the cluster's members to elect a leader");
        }
        busy = match core.turn(busy) {
            Ok(busy) => busy,
            // As in etcd, startup fails. Later attempts usually fail too.
            Err(LoopExit::Removed) => {
                return Err(StartError::Other {
                    what: REMOVED.to_owned(),
                    advice: REMOVED_ADVICE.to_owned(),
                });
            }
            Err(stopped) => return Ok(Some(stopped)),
        };
    }
    progress.end();
    Ok(None)
}

/// The TLS settings in use for clients and for peers, each with its flag prefix and whether its certificate is
/// auto-generated.
fn used_certificates(config: &ServerConfig) -> impl Iterator<Item = tls::CertificatesInUse<'_>> {
    let is_secure =
        config.addresses.listen_client.iter().any(|listen| listen.spoken != tls::ListenerSecurity::Plain);
    let clients =
        if is_secure { config.security.clients.as_ref().map(|clients| ("", clients)) } else { None };
    let peers = config.security.peers.as_ref().map(|peers| ("peer-", peers));
    let used = clients.into_iter().chain(peers);
    used.map(|(prefix, tls)| (prefix, &tls.settings, tls.generated.is_some()))
}

/// The addresses that are bound, such as `127.0.0.1:2379` or the path of a socket file. A port of 0 is
/// replaced by the port that the kernel has chosen.
fn bound_addresses(listeners: &[Listener]) -> Vec<String> {
    let address = |listener: &Listener| match listener.address() {
        ListenAddress::Tcp(address) => address.to_string(),
        ListenAddress::Unix(path) => path.display().to_string(),
    };
    listeners.iter().map(address).collect()
}

/// This is etcd's message.
const REMOVED: &str = "the member has been permanently removed from the cluster";
const REMOVED_ADVICE: &str = "remove this member's data directory; to rejoin, add it to the cluster as a new member \
                              and start it with initial-cluster-state 'existing', which must be set in the \
                              configuration file if you use one";

/// Converts the exit of the first core's event loop to the server's stop reason. If the data is corrupt, it first
/// prepares a repair and restarts the process, where possible.
fn finish_serving<I: HostIo>(files: &DataDirectory, stopped: LoopExit, mut core: EventLoop<I>) -> StopReason {
    if let Some(marker) = core.sequencer().node.repair_marker() {
        if let Err(error) = repair::request(files, &marker) {
            return StopReason::Failed { what: error.to_string(), advice: error.advice() };
        }
        restart::set_has_peers(true);
        restart::for_repair(&marker.reason);
    } else if let LoopExit::Fatal(FatalError::Corrupt { name, corruption }) = &stopped {
        restart::for_repair(&format!("the checkpoint is corrupt at {name}: {corruption}"));
    }
    if core.sequencer().node.status().is_installing() {
        // Dropping it would wait for the thread that loads the snapshot. The next startup finishes the install.
        std::mem::forget(core);
    }
    match stopped {
        LoopExit::Requested => signals::received().map_or(StopReason::Finished, StopReason::Signal),
        LoopExit::Removed => {
            tracing::error!(error = REMOVED, what_to_do = REMOVED_ADVICE, "server error");
            StopReason::Finished
        }
        LoopExit::Fatal(invalid) => fatal_stop(&invalid),
        LoopExit::LogFailed(error) => StopReason::DiskFailed {
            what: format!("a write to the data directory failed: {error}"),
            advice: "no write was acknowledged after the failure; check the disk, then restart the server"
                .to_owned(),
        },
        LoopExit::InstallFailed(error) => StopReason::DiskFailed {
            what: format!("failed to install a snapshot from a peer: {error}"),
            advice: "check the disk and its free space, then restart the server, which resumes the install"
                .to_owned(),
        },
    }
}

/// Applies `--memory-bytes` and `--memory-mlock` to the process.
fn set_up_memory(config: &ServerConfig) {
    config.storage.memory_bytes.into_iter().for_each(memory::set_memory_bytes);
    mapped::prepare();
    match config.storage.memory_lock.then(system::lock_memory) {
        None => {}
        Some(Ok(())) => {
            mapped::turn_off();
            tracing::info!("all values stay in memory, because of --memory-mlock");
        }
        Some(Err(error)) => tracing::warn!(
            %error,
            what_to_do = "set the locked memory limit to unlimited (systemd: LimitMEMLOCK, Docker: --ulimit memlock), \
                          or grant the IPC_LOCK capability",
            "--memory-mlock has no effect"
        ),
    }
}

/// Converts a fatal error to a [`StopReason`]. The message includes etcd's wording if there is any, because operators
/// search for it.
fn fatal_stop(invalid: &FatalError) -> StopReason {
    let (what, advice) = match invalid {
        FatalError::Corrupt { name, corruption } => {
            let what = format!("the checkpoint is corrupt at {name}: {corruption}");
            return StopReason::DiskFailed { what, advice: CORRUPTION_ADVICE.to_owned() };
        }
        FatalError::HashMismatch { revision } => {
            (format!("a majority of the voters has another hash at revision {revision}"), CORRUPTION_ADVICE.to_owned())
        }
        FatalError::LogLost { acknowledged: LogIndex(acknowledged), last: LogIndex(last) } => (
            format!(
                "part of this member's WAL is lost: the member acknowledged entries up to {acknowledged}, but its WAL \
                 ends at {last} (tocommit({acknowledged}) is out of range [lastIndex({last})])"
            ),
            if *last == 0 {
                "this member has started without its data, for example on an empty volume: mount the right volume, or run `etchd \
                 member replace`"
            } else {
                "do not restart the member with this data, which is an older copy or is corrupt: run `etchd member replace`. If you \
                 have just restored it on purpose, stop the old members instead"
            }
            .to_owned(),
        ),
        FatalError::OtherList { reporter: MemberId(reporter), member: MemberId(member) } => (
            format!(
                "the stored member list is wrong, either here or on member {reporter:x}: the lists disagree on the \
                 voting status, peer URLs or existence of member {member:x}"
            ),
            format!(
                "if {member:x} is a learner that was never promoted, an older etcd lists it wrongly after `etcdctl member update`: \
                 remove that learner, and start this member again. Otherwise {WRONG_LIST_ADVICE}"
            ),
        ),
        FatalError::Diverged { leader: MemberId(leader) } => (
            format!("split brain: this member has run alone, and its data has diverged from the data on leader {leader:x}"),
            "remove the member with `etcdctl member remove`, move its data directory away, and add it again with `etcdctl member \
             add`. If you restored it on purpose, stop the old members and restore it again"
                .to_owned(),
        ),
        FatalError::TooOld(cluster) => (
            format!(
                "invalid downgrade; server version is lower than determined cluster version: the server version is \
                 {ETCD_VERSION}, and the cluster version is {cluster}"
            ),
            format!(
                "start a server of version {cluster} or newer; to downgrade by one minor version, first run `etcdctl \
                 downgrade enable` on the cluster"
            ),
        ),
    };
    StopReason::Failed { what, advice }
}

/// Builds the configuration of the client frontend, which handles connections and requests on each shard.
fn front_config(
    config: &ServerConfig,
    identity: WalIdentity,
    ids: RequestIds,
    jwt: Option<Arc<Jwt>>,
    seeds: &mut Prng,
) -> front::FrontConfig {
    let standard = front::FrontConfig::standard(identity.cluster_id, identity.member_id, ids, seeds);
    config.requests.front(front::FrontConfig {
        session: session::SessionConfig {
            rejection: etchd_clients::gateway::rejection,
            is_traced: config.traces.is_some(),
            ..standard.session
        },
        listeners: config.addresses.listen_client.iter().map(|listen| listen.serves).collect(),
        requests_certificates: config
            .security
            .clients
            .as_ref()
            .is_some_and(|tls| tls.settings.requires_client_cert()),
        traced_per_million: config.traces.as_ref().map(|traces| traces.per_million),
        leaderless_max: limits::raft::LEADERLESS_ELECTIONS_MAX * config.sequencer.election,
        lease_ttl_seconds_min: config.sequencer.lease_ttl_seconds_min,
        jwt,
        bcrypt_cost: config.credentials.bcrypt_cost,
        memory_limit: memory::measure().limit,
        ..standard
    })
}
