//! Runs of a backup beside a model of a cluster and of a place, and checker C19: every revision that is offered restores to a state
//! that the cluster has had, a time never includes a later change, and the backup catches up when all is calm.
//!
//! The cluster is a model, because it has to be restored, which the members of `world` never are.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;

use crate::history::{Trace, Violation};
use crate::injected_bug::InjectedBug;
use crate::world::Report;
use etchd_backup_core::catalogue::{Catalogue, Point, Span};
use etchd_backup_core::changes::{Changes, Event, KeyValue, Lease};
use etchd_backup_core::names::{ChainId, Kind, Object, Time};
use etchd_backup_core::run::{Base, Config, Effect, InjectedBugs, Now, Outcome, Probe, Run, WatchResponse};
use etchd_backup_core::table::Table;
use etchd_sequencer::etcd::bolt::{Plan, Writer};
use etchd_sequencer::etcd::schema::{BUCKETS, RevisionKey};
use etchd_stdx::prng::Prng;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;

/// Milliseconds of a step, of the time with faults, and of the calm time after it.
const STEP: Time = 50;
const FAULTS: Time = 120_000;
const CALM: Time = 90_000;
/// The most steps for which a question or an answer is under way.
const SLOW_STEPS: Time = 60;

type Keys = BTreeMap<Bytes, KeyValue>;

/// The revisions of a cluster from 1 on, each with its time, its events and the keys after it.
type History = Vec<(Time, Vec<Event>, Keys)>;

/// Work that is under way.
enum Work {
    Asked(Effect),
    /// A snapshot of this history, with the revision that was read before it, and its own once that is fixed.
    Snapshot(ChainId, usize, Revision, Option<Revision>),
    Done(Outcome),
}

/// A watch of one history, and the revision and the event that it delivers next.
struct Watch {
    number: u64,
    history: usize,
    next: (Revision, usize),
}

struct World {
    prng: Prng,
    now: Time,
    config: Config,
    bugs: InjectedBugs,
    run: Run,
    /// Each restore begins a new one. The cluster keeps its id.
    histories: Vec<History>,
    /// The times of the restores that no probe has shown by a lower revision. Nothing tells a run that is behind of these, so it may
    /// give a revision the time that its number had in the old history.
    unseen_restores: Vec<Time>,
    /// The time and the revision of the last probe.
    probed: (Time, Revision),
    /// When the run last said that less than two seconds were at risk. It says less while a new watch is compared.
    current_at: Time,
    compacted: Revision,
    watch: Option<Watch>,
    work: Vec<(Time, Work)>,
    snapshot: Bytes,
    place: BTreeMap<Object, Bytes>,
    /// Until these times the cluster and the place do not answer.
    away_until: [Time; 2],
    violations: Vec<Violation>,
}

/// Runs a seed.
pub fn run(seed: u64, bug: Option<InjectedBug>) -> Report {
    let mut prng = Prng::new(seed);
    let config = Config {
        endpoints: 3,
        interval: Duration::from_secs(1),
        base_interval: Duration::from_secs(5 << prng.below(5)),
        keep: prng.chance(1, 3).then_some(Duration::from_secs(40)),
        waiting_bytes_max: 500 << prng.below(6),
        is_encrypted: false,
        seed,
    };
    let bugs = InjectedBugs {
        trusts_watches: bug == Some(InjectedBug::M39),
        ends_at_fragments: bug == Some(InjectedBug::M40),
    };
    let mut world = World {
        prng,
        now: 0,
        config,
        bugs,
        run: Run::new(config),
        histories: vec![vec![(0, Vec::new(), Keys::new())]],
        unseen_restores: Vec::new(),
        probed: (0, 0),
        current_at: 0,
        compacted: 0,
        watch: None,
        work: Vec::new(),
        snapshot: Bytes::new(),
        place: BTreeMap::new(),
        away_until: [0; 2],
        violations: Vec::new(),
    };
    while world.now < FAULTS + CALM {
        world.step();
    }
    world.judge();
    let spans = world.catalogue().spans().len() as u64;
    let counts =
        vec![("spans of backups", spans), ("restores under a backup", world.histories.len() as u64 - 1)];
    Report {
        violations: world.violations,
        trace: Trace::new(false),
        summary: format!("backup of seed {seed}"),
        counts,
    }
}

