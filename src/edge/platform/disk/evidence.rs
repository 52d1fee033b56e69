//! Preserves corrupt data for the operator, and stores the marker of the repair that replaces it.
//!
//! ```text
//! member/repair                      the marker; the WAL directory has a copy as segment 0
//! member/corrupt.N/report            what was found; its `keep:` lines name what outlasts the repair
//! member/corrupt.N/member/etchd/     `data` and `raft`, so that `corrupt.N` can be read as a data directory
//! ```
//!
//! Files are only renamed or linked. If `data` or `raft` is on another file system, its files move to a `corrupt.N`
//! inside that directory, and a symlink points there.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf, absolute};
use std::time::Duration;

use super::durable::{sync_directory, sync_parent, write_file};
use super::error::is_unreadable;
use super::names::{CHECKPOINTS, MEMBER, OWN, RECEIVED};
use super::paths::{create_directory, entries, is_stored_separately, is_there, remove_if_there};
use super::segments::{LogFiles, segment_number, wal_dir_in};
use crate::os::system;
use etchd_consensus::repair::RepairMarker;
use etchd_consensus::wal::{END_MARK_FILE, REPAIR_SEGMENT};
use etchd_store::files::{FileName, RESERVE, StoredFile};

const PREFIX: &str = "corrupt.";
const MARKER: &str = "repair";
const REPORT: &str = "report";
const KEEP: &str = "keep: ";
/// The value of a `keep:` line after a hash mismatch, when this copy may be the right one.
const EVERYTHING: &str = "everything";
/// Evidence contains values that clients have since deleted, so it is not kept forever.
const KEPT_FOR: Duration = Duration::from_secs(30 * 24 * 3_600);

/// The evidence and the marker in one data directory. Clones refer to the same files.
#[derive(Clone, Debug)]
pub struct CorruptionEvidence {
    home: PathBuf,
    /// The member's checkpoint directory and WAL directory.
    sources: [PathBuf; 2],
    wal: LogFiles,
}

/// True for the name of a checkpoint file, the end mark, or a WAL segment other than the repair marker.
fn is_data(name: &str) -> bool {
    let is_wal = name == END_MARK_FILE || segment_number(name).is_some_and(|number| number != REPAIR_SEGMENT);
    is_wal || FileName::parse(name).is_some()
}

/// The checkpoint directory and WAL directory inside one `corrupt.N`.
fn checkpoint_and_wal_dirs(evidence: &Path) -> [PathBuf; 2] {
    let own = evidence.join(MEMBER).join(OWN);
    [own.join(CHECKPOINTS), wal_dir_in(&own)]
}

/// The `keep:` values in a `corrupt.N` directory's report, which name the files to preserve after the repair.
/// `None` if there is no report yet, because the data is still being moved.
fn report_keep_values(evidence: &Path) -> Option<Vec<String>> {
    let report = fs::read_to_string(evidence.join(REPORT)).ok()?;
    Some(report.lines().filter_map(|line| line.strip_prefix(KEEP)).map(str::to_owned).collect())
}

/// True if this `corrupt.N` directory was created for a hash mismatch. All its files are then kept.
fn is_mismatch(evidence: &Path) -> bool {
    report_keep_values(evidence).is_some_and(|kept| kept == [EVERYTHING])
}

/// The files in a `corrupt.N` directory that are deleted once the repair is complete: all except manifests, state
/// files and those that the report names. Empty after a hash mismatch, or without a report.
fn intact_files(evidence: &Path) -> Vec<PathBuf> {
    let Some(kept) = report_keep_values(evidence).filter(|kept| *kept != [EVERYTHING]) else {
        return Vec::new();
    };
    let is_small =
        |name: &str| matches!(FileName::parse(name), Some(FileName::Manifest(_) | FileName::State(_)));
    let is_intact = |name: &str| !is_small(name) && !kept.iter().any(|kept| kept == name);
    checkpoint_and_wal_dirs(evidence).iter().flat_map(|part| entries(part, is_intact)).collect()
}

