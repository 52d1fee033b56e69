//! Encodes and decodes message sequences: the two stream types, and the header of a snapshot transfer.

use bytes::{Buf, Bytes, BytesMut};

use super::PeerWireError;
use super::message::{
    ByteSink, MessageEnvelope, check_entries, decode_entry, decode_message, encode_entry, encode_message,
    entry_len, message_len,
};
use crate::raft::{MemberId, Message, MessageKind};
use etchd_stdx::limits::peers::{ENTRIES_MAX, FRAME_BYTES_MAX, WRITE_BYTES_MAX};
use etchd_stdx::types::{LogIndex, Term};

/// The two streams from one member to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum StreamKind {
    /// A leader's appends, in etcd's msgappv2 format. It omits what the follower knows from the previous message.
    Append,
    /// All other messages, and also appends while the append stream is down.
    Message,
}

/// The frame type of a heartbeat on [`StreamKind::Append`]. The other frame types follow.
const HEARTBEAT: u8 = 0;
const ENTRIES: u8 = 1;
const MESSAGE: u8 = 2;

/// The heartbeat of [`StreamKind::Message`]: a Raft heartbeat without sender or receiver. It shows that the link is
/// alive, and is not passed to Raft.
const LINK_HEARTBEAT: [u8; 10] = [0, 0, 0, 0, 0, 0, 0, 2, 8, 8];

/// The last entry sent on a [`StreamKind::Append`] stream, which both ends track.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct AppendPosition {
    term: Term,
    index: LogIndex,
}

impl AppendPosition {
    /// The stream's position once `append` was sent: the message's term, and the index of its last entry.
    fn after(append: &Message) -> AppendPosition {
        let index = append.entries.last().map_or(append.index, |last| last.index);
        AppendPosition { term: append.term, index }
    }
}

/// The sending end of a stream.
#[derive(Clone, Debug)]
pub struct StreamEncoder {
    channel: StreamKind,
    position: AppendPosition,
}

impl StreamEncoder {
    /// An encoder for a new stream.
    pub fn new(channel: StreamKind) -> StreamEncoder {
        StreamEncoder { channel, position: AppendPosition::default() }
    }

    /// Encodes a message into `out`. A [`StreamKind::Append`] stream allows only appends, and uses the short entries
    /// frame if an append continues the previous append in the same term.
    pub fn encode(&mut self, message: &Message, out: &mut impl ByteSink) {
        if self.channel == StreamKind::Append {
            assert_eq!(message.kind, MessageKind::Append, "this stream carries nothing else");
            let expected = AppendPosition { term: message.log_term, index: message.index };
            if self.position == expected && message.term == message.log_term {
                return self.encode_entries(message, out);
            }
            out.buffer().push(MESSAGE);
            self.position = AppendPosition::after(message);
        }
        put_framed(message, &[], out);
    }

    /// Appends the short form of an append, with only its entries and commit index, and advances the position.
    fn encode_entries(&mut self, append: &Message, out: &mut impl ByteSink) {
        out.buffer().push(ENTRIES);
        put_u64(out, append.entries.len() as u64);
        for entry in &append.entries {
            put_u64(out, entry_len(entry) as u64);
            encode_entry(entry, out);
        }
        put_u64(out, append.commit.0);
        self.position.index = AppendPosition::after(append).index;
    }

    /// Appends a link heartbeat.
    pub fn encode_heartbeat(&self, out: &mut Vec<u8>) {
        match self.channel {
            StreamKind::Append => out.push(HEARTBEAT),
            StreamKind::Message => out.extend_from_slice(&LINK_HEARTBEAT),
        }
    }
}

/// The receiving end of a stream.
#[derive(Debug)]
pub struct StreamDecoder {
    channel: StreamKind,
    /// The sender and receiver, which an entries frame omits.
    from: MemberId,
    to: MemberId,
    position: AppendPosition,
    input: UndecodedInput,
    /// A partially decoded entries frame.
    entries: Option<PartialEntries>,
}

#[derive(Debug)]
struct PartialEntries {
    append: Message,
    left: usize,
    bytes: usize,
}

