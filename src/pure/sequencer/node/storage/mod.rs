//! The disk and the space for data: decides whether something may be written, and what is done when there is
//! no room.
//!
//! Owns: the log's writer, the checkpoints, the reserve on the disk, the quota, the lack of memory, the move of
//! segments to their files, and the cleaning after compactions.
//! Always true: only [`Storage::may_write`] decides whether a request may be written. A full disk refuses
//! requests that add data and accepts those that free space. A client that is refused because there is no
//! room finds the alarm in the next view.
//! Not here: files and threads (`edge/platform/disk`), and formats (`wal`, `checkpoint`).
//!
//! When the disk is full, the log or a checkpoint gets no room. The reserve is then given up for it, requests
//! that add data are refused, and the operator is told. After deletes and a compaction some files are
//! useless, so a checkpoint is made, which removes them. When nothing waits for room and the reserve is there
//! again, all writes are accepted.

mod checkpoints;
mod cleaner;
mod disarm;
mod eviction;
mod log;
mod memory;
mod quota;
mod reserve;
mod scrubber;

use checkpoints::Checkpoints;
use cleaner::Cleaner;
use disarm::Disarm;
use eviction::Eviction;
use log::Log;
use memory::Memory;
use quota::Quota;
use reserve::Reserve;
use scrubber::Scrubber;

use super::core::{Core, Stop};
use super::fatal_error::FatalError;
use super::hand_over::HandOver;
use super::memory_use::{MemoryUse, StoreUse};
use super::messages::{Proposal, Refusal, Reply, Ticket};
use super::reports::HandOverReason;
use super::reports::{Disk, Report};
use super::requests::Waiter;
use etchd_consensus::raft::{Message, MessageKind};
use etchd_consensus::wal::{Identity, Lsn, Writer};
use etchd_state::api::rpcs::Priority;
use etchd_state::apply::{ApplyError, Outcome};
use etchd_state::checkpoint::Checkpointer;
use etchd_stdx::limits;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::{LogIndex, Revision};
use etchd_stdx::work::Work;
use etchd_store::files::{FileName, JobToken, NoSpace};
use etchd_store::mvcc::HistoryHash;

/// The parts that manage the disk and the space for data.
pub(super) struct Storage {
    pub(super) log: Log,
    pub(super) checkpoints: Checkpoints,
    pub(super) reserve: Reserve,
    pub(super) quota: Quota,
    disarm: Disarm,
    pub(super) cleaner: Cleaner,
    scrubber: Scrubber,
    memory: Memory,
    eviction: Eviction,
    /// The compact revision up to which all dead records were removed because the memory is short.
    squeezed_to: Option<Revision>,
    /// The full disk of which the operator was last told. The next field is what the last view showed.
    reported_full: Option<Disk>,
    shown_left_behind: bool,
}

/// The decision whether a request may be written.
enum MayWrite {
    Yes,
    /// Not yet. The decision is repeated when the cleaner has freed all dead bytes.
    AfterCleaning,
    /// Not yet. The decision is repeated when a checkpoint has made room in memory.
    AfterCheckpoint,
    /// No, because the quota is exceeded. The client is told when the alarm was raised.
    OverQuota,
    /// No, because it deletes so many keys that their tombstones need more bytes of memory than are left.
    DeletesTooMuch {
        needed: u64,
        left: u64,
    },
    /// No, because of an alarm or a full disk.
    Refused(Refusal),
    /// No, and the request counts as a proposal that has failed.
    Failed(Refusal),
}

impl Storage {
    /// The member and the cluster to which the log belongs.
    pub(super) fn identity(&self) -> Identity {
        self.log.writer.identity()
    }

