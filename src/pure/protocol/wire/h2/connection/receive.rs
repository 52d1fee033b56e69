//! Reads frames and handles each of them (RFC 9113).

use std::time::Duration;

use super::super::account::MemoryPurpose;
use super::super::error::{ClientLimit, H2Error, H2ErrorCode};
use super::super::frame::{self, FrameHead, HEAD_BYTES, PREFACE, WINDOW_MAX, flag, kind};
use super::super::head::{BlockKind, HeaderValidator};
use super::super::streams::{FinishKind, H2Stream, StreamId, StreamState, StreamTable};
use super::{ConnectionPhase, DRAIN_PING, H2Connection, H2Event};
use crate::wire::hpack::FieldSink;
use etchd_stdx::limits::account::UNFINISHED_BYTES_FREE;
use etchd_stdx::limits::http2::{
    CONTINUATION_FRAMES_MAX, CONTROL_REPLIES_MAX, FRAME_BYTES_MAX, HANDSHAKE_SECONDS, HEADER_BLOCK_BYTES_MAX,
    STREAM_WINDOW_BYTES,
};
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;

/// Tokens that one useful frame refunds to the budget for frames without effect.
const FRAMES_WITHOUT_EFFECT_EARNED: u32 = 2;

/// The position of the reader within the input.
#[derive(Clone, Copy, Debug)]
pub(super) enum ReadPosition {
    Preface {
        matched: usize,
    },
    Head,
    /// Within a payload that is not DATA. It is handled when it is complete.
    Payload(FrameHead),
    Data(DataPart),
}

/// The rest of a DATA frame, whose contents are passed on as they arrive.
#[derive(Clone, Copy, Debug)]
pub(super) struct DataPart {
    /// The stream; `None` if the bytes are skipped.
    key: Option<SlabKey>,
    /// Bytes that are left, including the padding. The length of the padding is read first.
    left: usize,
    pad_length_due: bool,
    padding: usize,
    end: bool,
}

/// A header block that continues in a CONTINUATION frame.
#[derive(Debug)]
pub(super) struct HeaderBlock {
    stream: u32,
    end: bool,
    bytes: Vec<u8>,
    continuations: usize,
    pub(super) begun_at: Monotonic,
}

/// The result of one step of the reader.
pub(super) enum ReadStep<'a, T> {
    /// The input is exhausted.
    Starved,
    Done,
    Give(H2Event<'a, T>),
}

