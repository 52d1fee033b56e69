//! The outgoing bytes of one connection.

use bytes::Bytes;

use etchd_stdx::limits::peers::WRITE_BYTES_MAX;
use etchd_stdx::time::Monotonic;

/// The bytes that still have to be written. The driver has one write at a time.
#[derive(Debug)]
pub(super) struct Output {
    /// The bytes from which the next writes are cut.
    current: Bytes,
    /// The bytes that follow `current`.
    waiting: Vec<u8>,
    /// Since when the driver has been writing or connecting.
    pub(super) busy_since: Option<Monotonic>,
    /// When the last write began.
    pub(super) written_at: Monotonic,
}

impl Output {
    /// Makes the output of a connection that is open.
    pub(super) fn open(now: Monotonic) -> Output {
        Output { current: Bytes::new(), waiting: Vec::new(), busy_since: None, written_at: now }
    }

    /// Makes the output of a connection that is being opened. `first` is sent once it is open.
    pub(super) fn dialling(now: Monotonic, first: Vec<u8>) -> Output {
        Output { current: Bytes::new(), waiting: first, busy_since: Some(now), written_at: now }
    }

    /// Returns the number of bytes that the driver has not taken yet.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.current.len() + self.waiting.len()
    }

    /// Returns the buffer to which new bytes are appended.
    pub(super) fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.waiting
    }

    /// Notes that the driver is ready for the next write.
    pub(super) fn handle_written(&mut self) {
        self.busy_since = None;
    }

    /// Returns the bytes of the next write.
    pub(super) fn poll(&mut self, now: Monotonic) -> Option<Bytes> {
        if self.busy_since.is_some() {
            return None;
        }
        if self.current.is_empty() {
            self.current = Bytes::from(std::mem::take(&mut self.waiting));
        }
        let bytes = self.current.split_to(self.current.len().min(WRITE_BYTES_MAX));
        if bytes.is_empty() {
            return None;
        }
        (self.busy_since, self.written_at) = (Some(now), now);
        Some(bytes)
    }
}
