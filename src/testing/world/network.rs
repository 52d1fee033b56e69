//! The network between clients and members, and between members. Each link has two directions with separate
//! delays, and may be cut, reset or rejected. Links between members also have a bandwidth.
//!
//! The two ends of a link learn that it is closed at different times. Lost data is never retransmitted. A
//! half-open connection therefore looks as it does to a real socket: nothing arrives until one side times out, or
//! until a reset arrives.

use std::collections::VecDeque;

use super::machine::SimProcess;
use super::streams::StreamEndCause;
use super::{FIRST, FOREVER, MILLI, RunPhase, SECOND, World, WorldEvent};
use crate::history::SimTime;
use etchd_consensus::peers::DialFailed;
use etchd_platform::io::{CloseCause, Completion, ConnId, ReceivedBytes};
use etchd_stdx::prng::Prng;
use etchd_stdx::slab::{Slab, SlabKey};

/// The largest number of bytes in one receive, which is the size of the ring's buffers.
const RECEIVE_BYTES_MAX: usize = 16 * 1024;
/// The number of small segments at the beginning of a send. The rest goes in larger ones, because long responses
/// would otherwise take too long.
const SMALL_SEGMENTS_MAX: usize = 8;
/// The payload of a TCP segment on an Ethernet.
const ETHERNET_BYTES: usize = 1_448;
/// The end of a link that opened the connection, and the end that accepted it.
const DIALLER: usize = 0;
const DIALLED: usize = 1;

/// All links of a run.
#[derive(Default)]
pub(super) struct SimNetwork {
    links: Vec<SimLink>,
    /// All connection requests are rejected before this time.
    refuse_connections_until: SimTime,
    /// True if rejected connection requests are silently dropped.
    silently: bool,
    /// One-way partitions between members, as `(from, to, until)`.
    cuts: Vec<(usize, usize, SimTime)>,
    /// Members that are partitioned from their clients.
    unreachable: Vec<usize>,
}

/// The URL at which a member listens for the others.
pub(super) fn peer_url(member: usize) -> String {
    format!("http://member{member}:2380")
}

/// How one direction of a link cuts its data into segments.
#[derive(Clone, Copy, Debug, Default)]
enum Segmentation {
    #[default]
    Whole,
    Ethernet,
    Small,
}

/// One direction of a link.
#[derive(Default)]
struct LinkPipe {
    bytes: VecDeque<u8>,
    /// The segments in flight: when each of them arrives, and its length.
    segments: VecDeque<(SimTime, usize)>,
    /// True if the next arrival is scheduled.
    is_scheduled: bool,
    /// The maximum random delay of a segment, and the fixed latency on top of it.
    delay: SimTime,
    latency: SimTime,
    /// Bytes per second; `None` for no limit.
    bandwidth: Option<u64>,
    /// When the last byte queued so far will have been transmitted.
    busy_until: SimTime,
    cut: Segmentation,
    /// Nothing arrives any more, and the sender does not know it.
    is_lost: bool,
    /// Nothing arrives before this time. The path is down, and TCP sends the data again afterwards.
    stuck_until: SimTime,
    /// The connection is reset after this many more bytes.
    reset_after: Option<usize>,
    /// True if the sender has closed this direction.
    is_closed: bool,
}

impl LinkPipe {
    /// Queues bytes as TCP segments with random arrival times. Returns true if a planned connection reset drops some of
    /// the bytes.
    fn send(&mut self, bytes: &[u8], now: SimTime, prng: &mut Prng) -> bool {
        let passed = self.reset_after.map_or(bytes.len(), |left| left.min(bytes.len()));
        let is_reset = self.reset_after.is_some_and(|left| left < bytes.len());
        self.reset_after = self.reset_after.map(|left| left - passed);
        let mut rest = &bytes[..passed];
        let mut count = 0;
        while !rest.is_empty() {
            let length = match self.cut {
                Segmentation::Whole => rest.len(),
                Segmentation::Ethernet => ETHERNET_BYTES,
                Segmentation::Small if count < SMALL_SEGMENTS_MAX => 1 + prng.below(64) as usize,
                Segmentation::Small => 1 + prng.below(16_384) as usize,
            };
            let (segment, after) = rest.split_at(length.min(rest.len()));
            let last = self.segments.back().map_or(0, |(at, _)| *at);
            let sending = self.bandwidth.map_or(0, |bandwidth| segment.len() as u64 * SECOND / bandwidth);
            self.busy_until = self.busy_until.max(now) + sending;
            let arrival =
                (self.busy_until + self.latency + super::delay(prng, MILLI / 20, self.delay)).max(last);
            self.bytes.extend(segment);
            self.segments.push_back((arrival, segment.len()));
            rest = after;
            count += 1;
        }
        is_reset
    }

