//! The rows of the suite: their names, their units, and on which servers they are measured.

use serde_derive::Serialize;

use super::SuiteSettings;
use super::certificates::KeyAlgorithm;
use super::measure::{
    RowValues, ServerUnderTest, beside, clients, cold, distant, fan_out, greedy, loads, rates, repair,
    scenarios, store,
};
use super::servers::{ClusterLayout, TransportSecurity};
use crate::compare::QuantityKind;
use crate::report::escape::printable;
use crate::run::RunTarget;

/// The unit of a row's values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum RowUnit {
    /// A time, or CPU time.
    Microseconds,
    /// A size.
    Bytes,
    /// A rate, the only unit where higher is better.
    PerSecond,
    /// A ratio to the same figure without the background load, or to the baseline that the row names.
    Multiple,
    /// A time as a multiple of a round trip between members.
    RoundTrips,
    /// A number of events.
    Count,
}

impl RowUnit {
    /// What values in this unit measure.
    pub fn measure(self) -> QuantityKind {
        match self {
            RowUnit::PerSecond => QuantityKind::Rate,
            RowUnit::Bytes | RowUnit::Count => QuantityKind::Size,
            RowUnit::Microseconds | RowUnit::Multiple | RowUnit::RoundTrips => QuantityKind::Time,
        }
    }
}

/// One row of the results.
#[derive(Debug, Serialize)]
pub struct SuiteRow {
    /// The name by which it is selected.
    pub name: &'static str,
    /// The unit of its values.
    pub unit: RowUnit,
    /// Its description. `{keys}` is replaced by the initial number of keys.
    #[serde(skip)]
    pub meaning: &'static str,
}

/// When a measurement runs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum MeasurementTier {
    /// In each round.
    EachRound,
    /// Once, because it is slow or would give the same result.
    Once,
    /// In each round, but only if one of its rows is selected.
    Requested,
    /// Once, and only if one of its rows is selected.
    RequestedOnce,
}

impl MeasurementTier {
    /// True if it runs in one round only.
    pub fn is_once(self) -> bool {
        matches!(self, MeasurementTier::Once | MeasurementTier::RequestedOnce)
    }

    /// True if it runs only when the user selects one of its rows.
    pub fn is_requested(self) -> bool {
        matches!(self, MeasurementTier::Requested | MeasurementTier::RequestedOnce)
    }
}

