//! The live streams of a connection, and the finished streams that it remembers.

use std::borrow::Cow;
use std::collections::VecDeque;

use foldhash::fast::FixedState;
use hashbrown::HashMap;

use super::account::MemoryPurpose;
use super::frame;
use super::transmit::{ResponsePiece, Transmit};
use etchd_stdx::limits::http2::{COPIED_PIECE_BYTES_MAX, FRAME_BYTES_MAX};
use etchd_stdx::slab::{SLOTS_KEPT, Slab, SlabKey};

/// The number of finished streams that a connection remembers, to classify their late frames. DATA for older ones
/// is skipped, and HEADERS for them end the connection.
const FINISHED_STREAMS_REMEMBERED: usize = 256;

/// A stream id. Client streams have odd, increasing ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u32);

/// What the client may still send on a live stream.
///
/// ```text
/// (idle) --HEADERS--> Open --END_STREAM--> HalfClosed
///                       |                      |
///                       +---- our end, RST ----+--> (finished)
/// ```
///
/// There is no "half-closed (local)" state. If a response ends before its request, we send RST_STREAM(NO_ERROR),
/// as RFC 9113, section 8.1, allows, and the stream is finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StreamState {
    Open,
    HalfClosed,
}

/// How a response ends once its queue is empty.
#[derive(Debug)]
pub(super) enum ResponseEnd {
    /// The end is not known yet.
    Unknown,
    /// The last DATA frame has END_STREAM.
    WithData,
    /// A header block with these trailers follows.
    Trailers(Cow<'static, [u8]>),
}

/// The unsent part of a response: first the pieces in `queue`, then `tail`.
#[derive(Debug)]
pub(super) struct OutboundData {
    /// The number of unsent bytes.
    pub(super) bytes: usize,
    pub(super) queue: VecDeque<ResponsePiece>,
    /// Short messages are coalesced here, so that they do not need a piece each.
    pub(super) tail: Vec<u8>,
    /// Bytes of the first piece that were already sent. If there is no piece, they belong to the tail.
    pub(super) front_sent: usize,
    /// The number of bytes sent. `message_starts` has the offsets, on the same scale, of all queued messages but
    /// the first.
    pub(super) sent: usize,
    pub(super) message_starts: VecDeque<usize>,
    pub(super) end: ResponseEnd,
}

/// Approximate bytes of memory that an [`OutboundData`] takes in addition to its contents.
pub(super) const OUTBOUND_BYTES: usize = 256;
/// The memory charged for a piece whose contents are owned elsewhere.
const SHARED_PIECE_BYTES: usize = 64;

/// Bytes of memory that a piece takes until it is sent.
pub(super) fn memory_of(piece: &ResponsePiece) -> usize {
    match piece {
        ResponsePiece::Bytes(bytes) => bytes.len(),
        ResponsePiece::Shared(..) => SHARED_PIECE_BYTES,
    }
}

impl OutboundData {
    pub(super) fn new() -> Box<OutboundData> {
        Box::new(OutboundData {
            bytes: 0,
            queue: VecDeque::new(),
            tail: Vec::new(),
            front_sent: 0,
            sent: 0,
            message_starts: VecDeque::new(),
            end: ResponseEnd::Unknown,
        })
    }

    /// The bytes of memory that this queue uses, including its contents.
    pub(super) fn memory(&self) -> usize {
        OUTBOUND_BYTES + self.tail.len() + self.queue.iter().map(memory_of).sum::<usize>()
    }

    /// The unsent bytes of the first message.
    pub(super) fn message_bytes(&self) -> usize {
        self.message_starts.front().map_or(self.bytes, |next| next - self.sent)
    }

