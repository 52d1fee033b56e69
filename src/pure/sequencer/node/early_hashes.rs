//! Lets the peers of a member under repair compute their hashes while its snapshot arrives.
//!
//! The member serves only after a comparison of hashes, which peers compute slowly, to spare their clients.
//! Always true: these hashes can only end a comparison in which all members agree. Otherwise they are ignored.

use std::collections::BTreeMap;

use super::core::SharedNodeState;
use super::effects::NodeEffect;
use super::messages::QueryOrigin;
use etchd_consensus::peers::{PeerQuery, PeerReply};
use etchd_consensus::raft::MemberId;
use etchd_stdx::types::Revision;
use etchd_store::mvcc::HistoryHash;

/// The current revision and the hash of another member.
pub(super) type PeerHash = (Revision, HistoryHash);

/// The peers' hashes at the revision of the last snapshot.
#[derive(Default)]
pub(super) struct EarlyHashes {
    revision: Revision,
    responses: BTreeMap<MemberId, PeerHash>,
}

impl EarlyHashes {
    /// During a repair, requests the hashes at the revision of a snapshot that has begun to arrive.
    pub(super) fn request(&mut self, core: &mut SharedNodeState, revision: Revision) {
        // The member's own list is empty until the snapshot is installed.
        let Some(marker) = core.repair.as_ref().filter(|_| !core.is_ready()) else { return };
        let others =
            marker.members.iter().map(|member| MemberId(member.id)).filter(|id| *id != core.own_id());
        let (requester, query) = (QueryOrigin::EarlyComparison(revision), PeerQuery::HashKv { revision });
        let queries: Vec<_> =
            others.map(|member| NodeEffect::Query { member, requester, query: query.clone() }).collect();

        core.effects.extend(queries);
        *self = EarlyHashes { revision, responses: BTreeMap::new() };
    }

    /// Records a response to the request for `revision`; `None` if it failed.
    pub(super) fn handle_hash(&mut self, revision: Revision, member: MemberId, response: Option<&PeerReply>) {
        let hash = response.filter(|_| revision == self.revision).and_then(|it| it.hash_kv(revision));
        self.responses.extend(hash.map(|hash| (member, hash)));
    }

    /// The revision at which this member should compute its own hash, or 0 for the current one.
    pub(super) fn revision_to_hash(&self, core: &SharedNodeState) -> Revision {
        let store = core.applier.store();
        let is_readable = store.compact_revision() < self.revision && self.revision <= store.revision();
        if is_readable { self.revision } else { 0 }
    }

    /// Forgets the hashes, and returns them if every other member has returned `own`.
    pub(super) fn take_if_all_equal(
        &mut self,
        core: &SharedNodeState,
        own: HistoryHash,
    ) -> Option<Vec<(MemberId, Option<PeerHash>)>> {
        let EarlyHashes { responses, .. } = std::mem::take(self);
        let others =
            core.members().iter().map(|member| MemberId(member.id)).filter(|id| *id != core.own_id());
        others.map(|id| Some((id, Some(*responses.get(&id).filter(|(_, theirs)| *theirs == own)?)))).collect()
    }
}
