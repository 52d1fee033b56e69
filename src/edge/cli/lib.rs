//! The operator subcommands of `etchd`, except for the server and `import`.
//!
//! Owns: their arguments and output.
//! Always true: they modify a running member only through its API, and a data directory only while no server
//! is using it.
//! Not here: the server (`member`), and argument parsing and server connections (`tool`).
//!
//! | module | purpose | out of scope |
//! |---|---|---|
//! | `keys/` | `etchd get`, `put`, `del`, `watch` and `endpoint health`, also when invoked as `etcdctl` | the rest of etcdctl |
//! | `top/` | `etchd top` and `etchd size` | usage accounting |
//! | `migrate/` | `etchd migrate`, which guides migration from etcd and rollback | how a shadow compares data |
//! | `replace/` | `etchd member replace`, which replaces a voter and resumes after an interruption | starting the new server |
//! | `set.rs` | `etchd set`, which changes a running server's settings | their effects |
//! | `manual/` | `etchd help`, `etchd completion` and `etchd man`, which document the arguments | argument semantics |
//! | `inspect.rs` | `etchd inspect` | formats |
//! | `rescue/` | reads stopped members' data: `etchd inspect --export` saves it, `etchd rollback` converts it for etcd, and `etchd recover` bootstraps a new cluster from it | formats |
//!
//! # Where to find things
//!
//! | topic | code |
//! |---|---|
//! | Output of `etchd top` and `etchd size` | `top/`; `pure/clients/front/services/usage.rs` is the server side |
//! | Salvaging corrupt data | `rescue/salvage.rs` assembles it; each format has a `salvage` module |
//! | Rebuilding a cluster after quorum loss | `rescue/recover.rs`; `pure/consensus/cluster/survivors.rs` finds the most recent data |
//! | The next step that `etchd migrate` recommends, and why | `migrate/advice.rs` |

pub mod inspect;
pub mod keys;
pub mod manual;
pub mod migrate;
pub mod replace;
pub mod rescue;
pub mod set;
pub mod top;
