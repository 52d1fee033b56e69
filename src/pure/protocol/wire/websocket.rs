//! The frames of WebSocket (RFC 6455), as a server reads and writes them.

/// The types of frames.
pub mod kind {
    #![allow(missing_docs, reason = "the names of RFC 6455, section 5.2")]
    pub const CONTINUATION: u8 = 0;
    pub const TEXT: u8 = 1;
    pub const BINARY: u8 = 2;
    pub const CLOSE: u8 = 8;
    pub const PING: u8 = 9;
    pub const PONG: u8 = 10;
}

/// Normal closure.
pub const NORMAL: u16 = 1_000;
/// The peer violated the protocol.
pub const PROTOCOL_ERROR: u16 = 1_002;
/// A message exceeds the size limit.
pub const TOO_LONG: u16 = 1_009;
/// The server has no memory for a message now.
pub const TRY_AGAIN_LATER: u16 = 1_013;

/// The maximum payload of a control frame.
const CONTROL_BYTES_MAX: u64 = 125;

/// A frame of the client.
#[derive(Debug, PartialEq, Eq)]
pub struct SocketFrame {
    /// One of [`kind`].
    pub kind: u8,
    /// True if the message ends with this frame.
    pub is_last: bool,
    /// The payload without its mask.
    pub payload: Vec<u8>,
}

/// The code and reason for a close frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CloseReason(pub u16, pub &'static str);

/// Reads a frame from the front of `input`. Returns it with its encoded length, or `None` if it is incomplete.
///
/// # Errors
/// The frame breaks a rule, or it is a data frame whose payload is longer than `bytes_max`.
pub fn read_frame(input: &[u8], bytes_max: usize) -> Result<Option<(SocketFrame, usize)>, CloseReason> {
    let Some((&[first, second], rest)) = input.split_first_chunk::<2>() else { return Ok(None) };
    let (kind, is_last) = (first & 0x0f, first & 0x80 != 0);
    let is_control = kind & 0x08 != 0;
    let protocol = |text| Err(CloseReason(PROTOCOL_ERROR, text));
    if first & 0x70 != 0 {
        return protocol("a reserved bit is set");
    }
    if !matches!(kind, kind::CONTINUATION..=kind::BINARY | kind::CLOSE..=kind::PONG) {
        return protocol("bad opcode");
    }
    // Section 5.1: a client has to mask its frames.
    if second & 0x80 == 0 {
        return protocol("bad MASK");
    }
    let (length, rest) = match second & 0x7f {
        126 => {
            let Some((length, rest)) = rest.split_first_chunk() else { return Ok(None) };
            (u64::from(u16::from_be_bytes(*length)), rest)
        }
        127 => {
            let Some((length, rest)) = rest.split_first_chunk() else { return Ok(None) };
            (u64::from_be_bytes(*length), rest)
        }
        short => (u64::from(short), rest),
    };
    if is_control && !is_last {
        return protocol("FIN not set on control");
    }
    if is_control && length > CONTROL_BYTES_MAX {
        return protocol("len > 125 for control");
    }
    let Some(length) = usize::try_from(length).ok().filter(|length| is_control || *length <= bytes_max)
    else {
        return Err(CloseReason(TOO_LONG, "message too long"));
    };
    let Some((mask, rest)) = rest.split_first_chunk::<4>() else { return Ok(None) };
    let Some(masked) = rest.get(..length) else { return Ok(None) };
    let payload = masked.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask).collect();
    let used = input.len() - rest.len() + length;
    Ok(Some((SocketFrame { kind, is_last, payload }, used)))
}

/// Appends an unmasked server frame. `kind` is the opcode, and `is_last` sets the FIN bit.
pub fn write_frame(target: &mut Vec<u8>, kind: u8, is_last: bool, payload: &[u8]) {
    target.push(kind | u8::from(is_last) << 7);
    match payload.len() {
        short @ ..126 => target.push(short as u8),
        length => match u16::try_from(length) {
            Ok(length) => {
                target.push(126);
                target.extend_from_slice(&length.to_be_bytes());
            }
            Err(_) => {
                target.push(127);
                target.extend_from_slice(&(length as u64).to_be_bytes());
            }
        },
    }
    target.extend_from_slice(payload);
}

