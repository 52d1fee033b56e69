//! Converts the state of an etcd member or snapshot to an etchd checkpoint and WAL.
//!
//! Owns: the progress of the import. It yields record segments one at a time, a manifest that lists them, and
//! finally the rest of the state. An interrupted import can be resumed.
//! Always true: the history has the same hashes as in the source. Features that etchd does not support are
//! rejected by name before anything is converted. At most one segment is held in memory.
//! Not here: files on either side, and applying the log entries, which the first start does.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use super::bolt::{BoltError, BucketPairs, TransactionId};
use super::converter::{DecodedPair, RecordConverter};
use super::membership::EtcdMembership;
use super::schema::{self, ChangeKind, EtcdTables, KeyRecord, RevisionKey};
use super::source::{EtcdSource, MemberIdentity};
use etchd_consensus::cluster::joining::is_too_old;
use etchd_consensus::cluster::{self, ETCD_VERSION, Member, RemovedMembers, major_minor};
use etchd_consensus::raft::{Entry, HardState, MemberId};
use etchd_consensus::wal::{self, RecoveryStart};
use etchd_state::checkpoint::{Manifest, ReplicatedState};
use etchd_state::lease::LeaseTable;
use etchd_stdx::append::PageSource;
use etchd_stdx::types::{LogIndex, Revision, Term};
use etchd_store::mvcc::{CheckedImage, ForeignLog, SealedSegment, StoreMetadata};
use etchd_store::revfile;

/// What the member will be after the import.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportAs {
    /// The member whose data directory is imported, which has to be the only member of its cluster.
    Itself,
    /// The member whose data directory is imported, in a cluster that may have others. It replaces the etcd,
    /// which must not be started again.
    ItselfInPlace,
    /// The member whose data directory is imported, as the only member. All others are removed from
    /// the cluster.
    ItselfAlone,
    /// One of the first members of a new cluster, all of which start with the same state.
    New {
        /// The id of this member.
        own: MemberId,
        /// All first members, including this one.
        members: Vec<Member>,
    },
    /// A member of a cluster with other members, restored from a source that has that cluster's state.
    Restored(MemberIdentity),
}

/// How to import.
#[derive(Clone, Debug)]
pub struct ImportOptions {
    /// What the member will be.
    pub import_as: ImportAs,
    /// The amount by which the revision is raised, or 0. All revisions before the new one count as compacted, so
    /// that watchers of the old cluster notice the change.
    pub revision_bump: Revision,
    /// Where the memory for the records comes from.
    pub pages: PageSource,
}

/// Why a source is not imported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportError {
    /// The cluster has this many other members.
    OtherMembers(usize),
    /// The cluster continues with other members and has this version. Members that old may stop when they learn of
    /// this one.
    OldCluster(String),
    /// The cluster continues with other members and has this version, which is above etchd's.
    NewCluster(String),
    /// The member was removed from its cluster.
    Removed,
    /// The source is a snapshot, which belongs to no member.
    NoMember,
    /// The WAL ends before the last entry in the database.
    WalEndsEarly {
        /// The last entry in the database.
        database: LogIndex,
        /// The last entry in the WAL.
        wal: LogIndex,
    },
    /// The revision would exceed the greatest possible one.
    RevisionBump,
    /// A record is corrupt.
    Record(schema::SchemaError),
}

impl From<schema::SchemaError> for ImportError {
    fn from(error: schema::SchemaError) -> ImportError {
        ImportError::Record(error)
    }
}

impl fmt::Display for ImportError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ImportError::OtherMembers(others) => {
                write!(f, "its cluster has {others} other members")
            }
            ImportError::Removed => write!(f, "the member has been permanently removed from the cluster"),
            ImportError::OldCluster(version) | ImportError::NewCluster(version) => {
                write!(f, "its cluster has other members and runs version {version}")
            }
            ImportError::NoMember => write!(f, "a snapshot does not identify its member"),
            ImportError::WalEndsEarly { database, wal } => {
                write!(
                    f,
                    "the WAL ends at entry {}, but the database has entries up to {}",
                    wal.0, database.0
                )
            }
            ImportError::RevisionBump => write!(f, "the revision bump is too large"),
            ImportError::Record(error) => write!(f, "the database is corrupt: {error}"),
        }
    }
}

