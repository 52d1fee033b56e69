//! Tests of the permission rules against brute force, and tests for published security advisories. The tests
//! of `apply` compare the handling of users and roles with the responses of a real etcd.

use bytes::Bytes;

use super::*;
use crate::api::log_payload;
use crate::api::requests::*;
use crate::api::responses::AuthOutcome;
use crate::lease::LeaseTable;
use etchd_stdx::prng::Prng;
use etchd_stdx::types::LeaseId;

const USER: Caller<'_> = Caller { name: "u", revision: 1 };

fn permission(perm_type: i32, key: &[u8], range_end: &[u8]) -> Permission {
    Permission { perm_type, key: key.to_vec().into(), range_end: range_end.to_vec().into() }
}

/// A state with authentication on, in which the user u has one role for each of these lists of permissions.
fn auth(roles: Vec<Vec<Permission>>) -> AuthState {
    let role = |(number, permissions): (usize, Vec<Permission>)| Role {
        name: format!("r{number}").into(),
        permissions,
    };
    let roles: Vec<Role> = roles.into_iter().enumerate().map(role).collect();
    let user = |name: &str, roles: Vec<Arc<str>>| User {
        name: name.into(),
        password: PasswordHash::default(),
        roles,
        no_password: false,
    };
    let names = roles.iter().map(|role| Arc::clone(&role.name)).collect();
    AuthState::restore(true, 1, vec![user("u", names), user("root", vec!["root".into()])], roles)
}

/// The brute-force model: all permissions, and all keys that could distinguish two intervals.
struct Model {
    permissions: Vec<Permission>,
    keys: Vec<Vec<u8>>,
}

const LETTERS: [u8; 3] = [0, b'a', b'b'];

/// All non-empty strings of up to `length` letters.
fn texts(length: usize) -> Vec<Vec<u8>> {
    let mut all: Vec<Vec<u8>> = vec![vec![]];
    let mut longest = all.clone();
    for _ in 0..length {
        longest =
            longest.iter().flat_map(|text| LETTERS.map(|letter| [&text[..], &[letter]].concat())).collect();
        all.extend_from_slice(&longest);
    }
    all.split_off(1)
}

fn is_in(key: &[u8], from: &[u8], end: &[u8]) -> bool {
    match end {
        [] => key == from,
        [0] => key >= from,
        end => key >= from && key < end,
    }
}

impl Model {
    fn may(&self, access: AccessKind, key: &[u8]) -> bool {
        let kind = if access == AccessKind::Read { Permission::READ } else { Permission::WRITE };
        self.permissions.iter().any(|one| {
            let is_of_kind = one.perm_type == kind || one.perm_type == Permission::READWRITE;
            is_of_kind && !one.key.is_empty() && is_in(key, &one.key, &one.range_end)
        })
    }

    /// True if every key of the interval is allowed. For an empty interval the first key counts.
    fn may_all(&self, access: AccessKind, key: &[u8], range_end: &[u8]) -> bool {
        let mut requested = self.keys.iter().filter(|other| is_in(other, key, range_end));
        self.may(access, key) && requested.all(|key| self.may(access, key))
    }

    fn may_put(&self, leases: &LeaseTable, put: &PutRequest) -> bool {
        let attached = leases.get(put.lease).into_iter().flat_map(|lease| lease.keys.iter());
        self.may(AccessKind::Write, &put.key)
            && (!put.prev_kv || self.may(AccessKind::Read, &put.key))
            && attached.into_iter().all(|(key, _)| self.may(AccessKind::Write, key))
    }

    fn may_delete(&self, delete: &DeleteRangeRequest) -> bool {
        self.may_all(AccessKind::Write, &delete.key, &delete.range_end)
            && (!delete.prev_kv || self.may_all(AccessKind::Read, &delete.key, &delete.range_end))
    }

    fn may_txn(&self, leases: &LeaseTable, txn: &TxnRequest) -> bool {
        txn.compare.iter().all(|one| self.may_all(AccessKind::Read, &one.key, &one.range_end))
            && txn.success.iter().chain(&txn.failure).all(|operation| match operation {
                RequestOp::None => true,
                RequestOp::Range(range) => self.may_all(AccessKind::Read, &range.key, &range.range_end),
                RequestOp::Put(put) => self.may_put(leases, put),
                RequestOp::DeleteRange(delete) => self.may_delete(delete),
                RequestOp::Txn(nested) => self.may_txn(leases, nested),
            })
    }
}

