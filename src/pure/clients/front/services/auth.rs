//! The Auth service: logins, new passwords, and operations on users and roles, which go through the Raft log.
//!
//! Hashing or comparing a password takes about 50 ms, and signing a token up to 1 ms. Separate threads do
//! this, and the call waits for the result.

use std::sync::Arc;

use crate::front::admission::RequiredAccess;
use crate::front::calls::CallState;
use crate::front::calls::login::{LoginCall, LoginPhase, NewPassword};
use crate::front::request::{AdmittedRequest, HandlerOutcome, HandlerResult, IncomingRequest, Responder};
use etchd_sequencer::node::SequencerRequest;
use etchd_state::api::codec::{Decode, decode_request};
use etchd_state::api::requests::{
    AuthOperation, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthenticateRequest,
    InternalAuthenticateRequest, LogOperation, Permission, Secret,
};
use etchd_state::api::responses::{AuthOutcome, AuthResponse};
use etchd_state::api::status::{self, Status};
use etchd_state::auth::{AuthError, encode_hash};
use etchd_state::credentials::{CredentialJob, CredentialResult};
use etchd_stdx::types::Revision;

/// Decodes a request, converts it with `operation`, and proposes the result. An invalid permission type is rejected
/// first.
pub(crate) fn propose_operation<T: Decode + Default>(
    request: &mut IncomingRequest<'_>,
    operation: impl FnOnce(T) -> AuthOperation,
) -> HandlerResult {
    let operation = operation(decode_request(request.message)?);
    if let AuthOperation::RoleGrantPermission(grant) = &operation
        && grant
            .perm
            .as_ref()
            .is_some_and(|it| !(Permission::READ..=Permission::READWRITE).contains(&it.perm_type))
    {
        return Err(status::INVALID_PERMISSION_TYPE);
    }
    propose(request.admit(RequiredAccess::Propose)?, operation)
}

/// Proposes an auth operation as a Raft entry, or fails if the entry is too large.
fn propose(mut admitted: AdmittedRequest<'_, '_>, operation: AuthOperation) -> HandlerResult {
    let entry = admitted.internal_entry(LogOperation::Auth(operation));
    admitted.check_size(&entry)?;
    Ok(admitted.propose(entry))
}

/// Sends the response of an Auth RPC, with `revision` in its header.
pub(crate) fn respond(to: &mut Responder<'_>, revision: Revision, response: &AuthOutcome) {
    to.respond(&AuthResponse { header: to.header(revision), response });
}

/// Proposes a new user, after hashing its password unless it has the option `no_password`.
pub(crate) fn user_add(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let user: AuthUserAddRequest = decode_request(request.message)?;
    let admitted = request.admit(RequiredAccess::Propose)?;
    if user.options.is_some_and(|options| options.no_password) {
        return propose(admitted, AuthOperation::UserAdd(user));
    }
    let password = user.password.clone();
    Ok(hash_password(admitted, password, AuthOperation::UserAdd(user)))
}

/// Proposes a new password, after hashing it unless it is empty.
pub(crate) fn change_password(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let change: AuthUserChangePasswordRequest = decode_request(request.message)?;
    let admitted = request.admit(RequiredAccess::Propose)?;
    if change.password.0.is_empty() {
        // As in etcd, the client's hash is stored. Without one, no password matches any more.
        return propose(admitted, AuthOperation::UserChangePassword(change));
    }
    let password = change.password.clone();
    Ok(hash_password(admitted, password, AuthOperation::UserChangePassword(change)))
}

/// Starts hashing a password. [`handle_job_done`] then proposes `operation` with the hash.
fn hash_password(
    admitted: AdmittedRequest<'_, '_>,
    password: Secret,
    operation: AuthOperation,
) -> HandlerOutcome {
    let cost = admitted.context.config.bcrypt_cost;
    let state = |admission| CallState::Password(Box::new(NewPassword { admission, operation }));
    admitted.start_credential_job(CredentialJob::HashPassword { password, cost }, state)
}

/// Starts a login with the password check.
pub(crate) fn authenticate(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let login: AuthenticateRequest = decode_request(request.message)?;
    check_password(request.admit(RequiredAccess::Propose)?, login)
}

