//! The rows of the suite: their names, their units, and on which servers they are measured.

use serde_derive::Serialize;

use super::Settings;
use super::certificates::Keys;
use super::measure::{Subject, Values, beside, clients, cold, fan_out, greedy, loads, rates, store};
use super::servers::{Layout, Security};
use crate::report::escape::printable;
use crate::run::Target;

/// What the values of a row are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Unit {
    /// A time, or CPU time.
    Microseconds,
    /// A size.
    Bytes,
    /// A rate, which is the only unit of which more is better.
    PerSecond,
    /// A multiple of the same figure without the other work, or of the one that the row names.
    Multiple,
    /// A time as a multiple of a round trip between members.
    RoundTrips,
    /// A number of events.
    Count,
}

/// One figure.
#[derive(Debug, Serialize)]
pub struct Row {
    /// The name by which it is selected.
    pub name: &'static str,
    /// What its values are.
    pub unit: Unit,
    /// What it means. `{keys}` stands for the keys that its servers begin with.
    #[serde(skip)]
    pub meaning: &'static str,
}

/// When a measurement is made.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum When {
    /// In each round.
    EachRound,
    /// Once, because it would only repeat itself, or takes long.
    Once,
    /// In each round, but only if one of its rows is asked for.
    Asked,
    /// Once, and only if one of its rows is asked for.
    AskedOnce,
}

impl When {
    /// True if it is made in one round only.
    pub fn is_once(self) -> bool {
        matches!(self, When::Once | When::AskedOnce)
    }

    /// True if it is left out by default.
    pub fn is_asked(self) -> bool {
        matches!(self, When::Asked | When::AskedOnce)
    }
}

