//! The state machine of a connection: its phases, its streams and its windows.

use std::collections::VecDeque;
use std::time::Duration;

use super::account::{MemoryAccount, MemoryPressure, MemoryPurpose};
use super::error::{ClientLimit, H2ErrorCode, LimitCounts};
use super::frame::{self, INITIAL_WINDOW, WINDOW_MAX, setting};
use super::guard::{LateFrames, PingGuard, PingPolicy, ResetExemption, TokenBucket, WindowExemption};
use super::settings::PeerSettings;
use super::streams::{FinishKind, H2Stream, StreamId, StreamState, StreamTable};
use crate::wire::hpack::{FieldSink, HpackDecoder};
use etchd_stdx::limits::account::RESPONSES_BYTES_MAX;
use etchd_stdx::limits::http2::{
    CONNECTION_SEND_BYTES_MAX, CONNECTION_WINDOW_BYTES, FRAME_BYTES_MAX, FRAMES_WITHOUT_EFFECT_BURST,
    FRAMES_WITHOUT_EFFECT_PER_SECOND, HEADER_LIST_BYTES_MAX, OUTPUT_BYTES_MAX, RESETS_BURST,
    RESETS_PER_SECOND, RESETS_UNDELAYED_MAX, SETTINGS_FRAMES_BURST, SETTINGS_FRAMES_PER_SECOND,
    STALLED_SEND_BYTES_MAX, STREAM_SEND_BYTES_MAX, STREAM_SEND_BYTES_MIN, STREAM_WINDOW_BYTES,
    STREAMS_ADVERTISED_MAX, STREAMS_FOR_CALLS_MIN, STREAMS_LIVE_MAX, UNFINISHED_FRAME_SECONDS,
};
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;

mod receive;

use receive::{HeaderBlock, ReadPosition, ReadStep};

/// The options that an operator can set.
#[derive(Clone, Copy, Debug)]
pub struct H2Config {
    /// The limit on live streams, `--max-concurrent-streams`. It is capped at `STREAMS_ADVERTISED_MAX`.
    pub concurrent_streams_max: u32,
    /// The rules for a client's PINGs. With `None` they only count as frames without effect.
    pub ping_policy: Option<PingPolicy>,
    /// Time without input after which we send a PING, `--grpc-keepalive-interval`.
    pub keepalive_idle: Duration,
    /// Time without input after that PING until the connection is closed, `--grpc-keepalive-timeout`.
    pub keepalive_timeout: Duration,
    /// The hash seed for the stream index.
    pub seed: u64,
    /// The limits on queued output.
    pub send: SendLimits,
}

impl H2Config {
    /// The initially advertised limit on live streams.
    fn streams_max(&self) -> u32 {
        self.concurrent_streams_max.min(STREAMS_LIVE_MAX as u32)
    }
}

/// Limits on bytes queued for sending, above which producers get backpressure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SendLimits {
    /// The limit for each stream.
    pub stream: usize,
    /// Bytes that each stream may always queue, whatever the others do.
    pub stream_min: usize,
    /// The limit for the connection.
    pub connection: usize,
    /// The higher limit for the connection that applies when all but `connection` bytes are blocked on stream
    /// windows.
    pub stalled: usize,
    /// The limit on memory held only for the connection's responses, excluding those blocked on stream windows.
    pub responses: usize,
}

impl Default for SendLimits {
    fn default() -> SendLimits {
        SendLimits {
            stream: STREAM_SEND_BYTES_MAX,
            stream_min: STREAM_SEND_BYTES_MIN,
            connection: CONNECTION_SEND_BYTES_MAX,
            stalled: STALLED_SEND_BYTES_MAX,
            responses: RESPONSES_BYTES_MAX,
        }
    }
}

impl Default for H2Config {
    fn default() -> H2Config {
        H2Config {
            concurrent_streams_max: u32::MAX,
            ping_policy: Some(PingPolicy { interval_min: Duration::from_secs(5) }),
            keepalive_idle: Duration::from_secs(2 * 60 * 60),
            keepalive_timeout: Duration::from_secs(20),
            seed: 0,
            send: SendLimits::default(),
        }
    }
}

