//! A member whose data directory was deleted or replaced while it ran, as by kubeadm's rollback or a restore.
//!
//! It must write nothing more, not even from memory: the directory now holds what the operator wants to serve. It must
//! not exit either, because the kubelet would start it again on a half-copied directory.

use std::path::Path;
use std::thread;

use crate::config::ServerConfig;
use crate::listeners::ClientListeners;
use crate::start::{StartError, StopReason};
use etchd_platform::os::{restart, signals};
use etchd_state::api::availability::Condition;

const ADVICE: &str = "once the data directory has the content that you want, restart this member";

/// Leaves the cluster and the files. Returns only if the member is being stopped anyway, or cannot stay idle.
pub(super) fn leave(file: &Path) -> StopReason {
    let what = format!("{} was deleted or replaced while this member ran", file.display());
    tracing::error!(error = what, what_to_do = ADVICE, "this member no longer serves or writes anything");
    if let Some(signal) = signals::received() {
        return StopReason::Signal(signal);
    }

    restart::to_stay_idle();
    StopReason::Failed { what, advice: ADVICE.to_owned() }
}

/// Rejects clients and passes liveness probes, until a signal ends the process.
///
/// # Errors
/// The server cannot listen.
pub(super) fn stay_idle(config: &ServerConfig, connections_max: u64) -> Result<StopReason, StartError> {
    let mut listeners = ClientListeners::open(config, connections_max, None)?;
    listeners.reject_all(config, Condition::Displaced)?;

    tracing::warn!(
        what_to_do = ADVICE,
        "waiting to be stopped, because the data directory was deleted or replaced"
    );
    loop {
        thread::park();
    }
}
