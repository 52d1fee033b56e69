//! The chain that a run adds to: it turns the events of watches into whole revisions with their times.
//!
//! A restored cluster may have its old id, and may pass the old revision again with other events. So each new watch begins with
//! revisions that the chain has already, and has to deliver the same events for them.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message;

use super::messages::{Break, WatchResponse};
use crate::changes::{Changes, Commit, Event, Lease};
use crate::names::{ChainId, Kind, Object, Time};
use etchd_stdx::crc;
use etchd_stdx::types::{LeaseId, Revision};

/// The most probes that wait for their revisions. Further ones only make times less exact.
const PROBES_MAX: usize = 100_000;

/// The end of a chain.
pub(super) struct Chain {
    pub id: ChainId,
    /// The last whole revision.
    pub received: Revision,
    /// The last revision with a put, or the first one that is known, and a checksum of all events from there on. Deletes alone
    /// prove too little, because another history may well delete the same key. There is no checksum before the first event.
    anchor: (Revision, Option<u32>),
    check: Check,
    /// The events of a revision of which more may come.
    open: Commit,
    /// The last revision in an earlier object, and the contents of the next one.
    sealed: Revision,
    contents: Vec<u8>,
    /// Probes that have shown a revision which has not come yet: the revision, and the times of the question and the answer.
    probes: VecDeque<(Revision, Time, Time)>,
    /// Every revision that was made before this time has come.
    pub complete_until: Time,
    /// No later revision or object gets an earlier time than this, even if the clock is set back.
    time: Time,
}

/// What the present watch has proven.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Check {
    /// There is no watch, or it has to deliver this revision next. The checksum is that of its events so far.
    Comparing(Revision, u32),
    /// No event is known yet. The first revision of the chain may have none.
    Learning,
    Passed,
}

impl Chain {
    /// Begins a chain at a revision that a probe has shown.
    pub fn new(id: ChainId, revision: Revision) -> Chain {
        Chain {
            id,
            received: revision,
            anchor: (revision, None),
            check: Check::Learning,
            open: Commit::default(),
            sealed: revision,
            contents: Vec::new(),
            probes: VecDeque::new(),
            complete_until: 0,
            time: 0,
        }
    }

    /// Forgets what the watch has proven, and what it has left incomplete.
    pub fn watch_ended(&mut self) {
        (self.check, self.open) = (Check::Comparing(self.anchor.0, 0), Commit::default());
    }

    /// The revision at which a new watch begins, in a cluster that is at the revision `present`.
    pub fn watch_from(&mut self, present: Revision) -> Result<Revision, Break> {
        match self.anchor {
            (_, Some(_)) => {}
            // Every history begins with the empty revision 1.
            (first, None) if first == present || first == 1 => self.check = Check::Learning,
            (_, None) => return Err(Break::Unproven),
        }
        Ok(self.anchor.0)
    }

    /// True while the watch has not shown that it continues this chain.
    pub fn is_comparing(&self) -> bool {
        matches!(self.check, Check::Comparing(..))
    }

    /// True while the events of the first revision may still come.
    pub fn is_learning(&self) -> bool {
        self.check == Check::Learning && self.received > 1
    }

    /// True if the cluster is known to have revisions that have not come.
    pub fn is_behind(&self) -> bool {
        !self.probes.is_empty()
    }

    /// Notes that the cluster was at a revision between two times.
    pub fn probed(&mut self, revision: Revision, asked: Time, answered: Time) {
        if self.probes.len() < PROBES_MAX {
            self.probes.push_back((revision, asked, answered));
        }
        self.pass_probes();
    }

    fn pass_probes(&mut self) {
        while !self.is_comparing()
            && let Some((_, asked, _)) =
                self.probes.front().filter(|(revision, ..)| *revision <= self.received)
        {
            self.complete_until = self.complete_until.max(*asked);
            self.probes.pop_front();
        }
    }

    /// Takes a message of the watch, and gives the leases of its new events to `on_lease`.
    pub fn watched(
        &mut self,
        response: WatchResponse,
        now: Time,
        mut on_lease: impl FnMut(LeaseId),
    ) -> Result<(), Break> {
        for event in response.events {
            let pair = event.key_value().map_err(|_| Break::Unproven)?;
            if pair.mod_revision != self.open.revision {
                self.close(now)?;
                self.open.revision = pair.mod_revision;
            }
            if pair.lease != 0 && pair.mod_revision > self.received {
                on_lease(pair.lease);
            }
            self.open.events.push(event);
        }
        if response.fragment { Ok(()) } else { self.close(now) }
    }

    /// Ends the open revision.
    fn close(&mut self, now: Time) -> Result<(), Break> {
        let mut commit = std::mem::take(&mut self.open);
        if commit.events.is_empty() {
            return Ok(());
        }
        let add = |sum: u32, event: &Event| crc::append(sum, &[&[u8::from(event.is_delete)], &event.kv]);
        let sum = |before: u32| commit.events.iter().fold(before, add);
        self.check = match self.check {
            Check::Comparing(next, _) if commit.revision != next => return Err(Break::Restored),
            Check::Comparing(next, before) if next < self.received => Check::Comparing(next + 1, sum(before)),
            Check::Comparing(_, before) if Some(sum(before)) == self.anchor.1 => Check::Passed,
            Check::Comparing(..) => return Err(Break::Restored),
            Check::Learning if commit.revision == self.received => {
                self.anchor.1 = Some(sum(0));
                Check::Passed
            }
            _ if commit.revision != self.received + 1 => return Err(Break::Restored),
            _ => {
                self.anchor = match self.anchor {
                    (first, Some(before)) if commit.events.iter().all(|event| event.is_delete) => {
                        (first, Some(sum(before)))
                    }
                    _ => (commit.revision, Some(sum(0))),
                };
                // After a pause of the watch, the first probe that has shown a revision is far closer to its time than its arrival.
                self.time = self.time.max(self.probes.front().map_or(now, |(.., answered)| *answered));
                (self.received, commit.earliest, commit.latest) =
                    (commit.revision, self.complete_until, self.time);
                self.append(&Changes { commits: vec![commit], leases: Vec::new() });
                Check::Passed
            }
        };
        self.pass_probes();
        Ok(())
    }

    /// Adds TTLs to the next object.
    pub fn add_leases(&mut self, leases: Vec<Lease>) {
        self.append(&Changes { commits: Vec::new(), leases });
    }

    fn append(&mut self, changes: &Changes) {
        changes.encode(&mut self.contents).expect("a vector grows");
    }

    /// The bytes of the next object so far.
    pub fn bytes(&self) -> usize {
        self.contents.len()
    }

    /// True if an object without contents would have a later time than all before it, and so a name of its own.
    pub fn has_later_time(&self) -> bool {
        self.complete_until > self.time
    }

    /// Ends the next object.
    pub fn seal(&mut self, is_encrypted: bool) -> (Object, Bytes) {
        let is_empty = self.sealed == self.received;
        self.time = self.complete_until.max(self.time + u64::from(is_empty));
        let after = std::mem::replace(&mut self.sealed, self.received);
        let object = Object {
            chain: self.id,
            kind: Kind::Changes,
            after,
            last: self.received,
            time: self.time,
            is_encrypted,
        };
        let mut contents = std::mem::take(&mut self.contents);
        contents.shrink_to_fit();
        (object, contents.into())
    }

    /// Applies the injected bug that trusts every new watch.
    #[cfg(feature = "testing")]
    pub fn trust_by_bug(&mut self) -> Revision {
        self.check = Check::Passed;
        self.received + 1
    }
}