impl std::error::Error for ImportError {}

/// An import in progress. Usage:
///
/// ```text
/// let mut import = EtcdImport::new(source, options)?;
/// import.resume(manifest and last segment of an interrupted import)?;
/// while let Some(segment) = import.next_segment()? {
///     // write the segment; then import.manifest() is valid
/// }
/// import.finish()
/// ```
pub struct EtcdImport<'a> {
    records: BucketPairs<'a>,
    transaction_id: TransactionId,
    converted: RecordConverter,
    /// The number by which the revision still has to be raised.
    bump: Option<Revision>,
    /// A pair that did not fit into the last segment.
    next: Option<DecodedPair<'a>>,
    /// See [`EtcdImport::consumed`].
    consumed: Vec<Range<u64>>,
    applied: (Term, LogIndex),
    entries: Vec<Entry>,
    identity: MemberIdentity,
    replicated: ReplicatedState,
    pages: PageSource,
    /// True if the cluster has other members, which know what is committed.
    keeps_others: bool,
    is_restore: bool,
}

/// The parts of the state that are written after the segments.
pub struct ImportedState {
    /// The manifest that lists the segments.
    pub manifest: Manifest,
    /// The replicated state besides the keys.
    pub replicated: ReplicatedState,
    /// The term, the vote, and the index that is known to be committed.
    pub hard_state: HardState,
    /// The entries of the log, which the first start applies.
    pub entries: Vec<Entry>,
}

