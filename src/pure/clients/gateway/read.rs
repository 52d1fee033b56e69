//! Converts JSON to protobuf like protojson. Fields have their names from the schema or the same in camel
//! case, integers are numbers or strings, and bytes are in either alphabet of base64. Unknown fields are
//! ignored. Enum names match in any case, and an unknown one is an error: the default value in its place would
//! make it a different request.

use std::borrow::Cow;

use base64::Engine;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};

use super::tokens::{JsonToken, JsonTokenKind, Tokenizer, integer};
use etchd_protocol::wire::protobuf::{
    BYTES, put_key, put_message_head, put_varint, sign_extended, varint_len,
};
use etchd_state::api::schema::{Schema, SchemaField};

/// True if this error of [`message`] is about the value of an enum.
pub(super) fn is_enum_error(error: &str) -> bool {
    error.contains("): invalid value for enum field ")
}

/// Converts a JSON value, whose syntax was checked, to a protobuf message of the type `name`.
///
/// # Errors
/// protojson's error message, with the position.
pub(super) fn message(schema: &Schema, name: &str, json: &[u8]) -> Result<Vec<u8>, String> {
    let mut reader = JsonReader { schema, tokens: Tokenizer::new(json), out: ProtobufOutput::default() };
    let first = reader.tokens.next()?;
    if !first.is(b'{') {
        return Err(reader.tokens.unexpected(&first));
    }
    // An explicit stack of the open messages, innermost last. There can be thousands, which would overflow the
    // thread's stack.
    let mut open = vec![OpenMessage::new(name)];
    while let Some(message) = open.last_mut() {
        let begun = match message.items {
            Some((number, field)) => reader.begin_list_item(message, number, field)?,
            None => reader.field(message)?,
        };
        match begun {
            NextInMessage::Inner(number, kind) => {
                let mark = reader.out.begin_message(number);
                open.push(OpenMessage { mark, ..OpenMessage::new(kind) });
            }
            NextInMessage::End => {
                let message = open.pop().expect("it was the last");
                if !open.is_empty() {
                    reader.out.end_message(message.mark);
                }
            }
            NextInMessage::Next => {}
        }
    }
    Ok(reader.out.finish())
}

/// A message that is being read.
struct OpenMessage<'s> {
    /// The type.
    name: &'s str,
    /// The numbers of the fields that were read.
    seen: Vec<u32>,
    /// True if a member of the `oneof` was read.
    has_union: bool,
    /// The field whose list of messages is being read.
    items: Option<(u32, &'s SchemaField)>,
    /// What [`ProtobufOutput::begin_message`] has returned.
    mark: usize,
}

impl<'s> OpenMessage<'s> {
    /// The state for reading a message of the type `name`.
    fn new(name: &'s str) -> OpenMessage<'s> {
        OpenMessage { name, seen: Vec::new(), has_union: false, items: None, mark: 0 }
    }
}

/// What follows in a message.
enum NextInMessage<'s> {
    /// A nested message starts, with this field number and type.
    Inner(u32, &'s str),
    /// A field or a list has ended.
    Next,
    /// The message has ended.
    End,
}

struct JsonReader<'s, 'j> {
    schema: &'s Schema,
    tokens: Tokenizer<'j>,
    out: ProtobufOutput,
}

impl<'s> JsonReader<'s, '_> {
    /// Reads the next field of a message, or the beginning of a field that contains messages. Unknown and null
    /// fields are skipped. A duplicate field or a second member of a `oneof` is an error.
    fn field(&mut self, message: &mut OpenMessage<'s>) -> Result<NextInMessage<'s>, String> {
        let token = self.tokens.next()?;
        let JsonTokenKind::Text(name) = &token.kind else { return Ok(NextInMessage::End) };
        let mut fields = self.schema.messages[message.name].iter();
        let Some((&number, field)) =
            fields.find(|(_, field)| *name == field.name || *name == to_camel_case(&field.name))
        else {
            self.tokens.skip_value()?;
            return Ok(NextInMessage::Next);
        };
        if message.seen.contains(&number) {
            return Err(self.tokens.error(token.at, &format!("duplicate field {}", token.source_text())));
        }
        message.seen.push(number);
        // Null has the same effect as a missing field.
        if self.tokens.peek() == b'n' {
            self.tokens.next()?;
            return Ok(NextInMessage::Next);
        }
        let is_message = self.schema.messages.contains_key(&field.kind);
        if field.repeated {
            let first = self.tokens.next()?;
            if !first.is(b'[') {
                return Err(self.tokens.unexpected(&first));
            }
            if is_message {
                message.items = Some((number, field));
                return Ok(NextInMessage::Next);
            }
            while self.tokens.peek() != b']' {
                self.scalar(number, field)?;
            }
            self.tokens.next()?;
            return Ok(NextInMessage::Next);
        }
        if let Some(union) = &field.union
            && std::mem::replace(&mut message.has_union, true)
        {
            let (field, message) = (token.source_text(), message.name);
            let text = format!("error parsing {field}, oneof {message}.{union} is already set");
            return Err(self.tokens.error(token.at, &text));
        }
        if is_message {
            return self.begin_nested(number, field);
        }
        self.scalar(number, field)?;
        Ok(NextInMessage::Next)
    }

    /// Reads the beginning of the next message in a list, or the end of the list.
    fn begin_list_item(
        &mut self,
        message: &mut OpenMessage<'s>,
        number: u32,
        field: &'s SchemaField,
    ) -> Result<NextInMessage<'s>, String> {
        if self.tokens.peek() != b']' {
            return self.begin_nested(number, field);
        }
        self.tokens.next()?;
        message.items = None;
        Ok(NextInMessage::Next)
    }