impl World {
    fn history(&self) -> &History {
        self.histories.last().expect("there is one")
    }

    fn revision(&self) -> Revision {
        self.history().len() as Revision
    }

    fn has_fault(&mut self, one_in: u64) -> bool {
        self.now < FAULTS && self.prng.chance(1, one_in)
    }

    fn handle(&mut self, outcome: Outcome) {
        self.run.handle(outcome, Now { monotonic: Monotonic(self.now * 1_000_000), unix: self.now });
    }

    fn step(&mut self) {
        self.now += STEP;
        // Quiet times matter, too.
        if (self.now / 20_000) % 3 != 2 && self.has_fault(6) {
            self.write();
        }
        self.cause_faults();
        self.deliver();
        let (due, later) = std::mem::take(&mut self.work).into_iter().partition(|(at, _)| *at <= self.now);
        self.work = later;
        due.into_iter().for_each(|(_, work): (Time, Work)| self.carry_out(work));
        self.run.bugs = self.bugs;
        self.run.turn(Now { monotonic: Monotonic(self.now * 1_000_000), unix: self.now });
        if self.run.status().safe_until + 2_000 >= self.now {
            self.current_at = self.now;
        }
        while let Some(effect) = self.run.poll_effect() {
            match effect {
                Effect::Report(_) => {}
                Effect::Unwatch => self.watch = None,
                Effect::Watch(_, from, number) => {
                    self.watch = Some(Watch { number, history: self.histories.len() - 1, next: (from, 0) })
                }
                effect => self.later(Work::Asked(effect)),
            }
        }
    }

    fn later(&mut self, work: Work) {
        let steps = if self.has_fault(20) { SLOW_STEPS } else { 3 };
        self.work.push((self.now + STEP * self.prng.below(steps), work));
    }

    /// Makes a revision with one or more puts and deletes. Values are unique, and deletes are not.
    fn write(&mut self) {
        let (revision, mut keys, mut events) =
            (self.revision() + 1, self.history().last().expect("it has revision 1").2.clone(), Vec::new());
        let first = self.prng.below(6) as u8;
        for key in (first..=first + self.prng.below(3) as u8).map(|number| Bytes::from(vec![b'a' + number])) {
            let (old, mut pair) = (
                keys.remove(&key),
                KeyValue { key: key.clone(), mod_revision: revision, ..KeyValue::default() },
            );
            let is_delete = old.is_some() && self.prng.chance(1, 2);
            if !is_delete {
                (pair.create_revision, pair.version) =
                    old.map_or((revision, 1), |old| (old.create_revision, old.version + 1));
                (pair.value, pair.lease) =
                    (self.prng.next_u64().to_string().into(), self.prng.below(3).cast_signed());
                keys.insert(key, pair.clone());
            }
            events.push(Event { is_delete, kv: pair.encode_to_vec().into() });
        }
        self.histories.last_mut().expect("there is one").push((self.now, events, keys));
    }

    fn cause_faults(&mut self) {
        if self.has_fault(300) {
            self.compacted = self.compacted.max(self.revision() - self.prng.below(20).cast_signed());
        }
        for which in 0..2 {
            if self.has_fault(500) {
                self.away_until[which] = self.now + (250 << self.prng.below(7));
            }
        }
        if self.has_fault(900) {
            let kept = self.revision() - self.prng.below(5).cast_signed();
            self.histories.push(self.history()[..kept.max(1) as usize].to_vec());
            self.unseen_restores.push(self.now);
            self.compacted = self.compacted.min(self.revision());
            // The restored cluster may pass its old revision before anybody looks.
            (0..self.prng.below(8)).for_each(|_| self.write());
        }
        // The newest object of changes is lost, as when a disk is mounted again.
        if self.has_fault(3_000) {
            self.place.pop_last();
        }
        if self.has_fault(1_500) {
            (self.run, self.watch) = (Run::new(Config { seed: self.prng.next_u64(), ..self.config }), None);
            self.work.clear();
        }
    }

