//! The settings that an operator can change while the member runs (`etchd set`). A restart resets them to the
//! flags.

use std::sync::Arc;
use std::time::Duration;

use etchd_state::api::requests::SettingsMessage;
use etchd_state::api::status::{Code, Status};
use etchd_state::usage::ClientLimits;

/// The settings. They are part of the view, so that shards see a change when they see its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RuntimeSettings {
    /// `--log-level`: the least important level that is logged.
    pub log_level: LogLevel,
    /// `--quota-backend-bytes`: the most bytes that the data may take; `None` sets no limit.
    pub quota_bytes: Option<u64>,
    /// `--warning-apply-duration`: entries that take longer to be applied are reported.
    pub slow_apply: Duration,
    /// `--warning-unary-request-duration`: requests that take longer are reported.
    pub slow_request: Duration,
    /// `--auto-compaction-mode` and `--auto-compaction-retention`.
    pub auto_compaction: AutoCompaction,
    /// The limits for each client.
    pub client_limits: ClientLimits,
    /// `--greedy-client-percent`: the share of each core that a greedy client gets while it is paced; `None` turns
    /// pacing off.
    pub greedy_percent: Option<u64>,
    /// What the access log records.
    pub access_log: AccessLogSettings,
}

/// What the access log records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccessLogSettings {
    /// `--access-log-sample`: one request in this many is logged, and none with 0.
    pub one_in: u64,
    /// `--access-log-keys`: a line has the key, and not only its prefix.
    pub has_whole_keys: bool,
}

impl AccessLogSettings {
    /// The values of `--access-log-keys`, without and with whole keys.
    pub const KEYS: [&str; 2] = ["prefix", "whole"];

    /// True if some requests are logged.
    pub fn is_on(&self) -> bool {
        self.one_in > 0
    }
}

impl RuntimeSettings {
    /// Nothing is limited or counts as slow, no request is logged, and the member does not compact by itself.
    pub const STANDARD: RuntimeSettings = RuntimeSettings {
        log_level: LogLevel::Info,
        quota_bytes: None,
        slow_apply: Duration::MAX,
        slow_request: Duration::MAX,
        auto_compaction: AutoCompaction::Off,
        client_limits: ClientLimits::NONE,
        greedy_percent: None,
        access_log: AccessLogSettings { one_in: 0, has_whole_keys: false },
    };
}

/// The operator who requests a change of settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Operator {
    /// The name of the client: its user, or else its certificate's common name and its address.
    pub client: Arc<[u8]>,
    /// The client's address. `None` on a Unix socket.
    pub address: Option<Arc<str>>,
}

/// A change of settings that was made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingsChanged {
    /// The settings before it.
    pub before: RuntimeSettings,
    /// The settings that apply now.
    pub after: RuntimeSettings,
    /// The operator who requested the change.
    pub by: Operator,
}

/// A change of settings. A `None` field leaves its setting unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are those of `RuntimeSettings`")]
pub struct SettingsChange {
    pub log_level: Option<LogLevel>,
    pub quota_bytes: Option<Option<u64>>,
    pub slow_apply: Option<Duration>,
    pub slow_request: Option<Duration>,
    pub auto_compaction: Option<AutoCompaction>,
    pub client_requests: Option<Option<u64>>,
    pub client_watches: Option<Option<u64>>,
    pub client_bytes: Option<Option<u64>>,
    pub greedy_percent: Option<Option<u64>>,
    pub access_log_sample: Option<u64>,
    pub logs_whole_keys: Option<bool>,
}

