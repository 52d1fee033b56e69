//! Walks over the records and buffers of a shard's unread responses, in slices.
//!
//! A response that its client is reading shifts under the scan, which may then miss some of its records. The
//! result is exact for a stalled response.

use std::any::Any;
use std::borrow::BorrowMut;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use super::ledger::{PinHolder, PinLedger};
use crate::front::calls::CallState;
use crate::front::connections::connection::ClientConnection;
use crate::front::connections::registry::ConnectionTable;
use crate::front::context::ShardContext;
use crate::front::request::RecordMemory;
use crate::watch::{self, EventBatch};
use etchd_protocol::session::{self, SharedBytes, StreamId};
use etchd_state::api::responses;
use etchd_stdx::limits::fetch::RECORDS_MAX;
use etchd_stdx::limits::response::BYTES_PER_UNIT;
use etchd_stdx::orphans::OrphanRegistry;
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_store::mvcc::{RecordArena, RecordRef};

/// The number of records or pieces visited per unit of work.
const ITEMS_PER_UNIT: usize = 8;
/// Streams share a batch of events, and modifying it gives each its own copy of the piece list. A batch with more
/// pieces than this is left unchanged.
const BATCH_PIECES_MAX: usize = 1_024;

/// One walk over all connections.
pub(super) struct PinScan {
    /// The slot of the next connection.
    slot: usize,
    /// The remaining holders of the current connection.
    holders: BTreeSet<PinHolder>,
    /// How many items of the first holder earlier slices have visited.
    seen: usize,
    pub ledger: PinLedger,
    /// Collects the records that could not be copied without waiting for the disk.
    pub cold: WorkBudget,
    cold_records: usize,
    /// The bytes that may still be copied out of files, which frees no memory.
    copy_space: u64,
    pub slices: u32,
}

impl PinScan {
    /// A scan that may copy up to `copy_space` bytes of records out of files.
    pub(super) fn new(copy_space: u64) -> PinScan {
        let (holders, ledger) = Default::default();
        PinScan {
            slot: 0,
            holders,
            seen: 0,
            ledger,
            cold: WorkBudget::fetching(0),
            cold_records: 0,
            copy_space,
            slices: 0,
        }
    }

    /// Runs one time slice of the scan. It also copies records out of the replaced segments (orphans) that the previous
    /// scan, `before`, found mostly unreferenced.
    pub(super) fn step(
        &mut self,
        context: &mut ShardContext,
        connections: &mut ConnectionTable,
        before: &PinLedger,
        orphans: &Arc<OrphanRegistry>,
        work: &mut WorkBudget,
    ) -> SliceStep<()> {
        self.slices += 1;
        while !work.is_spent() {
            if let Some(&holder) = self.holders.first() {
                let (skip, copies) = (self.seen, RecordArena::default());
                let mut visitor = RecordVisitor { scan: self, holder, skip, before, orphans, copies, work };
                visitor.visit(context, connections);
                if !work.is_spent() {
                    self.holders.pop_first();
                    self.seen = 0;
                }
            } else {
                let Some(connection) = connections.at_or_after(self.slot) else { return SliceStep::Done(()) };
                self.slot = connection.key.slot() + 1;
                self.holders = holders_of(connection);
            }
            work.charge(1);
        }
        SliceStep::More
    }
}

/// What may pin memory for a connection: each stream, and the latest send. Empty if it has no unsent data.
fn holders_of(connection: &ClientConnection) -> BTreeSet<PinHolder> {
    if !connection.is_sending && connection.session.unsent_bytes() == 0 {
        return BTreeSet::new();
    }
    let streams = connection.calls.keys().copied().chain(connection.session.unsent_streams());
    let send = PinHolder::Send(connection.key, connection.sent_bytes);
    streams.map(|stream| PinHolder::Stream(connection.key, stream)).chain([send]).collect()
}

/// The record behind this shared memory, or `None` if it is not a record.
fn as_record(memory: &SharedBytes) -> Option<&RecordRef> {
    (&**memory as &dyn Any).downcast_ref().map(|RecordMemory(record)| record)
}

/// Visits the records of one holder for a slice.
struct RecordVisitor<'a> {
    scan: &'a mut PinScan,
    holder: PinHolder,
    /// The number of items to skip before this slice starts.
    skip: usize,
    before: &'a PinLedger,
    orphans: &'a Arc<OrphanRegistry>,
    copies: RecordArena,
    work: &'a mut WorkBudget,
}

