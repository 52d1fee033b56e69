//! A cluster in one thread. Its members have disks that lose what is not synced, and a network that the test
//! controls. After each event, the properties that Raft guarantees are checked.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use super::member::next_effect;
use crate::raft::*;
use etchd_stdx::types::{LogIndex, Term};

pub(super) const ELECTION_TICKS: u32 = 10;

/// An injected bug of the driver, to see that the checks can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    /// Messages are sent without waiting for the disk.
    SendsEarly,
    /// The disk reports writes as durable as soon as they are submitted.
    ReportsEarly,
    /// A restart forgets the term and the vote.
    ForgetsPromises,
    /// The leader serves reads without confirming its leadership.
    ReadsAlone,
    /// A bug in Raft itself.
    Inside(RaftBugs),
}

/// Payloads that end in 0 stand for entries such as a lease's revocation.
pub(super) fn is_offerable(payload: &[u8]) -> bool {
    payload.last().is_some_and(|last| *last != b'0')
}

/// A member's durable state, and its writes in flight.
#[derive(Clone, Debug, Default)]
pub(super) struct Disk {
    pub(super) hard_state: HardState,
    pub(super) before: (Term, LogIndex),
    pub(super) entries: Vec<Entry>,
    pub(super) done: PersistTicket,
    pub(super) queue: VecDeque<PersistRequest>,
    pub(super) is_stopped: bool,
}

impl Disk {
    pub(super) fn last(&self) -> (Term, LogIndex) {
        self.entries.last().map_or(self.before, |entry| (entry.term, entry.index))
    }

    fn has(&self, entry: &Entry) -> bool {
        entry.index <= self.before.1
            || self.entries.iter().any(|own| (own.index, own.term) == (entry.index, entry.term))
    }

    /// Writes the first `count` entries of a write.
    fn write(&mut self, order: &PersistRequest, count: usize) {
        if let Some(meta) = &order.snapshot {
            self.before = (meta.term, meta.index);
            self.entries = Vec::new();
        }
        for entry in &order.entries[..count] {
            let keep = usize::try_from(entry.index.0 - self.before.1.0 - 1).unwrap();
            self.entries.truncate(keep);
            self.entries.push(entry.clone());
        }
        // The WAL writer does the same: the commit index never points past the last entry on disk, nor to an entry
        // that is about to be overwritten.
        let next = order.entries.get(count).map_or(u64::MAX, |entry| entry.index.0);
        let commit = order.hard_state.commit.0.min(self.last().1.0).min(next - 1);
        let commit = LogIndex(commit.max(self.hard_state.commit.0));
        self.hard_state = HardState { commit, ..order.hard_state };
    }
}

/// The replicated state. [`Cluster::history`] holds the entries that were applied.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    pub(super) applied: (Term, LogIndex),
    pub(super) conf: ConfState,
}

pub(super) struct Member {
    /// `None` while the member is down.
    pub(super) raft: Option<Raft>,
    pub(super) disk: Disk,
    pub(super) state: State,
    /// The state with which a restart begins.
    checkpoint: State,
    /// Entries that were handed out to be applied.
    backlog: VecDeque<Entry>,
    /// Messages that wait for the disk.
    held: VecDeque<(PersistTicket, Message)>,
    /// Indexes and terms of the log as Raft has it.
    log: BTreeMap<u64, Term>,
    lives: u64,
}

#[derive(Default)]
pub(super) struct Cluster {
    pub(super) members: BTreeMap<u64, Member>,
    /// Messages in the order in which they were sent.
    pub(super) network: VecDeque<Message>,
    /// Pairs of sender and receiver between which no message arrives.
    pub(super) cuts: BTreeSet<(u64, u64)>,
    bug: Option<Bug>,
    seed: u64,
    /// The members that make and take offers. If there are any, every first commit is checked.
    pub(super) offering: Vec<u64>,
    /// The highest commit index of any member.
    committed: LogIndex,
    /// The voters of each term's leader, when it was last seen leading.
    voters_of: BTreeMap<Term, Vec<MemberId>>,
    /// For each read, the newest term that had a leader when it began.
    terms_of_reads: BTreeMap<u64, Term>,
    /// The initial members.
    founders: Vec<u64>,
    /// The entry that was applied first at each index. All members have to agree with it.
    pub(super) history: BTreeMap<u64, (Term, Bytes)>,
    /// The entries that leaders have created, each with the term of the entry before it.
    made: BTreeMap<(u64, Term), (Term, Bytes)>,
    pub(super) leaders: BTreeMap<Term, u64>,
    /// For each read: the highest commit index of any member when it began, and its read index once that
    /// is known.
    pub(super) reads: BTreeMap<u64, (u64, Option<u64>)>,
    pub(super) dropped_reads: BTreeSet<u64>,
    /// Number of snapshots that members installed.
    pub(super) snapshots: usize,
    /// Members that run with an older copy of their disk. They may notice that and stop.
    set_back: BTreeSet<u64>,
    /// A hash of the state of each member after each event.
    pub(super) hash: u64,
    pub(super) violation: Option<String>,
}

