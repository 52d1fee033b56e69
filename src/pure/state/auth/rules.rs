//! The permission rules, with one function for each kind of request. Admission uses them for reads and to
//! reject other requests early, and apply uses them for every entry.
//!
//! While authentication is off, they allow everything. The errors are etcd's, in etcd's order.

use super::{AccessKind, AuthError, AuthState, Caller, ROOT, UserAccount};
use crate::api::requests::{DeleteRangeRequest, PutView, RequestOp, TxnRequest};
use crate::lease::LeaseTable;
use etchd_stdx::types::LeaseId;

type AccessResult = Result<(), AuthError>;

/// True for a user who has the role root.
fn is_root(auth: &AuthState, name: &str) -> bool {
    auth.user(name).is_some_and(|user| user.has_role(ROOT))
}

/// Looks up the caller's account. Fails if the request has no user, its token is older than the last change to users
/// and roles, or the user does not exist.
#[inline]
fn caller_account<'a>(auth: &'a AuthState, caller: Caller<'_>) -> Result<&'a UserAccount, AuthError> {
    if caller.revision == 0 {
        return Err(AuthError::UserEmpty);
    }
    if caller.revision < auth.revision() {
        return Err(AuthError::AuthOldRevision);
    }
    auth.account(caller.name).ok_or(AuthError::PermissionDenied)
}

#[inline]
fn check_keys(
    auth: &AuthState,
    caller: Caller<'_>,
    access: AccessKind,
    key: &[u8],
    range_end: &[u8],
) -> AccessResult {
    if !auth.is_enabled() {
        return Ok(());
    }
    match caller_account(auth, caller)?.allows(access, key, range_end) {
        true => Ok(()),
        false => Err(AuthError::PermissionDenied),
    }
}

/// Checks a read of an interval.
///
/// # Errors
/// UserEmpty, AuthOldRevision, PermissionDenied.
#[inline]
pub fn check_range(auth: &AuthState, caller: Caller<'_>, key: &[u8], range_end: &[u8]) -> AccessResult {
    check_keys(auth, caller, AccessKind::Read, key, range_end)
}

/// Before a read, rejects a token whose auth revision differs from this member's. A newer token means that this member
/// lags, and may still grant permissions that were revoked. A caller without a user passes.
///
/// # Errors
/// AuthOldRevision.
pub fn check_current(auth: &AuthState, caller: Caller<'_>) -> AccessResult {
    match !auth.is_enabled() || caller.revision == 0 || caller.revision == auth.revision() {
        true => Ok(()),
        false => Err(AuthError::AuthOldRevision),
    }
}

/// Checks a put. The caller has to be allowed to write the key and all keys that are already attached to its
/// lease. With `prev_kv` the caller also has to be allowed to read the key.
///
/// # Errors
/// UserEmpty, AuthOldRevision, PermissionDenied.
#[inline]
pub fn check_put(
    auth: &AuthState,
    leases: &LeaseTable,
    caller: Caller<'_>,
    put: &PutView<'_>,
) -> AccessResult {
    if !auth.is_enabled() {
        return Ok(());
    }
    check_keys(auth, caller, AccessKind::Write, put.key, &[])?;
    if put.lease != 0 {
        check_lease_keys(auth, leases, caller, put.lease, AccessKind::Write)?;
    }
    if put.prev_kv { check_keys(auth, caller, AccessKind::Read, put.key, &[]) } else { Ok(()) }
}

/// Checks a delete. The caller has to be allowed to write the interval, and with `prev_kv` also to read it.
///
/// # Errors
/// UserEmpty, AuthOldRevision, PermissionDenied.
pub fn check_delete_range(auth: &AuthState, caller: Caller<'_>, delete: &DeleteRangeRequest) -> AccessResult {
    check_keys(auth, caller, AccessKind::Write, &delete.key, &delete.range_end)?;
    match delete.prev_kv {
        true => check_keys(auth, caller, AccessKind::Read, &delete.key, &delete.range_end),
        false => Ok(()),
    }
}

