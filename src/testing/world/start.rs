//! How a member of the simulated cluster starts: by the server's own steps, on a simulated disk.

use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::cores::SimCores;
use super::corruption::marker_names;
use super::flags::MachineFlags;
use super::machine::{SimMachine, segment_name, segment_number};
use super::network::peer_url;
use super::operations::{SMALL_QUOTA, TestedFeature};
use super::operator::GUEST;
use super::plan::RunPlan;
use super::received::{self, OWN};
use super::{MILLI, ProcessDeath, RunOptions, SECOND, World};
use crate::history::SimTime;
use crate::injected_bug::InjectedBug;
use etchd_clients::front;
use etchd_clients::watch::{HubConfig, WatchBug};
use etchd_consensus::cluster::{self, Member};
use etchd_consensus::peers;
use etchd_consensus::raft::{self, MemberId};
use etchd_consensus::repair::RepairMarker;
use etchd_consensus::wal::{self, WalBugs, WalIdentity};
use etchd_member::recovery::{self, DataDirContent, RecoverError, RecoveredData, RecoveryDirectory};
use etchd_member::shard::PeerLinks;
use etchd_member::shard::assemble::{CoreWiring, assemble};
use etchd_platform::tls;
use etchd_protocol::wire::h2::connection::SendLimits;
use etchd_sequencer::boot::{self, BootFacts, BootFlags, BootNotes, Origin};
use etchd_sequencer::etcd::received::SharedOutputs;
use etchd_sequencer::node::{self, AutoCompaction, ClusterPolicy, CorruptionChecks, MemoryUse};
use etchd_state::api::log_payload::RequestIds;
use etchd_state::auth::ROOT;
use etchd_state::checkpoint::{CheckpointReader, CorruptionKind};
use etchd_stdx::append::{BufAppender, PageSource};
use etchd_stdx::limits;
use etchd_stdx::prng::Prng;
use etchd_stdx::simulated_disk::DiskError;
use etchd_store::files::FileName;
use etchd_store::mvcc::ScannedSegment;

/// Why a process did not start.
pub(super) enum NotStarted {
    /// The disk or the power failed. The start is retried.
    Disk,
    /// The flags were rejected. The start is retried with other ones.
    Flags,
    /// The data was rejected, for this reason.
    Rejected(String),
}

/// A directory of the simulated disk as recovery sees it.
#[derive(Clone, Copy)]
pub(super) struct SimDataDirectory<'a> {
    pub(super) world: &'a RefCell<World>,
    pub(super) member: usize,
    /// The prefix of its file names, which is empty for the member's own data.
    pub(super) directory: &'static str,
}

impl SimDataDirectory<'_> {
    /// Runs `body` as one disk operation, which takes 0.1 ms of simulated time. Fails without running it if the process
    /// is dead, or its scheduled crash is due.
    pub(super) fn step<T>(
        &self,
        body: impl FnOnce(&mut SimMachine) -> Result<T, DiskError>,
    ) -> Result<T, DiskError> {
        let mut world = self.world.borrow_mut();
        world.now += MILLI / 10;
        let machine = &mut world.machines[self.member];
        if machine.is_dead() {
            return Err(DiskError::Io);
        }
        if let Some((left, death)) = &mut machine.fuse {
            if *left == 0 {
                machine.dying = Some(*death);
                machine.fuse = None;
                return Err(DiskError::Io);
            }
            *left -= 1;
        }
        body(machine)
    }

    pub(super) fn path_of(&self, name: impl fmt::Display) -> String {
        format!("{}{name}", self.directory)
    }

    /// Reads a file as one step of recovery. Fails if the injected read error is due.
    fn read_file(&self, path: &str) -> Result<Vec<u8>, DiskError> {
        let is_unreadable = {
            let world = &mut *self.world.borrow_mut();
            let is_unreadable = world.machines[self.member].is_next_unreadable();
            world.counts.read_errors += u64::from(is_unreadable);
            is_unreadable
        };
        self.step(|machine| match is_unreadable {
            true => Err(DiskError::Io),
            false => machine.disk.read(path).map(<[u8]>::to_vec),
        })
    }

    fn path_of_segment(&self, number: u64) -> String {
        self.path_of(segment_name(number))
    }
}

