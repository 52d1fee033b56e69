//! Admits messages that are longer than a stream's window one after the other, so that many incomplete ones
//! need little memory.
//!
//! Not every client can follow that order. A proxy forwards frames in the order it received them, so the rest of
//! an admitted message may be stuck behind a frame of a waiting one. A connection therefore admits more at a time
//! whenever its admitted messages stall, and every message that has begun can finish.

use std::collections::VecDeque;
use std::mem;
use std::time::Duration;

use super::super::events::pop;
use super::{CallPhase, RpcSession, StreamCall};
use etchd_stdx::limits::http2::{FRAME_BYTES_MAX, KEPT_EVENTS, LONG_MESSAGE_BYTES_AT_ONCE};
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;

/// Milliseconds for which a client may send nothing of the admitted messages while others wait. After that
/// its connection admits twice as many bytes, and allows twice as long a pause.
const LONG_MESSAGE_PAUSE_MILLISECONDS: u64 = 25;
/// The number of doublings after which all messages are admitted. Their pauses total less than two seconds.
const LONG_MESSAGE_DOUBLINGS_MAX: u32 = 6;

/// The state of a message that is longer than its stream's window.
///
/// ```text
/// None --window too small--> Queued --turn--> Admitted --message whole, or stream over--> None
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum LongMessage {
    #[default]
    None,
    Queued,
    /// This many bytes were admitted.
    Admitted(u32),
}

/// The long messages of one connection.
#[derive(Debug, Default)]
pub(super) struct LongMessages {
    /// The bytes of those that are admitted now.
    admitted_bytes: usize,
    /// The streams whose messages wait to be admitted. Some of the streams may have ended.
    waiting: VecDeque<SlabKey>,
    /// How often the admitted messages have stalled.
    doublings: u32,
    /// While messages wait, the time of the next check for a stall.
    pub(super) check_at: Option<Monotonic>,
    /// True if an admitted message has grown since the last check, or if the client could not send then.
    is_excused: bool,
    /// The bytes of DATA that the connection had received at the last check.
    received_bytes: u64,
}

impl LongMessages {
    /// The limit on the total bytes of the long messages admitted at once. `None` if there is no limit any more.
    fn bytes_max(&self) -> Option<usize> {
        (self.doublings < LONG_MESSAGE_DOUBLINGS_MAX).then(|| LONG_MESSAGE_BYTES_AT_ONCE << self.doublings)
    }

    /// How long admitted messages may make no progress before `bytes_max` doubles. This timeout doubles too, so that a
    /// long round trip or a busy client causes few doublings.
    fn stall_timeout(&self) -> Duration {
        Duration::from_millis(LONG_MESSAGE_PAUSE_MILLISECONDS << self.doublings)
    }
}

impl RpcSession {
    /// Queues the incoming message for a larger stream window if it does not fit the current window; the grant may be
    /// immediate. For a message that was already admitted, records progress and replaces window used up by padding.
    pub(super) fn request_long_window(&mut self, key: SlabKey) {
        let Some(call) = self.connection.app(key) else { return };
        let window = self.connection.stream_window(key);
        let missing = self.missing_bytes(call, window);
        if missing == 0 || call.phase == CallPhase::Responded {
            return;
        }
        let long = call.long_message_state();
        self.long.is_excused |= matches!(long, LongMessage::Admitted(_));
        match long {
            LongMessage::None if missing > window => {
                self.set_long_message_state(key, LongMessage::Queued);
                self.long.waiting.push_back(key);
                // Drop the keys of ended streams, so that resets cannot grow the queue without bound.
                if self.long.waiting.len() > 2 * self.connection.streams_live() + KEPT_EVENTS {
                    let connection = &self.connection;
                    self.long.waiting.retain(|key| {
                        connection
                            .app(*key)
                            .is_some_and(|call| call.long_message_state() == LongMessage::Queued)
                    });
                }
                self.admit_long_messages();
                if !self.long.waiting.is_empty() && self.long.check_at.is_none() {
                    self.long.check_at = Some(self.connection.received_at() + self.long.stall_timeout());
                }
            }
            // Padding has used up a part of the window, and may use more.
            LongMessage::Admitted(_) if window < missing.min(FRAME_BYTES_MAX) => {
                self.connection.lend_window(key, missing - window + FRAME_BYTES_MAX);
            }
            LongMessage::None | LongMessage::Queued | LongMessage::Admitted(_) => {}
        }
    }

    /// The bytes of a message, or of an HTTP request body, that are still expected.
    fn missing_bytes(&self, call: &StreamCall, window: usize) -> usize {
        match call.http() {
            Some(http) => http.missing_bytes(window, self.http_body_bytes_max),
            None => call.assembler.missing_bytes(),
        }
    }

    fn set_long_message_state(&mut self, key: SlabKey, long: LongMessage) {
        self.connection.app_mut(key).expect("called for a live stream").cold().long = long;
    }

    /// Extends the stream windows of waiting long messages, oldest first, while their total fits the limit. Does
    /// nothing while the connection window is extended by `extend_window`.
    pub(super) fn admit_long_messages(&mut self) {
        while let Some(key) = self.long.waiting.front().copied() {
            if let Some(call) =
                self.connection.app(key).filter(|call| call.long_message_state() == LongMessage::Queued)
            {
                let window = self.connection.stream_window(key);
                let missing = self.missing_bytes(call, window);
                let others = self.long.admitted_bytes;
                let is_full = others > 0 && self.long.bytes_max().is_some_and(|most| others + missing > most);
                if is_full || self.backlog.is_window_extended() {
                    return;
                }
                let admitted = u32::try_from(missing).expect("messages stay below 4 GiB");
                self.set_long_message_state(key, LongMessage::Admitted(admitted));
                self.long.admitted_bytes += missing;
                self.connection.lend_window(key, missing.saturating_sub(window));
            }
            pop(&mut self.long.waiting);
        }
        self.long.check_at = None;
    }

    /// Doubles the limit on admitted long messages if they have made no progress while others wait.
    pub(super) fn check_long_stall(&mut self, now: Monotonic) {
        if self.long.check_at.is_none_or(|at| at > now) {
            return;
        }
        let received = self.connection.counters.data_bytes_received;
        let is_quiet = mem::replace(&mut self.long.received_bytes, received) == received;
        // Requests that wait for the server close the connection's window, and keep its socket from being
        // read.
        let has_backlog = !self.events.is_empty() || !self.held_calls.is_empty() || self.has_unread();
        let is_held_up = is_quiet && has_backlog || self.backlog.is_window_extended();
        if !mem::replace(&mut self.long.is_excused, is_held_up) && !is_held_up {
            self.long.doublings += 1;
        }
        self.long.check_at = Some(now + self.long.stall_timeout());
        self.admit_long_messages();
    }

    /// Releases a long message's admitted bytes when it is complete or its stream has ended.
    pub(super) fn release_long_message(&mut self, long: LongMessage) {
        if let LongMessage::Admitted(bytes) = long {
            self.long.admitted_bytes -= bytes as usize;
            self.long.is_excused = true;
            self.admit_long_messages();
        }
    }
}
