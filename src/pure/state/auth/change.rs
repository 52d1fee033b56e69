//! Applies the operations of the Auth service.

use std::sync::Arc;

use base64::Engine;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

use super::{AuthError, AuthState, Caller, PasswordHash, ROOT, Role, User, order, rules};
use crate::api::requests::{AuthOperation, Permission, RangeEnd, Secret};
use crate::api::responses::AuthOutcome;

type ChangeResult = Result<AuthOutcome, AuthError>;

impl AuthState {
    /// Applies an operation of the log, with etcd's checks in etcd's order. An operation that fails changes
    /// nothing.
    ///
    /// # Errors
    /// The error that etcd returns in this case.
    pub fn apply(&mut self, caller: Caller<'_>, operation: AuthOperation) -> ChangeResult {
        self.check_caller_permission(caller, &operation)?;
        match operation {
            AuthOperation::Enable => self.enable(),
            AuthOperation::Disable => Ok(self.disable()),
            AuthOperation::Status => {
                Ok(AuthOutcome::Status { enabled: self.enabled, revision: self.revision })
            }
            AuthOperation::Authenticate(request) => {
                if !self.enabled {
                    return Err(AuthError::AuthNotEnabled);
                }
                match self.user(&request.name) {
                    Some(user) if !user.no_password => Ok(AuthOutcome::Authenticated {
                        user: Arc::clone(&user.name),
                        token: request.simple_token,
                    }),
                    _ => Err(AuthError::AuthFailed),
                }
            }
            AuthOperation::UserAdd(request) => {
                let no_password = request.options.is_some_and(|options| options.no_password);
                self.add_user(&request.name, no_password, &request.hashed_password)
            }
            AuthOperation::UserGet(request) => self
                .user(&request.name)
                .map_or(Err(AuthError::UserNotFound), |user| Ok(AuthOutcome::Roles(user.roles.clone()))),
            AuthOperation::UserList => {
                Ok(AuthOutcome::Users(self.users().map(|user| Arc::clone(&user.name)).collect()))
            }
            AuthOperation::UserDelete(request) => self.delete_user(&request.name),
            AuthOperation::UserChangePassword(request) => {
                self.change_password(&request.name, &request.hashed_password)
            }
            AuthOperation::UserGrantRole(request) => self.grant_role(&request.user, &request.role),
            AuthOperation::UserRevokeRole(request) => self.revoke_role(&request.name, &request.role),
            AuthOperation::RoleAdd(request) => self.add_role(&request.name),
            AuthOperation::RoleGet(request) => self.get_role(&request.role),
            AuthOperation::RoleList => {
                Ok(AuthOutcome::Roles(self.roles().map(|role| Arc::clone(&role.name)).collect()))
            }
            AuthOperation::RoleDelete(request) => self.delete_role(&request.role),
            AuthOperation::RoleGrantPermission(request) => {
                let permission = request.perm.ok_or(AuthError::PermissionNotGiven)?;
                self.grant_permission(&request.name, permission)
            }
            AuthOperation::RoleRevokePermission(request) => {
                self.revoke_permission(&request.role, &request.key, &request.range_end)
            }
        }
    }

    /// Checks whether the caller may request this operation at all.
    fn check_caller_permission(
        &self,
        caller: Caller<'_>,
        operation: &AuthOperation,
    ) -> Result<(), AuthError> {
        match operation {
            AuthOperation::Status | AuthOperation::Authenticate(_) => Ok(()),
            AuthOperation::UserGet(request) => rules::check_user_get(self, caller, &request.name),
            AuthOperation::RoleGet(request) => rules::check_role_get(self, caller, &request.role),
            AuthOperation::Enable
            | AuthOperation::Disable
            | AuthOperation::UserAdd(_)
            | AuthOperation::UserList
            | AuthOperation::UserDelete(_)
            | AuthOperation::UserChangePassword(_)
            | AuthOperation::UserGrantRole(_)
            | AuthOperation::UserRevokeRole(_)
            | AuthOperation::RoleAdd(_)
            | AuthOperation::RoleList
            | AuthOperation::RoleDelete(_)
            | AuthOperation::RoleGrantPermission(_)
            | AuthOperation::RoleRevokePermission(_) => rules::check_admin(self, caller),
        }
    }

