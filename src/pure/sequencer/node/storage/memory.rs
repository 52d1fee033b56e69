//! The owner of the member's memory. It hears measurements, is in one [`State`], and says how much room there
//! is for what.
//!
//! The kernel kills a process that exceeds its limit, and kills it again at each start if its keys are the
//! reason. So nothing takes much memory unasked. A request is admitted only if there is room for it beside
//! all that were admitted before (`admission.rs`), and an entry is applied only if there is room for it now
//! ([`Memory::may_apply`]).
//!
//! Records can move to their files, and the log can be forgotten. Everything else *lasts*, and so does what
//! the next start and the ends of large leases will need. All rules count with what that *leaves* of the
//! limit.
//!
//! Take a limit of 256 MiB, whose margin is 32 MiB. If 96 MiB last, 160 MiB are left, and 128 MiB beside the
//! margin. Records may keep half of these, and the log half of the rest. When more keys have left only the
//! margin, puts are refused. Deletes may take half of it, because they are the way out. The writes of members
//! with more memory are applied until 4 MiB are left.
//!
//! Always true: a member that nobody measures has endless room.

use std::time::Duration;

use super::checkpoints::Checkpoints;
use super::log::Log;
use crate::node::core::Core;
use crate::node::memory_use::{MemoryUse, start_bytes};
use crate::node::reports::Report;
use etchd_consensus::raft::Entry;
use etchd_state::api::requests::{Operation, PutView};
use etchd_state::apply::need::{self, LEASE_BYTES, Outlook};
use etchd_stdx::limits::memory::{LIMIT_BYTES_MIN, PLAIN_GROWTH_MAX};
use etchd_stdx::limits::raft::LOG_BYTES_KEPT;
use etchd_stdx::time::Monotonic;

/// The longest time between two measurements, and that for a process which is too small to be short of
/// memory.
const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_WHILE_SMALL: Duration = Duration::from_secs(10);
/// The memory is measured this often while writes could use up the margin.
const MEASUREMENTS_IN_MARGIN: u64 = 32;

/// The states of the memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Roomy,
    /// Writes are too far ahead of the checkpoints, or the next entry waits for the room that a checkpoint
    /// makes.
    Holding,
    /// The cleaner's copies of records are too far ahead of them, too.
    Crowded,
    /// Less than the margin is left.
    Short,
    /// The memory is short, and the checkpoints lag as well.
    Jammed,
    /// The next entry does not fit, and nothing is left that could make room.
    Exhausted,
}

/// What becomes of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Write {
    /// It is taken if it fits.
    Taken,
    /// It waits for a checkpoint. An entry is dropped, and its leader sends it again.
    Delayed,
    Refused,
}

/// What the cleaner does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cleaning {
    Usual,
    /// It removes all dead records after each compaction.
    Thorough,
    /// It waits, because it copies records into memory.
    Paused,
}

/// What a state means.
#[derive(Clone, Copy)]
pub(super) struct Rules {
    /// For a request of this member's client that adds data.
    pub put: Write,
    /// For a leader's entry, and for the put of another member's client.
    pub entry: Write,
    /// The eighths of the margin that the log may take for other members, beside its part of the spare
    /// memory.
    log_eighths: u64,
    pub cleaning: Cleaning,
}

impl State {
    fn rules(self) -> Rules {
        use {Cleaning::*, Write::*};
        let (put, entry, log_eighths, cleaning) = match self {
            State::Roomy => (Taken, Taken, 1, Usual),
            State::Holding => (Delayed, Delayed, 1, Usual),
            State::Crowded => (Delayed, Delayed, 1, Paused),
            State::Short => (Refused, Taken, 1, Thorough),
            State::Jammed => (Refused, Delayed, 1, Paused),
            State::Exhausted => (Refused, Refused, 0, Thorough),
        };
        Rules { put, entry, log_eighths, cleaning }
    }
}

