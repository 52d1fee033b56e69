//! Writes a snapshot of the whole replicated state as the file that etcd's tools and members read.
//!
//! Owns: the point-in-time state that the snapshot shows, and the position in its file. The length of the file is
//! computed first, then its bytes are generated slice by slice.
//! Always true: the bytes depend only on the state at the start. The memory held meanwhile does not grow with the
//! key space.
//! Not here: how the bytes are sent. The caller must pin the compact revision, so that the cleaner keeps the
//! history.
//!
//! A bbolt file states its size at its beginning. Therefore all pairs are walked twice, first for their lengths
//! and then for their contents.

use std::sync::Arc;

use super::bolt::{BoltWriter, DefragEstimate, LayoutPlan};
use super::membership::EtcdMembership;
use super::schema::{AuthTables, BUCKETS, EtcdTables, RevisionKey, StoredDowngrade, StoredLease, TablePair};
use crate::node::View;
use etchd_consensus::cluster::{ETCD_CLUSTER_VERSION, conf_state, major_minor};
use etchd_state::apply::alarms::kind;
use etchd_state::lease::LeaseTable;
use etchd_stdx::limits::response::BYTES_PER_UNIT;
use etchd_stdx::types::{LeaseId, Revision};
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::{KvView, RecordRef, SnapshotWalk};

/// A snapshot that is being generated.
pub struct SnapshotGenerator {
    /// All pairs from the first one on, for the second pass.
    pairs: SnapshotPairs,
    stage: SnapshotStage,
    announces_records: bool,
}

enum SnapshotStage {
    Measure { pairs: SnapshotPairs, plan: LayoutPlan },
    Write { pairs: SnapshotPairs, writer: Box<BoltWriter<StoredValue>> },
}

impl SnapshotGenerator {
    /// A snapshot of what `view` shows, which an etcd of the cluster's version can start with.
    pub fn new(view: &View) -> SnapshotGenerator {
        let pairs = SnapshotPairs::new(view);
        SnapshotGenerator {
            stage: SnapshotStage::Measure { pairs: pairs.clone(), plan: LayoutPlan::default() },
            pairs,
            announces_records: false,
        }
    }

    /// Like [`SnapshotGenerator::new`], but another etchd can convert the records [while they arrive](super::arriving).
    pub fn for_peer(view: &View) -> SnapshotGenerator {
        SnapshotGenerator { announces_records: true, ..SnapshotGenerator::new(view) }
    }

    /// The compact revision of the snapshot. The caller must pin it, so that cleaning keeps all history from there
    /// on.
    pub fn pinned(&self) -> Revision {
        self.pairs.records.compact_revision()
    }

    /// Runs one slice of the first pass, which computes the file's size in bytes. It must be done before `read`.
    ///
    /// # Panics
    /// When the snapshot has been measured before.
    pub fn measure(&mut self, view: &KvView, work: &mut WorkBudget) -> SliceStep<u64> {
        let SnapshotStage::Measure { pairs, plan } = &mut self.stage else {
            panic!("a snapshot is measured once")
        };
        loop {
            let measure =
                |record: &RecordRef| plan.pair(key_of(record).as_bytes().len(), record.stored_value().len());
            // Fast path: the records of the key space are measured in bulk, instead of being returned one by one.
            let next = match BUCKETS.get(pairs.bucket) {
                Some(name @ &"key") => {
                    pairs.records.visit(view, work, measure).map(|()| pairs.end_bucket(name))
                }
                _ => pairs.next(view, work),
            };
            match next {
                SliceStep::More => return SliceStep::More,
                SliceStep::Done(NextPair::Pair(key, value)) => {
                    plan.pair(key.as_ref().len(), value.as_ref().len())
                }
                SliceStep::Done(NextPair::EndOfBucket(name @ "key")) if self.announces_records => plan
                    .end_announced_bucket(
                        name.as_bytes(),
                        [pairs.records.compact_revision(), pairs.records.revision()],
                    ),
                SliceStep::Done(NextPair::EndOfBucket(name)) => plan.end_bucket(name.as_bytes()),
                SliceStep::Done(NextPair::End) => break,
            }
        }
        let layout = std::mem::take(plan).finish();
        self.stage =
            SnapshotStage::Write { pairs: self.pairs.clone(), writer: Box::new(BoltWriter::new(layout)) };
        SliceStep::Done(layout.file_bytes())
    }

