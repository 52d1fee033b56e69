//! Sockets, files, TLS, the server's log, and the other services of the operating system.
//!
//! Owns: file descriptors, buffers that are lent to the kernel, helper threads, and the clock.
//! Always true: nothing that is replicated is decided here. An error of the log's disk is final.
//! Not here: the loops that use all this (`member`).
//!
//! | module | what it does | what is elsewhere |
//! |---|---|---|
//! | `io.rs` | the trait `Io` between a loop and the outside, which the kernel and the simulator implement | how it is done |
//! | `tls/` | certificates, handshakes on separate threads, and encrypted connections | what is said in them |
//! | `net/` | listeners and their addresses, DNS lookups, and connections to other members | HTTP |
//! | `disk/` | the data directory and its lock, the files of log and checkpoints, and how writes become durable | what the files mean |
//! | `log/` | the form of the server's log, the places where it is written, each with a queue and a thread, and the display of progress | what is logged |
//! | `profile/` | CPU profiles of the process: `sampler` looks at its threads, `format` writes what they did | HTTP |
//! | `grpc_client.rs` | blocking calls to another gRPC server, for programs and starts that wait for the answer | what is asked |
//! | `reactor/host.rs` | what both implementations of `Io` for a real machine share | how they work |
//! | `reactor/pick.rs` | chooses between io_uring and epoll | how the kernel is tried |
//! | `reactor/ring/` | `Io` with io_uring | protocols |
//! | `reactor/epoll/` | `Io` with epoll and a thread that writes the log | protocols |
//! | `reactor/fetches.rs` | threads that wait for the pages of mapped files | who waits for them |
//! | `reactor/credentials.rs` | threads that hash and compare passwords | users |
//! | `reactor/wake.rs` | how a loop sleeps and is woken | what there is to do |
//! | `os/background.rs` | the thread to which loops leave what would make a turn long | work on files |
//! | `os/buffer.rs` | aligned memory that is lent to the kernel | |
//! | `os/heap.rs` | the program's allocator, which keeps freed blocks for the next requests | the memory of the store |
//! | `os/mapped.rs` | maps the files of segments, and ends the process if one is damaged | which segments are mapped |
//! | `os/memory.rs` | how much memory the process has, and how much it may have | what follows from that |
//! | `os/huge_pages.rs` | the memory of records, entries and the index, in huge pages once the store is large, except for segments of updates | what lies in it |
//! | `os/system.rs` | system calls that the standard library lacks | what they are for |
//! | `os/clock/` | the only code that reads time and random numbers | |
//! | `os/signals.rs`, `os/systemd.rs` | signals of the process; messages to systemd, and the sockets that it holds | what a stop does |
//!
//! # Where is it?
//!
//! | question | place |
//! |---|---|
//! | Is io_uring used, or epoll? | `reactor/pick.rs` |
//! | How does etchd listen, also at socket files, and what happens when there are too many connections? | `net/mod.rs`, `net/accept.rs` |
//! | Which certificates of clients are accepted, and where are revoked ones refused? | `tls/server.rs`; `tls/verifier.rs` checks chains and names |
//! | Which certificates of other members are accepted, and from which addresses? | `tls/members.rs`, `tls/address.rs` |
//! | Which certificate does the server show? | `tls/identity.rs` |
//! | How is the common name of a certificate read? | `tls/certificate.rs` |
//! | When is a renewed certificate read? | `tls/files.rs` |
//! | When does the log warn that a certificate ends? | `tls/ends.rs` |
//! | How does a log write become durable? | `disk/flush.rs` |
//! | How do writes of other files leave the disk to the log, and which of them bypass the page cache? | `disk/aside.rs`; `pure/store/mvcc/segments.rs`, `is_short_lived`, chooses the segments |
//! | When does the store lie in huge pages? | `os/huge_pages.rs` |
//! | What happens when a write or a sync of the log fails? | `disk/writes.rs` decides that it has failed, and `edge/member/server/program.rs` ends the process |
//! | What is in the data directory? | `disk/layout.rs`, `disk/directory.rs`; `disk/relocate.rs` moves the data of earlier releases below `member` |
//! | What keeps two servers from using one data directory? | `disk/lock.rs` |
//! | How are the files of the log made and opened, and when is O_DIRECT used? | `disk/segments.rs` |
//! | Which form do log lines have? | `log/mod.rs` |
//! | Which file does a name in `--log-outputs` stand for? | `log/sink.rs` |
//! | Where do log lines go, and what happens if a write fails, as on a full disk? | `log/outputs.rs` |
//! | When is a log file rotated? | `log/rotation.rs` |
//! | What happens to log lines if an output is slow or stands still? | `log/queue.rs` |
//! | What do signals do, and what does systemd hear? | `os/signals.rs`, `os/systemd.rs` |
//! | How long may a handshake take, and how many bytes? | `tls/shard.rs` |

pub mod disk;
pub mod grpc_client;
pub mod io;
pub mod log;
pub mod net;
pub mod os;
pub mod profile;
pub mod reactor;
pub mod tls;
