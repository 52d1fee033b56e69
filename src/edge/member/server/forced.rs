//! Keeps a leftover `--force-new-cluster` from splitting a cluster that has grown again.
//!
//! A start with the flag leaves a note, and a start without it removes the note. With the note, the flag counts
//! only where the others cannot have a quorum.

use crate::config::Config;
use crate::mixing::{check_forced_start, responds};
use crate::recovery::Log;
use crate::start::StartError;
use etchd_platform::disk::{DataDirectory, Note, has_generation, is_there};
use etchd_platform::tls::Members;

/// True if the flag is set, and was set at the last start, too.
pub(super) fn is_repeated(config: &Config) -> bool {
    config.cluster.force_new_cluster
        && is_there(Note::ForcedStart.file(&config.storage.layout.data_dir).path())
}

/// Checks the first start after a release that left no note, where the flag may be left over, too.
pub(super) fn check_upgrade(config: &Config, log: &Log, secure: Option<&Members>) -> Result<(), StartError> {
    let is_known = is_repeated(config) || has_generation(&config.storage.layout.data_dir);
    if is_known || !config.cluster.force_new_cluster {
        return Ok(());
    }
    check_forced_start(log.other_members().iter(), log.is_voter(), secure)
}

/// Removes the note, for a start without the flag. The member need not become ready for that.
pub(super) fn forget(config: &Config) -> Result<(), StartError> {
    let note = Note::ForcedStart.file(&config.storage.layout.data_dir);
    note.remove().map_err(|error| StartError::Data { doing: "remove", path: note.path().to_owned(), error })
}

/// True if this start elects the member without listening for a leader. A flag that may be left over does so
/// only if there are others to leave, because the disk may be an old copy.
pub(super) fn skips_listening(config: &Config, log: &Log) -> bool {
    config.cluster.force_new_cluster && !log.is_new() && (log.has_others() || !is_repeated(config))
}

/// Records that the data counts as restored if this start is forced. Returns true if it counts as restored.
pub(super) fn settle_restored(config: &Config, data: &DataDirectory) -> bool {
    let is_recorded = is_there(data.restored_note().path());
    // A member on a full disk has to start, so that data can be deleted.
    if config.cluster.force_new_cluster
        && !is_recorded
        && let Err(error) = data.note_restored()
    {
        let what_to_do = "stop the old members before you start this one without --force-new-cluster";
        tracing::error!(%error, what_to_do, "failed to record that the data comes from a forced start");
    }
    is_recorded || config.cluster.force_new_cluster
}

/// Leaves the note, once the other members are gone and before a client can add one.
pub(super) fn record(config: &Config) {
    let note = Note::ForcedStart.file(&config.storage.layout.data_dir);
    // A member on a full disk has to start, so that data can be deleted.
    if !is_there(note.path())
        && let Err(error) = note.write("")
    {
        let what_to_do = "remove --force-new-cluster before you add a member";
        tracing::error!(%error, what_to_do, "failed to record the use of --force-new-cluster");
    }
}

/// True if the flag is left over, and this start has to ignore it.
pub(super) fn is_left_over(config: &Config, log: &Log, secure: Option<&Members>) -> bool {
    if !is_repeated(config) {
        return false;
    }
    let others = log.other_members();
    let is_needed = match &others.iter().filter(|member| !member.is_learner).collect::<Vec<_>>()[..] {
        [] => others.is_empty(),
        // Two-node cluster managers use the flag for every failover. One voter of two has no quorum.
        [only] => log.is_voter() && !responds(only, secure),
        _ => false,
    };
    if !is_needed {
        tracing::error!(
            other_members = others.len(),
            what_to_do =
                "remove the flag. If the quorum is lost again, stop this member and run `etchd recover`",
            "ignoring --force-new-cluster: the previous start already used it, and members were added since"
        );
    }
    !is_needed
}
