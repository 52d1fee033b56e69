//! The format in which etcd stores users and roles: one message for each name. Checkpoints and snapshots use
//! the same format.

use super::{Role, User};
use crate::api::codec::{decode, encode};
use crate::api::requests::{StoredRole, StoredUser, UserAddOptions};

/// A name, and the message that is stored for it.
pub type NamedMessage = (Vec<u8>, Vec<u8>);

impl User {
    /// The name of the user, and its message authpb.User.
    pub fn encode(&self) -> NamedMessage {
        let message = StoredUser {
            name: self.name.as_bytes().to_vec().into(),
            password: self.password.clone(),
            roles: self.roles.iter().map(|role| String::from(&**role)).collect(),
            options: Some(UserAddOptions { no_password: self.no_password }),
        };
        (self.name.as_bytes().to_vec(), encode(&message))
    }

    /// Decodes a stored user. `None` if the message is corrupt or belongs to another user.
    pub fn decode(name: &[u8], message: &[u8]) -> Option<User> {
        let stored: StoredUser = decode(&message.to_vec().into()).ok()?;
        let mut roles: Vec<_> = stored.roles.into_iter().map(|role| role.into()).collect();
        roles.sort_unstable();
        (stored.name == name).then_some(User {
            name: std::str::from_utf8(name).ok()?.into(),
            password: stored.password,
            roles,
            no_password: stored.options.is_some_and(|options| options.no_password),
        })
    }
}

impl Role {
    /// The name of the role, and its message authpb.Role.
    pub fn encode(&self) -> NamedMessage {
        let name = self.name.as_bytes().to_vec();
        let message = StoredRole { name: name.clone().into(), key_permission: self.permissions.clone() };
        (name, encode(&message))
    }

    /// Decodes a stored role. `None` if the message is corrupt or belongs to another role.
    pub fn decode(name: &[u8], message: &[u8]) -> Option<Role> {
        let stored: StoredRole = decode(&message.to_vec().into()).ok()?;
        let name = (stored.name == name).then(|| std::str::from_utf8(name).ok())??;
        Some(Role { name: name.into(), permissions: stored.key_permission })
    }
}
