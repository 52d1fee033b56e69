//! What a shard does for its clients: their requests, their watches and the JSON gateway.
//!
//! Owns: the calls and the watchers of a shard, and the order in which clients are served.
//! Always true: a shard reads only published views, and changes data only through the sequencer.
//! Not here: frames (`protocol`), and the log (`sequencer`).
//!
//! | module | what it does | what is elsewhere |
//! |---|---|---|
//! | `watch/` | the watchers of a shard and the queues of their events | connections |
//! | `gateway/` | the JSON gateway: paths, and JSON to protobuf and back | connections |
//! | `front/` | the clients of one shard: `connections`, the `calls` that wait or read for long, the `services` and `locks` with all RPCs, whose work `schedule` orders and `record` counts | the log, other shards |
//!
//! # Where is it?
//!
//! | question | place |
//! |---|---|
//! | Which RPCs does a learner refuse? | the column `served_by` in `pure/state/api/rpcs.rs`; `front/events.rs`, `check`, refuses them |
//! | Which requests run, and which wait, while no leader is known? | `front/run.rs`, `begin` |
//! | What does an RPC do, and how is it answered? | `front/services/`, one file for each service; `front/locks/` has Lock and Election |
//! | Which user makes a request, and what may that user do? | `front/identity.rs` (token or certificate), `pure/state/auth/rules.rs` (permissions), `pure/state/auth/grants.rs` (keys of all roles together) |
//! | How is an answer sent, and what is in its header? | `front/request.rs`, `Responder` |
//! | Which long read gets the next slice? | `front/calls/mod.rs`, `next_to_read`; `front/reads.rs` runs the slice |
//! | Who waits for a previous version that is only on the disk? | `watch/unread.rs` |
//! | When is an answer given up for lack of memory? | `front/headroom.rs` |
//! | When is a login refused? | `front/services/auth.rs` |
//! | Which checks does a request pass before it runs, when authentication is on? | `front/admission.rs`; a write is checked when it is applied, by `pure/state/apply/mod.rs`, `check_caller` |
//! | What do Status, Alarm, Hash, Snapshot and MoveLeader answer? | `front/services/maintenance.rs` |
//! | How large are the chunks of a RangeStream? | `front/calls/range_stream.rs` |
//! | When does a read have to ask the leader? | `front/run.rs`; `front/services/freshness.rs` has what a read can demand |
//! | When does a serializable read of a future revision wait? | `front/calls/early_reads.rs` |
//! | When does a request wait behind other requests of its connection? | `front/connections/long_answers.rs` |
//! | Where is a request counted, logged or traced? | `front/record/mod.rs` |
//! | How is a slow request noticed? | `front/record/counters.rs`; `edge/member/shard/reports.rs` logs it |
//! | Whose request is handled next, and how much of a turn does a client get? | `front/schedule/mod.rs` |
//! | Who counts as one client, and how many writes may it have under way? | `front/schedule/shares.rs` |
//! | When does a greedy client pause, and for how long? | `front/schedule/pace.rs`; `pure/state/usage/crowding.rs` says when the machine is crowded |
//! | Which requests go first when a client has no share left? | the column `class` in `pure/state/api/rpcs.rs`; `front/schedule/mod.rs`, `may_go_first`, reads it |
//! | What becomes of a write that waits for a leader when its client gives up? | `front/abandoned.rs` |
//! | Which requests overtake waiting calls while no leader is known? | `front/overtaking.rs` |
//! | How are requests counted for clients and prefixes, and which of them are sampled? | `front/record/meter.rs`; `pure/state/usage/board.rs` keeps the last hour |
//! | What is in a line of the access log? | `front/record/access_log.rs`; `pure/sequencer/node/stages.rs` has the times of the log |
//! | What happens to a client that does not read its answers? | `front/connections/connection.rs`, `is_stalled`; `front/pinned/mod.rs` bounds the compacted data that it keeps alive |
//! | Which hosts and web pages (CORS) may send requests over HTTP, and which paths are redirected? | `front/http_policy.rs` |
//! | How does a web page talk to the gateway over WebSocket? | `gateway/socket.rs` begins it, `pure/protocol/session/socket.rs` has the messages, `gateway/socket_text.rs` finds the requests in them |
//! | Which silent connections are closed when descriptors run low? | `front/connections/registry.rs`, `poll_silent` |
//! | Which path of the gateway is which RPC, and what do its header fields mean? | `gateway/head.rs`; the paths are in `pure/state/api/rpcs.rs` |
//! | Which status of HTTP does an error of the gateway get? | `gateway/mod.rs` |
//! | How does JSON become a request, and an answer JSON? | `gateway/read.rs`, `gateway/write.rs` |
//! | How long does a stop wait for clients? | `front/drain.rs` |
//! | Which watchers have a key in their range? | `watch/index.rs` |
//! | Which events does a watcher get, with filters and `prev_kv`, and how does a slow one catch up? | `watch/flow.rs` |
//! | When is a new watch refused, and which id does it get? | `watch/hub.rs`, `create` |
//! | When do watches, other streams and waiting requests end with `no leader`? | `front/leaderless.rs` |
//! | When does a watch end with the permission of its user? | `front/permitted.rs` |
//! | When does a compaction end a watch? | `watch/flow.rs`; `watch/hub.rs` refuses new ones |
//! | How are events encoded, and when are they cut into fragments? | `watch/event.rs`; `watch/flow.rs`, `queue`, decides on fragments |
//! | When does a watcher get its periodic progress notification? | `watch/hub.rs` |
//! | Which notifications follow a request for progress, for the consistent reads of Kubernetes? | `watch/eager.rs` |
//! | In which order do thousands of connections get an event? | `front/fan_out.rs` |
//! | When is a request for progress answered, so that the answer overtakes no event? | `watch/registry.rs`, `try_progress` |
//! | Which id does a lease get if the client names none? | `front/services/lease.rs` |
//! | How does a stream of keepalives keep its order, and slow a client down that does not read? | `front/services/lease.rs` |
//! | What wakes a client that waits for a lock? | `front/locks/steps.rs` |
//! | Which client gets a lock next? | `front/locks/contender.rs`; `front/locks/waiting_lines.rs` finds the key ahead of a waiter |
//! | How does an observer of an election hear of leaders? | `front/locks/election.rs`; `pure/state/apply/marks.rs` has the revisions that it skips |
//! | What becomes of the lock or the candidacy of a client that goes away? | `front/locks/withdrawal.rs` has the rule; `front/context.rs`, `withdraw`, follows it |
//! | Which connection sends next? | `front/connections/output.rs` |
//! | How many requests may a shard have at the sequencer? | `front/sequencer.rs` |
#![deny(unsafe_code)]

pub mod front;
pub mod gateway;
pub mod watch;
