//! The subcommands that send requests of one kind.

use std::sync::Mutex;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Instant;

use clap::{Arg, ArgMatches, Command, value_parser};
use etchd_protocol::wire::protobuf::{put_int_field, put_uint_field};
use etchd_stdx::prng::Prng;
use etchd_stdx::time::go_duration;

use super::{count_flag, is_on, load_driver, load_shape, number, print, report, switch, text_flag};
use crate::benchmark::drive::LoadDriver;
use crate::benchmark::go;
use crate::benchmark::requests::{
    PagedRangeLoad, PutGenerator, PutSpec, RangeSpec, SingleCallLoad, add_operation,
};
use crate::benchmark::samples::{SharedSamples, ThreadSamples, take};
use crate::benchmark::stm::{IsolationLevel, StmLoad, StmLock, StmSettings};
use crate::load::keys::range_end;
use crate::load::kinds::{RequestKind, int_field, path, revision};

const COMPACT: &str = "/etcdserverpb.KV/Compact";
const HASH: &str = "/etcdserverpb.Maintenance/HashKV";
const STATUS: &str = "/etcdserverpb.Maintenance/Status";
const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
/// The lease TTL for `lease-keepalive`.
const KEPT_SECONDS: u64 = 100;
/// The lease TTL for clients that take locks. These leases are revoked at the end.
const LOCK_SECONDS: u64 = 3_600;

/// The `--total` flag, with `what` as its help text.
fn total_flag(what: &'static str) -> Arg {
    count_flag("total", "10000", what)
}

fn rate_flag() -> Arg {
    count_flag("rate", "0", "Maximum requests per second; 0 for no limit")
}

fn size_flags() -> [Arg; 3] {
    [
        count_flag("key-size", "8", "Key size in bytes"),
        count_flag("val-size", "8", "Value size in bytes"),
        count_flag("key-space-size", "1", "Number of distinct keys"),
    ]
}

fn consistency_flag() -> Arg {
    text_flag("consistency", "l", "`l` for linearizable reads, `s` for serializable ones")
        .value_parser(["l", "s"])
}

/// Prints which `--consistency` was chosen, as etcd's `benchmark` does. Returns true if reads are serializable.
fn announce_consistency(arguments: &ArgMatches) -> Result<bool, String> {
    let is_serializable = arguments.get_one::<String>("consistency").is_some_and(|value| value == "s");
    print(&format!("bench with {} range\n", if is_serializable { "serializable" } else { "linearizable" }))?;
    Ok(is_serializable)
}

/// Builds the spec of sequential puts from `--key-size`, `--val-size` and `--key-space-size`. Fails if the key space is
/// empty.
fn put_spec(arguments: &ArgMatches) -> Result<PutSpec, String> {
    let keys = number(arguments, "key-space-size");
    if keys == 0 {
        return Err("expected positive --key-space-size, got (0)".to_owned());
    }
    let [key_bytes, value_bytes] = ["key-size", "val-size"].map(|name| number(arguments, name) as usize);
    Ok(PutSpec { key_bytes, value_bytes, keys: keys.into(), is_sequential: true })
}

pub fn put_command() -> Command {
    Command::new("put")
        .about("Benchmark puts")
        .after_help("Example:\n  etchd-bench put --conns 10 --clients 100 --total 100000 --val-size 256")
        .args(size_flags())
        .args([
            rate_flag(),
            total_flag("Number of puts"),
            switch("sequential-keys", "Write keys in sequential order"),
            text_flag("compact-interval", "0s", "Interval between compactions, such as 5m")
                .value_parser(value_parser!(crate::scenario::TimeSpan)),
            count_flag("compact-index-delta", "1000", "Number of revisions that each compaction retains"),
            switch("check-hashkv", "Print the hash of the keys at the end"),
        ])
}

/// Runs and reports the puts. If the flags say so, compacts periodically meanwhile and prints the hash at the end.
pub fn put(arguments: &ArgMatches) -> Result<(), String> {
    let writes = PutSpec { is_sequential: is_on(arguments, "sequential-keys"), ..put_spec(arguments)? };
    let load = load_shape(arguments, Some("rate"), number(arguments, "total"))?;
    let (driver, all) = (load_driver(arguments)?, SharedSamples::default());
    let interval =
        arguments.get_one::<crate::scenario::TimeSpan>("compact-interval").expect("it has a default").0;
    let kept = i64::from(number(arguments, "compact-index-delta"));
    let took = std::thread::scope(|scope| {
        let (end, ends) = channel::<()>();
        let driver = &driver;
        if !interval.is_zero() {
            scope.spawn(move || {
                while ends.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                    if let Err(why) = compact(driver, kept) {
                        eprintln!("etchd-bench: compaction: {why}");
                    }
                }
            });
        }
        let took = driver.send(load, |share| {
            let mut puts = PutGenerator::new(writes, share);
            let write = move |message: &mut Vec<u8>| {
                puts.write_next(message);
                (path::PUT, 0)
            };
            Box::new(SingleCallLoad::new(write, vec![ThreadSamples::new(&all)]))
        });
        drop(end);
        took
    })?;
    print(&(report(arguments, &driver, "put", take(&all), took)? + "\n"))?;
    if is_on(arguments, "check-hashkv") { print(&hash_summary(&driver)?) } else { Ok(()) }
}

