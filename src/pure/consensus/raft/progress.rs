//! Tracks the progress of entries: to the disk, to the other members, and to the state machine.

use ::raft::{Progress, ProgressState};

use super::convert;
use super::core::Raft;
use super::disk::{PendingWrite, PersistedRejected};
use super::effects::{PersistRequest, RaftEffect};
use super::message::{Message, MessageKind};
use super::types::{Entry, PersistTicket, PersistedPosition};
use etchd_stdx::limits::raft::LOG_BYTES_MAX;
use etchd_stdx::types::LogIndex;

/// Bytes of applied entries that one turn evicts from the in-memory log, on top of two entries per entry applied.
const FORGOTTEN_BYTES: usize = 256 << 10;

impl Raft {
    /// Reports that all writes up to `persisted.ticket`, and all entries up to `persisted.index`, are durable. A write
    /// with a snapshot may be reported as soon as a restart would continue from that snapshot.
    ///
    /// # Errors
    /// The report regresses, or covers something that was never submitted. Either is a bug in the driver.
    pub fn handle_persisted(&mut self, persisted: PersistedPosition) -> Result<(), PersistedRejected> {
        if persisted.index.0 < self.engine.raft_log.persisted {
            return Err(PersistedRejected::OutOfOrder);
        }
        let settled = self.disk.record_persisted(persisted, self.elections.now())?;
        if let Some(index) = settled.snapshot {
            self.engine.on_persist_snap(index.0);
        }
        // Entries that the next write will overwrite do not count either.
        let to = self.overrides.map_or(settled.to, |first| settled.to.min(LogIndex(first.0 - 1)));
        // Entries that were handed out to be applied may have left memory. They need no check any more.
        if let Some(term) = self.engine.raft_log.store.term_at(to) {
            if to == persisted.index && term != persisted.term {
                return Err(PersistedRejected::OtherTerm);
            }
            self.engine.on_persist_entries(to.0, term.0);
            self.notify_engine_applied();
        }
        self.sync_with_engine();
        Ok(())
    }

    /// Reports that the persisted snapshot at `index` has replaced the old state. Its member list comes from a leader,
    /// so the member now trusts its list of voters, and `--force-new-cluster` no longer applies.
    pub fn handle_snapshot_applied(&mut self, index: LogIndex) {
        self.installing.take_if(|newest| *newest == index);
        // The membership now comes from a leader, and not from a flag or an earlier release.
        (self.config.doubts_members, self.config.forces_sole_vote) = (false, false);
        self.engine.raft_log.store.set_applied(index);
        self.engine.commit_apply(index.0);
        self.sync_with_engine();
    }

    /// Reports that entries up to `index` were applied. Evicts up to two entries from memory, and lets a sole voter
    /// campaign.
    pub fn handle_applied(&mut self, index: LogIndex) {
        assert!(index <= self.applying, "applied is what was given to apply");
        self.engine.raft_log.store.set_applied(index);
        self.notify_engine_applied();
        // Evict two entries for each one applied, so that the log shrinks under any load.
        _ = self.try_evict_first() && self.try_evict_first();
        if !self.leads() {
            self.campaign_if_sole();
        }
    }

    /// Passes the applied index to the engine, capped at the persisted index, because the engine forbids applying
    /// entries before they are on disk.
    fn notify_engine_applied(&mut self) {
        self.engine.commit_apply(self.applied().min(self.persisted()).0);
    }

    /// Allows the entries submitted so far to be applied as soon as they are committed, even if their local write
    /// is still in flight. A quorum has them on disk by then. Membership changes still wait for this member's
    /// disk. The driver must not complete a checkpoint beyond [`Raft::persisted`].
    pub fn allow_applying_early(&mut self) {
        self.early_to = self.given;
    }

    /// Returns the index of the last entry that is durable on this member and that no write in flight overwrites.
    pub fn persisted(&self) -> LogIndex {
        LogIndex(self.engine.raft_log.persisted)
    }

