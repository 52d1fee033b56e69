//! The node's queries to peers, which share a few connections.
//!
//! Each kind of query has its own connections, so that a slow response, such as a hash, never delays a keepalive.
//! Queries with small responses are pipelined (RFC 9112, section 9.3.2).

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::calls::{CallPurpose, CompletedCall};
use super::connections::AfterInput;
use super::core::PeerState;
use super::effects::{CallFailed, ConnectionId, DialFailed, PeerEffect, QueryId};
use super::queries::{PeerQuery, QueryClass};
use crate::raft::MemberId;
use etchd_stdx::limits::peers::{
    CALL_IDLE_SECONDS, PIPELINED_MAX, QUERY_CONNECTIONS_MAX, REDIAL_MILLISECONDS,
};
use etchd_stdx::time::Monotonic;

/// Another connection is opened once every connection has this many queries in flight. An etcd leader serves the
/// queries of one connection sequentially.
const PIPELINED_BUSY: usize = 8;

/// Sends the node's queries, and reports exactly one result for each.
#[derive(Debug, Default)]
pub(super) struct PeerQueryClient {
    pub(super) pools: BTreeMap<PoolId, QueryPool>,
    last_id: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PoolId {
    pub(super) to: MemberId,
    pub(super) kind: QueryClass,
}

/// The connections for one kind of query to one peer. A pool exists as long as it has a connection.
#[derive(Debug, Default)]
pub(super) struct QueryPool {
    /// The open connections, each with its in-flight queries in order.
    open: BTreeMap<ConnectionId, VecDeque<QueryId>>,
    opening: Option<ConnectionId>,
    /// No further connection is opened before this time.
    dial_at: Monotonic,
    waiting: VecDeque<WaitingQuery>,
}

/// A query for which no connection has capacity.
#[derive(Debug)]
struct WaitingQuery {
    id: QueryId,
    query: PeerQuery,
    given_up_at: Monotonic,
}

impl PeerQueryClient {
    /// Queues a query in the pool for its peer and kind, and sends what the pool can take. A query to an unknown
    /// member fails as [`CallFailed::Lost`].
    pub(super) fn send_request(
        &mut self,
        core: &mut PeerState,
        now: Monotonic,
        to: MemberId,
        query: PeerQuery,
    ) -> QueryId {
        self.last_id += 1;
        let id = QueryId(self.last_id);
        if core.members.known.contains_key(&to) {
            let key = PoolId { to, kind: query.class() };
            let pool = self.pools.entry(key).or_default();
            pool.waiting.push_back(WaitingQuery { id, query, given_up_at: now + core.config.call_timeout() });
            pool.send_waiting(core, now, key);
        } else {
            fail_queries(core, [id], CallFailed::Lost);
        }
        id
    }

    /// Returns the connections for leader-only queries.
    pub(super) fn connections_to_leaders(&self) -> Vec<ConnectionId> {
        let pools = self.pools.iter().filter(|(key, _)| key.kind.is_for_leader());
        pools.flat_map(|(_, pool)| pool.open.keys().copied().chain(pool.opening)).collect()
    }

    /// Handles a query connection that has just opened.
    pub(super) fn handle_connected(
        &mut self,
        core: &mut PeerState,
        now: Monotonic,
        connection: ConnectionId,
        key: PoolId,
    ) {
        let pool = self.pools.get_mut(&key).expect("it has a connection");
        pool.opening = None;
        pool.open.insert(connection, VecDeque::new());
        restart_timeout(core, now, connection, None);
        pool.send_waiting(core, now, key);
    }

    /// Reports the response to the connection's oldest query, and sends waiting queries. An unsolicited response closes
    /// the connection.
    pub(super) fn handle_reply(
        &mut self,
        core: &mut PeerState,
        now: Monotonic,
        kind: QueryClass,
        done: CompletedCall,
    ) -> AfterInput {
        let key = PoolId { to: done.to, kind };
        let pool = self.pools.get_mut(&key).expect("it has a connection");
        let Some(requested) = pool.open.get_mut(&done.connection) else { return AfterInput::Close };
        let Some(query) = requested.pop_front() else { return AfterInput::Close };
        core.effects.push_back(PeerEffect::Responded { query, reply: Ok(done.reply) });
        if !done.keeps_connection {
            return AfterInput::Close;
        }
        restart_timeout(core, now, done.connection, (!requested.is_empty()).then_some(kind));
        pool.send_waiting(core, now, key);
        AfterInput::Keep
    }

    /// Handles a closed query connection by failing its in-flight queries. If the pool has no other connection, its
    /// waiting queries fail too.
    pub(super) fn end(
        &mut self,
        core: &mut PeerState,
        connection: ConnectionId,
        key: PoolId,
        why: DialFailed,
    ) {
        let pool = self.pools.get_mut(&key).expect("it has a connection");
        pool.opening.take_if(|opening| *opening == connection);
        let mut lost = pool.open.remove(&connection).unwrap_or_default();
        if pool.open.is_empty() && pool.opening.is_none() {
            lost.extend(pool.waiting.iter().map(|waiting| waiting.id));
            self.pools.remove(&key);
        }
        fail_queries(
            core,
            lost,
            if why == DialFailed::ConnectionRefused {
                CallFailed::ConnectionRefused
            } else {
                CallFailed::Lost
            },
        );
    }
}

impl QueryPool {
    /// Sends the waiting queries on the least loaded connections, and opens another one if all are busy. Queries
    /// that have waited too long fail instead.
    fn send_waiting(&mut self, core: &mut PeerState, now: Monotonic, PoolId { to, kind }: PoolId) {
        let busy = if kind.is_pipelined() { PIPELINED_BUSY } else { 1 };
        let most = if kind.is_pipelined() { PIPELINED_MAX } else { 1 };
        while let Some(first) = self.waiting.front() {
            if first.given_up_at <= now {
                fail_queries(core, [first.id], CallFailed::Lost);
                self.waiting.pop_front();
                continue;
            }
            let may_grow = self.opening.is_none() && self.open.len() < QUERY_CONNECTIONS_MAX;
            if may_grow && self.dial_at <= now && self.open.values().all(|requested| requested.len() >= busy)
            {
                self.opening = Some(core.dial_call(now, to, CallPurpose::Query(kind)));
                self.dial_at = now + Duration::from_millis(REDIAL_MILLISECONDS);
            }
            let free = self.open.iter_mut().filter(|(_, requested)| requested.len() < most);
            let Some((&connection, requested)) = free.min_by_key(|(_, requested)| requested.len()) else {
                return;
            };
            requested.push_back(first.id);
            core.request(connection, &first.query.http_request());
            if requested.len() == 1 {
                restart_timeout(core, now, connection, Some(kind));
            }
            self.waiting.pop_front();
        }
    }
}

/// Restarts a connection's timeout. `awaited` is the class of its in-flight queries, or `None` if it is idle.
fn restart_timeout(
    core: &mut PeerState,
    now: Monotonic,
    connection: ConnectionId,
    awaited: Option<QueryClass>,
) {
    let timeout = match awaited {
        None => Duration::from_secs(CALL_IDLE_SECONDS),
        // Short enough that a keepalive can still be retried on another connection.
        Some(kind) if kind.is_pipelined() => core.config.timeouts.read.max(core.config.election_timeout),
        Some(_) => core.config.call_timeout(),
    };
    core.connections.touch(connection).call().until = now + timeout;
}

fn fail_queries(core: &mut PeerState, queries: impl IntoIterator<Item = QueryId>, why: CallFailed) {
    core.effects.extend(queries.into_iter().map(|query| PeerEffect::Responded { query, reply: Err(why) }));
}
