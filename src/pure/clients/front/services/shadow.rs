//! The Shadow service, an etchd extension that reports this member's state to `etchd migrate`.

use prost::Message;

use super::usage::members;
use crate::front::admission::RequiredAccess;
use crate::front::request::{HandlerResult, IncomingRequest};
use etchd_state::api::codec::decode_request;
use etchd_state::api::requests::EmptyRequest;
use etchd_state::api::responses::BodyBuilder;
use etchd_state::shadow::ShadowReport;

/// Responds with what `etchd migrate` checks: the result of this member's comparison with etcd, the key count, the auth
/// revision, a digest of the leases, the cluster version and the members.
pub(crate) fn report(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let EmptyRequest = decode_request(request.message)?;
    let mut admitted = request.admit(RequiredAccess::Nothing)?;
    let view = admitted.view;
    let report = ShadowReport {
        verdict: view.verdict.as_deref().copied(),
        keys: view.kv.live_keys(),
        auth_revision: view.auth.revision(),
        leases_digest: view.leases.digest(),
        cluster_version: view.cluster_version.as_deref().unwrap_or_default().to_owned(),
        keeps_cluster_version: view.keeps_version,
        members: members(view),
    };
    let mut body = BodyBuilder::new(0);
    body.out().extend(report.encode_to_vec());
    admitted.respond_with_body(body);
    Ok(admitted.finish_handling())
}
