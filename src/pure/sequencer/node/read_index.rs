//! ReadIndex: finds the log index from which a read is linearizable, without a write to the log.
//!
//! The leader confirms with a round of heartbeats that it still leads, and returns the index. All reads
//! that are waiting when a round begins share it. A read can't use a round that began before it arrived, so rounds
//! overlap. A round stays open until its readers time out, because its response may just be late. A sole member
//! needs no round (see `View::local_read_ok`).

use std::collections::VecDeque;
use std::time::Duration;

use super::core::SharedNodeState;
use super::messages::Ticket;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::LogIndex;

/// If the newest round has no response after this time, another one begins, as in etcd.
const ROUND_RETRY: Duration = Duration::from_millis(500);
/// The minimum time between the starts of overlapping rounds. Otherwise every turn would start one under load.
const SPACING_MIN: Duration = Duration::from_micros(200);
/// The spacing is also at least 1/`SPACING_PART` of the time between the oldest and the newest open round. A read
/// then waits only a small fraction of a round trip, and open rounds accumulate slowly if none is confirmed.
const SPACING_PART: u32 = 8;

/// The minimum time between rounds that only keepalives need, while those are frequent. A round costs the three
/// members as much CPU as ten keepalives.
const KEEPALIVE_SPACING: Duration = Duration::from_millis(1);
/// Keepalives count as frequent for this long after one has arrived during a round. A client that waits for
/// each response therefore causes no delay.
const FREQUENT_FOR: Duration = Duration::from_millis(10);

/// The component that needs a linearizable read.
#[derive(Clone, Copy, Debug)]
pub(super) enum ReadIndexRequester {
    Client(Ticket),
    /// The comparison of the members' data.
    Comparison,
    /// This learner, before it proposes its own promotion.
    Learner,
    /// This learner, measuring the age of its data, with the time of the request.
    Age(Monotonic),
    /// The check of the member list, with the time of the request.
    ListCheck(Monotonic),
}

/// A reader with its deadline.
type WaitingRead = (Monotonic, ReadIndexRequester);

/// The readers that wait for a round or for its index.
#[derive(Default)]
pub(super) struct ReadIndex {
    /// Readers that wait for a round, ordered by deadline.
    waiting: VecDeque<WaitingRead>,
    /// The unconfirmed rounds, oldest first.
    rounds: VecDeque<ReadIndexRound>,
    /// True if a round is needed although no reader waits for it.
    is_wanted: bool,
    /// The time before which such a round does not begin.
    paused_until: Option<Monotonic>,
    /// The time until which keepalives count as frequent.
    frequent_until: Monotonic,
    /// The start time of the last round in which a quorum confirmed the leader.
    confirmed: Monotonic,
    /// The start time of the last round whose index is applied.
    applied: Monotonic,
    /// Readers that time out before this time count as one slow ReadIndex, as they would share a round in etcd.
    counted_until: Monotonic,
    /// Rounds whose index is known but not applied yet.
    known: VecDeque<(LogIndex, ReadIndexRound)>,
}

struct ReadIndexRound {
    /// The number of the round in Raft's messages.
    context: u64,
    began: Monotonic,
    /// Its readers, ordered by deadline, none of which is later than `until`.
    readers: Vec<WaitingRead>,
    /// When the round times out.
    until: Monotonic,
}

