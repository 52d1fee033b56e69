//! Corrupts the files or the state of members at any time, so that they repair themselves.
//!
//! C36 checks a member against its earlier promises. It acknowledges nothing more in a term whose promises it has
//! lost, and supports no candidate whose log is behind its previous one. Only corrupt data starts a repair. In the
//! end every member is intact again, unless it has to stop or wait by design.
//!
//! Past the WAL's end mark, corruption that looks like a torn write cannot be detected, so it happens only if the
//! other members have all of the data (see `forgetful`). All other corruption needs no such condition.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::machine::SimMachine;
use super::machine::{EXPECTS_END_MARK, segment_name, segment_number};
use super::network::peer_url;
use super::plan::{FaultKind, RunPlan};
use super::received::{CONVERTED, OWN, RECEIVED};
use super::start::{SimDataDirectory, wal_config};
use super::{MILLI, ProcessDeath, RunPhase, SECOND, World, WorldEvent};
use crate::history::SimTime;
use crate::injected_bug::InjectedBug;
use etchd_consensus::cluster::Member;
use etchd_consensus::raft::{Message, MessageKind, Raft, VoteFloor};
use etchd_consensus::repair::{RepairMarker, RepairStage};
use etchd_consensus::wal::{END_MARK_FILE, EndMark, IntactWalState, REPAIR_SEGMENT, SEGMENT_HEADER_BYTES};
use etchd_member::recovery::{RecoverError, RepairDecision, RepairDiagnosis, RepairStore};
use etchd_sequencer::node::SharedNodeState;
use etchd_state::checkpoint::{CheckpointReader, Manifest};
use etchd_stdx::limits::log::BLOCK_BYTES;
use etchd_stdx::limits::raft::LOG_BYTES_KEPT;
use etchd_stdx::prng::Prng;
use etchd_stdx::simulated_disk::DiskError;
use etchd_stdx::types::{LogIndex, Term};
use etchd_store::files::FileName;

/// The time after the last request within which all repairs have to be complete.
const REPAIR_TIME: SimTime = 25 * SECOND;

const FILES: [&str; 6] = [
    "revision files corrupted",
    "state files corrupted",
    "manifests corrupted",
    "WAL segments corrupted",
    "markers corrupted",
    "received snapshots corrupted",
];
const TAILS: &str = "WAL tails corrupted";
const WALS: &str = "WALs deleted";
const ERASED: &str = "WAL ends erased";
const UNMARKED: &str = "WAL ends erased with their marks";
const HIDDEN: &str = "WAL tails lost unnoticed";
const KNOWN: &str = "repairs with a known end";
const UNKNOWN: &str = "repairs with an unknown end";
const PROVEN: &str = "repairs after a proven loss";
const MISMATCH: &str = "repairs after a hash mismatch";
const NESTED: &str = "repairs during a repair";
const TOGETHER: &str = "repairs beside another one";
const OF_LEADERS: &str = "leaders corrupted";
const FROM_MEMORY: &str = "members that replaced a file from memory";
const STOPPED: &str = "runs that have to stop";
const EVENTS: [&str; 14] = [
    TAILS,
    UNMARKED,
    ERASED,
    WALS,
    HIDDEN,
    KNOWN,
    UNKNOWN,
    PROVEN,
    MISMATCH,
    NESTED,
    TOGETHER,
    OF_LEADERS,
    FROM_MEMORY,
    STOPPED,
];

/// What becomes corrupt in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CorruptionTarget {
    /// Files of one member at a time.
    OneMember,
    /// Only the last write of a follower's WAL, which then looks torn. Other runs rarely reach a proven loss.
    LastWrite,
    /// Files of any number of members at once.
    AnyMembers,
    /// The values that this machine applies, with all checksums intact.
    Values(usize),
}

/// The integrity of one machine's data, as the simulator tracks it.
#[derive(Clone, Debug, Default)]
pub(super) struct DataIntegrity {
    /// True if its data was ever corrupted since it was last set aside.
    pub(super) was_corrupted: bool,
    /// The corruptions since the last successful start.
    latent: u32,
    /// True if further corruption could mask the existing one.
    is_fragile: bool,
    /// True if it has lost acknowledged entries without a trace.
    has_hidden_loss: bool,
    /// True until a start has noticed that the WAL ends before its end mark.
    is_erased: bool,
    /// True until it has set aside the wrong values of [`CorruptionTarget::Values`].
    pub(super) diverges: bool,
    /// The last term in which it has responded to a peer, and the last durable entry.
    promised: (Term, (Term, LogIndex)),
    /// The promises made with data that it has set aside, until its new log fulfils them.
    owed: Option<VoteFloor>,
    /// The members that the running process would list to a peer.
    listed: Option<Arc<Vec<Member>>>,
    has_replaced_file: bool,
    has_alarm: bool,
    /// True while it does not campaign, because too few intact peers have confirmed its member list.
    doubts_members: bool,
}

