//! Listeners, their TLS certificates, and the JWT keys.
//!
//! Owns: the listeners until the first core takes them, and the files of certificates and keys.
//! Always true: a server that can't bind its addresses or read these files does not start.
//! Not here: the connections of a server that is ready.

pub(crate) mod held;
mod unready;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use self::unready::StandIn;
pub(crate) use self::unready::{NoopWaker, while_unready};
use crate::config::security::{GeneratedCertificate, TlsConfig};
use crate::config::{ListenTarget, ListenerConfig, ServerConfig};
use crate::start::{CLIENT_ADDRESS, StartError};
use etchd_clients::front::ListenerRole;
use etchd_platform::log;
use etchd_platform::net::{self, ListenAddress, ListenError, Listener};
use etchd_platform::os::clock::Clock;
use etchd_platform::os::system;
use etchd_platform::tls::{self, TlsSettings};
use etchd_state::api::availability::{Availability, Condition};
use etchd_state::credentials::jwt::{self, Jwt};
use etchd_stdx::limits;

/// How long to retry a bind, because a killed process holds its addresses for a few more milliseconds.
const BIND_TIMEOUT: Duration = Duration::from_millis(limits::shard::BIND_RETRY_MILLISECONDS);

/// The listeners, certificates and keys that must be available before the first client connects.
pub(crate) struct ClientListeners {
    pub listeners: Vec<Listener>,
    /// The settings for TLS with clients, or `None` if clients do not use TLS.
    server: Option<Arc<tls::TlsServer>>,
    /// The settings for TLS with other members, or `None` if there is no certificate.
    pub members: Option<tls::PeerTls>,
    /// The JWT keys, or `None` with simple tokens.
    pub jwt: Option<Arc<Jwt>>,
    pub connections_max: u64,
    /// Responds on the metrics-only listeners until it is dropped. `None` if there are none.
    monitoring: Option<StandIn>,
    /// Rejects all other clients' requests until it is dropped. With `None`, clients wait until the server is
    /// ready.
    pub rejecting: Option<StandIn>,
    /// The condition that both stand-ins report.
    reason: Condition,
}

fn is_metrics_only(serves: ListenerRole) -> bool {
    serves == ListenerRole::Metrics
}

impl ClientListeners {
    /// Binds the addresses, reads the certificates and keys, and starts responding to monitoring. Clients are
    /// rejected because of `rejection` if there is one, and wait otherwise.
    pub(crate) fn open(
        config: &ServerConfig,
        connections_max: u64,
        rejection: Option<Condition>,
    ) -> Result<ClientListeners, StartError> {
        let targets = config.addresses.listen_client.iter().map(|listen| &listen.target);
        let listeners = listen(targets, CLIENT_ADDRESS, config.addresses.shares_ports)?;
        let members = load_peer_tls(config)?;
        let (server, jwt) = (tls_server(config)?, load_jwt_keys(config)?);
        let mut listener_set = ClientListeners {
            listeners,
            server,
            members,
            jwt,
            connections_max,
            monitoring: None,
            rejecting: None,
            reason: Condition::Starting,
        };
        match rejection {
            Some(reason) => listener_set.reject_all(config, reason)?,
            None => {
                let starting = Condition::Starting.into();
                listener_set.monitoring = StandIn::start(&listener_set, config, starting, is_metrics_only)?;
            }
        }
        Ok(listener_set)
    }

    /// From now on, rejects clients with `reason`, and reports it on the metrics-only listeners.
    pub(crate) fn reject_all(&mut self, config: &ServerConfig, reason: Condition) -> Result<(), StartError> {
        if std::mem::replace(&mut self.reason, reason) != reason {
            // Stop the old threads first, because they reset the shared sockets to blocking mode on exit.
            (self.monitoring, self.rejecting) = (None, None);
            let why = Availability::from(Condition::Starting).with(reason, true);
            self.monitoring = StandIn::start(self, config, why, is_metrics_only)?;
            self.rejecting = StandIn::start(self, config, why, |serves| !is_metrics_only(serves))?;
        }
        Ok(())
    }

    /// Takes the metrics-only listeners, which come first, from their stand-in.
    pub(crate) fn take_monitoring(&mut self, config: &ServerConfig) -> Vec<Listener> {
        self.monitoring = None;
        let count = config.addresses.listen_client.iter().filter(|it| is_metrics_only(it.serves)).count();
        self.listeners.drain(..count).collect()
    }

    /// Takes the other listeners from their stand-in, if they have one.
    pub(crate) fn into_listeners(self) -> Vec<Listener> {
        self.listeners
    }

    /// Starts the TLS handshake threads, if clients use TLS.
    pub(crate) fn handshakes(&self, config: &ServerConfig) -> Result<Option<tls::ShardTls>, StartError> {
        let Some(server) = &self.server else { return Ok(None) };
        let threads = config.threads.cores.min(limits::tls::THREADS_MAX);
        let listeners = config.addresses.listen_client.iter().map(|listen| listen.spoken).collect();
        handshakes("client", server, threads, config.threads.shards, listeners).map(Some)
    }
}