impl<T: Default> H2Connection<T> {
    /// Continues reading the preface, of which `matched` bytes have arrived. The handshake timeout starts with its
    /// first byte.
    pub(super) fn read_preface(
        &mut self,
        now: Monotonic,
        matched: usize,
        input: &mut &[u8],
    ) -> Result<ReadStep<'static, T>, H2Error> {
        if matched == 0 {
            self.handshake_until = now + Duration::from_secs(HANDSHAKE_SECONDS);
        }
        let expected = &PREFACE[matched..];
        let count = expected.len().min(input.len());
        if input[..count] != expected[..count] {
            if matched == 0 && frame::looks_like_tls(input) {
                self.bounds.note(ClientLimit::Tls);
            }
            return Err(H2Error::protocol("not the HTTP/2 preface"));
        }
        *input = &input[count..];
        if matched + count < PREFACE.len() {
            self.reading = ReadPosition::Preface { matched: matched + count };
            return Ok(ReadStep::Starved);
        }
        self.reading = ReadPosition::Head;
        Ok(ReadStep::Done)
    }

    /// Reads a frame header. Also reads and handles the payload, unless the frame is DATA.
    pub(super) fn read_head<'a>(
        &mut self,
        now: Monotonic,
        input: &mut &'a [u8],
        sink: &mut impl FieldSink,
    ) -> Result<ReadStep<'a, T>, H2Error> {
        let head = if self.partial.is_empty()
            && let Some((bytes, rest)) = input.split_first_chunk::<HEAD_BYTES>()
        {
            *input = rest;
            FrameHead::parse(bytes)
        } else {
            if !self.buffer_partial(now, HEAD_BYTES, input) {
                return Ok(ReadStep::Starved);
            }
            let bytes = *self.partial.first_chunk().expect("gathered a whole head");
            self.partial.clear();
            FrameHead::parse(&bytes)
        };
        self.counters.frames_received += 1;
        self.check_frame_allowed(head)?;
        self.reading = ReadPosition::Payload(head);
        if head.kind != kind::DATA {
            return self.read_payload(now, head, input, sink);
        }
        let part = self.begin_data(now, head)?;
        self.reading = ReadPosition::Data(part);
        Ok(ReadStep::Done)
    }

    /// Fast path: reads the whole body of the stream that [`H2Event::Head`] has just reported, if it is one
    /// unpadded DATA frame at the front of `input` and `accept` returns `Some` for it. Otherwise it changes
    /// nothing, and the frames take the normal path.
    ///
    /// The bytes of the body have to be returned with `credit`, like those of [`H2Event::Data`].
    #[inline]
    pub fn read_whole_body<'a, R>(
        &mut self,
        key: SlabKey,
        input: &mut &'a [u8],
        accept: impl FnOnce(&'a [u8]) -> Option<R>,
    ) -> Option<R> {
        let (head, rest) = input.split_first_chunk::<HEAD_BYTES>()?;
        let head = FrameHead::parse(head);
        let stream = self.streams.get_mut(key)?;
        let is_body = head.kind == kind::DATA && head.flags == flag::END_STREAM && head.stream == stream.id;
        let length = head.length as usize;
        let fits = (1..=FRAME_BYTES_MAX).contains(&length)
            && i64::from(head.length) <= self.receive_window.min(i64::from(stream.receive_window));
        if !is_body || !fits || stream.state != StreamState::Open || stream.body_left.is_some() {
            return None;
        }
        let (body, rest) = rest.split_at_checked(length)?;
        let accepted = accept(body)?;
        *input = rest;
        stream.state = StreamState::HalfClosed;
        self.receive_window -= i64::from(head.length);
        self.cheap_frames.refund(FRAMES_WITHOUT_EFFECT_EARNED);
        self.counters.frames_received += 1;
        self.counters.data_bytes_received += u64::from(head.length);
        Some(accepted)
    }

    /// Checks whether a frame is allowed at this point, regardless of its payload.
    fn check_frame_allowed(&mut self, head: FrameHead) -> Result<(), H2Error> {
        if head.length as usize > FRAME_BYTES_MAX {
            return Err(H2Error::Connection(H2ErrorCode::FrameSize, "frame above MAX_FRAME_SIZE"));
        }
        // Section 3.4: the first frame has to be SETTINGS.
        if !self.settings_seen && (head.kind != kind::SETTINGS || head.has(flag::ACK)) {
            return Err(H2Error::protocol("first frame is not SETTINGS"));
        }
        self.settings_seen = true;
        // Section 6.10: no other frame may interrupt a header block.
        match &self.block {
            Some(block) if head.kind != kind::CONTINUATION || head.stream != block.stream => {
                Err(H2Error::protocol("header block interrupted"))
            }
            None if head.kind == kind::CONTINUATION => Err(H2Error::protocol("CONTINUATION without HEADERS")),
            Some(_) | None => Ok(()),
        }
    }

    /// Moves input to the `partial` buffer until that is `bytes` long. Returns true once it is.
    fn buffer_partial(&mut self, now: Monotonic, bytes: usize, input: &mut &[u8]) -> bool {
        if self.partial.is_empty() {
            self.partial_at = now;
        }
        let count = (bytes - self.partial.len()).min(input.len());
        self.partial.extend_from_slice(&input[..count]);
        *input = &input[count..];
        self.partial.len() == bytes
    }

    /// Handles a frame other than DATA once its payload is complete, and buffers the payload until then.
    #[inline]
    pub(super) fn read_payload(
        &mut self,
        now: Monotonic,
        head: FrameHead,
        input: &mut &[u8],
        sink: &mut impl FieldSink,
    ) -> Result<ReadStep<'static, T>, H2Error> {
        let length = head.length as usize;
        if self.partial.is_empty() && input.len() >= length {
            let (payload, rest) = input.split_at(length);
            *input = rest;
            self.reading = ReadPosition::Head;
            return self.handle_frame(now, head, payload, sink);
        }
        if !self.buffer_partial(now, length, input) {
            return Ok(ReadStep::Starved);
        }
        self.reading = ReadPosition::Head;
        let payload = std::mem::take(&mut self.partial);
        let step = self.handle_frame(now, head, &payload, sink);
        // Keep the buffer only if it is of ordinary size.
        if payload.capacity() <= 2_048 {
            self.partial = payload;
            self.partial.clear();
        }
        step
    }

    /// Handles a complete frame that is not DATA.
    fn handle_frame(
        &mut self,
        now: Monotonic,
        head: FrameHead,
        payload: &[u8],
        sink: &mut impl FieldSink,
    ) -> Result<ReadStep<'static, T>, H2Error> {
        match head.kind {
            kind::HEADERS => return self.handle_headers(now, head, payload, sink),
            kind::CONTINUATION => return self.handle_continuation(now, head, payload, sink),
            kind::RST_STREAM => return self.handle_reset(now, head, payload),
            kind::WINDOW_UPDATE => self.handle_window_update(now, head, payload)?,
            kind::SETTINGS => self.handle_settings(now, head, payload)?,
            kind::PING => self.handle_ping(now, head, payload)?,
            kind::PRIORITY => self.handle_priority(now, head, payload)?,
            kind::GOAWAY => {
                if head.stream != 0 {
                    return Err(H2Error::protocol("GOAWAY on a stream"));
                }
                if payload.len() < 8 {
                    return Err(H2Error::Connection(H2ErrorCode::FrameSize, "GOAWAY of a wrong length"));
                }
                self.charge_frame_without_effect(now)?;
            }
            kind::PUSH_PROMISE => return Err(H2Error::protocol("PUSH_PROMISE from a client")),
            // Section 4.1: frames of unknown types have to be ignored.
            _ => self.charge_frame_without_effect(now)?,
        }
        Ok(ReadStep::Done)
    }

    /// Validates the header of a DATA frame, and subtracts its length from the receive windows. A frame that will be
    /// skipped is credited back to the connection window at once.
    fn begin_data(&mut self, now: Monotonic, head: FrameHead) -> Result<DataPart, H2Error> {
        let length = head.length as usize;
        if head.stream == 0 {
            return Err(H2Error::protocol("DATA on stream 0"));
        }
        if head.has(flag::PADDED) && length == 0 {
            return Err(H2Error::Connection(H2ErrorCode::FrameSize, "padded DATA without a length"));
        }
        let end = head.has(flag::END_STREAM);
        if length == 0 && !end {
            self.charge_frame_without_effect(now)?;
        }
        self.counters.data_bytes_received += u64::from(head.length);
        // Section 6.9: padding consumes window, and so do frames for closed streams.
        self.receive_window -= i64::from(head.length);
        if self.receive_window < 0 {
            return Err(H2Error::Connection(H2ErrorCode::FlowControl, "connection window exceeded"));
        }
        let part =
            DataPart { key: None, left: length, pad_length_due: head.has(flag::PADDED), padding: 0, end };
        let key = self.data_target(now, head);
        match key {
            Ok(Some(_)) if length > 0 => self.cheap_frames.refund(FRAMES_WITHOUT_EFFECT_EARNED),
            Ok(Some(_)) => {}
            Ok(None) | Err(_) => self.credit(i64::from(head.length)),
        }
        // Set the reader's state before returning an error: the bytes must be skipped even after a stream error.
        self.reading = ReadPosition::Data(part);
        Ok(DataPart { key: key?, ..part })
    }

    /// Finds the stream of a DATA frame, and charges the frame to its window; `None` if the frame has to be
    /// skipped.
    fn data_target(&mut self, now: Monotonic, head: FrameHead) -> Result<Option<SlabKey>, H2Error> {
        let Some(key) = self.streams.find(head.stream) else {
            self.handle_absent_stream(now, head.stream, "DATA")?;
            return match self.streams.finish_kind(head.stream) {
                Some(FinishKind::Early) => Ok(None),
                _ if self.is_excluded_by_goaway(head.stream) => Ok(None),
                // The stream is no longer remembered. We may have ended it early, for example at a deadline, while
                // its request was still in flight.
                None => Ok(None),
                Some(FinishKind::Complete | FinishKind::ByPeer) => {
                    Err(H2Error::Stream(head.stream, H2ErrorCode::StreamClosed))
                }
            };
        };
        let stream = self.streams.get_mut(key).expect("found alive");
        if stream.state == StreamState::HalfClosed {
            return Err(H2Error::Stream(head.stream, H2ErrorCode::StreamClosed));
        }
        stream.receive_window -= i32::try_from(head.length).expect("frames are short");
        if stream.receive_window < 0 {
            return Err(H2Error::Stream(head.stream, H2ErrorCode::FlowControl));
        }
        Ok(Some(key))
    }

    /// Passes on the available payload of a DATA frame. Padding is skipped and credited back to the windows.
    pub(super) fn read_data<'a>(
        &mut self,
        mut part: DataPart,
        input: &mut &'a [u8],
    ) -> Result<ReadStep<'a, T>, H2Error> {
        if part.pad_length_due {
            let Some((&padding, rest)) = input.split_first() else { return Ok(ReadStep::Starved) };
            *input = rest;
            part.left -= 1;
            part.pad_length_due = false;
            part.padding = usize::from(padding);
            if part.padding > part.left {
                return Err(H2Error::protocol("padding longer than the frame"));
            }
            if let Some(key) = part.key {
                self.credit(1 + i64::from(padding));
                self.credit_stream(key, 1 + usize::from(padding));
            }
        }
        let data = part.left - part.padding;
        if part.left > 0 && input.is_empty() {
            self.reading = ReadPosition::Data(part);
            return Ok(ReadStep::Starved);
        }
        let (bytes, rest) = input.split_at(data.min(input.len()));
        *input = rest;
        part.left -= bytes.len();
        if part.left == part.padding {
            let skipped = part.padding.min(input.len());
            *input = &input[skipped..];
            part.left -= skipped;
            part.padding -= skipped;
        }
        let complete = part.left == 0;
        self.reading = if complete { ReadPosition::Head } else { ReadPosition::Data(part) };
        match part.key {
            Some(key) if !bytes.is_empty() || complete => self.emit_data(key, bytes, complete && part.end),
            Some(_) | None => Ok(ReadStep::Done),
        }
    }

    /// Emits a part of a request's body as a `Data` event, after checking it against `content-length`.
    fn emit_data<'a>(
        &mut self,
        key: SlabKey,
        bytes: &'a [u8],
        end: bool,
    ) -> Result<ReadStep<'a, T>, H2Error> {
        let Some(stream) = self.streams.get_mut(key) else {
            // Our response finished the stream while this frame was being read.
            self.credit(bytes.len() as i64);
            return Ok(ReadStep::Done);
        };
        // Section 8.1.1: the body must be as long as content-length says.
        if let Some(left) = stream.body_left.as_deref_mut() {
            let after = left.checked_sub(bytes.len() as u64).filter(|after| !end || *after == 0);
            let id = stream.id;
            match after {
                Some(after) => *left = after,
                None => {
                    self.credit(bytes.len() as i64);
                    return Err(H2Error::Stream(id, H2ErrorCode::Protocol));
                }
            }
        }
        if end {
            stream.state = StreamState::HalfClosed;
        }
        Ok(ReadStep::Give(H2Event::Data { key, bytes, end }))
    }

    /// Handles a HEADERS frame: decodes its header block, or stores it if CONTINUATION frames follow.
    fn handle_headers(
        &mut self,
        now: Monotonic,
        head: FrameHead,
        payload: &[u8],
        sink: &mut impl FieldSink,
    ) -> Result<ReadStep<'static, T>, H2Error> {
        // Section 5.1.1: clients use odd stream ids.
        if head.stream.is_multiple_of(2) {
            return Err(H2Error::protocol("HEADERS on an even stream"));
        }
        let fragment = frame::without_padding(head, payload)?;
        let end = head.has(flag::END_STREAM);
        if head.has(flag::END_HEADERS) {
            return self.handle_header_block(now, head.stream, end, fragment, sink);
        }
        let bytes = fragment.to_vec();
        self.store_partial_block(HeaderBlock {
            stream: head.stream,
            end,
            bytes,
            continuations: 0,
            begun_at: now,
        });
        Ok(ReadStep::Done)
    }

    /// Stores an incomplete header block until its next CONTINUATION frame, and charges its memory.
    fn store_partial_block(&mut self, block: HeaderBlock) {
        self.account.charge(MemoryPurpose::Messages, block.bytes.capacity());
        self.block = Some(block);
    }

    /// Takes the incomplete header block, if any, and releases its memory charge.
    pub(super) fn take_partial_block(&mut self) -> Option<HeaderBlock> {
        let block = self.block.take()?;
        self.account.release(MemoryPurpose::Messages, block.bytes.capacity());
        Some(block)
    }

    /// Appends a CONTINUATION frame to the incomplete header block, and decodes the block at END_HEADERS. Fails if
    /// the block exceeds a size or memory limit.
    fn handle_continuation(
        &mut self,
        now: Monotonic,
        head: FrameHead,
        payload: &[u8],
        sink: &mut impl FieldSink,
    ) -> Result<ReadStep<'static, T>, H2Error> {
        let mut block = self.take_partial_block().expect("checked with the frame's head");
        block.continuations += 1;
        let bytes = block.bytes.len() + payload.len();
        if block.continuations > CONTINUATION_FRAMES_MAX || bytes > HEADER_BLOCK_BYTES_MAX {
            return Err(H2Error::Bound(ClientLimit::HeaderBlock, "header block too long"));
        }
        block.bytes.extend_from_slice(payload);
        if head.has(flag::END_HEADERS) {
            return self.handle_header_block(now, block.stream, block.end, &block.bytes, sink);
        }
        // A block can't be skipped, because later ones depend on it. So if there is no memory for a long one,
        // close the connection.
        let kept = block.bytes.capacity();
        if let Some(bound) = self.pressure.rejects(kept, kept)
            && kept > UNFINISHED_BYTES_FREE
        {
            return Err(H2Error::Bound(bound, "no memory for the header block"));
        }
        self.store_partial_block(block);
        Ok(ReadStep::Done)
    }

    /// Decodes a complete header block of stream `id`: request headers or trailers. `end` is the END_STREAM flag.
    fn handle_header_block<S: FieldSink>(
        &mut self,
        now: Monotonic,
        id: u32,
        end: bool,
        block: &[u8],
        sink: &mut S,
    ) -> Result<ReadStep<'static, T>, H2Error> {
        let live = if id > self.stream_last { None } else { self.streams.find(id) };
        let part = match live {
            Some(_) => BlockKind::Trailers,
            None if id > self.stream_last && !self.is_excluded_by_goaway(id) => BlockKind::Head,
            None => BlockKind::Ignored,
        };
        // Fast path: the sink has cached a block with the same outline, which was valid and had no content-length.
        let outlined = if part == BlockKind::Head { self.decoder.outline(block, S::VARYING) } else { None };
        if let Some(outlined) = outlined
            && sink
                .try_reuse_cached_headers(self.decoder.last_outline(), self.decoder.varying_value(outlined))
        {
            self.decoder.skip_decoding(outlined, &HeaderValidator::new(sink, BlockKind::Ignored));
            return self.open_stream(id, end, Ok(None));
        }
        // The blocks of rejected streams are decoded, too, to keep the HPACK table in sync.
        let mut validator = HeaderValidator::new(sink, part);
        let decoded = self.decoder.decode(block, &mut validator);
        let verdict =
            match decoded.map_err(|_| H2Error::Connection(H2ErrorCode::Compression, "header block"))? {
                true => validator.finish().map_err(|_| H2Error::Stream(id, H2ErrorCode::Protocol)),
                false => {
                    self.bounds.note(ClientLimit::HeaderList);
                    // grpc-go uses the same error code.
                    Err(H2Error::Stream(id, H2ErrorCode::FrameSize))
                }
            };
        if outlined.is_some() && matches!(verdict, Ok(None)) {
            sink.set_cache_key(self.decoder.last_outline());
        }
        match (part, live) {
            (BlockKind::Head, _) => self.open_stream(id, end, verdict),
            (_, Some(key)) => self.handle_trailers(id, key, end, verdict),
            (_, None) => self.handle_late_headers(now, id),
        }
    }

    /// Opens the stream of a request, or resets it if there are too many streams or the shard is out of memory.
    /// `verdict` is the result of validating the headers, with their content-length.
    fn open_stream(
        &mut self,
        id: u32,
        end: bool,
        verdict: Result<Option<u64>, H2Error>,
    ) -> Result<ReadStep<'static, T>, H2Error> {
        self.stream_last = id;
        let body_left = verdict?;
        if end && body_left.is_some_and(|length| length > 0) {
            return Err(H2Error::Stream(id, H2ErrorCode::Protocol));
        }
        if self.streams.len() >= self.streams_max as usize || self.pressure.is_member_full {
            self.counters.streams_refused += 1;
            self.bounds.note(if self.pressure.is_member_full {
                ClientLimit::Memory
            } else {
                ClientLimit::Streams
            });
            frame::write_reset(&mut self.output, id, H2ErrorCode::RefusedStream);
            self.remember_rejected_stream(id);
            return Ok(ReadStep::Done);
        }
        self.cheap_frames.refund(FRAMES_WITHOUT_EFFECT_EARNED);
        let mut stream = H2Stream::new(id, STREAM_WINDOW_BYTES, self.peer.initial_window);
        stream.body_left = body_left.map(Box::new);
        stream.state = if end { StreamState::HalfClosed } else { StreamState::Open };
        let key = self.streams.insert(stream);
        self.account.charge(MemoryPurpose::Streams, StreamTable::<T>::BYTES_EACH);
        self.counters.streams_opened += 1;
        Ok(ReadStep::Give(H2Event::Head { stream: StreamId(id), key, end }))
    }

    /// Handles a second header block on a stream: the trailers, which end the request (section 8.1).
    fn handle_trailers(
        &mut self,
        id: u32,
        key: SlabKey,
        end: bool,
        verdict: Result<Option<u64>, H2Error>,
    ) -> Result<ReadStep<'static, T>, H2Error> {
        let stream = self.streams.get_mut(key).expect("found alive");
        if stream.state == StreamState::HalfClosed {
            return Err(H2Error::Stream(id, H2ErrorCode::StreamClosed));
        }
        verdict?;
        if !end || stream.body_left.as_ref().is_some_and(|left| **left > 0) {
            return Err(H2Error::Stream(id, H2ErrorCode::Protocol));
        }
        stream.state = StreamState::HalfClosed;
        Ok(ReadStep::Give(H2Event::End { key }))
    }

    /// Handles HEADERS on a stream that is closed, or that a GOAWAY has excluded.
    fn handle_late_headers(&mut self, now: Monotonic, id: u32) -> Result<ReadStep<'static, T>, H2Error> {
        if self.is_excluded_by_goaway(id) {
            self.stream_last = self.stream_last.max(id);
            self.charge_frame_without_effect(now)?;
            return Ok(ReadStep::Done);
        }
        match self.streams.finish_kind(id) {
            Some(FinishKind::Early) => {
                self.charge_late_frame(now)?;
                Ok(ReadStep::Done)
            }
            Some(FinishKind::Complete | FinishKind::ByPeer) => {
                Err(H2Error::Connection(H2ErrorCode::StreamClosed, "HEADERS on a closed stream"))
            }
            // Section 5.1.1: stream ids must increase.
            None => Err(H2Error::protocol("stream id not above the last one")),
        }
    }

    /// Handles RST_STREAM by removing its stream. This counts against the rate limit on resets, unless the stream has
    /// been open for a while or the client has received a substantial part of the response.
    fn handle_reset(
        &mut self,
        now: Monotonic,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<ReadStep<'static, T>, H2Error> {
        if payload.len() != 4 {
            return Err(H2Error::Connection(H2ErrorCode::FrameSize, "RST_STREAM of a wrong length"));
        }
        let Some(key) = self.streams.find(head.stream) else {
            self.handle_absent_stream(now, head.stream, "RST_STREAM")?;
            return Ok(ReadStep::Done);
        };
        self.counters.resets_received += 1;
        // A client that has read the response so far has paid for the stream, as with a complete response.
        let is_paid = self.streams.get(key).is_some_and(H2Stream::is_response_substantially_sent);
        if !is_paid && !self.waits.is_old_enough(head.stream) && !self.resets.take(now) {
            return Err(H2Error::Bound(ClientLimit::Resets, "too many resets"));
        }
        let stream = self.remove(key, FinishKind::ByPeer).expect("found alive");
        Ok(ReadStep::Give(H2Event::Gone { stream: StreamId(stream.id), app: stream.app }))
    }

    /// Handles a frame for a stream that is not open. If the stream never existed, this is a protocol error with the
    /// text `what`. Otherwise the frame only counts against the rate limits.
    fn handle_absent_stream(&mut self, now: Monotonic, id: u32, what: &'static str) -> Result<(), H2Error> {
        self.check_not_idle(id, what)?;
        self.charge_late_frame(now)
    }

    /// Fails with `what` as the text if the client has never opened this stream.
    fn check_not_idle(&self, id: u32, what: &'static str) -> Result<(), H2Error> {
        if id == 0 || id.is_multiple_of(2) || id > self.stream_last && !self.is_excluded_by_goaway(id) {
            return Err(H2Error::protocol(what));
        }
        Ok(())
    }

    /// Enlarges the send window of the connection or of a stream. Updates are rate-limited, unless they unblock
    /// queued data or return window for data that we sent.
    fn handle_window_update(
        &mut self,
        now: Monotonic,
        head: FrameHead,
        payload: &[u8],
    ) -> Result<(), H2Error> {
        let bytes: [u8; 4] = payload
            .try_into()
            .map_err(|_| H2Error::Connection(H2ErrorCode::FrameSize, "WINDOW_UPDATE of a wrong length"))?;
        let increment = i64::from(u32::from_be_bytes(bytes) & 0x7fff_ffff);
        if head.stream == 0 {
            if increment == 0 {
                return Err(H2Error::protocol("WINDOW_UPDATE of 0"));
            }
            if (self.send_window > 0 || self.queued_bytes == 0) && !self.returns.admit() {
                self.charge_frame_without_effect(now)?;
            }
            self.send_window += increment;
            if self.send_window > WINDOW_MAX {
                return Err(H2Error::Connection(H2ErrorCode::FlowControl, "connection window above 2^31-1"));
            }
            return Ok(());
        }
        let Some(key) = self.streams.find(head.stream) else {
            self.check_not_idle(head.stream, "WINDOW_UPDATE on an idle stream")?;
            return if self.returns.admit() { Ok(()) } else { self.charge_late_frame(now) };
        };
        let stream = self.streams.get_mut(key).expect("found alive");
        if increment == 0 {
            return Err(H2Error::Stream(head.stream, H2ErrorCode::Protocol));
        }
        // An update that unblocks queued data is not a frame without effect. Even one-byte windows are legitimate.
        let idle = stream.send_window > 0 || stream.queue_bytes() == 0;
        if !stream.move_send_window(increment) {
            return Err(H2Error::Stream(head.stream, H2ErrorCode::FlowControl));
        }
        self.make_ready(key);
        if idle && !self.returns.admit() { self.charge_frame_without_effect(now) } else { Ok(()) }
    }

    /// Applies and acknowledges the client's SETTINGS, which are rate-limited, or records its acknowledgement of
    /// ours.
    fn handle_settings(&mut self, now: Monotonic, head: FrameHead, payload: &[u8]) -> Result<(), H2Error> {
        if head.stream != 0 {
            return Err(H2Error::protocol("SETTINGS on a stream"));
        }
        if head.has(flag::ACK) {
            if std::mem::replace(&mut self.settings_acked, true) {
                self.charge_frame_without_effect(now)?;
            }
            return match payload {
                [] => Ok(()),
                _ => Err(H2Error::Connection(H2ErrorCode::FrameSize, "SETTINGS ack with a payload")),
            };
        }
        if !self.settings_frames.take(now) {
            return Err(H2Error::Bound(ClientLimit::Settings, "too many SETTINGS"));
        }
        let before = i64::from(self.peer.initial_window);
        self.peer.update(payload)?;
        let change = i64::from(self.peer.initial_window) - before;
        if change != 0 {
            self.move_send_windows(change)?;
        }
        frame::write_settings_ack(&mut self.output);
        self.count_control_reply()
    }

    /// Adds `change` to every stream's send window after the client has changed its initial window size (section
    /// 6.9.2).
    fn move_send_windows(&mut self, change: i64) -> Result<(), H2Error> {
        for key in self.streams.keys() {
            let stream = self.streams.get_mut(key).expect("listed alive");
            if !stream.move_send_window(change) {
                return Err(H2Error::Connection(H2ErrorCode::FlowControl, "stream window above 2^31-1"));
            }
            self.make_ready(key);
        }
        Ok(())
    }

    /// Acknowledges a PING and enforces the PING policy. The acknowledgement of `DRAIN_PING` starts draining.
    fn handle_ping(&mut self, now: Monotonic, head: FrameHead, payload: &[u8]) -> Result<(), H2Error> {
        if head.stream != 0 {
            return Err(H2Error::protocol("PING on a stream"));
        }
        let payload: [u8; 8] = payload
            .try_into()
            .map_err(|_| H2Error::Connection(H2ErrorCode::FrameSize, "PING of a wrong length"))?;
        self.charge_frame_without_effect(now)?;
        if head.has(flag::ACK) {
            if payload == DRAIN_PING && matches!(self.phase, ConnectionPhase::Warned { .. }) {
                self.drain();
            }
            return Ok(());
        }
        self.counters.pings_received += 1;
        frame::write_ping_ack(&mut self.output, payload);
        self.count_control_reply()?;
        if let Some(policy) = &self.config.ping_policy
            && !self.ping_guard.admit(now, policy)
        {
            return Err(H2Error::Bound(ClientLimit::Pings, "too_many_pings"));
        }
        Ok(())
    }

    /// Handles a PRIORITY frame. It is ignored (section 5.3.2), but has to be well-formed (section 6.3).
    fn handle_priority(&mut self, now: Monotonic, head: FrameHead, payload: &[u8]) -> Result<(), H2Error> {
        if head.stream == 0 {
            return Err(H2Error::protocol("PRIORITY on stream 0"));
        }
        self.charge_frame_without_effect(now)?;
        if payload.len() != 5 {
            return Err(H2Error::Stream(head.stream, H2ErrorCode::FrameSize));
        }
        Ok(())
    }

    /// Counts a frame for a closed stream: first against the allowance for frames that were still in flight, and then
    /// against the rate limit of `charge_frame_without_effect`.
    fn charge_late_frame(&mut self, now: Monotonic) -> Result<(), H2Error> {
        if self.late_frames.admit() { Ok(()) } else { self.charge_frame_without_effect(now) }
    }

    /// Takes a token from the rate limit on frames that do no useful work, such as PING. Fails if there is none.
    fn charge_frame_without_effect(&mut self, now: Monotonic) -> Result<(), H2Error> {
        if self.cheap_frames.take(now) {
            return Ok(());
        }
        Err(H2Error::Bound(ClientLimit::CheapFrames, "too many frames without effect"))
    }

    /// Counts a queued acknowledgement or RST_STREAM, and fails if the client has left too many of them unread.
    fn count_control_reply(&mut self) -> Result<(), H2Error> {
        self.control_replies += 1;
        if self.control_replies > CONTROL_REPLIES_MAX {
            return Err(H2Error::Bound(ClientLimit::ControlReplies, "client is not reading control frames"));
        }
        Ok(())
    }

    /// Responds to a peer's error with RST_STREAM or GOAWAY. Returns `Gone` if that reset a live stream.
    pub(super) fn handle_peer_error(
        &mut self,
        now: Monotonic,
        fault: H2Error,
    ) -> Option<H2Event<'static, T>> {
        let (id, code) = match fault {
            H2Error::Connection(code, text) => {
                self.bounds.note(if code == H2ErrorCode::Compression {
                    ClientLimit::Hpack
                } else {
                    ClientLimit::Protocol
                });
                self.close(code, text);
                return None;
            }
            H2Error::Bound(bound, text) => {
                self.close_for(bound, text);
                return None;
            }
            H2Error::Stream(id, code) => (id, code),
        };
        // A stream error costs as much as a reset by the client, because both make us drop work.
        if !self.resets.take(now) {
            self.close_for(ClientLimit::Resets, "too many stream errors");
            return None;
        }
        self.counters.resets_sent += 1;
        frame::write_reset(&mut self.output, id, code);
        if let Err(H2Error::Bound(bound, text)) = self.count_control_reply() {
            self.close_for(bound, text);
        }
        let Some(key) = self.streams.find(id) else {
            if id <= self.stream_last && self.streams.finish_kind(id).is_none() {
                self.remember_rejected_stream(id);
            }
            return None;
        };
        let stream = self.remove(key, FinishKind::Early).expect("found alive");
        Some(H2Event::Gone { stream: StreamId(id), app: stream.app })
    }
}
