//! Tests of the WAL under power failures and flipped bits: recovery finds everything that was acknowledged, or it
//! rejects the WAL.
//!
//! `ETCHD_WAL_SEEDS=n` runs n seeds instead of the few of an ordinary run.

use std::collections::VecDeque;

use bytes::Bytes;

use super::format::*;
use super::*;
use crate::raft::{
    self, ConfState, Entry, EntryKind, MemberId, PersistRequest, PersistTicket, PersistedPosition, Raft,
    RaftEffect, StartState,
};
use etchd_stdx::limits::log::BLOCK_BYTES;
use etchd_stdx::prng::Prng;
use etchd_stdx::simulated_disk::{
    DiskError, DiskFaults, SECTOR_BYTES, SectorSurvival, SimDisk, VolatileSector,
};

const SALT: u64 = 0x5A17_5A17_5A17_5A17;
const IDENTITY: WalIdentity = WalIdentity { cluster_id: 0xC1, member_id: 0x3E };

fn small() -> WalConfig {
    WalConfig {
        retained_bytes: 0,
        segment_bytes_first: 32 << 10,
        segment_bytes: 24 << 10,
        batch_bytes_max: 6 << 10,
        injected_bugs: WalBugs::default(),
    }
}

fn entry(term: u64, index: u64, payload: &[u8]) -> Entry {
    Entry {
        term: Term(term),
        index: LogIndex(index),
        kind: EntryKind::Normal,
        payload: Bytes::copy_from_slice(payload),
    }
}

fn file_name(number: u64) -> String {
    format!("{number:016x}.wal")
}

fn file_number(name: &str) -> u64 {
    u64::from_str_radix(name.strip_suffix(".wal").expect("a segment's name"), 16).expect("a number")
}

/// The segment files of a directory, with their numbers.
type Images = Vec<(u64, Bytes)>;

fn images(disk: &SimDisk) -> Images {
    let read = |name| Bytes::copy_from_slice(disk.read(name).expect("it was listed"));
    disk.names().map(|name| (file_number(name), read(name))).collect()
}

/// The first block of each segment, with which a recovery begins.
fn first_blocks(images: &Images) -> Vec<SegmentBlock> {
    let block = |bytes: &Bytes| bytes[..bytes.len().min(SEGMENT_HEADER_BYTES)].to_vec();
    images.iter().map(|(number, image)| SegmentBlock { number: *number, bytes: block(image) }).collect()
}

/// Recovers a directory as `edge` does.
fn recover(
    config: WalConfig,
    images: &Images,
    drain: bool,
) -> Result<(RecoveryOutcome, Vec<Entry>), WalError> {
    recover_from(config, RecoveryStart::WHOLE, images, drain)
}

fn recover_from(
    config: WalConfig,
    start: RecoveryStart,
    images: &Images,
    drain: bool,
) -> Result<(RecoveryOutcome, Vec<Entry>), WalError> {
    recover_marked(config, start, images, drain, None)
}

fn recover_marked(
    config: WalConfig,
    start: RecoveryStart,
    images: &Images,
    drain: bool,
    mark: Option<EndMark>,
) -> Result<(RecoveryOutcome, Vec<Entry>), WalError> {
    let mut recovery = WalRecovery::new(config, start, first_blocks(images))?;
    let mut committed = Vec::new();
    while let Some(number) = recovery.poll_segment() {
        let found = images.iter().find(|(n, _)| *n == number).expect("it was listed");
        recovery.handle_segment(number, found.1.clone())?;
        if drain {
            recovery.drain_committed(|entry| committed.push(entry));
        }
    }
    Ok((recovery.finish(mark)?, committed))
}

/// All outcomes that a power failure can have at one moment. To make them cheap, there are three images of
/// each file.
struct Cuts {
    volatile: Vec<VolatileSector>,
    outcomes: [Images; 3],
}

const CHOICES: [SectorSurvival; 3] = [SectorSurvival::Old, SectorSurvival::New, SectorSurvival::Garbage];

impl Cuts {
    fn new(disk: &SimDisk, names_kept: usize) -> Cuts {
        let outcomes = CHOICES.map(|survival| {
            let mut cut = disk.clone();
            cut.power_cut(names_kept, |_| survival);
            images(&cut)
        });
        let mut volatile = disk.volatile_sectors();
        volatile.retain(|place| outcomes[0].iter().any(|(number, _)| file_name(*number) == place.name));
        Cuts { volatile, outcomes }
    }

    /// Returns the directory after a power failure with the given choice for each volatile sector.
    fn mix(&self, choices: &[u8]) -> Images {
        let mut mixed = self.outcomes[0].clone();
        for (nth, (number, image)) in mixed.iter_mut().enumerate() {
            let name = file_name(*number);
            let here = self.volatile.iter().zip(choices).filter(|(v, c)| **c != 0 && v.name == name);
            let mut bytes = None;
            for (place, choice) in here {
                let range = place.sector * SECTOR_BYTES..(place.sector + 1) * SECTOR_BYTES;
                let source = &self.outcomes[*choice as usize][nth].1[range.clone()];
                bytes.get_or_insert_with(|| image.to_vec())[range].copy_from_slice(source);
            }
            if let Some(bytes) = bytes {
                *image = Bytes::from(bytes);
            }
        }
        mixed
    }
}

/// A state that a member may recover after a restart.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
struct Known {
    entries: Vec<Entry>,
    hard_state: HardState,
}

fn known(outcome: &RecoveryOutcome, committed: Vec<Entry>) -> Option<Known> {
    match outcome {
        RecoveryOutcome::NoLog(_) => None,
        RecoveryOutcome::Log(log) => {
            let mut entries = committed;
            entries.extend(log.entries.iter().cloned());
            assert_eq!(log.identity, IDENTITY);
            assert_eq!(log.last, entries.last().map_or(Default::default(), |e| (e.term, e.index)));
            Some(Known { entries, hard_state: log.hard_state })
        }
    }
}

/// One member's WAL on a simulated disk, with the test's model of it.
struct World {
    config: WalConfig,
    disk: SimDisk,
    prng: Prng,
    writer: Option<WalWriter>,
    buffer: Vec<u8>,
    /// The byte count that the last write returned.
    written: usize,
    /// The state that is certainly on disk, and the state after the batch in flight.
    durable: Option<Known>,
    in_flight: Option<Known>,
    /// Entries that were appended and are not in a batch yet.
    queue: VecDeque<Entry>,
    hard_state: HardState,
    ticket: u64,
    /// The highest end mark that the last process could have written.
    mark: Option<EndMark>,
    /// Whether power failures are tried at each step.
    try_cuts: bool,
    /// How many subsets are tried if there are more than 12 volatile sectors.
    samples: usize,
    cuts: u64,
}

type Check = Result<(), String>;

impl World {
    fn new(seed: u64, config: WalConfig, try_cuts: bool) -> World {
        World {
            config,
            disk: SimDisk::default(),
            prng: Prng::new(seed),
            writer: None,
            buffer: Vec::new(),
            written: 0,
            durable: None,
            in_flight: None,
            queue: VecDeque::new(),
            hard_state: HardState::default(),
            ticket: 0,
            mark: None,
            try_cuts,
            samples: 4_096,
            cuts: 0,
        }
    }

    fn writer(&mut self) -> &mut WalWriter {
        self.writer.as_mut().expect("the member runs")
    }

