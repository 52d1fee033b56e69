//! Reads every file that a restart needs once a day, or soon on request, and checks once a minute and before a
//! stop that none was deleted, truncated or replaced. A corrupt file is replaced while memory still has its content. Otherwise the next start would
//! need a peer, which a single member lacks.

use std::time::Duration;

use super::checkpoints::CheckpointScheduler;
use super::log::WalDriver;
use crate::node::core::SharedNodeState;
use crate::node::reports::NodeReport;
use etchd_stdx::time::Monotonic;
use etchd_store::files::{FileJob, FileName, JobToken, StoredFile};

/// The duration of a regular pass.
const PASS: Duration = Duration::from_secs(24 * 3_600);
/// The shortest pause between two files in a regular pass.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The interval between checks for missing files.
const FIND_PAUSE: Duration = Duration::from_secs(60);

/// The progress of the current pass, and the files that are being replaced.
#[derive(Default)]
pub(super) struct Scrubber {
    /// The files left in this pass, in reverse order. Files written meanwhile wait for the next pass.
    queue: Vec<StoredFile>,
    /// The time between the starts of two files, or `None` in a requested pass.
    pause: Option<Duration>,
    is_requested: bool,
    check_at: Option<Monotonic>,
    find_at: Option<Monotonic>,
    is_busy: bool,
    /// True while the check before a stop runs.
    is_finding_last: bool,
    /// Corrupt files that a restart would still need.
    replacing: Vec<StoredFile>,
}

/// The checkpoint files and WAL segments that a restart would read.
fn needed_files<'a>(
    checkpoints: &'a CheckpointScheduler,
    log: &'a WalDriver,
) -> impl Iterator<Item = StoredFile> + 'a {
    let segments = log.writer.needed_segments().map(|(number, _)| StoredFile::Wal(number));
    checkpoints.files().iter().copied().map(StoredFile::Checkpoint).chain(segments)
}

/// The job that checks that those files are in place.
fn find_job(checkpoints: &CheckpointScheduler, log: &WalDriver) -> FileJob {
    let segments = log.writer.needed_segments().map(|(number, bytes)| (StoredFile::Wal(number), Some(bytes)));
    let files = checkpoints.files().iter().map(|name| (StoredFile::Checkpoint(*name), None));
    FileJob::Find { files: files.chain(segments).collect() }
}

/// True if a restart would read the file.
pub(super) fn is_needed(file: StoredFile, checkpoints: &CheckpointScheduler, log: &WalDriver) -> bool {
    match file {
        StoredFile::Checkpoint(name) => checkpoints.files().contains(&name),
        StoredFile::Wal(number) => log.writer.needed_segments().any(|(needed, _)| needed == number),
    }
}

