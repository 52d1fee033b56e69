//! Which build of etchd this is.

use std::sync::OnceLock;

/// The commit that the program is built from. Tests run without one.
pub(crate) static COMMIT: OnceLock<&str> = OnceLock::new();

/// That commit, or `unknown`.
pub(crate) fn commit() -> &'static str {
    COMMIT.get().unwrap_or(&"unknown")
}
