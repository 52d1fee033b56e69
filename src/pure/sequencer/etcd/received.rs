//! Stores a database that another member sends, and replaces this member's files with it.
//!
//! ```text
//! Begin, Add .., Finish    the database is received and made durable, converted already if memory allows
//! Accept                   Raft has accepted it: write the marker, replace the WAL, mark that WAL as kept
//! Install                  convert it if necessary, replace the checkpoint, remove the marker, load it
//! ```
//!
//! Owns: which file job is next, and the order of their steps. Startup runs [`install_received`], too.
//! Always true: there is one job at a time. Whenever the process is killed, the next start finds either this
//! member's old state or the new one, with every vote and entry that the member has acknowledged.
//! Not here: how the database is sent (`consensus::peers`), and file I/O.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use super::import::{self, EtcdImport, ImportAs};
use super::snap::{RaftSnapshot, decode_store, encode_store};
use super::source::{EtcdSource, MemberIdentity};
use super::wal::SnapshotMetadata;
use etchd_consensus::raft::{ConfState, HardState, MemberId};
use etchd_consensus::wal;
use etchd_state::checkpoint::RestoredState;
use etchd_stdx::append::PageSource;
use etchd_stdx::types::{LogIndex, Term};
use etchd_store::files::ReceiveJob;

/// After a snapshot did not fit in memory, this many more are rejected as soon as they begin, unless the limit has
/// risen. That takes about half a minute. The next one is received, because the store may have shrunk.
const SNAPSHOTS_REJECTED_UNSEEN_MAX: u32 = 12;

/// The first line of a marker whose WAL already follows the snapshot. Releases up to 0.6 cannot parse it, which
/// keeps them from resetting that WAL.
const KEEP_WAL: &str = "keep-wal\n";
/// The marker's last line. 0.7.0 cannot parse it, and so does not finish the install with a WAL of its own.
const FORMAT: &str = "format 2\n";

/// The result of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobResult {
    /// This many bytes were written.
    Kept(usize),
    /// The whole database is durable.
    Durable,
    /// The next start will use the database, and [`JobOutputs::wal`] is set.
    Accepted,
    /// [`JobOutputs::state`] is set, unless the old state has to be dropped first.
    Installed,
}

/// What the jobs produce for the sequencer.
#[derive(Default)]
pub struct JobOutputs {
    /// The writer of the new WAL.
    pub wal: Option<wal::WalWriter>,
    /// The new state, once it is in memory.
    pub state: Option<RestoredState>,
}

/// Passes [`JobOutputs`] from the thread of a job to the event loop, which locks it only between jobs.
#[derive(Clone, Default)]
pub struct SharedOutputs(Arc<Mutex<JobOutputs>>);

impl SharedOutputs {
    /// Locks the outputs.
    pub fn lock(&self) -> MutexGuard<'_, JobOutputs> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sequences the jobs that write one database at a time to disk. After every call, the caller must run the job
/// from [`DatabaseReceiver::poll_job`] and report its completion to [`DatabaseReceiver::handle_done`].
#[derive(Debug, Default)]
pub struct DatabaseReceiver {
    jobs: VecDeque<ReceiveJob>,
    /// True while a job is in flight.
    is_waiting: bool,
    /// The result of that job if it succeeds; `None` if it belongs to an abandoned database.
    outcome: Option<JobResult>,
    /// How many more databases may be rejected as soon as they begin.
    rejections_left: u32,
}

impl DatabaseReceiver {
    /// Queues the start of a new database, and drops the queued jobs of the previous one. See [`ReceiveJob::Begin`].
    pub fn begin(&mut self, may_free_evidence: bool) {
        self.cancel_jobs();
        self.jobs
            .push_back(ReceiveJob::Begin { follows_failure: self.rejections_left > 0, may_free_evidence });
        self.rejections_left = self.rejections_left.saturating_sub(1);
    }

    /// Queues the write of the next part of the database.
    pub fn add(&mut self, part: Bytes) {
        match self.jobs.back_mut() {
            Some(ReceiveJob::Add(parts)) => parts.push(part),
            _ => self.jobs.push_back(ReceiveJob::Add(vec![part])),
        }
    }

    /// Queues the job that makes the complete database durable. The term and the vote of `mark` are not used.
    pub fn end(&mut self, mark: &InstallMark) {
        self.jobs.push_back(ReceiveJob::Finish(mark.to_string()));
    }

    /// True while a complete database is being made durable.
    pub fn is_finishing(&self) -> bool {
        self.outcome == Some(JobResult::Durable)
    }

