//! The rest of a message whose records may have to be fetched from their files before they are sent.

use super::{BodyBuilder, BodyPiece, StoredKv};
use etchd_stdx::limits::response::BYTES_PER_UNIT;
use etchd_stdx::work::WorkBudget;
use etchd_store::mvcc::{RecordRef, require_batch};

/// How many of a message's upcoming records have already been passed to `require_batch`.
#[derive(Debug, Default)]
pub struct RequiredRecords(usize);

impl RequiredRecords {
    /// Makes `next` readable, and returns true, unless that would block on the disk. In that case it schedules a fetch
    /// of `next` and some following records, and returns false. `all` yields `next` and the records after it.
    #[inline]
    pub(super) fn read<'a>(
        &mut self,
        next: &RecordRef,
        all: impl Iterator<Item = &'a RecordRef>,
        work: &mut WorkBudget,
    ) -> bool {
        if next.is_unread() {
            if self.0 == 0 {
                self.0 = require_batch(all, work);
            }
            if work.must_fetch() {
                return false;
            }
            next.check();
        }
        self.0 = self.0.saturating_sub(1);
        true
    }
}

/// The pieces of a message that were not passed on yet.
pub struct UnsentPieces<R = RecordRef>(std::vec::IntoIter<BodyPiece<R>>);

impl<R: StoredKv> UnsentPieces<R> {
    /// Finishes `body`, and treats all its pieces as unsent.
    pub fn new(body: BodyBuilder<R>) -> UnsentPieces<R> {
        UnsentPieces(body.finish().0.into_iter())
    }

    /// The approximate memory held by the pieces.
    pub fn kept_bytes(&self) -> usize {
        let owned =
            |piece: &BodyPiece<R>| if let BodyPiece::Bytes(bytes) = piece { bytes.capacity() } else { 0 };
        self.0.as_slice().iter().map(|piece| size_of::<BodyPiece<R>>() + owned(piece)).sum()
    }

    /// The pieces that were not written yet. The caller may swap in copies of records, to release the store's memory.
    pub fn pieces_mut(&mut self) -> &mut [BodyPiece<R>] {
        self.0.as_mut_slice()
    }

    /// Appends pieces until `body` has about `bytes_max` bytes. Returns true if no piece is left. Stops early if the
    /// work budget is spent or a record must first be read from disk.
    pub fn fill(
        &mut self,
        body: &mut BodyBuilder<R>,
        bytes_max: usize,
        required: &mut RequiredRecords,
        work: &mut WorkBudget,
    ) -> bool {
        while let all @ [next, ..] = self.0.as_slice() {
            match next {
                BodyPiece::Bytes(bytes) => body.out().extend_from_slice(bytes),
                BodyPiece::Record(_) if body.message_len() >= bytes_max || work.is_spent() => return false,
                BodyPiece::Record(record) => {
                    let records = all.iter().filter_map(BodyPiece::record);
                    if record.record().is_some_and(|next| !required.read(next, records, work)) {
                        return false;
                    }
                    body.push_record(record);
                    work.charge(1 + (record.kv_len() / BYTES_PER_UNIT) as u32);
                }
            }
            self.0.next();
        }
        true
    }
}
