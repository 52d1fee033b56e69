//! Requests for the leader of an election among clients.

use bytes::Bytes;

use super::contender::lock_key_range;
use super::waiting_lines::{prefix, prefix_end};
use crate::front::permitted::WatchSubscriber;
use crate::watch::StreamKey;
use etchd_state::api::status::{self, Status};
use etchd_state::auth::AuthState;
use etchd_stdx::types::Revision;
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::{KvView, RangeQuery, RangeWalk, RecordAccess, RecordRef, SortOrder, SortTarget};

/// A client that queries or observes the leader of an election.
pub(crate) struct ElectionObserver {
    /// The name of the election.
    pub name: Bytes,
    /// True if the stream has to end when no leader of the cluster is known.
    pub requires_leader: bool,
    /// The client whose loss of permission ends the stream.
    pub(super) subscriber: Option<WatchSubscriber>,
    pub stage: ObserverStage,
}

/// The current step of an observer.
pub(crate) enum ObserverStage {
    /// Searching for the oldest key. The walk starts at the view of its first slice.
    Searching(Option<Box<RangeWalk>>),
    /// The search found this leader key, or none, at this revision, and the client is up to date. Later changes
    /// must be watched.
    Found(Option<Bytes>, Revision),
    /// Watching the leader's key. If `has_leader` is false, it watches for any new key instead.
    Watching { hub_stream: StreamKey, has_leader: bool },
}

impl ElectionObserver {
    pub(crate) fn new(
        name: Bytes,
        requires_leader: bool,
        subscriber: Option<WatchSubscriber>,
    ) -> ElectionObserver {
        ElectionObserver { name, requires_leader, subscriber, stage: ObserverStage::Searching(None) }
    }

    /// The status that ends the call if the client may no longer read the election's keys. If the call began before
    /// `auth enable`, the status lets the client retry with its credentials.
    pub(crate) fn denial_status(&mut self, auth: &AuthState) -> Option<Status> {
        let subscriber = self.subscriber.as_mut().filter(|_| auth.is_enabled())?;
        subscriber.detect_deletion(auth);
        if subscriber.may_read(auth, &prefix(&self.name), &prefix_end(&self.name)) {
            return None;
        }
        Some(if subscriber.is_authenticated { status::PERMISSION_DENIED } else { status::WATCH_STREAM_ENDED })
    }

    /// Runs a slice of the search for the oldest key, which is the leader. The result is its record, or `None` if
    /// there is no leader, and the revision that was read.
    pub(crate) fn search(
        &mut self,
        view: &KvView,
        work: &mut WorkBudget,
    ) -> SliceStep<(Option<RecordRef>, Revision)> {
        let ObserverStage::Searching(walk) = &mut self.stage else {
            unreachable!("only a search has slices")
        };
        let walk = walk.get_or_insert_with(|| {
            Box::new(RangeWalk::new(RangeQuery {
                limit: 1,
                sort_order: SortOrder::Ascend,
                sort_target: SortTarget::Create,
                reads: RecordAccess::Values,
                ..RangeQuery::plain(lock_key_range(&self.name), view.revision())
            }))
        });
        let revision = walk.revision();
        walk.step(view, work).map(|found| (found.records.into_iter().next(), revision))
    }

    /// The bytes of memory that the observer holds.
    pub(crate) fn kept_bytes(&self) -> usize {
        let walk = if let ObserverStage::Searching(Some(walk)) = &self.stage { walk.kept_bytes() } else { 0 };
        size_of::<ElectionObserver>() + self.name.len() + walk
    }
}
