//! The replicated state, the requests that change it, and its checkpoints.
//!
//! Owns: the etcd API types, users, leases, and applying entries.
//! Always true: every member has the same state after the same entry.
//! Not here: entry ordering (`consensus`), and connections (`clients`).
//!
//! | module | purpose | out of scope |
//! |---|---|---|
//! | `api/` | the RPC table, messages, request validation, statuses, and log entry payloads | connections, storage |
//! | `auth/` | RBAC: users, roles, and the authorization rules for every request and entry | authentication |
//! | `credentials/` | passwords (bcrypt), simple tokens and JWT | authorization |
//! | `lease/` | leases and their keys (replicated), and their deadlines (leader only) | the key space |
//! | `checkpoint/` | writes the state to disk and loads it | checkpoint triggers |
//! | `apply/` | the only code that changes replicated state | clients, disks |
//! | `shadow.rs` | a shadow's verdict, as a message and as a file | the comparison (`sequencer`) |
//! | `usage/` | the heaviest clients and prefixes, prefix sizes, and each client's open resources | scheduling |
//!
//! # Where to find things
//!
//! | topic | code |
//! |---|---|
//! | RPCs and their required permissions | `api/rpcs.rs` |
//! | What a learner, or a member that is starting, left behind or in a split brain, may serve | `api/availability.rs` |
//! | Detecting a transaction that modifies a key twice | `api/validate/overlap.rs` |
//! | Request validation and its order, such as for an empty key or too many operations | `api/validate.rs` |
//! | Request size limits | `check_size` in `api/log_payload.rs` for `--max-request-bytes`; `pure/protocol/session/rpc.rs` rejects larger messages before reading them |
//! | Error messages for rejected requests | `api/status.rs`; `apply/statuses.rs` for failed entries |
//! | Validating user and role changes, such as to `root`, and enabling authentication | `auth/change.rs` |
//! | Password hashing and verification | `credentials/password.rs` |
//! | Login queueing and concurrency | `credentials/queue.rs`; `edge/platform/reactor/credentials.rs` has the threads |
//! | Token lifetime | `credentials/simple.rs`, `credentials/jwt.rs` |
//! | Requests that an alarm blocks | `apply/alarms.rs` |
//! | A request's cost against the quota | `api/cost.rs` |
//! | Whether a client exceeds its limits | `usage/client.rs`; `pure/clients/front/connections/watch_holding.rs` counts its watches |
//! | Computing prefix sizes | `usage/size.rs` |
//! | Effects and failures of puts, deletes and other log entries | `apply/mod.rs` |
//! | Transaction comparisons, and what a transaction's operations see | `apply/txn.rs` |
//! | An operation's memory needs | `apply/need.rs` |
//! | Rejected compactions | `compact` in `apply/mod.rs` |
//! | Lease expiry, and the revocation rate limit | `lease/deadlines.rs` |
//! | Deleting a revoked lease's keys, and rejecting grants | `RevokeRun` and `grant` in `apply/mod.rs` |
//! | Entry encoding and request IDs | `api/log_payload.rs` |
//! | Checkpoint file formats and loading | `checkpoint/format.rs`, `checkpoint/restore.rs`; `schema/disk/` specifies the formats |
//! | Decoding requests and encoding responses | `api/codec.rs`, `api/responses.rs` |
#![deny(unsafe_code)]

pub mod api;
pub mod apply;
pub mod auth;
pub mod checkpoint;
pub mod credentials;
pub mod lease;
pub mod shadow;
pub mod usage;