/// The number of connections that the open file limit allows. Like Go's runtime, this first raises the soft limit
/// to the hard limit.
pub fn connections_max(config: &ServerConfig) -> Result<u64, StartError> {
    let limit = system::raised_descriptor_limit().map_err(|error| StartError::Other {
        what: format!("cannot read the open file limit: {error}"),
        advice: "allow the prlimit64 system call".to_owned(),
    })?;
    let reserved = limits::shard::RESERVED_DESCRIPTORS + config.threads.extra_descriptors();
    net::connections_max(limit, reserved).ok_or(StartError::FewDescriptors { limit, reserved })
}

/// Binds addresses, or reuses the listeners that systemd kept open. Retries for a while if an address is in use.
/// With `shares_ports`, other processes may listen on them too. `flags` are the command-line flags that an error
/// advises changing.
pub(crate) fn listen<'a>(
    targets: impl Iterator<Item = &'a ListenTarget>,
    flags: &'static str,
    shares_ports: bool,
) -> Result<Vec<Listener>, StartError> {
    let bind = |address: &ListenAddress| {
        held::take(address).map_or_else(|| bind_with_retries(address, shares_ports), Ok)
    };
    let mut listeners = Vec::new();
    for target in targets {
        let address = address_of(target);
        let bound = bind(&address).or_else(|error| match (target, &error) {
            // The machine has no IPv6.
            (ListenTarget::TcpAny(port), ListenError { error: reason, .. })
                if reason.kind() != std::io::ErrorKind::AddrInUse =>
            {
                bind(&ListenAddress::Tcp((std::net::Ipv4Addr::UNSPECIFIED, *port).into()))
            }
            _ => Err(error),
        });
        listeners.push(bound.map_err(|failed| address_error(failed, flags))?);
    }
    Ok(listeners)
}

/// Binds an address with retries. On a terminal, a noticeable wait is logged.
fn bind_with_retries(address: &ListenAddress, shares_ports: bool) -> Result<Listener, ListenError> {
    const UNNOTICED: Duration = Duration::from_millis(100);
    match Listener::bind_within(address, shares_ports, UNNOTICED) {
        Err(failed) if failed.error.kind() == std::io::ErrorKind::AddrInUse => {
            if log::is_human_readable() {
                let seconds = BIND_TIMEOUT.as_secs();
                tracing::info!("{address} is in use; waiting up to {seconds} seconds for it to become free");
            }
            Listener::bind_within(address, shares_ports, BIND_TIMEOUT - UNNOTICED)
        }
        other => other,
    }
}

/// The startup error for a failed bind. `flags` are the command-line flags that it advises changing.
fn address_error(failed: ListenError, flags: &'static str) -> StartError {
    let address = match failed.address {
        ListenAddress::Tcp(address) => address.to_string(),
        ListenAddress::Unix(path) => path.display().to_string(),
    };
    match failed.error {
        error if error.kind() == std::io::ErrorKind::AddrInUse => StartError::AddressInUse { address, flags },
        error => StartError::Address { address, flags, error },
    }
}

/// Reads the settings for TLS with clients, if there is a certificate and an address that uses TLS. As with
/// etcd, the files are not read otherwise.
fn tls_server(config: &ServerConfig) -> Result<Option<Arc<tls::TlsServer>>, StartError> {
    let is_secure =
        config.addresses.listen_client.iter().any(|listen| listen.spoken != tls::ListenerSecurity::Plain);
    let Some(clients) = config.security.clients.as_ref().filter(|_| is_secure) else { return Ok(None) };
    // etcd leaves this check to Go's HTTP/2 server, which it sets up only for these listeners.
    let is_checked = |listen: &ListenerConfig| {
        listen.spoken != tls::ListenerSecurity::Plain
            && matches!(listen.serves, ListenerRole::Clients | ListenerRole::Http)
    };
    if config.addresses.listen_client.iter().any(is_checked) {
        tls::check_suites(&clients.settings.suites).map_err(unusable_suites)?;
    }

    generate_certificate(clients)?;
    tls::TlsServer::new(&clients.settings).map(|server| Some(Arc::new(server))).map_err(unusable_files(""))
}

/// Loads the TLS configuration for peers, and generates its certificate with auto TLS. `None` without a
/// certificate. The files must be valid even if no address uses TLS.
fn load_peer_tls(config: &ServerConfig) -> Result<Option<tls::PeerTls>, StartError> {
    let Some(peers) = &config.security.peers else { return Ok(None) };
    generate_certificate(peers)?;
    tls::PeerTls::new(&peers.settings, peers.generated.is_some()).map(Some).map_err(unusable_files("peer-"))
}

/// Reads the peer TLS settings without generating a certificate. `None` if there are none or they are unusable.
pub(crate) fn existing_peer_tls(config: &ServerConfig) -> Option<tls::PeerTls> {
    let peers = config.security.peers.as_ref()?;
    tls::PeerTls::new(&peers.settings, peers.generated.is_some()).ok()
}

/// The startup error for an invalid `--cipher-suites`.
fn unusable_suites(what: String) -> StartError {
    StartError::Other { what, advice: "correct --cipher-suites, or remove it to use the defaults".to_owned() }
}

