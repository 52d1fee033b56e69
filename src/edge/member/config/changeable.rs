//! The settings that `etchd set` changes at runtime: their names, their formatting, and the log message for a
//! change.

use std::time::Duration;

use etchd_sequencer::node::{LogLevel, SettingsChanged};
use etchd_state::api::requests::SettingsMessage;
use etchd_state::usage::printable;

type SettingFormatter = fn(&SettingsMessage) -> String;

/// The settings that can be changed, and how their values are shown.
pub const SETTINGS: [(&str, SettingFormatter); 12] = [
    ("log-level", |settings| settings.log_level.clone()),
    ("quota-backend-bytes", |settings| settings.quota_bytes.to_string()),
    ("warning-apply-duration", |settings| format_duration(settings.slow_apply)),
    ("warning-unary-request-duration", |settings| format_duration(settings.slow_request)),
    ("auto-compaction-mode", |settings| {
        if settings.compaction_revisions > 0 { "revision" } else { "periodic" }.to_owned()
    }),
    ("auto-compaction-retention", |settings| match settings {
        SettingsMessage { compaction_revisions: kept @ 1.., .. } => kept.to_string(),
        SettingsMessage { compaction_period: ..=0, .. } => "0".to_owned(),
        SettingsMessage { compaction_period, .. } => format_duration(*compaction_period),
    }),
    ("client-max-requests-per-second", |settings| settings.client_requests.max(0).to_string()),
    ("client-max-watches", |settings| settings.client_watches.max(0).to_string()),
    ("client-max-bytes", |settings| settings.client_bytes.max(0).to_string()),
    ("greedy-client-percent", |settings| settings.greedy_percent.max(0).to_string()),
    ("access-log-sample", |settings| settings.access_log_sample.max(0).to_string()),
    ("access-log-keys", |settings| settings.access_log_keys.clone()),
];

/// All settings in the `name=value` form that `etchd set` takes.
pub fn words(settings: &SettingsMessage) -> [String; SETTINGS.len()] {
    SETTINGS.map(|(name, value)| format!("{name}={}", value(settings)))
}

/// Logs who changed which settings, then applies the new log level. The settings differ from the member's flags
/// until it restarts.
pub(crate) fn log_change(SettingsChanged { before, after, by }: &SettingsChanged) {
    let (old, new) = (words(&before.into()), words(&after.into()));
    let only = |these: &[String], others: &[String]| {
        these.iter().filter(|word| !others.contains(word)).cloned().collect::<Vec<_>>().join(" ")
    };
    // Log the change regardless of the level.
    if matches!(before.log_level, LogLevel::Error | LogLevel::Fatal) {
        etchd_platform::log::set_level(LogLevel::Warn);
    }
    tracing::warn!(
        client = printable(&by.client),
        remote_addr = by.address.as_deref().unwrap_or("local"),
        changed = only(&new, &old),
        before = only(&old, &new),
        settings = new.join(" "),
        "settings were changed at runtime"
    );
    etchd_platform::log::set_level(after.log_level);
}

/// Formats a duration in flag syntax. A negative one is shown as `never`.
fn format_duration(nanoseconds: i64) -> String {
    match u64::try_from(nanoseconds) {
        Ok(nanoseconds) => format!("{:?}", Duration::from_nanos(nanoseconds)),
        Err(_) => "never".to_owned(),
    }
}
