//! Salvages the readable parts of a corrupt data directory.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::{OfflineState, lease_ttl_min};
use etchd_consensus::wal::{self, RecoveryStart, SalvagedLog, SegmentBlock};
use etchd_member::recovery::OnProgress;
use etchd_platform::disk::DataDirectory;
use etchd_platform::os::clock::Clock;
use etchd_platform::os::huge_pages::STORE_PAGES;
use etchd_platform::os::{memory, system};
use etchd_state::api::log_payload;
use etchd_state::apply::Applier;
use etchd_state::apply::align::last_applied;
use etchd_state::apply::replay::replay;
use etchd_state::checkpoint::{
    CheckpointReader, FormatError, LEASE_TTL_UNKNOWN, Manifest, ReplicatedState, SegmentEntry, rebuild,
    repair, select_segments,
};
use etchd_stdx::limits::log::BLOCK_BYTES;
use etchd_stdx::types::{LogIndex, Revision, Term};
use etchd_store::files::FileName;
use etchd_store::mvcc::{CheckedImage, LostRecords, SalvagedSegment, StoreMetadata, salvage_segment};
use etchd_store::revfile::DeadRecords;

/// The label in the progress display.
const SALVAGING: &str = "salvaging readable data";

/// The losses and repairs found while reading the files.
#[derive(Default)]
struct SalvageFindings {
    lost: Vec<String>,
    repaired: Vec<String>,
}

/// The readable part of a checkpoint.
struct SalvagedCheckpoint {
    state: Applier,
    /// The last entry applied to the state, if known.
    applied: Option<(Term, LogIndex)>,
    start: RecoveryStart,
    /// True if the state file is lost: users and roles are gone, and leases are known only by their keys.
    lacks_state: bool,
}

/// Salvages the checkpoint and replays the readable WAL entries on it.
pub(super) fn salvage(data: &DataDirectory, on_progress: OnProgress<'_>) -> Result<OfflineState, String> {
    let mut findings = SalvageFindings::default();
    let names = data.files().names().map_err(|error| error.to_string())?;
    let segments = log_segments(data)?;
    let manifest = match CheckpointReader::newest(&names) {
        None => None,
        Some(name) => findings.decode(data, name, Manifest::decode)?,
    };
    let has_checkpoint = names.iter().any(|name| matches!(name, FileName::State(_)));
    let checkpoint = match manifest {
        Some((number, manifest)) => findings.salvage_with_manifest(data, number, manifest, on_progress)?,
        None => {
            // A WAL that starts at index 1 needs no checkpoint.
            let log = wal::salvage(RecoveryStart::WHOLE, segments.clone(), None);
            if has_checkpoint && !log.entries.contains_key(&LogIndex(1)) {
                findings.salvage_without_manifest(data, &names, on_progress)?
            } else {
                SalvagedCheckpoint {
                    state: empty_applier(),
                    applied: Some(Default::default()),
                    start: RecoveryStart::WHOLE,
                    lacks_state: false,
                }
            }
        }
    };
    let log = wal::salvage(checkpoint.start, segments, data.log().read_end_mark());
    if log.entries.is_empty() && !has_checkpoint {
        return Err(format!("nothing can be read in {}", data.files().path().display()));
    }
    Ok(findings.replay_wal(data, checkpoint, &log))
}

/// An applier with the empty state of a new cluster, before any WAL entry.
pub(super) fn empty_applier() -> Applier {
    let marks =
        StoreMetadata { revision: 1, compact_revision: -1, cleaned_revision: 0, next_file: 1, keys: 0 };
    let (store, replicated) =
        rebuild(marks, Vec::new(), Some(ReplicatedState::default()), Clock.entropy_u64(), system::PAGES);
    Applier::new(store, replicated, lease_ttl_min())
}

impl SalvageFindings {
    /// Decodes a manifest or state file, repairing a flipped bit, and returns it with the number in its name.
    /// Returns `None` if it is missing or beyond repair.
    fn decode<T>(
        &mut self,
        data: &DataDirectory,
        name: FileName,
        decode: impl Fn(&[u8]) -> Result<T, FormatError>,
    ) -> Result<Option<(u64, T)>, String> {
        let path = data.files().path_of(name);
        let Some(bytes) = read_readable_blocks(&path)? else { return Ok(None) };
        let decoded = match decode(&bytes) {
            Err(FormatError::OtherVersion(version)) => {
                return Err(format!(
                    "{} has format {version}, which this version does not read",
                    path.display()
                ));
            }
            Err(FormatError::Corrupt) => repair(&bytes).and_then(|bytes| decode(&bytes).ok()).inspect(|_| {
                self.repaired.push(format!("a flipped bit in {}", path.display()));
            }),
            decoded => decoded.ok(),
        };
        Ok(decoded.map(|decoded| (name.number(), decoded)))
    }