struct Chance(Prng);

impl Chance {
    fn of<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.0.below(all.len() as u64) as usize].clone()
    }

    /// Boundaries have at most two letters, so that the first key outside of an interval has at most three.
    fn key(&mut self) -> Bytes {
        self.of(&texts(2)).into()
    }

    fn range_end(&mut self) -> Bytes {
        match self.0.below(6) {
            0 | 1 => Bytes::new(),
            2 => Bytes::from_static(b"\0"),
            _ => self.key(),
        }
    }

    fn put(&mut self) -> PutRequest {
        let lease = if self.0.chance(1, 2) { self.0.below(3) as LeaseId } else { 0 };
        PutRequest { key: self.key(), lease, prev_kv: self.0.chance(1, 2), ..PutRequest::default() }
    }

    fn delete(&mut self) -> DeleteRangeRequest {
        DeleteRangeRequest { key: self.key(), range_end: self.range_end(), prev_kv: self.0.chance(1, 2) }
    }

    fn txn(&mut self, depth: u32) -> TxnRequest {
        let mut txn = TxnRequest::default();
        if self.0.chance(1, 3) {
            txn.compare.push(Compare { key: self.key(), range_end: self.range_end(), ..Compare::default() });
        }
        for _ in 0..=self.0.below(2) {
            let operation = match self.0.below(if depth == 0 { 3 } else { 5 }) {
                0 => {
                    let (key, range_end) = (self.key(), self.range_end());
                    RequestOp::Range(RangeRequest { key, range_end, ..RangeRequest::default() })
                }
                1 => RequestOp::Put(self.put()),
                2 => RequestOp::DeleteRange(self.delete()),
                _ => RequestOp::Txn(self.txn(depth - 1)),
            };
            if self.0.chance(1, 2) { &mut txn.success } else { &mut txn.failure }.push(operation);
        }
        txn
    }
}

/// GHSA-xg4h-6gfc-h4m8, and all similar errors.
#[test]
fn rules_are_those_of_brute_force() {
    let mut chance = Chance(Prng::new(11));
    let keys = texts(3);
    let mut allowed = [0; 6];
    for round in 0..1_500 {
        let mut roles = Vec::new();
        for _ in 0..=chance.0.below(2) {
            let one = |_| {
                let mut key = chance.key();
                // Old releases stored such permissions.
                if chance.0.chance(1, 30) {
                    key = Bytes::new();
                }
                Permission { perm_type: chance.0.below(4) as i32, key, range_end: chance.range_end() }
            };
            let count = if round % 2 == 0 { 3 } else { 12 };
            roles.push((0..count).map(one).collect::<Vec<_>>());
        }
        let model = Model { permissions: roles.concat(), keys: keys.clone() };
        let auth = auth(roles);
        let mut leases = LeaseTable::default();
        for id in 1..3 {
            leases.grant(id, 60);
            (0..chance.0.below(4)).for_each(|_| leases.attach(id, &chance.key()));
        }
        for _ in 0..20 {
            let (key, end) = (chance.key(), chance.range_end());
            let (put, delete, txn) = (chance.put(), chance.delete(), chance.txn(3));
            let attached = |access| {
                let lease = leases.get(1).expect("granted");
                lease.keys.iter().all(|(key, _)| model.may(access, key))
            };
            let checks = [
                (rules::check_range(&auth, USER, &key, &end), model.may_all(AccessKind::Read, &key, &end)),
                (rules::check_watch(&auth, USER, b"", &end), model.may_all(AccessKind::Read, b"\0", &end)),
                (rules::check_put(&auth, &leases, USER, &PutView::from(&put)), model.may_put(&leases, &put)),
                (rules::check_delete_range(&auth, USER, &delete), model.may_delete(&delete)),
                (rules::check_txn(&auth, &leases, USER, &txn), model.may_txn(&leases, &txn)),
                (
                    rules::check_lease_keys(&auth, &leases, USER, 1, AccessKind::Read),
                    attached(AccessKind::Read),
                ),
            ];
            for (number, (found, may)) in checks.into_iter().enumerate() {
                let expected = if may { Ok(()) } else { Err(AuthError::PermissionDenied) };
                assert_eq!(
                    found, expected,
                    "check {number} of {key:?} to {end:?}, {put:?}, {delete:?}, {txn:?} with {:?}",
                    model.permissions
                );
                allowed[number] += usize::from(may);
            }
        }
    }
    assert!(allowed.iter().all(|count| (2_000..28_000).contains(count)), "both are seen: {allowed:?}");
}

