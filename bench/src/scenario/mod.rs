//! The scenario file, which defines a workload.
//!
//! Owns: the format, which is TOML, and its rules. Takes: a text. Gives: a [`Scenario`] that can be run.
//! Always true: an unknown TOML key is rejected by name, so that a typo never changes a measurement.
//! Not here: how requests are built (`load`).

mod values;

use std::collections::BTreeMap;
use std::time::Duration;

use serde_derive::Deserialize;

pub use values::{ByteSize, TimeSpan};

/// etcd's default limit of operations per transaction.
const TXN_OPERATIONS_MAX: u32 = 128;
/// The allowed rates, in requests per second.
const RATES: std::ops::RangeInclusive<f64> = 1e-6..=1e8;
/// The longest run. Its nanoseconds have to fit into the clock.
const DURATION_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);

/// A workload definition.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    /// The name in the results.
    #[serde(default)]
    pub name: String,
    /// The duration of the load, including the warm-up.
    pub duration: TimeSpan,
    /// The initial period that is not measured.
    #[serde(default)]
    pub warmup: TimeSpan,
    /// The total number of connections.
    #[serde(default = "connections")]
    pub connections: u32,
    /// Whether the loads and watchers use the JSON gateway over HTTP/1.1 instead of gRPC.
    #[serde(default)]
    pub gateway: bool,
    /// The size of the system that the counts and rates model, if the scenario can be scaled.
    pub size: Option<u32>,
    /// What the size counts, such as `nodes`.
    #[serde(default)]
    pub unit: String,
    /// The key sets, by name.
    pub keys: BTreeMap<String, KeySet>,
    /// Loads of puts.
    #[serde(default)]
    pub put: Vec<Put>,
    /// Loads of reads of one key.
    #[serde(default)]
    pub get: Vec<Get>,
    /// Loads of reads of many keys.
    #[serde(default)]
    pub range: Vec<Range>,
    /// Loads of transactions.
    #[serde(default)]
    pub txn: Vec<Txn>,
    /// Loads of read-modify-write updates.
    #[serde(default)]
    pub update: Vec<Update>,
    /// Loads of keys with leases.
    #[serde(default)]
    pub lease: Vec<Lease>,
    /// Loads of locks.
    #[serde(default)]
    pub lock: Vec<Lock>,
    /// Loads of reads with a new connection each.
    #[serde(default)]
    pub connect: Vec<Connect>,
    /// Loads that create and delete keys.
    #[serde(default)]
    pub churn: Vec<Churn>,
    /// Loads of compactions.
    #[serde(default)]
    pub compact: Vec<Compact>,
    /// Groups of watchers.
    #[serde(default)]
    pub watch: Vec<WatchGroup>,
    /// Fault injection commands.
    #[serde(default)]
    pub fault: Vec<TimelineCommand>,
}

/// The default for [`Scenario::connections`].
fn connections() -> u32 {
    8
}

/// Keys with a common prefix, which are numbered from 0.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeySet {
    /// The key prefix. A number of at least eight digits follows it.
    pub prefix: String,
    /// The number of keys.
    pub count: u64,
    /// The value size.
    #[serde(default = "value_size")]
    pub value_size: ByteSize,
    /// True if each key is put once before the run.
    #[serde(default = "yes")]
    pub fill: bool,
}

/// The default for [`KeySet::value_size`].
fn value_size() -> ByteSize {
    ByteSize(256)
}

/// The default for [`KeySet::fill`].
fn yes() -> bool {
    true
}

/// How the next request's key is chosen.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
pub enum KeyChoice {
    /// Each key is as likely as the others.
    #[default]
    Uniform,
    /// A few keys get most of the requests. The first keys are the most frequent.
    Zipfian,
    /// Keys in order, wrapping around.
    Sequential,
}

/// How requests are paced.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum LoadPace {
    /// An open loop with this many requests per second, regardless of responses.
    Open(f64),
    /// A closed loop with this many requests in flight.
    Closed(u32),
}

