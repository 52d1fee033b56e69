//! Replaces this member's state by a database that another member has sent.
//!
//! ```text
//! Begin, Add .., Sync      the database is received and made durable
//! Mark                     Raft has accepted it: from now on the next start uses it
//! install_received         at a start: import it, replace the state, and only then remove the mark
//! ```
//!
//! Owns: which file job is next, and the order of the steps at a start.
//! Always true: there is one job at a time. Whenever the process is killed, the next start finds either this
//! member's old state or the new one, and it never imports a database again after the member has gone on
//! from it.
//! Not here: how the database is sent (`consensus::peers`), and what files are.

use std::collections::VecDeque;
use std::fmt;

use bytes::Bytes;

use super::import::{self, Import, ImportAs};
use super::source::{Identity, Source};
use etchd_consensus::raft::{HardState, MemberId};
use etchd_consensus::wal;
use etchd_stdx::append::PageSource;
use etchd_stdx::limits::peers::SNAPSHOTS_REFUSED_UNSEEN_MAX;
use etchd_stdx::types::{LogIndex, Term};
use etchd_store::files::ReceiveJob;

/// The result of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobResult {
    /// This many bytes are written.
    Kept(usize),
    /// The whole database is durable.
    Durable,
    /// The next start will use the database.
    Marked,
}

/// Has one database at a time written to disk. After every call, the caller has to carry out the job of
/// [`Receiver::poll_job`] and to report its end to [`Receiver::handle_done`].
#[derive(Debug, Default)]
pub struct Receiver {
    jobs: VecDeque<ReceiveJob>,
    /// True while a job is being carried out.
    is_waiting: bool,
    /// What the end of that job means; `None` if the job belongs to a database that was given up.
    outcome: Option<JobResult>,
    /// Bytes of the current database that have come.
    bytes: u64,
    /// Bytes that the last database had at least when it could not be kept, and the number of further ones that are
    /// expected to have as many. They are refused at their beginning if there is still too little room.
    too_large: (u64, u32),
}

impl Receiver {
    /// Starts with a new database and gives up the one before.
    pub fn begin(&mut self) {
        self.give_up();
        let (bytes, times) = &mut self.too_large;
        self.jobs.push_back(ReceiveJob::Begin(if *times > 0 { *bytes } else { 0 }));
        (*times, self.bytes) = (times.saturating_sub(1), 0);
    }

    /// Adds the next part of the database.
    pub fn add(&mut self, part: Bytes) {
        match self.jobs.back_mut() {
            Some(ReceiveJob::Add(parts)) => parts.push(part),
            _ => self.jobs.push_back(ReceiveJob::Add(vec![part])),
        }
    }

    /// Ends the database after its last part.
    pub fn end(&mut self) {
        self.jobs.push_back(ReceiveJob::Sync);
    }

    /// Makes the next start use the database.
    pub fn mark(&mut self, mark: InstallMark) {
        self.jobs.push_back(ReceiveJob::Mark(mark.to_string()));
    }

    /// Gives up the database, because the rest of it does not come or is not needed.
    pub fn give_up(&mut self) {
        self.jobs.clear();
        self.outcome = None;
    }

    /// The next job, if none is being carried out.
    pub fn poll_job(&mut self) -> Option<ReceiveJob> {
        if self.is_waiting {
            return None;
        }
        let job = self.jobs.pop_front()?;
        self.is_waiting = true;
        self.outcome = Some(match &job {
            ReceiveJob::Begin(_) => JobResult::Kept(0),
            ReceiveJob::Add(parts) => JobResult::Kept(parts.iter().map(Bytes::len).sum()),
            ReceiveJob::Sync => JobResult::Durable,
            ReceiveJob::Mark(_) => JobResult::Marked,
        });
        if let Some(JobResult::Kept(bytes)) = self.outcome {
            self.bytes += bytes as u64;
        }
        Some(job)
    }

    /// Reports that the job has ended. Gives what that means for the current database. After an error nothing
    /// more is done for it.
    pub fn handle_done<E>(&mut self, result: Result<(), E>) -> Option<Result<JobResult, E>> {
        assert!(std::mem::take(&mut self.is_waiting), "a job was given out");
        let outcome = self.outcome.take()?;
        if result.is_err() {
            self.give_up();
            if self.bytes > 0 {
                self.too_large = (self.bytes, SNAPSHOTS_REFUSED_UNSEEN_MAX);
            }
        }
        Some(result.map(|()| outcome))
    }
}

/// What a member remembers of itself while its state is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InstallMark {
    /// The member and the cluster to which the new state will belong.
    pub identity: wal::Identity,
    /// The member's term.
    pub term: Term,
    /// The member's vote in that term.
    pub vote: MemberId,
}

impl fmt::Display for InstallMark {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let wal::Identity { cluster_id, member_id } = self.identity;
        writeln!(formatter, "{cluster_id} {member_id} {} {}", self.term.0, self.vote.0)
    }
}

impl InstallMark {
    /// Parses the text that `Display` writes; `None` if it is something else.
    pub fn parse(text: &str) -> Option<InstallMark> {
        let numbers: Result<Vec<u64>, _> = text.split_whitespace().map(str::parse).collect();
        let &[cluster_id, member_id, term, vote] = &numbers.ok()?[..] else { return None };
        let identity = wal::Identity { cluster_id, member_id };
        Some(InstallMark { identity, term: Term(term), vote: MemberId(vote) })
    }

