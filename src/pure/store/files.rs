//! The names of the files in a data directory, and the file jobs that run outside the event loop.
//!
//! A thread or the simulator's disk runs each job. When a job's completion is reported, its work is durable or has
//! failed. Callers are responsible for ordering: they submit a dependent job only after its predecessor has
//! completed.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use etchd_stdx::append::AppendBuf;
use etchd_stdx::limits::files::{BATCH_BYTES, BATCH_FILES_MAX};

/// Name of the file that reserves space on the disk.
pub const RESERVE: &str = "reserve";

/// The extension of a WAL segment. Cleanup jobs and backups skip or destroy `*.log`, and tools take `*.wal` for etcd's.
pub const WAL_EXTENSION: &str = "entries";

/// The name of a file that belongs to a checkpoint. Numbers are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FileName {
    /// A segment of records.
    Records(u64),
    /// The replicated state other than the keys, as of the checkpoint with this number.
    State(u64),
    /// The manifest of the checkpoint with this number.
    Manifest(u64),
    /// A manifest that is not valid yet.
    Unfinished(u64),
}

impl FileName {
    /// Returns the number in the name.
    pub fn number(self) -> u64 {
        self.parts().0
    }

    /// The number and the extension of the name.
    fn parts(self) -> (u64, &'static str) {
        match self {
            FileName::Records(number) => (number, "records"),
            FileName::State(number) => (number, "state"),
            FileName::Manifest(number) => (number, "checkpoint"),
            FileName::Unfinished(number) => (number, "tmp"),
        }
    }

    /// Parses a name. Returns `None` if it is not the name of such a file.
    pub fn parse(name: &str) -> Option<FileName> {
        let (digits, extension) = name.split_once('.')?;
        let number = u64::from_str_radix(digits, 16).ok()?;
        let of_extension = match extension {
            "records" => FileName::Records(number),
            "state" => FileName::State(number),
            "checkpoint" => FileName::Manifest(number),
            "tmp" => FileName::Unfinished(number),
            _ => return None,
        };
        // Only the canonical spelling is accepted.
        (of_extension.to_string() == name).then_some(of_extension)
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (number, extension) = self.parts();
        write!(formatter, "{number:016x}.{extension}")
    }
}

/// A file that a restart reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StoredFile {
    /// A file of a checkpoint.
    Checkpoint(FileName),
    /// The WAL segment with this number.
    Wal(u64),
}

impl fmt::Display for StoredFile {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StoredFile::Checkpoint(name) => name.fmt(formatter),
            StoredFile::Wal(number) => write!(formatter, "{number:016x}.{WAL_EXTENSION}"),
        }
    }
}

/// A function that encodes the content of a file. It runs on the thread that writes the file.
pub type FileEncoder = Box<dyn FnOnce() -> Vec<u8> + Send>;

/// The content of a file that is to be written.
pub enum FileContent {
    /// The memory of a segment, as it is now.
    Image(Arc<AppendBuf>),
    /// The memory of a segment whose file is unlikely to be read, and so bypasses the page cache.
    Uncached(Arc<AppendBuf>),
    /// Bytes that are encoded only when the file is written.
    Encoded(FileEncoder),
}

impl FileContent {
    /// Passes the bytes to `write`.
    pub fn with_bytes<T>(self, write: impl FnOnce(&[u8]) -> T) -> T {
        match self {
            FileContent::Image(image) | FileContent::Uncached(image) => write(image.bytes()),
            FileContent::Encoded(encode) => write(&encode()),
        }
    }
}

/// Files that are synced together.
pub type SyncBatch = Vec<(FileName, FileContent)>;

/// Takes the next files to write and fsync together: at most [`BATCH_FILES_MAX`], and no more once their segments
/// reach [`BATCH_BYTES`]. The batch is empty only if no file is left.
pub fn next_batch(files: impl Iterator<Item = (FileName, FileContent)>) -> SyncBatch {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    for (name, content) in files.take(BATCH_FILES_MAX) {
        if let FileContent::Image(image) | FileContent::Uncached(image) = &content {
            bytes += image.len();
        }
        batch.push((name, content));
        if bytes >= BATCH_BYTES {
            break;
        }
    }
    batch
}

impl fmt::Debug for FileContent {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileContent::Image(image) | FileContent::Uncached(image) => {
                write!(formatter, "{} bytes", image.len())
            }
            FileContent::Encoded(_) => formatter.write_str("bytes to be made"),
        }
    }
}

/// The purpose of a job. It is returned with the job's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobToken {
    /// The WAL segment with this number is created.
    LogSegment(u64),
    /// An obsolete WAL segment is removed.
    LogRemoval,
    /// The WAL's end mark is updated.
    EndMark,
    /// The job is a step of a checkpoint.
    Checkpoint,
    /// Space on the disk is reserved or released.
    Reserve,
    /// The scrubber reads a file.
    Check(StoredFile),
    /// The scrubber checks that all files are in place.
    Find,
    /// It does so for the last time, because the member is stopping.
    LastFind,
    /// An idle file I/O thread checks that the data directory is in place. Only a failure matters.
    Unrequested,
    /// A corrupt file is preserved before it is replaced.
    Evidence(StoredFile),
    /// The marker of a repair is updated or removed.
    RepairMarker,
    /// A segment is evicted from memory to its file.
    Map,
    /// The state that another member sends is stored.
    Received,
    /// The verdict of a shadow is stored.
    Verdict,
}

