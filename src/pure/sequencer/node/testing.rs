//! Test-only hooks to control and inspect a member, beyond the API that the event loop uses.

use super::core::SharedNodeState;
use super::injected_bugs::InjectedBugs;
use super::memory_use::extra_bytes_for_restart;
use super::startup::StartupSequence;
use etchd_consensus::raft::{Entry, EntryKind, Message, Raft};
use etchd_state::api::log_payload;
use etchd_state::api::requests::LogOperation;

/// A member that is controlled by a test.
pub struct TestNode<'a> {
    pub(super) core: &'a mut SharedNodeState,
    pub(super) holds_applies: &'a mut bool,
    /// The number of states that snapshots have replaced, and that are still in memory.
    pub replaced_states: usize,
    /// True while this member tracks lease deadlines.
    pub(super) expires_leases: bool,
    /// True while the next entry waits for memory.
    pub is_blocked: bool,
    pub(super) waiting_bytes: u64,
    pub(super) queues: SequencerQueues,
}

/// The lengths of the sequencer's queues.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SequencerQueues {
    /// Entries that are committed and not applied.
    pub committed: usize,
    /// Requests that wait for their entries.
    pub waiting: usize,
    /// Other members' keepalives that wait for entries. This member's credits do not limit them.
    pub keepalives_of_others: usize,
    /// Keepalives that wait for a revoke.
    pub expiring: usize,
}

/// The bytes of memory that the structures of a member hold.
#[derive(Clone, Copy, Debug)]
pub struct HeldMemory {
    /// Keys and the lists of their versions.
    pub keys: u64,
    /// The extra memory that a startup needs.
    pub start: u64,
    /// The part of `start` that a running compaction has already freed.
    pub freed: u64,
    /// Records that are not in a mapped file, including whole segments that responses keep alive.
    pub records: u64,
    /// Entries of the log, and requests that wait for memory.
    pub log: u64,
    /// The response to the entry being applied.
    pub response: u64,
}

impl<'a> TestNode<'a> {
    /// The memory that the member holds.
    pub fn held(self) -> HeldMemory {
        let applier = &self.core.applier;
        HeldMemory {
            keys: applier.store().key_bytes(),
            start: extra_bytes_for_restart(applier.store()),
            freed: applier.store().bytes_freed_in_pass(),
            records: applier.store().record_bytes_in_memory() + applier.store().orphans().bytes(false),
            log: self.core.log_bytes() + self.waiting_bytes,
            response: applier.response_bytes() as u64,
        }
    }

    /// Injects bugs.
    pub fn inject(self, bugs: InjectedBugs) {
        self.core.raft.inject(bugs.raft);
        self.core.applier.inject_skips_nested(bugs.skips_nested);
        self.core.bugs = bugs;
    }

    /// Suspends applying while `is_held` is true, to simulate slow entries.
    pub fn suspend_applies(self, is_held: bool) {
        *self.holds_applies = is_held;
    }

    /// Records messages from now on, for [`TestNode::take_sent`] and [`TestNode::repeat_message`].
    pub fn log_messages(self) {
        self.core.message_log.is_on = true;
    }

    /// The messages that this member has sent since the last call, and that depend on what it has on disk.
    pub fn take_sent(self) -> Vec<Message> {
        std::mem::take(&mut self.core.message_log.sent)
    }

    /// The contexts of the reads that have begun since the last call, and of those that got an index, with that index.
    pub fn take_reads(self) -> Vec<(u64, Option<etchd_stdx::types::LogIndex>)> {
        std::mem::take(&mut self.core.message_log.reads)
    }

    /// Delivers the `nth` of the recently received messages a second time. The index wraps around.
    pub fn repeat_message(self, nth: usize) {
        let received = &self.core.message_log.received;
        if !received.is_empty() {
            let message = received[nth % received.len()].clone();
            // By now the message may be rejected.
            let _ = self.core.raft.handle_message(message.from, message);
        }
    }

    /// The member's Raft state machine.
    pub fn raft(self) -> &'a Raft {
        &self.core.raft
    }

    /// True while this member leads and can expire leases. This begins with the first entry of its term, which
    /// proves a quorum.
    pub fn expires_leases(self) -> bool {
        self.expires_leases
    }

    /// The current queue lengths.
    pub fn queues(self) -> SequencerQueues {
        self.queues
    }

    /// Sets how many bytes of the log are kept in memory for members that lag a little.
    pub fn keep_log_bytes(self, bytes: usize) {
        self.core.raft.keep_log_bytes(bytes);
    }

    /// Reduces the leader's window of unacknowledged entries per member; see [`Raft::set_window`].
    pub fn set_window(self, bytes: usize, message_bytes: usize) {
        self.core.raft.set_window(bytes, message_bytes);
    }

    /// Sets the size of record segments. This has to be called before the first record.
    pub fn set_record_segment_bytes(self, bytes: usize) {
        self.core.applier.store_mut().set_segment_bytes(bytes);
    }
}

impl SharedNodeState {
    /// Applies the injected bug M37 to committed entries: a put at every 16th index gets a different value.
    pub(super) fn inject_changed_values_bug(&self, mut entries: Vec<Entry>) -> Vec<Entry> {
        if !self.bugs.shadow_changes_values {
            return entries;
        }
        let is_hit = |entry: &&mut Entry| entry.kind == EntryKind::Normal && entry.index.0.is_multiple_of(16);
        for entry in entries.iter_mut().filter(is_hit) {
            let Ok(mut request) = log_payload::decode(&entry.payload) else { continue };
            if let LogOperation::Put(put) = &mut request.operation {
                put.value = put.value.iter().map(|byte| byte ^ 1).collect();
                entry.payload = log_payload::encode(&request).into();
            }
        }
        entries
    }

    /// Applies the injected bug M25: during replay, a compacted store takes its revision from its newest live
    /// key.
    pub(super) fn inject_revision_bug(&mut self) {
        if self.bugs.revision_of_newest_key && self.startup == StartupSequence::Replaying {
            self.applier.store_mut().rewind_revision_to_newest_key();
        }
    }
}
