//! `etchd enable-auth`, with which the Helm chart creates `root`. etcdctl takes a new password only as an argument, which
//! other users of the host can see, or from a shell, which images lack.

use super::server::{CommandClient, RequestFailure};
use etchd_platform::grpc_client::AuthenticatedConnection;
use etchd_state::api::codec::encode;
use etchd_state::api::requests::{AuthUserAddRequest, AuthUserGrantRoleRequest, Secret};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::USER_ALREADY_EXIST;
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
    let password = &login.ok_or("expected --user root, and a password that is not empty")?.password;

    // Every step can be repeated, so the next server may be tried after any failure.
    let code = client.try_each_server(|connection| {
        if connection.token().is_none() {
            enable(connection, password).map_err(|error| RequestFailure::OfServer(error.to_string()))?;
        }
        Ok(0)
    });
    if code != 0 {
        return Ok(code);
    }

    // An existing root may have another password, which shows only now.
    Ok(client.send_request(Rpc::AuthStatus, &[], |(): ()| print("Authentication Enabled\n")))
}

/// Creates `root` unless it exists, grants it its role, and enables authentication.
fn enable(connection: &mut AuthenticatedConnection, password: &str) -> Result<(), CallError> {
    let user = AuthUserAddRequest {
        name: ROOT.to_owned(),
        password: Secret(password.to_owned()),
        ..Default::default()
    };
    match call(connection, Rpc::AuthUserAdd, &encode(&user)) {
        Err(CallError::Rejected(rejection)) if rejection.text == USER_ALREADY_EXIST.message => {}
        added => added?,
    }

    let grant = AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() };
    call::<()>(connection, Rpc::AuthUserGrantRole, &encode(&grant))?;
    call(connection, Rpc::AuthEnable, &[])
}
