//! The steps of a contender, from its first log entry until it holds the lock or leads.
//!
//! In etcd, the Lock and Election services are clients of their own server. So each step is authorized and
//! admitted like a separate request, with the metadata of the client's request.

use bytes::Bytes;

use super::contender::{ContenderStage, LockContender};
use super::contest::{enter, outcome_of, with_unknown_code};
use super::{election, lock};
use crate::front::calls::{Call, CallOrigin, CallState, SliceOutcome};
use crate::front::request::{ConnectionScope, IncomingRequest, Responder};
use crate::watch::WatchCreate;
use etchd_sequencer::node::{InstallPhase, SequencerReply, SequencerRequest};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::{self, Code, Status};
use etchd_state::apply::ApplyOutcome;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::types::Revision;
use etchd_stdx::work::WorkBudget;

/// Advances a contender with the sequencer's reply. After a lease grant, it proposes its key. Once the key exists,
/// it wins if it has no rivals. After a ReadIndex, it wins if its key still exists. Returns a call only if it has
/// joined the waiting line, and must search for the key ahead of it.
pub(crate) fn handle_reply(
    scope: &mut ConnectionScope<'_>,
    origin: CallOrigin,
    mut contender: Box<LockContender>,
    reply: SequencerReply,
) -> Option<Call> {
    scope.connection.calls.remove(&origin.stream);
    if matches!(reply, SequencerReply::ReadIndex) {
        grant_ownership(&mut scope.responder(origin), contender);
        return None;
    }
    match outcome_of(reply) {
        Ok(ApplyOutcome::LeaseGrant { id, .. }) => {
            contender.lease = id;
            add_key(scope.responder(origin), contender);
        }
        Ok(ApplyOutcome::Txn(txn)) => {
            contender.has_rivals = contender.record_entry_txn(&txn);
            if !contender.has_rivals {
                grant_ownership(&mut scope.responder(origin), contender);
                return None;
            }
            scope.context.waiting_lines.join(&contender.name);
            contender.stage = ContenderStage::Searching(None);
            return Some(Call::new(origin, CallState::Contender(contender)));
        }
        Ok(_) => unreachable!("a lease or a transaction was proposed"),
        Err(status) => fail(&mut scope.responder(origin), &mut contender, status),
    }
    None
}

/// Admits the contender again and proposes its key, or ends the request if that fails.
fn add_key(to: Responder<'_>, contender: Box<LockContender>) {
    let (meta, message) = (contender.meta.clone(), Bytes::new());
    let mut request = IncomingRequest::new(to, meta, &message);
    if let Err(status) = enter(&mut request, contender) {
        request.without_admission().end(&with_unknown_code(status));
    }
}

/// Runs one time slice of the search for the key ahead of a contender. After the search, the contender wins, fails
/// because its key is gone, or is queued to watch, run a ReadIndex, or re-add a key that another call deleted.
pub(crate) fn search(to: &mut Responder<'_>, call: &mut Call, work: &mut WorkBudget) -> SliceOutcome {
    let CallState::Contender(contender) = &mut call.state else { unreachable!("the caller has found it") };
    if !contender.search(&mut to.context.waiting_lines, &to.view.kv, work) {
        return SliceOutcome::More;
    }
    to.connection.release(call);
    let CallState::Contender(mut contender) = std::mem::replace(&mut call.state, CallState::Requested) else {
        unreachable!("it was there just now")
    };
    let is_first = matches!(contender.stage, ContenderStage::Found(None, _));
    let has_key = contender.has_key(&to.view.kv);
    if !has_key && to.view.marks.is_withdrawn(contender.created) {
        to.context.leave_lock_queue(&mut contender);
        contender.stage = ContenderStage::Withdrawn;
        contender.created = 0;
        contender.is_creator = false;
        to.resume_later(CallState::Contender(contender));
    } else if !has_key {
        fail_for_lost_key(to, &mut contender);
    } else if is_first && to.view.local_read_ok {
        grant_ownership(to, contender);
    } else {
        to.resume_later(CallState::Contender(contender));
    }
    SliceOutcome::Done
}

