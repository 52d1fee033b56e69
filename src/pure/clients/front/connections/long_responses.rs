//! Limits how many long responses one connection builds concurrently. Further requests are queued.
//!
//! A response with many records holds a reference to each record until the client has read it, and a client that
//! reads nothing may request any number of such responses. etcd builds all of them. Here, once a connection's
//! responses hold much memory, they are built one at a time, and requests that arrive meanwhile wait without being
//! decoded.
//!
//! Short responses are built immediately, even while others wait.

use std::collections::VecDeque;

use etchd_protocol::session::{MemoryAccount, MemoryPurpose};
use etchd_stdx::limits::account::LONG_RESPONSES_MAX;
use etchd_stdx::slab::SlabKey;
use etchd_stdx::time::Monotonic;

/// A client that reads its responses earns extra budget for long ones: the bytes sent to it in the last few
/// seconds, divided by this. So a client that lists a gigabyte can get its other lists built once part of the
/// gigabyte is sent.
const READER_BONUS_DIVISOR: u64 = 8;
/// The maximum extra budget in bytes.
const READER_BONUS_BYTES_MAX: u64 = 64 << 20;

/// Bytes that socket buffers can absorb, so that sending them does not prove that the client reads.
const SOCKET_BYTES: u64 = 8 << 20;

/// The long responses of one connection.
#[derive(Default)]
pub(crate) struct LongResponses {
    /// The total weight of the responses being built.
    pub weight: u32,
    /// The latest call whose response the sequencer builds in one piece, and the deadline until which other
    /// requests wait for it.
    pub alone: Option<(SlabKey, Monotonic)>,
    /// Queued calls, in arrival order. Some may have ended.
    pub waiting: VecDeque<SlabKey>,
}

impl LongResponses {
    /// True while responses are being built. If nothing is sent meanwhile, the client is not stalled.
    pub(crate) fn is_building(&self) -> bool {
        self.weight > 0
    }

    /// When the queued requests stop waiting for the response that the sequencer is building, if there is one.
    pub(crate) fn next_timeout(&self) -> Option<Monotonic> {
        self.alone.filter(|_| !self.waiting.is_empty()).map(|(_, until)| until)
    }

    /// True if another response of this weight may be built. `sent` is the bytes recently sent to the client: a
    /// client that reads may have more responses in progress.
    pub(crate) fn has_space(&self, weight: u32, account: &MemoryAccount, sent: u64) -> bool {
        self.weight + weight <= LONG_RESPONSES_MAX && has_space(account, sent)
    }
}

/// True if the memory held for long responses is within the account's limit. The limit grows with `sent`, the bytes
/// recently sent to the client.
fn has_space(account: &MemoryAccount, sent: u64) -> bool {
    let earned = sent.saturating_sub(SOCKET_BYTES) / READER_BONUS_DIVISOR;
    let bytes_max = account
        .bytes_max(MemoryPurpose::LongResponses)
        .saturating_add(earned.min(READER_BONUS_BYTES_MAX) as usize);
    account.held(MemoryPurpose::LongResponses) <= bytes_max
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_that_read_may_have_more_responses_made() {
        let own = MemoryAccount::default().bytes_max(MemoryPurpose::LongResponses);
        let most = own + READER_BONUS_BYTES_MAX as usize;
        for (kept, sent, expected) in [
            (own, 0, true),
            (own + 1, 0, false),
            (own + 1, SOCKET_BYTES, false),
            (own + 1, SOCKET_BYTES + READER_BONUS_DIVISOR, true),
            (own + 2, SOCKET_BYTES + READER_BONUS_DIVISOR, false),
            (most, u64::MAX, true),
            (most + 1, u64::MAX, false),
        ] {
            let mut account = MemoryAccount::default();
            account.charge(MemoryPurpose::LongResponses, kept);
            assert_eq!(has_space(&account, sent), expected, "{kept} {sent}");
        }
    }
}
