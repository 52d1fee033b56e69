//! Brings a data directory into a state that a server can open, one step at a time.

use super::received::finish_snapshot_install;
use super::take_over::{finish_take_over, take_over};
use crate::config::ServerConfig;
use crate::listeners::while_unready;
use crate::start::{StartError, data_error};
use etchd_platform::datadir::{Relocation, RelocationOutcome, lock_for_take_over, survey};
use etchd_sequencer::boot::{DataDirState, MirrorNote, Survey, classify};
use etchd_state::api::availability::Condition;

/// Finishes installing a peer's snapshot, takes over etcd's data, and moves data in the former layout to `member/etchd`.
/// `is_listening` is true if the listeners already give clients not-ready responses.
///
/// # Errors
/// The problem, with advice for the operator.
pub fn prepare_data_dir(config: &ServerConfig, is_listening: bool) -> Result<(), StartError> {
    let layout = &config.storage.layout;
    let mut tried = Vec::new();
    loop {
        // Another process may be in the middle of a takeover, so wait for it and look again.
        let found = survey(layout);
        let has_etcd_files = !found.etcd.files.is_empty() && found.mirror_note != MirrorNote::Mirror;
        let lock =
            (has_etcd_files || found.has_staged_takeover).then(|| lock_for_take_over(&layout.data_dir));
        let found = if lock.is_some() { survey(layout) } else { found };

        let state = classify(&found)?;
        if tried.is_empty() {
            warn_about_surroundings(&found);
        }
        // A corrupt snapshot is left to the repair, and data that cannot be moved is served where it is.
        if tried.contains(&state) {
            return Ok(());
        }
        tried.push(state);

        match state {
            DataDirState::Etcd => take_over(config, &found)?,
            DataDirState::TakeoverStaged => finish_take_over(layout, &found)?,
            DataDirState::Installing => {
                finish_snapshot_install(
                    layout,
                    &found,
                    config.storage.syncs(),
                    config.sequencer.self_repair,
                )?;
            }
            DataDirState::FormerLayout => relocate(config, is_listening)?,
            DataDirState::Empty | DataDirState::Repairing | DataDirState::Imported | DataDirState::Member => {
                return Ok(());
            }
        }
    }
}

fn warn_about_surroundings(survey: &Survey) {
    let data_dir = survey.paths.data_dir.display();
    if survey.former_layout.is_some_and(|former| !former.has_member_dir) {
        tracing::warn!(
            %data_dir,
            what_to_do = "if you deleted the member directory to start without data, stop this server and delete that directory again",
            "the member directory is missing, but the etchd directory contains data from an earlier release; continuing with that data"
        );
    }
    if survey.is_managed_by_rke2 {
        tracing::warn!(
            %data_dir,
            what_to_do = "stop this member, convert its data with `etchd rollback`, and switch back to etcd",
            "RKE2 manages this data directory, and will fail at its next restart because it cannot read etchd's files"
        );
    }
}

/// Moves data in the former layout to `member/etchd`, or warns that it stays.
fn relocate(config: &ServerConfig, is_listening: bool) -> Result<(), StartError> {
    let Some(relocation) = Relocation::begin(&config.storage.layout).map_err(data_error)? else {
        return Ok(());
    };
    let data_dir = &config.storage.layout.data_dir;
    let relocated = if relocation.is_long() && !is_listening {
        while_unready(config, Condition::Moving, || relocation.move_data())?
    } else {
        relocation.move_data()
    };

    match relocated.map_err(data_error)? {
        RelocationOutcome::Moved => tracing::warn!(
            data_dir = %data_dir.display(),
            what_to_do = "update backups and scripts that refer to the etchd subdirectory to use member or the whole data directory",
            "the data was moved to member/etchd; the etchd subdirectory no longer exists"
        ),
        RelocationOutcome::Stays(reason) => tracing::warn!(
            data_dir = %data_dir.display(),
            reason,
            what_to_do = "back up, replace or delete the whole data directory; the move is retried at every startup",
            "the data stays in the etchd subdirectory: unlike with etcd, copying or deleting the member directory does \
             not copy or delete the data"
        ),
    }
    Ok(())
}