/// Compacts all but the latest `kept` revisions.
fn compact(driver: &LoadDriver, kept: i64) -> Result<(), String> {
    let mut control = driver.control()?;
    let (mut read, mut message) = (Vec::new(), Vec::new());
    RangeSpec { key: b"foo".to_vec(), ..RangeSpec::default() }.write(0, &mut read);
    let revision = revision(&control.call(path::RANGE, &read)?);
    put_int_field(&mut message, 1, (revision - kept).max(0));
    control.call(COMPACT, &message).map(drop)
}

/// Calls HashKV and Status, and formats the summary for `--check-hashkv`.
fn hash_summary(driver: &LoadDriver) -> Result<String, String> {
    let (mut control, begin) = (driver.control()?, Instant::now());
    let hash = int_field(&control.call(HASH, &[])?, 2);
    let size = int_field(&control.call(STATUS, &[])?, 3);
    Ok(format!(
        "HashKV Summary:\n\tHashKV: {hash}\n\tEndpoint: {}\n\tTime taken to get hashkv: {}\n\tDB size: {}\n",
        driver.first_endpoint(),
        go_duration(begin.elapsed()),
        go::bytes(size.cast_unsigned())
    ))
}

pub fn range_command() -> Command {
    Command::new("range")
        .about("Benchmark range reads")
        .after_help("Example:\n  etchd-bench range /app/ --prefix --limit 100 --total 10000")
        .args([
            Arg::new("first").value_name("KEY").help("Key to read, or the start of the range"),
            Arg::new("last").value_name("END").help("End of the range (exclusive)"),
            rate_flag(),
            total_flag("Number of reads"),
            consistency_flag(),
            count_flag("limit", "0", "Maximum keys per response; 0 for no limit"),
            switch("count-only", "Return only the key count"),
            switch("keys-only", "Return keys without values"),
            switch("stream", "Use RangeStream (etcd 3.7 or later)"),
            switch("paginate", "Read pages of 10,000 keys"),
            switch("prefix", "Read all keys that begin with KEY"),
        ])
}

/// Runs the `range` subcommand: repeats the read that the flags describe, and prints the report.
pub fn range(arguments: &ArgMatches) -> Result<(), String> {
    let key = |name| arguments.get_one::<String>(name).map(|key| key.clone().into_bytes());
    let [is_prefix, is_paged, is_stream] =
        ["prefix", "paginate", "stream"].map(|name| is_on(arguments, name));
    let [count_only, keys_only] = ["count-only", "keys-only"].map(|name| is_on(arguments, name));
    let limit = number(arguments, "limit").into();
    if key("first").is_none() && !is_prefix {
        return Err("`range` needs a key, or --prefix".to_owned());
    }
    if is_paged && limit > 0 {
        return Err("--paginate and --limit are mutually exclusive".to_owned());
    }
    if count_only && keys_only {
        return Err("`--keys-only` and `--count-only` cannot be set at the same time".to_owned());
    }
    let is_serializable = announce_consistency(arguments)?;
    let mut first = key("first").unwrap_or_default();
    let end = if is_prefix { range_end(&first) } else { key("last").unwrap_or_default() };
    if is_prefix && first.is_empty() {
        // Servers reject an empty start key, and no key is empty.
        first.push(0);
    }
    let read = RangeSpec { key: first, end, limit, is_serializable, keys_only, count_only };
    let load = load_shape(arguments, Some("rate"), number(arguments, "total"))?;
    let (driver, all) = (load_driver(arguments)?, SharedSamples::default());
    let took = driver.send(load, |_| {
        let (read, own) = (read.clone(), ThreadSamples::new(&all));
        if is_paged && !is_stream {
            return Box::new(PagedRangeLoad::new(read, own));
        }
        let path = if is_stream { path::RANGE_STREAM } else { path::RANGE };
        let write = move |message: &mut Vec<u8>| {
            read.write(0, message);
            (path, 0)
        };
        Box::new(SingleCallLoad::new(write, vec![own]))
    })?;
    print(&report(arguments, &driver, "range", take(&all), took)?)
}

pub fn txn_put_command() -> Command {
    Command::new("txn-put")
        .about("Benchmark write transactions")
        .after_help("Example:\n  etchd-bench txn-put --txn-ops 10 --key-space-size 1000")
        .args(size_flags())
        .args([
            count_flag("txn-ops", "1", "Puts per transaction"),
            rate_flag(),
            total_flag("Number of transactions"),
        ])
}

