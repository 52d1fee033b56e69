//! Consensus: how members agree on the order of entries.
//!
//! Owns: the Raft state, the WAL format, membership, and the peer protocol.
//! Always true: a message is sent only after the state it depends on is durable.
//! Not here: what an entry means (`state`), and when it is proposed (`sequencer`).
//!
//! | module | purpose | out of scope |
//! |---|---|---|
//! | `peer_wire/` | peer message encoding | connections |
//! | `peers/` | etcd's peer protocol, sans I/O: which member dials which, and what each connection carries | message handling, snapshot contents |
//! | `cluster/` | member IDs, membership changes, and bootstrap through DNS or a discovery service | Raft progress |
//! | `raft/` | terms, votes, leadership and entry order, on top of the `raft` crate | what an entry means |
//! | `repair.rs` | the repair marker, and which peers must respond before a repair begins | files, requests |
//! | `wal/` | the write-ahead log's format, batching and recovery | files |
//!
//! # Where to find things
//!
//! | topic | code |
//! |---|---|
//! | ReadIndex confirmation on the leader | `raft/reads.rs` |
//! | WAL contents, and recycling or deleting old segments | `wal/writer.rs` |
//! | Truncating a torn WAL tail after a crash, and detecting corruption | `wal/recovery.rs`, `wal/end_mark.rs` |
//! | Voting and following leaders during a repair | `raft/repair.rs` |
//! | Scrubbing the WAL, and finding the end of a corrupt one | `wal/verify.rs` |
//! | Rejecting a new member for a duplicate ID or URL, or too many learners | `cluster/change.rs`, at apply time |
//! | Computing member and cluster IDs | `cluster/mod.rs` |
//! | Configuration of the `raft` crate, such as pre-vote | `raft/elections.rs` |
//! | Starting elections, and detecting a stalled disk on the leader | `raft/elections.rs` |
//! | When a sole voter may elect itself, and which peers it ignores | `raft/sole_voter.rs` |
//! | Forwarding writes to the leader, and their in-flight limit | `raft/proposals.rs` |
//! | Routing peer messages to connections | `peers/sending.rs` |
//! | Dialing peers, and connect timeouts | `peers/receiving.rs` requests streams, `peers/members.rs` picks the URL, and `peers/connections.rs` has the deadlines; `edge/platform/net/dial.rs` connects, or `testing/world/dials.rs` in the simulator |
//! | Connection sharing for keepalives and other peer requests | `peers/querying.rs`; `peers/serving.rs` keeps responses in order |
//! | Flow control for slow members, and snapshot retries | `raft/flow.rs` |
//! | Peer clock drift warnings | `peers/probes.rs` |
//! | Handling a closed peer connection, and detecting a dead member | `end` in `peers/mod.rs`; `take_gone` in `peers/members.rs` |
//! | Rejected peer requests | `peers/gate.rs` |
//! | Retaining entries for lagging members | `may_evict_first` in `raft/progress.rs`; `pure/sequencer/node/storage/memory.rs` sets their memory budget |
//! | Sending a snapshot instead of entries | `raft/log.rs` tells the `raft` crate that the entries are gone |
//! | The `/version` response | `versions` in `cluster/mod.rs` |
//! | Validating peer messages before Raft sees them | `raft/check.rs` |
//! | WAL byte layout and checksums | `wal/format.rs` |
//! | Raft message encoding | `peer_wire/message.rs`; `peer_wire/stream.rs` has the two stream types |
#![deny(unsafe_code)]

pub mod cluster;
pub mod peer_wire;
pub mod peers;
pub mod raft;
pub mod repair;
pub mod wal;
