//! A long answer of a range or a transaction, which is made part by part.

use etchd_state::api::responses::{Body, LongList, LongTxn, RangeResponse, TxnResponse};
use etchd_stdx::work::Work;
use etchd_store::mvcc::RecordRef;

/// A long answer. It is measured first, because a message begins with its length. Then it is made part by part, as the
/// client takes it, and holds the records that are still to be sent.
pub struct LongAnswer {
    message: Message,
    /// The bytes of the whole message, or `None` until it was measured.
    length: Option<usize>,
    /// The bytes of the references to all records. Their lists stay whole until the last record is sent.
    kept_bytes: usize,
    /// The session knows the message's length, and a part of the answer may have been sent.
    pub announced: bool,
}

enum Message {
    Range(LongRange),
    Txn(LongTxn),
}

impl LongAnswer {
    pub fn of_range(response: RangeResponse) -> LongAnswer {
        let kept_bytes = response.records.capacity() * size_of::<RecordRef>();
        LongAnswer::new(Message::Range(LongRange::new(response)), kept_bytes)
    }

    pub fn of_txn(response: TxnResponse) -> LongAnswer {
        let txn = LongTxn::new(response);
        let kept_bytes = txn.records() * size_of::<RecordRef>();
        LongAnswer::new(Message::Txn(txn), kept_bytes)
    }

    fn new(message: Message, kept_bytes: usize) -> LongAnswer {
        LongAnswer { message, length: None, kept_bytes, announced: false }
    }

    /// Measures the message. This has to be done before its first part is made. Returns the number of bytes,
    /// or `None` if the work was used up before the end.
    pub fn measure(&mut self, work: &mut Work) -> Option<usize> {
        if self.length.is_none() {
            self.length = match &mut self.message {
                Message::Range(range) => range.measure(work),
                Message::Txn(txn) => txn.measure(work),
            };
        }
        self.length
    }

    pub fn kept_bytes(&self) -> usize {
        self.kept_bytes
    }

    /// Appends about `bytes_max` bytes of the message to `body`. Returns true if they are the last ones.
    pub fn fill(&mut self, body: &mut Body, bytes_max: usize, work: &mut Work) -> bool {
        match &mut self.message {
            Message::Range(range) => range.fill(body, bytes_max, work),
            Message::Txn(txn) => txn.fill(body, bytes_max, work),
        }
    }

    /// The whole message, which must have been measured.
    pub fn whole(&mut self) -> Body {
        let mut body = Body::new(0);
        while !self.fill(&mut body, usize::MAX, &mut Work::new(u32::MAX)) {}
        body
    }
}

struct LongRange {
    list: LongList,
    /// True once the head of the message was made.
    begun: bool,
}

impl LongRange {
    fn new(mut response: RangeResponse) -> LongRange {
        LongRange { list: LongList::new(&mut response), begun: false }
    }

    fn measure(&mut self, work: &mut Work) -> Option<usize> {
        self.list.measure(work).then(|| self.list.range.encoded_len() + self.list.bytes)
    }

    fn fill(&mut self, body: &mut Body, bytes_max: usize, work: &mut Work) -> bool {
        if !std::mem::replace(&mut self.begun, true) {
            self.list.range.encode_head(body);
        }
        let is_over = self.list.fill(body, bytes_max, work);
        if is_over {
            self.list.range.encode_tail(body);
        }
        is_over
    }
}
