//! Reads an etcd data directory or snapshot, combining its files as etcd itself does at startup.
//!
//! Owns: the rules by which the files are combined. The result is the state in the database, the log entries
//! that still have to be applied to it, and the identity of the member.
//! Always true: every write acknowledged to a client is in the database or in the entries. A write that the
//! cluster may still drop is in neither.
//! Not here: files, and converting the result (`import`).

use std::fmt;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;

use super::bolt::{BoltDatabase, BoltError, BucketPairs, OtherPages, TransactionId};
use super::membership::EtcdMembership;
use super::schema::{self, EtcdTables};
use super::snap::{RaftSnapshot, has_v2_keys};
use super::wal::{self, EtcdWal, EtcdWalSegment, SegmentName};
use etchd_consensus::cluster::change::publish;
use etchd_consensus::cluster::major_minor;
use etchd_consensus::raft::{ConfChange, ConfState, Entry, EntryKind, HardState, MemberId};
use etchd_state::api::requests::{LogOperation, MemberAttributes};
use etchd_state::apply::entries::{self, EntryContent};
use etchd_stdx::types::{LogIndex, Term};

/// The files of a data directory.
#[derive(Clone, Debug, Default)]
pub struct SourceFiles<'a> {
    /// The database, `db`.
    pub database: &'a [u8],
    /// Databases that a leader has sent and that have not replaced `db` yet: `INDEX.snap.db`.
    pub received: Vec<(LogIndex, &'a [u8])>,
    /// The Raft snapshots `TERM-INDEX.snap`, the newest first.
    pub snapshots: Vec<Bytes>,
    /// The WAL files, sorted by name.
    pub log: Vec<EtcdWalSegment>,
}

/// The contents of a source of data.
#[derive(Clone, Debug)]
pub struct EtcdSource<'a> {
    /// The member to which the data directory belongs; `None` for a snapshot.
    pub member: Option<MemberIdentity>,
    /// The contents of the database besides the key space. The members are those after the last entry.
    pub tables: EtcdTables,
    /// The records of the key space.
    pub records: BucketPairs<'a>,
    /// Identifies the state of the database.
    pub transaction_id: TransactionId,
    /// The last entry whose effects are in the database.
    pub applied: (Term, LogIndex),
    /// The entries after that one, in etchd's own log format. Entries that change only the members are empty.
    pub entries: Vec<Entry>,
    /// The entries after that one as they are in etcd's WAL, committed or not. A member of a multi-member cluster
    /// must keep them.
    pub tail: Vec<Entry>,
    /// The members before these entries.
    pub members_before: EtcdMembership,
    /// The file and offset of a torn record at the end of the WAL. It was never acknowledged.
    pub torn: Option<(SegmentName, u64)>,
    /// The WAL's last entry, if the database has later ones. A follower that crashes can leave that, because it applies
    /// committed entries while it writes them. A WAL that has lost entries looks the same.
    pub early_wal_end: Option<LogIndex>,
    /// True if the newest Raft snapshot has v2 keys, or the WAL after it sets one.
    pub has_v2_keys: bool,
}

/// The identity of a member, and its hard state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberIdentity {
    /// The member's id.
    pub member: MemberId,
    /// The id of the member's cluster.
    pub cluster: u64,
    /// The term, the vote and the commit index that the member saved.
    pub hard_state: HardState,
}

/// Why a source cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SourceError {
    /// The database is corrupt.
    Database(schema::SchemaError),
    /// The WAL is corrupt.
    Log(wal::EtcdWalError),
    /// An unapplied entry cannot be decoded.
    Entry(entries::EntryError),
    /// Entries are missing between the database and the WAL.
    Behind {
        /// The last entry in the database.
        database: LogIndex,
        /// The last entry before the WAL begins.
        snapshot: LogIndex,
    },
    /// A snapshot has no checksum at its end.
    NoChecksum,
    /// The checksum of a snapshot does not match its contents.
    Checksum,
}

impl From<schema::SchemaError> for SourceError {
    fn from(error: schema::SchemaError) -> SourceError {
        SourceError::Database(error)
    }
}

impl From<wal::EtcdWalError> for SourceError {
    fn from(error: wal::EtcdWalError) -> SourceError {
        SourceError::Log(error)
    }
}

impl From<entries::EntryError> for SourceError {
    fn from(error: entries::EntryError) -> SourceError {
        SourceError::Entry(error)
    }
}