impl Cluster {
    pub(super) fn new(seed: u64, bug: Option<Bug>) -> Cluster {
        Cluster { seed, bug, ..Cluster::default() }
    }

    fn config(&self, id: u64, lives: u64) -> RaftConfig {
        RaftConfig {
            election_ticks: ELECTION_TICKS,
            uncommitted_bytes_max: 1 << 20,
            ..RaftConfig::standard(MemberId(id), self.seed ^ id << 32 ^ lives)
        }
    }

    /// Bootstraps a new cluster as etcd does.
    pub(super) fn bootstrap(&mut self, voters: &[u64]) {
        self.founders = voters.to_vec();
        for id in voters {
            self.insert(*id, Disk::default(), State::default());
            self.start(*id);
        }
    }

    /// Adds a member with an empty log or with the given one.
    pub(super) fn join(&mut self, id: u64, disk: Disk, state: State) {
        self.insert(id, disk, state);
        self.start(id);
    }

    fn insert(&mut self, id: u64, disk: Disk, state: State) {
        let checkpoint = state.clone();
        let (backlog, held, log) = Default::default();
        self.members.insert(id, Member { raft: None, disk, state, checkpoint, backlog, held, log, lives: 0 });
    }

    /// Kills a process. Any prefix of its writes in flight may have reached the disk.
    pub(super) fn crash(&mut self, id: u64, survivors: usize, part: usize) {
        let member = self.members.get_mut(&id).unwrap();
        member.raft = None;
        let queue = std::mem::take(&mut member.disk.queue);
        for order in queue.iter().take(survivors) {
            // A snapshot is written atomically.
            if let Some(meta) = &order.snapshot {
                member.checkpoint = State { applied: (meta.term, meta.index), conf: meta.conf_state.clone() };
            }
            member.disk.write(order, order.entries.len());
        }
        if let Some(order) = queue.get(survivors).filter(|order| order.snapshot.is_none()) {
            member.disk.write(order, part.min(order.entries.len()));
        }
        member.backlog.clear();
        member.held.clear();
    }

    /// Returns a copy of the disk, like a backup of a running member.
    pub(super) fn copy_disk(&self, id: u64) -> (Disk, State) {
        let member = &self.members[&id];
        (Disk { queue: VecDeque::new(), ..member.disk.clone() }, member.checkpoint.clone())
    }

    /// Replaces the disk of a member that is down with a copy.
    pub(super) fn set_back(&mut self, id: u64, (disk, state): (Disk, State)) {
        assert!(self.members[&id].raft.is_none(), "nobody changes the disk of one that runs");
        self.insert(id, disk, state);
        self.set_back.insert(id);
    }

    pub(super) fn start(&mut self, id: u64) {
        self.create_raft(id);

        let (bug, offering) = (self.bug, self.offering.clone());
        let raft = self.raft(id).expect("it was just created");
        if offering.contains(&id) {
            raft.set_offer_peers(
                offering.into_iter().filter(|it| *it != id).map(MemberId).collect(),
                is_offerable,
            );
        }
        if let Some(Bug::Inside(bugs)) = bug {
            raft.inject(bugs);
        }
    }