/// What the last measurement has left, in bytes.
#[derive(Clone, Copy)]
pub(super) struct Room {
    /// The measurement, in which only what lasts counts as used.
    lasting: MemoryUse,
    /// The part of that which the store, the leases, the users and the roles count, and the rest of the
    /// process.
    data: u64,
    others: u64,
    /// The revision of users and roles, and their part of the data.
    auth: (u64, u64),
    margin: u64,
    /// What is left of the limit beside that.
    left: u64,
    /// The same, but no more than could be made free at this moment, and without what the next entry waits
    /// for.
    reach: u64,
    /// What can be taken at once before the kernel kills the process.
    free: u64,
    /// What entries may take, as far as the next start is concerned.
    before_start_fails: u64,
    /// What answers may take.
    pub for_answer: u64,
    /// What requests may reserve without being looked at. It is 0 unless each key could get another version,
    /// too.
    pub unchecked: u64,
    /// What the store had grown by at that time.
    grown: u64,
    /// The entries and requests that have come since.
    received: u64,
}

impl Room {
    /// `passing` are the bytes of requests that wait for room, and `wanted` those of an entry that does.
    /// `last` is the measurement before, with its age.
    fn new(
        core: &Core,
        memory: MemoryUse,
        passing: u64,
        wanted: u64,
        last: Option<(&Room, Duration)>,
    ) -> Room {
        let (store, leases, margin) = (core.applier.store(), core.applier.leases(), memory.margin());
        let records = store.record_bytes_in_memory();
        let movable = if memory.budget.is_some() { records } else { 0 };
        let passing = passing + movable + core.log_bytes();
        let revision = core.applier.auth().revision();
        let known = last.map(|(last, _)| last.auth).filter(|(known, _)| *known == revision);
        let auth = known.unwrap_or_else(|| (revision, need::auth_bytes(core.applier.auth())));
        let data = store.key_bytes() + leases.len() as u64 * LEASE_BYTES + auth.1 + records - movable;
        // Nothing tells how long the rest lasts. Buffers of clients come and go, so it may grow only with the
        // data, or slowly.
        let others_max = last.map_or(u64::MAX, |(last, age)| {
            last.others + data.saturating_sub(last.data) + (margin as f64 / 8.0 * age.as_secs_f64()) as u64
        });
        let others_max = others_max.min(memory.limit - margin - memory.room_for_data_min());
        let others = memory.used.saturating_sub(passing + data).min(others_max);
        let at_start = data + others + start_bytes(store);
        let lasting = MemoryUse { used: at_start + leases.reserved_bytes(), ..memory };
        let left = memory.limit.saturating_sub(lasting.used);
        let free = memory.hard_limit.saturating_sub(memory.used + store.copy_bytes());
        // The entries of a member that is alone have all been admitted here. Until a member serves, only the
        // kernel may stop it.
        let start_limit = if core.is_ready() { memory.limit } else { memory.hard_limit };
        let before_start_fails =
            if core.raft.is_alone() { u64::MAX } else { start_limit.saturating_sub(at_start) };
        let is_ample = left.saturating_sub(margin) / 4 >= store.key_bytes();
        Room {
            lasting,
            data,
            others,
            auth,
            margin,
            left,
            reach: left.min(free.saturating_add(passing)).saturating_sub(wanted),
            free,
            before_start_fails,
            for_answer: memory.room_for_answers().max(margin / 64),
            unchecked: if is_ample { left / 8 } else { 0 },
            grown: store.grown_bytes(),
            received: 0,
        }
    }

    /// What the store, entries and requests have taken since the measurement.
    fn spent(&self, core: &Core) -> u64 {
        core.applier.store().grown_bytes() - self.grown + self.received
    }

    /// What applying an entry may take. An eighth of the margin stays free.
    pub(crate) fn for_entry(&self, is_lasting: bool) -> u64 {
        let most = if is_lasting { self.before_start_fails } else { u64::MAX };
        self.free.min(most).saturating_sub(self.margin / 8)
    }

    /// What requests may take that are admitted now. Deletes may take more of the margin than those that add
    /// data, because they are the way out. The requests of other members may take more than its own, because
    /// no two members use exactly the same.
    pub(crate) fn for_writes(&self, core: &Core, adds: bool, are_own: bool) -> u64 {
        let (store, left) = (core.applier.store(), self.left.saturating_sub(self.spent(core)));
        let beyond = |eighths: u64| left.saturating_sub(self.margin / 8 * eighths);
        let usual = beyond(if adds { 5 } else { 3 } + u64::from(are_own));
        // Whatever else has taken the margin, a delete is possible after each compaction.
        let is_first_delete = !adds && store.known_keys() == store.live_keys();
        if is_first_delete { usual.max(beyond(1) / if are_own { 4 } else { 2 }) } else { usual }
    }

