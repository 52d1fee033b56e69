//! Queries a cluster for its [`ClusterSurvey`].

use std::thread;
use std::time::Duration;

use super::facts::{ClusterSurvey, ComparisonResult, MemberReport, SurveyedMember};
use etchd_platform::grpc_client::AuthenticatedConnection;
use etchd_platform::os::clock::Clock;
use etchd_state::api::codec::encode;
use etchd_state::api::requests::{MemberListRequest, RangeRequest};
use etchd_state::api::rpcs::Rpc;
use etchd_state::api::status::PERMISSION_DENIED;
use etchd_state::lease::digest_of;
use etchd_state::shadow::ShadowReport;
use etchd_state::usage::messages::ListedMember;
use etchd_tool::messages::{
    AuthStatusResponse, LeaseLeasesResponse, MemberListResponse, RangeResponse, StatusResponse,
};
use etchd_tool::remote::{CallError, RemoteServers, call, usable_urls};

/// How often to poll a member that is behind, and to compare leases and users.
const ATTEMPTS: usize = 10;
const PAUSE: Duration = Duration::from_millis(100);
/// The largest response, which is enough for the IDs of five million leases.
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// Managers that promote every learner, each with a key that it writes.
const MANAGERS: [(&str, &str); 2] = [("k3s", "k3s/apiaddresses"), ("RKE2", "rke2/apiaddresses")];

/// The voter that returned the member list.
struct FirstVoter<'a> {
    endpoint: &'a str,
    connection: AuthenticatedConnection,
    list: MemberListResponse,
    status: StatusResponse,
}

/// Gets the member list from the first endpoint that is a voter, then queries each member. If a shadow has caught
/// up, its leases and users are compared with that voter's.
///
/// # Errors
/// One line per endpoint, saying why it returned no list.
pub(crate) fn survey(servers: &RemoteServers) -> Result<ClusterSurvey, Vec<String>> {
    let mut failures = Vec::new();
    let mut first = servers.endpoints.iter().filter_map(|endpoint| {
        query_status_and_members(servers, endpoint)
            .map_err(|why| failures.push(format!("{endpoint}: {why}")))
            .ok()
    });
    let Some(FirstVoter { endpoint, mut connection, list, status }) = first.next() else {
        return Err(failures);
    };
    // Reuse the token: one login is enough, and a member without a leader could not serve one.
    let requester =
        SurveyClient { servers, token: connection.token().map(str::to_owned), committed: status.raft_index };
    let is_secure = connection.is_secure();
    let request = |listed: ListedMember| {
        // The advertised addresses may be unreachable from here, for example through a tunnel.
        let mut endpoints = usable_urls(&listed.client_urls, is_secure);
        endpoints.extend(servers.endpoints.iter().cloned());
        // Behind a load balancer, another member may respond at that endpoint next time.
        if listed.id == status.header.member_id {
            endpoints.insert(0, endpoint.to_owned());
        }
        SurveyedMember { response: requester.query_member(&listed, &endpoints), listed }
    };
    let mut members: Vec<SurveyedMember> = thread::scope(|scope| {
        let threads: Vec<_> =
            list.members.into_iter().map(|listed| scope.spawn(|| request(listed))).collect();
        threads.into_iter().map(|thread| thread.join().expect("asking does not panic")).collect()
    });
    members.sort_by_key(|member| (!member.has_run(), member.listed.name.clone(), member.listed.id));
    let managers =
        MANAGERS.into_iter().filter(|(_, key)| has_key(&mut connection, key)).map(|(name, _)| name).collect();
    let (leases, users) = (ComparisonResult::Unknown, ComparisonResult::Unknown);
    let has_users =
        call::<AuthStatusResponse>(&mut connection, Rpc::AuthStatus, &[]).map_or(true, |it| it.enabled);
    let now = Clock.unix_time().as_secs();
    let mut facts = ClusterSurvey { members, leader: status.leader, managers, leases, users, has_users, now };
    let shadow =
        facts.shadow().and_then(|(shadow, _)| shadow.response.as_ref().ok()).filter(|it| !it.is_behind);
    if let Some(mut shadow) = shadow.and_then(|shadow| requester.connect(&shadow.endpoint).ok()) {
        connection.set_response_bytes_max(RESPONSE_BYTES_MAX);
        facts.leases = compare(|| {
            let theirs: LeaseLeasesResponse = call(&mut connection, Rpc::LeaseLeases, &[])?;
            Ok((
                digest_of(theirs.leases.iter().map(|lease| lease.id)),
                query_shadow_report(&mut shadow)?.leases_digest,
            ))
        });
        facts.users = compare(|| {
            let theirs: AuthStatusResponse = call(&mut connection, Rpc::AuthStatus, &[])?;
            Ok((theirs.auth_revision, query_shadow_report(&mut shadow)?.auth_revision))
        });
    }
    Ok(facts)
}

