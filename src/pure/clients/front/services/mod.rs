//! The RPC handlers, one file per service.
//!
//! Owns: only the dispatch tables: from an RPC to its handler, from a sequencer reply to the response, and from a
//! read to its next slice.
//! Takes: requests, replies, reads. Gives: responses, and the remaining work.
//! Always true: each table is exhaustive, so that the compiler reports a missing case.
//! Not here: Lock and Election (`locks`), when a request runs (`run`), and when a read gets its slice
//! (`reads`).

pub(crate) mod auth;
pub(crate) mod cluster;
mod downgrade;
mod freshness;
pub(crate) mod health;
pub(crate) mod kv;
pub(crate) mod lease;
pub(crate) mod maintenance;
pub(crate) mod settings;
mod shadow;
mod usage;
pub(crate) mod watch;

use bytes::Bytes;

pub(crate) use freshness::ViewFreshness;

use super::calls::{Call, CallState, SliceOutcome};
use super::locks::contest::{self, with_unknown_code};
use super::locks::{election, lock, steps};
use super::request::{ConnectionScope, HandlerResult, IncomingRequest, Responder};
use etchd_sequencer::node::{InstallPhase, SequencerReply};
use etchd_state::api::availability::Need;
use etchd_state::api::requests::{AuthOperation, EmptyRequest};
use etchd_state::api::responses::{EmptyResponse, HeaderOnly};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::Status;
use etchd_state::apply::ApplyOutcome;
use etchd_state::apply::status_of;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::work::WorkBudget;