    /// What all requests may hold that are under way. A start has to read them from the log.
    pub(crate) fn for_requests(&self) -> u64 {
        self.reach.max(self.margin / 2) / 4
    }

    /// What may wait for a checkpoint. A start holds it twice: as records, and as entries of the log.
    fn ahead_max(&self) -> u64 {
        (self.reach.saturating_sub(self.margin / 2) / 2).max(self.margin / 16)
    }

    /// The bytes of records that may stay in memory, of so many. All do up to half of the budget. The more
    /// there are beyond it, the more memory goes to the page cache, which keeps what is read instead of what
    /// is new.
    fn for_records(&self, records: u64) -> u64 {
        let of_budget = |budget: u64| budget.saturating_sub(records).max(budget / 8);
        let half_of_spare = self.reach.saturating_sub(self.margin) / 2;
        self.lasting.budget.map_or(u64::MAX, |budget| of_budget(budget).min(half_of_spare))
    }
}

/// The decision about an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MayApply {
    Yes,
    /// Its effect fits, and the lists of its answer do not.
    WithoutAnswer,
    /// Not before the next measurement.
    No,
}

/// An entry that waits for room.
#[derive(Clone, Copy)]
struct Blocked {
    bytes: u64,
    /// False if its bytes were kept back for it, so that they do not endanger the next start.
    is_lasting: bool,
    since: Monotonic,
}

/// The facts at the last measurement whose change calls for the next one.
#[derive(Clone, Copy, Default)]
struct Marks {
    at: Monotonic,
    written: u64,
    /// Cleaning copies segments, which each get a file.
    next_file: u64,
    is_ready: bool,
}

/// The memory of a member.
#[derive(Default)]
pub(crate) struct Memory {
    state: State,
    room: Option<Room>,
    blocked: Option<Blocked>,
    marks: Marks,
    /// True if something else has happened that calls for a measurement.
    pub(super) is_outdated: bool,
}

/// What the other parts of the storage know at a measurement.
pub(super) struct Circumstances<'a> {
    pub log: &'a Log,
    pub checkpoints: &'a mut Checkpoints,
    pub is_cleaning: bool,
    /// The bytes of the requests that wait for room.
    pub waiting_bytes: u64,
    /// A number that grows by at least the bytes that writes take.
    pub written: u64,
}

impl Memory {
    pub(super) fn rules(&self) -> Rules {
        self.state.rules()
    }

    /// What the last measurement has left, if there was one.
    pub(super) fn room(&self) -> Option<&Room> {
        self.room.as_ref()
    }

    /// The last measurement, if clients may add nothing.
    pub(super) fn shortage(&self) -> Option<MemoryUse> {
        let room = self.room?;
        if self.rules().put == Write::Refused { Some(room.lasting) } else { None }
    }

