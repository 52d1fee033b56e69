//! The logging settings.

use super::ConfigError;
use super::error::ConfigFindings;
use super::flags::FLAGS;
use super::options::FlagOptions;
use etchd_platform::log::{LogConfig, LogFormat, LogLevel, LogOutput, LogRotation};

/// True if the operator gave any logging setting. `options` may be incomplete if parsing failed early, so the raw
/// arguments and environment are searched too.
pub fn has_setting(options: &FlagOptions, arguments: &[String], environment: &[(String, String)]) -> bool {
    let is_about_log = |name: &str| name.split('-').any(|word| ["log", "logger", "debug"].contains(&word));
    FLAGS.iter().filter(|flag| is_about_log(flag.name)).any(|flag| {
        let is_given = |argument: &String| {
            argument.starts_with('-') && argument.trim_start_matches('-').split('=').next() == Some(flag.name)
        };
        options.is_set(flag.name)
            || arguments.iter().any(is_given)
            || environment.iter().any(|(name, value)| *name == flag.variable() && !value.is_empty())
    })
}

/// Reads `--log-level`, `--log-format`, `--log-outputs` and the flags for rotation.
pub(super) fn read(options: &FlagOptions, found: &mut ConfigFindings) -> LogConfig {
    match options.text("logger").as_str() {
        "zap" => {}
        "capnslog" => found.reject("--logger=capnslog is removed in v3.5 (expected zap)"),
        other => found.reject(format!("unknown logger option {other:?} (expected zap)")),
    }
    let level = match options.text("log-level").to_lowercase().as_str() {
        // etcd 3.4's `--debug` applies only if `--log-level` is not set.
        _ if options.bool("debug") && !options.is_set("log-level") => LogLevel::Debug,
        "debug" => LogLevel::Debug,
        "info" | "" => LogLevel::Info,
        "warn" | "warning" => LogLevel::Warn,
        "error" => LogLevel::Error,
        "dpanic" | "panic" | "fatal" => LogLevel::Fatal,
        _ => {
            let level = options.text("log-level");
            found.reject(format!(
                "unrecognized level: {level:?} (expected debug, info, warn, error, panic or fatal)"
            ));
            LogLevel::Info
        }
    };
    let format = match options.text("log-format").as_str() {
        "json" | "" => LogFormat::Json,
        "console" => LogFormat::Console,
        other => {
            found.reject(format!("unknown log format: {other}, supported values json, console"));
            LogFormat::Json
        }
    };
    let outputs = LogOutput::parse_list(&options.text("log-outputs")).unwrap_or_else(|text| {
        found.reject(text);
        Vec::new()
    });
    let rotation = options.bool("enable-log-rotation").then(|| read_rotation(options, &outputs)).transpose();
    let rotation = rotation.unwrap_or_else(|ConfigError(text)| {
        found.reject(text);
        None
    });
    LogConfig { level, format, outputs, rotation }
}

/// Parses the rotation settings. Fails unless exactly one output is a file.
fn read_rotation(options: &FlagOptions, outputs: &[LogOutput]) -> Result<LogRotation, ConfigError> {
    if outputs.iter().filter(|output| matches!(output, LogOutput::File(_))).count() != 1 {
        let text = "--log-outputs requires a single file path when --log-rotate-config-json is defined";
        return Err(ConfigError(text.to_owned()));
    }
    Ok(LogRotation::parse(&options.text("log-rotation-config-json"))?)
}
