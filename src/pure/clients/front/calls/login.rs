//! Logins and new passwords that wait for credential jobs.

use crate::front::admission::Admission;
use etchd_state::api::requests::{AuthOperation, AuthenticateRequest};
use etchd_stdx::types::Revision;

/// A login in progress.
pub(crate) struct LoginCall {
    pub admission: Admission,
    pub request: AuthenticateRequest,
    /// The auth revision at which the password was looked up. The password may have changed since.
    pub revision: u64,
    pub phase: LoginPhase,
}

/// The current step of a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoginPhase {
    /// A worker thread is checking the password.
    Checking,
    /// The token is being replicated to all members.
    Requested,
    /// A worker thread is signing the token. The key space revision is for the response header.
    Signing(Revision),
}

/// A user's new password, which is being hashed.
pub(crate) struct NewPassword {
    pub admission: Admission,
    /// The operation that sets the password, still without the hash.
    pub operation: AuthOperation,
}

impl LoginCall {
    /// True if a reply from the sequencer is pending.
    pub(crate) fn waits_for_sequencer(&self) -> bool {
        self.phase == LoginPhase::Requested
    }

    /// Bytes of the name and the password.
    pub(crate) fn kept_bytes(&self) -> usize {
        self.request.name.len() + self.request.password.0.len()
    }
}