impl RecordVisitor<'_> {
    /// Adds the memory and files that this stream or send pins to the ledger. A completed send pins nothing.
    fn visit(&mut self, context: &mut ShardContext, connections: &mut ConnectionTable) {
        let (PinHolder::Stream(key, _) | PinHolder::Send(key, _)) = self.holder;
        let Some(connection) = connections.get_mut(key) else { return };
        match self.holder {
            PinHolder::Stream(_, stream) => self.visit_stream(context, connection, stream),
            PinHolder::Send(_, bytes) if connection.is_sending && bytes == connection.sent_bytes => {
                self.scan.ledger.set_progress(self.holder, bytes);
                self.count_own_bytes(connection.oversized_send);
                for memory in connection.in_flight.iter().filter_map(Weak::upgrade) {
                    as_record(&memory).into_iter().for_each(|record| self.count_if_orphaned(record));
                }
            }
            PinHolder::Send(..) => {}
        }
    }

    /// Records a stream's progress, and visits what its session, its watches and its call hold for it.
    fn visit_stream(
        &mut self,
        context: &mut ShardContext,
        connection: &mut ClientConnection,
        stream: StreamId,
    ) {
        let of_http1 =
            (connection.is_sending && !connection.session.is_http2()).then_some(connection.sent_bytes);
        if let Some(progress) = connection.session.stream_progress(stream).or(of_http1) {
            self.scan.ledger.set_progress(self.holder, progress);
        }
        connection.session.visit_unsent(stream, |pieces| self.visit_session_pieces(pieces));
        let Some(call) = connection.calls.get(&stream).and_then(|key| context.calls.get_mut(*key)) else {
            return;
        };
        self.count_own_bytes(call.charged_bytes);
        if let Some(hub_stream) = call.hub_stream() {
            context.watches.hub.batches_mut(hub_stream).for_each(|batch| self.visit_batch(batch));
        }
        match &mut call.state {
            CallState::Responding(response) => {
                let (lists, encoded) = response.parts_mut();
                lists.iter_mut().for_each(|list| self.visit_records(list.records_mut()));
                encoded.iter_mut().for_each(|unsent| self.visit_response_pieces(unsent.pieces_mut()));
            }
            CallState::Snapshot(read) => self.visit_records(&mut read.parts.records_mut()),
            // No other call holds records while it waits for its client.
            _ => {}
        }
    }

    fn visit_records(&mut self, records: &mut [impl BorrowMut<RecordRef>]) {
        self.for_each_in_slice(records.len(), |visitor, at| visitor.visit_record(records[at].borrow_mut()));
    }

    /// Counts or copies the records among the pieces of an encoded response body.
    fn visit_response_pieces(&mut self, pieces: &mut [responses::BodyPiece]) {
        self.for_each_in_slice(pieces.len(), |visitor, at| {
            if let responses::BodyPiece::Record(record) = &mut pieces[at] {
                visitor.visit_record(record);
            }
        });
    }

    /// Counts the buffers, and counts or copies the records, that a session has queued for sending.
    fn visit_session_pieces(&mut self, pieces: &mut [session::ResponsePiece]) {
        self.for_each_in_slice(pieces.len(), |visitor, at| match &mut pieces[at] {
            session::ResponsePiece::Bytes(buffer) => visitor.scan.ledger.add_buffer(visitor.holder, buffer),
            session::ResponsePiece::Shared(memory, _) => {
                if let Some(copy) = as_record(memory).and_then(|record| visitor.count_or_copy(record)) {
                    *memory = Arc::new(RecordMemory(copy));
                }
            }
        });
    }

    /// Counts the buffers, and counts or copies the records, of a batch of watch events.
    fn visit_batch(&mut self, batch: &mut Arc<EventBatch>) {
        self.for_each_in_slice(batch.pieces.len(), |visitor, at| {
            let record = match &batch.pieces[at] {
                watch::MessagePiece::Bytes(buffer) => {
                    return visitor.scan.ledger.add_buffer(visitor.holder, buffer);
                }
                watch::MessagePiece::Record(record) => record,
            };
            if batch.pieces.len() > BATCH_PIECES_MAX {
                visitor.count_if_orphaned(record);
            } else if let Some(copy) = visitor.count_or_copy(record) {
                Arc::make_mut(batch).pieces[at] = watch::MessagePiece::Record(copy);
            }
        });
    }

    /// Adds memory that only this stream or send uses to the ledger. It counts as one visited item.
    fn count_own_bytes(&mut self, bytes: usize) {
        self.for_each_in_slice(usize::from(bytes > 0), |visitor, _| {
            visitor.scan.ledger.add_unshared(visitor.holder, bytes)
        });
    }

    /// Calls `look` for the indexes `0..count`. It skips the items that earlier slices have visited, and stops when
    /// the work budget is spent.
    fn for_each_in_slice(&mut self, count: usize, mut look: impl FnMut(&mut Self, usize)) {
        let first = self.skip.min(count);
        self.skip -= first;
        for at in first..count {
            if self.work.is_spent() {
                return;
            }
            self.scan.seen += 1;
            self.work.charge(u32::from(self.scan.seen.is_multiple_of(ITEMS_PER_UNIT)));
            look(self, at);
        }
    }

    /// Adds the replaced segment that a record pins to the ledger, or swaps in a copy if that helps to free the
    /// segment.
    fn visit_record(&mut self, record: &mut RecordRef) {
        if let Some(copy) = self.count_or_copy(record) {
            *record = copy;
        }
    }

    /// If a record pins a replaced segment, adds that to the ledger. Instead returns a copy to swap in, if the segment
    /// is mostly unreferenced, the record is in memory, and the copy budget allows.
    fn count_or_copy(&mut self, record: &RecordRef) -> Option<RecordRef> {
        let (orphan, bytes) = (record.orphan()?, record.stored_bytes() as u64);
        let cost = if orphan.is_file { bytes } else { 0 };
        let is_worthwhile = self.before.is_sparse(orphan) && cost <= self.scan.copy_space;
        let copy = (is_worthwhile && self.is_resident(record)).then(|| {
            self.scan.copy_space -= cost;
            self.work.charge(1 + (record.stored_bytes() / BYTES_PER_UNIT) as u32);
            self.copies.copy(record, self.orphans)
        });
        self.count_if_orphaned(copy.as_ref().unwrap_or(record));
        copy
    }

    /// True if the record can be read without waiting for the disk. If not, it is fetched for later.
    fn is_resident(&mut self, record: &RecordRef) -> bool {
        let is_resident = record.is_resident(self.work);
        if !is_resident && self.scan.cold_records < RECORDS_MAX {
            self.scan.cold_records += 1;
            record.require(&mut self.scan.cold);
        }
        is_resident
    }

    /// If the record keeps a replaced segment (an orphan) alive, adds that to the ledger.
    fn count_if_orphaned(&mut self, record: &RecordRef) {
        if let Some(orphan) = record.orphan() {
            self.scan.ledger.add_record(self.holder, orphan, record.stored_bytes());
        }
    }
}
