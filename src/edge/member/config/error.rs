//! The error of a configuration that is refused.

use super::options::Notice;

/// A reason why the options cannot be used, as text for the operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError(pub String);

impl std::fmt::Display for ConfigError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for ConfigError {}

impl From<String> for ConfigError {
    fn from(text: String) -> ConfigError {
        ConfigError(text)
    }
}

/// What the sections have found out while they read the flags.
#[derive(Default)]
pub(super) struct Findings {
    /// Why the server cannot start.
    pub errors: Vec<ConfigError>,
    /// Messages for the log.
    pub notices: Vec<Notice>,
}

impl Findings {
    /// Adds an error.
    pub(crate) fn reject(&mut self, text: impl Into<String>) {
        self.errors.push(ConfigError(text.into()));
    }

    /// The value, or `None` after its error was added.
    pub(crate) fn accept<T>(&mut self, result: Result<T, ConfigError>) -> Option<T> {
        result.map_err(|error| self.errors.push(error)).ok()
    }
}
