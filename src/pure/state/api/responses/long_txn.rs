//! Incremental encoding of a transaction response that lists many records.
//!
//! A single transaction may list the whole key space many times. A message is prefixed with its length, so the
//! response is first measured in slices. It is then encoded only as fast as the client reads it.

use std::collections::VecDeque;

use super::txn::{RangeResponse, ResponseOp, TxnResponse, ValueInclusion, measure, write_op_head};
use super::{BodyBuilder, BodyPiece, RequiredRecords, StoredKv, UnsentPieces};
use crate::api::codec::WriteField;
use etchd_stdx::limits::response::BYTES_PER_UNIT;
use etchd_stdx::work::WorkBudget;
use etchd_store::mvcc::RecordRef;

/// How many records ahead to prefetch. Records are stored in revision order, so those of a list are scattered.
const PREFETCH_DISTANCE: usize = 8;
/// The bytes to prefetch per record. The CPU's own prefetcher handles the rest of a longer one.
const PREFETCH_BYTES_MAX: usize = 512;
/// The bytes that usually cover a record's key and revisions.
const PREFETCH_BYTES_KEYS_ONLY: usize = 128;
/// Records whose lengths can be added up for one unit of work.
const MEASURED_PER_UNIT: usize = 32;
/// Approximate bytes of a range's header, its list, and the encoded part before it.
const RANGE_BYTES: usize = 512;

/// A long transaction response. Call [`LongTxn::measure`] until it returns the length, and then [`LongTxn::fill`]
/// until it returns true.
pub struct LongTxn<R = RecordRef> {
    /// The response. The records of its ranges were moved to `lists`.
    response: TxnResponse<R>,
    /// The records of each range, in the order in which the message contains them.
    lists: VecDeque<LongList<R>>,
    /// The number of lists that were measured.
    measured: usize,
    /// The parts of the message between the lists. It is empty until everything was measured.
    between: VecDeque<UnsentPieces<R>>,
}

/// The records of a long range, which are measured first and then encoded incrementally.
pub struct LongList<R = RecordRef> {
    /// The response to the range, without its records.
    pub range: RangeResponse<R>,
    records: std::vec::IntoIter<R>,
    /// The number of records that were measured.
    measured: usize,
    /// The bytes of the measured records in the message.
    pub bytes: usize,
}

/// Prefetches the first `bytes` of the record that is `PREFETCH_DISTANCE` after index `place`.
#[inline]
fn prefetch<R: StoredKv>(records: &[R], place: usize, bytes: usize) {
    if let Some(later) = records.get(place + PREFETCH_DISTANCE).and_then(R::record) {
        later.prefetch(bytes);
    }
}

impl<R: StoredKv> LongList<R> {
    /// Moves the records out of `range`, and keeps a copy of its other fields.
    pub fn new(range: &mut RangeResponse<R>) -> LongList<R> {
        let records = std::mem::take(&mut range.records).into_iter();
        LongList { range: range.clone(), records, measured: 0, bytes: 0 }
    }

    /// The records that were not written yet. The caller may swap in copies, to release the store's memory.
    pub fn records_mut(&mut self) -> &mut [R] {
        self.records.as_mut_slice()
    }

    /// Adds the encoded sizes of further records to `self.bytes`. Returns true once all are counted, and false if the
    /// work budget ran out first.
    pub fn measure(&mut self, work: &mut WorkBudget) -> bool {
        // A record reference stores the record's length, but not its value's.
        let per_unit = if self.range.values == ValueInclusion::Included { MEASURED_PER_UNIT } else { 1 };
        for records in self.records.as_slice()[self.measured..].chunks(per_unit) {
            if work.is_spent() {
                return false;
            }
            work.charge(1);
            if self.range.values == ValueInclusion::Omitted {
                prefetch(self.records.as_slice(), self.measured, PREFETCH_BYTES_KEYS_ONLY);
            }
            self.bytes += records.iter().map(|record| self.range.record_field_len(record)).sum::<usize>();
            self.measured += records.len();
        }
        true
    }

