//! Finds the TLS settings with which a member would lose its peers or its clients.
//!
//! They fail `--check` and prevent a takeover. An ordinary start only logs them, because a member's own CA file
//! may lack its CA in the middle of a rotation. The exception is an unreadable CRL, which locks everyone out.

use crate::config::ServerConfig;
use crate::config::security::TlsConfig;
use crate::import;
use crate::start::StartError;
use etchd_consensus::cluster::urls;
use etchd_platform::tls::{self, TlsSettings};

/// A reason why connections to or from this member would fail.
#[derive(Debug)]
pub struct TlsProblem {
    /// The setting and the cause.
    pub what: String,
    /// What the operator can do.
    pub advice: &'static str,
    /// Whom it affects.
    pub scope: ProblemScope,
}

/// Whom a [`TlsProblem`] affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProblemScope {
    /// The member does not start.
    Startup,
    /// Clients cannot connect.
    Clients,
    /// Other members cannot connect, which does not matter to a member that has none.
    Peers,
}

impl From<TlsProblem> for StartError {
    fn from(obstacle: TlsProblem) -> StartError {
        StartError::Preflight { what: obstacle.what, advice: obstacle.advice.to_owned() }
    }
}

/// Lists the TLS problems that block a takeover of etcd's data. This only reads files.
pub fn takeover_obstacles(config: &ServerConfig) -> Vec<TlsProblem> {
    let mut found = Vec::new();
    for (flag, settings) in
        [("client-crl-file", client_settings(config)), ("peer-crl-file", peer_settings(config))]
    {
        if let Some(settings @ TlsSettings { revoked: Some(path), .. }) = settings
            && let Err(error) = tls::check_crl(settings)
        {
            found.push(TlsProblem {
                what: format!(
                    "--{flag} {} is not usable, so every certificate would be rejected: {error}",
                    path.display()
                ),
                advice: "provide a CRL in DER or PEM format that this user can read, or remove the setting",
                scope: ProblemScope::Startup,
            });
        }
    }
    for (flag, settings, scope) in [
        ("trusted-ca-file", client_settings(config), ProblemScope::Clients),
        ("peer-trusted-ca-file", peer_settings(config), ProblemScope::Peers),
    ] {
        found.extend(settings.and_then(tls::lacks_usable_ca).map(|(path, cause)| TlsProblem {
            what: format!(
                "--{flag} {} has no usable CA, so every certificate would be rejected: {cause}",
                path.display()
            ),
            advice: "provide the CA's certificate as a PEM file",
            scope,
        }));
    }
    for (path, error) in peer_settings(config).map(tls::rejected_by_peers).unwrap_or_default() {
        found.push(TlsProblem {
            what: format!(
                "peers with this member's TLS settings would reject its certificate {}: {error}",
                path.display()
            ),
            advice: "reissue the certificate for both server and client authentication, append its intermediates to \
                     it, or add its CA to --peer-trusted-ca-file",
            scope: ProblemScope::Peers,
        });
    }
    let addresses = &config.addresses;
    for (urls, scope) in [
        (&addresses.advertise_peer_urls, ProblemScope::Peers),
        (&addresses.advertise_client_urls, ProblemScope::Clients),
    ] {
        found.extend(urls.iter().filter(|url| tls::has_invalid_server_name(url)).map(|url| TlsProblem {
            what: format!(
                "etcd members and clients could not connect to {url}, because etchd rejects a TLS server name that is \
                 not a valid DNS name"
            ),
            advice: "advertise an IP address that the certificate lists, or a name whose last label is not a number \
                     and whose labels do not end in a hyphen; change a peer URL with `etcdctl member update` first",
            scope,
        }));
    }
    found
}

/// Logs the TLS problems, before the member listens or changes its data.
///
/// # Errors
/// The first obstacle that prevents this start.
pub(crate) fn check_start(config: &ServerConfig, is_takeover: bool) -> Result<(), StartError> {
    for warning in unusable_ca_warnings(config) {
        tracing::warn!("{warning}");
    }
    let (fatal, others): (Vec<_>, Vec<_>) =
        takeover_obstacles(config).into_iter().partition(|it| match it.scope {
            ProblemScope::Startup => true,
            ProblemScope::Clients => is_takeover,
            ProblemScope::Peers => is_takeover && !is_alone(config),
        });
    let mut fatal = fatal.into_iter();
    let first = fatal.next();
    for TlsProblem { what, advice, .. } in others.into_iter().chain(fatal) {
        tracing::warn!(error = what, what_to_do = advice, "some TLS connections will fail");
    }
    first.map_or(Ok(()), |obstacle| Err(obstacle.into()))
}

/// True if the member will have no peers: `--force-new-cluster` drops them, or it takes over a single-member etcd.
pub(crate) fn is_alone(config: &ServerConfig) -> bool {
    config.cluster.force_new_cluster || import::etcd_member_count(&config.storage.layout) == Some(1)
}

/// Returns a warning for each unusable trusted CA. This is not fatal: the other CAs in the file may suffice.
pub(crate) fn unusable_ca_warnings(config: &ServerConfig) -> Vec<String> {
    let mut found = Vec::new();
    for (flag, settings) in
        [("trusted-ca-file", client_settings(config)), ("peer-trusted-ca-file", peer_settings(config))]
    {
        found.extend(settings.map(tls::unusable_cas).unwrap_or_default().into_iter().map(|(position, reason)| {
            format!("--{flag}: certificate {position} is not usable as a CA, so those that it signed are rejected: {reason}")
        }));
    }
    found
}

/// The operator's client TLS settings, if any client listener uses TLS.
fn client_settings(config: &ServerConfig) -> Option<&TlsSettings> {
    let is_used =
        config.addresses.listen_client.iter().any(|listen| listen.spoken != tls::ListenerSecurity::Plain);
    operator_provided_settings(config.security.clients.as_ref()).filter(|_| is_used)
}

/// The operator's peer TLS settings, if any peer listener uses TLS.
fn peer_settings(config: &ServerConfig) -> Option<&TlsSettings> {
    let is_used = config.addresses.listen_peer_urls.iter().any(|url| urls::is_secure(url));
    operator_provided_settings(config.security.peers.as_ref()).filter(|_| is_used)
}

/// The TLS settings that the operator provided. `None` without TLS, or for an auto-generated certificate, which is
/// never verified.
fn operator_provided_settings(tls: Option<&TlsConfig>) -> Option<&TlsSettings> {
    tls.filter(|tls| tls.generated.is_none()).map(|tls| &tls.settings)
}
