//! A response that is encoded incrementally, because it is long or its records must be fetched from files.

use etchd_state::api::responses::{
    BodyBuilder, LongList, LongTxn, RangeResponse, RequiredRecords, TxnResponse, UnsentPieces,
};
use etchd_stdx::limits::response::PART_BYTES;
use etchd_stdx::work::WorkBudget;
use etchd_store::mvcc::RecordRef;

/// A long response. It is measured first, because a message starts with its length. It is then encoded in parts as
/// the client reads it, and holds on to the unsent records.
pub(crate) struct LongResponse {
    message: LongResponseMessage,
    /// The bytes of the whole message, or `None` until it was measured.
    length: Option<usize>,
    /// The size in bytes of all record references. Their lists are not freed until the last record is sent.
    kept_bytes: usize,
    /// True once the session knows the message's length. Part of the response may have been sent.
    pub announced: bool,
    /// The parts so far, if the message has to be passed to the session as a whole.
    gathered: Option<BodyBuilder>,
    required: RequiredRecords,
}

enum LongResponseMessage {
    Range(LongRange),
    Txn(LongTxn),
    Encoded(UnsentPieces),
}

impl LongResponse {
    pub(crate) fn of_range(response: RangeResponse) -> LongResponse {
        let kept_bytes = response.records.capacity() * size_of::<RecordRef>();
        LongResponse::new(LongResponseMessage::Range(LongRange::new(response)), kept_bytes)
    }

    pub(crate) fn of_txn(response: TxnResponse) -> LongResponse {
        let txn = LongTxn::new(response);
        let kept_bytes = txn.kept_bytes();
        LongResponse::new(LongResponseMessage::Txn(txn), kept_bytes)
    }

    /// A response that is already encoded, except for the records that it references.
    pub(crate) fn of_body(body: BodyBuilder) -> LongResponse {
        let (length, unsent) = (Some(body.message_len()), UnsentPieces::new(body));
        let kept_bytes = unsent.kept_bytes();
        LongResponse { length, ..LongResponse::new(LongResponseMessage::Encoded(unsent), kept_bytes) }
    }

    fn new(message: LongResponseMessage, kept_bytes: usize) -> LongResponse {
        LongResponse {
            message,
            length: None,
            kept_bytes,
            announced: false,
            gathered: None,
            required: RequiredRecords::default(),
        }
    }

    /// True if the response fits in one part. It is then a `LongResponse` only because its records are in files.
    pub(crate) fn is_short(&self) -> bool {
        matches!(self.message, LongResponseMessage::Encoded(_))
            && self.length.is_some_and(|length| length <= PART_BYTES)
    }

    /// Makes the next part check again that its records are in memory, because the kernel may evict them from the
    /// page cache while the response waits for its client.
    pub(crate) fn reset_required_records(&mut self) {
        self.required = RequiredRecords::default();
    }

    /// Measures the message, which must be done before its first part is encoded. Returns its length in bytes, or
    /// `None` if the work budget ran out first.
    pub(crate) fn measure(&mut self, work: &mut WorkBudget) -> Option<usize> {
        if self.length.is_none() {
            self.length = match &mut self.message {
                LongResponseMessage::Range(range) => range.measure(work),
                LongResponseMessage::Txn(txn) => txn.measure(work),
                LongResponseMessage::Encoded(_) => unreachable!("its length is known from the start"),
            };
        }
        self.length
    }

    /// The bytes of memory that the response's record references hold until it has been sent.
    pub(crate) fn kept_bytes(&self) -> usize {
        self.kept_bytes
    }

    /// Appends about `bytes_max` bytes of the message to `body`. Returns true if they are the last ones.
    pub(crate) fn fill(&mut self, body: &mut BodyBuilder, bytes_max: usize, work: &mut WorkBudget) -> bool {
        match &mut self.message {
            LongResponseMessage::Range(range) => range.fill(body, bytes_max, &mut self.required, work),
            LongResponseMessage::Txn(txn) => txn.fill(body, bytes_max, &mut self.required, work),
            LongResponseMessage::Encoded(unsent) => unsent.fill(body, bytes_max, &mut self.required, work),
        }
    }

    /// The record lists and the already encoded pieces that have not been sent yet.
    pub(crate) fn parts_mut(&mut self) -> (&mut [LongList], &mut [UnsentPieces]) {
        match &mut self.message {
            LongResponseMessage::Range(range) => (std::slice::from_mut(&mut range.list), &mut []),
            LongResponseMessage::Txn(txn) => txn.parts_mut(),
            LongResponseMessage::Encoded(unsent) => (&mut [], std::slice::from_mut(unsent)),
        }
    }

    /// True while [`LongResponse::gather`] holds an incomplete message.
    pub(crate) fn is_gathering(&self) -> bool {
        self.gathered.is_some()
    }

    /// Encodes one more slice into an internal buffer, for a response that is sent whole instead of in parts.
    /// Returns the message once it is complete. The message must have been measured.
    pub(crate) fn gather(&mut self, work: &mut WorkBudget) -> Option<BodyBuilder> {
        let mut body = self.gathered.take().unwrap_or_else(|| BodyBuilder::new(0));
        let is_whole = self.fill(&mut body, usize::MAX, work);
        self.gathered = Some(body);
        self.gathered.take_if(|_| is_whole)
    }
}

struct LongRange {
    list: LongList,
    /// True once the fields before the records have been encoded.
    begun: bool,
}

impl LongRange {
    fn new(mut response: RangeResponse) -> LongRange {
        LongRange { list: LongList::new(&mut response), begun: false }
    }

    /// Returns the length of the whole message, or `None` if the work budget ran out first.
    fn measure(&mut self, work: &mut WorkBudget) -> Option<usize> {
        self.list.measure(work).then(|| self.list.range.encoded_len() + self.list.bytes)
    }

    /// Like [`LongResponse::fill`]. The first part also has the fields before the records, and the last one those
    /// after them.
    fn fill(
        &mut self,
        body: &mut BodyBuilder,
        bytes_max: usize,
        required: &mut RequiredRecords,
        work: &mut WorkBudget,
    ) -> bool {
        if !std::mem::replace(&mut self.begun, true) {
            self.list.range.encode_head(body);
        }
        let is_over = self.list.fill(body, bytes_max, required, work);
        if is_over {
            self.list.range.encode_tail(body);
        }
        is_over
    }
}