impl<'a> EtcdImport<'a> {
    /// Prepares an import: derives the member's identity, the members and the log from `options.import_as`.
    ///
    /// # Errors
    /// The source cannot be imported with these options.
    pub fn new(source: EtcdSource<'a>, options: ImportOptions) -> Result<EtcdImport<'a>, ImportError> {
        // A member that leaves its cluster has promised nothing to it, so the database is enough.
        if let Some(wal) = source.early_wal_end.filter(|_| options.import_as != ImportAs::ItselfAlone) {
            return Err(ImportError::WalEndsEarly { database: source.applied.1, wal });
        }

        let EtcdSource {
            member,
            mut tables,
            records,
            transaction_id,
            applied,
            mut entries,
            tail,
            members_before,
            ..
        } = source;
        let mut keeps_others = matches!(options.import_as, ImportAs::Restored(_));
        let membership = &mut tables.membership;
        let (identity, applied) = match (&options.import_as, member) {
            (ImportAs::New { own, members }, _) => {
                membership.members.clone_from(members);
                membership.members.sort_unstable_by_key(|member| member.id);
                membership.removed.clear();
                let ids: Vec<u64> = membership.members.iter().map(|member| member.id).collect();
                // Make the log look as if it had begun with one add-member entry per member. etcdutl does the
                // same, and may have restored some of the other members: Raft treats entries with the same term
                // and index as identical.
                let (term, last) = (Term(1), LogIndex(ids.len() as u64));
                for (entry, index) in entries.iter_mut().zip(last.0 + 1..) {
                    entry.term = term;
                    entry.index = LogIndex(index);
                }
                let vote = ids.first().map_or(*own, |id| MemberId(*id));
                let hard_state = HardState { term, vote, commit: last };
                (
                    MemberIdentity { member: *own, cluster: cluster::cluster_id(&ids), hard_state },
                    (term, last),
                )
            }
            (ImportAs::Restored(identity), _) => (*identity, applied),
            (_, None) => return Err(ImportError::NoMember),
            (ImportAs::ItselfInPlace, Some(identity)) if !is_only_member(membership, identity.member) => {
                check_cluster(membership, identity.member)?;
                *membership = members_before;
                entries = tail;
                keeps_others = true;
                (identity, applied)
            }
            (import_as, Some(identity)) => {
                // The member continues as the sole voter, and any other members count as removed.
                let (mut own, others): (Vec<Member>, Vec<Member>) =
                    membership.members.drain(..).partition(|member| member.id == identity.member.0);
                if !others.is_empty() && *import_as == ImportAs::Itself {
                    return Err(ImportError::OtherMembers(others.len()));
                }
                let own = own.pop().unwrap_or_else(|| Member { id: identity.member.0, ..Member::default() });
                membership.members = vec![Member { is_learner: false, ..own }];
                membership.removed.extend(others.iter().map(|member| member.id));
                membership.removed.retain(|id| *id != identity.member.0);
                membership.removed.sort_unstable();
                (identity, applied)
            }
        };
        // A sole member decides its cluster's version when it starts. After a takeover it may be configured to
        // keep etcd's.
        let may_keep = options.import_as == ImportAs::ItselfInPlace
            && check_cluster(&tables.membership, identity.member).is_ok();
        if !keeps_others {
            tables.downgrade = None;
            tables.membership.cluster_version.take_if(|_| !may_keep);
        }
        // `etcdutl snapshot restore` leaves term 1, and the first election ends it.
        let is_restore = options.import_as == ImportAs::ItselfAlone || identity.hard_state.term <= Term(1);
        let compactions = [tables.scheduled_compaction, tables.finished_compaction];
        let compact_revision = compactions.into_iter().flatten().max().unwrap_or(-1);
        Ok(EtcdImport {
            records,
            transaction_id,
            converted: RecordConverter::new(compact_revision, options.pages),
            bump: (options.revision_bump > 0).then_some(options.revision_bump),
            next: None,
            consumed: Vec::new(),
            applied,
            entries,
            identity,
            replicated: replicated_state_from(tables),
            pages: options.pages,
            keeps_others,
            is_restore,
        })
    }

    /// True if the result begins a new cluster from old data, instead of continuing a member.
    pub fn is_restore(&self) -> bool {
        self.is_restore
    }

    /// Identifies the state of the source's database.
    pub fn transaction_id(&self) -> TransactionId {
        self.transaction_id
    }

    /// Continues an interrupted import of the same source. `written` is its manifest, and `last` its last segment.
    /// Returns false and changes nothing if the source lacks the last record of that segment.
    ///
    /// # Errors
    /// The database is corrupt.
    pub fn resume(&mut self, written: &Manifest, last: &CheckedImage) -> Result<bool, ImportError> {
        let record = last.last_record();
        let key = RevisionKey::new(record.main(), record.sub(), record.is_tombstone());
        let mut records = self.records.clone();
        records.seek(key.as_bytes()).map_err(schema::SchemaError::Bolt)?;
        let found = records.next().map_err(schema::SchemaError::Bolt)?;
        if found != Some((key.as_bytes(), record.stored_value())) {
            return Ok(false);
        }
        let bytes = written.segments.iter().map(|segment| segment.bytes - revfile::HEADER_BYTES as u64);
        self.converted.log = ForeignLog::after(last, bytes.sum(), self.pages);
        self.records = records;
        self.converted.keys = written.marks.keys;
        self.converted.segments.clone_from(&written.segments);
        Ok(true)
    }

    /// Continues after the records that were converted while the source arrived, and that it therefore lacks.
    ///
    /// # Errors
    /// Those were not all of its records, or were converted for another compact revision.
    pub fn after(mut self, converted: RecordConverter) -> Result<EtcdImport<'a>, ImportError> {
        if converted.compact_revision != self.converted.compact_revision || self.next_pair()?.is_some() {
            return Err(schema::SchemaError::Bolt(BoltError::NotAsAnnounced).into());
        }
        Ok(EtcdImport { converted, ..self })
    }

    /// Reads records until a segment is full; `None` after the last segment.
    ///
    /// # Errors
    /// A record is corrupt, or the revision cannot be raised.
    pub fn next_segment(&mut self) -> Result<Option<SealedSegment>, ImportError> {
        self.consumed.clear();
        while let Some(pair) = self.next_pair()? {
            if self.converted.is_full(&pair) {
                self.next = Some(pair);
                break;
            }
            self.converted.add(&pair)?;
        }
        Ok(self.converted.end_segment())
    }

    /// The byte ranges of the database that the last [`EtcdImport::next_segment`] has finished with. This import
    /// never reads them again.
    pub fn consumed(&self) -> &[Range<u64>] {
        &self.consumed
    }