    /// Lets the watch deliver one message, or fail. One of a cluster that was restored may hang for a while.
    fn deliver(&mut self) {
        let (is_cut, events_max) = (self.has_fault(200), 1 + self.prng.below(5) as usize);
        let Some(watch) = &mut self.watch else { return };
        let (number, is_old) = (watch.number, watch.history + 1 < self.histories.len());
        if is_cut || self.now < self.away_until[0] || is_old && self.prng.chance(1, 30) {
            self.watch = None;
            return self.handle(Outcome::Watched(number, Err("cut".to_owned())));
        }
        let mut response = WatchResponse::default();
        if watch.next.0 < self.compacted && !is_old {
            response.compact_revision = self.compacted;
        }
        while let Some((_, events, _)) = self.histories[watch.history].get(watch.next.0 as usize - 1)
            && response.events.len() < events_max
        {
            response.events.extend(events.get(watch.next.1).cloned());
            response.fragment = watch.next.1 + 1 < events.len();
            watch.next =
                if response.fragment { (watch.next.0, watch.next.1 + 1) } else { (watch.next.0 + 1, 0) };
        }
        if !response.events.is_empty() || response.compact_revision > 0 {
            self.handle(Outcome::Watched(number, Ok(response)));
        }
    }

    fn carry_out(&mut self, work: Work) {
        let (revision, history) = (self.revision(), self.histories.len() - 1);
        let [cluster, place] =
            self.away_until.map(|until| if self.now < until { Err("away".to_owned()) } else { Ok(()) });
        let next = match work {
            Work::Done(outcome) => return self.handle(outcome),
            Work::Asked(Effect::Probe(..)) => {
                if cluster.is_ok() {
                    let (at, shown) = std::mem::replace(&mut self.probed, (self.now, revision));
                    self.unseen_restores.retain(|restored| *restored <= at || revision >= shown);
                }
                Work::Done(Outcome::Probed(cluster.map(|()| Probe { cluster: 7, revision, users: None })))
            }
            Work::Asked(Effect::AskTtls(_, ids)) => Work::Done(Outcome::Ttls(
                cluster.map(|()| ids.into_iter().map(|id| Lease { id, ttl: 100 + id }).collect()),
            )),
            Work::Asked(Effect::TakeBase(_, chain)) => Work::Snapshot(chain, history, revision, None),
            Work::Snapshot(_, of, ..) if of != history || cluster.is_err() => {
                Work::Done(Outcome::BaseTaken(Err("cut".to_owned())))
            }
            Work::Snapshot(chain, _, after, None) => Work::Snapshot(chain, history, after, Some(revision)),
            Work::Snapshot(chain, _, after, Some(own)) => {
                self.snapshot = database(&self.history()[own as usize - 1].2);
                let object = Object {
                    chain,
                    kind: Kind::Base,
                    after,
                    last: revision,
                    time: self.now,
                    is_encrypted: false,
                };
                Work::Done(Outcome::BaseTaken(Ok(Base { object, bytes: 1, users: 0 })))
            }
            Work::Asked(Effect::StoreBase(object)) => Work::Done(Outcome::BaseStored(
                place.and_then(|()| self.store(object, self.snapshot.clone())),
            )),
            Work::Asked(Effect::Store(object, contents, earlier)) => {
                let stored = place.and_then(|()| self.store(object, contents));
                Work::Done(Outcome::Stored(
                    stored.map(|()| earlier.iter().all(|it| self.place.contains_key(it))),
                ))
            }
            Work::Asked(Effect::Prune(chain, limit)) => {
                Work::Done(Outcome::Pruned(place.map(|()| self.prune(chain, limit))))
            }
            Work::Asked(other) => unreachable!("{other:?} takes no time"),
        };
        self.later(next);
    }

    /// Stores an object, and sometimes loses the answer.
    fn store(&mut self, object: Object, contents: Bytes) -> Result<(), String> {
        if self.place.insert(object, contents.clone()).is_some_and(|before| before != contents) {
            self.violation(format!("{object} was changed"));
        }
        if self.has_fault(10) { Err("lost".to_owned()) } else { Ok(()) }
    }