impl Scrubber {
    /// When the next job is due. `None` while a job is running, and before the first turn has set the timers.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        if self.is_busy { None } else { self.check_at.min(self.find_at) }
    }

    /// Requests a pass without pauses between the files, which replaces a regular pass in progress. Each job
    /// throttles itself.
    pub(super) fn request(&mut self, now: Monotonic) {
        // Frequent requests must not keep a pass from finishing.
        if self.pause.is_some() {
            self.queue.clear();
        }
        if self.queue.is_empty() {
            self.check_at = Some(now);
        }
        self.is_requested = true;
    }

    /// Checks the files once more, while memory still has their content. This does not wait for a file that is being read.
    pub(super) fn begin_stop(
        &mut self,
        core: &mut SharedNodeState,
        checkpoints: &CheckpointScheduler,
        log: &WalDriver,
    ) {
        if core.is_ready() && !core.is_installing() {
            self.is_finding_last = true;
            core.start_job(JobToken::LastFind, find_job(checkpoints, log));
        }
    }

    /// True until that check has ended and the corrupt files are replaced, unless the disk is too full for that.
    pub(super) fn delays_stop(&self, checkpoints: &CheckpointScheduler) -> bool {
        self.is_finding_last || self.is_replacing() && !checkpoints.lacks_space()
    }

    /// True while a restart would need a corrupt file.
    pub(super) fn is_replacing(&self) -> bool {
        !self.replacing.is_empty()
    }

    /// Starts the next job if it is due.
    #[inline]
    pub(super) fn turn(
        &mut self,
        core: &mut SharedNodeState,
        checkpoints: &CheckpointScheduler,
        log: &WalDriver,
    ) {
        if !self.replacing.is_empty() {
            self.report_replaced_files(core, checkpoints, log);
        }
        if !self.is_busy && core.is_ready() && self.next_timeout().is_none_or(|at| at <= core.now) {
            self.start_job(core, checkpoints, log);
        }
    }

    /// Reports and forgets the corrupt files that a restart no longer needs.
    #[cold]
    fn report_replaced_files(
        &mut self,
        core: &mut SharedNodeState,
        checkpoints: &CheckpointScheduler,
        log: &WalDriver,
    ) {
        for file in self.replacing.extract_if(.., |file| !is_needed(*file, checkpoints, log)) {
            core.counters.repairs_from_memory += 1;
            core.report(NodeReport::FileReplaced(file));
        }
    }

    /// Starts the search for missing files if it is due, or else the check of the next file if that is due.
    /// Begins a new pass if the last one has ended.
    #[cold]
    fn start_job(&mut self, core: &mut SharedNodeState, checkpoints: &CheckpointScheduler, log: &WalDriver) {
        let now = core.now;
        if *self.find_at.get_or_insert(now + FIND_PAUSE) <= now {
            (self.find_at, self.is_busy) = (Some(now + FIND_PAUSE), true);
            return core.start_job(JobToken::Find, find_job(checkpoints, log));
        }
        if self.queue.is_empty() {
            self.queue = needed_files(checkpoints, log).collect();
            self.queue.reverse();
            let pause = (PASS / u32::try_from(self.queue.len()).unwrap_or(u32::MAX)).max(PAUSE_MIN);
            self.pause = (!std::mem::take(&mut self.is_requested)).then_some(pause);
            self.check_at = Some(now + self.pause.unwrap_or_default());
        }
        while self.check_at <= Some(now)
            && let Some(file) = self.queue.pop()
        {
            if is_needed(file, checkpoints, log) && !self.replacing.contains(&file) {
                self.is_busy = true;
                let bytes = expected_bytes(file, core, log);
                return core.start_job(JobToken::Check(file), FileJob::Check { file, bytes });
            }
            self.end_pass_if_done(core);
        }
    }

    /// Handles the completion of a job. After a file check, schedules the next one or ends the pass.
    pub(super) fn job_done(&mut self, core: &mut SharedNodeState, token: JobToken) {
        if token == JobToken::LastFind {
            self.is_finding_last = false;
            return;
        }

        self.is_busy = false;
        // A requested pass has superseded the one that the file belonged to.
        let is_abandoned = self.is_requested && self.pause.is_some();
        if matches!(token, JobToken::Check(_)) && !is_abandoned {
            // The time spent reading counts toward the pause, so that a slow pass still takes only a day.
            self.check_at = self.check_at.map(|due| (due + self.pause.unwrap_or_default()).max(core.now));
            self.end_pass_if_done(core);
        }
    }

    /// If no file is left to check, logs the end of the pass, and lets the next pass be scheduled at once.
    fn end_pass_if_done(&mut self, core: &mut SharedNodeState) {
        if self.queue.is_empty() {
            self.check_at = Some(core.now);
            core.report(NodeReport::Scrubbed { was_requested: self.pause.is_none() });
        }
    }

    /// Records a corrupt file. Returns false if it is already known.
    pub(super) fn begin_replacing(&mut self, file: StoredFile) -> bool {
        let is_new = !self.replacing.contains(&file);
        self.replacing.extend(is_new.then_some(file));
        is_new
    }
}

/// The size to check a file against: the length of a revision file, which could be truncated unnoticed between two
/// records, or the durable bytes of a WAL segment. `None` for other files.
fn expected_bytes(file: StoredFile, core: &SharedNodeState, log: &WalDriver) -> Option<u64> {
    match file {
        StoredFile::Checkpoint(FileName::Records(number)) => {
            core.applier.store().segments().find(|(of, _)| *of == number).map(|(_, image)| image.len() as u64)
        }
        StoredFile::Checkpoint(_) => None,
        StoredFile::Wal(number) => log.writer.needed_segments().find(|(of, _)| *of == number).map(|it| it.1),
    }
}
