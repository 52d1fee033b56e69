//! A RangeStream in progress: a range that is sent in chunks, all at one revision.

use etchd_state::api::requests::RangeRequest;
use etchd_state::api::responses::{RangeResponse, ResponseHeader, ValueInclusion};
use etchd_state::apply::range_query;
use etchd_stdx::types::Revision;
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::{KvView, RangeResult, RangeWalk, RecordRef, SortTarget, require_batch};

/// The number of records in the first message of a RangeStream, as in etcd 3.7.
const FIRST_CHUNK_RECORDS: i64 = 10;

/// A RangeStream in progress.
pub(crate) struct StreamRead {
    /// The client's request. Its key advances with each chunk.
    request: RangeRequest,
    revision: Revision,
    /// The key space's revision when the stream began, for the header.
    header_revision: Revision,
    /// The chunk that is being read.
    walk: Option<Box<RangeWalk>>,
    /// The walk's result while its records are being fetched, and how many of them have been required so far.
    found: Option<(RangeResult, usize)>,
    /// True if the chunks are in key order, regardless of the request's `sort_target`.
    is_in_key_order: bool,
    /// The record limit for the current chunk.
    chunk_max: i64,
    /// The number of records that were sent.
    sent: i64,
    request_bytes_max: usize,
    /// True while the stream waits for its client.
    pub is_waiting: bool,
}

/// One message of a RangeStream.
pub(crate) struct RangeChunk {
    pub response: RangeResponse,
    pub is_last: bool,
}

impl StreamRead {
    /// Starts a stream that reads at `revision`, and reports `header_revision` in its header. The chunk size adapts
    /// so that messages have about `request_bytes_max` bytes.
    pub(crate) fn new(
        request: RangeRequest,
        revision: Revision,
        header_revision: Revision,
        request_bytes_max: usize,
    ) -> StreamRead {
        StreamRead {
            request,
            revision,
            header_revision,
            walk: None,
            found: None,
            is_in_key_order: false,
            chunk_max: FIRST_CHUNK_RECORDS,
            sent: 0,
            request_bytes_max,
            is_waiting: false,
        }
    }

    /// The revision that the current chunk needs, or `None` between chunks.
    pub(crate) fn pinned(&self) -> Option<Revision> {
        self.walk.as_ref().map(|walk| walk.revision())
    }

    /// The revision at which all chunks are read.
    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// The revision for the headers of responses.
    pub(crate) fn header_revision(&self) -> Revision {
        self.header_revision
    }

    /// The bytes of the records in the current chunk.
    pub(crate) fn kept_bytes(&self) -> usize {
        let found = self.found.as_ref().map_or(0, |(found, _)| size_of_val(&found.records[..]));
        found + self.walk.as_ref().map_or(0, |walk| walk.kept_bytes())
    }

    #[cfg(test)]
    pub(crate) fn sent(&self) -> i64 {
        self.sent
    }

    /// How many more records the request's limit allows, or `None` without a limit.
    fn records_left(&self) -> Option<i64> {
        (self.request.limit > 0).then(|| self.request.limit - self.sent)
    }

    /// Continues until a chunk is complete. After the chunk was encoded, [`StreamRead::adapt_chunk_size`] has to be
    /// called with its size.
    pub(crate) fn step(
        &mut self,
        view: &KvView,
        header: ResponseHeader,
        work: &mut WorkBudget,
    ) -> SliceStep<RangeChunk> {
        let (found, mut required) = match self.found.take() {
            Some(found) => found,
            None => match self.current_chunk_walk(view).step(view, work) {
                SliceStep::Done(found) if !self.restart_in_key_order(&found) => (found, 0),
                SliceStep::Done(_) | SliceStep::More => return SliceStep::More,
            },
        };
        while let Some(unread) = found.records[required..].iter().position(RecordRef::is_unread) {
            required += unread + require_batch(found.records[required + unread..].iter(), work);
            if work.must_fetch() {
                self.found = Some((found, required));
                return SliceStep::More;
            }
        }
        found.records.iter().for_each(RecordRef::check);
        SliceStep::Done(self.advance(found, header))
    }

    /// The walk of the current chunk, which is started if there is none. A limit of 0 reads all records.
    fn current_chunk_walk(&mut self, view: &KvView) -> &mut RangeWalk {
        // etcd sends everything at once when the limit is negative. Records in files may not all fit into
        // memory.
        let limit = match self.records_left() {
            Some(left) => left.min(self.chunk_max),
            None if self.request.limit < 0
                && (self.request.sort_target != 0 || self.sent == 0 && !view.has_files()) =>
            {
                0
            }
            None => self.chunk_max,
        };
        let (request, revision, is_in_key_order) = (&self.request, self.revision, self.is_in_key_order);
        self.walk.get_or_insert_with(|| {
            let mut query = range_query(request, revision);
            query.limit = limit;
            if is_in_key_order {
                query.sort_target = SortTarget::Key;
            }
            Box::new(RangeWalk::new(query))
        })
    }

