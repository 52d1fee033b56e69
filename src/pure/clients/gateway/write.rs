//! Converts protobuf to JSON, as protojson does for etcd: fields have their names from the schema, integers
//! of 64 bits are strings, and fields that are zero are left out.
//!
//! A response may be gigabytes long, most of it stored in the key space. So the JSON is written incrementally, as
//! the pieces of the protobuf message arrive.

use std::collections::{BTreeMap, VecDeque};
use std::io::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use etchd_protocol::session::{JsonMessage, ResponsePiece};
use etchd_protocol::wire::protobuf::{BYTES, FieldReader, packed_varints};
use etchd_state::api::schema::{Schema, SchemaField};

/// The longest field header: the tag, and a varint value or length.
const FIELD_HEAD_BYTES_MAX: usize = 5 + 10;

/// Converts a message to JSON. etchd encoded the message, so its fields are in order, and the elements of a list
/// are adjacent.
#[derive(Clone, Debug)]
pub(super) struct MessageToJson {
    schema: &'static Schema,
    input: PieceInput,
    has_begun: bool,
    /// The messages that are being written, the innermost last.
    open: Vec<MessageCursor>,
    /// The `bytes` field of the innermost message that is being written.
    value: Option<BytesValue>,
}

#[derive(Clone, Debug)]
struct MessageCursor {
    fields: &'static BTreeMap<u32, SchemaField>,
    /// The number of its bytes that were not read yet, without those of inner messages that are being
    /// written.
    left: usize,
    /// The number of the last field.
    last: Option<u32>,
    /// True if the last field is a list, which may have more elements.
    is_list: bool,
}

/// The value of a `bytes` field. Base64 is written for three bytes at a time, and up to two are kept for the
/// next step.
#[derive(Clone, Debug, Default)]
struct BytesValue {
    left: usize,
    kept: [u8; 3],
    kept_len: usize,
}

/// The pieces that were not completely read.
#[derive(Clone, Debug, Default)]
struct PieceInput {
    pieces: VecDeque<ResponsePiece>,
    /// The number of bytes of the first piece that were read.
    read: usize,
    unread: usize,
}

impl MessageToJson {
    /// Prepares to write a message of the type `name` with `length` bytes, which follow through
    /// [`JsonMessage::append`]. Without a type, the message has no fields.
    pub(super) fn new(schema: &'static Schema, name: Option<&str>, length: usize) -> MessageToJson {
        static NO_FIELDS: BTreeMap<u32, SchemaField> = BTreeMap::new();
        let (fields, left) = name.map_or((&NO_FIELDS, 0), |name| (&schema.messages[name], length));
        let open = vec![MessageCursor::new(fields, left)];
        MessageToJson { schema, input: PieceInput::default(), has_begun: false, open, value: None }
    }

    /// Writes the next field, or about `space` bytes of a long one. Returns false if nothing can be written until
    /// more of the message arrives.
    fn step(&mut self, space: usize, out: &mut Vec<u8>) -> bool {
        if let Some(value) = &mut self.value {
            let has_moved = value.write(&mut self.input, space, out);
            if value.is_over() {
                self.value = None;
            }
            return has_moved;
        }
        let Some(message) = self.open.last_mut() else { return false };
        if message.left == 0 {
            out.extend_from_slice(if message.is_list { b"]}" } else { b"}" });
            self.open.pop();
            return true;
        }
        let head_max = message.left.min(FIELD_HEAD_BYTES_MAX);
        if self.input.unread < head_max {
            return false;
        }
        let mut buffer = [0; FIELD_HEAD_BYTES_MAX];
        let mut head = FieldReader::new(self.input.peek(&mut buffer[..head_max]));
        let mut varint = || head.varint().expect("our own messages can be read");
        // `number` is the value of a varint field, or the length of any other field.
        let (key, number) = (varint(), varint());
        let head_len = head_max - head.left();
        let field = &message.fields[&((key >> 3) as u32)];
        if key & 7 != u64::from(BYTES) {
            self.input.skip(head_len);
            message.left -= head_len;
            message.begin_field((key >> 3) as u32, field, out);
            write_scalar(self.schema, field, number, out);
            return true;
        }
        let length = usize::try_from(number).expect("a length");
        let is_bytes = field.kind == "bytes";
        let inner = if is_bytes { None } else { self.schema.messages.get(&field.kind) };
        // Strings and lists of numbers are short, and are written at once.
        let is_whole = inner.is_none() && !is_bytes;
        if is_whole && self.input.unread < head_len + length {
            return false;
        }
        self.input.skip(head_len);
        message.left -= head_len + length;
        message.begin_field((key >> 3) as u32, field, out);
        if let Some(fields) = inner {
            out.push(b'{');
            self.open.push(MessageCursor::new(fields, length));
        } else if is_whole {
            let mut bytes = vec![0; length];
            self.input.peek(&mut bytes);
            self.input.skip(length);
            write_string_or_packed(self.schema, field, &bytes, out);
        } else {
            out.push(b'"');
            self.value = Some(BytesValue { left: length, ..BytesValue::default() });
        }
        true
    }
}

