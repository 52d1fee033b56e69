//! Watchers: the delay from a write's due time to its event, and whether events are missing.

use std::collections::BTreeMap;
use std::sync::Arc;

use etchd_protocol::wire::protobuf::{FieldValue, put_bytes_field, put_int_field};

use super::keys::{key_number, range_end, write_key};
use super::kinds::for_each_field;
use super::order::{EventOrderChecker, WatchBaseline, WatchViolations};
use super::record::{LoadStats, MeasuredWindow};
use super::stamp::stamped_due_time;
use super::{GrpcError, Nanos, UNAVAILABLE};
use crate::checks::ObservationLog;

/// The delay before a watcher retries.
const RETRY: Nanos = 50_000_000;

pub struct LoadWatcher {
    /// The index of its group in `records`.
    group: usize,
    /// The number of its connection.
    link: usize,
    /// True if it reads too slowly to have received all events by the end.
    is_slow: bool,
    prefix: Arc<str>,
    /// The number of its only key; `None` if it watches all keys.
    key: Option<u64>,
    order: EventOrderChecker,
    is_ready: bool,
}

/// The watchers of a thread.
pub struct ThreadWatchers {
    run: u64,
    watchers: Vec<LoadWatcher>,
    /// The records of the groups.
    pub records: Vec<LoadStats>,
    /// Watchers that lost their stream, and when they try again.
    pub retries: Vec<(Nanos, usize)>,
    /// The time of the last event. Slow watchers are excluded, because the run does not wait for them.
    pub last_event: Nanos,
}

impl ThreadWatchers {
    /// An empty set of watchers with `groups` groups, for run number `run`.
    pub fn new(run: u64, groups: usize) -> ThreadWatchers {
        let records = vec![LoadStats::default(); groups];
        ThreadWatchers { run, watchers: Vec::new(), records, retries: Vec::new(), last_event: 0 }
    }

    /// Adds a watcher of key number `key`, or of the whole prefix for `None`. It starts right after `baseline`. `place`
    /// is (group index, connection index, whether that connection's reads are throttled).
    pub fn add(
        &mut self,
        place: (usize, usize, bool),
        prefix: Arc<str>,
        key: Option<u64>,
        baseline: Arc<WatchBaseline>,
    ) {
        let ((group, link, is_slow), order) = (place, EventOrderChecker::new(baseline));
        self.watchers.push(LoadWatcher { group, link, is_slow, prefix, key, order, is_ready: false });
    }

    /// The index of the connection that watcher number `watcher` uses.
    pub fn link(&self, watcher: usize) -> usize {
        self.watchers[watcher].link
    }

    /// The number of watchers.
    pub fn len(&self) -> usize {
        self.watchers.len()
    }

    /// True if there are none.
    pub fn is_empty(&self) -> bool {
        self.watchers.is_empty()
    }

    /// True if the server has created all of them.
    pub fn are_ready(&self) -> bool {
        self.watchers.iter().all(|watcher| watcher.is_ready)
    }

    /// Builds a watcher's create request, starting at the next revision that it needs.
    pub fn create_request(&self, watcher: usize) -> Vec<u8> {
        let LoadWatcher { prefix, key, order, .. } = &self.watchers[watcher];
        let (mut first, mut create) = (Vec::new(), Vec::new());
        match key {
            Some(number) => write_key(prefix, *number, &mut first),
            None => first.extend_from_slice(prefix.as_bytes()),
        }
        put_bytes_field(&mut create, 1, &first);
        if key.is_none() {
            put_bytes_field(&mut create, 2, &range_end(&first));
        }
        put_int_field(&mut create, 3, order.next_revision());
        let mut message = Vec::new();
        put_bytes_field(&mut message, 1, &create);
        message
    }