    /// When the next bytes, or the end of the data, can be read; `None` if nothing will arrive.
    fn next_arrival(&self, now: SimTime) -> Option<SimTime> {
        let at = self.segments.front().map(|(at, _)| *at).or(self.is_closed.then_some(now))?;
        (!self.is_lost).then_some(at.max(self.stuck_until).max(now))
    }

    /// Takes the bytes that have arrived, up to `bytes_max`.
    fn take(&mut self, now: SimTime, bytes_max: usize) -> Vec<u8> {
        let mut length = 0;
        while let Some((at, segment)) = self.segments.front_mut() {
            let part = (*segment).min(bytes_max - length);
            if *at > now || part == 0 {
                break;
            }
            length += part;
            *segment -= part;
            if *segment == 0 {
                self.segments.pop_front();
            }
        }
        // Copying slices is much faster than iterating over single bytes.
        let (first, second) = self.bytes.as_slices();
        let split = length.min(first.len());
        let taken = [&first[..split], &second[..length - split]].concat();
        self.bytes.drain(..length);
        taken
    }

    fn clear(&mut self) {
        self.bytes.clear();
        self.segments.clear();
    }
}

/// One link. Its number is never used again.
struct SimLink {
    ends: [LinkEnd; 2],
}

/// The owner of one end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LinkOwner {
    Client(usize),
    Member(SimProcess),
}

struct LinkEnd {
    owner: LinkOwner,
    /// The data that this end sends to the other one.
    out: LinkPipe,
    /// The connection of a member; `None` before the member adopted it and after it closed it.
    conn: Option<SlabKey>,
    /// The core that adopted the connection.
    core: usize,
    /// True while a send of the member does not fit into the socket's buffer.
    sending: bool,
    sent_scheduled: bool,
    paused: bool,
    /// This end reads nothing before this time.
    reads_from: SimTime,
    /// The link breaks at this end if bytes that it sends do not arrive within this time.
    unacknowledged_max: Option<SimTime>,
    /// True if the member knows that no more data will arrive.
    is_reported: bool,
    /// True if this end was closed or abandoned, or if its process has ended.
    is_gone: bool,
}

impl LinkEnd {
    fn new(owner: LinkOwner, out: LinkPipe) -> LinkEnd {
        LinkEnd {
            owner,
            out,
            conn: None,
            core: FIRST,
            sending: false,
            sent_scheduled: false,
            paused: false,
            reads_from: 0,
            unacknowledged_max: None,
            is_reported: false,
            is_gone: false,
        }
    }
}

/// A fault of a link.
#[derive(Clone, Copy, Debug)]
pub(super) enum LinkFault {
    /// One side closes the connection.
    Close,
    /// The connection is reset in the middle of the next send of one side.
    Reset,
    /// The connection becomes half-open, in one direction or in both.
    Lose,
    /// The path is down for a while.
    Stick,
}

/// One end of an established link that no core has adopted yet.
#[derive(Debug)]
pub(super) struct SimSocket(usize, usize);

impl SimNetwork {
    /// The client that opened a link.
    pub(super) fn client(&self, link: usize) -> usize {
        match self.links[link].ends[DIALLER].owner {
            LinkOwner::Client(client) => client,
            LinkOwner::Member(_) => unreachable!("only links of clients are asked for it"),
        }
    }

    /// The number of the member process that a client's link leads to. Each start of any member gets a new number.
    pub(super) fn life(&self, link: usize) -> usize {
        match self.links[link].ends[DIALLED].owner {
            LinkOwner::Member(process) => process.life,
            LinkOwner::Client(_) => unreachable!("nobody dials clients"),
        }
    }

    /// True if a partition blocks traffic from machine `from` to machine `to` at `now`.
    pub(super) fn is_cut(&self, from: usize, to: usize, now: SimTime) -> bool {
        self.cuts.iter().any(|(a, b, until)| (*a, *b) == (from, to) && *until > now)
    }
}

impl World {
    /// The number of connections that a core has adopted.
    pub(super) fn connections_of(&self, member: usize, core: usize) -> usize {
        let connections = self.machines[member].connections.iter();
        connections.filter(|(_, (link, end))| self.network.links[*link].ends[*end].core == core).count()
    }