/// An event parsed from the peer's bytes.
#[derive(Debug)]
pub enum H2Event<'a, T> {
    /// Request headers. Their fields were passed to the sink.
    Head {
        /// The id of the new stream.
        stream: StreamId,
        /// The handle of the new stream.
        key: SlabKey,
        /// True if the request has no body.
        end: bool,
    },
    /// A part of a request's body, which may be empty.
    Data {
        /// The handle of the stream.
        key: SlabKey,
        /// The bytes. Return them to the window with `credit` once they no longer occupy memory.
        bytes: &'a [u8],
        /// True if the request ends here.
        end: bool,
    },
    /// The end of a request with trailers.
    End {
        /// The handle of the stream.
        key: SlabKey,
    },
    /// A stream was reset, by the client or by us because of a client error.
    Gone {
        /// The id of the stream.
        stream: StreamId,
        /// The data that the application kept for the stream.
        app: T,
    },
}

/// Numbers for the metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct H2Counters {
    /// Frames of all types that were received.
    pub frames_received: u64,
    /// Requests that got a stream.
    pub streams_opened: u64,
    /// Requests rejected because of too many streams or too little memory.
    pub streams_refused: u64,
    /// RST_STREAM frames received for live streams.
    pub resets_received: u64,
    /// RST_STREAM frames sent because of an error or at the application's request.
    pub resets_sent: u64,
    /// PING frames received.
    pub pings_received: u64,
    /// Bytes of received DATA payloads, including padding.
    pub data_bytes_received: u64,
    /// Bytes of sent DATA payloads.
    pub data_bytes_sent: u64,
}

/// The phases of a connection.
///
/// ```text
/// Open --go_away_graceful--> Warned --ack or timeout--> Draining --no stream left--> Closed
///   +---------------------------- connection error ----------------------------------^
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionPhase {
    Open,
    /// GOAWAY(2^31-1) and a PING were sent. New streams are still served.
    Warned {
        until: Monotonic,
    },
    /// The final GOAWAY was sent. Streams with ids above `last` are ignored.
    Draining {
        last: u32,
    },
    Closed,
}

/// One connection, seen from the server.
#[derive(Debug)]
pub struct H2Connection<T> {
    pub(super) config: H2Config,
    phase: ConnectionPhase,
    reading: ReadPosition,
    settings_seen: bool,
    /// True if the client has acknowledged our SETTINGS.
    settings_acked: bool,
    /// The deadline for the client's SETTINGS and its acknowledgement of ours. Meaningless before the client's
    /// first byte.
    handshake_until: Monotonic,
    /// The beginning of an incomplete frame header or payload.
    partial: Vec<u8>,
    /// When that frame header or payload began.
    partial_at: Monotonic,
    block: Option<HeaderBlock>,
    decoder: HpackDecoder,
    pub(super) peer: PeerSettings,
    pub(super) streams: StreamTable<T>,
    /// The highest stream id that the client has used.
    stream_last: u32,
    receive_window: i64,
    /// Connection window credit not yet sent to the client, in bytes. Negative while messages are waiting.
    credit: i64,
    pub(super) send_window: i64,
    /// Encoded frames ready to be sent, in order. They precede everything in the stream queues.
    pub(super) output: Vec<u8>,
    /// The initial capacity of `output` after it was taken. A client usually requests as much as last time, and
    /// growing the buffer would copy it several times.
    pub(super) output_capacity: usize,
    /// The number of acknowledgements and resets in `output`.
    pub(super) control_replies: usize,
    /// Streams with data to send and window for it, in round-robin order.
    pub(super) ready: VecDeque<SlabKey>,
    /// The sum of `queue_bytes` of all streams.
    pub(super) queued_bytes: usize,
    /// The part of that sum on endless streams, whose responses are not driven by requests.
    pub(super) endless_queued_bytes: usize,
    /// The memory that is held for the client, here and in the layers above.
    pub account: MemoryAccount,
    /// Streams whose producers were waiting for queue space and now have it.
    pub(super) spaces: VecDeque<StreamId>,
    pub(super) ping_guard: PingGuard,
    pub(super) cheap_frames: TokenBucket,
    late_frames: LateFrames,
    pub(super) returns: WindowExemption,
    settings_frames: TokenBucket,
    /// Tokens for streams that end early. Each completed request refunds one.
    pub(super) resets: TokenBucket,
    waits: ResetExemption,
    /// The last advertised stream limit, and the number of live streams that are endless.
    streams_max: u32,
    endless_streams: u32,
    /// True while we deliberately leave input unread.
    is_held: bool,
    /// The memory pressure. While the shard is full, new streams are rejected.
    pub pressure: MemoryPressure,
    received_at: Monotonic,
    keepalive_ping_at: Option<Monotonic>,
    /// Numbers for the metrics.
    pub counters: H2Counters,
    /// Counts how often the client hit each limit.
    pub bounds: LimitCounts,
}

