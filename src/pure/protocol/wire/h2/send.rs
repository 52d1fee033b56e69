//! Sends responses (headers, queued pieces and trailers), and schedules the streams.

use std::borrow::Cow;

use super::account::{MemoryPressure, MemoryPurpose};
use super::connection::H2Connection;
use super::error::H2ErrorCode;
use super::frame;
use super::streams::{
    FinishKind, H2Stream, OUTBOUND_BYTES, OutboundData, ResponseEnd, StreamId, StreamState, memory_of,
};
use super::transmit::{ResponsePiece, Transmit};
use crate::wire::hpack::encoder;
use etchd_stdx::limits::http2::{COPIED_PIECE_BYTES_MAX, DIRECT_OUTPUT_BYTES_MAX, FRAME_BYTES_MAX};
use etchd_stdx::slab::SlabKey;

/// Tokens that one sent DATA frame refunds to the budget for frames without effect, because clients measure their
/// bandwidth with PINGs.
const FRAMES_WITHOUT_EFFECT_EARNED: u32 = 2;
/// The minimum capacity of the output buffer in bytes. It fits several short responses, so that the buffer does
/// not grow with each of them.
const OUTPUT_SPACE_MIN: usize = 2_048;
/// The most ready streams whose queues `is_backlogged` sums to see how much could be sent.
const READY_STREAMS_COUNTED_MAX: usize = 1_024;

impl<T: Default> H2Connection<T> {
    /// Sends the response headers. With `end`, they complete the response.
    pub fn send_head(&mut self, key: SlabKey, block: &[u8], end: bool) {
        let Some(stream) = self.streams.get(key) else { return };
        let id = stream.id;
        self.write_header_block(id, block, end);
        if end {
            self.finish_local(key);
        }
    }

    /// Queues a piece of the response.
    pub fn send_piece(&mut self, key: SlabKey, piece: ResponsePiece) {
        if piece.is_empty() {
            return;
        }
        let Some((length, memory)) = self.with_outbound(key, |out| {
            let (length, memory) = (piece.len(), memory_of(&piece));
            out.close_tail();
            out.queue.push_back(piece);
            (length, memory)
        }) else {
            return;
        };
        self.note_queued(key, length, memory);
    }

    /// Queues the bytes that `write` appends. This is meant for short messages, which are copied into a
    /// common buffer.
    pub fn send_copied(&mut self, key: SlabKey, write: impl FnOnce(&mut Vec<u8>)) {
        self.queue_copied(key, false, write);
    }

    /// Like [`Self::send_copied`], for the beginning of a message. As in etcd, no frame holds parts of two
    /// messages, because some clients decode only one message per frame.
    pub fn begin_message(&mut self, key: SlabKey, write: impl FnOnce(&mut Vec<u8>)) {
        self.queue_copied(key, true, write);
    }

    /// Queues the bytes that `write` appends to the stream's buffer. With `begins_frame`, they start a new DATA frame.
    #[inline]
    fn queue_copied(&mut self, key: SlabKey, begins_frame: bool, write: impl FnOnce(&mut Vec<u8>)) {
        let Some(length) = self.with_outbound(key, |out| {
            if begins_frame && out.bytes > 0 {
                out.message_starts.push_back(out.sent + out.bytes);
            }
            let before = out.tail.len();
            write(&mut out.tail);
            let length = out.tail.len() - before;
            if out.tail.len() >= COPIED_PIECE_BYTES_MAX {
                out.close_tail();
            }
            length
        }) else {
            return;
        };
        self.note_queued(key, length, length);
    }

    /// Calls `queue` with a stream's send queue, creating the queue if necessary. Returns `None` if the stream is
    /// gone. Panics if the response has already ended.
    fn with_outbound<R>(&mut self, key: SlabKey, queue: impl FnOnce(&mut OutboundData) -> R) -> Option<R> {
        let stream = self.streams.get_mut(key)?;
        if stream.out.is_none() {
            self.account.charge(stream.memory_purpose(), OUTBOUND_BYTES);
        }
        let out = stream.out.get_or_insert_with(OutboundData::new);
        assert!(matches!(out.end, ResponseEnd::Unknown), "nothing follows the end");
        Some(queue(out))
    }

