//! Members in one thread, with a simulated network between them that can fail.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::cluster::Member;
use etchd_stdx::prng::Prng;
use etchd_store::mvcc::HistoryHash;

/// An event at one end of a connection. It happens some time after its cause.
#[derive(Debug)]
enum Event {
    Connected,
    Rejected,
    Bytes(Bytes),
    Written,
    Closed,
}

/// One end of a connection: the index of the member, and the connection's id there.
type End = (usize, ConnectionId);

pub(crate) struct Network {
    pub now: Monotonic,
    pub members: Vec<PeerTransport>,
    /// The effects of each member, except for those that concern connections.
    pub reported: Vec<Vec<(Monotonic, PeerEffect)>>,
    /// The limits on unacknowledged bytes that connections were given.
    pub limits: Vec<Duration>,
    /// Members whose process does not run.
    pub stopped: BTreeSet<usize>,
    /// Sender and receiver pairs between which all traffic is silently dropped.
    pub cut: BTreeSet<(usize, usize)>,
    /// Source and destination pairs whose new connections a firewall rejects.
    pub rejected: BTreeSet<(usize, usize)>,
    /// One in this many sent parts breaks its connection. 0 means none.
    pub resets: u64,
    /// If true, the receiver of a snapshot writes to disk only when the test calls [`Network::keep`].
    pub is_disk_stuck: bool,
    /// If true, queries are recorded in `reported`, and the test responds to them.
    pub holds_responses: bool,
    /// By how much the clocks of all other members are ahead of the first one's.
    pub others_ahead: Duration,
    /// Bytes that wait to be written to disk.
    pub unkept: Vec<(ConnectionId, usize)>,
    /// The bytes of snapshots that were received.
    pub snapshots: Vec<u8>,
    /// The bytes of a snapshot that are still to be sent.
    pub database: Vec<u8>,
    /// Ends that do not read, and the bytes that wait for them in sockets.
    paused: BTreeMap<End, Vec<(End, Bytes)>>,
    other_end: BTreeMap<End, End>,
    closed: BTreeSet<End>,
    events: BTreeMap<(Monotonic, u64), (End, Event)>,
    count: u64,
    prng: Prng,
}

pub(crate) const LATENCY: Duration = Duration::from_micros(300);

pub(crate) fn url(member: usize) -> String {
    format!("http://m{member}:2380")
}

pub(crate) fn id(member: usize) -> MemberId {
    MemberId(0xa0 + member as u64)
}

pub(crate) fn contact(member: usize) -> MemberContact {
    MemberContact { id: id(member), urls: vec![url(member)] }
}

pub(crate) fn config(member: usize) -> PeerConfig {
    PeerConfig {
        member: id(member),
        cluster: 0xc1,
        version: "3.7.0".to_owned(),
        urls: vec![url(member)],
        election_timeout: Duration::from_secs(1),
        timeouts: PeerTimeouts::default(),
        avoids_leading: member == 2,
    }
}

impl Network {
    /// Creates members that know each other.
    pub(crate) fn new(members: usize, seed: u64) -> Network {
        let mut network = Network {
            now: Monotonic(1),
            members: (0..members).map(|member| PeerTransport::new(config(member))).collect(),
            reported: vec![Vec::new(); members],
            limits: Vec::new(),
            stopped: BTreeSet::new(),
            cut: BTreeSet::new(),
            rejected: BTreeSet::new(),
            resets: 0,
            is_disk_stuck: false,
            holds_responses: false,
            others_ahead: Duration::ZERO,
            unkept: Vec::new(),
            snapshots: Vec::new(),
            database: Vec::new(),
            paused: BTreeMap::new(),
            other_end: BTreeMap::new(),
            closed: BTreeSet::new(),
            events: BTreeMap::new(),
            count: 0,
            prng: Prng::new(seed),
        };
        let all: Vec<MemberContact> = (0..members).map(contact).collect();
        for peers in &mut network.members {
            peers.set_members(network.now, &all, &[]);
        }
        network
    }