    /// Starts the process: runs recovery and then the writes that it requests.
    fn start(&mut self) -> Check {
        let in_place = self.durable.is_some() && self.prng.chance(1, 4);
        if in_place {
            let names: Vec<String> = self.disk.names().map(str::to_owned).collect();
            names.iter().for_each(|name| self.disk.settle(name).expect("no fault here"));
        }
        let drain = self.prng.chance(1, 2);
        let read = recover_marked(self.config, RecoveryStart::WHOLE, &images(&self.disk), drain, self.mark);
        let (outcome, committed) = read.map_err(|r| format!("start refused: {r:?}"))?;
        let found = self.evaluate(&known(&outcome, committed))?;
        let (fresh, resume) = match outcome {
            RecoveryOutcome::NoLog(none) => none.create(&self.config, SALT, IDENTITY),
            RecoveryOutcome::Log(log) if in_place => (log.fresh, log.in_place),
            RecoveryOutcome::Log(log) => (log.fresh, log.resume),
        };
        if !in_place || found.is_none() {
            let mut disk = std::mem::take(&mut self.disk);
            // Until the header is durable, a power failure may still choose between the earlier states.
            let done = carry_out(&fresh, &mut disk, |disk| self.check_cuts(disk));
            self.disk = disk;
            done?;
        }
        self.durable = Some(found.clone().unwrap_or_default());
        self.in_flight = None;
        let truth = found.unwrap_or_default();
        self.hard_state = truth.hard_state;
        self.queue.clear();
        self.ticket = 0;
        self.check_cuts(&self.disk.clone())?;
        for (number, _) in &resume.unused {
            self.disk.remove(&file_name(*number)).expect("it is there");
        }
        self.check_cuts(&self.disk.clone())?;
        self.writer = Some(WalWriter::resume(self.config, resume));
        self.durable = Some(truth);
        Ok(())
    }

    /// Returns which of the possible states was found, or an error if it was none of them.
    fn evaluate(&self, found: &Option<Known>) -> Result<Option<Known>, String> {
        let empty = found.as_ref().is_none_or(|known| *known == Known::default());
        let fits = *found == self.durable
            || (self.in_flight.is_some() && *found == self.in_flight)
            // The WAL is being created.
            || (empty && self.durable.is_none());
        if fits {
            return Ok(found.clone());
        }
        Err(format!("found {found:?}\nbut durable is {:?}\nand in flight {:?}", self.durable, self.in_flight))
    }

    /// Tries every power failure that is possible in this state of the disk.
    fn check_cuts(&mut self, disk: &SimDisk) -> Check {
        if !self.try_cuts {
            return Ok(());
        }
        for names_kept in 0..=disk.volatile_name_changes() {
            let cuts = Cuts::new(disk, names_kept);
            let sectors = cuts.volatile.len();
            for choices in subsets(sectors, &mut self.prng, self.samples) {
                self.check_cut(disk, names_kept, &cuts, &choices)?;
            }
            for _ in 0..if sectors > 0 { 8 } else { 0 } {
                let choices: Vec<u8> = (0..sectors).map(|_| self.prng.below(3) as u8).collect();
                self.check_cut(disk, names_kept, &cuts, &choices)?;
            }
        }
        Ok(())
    }

    fn check_cut(&mut self, disk: &SimDisk, names_kept: usize, cuts: &Cuts, choices: &[u8]) -> Check {
        self.cuts += 1;
        let drain = self.cuts.is_multiple_of(2);
        let (outcome, committed) =
            recover(self.config, &cuts.mix(choices), drain).map_err(|r| format!("refused: {r:?}"))?;
        let found = self.evaluate(&known(&outcome, committed))?;
        if self.prng.chance(127, 128) {
            return Ok(());
        }
        // The power fails again in the middle of the writes of recovery.
        let fresh = match outcome {
            RecoveryOutcome::NoLog(none) => none.create(&self.config, SALT, IDENTITY).0,
            RecoveryOutcome::Log(log) => log.fresh,
        };
        let mut cut = disk.clone();
        cut.power_cut(names_kept, |place| {
            CHOICES[choices[cuts.volatile.binary_search(place).expect("sorted")] as usize]
        });
        let (config, mut prng, mut tried) = (self.config, self.prng.clone(), 0);
        let mut check = |disk: &SimDisk| {
            for names_kept in 0..=disk.volatile_name_changes() {
                let cuts = Cuts::new(disk, names_kept);
                for choices in subsets(cuts.volatile.len(), &mut prng, 16) {
                    tried += 1;
                    let (outcome, _) = recover(config, &cuts.mix(&choices), false)
                        .map_err(|r| format!("refused after two cuts: {r:?}"))?;
                    let second = known(&outcome, Vec::new());
                    if second.clone().unwrap_or_default() != found.clone().unwrap_or_default() {
                        return Err(format!("first {found:?}\nthen {second:?}"));
                    }
                }
            }
            Ok(())
        };
        carry_out(&fresh, &mut cut, &mut check)?;
        check(&cut)?;
        self.cuts += tried;
        Ok(())
    }

    /// Appends entries as Raft would, sometimes over the uncommitted end of the log.
    fn append(&mut self) {
        let committed = self.hard_state.commit.0;
        let mut last = self
            .queue
            .back()
            .or(self.in_flight.as_ref().or(self.durable.as_ref()).and_then(|k| k.entries.last()))
            .map_or(0, |entry| entry.index.0);
        let mut state = self.hard_state;
        if self.prng.chance(1, 6) {
            state.term.0 += 1;
            state.vote = MemberId(self.prng.below(3));
            if last > committed && self.prng.chance(1, 2) {
                last -= self.prng.below(last - committed + 1).min(3);
            }
        }
        state.term = state.term.max(Term(1));
        let mut entries = Vec::new();
        for _ in 0..self.prng.below(5) {
            last += 1;
            let bytes = match self.prng.below(20) {
                0 => 30 << 10,
                1 => 7 << 10,
                2..=5 => self.prng.below(4_000),
                _ => self.prng.below(60),
            };
            let payload: Vec<u8> = (0..bytes).map(|at| (at as u8) ^ (last as u8)).collect();
            entries.push(entry(state.term.0, last, &payload));
        }
        // This may point past the entries of the next batch. Such a commit index must not reach the disk.
        state.commit = LogIndex(committed.max(self.prng.below(last + 1)));
        self.hard_state = state;
        self.queue.extend(entries.iter().cloned());
        self.ticket += 1;
        let ticket = PersistTicket(self.ticket);
        self.writer().append(ticket, Some(state), entries);
    }

    /// Submits the next write without a sync, and records the state that it would lead to.
    fn begin_write(&mut self) -> Option<Result<WriteBatch, DiskError>> {
        while let Some(need) = self.writer().poll_segment() {
            let name = file_name(need.number);
            match self.disk.create(&name, need.bytes) {
                Ok(()) => {
                    let synced = self.disk.sync(&name).and_then(|()| self.disk.sync_directory());
                    assert!(
                        synced.is_ok() || self.config.injected_bugs.believe_failed_write,
                        "no fault here"
                    );
                    self.writer().handle_segment_ready(need.number);
                }
                Err(_) => self.writer().handle_segment_failed(need.number),
            }
        }
        let mut buffer = std::mem::take(&mut self.buffer);
        let write = self.writer().poll_write(&mut buffer);
        self.buffer = buffer;
        let write = write?;
        if write.offset > 0 {
            let mut next = self.durable.clone().expect("the member runs");
            let before = next.entries.last().map_or(Default::default(), |e| (e.term, e.index));
            let mut last = before;
            while last != write.last {
                let entry = self.queue.pop_front().expect("the batch holds entries that were appended");
                next.entries.truncate(entry.index.0 as usize - 1);
                next.entries.push(entry);
                last = next.entries.last().map(|e| (e.term, e.index)).expect("just pushed");
            }
            let to_come = self.queue.iter().map(|entry| entry.index.0 - 1).min().unwrap_or(u64::MAX);
            let commit = self.hard_state.commit.min(write.last.1).min(LogIndex(to_come));
            next.hard_state = HardState { commit, ..self.hard_state };
            self.in_flight = Some(next);
        }
        match self.disk.write(&file_name(write.segment), write.offset, &self.buffer) {
            Ok(written) => {
                self.written = written;
                Some(Ok(write))
            }
            Err(error) => Some(Err(error)),
        }
    }

