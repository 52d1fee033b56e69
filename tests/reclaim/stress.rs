//! One writer and several readers on threads of their own, like the sequencer and its shards. Run it natively
//! and with the sanitizers.
//!
//! The writer puts, deletes, compacts and cleans. The readers do short reads and reads that span many turns,
//! follow the revision log as watchers do, and hold records that are being sent to clients. Everything that is
//! read is compared with a precomputed history.
//!
//! Usage: stress [revisions]

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use etchd_reclaim::mesh::{EpochReader, Publisher, SleepState, mailbox, notice, published};
use etchd_reclaim::mvcc::{
    KeyRange, KeyVersion, KvView, LogCursor, RangeQuery, RangeResult, RangeWalk, RecordRef, RetiredMemory,
    SortOrder, Store,
};
use etchd_reclaim::prng::Prng;
use etchd_reclaim::shard::slot::ShardSlot;
use etchd_reclaim::types::Revision;
use etchd_reclaim::work::{SliceStep, WorkBudget};

const READERS: usize = 3;
const KEYS: usize = 96;
/// The values are long enough that segments are rewritten.
const VALUE_BYTES: usize = 700;
/// The writer waits for readers that are further behind than this number of revisions.
const LAG_MAX: Revision = 400;
/// The run has failed if there was no progress for this time.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// One change of a key.
#[derive(Clone, Copy)]
struct Known {
    main: Revision,
    /// 0 for a deletion.
    create: Revision,
    version: i64,
}

/// Everything that will be written.
struct History {
    /// The keys that each revision changes, from revision 2 on, in the order of the changes.
    changes: Vec<Vec<usize>>,
    keys: Vec<Vec<Known>>,
}

impl History {
    fn new(revisions: usize) -> History {
        let mut prng = Prng::new(revisions as u64);
        let mut history = History { changes: vec![Vec::new(); 2], keys: vec![Vec::new(); KEYS] };
        for main in 2..2 + revisions as Revision {
            let mut keys = Vec::new();
            for _ in 0..1 + prng.below(3) {
                // Some keys change all the time, others rarely.
                let bound = if prng.chance(1, 2) { 4 } else { KEYS as u64 };
                let key = prng.below(bound) as usize;
                if !keys.contains(&key) {
                    keys.push(key);
                }
            }
            for &key in &keys {
                let live = history.keys[key].last().copied().filter(|known| known.create != 0);
                let known = match live {
                    Some(_) if prng.chance(1, 4) => Known { main, create: 0, version: 0 },
                    Some(live) => Known { main, version: live.version + 1, ..live },
                    None => Known { main, create: main, version: 1 },
                };
                history.keys[key].push(known);
            }
            history.changes.push(keys);
        }
        history
    }

    fn last(&self) -> Revision {
        self.changes.len() as Revision - 1
    }

    /// The version of `key` that a read at `revision` sees; `None` if the key does not exist then.
    fn at(&self, key: usize, revision: Revision) -> Option<Known> {
        let changes = &self.keys[key];
        let after = changes.partition_point(|known| known.main <= revision);
        Some(changes[after.checked_sub(1)?]).filter(|known| known.create != 0)
    }
}

fn name(key: usize) -> Vec<u8> {
    // The keys have a common prefix and are in the order of their numbers. Some are longer than what an index
    // entry can hold.
    let tail = if key.is_multiple_of(5) { "x".repeat(60) } else { String::new() };
    format!("/registry/{key:04}/{tail}").into_bytes()
}

fn value(key: usize, main: Revision) -> Vec<u8> {
    let mut value = format!("{key} at {main} ").into_bytes();
    value.resize(VALUE_BYTES, b'a' + (main % 26) as u8);
    value
}

fn check_record(record: &RecordRef, key: usize, known: Known) {
    assert_eq!((record.main(), record.create(), record.version()), (known.main, known.create, known.version));
    assert_eq!(record.key(), name(key));
    if known.create != 0 {
        assert_eq!(record.value(), value(key, known.main));
    }
}

fn check_version(view: &KvView, key: usize, version: Option<KeyVersion>, known: Option<Known>, what: &str) {
    let numbers = |v: KeyVersion| (v.main, v.create, v.version);
    let expected = known.map(|known| (known.main, known.create, known.version));
    assert_eq!(version.map(numbers), expected, "{what} of key {key}");
    if let (Some(version), Some(known)) = (version, known) {
        check_record(&view.record(version.addr), key, known);
    }
}

