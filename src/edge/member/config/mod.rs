//! Converts flags, environment variables and the configuration file to a validated [`Config`].
//!
//! Owns: the tables of flags and subcommand arguments, and the rules for combining options. Each component of the
//! server has a section, a file here that reads its flags and builds its configuration.
//! Always true: an option that cannot be honoured prevents startup, with an error that names it. No option is
//! dropped silently. Properties of the machine are passed in as [`Host`].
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

use self::addresses::Addresses;
pub use self::addresses::{Listen, ListenTarget, PEER_URL_DEFAULT};
use self::cluster::Cluster;
pub use self::cluster::{Bootstrap, have_same_urls};
use self::credentials::Credentials;
use self::discovery::Source;
pub use self::error::ConfigError;
use self::error::Findings;
pub use self::host::{Host, Resolve, first_address};
use self::options::{Notice, Options};
use self::requests::Requests;
use self::security::Security;
use self::sequencer::Sequencer;
use self::storage::Storage;
use self::threads::Threads;
use self::traces::Traces;
use etchd_platform::log::LogConfig;
use etchd_sequencer::node::Settings;

/// The validated settings of the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Where the server listens, and where others reach it.
    pub addresses: Addresses,
    /// This member and its cluster.
    pub cluster: Cluster,
    /// The settings for passwords and tokens.
    pub credentials: Credentials,
    /// The state of each feature gate (`--feature-gates`), in the order of [`GATES`](flags::GATES).
    pub gates: Vec<bool>,
    /// The logging settings.
    pub log: LogConfig,
    /// The settings of connections and requests.
    pub requests: Requests,
    /// The settings for TLS.
    pub security: Security,
    /// The settings for elections, membership changes and the replicated data.
    pub sequencer: Sequencer,
    /// Where the data is, and how it is written.
    pub storage: Storage,
    /// The threads and their I/O backend.
    pub threads: Threads,
    /// Where to export traces, if tracing is enabled (`--enable-distributed-tracing`).
    pub traces: Option<Traces>,
}

impl Config {
    /// The settings that can be changed while the server runs.
    pub fn settings(&self) -> Settings {
        Settings {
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

    /// Validates the options, individually and in combination.
    ///
    /// # Errors
    ///
    /// Returns all errors.
    pub fn new(options: &Options, host: &Host<'_>) -> Result<(Config, Vec<Notice>), Vec<ConfigError>> {
        let mut found = Findings::default();
        let log = log::read(options, &mut found);
        let storage = Storage::new(options, &mut found.notices);
        let security = Security::new(options, &storage.layout.data_dir, &mut found.notices);
        let security = found.accept(security);
        let credentials = Credentials::new(options, &mut found.notices);
        let credentials = found.accept(credentials);
        let addresses = Addresses::new(options, security.as_ref(), host, &mut found);
        let source = found.accept(Source::new(options));
        let sequencer = Sequencer::new(options, &mut found);
        let requests = Requests::new(options, &mut found);
        let threads = Threads::new(options, host, &mut found);
        let traces = found.accept(Traces::new(options));
        let (Some(security), Some(credentials), Some(source), Some(traces), []) =
            (security, credentials, source, traces, &found.errors[..])
        else {
            return Err(found.errors);
        };
        // This comes last, because it may need DNS lookups.
        let cluster = Cluster::new(options, &addresses, source, host, &mut found.notices);
        let gates = options.gates();
        let config = Config {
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