impl StreamDecoder {
    /// A decoder for a new stream that comes from `from`.
    pub fn new(channel: StreamKind, from: MemberId, to: MemberId) -> StreamDecoder {
        StreamDecoder {
            channel,
            from,
            to,
            position: AppendPosition::default(),
            input: UndecodedInput::default(),
            entries: None,
        }
    }

    /// Adds received bytes. [`StreamDecoder::decode`] has to be called until it returns `None` before more bytes
    /// are added.
    pub fn push(&mut self, bytes: &[u8]) {
        self.input.push(bytes);
    }

    /// Decodes the next message; `None` if more bytes are needed. Skips link heartbeats, and message types that
    /// peers must not send.
    ///
    /// # Errors
    /// The rest of the stream cannot be used.
    pub fn decode(&mut self) -> Result<Option<Message>, PeerWireError> {
        loop {
            if self.entries.is_some() {
                return self.decode_entries();
            }
            let Some(kind) = self.frame_kind()? else { return Ok(None) };
            match kind {
                HEARTBEAT => self.input.bytes.advance(1),
                ENTRIES => {
                    let Some(count) = u64_at(&self.input.bytes, 1) else { return Ok(None) };
                    self.input.bytes.advance(1 + size_of::<u64>());
                    self.entries = Some(self.begin_entries(count)?);
                }
                _ => {
                    let tag_bytes = usize::from(self.channel == StreamKind::Append);
                    let Some(frame) = self.input.take_framed(tag_bytes)? else { return Ok(None) };
                    if let Some(message) = self.decode_whole_message(&frame)? {
                        return Ok(Some(message));
                    }
                }
            }
        }
    }

    /// The type of the next frame. [`StreamKind::Message`] has a single frame type, and so no type byte.
    fn frame_kind(&self) -> Result<Option<u8>, PeerWireError> {
        match (self.channel, self.input.bytes.first()) {
            (_, None) => Ok(None),
            (StreamKind::Message, Some(_)) => Ok(Some(MESSAGE)),
            (StreamKind::Append, Some(kind @ (&HEARTBEAT | &ENTRIES | &MESSAGE))) => Ok(Some(*kind)),
            (StreamKind::Append, Some(kind)) => Err(PeerWireError::Frame(*kind)),
        }
    }

    /// Decodes a frame that holds a complete message, and updates the position of an append stream. `None` for a
    /// link heartbeat or an ignored message type.
    fn decode_whole_message(&mut self, frame: &Bytes) -> Result<Option<Message>, PeerWireError> {
        let Some(MessageEnvelope { message, .. }) = decode_message(frame)? else { return Ok(None) };
        match self.channel {
            StreamKind::Append if message.kind != MessageKind::Append => return Err(PeerWireError::Value),
            StreamKind::Append => self.position = AppendPosition::after(&message),
            StreamKind::Message => {}
        }
        let is_link =
            message.kind == MessageKind::Heartbeat && (message.from, message.to) == Default::default();
        Ok((!is_link).then_some(message))
    }

    /// Starts an append of `count` entries that continues at the stream's position.
    fn begin_entries(&self, count: u64) -> Result<PartialEntries, PeerWireError> {
        let left = usize::try_from(count)
            .ok()
            .filter(|count| *count <= ENTRIES_MAX)
            .ok_or(PeerWireError::TooLarge)?;
        let AppendPosition { term, index } = self.position;
        let (from, to) = (self.from, self.to);
        let append = Message {
            kind: MessageKind::Append,
            from,
            to,
            term,
            log_term: term,
            index,
            ..Message::default()
        };
        Ok(PartialEntries { append, left, bytes: 0 })
    }

    /// Continues decoding an entries frame. Returns its message once the frame is complete.
    fn decode_entries(&mut self) -> Result<Option<Message>, PeerWireError> {
        let entries = self.entries.as_mut().expect("called within such a frame");
        while entries.left > 0 {
            let Some(entry) = self.input.take_framed(0)? else { return Ok(None) };
            entries.bytes += entry.len();
            if entries.bytes > FRAME_BYTES_MAX {
                return Err(PeerWireError::TooLarge);
            }
            entries.append.entries.push(decode_entry(&entry)?);
            entries.left -= 1;
        }
        let Some(commit) = u64_at(&self.input.bytes, 0) else { return Ok(None) };
        self.input.bytes.advance(size_of::<u64>());
        let mut append = self.entries.take().expect("as above").append;
        append.commit = LogIndex(commit);
        check_entries(&append)?;
        self.position.index = AppendPosition::after(&append).index;
        Ok(Some(append))
    }
}

