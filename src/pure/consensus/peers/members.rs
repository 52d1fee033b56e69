//! Per-peer state: URLs, connection status, counters and events.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::counts::PeerCounts;
use super::effects::DialFailed;
use super::events::PeerEvent;
use crate::raft::{MemberId, Message};
use etchd_stdx::limits::peers::URLS_MAX;
use etchd_stdx::time::Monotonic;

/// The most peers that are tracked only because they sent requests. Further ones get no messages until the log
/// lists them.
const REMOTES_MAX: usize = 64;

/// A member and its URLs, as in `http://10.0.0.1:2380`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberContact {
    /// The member's id.
    pub id: MemberId,
    /// The member's URLs, at least one.
    pub urls: Vec<String>,
}

/// What a peer announces in the response headers of its streams. etcd announces nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerCapabilities {
    /// How the peer's Lock and Campaign calls behave.
    pub lock_rules: LockRules,
    /// True if the member has `--avoid-leading`.
    pub avoids_leading: bool,
    /// True while a stream without etchd's headers is open.
    pub is_etcd: bool,
    /// True if it runs the same release of etchd as this member.
    pub is_same_release: bool,
}

/// The behaviour of Lock and Campaign calls on a member, on which the cleanup of other calls relies. Each value
/// includes those before it. Decision 0020 has the rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockRules {
    /// The calls behave as in etcd.
    #[default]
    OfEtcd,
    /// A repeated call marks its key, and a waiting call recreates its key if another call's cleanup deletes it.
    EntersAgain,
}

/// Another member.
#[derive(Debug, Default)]
pub(super) struct Peer {
    pub(super) urls: PeerUrls,
    /// False while the member is known only from its requests, or from the member list that peers reported.
    is_in_log: bool,
    /// Since when a stream from the member has been open. Without one, messages to it may be lost for a long time.
    pub(super) connected_since: Option<Monotonic>,
    /// The number of streams to the member.
    pub(super) streams_to: usize,
    /// True if there has been a stream to or from the member since it was last reported as gone.
    pub(super) was_reached: bool,
    /// What the member announced on its latest stream.
    pub(super) capabilities: PeerCapabilities,
    /// The last event that was reported about the member.
    pub(super) reported: Option<PeerEvent>,
}

impl Peer {
    /// Returns true, once per exit, if the peer's process has exited: the peer was reached before, has no stream now,
    /// and nothing listens at any of its URLs.
    pub(super) fn take_gone(&mut self) -> bool {
        let has_stream = self.connected_since.is_some() || self.streams_to > 0;
        let is_rejected = self.urls.all.iter().all(|url| self.urls.rejected.contains(url));
        !has_stream && is_rejected && std::mem::take(&mut self.was_reached)
    }
}

/// The URLs of a member. One of them is used until it fails.
#[derive(Debug, Default)]
pub(super) struct PeerUrls {
    all: Vec<String>,
    picked: usize,
    /// The URLs whose last attempt ended in connection refused.
    rejected: BTreeSet<String>,
}

impl PeerUrls {
    fn new(all: &[String]) -> PeerUrls {
        assert!(!all.is_empty(), "a member is somewhere");
        PeerUrls { all: all[..all.len().min(URLS_MAX)].to_vec(), picked: 0, rejected: BTreeSet::new() }
    }

    pub(super) fn current(&self) -> &str {
        &self.all[self.picked]
    }

    /// Records that a connection to `url` failed. If `url` is the URL in use, switches to the next URL.
    pub(super) fn handle_failure(&mut self, url: &str, why: DialFailed) {
        if self.current() == url {
            self.picked = (self.picked + 1) % self.all.len();
        }
        match why {
            DialFailed::ConnectionRefused => self.rejected.insert(url.to_owned()),
            DialFailed::Other => self.rejected.remove(url),
        };
    }

    /// Records that this URL accepted a connection.
    pub(super) fn handle_connected(&mut self, url: &str) {
        self.rejected.remove(url);
    }
}

/// All peers.
#[derive(Debug, Default)]
pub(super) struct PeerTable {
    own: MemberId,
    pub(super) known: BTreeMap<MemberId, Peer>,
    removed: BTreeSet<MemberId>,
    /// The counters of all current and past peers.
    pub(super) counts: BTreeMap<MemberId, PeerCounts>,
    /// True if the members or their streams have changed since the driver last checked.
    pub(super) has_changed: bool,
    pub(super) events: VecDeque<PeerEvent>,
    /// The members of other clusters that have been reported. Beyond a limit, no more are reported.
    strangers: BTreeSet<PeerEvent>,
}