    fn create_raft(&mut self, id: u64) {
        let bug = self.bug;
        let config = self.config(id, self.members[&id].lives + 1);
        let member = self.members.get_mut(&id).unwrap();
        member.lives += 1;
        if self.founders.contains(&id) && member.disk.last().1.0 < self.founders.len() as u64 {
            // An initial member's first entries are written atomically.
            (member.disk, member.state, member.checkpoint) = Default::default();
            let founders = self.founders.iter().map(|id| (MemberId(*id), Bytes::from_static(b"{}")));
            member.raft = Some(Raft::bootstrap(config, founders.collect()));
            return;
        }
        member.disk.done = PersistTicket(0);
        member.state = member.checkpoint.clone();
        let (disk, State { applied, conf }) = (&member.disk, &member.state);
        let mut hard_state = disk.hard_state;
        hard_state.commit = hard_state.commit.max(applied.1);
        if bug == Some(Bug::ForgetsPromises) {
            hard_state.term = disk.last().0;
            hard_state.vote = MemberId::NONE;
        }
        let log = disk.entries.iter().map(|entry| (entry.index.0, entry.term));
        member.log = log.chain([(disk.before.1.0, disk.before.0)]).collect();
        let start = StartState {
            conf_state: conf.clone(),
            hard_state,
            before: disk.before,
            entries: disk.entries.clone(),
            applied: applied.1,
        };
        let shown = format!("{start:?}");
        member.raft =
            Some(Raft::restart(config, start).unwrap_or_else(|_| panic!("can't start from {shown}")));
    }

    /// Checkpoints the current state, from which the next restart begins.
    pub(super) fn checkpoint(&mut self, id: u64) {
        let member = self.members.get_mut(&id).unwrap();
        if member.raft.as_ref().is_some_and(|raft| member.state.applied.1 <= raft.persisted()) {
            if member.disk.last().1 < member.state.applied.1 {
                self.violation = Some(format!("member {id} has a checkpoint of what its disk does not have"));
            }
            member.checkpoint = member.state.clone();
        }
    }

    /// Removes the part of the log that the checkpoint covers.
    pub(super) fn release_log(&mut self, id: u64) {
        let member = self.members.get_mut(&id).unwrap();
        let to = member.checkpoint.applied;
        if member.disk.before.1 < to.1 {
            member.disk.entries.retain(|entry| to.1 < entry.index);
            member.disk.before = to;
        }
    }

    pub(super) fn raft(&mut self, id: u64) -> Option<&mut Raft> {
        self.members.get_mut(&id)?.raft.as_mut()
    }

    /// Carries out a member's effects, except for those of its disk and its backlog.
    pub(super) fn drain(&mut self, id: u64) {
        while let Some(effect) = self.raft(id).and_then(next_effect) {
            match effect {
                RaftEffect::Persist(order) => self.persist(id, order),
                RaftEffect::Send { message, after } => self.send(id, message, after),
                RaftEffect::SendSnapshot { mut message, after } => {
                    let State { applied, conf } = &self.members[&id].state;
                    let least = message.snapshot.as_ref().expect("it says what it needs").index;
                    assert!(least <= applied.1, "what Raft counts as applied is");
                    let meta = SnapshotMeta { conf_state: conf.clone(), index: applied.1, term: applied.0 };
                    message.snapshot = Some(meta);
                    self.send(id, message, after);
                }
                RaftEffect::Apply { entries } => self.members.get_mut(&id).unwrap().backlog.extend(entries),
                RaftEffect::ReadReady { context, index } => self.read_ready(id, context, index),
                RaftEffect::LeaderConfirmed { context } => self.check_confirmation(id, context),
                RaftEffect::ReadDropped { context } => {
                    self.dropped_reads.insert(context);
                }
                RaftEffect::LeaderChanged { term, leader } => self.leader_changed(id, term, leader),
            }
        }
        if let Some(raft) = self.raft(id) {
            let seen = [id, raft.term().0, raft.last_index().0, raft.committed().0, raft.role() as u64];
            self.hash =
                seen.iter().fold(self.hash, |hash, number| (hash ^ number).wrapping_mul(0x100_0000_01b3));
        }
        self.check_leader(id);
        self.check_first_commit(id);
    }

    /// An entry is durable on a quorum when it is first committed anywhere. A follower may be the first only for entries
    /// that can be offered.
    fn check_first_commit(&mut self, id: u64) {
        let Some(raft) = &self.members.get(&id).and_then(|member| member.raft.as_ref()) else { return };
        let leads = raft.role() == RaftRole::Leader;
        if leads {
            self.voters_of.insert(raft.term(), raft.conf_state().voters.clone());
        }
        let before = self.committed;
        self.committed = before.max(raft.committed());
        let Some(voters) = self.voters_of.get(&raft.term()).filter(|_| !self.offering.is_empty()) else {
            return;
        };

        for entry in raft.committed_since(before) {
            let has = |voter: &&MemberId| self.members.get(&voter.0).is_some_and(|it| it.disk.has(entry));
            if voters.iter().filter(has).count() <= voters.len() / 2 {
                self.violation =
                    Some(format!("member {id} has committed {entry:?} without a quorum of {voters:?}"));
            }
            if !leads && (entry.kind != EntryKind::Normal || !is_offerable(&entry.payload)) {
                self.violation = Some(format!("follower {id} was the first to commit {entry:?}"));
            }
        }
    }

