//! The startup configuration of a shard's front.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use super::http_policy::HttpAccessPolicy;
pub use super::http_policy::ListenerRole;
use super::peer::RemotePeer;
use crate::watch::HubConfig;
use etchd_consensus::cluster::{ETCD_CLUSTER_VERSION, ETCD_VERSION};
use etchd_protocol::session::{self, AcceptedProtocols, RpcKind};
use etchd_protocol::wire::grpc::head::ResolvedPath;
use etchd_state::api::log_payload::RequestIds;
use etchd_state::api::rpcs::{Rpc, StreamingKind};
use etchd_state::credentials::jwt::Jwt;
use etchd_state::credentials::password;
use etchd_state::usage::UsageStats;
use etchd_stdx::limits;
use etchd_stdx::prng::Prng;

/// The configuration of a shard's front.
#[derive(Clone, Debug)]
pub struct FrontConfig {
    /// The shard's number.
    pub shard: u16,
    /// The number of shards that serve clients.
    pub shards: usize,
    /// Configuration of the sessions.
    pub session: session::SessionConfig,
    /// What each listener serves, by its number. A listener that is not listed serves all clients.
    pub listeners: Vec<ListenerRole>,
    /// The cluster's id, for response headers.
    pub cluster_id: u64,
    /// This member's id, for response headers.
    pub member_id: u64,
    /// `--enable-grpc-gateway`: RPCs are also served as JSON over HTTP/1.
    pub has_gateway: bool,
    /// `--cors` and `--host-whitelist`.
    pub access: Arc<HttpAccessPolicy>,
    /// True if TLS clients must present a certificate (`--client-cert-auth`, `--trusted-ca-file`).
    pub requests_certificates: bool,
    /// `--max-txn-ops`: the limit on operations in a transaction.
    pub txn_ops_max: usize,
    /// `--max-request-bytes`: the size limit for a log entry.
    pub request_bytes_max: usize,
    /// How long a stream that requires a leader stays open on a member without one.
    pub leaderless_max: Duration,
    /// The shortest TTL that this member grants, which follows from `--election-timeout`.
    pub lease_ttl_seconds_min: i64,
    /// `--metrics=extensive`: the durations of requests are measured.
    pub is_timed: bool,
    /// `--metrics-expose-names`: metrics listeners show client names and key prefixes without authentication.
    pub metrics_expose_names: bool,
    /// `--monitoring-role`: users with this role may see the usage statistics.
    pub monitoring_role: Option<Arc<str>>,
    /// The feature gate `PriorityRequest`: requests have the priorities of their RPCs.
    pub has_priorities: bool,
    /// `--cancel-denied-watches`: a watch or an observer of an election stops when its user may no longer read
    /// its keys.
    pub cancels_denied_watches: bool,
    /// The client usage statistics, shared by all shards of the member.
    pub usage_stats: Arc<UsageStats>,
    /// How many per million requests are sampled among those that their clients do not trace. `None` if tracing is
    /// off (`--enable-distributed-tracing`).
    pub traced_per_million: Option<u32>,
    /// The server version in the Status response.
    pub version: &'static str,
    /// The storage version in the Status response.
    pub storage_version: &'static str,
    /// Signs and verifies tokens (`--auth-token=jwt`). With `None`, members store the simple tokens that they
    /// issue.
    pub jwt: Option<Arc<Jwt>>,
    /// `--bcrypt-cost`, within bcrypt's valid range.
    pub bcrypt_cost: u32,
    /// The configuration of the watch hub.
    pub hub: HubConfig,
    /// The seed for the jitter of periodic watch progress, and for span ids.
    pub seed: u64,
    /// The ids that the shard assigns to its proposals.
    pub ids: RequestIds,
    /// The number of connections for which the shard has file descriptors. Near it, idle ones are closed.
    pub connections_max: usize,
    /// The memory limit of the process, in bytes.
    pub memory_limit: u64,
    /// The bytes that the connections of all shards hold, which every shard's ledger updates.
    pub held_bytes: Arc<AtomicUsize>,
}

