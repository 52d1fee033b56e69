//! Control messages between cores, as opposed to requests and replies: new connections, metrics and shutdown.
//!
//! The first core has a control channel, called a line, to each other core.
//! Owns: the lines, and the counters that are being gathered.
//! Always true: capacity is reserved for every message that must be delivered. Only a new connection can find a
//! line full.

use std::sync::Arc;
use std::time::Duration;

use crate::status::metrics::{MetricSources, ShardCounts};
use etchd_stdx::limits;
use etchd_stdx::mesh::{MailboxReceiver, MailboxSender, mailbox};

/// A message from the first core to another one.
pub(crate) enum ToOther<S> {
    /// A new client connection for the core to serve.
    Connection {
        /// The socket, which the core adopts.
        socket: S,
        /// The index of its listener.
        listener: usize,
    },
    /// Requests the core's counters.
    Report,
    /// The metrics data that the core requested.
    Metrics(Arc<MetricSources>),
    /// Requests that the core drain its clients and stop.
    Stop(StopMode),
}

/// How the cores stop.
#[derive(Clone, Copy, Default)]
pub(crate) struct StopMode {
    /// The grace period, after which the remaining connections are closed.
    pub within: Duration,
    /// True if the cluster has no other member.
    pub is_alone: bool,
}

/// A message from another core to the first one.
pub(crate) enum ToFirst {
    /// The counters that the first core requested.
    Counts(Box<ShardCounts>),
    /// A client of the core has requested metrics.
    WantMetrics,
    /// All of the core's clients have disconnected. These are its final counters, and no message follows.
    Drained(Box<ShardCounts>),
}

/// The maximum number of messages, other than connections, in flight on a line in one direction.
const RESERVED: usize = 4;

/// Another core's end of its line to the first one.
pub(crate) struct ControlChannel<S> {
    sender: MailboxSender<ToFirst>,
    /// The messages from the first core.
    pub receiver: MailboxReceiver<ToOther<S>>,
}

impl<S> ControlChannel<S> {
    /// Sends a message to the first core.
    pub(crate) fn send(&mut self, message: ToFirst) {
        assert!(self.sender.send(message).is_ok(), "a line keeps room for what can be on its way at once");
    }
}

/// The first core's end of a line to another core.
pub(crate) struct CoreChannel<S> {
    sender: MailboxSender<ToOther<S>>,
    receiver: MailboxReceiver<ToFirst>,
    /// True while a request for the other core's counters is outstanding.
    owes: bool,
    /// The core's final counters, once it has drained. It no longer replies then.
    last: Option<Box<ShardCounts>>,
}

/// Creates a control channel. Returns the first core's end and the other core's end.
pub(crate) fn control_line<S: Send>() -> (CoreChannel<S>, ControlChannel<S>) {
    let (to_other, from_first) = mailbox(limits::shard::CONNECTIONS_ON_THEIR_WAY_MAX + RESERVED);
    let (to_first, from_other) = mailbox(RESERVED);
    let line = CoreChannel { sender: to_other, receiver: from_other, owes: false, last: None };
    (line, ControlChannel { sender: to_first, receiver: from_first })
}

impl<S> CoreChannel<S> {
    /// The next message from the other core.
    pub(crate) fn receive(&mut self) -> Option<ToFirst> {
        self.receiver.receive()
    }

    /// True once the other core has drained its clients.
    pub(crate) fn is_drained(&self) -> bool {
        self.last.is_some()
    }

    /// Returns a stopped core's final counters, or requests the counters from a running core.
    fn final_counts_or_request(&mut self) -> Option<&ShardCounts> {
        if self.last.is_none() {
            self.owes = true;
            self.send(ToOther::Report);
        }
        self.last.as_deref()
    }

    /// Sends a message other than a connection. Capacity is reserved for those, so this cannot fail.
    pub(crate) fn send(&mut self, message: ToOther<S>) {
        assert!(self.sender.send(message).is_ok(), "a line keeps room for what is no connection");
    }

