//! The steps that fill a new data directory. The server and the simulator use the same steps with different
//! stores.

use std::fmt;
use std::sync::Arc;

use crate::recovery::{self, RecoverError, RecoveryDirectory};
use etchd_consensus::wal::{self, NoLog, WalIdentity, WalWriter};
use etchd_sequencer::etcd::import::{self, EtcdImport, ImportedState};
use etchd_sequencer::etcd::received::InstallMark;
use etchd_state::checkpoint::{CorruptFile, Manifest, RestoredState, check_segment};
use etchd_stdx::append::{AppendBuf, BufAppender};
use etchd_stdx::types::{LogIndex, Revision, Term};
use etchd_store::files::{FileContent, FileName, SyncBatch, next_batch};
use etchd_store::mvcc::{CheckedImage, SealedSegment};

/// The manifest of the only checkpoint that an import writes.
pub(super) const MANIFEST: FileName = FileName::Manifest(1);
const STATE: FileName = FileName::State(1);

/// The checkpoint files of a directory that is being filled. All calls are synchronous.
pub trait CheckpointFiles {
    /// Why a call failed.
    type Error;

    /// Writes files, replacing any with the same names. Their contents are durable afterwards, but their directory
    /// entries are not.
    fn write(&self, files: SyncBatch) -> Result<(), Self::Error>;

    /// Renames a file.
    fn rename(&self, source: FileName, target: FileName) -> Result<(), Self::Error>;

    /// Makes the directory entries durable.
    fn sync_names(&self) -> Result<(), Self::Error>;
}

/// A data directory that an import fills or replaces.
pub trait ImportStore: RecoveryDirectory {
    /// Removes a file.
    fn remove(&self, name: FileName) -> Result<(), Self::Error>;

    /// Removes a WAL segment.
    fn remove_segment(&self, number: u64) -> Result<(), Self::Error>;
}

/// Why a step failed.
#[derive(Debug)]
pub enum StepError<E> {
    /// The store failed.
    Store(E),
    /// The source is corrupt or can't be imported.
    Source(import::ImportError),
    /// This file of a converted snapshot is corrupt.
    Corrupt(FileName),
}

/// A summary of the filled data directory.
#[derive(Clone, Copy, Debug)]
pub struct FillSummary {
    /// The cluster and the member that the directory belongs to.
    pub identity: WalIdentity,
    /// The last revision in the records.
    pub revision: Revision,
    leases: usize,
    /// The number of WAL entries after this revision.
    entries: usize,
}

impl fmt::Display for FillSummary {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let WalIdentity { cluster_id, member_id } = self.identity;
        // Scripts parse the IDs and the revision from this line.
        write!(
            formatter,
            "member {member_id:x} of cluster {cluster_id:x} now: all up to revision {}, leases {}",
            self.revision, self.leases
        )?;
        match self.entries {
            0 => Ok(()),
            some => write!(formatter, ", and {some} WAL entries to apply at the first startup"),
        }
    }
}

/// Continues `import` after the records that an interrupted import wrote, and removes all other files. `has_begun`
/// is true if any files in `store` come from the same source. Returns the size of the kept records in bytes, or
/// `None` if the import starts from scratch.
///
/// # Errors
/// The store failed, or the source is corrupt.
pub fn resume<S: ImportStore>(
    import: &mut EtcdImport<'_>,
    store: &S,
    has_begun: bool,
) -> Result<Option<u64>, StepError<S::Error>> {
    let written = match has_begun.then(|| read_written(store)).flatten() {
        Some((manifest, last)) => {
            import.resume(&manifest, &last).map_err(StepError::Source)?.then_some(manifest)
        }
        None => None,
    };
    let named = written.iter().flat_map(|manifest| &manifest.segments);
    let records = named.clone().map(|segment| FileName::Records(segment.file));
    let kept: Vec<FileName> = records.chain(written.is_some().then_some(MANIFEST)).collect();
    let others = store.names().map_err(StepError::Store)?.into_iter().filter(|name| !kept.contains(name));
    others.into_iter().try_for_each(|name| store.remove(name)).map_err(StepError::Store)?;
    // The WAL is written after the records, so it is always recreated.
    remove_log(store).map_err(StepError::Store)?;
    Ok(written.as_ref().map(|_| named.map(|segment| segment.bytes).sum()))
}

/// Removes the WAL.
///
/// # Errors
/// The store failed.
pub fn remove_log<S: ImportStore>(store: &S) -> Result<(), S::Error> {
    store.segments()?.into_iter().try_for_each(|(number, _)| store.remove_segment(number))
}

/// Reads an earlier import's manifest and the last segment that it lists. Returns `None` if they can't be used.
fn read_written<S: ImportStore>(store: &S) -> Option<(Manifest, CheckedImage)> {
    let names = store.names().ok()?;
    if !names.contains(&MANIFEST) {
        return None;
    }
    let manifest = Manifest::decode(&store.read(MANIFEST).ok()?).ok()?;
    if !manifest.segments.iter().all(|segment| names.contains(&FileName::Records(segment.file))) {
        return None;
    }
    let last = manifest.segments.last()?;
    let name = FileName::Records(last.file);
    let content = store.read(name).ok()?;
    let mut image = BufAppender::new(content.len(), S::PAGES);
    image.append(&[&content]);
    let checked = check_segment(name, last.bytes, Arc::clone(image.buffer())).ok()?;
    Some((manifest, checked))
}

