//! Assembles length-prefixed messages from the parts of a request's body.

/// Bytes before every message: a flag and the length.
pub const PREFIX_BYTES: usize = 5;

/// The five bytes that precede a gRPC message: the compressed flag and the length.
pub fn prefix(compressed: bool, message_bytes: usize) -> [u8; PREFIX_BYTES] {
    let length = u32::try_from(message_bytes).expect("messages stay below 4 GiB");
    let [a, b, c, d] = length.to_be_bytes();
    [u8::from(compressed), a, b, c, d]
}

/// The message's payload, if `body` is exactly one uncompressed, length-prefixed gRPC message.
#[inline]
pub fn only_message(body: &[u8]) -> Option<&[u8]> {
    let (&[flag, length @ ..], payload) = body.split_first_chunk::<PREFIX_BYTES>()?;
    (flag == 0 && u32::from_be_bytes(length) as usize == payload.len()).then_some(payload)
}

/// A complete message as it was received.
#[derive(Debug, PartialEq, Eq)]
pub struct FramedMessage {
    /// 0 for a plain message, 1 for a compressed one. Other values are errors.
    pub flag: u8,
    /// The payload.
    pub bytes: Box<[u8]>,
}

/// A prefix announced a message that is too long. The value is the announced length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLong(pub u32);

/// Assembles the messages of one stream. There may be tens of thousands of streams, so between messages it is only
/// the size of a pointer.
#[derive(Debug, Default)]
pub struct MessageAssembler {
    inside: Option<Box<UnfinishedMessage>>,
}

/// A message that is still incomplete.
#[derive(Debug, Default)]
struct UnfinishedMessage {
    prefix: [u8; PREFIX_BYTES],
    prefix_have: u8,
    /// The payload so far. The capacity stays below four times the bytes received, so a prefix alone allocates
    /// nothing.
    buffer: Vec<u8>,
}

impl MessageAssembler {
    /// Consumes bytes from the front of `input` up to the end of one message, and returns that message. If the input
    /// ends first, buffers it and returns `None`. Fails if the message is longer than `bytes_max`.
    pub fn feed(&mut self, input: &mut &[u8], bytes_max: usize) -> Result<Option<FramedMessage>, TooLong> {
        if self.inside.is_none() {
            // Most messages arrive in one part.
            if let Some((&prefix, rest)) = input.split_first_chunk::<PREFIX_BYTES>() {
                let length = length_of(prefix, bytes_max)?;
                if let Some((message, rest)) = rest.split_at_checked(length) {
                    *input = rest;
                    return Ok(Some(FramedMessage { flag: prefix[0], bytes: message.into() }));
                }
            }
            if input.is_empty() {
                return Ok(None);
            }
        }
        let framed = self.inside.get_or_insert_default().feed(input, bytes_max)?;
        if framed.is_some() {
            self.inside = None;
        }
        Ok(framed)
    }

    /// Bytes of memory that an incomplete message takes.
    pub fn kept_bytes(&self) -> usize {
        self.inside.as_ref().map_or(0, |message| message.buffer.capacity())
    }

    /// Bytes still missing from the current message; 0 while its length is unknown.
    pub fn missing_bytes(&self) -> usize {
        match &self.inside {
            Some(message) if usize::from(message.prefix_have) == PREFIX_BYTES => {
                let [_, length @ ..] = message.prefix;
                (u32::from_be_bytes(length) as usize).saturating_sub(message.buffer.len())
            }
            Some(_) | None => 0,
        }
    }

    /// True if a message has begun and is incomplete.
    pub fn is_mid_message(&self) -> bool {
        self.inside.is_some()
    }
}

impl UnfinishedMessage {
    /// Consumes the rest of the prefix and payload from `input`. Returns the message once it is complete.
    fn feed(&mut self, input: &mut &[u8], bytes_max: usize) -> Result<Option<FramedMessage>, TooLong> {
        let have = usize::from(self.prefix_have);
        if have < PREFIX_BYTES {
            let count = (PREFIX_BYTES - have).min(input.len());
            let (head, rest) = input.split_at(count);
            self.prefix[have..have + count].copy_from_slice(head);
            self.prefix_have += count as u8;
            *input = rest;
            if have + count < PREFIX_BYTES {
                return Ok(None);
            }
        }
        let length = length_of(self.prefix, bytes_max)?;
        let count = (length - self.buffer.len()).min(input.len());
        let (part, rest) = input.split_at(count);
        *input = rest;
        if self.buffer.capacity() - self.buffer.len() < count {
            // Each reallocation may copy the buffer, so merge the last and largest one with the one before it.
            let doubled = (self.buffer.len() + count).next_power_of_two();
            let capacity = if 2 * doubled >= length { length } else { doubled };
            self.buffer.reserve_exact(capacity - self.buffer.len());
        }
        self.buffer.extend_from_slice(part);
        if self.buffer.len() < length {
            return Ok(None);
        }
        Ok(Some(FramedMessage {
            flag: self.prefix[0],
            bytes: std::mem::take(&mut self.buffer).into_boxed_slice(),
        }))
    }
}

/// The length in a prefix, or an error if it exceeds `bytes_max`.
fn length_of([_, length @ ..]: [u8; PREFIX_BYTES], bytes_max: usize) -> Result<usize, TooLong> {
    let length = u32::from_be_bytes(length);
    if length as usize > bytes_max { Err(TooLong(length)) } else { Ok(length as usize) }
}