impl RecoveryDirectory for SimDataDirectory<'_> {
    type Error = DiskError;

    const PAGES: PageSource = PageSource::HEAP;

    /// The names of the checkpoint files in this directory.
    fn names(&self) -> Result<Vec<FileName>, DiskError> {
        self.step(|machine| Ok(machine.disk.names_in(self.directory).filter_map(FileName::parse).collect()))
    }

    /// The contents of each existing copy of the file that records a repair in progress.
    fn repair_markers(&self) -> Result<Vec<Vec<u8>>, DiskError> {
        let disk = &self.world.borrow().machines[self.member].disk;
        Ok(marker_names().iter().filter_map(|name| Some(disk.read(name).ok()?.to_vec())).collect())
    }

    fn read(&self, name: FileName) -> Result<Vec<u8>, DiskError> {
        self.read_file(&self.path_of(name))
    }

    /// Reads and validates the checkpoint's next record segments. Stops after the first corrupt one.
    fn read_segments(
        &self,
        restore: &CheckpointReader,
        _: &mut (dyn FnMut(u64) + Send),
    ) -> Result<Vec<Result<ScannedSegment, CorruptionKind>>, DiskError> {
        let mut segments = Vec::new();
        for (nth, name, _) in restore.next_segments() {
            let content = self.read(name)?;
            let (mut appender, mut scan) = (BufAppender::new(content.len(), Self::PAGES), restore.scan(nth));
            // Records end anywhere in these parts, as they do in the larger ones of a real start.
            for part in content.chunks(1_000) {
                appender.append(&[part]);
                scan.advance(0, appender.buffer().bytes());
            }
            let image = Arc::clone(appender.buffer());
            drop(appender);
            if restore.uses_memory_maps() {
                let page_cache = &self.world.borrow().machines[self.member].page_cache;
                page_cache.bypass(true);
                page_cache.map(&image);
            }
            segments.push(scan.finish(image));
            if segments.last().is_some_and(Result::is_err) {
                break;
            }
        }
        Ok(segments)
    }

    /// The memory limit and usage that recovery plans with. `None` if the run does not restrict memory.
    fn memory(&self) -> Option<MemoryUse> {
        let world = self.world.borrow();
        // In a run without limits, a small limit here only makes the start read few segments at a time.
        world
            .memory_use_under_limit(self.member, None)
            .or_else(|| Some(MemoryUse::within(128 << 10, 0, Some(world.plan.memory_budget?))))
    }

    /// The number and the length in bytes of each WAL segment.
    fn segments(&self) -> Result<Vec<(u64, u64)>, DiskError> {
        self.step(|machine| {
            let mut segments = Vec::new();
            for name in machine.disk.names_in(self.directory) {
                if let Some(number) = segment_number(name).filter(|number| *number != wal::REPAIR_SEGMENT) {
                    segments.push((number, machine.disk.read(&self.path_of(name))?.len() as u64));
                }
            }
            Ok(segments)
        })
    }

    /// Reads at most the first `bytes` bytes of a WAL segment.
    fn read_head(&self, number: u64, bytes: usize) -> Result<Vec<u8>, DiskError> {
        self.read_segment(number).map(|mut content| {
            content.truncate(bytes);
            content
        })
    }

    fn read_segment(&self, number: u64) -> Result<Vec<u8>, DiskError> {
        self.read_file(&self.path_of_segment(number))
    }

    /// Reads the file that records where the WAL ends. `None` if it is missing or invalid.
    fn end_mark(&self) -> Option<wal::EndMark> {
        let disk = &self.world.borrow().machines[self.member].disk;
        wal::EndMark::decode(disk.read(&self.path_of(wal::END_MARK_FILE)).ok()?)
    }

    fn create_segment(&self, number: u64, bytes: u64) -> Result<(), DiskError> {
        self.step(|machine| machine.make_segment(&self.path_of_segment(number), bytes))
    }

    fn recycle_segment(&self, old: u64, number: u64) -> Result<(), DiskError> {
        self.step(|machine| {
            machine.recycle_segment(&self.path_of_segment(old), &self.path_of_segment(number))
        })
    }

    fn is_full(error: &DiskError) -> bool {
        *error == DiskError::NoSpace
    }

    /// Fsyncs the WAL segments, so that what is read from them from now on is durable.
    fn settle_segments(&self) -> Result<(), DiskError> {
        self.segments()?.iter().try_for_each(|(number, _)| {
            self.step(|machine| machine.disk.settle(&self.path_of_segment(*number)))
        })
    }

    /// Writes `bytes` at `offset` in WAL segment `number`, and fsyncs them.
    fn write_synced(&self, number: u64, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        let name = self.path_of_segment(number);
        let written = self.step(|machine| machine.disk.write(&name, offset, bytes))?;
        if written != bytes.len() {
            return Err(DiskError::Io);
        }
        self.world.borrow_mut().trace_event(10, bytes);
        self.step(|machine| machine.disk.sync_range(&name, offset, bytes.len() as u64))
    }
}

