//! Writes a checkpoint in steps, one file job after the other.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::format::{Manifest, ReplicatedState, SegmentEntry};
use etchd_consensus::wal::{RecoveryStart, WalIdentity};
use etchd_stdx::types::{LogIndex, Term};
use etchd_store::files::{FileContent, FileJob, FileName, NoSpace, next_batch};
use etchd_store::mvcc::{OriginalSegment, SealedSegment, StoreSnapshot};
use etchd_store::revfile::{self, HEADER_BYTES};

/// The whole replicated state at a moment between two entries.
pub struct StateSnapshot {
    /// The cluster and the member to which the data belongs.
    pub identity: WalIdentity,
    /// The term and the index of the last applied entry.
    pub applied: (Term, LogIndex),
    /// The key space.
    pub kv: StoreSnapshot,
    /// The replicated state without the keys.
    pub replicated: ReplicatedState,
    /// The position from which the WAL is still needed.
    pub log: RecoveryStart,
}

/// The result of a finished job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum CheckpointJobResult {
    /// The caller has nothing to do.
    Step,
    /// The checkpoint is durable. The WAL before this position is no longer needed.
    Durable(RecoveryStart),
    /// The disk was full. The previous checkpoint remains valid, and the caller has to try again later.
    NoSpace,
    /// The disk was full, and the caller should try again at once, because the next checkpoint will write
    /// less.
    TooLarge,
}

/// Writes checkpoints. When one is due and [`Checkpointer::is_tidy`] is true, call [`Checkpointer::begin`].
/// Then run each job of [`Checkpointer::poll_job`] and report its result to
/// [`Checkpointer::handle_done`].
///
/// ```text
/// write new segments, state, manifest (under another name) -> sync names -> rename -> sync names: durable
///                                                           -> remove what only the old manifest named
/// ```
///
/// Segments that cleaning has rewritten need disk space before their originals free any. If the disk is too full,
/// a checkpoint writes only some of them, and names the originals of the others. The next checkpoint continues in
/// the space that this one freed.
#[derive(Debug, Default)]
pub struct Checkpointer {
    /// The number of the newest checkpoint that was begun.
    number: u64,
    /// The durable manifest and all files that it names.
    durable: BTreeSet<FileName>,
    running: Option<RunningCheckpoint>,
    /// Files that no durable manifest names, queued for removal.
    unnamed: VecDeque<FileName>,
    /// True while a job is in flight.
    is_waiting: bool,
    /// The bytes of rewritten segments that the next checkpoint may write. Unlimited until a checkpoint hits a
    /// full disk.
    step_bytes: Option<u64>,
}

#[derive(Debug)]
struct RunningCheckpoint {
    /// The files that are not yet in a job, and the jobs that follow them.
    queued: VecDeque<(FileName, FileContent)>,
    steps: VecDeque<FileJob>,
    files: BTreeSet<FileName>,
    written: Vec<FileName>,
    /// How many files of `written` are complete.
    complete: usize,
    /// The rewritten segments among them, and their bytes.
    step: Vec<(FileName, u64)>,
    /// The size of the smallest rewritten segment that was deferred.
    put_off: Option<u64>,
    log: RecoveryStart,
}

impl RunningCheckpoint {
    fn has_completed(&self, name: FileName) -> bool {
        self.written[..self.complete].contains(&name)
    }
}

impl Checkpointer {
    /// Continues after a restart. `number` is the highest checkpoint number in the directory, `durable` are the files
    /// of the valid checkpoint, and `unnamed` are all other files, which will be removed.
    pub fn resume(number: u64, durable: BTreeSet<FileName>, unnamed: VecDeque<FileName>) -> Checkpointer {
        Checkpointer { number, durable, running: None, unnamed, is_waiting: false, step_bytes: None }
    }

    /// The files of the last valid checkpoint.
    pub fn durable(&self) -> &BTreeSet<FileName> {
        &self.durable
    }

