//! The Usage service, an etchd extension: which clients use this member, and how much is stored under each prefix.

use prost::Message;

use crate::front::admission::RequiredAccess;
use crate::front::calls::{CallState, SliceOutcome};
use crate::front::request::{HandlerResult, IncomingRequest, Responder};
use etchd_sequencer::node::View;
use etchd_state::api::responses::BodyBuilder;
use etchd_state::api::status::{Code, Status};
use etchd_state::apply::alarms::kind;
use etchd_state::usage::messages::{ListedMember, MemberState, TopRequest, TopResponse};
use etchd_state::usage::{ReportWindow, SizeWalk};
use etchd_stdx::limits::usage::NAMES_KEPT;
use etchd_stdx::work::{SliceStep, WorkBudget};

/// Units of work for adding up the periods of a report.
const REPORT_UNITS: u32 = 2_000;

/// Responds with the client usage in the requested window, and with this member's health. A learner also lists the
/// members.
pub(crate) fn top(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let TopRequest { window } = decode(request.message)?;
    let mut admitted = request.admit(RequiredAccess::Nothing)?;
    let (window, _) = *ReportWindow::ALL
        .get(window as usize)
        .ok_or_else(|| invalid_argument("the window must be 0, 1 or 2"))?;
    admitted.context.scheduler.work.charge(REPORT_UNITS);
    let (config, view) = (&admitted.context.config, admitted.view);
    let own = view.members.iter().find(|member| member.id == config.member_id);
    let response = TopResponse {
        member_id: config.member_id,
        member_name: own.map(|member| member.name.clone()).unwrap_or_default(),
        is_leader: view.leader == config.member_id,
        state: Some(member_health(view)),
        members: if view.is_learner { members(view) } else { Vec::new() },
        release: env!("CARGO_PKG_VERSION").to_owned(),
        ..config.usage_stats.report(window, NAMES_KEPT, admitted.context.now)
    };
    respond(&mut admitted, &response);
    Ok(admitted.finish_handling())
}

/// The leader, size, quota and alarms for a Usage response. A quota of 0 means that there is none.
fn member_health(view: &View) -> MemberState {
    MemberState {
        leader_id: view.leader,
        is_learner: view.is_learner,
        size_bytes: view.db_bytes,
        quota_bytes: view.settings.quota_bytes.unwrap_or(0),
        has_no_space_alarm: view.alarms.has(kind::NO_SPACE),
        has_corrupt_alarm: view.alarms.has(kind::CORRUPT),
        is_disk_full: view.full_disk.is_some(),
        is_memory_full: view.full_memory.is_some(),
    }
}

/// The cluster's members, in the format of Usage and Shadow responses.
pub(super) fn members(view: &View) -> Vec<ListedMember> {
    let listed = view.members.iter().map(|member| ListedMember {
        id: member.id,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
        is_learner: member.is_learner,
    });
    listed.collect()
}

/// Starts adding up the stored size by prefix, at the current revision. [`read_size`] responds.
pub(crate) fn size(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let size = decode(request.message)?;
    let admitted = request.admit(RequiredAccess::Nothing)?;
    let walk = SizeWalk::new(size, admitted.view.kv.revision());
    Ok(admitted.read(CallState::Size(Box::new(walk))))
}

/// Runs one time slice of adding up the stored size by prefix, and responds after the last one.
pub(crate) fn read_size(to: &mut Responder<'_>, walk: &mut SizeWalk, work: &mut WorkBudget) -> SliceOutcome {
    let SliceStep::Done(response) = walk.step(&to.view.kv, work) else { return SliceOutcome::More };
    respond(to, &response);
    SliceOutcome::Done
}

fn decode<M: Message + Default>(message: &[u8]) -> Result<M, Status> {
    M::decode(message).map_err(|error| invalid_argument(&error.to_string()))
}

/// An `InvalidArgument` status with this reason.
fn invalid_argument(why: &str) -> Status {
    Status::with(Code::InvalidArgument, format!("etchd: {why}"))
}

fn respond(to: &mut Responder<'_>, response: &impl Message) {
    let mut body = BodyBuilder::new(0);
    body.out().extend(response.encode_to_vec());
    to.respond_with_body(body);
}