    /// Counts `length` newly queued bytes that take `memory` bytes, and schedules the stream for sending.
    fn note_queued(&mut self, key: SlabKey, length: usize, memory: usize) {
        let stream = self.streams.get_mut(key).expect("called for a live stream");
        stream.out.as_mut().expect("it was queued just now").bytes += length;
        self.queued_bytes += length;
        self.endless_queued_bytes += if stream.is_endless { length } else { 0 };
        self.account.charge(stream.memory_purpose(), memory);
        self.make_ready(key);
    }

    /// Subtracts `length` bytes that have left a stream's queue from the connection's totals. `is_endless` is true
    /// for a long-lived stream, such as a watch.
    pub(super) fn note_unqueued(&mut self, is_endless: bool, length: usize) {
        self.queued_bytes -= length;
        self.endless_queued_bytes -= if is_endless { length } else { 0 };
    }

    /// Marks a long-lived stream whose responses are not driven by requests, such as a watch. Its producer must limit
    /// what it queues, and new requests do not wait for that data. Call this before anything is queued.
    pub fn set_endless(&mut self, key: SlabKey) {
        if let Some(stream) = self.streams.get_mut(key) {
            debug_assert!(stream.out.is_none());
            if !std::mem::replace(&mut stream.is_endless, true) {
                self.count_endless_stream();
            }
        }
    }

    /// Ends the response after everything that is queued. Without trailers, the last DATA frame has END_STREAM.
    pub fn send_end(&mut self, key: SlabKey, trailers: Option<Cow<'static, [u8]>>) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        let end = trailers.map_or(ResponseEnd::WithData, ResponseEnd::Trailers);
        match stream.out.as_mut().filter(|out| out.bytes > 0) {
            Some(out) => out.end = end,
            None => self.write_end(key, end),
        }
    }

    /// Tries to send a complete response at once: the headers, one DATA frame with `prefix` and `body`, and the
    /// trailers. Headers and trailers must each fit into one frame. Returns false, having done nothing, if flow
    /// control, a full output buffer or a pending HPACK table size update prevents it.
    #[inline]
    pub fn send_whole(
        &mut self,
        key: SlabKey,
        head: &[u8],
        prefix: &[u8],
        body: &[u8],
        trailers: &'static [u8],
    ) -> bool {
        let length = prefix.len() + body.len();
        if self.peer.table_update_owed {
            return false;
        }
        let Some(id) = self.reserve_direct_frame(key, length) else { return false };
        frame::write_short_headers(&mut self.output, id, head, false);
        frame::write_data_head(&mut self.output, id, length, false);
        self.output.extend_from_slice(prefix);
        self.output.extend_from_slice(body);
        frame::write_short_headers(&mut self.output, id, trailers, true);
        self.resets.refund(1);
        self.finish_local(key);
        true
    }

    /// Tries to send one DATA frame with `prefix` and `body` at once, which is far cheaper than queuing it.
    /// Returns false, having done nothing, if flow control or a full output buffer prevents it, or if it would
    /// overtake another stream.
    #[inline]
    pub fn send_frame(&mut self, key: SlabKey, prefix: &[u8], body: &[u8]) -> bool {
        let length = prefix.len() + body.len();
        if !self.ready.is_empty() {
            return false;
        }
        let Some(id) = self.reserve_direct_frame(key, length) else { return false };
        frame::write_data_head(&mut self.output, id, length, false);
        self.output.extend_from_slice(prefix);
        self.output.extend_from_slice(body);
        true
    }

    /// Charges the send windows for a DATA frame that bypasses the stream's queue, and returns the stream's id.
    /// Returns `None`, having done nothing, if the frame cannot be appended to the output now.
    #[inline]
    fn reserve_direct_frame(&mut self, key: SlabKey, length: usize) -> Option<u32> {
        let stream = self.streams.get_mut(key)?;
        let window = i64::from(stream.send_window).min(self.send_window);
        let fits = length as i64 <= window && length <= self.peer.frame_bytes_max;
        if !fits || stream.queue_bytes() > 0 || self.output.len() > DIRECT_OUTPUT_BYTES_MAX {
            return None;
        }
        stream.note_sent(length);
        let id = stream.id;
        self.note_data_sent(length, 1);
        if self.output.capacity() < OUTPUT_SPACE_MIN {
            self.output.reserve(self.output_capacity.max(OUTPUT_SPACE_MIN));
        }
        Some(id)
    }

