//! Re-executes the program, so that its startup can repair corrupt data. Not every member has a supervisor, and
//! some supervisors delete the data after a failure.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{env, fs, io};

use super::system;
use crate::log;

/// Set in the new run, to the process name. The kernel would otherwise call it `exe`.
const VARIABLE: &str = "ETCHD_RESTARTED_AS";
const NAME: &str = "/proc/self/comm";

/// The name and the CPUs with which the process was started.
static ORIGIN: OnceLock<(String, Vec<usize>)> = OnceLock::new();
static HAS_PEERS: AtomicBool = AtomicBool::new(false);

/// Allows restarts. The main thread has to call this before it is pinned to a CPU. After a restart, it also
/// restores the process name.
pub fn enable() {
    let name = env::var(VARIABLE).inspect(|name| drop(fs::write(NAME, name)));
    let name = name.unwrap_or_else(|_| fs::read_to_string(NAME).unwrap_or_default().trim_end().to_owned());
    ORIGIN.get_or_init(|| (name, system::allowed_cpus()));
}

/// True if this run follows a restart.
pub fn has_restarted() -> bool {
    env::var_os(VARIABLE).is_some()
}

/// Records whether the member has peers. Without one, a restart could repair nothing.
pub fn set_has_peers(has_peers: bool) {
    HAS_PEERS.store(has_peers, Ordering::Relaxed);
}

/// Logs the corruption `what` and re-executes the program, so that startup repairs the data from a peer. Any thread
/// may call this, and work in flight is lost as in a kill. Returns only if restarts are not enabled, the member has
/// no peers, or `exec` fails.
pub fn for_repair(what: &str) {
    let Some((name, cpus)) = ORIGIN.get().filter(|_| HAS_PEERS.load(Ordering::Relaxed)) else { return };
    tracing::error!(error = %what, "found corrupt data; restarting to repair it from a peer");
    log::flush();
    let error = execute(name, cpus);
    tracing::error!(%error, "failed to restart");
}

/// Re-executes the program with the same arguments, the process name `name` and the CPU affinity `cpus`. Returns only
/// if that fails.
fn execute(name: &str, cpus: &[usize]) -> io::Error {
    // The new run inherits the CPUs of this thread.
    drop(system::run_thread_on(cpus));
    let mut arguments = env::args_os();
    // This path still leads to the running program after an upgrade has replaced its file.
    let mut command = Command::new("/proc/self/exe");
    // The descriptors that systemd has passed are closed by now, but the process ID stays the same.
    command
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments)
        .env(VARIABLE, name)
        .env_remove("LISTEN_PID");
    command.exec()
}
