//! The freshness that a read requires of its view.

use etchd_stdx::types::Revision;

/// How recent the view must be that a request runs on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ViewFreshness {
    /// It must reflect everything that any client had observed before the request.
    Linearizable,
    /// At the leader, it should have every write that a follower has acknowledged. Elsewhere any view will do.
    NewestAtLeader,
    /// It should have this revision. With 0 any view will do.
    Revision(Revision),
}

impl ViewFreshness {
    pub(crate) const ANY: ViewFreshness = ViewFreshness::Revision(0);
}
