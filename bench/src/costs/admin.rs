//! Maintenance, users and roles, and members.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::message::{PODS, SMALL_BYTES, key, message, put};
use super::session::{CostSession, OperationCost, path};
use super::{CostSetup, TimedOperation};
use crate::control::LoginCredentials;
use crate::load::kinds::{bytes_field, int_field};
use crate::metrics;
use crate::suite::servers::reserve_port;

/// The password `root` at bcrypt's lowest cost, so that a login does not hide the cost of other calls.
const ROOT_HASH: &str = "$2a$04$etchdbenchetchdbencheeqvT1KydSRJ6fo14hIdUZFOZwgVm1Ewq";

/// An operation that times `count` calls of `rpc`, all with the same request.
fn fixed_request(name: &'static str, rpc: &'static str, count: u64, request: Vec<u8>) -> TimedOperation {
    TimedOperation::unary(name, rpc, count, move |_, _| request.clone())
}

/// An operation that times `count` identical calls of an RPC that only etchd has, and only over gRPC.
fn etchd_only(name: &'static str, rpc: &'static str, count: u64, request: Vec<u8>) -> TimedOperation {
    TimedOperation { is_own: true, ..fixed_request(name, rpc, count, request).only_in(CostSetup::GRPC) }
}

/// The read-only maintenance and cluster operations, such as status, hashes and snapshots.
pub fn status_operations() -> Vec<TimedOperation> {
    vec![
        fixed_request("status", "Status", 500, Vec::new()),
        fixed_request("member-list", "MemberList", 500, Vec::new()),
        fixed_request("member-list-linearizable", "MemberList", 500, message! { 1: 1 }),
        fixed_request("alarm-list", "Alarm", 100, Vec::new()),
        fixed_request("downgrade-validate", "Downgrade", 300, message! { 2: "3.6.0" }),
        fixed_request("hash", "Hash", 5, Vec::new()),
        fixed_request("hash-kv", "HashKV", 5, Vec::new()),
        TimedOperation::unary("hash-kv-old", "HashKV", 5, |session, _| message! { 1: session.old_revision }),
        TimedOperation::new("snapshot", "Snapshot", |session| {
            session.time(1, |session, _| session.download("Snapshot", &[], |_| ()))
        }),
        TimedOperation::new("metrics", "", |session| {
            let target = session.cluster.target(session.member, 1)?;
            session.time(20, |_, _| {
                metrics::read(&target.endpoints[0], &target.access).map_err(|it| it.to_string())
            })
        })
        .only_in(CostSetup::GRPC),
        etchd_only("etchd-top", "Top", 100, Vec::new()),
        etchd_only("etchd-size", "Size", 2, message! { 2: 2, 3: 1 }),
        etchd_only("etchd-settings", "Change", 300, Vec::new()),
        etchd_only("etchd-shadow-report", "Report", 100, Vec::new()),
    ]
}

/// Overwrites half of the keys, and returns the request that compacts their old versions.
fn prepare_compaction(session: &mut CostSession, is_physical: bool) -> Result<Vec<u8>, String> {
    session.fill(PODS, session.keys / 2, SMALL_BYTES, 0)?;
    Ok(message! { 1: session.client.revision()?, 2: i64::from(is_physical) })
}

/// An operation that times one compaction, after overwriting half of the keys. With `is_physical`, the server responds
/// only once it has removed the old versions.
fn compaction_operation(name: &'static str, is_physical: bool) -> TimedOperation {
    TimedOperation::new(name, "Compact", move |session| {
        let request = prepare_compaction(session, is_physical)?;
        session.time(1, |session, _| session.call("Compact", &request))
    })
}

/// Times `count` calls with an empty request, after an untimed physical compaction.
fn after_compaction(name: &'static str, rpc: &'static str, count: u64) -> TimedOperation {
    TimedOperation::new(name, rpc, move |session| {
        let request = prepare_compaction(session, true)?;
        session.call_untimed("Compact", &request)?;
        // Servers remember the hash at a compaction's revision.
        session.call_untimed("Put", &put(PODS, 0, SMALL_BYTES))?;
        session.time(count, |session, _| session.download(rpc, &[], |_| ()))
    })
}

