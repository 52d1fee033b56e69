//! A shard's client-facing logic: requests, watches and the JSON gateway.
//!
//! Owns: a shard's calls and watchers, and the order in which clients are served.
//! Always true: a shard reads only published views, and modifies data only through the sequencer.
//! Not here: framing (`protocol`), and the WAL (`sequencer`).
//!
//! | module | purpose | out of scope |
//! |---|---|---|
//! | `watch/` | a shard's watchers and their event queues | connections |
//! | `gateway/` | the JSON gateway: routing, and conversion between JSON and protobuf | connections |
//! | `front/` | a shard's clients: `connections`, waiting or long-running `calls`, RPC handlers in `services` and `locks`, scheduling in `schedule`, and accounting in `record` | the WAL, other shards |
//!
//! # Where to find things
//!
//! | topic | code |
//! |---|---|
//! | RPCs that a learner rejects | the `served_by` column in `pure/state/api/rpcs.rs`; `check` in `front/events.rs` enforces it |
//! | Which requests run or wait while there is no leader | `begin` in `front/run.rs` |
//! | RPC handlers | `front/services/`, one file per service; `front/locks/` has Lock and Election |
//! | Authentication and authorization (RBAC) | `front/identity.rs` (token or certificate), `pure/state/auth/rules.rs` (permissions), `pure/state/auth/grants.rs` (merged key ranges of all roles) |
//! | Sending a response and filling in its header | `Responder` in `front/request.rs` |
//! | Scheduling long reads | `next_to_read` in `front/calls/mod.rs`; `front/reads.rs` runs the slice |
//! | Waiting for a previous version that is only on disk | `watch/unread.rs` |
//! | All limits on client memory, and how they add up | `front/memory.rs` |
//! | Aborting a response under memory pressure | `front/headroom.rs` |
//! | Rejected logins | `front/services/auth.rs` |
//! | Request admission when authentication is enabled | `front/admission.rs`; `check_caller` in `pure/state/apply/mod.rs` checks writes at apply time |
//! | Status, Alarm, Hash, Snapshot and MoveLeader | `front/services/maintenance.rs` |
//! | RangeStream chunk size | `front/calls/range_stream.rs` |
//! | When a read must contact the leader | `front/run.rs`; `front/services/freshness.rs` has the freshness that a read can require |
//! | When a serializable read of a future revision waits | `front/calls/early_reads.rs` |
//! | When a request queues behind others on its connection | `front/connections/long_responses.rs` |
//! | Request counting, logging and tracing | `front/record/mod.rs` |
//! | Detecting a slow request | `front/record/slow_log.rs`; `edge/member/shard/reports.rs` logs it |
//! | Request scheduling, and each client's share of a loop iteration | `front/schedule/mod.rs` |
//! | Client identity, and its limit on in-flight writes | `front/schedule/shares.rs` |
//! | Throttling greedy clients | `front/schedule/pace.rs`; `pure/state/usage/crowding.rs` detects CPU contention |
//! | Priority requests from a client that has used up its share | the `class` column in `pure/state/api/rpcs.rs`; `may_bypass_share` in `front/schedule/mod.rs` reads it |
//! | Cancelling a write that is waiting for a leader | `front/abandoned.rs` |
//! | Requests that bypass waiting calls while there is no leader | `front/overtaking.rs` |
//! | Usage accounting and sampling per client and prefix | `front/record/meter.rs`; `pure/state/usage/usage_stats.rs` keeps the last hour |
//! | Access log fields | `front/record/access_log.rs`; `pure/sequencer/node/stages.rs` has the WAL and commit timings |
//! | Clients that do not read their responses | `deferred` and `is_stalled` in `front/connections/connection.rs`; `front/pinned/mod.rs` limits the compacted data that they pin |
//! | Allowed HTTP hosts, CORS origins and redirects | `front/http_policy.rs` |
//! | The gateway over WebSocket | `gateway/socket.rs` upgrades the connection, `pure/protocol/session/socket.rs` handles messages, and `gateway/socket_text.rs` extracts the requests |
//! | Closing idle connections when file descriptors run low | `poll_idle_to_close` in `front/connections/registry.rs` |
//! | Gateway routes and headers | `gateway/head.rs`; the paths are in `pure/state/api/rpcs.rs` |
//! | HTTP status codes for gateway errors | `gateway/mod.rs` |
//! | Decoding JSON requests and encoding JSON responses | `gateway/read.rs`, `gateway/write.rs` |
//! | How long shutdown waits for clients | `front/drain.rs` |
//! | Finding the watchers whose range contains a key | `watch/index.rs` |
//! | Event delivery with filters and `prev_kv`, and catch-up for slow watchers | `watch/flow.rs`; `watch/pause.rs` spaces the passes |
//! | Rejecting new watches, and assigning watch IDs | `create` in `watch/hub.rs` |
//! | Failing watches, other streams and waiting requests with `no leader` | `front/leaderless.rs` |
//! | Holding, resuming or cancelling a watch whose user loses permission | `front/permitted.rs`, `watch/denied.rs` |
//! | Keeping compacted revisions for watchers that are behind | `watch/history.rs`; `front/watch_pins.rs` limits it |
//! | Cancelling a watch after a compaction | `watch/flow.rs`; `watch/hub.rs` rejects new watches |
//! | Event encoding and fragmentation | `watch/event.rs`; `queue` in `watch/flow.rs` decides when to fragment |
//! | Periodic progress notifications | `watch/hub.rs` |
//! | Extra notifications after a progress request, for Kubernetes consistent reads | `watch/eager.rs` |
//! | Fan-out order across thousands of connections | `front/fan_out.rs` |
//! | Ordering a progress response after pending events | `try_send_progress` in `watch/registry.rs` |
//! | Generating a lease ID when the client gives none | `front/services/lease.rs` |
//! | Ordering and backpressure on keepalive streams | `front/services/lease.rs` |
//! | Waking a lock waiter | `front/locks/steps.rs` |
//! | Which client acquires a lock next | `front/locks/contender.rs`; `front/locks/waiting_lines.rs` finds the key ahead of a waiter |
//! | Notifying an election observer of leaders | `front/locks/election.rs`; `pure/state/apply/marks.rs` has the revisions that it skips |
//! | Cleaning up a departed client's lock or candidacy | `front/locks/withdrawal.rs` defines the rule; `withdraw` in `front/context.rs` applies it |
//! | Which connection sends next | `front/connections/output.rs` |
//! | A shard's limit on in-flight sequencer requests | `front/sequencer.rs` |
#![deny(unsafe_code)]

pub mod front;
pub mod gateway;
pub mod watch;
