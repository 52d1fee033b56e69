//! The first core's extra duties: it runs the sequencer, accepts connections, gathers the metrics, and stops the
//! other cores.

use std::sync::Arc;
use std::time::Duration;

use super::control::{CoreChannel, CounterCollector, ToFirst, ToOther};
use super::placement::{FIRST, ShardPicker};
use super::{PeerLinks, SequencerDriver, ShardSlot};
use crate::status::metrics::{FeatureMetric, MetricSources, ShardCounts};
use etchd_clients::front::ListenerRole;
use etchd_platform::tls;
use etchd_sequencer::node::{NodeEvent, View};
use etchd_stdx::limits;
use etchd_stdx::mesh::EpochReader;
use etchd_stdx::time::Monotonic;

/// The extra time that leases get after a late turn, in which to read the keepalives queued in sockets.
const CATCH_UP_MILLISECONDS: u64 = 100;
/// A blocking write by the loop that takes at least this long extends all lease deadlines, because timely
/// keepalives were not handled meanwhile. Leases last for seconds, so shorter writes do not matter.
const BLOCKED_NANOSECONDS_MIN: u64 = 10_000_000;

/// A predicate that the surrounding program supplies to the first core.
pub type ExternalPredicate = Box<dyn FnMut() -> bool + Send>;

/// The parts that only the first core has.
pub struct FirstCore<S> {
    /// The sequencer, with the links to other members.
    pub sequencer: SequencerDriver,
    /// The published view, for the metrics.
    pub views: EpochReader<View>,
    pub(super) acceptor: ShardPicker,
    /// How many of the listeners are peer listeners, which come first.
    pub(super) peer_listeners: usize,
    /// What each of the other listeners serves.
    pub(super) listener_roles: Vec<ListenerRole>,
    /// A line to each other core.
    pub(super) lines: Vec<CoreChannel<S>>,
    pub(super) gathering: CounterCollector,
    /// The slots of all shards.
    pub(super) slots: Arc<[ShardSlot]>,
    pub(super) has_to_stop: Option<ExternalPredicate>,
    pub(super) features: Vec<FeatureMetric>,
    pub(super) certificate_ends: Arc<tls::CertificateEnds>,
}

impl<S> FirstCore<S> {
    /// Assigns a new client to a shard, or rejects it. Returns the socket if this core is to serve it. Otherwise sets
    /// the chosen core's flag in `to_wake`.
    pub(super) fn assign_client(
        &mut self,
        socket: S,
        listener: usize,
        to_wake: &mut [bool],
        now: Monotonic,
    ) -> Option<S> {
        let links = self.sequencer.links.as_ref().map_or(0, PeerLinks::connections);
        let core = match self.listener_roles.get(listener) {
            Some(ListenerRole::Metrics) => self.acceptor.choose_for_monitoring(links, now),
            _ => self.acceptor.choose(links, now),
        };
        match core? {
            FIRST => return Some(socket),
            core if self.lines[core - 1].send_connection(socket, listener) => to_wake[core] = true,
            core => self.acceptor.undo_choice(core),
        }
        None
    }

    /// Handles the messages of other cores.
    pub(super) fn receive_control_messages(&mut self) {
        for (line, core) in self.lines.iter_mut().zip(1..) {
            while let Some(message) = line.receive() {
                match message {
                    ToFirst::Counts(counts) => self.gathering.add(line, &counts),
                    ToFirst::WantMetrics => self.gathering.queue_request(core),
                    ToFirst::Drained(last) => self.gathering.handle_drained(line, last),
                }
            }
        }
    }

    /// Requests that the other cores drain their clients and stop.
    pub(super) fn stop_others(&mut self, stop: super::control::StopMode, to_wake: &mut [bool]) {
        self.lines.iter_mut().for_each(|line| line.send(ToOther::Stop(stop)));
        to_wake[1..].fill(true);
    }

    /// Starts a gathering round if a core wants metrics, and sends a finished round's data to the waiting cores.
    /// Returns the data if this core is one of them. `own` supplies this core's counters.
    pub(super) fn gather_metrics(
        &mut self,
        own: impl FnOnce() -> ShardCounts,
        to_wake: &mut [bool],
    ) -> Option<Arc<MetricSources>> {
        if self.gathering.is_due() {
            let requested = self.gathering.begin(own(), &mut self.lines);
            to_wake[1..].iter_mut().zip(requested).for_each(|(wake, requested)| *wake |= requested);
        }
        let (sum, cores) = self.gathering.finish()?;
        let sources = Arc::new(self.metric_sources(sum));
        for core in cores.iter().filter(|core| **core != FIRST) {
            self.lines[core - 1].send(ToOther::Metrics(Arc::clone(&sources)));
            to_wake[*core] = true;
        }
        cores.contains(&FIRST).then_some(sources)
    }

    /// Reports to the node how long this core could not read lease keepalives, so that it extends the leases. `blocked`
    /// is the time spent in a blocking WAL write. `late` is how long after its deadline this event loop iteration
    /// began, because the previous iteration was slow or the thread was descheduled. Short delays are ignored.
    pub(super) fn report_if_blocked(&mut self, mut blocked: Duration, late: Duration, now: Monotonic) {
        if late >= Duration::from_millis(limits::shares::DEAF_MILLISECONDS_MIN) {
            blocked = blocked.max(late + Duration::from_millis(CATCH_UP_MILLISECONDS));
        }
        if blocked >= Duration::from_nanos(BLOCKED_NANOSECONDS_MIN) {
            self.sequencer.node.handle_event(NodeEvent::Blocked(blocked), now);
        }
    }

    /// Copies everything that a metrics scrape needs. `shards` is the sum of all cores' counters.
    pub(super) fn metric_sources(&mut self, shards: ShardCounts) -> MetricSources {
        let SequencerDriver { node, links, disk, .. } = &self.sequencer;
        let view = self.views.enter().load().clone();
        MetricSources {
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
            peers: links.as_ref().map(PeerLinks::counts).unwrap_or_default(),
        }
    }
}