/// The WAL configuration of the run, with its injected bugs.
pub(super) fn wal_config(world: &World) -> wal::WalConfig {
    let injected_bugs = WalBugs {
        skip_sync_every: if world.injected_bug == Some(InjectedBug::M1) { 3 } else { 0 },
        cut_at_corruption: world.injected_bug == Some(InjectedBug::M16),
        ignore_checksums: world.injected_bug == Some(InjectedBug::M15),
        end_at_corruption: world.injected_bug == Some(InjectedBug::M84),
        ignore_end_mark: world.injected_bug == Some(InjectedBug::M87),
        believe_failed_write: world.injected_bug == Some(InjectedBug::M17),
    };
    // Some runs are like those with a separate WAL directory.
    let retains =
        world.plan.keys.is_multiple_of(3) && world.plan.limits.is_none() && world.injected_bug.is_none();
    wal::WalConfig {
        retained_bytes: if retains { 2 * world.plan.segment_bytes } else { 0 },
        segment_bytes_first: 128 << 10,
        segment_bytes: world.plan.segment_bytes,
        batch_bytes_max: 256 << 10,
        injected_bugs,
    }
}

/// The wall clock at the start of a run: far enough from 1970 to jump back.
const EPOCH: SimTime = 1_700_000_000 * SECOND;

/// The `count` founding members of the cluster, as listed in each one's initial configuration.
pub(super) fn first_members(count: usize) -> Vec<Member> {
    let member = |number| {
        let peer_urls = vec![peer_url(number)];
        Member {
            id: cluster::member_id(&peer_urls, "etcd-cluster"),
            name: format!("member{number}"),
            peer_urls,
            client_urls: Vec::new(),
            is_learner: false,
        }
    };
    (0..count).map(member).collect()
}