impl RuntimeSettings {
    /// A copy of these settings with `change` applied.
    pub fn changed(self, change: SettingsChange) -> RuntimeSettings {
        RuntimeSettings {
            log_level: change.log_level.unwrap_or(self.log_level),
            quota_bytes: change.quota_bytes.unwrap_or(self.quota_bytes),
            slow_apply: change.slow_apply.unwrap_or(self.slow_apply),
            slow_request: change.slow_request.unwrap_or(self.slow_request),
            auto_compaction: change.auto_compaction.unwrap_or(self.auto_compaction),
            client_limits: ClientLimits {
                requests_per_second: change.client_requests.unwrap_or(self.client_limits.requests_per_second),
                watches: change.client_watches.unwrap_or(self.client_limits.watches),
                bytes: change.client_bytes.unwrap_or(self.client_limits.bytes),
            },
            greedy_percent: change.greedy_percent.unwrap_or(self.greedy_percent),
            access_log: AccessLogSettings {
                one_in: change.access_log_sample.unwrap_or(self.access_log.one_in),
                has_whole_keys: change.logs_whole_keys.unwrap_or(self.access_log.has_whole_keys),
            },
        }
    }
}

impl SettingsChange {
    /// Validates and converts the message of an `etchd set` request. Zero or an empty string leaves a setting as it
    /// is. A negative number removes a limit or turns a feature off.
    ///
    /// # Errors
    /// The status for an invalid message.
    pub fn read(message: &SettingsMessage) -> Result<SettingsChange, Status> {
        let SettingsMessage {
            ref log_level,
            quota_bytes,
            slow_apply,
            slow_request,
            compaction_period,
            compaction_revisions,
            client_requests,
            client_watches,
            client_bytes,
            access_log_sample,
            ref access_log_keys,
            greedy_percent,
        } = *message;
        let rejected = |text: String| Status::with(Code::InvalidArgument, format!("etchd: {text}"));
        let level = LogLevel::ALL.into_iter().find(|(_, name)| name == log_level).map(|(level, _)| level);
        if level.is_none() && !log_level.is_empty() {
            return Err(rejected(format!(
                "unrecognized level: {log_level:?} (expected debug, info, warn, error or fatal)"
            )));
        }
        let keys = AccessLogSettings::KEYS.iter().position(|word| word == access_log_keys);
        if keys.is_none() && !access_log_keys.is_empty() {
            return Err(rejected(format!(
                "the access log's key mode must be `prefix` or `whole`, not {access_log_keys:?}"
            )));
        }
        let limit = |number: i64| (number != 0).then(|| u64::try_from(number).ok());
        let duration = |nanoseconds: i64| match nanoseconds {
            0 => None,
            ..0 => Some(Duration::MAX),
            1.. => Some(Duration::from_nanos(nanoseconds.unsigned_abs())),
        };
        let auto_compaction = match (compaction_period, compaction_revisions) {
            (0, 0) => None,
            (..=0, ..=0) => Some(AutoCompaction::Off),
            (1.., 0) => {
                Some(AutoCompaction::Periodic(Duration::from_nanos(compaction_period.unsigned_abs())))
            }
            (0, 1..) => Some(AutoCompaction::Revisions(compaction_revisions)),
            _ => {
                let text = "auto-compaction retention must be either a duration or a number of revisions";
                return Err(rejected(text.to_owned()));
            }
        };
        Ok(SettingsChange {
            log_level: level,
            quota_bytes: limit(quota_bytes),
            slow_apply: duration(slow_apply),
            slow_request: duration(slow_request),
            auto_compaction,
            client_requests: limit(client_requests),
            client_watches: limit(client_watches),
            client_bytes: limit(client_bytes),
            greedy_percent: limit(greedy_percent),
            access_log_sample: limit(access_log_sample).map(Option::unwrap_or_default),
            logs_whole_keys: keys.map(|place| place == 1),
        })
    }
}