impl JsonMessage for MessageToJson {
    /// Adds the next pieces of the protobuf message to the input.
    fn append(&mut self, pieces: Vec<ResponsePiece>) {
        let pieces = pieces.into_iter().filter(|piece| !piece.is_empty());
        self.input.pieces.extend(pieces.inspect(|piece| self.input.unread += piece.len()));
    }

    /// Appends about `bytes_max` bytes of JSON, as far as the input allows. Returns true once the message is complete.
    fn write(&mut self, bytes_max: usize, out: &mut Vec<u8>) -> bool {
        if !std::mem::replace(&mut self.has_begun, true) {
            out.push(b'{');
        }
        let end = out.len().saturating_add(bytes_max);
        while out.len() < end && self.step(end - out.len(), out) {}
        self.open.is_empty()
    }

    /// The bytes of protobuf input that have not been converted to JSON yet.
    fn unwritten(&self) -> usize {
        self.input.unread
    }

    /// The memory of the unconverted pieces, excluding shared memory that they point into.
    fn held_bytes(&self) -> usize {
        let own = |piece: &ResponsePiece| match piece {
            ResponsePiece::Bytes(bytes) => bytes.len(),
            ResponsePiece::Shared(..) => 0,
        };
        self.input.pieces.iter().map(|piece| size_of::<ResponsePiece>() + own(piece)).sum()
    }

    /// The protobuf pieces that have not been fully converted to JSON yet.
    fn unconverted_pieces_mut(&mut self) -> &mut [ResponsePiece] {
        self.input.pieces.make_contiguous()
    }

    fn duplicate(&self) -> Box<dyn JsonMessage> {
        Box::new(self.clone())
    }
}

impl MessageCursor {
    /// A cursor at the start of a message that has these fields and is `left` bytes long.
    fn new(fields: &'static BTreeMap<u32, SchemaField>, left: usize) -> MessageCursor {
        MessageCursor { fields, left, last: None, is_list: false }
    }

    /// Appends the JSON that precedes a field's value: separators and, except within a list, the field's name.
    fn begin_field(&mut self, number: u32, field: &SchemaField, out: &mut Vec<u8>) {
        if self.last == Some(number) && self.is_list {
            out.push(b',');
            return;
        }
        if self.is_list {
            out.push(b']');
        }
        if self.last.is_some() {
            out.push(b',');
        }
        self.last = Some(number);
        self.is_list = field.repeated;
        write_string(&field.name, out);
        out.push(b':');
        if self.is_list {
            out.push(b'[');
        }
    }
}

