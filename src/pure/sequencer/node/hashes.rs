//! Computes hashes of the key space, a slice at a time.
//!
//! There are two kinds. The first is for the newest compactions. It covers the history up to the compacted
//! revision as it was before the compaction, so that HashKV returns the same result before and after it. The
//! second is for HashKV requests from members.
//!
//! Always true: the cleaner removes nothing that a hash still has to read.

use std::collections::VecDeque;
use std::sync::Arc;

use super::core::SharedNodeState;
use super::effects::NodeEffect;
use etchd_consensus::peers::{PeerRequest, PeerResponse};
use etchd_stdx::types::Revision;
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::{CompactionHashWalk, HashKv, HashWalk, HistoryHash, OutOfReach, Store};

/// The number of hashes of compactions that are kept, as in etcd.
const KEPT: usize = 10;

/// The hashes that are known, and those that were requested.
#[derive(Default)]
pub(super) struct KeySpaceHasher {
    /// The hashes of the newest compactions, sorted by revision.
    taken: Arc<Vec<HistoryHash>>,
    taking: Option<CompactionHashWalk>,
    /// The requested hashes. The first one may have begun.
    requested: VecDeque<(HashRequester, Revision)>,
    walk: Option<Box<HashWalk>>,
    /// True from the completion of a requested hash to the end of the cleaner's next pass. Hashing data on disk
    /// can take longer than the comparison interval, so the cleaner could otherwise starve and never free
    /// compacted space.
    pub(super) lets_cleaner_go_first: bool,
    /// True if a key is known to be live at the revision of the last hash that was computed.
    pub(super) had_keys: bool,
}

/// The requester of a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HashRequester {
    /// Another member.
    Member(PeerRequest),
    /// The comparison of the members' data.
    Comparison,
    /// A shadow's comparison.
    Shadow,
}

/// A hash, or the reason why the revision can't be read.
pub(super) type HashResult = Result<HistoryHash, OutOfReach>;

impl KeySpaceHasher {
    /// True if a compaction should be hashed. Replayed compactions are not, because no member requests their
    /// hashes. Hashing reads all records, so if some are only on disk, it is done only if a corruption check or
    /// `--shadow` compares these hashes.
    pub(super) fn should_hash_compaction(core: &SharedNodeState) -> bool {
        let are_compared = core.policy.corruption_checks.compactions.is_some() || core.is_shadow();
        core.is_ready() && (core.counters.bytes_in_files == 0 || are_compared)
    }

    /// Starts hashing a compaction from `previous` to `revision`. It is skipped if an earlier one is still being
    /// hashed, so that a client that compacts constantly does not cause a walk over all keys each time.
    pub(super) fn compacted(&mut self, previous: Revision, revision: Revision) {
        if self.taking.is_none() {
            self.taking = Some(CompactionHashWalk::new(previous, revision));
        }
    }

    /// Requests the hash of a revision. 0 stands for the current revision.
    pub(super) fn request_hash(&mut self, requester: HashRequester, revision: Revision) {
        self.requested.push_back((requester, revision));
    }

    /// Drops everything that refers to the store, which a snapshot is replacing. Other members' requests fail, and
    /// this member's own restart with the new store.
    pub(super) fn begin_install(&mut self, core: &mut SharedNodeState) {
        for (requester, revision) in std::mem::take(self).requested {
            match requester {
                HashRequester::Member(request) => {
                    core.effects.push_back(NodeEffect::Response(request, response_during_install()))
                }
                HashRequester::Comparison | HashRequester::Shadow => self.request_hash(requester, revision),
            }
        }
    }

    /// True while a hash is being computed or is queued.
    pub(super) fn is_hashing(&self) -> bool {
        self.taking.is_some() || !self.requested.is_empty()
    }

    /// True if the removal of compacted history must wait: a hash is being computed, or one is queued and the
    /// cleaner has had a pass since the last.
    pub(super) fn blocks_cleaner(&self) -> bool {
        self.taking.is_some()
            || self.walk.is_some()
            || !self.requested.is_empty() && !self.lets_cleaner_go_first
    }

    /// Hashes until `work` is spent. The hash of a compaction goes first, and is only stored. Returns a requested
    /// hash with its requester when it is complete.
    pub(super) fn step(
        &mut self,
        store: &mut Store,
        work: &mut WorkBudget,
    ) -> Option<(HashRequester, HashResult)> {
        if let Some(walk) = &mut self.taking {
            if let SliceStep::Done(hash) = walk.step(store, work) {
                self.had_keys = walk.has_keys();
                self.taking = None;
                let taken = Arc::make_mut(&mut self.taken);
                taken.push(hash);
                let surplus = taken.len().saturating_sub(KEPT);
                taken.drain(..surplus);
            }
            return None;
        }
        let (requester, revision) = *self.requested.front()?;
        let view = store.view();
        let begun = match self.walk.take() {
            Some(walk) => Ok(HashKv::Walk(walk)),
            None => HashKv::begin(&view, &self.taken, revision),
        };
        let found = match begun {
            Ok(HashKv::Walk(mut walk)) => match walk.step(&view, work) {
                SliceStep::Done(hash) => {
                    self.had_keys = walk.has_keys();
                    let (revision, compact_revision) = (walk.revision(), walk.compact_revision());
                    Ok(HistoryHash { revision, compact_revision, hash })
                }
                SliceStep::More => {
                    self.walk = Some(walk);
                    return None;
                }
            },
            Ok(HashKv::Known(hash)) => {
                self.had_keys = false;
                Ok(hash)
            }
            Err(why) => Err(why),
        };
        self.requested.pop_front();
        self.lets_cleaner_go_first = true;
        Some((requester, found))
    }

    /// The hashes of the newest compactions.
    pub(super) fn compaction_hashes(&self) -> &Arc<Vec<HistoryHash>> {
        &self.taken
    }
}

/// Converts a hash result to the response to a peer's HashKV query. `present` is this member's current revision.
pub(super) fn hash_kv_response(found: HashResult, present: Revision) -> PeerResponse {
    let rejected = |text: &str| PeerResponse::Failed { status: 400, text: text.to_owned() };
    match found {
        Ok(hash) => PeerResponse::HashKv { present, hash },
        Err(OutOfReach::Compacted) => rejected("mvcc: required revision has been compacted"),
        Err(OutOfReach::Future) => rejected("mvcc: required revision is a future revision"),
    }
}

/// The response to a peer's HashKV query during a snapshot install: the "compacted" error. The old state is no
/// longer the cluster's: if a compaction has left no key, its hash could differ from the peer's, as with etcd.
pub(super) fn response_during_install() -> PeerResponse {
    hash_kv_response(Err(OutOfReach::Compacted), 0)
}
