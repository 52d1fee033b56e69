//! The state machine of `etchd-backup run`.
//!
//! Owns: the chain that is added to, the changes that wait for the place, and all pauses and repetitions.
//! Takes: the [`Outcome`] of each piece of work, and a [`Run::turn`] at least every [`TICK`]. Gives: [`Effect`]s.
//! Always true: objects are stored in their order. What waits is bounded, apart from one revision, and the cluster never waits.
//! Not here: how the work is done.

mod bases;
mod chain;
mod leases;
mod messages;
mod recent;
mod retry;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use self::bases::{Bases, Step};
use self::chain::Chain;
use self::leases::Leases;
pub use self::messages::{Base, Break, Config, Effect, Now, Outcome, Probe, Report, Status, WatchResponse};
use self::retry::{PAUSE_MAX, Retry};
use crate::names::{ChainId, Object, Time};
use etchd_stdx::prng::Prng;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Revision;

/// The longest time between two turns.
pub const TICK: Duration = Duration::from_millis(50);
/// An object ends when it has this share of the bytes that may wait.
const OBJECTS_WAITING: usize = 8;
/// How often a quiet cluster gets an object that says so. The users are looked at as often, which is a write for etcd's log.
const QUIET_INTERVAL: Duration = Duration::from_secs(60);
/// How long a watch may be silent although it has something to deliver.
const SILENCE_MAX: Duration = Duration::from_secs(30);
/// How long a base waits for the events of the first revision of a chain.
const LEARNING_MAX: Duration = Duration::from_secs(2);
/// How often expired objects are removed, unless a tenth of the time to keep is shorter.
const PRUNE_INTERVAL: Duration = Duration::from_secs(3_600);

/// The bugs that the simulator injects.
#[cfg(feature = "testing")]
#[derive(Clone, Copy, Debug, Default)]
pub struct InjectedBugs {
    /// A new watch continues the chain without a comparison.
    pub trusts_watches: bool,
    /// A fragment counts as the end of its revision.
    pub ends_at_fragments: bool,
}

/// A run.
pub struct Run {
    config: Config,
    prng: Prng,
    effects: VecDeque<Effect>,
    status: Status,
    /// The number of the server that is asked.
    endpoint: usize,
    chain: Option<Chain>,
    /// The number of the last watch, and while it runs, when it began and when it last had nothing to deliver or delivered something.
    watch: (u64, Option<(Monotonic, Monotonic)>),
    probing: Probing,
    outbox: Outbox,
    bases: Bases,
    leases: Leases,
    /// When expired objects are removed next; `None` while that is under way.
    prune_at: Option<Monotonic>,
    is_stopping: bool,
    /// The bugs that are on.
    #[cfg(feature = "testing")]
    pub bugs: InjectedBugs,
}

#[derive(Default)]
struct Probing {
    /// The time of the probe that is under way, and the last revision that had come by then.
    asked: Option<(Time, Revision)>,
    next_at: Monotonic,
    users_at: Monotonic,
    retry: Retry,
}

/// The objects of changes on their way to the place.
#[derive(Default)]
struct Outbox {
    /// Each has the time until which the chain is complete with it.
    objects: VecDeque<(Object, Bytes, Time)>,
    bytes: usize,
    is_storing: bool,
    /// True from the moment at which too much waits, until half of it is stored.
    is_full: bool,
    retry: Retry,
    /// The last moment at which the next object had no contents, and the end of the last one.
    empty_at: Monotonic,
    sealed_at: Monotonic,
    /// The last object that was stored, and that time of it.
    stored: Option<(Object, Time)>,
}

impl Run {
    /// A run that has asked nobody yet.
    pub fn new(config: Config) -> Run {
        Run {
            config,
            prng: Prng::new(config.seed),
            effects: VecDeque::new(),
            status: Status::default(),
            endpoint: 0,
            chain: None,
            watch: (0, None),
            probing: Probing::default(),
            outbox: Outbox::default(),
            bases: Bases::new(),
            leases: Leases::default(),
            prune_at: Some(Monotonic(0)),
            is_stopping: false,
            #[cfg(feature = "testing")]
            bugs: InjectedBugs::default(),
        }
    }

    /// Takes the next piece of work.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// The figures for monitoring.
    pub fn status(&self) -> Status {
        self.status
    }