/// A range that takes many turns, and pins its revision.
struct LongRead {
    walk: RangeWalk,
    keys: (usize, usize),
    limit: usize,
}

impl LongRead {
    fn new(prng: &mut Prng, revision: Revision) -> LongRead {
        let from = prng.below(KEYS as u64) as usize;
        let to = from + 1 + prng.below((KEYS - from) as u64) as usize;
        let limit = if prng.chance(1, 3) { 1 + prng.below(20) as usize } else { 0 };
        let query = RangeQuery {
            limit: limit as i64,
            sort_order: SortOrder::Ascend,
            ..RangeQuery::plain(KeyRange::Between(name(from).into(), name(to).into()), revision)
        };
        LongRead { walk: RangeWalk::new(query), keys: (from, to), limit }
    }

    fn check(&self, found: &RangeResult, history: &History) {
        let revision = self.walk.revision();
        let expected: Vec<(usize, Known)> = (self.keys.0..self.keys.1)
            .filter_map(|key| history.at(key, revision).map(|known| (key, known)))
            .collect();
        assert_eq!(found.count, expected.len() as i64, "count at {revision} of {:?}", self.keys);
        let shown = if self.limit == 0 { expected.len() } else { expected.len().min(self.limit) };
        assert_eq!((found.records.len(), found.more), (shown, shown < expected.len()));
        for (record, (key, known)) in found.records.iter().zip(expected) {
            check_record(record, key, known);
        }
    }
}

/// A reader, which does the work of a shard.
struct Shard<'a> {
    history: &'a History,
    views: EpochReader<KvView>,
    slot: ShardSlot,
    prng: Prng,
    long_reads: VecDeque<LongRead>,
    /// The revision up to which the watcher has all events, and its position in the revision log; `None` if there
    /// is no watcher.
    delivered: Option<(Revision, LogCursor)>,
    /// Records that the kernel is still sending.
    sending: VecDeque<(RecordRef, usize, Known)>,
    turns: u64,
    long_reads_done: u64,
}

impl Shard<'_> {
    /// Takes one turn and returns the revision of its view.
    fn turn(&mut self) -> Revision {
        let Shard { history, views, slot, prng, long_reads, delivered, sending, .. } = self;
        let views = views.enter();
        let view = views.load();
        let (low, high) = (view.compact_revision().max(1), view.revision());
        let pick = |prng: &mut Prng| low + prng.below((high - low) as u64 + 1) as Revision;
        for _ in 0..prng.below(6) {
            // Lets the writer run meanwhile, even with fewer CPUs than threads.
            if prng.chance(1, 8) {
                thread::yield_now();
            }
            let revision = if prng.chance(1, 2) { low } else { pick(prng) };
            let key = prng.below(KEYS as u64) as usize;
            let known = history.at(key, revision);
            let version = view.get(&name(key), revision);
            check_version(view, key, version, known, "the version");
            if let (Some(version), Some(known)) = (version, known) {
                sending.push_back((view.record(version.addr), key, known));
            }
        }
        if long_reads.len() < 4 && prng.chance(1, 3) {
            let revision = [low, high, pick(prng)][prng.below(3) as usize];
            long_reads.push_back(LongRead::new(prng, revision));
        }
        // Each of them may see a newer view.
        for _ in 0..long_reads.len() {
            let mut read = long_reads.pop_front().expect("it was counted");
            match read.walk.step(&views.load().clone(), &mut WorkBudget::new(1 + prng.below(6) as u32)) {
                SliceStep::Done(found) => {
                    read.check(&found, history);
                    self.long_reads_done += 1;
                }
                SliceStep::More => long_reads.push_back(read),
            }
        }
        let view = views.load();
        if delivered.is_none() && prng.chance(1, 40) {
            // From here on the watcher pins a revision.
            *delivered = Some((view.revision(), LogCursor::at(view.revision() + 1)));
        }
        for _ in 0..prng.below(40) {
            let Some((next, cursor)) = delivered.as_mut().filter(|(next, _)| *next < view.revision()) else {
                break;
            };
            let main = *next + 1;
            for &key in &history.changes[main as usize] {
                let record = view.next_record(cursor).expect("the log is whole from the pinned revision on");
                let at = history.keys[key].partition_point(|known| known.main < main);
                check_record(&record, key, history.keys[key][at]);
                let previous = view.previous(&name(key), main);
                check_version(view, key, previous, history.at(key, main - 1), "the previous version");
            }
            *next = main;
        }
        if prng.chance(1, 60) {
            // The watcher ends. Another one starts in a later turn.
            *delivered = None;
        }
        let reads = long_reads.iter().map(|read| read.walk.revision());
        slot.announce_pinned(reads.chain(delivered.as_ref().map(|(revision, _)| *revision)).min());
        let revision = view.revision();
        drop(views);
        while sending.len() > 30 {
            let (record, key, known) = sending.pop_front().expect("it was counted");
            check_record(&record, key, known);
        }
        self.turns += 1;
        revision
    }

    fn run(mut self, progress: &AtomicU64) -> (u64, u64) {
        let last = self.history.last();
        loop {
            let revision = self.turn();
            progress.fetch_add(1, Ordering::Relaxed);
            if revision == last && self.delivered.as_ref().is_none_or(|(delivered, _)| *delivered == last) {
                break;
            }
            if self.turns.is_multiple_of(16) {
                thread::yield_now();
            }
        }
        self.sending.iter().for_each(|(record, key, known)| check_record(record, *key, *known));
        self.slot.announce_pinned(None);
        (self.turns, self.long_reads_done)
    }
}