    /// The next record of the source database. If the revision is to be raised, a record that marks the new
    /// revision comes last.
    fn next_pair(&mut self) -> Result<Option<DecodedPair<'a>>, ImportError> {
        if self.next.is_some() {
            return Ok(self.next.take());
        }
        let leave = |page: Range<u64>| match self.consumed.last_mut() {
            Some(last) if last.end == page.start => last.end = page.end,
            _ => self.consumed.push(page),
        };
        if let Some(pair) = self.records.next_releasing_pages(leave).map_err(schema::SchemaError::Bolt)? {
            return Ok(Some(DecodedPair::decode(pair)?));
        }
        let Some(bump) = self.bump.take() else { return Ok(None) };
        let last = self.converted.log.revision().max(self.converted.compact_revision).max(1);
        self.converted.compact_revision = last.checked_add(bump).ok_or(ImportError::RevisionBump)?;
        // etcdutl marks a raised revision with such a record, and members include it in their hashes.
        let change =
            ChangeKind::Put { create: self.converted.compact_revision, version: 1, value: b"", lease: 0 };
        let record = KeyRecord { main: self.converted.compact_revision, sub: 0, key: b"", change };
        Ok(Some(DecodedPair { record, pair: (b"", b"") }))
    }

    /// The record bytes converted so far, and an estimate of the total.
    pub fn progress(&self) -> (u64, u64) {
        let read = self.converted.log.record_bytes();
        // Both are 0 before the first record.
        (read, (read as f64 / self.records.fraction_read()) as u64)
    }

    /// A checkpoint of the segments so far. It becomes the member's checkpoint together with the result
    /// of [`EtcdImport::finish`].
    pub fn manifest(&self) -> Manifest {
        Manifest {
            identity: wal::WalIdentity {
                cluster_id: self.identity.cluster,
                member_id: self.identity.member.0,
            },
            applied: self.applied,
            marks: StoreMetadata {
                revision: self.converted.log.revision().max(self.converted.compact_revision).max(1),
                compact_revision: self.converted.compact_revision,
                cleaned_revision: 0,
                next_file: self.converted.log.next_file(),
                keys: self.converted.keys,
            },
            segments: self.converted.segments.clone(),
            log: RecoveryStart::after(self.applied),
        }
    }

    /// Returns the rest of the state, after the last segment.
    pub fn finish(self) -> ImportedState {
        let manifest = self.manifest();
        let (term, last) = self.entries.last().map_or(self.applied, |entry| (entry.term, entry.index));
        let HardState { term: seen, vote, commit: known } = self.identity.hard_state;
        // Without other members to consult, every entry counts as committed.
        let commit = if self.keeps_others { known.max(self.applied.1) } else { last };
        let hard_state = HardState { term: seen.max(term), vote, commit };
        ImportedState { manifest, replicated: self.replicated, hard_state, entries: self.entries }
    }
}

/// True if `own` is the only listed member. A member that has just joined or was removed is not in its own list.
fn is_only_member(membership: &EtcdMembership, own: MemberId) -> bool {
    matches!(&membership.members[..], [only] if only.id == own.0)
}

/// Checks that `own` was not removed from the cluster, and that etchd supports the cluster's version.
fn check_cluster(membership: &EtcdMembership, own: MemberId) -> Result<(), ImportError> {
    match membership.cluster_version.clone() {
        _ if membership.removed.contains(&own.0) => Err(ImportError::Removed),
        Some(version) if is_too_old(&version) => Err(ImportError::OldCluster(version)),
        Some(version) if major_minor(&version) > major_minor(ETCD_VERSION) => {
            Err(ImportError::NewCluster(version))
        }
        _ => Ok(()),
    }
}

/// Converts etcd's tables to etchd's replicated state, which is everything except the keys.
fn replicated_state_from(tables: EtcdTables) -> ReplicatedState {
    let EtcdTables { membership, auth, alarms, downgrade, leases: granted, .. } = tables;
    let mut leases = LeaseTable::default();
    for lease in granted {
        leases.grant(lease.id, lease.ttl);
        leases.checkpoint(lease.id, lease.remaining_ttl);
    }
    let removed_members = RemovedMembers { ids: membership.removed };
    ReplicatedState {
        leases,
        members: Arc::new(membership.members),
        cluster_version: membership.cluster_version.map(Into::into),
        downgrade_target: downgrade.filter(|one| one.is_enabled).map(|one| one.target_version.into()),
        alarms,
        auth: auth.into_auth_state(),
        removed_members: Arc::new(removed_members),
    }
}