    /// Sets the memory budget in bytes for applied entries that are retained for absent members. Beyond
    /// `LOG_BYTES_KEPT`, only the last [`super::RaftConfig::catch_up_entries`] are retained.
    /// The excess over `LOG_BYTES_KEPT` also raises the size at which the log is full.
    pub fn set_catch_up_budget(&mut self, bytes: usize) {
        self.catch_up_budget = bytes;
    }

    /// Sets the memory budget in bytes for the whole log. Beyond it, applied entries are evicted even if a member
    /// lacks them.
    pub fn set_log_budget(&mut self, bytes: usize) {
        self.log_budget = bytes;
    }

    /// Returns the memory used by all retained entries, applied or not, in bytes.
    pub fn log_bytes(&self) -> usize {
        self.engine.raft_log.store.bytes()
    }

    /// Returns true if the log is full: a follower must apply entries before it accepts more, and a leader retains
    /// no more for members that catch up.
    pub(super) fn is_log_full(&self) -> bool {
        let beside_large_data = self.catch_up_budget.saturating_sub(self.log_bytes_kept);
        self.log_bytes() > self.log_budget.min(LOG_BYTES_MAX.saturating_add(beside_large_data))
    }

    /// Continues work that is too long for one turn: sends the next entries to members that catch up, and evicts
    /// applied entries that are no longer retained for other members. Call it once per turn, before
    /// [`Raft::poll_effect`].
    pub fn resume(&mut self) {
        if std::mem::take(&mut self.flow.is_paused) {
            self.sync_with_engine();
        }
        let before = self.engine.raft_log.store.bytes();
        while before - self.engine.raft_log.store.bytes() < FORGOTTEN_BYTES && self.try_evict_first() {}
    }

    /// Returns true if [`Raft::resume`] has work.
    pub fn is_busy(&self) -> bool {
        self.flow.is_paused || self.may_evict_first()
    }

    /// Removes the first entry from memory if it is no longer needed. Returns whether it did.
    pub(super) fn try_evict_first(&mut self) -> bool {
        let may_evict_first = self.may_evict_first();
        if may_evict_first {
            self.engine.raft_log.store.evict_first();
        }
        may_evict_first
    }

    /// True if the oldest entry in memory is applied, durable and no longer retained for peers. While the log is within
    /// `log_budget`, a member with peers retains `log_bytes_kept` bytes, the last `catch_up_entries` within the
    /// catch-up budget, and entries that a follower lacks.
    fn may_evict_first(&self) -> bool {
        let log = &self.engine.raft_log.store;
        let first = log.before().1.next();
        if first > log.applied().min(self.persisted()) {
            return false;
        }
        if self.is_alone() || log.bytes() > self.log_budget {
            return true;
        }
        if log.bytes() <= self.log_bytes_kept.min(self.catch_up_budget) {
            return false;
        }
        let are_few = log.last().1.0 - log.before().1.0 <= self.config.catch_up_entries;
        let is_held = are_few && log.bytes() <= self.catch_up_budget
            || (are_few || !self.is_log_full()) && self.is_needed_by_follower(first);
        !is_held
    }

    /// True if this member leads, and a follower that it is replicating to still lacks the entry at `index`.
    fn is_needed_by_follower(&self, index: LogIndex) -> bool {
        self.leads()
            && self.engine.prs().iter().any(|(id, progress)| {
                let is_active = progress.recent_active || self.were_active.contains(id);
                let is_served = match progress.state {
                    ProgressState::Probe => is_active,
                    ProgressState::Replicate | ProgressState::Snapshot => true,
                };
                let has = progress.matched.max(progress.pending_snapshot);
                *id != self.config.id.0 && is_served && has < index.0
            })
    }