    /// Increments the auth revision after a change, and returns `Ok(response)`.
    fn bump_revision(&mut self, response: AuthOutcome) -> ChangeResult {
        self.revision += 1;
        Ok(response)
    }

    /// Turns authentication on, which requires a user root with the role root. The revision does not change.
    fn enable(&mut self) -> ChangeResult {
        if !self.enabled {
            let root = self.user(ROOT).ok_or(AuthError::RootUserNotExist)?;
            if !root.has_role(ROOT) {
                return Err(AuthError::RootRoleNotExist);
            }
            self.enabled = true;
        }
        Ok(AuthOutcome::Done)
    }

    fn disable(&mut self) -> AuthOutcome {
        if self.enabled {
            self.enabled = false;
            self.revision += 1;
        }
        AuthOutcome::Disabled
    }

    fn add_user(&mut self, name: &str, no_password: bool, hash: &Secret) -> ChangeResult {
        if name.is_empty() {
            return Err(AuthError::UserEmpty);
        }
        if self.user(name).is_some() {
            return Err(AuthError::UserAlreadyExist);
        }
        let password = if no_password { PasswordHash::default() } else { decode_hash(hash)? };
        self.put_user(User { name: name.into(), password, roles: Vec::new(), no_password });
        self.bump_revision(AuthOutcome::Done)
    }

    fn delete_user(&mut self, name: &str) -> ChangeResult {
        if self.enabled && name == ROOT {
            return Err(AuthError::InvalidAuthMgmt);
        }
        let name = Arc::clone(&self.user(name).ok_or(AuthError::UserNotFound)?.name);
        self.users.remove(&name);
        self.bump_revision(AuthOutcome::TokensVoid(name))
    }

    /// Replaces a user's hash and invalidates the user's tokens. A `no_password` user keeps an empty hash.
    fn change_password(&mut self, name: &str, hash: &Secret) -> ChangeResult {
        let mut user = self.user(name).ok_or(AuthError::UserNotFound)?.clone();
        user.password = if user.no_password { PasswordHash::default() } else { decode_hash(hash)? };
        let name = Arc::clone(&user.name);
        self.put_user(user);
        self.bump_revision(AuthOutcome::TokensVoid(name))
    }

    /// Gives a role to a user. If the user already has it, this succeeds without a new revision.
    fn grant_role(&mut self, user: &str, role: &str) -> ChangeResult {
        let mut user = self.user(user).ok_or(AuthError::UserNotFound)?.clone();
        // The role root need not exist.
        let name = match self.role(role) {
            Some(role) => Arc::clone(&role.name),
            None if role == ROOT => role.into(),
            None => return Err(AuthError::RoleNotFound),
        };
        let Err(place) = user.roles.binary_search(&name) else { return Ok(AuthOutcome::Done) };
        user.roles.insert(place, name);
        self.put_user(user);
        self.bump_revision(AuthOutcome::Done)
    }

    fn revoke_role(&mut self, user: &str, role: &str) -> ChangeResult {
        if self.enabled && user == ROOT && role == ROOT {
            return Err(AuthError::InvalidAuthMgmt);
        }
        let mut user = self.user(user).ok_or(AuthError::UserNotFound)?.clone();
        if !user.has_role(role) {
            return Err(AuthError::RoleNotGranted);
        }
        user.roles.retain(|name| **name != *role);
        self.put_user(user);
        self.bump_revision(AuthOutcome::Done)
    }

    fn add_role(&mut self, name: &str) -> ChangeResult {
        if name.is_empty() {
            return Err(AuthError::RoleEmpty);
        }
        if self.role(name).is_some() {
            return Err(AuthError::RoleAlreadyExist);
        }
        self.put_role(Role { name: name.into(), permissions: Vec::new() });
        self.bump_revision(AuthOutcome::Done)
    }

