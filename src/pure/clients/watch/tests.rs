//! Tests of the hub against a simple model that knows the whole history, and tests of individual guarantees.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use prost::Message;

use super::*;
use etchd_stdx::limits::watch::{CANCEL_GRACE_SECONDS, STALLED_QUEUE_BYTES, STALLED_QUEUE_BYTES_PER_WATCH};
use etchd_stdx::prng::Prng;
use etchd_stdx::time::Monotonic;
use etchd_stdx::types::Term;
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::{KvView, Store};

/// The wire messages, decoded with another library so that our encoder is checked too.
mod wire {
    #[derive(Clone, PartialEq, prost::Message)]
    pub(crate) struct Header {
        #[prost(uint64, tag = "1")]
        pub cluster_id: u64,
        #[prost(uint64, tag = "2")]
        pub member_id: u64,
        #[prost(int64, tag = "3")]
        pub revision: i64,
        #[prost(uint64, tag = "4")]
        pub raft_term: u64,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(crate) struct KeyValue {
        #[prost(bytes = "vec", tag = "1")]
        pub key: Vec<u8>,
        #[prost(int64, tag = "2")]
        pub create_revision: i64,
        #[prost(int64, tag = "3")]
        pub mod_revision: i64,
        #[prost(int64, tag = "4")]
        pub version: i64,
        #[prost(bytes = "vec", tag = "5")]
        pub value: Vec<u8>,
        #[prost(int64, tag = "6")]
        pub lease: i64,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(crate) struct Event {
        #[prost(int32, tag = "1")]
        pub kind: i32,
        #[prost(message, optional, tag = "2")]
        pub kv: Option<KeyValue>,
        #[prost(message, optional, tag = "3")]
        pub prev_kv: Option<KeyValue>,
    }

    #[derive(Clone, PartialEq, prost::Message)]
    pub(crate) struct WatchResponse {
        #[prost(message, optional, tag = "1")]
        pub header: Option<Header>,
        #[prost(int64, tag = "2")]
        pub watch_id: i64,
        #[prost(bool, tag = "3")]
        pub created: bool,
        #[prost(bool, tag = "4")]
        pub canceled: bool,
        #[prost(int64, tag = "5")]
        pub compact_revision: i64,
        #[prost(string, tag = "6")]
        pub cancel_reason: String,
        #[prost(bool, tag = "7")]
        pub fragment: bool,
        #[prost(message, repeated, tag = "11")]
        pub events: Vec<Event>,
    }
}

use wire::{Event, KeyValue, WatchResponse};

const IDS: HeaderIds = HeaderIds { cluster_id: 77, member_id: 0xffff_ffff_ffff_fff1, raft_term: Term(3) };

fn config(seed: u64) -> HubConfig {
    HubConfig {
        pause_per_record: Duration::ZERO,
        ..HubConfig::new(seed, 1_572_864, Duration::from_secs(600))
    }
}

/// A store together with its full history.
struct Log {
    store: Store,
    /// The events of each revision, with the revision as the index. Each event has its `prev_kv`.
    history: Vec<Vec<Event>>,
    live: BTreeMap<Vec<u8>, KeyValue>,
    /// All compact revisions so far.
    compactions: BTreeSet<i64>,
}

enum Change<'a> {
    Put(&'a [u8], &'a [u8]),
    Delete(&'a [u8]),
}

impl Log {
    fn new() -> Log {
        Log {
            store: Store::new(9),
            history: vec![Vec::new(), Vec::new()],
            live: BTreeMap::new(),
            compactions: BTreeSet::new(),
        }
    }

    fn revision(&self) -> i64 {
        self.history.len() as i64 - 1
    }

    fn txn(&mut self, changes: &[Change<'_>]) -> i64 {
        let revision = self.history.len() as i64;
        let mut events = Vec::new();
        for change in changes {
            match *change {
                Change::Put(key, value) => {
                    let lease = value.len() as i64 % 3;
                    self.store.put(key, value, lease);
                    let prev_kv = self.live.get(key).cloned();
                    let kv = KeyValue {
                        key: key.to_vec(),
                        create_revision: prev_kv.as_ref().map_or(revision, |prev| prev.create_revision),
                        mod_revision: revision,
                        version: prev_kv.as_ref().map_or(1, |prev| prev.version + 1),
                        value: value.to_vec(),
                        lease,
                    };
                    self.live.insert(key.to_vec(), kv.clone());
                    events.push(Event { kind: 0, kv: Some(kv), prev_kv });
                }
                Change::Delete(key) => {
                    self.store.delete(key);
                    let Some(prev) = self.live.remove(key) else { continue };
                    let kv = KeyValue { key: key.to_vec(), mod_revision: revision, ..Default::default() };
                    events.push(Event { kind: 1, kv: Some(kv), prev_kv: Some(prev) });
                }
            }
        }
        assert_eq!(self.store.end_txn(), revision - i64::from(events.is_empty()));
        if !events.is_empty() {
            self.history.push(events);
        }
        self.revision()
    }

    fn put(&mut self, key: &str, value: &[u8]) -> i64 {
        self.txn(&[Change::Put(key.as_bytes(), value)])
    }

    fn clean(&mut self, up_to: i64, forced: bool) {
        while self.store.clean(up_to, forced, &mut WorkBudget::new(1_000)) == SliceStep::More {}
        drop(self.store.take_retired());
    }
}

/// What a client knows of one of its watches.
struct Watch {
    request: WatchCreate,
    /// The first revision that the watch may report.
    start: i64,
    /// Everything below this revision has been delivered.
    next: i64,
    /// The greatest revision of a progress notification.
    mark: i64,
    fragments: Vec<Event>,
    may_be_behind: bool,
}

impl Watch {
    fn wants(&self, event: &Event) -> bool {
        let key = &event.kv.as_ref().expect("an event has a key").key[..];
        let start: &[u8] = if self.request.key.is_empty() { b"\0" } else { &self.request.key };
        let in_range = match &self.request.range_end[..] {
            [] => key == start,
            [0] => key >= start,
            end => key >= start && key < end,
        };
        in_range && !(event.kind == 0 && self.request.no_put) && !(event.kind == 1 && self.request.no_delete)
    }

    /// The next revision, from `next` on, that has events for this watch.
    fn upcoming(&self, log: &Log) -> Option<(i64, Vec<Event>)> {
        (self.next..=log.revision()).find_map(|revision| {
            let events: Vec<Event> =
                log.history[revision as usize].iter().filter(|event| self.wants(event)).cloned().collect();
            (!events.is_empty()).then_some((revision, events))
        })
    }
}

/// The client of one stream. It checks each response when it arrives.
struct Client {
    key: StreamKey,
    reads: bool,
    watches: BTreeMap<i64, Watch>,
    /// Pending create requests: the id, the revision, the reason for a rejection, and the watch.
    creates: VecDeque<(i64, i64, String, Option<Watch>)>,
    /// Pending cancel requests.
    cancels: VecDeque<i64>,
    /// Watches that a compaction cancelled. Their ids stay in use until the client cancels them.
    lost: BTreeSet<i64>,
    /// The revisions of progress requests. They outnumber the responses, because pending requests share one.
    progress: VecDeque<i64>,
    /// True after a progress notification that only the end of the stream justifies.
    expects_end: bool,
    events: u64,
    responses_large: u64,
    compacted: u64,
    catch_ups: u64,
    progress_responses: u64,
}

macro_rules! check {
    ($condition:expr, $($text:tt)+) => {
        if !$condition {
            return Err(format!($($text)+));
        }
    };
}

impl Client {
    fn new(key: StreamKey) -> Client {
        Client {
            key,
            reads: true,
            watches: BTreeMap::new(),
            creates: VecDeque::new(),
            cancels: VecDeque::new(),
            lost: BTreeSet::new(),
            progress: VecDeque::new(),
            expects_end: false,
            events: 0,
            responses_large: 0,
            compacted: 0,
            catch_ups: 0,
            progress_responses: 0,
        }
    }

    fn create(&mut self, hub: &mut WatchHub, request: WatchCreate, log: &Log, view: &KvView) {
        let revision = view.revision();
        let is_taken = request.watch_id != 0 && hub.has_watch(self.key, request.watch_id);
        let made = hub.create(self.key, &request, Ok(()), view);
        let start = if request.start_revision == 0 { revision + 1 } else { request.start_revision };
        let explicit_past = start <= log.revision();
        let watch = Watch {
            start: request.start_revision,
            next: start,
            mark: 0,
            fragments: Vec::new(),
            may_be_behind: explicit_past,
            request: request.clone(),
        };
        match made {
            Some(id) => self.creates.push_back((id, revision, String::new(), Some(watch))),
            None if start < 0 => {
                self.rejected(revision, "etcdserver: mvcc: required revision has been compacted")
            }
            None if !request.range_end.is_empty()
                && request.range_end[..] != [0]
                && request.key >= request.range_end =>
            {
                self.rejected(revision, "mvcc: watcher range is empty");
            }
            None if start < view.compact_revision() && !is_taken => {
                let id = if request.watch_id == 0 { i64::MIN } else { request.watch_id };
                self.creates.push_back((id, revision, String::new(), Some(watch)));
            }
            None => self.rejected(revision, "mvcc: duplicate watch ID provided on the WatchStream"),
        }
    }

