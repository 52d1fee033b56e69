//! Messages between cores other than requests and replies: connections, counters, the numbers for metrics,
//! and the stop.
//!
//! The first core has a line to each other core.
//! Owns: the lines, and counters that are being collected.
//! Always true: there is reserved room for every message that must arrive. Only a connection can find a line
//! full.

use std::sync::Arc;
use std::time::Duration;

use crate::status::metrics::{ShardCounts, Sources};
use etchd_stdx::limits;
use etchd_stdx::mesh::{Receiver, Sender, mailbox};

/// A message from the first core to another one.
pub(crate) enum ToOther<S> {
    /// Asks the core to serve this client.
    Connection {
        /// The socket, which the core adopts.
        socket: S,
        /// The position in the table of listeners.
        listener: usize,
    },
    /// Asks the core for its counters.
    Report,
    /// The numbers for the metrics that the core has asked for.
    Metrics(Arc<Sources>),
    /// Asks the core to let its clients finish, and then to stop.
    Stop(Stop),
}

/// How the cores stop.
#[derive(Clone, Copy, Default)]
pub(crate) struct Stop {
    /// The connections that are left after this time are closed.
    pub within: Duration,
    /// True if the cluster has no other member.
    pub is_alone: bool,
}

/// A message from another core to the first one.
pub(crate) enum ToFirst {
    /// The counters that the first core has asked for.
    Counts(Box<ShardCounts>),
    /// A client of the core has requested metrics.
    WantMetrics,
    /// All clients of the core are gone. These are its last counters, and no message follows.
    Drained(Box<ShardCounts>),
}

/// The most messages, other than connections, that can be on a line at once in one direction.
const RESERVED: usize = 4;

/// Another core's end of its line to the first one.
pub(crate) struct ControlChannel<S> {
    sender: Sender<ToFirst>,
    /// The messages from the first core.
    pub receiver: Receiver<ToOther<S>>,
}

impl<S> ControlChannel<S> {
    /// Sends a message to the first core.
    pub(crate) fn send(&mut self, message: ToFirst) {
        assert!(self.sender.send(message).is_ok(), "a line keeps room for what can be on its way at once");
    }
}

/// The first core's end of a line to another core.
pub(crate) struct Line<S> {
    sender: Sender<ToOther<S>>,
    receiver: Receiver<ToFirst>,
    /// True if the other core was asked for its counters and has not sent them yet.
    owes: bool,
    /// The last counters of the core, after its clients were gone. It does not answer any more.
    last: Option<Box<ShardCounts>>,
}

/// Makes both ends of a line.
pub(crate) fn line<S: Send>() -> (Line<S>, ControlChannel<S>) {
    let (to_other, from_first) = mailbox(limits::shard::CONNECTIONS_ON_THEIR_WAY_MAX + RESERVED);
    let (to_first, from_other) = mailbox(RESERVED);
    let line = Line { sender: to_other, receiver: from_other, owes: false, last: None };
    (line, ControlChannel { sender: to_first, receiver: from_first })
}

impl<S> Line<S> {
    /// The next message from the other core.
    pub(crate) fn receive(&mut self) -> Option<ToFirst> {
        self.receiver.receive()
    }

    /// True once the clients of the other core are gone.
    pub(crate) fn is_drained(&self) -> bool {
        self.last.is_some()
    }

    /// Returns the last counters of a core that has stopped. Asks any other core for its counters.
    fn send_request(&mut self) -> Option<&ShardCounts> {
        if self.last.is_none() {
            self.owes = true;
            self.send(ToOther::Report);
        }
        self.last.as_deref()
    }

    /// Sends a message for which there is reserved room.
    pub(crate) fn send(&mut self, message: ToOther<S>) {
        assert!(self.sender.send(message).is_ok(), "a line keeps room for what is no connection");
    }

    /// Sends a connection if the line has room for it. Otherwise the connection is dropped, and the result is
    /// false.
    #[must_use]
    pub(crate) fn send_connection(&mut self, socket: S, listener: usize) -> bool {
        let has_space = self.sender.spare_capacity() > RESERVED;
        has_space && self.sender.send(ToOther::Connection { socket, listener }).is_ok()
    }
}

/// Collects the counters of all cores for one text of metrics.
#[derive(Default)]
pub(crate) struct Gathering {
    /// The cores that wait for the text that is being made.
    waiting: Vec<usize>,
    /// The cores that have asked since then. What they did before may be missing in that text, so they wait
    /// for the next one.
    requested: Vec<usize>,
    /// The number of cores whose counters are missing.
    missing: usize,
    sum: Option<ShardCounts>,
}