    /// Creates a link to `member` with random delays and segmentation, schedules its connection request, and
    /// returns its number.
    fn new_link(&mut self, dialler: LinkOwner, member: usize) -> usize {
        let link = self.network.links.len();
        let most = self.plan.network_delay;
        let mut pipe = || LinkPipe {
            delay: MILLI / 20 + self.prng.below(most),
            cut: [Segmentation::Whole, Segmentation::Ethernet, Segmentation::Small]
                [self.prng.below(3) as usize],
            ..LinkPipe::default()
        };
        let (mut there, back) = (pipe(), pipe());
        let may_send_state = matches!(dialler, LinkOwner::Member(_)) && self.plan.has_short_log();
        if may_send_state && self.phase == RunPhase::Faults && self.prng.chance(1, 20) {
            // If a member uses this link to send a snapshot, the reset comes in the middle of the database.
            there.reset_after = Some(self.prng.below(200_000) as usize);
        }
        let delay = super::delay(&mut self.prng, MILLI / 20, there.delay);
        let dialled = LinkOwner::Member(SimProcess { member, life: self.machines[member].life });
        let ends = [LinkEnd::new(dialler, there), LinkEnd::new(dialled, back)];
        self.network.links.push(SimLink { ends });
        self.apply_bandwidth_and_latency(link);
        self.after(delay + self.network.links[link].ends[DIALLER].out.latency, WorldEvent::Connect { link });
        link
    }

    /// Applies the current bandwidth and latency to a link between members.
    fn apply_bandwidth_and_latency(&mut self, link: usize) {
        let ends = &mut self.network.links[link].ends;
        let (LinkOwner::Member(a), LinkOwner::Member(b)) = (ends[DIALLER].owner, ends[DIALLED].owner) else {
            return;
        };
        for (end, [from, to]) in ends.iter_mut().zip([[a.member, b.member], [b.member, a.member]]) {
            end.out.bandwidth = Some(self.plan.bandwidth_between([from, to], self.phase));
            end.out.latency = self.plan.conditions.latency(from, to);
        }
    }

    /// Starts a client's connection to a random member, and returns the link. It is established later, if that
    /// member serves by then.
    pub(super) fn dial(&mut self, client: usize) -> usize {
        let mut member = self.prng.below(self.machines.len() as u64) as usize;
        // In a steady run connections stay open, so no client would otherwise reach a learner, which joins later.
        let tries_learner = self.plan.is_steady && self.plan.operation == super::TestedFeature::LearnersServe;
        if tries_learner && client % 2 == 1 && self.phase == RunPhase::Faults {
            member = self.plan.members;
        }
        while self.phase == RunPhase::Rest && self.machines[member].is_faulty {
            member = (member + 1) % self.machines.len();
        }
        self.new_link(LinkOwner::Client(client), member)
    }

    /// Begins a link from a member to another one.
    pub(super) fn new_member_link(&mut self, from: SimProcess, to: usize) -> usize {
        self.new_link(LinkOwner::Member(from), to)
    }

    /// Resets the links that other members have opened to this one.
    pub(super) fn reset_links_to(&mut self, member: usize) {
        let open: Vec<usize> = self.machines[member]
            .connections
            .iter()
            .filter(|(_, (_, end))| *end == DIALLED)
            .map(|(_, (link, _))| *link)
            .collect();
        for link in open {
            if let LinkOwner::Member(_) = self.network.links[link].ends[DIALLER].owner {
                self.reset_link(link);
            }
        }
    }

    /// Handles the arrival of a connection request. A partition drops it. A firewall, a proxy, a fault or a member that
    /// does not serve rejects it. Otherwise the member's first core gets the socket.
    pub(super) fn connect(&mut self, link: usize) {
        let [dialler, dialled] = &self.network.links[link].ends;
        let (LinkOwner::Member(process), is_over) = (dialled.owner, dialler.is_gone) else {
            unreachable!("nobody dials clients")
        };
        let machine = &self.machines[process.member];
        let (is_served, is_cut) = match dialler.owner {
            LinkOwner::Client(_) => (machine.serving, self.network.unreachable.contains(&process.member)),
            LinkOwner::Member(SimProcess { member, .. }) => {
                let cut = |from, to| self.network.is_cut(from, to, self.now);
                (true, cut(member, process.member) || cut(process.member, member))
            }
        };
        if is_over || is_cut {
            return;
        }
        if matches!(dialler.owner, LinkOwner::Member(from) if self.is_dial_blocked(from.member, process.member))
        {
            self.counts.dials_barred += 1;
            return self.reject(link);
        }
        if self.network.refuse_connections_until > self.now {
            self.counts.dials_refused += 1;
            if !self.network.silently {
                self.reject(link);
            }
            return;
        }
        if !is_served || !machine.is_running_process(process) {
            return self.reject(link);
        }
        // The listener for members is the first one, if the member has one.
        let is_guest =
            matches!(dialler.owner, LinkOwner::Client(client) if self.plan.guest() == Some(client));
        let listener = match dialler.owner {
            LinkOwner::Client(_) => self.plan.client_listener() + usize::from(is_guest),
            LinkOwner::Member(_) => 0,
        };
        if let LinkOwner::Member(_) = dialler.owner {
            let delay = dialled.out.latency + self.delay(MILLI / 20, self.plan.network_delay);
            self.after(delay, WorldEvent::DialEnds { link, result: Ok(()) });
        }
        self.notify(process, FIRST, Completion::Incoming { socket: SimSocket(link, DIALLED), listener });
    }