/// The fields common to all loads.
pub struct CommonLoadFields<'a> {
    /// The name in the result.
    pub name: Option<&'a str>,
    /// The name of the key set.
    pub keys: &'a str,
    /// How requests are paced; `None` if `rate` and `concurrency` are invalid.
    pub pace: Option<LoadPace>,
    /// How keys are chosen.
    pub pick: KeyChoice,
}

/// Declares load structs with the common fields inlined, because serde rejects unknown fields only without
/// `flatten`.
macro_rules! loads {
    ($($(#[$about:meta])* $kind:ident { $($(#[$more:meta])* $field:ident: $type:ty,)* })*) => {$(
        $(#[$about])*
        #[derive(Clone, Debug, Deserialize)]
        #[serde(deny_unknown_fields)]
        pub struct $kind {
            /// The name in the result. Defaults to the request kind.
            pub name: Option<String>,
            /// The name of the key set.
            pub keys: String,
            /// Requests per second, regardless of responses (an open loop).
            pub rate: Option<f64>,
            /// Requests in flight (a closed loop).
            pub concurrency: Option<u32>,
            /// How keys are chosen.
            #[serde(default)]
            pub pick: KeyChoice,
            $($(#[$more])* pub $field: $type,)*
        }

        impl $kind {
            /// The fields common to all loads.
            pub fn common(&self) -> CommonLoadFields<'_> {
                let pace = match (self.rate, self.concurrency) {
                    (Some(rate), None) if RATES.contains(&rate) => Some(LoadPace::Open(rate)),
                    (None, Some(count @ 1..)) => Some(LoadPace::Closed(count)),
                    _ => None,
                };
                CommonLoadFields { name: self.name.as_deref(), keys: &self.keys, pace, pick: self.pick }
            }
        }
    )*};
}

loads! {
    /// Puts of one key each.
    Put {}
    /// Reads of one key each.
    Get {
        /// Whether a member may respond from its local state.
        #[serde(default)]
        serializable: bool,
    }
    /// Reads of many keys.
    Range {
        /// Keys per response; 0 for no limit.
        #[serde(default)]
        limit: u32,
        /// True if a request reads all keys, page by page and at one revision, as Kubernetes lists them.
        #[serde(default)]
        pages: bool,
        /// True if a request reads all keys with one RangeStream, which etcd has since 3.7.
        #[serde(default)]
        stream: bool,
        /// Whether a member may respond from its local state.
        #[serde(default)]
        serializable: bool,
    }
    /// Transactions that read and put keys.
    Txn {
        /// Reads per transaction.
        #[serde(default)]
        gets: u32,
        /// Puts per transaction.
        #[serde(default = "one")]
        puts: u32,
    }
    /// Read-modify-write updates of a key, retried if the key changed in between.
    Update {}
    /// Keys that are put with a lease of their own.
    Lease {
        /// The lease TTL.
        #[serde(default = "ttl")]
        ttl: TimeSpan,
        /// Whether later requests for the same key renew its lease instead of granting a new one.
        #[serde(default)]
        keep_alive: bool,
        /// Keys that are put with the same lease before the next one is granted.
        #[serde(default = "one")]
        keys_per_lease: u32,
    }
    /// Operations that acquire a lock, put a key and release the lock.
    Lock {
        /// The lease TTL, after which a dead client's lock is released.
        #[serde(default = "ttl")]
        ttl: TimeSpan,
    }
    /// New connections, each for a read of one key.
    Connect {}
    /// Transactions that create a key if it is absent, and delete it otherwise.
    Churn {}
    /// Compactions of the whole store, each at the revision that was current at the previous one.
    Compact {
        /// True if a request ends only once the old versions are gone.
        #[serde(default)]
        physical: bool,
    }
}

/// The default for [`Txn::puts`] and [`Lease::keys_per_lease`].
fn one() -> u32 {
    1
}

/// The default for [`Lease::ttl`] and [`Lock::ttl`].
fn ttl() -> TimeSpan {
    TimeSpan(Duration::from_secs(60))
}

/// A command that runs while requests are sent.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TimelineCommand {
    /// When it starts, counted from the same moment as `duration`.
    pub at: TimeSpan,
    /// The command, passed to the shell verbatim.
    pub run: String,
    /// How long its effects are expected to last, unless the command itself takes longer.
    #[serde(default = "lasts")]
    pub lasts: TimeSpan,
}

/// The default for [`TimelineCommand::lasts`].
fn lasts() -> TimeSpan {
    TimeSpan(Duration::from_secs(5))
}

/// Watchers of the same keys.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WatchGroup {
    /// The name in the result. Defaults to `watch`.
    pub name: Option<String>,
    /// The name of the key set.
    pub keys: String,
    /// The number of watchers.
    pub watchers: u32,
    /// If true, watcher `n` watches only key `n`. Otherwise each watches all keys.
    #[serde(default)]
    pub one_key: bool,
    /// Limits how many bytes per second these watchers read, in total per thread. The default is no limit.
    pub slow: Option<ByteSize>,
}

impl Scenario {
    /// Parses and validates a scenario.
    ///
    /// # Errors
    /// Fails if the scenario is invalid. The error says where.
    pub fn parse(text: &str) -> Result<Scenario, String> {
        let scenario: Scenario =
            toml::from_str(text).map_err(|error| error.to_string().trim_end().to_owned())?;
        scenario.check()?;
        Ok(scenario)
    }

    /// The name of the result, with the size.
    pub fn title(&self) -> String {
        let size =
            self.size.map(|size| format!(", {} {}", crate::report::table::number(size.into()), self.unit));
        format!("{}{}", self.name, size.unwrap_or_default().trim_end())
    }

    /// Scales the scenario to another system size. Key counts, rates and single-key watchers scale with it. Full
    /// lists and watchers of all keys do not, because the cost of each already grows with the size.
    ///
    /// # Errors
    /// The scenario has no size, or can't be run with this one.
    pub fn resize(&mut self, size: u32) -> Result<(), String> {
        let own = self.size.replace(size).ok_or("the scenario has no `size`, so it cannot be scaled")?;
        let factor = f64::from(size) / f64::from(own);
        for keys in self.keys.values_mut() {
            keys.count = (keys.count as f64 * factor).round().max(1.0) as u64;
        }
        for watch in self.watch.iter_mut().filter(|watch| watch.one_key) {
            watch.watchers = (f64::from(watch.watchers) * factor).round().max(1.0) as u32;
        }
        let Scenario { put, get, range, txn, update, lease, lock, connect, churn, .. } = self;
        let rates = (put.iter_mut().map(|load| &mut load.rate))
            .chain(get.iter_mut().map(|load| &mut load.rate))
            .chain(range.iter_mut().filter(|load| !load.pages && !load.stream).map(|load| &mut load.rate))
            .chain(txn.iter_mut().map(|load| &mut load.rate))
            .chain(update.iter_mut().map(|load| &mut load.rate))
            .chain(lease.iter_mut().map(|load| &mut load.rate))
            .chain(lock.iter_mut().map(|load| &mut load.rate))
            .chain(churn.iter_mut().map(|load| &mut load.rate))
            .chain(connect.iter_mut().map(|load| &mut load.rate));
        rates.flatten().for_each(|rate| *rate *= factor);
        self.check()
    }

    /// The `rate` field of the load called `name`. The outer `None` means that there is no such load, and the inner
    /// one that it is a closed loop.
    pub fn rate_mut(&mut self, name: &str) -> Option<&mut Option<f64>> {
        let Scenario { put, get, range, txn, update, lease, lock, connect, churn, compact, .. } = self;
        let all = (put.iter_mut().map(|load| ("put", &load.name, &mut load.rate)))
            .chain(get.iter_mut().map(|load| ("get", &load.name, &mut load.rate)))
            .chain(range.iter_mut().map(|load| ("range", &load.name, &mut load.rate)))
            .chain(txn.iter_mut().map(|load| ("txn", &load.name, &mut load.rate)))
            .chain(update.iter_mut().map(|load| ("update", &load.name, &mut load.rate)))
            .chain(lease.iter_mut().map(|load| ("lease", &load.name, &mut load.rate)))
            .chain(lock.iter_mut().map(|load| ("lock", &load.name, &mut load.rate)))
            .chain(churn.iter_mut().map(|load| ("churn", &load.name, &mut load.rate)))
            .chain(compact.iter_mut().map(|load| ("compact", &load.name, &mut load.rate)))
            .chain(connect.iter_mut().map(|load| ("connect", &load.name, &mut load.rate)));
        let mut named = all.filter(|(kind, own, _)| own.as_deref().unwrap_or(kind) == name);
        named.next().map(|(_, _, rate)| rate)
    }

    /// Validates the parsed scenario: value ranges, unique names, references to key sets, and each kind's own rules.
    fn check(&self) -> Result<(), String> {
        if self.duration.0.is_zero() || self.duration.0 > DURATION_MAX {
            return Err("`duration` must be greater than 0 and at most one year".into());
        }
        if self.warmup >= self.duration {
            return Err("`warmup` must be shorter than `duration`, which includes it".into());
        }
        if self.size == Some(0) {
            return Err("`size` must be at least 1".into());
        }
        if self.connections == 0 {
            return Err("`connections` must be at least 1".into());
        }
        for (name, keys) in &self.keys {
            if keys.count == 0 || keys.prefix.is_empty() {
                return Err(format!("[keys.{name}] needs a `prefix` and a `count` of at least 1"));
            }
            if self.keys.iter().any(|(other, more)| other < name && more.prefix == keys.prefix) {
                return Err(format!("[keys.{name}] has the same `prefix` as another key set"));
            }
        }
        let loads = (self.put.iter().map(|load| ("put", load.common())))
            .chain(self.get.iter().map(|load| ("get", load.common())))
            .chain(self.range.iter().map(|load| ("range", load.common())))
            .chain(self.txn.iter().map(|load| ("txn", load.common())))
            .chain(self.update.iter().map(|load| ("update", load.common())))
            .chain(self.lease.iter().map(|load| ("lease", load.common())))
            .chain(self.lock.iter().map(|load| ("lock", load.common())))
            .chain(self.churn.iter().map(|load| ("churn", load.common())))
            .chain(self.compact.iter().map(|load| ("compact", load.common())))
            .chain(self.connect.iter().map(|load| ("connect", load.common())));
        let mut names = Vec::new();
        for (kind, common) in loads {
            names.push(common.name.unwrap_or(kind));
            self.keys_of(kind, common.keys)?;
            if common.pace.is_none() {
                return Err(format!(
                    "[[{kind}]] needs either `rate` ({:e} to {:e} requests per second) or \
                     `concurrency` (1 or more requests in flight)",
                    RATES.start(),
                    RATES.end()
                ));
            }
        }
        if names.is_empty() {
            return Err("the scenario has no requests: add [[put]], [[get]] or [[range]]".into());
        }
        names.extend(self.watch.iter().map(|watch| watch.name.as_deref().unwrap_or("watch")));
        crate::report::names::check("loads or watcher groups", names)?;
        self.check_loads()?;
        self.check_faults()?;
        for watch in &self.watch {
            let keys = self.keys_of("watch", &watch.keys)?;
            if watch.watchers == 0 {
                return Err("`watchers` of [[watch]] must be at least 1".into());
            }
            if keys.value_size.0 < crate::load::STAMP_BYTES {
                return Err(format!(
                    "[keys.{}] is watched, so `value_size` must be at least {}: each value carries its scheduled time",
                    watch.keys,
                    crate::load::STAMP_BYTES
                ));
            }
        }
        Ok(())
    }

    /// Checks the rules of the individual request kinds, including what the gateway supports. The loads' key sets
    /// must exist.
    fn check_loads(&self) -> Result<(), String> {
        if self.gateway && self.range.iter().any(|range| range.stream) {
            return Err("the gateway has no RangeStream, so [[range]] can't use `stream`".into());
        }
        if self.gateway && !self.lock.is_empty() {
            return Err(
                "[[lock]] can't use the gateway: a waiting client would block others on its connection"
                    .into(),
            );
        }
        for range in self.range.iter().filter(|range| range.stream) {
            if range.pages || range.limit > 0 {
                return Err(
                    "[[range]] with `stream` reads all keys, so it can't use `pages` or `limit`".into()
                );
            }
        }
        for txn in &self.txn {
            if !(1..=TXN_OPERATIONS_MAX).contains(&(txn.gets.saturating_add(txn.puts))) {
                return Err(format!(
                    "[[txn]] needs 1 to {TXN_OPERATIONS_MAX} `gets` and `puts` (etcd's limit)"
                ));
            }
            if u64::from(txn.puts) > self.keys[&txn.keys].count {
                return Err(format!("[[txn]] has more `puts` than [keys.{}] has keys", txn.keys));
            }
        }
        let ttls = self.lease.iter().map(|load| load.ttl).chain(self.lock.iter().map(|load| load.ttl));
        if ttls.into_iter().any(|ttl| ttl.0 < Duration::from_secs(1)) {
            return Err("`ttl` must be at least 1 second, because lease TTLs are whole seconds".into());
        }
        if self
            .lease
            .iter()
            .any(|load| load.keys_per_lease == 0 || load.keys_per_lease > 1 && load.keep_alive)
        {
            return Err("`keys_per_lease` must be at least 1, and exactly 1 with `keep_alive`".into());
        }
        if self.gateway && !(self.churn.is_empty() && self.compact.is_empty()) {
            return Err("[[churn]] and [[compact]] can't use the gateway".into());
        }
        // Keys that are deleted, or expire with their leases, are indistinguishable from lost writes.
        let leased = self.lease.iter().map(|load| ("lease", &load.keys));
        for (kind, own) in leased.chain(self.churn.iter().map(|load| ("churn", &load.keys))) {
            let written = (self.put.iter().map(|load| &load.keys))
                .chain(self.txn.iter().map(|load| &load.keys))
                .chain(self.update.iter().map(|load| &load.keys))
                .chain(self.lock.iter().map(|load| &load.keys));
            if written.into_iter().any(|keys| self.keys[keys].prefix == self.keys[own].prefix) {
                return Err(format!("the key set `{own}` of [[{kind}]] is also written by another load"));
            }
        }
        if self.watch.iter().any(|watch| watch.slow == Some(ByteSize(0))) {
            return Err("`slow` in [[watch]] must be at least 1 byte per second".into());
        }
        Ok(())
    }

    /// Checks that every command starts within the measured window.
    fn check_faults(&self) -> Result<(), String> {
        for fault in &self.fault {
            if fault.at < self.warmup || fault.at >= self.duration {
                return Err(
                    "`at` in [[fault]] must be after `warmup` and before the end of `duration`".into()
                );
            }
        }
        Ok(())
    }

    /// Looks up a key set. `kind` is the section that refers to it, for the error.
    fn keys_of(&self, kind: &str, name: &str) -> Result<&KeySet, String> {
        self.keys.get(name).ok_or_else(|| {
            let known: Vec<String> = self.keys.keys().map(|name| format!("`{name}`")).collect();
            format!(
                "[[{kind}]] refers to the unknown key set `{name}`; defined key sets: {}",
                known.join(", ")
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: &str = "duration = '2s'\n[keys.a]\nprefix = '/a/'\ncount = 10\n";

    fn rejection(more: &str) -> String {
        Scenario::parse(&format!("{SMALL}{more}")).expect_err("it is refused")
    }

    #[test]
    fn a_scenario_that_uses_everything() {
        let text = format!(
            "name = 'all'\nwarmup = '500ms'\nconnections = 3\n{SMALL}value_size = '4KiB'\nfill = false\n\
             [[put]]\nkeys = 'a'\nrate = 10\n[[get]]\nname = 'reads'\nkeys = 'a'\nconcurrency = 2\npick = 'zipfian'\n\
             [[range]]\nkeys = 'a'\nrate = 0.5\nlimit = 5\npages = true\n[[watch]]\nkeys = 'a'\nwatchers = 3\n"
        );
        let scenario = Scenario::parse(&text).expect("it is right");
        assert_eq!(scenario.keys["a"].value_size, ByteSize(4096));
        assert_eq!(scenario.put[0].common().pace, Some(LoadPace::Open(10.0)));
        assert_eq!(scenario.get[0].common().pace, Some(LoadPace::Closed(2)));
        assert!(scenario.range[0].pages && !scenario.range[0].serializable);
    }

    #[test]
    fn ready_made_scenarios_are_right() {
        let directory = concat!(env!("CARGO_MANIFEST_DIR"), "/scenarios");
        let mut count = 0;
        for file in std::fs::read_dir(directory).expect("the folder can be listed") {
            let path = file.expect("it can be read").path();
            let text = std::fs::read_to_string(&path).expect("it is text");
            if let Err(why) = Scenario::parse(&text) {
                panic!("{}: {why}", path.display());
            }
            count += 1;
        }
        assert!(count >= 5);
    }

    #[test]
    fn another_size() {
        let mut scenario =
            Scenario::parse(include_str!("../../scenarios/kubernetes.toml")).expect("it is right");
        scenario.resize(5_000).expect("it has a size");
        assert_eq!(scenario.title(), "Kubernetes control plane, 5,000 nodes");
        assert_eq!((scenario.keys["pods"].count, scenario.update[0].rate), (150_000, Some(500.0)));
        assert_eq!((scenario.range[0].rate, scenario.watch[0].watchers), (Some(0.05), 3));
        let mut scenario =
            Scenario::parse(&format!("{SMALL}[[put]]\nkeys = 'a'\nrate = 1")).expect("it is right");
        assert!(scenario.resize(2).is_err_and(|why| why.contains("no `size`")));
    }

    #[test]
    fn what_is_wrong_is_named() {
        let unknown = rejection("[[put]]\nkeys = 'a'\nrat = 10\n");
        assert!(unknown.contains("line 7") && unknown.contains("unknown field `rat`"), "{unknown}");
        let unknown = rejection("[[poot]]\nkeys = 'a'\n");
        assert!(unknown.contains("unknown field `poot`"), "{unknown}");
        assert!(rejection("").contains("no requests"));
        let locks = Scenario::parse(&format!("gateway = true\n{SMALL}[[lock]]\nkeys = 'a'\nrate = 1"));
        assert!(locks.is_err_and(|why| why.contains("can't use the gateway")));
        assert!(rejection("[keys.b]\nprefix = '/a/'\ncount = 1\n").contains("the same `prefix`"));
        let lease = "[[lease]]\nkeys = 'a'\nrate = 1\n";
        assert!(rejection(&format!("{lease}[[put]]\nkeys = 'a'\nrate = 1\n")).contains("by another load"));
        assert!(rejection(&format!("{lease}ttl = '10ms'\n")).contains("at least 1 second"));
        assert!(rejection(&format!("{lease}[[fault]]\nat = 2\nrun = 'x'\n")).contains("before the end"));
        assert!(
            rejection(&format!("{lease}[[watch]]\nkeys = 'a'\nwatchers = 0\n")).contains("`watchers` of")
        );
        assert!(rejection(&format!("{lease}{lease}")).contains("are called `lease`"));
        assert!(rejection(&format!("{lease}name = ''\n")).contains("an empty name"));
        let watch = "[[watch]]\nkeys = 'a'\nwatchers = 1\n";
        assert!(rejection(&format!("{lease}name = 'watch'\n{watch}")).contains("are called `watch`"));
        assert!(rejection("[[txn]]\nkeys = 'a'\nrate = 1\nputs = 11\n").contains("more `puts`"));
        assert!(rejection("[[txn]]\nkeys = 'a'\nrate = 1\nputs = 0\n").contains("1 to 128"));
        assert!(rejection("[[put]]\nkeys = 'b'\nrate = 1\n").contains("key set `b`; defined key sets: `a`"));
        assert!(rejection("[[put]]\nkeys = 'a'\n").contains("either `rate`"));
        assert!(rejection("[[put]]\nkeys = 'a'\nrate = 1e-300\n").contains("1e-6 to 1e8 requests"));
        assert!(Scenario::parse("duration = 0\n[keys]").is_err_and(|why| why.contains("greater than 0")));
        assert!(rejection("[[put]]\nkeys = 'a'\nrate = 1\nconcurrency = 1\n").contains("either `rate`"));
        assert!(
            rejection("value_size = 3\n[[put]]\nkeys = 'a'\nrate = 1\n[[watch]]\nkeys = 'a'\nwatchers = 1\n")
                .contains("at least 16")
        );
    }
}