impl From<&RuntimeSettings> for SettingsMessage {
    /// The message that changes all settings to these. A negative number means that there is no limit, or
    /// that nothing is compacted or logged.
    fn from(settings: &RuntimeSettings) -> SettingsMessage {
        let nanoseconds =
            |duration: Duration| i64::try_from(duration.as_nanos()).map_or(-1, |time| time.max(1));
        let (compaction_period, compaction_revisions) = match settings.auto_compaction {
            AutoCompaction::Off => (-1, 0),
            AutoCompaction::Periodic(kept) => (nanoseconds(kept), 0),
            AutoCompaction::Revisions(kept) => (0, kept),
        };
        let level = LogLevel::ALL.into_iter().find(|(level, _)| *level == settings.log_level);
        let limit = |most: Option<u64>| most.map_or(-1, |most| i64::try_from(most).unwrap_or(i64::MAX));
        let RuntimeSettings { client_limits, access_log, .. } = settings;
        SettingsMessage {
            log_level: level.map_or("", |(_, name)| name).to_owned(),
            quota_bytes: limit(settings.quota_bytes),
            slow_apply: nanoseconds(settings.slow_apply),
            slow_request: nanoseconds(settings.slow_request),
            compaction_period,
            compaction_revisions,
            client_requests: limit(client_limits.requests_per_second),
            client_watches: limit(client_limits.watches),
            client_bytes: limit(client_limits.bytes),
            greedy_percent: limit(settings.greedy_percent),
            access_log_sample: limit(access_log.is_on().then_some(access_log.one_in)),
            access_log_keys: AccessLogSettings::KEYS[usize::from(access_log.has_whole_keys)].to_owned(),
        }
    }
}

/// How much history automatic compaction keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    /// It keeps all history, and never runs.
    Off,
    /// It keeps the history of this last period, which is longer than zero.
    Periodic(Duration),
    /// It keeps this many revisions, at least one.
    Revisions(i64),
}

/// The log levels that etchd distinguishes. etcd has three levels above `error`, which are all `Fatal` here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the levels are their own words")]
pub enum LogLevel {
    Debug,
    Info,
    Warn,
    Error,
    Fatal,
}

impl LogLevel {
    /// All levels, with their names.
    pub const ALL: [(LogLevel, &'static str); 5] = [
        (LogLevel::Debug, "debug"),
        (LogLevel::Info, "info"),
        (LogLevel::Warn, "warn"),
        (LogLevel::Error, "error"),
        (LogLevel::Fatal, "fatal"),
    ];
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_with_all_settings_changes_to_them() {
        let second = Duration::from_secs(1);
        let settings = RuntimeSettings {
            log_level: LogLevel::Error,
            quota_bytes: Some(7),
            slow_apply: second,
            slow_request: Duration::MAX,
            auto_compaction: AutoCompaction::Periodic(second),
            client_limits: ClientLimits { requests_per_second: Some(1), watches: Some(2), bytes: Some(3) },
            greedy_percent: Some(30),
            access_log: AccessLogSettings { one_in: 4, has_whole_keys: true },
        };
        for auto_compaction in [settings.auto_compaction, AutoCompaction::Off, AutoCompaction::Revisions(9)] {
            let settings = RuntimeSettings { auto_compaction, ..settings };
            let change = SettingsChange::read(&SettingsMessage::from(&settings)).expect("it makes sense");
            assert_eq!(RuntimeSettings::STANDARD.changed(change), settings);
            let back = SettingsChange::read(&SettingsMessage::from(&RuntimeSettings::STANDARD))
                .expect("it makes sense");
            assert_eq!(settings.changed(back), RuntimeSettings::STANDARD);
        }
    }

    #[test]
    fn a_message_without_fields_changes_nothing() {
        assert_eq!(SettingsChange::read(&SettingsMessage::default()), Ok(SettingsChange::default()));
        assert_eq!(RuntimeSettings::STANDARD.changed(SettingsChange::default()), RuntimeSettings::STANDARD);
    }

    #[test]
    fn nonsense_is_rejected() {
        let loud = SettingsMessage { log_level: "loud".to_owned(), ..SettingsMessage::default() };
        let both =
            SettingsMessage { compaction_period: 1, compaction_revisions: 1, ..SettingsMessage::default() };
        let keys = SettingsMessage { access_log_keys: "values".to_owned(), ..SettingsMessage::default() };
        for message in [loud, both, keys] {
            let status = SettingsChange::read(&message).expect_err("it makes no sense");
            assert_eq!(status.code, Code::InvalidArgument);
        }
    }
}