    /// Makes a connection attempt fail at the side that opened it, as with "connection refused".
    fn reject(&mut self, link: usize) {
        match self.network.links[link].ends[DIALLER].owner {
            LinkOwner::Client(_) => self.notice_break(link, DIALLER),
            LinkOwner::Member(_) => self.dial_ends(link, Err(DialFailed::ConnectionRefused)),
        }
    }

    /// Reports the result of a connection attempt to the member that made it, unless the attempt has already ended.
    pub(super) fn dial_ends(&mut self, link: usize, result: Result<(), DialFailed>) {
        let LinkOwner::Member(process) = self.network.links[link].ends[DIALLER].owner else { return };
        let Some(token) = self.take_dial(process, link) else { return };
        let state = &mut self.network.links[link];
        if result.is_err() {
            state.ends[DIALLER].is_gone = true;
            state.ends[DIALLER].out.is_closed = true;
            self.schedule_arrival(link, DIALLED);
        }
        let result = result.map(|()| SimSocket(link, DIALLER)).map_err(Into::into);
        self.notify(process, FIRST, Completion::Dialled { token, result });
    }

    /// Makes a core of a member the owner of an established socket, starts delivering its data, and returns the
    /// connection's ID.
    pub(super) fn adopt(&mut self, SimSocket(link, end): SimSocket, member: usize, core: usize) -> ConnId {
        let conn = self.machines[member].connections.insert((link, end));
        let state = &mut self.network.links[link];
        (state.ends[end].core, state.ends[end].conn) = (core, Some(conn));
        let is_over = state.ends[1 - end].is_gone;
        self.trace_event(2, &conn.to_u64().to_le_bytes());
        if is_over {
            // The other side abandoned the connection before it was adopted.
            self.report_end(link, end, CloseCause::EndOfStream);
        }
        self.schedule_arrival(link, end);
        ConnId(conn)
    }

    /// Rejects all connections for a while.
    pub(super) fn refuse_connections(&mut self) {
        self.network.silently = self.prng.chance(1, 2);
        self.network.refuse_connections_until = self.now + self.delay(100 * MILLI, 4 * SECOND);
    }

    /// Separates some members from the others for a while, in one direction or in both.
    pub(super) fn partition_members(&mut self) {
        self.counts.partitions += 1;
        let members = self.machines.len();
        // In most cases the leader is isolated.
        let side = match self.prng.below(3) {
            0 => 1 + self.prng.below((1 << members) - 2),
            _ => 1 << self.leader,
        };
        // Sometimes one member still reaches both sides.
        let has_bridge = self.plan.has_bridges && self.prng.chance(1, 4);
        let bridge = if has_bridge { self.prng.below(members as u64) as usize } else { members };
        // Half of the partitions are one-way (see `cut`).
        let direction = self.prng.below(4);
        let until = self.now + self.delay(300 * MILLI, 8 * SECOND);
        let (inside, outside): (Vec<usize>, Vec<usize>) =
            (0..members).filter(|member| *member != bridge).partition(|member| side >> member & 1 == 1);
        self.cut(&inside, &outside, direction, until);
    }

    /// Partitions one member from all others until a time. `direction` 0 cuts what it sends, 1 what it receives,
    /// and any other number both.
    pub(super) fn cut_off(&mut self, member: usize, direction: u64, until: SimTime) {
        let others: Vec<usize> = (0..self.machines.len()).filter(|other| *other != member).collect();
        self.cut(&[member], &others, direction, until);
    }

