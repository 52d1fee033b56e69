//! HashKV: the hash of the history, which members compare with each other.
//!
//! Owns: the progress of a hash through the log.
//! Always true: the result is exactly the number that etcd computes. It depends only on the revision and the
//! logical compact revision at the start, not on the progress of cleaning.
//! Not here: which hashes are remembered, and pinning the compact revision during the walk.

use etchd_stdx::crc;
use etchd_stdx::types::Revision;
use etchd_stdx::work::{SliceStep, WorkBudget};

use super::KeyVersion;
use super::cursor::LogCursor;
use super::index::LowerBound;
use super::records::RecordRef;
use super::store::Store;
use super::view::{KvView, OutOfReach};
use super::visibility::{VisibilityLookahead, VisibleVersion, is_version_of_record};

/// A hash, and the revisions that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HistoryHash {
    /// The last revision that was hashed.
    pub revision: Revision,
    /// The compact revision at that time.
    pub compact_revision: Revision,
    /// The CRC-32C of the history.
    pub hash: u32,
}

/// The hash for a HashKV request, or a walk that computes it.
pub enum HashKv {
    /// The hash is known already.
    Known(HistoryHash),
    /// The hash has to be computed by this walk.
    Walk(Box<HashWalk>),
}

impl HashKv {
    /// Begins to hash the history up to the revision `requested`; 0 means the current one. If `taken`, the hashes
    /// that compactions have stored, has that revision, the result is known at once.
    ///
    /// # Errors
    /// Returns an error if that revision cannot be read.
    pub fn begin(view: &KvView, taken: &[HistoryHash], requested: Revision) -> Result<HashKv, OutOfReach> {
        // Like etcd, which looks for a stored hash before it checks the revision itself.
        if let Some(taken) = taken.iter().find(|taken| taken.revision == requested) {
            return Ok(HashKv::Known(*taken));
        }
        if requested < 0 {
            // etcd accepts a negative revision, and finds nothing to hash below it but the bucket's name.
            let (compact_revision, hash) = (view.compact_revision(), crc32c::crc32c(b"key"));
            return Ok(HashKv::Known(HistoryHash { revision: requested, compact_revision, hash }));
        }
        Ok(HashKv::Walk(Box::new(HashWalk::new(view, view.resolve(requested)?))))
    }
}

/// Computes HashKV, a slice at a time. Its compact revision has to stay pinned while it runs.
pub struct HashWalk {
    revision: Revision,
    compact_revision: Revision,
    crc: u32,
    stage: HashStage,
}

enum HashStage {
    /// Searches for a live key at `revision`. There was none up to the key `visited`.
    Search { visited: Option<Vec<u8>> },
    /// Hashes the records.
    Hash { cursor: LogCursor, visibility: VisibilityLookahead, keep_is_empty: bool },
}

impl HashWalk {
    /// Hashes the history up to `revision`, which must be in `compact..=revision` of the view. The logical compact
    /// revision is that of `view`.
    pub fn new(view: &KvView, revision: Revision) -> HashWalk {
        assert!(revision <= view.revision(), "the caller refuses future revisions");
        HashWalk {
            revision,
            compact_revision: view.compact_revision(),
            // etcd's hash begins with the name of the bucket.
            crc: crc32c::crc32c(b"key"),
            stage: HashStage::Search { visited: None },
        }
    }

    /// The last revision that is hashed.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The compact revision that the hash depends on.
    pub fn compact_revision(&self) -> Revision {
        self.compact_revision
    }

    /// True if any key is live at the hashed revision. Valid only once the walk is complete.
    pub fn has_keys(&self) -> bool {
        matches!(self.stage, HashStage::Hash { keep_is_empty: false, .. })
    }

    /// Hashes for a slice. Returns the hash when the walk is complete.
    pub fn step(&mut self, view: &KvView, work: &mut WorkBudget) -> SliceStep<u32> {
        assert!(self.revision <= view.revision(), "a walk goes on with newer views only");
        if let HashStage::Search { visited } = &mut self.stage {
            let Some(keep_is_empty) = has_no_live_key(view, self.revision, visited, work) else {
                return SliceStep::More;
            };
            self.stage = HashStage::Hash {
                cursor: LogCursor::default(),
                visibility: VisibilityLookahead::default(),
                keep_is_empty,
            };
        }
        let HashStage::Hash { cursor, visibility, keep_is_empty } = &mut self.stage else {
            unreachable!("the search is over")
        };
        // A record at or below the compact revision counts only if it is the live version at the hashed revision.
        // But if no key is live then, etcd's `keep` set is empty, and it hashes whatever a finished compaction has
        // left on disk. No release hashes a tombstone at the compact revision.
        let (compacted, mut slot) = (self.compact_revision, None);
        let kept_at = if *keep_is_empty { compacted } else { self.revision };
        while !work.is_spent() {
            let SliceStep::Done(next) = cursor.next_into(&mut slot, view.log(), self.revision, work) else {
                break;
            };
            let Some((addr, record)) = next else { return SliceStep::Done(self.crc) };
            work.charge(hash_work_units(record));
            if record.main() > compacted
                || visibility.visibility_of(view, (addr, record), kept_at, compacted)
                    == VisibleVersion::ThisRecord
            {
                self.crc = append(self.crc, record);
            }
        }
        SliceStep::More
    }
}