    /// Continues after a start that has read the log from `log_start` on. `records_bytes` is the size of the
    /// last checkpoint's records.
    pub(super) fn new(
        writer: Writer,
        checkpointer: Checkpointer,
        log_start: Lsn,
        applied: LogIndex,
        (cleaned_to, records_bytes): (Revision, u64),
    ) -> Storage {
        Storage {
            log: Log::new(writer),
            checkpoints: Checkpoints::new(checkpointer, log_start, applied, records_bytes),
            reserve: Reserve::Wanted,
            quota: Quota::default(),
            disarm: Disarm::default(),
            cleaner: Cleaner::new(cleaned_to),
            scrubber: Scrubber::default(),
            memory: Memory::default(),
            eviction: Eviction::default(),
            squeezed_to: None,
            reported_full: None,
            shown_left_behind: false,
        }
    }

    /// Decides whether a request may be written. The quota and the reserve matter only if the request adds
    /// data, so that its `cost` is above 0.
    fn may_write(&self, core: &Core, proposal: &Proposal) -> MayWrite {
        if proposal.cost > 0 {
            if let Some(error) = core.applier.alarms().refuse_more() {
                return MayWrite::Refused(refusal_of(error));
            }
            if self.is_disk_full() || self.memory.shortage().is_some() {
                // The clients of a member that is alone can't go to another one.
                let refusal = if core.is_alone { Refusal::NoSpace } else { Refusal::NotHere };
                return MayWrite::Refused(refusal);
            }
            if self.eviction.holds_writes {
                return MayWrite::AfterCheckpoint;
            }
            if self.quota.is_raising {
                return MayWrite::OverQuota;
            }
            // Earlier requests are still waiting, and may need the room that there is.
            let is_behind_others = !self.quota.waiting.is_empty();
            if is_behind_others || !Quota::has_room(core, proposal.cost) {
                let may_gain = is_behind_others || Quota::has_dead_bytes(core, &self.cleaner);
                return if may_gain { MayWrite::AfterCleaning } else { MayWrite::OverQuota };
            }
        }
        if let Some((needed, left)) =
            self.memory.lacks_room_to_delete(&proposal.payload, core.applier.store())
        {
            return MayWrite::DeletesTooMuch { needed, left };
        }
        let backlog_max = match proposal.priority {
            Priority::Normal => limits::request::APPLY_BACKLOG_ENTRIES_MAX,
            Priority::High => 2 * limits::request::APPLY_BACKLOG_ENTRIES_MAX,
        };
        if core.stop == Stop::Done {
            MayWrite::Failed(Refusal::Stopped)
        } else if self.is_left_behind(core) {
            MayWrite::Failed(Refusal::NotHere)
        } else if Writer::cost_of(proposal.payload.len()) > self.log.writer.room() {
            MayWrite::Failed(Refusal::NoSpace)
        } else if core.committed.len() as u64 > backlog_max {
            MayWrite::Failed(Refusal::TooManyRequests)
        } else {
            MayWrite::Yes
        }
    }

    /// True if the disk or the memory has no room for the entries of the leader. The other members continue without this
    /// one, and should serve its clients.
    pub(super) fn is_left_behind(&self, core: &Core) -> bool {
        !core.is_alone && !core.leads() && (self.log.writer.room() == 0 || self.memory.refused_term.is_some())
    }

    /// Returns false for a message that has to be dropped, because it would add data while the member stops, its checkpoints lag or its
    /// memory is exhausted. A leader sends its entries again later. If this member leads and lacks memory, another one takes over.
    pub(super) fn takes(&mut self, core: &mut Core, hand_over: &mut HandOver, message: &Message) -> bool {
        if core.stop == Stop::Done && matches!(message.kind, MessageKind::Append | MessageKind::Propose) {
            return false;
        }
        let is_append = message.kind == MessageKind::Append;
        if is_append && self.eviction.holds_writes && !self.is_disk_full() {
            return false;
        }
        let unapplied = || core.raft.committed().0.saturating_sub(core.raft.applied().0);
        if is_append
            && self.memory.shortage().is_some()
            && unapplied() > limits::memory::UNAPPLIED_ENTRIES_MAX
        {
            return false;
        }
        if !self.memory.is_exhausted() {
            return true;
        }
        // An answer to this leader's probe would bring a whole window of the refused entries again, at each heartbeat.
        if is_append && self.memory.refused_term == Some(message.term) {
            return false;
        }
        if !message.entries.iter().any(memory::adds_data) {
            return true;
        }
        if message.kind == MessageKind::Propose && core.leads() {
            hand_over.begin(core, HandOverReason::Memory { has_room: message.from });
        }
        if is_append {
            self.memory.refused_term = Some(message.term);
        }
        false
    }

