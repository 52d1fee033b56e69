//! The progress of cleaning after compactions, and the clients that wait for the space.

use crate::node::messages::{SequencerReply, Ticket};
use etchd_state::apply::ApplyOutcome;
use etchd_stdx::types::Revision;
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::Store;

/// Drives the garbage collection of the key space.
///
/// Always true: `cleaned_to` never decreases and is at most the compact revision.
pub(crate) struct CleanerDriver {
    /// All versions that are invisible at this revision and later have been removed.
    cleaned_to: Revision,
    /// The compact revision that the last finished pass served. A reader may have kept `cleaned_to` below it.
    last_compaction: Revision,
    /// The pass in progress.
    pass: Option<ScheduledPass>,
    /// The clients that wait for physical compactions, with the revisions and the outcomes.
    compactions: Vec<(Revision, Ticket, ApplyOutcome)>,
    defragments: Vec<Ticket>,
    /// True while the quota waits for space.
    space_demanded: bool,
    /// True once a pass has freed the space that the quota was waiting for.
    space_made: bool,
    /// The compact revision for which a memory shortage last requested a full pass.
    cleans_all_to: Option<Revision>,
}

#[derive(Clone, Copy)]
struct ScheduledPass {
    up_to: Revision,
    /// The compact revision when the pass began. The pass serves clients that wait for this revision or an
    /// earlier one. Versions that a reader still needs are kept, and no client waits for a reader, which may
    /// have stopped.
    compacted: Revision,
    forced: bool,
}

impl CleanerDriver {
    /// Starts with compacted versions already removed up to revision `cleaned_to`. If that is above 0, schedules a
    /// pass to finish any work that a restart has interrupted.
    pub(super) fn new(cleaned_to: Revision) -> CleanerDriver {
        CleanerDriver {
            cleaned_to,
            last_compaction: cleaned_to,
            // The member may have stopped before it had rewritten all sparse segments.
            pass: (cleaned_to > 0).then_some(ScheduledPass {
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

    /// Takes over the clients and the demand for space that were waiting on `former`, the cleaner of a replaced
    /// store.
    pub(super) fn inherit(&mut self, former: CleanerDriver) {
        (self.compactions, self.defragments) = (former.compactions, former.defragments);
        self.space_demanded = former.space_demanded;
    }

    /// Holds the reply to a physical compaction until all versions below `revision` that no reader needs are
    /// removed.
    pub(super) fn wait(&mut self, ticket: Ticket, outcome: ApplyOutcome, revision: Revision) {
        self.compactions.push((revision, ticket, outcome));
    }

    /// Requests a pass that removes all dead records, and holds the client's reply until it has ended.
    pub(crate) fn defragment(&mut self, ticket: Ticket) {
        self.defragments.push(ticket);
    }

    /// The revision up to which compacted versions have been removed.
    pub(super) fn cleaned_to(&self) -> Revision {
        self.cleaned_to
    }

    /// The compact revision that the last finished pass served.
    pub(super) fn last_compaction(&self) -> Revision {
        self.last_compaction
    }

    /// Requests a pass that removes all dead records. [`CleanerDriver::take_space_made`] reports its completion.
    pub(super) fn demand_space(&mut self) {
        self.space_demanded = true;
    }

    /// Requests a pass that removes all dead records, once for each new value of `to`. Pass the compact revision
    /// while memory is short, and otherwise `None`.
    pub(super) fn demand_space_once_per_compaction(&mut self, to: Option<Revision>) {
        self.space_demanded |= std::mem::replace(&mut self.cleans_all_to, to) != to && to.is_some();
    }

    /// True if a pass is running or has been demanded, so memory is about to be freed.
    pub(super) fn is_running_or_forced(&self) -> bool {
        self.is_in_pass() || self.is_forced()
    }

    /// Returns true once after the pass that `demand_space` requested has ended.
    pub(super) fn take_space_made(&mut self) -> bool {
        std::mem::take(&mut self.space_made)
    }

    /// True if all dead records must be removed, because a client or the quota waits for that.
    pub(crate) fn is_forced(&self) -> bool {
        self.space_demanded || !self.defragments.is_empty()
    }

    /// True if a client or the quota waits for the end of cleaning.
    pub(crate) fn is_awaited(&self) -> bool {
        self.is_forced() || !self.compactions.is_empty()
    }

    /// True while a pass is in progress.
    pub(crate) fn is_in_pass(&self) -> bool {
        self.pass.is_some()
    }

    /// True if there is cleaning to do: a pass is running or awaited, or compacted versions are left that no reader
    /// pins.
    pub(super) fn has_cleaning_work(
        &self,
        compact_revision: Revision,
        oldest_pinned: Option<Revision>,
    ) -> bool {
        let up_to = compact_revision.min(oldest_pinned.unwrap_or(Revision::MAX));
        self.pass.is_some() || self.is_awaited() || self.cleaned_to < up_to
    }

    /// Removes compacted versions until `work` is spent, keeping what reads at `oldest_pinned` or later need.
    /// Returns the replies to clients whose wait is over.
    pub(super) fn clean(
        &mut self,
        store: &mut Store,
        oldest_pinned: Option<Revision>,
        work: &mut WorkBudget,
    ) -> Vec<(Ticket, SequencerReply)> {
        let compacted = store.compact_revision();
        let now = compacted.min(oldest_pinned.unwrap_or(Revision::MAX)).max(self.cleaned_to);
        let forced = self.is_forced();
        let pass = *self.pass.get_or_insert(ScheduledPass { up_to: now, compacted, forced });
        match store.clean(pass.up_to, pass.forced, work) {
            SliceStep::More => Vec::new(),
            SliceStep::Done(()) => self.finish_pass(pass),
        }
    }

    /// Ends a pass, and returns the replies to the compactions that it covers. Only a forced pass, which removes
    /// all dead records, also completes defragmentations and `demand_space` requests.
    fn finish_pass(&mut self, pass: ScheduledPass) -> Vec<(Ticket, SequencerReply)> {
        self.pass = None;
        self.cleaned_to = self.cleaned_to.max(pass.up_to);
        self.last_compaction = pass.compacted;
        let mut done = Vec::new();
        let (ready, waiting) =
            self.compactions.drain(..).partition(|(revision, ..)| *revision <= pass.compacted);
        self.compactions = waiting;
        let ready: Vec<(Revision, Ticket, ApplyOutcome)> = ready;
        done.extend(ready.into_iter().map(|(_, ticket, outcome)| (ticket, SequencerReply::Applied(outcome))));
        if pass.forced {
            self.space_made = std::mem::take(&mut self.space_demanded);
            done.extend(self.defragments.drain(..).map(|ticket| (ticket, SequencerReply::Done)));
        }
        done
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_after_a_compaction_cleans_once() {
        assert!(!CleanerDriver::new(-1).has_cleaning_work(-1, None));
        let mut cleaner = CleanerDriver::new(5);
        assert!(cleaner.has_cleaning_work(5, None));
        cleaner.clean(&mut Store::new(1), None, &mut WorkBudget::new(100));
        assert!(!cleaner.has_cleaning_work(5, None));
    }
}