/// The corruption state of the whole run.
#[derive(Default)]
pub(super) struct CorruptionState {
    pub(super) counts: BTreeMap<&'static str, u64>,
    /// The most recent log with which each member has requested votes.
    candidates: BTreeMap<u64, (Term, LogIndex)>,
    /// True if the run has ended early, because members rightly stop or wait.
    pub(super) has_stopped: bool,
}

impl RunPlan {
    /// Turns the plan into one that corrupts members' data, in addition to its other faults.
    pub(super) fn draw_corruption(&mut self, prng: &mut Prng, bug: Option<InjectedBug>) {
        let diverges = bug.map_or(prng.chance(1, 12), |bug| bug == InjectedBug::M85);
        let is_any = bug.is_none() && prng.chance(1, 3);
        self.members =
            if bug.is_none() && !diverges { [2, 3, 3, 3, 3, 3, 4, 5][prng.below(8) as usize] } else { 3 };
        (self.rot, self.flood, self.leader_sticks) = (false, 0, false);
        self.read_errors = prng.chance(1, 6);
        self.repeat_every = [0, 0, 0, 20, 200][prng.below(5) as usize];
        self.shorten_log(prng);
        self.down_time = 2 * SECOND;
        self.checkpoint_log_bytes = [32 << 10, 32 << 10, 256 << 10, 1 << 40][prng.below(4) as usize];
        // Each defragmentation starts the scrubber.
        self.defragments = prng.chance(2, 3);
        if prng.chance(1, 4) || diverges {
            self.log_bytes_kept = LOG_BYTES_KEPT;
        }
        self.fault_time = self.fault_time.min(10 * SECOND);
        self.calm_time = self.calm_time.max(12 * SECOND);
        self.corrupts = Some(if is_any { CorruptionTarget::AnyMembers } else { CorruptionTarget::OneMember });
        if diverges {
            self.corrupts = Some(CorruptionTarget::Values(prng.below(3) as usize));
            // A compaction can remove the difference, and a snapshot ends the run.
            (self.compares_data, self.compact_every, self.spares) = (true, 0, 0);
            (self.checkpoint_log_bytes, self.defragments) = (1 << 40, false);
            self.value_bytes = self.value_bytes.min(600);
        } else if bug.is_some() {
            // The members' logs and terms have to differ.
            (self.fault_every, self.fault_time) = (SECOND / 2, 20 * SECOND);
            self.faults.fill(0);
            (self.faults[FaultKind::Part as usize], self.faults[FaultKind::Kill as usize]) = (2, 1);
        } else if !is_any && self.members > 2 && self.spares == 0 && prng.chance(1, 6) {
            self.corrupts = Some(CorruptionTarget::LastWrite);
        }
    }
}

/// The file names of the two copies of the repair marker. The first one is a WAL segment's name.
pub(super) fn marker_names() -> [String; 2] {
    [segment_name(REPAIR_SEGMENT), "member/repair".to_owned()]
}

impl World {
    /// Sets up the counters and schedules the first corruption, if the plan has any.
    pub(super) fn begin_corruption(&mut self) {
        let Some(corrupts) = self.plan.corrupts else { return };
        self.corruption.counts = FILES.into_iter().chain(EVENTS).map(|what| (what, 0)).collect();
        if let CorruptionTarget::Values(number) = corrupts {
            let integrity = &mut self.machines[number].integrity;
            (integrity.diverges, integrity.was_corrupted) = (true, true);
        }
        let delay = SECOND / 2 + self.later.below(2 * SECOND);
        self.after(delay, WorldEvent::Corruption);
    }

    /// Counts an event of a run with corruption.
    fn count_corruption_event(&mut self, what: &'static str) {
        *self.corruption.counts.entry(what).or_default() += 1;
    }

    /// Reads the repair marker, the file that records a repair in progress, from machine `number`'s disk. Uses the
    /// first valid copy.
    pub(super) fn marker_of(&self, number: usize) -> Option<RepairMarker> {
        marker_names()
            .iter()
            .find_map(|name| RepairMarker::decode(self.machines[number].disk.read(name).ok()?))
    }