    /// Appends records to `body` until it has about `bytes_max` bytes. Returns true if no record is left. Stops early
    /// if the work budget is spent or a record must first be read from disk.
    pub fn fill(
        &mut self,
        body: &mut BodyBuilder<R>,
        bytes_max: usize,
        required: &mut RequiredRecords,
        work: &mut WorkBudget,
    ) -> bool {
        let (records, mut done) = (self.records.as_slice(), 0);
        let prefetch_bytes = if self.range.values == ValueInclusion::Included {
            PREFETCH_BYTES_MAX
        } else {
            PREFETCH_BYTES_KEYS_ONLY
        };
        let mut before = body.message_len();
        let is_over = loop {
            if before >= bytes_max || work.is_spent() {
                break false;
            }
            let Some(record) = records.get(done) else { break true };
            let following = records[done..].iter().filter_map(R::record);
            if record.record().is_some_and(|next| !required.read(next, following, work)) {
                break false;
            }
            done += 1;
            prefetch(records, done, prefetch_bytes);
            self.range.encode_record(record, body);
            let bytes = std::mem::replace(&mut before, body.message_len());
            work.charge(1 + ((before - bytes) / BYTES_PER_UNIT) as u32);
        };
        // Dropping a record is an atomic operation, which inside the loop would stall on the preceding copy.
        self.records.by_ref().take(done).for_each(drop);
        is_over
    }
}

impl<R: StoredKv> LongTxn<R> {
    /// Takes a response, and separates its ranges' records from the rest so that they can be encoded incrementally.
    pub fn new(mut response: TxnResponse<R>) -> LongTxn<R> {
        let mut lists = VecDeque::new();
        take_lists(&mut response, &mut lists);
        LongTxn { response, lists, measured: 0, between: VecDeque::new() }
    }

    /// The approximate memory held by the ranges that have not been written yet.
    pub fn kept_bytes(&self) -> usize {
        self.lists.iter().map(|list| Self::range_bytes(list.records.len())).sum()
    }

    /// The approximate memory held by a range of `records` records, excluding the records in the store.
    pub fn range_bytes(records: usize) -> usize {
        RANGE_BYTES + records * size_of::<R>()
    }

    /// The unwritten parts of the response: the ranges' record lists, and the encoded bytes between those lists. After
    /// [`LongTxn::measure`], the two hold all of the response's records.
    pub fn parts_mut(&mut self) -> (&mut [LongList<R>], &mut [UnsentPieces<R>]) {
        (self.lists.make_contiguous(), self.between.make_contiguous())
    }

    /// Continues computing the encoded length. Returns it when done, or `None` if the work budget ran out first.
    pub fn measure(&mut self, work: &mut WorkBudget) -> Option<usize> {
        while let Some(list) = self.lists.get_mut(self.measured) {
            if !list.measure(work) {
                return None;
            }
            self.measured += 1;
        }
        let mut lists = self.lists.iter().map(|list| list.bytes);
        let mut lengths = Vec::new();
        let length =
            measure(&self.response, &mut lengths, &mut || lists.next().expect("each range has its list"));
        self.between = encode_parts_between_lists(&self.response, &mut lengths.into_iter())
            .into_iter()
            .map(UnsentPieces::new)
            .collect();
        self.response.responses.clear();
        Some(length)
    }

    /// Appends the next part of the message, until `body` has about `bytes_max` bytes. Returns true at the end of the
    /// message. Stops early if the work budget is spent or a record must first be read from disk.
    pub fn fill(
        &mut self,
        body: &mut BodyBuilder<R>,
        bytes_max: usize,
        required: &mut RequiredRecords,
        work: &mut WorkBudget,
    ) -> bool {
        loop {
            if self.between.front_mut().is_some_and(|between| !between.fill(body, bytes_max, required, work))
            {
                return false;
            }
            let Some(list) = self.lists.front_mut() else { return true };
            if !list.fill(body, bytes_max, required, work) {
                return false;
            }
            self.lists.pop_front();
            self.between.pop_front();
        }
    }
}

/// Moves the records of each range, including nested ones, to `lists` in message order.
fn take_lists<R: StoredKv>(txn: &mut TxnResponse<R>, lists: &mut VecDeque<LongList<R>>) {
    for op in &mut txn.responses {
        match op {
            ResponseOp::Range(range) => lists.push_back(LongList::new(range)),
            ResponseOp::Txn(txn) => take_lists(txn, lists),
            ResponseOp::Put(_) | ResponseOp::DeleteRange(_) => {}
        }
    }
}

