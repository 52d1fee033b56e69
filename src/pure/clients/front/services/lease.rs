//! The Lease service: LeaseGrant, LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive and LeaseLeases.

use std::sync::Arc;

use crate::front::admission::RequiredAccess;
use crate::front::calls::{Call, CallState};
use crate::front::request::{ConnectionScope, HandlerResult, IncomingRequest, Responder};
use etchd_consensus::peers::LeaseLeft;
use etchd_sequencer::node::{SequencerReply, SequencerRequest};
use etchd_state::api::codec::{decode, decode_request};
use etchd_state::api::requests::{
    EmptyRequest, LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest,
};
use etchd_state::api::responses::{
    LeaseGrantResponse, LeaseIds, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseTimeToLiveResponse,
    ResponseHeader,
};
use etchd_state::api::status::Status;
use etchd_state::api::{cost, log_payload};
use etchd_stdx::limits;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::types::{LeaseId, Revision};

/// The approximate size in bytes of a pending keepalive response.
const KEEPALIVE_RESPONSE_BYTES: usize = 64;

/// Handles LeaseGrant by proposing the lease.
pub(crate) fn grant(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let LeaseGrantRequest { ttl, id, .. } = decode_request(request.message)?;
    let grant = grant_entry(request, ttl, id);
    let mut admitted = request.admit(RequiredAccess::Propose)?;
    let proposal = admitted.proposal(cost::OF_LEASE, |header| log_payload::encode_typed(header, &grant))?;
    Ok(admitted.propose(proposal))
}

/// The log entry for a grant, with the TTL that the response will report. If `id` is 0, one is generated.
pub(crate) fn grant_entry(request: &mut IncomingRequest<'_>, ttl: i64, id: LeaseId) -> LeaseGrantRequest {
    let id = if id == 0 { new_lease_id(request) } else { id };
    let config = &request.scope().context.config;
    #[cfg(any(test, feature = "testing"))]
    if config.lease_ttl_seconds_min == 0 {
        // Injected bug M71.
        return LeaseGrantRequest::new(ttl, id);
    }
    LeaseGrantRequest { ttl: ttl.max(config.lease_ttl_seconds_min), id, is_ttl_final: true }
}

/// An id for a new lease. It is positive, as in etcd.
fn new_lease_id(request: &mut IncomingRequest<'_>) -> LeaseId {
    i64::try_from(request.next_id() & (u64::MAX >> 1)).expect("without the sign bit").max(1)
}

pub(crate) fn respond_to_grant(to: &mut Responder<'_>, revision: Revision, id: LeaseId, ttl: i64) {
    to.respond(&LeaseGrantResponse { header: to.header(revision), id, ttl });
}

/// Handles LeaseRevoke by proposing the revocation.
pub(crate) fn revoke(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let (message, revoke): (_, LeaseRevokeRequest) = (request.message, decode_request(request.message)?);
    let mut admitted = request.admit(RequiredAccess::Propose)?;
    let proposal = admitted.proposal(0, |header| log_payload::encode_raw(header, message, &revoke))?;
    Ok(admitted.propose(proposal))
}

/// Queries the sequencer for a lease's remaining TTL. A request for the lease's keys first waits until its
/// connection has no other long response.
pub(crate) fn time_to_live(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let LeaseTimeToLiveRequest { id: lease, keys } = decode_request(request.message)?;
    let wanted = if keys { RequiredAccess::LeaseKeys(lease) } else { RequiredAccess::Nothing };
    let query = SequencerRequest::TimeToLive { lease, with_keys: keys };
    let (admitted, state) = (request.admit(wanted)?, |admission| CallState::TimeToLive { lease, admission });
    Ok(if keys {
        admitted.send_exclusive_request(query, state)
    } else {
        admitted.send_request_with_admission(query, state)
    })
}

/// Responds with a lease's remaining TTL, or fails if the user may not read the returned keys. `left` is `None` for
/// an unknown lease, which is reported with a TTL of -1, as in etcd.
pub(crate) fn respond_to_time_to_live(to: &mut Responder<'_>, state: &CallState, left: Option<LeaseLeft>) {
    let CallState::TimeToLive { lease: id, admission } = state else {
        unreachable!("only LeaseTimeToLive asks what is left of a lease")
    };
    let left = left.unwrap_or(LeaseLeft { ttl_seconds: -1, ..LeaseLeft::default() });
    // The leader may know keys that were not yet attached on this member when the request was admitted.
    if let Err(status) = admission.check_keys(&left.keys, to.view) {
        return to.end(&status);
    }
    let LeaseLeft { ttl_seconds: ttl, granted_ttl_seconds: granted_ttl, keys } = &left;
    let (ttl, granted_ttl) = (*ttl, *granted_ttl);
    to.respond(&LeaseTimeToLiveResponse { header: to.newest_header(), id: *id, ttl, granted_ttl, keys });
}

