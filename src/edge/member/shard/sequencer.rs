//! The first core's sequencer: the node, its WAL writes, its mailboxes, and its published views.

use std::time::Duration;

use super::links::{PeerLinks, RemovedFromCluster};
use super::placement::FIRST;
use super::reports::{self, DiskDirectories, LeaderlessSince};
use super::slot::mark_interested;
use super::{LoopExit, ShardSlot};
use crate::housekeeping::{Housekeeping, MemberEvent};
use crate::status::metrics::DiskCounts;
use etchd_consensus::wal::BatchBuffer;
use etchd_platform::io::{AlignedBuffer, FileError, Io};
use etchd_platform::os::background;
use etchd_platform::os::clock::Clock;
use etchd_platform::os::heap;
use etchd_platform::os::memory::MemoryGauge;
use etchd_platform::os::restart;
use etchd_platform::os::system;
use etchd_sequencer::node::ReaderPins;
use etchd_sequencer::node::{
    FromSequencer, InstallPhase, NodeEffect, NodeEvent, NodeReport, SequencerNode, ToSequencer, View,
};
use etchd_state::api::availability::Availability;
use etchd_stdx::limits;
use etchd_stdx::mesh::{MailboxReceiver, MailboxSender, Publisher};
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;
use etchd_store::files::{JobToken, NoSpace};

/// How long to wait for a shard to leave its epoch, which it does within a slice of its work.
const EPOCH_RETRY: Duration = Duration::from_millis(1);
/// How long to wait for a revision to be unpinned. A long read does that when it ends.
const PINNED_RETRY: Duration = Duration::from_millis(20);

/// The number of turns with applied entries between two turns that are timed.
const TURNS_UNTIMED: u32 = 63;

/// The parts of a view whose change gives watchers events, ends streams, or unblocks waiting requests.
#[derive(Clone, Copy, Default, PartialEq)]
struct WatchedViewState {
    revision: Revision,
    compact_revision: Revision,
    /// Whether authentication is on, and the revision of users and roles.
    auth: (bool, u64),
    has_leader: bool,
    availability: Availability,
    install: (u32, InstallPhase),
}

/// Runs the node, and connects it to the shards, the disk and other members.
pub struct SequencerDriver {
    /// The node of this member.
    pub node: SequencerNode,
    /// The connections to other members. A member that will always be alone has none.
    pub links: Option<PeerLinks>,
    /// Measures the memory. A member that shares its process with others has none.
    memory: Option<MemoryGauge>,
    /// The member's directories, for log messages.
    pub(crate) directories: DiskDirectories,
    /// `None` for a member without a real data directory.
    pub(crate) housekeeping: Option<Housekeeping>,
    /// True if a single member keeps its listeners open at shutdown, because systemd holds them for the next
    /// process.
    pub(crate) keeps_listeners: bool,
    pub(super) is_removed: bool,
    /// True if this turn deferred a commit's announcement to another [`SequencerDriver::turn_links`], so that the
    /// replies are sent first.
    pub(super) owes_commits: bool,
    /// The time that the current compaction's slices have taken.
    cleaning_milliseconds: f64,
    leaderless: LeaderlessSince,
    publisher: Publisher<View, Box<dyn Send>>,
    requests: Vec<MailboxReceiver<ToSequencer>>,
    replies: Vec<MailboxSender<FromSequencer>>,
    /// The compact revision of the current view, and the epoch that all readers must have left before records
    /// below that revision may be cleaned away (`mvcc::clean` explains why).
    compacted: (Revision, u64),
    compacted_at: Monotonic,
    /// The earliest time for the next slice of cleaning.
    next_slice: Option<Monotonic>,
    /// The value of `published` when watchers were last woken.
    announced: WatchedViewState,
    /// The watched parts of the last published view.
    published: WatchedViewState,
    /// The number of orphaned segments for which the shards were woken.
    orphans_announced: u64,
    write_began: Monotonic,
    /// The number of turns with applied entries until the next one that is timed.
    untimed_turns: u32,
    /// The size of the records after the last compaction. It starts at `u64::MAX`, so that the first compaction
    /// releases the memory that a large load has left allocated.
    bytes_in_use: u64,
    /// The measurements of the disk, for the metrics.
    pub(super) disk: DiskCounts,
}

