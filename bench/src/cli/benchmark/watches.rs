//! The subcommands with watchers.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use clap::{ArgMatches, Command};
use etchd_protocol::wire::protobuf::put_bytes_field;
use etchd_stdx::prng::Prng;

use super::{count_flag, is_on, load_driver, load_shape, number, print, report, switch};
use crate::benchmark::drive::{LoadDriver, LoadShape};
use crate::benchmark::requests::{RangeSpec, SingleCallLoad, key};
use crate::benchmark::samples::{RequestSample, RequestSamples, SharedSamples, ThreadSamples, take};
use crate::benchmark::watch::{WatchLoad, WatchProgress, WatchStreamSpec};
use crate::load::Nanos;
use crate::load::kinds::{path, revision};

/// The polling interval while waiting for watchers.
const LOOK: Duration = Duration::from_millis(1);

pub fn watch_command() -> Command {
    Command::new("watch")
        .about("Benchmark watcher creation and event delivery")
        .after_help("Example:\n  etchd-bench watch --streams 10 --watch-per-stream 100")
        .args([
            count_flag("streams", "10", "Number of streams"),
            count_flag("watch-per-stream", "100", "Watchers per stream"),
            count_flag("watched-key-total", "1", "Number of watched keys"),
            count_flag("put-rate", "0", "Maximum puts per second; 0 for no limit"),
            count_flag("put-total", "1000", "Number of puts"),
            count_flag("key-size", "32", "Key size in bytes"),
            count_flag("key-space-size", "1", "Number of distinct keys"),
            switch("sequential-keys", "Watch sequential keys instead of random keys"),
        ])
}

/// Watchers that run in the background.
struct BackgroundWatchers {
    progress: Arc<WatchProgress>,
    /// The latencies of watch creation.
    creations: SharedSamples,
    /// The total number of watchers.
    count: u64,
    run: JoinHandle<Result<Nanos, String>>,
}

impl BackgroundWatchers {
    /// Spawns a thread that opens the watch streams, creates their watchers and receives their events.
    fn start(driver: &LoadDriver, load: LoadShape, streams: Vec<WatchStreamSpec>) -> BackgroundWatchers {
        let count = streams.iter().map(|stream| stream.keys.len() as u64).sum();
        let (progress, creations) = (Arc::new(WatchProgress::default()), SharedSamples::default());
        let load = LoadShape { clients: streams.len() as u32, rate: 0, total: streams.len() as u64, ..load };
        let (driver, all, seen) = (driver.clone(), creations.clone(), progress.clone());
        let run = std::thread::spawn(move || {
            driver.send(load, |share| {
                let own = streams.iter().skip(share.thread as usize).step_by(share.threads as usize);
                let first = u64::from(share.thread) << 32;
                Box::new(WatchLoad::new(own.cloned().collect(), first, &seen, ThreadSamples::new(&all)))
            })
        });
        BackgroundWatchers { progress, creations, count, run }
    }

    /// Waits until the server has created all watchers.
    fn wait_until_created(&self) -> Result<(), String> {
        while self.progress.created.load(Ordering::SeqCst) < self.count {
            if let Some(why) = self.progress.failure() {
                return Err(why);
            }
            if self.run.is_finished() {
                return Err("the streams closed before the server had created all watchers".to_owned());
            }
            std::thread::sleep(LOOK);
        }
        Ok(())
    }

    /// Waits until all events have arrived or a watcher fails. Returns the progress, which holds the events, and
    /// the latencies of watch creation.
    fn finish(self) -> Result<(Arc<WatchProgress>, RequestSamples), String> {
        while !self.run.is_finished() {
            if let Some(why) = self.progress.failure() {
                return Err(why);
            }
            std::thread::sleep(LOOK);
        }
        self.run.join().map_err(|_| "the watcher thread panicked")??;
        Ok((self.progress, take(&self.creations)))
    }
}

