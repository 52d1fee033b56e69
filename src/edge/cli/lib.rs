//! The programs of `etchd` for operators, other than the server and `import`.
//!
//! Owns: their arguments and what they print.
//! Always true: they change a running member only through its API, and a data directory only while no server has it.
//! Not here: the server (`member`).
//!
//! | room | what it does | what is elsewhere |
//! |---|---|---|
//! | `remote.rs`, `messages.rs` | how the programs reach running servers, and read their answers | what they ask |
//! | `units.rs` | short forms of numbers | |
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

pub mod inspect;
pub mod keys;
pub mod manual;
pub(crate) mod messages;
pub mod migrate;
pub mod remote;
pub mod rescue;
pub mod set;
pub mod top;
pub mod units;

use std::io::{IsTerminal as _, Write as _};

use etchd_stdx::text::wrapped;

/// Writes a line to the standard error. In a terminal it is broken between words. If that fails, the exit code has to be enough.
pub fn complain(text: &str) {
    let mut errors = std::io::stderr();
    let text = if errors.is_terminal() { wrapped(text, 2) } else { text.to_owned() };
    drop(errors.write_all(format!("{text}\n").as_bytes()));
}

/// Writes to the standard output, and returns the exit code. A reader such as `head` may have gone, which is no failure.
pub fn print(text: &str) -> i32 {
    print_bytes(text.as_bytes())
}

/// Works like [`print()`] for bytes that need not be UTF-8.
pub(crate) fn print_bytes(bytes: &[u8]) -> i32 {
    match std::io::stdout().write_all(bytes) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            eprintln!("etchd: failed to write the output: {error}");
            1
        }
        _ => 0,
    }
}
