//! The leader's flow control: how much may be in flight to each member, and when a snapshot is retried.
//!
//! The engine counts only messages, and sends one more for each heartbeat response. That can add up to hundreds of
//! megabytes, more than the stream to a slow member holds. So the engine may send one message at a time, and only
//! while the member's window here has space. Filling a window takes milliseconds, so it is spread over several
//! turns.

use std::collections::{BTreeMap, VecDeque};

use ::raft::ProgressState;
use ::raft::eraftpb::{self, MessageType};

use super::core::Raft;
use super::message::{Message, MessageKind};
use super::types::{Entry, MemberId};
use etchd_stdx::limits::raft::{INFLIGHT_BYTES_MAX, INFLIGHT_MESSAGES_MAX};
use etchd_stdx::limits::slice::APPEND_BYTES;

/// The most payload bytes in a probe, with which the leader finds the end of a member's log. A probe is resent for
/// each heartbeat response, so a larger one is sent without its entries.
const PROBE_BYTES_MAX: usize = 4 << 10;
/// The longest backoff after failed snapshots to a member, in election timeouts. The first is one heartbeat
/// interval, and each further one is about twice as long.
const SNAPSHOT_PAUSE_ELECTIONS_MAX: u32 = 3;

/// The leader's in-flight data to the other members. Empty on a member that does not lead.
#[derive(Debug)]
pub(super) struct FlowControl {
    windows: BTreeMap<u64, InFlightWindow>,
    /// The entry bytes at which a window is full.
    pub(super) bytes_max: usize,
    /// How many of the engine's outgoing messages have been accounted for.
    pub(super) seen: usize,
    /// True if a member has reached the send limit of one turn, so [`Raft::resume`] must continue.
    pub(super) is_paused: bool,
}

impl Default for FlowControl {
    fn default() -> FlowControl {
        FlowControl { windows: BTreeMap::new(), bytes_max: INFLIGHT_BYTES_MAX, seen: 0, is_paused: false }
    }
}

/// The leader's in-flight data to one member.
#[derive(Debug, Default)]
struct InFlightWindow {
    /// The last index and the size of each unacknowledged message with entries.
    messages: VecDeque<(u64, usize)>,
    bytes: usize,
    /// The memory used by the entries of those messages that the engine still holds.
    uncollected: usize,
    /// Failed snapshots since the member was last in the `Replicate` state.
    failed_snapshots: u32,
    /// The tick at which the last failure is reported to the engine, which then retries.
    snapshot_at: Option<u64>,
}

impl InFlightWindow {
    /// Frees the messages whose entries end at `index` or earlier.
    fn free_to(&mut self, index: u64) {
        while let Some((_, bytes)) = self.messages.front().filter(|(last, _)| *last <= index) {
            self.bytes -= bytes;
            self.messages.pop_front();
        }
    }

    fn is_full(&self, bytes_max: usize) -> bool {
        self.bytes >= bytes_max || self.messages.len() >= INFLIGHT_MESSAGES_MAX
    }
}

impl FlowControl {
    /// Clears the windows, because this member has gained or lost leadership.
    pub(super) fn restart(&mut self) {
        self.windows.clear();
    }

    /// Resets the counters that refer to the engine's outbox. Call it whenever the outbox is drained.
    pub(super) fn handle_outbox_drained(&mut self) {
        self.seen = 0;
        self.windows.values_mut().for_each(|window| window.uncollected = 0);
    }
}

impl Raft {
    /// Adds the engine's new appends to each follower's in-flight window, and lets the engine send more where there is
    /// space. Strips the entries from a probe larger than [`PROBE_BYTES_MAX`]. A follower that has reached the send
    /// limit of one event loop turn is paused until [`Raft::resume`].
    pub(super) fn fill_windows(&mut self) {
        let Raft { flow, engine, config, .. } = self;
        let last = engine.raft_log.last_index();
        loop {
            for place in flow.seen..engine.msgs.len() {
                let Some(progress) = engine.prs().get(engine.msgs[place].to) else { continue };
                let (is_probe, message) = (progress.state == ProgressState::Probe, &mut engine.msgs[place]);
                let Some(end) = message.entries.last().map(|entry| entry.index) else { continue };
                if message.msg_type != MessageType::MsgAppend {
                    continue;
                }
                let bytes = message.entries.iter().map(|entry| entry.data.len()).sum();
                if !is_probe {
                    let window = flow.windows.entry(message.to).or_default();
                    window.messages.push_back((end, bytes));
                    window.bytes += bytes;
                    window.uncollected += bytes + message.entries.len() * size_of::<Entry>();
                } else if bytes > PROBE_BYTES_MAX {
                    message.entries.clear();
                }
            }
            flow.seen = engine.msgs.len();
            let mut behind = Vec::new();
            for (id, progress) in engine.mut_prs().iter_mut().filter(|(id, _)| **id != config.id.0) {
                let window = flow.windows.entry(*id).or_default();
                let follows = progress.state == ProgressState::Replicate;
                // In any other state, the engine resends from the member's last acknowledged entry.
                window.free_to(if follows { progress.matched } else { u64::MAX });
                if follows {
                    window.failed_snapshots = 0;
                }
                // A message ends before the entry that would exceed the limit. A member that has been sent all
                // entries is not paused, because it would miss the update of the commit index.
                let is_behind = progress.next_idx <= last;
                let is_paused = is_behind && window.uncollected > APPEND_BYTES / 2;
                flow.is_paused |= is_paused;
                let has_space = !is_paused && !window.is_full(flow.bytes_max);
                // Empty the engine's own window, and let it hold one message or none.
                progress.ins.free_to(u64::MAX);
                progress.ins.set_cap(usize::from(has_space));
                if follows && has_space && is_behind {
                    behind.push(*id);
                }
            }
            behind.into_iter().for_each(|id| engine.send_append(id));
            if flow.seen == engine.msgs.len() {
                return;
            }
        }
    }