/// A job on a file.
#[derive(Debug)]
pub enum FileJob {
    /// Creates a WAL segment. It is filled with zeros or old data, so that writing to it allocates no blocks. When
    /// the job is done, the segment's name is durable.
    MakeLogSegment {
        /// The segment's number.
        number: u64,
        /// The segment's size in bytes.
        bytes: u64,
        /// The number of an obsolete segment of the same size to rename and reuse.
        recycled: Option<u64>,
        /// The bytes that must stay free for a checkpoint, if that is on the same disk. Otherwise the job fails
        /// with [`NoSpace`].
        leaves: u64,
        /// The job is no longer throttled once the WAL has grown by this many bytes.
        urgent_after: u64,
    },
    /// Removes a WAL segment.
    RemoveLogSegment {
        /// The segment's number.
        number: u64,
    },
    /// Replaces the WAL's end mark. A failure is only logged.
    WriteEndMark {
        /// The encoded mark.
        mark: Vec<u8>,
        /// True if the member is stopping, so that no later mark follows.
        is_last: bool,
    },
    /// Ensures that the reserve file exists with this size.
    MakeReserve {
        /// The file's size in bytes.
        bytes: u64,
    },
    /// Removes the reserve file.
    FreeReserve,
    /// Writes files, replacing any with the same names. When the job is done, their contents are durable, but
    /// their names may not be. If it fails, none of them may be used.
    Write {
        /// The names and contents.
        files: SyncBatch,
        /// True if the job must not be throttled.
        is_urgent: bool,
    },
    /// Reads a file from the disk and checks that it holds what was written.
    Check {
        /// The file.
        file: StoredFile,
        /// The size of a checkpoint's file if it is known, or the durable bytes of a WAL segment.
        bytes: Option<u64>,
    },
    /// Checks that files were not deleted, truncated or replaced, normally without reading them.
    Find {
        /// The files, and for each WAL segment its durable bytes.
        files: BTreeMap<StoredFile, Option<u64>>,
    },
    /// Gives a corrupt file a second name, which outlasts its replacement. A failure is only logged.
    KeepEvidence {
        /// The file.
        file: StoredFile,
        /// What is wrong with it.
        reason: String,
    },
    /// Replaces the repair marker with this content, or removes it.
    WriteRepairMarker(Option<Vec<u8>>),
    /// Maps a segment's durable file over its memory, which is thereby released. The segment stays in memory if
    /// the file is missing or has another size, or if mapping fails.
    Map {
        /// The file's name.
        name: FileName,
        /// The segment's memory.
        image: Arc<AppendBuf>,
    },
    /// Renames a file.
    Rename {
        /// The current name.
        source: FileName,
        /// The new name.
        target: FileName,
    },
    /// Fsyncs the directory, which makes all names durable.
    SyncNames,
    /// Removes a file.
    Remove {
        /// The file's name.
        name: FileName,
        /// True if the job must not be throttled.
        is_urgent: bool,
    },
    /// Runs a step in storing the state that another member sends.
    Receive(ReceiveJob),
    /// Atomically replaces a shadow's verdict file with this text.
    WriteVerdict(String),
}

impl FileJob {
    /// The bytes by which the WAL may grow before this job must run unthrottled: 0 for at once, `u64::MAX` for
    /// never.
    pub fn urgent_after(&self) -> u64 {
        match self {
            FileJob::MakeLogSegment { urgent_after, .. } => *urgent_after,
            FileJob::Write { is_urgent: true, .. } | FileJob::Remove { is_urgent: true, .. } => 0,
            _ => u64::MAX,
        }
    }
}

/// A step in storing the state of another member. The state has its own directory, which is ignored until its
/// marker is written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReceiveJob {
    /// Begins a database, and discards any earlier one.
    Begin {
        /// True if a recent database could not be stored. The job fails if memory is still too small for that one.
        follows_failure: bool,
        /// True if the intact records that a repair has set aside may be deleted to make space for it.
        may_free_evidence: bool,
    },
    /// Appends these parts to the database, in memory or in a file.
    Add(Vec<Bytes>),
    /// Makes the state durable, as the database or converted to a checkpoint. The text is that of the future
    /// marker, with an arbitrary term and vote.
    Finish(String),
    /// Frees the memory and the files of a state that will not be accepted.
    Discard,
    /// Writes the marker with this text, so that the next start uses the state, and replaces the WAL by an
    /// empty one that follows it.
    Accept(String),
    /// Makes the accepted state the member's checkpoint, and loads it.
    Install {
        /// True if the old state is still in memory. The job then stops before any step that does not fit.
        has_old_state: bool,
    },
}

/// The disk is full, and the job has left no partial file. Any other error stops the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NoSpace;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_read_as_they_are_written() {
        for name in [
            FileName::Records(0xA1),
            FileName::State(2),
            FileName::Manifest(u64::MAX),
            FileName::Unfinished(0),
        ] {
            assert_eq!(FileName::parse(&name.to_string()), Some(name));
        }
        for stranger in
            ["1.records", "00000000000000A1.records", "0000000000000001.entries", "0000000000000001"]
        {
            assert_eq!(FileName::parse(stranger), None, "{stranger}");
        }
    }
}