    /// Partitions a member from its clients until the network is healed.
    pub(super) fn cut_off_clients(&mut self, member: usize) {
        self.network.unreachable.push(member);
        let dialled = LinkOwner::Member(SimProcess { member, life: self.machines[member].life });
        for SimLink { ends } in
            self.network.links.iter_mut().filter(|link| link.ends[DIALLED].owner == dialled)
        {
            ends.iter_mut().for_each(|end| end.out.stuck_until = FOREVER);
        }
    }

    /// Partitions two groups of members until the time `until`. `direction` 0 blocks traffic from `inside` to
    /// `outside`, 1 the reverse, and any other number both.
    fn cut(&mut self, inside: &[usize], outside: &[usize], direction: u64, until: SimTime) {
        for inside in inside.iter().copied() {
            for outside in outside.iter().copied() {
                if direction != 1 {
                    self.network.cuts.push((inside, outside, until));
                }
                if direction != 0 {
                    self.network.cuts.push((outside, inside, until));
                }
            }
        }
        let SimNetwork { links, cuts, .. } = &mut self.network;
        for SimLink { ends } in links {
            let (LinkOwner::Member(a), LinkOwner::Member(b)) = (ends[DIALLER].owner, ends[DIALLED].owner)
            else {
                continue;
            };
            for (from, to, end) in [(a.member, b.member, DIALLER), (b.member, a.member, DIALLED)] {
                if cuts.contains(&(from, to, until)) {
                    ends[end].out.stuck_until = ends[end].out.stuck_until.max(until);
                }
            }
        }
    }

    /// The member process at one end of a link, and its connection. `None` for a client, an ended process, or a
    /// connection that is not adopted or is closed.
    fn conn_of(&self, link: usize, end: usize) -> Option<(SimProcess, SlabKey)> {
        let state = &self.network.links[link].ends[end];
        let LinkOwner::Member(process) = state.owner else { return None };
        Some((process, state.conn.filter(|_| self.machines[process.member].is_running_process(process))?))
    }

    /// Queues a client's bytes on its link, and schedules their arrival at the member.
    pub(super) fn client_sends(&mut self, link: usize, bytes: &[u8]) {
        let end = &mut self.network.links[link].ends[DIALLER];
        if end.is_gone || bytes.is_empty() {
            return;
        }
        if end.out.send(bytes, self.now, &mut self.prng) {
            self.reset_soon(link);
        }
        self.schedule_arrival(link, DIALLED);
    }

    /// Schedules a reset of the link after a network delay.
    fn reset_soon(&mut self, link: usize) {
        self.counts.resets += 1;
        let delay = self.delay(MILLI / 20, self.plan.network_delay);
        self.after(delay, WorldEvent::Reset { link });
    }

    /// Schedules the next delivery of data to this `end` of a link, unless one is already scheduled or that end is not
    /// reading.
    fn schedule_arrival(&mut self, link: usize, end: usize) {
        let now = self.now;
        let ends = &mut self.network.links[link].ends;
        let to = &ends[end];
        let is_deaf = to.is_gone || to.is_reported || to.paused;
        let is_waiting = matches!(to.owner, LinkOwner::Member(_)) && to.conn.is_none();
        let reads_from = to.reads_from;
        let pipe = &mut ends[1 - end].out;
        if pipe.is_scheduled || is_deaf || is_waiting {
            return;
        }
        let Some(at) = pipe.next_arrival(now) else { return };
        pipe.is_scheduled = true;
        self.at(at.max(reads_from), WorldEvent::Arrival { link, end });
    }

    /// Delivers the bytes that are due, or the end of the stream, to one end of a link if it is reading. Schedules
    /// the next arrival.
    pub(super) fn deliver_arrived_bytes(&mut self, link: usize, end: usize) {
        let (now, adopted) = (self.now, self.conn_of(link, end));
        let ends = &mut self.network.links[link].ends;
        let to = &ends[end];
        let is_waiting = matches!(to.owner, LinkOwner::Member(_)) && adopted.is_none();
        let is_deaf = to.is_gone || to.is_reported || to.paused || is_waiting;
        let (owner, reads_from) = (to.owner, to.reads_from);
        let pipe = &mut ends[1 - end].out;
        pipe.is_scheduled = false;
        if is_deaf || pipe.next_arrival(now).is_none_or(|at| at.max(reads_from) > now) {
            return self.schedule_arrival(link, end);
        }
        match owner {
            LinkOwner::Client(_) => {
                let bytes = pipe.take(now, 64 << 10);
                if bytes.is_empty() {
                    return self.notice_break(link, end);
                }
                self.schedule_send_completion(link, 1 - end);
                self.client_receives(link, &bytes);
            }
            LinkOwner::Member(_) => {
                let bytes = pipe.take(now, RECEIVE_BYTES_MAX);
                let (process, conn) = adopted.expect("looked at above");
                if bytes.is_empty() {
                    return self.report_end(link, end, CloseCause::EndOfStream);
                }
                self.schedule_send_completion(link, 1 - end);
                self.trace_event(3, &bytes);
                self.machines[process.member].received_at = now;
                let (core, bytes) = (self.network.links[link].ends[end].core, ReceivedBytes::copied(&bytes));
                self.notify(process, core, Completion::Received { conn: ConnId(conn), bytes });
            }
        }
        self.schedule_arrival(link, end);
    }

