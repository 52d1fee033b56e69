//! The programs of `etchd` for operators, other than the server and `import`.
//!
//! Owns: their arguments and what they print.
//! Always true: they change a running member only through its API, and a data directory only while no server
//! has it.
//! Not here: the server (`member`), and how arguments are read and servers are reached (`tool`).
//!
//! | module | what it does | what is elsewhere |
//! |---|---|---|
//! | `keys/` | `etchd get`, `put`, `del`, `watch` and `endpoint health`, also under the name `etcdctl` | all else that etcdctl can do |
//! | `top/` | `etchd top` and `etchd size` | how the figures are counted |
//! | `migrate/` | `etchd migrate`, which leads from etcd to etchd and back | how a shadow compares its data |
//! | `set.rs` | `etchd set`, which changes settings of a running server | what a change does |
//! | `manual/` | `etchd help`, `etchd completion` and `etchd man`: what they tell about the arguments | what the arguments mean |
//! | `inspect.rs` | `etchd inspect` | formats |
//! | `rescue/` | reads the data of members that do not run: `etchd inspect --export` saves it, and `etchd recover` founds a new cluster with it | formats |
//!
//! # Where is it?
//!
//! | question | place |
//! |---|---|
//! | What do `etchd top` and `etchd size` print? | `top/`; `pure/clients/front/services/usage.rs` answers them |
//! | What can be read of damaged data? | `rescue/salvage.rs` puts it together; each format has a module `salvage` |
//! | How is a cluster made of what is left after a lost quorum? | `rescue/recover.rs`; `pure/consensus/cluster/survivors.rs` finds the newest data |
//! | Which step does `etchd migrate` advise next, and why? | `migrate/advice.rs` |

pub mod inspect;
pub mod keys;
pub mod manual;
pub mod migrate;
pub mod rescue;
pub mod set;
pub mod top;
