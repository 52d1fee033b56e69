//! Counts the memory that a connection holds for its client.
//!
//! Owns: the byte total and the limit for each purpose. Every layer of the connection, from the frame reader up to
//! the application, reports what it holds and releases.
//! Always true: each total equals the bytes currently held for its purpose. Charged memory is released when it is
//! freed.
//! Not here: what happens when a limit is reached (see `limits::account`).

use super::error::ClientLimit;
use etchd_stdx::limits::account::{REQUESTS_BYTES_MAX, RESPONSES_BYTES_MAX, UNFINISHED_BYTES_FREE};

/// Memory pressure from outside one connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryPressure {
    /// True if the member's sessions are over their combined limit, and this one is over its share.
    pub is_member_full: bool,
    /// The bytes by which all connections of the client together exceed `--client-max-bytes`.
    pub client_excess: usize,
}

impl MemoryPressure {
    /// The error text for a request that is rejected because of [`ClientLimit::ClientBytes`].
    pub const CLIENT_TEXT: &str =
        "etchd: the member is buffering too many bytes for this client (--client-max-bytes)";

    /// The memory limit, if any, that requires rejecting an incomplete request of `own` bytes. `unfinished` is the
    /// total of all incomplete requests on its connection. The per-client limit does not cap a single request, so it
    /// applies only if the client would exceed it even without this request.
    pub fn rejects(self, own: usize, unfinished: usize) -> Option<ClientLimit> {
        if self.is_member_full {
            return Some(ClientLimit::Memory);
        }
        (self.client_excess > own && unfinished > UNFINISHED_BYTES_FREE).then_some(ClientLimit::ClientBytes)
    }
}

/// The purposes for which memory is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryPurpose {
    /// Live streams.
    Streams,
    /// Incomplete messages and header blocks, input on streams whose requests are waiting, and metadata that the
    /// application has not taken yet.
    Messages,
    /// Headers of non-gRPC requests, and complete messages that wait for the end of their requests.
    Requests,
    /// Requests that wait to be handled, and input that arrived in the meantime.
    Events,
    /// Unsent responses, excluding data that is held elsewhere anyway.
    Responses,
    /// Memory that lives as long as a stream: watch events, whose producers have their own limits, and long
    /// metadata that the application has taken.
    Watches,
    /// Memory that long responses hold while they are being built.
    LongResponses,
    /// Requests that wait until long responses have released some memory.
    LongRequests,
}

const PURPOSES: usize = MemoryPurpose::LongRequests as usize + 1;

/// The account of one connection.
#[derive(Debug)]
pub struct MemoryAccount {
    bytes: [usize; PURPOSES],
    responses_bytes_max: usize,
}

impl Default for MemoryAccount {
    fn default() -> MemoryAccount {
        MemoryAccount::new(RESPONSES_BYTES_MAX)
    }
}

impl MemoryAccount {
    /// An empty account that allows `responses_bytes_max` bytes of unsent responses.
    pub fn new(responses_bytes_max: usize) -> MemoryAccount {
        MemoryAccount { bytes: [0; PURPOSES], responses_bytes_max }
    }

    /// Records that `bytes` more memory are in use for `purpose`.
    #[inline]
    pub fn charge(&mut self, purpose: MemoryPurpose, bytes: usize) {
        self.bytes[purpose as usize] += bytes;
    }

    /// Records that `bytes` of the memory charged for `purpose` were freed.
    #[inline]
    pub fn release(&mut self, purpose: MemoryPurpose, bytes: usize) {
        let held = &mut self.bytes[purpose as usize];
        *held = held.checked_sub(bytes).expect("what is released was charged");
    }

    /// Replaces a charge of `before` bytes with one of `after` bytes.
    #[inline]
    pub fn change(&mut self, purpose: MemoryPurpose, before: usize, after: usize) {
        self.release(purpose, before);
        self.charge(purpose, after);
    }

    /// The bytes of memory currently charged for `purpose`.
    pub fn held(&self, purpose: MemoryPurpose) -> usize {
        self.bytes[purpose as usize]
    }

    /// Bytes held for all purposes together.
    pub fn total(&self) -> usize {
        self.bytes.iter().sum()
    }

    /// Bytes of requests that the client has begun but not completed.
    pub fn unfinished(&self) -> usize {
        self.held(MemoryPurpose::Messages) + self.held(MemoryPurpose::Requests)
    }

    /// True while the memory charged for `purpose` is within its limit.
    pub fn has_space(&self, purpose: MemoryPurpose) -> bool {
        self.held(purpose) <= self.bytes_max(purpose)
    }

    /// The memory limit for `purpose`, or `usize::MAX` if this account does not limit it.
    pub fn bytes_max(&self, purpose: MemoryPurpose) -> usize {
        match purpose {
            // These are limited by the stream count, the connection window and the producers, respectively.
            MemoryPurpose::Streams | MemoryPurpose::Events | MemoryPurpose::Watches => usize::MAX,
            // Only the pressure of the shard and of the client limits these.
            MemoryPurpose::Messages => usize::MAX,
            MemoryPurpose::Requests => REQUESTS_BYTES_MAX,
            MemoryPurpose::Responses => self.responses_bytes_max,
            MemoryPurpose::LongResponses | MemoryPurpose::LongRequests => self.responses_bytes_max / 2,
        }
    }
}
