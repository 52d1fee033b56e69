//! The Lock service: Lock and Unlock.

use super::contender::LockContender;
use super::contest;
#[cfg(any(test, feature = "testing"))]
use crate::front::context::LockBug;
use crate::front::request::{HandlerResult, IncomingRequest, Responder};
use etchd_state::api::codec::decode_request;
use etchd_state::api::requests::{DeleteRangeRequest, LockRequest, RequestOp, TxnRequest, UnlockRequest};
use etchd_state::api::responses::LockResponse;
use etchd_state::api::validate;

/// Starts to compete for a lock. The response follows once the client holds it.
pub(crate) fn lock(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let LockRequest { name, lease } = decode_request(request.message)?;
    let contender = LockContender::new(request.meta.clone(), name, lease, Default::default());
    contest::enter(request, Box::new(contender))
}

/// Responds to a client that has acquired the lock with this key. The response has a revision at which the key was
/// the oldest, so it is higher than any that earlier holders received.
pub(crate) fn respond(to: &mut Responder<'_>, contender: &LockContender, key: &[u8]) {
    let was_alone = !contender.has_rivals;
    #[cfg(any(test, feature = "testing"))]
    let was_alone = was_alone || to.context.lock_bug == Some(LockBug::ReportsOldRevision);
    let header = if was_alone { to.header(contender.entered) } else { to.newest_header() };
    to.respond(&LockResponse { header, key });
}

/// Deletes the key that the request names, whoever holds it.
pub(crate) fn unlock(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let UnlockRequest { key } = decode_request(request.message)?;
    let delete = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
    validate::validate_delete_range(&delete)?;
    contest::propose_header_only_txn(
        request,
        &TxnRequest { success: vec![RequestOp::DeleteRange(delete)], ..TxnRequest::default() },
    )
}
