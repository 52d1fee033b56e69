//! Replaces this member's state by a database that another member has sent.
//!
//! ```text
//! Begin, Add .., Finish    the database is received and made durable, converted already if memory allows
//! Mark                     Raft has accepted it: from now on the next start uses it
//! install_received         at a start: import it if necessary, replace the state, and then remove the mark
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
use super::snap::{Snapshot, decode_store, encode_store};
use super::source::{Identity, Source};
use super::wal::SnapshotMetadata;
use etchd_consensus::raft::{ConfState, HardState, MemberId};
use etchd_consensus::wal;
use etchd_stdx::append::PageSource;
use etchd_stdx::types::{LogIndex, Term};
use etchd_store::files::ReceiveJob;

/// Snapshots that a member refuses at their beginning after one did not fit in memory, unless the limit has
/// risen. They take about half a minute. The next one is received, because the store may have shrunk.
const SNAPSHOTS_REFUSED_UNSEEN_MAX: u32 = 12;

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
    /// How many more databases may be refused at their beginning.
    refusals_left: u32,
}

impl Receiver {
    /// Starts with a new database and gives up the one before.
    pub fn begin(&mut self) {
        self.forget_jobs();
        self.jobs.push_back(ReceiveJob::Begin { follows_failure: self.refusals_left > 0 });
        self.refusals_left = self.refusals_left.saturating_sub(1);
    }

    /// Adds the next part of the database.
    pub fn add(&mut self, part: Bytes) {
        match self.jobs.back_mut() {
            Some(ReceiveJob::Add(parts)) => parts.push(part),
            _ => self.jobs.push_back(ReceiveJob::Add(vec![part])),
        }
    }

    /// Ends the database after its last part. The term and the vote of `mark` are not used.
    pub fn end(&mut self, mark: &InstallMark) {
        self.jobs.push_back(ReceiveJob::Finish(mark.to_string()));
    }

    /// True while a complete database is being made durable.
    pub fn is_finishing(&self) -> bool {
        self.outcome == Some(JobResult::Durable)
    }

    /// Makes the next start use the database.
    pub fn mark(&mut self, mark: &InstallMark) {
        self.jobs.push_back(ReceiveJob::Mark(mark.to_string()));
    }

    /// Gives up the database, because the rest of it does not come or is not needed.
    pub fn give_up(&mut self) {
        self.forget_jobs();
        self.jobs.push_back(ReceiveJob::Discard);
    }

    fn forget_jobs(&mut self) {
        self.jobs.clear();
        self.outcome = None;
    }

    /// The next job, if none is being carried out.
    #[inline]
    pub fn poll_job(&mut self) -> Option<ReceiveJob> {
        if self.is_waiting {
            return None;
        }
        let job = self.jobs.pop_front()?;
        self.is_waiting = true;
        self.outcome = match &job {
            ReceiveJob::Begin { .. } => Some(JobResult::Kept(0)),
            ReceiveJob::Add(parts) => Some(JobResult::Kept(parts.iter().map(Bytes::len).sum())),
            ReceiveJob::Finish(_) => Some(JobResult::Durable),
            ReceiveJob::Discard => None,
            ReceiveJob::Mark(_) => Some(JobResult::Marked),
        };
        Some(job)
    }

    /// Reports that the job has ended. Gives what that means for the current database. After an error nothing
    /// more is done for it.
    pub fn handle_done<E>(&mut self, result: Result<(), E>) -> Option<Result<JobResult, E>> {
        assert!(std::mem::take(&mut self.is_waiting), "a job was given out");
        let outcome = self.outcome.take()?;
        if result.is_err() {
            self.forget_jobs();
            if outcome == JobResult::Durable {
                self.refusals_left = SNAPSHOTS_REFUSED_UNSEEN_MAX;
            }
        }
        Some(result.map(|()| outcome))
    }
}

