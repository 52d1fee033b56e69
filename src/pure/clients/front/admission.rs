//! Authorizes requests. Every handler goes through here.
//!
//! Owns: nothing. It takes an RPC's row in the RPC table, the sender and the requested access, and returns a proof
//! of admission or an error.
//! Always true: only [`admit`] creates an [`Admission`], and it consumes the request's identity in doing so.
//! Not here: the rules themselves (`pure/state/auth/rules`), and the check at apply time, which is authoritative
//! for everything in the Raft log.

use bytes::Bytes;

use super::config::FrontConfig;
use super::identity::CallerIdentity;
use etchd_sequencer::node::View;
use etchd_state::api::requests::{RangeRequest, TxnRequest};
use etchd_state::api::rpcs::{Rpc, RpcPermission};
use etchd_state::api::status::{self, Status};
use etchd_state::auth::{AccessKind, AuthError, AuthState, Caller, rules};
use etchd_stdx::types::LeaseId;

/// The access that a request needs, beyond what its RPC always does.
#[derive(Clone, Copy, Debug)]
pub(super) enum RequiredAccess<'a> {
    /// Nothing more than the RPC itself.
    Nothing,
    /// To propose a log entry. Apply checks which keys it touches.
    Propose,
    /// To read keys. The fields are the key and the range end.
    Keys(&'a [u8], &'a [u8]),
    /// To watch keys, as the client names them.
    Watch(&'a [u8], &'a [u8]),
    /// To read the keys of a read-only transaction.
    Reads(&'a TxnRequest),
    /// To renew a lease, for which its keys have to be writable.
    Renewal(LeaseId),
    /// To see the keys of a lease.
    LeaseKeys(LeaseId),
    /// To see all leases, for which all their keys have to be readable.
    AllLeases,
}

impl<'a> RequiredAccess<'a> {
    /// The access that a range request needs.
    pub(super) fn range(request: &'a RangeRequest) -> RequiredAccess<'a> {
        RequiredAccess::Keys(&request.key, &request.range_end)
    }
}

/// Proof that a request was admitted, with the identity that it was admitted as.
#[derive(Clone, Debug)]
#[must_use]
pub(crate) struct Admission {
    identity: CallerIdentity,
}

impl Admission {
    /// The user for the header of a log entry.
    pub(super) fn caller(&self) -> Caller<'_> {
        self.identity.caller()
    }

    /// Checks whether the user may read keys that were not known when the request was admitted.
    ///
    /// # Errors
    /// The status to fail the request with.
    pub(super) fn check_keys(&self, keys: &[Bytes], view: &View) -> Result<(), Status> {
        let may_read = |key: &Bytes| rules::check_range(&view.auth, self.caller(), key, b"");
        if view.auth.is_enabled() {
            keys.iter().try_for_each(may_read).map_err(AuthError::status)
        } else {
            Ok(())
        }
    }
}

/// Decides whether a request may run, according to its row in the RPC table.
///
/// # Errors
/// The status to fail the request with.
pub(super) fn admit(
    rpc: Rpc,
    identity: CallerIdentity,
    wanted: RequiredAccess<'_>,
    view: &View,
    config: &FrontConfig,
) -> Result<Admission, Status> {
    let permission = rpc.row().permission;
    if permission == RpcPermission::Open {
        return Ok(Admission { identity: CallerIdentity::default() });
    }
    if view.auth.is_enabled() {
        if identity.has_bad_token() {
            return Err(status::INVALID_AUTH_TOKEN);
        }
        check(permission, identity.caller(), wanted, view, config).map_err(AuthError::status)?;
    } else if matches!(permission, RpcPermission::Operator | RpcPermission::Monitor) && !identity.is_local() {
        // Without users, as with kubeadm, only a certificate can identify an operator.
        let may_look = identity.is_certified() && permission == RpcPermission::Monitor;
        if !may_look {
            return Err(status::NOT_LOCAL);
        }
    }
    Ok(Admission { identity })
}

/// True if the sender may see client and key names in the metrics. With authentication off, only a local sender
/// may. A certificate is not enough, because Prometheus has one, and many people can read what it stores.
pub(super) fn may_see_usage(identity: CallerIdentity, view: &View, config: &FrontConfig) -> bool {
    (view.auth.is_enabled() || identity.is_local())
        && admit(Rpc::UsageTop, identity, RequiredAccess::Nothing, view, config).is_ok()
}

/// Checks the caller against an RPC's permission. Authentication must be enabled.
fn check(
    permission: RpcPermission,
    caller: Caller<'_>,
    wanted: RequiredAccess<'_>,
    view: &View,
    config: &FrontConfig,
) -> Result<(), AuthError> {
    let auth = &view.auth;
    match permission {
        RpcPermission::Open | RpcPermission::AtApply => Ok(()),
        RpcPermission::User => rules::check_user(auth, caller),
        RpcPermission::Admin | RpcPermission::Operator => rules::check_admin(auth, caller),
        RpcPermission::Monitor => rules::check_monitor(auth, caller, config.monitoring_role.as_deref()),
        RpcPermission::Keys => check_keys(auth, caller, wanted, view),
        RpcPermission::AdminToChange => match wanted {
            RequiredAccess::Propose => rules::check_admin(auth, caller),
            _ => rules::check_user(auth, caller),
        },
    }
}

/// Checks the caller's permissions on the keys or leases in `wanted`. A proposal always passes here, because it is
/// checked when it is applied.
fn check_keys(
    auth: &AuthState,
    caller: Caller<'_>,
    wanted: RequiredAccess<'_>,
    view: &View,
) -> Result<(), AuthError> {
    let leases = &view.leases;
    match wanted {
        RequiredAccess::Propose => Ok(()),
        RequiredAccess::Keys(key, range_end) => {
            rules::check_range(auth, caller, key, range_end)?;
            rules::check_current(auth, caller)
        }
        RequiredAccess::Watch(key, range_end) => rules::check_watch(auth, caller, key, range_end),
        RequiredAccess::Reads(txn) => {
            rules::check_txn(auth, leases, caller, txn)?;
            rules::check_current(auth, caller)
        }
        RequiredAccess::Nothing => rules::check_user(auth, caller),
        RequiredAccess::Renewal(lease) => {
            rules::check_user(auth, caller)?;
            rules::check_lease_keys(auth, leases, caller, lease, AccessKind::Write)
        }
        RequiredAccess::LeaseKeys(lease) => {
            rules::check_user(auth, caller)?;
            rules::check_lease_keys(auth, leases, caller, lease, AccessKind::Read)
        }
        RequiredAccess::AllLeases => {
            rules::check_user(auth, caller)?;
            let mut leases_of_all = leases.iter();
            leases_of_all.try_for_each(|lease| {
                rules::check_lease_keys(auth, leases, caller, lease.id, AccessKind::Read)
            })
        }
    }
}