    /// Handles an append response that arrived out of order, or returns false if the response is in order. After a
    /// stale rejection, replication resumes after the last acknowledged entry. A stale acknowledgement only raises the
    /// match index.
    pub(super) fn handle_if_late_response(&mut self, response: &Message) -> bool {
        if !self.leads() || response.term != self.term() {
            return false;
        }
        let Some(progress) = self.engine.prs().get(response.from.0) else { return false };
        let is_late = if response.reject {
            self.contradicts_acknowledged(response, progress)
        } else {
            // It was sent before a snapshot. The engine would go back to the acknowledged index and send the
            // snapshot again.
            progress.state == ProgressState::Probe && response.index.0 + 1 < progress.next_idx
        };
        if !is_late {
            return false;
        }
        let progress =
            self.engine.mut_prs().get_mut(response.from.0).expect("its progress was just looked at");
        progress.recent_active = true;
        if response.reject {
            // Continue with the entry after the last one that the member has acknowledged.
            progress.next_idx = progress.matched + 1;
            progress.resume();
            self.engine.send_append(response.from.0);
            self.sync_with_engine();
        } else {
            progress.maybe_update(response.index.0);
        }
        true
    }

    /// Returns true if a rejection would make the engine resend entries that the member has acknowledged.
    fn contradicts_acknowledged(&self, rejection: &Message, progress: &Progress) -> bool {
        let is_awaited = progress.next_idx == rejection.index.0 + 1;
        if progress.state == ProgressState::Replicate || !is_awaited {
            // The engine itself recognizes these rejections as late.
            return false;
        }
        // The engine searches for the last common entry in the same way.
        let common = match rejection.log_term.0 {
            0 => rejection.reject_hint.0,
            term => self.engine.raft_log.find_conflict_by_term(rejection.reject_hint.0, term).0,
        };
        rejection.index.0.min(common + 1) <= progress.matched
    }

    /// Returns the next effect to carry out.
    pub fn poll_effect(&mut self) -> Option<RaftEffect> {
        if self.effects.is_empty() {
            // Disk effects come first, because the others refer to their tickets.
            self.emit_persist();
            self.emit_messages();
            self.emit_offers();
            self.emit_read_responses();
            self.effects.append(&mut self.events);
            self.emit_apply();
        }
        self.effects.pop_front()
    }

    /// True if an entry after `index` is a membership change that is committed but not yet applied.
    pub fn has_committed_conf_change_after(&self, index: LogIndex) -> bool {
        self.engine.raft_log.store.change_after(index).is_some_and(|change| change <= self.committed())
    }

    /// Returns the commit index that is durable, and the commit index last submitted to the disk.
    fn recorded_commits(&self) -> (LogIndex, LogIndex) {
        #[cfg(any(test, feature = "testing"))]
        if self.injected_bugs.skips_commit_write {
            return (self.persisted(), self.committed());
        }
        (self.disk.durable_commit(), self.disk.submitted_commit())
    }

    /// Emits one write with the new entries, the hard state and any snapshot. A new commit index alone causes a
    /// write only if it commits a membership change.
    fn emit_persist(&mut self) {
        // After a restart, the next leader commits ordinary entries again. A membership change decides who can
        // elect that leader, so its commit needs a write of its own.
        let (_, given_commit) = self.recorded_commits();
        let commits_change = self.has_committed_conf_change_after(given_commit);
        // If the second of two voters learned of its removal first and left, a leader crash would leave no member
        // that knows of the commit. Such a cluster cannot commit without this disk anyway.
        let holds_commit = commits_change && self.leads() && self.conf_state().voters.len() <= 2;
        let promise = (self.engine.term, self.engine.vote);
        let promises = self.promised != promise || holds_commit;
        let log = &self.engine.raft_log.store;
        let last = log.last().1;
        if !promises && !commits_change && self.snapshot.is_none() && self.given == last {
            return;
        }
        let entries: Vec<Entry> = log.range(self.given, last).cloned().collect();
        self.promised = promise;
        self.given = last;
        let (snapshot, overrides) = (self.snapshot.take(), self.overrides.take());
        let write = PendingWrite {
            last,
            commit: self.committed(),
            overrides,
            snapshot: snapshot.as_ref().map(|meta| meta.index),
            bytes: entries.iter().map(|entry| entry.payload.len()).sum(),
            now: self.elections.now(),
            copied: None,
        };
        let ticket = self.disk.record_submitted(write, promises);
        let hard_state = self.hard_state();
        self.effects.push_back(RaftEffect::Persist(PersistRequest { ticket, snapshot, hard_state, entries }));
    }