    /// Drops everything that is queued on a stream, because its response will end without it.
    pub fn drop_queue(&mut self, key: SlabKey) {
        if let Some(stream) = self.streams.get_mut(key) {
            let (is_endless, bytes) = (stream.is_endless, stream.queue_bytes());
            self.account.release(stream.memory_purpose(), stream.queue_memory());
            stream.out = None;
            self.note_unqueued(is_endless, bytes);
        }
    }

    /// Ends a stream with RST_STREAM and drops its queue. Returns its application data, or `None` if it was not live.
    pub fn reset(&mut self, key: SlabKey, code: H2ErrorCode) -> Option<T> {
        let stream = self.remove(key, FinishKind::Early)?;
        self.counters.resets_sent += 1;
        frame::write_reset(&mut self.output, stream.id, code);
        Some(stream.app)
    }

    /// Bytes that the producer of a stream may queue; 0 if the stream is not live.
    pub fn stream_space(&self, key: SlabKey) -> usize {
        let Some(stream) = self.streams.get(key) else { return 0 };
        let limits = self.config.send;
        let stream_space = limits.stream.saturating_sub(stream.queue_bytes());
        let shared = stream_space.min(limits.connection.saturating_sub(self.queued_bytes));
        // With this minimum, a stream without space always has queued bytes of its own, and sending them notifies
        // its producer.
        shared.max(limits.stream_min.saturating_sub(stream.queue_bytes()))
    }

    /// Bytes that are queued on a stream; 0 if the stream is not live.
    pub fn stream_unsent(&self, key: SlabKey) -> usize {
        self.streams.get(key).map_or(0, H2Stream::queue_bytes)
    }

    /// A number that changes when bytes of the stream are sent; `None` if nothing is queued on it.
    pub fn stream_progress(&self, key: SlabKey) -> Option<u64> {
        // The first count saturates, and the second one restarts whenever the queue is empty.
        let stream = self.streams.get(key)?;
        Some(u64::from(stream.sent_bytes) << 32 ^ stream.out.as_ref()?.sent as u64)
    }

    /// The streams on which something is queued.
    pub fn unsent_streams(&self) -> impl Iterator<Item = StreamId> {
        let streams = self.streams.keys().into_iter().filter_map(|key| self.streams.get(key));
        streams.filter(|stream| stream.out.is_some()).map(|stream| StreamId(stream.id))
    }

    /// The pieces that are queued on a stream. The caller may replace shared pieces with copies.
    pub fn queued_pieces(&mut self, key: SlabKey) -> &mut [ResponsePiece] {
        let out = self.streams.get_mut(key).and_then(|stream| stream.out.as_mut());
        out.map(|out| out.queue.make_contiguous()).unwrap_or_default()
    }

    /// Requests a notification from [`H2Connection::poll_space`] once half of the stream's queue is free.
    pub fn want_space(&mut self, key: SlabKey) {
        if let Some(stream) = self.streams.get_mut(key) {
            stream.space_wanted = true;
        }
    }

    /// The next stream that has queue space again after [`H2Connection::want_space`].
    pub fn poll_space(&mut self) -> Option<StreamId> {
        self.spaces.pop_front()
    }

    /// Bytes that wait in the queues of the streams and in the output.
    pub fn unsent_bytes(&self) -> usize {
        self.queued_bytes + self.output.len()
    }

    /// Approximate bytes of memory that the connection takes.
    pub fn held_bytes(&self) -> usize {
        self.account.total() + self.output.len()
    }

    /// True if a part of the stream's body was sent. False if the stream is not live.
    pub fn has_sent_data(&self, key: SlabKey) -> bool {
        self.streams.get(key).is_some_and(|stream| stream.sent_bytes > 0)
    }

