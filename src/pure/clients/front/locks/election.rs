//! The Election service: Campaign, Proclaim, Leader, Observe and Resign.

use bytes::Bytes;

use super::contender::{LockContender, txn_if_created_at};
use super::contest;
use super::observer::{ElectionObserver, ObserverStage};
use super::waiting_lines::{prefix, prefix_end};
use crate::front::admission::RequiredAccess;
use crate::front::calls::{Call, CallState, CallTable, SliceOutcome};
use crate::front::request::{ConnectionScope, HandlerResult, IncomingRequest, Responder};
use crate::watch::WatchCreate;
use etchd_state::api::codec::{decode, decode_request};
use etchd_state::api::requests::{
    CampaignRequest, DeleteRangeRequest, LeaderKey, LeaderRequest, ProclaimRequest, PutRequest, RequestOp,
    ResignRequest,
};
use etchd_state::api::responses::{CampaignResponse, EncodedKeyValue, LeaderResponse};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::{self, Code, Status};
use etchd_state::api::validate;
use etchd_state::auth::AuthState;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::types::Revision;
use etchd_stdx::work::{SliceStep, WorkBudget};

/// Starts to compete in an election. The response follows once the client leads.
pub(crate) fn campaign(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let CampaignRequest { name, lease, value } = decode_request(request.message)?;
    let contender = LockContender::new(request.meta.clone(), name, lease, value);
    contest::enter(request, Box::new(contender))
}

/// Responds to a client that has won the election with this key.
pub(crate) fn respond(to: &mut Responder<'_>, contender: &LockContender, key: Bytes) {
    let header = to.header(contender.entered);
    let (name, rev, lease) = (contender.name.clone(), contender.created, contender.lease);
    to.respond(&CampaignResponse { header, leader: Some(LeaderKey { name, key, rev, lease }) });
}

/// Sets the value of the leader's key, if that key still exists.
pub(crate) fn proclaim(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let ProclaimRequest { leader, value } = decode_request(request.message)?;
    let LeaderKey { key, rev, lease, .. } = leader.ok_or(status::NO_LEADER_KEY)?;
    // Without a lease in the request, the key keeps its own.
    let put =
        PutRequest { key: key.clone(), value, lease, ignore_lease: lease == 0, ..PutRequest::default() };
    change_leader_key(request, &key, rev, RequestOp::Put(put))
}

/// Deletes the leader's key, if it still has the create revision that the request names.
pub(crate) fn resign(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let ResignRequest { leader } = decode_request(request.message)?;
    let LeaderKey { key, rev, .. } = leader.ok_or(status::NO_LEADER_KEY)?;
    let delete = DeleteRangeRequest { key: key.clone(), ..DeleteRangeRequest::default() };
    change_leader_key(request, &key, rev, RequestOp::DeleteRange(delete))
}

/// Modifies the leader's key, if it still exists with this create revision.
fn change_leader_key(
    request: &mut IncomingRequest<'_>,
    key: &Bytes,
    created: Revision,
    operation: RequestOp,
) -> HandlerResult {
    let txn = txn_if_created_at(key, created, operation);
    validate::validate_txn(&txn, 1)?;
    contest::propose_header_only_txn(request, &txn)
}

/// Handles a Leader request by starting a search for the election's oldest key.
pub(crate) fn leader(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let leader = decode_request(request.message)?;
    begin_leader_search(request, leader)
}

/// Starts a stream that reports the current leader, and each change.
pub(crate) fn observe(request: &mut IncomingRequest<'_>) -> HandlerResult {
    let leader = decode(request.message).map_err(Status::undecodable_message)?;
    begin_leader_search(request, leader)
}

/// Admits a Leader or Observe request to read the election's keys, and starts its search.
fn begin_leader_search(
    request: &mut IncomingRequest<'_>,
    LeaderRequest { name }: LeaderRequest,
) -> HandlerResult {
    let (first, end) = (prefix(&name), prefix_end(&name));
    let observer = ElectionObserver::new(name, request.meta.require_leader, request.subscriber());
    let admitted = request.admit(RequiredAccess::Keys(&first, &end))?;
    Ok(admitted.read(CallState::Observer(Box::new(observer))))
}

/// Makes each observer check whether its user was deleted. This cannot wait for its next event, because the user
/// may have been recreated by then.
#[cold]
pub(crate) fn detect_deleted_users(calls: &mut CallTable, auth: &AuthState) {
    let observers = calls.iter().filter(|(_, call)| matches!(call.state, CallState::Observer(_)));
    for key in observers.map(|(key, _)| key).collect::<Vec<_>>() {
        if let Some(Call { state: CallState::Observer(observer), .. }) = calls.get_mut(key) {
            observer.subscriber.iter_mut().for_each(|subscriber| subscriber.detect_deletion(auth));
        }
    }
}