    /// Carries out one write from its beginning to its end.
    fn write(&mut self) -> Result<Option<PersistedPosition>, String> {
        let Some(begun) = self.begin_write() else { return Ok(None) };
        self.check_cuts(&self.disk.clone())?;
        let synced = begun.and_then(|write| {
            if !write.skip_sync {
                self.disk.sync_range(&file_name(write.segment), write.offset, write.bytes as u64)?;
            }
            Ok(write)
        });
        let token = self.writer().write_token().expect("a write is in flight");
        let result = match synced {
            Ok(_) => {
                let written = self.written;
                self.writer().handle_written(token, written)
            }
            Err(_) => self.writer().handle_write_failed(token),
        };
        let Ok(persisted) = result else { return Ok(None) };
        // From here on, the result may have been observed.
        if let Some(next) = self.in_flight.take() {
            let last = next.entries.last().map_or(Default::default(), |e| (e.term, e.index));
            assert_eq!((persisted.term, persisted.index), last);
            self.durable = Some(next);
        }
        self.check_cuts(&self.disk.clone())?;
        Ok(Some(persisted))
    }

    fn idle(&mut self) -> Check {
        while self.write()?.is_some() {}
        self.writer().request_idle_batch();
        self.write()?;
        Ok(())
    }

    fn crash(&mut self, power: bool) {
        self.mark = self.writer.take().map(|writer| writer.end_mark());
        if power {
            let (kept, mut prng) = (self.prng.below(2) as usize, self.prng.clone());
            self.disk.power_cut(kept, |_| match prng.below(5) {
                0 | 1 => SectorSurvival::Old,
                2 | 3 => SectorSurvival::New,
                _ => SectorSurvival::Garbage,
            });
            self.prng.next_u64();
        }
    }

    fn run(&mut self, steps: u64) -> Check {
        self.start()?;
        for _ in 0..steps {
            match self.prng.below(20) {
                0..=7 => self.append(),
                8..=14 => {
                    self.write()?;
                }
                15 => {
                    self.idle()?;
                }
                16 | 17 => {
                    // The process ends between the write and its sync, if there is something to write.
                    self.begin_write();
                    let power = self.prng.chance(1, 2);
                    self.crash(power);
                    self.start()?;
                }
                18 => {
                    self.crash(true);
                    self.start()?;
                }
                _ => while self.write()?.is_some() {},
            }
        }
        self.idle()
    }
}

/// Returns all subsets of up to 12 sectors. For more sectors, it returns `samples` random subsets, among them
/// the full and the empty one.
fn subsets(sectors: usize, prng: &mut Prng, samples: usize) -> Vec<Vec<u8>> {
    if sectors <= 12 && 1 << sectors <= samples {
        let bits = |mask: u32| (0..sectors).map(|nth| (mask >> nth & 1) as u8).collect();
        return (0..1 << sectors).map(bits).collect();
    }
    let mut all = vec![vec![0; sectors], vec![1; sectors]];
    all.resize_with(samples, || (0..sectors).map(|_| (prng.next_u64() >> 63) as u8).collect());
    all
}

/// Carries out the writes of a fresh segment. `cut` gets the disk at every point where the power may fail.
fn carry_out(fresh: &FreshSegment, disk: &mut SimDisk, cut: impl FnMut(&SimDisk) -> Check) -> Check {
    carry_out_but_last_sync(fresh, disk, cut)?;
    disk.sync(&file_name(fresh.number)).map_err(|e| format!("{e:?}"))
}

/// Carries out the writes of a fresh segment up to the header, which is written but not synced.
fn carry_out_but_last_sync(
    fresh: &FreshSegment,
    disk: &mut SimDisk,
    mut cut: impl FnMut(&SimDisk) -> Check,
) -> Check {
    let name = file_name(fresh.number);
    disk.create(&name, fresh.segment_bytes).map_err(|e| format!("{e:?}"))?;
    cut(disk)?;
    disk.sync(&name).map_err(|e| format!("{e:?}"))?;
    disk.sync_directory().map_err(|e| format!("{e:?}"))?;
    disk.write(&name, SEGMENT_HEADER_BYTES as u64, &fresh.batches).map_err(|e| format!("{e:?}"))?;
    cut(disk)?;
    disk.sync(&name).map_err(|e| format!("{e:?}"))?;
    disk.write(&name, 0, &fresh.header).map_err(|e| format!("{e:?}"))?;
    cut(disk)
}

fn seeds(ordinary: u64) -> u64 {
    std::env::var("ETCHD_WAL_SEEDS").ok().and_then(|n| n.parse().ok()).unwrap_or(ordinary)
}

/// An ordinary run tries all subsets of up to 12 sectors with a few seeds, and fewer subsets with some more.
#[test]
fn every_cut_keeps_what_was_acknowledged() {
    let (mut cuts, thorough) = (0, seeds(1));
    for seed in 0..thorough + 6 {
        let mut world = World::new(seed * 2, small(), true);
        world.samples = if seed < thorough { 4_096 } else { 64 };
        world.run(50).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        cuts += world.cuts;
    }
    assert!(cuts > 10_000, "cuts were tried: {cuts}");
}

#[test]
fn an_injected_bug_is_found() {
    let found = |injected_bugs: WalBugs, faults: bool| {
        (0..20).any(|seed| {
            let mut world = World::new(seed, WalConfig { injected_bugs, ..small() }, true);
            world.samples = 16;
            if faults {
                world.disk.set_faults(DiskFaults { fail_sync: Some(20 + seed), ..DiskFaults::default() });
            }
            world.run(60).is_err()
        })
    };
    let none = WalBugs::default();
    assert!(!found(none, false), "without a bug there is nothing to find");
    assert!(found(WalBugs { skip_sync_every: 7, ..none }, false), "M1");
    assert!(found(WalBugs { believe_failed_write: true, ..none }, true), "M17");
}

/// Returns the segment, offset, size and WAL position of each batch on the disk.
fn batches_of(images: &Images) -> Vec<(u64, usize, usize, Lsn)> {
    let mut all = Vec::new();
    let mut end = Lsn(u64::MAX);
    for (number, image) in images.iter().rev() {
        let SegmentHead::Header(header) = SegmentHeader::decode(image) else { continue };
        let mut offset = SEGMENT_HEADER_BYTES;
        while let Some(batch) = BatchHeader::decode(image.get(offset..).unwrap_or(&[]))
            && batch.segment == *number
            && batch.lsn < end
        {
            all.push((*number, offset, batch.bytes as usize, batch.lsn));
            offset += batch.bytes as usize;
        }
        end = end.min(header.first_lsn);
    }
    all
}