/// Creates the watchers, and then puts the watched keys round-robin. Reports the creation latencies and the event
/// throughput.
pub fn watch(arguments: &ArgMatches) -> Result<(), String> {
    let [streams, each, watched] =
        ["streams", "watch-per-stream", "watched-key-total"].map(|name| number(arguments, name) as usize);
    let (space, puts) = (u64::from(number(arguments, "key-space-size")), number(arguments, "put-total"));
    if space == 0 {
        return Err("expected positive --key-space-size, got (0)".to_owned());
    }
    if streams == 0 || each == 0 || watched == 0 {
        return Err("--streams, --watch-per-stream and --watched-key-total must be at least 1".to_owned());
    }
    let load = load_shape(arguments, Some("put-rate"), puts)?;
    let (driver, all) = (load_driver(arguments)?, SharedSamples::default());
    let (mut random, bytes) =
        (Prng::new(driver.clock_zero_unix_nanos()), number(arguments, "key-size") as usize);
    let keys = (0..watched as u64).map(|place| {
        let number = if is_on(arguments, "sequential-keys") { place % space } else { random.below(space) };
        key(number, bytes)
    });
    let keys: Arc<[Vec<u8>]> = keys.collect();
    let mut puts_of: HashMap<&[u8], u64> = HashMap::new();
    (0..puts as usize).for_each(|put| *puts_of.entry(&keys[put % watched]).or_default() += 1);
    let plan = (0..streams).map(|stream| {
        let own: VecDeque<Vec<u8>> =
            (0..each).map(|watcher| keys[(watcher * streams + stream) % watched].clone()).collect();
        let events = own.iter().map(|key| puts_of.get(&key[..]).copied().unwrap_or(0)).sum();
        WatchStreamSpec { keys: own, events, ..WatchStreamSpec::default() }
    });
    let begin = driver.clock.now();
    let watchers = BackgroundWatchers::start(&driver, load, plan.collect());
    watchers.wait_until_created()?;
    let created = driver.clock.now();
    driver.send(load, |share| {
        let (keys, mut next) = (keys.clone(), share.thread as usize);
        let write = move |message: &mut Vec<u8>| {
            put_bytes_field(message, 1, &keys[next % keys.len()]);
            put_bytes_field(message, 2, b"data");
            next += share.threads as usize;
            (path::PUT, 0)
        };
        Box::new(SingleCallLoad::new(write, vec![ThreadSamples::new(&all)]))
    })?;
    if let Some((why, count)) = take(&all).errors.into_iter().next() {
        return Err(format!("{count} puts failed: {why}"));
    }
    let (progress, creations) = watchers.finish()?;
    let text = report(arguments, &driver, "watch-make", creations, created - begin)?;
    print(&format!("Watch creation summary:\n{text}"))?;
    // As in the original, an event's latency is negligible, and only the throughput matters. It is 1 ns because
    // the report omits percentiles of 0.
    let responded = progress
        .take_received_events()
        .iter()
        .map(|event| RequestSample { began: event.at, took: 1 })
        .collect();
    let samples = RequestSamples { responded, ..RequestSamples::default() };
    let text = report(arguments, &driver, "watch-put", samples, driver.clock.now() - created)?;
    print(&format!("Watch events received summary:\n{text}"))
}

pub fn watch_get_command() -> Command {
    Command::new("watch-get")
        .about("Benchmark reads while watchers catch up on old events")
        .after_help("Example:\n  etchd-bench watch-get --watchers 1000 --events 10")
        .args([
            count_flag("watchers", "10000", "Number of watchers"),
            count_flag("streams", "1", "Number of streams"),
            count_flag("events", "8", "Events per watcher"),
        ])
}

/// Writes a key's history, and then reports the latency of serializable reads while the watchers replay it.
pub fn watch_get(arguments: &ArgMatches) -> Result<(), String> {
    const KEY: &[u8] = b"watchkey";
    let [count, streams, events] =
        ["watchers", "streams", "events"].map(|name| number(arguments, name) as usize);
    if count == 0 || streams == 0 || events == 0 {
        return Err("--watchers, --streams and --events must be at least 1".to_owned());
    }
    let (load, driver) = (load_shape(arguments, None, 0)?, load_driver(arguments)?);
    let (mut control, mut first) = (driver.control()?, 0);
    for event in 0..events {
        let mut put = Vec::new();
        put_bytes_field(&mut put, 1, KEY);
        put_bytes_field(&mut put, 2, event.to_string().as_bytes());
        let revision = revision(&control.call(path::PUT, &put)?);
        first = if event == 0 { revision } else { first };
    }
    let streams = streams.min(count);
    let plan = (0..streams).map(|stream| {
        let own = count / streams + usize::from(stream < count % streams);
        let keys = std::iter::repeat_n(KEY.to_vec(), own).collect();
        WatchStreamSpec { keys, revision: first, events: (own * events) as u64, ..WatchStreamSpec::default() }
    });
    let (is_over, begin, mut samples) =
        (AtomicBool::new(false), driver.clock.now(), RequestSamples::default());
    let watchers = BackgroundWatchers::start(&driver, load, plan.collect());
    let result = std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let mut read = Vec::new();
            RangeSpec { key: b"abc".to_vec(), is_serializable: true, ..RangeSpec::default() }
                .write(0, &mut read);
            while !is_over.load(Ordering::SeqCst) {
                let began = driver.clock.now();
                match control.call(path::RANGE, &read) {
                    Ok(_) => {
                        samples.responded.push(RequestSample { began, took: driver.clock.now() - began })
                    }
                    Err(why) => *samples.errors.entry(why).or_default() += 1,
                }
            }
        });
        let result = watchers.finish();
        is_over.store(true, Ordering::SeqCst);
        reader.join().map_err(|_| "the reader thread panicked")?;
        result
    });
    result?;
    let text = report(arguments, &driver, "watch-get", samples, driver.clock.now() - begin)?;
    print(&format!("Get during watch summary:\n{text}"))
}

