//! What only the first core does: it runs the sequencer, accepts connections, gathers the metrics, and tells
//! the other cores to stop.

use std::sync::Arc;
use std::time::Duration;

use super::control::{Gathering, Line, ToFirst, ToOther};
use super::placement::{Acceptor, FIRST};
use super::{Links, Sequencer, ShardSlot};
use crate::status::metrics::{Feature, ShardCounts, Sources};
use etchd_platform::tls;
use etchd_sequencer::node::{Event, View};
use etchd_stdx::limits;
use etchd_stdx::mesh::Reader;
use etchd_stdx::time::Monotonic;

/// Milliseconds that leases get beyond a late turn, in which the keepalives that wait in sockets are read.
const CATCH_UP_MILLISECONDS: u64 = 100;
/// Nanoseconds from which on a write that the loop made itself is added to the deadlines of all leases,
/// because keepalives that came in time were not handled meanwhile. Leases last for seconds, so that
/// shorter writes do not matter.
const BLOCKED_NANOSECONDS_MIN: u64 = 10_000_000;

/// A question that the first core asks the program around it.
pub type Condition = Box<dyn FnMut() -> bool + Send>;

/// The parts that only the first core has.
pub struct FirstCore<S> {
    /// The sequencer, with the links to other members.
    pub sequencer: Sequencer,
    /// The published view, for the metrics.
    pub views: Reader<View>,
    pub(super) acceptor: Acceptor,
    /// The first listeners, up to this number, are for other members.
    pub(super) peer_listeners: usize,
    /// A line to each other core.
    pub(super) lines: Vec<Line<S>>,
    pub(super) gathering: Gathering,
    /// The numbers that all shards announce.
    pub(super) slots: Arc<[ShardSlot]>,
    pub(super) has_to_stop: Option<Condition>,
    pub(super) features: Vec<Feature>,
    pub(super) certificate_ends: Arc<tls::CertificateEnds>,
}

impl<S> FirstCore<S> {
    /// Passes a new client to a shard, or turns it away. Returns its socket if this core has to serve it.
    pub(super) fn place(
        &mut self,
        socket: S,
        listener: usize,
        to_wake: &mut [bool],
        now: Monotonic,
    ) -> Option<S> {
        let links = self.sequencer.links.as_ref().map_or(0, Links::connections);
        match self.acceptor.choose(links, now)? {
            FIRST => return Some(socket),
            core if self.lines[core - 1].send_connection(socket, listener) => to_wake[core] = true,
            core => self.acceptor.take_back(core),
        }
        None
    }

    /// Handles the messages of other cores.
    pub(super) fn receive(&mut self) {
        for (line, core) in self.lines.iter_mut().zip(1..) {
            while let Some(message) = line.receive() {
                match message {
                    ToFirst::Counts(counts) => self.gathering.add(line, &counts),
                    ToFirst::WantMetrics => self.gathering.want(core),
                    ToFirst::Drained(last) => self.gathering.drained(line, last),
                }
            }
        }
    }

    /// Asks the other cores to send their clients away, and to end.
    pub(super) fn stop_others(&mut self, stop: super::control::Stop, to_wake: &mut [bool]) {
        self.lines.iter_mut().for_each(|line| line.send(ToOther::Stop(stop)));
        to_wake[1..].fill(true);
    }

    /// Asks the other cores for their counters if a core wants metrics, and sends all numbers to those that
    /// wait for them. Returns them if this core is one of these. `own` gives the counters of this core.
    pub(super) fn gather_metrics(
        &mut self,
        own: impl FnOnce() -> ShardCounts,
        to_wake: &mut [bool],
    ) -> Option<Arc<Sources>> {
        if self.gathering.is_due() {
            let requested = self.gathering.begin(own(), &mut self.lines);
            to_wake[1..].iter_mut().zip(requested).for_each(|(wake, requested)| *wake |= requested);
        }
        let (sum, cores) = self.gathering.finish()?;
        let sources = Arc::new(self.sources(sum));
        for core in cores.iter().filter(|core| **core != FIRST) {
            self.lines[core - 1].send(ToOther::Metrics(Arc::clone(&sources)));
            to_wake[*core] = true;
        }
        cores.contains(&FIRST).then_some(sources)
    }

    /// Tells the node if this core could not listen to clients: it was `blocked` by a log write of its own,
    /// or its turn begins `late`, because the last one took long or the thread did not get a processor.
    pub(super) fn report_if_blocked(&mut self, mut blocked: Duration, late: Duration, now: Monotonic) {
        if late >= Duration::from_millis(limits::shares::DEAF_MILLISECONDS_MIN) {
            blocked = blocked.max(late + Duration::from_millis(CATCH_UP_MILLISECONDS));
        }
        if blocked >= Duration::from_nanos(BLOCKED_NANOSECONDS_MIN) {
            self.sequencer.node.handle_event(Event::Blocked(blocked), now);
        }
    }

    /// Copies the numbers for a scrape. `shards` is the sum of the counters of all cores.
    pub(super) fn sources(&mut self, shards: ShardCounts) -> Sources {
        let Sequencer { node, links, disk, .. } = &self.sequencer;
        let view = self.views.enter().load().clone();
        Sources {
            data_age: view.fresh_at.map(|at| node.status().now().since(at)),
            member_id: node.identity().member_id,
            features: self.features.clone(),
            certificate_ends: self.certificate_ends.get().map(|(flag, end)| (flag.to_owned(), end)).collect(),
            shards,
            view,
            counters: node.status().counters().clone(),
            is_installing: node.status().is_installing(),
            raft: node.status().raft_status(),
            disk: disk.clone(),
            peers: links.as_ref().map(Links::counts).unwrap_or_default(),
        }
    }
}
