//! Streams with many watchers each.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use etchd_protocol::wire::protobuf::{FieldValue, put_bytes_field, put_int_field, put_uint_field};

use super::requests::error_text;
use super::samples::ThreadSamples;
use crate::load::Nanos;
use crate::load::kinds::slots::OperationSlots;
use crate::load::kinds::{CallTimes, PendingCall, RequestKind, for_each_field, int_field, path};
use crate::wire::{CallFollowUp, GrpcError};

/// The watchers of one stream.
#[derive(Clone, Debug, Default)]
pub struct WatchStreamSpec {
    /// The key of each watcher.
    pub keys: VecDeque<Vec<u8>>,
    /// The start revision; 0 for new events only.
    pub revision: i64,
    /// Whether to request `prev_kv`.
    pub with_previous: bool,
    /// The total number of events after which the stream ends.
    pub events: u64,
}

/// An event that a watcher has received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReceivedEvent {
    /// The stream number and the watch ID.
    pub watcher: (u64, i64),
    /// When it was read.
    pub at: Nanos,
}

/// Progress that the streams share with the thread waiting for them.
#[derive(Debug, Default)]
pub struct WatchProgress {
    /// The number of watchers that the server has created.
    pub created: AtomicU64,
    /// The events of finished streams, in order for each watcher.
    pub seen: Mutex<Vec<ReceivedEvent>>,
    /// The first error of any watcher.
    pub failure: Mutex<Option<String>>,
}

impl WatchProgress {
    /// The first failure.
    pub fn failure(&self) -> Option<String> {
        self.failure.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Removes and returns the events received by streams that have ended.
    pub fn take_received_events(&self) -> Vec<ReceivedEvent> {
        std::mem::take(&mut *self.seen.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Opens streams, creates their watchers one after the other, and receives events.
pub struct WatchLoad {
    streams: VecDeque<WatchStreamSpec>,
    progress: Arc<WatchProgress>,
    /// Records the latency of each watch creation.
    report: ThreadSamples,
    running: OperationSlots<OpenWatchStream>,
    number: u64,
}

struct OpenWatchStream {
    number: u64,
    stream: WatchStreamSpec,
    /// When the pending watcher was requested.
    requested: Option<Nanos>,
    /// Whether the next watcher can be requested.
    is_next: bool,
    seen: Vec<ReceivedEvent>,
}

impl WatchLoad {
    /// Creates one thread's workload, whose `streams` are numbered from `first`.
    pub fn new(
        streams: VecDeque<WatchStreamSpec>,
        first: u64,
        progress: &Arc<WatchProgress>,
        report: ThreadSamples,
    ) -> WatchLoad {
        WatchLoad {
            streams,
            progress: progress.clone(),
            report,
            running: OperationSlots::default(),
            number: first,
        }
    }

    /// Records a failure, unless there is an earlier one.
    fn fail(&self, why: String) {
        self.progress.failure.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(why);
    }
}

impl WatchStreamSpec {
    /// Removes the next key and returns the request that creates its watcher; `None` if no key is left.
    fn next_create_request(&mut self) -> Option<Vec<u8>> {
        let (mut create, mut message) = (Vec::new(), Vec::new());
        put_bytes_field(&mut create, 1, &self.keys.pop_front()?);
        put_int_field(&mut create, 3, self.revision);
        put_uint_field(&mut create, 6, self.with_previous.into());
        put_bytes_field(&mut message, 1, &create);
        Some(message)
    }
}

impl RequestKind for WatchLoad {
    /// Opens the next watch stream, with the request that creates its first watcher.
    fn begin(&mut self, _due: Nanos, message: &mut Vec<u8>) -> PendingCall {
        let mut stream = self.streams.pop_front().expect("there is one for each request");
        message.extend(stream.next_create_request().expect("a stream has a watcher"));
        let number = self.number;
        self.number += 1;
        let call_tag = self.running.add(OpenWatchStream {
            number,
            stream,
            requested: None,
            is_next: false,
            seen: Vec::new(),
        });
        PendingCall { path: path::WATCH, call_tag }
    }

    /// Records what a `WatchResponse` reports: a created watcher, events, or a cancellation, which is a failure.
    fn on_response(&mut self, times: CallTimes, call_tag: u64, message: &[u8]) {
        let running = self.running.get(call_tag);
        let watcher = (running.number, int_field(message, 2));
        let (mut is_canceled, mut reason) = (false, String::new());
        // The fields are `created` (3), `canceled` (4), `cancel_reason` (6) and `events` (11).
        for_each_field(message, |number, value| match (number, value) {
            (3, FieldValue::Varint(1)) => {
                self.report.add(running.requested.unwrap_or(times.began), times.ended);
                running.requested = Some(times.ended);
                running.is_next = true;
                self.progress.created.fetch_add(1, Ordering::SeqCst);
            }
            (4, FieldValue::Varint(canceled)) => is_canceled = canceled != 0,
            (6, FieldValue::Bytes(text)) => reason = String::from_utf8_lossy(text).into_owned(),
            (11, FieldValue::Bytes(_)) => running.seen.push(ReceivedEvent { watcher, at: times.ended }),
            _ => {}
        });
        if is_canceled {
            self.fail(format!("the server canceled a watch: {reason}"));
        }
    }

    /// Requests the next watcher once the previous one exists, and cancels the stream after its last event.
    fn next_stream_action(&mut self, call_tag: u64) -> CallFollowUp {
        let running = self.running.get(call_tag);
        if std::mem::take(&mut running.is_next)
            && let Some(create) = running.stream.next_create_request()
        {
            return CallFollowUp::Send(create);
        }
        let has_all = running.stream.keys.is_empty() && running.requested.is_some();
        if has_all && running.seen.len() as u64 >= running.stream.events {
            CallFollowUp::Cancel
        } else {
            CallFollowUp::Wait
        }
    }

    /// Records the error as the run's failure, unless there is an earlier one.
    fn on_rejection(&mut self, _call_tag: u64, rejection: &GrpcError) {
        self.fail(error_text(rejection));
    }

    /// Publishes the events of a stream that has ended. Always returns `None`, because a stream is a single call.
    fn follow_up_call(&mut self, call_tag: u64, _is_ok: bool, _message: &mut Vec<u8>) -> Option<PendingCall> {
        let mut seen = std::mem::take(&mut self.running.get(call_tag).seen);
        self.progress.seen.lock().unwrap_or_else(PoisonError::into_inner).append(&mut seen);
        self.running.remove(call_tag);
        None
    }
}