    /// True if a learner should not ask for its vote, with which it would refuse writes or stop those of the whole cluster.
    pub(super) fn is_unfit_to_vote(&self, core: &Core) -> bool {
        !Quota::has_room(core, 0) || self.memory.shortage().is_some()
    }

    /// The last measurement of the memory, if it is so short that nothing may be added.
    pub(super) fn memory_shortage(&self) -> Option<MemoryUse> {
        self.memory.shortage()
    }

    /// True if the memory should be measured now. A member that is alone takes nothing while it starts, which needs more for a moment.
    pub(super) fn wants_memory_measured(&self, core: &Core, now: Monotonic) -> bool {
        self.memory.is_due(core.applier.store(), self.written(core), self.eviction.holds_writes, now)
            && (core.is_ready() || !core.raft.is_alone())
    }

    /// A number that changes by at least the bytes that are written.
    fn written(&self, core: &Core) -> u64 {
        self.log.writer.end().0 + core.applier.store().bytes().total
    }

    /// Takes a measurement of the memory, and tells the operator when it has become short.
    pub(super) fn memory_measured(&mut self, core: &mut Core, memory: MemoryUse) {
        let was_short = self.memory.shortage().is_some();
        let size = StoreUse::of(&core.applier);
        self.memory.measured(memory, core.applier.store(), size, self.written(core), core.now);
        self.eviction.measured(core, &self.checkpoints, memory, size);
        if self.eviction.holds_writes {
            self.checkpoints.want();
        }
        core.raft.set_catch_up_room(memory.room_for_log(size.records));
        match (was_short, self.memory.shortage().is_some()) {
            (false, true) => {
                core.report(Report::MemoryFull(memory.least(size)));
                // A start has to hold the log after the last checkpoint beside the data.
                self.checkpoints.want();
            }
            (true, false) => core.report(Report::MemoryHasRoom),
            (false, false) | (true, true) => return,
        }
        core.is_view_outdated = true;
    }

    /// Has all dead records removed while the memory is short, once for each compaction.
    fn squeeze(&mut self, core: &Core) {
        let wanted = self.memory.shortage().map(|_| core.applier.store().compact_revision());
        if std::mem::replace(&mut self.squeezed_to, wanted) != wanted && wanted.is_some() {
            self.cleaner.demand_room();
        }
    }

    /// Requests the segments that the log is going to need.
    pub(super) fn request_segments(&mut self, core: &mut Core) {
        self.log.request_segments(core, |core, log| self.checkpoints.owed_bytes(core, log));
    }

    /// True if nothing may be added because the disk has no room.
    pub(super) fn is_disk_full(&self) -> bool {
        self.lacks_room() || self.reserve.is_spent()
    }

    /// The disk that has no room, if there is one. While both have none, this is the one that was full first.
    pub(super) fn full_disk(&self) -> Option<Disk> {
        self.reported_full
    }

    /// True if the log or a checkpoint waits for room.
    fn lacks_room(&self) -> bool {
        self.log.writer.lacks_room() || self.checkpoints.lacks_room()
    }