/// Reads an endpoint's status and member list.
fn query_status_and_members<'a>(
    servers: &RemoteServers,
    endpoint: &'a str,
) -> Result<FirstVoter<'a>, CallError> {
    let mut connection = servers.connect(endpoint).map_err(CallError::Failed)?;
    let status: StatusResponse = call(&mut connection, Rpc::Status, &[])?;
    // Without a leader only the member's local list can be read, which is enough for a diagnosis.
    let request = MemberListRequest { linearizable: status.leader != 0 };
    let list = call(&mut connection, Rpc::MemberList, &encode(&request))?;
    Ok(FirstVoter { endpoint, connection, list, status })
}

/// Queries individual members.
struct SurveyClient<'a> {
    servers: &'a RemoteServers,
    token: Option<String>,
    /// The commit index when the survey began.
    committed: u64,
}

impl SurveyClient<'_> {
    fn connect(&self, endpoint: &str) -> Result<AuthenticatedConnection, String> {
        self.servers.connect_with_token(endpoint, self.token.clone())
    }

    /// Returns the report from the first endpoint that reaches this member, or else the first error.
    fn query_member(&self, listed: &ListedMember, endpoints: &[String]) -> Result<MemberReport, String> {
        // A wrong member list can lack the addresses of a running member, so the given endpoints are still tried.
        let mut failure = listed.client_urls.is_empty().then(|| "it has not started".to_owned());
        for endpoint in endpoints {
            match self.query_endpoint(endpoint, listed.id) {
                Ok(response) => return Ok(response),
                Err(why) => drop(failure.get_or_insert(format!("{endpoint}: {why}"))),
            }
        }
        Err(failure.unwrap_or_default())
    }

    /// Surveys the member `id`, after waiting briefly for it to catch up. Fails if another member responds there.
    fn query_endpoint(&self, endpoint: &str, id: u64) -> Result<MemberReport, CallError> {
        let mut connection = self.connect(endpoint).map_err(CallError::Failed)?;
        let mut status = || call::<StatusResponse>(&mut connection, Rpc::Status, &[]);
        let mut last = status();
        for _ in 0..ATTEMPTS {
            match &last {
                Ok(status) if status.header.member_id != id => {
                    let why =
                        "another member responds at that address; add this member's address to --endpoints";
                    return Err(CallError::Failed(why.to_owned()));
                }
                Ok(status) if status.raft_applied_index >= self.committed => break,
                // A member that is behind may not know the token yet.
                Ok(_) | Err(CallError::Rejected(_)) => thread::sleep(PAUSE),
                Err(_) => break,
            }
            last = status();
        }
        let status = last?;
        let report = match query_shadow_report(&mut connection) {
            Err(CallError::Unimplemented) => None,
            other => Some(other?),
        };
        let list = match &report {
            Some(report) if !report.members.is_empty() => Some(report.members.clone()),
            _ => call::<MemberListResponse>(&mut connection, Rpc::MemberList, &[]).ok().map(|it| it.members),
        };
        let is_behind = status.raft_applied_index < self.committed;
        let serves = !status.is_learner && status.leader != 0 && !is_behind;
        let rejection = serves.then(|| self.read_as_client(endpoint).err()).flatten();
        Ok(MemberReport { endpoint: endpoint.to_owned(), status, report, is_behind, list, rejection })
    }

    /// Logs in and reads, as `etcdctl endpoint health` does. A member can report its status and still reject every
    /// token.
    fn read_as_client(&self, endpoint: &str) -> Result<(), String> {
        let request = RangeRequest { key: "health".into(), ..RangeRequest::default() };
        match call::<RangeResponse>(&mut self.servers.connect(endpoint)?, Rpc::Range, &encode(&request)) {
            Err(CallError::Rejected(rejection)) if rejection.text == PERMISSION_DENIED.message => Ok(()),
            response => response.map(drop).map_err(|why| why.to_string()),
        }
    }
}

fn query_shadow_report(connection: &mut AuthenticatedConnection) -> Result<ShadowReport, CallError> {
    call(connection, Rpc::ShadowReport, &[])
}

/// True if a serializable read succeeds and finds `key`.
fn has_key(connection: &mut AuthenticatedConnection, key: &'static str) -> bool {
    let request =
        RangeRequest { key: key.into(), serializable: true, keys_only: true, ..RangeRequest::default() };
    call::<RangeResponse>(connection, Rpc::Range, &encode(&request)).is_ok_and(|found| !found.kvs.is_empty())
}

/// Compares two numbers that can't be read atomically, by calling `read` up to `ATTEMPTS` times. Returns `Equal` if
/// they ever match, `Different` if every attempt gives the same unequal pair, and otherwise `Unknown`.
pub(super) fn compare(mut read: impl FnMut() -> Result<(u64, u64), CallError>) -> ComparisonResult {
    let mut pairs = Vec::new();
    while pairs.len() < ATTEMPTS {
        match read() {
            Ok((theirs, own)) if theirs == own => return ComparisonResult::Equal,
            Ok(pair) => pairs.push(pair),
            Err(_) => return ComparisonResult::Unknown,
        }
        thread::sleep(PAUSE);
    }
    if pairs.iter().all(|pair| *pair == pairs[0]) {
        ComparisonResult::Different
    } else {
        ComparisonResult::Unknown
    }
}
