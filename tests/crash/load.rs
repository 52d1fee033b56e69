//! Writers with many calls in flight, and the state that a server has to contain afterwards.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use etchd_stdx::prng::Prng;

use super::client::{Client, Endpoint, Event, everything, get, keys, path, put, puts, revision};

/// The number of calls that a writer keeps in flight.
const DEPTH: usize = 32;

/// One write. No other write has the same keys.
#[derive(Clone, Debug)]
pub(crate) struct Write {
    /// One key, or two that are written in one transaction.
    keys: Vec<Vec<u8>>,
    value: Vec<u8>,
}

/// What one writer has observed.
#[derive(Default)]
pub(crate) struct Report {
    /// The acknowledged writes, with their revisions.
    pub acknowledged: Vec<(Write, i64)>,
    /// The writes whose result is unknown.
    pub unknown: Vec<Write>,
    /// The number of calls that the server had accepted according to its GOAWAY, but never responded to.
    pub dropped: usize,
    /// True if a GOAWAY has arrived.
    pub is_sent_away: bool,
}

/// A counter of the acknowledged writes of all writers.
#[derive(Default)]
pub(crate) struct Count {
    count: Mutex<u64>,
    more: Condvar,
}

impl Count {
    /// Counts one more write.
    pub(crate) fn add_one(&self) {
        *self.count.lock().expect("not poisoned") += 1;
        self.more.notify_all();
    }

    /// Waits until this many writes are acknowledged. Fails if no writer is left before that.
    pub(crate) fn wait_for(&self, writes: u64, is_over: impl Fn() -> bool) {
        let mut count = self.count.lock().expect("not poisoned");
        while *count < writes && !is_over() {
            // Writers that end do not notify this thread, so it wakes now and then.
            count = self.more.wait_timeout(count, Duration::from_millis(50)).expect("not poisoned").0;
        }
        assert!(*count >= writes, "the server dropped all writers after {} of {writes} writes", *count);
    }
}

/// Writers that each use their own connection until it closes.
pub(crate) struct Load {
    writers: Vec<JoinHandle<Report>>,
    reader: JoinHandle<i64>,
    done: Arc<Count>,
}

impl Load {
    /// Starts four writers and a reader. `name` makes their keys unique, and values have up to `value_bytes`
    /// bytes.
    pub(crate) fn start(endpoint: &Endpoint, name: &str, value_bytes: usize) -> Load {
        let done = Arc::new(Count::default());
        let writers = (0..4)
            .map(|writer| {
                let (endpoint, done) = (endpoint.clone(), Arc::clone(&done));
                let name = format!("{name}/{writer}");
                std::thread::spawn(move || write(&endpoint, &name, value_bytes, &done))
            })
            .collect();
        let endpoint = endpoint.clone();
        let reader = std::thread::spawn(move || read(&endpoint));
        Load { writers, reader, done }
    }

    /// Waits until this many writes are acknowledged. Fails if all writers end before that.
    pub(crate) fn wait_for(&self, writes: u64) {
        self.done.wait_for(writes, || self.writers.iter().all(JoinHandle::is_finished));
    }

    /// Waits for the end of all connections. Returns the reports of the writers, and the newest revision that
    /// the reader saw.
    pub(crate) fn join(self) -> (Vec<Report>, i64) {
        let reports = self.writers.into_iter().map(|writer| writer.join().expect("a writer")).collect();
        (reports, self.reader.join().expect("the reader"))
    }
}

