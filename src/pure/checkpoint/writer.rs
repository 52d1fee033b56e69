//! Writes a checkpoint in steps, one file job after the other.

use std::collections::{BTreeSet, VecDeque};

use super::format::{Manifest, Replicated, SegmentEntry};
use crate::pure::files::{Content, FileJob, FileName, NoSpace};
use crate::pure::mvcc::Cut;
use crate::pure::types::{LogIndex, Term};
use crate::pure::wal::{Identity, RecoveryStart};

/// The whole replicated state at a moment between two entries.
pub struct Snapshot {
    /// The cluster and the member to which the data belongs.
    pub identity: Identity,
    /// The term and the index of the last applied entry.
    pub applied: (Term, LogIndex),
    /// The key space.
    pub kv: Cut,
    /// The replicated state without the keys.
    pub replicated: Replicated,
    /// The position from which the log is needed in addition.
    pub log: RecoveryStart,
}

/// The result of a finished job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub enum Done {
    /// The caller has nothing to do.
    Step,
    /// The checkpoint is valid. The log before this position is no longer needed.
    Durable(RecoveryStart),
    /// The disk was full. The previous checkpoint remains valid, and the caller has to try again later.
    NoSpace,
}

/// Writes checkpoints. When one is due and [`Checkpointer::is_tidy`] is true, call [`Checkpointer::begin`].
/// Then carry out each job of [`Checkpointer::poll_job`] and report its result to
/// [`Checkpointer::handle_done`].
///
/// ```text
/// write new segments, state, manifest (under another name) -> sync names -> rename -> sync names: durable
///                                                           -> remove what only the former one named
/// ```
#[derive(Debug, Default)]
pub struct Checkpointer {
    /// The number of the newest checkpoint that was begun.
    number: u64,
    /// The durable manifest and all files that it names.
    durable: BTreeSet<FileName>,
    running: Option<Running>,
    /// Files that no durable manifest names. They are to be removed.
    unnamed: VecDeque<FileName>,
    /// True while a job is under way.
    is_waiting: bool,
}

#[derive(Debug)]
struct Running {
    steps: VecDeque<FileJob>,
    files: BTreeSet<FileName>,
    written: Vec<FileName>,
    log: RecoveryStart,
}

impl Checkpointer {
    /// Continues after a restart. `durable` are the files of the valid checkpoint, `unnamed` are all others
    /// that were found, and `number` is the greatest number of a checkpoint among them.
    pub fn resume(number: u64, durable: BTreeSet<FileName>, unnamed: VecDeque<FileName>) -> Checkpointer {
        Checkpointer { number, durable, running: None, unnamed, is_waiting: false }
    }

    /// The files of the last valid checkpoint.
    pub fn durable(&self) -> &BTreeSet<FileName> {
        &self.durable
    }

    /// True if nothing is left to be written or removed.
    pub fn is_tidy(&self) -> bool {
        self.running.is_none() && self.unnamed.is_empty() && !self.is_waiting
    }

    /// Begins a checkpoint. [`Checkpointer::is_tidy`] has to be true.
    pub fn begin(&mut self, snapshot: Snapshot) {
        assert!(self.is_tidy(), "one checkpoint is under way at a time, and files do not pile up");
        self.number += 1;
        let (state, unfinished) = (FileName::State(self.number), FileName::Unfinished(self.number));
        let Snapshot { identity, applied, kv, replicated, log } = snapshot;
        let mut files = BTreeSet::from([state, FileName::Manifest(self.number)]);
        let (mut steps, mut written, mut segments) = (VecDeque::new(), Vec::new(), Vec::new());
        let mut write = |name, content| {
            written.push(name);
            steps.push_back(FileJob::Write { name, content });
        };
        for segment in kv.segments {
            let name = FileName::Records(segment.file);
            files.insert(name);
            segments.push(SegmentEntry {
                file: segment.file,
                bytes: segment.image.len() as u64,
                dead: segment.dead,
            });
            if !self.durable.contains(&name) {
                let content = if segment.is_short_lived { Content::ShortLived } else { Content::Image };
                write(name, content(segment.image));
            }
        }
        write(state, Content::Encoded(Box::new(move || replicated.encode())));
        let manifest = Manifest { identity, applied, marks: kv.marks, segments, log };
        write(unfinished, Content::Encoded(Box::new(move || manifest.encode())));
        steps.push_back(FileJob::SyncNames);
        steps.push_back(FileJob::Rename { source: unfinished, target: FileName::Manifest(self.number) });
        steps.push_back(FileJob::SyncNames);
        self.running = Some(Running { steps, files, written, log });
    }

    /// The next job, or `None` if one is under way or none is left.
    pub fn poll_job(&mut self) -> Option<FileJob> {
        if self.is_waiting {
            return None;
        }
        let job = match &mut self.running {
            Some(running) => running.steps.pop_front(),
            None => self.unnamed.pop_front().map(|name| FileJob::Remove { name }),
        };
        self.is_waiting = job.is_some();
        job
    }

    /// Handles the result of the job that is under way.
    pub fn handle_done(&mut self, result: Result<(), NoSpace>) -> Done {
        assert!(std::mem::take(&mut self.is_waiting), "a job was given out");
        let Some(running) = self.running.take_if(|running| result.is_err() || running.steps.is_empty())
        else {
            return Done::Step;
        };
        if result.is_err() {
            // The manifest might be valid already, and its files must not be removed then.
            assert!(!running.steps.is_empty(), "names that can't be synced stop the process");
            // Some of these files may not exist yet, but removing them does no harm.
            self.unnamed.extend(running.written);
            return Done::NoSpace;
        }
        let before = std::mem::replace(&mut self.durable, running.files);
        self.unnamed.extend(before.difference(&self.durable));
        Done::Durable(running.log)
    }
}