    /// Salvages the record segments that the manifest lists, and the state file of checkpoint `number`.
    fn salvage_with_manifest(
        &mut self,
        data: &DataDirectory,
        number: u64,
        manifest: Manifest,
        on_progress: OnProgress<'_>,
    ) -> Result<SalvagedCheckpoint, String> {
        let Manifest { applied, marks, segments, log: start, .. } = manifest;
        let mut kept: Vec<(CheckedImage, DeadRecords)> = Vec::new();
        let total = segments.iter().fold(0, |sum: u64, segment| sum.saturating_add(segment.bytes));
        let mut done = 0_u64;
        for SegmentEntry { file, bytes, dead } in segments {
            on_progress(SALVAGING, done, total);
            done = done.saturating_add(bytes);
            let path = data.files().path_of(FileName::Records(file));
            let content = read_readable_blocks(&path)?;
            let salvaged = salvage_segment(
                file,
                content.as_deref().unwrap_or_default(),
                usize::try_from(bytes).map_err(|_| format!("{} is too large", path.display()))?,
                dead.as_deref(),
                kept.last().map(|(image, _)| image),
                marks.revision,
                STORE_PAGES,
            );
            map_if_memory_is_low(
                data,
                FileName::Records(file),
                content.as_deref().unwrap_or_default(),
                &salvaged,
            );
            self.note_segment_findings(&path, &salvaged, content.is_none());
            kept.extend(salvaged.segment);
        }
        let state = self.salvage_state_file(data, number)?;
        let lacks_state = state.is_none();
        let (store, replicated) = rebuild(marks, kept, state, Clock.entropy_u64(), system::PAGES);
        let state = Applier::new(store, replicated, lease_ttl_min());
        Ok(SalvagedCheckpoint { state, applied: Some(applied), start, lacks_state })
    }

    /// Salvages the record segments and the newest state file among `names`, when the manifest is lost.
    fn salvage_without_manifest(
        &mut self,
        data: &DataDirectory,
        names: &[FileName],
        on_progress: OnProgress<'_>,
    ) -> Result<SalvagedCheckpoint, String> {
        self.lost.push(format!(
            "the checkpoint manifest in {}: keys that were deleted before the last compaction may \
             reappear, and the history is gone",
            data.files().path().display()
        ));
        let mut found = Vec::new();
        let records = names.iter().copied().filter(|name| matches!(name, FileName::Records(_)));
        let size = |name| fs::metadata(data.files().path_of(name)).map_or(0, |file| file.len());
        let (total, mut done) = (records.clone().map(size).sum(), 0);
        for name in records {
            on_progress(SALVAGING, done, total);
            done += size(name);
            let path = data.files().path_of(name);
            let content = read_readable_blocks(&path)?.unwrap_or_default();
            let salvaged = salvage_segment(
                name.number(),
                &content,
                content.len(),
                None,
                None,
                Revision::MAX,
                STORE_PAGES,
            );
            map_if_memory_is_low(data, name, &content, &salvaged);
            self.note_segment_findings(&path, &salvaged, false);
            found.extend(salvaged.segment.map(|segment| (name.number(), segment)));
        }
        let segments = select_segments(found);
        let revision = segments.last().map_or(1, |(image, _)| image.span()[1].0);
        let next_file = names.iter().map(|name| name.number()).max().unwrap_or(0) + 1;
        let marks =
            StoreMetadata { revision, compact_revision: revision, cleaned_revision: 0, next_file, keys: 0 };
        let newest = names.iter().filter(|name| matches!(name, FileName::State(_))).max();
        let state = newest.map_or(Ok(None), |name| self.salvage_state_file(data, name.number()))?;
        let lacks_state = state.is_none();
        let (store, replicated) = rebuild(marks, segments, state, Clock.entropy_u64(), system::PAGES);
        let state = Applier::new(store, replicated, lease_ttl_min());
        Ok(SalvagedCheckpoint { state, applied: None, start: RecoveryStart::WHOLE, lacks_state })
    }

    /// Decodes the state file of checkpoint `number`. Returns `None`, and records the loss, if it is missing or beyond
    /// repair.
    fn salvage_state_file(
        &mut self,
        data: &DataDirectory,
        number: u64,
    ) -> Result<Option<ReplicatedState>, String> {
        let name = FileName::State(number);
        let state = self.decode(data, name, ReplicatedState::decode)?.map(|(_, state)| state);
        if state.is_none() {
            self.lost.push(format!(
                "{}: all users and roles (so writes that they denied since the checkpoint may be applied) and \
                 the lease TTLs (so leased keys stay until they are deleted)",
                data.files().path_of(name).display()
            ));
        }
        Ok(state)
    }

    /// Records the losses and repairs in one record segment.
    fn note_segment_findings(&mut self, path: &Path, salvaged: &SalvagedSegment, is_missing: bool) {
        let path = path.display();
        if salvaged.repaired > 0 {
            self.repaired.push(flipped_bits(salvaged.repaired, &path));
        }
        for LostRecords { offset, bytes, after, before, change } in &salvaged.lost {
            let place = if is_missing {
                format!("{path} is missing")
            } else {
                format!("{bytes} bytes of {path} at offset {offset}")
            };
            self.lost.push(match (change, before) {
                (Some((key, revision)), _) => {
                    format!(
                        "the change of the key \"{}\" at revision {revision}: {place}",
                        key.escape_ascii()
                    )
                }
                (None, Some(before)) => format!("changes from revision {after} to {before}: {place}"),
                (None, None) => format!("changes from revision {after} on: {place}"),
            });
        }
    }