    /// Proposes a client's request if it may be written.
    pub(super) fn propose(&mut self, core: &mut Core, ticket: Ticket, proposal: Proposal) {
        match self.may_write(core, &proposal) {
            MayWrite::Yes => {
                let Proposal { id, payload, until_clean, .. } = proposal;
                core.requests.push(id, payload);
                let waiter =
                    if until_clean { Waiter::ClientAfterCleaning(ticket) } else { Waiter::Client(ticket) };
                core.wait_for(id, waiter);
            }
            MayWrite::AfterCleaning => {
                self.quota.waiting.push((ticket, proposal));
                self.cleaner.demand_room();
            }
            MayWrite::AfterCheckpoint => self.eviction.hold(ticket, proposal, core.now),
            MayWrite::OverQuota => self.quota.refuse(core, ticket),
            MayWrite::DeletesTooMuch { needed, left } => {
                core.report(Report::DeleteRefused { needed, left });
                core.refuse(ticket, Refusal::NoSpace);
            }
            MayWrite::Refused(refusal) => core.refuse(ticket, refusal),
            MayWrite::Failed(refusal) => {
                // As in etcd, these two do not count.
                let is_failure = !matches!(refusal, Refusal::TooManyRequests | Refusal::Stopped);
                core.counters.proposals_failed += u64::from(is_failure);
                core.refuse(ticket, refusal);
            }
        }
    }

    /// Decides again about the requests that have waited for room in memory.
    #[inline]
    pub(super) fn release_held(&mut self, core: &mut Core) {
        let is_hopeless =
            self.eviction.holds_writes && (self.is_disk_full() || self.memory.shortage().is_some());
        while let Some((ticket, proposal)) = self.eviction.release(core, is_hopeless) {
            self.propose(core, ticket, proposal);
        }
    }

    /// Continues the checkpoint. This is done before the replies of a turn are sent, because some of them
    /// wait for it.
    pub(super) fn turn_checkpoints(&mut self, core: &mut Core) {
        let is_disk_full = self.is_disk_full();
        self.checkpoints.turn(core, &mut self.log, is_disk_full);
    }