    /// Queues the job that writes the marker, so that the next start uses the database, and replaces the WAL.
    pub fn accept(&mut self, mark: &InstallMark) {
        self.jobs.push_back(ReceiveJob::Accept(mark.to_string()));
    }

    /// Queues the job that installs and loads the accepted database. `has_old_state` is true if the old state is
    /// still in memory; the job then stops before any step that does not fit beside it.
    pub fn install(&mut self, has_old_state: bool) {
        self.jobs.push_back(ReceiveJob::Install { has_old_state });
    }

    /// Abandons the database, because the rest of it is not arriving or is not needed.
    pub fn give_up(&mut self) {
        self.cancel_jobs();
        self.jobs.push_back(ReceiveJob::Discard);
    }

    /// Drops the queued jobs, and ignores the result of the one in flight.
    fn cancel_jobs(&mut self) {
        self.jobs.clear();
        self.outcome = None;
    }

    /// Takes the next queued job and marks it as in flight. `None` if there is none, or another is still in flight.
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
            ReceiveJob::Accept(_) => Some(JobResult::Accepted),
            ReceiveJob::Install { .. } => Some(JobResult::Installed),
        };
        Some(job)
    }

    /// Reports that the job in flight has completed. Returns what it achieved, or `None` if its database was
    /// abandoned. An error cancels the remaining jobs.
    pub fn handle_done<E>(&mut self, result: Result<(), E>) -> Option<Result<JobResult, E>> {
        assert!(std::mem::take(&mut self.is_waiting), "a job was given out");
        let outcome = self.outcome.take()?;
        if result.is_err() {
            self.cancel_jobs();
            if outcome == JobResult::Durable {
                self.rejections_left = SNAPSHOTS_REJECTED_UNSEEN_MAX;
            }
        }
        Some(result.map(|()| outcome))
    }
}

/// The marker file: the member's own Raft state and the snapshot message, kept while its state is replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstallMark {
    /// The member and the cluster to which the new state will belong.
    pub identity: wal::WalIdentity,
    /// The member's term.
    pub term: Term,
    /// The member's vote in that term.
    pub vote: MemberId,
    /// The snapshot message's metadata and members, because etcd 3.5 does not keep the members current in the
    /// database. Markers of releases up to 0.4 lack it.
    pub message: Option<RaftSnapshot>,
    /// True if the WAL follows the snapshot, and may have later votes and entries.
    pub keeps_wal: bool,
}

impl fmt::Display for InstallMark {
    /// Writes the text of the marker file, in the format of `schema/disk/directory.md`.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let wal::WalIdentity { cluster_id, member_id } = self.identity;
        formatter.write_str(if self.keeps_wal { KEEP_WAL } else { "" })?;
        writeln!(formatter, "{cluster_id} {member_id} {} {}", self.term.0, self.vote.0)?;
        let Some(RaftSnapshot { metadata, membership }) = &self.message else {
            return formatter.write_str(FORMAT);
        };
        writeln!(formatter, "{} {}", metadata.term.0, metadata.index.0)?;
        let ConfState { voters, learners } = metadata.conf_state.clone().unwrap_or_default();
        for ids in [voters, learners] {
            writeln!(formatter, "{}", ids.iter().map(|id| id.0.to_string()).collect::<Vec<_>>().join(" "))?;
        }
        let store = membership.as_ref().map(|it| {
            encode_store(&it.members, &it.removed, it.cluster_version.as_deref().unwrap_or_default())
        });
        write!(formatter, "{}\n{FORMAT}", String::from_utf8_lossy(&store.unwrap_or_default()))
    }
}

impl InstallMark {
    /// Parses the text that `Display` writes; `None` if it is something else.
    pub fn parse(text: &str) -> Option<InstallMark> {
        let numbers =
            |line: &str| line.split_whitespace().map(|word| word.parse().ok()).collect::<Option<Vec<u64>>>();
        let ids = |line| Some(numbers(line)?.into_iter().map(MemberId).collect());
        let (keeps_wal, text) = (text.starts_with(KEEP_WAL), text.strip_suffix(FORMAT).unwrap_or(text));
        let lines: Vec<&str> = text.lines().skip(usize::from(keeps_wal)).collect();
        let [cluster_id, member_id, term, vote] = numbers(lines.first()?)?[..] else { return None };
        let message = match lines[1..] {
            [] => None,
            [last, voters, learners, store] => {
                let [term, index] = numbers(last)?[..] else { return None };
                let conf_state = Some(ConfState { voters: ids(voters)?, learners: ids(learners)? });
                let membership = if store.is_empty() { None } else { Some(decode_store(store.as_bytes())?) };
                let metadata = SnapshotMetadata { index: LogIndex(index), term: Term(term), conf_state };
                Some(RaftSnapshot { metadata, membership })
            }
            _ => return None,
        };
        let identity = wal::WalIdentity { cluster_id, member_id };
        Some(InstallMark { identity, term: Term(term), vote: MemberId(vote), message, keeps_wal })
    }