    /// Handles a tick on the leader: requests an acknowledgement from each member whose window is full, and retries
    /// the snapshots whose backoff has ended.
    pub(super) fn tick_windows(&mut self) {
        let ids: Vec<u64> = self.flow.windows.keys().copied().collect();
        for id in ids {
            let Some(next) = self.engine.prs().get(id).map(|progress| progress.next_idx) else {
                self.flow.windows.remove(&id);
                continue;
            };
            let window = self.flow.windows.get_mut(&id).expect("it was just listed");
            if window.is_full(self.flow.bytes_max) {
                self.request_acknowledgement(id, next - 1);
            } else if window.snapshot_at.take_if(|at| *at <= self.elections.now()).is_some() {
                self.notify_engine(MessageType::MsgSnapStatus, MemberId(id), true);
            }
        }
    }

    /// Sends an empty append that follows the entry `index`. A full window would otherwise stay full if the member
    /// dropped its messages or its responses were lost.
    fn request_acknowledgement(&mut self, to: u64, index: u64) {
        let log = &self.engine.raft_log;
        let Some(log_term) = log.term(index).ok().filter(|term| *term > 0) else {
            // The entry is no longer in the log, so the member needs a snapshot.
            return self.handle_unreachable(MemberId(to));
        };
        let message = eraftpb::Message {
            msg_type: MessageType::MsgAppend,
            from: self.config.id.0,
            to,
            term: self.engine.term,
            commit: log.committed,
            index,
            log_term,
            ..Default::default()
        };
        self.engine.msgs.push(message);
    }

    /// Resends the probing append, with the newest entries and commit index, to a member that is being removed. The
    /// engine would first wait for the previous probe's response, but a new leader can commit the removal before then.
    /// The member would never learn of the commit, and could not respond to the client that requested its removal.
    /// Never sends a snapshot.
    pub(super) fn send_last_probe(&mut self, member: MemberId) {
        let first = self.engine.raft_log.first_index();
        if self.leads()
            && let Some(progress) = self.engine.mut_prs().get_mut(member.0)
            && progress.state == ProgressState::Probe
            && progress.next_idx >= first
        {
            progress.resume();
            self.engine.send_append(member.0);
        }
    }

    /// Moves a member to the `Replicate` state if it has accepted an empty probe. The engine would wait for a
    /// response that acknowledges something new.
    pub(super) fn handle_accepted_probe(&mut self, response: &Message) {
        let is_accepted = response.kind == MessageKind::AppendResponse && !response.reject;
        if is_accepted
            && self.leads()
            && response.term == self.term()
            && let Some(progress) = self.engine.mut_prs().get_mut(response.from.0)
            && progress.state == ProgressState::Probe
            && (progress.matched, progress.next_idx) == (response.index.0, response.index.0 + 1)
        {
            progress.become_replicate();
        }
    }

    /// Reports whether a snapshot was delivered. Every [`super::RaftEffect::SendSnapshot`] needs
    /// such a report. The first failure is retried at once, and further ones with exponential backoff.
    pub fn handle_snapshot_sent(&mut self, member: MemberId, arrived: bool) {
        if !arrived && let Some(window) = self.flow.windows.get_mut(&member.0) {
            let longest = SNAPSHOT_PAUSE_ELECTIONS_MAX * self.config.election_ticks;
            let pause = (2_u32.saturating_pow(window.failed_snapshots) - 1).min(longest);
            window.failed_snapshots = window.failed_snapshots.saturating_add(1);
            if pause > 0 {
                window.snapshot_at = Some(self.elections.now() + u64::from(pause));
                return;
            }
        }
        self.notify_engine(MessageType::MsgSnapStatus, member, !arrived);
    }
}