/// What a member remembers of itself and of the snapshot's message while its state is replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstallMark {
    /// The member and the cluster to which the new state will belong.
    pub identity: wal::Identity,
    /// The member's term.
    pub term: Term,
    /// The member's vote in that term.
    pub vote: MemberId,
    /// What the message says about the database, in which etcd 3.5 does not keep the members current. The
    /// marks of releases up to 0.4 lack it.
    pub message: Option<Snapshot>,
}

impl fmt::Display for InstallMark {
    /// `schema/disk/directory.md` has the format.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let wal::Identity { cluster_id, member_id } = self.identity;
        writeln!(formatter, "{cluster_id} {member_id} {} {}", self.term.0, self.vote.0)?;
        let Some(Snapshot { metadata, membership }) = &self.message else { return Ok(()) };
        writeln!(formatter, "{} {}", metadata.term.0, metadata.index.0)?;
        let ConfState { voters, learners } = metadata.conf_state.clone().unwrap_or_default();
        for ids in [voters, learners] {
            writeln!(formatter, "{}", ids.iter().map(|id| id.0.to_string()).collect::<Vec<_>>().join(" "))?;
        }
        let store = membership.as_ref().map(|it| {
            encode_store(&it.members, &it.removed, it.cluster_version.as_deref().unwrap_or_default())
        });
        writeln!(formatter, "{}", String::from_utf8_lossy(&store.unwrap_or_default()))
    }
}

impl InstallMark {
    /// Parses the text that `Display` writes; `None` if it is something else.
    pub fn parse(text: &str) -> Option<InstallMark> {
        let numbers =
            |line: &str| line.split_whitespace().map(|word| word.parse().ok()).collect::<Option<Vec<u64>>>();
        let ids = |line| Some(numbers(line)?.into_iter().map(MemberId).collect());
        let lines: Vec<&str> = text.lines().collect();
        let [cluster_id, member_id, term, vote] = numbers(lines.first()?)?[..] else { return None };
        let message = match lines[1..] {
            [] => None,
            [last, voters, learners, store] => {
                let [term, index] = numbers(last)?[..] else { return None };
                let conf_state = Some(ConfState { voters: ids(voters)?, learners: ids(learners)? });
                let membership = if store.is_empty() { None } else { Some(decode_store(store.as_bytes())?) };
                let metadata = SnapshotMetadata { index: LogIndex(index), term: Term(term), conf_state };
                Some(Snapshot { metadata, membership })
            }
            _ => return None,
        };
        let identity = wal::Identity { cluster_id, member_id };
        Some(InstallMark { identity, term: Term(term), vote: MemberId(vote), message })
    }

    /// The hard state with which the member continues after the snapshot's last entry.
    pub fn hard_state(&self, (term, index): (Term, LogIndex)) -> HardState {
        HardState { term: self.term.max(term), vote: self.vote, commit: index }
    }