/// The user may read a, write b, and do both with c.
fn limited() -> AuthState {
    auth(vec![vec![
        permission(Permission::READ, b"a", b""),
        permission(Permission::WRITE, b"b", b""),
        permission(Permission::READWRITE, b"c", b""),
    ]])
}

fn inside(operation: RequestOp, depth: usize, is_success: bool) -> TxnRequest {
    let mut txn = TxnRequest::default();
    if is_success { &mut txn.success } else { &mut txn.failure }.push(operation);
    if depth == 1 { txn } else { inside(RequestOp::Txn(txn), depth - 1, is_success) }
}

/// CVE-2026-33343: nested operations need the same permissions. CVE-2026-44283: so do `prev_kv` and the lease
/// of a put.
#[test]
fn a_transaction_opens_no_door() {
    let (auth, mut leases) = (limited(), LeaseTable::default());
    for (id, key) in [(1, b"b"), (2, b"x")] {
        leases.grant(id, 60);
        leases.attach(id, key);
    }
    let put = |key: &'static str, lease, prev_kv| {
        RequestOp::Put(PutRequest { key: key.into(), lease, prev_kv, ..PutRequest::default() })
    };
    let range = |key: &'static str, range_end: &'static str| {
        RequestOp::Range(RangeRequest { key: key.into(), range_end: range_end.into(), ..Default::default() })
    };
    let delete = |key: &'static str, prev_kv| {
        RequestOp::DeleteRange(DeleteRangeRequest { key: key.into(), prev_kv, ..Default::default() })
    };
    for (operation, may) in [
        (put("b", 0, false), true),
        (put("b", 0, true), false),
        (put("c", 0, true), true),
        (put("a", 0, false), false),
        (put("b", 1, false), true),
        (put("b", 2, false), false),
        (range("a", ""), true),
        (range("b", ""), false),
        (range("a", "b"), false),
        (delete("b", false), true),
        (delete("b", true), false),
        (delete("a", false), false),
    ] {
        let expected = if may { Ok(()) } else { Err(AuthError::PermissionDenied) };
        for (depth, is_success) in (1..=4).flat_map(|depth| [(depth, true), (depth, false)]) {
            let txn = inside(operation.clone(), depth, is_success);
            assert_eq!(rules::check_txn(&auth, &leases, USER, &txn), expected, "{depth}: {operation:?}");
        }
    }
    let compare = Compare { key: "b".into(), ..Compare::default() };
    let txn = TxnRequest { compare: vec![compare], ..TxnRequest::default() };
    let nested = inside(RequestOp::Txn(txn), 3, false);
    assert_eq!(rules::check_txn(&auth, &leases, USER, &nested), Err(AuthError::PermissionDenied));
    assert_eq!(rules::check_txn(&auth, &leases, Caller::default(), &TxnRequest::default()), Ok(()));
}

/// GHSA-xg4h-6gfc-h4m8: a permission for one key was treated as a permission for all keys from it on.
#[test]
fn a_right_to_one_key_is_none_to_those_behind_it() {
    let auth = limited();
    for end in [&b"\0"[..], b"a\0\0", b"b", b"z"] {
        assert_eq!(rules::check_watch(&auth, USER, b"a", end), Err(AuthError::PermissionDenied), "{end:?}");
    }
    for end in [&b""[..], b"a\0", b"a"] {
        assert_eq!(rules::check_watch(&auth, USER, b"a", end), Ok(()), "{end:?}");
    }
}

