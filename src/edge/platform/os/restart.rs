//! Re-executes the program, so that its startup can repair corrupt data, load a snapshot into fresh memory, or stay idle.
//! Not every member has a supervisor, and some supervisors delete the data after a failure.

use std::os::unix::process::CommandExt;
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{env, fs};

use super::system;
use crate::log;

/// Set in the new run, to the process name. The kernel would otherwise call it `exe`.
const VARIABLE: &str = "ETCHD_RESTARTED_AS";
/// Set in the new run, to [`REPAIR`], [`INSTALL`] or [`IDLE`].
const REASON_VARIABLE: &str = "ETCHD_RESTARTED_FOR";
const REPAIR: &str = "repair";
const INSTALL: &str = "install";
const IDLE: &str = "idle";
const NAME: &str = "/proc/self/comm";

/// The reasons for which the process may restart itself.
#[derive(Clone, Copy, Debug)]
pub struct AllowedRestarts {
    /// See [`for_repair`].
    pub for_repair: bool,
    /// To load a snapshot that does not fit beside the buffers of the running member.
    pub for_install: bool,
}

/// What a restart needs to know about the start of the process.
struct ProcessOrigin {
    name: String,
    cpus: Vec<usize>,
    allowed: AllowedRestarts,
}

static ORIGIN: OnceLock<ProcessOrigin> = OnceLock::new();
static HAS_PEERS: AtomicBool = AtomicBool::new(false);

/// Allows restarts. The main thread has to call this before it is pinned to a CPU. After a restart, it also
/// restores the process name.
pub fn enable(allowed: AllowedRestarts) {
    let name = env::var(VARIABLE).inspect(|name| drop(fs::write(NAME, name)));
    let name = name.unwrap_or_else(|_| fs::read_to_string(NAME).unwrap_or_default().trim_end().to_owned());
    ORIGIN.get_or_init(|| ProcessOrigin { name, cpus: system::allowed_cpus(), allowed });
}

/// True if this run follows a restart by [`for_repair`].
pub fn has_restarted_for_repair() -> bool {
    env::var_os(REASON_VARIABLE).is_some_and(|reason| reason == REPAIR)
}

/// True if this run follows a restart by [`to_stay_idle`].
pub fn must_stay_idle() -> bool {
    env::var_os(REASON_VARIABLE).is_some_and(|reason| reason == IDLE)
}

/// Records whether the member has peers. Without one, a restart could repair nothing.
pub fn set_has_peers(has_peers: bool) {
    HAS_PEERS.store(has_peers, Ordering::Relaxed);
}

/// Logs the corruption `what` and re-executes the program, so that startup repairs the data from a peer. Any thread
/// may call this, and work in flight is lost as in a kill. Returns only if restarts are not enabled, the member has
/// no peers, or `exec` fails.
pub fn for_repair(what: &str) {
    let origin = ORIGIN.get().filter(|origin| origin.allowed.for_repair && HAS_PEERS.load(Ordering::Relaxed));
    let Some(origin) = origin else { return };
    tracing::error!(error = %what, "found corrupt data; restarting to repair it from a peer");
    execute(origin, REPAIR);
}

/// Re-executes the program, so that startup finishes the install of a snapshot without the buffers and the fragmented
/// heap of this run. As with [`for_repair`], it returns only if that is not enabled, or `exec` fails.
pub(crate) fn for_install() {
    let Some(origin) = ORIGIN.get().filter(|origin| origin.allowed.for_install) else { return };
    tracing::warn!(
        "the snapshot from a peer does not fit beside this member's buffers; restarting to load it"
    );
    execute(origin, INSTALL);
}

/// Re-executes the program, which ends every thread that could still write, and closes every file. The new run must not
/// open the data directory. Returns only if `exec` fails.
pub fn to_stay_idle() {
    ORIGIN.get().into_iter().for_each(|origin| execute(origin, IDLE));
}

/// Re-executes the program with its original arguments, process name and CPU affinity. Returns only if that fails.
fn execute(ProcessOrigin { name, cpus, .. }: &ProcessOrigin, reason: &str) {
    log::flush();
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
        .env(REASON_VARIABLE, reason)
        .env_remove("LISTEN_PID");
    let error = command.exec();
    tracing::error!(%error, "failed to restart");
}
