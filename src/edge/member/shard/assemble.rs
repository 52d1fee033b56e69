//! Connects the cores of a member: makes their mailboxes, the published view, and the parts that each core
//! takes to its thread.

use std::sync::Arc;

use super::http::Http;
use super::placement::{self, Acceptor, FIRST};
use super::post::{Post, posts};
use super::reports::ForeignClients;
use super::{First, Sequencer, Shard, ShardSlot};
use crate::recovery::Log;
use etchd_clients::front::{self, Front};
use etchd_consensus::raft::Raft;
use etchd_platform::tls;
use etchd_sequencer::node::{self, Node};
use etchd_state::usage::Board;
use etchd_stdx::limits;
use etchd_stdx::mesh::{mailbox, published};
use etchd_stdx::prng::Prng;

/// The parts that a core takes to its thread. The first core stays on the thread where it was made.
pub struct CoreParts<S> {
    pub(super) core: usize,
    /// Only for a core that serves clients.
    pub(super) shard: Option<Shard>,
    pub(super) first: Option<First>,
    pub(super) post: Post<S>,
    /// Only if clients can use TLS.
    pub(crate) secure: Option<tls::Secure>,
    pub(super) board: Arc<Board>,
}

/// The settings for connecting a member's cores.
#[derive(Clone, Copy, Debug)]
pub struct Wiring {
    /// The number of cores, at least 1.
    pub cores: usize,
    /// The most client connections on all cores together.
    pub connections_max: u64,
}

/// Makes the parts of all cores, beginning with those of the first core. `front` is the configuration of the
/// first core. The other cores differ in their seeds.
pub fn assemble<S: Send>(
    log: Log,
    raft: Raft,
    node: node::Config,
    front: front::Config,
    wiring: Wiring,
) -> Vec<CoreParts<S>> {
    let Wiring { cores, connections_max } = wiring;
    let member_id = log.identity.member_id;
    let mut node = Node::new(node, raft, log.writer, front.ids.share(cores, cores + 1), log.restored);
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
        let serving = (0..cores).filter(|core| placement::serves(*core, cores)).count();
        front.connections_max = usize::try_from(connections_max).unwrap_or(usize::MAX) / serving;
        let (front, http) = (Front::new(front), Http::default());
        let foreign = ForeignClients::default();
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
        });
    }
    let sequencer = Sequencer::new(node, publisher, request_receivers, reply_senders);
    let acceptor = Acceptor::new(&slots, connections_max);
    let mut first = Some(First {
        sequencer,
        acceptor,
        member_id,
        features: Vec::new(),
        certificate_ends: Arc::default(),
        slots,
        views: metrics_views,
    });
    let parts = shards.into_iter().zip(posts(cores)).enumerate();
    parts
        .map(|(core, (shard, post))| {
            let shard = placement::serves(core, cores).then_some(shard);
            CoreParts {
                core,
                shard,
                first: first.take(),
                post,
                secure: None,
                board: Arc::clone(&front.board),
            }
        })
        .collect()
}