    /// Replays the WAL on top of the checkpoint, and records its gaps and a missing end as losses.
    fn replay_wal(
        mut self,
        data: &DataDirectory,
        checkpoint: SalvagedCheckpoint,
        log: &SalvagedLog,
    ) -> OfflineState {
        let SalvagedCheckpoint { mut state, applied, lacks_state, .. } = checkpoint;
        let path = data.log().path().display().to_string();
        if log.repaired > 0 {
            self.repaired.push(flipped_bits(log.repaired, &path));
        }
        let newest = log.entries.last_key_value().map(|(index, entry)| (entry.term, *index));
        let last = newest.max(applied).unwrap_or_default();
        let (has_manifest, lost_before) = (applied.is_some(), self.lost.len());
        let mut uses_auth = state.auth().has_users();
        let applied = match applied {
            Some((_, applied)) => applied,
            // Without a manifest, infer the checkpoint's applied index from the entries.
            None => last_applied(&state.store_mut().view(), &log.entries),
        };
        for (first, last) in log.gaps_after(applied) {
            self.lost.push(match last.0 - first.0 {
                0 => format!("WAL entry {} in {path}", first.0),
                _ => format!("WAL entries {} to {} in {path}", first.0, last.0),
            });
        }
        let lost_ttl = lacks_state.then_some(LEASE_TTL_UNKNOWN);
        for (_, entry) in log.entries_after(applied) {
            if let Err(error) = replay(&mut state, entry, lost_ttl) {
                self.lost.push(error.to_string());
            }
            // If the lost entries created the first users, only the callers of later entries reveal that.
            uses_auth = uses_auth
                || state.auth().has_users()
                || log_payload::decode(&entry.payload).is_ok_and(|request| !request.username.is_empty());
        }
        let lacks_end = log.is_cut || newest.is_none_or(|(_, newest)| newest < applied);
        if lacks_end {
            self.lost.push(format!(
                "any changes after revision {}: the WAL in {path} is missing or truncated",
                state.store().revision()
            ));
        }
        let SalvageFindings { lost, repaired } = self;
        let may_lack_entries = !has_manifest || lost.len() > lost_before;
        OfflineState {
            state,
            identity: log.identity,
            last,
            committed: log.hard_state.commit.max(applied),
            committed_revision: None,
            has_uncommitted_change: false,
            is_outdated_copy: false,
            // The lost tail may have enabled authentication, and no later entry can reveal that.
            is_auth_uncertain: lacks_state || lacks_end || may_lack_entries && uses_auth,
            lost,
            repaired,
        }
    }
}

/// The report's phrase for `count` repaired bit flips in `path`.
fn flipped_bits(count: usize, path: &dyn Display) -> String {
    if count == 1 { format!("a flipped bit in {path}") } else { format!("{count} flipped bits in {path}") }
}

/// Reads the WAL segments, skipping missing ones.
fn log_segments(data: &DataDirectory) -> Result<Vec<SegmentBlock>, String> {
    let log = data.log();
    let mut segments = Vec::new();
    for (number, _) in log.segments().map_err(|error| error.to_string())? {
        segments.extend(
            read_readable_blocks(&log.segment_path(number))?.map(|bytes| SegmentBlock { number, bytes }),
        );
    }
    Ok(segments)
}

/// Reads a file, with zeros for blocks that fail with an I/O error. Returns `None` if the file is missing.
fn read_readable_blocks(path: &Path) -> Result<Option<Vec<u8>>, String> {
    let by_blocks = || -> io::Result<Vec<u8>> {
        let file = File::open(path)?;
        let bytes = usize::try_from(file.metadata()?.len()).map_err(|_| ErrorKind::FileTooLarge)?;
        let mut content = vec![0; bytes];
        for (block, offset) in content.chunks_mut(BLOCK_BYTES).zip((0..).step_by(BLOCK_BYTES)) {
            if file.read_exact_at(block, offset).is_err() {
                block.fill(0);
            }
        }
        Ok(content)
    };
    let content = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) if error.raw_os_error() == Some(libc::EIO) => by_blocks(),
        content => content,
    };
    content.map(Some).map_err(|error| format!("{} can't be read: {error}", path.display()))
}

/// Memory-maps a segment's file in place of its heap copy, if the segment is intact and over a quarter of the memory
/// budget is in use.
fn map_if_memory_is_low(data: &DataDirectory, name: FileName, content: &[u8], salvaged: &SalvagedSegment) {
    let memory = memory::measure();
    if let Some((checked, _)) = &salvaged.segment
        && memory.budget.is_some_and(|budget| memory.used > budget / 4)
        && checked.image().bytes() == content
    {
        // A segment that can't be mapped stays in memory.
        let _ = data.files().map(name, checked.image());
    }
}
