//! The record layer of one connection. It decrypts bytes from the socket, and encrypts data for it.
//!
//! It uses rustls's unbuffered interface. This keeps no buffers between two calls, so that a quiet connection
//! costs little, and it works in the buffer that the kernel has filled. That interface has two rules, and
//! panics if they are broken:
//!
//! - It remembers a partial handshake message by its offsets in the input. Every call, even one that only
//!   encrypts, has to pass the input that was not consumed yet.
//! - It must not process input after an error.

use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{
    ConnectionState, EncodeError, EncodeTlsData, EncryptError, InsufficientSizeError, UnbufferedStatus,
    WriteTraffic,
};
use rustls::{Error, InvalidMessage};

/// The largest number of bytes that a record adds to its content: the header, the content type or the
/// explicit nonce, and the tag.
const RECORD_OVERHEAD_BYTES: usize = 5 + 8 + 16;
/// The largest content of a record in bytes.
const RECORD_BYTES_MAX: usize = 16_384;
/// Bytes of input that may wait for the end of a handshake message. The message itself has at most 64 KiB,
/// but padding and empty fragments are unbounded. Beyond this the connection fails.
const PENDING_BYTES_MAX: usize = 128 << 10;

/// The result of processing received bytes.
#[derive(Debug, Default)]
pub(super) struct RecordOutcome {
    /// The number of bytes that were processed. The others have to be passed again, before the next ones.
    pub(super) used: usize,
    /// True if the client has sent close_notify.
    pub(super) is_over: bool,
    /// The reason why the connection has to be closed, after everything in `out` has been sent.
    pub(super) error: Option<Error>,
}

/// Lets rustls process as many TLS records of `input` as possible. Appends decrypted data to `plain`, and bytes that
/// have to be sent to `out`.
pub(super) fn run(
    connection: &mut UnbufferedServerConnection,
    input: &mut [u8],
    plain: &mut Vec<u8>,
    out: &mut Vec<u8>,
) -> RecordOutcome {
    let mut run = RecordOutcome::default();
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
            Err(error) => {
                run.error = Some(error);
                is_done = true;
            }
        }
        run.used += discard;
        if is_done {
            break;
        }
    }
    if run.error.is_some() {
        take_alert(connection, out);
    } else if !run.is_over && input.len() - run.used > PENDING_BYTES_MAX {
        run.error = Some(InvalidMessage::HandshakePayloadTooLarge.into());
    }
    if run.is_over || run.error.is_some() {
        run.used = input.len();
    }
    run
}

/// Appends the alert of a failed connection. rustls returns queued records before it processes any input.
fn take_alert(connection: &mut UnbufferedServerConnection, out: &mut Vec<u8>) {
    while connection.wants_write()
        && let Ok(ConnectionState::EncodeTlsData(mut data)) = connection.process_tls_records(&mut []).state
    {
        encode(&mut data, out);
    }
}

/// A connection after its handshake.
pub(super) struct EstablishedConnection {
    /// `None` after an error.
    connection: Option<Box<UnbufferedServerConnection>>,
    /// Unconsumed input: the fragments of a handshake message, and an incomplete record.
    pending: Vec<u8>,
}

impl EstablishedConnection {
    /// Wraps a connection whose handshake is complete. `pending` is the input that the handshake has not consumed.
    pub(super) fn new(
        connection: Box<UnbufferedServerConnection>,
        pending: Vec<u8>,
    ) -> EstablishedConnection {
        EstablishedConnection { connection: Some(connection), pending }
    }

    /// Decrypts records in place, as [`run`] does, and keeps the unconsumed input. Input after close_notify
    /// or an error is discarded.
    pub(super) fn receive(
        &mut self,
        bytes: &mut [u8],
        plain: &mut Vec<u8>,
        out: &mut Vec<u8>,
    ) -> RecordOutcome {
        // All plaintext was taken, so rustls stops wanting to read only after close_notify.
        let Some(connection) = self.connection.as_mut().filter(|connection| connection.wants_read()) else {
            return RecordOutcome::default();
        };
        let result;
        if self.pending.is_empty() {
            result = run(connection, bytes, plain, out);
            self.pending.extend_from_slice(&bytes[result.used..]);
        } else {
            self.pending.extend_from_slice(bytes);
            result = run(connection, &mut self.pending, plain, out);
            self.pending.drain(..result.used);
            if self.pending.is_empty() {
                self.pending = Vec::new();
            }
        }
        if result.error.is_some() {
            self.connection = None;
        }
        result
    }