/// Runs the `txn-put` subcommand: sends transactions of `--txn-ops` puts each, and prints the report.
pub fn txn_put(arguments: &ArgMatches) -> Result<(), String> {
    let (writes, operations) = (put_spec(arguments)?, u64::from(number(arguments, "txn-ops")));
    if operations > writes.keys {
        return Err(format!(
            "expected --txn-ops no larger than --key-space-size, got txn-ops({operations}) key-space-size({})",
            writes.keys
        ));
    }
    let load = load_shape(arguments, Some("rate"), number(arguments, "total"))?;
    let (driver, all) = (load_driver(arguments)?, SharedSamples::default());
    let took = driver.send(load, |share| {
        let mut puts = PutGenerator::new(writes, share);
        let write = move |message: &mut Vec<u8>| {
            let first = puts.next_index() * operations;
            for number in first..first + operations {
                let mut put = Vec::new();
                puts.write(number % writes.keys, &mut put);
                add_operation(2, 2, &put, message);
            }
            (path::TXN, 0)
        };
        Box::new(SingleCallLoad::new(write, vec![ThreadSamples::new(&all)]))
    })?;
    print(&(report(arguments, &driver, "txn-put", take(&all), took)? + "\n"))
}

pub fn txn_mixed_command() -> Command {
    Command::new("txn-mixed")
        .about("Benchmark a mix of read and write transactions")
        .after_help("Example:\n  etchd-bench txn-mixed --rw-ratio 4 --total 10000")
        .args(size_flags())
        .args([
            Arg::new("ignored").num_args(0..).hide(true),
            rate_flag(),
            total_flag("Number of transactions"),
            text_flag("end-key", "", "Ignored, as in etcd's benchmark: every read covers all keys"),
            count_flag("limit", "1000", "Maximum keys per read"),
            consistency_flag(),
            text_flag("rw-ratio", "1", "Ratio of reads to puts").value_parser(value_parser!(f64)),
        ])
}

/// Runs transactions that each hold either a read of all keys or a put, chosen at random, and reports the two kinds
/// separately.
pub fn txn_mixed(arguments: &ArgMatches) -> Result<(), String> {
    const FRACTION: u64 = 1 << 53;
    let (writes, is_serializable) = (put_spec(arguments)?, announce_consistency(arguments)?);
    let ratio: f64 = *arguments.get_one("rw-ratio").expect("it has a default");
    let limit = number(arguments, "limit").into();
    let read = RangeSpec { key: vec![0], end: vec![0], limit, is_serializable, ..RangeSpec::default() };
    let load = load_shape(arguments, Some("rate"), number(arguments, "total"))?;
    let (driver, reads, puts) = (load_driver(arguments)?, SharedSamples::default(), SharedSamples::default());
    let took = driver.send(load, |share| {
        let (mut values, mut random) =
            (PutGenerator::new(writes, share), Prng::new(!share.run ^ u64::from(share.thread)));
        let read = read.clone();
        let write = move |message: &mut Vec<u8>| {
            let (place, mut request) = (values.next_index(), Vec::new());
            let is_read = (random.below(FRACTION) as f64 / FRACTION as f64) < ratio / (1.0 + ratio);
            if is_read {
                read.write(0, &mut request);
            } else {
                values.write(place % writes.keys, &mut request);
            }
            add_operation(2, if is_read { 1 } else { 2 }, &request, message);
            (path::TXN, usize::from(!is_read))
        };
        Box::new(SingleCallLoad::new(write, vec![ThreadSamples::new(&reads), ThreadSamples::new(&puts)]))
    })?;
    for (name, samples) in [("Read", take(&reads)), ("Write", take(&puts))] {
        let count = samples.responded.len() as u64 + samples.errors.values().sum::<u64>();
        let operation = format!("txn-mixed-{}", name.to_lowercase());
        let text = report(arguments, &driver, &operation, samples, took)?;
        print(&format!("Total {name} Ops: {count}\nDetails:{text}\n"))?;
    }
    Ok(())
}

pub fn stm_command() -> Command {
    Command::new("stm")
        .about("Benchmark software transactional memory (STM)")
        .after_help("Example:\n  etchd-bench stm --keys 100 --keys-per-txn 2")
        .args([
            text_flag(
                "isolation",
                "r",
                "`c` for read committed, `r` for repeatable reads, `s` for serializable, `ss` for snapshots",
            )
            .value_parser(["c", "r", "s", "ss"]),
            count_flag("keys", "1", "Number of distinct keys"),
            total_flag("Number of successful transactions"),
            count_flag("keys-per-txn", "1", "Keys per transaction"),
            count_flag("txn-wr-percent", "50", "Percentage of each transaction's keys to overwrite"),
            text_flag(
                "stm-locker",
                "stm",
                "Lock around each transaction: `stm` for none, `lock-client` or `lock-rpc`",
            )
            .value_parser(["stm", "lock-client", "lock-rpc"]),
            count_flag("val-size", "8", "Value size in bytes"),
            rate_flag(),
        ])
}

