//! Counts the memory that a connection holds for its client.
//!
//! Owns: the sums for each purpose, and their bounds. All parts of the connection, from the frame reader up
//! to the application, report what they hold and release.
//! Always true: each sum is what is held for its purpose at this moment. What was charged is released when it
//! is freed.
//! Not here: what happens when there is no room (see `limits::account`).

use super::error::Bound;
use etchd_stdx::limits::account::{REQUESTS_BYTES_MAX, RESPONSES_BYTES_MAX, UNFINISHED_BYTES_FREE};

/// How short memory is beyond one connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pressure {
    /// True if the shard's sessions together hold too much, and this one more than its share.
    pub is_shard_full: bool,
    /// The bytes by which all connections of the client together exceed `--client-max-bytes`.
    pub client_excess: usize,
}

impl Pressure {
    /// The text for a request that is refused because of [`Bound::ClientBytes`].
    pub const CLIENT_TEXT: &str =
        "etchd: the member is buffering too many bytes for this client (--client-max-bytes)";

    /// The bound that refuses an unfinished request which has just grown to `own` bytes, while all unfinished
    /// requests of its connection hold `unfinished`. The client's limit is none for a single request, so the
    /// others have to exceed it.
    pub fn rejects(self, own: usize, unfinished: usize) -> Option<Bound> {
        if self.is_shard_full {
            return Some(Bound::Memory);
        }
        (self.client_excess > own && unfinished > UNFINISHED_BYTES_FREE).then_some(Bound::ClientBytes)
    }
}

/// The purposes for which memory is held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryPurpose {
    /// Live streams.
    Streams,
    /// Incomplete messages and header blocks, input on streams whose requests wait, and metadata that the
    /// application has not taken yet.
    Messages,
    /// Heads of requests that are no gRPC, and complete messages that wait for the end of their requests.
    Requests,
    /// Requests that wait to be handled, and input that arrived in the meantime.
    Events,
    /// Answers that wait to be sent, without the parts that others hold anyway.
    Responses,
    /// What lasts as long as a stream: watch events, whose producers have bounds of their own, and long
    /// metadata that the application has taken.
    Watches,
    /// What long answers hold until they are made.
    LongResponses,
    /// Requests that wait until long answers have released some memory.
    LongRequests,
}

const PURPOSES: usize = MemoryPurpose::LongRequests as usize + 1;

/// The account of one connection.
#[derive(Debug)]
pub struct Account {
    bytes: [usize; PURPOSES],
    responses_bytes_max: usize,
}

impl Default for Account {
    fn default() -> Account {
        Account::new(RESPONSES_BYTES_MAX)
    }
}

impl Account {
    /// An empty account, with a bound for answers that replaces `RESPONSES_BYTES_MAX`.
    pub fn new(responses_bytes_max: usize) -> Account {
        Account { bytes: [0; PURPOSES], responses_bytes_max }
    }

    /// Adds bytes that are now held.
    #[inline]
    pub fn charge(&mut self, purpose: MemoryPurpose, bytes: usize) {
        self.bytes[purpose as usize] += bytes;
    }

    /// Subtracts bytes that are no longer held.
    #[inline]
    pub fn release(&mut self, purpose: MemoryPurpose, bytes: usize) {
        let held = &mut self.bytes[purpose as usize];
        *held = held.checked_sub(bytes).expect("what is released was charged");
    }

    /// Replaces the bytes that something held before by those that it holds now.
    #[inline]
    pub fn change(&mut self, purpose: MemoryPurpose, before: usize, after: usize) {
        self.release(purpose, before);
        self.charge(purpose, after);
    }

    /// Bytes that are held for a purpose.
    pub fn held(&self, purpose: MemoryPurpose) -> usize {
        self.bytes[purpose as usize]
    }

    /// Bytes that are held in all.
    pub fn total(&self) -> usize {
        self.bytes.iter().sum()
    }

    /// Bytes of requests that the client has begun but not completed.
    pub fn unfinished(&self) -> usize {
        self.held(MemoryPurpose::Messages) + self.held(MemoryPurpose::Requests)
    }

    /// True while more may be held for a purpose.
    pub fn has_space(&self, purpose: MemoryPurpose) -> bool {
        self.held(purpose) <= self.bytes_max(purpose)
    }

    /// Bytes that may be held for a purpose.
    pub fn bytes_max(&self, purpose: MemoryPurpose) -> usize {
        match purpose {
            // The number of streams, the window of the connection and the producers set the limits for these.
            MemoryPurpose::Streams | MemoryPurpose::Events | MemoryPurpose::Watches => usize::MAX,
            // Only the pressure of the shard and of the client limits these.
            MemoryPurpose::Messages => usize::MAX,
            MemoryPurpose::Requests => REQUESTS_BYTES_MAX,
            MemoryPurpose::Responses => self.responses_bytes_max,
            MemoryPurpose::LongResponses | MemoryPurpose::LongRequests => self.responses_bytes_max / 2,
        }
    }
}