    /// Stores what has come without waiting for more. Returns true when nothing is left.
    pub fn stop(&mut self, now: Now) -> bool {
        if !std::mem::replace(&mut self.is_stopping, true) {
            self.unwatch();
            self.seal(now.monotonic);
        }
        self.outbox.objects.is_empty()
    }

    /// Handles the result of a piece of work. A turn has to follow.
    pub fn handle(&mut self, outcome: Outcome, now: Now) {
        match outcome {
            Outcome::Probed(result) => {
                let asked = self.probing.asked.take().expect("it was asked for");
                match result {
                    Ok(probe) => self.probed(probe, asked, now),
                    Err(why) => self.leave_server("read the revision", why, now.monotonic),
                }
            }
            Outcome::Watched(number, _) if number != self.watch.0 || self.watch.1.is_none() => {}
            Outcome::Watched(_, Ok(response)) if response.compact_revision > 0 => {
                let chain = self.chain.as_mut().expect("a watch has a chain");
                match chain.compacted(response.compact_revision) {
                    Ok(()) => self.unwatch(),
                    Err(why) => self.end_chain(why, now.monotonic),
                }
            }
            Outcome::Watched(_, Ok(WatchResponse { canceled: true, cancel_reason: why, .. }) | Err(why)) => {
                self.leave_server("watch", why, now.monotonic);
            }
            Outcome::Watched(_, Ok(response)) => self.watched(response, now),
            Outcome::Ttls(result) => {
                self.leases.answered(result.is_err(), now.monotonic);
                match (result, &mut self.chain) {
                    (Ok(leases), Some(chain)) => chain.add_leases(leases),
                    (Ok(_), None) => {}
                    (Err(why), _) => self.fail("ask for a lease", Some(self.endpoint), why),
                }
            }
            Outcome::BaseTaken(result) => match (std::mem::replace(&mut self.bases.step, Step::None), result)
            {
                (Step::Taking(watch), Ok(base)) => self.bases.step = Step::Taken(watch, base),
                (_, Err(why)) => self.fail("take a base", Some(self.endpoint), why),
                (_, Ok(_)) => unreachable!("it was asked for"),
            },
            Outcome::BaseStored(result) => self.base_stored(result, now.monotonic),
            Outcome::Stored(result) => self.stored(result, now.monotonic),
            Outcome::Pruned(result) => {
                self.prune_at = self.config.keep.map(|keep| now.monotonic + PRUNE_INTERVAL.min(keep / 10));
                result.unwrap_or_else(|why| self.fail("remove expired objects", None, why));
            }
        }
    }

    /// Begins what is due.
    pub fn turn(&mut self, now: Now) {
        self.turn_outbox(now.monotonic);
        if !self.is_stopping {
            self.turn_watch(now);
            self.turn_bases(now.monotonic);
            if let Some(leases) = self.leases.ask(now.monotonic) {
                self.effects.push_back(Effect::AskTtls(self.endpoint, leases));
            }
        }
        let Some((chain, (base, _))) =
            self.chain.as_ref().and_then(|chain| Some((chain, self.bases.of(chain.id)?)))
        else {
            return;
        };
        let safe = match self.outbox.stored {
            _ if self.outbox.objects.is_empty() && chain.bytes() == 0 => {
                Some((chain.received, chain.complete_until))
            }
            stored => stored
                .filter(|(object, _)| object.chain == chain.id)
                .map(|(object, time)| (object.last, time)),
        };
        if let Some((revision, time)) = safe.filter(|(revision, _)| *revision >= base.object.last) {
            (self.status.revision, self.status.safe_until) = (revision, time.max(self.status.safe_until));
            if let Some(keep) = self.config.keep
                && self.prune_at.take_if(|at| *at <= now.monotonic).is_some()
            {
                let limit = now.unix.saturating_sub(u64::try_from(keep.as_millis()).unwrap_or(u64::MAX));
                self.effects.push_back(Effect::Prune(chain.id, limit));
            }
        }
    }

    fn fail(&mut self, work: &'static str, endpoint: Option<usize>, why: String) {
        self.status.errors += 1;
        self.effects.push_back(Effect::Report(Report::Failed(work, endpoint, why)));
    }

    fn leave_server(&mut self, work: &'static str, why: String, now: Monotonic) {
        self.fail(work, Some(self.endpoint), why);
        self.unwatch();
        // A probe that is under way will fail at the same server, and must not make the run skip the next one.
        if self.probing.asked.is_none() {
            self.endpoint = (self.endpoint + 1) % self.config.endpoints;
        }
        self.probing.retry.delay(now, PAUSE_MAX);
    }

