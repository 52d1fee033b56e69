//! Finds a server that responds, or reports why there is none.

use std::thread::sleep;
use std::time::Duration;

use prost::Message;

use etchd_platform::grpc_client::{AuthenticatedConnection, CONNECTION_REFUSED};
use etchd_state::api::codec::{Encode, encode};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::{Code, USER_EMPTY};
use etchd_stdx::limits::keys::{CONNECT_PAUSE_MILLISECONDS, RESPONSE_BYTES_MAX};
use etchd_stdx::text::visible;
use etchd_tool::command_line::{CommandLine, parse_bool_flag};
use etchd_tool::output::complain;
use etchd_tool::remote::{
    CallError, ConnectAttempt, RemoteServers, call, setting, unsupported_variable_error, variable_of,
};

/// The number of attempts while every server reports "connection refused", because the previous command may have
/// just started one.
const CONNECT_ROUNDS_MAX: usize = 20;

/// The default of `--command-timeout`, which is that of etcdctl.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Why a request to a server failed.
pub(super) enum RequestFailure {
    /// The request can be tried on another server.
    OfServer(String),
    /// The request must not be tried on another server.
    Final(String),
}

/// Sends one request to the servers that `line` names. `show` prints the response and returns the exit code.
///
/// # Errors
/// The arguments are invalid.
pub(super) fn send_request<A: Message + Default>(
    line: &CommandLine,
    rpc: Rpc,
    request: &impl Encode,
    show: impl Fn(A) -> i32,
) -> Result<i32, String> {
    let client = CommandClient::of(line)?;
    let request = encode(request);
    if request.len() > size_limit_from_env(line, "max-request-bytes")?.unwrap_or(usize::MAX) {
        return Err("the request exceeds ETCDCTL_MAX_REQUEST_BYTES".to_owned());
    }
    Ok(client.send_request(rpc, &request, show))
}

/// The size limit in bytes from the etcdctl environment variable for the flag `name`. `None` if it is unset or 0.
fn size_limit_from_env(line: &CommandLine, name: &str) -> Result<Option<usize>, String> {
    match setting(line, name)?.as_str() {
        "" | "0" => Ok(None),
        text => text.parse().map(Some).map_err(|_| format!("{} is not a number", variable_of(name))),
    }
}

/// The servers of a command that etcdctl has, too.
pub(super) struct CommandClient {
    pub servers: RemoteServers,
    response_bytes_max: usize,
}

impl CommandClient {
    /// Builds a client from etcdctl's flags and environment variables.
    ///
    /// # Errors
    /// They are invalid, or request a feature that only etcdctl has.
    pub(super) fn of(line: &CommandLine) -> Result<CommandClient, String> {
        if !matches!(setting(line, "write-out")?.as_str(), "" | "simple") {
            return Err(
                "--write-out and ETCDCTL_WRITE_OUT support only simple; use etcdctl for other formats"
                    .to_owned(),
            );
        }
        if parse_bool_flag("hex", &setting(line, "hex")?) != Ok(false) {
            return Err(unsupported_variable_error("hex"));
        }
        // With this, etcdctl 3.5 uses the separate v2 keyspace.
        if setting(line, "api")? == "2" {
            return Err(unsupported_variable_error("api"));
        }
        let response_bytes_max = size_limit_from_env(line, "max-recv-bytes")?.unwrap_or(RESPONSE_BYTES_MAX);
        // As in etcdctl, every `--endpoints` flag counts. The last one is tried first.
        let mut lists: Vec<_> = line.values("endpoints").collect();
        // An unset variable in a script must not fall back to the local server.
        if lists == [""] {
            return Err("--endpoints contains no server address".to_owned());
        }
        lists.reverse();
        let mut joined = CommandLine(line.0.clone());
        if lists.len() > 1 {
            joined.0.push((Some("endpoints"), lists.join(",".as_ref())));
        }
        Ok(CommandClient { servers: RemoteServers::of(&joined, TIMEOUT)?, response_bytes_max })
    }

    /// Sends one request, and returns the exit code. `show` prints the response. After a failure with an unknown
    /// outcome, only a read is retried on the next server.
    pub(super) fn send_request<A: Message + Default>(
        &self,
        rpc: Rpc,
        request: &[u8],
        show: impl Fn(A) -> i32,
    ) -> i32 {
        let no_response = |why: String| match rpc {
            Rpc::Range | Rpc::MemberList => RequestFailure::OfServer(why),
            _ => RequestFailure::Final(format!("{why}; the change may or may not have been made")),
        };
        self.try_each_server(|connection| match call(connection, rpc, request) {
            Ok(response) => Ok(show(response)),
            Err(error) if error.is_of_learner() => Err(RequestFailure::OfServer(error.to_string())),
            Err(CallError::Failed(why)) => Err(no_response(why)),
            Err(CallError::Rejected(rejection)) if rejection.code == Code::Unavailable as u32 => {
                Err(no_response(rejection.text))
            }
            Err(error) => Err(RequestFailure::Final(error.to_string())),
        })
    }

    /// Tries `work` on each server in turn. Returns its exit code, or prints the failures and returns 1. While all
    /// of them reject the connection, the round is repeated, up to `CONNECT_ROUNDS_MAX` times.
    pub(super) fn try_each_server(
        &self,
        mut work: impl FnMut(&mut AuthenticatedConnection) -> Result<i32, RequestFailure>,
    ) -> i32 {
        let mut failures = Vec::new();
        for _ in 0..CONNECT_ROUNDS_MAX {
            failures.clear();
            for ConnectAttempt { endpoint, connection } in self.servers.attempts() {
                let done = connection.map_err(RequestFailure::OfServer).and_then(|mut connection| {
                    connection.set_response_bytes_max(self.response_bytes_max);
                    work(&mut connection)
                });
                match done {
                    Ok(code) => return code,
                    Err(RequestFailure::OfServer(why)) => failures.push((endpoint, why)),
                    Err(RequestFailure::Final(why)) => {
                        failures.push((endpoint, why));
                        return print_failures(&failures);
                    }
                }
            }
            if failures.iter().any(|(_, why)| why != CONNECTION_REFUSED) {
                return print_failures(&failures);
            }
            sleep(Duration::from_millis(CONNECT_PAUSE_MILLISECONDS));
        }
        let code = print_failures(&failures);
        complain("Start a server with etchd, or specify a running one with --endpoints HOST:PORT.");
        code
    }
}

/// Prints why each server has failed, and returns the exit code.
fn print_failures(failures: &[(String, String)]) -> i32 {
    for (endpoint, why) in failures {
        complain(&visible(format!("etchd: {endpoint}: {why}")));
    }
    if failures.iter().any(|(_, why)| why.contains(&*USER_EMPTY.message)) {
        complain("Authentication is enabled: log in with --user NAME.");
    }
    1
}