    fn rejected(&mut self, revision: i64, reason: &str) {
        self.creates.push_back((-1, revision, reason.into(), None));
    }

    fn receive(&mut self, message: &WatchMessage, log: &Log, fragment_bytes: usize) -> Result<(), String> {
        if message.ends_stream {
            check!(self.compacted > 0, "an end without a cancellation");
            self.expects_end = false;
            return Ok(());
        }
        check!(!self.expects_end || message.events.is_none() && !message.created, "progress unasked");
        let bytes = WatchEncoder::new(IDS).whole(message).to_vec();
        let response = WatchResponse::decode(&bytes[..]).map_err(|error| error.to_string())?;
        check!(response.encode_to_vec() == bytes, "the encoding is not canonical");
        let header = response.header.clone().ok_or("no header")?;
        check!(
            (header.cluster_id, header.member_id, header.raft_term)
                == (IDS.cluster_id, IDS.member_id, IDS.raft_term.0),
            "header"
        );
        check!(response.events.len() == message.event_count() as usize, "event count");
        if response.created {
            return self.receive_created(&response, header.revision);
        }
        if response.canceled {
            return self.receive_canceled(&response, header.revision, log);
        }
        if response.events.is_empty() {
            return self.receive_progress(response.watch_id, header.revision, log);
        }
        check!(
            !response.fragment || bytes.len() < fragment_bytes || response.events.len() == 1,
            "a large fragment"
        );
        self.receive_events(response, header.revision, log, fragment_bytes)
    }

    fn receive_created(&mut self, response: &WatchResponse, revision: i64) -> Result<(), String> {
        let (id, created, reason, watch) = self.creates.pop_front().ok_or("created without a request")?;
        check!(revision == created, "created tells {revision}, not {created}");
        check!(response.cancel_reason == reason, "reason {:?} for {reason:?}", response.cancel_reason);
        check!(response.canceled != watch.is_some(), "refused or not");
        check!(id == i64::MIN || response.watch_id == id, "id");
        if let Some(watch) = watch {
            let before = self.watches.insert(response.watch_id, watch);
            check!(before.is_none(), "an id in use was given");
        }
        Ok(())
    }

    fn receive_canceled(&mut self, response: &WatchResponse, revision: i64, log: &Log) -> Result<(), String> {
        if response.compact_revision == 0 && self.lost.remove(&response.watch_id) {
            check!(self.cancels.pop_front() == Some(response.watch_id), "canceled without a request");
            return Ok(());
        }
        let watch = self.watches.remove(&response.watch_id).ok_or("canceled without a watch")?;
        check!(response.cancel_reason.is_empty() && response.events.is_empty(), "bare");
        check!(watch.fragments.is_empty(), "canceled inside fragments");
        if response.compact_revision == 0 {
            check!(self.cancels.pop_front() == Some(response.watch_id), "canceled without a request");
            check!(revision > 0, "no revision");
            return Ok(());
        }
        self.compacted += 1;
        self.lost.insert(response.watch_id);
        check!(revision == 0, "a compaction's cancel has no revision");
        check!(response.compact_revision <= log.store.compact_revision(), "compact revision");
        check!(watch.next < response.compact_revision, "cancelled, but nothing was missing");
        check!(watch.may_be_behind, "cancelled while synced");
        Ok(())
    }

    fn receive_progress(&mut self, id: i64, revision: i64, log: &Log) -> Result<(), String> {
        check!(revision <= log.revision(), "progress of the future");
        if id == -1 {
            let requested = self.progress.pop_front().ok_or("progress without a request")?;
            check!(revision >= requested, "progress {revision} for {requested}");
            self.progress_responses += 1;
            check!(!self.watches.is_empty(), "progress without a watch");
        }
        for (&of, watch) in &mut self.watches {
            if id != -1 && of != id {
                continue;
            }
            self.expects_end |= id != -1 && !watch.request.progress_notify;
            check!(watch.start <= revision, "progress before the start");
            check!(watch.fragments.is_empty(), "progress inside a revision");
            let upcoming = watch.upcoming(log);
            check!(
                upcoming.as_ref().is_none_or(|(next, _)| *next > revision),
                "progress {revision} overtakes {:?}",
                upcoming.map(|(next, _)| next)
            );
            check!(revision >= watch.mark, "progress falls");
            watch.mark = revision;
        }
        Ok(())
    }

    fn receive_events(
        &mut self,
        response: WatchResponse,
        revision: i64,
        log: &Log,
        fragment_bytes: usize,
    ) -> Result<(), String> {
        let watch = self.watches.get_mut(&response.watch_id).ok_or("events without a watch")?;
        self.events += response.events.len() as u64;
        check!(!response.fragment || watch.request.fragment, "fragments unasked");
        check!(watch.fragments.is_empty() || fragment_bytes < usize::MAX, "fragments");
        watch.fragments.extend(response.events);
        if response.fragment {
            return Ok(());
        }
        let mut got = &watch.fragments[..];
        let mut revisions = 0;
        let compact = log.store.compact_revision();
        while !got.is_empty() {
            let Some((at, wanted)) = watch.upcoming(log) else {
                return Err(format!("unknown event {:?}", got[0]));
            };
            check!(got.len() >= wanted.len(), "revision {at} is split");
            check!(at > watch.mark, "an event below the progress told");
            let (these, rest) = got.split_at(wanted.len());
            for (event, wanted) in these.iter().zip(wanted) {
                let is_modified = event.kind == 1 || event.kv.as_ref().is_some_and(|kv| kv.version > 1);
                let may_lack = !watch.request.prev_kv
                    || !is_modified
                    || (at - 1 < compact && (revision > at || log.compactions.contains(&at)));
                let prev_kv = match event.prev_kv {
                    None if may_lack => None,
                    _ if !watch.request.prev_kv => None,
                    _ => wanted.prev_kv.clone(),
                };
                check!(*event == Event { prev_kv, ..wanted.clone() }, "{event:?} for {wanted:?}");
            }
            watch.next = at + 1;
            revisions += 1;
            check!(at <= revision, "event {at} in a response of {revision}");
            got = rest;
        }
        check!(revision <= log.revision(), "a header of the future");
        let is_reached = watch.upcoming(log).is_none_or(|(at, _)| at > revision);
        check!(is_reached, "the header overtakes an event");
        check!(revisions <= 1_000, "too many revisions");
        if revisions > 1 {
            self.catch_ups += 1;
        }
        if watch.fragments.len() > 1 {
            self.responses_large += 1;
        }
        watch.fragments.clear();
        Ok(())
    }
}

/// A store, a hub and clients that act in random order.
struct World {
    prng: Prng,
    log: Log,
    hub: WatchHub,
    clients: Vec<Client>,
    /// The state that the shard has seen. It may be older than the store.
    view: KvView,
    now: Monotonic,
    fragment_bytes: usize,
    queue_bytes_max: usize,
    revision_bytes_max: usize,
    /// True if watches are held and pins are released. Otherwise no compaction may cancel an accepted watch.
    loses_pins: bool,
}

impl World {
    fn new(seed: u64, injected_bug: Option<WatchBug>) -> World {
        let mut prng = Prng::new(seed);
        let mut config = config(seed);
        config.progress_interval = Duration::from_millis(100);
        config.queue_bytes_max = [200, 1_000, 20_000, 1 << 20][prng.below(4) as usize];
        config.stalled_queue_bytes = [0, 500, 20_000][prng.below(3) as usize];
        config.queues_bytes_max = [1_000, 10_000, 1 << 20][prng.below(3) as usize];
        // These messages take at most a quarter of the total budget, so each stream stays within its limit.
        config.stalled_messages = if config.queues_bytes_max <= 4 * config.queue_bytes_max { 8 } else { 0 };
        config.fragment_bytes = [150, 600, 9_000][prng.below(3) as usize];
        (config.near_revisions, config.turn_records) = [(2_000, 1_024), (5, 1)][seed as usize % 2];
        config.injected_bug = injected_bug;
        let (fragment_bytes, queue_bytes_max) = (config.fragment_bytes, config.queue_bytes_max);
        let mut hub = WatchHub::new(config);
        let now = Monotonic(5);
        let clients = (0..1 + prng.below(4)).map(|_| Client::new(hub.open_stream(now, &mut prng))).collect();
        let mut log = Log::new();
        let view = log.store.view();
        let loses_pins = !seed.is_multiple_of(3);
        World {
            prng,
            log,
            hub,
            clients,
            view,
            now,
            fragment_bytes,
            queue_bytes_max,
            revision_bytes_max: 0,
            loses_pins,
        }
    }