    /// The machines of the cluster's members that are corrupt or under repair.
    fn impaired_machines(&self) -> Vec<usize> {
        let is_impaired = |number: &usize| {
            let DataIntegrity { latent, diverges, has_hidden_loss, .. } = self.machines[*number].integrity;
            latent > 0 || diverges || has_hidden_loss || self.marker_of(*number).is_some()
        };
        (0..self.machines.len()).filter(|number| self.is_listed(*number)).filter(is_impaired).collect()
    }

    /// Corrupts a member during the fault phase, and monitors the repairs afterwards.
    pub(super) fn poll_corruption(&mut self) {
        let impaired = self.impaired_machines();
        if !impaired.is_empty() {
            self.excuse_late_leases_until(self.now + SECOND);
            self.truth.settled = self.truth.settled.max(self.now + self.plan.recovery());
        }
        if self.phase == RunPhase::Faults {
            self.corrupt_some_member(&impaired);
        } else if self.now > self.truth.rest + REPAIR_TIME {
            return self.check_repairs(&impaired);
        } else {
            // A restart finds what the scrubber has not.
            for number in impaired
                .into_iter()
                .filter(|number| self.machines[*number].integrity.latent > 0)
                .collect::<Vec<_>>()
            {
                self.begin_process_death(number, ProcessDeath::Kill);
            }
        }
        let delay = self.delay(5 * MILLI, 3 * SECOND);
        self.after(delay, WorldEvent::Corruption);
    }

    /// Checks the end state for C36, once the time for repairs is over. Machines that are still `impaired` are a
    /// violation if their repair was possible. Otherwise the run stops early, as does a run in which a member applied
    /// wrong values.
    fn check_repairs(&mut self, impaired: &[usize]) {
        let has_alarm = self.machines.iter().any(|machine| machine.running && machine.integrity.has_alarm);
        if impaired.is_empty() {
            if has_alarm {
                self.violation("C36", "the alarm outlasts the repair".to_owned());
            }
            // Clients have read wrong values, as they would until a hash comparison detects them.
            self.corruption.has_stopped = matches!(self.plan.corrupts, Some(CorruptionTarget::Values(_)));
            self.over = self.corruption.has_stopped;
            return;
        }
        let may_stop = |number: &usize| {
            let machine = &self.machines[*number];
            // It has applied no put with another value.
            let is_unaffected = machine.integrity.diverges && !has_alarm && machine.serving;
            is_unaffected || machine.integrity.has_hidden_loss || !self.has_identity(*number)
        };
        let has_floor = |number: &usize| self.vote_floor_of(*number).is_some();
        // Nobody can confirm a doubted member list if the only other intact member is new, and has no list yet.
        let may_lead = |machine: &SimMachine| {
            let has_list = machine.integrity.listed.as_ref().is_some_and(|list| !list.is_empty());
            has_list && !machine.integrity.doubts_members
        };
        let is_possible = match impaired {
            [only] if self.voter_count() > 2 => !may_stop(only) && self.machines.iter().any(may_lead),
            _ => self.plan.spares == 0 && self.can_elect(impaired) && impaired.iter().any(has_floor),
        };
        if !is_possible {
            self.stop_early();
        } else {
            let floors: Vec<_> = impaired.iter().map(|it| self.vote_floor_of(*it)).collect();
            let text = format!("members {impaired:?} with {floors:?} are never repaired; alarm: {has_alarm}");
            self.violation("C36", text);
        }
    }

    /// After a snapshot install, stops the run if any member has wrong values. A snapshot can spread them, as in
    /// etcd, after which there may be no correct majority.
    pub(super) fn stop_if_snapshot_spreads_corruption(&mut self) {
        if self.machines.iter().any(|machine| machine.integrity.diverges) {
            self.stop_early();
        }
    }

    /// Ends the run without a violation, and without the final checks that need a working cluster.
    fn stop_early(&mut self) {
        self.count_corruption_event(STOPPED);
        (self.corruption.has_stopped, self.over) = (true, true);
    }