    /// True if the client reads too slowly for more responses to be produced. Responses blocked on their own
    /// stream's window have a far higher limit than the others, because a program may pause one stream and make
    /// calls meanwhile.
    pub fn is_backlogged(&self) -> bool {
        let (unsent, limits) = (self.unsent_bytes(), self.config.send);
        let ready_bytes_max = if self.account.has_space(MemoryPurpose::Responses) {
            if unsent <= limits.connection {
                return false;
            }
            limits.connection
        } else if self.has_memory_for_paused_streams() {
            limits.responses
        } else {
            return true;
        };
        let only_streams_wait = self.send_window > 0 && self.ready.len() <= READY_STREAMS_COUNTED_MAX;
        // Holding calls back would not reduce the watchers' unread backlog.
        let of_watchers = if self.has_memory_for_paused_streams() { self.endless_queued_bytes } else { 0 };
        if !only_streams_wait || unsent - of_watchers > limits.stalled {
            return true;
        }
        let ready = self.ready.iter().filter_map(|key| self.streams.get(*key));
        self.output.len() + ready.map(H2Stream::queue_bytes).sum::<usize>() > ready_bytes_max
    }

    /// True if responses blocked on their stream's window may use the higher `stalled` limit. This requires that
    /// there is no memory pressure, and that the client's initial window fits a frame. A client with a smaller window
    /// is not pausing single streams, but reading nothing at all.
    fn has_memory_for_paused_streams(&self) -> bool {
        self.pressure == MemoryPressure::default()
            && self.peer.initial_window as usize >= FRAME_BYTES_MAX
            && self.account.held(MemoryPurpose::Responses) <= self.config.send.stalled
    }

    /// True if `poll_transmit` has something to send.
    pub fn wants_transmit(&self) -> bool {
        !self.output.is_empty() || self.send_window > 0 && !self.ready.is_empty()
    }

    /// Appends the next bytes to send: first control replies and headers, then up to one frame's worth of data
    /// from each ready stream, round-robin.
    pub fn poll_transmit(&mut self, transmit: &mut Transmit) {
        self.flush_output(transmit);
        while transmit.has_space() && self.send_window > 0 {
            let Some(key) = self.ready.pop_front() else { break };
            let Some(stream) = self.streams.get_mut(key) else { continue };
            stream.in_ready = false;
            let window = usize::try_from(i64::from(stream.send_window).min(self.send_window)).unwrap_or(0);
            let wanted = stream.queue_bytes().min(window).min(self.peer.frame_bytes_max);
            if wanted > 0 && !self.send_data(key, wanted, transmit) {
                // The transmit cannot take another part. This stream goes first next time.
                self.streams.get_mut(key).expect("still alive").in_ready = true;
                self.ready.push_front(key);
                break;
            }
            self.make_ready(key);
        }
        // Streams that ended just now have added their trailers.
        self.flush_output(transmit);
    }

    /// Adds a stream that can send to the ready list, unless it is already there.
    pub(super) fn make_ready(&mut self, key: SlabKey) {
        let Some(stream) = self.streams.get_mut(key) else { return };
        if !stream.in_ready && stream.queue_bytes() > 0 && stream.send_window > 0 {
            stream.in_ready = true;
            self.ready.push_back(key);
        }
    }

    /// Moves the encoded frames in `output` to `transmit`, and restarts the count of unread control replies.
    fn flush_output(&mut self, transmit: &mut Transmit) {
        if !self.output.is_empty() {
            self.output_capacity = self.output.len().min(DIRECT_OUTPUT_BYTES_MAX).next_power_of_two();
            transmit.take_copied(&mut self.output);
            self.control_replies = 0;
        }
    }