    /// Handles a response on a watcher's stream: marks the watcher as created, checks the order of its events and
    /// records their delays. A cancellation counts as a failure.
    pub fn handle_response(&mut self, watcher: usize, message: &[u8], window: &MeasuredWindow, now: Nanos) {
        let LoadWatcher { group, prefix, order, is_ready, is_slow, .. } = &mut self.watchers[watcher];
        let record = &mut self.records[*group];
        let (mut is_canceled, mut reason) = (false, String::new());
        for_each_field(message, |number, value| match (number, value) {
            (3, FieldValue::Varint(created)) => *is_ready |= created != 0,
            (4, FieldValue::Varint(canceled)) => is_canceled = canceled != 0,
            (6, FieldValue::Bytes(text)) => reason = String::from_utf8_lossy(text).into_owned(),
            (11, FieldValue::Bytes(event)) => {
                if !*is_slow {
                    self.last_event = now;
                }
                let event = WatchEventFields::read(event);
                if let Some(key) = key_number(prefix, event.key) {
                    order.check_event(key, event.version, event.revision);
                }
                if let Some(due) = stamped_due_time(self.run, event.value) {
                    record.record_response(window, due, now);
                }
            }
            _ => {}
        });
        if is_canceled {
            record.record_failure(window, now, format!("the watch was canceled: {reason}"));
        }
    }

    /// Records the end of a watcher's stream as a failure. Schedules a retry after a clean end or `UNAVAILABLE`.
    pub fn handle_stream_end(
        &mut self,
        watcher: usize,
        result: Result<(), GrpcError>,
        window: &MeasuredWindow,
        now: Nanos,
    ) {
        let rejection = result
            .err()
            .unwrap_or(GrpcError { code: UNAVAILABLE, text: "the server ended the watch".into() });
        if rejection.code == UNAVAILABLE {
            self.retries.push((now + RETRY, watcher));
        }
        self.records[self.watchers[watcher].group].record_failure(window, now, rejection.text);
    }

    /// Counts the events that slow watchers have not read, with their delay until `now`. Otherwise the result
    /// would omit the longest delays.
    pub fn count_unread(
        &mut self,
        window: &MeasuredWindow,
        now: Nanos,
        logs: &BTreeMap<String, ObservationLog>,
    ) {
        for (group, record) in self.records.iter_mut().enumerate() {
            let slow = || self.watchers.iter().filter(|watcher| watcher.is_slow && watcher.group == group);
            let Some(log) = slow().next().and_then(|watcher| logs.get(&*watcher.prefix)) else { continue };
            // The next revision of each watcher, by watched key (`None` for the whole prefix).
            let mut next: BTreeMap<Option<u64>, Vec<i64>> = BTreeMap::new();
            slow()
                .for_each(|watcher| next.entry(watcher.key).or_default().push(watcher.order.next_revision()));
            next.values_mut().for_each(|revisions| revisions.sort_unstable());
            for event in log.events() {
                if let Some(revisions) = next.get(&Some(event.key)).or_else(|| next.get(&None)) {
                    let behind = revisions.partition_point(|next| *next <= event.revision);
                    record.record_no_response(window, event.due, now, behind as u32);
                }
            }
        }
    }

    /// Returns each group's violations. `ends` holds the final key versions by prefix, and events not received up to
    /// those count as missing. Slow watchers are exempt from that check, because they may still be behind.
    pub fn finish(&mut self, ends: &BTreeMap<Arc<str>, Arc<WatchBaseline>>) -> Vec<WatchViolations> {
        let mut faults = vec![WatchViolations::default(); self.records.len()];
        for watcher in &mut self.watchers {
            if watcher.is_slow {
                faults[watcher.group].add(watcher.order.faults);
                continue;
            }
            let versions = ends.get(&watcher.prefix).into_iter().flat_map(|end| &end.versions);
            for (key, version) in versions.filter(|(key, _)| watcher.key.is_none_or(|own| own == **key)) {
                watcher.order.check_final_version(*key, *version);
            }
            faults[watcher.group].add(watcher.order.faults);
        }
        faults
    }
}

/// The fields of an event that are needed.
#[derive(Default)]
struct WatchEventFields<'a> {
    key: &'a [u8],
    value: &'a [u8],
    version: i64,
    revision: i64,
}

impl WatchEventFields<'_> {
    /// Decodes an encoded watch `Event`. Absent fields are zero or empty.
    fn read(message: &[u8]) -> WatchEventFields<'_> {
        let mut event = WatchEventFields::default();
        for_each_field(message, |number, value| {
            let (2, FieldValue::Bytes(kv)) = (number, value) else { return };
            for_each_field(kv, |number, value| match (number, value) {
                (1, FieldValue::Bytes(key)) => event.key = key,
                (3, FieldValue::Varint(revision)) => event.revision = revision.cast_signed(),
                (4, FieldValue::Varint(version)) => event.version = version.cast_signed(),
                (5, FieldValue::Bytes(value)) => event.value = value,
                _ => {}
            });
        });
        event
    }
}
