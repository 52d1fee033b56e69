//! Writes the files of an import to a real data directory.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;
use std::thread;

use super::steps::{self, CheckpointFiles, ImportStore};
use super::{Failure, disk_failed, refused};
use etchd_platform::disk::{DataDirectory, DiskError, Throttle};
use etchd_platform::log::progress::{Progress, Unit};
use etchd_sequencer::etcd::import::Import;
use etchd_stdx::append::AppendBuf;
use etchd_store::files::{Batch, Content, FileName};

/// Segments that wait to be written. While there are more, reading waits.
const SEGMENTS_AHEAD: usize = 2;

/// The checkpoint files of a directory that is being filled.
pub(super) struct Writer<'a> {
    pub data: &'a DataDirectory,
    pub throttle: Throttle,
}

impl Writer<'_> {
    /// For a process that is not writing its WAL.
    pub(super) fn unthrottled(data: &DataDirectory) -> Writer<'_> {
        Writer { data, throttle: Throttle::default() }
    }
}

impl CheckpointFiles for Writer<'_> {
    type Error = DiskError;

    fn write(&self, files: Batch) -> Result<(), DiskError> {
        let failed = self.data.file_failed("write", files[0].0);
        self.data.files().write(files, &self.throttle).map(drop).map_err(failed)
    }

    fn rename(&self, source: FileName, target: FileName) -> Result<(), DiskError> {
        self.data.files().rename(source, target).map_err(self.data.file_failed("rename", source))
    }

    fn sync_names(&self) -> Result<(), DiskError> {
        let (files, action) = (self.data.files(), "sync");
        let path = files.path().to_owned();
        files.sync_names().map_err(|error| DiskError::Failed { action, path, error: error.into() })
    }
}

impl ImportStore for DataDirectory {
    fn remove(&self, name: FileName) -> Result<(), DiskError> {
        self.files().remove(name).map_err(self.file_failed("remove", name))
    }

    fn remove_segment(&self, number: u64) -> Result<(), DiskError> {
        self.log().remove_segment(number).map_err(|error| DiskError::Failed {
            action: "remove",
            path: self.log().segment_path(number),
            error: error.into(),
        })
    }
}

/// Reads all records of `source` while another thread writes them, and reports the progress. `content` says
/// how each segment is written, and `release` gets [`Import::consumed`] before that. For `step_bytes`, see
/// [`steps::write_segments`].
pub(super) fn copy(
    import: &mut Import<'_>,
    source: &Path,
    writer: &Writer<'_>,
    step_bytes: usize,
    content: impl FnMut(Arc<AppendBuf>) -> Content + Send,
    release: impl Fn(&[Range<u64>]) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let mut progress = Progress::of(Unit::Bytes);
    let mut note = |import: &Import<'_>| {
        let (done, total) = import.progress();
        progress.note("importing", done, total);
    };
    note(import);
    let copied = thread::scope(|scope| {
        let (full, segments) = sync_channel(SEGMENTS_AHEAD);
        let writer = scope.spawn(move || steps::write_segments(writer, segments, step_bytes, content));
        let read = loop {
            let segment = match import.next_segment() {
                Ok(Some(segment)) => segment,
                Ok(None) => break Ok(()),
                Err(error) => break Err(refused(source)(error)),
            };
            if let Err(failure) = release(import.consumed()) {
                break Err(failure);
            }
            if full.send((segment, import.manifest())).is_err() {
                // The writer has failed, and its result says why.
                break Ok(());
            }
            note(import);
        };
        drop(full);
        let written = writer.join().expect("the writer does not panic");
        read.and(written.map_err(disk_failed))
    });
    progress.end();
    copied
}
