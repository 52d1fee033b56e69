//! Offers: with two or three voters, a follower commits the entries that the leader and it both have on disk.
//!
//! The two are a quorum, so the leader would commit them on the follower's acknowledgement, a round trip later. An offer
//! tells the follower how far the leader's disk is. The leader's commit index is then no longer the newest, which `reads`
//! allows for. Decision 0037 has the reasoning.
//!
//! An offer is a heartbeat with an `index`, and gets no response. Other servers take it for an ordinary heartbeat.

use std::collections::BTreeMap;

use super::core::Raft;
use super::effects::RaftEffect;
use super::elections::FollowerContact;
use super::message::{Message, MessageKind};
use super::types::{EntryKind, MemberId};
use etchd_stdx::types::LogIndex;

/// True if a follower may commit the entry with this payload before the leader knows.
pub type IsOfferable = fn(&[u8]) -> bool;

/// The offers of the current leader.
#[derive(Debug, Default)]
pub(super) struct Offers {
    /// The voters that know of offers and of the reads that go with them.
    peers: Vec<MemberId>,
    is_offerable: Option<IsOfferable>,
    /// On the leader: the last offer to each follower.
    sent: BTreeMap<MemberId, LogIndex>,
    /// On the leader: every uncommitted entry up to this index may be offered.
    offerable_to: LogIndex,
    /// On a follower: the highest offer.
    received: LogIndex,
}

impl Offers {
    /// True if this voter knows of offers.
    pub(super) fn is_peer(&self, member: MemberId) -> bool {
        self.peers.contains(&member)
    }
}

/// True if this message is an offer.
pub(super) fn is_offer(message: &Message) -> bool {
    message.kind == MessageKind::Heartbeat && message.index > LogIndex(0)
}

impl Raft {
    /// Names the other voters with which this member saves round trips. A wrong list costs time, but is safe.
    pub fn set_offer_peers(&mut self, peers: Vec<MemberId>, is_offerable: IsOfferable) {
        (self.offers.peers, self.offers.is_offerable) = (peers, Some(is_offerable));
    }

    /// On the leader: the highest index that any member may have committed.
    pub fn read_floor(&self) -> LogIndex {
        self.open_offers().map(|(_, offer)| offer).fold(self.committed(), LogIndex::max)
    }

    /// The offers that the leader has not committed yet, each with its follower.
    pub(super) fn open_offers(&self) -> impl Iterator<Item = (MemberId, LogIndex)> {
        let is_open = |offer: LogIndex| offer > self.committed() && !self.has_bug(|bugs| bugs.ignores_offers);
        self.offers.sent.iter().map(|(to, offer)| (*to, *offer)).filter(move |(_, offer)| is_open(*offer))
    }

    /// Discards all offers, because the term or the leader has changed.
    pub(super) fn drop_offers(&mut self) {
        self.offers.sent.clear();
        self.offers.offerable_to = LogIndex(0);
        if !self.has_bug(|bugs| bugs.keeps_offers) {
            self.offers.received = LogIndex(0);
        }
    }

    /// Offers the leader's newly durable entries to the followers that are about to have them, too.
    pub(super) fn emit_offers(&mut self) {
        if self.offers.peers.is_empty() || self.persisted() <= self.committed() || !self.may_offer() {
            return;
        }
        let index = self.find_offerable();
        if index <= self.committed() {
            return;
        }

        let is_new = |to: MemberId| self.offers.is_peer(to) && self.offers.sent.get(&to) < Some(&index);
        let followers = self.followers().filter(|it| it.is_responsive && it.is_replicating && is_new(it.id));
        for to in followers.map(|it| it.id).collect::<Vec<_>>() {
            self.offers.sent.insert(to, index);
            let (kind, from, term) = (MessageKind::Heartbeat, self.config.id, self.term());
            let message = Message { kind, from, to, term, index, ..Message::default() };
            self.effects.push_back(RaftEffect::Send { after: self.barrier_for(&message), message });
        }
    }

    /// True if this member leads, and it and any other voter are a quorum for every entry that it has appended.
    fn may_offer(&self) -> bool {
        let is_small = self.conf_state().quorum() == 2 || self.has_bug(|bugs| bugs.offers_with_many_voters);
        let is_stable = !self.engine.has_pending_conf() || self.has_bug(|bugs| bugs.offers_across_changes);
        self.has_committed_in_own_term() && is_small && is_stable
    }

    /// The last durable index before the first uncommitted entry that must not be offered.
    fn find_offerable(&mut self) -> LogIndex {
        let from = self.offers.offerable_to.max(self.committed());
        let crosses_changes = self.has_bug(|bugs| bugs.offers_across_changes);
        let entries = self.engine.raft_log.store.range(from, self.persisted());
        let offerable = entries.take_while(|entry| match entry.kind {
            EntryKind::Normal => self.offers.is_offerable.is_some_and(|check| check(&entry.payload)),
            EntryKind::ConfChange | EntryKind::ConfChangeV2 => crosses_changes,
        });

        self.offers.offerable_to = offerable.last().map_or(from, |entry| entry.index);
        self.offers.offerable_to
    }

    /// True if this append only announces a commit that its recipient has already made by an offer. If that offer was
    /// lost, the next heartbeat announces it.
    pub(super) fn repeats_offer(&self, message: &Message) -> bool {
        let has_all =
            |it: FollowerContact| it.id == message.to && it.is_replicating && message.index <= it.matched;
        message.kind == MessageKind::Append
            && message.entries.is_empty()
            && self.offers.sent.get(&message.to).is_some_and(|offer| message.index <= *offer)
            && self.followers().any(has_all)
    }

    /// Notes an offer of the current leader. It may have overtaken its entries, which take another stream.
    pub(super) fn handle_offer(&mut self, offer: &Message) {
        if offer.term == self.term() && self.leader() == Some(offer.from) {
            self.offers.received = self.offers.received.max(offer.index);
            self.sync_with_engine();
        }
    }

    /// On a follower: the highest index that it may commit by an offer. The WAL can split a write, whose acknowledgement
    /// then waits for the rest. Reads would wait with it if the first part counted here.
    pub(super) fn acceptable_to(&self) -> LogIndex {
        self.persisted().min(self.disk.completed_to())
    }

    /// Commits the offered entries that this member has on disk, if the last of them is the current leader's.
    pub(super) fn commit_offered(&mut self) {
        if self.offers.received <= self.committed() || self.is_installing() || self.repair().is_some() {
            return;
        }

        let own = if self.has_bug(|bugs| bugs.commits_offer_alone) {
            self.last_index()
        } else {
            self.acceptable_to()
        };
        let term = self.engine.term;
        if self.engine.raft_log.maybe_commit(self.offers.received.min(own).0, term) {
            self.shortcuts.offered_commits += 1;
        }
    }
}
