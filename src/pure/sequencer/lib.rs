//! The part of a member that orders all changes, and the formats of etcd's own files.
//!
//! Owns: the way of a request through Raft, the log and the state, and everything that only the leader does.
//! Always true: a reply leaves after the view that shows its effect.
//! Not here: connections of clients (`clients`), and files and threads (`platform`).
//!
//! | module | what it does | what is elsewhere |
//! |---|---|---|
//! | `etcd/` | the formats of etcd's own files: `bolt` for pages, `schema` for their content, and its log; imports of them, and snapshots in both directions | etchd's own log and checkpoints |
//! | `node/` | the sequencer: one file for each of its parts, and `storage` for everything about disk space | sockets |
//!
//! # Where is it?
//!
//! | question | place |
//! |---|---|
//! | When does a token end because its user was changed or deleted? | `node/tokens.rs` for simple tokens; `pure/state/auth/rules.rs` refuses a JWT of an older revision |
//! | When does a leader collect proposals before it sends them? | `node/group_commit.rs` |
//! | Which reads share one ReadIndex, and when is it repeated or given up? | `node/read_index.rs` |
//! | May this be written now? | `node/storage/mod.rs`, `may_write` |
//! | When does the server give up a request that waits for its entry? | `node/request_timeouts.rs`; `node/core.rs` has the duration |
//! | When are messages to other members held back until the log is durable? | `node/outbox.rs` |
//! | When does the server compact by itself? | `node/auto_compaction.rs` |
//! | Where is the revocation of an expired lease proposed? | `node/leases.rs`, `propose_revokes` |
//! | When does a lease get more time because the server could not listen? | `node/leases.rs` says which times count; `pure/state/lease/pauses.rs` what they earn |
//! | What becomes of the time of leases when the leader changes? | `pure/state/lease/deadlines.rs`, `promote`; `node/leases.rs` calls it |
//! | What does the leader answer to a keepalive or to LeaseTimeToLive, also for a lease that is unknown or has expired? | `node/leader_queries.rs` |
//! | When does a keepalive wait for entries that are not applied yet? | `node/pending_revokes.rs` |
//! | When does the log write? | `node/storage/log.rs` |
//! | When is a checkpoint made? | `node/storage/checkpoints.rs` |
//! | When is the NOSPACE alarm raised? | `node/storage/quota.rs` |
//! | What happens when a file was damaged by the disk? | `node/storage/scrubber.rs` while the server runs, `edge/member/recovery/` at a start |
//! | What does a defragmentation do? | `pure/store/mvcc/clean.rs` rewrites the segments when `node/storage/cleaner.rs` asks for it, then `node/storage/checkpoints.rs` makes a checkpoint |
//! | Which records leave the memory for their files? | `node/storage/eviction.rs` |
//! | When is the memory short, and what follows for writes, entries, the log and the cleaner? | `node/storage/memory/budget.rs` and `node/storage/memory/state.rs`; `edge/platform/os/memory.rs` measures it, and `node/memory_use.rs` has the margin |
//! | Which request is too large for the memory, and which waits for others? | `node/storage/admission.rs`; `pure/state/apply/need.rs` estimates what it takes |
//! | What is in a snapshot for a client or for another member, and what comes next in it? | `etcd/snapshot.rs`; `pure/clients/front/calls/snapshot.rs` and `edge/member/shard/snapshots.rs` send it |
//! | How is a snapshot or a directory of etcd checked before an import? | `etcd/source.rs` |
//! | How is data of etcd converted? | `etcd/import.rs` |
//! | When is a change of the members refused because it could cost the quorum, and when has a learner caught up enough to get a vote? | `node/membership.rs` |
//! | When does a new member serve? | `node/startup.rs` has the steps, and `node/mod.rs`, `publish_if`, takes them |
//! | When does a member doubt its own list of members, and which list of etcd counts? | `node/list_check.rs`; `etcd/membership.rs` |
//! | When does a member end because it was removed? | `node/membership.rs`, `has_left`, if its log says so; `pure/consensus/peers/receiving.rs` if only the others do |
//! | When does a leader hand over, and to which member? | `node/hand_over.rs` |
//! | Which version does the cluster have, and may it go back to an older one? | `node/versions.rs`; `pure/clients/front/services/downgrade.rs` accepts or refuses a downgrade |
//! | How often does a member tick, send heartbeats, and count late ones? | `node/raft_clock.rs` |
//! | How do members compare their data? | `node/corruption.rs` |
//! | What does a shadow compare, and when? | `node/shadow.rs`; `edge/cli/migrate/` reads its verdict |
//! | What can be changed while the server runs? | `node/settings.rs`; `edge/cli/set.rs` asks for it |
//! | Where is a metric counted? | where its event happens: search for `counters.NAME`. `node/mod.rs` counts changes of the leader and failed proposals, `node/apply.rs` puts and slow entries, `pure/clients/front/record/counters.rs` requests, `pure/consensus/peers/counts.rs` the traffic of members, and `edge/member/shard/sequencer.rs` the times of the disk |
//! | How are etcd's log and its bbolt files read? | `etcd/wal.rs`, `etcd/bolt/read.rs` |
//! | Which requests wait for their entries, and when are they proposed? | `node/requests.rs` |
//!
//! # When the disk is full
//!
//! | step | what happens | where |
//! |---|---|---|
//! | 1 | A new log segment or a file of a checkpoint gets no room. Writes to the log itself cannot run out of room, because segments are made at their full size. | `edge/platform/disk` reports it, `Node::handle_file_done` hears of it |
//! | 2 | The node gives up the reserve, a file of 24 MiB that it has kept for this, and tries again at once. | `node/storage/reserve.rs` |
//! | 3 | It refuses requests that add data. A member that is alone answers `mvcc: database space exceeded`. A member of a cluster answers `Unavailable`, so that its clients go to another one. Reads, deletes and compactions still work. | `node/storage/mod.rs`, `may_write` |
//! | 4 | It tells the operator in the log and as a metric. Its status, its list of alarms and `/health` show an alarm `NOSPACE` of this member alone, which is not replicated. | `Report::DiskFull`, `View::shown_alarms` |
//! | 5 | A follower that has no room for the next entry or for a snapshot cannot follow the leader. It ends its watches after a while, and refuses new ones and linearizable reads. | `is_left_behind` in `node/storage/mod.rs`, `pure/clients/front/leaderless.rs` |
//! | 6 | When deletes and a compaction have left files without use, a checkpoint is made, which removes them. Rewritten segments are written in steps that fit. | `node/storage/checkpoints.rs`, `pure/state/checkpoint/writer.rs`, `pure/store/mvcc/origin.rs` |
//! | 7 | When nothing waits for room and the reserve is there again, it takes all writes. | `node/storage/reserve.rs` |
//!
//! A start on a full disk continues in the last segment of the log instead of making a new one. A *failed*
//! write or sync of the log is something else: it ends the process with exit code 74.
//!
//! The quota (`--quota-backend-bytes`) is separate from the disk. A request that exceeds it waits until the
//! cleaner has given back what it can. If that is not enough, the member raises the NOSPACE alarm for the
//! whole cluster (`node/storage/quota.rs`).
//!
//! # When a snapshot of the leader is installed
//!
//! A member that lacks too much of the log gets the whole state instead. It keeps its own state until the new
//! one is complete, and then restarts from it within the same process.
//!
//! 1. The leader makes a database in etcd's format from a view, slice by slice, and sends it
//!    (`edge/member/shard/snapshots.rs`, `pure/consensus/peers/snapshots.rs`).
//! 2. The member writes it to `member/received-snapshot` while it goes on serving (`etcd/received.rs` gives
//!    the jobs, `edge/platform/disk/received.rs` carries them out).
//! 3. When it is complete and durable, Raft gets the message. If Raft takes it, the node stops changing its
//!    state (`node/install.rs`). Readers still see the old state, and keepalives are forwarded. Other
//!    requests wait.
//! 4. A mark with the member's term and vote is written to the folder. From here on the next start takes the
//!    new state, even after a crash.
//! 5. A thread imports the database beside the old data (`edge/member/import/received.rs`). Readers are
//!    served from the old state until the new one is in memory, if there is room for both.
//! 6. Clients are sent away, the loop ends, and the listeners stay open, so that new clients wait. The next
//!    start in the process puts the new data in the place of the old, removes the mark, and serves
//!    (`install_received` in `etcd/received.rs`, `edge/member/server/mod.rs`). If it still has to read the
//!    new state, `edge/member/entrance/unready.rs` tells clients so.
//!
//! A kill at any step leaves either the old state or the new one.
#![deny(unsafe_code)]

pub mod etcd;
pub mod node;
