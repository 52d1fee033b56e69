//! Runs the scenarios in `tests/scenarios/raft/*.txt`, one per file, with a command on each line. After each
//! command, all members run until the cluster is idle, except for what was stopped, cut or held back. The
//! `README.md` next to the files lists the commands.

use std::collections::BTreeMap;
use std::path::Path;

use bytes::Bytes;

use super::cluster::{Cluster, Disk, State};
use crate::raft::*;
use etchd_stdx::types::{LogIndex, Term};

struct Scenario {
    cluster: Cluster,
    copies: BTreeMap<u64, (Disk, State)>,
}

impl Scenario {
    fn command(&mut self, words: &[&str]) -> Result<(), String> {
        let number = |word: &str| word.parse::<u64>().map_err(|_| format!("{word} is no number"));
        let cluster = &mut self.cluster;
        match words {
            ["cluster", ids @ ..] => {
                let ids: Result<Vec<u64>, _> = ids.iter().map(|id| number(id)).collect();
                cluster.bootstrap(&ids?);
            }
            ["log", id, "voters", voters, "commit", commit, "term", term, entries @ ..] => {
                self.member_with_log(number(id)?, voters, number(commit)?, number(term)?, entries)?;
            }
            ["tick", id, count] => {
                for _ in 0..number(count)? {
                    let ids = match *id {
                        "all" => self.cluster.members.keys().copied().collect(),
                        id => vec![number(id)?],
                    };
                    for id in ids {
                        self.raft(id)?.handle_tick();
                    }
                    self.cluster.run();
                }
            }
            // Only this member's clock runs, until it campaigns.
            ["campaign", id] => {
                let raft = self.raft(number(id)?)?;
                while raft.role() == RaftRole::Follower {
                    raft.handle_tick();
                }
            }
            ["propose", id, payloads @ ..] => {
                let payloads = payloads.iter().map(|word| Bytes::copy_from_slice(word.as_bytes()));
                self.raft(number(id)?)?.propose(payloads).map_err(|rejected| format!("{rejected:?}"))?;
            }
            [kind @ ("voter" | "learner" | "remove"), member, "by", id] => {
                let kind = match *kind {
                    "voter" => ConfChangeKind::AddNode,
                    "learner" => ConfChangeKind::AddLearnerNode,
                    _ => ConfChangeKind::RemoveNode,
                };
                let change = ConfChange { kind, member: MemberId(number(member)?), ..ConfChange::default() };
                let proposed = self.raft(number(id)?)?.propose_conf_change(&change);
                proposed.map_err(|rejected| format!("{rejected:?}"))?;
            }
            ["transfer", id, "to", target] => {
                let target = MemberId(number(target)?);
                let moved = self.raft(number(id)?)?.transfer_leader(target);
                moved.map_err(|rejected| format!("{rejected:?}"))?;
            }
            ["read", id, context] => cluster.read(number(id)?, number(context)?),
            ["dead", id, "seen", "by", witness] => {
                let id = MemberId(number(id)?);
                self.raft(number(witness)?)?.handle_peer_dead(id);
            }
            ["unreachable", id, "from", sender] => {
                let id = MemberId(number(id)?);
                self.raft(number(sender)?)?.handle_unreachable(id);
            }
            ["cut", from, "to", to] => drop(cluster.cuts.insert((number(from)?, number(to)?))),
            ["isolate", id] => {
                let id = number(id)?;
                let others = cluster.members.keys().filter(|other| **other != id);
                cluster.cuts.extend(others.flat_map(|other| [(id, *other), (*other, id)]));
            }
            ["heal"] => cluster.cuts.clear(),
            ["repeat", count, rest @ ..] => {
                for _ in 0..number(count)? {
                    self.command(rest)?;
                }
            }
            // Completes one write, even if the disk is stopped.
            ["write", id] => cluster.write_some(number(id)?, None),
            [what @ ("stop" | "go"), "disk", id] => {
                let member = cluster.members.get_mut(&number(id)?).ok_or("no such member")?;
                member.disk.is_stopped = *what == "stop";
            }
            ["copy", "disk", id] => {
                let id = number(id)?;
                self.copies.insert(id, cluster.copy_disk(id));
            }
            ["set", "back", "disk", id] => {
                let id = number(id)?;
                cluster.set_back(id, self.copies.remove(&id).ok_or("there is no copy")?);
            }
            ["crash", id] => cluster.crash(number(id)?, 0, 0),
            ["start", id] => cluster.start(number(id)?),
            ["checkpoint", id] => {
                cluster.checkpoint(number(id)?);
                cluster.release_log(number(id)?);
            }
            ["keep", "no", "log", id] => self.raft(number(id)?)?.keep_log_bytes(0),
            ["expect", expected @ ..] => return self.expect(expected),
            _ => return Err("unknown command".to_owned()),
        }
        self.cluster.run();
        self.cluster.violation.take().map_or(Ok(()), Err)
    }

