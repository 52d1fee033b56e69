//! The server's entry point: from arguments to an exit code.

use std::ffi::OsString;
use std::io::{IsTerminal as _, Write as _};
use std::path::Path;
use std::sync::OnceLock;

use super::{announce, check};
use crate::config::options::{self, ConfigFiles, ConfigNotice, FlagOptions, OptionsError, RequestedCommand};
use crate::config::{self, HostFacts, ServerConfig, commands};
use crate::listeners;
use crate::start::{StartError, StopReason};
use etchd_consensus::cluster::ETCD_VERSION;
use etchd_platform::datadir::survey;
use etchd_platform::log::{self, FATAL, REJECTION};
use etchd_platform::os::signals;
use etchd_platform::os::{system, systemd};
use etchd_sequencer::boot::{DataDirState, classify};
use etchd_stdx::limits::shard::MAPPED_BLOCK_BYTES_MIN;
use etchd_stdx::text::wrapped;

/// The exit code after a failed WAL write or fsync (`EX_IOERR` in `sysexits.h`).
pub const EXIT_LOG_FAILED: i32 = etchd_platform::os::mapped::EXIT_DISK_FAILED;

/// How the process has to end after [`run_with`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessExit {
    /// The process exits with this code.
    Code(i32),
    /// The process terminates with this signal.
    Signal(signals::StopSignal),
}

/// The name that the program was invoked by, such as `bin/etchd`.
static NAME: OnceLock<String> = OnceLock::new();

/// The name that this program was invoked by, such as `bin/etchd`, for use in suggested commands.
pub(super) fn name() -> &'static str {
    NAME.get().map_or("etchd", String::as_str)
}

/// The version of etchd and its commit, such as `etchd-0.5.0-1a2b3c4d5`.
pub(super) fn build_id() -> String {
    format!("etchd-{}-{}", env!("CARGO_PKG_VERSION"), crate::release::commit())
}

/// Runs the program with `arguments`, the first of which is its name, and with `serve` as the server. Returns the
/// exit code.
pub fn run(
    arguments: Vec<OsString>,
    commit: &'static str,
    serve: impl FnOnce(ServerConfig) -> Result<StopReason, StartError>,
) -> i32 {
    crate::release::COMMIT.get_or_init(|| commit);
    system::set_mmap_threshold(MAPPED_BLOCK_BYTES_MIN);
    let environment = std::env::vars_os().collect();
    let exit = run_with(arguments, environment, serve);
    // Log lines that an output does not accept now are lost.
    log::flush();
    match exit {
        ProcessExit::Code(code) => code,
        ProcessExit::Signal(signal) => signals::exit_by_signal(signal),
    }
}

/// Runs the program with a given environment. `serve` gets the configuration once logging is set up. When it is
/// ready, it must call `announce::ready`, [`signals::StopSignals::install`] and `notify_init_daemon`.
pub fn run_with(
    arguments: Vec<OsString>,
    environment: Vec<(OsString, OsString)>,
    serve: impl FnOnce(ServerConfig) -> Result<StopReason, StartError>,
) -> ProcessExit {
    // Take the held sockets first, so that clients do not wait on a server whose flags are invalid.
    let held = systemd::take_from_fd_store();
    NAME.get_or_init(|| {
        arguments.first().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
    });
    let arguments: Result<Vec<String>, OsString> =
        arguments.into_iter().skip(1).map(OsString::into_string).collect();
    let arguments = match arguments {
        Ok(arguments) => arguments,
        Err(argument) => return usage_error(&format!("argument {argument:?} is not UTF-8")),
    };
    // A variable whose name is not UTF-8 cannot belong to a flag.
    let environment: Vec<(String, String)> = environment
        .into_iter()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.to_string_lossy().into_owned())))
        .collect();
    let mut given = FlagOptions::default();
    let command = options::parse_into(&mut given, &arguments, &environment, &ConfigFiles::of_this_machine());
    // Keep etcd's log format if the program is invoked as `etcd`, logs to a pipe, or has any logging setting.
    if Path::new(name()).ends_with("etchd")
        && std::io::stderr().is_terminal()
        && !config::log::has_setting(&given, &arguments, &environment)
    {
        log::use_human_readable_format();
    }
    match command {
        Ok(RequestedCommand::Version) => print(&version()),
        Ok(RequestedCommand::Help) => print(&format!("{}{}", commands::usage(), options::help())),
        Err(OptionsError::Usage(text)) => usage_error(&text),
        Err(OptionsError::Rejected(texts, notices)) => {
            log::set_up_early();
            notices.iter().for_each(ConfigNotice::log);
            reject_flags(texts.iter(), None)
        }
        Err(OptionsError::Word { text, hint }) => {
            log::set_up_early();
            reject_flags([text].iter(), Some(&hint))
        }
        Err(OptionsError::Conflict { variable, notices }) => {
            log::set_up_early();
            notices.iter().for_each(ConfigNotice::log);
            tracing::error!(
                target: FATAL,
                environment_variable = %variable,
                "conflicting environment variable is shadowed by corresponding command-line flag (either unset \
                 environment variable or disable flag))"
            );
            ProcessExit::Code(1)
        }
        Ok(RequestedCommand::Serve(options, notices)) => start(&options, notices, |config| {
            listeners::held::inherit(held, &listeners::client_addresses(&config));
            serve(config)
        }),
        Ok(RequestedCommand::Check(options, mut notices, form)) => {
            log::set_up_early();
            match configure(&options, &mut notices) {
                Ok(config) => {
                    notices.iter().for_each(ConfigNotice::log);
                    check::check(&options, &config, form)
                }
                Err(exit) => exit,
            }
        }
    }
}

