//! A response that is encoded incrementally, because it is long or its records must be fetched from files.

use etchd_state::api::responses::{Body, LongList, LongTxn, RangeResponse, Required, TxnResponse, Unsent};
use etchd_stdx::limits::response::PART_BYTES;
use etchd_stdx::work::Work;
use etchd_store::mvcc::RecordRef;

/// A long response. It is measured first, because a message starts with its length. It is then encoded in parts as
/// the client reads it, and holds on to the unsent records.
pub(crate) struct LongResponse {
    message: Message,
    /// The bytes of the whole message, or `None` until it was measured.
    length: Option<usize>,
    /// The size in bytes of all record references. Their lists are not freed until the last record is sent.
    kept_bytes: usize,
    /// True once the session knows the message's length. Part of the response may have been sent.
    pub announced: bool,
    /// The parts so far, if the message has to be passed to the session as a whole.
    gathered: Option<Body>,
    required: Required,
}

enum Message {
    Range(LongRange),
    Txn(LongTxn),
    Encoded(Unsent),
}

impl LongResponse {
    pub(crate) fn of_range(response: RangeResponse) -> LongResponse {
        let kept_bytes = response.records.capacity() * size_of::<RecordRef>();
        LongResponse::new(Message::Range(LongRange::new(response)), kept_bytes)
    }

    pub(crate) fn of_txn(response: TxnResponse) -> LongResponse {
        let txn = LongTxn::new(response);
        let kept_bytes = txn.kept_bytes();
        LongResponse::new(Message::Txn(txn), kept_bytes)
    }

    /// A response that is already encoded, except for the records that it references.
    pub(crate) fn of_body(body: Body) -> LongResponse {
        let (length, unsent) = (Some(body.message_len()), Unsent::new(body));
        let kept_bytes = unsent.kept_bytes();
        LongResponse { length, ..LongResponse::new(Message::Encoded(unsent), kept_bytes) }
    }

    fn new(message: Message, kept_bytes: usize) -> LongResponse {
        LongResponse {
            message,
            length: None,
            kept_bytes,
            announced: false,
            gathered: None,
            required: Required::default(),
        }
    }

    /// True if the response fits in one part, and is a `LongResponse` only because it has records in files.
    pub(crate) fn is_short(&self) -> bool {
        matches!(self.message, Message::Encoded(_)) && self.length.is_some_and(|length| length <= PART_BYTES)
    }

    /// Makes the next part require its records again, because the kernel may evict them from the page cache while
    /// the response waits for its client.
    pub(crate) fn pause(&mut self) {
        self.required = Required::default();
    }

    /// Measures the message, which must be done before its first part is encoded. Returns its length in bytes, or
    /// `None` if the work budget ran out first.
    pub(crate) fn measure(&mut self, work: &mut Work) -> Option<usize> {
        if self.length.is_none() {
            self.length = match &mut self.message {
                Message::Range(range) => range.measure(work),
                Message::Txn(txn) => txn.measure(work),
                Message::Encoded(_) => unreachable!("its length is known from the start"),
            };
        }
        self.length
    }

    pub(crate) fn kept_bytes(&self) -> usize {
        self.kept_bytes
    }

    /// Appends about `bytes_max` bytes of the message to `body`. Returns true if they are the last ones.
    pub(crate) fn fill(&mut self, body: &mut Body, bytes_max: usize, work: &mut Work) -> bool {
        match &mut self.message {
            Message::Range(range) => range.fill(body, bytes_max, &mut self.required, work),
            Message::Txn(txn) => txn.fill(body, bytes_max, &mut self.required, work),
            Message::Encoded(unsent) => unsent.fill(body, bytes_max, &mut self.required, work),
        }
    }

    /// The lists and the encoded parts that are still to be sent.
    pub(crate) fn parts_mut(&mut self) -> (&mut [LongList], &mut [Unsent]) {
        match &mut self.message {
            Message::Range(range) => (std::slice::from_mut(&mut range.list), &mut []),
            Message::Txn(txn) => txn.parts_mut(),
            Message::Encoded(unsent) => (&mut [], std::slice::from_mut(unsent)),
        }
    }

    /// True once [`LongResponse::gather`] was called.
    pub(crate) fn is_gathering(&self) -> bool {
        self.gathered.is_some()
    }

    /// Encodes another part of a measured message, and returns the message once it is complete.
    pub(crate) fn gather(&mut self, work: &mut Work) -> Option<Body> {
        let mut body = self.gathered.take().unwrap_or_else(|| Body::new(0));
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

    fn measure(&mut self, work: &mut Work) -> Option<usize> {
        self.list.measure(work).then(|| self.list.range.encoded_len() + self.list.bytes)
    }

    fn fill(&mut self, body: &mut Body, bytes_max: usize, required: &mut Required, work: &mut Work) -> bool {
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