    /// True if a manifest, a WAL segment or a repair marker on the machine's disk still identifies its member.
    fn has_identity(&self, number: usize) -> bool {
        let (disk, mut remains) = (&self.machines[number].disk, IntactWalState::default());
        let names: Vec<FileName> = disk.names_in(OWN).filter_map(FileName::parse).collect();
        let manifest = CheckpointReader::newest(&names)
            .and_then(|name| Manifest::decode(disk.read(&name.to_string()).ok()?).ok());
        for name in disk.names_in(OWN) {
            segment_number(name)
                .into_iter()
                .for_each(|segment| remains.add_segment(&wal_config(self), segment, disk.read(name).ok()));
        }
        manifest.is_some() || remains.identity.is_some() || self.marker_of(number).is_some()
    }

    /// The minimum term and log position that a member under repair requires for its vote, from its repair marker.
    /// `None` without a marker or a known minimum, and while the member has corruption that no start has handled yet.
    fn vote_floor_of(&self, number: usize) -> Option<VoteFloor> {
        self.marker_of(number).filter(|_| self.machines[number].integrity.latent == 0)?.floor
    }

    /// True if some intact member's log is recent enough to win a majority. The `impaired` members vote only for a log
    /// that is at least as recent as the one that they lost.
    fn can_elect(&self, impaired: &[usize]) -> bool {
        let last = |number: usize| self.machines[number].integrity.promised.1;
        let demands = |voter: usize| match impaired.contains(&voter) {
            true => Some(self.vote_floor_of(voter)?.last.max(last(voter))),
            false => Some(last(voter)),
        };
        let votes = |candidate| {
            (0..self.plan.members).filter_map(demands).filter(|it| *it <= last(candidate)).count()
        };
        let campaigns =
            |number: usize| !impaired.contains(&number) && !self.machines[number].integrity.doubts_members;
        (0..self.plan.members)
            .any(|candidate| campaigns(candidate) && votes(candidate) > self.plan.members / 2)
    }

    /// May corrupt a file or the WAL's tail of a random member, often the leader, and kill it. With `OneMember`,
    /// only the member that is already impaired can be hit.
    fn corrupt_some_member(&mut self, impaired: &[usize]) {
        let drawn = if self.later.chance(1, 3) {
            self.leader
        } else {
            self.later.below(self.machines.len() as u64) as usize
        };
        let number = match self.plan.corrupts {
            Some(CorruptionTarget::OneMember) => impaired.first().copied().unwrap_or(drawn),
            Some(CorruptionTarget::LastWrite) if impaired.is_empty() && drawn != self.leader => drawn,
            Some(CorruptionTarget::AnyMembers) => drawn,
            _ => return,
        };
        let integrity = &self.machines[number].integrity;
        let is_spared = integrity.is_fragile || integrity.has_hidden_loss || !self.is_listed(number);
        // Most repairs should finish before the next corruption.
        if is_spared || impaired.contains(&number) && self.later.chance(2, 3) {
            return;
        }
        let needs_tail = self.plan.corrupts == Some(CorruptionTarget::LastWrite)
            || matches!(
                self.injected_bug,
                Some(InjectedBug::M82 | InjectedBug::M83 | InjectedBug::M87 | InjectedBug::M88)
            );
        let is_tail = integrity.latent == 0 && (self.later.chance(1, 4) || needs_tail);
        let Some(what) = (if is_tail { self.corrupt_wal_tail(number) } else { self.corrupt_file(number) })
        else {
            return;
        };
        self.count_corruption_event(what);
        if number == self.leader {
            self.count_corruption_event(OF_LEADERS);
        }
        let integrity = &mut self.machines[number].integrity;
        (integrity.was_corrupted, integrity.is_fragile) = (true, is_tail);
        integrity.latent += 1;
        if is_tail || self.later.chance(1, 2) {
            let death =
                if is_tail || self.later.chance(1, 2) { ProcessDeath::Kill } else { ProcessDeath::PowerCut };
            self.machines[number].dying.take_if(|death| *death == ProcessDeath::Stop);
            self.begin_process_death(number, death);
        }
    }

