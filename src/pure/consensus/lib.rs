//! How members agree on one order of entries.
//!
//! Owns: Raft's state, the format of the log, the members, and the protocol between them.
//! Always true: a message leaves only when the disk has what it speaks for.
//! Not here: what an entry means (`state`), and when it is proposed (`sequencer`).
//!
//! | module | what it does | what is elsewhere |
//! |---|---|---|
//! | `peer_wire/` | the bytes of messages between members | connections |
//! | `peers/` | etcd's peer protocol without sockets: which member connects to which, and what goes on which connection | what a message does, what a snapshot contains |
//! | `cluster/` | the members: their ids, how they change, and how the first ones are found by DNS or a discovery service | Raft's progress |
//! | `raft/` | terms, votes, the leader, and the order of entries; the algorithm is the crate `raft` | what an entry means |
//! | `wal/` | the format of the write-ahead log, its batches, and recovery | files |
//!
//! # Where is it?
//!
//! | question | place |
//! |---|---|
//! | When does the leader confirm a ReadIndex? | `raft/reads.rs` |
//! | What is written to the log, and which old segments are reused or removed? | `wal/writer.rs` |
//! | What is cut off from the log after a crash, and what counts as damage? | `wal/recovery.rs` |
//! | When is a new member refused because its id or its URL exists, or because there are too many learners? | `cluster/change.rs`, when the entry is applied |
//! | How are the ids of members and of the cluster computed? | `cluster/mod.rs` |
//! | Which settings does the crate `raft` get, such as pre-vote? | `raft/elections.rs` |
//! | When does a member stand for election, and when is a leader's disk stuck? | `raft/elections.rs` |
//! | When may the only voter elect itself, and whom does it ignore? | `raft/sole_voter.rs` |
//! | When does a member forward a write to the leader, and how many may be under way? | `raft/proposals.rs` |
//! | Which messages go to another member, on which connection? | `peers/sending.rs` |
//! | When is a connection to another member opened, and when is an attempt given up? | `peers/receiving.rs` asks for streams, `peers/members.rs` picks the URL, and `peers/connections.rs` has the deadlines; `edge/platform/net/dial.rs` connects, and `testing/world/dials.rs` does so in the simulator |
//! | Which connections do keepalives and other questions to a member share? | `peers/asking.rs`; `peers/serving.rs` keeps the answers in order |
//! | How much does the leader send a slow member, and when does it try a failed snapshot again? | `raft/flow.rs` |
//! | When does the log warn of another member's clock? | `peers/probes.rs` |
//! | What follows when a connection to another member ends, and when is that member gone? | `peers/mod.rs`, `end`; `peers/members.rs`, `take_gone` |
//! | Which requests of other members are refused? | `peers/gate.rs` |
//! | Which entries are kept for members that lag? | `raft/progress.rs`, `may_forget`; `pure/sequencer/node/storage/memory.rs` says how much memory they get |
//! | When does a member get a snapshot instead of entries? | `raft/log.rs` tells the crate `raft` that the entries are gone |
//! | What does `/version` say? | `cluster/mod.rs`, `versions` |
//! | Which messages of other members are refused before Raft sees them? | `raft/check.rs` |
//! | Which bytes and checksums does the log have? | `wal/format.rs` |
//! | How is a message of Raft encoded? | `peer_wire/message.rs`; `peer_wire/stream.rs` has the two kinds of streams |
#![deny(unsafe_code)]

pub mod cluster;
pub mod peer_wire;
pub mod peers;
pub mod raft;
pub mod wal;
