//! Code shared by the Lock and Election services: the log entries with which a client starts to compete, and
//! transactions whose response is only a header.

use super::contender::{LockContender, differs, equals, target, txn_if_created_at};
use super::waiting_lines::{prefix, prefix_end};
use crate::front::admission::RequiredAccess;
use crate::front::calls::CallState;
use crate::front::request::{HandlerResult, IncomingRequest, Responder};
use crate::front::services::lease;
use etchd_sequencer::node::{SequencerReply, SequencerRequest};
use etchd_state::api::requests::{CompareOperand, PutRequest, RangeRequest, RequestOp, TxnRequest};
use etchd_state::api::responses::HeaderOnly;
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::{self, Code, Status};
use etchd_state::api::{cost, log_payload};
use etchd_state::apply::ApplyOutcome;
use etchd_state::apply::status_of;
use etchd_stdx::types::Revision;

/// The TTL in seconds of the lease granted to a client that names none. Nothing renews it.
const LEASE_SECONDS: i64 = 60;

/// Changes the code of an `etcdserver: ` error to `Unknown`, as etcd's Lock and Election services do. Other errors
/// are unchanged.
pub(crate) fn with_unknown_code(status: Status) -> Status {
    if status.message.starts_with("etcdserver: ") { Status { code: Code::Unknown, ..status } } else { status }
}

/// Proposes a transaction whose response is only a header.
pub(crate) fn propose_header_only_txn(request: &mut IncomingRequest<'_>, txn: &TxnRequest) -> HandlerResult {
    let mut admitted = request.admit(RequiredAccess::Propose)?;
    let proposal = admitted.proposal(cost::of_txn(txn), |header| log_payload::encode_typed(header, txn))?;
    Ok(admitted.send_request(SequencerRequest::Propose(proposal), CallState::InnerTxn))
}

/// Responds to a request that consists of one transaction. A Proclaim whose compare has failed gets
/// `ELECTION_NOT_LEADER`.
pub(crate) fn respond_to_change(to: &mut Responder<'_>, reply: SequencerReply) {
    match outcome_of(reply) {
        Ok(ApplyOutcome::Txn(txn)) if to.origin.rpc == Rpc::Proclaim && !txn.succeeded => {
            to.end(&status::ELECTION_NOT_LEADER);
        }
        Ok(ApplyOutcome::Txn(txn)) => to.respond(&HeaderOnly { header: to.header(txn.header.revision) }),
        Ok(_) => unreachable!("a transaction was proposed"),
        Err(status) => to.end(&with_unknown_code(status)),
    }
}

/// The outcome of an entry, or why there is none.
pub(crate) fn outcome_of(reply: SequencerReply) -> Result<ApplyOutcome, Status> {
    match reply {
        SequencerReply::Rejected(rejection) => Err(rejection.status()),
        SequencerReply::Applied(ApplyOutcome::Failed(error)) => Err(status_of(error)),
        SequencerReply::Applied(outcome) => Ok(outcome),
        _ => unreachable!("an entry was proposed"),
    }
}

/// Proposes a contender's next log entry: a lease grant if it has no lease, and otherwise the transaction that adds
/// its key.
pub(crate) fn enter(request: &mut IncomingRequest<'_>, mut contender: Box<LockContender>) -> HandlerResult {
    // The request may have been waiting for its turn, or for its token to be checked.
    if request.has_client_gone() {
        return Err(status::CONTEXT_CANCELED);
    }
    let rpc = request.origin().rpc;
    let grant = (contender.lease == 0).then(|| lease::grant_entry(request, LEASE_SECONDS, 0));
    let (first, end) = (prefix(&contender.name), prefix_end(&contender.name));
    // The client must be allowed to read its rivals' keys. Apply checks whether it may add its own.
    let mut admitted = request.admit(RequiredAccess::Keys(&first, &end))?;
    let proposal = if let Some(grant) = grant {
        admitted.proposal(cost::OF_LEASE, |header| log_payload::encode_typed(header, &grant))
    } else {
        let kv = &admitted.view.kv;
        let created = kv.get(&contender.key(), kv.revision()).map(|version| version.create);
        let reported = created.filter(|created| admitted.context.granted_keys.contains(*created));
        let txn = entry_txn(rpc, &contender, reported);
        admitted.proposal(cost::of_txn(&txn), |header| log_payload::encode_typed(header, &txn))
    };
    Ok(admitted.propose_cancellable(proposal?, |admission| {
        contender.admission = Some(admission);
        CallState::Contender(contender)
    }))
}

/// The transaction that creates the contender's key, and then counts the lock's keys. If the key exists, it reads
/// the key instead, and marks it as shared with a put, so that its creator does not delete it (see
/// `locks::withdrawal`). The mark is skipped for a key created at `reported`, whose creator has already succeeded.
fn entry_txn(rpc: Rpc, contender: &LockContender, reported: Option<Revision>) -> TxnRequest {
    let (key, value) = (contender.key(), contender.value.clone());
    let only_if = |compare, put| {
        RequestOp::Txn(TxnRequest { compare, success: vec![RequestOp::Put(put)], failure: Vec::new() })
    };
    let put = PutRequest { key: key.clone(), value, lease: contender.lease, ..PutRequest::default() };
    let mut txn = txn_if_created_at(&key, 0, RequestOp::Put(put.clone()));
    txn.failure.push(RequestOp::Range(RangeRequest { key: key.clone(), ..RangeRequest::default() }));

    let mut needs_mark = vec![equals(&key, target::VERSION, CompareOperand::Version(1))];
    needs_mark.extend(
        reported.map(|reported| differs(&key, target::CREATE, CompareOperand::CreateRevision(reported))),
    );
    if rpc == Rpc::Campaign {
        // A client that campaigns again may proclaim a different value. That write also serves as a mark.
        let value = CompareOperand::Value(contender.value.clone());
        needs_mark.push(equals(&key, target::VALUE, value.clone()));
        txn.failure.push(only_if(vec![differs(&key, target::VALUE, value)], put));
    }
    let mark = PutRequest { key, ignore_value: true, ignore_lease: true, ..PutRequest::default() };
    txn.failure.push(only_if(needs_mark, mark));

    let (key, range_end) = (prefix(&contender.name).into(), prefix_end(&contender.name).into());
    let count =
        RequestOp::Range(RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() });
    txn.success.push(count.clone());
    txn.failure.push(count);
    txn
}
