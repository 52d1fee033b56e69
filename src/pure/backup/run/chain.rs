//! The chain that a run appends to. It assembles watch events into complete, timestamped revisions.
//!
//! A restored cluster may keep its id, and may reach the old revision again with different events. So each new
//! watch starts at revisions that the chain already has, and must deliver the same events for them.

use std::collections::VecDeque;

use bytes::Bytes;
use prost::Message;

use super::messages::{ChainBreak, WatchResponse};
use super::recent::RecentRevisions;
use crate::changes::{AuthVersion, UsersSeen};
use crate::changes::{ChangeBatch, KeyValue, LeaseTtl, RevisionCommit, RevisionDigest};
use crate::names::{BackupObject, BackupTime, ChainId, ObjectKind};
use etchd_stdx::types::Revision;

/// The most probes that may wait for their revisions. Dropping further ones only makes times less precise.
const PROBES_MAX: usize = 100_000;

/// The tail of a chain.
pub(super) struct ChainTail {
    pub id: ChainId,
    /// The last complete revision.
    pub received: Revision,
    /// Digests of the revisions up to `received`. Empty before the first event.
    recent: RecentRevisions,
    check: ContinuityCheck,
    /// True if the cluster has failed to respond since the last watch began.
    was_away: bool,
    /// The events of a revision that may still be incomplete.
    open: RevisionCommit,
    /// The last revision in a sealed object. `contents` is the body of the next object.
    sealed: Revision,
    contents: Vec<u8>,
    /// Probes whose revision the watch has not delivered yet: the revision, and the request and response times.
    probes: VecDeque<(Revision, BackupTime, BackupTime)>,
    /// Every revision committed before this time has been received.
    pub complete_until: BackupTime,
    /// No later revision or object gets an earlier time than this.
    time: BackupTime,
    /// The number of `clock` notes in this chain.
    pub clock_steps: u32,
    /// The revision that the last probe returned.
    pub probed_revision: Revision,
    /// The newest observation of the users.
    users_seen: Option<UsersSeen>,
    /// True if that observation is only inferred from a rejected probe.
    is_locked_out: bool,
}

/// What the current watch has proven.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ContinuityCheck {
    /// There is no watch, or it has to deliver this revision next.
    Comparing(Revision),
    /// No event is known yet. The first revision of the chain may have none.
    Learning,
    Passed,
}

impl ChainTail {
    /// Starts a chain at `revision`, the cluster's current revision.
    pub(crate) fn new(id: ChainId, revision: Revision) -> ChainTail {
        ChainTail {
            id,
            received: revision,
            recent: RecentRevisions::default(),
            check: ContinuityCheck::Learning,
            was_away: false,
            open: RevisionCommit::default(),
            sealed: revision,
            contents: Vec::new(),
            probes: VecDeque::new(),
            complete_until: 0,
            time: 0,
            clock_steps: 0,
            probed_revision: 0,
            users_seen: None,
            is_locked_out: false,
        }
    }

    /// Discards any incomplete revision, and requires the next watch to prove again that it continues the chain.
    pub(crate) fn watch_ended(&mut self) {
        self.check = ContinuityCheck::Comparing(self.first_repeated_revision());
        self.open = RevisionCommit::default();
    }

    /// Records that the cluster failed to respond, as it does while being restored.
    pub(crate) fn record_cluster_outage(&mut self) {
        self.was_away = true;
    }

    /// Returns the start revision for a new watch, which must redeliver the chain's last revisions to prove that the
    /// history continues. Fails if too few revisions are known for that proof. `present` is the cluster's current
    /// revision. Clears a recorded outage.
    pub(crate) fn watch_from(&mut self, present: Revision) -> Result<Revision, ChainBreak> {
        let was_away = std::mem::take(&mut self.was_away);
        if self.recent.digests.is_empty() {
            // Every history begins with the empty revision 1.
            if self.received != present && self.received != 1 {
                return Err(ChainBreak::Unproven);
            }
            self.check = ContinuityCheck::Learning;
        } else if was_away && !self.recent.is_enough() {
            return Err(ChainBreak::Unproven);
        }
        Ok(self.first_repeated_revision())
    }

    /// The first revision that a new watch has to deliver again.
    fn first_repeated_revision(&self) -> Revision {
        self.received - self.recent.digests.len().saturating_sub(1) as Revision
    }