    fn key(&mut self) -> Vec<u8> {
        (0..1 + self.prng.below(2)).map(|_| b"abc"[self.prng.below(3) as usize]).collect()
    }

    fn txn(&mut self) {
        let mut changes: BTreeMap<Vec<u8>, Option<Vec<u8>>> = BTreeMap::new();
        for _ in 0..1 + self.prng.below(3) * self.prng.below(3) {
            let key = self.key();
            let length = if self.prng.chance(1, 40) { 5_000 } else { self.prng.below(40) };
            let value = self.prng.chance(3, 4).then(|| vec![b'v'; length as usize]);
            changes.insert(key, value);
        }
        let changes: Vec<Change<'_>> = changes
            .iter()
            .map(|(key, value)| match value {
                Some(value) => Change::Put(key, value),
                None => Change::Delete(key),
            })
            .collect();
        self.log.txn(&changes);
        let events = self.log.history.last().expect("never empty");
        let bytes = events.iter().map(|event| event.encoded_len() + 8).sum();
        self.revision_bytes_max = self.revision_bytes_max.max(bytes);
    }

    fn create(&mut self) {
        let key = self.key();
        let (key, range_end) = match self.prng.below(5) {
            0 => (key, Vec::new()),
            1 => (key, vec![0]),
            2 => (Vec::new(), vec![0]),
            3 => {
                let mut end = key.clone();
                *end.last_mut().expect("not empty") += 1;
                (key, end)
            }
            _ => (key, self.key()),
        };
        let start_revision = match self.prng.below(6) {
            0 => 1 + self.prng.below(self.log.revision() as u64) as i64,
            1 => self.log.revision() + self.prng.below(8) as i64 - 4,
            2 => self.view.compact_revision().max(0) + self.prng.below(3) as i64 - 1,
            _ => 0,
        };
        let request = WatchCreate {
            key: key.into(),
            range_end: range_end.into(),
            start_revision,
            watch_id: if self.prng.chance(1, 3) { self.prng.below(6) as i64 } else { 0 },
            no_put: self.prng.chance(1, 8),
            no_delete: self.prng.chance(1, 8),
            prev_kv: self.prng.chance(1, 2),
            progress_notify: self.prng.chance(1, 3),
            fragment: self.prng.chance(1, 3),
        };
        let at = self.prng.below(self.clients.len() as u64) as usize;
        if self.hub.queued_bytes(self.clients[at].key) <= self.queue_bytes_max {
            self.clients[at].create(&mut self.hub, request, &self.log, &self.view);
        }
    }

    fn cancel(&mut self) {
        let at = self.prng.below(self.clients.len() as u64) as usize;
        let id = self.prng.below(8) as i64;
        let client = &mut self.clients[at];
        let responses = self.hub.has_watch(client.key, id);
        self.hub.cancel(client.key, id, &self.view);
        if responses {
            client.cancels.push_back(id);
        }
    }

    fn compact(&mut self) {
        let (least, most) = (self.log.store.compact_revision() + 1, self.log.revision());
        if least.max(0) > most {
            return;
        }
        let least = least.max(0);
        let revision = if self.prng.chance(1, 3) {
            most
        } else {
            least + self.prng.below((most - least + 1) as u64) as i64
        };
        self.log.store.compact(revision);
        self.log.compactions.insert(revision);
        // The cleaner starts only when every shard has seen the view with the new compact revision.
        self.view = self.log.store.view();
        match self.prng.below(3) {
            0 if self.loses_pins => self.hub.release_compacted(&self.view),
            1 if self.loses_pins => self.hub.release_pin(self.clients[0].key),
            _ => {}
        }
        let up_to = self.hub.pinned().unwrap_or(i64::MAX).min(revision);
        let forced = self.prng.chance(1, 2);
        self.log.clean(up_to, forced);
    }

    /// Holds or resumes a watch.
    fn change_permission(&mut self) {
        let key = self.clients[self.prng.below(self.clients.len() as u64) as usize].key;
        let (id, may_read) = (self.prng.below(8) as i64, self.prng.chance(2, 3));
        self.hub.check_permission(key, id, &self.view, |_, _, _| may_read);
        self.note_behind();
    }

    fn note_behind(&mut self) {
        for client in self.clients.iter_mut().filter(|_| self.loses_pins) {
            // A compaction may cancel only a watch that was behind between two slices. If the id has been reused,
            // it refers to the watch whose create response is still queued.
            for id in self.hub.behind(client.key) {
                let created = client.creates.iter_mut().filter(|create| create.0 == id);
                let known = client.watches.get_mut(&id);
                created.filter_map(|create| create.3.as_mut()).chain(known).for_each(|watch| {
                    watch.may_be_behind = true;
                });
            }
        }
    }

    fn pump(&mut self, units: u32) -> Result<bool, String> {
        let step = self.hub.pump(&self.view, &mut WorkBudget::new(units));
        check!(step != SliceStep::Done(()) || !self.hub.has_work(&self.view), "done, but there is work");
        self.note_behind();
        for client in &mut self.clients {
            let bytes = self.hub.queued_bytes(client.key);
            let responses = (client.creates.len() * 2 + client.cancels.len() + client.watches.len()) * 200;
            // Each message is charged a minimum size, which makes tiny fragments more expensive.
            let events = self.queue_bytes_max.max(self.revision_bytes_max + 200);
            let envelopes = events / self.fragment_bytes.saturating_sub(40) * 2 * 64;
            check!(
                bytes <= events + envelopes + responses,
                "{bytes} bytes in a queue of {}",
                self.queue_bytes_max
            );
        }
        Ok(step == SliceStep::Done(()))
    }

    fn poll(&mut self, at: usize, mut messages: u64) -> Result<bool, String> {
        let mut any = false;
        loop {
            // A stream whose client has no space left counts as stalled.
            let space = usize::from(messages > 0);
            let Some(message) = self.hub.poll_message(self.clients[at].key, space) else { break };
            self.clients[at].receive(&message, &self.log, self.fragment_bytes)?;
            any = true;
            messages -= 1;
        }
        Ok(any)
    }

    fn act(&mut self) -> Result<(), String> {
        match self.prng.below(22) {
            20 | 21 if self.loses_pins => self.change_permission(),
            0..=6 => self.txn(),
            7 | 8 => self.create(),
            9 => self.cancel(),
            10 => {
                let at = self.prng.below(self.clients.len() as u64) as usize;
                let client = &mut self.clients[at];
                self.hub.request_progress(client.key, &self.view, self.now);
                client.progress.push_back(self.view.revision());
            }
            11 => {
                let at = self.prng.below(self.clients.len() as u64) as usize;
                let client = &mut self.clients[at];
                client.reads = !client.reads;
            }
            12 | 13 => {
                let at = self.prng.below(self.clients.len() as u64) as usize;
                if self.clients[at].reads {
                    let messages = self.prng.below(12);
                    self.poll(at, messages)?;
                }
            }
            14 if self.prng.chance(1, 3) => self.compact(),
            14 | 15 => self.view = self.log.store.view(),
            16 => {
                self.now = self.now + Duration::from_millis(self.prng.below(60));
                self.hub.handle_timeout(self.now, &mut WorkBudget::new(50));
            }
            _ => {
                let units = 1 + self.prng.below(150) as u32;
                self.pump(units)?;
                if self.prng.chance(1, 2) {
                    while let Some(ReadyStream { stream: key, .. }) = self.hub.poll_ready() {
                        let at = self.clients.iter().position(|client| client.key == key).ok_or("key")?;
                        let messages = if self.clients[at].reads { u64::MAX } else { 0 };
                        self.poll(at, messages)?;
                    }
                }
            }
        }
        Ok(())
    }