/// CVE-2023-32082: every user could see the keys of a lease.
#[test]
fn keys_of_a_lease_are_shown_to_their_readers() {
    let (auth, mut leases) = (limited(), LeaseTable::default());
    leases.grant(1, 60);
    let check =
        |leases: &LeaseTable, caller, access| rules::check_lease_keys(&auth, leases, caller, 1, access);
    assert_eq!(check(&leases, Caller::default(), AccessKind::Read), Ok(()), "there are none");
    leases.attach(1, b"a");
    assert_eq!(check(&leases, Caller::default(), AccessKind::Read), Err(AuthError::UserEmpty));
    assert_eq!(check(&leases, USER, AccessKind::Read), Ok(()));
    assert_eq!(check(&leases, USER, AccessKind::Write), Err(AuthError::PermissionDenied));
    leases.attach(1, b"b");
    assert_eq!(check(&leases, USER, AccessKind::Read), Err(AuthError::PermissionDenied));
    assert_eq!(check(&leases, Caller { name: "root", revision: 0 }, AccessKind::Write), Ok(()));
}

/// etcd's PRs 15619 and 10907: permissions that cover no key, and roles without a name.
#[test]
fn what_says_nothing_is_not_stored() {
    let mut auth = limited();
    let root = Caller { name: "root", revision: 0 };
    for (key, end) in [("", ""), ("", "b"), ("b", "b"), ("b", "a"), ("", "\0")] {
        let perm = Some(permission(Permission::READ, key.as_bytes(), end.as_bytes()));
        let grant = AuthRoleGrantPermissionRequest { name: "r0".to_owned(), perm };
        let found = auth.apply(root, AuthOperation::RoleGrantPermission(grant));
        assert_eq!(found, Err(AuthError::InvalidAuthMgmt), "{key:?} to {end:?}");
    }
    let add = AuthOperation::RoleAdd(AuthRoleAddRequest::default());
    assert_eq!(auth.apply(root, add), Err(AuthError::RoleEmpty));
    assert_eq!(auth.revision(), 1);
}

/// The checks run in etcd's order: a missing user, an old token, an unknown user, the keys. The admin check
/// ignores the token's revision.
#[test]
fn the_user_is_checked_first() {
    let mut auth = limited();
    auth.revision = 5;
    for (name, revision, keys, admin) in [
        ("", 0, Err(AuthError::UserEmpty), Err(AuthError::UserEmpty)),
        ("", 5, Err(AuthError::PermissionDenied), Err(AuthError::UserEmpty)),
        ("u", 4, Err(AuthError::AuthOldRevision), Err(AuthError::PermissionDenied)),
        ("gone", 4, Err(AuthError::AuthOldRevision), Err(AuthError::UserNotFound)),
        ("gone", 5, Err(AuthError::PermissionDenied), Err(AuthError::UserNotFound)),
        ("u", 5, Ok(()), Err(AuthError::PermissionDenied)),
        ("root", 4, Err(AuthError::AuthOldRevision), Ok(())),
        ("root", 5, Ok(()), Ok(())),
    ] {
        let caller = Caller { name, revision };
        assert_eq!(rules::check_range(&auth, caller, b"a", b""), keys, "{caller:?}");
        assert_eq!(rules::check_admin(&auth, caller), admin, "{caller:?}");
        let user = if revision == 0 { Err(AuthError::UserEmpty) } else { Ok(()) };
        assert_eq!(rules::check_user(&auth, caller), user, "{caller:?}");
    }
    // The token belongs to a revision of users and roles that this member does not know yet.
    let later = Caller { name: "u", revision: 6 };
    assert_eq!(rules::check_range(&auth, later, b"a", b""), Ok(()));
    assert_eq!(rules::check_current(&auth, later), Err(AuthError::AuthOldRevision));
    assert_eq!(rules::check_current(&auth, Caller { name: "u", revision: 5 }), Ok(()));
    assert_eq!(rules::check_current(&auth, Caller::default()), Ok(()));
    auth.enabled = false;
    assert_eq!(rules::check_current(&auth, later), Ok(()));
    assert_eq!(rules::check_admin(&auth, Caller::default()), Ok(()));
    assert_eq!(rules::check_range(&auth, Caller::default(), b"x", b""), Ok(()));
}