    /// Adds one DATA frame with the next `length` bytes, which must belong to one message, to `transmit`. `is_last`
    /// sets END_STREAM. Returns the bytes of memory that this frees.
    pub(super) fn send_frame(
        &mut self,
        stream: u32,
        length: usize,
        is_last: bool,
        transmit: &mut Transmit,
    ) -> usize {
        self.sent += length;
        self.bytes -= length;
        if self.message_starts.front() == Some(&self.sent) {
            self.message_starts.pop_front();
        }
        let (mut left, mut freed) = (length, 0);
        let mut head = Some(|copied: &mut Vec<u8>| frame::write_data_head(copied, stream, length, is_last));
        while left > 0 {
            // The tail comes last and is short.
            let (start, piece) = (self.front_sent, self.queue.front());
            let whole = piece.map_or(&self.tail[..], ResponsePiece::as_slice);
            let (end, piece_end) = (whole.len().min(start + left), whole.len());
            let referenced = if end - start > COPIED_PIECE_BYTES_MAX { piece } else { None };
            transmit.copy(|copied| {
                head.take().into_iter().for_each(|write| write(copied));
                if referenced.is_none() {
                    copied.extend_from_slice(&whole[start..end]);
                }
            });
            if let Some(piece) = referenced {
                transmit.reference(piece.slice(start..end));
            }
            left -= end - start;
            self.front_sent = end;
            if end == piece_end
                && let Some(piece) = self.queue.pop_front()
            {
                freed += memory_of(&piece);
                self.front_sent = 0;
            }
        }
        freed
    }

    /// Moves the coalesced bytes in `tail` to the end of `queue`, so that later pieces are sent after them.
    pub(super) fn close_tail(&mut self) {
        if !self.tail.is_empty() {
            self.queue.push_back(ResponsePiece::from(std::mem::take(&mut self.tail)));
        }
    }
}

/// A live stream with the data that the application keeps for it. There may be tens of thousands of streams,
/// so rarely used parts are allocated separately.
#[derive(Debug)]
pub(super) struct H2Stream<T> {
    pub(super) id: u32,
    pub(super) state: StreamState,
    /// True if the stream is in the ready list of the connection.
    pub(super) in_ready: bool,
    /// True if the producer is waiting for queue space.
    pub(super) space_wanted: bool,
    /// True if this stream's responses are not driven by requests. Other requests do not wait for them.
    pub(super) is_endless: bool,
    /// Response body bytes sent, saturating at `u32::MAX`.
    pub(super) sent_bytes: u32,
    /// Bytes that the client may still send.
    pub(super) receive_window: i32,
    /// Credit not yet sent to the client by WINDOW_UPDATE, in bytes. Negative while messages wait for the
    /// application.
    pub(super) credit: i32,
    /// Bytes that we may still send. The number can be negative after the peer has lowered its
    /// initial window.
    pub(super) send_window: i32,
    /// Body bytes still expected according to `content-length`. Few clients send that field.
    pub(super) body_left: Option<Box<u64>>,
    /// Present only while something is queued.
    pub(super) out: Option<Box<OutboundData>>,
    pub(super) app: T,
}

impl<T: Default> H2Stream<T> {
    pub(super) fn new(id: u32, receive_window: u32, send_window: u32) -> H2Stream<T> {
        H2Stream {
            id,
            state: StreamState::Open,
            in_ready: false,
            space_wanted: false,
            is_endless: false,
            sent_bytes: 0,
            receive_window: i32::try_from(receive_window).expect("windows stay below 2^31"),
            credit: 0,
            send_window: i32::try_from(send_window).expect("windows stay below 2^31"),
            body_left: None,
            out: None,
            app: T::default(),
        }
    }
}

impl<T> H2Stream<T> {
    /// Subtracts sent bytes, at most one frame's worth, from the send window.
    #[inline]
    pub(super) fn note_sent(&mut self, bytes: usize) {
        let bytes = i32::try_from(bytes).expect("a frame is short");
        self.send_window -= bytes;
        self.sent_bytes = self.sent_bytes.saturating_add(bytes.unsigned_abs());
    }

    /// Response bytes queued for sending.
    pub(super) fn queue_bytes(&self) -> usize {
        self.out.as_ref().map_or(0, |out| out.bytes)
    }

    /// Adjusts the send window. False if it would overflow.
    #[must_use]
    pub(super) fn move_send_window(&mut self, change: i64) -> bool {
        let moved = i32::try_from(i64::from(self.send_window) + change);
        self.send_window = moved.unwrap_or(self.send_window);
        moved.is_ok()
    }

    /// The category under which this stream's queued responses are charged to the memory account.
    pub(super) fn memory_purpose(&self) -> MemoryPurpose {
        if self.is_endless { MemoryPurpose::Watches } else { MemoryPurpose::Responses }
    }

