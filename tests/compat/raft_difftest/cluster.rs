//! A cluster in which every member exists twice, once with our Raft and once with etcd's. Both get the same
//! events.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use etchd_consensus::raft::{
    ConfChange, ConfChangeKind, Entry, EntryKind, MemberId, Message, MessageKind, MessageRejected,
    ProposeRejected, Raft, RaftConfig, RaftRole, StartState,
};
use etchd_stdx::prng::Prng;

use crate::differences::{self, Letter, Read};
use crate::etcds::RawNodes;
use crate::ours::Member;
use crate::outcome::Outcome;

/// The largest id of a member. As in etcd, no id is used twice.
const MEMBERS_MAX: u64 = 12;

/// How often each kind of event happened. This shows that the comparison covered all kinds.
pub(crate) type Tally = BTreeMap<&'static str, u64>;

pub(crate) struct Cluster<'a> {
    etcds: &'a mut RawNodes,
    members: BTreeMap<u64, Member>,
    /// The messages in flight, in send order.
    network: VecDeque<Letter>,
    /// Members that neither receive nor send anything.
    isolated: BTreeSet<u64>,
    /// The requested reads, by context.
    reads: BTreeMap<u64, Read>,
    seed: u64,
    /// The last number that was used for a payload or a read.
    number: u64,
    /// True if some messages are mutated in transit.
    is_noisy: bool,
    pub tally: Tally,
    /// If set, receives a line for each event.
    story: Option<&'a mut Vec<String>>,
}

