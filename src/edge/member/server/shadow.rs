//! Starts a shadow, and loads its persisted verdict.

use std::io;

use crate::config::ServerConfig;
use crate::start::StartError;
use etchd_platform::disk::{DataDirectory, NoteFile, NoteKind};
use etchd_platform::os::clock::Clock;
use etchd_sequencer::node::ShadowConfig;
use etchd_state::shadow::ShadowVerdict;

/// For `--shadow`, in which the member compares its data with the cluster's: loads the comparison schedule and the
/// stored results, and logs any earlier mismatch. `None` without the flag.
///
/// # Errors
/// The verdict can't be read.
pub(super) fn start(
    config: &ServerConfig,
    data: &DataDirectory,
) -> Result<Option<(ShadowConfig, ShadowVerdict)>, StartError> {
    let Some((delay, present_interval)) = config.sequencer.shadow else { return Ok(None) };
    let verdict = read_verdict(&data.note(NoteKind::Verdict))?;
    tracing::info!(
        "this member is a shadow: it compares its data with the other members' data and changes nothing"
    );
    if verdict.different > 0 {
        tracing::error!(
            revision = verdict.different_revision,
            what_to_do = "do not migrate; run etchd migrate for details",
            "the shadow found a data mismatch before this restart"
        );
    }
    Ok(Some((ShadowConfig { delay, present_interval, began: (Clock.now(), Clock.unix_time()) }, verdict)))
}

/// Reads the stored results of earlier data comparisons. A missing file gives an empty result.
fn read_verdict(file: &NoteFile) -> Result<ShadowVerdict, StartError> {
    let Some(text) = file.read().map_err(to_start_error("read", file))? else {
        return Ok(ShadowVerdict::default());
    };
    ShadowVerdict::parse(&text).ok_or_else(|| StartError::Other {
        what: format!(
            "the shadow's verdict file {:?} is corrupt or was written by a later release",
            file.path()
        ),
        advice: "remove that file to restart the comparisons; earlier logs show whether there was a mismatch"
            .to_owned(),
    })
}

/// Returns a `map_err` closure that wraps an I/O error with the action `doing` and the file's path.
fn to_start_error(doing: &'static str, file: &NoteFile) -> impl FnOnce(io::Error) -> StartError {
    let path = file.path().to_owned();
    move |error| StartError::Data { doing, path, error }
}