impl FrontConfig {
    /// The configuration of a member's first shard with etcd's defaults.
    ///
    /// The server, the simulator, the tests and the benches start from it and override what they need, so a new
    /// field has its default in one place. `ids` supplies request ids, and three values are drawn from `seeds`.
    pub fn standard(cluster_id: u64, member_id: u64, ids: RequestIds, seeds: &mut Prng) -> FrontConfig {
        let mut session = session::SessionConfig::new(resolve_rpc_path);
        session.h2.seed = seeds.next_u64();
        FrontConfig {
            shard: 0,
            shards: 1,
            session,
            listeners: Vec::new(),
            cluster_id,
            member_id,
            has_gateway: true,
            access: Arc::default(),
            requests_certificates: false,
            metrics_expose_names: false,
            monitoring_role: None,
            lease_ttl_seconds_min: 2,
            txn_ops_max: limits::request::TXN_OPS_MAX_DEFAULT,
            request_bytes_max: limits::request::REQUEST_BYTES_MAX_DEFAULT,
            leaderless_max: limits::raft::LEADERLESS_ELECTIONS_MAX * Duration::from_secs(1),
            is_timed: false,
            has_priorities: false,
            cancels_denied_watches: true,
            usage_stats: Arc::default(),
            traced_per_million: None,
            version: ETCD_VERSION,
            storage_version: ETCD_CLUSTER_VERSION,
            jwt: None,
            bcrypt_cost: password::COST_DEFAULT,
            hub: HubConfig::new(
                seeds.next_u64(),
                limits::request::REQUEST_BYTES_MAX_DEFAULT,
                Duration::from_secs(600),
            ),
            seed: seeds.next_u64(),
            ids,
            connections_max: usize::MAX,
            memory_limit: u64::MAX,
            held_bytes: Arc::default(),
        }
    }

    /// The memory limit for all sessions of the member: `HELD_BYTES_MAX`, or less in a small container, but
    /// always enough for the longest request.
    pub fn held_bytes_max(&self) -> usize {
        let part = self.memory_limit / limits::shard::HELD_MEMORY_DIVISOR;
        let most = limits::shard::HELD_BYTES_MAX.min(usize::try_from(part).unwrap_or(usize::MAX));
        most.max(self.session.http_body_bytes_max)
    }
}

impl ListenerRole {
    /// Adapts the common session configuration `all` to a connection from `peer` on this listener.
    pub fn session(self, mut all: session::SessionConfig, peer: &RemotePeer) -> session::SessionConfig {
        let protocols = match self {
            ListenerRole::Clients => AcceptedProtocols::Both,
            ListenerRole::Grpc => AcceptedProtocols::Grpc,
            ListenerRole::Http | ListenerRole::Metrics => AcceptedProtocols::Http,
        };
        // With TLS, etcd leaves HTTP/2 to Go's HTTP server, which does not count PINGs, unless the listener
        // serves only gRPC.
        if peer.is_encrypted && self != ListenerRole::Grpc {
            all.h2.ping_policy = None;
        }
        session::SessionConfig { protocols, ..all }
    }
}

/// Looks up a request's `:path` in the table of RPCs, for sessions.
pub fn resolve_rpc_path(path: &[u8]) -> ResolvedPath {
    let Some(rpc) = Rpc::by_path(path) else {
        let service = path.strip_prefix(b"/").unwrap_or(path);
        let service =
            service.iter().rposition(|byte| *byte == b'/').map_or(service, |slash| &service[..slash]);
        let known = Rpc::ALL.iter().any(|rpc| rpc.row().service.as_bytes() == service);
        return if known { ResolvedPath::UnknownMethod } else { ResolvedPath::UnknownService };
    };
    let kind = match rpc.row().kind {
        StreamingKind::Unary => RpcKind::Unary,
        StreamingKind::ServerStream => RpcKind::ServerStream,
        StreamingKind::ClientStream | StreamingKind::Bidi => RpcKind::ClientStream,
    };
    ResolvedPath::Rpc { route: rpc as u16, kind }
}
