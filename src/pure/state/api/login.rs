//! The messages of a login (Authenticate), as a client writes and reads them.

use etchd_protocol::wire::protobuf::{DecodeError, FieldReader, FieldValue, put_bytes_field};

/// Encodes an AuthenticateRequest.
pub fn encode_login_request(user: &str, password: &str) -> Vec<u8> {
    let mut request = Vec::new();
    put_bytes_field(&mut request, 1, user.as_bytes());
    put_bytes_field(&mut request, 2, password.as_bytes());
    request
}

/// Reads the token of an AuthenticateResponse.
///
/// # Errors
/// The response cannot be decoded.
pub fn read_token(response: &[u8]) -> Result<String, DecodeError> {
    let (mut token, mut fields) = (String::new(), FieldReader::new(response));
    while let Some(field) = fields.next()? {
        if let (2, FieldValue::Bytes(text)) = (field.number, field.value) {
            token = String::from_utf8_lossy(text).into_owned();
        }
    }
    Ok(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages() {
        assert_eq!(encode_login_request("me", "x"), b"\x0a\x02me\x12\x01x");
        assert_eq!(read_token(b"\x0a\x00\x12\x03abc"), Ok("abc".to_owned()));
        assert!(read_token(b"\x0a\x00\x12\x04abc").is_err());
    }
}