    /// True if this member has stopped applying entries.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.state == State::Exhausted
    }

    /// True while the next entry waits for room.
    pub(crate) fn is_blocking(&self) -> bool {
        self.blocked.is_some()
    }

    /// Lets the next measurement count as if all that it finds had been there for long.
    #[cfg(test)]
    pub(crate) fn forget_measurement(&mut self) {
        self.room = None;
    }

    /// True if a measurement is due.
    pub(super) fn is_due(&self, core: &Core, written: u64, now: Monotonic) -> bool {
        self.room.as_ref().is_none_or(|room| {
            written.abs_diff(self.marks.written).max(room.received) > room.margin / MEASUREMENTS_IN_MARGIN
                || self.marks.next_file != core.applier.store().next_file()
                || self.marks.is_ready != core.is_ready()
                || self.next_timeout().is_some_and(|at| at <= now)
        })
    }

    /// The time of the next measurement if nothing is written. Limits change, and so does what other
    /// processes take.
    pub(super) fn next_timeout(&self) -> Option<Monotonic> {
        let is_small =
            self.room.as_ref()?.lasting.used < LIMIT_BYTES_MIN && self.room.as_ref()?.unchecked > 0;
        let interval = if is_small { INTERVAL_WHILE_SMALL } else { INTERVAL };
        Some(if self.is_outdated { self.marks.at } else { self.marks.at + interval })
    }

    /// Takes a measurement. Returns true if a segment should move to its file.
    pub(super) fn measured(&mut self, core: &mut Core, memory: MemoryUse, around: Circumstances<'_>) -> bool {
        let Circumstances { log, checkpoints, is_cleaning, waiting_bytes, written } = around;
        let wanted = self.blocked.map_or(0, |blocked| blocked.bytes);
        let last = self.room.as_ref().map(|room| (room, core.now.since(self.marks.at)));
        let mut room = Room::new(core, memory, waiting_bytes, wanted, last);
        // Nobody has admitted under this limit what a start replays, so its entries wait for the checkpoints
        // as new writes would.
        let may_wait = !core.is_ready() && memory.budget.is_some() && !checkpoints.lacks_room();
        if may_wait && checkpoints.undurable_bytes(core) > room.ahead_max() {
            room.before_start_fails = 0;
        }
        self.blocked.take_if(|blocked| blocked.bytes <= room.for_entry(blocked.is_lasting));
        let store = core.applier.store();
        let (records, in_memory) = (store.bytes().total, store.record_bytes_in_memory());
        self.marks = Marks { at: core.now, written, next_file: store.next_file(), is_ready: core.is_ready() };
        self.is_outdated = false;

        let (ahead_max, may_move) = (room.ahead_max(), memory.budget.is_some() && in_memory > 0);
        let has_too_many = may_move && (in_memory > room.for_records(records) || self.is_blocking());
        let undurable = if has_too_many { checkpoints.undurable_bytes(core) } else { 0 };
        let is_crowded = undurable > ahead_max;
        // Each file of a checkpoint lessens the unwritten bytes, so writes wait for one segment at a time. A
        // whole checkpoint can take longer than their timeout.
        let is_ahead =
            may_move && in_memory > ahead_max / 2 && checkpoints.unwritten_bytes(core) > ahead_max / 2;
        let (since_durable, since_begun) = checkpoints.replayed_bytes(core, log);
        let lags = is_crowded || is_ahead || since_durable > ahead_max || self.is_blocking() && may_move;
        if is_crowded || is_ahead || since_begun > ahead_max / 2 || self.is_blocking() && undurable > 0 {
            checkpoints.want();
        }

        // A shortage ends later than it begins, so that it does not change with each request. A start needs
        // more for a moment.
        let wanted_left = room.margin + if self.shortage().is_some() { room.margin / 8 } else { 0 };
        let is_short = room.left < wanted_left && (core.is_ready() || !core.raft.is_alone());
        let has_waited = self.blocked.is_some_and(|blocked| blocked.since + INTERVAL <= core.now);
        let state = match (is_short, lags) {
            (_, false) if has_waited && !is_cleaning => State::Exhausted,
            (true, true) => State::Jammed,
            (true, false) => State::Short,
            (false, _) if is_crowded => State::Crowded,
            (false, _) if lags || self.is_blocking() => State::Holding,
            (false, _) => State::Roomy,
        };
        room.unchecked = if state == State::Roomy { room.unchecked } else { 0 };
        self.enter(core, state, room);

        let spare =
            room.reach.saturating_sub(room.margin + if memory.budget.is_some() { in_memory } else { 0 });
        let for_log = if core.bugs().keeps_any_log {
            u64::MAX
        } else {
            spare / 2 + room.margin / 8 * self.rules().log_eighths
        };
        // Beyond half of the data, a snapshot is hardly longer than the entries. A follower needs room for
        // new ones, too.
        let for_absent = (records / 2).max(LOG_BYTES_KEPT as u64).min(for_log / 2);
        core.applier.store_mut().set_copy_bytes_max(room.for_entry(false));
        core.raft.set_log_room(usize::try_from(for_log).unwrap_or(usize::MAX));
        core.raft.set_catch_up_room(usize::try_from(for_absent).unwrap_or(usize::MAX));
        core.counters.memory_budget = memory.budget;
        core.counters.bytes_in_files = records - in_memory;
        has_too_many
    }

    /// Changes the state, and tells the operator what has changed for clients.
    fn enter(&mut self, core: &mut Core, state: State, room: Room) {
        let before = std::mem::replace(&mut self.state, state);
        let was_short = before.rules().put == Write::Refused;
        self.room = Some(room);
        let newly_blocked = if self.is_exhausted() && before != state { self.blocked } else { None };
        match (newly_blocked, was_short, self.shortage()) {
            (Some(Blocked { bytes, is_lasting, .. }), ..) => {
                core.report(Report::EntryWaits { needed: bytes, left: room.for_entry(is_lasting) });
            }
            (None, false, Some(memory)) => core.report(Report::MemoryFull(memory)),
            (None, true, None) => core.report(Report::MemoryHasRoom),
            (None, ..) => {}
        }
        core.is_view_outdated |=
            was_short != self.shortage().is_some() || self.is_exhausted() != (before == State::Exhausted);
    }

    /// Decides about entries or a request of so many bytes. They may take half of what is kept free while
    /// entries are applied.
    #[inline]
    pub(super) fn may_receive(&mut self, core: &Core, bytes: u64) -> bool {
        let Some(room) = &mut self.room else { return true };
        let fits = bytes == 0 || room.spent(core) + bytes + room.margin / 16 <= room.free;
        room.received += if fits { bytes } else { 0 };
        fits
    }

    /// Decides about a put of so many bytes in the log. The chunk of versions that it may need fits into what
    /// is kept free.
    #[inline]
    pub(crate) fn may_put(&mut self, core: &Core, put: &PutView<'_>, bytes: usize) -> bool {
        let bytes = if put.ignore_value { core.applier.need_of_put(put, 0).data } else { bytes as u64 };
        self.fits(core, bytes, true)
    }

    /// Decides about any other entry, which has this operation. `is_answered` tells whether a client of this
    /// member waits for it.
    pub(crate) fn may_apply(
        &mut self,
        core: &Core,
        entry: &Entry,
        operation: &Operation,
        is_answered: impl FnOnce() -> bool,
    ) -> MayApply {
        let Some(room) = &self.room else { return MayApply::Yes };
        let left = room.for_entry(true).saturating_sub(room.spent(core));
        let most = entry.payload.len() as u64 * PLAIN_GROWTH_MAX + 3 * core.applier.store().key_bytes();
        let (need, is_lasting) = match operation {
            Operation::LeaseRevoke(revoke) => {
                let data = core.applier.leases().get(revoke.id).map_or(0, |lease| lease.tombstones_bytes);
                (need::Need { data, ..need::Need::default() }, false)
            }
            Operation::Txn(txn) if most <= left && need::is_plain(txn) => return MayApply::Yes,
            Operation::DeleteRange(_) if most <= left => return MayApply::Yes,
            _ => (core.applier.need(operation, Outlook { ahead: 0, room: left }), true),
        };
        let (small, for_answer) = (room.margin / 64, room.for_answer.saturating_sub(room.spent(core)));
        if need.data > 0 && !self.fits(core, need.data, is_lasting) {
            return MayApply::No;
        }
        if need.answer <= small || !is_answered() || core.bugs().applies_anything {
            return MayApply::Yes;
        }
        self.room.iter_mut().for_each(|room| room.for_answer = room.for_answer.saturating_sub(need.answer));
        self.is_outdated = true;
        if need.answer <= for_answer { MayApply::Yes } else { MayApply::WithoutAnswer }
    }

    /// True if an entry may take so many bytes. Otherwise it waits for the next measurement.
    #[inline]
    fn fits(&mut self, core: &Core, bytes: u64, is_lasting: bool) -> bool {
        let fits =
            self.room.as_ref().is_none_or(|room| room.spent(core) + bytes <= room.for_entry(is_lasting));
        if !fits && !core.bugs().applies_anything {
            self.blocked = Some(Blocked { bytes, is_lasting, since: core.now });
            self.is_outdated = true;
        }
        !self.is_blocking()
    }
}