    /// Lets time pass.
    pub(crate) fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        loop {
            for member in 0..self.members.len() {
                self.carry_out(member);
            }
            let timeouts = self.running().map(|member| self.members[member].next_timeout());
            let next = timeouts.chain(self.events.keys().map(|(at, _)| *at).take(1)).min();
            let Some(next) = next.filter(|next| *next <= end) else { break };
            self.now = self.now.max(next);
            for member in self.running().collect::<Vec<_>>() {
                self.members[member].handle_timeout(self.now);
            }
            while let Some(event) = self.events.first_entry().filter(|event| event.key().0 <= self.now) {
                let (end, event) = event.remove();
                self.happen(end, event);
            }
        }
        self.now = end;
    }

    fn running(&self) -> impl Iterator<Item = usize> + use<> {
        let stopped = self.stopped.clone();
        (0..self.members.len()).filter(move |member| !stopped.contains(member))
    }

    /// Ends a member's process. The kernel closes its connections.
    pub(crate) fn stop(&mut self, member: usize) {
        self.stopped.insert(member);
        let theirs: Vec<End> = self.other_end.keys().copied().filter(|end| end.0 == member).collect();
        for end in theirs {
            self.close(end);
        }
        // The connection ids continue after a restart. Otherwise the new process would receive events that
        // are meant for the old one.
        let old = std::mem::replace(&mut self.members[member], PeerTransport::new(config(member)));
        self.members[member].core.connections.last_id = old.core.connections.last_id;
    }

    pub(crate) fn start(&mut self, member: usize, members: &[MemberContact]) {
        self.stopped.remove(&member);
        self.members[member].set_members(self.now, members, &[]);
    }

    /// Returns the messages that a member received.
    pub(crate) fn delivered(&self, member: usize) -> Vec<Message> {
        let delivered = self.reported[member].iter().filter_map(|(_, effect)| match effect {
            PeerEffect::Deliver(message) => Some(message.clone()),
            _ => None,
        });
        delivered.collect()
    }

    pub(crate) fn was_reported(&self, member: usize, effect: &PeerEffect) -> bool {
        self.reported[member].iter().any(|(_, reported)| reported == effect)
    }

    fn carry_out(&mut self, member: usize) {
        while let Some(effect) = self.members[member].poll_effect(self.now) {
            match effect {
                PeerEffect::Dial { connection, url } => self.connect((member, connection), &url),
                PeerEffect::Write { connection, pieces } => {
                    self.write((member, connection), &pieces.concat().into())
                }
                PeerEffect::Close(connection) => self.close((member, connection)),
                PeerEffect::LimitUnacknowledged(_, time) => self.limits.push(time),
                PeerEffect::Pause(connection) => drop(self.paused.insert((member, connection), Vec::new())),
                PeerEffect::Resume(connection) => {
                    let waiting = self.paused.remove(&(member, connection)).expect("it was paused");
                    waiting.iter().for_each(|(from, bytes)| self.write(*from, bytes));
                }
                PeerEffect::Requested { request, query } if !self.holds_responses => {
                    self.respond(member, request, &query);
                }
                PeerEffect::Probed(probe) => {
                    let own = self.clock(member);
                    self.members[member].compare_clock(self.now, probe, own);
                }
                PeerEffect::Snapshot(SnapshotEvent::Wanted(to)) => {
                    let part = self.database.split_off(self.database.len().saturating_sub(50_000));
                    self.members[member].send_snapshot_part(to, &part.into());
                }
                PeerEffect::Snapshot(SnapshotEvent::Part { connection, bytes }) => {
                    self.snapshots.extend_from_slice(&bytes);
                    self.unkept.push((connection, bytes.len()));
                    if !self.is_disk_stuck {
                        self.keep(member);
                    }
                }
                PeerEffect::Snapshot(SnapshotEvent::Ends(connection)) => {
                    self.members[member].respond_to_snapshot(self.now, connection, Ok(()));
                }
                reported => self.reported[member].push((self.now, reported)),
            }
        }
    }

    /// Reports that the disk has written everything that was received of a snapshot.
    pub(crate) fn keep(&mut self, member: usize) {
        for (connection, bytes) in std::mem::take(&mut self.unkept) {
            self.members[member].handle_snapshot_part_written(self.now, connection, bytes);
        }
    }

    pub(crate) fn respond(&mut self, member: usize, request: PeerRequest, query: &PeerQuery) {
        let response = self.reply(member, query);
        self.members[member].respond(self.now, request, &response);
    }

    fn clock(&self, member: usize) -> Duration {
        Duration::from_nanos(self.now.0) + if member == 0 { Duration::ZERO } else { self.others_ahead }
    }

    fn reply(&self, member: usize, query: &PeerQuery) -> PeerResponse {
        let listed = Member { id: id(member).0, peer_urls: vec![url(member)], ..Member::default() };
        match query {
            PeerQuery::Confirming(_, query) => self.reply(member, query),
            PeerQuery::Clock => PeerResponse::Clock(self.clock(member)),
            PeerQuery::Members | PeerQuery::Promote { .. } => PeerResponse::Members(vec![listed]),
            PeerQuery::Versions => PeerResponse::ClusterVersion(None),
            PeerQuery::IsDowngradeEnabled => PeerResponse::IsDowngradeEnabled(false),
            PeerQuery::HashKv { revision } => PeerResponse::HashKv {
                present: 9,
                hash: HistoryHash { revision: *revision, compact_revision: -1, hash: 7 },
            },
            PeerQuery::RenewLease(lease) => PeerResponse::LeaseRenewed { lease: *lease, ttl_seconds: 60 },
            PeerQuery::LeaseTimeToLive { lease, with_keys } => PeerResponse::LeaseTimeToLive {
                lease: *lease,
                ttl_seconds: 5,
                granted_ttl_seconds: 60,
                keys: if *with_keys { vec![Bytes::from_static(b"k")] } else { vec![] },
            },
        }
    }

    fn schedule(&mut self, delay: Duration, end: End, event: Event) {
        self.count += 1;
        self.events.insert((self.now + delay, self.count), (end, event));
    }

    fn connect(&mut self, from: End, url: &str) {
        let to = (0..self.members.len()).find(|member| url == self::url(*member));
        match to.filter(|to| !self.stopped.contains(to) && !self.rejected.contains(&(from.0, *to))) {
            None => self.schedule(LATENCY, from, Event::Rejected),
            Some(to) if self.cut.contains(&(from.0, to)) || self.cut.contains(&(to, from.0)) => {}
            Some(to) => {
                let accepted = (to, self.members[to].handle_accepted(self.now));
                self.other_end.extend([(from, accepted), (accepted, from)]);
                self.schedule(LATENCY, from, Event::Connected);
            }
        }
    }

    fn write(&mut self, from: End, bytes: &Bytes) {
        let Some(to) = self.other_end.get(&from).copied() else { return };
        if let Some(waiting) = self.paused.get_mut(&to) {
            return waiting.push((from, bytes.clone()));
        }
        if self.resets > 0 && self.prng.below(self.resets) == 0 {
            self.schedule(LATENCY, from, Event::Closed);
            return self.close(from);
        }
        if self.cut.contains(&(from.0, to.0)) {
        } else if self.closed.contains(&to) {
            return self.schedule(LATENCY, from, Event::Closed);
        } else {
            let cut = self.prng.below(bytes.len() as u64) as usize;
            self.schedule(LATENCY, to, Event::Bytes(bytes.slice(..cut)));
            self.schedule(LATENCY, to, Event::Bytes(bytes.slice(cut..)));
        }
        self.schedule(LATENCY / 3, from, Event::Written);
    }

    fn close(&mut self, end: End) {
        if let Some(other) = self.other_end.get(&end).copied()
            && self.closed.insert(end)
            && !self.cut.contains(&(end.0, other.0))
        {
            self.schedule(LATENCY, other, Event::Closed);
        }
    }

    fn happen(&mut self, end: End, event: Event) {
        let (member, connection) = end;
        if self.stopped.contains(&member) {
            return;
        }
        let now = self.now;
        let peers = &mut self.members[member];
        match event {
            Event::Connected => peers.handle_connected(now, connection),
            Event::Rejected => peers.handle_dial_failed(now, connection, DialFailed::ConnectionRefused),
            Event::Bytes(bytes) => peers.handle_bytes(now, connection, &bytes),
            Event::Written => peers.handle_written(now, connection),
            Event::Closed => peers.handle_closed(now, connection),
        }
    }
}
