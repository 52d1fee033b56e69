//! The replicated state, the requests that change it, and its checkpoints.
//!
//! Owns: etcd's API as types, users, leases, and the applying of entries.
//! Always true: every member has the same state after the same entry.
//! Not here: the order of entries (`consensus`), and connections (`clients`).
//!
//! | module | what it does | what is elsewhere |
//! |---|---|---|
//! | `api/` | the table of RPCs, their messages, the checks of requests, the statuses, and the payloads of log entries | connections, storage |
//! | `auth/` | users, roles, and the rules that every request and every entry has to pass | how users prove who they are |
//! | `credentials/` | passwords (bcrypt), simple tokens and JWT | what a user may do |
//! | `lease/` | the leases and their keys, which are replicated, and their deadlines, which only the leader keeps | the key space |
//! | `checkpoint/` | how the state is written to disk and read back | when a checkpoint is due |
//! | `apply/` | the only code that changes replicated state | clients, disks |
//! | `shadow.rs` | the verdict of a shadow, as a message and as a file | how it is found (`sequencer`) |
//! | `usage/` | the heaviest clients and prefixes, the sizes of prefixes, and what each client has open | who is served next |
//!
//! # Where is it?
//!
//! | question | place |
//! |---|---|
//! | Which RPCs are there, and which permission does each need? | `api/rpcs.rs` |
//! | When does a transaction change a key twice? | `api/validate/overlap.rs` |
//! | Which fields of a request are refused, such as an empty key or too many operations, and in which order? | `api/validate.rs` |
//! | When is a request too large? | `api/log_payload.rs`, `check_size`, for `--max-request-bytes`; `pure/protocol/session/rpc.rs` refuses longer messages before they are read |
//! | Which error text belongs to which refusal? | `api/status.rs`; `apply/statuses.rs` for entries that fail |
//! | Which changes of users and roles are refused, such as those of `root`, and when can authentication be turned on? | `auth/change.rs` |
//! | How are passwords hashed and compared? | `credentials/password.rs` |
//! | Which login is next, and how many run at a time? | `credentials/queue.rs`; `edge/platform/reactor/credentials.rs` has the threads |
//! | How long is a token valid? | `credentials/simple.rs`, `credentials/jwt.rs` |
//! | Which requests does an alarm refuse? | `apply/alarms.rs` |
//! | How many bytes does a request count for the quota? | `api/cost.rs` |
//! | When is a client over one of its limits? | `usage/client.rs`; `pure/clients/front/connections/watch_holding.rs` counts its watches |
//! | How are the sizes of prefixes found? | `usage/size.rs` |
//! | What does a put, a delete or another entry of the log change, and when does it fail? | `apply/mod.rs` |
//! | How does a transaction compare, and what do its operations see? | `apply/txn.rs` |
//! | How much memory does an operation take? | `apply/need.rs` |
//! | When is a compaction refused? | `apply/mod.rs`, `compact` |
//! | When does a lease end, and how fast are many expired leases revoked? | `lease/deadlines.rs` |
//! | How are the keys of a revoked lease deleted, and which grants are refused? | `apply/mod.rs`, `RevokeRun` and `grant` |
//! | How is an entry encoded, and how are the ids of requests made? | `api/log_payload.rs` |
//! | Which format do the files of a checkpoint have, and how are they read? | `checkpoint/format.rs`, `checkpoint/restore.rs`; `schema/disk/` describes them |
//! | How is a request decoded, and a response encoded? | `api/codec.rs`, `api/responses.rs` |
#![deny(unsafe_code)]

pub mod api;
pub mod apply;
pub mod auth;
pub mod checkpoint;
pub mod credentials;
pub mod lease;
pub mod shadow;
pub mod usage;
