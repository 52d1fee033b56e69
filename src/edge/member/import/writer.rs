//! Writes the files of an import to a real data directory.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread;

use super::steps::{self, CheckpointFiles, ImportStore};
use super::{ImportFailure, disk_failed, rejected};
use etchd_platform::disk::{DataDirectory, DiskError, JobThrottle};
use etchd_platform::log::progress::{ProgressDisplay, ProgressUnit};
use etchd_sequencer::etcd::import::EtcdImport;
use etchd_state::checkpoint::Manifest;
use etchd_stdx::append::AppendBuf;
use etchd_stdx::limits::import::STEP_BYTES;
use etchd_store::files::{FileContent, FileName, SyncBatch};
use etchd_store::mvcc::SealedSegment;

/// How many segments may be queued for writing before the reader blocks.
const SEGMENTS_AHEAD: usize = 2;
/// The queue limit for segments that stay in memory anyway.
const KEPT_SEGMENTS_AHEAD: usize = 256;

/// The checkpoint files of a directory that is being filled.
pub(super) struct ImportWriter<'a> {
    pub data: &'a DataDirectory,
    pub throttle: JobThrottle,
}

impl ImportWriter<'_> {
    /// A writer without a rate limit, for use when no WAL is being written, so that nothing competes for the disk.
    pub(super) fn unthrottled(data: &DataDirectory) -> ImportWriter<'_> {
        ImportWriter { data, throttle: JobThrottle::default() }
    }
}

impl CheckpointFiles for ImportWriter<'_> {
    type Error = DiskError;

    fn write(&self, files: SyncBatch) -> Result<(), DiskError> {
        let failed = self.data.wrap_file_error("write", files[0].0);
        self.data.files().write(files, &self.throttle).map(drop).map_err(failed)
    }

    fn rename(&self, source: FileName, target: FileName) -> Result<(), DiskError> {
        self.data.files().rename(source, target).map_err(self.data.wrap_file_error("rename", source))
    }

    /// Fsyncs the checkpoint directory, which makes its entries durable.
    fn sync_names(&self) -> Result<(), DiskError> {
        let (files, action) = (self.data.files(), "sync");
        let path = files.path().to_owned();
        files.sync_names().map_err(|error| DiskError::Failed { action, path, error: error.into() })
    }
}

impl ImportStore for DataDirectory {
    fn remove(&self, name: FileName) -> Result<(), DiskError> {
        self.files().remove(name).map_err(self.wrap_file_error("remove", name))
    }

    fn remove_segment(&self, number: u64) -> Result<(), DiskError> {
        self.log().remove_segment(number).map_err(|error| DiskError::Failed {
            action: "remove",
            path: self.log().segment_path(number),
            error: error.into(),
        })
    }
}

/// What happens to the segments once they are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SegmentPolicy {
    /// They are later read from their files. An interrupted import can be resumed.
    Resumable,
    /// They are later read from their files, if at all. The import cannot be resumed.
    Dropped,
    /// They stay in memory.
    Kept,
}

/// The queue of the thread that writes segments. Dropping it lets that thread write its last batch.
pub(super) struct SegmentQueue {
    sender: SyncSender<(SealedSegment, Option<Manifest>)>,
    policy: SegmentPolicy,
    kept: Vec<Arc<AppendBuf>>,
}

impl SegmentQueue {
    /// Queues a segment. `manifest` includes it, if the import can be resumed.
    pub(super) fn push(
        &mut self,
        segment: SealedSegment,
        manifest: Option<Manifest>,
    ) -> Result<(), ImportFailure> {
        self.kept.extend((self.policy == SegmentPolicy::Kept).then(|| Arc::clone(&segment.image)));
        // `write_beside` replaces this error by that of the writer.
        self.sender.send((segment, manifest)).map_err(|_| ImportFailure::new("the writer has failed", ""))
    }

    /// Converts and queues the remaining records of `import`, and calls `after_each` after each segment. Returns the
    /// segments that stay in memory. `source` is the path for error messages.
    pub(super) fn finish_with(
        mut self,
        import: &mut EtcdImport<'_>,
        source: &Path,
        mut after_each: impl FnMut(&EtcdImport<'_>) -> Result<(), ImportFailure>,
    ) -> Result<Vec<Arc<AppendBuf>>, ImportFailure> {
        while let Some(segment) = import.next_segment().map_err(rejected(source))? {
            after_each(import)?;
            self.push(segment, (self.policy == SegmentPolicy::Resumable).then(|| import.manifest()))?;
        }
        Ok(self.kept)
    }
}

/// Runs `convert` while another thread writes the segments that it queues. If it fails, the rest is not written.
pub(super) fn write_beside<T>(
    writer: &ImportWriter<'_>,
    policy: SegmentPolicy,
    convert: impl FnOnce(SegmentQueue) -> Result<T, ImportFailure>,
) -> Result<T, ImportFailure> {
    let is_kept = policy == SegmentPolicy::Kept;
    let content = if is_kept { FileContent::Uncached } else { FileContent::Image };
    let (sender, queued) = sync_channel(if is_kept { KEPT_SEGMENTS_AHEAD } else { SEGMENTS_AHEAD });
    let has_failed = AtomicBool::new(false);
    let wanted = queued.into_iter().take_while(|_| !has_failed.load(Ordering::Relaxed));

    thread::scope(|scope| {
        let writer = scope.spawn(move || steps::write_segments(writer, wanted, STEP_BYTES, content));
        let converted = convert(SegmentQueue { sender, policy, kept: Vec::new() });
        has_failed.store(converted.is_err(), Ordering::Relaxed);
        writer.join().expect("the writer does not panic").map_err(disk_failed)?;
        converted
    })
}

/// Converts all records of `import` into segments while another thread writes them, and shows the progress. `source` is
/// the path for error messages. After each segment, `release` may free the source's byte ranges in
/// [`EtcdImport::consumed`]. `finish` gets the segments kept in memory, while the last ones are still being written.
pub(super) fn copy<'a, T>(
    mut import: EtcdImport<'a>,
    source: &Path,
    writer: &ImportWriter<'_>,
    segments: SegmentPolicy,
    release: impl Fn(&[Range<u64>]) -> Result<(), ImportFailure>,
    finish: impl FnOnce(EtcdImport<'a>, Vec<Arc<AppendBuf>>) -> T,
) -> Result<T, ImportFailure> {
    let mut progress = ProgressDisplay::of(ProgressUnit::Bytes);
    let mut note = |import: &EtcdImport<'_>| {
        let (done, total) = import.progress();
        progress.update("importing", done, total);
    };
    note(&import);

    let copied = write_beside(writer, segments, |queue| {
        let kept = queue.finish_with(&mut import, source, |import| {
            note(import);
            release(import.consumed())
        })?;
        Ok(finish(import, kept))
    });
    progress.end();
    copied
}