/// Flips one bit at a time below the position that is proven durable (M). Recovery must reject the WAL and report
/// the location.
#[test]
fn every_flipped_bit_below_the_mark_is_found() {
    for seed in 0..2 {
        let mut world = World::new(100 + seed, small(), false);
        world.run(120).unwrap();
        let clean = images(&world.disk);
        let (outcome, _) = recover(world.config, &clean, false).unwrap();
        let RecoveryOutcome::Log(log) = outcome else { panic!("there is a log") };
        let mut places: Vec<(u64, usize, usize)> = batches_of(&clean)
            .into_iter()
            .filter(|(_, _, _, lsn)| *lsn < log.durable_to)
            .map(|(segment, offset, bytes, _)| (segment, offset, bytes))
            .collect();
        let segments: Vec<u64> = places.iter().map(|place| place.0).collect();
        assert!(segments.iter().any(|segment| *segment != segments[0]), "more than one segment");
        places
            .extend(clean.iter().filter(|s| segments.contains(&s.0)).map(|s| (s.0, 0, SEGMENT_HEADER_BYTES)));
        let m16 = WalConfig {
            injected_bugs: WalBugs { cut_at_corruption: true, ..WalBugs::default() },
            ..world.config
        };
        let truth = known(&recover(world.config, &clean, false).unwrap().0, vec![]);
        let (mut cut_silently, mut healed, mut elsewhere) = (0, 0, 0);
        for _ in 0..1_500 {
            let (segment, offset, bytes) = places[world.prng.below(places.len() as u64) as usize];
            // Half of the flips hit the headers, where corruption has the most varied effects.
            let within = if world.prng.chance(1, 2) { bytes.min(160) } else { bytes };
            let byte = offset + world.prng.below(within as u64) as usize;
            let mut flipped = clean.clone();
            let image = flipped.iter_mut().find(|(n, _)| *n == segment).unwrap();
            let mut content = image.1.to_vec();
            content[byte] ^= 1 << world.prng.below(8);
            image.1 = Bytes::from(content);
            match recover(world.config, &flipped, world.prng.chance(1, 2)) {
                // If the header of a segment created by recovery is unreadable, recovery may follow the batches
                // that this segment overrode to their end in the previous segment, and stop there.
                Err(WalError::Corrupt(c)) if offset == 0 && c.segment < segment => elsewhere += 1,
                Err(WalError::Corrupt(c)) => {
                    assert_eq!(c.segment, segment, "byte {byte}: {c:?}");
                    let at = c.offset as usize;
                    assert!(offset <= at && at < offset + bytes, "byte {byte} of batch at {offset}: {c:?}");
                }
                // Recovery created this segment, and no batch was written to it since. The older segment still
                // holds the original batches, so nothing is missing.
                Ok((outcome, committed)) if offset == 0 => {
                    assert_eq!(known(&outcome, committed), truth, "segment {segment}, byte {byte}");
                    healed += 1;
                }
                other => panic!("seed {seed}, segment {segment}, byte {byte}: {other:?}"),
            }
            cut_silently += u64::from(recover(m16, &flipped, false).is_ok());
        }
        assert!(cut_silently > 500, "the injected bug M16 would be seen: {cut_silently}");
        assert!(healed + elsewhere < 150, "{healed} {elsewhere}");
    }
}

/// Creates a WAL whose last batch holds one entry of `payload_bytes`, with nothing written after it. Also returns
/// the batch's segment, offset and length.
fn log_that_ends_with(payload_bytes: usize) -> (Images, (u64, usize, usize)) {
    let mut world = World::new(1, small(), false);
    world.start().unwrap();
    for (index, bytes) in [(1, 100), (2, 100), (3, payload_bytes)] {
        let new = entry(1, index, &vec![b'v'; bytes]);
        world.ticket += 1;
        world.queue.push_back(new.clone());
        let ticket = PersistTicket(world.ticket);
        world.writer().append(ticket, None, vec![new]);
        world.write().unwrap().expect("there is something to write");
    }
    let images = images(&world.disk);
    let last = batches_of(&images).into_iter().max_by_key(|(_, _, _, lsn)| *lsn).expect("there are batches");
    (images, (last.0, last.1, last.2))
}

/// No header covers the last write before a crash. Only its own sectors distinguish corruption from a torn write,
/// because each is written atomically.
#[test]
fn a_corrupt_last_write_is_distinguished_from_a_torn_one() {
    let changed = |images: &Images, segment: u64, change: &dyn Fn(&mut [u8])| {
        let mut images = images.clone();
        let image = images.iter_mut().find(|(number, _)| *number == segment).expect("is there");
        let mut content = image.1.to_vec();
        change(&mut content);
        image.1 = Bytes::from(content);
        recover(small(), &images, false).map(|(outcome, _)| {
            let RecoveryOutcome::Log(log) = outcome else { panic!("there is a log") };
            (log.verdict, log.last.1.0)
        })
    };
    let (images, (segment, at, _)) = log_that_ends_with(100);
    let at_end = |images: &Images, change: &dyn Fn(&mut [u8])| changed(images, segment, change);
    assert_eq!(at_end(&images, &|_| ()), Ok((WalEnd::Clean, 3)));
    for byte in 0..SECTOR_BYTES {
        match at_end(&images, &|image| image[at + byte] ^= 0x10) {
            Err(WalError::Corrupt(corrupt)) => {
                assert!(
                    corrupt.segment == segment
                        && corrupt.to_string().contains("a power failure cannot cause this"),
                    "{corrupt}"
                );
            }
            other => panic!("byte {byte} is flipped: {other:?}"),
        }
    }
    let torn = |offset: usize| Ok((WalEnd::Torn { segment, offset: offset as u64 }, 2));
    let first_frame = at + BATCH_HEADER_BYTES;

    let (images, (_, at, bytes)) = log_that_ends_with(2 * BLOCK_BYTES);
    assert!(at + BATCH_HEADER_BYTES == first_frame && bytes > 2 * BLOCK_BYTES);
    // Only the first sector has reached the disk, or all but one.
    for gone in [at + SECTOR_BYTES..at + bytes, at + 5 * SECTOR_BYTES..at + 6 * SECTOR_BYTES] {
        assert_eq!(at_end(&images, &|image| image[gone.clone()].fill(0)), torn(first_frame));
    }
    // This could also be corruption. There is no way to know, so the warning says so.
    assert_eq!(at_end(&images, &|image| image[at + 5_000] ^= 1), torn(first_frame));
    assert!(WalEnd::Torn { segment, offset: 0 }.warning().is_some_and(|text| text.contains("may be lost")));
    // Nothing has reached the disk: the blocks hold zeros, or data from before the file was recycled.
    assert_eq!(at_end(&images, &|image| image[at..].fill(0)), Ok((WalEnd::Clean, 2)));
    let former = |image: &mut [u8]| {
        image[at..at + BLOCK_BYTES].fill(b'f');
        let mut header = BatchHeader::decode(&image[at - BLOCK_BYTES..]).expect("the batch before");
        header.segment -= 1;
        header.encode(&mut image[at + BLOCK_BYTES..]);
    };
    assert_eq!(at_end(&images, &former), Ok((WalEnd::Clean, 2)));
    assert_eq!(at_end(&images, &|image| image[at..at + BLOCK_BYTES].fill(b'g')), torn(at));
}

/// A writer does nothing more after a write or a sync that failed or was short.
#[test]
fn nothing_is_acknowledged_after_an_error() {
    for seed in 0..30 {
        let mut world = World::new(seed, WalConfig { segment_bytes_first: 1 << 20, ..small() }, false);
        world.start().unwrap();
        let (writes, syncs) = world.disk.counts();
        let nth = 1 + seed / 3;
        world.disk.set_faults(match seed % 3 {
            0 => DiskFaults { fail_write: Some(writes + nth), ..DiskFaults::default() },
            1 => DiskFaults { short_write: Some(writes + nth), ..DiskFaults::default() },
            _ => DiskFaults { fail_sync: Some(syncs + nth), ..DiskFaults::default() },
        });
        let mut acknowledged = 0;
        while !world.writer().is_poisoned() {
            acknowledged += 1;
            assert!(acknowledged <= nth, "seed {seed}: the error was not noticed");
            world.ticket += 1;
            let next = world.durable.as_ref().map_or(0, |k| k.entries.len()) as u64 + 1;
            let (ticket, new) = (PersistTicket(world.ticket), entry(1, next, b"x"));
            world.queue.push_back(new.clone());
            world.writer().append(ticket, None, vec![new]);
            world.write().unwrap();
        }
        assert_eq!(acknowledged, nth, "seed {seed}: the one before the error was the last");
        assert_eq!(world.writer().handle_written(0, 4_096), Err(WalPoisoned));
        assert_eq!(world.writer().poll_write(&mut Vec::new()), None);
        // What was acknowledged is still there after a crash and after a power failure.
        world.crash(seed % 2 == 0);
        world.start().unwrap();
    }
}

