//! Plans this member's start, and keeps the notes from which later starts are planned.
//!
//! A member on a full disk has to start, so that data can be deleted. A note that cannot be written is therefore only
//! logged.

use crate::config::ServerConfig;
use crate::former_peers::FormerPeers;
use crate::import::StartFlags;
use crate::listeners::existing_peer_tls;
use crate::recovery::{self, RecoveredData};
use crate::start::{StartError, data_error};
use etchd_consensus::wal::RecoveryOutcome;
use etchd_platform::datadir::{read_only, survey};
use etchd_platform::disk::{DataDirectory, NoteKind};
use etchd_platform::tls::PeerTls;
use etchd_sequencer::boot::{self, BootFacts, BootPlan, Survey, classify};

/// Decides how the member starts, and queries its peers if necessary.
///
/// # Errors
/// It must not start with these flags.
pub(super) fn plan(
    config: &ServerConfig,
    survey: &Survey,
    log: &RecoveredData,
    is_repairing: bool,
    secure: Option<&PeerTls>,
) -> Result<BootPlan, StartError> {
    let facts = BootFacts { members: log.members(), is_repairing, notes: survey.into() };
    let peers = FormerPeers::of(config, secure);
    let plan = boot::plan(StartFlags::of(config).boot, &facts, &|peer| peers.query(log.identity, peer))?;

    if plan.ignores_force {
        tracing::error!(
            other_members = facts.members.map_or(0, |members| members.others.len()),
            what_to_do =
                "remove the flag. If the quorum is lost again, stop this member and run `etchd recover`",
            "ignoring --force-new-cluster: the previous start already used it, and members were added since"
        );
    }
    Ok(plan)
}

/// Rejects `--force-new-cluster` before the first start after an upgrade renames the WAL, so that the previous release can
/// still start. Any other problem is left to the real start.
///
/// # Errors
/// The member must not start with that flag.
pub(super) fn rehearse_upgrade(config: &ServerConfig) -> Result<(), StartError> {
    let forced = config.cluster.force_new_cluster.then(|| survey(&config.storage.layout));
    let Some(found) = forced.filter(|found| !found.wal.has_current && classify(found).is_ok()) else {
        return Ok(());
    };
    let read = recovery::read_if_memory_allows(&read_only(&found), &mut |_, _, _| ());
    let Ok(Some((restored, RecoveryOutcome::Log(mut log)))) = read else { return Ok(()) };

    let members = recovery::take_start(&restored, &mut log)
        .map(|start| recovery::stored_members(&restored, &start, log.identity.member_id));
    let (facts, secure) =
        (BootFacts { members, is_repairing: false, notes: (&found).into() }, existing_peer_tls(config));
    let peers = FormerPeers::of(config, secure.as_ref());
    Ok(boot::plan(StartFlags::of(config).boot, &facts, &|peer| peers.query(log.identity, peer)).map(drop)?)
}

/// Updates the notes before Raft starts.
///
/// # Errors
/// The record of an earlier `--force-new-cluster` cannot be removed.
pub(super) fn record_plan(
    config: &ServerConfig,
    plan: &BootPlan,
    data: &DataDirectory,
) -> Result<(), StartError> {
    // The record goes even if the member never becomes ready.
    if !config.cluster.force_new_cluster {
        data.remove_note(NoteKind::ForcedStart).map_err(data_error)?;
    }
    if plan.records_checked_members {
        record_checked_members(data);
    }
    if plan.records_restore
        && let Err(error) = data.update_note(NoteKind::Restored, "")
    {
        let what_to_do = "stop the old members before you restart this one";
        tracing::error!(%error, what_to_do, "failed to record that the data comes from a forced start or a recovery");
    }
    Ok(())
}

/// Records that the stored member list is right, so that later starts need not have the peers confirm it.
pub(super) fn record_checked_members(data: &DataDirectory) {
    if let Err(error) = data.write_note(NoteKind::CheckedMembers, "") {
        tracing::warn!(%error, "failed to record that the member list is confirmed");
    }
}

/// Records that this start had `--force-new-cluster`. Call it after the other members are removed, and before a client
/// can add a member.
pub(super) fn record_forced_start(data: &DataDirectory) {
    if let Err(error) = data.update_note(NoteKind::ForcedStart, "") {
        let what_to_do = "remove --force-new-cluster before you add a member";
        tracing::error!(%error, what_to_do, "failed to record the use of --force-new-cluster");
    }
}
