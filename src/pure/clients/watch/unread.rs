//! Reads the previous versions in queued events from disk, so that only the streams that need them wait.
//!
//! Owns: the streams whose first message has such records. They take turns, with one fetch at a time.
//! Always true: a stream's first messages stay in its queue while the stream is listed here.

use std::collections::VecDeque;

use super::StreamKey;
use super::message::MessagePiece;
use super::registry::WatcherRegistry;
use super::stream::WatchStream;
use etchd_stdx::fetch::FetchWait;
use etchd_stdx::limits::fetch::{BYTES_MAX, BYTES_PER_UNIT, RECORDS_MAX};
use etchd_stdx::work::{SliceStep, WorkBudget};

/// The streams that wait for the disk.
#[derive(Default)]
pub(super) struct UnreadStreams {
    streams: VecDeque<StreamKey>,
    /// The number of the first stream's pieces that have been passed to `require`.
    required: usize,
    /// No stream gets a slice while records are fetched.
    pub wait: FetchWait,
}

impl UnreadStreams {
    /// Queues a stream whose first message has records on disk, unless the stream is already queued.
    pub(crate) fn add(&mut self, key: StreamKey, stream: &mut WatchStream) {
        if !std::mem::replace(&mut stream.is_being_read, true) {
            self.streams.push_back(key);
        }
    }

    /// True if no stream is waiting.
    pub(crate) fn is_empty(&self) -> bool {
        self.streams.is_empty()
    }

    /// Reads queued records from disk for one slice, one stream after another. A stream becomes ready once its
    /// first message has been read.
    pub(crate) fn run(&mut self, registry: &mut WatcherRegistry, work: &mut WorkBudget) -> SliceStep<()> {
        while let Some(&key) = self.streams.front() {
            if work.is_spent() {
                return SliceStep::More;
            }
            if let Some(stream) = registry.streams.get_mut(key.0) {
                if self.required == 0 {
                    self.required = require(stream, work);
                    if work.must_fetch() {
                        return SliceStep::More;
                    }
                }
                for piece in stream.unread_pieces().take(self.required) {
                    if let MessagePiece::Record(record) = piece {
                        record.check();
                        work.charge(1 + (record.kv_len() / BYTES_PER_UNIT) as u32);
                    }
                }
                stream.read_pieces += self.required;
                stream.is_being_read = stream.front_needs_disk_read();
                if stream.is_being_read {
                    self.streams.push_back(key);
                } else if !std::mem::replace(&mut stream.is_ready, true) {
                    registry.ready.push_back(key);
                }
            }
            self.streams.pop_front();
            self.required = 0;
        }
        SliceStep::Done(())
    }
}

/// Requests the records in a stream's next unread pieces, up to the size of one fetch. Returns the number of pieces
/// covered, about half of which are records.
fn require(stream: &WatchStream, work: &mut WorkBudget) -> usize {
    let mut bytes = 0;
    let pieces = stream.unread_pieces().take(2 * RECORDS_MAX).take_while(|piece| {
        let has_space = bytes < BYTES_MAX;
        if let (MessagePiece::Record(record), true) = (piece, has_space) {
            record.require(work);
            bytes += record.kv_len();
        }
        has_space
    });
    pieces.count()
}