impl SequencerDriver {
    /// Creates a sequencer, with one pair of mailboxes per shard.
    pub fn new(
        node: SequencerNode,
        links: Option<PeerLinks>,
        memory: Option<MemoryGauge>,
        publisher: Publisher<View, Box<dyn Send>>,
        requests: Vec<MailboxReceiver<ToSequencer>>,
        replies: Vec<MailboxSender<FromSequencer>>,
    ) -> SequencerDriver {
        SequencerDriver {
            node,
            links,
            memory,
            directories: DiskDirectories::default(),
            housekeeping: None,
            keeps_listeners: false,
            is_removed: false,
            owes_commits: false,
            cleaning_milliseconds: 0.0,
            leaderless: LeaderlessSince::default(),
            publisher,
            requests,
            replies,
            compacted: (-1, 0),
            compacted_at: Monotonic(0),
            next_slice: None,
            announced: WatchedViewState::default(),
            published: WatchedViewState::default(),
            orphans_announced: 0,
            write_began: Monotonic(0),
            untimed_turns: 0,
            bytes_in_use: u64::MAX,
            disk: DiskCounts::default(),
        }
    }

    /// Runs one event loop iteration: takes requests, runs the peer connections and the node, starts the next WAL
    /// write, and reclaims some compacted records. Marks the shards that must be woken in `to_wake`. Returns true if
    /// more work is ready.
    pub fn turn(
        &mut self,
        io: &mut impl Io,
        now: Monotonic,
        slots: &[ShardSlot],
        to_wake: &mut [bool],
    ) -> bool {
        if let Some(gauge) = &mut self.memory {
            self.node.watch_memory(now, |is_rejecting| gauge.measure(is_rejecting, now));
        }
        for mailbox in &mut self.requests {
            for _ in 0..limits::request::PROPOSALS_OUTSTANDING_MAX {
                let Some(request) = mailbox.receive() else { break };
                self.node.handle_sequencer_request(request, now);
            }
        }
        self.turn_links(io, now);
        let mut busy = self.turn_node(now);
        let has_replied = self.run_node_effects(io, to_wake);
        self.owes_commits = has_replied && self.links.as_ref().is_some_and(PeerLinks::has_only_commits);
        if !self.owes_commits {
            busy |= self.turn_links(io, now);
        }
        self.is_removed |= self.node.is_removed(now);
        // Start the write first, so that it overlaps with the work below.
        self.begin_write(io, now);
        let may_clean = self.next_slice.is_none_or(|at| at <= now);
        if may_clean {
            self.next_slice = None;
        }
        if may_clean
            && self.node.wants_cleaning(ReaderPins::NONE)
            && self.publisher.have_readers_reached(self.compacted.1)
        {
            // Every revision that a shard pinned before leaving the epoch is now visible.
            let sent = self.links.as_ref().and_then(|links| links.snapshots.oldest_pinned());
            let pins = ReaderPins {
                oldest: slots.iter().filter_map(ShardSlot::oldest_pinned).chain(sent).min(),
                of_watches: slots.iter().filter_map(ShardSlot::oldest_watched).min(),
            };
            if self.node.wants_cleaning(pins) {
                // Without a pause between slices the loop would never sleep, and the scheduler would make it wait
                // for a CPU. The timer is also set after the last slice, so that another turn follows for whatever
                // waited for cleaning to end, such as a checkpoint or requests that lacked space.
                let pause = if self.clean_timed(pins) {
                    Duration::ZERO
                } else {
                    Duration::from_nanos(limits::slice::CLEAN_INTERVAL_NANOSECONDS)
                };
                self.run_node_effects(io, to_wake);
                self.next_slice = Some(now + pause);
            }
        }
        self.publisher.collect();
        self.wake_shards(slots, to_wake);
        self.leaderless.warn_if_overdue(now);
        busy
    }