fn write(endpoint: &Endpoint, name: &str, value_bytes: usize, done: &Count) -> Report {
    let mut report = Report::default();
    // If the server is killed early, the connection may end at any point.
    let Ok(mut client) = Client::connect(endpoint) else { return report };
    let mut random = Prng::new(name.bytes().fold(7, |sum, byte| sum * 31 + u64::from(byte)));
    let mut in_flight: HashMap<u32, Write> = HashMap::new();
    let mut responses: HashMap<u32, i64> = HashMap::new();
    let mut last_stream = 0;
    for count in 0_u64.. {
        let mut failed = false;
        if !report.is_sent_away {
            let bytes = random.next_u64() as usize % value_bytes;
            let mut value = format!("{name}/{count}/").into_bytes();
            value.resize(value.len() + bytes, b'a' + (count % 26) as u8);
            let (stream, keys) = if count.is_multiple_of(5) {
                let keys = vec![
                    format!("left/{name}/{count}").into_bytes(),
                    format!("right/{name}/{count}").into_bytes(),
                ];
                (client.call(path::TXN, &puts(keys.iter().map(|key| put(key, &value)))), keys)
            } else {
                let keys = vec![format!("one/{name}/{count}").into_bytes()];
                (client.call(path::PUT, &put(&keys[0], &value)), keys)
            };
            match stream {
                Ok(stream) => drop(in_flight.insert(stream, Write { keys, value })),
                Err(_) => {
                    failed = true;
                    report.unknown.push(Write { keys, value });
                }
            }
        }
        while !failed && (in_flight.len() >= DEPTH || client.has_events() || report.is_sent_away) {
            match client.next() {
                Ok(Event::Message(stream, response)) => drop(responses.insert(stream, revision(&response))),
                Ok(Event::End(stream, status)) => {
                    let write = in_flight.remove(&stream).expect("an answer to something sent");
                    match responses.remove(&stream) {
                        Some(revision) if status.code == 0 => {
                            report.acknowledged.push((write, revision));
                            done.add_one();
                        }
                        _ => report.unknown.push(write),
                    }
                }
                Ok(Event::GoAway(last)) => {
                    report.is_sent_away = true;
                    last_stream = last;
                }
                Err(_) => failed = true,
            }
        }
        if failed {
            break;
        }
    }
    if report.is_sent_away {
        report.dropped = in_flight.keys().filter(|stream| **stream <= last_stream).count();
    }
    report.unknown.extend(in_flight.into_values());
    report
}

fn read(endpoint: &Endpoint) -> i64 {
    let mut newest = 0;
    let Ok(mut client) = Client::connect(endpoint) else { return newest };
    while let Ok(response) = client.unary(path::RANGE, &get(b"nothing")) {
        let seen = revision(&response);
        assert!(seen >= newest, "the revision went from {newest} back to {seen}");
        newest = seen;
    }
    newest
}

/// What a data directory has to contain.
#[derive(Default)]
pub(crate) struct Expected {
    known: BTreeMap<Vec<u8>, (Vec<u8>, i64)>,
    unknown: HashMap<Vec<u8>, Write>,
    newest: i64,
}

impl Expected {
    /// Adds what the writers have observed.
    pub(crate) fn add(&mut self, reports: Vec<Report>, newest_read: i64) {
        self.newest = self.newest.max(newest_read);
        for report in reports {
            for (write, revision) in report.acknowledged {
                self.newest = self.newest.max(revision);
                for key in write.keys {
                    assert!(self.known.insert(key, (write.value.clone(), revision)).is_none());
                }
            }
            for write in report.unknown {
                for key in &write.keys {
                    self.unknown.insert(key.clone(), write.clone());
                }
            }
        }
    }

    /// The number of keys that have to be there.
    pub(crate) fn len(&self) -> usize {
        self.known.len()
    }

    /// Compares the expected writes with a server. Afterwards the result of every write is known.
    ///
    /// Every write raises the revision by one, and no write overwrites another. The revisions of all keys
    /// therefore have no gap.
    pub(crate) fn check(&mut self, client: &mut Client) {
        let response = client.unary(path::RANGE, &everything()).expect("the server reads");
        let newest = revision(&response);
        assert!(newest >= self.newest, "revision {} was seen, now it is {newest}", self.newest);
        self.newest = newest;
        let mut found: BTreeMap<Vec<u8>, (Vec<u8>, i64)> = BTreeMap::new();
        let mut by_revision: BTreeMap<i64, Vec<Vec<u8>>> = BTreeMap::new();
        for kv in keys(&response) {
            assert_eq!((kv.version, kv.lease), (1, 0), "{kv:?}");
            by_revision.entry(kv.mod_revision).or_default().push(kv.key.clone());
            found.insert(kv.key, (kv.value, kv.mod_revision));
        }
        for (key, expected) in &self.known {
            let name = String::from_utf8_lossy(key);
            let kv = found.get(key);
            assert!(
                kv == Some(expected),
                "{name}: acknowledged at {}, found {:?}",
                expected.1,
                kv.map(|kv| kv.1)
            );
        }
        for (key, (value, at)) in &found {
            if self.known.contains_key(key) {
                continue;
            }
            let name = String::from_utf8_lossy(key);
            let write = self.unknown.get(key).unwrap_or_else(|| panic!("{name} at {at}: nobody wrote it"));
            assert!(write.value == *value, "{name} at {at}: the value is another");
            for other in &write.keys {
                assert_eq!(found.get(other).map(|kv| kv.1), Some(*at), "{name}: half a transaction");
            }
        }
        let revisions: Vec<i64> = by_revision.keys().copied().collect();
        assert!(revisions.iter().copied().eq(2..=newest), "the revisions up to {newest} have gaps");
        self.known = found;
        self.unknown.clear();
    }
}