    /// Lets all clients read. Everything has to arrive.
    fn settle(&mut self) -> Result<(), String> {
        self.view = self.log.store.view();
        for client in &self.clients {
            for id in self.hub.watch_ids(client.key).collect::<Vec<_>>() {
                self.hub.check_permission(client.key, id, &self.view, |_, _, _| true);
            }
        }
        for _ in 0..20_000 {
            let done = self.pump(500)?;
            let mut any = false;
            for at in 0..self.clients.len() {
                any |= self.poll(at, u64::MAX)?;
            }
            if done && !any && !self.hub.has_work(&self.view) {
                break;
            }
        }
        check!(!self.hub.has_work(&self.view), "never done");
        self.hub.verify();
        let counts = self.hub.counts();
        check!(counts.slow_watchers == 0, "watchers stay behind");
        check!(counts.events_pending == 0, "events stay pending");
        let events: u64 = self.clients.iter().map(|client| client.events).sum();
        check!(counts.events_sent == events, "events sent");
        for client in &self.clients {
            check!(client.creates.is_empty() && client.cancels.is_empty(), "answers are missing");
            for (id, watch) in &client.watches {
                check!(watch.fragments.is_empty(), "fragments are missing");
                check!(
                    watch.upcoming(&self.log).is_none(),
                    "watch {id} lacks {:?}",
                    watch.upcoming(&self.log)
                );
            }
        }
        Ok(())
    }

    fn run(seed: u64, injected_bug: Option<WatchBug>, actions: u32) -> Result<World, String> {
        let mut world = World::new(seed, injected_bug);
        for action in 0..actions {
            world.act().map_err(|error| format!("seed {seed}, action {action}: {error}"))?;
            if action % 64 == 0 {
                world.hub.verify();
            }
        }
        world.settle().map_err(|error| format!("seed {seed}, at the end: {error}"))?;
        Ok(world)
    }
}

/// Runs random creates, filters, ranges, cancels, stalls, holds, compactions and progress requests, in slices of
/// random length.
#[test]
fn every_watch_gets_what_the_history_says() {
    let (mut events, mut large, mut compacted, mut catch_ups, mut progress) = (0, 0, 0, 0, 0);
    for seed in 0..150 {
        let world = World::run(seed, None, 600).unwrap_or_else(|error| panic!("{error}"));
        for client in &world.clients {
            events += client.events;
            large += client.responses_large;
            compacted += client.compacted;
            catch_ups += client.catch_ups;
            progress += client.progress_responses;
        }
    }
    assert!(events > 20_000, "{events} events");
    assert!(large > 1_000, "{large} responses of many events");
    assert!(compacted > 100, "{compacted} cancels by compaction");
    assert!(catch_ups > 500, "{catch_ups} responses of many revisions");
    assert!(progress > 300, "{progress} answers to progress requests");
}

/// The model has to find each injected bug.
#[test]
fn the_checker_finds_every_injected_bug() {
    for injected_bug in
        [WatchBug::Overtake, WatchBug::Twice, WatchBug::Split, WatchBug::Swallow, WatchBug::HeaderAhead]
    {
        let found: Vec<String> =
            (0..40).filter_map(|seed| World::run(seed, Some(injected_bug), 600).err()).collect();
        assert!(!found.is_empty(), "{injected_bug:?} survives");
    }
}

/// A store and a hub with one stream, for tests of individual guarantees.
struct Scene {
    log: Log,
    hub: WatchHub,
    stream: StreamKey,
}

impl Scene {
    fn new(change: impl FnOnce(&mut HubConfig)) -> Scene {
        let mut config = config(1);
        change(&mut config);
        let mut hub = WatchHub::new(config);
        let stream = hub.open_stream(Monotonic(0), &mut Prng::new(1));
        Scene { log: Log::new(), hub, stream }
    }

    fn create(&mut self, request: WatchCreate) -> Option<i64> {
        let view = self.log.store.view();
        self.hub.create(self.stream, &request, Ok(()), &view)
    }

    /// Delivers everything and returns all messages.
    fn all(&mut self) -> Vec<WatchResponse> {
        let view = self.log.store.view();
        while self.hub.pump(&view, &mut WorkBudget::new(1_000)) != SliceStep::Done(()) {}
        self.hub.verify();
        self.taken()
    }

