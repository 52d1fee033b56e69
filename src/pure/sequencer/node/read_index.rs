//! ReadIndex: finds the log index from which a read is linearizable, without a write to the log.
//!
//! The leader confirms with a round of heartbeats that it still leads, and returns the index up to which
//! entries are committed. Reads that wait when a round begins share it. A member that is alone needs no round
//! (see `View::local_read_ok`).

use std::collections::VecDeque;
use std::time::Duration;

use super::core::Core;
use super::messages::Ticket;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::LogIndex;

/// A round without an answer is repeated after this time, as in etcd.
const ROUND_RETRY: Duration = Duration::from_millis(500);

/// The part that needs a linearizable read.
#[derive(Clone, Copy, Debug)]
pub(super) enum Reader {
    Client(Ticket),
    /// The comparison of the members' data.
    Comparison,
    /// This learner, which wants its vote.
    Learner,
}

/// The time at which a reader is given up, and the reader.
type Waiting = (Monotonic, Reader);

/// The readers that wait for a round or for its index.
#[derive(Default)]
pub(super) struct ReadIndex {
    /// Readers that wait for a round, in the order of their times.
    waiting: VecDeque<Waiting>,
    round: Option<Round>,
    /// True if a round is needed although no reader waits for it.
    is_wanted: bool,
    /// The time at which the last round began in which a majority confirmed the leader.
    confirmed: Monotonic,
    /// The time until which readers that are given up count as those of one round of etcd.
    counted_until: Monotonic,
    /// Readers whose index is known but not applied yet.
    known: VecDeque<(LogIndex, Vec<Waiting>)>,
}

struct Round {
    /// The number of the round in Raft's messages.
    context: u64,
    began: Monotonic,
    readers: Vec<Waiting>,
}

impl ReadIndex {
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        let retry = self.round.as_ref().map(|round| round.began + ROUND_RETRY);
        let given_up = self.waiting.front().map(|(until, _)| *until);
        [retry, given_up].into_iter().flatten().min()
    }

    pub(super) fn add(&mut self, core: &Core, reader: Reader) {
        self.waiting.push_back((core.now + core.request_timeout(), reader));
    }

    /// Begins a round if one is due. Returns the readers whose time is over.
    pub(super) fn turn(&mut self, core: &mut Core) -> Vec<Reader> {
        if let Some(late) = self.round.take_if(|round| core.now.since(round.began) >= ROUND_RETRY) {
            self.wait_again(late);
        }
        // This happens between two rounds, so that rounds are not repeated for ever for the same reader.
        let mut given_up = Vec::new();
        while self.waiting.front().is_some_and(|(until, _)| *until <= core.now) {
            given_up.extend(self.waiting.pop_front().map(|(_, reader)| reader));
        }
        if !given_up.is_empty() && self.counted_until <= core.now {
            self.counted_until = core.now + core.request_timeout();
            core.counters.slow_read_indexes += 1;
        }
        let is_due = self.is_wanted || !self.waiting.is_empty();
        // Without a leader, the readers wait for one.
        if is_due && self.round.is_none() && core.has_leader() {
            self.begin_round(core);
        }
        given_up
    }

    /// Counts the readers that wait while another leader is found. etcd refuses them.
    pub(super) fn leader_found(&self, core: &mut Core) {
        core.counters.read_indexes_failed += u64::from(!self.waiting.is_empty() || self.round.is_some());
    }

    fn begin_round(&mut self, core: &mut Core) {
        self.is_wanted = false;
        let context = core.requests.next_id();
        let readers = self.waiting.drain(..).collect();
        if core.bugs().reads_alone && core.leads() {
            self.confirmed = core.now;
            return self.known.push_back((core.raft.committed(), readers));
        }
        let context = if core.bugs().reuses_rounds { core.config.member_id } else { context };
        core.raft.read_index(context).expect("there is a leader");
        self.round = Some(Round { context, began: core.now, readers });
    }

    /// Handles a round in which a majority has confirmed the leader. Its readers now wait for `index`.
    pub(super) fn round_confirmed(&mut self, context: u64, index: LogIndex) {
        if let Some(round) = self.round.take_if(|round| round.context == context) {
            self.confirmed = round.began;
            self.known.push_back((index, round.readers));
        }
    }

    /// Handles a round that will get no answer. Its readers wait for another one.
    pub(super) fn round_dropped(&mut self, context: u64) {
        if let Some(round) = self.round.take_if(|round| round.context == context) {
            self.wait_again(round);
        }
    }

    fn wait_again(&mut self, round: Round) {
        round.readers.into_iter().rev().for_each(|reader| self.waiting.push_front(reader));
    }

    /// The next readers whose index is applied.
    pub(super) fn take_applied(&mut self, applied: LogIndex) -> Option<impl Iterator<Item = Reader> + use<>> {
        self.known.front().filter(|(index, _)| *index <= applied)?;
        let (_, readers) = self.known.pop_front()?;
        Some(readers.into_iter().map(|(_, reader)| reader))
    }

    /// Removes and returns all readers, which have to be given up.
    pub(super) fn take_all(&mut self) -> Vec<Reader> {
        let known = self.known.drain(..).flat_map(|(_, readers)| readers);
        let asked = self.round.take().into_iter().flat_map(|round| round.readers);
        self.waiting.drain(..).chain(known).chain(asked).map(|(_, reader)| reader).collect()
    }

    /// True if this member, which leads as far as it knows, led at that time or later. Otherwise a round
    /// begins that finds out.
    pub(super) fn has_led_since(&mut self, core: &Core, time: Monotonic) -> bool {
        let has_led = core.is_alone || time <= self.confirmed;
        self.is_wanted |= !has_led;
        has_led
    }
}
