//! The progress of cleaning after compactions, and the clients that wait for the space.

use crate::node::messages::{SequencerReply, Ticket};
use etchd_state::apply::ApplyOutcome;
use etchd_stdx::types::Revision;
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::Store;

/// The lowest revisions that readers still need, which the cleaner must keep.
#[derive(Clone, Copy, Debug)]
pub struct ReaderPins {
    /// The lowest one that any running read, watch or snapshot transfer needs.
    pub oldest: Option<Revision>,
    /// The lowest one that a watch needs.
    pub of_watches: Option<Revision>,
}

impl ReaderPins {
    /// No reader needs an old revision.
    pub const NONE: ReaderPins = ReaderPins { oldest: None, of_watches: None };

    /// The revision up to which a store that is compacted to `compacted` may be cleaned.
    fn cleanable(self, compacted: Revision) -> Revision {
        self.oldest.map_or(compacted, |oldest| oldest.min(compacted))
    }
}

/// A client whose pass cannot begin while readers need revisions below `revision`.
struct WaitingClient {
    ticket: Ticket,
    revision: Revision,
    /// The outcome of a physical compaction, or `None` for a defragmentation.
    outcome: Option<ApplyOutcome>,
}

impl WaitingClient {
    /// As in etcd, a physical compaction does not wait for a snapshot download, and a defragmentation does. Both wait for
    /// watchers, which lose their pins if they stop reading (`clients::front::watch_pins`).
    fn is_unblocked(&self, pins: ReaderPins) -> bool {
        let pinned = if self.outcome.is_some() { pins.of_watches } else { pins.oldest };
        pinned.is_none_or(|pinned| pinned >= self.revision)
    }
}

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
    /// The clients that wait for a later pass.
    waiting: Vec<WaitingClient>,
    /// The clients that the pass in progress serves.
    served: Vec<WaitingClient>,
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
    /// The compact revision when the pass began. Versions that a reader still needs are kept.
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
            waiting: Vec::new(),
            served: Vec::new(),
            space_demanded: false,
            space_made: false,
            cleans_all_to: None,
        }
    }

    /// Takes over the clients and the demand for space that were waiting on `former`, the cleaner of a replaced
    /// store.
    pub(super) fn inherit(&mut self, former: CleanerDriver) {
        self.waiting = former.served.into_iter().chain(former.waiting).collect();
        self.space_demanded = former.space_demanded;
    }

    /// Holds the reply to a physical compaction until the versions below `revision` are removed.
    pub(super) fn wait(&mut self, ticket: Ticket, outcome: ApplyOutcome, revision: Revision) {
        self.waiting.push(WaitingClient { ticket, revision, outcome: Some(outcome) });
    }

    /// Requests a pass that removes all records that are dead at `revision`, and holds the client's reply until it has
    /// ended.
    pub(crate) fn defragment(&mut self, ticket: Ticket, revision: Revision) {
        self.waiting.push(WaitingClient { ticket, revision, outcome: None });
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
        self.space_demanded || self.served.iter().any(|client| client.outcome.is_none())
    }

    /// True if a client or the quota waits for the end of cleaning.
    pub(crate) fn is_awaited(&self) -> bool {
        self.space_demanded || self.has_clients()
    }

    /// True while a physical compaction or a defragmentation waits.
    pub(crate) fn has_clients(&self) -> bool {
        !self.waiting.is_empty() || !self.served.is_empty()
    }

    /// True while a pass is in progress.
    pub(crate) fn is_in_pass(&self) -> bool {
        self.pass.is_some()
    }

    /// True if there is cleaning to do: a pass is running or can serve someone, or compacted versions are left that no
    /// reader pins.
    pub(super) fn has_cleaning_work(&self, compact_revision: Revision, pins: ReaderPins) -> bool {
        let up_to = pins.cleanable(compact_revision);
        self.pass.is_some()
            || self.space_demanded
            || self.cleaned_to < up_to
            || self.waiting.iter().any(|client| client.is_unblocked(pins))
    }

    /// Removes compacted versions until `work` is spent, keeping what readers need. Returns the replies to clients whose
    /// wait is over.
    pub(super) fn clean(
        &mut self,
        store: &mut Store,
        pins: ReaderPins,
        work: &mut WorkBudget,
    ) -> Vec<(Ticket, SequencerReply)> {
        let pass = self.pass.unwrap_or_else(|| self.begin_pass(store.compact_revision(), pins));
        match store.clean(pass.up_to, pass.forced, work) {
            SliceStep::More => Vec::new(),
            SliceStep::Done(()) => self.finish_pass(pass),
        }
    }

    /// Begins a pass, which serves the clients that no reader blocks.
    fn begin_pass(&mut self, compacted: Revision, pins: ReaderPins) -> ScheduledPass {
        self.served = self.waiting.extract_if(.., |client| client.is_unblocked(pins)).collect();
        let up_to = pins.cleanable(compacted).max(self.cleaned_to);
        *self.pass.insert(ScheduledPass { up_to, compacted, forced: self.is_forced() })
    }

    /// Ends a pass, and returns the replies to its clients. Only a forced pass, which removes all dead records,
    /// completes a `demand_space` request.
    fn finish_pass(&mut self, pass: ScheduledPass) -> Vec<(Ticket, SequencerReply)> {
        self.pass = None;
        self.cleaned_to = self.cleaned_to.max(pass.up_to);
        self.last_compaction = pass.compacted;
        if pass.forced {
            self.space_made = std::mem::take(&mut self.space_demanded);
        }

        let reply = |client: WaitingClient| {
            (client.ticket, client.outcome.map_or(SequencerReply::Done, SequencerReply::Applied))
        };
        self.served.drain(..).map(reply).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_after_a_compaction_cleans_once() {
        assert!(!CleanerDriver::new(-1).has_cleaning_work(-1, ReaderPins::NONE));
        let mut cleaner = CleanerDriver::new(5);
        assert!(cleaner.has_cleaning_work(5, ReaderPins::NONE));
        cleaner.clean(&mut Store::new(1), ReaderPins::NONE, &mut WorkBudget::new(100));
        assert!(!cleaner.has_cleaning_work(5, ReaderPins::NONE));
    }
}