    /// Corrupts a random file on machine `number`: flips a bit, zeroes or misplaces a block, or truncates or deletes
    /// the file. In the WAL, it hits only data before the last write. Returns the name of the counter to increment, or
    /// `None` if nothing was corrupted.
    fn corrupt_file(&mut self, number: usize) -> Option<&'static str> {
        let (machine, prng) = (&mut self.machines[number], &mut self.later);
        // A file's kind is its index in `FILES`.
        let kind_of = |name: &str| match FileName::parse(name) {
            _ if marker_names().iter().any(|marker| marker == name) => Some(4),
            Some(FileName::Records(_)) => Some(0),
            Some(FileName::State(_)) => Some(1),
            Some(FileName::Manifest(_)) => Some(2),
            _ if name.strip_prefix(CONVERTED).and_then(FileName::parse).is_some() => Some(5),
            _ => (!name.contains('/')
                && segment_number(name).is_some()
                && *name <= *segment_name(machine.last_write?.0))
            .then_some(3),
        };
        let files: Vec<(usize, &str)> =
            machine.disk.names().filter_map(|name| Some((kind_of(name)?, name))).collect();
        let mut kinds: Vec<usize> = files.iter().map(|(kind, _)| *kind).collect();
        kinds.sort_unstable();
        kinds.dedup();
        let kind = *kinds.get(prng.below(kinds.len().max(1) as u64) as usize)?;
        let names: Vec<&str> = files.iter().filter(|(of, _)| *of == kind).map(|(_, name)| *name).collect();
        let name = names[prng.below(names.len() as u64) as usize].to_owned();