/// Starts the process of machine `number`, and returns its cores. Picks the faults of this start, checks that the disk
/// could be rolled back to etcd (C33), finishes a pending snapshot install, recovers the data, and configures the
/// member from the plan.
pub(super) fn start(
    world: &Rc<RefCell<World>>,
    number: usize,
    options: RunOptions,
) -> Result<SimCores, NotStarted> {
    let (config, mut seeds, plan) = {
        let mut world = world.borrow_mut();
        let cut = world.plan.cut_recovery && world.allows_new_faults() && world.prng.chance(1, 3);
        // Installing a received snapshot takes more steps.
        let steps = if world.machines[number].has_install_mark() { 60 } else { 12 };
        // A step that fails ends the process, as does being killed there.
        let death = if world.prng.chance(1, 3) { ProcessDeath::Kill } else { ProcessDeath::PowerCut };
        let fuse = cut.then(|| (u32::try_from(world.prng.below(steps)).expect("few"), death));
        let seeds = Prng::new(world.prng.next_u64());
        let fails = world.plan.read_errors && world.allows_new_faults() && world.later.chance(1, 4);
        let unreadable = fails.then(|| u32::try_from(world.later.below(12)).expect("few"));
        let machine = &mut world.machines[number];
        machine.outputs = SharedOutputs::default();
        machine.unreadable = unreadable;
        machine.dying = None;
        machine.fuse = fuse;
        machine.stop_requested = Arc::new(AtomicBool::new(false));
        machine.completions.iter_mut().for_each(Vec::clear);
        (wal_config(&world), seeds, world.plan.clone())
    };
    let store = SimDataDirectory { world, member: number, directory: OWN };
    super::rollback::check(store, config);
    let member_config = world.borrow().machines[number].member_config.clone().expect("it runs a member");
    let first: Vec<u64> = first_members(plan.members).iter().map(|member| member.id).collect();
    let identity = WalIdentity { cluster_id: cluster::cluster_id(&first), member_id: member_config.id };
    if plan.has_peers() {
        match received::finish_pending_install(store, seeds.next_u64()) {
            // A corrupt snapshot is left to the repair.
            Err(NotStarted::Rejected(_)) if plan.corrupts.is_some() => {}
            taken => taken?,
        }
    }
    let loses_floor =
        options.injected_bug == Some(InjectedBug::M81) && world.borrow().marker_of(number).is_some();
    let (mut log, marker) = recover(config, &store, identity, &mut seeds)?;
    world.borrow_mut().record_start(number, marker.is_some());
    let has_suspect_wal_end = log.has_suspect_end;
    world.borrow_mut().machines[number].rotten.clear();
    let (flags, election_timeout) = (plan.flags_of(number), Duration::from_nanos(plan.election));
    let avoids_leading = flags.avoids_leading && options.injected_bug != Some(InjectedBug::M43);
    let seed = seeds.next_u64();
    // Some starts are like the first one after an upgrade. With two unreachable learners, such a start would wait
    // for them.
    let has_checked_members = !(seed.is_multiple_of(4) && plan.spares < 2 && marker.is_none());
    let notes = BootNotes { has_checked_members, ..world.borrow().machines[number].forced.notes.clone() };
    let facts = BootFacts { members: log.members(), is_repairing: marker.is_some(), notes };
    let boot_flags = BootFlags {
        force_new_cluster: world.borrow_mut().has_force_flag(number, facts.members.as_ref()),
        joins: member_config.joins,
        self_repair: plan.corrupts.is_some(),
        ..BootFlags::default()
    };
    let planned = boot::plan(boot_flags, &facts, &|peer| world.borrow().reply_of_former_peer(number, peer));
    world.borrow_mut().check_boot_plan(number, &planned);
    let boot_plan = planned.map_err(|_| NotStarted::Flags)?;

    let standard = raft::RaftConfig::standard(MemberId(identity.member_id), seed);
    let MachineFlags { election_ticks, pre_vote, catch_up_entries, .. } = flags;
    let saved_wait = world.borrow_mut().draw_saved_wait(number, log.is_new() && marker.is_none(), seed);
    let raft_config = raft::RaftConfig {
        election_ticks,
        pre_vote,
        avoids_leading,
        catch_up_entries,
        listened_ticks: (saved_wait * u64::from(election_ticks) / plan.election) as u32,
        repair: marker.as_ref().filter(|_| !loses_floor).map(RepairMarker::for_raft),
        ..standard
    };
    let is_new = log.is_new();
    let raft = log
        .start_raft(&boot_plan, raft_config, &member_config.cluster)
        .expect("log and checkpoint fit together");
    // The initial entries of a new log are not on disk yet.
    let on_disk =
        if boot_plan.origin == Origin::Bootstrap { (0, 0) } else { (raft.term().0, raft.last_index().0) };
    world.borrow_mut().machines[number].on_disk = on_disk;
    let wall = {
        let world = world.borrow();
        (EPOCH + world.now).saturating_add_signed(world.machines[number].wall_ahead)
    };
    let ids = RequestIds::new(identity.member_id, wall / MILLI);
    let (is_shadow, life) = (world.borrow().is_shadow(number), world.borrow().machines[number].life);
    let mut node_config = node::NodeConfig {
        name: format!("member{number}"),
        client_urls: vec!["http://localhost:2379".to_owned()],
        election_timeout,
        heartbeat: election_timeout / election_ticks,
        can_be_joined: plan.spares > 0 || plan.episodes > 0,
        ttl_seconds_min: plan.ttl_seconds_min() + flags.extra_ttl_seconds(life),
        checkpoint_entries: flags.checkpoint_entries,
        checkpoint_log_bytes: plan.checkpoint_log_bytes,
        reserve_bytes: (256 << 10) + plan.segment_bytes,
        delete_order_seed: (options.injected_bug == Some(InjectedBug::M19)).then_some(options.entropy),
        ..node::NodeConfig::standard(identity.member_id)
    };
    if plan.limits.is_some() {
        node_config.clean_units = 8;
    }
    node_config.settings.quota_bytes = flags.quota_bytes;
    node_config.settings.auto_compaction = flags
        .retention
        .map_or(AutoCompaction::Off, |kept| AutoCompaction::Periodic(Duration::from_nanos(kept)));
    if is_shadow && plan.is_shadow_over_quota {
        node_config.settings.quota_bytes = Some(1);
    }
    let disarms = plan.operation == TestedFeature::Disarms;
    if disarms {
        node_config.settings.quota_bytes = Some(SMALL_QUOTA);
    }
    let mut front = front_config(&world.borrow(), identity, ids, &mut seeds);
    front.lease_ttl_seconds_min =
        if options.injected_bug == Some(InjectedBug::M71) { 0 } else { node_config.ttl_seconds_min };
    let requested = {
        let machine = &mut world.borrow_mut().machines[number];
        machine.running = true;
        Arc::clone(&machine.stop_requested)
    };
    let mut wiring = CoreWiring { cores: plan.cores, connections_max: u64::MAX, ..CoreWiring::default() };
    wiring.has_to_stop = Some(Box::new(move || requested.load(Ordering::Relaxed)));
    if plan.has_peers() {
        let reported = if is_new && member_config.joins { &member_config.cluster[..] } else { &[] };
        let reported = marker.as_ref().map_or(reported, |marker| &marker.members);
        let outputs = world.borrow().machines[number].outputs.clone();
        wiring
            .links
            .insert(peer_links(identity, number, reported, &plan, outputs))
            .set_stream_bytes_max(plan.flow.stream);
        wiring.peer_listeners = 1;
    }
    let mut cores = SimCores::new(world, number, assemble(log, raft, node_config, front, wiring));
    for front in cores.fronts() {
        if plan.guest().is_some() {
            // These listener numbers don't count the peer listener.
            front.name_clients(0, ROOT);
            front.name_clients(1, GUEST);
        }
        front.set_credits(plan.credits);
        front.deny_every(if options.injected_bug == Some(InjectedBug::M24) { 7 } else { 0 });
        let fetch_bug = match options.injected_bug {
            Some(InjectedBug::M35) => Some(front::FetchBug::PinsNothing),
            Some(InjectedBug::M36) => Some(front::FetchBug::LostWake),
            _ => None,
        };
        let lock_bug = match options.injected_bug {
            Some(InjectedBug::M29) => Some(front::LockBug::DeletesUsedKey),
            Some(InjectedBug::M30) => Some(front::LockBug::ReportsOldRevision),
            Some(InjectedBug::M52) => Some(front::LockBug::LeavesSharedKey),
            _ => None,
        };
        front.inject_bugs(lock_bug, fetch_bug);
        if world.borrow().injected_bug == Some(InjectedBug::M65) {
            front.ignore_pins();
        }
    }
    let often = plan.compares_data.then_some(Duration::from_secs(1));
    let corruption_checks =
        CorruptionChecks { at_start: plan.compares_data, present: often, compactions: often };
    let notes_lease_times = plan.notes_lease_times.map(Duration::from_nanos);
    let learner_age_max = (plan.operation == TestedFeature::LearnersServe).then_some(election_timeout);
    let policy = ClusterPolicy {
        corruption_checks,
        notes_lease_times,
        learner_age_max,
        disarms: disarms || flags.disarms,
        learners_max: plan.learners_max,
        is_strict: flags.is_strict,
        requests_promotion: flags.requests_promotion,
        version_policy: if flags.keeps_version {
            node::VersionPolicy::Keep
        } else {
            node::VersionPolicy::FollowEtcd
        },
        has_suspect_wal_end,
        ..ClusterPolicy::default()
    };
    if is_shadow {
        let (config, verdict) = world.borrow().shadow_config_and_verdict(number);
        cores.node().start_shadow(config, verdict);
    }
    cores.node().set_policy(boot_plan.policy(policy));
    marker.into_iter().for_each(|marker| cores.node().start_repair(marker));
    let saved_tokens = world.borrow_mut().machines[number].saved_tokens.take();
    if let Some(saved) = saved_tokens {
        let now = world.borrow().machines[number].clock(world.borrow().now);
        cores.node().load_tokens(saved, now);
    }
    cores.node().testing().log_messages();
    cores.node().testing().set_record_segment_bytes(plan.record_segment_bytes);
    cores.node().testing().keep_log_bytes(plan.log_bytes_kept);
    cores.node().testing().set_window(plan.flow.window, plan.flow.message);
    if plan.limits.is_some() {
        world.borrow_mut().check_startup_memory(number, cores.node().testing().held());
    }
    Ok(cores)
}