/// The payload of the PING that follows a graceful GOAWAY.
const DRAIN_PING: [u8; 8] = *b"etchdbye";
/// The payload of keepalive PINGs.
const KEEPALIVE_PING: [u8; 8] = [0; 8];

impl<T: Default> H2Connection<T> {
    /// A connection whose client has not sent anything yet. Our SETTINGS are ready to be sent.
    pub fn new(config: H2Config, now: Monotonic) -> H2Connection<T> {
        let mut output = Vec::with_capacity(256);
        let settings = [
            (setting::MAX_CONCURRENT_STREAMS, config.streams_max()),
            (setting::INITIAL_WINDOW_SIZE, STREAM_WINDOW_BYTES),
            (setting::MAX_FRAME_SIZE, FRAME_BYTES_MAX as u32),
            (setting::MAX_HEADER_LIST_SIZE, HEADER_LIST_BYTES_MAX as u32),
        ];
        frame::write_settings(&mut output, &settings);
        frame::write_window_update(&mut output, 0, CONNECTION_WINDOW_BYTES - INITIAL_WINDOW);
        H2Connection {
            config,
            phase: ConnectionPhase::Open,
            reading: ReadPosition::Preface { matched: 0 },
            settings_seen: false,
            settings_acked: false,
            handshake_until: now,
            partial: Vec::new(),
            partial_at: now,
            block: None,
            decoder: HpackDecoder::default(),
            peer: PeerSettings::default(),
            streams: StreamTable::new(config.seed),
            stream_last: 0,
            receive_window: i64::from(CONNECTION_WINDOW_BYTES),
            credit: 0,
            send_window: i64::from(INITIAL_WINDOW),
            output,
            output_capacity: 0,
            control_replies: 0,
            ready: VecDeque::new(),
            queued_bytes: 0,
            endless_queued_bytes: 0,
            account: MemoryAccount::new(config.send.responses),
            spaces: VecDeque::new(),
            ping_guard: PingGuard::default(),
            cheap_frames: TokenBucket::new(
                FRAMES_WITHOUT_EFFECT_BURST,
                FRAMES_WITHOUT_EFFECT_PER_SECOND,
                now,
            ),
            late_frames: LateFrames::default(),
            returns: WindowExemption::default(),
            settings_frames: TokenBucket::new(SETTINGS_FRAMES_BURST, SETTINGS_FRAMES_PER_SECOND, now),
            resets: TokenBucket::new(RESETS_BURST, RESETS_PER_SECOND, now),
            waits: ResetExemption::default(),
            streams_max: config.streams_max(),
            endless_streams: 0,
            is_held: false,
            pressure: MemoryPressure::default(),
            received_at: now,
            keepalive_ping_at: None,
            counters: H2Counters::default(),
            bounds: LimitCounts::default(),
        }
    }

