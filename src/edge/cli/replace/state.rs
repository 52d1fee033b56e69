//! The state file, which records the latest replacement in a cluster.
//!
//! The member list alone cannot resume a replacement: after the removal it has neither the name nor the peer
//! URLs, and after the promotion the new member looks like the old one. A key in the cluster would not do,
//! because the CORRUPT and NOSPACE alarms block writes.

use std::path::{Path, PathBuf};
use std::{fs, io};

use etchd_platform::disk::write_file;
use serde_json::{Value, json};

/// A replacement. It is saved before the removal, so it has begun only if the old member is gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MemberReplacement {
    pub name: String,
    pub old_id: u64,
    /// The new member's peer URLs, sorted.
    pub peer_urls: Vec<String>,
    /// True once the new member has been seen as a voter.
    pub is_finished: bool,
}

impl MemberReplacement {
    /// Parses the state file's JSON; `None` if it is corrupt.
    fn parse(bytes: &[u8]) -> Option<MemberReplacement> {
        let value: Value = serde_json::from_slice(bytes).ok()?;
        let urls = value["peer_urls"].as_array()?.iter().map(|url| url.as_str().map(str::to_owned));
        Some(MemberReplacement {
            name: value["name"].as_str()?.to_owned(),
            old_id: u64::from_str_radix(value["old_id"].as_str()?, 16).ok()?,
            peer_urls: urls.collect::<Option<_>>()?,
            is_finished: value["is_finished"].as_bool()?,
        })
    }
}

/// The state file of one cluster.
pub(super) struct StateFile {
    directory: PathBuf,
    path: PathBuf,
    pub replacement: Option<MemberReplacement>,
}

impl StateFile {
    /// Reads the cluster's file in `$XDG_STATE_HOME/etchd`. A missing file means that there is no replacement.
    pub(super) fn open(cluster_id: u64) -> Result<StateFile, String> {
        let variable = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let base = variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
        let directory =
            base.ok_or("set XDG_STATE_HOME to the absolute path of a writable directory")?.join("etchd");
        let path = directory.join(format!("replace-{cluster_id:x}.json"));
        let replacement = match fs::read(&path) {
            Ok(bytes) => Some(MemberReplacement::parse(&bytes).ok_or_else(|| {
                format!("the state file {} is corrupt: delete it, and check the member list", path.display())
            })?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(io_error_text("read", &path, &error)),
        };
        Ok(StateFile { directory, path, replacement })
    }

    /// Replaces the file atomically and durably.
    pub(super) fn save(&mut self, replacement: MemberReplacement) -> Result<(), String> {
        if self.replacement.as_ref() == Some(&replacement) {
            return Ok(());
        }
        let MemberReplacement { name, old_id, peer_urls, is_finished } = &replacement;
        let old_id = format!("{old_id:x}");
        let value =
            json!({ "name": name, "old_id": old_id, "peer_urls": peer_urls, "is_finished": is_finished });
        let written =
            fs::create_dir_all(&self.directory).and_then(|()| write_file(&self.path, format!("{value}\n")));
        written.map_err(|error| io_error_text("write", &self.path, &error))?;
        self.replacement = Some(replacement);
        Ok(())
    }
}

/// The message for an I/O error on the state file. `verb` is "read" or "write".
fn io_error_text(verb: &str, path: &Path, error: &io::Error) -> String {
    format!(
        "cannot {verb} the state file {}: {error}. Set XDG_STATE_HOME to a writable directory.",
        path.display()
    )
}