    /// Moves the start of the next watch past the compaction at `revision`. Fails if that leaves too few revisions to
    /// prove that the history continues, which ends the chain.
    pub(crate) fn handle_compaction(&mut self, revision: Revision) -> Result<(), ChainBreak> {
        let is_update = self.first_repeated_revision() < revision;
        // Older etcd releases lose the deletes of the compact revision, so skip that revision too if possible.
        while self.first_repeated_revision() <= revision && self.recent.forget_oldest() {}
        if is_update && self.first_repeated_revision() >= revision {
            Ok(())
        } else {
            Err(ChainBreak::Compacted)
        }
    }

    /// True until the watch has redelivered the chain's last revisions unchanged, proving that the history continues.
    pub(crate) fn is_comparing(&self) -> bool {
        matches!(self.check, ContinuityCheck::Comparing(..))
    }

    /// True while the events of the revision at which the chain began may still arrive.
    pub(crate) fn awaits_first_events(&self) -> bool {
        self.check == ContinuityCheck::Learning && self.received > 1
    }

    /// True if the cluster is known to have revisions that the watch has not delivered.
    pub(crate) fn is_behind(&self) -> bool {
        !self.probes.is_empty()
    }

    /// True if the cluster is known to have a revision that the chain does not have yet. Unlike `is_behind`, this
    /// ignores the revisions that a new watch only redelivers.
    pub(crate) fn lacks_revisions(&self) -> bool {
        self.probes.back().is_some_and(|(revision, ..)| *revision > self.received)
    }

    /// Bytes of the events that a new watch has to deliver again.
    pub(crate) fn repeated_bytes(&self) -> usize {
        self.recent.bytes
    }

    /// Records a probe, a read of the cluster's current revision: the cluster was at `revision` at some time between
    /// `requested` and `responded`.
    pub(crate) fn record_probe(&mut self, revision: Revision, requested: BackupTime, responded: BackupTime) {
        // The cluster was restored to a revision that the chain has not received yet. The chain may continue, but
        // not with the times of the old history.
        if self.probes.back().is_some_and(|(earlier, ..)| *earlier > revision) {
            self.probes.clear();
        }
        if self.probes.len() < PROBES_MAX {
            self.probes.push_back((revision, requested, responded));
        }
        self.probed_revision = revision;
        self.retire_delivered_probes();
    }

    /// The newest version of the users and roles that the cluster has reported.
    pub(crate) fn users(&self) -> Option<AuthVersion> {
        self.users_seen.map(|seen| seen.users)
    }

    /// Records the auth version returned by a probe sent at `requested`. Call it before [`ChainTail::record_probe`].
    /// Only a changed version causes an upload, so that an idle cluster costs nothing extra.
    pub(crate) fn record_users(&mut self, users: AuthVersion, requested: BackupTime) {
        self.is_locked_out = false;
        let seen = UsersSeen { users, after_revision: self.probed_revision, after_time: requested };
        if let Some(previous) = self.users_seen.replace(seen).filter(|previous| previous.users != users) {
            self.append(&ChangeBatch { users: vec![previous, seen], ..ChangeBatch::default() });
        }
    }

    /// Records that the cluster now rejects credentials that it accepted before. That implies a change to the users,
    /// which no base snapshot can capture any more. `requested` is when the rejected request was sent.
    pub(crate) fn record_lockout(&mut self, requested: BackupTime) {
        if let Some(AuthVersion { revision, enabled }) = self.users().filter(|_| !self.is_locked_out) {
            self.record_users(
                AuthVersion { revision: revision + u64::from(enabled), enabled: true },
                requested,
            );
            self.is_locked_out = true;
        }
    }

    /// Drops the probes whose revision has been received, and advances `complete_until` to their request times. It
    /// does nothing until the watch has proven that it continues the chain.
    fn retire_delivered_probes(&mut self) {
        while !self.is_comparing()
            && let Some((_, requested, _)) =
                self.probes.front().filter(|(revision, ..)| *revision <= self.received)
        {
            self.complete_until = self.complete_until.max(*requested);
            self.probes.pop_front();
        }
    }

