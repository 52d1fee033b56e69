//! Builds the threads' workers from a scenario.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::keys::KeyPicker;
use super::kinds::{
    ChurnLoad, CompactLoad, FillLoad, GetLoad, LeaseLoad, LockLoad, PutLoad, RangeLoad, RangeShape,
    RequestKind, TxnLoad, UpdateLoad,
};
use super::order::WatchBaseline;
use super::{ConnectionUse, LoadWorker, RequestSchedule, RequestSource, ThreadWatchers, ValueGenerator};
use crate::checks::ObservationLog;
use crate::scenario::{self, CommonLoadFields, KeyChoice, KeySet, Scenario};
use crate::wire::{HeaderEncoder, WireProtocol};

/// The most puts in a fill transaction. etcd allows 128.
const FILL_PUTS_MAX: usize = 100;
/// The size limit of a fill transaction, unless a single value is larger.
const FILL_BYTES_MAX: usize = 256 << 10;
/// Concurrent fill transactions per thread.
const FILL_CONCURRENCY: u32 = 4;

/// The most single-request connections that a thread has open at once. Further requests wait, which their
/// latencies show.
const FRESH_LINKS: usize = 64;

/// One thread's share of the work.
#[derive(Clone, Copy, Debug)]
pub struct ThreadShare {
    /// The number of the thread, from 0.
    pub thread: u32,
    /// The number of threads.
    pub threads: u32,
    /// The number of the run. It seeds random choices and marks values.
    pub run: u64,
}

impl ThreadShare {
    /// This thread's share of `count` items.
    pub fn of(self, count: u32) -> u32 {
        count / self.threads + u32::from(self.thread < count % self.threads)
    }

    /// This thread's key picker for load number `load`, with a seed that differs by thread and load.
    fn picker(self, keys: &KeySet, pick: KeyChoice, load: usize) -> KeyPicker {
        let seed = self.run ^ u64::from(self.thread) << 32 ^ (load as u64) << 48;
        KeyPicker::new(keys, pick, self.thread.into(), self.threads.into(), seed)
    }
}

/// Builds a load's request generator for one thread.
type GeneratorFactory<'a> = Box<dyn Fn(ThreadShare, KeyPicker, ObservationLog) -> Box<dyn RequestKind> + 'a>;

/// One load of a scenario.
pub struct PlannedLoad<'a> {
    /// The name in the result.
    pub name: String,
    /// The kind of the request, as in the scenario.
    pub request: &'static str,
    /// When requests are due.
    pub pace: scenario::LoadPace,
    /// True if each request gets a new connection.
    pub is_fresh: bool,
    keys: &'a KeySet,
    pick: KeyChoice,
    make: GeneratorFactory<'a>,
}

