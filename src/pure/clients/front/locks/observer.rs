//! Requests for the leader of an election among clients.

use bytes::Bytes;

use super::contender::keys_of;
use super::waiting_lines::{prefix, prefix_end};
use crate::front::permitted::Subscriber;
use crate::watch::StreamKey;
use etchd_state::api::status::{self, Status};
use etchd_state::auth::Auth;
use etchd_stdx::types::Revision;
use etchd_stdx::work::{Step, Work};
use etchd_store::mvcc::{KvView, RangeQuery, RangeWalk, Reads, RecordRef, SortOrder, SortTarget};

/// A client that queries or observes the leader of an election.
pub(crate) struct Observer {
    /// The name of the election.
    pub name: Bytes,
    /// True if the stream has to end when no leader of the cluster is known.
    pub requires_leader: bool,
    /// The client whose loss of permission ends the stream.
    pub(super) subscriber: Option<Subscriber>,
    pub stage: Stage,
}

/// The current step of an observer.
pub(crate) enum Stage {
    /// Searching for the oldest key. The walk starts at the view of its first slice.
    Searching(Option<Box<RangeWalk>>),
    /// The search found this leader key, or none, at this revision, and the client is up to date. Later changes
    /// must be watched.
    Found(Option<Bytes>, Revision),
    /// Watching the leader's key. If `has_leader` is false, it watches for any new key instead.
    Watching { hub_stream: StreamKey, has_leader: bool },
}

impl Observer {
    pub(crate) fn new(name: Bytes, requires_leader: bool, subscriber: Option<Subscriber>) -> Observer {
        Observer { name, requires_leader, subscriber, stage: Stage::Searching(None) }
    }

    /// The status that ends the call if the client may no longer read the keys of the election. A client from
    /// before `auth enable` may retry with its credentials.
    pub(crate) fn denial(&mut self, auth: &Auth) -> Option<Status> {
        let subscriber = self.subscriber.as_mut().filter(|_| auth.is_enabled())?;
        subscriber.follow(auth);
        if subscriber.may_read(auth, &prefix(&self.name), &prefix_end(&self.name)) {
            return None;
        }
        Some(if subscriber.is_authenticated { status::PERMISSION_DENIED } else { status::WATCH_STREAM_ENDED })
    }

    /// Searches for the oldest key, which is the leader. The result includes the revision of the search.
    pub(crate) fn search(&mut self, view: &KvView, work: &mut Work) -> Step<(Option<RecordRef>, Revision)> {
        let Stage::Searching(walk) = &mut self.stage else { unreachable!("only a search has slices") };
        let walk = walk.get_or_insert_with(|| {
            Box::new(RangeWalk::new(RangeQuery {
                limit: 1,
                sort_order: SortOrder::Ascend,
                sort_target: SortTarget::Create,
                reads: Reads::Values,
                ..RangeQuery::plain(keys_of(&self.name), view.revision())
            }))
        });
        let revision = walk.revision();
        walk.step(view, work).map(|found| (found.records.into_iter().next(), revision))
    }

    /// The bytes that the observer keeps.
    pub(crate) fn kept_bytes(&self) -> usize {
        let walk = if let Stage::Searching(Some(walk)) = &self.stage { walk.kept_bytes() } else { 0 };
        size_of::<Observer>() + self.name.len() + walk
    }
}