    /// Starts the import that makes the state in a database this member's own.
    ///
    /// # Errors
    /// The reason why the state cannot be imported.
    pub fn import(self, mut source: Source<'_>, pages: PageSource) -> Result<Import<'_>, import::Error> {
        if let Some(message) = &self.message {
            source.tables.membership = message.members_or(source.tables.membership);
            // Raft has accepted this position. The database of an etcd before 3.5.3 can name an earlier one.
            source.applied = source.applied.max((message.metadata.term, message.metadata.index));
        }
        let wal::Identity { cluster_id: cluster, member_id } = self.identity;
        let hard_state = self.hard_state(source.applied);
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

    /// Makes the mark durable. The process may have been killed just before it did that.
    fn sync_mark(&self) -> Result<(), Self::Error>;

    /// Deletes the records of the old state if the import needs their disk space.
    fn make_room(&self, mark: &InstallMark) -> Result<(), Self::Error>;

    /// Imports the database beside the old state unless it is converted already, gives it a durable WAL, and
    /// exchanges the two states. An earlier start may have tried it already.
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
            files.sync_mark()?;
            files.make_room(&mark)?;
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
    use super::super::membership::Membership;
    use super::*;
    use etchd_consensus::cluster::Member;

    const PART: Bytes = Bytes::from_static(b"abc");
    const BEGIN: ReceiveJob = ReceiveJob::Begin { follows_failure: false };
    const MARK: InstallMark = InstallMark {
        identity: wal::Identity { cluster_id: 1, member_id: 2 },
        term: Term(0),
        vote: MemberId(0),
        message: None,
    };

    #[test]
    fn parts_that_wait_are_written_together() {
        let mut receiver = Receiver::default();
        receiver.begin();
        assert_eq!(receiver.poll_job(), Some(BEGIN));
        (0..2).for_each(|_| receiver.add(PART));
        receiver.end(&MARK);
        assert_eq!(receiver.poll_job(), None, "one at a time");
        assert_eq!(receiver.handle_done(Ok::<_, ()>(())), Some(Ok(JobResult::Kept(0))));
        assert_eq!(receiver.poll_job(), Some(ReceiveJob::Add(vec![PART, PART])));
        assert_eq!(receiver.handle_done(Ok::<_, ()>(())), Some(Ok(JobResult::Kept(6))));
        assert_eq!(receiver.poll_job(), Some(ReceiveJob::Finish(MARK.to_string())));
        assert!(receiver.is_finishing());
        assert_eq!(receiver.handle_done(Ok::<_, ()>(())), Some(Ok(JobResult::Durable)));
        assert_eq!(receiver.poll_job(), None);
        receiver.give_up();
        assert_eq!(receiver.poll_job(), Some(ReceiveJob::Discard));
        assert_eq!(receiver.handle_done(Ok::<_, ()>(())), None);
    }

    #[test]
    fn what_was_given_up_has_no_result() {
        let mut receiver = Receiver::default();
        receiver.begin();
        receiver.add(PART);
        assert_eq!(receiver.poll_job(), Some(BEGIN));
        receiver.begin();
        assert_eq!(receiver.poll_job(), None, "the former one's job is not done");
        assert_eq!(receiver.handle_done(Err(())), None);
        assert_eq!(receiver.poll_job(), Some(BEGIN));
        receiver.add(PART);
        assert_eq!(receiver.handle_done(Err("full")), Some(Err("full")));
        assert_eq!(receiver.poll_job(), None);
    }

    #[test]
    fn after_a_failure_the_next_databases_need_room_from_the_beginning() {
        let mut receiver = Receiver::default();
        receiver.begin();
        receiver.add(PART);
        receiver.end(&MARK);
        for result in [Ok(()), Ok(()), Err("full")] {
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
        assert_eq!(jobs.pop(), Some(Some(BEGIN)), "the store may have shrunk");
        assert!(jobs.iter().all(|job| *job == Some(ReceiveJob::Begin { follows_failure: true })), "{jobs:?}");
    }

    #[test]
    fn a_member_remembers_itself() {
        let identity = wal::Identity { cluster_id: u64::MAX, member_id: 2 };
        let mark = InstallMark { identity, term: Term(3), vote: MemberId(0), message: None };
        assert_eq!(InstallMark::parse("18446744073709551615 2 3 0\n"), Some(mark.clone()), "of 0.4");
        let conf_state = Some(ConfState { voters: vec![MemberId(2), MemberId(5)], learners: Vec::new() });
        let metadata = SnapshotMetadata { index: LogIndex(9), term: Term(3), conf_state };
        let members = vec![Member { id: 2, name: "two\nlines".to_owned(), ..Member::default() }];
        for membership in [None, Some(Membership { members, removed: vec![7], cluster_version: None })] {
            let message = Some(Snapshot { metadata: metadata.clone(), membership });
            let mark = InstallMark { message, ..mark.clone() };
            assert_eq!(InstallMark::parse(&mark.to_string()), Some(mark));
        }
        for other in ["", "1 2 3", "1 2 3 x", "1 2 3 4 5", "1 2 3 4\n5 6\n", "1 2 3 4\n5 6\n1\n\n{\n"] {
            assert_eq!(InstallMark::parse(other), None, "{other:?}");
        }
    }
}
