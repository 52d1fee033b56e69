//! Errors of operations on users and roles.

use crate::api::status::{self, Status};

macro_rules! errors {
    ($($variant:ident $status:ident;)*) => {
        /// etcd's named errors of authentication. [`AuthError::status`] is what a client gets.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum AuthError {
            $(#[doc = concat!("[`status::", stringify!($status), "`]")] $variant,)*
            /// The user has no password: [`status::NO_PASSWORD_USER`].
            NoPasswordUser,
        }

        impl AuthError {
            /// The status with which the call ends.
            pub fn status(self) -> Status {
                match self {
                    $(AuthError::$variant => status::$status,)*
                    AuthError::NoPasswordUser => status::NO_PASSWORD_USER,
                }
            }
        }
    };
}

errors! {
    RootUserNotExist ROOT_USER_NOT_EXIST;
    RootRoleNotExist ROOT_ROLE_NOT_EXIST;
    UserAlreadyExist USER_ALREADY_EXIST;
    UserEmpty USER_EMPTY;
    UserNotFound USER_NOT_FOUND;
    RoleAlreadyExist ROLE_ALREADY_EXIST;
    RoleNotFound ROLE_NOT_FOUND;
    RoleEmpty ROLE_EMPTY;
    AuthFailed AUTH_FAILED;
    PermissionNotGiven PERMISSION_NOT_GIVEN;
    PermissionDenied PERMISSION_DENIED;
    RoleNotGranted ROLE_NOT_GRANTED;
    PermissionNotGranted PERMISSION_NOT_GRANTED;
    AuthNotEnabled AUTH_NOT_ENABLED;
    InvalidAuthMgmt INVALID_AUTH_MGMT;
    AuthOldRevision AUTH_OLD_REVISION;
}
