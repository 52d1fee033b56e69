//! Infers which log entries a state already contains, by matching them against its records. This is the fallback
//! for a lost checkpoint manifest, which normally has the applied index.

use std::collections::{BTreeMap, VecDeque};

use super::entries::{self, EntryContent};
use super::key_range;
use crate::api::requests::{DeleteRangeRequest, LogOperation, PutRequest, RequestOp};
use etchd_consensus::raft::Entry;
use etchd_stdx::types::{LogIndex, Revision};
use etchd_store::mvcc::{KeyRange, KvView, LogCursor, RecordRef};

/// The number of revisions that are compared with the log, from the newest one back.
const COMPARED_MAX: Revision = 200;

/// Returns the index of the last entry whose effect is in `view`. Later entries that wrote nothing may have been
/// applied too, but reapplying them is harmless. If no entry wrote the newest revision, returns the index before the
/// first of `entries`.
pub fn last_applied(view: &KvView, entries: &BTreeMap<LogIndex, Entry>) -> LogIndex {
    let transactions = newest_revisions(view);
    let before = entries.first_key_value().map_or(LogIndex(0), |(first, _)| LogIndex(first.0 - 1));
    let Some(newest) = transactions.front().and_then(Option::as_ref) else { return before };
    // Newest first, so that each candidate is compared with a suffix. Each entry is decoded once.
    let operations: Vec<(LogIndex, Option<LogOperation>)> =
        entries.iter().rev().map(|(index, entry)| (*index, decode_operation(entry))).collect();
    let agreement = |at: usize| {
        let (index, operation) = &operations[at];
        let wrote = operation.as_ref().is_some_and(|operation| could_have_written(operation, newest));
        wrote.then(|| count_matches(&operations[at..], &transactions)).flatten().map(|count| (count, *index))
    };
    // Among the entries that could have written the newest revision, the one with the most matches wins.
    let candidates = (0..operations.len()).filter_map(agreement);
    // On a tie the earliest entry is safest: reapplying entries in the same order gives the same values.
    let best = candidates.reduce(|best, next| if next.0 >= best.0 { next } else { best });
    best.map_or(before, |(_, index)| index)
}

/// The records of the newest revisions, newest first. `None` is a revision that was compacted away entirely.
fn newest_revisions(view: &KvView) -> VecDeque<Option<Vec<RecordRef>>> {
    // Revision 1 is the empty store, so the first record has revision 2.
    let first = (view.revision() - COMPARED_MAX).max(1) + 1;
    let mut cursor = LogCursor::at(first);
    let (mut transactions, mut next) = (VecDeque::new(), first);
    while let Some(record) = view.next_record(&mut cursor) {
        while next <= record.main() {
            transactions.push_front(None);
            next += 1;
        }
        let newest: &mut Option<Vec<RecordRef>> = transactions.front_mut().expect("it was added");
        newest.get_or_insert_default().push(record);
    }
    transactions
}

fn decode_operation(entry: &Entry) -> Option<LogOperation> {
    match entries::decode(entry) {
        Ok(EntryContent::Operation(operation)) => Some(operation),
        Ok(EntryContent::Nothing | EntryContent::Members(_)) | Err(_) => None,
    }
}

/// Pairs log operations with the revisions that they could have written, both newest first. Returns the number of
/// pairs, or `None` if an operation that always writes does not match its revision.
fn count_matches(
    operations: &[(LogIndex, Option<LogOperation>)],
    transactions: &VecDeque<Option<Vec<RecordRef>>>,
) -> Option<usize> {
    let mut left = transactions.iter();
    let (mut expected, mut count) = (left.next(), 0);
    for operation in operations.iter().filter_map(|(_, operation)| operation.as_ref()) {
        let Some(transaction) = expected else { break };
        match transaction {
            Some(records) if could_have_written(operation, records) => count += 1,
            Some(_) if always_writes(operation) => return None,
            // It has changed nothing.
            Some(_) => continue,
            None if always_writes(operation) => {}
            // There is no way to know whether this entry wrote the compacted revision.
            None => break,
        }
        expected = left.next();
    }
    Some(count)
}

/// True for a put that depends on no lease and no existing key, so that it creates a revision in any state.
fn always_writes(operation: &LogOperation) -> bool {
    matches!(
        operation,
        LogOperation::Put(PutRequest { lease: 0, ignore_value: false, ignore_lease: false, .. })
    )
}