    /// Runs a slice of cleaning, and records its duration, for which writes have waited. Returns true if the next one
    /// needs no pause.
    fn clean_timed(&mut self, pins: ReaderPins) -> bool {
        let (began, removed) = (Clock.now(), self.node.status().counters().compacted_records);
        let is_urgent = self.node.clean(pins);

        // Slices of hashing, and of copying segments, remove nothing.
        if self.node.status().counters().compacted_records > removed {
            let milliseconds = Clock.now().since(began).as_secs_f64() * 1_000.0;
            self.disk.compaction_slice_milliseconds.observe(milliseconds);
            self.cleaning_milliseconds += milliseconds;
        }
        is_urgent
    }

    /// Runs the node's turn, and returns true if more work is ready. Only a sample of turns is timed for the
    /// metrics, because reading the clock takes as long as applying a small entry.
    fn turn_node(&mut self, now: Monotonic) -> bool {
        // `now` does not change within a turn, so the clock is read again. This time is used only for the
        // metrics.
        let began = (self.untimed_turns == 0).then(|| Clock.now());
        let before = self.node.status().counters().apply_times.count();
        let busy = self.node.turn(now);
        let applied = self.node.status().counters().apply_times.count() - before;
        if applied == 0 {
            return busy;
        }
        match began {
            Some(began) => {
                let entries = u32::try_from(applied).unwrap_or(u32::MAX);
                self.node.handle_event(NodeEvent::ApplyTimed(Clock.now().since(began) / entries), now);
                self.untimed_turns = TURNS_UNTIMED;
            }
            None => self.untimed_turns -= 1,
        }
        busy
    }

    /// Sends the node's messages, passes received ones to it, and records whether this member was removed. Returns
    /// true if more work is ready.
    pub(super) fn turn_links(&mut self, io: &mut impl Io, now: Monotonic) -> bool {
        let Some(links) = &mut self.links else { return false };
        links.turn(io, &mut self.node, now).unwrap_or_else(|RemovedFromCluster| {
            self.is_removed = true;
            false
        })
    }

    /// Marks in `to_wake` the shards that the newly published state affects. A new revision alone affects only shards
    /// with watchers; see [`ShardSlot::announce_interest`].
    fn wake_shards(&mut self, slots: &[ShardSlot], to_wake: &mut [bool]) {
        let (new, old) = (self.published, std::mem::replace(&mut self.announced, self.published));
        // A shard whose clients have all stalled would otherwise never check what they pin.
        let orphans = self.node.orphans_created();
        let has_new_orphans = std::mem::replace(&mut self.orphans_announced, orphans) != orphans;
        // Stalled and held watchers follow no revisions, but compactions and permissions concern them.
        if has_new_orphans || (WatchedViewState { revision: old.revision, ..new }) != old {
            to_wake.fill(true);
        } else if new.revision != old.revision {
            mark_interested(slots, to_wake);
        }
    }