    /// With two voters, nobody learns of a membership change's commit before it is on the leader's disk. The other voter
    /// could leave, and a leader that restarts would wait for it forever.
    fn check_revealed_commit(&mut self, id: u64, message: &Message) {
        let Member { disk, state, .. } = &self.members[&id];
        let revealed = match message.kind {
            MessageKind::ReadIndexResponse => message.index,
            MessageKind::Append | MessageKind::Heartbeat => message.commit,
            _ => return,
        };
        let is_early = |entry: &Entry| {
            entry.kind != EntryKind::Normal && disk.hard_state.commit < entry.index && entry.index <= revealed
        };
        if state.conf.voters.len() == 2 && disk.entries.iter().any(is_early) {
            self.violation = Some(format!("member {id} reveals a commit that it could forget: {message:?}"));
        }
    }

    /// No leader is confirmed for a read that began after its successor was elected.
    fn check_confirmation(&mut self, id: u64, context: u64) {
        let term = self.raft(id).expect("it has had an effect").term();
        if self.terms_of_reads.get(&context).is_some_and(|newest| term < *newest) {
            self.violation =
                Some(format!("read {context} of member {id} is served in the past term {}", term.0));
        }
    }

    fn persist(&mut self, id: u64, order: PersistRequest) {
        let bug = self.bug;
        let member = self.members.get_mut(&id).unwrap();
        if let Some(meta) = &order.snapshot {
            self.snapshots += 1;
            member.backlog.clear();
            member.log = BTreeMap::from([(meta.index.0, meta.term)]);
        }
        for entry in &order.entries {
            member.log.split_off(&entry.index.0);
            let before = member.log.get(&(entry.index.0 - 1)).copied().unwrap_or_default();
            member.log.insert(entry.index.0, entry.term);
            // Log matching: the index and the term of an entry determine its content and the entry before it.
            let this = (before, entry.payload.clone());
            let made = self.made.entry((entry.index.0, entry.term)).or_insert_with(|| this.clone());
            if *made != this {
                self.violation =
                    Some(format!("log matching: {}@{} of member {id}", entry.index.0, entry.term.0));
            }
        }
        if bug == Some(Bug::ReportsEarly) && order.snapshot.is_none() {
            let (term, index) = order.entries.last().map_or(member.disk.last(), |e| (e.term, e.index));
            let persisted = PersistedPosition { ticket: order.ticket, term, index };
            member.disk.queue.push_back(order);
            member.raft.as_mut().unwrap().handle_persisted(persisted).unwrap();
            member.disk.done = persisted.ticket;
            return self.release_held(id);
        }
        member.disk.queue.push_back(order);
        // A longer queue stands for a disk that is too far behind.
        if member.disk.queue.len() <= 4 {
            member.raft.as_mut().unwrap().allow_applying_early();
        }
    }

    /// Completes the disk's oldest write, or only some of its entries.
    pub(super) fn write_some(&mut self, id: u64, part: Option<usize>) {
        let bug = self.bug;
        let Some(member) = self.members.get_mut(&id).filter(|member| member.raft.is_some()) else { return };
        let disk = &mut member.disk;
        let Some(order) = disk.queue.front_mut() else { return };
        let installed = order.snapshot.as_ref().map(|meta| meta.index);
        match part.filter(|part| *part < order.entries.len() && order.snapshot.is_none()) {
            Some(part) => {
                let mut first = order.clone();
                first.entries = order.entries.drain(..part).collect();
                // The commit index may point to an entry in the rest.
                let next = order.entries[0].index;
                first.hard_state.commit = first.hard_state.commit.min(LogIndex(next.0 - 1));
                disk.write(&first, part);
            }
            None => {
                let order = disk.queue.pop_front().unwrap();
                disk.write(&order, order.entries.len());
                disk.done = disk.done.max(order.ticket);
                if let Some(meta) = order.snapshot {
                    member.state = State { applied: (meta.term, meta.index), conf: meta.conf_state };
                    member.checkpoint = member.state.clone();
                }
            }
        }
        if bug != Some(Bug::ReportsEarly) || disk.queue.is_empty() {
            let (term, index) = disk.last();
            let persisted = PersistedPosition { ticket: disk.done, term, index };
            let reported = member.raft.as_mut().unwrap().handle_persisted(persisted);
            assert!(reported.is_ok() || bug.is_some(), "{reported:?}: {persisted:?}");
            installed
                .into_iter()
                .for_each(|index| member.raft.as_mut().unwrap().handle_snapshot_applied(index));
        }
        self.release_held(id);
        self.drain(id);
    }

