//! Clusters with random events, drawn from a seed. `RAFT_SEEDS=A..B` overrides the default seeds.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;

use super::cluster::{Bug, Cluster, ELECTION_TICKS};
use crate::raft::*;
use etchd_stdx::prng::Prng;
use etchd_stdx::types::LogIndex;

const STEPS: usize = 6_000;
/// As in etcd, no id is used twice.
const MEMBERS_MAX: u64 = 12;

/// Ignores a result, because the attempt may fail.
fn maybe<T, E>(_: Result<T, E>) {}

struct Run {
    cluster: Cluster,
    prng: Prng,
    next: u64,
}

impl Run {
    fn new(seed: u64, bug: Option<Bug>) -> Run {
        let mut prng = Prng::new(seed);
        let mut cluster = Cluster::new(seed, bug);
        let voters: Vec<u64> = (1..=1 + prng.below(5)).collect();
        // In some runs, member 1 stands for etcd.
        cluster.offering = (1 + u64::from(prng.chance(1, 4))..=MEMBERS_MAX).collect();
        cluster.bootstrap(&voters);
        voters.iter().for_each(|id| cluster.drain(*id));
        Run { cluster, prng, next: 0 }
    }

    fn some_member(&mut self) -> u64 {
        let nth = self.prng.below(self.cluster.members.len() as u64) as usize;
        *self.cluster.members.keys().nth(nth).unwrap()
    }

    fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn step(&mut self) {
        let id = self.some_member();
        match self.prng.below(1_000) {
            0..500 => self.deliver(),
            500..620 => self.tick(id),
            620..760 => {
                let part = self.prng.chance(1, 4).then(|| self.prng.below(4) as usize);
                self.cluster.write_some(id, part);
            }
            760..880 => {
                self.cluster.apply_next(id);
            }
            880..930 => {
                let some: Vec<Bytes> =
                    (0..self.prng.below(4)).map(|_| Bytes::from(self.number().to_string())).collect();
                if let Some(raft) = self.cluster.raft(id) {
                    maybe(raft.propose(some));
                }
                self.cluster.drain(id);
            }
            930..970 => {
                let context = self.number();
                self.cluster.read(id, context);
            }
            970..975 => self.change_members(id),
            975..980 => {
                self.cluster.checkpoint(id);
                if self.prng.chance(1, 2) {
                    self.cluster.release_log(id);
                }
            }
            980..985 => {
                let (survivors, part) = (self.prng.below(3) as usize, self.prng.below(3) as usize);
                if self.cluster.raft(id).is_some() {
                    self.cluster.crash(id, survivors, part);
                }
            }
            985..990 => self.start(id),
            990..992 => {
                if self.cluster.raft(id).is_some() {
                    self.cluster.crash(id, 0, 0);
                    self.start(id);
                }
            }
            992..994 => {
                let other = self.some_member();
                self.cluster.cuts.insert((id, other));
                if self.prng.chance(1, 2) {
                    self.cluster.cuts.insert((other, id));
                }
            }
            994..996 => self.cluster.cuts.clear(),
            996..998 => {
                let target = MemberId(self.some_member());
                if let Some(raft) = self.cluster.raft(id) {
                    maybe(raft.transfer_leader(target));
                }
                self.cluster.drain(id);
            }
            _ => {
                // The leader may in fact be alive.
                if let Some(raft) = self.cluster.raft(id) {
                    raft.leader().into_iter().for_each(|leader| raft.handle_peer_dead(leader));
                }
                self.cluster.drain(id);
            }
        }
    }

    /// Delivers one of the oldest messages, loses it, or delivers it now and once more later.
    fn deliver(&mut self) {
        let near = self.cluster.network.len().min(8) as u64;
        if near == 0 {
            return;
        }
        let nth = self.prng.below(near) as usize;
        let message = self.cluster.network.remove(nth).unwrap();
        match self.prng.below(40) {
            0 => return self.cluster.lose(&message),
            1 => self.cluster.network.push_back(message.clone()),
            _ => {}
        }
        self.cluster.deliver(message);
    }

    fn tick(&mut self, id: u64) {
        if let Some(raft) = self.cluster.raft(id) {
            raft.handle_tick();
        }
        self.cluster.drain(id);
    }

    fn start(&mut self, id: u64) {
        if self.cluster.members[&id].raft.is_none() {
            self.cluster.start(id);
            self.cluster.drain(id);
        }
    }

    fn change_members(&mut self, id: u64) {
        let newest = *self.cluster.members.last_key_value().unwrap().0;
        let some = self.some_member();
        let Some(raft) = self.cluster.raft(id) else { return };
        let conf = raft.conf_state();
        let size = conf.voters.len() + conf.learners.len();
        let (kind, member) = match (self.prng.below(4), conf.learners.first()) {
            (0, _) if size < 7 && newest < MEMBERS_MAX => (ConfChangeKind::AddNode, newest + 1),
            (1, _) if size < 7 && newest < MEMBERS_MAX => (ConfChangeKind::AddLearnerNode, newest + 1),
            (2, Some(learner)) => (ConfChangeKind::AddNode, learner.0),
            _ if size > 2 => (ConfChangeKind::RemoveNode, some),
            _ => return,
        };
        let change = ConfChange { kind, member: MemberId(member), ..ConfChange::default() };
        maybe(raft.propose_conf_change(&change));
        self.cluster.drain(id);
    }