    /// Ends the watch. The next probe begins a new one.
    fn unwatch(&mut self) {
        self.probing.next_at = Monotonic(0);
        if let Some(chain) = self.chain.as_mut().filter(|_| self.watch.1.take().is_some()) {
            chain.watch_ended();
            self.effects.push_back(Effect::Unwatch);
        }
    }

    fn end_chain(&mut self, why: Break, now: Monotonic) {
        self.unwatch();
        self.seal(now);
        let chain = self.chain.take().expect("it has not ended before");
        self.probing.retry.delay(now, PAUSE_MAX);
        self.status.holes += 1;
        self.effects.push_back(Effect::Report(Report::Broke(chain.received, why)));
    }

    fn probed(&mut self, probe: Probe, (asked, received): (Time, Revision), now: Now) {
        if self.is_stopping {
            return;
        }
        if self
            .chain
            .as_ref()
            .is_some_and(|chain| chain.id.cluster != probe.cluster || probe.revision < received)
        {
            return self.end_chain(Break::Restored, now.monotonic);
        }
        let chain = self.chain.get_or_insert_with(|| {
            let id = ChainId { began: now.unix, cluster: probe.cluster, random: self.prng.next_u64() as u32 };
            self.effects.push_back(Effect::Report(Report::Began(id, probe.revision)));
            self.bases.users = None;
            Chain::new(id, probe.revision)
        });
        self.bases.users = probe.users.or(self.bases.users);
        if self.watch.1.is_none() && !self.outbox.is_full {
            let from = match chain.watch_from(probe.revision) {
                #[cfg(feature = "testing")]
                Ok(_) if self.bugs.trusts_watches => chain.trust_by_bug(),
                Ok(from) => from,
                Err(why) => return self.end_chain(why, now.monotonic),
            };
            self.watch = (self.watch.0 + 1, Some((now.monotonic, now.monotonic)));
            self.effects.push_back(Effect::Watch(self.endpoint, from, self.watch.0));
        }
        chain.probed(probe.revision, asked, now.unix);
    }

    fn watched(&mut self, response: WatchResponse, now: Now) {
        #[cfg(feature = "testing")]
        let response =
            WatchResponse { fragment: response.fragment && !self.bugs.ends_at_fragments, ..response };
        if let Some((_, heard)) = &mut self.watch.1 {
            *heard = now.monotonic;
        }
        let chain = self.chain.as_mut().expect("a watch has a chain");
        if let Err(why) = chain.watched(response, now.unix, |lease| self.leases.see(lease)) {
            self.end_chain(why, now.monotonic);
        }
    }

    fn turn_watch(&mut self, now: Now) {
        let at = now.monotonic;
        if let Some((chain, (began, heard))) = self.chain.as_ref().zip(self.watch.1.as_mut()) {
            if at.since(*began) > PAUSE_MAX {
                self.probing.retry = Retry::default();
            }
            if !chain.is_behind() {
                *heard = at;
            } else if at.since(*heard) > SILENCE_MAX && chain.is_comparing() {
                self.end_chain(Break::Unproven, at);
            } else if at.since(*heard) > SILENCE_MAX {
                self.leave_server("watch", "the watch has fallen silent".to_owned(), at);
            }
        }
        let probing = &mut self.probing;
        if probing.asked.is_none() && probing.next_at <= at && probing.retry.is_due(at) {
            let with_users = probing.users_at <= at;
            if with_users {
                probing.users_at = at + QUIET_INTERVAL.min(Bases::gap(&self.config));
            }
            probing.asked = Some((now.unix, self.chain.as_ref().map_or(0, |chain| chain.received)));
            probing.next_at = at + self.config.interval;
            self.effects.push_back(Effect::Probe(self.endpoint, with_users));
        }
    }

