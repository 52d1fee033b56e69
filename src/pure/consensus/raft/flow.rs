//! Flow control of the leader: how much each other member is sent before it answers, and when a snapshot is
//! tried again.
//!
//! The engine counts only messages, and sends one more for each answer to a heartbeat. That can be hundreds
//! of megabytes, more than the stream to a slow member holds. So the engine may send one message at a time,
//! and only while the member's window here has room. A window is filled over several turns, because that
//! takes milliseconds.

use std::collections::{BTreeMap, VecDeque};

use ::raft::ProgressState;
use ::raft::eraftpb::{self, MessageType};

use super::core::Raft;
use super::message::{Message, MessageKind};
use super::types::{Entry, MemberId};
use etchd_stdx::limits::raft::{INFLIGHT_BYTES_MAX, INFLIGHT_MESSAGES_MAX};
use etchd_stdx::limits::slice::APPEND_BYTES;

/// Bytes of payload in a probe, with which the leader looks for the end of a member's log. A probe is
/// repeated for each answer to a heartbeat, so a longer one is sent without its entries.
const PROBE_BYTES_MAX: usize = 4 << 10;
/// Election timeouts of the longest pause after snapshots to a member have failed. The first pause is one
/// heartbeat interval, and each further one is about twice as long.
const SNAPSHOT_PAUSE_ELECTIONS_MAX: u32 = 3;

/// What the leader has under way to the other members. It is empty on a member that does not lead.
#[derive(Debug)]
pub(super) struct Flow {
    windows: BTreeMap<u64, Window>,
    /// Bytes of entries from which on a window is full.
    pub(super) bytes_max: usize,
    /// The number of the engine's outgoing messages that were looked at.
    pub(super) seen: usize,
    /// True if a member has got all that one turn may send, so that [`Raft::resume`] has to go on.
    pub(super) is_paused: bool,
}

impl Default for Flow {
    fn default() -> Flow {
        Flow { windows: BTreeMap::new(), bytes_max: INFLIGHT_BYTES_MAX, seen: 0, is_paused: false }
    }
}

/// What the leader has under way to one member.
#[derive(Debug, Default)]
struct Window {
    /// The last index and the bytes of each message with entries that was not acknowledged yet.
    messages: VecDeque<(u64, usize)>,
    bytes: usize,
    /// The memory of the entries in those messages that the engine still holds.
    uncollected: usize,
    /// Snapshots that have failed since the member last followed the log.
    failed_snapshots: u32,
    /// The tick at which the engine learns of the last failure, and tries again.
    snapshot_at: Option<u64>,
}

impl Window {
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

impl Flow {
    /// Forgets the windows, because this member has begun or ceased to lead.
    pub(super) fn restart(&mut self) {
        self.windows.clear();
    }

    /// Notes that the engine's outgoing messages were taken.
    pub(super) fn collected(&mut self) {
        self.seen = 0;
        self.windows.values_mut().for_each(|window| window.uncollected = 0);
    }
}

impl Raft {
    /// Counts what the engine has sent, and lets it send more to the members whose windows have room.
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
                // Otherwise the engine begins again at what the member has acknowledged.
                window.free_to(if follows { progress.matched } else { u64::MAX });
                if follows {
                    window.failed_snapshots = 0;
                }
                // A message ends before the entry that would exceed the bound. A member that has got all
                // entries is not paused, because it would miss the news of their commit.
                let is_behind = progress.next_idx <= last;
                let is_paused = is_behind && window.uncollected > APPEND_BYTES / 2;
                flow.is_paused |= is_paused;
                let has_space = !is_paused && !window.is_full(flow.bytes_max);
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

    /// Does what is due at a tick of the leader.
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

    /// Sends a message without entries that follows the entry `index`. A full window would otherwise stay
    /// full after the member had dropped its messages, or after its answers were lost.
    fn request_acknowledgement(&mut self, to: u64, index: u64) {
        let log = &self.engine.raft_log;
        let Some(log_term) = log.term(index).ok().filter(|term| *term > 0) else {
            // The entry has left the log, so that the member needs a snapshot.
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

    /// Repeats the probe of a member that is about to be removed, with the newest entries and the commit
    /// index. The engine would wait for the answer to the first probe. A new leader can commit the removal
    /// before that answer arrives, and the member could then never answer the client that has asked for its
    /// removal. No snapshot is sent for this.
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

    /// Lets a member follow the log if it has accepted a probe without entries. The engine waits for an
    /// answer that acknowledges something new.
    pub(super) fn take_accepted_probe(&mut self, response: &Message) {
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

    /// Reports whether a snapshot has arrived. Every [`Effect::SendSnapshot`](super::Effect::SendSnapshot)
    /// needs such a report. The first failure is followed by another attempt at once, and each further one by
    /// a pause of about twice the length.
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
