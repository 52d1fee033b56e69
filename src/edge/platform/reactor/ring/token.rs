//! The 64 bits that the kernel passes from a submission to its completions.
//!
//! Owns: the layout: 8 bits for the operation and 56 for a number (the generation and slot of a connection,
//! or a count).
//! Takes and gives: plain values.
//! Always true: operations that exist at the same time have different tokens.
//! Not here: what happens at a completion.

use crate::io::ConnId;
use crate::reactor::host::IoOperation;
use etchd_stdx::slab::SlabKey;

/// Bits for the slot of a connection. The descriptors run out before the slots do.
const SLOT_BITS: u32 = 24;

/// An operation and its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct OperationToken {
    pub(super) operation: IoOperation,
    pub(super) number: u64,
}

impl OperationToken {
    /// Creates a token. `number` must fit in 56 bits, and distinguishes concurrent operations of the same kind.
    pub(super) fn of(operation: IoOperation, number: u64) -> OperationToken {
        assert!(number < 1 << 56);
        OperationToken { operation, number }
    }

    /// The token for an operation on `conn`. Its number packs the connection's generation and slot.
    pub(super) fn of_connection(operation: IoOperation, conn: ConnId) -> OperationToken {
        let (generation, slot) = (conn.0.to_u64() >> 32, conn.0.slot() as u64);
        assert!(slot < 1 << SLOT_BITS, "more connections than descriptors can be");
        OperationToken::of(operation, generation << SLOT_BITS | slot)
    }

    /// The connection that [`OperationToken::of_connection`] has packed into this token.
    pub(super) fn connection(self) -> ConnId {
        let (generation, slot) = (self.number >> SLOT_BITS, self.number & ((1 << SLOT_BITS) - 1));
        ConnId(SlabKey::from_u64(generation << 32 | slot))
    }

    pub(super) fn to_u64(self) -> u64 {
        (self.operation as u64) << 56 | self.number
    }

    pub(super) fn from_u64(token: u64) -> OperationToken {
        let operation = match token >> 56 {
            1 => IoOperation::Accept,
            2 => IoOperation::Receive,
            3 => IoOperation::Send,
            4 => IoOperation::Cancel,
            5 => IoOperation::LogWrite,
            6 => IoOperation::WakeRead,
            7 => IoOperation::WakeMessage,
            8 => IoOperation::MessageFailed,
            9 => IoOperation::LogSync,
            other => panic!("a completion of an operation that was never submitted: {other}"),
        };
        OperationToken { operation, number: token & ((1 << 56) - 1) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_comes_back_whole() {
        for key in [0, 1, 0x00ff_ffff, 0x7fff_ffff_0000_0000, 0x7fff_ffff_00ff_ffff, 5 << 32 | 77] {
            let conn = ConnId(SlabKey::from_u64(key));
            for operation in
                [IoOperation::Accept, IoOperation::Receive, IoOperation::Send, IoOperation::MessageFailed]
            {
                let token = OperationToken::from_u64(OperationToken::of_connection(operation, conn).to_u64());
                assert_eq!((token.operation, token.connection()), (operation, conn));
            }
        }
    }
}