/// The process dies between writing and syncing the header of a fresh segment. The next startup finds the header
/// in the page cache, and then the power fails.
#[test]
fn a_fresh_header_that_was_never_synced_is_not_relied_on() {
    let config = small();
    let mut disk = SimDisk::default();
    let RecoveryOutcome::NoLog(none) = recover(config, &images(&disk), false).unwrap().0 else {
        panic!("no files")
    };
    let (fresh, resume) = none.create(&config, SALT, IDENTITY);
    carry_out(&fresh, &mut disk, |_| Ok(())).unwrap();
    let mut writer = WalWriter::resume(config, resume);
    for index in 1..=2 {
        writer.append(PersistTicket(index), None, vec![entry(1, index, &[b'x'; 5_000])]);
        let mut buffer = Vec::new();
        let write = writer.poll_write(&mut buffer).expect("there is an entry");
        let name = file_name(write.segment);
        disk.write(&name, write.offset, &buffer).unwrap();
        if index == 1 {
            disk.sync(&name).unwrap();
            writer.handle_written(write.token, write.bytes).unwrap();
        }
    }
    let fresh_of = |disk: &SimDisk| match recover(config, &images(disk), false).unwrap().0 {
        RecoveryOutcome::Log(recovered) => (recovered.fresh.clone(), recovered.entries.len()),
        RecoveryOutcome::NoLog(_) => panic!("there is a log"),
    };
    let (fresh, entries) = fresh_of(&disk);
    assert_eq!(entries, 2, "the second one is in the cache");
    carry_out_but_last_sync(&fresh, &mut disk, |_| Ok(())).unwrap();
    // The process dies here.
    let (fresh, _) = fresh_of(&disk);
    carry_out(&fresh, &mut disk, |_| Ok(())).unwrap();
    disk.power_cut(0, |_| SectorSurvival::Old);
    assert_eq!(fresh_of(&disk).1, 2, "the second start has taken both over");
}

/// A short WAL is moved as a whole. Its old segment counts again if the new header is lost.
#[test]
fn a_segment_is_not_reused_while_only_an_unsynced_header_overrides_it() {
    let (config, mut disk) = (WalConfig { segment_bytes_first: 1 << 16, ..small() }, SimDisk::default());
    carry_out(&NoLog::EMPTY.create(&config, SALT, IDENTITY).0, &mut disk, |_| Ok(())).unwrap();
    let fresh_of = |disk: &SimDisk| match recover(config, &images(disk), false).unwrap().0 {
        RecoveryOutcome::Log(recovered) => recovered.fresh.clone(),
        RecoveryOutcome::NoLog(_) => panic!("there is a log"),
    };
    carry_out_but_last_sync(&fresh_of(&disk), &mut disk, |_| Ok(())).unwrap();
    assert_eq!(fresh_of(&disk).recycled, None);
}

/// The very first header was written but never synced, and the second start gets no further than the first
/// one.
#[test]
fn what_a_header_claims_that_was_never_synced_is_not_missed() {
    let (config, mut disk) = (small(), SimDisk::default());
    let (fresh, _) = NoLog::EMPTY.create(&config, SALT, IDENTITY);
    carry_out_but_last_sync(&fresh, &mut disk, |_| Ok(())).unwrap();
    let RecoveryOutcome::Log(found) = recover(config, &images(&disk), false).unwrap().0 else {
        panic!("is there")
    };
    carry_out_but_last_sync(&found.fresh, &mut disk, |_| Ok(())).unwrap();
    disk.power_cut(0, |_| SectorSurvival::Old);
    assert!(matches!(recover(config, &images(&disk), false).unwrap().0, RecoveryOutcome::NoLog(_)));
}

/// An import creates such a WAL: the state comes from elsewhere, and some entries of its log are still to be
/// applied.
#[test]
fn a_log_may_begin_with_entries_of_another() {
    let (config, applied) = (small(), (Term(3), LogIndex(100)));
    let hard_state = HardState { term: Term(5), vote: MemberId(7), commit: LogIndex(140) };
    let entries: Vec<Entry> =
        (101..=140).map(|n| entry(3 + n / 120, n, &vec![1; n as usize * 53 % 9_000])).collect();
    for count in [0, 1, 40] {
        let hard_state = HardState { commit: LogIndex(100 + count as u64), ..hard_state };
        let mut disk = SimDisk::default();
        let (fresh, _) =
            NoLog::EMPTY.create_after(&config, SALT, IDENTITY, hard_state, applied, &entries[..count]);
        carry_out(&fresh, &mut disk, |_| Ok(())).unwrap();
        let found = recover_from(config, RecoveryStart::after(applied), &images(&disk), false).unwrap().0;
        let RecoveryOutcome::Log(found) = found else { panic!("there is a log") };
        assert_eq!((found.identity, found.hard_state, found.end), (IDENTITY, hard_state, found.durable_to));
        assert_eq!(found.entries, entries[..count]);
    }
}

/// A member begins a segment, and then a leader replaces entries from before it. A checkpoint covers all of
/// them.
#[test]
fn what_lies_before_the_start_may_be_overridden() {
    let (config, before) = (small(), (Term(3), LogIndex(100)));
    let hard_state = HardState { term: Term(3), vote: MemberId(7), commit: LogIndex(98) };
    let mut disk = SimDisk::default();
    let (fresh, resume) = NoLog::EMPTY.create_after(&config, SALT, IDENTITY, hard_state, before, &[]);
    carry_out(&fresh, &mut disk, |_| Ok(())).unwrap();
    let mut writer = WalWriter::resume(config, resume);
    let entries: Vec<Entry> = (99..=104).map(|index| entry(5, index, b"x")).collect();
    let hard_state = HardState { term: Term(5), commit: LogIndex(103), ..hard_state };
    writer.append(PersistTicket(1), Some(hard_state), entries.clone());
    let mut buffer = Vec::new();
    let write = writer.poll_write(&mut buffer).expect("there are entries");
    let name = file_name(write.segment);
    disk.write(&name, write.offset, &buffer).unwrap();
    disk.sync(&name).unwrap();
    let found = recover_from(config, RecoveryStart::after(before), &images(&disk), false).unwrap().0;
    let RecoveryOutcome::Log(found) = found else { panic!("there is a log") };
    assert_eq!((&found.entries, found.last), (&entries, (Term(5), LogIndex(104))));
}

