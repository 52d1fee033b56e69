//! The effective settings, for the output of `--check`.

use std::time::Duration;

use serde_json::{Map, Value as Json};

use super::ServerConfig;
use super::flags::{FLAGS, FlagSupport, HelpGroup};
use super::options::FlagOptions;
use etchd_clients::front::Allowlist;
use etchd_platform::log::LogLevel;
use etchd_sequencer::node::AutoCompaction;

/// Flags that are not server settings, or are secret.
const LEFT_OUT: [&str; 5] = ["check", "config-file", "discovery-password", "version", "write-out"];

impl ServerConfig {
    /// The effective value of each flag, by name. Durations are in nanoseconds, and lists are joined with commas.
    pub fn in_effect(&self, options: &FlagOptions) -> Map<String, Json> {
        let is_current = |group| !matches!(group, HelpGroup::Deprecated);
        let flags = FLAGS.iter().filter(|flag| is_current(flag.group) && !LEFT_OUT.contains(&flag.name));
        let mut all: Map<String, Json> =
            flags.map(|flag| (flag.name.to_owned(), options.display_value(flag.name))).collect();
        let nanoseconds = |duration: Duration| u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX).into();
        let retention = match self.sequencer.auto_compaction {
            AutoCompaction::Off => 0.into(),
            AutoCompaction::Periodic(duration) => nanoseconds(duration),
            AutoCompaction::Revisions(count) => count.into(),
        };
        let level = match self.log.level {
            LogLevel::Debug => "debug",
            LogLevel::Info => "info",
            LogLevel::Warn => "warn",
            LogLevel::Error => "error",
            LogLevel::Fatal => "fatal",
        };
        let origins = match &self.requests.access.origins {
            Allowlist::All => "*".to_owned(),
            Allowlist::These(origins) => origins.iter().cloned().collect::<Vec<_>>().join(","),
        };
        // The effective values of these can differ from the given ones.
        let derived: [(&str, Json); 11] = [
            ("advertise-client-urls", self.addresses.advertise_client_urls.join(",").into()),
            ("auto-compaction-retention", retention),
            ("cors", origins.into()),
            ("data-dir", self.storage.layout.data_dir.display().to_string().into()),
            ("initial-advertise-peer-urls", self.addresses.advertise_peer_urls.join(",").into()),
            ("log-level", level.into()),
            ("raft-read-timeout", nanoseconds(self.cluster.timeouts.read)),
            ("raft-write-timeout", nanoseconds(self.cluster.timeouts.write)),
            ("shards", self.threads.shards.into()),
            ("warning-unary-request-duration", nanoseconds(self.requests.slow_request)),
            ("watch-progress-notify-interval", nanoseconds(self.requests.progress_notify_interval)),
        ];
        all.extend(derived.map(|(name, value)| (name.to_owned(), value)));
        all
    }
}

/// The flags that were given, as a command line. Passwords are left out.
pub fn explicit_flags_as_command_line(options: &FlagOptions) -> String {
    let is_shown = |name: &str| options.is_set(name) && !LEFT_OUT.contains(&name);
    let flags =
        FLAGS.iter().filter(|flag| is_shown(flag.name) && !matches!(flag.class, FlagSupport::Alias(_)));
    let texts = flags.map(|flag| match options.display_value(flag.name) {
        Json::String(text) => format!("--{}={text}", flag.name),
        other => format!("--{}={other}", flag.name),
    });
    texts.collect::<Vec<_>>().join(" ")
}