/// The loads of a scenario, in the order of the result.
pub fn loads(scenario: &Scenario) -> Vec<PlannedLoad<'_>> {
    let mut loads: Vec<PlannedLoad<'_>> = Vec::new();
    let mut add = |request: &'static str, common: &CommonLoadFields<'_>, make: GeneratorFactory<'static>| {
        loads.push(PlannedLoad {
            name: common.name.unwrap_or(request).to_owned(),
            request,
            pace: common.pace.expect("the scenario was checked"),
            is_fresh: false,
            keys: &scenario.keys[common.keys],
            pick: common.pick,
            make,
        });
    };
    for put in &scenario.put {
        let keys = scenario.keys[&put.keys].clone();
        add(
            "put",
            &put.common(),
            Box::new(move |share, picker, log| Box::new(put_load(&keys, picker, share, log))),
        );
    }
    for get in &scenario.get {
        let is_serializable = get.serializable;
        add(
            "get",
            &get.common(),
            Box::new(move |share, picker, log| get_load(picker, share, log, is_serializable)),
        );
    }
    for range in &scenario.range {
        let (limit, is_serializable) = (range.limit, range.serializable);
        let reads = match (range.pages, range.stream) {
            (true, _) => RangeShape::Pages,
            (_, true) => RangeShape::Stream,
            _ => RangeShape::Some,
        };
        let make: GeneratorFactory<'static> =
            Box::new(move |_, picker, _| Box::new(RangeLoad::new(picker, limit, reads, is_serializable)));
        add("range", &range.common(), make);
    }
    for txn in &scenario.txn {
        let (keys, gets, puts) = (scenario.keys[&txn.keys].clone(), txn.gets, txn.puts);
        let make: GeneratorFactory<'static> = Box::new(move |share, picker, log| {
            Box::new(TxnLoad::new(self::put_load(&keys, picker, share, log), gets, puts))
        });
        add("txn", &txn.common(), make);
    }
    for update in &scenario.update {
        let keys = scenario.keys[&update.keys].clone();
        let make: GeneratorFactory<'static> = Box::new(move |share, picker, log| {
            Box::new(UpdateLoad::new(put_load(&keys, picker, share, log), share.run))
        });
        add("update", &update.common(), make);
    }
    for lease in &scenario.lease {
        let (keys, ttl) = (scenario.keys[&lease.keys].clone(), lease.ttl.0.as_secs());
        let (is_kept, keys_per_lease) = (lease.keep_alive, lease.keys_per_lease);
        let make: GeneratorFactory<'static> = Box::new(move |share, picker, log| {
            Box::new(LeaseLoad::new(put_load(&keys, picker, share, log), ttl, is_kept, keys_per_lease))
        });
        add("lease", &lease.common(), make);
    }
    for lock in &scenario.lock {
        let (keys, ttl) = (scenario.keys[&lock.keys].clone(), lock.ttl.0.as_secs());
        let make: GeneratorFactory<'static> = Box::new(move |share, picker, log| {
            Box::new(LockLoad::new(put_load(&keys, picker, share, log), ttl))
        });
        add("lock", &lock.common(), make);
    }
    for connect in &scenario.connect {
        add(
            "connect",
            &connect.common(),
            Box::new(move |share, picker, log| get_load(picker, share, log, false)),
        );
    }
    for churn in &scenario.churn {
        let keys = scenario.keys[&churn.keys].clone();
        let make: GeneratorFactory<'static> =
            Box::new(move |share, picker, log| Box::new(ChurnLoad(put_load(&keys, picker, share, log))));
        add("churn", &churn.common(), make);
    }
    for compact in &scenario.compact {
        let is_physical = compact.physical;
        add(
            "compact",
            &compact.common(),
            Box::new(move |_, picker, _| Box::new(CompactLoad::new(picker, is_physical))),
        );
    }
    loads.iter_mut().for_each(|load| load.is_fresh = load.request == "connect");
    loads
}

fn put_load(keys: &KeySet, picker: KeyPicker, share: ThreadShare, log: ObservationLog) -> PutLoad {
    let value_bytes = keys.value_size.0;
    PutLoad { picker, values: ValueGenerator::new(share.run, value_bytes), value_bytes, log }
}

fn get_load(
    picker: KeyPicker,
    share: ThreadShare,
    log: ObservationLog,
    is_serializable: bool,
) -> Box<dyn RequestKind> {
    Box::new(GetLoad { picker, run: share.run, is_serializable, log })
}

/// The roles of a thread's connections, with the shared ones first. Over gRPC, each slow watch group adds one
/// connection. Over the gateway, each watcher adds one. The slots for single-request connections come last.
pub fn roles(scenario: &Scenario, share: ThreadShare) -> Vec<ConnectionUse> {
    let mut roles = vec![ConnectionUse::Shared; share.of(scenario.connections) as usize];
    for watch in &scenario.watch {
        let slow = watch.slow.map(|bytes| u32::try_from(bytes.0).unwrap_or(u32::MAX));
        if scenario.gateway {
            let count = share.of(watch.watchers);
            roles.extend((0..count).map(|_| {
                slow.map_or(ConnectionUse::Watcher, |bytes| ConnectionUse::Slow(bytes.div_ceil(count)))
            }));
        } else {
            roles.extend(slow.map(ConnectionUse::Slow));
        }
    }
    if !scenario.connect.is_empty() {
        roles.extend([ConnectionUse::Fresh; FRESH_LINKS]);
    }
    roles
}