/// CVE-2021-28235: passwords appeared in memory and in the log.
#[test]
fn a_password_is_neither_logged_nor_shown() {
    let secret = || Secret("canary".to_owned());
    for operation in [
        AuthOperation::UserAdd(AuthUserAddRequest {
            password: secret(),
            options: Some(UserAddOptions { no_password: true }),
            ..Default::default()
        }),
        AuthOperation::UserChangePassword(AuthUserChangePasswordRequest {
            password: secret(),
            ..Default::default()
        }),
        AuthOperation::Authenticate(InternalAuthenticateRequest { password: secret(), ..Default::default() }),
    ] {
        let (username, operation) = ("root".to_owned(), LogOperation::Auth(operation));
        let request = InternalRequest { id: 7, username, auth_revision: 1, operation };
        assert!(!format!("{request:?}").contains("canary"));
        let payload = log_payload::encode(&request);
        assert!(!payload.windows(6).any(|bytes| bytes == b"canary"), "{request:?}");
    }
}

#[test]
fn logins_say_whose_tokens_count() {
    let mut auth = limited();
    let login = |name: &str| {
        let simple_token = Secret("t".to_owned());
        AuthOperation::Authenticate(InternalAuthenticateRequest {
            name: name.to_owned(),
            simple_token,
            ..Default::default()
        })
    };
    let nobody = Caller::default();
    let token = AuthOutcome::Authenticated { user: "u".into(), token: Secret("t".to_owned()) };
    assert_eq!(auth.apply(nobody, login("u")), Ok(token));
    assert_eq!(auth.apply(nobody, login("v")), Err(AuthError::AuthFailed));
    let root = Caller { name: "root", revision: 1 };
    let change = |hash: &str| {
        AuthOperation::UserChangePassword(AuthUserChangePasswordRequest {
            name: "u".to_owned(),
            hashed_password: Secret(hash.to_owned()),
            ..Default::default()
        })
    };
    assert_eq!(auth.apply(root, change("JDJh\r\nJA==")), Ok(AuthOutcome::TokensVoid("u".into())));
    assert_eq!(auth.user("u").expect("there").password.0, &b"$2a$"[..]);
    for wrong in ["JDJhJA", "JDJhJA=", "*"] {
        assert_eq!(auth.apply(root, change(wrong)), Err(AuthError::NoPasswordUser), "{wrong}");
    }
    assert_eq!(auth.apply(root, AuthOperation::Disable), Ok(AuthOutcome::Disabled));
    assert_eq!(auth.apply(nobody, login("u")), Err(AuthError::AuthNotEnabled));
    assert_eq!(auth.revision(), 3);
}

/// The merged permissions of a user are computed only when they are needed, because a role with many
/// permissions and many users gets its permissions one at a time.
#[test]
fn a_change_of_a_role_puts_no_rights_together() {
    const CALLER: Caller<'_> = Caller { name: "root", revision: 1 };
    let mut auth = auth(vec![vec![permission(Permission::READ, b"a", b"")]]);
    let (user, all) = (Caller { revision: u64::MAX, ..USER }, [b"b", b"c", b"d"]);
    assert!(rules::check_range(&auth, user, b"a", b"").is_ok());
    for key in all {
        let perm = Some(permission(Permission::READ, key, b""));
        let grant = AuthRoleGrantPermissionRequest { name: "r0".to_owned(), perm };
        assert!(auth.apply(CALLER, AuthOperation::RoleGrantPermission(grant)).is_ok());
        assert!(auth.account("u").expect("is there").grants.get().is_none(), "nobody has asked yet");
    }
    assert!(all.iter().all(|key| rules::check_range(&auth, user, *key, b"").is_ok()));
    assert_eq!(rules::check_range(&auth, user, b"e", b""), Err(AuthError::PermissionDenied));
    let delete = AuthRoleDeleteRequest { role: "r0".to_owned() };
    assert!(auth.apply(CALLER, AuthOperation::RoleDelete(delete)).is_ok());
    assert_eq!(rules::check_range(&auth, user, b"a", b""), Err(AuthError::PermissionDenied));
}
