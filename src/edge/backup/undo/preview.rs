//! Binds a later command to the plan that a preview has shown.
//!
//! The command that a preview prints carries its revisions as flags. A user who merely adds `--yes` has the same
//! command line as a script that never requested a preview, so a file must distinguish them.

use std::fs::{self, DirBuilder};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::{env, io};

use aws_lc_rs::digest::{SHA256, digest};

use super::live::LiveCluster;
use super::past::BackedUpState;
use crate::commands::{CommandFailure, PROGRAM};
use crate::reading::chain_name;
use etchd_stdx::text::{quoted, quoted_bytes};
use etchd_stdx::types::Revision;
use etchd_tool::command_line::CommandLine;
use etchd_tool::remote::RemoteServers;

/// The flags for both ends of the range to undo.
const SPAN: [&str; 4] = ["revision", "time", "until-revision", "until"];

/// The shell command that applies exactly this plan. It omits the password, and will prompt for it.
pub(super) fn command(
    line: &CommandLine,
    servers: &RemoteServers,
    past: &BackedUpState,
    live: &LiveCluster<'_>,
) -> String {
    let program = env::args_os().next().unwrap_or_else(|| PROGRAM.into());
    let mut text = format!("{} undo", quoted_bytes(program.as_bytes()));
    for (flag, value) in line.0.iter().filter_map(|(flag, value)| Some(((*flag)?, value.as_bytes()))) {
        let value = match flag {
            "endpoints" | "other-cluster" | "password" | "previewed-at" | "yes" => continue,
            _ if SPAN.contains(&flag) => continue,
            "user" if line.value("password").unwrap_or_default().is_empty() => {
                value.split(|byte| *byte == b':').next().unwrap_or_default()
            }
            // Strip credentials from the URL. S3 does not use them.
            "s3-endpoint" if value.contains(&b'@') => {
                let scheme = value.split(|byte| *byte == b':').next().unwrap_or_default();
                &[scheme, b"://", value.rsplit(|byte| *byte == b'@').next().unwrap_or_default()].concat()
            }
            _ => value,
        };
        text += &format!(" --{flag}={}", quoted_bytes(value));
    }
    // Pin the chain, because several histories may contain the revision that a time resolved to.
    let has_one_chain = past.states().all(|state| state.chain == past.start.chain);
    if line.value("time").or(line.value("until")).is_some() && line.value("chain").is_none() && has_one_chain
    {
        text += &format!(" --chain={}", chain_name(past.start.chain));
    }
    text.extend(live.why_foreign().map(|_| " --other-cluster"));
    format!(
        "{text} --endpoints={} {}{} --yes",
        quoted(&servers.endpoints.join(",")),
        revision_flags(past),
        live.revision
    )
}

/// The flags with a plan's revisions. They end in `--previewed-at=`, to which the caller appends the cluster's
/// revision.
fn revision_flags(past: &BackedUpState) -> String {
    let end = past.end.as_ref().map(|end| format!(" --until-revision={}", end.revision));
    format!("--revision={}{} --previewed-at=", past.start.revision, end.unwrap_or_default())
}

/// The error for a preview that no longer matches the cluster or the backup. It advises a new preview.
pub(super) fn stale_preview_error(why: &str) -> CommandFailure {
    CommandFailure::Work(format!("{why}. For a new preview, leave out --yes and --previewed-at"))
}

/// The file that records the revisions of a request's last preview. `None` if the user has no home directory.
pub(super) struct PreviewFile(Option<PathBuf>);

impl PreviewFile {
    /// Locates the preview file for this command. Its name hashes the cluster ID, the endpoints, and the flags that
    /// select the keys and the range, as typed.
    pub(crate) fn of(line: &CommandLine, servers: &RemoteServers, cluster: u64) -> PreviewFile {
        let flags = ["from", "prefix", "namespace", "etcd-prefix"].iter().chain(&SPAN);
        let values: Vec<Vec<&[u8]>> =
            flags.map(|flag| line.values(flag).map(OsStrExt::as_bytes).collect()).collect();
        let hash = digest(&SHA256, format!("{cluster} {:?} {values:?}", servers.endpoints).as_bytes());
        let hash = u128::from_be_bytes(*hash.as_ref().first_chunk().expect("it has 32 bytes"));
        let directory = env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
        let directory = directory.or_else(|| Some(env::home_dir()?.join(".local/state")));
        PreviewFile(directory.map(|directory| directory.join(format!("{PROGRAM}/preview-{hash:032x}"))))
    }

    /// Records that a plan was shown while the cluster was at `revision`.
    pub(crate) fn save(&self, past: &BackedUpState, revision: Revision) -> io::Result<()> {
        let path = self.0.as_ref().ok_or_else(|| io::Error::other("HOME is not set"))?;
        DirBuilder::new().recursive(true).mode(0o700).create(path.parent().expect("it is in a folder"))?;
        fs::write(path, format!("{}{revision}\n", revision_flags(past)))
    }

    /// The cluster's revision at the last saved preview of this command. `None` if there is no readable record.
    ///
    /// # Errors
    /// That preview was of another backup state, as happens with `--time "10m ago"`, or its file is corrupt.
    pub(crate) fn recall(&self, past: &BackedUpState) -> Result<Option<Revision>, CommandFailure> {
        let Some(kept) = self.0.as_ref().and_then(|path| fs::read(path).ok()) else { return Ok(None) };
        let kept = String::from_utf8_lossy(&kept);
        let revision =
            kept.strip_prefix(&revision_flags(past)).and_then(|rest| rest.strip_suffix('\n')?.parse().ok());
        revision.map(Some).ok_or_else(|| {
            stale_preview_error(
                "nothing was written, because the preview was for another revision; use the command \
                that the preview printed",
            )
        })
    }

    /// Deletes the record once the plan is applied. A leftover file only makes a later command more cautious.
    pub(crate) fn forget(&self) {
        drop(self.0.as_ref().map(fs::remove_file));
    }
}