    /// Moves the engine's unstable entries into the in-memory log, from which they are later written to disk.
    /// Conflicting entries are truncated, and a snapshot that the engine has accepted empties the log.
    pub(super) fn store_unstable_entries(&mut self) {
        let log = &mut self.engine.r.raft_log;
        if let Some(snapshot) = log.unstable_snapshot() {
            let meta = convert::snapshot_from_engine(snapshot);
            log.stable_snap(meta.index.0);
            log.store.restart((meta.term, meta.index), meta.conf_state.clone());
            self.applying = meta.index;
            self.given = meta.index;
            // Everything that the disk has is obsolete.
            self.early_to = LogIndex(0);
            self.overrides = Some(LogIndex(1));
            self.installing = Some(meta.index);
            self.snapshot = Some(meta);
        }
        let Some(first) = log.unstable_entries().first().map(|entry| LogIndex(entry.index)) else { return };
        if first <= log.store.last().1 {
            log.store.truncate(first);
        }
        if first <= self.given {
            self.overrides = Some(self.overrides.map_or(first, |earlier| earlier.min(first)));
            self.given = LogIndex(first.0 - 1);
            self.early_to = self.early_to.min(self.given);
        }
        // This does the same as the engine's `stable_entries`, but without a copy of each entry.
        for entry in log.unstable.entries.drain(..) {
            log.store.append(convert::entry_from_engine(entry));
        }
        log.unstable.offset = log.store.last().1.next().0;
        log.unstable.entries_size = 0;
    }

    /// Turns the engine's outgoing messages into effects. Each effect names the write that must be durable first.
    fn emit_messages(&mut self) {
        if self.engine.msgs.is_empty() {
            return;
        }
        self.flow.handle_outbox_drained();
        for message in std::mem::take(&mut self.engine.msgs) {
            let mut message = convert::message_from_engine(message);
            if self.repeats_offer(&message) {
                continue;
            }
            if message.kind == MessageKind::HeartbeatResponse {
                message.index = self.index_for_round(&message);
            }
            let after = self.barrier_for(&message);
            self.effects.push_back(match message.kind {
                MessageKind::Snapshot => RaftEffect::SendSnapshot { message, after },
                _ => RaftEffect::Send { message, after },
            });
        }
    }

    /// The write that must be durable before a message is sent, or `None` if it may go at once. Every message waits
    /// for the term and vote. Acknowledgements of entries and vote requests also wait for the log. Heartbeat
    /// responses do not, because that would delay reads.
    pub(super) fn barrier_for(&self, message: &Message) -> Option<PersistTicket> {
        let speaks_for_log = match message.kind {
            MessageKind::AppendResponse => !message.reject && message.index > LogIndex(0),
            MessageKind::Vote | MessageKind::PreVote => true,
            _ => false,
        };
        if speaks_for_log { self.disk.log_barrier() } else { self.disk.vote_barrier() }
    }

    /// The last index that may be applied: committed, and either durable here or covered by `allow_applying_early`.
    /// Stops before a membership change whose commit is not durable.
    fn last_applicable_index(&self) -> LogIndex {
        let (log, persisted) = (&self.engine.raft_log.store, self.persisted());
        // A single member drops entries from memory as it hands them out.
        let to = self.committed().min(if self.is_alone() { persisted } else { persisted.max(self.early_to) });
        let (durable_commit, _) = self.recorded_commits();
        log.change_after(durable_commit).map_or(to, |change| to.min(LogIndex(change.0 - 1)))
    }

    /// Emits the entries that may be applied now, unless a snapshot is being installed. In a single-member cluster they
    /// are moved out of the log, and otherwise cloned.
    fn emit_apply(&mut self) {
        let (is_alone, to) = (self.is_alone(), self.last_applicable_index());
        let log = &mut self.engine.raft_log;
        if self.applying < to && self.installing.is_none() {
            // Entries that were retained for a removed member are evicted first, in slices.
            let entries = if is_alone && log.store.before().1 == self.applying {
                log.store.take(to)
            } else {
                log.store.range(self.applying, to).cloned().collect()
            };
            self.applying = to;
            self.effects.push_back(RaftEffect::Apply { entries });
        }
    }
}
