//! Clients that put, delete, compact and read, and record when each response arrived.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use etchd_state::api::requests::{DeleteRangeRequest, PutRequest};
use etchd_stdx::prng::Prng;

use super::super::client::{
    Client, Endpoint, Event, compaction, get, grant, integer, path, put, puts, revision,
};
use super::super::load::Count;
use super::history::{Change, Heard, History};

/// The number of calls that each writer keeps in flight. A sequential writer leaves the WAL in a different state
/// than a pipelining one.
const DEPTHS: [usize; 4] = [1, 2, 8, 24];
/// The number of keys that each writer overwrites again and again.
const KEYS: u64 = 40;
const STAYING_BYTES_MAX: usize = 100;
/// The number of revisions between two compactions, and the number that a compaction keeps.
const COMPACTED_REVISIONS: i64 = 300;
const KEPT_REVISIONS: i64 = 60;
/// The TTL of the lease, longer than any test.
const LEASE_SECONDS: i64 = 3_600;

/// What the clients of one server do.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// A prefix that makes their values unique.
    pub name: String,
    /// The upper bound for the length of values, in bytes.
    pub value_bytes: u64,
}

/// The running clients.
pub(crate) struct Traffic {
    writers: Vec<JoinHandle<Vec<Change>>>,
    reader: JoinHandle<History>,
    shared: Arc<Shared>,
}

struct Shared {
    endpoint: Endpoint,
    plan: Plan,
    lease: i64,
    /// Returns the current moment on the timeline of the power cuts.
    now: Box<dyn Fn() -> u64 + Send + Sync>,
    is_over: AtomicBool,
    done: Count,
}

impl Traffic {
    /// Starts the clients. `now` gives the moments that they record.
    pub(crate) fn start(
        endpoint: &Endpoint,
        plan: Plan,
        history: &mut History,
        now: impl Fn() -> u64 + Send + Sync + 'static,
    ) -> Traffic {
        let mut client = Client::connect(endpoint).expect("a ready server takes connections");
        let lease = grant(&mut client, LEASE_SECONDS);
        history.leases.push(Heard { of: lease, at: now() });
        let shared = Arc::new(Shared {
            endpoint: endpoint.clone(),
            plan,
            lease,
            now: Box::new(now),
            is_over: AtomicBool::new(false),
            done: Count::default(),
        });
        let writers = DEPTHS.iter().enumerate().map(|(writer, depth)| {
            let shared = Arc::clone(&shared);
            std::thread::spawn(move || write(&shared, writer, *depth))
        });
        let writers = writers.collect();
        let for_reader = Arc::clone(&shared);
        let reader = std::thread::spawn(move || read_and_compact(&for_reader));
        Traffic { writers, reader, shared }
    }

    /// Waits until this many changes are acknowledged. Fails if the server is gone before that.
    pub(crate) fn wait_for(&self, changes: u64) {
        self.shared.done.wait_for(changes, || self.writers.iter().all(JoinHandle::is_finished));
    }

    /// Stops sending, waits for the calls in flight, and adds the clients' observations to `history`.
    pub(crate) fn stop(self, history: &mut History) {
        self.shared.is_over.store(true, Ordering::Relaxed);
        for writer in self.writers {
            history.changes.extend(writer.join().expect("a writer"));
        }
        let read = self.reader.join().expect("the reader");
        history.reads.extend(read.reads);
        history.compactions.extend(read.compactions);
        history.compactions_requested = history.compactions_requested.max(read.compactions_requested);
    }
}

