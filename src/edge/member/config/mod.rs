//! Converts flags, environment variables and the configuration file to a validated [`ServerConfig`].
//!
//! Owns: the tables of flags and subcommand arguments, and the rules for combining options. Each component of the
//! server has a section, a file here that reads its flags and builds its configuration.
//! Always true: an option that cannot be honoured prevents startup, with an error that names it. No option is
//! dropped silently. Properties of the machine are passed in as [`HostFacts`].
//! Not here: the files that options refer to, sockets, and log output.

mod access;
pub mod addresses;
pub mod arguments;
pub mod changeable;
pub mod cluster;
pub mod commands;
mod credentials;
pub mod discovery;
mod error;
mod file;
pub mod flags;
pub mod hints;
mod host;
mod ignored;
pub mod log;
pub mod options;
pub mod requests;
pub mod security;
pub mod sequencer;
pub mod settings;
pub mod storage;
pub mod threads;
pub mod traces;
pub mod values;
mod yaml;

use self::addresses::AddressConfig;
pub use self::addresses::{ListenTarget, ListenerConfig, PEER_URL_DEFAULT};
use self::cluster::ClusterConfig;
pub use self::cluster::{BootstrapConfig, have_same_urls};
use self::credentials::CredentialConfig;
use self::discovery::DiscoverySource;
pub use self::error::ConfigError;
use self::error::ConfigFindings;
pub use self::host::{HostFacts, HostResolver, first_address};
use self::options::{ConfigNotice, FlagOptions};
use self::requests::RequestConfig;
use self::security::SecurityConfig;
use self::sequencer::SequencerSettings;
use self::storage::StorageConfig;
use self::threads::ThreadConfig;
use self::traces::TraceConfig;
use etchd_platform::log::LogConfig;
use etchd_sequencer::node::RuntimeSettings;

/// The validated settings of the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerConfig {
    /// Where the server listens, and where others reach it.
    pub addresses: AddressConfig,
    /// This member and its cluster.
    pub cluster: ClusterConfig,
    /// The settings for passwords and tokens.
    pub credentials: CredentialConfig,
    /// The state of each feature gate (`--feature-gates`), in the order of [`GATES`](flags::GATES).
    pub gates: Vec<bool>,
    /// The logging settings.
    pub log: LogConfig,
    /// The settings of connections and requests.
    pub requests: RequestConfig,
    /// The settings for TLS.
    pub security: SecurityConfig,
    /// The settings for elections, membership changes and the replicated data.
    pub sequencer: SequencerSettings,
    /// Where the data is, and how it is written.
    pub storage: StorageConfig,
    /// The threads and their I/O backend.
    pub threads: ThreadConfig,
    /// Where to export traces, if tracing is enabled (`--enable-distributed-tracing`).
    pub traces: Option<TraceConfig>,
}

impl ServerConfig {
    /// The settings that can be changed while the server runs.
    pub fn settings(&self) -> RuntimeSettings {
        RuntimeSettings {
            log_level: self.log.level,
            quota_bytes: self.sequencer.quota_bytes,
            slow_apply: self.sequencer.slow_apply,
            slow_request: self.requests.slow_request,
            greedy_percent: self.requests.greedy_percent,
            auto_compaction: self.sequencer.auto_compaction,
            client_limits: self.requests.client_limits,
            access_log: self.requests.access_log,
        }
    }

    /// Validates the options, individually and in combination. Returns the configuration and the notices to log.
    ///
    /// # Errors
    ///
    /// Returns all errors.
    pub fn new(
        options: &FlagOptions,
        host: &HostFacts<'_>,
    ) -> Result<(ServerConfig, Vec<ConfigNotice>), Vec<ConfigError>> {
        let mut found = ConfigFindings::default();
        let log = log::read(options, &mut found);
        let storage = StorageConfig::new(options, &mut found.notices);
        let security = SecurityConfig::new(options, &storage.layout.data_dir, &mut found.notices);
        let security = found.accept(security);
        let credentials = CredentialConfig::new(options, &mut found.notices);
        let credentials = found.accept(credentials);
        let addresses = AddressConfig::new(options, security.as_ref(), host, &mut found);
        let source = found.accept(DiscoverySource::new(options));
        let sequencer = SequencerSettings::new(options, &mut found);
        let requests = RequestConfig::new(options, &mut found);
        let threads = ThreadConfig::new(options, host, &mut found);
        let traces = found.accept(TraceConfig::new(options));
        let (Some(security), Some(credentials), Some(source), Some(traces), []) =
            (security, credentials, source, traces, &found.errors[..])
        else {
            return Err(found.errors);
        };
        // This comes last, because it may need DNS lookups.
        let cluster = ClusterConfig::new(options, &addresses, source, host, &mut found.notices);
        let gates = options.gates();
        let config = ServerConfig {
            addresses,
            cluster,
            credentials,
            gates,
            log,
            requests,
            security,
            sequencer,
            storage,
            threads,
            traces,
        };
        Ok((config, found.notices))
    }
}

#[cfg(test)]
mod tests;