/// Encodes a response without its ranges' records, split at the positions where those belong: n ranges give n + 1
/// parts. `lengths` are the operations' encoded lengths, from `measure`.
fn encode_parts_between_lists<R: StoredKv>(
    txn: &TxnResponse<R>,
    lengths: &mut dyn Iterator<Item = usize>,
) -> VecDeque<BodyBuilder<R>> {
    let (mut done, mut body) = (VecDeque::new(), BodyBuilder::new(0));
    txn.header.write(1, body.out());
    txn.succeeded.write(2, body.out());
    for op in &txn.responses {
        write_op_head(op, lengths.next().expect("measured"), &mut body);
        match op {
            ResponseOp::Range(range) => {
                range.encode_head(&mut body);
                done.push_back(std::mem::replace(&mut body, BodyBuilder::new(0)));
                range.encode_tail(&mut body);
            }
            ResponseOp::Put(put) => put.encode(&mut body),
            ResponseOp::DeleteRange(delete) => delete.encode(&mut body),
            ResponseOp::Txn(txn) => {
                // The nested response's first part continues the current part, and its last part stays open.
                let mut inner = encode_parts_between_lists(txn, lengths);
                append(&mut body, inner.pop_front().expect("there is an end"));
                if let Some(last) = inner.pop_back() {
                    done.push_back(std::mem::replace(&mut body, last));
                    done.append(&mut inner);
                }
            }
        }
    }
    done.push_back(body);
    done
}

fn append<R: StoredKv>(body: &mut BodyBuilder<R>, more: BodyBuilder<R>) {
    for piece in more.finish().0 {
        match piece {
            BodyPiece::Bytes(bytes) => body.out().extend_from_slice(&bytes),
            BodyPiece::Record(record) => body.push_record(&record),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{DeleteRangeResponse, PutResponse, ResponseHeader, ValueInclusion};
    use super::*;
    use etchd_stdx::work::SliceStep;
    use etchd_store::mvcc::{KeyRange, RangeQuery, RangeWalk, Store};

    fn records(count: usize) -> Vec<RecordRef> {
        let mut store = Store::new(1);
        for key in 0..count {
            let value = vec![b'v'; if key % 50 == 7 { 9_000 } else { key % 300 }];
            store.put(format!("k{key:06}").as_bytes(), &value, key as i64 % 3);
        }
        let revision = store.end_txn();
        let mut walk = RangeWalk::new(RangeQuery::plain(KeyRange::From("k".into()), revision));
        let SliceStep::Done(found) = walk.step(&store.view(), &mut WorkBudget::new(u32::MAX)) else {
            panic!("there is work for all")
        };
        found.records
    }

    fn bytes(body: BodyBuilder) -> Vec<u8> {
        body.finish().0.iter().flat_map(|piece| piece.as_bytes().to_vec()).collect()
    }

    /// The message does not depend on the size of its parts, and is the same as when it is written at once.
    #[test]
    fn parts_make_the_same_message() {
        let range = |count, values| {
            let records = records(count);
            let header = Some(ResponseHeader::nested(7));
            ResponseOp::Range(RangeResponse {
                header,
                count: count as i64,
                records,
                values,
                more: count > 300,
            })
        };
        let header = ResponseHeader { cluster_id: 1, member_id: 2, revision: 7, raft_term: 3 };
        let put = PutResponse { header: ResponseHeader::nested(7), prev_kv: records(8).pop() };
        let delete =
            DeleteRangeResponse { header: ResponseHeader::nested(7), deleted: 3, prev_kvs: records(3) };
        let nested = TxnResponse {
            header: ResponseHeader::default(),
            succeeded: true,
            responses: vec![range(0, ValueInclusion::Included), range(400, ValueInclusion::Omitted)],
        };
        for responses in [
            vec![],
            vec![range(500, ValueInclusion::Included)],
            vec![
                range(20, ValueInclusion::Included),
                ResponseOp::Put(put),
                ResponseOp::Txn(nested),
                ResponseOp::DeleteRange(delete),
            ],
        ] {
            let response = TxnResponse { header, succeeded: true, responses };
            let mut whole = BodyBuilder::new(0);
            response.encode(&mut whole);
            let expected = bytes(whole);
            for (units, part) in [(1, 1), (7, 1_000), (u32::MAX, usize::MAX)] {
                let mut long = LongTxn::new(response.clone());
                let length = loop {
                    if let Some(length) = long.measure(&mut WorkBudget::new(units)) {
                        break length;
                    }
                };
                let mut written = Vec::new();
                loop {
                    let mut body = BodyBuilder::new(0);
                    let is_over = long.fill(
                        &mut body,
                        part,
                        &mut RequiredRecords::default(),
                        &mut WorkBudget::new(units),
                    );
                    assert!(
                        part > 1_000 || body.message_len() < part + 20_000,
                        "{} at once",
                        body.message_len()
                    );
                    written.extend(bytes(body));
                    if is_over {
                        break;
                    }
                }
                assert_eq!((length, written.len()), (expected.len(), expected.len()));
                assert!(written == expected, "in parts of {part}");
            }
        }
    }
}
