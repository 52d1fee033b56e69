//! `etchd enable-auth`, with which the Helm chart creates `root`. etcdctl takes a new password only as an argument, which
//! other users of the host can see, or from a shell, which images lack.

use super::server::{CommandClient, RequestFailure};
use etchd_platform::grpc_client::AuthenticatedConnection;
use etchd_state::api::codec::encode;
use etchd_state::api::requests::{
    AuthUserAddRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest, Secret,
};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::USER_NOT_FOUND;
use etchd_state::credentials::password::{PASSWORD_BYTES_MAX, PASSWORD_TOO_LONG};
use etchd_tool::command_line::CommandLine;
use etchd_tool::output::print;
use etchd_tool::remote::{CallError, call};

const ROOT: &str = "root";

/// Runs `etchd enable-auth`, and returns the exit code: 0 if `root` can log in with the password, and otherwise 1.
///
/// # Errors
/// The arguments are invalid.
pub fn enable_auth(line: &CommandLine) -> Result<i32, String> {
    if !line.words().is_empty() {
        return Err("expected no arguments".to_owned());
    }
    let client = CommandClient::of(line)?;
    let login = client.servers.login().filter(|login| login.user == ROOT && !login.password.is_empty());
    let password =
        &login.ok_or("expected --user root, with a password either after a colon or on its own")?.password;
    // The server would reject it only after an existing root is gone.
    if password.len() > PASSWORD_BYTES_MAX {
        return Err(PASSWORD_TOO_LONG.message.into_owned());
    }

    // With a token, authentication is enabled and the password is right. Every step can be repeated, so the
    // next server may be tried after any failure.
    Ok(client.try_each_server(|connection| {
        if connection.token().is_none() {
            enable(connection, password).map_err(|error| RequestFailure::OfServer(error.to_string()))?;
        }
        Ok(print("Authentication Enabled\n"))
    }))
}

/// Creates `root` with its role, and enables authentication. An existing root is replaced: its password can't be checked
/// yet, and with another one, or none, everybody would be locked out.
fn enable(connection: &mut AuthenticatedConnection, password: &str) -> Result<(), CallError> {
    match call(connection, Rpc::AuthUserDelete, &encode(&AuthUserDeleteRequest { name: ROOT.to_owned() })) {
        Err(CallError::Rejected(rejection)) if rejection.text == USER_NOT_FOUND.message => {}
        deleted => deleted?,
    }

    let user = AuthUserAddRequest {
        name: ROOT.to_owned(),
        password: Secret(password.to_owned()),
        ..Default::default()
    };
    call::<()>(connection, Rpc::AuthUserAdd, &encode(&user))?;
    let grant = AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() };
    call::<()>(connection, Rpc::AuthUserGrantRole, &encode(&grant))?;
    call(connection, Rpc::AuthEnable, &[])
}
