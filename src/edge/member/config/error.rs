//! Configuration errors.

use super::options::ConfigNotice;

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

/// The errors and notices collected while the sections read their flags.
#[derive(Default)]
pub(super) struct ConfigFindings {
    /// Why the server cannot start.
    pub errors: Vec<ConfigError>,
    /// Messages for the log.
    pub notices: Vec<ConfigNotice>,
}

impl ConfigFindings {
    /// Records a configuration error. Validation continues, so that all errors are reported together.
    pub(crate) fn reject(&mut self, text: impl Into<String>) {
        self.errors.push(ConfigError(text.into()));
    }

    /// Returns the value, or records the error and returns `None`.
    pub(crate) fn accept<T>(&mut self, result: Result<T, ConfigError>) -> Option<T> {
        result.map_err(|error| self.errors.push(error)).ok()
    }
}
