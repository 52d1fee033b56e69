//! Compares users, roles and permissions with a real etcd, whose responses are in `cases/permissions.txt`.
//! `tests/compat/permissions.py` records them.

use super::*;
use crate::api::requests::{
    AuthOperation, AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGetRequest,
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest, AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest, Permission, Secret, UserAddOptions,
};
use crate::api::responses::AuthOutcome;

type Words<'a> = std::str::SplitWhitespace<'a>;

fn word<'a>(words: &mut Words<'a>) -> &'a str {
    words.next().expect("the line goes on")
}

fn bytes(words: &mut Words<'_>) -> Bytes {
    match word(words) {
        "-" => Bytes::new(),
        "0" => Bytes::from_static(b"\0"),
        text => text.to_owned().into(),
    }
}

fn name(words: &mut Words<'_>) -> String {
    word(words).replace('-', "")
}

fn flag(words: &mut Words<'_>) -> bool {
    word(words) == "1"
}

fn put(words: &mut Words<'_>) -> PutRequest {
    let (key, lease) = (bytes(words), word(words).parse().expect("a lease"));
    PutRequest { key, lease, prev_kv: flag(words), ..PutRequest::default() }
}

fn range(words: &mut Words<'_>) -> RangeRequest {
    RangeRequest { key: bytes(words), range_end: bytes(words), ..RangeRequest::default() }
}

fn delete(words: &mut Words<'_>) -> DeleteRangeRequest {
    DeleteRangeRequest { key: bytes(words), range_end: bytes(words), prev_kv: flag(words) }
}

fn transaction(words: &mut Words<'_>) -> TxnRequest {
    let mut txn = TxnRequest::default();
    while let Some(word) = words.next().filter(|word| *word != ")") {
        if word == "compare" {
            let RangeRequest { key, range_end, .. } = range(words);
            txn.compare.push(Compare { key, range_end, ..Compare::default() });
            continue;
        }
        let operation = match words.next() {
            Some("(") => RequestOp::Txn(transaction(words)),
            Some("put") => RequestOp::Put(put(words)),
            Some("range") => RequestOp::Range(range(words)),
            Some("delete") => RequestOp::DeleteRange(delete(words)),
            other => panic!("no operation: {other:?}"),
        };
        if word == "then" { &mut txn.success } else { &mut txn.failure }.push(operation);
    }
    txn
}

fn auth(what: &str, words: &mut Words<'_>) -> AuthOperation {
    match what {
        "enable" => AuthOperation::Enable,
        "disable" => AuthOperation::Disable,
        "user-list" => AuthOperation::UserList,
        "role-list" => AuthOperation::RoleList,
        "user-add" => AuthOperation::UserAdd(AuthUserAddRequest {
            name: name(words),
            options: words.next().map(|_| UserAddOptions { no_password: true }),
            ..Default::default()
        }),
        "user-get" => AuthOperation::UserGet(AuthUserGetRequest { name: name(words) }),
        "user-delete" => AuthOperation::UserDelete(AuthUserDeleteRequest { name: name(words) }),
        "change-password" => AuthOperation::UserChangePassword(AuthUserChangePasswordRequest {
            name: name(words),
            hashed_password: Secret("cA==".to_owned()),
            ..Default::default()
        }),
        "grant-role" => {
            AuthOperation::UserGrantRole(AuthUserGrantRoleRequest { user: name(words), role: name(words) })
        }
        "revoke-role" => {
            AuthOperation::UserRevokeRole(AuthUserRevokeRoleRequest { name: name(words), role: name(words) })
        }
        "role-add" => AuthOperation::RoleAdd(AuthRoleAddRequest { name: name(words) }),
        "role-get" => AuthOperation::RoleGet(AuthRoleGetRequest { role: name(words) }),
        "role-delete" => AuthOperation::RoleDelete(AuthRoleDeleteRequest { role: name(words) }),
        "grant" => AuthOperation::RoleGrantPermission(AuthRoleGrantPermissionRequest {
            name: name(words),
            perm: words.next().map(|kind| Permission {
                perm_type: KINDS.iter().position(|name| *name == kind).expect("a kind") as i32,
                key: bytes(words),
                range_end: bytes(words),
            }),
        }),
        "revoke" => AuthOperation::RoleRevokePermission(AuthRoleRevokePermissionRequest {
            role: name(words),
            key: bytes(words),
            range_end: bytes(words),
        }),
        other => panic!("no request: {other}"),
    }
}