/// The startup error for a certificate, key or CA file that cannot be loaded. `prefix` is that of their flags.
fn unusable_files(prefix: &str) -> impl FnOnce(String) -> StartError {
    move |what| StartError::Other {
        what,
        advice: format!(
            "provide a certificate (--{prefix}cert-file), its matching key (--{prefix}key-file) and any CAs \
             (--{prefix}trusted-ca-file) as PEM files that this user can read"
        ),
    }
}

/// Generates a self-signed certificate, if auto TLS is enabled.
fn generate_certificate(tls: &TlsConfig) -> Result<(), StartError> {
    let Some(GeneratedCertificate { hosts, years }) = &tls.generated else { return Ok(()) };
    let TlsSettings { certificate, key, .. } = &tls.settings;
    let directory = certificate.parent().unwrap_or(certificate).to_owned();
    tls::generate(certificate, key, hosts, *years, Clock.unix_time()).map_err(|error| StartError::Data {
        doing: "generate a certificate in",
        path: directory,
        error,
    })
}

/// Loads the JWT keys, if JWTs are configured.
fn load_jwt_keys(config: &ServerConfig) -> Result<Option<Arc<Jwt>>, StartError> {
    let Some(signed) = &config.credentials.signed else { return Ok(None) };
    let unusable = |what: String| StartError::Other {
        what: format!("--auth-token: {what}"),
        advice: "specify the signing method, and provide its keys as PEM files that this user can read"
            .to_owned(),
    };
    let read = |path: &Option<PathBuf>| {
        let Some(path) = path else { return Ok(Vec::new()) };
        std::fs::read(path).map_err(|error| unusable(format!("{}: {error}", path.display())))
    };
    let options = jwt::JwtOptions {
        method: &signed.method,
        public_key: &read(&signed.public_key)?,
        private_key: &read(&signed.private_key)?,
        ttl_seconds: signed.ttl_seconds,
    };
    Jwt::new(&options).map(|jwt| Some(Arc::new(jwt))).map_err(|error| unusable(error.to_string()))
}

/// Reads the certificates and keys as startup does, and reports the result for each. Certificates that startup
/// would generate are skipped.
pub(crate) fn check_files(config: &ServerConfig, report: &mut dyn FnMut(Result<String, String>)) {
    let is_there = |tls: &Option<TlsConfig>| tls.as_ref().is_some_and(|tls| tls.generated.is_none());
    let mut check = |what: &str, is_used: Result<bool, StartError>| match is_used {
        Ok(true) => report(Ok(format!("{what} is usable"))),
        Ok(false) => {}
        Err(error) => report(Err(format!("{what} is not usable: {error}"))),
    };
    if is_there(&config.security.clients) {
        check("the server certificate", tls_server(config).map(|used| used.is_some()));
    }
    if is_there(&config.security.peers) {
        check("the peer certificate", load_peer_tls(config).map(|used| used.is_some()));
    }
    check("the JWT key", load_jwt_keys(config).map(|used| used.is_some()));
}

/// Checks whether startup could bind its addresses, and reports the result for each.
pub(crate) fn check_addresses(config: &ServerConfig, report: &mut dyn FnMut(Result<String, String>)) {
    let clients = config.addresses.listen_client.iter().map(|listen| listen.target.clone());
    let peers =
        config.addresses.listen_peers(&config.security).map_err(|error| report(Err(error.to_string())));
    let peers = peers.into_iter().flatten().map(|(target, _)| target);
    for address in clients.chain(peers).map(|target| address_of(&target)) {
        let result = net::try_address(&address, config.addresses.shares_ports);
        report(result.map(|()| format!("{address} is free")).map_err(|error| error.to_string()));
    }
}

/// The addresses at which clients are served.
pub(crate) fn client_addresses(config: &ServerConfig) -> Vec<ListenAddress> {
    config.addresses.listen_client.iter().map(|listen| address_of(&listen.target)).collect()
}

/// The socket address to bind. The wildcard becomes `[::]`.
fn address_of(target: &ListenTarget) -> ListenAddress {
    match target {
        ListenTarget::Tcp(address) => ListenAddress::Tcp(*address),
        ListenTarget::TcpAny(port) => ListenAddress::Tcp((std::net::Ipv6Addr::UNSPECIFIED, *port).into()),
        ListenTarget::Unix(path) => ListenAddress::Unix(path.clone()),
    }
}

/// Starts the TLS handshake threads for these listeners. `shards` is the number of shards that own the connections.
/// `endpoint` is `client` or `peer`.
pub(crate) fn handshakes(
    endpoint: &'static str,
    server: &Arc<tls::TlsServer>,
    threads: usize,
    shards: usize,
    listeners: Arc<[tls::ListenerSecurity]>,
) -> Result<tls::ShardTls, StartError> {
    let threads =
        tls::HandshakeThreads::start(server, threads, shards).map_err(|error| StartError::Other {
            what: format!("cannot start the TLS handshake threads: {error}"),
            advice: "raise the process limit".to_owned(),
        })?;
    Ok(tls::ShardTls { endpoint, listeners, threads })
}