/// The handler of an RPC.
pub(crate) enum RpcHandler {
    /// The RPC has one request message.
    Call(fn(&mut IncomingRequest<'_>) -> HandlerResult),
    /// The RPC has one request message, and may be a read that needs a newer view. The second function
    /// decides this from the message and `--max-txn-ops`.
    Read(fn(&mut IncomingRequest<'_>) -> HandlerResult, fn(&Bytes, usize) -> ViewFreshness),
    /// The RPC has a stream of request messages. The first function creates the call of the stream, and the
    /// second one handles a message.
    Stream(
        fn(&mut IncomingRequest<'_>) -> SlabKey,
        fn(&mut IncomingRequest<'_>, SlabKey) -> Result<(), Status>,
    ),
}

/// The function that handles an RPC.
pub(crate) fn handler(rpc: Rpc) -> RpcHandler {
    use RpcHandler::{Call, Read, Stream};
    match rpc {
        Rpc::Range => Read(kv::range, kv::freshness_of_range),
        Rpc::RangeStream => Read(kv::range_stream, kv::freshness_of_range),
        Rpc::Put => Call(kv::put),
        Rpc::DeleteRange => Call(kv::delete_range),
        Rpc::Txn => Read(kv::txn, kv::freshness_of_txn),
        Rpc::Compact => Call(kv::compact),
        Rpc::Watch => Stream(watch::open, watch::handle_message),
        Rpc::LeaseGrant => Call(lease::grant),
        Rpc::LeaseRevoke => Call(lease::revoke),
        Rpc::LeaseKeepAlive => Stream(lease::open_keepalives, lease::keep_alive),
        Rpc::LeaseTimeToLive => Call(lease::time_to_live),
        Rpc::LeaseLeases => Call(lease::leases),
        Rpc::MemberAdd => Call(cluster::member_add),
        Rpc::MemberRemove => Call(cluster::member_remove),
        Rpc::MemberUpdate => Call(cluster::member_update),
        Rpc::MemberList => Read(cluster::member_list, cluster::freshness_of_member_list),
        Rpc::MemberPromote => Call(cluster::member_promote),
        Rpc::Alarm => Call(maintenance::alarm),
        Rpc::Status => Call(maintenance::status),
        Rpc::Defragment => Call(maintenance::defragment),
        Rpc::Hash => Read(maintenance::hash, |_, _| ViewFreshness::NewestAtLeader),
        Rpc::HashKV => Read(maintenance::hash_kv, |_, _| ViewFreshness::NewestAtLeader),
        Rpc::Snapshot => Read(maintenance::snapshot, |_, _| ViewFreshness::NewestAtLeader),
        Rpc::MoveLeader => Call(maintenance::move_leader),
        Rpc::Downgrade => Read(downgrade::downgrade, |_, _| ViewFreshness::Linearizable),
        Rpc::AuthEnable => {
            Call(|request| auth::propose_operation(request, |EmptyRequest| AuthOperation::Enable))
        }
        Rpc::AuthDisable => {
            Call(|request| auth::propose_operation(request, |EmptyRequest| AuthOperation::Disable))
        }
        Rpc::AuthStatus => {
            Call(|request| auth::propose_operation(request, |EmptyRequest| AuthOperation::Status))
        }
        // A login must see every user that any client has observed.
        Rpc::Authenticate => Read(auth::authenticate, |_, _| ViewFreshness::Linearizable),
        Rpc::AuthUserAdd => Call(auth::user_add),
        Rpc::AuthUserGet => Call(|request| auth::propose_operation(request, AuthOperation::UserGet)),
        Rpc::AuthUserList => {
            Call(|request| auth::propose_operation(request, |EmptyRequest| AuthOperation::UserList))
        }
        Rpc::AuthUserDelete => Call(|request| auth::propose_operation(request, AuthOperation::UserDelete)),
        Rpc::AuthUserChangePassword => Call(auth::change_password),
        Rpc::AuthUserGrantRole => {
            Call(|request| auth::propose_operation(request, AuthOperation::UserGrantRole))
        }
        Rpc::AuthUserRevokeRole => {
            Call(|request| auth::propose_operation(request, AuthOperation::UserRevokeRole))
        }
        Rpc::AuthRoleAdd => Call(|request| auth::propose_operation(request, AuthOperation::RoleAdd)),
        Rpc::AuthRoleGet => Call(|request| auth::propose_operation(request, AuthOperation::RoleGet)),
        Rpc::AuthRoleList => {
            Call(|request| auth::propose_operation(request, |EmptyRequest| AuthOperation::RoleList))
        }
        Rpc::AuthRoleDelete => Call(|request| auth::propose_operation(request, AuthOperation::RoleDelete)),
        Rpc::AuthRoleGrantPermission => {
            Call(|request| auth::propose_operation(request, AuthOperation::RoleGrantPermission))
        }
        Rpc::AuthRoleRevokePermission => {
            Call(|request| auth::propose_operation(request, AuthOperation::RoleRevokePermission))
        }
        Rpc::Lock => Call(|request| lock::lock(request).map_err(with_unknown_code)),
        Rpc::Unlock => Call(|request| lock::unlock(request).map_err(with_unknown_code)),
        Rpc::Campaign => Call(|request| election::campaign(request).map_err(with_unknown_code)),
        Rpc::Proclaim => Call(|request| election::proclaim(request).map_err(with_unknown_code)),
        Rpc::ElectionLeader => Read(
            |request| election::leader(request).map_err(with_unknown_code),
            |_, _| ViewFreshness::Linearizable,
        ),
        Rpc::Observe => Read(
            |request| election::observe(request).map_err(with_unknown_code),
            |_, _| ViewFreshness::Linearizable,
        ),
        Rpc::Resign => Call(|request| election::resign(request).map_err(with_unknown_code)),
        Rpc::HealthCheck => Call(health::check),
        Rpc::HealthWatch => Call(health::watch),
        Rpc::HealthList => Call(health::list),
        Rpc::ChangeSettings => Call(settings::change),
        Rpc::UsageTop => Call(usage::top),
        Rpc::UsageSize => Call(usage::size),
        Rpc::ShadowReport => Call(shadow::report),
    }
}

/// What a request needs from its member. This may decode the message, so only a member that does not serve everything
/// asks.
#[cold]
pub(crate) fn need_of(rpc: Rpc, message: &Bytes, ops_max: usize) -> Need {
    match rpc {
        Rpc::Range if kv::freshness_of_range(message, ops_max) != ViewFreshness::Linearizable => {
            Need::LocalRead
        }
        Rpc::Txn if kv::is_read_only_txn(message, ops_max) => Need::Read,
        _ => rpc.row().need,
    }
}

/// Responds to a call with the sequencer's reply.
pub(crate) fn respond(to: &mut Responder<'_>, state: &mut CallState, reply: SequencerReply) {
    match (state, reply) {
        (CallState::InnerTxn, reply) => contest::respond_to_change(to, reply),
        (_, SequencerReply::Rejected(rejection)) => to.end(&rejection.status()),
        (
            CallState::Members { changed },
            SequencerReply::ReadIndex | SequencerReply::Applied(ApplyOutcome::Members),
        ) => {
            cluster::respond_to_change(to, *changed);
        }
        (state @ CallState::Login(_), SequencerReply::Applied(ApplyOutcome::Auth { revision, response })) => {
            auth::continue_applied_login(
                to,
                std::mem::replace(state, CallState::Requested),
                revision,
                &response,
            );
        }
        (_, SequencerReply::Applied(outcome)) => respond_with_outcome(to, outcome),
        (state, SequencerReply::Remaining(left)) => lease::respond_to_time_to_live(to, state, left),
        (_, SequencerReply::Leases(ids)) => lease::respond_with_leases(to, &ids),
        (CallState::Settings, SequencerReply::Done) => settings::respond(to),
        (_, SequencerReply::Done) => to.respond(&EmptyResponse),
        (_, SequencerReply::Renewed(_) | SequencerReply::ReadIndex) => {
            unreachable!("other calls wait for these replies")
        }
    }
}

/// Responds to a proposal with the result of applying its Raft entry.
fn respond_with_outcome(to: &mut Responder<'_>, outcome: ApplyOutcome) {
    #[cfg(any(test, feature = "testing"))]
    // Tests inject a NOSPACE error for an entry that was in fact applied.
    if to.context.deny_every > 0 && to.view.kv.revision().unsigned_abs().is_multiple_of(to.context.deny_every)
    {
        to.end(&etchd_state::api::status::NO_SPACE);
        return;
    }
    match outcome {
        ApplyOutcome::Nothing | ApplyOutcome::Members | ApplyOutcome::ClusterVersion { .. } => {
            unreachable!("no client asks for the member's own entries")
        }
        ApplyOutcome::Failed(error) => to.end(&status_of(error)),
        ApplyOutcome::Put { revision, previous } => kv::respond_to_put(to, revision, previous),
        ApplyOutcome::DeleteRange { revision, deleted, previous } => {
            kv::respond_to_delete_range(to, revision, deleted, previous);
        }
        ApplyOutcome::Txn(response) => kv::respond_to_txn(to, response),
        ApplyOutcome::Compaction { revision, .. } | ApplyOutcome::LeaseRevoke { revision, .. } => {
            to.respond(&HeaderOnly { header: to.header(revision) });
        }
        ApplyOutcome::LeaseGrant { revision, id, ttl } => lease::respond_to_grant(to, revision, id, ttl),
        ApplyOutcome::Alarms(alarms) => maintenance::respond_with_alarms(to, &alarms),
        ApplyOutcome::Downgrade => downgrade::respond_to_downgrade(to),
        ApplyOutcome::Auth { revision, response: reply } => auth::respond(to, revision, &reply),
    }
}

/// Runs one time slice of a long read, by dispatching on the call's state. The last slice completes the call.
pub(crate) fn read(to: &mut Responder<'_>, call: &mut Call, work: &mut WorkBudget) -> SliceOutcome {
    let slice = match &mut call.state {
        CallState::Range { .. } => kv::read_range(to, call, work),
        CallState::Txn { .. } => kv::read_txn(to, call, work),
        CallState::Responding(_) => kv::continue_long_response(to, call, work),
        CallState::Hash { walk, revision } => maintenance::read_hash(to, walk, *revision, work),
        CallState::Size(walk) => usage::read_size(to, walk, work),
        CallState::RangeStream(read) => kv::read_range_stream(to, read, work),
        CallState::Snapshot(read) => maintenance::read_snapshot(to, read, work),
        // They are queued again when the member has data.
        CallState::Contender(_) | CallState::Observer(_) if to.view.install == InstallPhase::NoData => {
            SliceOutcome::NoSpace
        }
        CallState::Contender(_) => steps::search(to, call, work),
        CallState::Observer(_) => election::read(to, call, work),
        CallState::Waiting { .. }
        | CallState::ReadIndex { .. }
        | CallState::Early { .. }
        | CallState::CatchUp
        | CallState::Message { .. }
        | CallState::NoLeader { .. }
        | CallState::Members { .. }
        | CallState::Settings
        | CallState::Requested
        | CallState::Login(_)
        | CallState::Password(_)
        | CallState::TimeToLive { .. }
        | CallState::Renewal { .. }
        | CallState::Watch { .. }
        | CallState::KeepAlive { .. }
        | CallState::InnerTxn
        | CallState::Withdrawal(_)
        | CallState::Health => unreachable!("only reads have slices"),
    };
    call.origin.is_counted = to.origin.is_counted;
    slice.or_fetch(work)
}

/// Continues a Lock, Campaign or Observe call whose search among the lock's or election's keys is complete.
pub(crate) fn resume(to: &mut Responder<'_>, state: CallState) {
    match state {
        CallState::Contender(call) => steps::resume(to, call),
        CallState::Observer(observer) => election::watch(to, observer),
        _ => unreachable!("other calls do not wait for it"),
    }
}

/// Handles the watch hub's messages for a call, which is a lock or election contender, an observer, or a watch
/// stream.
pub(crate) fn deliver(scope: &mut ConnectionScope<'_>, call: SlabKey) {
    match scope.context.calls.get(call).map(|call| &call.state) {
        Some(CallState::Contender(_)) => steps::wake(scope, call),
        Some(CallState::Observer(_)) => election::deliver(scope, call),
        _ => {
            watch::deliver(scope, call);
        }
    }
}