/// What gives the values of some rows.
pub struct Measurement {
    /// Takes one turn of one server.
    pub take: fn(&mut Subject<'_>) -> Values,
    /// Takes one turn of the floor, if the rows have one.
    pub floor: Option<fn(&Target, &Settings) -> Values>,
    /// When it is made.
    pub when: When,
    /// The rows, in the order of the values.
    pub rows: &'static [Row],
}

/// Measurements that share their servers. Those that only read come first.
pub struct Group {
    /// The heading in the result.
    pub title: &'static str,
    /// What the servers are like.
    pub layout: Layout,
    /// The keys that they begin with, of the number that the user has set.
    pub keys: fn(u64) -> u64,
    /// The limit of each server's memory in bytes, if there is one, for that number.
    pub memory_bytes: Option<fn(u64) -> u64>,
    /// The measurements, in their order.
    pub measurements: &'static [Measurement],
}

/// Declares measurements. After an arrow stands the load that the floor gets for the same rows.
macro_rules! measurements {
    ($($take:expr, $when:ident { $($name:literal, $unit:ident, $meaning:literal;)+ } $(=> $floor:path;)?)+) => {
        &[$(Measurement {
            take: $take,
            floor: measurements!(@floor $($floor)?),
            when: When::$when,
            rows: &[$(Row { name: $name, unit: Unit::$unit, meaning: $meaning },)+],
        },)+]
    };
    (@floor) => { None };
    (@floor $floor:path) => { Some($floor) };
}

/// Sends a load that the floor takes, too, to the leader.
macro_rules! at_leader {
    ($load:path) => {
        |subject| $load(&subject.leader()?, subject.settings)
    };
}

const ONE_KEY: Group =
    Group { title: "", layout: Layout::ALONE, keys: |_| 1, memory_bytes: None, measurements: &[] };
const THREE: Layout = Layout { members: 3, ..Layout::ALONE };

const fn secure(security: Security) -> Layout {
    Layout { security, ..Layout::ALONE }
}

/// All that the suite can measure.
pub const GROUPS: &[Group] = &[
    Group {
        title: "Ordinary rates",
        measurements: measurements! {
            at_leader!(rates::get), EachRound {
                "open-get-p50", Microseconds, "get at 1,000 a second, one member, p50";
                "open-get-p99", Microseconds, "get at 1,000 a second, one member, p99";
            } => rates::get;
            at_leader!(rates::put), EachRound {
                "open-put-p50", Microseconds, "put at 1,000 a second, one member, p50";
                "open-put-p99", Microseconds, "put at 1,000 a second, one member, p99";
            } => rates::put;
            rates::put_cpu, EachRound { "open-put-cpu", Microseconds, "CPU of a put at 1,000 a second, one member"; }
            at_leader!(rates::busy_put), EachRound {
                "busy-put-p50", Microseconds, "put at 10,000 a second, one member, p50";
                "busy-put-p99", Microseconds, "put at 10,000 a second, one member, p99";
            } => rates::busy_put;
            at_leader!(rates::large_put), EachRound {
                "large-put-p50", Microseconds, "put of 5 KB at 1,000 a second, one member, p50";
                "large-put-p99", Microseconds, "put of 5 KB at 1,000 a second, one member, p99";
            } => rates::large_put;
            rates::large_put_cpu, EachRound { "large-put-cpu", Microseconds, "CPU of a put of 5 KB, 1,024 under way"; }
        },
        ..ONE_KEY
    },
    Group {
        title: "Ordinary rates",
        layout: THREE,
        measurements: measurements! {
            at_leader!(rates::get), EachRound {
                "cluster-open-get-p50", Microseconds, "get at 1,000 a second, three members, p50";
                "cluster-open-get-p99", Microseconds, "get at 1,000 a second, three members, p99";
            } => rates::get;
            rates::follower_get, Asked {
                "follower-get-p50", Microseconds, "get at a follower, 1,000 a second at random moments, p50";
                "follower-get-p99", Microseconds, "get at a follower, 1,000 a second at random moments, p99";
                "follower-get-tail", Multiple, "that p99 over that p50";
            }
            at_leader!(rates::put), EachRound {
                "cluster-open-put-p50", Microseconds, "put at 1,000 a second, three members, p50";
                "cluster-open-put-p99", Microseconds, "put at 1,000 a second, three members, p99";
            } => rates::put;
            at_leader!(rates::busy_put), EachRound {
                "cluster-busy-put-p50", Microseconds, "put at 10,000 a second, three members, p50";
                "cluster-busy-put-p99", Microseconds, "put at 10,000 a second, three members, p99";
            } => rates::busy_put;
        },
        ..ONE_KEY
    },
    Group {
        title: "Beside compactions",
        measurements: measurements! {
            rates::beside_compactions, Once {
                "compactions-p99", Microseconds, "put of 5 KB at 1,000 a second beside compactions, p99";
                "compactions-p999", Microseconds, "put of 5 KB at 1,000 a second beside compactions, p99.9";
                "compactions-max", Microseconds, "the slowest of these puts";
            } => rates::long_put;
        },
        ..ONE_KEY
    },
    Group {
        title: "Round trips between members",
        layout: Layout { is_far: true, ..THREE },
        measurements: measurements! {
            rates::round_trips, Once {
                "trips-put-leader", RoundTrips, "put at the leader, 130 a second, p50";
                "trips-put-follower", RoundTrips, "put at a follower";
                "trips-get-leader", RoundTrips, "get at the leader";
                "trips-get-follower", RoundTrips, "get at a follower";
                "trips-keepalive-leader", RoundTrips, "keepalive at the leader";
                "trips-keepalive-follower", RoundTrips, "keepalive at a follower";
            }
        },
        ..ONE_KEY
    },
    Group {
        title: "One key",
        measurements: measurements! {
            loads::idle, Once { "idle-cpu", Microseconds, "CPU in a second without requests"; }
            clients::lone_get, Asked { "lone-get-p50", Microseconds, "a lone client's get, p50"; }
            loads::get, EachRound {
                "get-hot-cpu", Microseconds, "CPU of a get of one key";
                "get-hot-rate", PerSecond, "gets of one key";
            }
            clients::lone_put, EachRound {
                "lone-put-p50", Microseconds, "a lone client's put, p50";
                "lone-put-p99", Microseconds, "a lone client's put, p99";
            }
            clients::above_disk, Asked {
                "above-disk", Microseconds, "a lone client's put above a durable write of 4 KiB, p50";
            }
            clients::second_above_disk, Asked {
                "second-above-disk", Microseconds, "the same for the second client of a server";
            }
            loads::put_hot, EachRound {
                "put-hot-cpu", Microseconds, "CPU of a put of one key";
                "put-hot-rate", PerSecond, "puts of one key, 1,024 under way";
            }
            loads::go_put, EachRound {
                "go-put-cpu", Microseconds, "CPU of a put of etcd's `benchmark`, 1,000 clients";
                "go-put-rate", PerSecond, "puts of etcd's `benchmark`, 1,000 clients";
            }
        },
        ..ONE_KEY
    },
    Group {
        title: "A large store",
        keys: |keys| keys,
        measurements: measurements! {
            store::size, Once {
                "memory-filled", Bytes, "memory a key, after {keys} keys were put";
                "files", Bytes, "files a key";
            }
            store::start, EachRound {
                "start-time", Microseconds, "start after kill -9 with {keys} keys";
                "memory-started", Bytes, "memory a key, after that start";
            }
            loads::get, EachRound {
                "get-random-cpu", Microseconds, "CPU of a get, random key of {keys}";
                "get-random-rate", PerSecond, "gets of random keys";
            }
            loads::put_random, EachRound {
                "put-random-cpu", Microseconds, "CPU of a put, random key of {keys}, 1,024 under way";
                "put-random-rate", PerSecond, "puts of random keys";
            }
            loads::written, Once { "written", Bytes, "written for 1,000 puts of random keys, over half as many puts as keys"; }
            loads::put_new, EachRound {
                "put-new-cpu", Microseconds, "CPU of a put of a new key";
                "put-new-rate", PerSecond, "puts of new keys";
            }
            store::defragmented, Asked {
                "defragmented-memory", Bytes, "memory a key, after a compaction and a defragmentation";
                "defragmented-files", Bytes, "files a key, after these";
            }
        },
        ..ONE_KEY
    },
    Group {
        title: "Transactions",
        measurements: measurements! {
            loads::txn_new, EachRound {
                "txn-new-cpu", Microseconds, "CPU of a new key in transactions of 100, values of 80 B";
            }
        },
        ..ONE_KEY
    },
    Group {
        title: "Lists, and a lone client beside other work",
        keys: |keys| keys * 3 / 5,
        measurements: measurements! {
            loads::list, EachRound { "list-cpu", Microseconds, "CPU of a listed key, {keys} at once"; }
            loads::count, EachRound { "count-cpu", Microseconds, "CPU of a count of {keys} keys"; }
            loads::page, EachRound { "page-newest-cpu", Microseconds, "CPU of a page of 500 with its count"; }
            loads::old_page, EachRound {
                "page-older-cpu", Microseconds, "CPU of such a page at an older revision, 1,000 keys created since";
            }
            beside::get_beside_lists, Asked {
                "beside-lists-get", Multiple, "get p99 beside 16 clients that list a tenth of the keys";
            }
            beside::put_beside_lists, EachRound {
                "beside-lists-put", Multiple, "put p99 beside 16 clients that list a tenth of the keys";
            }
            beside::nice_lists, Asked {
                "beside-nice-lists-get", Multiple, "get p99 beside such clients at nice 19, which leaves the server's part";
                "beside-nice-lists-put", Multiple, "put p99 beside such clients at nice 19";
            }
            beside::snapshot, EachRound { "beside-snapshot", Multiple, "put p99 while a snapshot is sent"; }
            beside::other_snapshot, Asked {
                "beside-other-snapshot", Multiple, "put p99 while another server on the machine sends such a snapshot";
            }
            beside::compaction, Asked {
                "beside-compaction", Multiple, "put p99 during a compaction of {keys} versions";
            }
            beside::checkpoint, Asked { "beside-checkpoint", Multiple, "put p99 during a checkpoint of etchd"; }
        },
        ..ONE_KEY
    },
    Group {
        title: "Watchers",
        measurements: measurements! {
            loads::watch, EachRound {
                "watch-cpu", Microseconds, "CPU of an event, 1,000 watchers of a key that is put 100 times a second";
                "watch-p99", Microseconds, "delay of these events, p99";
            }
            loads::slow_watch, Asked { "slow-watch-cpu", Microseconds, "CPU of an event if they read 1 MiB a second"; }
            beside::stalled_watchers, EachRound {
                "beside-stalled-watchers", Multiple, "put p50 beside 1,000 watchers of the key that read nothing";
            }
            beside::stalled_connections, Asked {
                "beside-stalled-connections", Multiple, "put p50 beside 1,000 such watchers with a connection each";
            }
            beside::other_watchers, Asked {
                "beside-other-watchers", Multiple, "CPU of a put beside watchers of other keys, twice as many as --keys";
            }
        },
        ..ONE_KEY
    },
    Group {
        title: "Watchers",
        measurements: measurements! {
            fan_out::event, Asked {
                "fan-out-get", Microseconds, "the slowest get beside an event for 5,000 connections";
                "fan-out-last", Microseconds, "time from the put until the last of them has its event";
                "fan-out-cpu", Microseconds, "CPU of that event for each connection";
            }
        },
        ..ONE_KEY
    },
    Group {
        title: "Greedy clients",
        measurements: measurements! {
            greedy::writers, Asked {
                "greedy-writers", Multiple, "puts of two writers at nice 19 with 1,024 under way each, for a put of one with 256";
            }
            greedy::neighbours, Asked {
                "greedy-get", Multiple, "get p99 beside a lister of 2,000 B for each of --keys, a writer and a churn of watches, all at nice 19";
                "greedy-keepalive", Multiple, "keepalive p99 beside them";
                "greedy-put", Multiple, "put p99 beside them";
                "greedy-list-rate", PerSecond, "keys of 4,000 B that the lister gets meanwhile";
                "greedy-put-rate", PerSecond, "puts that the writer gets meanwhile";
            }
        },
        ..ONE_KEY
    },
    Group {
        title: "Three members",
        layout: THREE,
        measurements: measurements! {
            loads::get, EachRound {
                "cluster-get-cpu", Microseconds, "CPU of a linearizable get, over three members";
                "cluster-get-rate", PerSecond, "gets, three members";
            }
            loads::put_hot, EachRound {
                "cluster-put-cpu", Microseconds, "CPU of a put, over three members";
                "cluster-put-rate", PerSecond, "puts, three members, 1,024 under way";
            }
            store::failover, EachRound { "failover", Microseconds, "time without writes after kill -9 of the leader"; }
            store::silent_failover, EachRound {
                "silent-failover", Microseconds, "time without writes after the leader falls silent";
            }
        },
        ..ONE_KEY
    },
    Group {
        title: "A new member",
        measurements: measurements! {
            store::join, Asked {
                "join-cpu", Microseconds, "CPU of a lone member and a new one that gets 200 MB, until it serves";
                "join-whole-cpu", Microseconds, "the same until both are at rest";
            }
        },
        ..ONE_KEY
    },
    Group {
        title: "TLS",
        layout: secure(Security::Tls),
        measurements: measurements! {
            loads::put_hot, EachRound {
                "tls-put-cpu", Microseconds, "CPU of a put over TLS";
                "tls-put-rate", PerSecond, "puts over TLS";
            }
        },
        ..ONE_KEY
    },
    Group {
        title: "TLS",
        layout: secure(Security::Token),
        measurements: measurements! {
            loads::put_hot, EachRound {
                "token-put-cpu", Microseconds, "CPU of a put over TLS with a token";
                "token-put-rate", PerSecond, "puts over TLS with a token";
            }
        },
        ..ONE_KEY
    },
    Group {
        title: "TLS",
        layout: secure(Security::Mutual(Keys::P256)),
        measurements: measurements! {
            clients::crowd, EachRound {
                "crowd-p256-cpu", Microseconds, "CPU for 1,000 clients that connect at once with P-256 certificates";
                "crowd-p256-time", Microseconds, "time until all of them are served";
                "crowd-p256-p99", Microseconds, "p99 of 200 puts a second beside them";
            }
        },
        ..ONE_KEY
    },
    Group {
        title: "TLS",
        layout: secure(Security::Mutual(Keys::Rsa)),
        measurements: measurements! {
            clients::crowd, Asked {
                "crowd-rsa-cpu", Microseconds, "CPU for 1,000 clients that connect at once with RSA 2048 certificates";
                "crowd-rsa-time", Microseconds, "time until all of them are served";
                "crowd-rsa-p99", Microseconds, "p99 of 200 puts a second beside them";
            }
        },
        ..ONE_KEY
    },
    Group {
        title: "TLS",
        layout: Layout { security: Security::Mutual(Keys::P256), ..THREE },
        measurements: measurements! {
            rates::huge_put, Asked {
                "huge-put-cpu", Microseconds, "CPU of a put of 30 KB, over three members with TLS for clients and members";
                "huge-put-rate", PerSecond, "such puts, 64 under way";
            }
        },
        ..ONE_KEY
    },
    Group {
        title: "Data larger than memory",
        keys: cold::keys,
        memory_bytes: Some(cold::memory_bytes),
        measurements: measurements! {
            cold::lone_get, Asked {
                "cold-get-p50", Microseconds, "a lone client's get of a random key of {keys} with 4 KiB each, p50";
                "cold-get-disk-p50", Microseconds, "a read of 4 KiB from the disk between these gets, p50";
                "cold-get-hot-p50", Microseconds, "a get of a key in memory between these gets, p50";
            }
            cold::get, Asked {
                "cold-get-rate", PerSecond, "gets of random keys, 64 under way";
                "cold-get-cpu", Microseconds, "CPU of such a get";
            }
            cold::list, Asked {
                "cold-list-time", Microseconds, "a list of 4.8 % of the keys, which lie far apart, in 48 requests";
                "cold-list-loud-time", Microseconds, "such a list beside a lone client's puts";
                "cold-list-quiet-put", Microseconds, "a lone client's put, p99";
                "cold-list-put", Microseconds, "the same beside such a list";
                "cold-list-quiet-get", Microseconds, "a lone client's get of one key, p99";
                "cold-list-get", Microseconds, "the same beside such a list";
            }
            cold::faults, AskedOnce { "cold-faults", Count, "major faults of etchd's cores for a million keys that the rows above read"; }
            cold::start, Asked { "cold-start", Microseconds, "start after kill -9"; }
            cold::join, AskedOnce { "cold-join", Microseconds, "a new member under the same limit, until it serves all keys"; }
            cold::put, Asked {
                "steady-put-cpu", Microseconds, "CPU of a put of a random key of {keys} with 4 KiB each, 1,024 under way";
                "steady-put-written", Bytes, "written for such a put";
                "steady-compaction", Microseconds, "a compaction after 50,000 of them";
            }
            cold::limit, AskedOnce {
                "cold-limit", Bytes, "limit of memory: an eighth of the values, doubled each time that the server was killed";
            }
        },
        ..ONE_KEY
    },
];

/// The rows that the user has asked for.
pub struct Selection(Vec<String>);

impl Selection {
    /// A word selects the row with this name, and those whose names go on after it with a hyphen. `all`
    /// selects all rows, and no word the usual ones.
    ///
    /// # Errors
    /// Names a word that selects nothing.
    pub fn new(words: Vec<String>) -> Result<Selection, String> {
        let rows = || GROUPS.iter().flat_map(|group| group.measurements).flat_map(|one| one.rows);
        match words.iter().find(|word| !rows().any(|row| selects(word, row))) {
            Some(word) => Err(format!("no row is called `{}`; --list shows all rows", printable(word))),
            None => Ok(Selection(words)),
        }
    }

    /// True if a row of a measurement is selected.
    pub fn has(&self, measurement: &Measurement, row: &Row) -> bool {
        self.0.iter().any(|word| selects(word, row)) || self.0.is_empty() && !measurement.when.is_asked()
    }
}

fn selects(word: &str, row: &Row) -> bool {
    word == "all" || row.name.strip_prefix(word).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(words: &[&str]) -> Result<Vec<&'static str>, String> {
        let selection = Selection::new(words.iter().map(|word| (*word).to_owned()).collect())?;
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