/// Appends the header of a snapshot transfer. The raw database follows, up to the end of the body.
pub fn encode_snapshot_head(message: &Message, snapshot_data: &[u8], out: &mut impl ByteSink) {
    put_framed(message, snapshot_data, out);
}

/// Decodes the header of a snapshot transfer.
#[derive(Debug, Default)]
pub struct SnapshotHead {
    input: UndecodedInput,
}

impl SnapshotHead {
    /// Adds received body bytes. Once the header is complete, returns its message and the database bytes received
    /// after it. The message is `None` if peers must not send its type.
    ///
    /// # Errors
    /// The transfer cannot be used.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Option<(Option<MessageEnvelope>, Bytes)>, PeerWireError> {
        self.input.push(bytes);
        let Some(frame) = self.input.take_framed(0)? else { return Ok(None) };
        Ok(Some((decode_message(&frame)?, self.input.bytes.split().freeze())))
    }
}

/// Appends a message after its length, which is 8 big-endian bytes.
fn put_framed(message: &Message, snapshot_data: &[u8], out: &mut impl ByteSink) {
    put_u64(out, message_len(message, snapshot_data) as u64);
    encode_message(message, snapshot_data, out);
}

/// Received bytes that were not decoded yet.
#[derive(Debug, Default)]
struct UndecodedInput {
    /// Everything except the content of `begun`. That frame's length prefix stays here.
    bytes: BytesMut,
    begun: Option<Box<BegunFrame>>,
}

/// A frame that arrives in parts. It gets an allocation of its own size, because the Raft log retains its entries.
/// A growing buffer would be reallocated several times, and could end up half empty.
#[derive(Debug)]
struct BegunFrame {
    content: Vec<u8>,
    length: usize,
}

impl UndecodedInput {
    /// Adds received bytes, first to complete the partly received frame, if there is one.
    fn push(&mut self, mut bytes: &[u8]) {
        if let Some(BegunFrame { content, length }) = self.begun.as_deref_mut() {
            let count = bytes.len().min(*length - content.len());
            content.extend_from_slice(&bytes[..count]);
            bytes = &bytes[count..];
        }
        self.bytes.extend_from_slice(bytes);
    }

    /// Removes and returns the next length-prefixed frame, skipping `offset` bytes before the prefix. Returns `None` if
    /// the frame is incomplete, and the next call must then be for the same frame.
    fn take_framed(&mut self, offset: usize) -> Result<Option<Bytes>, PeerWireError> {
        let Some(length) = u64_at(&self.bytes, offset) else { return Ok(None) };
        let length =
            usize::try_from(length).ok().filter(|n| *n <= FRAME_BYTES_MAX).ok_or(PeerWireError::TooLarge)?;
        let head_bytes = offset + size_of::<u64>();
        if self.begun.is_some() {
            let Some(frame) = self.begun.take_if(|frame| frame.content.len() == length) else {
                return Ok(None);
            };
            self.bytes.advance(head_bytes);
            return Ok(Some(frame.content.into()));
        }
        if self.bytes.len() < head_bytes + length {
            // A declared length alone must not allocate much memory.
            let mut content = Vec::with_capacity(length.min(WRITE_BYTES_MAX));
            content.extend_from_slice(&self.bytes[head_bytes..]);
            self.bytes.truncate(head_bytes);
            self.begun = Some(Box::new(BegunFrame { content, length }));
            return Ok(None);
        }
        self.bytes.advance(head_bytes);
        Ok(Some(self.bytes.split_to(length).freeze()))
    }
}

fn u64_at(input: &[u8], offset: usize) -> Option<u64> {
    input.get(offset..)?.first_chunk().map(|bytes| u64::from_be_bytes(*bytes))
}

fn put_u64(out: &mut impl ByteSink, value: u64) {
    out.buffer().extend_from_slice(&value.to_be_bytes());
}