    /// The bytes of memory that this stream's send queue uses.
    pub(super) fn queue_memory(&self) -> usize {
        self.out.as_ref().map_or(0, |out| out.memory())
    }

    /// True if a substantial part of the response was sent: a full frame, or at least as much as is still queued. A
    /// client cannot achieve that by opening its window by a single byte.
    pub(super) fn is_response_substantially_sent(&self) -> bool {
        self.sent_bytes > 0 && self.sent_bytes as usize >= self.queue_bytes().min(FRAME_BYTES_MAX)
    }
}

/// How a stream was finished, which determines the meaning of further frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FinishKind {
    /// Both sides ended the stream. Further frames are an error.
    Complete,
    /// We ended the stream before the client did. Frames that were in flight are ignored.
    Early,
    /// The client reset the stream. Further frames are an error.
    ByPeer,
}

/// Bytes of memory that the index needs for each stream. The index doubles before it is full.
const INDEX_BYTES: usize = 2 * (size_of::<(u32, SlabKey)>() + 1);

/// The live streams with their ids.
#[derive(Debug)]
pub(super) struct StreamTable<T> {
    slab: Slab<H2Stream<T>>,
    index: HashMap<u32, SlabKey, FixedState>,
    /// The result of the last lookup, because the frames of a request usually arrive consecutively.
    last: Option<(u32, SlabKey)>,
    finished: VecDeque<(u32, FinishKind)>,
}

impl<T> StreamTable<T> {
    /// Bytes of memory that each stream takes, without the parts that are allocated separately.
    pub(super) const BYTES_EACH: usize = size_of::<(u32, Option<H2Stream<T>>)>() + INDEX_BYTES;

    /// Creates an empty table. `seed` keeps clients from predicting which ids collide in the index.
    pub(super) fn new(seed: u64) -> StreamTable<T> {
        StreamTable {
            slab: Slab::default(),
            index: HashMap::with_hasher(FixedState::with_seed(seed)),
            last: None,
            finished: VecDeque::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.index.len()
    }

    pub(super) fn insert(&mut self, stream: H2Stream<T>) -> SlabKey {
        let id = stream.id;
        let key = self.slab.insert(stream);
        let previous = self.index.insert(id, key);
        assert!(previous.is_none(), "an id is opened once");
        self.last = Some((id, key));
        key
    }

    #[inline]
    pub(super) fn find(&mut self, id: u32) -> Option<SlabKey> {
        if let Some((last, key)) = self.last
            && last == id
        {
            return Some(key);
        }
        let key = *self.index.get(&id)?;
        self.last = Some((id, key));
        Some(key)
    }

    pub(super) fn get(&self, key: SlabKey) -> Option<&H2Stream<T>> {
        self.slab.get(key)
    }

    pub(super) fn get_mut(&mut self, key: SlabKey) -> Option<&mut H2Stream<T>> {
        self.slab.get_mut(key)
    }

    /// Removes a stream and remembers how it was finished.
    pub(super) fn remove(&mut self, key: SlabKey, finish: FinishKind) -> Option<H2Stream<T>> {
        let stream = self.slab.remove(key)?;
        self.index.remove(&stream.id);
        self.last = self.last.filter(|(id, _)| *id != stream.id);
        self.remember(stream.id, finish);
        Some(stream)
    }

    /// Records how a stream was finished, and forgets the oldest record if there are too many.
    pub(super) fn remember(&mut self, id: u32, finish: FinishKind) {
        if self.finished.len() >= FINISHED_STREAMS_REMEMBERED {
            self.finished.pop_front();
        }
        self.finished.push_back((id, finish));
    }

    /// How a stream was finished; `None` if it is live, was never opened, or is no longer remembered.
    pub(super) fn finish_kind(&self, id: u32) -> Option<FinishKind> {
        self.finished.iter().rev().find(|(finished, _)| *finished == id).map(|(_, finish)| *finish)
    }

    /// Frees memory when no stream is left.
    pub(super) fn trim(&mut self) {
        self.slab.trim();
        if self.index.capacity() > SLOTS_KEPT {
            self.index.shrink_to(SLOTS_KEPT);
        }
    }

    /// The keys of all live streams in the order of their slots.
    pub(super) fn keys(&self) -> Vec<SlabKey> {
        self.slab.iter().map(|(key, _)| key).collect()
    }
}