pub fn watch_latency_command() -> Command {
    Command::new("watch-latency")
        .about("Benchmark the latency from a put to its watch events")
        .after_help("Example:\n  etchd-bench watch-latency --streams 10 --watchers-per-stream 10")
        .args([
            count_flag("streams", "10", "Number of streams"),
            count_flag("watchers-per-stream", "10", "Watchers per stream"),
            switch("prevkv", "Include the previous value in events"),
            count_flag("put-total", "1000", "Number of puts"),
            count_flag("put-rate", "100", "Maximum puts per second"),
            count_flag("key-size", "32", "Key size in bytes"),
            count_flag("val-size", "32", "Value size in bytes"),
        ])
}

/// Puts one watched key repeatedly, one request at a time. Reports the put latencies, and the delays from each
/// put's response to its events.
pub fn watch_latency(arguments: &ArgMatches) -> Result<(), String> {
    let [streams, each, puts, rate] = ["streams", "watchers-per-stream", "put-total", "put-rate"]
        .map(|name| number(arguments, name) as usize);
    if streams == 0 || each == 0 {
        return Err("--streams and --watchers-per-stream must be at least 1".to_owned());
    }
    let (load, driver) = (load_shape(arguments, None, 0)?, load_driver(arguments)?);
    let mut random = Prng::new(driver.clock_zero_unix_nanos());
    let mut bytes = |name| (0..number(arguments, name)).map(|_| random.next_u64() as u8).collect::<Vec<_>>();
    let (key, mut put) = (bytes("key-size"), Vec::new());
    put_bytes_field(&mut put, 1, &key);
    put_bytes_field(&mut put, 2, &bytes("val-size"));
    let keys: VecDeque<Vec<u8>> = std::iter::repeat_n(key, each).collect();
    let with_previous = is_on(arguments, "prevkv");
    let stream =
        WatchStreamSpec { keys, with_previous, events: (each * puts) as u64, ..WatchStreamSpec::default() };
    let watchers = BackgroundWatchers::start(&driver, load, vec![stream; streams]);
    watchers.wait_until_created()?;
    let (mut control, begin, mut samples) =
        (driver.control()?, driver.clock.now(), RequestSamples::default());
    let mut ends = Vec::with_capacity(puts);
    for number in 0..puts {
        // The rate limit allows a burst of one second's puts.
        let due =
            if rate == 0 { 0 } else { (number.saturating_sub(rate - 1) as f64 * 1e9 / rate as f64) as Nanos };
        std::thread::sleep(Duration::from_nanos((begin + due).saturating_sub(driver.clock.now())));
        let began = driver.clock.now();
        control
            .call(path::PUT, &put)
            .map_err(|why| format!("Failed to Put for watch latency benchmark: {why}"))?;
        let ended = driver.clock.now();
        samples.responded.push(RequestSample { began, took: ended - began });
        ends.push(ended);
    }
    let (progress, _) = watchers.finish()?;
    let total = driver.clock.now() - begin;
    let text = report(arguments, &driver, "watch-latency-put", samples, total)?;
    print(&format!("\nPut summary:\n{text}"))?;
    let (mut next, mut samples) = (HashMap::new(), RequestSamples::default());
    for event in progress.take_received_events() {
        let number: &mut usize = next.entry(event.watcher).or_default();
        if let Some(end) = ends.get(*number) {
            // An event may arrive before the response to its put.
            samples
                .responded
                .push(RequestSample { began: *end.min(&event.at), took: event.at.saturating_sub(*end) });
        }
        *number += 1;
    }
    let text = report(arguments, &driver, "watch-latency-watch", samples, total)?;
    print(&format!("\nWatch events summary:\n{text}"))
}