    fn taken(&mut self) -> Vec<WatchResponse> {
        std::iter::from_fn(|| self.hub.poll_message(self.stream, 1))
            .map(|message| {
                let bytes = WatchEncoder::new(IDS).whole(&message).to_vec();
                WatchResponse::decode(&bytes[..]).expect("our own encoding")
            })
            .collect()
    }
}

fn on(key: &str) -> WatchCreate {
    WatchCreate { key: key.to_owned().into(), ..WatchCreate::default() }
}

fn everything() -> WatchCreate {
    WatchCreate { range_end: vec![0].into(), ..WatchCreate::default() }
}

fn revision_of(response: &WatchResponse) -> i64 {
    response.header.as_ref().map_or(0, |header| header.revision)
}

/// Every rejection has etcd's text, and the checks run in etcd's order. The stream stays open.
#[test]
fn rejected_creates_get_responses_and_change_nothing() {
    let mut scene = Scene::new(|config| config.watches_per_stream_max = 1);
    let view = scene.log.store.view();
    let empty = WatchCreate { range_end: "a".into(), ..on("b") };
    let negative = WatchCreate { start_revision: -1, ..empty.clone() };
    let denied = || Err("rpc error: code = PermissionDenied desc = etcdserver: permission denied".to_owned());
    assert_eq!(scene.create(WatchCreate { watch_id: 7, ..on("a") }), Some(7));
    assert_eq!(scene.hub.create(scene.stream, &negative, denied(), &view), None);
    assert_eq!(scene.hub.create(scene.stream, &empty, denied(), &view), None);
    assert_eq!(scene.create(WatchCreate { watch_id: 7, ..empty }), None);
    assert_eq!(scene.create(WatchCreate { watch_id: 7, ..on("a") }), None);
    assert_eq!(scene.create(on("a")), None);
    let responses = scene.all();
    assert!(responses[0].created && !responses[0].canceled && responses[0].watch_id == 7);
    for (response, reason) in responses[1..].iter().zip([
        "etcdserver: mvcc: required revision has been compacted",
        "rpc error: code = PermissionDenied desc = etcdserver: permission denied",
        "mvcc: watcher range is empty",
        "mvcc: duplicate watch ID provided on the WatchStream",
        "etcdserver: too many watches on the stream",
    ]) {
        assert_eq!(response.cancel_reason, reason);
        assert!(response.created && response.canceled);
        assert_eq!((response.watch_id, response.compact_revision, revision_of(response)), (-1, 0, 1));
    }
    assert_eq!(responses.len(), 6);
    scene.log.put("a", b"1");
    assert_eq!(scene.all().len(), 1);
}

/// Ids that the hub chooses count up from 0 and skip those in use. An id is free again after its cancel.
#[test]
fn ids_are_chosen_given_and_used_again() {
    let mut scene = Scene::new(|_| {});
    assert_eq!(scene.create(WatchCreate { watch_id: 1, ..on("a") }), Some(1));
    assert_eq!(scene.create(on("a")), Some(0));
    assert_eq!(scene.create(on("a")), Some(2));
    assert_eq!(scene.create(WatchCreate { watch_id: -5, ..on("a") }), Some(-5));
    let view = scene.log.store.view();
    scene.hub.cancel(scene.stream, 1, &view);
    scene.hub.cancel(scene.stream, 1, &view);
    scene.hub.cancel(scene.stream, 99, &view);
    assert_eq!(scene.create(WatchCreate { watch_id: 1, ..on("a") }), Some(1));
    assert_eq!(scene.create(on("a")), Some(3));
    let responses = scene.all();
    let canceled: Vec<_> = responses.iter().filter(|response| response.canceled).collect();
    assert_eq!(canceled.len(), 1);
    assert_eq!((canceled[0].watch_id, revision_of(canceled[0])), (1, 1));
    assert!(canceled[0].cancel_reason.is_empty());
}

/// A watch that starts below the compact revision is created and then cancelled, without a revision in the
/// header. One that starts at the compact revision gets all events.
#[test]
fn a_compacted_start_is_created_and_cancelled() {
    let mut scene = Scene::new(|_| {});
    for value in 0..5 {
        scene.log.put("a", &[value]);
    }
    scene.log.store.compact(4);
    scene.log.clean(4, true);
    assert_eq!(scene.create(WatchCreate { start_revision: 3, ..on("a") }), None);
    assert_eq!(scene.create(WatchCreate { start_revision: 4, prev_kv: true, ..on("a") }), Some(1));
    let responses = scene.all();
    assert!(responses[0].created && !responses[0].canceled);
    let canceled = &responses[1];
    assert!(canceled.canceled && !canceled.created && canceled.cancel_reason.is_empty());
    assert_eq!((canceled.watch_id, canceled.compact_revision, revision_of(canceled)), (0, 4, 0));
    let revisions: Vec<_> =
        responses[3].events.iter().map(|event| event.kv.as_ref().map_or(0, |kv| kv.mod_revision)).collect();
    assert_eq!(revisions, [4, 5, 6]);
    let has_prev: Vec<_> = responses[3].events.iter().map(|event| event.prev_kv.is_some()).collect();
    assert_eq!(has_prev, [false, true, true]);
    assert_eq!(revision_of(&responses[3]), 6);
}

/// A compaction up to the newest revision does not disturb a synced watch, and its events keep their previous
/// versions.
#[test]
fn a_watch_in_flow_survives_every_compaction() {
    let mut scene = Scene::new(|_| {});
    scene.create(WatchCreate { prev_kv: true, ..on("a") });
    scene.log.put("a", b"0");
    scene.all();
    for _ in 0..50 {
        let first = scene.log.put("a", b"1");
        let last = scene.log.txn(&[Change::Delete(b"a")]);
        scene.log.put("a", b"2");
        scene.log.store.compact(last + 1);
        let pinned = scene.hub.pinned().expect("a synced watch");
        assert_eq!(pinned, first - 1);
        scene.log.clean(pinned.min(last + 1), true);
        let responses = scene.all();
        assert_eq!(responses.iter().map(revision_of).collect::<Vec<_>>(), [first, last, last + 1]);
        assert!(responses.iter().all(|response| !response.canceled && response.events.len() == 1));
        let prevs: Vec<_> = responses.iter().map(|response| response.events[0].prev_kv.is_some()).collect();
        assert_eq!(prevs, [true, true, false]);
    }
}

/// A progress request waits for watches that are behind. It gets no response if the stream has no watch, or has
/// one that starts in the future.
#[test]
fn progress_is_late_rather_than_early() {
    let mut scene = Scene::new(|_| {});
    let view = scene.log.store.view();
    scene.hub.request_progress(scene.stream, &view, Monotonic(0));
    assert!(scene.all().is_empty());
    for _ in 0..3_000 {
        scene.log.put("a", b"v");
    }
    scene.create(WatchCreate { start_revision: 1, ..everything() });
    let view = scene.log.store.view();
    scene.hub.request_progress(scene.stream, &view, Monotonic(0));
    assert!(!scene.hub.has_work(&view) || scene.taken().len() == 1, "no answer yet");
    let mut responses = Vec::new();
    while scene.hub.has_work(&view) {
        responses.extend(scene.all());
    }
    let (last, events) = responses.split_last().expect("an answer");
    assert_eq!((last.watch_id, revision_of(last), last.events.len()), (-1, 3_001, 0));
    assert_eq!(events.iter().map(|response| response.events.len()).sum::<usize>(), 3_000);
    assert!(events.iter().all(|response| response.events.len() <= 1_000));
    scene.create(WatchCreate { start_revision: 3_002, ..on("a") });
    let view = scene.log.store.view();
    scene.hub.request_progress(scene.stream, &view, Monotonic(0));
    assert_eq!(scene.all().len(), 1, "created only");
    scene.log.put("b", b"v");
    let view = scene.log.store.view();
    scene.hub.request_progress(scene.stream, &view, Monotonic(0));
    let responses = scene.all();
    assert_eq!(responses.iter().map(revision_of).collect::<Vec<_>>(), [3_002, 3_002]);
    assert_eq!(responses[1].watch_id, -1);
}

/// Each tick sends a notification to the watches that want it, except those that had events, are behind, or
/// start later.
#[test]
fn periodic_progress_comes_to_idle_watches() {
    let mut scene = Scene::new(|config| config.progress_interval = Duration::from_secs(10));
    scene.create(WatchCreate { progress_notify: true, ..on("a") });
    scene.create(WatchCreate { progress_notify: true, ..on("b") });
    scene.create(WatchCreate { progress_notify: true, start_revision: 9, ..on("c") });
    scene.create(on("d"));
    scene.all();
    let tick = |scene: &mut Scene| {
        let due = scene.hub.next_timeout().expect("a stream is open");
        scene.hub.handle_timeout(Monotonic(due.0 - 1), &mut WorkBudget::new(1_000));
        assert!(scene.taken().is_empty(), "not before its time");
        scene.hub.handle_timeout(due, &mut WorkBudget::new(1_000));
        let next = scene.hub.next_timeout().expect("a stream is open");
        let period = next.since(due);
        assert!(period >= Duration::from_secs(10) && period <= Duration::from_secs(11), "{period:?}");
        let mut reported: Vec<_> =
            scene.taken().iter().map(|response| (response.watch_id, revision_of(response))).collect();
        reported.sort_unstable();
        reported
    };
    assert_eq!(tick(&mut scene), [(0, 1), (1, 1)]);
    scene.log.put("a", b"v");
    scene.all();
    assert_eq!(tick(&mut scene), [(1, 2)]);
    assert_eq!(tick(&mut scene), [(0, 2), (1, 2)]);
    let view = scene.log.store.view();
    scene.hub.cancel(scene.stream, 0, &view);
    scene.taken();
    assert_eq!(tick(&mut scene), [(1, 2)]);
    scene.hub.close_stream(scene.stream);
    assert_eq!(scene.hub.next_timeout(), None);
}

/// A client that does not read stays within its queue limit and does not delay other clients. When it reads again,
/// it gets everything.
#[test]
fn a_stalled_stream_is_bounded_and_harms_nobody() {
    let mut scene = Scene::new(|config| (config.queue_bytes_max, config.stalled_messages) = (10_000, 0));
    scene.create(everything());
    let other = scene.hub.open_stream(Monotonic(0), &mut Prng::new(2));
    let view = scene.log.store.view();
    assert!(scene.hub.create(other, &everything(), Ok(()), &view).is_some());
    let mut got = 0;
    for _ in 0..5_000 {
        scene.log.put("k", &[b'v'; 50]);
        let view = scene.log.store.view();
        while scene.hub.pump(&view, &mut WorkBudget::new(1_000)) != SliceStep::Done(()) {}
        assert!(scene.hub.queued_bytes(scene.stream) <= 10_000);
        while let Some(message) = scene.hub.poll_message(other, 1) {
            got += message.event_count();
        }
    }
    assert_eq!((got, scene.hub.counts().slow_watchers), (5_000, 1));
    let mut revisions = Vec::new();
    loop {
        let responses = scene.all();
        if responses.is_empty() {
            break;
        }
        for event in responses.iter().flat_map(|response| &response.events) {
            revisions.push(event.kv.as_ref().map_or(0, |kv| kv.mod_revision));
        }
    }
    assert_eq!(revisions, (2..=5_001).collect::<Vec<i64>>());
    assert_eq!(scene.hub.counts().slow_watchers, 0);
}

/// A revision larger than the queue limit is accepted when the queue is empty. Large values are not copied.
#[test]
fn an_oversized_revision_still_arrives() {
    let mut scene = Scene::new(|config| config.queue_bytes_max = 1_000);
    scene.create(on("a"));
    scene.all();
    scene.log.put("a", &[b'v'; 100_000]);
    let view = scene.log.store.view();
    while scene.hub.pump(&view, &mut WorkBudget::new(1_000)) != SliceStep::Done(()) {}
    let message = scene.hub.poll_message(scene.stream, 1).expect("the event");
    assert!(message.pieces().iter().any(|piece| matches!(piece, MessagePiece::Record(_))));
    assert_eq!(
        message.pieces().iter().map(|piece| piece.as_slice().len()).sum::<usize>(),
        message.pieces_bytes()
    );
    scene.log.put("a", &[b'w'; 100_000]);
    assert_eq!(scene.all()[0].events[0].kv.as_ref().map_or(0, |kv| kv.value.len()), 100_000);
}

#[test]
fn a_large_delete_copies_few_of_the_previous_values() {
    let mut scene = Scene::new(|_| {});
    let keys: Vec<String> = (0..8_000).map(|nth| format!("{nth}")).collect();
    scene.log.txn(&keys.iter().map(|key| Change::Put(key.as_bytes(), &[b'v'; 900])).collect::<Vec<_>>());
    scene.create(WatchCreate { prev_kv: true, ..everything() });
    scene.all();
    let revision = scene.log.txn(&keys.iter().map(|key| Change::Delete(key.as_bytes())).collect::<Vec<_>>());
    let view = scene.log.store.view();
    while scene.hub.pump(&view, &mut WorkBudget::new(1_000)) != SliceStep::Done(()) {}
    let message = scene.hub.poll_message(scene.stream, 1).expect("the events");
    let copied = message.pieces().iter().filter(|piece| matches!(piece, MessagePiece::Bytes(_)));
    assert!(copied.map(|piece| piece.as_slice().len()).sum::<usize>() < message.pieces_bytes() / 3);
    let response = WatchResponse::decode(WatchEncoder::new(IDS).whole(&message)).expect("our own encoding");
    assert!(response.events == scene.log.history[revision as usize]);
}

/// All events of a large transaction come in one response, or in fragments below the limit if the client
/// allows them.
#[test]
fn fragments_come_only_if_requested() {
    let mut scene = Scene::new(|config| config.fragment_bytes = 20_000);
    scene.create(everything());
    scene.create(WatchCreate { fragment: true, ..everything() });
    scene.all();
    let values = [9_000, 9_000, 30_000, 10, 10, 18_000].map(|length| vec![b'v'; length]);
    let keys = ["a", "b", "c", "d", "e", "f"];
    let changes: Vec<_> =
        keys.iter().zip(&values).map(|(key, value)| Change::Put(key.as_bytes(), value)).collect();
    scene.log.txn(&changes);
    let responses = scene.all();
    let shapes: Vec<_> = responses
        .iter()
        .map(|response| (response.watch_id, response.events.len(), response.fragment))
        .collect();
    assert_eq!(shapes, [(0, 6, false), (1, 2, true), (1, 1, true), (1, 3, false)]);
    assert!(responses.iter().all(|response| revision_of(response) == 2));
}

/// Ten thousand watches of one key, on many streams, get each event once, and it is encoded only once.
#[test]
fn many_watches_of_one_key_share_an_event() {
    let mut scene = Scene::new(|_| {});
    let mut streams = vec![scene.stream];
    streams.extend((1..100).map(|seed| scene.hub.open_stream(Monotonic(0), &mut Prng::new(seed))));
    let view = scene.log.store.view();
    for number in 0..10_000 {
        assert!(scene.hub.create(streams[number % 100], &on("hot"), Ok(()), &view).is_some());
    }
    scene.log.put("hot", b"v");
    scene.log.put("hot", b"w");
    let view = scene.log.store.view();
    while scene.hub.pump(&view, &mut WorkBudget::new(1_000)) != SliceStep::Done(()) {}
    let mut batches = Vec::new();
    for &stream in &streams {
        let messages: Vec<_> = std::iter::from_fn(|| scene.hub.poll_message(stream, 1)).collect();
        assert_eq!(messages.iter().map(WatchMessage::event_count).sum::<u32>(), 200);
        batches.extend(messages.into_iter().filter_map(|message| message.events));
    }
    batches.dedup_by(|a, b| std::sync::Arc::ptr_eq(a, b));
    let distinct: std::collections::BTreeSet<_> = batches.iter().map(std::sync::Arc::as_ptr).collect();
    assert_eq!(distinct.len(), 2);
}

/// Closing a stream removes its watchers, invalidates its key and unpins its revision.
#[test]
fn a_closed_stream_leaves_nothing() {
    let mut scene = Scene::new(|_| {});
    for _ in 0..500 {
        scene.create(everything());
    }
    scene.log.put("a", b"v");
    let view = scene.log.store.view();
    while scene.hub.pump(&view, &mut WorkBudget::new(1_000)) != SliceStep::Done(()) {}
    scene.hub.close_stream(scene.stream);
    assert_eq!(scene.hub.create(scene.stream, &on("a"), Ok(()), &view), None);
    scene.hub.cancel(scene.stream, 0, &view);
    scene.log.put("a", b"w");
    assert!(scene.all().is_empty());
    assert_eq!(scene.hub.poll_ready(), None);
    assert_eq!(scene.hub.counts(), WatchCounts { events_sent: 0, ..WatchCounts::default() });
    assert!(!scene.hub.has_synced_watchers() && scene.hub.pinned().is_none());
}

/// However many streams are opened and closed between two slices, at most two streams' worth of watchers remain.
#[test]
fn streams_that_come_and_go_take_out_those_before() {
    let mut scene = Scene::new(|_| {});
    let view = scene.log.store.view();
    let mut prng = Prng::new(3);
    for _ in 0..50 {
        let stream = scene.hub.open_stream(Monotonic(0), &mut prng);
        for _ in 0..100 {
            assert!(scene.hub.create(stream, &on("a"), Ok(()), &view).is_some());
            assert!(scene.hub.watches() <= 200, "{} watchers", scene.hub.watches());
        }
        scene.hub.close_stream(stream);
    }
}

/// Many streams with one watch each on the same key, and the number of events that each client got.
struct Crowd {
    scene: Scene,
    streams: Vec<StreamKey>,
    events: Vec<u32>,
}

impl Crowd {
    fn new(streams: usize, change: impl FnOnce(&mut HubConfig)) -> Crowd {
        let mut scene = Scene::new(change);
        let mut prng = Prng::new(3);
        let streams: Vec<_> = (0..streams).map(|_| scene.hub.open_stream(Monotonic(0), &mut prng)).collect();
        let view = scene.log.store.view();
        for &stream in &streams {
            assert_eq!(scene.hub.create(stream, &on("hot"), Ok(()), &view), Some(0));
            assert!(scene.hub.poll_message(stream, 1).is_some_and(|message| message.created));
        }
        while scene.hub.poll_ready().is_some() {}
        Crowd { events: vec![0; streams.len()], scene, streams }
    }