/// The writer, which does the work of the sequencer.
struct Writer<'a> {
    history: &'a History,
    store: Store,
    publisher: Publisher<KvView, Vec<RetiredMemory>>,
    slots: Vec<ShardSlot>,
    compacted: (Revision, u64),
    prng: Prng,
    /// The number of slices that cleaned something, of those that a pinned revision held back, and of the
    /// turns that waited for an epoch.
    cleaned: u64,
    held_back: u64,
    waited: u64,
}

impl Writer<'_> {
    fn apply(&mut self) {
        let main = self.store.revision() + 1;
        for &key in &self.history.changes[main as usize] {
            let changes = &self.history.keys[key];
            let known = changes[changes.partition_point(|known| known.main < main)];
            if known.create == 0 {
                assert!(self.store.delete(&name(key)).is_some());
            } else {
                self.store.put(&name(key), &value(key, main), 0);
            }
        }
        assert_eq!(self.store.end_txn(), main);
    }

    fn publish(&mut self) {
        let retired = self.store.take_retired();
        self.publisher.publish(self.store.view());
        if self.store.compact_revision() != self.compacted.0 {
            self.compacted = (self.store.compact_revision(), self.publisher.epoch());
        }
        if !retired.is_empty() {
            self.publisher.retire(retired);
        }
    }

    /// Cleans as `SequencerDriver::turn` does. True if nothing is left to clean.
    fn clean(&mut self) -> bool {
        let mut is_done = false;
        if self.publisher.have_readers_reached(self.compacted.1) {
            let oldest_pinned = self.slots.iter().filter_map(ShardSlot::oldest_pinned).min();
            let target = oldest_pinned.unwrap_or(Revision::MAX).min(self.store.compact_revision());
            self.held_back += u64::from(target < self.store.compact_revision());
            let mut work = WorkBudget::new(400);
            is_done = self.store.clean(target, self.prng.chance(1, 50), &mut work) == SliceStep::Done(());
            if work.used() > 0 {
                self.cleaned += 1;
                self.publish();
            }
        } else {
            self.waited += 1;
        }
        self.publisher.collect();
        is_done
    }

    fn run(&mut self, progress: &AtomicU64) {
        let last = self.history.last();
        while self.store.revision() < last {
            progress.fetch_add(1, Ordering::Relaxed);
            let oldest_pinned = self.slots.iter().filter_map(ShardSlot::oldest_pinned).min();
            if oldest_pinned.is_none_or(|pinned| self.store.revision() - pinned < LAG_MAX) {
                for _ in 0..1 + self.prng.below(6) {
                    if self.store.revision() < last {
                        self.apply();
                    }
                }
                let kept = self.prng.below(60) as Revision;
                let compact = self.store.revision() - kept;
                if self.prng.chance(1, 8) && compact > self.store.compact_revision().max(1) {
                    self.store.compact(compact);
                }
                self.publish();
            } else {
                thread::yield_now();
            }
            self.clean();
        }
    }
}