/// Checks a transaction. The caller has to be allowed to read the compared keys, and to do every operation of
/// both branches, including nested ones. A transaction without comparisons and operations is allowed for
/// anyone.
///
/// # Errors
/// UserEmpty, AuthOldRevision, PermissionDenied.
pub fn check_txn(
    auth: &AuthState,
    leases: &LeaseTable,
    caller: Caller<'_>,
    txn: &TxnRequest,
) -> AccessResult {
    if !auth.is_enabled() {
        return Ok(());
    }
    let mut open = vec![txn];
    while let Some(txn) = open.pop() {
        for compare in &txn.compare {
            check_range(auth, caller, &compare.key, &compare.range_end)?;
        }
        for operation in txn.success.iter().chain(&txn.failure) {
            match operation {
                RequestOp::None => {}
                RequestOp::Range(range) => check_range(auth, caller, &range.key, &range.range_end)?,
                RequestOp::Put(put) => check_put(auth, leases, caller, &PutView::from(put))?,
                RequestOp::DeleteRange(delete) => check_delete_range(auth, caller, delete)?,
                #[cfg(any(test, feature = "testing"))]
                RequestOp::Txn(_) if auth.skips_nested => {}
                RequestOp::Txn(nested) => open.push(nested),
            }
        }
    }
    Ok(())
}

/// Checks a watch of an interval, as the client names it. An empty key stands for the first possible key.
///
/// # Errors
/// UserEmpty, AuthOldRevision, PermissionDenied.
pub fn check_watch(auth: &AuthState, caller: Caller<'_>, key: &[u8], range_end: &[u8]) -> AccessResult {
    let key = if key.is_empty() { &[0] } else { key };
    check_range(auth, caller, key, range_end)
}

/// Checks a read or write of every key that is attached to a lease. A lease without keys, or one that does
/// not exist, is allowed for anyone.
///
/// # Errors
/// UserEmpty, AuthOldRevision, PermissionDenied.
pub fn check_lease_keys(
    auth: &AuthState,
    leases: &LeaseTable,
    caller: Caller<'_>,
    lease: LeaseId,
    access: AccessKind,
) -> AccessResult {
    if !auth.is_enabled() || is_root(auth, caller.name) {
        return Ok(());
    }
    let Some(lease) = leases.get(lease).filter(|lease| !lease.keys.is_empty()) else { return Ok(()) };
    match caller_account(auth, caller)?.grants().allow_all(access, &lease.keys) {
        true => Ok(()),
        false => Err(AuthError::PermissionDenied),
    }
}

/// Checks that the caller is an administrator. The revision of the token does not matter.
///
/// # Errors
/// UserEmpty, UserNotFound, PermissionDenied.
pub fn check_admin(auth: &AuthState, caller: Caller<'_>) -> AccessResult {
    if !auth.is_enabled() {
        return Ok(());
    }
    if caller.name.is_empty() {
        return Err(AuthError::UserEmpty);
    }
    match auth.user(caller.name) {
        None => Err(AuthError::UserNotFound),
        Some(user) if user.has_role(ROOT) => Ok(()),
        Some(_) => Err(AuthError::PermissionDenied),
    }
}

/// Checks a request for usage statistics, which name clients and key prefixes. Administrators, users with
/// `monitoring_role` and users who may read all keys may make it. The revision of the token does not matter.
///
/// # Errors
/// As for [`check_admin`].
pub fn check_monitor(auth: &AuthState, caller: Caller<'_>, monitoring_role: Option<&str>) -> AccessResult {
    let may_monitor = |account: &UserAccount| {
        monitoring_role.is_some_and(|role| account.user.has_role(role))
            // The key `\0` with the range end `\0` stands for all keys.
            || account.allows(AccessKind::Read, &[0], &[0])
    };
    check_admin(auth, caller)
        .or_else(|error| if auth.account(caller.name).is_some_and(may_monitor) { Ok(()) } else { Err(error) })
}

/// Checks a request for the roles of `user`, which only administrators and that user may make. An anonymous caller
/// counts as the user with the empty name.
///
/// # Errors
/// As for [`check_admin`].
pub fn check_user_get(auth: &AuthState, caller: Caller<'_>, user: &str) -> AccessResult {
    check_admin(auth, caller).or_else(|error| if user == caller.name { Ok(()) } else { Err(error) })
}

/// Checks a request for the permissions of a role, which administrators and users with that role may make.
///
/// # Errors
/// As for [`check_admin`].
pub fn check_role_get(auth: &AuthState, caller: Caller<'_>, role: &str) -> AccessResult {
    let has_it = || auth.user(caller.name).is_some_and(|user| user.has_role(role));
    check_admin(auth, caller).or_else(|error| if has_it() { Ok(()) } else { Err(error) })
}

/// Checks that the caller is authenticated. A trusted certificate is enough, even if it names no user.
/// Whether the user still exists does not matter.
///
/// # Errors
/// UserEmpty.
pub fn check_user(auth: &AuthState, caller: Caller<'_>) -> AccessResult {
    if auth.is_enabled() && caller == Caller::default() { Err(AuthError::UserEmpty) } else { Ok(()) }
}
