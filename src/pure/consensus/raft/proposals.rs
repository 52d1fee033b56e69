//! Proposals: the leader appends them, and every other member forwards them to the leader.

use bytes::Bytes;

use super::check::MessageRejected;
use super::conf::ConfChange;
use super::core::Raft;
use super::effects::RaftEffect;
use super::message::Message;
use super::types::{Entry, EntryKind};
use etchd_stdx::limits::raft::MESSAGE_BYTES_MAX;

/// Why proposals were rejected. None of them was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposeRejected {
    /// There is no leader, or leadership is being transferred. Try again.
    NoLeader,
    /// Too many bytes wait to be committed, or to be sent to the leader.
    Full,
    /// An earlier membership change has not been applied yet.
    ConfChangePending,
}

/// Proposals that other members forwarded while there was no leader or leadership was being transferred. They
/// wait for the next leader.
#[derive(Debug, Default)]
pub(super) struct DeferredProposals {
    messages: Vec<Message>,
    bytes: usize,
    /// The tick at which the first one arrived. After an election timeout it is almost certain that no client
    /// waits for them any more.
    since: u64,
}

impl Raft {
    /// Returns the bytes of proposals that wait for the next leader.
    #[cfg(any(test, feature = "testing"))]
    pub fn deferred_bytes(&self) -> usize {
        self.deferred.bytes
    }

    /// Handles proposals that another member forwarded. The leader appends them, with at most one membership change
    /// pending. A follower forwards them, and between leaders they are deferred.
    pub(super) fn handle_proposals(&mut self, message: Message) -> Result<(), MessageRejected> {
        if self.is_between_leaders() {
            return self.defer(message);
        }
        if !self.leads() {
            return self.forward(message);
        }
        let changes = message.entries.iter().filter(|entry| entry.kind != EntryKind::Normal).count();
        if changes > 1 || changes == 1 && self.engine.has_pending_conf() {
            return Err(MessageRejected::ConfChangePending);
        }
        self.check_can_append().map_err(|rejected| match rejected {
            ProposeRejected::Full => MessageRejected::Full,
            ProposeRejected::NoLeader => MessageRejected::NoLeader,
            ProposeRejected::ConfChangePending => MessageRejected::ConfChangePending,
        })?;
        self.append(message.entries.into_iter());
        Ok(())
    }

    /// Returns true while no leader is known, or while this member transfers its leadership.
    pub fn is_between_leaders(&self) -> bool {
        self.leader().is_none() || self.leads() && self.engine.lead_transferee.is_some()
    }

    /// Keeps proposals for the next leader, up to `uncommitted_bytes_max`.
    fn defer(&mut self, message: Message) -> Result<(), MessageRejected> {
        let bytes: usize = message.entries.iter().map(|entry| entry.payload.len()).sum();
        let deferred = &mut self.deferred;
        if deferred.bytes + bytes > self.config.uncommitted_bytes_max {
            return Err(MessageRejected::NoLeader);
        }
        if deferred.messages.is_empty() {
            deferred.since = self.elections.now();
        }
        deferred.bytes += bytes;
        deferred.messages.push(message);
        Ok(())
    }

    /// Passes the deferred proposals on once there is a leader, or drops them all after an election timeout.
    pub(super) fn forward_deferred(&mut self) {
        if self.deferred.messages.is_empty() {
            return;
        }
        let is_late = self.elections.now() - self.deferred.since > u64::from(self.config.election_ticks);
        if is_late {
            self.deferred = DeferredProposals::default();
        } else if !self.is_between_leaders() {
            for message in std::mem::take(&mut self.deferred).messages {
                // A rejected proposal is treated like a lost message.
                let _ = self.handle_proposals(message);
            }
        }
    }

    /// Forwards a proposal or read request to the leader. The original sender mistook this member for the leader.
    pub(super) fn forward(&mut self, mut message: Message) -> Result<(), MessageRejected> {
        message.to = self.leader().ok_or(MessageRejected::NoLeader)?;
        self.events.push_back(RaftEffect::Send { message, after: None });
        Ok(())
    }

    /// Sets how many bytes of proposals the stream to the leader can take now.
    pub fn set_forwarding_budget(&mut self, bytes: usize) {
        self.forwarding_budget = bytes;
    }

