//! Tests of a member whose data is larger than its memory.

use super::*;
use etchd_state::api::requests::{CompactionRequest, Compare, CompareOperand, RequestOp, TxnRequest};

/// Its margin is a quarter, and half of the rest is for records that wait for a checkpoint.
const LIMIT: u64 = 800_000;

const VALUE_BYTES: usize = 60_000;

impl NodeFixture {
    /// If a measurement is due, reports the in-memory records as the node's entire memory use.
    fn measure(&mut self, budget: u64) {
        let store = self.node.core.applier.store();
        let used = store
            .segments()
            .filter(|(_, image)| !image.is_in_file())
            .map(|(_, image)| image.len() as u64)
            .sum();
        self.node.watch_memory(self.now, |_| MemoryUse::within(LIMIT, used, Some(budget)));
    }

    fn put_large(&mut self, request: u64) {
        let put = PutRequest {
            key: format!("{request}").into(),
            value: vec![b'v'; VALUE_BYTES].into(),
            ..PutRequest::default()
        };
        let proposal = Proposal { cost: VALUE_BYTES as u64, ..self.proposal(LogOperation::Put(put)) };
        self.send_request(request, SequencerRequest::Propose(proposal));
    }

    /// Evicts all records to their files.
    fn move_to_files(&mut self) {
        self.node.storage.checkpoints.want();
        while self.node.core.counters.bytes_in_files < self.view().db_bytes {
            self.settle();
            self.measure(0);
        }
        self.cache.clear();
    }
}

fn fixture_with_files() -> NodeFixture {
    let mut fixture = fixture();
    fixture.put_large(1);
    fixture.settle();
    fixture.move_to_files();
    fixture
}

/// A member with more records in memory than may wait for a checkpoint.
fn crowded_fixture() -> NodeFixture {
    let mut fixture = fixture();
    for request in 1..=6 {
        fixture.put_large(request);
        fixture.settle();
    }
    fixture.measure(LIMIT);
    fixture
}

fn compare(target: i32, operand: CompareOperand) -> LogOperation {
    let compare = Compare { result: 0, target, key: "1".into(), operand, range_end: Bytes::new() };
    let put = PutRequest { key: "1".into(), value: "new".into(), prev_kv: true, ..PutRequest::default() };
    LogOperation::Txn(TxnRequest {
        compare: vec![compare],
        success: vec![RequestOp::Put(put)],
        failure: vec![],
    })
}

#[test]
fn segments_move_oldest_first_and_only_beyond_half_of_the_budget() {
    let mut fixture = fixture();
    for request in 1..=3 {
        fixture.put_large(request);
        fixture.settle();
        fixture.node.storage.checkpoints.want();
        fixture.settle();
    }
    let mut places = |budget| {
        for _ in 0..4 {
            fixture.node.storage.checkpoints.want();
            fixture.settle();
            fixture.measure(budget);
        }
        fixture.node.core.applier.store().segments().map(|(_, image)| image.is_in_file()).collect::<Vec<_>>()
    };
    assert_eq!(places(370_000), [false, false, false]);
    assert_eq!(places(350_000), [true, false, false]);
    assert_eq!(places(0), [true, true, true]);
    assert_eq!(
        fixture.reports.iter().filter(|report| matches!(report, NodeReport::ReadsFromDisk { .. })).count(),
        1
    );
}

#[test]
fn writes_wait_for_a_checkpoint_instead_of_being_rejected() {
    let mut fixture = crowded_fixture();
    fixture.put_large(7);
    fixture.settle();
    assert!(!fixture.replies().contains(&7) && !fixture.view().is_full());
    fixture.measure(LIMIT);
    fixture.settle();
    assert!(matches!(fixture.reply(7), SequencerReply::Applied(ApplyOutcome::Put { .. })));
}

#[test]
fn writes_that_run_ahead_go_on_with_each_file_of_a_checkpoint() {
    let mut fixture = fixture();
    for request in 1..=3 {
        fixture.put_large(request);
        fixture.settle();
    }
    fixture.measure(LIMIT);
    fixture.put_large(4);
    fixture.turn();
    assert!(fixture.in_flight.is_none(), "it waits before the memory is crowded");
    let (token, job) = fixture.jobs.remove(0);
    assert!(matches!(job, FileJob::Write { is_urgent: true, .. }));
    fixture.node.handle_file_done(token, Ok(()), fixture.now);
    fixture.measure(LIMIT);
    fixture.turn();
    assert!(fixture.in_flight.is_some(), "it does not wait for the manifest");
}

/// A member with 720 KB of live records in files, each of which also has a dead record.
fn fragmented_fixture() -> NodeFixture {
    let mut fixture = fixture_as(wal::WalConfig::standard(), |config| config.clean_units = 8);
    fixture.node.testing().set_record_segment_bytes(100_000);
    fixture.settle();
    for request in 1..=12 {
        fixture.put_large(request);
        fixture.put(100 + request, "overwritten");
        fixture.settle();
        fixture.move_to_files();
    }
    let revision = fixture.view().kv.revision();
    fixture.propose(200, LogOperation::Compaction(CompactionRequest { revision, physical: false }));
    fixture.settle();
    fixture
}

impl NodeFixture {
    /// Cleans until the node pauses or finishes, without completing any file job.
    fn clean_ahead_of_disk(&mut self) {
        self.measure(0);
        while self.node.wants_cleaning(ReaderPins::NONE) {
            self.node.clean(ReaderPins::NONE);
            self.turn();
            self.fetches.drain(..).for_each(Fetch::carry_out);
            self.measure(0);
        }
        self.turn();
    }
}

