//! Keeps the simple tokens across a clean restart. Some clients do not log in again when theirs is rejected.
//!
//! No failure here stops a member: its clients then have to log in again, as with etcd.

use etchd_platform::disk::{DataDirectory, NoteKind};
use etchd_platform::os::clock::Clock;
use etchd_state::credentials::SavedTokens;

/// Writes the tokens of a member that has stopped serving.
pub(super) fn save(data: &DataDirectory, saved: &SavedTokens) {
    if !saved.tokens.is_empty()
        && let Err(error) = data.write_note(NoteKind::Tokens, &saved.to_file_text(Clock.unix_time()))
    {
        tracing::warn!(%error, "failed to save the auth tokens; clients have to log in again");
    }
}

/// Reads the saved tokens, and deletes their file. Otherwise a later crash would revive those that have ended since.
pub(super) fn take(data: &DataDirectory) -> Option<SavedTokens> {
    let note = data.note(NoteKind::Tokens);
    let text = note.read().transpose()?;

    let saved = note.remove().and(text).and_then(|text| {
        SavedTokens::parse(&text, Clock.unix_time()).ok_or_else(|| std::io::ErrorKind::InvalidData.into())
    });
    saved
        .inspect_err(
            |error| tracing::warn!(%error, "failed to load the auth tokens; clients have to log in again"),
        )
        .ok()
}