    /// Sends a connection if the channel has spare capacity. Otherwise drops it and returns false.
    #[must_use]
    pub(crate) fn send_connection(&mut self, socket: S, listener: usize) -> bool {
        let has_space = self.sender.spare_capacity() > RESERVED;
        has_space && self.sender.send(ToOther::Connection { socket, listener }).is_ok()
    }
}

/// Collects the counters of all cores for a metrics scrape.
#[derive(Default)]
pub(crate) struct CounterCollector {
    /// The cores that are waiting for the current round.
    waiting: Vec<usize>,
    /// The cores that requested metrics after the round began. It may miss their earlier activity, so they wait
    /// for the next one.
    requested: Vec<usize>,
    /// The number of cores whose counters are missing.
    missing: usize,
    sum: Option<ShardCounts>,
}

impl CounterCollector {
    /// Records that a core wants metrics.
    pub(crate) fn queue_request(&mut self, core: usize) {
        self.requested.push(core);
    }

    /// True if a core is waiting for metrics and no gathering round is in progress. The caller must then call
    /// [`CounterCollector::begin`].
    pub(crate) fn is_due(&self) -> bool {
        self.waiting.is_empty() && !self.requested.is_empty()
    }

    /// Begins a gathering round by requesting counters from all running cores. `own` are the first core's counters.
    /// Returns, for each control channel in `lines`, whether its core was sent a request and must be woken.
    pub(crate) fn begin<S>(&mut self, own: ShardCounts, lines: &mut [CoreChannel<S>]) -> Vec<bool> {
        assert!(self.is_due());
        self.waiting = std::mem::take(&mut self.requested);
        let mut sum = own;
        let requested =
            lines.iter_mut().map(|line| line.final_counts_or_request().map(|last| sum.add(last)).is_none());
        let requested: Vec<bool> = requested.collect();
        self.missing = requested.iter().filter(|requested| **requested).count();
        self.sum = Some(sum);
        requested
    }

    /// Adds the counters that another core has sent.
    pub(crate) fn add<S>(&mut self, line: &mut CoreChannel<S>, counts: &ShardCounts) {
        assert!(std::mem::take(&mut line.owes), "a report was asked for");
        self.sum.as_mut().expect("a round is in progress").add(counts);
        self.missing -= 1;
    }

    /// Records that another core has stopped. Its final counters serve as the reply to any outstanding request.
    pub(crate) fn handle_drained<S>(&mut self, line: &mut CoreChannel<S>, last: Box<ShardCounts>) {
        if line.owes {
            self.add(line, &last);
        }
        line.last = Some(last);
    }

    /// Ends the round once all cores have replied. Returns the summed counters, and the cores that requested them.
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
        let mut gathering = CounterCollector::default();
        assert!(!gathering.is_due() && gathering.finish().is_none());
        gathering.queue_request(1);
        assert!(gathering.is_due());
        let mut lines = lines(2);
        assert_eq!(gathering.begin(ShardCounts::none(), &mut lines), [true, true]);
        gathering.queue_request(0);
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
        let (mut gathering, mut lines) = (CounterCollector::default(), lines(3));
        gathering.handle_drained(&mut lines[0], Box::new(counts()));
        gathering.queue_request(0);
        assert_eq!(gathering.begin(counts(), &mut lines), [false, true, true]);
        gathering.add(&mut lines[1], &counts());
        assert!(gathering.finish().is_none());
        // This core stops before it has read the request.
        gathering.handle_drained(&mut lines[2], Box::new(counts()));
        assert_eq!(gathering.finish().map(|(sum, _)| sum.held_bytes), Some(4 * 7));
        assert!(lines[0].is_drained() && !lines[1].is_drained() && lines[2].is_drained());
    }

    fn lines(others: usize) -> Vec<CoreChannel<u32>> {
        (0..others).map(|_| control_line().0).collect()
    }

    #[test]
    fn a_full_line_turns_connections_away_and_takes_the_rest() {
        let (mut line, _other) = control_line::<u32>();
        let taken = (0..10_000).take_while(|number| line.send_connection(*number, 0)).count();
        assert_eq!(taken, limits::shard::CONNECTIONS_ON_THEIR_WAY_MAX);
        line.send(ToOther::Report);
        line.send(ToOther::Report);
        line.send(ToOther::Stop(StopMode::default()));
    }
}