/// The operations that compact, defragment or change alarms, and the hash and snapshot after a compaction.
pub fn maintenance_operations() -> Vec<TimedOperation> {
    vec![
        compaction_operation("compact", false),
        compaction_operation("compact-physical", true),
        after_compaction("hash-kv-compacted", "HashKV", 5),
        after_compaction("snapshot-compacted", "Snapshot", 1),
        after_compaction("defragment", "Defragment", 1),
        TimedOperation::new("alarm-raise-clear", "Alarm", |session| {
            let id = session.client.member_id()?.cast_signed();
            session.time(50, |session, _| {
                session.call("Alarm", &message! { 1: 1, 2: id, 3: 1 })?;
                session.call("Alarm", &message! { 1: 2, 2: id, 3: 1 })
            })
        }),
    ]
}

/// An operation that measures each round with `measure`, after creating the users `root` and `app` and the role `app`
/// once per session.
fn with_users(
    name: &'static str,
    rpcs: &'static str,
    measure: impl Fn(&mut CostSession) -> Result<OperationCost, String> + 'static,
) -> TimedOperation {
    TimedOperation::new(name, rpcs, move |session| {
        if !std::mem::replace(&mut session.has_users, true) {
            session.call_untimed("RoleAdd", &message! { 1: "app" })?;
            let permission = message! { 1: 2, 2: PODS, 3: "/pods0" };
            session.call_untimed("RoleGrantPermission", &message! { 1: "app", 2: permission })?;
            for name in ["root", "app"] {
                session.call_untimed("UserAdd", &message! { 1: name, 2: "root" })?;
                session.call_untimed("UserGrantRole", &message! { 1: name, 2: name })?;
            }
            session
                .call_untimed("UserChangePassword", &message! { 1: "root", 3: STANDARD.encode(ROOT_HASH) })?;
        }
        measure(session)
    })
}

/// An operation that times `count` passes through the space-separated `rpcs`, each with its entry of `requests`.
fn auth_calls<const N: usize>(
    name: &'static str,
    rpcs: &'static str,
    count: u64,
    requests: [Vec<u8>; N],
) -> TimedOperation {
    with_users(name, rpcs, move |session| {
        session.time(count, |session, _| {
            rpcs.split(' ').zip(&requests).try_for_each(|(rpc, request)| session.call(rpc, request).map(drop))
        })
    })
}

/// Reconnects the timed client as `user`, or without credentials. Every user's password is `root`.
fn log_in(session: &mut CostSession, user: Option<&str>) -> Result<(), String> {
    session.cluster.log_in(user.map(|user| LoginCredentials { user: user.into(), password: "root".into() }));
    session.client = session.connect()?;
    Ok(())
}

/// An operation that times `count` calls of `rpc` by the user `app`. Enables authentication only for that time.
fn authenticated(name: &'static str, rpc: &'static str, count: u64, request: Vec<u8>) -> TimedOperation {
    with_users(name, rpc, move |session| {
        session.call_untimed("AuthEnable", &[])?;
        log_in(session, Some("app"))?;
        let cost = session.time(count, |session, _| session.call(rpc, &request))?;
        log_in(session, Some("root"))?;
        session.call_untimed("AuthDisable", &[])?;
        log_in(session, None).map(|()| cost)
    })
}

pub fn auth_operations() -> Vec<TimedOperation> {
    let (app, new) = (|| message! { 1: "app" }, || message! { 1: "new" });
    let (role, permission) = (|| message! { 1: "root", 2: "app" }, message! { 2: "/a" });
    vec![
        fixed_request("auth-status", "AuthStatus", 100, Vec::new()),
        auth_calls("user-add-delete", "UserAdd UserDelete", 1, [message! { 1: "new", 2: "secret" }, new()]),
        auth_calls(
            "user-no-password",
            "UserAdd UserDelete",
            50,
            [message! { 1: "new", 3: message! { 1: 1 } }, new()],
        ),
        auth_calls("user-password", "UserChangePassword", 1, [message! { 1: "app", 2: "root" }]),
        auth_calls("user-get", "UserGet", 100, [app()]),
        auth_calls("user-list", "UserList", 100, [Vec::new()]),
        auth_calls("user-grant-revoke", "UserGrantRole UserRevokeRole", 50, [role(), role()]),
        auth_calls("role-add-delete", "RoleAdd RoleDelete", 50, [new(), new()]),
        auth_calls("role-get", "RoleGet", 100, [app()]),
        auth_calls("role-list", "RoleList", 100, [Vec::new()]),
        auth_calls(
            "role-grant-revoke",
            "RoleGrantPermission RoleRevokePermission",
            50,
            [message! { 1: "app", 2: permission }, message! { 1: "app", 2: "/a" }],
        ),
        authenticated("auth-login", "Authenticate", 2, message! { 1: "app", 2: "root" }),
        authenticated("auth-get", "Range", 500, message! { 1: key(PODS, 0) }),
        authenticated("auth-put", "Put", 100, put(PODS, 0, SMALL_BYTES)),
        with_users("auth-enable-disable", "AuthEnable AuthDisable", |session| {
            session.time(10, |session, _| {
                session.call("AuthEnable", &[])?;
                log_in(session, Some("root"))?;
                session.call("AuthDisable", &[])?;
                log_in(session, None)
            })
        }),
    ]
}