#[test]
fn the_cleaner_waits_for_a_checkpoint_before_puts_do() {
    let mut fixture = fragmented_fixture();
    fixture.send_request(201, SequencerRequest::Defragment);
    for request in 300..340 {
        fixture.clean_ahead_of_disk();
        assert!(request > 300 || fixture.node.storage.cleaner.is_in_pass(), "the cleaner has paused");
        let put = LogOperation::Put(PutRequest { key: format!("{request}").into(), ..PutRequest::default() });
        let proposal = Proposal { cost: 100, ..fixture.proposal(put) };
        fixture.send_request(request, SequencerRequest::Propose(proposal));
        fixture.turn();
        assert!(fixture.in_flight.is_some(), "put {request} does not wait for the checkpoint");
        for _ in 0..4 {
            fixture.settle();
            fixture.measure(0);
        }
    }
    assert!(matches!(fixture.reply(201), SequencerReply::Done));
}

#[test]
fn the_cleaner_does_not_wait_for_a_checkpoint_that_has_no_space() {
    let mut fixture = fragmented_fixture();
    fixture.send_request(201, SequencerRequest::Defragment);
    fixture.clean_ahead_of_disk();
    fixture.node.handle_file_done(JobToken::Checkpoint, Err(NoSpace), fixture.now);
    fixture.measure(0);
    assert!(fixture.node.wants_cleaning(ReaderPins::NONE));
}

#[test]
fn a_put_at_the_quota_does_not_wait_for_the_whole_pass() {
    let mut fixture = fragmented_fixture();
    fixture.node.core.config.settings.quota_bytes = Some(fixture.view().db_bytes + VALUE_BYTES as u64);
    fixture.put_large(300);
    fixture.turn();
    assert!(fixture.in_flight.is_none(), "it does not fit");
    fixture.clean_ahead_of_disk();
    assert!(fixture.in_flight.is_some() && fixture.node.storage.cleaner.is_in_pass());
}

#[test]
fn a_write_that_waits_for_a_disk_that_stands_still_times_out() {
    let mut fixture = crowded_fixture();
    fixture.put_large(7);
    fixture.turn();
    assert!(fixture.node.next_timeout().is_some_and(|at| at <= fixture.now + Duration::from_secs(1)));
    fixture.now = fixture.now + Duration::from_secs(7);
    fixture.turn();
    assert!(matches!(fixture.reply(7), SequencerReply::Rejected(RequestRejection::NotProposed)));
}

#[test]
fn only_an_entry_that_reads_a_value_waits_for_it() {
    let keep_value = PutRequest { key: "1".into(), ignore_value: true, ..PutRequest::default() };
    let delete = DeleteRangeRequest { key: "0".into(), range_end: "9".into(), prev_kv: true };
    let cases = [
        (compare(2, CompareOperand::ModRevision(2)), false),
        (LogOperation::DeleteRange(delete), false),
        (compare(3, CompareOperand::Value(vec![b'v'; VALUE_BYTES].into())), true),
        (LogOperation::Put(keep_value), true),
    ];
    for (operation, reads) in cases {
        let mut fixture = fixture_with_files();
        fixture.propose(2, operation);
        fixture.settle();
        assert_eq!((fixture.fetches.len(), fixture.replies().contains(&2)), (usize::from(reads), !reads));
        fixture.fetches.drain(..).for_each(Fetch::carry_out);
        fixture.settle();
        assert!(
            matches!(fixture.reply(2), SequencerReply::Applied(outcome) if outcome.revision_of_write() == Some(3))
        );
        assert_eq!((fixture.cache.take_faults(), fixture.cache.has_loaded()), (0, reads));
    }
}

#[test]
fn a_compaction_reads_all_records_only_if_members_compare_its_hash() {
    for compactions in [None, Some(Duration::from_secs(60))] {
        let mut fixture = fixture_with_files();
        fixture.node.core.policy.corruption_checks.compactions = compactions;
        fixture.propose(2, LogOperation::Compaction(CompactionRequest { revision: 2, physical: false }));
        fixture.settle();
        while fixture.node.wants_cleaning(ReaderPins::NONE) {
            fixture.node.clean(ReaderPins::NONE);
            fixture.settle();
            fixture.fetches.drain(..).for_each(Fetch::carry_out);
        }
        assert_eq!(fixture.view().hashes.len(), usize::from(compactions.is_some()));
    }
}

#[test]
fn a_corrupt_file_ends_the_member_if_it_is_the_only_copy() {
    let mut fixture = fixture_with_files();
    let (name, corruption) = (FileName::Records(1), "a bit".to_owned());
    find_corruption(&mut fixture, name, corruption.clone());
    assert_eq!(fixture.node.status().fatal_error(), Some(&FatalError::Corrupt { name, corruption }));
}

#[test]
fn a_mapped_file_that_was_removed_is_written_again() {
    let (mut fixture, file) = (fixture_with_files(), StoredFile::Checkpoint(FileName::Records(1)));
    fixture.now = fixture.now + Duration::from_secs(61);
    fixture.turn();
    assert!(
        fixture
            .jobs
            .iter()
            .any(|(_, job)| matches!(job, FileJob::Find { files } if files.contains_key(&file)))
    );
    fixture.files.clear();
    fixture.node.handle_event(NodeEvent::FileMissing(file), fixture.now);
    fixture.settle();
    assert!(fixture.files.iter().any(|job| matches!(job, Job::Written(FileName::Records(2)))));
    assert_eq!(fixture.node.status().fatal_error(), None);
}
