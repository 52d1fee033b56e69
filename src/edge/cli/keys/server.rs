//! Finds a server that answers, and says why there is none.

use std::thread::sleep;
use std::time::Duration;

use prost::Message;

use crate::complain;
use crate::remote::{CallError, Servers, call};
use etchd_member::config::command_line::CommandLine;
use etchd_platform::grpc_client::Connection;
use etchd_state::api::codec::{Encode, encode};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::{Code, USER_EMPTY};
use etchd_stdx::limits::keys::{ANSWER_BYTES_MAX, CONNECT_PAUSE_MILLISECONDS, CONNECT_ROUNDS_MAX};
use etchd_stdx::text::visible;

/// The default of `--command-timeout`, which is that of etcdctl.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Why a server has not done what it was asked for.
pub(super) enum Failure {
    /// Another server may do it.
    OfServer(String),
    /// No other server is to be asked.
    Final(String),
}

/// Makes one call, and shows its answer. Returns the exit code.
///
/// # Errors
/// What is wrong with the arguments.
pub(super) fn ask<A: Message + Default>(
    line: &CommandLine,
    rpc: Rpc,
    request: &impl Encode,
    show: impl Fn(A) -> i32,
) -> Result<i32, String> {
    let request = encode(request);
    let unanswered = |why: String| match rpc {
        Rpc::Range => Failure::OfServer(why),
        _ => Failure::Final(format!("{why}; the change may or may not have been made")),
    };
    with_any(line, |connection| match call(connection, rpc, &request) {
        Ok(answer) => Ok(show(answer)),
        Err(CallError::Failed(why)) => Err(unanswered(why)),
        Err(CallError::Refused(refusal)) if refusal.code == Code::Unavailable as u32 => {
            Err(unanswered(refusal.text))
        }
        Err(error) => Err(Failure::Final(error.to_string())),
    })
}

/// Tries the work with one server after the other. Returns its exit code, or says what has failed and returns 1.
///
/// # Errors
/// What is wrong with the arguments.
pub(super) fn with_any(
    line: &CommandLine,
    mut work: impl FnMut(&mut Connection) -> Result<i32, Failure>,
) -> Result<i32, String> {
    let servers = Servers::of(line, TIMEOUT)?;
    let mut failures = Vec::new();
    let is_absent = |(_, why): &(&String, String)| why.contains("connection refused");
    for _ in 0..CONNECT_ROUNDS_MAX {
        failures.clear();
        for endpoint in &servers.endpoints {
            let done = servers.connect(endpoint).map_err(Failure::OfServer).and_then(|mut connection| {
                connection.accept_answers_of(ANSWER_BYTES_MAX);
                work(&mut connection)
            });
            match done {
                Ok(code) => return Ok(code),
                Err(Failure::OfServer(why)) => failures.push((endpoint, why)),
                Err(Failure::Final(why)) => {
                    failures.push((endpoint, why));
                    return Ok(report(&failures));
                }
            }
        }
        if !failures.iter().all(is_absent) {
            return Ok(report(&failures));
        }
        sleep(Duration::from_millis(CONNECT_PAUSE_MILLISECONDS));
    }
    let code = report(&failures);
    complain("Start a server with etchd, or name one that runs with --endpoints HOST:PORT.");
    Ok(code)
}

/// Prints why each server has failed, and returns the exit code.
fn report(failures: &[(&String, String)]) -> i32 {
    for (endpoint, why) in failures {
        complain(&visible(format!("etchd: {endpoint}: {why}")));
    }
    if failures.iter().any(|(_, why)| why.contains(&*USER_EMPTY.message)) {
        complain("Authentication is on: log in with --user NAME.");
    }
    1
}