/// Resumes a contender whose search is complete. It waits for the key ahead of it, confirms with ReadIndex that it is
/// first, or re-adds its key if another call's clean-up has deleted it.
pub(crate) fn resume(to: &mut Responder<'_>, mut contender: Box<LockContender>) {
    match std::mem::replace(&mut contender.stage, ContenderStage::Confirming) {
        ContenderStage::Found(Some(key), revision) => wait(to, contender, key, revision),
        ContenderStage::Found(None, _) => {
            let call = to.open_charged_call(CallState::Contender(contender));
            to.context.send_request(call, SequencerRequest::ReadIndex);
        }
        ContenderStage::Withdrawn => {
            contender.stage = ContenderStage::Entering;
            let origin = to.origin;
            add_key(to.scope().responder(origin), contender);
        }
        _ => unreachable!("its search is over"),
    }
}

/// Makes a contender wait for the deletion of the key ahead of it, or of its own. Both existed at `revision`.
fn wait(to: &mut Responder<'_>, mut contender: Box<LockContender>, key: Bytes, revision: Revision) {
    if to.context.is_draining {
        return fail(to, &mut contender, status::STOPPED);
    }
    let watch = WatchCreate { key, start_revision: revision + 1, no_put: true, ..WatchCreate::default() };
    let hub_stream = to.watch(&watch);
    let own = WatchCreate { key: contender.key(), ..watch };
    to.context.watches.hub.create(hub_stream, &own, Ok(()), &to.view.kv);
    contender.stage = ContenderStage::Waiting(hub_stream);
    let call = to.open_charged_call(CallState::Contender(contender));
    to.context.watches.assign_call(hub_stream, call);
}

/// Makes a contender search again if one of the keys that it watches was deleted.
pub(crate) fn wake(scope: &mut ConnectionScope<'_>, key: SlabKey) {
    let ConnectionScope { context, connection, .. } = scope;
    let Some(Call { state: CallState::Contender(contender), .. }) = context.calls.get_mut(key) else {
        return;
    };
    let ContenderStage::Waiting(hub_stream) = contender.stage else { return };
    let mut is_over = false;
    while let Some(message) = context.watches.hub.poll_message(hub_stream, usize::MAX) {
        if message.created && message.canceled {
            let status = Status::with(Code::Unknown, message.cancel_reason.into_owned());
            return context.end_stream(connection, key, &status);
        }
        // A compaction may have removed the deletion from the history.
        is_over |= message.canceled || message.events.is_some();
    }
    if is_over {
        context.watches.close(hub_stream);
        contender.stage = ContenderStage::Searching(None);
        context.calls.queue_for_slice(key);
    }
}

/// Responds with success to a contender that has no older rival. The request fails instead if its key is gone, its
/// user may no longer read that key, or the member has no data.
fn grant_ownership(to: &mut Responder<'_>, mut contender: Box<LockContender>) {
    if to.view.install == InstallPhase::NoData {
        return fail(to, &mut contender, status::LOST_IN_SNAPSHOT);
    }
    let key = contender.key();
    // The user may have lost the permission during a long wait.
    let admission = contender.admission.as_ref().expect("a contender with a key was admitted");
    if let Err(status) = admission.check_keys(std::slice::from_ref(&key), to.view) {
        return fail(to, &mut contender, status);
    }
    if !contender.has_key(&to.view.kv) {
        return fail_for_lost_key(to, &mut contender);
    }
    if contender.is_creator {
        to.context.granted_keys.add(contender.created);
    }
    if to.origin.rpc == Rpc::Lock {
        lock::respond(to, &contender, &key);
    } else {
        election::respond(to, &contender, key);
    }
    to.context.leave_lock_queue(&mut contender);
}

/// Ends the request of a contender whose key is gone, most likely with its lease.
fn fail_for_lost_key(to: &mut Responder<'_>, contender: &mut LockContender) {
    to.end(&match to.origin.rpc {
        // The key may have been withdrawn or unlocked. Only the client can know whether to try again.
        _ if contender.is_lost_in_gap && to.view.leases.get(contender.lease).is_some() => {
            status::LOST_IN_SNAPSHOT
        }
        Rpc::Lock => status::SESSION_EXPIRED,
        _ => status::ELECTION_NOT_LEADER,
    });
    to.context.leave_lock_queue(contender);
}

/// Ends a contender's request with an error, and schedules the deletion of its key.
fn fail(to: &mut Responder<'_>, contender: &mut LockContender, status: Status) {
    to.end(&with_unknown_code(status));
    to.context.withdraw(to.origin, contender);
}
