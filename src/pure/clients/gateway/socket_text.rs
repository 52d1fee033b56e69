//! Finds the requests in the messages of a WebSocket.
//!
//! As in etcd, the messages form one text, with a line break after each. So a message may have several
//! requests, and a request may be split between any two of its tokens. Each byte is searched once for the end
//! of its request, however short the messages are.

use bytes::Bytes;

use super::read::is_enum_error;
use super::{check_lengths, take_message};
use etchd_protocol::session::{Code, SocketTextError, TextReader};
use etchd_state::api::rpcs::{Rpc, StreamingKind};

/// The text that a client has sent for one RPC.
#[derive(Debug)]
pub struct SocketText {
    rpc: Rpc,
    message_bytes_max: usize,
    text: Vec<u8>,
    /// The bytes of `text` already consumed as requests. `searched` is how far the search for the end of the next
    /// one has advanced.
    taken: usize,
    searched: usize,
    /// The number of brackets that are open at `searched`. No string is open there.
    depth: usize,
}

impl SocketText {
    /// A reader for requests of up to `message_bytes_max` bytes in protobuf.
    pub fn new(rpc: Rpc, message_bytes_max: usize) -> SocketText {
        SocketText { rpc, message_bytes_max, text: Vec::new(), taken: 0, searched: 0, depth: 0 }
    }

    /// Continues scanning for the end of the next JSON value. Returns true if the text is ready to parse, because
    /// the value is complete or is certainly invalid.
    fn scan_to_value_end(&mut self) -> bool {
        let mut is_in_string = false;
        while let Some(&byte) = self.text.get(self.searched) {
            self.searched += 1;
            match (byte, is_in_string) {
                (b'\\', true) => self.searched += 1,
                (b'"', true) => is_in_string = false,
                (_, true) | (b' ' | b'\t' | b'\r' | b'\n', false) => {}
                (b'{' | b'[', false) => self.depth += 1,
                (b'}' | b']', false) if self.depth > 0 => {
                    self.depth -= 1;
                    if self.depth == 0 {
                        return true;
                    }
                }
                (_, false) if self.depth == 0 => return true,
                (_, false) => is_in_string = byte == b'"',
            }
        }
        // A string can't contain the line break after a message.
        is_in_string
    }
}

impl TextReader for SocketText {
    /// Adds the text of one WebSocket message, followed by a line break.
    fn append(&mut self, text: Vec<u8>) {
        if self.text.is_empty() {
            self.text = text;
        } else {
            self.text.extend(text);
        }
        self.text.push(b'\n');
    }

    /// Consumes the next complete JSON request and returns it as protobuf. `None` if more text is needed.
    /// Blank text counts as an empty request, unless the RPC is a bidirectional stream.
    fn take(&mut self) -> Result<Option<Bytes>, SocketTextError> {
        if !self.scan_to_value_end() {
            let is_blank = self.depth == 0;
            // As over HTTP, an empty text stands for the empty request of an RPC that has only one.
            let is_request = is_blank
                && self.taken == 0
                && !self.text.is_empty()
                && self.rpc.row().kind != StreamingKind::Bidi;
            // Free the text that was consumed.
            if is_blank || self.taken > 0 {
                self.text = if is_blank { Vec::new() } else { self.text[self.taken..].to_vec() };
                self.taken = 0;
                self.searched = self.text.len();
            }
            return Ok(is_request.then(Bytes::new));
        }
        let mut rest = &self.text[self.taken..];
        let unreadable = |error: String| {
            if is_enum_error(&error) {
                SocketTextError::Rejected(Code::InvalidArgument, error)
            } else {
                SocketTextError::Invalid(error)
            }
        };
        let message = take_message(self.rpc, &mut rest).map_err(unreadable)?.unwrap_or_default();
        self.taken = self.searched.min(self.text.len());
        check_lengths(std::slice::from_ref(&message), self.message_bytes_max)
            .map_err(|(_, status)| SocketTextError::Rejected(Code::ResourceExhausted, status.text.into()))?;
        Ok(Some(message))
    }

    /// The bytes of text that have not been consumed as requests.
    fn unread(&self) -> usize {
        self.text.len() - self.taken
    }

    fn held_bytes(&self) -> usize {
        self.text.capacity()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The requests in these messages, as the lengths of their protobuf, and then the reason why no more are
    /// read.
    fn read(rpc: Rpc, messages: &[&str]) -> (Vec<usize>, Option<SocketTextError>) {
        let (mut reader, mut lengths) = (SocketText::new(rpc, 20), Vec::new());
        for message in messages {
            reader.append(message.as_bytes().to_vec());
            loop {
                match reader.take() {
                    Ok(Some(request)) => lengths.push(request.len()),
                    Ok(None) => break,
                    Err(why) => return (lengths, Some(why)),
                }
            }
        }
        assert_eq!(reader.held_bytes(), 0, "{messages:?}");
        (lengths, None)
    }

    /// A real etcd 3.7.4 finds the same requests.
    #[test]
    fn messages_form_one_text() {
        for (messages, lengths) in [
            (&[r#"{"ID":1}{"ID":300} {}"#][..], &[2, 3, 0][..]),
            (&["", "{", r#""ID""#, ":1} {", r#""ID":300"#, "}", " "], &[2, 3]),
            (&[r#"{"a":"}\"]","b":[{"#, r#"}],"ID":1}"#], &[2]),
        ] {
            assert_eq!(read(Rpc::LeaseKeepAlive, messages), (lengths.to_vec(), None), "{messages:?}");
        }
        for messages in [
            &[r#"{} {"I"#, r#"D":1}"#][..],
            &["{} 5", "{}"],
            &["{}]"],
            &[r#"{}{"ID":1"#, "2}"],
            &[r#"{}{"\"#],
        ] {
            let (lengths, why) = read(Rpc::LeaseKeepAlive, messages);
            assert!(
                lengths == [0] && matches!(why, Some(SocketTextError::Invalid(_))),
                "{messages:?}: {why:?}"
            );
        }
    }

    #[test]
    fn an_unknown_enum_name_fails_the_stream() {
        let (_, why) = read(Rpc::Watch, &[r#"{"create_request":{"filters":["NO_PUT"]}}"#]);
        assert!(matches!(why, Some(SocketTextError::Rejected(Code::InvalidArgument, _))), "{why:?}");
    }

    #[test]
    fn a_single_request_may_be_empty_but_not_too_long() {
        assert_eq!(read(Rpc::Range, &[""]), (vec![0], None));
        let long = format!(r#"{{"key":"{}"}}"#, "YWFh".repeat(7));
        let text = "grpc: received message larger than max (23 vs. 20)".to_owned();
        assert_eq!(
            read(Rpc::Range, &[&long]),
            (vec![], Some(SocketTextError::Rejected(Code::ResourceExhausted, text)))
        );
    }
}
