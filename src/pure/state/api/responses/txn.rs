//! Responses of the KV service, standalone and nested in a transaction response.

use super::{BodyBuilder, ResponseHeader, StoredKv};
use crate::api::codec::WriteField;
use etchd_protocol::wire::protobuf as pb;
use etchd_store::mvcc::RecordRef;

/// Whether the records of a range are sent with their values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueInclusion {
    /// The records are sent with all fields.
    Included,
    /// The request has `keys_only`, so all fields but the value are sent. etcd 3.7 also leaves out the lease.
    /// Like etcd 3.5 and 3.6, etchd sends it, because some clients use it to check whether a lock is held.
    Omitted,
}

impl ValueInclusion {
    /// Converts a request's `keys_only` flag.
    pub fn of(keys_only: bool) -> ValueInclusion {
        if keys_only { ValueInclusion::Omitted } else { ValueInclusion::Included }
    }
}

/// The response to Range.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct RangeResponse<R = RecordRef> {
    /// `None` only in the chunks of a RangeStream that are not the last one.
    pub header: Option<ResponseHeader>,
    /// The field `kvs`.
    pub records: Vec<R>,
    pub values: ValueInclusion,
    pub more: bool,
    pub count: i64,
}

/// The response to Put.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct PutResponse<R = RecordRef> {
    pub header: ResponseHeader,
    pub prev_kv: Option<R>,
}

/// The response to DeleteRange.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct DeleteRangeResponse<R = RecordRef> {
    pub header: ResponseHeader,
    pub deleted: i64,
    pub prev_kvs: Vec<R>,
}

/// The response to Txn.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the fields are etcd's own")]
pub struct TxnResponse<R = RecordRef> {
    /// The header; that of a nested transaction is empty ([`ResponseHeader::default`]).
    pub header: ResponseHeader,
    pub succeeded: bool,
    pub responses: Vec<ResponseOp<R>>,
}

/// One response inside a transaction response. The first three kinds have the header [`ResponseHeader::nested`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the names are etcd's own")]
pub enum ResponseOp<R = RecordRef> {
    Range(RangeResponse<R>),
    Put(PutResponse<R>),
    DeleteRange(DeleteRangeResponse<R>),
    Txn(TxnResponse<R>),
}

impl<R: StoredKv> RangeResponse<R> {
    /// Bytes of the encoded message.
    pub fn encoded_len(&self) -> usize {
        let header = self.header.map_or(0, |header| header.field_len(1));
        let records = self.records.iter().map(|record| self.record_field_len(record));
        header + records.sum::<usize>() + self.more.field_len(3) + self.count.field_len(4)
    }

    /// Appends the encoded message.
    pub fn encode(&self, body: &mut BodyBuilder<R>) {
        self.encode_with(&self.records, body);
    }

    /// Like `encode`, but with `records` in place of the response's own.
    #[inline]
    pub fn encode_with(&self, records: &[R], body: &mut BodyBuilder<R>) {
        self.encode_head(body);
        for record in records {
            self.encode_record(record, body);
        }
        self.encode_tail(body);
    }

    /// Appends the fields that precede the records.
    pub fn encode_head(&self, body: &mut BodyBuilder<R>) {
        if let Some(header) = self.header {
            header.write(1, body.out());
        }
    }

    /// Appends one record as an element of the field `kvs`, without its value for a `keys_only` range.
    #[inline]
    pub fn encode_record(&self, record: &R, body: &mut BodyBuilder<R>) {
        match self.values {
            ValueInclusion::Included => {
                pb::put_message_head(body.out(), 2, record.kv_len());
                body.push_record(record);
            }
            ValueInclusion::Omitted => {
                let ([head, tail], out) = (record.without_value(), body.out());
                pb::put_message_head(out, 2, head.len() + tail.len());
                out.extend_from_slice(head);
                out.extend_from_slice(tail);
            }
        }
    }

    /// Appends the fields that follow the records.
    pub fn encode_tail(&self, body: &mut BodyBuilder<R>) {
        self.more.write(3, body.out());
        self.count.write(4, body.out());
    }

    /// Bytes that [`RangeResponse::encode_record`] appends.
    #[inline]
    pub fn record_field_len(&self, record: &R) -> usize {
        pb::message_field_len(2, self.record_len(record))
    }

    #[inline]
    fn record_len(&self, record: &R) -> usize {
        match self.values {
            ValueInclusion::Included => record.kv_len(),
            ValueInclusion::Omitted => record.without_value().iter().map(|part| part.len()).sum(),
        }
    }
}