/// Queries the sequencer for all lease ids, once the connection has no other long response.
pub(crate) fn leases(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let EmptyRequest = decode_request(request.message)?;
    Ok(request
        .admit(RequiredAccess::AllLeases)?
        .send_exclusive_request(SequencerRequest::Leases, |_| CallState::Requested))
}

pub(crate) fn respond_with_leases(to: &mut Responder<'_>, ids: &[LeaseId]) {
    to.respond(&LeaseLeasesResponse { header: to.newest_header(), leases: LeaseIds(ids) });
}

/// Creates the call of a LeaseKeepAlive stream. The stream authenticates only once: if token expiry ended it, some
/// clients would open the next stream with the same token, and lose their leases.
pub(crate) fn open_keepalives(request: &mut IncomingRequest<'_>) -> SlabKey {
    let user = request.logged_in_user().map(Arc::new);
    let meta = std::mem::take(&mut request.meta);
    let to = request.without_admission();
    to.connection.renews_leases = true;
    to.open_call(CallState::KeepAlive { outstanding: 0, half_closed: false, meta, user })
}

/// Requests a renewal. `stream` is the call of the keepalive stream.
pub(crate) fn keep_alive(request: &mut IncomingRequest<'_>, stream: SlabKey) -> Result<(), Status> {
    let LeaseKeepAliveRequest { id: lease } = decode(request.message).map_err(Status::undecodable_message)?;
    let mut admitted = request.admit(RequiredAccess::Renewal(lease))?;
    if let Some(Call { state: CallState::KeepAlive { outstanding, .. }, .. }) =
        admitted.context.calls.get_mut(stream)
    {
        *outstanding += 1;
    }
    // As in etcd, the response has the revision from before the renewal. Otherwise it could claim that the lease
    // was alive at a revision at which it was already revoked.
    let header = admitted.newest_header();
    admitted
        .send_request(SequencerRequest::KeepAlive(lease), CallState::Renewal { lease, of: stream, header });
    apply_backpressure(&mut request.scope(), stream);
    Ok(())
}

/// Responds to one keepalive on the stream whose call is `stream`. A rejection ends the stream, and so does the
/// last response after a half-close.
pub(crate) fn respond_to_keepalive(
    scope: &mut ConnectionScope<'_>,
    stream: SlabKey,
    lease: LeaseId,
    header: ResponseHeader,
    reply: &SequencerReply,
) {
    let Some(call) = scope.context.calls.get_mut(stream) else { return };
    let origin = call.origin;
    let CallState::KeepAlive { outstanding, half_closed, .. } = &mut call.state else { return };
    *outstanding -= 1;
    let ends = *half_closed && *outstanding == 0;
    let ttl = match reply {
        SequencerReply::Renewed(ttl) => *ttl,
        SequencerReply::Rejected(rejection) => {
            return scope.context.end_stream(scope.connection, stream, &rejection.status());
        }
        _ => unreachable!("a keepalive is renewed or refused"),
    };
    let mut to = scope.responder(origin);
    to.send(&LeaseKeepAliveResponse { header, id: lease, ttl });
    if ends {
        scope.context.end_stream(scope.connection, stream, &Status::OK);
    } else if apply_backpressure(scope, stream) {
        // Handle the released requests in the next turn, even if this client sends nothing else.
        scope.context.scheduler.queue_connection(scope.connection);
    }
}

/// Applies backpressure to a keepalive stream while too many of its responses are unsent. Returns true if held
/// requests were released and must be handled.
pub(crate) fn apply_backpressure(scope: &mut ConnectionScope<'_>, stream: SlabKey) -> bool {
    let Some(call) = scope.context.calls.get(stream) else { return false };
    let (stream, CallState::KeepAlive { outstanding, .. }) = (call.origin.stream, &call.state) else {
        return false;
    };
    let waiting = outstanding * KEEPALIVE_RESPONSE_BYTES + scope.connection.session.stream_unsent(stream);
    if waiting > limits::request::UNREAD_RESPONSES_BYTES_MAX / 2 {
        scope.connection.session.want_space(stream);
    }
    scope.connection.apply_backpressure(stream, waiting)
}

/// Handles the half-close of a keepalive stream. The stream ends once every keepalive has its response.
pub(crate) fn handle_half_close(scope: &mut ConnectionScope<'_>, stream: SlabKey) {
    let Some(call) = scope.context.calls.get_mut(stream) else { return };
    if let CallState::KeepAlive { outstanding, half_closed, .. } = &mut call.state {
        *half_closed = true;
        if *outstanding == 0 && call.messages_waiting == 0 {
            scope.context.end_stream(scope.connection, stream, &Status::OK);
        }
    }
}