/// The payload of the close frame to send in response to one with this payload (section 5.5.1).
///
/// # Errors
/// The client's close code is not allowed on the wire.
pub fn close_reply_payload(payload: &[u8]) -> Result<&[u8], CloseReason> {
    let Some(code) = payload.first_chunk() else { return Ok(&[]) };
    match u16::from_be_bytes(*code) {
        1_000..=1_003 | 1_007..=1_013 | 3_000..=4_999 => Ok(code),
        _ => Err(CloseReason(PROTOCOL_ERROR, "bad close code")),
    }
}

/// A frame as a client sends it. `first` is its first byte, with the FIN bit and the opcode.
#[cfg(any(test, feature = "testing"))]
pub fn masked_frame(first: u8, payload: &[u8]) -> Vec<u8> {
    let mut frame = Vec::new();
    write_frame(&mut frame, first & 0x7f, first & 0x80 != 0, payload);
    frame[1] |= 0x80;
    let head = frame.len() - payload.len();
    let mask = [1, 2, 3, 255];
    frame[head..].iter_mut().zip(mask.iter().cycle()).for_each(|(byte, mask)| *byte ^= mask);
    frame.splice(head..head, mask);
    frame
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_read_when_they_are_complete() {
        for length in [0, 1, 125, 126, 65_535, 65_536] {
            let payload: Vec<u8> = (0..length).map(|nth| nth as u8).collect();
            let mut input = masked_frame(0x81, &payload);
            let whole = input.len();
            for part in [0, 1, 2, 5, whole - 1] {
                assert_eq!(read_frame(&input[..part], 65_536), Ok(None), "{part} of {whole}");
            }
            input.push(7);
            let expected = SocketFrame { kind: kind::TEXT, is_last: true, payload };
            assert_eq!(read_frame(&input, 65_536), Ok(Some((expected, whole))));
        }
    }

    /// A real etcd 3.7.4 ends the connection for the same reasons.
    #[test]
    fn faults_are_found_in_the_head() {
        let long = [0x82, 0xff, 0, 0, 0, 0, 0, 1, 0, 0];
        for (input, code, text) in [
            (&[0x81, 0x02][..], PROTOCOL_ERROR, "bad MASK"),
            (&[0xc1, 0x80], PROTOCOL_ERROR, "a reserved bit is set"),
            (&[0x83, 0x80], PROTOCOL_ERROR, "bad opcode"),
            (&[0x8b, 0x80], PROTOCOL_ERROR, "bad opcode"),
            (&[0x09, 0x80], PROTOCOL_ERROR, "FIN not set on control"),
            (&[0x89, 0xfe, 0, 126], PROTOCOL_ERROR, "len > 125 for control"),
            (&long, TOO_LONG, "message too long"),
            (&[0x82, 0xff, 255, 0, 0, 0, 0, 1, 0, 0], TOO_LONG, "message too long"),
        ] {
            assert_eq!(read_frame(input, 65_535), Err(CloseReason(code, text)), "{input:x?}");
        }
        assert_eq!(read_frame(&long, 65_536), Ok(None));
    }

    #[test]
    fn the_limit_of_a_message_does_not_apply_to_a_ping_within_it() {
        assert!(matches!(read_frame(&masked_frame(0x89, b"ping"), 1), Ok(Some(_))));
    }

    #[test]
    fn a_close_gets_a_response_with_its_code() {
        for (payload, response) in [(&b""[..], &b""[..]), (b"x", b""), (b"\x03\xe9away", b"\x03\xe9")] {
            assert_eq!(close_reply_payload(payload), Ok(response));
        }
        for code in [0_u16, 999, 1_005, 1_006, 1_015, 2_999, 5_000] {
            assert!(close_reply_payload(&code.to_be_bytes()).is_err(), "{code}");
        }
    }
}
