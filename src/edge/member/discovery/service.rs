//! Finds the initial members through a discovery service: an etcd or etchd cluster in which the new members
//! register themselves.

use std::thread::sleep;
use std::time::Duration;

use crate::config::BootstrapConfig;
use crate::config::discovery::DiscoveryService;
use crate::start::StartError;
use etchd_consensus::cluster::registry::{self, DiscoveryRegistry, RegistrationState, SizeError};
use etchd_platform::grpc_client::{AuthenticatedConnection, OpenError};
use etchd_platform::tls;

/// Milliseconds between two requests for the list of registered members.
const POLL_MILLISECONDS: u64 = 500;
/// How often the retry backoff doubles before it stays constant. It starts at two seconds, as in etcd.
const PAUSE_DOUBLINGS_MAX: u32 = 7;

const RANGE: &str = "/etcdserverpb.KV/Range";
const PUT: &str = "/etcdserverpb.KV/Put";

/// Registers this member and waits for the others. The result has the form of `--initial-cluster`. An unreachable
/// service is retried forever, as in etcd.
///
/// # Errors
/// The cluster is full or wrongly registered, or the service rejects the login.
pub(super) fn join(service: &DiscoveryService, own: &BootstrapConfig) -> Result<String, StartError> {
    let registry = DiscoveryRegistry::new(&service.token, own.member_id);
    let member = own.own();
    let urls: Vec<String> = member.peer_urls.iter().map(|url| format!("{}={url}", member.name)).collect();
    let mut client = DiscoveryClient::new(service)?;
    let (mut has_come, mut known) = (false, None);
    loop {
        let size = client.send_request(RANGE, &registry.size_request(), |response| {
            registry::read_entries(response).ok()
        })?;
        let size = registry::size(&size).map_err(|error| size_error(&registry, error))?;
        let entries = client.send_request(RANGE, &registry.members_request(), |response| {
            registry::read_entries(response).ok()
        })?;
        let found = match registry.registration_state(entries, size) {
            RegistrationState::Complete(members) => return Ok(members),
            RegistrationState::Full => return Err(cluster_full_error()),
            RegistrationState::Ambiguous(name) => {
                let advice = "give each member a unique --name, and use a new --discovery-token".to_owned();
                return Err(join_error(&format!("two members are named {name:?}"), advice));
            }
            RegistrationState::Waiting(found) => found,
        };
        if !has_come {
            client.send_request(PUT, &registry.register_request(&urls.join(",")), |_| Some(()))?;
            has_come = true;
            continue;
        }
        if known != Some(found) {
            tracing::info!(
                cluster_size = size,
                found_peers = found,
                "waiting for peers from discovery service"
            );
            known = Some(found);
        }
        sleep(Duration::from_millis(POLL_MILLISECONDS));
    }
}

/// The startup error for a failure to join through the discovery service.
fn join_error(why: &str, advice: String) -> StartError {
    StartError::Other { what: format!("failed to join discovery cluster ({why})"), advice }
}

/// The startup error for a missing or invalid cluster size key in the discovery service.
fn size_error(registry: &DiscoveryRegistry, error: SizeError) -> StartError {
    let why = match error {
        SizeError::Missing => "discovery: size key not found",
        SizeError::Bad => "discovery: size key is bad",
    };
    let advice = format!(
        "set the expected cluster size in the discovery service: etcdctl put {} 3",
        registry.size_key()
    );
    join_error(why, advice)
}

fn cluster_full_error() -> StartError {
    join_error(
        "discovery: cluster is full",
        "do not reuse a --discovery-token: each new cluster needs its own; to add a member to an existing cluster, use \
         `etcdctl member add`"
            .to_owned(),
    )
}

/// Why a request failed.
enum RequestError {
    /// A later attempt may succeed.
    Transient(String),
    /// Later attempts would fail, too.
    Permanent(StartError),
}

/// Sends requests to the service, through any endpoint that responds.
struct DiscoveryClient<'a> {
    service: &'a DiscoveryService,
    tls: tls::TlsClient,
    connection: Option<AuthenticatedConnection>,
    failures: u32,
}

impl DiscoveryClient<'_> {
    fn new(service: &DiscoveryService) -> Result<DiscoveryClient<'_>, StartError> {
        let tls = tls::TlsClient::new(&service.access.security).map_err(|why| {
            join_error(&why, "check --discovery-cert, --discovery-key and --discovery-cacert".to_owned())
        })?;
        Ok(DiscoveryClient { service, tls, connection: None, failures: 0 })
    }

    /// Retries a request, with exponential backoff, until `read` can decode its response. Only a rejected login is
    /// an error.
    fn send_request<T>(
        &mut self,
        path: &str,
        request: &[u8],
        read: impl Fn(&[u8]) -> Option<T>,
    ) -> Result<T, StartError> {
        loop {
            let response = self.request_once(path, request).and_then(|response| {
                read(&response)
                    .ok_or_else(|| RequestError::Transient("cannot decode the response".to_owned()))
            });
            let why = match response {
                Ok(response) => {
                    self.failures = 0;
                    return Ok(response);
                }
                Err(RequestError::Permanent(error)) => return Err(error),
                Err(RequestError::Transient(why)) => why,
            };
            self.connection = None;
            let pause = Duration::from_secs(2 << self.failures);
            self.failures = (self.failures + 1).min(PAUSE_DOUBLINGS_MAX);
            tracing::warn!(reason = %why, backoff = ?pause, "retry connecting to discovery service");
            sleep(pause);
        }
    }

    /// Sends a request on the open connection. If there is none or it fails, the endpoints are tried in order.
    fn request_once(&mut self, path: &str, request: &[u8]) -> Result<Box<[u8]>, RequestError> {
        // Servers close long-lived connections, so reconnect without a backoff if this fails.
        if let Some(connection) = &mut self.connection
            && let Ok(response) = connection.call(path, request)
        {
            return response.map_err(|rejection| RequestError::Transient(rejection.text));
        }
        let mut reasons = Vec::new();
        for endpoint in &self.service.endpoints {
            let opened = AuthenticatedConnection::open(&self.service.access, &self.tls, endpoint)
                .map_err(classify_open_error);
            let response = opened.and_then(|mut connection| {
                let response = connection.call(path, request).map_err(RequestError::Transient)?;
                self.connection = Some(connection);
                response.map_err(|rejection| RequestError::Transient(rejection.text))
            });
            match response {
                Err(RequestError::Transient(why)) => reasons.push(format!("{endpoint}: {why}")),
                done => return done,
            }
        }
        Err(RequestError::Transient(reasons.join("; ")))
    }
}

fn classify_open_error(error: OpenError) -> RequestError {
    match error {
        OpenError::Failed(why) | OpenError::Tls(_, why) => RequestError::Transient(why),
        OpenError::LoginRejected(why) => {
            let advice = "check --discovery-user and --discovery-password".to_owned();
            RequestError::Permanent(join_error(&why, advice))
        }
    }
}