impl Gathering {
    /// Notes that a core wants metrics.
    pub(crate) fn want(&mut self, core: usize) {
        self.requested.push(core);
    }

    /// True if a new round has to begin. The first core's counters then have to be passed to
    /// [`Gathering::begin`].
    pub(crate) fn is_due(&self) -> bool {
        self.waiting.is_empty() && !self.requested.is_empty()
    }

    /// Begins a round, and asks all cores that still serve clients. Returns true for each line whose core has
    /// to be woken.
    pub(crate) fn begin<S>(&mut self, own: ShardCounts, lines: &mut [Line<S>]) -> Vec<bool> {
        assert!(self.is_due());
        self.waiting = std::mem::take(&mut self.requested);
        let mut sum = own;
        let requested = lines.iter_mut().map(|line| line.send_request().map(|last| sum.add(last)).is_none());
        let requested: Vec<bool> = requested.collect();
        self.missing = requested.iter().filter(|requested| **requested).count();
        self.sum = Some(sum);
        requested
    }

    /// Adds the counters that another core has sent.
    pub(crate) fn add<S>(&mut self, line: &mut Line<S>, counts: &ShardCounts) {
        assert!(std::mem::take(&mut line.owes), "a report was asked for");
        self.sum.as_mut().expect("a round is under way").add(counts);
        self.missing -= 1;
    }

    /// Notes that another core has stopped. If it was asked for its counters, its last ones are the answer.
    pub(crate) fn drained<S>(&mut self, line: &mut Line<S>, last: Box<ShardCounts>) {
        if line.owes {
            self.add(line, &last);
        }
        line.last = Some(last);
    }

    /// Returns the sum when it is complete, with the cores that wait for it.
    pub(crate) fn finish(&mut self) -> Option<(ShardCounts, Vec<usize>)> {
        if self.missing > 0 {
            return None;
        }
        Some((self.sum.take()?, std::mem::take(&mut self.waiting)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_during_a_round_waits_for_the_next() {
        let mut gathering = Gathering::default();
        assert!(!gathering.is_due() && gathering.finish().is_none());
        gathering.want(1);
        assert!(gathering.is_due());
        let mut lines = lines(2);
        assert_eq!(gathering.begin(ShardCounts::none(), &mut lines), [true, true]);
        gathering.want(0);
        assert!(!gathering.is_due(), "one round at a time");
        gathering.add(&mut lines[1], &ShardCounts::none());
        assert!(gathering.finish().is_none(), "one core is missing");
        gathering.add(&mut lines[0], &ShardCounts::none());
        assert_eq!(gathering.finish().map(|(_, cores)| cores), Some(vec![1]));
        assert!(gathering.is_due());
        gathering.begin(ShardCounts::none(), &mut lines[..0]);
        assert_eq!(gathering.finish().map(|(_, cores)| cores), Some(vec![0]));
        assert!(!gathering.is_due());
    }

    #[test]
    fn who_has_ended_is_counted_and_not_waited_for() {
        let counts = || {
            let mut counts = ShardCounts::none();
            counts.held_bytes = 7;
            counts
        };
        let (mut gathering, mut lines) = (Gathering::default(), lines(3));
        gathering.drained(&mut lines[0], Box::new(counts()));
        gathering.want(0);
        assert_eq!(gathering.begin(counts(), &mut lines), [false, true, true]);
        gathering.add(&mut lines[1], &counts());
        assert!(gathering.finish().is_none());
        // This core stops before it has read the question.
        gathering.drained(&mut lines[2], Box::new(counts()));
        assert_eq!(gathering.finish().map(|(sum, _)| sum.held_bytes), Some(4 * 7));
        assert!(lines[0].is_drained() && !lines[1].is_drained() && lines[2].is_drained());
    }

    fn lines(others: usize) -> Vec<Line<u32>> {
        (0..others).map(|_| line().0).collect()
    }

    #[test]
    fn a_full_line_turns_connections_away_and_takes_the_rest() {
        let (mut line, _other) = line::<u32>();
        let taken = (0..10_000).take_while(|number| line.send_connection(*number, 0)).count();
        assert_eq!(taken, limits::shard::CONNECTIONS_ON_THEIR_WAY_MAX);
        line.send(ToOther::Report);
        line.send(ToOther::Report);
        line.send(ToOther::Stop(Stop::default()));
    }
}
