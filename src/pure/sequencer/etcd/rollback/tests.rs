//! Tests of which entries a rollback applies, and which versions it rejects.

use super::*;
use crate::etcd::wal::{EtcdWal, EtcdWalSegment, SegmentName};
use etchd_consensus::cluster::{Member, context};
use etchd_consensus::raft::{ConfChange, ConfChangeKind, EntryKind};
use etchd_state::api::log_payload;
use etchd_state::api::requests::{DowngradeInfoSet, InternalRequest, PutRequest};
use etchd_state::checkpoint::RestoredState;
use etchd_stdx::append::PageSource;
use etchd_stdx::types::{LogIndex, Term};

fn entry(word: &str, index: u64) -> Entry {
    let (verb, argument) = word.split_once('=').unwrap_or((word, ""));
    let change = |kind| {
        let id = argument.parse().unwrap();
        let peer_urls = vec![format!("http://m:{id}")];
        let context =
            context::encode(&Member { id, peer_urls, is_learner: verb == "learner", ..Member::default() });
        (
            EntryKind::ConfChange,
            ConfChange { id: 0, kind, member: MemberId(id), context: context.into() }.encode(),
        )
    };
    let request = |operation| {
        let request = InternalRequest { id: index, username: String::new(), auth_revision: 0, operation };
        (EntryKind::Normal, log_payload::encode(&request).into())
    };
    let ver = format!("{argument}.0");
    let (kind, payload) = match verb {
        "voter" => change(ConfChangeKind::AddNode),
        "learner" => change(ConfChangeKind::AddLearnerNode),
        "remove" => change(ConfChangeKind::RemoveNode),
        "version" => request(LogOperation::ClusterVersionSet(ver)),
        "downgrade" => request(LogOperation::DowngradeInfoSet(DowngradeInfoSet { enabled: true, ver })),
        _ => request(LogOperation::Put(PutRequest { key: "key".into(), ..PutRequest::default() })),
    };
    Entry { term: Term(2), index: LogIndex(index), kind, payload }
}

/// Converts the log of member 1. The word `|` stands for its commit index.
fn convert(log: &str) -> RollbackData {
    let commit = LogIndex(log.split(' ').position(|word| word == "|").unwrap() as u64);
    let words = log.split(' ').filter(|word| *word != "|");
    let entries = words.zip(1..).map(|(word, index)| entry(word, index)).collect();
    let hard_state = HardState { term: Term(5), vote: MemberId(2), commit };
    let empty = RestoredState::empty(1, PageSource::HEAP, &[]);
    let mut state = Applier::new(empty.store, empty.replicated, 2);
    let log = raft::StartState { hard_state, entries, ..raft::StartState::default() };
    RollbackData::new(WalIdentity { cluster_id: 9, member_id: 1 }, &mut state, log).unwrap()
}

#[test]
fn only_committed_entries_are_applied_and_the_rest_is_copied() {
    for (words, applied, revision, commit) in [
        ("voter=1 voter=2 put | put put", 3, 2, 3),
        ("voter=1 learner=2 put | put put", 5, 4, 5),
        ("voter=2 learner=1 put | put put", 3, 2, 3),
        ("voter=1 put | put voter=2 put", 4, 3, 4),
        ("voter=1 learner=2 learner=3 put | put", 2, 1, 4),
    ] {
        let rollback = convert(words);
        assert_eq!((rollback.view.applied.0, rollback.view.kv.revision()), (applied, revision), "{words}");
        let log = EtcdWal::read(&[EtcdWalSegment { name: SegmentName::FIRST, bytes: rollback.wal().into() }])
            .unwrap();
        let hard_state = HardState { term: Term(5), vote: MemberId(2), commit: LogIndex(commit) };
        assert_eq!((log.member.0, log.cluster, log.hard_state, log.last_index().0), (1, 9, hard_state, 5));
        assert_eq!(log.entries_after(LogIndex(applied)).unwrap(), rollback.tail, "{words}");
        let snapshot = snap::RaftSnapshot::decode(&rollback.snap().1).unwrap().0;
        assert_eq!((snapshot.metadata.term.0, snapshot.metadata.index.0), (2, applied));
        assert_eq!(log.snapshots.last(), Some(&snapshot.metadata));
        assert_eq!(snapshot.membership.unwrap().members, *rollback.view.members);
    }
}

#[test]
fn a_version_that_could_not_start_is_rejected() {
    use RollbackError::{ClusterNewer, ClusterOlder, OtherDowngrade, Removed, SecondLearner, Unsettled};
    for (words, minor, expected) in [
        ("version=3.5 |", 5, Ok(())),
        ("version=3.5 |", 6, Ok(())),
        ("version=3.0 |", 7, Ok(())),
        ("version=3.5 |", 7, Err(ClusterOlder(MinorVersion(3, 5)))),
        ("version=3.7 |", 6, Err(ClusterNewer(MinorVersion(3, 7)))),
        ("version=3.6 | put version=3.7 put", 6, Err(ClusterNewer(MinorVersion(3, 7)))),
        ("version=3.7 downgrade=3.6 version=3.6 |", 6, Ok(())),
        ("version=3.7 downgrade=3.6 | version=3.6", 6, Err(Unsettled)),
        ("version=3.7 | downgrade=3.6", 6, Err(Unsettled)),
        ("version=3.5 downgrade=3.4 |", 5, Err(OtherDowngrade(MinorVersion(3, 4)))),
        ("| version=3.7", 7, Err(Unsettled)),
        ("version=3.7 remove=1 |", 7, Err(Removed)),
        ("version=3.7 learner=3 learner=4 remove=1 |", 7, Err(SecondLearner)),
        ("version=3.7 learner=3 | learner=4", 7, Ok(())),
        ("version=3.7 learner=3 remove=3 learner=4 |", 7, Ok(())),
    ] {
        assert_eq!(
            convert(&format!("voter=1 voter=2 {words}")).check(MinorVersion(3, minor)),
            expected,
            "{words}"
        );
    }
    assert_eq!(convert("voter=2 version=3.7 | voter=1").check(MinorVersion(3, 7)), Err(Unsettled));
}
