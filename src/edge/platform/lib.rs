//! Sockets, files, TLS, logging and other operating system services.
//!
//! Owns: file descriptors, buffers lent to the kernel, helper threads, and the clock.
//! Always true: no decision about replicated state is made here. A WAL disk error is fatal.
//! Not here: the event loops that use these services (`member`).
//!
//! | module | purpose | out of scope |
//! |---|---|---|
//! | `io.rs` | the `Io` trait between an event loop and the kernel or simulator | implementations |
//! | `tls/` | certificates, handshake threads, and encrypted connections | application protocols |
//! | `net/` | listeners and their addresses, DNS lookups, and peer connections | HTTP |
//! | `disk/` | WAL and checkpoint files, their lock, and write durability | file formats |
//! | `datadir/` | the layout and the survey of a data directory, and its conversions from and to etcd | what a survey means |
//! | `log/` | log formatting, log outputs (each with a queue and a thread), and progress display | log messages |
//! | `profile/` | CPU profiling: `sampler` samples the threads, and `format` writes the profile | HTTP |
//! | `grpc_client.rs` | a blocking gRPC client for subcommands and startup | the requests |
//! | `reactor/host.rs` | code shared by the two real `Io` backends | backend internals |
//! | `reactor/pick.rs` | chooses between io_uring and epoll | probing the kernel |
//! | `reactor/ring/` | the io_uring `Io` backend | protocols |
//! | `reactor/epoll/` | the epoll `Io` backend, with a WAL writer thread | protocols |
//! | `reactor/fetches.rs` | threads that page in mapped files | the waiting calls |
//! | `reactor/credentials.rs` | threads that hash and verify passwords | users |
//! | `reactor/wake.rs` | event loop sleep and wakeup | the pending work |
//! | `os/background.rs` | the thread for work that would stall an event loop | file I/O |
//! | `os/buffer.rs` | aligned memory lent to the kernel | |
//! | `os/heap.rs` | the global allocator, which caches freed blocks for later requests | the store's memory |
//! | `os/mapped.rs` | maps revision files, and restarts or ends the process if one is corrupt | eviction policy |
//! | `os/restart.rs` | re-executes the program to begin a repair | the repair |
//! | `os/memory.rs` | the process's memory use and limit | memory policy |
//! | `os/huge_pages.rs` | memory for records, entries and the index: huge pages once the store is large, except for segments of updates | its contents |
//! | `os/shrinking.rs` | the buffer of a received snapshot, which is freed while it is converted | the conversion |
//! | `os/system.rs` | system calls missing from the standard library | their uses |
//! | `os/clock/` | the only source of time and randomness | |
//! | `os/signals.rs`, `os/stack.rs`, `os/systemd.rs` | signals, the stack limit, systemd notifications, and sockets that systemd holds across restarts | shutdown |
//!
//! # Where to find things
//!
//! | topic | code |
//! |---|---|
//! | Choosing io_uring or epoll | `reactor/pick.rs` |
//! | Keeping corrupt files, and the repair marker | `disk/evidence.rs` |
//! | Reading files for the scrubber | `disk/verify.rs` |
//! | Listeners, Unix sockets, and handling too many connections | `net/mod.rs`, `net/accept.rs` |
//! | Client certificate verification and revocation | `tls/server.rs`; `tls/verifier.rs` checks allowed names |
//! | Parsing certificates and CRLs, and building chains | `tls/x509/` |
//! | Server certificate verification | `tls/outbound.rs` |
//! | Adding and removing trusted CAs | `tls/trust.rs` |
//! | Peer certificate and source address verification | `tls/members.rs`, `tls/address.rs` |
//! | The certificate that the server presents | `tls/identity.rs` |
//! | Reloading renewed certificates | `tls/files.rs` |
//! | Certificate expiry warnings | `tls/expiry.rs` |
//! | Making WAL writes durable (fsync) | `disk/flush.rs` |
//! | Prioritizing the WAL over other file writes, and which of those bypass the page cache | `disk/bulk.rs` and `disk/throttle.rs`, with the policy in `pure/store/pacing.rs`; `is_short_lived` in `pure/store/mvcc/segments.rs` chooses the segments |
//! | When the store uses huge pages | `os/huge_pages.rs` |
//! | WAL write and fsync failures | `disk/writes.rs` detects them, and `edge/member/server/program.rs` terminates the process |
//! | Data directory layout | `datadir/layout.rs`, `disk/names.rs`; `datadir/relocate.rs` moves data from earlier releases under `member` |
//! | Moving etcd's files away at a takeover, and what replaces them | `datadir/imported.rs`, `datadir/placeholder.rs` (decision 0035) |
//! | Which marker files a data directory has | `datadir/survey.rs`; `pure/sequencer/boot/state.rs` classifies the result |
//! | The generation that reveals an older copy unpacked over the data | `datadir/generation.rs` |
//! | The crash-safe steps of a rollback to etcd | `datadir/rollback.rs` |
//! | Locking the data directory against a second server | `disk/lock.rs`, `datadir/lock.rs` |
//! | Creating and opening WAL files, and when O_DIRECT is used | `disk/segments.rs` |
//! | Log line format | `log/mod.rs` |
//! | Resolving `--log-outputs` names to files | `log/sink.rs` |
//! | Log outputs and their write failures, such as on a full disk | `log/outputs.rs` |
//! | Log rotation | `log/rotation.rs` |
//! | Slow or blocked log outputs | `log/queue.rs` |
//! | Signal handling and systemd notifications | `os/signals.rs`, `os/systemd.rs` |
//! | Handshake time and size limits | `tls/shard.rs` |

pub mod datadir;
pub mod disk;
pub mod grpc_client;
pub mod io;
pub mod log;
pub mod net;
pub mod os;
pub mod profile;
pub mod reactor;
pub mod tls;