    /// Consumes bytes from `input` until there is an event or the input is exhausted. The fields of request headers
    /// go to `sink`. Call this until it returns `None`.
    pub fn handle_bytes<'a>(
        &mut self,
        now: Monotonic,
        input: &mut &'a [u8],
        sink: &mut impl FieldSink,
    ) -> Option<H2Event<'a, T>> {
        if !input.is_empty() {
            self.waits.note_input(now, self.received_at, self.stream_last);
            self.received_at = now;
            self.keepalive_ping_at = None;
        }
        loop {
            if self.output.len() > OUTPUT_BYTES_MAX {
                self.close_for(ClientLimit::Output, "client is not reading responses");
            }
            if self.phase == ConnectionPhase::Closed {
                *input = &[];
                return None;
            }
            let step = match self.reading {
                ReadPosition::Preface { matched } => self.read_preface(now, matched, input),
                ReadPosition::Head => self.read_head(now, input, sink),
                ReadPosition::Payload(head) => self.read_payload(now, head, input, sink),
                ReadPosition::Data(part) => self.read_data(part, input),
            };
            match step {
                Ok(ReadStep::Starved) => return None,
                Ok(ReadStep::Done) => {}
                Ok(ReadStep::Give(received)) => return Some(received),
                Err(fault) => {
                    if let Some(received) = self.handle_peer_error(now, fault) {
                        return Some(received);
                    }
                }
            }
        }
    }

    /// Starts draining, closes a connection whose handshake, frame or keepalive has timed out, or sends a
    /// keepalive PING. Has to be called at [`H2Connection::next_timeout`] or later.
    pub fn handle_timeout(&mut self, now: Monotonic) {
        if let ConnectionPhase::Warned { until } = self.phase
            && until <= now
        {
            self.drain();
        }
        if self.phase == ConnectionPhase::Closed {
            return;
        }
        if self.is_in_handshake() && self.handshake_until <= now {
            self.bounds.note(ClientLimit::Handshake);
            self.close(H2ErrorCode::SettingsTimeout, "timed out waiting for SETTINGS or a SETTINGS ack");
            return;
        }
        if self.partial_frame_deadline().is_some_and(|until| until <= now) {
            self.close_for(
                ClientLimit::SlowFrame,
                "timed out waiting for the rest of a frame or header block",
            );
            return;
        }
        match self.keepalive_ping_at {
            Some(sent) if sent + self.config.keepalive_timeout <= now => self.phase = ConnectionPhase::Closed,
            None if self.received_at + self.config.keepalive_idle <= now => {
                frame::write_ping(&mut self.output, KEEPALIVE_PING);
                self.keepalive_ping_at = Some(now);
            }
            Some(_) | None => {}
        }
    }

    /// The time at which `handle_timeout` has something to do.
    pub fn next_timeout(&self) -> Option<Monotonic> {
        let keepalive = match self.keepalive_ping_at {
            Some(sent) => sent + self.config.keepalive_timeout,
            None => self.received_at + self.config.keepalive_idle,
        };
        let warned = match self.phase {
            ConnectionPhase::Closed => return None,
            ConnectionPhase::Warned { until } => Some(until),
            ConnectionPhase::Open | ConnectionPhase::Draining { .. } => None,
        };
        let handshake = self.is_in_handshake().then_some(self.handshake_until);
        [Some(keepalive), warned, handshake, self.partial_frame_deadline()].into_iter().flatten().min()
    }

    /// The deadline for completing a partial frame or header block. DATA has none, because it is not buffered
    /// here.
    fn partial_frame_deadline(&self) -> Option<Monotonic> {
        if self.is_held {
            return None;
        }
        let begun_at = match (&self.block, self.reading) {
            (Some(block), _) => block.begun_at,
            (None, ReadPosition::Payload(_)) => self.partial_at,
            (None, ReadPosition::Head) if !self.partial.is_empty() => self.partial_at,
            (None, ReadPosition::Head | ReadPosition::Preface { .. } | ReadPosition::Data(_)) => return None,
        };
        Some(begun_at + Duration::from_secs(UNFINISHED_FRAME_SECONDS))
    }

    /// Starts a graceful shutdown: sends GOAWAY and lets open streams finish. New streams are served until the
    /// client acknowledges the PING that follows, or until `until`.
    pub fn go_away_graceful(&mut self, until: Monotonic) {
        if self.phase != ConnectionPhase::Open {
            return;
        }
        // The highest possible stream id excludes no request that is in flight (RFC 9113, section 6.8).
        frame::write_goaway(&mut self.output, WINDOW_MAX as u32, H2ErrorCode::NoError, b"graceful_stop");
        frame::write_ping(&mut self.output, DRAIN_PING);
        self.phase = ConnectionPhase::Warned { until };
    }

    /// Ends the connection at once, with a GOAWAY that carries `code` and `text`.
    pub fn close(&mut self, code: H2ErrorCode, text: &str) {
        if self.phase != ConnectionPhase::Closed {
            frame::write_goaway(&mut self.output, self.stream_last, code, text.as_bytes());
            self.phase = ConnectionPhase::Closed;
        }
    }

    /// Closes the connection at once because the client has hit a limit.
    pub fn close_for(&mut self, bound: ClientLimit, text: &str) {
        if self.phase != ConnectionPhase::Closed {
            self.bounds.note(bound);
            self.close(H2ErrorCode::EnhanceYourCalm, text);
        }
    }

    /// Sets whether the caller has paused parsing input. The timeout for an incomplete frame is suspended during the
    /// pause, and restarts in full afterwards.
    pub fn set_input_held(&mut self, now: Monotonic, is_held: bool) {
        if std::mem::replace(&mut self.is_held, is_held) && !is_held {
            self.partial_at = now;
            if let Some(block) = &mut self.block {
                block.begun_at = now;
            }
        }
    }

    /// Counts a request that was aborted through the client's fault against the limit on resets, like an RST_STREAM.
    /// Returns false, and closes the connection, if that limit is exceeded.
    pub fn charge_reset(&mut self) -> bool {
        let admitted = self.resets.take(self.received_at);
        if !admitted {
            self.close_for(ClientLimit::Resets, "too many aborted requests");
        }
        admitted
    }

    /// The time until which the client's requests are throttled for too many resets. `None` if they are not.
    pub fn delayed_until(&mut self, now: Monotonic) -> Option<Monotonic> {
        let delayed = self.resets.missing_tokens(now) > RESETS_UNDELAYED_MAX;
        delayed.then(|| self.resets.refill_time(RESETS_UNDELAYED_MAX))
    }

    /// When input last arrived.
    pub fn received_at(&self) -> Monotonic {
        self.received_at
    }

    /// True when no more input is read. `poll_transmit` may still yield final bytes to send.
    pub fn is_closed(&self) -> bool {
        self.phase == ConnectionPhase::Closed
    }

    /// True until the client's first byte.
    pub fn is_silent(&self) -> bool {
        matches!(self.reading, ReadPosition::Preface { matched: 0 })
    }

    /// True from the client's first byte until its preface, its first SETTINGS and its acknowledgement of ours
    /// have arrived.
    pub fn is_in_handshake(&self) -> bool {
        (!self.settings_seen || !self.settings_acked) && !self.is_silent()
    }

    /// False while the client is not reading the output that it caused. Reading more input would only add to it.
    pub fn wants_read(&self) -> bool {
        self.output.len() < OUTPUT_BYTES_MAX / 4
    }

    /// Bytes in the output, and the number of control replies among them.
    #[cfg(any(test, feature = "testing"))]
    pub fn output_queue(&self) -> (usize, usize) {
        (self.output.len(), self.control_replies)
    }

    /// The current usage of each limit, as (name, used, limit).
    #[cfg(test)]
    pub(crate) fn resource_levels(&mut self, now: Monotonic) -> Vec<(&'static str, usize, usize)> {
        vec![
            (
                "cheap_frames",
                self.cheap_frames.missing_tokens(now) as usize,
                FRAMES_WITHOUT_EFFECT_BURST as usize,
            ),
            ("settings", self.settings_frames.missing_tokens(now) as usize, SETTINGS_FRAMES_BURST as usize),
            ("resets", self.resets.missing_tokens(now) as usize, RESETS_BURST as usize),
            ("resets undelayed", self.resets.missing_tokens(now) as usize, RESETS_UNDELAYED_MAX as usize),
            ("control_replies", self.control_replies, etchd_stdx::limits::http2::CONTROL_REPLIES_MAX),
            ("output", self.output.len(), OUTPUT_BYTES_MAX),
            ("pings", self.ping_guard.strikes() as usize, 2),
            ("streams", self.streams.len(), self.streams_max as usize),
        ]
    }

    /// The number of live streams.
    pub fn streams_live(&self) -> usize {
        self.streams.len()
    }

    /// The handle of a live stream.
    pub fn find(&mut self, stream: StreamId) -> Option<SlabKey> {
        self.streams.find(stream.0)
    }

    /// The data that the application keeps for a live stream.
    pub fn app(&self, key: SlabKey) -> Option<&T> {
        self.streams.get(key).map(|stream| &stream.app)
    }

    /// A mutable reference to the data that the application keeps for a live stream.
    pub fn app_mut(&mut self, key: SlabKey) -> Option<&mut T> {
        self.streams.get_mut(key).map(|stream| &mut stream.app)
    }

    /// The id of the stream with this handle.
    pub fn stream_of(&self, key: SlabKey) -> Option<StreamId> {
        self.streams.get(key).map(|stream| StreamId(stream.id))
    }

    /// Removes all live streams at the end of the connection.
    pub fn take_all(&mut self) -> Vec<(StreamId, T)> {
        self.ready.clear();
        self.take_partial_block();
        let keys = self.streams.keys();
        let taken = keys.into_iter().filter_map(|key| self.remove(key, FinishKind::ByPeer));
        taken.map(|stream| (StreamId(stream.id), stream.app)).collect()
    }

    /// Returns `bytes` of flow-control window to the client once they no longer occupy memory; a negative number
    /// withholds window. The connection's WINDOW_UPDATE is sent once an eighth of the window has accumulated, so that
    /// a distant client can keep most of the window in flight.
    pub fn credit(&mut self, bytes: i64) {
        self.credit += bytes;
        if self.credit >= i64::from(CONNECTION_WINDOW_BYTES / 8) {
            self.receive_window += self.credit;
            frame::write_window_update(&mut self.output, 0, self.credit as u32);
            self.credit = 0;
        }
    }

    /// Returns `bytes` of a stream's flow-control window to the client. A WINDOW_UPDATE is sent once half of the
    /// window has accumulated.
    pub fn credit_stream(&mut self, key: SlabKey, bytes: usize) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        stream.credit += window_bytes(bytes);
        // A request that has ended needs no window.
        if stream.credit >= window_bytes(STREAM_WINDOW_BYTES as usize / 2)
            && stream.state == StreamState::Open
        {
            stream.receive_window += stream.credit;
            frame::write_window_update(&mut self.output, stream.id, stream.credit.unsigned_abs());
            stream.credit = 0;
        }
    }

    /// Bytes that the client may send on a stream before we open its window again.
    pub fn stream_window(&self, key: SlabKey) -> usize {
        self.streams.get(key).map_or(0, |stream| usize::try_from(stream.receive_window).unwrap_or(0))
    }

    /// Enlarges a stream's receive window by `bytes` in advance, with a WINDOW_UPDATE. Later `credit_stream` calls
    /// repay this loan before they open the window further.
    pub fn lend_window(&mut self, key: SlabKey, bytes: usize) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        if bytes > 0 && stream.state == StreamState::Open {
            stream.receive_window += window_bytes(bytes);
            stream.credit -= window_bytes(bytes);
            frame::write_window_update(&mut self.output, stream.id, window_bytes(bytes).unsigned_abs());
        }
    }

    /// Sends the final GOAWAY, and closes the connection if no stream is left.
    fn drain(&mut self) {
        frame::write_goaway(&mut self.output, self.stream_last, H2ErrorCode::NoError, b"graceful_stop");
        self.phase = ConnectionPhase::Draining { last: self.stream_last };
        self.close_if_drained();
    }

    pub(super) fn close_if_drained(&mut self) {
        if matches!(self.phase, ConnectionPhase::Draining { .. }) && self.streams.len() == 0 {
            self.phase = ConnectionPhase::Closed;
        }
    }

    /// True if stream `id` is above the last stream id in our final GOAWAY, and so is ignored.
    fn is_excluded_by_goaway(&self, id: u32) -> bool {
        matches!(self.phase, ConnectionPhase::Draining { last } if id > last)
    }

    /// Removes a stream and its queue, and releases their memory. A draining connection closes with its last
    /// stream.
    pub(super) fn remove(&mut self, key: SlabKey, finish: FinishKind) -> Option<H2Stream<T>> {
        let stream = self.streams.remove(key, finish)?;
        if finish == FinishKind::Early {
            self.late_frames.stream_ended();
        }
        self.endless_streams -= u32::from(stream.is_endless);
        self.note_unqueued(stream.is_endless, stream.queue_bytes());
        self.account.release(MemoryPurpose::Streams, StreamTable::<T>::BYTES_EACH);
        self.account.release(stream.memory_purpose(), stream.queue_memory());
        if self.streams.len() == 0 {
            // Release the capacity left over from a busy period.
            self.streams.trim();
        }
        self.close_if_drained();
        Some(stream)
    }

    /// Counts one more long-lived stream, such as a watch. Raises MAX_CONCURRENT_STREAMS if such streams leave too
    /// few for other calls.
    pub(super) fn count_endless_stream(&mut self) {
        self.endless_streams += 1;
        let most = self.config.concurrent_streams_max.min(STREAMS_ADVERTISED_MAX);
        if self.streams_max < most.min(self.endless_streams + STREAMS_FOR_CALLS_MIN) {
            self.streams_max = most.min(self.streams_max + STREAMS_FOR_CALLS_MIN);
            frame::write_settings(&mut self.output, &[(setting::MAX_CONCURRENT_STREAMS, self.streams_max)]);
        }
    }

    /// Records that we reset a stream before it became live, so that its frames still in flight are tolerated.
    fn remember_rejected_stream(&mut self, id: u32) {
        self.streams.remember(id, FinishKind::Early);
        self.late_frames.stream_ended();
    }
}

/// Converts a byte count to `i32`, the type of a stream's flow-control windows.
fn window_bytes(bytes: usize) -> i32 {
    i32::try_from(bytes).expect("windows stay below 2^31")
}
