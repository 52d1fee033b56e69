//! Users, roles and their permissions.
//!
//! Owns: the replicated state of authentication, which is a part of the view, and the rules for permissions.
//! Always true: a clone costs O(1) and never changes. The same operations give the same state on every
//! member. Admission and apply use the same functions ([`rules`]).
//! Not here: tokens, the hashing and comparing of passwords, and certificates.

mod change;
mod error;
mod grants;
mod order;
pub mod rules;
mod stored;
#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};

pub use change::encode_hash;
pub use error::AuthError;
pub use grants::AccessKind;
pub use stored::NamedMessage;

pub use crate::api::requests::PasswordHash;

use crate::api::log_payload::EntryHeader;
use crate::api::requests::Permission;
use etchd_stdx::cow::CowMap;
use grants::Grants;

/// The name of the user that can't be deleted while authentication is on, and of the role that may do
/// everything.
pub const ROOT: &str = "root";

/// The user who makes a request, as the header of the log entry names it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Caller<'a> {
    /// The name of the user; empty if there is none.
    pub name: &'a str,
    /// The revision of users and roles for which the user's token was issued; 0 if there is no user.
    pub revision: u64,
}

impl<'a> From<&EntryHeader<'a>> for Caller<'a> {
    fn from(header: &EntryHeader<'a>) -> Caller<'a> {
        Caller { name: header.username, revision: header.auth_revision }
    }
}

/// A user, as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The name, which is never empty.
    pub name: Arc<str>,
    /// The bcrypt hash, such as `$2a$10$...`. If it is empty, no password matches.
    pub password: PasswordHash,
    /// The names of the user's roles, in ascending order.
    pub roles: Vec<Arc<str>>,
    /// True if the user can log in only with a certificate.
    pub no_password: bool,
}

/// A role, as it is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Role {
    /// The name, which is never empty.
    pub name: Arc<str>,
    /// The permissions, sorted by key. Those for the same key have etcd's order.
    pub permissions: Vec<Permission>,
}

/// A user, and the permissions that follow from the roles.
#[derive(Clone, Debug)]
struct UserAccount {
    user: User,
    roles: Vec<Arc<Role>>,
    /// The merged permissions of all roles. They are computed lazily, because a change to a role affects all of
    /// its users, and a new role often gets many permissions, one at a time, before it is used.
    grants: OnceLock<Grants>,
}

impl UserAccount {
    /// True if the user has the role root, or its roles allow this access to all keys of the interval.
    #[inline]
    fn allows(&self, access: AccessKind, key: &[u8], range_end: &[u8]) -> bool {
        self.user.has_role(ROOT) || self.grants().allow(access, key, range_end)
    }

    #[inline]
    fn grants(&self) -> &Grants {
        self.grants.get_or_init(|| Grants::of(self.roles.iter().map(|role| &**role)))
    }
}

/// A snapshot of a user's permissions. Two are equal only if neither the user nor any of its roles changed in
/// between.
#[derive(Clone, Debug)]
pub struct Permissions(Arc<UserAccount>);

impl PartialEq for Permissions {
    fn eq(&self, other: &Permissions) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// A snapshot of the auth state. A clone costs O(1).
#[derive(Clone, Debug)]
pub struct AuthState {
    enabled: bool,
    revision: u64,
    users: CowMap<Arc<str>, Arc<UserAccount>>,
    roles: CowMap<Arc<str>, Arc<Role>>,
    /// Injected bug M20: operations in nested transactions need no permission.
    #[cfg(any(test, feature = "testing"))]
    pub skips_nested: bool,
}

impl Default for AuthState {
    /// The state of a new cluster: authentication is off, there are no users, and the revision is 1.
    fn default() -> AuthState {
        AuthState {
            enabled: false,
            revision: 1,
            users: CowMap::default(),
            roles: CowMap::default(),
            #[cfg(any(test, feature = "testing"))]
            skips_nested: false,
        }
    }
}

impl AuthState {
    /// Restores a state from its users and roles, in any order.
    pub fn restore(enabled: bool, revision: u64, users: Vec<User>, roles: Vec<Role>) -> AuthState {
        let mut auth = AuthState { enabled, revision: revision.max(1), ..AuthState::default() };
        roles.into_iter().for_each(|role| auth.put_role(role));
        for user in users {
            auth.put_user(user);
        }
        auth
    }

    /// True if requests need a user. While it is false, nothing is checked.
    #[inline]
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// True if there are users, so that authentication is on or may be about to be enabled.
    pub fn has_users(&self) -> bool {
        self.users().next().is_some()
    }

    /// The revision of users and roles. It is 1 at first and increases with each change.
    #[inline]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The user with this name.
    pub fn user(&self, name: &str) -> Option<&User> {
        self.account(name).map(|account| &account.user)
    }

    /// The role with this name. Users can have the role [`ROOT`] although it does not exist here, unless it
    /// was added.
    pub fn role(&self, name: &str) -> Option<&Role> {
        self.roles.find(|key| (**key).cmp(name)).map(|(_, role)| &**role)
    }

    /// All users, in the order of their names.
    pub fn users(&self) -> impl Iterator<Item = &User> {
        self.users.iter().map(|(_, account)| &account.user)
    }

    /// All roles, in the order of their names.
    pub fn roles(&self) -> impl Iterator<Item = &Role> {
        self.roles.iter().map(|(_, role)| &**role)
    }

    /// The permissions of a user, or `None` if there is no such user.
    pub fn permissions(&self, name: &str) -> Option<Permissions> {
        self.users.find(|key| (**key).cmp(name)).map(|(_, account)| Permissions(Arc::clone(account)))
    }

    /// True if authentication is off or the user may read this key range. Does not check the user's tokens.
    pub fn may_read(&self, name: &str, key: &[u8], range_end: &[u8]) -> bool {
        let allows = |account: &UserAccount| account.allows(AccessKind::Read, key, range_end);
        !self.enabled || self.account(name).is_some_and(allows)
    }

    #[inline]
    fn account(&self, name: &str) -> Option<&UserAccount> {
        self.users.find(|key| (**key).cmp(name)).map(|(_, account)| &**account)
    }

    /// Adds or replaces a role. Its users keep their cached permissions until `put_user` stores them again.
    fn put_role(&mut self, role: Role) {
        self.roles.insert(Arc::clone(&role.name), Arc::new(role));
    }

    /// Adds or replaces a user, and derives the permissions from the roles.
    fn put_user(&mut self, user: User) {
        let roles = user.roles.iter().filter_map(|name| self.roles.get(name)).cloned().collect();
        let account = UserAccount { user, roles, grants: OnceLock::new() };
        self.users.insert(Arc::clone(&account.user.name), Arc::new(account));
    }
}

impl User {
    /// True if the user has the role `name`.
    pub fn has_role(&self, name: &str) -> bool {
        self.roles.binary_search_by(|role| (**role).cmp(name)).is_ok()
    }
}