/// Deletes an evidence directory, including its parts on other file systems.
fn remove(evidence: &Path) -> io::Result<()> {
    let elsewhere = checkpoint_and_wal_dirs(evidence).into_iter().filter_map(|part| fs::read_link(part).ok());
    elsewhere.chain([evidence.to_owned()]).try_for_each(|path| remove_if_there(&path))
}

impl CorruptionEvidence {
    pub(super) fn new(home: &Path, checkpoints: &Path, wal: LogFiles) -> CorruptionEvidence {
        CorruptionEvidence {
            home: home.to_owned(),
            sources: [checkpoints.to_owned(), wal.path().to_owned()],
            wal,
        }
    }

    /// The paths of the repair marker's two copies. Either shows that a repair has begun if the other is lost.
    pub fn marker_paths(&self) -> [PathBuf; 2] {
        [self.wal.segment_path(REPAIR_SEGMENT), self.home.join(MARKER)]
    }

    /// True if a repair has begun and not finished.
    fn has_marker(&self) -> bool {
        self.marker_paths().iter().any(|path| is_there(path))
    }

    /// Reads the existing copies of the marker. An unreadable copy is returned as empty.
    pub fn read_markers(&self) -> io::Result<Vec<Vec<u8>>> {
        let read = |path| match fs::read(path) {
            Err(error) if is_unreadable(&error) => Ok(Vec::new()),
            content => content,
        };
        self.marker_paths().into_iter().filter(|path| is_there(path)).map(read).collect()
    }

    /// Durably writes both copies of the repair marker, or removes them if `content` is `None`.
    pub fn write_marker(&self, content: Option<&[u8]>) -> io::Result<()> {
        self.marker_paths().iter().try_for_each(|path| match content {
            Some(content) => write_file(path, content),
            None => remove_if_there(path).and_then(|()| sync_parent(path)),
        })
    }

    /// Deletes the file that reserves space for when the disk is full. The member recreates it once it serves.
    pub fn free_reserve(&self) -> io::Result<()> {
        remove_if_there(&self.sources[0].join(RESERVE))
    }

    /// The `corrupt.N` directories, oldest first.
    pub fn directories(&self) -> Vec<PathBuf> {
        self.numbered_directories().into_iter().map(|(_, path)| path).collect()
    }

    /// Like [`CorruptionEvidence::directories`], without those that were set aside for a hash mismatch.
    pub fn directories_without_mismatch(&self) -> Vec<PathBuf> {
        self.directories().into_iter().filter(|evidence| !is_mismatch(evidence)).collect()
    }

    /// The `corrupt.N` directories, each with its N, in ascending order.
    fn numbered_directories(&self) -> Vec<(u64, PathBuf)> {
        let number = |path: &Path| path.file_name()?.to_str()?.strip_prefix(PREFIX)?.parse().ok();
        let all = entries(&self.home, |name| name.starts_with(PREFIX)).into_iter();
        let mut numbered: Vec<_> = all.filter_map(|path| Some((number(&path)?, path))).collect();
        numbered.sort_unstable();
        numbered
    }

    /// Creates the next `corrupt.N` directory and returns its path. If a crash left the last one without a report,
    /// that one is reused.
    fn create_next_directory(&self) -> io::Result<PathBuf> {
        let number = match self.numbered_directories().pop() {
            Some((number, path)) => number.saturating_add(u64::from(is_there(&path.join(REPORT)))),
            None => 1,
        };
        let name = format!("{PREFIX}{number}");
        let evidence = self.home.join(&name);
        create_directory(&evidence.join(MEMBER).join(OWN))?;
        for (source, part) in self.sources.iter().zip(checkpoint_and_wal_dirs(&evidence)) {
            if !is_stored_separately(source, &self.home) {
                create_directory(&part)?;
            } else if !is_there(&part) {
                create_directory(&source.join(&name))?;
                symlink(absolute(source.join(&name))?, &part).and_then(|()| sync_parent(&part))?;
            }
        }
        Ok(evidence)
    }