impl fmt::Display for SourceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SourceError::Database(error) => write!(f, "the database is corrupt: {error}"),
            SourceError::Log(error) => write!(f, "the WAL is corrupt: {error}"),
            SourceError::Entry(error) => write!(f, "{error}"),
            SourceError::Behind { database, snapshot } => write!(
                f,
                "the database has entries only up to {}, but the WAL begins after {}: entries are missing",
                database.0, snapshot.0
            ),
            SourceError::NoChecksum => {
                write!(f, "the snapshot has no checksum at its end: it is truncated, or is a copied db file")
            }
            SourceError::Checksum => write!(f, "the snapshot is corrupt: checksum mismatch"),
        }
    }
}

impl std::error::Error for SourceError {}

const CHECKSUM_BYTES: usize = 32;

/// Verifies the checksum at the end of a snapshot file, and returns the database before it.
///
/// # Errors
/// The checksum is missing or wrong.
pub fn check_snapshot(file: &[u8]) -> Result<&[u8], SourceError> {
    // Page sizes are multiples of 512 bytes, so the file's length shows whether a checksum is present.
    if file.len() % 512 != CHECKSUM_BYTES {
        return Err(SourceError::NoChecksum);
    }
    let (database, sum) = file.split_at(file.len() - CHECKSUM_BYTES);
    if digest(&SHA256, database).as_ref() == sum { Ok(database) } else { Err(SourceError::Checksum) }
}

