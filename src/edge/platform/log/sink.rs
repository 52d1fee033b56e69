//! Parses a file name in `--log-outputs` as zap, etcd's logging library, does: an absolute path, or a URL with the
//! scheme `file` or with none.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

/// Resolves a name to a path. A relative name that is not a valid URL is used verbatim, although zap rejects it.
///
/// # Errors
/// The URL does not name a local file. The error has zap's text, followed by the expected forms.
pub(super) fn path_of(name: &str) -> Result<PathBuf, String> {
    let rejected = |why: String| {
        format!(
            "open sink {name:?}: {why} (expected stderr, stdout, systemd/journal, a path, or file:///PATH)"
        )
    };
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme.chars().all(|letter| letter.is_ascii_alphanumeric() || "+-.".contains(letter))
    };
    match name.split_once(':') {
        _ if name.starts_with('/') => Ok(name.into()),
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("file") && rest.starts_with('/') => {
            path_of_url(rest).map_err(|why| rejected(format!("{why}: got {name}")))
        }
        Some((scheme, rest)) if is_scheme(scheme) && rest.starts_with("//") => {
            Err(rejected(format!("no sink found for scheme {:?}", scheme.to_ascii_lowercase())))
        }
        Some(_) | None => Ok(path_of_url(name).unwrap_or_else(|_| name.into())),
    }
}

/// Extracts the path from the part of a URL after the scheme.
fn path_of_url(url: &str) -> Result<PathBuf, &'static str> {
    let (url, fragment) = url.split_once('#').unwrap_or((url, ""));
    let (url, query) = url.split_once('?').unwrap_or((url, ""));
    let (authority, path) = match url.strip_prefix("//") {
        Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
        None => ("", url),
    };
    let (host, port) = authority.rsplit_once(':').unwrap_or((authority, ""));
    let faults = [
        (authority.contains('@'), "user and password not allowed with file URLs"),
        (!fragment.is_empty(), "fragments not allowed with file URLs"),
        (!query.is_empty(), "query parameters not allowed with file URLs"),
        (!port.is_empty(), "ports not allowed with file URLs"),
        (!["", "localhost"].contains(&host), "file URLs must leave host empty or use localhost"),
    ];
    match faults.into_iter().find(|(is_there, _)| *is_there) {
        Some((_, why)) => Err(why),
        None => {
            Ok(OsString::from_vec(etchd_stdx::percent::decode(path).or(Err("invalid URL escape"))?).into())
        }
    }
}
