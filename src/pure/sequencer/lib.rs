//! The sequencer, which orders all of a member's writes, and etcd's file formats.
//!
//! Owns: a request's path through Raft, the WAL and the state machine, and all leader-only work.
//! Always true: a reply is sent only after the view that contains its effect is published.
//! Not here: client connections (`clients`), and files and threads (`platform`).
//!
//! | module | purpose | out of scope |
//! |---|---|---|
//! | `boot/` | the states of a data directory, the conflicts that stop a start, and how a member starts | reading and changing files |
//! | `etcd/` | etcd's file formats (`bolt` for pages, `schema` for their contents, and its WAL), imports, and sending and receiving snapshots | etchd's own WAL and checkpoints |
//! | `node/` | the sequencer, with one file per component, and `storage` for everything about disk space | sockets |
//!
//! # Where to find things
//!
//! | topic | code |
//! |---|---|
//! | Invalidating tokens when a user is changed or deleted | `node/tokens.rs` for simple tokens; `pure/state/auth/rules.rs` rejects JWTs from an older revision |
//! | Batching proposals on the leader (group commit) | `node/group_commit.rs` |
//! | ReadIndex batching, retries and timeouts | `node/read_index.rs` |
//! | Whether a write is currently allowed | `may_write` in `node/storage/mod.rs` |
//! | Timing out a request that is waiting for its entry | `node/request_timeouts.rs`; `node/core.rs` has the duration |
//! | Holding peer messages until the WAL is durable | `node/outbox.rs` |
//! | Auto-compaction | `node/auto_compaction.rs` |
//! | Proposing the revocation of expired leases | `propose_revokes` in `node/leases.rs` |
//! | Extending leases when keepalives could not be processed | `node/leases.rs` decides which stalls count; `pure/state/lease/pauses.rs` computes the extension |
//! | Lease deadlines after a leader change | `promote` in `pure/state/lease/deadlines.rs`; `node/leases.rs` calls it |
//! | The leader's keepalive and LeaseTimeToLive responses, including for unknown or expired leases | `node/leader_queries.rs` |
//! | When a keepalive waits for unapplied entries | `node/pending_revokes.rs` |
//! | WAL write scheduling | `node/storage/log.rs` |
//! | Finding corruption while running | `node/storage/scrubber.rs` for files, `node/corruption.rs` for hashes; `node/repair.rs` begins and ends a repair |
//! | Checkpoint triggers | `node/storage/checkpoints.rs` |
//! | Raising the NOSPACE alarm | `node/storage/quota.rs` |
//! | Handling disk corruption | `node/storage/scrubber.rs` at runtime, `edge/member/recovery/` at startup |
//! | Defragmentation | `pure/store/mvcc/clean.rs` rewrites segments at the request of `node/storage/cleaner.rs`, then `node/storage/checkpoints.rs` takes a checkpoint |
//! | Evicting records from memory to revision files | `node/storage/eviction.rs` |
//! | Memory pressure, and its effect on writes, entries, the log and the cleaner | `node/storage/memory/budget.rs` and `node/storage/memory/state.rs`; `edge/platform/os/memory.rs` measures usage, and `node/memory_use.rs` defines the margin |
//! | Rejecting or queueing requests that need too much memory | `node/storage/admission.rs`; `pure/state/apply/need.rs` estimates their needs |
//! | Contents and order of a snapshot for a client or peer | `etcd/snapshot.rs`; `pure/clients/front/calls/snapshot.rs` and `edge/member/shard/snapshots.rs` send it |
//! | Validating an etcd snapshot or data directory before import | `etcd/source.rs` |
//! | Converting etcd data, and converting back | `etcd/import.rs`, `etcd/rollback.rs` |
//! | Rejecting membership changes that risk quorum loss, and when a learner can be promoted | `node/membership.rs` |
//! | Announcing the commit of a membership change before the response | `node/announcements.rs` |
//! | When a new member starts serving | `node/startup.rs` defines the steps, and `publish_attributes_if_at` in `node/mod.rs` runs them |
//! | Verifying a suspect member list, and which of etcd's lists is authoritative | `node/list_check.rs`; `etcd/membership.rs` |
//! | Exiting after removal from the cluster | `has_left` in `node/membership.rs` if the local log has the removal; `pure/consensus/peers/receiving.rs` if only peers report it |
//! | When to transfer leadership, and to which member | `node/leader_transfer.rs` |
//! | Cluster version and downgrades | `node/versions.rs`; `pure/clients/front/services/downgrade.rs` accepts or rejects a downgrade |
//! | Tick and heartbeat intervals, and counting late heartbeats | `node/raft_clock.rs` |
//! | Corruption checks between members | `node/corruption.rs` |
//! | What a shadow compares, and when | `node/shadow.rs`; `edge/cli/migrate/` reads its verdict |
//! | Settings that can change at runtime | `node/settings.rs`; `edge/cli/set.rs` is the client |
//! | Where a metric is counted | where the event happens: search for `counters.NAME`. See `node/mod.rs` for leader changes and failed proposals, `node/apply.rs` for puts and slow entries, `pure/clients/front/record/counters.rs` for requests, `pure/consensus/peers/counts.rs` for peer traffic, and `edge/member/shard/sequencer.rs` for disk latency |
//! | Reading etcd's WAL and bbolt files | `etcd/wal.rs`, `etcd/bolt/read.rs` |
//! | Pending requests, and when they are proposed | `node/requests.rs` |
//!
//! # When the disk is full
//!
//! | step | what happens | where |
//! |---|---|---|
//! | 1 | There is no space for a new WAL segment or a checkpoint file. WAL writes themselves cannot run out of space, because segments are preallocated. | `edge/platform/disk` reports it to `SequencerNode::handle_file_done` |
//! | 2 | The node releases the reserve, a 24 MiB file kept for this purpose, and retries immediately. | `node/storage/reserve.rs` |
//! | 3 | The node rejects requests that add data. A single member returns `mvcc: database space exceeded`. A member of a larger cluster returns `Unavailable`, so that its clients fail over. Reads, deletes and compactions still work. | `node/storage/mod.rs`, `may_write` |
//! | 4 | A log message and a metric alert the operator. The member's status, alarm list and `/health` show a local `NOSPACE` alarm, which is not replicated. | `NodeReport::DiskFull`, `View::shown_alarms` |
//! | 5 | A follower without space for the next entry or a snapshot cannot follow the leader. After a while it cancels its watches, and it rejects new watches and reads. | `is_left_behind` in `node/storage/mod.rs`, `pure/clients/front/leaderless.rs` |
//! | 6 | Once deletes and a compaction have made files obsolete, a checkpoint removes them. Rewritten segments are written in steps that fit the free space. | `node/storage/checkpoints.rs`, `pure/state/checkpoint/writer.rs`, `pure/store/mvcc/origin.rs` |
//! | 7 | When nothing is waiting for space and the reserve is restored, the node accepts all writes again. | `node/storage/reserve.rs` |
//!
//! On a full disk, startup appends to the last WAL segment instead of creating a new one. A *failed* WAL
//! write or fsync is different: it terminates the process with exit code 74.
//!
//! The quota (`--quota-backend-bytes`) is independent of disk space. A request that exceeds it waits for the
//! cleaner to reclaim what it can. If that is not enough, the member raises the cluster-wide NOSPACE alarm
//! (`node/storage/quota.rs`).
//!
//! # Installing a snapshot from the leader
//!
//! A member that is too far behind receives the whole state instead of entries, and installs it while it runs.
//!
//! 1. The leader builds an etcd-format database from a view, slice by slice, and sends it
//!    (`edge/member/shard/snapshots.rs`, `pure/consensus/peers/snapshots.rs`).
//! 2. The member receives it while continuing to serve (`etcd/received.rs` issues the jobs, and
//!    `edge/platform/disk/incoming.rs` executes them). If it fits in memory, it is converted to a checkpoint
//!    in `member/received-snapshot` (`edge/member/import/installer.rs`), during the transfer if the sender is etchd
//!    (`etcd/arriving.rs`). Otherwise it is stored there as it is, unless the disk could never hold both forms
//!    (decision 0033).
//! 3. Once the snapshot is complete and durable, Raft receives the message. If Raft accepts it, the node stops
//!    applying (`node/install.rs`). Readers still see the old state, and writes wait.
//! 4. A marker commits the member to the snapshot, and the WAL is replaced (`accept_received`). From here the
//!    member acknowledges the snapshot, votes and appends.
//! 5. A thread converts a stored database, replaces the checkpoint and loads it (`install_received`,
//!    `edge/member/import/received.rs`). If memory or disk is too small for both states, the node first drops
//!    the old one and publishes views without data.
//! 6. The node swaps the state (`SequencerNode::replace_state`). Each shard moves its reads, watchers and lock
//!    waiters to the new store (`pure/clients/front/generations.rs`).
//!
//! Killing the process at any step leaves either the old state or the new one, and loses no vote or
//! acknowledged entry.
#![deny(unsafe_code)]

pub mod boot;
pub mod etcd;
pub mod node;