    /// Consumes the opening brace of a nested message.
    fn begin_nested(&mut self, number: u32, field: &'s SchemaField) -> Result<NextInMessage<'s>, String> {
        let first = self.tokens.next()?;
        if first.is(b'{') {
            Ok(NextInMessage::Inner(number, &field.kind))
        } else {
            Err(self.tokens.unexpected(&first))
        }
    }

    /// Converts a scalar value, or an element of a list of scalars, and writes it as the field `number`. Fails if
    /// the value does not fit the field's type.
    fn scalar(&mut self, number: u32, field: &SchemaField) -> Result<(), String> {
        let token = self.tokens.next()?;
        // Zero is written only where it differs from a missing field.
        let out = ScalarWriter {
            number,
            is_explicit: field.repeated || field.union.is_some(),
            out: &mut self.out.bytes,
        };
        let (kind, is_taken) = match (field.kind.as_str(), &token.kind) {
            ("string", JsonTokenKind::Text(text)) => {
                out.put_bytes(text.as_bytes());
                ("string", Some(()))
            }
            ("bytes", JsonTokenKind::Text(text)) => {
                ("bytes", decode_base64(text).map(|bytes| out.put_bytes(&bytes)))
            }
            ("bool", JsonTokenKind::Bool(value)) => {
                out.put(u64::from(*value));
                ("bool", Some(()))
            }
            ("int64", _) => ("int64", integer_of(&token).map(|value| out.put(sign_extended(value)))),
            ("uint64", _) => ("uint64", integer_of(&token).map(|value| out.put(value))),
            ("uint32", _) => ("uint32", integer_of::<u32>(&token).map(|value| out.put(value.into()))),
            (kind, found) => match (self.schema.enums.get(kind), found) {
                (Some(values), JsonTokenKind::Text(text)) => {
                    let found = values.iter().find(|(name, _)| name.eq_ignore_ascii_case(text));
                    ("enum", found.map(|(_, value)| out.put(sign_extended((*value).into()))))
                }
                (Some(_), JsonTokenKind::Number) => {
                    let value = integer(token.raw).and_then(|value| i32::try_from(value).ok());
                    ("enum", value.map(|value| out.put(sign_extended(value.into()))))
                }
                (Some(_), _) => ("enum", None),
                (None, _) => (kind, None),
            },
        };
        is_taken.ok_or_else(|| {
            let text = format!(
                "invalid value for {kind} field {}: {}",
                to_camel_case(&field.name),
                token.source_text()
            );
            self.tokens.error(token.at, &text)
        })
    }
}

/// Writes a value with the number of its field.
struct ScalarWriter<'a> {
    number: u32,
    /// True if the value is written even if it is zero or empty.
    is_explicit: bool,
    out: &'a mut Vec<u8>,
}

impl ScalarWriter<'_> {
    /// Writes a varint field. Zero is omitted unless `is_explicit` is set.
    fn put(self, value: u64) {
        if value != 0 || self.is_explicit {
            put_key(self.out, self.number, 0);
            put_varint(self.out, value);
        }
    }

    /// Writes a length-delimited field. An empty value is omitted unless `is_explicit` is set.
    fn put_bytes(self, bytes: &[u8]) {
        if !bytes.is_empty() || self.is_explicit {
            put_message_head(self.out, self.number, bytes.len());
            self.out.extend_from_slice(bytes);
        }
    }
}