    /// Starts the import that makes the state in a database this member's own.
    ///
    /// # Errors
    /// The reason why the state cannot be imported.
    pub fn import(self, source: Source<'_>, pages: PageSource) -> Result<Import<'_>, import::Error> {
        let wal::Identity { cluster_id: cluster, member_id } = self.identity;
        let hard_state = HardState { term: self.term, vote: self.vote, commit: LogIndex(0) };
        let import_as = ImportAs::Restored(Identity { member: MemberId(member_id), cluster, hard_state });
        Import::new(source, import::Options { import_as, revision_bump: 0, pages })
    }
}

/// The files of a member that starts. Each call has completed its work when it returns.
pub trait Replace {
    /// Why a call failed.
    type Error;

    /// Reads the mark, if there is a database to be used.
    fn mark(&self) -> Result<Option<InstallMark>, Self::Error>;

    /// True if the new state has replaced the old one, which still exists beside it.
    fn is_replaced(&self) -> Result<bool, Self::Error>;

    /// Imports the database beside the old state, makes it durable and exchanges the two. An earlier start
    /// may have tried it already.
    fn replace(&self, mark: InstallMark) -> Result<(), Self::Error>;

    /// Removes the mark durably.
    fn unmark(&self) -> Result<(), Self::Error>;

    /// Removes everything that is left of the old state and of received databases.
    fn clear(&self) -> Result<(), Self::Error>;
}

/// Replaces the state by one that another member has sent, if there is one. It has to be called before a
/// start reads the member's own state.
///
/// # Errors
/// The error of a call. The next start tries again.
pub fn install_received<R: Replace>(files: &R) -> Result<(), R::Error> {
    if let Some(mark) = files.mark()? {
        if !files.is_replaced()? {
            files.replace(mark)?;
        }
        // The mark has to be removed before the files that tell the two states apart, and before the member
        // adds anything to the new state.
        files.unmark()?;
    }
    files.clear()
}

#[cfg(test)]
mod tests {
    use super::*;

    const PART: Bytes = Bytes::from_static(b"abc");

    #[test]
    fn parts_that_wait_are_written_together() {
        let mut receiver = Receiver::default();
        receiver.begin();
        assert_eq!(receiver.poll_job(), Some(ReceiveJob::Begin(0)));
        (0..2).for_each(|_| receiver.add(PART));
        receiver.end();
        assert_eq!(receiver.poll_job(), None, "one at a time");
        assert_eq!(receiver.handle_done(Ok::<_, ()>(())), Some(Ok(JobResult::Kept(0))));
        assert_eq!(receiver.poll_job(), Some(ReceiveJob::Add(vec![PART, PART])));
        assert_eq!(receiver.handle_done(Ok::<_, ()>(())), Some(Ok(JobResult::Kept(6))));
        assert_eq!(receiver.poll_job(), Some(ReceiveJob::Sync));
        assert_eq!(receiver.handle_done(Ok::<_, ()>(())), Some(Ok(JobResult::Durable)));
        assert_eq!(receiver.poll_job(), None);
    }

    #[test]
    fn what_was_given_up_has_no_result() {
        let mut receiver = Receiver::default();
        receiver.begin();
        receiver.add(PART);
        assert_eq!(receiver.poll_job(), Some(ReceiveJob::Begin(0)));
        receiver.begin();
        assert_eq!(receiver.poll_job(), None, "the former one's job is not done");
        assert_eq!(receiver.handle_done(Err(())), None);
        assert_eq!(receiver.poll_job(), Some(ReceiveJob::Begin(0)));
        receiver.add(PART);
        assert_eq!(receiver.handle_done(Err("full")), Some(Err("full")));
        assert_eq!(receiver.poll_job(), None);
    }

    #[test]
    fn after_a_failure_the_next_databases_need_room_from_the_beginning() {
        let mut receiver = Receiver::default();
        receiver.begin();
        receiver.add(PART);
        for result in [Ok(()), Err("full")] {
            receiver.poll_job();
            receiver.handle_done(result);
        }
        let refused = |_| {
            receiver.begin();
            receiver.add(PART);
            let job = receiver.poll_job();
            receiver.handle_done(Err("full"));
            job
        };
        let mut jobs: Vec<_> = (0..=SNAPSHOTS_REFUSED_UNSEEN_MAX).map(refused).collect();
        assert_eq!(jobs.pop(), Some(Some(ReceiveJob::Begin(0))), "the store may have shrunk");
        assert!(jobs.iter().all(|job| *job == Some(ReceiveJob::Begin(3))), "{jobs:?}");
    }

    #[test]
    fn a_member_remembers_itself() {
        let identity = wal::Identity { cluster_id: u64::MAX, member_id: 2 };
        let mark = InstallMark { identity, term: Term(3), vote: MemberId(0) };
        assert_eq!(InstallMark::parse(&mark.to_string()), Some(mark));
        for other in ["", "1 2 3", "1 2 3 x", "1 2 3 4 5"] {
            assert_eq!(InstallMark::parse(other), None, "{other:?}");
        }
    }
}
