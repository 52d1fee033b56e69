//! Admission on a follower: it appends an entry that adds data only if it has the memory to apply it.
//!
//! A leader with more memory admits more than this member can hold. Stopping only when an entry is applied
//! would be too late, because every startup replays the WAL as far as it can. See decision 0030.

use std::collections::VecDeque;

use super::admission::bytes_of;
use super::memory::{MemoryPolicy, RemainingBudget};
use crate::node::core::SharedNodeState;
use etchd_consensus::raft::{Entry, EntryKind, Message};
use etchd_state::api::log_payload;
use etchd_state::apply::need::{EstimateContext, MemoryEstimate};
use etchd_stdx::types::LogIndex;

/// The bytes that the entries of one message will need when they are applied.
struct AppendReservation {
    last: LogIndex,
    bytes: u64,
}

/// Memory reserved for entries that are appended but not yet applied.
#[derive(Default)]
pub(super) struct AppendReservations {
    /// In log order, with at most one for each unapplied entry.
    reservations: VecDeque<AppendReservation>,
    reserved_bytes: u64,
}

impl AppendReservations {
    /// Truncates a leader's append message to the entries that fit in memory, and reserves memory for them. Returns
    /// `None` if Raft should not get the message at all. The leader resends the rest, as after a lost message. If
    /// the next entry does not fit even with the whole log applied, appends are blocked until it does.
    pub(super) fn admit(
        &mut self,
        core: &SharedNodeState,
        memory: &mut MemoryPolicy,
        mut message: Message,
    ) -> Option<Message> {
        // Even a rejection would make the leader send another window of entries.
        if memory.is_append_blocked() {
            return None;
        }
        let last = core.raft.last_index();
        let extends_log = message.term >= core.raft.term()
            && message.index <= last
            && message.entries.last().is_some_and(|entry| entry.index > last);
        let Some(space) = memory.budget().filter(|_| extends_log && !core.bugs().applies_anything) else {
            return Some(message);
        };
        self.release(core.applied, last);
        let (bytes, unmet) = match space.estimate(bytes_of(&message), self.reserved_bytes) {
            Some(bytes) => (bytes, None),
            None => self.truncate(core, space, &mut message),
        };
        let kept = message.entries.last().map_or(message.index, |entry| entry.index);
        if kept > last {
            self.reservations.push_back(AppendReservation { last: kept, bytes });
            self.reserved_bytes += bytes;
        } else if let Some(bytes) = unmet
            && core.applied == last
        {
            memory.block_append(core, bytes);
        }
        // Acknowledging a message with nothing new would make the leader resend the rest in a busy loop.
        (!message.entries.is_empty() || message.commit.min(kept) > core.raft.committed()).then_some(message)
    }

    /// Cuts the message before the first new entry that does not fit in memory. Returns the bytes that the kept new
    /// entries need, and the bytes that the cut entry needs, or `None` if all fit.
    #[cold]
    fn truncate(
        &self,
        core: &SharedNodeState,
        space: &RemainingBudget,
        message: &mut Message,
    ) -> (u64, Option<u64>) {
        let (space, last, mut bytes) = (space.available_for_appends(core), core.raft.last_index(), 0);
        for (position, entry) in message.entries.iter().enumerate().filter(|(_, entry)| entry.index > last) {
            // Uncommitted entries of earlier terms commit only together, so none can wait for another.
            let (ahead, reserved) = if entry.term < message.term && entry.index > message.commit {
                (0, 0)
            } else {
                (entry.index.0.saturating_sub(core.applied.next().0) as usize, self.reserved_bytes + bytes)
            };
            let need = memory_estimate_of(core, entry, EstimateContext { ahead, space });
            if need.adds && reserved + need.data > space {
                message.entries.truncate(position);
                return (bytes, Some(need.data));
            }
            bytes += need.data;
        }
        (bytes, None)
    }

    /// Releases the memory reserved for entries up to `applied`, and for entries beyond `last`, the end of the log,
    /// which Raft has rejected or overwritten.
    fn release(&mut self, applied: LogIndex, last: LogIndex) {
        while let Some(oldest) = self.reservations.front().filter(|oldest| oldest.last <= applied) {
            self.reserved_bytes -= oldest.bytes;
            self.reservations.pop_front();
        }
        while let Some(newest) = self.reservations.back().filter(|newest| newest.last > last) {
            self.reserved_bytes -= newest.bytes;
            self.reservations.pop_back();
        }
    }
}

/// The memory needed to apply `entry`; zero unless it holds a decodable request.
fn memory_estimate_of(
    core: &SharedNodeState,
    entry: &Entry,
    estimate_context: EstimateContext,
) -> MemoryEstimate {
    let request = (entry.kind == EntryKind::Normal).then(|| log_payload::decode(&entry.payload).ok());
    request.flatten().map_or_else(MemoryEstimate::default, |request| {
        core.applier.need(&request.operation, estimate_context)
    })
}