/// Runs the `stm` subcommand and prints the report. If transactions take a lock, each client gets a lease for the run.
pub fn stm(arguments: &ArgMatches) -> Result<(), String> {
    let value = |name| arguments.get_one::<String>(name).map_or("", String::as_str);
    let settings = StmSettings {
        isolation: match value("isolation") {
            "c" => IsolationLevel::ReadCommitted,
            "s" => IsolationLevel::Serializable,
            "ss" => IsolationLevel::SerializableSnapshot,
            _ => IsolationLevel::RepeatableReads,
        },
        locker: match value("stm-locker") {
            "lock-client" => StmLock::Client,
            "lock-rpc" => StmLock::Service,
            _ => StmLock::Stm,
        },
        keys: number(arguments, "keys").into(),
        keys_per_txn: number(arguments, "keys-per-txn").into(),
        write_percent: number(arguments, "txn-wr-percent").into(),
        value_bytes: number(arguments, "val-size") as usize,
    };
    if settings.keys == 0 {
        return Err("expected positive --keys, got (0)".to_owned());
    }
    if settings.write_percent > 100 {
        return Err(format!("expected [0, 100] --txn-wr-percent, got ({})", settings.write_percent));
    }
    if settings.keys_per_txn > settings.keys {
        return Err(format!(
            "expected --keys-per-txn between 0 and {}, got ({})",
            settings.keys, settings.keys_per_txn
        ));
    }
    let load = load_shape(arguments, Some("rate"), number(arguments, "total"))?;
    let (driver, all) = (load_driver(arguments)?, SharedSamples::default());
    let leases = if settings.locker == StmLock::Stm {
        Vec::new()
    } else {
        grant_leases(&driver, load.clients, LOCK_SECONDS)?
    };
    let free = Mutex::new(leases.clone());
    let took = driver.send(load, |share| {
        let mut free = free.lock().expect("nobody panics with it");
        // Each thread takes one lease for each of its clients.
        let kept = free.len().saturating_sub(share.of(load.clients) as usize);
        let seed = share.run ^ u64::from(share.thread) << 32;
        Box::new(StmLoad::new(settings, ThreadSamples::new(&all), free.split_off(kept), seed))
    });
    revoke_leases(&driver, &leases)?;
    print(&report(arguments, &driver, "stm", take(&all), took?)?)
}

pub fn lease_keepalive_command() -> Command {
    Command::new("lease-keepalive")
        .about("Benchmark lease keepalives")
        .after_help("Example:\n  etchd-bench lease-keepalive --clients 10 --total 10000")
        .arg(total_flag("Number of requests"))
}

/// Runs the `lease-keepalive` subcommand: grants a lease per client, renews them in turn, and prints the report.
pub fn lease_keepalive(arguments: &ArgMatches) -> Result<(), String> {
    let load = load_shape(arguments, None, number(arguments, "total"))?;
    let (driver, all) = (load_driver(arguments)?, SharedSamples::default());
    let leases = grant_leases(&driver, load.clients, KEPT_SECONDS)?;
    let took = driver.send(load, |share| {
        let own = leases.iter().copied().skip(share.thread as usize).step_by(share.threads as usize);
        let mut leases = own.collect::<Vec<_>>().into_iter().cycle();
        let write = move |message: &mut Vec<u8>| {
            put_int_field(message, 1, leases.next().expect("each client has one"));
            (path::KEEP_ALIVE, 0_usize)
        };
        Box::new(SingleCallLoad::new(write, vec![ThreadSamples::new(&all)])) as Box<dyn RequestKind>
    })?;
    print(&report(arguments, &driver, "lease-keepalive", take(&all), took)?)
}

/// Grants one lease per client, with a TTL of `seconds`, and returns their IDs.
fn grant_leases(driver: &LoadDriver, clients: u32, seconds: u64) -> Result<Vec<i64>, String> {
    let (mut control, mut message) = (driver.control()?, Vec::new());
    put_uint_field(&mut message, 1, seconds);
    (0..clients).map(|_| Ok(int_field(&control.call(path::GRANT, &message)?, 2))).collect()
}

fn revoke_leases(driver: &LoadDriver, leases: &[i64]) -> Result<(), String> {
    if leases.is_empty() {
        return Ok(());
    }
    let mut control = driver.control()?;
    for lease in leases {
        let mut message = Vec::new();
        put_int_field(&mut message, 1, *lease);
        control.call(REVOKE, &message)?;
    }
    Ok(())
}
