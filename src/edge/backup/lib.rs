//! `etchd-backup`, which continuously backs up etchd or etcd and restores any backed-up revision.
//!
//! Owns: its subcommands, its threads, and object transfers to and from backup storage.
//! Always true: it is an ordinary client. An object with a bad checksum is never restored, and keys reach a
//! terminal only as printable text.
//! Not here: the backup logic (`pure/backup/`).
//!
//! | module | purpose | out of scope |
//! |---|---|---|
//! | `commands.rs`, `times.rs` | arguments, and human-readable times | |
//! | `selection.rs`, `kubernetes.rs` | key selection, and identifying the Kubernetes object stored under a key | |
//! | `storage/` | backup storage: directories and S3 | what is stored |
//! | `envelope.rs` | each object's checksum, compression and encryption | its contents |
//! | `run/` | `etchd-backup run`: threads, cluster RPCs, logging and metrics | scheduling |
//! | `reading.rs` | reports the state at a revision or time, or why there is none | how it is chosen |
//! | `source.rs` | object contents | |
//! | `list.rs`, `history.rs`, `restore.rs`, `undo/`, `verify.rs` | the other subcommands; `history.rs` is `etchd-backup log` | |
#![deny(unsafe_code)]

pub(crate) mod commands;
pub(crate) mod envelope;
pub(crate) mod history;
pub(crate) mod kubernetes;
pub(crate) mod list;
pub(crate) mod reading;
pub(crate) mod restore;
pub(crate) mod storage;
// `tests/unused` needs this module to be private, because the core has a module of the same name.
mod run;
pub(crate) mod selection;
pub(crate) mod source;
pub(crate) mod times;
pub(crate) mod undo;
pub(crate) mod verify;

use std::ffi::OsString;

use self::commands::{COMMANDS, CommandFailure, PROGRAM};
use etchd_platform::os::signals;
use etchd_tool::command_line::{CommandLine, find_command, nearest};
use etchd_tool::output::{complain, print};

/// Runs the program with the arguments after its name. Returns the exit code: 0 on success, 2 for invalid
/// arguments, and otherwise 1.
pub fn execute(arguments: &[OsString], commit: &str) -> i32 {
    signals::set_up();
    let word = |nth: usize| arguments.get(nth).map(|word| word.to_string_lossy()).unwrap_or_default();
    let find = |word: &str| COMMANDS.iter().find(|command| command.name == word);
    let command = match &*word(0) {
        "" | "help" | "--help" | "-h" => {
            return print(&find(&word(1)).map_or_else(commands::overview, |it| it.help(PROGRAM)));
        }
        "version" | "--version" => {
            return print(&format!("{PROGRAM} {}-{commit}\n", env!("CARGO_PKG_VERSION")));
        }
        _ => find_command(COMMANDS, arguments),
    };
    let Some((command, arguments)) = command else {
        // Don't echo a flag, because it may contain a password.
        if word(0).starts_with('-') {
            complain(&format!("{PROGRAM}: a subcommand must come first; {PROGRAM} help lists them"));
            return 2;
        }
        let similar = nearest(&word(0), COMMANDS.iter().map(|command| command.name));
        let hint =
            similar.map_or(format!("{PROGRAM} help lists them"), |name| format!("did you mean {name}?"));
        complain(&format!("{PROGRAM}: unknown subcommand {:?}; {hint}", word(0)));
        return 2;
    };
    let program = match command.name {
        "run" => run::run,
        "list" => list::run,
        "log" => history::run,
        "restore" => restore::run,
        "undo" => undo::run,
        "verify" => verify::run,
        name => unreachable!("{name} has no program"),
    };
    let run = |line: Option<CommandLine>| match line {
        None => Ok(print(&command.help(PROGRAM))),
        Some(line) => {
            line.limit_words(usize::from(command.name == "restore"))?;
            program(&line)
        }
    };
    let name = format!("{PROGRAM} {}", command.name);
    match CommandLine::parse(command, &arguments).map_err(CommandFailure::Usage).and_then(run) {
        Ok(code) => code,
        Err(CommandFailure::Usage(problem)) => {
            complain(&format!("{name}: {problem}; see {name} --help"));
            2
        }
        Err(CommandFailure::Work(problem)) => {
            complain(&format!("{name}: {problem}"));
            1
        }
    }
}