    /// Restarts the read in key order if it is sorted by another field and needs more than one chunk. Returns true
    /// if it has restarted. etcd sorts each chunk and continues from its last key, so it skips some keys and
    /// repeats others.
    fn restart_in_key_order(&mut self, found: &RangeResult) -> bool {
        let is_sorted = self.request.sort_target != 0 && !self.is_in_key_order;
        let begins_again = is_sorted && found.more && self.records_left() != Some(found.records.len() as i64);
        if begins_again {
            self.walk = None;
            self.is_in_key_order = true;
        }
        begins_again
    }

    /// Builds a chunk from these records, and advances to the next one. Only the last chunk has the header, `more`
    /// and the count.
    fn advance(&mut self, found: RangeResult, header: ResponseHeader) -> RangeChunk {
        self.walk = None;
        let before = self.sent;
        self.sent += i64::try_from(found.records.len()).expect("fewer than 2^63 records");
        let is_last = !found.more || self.records_left() == Some(0);
        if let Some(last) = found.records.last() {
            // The next chunk starts at the smallest key after the last one.
            let mut next = last.key().to_vec();
            next.push(0);
            self.request.key = next.into();
            if self.request.range_end.is_empty() {
                self.request.range_end = self.request.key.clone();
            }
        }
        let response = RangeResponse {
            header: is_last.then_some(header),
            records: found.records,
            values: ValueInclusion::of(self.request.keys_only),
            more: is_last && found.more,
            count: if is_last { before + found.count } else { 0 },
        };
        RangeChunk { response, is_last }
    }

    /// Doubles or halves the number of records per chunk if the last chunk's `message_bytes` is not within a factor
    /// of two of `request_bytes_max`.
    pub(crate) fn adapt_chunk_size(&mut self, message_bytes: usize) {
        if message_bytes < self.request_bytes_max / 2 {
            self.chunk_max = self.chunk_max.saturating_mul(2);
        } else if message_bytes > self.request_bytes_max * 2 {
            self.chunk_max = (self.chunk_max / 2).max(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use etchd_stdx::limits;
    use etchd_store::mvcc::{RecordRef, Store};

    /// The keys and the count of each chunk of a stream over `keys` keys from `k00` on. Of these, `k02` has
    /// the highest version.
    fn chunks(keys: usize, sort_target: i32) -> Vec<(Vec<String>, i64)> {
        let mut store = Store::new(1);
        store.put(b"k02", b"", 0);
        store.end_txn();
        for key in 0..keys {
            store.put(format!("k{key:02}").as_bytes(), b"", 0);
        }
        let revision = store.end_txn();
        let (key, range_end) = (Bytes::from_static(b"k"), Bytes::from_static(b"l"));
        let request = RangeRequest { key, range_end, sort_target, ..RangeRequest::default() };
        let max = limits::request::REQUEST_BYTES_MAX_DEFAULT;
        let mut read = StreamRead::new(request, revision, revision, max);
        let mut chunks = Vec::new();
        loop {
            let step = read.step(&store.view(), ResponseHeader::default(), &mut WorkBudget::new(1_000));
            let RangeChunk { response, is_last } = match step {
                // The stream restarts in key order.
                SliceStep::More if chunks.is_empty() => continue,
                SliceStep::More => panic!("a slice is enough"),
                SliceStep::Done(chunk) => chunk,
            };
            read.adapt_chunk_size(0);
            let name = |record: &RecordRef| String::from_utf8(record.key().to_vec()).expect("a name");
            chunks.push((response.records.iter().map(name).collect(), response.count));
            if is_last {
                return chunks;
            }
        }
    }

    #[test]
    fn a_stream_sorts_what_one_message_holds_and_leaves_nothing_out() {
        const VERSION: i32 = 1;
        assert_eq!(
            chunks(5, VERSION),
            [(["k00", "k01", "k03", "k04", "k02"].map(str::to_owned).to_vec(), 5)]
        );
        let many = chunks(60, VERSION);
        assert_eq!(many.iter().map(|(names, _)| names.len()).collect::<Vec<_>>(), [10, 20, 30]);
        assert_eq!(many, chunks(60, 0));
        assert_eq!(many[2].1, 60);
    }
}