    fn prune(&mut self, chain: ChainId, limit: Time) {
        let kept = |catalogue: Catalogue| {
            let spans = catalogue.spans().into_iter().filter(|span| span.last.1 >= limit);
            spans.map(|span| (span.chain, (span.first.1.max(limit), span.last))).collect::<BTreeMap<_, _>>()
        };
        let before = self.catalogue();
        before.expired(chain, limit).iter().for_each(|object| drop(self.place.remove(object)));
        let (before, after) = (kept(before), kept(self.catalogue()));
        if before != after {
            self.violation(format!("a time after {limit} was removed: {before:?} has become {after:?}"));
        }
    }

    fn catalogue(&self) -> Catalogue {
        Catalogue::new(self.place.keys().copied().collect())
    }

    fn violation(&mut self, text: String) {
        self.violations.push(Violation::new("C19", text));
    }

    /// Restores a point. Returns its revision and the time at which that was made, if some history has had this state.
    fn restore(&self, catalogue: &Catalogue, span: &Span, point: Point) -> Result<(Revision, Time), String> {
        let plan = catalogue.plan(span, point);
        let mut table = Table::new(&plan.base, &self.place[&plan.base])?;
        for object in plan.changes {
            table.apply_until(&Changes::of(object, self.place[object].clone())?, point)?;
        }
        let (revision, keys) = (table.reached().0, table.with_prefix(b""));
        let states = self.histories.iter().filter_map(|history| history.get(revision as usize - 1));
        let made = states.filter(|(_, _, state)| state.values().eq(&keys)).map(|(time, ..)| *time).min();
        made.map(|time| (revision, time)).ok_or_else(|| format!("no history has had {keys:?}"))
    }

    fn judge(&mut self) {
        let catalogue = self.catalogue();
        for span in catalogue.spans() {
            let times = (span.first.1..=span.last.1).step_by(1_700).map(Point::Time);
            for point in (span.first.0..=span.last.0).map(Point::Revision).chain(times) {
                match (self.restore(&catalogue, &span, point), point) {
                    (Ok((revision, _)), Point::Revision(wanted)) if revision == wanted => {}
                    (Ok((_, made)), Point::Time(wanted)) if made <= wanted => {}
                    (Ok((_, made)), Point::Time(wanted))
                        if self
                            .unseen_restores
                            .iter()
                            .any(|at| *at <= made && wanted <= at + STEP * SLOW_STEPS) => {}
                    (found, _) => return self.violation(format!("{point:?} of {span:?} gives {found:?}")),
                }
            }
        }
        let (status, newest) =
            (self.run.status(), catalogue.having(Point::Newest).first().map(|span| span.last.0));
        if newest != Some(self.revision())
            || status.revision != self.revision()
            || self.current_at + 10_000 < self.now
        {
            self.violation(format!(
                "the cluster is at revision {}, the place at {newest:?}, and the run says {status:?}",
                self.revision()
            ));
        }
    }
}

/// The database of a snapshot with these keys.
fn database(keys: &Keys) -> Bytes {
    let record = |(pair, sub): (&KeyValue, i64)| {
        (RevisionKey::new(pair.mod_revision, sub, false).as_bytes().to_vec(), pair.encode_to_vec())
    };
    let records: BTreeMap<Vec<u8>, Vec<u8>> = keys.values().zip(0..).map(record).collect();
    let pairs = |name| records.iter().filter(move |_| name == "key");
    let mut plan = Plan::default();
    for name in BUCKETS {
        pairs(name).for_each(|(key, value)| plan.pair(key.len(), value.len()));
        plan.end_bucket(name.as_bytes());
    }
    let (mut writer, mut file) = (Writer::new(plan.finish()), Vec::new());
    for name in BUCKETS {
        pairs(name).for_each(|(key, value)| writer.pair(key, value));
        writer.end_bucket(name.as_bytes());
    }
    writer.finish();
    writer.take(&mut file, usize::MAX);
    file.into()
}