    fn raft(&mut self, id: u64) -> Result<&mut Raft, String> {
        self.cluster.raft(id).ok_or(format!("{id} is down"))
    }

    fn member_with_log(
        &mut self,
        id: u64,
        voters: &str,
        commit: u64,
        term: u64,
        entries: &[&str],
    ) -> Result<(), String> {
        let ids: Result<Vec<u64>, _> = voters.split(',').map(str::parse).collect();
        let voters = ids.map_err(|_| "voters are numbers")?.into_iter().map(MemberId).collect();
        let hard_state = HardState { term: Term(term), vote: MemberId::NONE, commit: LogIndex(commit) };
        let mut disk = Disk { hard_state, ..Disk::default() };
        for (index, term) in (1..).zip(entries) {
            let payload = Bytes::from(format!("{index} of term {term}"));
            let term = Term(term.parse().map_err(|_| "an entry is its term")?);
            disk.entries.push(Entry { term, index: LogIndex(index), payload, ..Entry::default() });
        }
        let state = State { conf: ConfState { voters, learners: Vec::new() }, ..State::default() };
        self.cluster.join(id, disk, state);
        Ok(())
    }

    fn expect(&mut self, words: &[&str]) -> Result<(), String> {
        if let ["read", context, expected @ ..] = words {
            let context = context.parse().map_err(|_| "a read is a number")?;
            let response =
                match (self.cluster.dropped_reads.contains(&context), self.cluster.reads.get(&context)) {
                    (true, _) => "dropped".to_owned(),
                    (_, None) => "refused".to_owned(),
                    (_, Some((_, None))) => "waits".to_owned(),
                    (_, Some((_, Some(index)))) => format!("at {index}"),
                };
            return equal(&response, &expected.join(" "));
        }
        if let ["down", id] = words {
            let id = id.parse().map_err(|_| "a member is a number")?;
            return self.raft(id).map_or(Ok(()), |_| Err("it runs".to_owned()));
        }
        let [id, what, expected @ ..] = words else { return Err("expect what?".to_owned()) };
        let id = id.parse().map_err(|_| "a member is a number")?;
        let log = self.cluster.log_of(id);
        let raft = self.raft(id)?;
        let leader = raft.leader().map_or("nobody".to_owned(), |leader| leader.0.to_string());
        let ids = |ids: &[MemberId]| ids.iter().map(|id| id.0.to_string()).collect::<Vec<_>>().join(" ");
        let found = match *what {
            "leader" => leader,
            "role" => format!("{:?}", raft.role()),
            "term" => raft.term().0.to_string(),
            "committed" => raft.committed().0.to_string(),
            "persisted" => raft.persisted().0.to_string(),
            "applied" => raft.applied().0.to_string(),
            "voters" => ids(&raft.conf_state().voters),
            "learners" => ids(&raft.conf_state().learners),
            "disk" => if raft.is_disk_stuck() { "stuck" } else { "works" }.to_owned(),
            "log" => log,
            "last" => raft.last_index().0.to_string(),
            "forgot" => raft.engine.raft_log.store.before().1.0.to_string(),
            "sends" => {
                let [to, ..] = expected else { return Err("sends to whom?".to_owned()) };
                let to = to.parse().map_err(|_| "a member is a number")?;
                let progress = raft.engine.prs().get(to).ok_or("it is no member")?;
                let way = if progress.is_paused() { "nothing now" } else { "more" };
                format!("{to} {:?}, {way}", progress.state)
            }
            _ => return Err(format!("{what} is nothing to expect")),
        };
        equal(&found, &expected.join(" "))
    }
}

fn equal(found: &str, expected: &str) -> Result<(), String> {
    if found == expected { Ok(()) } else { Err(format!("it is: {found}")) }
}

#[test]
fn stories_end_as_they_say() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/scenarios/raft");
    let mut files: Vec<_> = std::fs::read_dir(directory).unwrap().map(|file| file.unwrap().path()).collect();
    files.retain(|file| file.extension().is_some_and(|extension| extension == "txt"));
    files.sort();
    assert!(!files.is_empty(), "there are stories");
    for file in files {
        let mut scenario = Scenario { cluster: Cluster::new(1, None), copies: BTreeMap::new() };
        for (number, line) in (1..).zip(std::fs::read_to_string(&file).unwrap().lines()) {
            let words: Vec<&str> = line.split('#').next().unwrap().split_whitespace().collect();
            let result = if words.is_empty() { Ok(()) } else { scenario.command(&words) };
            let show = || scenario.cluster.show();
            result.unwrap_or_else(|error| panic!("{}:{number}: {line}: {error}{}", file.display(), show()));
        }
    }
}
