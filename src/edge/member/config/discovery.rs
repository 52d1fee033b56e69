//! How a new member discovers its peers if no flag lists them.

use std::path::PathBuf;
use std::time::Duration;

use super::cluster::INITIAL_CLUSTER_DEFAULT;
use super::options::FlagOptions;
use super::{BootstrapConfig, ConfigError};
use etchd_platform::grpc_client::{ClientOptions, LoginCredentials};
use etchd_platform::tls::ClientSettings;

/// Where to discover the initial members, and how this member describes itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscoveryConfig {
    /// The discovery service or DNS records that list the members.
    pub source: DiscoverySource,
    /// A cluster that consists only of this member.
    pub own: BootstrapConfig,
}

/// The source of the initial member list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiscoverySource {
    /// DNS SRV records.
    Records {
        /// The domain (`--discovery-srv`).
        domain: String,
        /// The suffix of the record names (`--discovery-srv-name`).
        suffix: String,
    },
    /// A discovery service.
    Service(DiscoveryService),
}

/// The settings of a discovery service, from the flags that begin with `--discovery-`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscoveryService {
    /// The name of the new cluster at the service (`token`).
    pub token: String,
    /// The addresses of the service (`endpoints`), any of which can be used.
    pub endpoints: Vec<String>,
    /// How the service is reached: `dial-timeout`, `request-timeout`, `user`, `password`, `cert`, `key`,
    /// `cacert` and `insecure-skip-tls-verify`. TLS is used for endpoints without a scheme if one of the
    /// settings for TLS is given, or with `insecure-transport=false`.
    pub access: ClientOptions,
}

impl DiscoverySource {
    /// Reads the flags. Returns `None` if discovery is not used.
    ///
    /// # Errors
    /// Returns an error with etcd's text if the flags contradict each other.
    pub fn new(options: &FlagOptions) -> Result<Option<DiscoverySource>, ConfigError> {
        let domain = options.text("discovery-srv");
        let token = options.text("discovery-token");
        let mut endpoints: Vec<String> = Vec::new();
        if options.is_set("discovery-endpoints") {
            let text = options.text("discovery-endpoints");
            endpoints.extend(text.split(',').map(|endpoint| endpoint.trim().to_owned()));
        }
        let members = options.text("initial-cluster");
        let is_default = !options.is_set("initial-cluster")
            || options.is_from_file() && members == INITIAL_CLUSTER_DEFAULT;
        let names_members = !is_default && !members.is_empty();
        let ways = [names_members, !domain.is_empty(), !endpoints.is_empty()];
        if ways.into_iter().filter(|is_given| *is_given).count() > 1 {
            return Err(ConfigError(
                "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \"discovery-endpoints\" or \
                 \"discovery-srv\""
                    .to_owned(),
            ));
        }
        if token.is_empty() != endpoints.is_empty() {
            return Err(ConfigError(
                "both --discovery-token and --discovery-endpoints must be set".to_owned(),
            ));
        }
        if endpoints.iter().any(String::is_empty) {
            return Err(ConfigError("--discovery-endpoints must not contain empty endpoints".to_owned()));
        }
        Ok(match (domain.is_empty(), endpoints.is_empty()) {
            (false, _) => {
                Some(DiscoverySource::Records { domain, suffix: options.text("discovery-srv-name") })
            }
            (true, false) => Some(DiscoverySource::Service(DiscoveryService::new(options, token, endpoints))),
            (true, true) => None,
        })
    }
}

impl DiscoveryService {
    fn new(options: &FlagOptions, token: String, endpoints: Vec<String>) -> DiscoveryService {
        let path = |name: &str| PathBuf::from(options.text(name));
        let security = ClientSettings {
            identity: [path("discovery-cert"), path("discovery-key")],
            ca_file: Some(path("discovery-cacert")).filter(|path| !path.as_os_str().is_empty()),
            trusts_all: options.bool("discovery-insecure-skip-tls-verify"),
        };
        let is_secure =
            security != ClientSettings::default() || !options.bool("discovery-insecure-transport");
        let (user, password) = (options.text("discovery-user"), options.text("discovery-password"));
        // The user and the password can be given in one flag, as for etcdctl. etcd's help says so, too.
        let (user, password) = match user.split_once(':').filter(|_| password.is_empty()) {
            Some((user, password)) => (user.to_owned(), password.to_owned()),
            None => (user, password),
        };
        let has_both = !user.is_empty() && !password.is_empty();
        DiscoveryService {
            token,
            endpoints,
            access: ClientOptions {
                dial_timeout: options
                    .positive_duration("discovery-dial-timeout")
                    .unwrap_or(Duration::from_secs(2)),
                request_timeout: options
                    .positive_duration("discovery-request-timeout")
                    .unwrap_or(Duration::from_secs(5)),
                login: has_both.then_some(LoginCredentials { user, password }),
                security,
                is_secure,
            },
        }
    }
}