/// Appends a RangeStreamResponse that contains the response to a range.
pub fn encode_range_stream_chunk<R: StoredKv>(chunk: &RangeResponse<R>, body: &mut BodyBuilder<R>) {
    pb::put_message_head(body.out(), 1, chunk.encoded_len());
    chunk.encode(body);
}

impl<R: StoredKv> PutResponse<R> {
    /// Bytes of the encoded message.
    pub fn encoded_len(&self) -> usize {
        let prev = self.prev_kv.as_ref().map_or(0, |record| pb::message_field_len(2, record.kv_len()));
        self.header.field_len(1) + prev
    }

    /// Appends the encoded message.
    pub fn encode(&self, body: &mut BodyBuilder<R>) {
        self.header.write(1, body.out());
        if let Some(record) = &self.prev_kv {
            pb::put_message_head(body.out(), 2, record.kv_len());
            body.push_record(record);
        }
    }
}

impl<R: StoredKv> DeleteRangeResponse<R> {
    /// Bytes of the encoded message.
    pub fn encoded_len(&self) -> usize {
        let prev = self.prev_kvs.iter().map(|record| pb::message_field_len(3, record.kv_len()));
        self.header.field_len(1) + self.deleted.field_len(2) + prev.sum::<usize>()
    }

    /// Appends the encoded message.
    pub fn encode(&self, body: &mut BodyBuilder<R>) {
        self.header.write(1, body.out());
        self.deleted.write(2, body.out());
        for record in &self.prev_kvs {
            pb::put_message_head(body.out(), 3, record.kv_len());
            body.push_record(record);
        }
    }
}

impl<R: StoredKv> TxnResponse<R> {
    /// Bytes of the encoded message.
    #[cfg(any(test, feature = "internals"))]
    pub fn encoded_len(&self) -> usize {
        measure(self, &mut Vec::new(), &mut || 0)
    }

    /// Appends the encoded message.
    pub fn encode(&self, body: &mut BodyBuilder<R>) {
        let mut lengths = Vec::new();
        measure(self, &mut lengths, &mut || 0);
        write_txn_response(self, &mut lengths.into_iter(), body);
    }
}

// As for requests (`codec`), one pass records the lengths in the order in which the writing pass needs them, so
// that the work does not grow with the depth. A response's length precedes those of its nested responses.

/// Returns the response's encoded length, and appends each nested operation's length to `lengths`. `moved_records_len`
/// is called once per range, in order, for the encoded size of any records moved out of it.
pub(super) fn measure<R: StoredKv>(
    txn: &TxnResponse<R>,
    lengths: &mut Vec<usize>,
    moved_records_len: &mut dyn FnMut() -> usize,
) -> usize {
    let mut total = txn.header.field_len(1) + txn.succeeded.field_len(2);
    for op in &txn.responses {
        let slot = lengths.len();
        lengths.push(0);
        let (number, length) = match op {
            ResponseOp::Range(range) => (1, range.encoded_len() + moved_records_len()),
            ResponseOp::Put(put) => (2, put.encoded_len()),
            ResponseOp::DeleteRange(delete) => (3, delete.encoded_len()),
            ResponseOp::Txn(txn) => (4, measure(txn, lengths, moved_records_len)),
        };
        lengths[slot] = length;
        total += pb::message_field_len(3, pb::message_field_len(number, length));
    }
    total
}

/// Appends a transaction response. `lengths` are those that [`measure`] has recorded.
fn write_txn_response<R: StoredKv>(
    txn: &TxnResponse<R>,
    lengths: &mut impl Iterator<Item = usize>,
    body: &mut BodyBuilder<R>,
) {
    txn.header.write(1, body.out());
    txn.succeeded.write(2, body.out());
    for op in &txn.responses {
        write_op_head(op, lengths.next().expect("measured"), body);
        match op {
            ResponseOp::Range(range) => range.encode(body),
            ResponseOp::Put(put) => put.encode(body),
            ResponseOp::DeleteRange(delete) => delete.encode(body),
            ResponseOp::Txn(txn) => write_txn_response(txn, lengths, body),
        }
    }
}

/// Appends the protobuf tags and length prefixes that precede an operation's response of `length` bytes.
pub(super) fn write_op_head<R: StoredKv>(op: &ResponseOp<R>, length: usize, body: &mut BodyBuilder<R>) {
    let number = match op {
        ResponseOp::Range(_) => 1,
        ResponseOp::Put(_) => 2,
        ResponseOp::DeleteRange(_) => 3,
        ResponseOp::Txn(_) => 4,
    };
    pb::put_message_head(body.out(), 3, pb::message_field_len(number, length));
    pb::put_message_head(body.out(), number, length);
}
