//! Wires a member's cores together: creates their mailboxes, the published view, and each core's parts.

use std::sync::Arc;

use super::control::{self, CounterCollector};
use super::first::{ExternalPredicate, FirstCore};
use super::http::HttpRequests;
use super::placement::{self, FIRST, ShardPicker};
use super::reports::UnexpectedTlsWarning;
use super::{CoreRole, PeerLinks, SequencerDriver, Shard, ShardSlot};
use crate::recovery::RecoveredData;
use crate::status::metrics::FeatureMetric;
use etchd_clients::front::{self, ClientFrontend};
use etchd_consensus::raft::Raft;
use etchd_platform::os::memory::MemoryGauge;
use etchd_platform::tls;
use etchd_sequencer::node::{self, SequencerNode};
use etchd_state::usage::UsageStats;
use etchd_stdx::limits;
use etchd_stdx::mesh::{mailbox, published};
use etchd_stdx::prng::Prng;

/// The parts that move to a core's thread. Those of the first core stay on the thread that created them.
pub struct CoreParts<S> {
    pub(super) core: usize,
    /// Only for a core that serves clients.
    pub(super) shard: Option<Shard>,
    pub(super) role: CoreRole<S>,
    /// Only if clients can use TLS.
    pub(super) secure: Option<tls::ShardTls>,
    pub(super) usage_stats: Arc<UsageStats>,
    pub(super) polls: bool,
}

/// What connects a member's cores with each other and with the program around them.
#[derive(Default)]
pub struct CoreWiring {
    /// The number of cores, at least 1.
    pub cores: usize,
    /// True if the loops poll instead of sleeping.
    pub polls: bool,
    /// True if this member has the process's memory to itself, unlike in a test that runs several members.
    pub measures_memory: bool,
    /// The maximum number of client connections across all cores.
    pub connections_max: u64,
    /// Only if clients can use TLS.
    pub secure: Option<tls::ShardTls>,
    /// The connections to other members. A member that will always be alone has none.
    pub links: Option<PeerLinks>,
    /// How many of the first core's listeners are peer listeners, which come first.
    pub peer_listeners: usize,
    /// Checked each time the first core is woken. Returning true starts the shutdown.
    pub has_to_stop: Option<ExternalPredicate>,
    /// The feature gates, for the metrics.
    pub features: Vec<FeatureMetric>,
    /// The certificates' expiry times, for the metrics.
    pub certificate_ends: Arc<tls::CertificateEnds>,
}

/// Builds the parts of each core, in core order. The first core uses the seeds in `front`, and the others get
/// different ones.
pub fn assemble<S: Send>(
    log: RecoveredData,
    raft: Raft,
    node: node::NodeConfig,
    front: front::FrontConfig,
    wiring: CoreWiring,
) -> Vec<CoreParts<S>> {
    let CoreWiring { cores, connections_max, .. } = wiring;
    let mut node =
        SequencerNode::new(node, raft, log.writer, front.ids.share(cores, cores + 1), log.restored);
    // There is one epoch slot for each core, and one for the metrics of the first core.
    let (publisher, mut readers) = published(node.view(), cores + 1);
    let metrics_views = readers.pop().expect("one more than cores was made");
    let slots: Arc<[ShardSlot]> = (0..cores).map(|_| ShardSlot::new()).collect();
    let mut seeds = Prng::new(front.seed);
    let (mut request_receivers, mut reply_senders) = (Vec::new(), Vec::new());
    let mut shards = Vec::new();
    for (core, views) in readers.into_iter().enumerate() {
        let (requests, request_receiver) = mailbox(limits::request::PROPOSALS_OUTSTANDING_MAX * 2);
        let (reply_sender, replies) = mailbox(limits::request::PROPOSALS_OUTSTANDING_MAX * 2);
        request_receivers.push(request_receiver);
        reply_senders.push(reply_sender);
        let mut front = front.clone();
        front.shard = u16::try_from(core).expect("cores are counted in thousands at most");
        front.ids = front.ids.share(core, cores + 1);
        if core != FIRST {
            front.seed = seeds.next_u64();
            front.session.h2.seed = seeds.next_u64();
            front.hub.seed = seeds.next_u64();
        }
        let (slot, slots) = (slots[core].clone(), Arc::clone(&slots));
        let serving = (0..cores).filter(|core| placement::serves_clients(*core, cores)).count();
        front.shards = serving;
        front.connections_max = usize::try_from(connections_max).unwrap_or(usize::MAX) / serving;
        let (front, http) = (ClientFrontend::new(front), HttpRequests::default());
        let foreign = UnexpectedTlsWarning::default();
        shards.push(Shard {
            front,
            views,
            requests,
            replies,
            slot,
            slots,
            watches: 0,
            adopted: 0,
            http,
            foreign,
            memory: wiring.measures_memory.then(MemoryGauge::default),
        });
    }
    let (lines, channels): (_, Vec<_>) = (1..cores).map(|_| control::control_line()).unzip();
    let first = FirstCore {
        sequencer: SequencerDriver::new(
            node,
            wiring.links,
            wiring.measures_memory.then(MemoryGauge::default),
            publisher,
            request_receivers,
            reply_senders,
        ),
        views: metrics_views,
        acceptor: ShardPicker::new(&slots, connections_max),
        peer_listeners: wiring.peer_listeners,
        listener_roles: front.listeners.clone(),
        lines,
        gathering: CounterCollector::default(),
        slots,
        has_to_stop: wiring.has_to_stop,
        features: wiring.features,
        certificate_ends: wiring.certificate_ends,
    };
    let roles =
        std::iter::once(CoreRole::First(Box::new(first))).chain(channels.into_iter().map(CoreRole::Other));
    let parts = |(core, (shard, role))| {
        let shard = placement::serves_clients(core, cores).then_some(shard);
        CoreParts {
            core,
            shard,
            role,
            secure: wiring.secure.clone(),
            usage_stats: Arc::clone(&front.usage_stats),
            polls: wiring.polls,
        }
    };
    shards.into_iter().zip(roles).enumerate().map(parts).collect()
}
