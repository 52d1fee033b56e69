//! gRPC's Health service: Check, List and Watch.

use crate::front::admission::RequiredAccess;
use crate::front::calls::CallState;
use crate::front::request::{HandlerResult, IncomingRequest};
use etchd_state::api::codec::{decode, decode_request};
use etchd_state::api::requests::{EmptyRequest, HealthCheckRequest};
use etchd_state::api::responses::{HealthCheckResponse, HealthListResponse, ServingStatus};
use etchd_state::api::status::{self, Status};

/// Reports `SERVING` for the empty service name, which is the only known one.
pub(crate) fn check(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let check: HealthCheckRequest = decode_request(request.message)?;
    let admitted = request.admit(RequiredAccess::Nothing)?;
    if !check.service.is_empty() {
        return Err(status::HEALTH_UNKNOWN_SERVICE);
    }
    Ok(admitted.respond(&HealthCheckResponse { status: ServingStatus::Serving }))
}

/// Handles Health.List: reports that the server is `SERVING`.
pub(crate) fn list(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let EmptyRequest = decode_request(request.message)?;
    Ok(request
        .admit(RequiredAccess::Nothing)?
        .respond(&HealthListResponse { server: ServingStatus::Serving }))
}

/// Sends the state once and leaves the stream open: the state never changes while the server serves.
pub(crate) fn watch(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let message = request.message;
    let mut admitted = request.admit(RequiredAccess::Nothing)?;
    let watch: HealthCheckRequest = decode(message).map_err(Status::undecodable_message)?;
    let is_known = watch.service.is_empty();
    let status = if is_known { ServingStatus::Serving } else { ServingStatus::ServiceUnknown };
    admitted.send(&HealthCheckResponse { status });
    admitted.open_call(CallState::Health);
    Ok(admitted.finish_handling())
}
