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

pub(crate) use freshness::Freshness;

use super::calls::{Call, Slice, State};
use super::locks::contest::{self, without_code};
use super::locks::{election, lock, steps};
use super::request::{ConnectionScope, HandlerResult, Request, Responder};
use etchd_sequencer::node::{Install, Reply};
use etchd_state::api::requests::{AuthOperation, EmptyRequest};
use etchd_state::api::responses::{Empty, HeaderOnly};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::Status;
use etchd_state::apply::Outcome;
use etchd_state::apply::status_of;
use etchd_stdx::slab::Key;
use etchd_stdx::work::Work;

/// The handler of an RPC.
pub(crate) enum Handler {
    /// The RPC has one request message.
    Call(fn(&mut Request<'_>) -> HandlerResult),
    /// The RPC has one request message, and may be a read that needs a newer view. The second function
    /// decides this from the message and `--max-txn-ops`.
    Read(fn(&mut Request<'_>) -> HandlerResult, fn(&Bytes, usize) -> Freshness),
    /// The RPC has a stream of request messages. The first function creates the call of the stream, and the
    /// second one handles a message.
    Stream(fn(&mut Request<'_>) -> Key, fn(&mut Request<'_>, Key) -> Result<(), Status>),
}

/// The table of handlers.
pub(crate) fn handler(rpc: Rpc) -> Handler {
    use Handler::{Call, Read, Stream};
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
        Rpc::MemberList => Read(cluster::member_list, cluster::freshness_of_list),
        Rpc::MemberPromote => Call(cluster::member_promote),
        Rpc::Alarm => Call(maintenance::alarm),
        Rpc::Status => Call(maintenance::status),
        Rpc::Defragment => Call(maintenance::defragment),
        Rpc::Hash => Call(maintenance::hash),
        Rpc::HashKV => Call(maintenance::hash_kv),
        Rpc::Snapshot => Call(maintenance::snapshot),
        Rpc::MoveLeader => Call(maintenance::move_leader),
        Rpc::Downgrade => Read(downgrade::downgrade, |_, _| Freshness::Linearizable),
        Rpc::AuthEnable => Call(|request| auth::operate(request, |EmptyRequest| AuthOperation::Enable)),
        Rpc::AuthDisable => Call(|request| auth::operate(request, |EmptyRequest| AuthOperation::Disable)),
        Rpc::AuthStatus => Call(|request| auth::operate(request, |EmptyRequest| AuthOperation::Status)),
        // A login must see every user that any client has observed.
        Rpc::Authenticate => Read(auth::authenticate, |_, _| Freshness::Linearizable),
        Rpc::AuthUserAdd => Call(auth::user_add),
        Rpc::AuthUserGet => Call(|request| auth::operate(request, AuthOperation::UserGet)),
        Rpc::AuthUserList => Call(|request| auth::operate(request, |EmptyRequest| AuthOperation::UserList)),
        Rpc::AuthUserDelete => Call(|request| auth::operate(request, AuthOperation::UserDelete)),
        Rpc::AuthUserChangePassword => Call(auth::change_password),
        Rpc::AuthUserGrantRole => Call(|request| auth::operate(request, AuthOperation::UserGrantRole)),
        Rpc::AuthUserRevokeRole => Call(|request| auth::operate(request, AuthOperation::UserRevokeRole)),
        Rpc::AuthRoleAdd => Call(|request| auth::operate(request, AuthOperation::RoleAdd)),
        Rpc::AuthRoleGet => Call(|request| auth::operate(request, AuthOperation::RoleGet)),
        Rpc::AuthRoleList => Call(|request| auth::operate(request, |EmptyRequest| AuthOperation::RoleList)),
        Rpc::AuthRoleDelete => Call(|request| auth::operate(request, AuthOperation::RoleDelete)),
        Rpc::AuthRoleGrantPermission => {
            Call(|request| auth::operate(request, AuthOperation::RoleGrantPermission))
        }
        Rpc::AuthRoleRevokePermission => {
            Call(|request| auth::operate(request, AuthOperation::RoleRevokePermission))
        }
        Rpc::Lock => Call(|request| lock::lock(request).map_err(without_code)),
        Rpc::Unlock => Call(|request| lock::unlock(request).map_err(without_code)),
        Rpc::Campaign => Call(|request| election::campaign(request).map_err(without_code)),
        Rpc::Proclaim => Call(|request| election::proclaim(request).map_err(without_code)),
        Rpc::ElectionLeader => {
            Read(|request| election::leader(request).map_err(without_code), |_, _| Freshness::Linearizable)
        }
        Rpc::Observe => {
            Read(|request| election::observe(request).map_err(without_code), |_, _| Freshness::Linearizable)
        }
        Rpc::Resign => Call(|request| election::resign(request).map_err(without_code)),
        Rpc::HealthCheck => Call(health::check),
        Rpc::HealthWatch => Call(health::watch),
        Rpc::HealthList => Call(health::list),
        Rpc::ChangeSettings => Call(settings::change),
        Rpc::UsageTop => Call(usage::top),
        Rpc::UsageSize => Call(usage::size),
        Rpc::ShadowReport => Call(shadow::report),
    }
}

/// True if the handler of a request reads the key space.
pub(crate) fn reads_keys(rpc: Rpc, message: &Bytes, ops_max: usize) -> bool {
    match rpc {
        Rpc::Txn => {
            kv::freshness_of_txn(message, ops_max) == Freshness::Linearizable
                || kv::is_serializable_read(message, ops_max)
        }
        Rpc::Range | Rpc::RangeStream | Rpc::ElectionLeader | Rpc::Observe => true,
        Rpc::Hash | Rpc::HashKV | Rpc::Snapshot | Rpc::UsageSize => true,
        _ => false,
    }
}

/// Responds to a call with the sequencer's reply.
pub(crate) fn respond(to: &mut Responder<'_>, state: &mut State, reply: Reply) {
    match (state, reply) {
        (State::InnerTxn, reply) => contest::respond_to_change(to, reply),
        (_, Reply::Rejected(rejection)) => to.end(&rejection.status()),
        (State::Members { changed }, Reply::ReadIndex | Reply::Applied(Outcome::Members)) => {
            cluster::respond_to_change(to, *changed);
        }
        (state @ State::Login(_), Reply::Applied(Outcome::Auth { revision, response })) => {
            auth::respond_to_login(to, std::mem::replace(state, State::Requested), revision, &response);
        }
        (_, Reply::Applied(outcome)) => respond_with_outcome(to, outcome),
        (state, Reply::Remaining(left)) => lease::respond_to_time_to_live(to, state, left),
        (_, Reply::Leases(ids)) => lease::respond_with_leases(to, &ids),
        (State::Settings, Reply::Done) => settings::respond(to),
        (_, Reply::Done) => to.respond(&Empty),
        (_, Reply::Renewed(_) | Reply::ReadIndex) => unreachable!("other calls wait for these replies"),
    }
}

fn respond_with_outcome(to: &mut Responder<'_>, outcome: Outcome) {
    #[cfg(any(test, feature = "testing"))]
    if to.context.deny_every > 0 && to.view.kv.revision().unsigned_abs().is_multiple_of(to.context.deny_every)
    {
        to.end(&etchd_state::api::status::NO_SPACE);
        return;
    }
    match outcome {
        Outcome::Nothing | Outcome::Members | Outcome::ClusterVersion { .. } => {
            unreachable!("no client asks for the member's own entries")
        }
        Outcome::Failed(error) => to.end(&status_of(error)),
        Outcome::Put { revision, previous } => kv::respond_to_put(to, revision, previous),
        Outcome::DeleteRange { revision, deleted, previous } => {
            kv::respond_to_delete_range(to, revision, deleted, previous);
        }
        Outcome::Txn(response) => kv::respond_to_txn(to, response),
        Outcome::Compaction { revision, .. } | Outcome::LeaseRevoke { revision, .. } => {
            to.respond(&HeaderOnly { header: to.header(revision) });
        }
        Outcome::LeaseGrant { revision, id, ttl } => lease::respond_to_grant(to, revision, id, ttl),
        Outcome::Alarms(alarms) => maintenance::respond_with_alarms(to, &alarms),
        Outcome::Downgrade => downgrade::respond_to_downgrade(to),
        Outcome::Auth { revision, response: reply } => auth::respond(to, revision, &reply),
    }
}

/// Runs a slice of a read. The last slice completes the call.
pub(crate) fn read(to: &mut Responder<'_>, call: &mut Call, work: &mut Work) -> Slice {
    let slice = match &mut call.state {
        State::Range { .. } => kv::read_range(to, call, work),
        State::Txn { .. } => kv::read_txn(to, call, work),
        State::Responding(_) => kv::read_response(to, call, work),
        State::Hash { walk, revision } => maintenance::read_hash(to, walk, *revision, work),
        State::Size(walk) => usage::read_size(to, walk, work),
        State::RangeStream(read) => kv::read_range_stream(to, read, work),
        State::Snapshot(read) => maintenance::read_snapshot(to, read, work),
        // They are queued again when the member has data.
        State::Contender(_) | State::Observer(_) if to.view.install == Install::NoData => Slice::NoSpace,
        State::Contender(_) => steps::search(to, call, work),
        State::Observer(_) => election::read(to, call, work),
        State::Waiting { .. }
        | State::ReadIndex { .. }
        | State::Early { .. }
        | State::CatchUp
        | State::Message { .. }
        | State::NoLeader { .. }
        | State::Members { .. }
        | State::Settings
        | State::Requested
        | State::Login(_)
        | State::Password(_)
        | State::TimeToLive { .. }
        | State::Renewal { .. }
        | State::Watch { .. }
        | State::KeepAlive { .. }
        | State::InnerTxn
        | State::Withdrawal(_)
        | State::Health => unreachable!("only reads have slices"),
    };
    slice.or_fetch(work)
}

/// Resumes a contender or an observer that was waiting for a turn in which the sequencer accepts requests.
pub(crate) fn resume(to: &mut Responder<'_>, state: State) {
    match state {
        State::Contender(call) => steps::resume(to, call),
        State::Observer(observer) => election::watch(to, observer),
        _ => unreachable!("other calls do not wait for it"),
    }
}

/// Handles messages of the watch hub for a call.
pub(crate) fn deliver(scope: &mut ConnectionScope<'_>, call: Key) {
    match scope.context.calls.get(call).map(|call| &call.state) {
        Some(State::Contender(_)) => steps::wake(scope, call),
        Some(State::Observer(_)) => election::deliver(scope, call),
        _ => {
            watch::deliver(scope, call);
        }
    }
}
