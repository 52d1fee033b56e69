//! The programs of `etchd` for operators, other than the server and `import`.
//!
//! Owns: their arguments and what they print.
//! Always true: they change a running member only through its API, and a data directory only while no server has it.
//! Not here: the server (`member`).
//!
//! | room | what it does | what is elsewhere |
//! |---|---|---|
//! | `remote.rs` | how the programs `set`, `top` and `size` reach running servers | what they ask |
//! | `top/` | `etchd top` and `etchd size` | how the figures are counted |
//! | `set.rs` | `etchd set`, which changes settings of a running server | what a change does |
//! | `manual/` | `etchd completion` and `etchd man`: what shells and `man` tell about the arguments | what the arguments mean |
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
pub mod manual;
pub(crate) mod remote;
pub mod rescue;
pub mod set;
pub mod top;

/// Writes to the standard output, and returns the exit code. A reader such as `head` may have gone, which is no failure.
pub fn print(text: &str) -> i32 {
    match std::io::Write::write_all(&mut std::io::stdout(), text.as_bytes()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            eprintln!("etchd: failed to write the output: {error}");
            1
        }
        _ => 0,
    }
}