    /// Queues a member's bytes on a connection, and schedules their arrival and the send's completion. A closed or
    /// unreachable other end may break the connection instead.
    pub(super) fn member_sends(&mut self, member: usize, conn: SlabKey, bytes: &[u8]) {
        let Some((link, end)) = self.machines[member].connections.get(conn).copied() else { return };
        self.trace_event(4, bytes);
        let now = self.now;
        let ends = &mut self.network.links[link].ends;
        assert!(!ends[end].sending, "one send at a time for each connection");
        ends[end].sending = true;
        let LinkEnd { out, unacknowledged_max, .. } = &mut ends[end];
        if let Some(time) = unacknowledged_max.take_if(|time| out.is_lost || out.stuck_until > now + *time) {
            self.after(time, WorldEvent::Broken { link, end });
        }
        let ends = &mut self.network.links[link].ends;
        if ends[1 - end].is_gone && !ends[end].out.is_lost {
            // The other side is gone: the socket takes the bytes, and a reset comes back.
            let delay = self.delay(MILLI / 20, self.plan.network_delay);
            self.after(delay, WorldEvent::Reset { link });
        } else if ends[end].out.send(bytes, now, &mut self.prng) {
            self.reset_soon(link);
        }
        self.schedule_send_completion(link, end);
        self.schedule_arrival(link, 1 - end);
    }

    /// Schedules the completion of this end's pending send, if its unread bytes now fit into the socket's buffer.
    fn schedule_send_completion(&mut self, link: usize, end: usize) {
        let state = &mut self.network.links[link].ends[end];
        let has_space = state.out.bytes.len() <= self.plan.socket_bytes;
        if state.sending && has_space && !std::mem::replace(&mut state.sent_scheduled, true) {
            let delay = self.delay(MILLI / 100, MILLI / 5);
            self.after(delay, WorldEvent::Sent { link, end });
        }
    }

    /// Reports the completion of this end's pending send to its member.
    pub(super) fn complete_send(&mut self, link: usize, end: usize) {
        self.network.links[link].ends[end].sent_scheduled = false;
        let Some((process, conn)) = self.conn_of(link, end) else { return };
        let state = &mut self.network.links[link].ends[end];
        let core = state.core;
        if std::mem::take(&mut state.sending) {
            self.notify(process, core, Completion::Sent { conn: ConnId(conn) });
        }
    }

    /// Stops reading a client's connection for a while.
    pub(super) fn stop_reading(&mut self, link: usize, time: SimTime) {
        self.network.links[link].ends[DIALLER].reads_from = self.now + time;
    }

    /// Makes this `end` of a link notice that the connection is broken. A member gets a failed receive. A client loses
    /// the connection and the data in flight to it.
    pub(super) fn notice_break(&mut self, link: usize, end: usize) {
        let ends = &mut self.network.links[link].ends;
        if let LinkOwner::Member(_) = ends[end].owner {
            let error = std::io::Error::from(std::io::ErrorKind::ConnectionReset);
            return self.report_end(link, end, CloseCause::ReceiveFailed(error));
        }
        if std::mem::replace(&mut ends[end].is_gone, true) {
            return;
        }
        if !ends[1 - end].out.is_lost {
            ends[1 - end].out.clear();
            self.schedule_send_completion(link, 1 - end);
        }
        self.trace_event(5, &(link as u64).to_le_bytes());
        self.handle_lost_connection(link);
    }

    /// Notifies a member that the link is broken, or that the other end will send no more.
    fn report_end(&mut self, link: usize, end: usize, cause: CloseCause) {
        let Some((process, conn)) = self.conn_of(link, end) else { return };
        let state = &mut self.network.links[link].ends[end];
        let (at_end, core) = (matches!(cause, CloseCause::EndOfStream), state.core);
        // After a reset, the end of the data is not reported any more. After the end of the data, a reset
        // still is.
        if !std::mem::replace(&mut state.is_reported, true) || !at_end {
            self.notify(process, core, Completion::Closed { conn: ConnId(conn), cause });
        }
    }