        let content = machine.disk.read(&name).expect("it was just listed");
        let last = machine.last_write.filter(|(segment, _)| segment_name(*segment) == name);
        let end = last.map_or(content.len(), |(_, offset)| content.len().min(offset as usize));
        let at = (end > 0).then(|| prng.below(end as u64) as usize)?;
        let block = at - at % BLOCK_BYTES..end.min(at - at % BLOCK_BYTES + BLOCK_BYTES);
        let astray = prng.below(end.div_ceil(BLOCK_BYTES) as u64) as usize * BLOCK_BYTES;
        // The loss of both markers would look like the end of the repair.
        let is_last_marker = kind == 4 && names.len() == 1;
        let (at, bytes) = match prng.below(if last.is_some() { 4 } else { 6 - u64::from(is_last_marker) }) {
            0 | 1 => (at, vec![content[at] ^ 1 << prng.below(8)]),
            2 => (block.start, vec![0; block.len()]),
            3 => (block.start, content[astray..end.min(astray + block.len())].to_vec()),
            how => {
                machine.disk.lose(&name, (how == 4).then_some(at));
                return Some(FILES[kind]);
            }
        };
        machine.disk.corrupt(&name, at, &bytes).expect("it was just read");
        Some(FILES[kind])
    }

    /// Corrupts or truncates the last write of the WAL, or deletes the whole WAL. Returns the name of the counter to
    /// increment, or `None` if nothing was corrupted.
    fn corrupt_wal_tail(&mut self, number: usize) -> Option<&'static str> {
        let must_hide = self.plan.corrupts == Some(CorruptionTarget::LastWrite);
        let erases = !must_hide && self.later.chance(1, 3)
            || matches!(self.injected_bug, Some(InjectedBug::M87 | InjectedBug::M88));
        let is_alone = self.plan.corrupts == Some(CorruptionTarget::OneMember) && self.plan.spares == 0;
        if erases && self.erase_wal_end(number).is_some() {
            // If all voters lost their marks, they would rightly start with what is left.
            let loses_mark =
                self.injected_bug.map_or_else(|| self.later.chance(1, 2), |bug| bug == InjectedBug::M88);
            let disk = &mut self.machines[number].disk;
            if !(is_alone && loses_mark && disk.read(EXPECTS_END_MARK).is_ok()) {
                return Some(ERASED);
            }
            disk.lose(END_MARK_FILE, None);
            return Some(UNMARKED);
        }

        let may_hide = (must_hide || is_alone && self.later.chance(1, 2))
            && self.injected_bug.is_none()
            && self.plan.members > 2
            && self.marker_of(number).is_none()
            && self.can_lose_data_safely(number);
        let machine = &mut self.machines[number];
        let (segment, offset) =
            machine.last_write.filter(|(_, offset)| *offset >= SEGMENT_HEADER_BYTES as u64)?;
        let (name, offset) = (segment_name(segment), offset as usize);
        let at = offset + self.later.below(64) as usize;
        let byte = *machine.disk.read(&name).ok()?.get(at)?;
        let has_checkpoint = machine.disk.names_in(OWN).any(|name| name.ends_with(".checkpoint"));
        if may_hide {
            // This looks like a torn write.
            machine.disk.corrupt(&name, offset, &[0xaa; BLOCK_BYTES]).expect("it was just read");
            (machine.write, machine.last_write) = (None, None);
            let integrity = &mut machine.integrity;
            (integrity.has_hidden_loss, integrity.promised, integrity.owed) =
                (true, Default::default(), None);
            self.forget_votes(number, |_| true);
            Some(HIDDEN)
        } else if must_hide {
            None
        } else if has_checkpoint && !machine.has_install_mark() && self.later.chance(1, 3) {
            let is_segment = |name: &&str| segment_number(name).is_some() && *name != marker_names()[0];
            let segments: Vec<String> =
                machine.disk.names_in(OWN).filter(is_segment).map(str::to_owned).collect();
            segments.iter().for_each(|name| machine.disk.lose(name, None));
            Some(WALS)
        } else if self.later.chance(1, 2) {
            machine.disk.lose(&name, Some(offset));
            Some(TAILS)
        } else {
            machine.disk.corrupt(&name, at, &[byte ^ 1 << self.later.below(8)]).expect("it was just read");
            Some(TAILS)
        }
    }

    /// Erases the end of the WAL, so that only the separate end mark file reveals the loss. Zeroes the segment that the
    /// mark points into, from the marked write or from its start, and may delete it. Deletes all later segments. `None`
    /// if nothing was changed.
    fn erase_wal_end(&mut self, number: usize) -> Option<()> {
        let machine = &mut self.machines[number];
        let mark = EndMark::decode(machine.disk.read(END_MARK_FILE).ok()?)?;
        let segments =
            machine.disk.names_in(OWN).filter(|it| segment_number(it).is_some() && *it != marker_names()[0]);
        let segments: Vec<String> = segments.map(str::to_owned).collect();
        let find = |name: &String| {
            let content = machine.disk.read(name).ok()?;
            Some((name.clone(), mark.find_in(segment_number(name)?, content)?, content.len()))
        };
        // Finishing an install replaces the WAL.
        let (name, offset, bytes) = segments.iter().find_map(find).filter(|_| !machine.has_install_mark())?;
        let (earlier, mut lost): (Vec<String>, _) = segments.into_iter().partition(|it| *it <= name);
        let from = if self.later.chance(1, 4) { 0 } else { offset };
        machine.disk.corrupt(&name, from, &vec![0; bytes - from]).expect("it was just read");
        if earlier.len() > 1 && self.later.chance(1, 2) {
            lost.push(name);
        }
        lost.iter().for_each(|name| machine.disk.lose(name, None));
        (machine.write, machine.last_write, machine.integrity.is_erased) = (None, None, true);
        Some(())
    }

    /// Removes a member's votes from the records of the Raft safety checker (C9). `is_forgotten` selects the votes to
    /// remove, and is passed whether the member voted for itself.
    fn forget_votes(&mut self, number: usize, is_forgotten: impl Fn(bool) -> bool) {
        let id = self.machines[number].member_config.as_ref().expect("it runs a member").id;
        for sent in self.truth.sent_states.iter_mut().filter(|sent| sent.member == id) {
            sent.vote.take_if(|vote| is_forgotten(*vote == id));
        }
    }

    /// Decides whether a member that has found corrupt data repairs itself or stops, by simulating its membership
    /// queries to the peers.
    pub(super) fn decide_repair(
        &self,
        number: usize,
        RepairDiagnosis { marker, .. }: &RepairDiagnosis,
    ) -> RepairDecision {
        let list_at = |url: &str| {
            let peer = (0..self.machines.len()).find(|peer| peer_url(*peer) == url)?;
            let machine = &self.machines[peer];
            let is_cut =
                self.network.is_cut(number, peer, self.now) || self.network.is_cut(peer, number, self.now);
            let responds = machine.running && machine.paused_until <= self.now && !is_cut;
            Some(machine.integrity.listed.as_ref().filter(|_| responds)?.to_vec())
        };
        // The current members connect to it.
        let members = [&marker.members[..], &self.members].concat();
        let confirmed = RepairMarker { members, ..marker.clone() }.confirm(list_at);
        confirmed
            .ok()
            .filter(|_| self.plan.corrupts.is_some())
            .map_or(RepairDecision::Stop, RepairDecision::Repair)
    }

    /// Records that machine `number` has started with its data. If it `is_repairing`, may schedule a kill or a power
    /// cut, because random faults would rarely hit the short window of a repair.
    pub(super) fn record_start(&mut self, number: usize, is_repairing: bool) {
        if std::mem::take(&mut self.machines[number].integrity.is_erased) && !is_repairing {
            self.violation("C36", format!("member {number} starts without the end of its WAL"));
        }
        if is_repairing && self.allows_new_faults() {
            let delay = self.delay(MILLI, 2 * SECOND);
            match self.later.below(8) {
                // The floor decides only in an election that comes before the snapshot.
                _ if self.injected_bug == Some(InjectedBug::M80) => {
                    self.after(MILLI, WorldEvent::Death { member: self.leader, death: ProcessDeath::Kill });
                }
                0 => self.after(delay, WorldEvent::Death { member: number, death: ProcessDeath::Kill }),
                1 => self.after(delay, WorldEvent::Death { member: number, death: ProcessDeath::PowerCut }),
                2 => self.after(delay, WorldEvent::Death { member: self.leader, death: ProcessDeath::Kill }),
                _ => {}
            }
        }
        let integrity = &mut self.machines[number].integrity;
        (integrity.latent, integrity.is_fragile, integrity.listed) = (0, false, None);
    }

    /// Checks that a member that has discarded corrupt data still honors the terms and entries that it had
    /// acknowledged, both in its minimum for votes and in the messages just `sent`. Records its new acknowledgements.
    pub(super) fn check_promises(&mut self, number: usize, raft: &Raft, sent: &[Message]) {
        use MessageKind::{AppendResponse, HeartbeatResponse, PreVote, PreVoteResponse, Vote, VoteResponse};
        let integrity = &mut self.machines[number].integrity;
        let durable = raft.durable_last().unwrap_or(integrity.promised.1);
        integrity.owed.take_if(|owed| raft.term() > owed.term && durable >= owed.last);
        integrity.promised.1 = durable;
        let owed = integrity.owed;
        let mut broken = owed.zip(raft.repair().and_then(|repair| repair.floor()));
        if let Some((owed, floor)) = broken.take_if(|(owed, floor)| floor.and(*owed) != *floor) {
            self.violation("C36", format!("member {number} has {floor:?}, but had promised {owed:?}"));
        }
        let lacks_term = raft.repair().is_some_and(|repair| repair.floor().is_none());
        if let Some(message) = sent.iter().find(|message| lacks_term && message.kind != PreVote) {
            self.violation("C36", format!("member {number} does not know its term, and sends {message:?}"));
        }
        for message in sent.iter().filter(|message| !message.reject) {
            let candidate = self.corruption.candidates.get(&message.to.0).copied().unwrap_or_default();
            let is_promise = match message.kind {
                PreVote | Vote => {
                    let known = self.corruption.candidates.entry(message.from.0).or_default();
                    *known = (message.log_term, message.index).max(*known);
                    false
                }
                AppendResponse => message.index > LogIndex(0),
                kind => matches!(kind, HeartbeatResponse | VoteResponse),
            };
            let is_behind = |owed: &VoteFloor| match message.kind {
                PreVoteResponse | VoteResponse => candidate < owed.last,
                PreVote | Vote => {
                    message.index > LogIndex(0) && (message.log_term, message.index) < owed.last
                }
                _ => false,
            };
            if let Some(owed) = owed.filter(|owed| is_promise && message.term <= owed.term || is_behind(owed))
            {
                self.violation(
                    "C36",
                    format!("member {number} had promised {owed:?}, and sends {message:?}"),
                );
            }
            let promised = &mut self.machines[number].integrity.promised.0;
            *promised = if is_promise { message.term.max(*promised) } else { *promised };
        }
    }

    /// Records the member list that a running member would report to a corrupt peer, and whether it has a CORRUPT
    /// alarm. Reports a violation if it has rewritten a file although nothing was corrupted.
    pub(super) fn record_integrity(&mut self, number: usize, status: &SharedNodeState, has_alarm: bool) {
        let integrity = &mut self.machines[number].integrity;
        integrity.listed = status.repair().is_none().then(|| Arc::clone(status.members()));
        (integrity.has_alarm, integrity.doubts_members) = (has_alarm, status.doubts_members());
        integrity.has_hidden_loss &= !status.is_ready() || integrity.latent > 0;
        let (counters, was_corrupted) = (status.counters(), integrity.was_corrupted);
        if counters.repairs_from_memory > 0 && !std::mem::replace(&mut integrity.has_replaced_file, true) {
            self.count_corruption_event(FROM_MEMORY);
        }
        if counters.repairs_from_memory > 0 && !was_corrupted {
            self.violation("C36", format!("member {number} has replaced an intact file"));
        }
    }

    /// Writes `content` to both copies of the repair marker, or removes both for `None`.
    pub(super) fn write_marker(&mut self, number: usize, content: Option<&[u8]>) -> Result<(), DiskError> {
        marker_names().iter().try_for_each(|name| self.machines[number].replace_file(name, content))
    }
}

