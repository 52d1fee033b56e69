//! Limits how many long answers of one connection are made at once. Other requests wait for their turn.
//!
//! An answer with many records keeps a reference to each record until the client has read it, and a client
//! that reads nothing may request any number of such answers. etcd makes all of them. Here the answers of a
//! connection are made one after the other once they keep much memory, and requests that come meanwhile wait
//! without being decoded.
//!
//! Short answers are made at once, even if others wait.

use std::collections::VecDeque;

use etchd_protocol::session::{Account, MemoryPurpose};
use etchd_stdx::limits::account::LONG_RESPONSES_MAX;
use etchd_stdx::slab::Key;
use etchd_stdx::time::Monotonic;

/// A client that reads its answers gets additional memory for long answers: one byte for this many bytes
/// that it was sent in the last seconds. So a client that lists a gigabyte can have its other lists made
/// once a part of the gigabyte has left.
const READER_BONUS_DIVISOR: u64 = 8;
/// Bytes that a client gets in this way at most.
const READER_BONUS_BYTES_MAX: u64 = 64 << 20;

/// The number of bytes that a client may be sent without reading them, because the buffers of its socket hold
/// so much.
const SOCKET_BYTES: u64 = 8 << 20;

/// The long answers of one connection.
#[derive(Default)]
pub(crate) struct LongResponses {
    /// The sum of the weights of the answers that are being made.
    pub weight: u32,
    /// The last call whose answer the sequencer makes in one piece. The other requests wait for it until this
    /// time.
    pub alone: Option<(Key, Monotonic)>,
    /// Calls that wait for their turn, in the order in which they came. Some may have ended.
    pub waiting: VecDeque<Key>,
}

impl LongResponses {
    /// True while answers are being made. If nothing is sent then, this is not the client's fault.
    pub(crate) fn is_making(&self) -> bool {
        self.weight > 0
    }

    /// The time at which the other requests have waited long enough for such an answer.
    pub(crate) fn next_timeout(&self) -> Option<Monotonic> {
        self.alone.filter(|_| !self.waiting.is_empty()).map(|(_, until)| until)
    }

    /// True if another answer of this weight may be made for a client that was recently sent this many bytes.
    /// A client that reads may have more answers at once.
    pub(crate) fn has_space(&self, weight: u32, account: &Account, sent: u64) -> bool {
        self.weight + weight <= LONG_RESPONSES_MAX && has_space(account, sent)
    }
}

fn has_space(account: &Account, sent: u64) -> bool {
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
        let own = Account::default().bytes_max(MemoryPurpose::LongResponses);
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
            let mut account = Account::default();
            account.charge(MemoryPurpose::LongResponses, kept);
            assert_eq!(has_space(&account, sent), expected, "{kept} {sent}");
        }
    }
}