/// A protobuf message being written. The length prefixes of nested messages are known only after their contents,
/// so they are inserted at the end.
#[derive(Default)]
struct ProtobufOutput {
    /// The message without these lengths.
    bytes: Vec<u8>,
    /// The offset and value of each length prefix, sorted by offset.
    lengths: Vec<(usize, usize)>,
    /// The encoded size of the length prefixes known so far.
    lengths_len: usize,
}

impl ProtobufOutput {
    /// Begins the message in the field with this number. Returns what [`ProtobufOutput::end_message`] needs.
    fn begin_message(&mut self, number: u32) -> usize {
        put_key(&mut self.bytes, number, BYTES);
        // Until the message ends, its entry holds the total length written before it.
        self.lengths.push((self.bytes.len(), self.bytes.len() + self.lengths_len));
        self.lengths.len() - 1
    }

    /// Records the length of the nested message for which [`ProtobufOutput::begin_message`] returned `mark`.
    fn end_message(&mut self, mark: usize) {
        let now = self.bytes.len() + self.lengths_len;
        let length = &mut self.lengths[mark].1;
        *length = now - *length;
        self.lengths_len += varint_len(*length as u64);
    }

    /// Inserts the length prefixes of the nested messages, and returns the complete message.
    fn finish(self) -> Vec<u8> {
        if self.lengths.is_empty() {
            return self.bytes;
        }
        let mut out = Vec::with_capacity(self.bytes.len() + self.lengths_len);
        let mut copied = 0;
        for (at, length) in self.lengths {
            out.extend_from_slice(&self.bytes[copied..at]);
            put_varint(&mut out, length as u64);
            copied = at;
        }
        out.extend_from_slice(&self.bytes[copied..]);
        out
    }
}

/// The name in camel case: a letter after an underscore becomes a capital.
fn to_camel_case(name: &str) -> Cow<'_, str> {
    if !name.contains('_') {
        return Cow::Borrowed(name);
    }
    let mut raises = false;
    let letters = name.chars().filter_map(|letter| {
        if letter == '_' {
            raises = true;
            return None;
        }
        Some(if std::mem::take(&mut raises) { letter.to_ascii_uppercase() } else { letter })
    });
    Cow::Owned(letters.collect())
}

/// The value of a number, or of a string that begins with one, if it fits the field's type.
fn integer_of<T: TryFrom<i128>>(token: &JsonToken<'_>) -> Option<T> {
    let value = match &token.kind {
        JsonTokenKind::Number => integer(token.raw),
        JsonTokenKind::Text(text) if text.trim().len() == text.len() => integer(text.as_bytes()),
        JsonTokenKind::Text(_) | JsonTokenKind::Null | JsonTokenKind::Bool(_) | JsonTokenKind::Bracket(_) => {
            None
        }
    };
    T::try_from(value?).ok()
}

/// Decodes base64 as Go does after protojson has chosen the alphabet and whether there is padding. Line
/// breaks are ignored, but count for this choice.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    const fn config(padding: DecodePaddingMode) -> GeneralPurposeConfig {
        GeneralPurposeConfig::new().with_decode_padding_mode(padding).with_decode_allow_trailing_bits(true)
    }
    const PADDED: GeneralPurposeConfig = config(DecodePaddingMode::RequireCanonical);
    const UNPADDED: GeneralPurposeConfig = config(DecodePaddingMode::RequireNone);
    static ENGINES: [GeneralPurpose; 4] = [
        GeneralPurpose::new(&STANDARD, PADDED),
        GeneralPurpose::new(&STANDARD, UNPADDED),
        GeneralPurpose::new(&URL_SAFE, PADDED),
        GeneralPurpose::new(&URL_SAFE, UNPADDED),
    ];
    let is_unpadded = !text.len().is_multiple_of(4);
    let has = |letter: u8| text.as_bytes().contains(&letter);
    let engine = &ENGINES[2 * usize::from(has(b'-') || has(b'_')) + usize::from(is_unpadded)];
    if has(b'\r') || has(b'\n') {
        return engine.decode(text.replace(['\r', '\n'], "")).ok();
    }
    engine.decode(text).ok()
}