#[test]
fn the_end_mark_exposes_a_zeroed_end_and_a_deleted_segment() {
    let mut world = World::new(1, small(), false);
    world.start().unwrap();
    while world.writer().segment_number() < 3
        || world.writer().needed_segments().last().unwrap().1 < 4 * BLOCK_BYTES as u64
    {
        world.append();
        world.write().unwrap();
    }
    let (mark, (last, bytes)) = (world.writer().end_mark(), world.writer().needed_segments().last().unwrap());
    let mut whole = images(&world.disk);
    whole.retain(|(number, _)| *number <= last);
    let corruption =
        |images: &Images, mark| match recover_marked(small(), RecoveryStart::WHOLE, images, false, mark) {
            Ok(_) => None,
            Err(WalError::Corrupt(corrupt)) => Some(corrupt.corruption),
            Err(other) => panic!("{other:?}"),
        };
    let zeroed = |from: &dyn Fn(u64) -> usize| -> Images {
        let zero = |(number, image): &(u64, Bytes)| {
            let mut image = image.to_vec();
            image.iter_mut().skip(from(*number)).for_each(|byte| *byte = 0);
            (*number, image.into())
        };
        whole.iter().map(zero).collect()
    };
    let tail = |from| zeroed(&|number| if number == last { from } else { usize::MAX });
    let is_cut = |images: &Images| {
        let segments =
            images.iter().map(|(number, image)| SegmentBlock { number: *number, bytes: image.to_vec() });
        salvage(RecoveryStart::WHOLE, segments.collect(), Some(mark)).is_cut
    };
    assert_eq!((corruption(&tail(bytes as usize), Some(mark)), is_cut(&whole)), (None, false));
    for lost in [tail(BLOCK_BYTES), tail(0), whole[..whole.len() - 1].to_vec()] {
        let of_other_wal = EndMark { salt: SALT + 1, ..mark };
        let corruptions = [None, Some(of_other_wal), Some(mark)].map(|mark| corruption(&lost, mark));
        assert_eq!(corruptions, [None, None, Some(WalCorruption::LostEnd)]);
        let copied = Some(EndMark { is_copy: true, ..mark });
        let read = recover_marked(small(), RecoveryStart::WHOLE, &lost, false, copied);
        assert!(matches!(read, Ok((RecoveryOutcome::Log(log), _)) if log.verdict == WalEnd::OutdatedCopy));
        assert!(is_cut(&lost));
    }
    assert_eq!(corruption(&zeroed(&|_| 0), Some(mark)), Some(WalCorruption::LostEnd));
    assert_eq!(corruption(&Vec::new(), Some(mark)), None, "an operator has emptied the directory");
    let mut bytes = mark.encode();
    assert_eq!((bytes.len(), EndMark::decode(&bytes)), (EndMark::BYTES, Some(mark)));
    bytes[9] ^= 1;
    assert_eq!(EndMark::decode(&bytes), None);
}

/// Startup would otherwise hold the WAL in memory twice, on top of all data.
#[test]
fn recovery_keeps_no_image_and_packs_the_payloads() {
    let mut world = World::new(1, small(), false);
    world.run(150).unwrap();
    let images = images(&world.disk);
    let mut recovery = WalRecovery::new(small(), RecoveryStart::WHOLE, first_blocks(&images)).unwrap();
    while let Some(number) = recovery.poll_segment() {
        let (_, image) = images.iter().find(|(other, _)| *other == number).unwrap();
        recovery.handle_segment(number, image.clone()).unwrap();
        assert!(image.is_unique(), "segment {number}");
    }
    let Ok(RecoveryOutcome::Log(found)) = recovery.finish(None) else { panic!("there is a log") };
    let payloads: Vec<&Bytes> =
        found.entries.iter().map(|entry| &entry.payload).filter(|it| !it.is_empty()).collect();
    assert!(payloads.iter().filter(|payload| !payload.is_unique()).count() > payloads.len() / 2);
}

#[test]
fn segments_that_a_checkpoint_covers_need_not_be_read() {
    let mut skipped = 0;
    for seed in 0..8 {
        let mut world = World::new(seed, small(), false);
        world.run(150).unwrap();
        let (commit, images) = (world.hard_state.commit, images(&world.disk));
        for applied in [0, commit.0 / 2, commit.0] {
            let start = world.writer().start_after(LogIndex(applied));
            let mut recovery = WalRecovery::new(small(), start, first_blocks(&images)).unwrap();
            while let Some(number) = recovery.poll_segment() {
                let (_, image) = images.iter().find(|(other, _)| *other == number).expect("it was listed");
                match recovery.skip_segment(image.len() as u64) {
                    true => skipped += 1,
                    false => recovery.handle_segment(number, image.clone()).unwrap(),
                }
            }
            let (whole, _) = recover_from(small(), start, &images, false).unwrap();
            let is_same = format!("{:?}", recovery.finish(None).unwrap()) == format!("{whole:?}");
            assert!(is_same, "seed {seed}, after entry {applied}");
        }
    }
    assert!(skipped > 8, "only {skipped} segments were covered");
}

#[test]
fn a_checkpoint_never_lets_the_log_begin_in_a_segment_that_has_only_its_header() {
    let mut headers_alone = 0;
    for seed in 0..8 {
        let mut world = World::new(seed, small(), false);
        world.start().unwrap();
        for _ in 0..40 {
            world.append();
            while world.write().unwrap().is_some() {}
            let before = world.writer().segment_number();
            world.idle().unwrap();
            headers_alone += world.writer().segment_number() - before;
            let start = world.writer().start_after(LogIndex(u64::MAX));
            let found = recover_from(small(), start, &images(&world.disk), false);
            assert!(matches!(found, Ok((RecoveryOutcome::Log(_), _))), "seed {seed}: {found:?}");
        }
    }
    assert!(headers_alone > 0, "no segment was full when the log became idle");
}

fn new_writer(config: WalConfig) -> WalWriter {
    let RecoveryOutcome::NoLog(none) = recover(config, &Images::new(), false).unwrap().0 else {
        panic!("no files")
    };
    WalWriter::resume(config, none.create(&config, SALT, IDENTITY).1)
}

/// Completes all pending writes as if the disk accepted them. Returns the last index of each batch.
fn drain(writer: &mut WalWriter) -> Vec<u64> {
    let mut buffer = Vec::new();
    let mut ends = Vec::new();
    while let Some(write) = writer.poll_write(&mut buffer) {
        let persisted = writer.handle_written(write.token, write.bytes).unwrap();
        if write.offset > 0 {
            ends.push(persisted.index.0);
        }
    }
    ends
}

#[test]
fn without_space_the_writer_says_what_it_can_take_and_goes_on_later() {
    let mut config = WalConfig::standard();
    config.segment_bytes_first = 1 << 20;
    let mut writer = new_writer(config);
    assert_eq!(writer.spare_capacity(), u64::MAX);
    let payload = [7; 100_000];
    writer.append(PersistTicket(1), None, vec![entry(1, 1, &payload)]);
    assert_eq!(drain(&mut writer), [1]);
    assert_eq!(writer.poll_segment(), None);
    for index in 2..=6 {
        writer.append(PersistTicket(index), None, vec![entry(1, index, &payload)]);
        assert_eq!(drain(&mut writer), [index]);
    }
    let need = writer.poll_segment().expect("asked for when an eighth is full");
    assert_eq!((need.number, need.bytes, writer.poll_segment()), (2, config.segment_bytes, None));
    writer.handle_segment_failed(2);
    let space = writer.spare_capacity();
    assert!(0 < space && space < 500_000, "{space}");
    // All entries that `spare_capacity` allows fit.
    let mut index = 6;
    while WalWriter::cost_of(payload.len()) <= writer.spare_capacity() {
        index += 1;
        writer.append(PersistTicket(index), None, vec![entry(1, index, &payload)]);
    }
    assert_eq!(drain(&mut writer), [index]);
    // Entries beyond that wait, and none is lost.
    for _ in 0..5 {
        index += 1;
        writer.append(PersistTicket(index), None, vec![entry(1, index, &payload)]);
    }
    drain(&mut writer);
    assert!(writer.has_pending() && writer.spare_capacity() == 0);
    // Each retry requests half as much, down to the size of the first segment.
    for bytes in [8 << 20, 4 << 20, 2 << 20, 1 << 20, 1 << 20] {
        writer.retry_segment();
        assert_eq!(writer.poll_segment(), Some(NeedSegment { bytes, ..need }));
        assert!(writer.lacks_space() && writer.is_full(), "a retry in flight is not yet space");
        writer.handle_segment_failed(2);
    }
    writer.retry_segment();
    assert!(writer.poll_segment().is_some());
    writer.handle_segment_ready(2);
    assert!(!writer.lacks_space() && !writer.is_full());
    assert_eq!(drain(&mut writer), [index]);
    assert_eq!((writer.segment_number(), writer.spare_capacity()), (2, u64::MAX));
    assert_eq!(writer.persisted().ticket, PersistTicket(index));
}