    fn release_held(&mut self, id: u64) {
        let member = self.members.get_mut(&id).unwrap();
        let done = member.disk.done;
        let held = std::mem::take(&mut member.held);
        for (after, message) in held {
            self.send(id, message, Some(after).filter(|after| done < *after));
        }
    }

    fn send(&mut self, id: u64, message: Message, after: Option<PersistTicket>) {
        match after.filter(|_| self.bug != Some(Bug::SendsEarly)) {
            Some(after) => self.members.get_mut(&id).unwrap().held.push_back((after, message)),
            None => {
                self.check_revealed_commit(id, &message);
                self.network.push_back(message);
            }
        }
    }

    /// Loses a message and reports that to its sender.
    pub(super) fn lose(&mut self, message: &Message) {
        let (from, to) = (message.from.0, message.to);
        if let Some(raft) = self.raft(from) {
            match message.kind {
                MessageKind::Snapshot => raft.handle_snapshot_sent(to, false),
                _ => raft.handle_unreachable(to),
            }
            self.drain(from);
        }
    }

    /// Delivers a message if that is possible.
    pub(super) fn deliver(&mut self, message: Message) {
        let (from, to) = (message.from.0, message.to.0);
        let is_snapshot = message.kind == MessageKind::Snapshot;
        let is_cut = self.cuts.contains(&(from, to));
        if is_cut || self.raft(to).is_none() {
            return self.lose(&message);
        }
        let raft = self.raft(to).expect("it was just seen");
        let result = raft.handle_message(message.from, message);
        match result {
            Err(MessageRejected::Impossible(why)) => {
                self.violation = Some(format!("member {from} sent {to} what can't be: {why}"));
            }
            Err(MessageRejected::LogLost) if self.set_back.contains(&to) => return self.crash(to, 0, 0),
            Err(MessageRejected::LogLost) => {
                self.violation = Some(format!("member {to} lacks what it has acknowledged to {from}"));
            }
            _ => {}
        }
        self.drain(to);
        if let Some(raft) = self.raft(from)
            && is_snapshot
        {
            raft.handle_snapshot_sent(MemberId(to), result.is_ok());
            self.drain(from);
        }
    }

    /// Applies the next entry. Returns true if there was one.
    pub(super) fn apply_next(&mut self, id: u64) -> bool {
        let Some(member) = self.members.get_mut(&id).filter(|member| member.raft.is_some()) else {
            return false;
        };
        let Some(entry) = member.backlog.pop_front() else { return false };
        assert_eq!(entry.index, member.state.applied.1.next(), "entries are applied in order, each once");
        let raft = member.raft.as_mut().unwrap();
        if entry.kind == EntryKind::ConfChange {
            assert!(entry.index <= raft.persisted(), "a change of members is applied from the own disk");
            let change = ConfChange::decode(&entry.payload).unwrap();
            let conf = &member.state.conf;
            let leaves_none = change.kind != ConfChangeKind::AddNode && conf.voters == [change.member];
            // A cluster that begins with a learner would have no voters, which never happens at a bootstrap.
            let change = (!leaves_none).then_some(&change);
            member.state.conf = raft.apply_conf_change(change).expect("it leaves a voter").clone();
        }
        member.state.applied = (entry.term, entry.index);
        raft.handle_applied(entry.index);
        let this = (entry.term, entry.payload);
        let first = self.history.entry(entry.index.0).or_insert_with(|| this.clone());
        if *first != this {
            self.violation = Some(format!("state machine safety: {} at member {id}", entry.index.0));
        }
        self.drain(id);
        let ConfState { voters, learners } = &self.members[&id].state.conf;
        let known: Vec<u64> = voters.iter().chain(learners).map(|id| id.0).collect();
        for new in known {
            if !self.members.contains_key(&new) {
                self.join(new, Disk::default(), State::default());
            }
        }
        true
    }