    /// The Raft hard state with which the member continues, given the term and index of the snapshot's last entry.
    pub fn hard_state(&self, (term, index): (Term, LogIndex)) -> HardState {
        HardState { term: self.term.max(term), vote: self.vote, commit: index }
    }

    /// The term and index of the snapshot's last entry. `None` if the marker lacks the snapshot message.
    pub fn position(&self) -> Option<(Term, LogIndex)> {
        self.message.as_ref().map(|message| (message.metadata.term, message.metadata.index))
    }

    /// Checks that the database is not ahead of the snapshot message, after whose index [`accept_received`] starts
    /// the new WAL.
    ///
    /// # Errors
    /// The database contains entries beyond its message, which would be applied twice.
    pub fn check_position(&self, source: &EtcdSource<'_>) -> Result<(), String> {
        match (source.applied.1, self.position()) {
            (LogIndex(found), Some((_, LogIndex(announced)))) if found > announced => {
                Err(format!("the database is at index {found}, but its message announces {announced}"))
            }
            _ => Ok(()),
        }
    }

    /// Starts converting the received database to this member's state, with the identity, hard state and members
    /// from this marker.
    ///
    /// # Errors
    /// The reason why the state cannot be imported.
    pub fn import(
        self,
        mut source: EtcdSource<'_>,
        pages: PageSource,
    ) -> Result<EtcdImport<'_>, import::ImportError> {
        if let Some(message) = &self.message {
            source.tables.membership = message.merged_membership(source.tables.membership);
            // Raft has accepted this position. The database of an etcd before 3.5.3 can name an earlier one.
            if source.applied.1 <= message.metadata.index {
                source.applied = (message.metadata.term, message.metadata.index);
            }
        }
        let wal::WalIdentity { cluster_id: cluster, member_id } = self.identity;
        let hard_state = self.hard_state(source.applied);
        let import_as =
            ImportAs::Restored(MemberIdentity { member: MemberId(member_id), cluster, hard_state });
        EtcdImport::new(source, import::ImportOptions { import_as, revision_bump: 0, pages })
    }
}

/// A member's files. Each call has completed its work when it returns, and can be repeated after a crash.
pub trait StateReplacer {
    /// Why a call failed.
    type Error;

    /// Reads the marker file of an accepted snapshot; `None` if no such snapshot is waiting to be installed.
    fn mark(&self) -> Result<Option<InstallMark>, Self::Error>;

    /// Writes the marker atomically and durably.
    fn write_mark(&self, mark: &InstallMark) -> Result<(), Self::Error>;

    /// Fsyncs an existing marker file, because the process that wrote it may have been killed before its fsync.
    fn sync_mark(&self) -> Result<(), Self::Error>;

    /// Replaces the WAL with an empty one that follows `position`, with the marker's term and vote.
    fn reset_wal(
        &self,
        mark: &InstallMark,
        position: (Term, LogIndex),
    ) -> Result<wal::WalWriter, Self::Error>;

    /// Converts the received database to a checkpoint next to the member's own, then removes the database. Does
    /// nothing if the database is already gone. Deletes the old records first if their disk space is needed.
    fn convert(&self, mark: &InstallMark) -> Result<(), Self::Error>;

    /// The term and index of the converted checkpoint; `None` if it has already replaced the member's own.
    fn converted(&self) -> Result<Option<(Term, LogIndex)>, Self::Error>;

    /// Replaces the member's checkpoint with the converted one.
    fn replace_checkpoint(&self, mark: &InstallMark) -> Result<(), Self::Error>;

    /// Removes the marker durably.
    fn unmark(&self) -> Result<(), Self::Error>;

    /// Removes everything that is left of the old state and of received databases.
    fn clear(&self) -> Result<(), Self::Error>;
}

/// Durably records that Raft has accepted a snapshot, replaces the WAL with an empty one that follows it, and
/// returns its writer. No WAL write may be in flight.
///
/// # Errors
/// The error of a call. The member has to stop, because its old WAL may be gone.
pub fn accept_received<R: StateReplacer>(files: &R, mark: InstallMark) -> Result<wal::WalWriter, R::Error> {
    // While the WAL is being replaced, only the marker has the term and the vote.
    files.write_mark(&mark)?;
    let writer = files.reset_wal(&mark, mark.position().expect("a running member has the message"))?;
    files.write_mark(&InstallMark { keeps_wal: true, ..mark })?;
    Ok(writer)
}