const KINDS: [&str; 3] = ["READ", "WRITE", "READWRITE"];

/// The response to a request, in the notation of the table.
fn response_of(applier: &mut Applier, caller: Caller<'_>, line: &str) -> String {
    let mut words = line.split_whitespace();
    let what = word(&mut words);
    let operation = match what {
        // A read is not applied. The code that admits it checks the same rule.
        "range" => {
            let range = range(&mut words);
            let allowed = rules::check_range(&applier.auth, caller, &range.key, &range.range_end);
            return allowed.map_or_else(|error| error.status().message.into_owned(), |()| "ok".to_owned());
        }
        "put" => LogOperation::Put(put(&mut words)),
        "delete" => LogOperation::DeleteRange(delete(&mut words)),
        "txn" => LogOperation::Txn(transaction(&mut words)),
        "lease-grant" | "lease-revoke" => {
            if let Err(error) = rules::check_user(&applier.auth, caller) {
                return error.status().message.into_owned();
            }
            let id = word(&mut words).parse().expect("a lease");
            match what {
                "lease-grant" => LogOperation::LeaseGrant(LeaseGrantRequest::new(100_000, id)),
                _ => LogOperation::LeaseRevoke(LeaseRevokeRequest { id }),
            }
        }
        what => LogOperation::Auth(auth(what, &mut words)),
    };
    assert_eq!(words.next(), None, "all of it was read: {line}");
    let text = |bytes: &[u8]| match bytes {
        [] => "-".to_owned(),
        [0] => "0".to_owned(),
        text => String::from_utf8_lossy(text).into_owned(),
    };
    let more: Vec<String> = match apply_as(applier, caller, operation, u32::MAX).0 {
        ApplyOutcome::Failed(error) => return crate::apply::status_of(error).message.into_owned(),
        ApplyOutcome::Auth { response: AuthOutcome::Users(names) | AuthOutcome::Roles(names), .. } => {
            names.iter().map(|name| name.to_string()).collect()
        }
        ApplyOutcome::Auth { response: AuthOutcome::Permissions(all), .. } => all
            .iter()
            .map(|one| {
                let kind = KINDS[one.perm_type as usize];
                format!("{kind}:{}:{}", text(&one.key), text(&one.range_end))
            })
            .collect(),
        _ => Vec::new(),
    };
    std::iter::once("ok".to_owned()).chain(more).collect::<Vec<_>>().join(" ")
}

/// Sorts long responses, because Go's sort is not stable for more than twelve permissions.
fn without_chance(response: &str) -> String {
    let mut words: Vec<&str> = response.split(' ').collect();
    if words.len() > 13 {
        words.sort_unstable();
    }
    words.join(" ")
}

#[test]
fn permissions_are_those_of_etcd() {
    let mut applier = Applier::new(Store::new(1), ReplicatedState::default(), 2);
    let table = include_str!("../cases/permissions.txt");
    for (number, line) in table.lines().enumerate() {
        let [name, request, expected, revision] = line.split(" | ").collect::<Vec<_>>()[..] else {
            panic!("line {number} has other columns: {line}");
        };
        let caller = match name {
            "-" => Caller::default(),
            name => Caller { name, revision: applier.auth.revision() },
        };
        let found = without_chance(&response_of(&mut applier, caller, request));
        let found = format!("{name} | {request} | {found} | {}", applier.auth.revision());
        let expected = without_chance(expected);
        assert_eq!(found, format!("{name} | {request} | {expected} | {revision}"), "line {}", number + 1);
    }
    assert!(table.lines().count() > 1_000);
}