/// Runs one time slice of the search for an election's leader. A Leader request ends with the result. An Observe stream
/// is sent the leader, and starts to watch for changes in the next turn.
pub(crate) fn read(to: &mut Responder<'_>, call: &mut Call, work: &mut WorkBudget) -> SliceOutcome {
    let CallState::Observer(observer) = &mut call.state else { unreachable!("the caller has found it") };
    let is_begun = !matches!(observer.stage, ObserverStage::Searching(None));
    if !is_begun && to.connection.session.stream_space(to.origin.stream) == 0 {
        return to.wait_for_space();
    }
    let SliceStep::Done((leader, revision)) = observer.search(&to.view.kv, work) else {
        return SliceOutcome::More;
    };
    if let Some(status) = observer.denial_status(&to.view.auth) {
        to.end(&status);
        return SliceOutcome::Done;
    }
    let header = to.header(revision);
    let found =
        leader.as_ref().map(|record| LeaderResponse { header, kv: EncodedKeyValue(record.kv_bytes()) });
    if to.origin.rpc == Rpc::ElectionLeader {
        match found {
            Some(response) => to.respond(&response),
            None => to.end(&status::NO_ELECTION_LEADER),
        }
        return SliceOutcome::Done;
    }
    if let Some(response) = found {
        to.send(&response);
    }
    observer.stage =
        ObserverStage::Found(leader.map(|record| Bytes::copy_from_slice(record.key())), revision);
    to.connection.release(call);
    let state = std::mem::replace(&mut call.state, CallState::Requested);
    to.resume_later(state);
    SliceOutcome::Done
}

/// Starts an observer's watch after its search: on the leader's key, or on the whole election if there is no
/// leader.
pub(crate) fn watch(to: &mut Responder<'_>, mut observer: Box<ElectionObserver>) {
    let ObserverStage::Found(leader, revision) =
        std::mem::replace(&mut observer.stage, ObserverStage::Searching(None))
    else {
        unreachable!("its search is over")
    };
    if to.context.is_draining {
        return to.end(&status::STOPPED);
    }
    let has_leader = leader.is_some();
    let start_revision = revision + 1;
    let watch = match leader {
        Some(key) => WatchCreate { key, start_revision, ..WatchCreate::default() },
        None => WatchCreate {
            key: prefix(&observer.name).into(),
            range_end: prefix_end(&observer.name).into(),
            start_revision,
            no_delete: true,
            ..WatchCreate::default()
        },
    };
    let hub_stream = to.watch(&watch);
    observer.stage = ObserverStage::Watching { hub_stream, has_leader };
    let call = to.open_charged_call(CallState::Observer(observer));
    to.context.watches.assign_call(hub_stream, call);
}

/// Resumes an observer whose stream has space again.
pub(crate) fn handle_writable(scope: &mut ConnectionScope<'_>, key: SlabKey) {
    let Some(Call { state: CallState::Observer(observer), .. }) = scope.context.calls.get(key) else {
        return;
    };
    match observer.stage {
        ObserverStage::Searching(_) => scope.context.calls.queue_for_slice(key),
        ObserverStage::Found(..) => {}
        ObserverStage::Watching { .. } => deliver(scope, key),
    }
}

/// Sends an observer the events of its watch, while its stream has space. When the leader's key is deleted, it
/// searches again. When a first leader appears, it switches to watching that key.
pub(crate) fn deliver(scope: &mut ConnectionScope<'_>, key: SlabKey) {
    loop {
        let Some(Call { origin, state: CallState::Observer(observer), .. }) =
            scope.context.calls.get_mut(key)
        else {
            return;
        };
        let (origin, ObserverStage::Watching { hub_stream, has_leader }) = (*origin, &observer.stage) else {
            return;
        };
        let (hub_stream, has_leader) = (*hub_stream, *has_leader);
        if let Some(status) = observer.denial_status(&scope.view.auth) {
            return scope.context.end_stream(scope.connection, key, &status);
        }
        let space = scope.connection.session.stream_space(origin.stream);
        let Some(message) = scope.context.watches.hub.poll_message(hub_stream, space) else {
            if space == 0 {
                scope.connection.session.want_space(origin.stream);
            }
            return;
        };
        if message.created && message.canceled {
            let status = Status::with(Code::Unknown, message.cancel_reason.into_owned());
            return scope.context.end_stream(scope.connection, key, &status);
        }
        // A compaction may have removed the events of the leader's key from the history.
        let mut next = message.canceled.then_some(ObserverStage::Searching(None));
        for change in message.changes() {
            if change.is_delete {
                next = Some(ObserverStage::Searching(None));
                break;
            }
            // A mark (see `withdrawal`) does not change the leader's value.
            if has_leader && scope.view.marks.contains(change.revision) {
                continue;
            }
            let revision = if has_leader { message.revision } else { change.revision };
            let mut to = scope.responder(origin);
            let header = to.header(revision);
            to.send(&LeaderResponse { header, kv: EncodedKeyValue(&change.kv) });
            if !has_leader {
                next = Some(ObserverStage::Found(Some(change.key), revision));
                break;
            }
        }
        let Some(next) = next else { continue };
        scope.context.watches.close(hub_stream);
        let is_found = matches!(next, ObserverStage::Found(..));
        if let Some(Call { state: CallState::Observer(observer), .. }) = scope.context.calls.get_mut(key) {
            observer.stage = next;
        }
        if is_found {
            scope.context.steps.push_back(key);
        } else {
            scope.context.calls.queue_for_slice(key);
        }
        return;
    }
}
