//! The known members, their URLs, and the streams from them that are missing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::sending::Posts;
use super::{ConnectionId, Contact, DialFailed, Effect, News, Peers, Traits};
use crate::peer_wire::Channel;
use crate::raft::MemberId;
use etchd_stdx::limits::peers::{PROBE_SECONDS, REDIAL_MILLISECONDS, REMOTES_MAX, URLS_MAX};
use etchd_stdx::time::Monotonic;

/// Another member, with the connections to it and from it.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) urls: Urls,
    /// The log does not name the member yet. It is known by its requests, or from those who described the
    /// cluster to this member.
    pub(super) is_remote: bool,
    /// The streams on which the member sends to this one. Empty if the member is known only by its requests;
    /// it is then answered by posts.
    pub(super) receiving: BTreeMap<Channel, Wanted>,
    /// The connections that the member has opened to receive messages.
    pub(super) sending: BTreeMap<Channel, ConnectionId>,
    pub(super) posts: Posts,
    /// The connection of a snapshot that is being sent to the member.
    pub(super) snapshot: Option<ConnectionId>,
    /// Since when there has been a stream from the member. Without one, messages to it may be lost for a long
    /// time.
    pub(super) connected_since: Option<Monotonic>,
    /// True if there has been a stream to or from the member since it was last reported as gone.
    pub(super) was_reached: bool,
    /// What the member's last stream has said about it.
    pub(super) traits: Traits,
    pub(super) probe_at: Monotonic,
    /// The member's clock is not reported again before this time.
    pub(super) warn_at: Monotonic,
    /// Why the last snapshot to the member has failed, if it has.
    pub(super) snapshot_failure: Option<String>,
    /// The last news that was reported about the member.
    pub(super) told: Option<News>,
}

/// A stream from a member. It exists or has to be asked for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Wanted {
    pub(super) connection: Option<ConnectionId>,
    /// True once the other side has agreed to the stream.
    pub(super) is_open: bool,
    /// The stream is not asked for before this time.
    pub(super) dial_at: Monotonic,
}

impl Peer {
    /// Makes a member that the log does not name yet.
    fn new(urls: &[String]) -> Peer {
        Peer {
            urls: Urls::new(urls),
            is_remote: true,
            receiving: BTreeMap::new(),
            sending: BTreeMap::new(),
            posts: Posts::default(),
            snapshot: None,
            connected_since: None,
            was_reached: false,
            traits: Traits::default(),
            probe_at: Monotonic::default(),
            warn_at: Monotonic::default(),
            snapshot_failure: None,
            told: None,
        }
    }

    /// Handles that the log now names the member.
    fn become_member(&mut self, now: Monotonic) {
        self.is_remote = false;
        self.want_streams(now);
        self.probe_at = now + Duration::from_secs(PROBE_SECONDS);
    }

    /// Asks for the member's streams, unless that was done before.
    fn want_streams(&mut self, now: Monotonic) {
        if self.receiving.is_empty() {
            let stream = Wanted { connection: None, is_open: false, dial_at: now };
            self.receiving = [Channel::Append, Channel::Message].map(|channel| (channel, stream)).into();
        }
    }
}

/// The URLs of a member. One of them is used until it fails.
#[derive(Debug)]
pub(super) struct Urls {
    all: Vec<String>,
    picked: usize,
    /// The URLs at which nobody listened at the last attempt.
    refused: BTreeSet<String>,
}

impl Urls {
    fn new(all: &[String]) -> Urls {
        assert!(!all.is_empty(), "a member is somewhere");
        Urls { all: all[..all.len().min(URLS_MAX)].to_vec(), picked: 0, refused: BTreeSet::new() }
    }

    pub(super) fn pick(&self) -> &str {
        &self.all[self.picked]
    }

    /// Switches to the next URL, unless that has already been done since.
    fn handle_failure(&mut self, url: &str, why: DialFailed) {
        if self.pick() == url {
            self.picked = (self.picked + 1) % self.all.len();
        }
        match why {
            DialFailed::Refused => self.refused.insert(url.to_owned()),
            DialFailed::Other => self.refused.remove(url),
        };
    }

    fn are_all_refused(&self) -> bool {
        self.all.iter().all(|url| self.refused.contains(url))
    }
}

impl Peers {
    /// Sets the current members of the cluster and all members that it has ever removed. `members` may
    /// include this member. Connections to new members are opened, and those to members that are gone are
    /// closed.
    pub fn set_members(&mut self, now: Monotonic, members: &[Contact], removed: &[MemberId]) {
        self.has_changed = true;
        self.removed = removed.iter().copied().collect();
        let gone = |id: &MemberId, peer: &Peer| {
            !members.iter().any(|member| member.id == *id) && (!peer.is_remote || removed.contains(id))
        };
        let gone: Vec<MemberId> =
            self.members.iter().filter(|(id, peer)| gone(id, peer)).map(|(id, _)| *id).collect();
        for id in gone {
            let peer = self.members.remove(&id);
            if peer.is_some_and(|peer| peer.connected_since.is_some()) {
                self.count(id).expect("it was known").disconnections += 1;
            }
            self.close_all_of(now, id);
        }
        for member in members.iter().filter(|member| member.id != self.config.member) {
            self.counts.entry(member.id).or_default();
            let peer = self.members.entry(member.id).or_insert_with(|| Peer::new(&member.urls));
            if peer.urls.all != member.urls {
                peer.urls = Urls::new(&member.urls);
            }
            if peer.is_remote {
                peer.become_member(now);
            }
        }
        self.wake(now);
    }

