//! The server: configuration, startup, event loops and shutdown.
//!
//! Owns: the serving threads, and the procedure for opening a data directory.
//! Always true: no decision about replicated state is made here. The simulator runs the same event loops.
//! Not here: the I/O backends (`platform`), and the other `etchd` subcommands (`cli`).
//!
//! | module | purpose | out of scope |
//! |---|---|---|
//! | `config/` | merges flags, environment variables and the configuration file into one validated configuration | the files that options refer to |
//! | `status/` | `metrics`, and the HTTP health and version endpoints | connections |
//! | `start.rs` | startup failures and exit reasons, with advice for the operator | detecting them |
//! | `recovery/` | loads the checkpoint and WAL at startup, and creates a new WAL | formats |
//! | `listeners/` | listeners, their certificates, and responses before the server is ready | connections once it is ready |
//! | `shard/` | a thread's event loop, and the wiring between threads | logic |
//! | `server/` | the server lifecycle, from startup to shutdown | each thread's work |
//! | `traces/` | exports request spans to an OpenTelemetry collector | sampling |
//! | `discovery/` | queries DNS or a discovery service for the initial members | interpreting the responses |
//! | `import/` | `etchd import`, and startup from etcd data or a leader's snapshot | formats |
//! | `peer_client.rs` | blocking requests to other members before this one serves | Raft's connections |
//! | `former_peers.rs` | queries the members that `--force-new-cluster` or `etchd recover` would leave | the decision |
//! | `mixing.rs` | rejects a takeover or a join next to etcd members from which etchd would diverge | the list of etcd's bugs |
//! | `housekeeping/` | records the quota, and deletes `imported` when it expires | finding and removing files |
//! | `tls_preflight.rs` | finds TLS settings that would cut a member off, for `--check`, startup and a takeover | verifying certificates |
//! | `release.rs` | the release and commit of this build | etcd's version |
//! | `examine.rs` | predicts what startup would do with a data directory | presentation |
//!
//! # Where to find things
//!
//! | topic | code |
//! |---|---|
//! | Passing requests and replies between shards and the sequencer | `shard/sequencer.rs`; the mailboxes are in `stdx/mesh/` |
//! | Work that only the first core does | `shard/first.rs` |
//! | Assigning new connections to threads | `shard/placement.rs` |
//! | Minimum lease TTL | `config/sequencer.rs` computes it, and `grant` in `pure/state/apply/mod.rs` raises shorter TTLs |
//! | The steps that startup takes before it opens the data | `import/prepare.rs`; `import/take_over.rs` for an etcd data directory |
//! | Repairing corrupt data at startup | `recovery/repair.rs` has the steps, and `server/repair/` waits for the peers |
//! | Listening for forgotten peers while the data loads | `server/early_listener.rs` |
//! | Whether a member bootstraps, joins, resumes or drops its peers | `pure/sequencer/boot/plan.rs` decides, and `server/boot.rs` records it |
//! | Whether a server may join the cluster, or restart without its data | `server/join.rs`; `pure/consensus/cluster/joining.rs` compares versions |
//! | Peer discovery for a new member | `discovery/`; `pure/consensus/cluster/records.rs` and `pure/consensus/cluster/registry.rs` have the rules |
//! | "Did you mean" suggestions | `config/hints.rs` |
//! | Human-readable log output | `server/program.rs` selects it; `edge/platform/log/terminal.rs` formats it |
//! | Flag definitions | `config/flags.rs` |
//! | Subcommands and their help pages | `config/commands.rs`; `edge/tool/command_line.rs` parses their arguments, and `main.rs` dispatches them |
//! | Parsing and precedence of arguments, environment variables and the configuration file | `config/options.rs`, `config/file.rs` |
//! | Valid flag combinations and derived settings | the matching section of `config`: `access` (client limits, HTTP), `addresses`, `cluster`, `credentials`, `discovery`, `log`, `requests`, `security` (TLS), `sequencer` (elections, leases, quota, compaction), `storage` (directories, fsync), `threads`, `traces` |
//! | Parsing numbers, durations and URLs in flags | `config/values.rs`, `pure/consensus/cluster/urls.rs` |
//! | What `etchd --check` checks | `server/check.rs` |
//! | Runtime log messages | `shard/reports.rs` |
//! | Startup and shutdown log messages | `server/announce.rs` |
//! | Metrics and the counters behind them | `status/metrics/mod.rs`; next to it, `peers` has peer metrics and `process` has kernel statistics |
//! | Histogram buckets | where the histogram is created: search for `Histogram::doubling`. Disk histograms are in `status/metrics/mod.rs` |
//! | Serving and compressing metrics scrapes | `shard/http.rs`, `shard/scrape.rs` |
//! | `/health` and `/readyz` checks | `status/http.rs` |
//! | `/debug/vars` and CPU profiling | `status/debug.rs`, `edge/platform/profile/mod.rs` |
//! | Startup sequence | `server/mod.rs`; `start.rs` has the fatal errors and their advice |
//! | Messages about data that does not fit in memory | `shortage.rs` |
//! | The commit shown by `--version` | `scripts/commit` |
//! | Exit codes | `server/program.rs` |
//! | How long shutdown waits for clients | `shard/mod.rs` |
//! | Responses to clients and probes before the server is ready | `listeners/unready.rs` |

pub mod config;
pub mod discovery;
pub mod examine;
pub mod former_peers;
pub mod housekeeping;
pub mod import;
pub mod listeners;
pub(crate) mod mixing;
pub(crate) mod peer_client;
pub mod recovery;
pub(crate) mod release;
pub mod server;
pub mod shard;
pub mod shortage;
pub mod start;
pub mod status;
pub mod tls_preflight;
pub mod traces;