    /// The permissions of a role. As in etcd, the role root is shown with read and write access to all keys.
    fn get_role(&self, name: &str) -> ChangeResult {
        let role = self.role(name).ok_or(AuthError::RoleNotFound)?;
        Ok(AuthOutcome::Permissions(match name {
            ROOT => vec![Permission {
                perm_type: Permission::READWRITE,
                key: b"".as_slice().into(),
                range_end: b"\0".as_slice().into(),
            }],
            _ => role.permissions.clone(),
        }))
    }

    /// Deletes a role, and revokes it from all users. The role root can't be deleted while authentication is on.
    fn delete_role(&mut self, name: &str) -> ChangeResult {
        if self.enabled && name == ROOT {
            return Err(AuthError::InvalidAuthMgmt);
        }
        let name = Arc::clone(&self.role(name).ok_or(AuthError::RoleNotFound)?.name);
        self.roles.remove(&name);
        for mut user in self.users_with_role(&name) {
            user.roles.retain(|role| *role != name);
            self.put_user(user);
        }
        self.bump_revision(AuthOutcome::Done)
    }

    /// Adds a permission to a role, or changes the type of an existing permission for the same keys. Rejects an empty
    /// key or range.
    fn grant_permission(&mut self, role: &str, permission: Permission) -> ChangeResult {
        let is_empty = match RangeEnd::of(&permission.range_end) {
            RangeEnd::OneKey | RangeEnd::Never => false,
            RangeEnd::Before(end) => end <= &permission.key[..],
        };
        if permission.key.is_empty() || is_empty {
            return Err(AuthError::InvalidAuthMgmt);
        }
        let mut role = self.role(role).ok_or(AuthError::RoleNotFound)?.clone();
        let permissions = &mut role.permissions;
        let first = permissions.partition_point(|other| other.key < permission.key);
        // etcd checks only the first permission for this key. Another one with the same end may therefore remain
        // beside the new one.
        match permissions.get_mut(first) {
            Some(same) if (&same.key, &same.range_end) == (&permission.key, &permission.range_end) => {
                same.perm_type = permission.perm_type;
            }
            _ => {
                permissions.push(permission);
                order::sort(permissions, |one, other| one.key < other.key);
            }
        }
        self.change_role(role)
    }

    fn revoke_permission(&mut self, role: &str, key: &[u8], range_end: &[u8]) -> ChangeResult {
        let mut role = self.role(role).ok_or(AuthError::RoleNotFound)?.clone();
        let before = role.permissions.len();
        role.permissions.retain(|other| other.key != key || other.range_end != range_end);
        if role.permissions.len() == before {
            return Err(AuthError::PermissionNotGranted);
        }
        self.change_role(role)
    }

    /// Stores a changed role, rebuilds the permissions of its users, and increments the revision.
    fn change_role(&mut self, role: Role) -> ChangeResult {
        let name = Arc::clone(&role.name);
        self.put_role(role);
        for user in self.users_with_role(&name) {
            self.put_user(user);
        }
        self.bump_revision(AuthOutcome::Done)
    }

    /// The users who have this role.
    fn users_with_role(&self, role: &str) -> Vec<User> {
        self.users().filter(|user| user.has_role(role)).cloned().collect()
    }
}

/// Decodes as Go does, so that all members store the same bytes: unused trailing bits may be set.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::RequireCanonical),
);

/// Base64-encodes a bcrypt hash, as requests in the Raft log carry it.
pub fn encode_hash(hash: &Secret) -> Secret {
    Secret(BASE64.encode(&hash.0))
}

/// Decodes the bcrypt hash of a request.
fn decode_hash(hash: &Secret) -> Result<PasswordHash, AuthError> {
    // Go's decoder ignores these characters.
    let text: Vec<u8> = hash.0.bytes().filter(|byte| !matches!(byte, b'\r' | b'\n')).collect();
    // etcd really returns this error for a hash that it can't decode.
    let bytes = BASE64.decode(text).map_err(|_| AuthError::NoPasswordUser)?;
    Ok(PasswordHash(bytes.into()))
}