    /// Resets a link at both ends. Data in flight is lost. A member sees a failed receive or, at random while it
    /// is sending, a failed send.
    pub(super) fn reset_link(&mut self, link: usize) {
        for end in [DIALLED, DIALLER] {
            let LinkOwner::Member(_) = self.network.links[link].ends[end].owner else {
                self.notice_break(link, end);
                continue;
            };
            let error = std::io::Error::from(std::io::ErrorKind::ConnectionReset);
            let in_send = self.network.links[link].ends[end].sending && self.prng.chance(1, 2);
            let cause =
                if in_send { CloseCause::SendFailed(error) } else { CloseCause::ReceiveFailed(error) };
            self.report_end(link, end, cause);
            let ends = &mut self.network.links[link].ends;
            ends[1 - end].out.clear();
            if in_send {
                ends[end].sending = false;
            }
            self.schedule_send_completion(link, 1 - end);
        }
    }

    /// Ends a client's connection: with a reset if `abort`, and otherwise with a close after its last data. If that
    /// direction loses all packets, the member notices only after a timeout.
    pub(super) fn hang_up(&mut self, link: usize, abort: bool) {
        let end = &mut self.network.links[link].ends[DIALLER];
        if end.is_gone {
            return;
        }
        if end.out.is_lost {
            // The member notices only by its own timeout.
            let delay = self.delay(SECOND, 20 * SECOND);
            self.after(delay, WorldEvent::Reset { link });
            self.notice_break(link, DIALLER);
        } else if abort {
            self.reset_link(link);
        } else {
            end.out.is_closed = true;
            self.notice_break(link, DIALLER);
            self.schedule_arrival(link, DIALLED);
        }
    }

    /// The open links of either the clients or the members among themselves. Which group is picked at random.
    fn links_in_use(&mut self) -> Vec<usize> {
        let of_clients = || self.clients.iter().filter_map(|client| client.link).collect();
        if !self.plan.has_peers() || self.prng.chance(1, 2) {
            return of_clients();
        }
        let is_used = |link: &usize| {
            let ends = &self.network.links[*link].ends;
            ends.iter().all(|end| end.conn.is_some() && matches!(end.owner, LinkOwner::Member(_)))
        };
        (0..self.network.links.len()).filter(is_used).collect()
    }

    /// Injects `fault` into a random open link.
    pub(super) fn inject_link_fault(&mut self, fault: LinkFault) {
        let open = self.links_in_use();
        if open.is_empty() {
            return;
        }
        let link = open[self.prng.below(open.len() as u64) as usize];
        // 0 is the direction from the dialler, 1 the direction to it, and 2 both. A reset needs only one.
        let direction = self.prng.below(3) as usize;
        let ends = &mut self.network.links[link].ends;
        match fault {
            LinkFault::Close => {
                self.counts.cuts_of_links += 1;
                let abort = self.prng.chance(1, 2);
                match ends[DIALLER].owner {
                    LinkOwner::Client(_) => self.hang_up(link, abort),
                    LinkOwner::Member(_) => self.reset_link(link),
                }
            }
            LinkFault::Reset => {
                let most = [20, 400, 40_000][self.prng.below(3) as usize];
                let bytes = self.prng.below(most) as usize;
                ends[direction % 2].out.reset_after.get_or_insert(bytes);
            }
            LinkFault::Lose => {
                self.counts.half_open += 1;
                ends[DIALLER].out.is_lost |= direction != 1;
                ends[DIALLED].out.is_lost |= direction != 0;
            }
            LinkFault::Stick => {
                self.counts.stuck += 1;
                let until = self.now + self.delay(50 * MILLI, 5 * SECOND);
                let everybody = self.prng.chance(1, 3);
                let links = if everybody { open } else { vec![link] };
                for link in links {
                    for (end, but) in [(DIALLER, 1), (DIALLED, 0)] {
                        if direction != but {
                            self.network.links[link].ends[end].out.stuck_until = until;
                        }
                    }
                }
            }
        }
    }

