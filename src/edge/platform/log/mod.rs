//! The server's log. Lines use etcd's zap formats, or a human-readable format for terminals.
//!
//! Owns: the line format, the log outputs with their queues and threads, and the progress display.
//! Always true: a line that can't be written is lost, and the server continues. Only this module's threads block
//! on an output.
//! Not here: what is logged, and when.
//!
//! A field `data_dir` is written as `data-dir`, like etcd's own fields. A list that is given as `?list`
//! becomes a JSON array. An event with the target [`FATAL`] gets that level.

mod outputs;
pub mod progress;
mod queue;
pub mod repeats;
mod rotation;
mod sink;
mod terminal;

use std::fmt;
use std::sync::OnceLock;

use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Metadata, Subscriber};
use tracing_subscriber::filter::FilterFn;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Registry, reload};

pub use self::outputs::LogOutput;
use self::outputs::LogOutputs;
pub use self::rotation::LogRotation;
use self::terminal::TerminalState;
use crate::os::clock::Clock;
pub use etchd_sequencer::node::LogLevel;

/// The target of events that end the process.
pub const FATAL: &str = "fatal";

/// Like [`FATAL`], for a process whose data must be kept. These events pass every filter, but have the level
/// `error`, because Bitnami's scripts delete the data directory after a `fatal` line.
pub const REJECTION: &str = "refusal";

/// The target of routine startup steps, which a person at a terminal need not read and no program waits for.
pub const ROUTINE: &str = "routine";

/// The target of the startup summary in a terminal. Its lines are written verbatim, and only if [`is_human_readable`].
pub const SUMMARY: &str = "summary";

/// Set if the log uses the human-readable format.
static TERMINAL: OnceLock<TerminalState> = OnceLock::new();

/// Switches to the human-readable format, regardless of the log settings.
pub fn use_human_readable_format() {
    TERMINAL.get_or_init(TerminalState::default);
}

/// True if the log uses the human-readable format, which [`use_human_readable_format`] turns on.
pub fn is_human_readable() -> bool {
    TERMINAL.get().is_some()
}

/// The settings of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// The least important level that is written.
    pub level: LogLevel,
    /// The line format.
    pub format: LogFormat,
    /// The outputs. Without any, the log goes to standard error.
    pub outputs: Vec<LogOutput>,
    /// The rotation settings of the file output (`--enable-log-rotation`).
    pub rotation: Option<LogRotation>,
}

/// The format of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// One JSON object.
    Json,
    /// Tab-separated columns.
    Console,
}

impl LogConfig {
    /// The settings until the options are known.
    pub const EARLY: LogConfig =
        LogConfig { level: LogLevel::Info, format: LogFormat::Json, outputs: Vec::new(), rotation: None };
}

/// Begins to log to the configured outputs. Only the first call in a process has an effect, because tests start
/// several servers. Also installs a panic hook that flushes the log.
///
/// # Errors
/// An output can't be opened. Logging is then not set up.
pub fn set_up(config: &LogConfig) -> Result<(), String> {
    let outputs = LogOutputs::open(&config.outputs, config.rotation)?;
    if tracing::dispatcher::has_been_set() {
        tracing::debug!("logging is already initialized");
        return Ok(());
    }
    install_subscriber(config, outputs.start_writer_threads()?);
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        // If an output is stuck, standard error may be too, and printing would keep the process from exiting.
        if flush() {
            print(panic);
        }
    }));
    Ok(())
}

/// Logs to standard error until the options are known, or throughout a subcommand that is not a server. Each line
/// is written at once, without a queue.
pub fn set_up_early() {
    if !tracing::dispatcher::has_been_set() {
        install_subscriber(&LogConfig::EARLY, std::io::stderr);
    }
}

/// Waits until all lines are written. Call this before the process exits. Returns false if an output is stuck.
pub fn flush() -> bool {
    outputs::flush_queues()
}

/// Installs the global subscriber, unless there is one.
fn install_subscriber(config: &LogConfig, writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static) {
    let (filter, handle) = reload::Layer::new(filter(config.level));
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(writer)
        // The library would report errors to standard error, and panic if that can't be written.
        .log_internal_errors(false)
        .event_format(LineFormatter { format: config.format });
    // In tests, another thread may have set up logging since the caller checked.
    if tracing_subscriber::registry().with(filter).with(lines).try_init().is_ok() {
        FILTER.get_or_init(|| handle);
    }
}

/// The handle for changing the log filter at run time.
static FILTER: OnceLock<reload::Handle<LogFilter, Registry>> = OnceLock::new();

/// Changes the least important level that is written.
pub fn set_level(level: LogLevel) {
    if let Some(handle) = FILTER.get()
        && handle.reload(filter(level)).is_err()
    {
        tracing::warn!("failed to change the log level");
    }
}

/// Selects the events that are written.
type LogFilter = FilterFn<fn(&Metadata<'_>) -> bool>;

/// Builds the filter that passes events of `level` or a more important level.
fn filter(level: LogLevel) -> LogFilter {
    let (most, passes): (_, fn(&Metadata<'_>) -> bool) = match level {
        LogLevel::Debug => (LevelFilter::DEBUG, |metadata| *metadata.level() <= Level::DEBUG),
        LogLevel::Info => (LevelFilter::INFO, |metadata| *metadata.level() <= Level::INFO),
        LogLevel::Warn => (LevelFilter::WARN, |metadata| *metadata.level() <= Level::WARN),
        LogLevel::Error => (LevelFilter::ERROR, |metadata| *metadata.level() <= Level::ERROR),
        LogLevel::Fatal => (LevelFilter::ERROR, |metadata| [FATAL, REJECTION].contains(&metadata.target())),
    };
    FilterFn::new(passes).with_max_level_hint(most)
}

struct LineFormatter {
    format: LogFormat,
}

impl<S, N> FormatEvent<S, N> for LineFormatter
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let metadata = event.metadata();
        let mut fields = EventFields::default();
        event.record(&mut fields);
        let now = Clock.unix_time();
        let time = timestamp(now.as_secs(), now.subsec_micros());
        writer.write_str(&match TERMINAL.get() {
            Some(terminal) => {
                terminal.format_event_lines(&time, level_name(metadata), metadata.target(), &fields)
            }
            None => format_line(self.format, &time, level_name(metadata), &caller(metadata), &fields),
        })
    }
}