    /// Moves a received snapshot, the checkpoints and the WAL into an evidence directory, and then writes its
    /// report. Resumes an interrupted move, and does nothing if there is nothing to move.
    pub fn set_aside(&self, marker: &RepairMarker) -> io::Result<()> {
        let (received, files) =
            (self.home.join(RECEIVED), self.sources.each_ref().map(|it| entries(it, is_data)));
        let is_unfinished = self.directories().pop().is_some_and(|last| report_keep_values(&last).is_none());
        if !is_unfinished && !is_there(&received) && files.iter().all(Vec::is_empty) {
            return Ok(());
        }
        let evidence = self.create_next_directory()?;
        // Move the snapshot first, or the next start would install it.
        if is_there(&received) {
            fs::rename(&received, evidence.join(RECEIVED))?;
            sync_directory(&evidence).and_then(|()| sync_directory(&self.home))?;
        }
        for ((source, part), files) in self.sources.iter().zip(checkpoint_and_wal_dirs(&evidence)).zip(files)
        {
            for file in files {
                let target = part.join(file.file_name().expect("it is an entry"));
                // Renaming does nothing if both names are links to one file.
                fs::rename(&file, target).and_then(|()| remove_if_there(&file))?;
            }
            sync_directory(&part).and_then(|()| sync_directory(source))?;
        }
        let floor = marker.floor.map_or("unknown".to_owned(), |floor| {
            format!("term {}, entry {} of term {}", floor.term.0, floor.last.1.0, floor.last.0.0)
        });
        let keep = if marker.is_mismatch { Some(EVERYTHING) } else { marker.file.as_deref() };
        let keep = keep.map(|name| format!("{KEEP}{name}\n")).unwrap_or_default();
        let report = format!("reason: {:?}\nfloor: {floor}\n{keep}", marker.reason);
        write_file(&evidence.join(REPORT), report)
    }

    /// Gives up a repair, and makes the files in `evidence` the member's data again. The member's directories must have been
    /// set aside. The files are linked, so that `evidence` stays whole until the marker is gone.
    pub fn reinstate(&self, evidence: &Path) -> io::Result<()> {
        for (source, part) in self.sources.iter().zip(checkpoint_and_wal_dirs(evidence)) {
            for file in entries(&part, is_data) {
                fs::hard_link(&file, source.join(file.file_name().expect("it is an entry")))?;
            }
            sync_directory(source)?;
        }

        self.write_marker(None)?;
        remove(evidence)
    }

    /// Hard-links a corrupt file, which the running member is about to replace, into a new evidence directory.
    pub(super) fn preserve_corrupt_file(&self, file: StoredFile, reason: &str) -> io::Result<()> {
        let (evidence, name) = (self.create_next_directory()?, file.to_string());
        let which = usize::from(matches!(file, StoredFile::Wal(_)));
        write_file(&evidence.join(REPORT), format!("reason: {reason:?}\n{KEEP}{name}\n"))?;
        fs::hard_link(self.sources[which].join(&name), checkpoint_and_wal_dirs(&evidence)[which].join(name))
    }

    /// Deletes expired evidence, all but the newest directory, and the intact files in the newest. Evidence of a
    /// hash mismatch stays whole until it expires. Does nothing during a repair.
    pub fn prune(&self, unix_time: Duration) -> io::Result<()> {
        let all = if self.has_marker() { Vec::new() } else { self.directories() };
        for evidence in &all {
            let written = fs::metadata(evidence)?.modified()?.duration_since(std::time::UNIX_EPOCH);
            let is_superseded = Some(evidence) != all.last() && !is_mismatch(evidence);
            if is_superseded || written.unwrap_or_default() + KEPT_FOR <= unix_time {
                remove(evidence)?;
            } else {
                intact_files(evidence).iter().try_for_each(fs::remove_file)?;
            }
        }
        Ok(())
    }

    /// The uncorrupted revision files in all `corrupt.N` directories. They may be deleted to free space for a
    /// verified snapshot.
    pub fn intact_records(&self) -> Vec<PathBuf> {
        let files = self.directories().into_iter().flat_map(|evidence| intact_files(&evidence));
        files.filter(|path| path.extension().is_some_and(|extension| extension == "records")).collect()
    }