    /// Executes the node's queued effects, such as file jobs, peer messages and publishing new state. Returns true if
    /// they included replies to shards.
    fn run_node_effects(&mut self, io: &mut impl Io, to_wake: &mut [bool]) -> bool {
        let mut has_replied = false;
        while let Some(effect) = self.node.poll_effect() {
            match effect {
                NodeEffect::File(token, job) => io.file_job(token, job),
                NodeEffect::Fetch(fetch) => io.fetch(fetch),
                NodeEffect::Publish(view) => {
                    let compact_revision = view.kv.compact_revision();
                    // An installed snapshot is cleaned again, even if its compact revision is the old one.
                    if compact_revision != self.compacted.0 || view.generation != self.published.install.0 {
                        self.compacted_at = io.now();
                    }
                    self.published = WatchedViewState {
                        revision: view.kv.revision(),
                        compact_revision,
                        auth: (view.auth.is_enabled(), view.auth.revision()),
                        has_leader: view.leader != 0,
                        availability: view.availability,
                        install: (view.generation, view.install),
                    };
                    restart::set_has_peers(view.members.len() > 1);
                    self.publisher.publish(*view);
                    // The shard of this core sees every view, because no thread has to be woken for that.
                    to_wake[FIRST] = true;
                    if compact_revision != self.compacted.0 {
                        self.compacted = (compact_revision, self.publisher.epoch());
                        self.notify_housekeeping(MemberEvent::Compacted(compact_revision));
                    }
                }
                NodeEffect::Report(report) => {
                    let compacting = io.now().since(self.compacted_at);
                    if let NodeReport::Compacted { bytes_in_use, .. } = &report {
                        // Scanning the allocator's memory is slow, so do it only when there is much to release.
                        if *bytes_in_use < std::mem::replace(&mut self.bytes_in_use, *bytes_in_use) / 2 {
                            heap::empty_free_lists();
                            background::run(system::return_freed_memory);
                        }
                        self.disk.compaction_milliseconds.observe(compacting.as_secs_f64() * 1_000.0);
                        self.disk
                            .compaction_index_milliseconds
                            .observe(std::mem::take(&mut self.cleaning_milliseconds));
                        self.disk.last_compaction_time = io.unix_time().as_secs();
                    }
                    match &report {
                        NodeReport::RestoredClusterGrew => {
                            self.notify_housekeeping(MemberEvent::RestoredClusterGrew)
                        }
                        NodeReport::Scrubbed { .. } => self.disk.last_scrub_time = io.unix_time().as_secs(),
                        NodeReport::Repaired { .. } | NodeReport::FileReplaced(_) => {
                            self.notify_housekeeping(MemberEvent::Repaired)
                        }
                        NodeReport::Defragmenting => self.notify_housekeeping(MemberEvent::Defragmenting),
                        NodeReport::SettingsChanged(change)
                            if change.before.quota_bytes != change.after.quota_bytes =>
                        {
                            self.notify_housekeeping(MemberEvent::QuotaChanged(change.after.quota_bytes));
                        }
                        _ => {}
                    }
                    self.leaderless.track_leader_change(&report, io.now());
                    reports::log_node_report(&report, &self.node.identity(), &self.directories, compacting);
                }
                NodeEffect::Send(message) => self.links().send(message),
                NodeEffect::SendSnapshot(message) => self.links().snapshots.wanted.push(message),
                NodeEffect::AcceptSnapshot(hard_state) => {
                    let identity = self.node.identity();
                    self.links().snapshots.accept(identity, hard_state);
                }
                NodeEffect::InstallSnapshot { has_old_state } => {
                    self.links().snapshots.receiver.install(has_old_state)
                }
                NodeEffect::Free(garbage) => background::run(|| {
                    garbage.free();
                    system::return_freed_memory();
                }),
                NodeEffect::Response(request, response) => self.links().respond(request, &response, io.now()),
                NodeEffect::Query { member, requester, query } => {
                    self.links().send_request(member, requester, query, io.now())
                }
                NodeEffect::WithdrawQueries => self.links().withdraw_queries(io.now()),
                NodeEffect::Retire(garbage) => self.publisher.retire(Box::new(garbage)),
                NodeEffect::RetireLease(lease) => {
                    self.publisher.retire(Box::new(background::DeferredDrop::new(lease)))
                }
                NodeEffect::Replies(replies) => {
                    for reply in replies {
                        let shard = usize::from(reply.ticket.shard);
                        let sent = self.replies[shard].send(reply);
                        assert!(sent.is_ok(), "a shard's replies have room for its credits");
                        to_wake[shard] = true;
                    }
                    has_replied = true;
                }
            }
        }
        has_replied
    }

    fn notify_housekeeping(&mut self, event: MemberEvent) {
        self.housekeeping.iter_mut().for_each(|housekeeping| housekeeping.handle(event));
    }

    /// The peer connections. Panics if the member has none.
    pub(super) fn links(&mut self) -> &mut PeerLinks {
        self.links.as_mut().expect("a member with others has links to them")
    }

    /// At shutdown, records on disk that the WAL is complete; see [`SequencerNode::mark_wal_end_durable`]. Returns true
    /// until that is durable.
    pub(super) fn write_end_proof(&mut self, io: &mut impl Io, now: Monotonic, to_wake: &mut [bool]) -> bool {
        let is_writing = self.node.mark_wal_end_durable();
        self.run_node_effects(io, to_wake);
        self.begin_write(io, now);
        is_writing
    }

    /// Submits the node's next WAL batch, if one is ready.
    fn begin_write(&mut self, io: &mut impl Io, now: Monotonic) {
        let mut lend = BufferLender { io, buffer: None };
        let Some(write) = self.node.poll_log_write(&mut lend, now) else { return };
        let buffer = lend.buffer.expect("a batch was formed in the lent buffer");
        self.write_began = now;
        self.disk.log_bytes_written += write.bytes as u64;
        #[cfg(any(test, feature = "testing"))]
        if write.skip_sync {
            io.log_skip_sync();
        }
        io.log_write(write.token, write.segment, write.offset, buffer);
    }