/// True if the operation could have written these records.
fn could_have_written(operation: &LogOperation, records: &[RecordRef]) -> bool {
    match operation {
        LogOperation::Put(put) => matches!(records, [record] if put_matches(put, record)),
        LogOperation::DeleteRange(delete) => records.iter().all(|record| delete_matches(delete, record)),
        LogOperation::LeaseRevoke(_) => records.iter().all(RecordRef::is_tombstone),
        LogOperation::Txn(txn) => {
            let branches = || txn.success.iter().chain(&txn.failure);
            records.iter().all(|record| branches().any(|part| may_write(part, record)))
        }
        _ => false,
    }
}

fn may_write(part: &RequestOp, record: &RecordRef) -> bool {
    match part {
        RequestOp::Put(put) => put_matches(put, record),
        RequestOp::DeleteRange(delete) => delete_matches(delete, record),
        RequestOp::Txn(txn) => txn.success.iter().chain(&txn.failure).any(|part| may_write(part, record)),
        RequestOp::Range(_) | RequestOp::None => false,
    }
}

fn put_matches(put: &PutRequest, record: &RecordRef) -> bool {
    !record.is_tombstone()
        && record.key() == put.key
        && (put.ignore_value || record.value() == put.value)
        && (put.ignore_lease || record.lease() == put.lease)
}

fn delete_matches(delete: &DeleteRangeRequest, record: &RecordRef) -> bool {
    let key = record.key();
    record.is_tombstone()
        && match key_range(&delete.key, &delete.range_end) {
            KeyRange::Point(only) => key == only,
            KeyRange::From(first) => key >= &first[..],
            KeyRange::Between(first, end) => (&first[..]..&end[..]).contains(&key),
        }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::log_payload::{EntryHeader, encode_typed};
    use crate::api::requests::{PutView, TxnRequest};
    use crate::apply::Applier;
    use crate::apply::replay::replay;
    use crate::checkpoint::ReplicatedState;
    use etchd_stdx::prng::Prng;
    use etchd_stdx::types::Term;
    use etchd_store::mvcc::Store;

    fn entry(index: u64, random: &mut Prng) -> Entry {
        let header = EntryHeader { id: index, ..EntryHeader::default() };
        let key = format!("k{}", random.below(5));
        // Some values repeat.
        let value = format!("v{}", if random.chance(1, 2) { 0 } else { index });
        let put =
            PutRequest { key: key.clone().into(), value: value.clone().into(), ..PutRequest::default() };
        let delete = DeleteRangeRequest { key: key.clone().into(), ..DeleteRangeRequest::default() };
        let payload = match random.below(5) {
            0 => encode_typed(&header, &delete),
            1 => {
                let success = vec![RequestOp::DeleteRange(delete), RequestOp::Put(put)];
                encode_typed(&header, &TxnRequest { success, ..TxnRequest::default() })
            }
            2 => Vec::new(),
            _ => encode_typed(
                &header,
                &PutView { key: key.as_bytes(), value: value.as_bytes(), ..PutView::default() },
            ),
        };
        Entry { term: Term(1), index: LogIndex(index), payload: payload.into(), ..Entry::default() }
    }

    /// The keys with their values.
    fn pairs(state: &mut Applier) -> Vec<(String, Vec<u8>)> {
        let keys = (0..5).map(|key| format!("k{key}"));
        let pair = |key: String| {
            let version = state.store().live(key.as_bytes())?;
            let record = state.store().record(version.addr);
            Some((key, record.value().to_vec()))
        };
        keys.filter_map(pair).collect()
    }

    #[test]
    fn the_log_goes_on_where_the_state_ends() {
        for seed in 0..200 {
            let mut random = Prng::new(seed);
            let mut log: BTreeMap<LogIndex, Entry> =
                (1..=60).map(|index| (LogIndex(index), entry(index, &mut random))).collect();
            let end = LogIndex(20 + random.below(41));
            let mut whole = Applier::new(Store::new(1), ReplicatedState::default(), 2);
            let mut state = Applier::new(Store::new(1), ReplicatedState::default(), 2);
            for (index, entry) in &log {
                replay(&mut whole, entry, None).expect("it can be read");
                if *index <= end {
                    replay(&mut state, entry, None).expect("it can be read");
                }
            }
            // Only a part of the log is left. With very few entries before the end, others could look like
            // them.
            let first = LogIndex(1 + random.below(end.0 - 10));
            log = log.split_off(&first);
            let view = state.store_mut().view();
            let applied = last_applied(&view, &log);
            assert!(applied <= end, "seed {seed}: {applied:?} of {end:?}");
            for (_, entry) in log.range(applied.next()..) {
                replay(&mut state, entry, None).expect("it can be read");
            }
            assert_eq!(pairs(&mut state), pairs(&mut whole), "seed {seed}: {applied:?} of {end:?}");
        }
    }
}
