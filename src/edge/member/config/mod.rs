//! The configuration: converts flags, environment variables and the configuration file to a checked
//! [`Config`].
//!
//! Owns: the tables of flags and of the other programs' arguments, and the rules between options. Each part
//! of the server has a section, which is a file here. It reads the part's flags, and gives the part its own
//! configuration.
//! Always true: an option that cannot be honoured prevents the start, with an error that names it. No option
//! is dropped silently. Facts about the machine come in as [`Host`].
//! Not here: the files that options name, sockets, and the log.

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

/// All settings of the server, after they were checked.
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
    /// The settings of the log.
    pub log: LogConfig,
    /// The settings of connections and requests.
    pub requests: Requests,
    /// The settings for TLS.
    pub security: Security,
    /// The settings of elections, of changes of members, and of the data that all members have.
    pub sequencer: Sequencer,
    /// Where the data is, and how it is written.
    pub storage: Storage,
    /// The threads, and how they ask the kernel.
    pub threads: Threads,
    /// Where traces go, if requests are traced (`--enable-distributed-tracing`).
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

    /// Checks the options, also against each other.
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
        // This comes last, because it may have to look up names.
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