    /// Appends at most `bytes_max` bytes of the file to `target`, and returns their number. It is less than
    /// `bytes_max` if the work budget is spent or the file has ended.
    ///
    /// # Panics
    /// When the snapshot has not been measured.
    pub fn read(
        &mut self,
        view: &KvView,
        target: &mut Vec<u8>,
        bytes_max: usize,
        work: &mut WorkBudget,
    ) -> usize {
        let SnapshotStage::Write { pairs, writer } = &mut self.stage else {
            panic!("a snapshot is measured first")
        };
        let mut taken = 0;
        while taken < bytes_max && !work.is_spent() {
            if !writer.is_empty() {
                let part = writer.take(target, (bytes_max - taken).min(PART_BYTES));
                taken += part;
                work.charge((part / BYTES_PER_UNIT) as u32);
                continue;
            }
            if writer.is_done() {
                break;
            }
            match pairs.next(view, work) {
                SliceStep::More => break,
                SliceStep::Done(NextPair::Pair(key, value)) => writer.pair(key.as_ref(), value),
                SliceStep::Done(NextPair::EndOfBucket(name)) => writer.end_bucket(name.as_bytes()),
                SliceStep::Done(NextPair::End) => writer.finish(),
            }
        }
        taken
    }
}

/// The size that the database of `view` will have once etcd has defragmented it. This walks all records at once.
pub fn defragmented_bytes(view: &View) -> u64 {
    let (mut pairs, mut size) = (SnapshotPairs::new(view), DefragEstimate::default());
    loop {
        match pairs.next(&view.kv, &mut WorkBudget::new(u32::MAX)) {
            SliceStep::Done(NextPair::Pair(key, value)) => {
                size.add_pair(key.as_ref().len(), value.as_ref().len())
            }
            SliceStep::Done(NextPair::End) => return size.file_bytes(),
            SliceStep::More | SliceStep::Done(NextPair::EndOfBucket(_)) => {}
        }
    }
}

/// A snapshot file in parts, which are generated slice by slice.
pub struct SnapshotParts {
    snapshot: SnapshotGenerator,
    /// Bytes of the file that follow the last complete part; `None` until the file is measured.
    remaining_bytes: Option<u64>,
    /// The beginning of the next part.
    part: Vec<u8>,
    part_bytes: usize,
}

/// Bytes read between two checks of the work budget.
const BYTES_AT_ONCE: usize = 4096;

impl SnapshotParts {
    /// Starts before the first part. Each part but the last has `part_bytes` bytes.
    pub fn new(snapshot: SnapshotGenerator, part_bytes: usize) -> SnapshotParts {
        SnapshotParts { snapshot, remaining_bytes: None, part: Vec::new(), part_bytes }
    }

    /// Runs one slice of computing the file's size, unless that is known. Returns the number of bytes that `step`
    /// has yet to return, or `None` while the size is unknown.
    pub fn measure(&mut self, view: &KvView, work: &mut WorkBudget) -> Option<u64> {
        if self.remaining_bytes.is_none()
            && let SliceStep::Done(file_bytes) = self.snapshot.measure(view, work)
        {
            self.remaining_bytes = Some(file_bytes);
        }
        self.remaining_bytes
    }

    /// The few records that the writer still refers to. The caller may replace each with a copy, to release its
    /// segment.
    pub fn records_mut(&mut self) -> Vec<&mut RecordRef> {
        let SnapshotStage::Write { writer, .. } = &mut self.snapshot.stage else { return Vec::new() };
        let records = writer.values_mut().filter_map(|value| match value {
            StoredValue::Record(record) => Some(record),
            StoredValue::Bytes(_) => None,
        });
        records.collect()
    }

    /// Generates the next part, and returns it with the number of bytes that follow it. After the last part it
    /// returns an empty one. `None` means that the work budget ran out first. The callback sees every byte of the
    /// file, once and in order.
    pub fn step(
        &mut self,
        view: &KvView,
        work: &mut WorkBudget,
        mut on_bytes: impl FnMut(&[u8], &mut WorkBudget),
    ) -> Option<(Vec<u8>, u64)> {
        let remaining = self.measure(view, work)?;
        let part_bytes = usize::try_from(remaining).map_or(self.part_bytes, |left| left.min(self.part_bytes));
        if self.part.capacity() == 0 {
            self.part.reserve_exact(part_bytes);
        }
        while self.part.len() < part_bytes {
            if work.is_spent() {
                return None;
            }
            let before = self.part.len();
            let bytes_max = (part_bytes - before).min(BYTES_AT_ONCE);
            self.snapshot.read(view, &mut self.part, bytes_max, work);
            on_bytes(&self.part[before..], work);
        }
        let remaining_bytes = remaining - part_bytes as u64;
        self.remaining_bytes = Some(remaining_bytes);
        Some((std::mem::take(&mut self.part), remaining_bytes))
    }
}

/// Bytes copied between two checks of the work budget.
const PART_BYTES: usize = 4096;

/// All pairs of all buckets in the order of the file.
#[derive(Clone)]
struct SnapshotPairs {
    tables: Arc<EtcdTables>,
    leases: LeaseTable,
    records: SnapshotWalk,
    /// The number of the current bucket, and its remaining pairs if it is a small one.
    bucket: usize,
    small: Option<std::vec::IntoIter<TablePair>>,
    /// The smallest id that the next lease may have.
    next_lease: LeaseId,
}