/// Replaces the member's checkpoint with an accepted snapshot, if there is one. Startup must call this before it
/// reads the member's data.
///
/// # Errors
/// The error of a call. The next start tries again.
pub fn install_received<R: StateReplacer>(files: &R) -> Result<(), R::Error> {
    if let Some(mark) = files.mark()? {
        files.sync_mark()?;
        files.convert(&mark)?;
        if let Some(position) = files.converted()? {
            if !mark.keeps_wal {
                files.reset_wal(&mark, position)?;
            }
            files.replace_checkpoint(&mark)?;
        }
        files.unmark()?;
    }
    files.clear()
}

#[cfg(test)]
mod tests {
    use super::super::membership::EtcdMembership;
    use super::*;
    use etchd_consensus::cluster::Member;

    const PART: Bytes = Bytes::from_static(b"abc");
    const BEGIN: ReceiveJob = ReceiveJob::Begin { follows_failure: false, may_free_evidence: false };
    const MARK: InstallMark = InstallMark {
        identity: wal::WalIdentity { cluster_id: 1, member_id: 2 },
        term: Term(0),
        vote: MemberId(0),
        message: None,
        keeps_wal: false,
    };

    #[test]
    fn parts_that_wait_are_written_together() {
        let mut receiver = DatabaseReceiver::default();
        receiver.begin(false);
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
        let mut receiver = DatabaseReceiver::default();
        receiver.begin(false);
        receiver.add(PART);
        assert_eq!(receiver.poll_job(), Some(BEGIN));
        receiver.begin(false);
        assert_eq!(receiver.poll_job(), None, "the former one's job is not done");
        assert_eq!(receiver.handle_done(Err(())), None);
        assert_eq!(receiver.poll_job(), Some(BEGIN));
        receiver.add(PART);
        assert_eq!(receiver.handle_done(Err("full")), Some(Err("full")));
        assert_eq!(receiver.poll_job(), None);
    }

    #[test]
    fn after_a_failure_the_next_databases_need_space_from_the_beginning() {
        let mut receiver = DatabaseReceiver::default();
        receiver.begin(false);
        receiver.add(PART);
        receiver.end(&MARK);
        for result in [Ok(()), Ok(()), Err("full")] {
            receiver.poll_job();
            receiver.handle_done(result);
        }
        let rejected = |_| {
            receiver.begin(false);
            receiver.add(PART);
            let job = receiver.poll_job();
            receiver.handle_done(Err("full"));
            job
        };
        let mut jobs: Vec<_> = (0..=SNAPSHOTS_REJECTED_UNSEEN_MAX).map(rejected).collect();
        assert_eq!(jobs.pop(), Some(Some(BEGIN)), "the store may have shrunk");
        assert!(
            jobs.iter().all(
                |job| *job == Some(ReceiveJob::Begin { follows_failure: true, may_free_evidence: false })
            ),
            "{jobs:?}"
        );
    }

    #[test]
    fn a_member_remembers_itself() {
        let identity = wal::WalIdentity { cluster_id: u64::MAX, member_id: 2 };
        let mark = InstallMark { identity, term: Term(3), vote: MemberId(0), ..MARK };
        assert_eq!(InstallMark::parse("18446744073709551615 2 3 0\n"), Some(mark.clone()), "of 0.4");
        let conf_state = Some(ConfState { voters: vec![MemberId(2), MemberId(5)], learners: Vec::new() });
        let metadata = SnapshotMetadata { index: LogIndex(9), term: Term(3), conf_state };
        let members = vec![Member { id: 2, name: "two\nlines".to_owned(), ..Member::default() }];
        for membership in [None, Some(EtcdMembership { members, removed: vec![7], cluster_version: None })] {
            let message = Some(RaftSnapshot { metadata: metadata.clone(), membership });
            for keeps_wal in [false, true] {
                let mark = InstallMark { message: message.clone(), keeps_wal, ..mark.clone() };
                assert_eq!(InstallMark::parse(&mark.to_string()), Some(mark));
            }
        }
        for other in ["", "1 2 3", "1 2 3 x", "1 2 3 4 5", "1 2 3 4\n5 6\n", "1 2 3 4\n5 6\n1\n\n{\n"] {
            assert_eq!(InstallMark::parse(other), None, "{other:?}");
        }
    }
}