    /// Heals the network. Links that have lost data are reset.
    pub(super) fn heal_network(&mut self) {
        self.network.refuse_connections_until = 0;
        self.network.cuts.clear();
        self.network.unreachable.clear();
        for link in 0..self.network.links.len() {
            let ends = &mut self.network.links[link].ends;
            let is_lost = ends.iter().any(|end| end.out.is_lost);
            for end in ends.iter_mut() {
                end.out.reset_after = None;
                end.out.is_lost = false;
                end.out.stuck_until = 0;
            }
            self.apply_bandwidth_and_latency(link);
            if is_lost {
                self.reset_link(link);
            }
            // Data that was to arrive after the fault arrives now.
            [DIALLER, DIALLED].into_iter().for_each(|end| self.deliver_arrived_bytes(link, end));
        }
    }

    /// Pauses or resumes receiving on a member's connection.
    pub(super) fn set_receive_paused(&mut self, member: usize, conn: SlabKey, paused: bool) {
        let Some((link, end)) = self.machines[member].connections.get(conn).copied() else { return };
        self.network.links[link].ends[end].paused = paused;
        self.schedule_arrival(link, end);
    }

    /// Makes a member's connection break if sent bytes do not arrive within `time`, like `TCP_USER_TIMEOUT`.
    pub(super) fn limit_unacknowledged(&mut self, member: usize, conn: SlabKey, time: SimTime) {
        if let Some((link, end)) = self.machines[member].connections.get(conn).copied() {
            self.network.links[link].ends[end].unacknowledged_max = Some(time);
        }
    }

    /// The address of the client at the other end of a member's connection. `None` if another member is
    /// there.
    pub(super) fn client_address(&self, member: usize, conn: SlabKey) -> Option<[u8; 4]> {
        let (link, _) = self.machines[member].connections.get(conn)?;
        let LinkOwner::Client(client) = self.network.links[*link].ends[DIALLER].owner else { return None };
        Some([10, 0, 0, self.plan.address_of(client, self.injected_bug)])
    }

    /// Closes a member's connection, and drops its pending completions. The other end sees the end of the stream after
    /// the data in flight.
    pub(super) fn member_closes(&mut self, member: usize, conn: SlabKey) {
        let machine = &mut self.machines[member];
        let Some((link, end)) = machine.connections.remove(conn) else { return };
        let ends = &self.network.links[link].ends;
        if let LinkOwner::Client(id) = ends[1 - end].owner
            && ends.iter().all(|end| !end.is_gone && !end.is_reported && !end.out.is_lost)
            && self.clients[id].link == Some(link)
        {
            self.record_stream_ends(id, &StreamEndCause::ConnectionClosed, |_| true);
        }
        let machine = &mut self.machines[member];
        let state = &mut self.network.links[link].ends[end];
        state.conn = None;
        state.sending = false;
        state.out.is_closed = true;
        state.is_gone = true;
        // Completions that the member has not taken yet would name a connection that no longer exists.
        machine.completions[state.core].retain(|completion| match completion {
            Completion::Received { conn: of, .. }
            | Completion::Closed { conn: of, .. }
            | Completion::Sent { conn: of } => of.0 != conn,
            _ => true,
        });
        self.trace_event(6, &conn.to_u64().to_le_bytes());
        self.schedule_arrival(link, 1 - end);
    }

    /// Breaks the links of a process that has ended, after a delay.
    pub(super) fn process_gone(&mut self, process: SimProcess) {
        self.machines[process.member].connections = Slab::default();
        for link in 0..self.network.links.len() {
            let ends = &mut self.network.links[link].ends;
            let Some(end) = ends.iter().position(|end| end.owner == LinkOwner::Member(process)) else {
                continue;
            };
            // A member dials itself if it has the URL of a member whose removal it has not applied yet.
            for end in ends.iter_mut().filter(|end| end.owner == LinkOwner::Member(process)) {
                (end.conn, end.is_gone) = (None, true);
            }
            // If this direction is lost, even the end of the process is not transmitted, and the other end
            // has to notice by itself.
            if ends[1 - end].is_gone || ends[end].out.is_lost {
                continue;
            }
            let delay = self.delay(MILLI, 300 * MILLI);
            self.after(delay, WorldEvent::Broken { link, end: 1 - end });
        }
    }

    /// Marks the clients' ends of all links as gone, and cancels the clients' scheduled events.
    pub(super) fn stop_clients(&mut self) {
        for SimLink { ends } in &mut self.network.links {
            let is_client = |end: &&mut LinkEnd| matches!(end.owner, LinkOwner::Client(_));
            ends.iter_mut().filter(is_client).for_each(|end| end.is_gone = true);
        }
        self.events.retain(|_, event| {
            !matches!(
                event,
                WorldEvent::Client { .. } | WorldEvent::LinkTimeout { .. } | WorldEvent::Timeout { .. }
            )
        });
    }
}