    /// Handles a watch response, and passes the events of each new, complete revision to `on_event`. Fails if the
    /// events do not continue the chain.
    pub(crate) fn handle_watch_response(
        &mut self,
        response: WatchResponse,
        now: BackupTime,
        mut on_event: impl FnMut(&KeyValue),
    ) -> Result<(), ChainBreak> {
        for event in response.events {
            let pair = event.key_value().map_err(|_| ChainBreak::Unproven)?;
            if pair.mod_revision != self.open.revision {
                self.complete_open_revision(now, &mut on_event)?;
                self.open.revision = pair.mod_revision;
            }
            self.open.events.push(event);
        }
        if response.fragment { Ok(()) } else { self.complete_open_revision(now, &mut on_event) }
    }

    /// Finishes the revision whose events were being collected. A redelivered revision is compared with its digest. A
    /// new one is timestamped, passed to `on_event`, and appended to the next change object. Fails if the revision
    /// differs or is out of sequence.
    fn complete_open_revision(
        &mut self,
        now: BackupTime,
        on_event: &mut impl FnMut(&KeyValue),
    ) -> Result<(), ChainBreak> {
        let mut commit = std::mem::take(&mut self.open);
        if commit.events.is_empty() {
            return Ok(());
        }
        let digest = RevisionDigest::of(&commit.events);
        let is_same = |revision: Revision| {
            self.recent.digests.get((revision - self.first_repeated_revision()) as usize) == Some(&digest)
        };
        self.check = match self.check {
            ContinuityCheck::Comparing(next) if commit.revision != next || !is_same(next) => {
                return Err(ChainBreak::Restored);
            }
            ContinuityCheck::Comparing(next) if next < self.received => ContinuityCheck::Comparing(next + 1),
            ContinuityCheck::Comparing(_) => ContinuityCheck::Passed,
            ContinuityCheck::Learning if commit.revision == self.received => {
                self.recent.push(digest);
                ContinuityCheck::Passed
            }
            _ if commit.revision != self.received + 1 => return Err(ChainBreak::Restored),
            _ => {
                self.recent.push(digest);
                // After the watch was paused, the first probe that saw a revision is far closer to its commit time
                // than its arrival is.
                self.time =
                    self.time.max(self.probes.front().map_or(now, |(.., responded_at)| *responded_at));
                self.received = commit.revision;
                commit.earliest = self.complete_until;
                commit.latest = self.time;
                commit.events.iter().flat_map(|event| event.key_value()).for_each(|pair| on_event(&pair));
                self.append(&ChangeBatch { commits: vec![commit], ..ChangeBatch::default() });
                ContinuityCheck::Passed
            }
        };
        self.retire_delivered_probes();
        Ok(())
    }

    /// Adds TTLs to the next object.
    pub(crate) fn add_leases(&mut self, leases: Vec<LeaseTtl>) {
        self.append(&ChangeBatch { leases, ..ChangeBatch::default() });
    }

    /// Encodes `changes` onto the end of the next change object.
    fn append(&mut self, changes: &ChangeBatch) {
        changes.encode(&mut self.contents).expect("a vector grows");
    }

    /// The size so far of the next change object.
    pub(crate) fn bytes(&self) -> usize {
        self.contents.len()
    }

    /// True if the chain is known to be complete up to a time after its last timestamp. Even a change object without
    /// revisions is then worth storing, and gets a unique name.
    pub(crate) fn has_later_time(&self) -> bool {
        self.complete_until > self.time
    }

    /// Finishes the change object being built, and returns its name and encoded contents.
    pub(crate) fn seal(&mut self, is_encrypted: bool) -> (BackupObject, Bytes) {
        let is_empty = self.sealed == self.received;
        // An object without revisions needs a later time than the previous one, so that its name is unique.
        self.time = self.complete_until.max(self.time + u64::from(is_empty));
        let after = std::mem::replace(&mut self.sealed, self.received);
        let object = BackupObject {
            chain: self.id,
            kind: ObjectKind::Changes,
            after,
            last: self.received,
            time: self.time,
            is_encrypted,
        };
        let (complete_until, clock_steps) = (Some(self.complete_until), self.clock_steps);
        let users = self.users_seen.into_iter().collect();
        self.append(&ChangeBatch { complete_until, clock_steps, users, ..ChangeBatch::default() });
        let mut contents = std::mem::take(&mut self.contents);
        contents.shrink_to_fit();
        (object, contents.into())
    }

    /// An injected bug: skips the continuity check of a new watch, and returns its start revision.
    #[cfg(feature = "testing")]
    pub(crate) fn trust_by_bug(&mut self) -> Revision {
        self.check = ContinuityCheck::Passed;
        self.received + 1
    }
}