    /// Puts a key and delivers the event. The client at index `i` takes `space(i)` messages.
    fn put(&mut self, space: impl Fn(usize) -> usize) {
        self.scene.log.put("hot", &[b'v'; 256]);
        self.deliver(space);
    }

    fn deliver(&mut self, space: impl Fn(usize) -> usize) {
        let view = self.scene.log.store.view();
        while self.scene.hub.pump(&view, &mut WorkBudget::new(1_000)) != SliceStep::Done(()) {}
        for (at, &stream) in self.streams.iter().enumerate() {
            for left in (0..=space(at)).rev() {
                let Some(message) = self.scene.hub.poll_message(stream, left) else { break };
                self.events[at] += message.event_count();
            }
        }
    }
}

/// A thousand stalled streams stay within their limit, after which they add no cost to a put. When they are read
/// again, each gets everything that it missed, once and in order.
#[test]
fn a_thousand_stalled_streams_keep_their_bound_and_miss_nothing() {
    const STREAMS: usize = 1_000;
    const PUTS: i64 = 200;
    let mut crowd = Crowd::new(STREAMS, |_| {});
    for _ in 0..PUTS {
        crowd.put(|_| 0);
        let each = STALLED_QUEUE_BYTES + STALLED_QUEUE_BYTES_PER_WATCH;
        assert!(crowd.scene.hub.queued_event_bytes_max() <= each);
        assert!(crowd.scene.hub.counts().queued_bytes <= STREAMS * each);
    }
    let counts = crowd.scene.hub.counts();
    assert_eq!((counts.slow_watchers, counts.became_unsynced), (STREAMS, STREAMS as u64));
    assert!(!crowd.scene.hub.has_synced_watchers(), "nobody waits for a put");
    crowd.scene.hub.verify();
    let mut revisions = vec![Vec::new(); STREAMS];
    for _ in 0..10 {
        let view = crowd.scene.log.store.view();
        while crowd.scene.hub.pump(&view, &mut WorkBudget::new(1_000)) != SliceStep::Done(()) {}
        for (stream, revisions) in crowd.streams.iter().zip(&mut revisions) {
            while let Some(message) = crowd.scene.hub.poll_message(*stream, 1) {
                let bytes = WatchEncoder::new(IDS).whole(&message).to_vec();
                let response = WatchResponse::decode(&bytes[..]).expect("our own encoding");
                let events = response.events.iter().filter_map(|event| event.kv.as_ref());
                revisions.extend(events.map(|kv| kv.mod_revision));
            }
        }
    }
    let all: Vec<i64> = (2..2 + PUTS).collect();
    assert!(revisions.iter().all(|got| *got == all), "each event once, in order");
    assert_eq!(crowd.scene.hub.counts().slow_watchers, 0);
    crowd.put(|_| 1);
    assert!(crowd.events.iter().all(|events| *events == 1), "synced again");
}

/// The shared budget limits stalled streams. It does not make the watches of a reading client fall behind.
#[test]
fn the_budget_of_all_streams_binds_the_stalled_ones() {
    const BUDGET: usize = 200_000;
    let mut crowd = Crowd::new(51, |config| config.queues_bytes_max = BUDGET);
    for _ in 0..500 {
        // Only the last client reads.
        crowd.put(|at| if at == 50 { 2 } else { 0 });
        let counts = crowd.scene.hub.counts();
        assert!(counts.queued_bytes <= BUDGET, "{} bytes", counts.queued_bytes);
    }
    assert_eq!(crowd.events[50], 500);
    let counts = crowd.scene.hub.counts();
    assert_eq!((counts.slow_watchers, counts.became_unsynced), (50, 50));
    assert!(counts.queued_bytes > BUDGET / 4, "the budget is used: {} bytes", counts.queued_bytes);
    for _ in 0..100 {
        crowd.deliver(|_| 100);
    }
    assert!(crowd.events.iter().all(|events| *events == 500));
    assert_eq!(crowd.scene.hub.counts().queued_bytes, 0);
}

/// If a client reads too slowly, its watch falls behind once for many events, and not for each event. Bursts
/// never make a watch fall behind if its client reads.
#[test]
fn a_slow_reader_turns_behind_seldom() {
    let mut crowd = Crowd::new(1, |_| {});
    for _ in 0..6_000 {
        crowd.put(|_| 0);
        crowd.put(|_| 0);
        crowd.put(|_| 1);
    }
    let events = u64::from(crowd.events[0]);
    let became_unsynced = crowd.scene.hub.counts().became_unsynced;
    assert!(events > 6_000 && became_unsynced > 0, "{events} events, {became_unsynced} times behind");
    assert!(became_unsynced * 50 <= events, "{became_unsynced} times behind for {events} events");

    let mut scene = Scene::new(|_| {});
    scene.create(everything());
    scene.all();
    let keys: Vec<String> = (0..10_000).map(|key| format!("k{key}")).collect();
    let changes: Vec<_> = keys.iter().map(|key| Change::Put(key.as_bytes(), b"v")).collect();
    scene.log.txn(&changes);
    for _ in 0..1_000 {
        scene.log.put("hot", &[b'v'; 256]);
    }
    assert_eq!(scene.all().iter().map(|response| response.events.len()).sum::<usize>(), 11_000);
    for _ in 0..1_000 {
        scene.create(on("hot"));
    }
    scene.all();
    for _ in 0..5 {
        scene.log.put("hot", &[b'v'; 256]);
    }
    assert_eq!(scene.all().len(), 5 * 1_001);
    assert_eq!(scene.hub.counts().became_unsynced, 0);
}

/// etcd buffers 128 responses of any size for a paused client, so a compaction must not drop any of them.
#[test]
fn a_stalled_stream_keeps_as_many_responses_as_in_etcd() {
    for (puts, bytes, kept) in [(100, 100_000, 100), (128, 10_000, 128), (140, 10_000, 128)] {
        let mut crowd = Crowd::new(1, |_| {});
        for _ in 0..puts {
            crowd.scene.log.put("hot", &vec![b'v'; bytes]);
            crowd.deliver(|_| 0);
        }
        let last = crowd.scene.log.revision();
        crowd.scene.log.store.compact(last);
        crowd.scene.hub.release_compacted(&crowd.scene.log.store.view());
        crowd.scene.log.clean(last, true);
        (0..3).for_each(|_| crowd.deliver(|_| 1_000));
        assert_eq!(crowd.events, [kept], "{puts} of {bytes} bytes");
    }
}

/// Streams that stall on large responses leave enough budget for every other stream's guaranteed bytes.
#[test]
fn long_responses_take_only_half_of_the_budget() {
    const BUDGET: usize = 4 << 20;
    let mut crowd = Crowd::new(10, |config| config.queues_bytes_max = BUDGET);
    for _ in 0..128 {
        crowd.scene.log.put("hot", &[b'v'; 10_000]);
        crowd.deliver(|_| 0);
    }
    let queued = crowd.scene.hub.counts().queued_bytes;
    assert!((BUDGET / 4..=BUDGET / 2).contains(&queued), "{queued}");
}

/// When a compaction overtakes a stream that has lost its pin, the client gets what was queued, then the cancel, and
/// nothing after it.
#[test]
fn a_stalled_stream_behind_a_compaction_is_cancelled() {
    let mut crowd = Crowd::new(2, |_| {});
    for _ in 0..300 {
        crowd.put(|at| at * 2);
    }
    let last = crowd.scene.log.revision();
    crowd.scene.log.store.compact(last);
    assert!(crowd.scene.hub.pinned() < Some(last));
    crowd.scene.hub.release_pin(crowd.streams[0]);
    assert_eq!(crowd.scene.hub.pinned(), Some(last));
    crowd.scene.log.clean(last, true);
    crowd.scene.stream = crowd.streams[0];
    let mut responses = crowd.scene.taken();
    responses.extend(crowd.scene.all());
    let (cancel, events) = responses.split_last().expect("answers");
    assert!(cancel.canceled && cancel.compact_revision == last && cancel.events.is_empty());
    let revisions = events.iter().flat_map(|response| &response.events).filter_map(|event| event.kv.as_ref());
    let revisions: Vec<i64> = revisions.map(|kv| kv.mod_revision).collect();
    assert_eq!(revisions, (2..2 + revisions.len() as i64).collect::<Vec<_>>());
    assert!(revisions.len() > 50 && revisions.len() < 300);
    crowd.put(|_| 2);
    assert_eq!(crowd.events, [0, 301]);
    assert!(crowd.scene.all().is_empty());
}

/// The member's limit counts the watches of all its streams and shards. A cancel frees a slot.
#[test]
fn the_watches_of_a_member_are_bounded() {
    let mut scene = Scene::new(|config| config.watches_max = 3);
    let other = scene.hub.open_stream(Monotonic(0), &mut Prng::new(2));
    let view = scene.log.store.view();
    assert_eq!(scene.create(on("a")), Some(0));
    assert_eq!(scene.hub.create(other, &on("a"), Ok(()), &view), Some(0));
    assert_eq!(scene.create(on("b")), Some(1));
    assert_eq!((scene.create(on("c")), scene.hub.take_rejected_count()), (None, 1));
    let rejected = scene.all().pop().expect("an answer");
    assert!(rejected.created && rejected.canceled && rejected.watch_id == -1);
    assert_eq!(rejected.cancel_reason, "etcdserver: too many watches on the member");
    scene.hub.cancel(other, 0, &view);
    assert_eq!((scene.create(on("c")), scene.hub.take_rejected_count()), (Some(2), 0));
    scene.hub.cancel(scene.stream, 0, &view);
    scene.hub.set_watches_elsewhere(1);
    assert_eq!((scene.create(on("d")), scene.hub.take_rejected_count()), (None, 1));
    scene.hub.set_watches_elsewhere(0);
    assert_eq!(scene.create(on("d")), Some(3));
    // Watches that are behind count too.
    assert_eq!(scene.hub.watches(), 3);
}

#[test]
fn messages_of_one_encoder_are_those_of_new_ones() {
    let mut encoder = WatchEncoder::new(IDS);
    for (watch_id, revision, reason) in [(1, 5, "long enough"), (300, 5, ""), (2, 70_000, ""), (-1, 0, "")] {
        let message = WatchMessage {
            watch_id,
            revision,
            created: false,
            canceled: false,
            compact_revision: 0,
            cancel_reason: reason.into(),
            fragment: false,
            events: None,
            ends_stream: false,
        };
        assert_eq!(encoder.whole(&message), WatchEncoder::new(IDS).whole(&message));
    }
}

#[test]
fn only_the_stream_that_gets_a_previous_version_waits_for_the_disk() {
    let mut scene = Scene::new(|_| {});
    scene.create(WatchCreate { prev_kv: true, ..on("a") });
    let cold = std::mem::replace(&mut scene.stream, scene.hub.open_stream(Monotonic(0), &mut Prng::new(1)));
    scene.create(on("a"));
    scene.log.put("a", b"old");
    let cache = std::sync::Arc::<etchd_stdx::fetch::cold::Cache>::default();
    let cut = scene.log.store.seal_for_checkpoint();
    scene.log.put("b", b"in memory");
    scene.all();
    while scene.hub.poll_message(cold, usize::MAX).is_some() {}
    cut.segments.iter().for_each(|segment| cache.map(&segment.image));
    cache.clear();

    let revision = scene.log.put("a", b"new");
    let view = scene.log.store.view();
    assert_eq!(scene.hub.pump(&view, &mut WorkBudget::fetching(1_000)), SliceStep::Done(()));
    assert_eq!(scene.taken().iter().map(revision_of).collect::<Vec<_>>(), [revision]);
    assert!(scene.hub.poll_message(cold, usize::MAX).is_none() && scene.hub.has_work(&view));
    _ = scene.hub.pump(&view, &mut WorkBudget::fetching(1_000));
    let fetch = scene.hub.poll_fetch().expect("the version is on the disk");
    assert!(!scene.hub.has_work(&view));
    fetch.carry_out();
    while scene.hub.poll_ready().is_some() {}
    _ = scene.hub.pump(&view, &mut WorkBudget::fetching(1_000));
    assert_eq!(scene.hub.poll_ready().map(|ready| ready.stream), Some(cold));
    scene.stream = cold;
    assert!(scene.taken()[0].events == scene.log.history[revision as usize]);
    assert_eq!(cache.take_faults(), 0);
}

impl Scene {
    /// Requests progress at time 0 and consumes the response.
    fn request_progress(&mut self) {
        self.hub.request_progress(self.stream, &self.log.store.view(), Monotonic(0));
        assert_eq!(self.all().last().map(|response| response.watch_id), Some(-1));
    }