impl RepairStore for SimDataDirectory<'_> {
    /// True if the error means that a file is missing or unreadable.
    fn is_unreadable(error: &DiskError) -> bool {
        matches!(error, DiskError::Io | DiskError::NotFound)
    }

    /// Describes the corruption by the error's debug text. The corrupt file's name, the second value, is never known
    /// here.
    fn describe(&self, error: &RecoverError<DiskError>) -> (String, Option<String>) {
        (format!("{error:?}"), None)
    }

    /// True if the disk has the marker of an unfinished snapshot install.
    fn has_corrupt_install(&self) -> bool {
        self.world.borrow().machines[self.member].has_install_mark()
    }

    fn has_lost_end_mark(&self) -> bool {
        let world = self.world.borrow();
        let disk = &world.machines[self.member].disk;
        world.injected_bug != Some(InjectedBug::M88)
            && disk.read(EXPECTS_END_MARK).is_ok()
            && disk.read(END_MARK_FILE).is_err()
    }

    /// Durably writes both copies of the repair marker. A scheduled crash may interrupt this.
    fn write_marker(&self, marker: &RepairMarker) -> Result<(), DiskError> {
        let content = marker.encode();
        marker_names()
            .iter()
            .try_for_each(|name| self.step(|machine| machine.replace_file(name, Some(&content))))
    }

    /// Discards the member's data for a repair. It deletes all files but the repair marker, where the server would move
    /// them.
    fn set_aside(&self, marker: &RepairMarker) -> Result<(), DiskError> {
        self.world.borrow_mut().record_repair(self.member, marker);
        self.step(|machine| machine.replace_file(EXPECTS_END_MARK, None))?;
        for directory in [RECEIVED, CONVERTED, OWN] {
            let is_data = |name: &&str| *name != marker_names()[0];
            let list = |machine: &mut super::SimMachine| {
                Ok(machine
                    .disk
                    .names_in(directory)
                    .filter(is_data)
                    .map(|name| format!("{directory}{name}"))
                    .collect())
            };
            // The evidence is deleted, because it would only take up space on the simulated disk.
            let names: Vec<String> = self.step(list)?;
            match directory {
                OWN => names.iter().try_for_each(|name| self.step(|machine| machine.disk.remove(name)))?,
                _ => self.step(|machine| names.iter().try_for_each(|name| machine.disk.remove(name)))?,
            }
        }
        self.step(|machine| machine.disk.sync_directory())
    }
}