    /// Begins a linearizable read.
    pub(super) fn read(&mut self, id: u64, context: u64) {
        let begun = self.committed.0;
        self.terms_of_reads.extend(self.leaders.last_key_value().map(|(term, _)| (context, *term)));
        let bug = self.bug;
        let Some(raft) = self.raft(id) else { return };
        if bug == Some(Bug::ReadsAlone) && raft.role() == RaftRole::Leader {
            let index = raft.committed();
            self.reads.insert(context, (begun, None));
            return self.read_ready(id, context, index);
        }
        if raft.read_index(context).is_ok() {
            self.reads.insert(context, (begun, None));
        }
        self.drain(id);
    }

    fn read_ready(&mut self, id: u64, context: u64, index: LogIndex) {
        self.check_confirmation(id, context);
        let Some((begun, response)) = self.reads.get_mut(&context) else {
            self.violation = Some(format!("read {context} of member {id} was never asked"));
            return;
        };
        if response.is_some() || index.0 < *begun {
            self.violation = Some(format!("read {context} of member {id} at {}, begun at {begun}", index.0));
        }
        *response = Some(index.0);
    }

    fn leader_changed(&mut self, id: u64, term: Term, leader: Option<MemberId>) {
        let Some(leader) = leader else { return };
        let known = *self.leaders.entry(term).or_insert(leader.0);
        if known != leader.0 {
            self.violation = Some(format!("election safety: {known} and {} in term {}", leader.0, term.0));
        }
        if leader.0 != id {
            return;
        }
        // Leader completeness: a leader has all entries that any member has applied.
        let log = &self.members[&id].log;
        let first = log.first_key_value().map_or(u64::MAX, |(index, _)| *index);
        let missing = self.history.range(first..).find(|(index, (term, _))| log.get(index) != Some(term));
        if let Some((index, _)) = missing {
            self.violation = Some(format!("leader completeness: {id} of term {} lacks {index}", term.0));
        }
    }

    fn check_leader(&mut self, id: u64) {
        let Some(raft) = self.raft(id).filter(|raft| raft.role() == RaftRole::Leader) else { return };
        let (term, me) = (raft.term(), Some(MemberId(id)));
        if self.leaders.get(&term) != Some(&id) {
            self.leader_changed(id, term, me);
        }
    }

    /// Returns the terms of a member's log, from its first entry in memory on.
    pub(super) fn log_of(&self, id: u64) -> String {
        let terms = self.members[&id].log.iter().filter(|(index, _)| **index > 0);
        terms.map(|(_, term)| term.0.to_string()).collect::<Vec<_>>().join(" ")
    }

    /// Describes each member in one line.
    pub(super) fn show(&self) -> String {
        let show = |(id, member): (&u64, &Member)| {
            let Some(raft) = &member.raft else { return format!("\n{id} is down") };
            let conf = raft.conf_state();
            format!(
                "\n{id} {:?} of term {}, leader {:?}, last {}, committed {}, applied {}, voters {:?}, learners {:?}",
                raft.role(),
                raft.term().0,
                raft.leader(),
                raft.last_index().0,
                raft.committed().0,
                raft.applied().0,
                conf.voters,
                conf.learners
            )
        };
        self.members.iter().map(show).collect()
    }

    /// Returns the leader with the latest term.
    pub(super) fn leader(&self) -> Option<u64> {
        let leading = self.members.iter().filter_map(|(id, member)| {
            let raft = member.raft.as_ref().filter(|raft| raft.role() == RaftRole::Leader)?;
            Some((raft.term(), *id))
        });
        leading.max().map(|(_, id)| id)
    }

    /// Lets all members work and all messages arrive until nothing happens any more.
    pub(super) fn run(&mut self) {
        loop {
            let mut is_done = true;
            for id in self.members.keys().copied().collect::<Vec<_>>() {
                self.drain(id);
                while self.members[&id].raft.is_some()
                    && !self.members[&id].disk.is_stopped
                    && !self.members[&id].disk.queue.is_empty()
                {
                    self.write_some(id, None);
                    is_done = false;
                }
                while self.apply_next(id) {
                    is_done = false;
                }
            }
            for _ in 0..self.network.len() {
                let message = self.network.pop_front().unwrap();
                self.deliver(message);
                is_done = false;
            }
            if is_done {
                return;
            }
        }
    }
}