/// Writes the segments as they arrive. Each may come with a manifest that includes it, and the latest manifest is
/// written every `step_bytes` bytes, so that an interrupted import can resume there. `content` says how each
/// segment is written.
///
/// # Errors
/// The store failed.
pub fn write_segments<S: CheckpointFiles>(
    store: &S,
    segments: impl IntoIterator<Item = (SealedSegment, Option<Manifest>)>,
    step_bytes: usize,
    mut content: impl FnMut(Arc<AppendBuf>) -> FileContent,
) -> Result<(), S::Error> {
    let (mut segments, mut unnamed_bytes) = (segments.into_iter().fuse(), 0);
    loop {
        let mut last = None;
        let batch = next_batch(segments.by_ref().map(|(segment, manifest)| {
            unnamed_bytes += segment.image.len();
            last = manifest;
            (FileName::Records(segment.file), content(segment.image))
        }));
        if batch.is_empty() {
            return Ok(());
        }
        store.write(batch)?;
        if let Some(manifest) = last.filter(|_| unnamed_bytes >= step_bytes) {
            write_manifest(store, &manifest)?;
            unnamed_bytes = 0;
        }
    }
}

/// A write batch that consists of one file with these contents.
fn single_file_batch(name: FileName, bytes: Vec<u8>) -> SyncBatch {
    vec![(name, FileContent::Encoded(Box::new(|| bytes)))]
}

/// Loads the checkpoint of an installed snapshot. Returns `None` if `fits` rejects its record bytes and its number
/// of keys; see [`recovery::read_checkpoint`].
///
/// # Errors
/// The store failed, or a file is corrupt.
pub fn load<S: RecoveryDirectory>(
    store: &S,
    hash_seed: u64,
    fits: impl FnOnce(u64, u64) -> bool,
) -> Result<Option<RestoredState>, RecoverError<S::Error>> {
    recovery::read_checkpoint(store, MANIFEST, hash_seed, fits)
}

/// Like [`load`], but from `images`, the record segments that are still in memory. They must have been allocated from
/// `S::PAGES`.
///
/// # Errors
/// A segment is invalid.
pub fn load_images<S: RecoveryDirectory>(
    ImportedState { manifest, replicated, .. }: &ImportedState,
    images: Vec<Arc<AppendBuf>>,
    hash_seed: u64,
) -> Result<RestoredState, CorruptFile> {
    recovery::restore_images::<S>(images, &(MANIFEST, manifest.encode()), &replicated.encode(), hash_seed)
}

/// Completes the checkpoint once all segments are written.
///
/// # Errors
/// The store failed.
pub fn write_checkpoint<S: CheckpointFiles>(store: &S, imported: &ImportedState) -> Result<(), S::Error> {
    store.write(single_file_batch(STATE, imported.replicated.encode()))?;
    write_manifest(store, &imported.manifest)
}

/// Creates the WAL, with any entries that are newer than the imported checkpoint. A member needs both to start. `salt`
/// is random.
///
/// # Errors
/// The store failed.
pub fn create_log<S: ImportStore>(
    config: wal::WalConfig,
    ImportedState { manifest, replicated, hard_state, entries }: &ImportedState,
    store: &S,
    salt: u64,
) -> Result<FillSummary, S::Error> {
    let identity = manifest.identity;
    recovery::create_after(config, store, salt, identity, *hard_state, manifest.applied, entries)?;
    let (revision, leases) = (manifest.marks.revision, replicated.leases.len());
    Ok(FillSummary { identity, revision, leases, entries: entries.len() })
}

/// The term and index that a converted snapshot has applied, or `None` if the store has no manifest.
///
/// # Errors
/// The store failed, or the manifest is corrupt.
pub fn position<S: RecoveryDirectory>(store: &S) -> Result<Option<(Term, LogIndex)>, StepError<S::Error>> {
    if !store.names().map_err(StepError::Store)?.contains(&MANIFEST) {
        return Ok(None);
    }
    let manifest = Manifest::decode(&store.read(MANIFEST).map_err(StepError::Store)?);
    Ok(Some(manifest.map_err(|_| StepError::Corrupt(MANIFEST))?.applied))
}

/// Replaces the WAL by an empty one that follows a snapshot at `position`. `salt` is random.
///
/// # Errors
/// The store failed.
pub fn reset_log<S: ImportStore>(
    config: wal::WalConfig,
    store: &S,
    mark: &InstallMark,
    position: (Term, LogIndex),
    salt: u64,
) -> Result<WalWriter, S::Error> {
    let last = store.segments()?.iter().map(|(number, _)| *number).max().unwrap_or(0);
    remove_log(store)?;
    let hard_state = mark.hard_state(position);
    let (fresh, resume) =
        NoLog::after_segment(last).create_after(&config, salt, mark.identity, hard_state, position, &[]);
    recovery::write_fresh(config, store, &fresh, resume)
}

/// Frees the disk space of the state that an accepted snapshot replaces. Its manifest stays, so that the directory
/// can never be mistaken for an empty member's.
///
/// # Errors
/// The store failed.
pub fn remove_records<S: ImportStore>(store: &S) -> Result<(), S::Error> {
    let mut records = store.names()?.into_iter().filter(|name| matches!(name, FileName::Records(_)));
    records.try_for_each(|name| store.remove(name))
}

/// Atomically replaces the manifest, after making every file that it lists durable.
fn write_manifest<S: CheckpointFiles>(store: &S, manifest: &Manifest) -> Result<(), S::Error> {
    let unfinished = FileName::Unfinished(MANIFEST.number());
    store.write(single_file_batch(unfinished, manifest.encode()))?;
    store.sync_names()?;
    store.rename(unfinished, MANIFEST)?;
    store.sync_names()
}