    /// Records the duration of a completed WAL write, warns if it was slow, and notifies the node.
    pub(super) fn handle_log_written(&mut self, token: u64, buffer: &AlignedBuffer, now: Monotonic) {
        let took = now.since(self.write_began);
        self.disk.sync_seconds.observe(took.as_secs_f64());
        reports::log_slow_sync(took);
        self.node.handle_log_written(token, buffer.len(), now);
    }

    /// Notifies the node of a failed WAL write. Returns the error that ends the event loop, if the node cannot
    /// continue.
    pub(super) fn handle_log_failed(&mut self, token: u64, error: std::io::Error) -> Result<(), LoopExit> {
        self.node.handle_log_failed(token).map_err(|_| LoopExit::LogFailed(error))
    }

    /// Records the durations of a file job's durable writes for the metrics.
    pub(super) fn record_write_durations(&mut self, writes: &[Duration]) {
        writes.iter().for_each(|took| self.disk.commit_seconds.observe_duration(*took));
    }

    /// Passes a file job's result to the node, or to the snapshot receiver. The node handles a full disk and
    /// corrupt or missing files. Any other failure ends the loop, as does a failure to install an accepted
    /// snapshot.
    pub(super) fn handle_file_done(
        &mut self,
        token: JobToken,
        result: Result<(), FileError>,
        now: Monotonic,
    ) -> Result<(), LoopExit> {
        if token == JobToken::Received {
            let links = self.links.as_mut().expect("they have asked for it");
            return links
                .handle_snapshot_stored(&mut self.node, result, now)
                .map_err(LoopExit::InstallFailed);
        }
        let result = match result {
            Ok(()) => Ok(()),
            Err(FileError::NoSpace) => Err(NoSpace),
            Err(FileError::Corrupt(corruption)) => {
                let JobToken::Check(file) = token else { unreachable!("only what is read can be damaged") };
                self.node.handle_event(NodeEvent::FileCorrupt(file, corruption), now);
                Ok(())
            }
            Err(FileError::Missing(names)) => {
                names.into_iter().for_each(|name| self.node.handle_event(NodeEvent::FileMissing(name), now));
                Ok(())
            }
            Err(FileError::Failed(error)) => return Err(LoopExit::LogFailed(error)),
        };
        self.node.handle_file_done(token, result, now);
        Ok(())
    }

    /// True if there are requests that this turn did not take.
    pub fn has_requests(&self) -> bool {
        self.requests.iter().any(|mailbox| !mailbox.is_empty())
    }

    /// When the next turn is due, ignoring the peer connections. Shards send no notification when they release an old
    /// view or unpin a revision, so this includes the polls for that.
    pub fn next_timeout(&self, now: Monotonic) -> Option<Monotonic> {
        let wants_cleaning = self.node.wants_cleaning(ReaderPins::NONE);
        let waits_for_epoch = self.publisher.retired_count() > 0
            || wants_cleaning && !self.publisher.have_readers_reached(self.compacted.1);
        let retry = match (waits_for_epoch, wants_cleaning) {
            (true, _) => Some(now + EPOCH_RETRY),
            (false, true) => Some(now + PINNED_RETRY),
            (false, false) => None,
        };
        [self.node.next_timeout(), retry, self.next_slice].into_iter().flatten().min()
    }
}

/// Lends one of the reactor's pooled buffers to the WAL writer.
struct BufferLender<'a, I> {
    io: &'a mut I,
    buffer: Option<AlignedBuffer>,
}

impl<I: Io> BatchBuffer for BufferLender<'_, I> {
    /// Takes a pooled buffer of `bytes` bytes for the next WAL batch, and keeps it for the write that follows.
    fn lend(&mut self, bytes: usize) -> &mut [u8] {
        let mut buffer = self.io.log_buffer(bytes);
        buffer.resize_for_overwrite(bytes);
        self.buffer.insert(buffer)
    }
}