    /// True if segment file number `file` is fully written, by the durable checkpoint or the one in progress.
    pub fn has_file(&self, file: u64) -> bool {
        let name = FileName::Records(file);
        self.durable.contains(&name)
            || self.running.as_ref().is_some_and(|running| running.has_completed(name))
    }

    /// True while the segments that compaction has rewritten are spread over several checkpoints, because the disk was
    /// too full to write them all at once.
    pub fn is_deferring_segments(&self) -> bool {
        self.step_bytes.is_some()
    }

    /// Splits the segments that compaction has rewritten into (write now, defer): the smallest that fit into
    /// `step_bytes`, and the rest. Considers only segments whose originals still have files, because the manifest must
    /// list the originals of a deferred segment.
    fn split_rewritten_segments<'a>(
        &self,
        segments: &'a [SealedSegment],
    ) -> (Vec<&'a SealedSegment>, Vec<&'a SealedSegment>) {
        let may_wait = |segment: &&SealedSegment| {
            let originals = &segment.originals;
            !self.has_file(segment.file)
                && !originals.is_empty()
                && originals.iter().all(|original| self.has_file(original.file))
        };
        let mut step: Vec<&SealedSegment> = segments.iter().filter(may_wait).collect();
        step.sort_by_key(|segment| segment.image.len());
        let mut bytes = 0;
        let fitting = step.iter().take_while(|segment| {
            bytes += segment.image.len() as u64;
            self.step_bytes.is_none_or(|most| bytes <= most)
        });
        let put_off = step.split_off(fitting.count());
        (step, put_off)
    }

    /// True if no checkpoint is in progress and no file is left to remove, so that a new checkpoint may begin.
    pub fn is_tidy(&self) -> bool {
        self.running.is_none() && self.unnamed.is_empty() && !self.is_waiting
    }

    /// Begins a checkpoint by queuing its files and jobs. Segments that already have a file are not written
    /// again. [`Checkpointer::is_tidy`] has to be true.
    pub fn begin(&mut self, snapshot: StateSnapshot) {
        assert!(self.is_tidy(), "one checkpoint is in progress at a time, and files do not pile up");
        self.number += 1;
        let (state, unfinished) = (FileName::State(self.number), FileName::Unfinished(self.number));
        let StateSnapshot { identity, applied, kv, replicated, log } = snapshot;
        let mut files = BTreeSet::from([state, FileName::Manifest(self.number)]);
        let (mut queued, mut written, mut segments) = (VecDeque::new(), Vec::new(), Vec::new());
        let mut write = |name, content| {
            written.push(name);
            queued.push_back((name, content));
        };
        let (step, put_off) = self.split_rewritten_segments(&kv.segments);
        let numbers = |segments: &[&SealedSegment]| segments.iter().map(|segment| segment.file).collect();
        let (in_step, are_put_off): (BTreeSet<u64>, BTreeSet<u64>) = (numbers(&step), numbers(&put_off));
        for segment in &kv.segments {
            if are_put_off.contains(&segment.file) {
                let originals = segment.originals.iter().cloned();
                segments.extend(originals.map(|OriginalSegment { file, bytes, dead }| SegmentEntry {
                    file,
                    bytes,
                    dead,
                }));
                continue;
            }
            let (file, bytes) = (segment.file, segment.image.len() as u64);
            segments.push(SegmentEntry { file, bytes, dead: segment.dead.clone() });
            if !self.has_file(file) && !in_step.contains(&file) {
                write(FileName::Records(file), segment_file_content(segment));
            }
        }
        files.extend(segments.iter().map(|segment| FileName::Records(segment.file)));
        write(state, FileContent::Encoded(Box::new(move || replicated.encode())));
        // These are written last, so that a failure shows how many of them fit.
        step.iter().for_each(|segment| write(FileName::Records(segment.file), segment_file_content(segment)));
        let step = step
            .iter()
            .map(|segment| (FileName::Records(segment.file), segment.image.len() as u64))
            .collect();
        let put_off = put_off.first().map(|segment| segment.image.len() as u64);
        let manifest = Manifest { identity, applied, marks: kv.marks, segments, log };
        write(unfinished, FileContent::Encoded(Box::new(move || manifest.encode())));
        let rename = FileJob::Rename { source: unfinished, target: FileName::Manifest(self.number) };
        let steps = VecDeque::from([FileJob::SyncNames, rename, FileJob::SyncNames]);
        self.running =
            Some(RunningCheckpoint { queued, steps, files, written, complete: 0, step, put_off, log });
    }

    /// True from [`Checkpointer::begin`] until the checkpoint is durable or has failed.
    pub fn is_writing(&self) -> bool {
        self.running.is_some()
    }

    /// The next job, or `None` if one is in flight or none is left. With `is_urgent`, the job is not throttled.
    pub fn poll_job(&mut self, is_urgent: bool) -> Option<FileJob> {
        if self.is_waiting {
            return None;
        }
        // On a full disk, a failure has to show exactly how many files fit.
        let files_max = if self.is_deferring_segments() { 1 } else { usize::MAX };
        let job = match &mut self.running {
            Some(RunningCheckpoint { queued, .. }) if !queued.is_empty() => {
                let files = next_batch(std::iter::from_fn(|| queued.pop_front()).take(files_max));
                Some(FileJob::Write { files, is_urgent })
            }
            Some(running) => running.steps.pop_front(),
            None => self.unnamed.pop_front().map(|name| FileJob::Remove { name, is_urgent }),
        };
        self.is_waiting = job.is_some();
        job
    }

    /// Handles the result of the job in flight. After a checkpoint's last job, queues the previous checkpoint's
    /// obsolete files for removal. If the disk is full, abandons the checkpoint and queues its new files instead.
    pub fn handle_done(&mut self, result: Result<(), NoSpace>) -> CheckpointJobResult {
        assert!(std::mem::take(&mut self.is_waiting), "a job was given out");
        let Some(running) = self.running.take_if(|running| result.is_err() || running.steps.is_empty())
        else {
            if let Some(running) = &mut self.running {
                running.complete = running.written.len() - running.queued.len();
            }
            return CheckpointJobResult::Step;
        };
        if result.is_err() {
            // The manifest might be valid already, and its files must not be removed then.
            assert!(!running.steps.is_empty(), "names that can't be synced stop the process");
            // Some of these files may not exist yet, but removing them does no harm.
            self.unnamed.extend(&running.written);
            // If even a single segment does not fit, space must be freed elsewhere, which takes time.
            let is_least = running.step.len() <= usize::from(self.is_deferring_segments());
            // The next attempt writes half of the rewritten bytes that did fit.
            if !running.step.is_empty() {
                let fitting = running.step.iter().filter(|(name, _)| running.has_completed(*name));
                self.step_bytes = Some(fitting.map(|(_, bytes)| bytes).sum::<u64>() / 2);
            }
            return if is_least { CheckpointJobResult::NoSpace } else { CheckpointJobResult::TooLarge };
        }
        // While segments are deferred, the step doubles, and always covers the smallest of them.
        let stepped: u64 = running.step.iter().map(|(_, bytes)| bytes).sum();
        self.step_bytes = running.put_off.map(|smallest| smallest.max(2 * stepped));
        let before = std::mem::replace(&mut self.durable, running.files);
        self.unnamed.extend(before.difference(&self.durable));
        CheckpointJobResult::Durable(running.log)
    }
}

/// The content of a segment's file.
fn segment_file_content(segment: &SealedSegment) -> FileContent {
    let (file, image) = (segment.file, Arc::clone(&segment.image));
    if revfile::check_header(&image.bytes()[..HEADER_BYTES], file).is_err() {
        // The segment's first file was corrupt and is being replaced. The header in memory still has that file's
        // number, which startup would reject.
        let encode =
            move || [&revfile::header(file)[..HEADER_BYTES], &image.bytes()[HEADER_BYTES..]].concat();
        return FileContent::Encoded(Box::new(encode));
    }
    if segment.is_short_lived { FileContent::Uncached(image) } else { FileContent::Image(image) }
}