/// An operation that measures each round with `measure`, while a new, empty member replaces the session's cluster.
fn with_new_member(
    name: &'static str,
    rpcs: &'static str,
    measure: fn(&mut CostSession) -> Result<OperationCost, String>,
) -> TimedOperation {
    let measure = move |session: &mut CostSession| {
        let new = session.cluster.start_another(session.cluster.directory.path())?;
        let own = std::mem::replace(&mut session.cluster, new);
        session.record_untimed_work();
        let cost = measure(session);
        session.cluster = own;
        cost
    };
    TimedOperation::new(name, rpcs, measure).only_in(&[CostSetup::Single])
}

/// Times the start of the killed member, until it serves a linearizable read.
fn time_restart(session: &mut CostSession) -> Result<OperationCost, String> {
    session.time(1, |session, _| session.cluster.restart(0))
}

/// The operations that change the membership, transfer leadership or start a member.
pub fn member_operations() -> Vec<TimedOperation> {
    vec![
        TimedOperation::new("member-update", "MemberUpdate", |session| {
            let members = session.call_untimed("MemberList", &[])?;
            let member = bytes_field(&members, 2);
            let request = message! { 1: int_field(member, 1), 2: bytes_field(member, 3) };
            session.time(20, |session, _| session.call("MemberUpdate", &request))
        }),
        TimedOperation::new("member-add-remove", "MemberAdd MemberRemove", |session| {
            // The member ID derives from the URL and the current second, and cannot be reused.
            let ports = (0..10).map(|_| reserve_port()).collect::<Result<Vec<_>, _>>()?;
            session.cluster.wait_until_stable();
            session.time(10, |session, number| {
                let add = message! { 1: format!("http://127.0.0.1:{}", ports[number as usize].1), 2: 1 };
                let id = int_field(bytes_field(&session.call("MemberAdd", &add)?, 2), 1);
                session.call("MemberRemove", &message! { 1: id })
            })
        }),
        with_new_member("member-promote", "MemberPromote", |session| {
            let learner = session.cluster.add_learner(|control| control.is_leader().map(drop))?;
            let (mut control, request) = (session.cluster.control(0)?, message! { 1: learner.id });
            control.call(path("Put"), &put(PODS, 0, SMALL_BYTES))?;
            session.time(1, |session, _| control.call(session.record_timed_rpc("MemberPromote"), &request))
        }),
        TimedOperation::new("move-leader", "MoveLeader", |session| {
            let other = session.cluster.control((session.member + 1) % 3)?;
            let mut controls = [session.connect()?, other];
            let ids = [controls[1].member_id()?, controls[0].member_id()?].map(u64::cast_signed);
            session.time(4, |session, number| {
                let at = number as usize % 2;
                controls[at].call(session.record_timed_rpc("MoveLeader"), &message! { 1: ids[at] })
            })
        })
        .only_in(&[CostSetup::Leader]),
        with_new_member("start-empty", "", |session| {
            session.cluster.kill(0);
            std::fs::remove_dir_all(session.cluster.data_directory(0)).map_err(|error| error.to_string())?;
            time_restart(session)
        }),
        TimedOperation::new("start-after-kill", "", |session| {
            session.cluster.kill(0);
            let cost = time_restart(session)?;
            session.client = session.connect()?;
            Ok(cost)
        })
        .only_in(&[CostSetup::Single]),
    ]
}
