//! The progress of cleaning after compactions, and the clients that wait for the space.

use crate::node::messages::{Reply, Ticket};
use etchd_state::apply::Outcome;
use etchd_stdx::types::Revision;
use etchd_stdx::work::{Step, Work};
use etchd_store::mvcc::Store;

/// The cleaning of the key space.
///
/// Always true: `cleaned_to` never decreases and is at most the compact revision.
pub(crate) struct Cleaner {
    /// Everything that no reader from this revision on needs was removed.
    cleaned_to: Revision,
    /// The pass that has begun.
    pass: Option<Pass>,
    /// The clients that wait for physical compactions, with the revisions and the outcomes.
    compactions: Vec<(Revision, Ticket, Outcome)>,
    defragments: Vec<Ticket>,
    /// True while the quota waits for room.
    space_demanded: bool,
    /// True when a pass has made the room for which the quota has waited.
    space_made: bool,
    /// The compact revision up to which all dead records were removed because the memory is short.
    cleans_all_to: Option<Revision>,
}

#[derive(Clone, Copy)]
struct Pass {
    up_to: Revision,
    /// The compact revision when the pass began. The pass serves clients that wait for this revision or an
    /// earlier one. Versions that a reader still needs are kept, and no client waits for a reader, which may
    /// have stopped.
    compacted: Revision,
    forced: bool,
}

impl Cleaner {
    pub(super) fn new(cleaned_to: Revision) -> Cleaner {
        Cleaner {
            cleaned_to,
            // The member may have stopped before it had rewritten all sparse segments.
            pass: (cleaned_to > 0).then_some(Pass {
                up_to: cleaned_to,
                compacted: cleaned_to,
                forced: false,
            }),
            compactions: Vec::new(),
            defragments: Vec::new(),
            space_demanded: false,
            space_made: false,
            cleans_all_to: None,
        }
    }

    /// Takes over the waiting clients from the cleaner of a store that was replaced.
    pub(super) fn inherit(&mut self, former: Cleaner) {
        (self.compactions, self.defragments) = (former.compactions, former.defragments);
        self.space_demanded = former.space_demanded;
    }

    /// Lets the client of a physical compaction wait until everything below `revision` is removed that no
    /// reader needs.
    pub(super) fn wait(&mut self, ticket: Ticket, outcome: Outcome, revision: Revision) {
        self.compactions.push((revision, ticket, outcome));
    }

    /// Lets the client wait until all dead records are removed.
    pub(crate) fn defragment(&mut self, ticket: Ticket) {
        self.defragments.push(ticket);
    }

    /// The revision for which everything was removed that no reader from there on needs.
    pub(super) fn cleaned_to(&self) -> Revision {
        self.cleaned_to
    }

    /// Requests that everything dead is removed. [`Cleaner::take_space_made`] reports when this was done.
    pub(super) fn demand_space(&mut self) {
        self.space_demanded = true;
    }

    /// Requests the same once for each compact revision. `None` means that the memory is not short.
    pub(super) fn clean_all(&mut self, to: Option<Revision>) {
        self.space_demanded |= std::mem::replace(&mut self.cleans_all_to, to) != to && to.is_some();
    }

    /// True if memory is being given back.
    pub(super) fn is_at_work(&self) -> bool {
        self.is_in_pass() || self.is_forced()
    }

    /// Returns true once after a requested pass has ended.
    pub(super) fn take_space_made(&mut self) -> bool {
        std::mem::take(&mut self.space_made)
    }

    /// True if everything dead has to be removed because a client or the quota waits for it.
    pub(crate) fn is_forced(&self) -> bool {
        self.space_demanded || !self.defragments.is_empty()
    }

    /// True if a client or the quota waits for the end of cleaning.
    pub(crate) fn is_awaited(&self) -> bool {
        self.is_forced() || !self.compactions.is_empty()
    }

    /// True if a pass has begun and has not ended.
    pub(crate) fn is_in_pass(&self) -> bool {
        self.pass.is_some()
    }

    /// True if a slice would find work.
    pub(super) fn wants(&self, compact_revision: Revision, oldest_pinned: Option<Revision>) -> bool {
        let up_to = compact_revision.min(oldest_pinned.unwrap_or(Revision::MAX));
        self.pass.is_some() || self.is_awaited() || self.cleaned_to < up_to
    }

    /// Cleans for a slice, and returns the replies to clients that have waited for it.
    pub(super) fn clean(
        &mut self,
        store: &mut Store,
        oldest_pinned: Option<Revision>,
        work: &mut Work,
    ) -> Vec<(Ticket, Reply)> {
        let compacted = store.compact_revision();
        let now = compacted.min(oldest_pinned.unwrap_or(Revision::MAX)).max(self.cleaned_to);
        let forced = self.is_forced();
        let pass = *self.pass.get_or_insert(Pass { up_to: now, compacted, forced });
        match store.clean(pass.up_to, pass.forced, work) {
            Step::More => Vec::new(),
            Step::Done(()) => self.finish(pass),
        }
    }

    fn finish(&mut self, pass: Pass) -> Vec<(Ticket, Reply)> {
        self.pass = None;
        self.cleaned_to = self.cleaned_to.max(pass.up_to);
        let mut done = Vec::new();
        let (ready, waiting) =
            self.compactions.drain(..).partition(|(revision, ..)| *revision <= pass.compacted);
        self.compactions = waiting;
        let ready: Vec<(Revision, Ticket, Outcome)> = ready;
        done.extend(ready.into_iter().map(|(_, ticket, outcome)| (ticket, Reply::Applied(outcome))));
        if pass.forced {
            self.space_made = std::mem::take(&mut self.space_demanded);
            done.extend(self.defragments.drain(..).map(|ticket| (ticket, Reply::Done)));
        }
        done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_after_a_compaction_cleans_once() {
        assert!(!Cleaner::new(-1).wants(-1, None));
        let mut cleaner = Cleaner::new(5);
        assert!(cleaner.wants(5, None));
        cleaner.clean(&mut Store::new(1), None, &mut Work::new(100));
        assert!(!cleaner.wants(5, None));
    }
}