/// Creates the links to the other members. `reported` are the members that a joining or repairing member has
/// learned of from its peers.
fn peer_links(
    identity: WalIdentity,
    number: usize,
    reported: &[Member],
    plan: &RunPlan,
    outputs: SharedOutputs,
) -> PeerLinks {
    let timeout = Duration::from_nanos(plan.flags_of(number).link_timeout);
    let config = peers::PeerConfig {
        member: MemberId(identity.member_id),
        cluster: identity.cluster_id,
        version: "3.7.0".to_owned(),
        urls: vec![peer_url(number)],
        election_timeout: Duration::from_nanos(plan.election),
        timeouts: peers::PeerTimeouts { read: timeout, write: timeout },
        avoids_leading: plan.flags_of(number).avoids_leading,
    };
    let mut links = PeerLinks::new(config, None, tls::TlsClients::default(), None, outputs);
    links.add_reported(reported);
    links
}

/// Recovers the member's data, starts a repair if it is corrupt, or creates a WAL on an empty disk. Also returns
/// the marker of a repair in progress.
fn recover(
    config: wal::WalConfig,
    store: &SimDataDirectory<'_>,
    identity: WalIdentity,
    seeds: &mut Prng,
) -> Result<(RecoveredData, Option<RepairMarker>), NotStarted> {
    let decide = |diagnosis: &_| store.world.borrow().decide_repair(store.member, diagnosis);
    match recovery::recover_or_repair(config, store, seeds, &mut |_, _, _| {}, decide) {
        Ok((DataDirContent::Log(log), marker)) => Ok((*log, marker)),
        Ok((DataDirContent::Nothing(none, restored), _)) => {
            let log = recovery::create(config, store, &none, *restored, seeds.next_u64(), identity)?;
            Ok((log, None))
        }
        // Another attempt would not bring a missing file back.
        Err(RecoverError::Store(error)) if error != DiskError::NotFound => Err(NotStarted::Disk),
        Err(rejected) => Err(NotStarted::Rejected(format!("{rejected:?}"))),
    }
}

