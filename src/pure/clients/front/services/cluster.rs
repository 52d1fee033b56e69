//! The Cluster service: listing and changing members.

use bytes::Bytes;

use super::freshness::ViewFreshness;
use crate::front::admission::RequiredAccess;
use crate::front::request::{HandlerResult, IncomingRequest, Responder};
use etchd_consensus::cluster::{Member, context, member_id, urls};
use etchd_consensus::raft::{ConfChange, ConfChangeKind, MemberId};
use etchd_sequencer::node::SequencerRequest;
use etchd_state::api::codec::{decode, decode_request};
use etchd_state::api::requests::{
    MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
};
use etchd_state::api::responses::{MemberAddResponse, MemberListResponse};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::{self, Status};

/// Handles MemberAdd: validates the peer URLs, derives a member id, and requests the membership change.
pub(crate) fn member_add(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let MemberAddRequest { peer_urls, is_learner } = decode_request(request.message)?;
    let peer_urls = checked_urls(&peer_urls)?;
    // The id is a hash of the URLs and a unique salt.
    let id = member_id(&peer_urls, &request.next_id().to_string());
    let member = Member { id, peer_urls, is_learner, ..Member::default() };
    let kind = if is_learner { ConfChangeKind::AddLearnerNode } else { ConfChangeKind::AddNode };
    change_members(request, kind, id, context::encode(&member))
}

pub(crate) fn member_remove(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let MemberRemoveRequest { id } = decode_request(request.message)?;
    change_members(request, ConfChangeKind::RemoveNode, id, Vec::new())
}

/// Handles MemberUpdate: validates the member's new peer URLs, and requests the change.
pub(crate) fn member_update(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let MemberUpdateRequest { id, peer_urls } = decode_request(request.message)?;
    let context = context::encode(&Member { id, peer_urls: checked_urls(&peer_urls)?, ..Member::default() });
    change_members(request, ConfChangeKind::UpdateNode, id, context)
}

/// Trims, validates and sorts peer URLs. An etcd member panics on an invalid one in the log, at every
/// restart too. Apply must not check them, because members would then diverge.
fn checked_urls(texts: &[String]) -> Result<Vec<String>, Status> {
    let checked = texts.iter().map(|text| Some(urls::parse_member_url(text.trim())?.as_str().to_owned()));
    let checked = checked.collect::<Option<Vec<_>>>().filter(|urls| !urls.is_empty());
    let mut urls = checked.ok_or(status::MEMBER_BAD_URLS)?;
    urls.sort_unstable();
    Ok(urls)
}

pub(crate) fn member_promote(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let MemberPromoteRequest { id } = decode_request(request.message)?;
    // The leader decides about the promotion, and may need the client's token for that.
    let token = request.meta.token().map(|token| String::from_utf8_lossy(token).into_owned());
    let query = SequencerRequest::Promote { learner: MemberId(id), token: token.unwrap_or_default() };
    Ok(request.admit(RequiredAccess::Propose)?.request_membership_change(query, id))
}

/// Admits the request, and sends a configuration change for `member` to the sequencer. `context` is the encoded
/// member, or empty for a removal.
fn change_members(
    request: &mut IncomingRequest<'_>,
    kind: ConfChangeKind,
    member: u64,
    context: Vec<u8>,
) -> HandlerResult {
    let mut admitted = request.admit(RequiredAccess::Propose)?;
    let id = admitted.context.config.ids.next();
    let change = ConfChange { id, kind, member: MemberId(member), context: context.into() };
    Ok(admitted.request_membership_change(SequencerRequest::ChangeMembers(change), member))
}

/// Responds to a membership change with the resulting member list. For MemberAdd, it includes the member with the
/// id `changed`.
pub(crate) fn respond_to_change(to: &mut Responder<'_>, changed: u64) {
    let (header, members) = (to.header(0), &to.view.members[..]);
    let added = members.iter().find(|member| member.id == changed && to.origin.rpc == Rpc::MemberAdd);
    match added.cloned() {
        Some(member) => to.respond(&MemberAddResponse { header, member, members }),
        None => to.respond(&MemberListResponse { header, members }),
    }
}

pub(crate) fn member_list(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let MemberListRequest { .. } = decode_request(request.message)?;
    let admitted = request.admit(RequiredAccess::Nothing)?;
    let response = MemberListResponse { header: admitted.header(0), members: &admitted.view.members };
    Ok(admitted.respond(&response))
}

/// How fresh the state must be for a MemberList request: linearizable only if the request sets that flag.
pub(crate) fn freshness_of_member_list(message: &Bytes, _: usize) -> ViewFreshness {
    let is_linearizable = decode::<MemberListRequest>(message).is_ok_and(|request| request.linearizable);
    if is_linearizable { ViewFreshness::Linearizable } else { ViewFreshness::ANY }
}