/// Looks up a user and starts the comparison of the password.
fn check_password(mut admitted: AdmittedRequest<'_, '_>, request: AuthenticateRequest) -> HandlerResult {
    let auth = &admitted.view.auth;
    if !auth.is_enabled() {
        return Err(status::AUTH_NOT_ENABLED);
    }
    let user = auth.user(&request.name).ok_or(status::AUTH_FAILED)?;
    if user.no_password {
        return Err(AuthError::NoPasswordUser.status());
    }
    let job =
        CredentialJob::CheckPassword { password: request.password.clone(), hash: user.password.clone() };
    let revision = auth.revision();
    // Only now is the name known not to be a password in the wrong field.
    admitted.connection.login = Some(Box::new((admitted.origin.stream, request.name.as_str().into())));
    let state = |admission| {
        CallState::Login(Box::new(LoginCall { admission, request, revision, phase: LoginPhase::Checking }))
    };
    Ok(admitted.start_credential_job(job, state))
}

/// Resumes a login or a new password after a worker thread has checked or hashed the password, or signed the token.
///
/// # Errors
/// Returns the status that ends the request.
pub(crate) fn handle_job_done(
    to: &mut Responder<'_>,
    state: CallState,
    result: CredentialResult,
) -> Result<(), Status> {
    match (state, result) {
        (CallState::Password(password), CredentialResult::Hashed(hash)) => {
            let NewPassword { admission, mut operation } = *password;
            match &mut operation {
                AuthOperation::UserAdd(AuthUserAddRequest { password, hashed_password, .. })
                | AuthOperation::UserChangePassword(AuthUserChangePasswordRequest {
                    password,
                    hashed_password,
                    ..
                }) => {
                    *hashed_password = encode_hash(&hash?);
                    *password = Secret::default();
                }
                other => unreachable!("{other:?} has no password"),
            }
            propose(to.readmit(admission), operation)?;
        }
        (CallState::Login(login), CredentialResult::Checked { fits, token }) => {
            if !fits {
                return Err(status::AUTH_FAILED);
            }
            propose_token(to, *login, token)?;
        }
        (CallState::Login(login), CredentialResult::Signed(token)) => {
            let LoginPhase::Signing(revision) = login.phase else { unreachable!("only this phase signs") };
            let user = login.request.name.as_str().into();
            respond(to, revision, &AuthOutcome::Authenticated { user, token: token? });
        }
        (_, CredentialResult::Rejected(status)) => return Err(status),
        _ => unreachable!("a job gives what its call has asked for"),
    }
    Ok(())
}

/// Proposes the token of a login whose password matched, so that all members know it. A signed token is created
/// later, and no member has to store it.
fn propose_token(to: &mut Responder<'_>, login: LoginCall, token: Secret) -> Result<(), Status> {
    let simple_token = if to.context.config.jwt.is_some() { Secret::default() } else { token };
    let request = InternalAuthenticateRequest {
        name: login.request.name.clone(),
        password: Secret::default(),
        simple_token,
    };
    let LoginCall { admission, request: kept, revision, .. } = login;
    let mut admitted = to.readmit(admission);
    let entry = admitted.internal_entry(LogOperation::Auth(AuthOperation::Authenticate(request)));
    admitted.check_size(&entry)?;
    let state = |admission| {
        CallState::Login(Box::new(LoginCall {
            admission,
            request: kept,
            revision,
            phase: LoginPhase::Requested,
        }))
    };
    admitted.send_request_with_admission(SequencerRequest::Propose(entry), state);
    Ok(())
}

/// Responds to a login whose entry has been applied. If users or roles have changed since the password was looked
/// up, the password is checked again, as in etcd. With JWT, the response waits for the token to be signed.
pub(crate) fn continue_applied_login(
    to: &mut Responder<'_>,
    state: CallState,
    revision: Revision,
    response: &AuthOutcome,
) {
    let CallState::Login(login) = state else { unreachable!("only logins give tokens") };
    if login.revision != to.view.auth.revision() {
        let LoginCall { admission, request, .. } = *login;
        if let Err(status) = check_password(to.readmit(admission), request) {
            to.end(&status);
        }
        return;
    }
    let Some(jwt) = &to.context.config.jwt else { return self::respond(to, revision, response) };
    let job = CredentialJob::SignToken {
        jwt: Arc::clone(jwt),
        name: login.request.name.as_str().into(),
        revision: login.revision,
        unix_seconds: to.context.authenticator.unix_seconds(),
    };
    to.start_credential_job(
        job,
        CallState::Login(Box::new(LoginCall { phase: LoginPhase::Signing(revision), ..*login })),
    );
}