impl World {
    /// Checks that a member that is about to discard its data really was corrupted. Records the terms and entries that
    /// it had acknowledged and must still honor, and counts the kind of repair.
    fn record_repair(&mut self, number: usize, marker: &RepairMarker) {
        assert_eq!(marker.stage, RepairStage::MovingData, "only then is there anything to move");
        let is_beside_another = self.impaired_machines().iter().any(|other| *other != number);
        let machine = &mut self.machines[number];
        let integrity = &mut machine.integrity;
        let (term, last) = std::mem::take(&mut integrity.promised);
        let was_owing = integrity.owed.is_some();
        integrity.owed =
            Some(integrity.owed.unwrap_or(VoteFloor { term, last }).and(VoteFloor { term, last }));
        let (was_corrupted, was_hidden) = (integrity.was_corrupted, integrity.has_hidden_loss);
        (integrity.diverges, integrity.has_hidden_loss) = (false, false);
        // It is impaired until its start, whatever happens to the marker.
        (integrity.latent, integrity.is_fragile) = (integrity.latent.max(1), true);
        machine.last_write = None;
        if !was_corrupted {
            self.violation("C36", format!("member {number} sets intact data aside: {marker:?}"));
        }
        let kind = match marker.floor {
            _ if marker.is_mismatch => MISMATCH,
            None if was_hidden => PROVEN,
            None => UNKNOWN,
            Some(_) => KNOWN,
        };
        let kinds = [Some(kind), was_owing.then_some(NESTED), is_beside_another.then_some(TOGETHER)];
        kinds.into_iter().flatten().for_each(|what| self.count_corruption_event(what));
        if marker.floor.is_none() {
            // No peer may have heard of its own last campaign, which it therefore has not won.
            self.forget_votes(number, |is_own| is_own);
        }
    }
}