impl<'a> Cluster<'a> {
    /// Starts a cluster of one to five members.
    pub(crate) fn new(
        etcds: &'a mut RawNodes,
        seed: u64,
        story: Option<&'a mut Vec<String>>,
    ) -> Result<Cluster<'a>, String> {
        let mut prng = Prng::new(seed);
        let (founders, is_noisy) = (1 + prng.below(5), prng.chance(1, 3));
        Cluster::of(etcds, seed, founders, is_noisy, story)
    }

    fn of(
        etcds: &'a mut RawNodes,
        seed: u64,
        founders: u64,
        is_noisy: bool,
        story: Option<&'a mut Vec<String>>,
    ) -> Result<Cluster<'a>, String> {
        let (members, network, isolated, reads, tally) = Default::default();
        let mut cluster =
            Cluster { etcds, members, network, isolated, reads, seed, number: 0, is_noisy, tally, story };
        let context = Bytes::from_static(b"{}");
        for id in 1..=founders {
            let members = (1..=founders).map(|id| (MemberId(id), context.clone())).collect();
            let member = Member::new(Raft::bootstrap(cluster.config(id), members));
            cluster.members.insert(id, member);
            let theirs = cluster.etcds.command("begin", id, founders, &context);
            cluster.compare(id, "begins", theirs)?;
        }
        Ok(cluster)
    }

    /// The configuration that `rawnodes` also uses.
    fn config(&mut self, id: u64) -> RaftConfig {
        RaftConfig {
            pre_vote: self.etcds.pre_vote,
            uncommitted_bytes_max: usize::MAX,
            ..RaftConfig::standard(MemberId(id), self.seed ^ self.next_number())
        }
    }

    fn next_number(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    fn member(&mut self, id: u64) -> &mut Member {
        self.members.get_mut(&id).expect("it is a member")
    }

    fn raft(&mut self, id: u64) -> &mut Raft {
        &mut self.member(id).raft
    }

    fn count(&mut self, what: &'static str, times: usize) {
        *self.tally.entry(what).or_default() += times as u64;
    }

    /// Runs one random event. It has its own seed, so that it stays much the same when other events are removed.
    pub(crate) fn event(&mut self, seed: u64) -> Result<(), String> {
        let mut prng = Prng::new(seed);
        let nth = prng.below(self.members.len() as u64) as usize;
        let id = *self.members.keys().nth(nth).expect("it is below their number");
        let is_held = self.members[&id].is_held;
        self.count("events", 1);
        match prng.below(1_000) {
            0..700 if !self.network.is_empty() => self.deliver(&mut prng),
            // No election timeout or leader death may coincide with a pending write, so the disk resumes first.
            _ if is_held => self.hold(id),
            700..715 => self.hold(id),
            0..720 => self.tick(id),
            720..730 => (0..12).try_for_each(|_| self.tick(id)),
            730..733 => self.lose_leader(id),
            733..840 => self.propose(id, 1 + prng.below(4)),
            840..920 => self.read(id),
            920..930 => self.change_members(id, &mut prng),
            930..942 => self.restart(id, prng.chance(1, 2)),
            942..955 => {
                self.isolated.insert(id);
                Ok(())
            }
            955..970 => {
                self.isolated.clear();
                Ok(())
            }
            _ => self.transfer_leader(id, &mut prng),
        }
    }

    /// Runs both sides to quiescence after an event, and reports any difference. `theirs` is the outcome on etcd's
    /// side.
    fn compare(&mut self, id: u64, event: &str, theirs: Result<Outcome, String>) -> Result<(), String> {
        let ours = self.member(id).settle();
        if let Some(story) = &mut self.story {
            story.push(format!("{id} {event}: {}", ours.state));
        }
        let mut theirs = theirs?;
        if begins_campaign(&ours) && !begins_campaign(&theirs) || ours.leads() && !theirs.leads() {
            theirs.then(self.etcds.command("campaign", id, 0, &[])?);
        }
        let (letters, apart) = differences::compare(&ours, &theirs, &mut self.reads)
            .map_err(|difference| format!("{difference}\nours: {}\netcd's: {}", ours.state, theirs.state))?;
        self.count("events of leaders", usize::from(ours.leads()));
        self.count("entries", ours.appended.len());
        self.count("snapshots", usize::from(ours.snapshot.is_some()));
        self.count("reads", ours.reads.len());
        self.count("reads of etcd's", theirs.reads.len());
        self.count("messages", letters.len());
        self.count("messages of one side", apart);
        self.network.extend(letters);
        self.welcome(id)
    }

    /// Starts members that this one knows and that do not exist yet.
    fn welcome(&mut self, id: u64) -> Result<(), String> {
        let conf = self.raft(id).conf_state().clone();
        for MemberId(new) in conf.voters.into_iter().chain(conf.learners) {
            if !self.members.contains_key(&new) {
                let member = Member::restart(self.config(new), StartState::default());
                self.members.insert(new, member);
                let theirs = self.etcds.command("begin", new, 0, &[]);
                self.compare(new, "joins", theirs)?;
            }
        }
        Ok(())
    }

    /// Delivers, drops or duplicates one of the oldest messages.
    fn deliver(&mut self, prng: &mut Prng) -> Result<(), String> {
        let near = self.network.len().min(8) as u64;
        let mut letter = self.network.remove(prng.below(near) as usize).expect("it is below their number");
        let Message { from: MemberId(from), to: MemberId(to), kind, index, .. } = letter.ours;
        let is_cut = self.isolated.contains(&from) || self.isolated.contains(&to);
        if is_cut || !self.members.contains_key(&to) || prng.chance(1, 40) {
            return self.lose(from, to, kind);
        }
        if kind == MessageKind::ReadIndexResponse && self.raft(to).committed() < index {
            self.network.push_back(letter);
            return Ok(());
        }
        // etcd retries a read with the same context if the response is slow.
        let repeats = if kind == MessageKind::ReadIndex { 4 } else { 1 };
        if prng.chance(repeats, 40) {
            if kind == MessageKind::ReadIndex {
                let read = self.reads.get_mut(&differences::context(&letter.ours));
                read.expect("somebody asked for it").is_repeated = true;
                self.count("repeated reads", 1);
            }
            self.network.push_back(letter.clone());
        }
        // Read responses are never mutated, because they are compared with the responses to other members.
        let is_mutated = self.is_noisy && kind != MessageKind::ReadIndexResponse && prng.chance(1, 10);
        if is_mutated {
            self.count("mutations", 1);
            mutate(&mut letter, prng);
        }
        if letter.ours.kind == MessageKind::Propose && self.raft(to).is_between_leaders() {
            return self.lose(from, to, kind);
        }
        self.transfer(letter)
    }

    /// Delivers a message to both sides.
    fn transfer(&mut self, letter: Letter) -> Result<(), String> {
        let Message { from: MemberId(from), to: MemberId(to), kind, .. } = letter.ours;
        let event = format!("gets {}", differences::show(&letter.ours));
        let taken = self.raft(to).handle_message(MemberId(from), letter.ours);
        if let Err(MessageRejected::Impossible(_) | MessageRejected::LogLost) = taken
            && !self.is_noisy
        {
            return Err(format!("{to} {event}, and refuses it: {taken:?}"));
        }
        if differences::is_for_etcd(taken) {
            let theirs = self.etcds.step(to, &letter.etcds);
            self.compare(to, &event, theirs)?;
        }
        if kind == MessageKind::Snapshot { self.report_snapshot(from, to, taken.is_ok()) } else { Ok(()) }
    }

    /// A leader is paused while the others elect a new one. When it resumes, it receives stale messages: a request
    /// for a read that completed long ago, and a heartbeat response from that time. Random events hardly ever
    /// reach this case.
    pub(crate) fn respond_late(etcds: &mut RawNodes) -> Result<(), String> {
        let mut cluster = Cluster::of(etcds, 1, 3, false, None)?;
        let arrive_all = |cluster: &mut Cluster| {
            while let Some(letter) = cluster.network.pop_front() {
                let (from, to) = (letter.ours.from.0, letter.ours.to.0);
                if !cluster.isolated.contains(&from) && !cluster.isolated.contains(&to) {
                    cluster.transfer(letter)?;
                }
            }
            Ok::<(), String>(())
        };
        let leads = |cluster: &mut Cluster, id: u64| -> Result<(), String> {
            while cluster.raft(id).role() != RaftRole::Leader {
                cluster.tick(id)?;
                arrive_all(cluster)?;
            }
            Ok(())
        };
        leads(&mut cluster, 1)?;
        cluster.read(2)?;
        let request = cluster.network.pop_front().ok_or("the follower asks")?;
        cluster.transfer(request.clone())?;
        let heartbeats = std::mem::take(&mut cluster.network);
        heartbeats.into_iter().try_for_each(|letter| cluster.transfer(letter))?;
        let late = cluster.network.pop_back().ok_or("both followers answer")?;
        arrive_all(&mut cluster)?;

        cluster.isolated.insert(1);
        // Followers that hear nothing for long forget their leader.
        (0..40).try_for_each(|_| cluster.tick(3))?;
        leads(&mut cluster, 2)?;
        cluster.propose(2, 3)?;
        arrive_all(&mut cluster)?;
        cluster.read(1)?;
        cluster.transfer(request)?;
        // If this confirmed the first member's own read, its index would be below the commit index.
        cluster.transfer(late)
    }

    /// Drops a message, and notifies its sender.
    fn lose(&mut self, from: u64, to: u64, kind: MessageKind) -> Result<(), String> {
        if kind == MessageKind::Snapshot {
            return self.report_snapshot(from, to, false);
        }
        self.raft(from).handle_unreachable(MemberId(to));
        let theirs = self.etcds.command("unreachable", from, to, &[]);
        self.compare(from, &format!("can't reach {to}"), theirs)
    }

    fn report_snapshot(&mut self, from: u64, to: u64, arrived: bool) -> Result<(), String> {
        self.raft(from).handle_snapshot_sent(MemberId(to), arrived);
        let what = if arrived { "arrived" } else { "lost" };
        let theirs = self.etcds.command(what, from, to, &[]);
        self.compare(from, &format!("hears that the snapshot for {to} is {what}"), theirs)
    }

    /// Stalls or resumes a member's disk.
    fn hold(&mut self, id: u64) -> Result<(), String> {
        let member = self.member(id);
        member.is_held = !member.is_held && member.raft.conf_state().voters.len() > 1;
        let what = if member.is_held { "hold" } else { "release" };
        self.count("open writes", usize::from(what == "hold"));
        let theirs = self.etcds.command(what, id, 0, &[]);
        self.compare(id, &format!("has its disk on {what}"), theirs)
    }

    fn tick(&mut self, id: u64) -> Result<(), String> {
        let raft = self.raft(id);
        let followed = raft.role() == RaftRole::Follower && raft.leader().is_some();
        raft.handle_tick();
        let has_forgotten = followed && raft.role() == RaftRole::Follower && raft.leader().is_none();
        let mut theirs = self.etcds.command("tick", id, 0, &[])?;
        if has_forgotten {
            theirs.then(self.etcds.command("forget", id, 0, &[])?);
        }
        self.compare(id, "ticks", Ok(theirs))
    }

    /// Notifies a member that its leader's process is dead.
    fn lose_leader(&mut self, id: u64) -> Result<(), String> {
        let raft = self.raft(id);
        let Some(leader) = raft.leader().filter(|_| raft.role() == RaftRole::Follower) else { return Ok(()) };
        raft.handle_peer_dead(leader);
        let theirs = self.etcds.command("forget", id, 0, &[]);
        self.compare(id, "hears that its leader is dead", theirs)
    }

    fn propose(&mut self, id: u64, count: u64) -> Result<(), String> {
        let payloads: Vec<Bytes> = (0..count).map(|_| self.next_number().to_string().into()).collect();
        let taken = self.raft(id).propose(payloads.clone());
        let entries = payloads.into_iter().map(|payload| Entry { payload, ..Entry::default() });
        self.compare_proposal(id, "proposes", taken, entries.collect())
    }

    fn change_members(&mut self, id: u64, prng: &mut Prng) -> Result<(), String> {
        let newest = *self.members.last_key_value().expect("there are some").0;
        let conf = self.raft(id).conf_state().clone();
        let all = [&conf.voters[..], &conf.learners].concat();
        if all.is_empty() {
            return Ok(());
        }
        let some = all[prng.below(all.len() as u64) as usize];
        let (kind, member) = match (prng.below(5), conf.learners.first()) {
            (0, _) if newest < MEMBERS_MAX => (ConfChangeKind::AddNode, MemberId(newest + 1)),
            (1, _) if newest < MEMBERS_MAX => (ConfChangeKind::AddLearnerNode, MemberId(newest + 1)),
            (2, Some(learner)) => (ConfChangeKind::AddNode, *learner),
            (3, _) => (ConfChangeKind::UpdateNode, some),
            _ => (ConfChangeKind::RemoveNode, some),
        };
        let change = ConfChange { id: self.next_number(), kind, member, context: Bytes::new() };
        let taken = self.raft(id).propose_conf_change(&change);
        self.count("changes of members", usize::from(taken.is_ok()));
        let entry = Entry { kind: EntryKind::ConfChange, payload: change.encode(), ..Entry::default() };
        self.compare_proposal(id, &format!("proposes {kind:?} {}", member.0), taken, vec![entry])
    }

    /// Gives etcd's side the proposals that our side got, and compares the results.
    fn compare_proposal(
        &mut self,
        id: u64,
        event: &str,
        taken: Result<(), ProposeRejected>,
        entries: Vec<Entry>,
    ) -> Result<(), String> {
        // etcd's side would append an empty entry instead, as it does with such a message.
        if taken == Err(ProposeRejected::ConfChangePending) {
            return Ok(());
        }
        let theirs = self.etcds.step(id, &Message { from: MemberId(id), entries, ..Message::default() })?;
        if theirs.rejected.is_none() != taken.is_ok() {
            return Err(format!("{id} {event}: {taken:?} says ours, {:?} etcd's", theirs.rejected));
        }
        self.compare(id, event, Ok(theirs))
    }

    fn read(&mut self, id: u64) -> Result<(), String> {
        let context = self.next_number();
        let committed = self.members.values().map(|member| member.raft.committed().0).max();
        let floor = if self.is_noisy { 0 } else { committed.unwrap_or(0) };
        self.reads.insert(context, Read { floor, is_repeated: false, index: None });
        if self.raft(id).read_index(context).is_err() {
            return Ok(());
        }
        let entries = vec![Entry { payload: context.to_be_bytes().to_vec().into(), ..Entry::default() }];
        let (kind, from) = (MessageKind::ReadIndex, MemberId(id));
        let theirs = self.etcds.step(id, &Message { kind, from, entries, ..Message::default() });
        self.compare(id, "reads", theirs)
    }

    fn transfer_leader(&mut self, id: u64, prng: &mut Prng) -> Result<(), String> {
        let voters = self.raft(id).conf_state().voters.clone();
        if self.raft(id).role() != RaftRole::Leader {
            return Ok(());
        }
        let target = voters[prng.below(voters.len() as u64) as usize];
        self.raft(id).transfer_leader(target).expect("it leads, and the other one votes");
        self.count("transfers of leadership", 1);
        let (kind, from) = (MessageKind::TransferLeader, target);
        let theirs = self.etcds.step(id, &Message { kind, from, ..Message::default() });
        self.compare(id, &format!("transfers leadership to {}", target.0), theirs)
    }

    /// Restarts both sides from the persisted state of etcd's side, which equals ours. A pending write is lost.
    fn restart(&mut self, id: u64, compacts: bool) -> Result<(), String> {
        let to = if compacts { self.raft(id).applied().0 } else { 0 };
        let mut theirs = self.etcds.command("restart", id, to, &[])?;
        let member = Member::restart(self.config(id), std::mem::take(&mut theirs.start));
        self.members.insert(id, member);
        self.compare(id, "restarts", Ok(theirs))
    }
}

/// True if the member campaigns on its own initiative, not because of a leadership transfer or a won pre-vote.
fn begins_campaign(outcome: &Outcome) -> bool {
    outcome.sent.iter().any(|message| match message.kind {
        MessageKind::PreVote => true,
        MessageKind::Vote => message.context.is_empty(),
        _ => false,
    })
}

/// Changes one field of a message in the same way for both sides.
fn mutate(letter: &mut Letter, prng: &mut Prng) {
    let (field, up, by) = (prng.below(7), prng.chance(1, 2), prng.below(4));
    let change = |number: &mut u64| {
        *number = match by {
            0 => 0,
            _ if up => *number + by,
            _ => number.saturating_sub(by),
        }
    };
    for message in [&mut letter.ours, &mut letter.etcds] {
        match field {
            0 => change(&mut message.term.0),
            1 => change(&mut message.log_term.0),
            // A heartbeat with an index is an offer, which is never sent to etcd.
            2 if message.kind == MessageKind::Heartbeat => {}
            2 => change(&mut message.index.0),
            3 => change(&mut message.commit.0),
            4 => change(&mut message.reject_hint.0),
            5 => message.reject ^= true,
            _ => drop(message.entries.pop()),
        }
    }
}
