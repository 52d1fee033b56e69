//! The data that an unfinished repair has set aside. A read error that has since passed leaves it intact, and if the
//! cluster lost its quorum meanwhile, it may be the newest there is.

use std::path::PathBuf;

use super::{OfflineDataDir, read};
use etchd_consensus::repair::{RepairMarker, RepairStage};
use etchd_member::recovery::{RecoveryDirectory, RepairStore};
use etchd_platform::datadir::{DataDirLayout, open};
use etchd_platform::disk::SyncPolicy;

/// The former data of a member whose repair is unfinished.
pub(super) struct FormerData {
    /// The `corrupt.N` directory.
    pub(super) offline: OfflineDataDir,
    marker: RepairMarker,
}

impl FormerData {
    /// Finds the newest `corrupt.N` of this member in which every file verifies. After a hash mismatch there is none,
    /// because wrong data verifies, too.
    pub(super) fn find(member: &OfflineDataDir) -> Option<FormerData> {
        let marker = member.data.repair_markers().ok()?.iter().find_map(|copy| RepairMarker::decode(copy))?;
        let last_entry_of = |directory: PathBuf| {
            let offline = OfflineDataDir::lock(DataDirLayout::resolve(&directory, None)).ok()?;
            let found = read(&offline.data).ok()?;
            let is_whole = found.lost.is_empty() && found.repaired.is_empty();
            (is_whole && found.identity == Some(marker.identity)).then_some((found.last, offline))
        };

        let directories =
            member.data.evidence().directories_without_mismatch().into_iter().filter(|_| !marker.is_mismatch);
        let (_, offline) = directories.filter_map(last_entry_of).max_by_key(|(last, _)| *last)?;
        Some(FormerData { offline, marker })
    }

    /// True if the member may have acknowledged writes since, with the data that it has received.
    pub(super) fn may_be_outdated(&self) -> bool {
        self.marker.stage == RepairStage::Rebuilding
    }

    /// Makes it the member's data again. What the repair has received is set aside in turn, so that nothing is lost if this
    /// is interrupted.
    pub(super) fn reinstate(self, member: &DataDirLayout) -> Result<(), String> {
        let (data, _) = open(member, SyncPolicy::On).map_err(|error| error.to_string())?;
        let marker = RepairMarker { stage: RepairStage::MovingData, ..self.marker };
        data.write_marker(&marker)
            .and_then(|()| data.set_aside(&marker))
            .map_err(|error| error.to_string())?;

        let evidence = &self.offline.layout.data_dir;
        data.evidence()
            .reinstate(evidence)
            .map_err(|error| format!("cannot move {} back: {error}", evidence.display()))
    }
}