/// Computes the hash that a compaction stores, a slice at a time. The writer does this, because it finds the
/// versions of a key faster than a view does. Until the walk is over, nothing may be cleaned away that a read
/// at the previous compact revision needs.
pub struct CompactionHashWalk {
    hash: HistoryHash,
    cursor: LogCursor,
    /// The number of records from the cursor on whose keys have been prefetched.
    ahead: usize,
    has_keys: bool,
}

impl CompactionHashWalk {
    /// Hashes for a compaction to `revision`, where `previous` is the compact revision before it.
    pub fn new(previous: Revision, revision: Revision) -> CompactionHashWalk {
        let hash = HistoryHash { revision, compact_revision: previous, hash: crc32c::crc32c(b"key") };
        CompactionHashWalk { hash, cursor: LogCursor::default(), ahead: 0, has_keys: false }
    }

    /// True if any key is live at the hashed revision. Valid only once the walk is complete.
    pub fn has_keys(&self) -> bool {
        self.has_keys
    }

    /// Hashes for a slice. Returns the hash when the walk is complete.
    ///
    /// etcd's compaction also keeps a deletion at exactly its revision, so its `keep` set is never empty. A record
    /// at or below the previous compact revision counts if it is in that set, unless it is a deletion.
    pub fn step(&mut self, store: &Store, work: &mut WorkBudget) -> SliceStep<HistoryHash> {
        let HistoryHash { revision, compact_revision, .. } = self.hash;
        let (log, mut slot) = ((&store.log.table, store.log.end), None);
        while !work.is_spent() {
            if self.ahead == 0 && self.cursor.is_below(compact_revision) {
                self.ahead = store.prefetch_record_keys(&self.cursor, compact_revision);
            }
            self.ahead = self.ahead.saturating_sub(1);
            let SliceStep::Done(next) = self.cursor.next_into(&mut slot, log, revision, work) else { break };
            let Some((addr, record)) = next else { return SliceStep::Done(self.hash) };
            work.charge(hash_work_units(record));
            let is_newest = || {
                let entry = store.keys.find(record.key());
                let version = entry.and_then(|entry| entry.entry().at(revision)).filter(KeyVersion::is_live);
                version.is_some_and(|it| {
                    is_version_of_record(&it, record.position(), addr, |at| store.record(at))
                })
            };
            let is_old = record.main() <= compact_revision;
            let is_kept = (is_old || !self.has_keys) && is_newest();
            self.has_keys |= is_kept;
            if !is_old || is_kept {
                self.hash.hash = append(self.hash.hash, record);
            }
        }
        SliceStep::More
    }
}

impl KvView {
    /// True if there were live keys at `revision`, which must not be compacted. Stops at the first one.
    pub fn has_keys_at(&self, revision: Revision) -> bool {
        has_no_live_key(self, revision, &mut None, &mut WorkBudget::new(u32::MAX)) == Some(false)
    }
}

/// Returns whether no key is live at `revision`, or `None` if the work budget ran out first. `visited` is then set
/// to the last key checked, and the next call resumes after it.
fn has_no_live_key(
    view: &KvView,
    revision: Revision,
    visited: &mut Option<Vec<u8>>,
    work: &mut WorkBudget,
) -> Option<bool> {
    if revision == view.revision() {
        return Some(view.live_keys() == 0);
    }
    let mut last = None;
    let from = LowerBound { key: visited.as_deref().unwrap_or_default(), is_after: visited.is_some() };
    for entry in view.index.as_index_ref().live_from(from, revision) {
        if work.is_spent()
            && let Some(last) = last
        {
            *visited = Some(last);
            return None;
        }
        work.charge(1);
        if entry.at(revision).is_some_and(|v| v.is_live()) {
            return Some(false);
        }
        last = Some(entry.key().to_vec());
    }
    Some(true)
}

/// The work of hashing a record. A unit is about 200 ns.
fn hash_work_units(record: &RecordRef) -> u32 {
    1 + (record.kv_len() / 2048) as u32
}

/// Adds the revision key and the stored value to the hash, as they are stored in etcd's `key` bucket.
#[inline]
fn append(crc: u32, record: &RecordRef) -> u32 {
    // The revision key is `<main>_<sub>`, followed by `t` for a tombstone.
    let mut key = [b'_'; 18];
    key[..8].copy_from_slice(&record.main().to_be_bytes());
    key[9..17].copy_from_slice(&record.sub().to_be_bytes());
    key[17] = b't';
    let key = if record.is_tombstone() { &key[..] } else { &key[..17] };
    crc::append(crc, &[key, record.stored_value()])
}