#[test]
fn batches_are_bounded_and_large_entries_go_alone() {
    let config = WalConfig {
        segment_bytes_first: 1 << 20,
        segment_bytes: 1 << 20,
        batch_bytes_max: 10_000,
        ..small()
    };
    let mut writer = new_writer(config);
    let sizes = [4_000, 4_000, 4_000, 50_000, 10, 9_990, 1];
    for (nth, size) in sizes.into_iter().enumerate() {
        writer.append_entry(entry(1, nth as u64 + 1, &vec![1; size]));
    }
    writer.append(PersistTicket(1), None, vec![]);
    assert_eq!(drain(&mut writer), [2, 3, 4, 6, 7]);
    // An entry that is too large for an ordinary segment gets a segment of its own size.
    writer.append(PersistTicket(2), None, vec![entry(1, 8, &vec![1; 3 << 20])]);
    let need = writer.poll_segment().unwrap();
    assert!(need.bytes > 3 << 20);
    writer.handle_segment_ready(need.number);
    assert_eq!(drain(&mut writer), [8]);
}

#[test]
fn released_segments_are_reused_only_beyond_those_that_are_retained() {
    const SEGMENT_BYTES: u64 = 1 << 16;
    let mut writer =
        new_writer(WalConfig { segment_bytes_first: SEGMENT_BYTES, segment_bytes: SEGMENT_BYTES, ..small() });
    writer.retain_released(2 * SEGMENT_BYTES);

    // Each entry fills a segment, and a checkpoint follows it.
    let mut index = 0;
    let mut recycled_by_next = |writer: &mut WalWriter| {
        index += 1;
        writer.append(PersistTicket(index), None, vec![entry(1, index, &[1; 50_000])]);
        drain(writer);
        writer.release(writer.start_after(LogIndex(index)));
        let need = writer.poll_segment().expect("the segment is full");
        writer.handle_segment_ready(need.number);
        need.recycled
    };

    assert_eq!([(); 6].map(|()| recycled_by_next(&mut writer)), [None, None, None, None, Some(1), Some(2)]);
    writer.retain_less();
    assert_eq!((writer.poll_segment_to_delete(), writer.retained_bytes_max()), (Some(3), SEGMENT_BYTES));
}

/// Entries that would begin a block without filling it go into the next batch.
#[test]
fn small_batches_end_with_their_blocks() {
    let mut writer = new_writer(WalConfig::standard());
    let append = |writer: &mut WalWriter, first: u64, count: u64| {
        (first..first + count).for_each(|index| writer.append_entry(entry(1, index, &[1; 300])));
        writer.append(PersistTicket(first), None, vec![]);
    };
    // Twelve entries fill a block, and more than half of the last block would be empty.
    append(&mut writer, 1, 14);
    assert_eq!(drain(&mut writer), [12, 14]);
    // The last block is more than half full, or the entries are too few to fill one.
    append(&mut writer, 15, 20);
    assert_eq!(drain(&mut writer), [34]);
    append(&mut writer, 35, 3);
    assert_eq!(drain(&mut writer), [37]);
    // If as many entries arrive during a write, the next write fills that block.
    append(&mut writer, 38, 1);
    let mut buffer = Vec::new();
    let write = writer.poll_write(&mut buffer).expect("one waits");
    append(&mut writer, 39, 20);
    writer.handle_written(write.token, write.bytes).unwrap();
    assert_eq!(drain(&mut writer), [50, 58]);
}

#[test]
fn a_commit_index_alone_waits_for_company_and_an_idle_batch_takes_it_along() {
    let mut writer = new_writer(small());
    let state = |commit| HardState { term: Term(1), vote: MemberId(1), commit: LogIndex(commit) };
    writer.append(PersistTicket(1), Some(state(0)), vec![entry(1, 1, b"a")]);
    assert!(!writer.needs_idle_batch());
    assert_eq!(drain(&mut writer), [1]);
    writer.set_hard_state(state(1));
    assert!(!writer.has_pending() && writer.needs_idle_batch());
    assert_eq!(drain(&mut writer), [0; 0]);
    writer.request_idle_batch();
    assert_eq!(drain(&mut writer), [1]);
    assert!(!writer.needs_idle_batch(), "once is enough");
    writer.request_idle_batch();
    assert_eq!(drain(&mut writer), [0; 0]);
    // A vote is a promise and does not wait.
    writer.set_hard_state(HardState { term: Term(2), ..state(1) });
    assert!(writer.has_pending());
}

#[test]
fn strange_directories() {
    let mut world = World::new(5, small(), false);
    world.run(80).unwrap();
    let clean = images(&world.disk);
    let truth = known(&recover(small(), &clean, false).unwrap().0, vec![]);
    let next = clean.last().unwrap().0 + 1;
    let batches = batches_of(&clean);
    let recovered =
        |images: &Images| recover(small(), images, false).map(|(outcome, _)| known(&outcome, vec![]));

    // Leftovers: a prepared segment, a short file, and an old segment under a new number.
    let mut more = clean.clone();
    let old = clean.iter().find(|s| s.0 == batches[0].0).unwrap().1.clone();
    more.extend([(next, Bytes::from(vec![0; 24 << 10])), (next + 1, Bytes::new()), (next + 2, old.clone())]);
    assert_eq!(recovered(&more), Ok(truth.clone()));
    let Ok((RecoveryOutcome::Log(log), _)) = recover(small(), &more, false) else { panic!("there is a log") };
    assert_eq!(log.fresh.number, next + 3);
    let is_unused = |number: &u64| log.resume.unused.iter().any(|(unused, _)| unused == number);
    let is_over = |number| is_unused(number) || log.fresh.recycled == Some(*number);
    assert!([next, next + 1, next + 2].iter().all(is_over));

    // A segment is missing in the middle or at the start.
    let used: Vec<u64> = {
        let mut numbers: Vec<u64> = batches.iter().map(|b| b.0).collect();
        numbers.sort_unstable();
        numbers.dedup();
        numbers
    };
    let mut rejected = 0;
    for gone in &used[..used.len() - 1] {
        let rest: Images = clean.iter().filter(|s| s.0 != *gone).cloned().collect();
        match recovered(&rest) {
            Err(WalError::Corrupt(c)) => {
                assert!(
                    matches!(c.corruption, WalCorruption::MissingSegment | WalCorruption::BatchHeader),
                    "{c:?}"
                );
                rejected += 1;
            }
            // Recovery created this segment, and the one that it was copied from is still there.
            other => assert_eq!(other, Ok(truth.clone()), "without {gone}"),
        }
    }

    assert!(rejected > 1);

    // A segment of another format version, and one of another data directory.
    let with_header = |change: &dyn Fn(&mut [u8])| {
        let mut other = clean.clone();
        let image = other.iter_mut().find(|s| s.0 == used[0]).unwrap();
        let mut bytes = image.1.to_vec();
        change(&mut bytes[..SEGMENT_HEADER_BYTES]);
        let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &bytes[16..SEGMENT_HEADER_BYTES]);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
        image.1 = Bytes::from(bytes);
        other
    };
    let newer = with_header(&|header| header[8] = 9);
    assert_eq!(recovered(&newer), Err(WalError::OtherVersion { segment: used[0], found: 9, known: 1 }));
    let Err(WalError::Corrupt(c)) = recovered(&with_header(&|header| header[24] ^= 1)) else {
        panic!("foreign")
    };
    assert_eq!(c.corruption, WalCorruption::ForeignSegment);
}