    /// Appends requests in order, as one batch. A follower forwards them to the leader instead, stops once
    /// `forwarding_budget` is used up, and leaves the rest in the iterator. Forwarded requests may be lost silently.
    ///
    /// # Errors
    /// There is no leader, too many bytes are uncommitted, or the stream to the leader is full.
    pub fn propose(&mut self, payloads: impl IntoIterator<Item = Bytes>) -> Result<(), ProposeRejected> {
        let entry = |payload: Bytes| {
            assert!(!payload.is_empty(), "an empty entry is the leader's own");
            Entry { payload, ..Entry::default() }
        };
        if self.forwarding_budget == 0 && !self.leads() {
            return Err(ProposeRejected::Full);
        }
        self.propose_entries(payloads.into_iter().map(entry))
    }

    /// Appends a membership change, or forwards it to the leader. Only one change can be in progress at a time.
    ///
    /// # Errors
    /// There is no leader, too many bytes are uncommitted, or an earlier change has not been applied yet.
    pub fn propose_conf_change(&mut self, change: &ConfChange) -> Result<(), ProposeRejected> {
        if self.leads() && self.engine.has_pending_conf() {
            return Err(ProposeRejected::ConfChangePending);
        }
        let entry = Entry { kind: EntryKind::ConfChange, payload: change.encode(), ..Entry::default() };
        self.propose_entries([entry].into_iter())
    }

    /// Appends the entries if this member leads. Otherwise forwards them in messages of up to `MESSAGE_BYTES_MAX`,
    /// and stops after the entry that uses up the forwarding budget.
    fn propose_entries(&mut self, entries: impl Iterator<Item = Entry>) -> Result<(), ProposeRejected> {
        if self.leads() {
            self.check_can_append()?;
            self.append(entries);
            return Ok(());
        }
        let to = self.leader().ok_or(ProposeRejected::NoLeader)?;
        let message = Message { to, from: self.config.id, ..Message::default() };
        let (mut some, mut bytes) = (Vec::new(), 0);
        for entry in entries {
            if bytes + entry.payload.len() > MESSAGE_BYTES_MAX && !some.is_empty() {
                let message = Message { entries: std::mem::take(&mut some), ..message.clone() };
                self.events.push_back(RaftEffect::Send { message, after: None });
                bytes = 0;
            }
            bytes += entry.payload.len();
            self.forwarding_budget = self.forwarding_budget.saturating_sub(entry.payload.len());
            some.push(entry);
            if self.forwarding_budget == 0 {
                break;
            }
        }
        if !some.is_empty() {
            self.events
                .push_back(RaftEffect::Send { message: Message { entries: some, ..message }, after: None });
        }
        Ok(())
    }

    /// Fails if this leader is transferring leadership, is no longer a voter, or has too many uncommitted bytes.
    fn check_can_append(&self) -> Result<(), ProposeRejected> {
        let is_voter = self.conf_state().voters.contains(&self.config.id);
        if self.engine.lead_transferee.is_some() || !is_voter {
            return Err(ProposeRejected::NoLeader);
        }
        if self.uncommitted_bytes > self.config.uncommitted_bytes_max {
            return Err(ProposeRejected::Full);
        }
        Ok(())
    }

    /// Appends and broadcasts proposals as the engine would, without first wrapping each in a message.
    fn append(&mut self, entries: impl Iterator<Item = Entry>) {
        let before = self.last_index();
        self.append_entries(entries);
        if before < self.last_index() {
            self.engine.bcast_append();
            self.sync_with_engine();
        }
    }

    /// Appends entries to the log with the current term and the next indexes, and counts them as uncommitted. Sends
    /// nothing.
    pub(super) fn append_entries(&mut self, entries: impl Iterator<Item = Entry>) {
        let term = self.term();
        let core = &mut self.engine.r;
        assert!(core.raft_log.unstable_entries().is_empty(), "the log has all that the engine has appended");
        for entry in entries {
            let index = core.raft_log.store.last().1.next();
            if entry.kind != EntryKind::Normal {
                core.pending_conf_index = index.0;
            }
            self.uncommitted_bytes += entry.payload.len();
            core.raft_log.store.append(Entry { term, index, ..entry });
        }
        // The entries have bypassed the engine's unstable buffer, which must start after them.
        core.raft_log.unstable.offset = core.raft_log.store.last().1.next().0;
    }
}