    /// The watch ids and revisions of the notifications that are due at this time.
    fn notified_at(&mut self, millis: u64) -> Vec<(i64, i64)> {
        self.all();
        self.hub.handle_timeout(Monotonic(millis * 1_000_000), &mut WorkBudget::new(1_000));
        self.taken().iter().map(|response| (response.watch_id, revision_of(response))).collect()
    }
}

#[test]
fn eager_progress_follows_reads_and_ends_after_its_period() {
    let mut scene = Scene::new(|_| {});
    scene.create(WatchCreate { progress_notify: true, ..on("quiet") });
    scene.create(WatchCreate { progress_notify: true, ..on("busy") });
    scene.create(on("plain"));
    (0..2).for_each(|_| scene.request_progress());
    scene.log.put("busy", b"v");
    assert_eq!(scene.notified_at(10), [], "nobody has read that revision here");
    assert!(scene.hub.note_read(scene.stream, &scene.log.store.view()));
    assert_eq!(scene.notified_at(10), [(0, 2)]);
    scene.log.put("busy", b"v");
    scene.hub.note_read(scene.stream, &scene.log.store.view());
    assert_eq!(scene.notified_at(11), []);
    assert_eq!(scene.notified_at(12), [(0, 3)]);
    scene.log.put("other", b"v");
    assert_eq!(scene.notified_at(37), [(0, 4), (1, 4)], "it may have been read from another member");
    assert_eq!(scene.notified_at(70), [], "nothing was written");
    scene.log.put("other", b"v");
    assert_eq!(scene.notified_at(100), []);
    assert_eq!(scene.notified_at(110), []);
    assert!(!scene.hub.note_read(scene.stream, &scene.log.store.view()));
}

#[test]
fn the_timer_of_eager_progress_is_for_small_streams_that_have_requested_again() {
    for (is_on, requests, watchers, reported) in
        [(true, 2, 4, 4), (false, 2, 4, 0), (true, 1, 4, 0), (true, 0, 4, 0), (true, 2, 5, 0)]
    {
        let mut scene = Scene::new(|config| config.has_eager_progress = is_on);
        for _ in 0..watchers {
            scene.create(WatchCreate { progress_notify: true, ..on("quiet") });
        }
        for _ in 0..requests {
            scene.request_progress();
        }
        scene.log.put("other", b"v");
        assert_eq!(scene.notified_at(50).len(), reported);
    }
}

#[test]
fn watchers_that_return_soon_after_a_long_pass_share_the_next_one() {
    let mut scene = Scene::new(|config| {
        (config.pause_per_record, config.near_revisions) = (Duration::from_micros(100), 5)
    });
    (0..100).for_each(|_| _ = scene.log.put("other", b""));
    let last = scene.log.put("watched", b"");
    let events = |scene: &mut Scene| scene.all().iter().map(|response| response.events.len()).sum::<usize>();
    let returns = |scene: &mut Scene, start_revision| {
        scene.create(WatchCreate { start_revision, ..on("watched") });
        events(scene)
    };
    assert_eq!([1, 1, 1, last].map(|start| returns(&mut scene, start)), [1, 0, 0, 1]);
    assert!(!scene.hub.has_work(&scene.log.store.view()));
    for expected in [0, 10_100_000] {
        assert_eq!(scene.hub.next_timeout(), Some(Monotonic(expected)));
        scene.hub.handle_timeout(Monotonic(expected), &mut WorkBudget::new(1));
    }
    assert!(scene.hub.has_work(&scene.log.store.view()));
    assert_eq!(events(&mut scene), 2);
}

#[test]
fn a_reading_watcher_does_not_wait_for_a_pass_after_each_response() {
    let mut scene = Scene::new(|_| {});
    (0..50).for_each(|_| _ = scene.log.put("watched", &[0; 30_000]));
    (0..30_000).for_each(|_| _ = scene.log.put("other", b""));
    scene.create(WatchCreate { start_revision: 1, ..on("watched") });
    let (others, view) = (scene.hub.open_stream(Monotonic(0), &mut Prng::new(2)), scene.log.store.view());
    let (mut events, mut units) = (0, 0);
    while events < 50 {
        scene.hub.create(others, &WatchCreate { start_revision: 1, ..on("quiet") }, Ok(()), &view);
        let mut work = WorkBudget::new(1_000);
        _ = scene.hub.pump(&view, &mut work);
        units += work.used();
        events += scene.taken().iter().map(|response| response.events.len()).sum::<usize>();
    }
    // One pass over the history takes 30,000 units.
    assert!(units < 10 * 30_000, "{units} units");
}

impl Scene {
    /// Delivers everything, and names each message by its kind, watch id and revision.
    fn outline(&mut self) -> Vec<(&'static str, i64, i64)> {
        let view = self.log.store.view();
        while self.hub.pump(&view, &mut WorkBudget::new(1_000)) != SliceStep::Done(()) {}
        let kind = |message: &WatchMessage| match message {
            WatchMessage { ends_stream: true, .. } => "end",
            WatchMessage { created: true, .. } => "created",
            WatchMessage { canceled: true, .. } => "canceled",
            WatchMessage { events: Some(_), .. } => "events",
            WatchMessage { .. } => "progress",
        };
        let messages = std::iter::from_fn(|| self.hub.poll_message(self.stream, 1));
        messages.map(|message| (kind(&message), message.watch_id, message.revision)).collect()
    }
}

impl Scene {
    fn permit(&mut self, id: i64, may_read: bool) {
        self.hub.check_permission(self.stream, id, &self.log.store.view(), |_, _, _| may_read);
    }

