//! `etchd endpoint health` sends each server the same requests as etcdctl: a linearizable read and an alarm list.

use std::thread;
use std::time::Duration;

use super::server::CommandClient;
use etchd_platform::grpc_client::{CONNECTION_REFUSED, NOT_CONNECTED};
use etchd_platform::os::clock::Clock;
use etchd_state::api::codec::encode;
use etchd_state::api::requests::RangeRequest;
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::{Code, PERMISSION_DENIED};
use etchd_stdx::limits::keys::CONNECT_PAUSE_MILLISECONDS;
use etchd_stdx::text::visible;
use etchd_tool::command_line::{CommandLine, parse_bool_flag};
use etchd_tool::messages::{AlarmResponse, MemberListResponse, RangeResponse};
use etchd_tool::output::{complain, print};
use etchd_tool::remote::{CallError, RemoteServers, call, setting};

/// Runs the program, and returns the exit code: 0 if all servers are healthy, and otherwise 1.
///
/// # Errors
/// The arguments are invalid.
pub fn health(line: &CommandLine) -> Result<i32, String> {
    if line.words() != ["health"] {
        return Err("only endpoint health is supported; use etcdctl for status and hashkv".to_owned());
    }
    let client = CommandClient::of(line)?;
    let servers = &client.servers;
    if !parse_bool_flag("cluster", &setting(line, "cluster")?)? {
        return Ok(check_endpoints(servers, &servers.endpoints));
    }
    Ok(client.send_request(Rpc::MemberList, &[], |list: MemberListResponse| {
        let urls: Vec<String> = list.members.into_iter().flat_map(|member| member.client_urls).collect();
        check_endpoints(servers, &urls)
    }))
}

/// Checks all endpoints at once, prints a line for each, and returns the exit code.
fn check_endpoints(servers: &RemoteServers, endpoints: &[String]) -> i32 {
    let mut code = 0;
    thread::scope(|scope| {
        let checks: Vec<_> =
            endpoints.iter().map(|it| scope.spawn(|| check_with_retries(servers, it))).collect();
        for (endpoint, check) in endpoints.iter().map(visible).zip(checks) {
            match check.join().expect("a check does not panic") {
                Ok(took) => {
                    code |= print(&format!(
                        "{endpoint} is healthy: successfully committed proposal: took = {took:?}\n"
                    ));
                }
                Err(why) => {
                    complain(&format!("{endpoint} is unhealthy: failed to commit proposal: {why}"));
                    code = 1;
                }
            }
        }
    });
    if code != 0 {
        complain("Error: unhealthy cluster");
    }
    code
}

/// Checks an endpoint's health, and returns the latency of its read. Retries until `--command-timeout` while the
/// server or the leader is absent, because scripts use this command to wait for startup.
fn check_with_retries(servers: &RemoteServers, endpoint: &str) -> Result<Duration, CallError> {
    let began = Clock.now();
    loop {
        match check_health(servers, endpoint) {
            last if Clock.now().since(began) >= servers.timeout() => return last,
            Err(CallError::Failed(why)) if why == CONNECTION_REFUSED || why == NOT_CONNECTED => {}
            Err(CallError::Rejected(rejection)) if rejection.code == Code::Unavailable as u32 => {}
            other => return other,
        }
        thread::sleep(Duration::from_millis(CONNECT_PAUSE_MILLISECONDS));
    }
}

/// Sends a linearizable read and lists the alarms. Returns the read's latency, and fails if an alarm is active.
fn check_health(servers: &RemoteServers, endpoint: &str) -> Result<Duration, CallError> {
    let mut connection = servers.connect(endpoint).map_err(CallError::Failed)?;
    let began = Clock.now();
    let request = RangeRequest { key: "health".into(), keys_only: true, ..RangeRequest::default() };
    match call::<RangeResponse>(&mut connection, Rpc::Range, &encode(&request)) {
        Ok(_) => {}
        // The user may lack permission for the key. Listing alarms needs a quorum too.
        Err(CallError::Rejected(rejection)) if rejection.text == PERMISSION_DENIED.message => {}
        Err(error) => return Err(error),
    }
    let took = Clock.now().since(began);
    let AlarmResponse { alarms } = call(&mut connection, Rpc::Alarm, &[])?;
    if alarms.is_empty() {
        return Ok(took);
    }
    let names = alarms.iter().map(|member| match member.alarm {
        1 => "NOSPACE ",
        2 => "CORRUPT ",
        _ => "UNKNOWN ",
    });
    Err(CallError::Failed(format!("Active Alarm(s): {}", names.collect::<String>())))
}
