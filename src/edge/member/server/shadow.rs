//! The start of a shadow: its verdict is read from its file, and follows a snapshot from the leader.

use std::io;

use crate::config::Config;
use crate::import;
use crate::start::StartError;
use etchd_platform::disk::{Note, NoteFile};
use etchd_platform::os::clock::Clock;
use etchd_sequencer::node::ShadowConfig;
use etchd_state::shadow::Verdict;

/// The times and the verdict of the member, if it is a shadow.
///
/// # Errors
/// The verdict can't be read.
pub(super) fn start(config: &Config) -> Result<Option<(ShadowConfig, Verdict)>, StartError> {
    let Some((delay, present_interval)) = config.sequencer.shadow else { return Ok(None) };
    let verdict = read(&Note::Verdict.file(&config.storage.layout.data_dir))?;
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

/// Ends the agreement so far if the leader's snapshot is about to replace the data. This comes first, so that
/// no kill leaves the new data with the verdict about the old.
///
/// # Errors
/// The verdict can't be read or written.
pub(super) fn note_snapshot(config: &Config) -> Result<(), StartError> {
    if config.sequencer.shadow.is_none() || !import::has_received(config) {
        return Ok(());
    }
    let file = Note::Verdict.file(&config.storage.layout.data_dir);
    let before = read(&file)?;
    if before.equal == 0 {
        return Ok(());
    }
    tracing::warn!(
        "a snapshot from the leader is replacing the shadow's data, so the comparison count is reset"
    );
    file.write(&before.after_snapshot(Clock.unix_time().as_secs()).text()).map_err(failed("write", &file))
}

fn read(file: &NoteFile) -> Result<Verdict, StartError> {
    let Some(text) = file.read().map_err(failed("read", file))? else { return Ok(Verdict::default()) };
    Verdict::parse(&text).ok_or_else(|| StartError::Other {
        what: format!(
            "the shadow's verdict file {:?} is corrupt or was written by a later release",
            file.path()
        ),
        advice: "remove that file to restart the comparisons; earlier logs show whether there was a mismatch"
            .to_owned(),
    })
}

fn failed(doing: &'static str, file: &NoteFile) -> impl FnOnce(io::Error) -> StartError {
    let path = file.path().to_owned();
    move |error| StartError::Data { doing, path, error }
}