/// The configuration of the client frontend: the standard one with the plan's limits, the injected bugs, and watch
/// limits small enough for a run to reach.
fn front_config(
    world: &World,
    identity: WalIdentity,
    ids: RequestIds,
    seeds: &mut Prng,
) -> front::FrontConfig {
    let standard = front::FrontConfig::standard(identity.cluster_id, identity.member_id, ids, seeds);
    let mut session = standard.session;
    session.h2.send = world.plan.send;
    if world.injected_bug == Some(InjectedBug::M26) {
        session.h2.send = SendLimits {
            connection: usize::MAX,
            stalled: usize::MAX,
            responses: usize::MAX,
            ..world.plan.send
        };
    }
    session.h2.concurrent_streams_max = world.plan.streams_max;
    if world.plan.keepalive_idle > 0 {
        session.h2.keepalive_idle = Duration::from_nanos(world.plan.keepalive_idle);
        session.h2.keepalive_timeout = session.h2.keepalive_idle / 2;
    }
    let interval = Duration::from_nanos(world.plan.progress_interval);
    let mut hub = HubConfig::new(standard.hub.seed, limits::request::REQUEST_BYTES_MAX_DEFAULT, interval);
    hub.queue_bytes_max = world.plan.queue_bytes_max;
    hub.stalled_messages = world.plan.queue_bytes_max / 2 / world.plan.response_bytes_max() as usize;
    // The few clients of a run have to wait for their turns, as thousands do in a real server.
    hub.sends_per_turn = 1;
    (hub.near_revisions, hub.turn_records, hub.pause_per_record) = (30, 4, Duration::from_micros(200));
    hub.fragment_bytes = 4 << 10;
    hub.injected_bug = match world.injected_bug {
        Some(InjectedBug::M8) => Some(WatchBug::Overtake),
        Some(InjectedBug::M9) => Some(WatchBug::Drop),
        Some(InjectedBug::M23) => Some(WatchBug::Swallow),
        Some(InjectedBug::M10) => Some(WatchBug::Twice),
        Some(InjectedBug::M11) => Some(WatchBug::Split),
        Some(InjectedBug::M59) => Some(WatchBug::Hasty),
        Some(InjectedBug::M63) => Some(WatchBug::HeaderAhead),
        Some(InjectedBug::M64) => Some(WatchBug::SilentCancel),
        Some(InjectedBug::M73) => Some(WatchBug::EndsSiblings),
        Some(InjectedBug::M74) => Some(WatchBug::Unpinned),
        Some(InjectedBug::M75) => Some(WatchBug::SkipsHeld),
        Some(InjectedBug::M76) => Some(WatchBug::SkipsGap),
        _ => None,
    };
    front::FrontConfig {
        session,
        leaderless_max: limits::raft::LEADERLESS_ELECTIONS_MAX * Duration::from_nanos(world.plan.election),
        bcrypt_cost: etchd_state::credentials::password::COST_MIN,
        hub,
        cancels_denied_watches: world.injected_bug != Some(InjectedBug::M46),
        ..standard
    }
}