impl ReadIndex {
    /// The earliest time at which a reader or an open round times out, or another round may begin.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        let oldest =
            self.rounds.front().map(|round| round.readers.first().map_or(round.until, |(until, _)| *until));
        let given_up = self.waiting.front().map(|(until, _)| *until);
        [oldest, given_up, self.next_round_at(), self.paused_until.filter(|_| self.is_wanted)]
            .into_iter()
            .flatten()
            .min()
    }

    /// True if a reader waits for a round, or `has_led_since` has requested one and the keepalive spacing has
    /// passed.
    fn needs_round(&self) -> bool {
        self.is_wanted && self.paused_until.is_none() || !self.waiting.is_empty()
    }

    /// When to start a round in addition to the open ones. `None` if none is open, or if no other is needed.
    fn next_round_at(&self) -> Option<Monotonic> {
        let (oldest, newest) = (self.rounds.front()?.began, self.rounds.back()?.began);
        if self.needs_round() {
            return Some(newest + (newest.since(oldest) / SPACING_PART).clamp(SPACING_MIN, ROUND_RETRY));
        }
        self.rounds.iter().any(|round| !round.readers.is_empty()).then(|| newest + ROUND_RETRY)
    }

    /// True if [`ReadIndex::turn`] would begin a round now, which requires a known leader. `next_timeout` does not
    /// cover this when no round is open.
    pub(super) fn is_round_due(&self, core: &SharedNodeState) -> bool {
        self.next_round_at().map_or(self.needs_round(), |at| at <= core.now) && core.has_leader()
    }

    /// Queues a linearizable read for the next round. It times out after the request timeout.
    pub(super) fn add(&mut self, core: &SharedNodeState, reader: ReadIndexRequester) {
        self.waiting.push_back((core.now + core.request_timeout(), reader));
    }

    /// Begins a round if one is due. Returns the readers that have timed out. `writing_since` is the start of the
    /// WAL write in flight.
    pub(super) fn turn(
        &mut self,
        core: &mut SharedNodeState,
        writing_since: Option<Monotonic>,
    ) -> Vec<ReadIndexRequester> {
        while core.bugs().forgets_rounds
            && self.rounds.front().is_some_and(|round| round.began + ROUND_RETRY <= core.now)
        {
            self.requeue_round(0);
        }
        self.paused_until.take_if(|until| *until <= core.now);
        let mut given_up = Vec::new();
        while let Some(oldest) = self.rounds.front_mut() {
            let late = oldest.readers.partition_point(|(until, _)| *until <= core.now);
            given_up.extend(oldest.readers.drain(..late).map(|(_, reader)| reader));
            if oldest.until > core.now {
                break;
            }
            self.rounds.pop_front();
        }
        while self.waiting.front().is_some_and(|(until, _)| *until <= core.now) {
            given_up.extend(self.waiting.pop_front().map(|(_, reader)| reader));
        }
        // As in etcd, a reader waits without a limit while its member catches up. With a hung disk or without
        // a leader that may take forever, and the reader would keep its shard's credit.
        let is_disk_hung = writing_since.is_some_and(|since| core.now.since(since) >= core.request_timeout());
        if is_disk_hung || !core.has_leader() {
            let is_late = |(until, _): &WaitingRead| *until <= core.now;
            let late = self.known.iter().take_while(|(_, round)| round.readers.iter().all(is_late)).count();
            given_up.extend(
                self.known.drain(..late).flat_map(|(_, round)| round.readers).map(|(_, reader)| reader),
            );
        }
        if !given_up.is_empty() && self.counted_until <= core.now {
            self.counted_until = core.now + core.request_timeout();
            core.counters.slow_read_indexes += 1;
        }
        if self.is_round_due(core) {
            self.begin_round(core);
        }
        given_up
    }

    /// Counts a failed ReadIndex if readers are waiting when the leader changes, because etcd would fail them.
    pub(super) fn count_failed_reads_on_new_leader(&self, core: &mut SharedNodeState) {
        core.counters.read_indexes_failed +=
            u64::from(!self.waiting.is_empty() || self.rounds.iter().any(|round| !round.readers.is_empty()));
    }

    /// Starts a round for all waiting readers. A leader must be known.
    fn begin_round(&mut self, core: &mut SharedNodeState) {
        self.is_wanted = false;
        self.paused_until = (core.now < self.frequent_until).then(|| core.now + KEEPALIVE_SPACING);
        let context = core.requests.next_id();
        let context = if core.bugs().reuses_rounds { core.config.member_id } else { context };
        let (readers, until) = (self.waiting.drain(..).collect(), core.now + core.request_timeout());
        let round = ReadIndexRound { context, began: core.now, readers, until };
        if core.bugs().reads_alone && core.leads() {
            self.confirmed = core.now;
            return self.known.push_back((core.raft.read_floor(), round));
        }
        #[cfg(any(test, feature = "testing"))]
        core.message_log.record_read(context, None);
        core.raft.read_index(context).expect("there is a leader");
        self.rounds.push_back(round);
    }

    /// Handles a round in which a quorum has confirmed this member as the leader, before its index is known.
    pub(super) fn leader_confirmed(&mut self, context: u64) {
        let round = self.rounds.iter().rfind(|round| round.context == context);
        self.confirmed = round.map_or(self.confirmed, |round| round.began.max(self.confirmed));
    }

    /// Handles a round in which a quorum has confirmed the leader. Its readers now wait for `index`, and so do
    /// those of earlier rounds, whose responses may be lost.
    pub(super) fn round_confirmed(&mut self, context: u64, index: LogIndex) {
        let Some(place) = self.rounds.iter().rposition(|round| round.context == context) else { return };
        self.confirmed = self.rounds[place].began.max(self.confirmed);
        self.known.extend(self.rounds.drain(..=place).map(|round| (index, round)));
    }

    /// Handles a round that will get no response. Its readers wait for another one.
    pub(super) fn round_dropped(&mut self, context: u64) {
        if let Some(place) = self.rounds.iter().position(|round| round.context == context) {
            self.requeue_round(place);
        }
    }

    /// Ends the open round at position `place`, and requeues its readers.
    fn requeue_round(&mut self, place: usize) {
        self.waiting.extend(self.rounds.remove(place).into_iter().flat_map(|round| round.readers));
        self.waiting.make_contiguous().sort_by_key(|(until, _)| *until);
    }

    /// Removes and returns the readers of the oldest confirmed round, if its index is at most `applied`.
    pub(super) fn take_applied(
        &mut self,
        applied: LogIndex,
    ) -> Option<impl Iterator<Item = ReadIndexRequester> + use<>> {
        let (_, round) = self.known.pop_front_if(|(index, _)| *index <= applied)?;
        self.applied = round.began;
        Some(round.readers.into_iter().map(|(_, reader)| reader))
    }

    /// Removes and returns all readers, which the caller must fail.
    pub(super) fn take_all(&mut self) -> Vec<ReadIndexRequester> {
        let known = self.known.drain(..).flat_map(|(_, round)| round.readers);
        let requested = self.rounds.drain(..).flat_map(|round| round.readers);
        self.waiting.drain(..).chain(known).chain(requested).map(|(_, reader)| reader).collect()
    }

    /// Records a keepalive. If it arrives while a round is open, keepalives count as frequent for `FREQUENT_FOR`,
    /// which spaces out the rounds that only they need.
    pub(super) fn record_keepalive(&mut self, now: Monotonic) {
        if !self.rounds.is_empty() {
            self.frequent_until = now + FREQUENT_FOR;
        }
    }

    /// True if a quorum has confirmed this member's leadership in a round that began at `time` or later, or it is
    /// the only member. Otherwise requests such a round, unless a recent one is in flight.
    pub(super) fn has_led_since(&mut self, core: &SharedNodeState, time: Monotonic) -> bool {
        let has_led = core.is_alone || time <= self.confirmed;
        self.is_wanted |= !has_led && self.lacks_round_since(time, core.now);
        has_led
    }

    /// True if the index of a round that began at `time` or later is applied. Otherwise requests such a round, unless a
    /// recent one is in progress.
    pub(super) fn has_applied_round_since(&mut self, core: &SharedNodeState, time: Monotonic) -> bool {
        let is_known = self.known.back().is_some_and(|(_, round)| time <= round.began);
        self.is_wanted |= self.applied < time && !is_known && self.lacks_round_since(time, core.now);
        time <= self.applied
    }

    fn lacks_round_since(&self, time: Monotonic, now: Monotonic) -> bool {
        self.rounds.back().is_none_or(|newest| newest.began < time || newest.began + ROUND_RETRY <= now)
    }
}