impl BytesValue {
    /// Appends about `space` bytes of base64, and the closing quote at the end. Returns false if it has to wait for
    /// more input.
    fn write(&mut self, input: &mut PieceInput, space: usize, out: &mut Vec<u8>) -> bool {
        let mut bytes = input.first();
        bytes = &bytes[..bytes.len().min(self.left).min(space.div_ceil(4) * 3)];
        if bytes.is_empty() && self.left > 0 {
            return false;
        }
        let length = bytes.len();
        self.left -= length;
        while self.kept_len > 0 && self.kept_len < 3 && !bytes.is_empty() {
            self.keep(&bytes[..1]);
            bytes = &bytes[1..];
        }
        if self.kept_len == 3 {
            write_base64(&self.kept, out);
            self.kept_len = 0;
        }
        let (whole, rest) = bytes.split_at(bytes.len() / 3 * 3);
        write_base64(whole, out);
        self.keep(rest);
        if self.left == 0 {
            write_base64(&self.kept[..self.kept_len], out);
            out.push(b'"');
        }
        input.skip(length);
        true
    }

    /// Saves bytes that do not fill a base64 group of three yet.
    fn keep(&mut self, bytes: &[u8]) {
        self.kept[self.kept_len..self.kept_len + bytes.len()].copy_from_slice(bytes);
        self.kept_len += bytes.len();
    }

    /// True once the whole value has been written.
    fn is_over(&self) -> bool {
        self.left == 0
    }
}

impl PieceInput {
    /// The unread bytes of the first piece.
    fn first(&self) -> &[u8] {
        self.pieces.front().map_or(&[], |piece| &piece.as_slice()[self.read..])
    }

    /// Copies the next bytes, which must have arrived, and does not count them as read.
    fn peek<'a>(&self, out: &'a mut [u8]) -> &'a [u8] {
        let (mut skipped, mut filled) = (self.read, 0);
        for piece in &self.pieces {
            let bytes = &piece.as_slice()[skipped..];
            let length = bytes.len().min(out.len() - filled);
            out[filled..filled + length].copy_from_slice(&bytes[..length]);
            skipped = 0;
            filled += length;
            if filled == out.len() {
                break;
            }
        }
        out
    }

    /// Marks `bytes` bytes as read, and drops the pieces that are used up.
    fn skip(&mut self, mut bytes: usize) {
        self.unread -= bytes;
        while bytes > 0 {
            let length = self.first().len().min(bytes);
            self.read += length;
            bytes -= length;
            if self.first().is_empty() {
                self.pieces.pop_front();
                self.read = 0;
            }
        }
    }
}

/// Appends a number, a boolean or an enum value.
fn write_scalar(schema: &Schema, field: &SchemaField, number: u64, out: &mut Vec<u8>) {
    let written = match field.kind.as_str() {
        "int64" => write!(out, "\"{}\"", number.cast_signed()),
        "uint64" => write!(out, "\"{number}\""),
        "uint32" => write!(out, "{number}"),
        "bool" => write!(out, "{}", number != 0),
        kind => {
            let number = number.cast_signed();
            match schema.enums[kind].iter().find(|(_, value)| i64::from(*value) == number) {
                Some((name, _)) => write!(out, "\"{name}\""),
                None => write!(out, "{number}"),
            }
        }
    };
    written.expect("memory takes all");
}

/// Appends a string, or the numbers of a packed list.
fn write_string_or_packed(schema: &Schema, field: &SchemaField, bytes: &[u8], out: &mut Vec<u8>) {
    if field.kind == "string" {
        write_string(&String::from_utf8_lossy(bytes), out);
        return;
    }
    let mut is_first = true;
    packed_varints(bytes, |number| {
        if !std::mem::take(&mut is_first) {
            out.push(b',');
        }
        write_scalar(schema, field, number, out);
    })
    .expect("our own messages can be read");
}

/// Appends a string in quotes.
pub(super) fn write_string(text: &str, out: &mut Vec<u8>) {
    serde_json::to_writer(out, text).expect("memory takes all");
}

fn write_base64(bytes: &[u8], out: &mut Vec<u8>) {
    let begin = out.len();
    out.resize(begin + bytes.len().div_ceil(3) * 4, 0);
    STANDARD.encode_slice(bytes, &mut out[begin..]).expect("it has the length that base64 takes");
}