/// Builds the configuration, adds its notices to `notices`, and applies its process-wide name lookup and peer
/// source settings. If the options are invalid, it logs the notices and the errors.
fn configure(options: &FlagOptions, notices: &mut Vec<ConfigNotice>) -> Result<ServerConfig, ProcessExit> {
    system::look_names_up_without_modules();
    match ServerConfig::new(options, &HostFacts::of_this_machine()) {
        Ok((config, more)) => {
            notices.extend(more);
            config.addresses.peer_source.into_iter().for_each(etchd_platform::net::set_peer_source);
            Ok(config)
        }
        Err(errors) => {
            log::set_up_early();
            notices.iter().for_each(ConfigNotice::log);
            Err(reject_flags(errors.iter(), None))
        }
    }
}

/// Builds the configuration, sets up logging, and runs `serve`. Logs a failure, and returns how the process must
/// end.
fn start(
    options: &FlagOptions,
    mut notices: Vec<ConfigNotice>,
    serve: impl FnOnce(ServerConfig) -> Result<StopReason, StartError>,
) -> ProcessExit {
    signals::mark_as_server();
    let config = match configure(options, &mut notices) {
        Ok(config) => config,
        Err(exit) => return exit,
    };
    if let Err(error) = log::set_up(&config.log) {
        log::set_up_early();
        notices.iter().for_each(ConfigNotice::log);
        return reject_flags([error].iter(), None);
    }
    notices.iter().for_each(ConfigNotice::log);
    announce::start(&config);
    let layout = config.storage.layout.clone();
    match serve(config) {
        Ok(StopReason::Finished) => ProcessExit::Code(0),
        Ok(StopReason::Signal(signal)) => ProcessExit::Signal(signal),
        Ok(StopReason::DiskFailed { what, advice }) => {
            tracing::error!(target: FATAL, error = %what, what_to_do = %advice, "server failed");
            ProcessExit::Code(EXIT_LOG_FAILED)
        }
        Ok(StopReason::Failed { what, advice }) => {
            tracing::error!(target: REJECTION, error = %what, what_to_do = %advice, "server failed");
            ProcessExit::Code(1)
        }
        Err(error) => {
            // A member that started empty may have stored data since.
            error.log(classify(&survey(&layout)) != Ok(DataDirState::Empty));
            ProcessExit::Code(1)
        }
    }
}

/// Notifies the init daemon that the server is ready. Call it once, after [`announce::ready`].
pub(crate) fn notify_init_daemon() {
    match systemd::notify_ready() {
        // etcd logs this line even if nothing listens for the notification. Scripts wait for it.
        Ok(()) => tracing::info!("successfully notified init daemon"),
        Err(error) => tracing::error!(%error, "failed to notify systemd for readiness"),
    }
}

/// Logs each configuration error, and returns exit code 1.
fn reject_flags(
    texts: impl Iterator<Item = impl std::fmt::Display>,
    what_to_do: Option<&str>,
) -> ProcessExit {
    for error in texts {
        if log::is_human_readable() {
            tracing::error!(what_to_do, "{error}");
        } else {
            tracing::warn!(%error, what_to_do, "failed to verify flags");
        }
    }
    ProcessExit::Code(1)
}

/// Reports a usage error. The flags are not listed, because they would push the error off the screen.
fn usage_error(text: &str) -> ProcessExit {
    let text = format!("{text}\nUsage: etchd [flags]; etchd --help lists the flags and the commands.\n");
    print_error(&if log::is_human_readable() { wrapped(&format!("error: {text}"), 2) } else { text });
    ProcessExit::Code(2)
}

/// Writes to standard error. A failure cannot be reported anywhere, so the exit code has to suffice.
fn print_error(text: &str) {
    drop(std::io::stderr().write_all(text.as_bytes()));
}

/// Writes to standard output. Returns exit code 0, or 1 if the write fails.
pub(super) fn print(text: &str) -> ProcessExit {
    let mut output = std::io::stdout().lock();
    // If standard output is closed, only the exit code reports that.
    let written = output.write_all(text.as_bytes()).and_then(|()| output.flush());
    ProcessExit::Code(if written.is_ok() { 0 } else { 1 })
}

/// The output of `--version`: etcd's four lines, of which scripts read the first. etchd's commit replaces etcd's.
fn version() -> String {
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: {}\nGo Version: none (etchd, Rust)\nGo OS/Arch: linux/{}\n",
        build_id(),
        if cfg!(target_arch = "aarch64") { "arm64" } else { "amd64" },
    )
}

#[cfg(test)]
mod tests;
