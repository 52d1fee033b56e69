//! The server: its configuration, its start, the loops of its threads, and its stop.
//!
//! Owns: the threads that serve, and the steps by which a data directory is opened.
//! Always true: nothing that is replicated is decided here. The simulator runs the same loops.
//! Not here: how I/O is done (`platform`), and the other programs of `etchd` (`cli`).
//!
//! | module | what it does | what is elsewhere |
//! |---|---|---|
//! | `config/` | flags, variables and the configuration file, which become one checked configuration | the files that the options name |
//! | `status/` | the `metrics`, and the HTTP answers about health and version | connections |
//! | `start.rs` | the reasons why a server does not start or stops, with advice for the operator | how they came about |
//! | `recovery/` | how a start reads the checkpoint and the log, and how a new log is made | formats |
//! | `entrance/` | the listeners with their certificates, and the answers that clients get before the server is ready | the connections of a server that is ready |
//! | `shard/` | the loop of a thread, and how the threads are connected | decisions |
//! | `server/` | the life of a server from its start to its stop | what a thread does |
//! | `traces/` | sends the spans of requests to OpenTelemetry's collector | which requests have one |
//! | `discovery/` | asks DNS or a discovery service for the first members | what the answers mean |
//! | `import/` | `etchd import`, and starts on data of etcd or on a snapshot of the leader | formats |
//! | `examine.rs` | what a start would do with a data directory | how it is shown |
//!
//! # Where is it?
//!
//! | question | place |
//! |---|---|
//! | How do requests and replies pass between the shards and the sequencer? | `shard/sequencer.rs`; the mailboxes are in `stdx/mesh/` |
//! | What does only the first core do? | `shard/first.rs` |
//! | Which thread serves a new connection? | `shard/placement.rs` |
//! | How short may a lease be? | `config/sequencer.rs` computes it, and `pure/state/apply/mod.rs`, `grant`, raises shorter ones |
//! | What happens at a start on the data directory of an etcd? | `import/take_over.rs` |
//! | May this server join the cluster, and may it start again without its data? | `server/join.rs`; `pure/consensus/cluster/joining.rs` compares versions |
//! | How does a new member find the others? | `discovery/`; `pure/consensus/cluster/records.rs` and `pure/consensus/cluster/registry.rs` have the rules |
//! | Where does "did you mean" come from? | `config/hints.rs` |
//! | When is the log written for people, and how? | `server/program.rs` decides it; `edge/platform/log/terminal.rs` has the form |
//! | Which flags are there? | `config/flags.rs` |
//! | Which other programs does `etchd` have, and what do their help pages say? | `config/commands.rs`; `edge/tool/command_line.rs` reads their arguments, and `main.rs` starts them |
//! | How are arguments, variables and the configuration file read, and which one counts? | `config/options.rs`, `config/file.rs` |
//! | Which values of flags are valid together, and what follows from them? | the section of the part in `config`: `access` (limits for clients, HTTP), `addresses`, `cluster`, `credentials`, `discovery`, `log`, `requests`, `security` (TLS), `sequencer` (elections, leases, quota, compaction), `storage` (folders, syncs), `threads`, `traces` |
//! | How are numbers, durations and URLs in flags read? | `config/values.rs`, `pure/consensus/cluster/urls.rs` |
//! | What does `etchd --check` look at? | `server/check.rs` |
//! | What is logged while the server runs, and in which words? | `shard/reports.rs` |
//! | What is logged at a start and at a stop? | `server/announce.rs` |
//! | Which metrics are there, and which counter does each show? | `status/metrics/mod.rs`; beside it, `peers` has those about other members, and `process` those of the kernel |
//! | Which buckets does a histogram have? | where it is made: search for `Histogram::doubling`. `status/metrics/mod.rs` has those of the disk |
//! | How does a scraper get the metrics, and where are they compressed? | `shard/http.rs`, `shard/scrape.rs` |
//! | What does `/health` or `/readyz` check? | `status/http.rs` |
//! | What is at `/debug/vars`, and how is a CPU profile made? | `status/debug.rs`, `edge/platform/profile/mod.rs` |
//! | What happens at a start? | `server/mod.rs`; `start.rs` has the errors that end it, with advice |
//! | What is an operator told about data that does not fit into the memory? | `shortage.rs` |
//! | Which commit does `--version` name? | `scripts/commit` |
//! | Which exit code does the process have? | `server/program.rs` |
//! | How long does a stop wait for clients? | `shard/mod.rs` |
//! | What do clients and probes hear before the server is ready? | `entrance/unready.rs` |

pub mod config;
pub mod discovery;
pub mod entrance;
pub mod examine;
pub mod import;
pub mod recovery;
pub mod server;
pub mod shard;
pub mod shortage;
pub mod start;
pub mod status;
pub mod traces;
