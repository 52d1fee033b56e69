//! The record layer of one connection. It decrypts bytes from the socket, and encrypts data for it.
//!
//! It uses rustls's unbuffered interface. This keeps no buffers between two calls, so that a quiet connection
//! costs little, and it works in the buffer that the kernel has filled.

use rustls::Error;
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, InsufficientSizeError, UnbufferedStatus,
    WriteTraffic,
};

/// The largest number of bytes that a record adds to its content: the header, the content type or the
/// explicit nonce, and the tag.
const RECORD_OVERHEAD_BYTES: usize = 5 + 8 + 16;
/// The largest content of a record in bytes.
const RECORD_BYTES_MAX: usize = 16_384;

/// The result of processing received bytes.
#[derive(Debug)]
pub(super) struct Run {
    /// The number of bytes that were processed. The others have to be passed again, before the next ones.
    pub(super) used: usize,
    /// True if the client has said that it sends nothing more.
    pub(super) is_over: bool,
    /// The reason why the connection has to be closed, after everything in `out` has been sent.
    pub(super) error: Option<Error>,
}

/// Lets rustls process as much of `input` as possible. Appends decrypted data to `plain`, and bytes that have
/// to be sent to `out`.
pub(super) fn run(
    connection: &mut UnbufferedServerConnection,
    input: &mut [u8],
    plain: &mut Vec<u8>,
    out: &mut Vec<u8>,
) -> Run {
    let mut run = Run { used: 0, is_over: false, error: None };
    loop {
        let UnbufferedStatus { mut discard, state, .. } =
            connection.process_tls_records(&mut input[run.used..]);
        let mut is_done = false;
        match state {
            Ok(ConnectionState::ReadTraffic(mut traffic)) => {
                while let Some(record) = traffic.next_record() {
                    match record {
                        Ok(record) => {
                            discard += record.discard;
                            plain.extend_from_slice(record.payload);
                        }
                        Err(error) => {
                            run.error = Some(error);
                            is_done = true;
                            break;
                        }
                    }
                }
            }
            Ok(ConnectionState::EncodeTlsData(mut data)) => encode(&mut data, out),
            Ok(ConnectionState::TransmitTlsData(data)) => data.done(),
            Ok(ConnectionState::PeerClosed) => run.is_over = true,
            // The server does not offer early data, so no other state can have any.
            Ok(_) => is_done = true,
            Err(error) if run.error.is_none() => {
                // Another call gives the alert that tells the client about the error.
                run.error = Some(error);
            }
            Err(_) => is_done = true,
        }
        run.used += discard;
        if is_done {
            return run;
        }
    }
}

/// Encrypts the pieces into as few records as possible. rustls wants the content of a record in one piece, so
/// one that spans several is put together in `gathered`, which has to be empty.
///
/// # Errors
/// The keys of the connection are used up, and it has to be closed.
pub(super) fn seal<'a>(
    connection: &mut UnbufferedServerConnection,
    pieces: impl Iterator<Item = &'a [u8]> + Clone,
    gathered: &mut Vec<u8>,
) -> Result<Vec<u8>, ()> {
    let mut unsealed: usize = pieces.clone().map(<[u8]>::len).sum();
    let mut out = Vec::with_capacity(unsealed + unsealed.div_ceil(RECORD_BYTES_MAX) * RECORD_OVERHEAD_BYTES);
    for mut piece in pieces {
        while !piece.is_empty() {
            let record_bytes = unsealed.min(RECORD_BYTES_MAX);
            let (mut content, rest) = piece.split_at(piece.len().min(record_bytes - gathered.len()));
            piece = rest;
            if content.len() < record_bytes {
                gathered.extend_from_slice(content);
                content = gathered;
            }
            if content.len() == record_bytes {
                seal_record(connection, content, &mut out)?;
                gathered.clear();
                unsealed -= record_bytes;
            }
        }
    }
    Ok(out)
}

/// Appends one record. Its room is cleared only now, so that it is still in the cache when it is filled.
fn seal_record(
    connection: &mut UnbufferedServerConnection,
    plain: &[u8],
    out: &mut Vec<u8>,
) -> Result<(), ()> {
    with_traffic(connection, out, |traffic, out| {
        let start = out.len();
        out.resize(start + plain.len() + RECORD_OVERHEAD_BYTES, 0);
        let sealed = loop {
            match traffic.encrypt(plain, &mut out[start..]) {
                // The space does not suffice if a message of TLS itself has to be sent too.
                Err(EncryptError::InsufficientSize(size)) => out.resize(start + size.required_size, 0),
                other => break other,
            }
        };
        out.truncate(start + *sealed.as_ref().unwrap_or(&0));
        sealed.map(drop).map_err(drop)
    })
}

/// Tells the client that nothing more will come.
pub(super) fn close(connection: &mut UnbufferedServerConnection, out: &mut Vec<u8>) {
    // If the connection can no longer encrypt this message, it is closed without it.
    let _ = with_traffic(connection, out, |traffic, out| {
        append(out, |room| {
            traffic.queue_close_notify(room).map_err(|error| match error {
                EncryptError::InsufficientSize(size) => Some(size),
                EncryptError::EncryptExhausted => None,
            })
        });
        Ok(())
    });
}

type Traffic<'a> = WriteTraffic<'a, ServerConnectionData>;

fn with_traffic(
    connection: &mut UnbufferedServerConnection,
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Traffic<'_>, &mut Vec<u8>) -> Result<(), ()>,
) -> Result<(), ()> {
    loop {
        match connection.process_tls_records(&mut []).state {
            Ok(ConnectionState::WriteTraffic(mut traffic)) => return write(&mut traffic, out),
            Ok(ConnectionState::EncodeTlsData(mut data)) => encode(&mut data, out),
            Ok(ConnectionState::TransmitTlsData(data)) => data.done(),
            Ok(ConnectionState::PeerClosed) => {}
            _ => return Err(()),
        }
    }
}

/// Appends a message of TLS itself.
fn encode(data: &mut EncodeTlsData<'_, ServerConnectionData>, out: &mut Vec<u8>) {
    append(out, |room| {
        data.encode(room).map_err(|error| match error {
            EncodeError::InsufficientSize(size) => Some(size),
            EncodeError::AlreadyEncoded => None,
        })
    });
}

/// Appends the output of `write`, which reports how much space it needs, or `None` if it has nothing to
/// write.
fn append(
    out: &mut Vec<u8>,
    mut write: impl FnMut(&mut [u8]) -> Result<usize, Option<InsufficientSizeError>>,
) {
    let start = out.len();
    let written = loop {
        match write(&mut out[start..]) {
            Ok(written) => break written,
            Err(Some(size)) => out.resize(start + size.required_size, 0),
            Err(None) => break 0,
        }
    };
    out.truncate(start + written);
}
