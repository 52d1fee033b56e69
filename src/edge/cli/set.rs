//! `etchd set` shows and changes settings of running members.
//!
//! Owns: the command's arguments and output.
//! Always true: values are parsed as at startup. A member applies either all settings of a request or none.
//! Not here: who may change settings (`clients::front::admission`), and what a change does (`sequencer::node`).

use std::time::Duration;

use etchd_member::config::arguments::from_arguments;
use etchd_member::config::changeable::{SETTINGS, words};
use etchd_state::api::codec::{decode, encode};
use etchd_state::api::requests::SettingsMessage;
use etchd_stdx::text::visible;
use etchd_tool::command_line::{CommandLine, warn_of_repetition};
use etchd_tool::output::print;
use etchd_tool::remote::RemoteServers;

const CHANGE: &str = "/etchdpb.Settings/Change";

/// Runs the command and returns the exit code: 0 if it succeeded on every server, and 1 otherwise.
///
/// # Errors
/// The arguments are invalid.
pub fn run(line: &CommandLine) -> Result<i32, String> {
    let (change, servers) = (parse_change(&line.texts()?)?, RemoteServers::of(line, Duration::from_secs(5))?);
    let each = |endpoint: &String| match send_change(&servers, endpoint, &change) {
        Ok(settings) => print(&format_settings(endpoint, &settings)),
        Err(error) => {
            eprintln!("{endpoint}: {}", visible(error));
            1
        }
    };
    Ok(servers.endpoints.iter().map(each).fold(0, i32::max))
}

/// Sends the settings `change` to one server, and returns the settings that it reports back.
fn send_change(
    servers: &RemoteServers,
    endpoint: &str,
    change: &SettingsMessage,
) -> Result<SettingsMessage, String> {
    let response =
        servers.connect(endpoint)?.call(CHANGE, &encode(change))?.map_err(|rejection| rejection.text)?;
    decode(&response.into()).map_err(|error| format!("failed to decode the response: {error}"))
}

/// Parses settings such as `log-level=debug` as server flags, so that values and errors are the same. Settings that
/// were not given are zero or empty, which leaves them unchanged.
fn parse_change(settings: &[&str]) -> Result<SettingsMessage, String> {
    let mut names = Vec::new();
    for setting in settings {
        let name = setting.split_once('=').map_or(*setting, |(name, _)| name);
        if !SETTINGS.iter().any(|(known, _)| *known == name) {
            if name == *setting {
                // Don't echo it: it may be a password whose flag was left out.
                return Err("an argument is not a setting of the form NAME=VALUE".to_owned());
            }
            return Err(format!("{name:?} is not a setting that can be changed at runtime"));
        }
        if name == *setting {
            return Err(format!("{name} needs a value: {name}=..."));
        }
        if names.contains(&name) {
            warn_of_repetition(name);
        }
        names.push(name);
    }
    let flags: Vec<String> = settings.iter().map(|setting| format!("--{setting}")).collect();
    let config = from_arguments(&flags)?;
    let mut all = SettingsMessage::from(&config.settings());
    let has = |name: &str| names.contains(&name);
    for (name, text) in [("log-level", &mut all.log_level), ("access-log-keys", &mut all.access_log_keys)] {
        if !has(name) {
            text.clear();
        }
    }
    for (name, number) in [
        ("quota-backend-bytes", &mut all.quota_bytes),
        ("warning-apply-duration", &mut all.slow_apply),
        ("warning-unary-request-duration", &mut all.slow_request),
        ("client-max-requests-per-second", &mut all.client_requests),
        ("client-max-watches", &mut all.client_watches),
        ("client-max-bytes", &mut all.client_bytes),
        ("greedy-client-percent", &mut all.greedy_percent),
        ("access-log-sample", &mut all.access_log_sample),
    ] {
        if !has(name) {
            *number = 0;
        }
    }
    if has("auto-compaction-mode") && !has("auto-compaction-retention") {
        return Err("auto-compaction-mode must be set together with auto-compaction-retention".to_owned());
    }
    if !has("auto-compaction-retention") {
        all.compaction_period = 0;
        all.compaction_revisions = 0;
    }
    Ok(all)
}

/// Formats a server's settings, one per line.
fn format_settings(endpoint: &str, settings: &SettingsMessage) -> String {
    words(settings).map(|word| format!("{endpoint} {word}\n")).concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<SettingsMessage, String> {
        parse_change(&line.split_whitespace().collect::<Vec<_>>())
    }

    fn request(line: &str) -> SettingsMessage {
        parse(line).expect("it is right")
    }

    #[test]
    fn only_what_is_named_changes() {
        let expected = SettingsMessage {
            log_level: "debug".into(),
            quota_bytes: -1,
            client_watches: -1,
            ..SettingsMessage::default()
        };
        assert_eq!(request("log-level=debug quota-backend-bytes=-1 client-max-watches=0"), expected);
        assert_eq!(request(""), SettingsMessage::default());
        let sizes = request("quota-backend-bytes=8GiB client-max-bytes=16M");
        assert_eq!((sizes.quota_bytes, sizes.client_bytes), (8 << 30, 16 << 20));
        let compaction = |line: &str| {
            let SettingsMessage { compaction_period, compaction_revisions, .. } = request(line);
            (compaction_period, compaction_revisions)
        };
        let hour = 3_600_000_000_000;
        assert_eq!(compaction("auto-compaction-mode=revision auto-compaction-retention=1000"), (0, 1_000));
        assert_eq!(compaction("auto-compaction-retention=1"), (hour, 0));
        assert_eq!(compaction("auto-compaction-retention=0"), (-1, 0));
    }

    #[test]
    fn the_help_page_has_all_settings() {
        let page = etchd_member::config::commands::find("set").unwrap().help("etchd");
        for (name, _) in SETTINGS {
            assert!(page.contains(&format!("\n  {name}=")), "{name}");
        }
    }

    #[test]
    fn errors_name_the_argument() {
        for (line, text) in [
            ("secret", "an argument is not a setting of the form NAME=VALUE"),
            ("name=x", "\"name\" is not a setting that can be changed at runtime"),
            ("log-level", "log-level needs a value: log-level=..."),
            ("client-max-bytes=much", "parse error (expected a size such as 1048576, 512MiB or 8G)"),
            ("log-level=loud", "unrecognized level: \"loud\""),
            (
                "auto-compaction-mode=revision",
                "auto-compaction-mode must be set together with auto-compaction-retention",
            ),
        ] {
            let error = parse(line).expect_err(line);
            assert!(error.contains(text), "{line}: {error}");
        }
    }

    #[test]
    fn all_settings_are_shown_as_flags_take_them() {
        let all = request(
            "log-level=warn quota-backend-bytes=9 warning-apply-duration=1s warning-unary-request-duration=1500ms \
             auto-compaction-retention=8h client-max-requests-per-second=1 client-max-watches=0 client-max-bytes=3 \
             greedy-client-percent=30 access-log-sample=4 access-log-keys=whole",
        );
        let shown = format_settings("a:1", &all);
        let values: Vec<&str> = shown.lines().filter_map(|line| line.strip_prefix("a:1 ")).collect();
        assert_eq!(values.len(), SETTINGS.len());
        assert_eq!(parse_change(&values), Ok(all));
    }
}
