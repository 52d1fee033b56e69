//! Responses of the Auth service.

use std::sync::Arc;

use super::ResponseHeader;
use crate::api::codec::{Encode, WriteField};
use crate::api::requests::{Permission, Secret};
use etchd_protocol::wire::protobuf as pb;

/// The result of an operation on users and roles.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AuthOutcome {
    /// The operation succeeded and returns no data.
    Done,
    /// The operation is done, and all tokens of this user are invalid from now on.
    TokensVoid(Arc<str>),
    /// Authentication is now off, and all tokens are invalid.
    Disabled,
    /// Whether authentication is on, and the revision of users and roles.
    Status {
        /// True if authentication is on.
        enabled: bool,
        /// The revision of users and roles.
        revision: u64,
    },
    /// A user has been issued a new token.
    Authenticated {
        /// The user's name.
        user: Arc<str>,
        /// The token's prefix from the operation. The caller appends the rest.
        token: Secret,
    },
    /// The names of all users in ascending order.
    Users(Vec<Arc<str>>),
    /// The names of all roles, or of a user's roles, in ascending order.
    Roles(Vec<Arc<str>>),
    /// The permissions of a role.
    Permissions(Vec<Permission>),
}

/// The response to any RPC of the Auth service.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct AuthResponse<'a> {
    pub header: ResponseHeader,
    /// The contents that follow the header; the RPC decides which message they belong to.
    pub response: &'a AuthOutcome,
}

impl Encode for AuthResponse<'_> {
    fn encoded_len(&self) -> usize {
        let names = |names: &[Arc<str>]| names.iter().map(|name| pb::message_field_len(2, name.len())).sum();
        self.header.field_len(1)
            + match self.response {
                AuthOutcome::Done | AuthOutcome::TokensVoid(_) | AuthOutcome::Disabled => 0,
                AuthOutcome::Status { enabled, revision } => enabled.field_len(2) + revision.field_len(3),
                AuthOutcome::Authenticated { token, .. } => token.field_len(2),
                AuthOutcome::Users(all) | AuthOutcome::Roles(all) => names(all),
                AuthOutcome::Permissions(permissions) => permissions.field_len(2),
            }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        self.header.write(1, out);
        match self.response {
            AuthOutcome::Done | AuthOutcome::TokensVoid(_) | AuthOutcome::Disabled => {}
            AuthOutcome::Status { enabled, revision } => {
                enabled.write(2, out);
                revision.write(3, out);
            }
            AuthOutcome::Authenticated { token, .. } => token.write(2, out),
            AuthOutcome::Users(all) | AuthOutcome::Roles(all) => {
                for name in all {
                    pb::put_message_head(out, 2, name.len());
                    out.extend_from_slice(name.as_bytes());
                }
            }
            AuthOutcome::Permissions(permissions) => permissions.write(2, out),
        }
    }
}