impl<'a> EtcdSource<'a> {
    /// Reads a database alone, for example that of a snapshot.
    ///
    /// # Errors
    /// The database is corrupt.
    pub fn from_database(database: &'a [u8]) -> Result<EtcdSource<'a>, SourceError> {
        EtcdSource::from_opened(BoltDatabase::open(database))
    }

    /// Reads what is left of a database whose records were converted while it arrived.
    ///
    /// # Errors
    /// The database is corrupt.
    pub fn from_other_pages(pages: &'a OtherPages) -> Result<EtcdSource<'a>, SourceError> {
        EtcdSource::from_opened(pages.open())
    }

    fn from_opened(database: Result<BoltDatabase<'a>, BoltError>) -> Result<EtcdSource<'a>, SourceError> {
        let database = database.map_err(schema::SchemaError::Bolt)?;
        let (tables, records) = schema::read(&database)?;
        let (applied, transaction_id) = ((tables.term, tables.consistent_index), database.transaction_id());
        Ok(EtcdSource {
            member: None,
            tables,
            records,
            transaction_id,
            applied,
            entries: Vec::new(),
            tail: Vec::new(),
            members_before: EtcdMembership::default(),
            torn: None,
            early_wal_end: None,
            has_v2_keys: false,
        })
    }

    /// Reads a data directory. As in etcd, the newest Raft snapshot that the WAL records as committed is used, and
    /// a received database replaces `db` if that is older than the snapshot.
    ///
    /// # Errors
    /// A file is corrupt, or the files are inconsistent with each other.
    pub fn of_member(files: &SourceFiles<'a>) -> Result<EtcdSource<'a>, SourceError> {
        let log = EtcdWal::read(&files.log)?;
        let mut source = EtcdSource::from_database(files.database)?;
        let is_valid = |metadata: &wal::SnapshotMetadata| {
            log.snapshots.iter().any(|known| (known.index, known.term) == (metadata.index, metadata.term))
                && metadata.index <= log.hard_state.commit
        };
        let mut snapshots = files.snapshots.iter().filter_map(|file| RaftSnapshot::decode(file));
        let (snapshot, store) = snapshots.find(|(snapshot, _)| is_valid(&snapshot.metadata)).unzip();
        let cut = snapshot.as_ref().map_or(LogIndex(0), |snapshot| snapshot.metadata.index);
        if source.applied.1 < cut {
            // The member was stopped after it had received a database and before it replaced its own.
            let received = files.received.iter().find(|(index, _)| *index == cut);
            let (_, database) =
                received.ok_or(SourceError::Behind { database: source.applied.1, snapshot: cut })?;
            source = EtcdSource::from_database(database)?;
        }
        source.early_wal_end = Some(log.last_index()).filter(|last| *last < source.applied.1);
        source.has_v2_keys = store.is_some_and(has_v2_keys);
        source.replay_log(&log, snapshot)?;
        source.torn = log.torn;
        source.member =
            Some(MemberIdentity { member: log.member, cluster: log.cluster, hard_state: log.hard_state });
        Ok(source)
    }

    /// Reads the WAL entries that follow the database, and derives the members from both. `entries` ends at the
    /// commit index unless the member is the sole voter.
    pub(super) fn replay_log(
        &mut self,
        log: &EtcdWal,
        snapshot: Option<RaftSnapshot>,
    ) -> Result<(), SourceError> {
        // Up to 3.5, the database's member list misses some changes, so the authoritative list is the snapshot's
        // plus the changes in the WAL. The storage version alone does not identify the release: etcd 3.5 keeps
        // that of a later release if it was restored from such a database.
        let cluster = self.tables.membership.cluster_version.as_deref().and_then(major_minor);
        let is_listed =
            self.tables.storage_version.is_some() && cluster.is_none_or(|cluster| cluster > (3, 5));
        let (mut membership, entries) = if is_listed {
            let mut membership = self.tables.membership.clone();
            self.conf_state(log, snapshot).iter().for_each(|conf_state| membership.correct(conf_state));
            (membership, log.entries_after(self.applied.1)?)
        } else {
            let cut = snapshot.as_ref().map_or(LogIndex(0), |old| old.metadata.index);
            let membership = snapshot.map(|old| old.merged_membership(EtcdMembership::default()));
            (membership.unwrap_or_default(), log.entries_after(cut)?)
        };
        self.has_v2_keys |= entries.iter().any(entries::sets_v2_key);
        let is_new = |entry: &Entry| entry.index > self.applied.1;
        let first_new = entries.iter().position(is_new).unwrap_or(entries.len());
        self.tail = entries[first_new..].to_vec();
        for (place, entry) in entries.into_iter().enumerate() {
            let is_new = place >= first_new;
            if place == first_new {
                self.members_before = membership.clone();
            }
            if is_new && entry.index > log.hard_state.commit && !is_sole_voter(&membership, log.member) {
                break;
            }
            self.replay_entry(entry, is_new, &mut membership)?;
        }
        if self.tail.is_empty() {
            self.members_before = membership.clone();
        }
        self.tables.membership = membership;
        Ok(())
    }

    /// Raft's configuration as of the last entry in the database, replayed from the snapshot and the WAL; `None` if
    /// they do not determine it. The database is not trusted for this: a 3.6 one may have inherited wrong members
    /// and voter flags from 3.5, and its stored configuration is outdated after a restore.
    fn conf_state(&self, log: &EtcdWal, snapshot: Option<RaftSnapshot>) -> Option<ConfState> {
        let (cut, at_cut) = match snapshot {
            Some(RaftSnapshot { metadata, .. }) => (metadata.index, metadata.conf_state?),
            None => (LogIndex(0), ConfState::default()),
        };
        let entries = log.entries_after(cut).ok()?;
        let changes = entries
            .iter()
            .filter(|entry| entry.kind == EntryKind::ConfChange && entry.index <= self.applied.1)
            .filter_map(|entry| ConfChange::decode(&entry.payload));
        let conf_state =
            changes.fold(at_cut, |before, change| self.tables.membership.replay(before, &change));
        Some(conf_state).filter(|conf_state| !conf_state.voters.is_empty())
    }

    /// Applies an entry to `membership` if it changes the members or the cluster version. An entry that the
    /// database lacks (`is_new`) is also added to `entries`, with a payload only if it changes other state.
    fn replay_entry(
        &mut self,
        entry: Entry,
        is_new: bool,
        membership: &mut EtcdMembership,
    ) -> Result<(), SourceError> {
        let content = match entries::decode(&entry) {
            // The effects of this entry are in the database already.
            Err(_) if !is_new => EntryContent::Nothing,
            content => content?,
        };
        let mut changes_more = false;
        match content {
            EntryContent::Members(change) => {
                let undecodable = entries::EntryError {
                    index: entry.index,
                    reason: entries::EntryErrorReason::Undecodable,
                };
                membership.apply(&change).ok_or(undecodable)?;
            }
            EntryContent::Operation(LogOperation::ClusterMemberAttrSet(attributes)) => {
                let MemberAttributes { member_id, name, client_urls } = &attributes;
                publish(&mut membership.members, *member_id, name, client_urls);
            }
            EntryContent::Operation(LogOperation::ClusterVersionSet(version)) => {
                membership.cluster_version = Some(version);
            }
            EntryContent::Operation(_) => changes_more = true,
            EntryContent::Nothing => {}
        }
        if is_new {
            let payload = if changes_more { entry.payload } else { Bytes::new() };
            self.entries.push(Entry { kind: EntryKind::Normal, payload, ..entry });
        }
        Ok(())
    }
}

/// True if no other member votes. Then every entry in the WAL counts as committed, because clients may have
/// received responses before the member saved the commit index.
fn is_sole_voter(membership: &EtcdMembership, member: MemberId) -> bool {
    membership.members.iter().all(|other| other.is_learner || other.id == member.0)
}