/// A change of one or two keys that no other writer uses.
fn next_change(shared: &Shared, writer: usize, count: usize, random: &mut Prng) -> Change {
    let number = random.below(KEYS);
    let key = |number: u64| format!("{writer}/{number:02}").into_bytes();
    let mut value = format!("{}/{writer}/{count}/", shared.plan.name).into_bytes();
    value.resize(value.len() + random.below(shared.plan.value_bytes) as usize, b'a' + (count % 26) as u8);
    let lease = if random.chance(1, 8) { shared.lease } else { 0 };
    match random.below(10) {
        0 => Change { keys: vec![key(number)], value: None, lease: 0, heard: None },
        1 | 2 => {
            let keys = vec![key(number), key((number + 1) % KEYS)];
            Change { keys, value: Some(value), lease, heard: None }
        }
        // This key is never overwritten. It is short, because there may be many lives.
        3 => {
            value.truncate(STAYING_BYTES_MAX);
            let key = format!("{}/{writer}/{count}", shared.plan.name).into_bytes();
            Change { keys: vec![key], value: Some(value), lease, heard: None }
        }
        _ => Change { keys: vec![key(number)], value: Some(value), lease, heard: None },
    }
}

fn http_get(client: &mut Client, change: &Change) -> std::io::Result<u32> {
    let Some(value) = &change.value else {
        let key = change.keys[0].clone().into();
        return client.call(path::DELETE, &DeleteRangeRequest { key, ..DeleteRangeRequest::default() });
    };
    let put = |key: &Vec<u8>| PutRequest { lease: change.lease, ..put(key, value) };
    match &change.keys[..] {
        [key] => client.call(path::PUT, &put(key)),
        keys => client.call(path::TXN, &puts(keys.iter().map(put))),
    }
}

/// True if the response shows that the change had no effect, because there was nothing to delete.
fn is_idle(change: &Change, response: &[u8]) -> bool {
    change.value.is_none() && integer(response, 2) == 0
}

fn write(shared: &Shared, writer: usize, depth: usize) -> Vec<Change> {
    let seed = shared.plan.name.bytes().fold(writer as u64, |sum, byte| sum * 31 + u64::from(byte));
    let mut random = Prng::new(seed);
    let mut changes: Vec<Change> = Vec::new();
    // Maps each stream to its index in `changes`.
    let mut in_flight: HashMap<u32, usize> = HashMap::new();
    let mut responses: HashMap<u32, Vec<u8>> = HashMap::new();
    let Ok(mut client) = Client::connect(&shared.endpoint) else { return changes };
    loop {
        if !shared.is_over.load(Ordering::Relaxed) && in_flight.len() < depth {
            let change = next_change(shared, writer, changes.len(), &mut random);
            let requested = http_get(&mut client, &change);
            changes.push(change);
            let Ok(stream) = requested else { break };
            in_flight.insert(stream, changes.len() - 1);
            continue;
        }
        if in_flight.is_empty() {
            break;
        }
        match client.next() {
            Ok(Event::Message(stream, respond)) => drop(responses.insert(stream, respond)),
            Ok(Event::End(stream, status)) => {
                let index = in_flight.remove(&stream).expect("an answer to something sent");
                // A change that failed may still have happened, because a server whose disk has disappeared may
                // return any error.
                if let (Some(respond), 0) = (responses.remove(&stream), status.code) {
                    if is_idle(&changes[index], &respond) {
                        changes[index].keys.clear();
                    }
                    changes[index].heard = Some(Heard { of: revision(&respond), at: (shared.now)() });
                    shared.done.add_one();
                }
            }
            Ok(Event::GoAway(_)) => {}
            Err(_) => break,
        }
    }
    changes.retain(|change| !change.keys.is_empty());
    changes
}

fn read_and_compact(shared: &Shared) -> History {
    let mut history = History::default();
    let Ok(mut client) = Client::connect(&shared.endpoint) else { return history };
    let mut compacted = 0;
    while !shared.is_over.load(Ordering::Relaxed) {
        let Ok(respond) = client.unary(path::RANGE, &get(b"nothing")) else { break };
        let newest = revision(&respond);
        if history.reads.last().is_none_or(|read| read.of < newest) {
            history.reads.push(Heard { of: newest, at: (shared.now)() });
        }
        if compacted == 0 {
            compacted = newest;
        }
        if newest >= compacted + COMPACTED_REVISIONS {
            compacted = newest - KEPT_REVISIONS;
            history.compactions_requested = compacted;
            let Ok(_) = client.unary(path::COMPACT, &compaction(compacted)) else { break };
            history.compactions.push(Heard { of: compacted, at: (shared.now)() });
        }
    }
    history
}