#[test]
fn frames_and_headers_come_back_as_they_were() {
    let mut prng = Prng::new(3);
    let kinds = [
        FrameKind::Entry,
        FrameKind::HardState,
        FrameKind::SnapshotMarker,
        FrameKind::ConfState,
        FrameKind::Identity,
    ];
    for _ in 0..200 {
        let payloads: Vec<Vec<u8>> = (0..prng.below(6))
            .map(|_| (0..prng.below(300)).map(|_| prng.next_u64() as u8).collect())
            .collect();
        let frames: Vec<WalFrame<'_>> = payloads
            .iter()
            .map(|payload| WalFrame {
                kind: kinds[prng.below(5) as usize],
                entry_kind: EntryKind::from_u64(prng.below(3)).unwrap(),
                term: Term(prng.next_u64()),
                index: LogIndex(prng.next_u64()),
                payload,
            })
            .collect();
        let used: usize = frames.iter().map(|f| frame_bytes(f.payload.len())).sum();
        let mut batch = vec![0xEE; block_aligned(BATCH_HEADER_BYTES + used)];
        let header = BatchHeader {
            bytes: 0,
            used_bytes: 0,
            segment: prng.next_u64(),
            salt: prng.next_u64(),
            lsn: Lsn(prng.below(1 << 50)),
            batch_number: prng.next_u64(),
            durable_to: Lsn(prng.below(1 << 50)),
            frames: 0,
            flags: prng.below(2) as u32,
        };
        let mut encoder = BatchEncoder::new(&mut batch, header);
        frames.iter().for_each(|frame| encoder.push(frame));
        let written = encoder.finish();
        assert_eq!(BatchHeader::decode(&batch), Some(written));
        let mut read = Vec::new();
        decode_frames(&written, &batch, |frame, at| {
            assert_eq!(&batch[at..at + frame.payload.len()], frame.payload);
            read.push(frame);
        })
        .unwrap();
        assert_eq!(read, frames);

        // Any flipped bit and any wrong position is detected.
        let bit = prng.below(batch.len() as u64 * 8) as usize;
        let mut flipped = batch.clone();
        flipped[bit / 8] ^= 1 << (bit % 8);
        let good = BatchHeader::decode(&flipped)
            .is_some_and(|header| decode_frames(&header, &flipped, |_, _| ()).is_ok());
        assert!(!good, "bit {bit}");
        let moved = BatchHeader { lsn: written.lsn.plus(4_096), ..written };
        assert!(frames.is_empty() || decode_frames(&moved, &batch, |_, _| ()).is_err());
        // Bytes that are not a batch never cause a panic.
        let noise: Vec<u8> = (0..4_096).map(|_| prng.next_u64() as u8).collect();
        assert_eq!(BatchHeader::decode(&noise), None);
        let wild = BatchHeader { bytes: 4_096, used_bytes: 4_096, frames: u32::MAX, ..written };
        assert!(decode_frames(&wild, &noise, |_, _| ()).is_err());
    }
}

/// Raft and the WAL, driven as the node drives them, on a disk that loses power.
struct Member {
    disk: SimDisk,
    raft: Raft,
    writer: WalWriter,
    /// All payloads since the log's first entry, in the order in which they were applied.
    applied: Vec<Bytes>,
}

impl Member {
    fn start(mut disk: SimDisk) -> Member {
        let config = raft::RaftConfig {
            uncommitted_bytes_max: usize::MAX,
            forces_sole_vote: true,
            ..raft::RaftConfig::standard(MemberId(IDENTITY.member_id), 1)
        };
        let founder = vec![(config.id, Bytes::from_static(b"{}"))];
        let mut applied = Vec::new();
        let (outcome, committed) = recover(small(), &images(&disk), true).unwrap();
        let (raft, fresh, resume) = match outcome {
            RecoveryOutcome::NoLog(none) => {
                let (fresh, resume) = none.create(&small(), SALT, IDENTITY);
                (Raft::bootstrap(config, founder), fresh, resume)
            }
            // The WAL was created, but entry 1 never reached the disk.
            RecoveryOutcome::Log(log) if log.last.1 == LogIndex(0) => {
                (Raft::bootstrap(config, founder), log.fresh, log.resume)
            }
            RecoveryOutcome::Log(log) => {
                let before = committed.last().map_or(Default::default(), |e| (e.term, e.index));
                applied.extend(committed.into_iter().map(|entry| entry.payload));
                let start = StartState {
                    conf_state: ConfState::sole(config.id),
                    hard_state: log.hard_state,
                    before,
                    entries: log.entries,
                    applied: before.1,
                };
                (Raft::restart(config, start).unwrap(), log.fresh, log.resume)
            }
        };
        carry_out(&fresh, &mut disk, |_| Ok(())).unwrap();
        Member { disk, raft, writer: WalWriter::resume(small(), resume), applied }
    }

    /// Runs one turn. A write to the disk ends in the next turn, unless the power fails first.
    fn turn(&mut self, buffer: &mut Vec<u8>, flight: &mut Option<WriteBatch>) {
        if let Some(write) = flight.take() {
            self.disk.sync_range(&file_name(write.segment), write.offset, write.bytes as u64).unwrap();
            let persisted = self.writer.handle_written(write.token, write.bytes).unwrap();
            self.raft.handle_persisted(persisted).unwrap();
        }
        while let Some(effect) = self.raft.poll_effect() {
            match effect {
                RaftEffect::Persist(PersistRequest { ticket, hard_state, entries, .. }) => {
                    self.writer.append(ticket, Some(hard_state), entries);
                }
                RaftEffect::Apply { entries } => {
                    let last = entries.last().expect("never empty").index;
                    self.applied.extend(entries.into_iter().map(|entry| entry.payload));
                    self.raft.handle_applied(last);
                }
                RaftEffect::LeaderChanged { .. } => {}
                effect => panic!("{effect:?}"),
            }
        }
        while let Some(need) = self.writer.poll_segment() {
            let name = file_name(need.number);
            self.disk.create(&name, need.bytes).unwrap();
            self.disk.sync(&name).unwrap();
            self.disk.sync_directory().unwrap();
            self.writer.handle_segment_ready(need.number);
        }
        *flight = self.writer.poll_write(buffer);
        if let Some(write) = *flight {
            self.disk.write(&file_name(write.segment), write.offset, buffer).unwrap();
        }
    }
}

#[test]
fn what_raft_applied_is_there_after_every_power_cut() {
    for seed in 0..20 {
        let mut prng = Prng::new(seed);
        let mut member = Member::start(SimDisk::default());
        let (mut buffer, mut proposed) = (Vec::new(), 0u64);
        for life in 0..8 {
            let mut flight = None;
            for _ in 0..prng.below(30) {
                if prng.chance(1, 2) {
                    let next = |n| Bytes::from(format!("{n:0200}"));
                    let some = 1 + prng.below(8);
                    if member.raft.propose((proposed..proposed + some).map(next)).is_ok() {
                        proposed += some;
                    }
                }
                member.turn(&mut buffer, &mut flight);
            }
            let (applied, mut disk) = (member.applied, member.disk);
            disk.power_cut(0, |_| CHOICES[prng.below(3) as usize]);
            member = Member::start(disk);
            let mut flight = None;
            for _ in 0..8 {
                member.turn(&mut buffer, &mut flight);
            }
            assert!(member.raft.reads_locally(), "seed {seed}, life {life}: it leads within a few turns");
            assert_eq!(member.applied[..applied.len()], applied[..], "seed {seed}, life {life}");
        }
    }
}