/// Builds a thread's loads and watchers. `links` holds the protocol and role of each connection, in the order of
/// [`roles`]. `baselines` holds the current versions of the watched keys, by prefix.
pub fn worker(
    scenario: &Scenario,
    share: ThreadShare,
    links: Vec<(impl Into<WireProtocol>, ConnectionUse)>,
    baselines: &BTreeMap<Arc<str>, Arc<WatchBaseline>>,
) -> LoadWorker {
    let all = loads(scenario);
    let count = all.len() as f64;
    let loads = all.iter().enumerate().map(|(at, load)| {
        let pace = match load.pace {
            scenario::LoadPace::Closed(concurrency) => RequestSchedule::closed(share.of(concurrency)),
            scenario::LoadPace::Open(rate) => {
                // Stagger the threads and the loads, so that loads with the same rate are not due at the same
                // moment.
                let interval = 1e9 / rate;
                let turn = f64::from(share.thread) + at as f64 / count;
                RequestSchedule::open(turn * interval, f64::from(share.threads) * interval)
            }
        };
        let mut slow = scenario.watch.iter().filter(|watch| watch.slow.is_some());
        let is_read_slowly = slow.any(|watch| scenario.keys[&watch.keys].prefix == load.keys.prefix);
        let log = ObservationLog::new(load.keys).keeping_events(is_read_slowly);
        let kind = (load.make)(share, share.picker(load.keys, load.pick, at), log);
        RequestSource { kind, pace, is_fresh: load.is_fresh }
    });
    let mut watchers = ThreadWatchers::new(share.run, scenario.watch.len());
    let shared = links.iter().filter(|(_, role)| *role == ConnectionUse::Shared).count();
    let mut slow = shared;
    for (group, watch) in scenario.watch.iter().enumerate() {
        let keys = &scenario.keys[&watch.keys];
        let prefix: Arc<str> = keys.prefix.as_str().into();
        for number in (share.thread..watch.watchers).step_by(share.threads as usize) {
            let key = watch.one_key.then(|| u64::from(number) % keys.count);
            // This follows the order of the connections in `roles`.
            let link = match watch.slow {
                _ if scenario.gateway => shared + watchers.len(),
                Some(_) => slow,
                None => watchers.len() % shared,
            };
            let place = (group, link, watch.slow.is_some());
            watchers.add(place, prefix.clone(), key, baselines[&prefix].clone());
        }
        slow += usize::from(watch.slow.is_some());
    }
    LoadWorker::new(links, loads.collect(), watchers)
}

/// Builds the worker that preloads this thread's share of `keys`, putting each key once.
pub fn preload_worker(
    keys: &KeySet,
    share: ThreadShare,
    links: Vec<(HeaderEncoder, ConnectionUse)>,
) -> LoadWorker {
    let own = keys.count / u64::from(share.threads)
        + u64::from(u64::from(share.thread) < keys.count % u64::from(share.threads));
    let each = keys.value_size.0 + keys.prefix.len() + 32;
    let puts_max = (FILL_BYTES_MAX / each).clamp(1, FILL_PUTS_MAX) as u64;
    // Full transactions for most keys, and one smaller transaction for the rest.
    let fill = |first: u64, puts: u64, transactions: u64| {
        let mut picker = share.picker(keys, KeyChoice::Sequential, 0);
        for _ in 0..first {
            picker.pick();
        }
        let fill = FillLoad {
            put: self::put_load(keys, picker, share, ObservationLog::new(keys)),
            puts: puts as usize,
        };
        let concurrency = FILL_CONCURRENCY;
        let pace = RequestSchedule::closed(concurrency).at_most(transactions);
        RequestSource { kind: Box::new(fill), pace, is_fresh: false }
    };
    let transactions = own / puts_max;
    let rest = own % puts_max;
    let mut loads = vec![fill(0, puts_max, transactions)];
    if rest > 0 {
        loads.push(fill(own - rest, rest, 1));
    }
    LoadWorker::new(links, loads, ThreadWatchers::new(share.run, 0))
}