    /// Appends close_notify, unless the connection has failed.
    pub(super) fn close(&mut self, out: &mut Vec<u8>) {
        if let Some(connection) = &mut self.connection {
            close(connection, &mut self.pending, out);
        }
    }

    /// Encrypts the pieces into as few records as possible. rustls needs a record's content in one slice, so
    /// content that spans several pieces is copied to `gathered`, which must be empty.
    ///
    /// # Errors
    /// The connection has failed or has exhausted its key, and has to be closed. The error holds the last
    /// records to send.
    pub(super) fn seal<'a>(
        &mut self,
        pieces: impl Iterator<Item = &'a [u8]> + Clone,
        gathered: &mut Vec<u8>,
    ) -> Result<Vec<u8>, Vec<u8>> {
        let Some(connection) = &mut self.connection else { return Err(Vec::new()) };
        let mut unsealed: usize = pieces.clone().map(<[u8]>::len).sum();
        let mut out =
            Vec::with_capacity(unsealed + unsealed.div_ceil(RECORD_BYTES_MAX) * RECORD_OVERHEAD_BYTES);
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
                    if seal_record(connection, &mut self.pending, content, &mut out).is_err() {
                        take_alert(connection, &mut out);
                        self.connection = None;
                        return Err(out);
                    }
                    gathered.clear();
                    unsealed -= record_bytes;
                }
            }
        }
        Ok(out)
    }
}

/// Encrypts `plain` as one record, and appends it to `out`. `pending` is the unconsumed input, which rustls needs in
/// every call. `out` grows one record at a time, so that the zeroed space is still in the CPU cache when it is filled.
fn seal_record(
    connection: &mut UnbufferedServerConnection,
    pending: &mut [u8],
    plain: &[u8],
    out: &mut Vec<u8>,
) -> Result<(), ()> {
    with_traffic_writer(connection, pending, out, |traffic, out| {
        let start = out.len();
        out.resize(start + plain.len() + RECORD_OVERHEAD_BYTES, 0);
        let sealed = loop {
            match traffic.encrypt(plain, &mut out[start..]) {
                // More space is needed if rustls also has a protocol message to send.
                Err(EncryptError::InsufficientSize(size)) => out.resize(start + size.required_size, 0),
                other => break other,
            }
        };
        out.truncate(start + *sealed.as_ref().unwrap_or(&0));
        sealed.map(drop).map_err(drop)
    })
}

/// Appends a close_notify alert to `out`. `pending` is the unconsumed input, which rustls needs in every call.
pub(super) fn close(connection: &mut UnbufferedServerConnection, pending: &mut [u8], out: &mut Vec<u8>) {
    // If the connection can no longer encrypt this message, it is closed without it.
    let _ = with_traffic_writer(connection, pending, out, |traffic, out| {
        append(out, |space| {
            traffic.queue_close_notify(space).map_err(|error| match error {
                EncryptError::InsufficientSize(size) => Some(size),
                EncryptError::EncryptExhausted => None,
            })
        });
        Ok(())
    });
}

type TrafficWriter<'a> = WriteTraffic<'a, ServerConnectionData>;

/// Appends queued protocol messages to `out`, and then calls `write` with rustls's writer for application data. Fails
/// if the connection can no longer encrypt. `pending` is the input that [`run`] left unconsumed; it holds no new
/// record, so nothing is consumed here.
fn with_traffic_writer(
    connection: &mut UnbufferedServerConnection,
    pending: &mut [u8],
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut TrafficWriter<'_>, &mut Vec<u8>) -> Result<(), ()>,
) -> Result<(), ()> {
    loop {
        match connection.process_tls_records(pending).state {
            Ok(ConnectionState::WriteTraffic(mut traffic)) => return write(&mut traffic, out),
            Ok(ConnectionState::EncodeTlsData(mut data)) => encode(&mut data, out),
            Ok(ConnectionState::TransmitTlsData(data)) => data.done(),
            Ok(ConnectionState::PeerClosed) => {}
            _ => return Err(()),
        }
    }
}

/// Appends a TLS protocol message, such as a handshake message or an alert.
fn encode(data: &mut EncodeTlsData<'_, ServerConnectionData>, out: &mut Vec<u8>) {
    append(out, |space| {
        data.encode(space).map_err(|error| match error {
            EncodeError::InsufficientSize(size) => Some(size),
            EncodeError::AlreadyEncoded => None,
        })
    });
}

/// Lets `write` fill new space at the end of `out`. It returns the number of bytes written, `Err(Some(size))` to be
/// called again with `size` bytes of space, or `Err(None)` if it has nothing to write.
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