    fn turn_outbox(&mut self, now: Monotonic) {
        let (bytes, is_idle) = (self.chain.as_ref().map_or(0, Chain::bytes), self.outbox.objects.is_empty());
        let is_due = match bytes {
            0 => now.since(self.outbox.sealed_at) >= QUIET_INTERVAL,
            _ => now.since(self.outbox.empty_at) >= self.config.interval,
        };
        if bytes == 0 {
            self.outbox.empty_at = now;
        }
        // While the place is busy, one large object is better than many small ones.
        if is_due && is_idle || bytes >= self.config.waiting_bytes_max / OBJECTS_WAITING {
            self.seal(now);
        }
        let outbox = &mut self.outbox;
        if let Some((object, contents, _)) =
            outbox.objects.front().filter(|_| !outbox.is_storing && outbox.retry.is_due(now))
        {
            outbox.is_storing = true;
            let earlier = [
                self.bases.of(object.chain).map(|(base, _)| base.object),
                outbox.stored.map(|(stored, _)| stored),
            ];
            let earlier =
                earlier.into_iter().flatten().filter(|earlier| earlier.chain == object.chain).collect();
            self.effects.push_back(Effect::Store(*object, contents.clone(), earlier));
        }
        if outbox.bytes >= self.config.waiting_bytes_max && !std::mem::replace(&mut outbox.is_full, true) {
            self.effects.push_back(Effect::Report(Report::Paused));
            self.unwatch();
        }
    }

    /// Ends the next object, unless it would say nothing.
    fn seal(&mut self, now: Monotonic) {
        let Some(chain) = self.chain.as_mut().filter(|chain| chain.bytes() > 0 || chain.has_later_time())
        else {
            return;
        };
        let (object, contents) = chain.seal(self.config.is_encrypted);
        self.bases.changed_bytes += contents.len() as u64;
        self.outbox.bytes += contents.len();
        self.outbox.objects.push_back((object, contents, chain.complete_until));
        (self.outbox.empty_at, self.outbox.sealed_at) = (now, now);
    }

    fn stored(&mut self, result: Result<bool, String>, now: Monotonic) {
        let outbox = &mut self.outbox;
        outbox.is_storing = false;
        if let Err(why) = result.clone() {
            outbox.retry.delay(now, PAUSE_MAX);
            return self.fail("store changes", None, why);
        }
        let (object, contents, complete_until) = outbox.objects.pop_front().expect("it was being stored");
        (outbox.stored, outbox.retry) = (Some((object, complete_until)), Retry::default());
        outbox.bytes -= contents.len();
        outbox.is_full &= outbox.bytes > self.config.waiting_bytes_max / 2;
        if result == Ok(false) && self.chain.as_ref().is_some_and(|chain| chain.id == object.chain) {
            (self.status.safe_until, self.status.revision) = (0, 0);
            self.end_chain(Break::Lost, now);
        }
    }

    fn turn_bases(&mut self, now: Monotonic) {
        let (number, watch) = self.watch;
        let is_trusted = |chain: &&Chain| {
            watch.is_some_and(|(began, _)| {
                !chain.is_comparing() && (!chain.is_learning() || now.since(began) >= LEARNING_MAX)
            })
        };
        let (id, trusted) =
            (self.chain.as_ref().map(|chain| chain.id), self.chain.as_ref().filter(is_trusted));
        match (self.bases.step, trusted) {
            (Step::None, Some(chain)) if self.bases.begin(&self.config, chain.id, number, now) => {
                self.leases.forget();
                self.effects.push_back(Effect::TakeBase(self.endpoint, chain.id));
            }
            (Step::Taken(of, _), _) if of != number || watch.is_none() => self.bases.step = Step::None,
            (Step::Taken(_, base), Some(chain)) if chain.received >= base.object.last => {
                self.bases.step = Step::Checking(base);
                self.unwatch();
            }
            (Step::Checking(base), _) if id != Some(base.object.chain) => self.bases.step = Step::None,
            (Step::Checking(base), Some(_)) => self.bases.step = Step::Ready(base),
            (Step::Ready(base), _) if self.bases.storing.is_due(now) => {
                self.bases.step = Step::Storing(base);
                self.effects.push_back(Effect::StoreBase(base.object));
            }
            _ => {}
        }
    }

    fn base_stored(&mut self, result: Result<(), String>, now: Monotonic) {
        let Step::Storing(base) = self.bases.step else { unreachable!("it was asked for") };
        if let Err(why) = result {
            self.bases.step = Step::Ready(base);
            self.bases.storing.delay(now, PAUSE_MAX);
            return self.fail("store a base", None, why);
        }
        (self.bases.step, self.bases.last, self.bases.storing) =
            (Step::None, Some((base, now)), Retry::default());
        self.effects.push_back(Effect::Report(Report::BaseStored(base.object)));
    }
}
