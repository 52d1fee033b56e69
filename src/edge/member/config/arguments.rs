//! Builds a configuration for subcommands that accept some of the server's flags.

use super::options::{self, ConfigFiles, FlagOptions, OptionsError, RequestedCommand};
use super::{HostFacts, ServerConfig};

/// Returns the settings in a server's configuration file.
///
/// # Errors
/// Returns the reason why a server would reject the file.
pub fn read_config_file(path: &str) -> Result<Box<FlagOptions>, String> {
    parse(&[format!("--config-file={path}")], &ConfigFiles::of_this_machine())
}

fn parse(arguments: &[String], files: &ConfigFiles<'_>) -> Result<Box<FlagOptions>, String> {
    match options::parse(arguments, &[], files) {
        Ok(RequestedCommand::Serve(options, _)) => Ok(options),
        Ok(RequestedCommand::Version | RequestedCommand::Help | RequestedCommand::Check(..)) => {
            unreachable!("none was asked for")
        }
        Err(OptionsError::Usage(text) | OptionsError::Word { text, .. }) => Err(text),
        Err(OptionsError::Rejected(texts, _)) => Err(texts.join("; ")),
        Err(OptionsError::Conflict { variable, .. }) => unreachable!("{variable}: there are no variables"),
    }
}

/// Returns the configuration that a server would build from these flags.
///
/// # Errors
/// Returns the reason why a server would not start with them.
pub fn from_arguments(arguments: &[String]) -> Result<ServerConfig, String> {
    let options = parse(arguments, &ConfigFiles::none())?;
    let host =
        HostFacts { default_address: None, cores: 1, memory_bytes: u64::MAX, resolve: &super::first_address };
    let config = ServerConfig::new(&options, &host);
    config
        .map(|(config, _)| config)
        .map_err(|errors| errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
}