fn main() {
    let revisions = std::env::args().nth(1).map_or(60_000, |n| n.parse().expect("a number of revisions"));
    // The other threads would wait for ever for a thread that panicked.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::exit(101);
    }));
    let progress: Arc<AtomicU64> = Arc::default();
    watch_over(Arc::clone(&progress));
    pass_messages(revisions * 5, &progress);

    let history = History::new(revisions);
    let mut store = Store::new(7);
    let (publisher, readers) = published(store.view(), READERS);
    let slots: Vec<ShardSlot> = (0..READERS).map(|_| ShardSlot::new()).collect();
    let mut writer = Writer {
        history: &history,
        store,
        publisher,
        slots: slots.clone(),
        compacted: (-1, 0),
        prng: Prng::new(1),
        cleaned: 0,
        held_back: 0,
        waited: 0,
    };
    let (turns, long_reads) = thread::scope(|scope| {
        let shards = readers.into_iter().zip(slots).enumerate();
        let shards = shards.map(|(number, (views, slot))| Shard {
            history: &history,
            views,
            slot,
            prng: Prng::new(100 + number as u64),
            long_reads: VecDeque::new(),
            delivered: None,
            sending: VecDeque::new(),
            turns: 0,
            long_reads_done: 0,
        });
        let threads: Vec<_> = shards.map(|shard| scope.spawn(|| shard.run(&progress))).collect();
        writer.run(&progress);
        let counts = threads.into_iter().map(|thread| thread.join().expect("a shard saw what was written"));
        counts.fold((0, 0), |sum, count| (sum.0 + count.0, sum.1 + count.1))
    });
    // No reader is left, so everything but the live records can be freed. This revision may already be compacted.
    if writer.store.compact_revision() < history.last() {
        writer.store.compact(history.last());
    }
    writer.publish();
    while !writer.clean() {}
    writer.publish();
    writer.publisher.collect();
    let live = (0..KEYS).filter(|key| history.at(*key, history.last()).is_some()).count();
    let bytes = writer.store.bytes();
    assert!(bytes.retained < (live as u64 + 8) * (VALUE_BYTES as u64 + 250), "{bytes:?} for {live} keys");
    let Writer { cleaned, held_back, waited, .. } = writer;
    assert!(cleaned > 0 && held_back > 0 && long_reads > 0, "nothing was at stake");
    println!(
        "{revisions} revisions, {turns} turns, {long_reads} long reads, {cleaned} slices of cleaning, \
         {held_back} held back by a pinned revision, {waited} by an epoch"
    );
}

/// Two threads pass boxes to each other, and sleep whenever they can.
fn pass_messages(count: usize, progress: &AtomicU64) {
    const CREDITS: usize = 3;
    let (mut there, mut from_here) = mailbox::<Box<usize>>(CREDITS);
    let (mut back, mut from_there) = mailbox::<Box<usize>>(CREDITS);
    let sleeps = [SleepState::new(), SleepState::new()];
    let here = thread::current();
    thread::scope(|scope| {
        let responding = scope.spawn(|| {
            let mut seen = 0;
            while seen < count {
                while let Some(boxed) = from_here.receive() {
                    assert_eq!(*boxed, seen);
                    seen += 1;
                    assert!(back.send(boxed).is_ok(), "answers have room for all credits");
                    if sleeps[0].notify(notice::CALLED) {
                        here.unpark();
                    }
                }
                if seen < count {
                    sleep(&sleeps[1]);
                }
            }
        });
        let (mut sent, mut responded) = (0, 0);
        while responded < count {
            while sent < count && sent - responded < CREDITS {
                assert!(there.send(Box::new(sent)).is_ok(), "there is room for all credits");
                sent += 1;
                if sleeps[1].notify(notice::CALLED) {
                    responding.thread().unpark();
                }
            }
            while let Some(boxed) = from_there.receive() {
                assert_eq!(*boxed, responded);
                responded += 1;
            }
            progress.fetch_add(1, Ordering::Relaxed);
            if responded < sent && (sent == count || sent - responded == CREDITS) {
                sleep(&sleeps[0]);
            }
        }
        // The thread sanitizer recognises the end of a thread only by an explicit `join`, not by the end of
        // the scope.
        responding.join().expect("the other thread ends");
    });
}

/// Sleeps until another thread sends a notice.
fn sleep(state: &SleepState) {
    if state.try_sleep() {
        thread::park();
    }
    state.awake();
}

/// Ends the process if there is no more progress.
fn watch_over(progress: Arc<AtomicU64>) {
    thread::spawn(move || {
        let mut before = u64::MAX;
        loop {
            let now = progress.load(Ordering::Relaxed);
            if now == before {
                eprintln!("nothing goes on for {WAIT_MAX:?}: a deadlock or a lost wake");
                std::process::exit(1);
            }
            before = now;
            thread::sleep(WAIT_MAX);
        }
    });
}