    /// True if the stream ends after its client's grace period to react to a cancellation.
    fn ends_later(&mut self) -> bool {
        for seconds in [0, CANCEL_GRACE_SECONDS] {
            assert_eq!(self.outline(), []);
            self.hub.handle_timeout(Monotonic(0) + Duration::from_secs(seconds), &mut WorkBudget::new(100));
        }
        self.outline() == [("end", -1, 0)]
    }

    fn deny(&mut self, id: i64) {
        self.permit(id, false);
        self.hub.cancel_denied(self.stream, id, &self.log.store.view());
    }
}

#[test]
fn a_held_watch_gets_nothing_and_pins_nothing_until_it_resumes() {
    let mut scene = Scene::new(|_| {});
    scene.create(on("secret"));
    scene.create(on("other"));
    scene.outline();
    scene.permit(0, false);
    scene.log.put("secret", b"");
    scene.log.put("other", b"");
    scene.hub.request_progress(scene.stream, &scene.log.store.view(), Monotonic(0));
    assert_eq!(scene.outline(), [("events", 1, 3)]);
    assert_eq!(scene.hub.pinned(), Some(3));
    scene.permit(0, true);
    assert_eq!(scene.outline(), [("events", 0, 3), ("progress", -1, 3)]);
}

#[test]
fn a_denied_watch_ends_its_stream_only_if_no_other_is_left_and_its_client_ignores_it() {
    let mut scene = Scene::new(|_| {});
    scene.create(on("a"));
    scene.create(on("b"));
    scene.outline();
    scene.deny(0);
    assert_eq!(scene.outline(), [("canceled", 0, 1)]);
    assert!(!scene.ends_later());
    scene.deny(1);
    scene.create(on("c"));
    assert_eq!(scene.outline(), [("canceled", 1, 1), ("created", 2, 1)]);
    assert!(!scene.ends_later());
    scene.deny(2);
    (0..3).for_each(|id| scene.hub.cancel(scene.stream, id, &scene.log.store.view()));
    scene.outline();
    assert!(!scene.ends_later());
    scene.create(on("d"));
    scene.deny(3);
    assert_eq!(scene.outline(), [("created", 3, 1), ("canceled", 3, 1)]);
    assert!(scene.ends_later());
}

#[test]
fn a_compaction_ends_the_stream_if_etcd_would_have_buffered_the_events_of_its_last_watch() {
    for has_sibling in [false, true] {
        let mut scene = Scene::new(|config| config.queue_bytes_max = 1);
        scene.create(on("a"));
        if has_sibling {
            scene.create(on("quiet"));
        }
        (0..3).for_each(|_| _ = scene.log.put("a", b""));
        assert!(scene.outline().iter().all(|(kind, ..)| *kind == "created"));
        scene.log.store.compact(4);
        scene.hub.release_compacted(&scene.log.store.view());
        assert_eq!(scene.outline(), [("canceled", 0, 0)]);
        assert_eq!(scene.ends_later(), !has_sibling);
    }
}
