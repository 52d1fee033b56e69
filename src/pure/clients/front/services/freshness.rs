//! What a read demands of the view on which it runs.

use etchd_stdx::types::Revision;

/// How new the view has to be on which a request runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// It has to show everything that any client was told before the request.
    Linearizable,
    /// It should have this revision. With 0 any view will do.
    Revision(Revision),
}

impl Freshness {
    pub(crate) const ANY: Freshness = Freshness::Revision(0);
}