impl PeerTable {
    pub(super) fn new(own: MemberId) -> PeerTable {
        PeerTable { own, ..PeerTable::default() }
    }

    /// Drops and returns the peers that have left the cluster. `members` and `removed` are the current and the removed
    /// members according to the Raft log.
    pub(super) fn remove_departed(
        &mut self,
        members: &[MemberContact],
        removed: &[MemberId],
    ) -> Vec<MemberId> {
        self.has_changed = true;
        self.removed = removed.iter().copied().collect();
        let has_left = |id: &MemberId, peer: &Peer| {
            !members.iter().any(|member| member.id == *id) && (peer.is_in_log || removed.contains(id))
        };
        let left = self.known.iter().filter(|(id, peer)| has_left(id, peer));
        let left: Vec<MemberId> = left.map(|(id, _)| *id).collect();
        for id in &left {
            if self.known.remove(id).is_some_and(|peer| peer.connected_since.is_some()) {
                self.update_counts(*id, |counts| counts.disconnections += 1);
            }
        }
        left
    }

    /// Adds or updates a member listed in the log. Returns true if it was not listed before.
    pub(super) fn add_from_log(&mut self, member: &MemberContact) -> bool {
        let peer = self.add(member);
        if peer.urls.all != member.urls {
            peer.urls = PeerUrls::new(&member.urls);
        }
        !std::mem::replace(&mut peer.is_in_log, true)
    }

    /// Adds a peer that the Raft log does not list yet. Ignores this member and known or removed peers, and adds
    /// nothing once there are [`REMOTES_MAX`] unlisted peers.
    pub(super) fn add_remote(&mut self, remote: &MemberContact) {
        let remotes = self.known.values().filter(|peer| !peer.is_in_log).count();
        if remote.id != self.own && !self.is_removed(remote.id) && remotes < REMOTES_MAX {
            self.add(remote);
        }
    }

    fn add(&mut self, MemberContact { id, urls }: &MemberContact) -> &mut Peer {
        self.counts.entry(*id).or_default();
        self.known.entry(*id).or_insert_with(|| Peer { urls: PeerUrls::new(urls), ..Peer::default() })
    }

    /// True if the peer is in the replicated member list, as far as this member has applied it.
    pub(super) fn is_in_log(&self, id: MemberId) -> bool {
        self.known.get(&id).is_some_and(|peer| peer.is_in_log)
    }

    pub(super) fn is_removed(&self, id: MemberId) -> bool {
        self.removed.contains(&id)
    }

    /// True if the message is addressed to this member and its sender was not removed. The recipient is checked because
    /// another member may have had this member's address before.
    pub(super) fn accepts_message(&self, message: &Message) -> bool {
        message.to == self.own && !self.is_removed(message.from)
    }

    /// Changes the counters of a member, unless it was never known.
    pub(super) fn update_counts(&mut self, id: MemberId, change: impl FnOnce(&mut PeerCounts)) {
        if let Some(counts) = self.counts.get_mut(&id) {
            change(counts);
        }
    }

    /// Records whether any stream from a member is still open, after one was opened or closed. Reports an event if
    /// the member has connected or disconnected.
    pub(super) fn update_connected_state(&mut self, now: Monotonic, id: MemberId, has_open_stream: bool) {
        let Some(peer) = self.known.get_mut(&id) else { return };
        self.has_changed = true;
        if has_open_stream {
            peer.connected_since.get_or_insert(now);
            peer.was_reached = true;
            self.report_event(id, PeerEvent::Heard(id));
        } else if peer.connected_since.take().is_some() {
            self.update_counts(id, |counts| counts.disconnections += 1);
            self.report_event(id, PeerEvent::Silent(id));
        }
    }

    /// Queues an event about a known peer, unless it equals the previous event about that peer.
    pub(super) fn report_event(&mut self, member: MemberId, events: PeerEvent) {
        if let Some(peer) = self.known.get_mut(&member)
            && peer.reported.replace(events.clone()).as_ref() != Some(&events)
        {
            self.events.push_back(events);
        }
    }

    /// Reports that a member of another cluster was rejected. Each is reported once, and at most [`REMOTES_MAX`] in
    /// all.
    pub(super) fn report_foreign_member(&mut self, member: MemberId, cluster: u64) {
        let events = PeerEvent::Stranger { member, cluster };
        if self.strangers.len() < REMOTES_MAX && self.strangers.insert(events.clone()) {
            self.events.push_back(events);
        }
    }
}