    /// Heals all failures. Within a few election timeouts, all members must have applied the same entries.
    fn recover(&mut self) -> Result<(), String> {
        self.cluster.cuts.clear();
        self.cluster.members.keys().copied().collect::<Vec<_>>().into_iter().for_each(|id| self.start(id));
        for _ in 0..20 * ELECTION_TICKS {
            self.cluster.run();
            let ids: Vec<u64> = self.cluster.members.keys().copied().collect();
            ids.into_iter().for_each(|id| self.tick(id));
        }
        self.cluster.run();
        let leader = self
            .cluster
            .leader()
            .ok_or_else(|| format!("nobody leads in the end: {}", self.cluster.show()))?;
        let raft = self.cluster.raft(leader).unwrap();
        raft.propose([Bytes::from_static(b"last")]).map_err(|rejected| format!("{rejected:?} in the end"))?;
        let conf = raft.conf_state().clone();
        for _ in 0..3 {
            self.cluster.run();
            self.tick(leader);
        }
        self.cluster.run();
        let last = LogIndex(*self.cluster.history.last_key_value().unwrap().0);
        for (id, member) in &self.cluster.members {
            if conf.contains(MemberId(*id)) && member.state.applied.1 != last {
                let show = self.cluster.show();
                return Err(format!("{id} has applied {:?} of {last:?}: {show}", member.state.applied));
            }
        }
        Ok(())
    }
}

/// Counts what has happened, to prove that the checks had something to check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Tally {
    applied: usize,
    leaders: usize,
    reads: usize,
    snapshots: usize,
    /// The sum of each kind of [`ShortcutCounts`], over the members that run in the end.
    shortcuts: [u64; 3],
    /// A hash of all states that all members went through.
    hash: u64,
}

fn run(seed: u64, bug: Option<Bug>) -> Result<Tally, String> {
    let mut run = Run::new(seed, bug);
    for _ in 0..STEPS {
        run.step();
        if let Some(violation) = run.cluster.violation {
            return Err(violation);
        }
    }
    run.recover()?;
    let cluster = run.cluster;
    let tally = Tally {
        applied: cluster.history.len(),
        leaders: cluster.leaders.len(),
        reads: cluster.reads.values().filter(|(_, response)| response.is_some()).count(),
        snapshots: cluster.snapshots,
        shortcuts: cluster.members.values().filter_map(|it| it.raft.as_ref()).fold(
            [0; 3],
            |[a, b, c], raft| {
                let ShortcutCounts { confirmed_reads, offered_commits, raised_floors } = raft.shortcuts();
                [a + confirmed_reads, b + offered_commits, c + raised_floors]
            },
        ),
        hash: cluster.hash,
    };
    cluster.violation.map_or(Ok(tally), Err)
}

#[test]
fn what_raft_promises_holds_by_chance() {
    let seeds = std::env::var("RAFT_SEEDS").ok().and_then(|seeds| {
        let (from, to) = seeds.split_once("..")?;
        Some(from.parse().ok()?..to.parse().ok()?)
    });
    let mut all = Tally::default();
    for seed in seeds.unwrap_or(0..100u64) {
        let tally = run(seed, None).unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        all.applied += tally.applied;
        all.leaders += tally.leaders;
        all.reads += tally.reads;
        all.snapshots += tally.snapshots;
        all.shortcuts = std::array::from_fn(|kind| all.shortcuts[kind] + tally.shortcuts[kind]);
    }
    println!("{all:?}");
    assert!(all.applied > 0 && all.leaders > 0 && all.reads > 0 && all.snapshots > 0, "{all:?}");
    assert!(!all.shortcuts.contains(&0), "{all:?}");
}

#[test]
fn a_seed_repeats_bit_for_bit() {
    for seed in 0..5 {
        assert_eq!(run(seed, None), run(seed, None));
    }
}

/// The bug is found by a check, or by an assertion before that.
#[test]
fn injected_bugs_are_found() {
    // `offers.rs` has the bugs that random runs do not reach.
    let none = RaftBugs::default();
    let inside = [
        RaftBugs { ignores_offers: true, ..none },
        RaftBugs { commits_offer_alone: true, ..none },
        RaftBugs { offers_with_many_voters: true, ..none },
        RaftBugs { sends_floor_as_index: true, ..none },
        RaftBugs { responds_before_barrier: true, ..none },
        RaftBugs { offers_across_changes: true, ..none },
    ];
    let of_driver = [Bug::SendsEarly, Bug::ReportsEarly, Bug::ForgetsPromises, Bug::ReadsAlone];
    for bug in of_driver.into_iter().chain(inside.map(Bug::Inside)) {
        let finds =
            |seed: &u64| !matches!(catch_unwind(AssertUnwindSafe(|| run(*seed, Some(bug)))), Ok(Ok(_)));
        let seed = (0..400).find(finds).unwrap_or_else(|| panic!("{bug:?} is not found"));
        println!("{bug:?}: seed {seed}");
    }
}