    /// Does what is due at the end of a turn.
    pub(super) fn end_turn(&mut self, core: &mut Core) {
        let lacks_room = self.lacks_room();
        self.reserve.turn(core, lacks_room);
        self.report_room(core);
        self.quota.turn(core, &mut self.cleaner);
        self.disarm.turn(core, &mut self.cleaner);
        self.squeeze(core);
        self.scrubber.turn(core, &self.checkpoints);
    }

    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        // This names every part, so that the compiler reports a new one that is missing.
        let Storage {
            log,
            checkpoints,
            reserve,
            quota: _,
            disarm,
            cleaner: _,
            scrubber,
            memory,
            eviction,
            squeezed_to: _,
            reported_full: _,
            shown_left_behind: _,
        } = self;
        let timeouts = [
            log.next_timeout(),
            checkpoints.next_timeout(),
            reserve.next_timeout(self.lacks_room()),
            scrubber.next_timeout(),
            disarm.check_at,
            memory.next_timeout(eviction.holds_writes),
        ];
        timeouts.into_iter().flatten().min()
    }

    /// Tells the operator once when the disk has become full, not each time that something has no room.
    fn report_room(&mut self, core: &mut Core) {
        if self.is_disk_full() != self.reported_full.is_some() {
            let disk = if self.log.writer.lacks_room() { Disk::Log } else { Disk::Data };
            self.reported_full = self.reported_full.is_none().then_some(disk);
            let is_alone = core.is_alone;
            core.report(match self.reported_full {
                Some(disk) => Report::DiskFull { disk, is_alone },
                None => Report::DiskHasRoom,
            });
            core.is_view_outdated = true;
        }
        let is_left_behind = self.is_left_behind(core);
        core.is_view_outdated |= self.shown_left_behind != is_left_behind;
        self.shown_left_behind = is_left_behind;
    }

    /// Handles the result of a file job. Errors other than a full disk end the process.
    pub(super) fn file_done(&mut self, core: &mut Core, token: JobToken, result: Result<(), NoSpace>) {
        let now = core.now;
        let has_room = match token {
            JobToken::LogSegment(number) => {
                self.log.segment_done(number, result, now);
                result
            }
            JobToken::LogRemoval => {
                self.checkpoints.log_segment_removed();
                Ok(())
            }
            JobToken::Check(_) => {
                self.scrubber.file_checked();
                Ok(())
            }
            JobToken::Reserve => {
                self.reserve.job_done(&mut self.log, &mut self.checkpoints, result, now);
                Ok(())
            }
            JobToken::Checkpoint => {
                self.memory.is_outdated = true;
                self.checkpoints.step_done(core, &mut self.log, result)
            }
            JobToken::Map => {
                self.memory.is_outdated = true;
                self.eviction
                    .job_done()
                    .into_iter()
                    .for_each(|file| self.write_again(core, FileName::Records(file)));
                Ok(())
            }
            JobToken::Received | JobToken::Verdict => unreachable!("another part has asked for it"),
        };
        if has_room == Err(NoSpace) {
            self.reserve.spend(core);
        }
    }

    /// Handles a damaged file of the last checkpoint. The member can go on only if memory still has its content.
    pub(super) fn file_damaged(&mut self, core: &mut Core, name: FileName, damage: String) {
        self.scrubber.file_checked();
        if matches!(name, FileName::Records(file) if self.eviction.depends_on(core, file)) {
            core.fatal_error = Some(FatalError::Damaged { name, damage });
        } else {
            core.report(Report::FileDamaged { name, damage });
            self.write_again(core, name);
        }
    }

    /// Has a checkpoint made now, which replaces a file.
    fn write_again(&mut self, core: &mut Core, name: FileName) {
        if let FileName::Records(file) = name {
            core.applier.store_mut().replace_file(file);
        }
        self.checkpoints.want();
    }

    /// Lets the client of a compaction wait for the space.
    pub(super) fn wait_for_cleaning(&mut self, core: &Core, ticket: Ticket, outcome: Outcome) {
        self.cleaner.wait(ticket, outcome, core.applier.store().compact_revision());
    }

    /// True if a compaction has left something that may be cleaned with this floor.
    pub(super) fn wants_cleaning(&self, core: &Core, floor: Option<Revision>) -> bool {
        // Cleaning copies records into memory.
        !self.eviction.is_crowded && self.cleaner.wants(core.applier.store().compact_revision(), floor)
    }

    /// Cleans for a slice. `hashes` are those of the newest compactions.
    pub(super) fn clean(
        &mut self,
        core: &mut Core,
        floor: Option<Revision>,
        hashes: &[HistoryHash],
        work: &mut Work,
    ) {
        let cleaned_to = self.cleaner.cleaned_to();
        let done = self.cleaner.clean(core.applier.store_mut(), floor, work);
        if self.cleaner.cleaned_to() > cleaned_to && core.is_ready() {
            self.report_cleaned(core, hashes);
        }
        if self.cleaner.take_room_made() {
            for (ticket, proposal) in self.quota.take_fitting(core) {
                // The bytes of these requests were already counted.
                self.propose(core, ticket, Proposal { cost: 0, ..proposal });
            }
            self.quota.judge_cleaning(core);
        }
        for (ticket, reply) in done {
            core.is_view_outdated = true;
            match reply {
                // A defragmentation also frees room on the disk.
                Reply::Done => self.checkpoints.wait(ticket),
                reply => core.reply(ticket, reply),
            }
        }
        core.is_view_outdated |= work.used() > 0;
    }

    fn report_cleaned(&self, core: &mut Core, hashes: &[HistoryHash]) {
        let revision = self.cleaner.cleaned_to();
        let hash = hashes.iter().find(|hash| hash.revision == revision).copied();
        let bytes = core.applier.store().bytes();
        let (bytes, bytes_in_use) = (bytes.total, bytes.retained);
        core.report(Report::Compacted { revision, hash, bytes, bytes_in_use });
    }
}

/// The refusal that corresponds to an alarm.
pub(super) fn refusal_of(error: ApplyError) -> Refusal {
    match error {
        ApplyError::Corrupt => Refusal::Corrupt,
        _ => Refusal::NoSpace,
    }
}