    /// Deletes the `corrupt.N` directories if the file system of `directory` has fewer than `needed` bytes free. Keeps
    /// those of a hash mismatch, and does nothing during a repair.
    pub(super) fn make_space(&self, directory: &Path, needed: u64) {
        let available =
            File::open(directory).and_then(|directory| system::available_bytes(directory.as_fd()));
        if available.is_ok_and(|available| available < needed) && !self.has_marker() {
            for evidence in &self.directories_without_mismatch() {
                let error = remove(evidence).err().map(tracing::field::display);
                tracing::warn!(directory = %evidence.display(), error, "deleting corrupt data, because the disk is full");
            }
        }
    }

    /// The size of the member's checkpoints and WAL, in bytes.
    pub fn data_bytes(&self) -> u64 {
        let files = self.sources.iter().flat_map(|source| entries(source, is_data));
        files.filter_map(|path| fs::metadata(path).ok()).map(|metadata| metadata.len()).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::{DataDirectory, ScratchDir, SyncPolicy};
    use crate::os::clock::Clock;
    use etchd_consensus::repair::RepairStage;
    use etchd_consensus::wal::WalIdentity;

    const FILES: [StoredFile; 4] = [
        StoredFile::Checkpoint(FileName::Records(1)),
        StoredFile::Checkpoint(FileName::Records(2)),
        StoredFile::Checkpoint(FileName::Manifest(1)),
        StoredFile::Wal(1),
    ];

    #[test]
    fn evidence_is_whole_during_a_repair_and_bounded_afterwards() {
        for has_wal_dir in [false, true] {
            let scratch = ScratchDir::new("evidence");
            let wal_dir = has_wal_dir.then(|| scratch.0.join("wal"));
            let data = DataDirectory::create(&scratch.0.join(MEMBER), wal_dir.as_deref(), SyncPolicy::On)
                .expect("opens");
            let evidence = data.evidence();
            let repair = |is_mismatch| {
                for file in FILES {
                    let source = &evidence.sources[usize::from(matches!(file, StoredFile::Wal(_)))];
                    fs::write(source.join(file.to_string()), "x").expect("writes");
                }
                let marker = RepairMarker {
                    identity: WalIdentity { cluster_id: 1, member_id: 2 },
                    floor: None,
                    members: Vec::new(),
                    reason: format!("a\n{KEEP}{EVERYTHING}"),
                    file: Some(FILES[1].to_string()),
                    is_mismatch,
                    stage: RepairStage::MovingData,
                };
                evidence.write_marker(Some(&marker.encode())).expect("writes");
                (0..2).for_each(|_| evidence.set_aside(&marker).expect("can be repeated"));
                assert_eq!((evidence.data_bytes(), data.log().segments().expect("lists")), (0, vec![]));
            };
            let files_after = |later| {
                evidence.prune(Clock.unix_time() + later).expect("prunes");
                let count = |path: PathBuf| {
                    checkpoint_and_wal_dirs(&path).iter().map(|part| entries(part, is_data).len()).sum()
                };
                evidence.directories().into_iter().map(count).collect::<Vec<usize>>()
            };
            [true, false, false].into_iter().for_each(repair);
            evidence.make_space(&scratch.0, u64::MAX);
            assert_eq!((files_after(KEPT_FOR), evidence.intact_records().len()), (vec![4, 4, 4], 2));
            evidence.write_marker(None).expect("removes");
            assert_eq!(files_after(Duration::ZERO), [4, 2]);
            evidence.make_space(&scratch.0, u64::MAX);
            assert_eq!(files_after(Duration::ZERO), [4]);
            assert_eq!(files_after(KEPT_FOR + Duration::from_secs(1)), [0; 0]);
            assert_eq!(
                entries(data.log().path(), |name| name.starts_with(PREFIX)),
                [""; 0].map(PathBuf::from)
            );
        }
    }
}
