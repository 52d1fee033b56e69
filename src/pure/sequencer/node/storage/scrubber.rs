//! Reads every file of the last checkpoint once a day. A file that the disk has damaged is written again
//! while memory still has its content. Otherwise the next start would find the damage and could not continue
//! without the file. If the file is mapped, the member stops. Once a minute it looks whether all files are
//! still there.

use std::time::Duration;

use super::checkpoints::Checkpoints;
use crate::node::core::Core;
use etchd_stdx::time::Monotonic;
use etchd_store::files::{FileJob, FileName, JobToken};

/// All files are read in about this time.
const ROUND: Duration = Duration::from_secs(24 * 3_600);
/// The shortest pause between two files.
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// The pause between two searches for all files.
const FIND_PAUSE: Duration = Duration::from_secs(60);

/// The progress of the current round.
#[derive(Default)]
pub(super) struct Scrubber {
    /// The time at which the next file is due, or `None` if there are no files.
    next: Option<Monotonic>,
    /// The time of the next search, if there are files.
    find_at: Option<Monotonic>,
    /// True while a file is being read, or all are looked for.
    is_checking: bool,
    last: Option<FileName>,
}

impl Scrubber {
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        if self.is_checking { None } else { self.next.min(self.find_at) }
    }

    /// Starts to read the next file if it is due.
    pub(super) fn turn(&mut self, core: &mut Core, checkpoints: &Checkpoints) {
        let now = core.now;
        if self.is_checking || !core.is_ready() || self.next_timeout().is_some_and(|at| now < at) {
            return;
        }
        let files = checkpoints.files();
        if files.is_empty() {
            self.next = None;
            self.find_at = None;
            return;
        }
        if *self.find_at.get_or_insert(now + FIND_PAUSE) <= now {
            self.find_at = Some(now + FIND_PAUSE);
            self.is_checking = true;
            return core.start_job(JobToken::Find, FileJob::Find { names: files.clone() });
        }
        let pause = (ROUND / u32::try_from(files.len()).unwrap_or(u32::MAX)).max(PAUSE_MIN);
        let last = self.last;
        let next = files.iter().find(|name| last.is_none_or(|last| **name > last)).copied();
        if self.next.replace(now + pause).is_none() {
            return;
        }
        self.last = next;
        if let Some(name) = next {
            self.is_checking = true;
            core.start_job(JobToken::Check(name), FileJob::Check { name });
        }
    }

    /// Notes that a file was read. It was intact, damaged, or not needed any more.
    pub(super) fn file_checked(&mut self) {
        self.is_checking = false;
    }
}
