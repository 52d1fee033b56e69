//! Keeps a leftover `--force-new-cluster` from splitting a cluster that has grown again.
//!
//! Starting with the flag writes a note file, and starting without it removes the file. While the file exists, the
//! flag applies only if the other members cannot have a quorum.

use crate::config::ServerConfig;
use crate::mixing::{check_forced_start, responds};
use crate::recovery::RecoveredData;
use crate::start::StartError;
use etchd_platform::disk::{DataDirectory, NoteKind};
use etchd_platform::tls::PeerTls;
use etchd_sequencer::boot::Survey;

/// True if `--force-new-cluster` is set, and was also set at the previous startup.
pub(super) fn is_repeated(config: &ServerConfig, survey: &Survey) -> bool {
    config.cluster.force_new_cluster && survey.was_forced
}

/// Fails if `--force-new-cluster` would split a running cluster. Checks only data last served by a release that did not
/// record the flag's use, because only there can a leftover flag go unrecognized.
pub(super) fn check_upgrade(
    config: &ServerConfig,
    survey: &Survey,
    log: &RecoveredData,
    secure: Option<&PeerTls>,
) -> Result<(), StartError> {
    let is_known = is_repeated(config, survey) || survey.generations.stored.is_some();
    if is_known || !config.cluster.force_new_cluster {
        return Ok(());
    }
    check_forced_start(log.other_members().iter(), log.is_voter(), secure)
}

/// True if `--force-new-cluster` lets the member elect itself without first listening for a leader. If the previous
/// start had the flag too, this holds only if there are other members to drop, because the disk may be an old copy.
pub(super) fn skips_listening(config: &ServerConfig, survey: &Survey, log: &RecoveredData) -> bool {
    config.cluster.force_new_cluster && !log.is_new() && (log.has_others() || !is_repeated(config, survey))
}

/// With `--force-new-cluster`, marks the data as restored, because old members with the same cluster ID may still be
/// running. Returns true if the data counts as restored, by this start or an earlier restore.
pub(super) fn mark_restored_if_forced(config: &ServerConfig, survey: &Survey, data: &DataDirectory) -> bool {
    let is_recorded = survey.is_restored;
    // A member on a full disk has to start, so that data can be deleted.
    if config.cluster.force_new_cluster
        && !is_recorded
        && let Err(error) = data.write_note(NoteKind::Restored, "")
    {
        let what_to_do = "stop the old members before you start this one without --force-new-cluster";
        tracing::error!(%error, what_to_do, "failed to record that the data comes from a forced start");
    }
    is_recorded || config.cluster.force_new_cluster
}

/// Records that this start used `--force-new-cluster`. Call it after the other members are removed, and before a client
/// can add a member.
pub(super) fn record(data: &DataDirectory) {
    // A member on a full disk has to start, so that data can be deleted.
    if let Err(error) = data.update_note(NoteKind::ForcedStart, "") {
        let what_to_do = "remove --force-new-cluster before you add a member";
        tracing::error!(%error, what_to_do, "failed to record the use of --force-new-cluster");
    }
}

/// True, with an error logged, if `--force-new-cluster` is left over from the previous start and must be ignored. A
/// repeated flag still applies if there is no other member, or if this is one of two voters and the other does not
/// respond.
pub(super) fn is_left_over(
    config: &ServerConfig,
    survey: &Survey,
    log: &RecoveredData,
    secure: Option<&PeerTls>,
) -> bool {
    if !is_repeated(config, survey) {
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