fn level_name(metadata: &Metadata<'_>) -> &'static str {
    if metadata.target() == FATAL {
        return "fatal";
    }
    match *metadata.level() {
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        Level::DEBUG | Level::TRACE => "debug",
    }
}

/// The last directory, the file and the line of the code that logged an event, such as `server/mod.rs:42`.
fn caller(metadata: &Metadata<'_>) -> String {
    let file = metadata.file().unwrap_or_default();
    let start = file.rmatch_indices('/').nth(1).map_or(0, |(position, _)| position + 1);
    format!("{}:{}", &file[start..], metadata.line().unwrap_or_default())
}

/// The message and the fields of an event, in their order.
#[derive(Default)]
struct EventFields {
    message: String,
    others: Vec<(String, Value)>,
}

impl EventFields {
    /// Stores the message, or adds a field with hyphens in place of the underscores in its name.
    fn add(&mut self, field: &Field, value: Value) {
        if field.name() == "message" {
            self.message = value.as_str().map(str::to_owned).unwrap_or_else(|| value.to_string());
        } else {
            self.others.push((field.name().replace('_', "-"), value));
        }
    }
}

impl Visit for EventFields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, Value::from(value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, Value::from(value));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, Value::from(value));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, Value::from(value));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, Value::from(value));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = format!("{value:?}");
        // The `Debug` form of a list of strings is valid JSON, unless it has unusual characters. Then it stays a
        // string.
        let value = match serde_json::from_str::<Vec<String>>(&text) {
            Ok(list) if field.name() != "message" => Value::from(list),
            _ => Value::from(text),
        };
        self.add(field, value);
    }
}

fn format_line(format: LogFormat, time: &str, level: &str, caller: &str, fields: &EventFields) -> String {
    let mut line = String::with_capacity(160);
    match format {
        LogFormat::Json => {
            line.push_str("{\"level\":\"");
            line.push_str(level);
            line.push_str("\",\"ts\":\"");
            line.push_str(time);
            line.push_str("\",\"caller\":");
            line.push_str(&Value::from(caller).to_string());
            line.push_str(",\"msg\":");
            line.push_str(&Value::from(fields.message.as_str()).to_string());
            for (name, value) in &fields.others {
                line.push(',');
                line.push_str(&Value::from(name.as_str()).to_string());
                line.push(':');
                line.push_str(&value.to_string());
            }
            line.push('}');
        }
        LogFormat::Console => {
            for column in [time, level, caller] {
                line.push_str(column);
                line.push('\t');
            }
            line.push_str(&fields.message);
            for (position, (name, value)) in fields.others.iter().enumerate() {
                line.push_str(if position == 0 { "\t{" } else { ", " });
                line.push_str(&Value::from(name.as_str()).to_string());
                line.push_str(": ");
                line.push_str(&value.to_string());
            }
            if !fields.others.is_empty() {
                line.push('}');
            }
        }
    }
    line.push('\n');
    line
}

/// A time as etcd logs it, such as `2006-01-02T15:04:05.000000Z`.
pub(crate) fn timestamp(unix_seconds: u64, microseconds: u32) -> String {
    format!(
        "{:.6}",
        etchd_stdx::time::timestamp(std::time::Duration::new(unix_seconds, microseconds * 1_000))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields() -> EventFields {
        EventFields {
            message: "a \"b\"".to_owned(),
            others: vec![
                ("data-dir".to_owned(), Value::from("x")),
                ("urls".to_owned(), Value::from(vec!["u", "v"])),
            ],
        }
    }

    #[test]
    fn json_line() {
        let line = format_line(LogFormat::Json, "T", "info", "ops/mod.rs:1", &fields());
        assert_eq!(
            line,
            "{\"level\":\"info\",\"ts\":\"T\",\"caller\":\"ops/mod.rs:1\",\"msg\":\"a \\\"b\\\"\",\
             \"data-dir\":\"x\",\"urls\":[\"u\",\"v\"]}\n"
        );
        assert!(serde_json::from_str::<Value>(&line).is_ok());
    }

    #[test]
    fn console_line() {
        let line = format_line(LogFormat::Console, "T", "warn", "ops/mod.rs:1", &fields());
        assert_eq!(line, "T\twarn\tops/mod.rs:1\ta \"b\"\t{\"data-dir\": \"x\", \"urls\": [\"u\",\"v\"]}\n");
    }

    #[test]
    fn timestamps() {
        assert_eq!(timestamp(0, 0), "1970-01-01T00:00:00.000000Z");
        assert_eq!(timestamp(951_782_400, 1), "2000-02-29T00:00:00.000001Z");
        assert_eq!(timestamp(1_795_263_013, 699_000), "2026-11-21T12:10:13.699000Z");
        assert_eq!(timestamp(4_107_542_399, 0), "2100-02-28T23:59:59.000000Z");
        assert_eq!(timestamp(4_107_542_400, 0), "2100-03-01T00:00:00.000000Z");
    }
}