/// A benchmark that yields the values of one or more rows.
pub struct Measurement {
    /// Measures one round on one server.
    pub take: fn(&mut ServerUnderTest<'_>) -> RowValues,
    /// Measures one round on the floor, if the rows have one.
    pub floor: Option<fn(&RunTarget, &SuiteSettings) -> RowValues>,
    /// When it runs.
    pub when: MeasurementTier,
    /// The rows, in the order of the values.
    pub rows: &'static [SuiteRow],
}

/// Measurements that share their servers. Those that only read come first.
pub struct MeasurementGroup {
    /// The heading in the result.
    pub title: &'static str,
    /// The cluster's layout.
    pub layout: ClusterLayout,
    /// The initial number of keys, as a function of `--keys`.
    pub keys: fn(u64) -> u64,
    /// Each server's memory limit in bytes, if any, as a function of `--keys`.
    pub memory_bytes: Option<fn(u64) -> u64>,
    /// The measurements, in their order.
    pub measurements: &'static [Measurement],
}

/// Declares measurements. The path after `=>` is the load that the floor runs for the same rows.
macro_rules! measurements {
    ($($take:expr, $when:ident { $($name:literal, $unit:ident, $meaning:literal;)+ } $(=> $floor:path;)?)+) => {
        &[$(Measurement {
            take: $take,
            floor: measurements!(@floor $($floor)?),
            when: MeasurementTier::$when,
            rows: &[$(SuiteRow { name: $name, unit: RowUnit::$unit, meaning: $meaning },)+],
        },)+]
    };
    (@floor) => { None };
    (@floor $floor:path) => { Some($floor) };
}

/// Runs a load against all members. The floor can run the same load.
macro_rules! at_all_members {
    ($load:path) => {
        |subject| $load(&subject.members()?, subject.settings)
    };
}

const ONE_KEY: MeasurementGroup = MeasurementGroup {
    title: "",
    layout: ClusterLayout::ALONE,
    keys: |_| 1,
    memory_bytes: None,
    measurements: &[],
};
const THREE: ClusterLayout = ClusterLayout { members: 3, ..ClusterLayout::ALONE };

const fn single_member_with(security: TransportSecurity) -> ClusterLayout {
    ClusterLayout { security, ..ClusterLayout::ALONE }
}

/// All of the suite's measurements.
pub const GROUPS: &[MeasurementGroup] = &[
    MeasurementGroup {
        title: "Fixed request rates",
        measurements: measurements! {
            at_all_members!(rates::get), EachRound {
                "open-get-p50", Microseconds, "get latency p50, 1 member, 1,000/s";
                "open-get-p99", Microseconds, "get latency p99, 1 member, 1,000/s";
            } => rates::get;
            at_all_members!(rates::put), EachRound {
                "open-put-p50", Microseconds, "put latency p50, 1 member, 1,000/s";
                "open-put-p99", Microseconds, "put latency p99, 1 member, 1,000/s";
            } => rates::put;
            rates::put_cpu, EachRound { "open-put-cpu", Microseconds, "CPU per put, 1 member, 1,000/s"; }
            at_all_members!(rates::busy_put), EachRound {
                "busy-put-p50", Microseconds, "put latency p50, 1 member, 10,000/s";
                "busy-put-p99", Microseconds, "put latency p99, 1 member, 10,000/s";
            } => rates::busy_put;
            at_all_members!(rates::large_put), EachRound {
                "large-put-p50", Microseconds, "5 KB put latency p50, 1 member, 1,000/s";
                "large-put-p99", Microseconds, "5 KB put latency p99, 1 member, 1,000/s";
            } => rates::large_put;
            rates::large_put_cpu, EachRound { "large-put-cpu", Microseconds, "CPU per 5 KB put, 1,024 in flight"; }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "Fixed request rates",
        layout: THREE,
        measurements: measurements! {
            at_all_members!(rates::get), EachRound {
                "cluster-open-get-p50", Microseconds, "get latency p50, 3 members, 1,000/s";
                "cluster-open-get-p99", Microseconds, "get latency p99, 3 members, 1,000/s";
            } => rates::get;
            rates::follower_get, Requested {
                "follower-get-p50", Microseconds, "follower get latency p50, 1,000/s with random arrivals";
                "follower-get-p99", Microseconds, "follower get latency p99, 1,000/s with random arrivals";
                "follower-get-tail", Multiple, "follower get latency, p99 divided by p50";
            }
            at_all_members!(rates::put), EachRound {
                "cluster-open-put-p50", Microseconds, "put latency p50, 3 members, 1,000/s, `etchd-bench`";
                "cluster-open-put-p99", Microseconds, "put latency p99, 3 members, 1,000/s, `etchd-bench`";
            } => rates::put;
            at_all_members!(rates::busy_put), EachRound {
                "cluster-busy-put-p50", Microseconds, "put latency p50, 3 members, 10,000/s";
                "cluster-busy-put-p99", Microseconds, "put latency p99, 3 members, 10,000/s";
            } => rates::busy_put;
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "During compactions",
        measurements: measurements! {
            rates::beside_compactions, Once {
                "compactions-p99", Microseconds, "5 KB put latency p99 with compactions, 1,000/s";
                "compactions-p999", Microseconds, "5 KB put latency p99.9 with compactions, 1,000/s";
                "compactions-max", Microseconds, "maximum 5 KB put latency with compactions, 1,000/s";
            } => rates::long_put;
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "During compactions",
        measurements: measurements! {
            scenarios::perf_tests, RequestedOnce {
                "perf-tests-p50", Microseconds, "put latency p50 in etcd's performance test, 1 member";
                "perf-tests-p99", Microseconds, "put latency p99 in etcd's performance test, 1 member";
                "perf-tests-max", Microseconds, "maximum put latency in etcd's performance test, 1 member";
                "perf-tests-cpu", Microseconds, "CPU per put in etcd's performance test, 1 member";
            }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "Round trips between members",
        layout: ClusterLayout { round_trip: Some(distant::REGIONAL_ROUND_TRIP), ..THREE },
        measurements: measurements! {
            distant::mixed, EachRound {
                "far-put-p50", Microseconds, "put latency p50, 3 members, 5 ms RTT, 500 puts/s and 500 gets/s";
                "far-put-p99", Microseconds, "put latency p99, same load";
                "far-get-p50", Microseconds, "get latency p50, 3 members, 5 ms RTT, 500 puts/s and 500 gets/s";
                "far-get-p99", Microseconds, "get latency p99, same load";
            }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "Round trips between members",
        layout: ClusterLayout { round_trip: Some(distant::COUNTED_ROUND_TRIP), ..THREE },
        measurements: measurements! {
            distant::round_trips, Once {
                "trips-put-leader", RoundTrips, "leader put p50, 3 members, 20 ms RTT, 130/s";
                "trips-put-follower", RoundTrips, "follower put p50";
                "trips-get-leader", RoundTrips, "leader get p50";
                "trips-get-follower", RoundTrips, "follower get p50";
                "trips-keepalive-leader", RoundTrips, "lease keepalive p50 at the leader, 3 members, 20 ms RTT, 130/s, `etchd-bench`";
                "trips-keepalive-follower", RoundTrips, "lease keepalive p50 at a follower";
                "trips-lock-leader", RoundTrips, "uncontended lock p50 at the leader";
                "trips-lock-follower", RoundTrips, "uncontended lock p50 at a follower";
                "trips-watch-leader", RoundTrips, "time from a put to its event p50, both at the leader";
                "trips-watch-follower", RoundTrips, "time from a put to its event p50, both at a follower";
            }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "One key",
        measurements: measurements! {
            loads::idle_cpu, Once { "idle-cpu", Microseconds, "idle CPU time per second"; }
            clients::lone_get, Requested { "lone-get-p50", Microseconds, "get latency p50, single client"; }
            loads::get, EachRound {
                "get-hot-cpu", Microseconds, "CPU per get, one key";
                "get-hot-rate", PerSecond, "get throughput, one key";
            }
            clients::lone_put, EachRound {
                "lone-put-p50", Microseconds, "put latency p50, single client";
                "lone-put-p99", Microseconds, "put latency p99, single client";
            }
            clients::put_overhead, Requested {
                "above-disk", Microseconds, "put latency minus a durable 4 KiB write, p50, single client";
            }
            clients::second_client_put_overhead, Requested {
                "second-above-disk", Microseconds, "put latency minus a durable 4 KiB write, p50, the server's second client";
            }
            loads::put_hot, EachRound {
                "put-hot-cpu", Microseconds, "CPU per put, one key";
                "put-hot-rate", PerSecond, "put throughput, one key, 1,024 in flight";
            }
            loads::go_put, EachRound {
                "go-put-cpu", Microseconds, "CPU per put, 1 member, 1,000 in flight, etcd's Go client (`benchmark`)";
                "go-put-rate", PerSecond, "put throughput, 1 member, 1,000 in flight, etcd's Go client (`benchmark`)";
            }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "A large store",
        keys: |keys| keys,
        measurements: measurements! {
            store::space_per_key, Once {
                "memory-filled", Bytes, "memory per key after writing {keys} keys";
                "files", Bytes, "disk space per key";
            }
            store::startup_time_and_memory, EachRound {
                "start-time", Microseconds, "startup time after kill -9, {keys} keys";
                "memory-started", Bytes, "memory per key after restart";
            }
            loads::get, EachRound {
                "get-random-cpu", Microseconds, "CPU per random get, {keys} keys";
                "get-random-rate", PerSecond, "random get throughput";
            }
            loads::put_random, EachRound {
                "put-random-cpu", Microseconds, "CPU per random put, {keys} keys, 1,024 in flight";
                "put-random-rate", PerSecond, "random put throughput";
            }
            loads::bytes_written, Once { "written", Bytes, "bytes written per 1,000 random puts, over half as many puts as keys"; }
            loads::put_new, EachRound {
                "put-new-cpu", Microseconds, "CPU per put, new keys";
                "put-new-rate", PerSecond, "put throughput, new keys";
            }
            store::defragmented_space_per_key, Requested {
                "defragmented-memory", Bytes, "memory per key after compaction and defragmentation";
                "defragmented-files", Bytes, "disk space per key after compaction and defragmentation";
            }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "Transactions",
        measurements: measurements! {
            loads::txn_new, EachRound {
                "txn-new-cpu", Microseconds, "CPU per new key, 100 per transaction, 80 B values";
            }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "Lists and background load",
        keys: |keys| keys * 3 / 5,
        measurements: measurements! {
            loads::list_cpu, EachRound { "list-cpu", Microseconds, "CPU per key when listing {keys} keys"; }
            loads::count_cpu, EachRound { "count-cpu", Microseconds, "CPU to count {keys} keys"; }
            loads::page_cpu, EachRound { "page-newest-cpu", Microseconds, "CPU per 500-key page with count"; }
            loads::old_page_cpu, EachRound {
                "page-older-cpu", Microseconds, "CPU per 500-key page at an older revision, 1,000 keys created since";
            }
            beside::get_beside_lists, Requested {
                "beside-lists-get", Multiple, "get p99 while 16 clients list a tenth of the keys";
            }
            beside::put_beside_lists, EachRound {
                "beside-lists-put", Multiple, "put p99 while 16 clients list a tenth of the keys";
            }
            beside::beside_low_priority_lists, Requested {
                "beside-nice-lists-get", Multiple, "get p99 with the listing clients at nice 19, to isolate the server's share";
                "beside-nice-lists-put", Multiple, "put p99 with the listing clients at nice 19";
            }
            beside::put_beside_snapshot, EachRound { "beside-snapshot", Multiple, "put p99 during a snapshot transfer"; }
            beside::put_beside_other_snapshot, Requested {
                "beside-other-snapshot", Multiple, "put p99 while another server on the machine sends an equally large snapshot";
            }
            beside::put_beside_compaction, Requested {
                "beside-compaction", Multiple, "put p99 during a compaction of {keys} versions";
            }
            beside::put_beside_checkpoint, Requested { "beside-checkpoint", Multiple, "put p99 during an etchd checkpoint"; }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "Watchers",
        measurements: measurements! {
            scenarios::watch, EachRound {
                "watch-cpu", Microseconds, "CPU per event, 1,000 watchers on one key, 100 puts/s";
                "watch-p99", Microseconds, "event delay p99, same load";
            }
            scenarios::slow_watch, Requested { "slow-watch-cpu", Microseconds, "CPU per event, watchers reading at 1 MiB/s"; }
            beside::put_beside_stalled_watchers, EachRound {
                "beside-stalled-watchers", Multiple, "put p50 with 1,000 stalled watchers on the key";
            }
            beside::put_beside_stalled_connections, Requested {
                "beside-stalled-connections", Multiple, "put p50 with 1,000 stalled watchers on separate connections";
            }
            beside::put_beside_other_watchers, Requested {
                "beside-other-watchers", Multiple, "CPU per put with watchers on other keys, twice as many as --keys";
            }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "Watchers",
        measurements: measurements! {
            fan_out::measure_fan_out, Requested {
                "fan-out-get", Microseconds, "maximum get latency during event fan-out to 5,000 connections";
                "fan-out-last", Microseconds, "time from put to delivery on the last connection";
                "fan-out-cpu", Microseconds, "fan-out CPU per connection";
            }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "Greedy clients",
        measurements: measurements! {
            greedy::writer_throughput_ratio, Requested {
                "greedy-writers", Multiple, "throughput of each of two writers (nice 19, 1,024 in flight) relative to one with 256";
            }
            greedy::impact_on_other_clients, Requested {
                "greedy-get", Multiple, "get p99 with greedy clients at nice 19: a lister (2,000 B times --keys), a writer and watch churn";
                "greedy-keepalive", Multiple, "keepalive p99 with the greedy clients";
                "greedy-put", Multiple, "put p99 with the greedy clients";
                "greedy-list-rate", PerSecond, "greedy lister's throughput in keys, 4,000 B values";
                "greedy-put-rate", PerSecond, "greedy writer's put throughput";
            }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "Three members",
        layout: THREE,
        measurements: measurements! {
            loads::get, EachRound {
                "cluster-get-cpu", Microseconds, "CPU per linearizable get, total for 3 members";
                "cluster-get-rate", PerSecond, "get throughput, 3 members";
            }
            loads::put_hot, EachRound {
                "cluster-put-cpu", Microseconds, "CPU per put, total for 3 members";
                "cluster-put-rate", PerSecond, "put throughput, 3 members, 1,024 in flight, `etchd-bench`";
            }
            store::failover, EachRound {
                "failover", Microseconds, "failover after leader kill -9, 3 members, one put every 2 ms, `etchd-bench`";
            }
            store::silent_failover, EachRound {
                "silent-failover", Microseconds, "failover after leader freeze, 3 members, one put every 2 ms, `etchd-bench`";
            }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "A new member",
        measurements: measurements! {
            store::learner_join_cpu, Requested {
                "join-cpu", Microseconds, "CPU of both members until a second member has received 200 MB and serves reads";
                "join-whole-cpu", Microseconds, "CPU of both members until they are idle again";
            }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "Corruption",
        layout: THREE,
        measurements: measurements! {
            repair::repair_follower, Requested {
                "repair-time", Microseconds, "time until a corrupt follower with 1 GB serves again; etcd's is replaced";
                "repair-cpu", Microseconds, "CPU of all three members until then";
            }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "Corruption",
        measurements: measurements! {
            repair::beside_scrubber, Requested {
                "beside-scrubber", Multiple, "put p99 during a requested pass of etchd's scrubber";
            }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "TLS",
        layout: single_member_with(TransportSecurity::Tls),
        measurements: measurements! {
            loads::put_hot, EachRound {
                "tls-put-cpu", Microseconds, "CPU per put, TLS";
                "tls-put-rate", PerSecond, "put throughput, TLS";
            }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "TLS",
        layout: single_member_with(TransportSecurity::Token),
        measurements: measurements! {
            loads::put_hot, EachRound {
                "token-put-cpu", Microseconds, "CPU per put, TLS and auth token";
                "token-put-rate", PerSecond, "put throughput, TLS and auth token";
            }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "TLS",
        layout: single_member_with(TransportSecurity::Mutual(KeyAlgorithm::P256)),
        measurements: measurements! {
            clients::connection_storm, EachRound {
                "crowd-p256-cpu", Microseconds, "CPU for 1,000 clients connecting simultaneously, mTLS with P-256";
                "crowd-p256-time", Microseconds, "time to serve all 1,000 clients";
                "crowd-p256-p99", Microseconds, "put p99 at 200/s while the clients connect";
            }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "TLS",
        layout: single_member_with(TransportSecurity::Mutual(KeyAlgorithm::Rsa)),
        measurements: measurements! {
            clients::connection_storm, Requested {
                "crowd-rsa-cpu", Microseconds, "CPU for 1,000 clients connecting simultaneously, mTLS with RSA 2048";
                "crowd-rsa-time", Microseconds, "time to serve all 1,000 clients";
                "crowd-rsa-p99", Microseconds, "put p99 at 200/s while the clients connect";
            }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "TLS",
        layout: ClusterLayout { security: TransportSecurity::Mutual(KeyAlgorithm::P256), ..THREE },
        measurements: measurements! {
            rates::huge_put, Requested {
                "huge-put-cpu", Microseconds, "CPU per 30 KB put, total for 3 members, client and peer mTLS";
                "huge-put-rate", PerSecond, "30 KB put throughput, 64 in flight";
            }
        },
        ..ONE_KEY
    },
    MeasurementGroup {
        title: "Data larger than memory",
        keys: cold::keys,
        memory_bytes: Some(cold::memory_bytes),
        measurements: measurements! {
            cold::lone_get, Requested {
                "cold-get-p50", Microseconds, "random get p50, single client, {keys} keys with 4 KiB values";
                "cold-get-disk-p50", Microseconds, "4 KiB disk read p50, interleaved with those gets";
                "cold-get-hot-p50", Microseconds, "cached get p50, interleaved with those gets";
            }
            cold::get, Requested {
                "cold-get-rate", PerSecond, "random get throughput, 64 in flight";
                "cold-get-cpu", Microseconds, "CPU per random get";
            }
            cold::list_interference, Requested {
                "cold-list-time", Microseconds, "time to list 4.8 % of the keys, widely scattered, in 48 requests";
                "cold-list-loud-time", Microseconds, "list time while a single client writes";
                "cold-list-quiet-put", Microseconds, "put p99, single client";
                "cold-list-put", Microseconds, "put p99 during the list";
                "cold-list-quiet-get", Microseconds, "get p99, single client, one key";
                "cold-list-get", Microseconds, "get p99 during the list";
            }
            cold::major_fault_rate, RequestedOnce {
                "cold-faults", Count, "major page faults in etchd's serving threads per million keys read above";
            }
            cold::startup_time, Requested { "cold-start", Microseconds, "startup time after kill -9"; }
            cold::learner_join_time, RequestedOnce {
                "cold-join", Microseconds, "time until a new member with the same memory limit serves all keys";
            }
            cold::put, Requested {
                "steady-put-cpu", Microseconds, "CPU per random put, {keys} keys with 4 KiB values, 1,024 in flight";
                "steady-put-written", Bytes, "bytes written per random put";
                "steady-compaction", Microseconds, "compaction time after 50,000 random puts";
            }
            cold::final_memory_limit, RequestedOnce {
                "cold-limit", Bytes, "memory limit: an eighth of the data, doubled after each OOM kill";
            }
        },
        ..ONE_KEY
    },
];

/// The rows that the user selected.
pub struct RowSelection(Vec<String>);

impl RowSelection {
    /// Selects the rows whose name, or its part before a hyphen, is one of `words`. `all` selects every row, and an
    /// empty list the default rows.
    ///
    /// # Errors
    /// Fails if a word matches no row.
    pub fn new(words: Vec<String>) -> Result<RowSelection, String> {
        let rows = || GROUPS.iter().flat_map(|group| group.measurements).flat_map(|one| one.rows);
        match words.iter().find(|word| !rows().any(|row| selects(word, row))) {
            Some(word) => Err(format!("no row is called `{}`; --list shows all rows", printable(word))),
            None => Ok(RowSelection(words)),
        }
    }

    /// True if a row of a measurement is selected.
    pub fn has(&self, measurement: &Measurement, row: &SuiteRow) -> bool {
        self.0.iter().any(|word| selects(word, row)) || self.0.is_empty() && !measurement.when.is_requested()
    }
}

/// True if `word`, from the command line, is `all`, the row's name, or the part of that name before a hyphen.
fn selects(word: &str, row: &SuiteRow) -> bool {
    word == "all" || begins_with_words(row.name, word)
}

/// True if `words` is the whole name, or its part before a hyphen.
pub fn begins_with_words(name: &str, words: &str) -> bool {
    name.strip_prefix(words).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(words: &[&str]) -> Result<Vec<&'static str>, String> {
        let selection = RowSelection::new(words.iter().map(|word| (*word).to_owned()).collect())?;
        let all = GROUPS.iter().flat_map(|group| group.measurements);
        let rows = all.flat_map(|one| one.rows.iter().filter(|row| selection.has(one, row)));
        Ok(rows.map(|row| row.name).collect())
    }

    #[test]
    fn rows_are_selected_by_name() {
        assert_eq!(selected(&["files", "put-new"]), Ok(vec!["files", "put-new-cpu", "put-new-rate"]));
        assert_eq!(selected(&["put-ne"]), Err("no row is called `put-ne`; --list shows all rows".to_owned()));
        let (usual, mut all) = (selected(&[]).expect("no word"), selected(&["all"]).expect("it is known"));
        assert!(
            usual.contains(&"failover")
                && !usual.contains(&"crowd-rsa-cpu")
                && all.contains(&"crowd-rsa-cpu")
        );
        all.sort_unstable();
        assert!(all.windows(2).all(|pair| pair[0] != pair[1]), "each name is there once");
    }
}
