//! Appends entries to the log of a member that does not run.

use bytes::Bytes;

use super::{DataStore, Log, make_segment};
use etchd_consensus::raft::{Entry, EntryKind, HardState, Ticket};
use etchd_stdx::types::LogIndex;

/// Appends entries, which the next start finds committed together with everything before them. They are
/// durable when this returns. After a crash all of them are there, or none.
///
/// # Errors
/// Returns the error of an operation.
pub fn append_committed<S: DataStore>(
    store: &S,
    log: Log,
    payloads: Vec<(EntryKind, Bytes)>,
) -> Result<(), S::Error> {
    let Log { mut writer, hard_state, .. } = log;
    let last = writer.persisted();
    // The term of the last entry may be newer than the hard state that came with it.
    let term = hard_state.term.max(last.term);
    let entries: Vec<Entry> = payloads
        .into_iter()
        .zip(last.index.0 + 1..)
        .map(|((kind, payload), index)| Entry { term, index: LogIndex(index), kind, payload })
        .collect();
    let commit = entries.last().map_or(last.index, |entry| entry.index);
    writer.append(Ticket(1), Some(HardState { term, commit, ..hard_state }), entries);
    loop {
        let mut batch = Vec::new();
        if let Some(write) = writer.poll_write(&mut batch) {
            store.write_synced(write.segment, write.offset, &batch)?;
            writer.handle_written(write.token, write.bytes).expect("the whole batch was written");
        } else if writer.needs_idle_batch() {
            // It proves that the batch before it was durable.
            writer.idle_batch();
        } else if writer.has_pending() {
            let need = writer.poll_segment().expect("without room, the next segment is needed");
            make_segment(store, need.number, need.bytes, need.recycled)?;
            writer.handle_segment_ready(need.number);
        } else {
            return Ok(());
        }
    }
}