    /// Sends at most `wanted` bytes, with one DATA frame per message. Notifies a producer that waits for space,
    /// and ends the response if its last byte was sent. False if the transmit is out of parts.
    fn send_data(&mut self, key: SlabKey, wanted: usize, transmit: &mut Transmit) -> bool {
        // Frames that wait in the output have to be sent before this data.
        self.flush_output(transmit);
        let stream = self.streams.get_mut(key).expect("called for a live stream");
        let out = stream.out.as_mut().expect("called for a stream with bytes");
        // Find out how much fits into the remaining parts: each long piece needs a part of its own.
        let (mut length, mut long_pieces, mut front) = (0, 0, out.front_sent);
        for bytes in out.queue.iter().map(ResponsePiece::len).chain([out.tail.len()]) {
            let bytes = (bytes - front).min(wanted - length);
            long_pieces += usize::from(bytes > COPIED_PIECE_BYTES_MAX);
            if length == wanted || !transmit.has_space_for_pieces(long_pieces) {
                break;
            }
            length += bytes;
            front = 0;
        }
        if length == 0 {
            return false;
        }
        let (mut left, mut frames, mut freed) = (length, 0, 0);
        let ends_with_data = matches!(out.end, ResponseEnd::WithData);
        // A later message that does not fit waits for the next turn, so that it is not split needlessly.
        while left > 0 && (frames == 0 || out.message_bytes() <= left) {
            let bytes = out.message_bytes().min(left);
            freed += out.send_frame(stream.id, bytes, ends_with_data && bytes == out.bytes, transmit);
            left -= bytes;
            frames += 1;
        }
        let (length, finished) = (length - left, out.bytes == 0);
        let end = finished && ends_with_data;
        let unsent = out.bytes;
        if stream.space_wanted && unsent <= self.config.send.stream / 2 {
            stream.space_wanted = false;
            self.spaces.push_back(StreamId(stream.id));
        }
        let mut trailers = ResponseEnd::Unknown;
        if finished {
            freed += out.memory();
            trailers = std::mem::replace(&mut out.end, ResponseEnd::Unknown);
        }
        stream.note_sent(length);
        let (memory_purpose, is_endless) = (stream.memory_purpose(), stream.is_endless);
        if finished {
            stream.out = None;
        }
        self.account.release(memory_purpose, freed);
        self.note_unqueued(is_endless, length);
        self.note_data_sent(length, frames);
        if end {
            self.resets.refund(1);
            self.finish_local(key);
        } else if finished {
            self.write_end(key, trailers);
        }
        true
    }

    /// Charges sent DATA to the connection's window, and relaxes the rate limits for the PINGs and WINDOW_UPDATEs that
    /// the client may send in return.
    fn note_data_sent(&mut self, bytes: usize, frames: u32) {
        self.send_window -= bytes as i64;
        self.counters.data_bytes_sent += bytes as u64;
        self.ping_guard.note_response_sent();
        self.returns.note_data_sent(bytes);
        self.cheap_frames.refund(frames * FRAMES_WITHOUT_EFFECT_EARNED);
    }

    /// Ends a response whose queue is empty with trailers or an empty DATA frame, and removes the stream. Does
    /// nothing for `ResponseEnd::Unknown`.
    fn write_end(&mut self, key: SlabKey, end: ResponseEnd) {
        let id = self.streams.get(key).expect("called for a live stream").id;
        match end {
            ResponseEnd::Unknown => return,
            ResponseEnd::WithData => frame::write_data_head(&mut self.output, id, 0, true),
            ResponseEnd::Trailers(block) => self.write_header_block(id, &block, true),
        }
        self.resets.refund(1);
        self.finish_local(key);
    }

    /// Removes a stream whose response is complete. If the client is still sending, it gets RST_STREAM with NO_ERROR
    /// (RFC 9113, section 8.1).
    fn finish_local(&mut self, key: SlabKey) {
        let Some(stream) = self.streams.get(key) else { return };
        let finish = match stream.state {
            StreamState::HalfClosed => FinishKind::Complete,
            StreamState::Open => {
                frame::write_reset(&mut self.output, stream.id, H2ErrorCode::NoError);
                FinishKind::Early
            }
        };
        let removed = self.remove(key, finish);
        debug_assert!(removed.is_some());
    }

    /// Writes a header block, preceded by an HPACK table size update if the peer has shrunk its table. `end` sets
    /// END_STREAM.
    fn write_header_block(&mut self, id: u32, block: &[u8], end: bool) {
        self.ping_guard.note_response_sent();
        if std::mem::take(&mut self.peer.table_update_owed) {
            let mut with_update = vec![encoder::TABLE_SIZE_ZERO];
            with_update.extend_from_slice(block);
            frame::write_headers(&mut self.output, id, &with_update, end);
            return;
        }
        frame::write_headers(&mut self.output, id, block, end);
    }
}