enum NextPair {
    Pair(PairKey, StoredValue),
    EndOfBucket(&'static str),
    End,
}

/// The key of `record` in etcd's `key` bucket.
#[inline]
fn key_of(record: &RecordRef) -> RevisionKey {
    RevisionKey::new(record.main(), record.sub(), record.is_tombstone())
}

enum PairKey {
    Revision(RevisionKey),
    Bytes(Vec<u8>),
}

/// A value that is read in place.
enum StoredValue {
    Record(RecordRef),
    Bytes(Vec<u8>),
}

impl AsRef<[u8]> for PairKey {
    fn as_ref(&self) -> &[u8] {
        match self {
            PairKey::Revision(key) => key.as_bytes(),
            PairKey::Bytes(bytes) => bytes,
        }
    }
}

impl AsRef<[u8]> for StoredValue {
    fn as_ref(&self) -> &[u8] {
        match self {
            StoredValue::Record(record) => record.stored_value(),
            StoredValue::Bytes(bytes) => bytes,
        }
    }
}

impl SnapshotPairs {
    fn new(view: &View) -> SnapshotPairs {
        // From 3.6 on, etcd does not start with the storage version of a later release. 3.5 has none, but would
        // keep one.
        let version = view.cluster_version.as_deref().unwrap_or(ETCD_CLUSTER_VERSION);
        let storage_version = (major_minor(version) > Some((3, 5))).then(|| version.to_owned());
        let records = SnapshotWalk::new(&view.kv);
        let compaction = Some(records.compact_revision()).filter(|revision| *revision >= 0);
        let tables = EtcdTables {
            consistent_index: view.applied,
            term: view.term,
            conf_state: Some(conf_state(&view.members)),
            storage_version,
            scheduled_compaction: compaction,
            finished_compaction: compaction,
            auth: AuthTables::from(&view.auth),
            membership: EtcdMembership {
                members: view.members.to_vec(),
                removed: view.removed_members.ids.clone(),
                cluster_version: view.cluster_version.as_deref().map(str::to_owned),
            },
            downgrade: view
                .downgrade_target
                .as_deref()
                .map(|target| StoredDowngrade { target_version: target.to_owned(), is_enabled: true }),
            alarms: view.alarms.list(kind::NONE),
            ..EtcdTables::default()
        };
        let tables = Arc::new(tables);
        SnapshotPairs { tables, leases: view.leases.clone(), records, bucket: 0, small: None, next_lease: 1 }
    }

    /// The next key-value pair, or the end of a bucket or of the file. Returns `More` if the work budget runs out
    /// in the `key` bucket.
    fn next(&mut self, view: &KvView, work: &mut WorkBudget) -> SliceStep<NextPair> {
        let Some(name) = BUCKETS.get(self.bucket) else { return SliceStep::Done(NextPair::End) };
        let pair = match *name {
            "key" => match self.records.next(view, work) {
                SliceStep::More => return SliceStep::More,
                SliceStep::Done(record) => {
                    record.map(|record| (PairKey::Revision(key_of(&record)), StoredValue::Record(record)))
                }
            },
            "lease" => {
                work.charge(2);
                self.next_lease().map(|(key, value)| (PairKey::Bytes(key), StoredValue::Bytes(value)))
            }
            name => {
                work.charge(1);
                let small = self.small.get_or_insert_with(|| self.tables.pairs(name).into_iter());
                small.next().map(|(key, value)| (PairKey::Bytes(key), StoredValue::Bytes(value)))
            }
        };
        SliceStep::Done(match pair {
            Some((key, value)) => NextPair::Pair(key, value),
            None => self.end_bucket(name),
        })
    }

    /// Moves on to the next bucket, and returns the end marker of the finished bucket `name`.
    fn end_bucket(&mut self, name: &'static str) -> NextPair {
        self.bucket += 1;
        self.small = None;
        NextPair::EndOfBucket(name)
    }

    /// Encodes the next lease as a key-value pair; `None` after the last. Leases are ordered by their ids as
    /// unsigned numbers, so negative ids come last.
    fn next_lease(&mut self) -> Option<TablePair> {
        if self.next_lease == 0 {
            return None;
        }
        let found = |from: LeaseId| self.leases.first_from(from).filter(|lease| (lease.id < 0) == (from < 0));
        let lease = match found(self.next_lease) {
            None if self.next_lease > 0 => found(LeaseId::MIN),
            lease => lease,
        }?;
        // The greatest id wraps to the least one. After -1 comes 0, which no lease has and which marks the end.
        self.next_lease = lease.id.wrapping_add(1);
        Some(StoredLease { id: lease.id, ttl: lease.ttl, remaining_ttl: lease.remaining_ttl }.encode())
    }
}

#[cfg(test)]
mod tests;