    /// Adds a member that the log does not name yet, and that is answered at the URLs that it gives. Members
    /// that are already known do not change.
    pub fn add_remote(&mut self, remote: &Contact) {
        let remotes = self.members.values().filter(|peer| peer.is_remote).count();
        if remote.id == self.config.member || self.removed.contains(&remote.id) || remotes >= REMOTES_MAX {
            return;
        }
        self.counts.entry(remote.id).or_default();
        self.members.entry(remote.id).or_insert_with(|| Peer::new(&remote.urls));
    }

    /// Adds a member that this one was told of while it joins. This member asks it for streams before the log
    /// names it. So joining also works if the other members can't connect to this one.
    pub fn add_told(&mut self, told: &Contact) {
        self.add_remote(told);
        if let Some(peer) = self.members.get_mut(&told.id) {
            peer.want_streams(Monotonic::default());
            self.wake(Monotonic::default());
        }
    }

    /// Returns true if the log names the member.
    pub(super) fn is_member(&self, id: MemberId) -> bool {
        self.members.get(&id).is_some_and(|peer| !peer.is_remote)
    }

    /// Returns true if [`Peers::connected_since`] or [`Peers::traits`] may have changed since the last call.
    pub fn take_changed(&mut self) -> bool {
        std::mem::take(&mut self.has_changed)
    }

    /// Returns since when a member has been connected without interruption.
    pub fn connected_since(&self, id: MemberId) -> Option<Monotonic> {
        self.members.get(&id)?.connected_since
    }

    /// Returns what another member has said about itself.
    pub fn traits(&self, id: MemberId) -> Traits {
        self.members.get(&id).map_or_else(Traits::default, |peer| peer.traits)
    }

    /// Asks for missing streams and sends probes, as far as they are due.
    pub(super) fn dial_due(&mut self, now: Monotonic) {
        let (mut streams, mut probes) = (Vec::new(), Vec::new());
        for (id, peer) in &mut self.members {
            for (channel, stream) in &mut peer.receiving {
                if stream.connection.is_none() && stream.dial_at <= now {
                    stream.dial_at = now + Duration::from_millis(REDIAL_MILLISECONDS);
                    streams.push((*id, *channel));
                }
            }
            if !peer.is_remote && peer.probe_at <= now {
                peer.probe_at = now + Duration::from_secs(PROBE_SECONDS);
                probes.push(*id);
            }
        }
        for (from, channel) in streams {
            self.dial_stream(now, from, channel);
        }
        for id in probes {
            self.probe(now, id);
            if self.members[&id].told.is_none() {
                // Members that start together have found each other by now.
                self.note_news(id, News::Silent(id));
            }
        }
    }

    /// Returns when [`Peers::dial_due`] has something to do.
    pub(super) fn next_dial(&self) -> Option<Monotonic> {
        let due = self.members.values().flat_map(|peer| {
            let missing = peer.receiving.values().filter(|stream| stream.connection.is_none());
            missing.map(|stream| stream.dial_at).chain((!peer.is_remote).then_some(peer.probe_at))
        });
        due.min()
    }

    /// Handles a failed attempt to use a URL.
    pub(super) fn note_failure(&mut self, id: MemberId, url: &str, why: DialFailed) {
        let Some(peer) = self.members.get_mut(&id) else { return };
        peer.urls.handle_failure(url, why);
        self.report_if_gone(id);
    }

    /// Reports a member whose process has ended, once for each time that it has run.
    pub(super) fn report_if_gone(&mut self, id: MemberId) {
        let Some(peer) = self.members.get_mut(&id) else { return };
        let has_stream = peer.connected_since.is_some() || !peer.sending.is_empty();
        if !has_stream && peer.urls.are_all_refused() && std::mem::take(&mut peer.was_reached) {
            self.effects.push_back(Effect::Gone(id));
        }
    }

    /// Notes that somebody listens at this URL.
    pub(super) fn note_listener(&mut self, id: MemberId, url: &str) {
        if let Some(peer) = self.members.get_mut(&id) {
            peer.urls.refused.remove(url);
        }
    }

    /// Updates the state of a member after a stream from it was opened or closed.
    pub(super) fn note_streams(&mut self, now: Monotonic, id: MemberId) {
        let Some(peer) = self.members.get_mut(&id) else { return };
        self.has_changed = true;
        let is_heard = peer.receiving.values().any(|stream| stream.is_open);
        let was_heard = peer.connected_since.is_some();
        peer.connected_since = peer.connected_since.or(Some(now)).filter(|_| is_heard);
        peer.was_reached |= is_heard;
        if is_heard {
            self.note_news(id, News::Heard(id));
        } else if was_heard {
            self.count(id).expect("it is known").disconnections += 1;
            self.note_news(id, News::Silent(id));
        }
    }
}
