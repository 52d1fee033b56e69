//! Tests with data directories of real members (see `cases/README.md`), intact and corrupt.

use std::io::Read;
use std::sync::Arc;

use bytes::Bytes;

use super::import::{self, EtcdImport, ImportAs, ImportedState};
use super::membership::EtcdMembership;
use super::received::InstallMark;
use super::samples::{database, long_database};
use super::schema::tests::bytes;
use super::schema::{AuthTables, KeyRecord, RevisionKey, StoredLease};
use super::snap::RaftSnapshot;
use super::source::{EtcdSource, SourceError, SourceFiles, check_snapshot};
use super::wal::{self, EtcdWal, EtcdWalSegment, RecordError, SegmentName};
use super::wal_writer::{EtcdWalWriter, encode_varint_fields};
use etchd_consensus::cluster::{Member, cluster_id};
use etchd_consensus::raft::{ConfChange, ConfChangeKind, ConfState, Entry, EntryKind, HardState, MemberId};
use etchd_consensus::wal::WalIdentity;
use etchd_protocol::wire::protobuf as pb;
use etchd_state::api::log_payload;
use etchd_state::api::requests::{
    AuthOperation, InternalRequest, LeaseGrantRequest, LeaseRevokeRequest, LogOperation, MemberAttributes,
    PutRequest,
};
use etchd_state::api::responses::AlarmMember;
use etchd_state::apply::Applier;
use etchd_state::apply::entries::{self, EntryContent};
use etchd_state::auth::Caller;
use etchd_state::checkpoint::{CheckpointReader, check_segment};
use etchd_stdx::append::PageSource;
use etchd_stdx::types::{LogIndex, Term};
use etchd_stdx::work::{SliceStep, WorkBudget};
use etchd_stdx::workers::Workers;
use etchd_store::files::FileName;
use etchd_store::mvcc::{CheckedImage, HashWalk, SealedSegment};

/// The files of a member: its database, its Raft snapshot and its WAL.
#[derive(Clone)]
struct Case {
    database: Vec<u8>,
    snapshot: Vec<u8>,
    log: Vec<u8>,
}

fn unpack(packed: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    flate2::read::GzDecoder::new(packed).read_to_end(&mut bytes).unwrap();
    bytes
}

macro_rules! case {
    ($release:literal) => {
        Case {
            database: unpack(include_bytes!(concat!("cases/", $release, "/db.gz"))),
            snapshot: unpack(include_bytes!(concat!("cases/", $release, "/snap.gz"))),
            log: unpack(include_bytes!(concat!("cases/", $release, "/wal.gz"))),
        }
    };
}

const MEMBER: MemberId = MemberId(13195394291058371180);
/// The index of the Raft snapshot.
const SNAPSHOT: LogIndex = LogIndex(26);
const LAST: LogIndex = LogIndex(47);

fn segment(sequence: u64, bytes: &[u8]) -> EtcdWalSegment {
    EtcdWalSegment { name: SegmentName { sequence, index: 0 }, bytes: Bytes::copy_from_slice(bytes) }
}

impl Case {
    fn files(&self) -> SourceFiles<'_> {
        SourceFiles {
            database: &self.database,
            received: Vec::new(),
            snapshots: vec![Bytes::copy_from_slice(&self.snapshot)],
            log: vec![segment(0, &self.log)],
        }
    }
}

#[test]
fn what_members_have_left_is_understood() {
    let cases = [
        (case!("3.5.1"), None, "3.5.0", [0x6a6c_a284_4c3c_3606, 0x6a6c_a284_4c3c_3630]),
        (case!("3.7.3"), Some("3.7.0"), "3.7.0", [0x6a6c_a284_4c74_f629, 0x6a6c_a284_4c74_f653]),
    ];
    for (case, storage, version, leases) in cases {
        let source = EtcdSource::of_member(&case.files()).unwrap();
        let identity = source.member.unwrap();
        assert_eq!((identity.member, identity.cluster), (MEMBER, 2037210783374497686));
        assert_eq!((identity.hard_state.term, identity.hard_state.vote), (Term(2), MEMBER));
        let last = source.entries.last().unwrap();
        assert_eq!((last.term, last.index), (Term(2), LAST));
        assert_eq!(source.entries[0].index, source.applied.1.next());

        let tables = &source.tables;
        assert_eq!(tables.storage_version.as_deref(), storage);
        assert_eq!((tables.scheduled_compaction, tables.finished_compaction), (Some(13), Some(13)));
        assert_eq!(tables.conf_state, Some(ConfState { voters: vec![MEMBER], learners: vec![] }));
        assert_eq!((tables.auth.is_enabled, tables.auth.revision), (false, 5));
        assert_eq!((&*tables.auth.users[0].name, &*tables.auth.roles[0].name), ("u1", "r1"));
        let member = Member {
            id: MEMBER.0,
            name: "default".to_owned(),
            peer_urls: vec!["http://127.0.0.1:2380".to_owned()],
            client_urls: vec!["http://127.0.0.1:2379".to_owned()],
            is_learner: false,
        };
        assert_eq!(tables.membership.members, [member]);
        assert_eq!(tables.membership.removed.len(), 1, "a learner came and went");
        assert_eq!(tables.membership.cluster_version.as_deref(), Some(version));

        let mut records = source.records.clone();
        let mut revisions = Vec::new();
        while let Some((key, value)) = records.next().unwrap() {
            revisions.push(KeyRecord::decode(key, value).unwrap().main);
        }
        // Requests after the last database commit. 3.7.3 commits at once when a lease is revoked.
        let operations: Vec<LogOperation> = requests(&source.entries).map(|one| one.operation).collect();
        let revoke = LogOperation::LeaseRevoke(LeaseRevokeRequest { id: leases[0] });
        if storage.is_none() {
            assert_eq!(tables.leases, [StoredLease { id: leases[0], ttl: 3_000, remaining_ttl: 0 }]);
            assert_eq!((revisions.last(), &operations[0]), (Some(&31), &revoke));
        } else {
            assert_eq!((&tables.leases[..], revisions.last()), (&[][..], Some(&32)));
        }
        let [.., txn, grant, put, delete] = &operations[..] else { panic!("there are four") };
        assert!(matches!(txn, LogOperation::Txn(txn) if txn.success.len() == 3));
        assert_eq!(*grant, LogOperation::LeaseGrant(LeaseGrantRequest::new(500, leases[1])));
        let request =
            PutRequest { key: "t3".into(), value: "z".into(), lease: leases[1], ..PutRequest::default() };
        assert_eq!(*put, LogOperation::Put(request));
        assert!(matches!(delete, LogOperation::DeleteRange(_)));
    }
}

#[test]
fn a_storage_version_that_a_restore_has_left_does_not_hide_the_members_of_the_log() {
    let case = case!("3.5.1");
    let mut source = EtcdSource::from_database(&case.database).unwrap();
    source.tables.storage_version = Some("3.7.0".to_owned());
    source.tables.membership.members[0].client_urls.clear();
    let log = EtcdWal::read(&[segment(0, &case.log)]).unwrap();
    source.replay_log(&log, RaftSnapshot::decode(&case.snapshot).map(|(snapshot, _)| snapshot)).unwrap();
    assert_eq!(source.tables.membership.members[0].client_urls, ["http://127.0.0.1:2379"]);
}

#[test]
fn a_log_may_end_anywhere_in_its_last_file() {
    let case = case!("3.5.1");
    let whole = EtcdWal::read(&[segment(0, &case.log)]).unwrap();
    let entries = whole.entries_after(LogIndex(0)).unwrap();
    assert_eq!((entries.len() as u64, whole.torn), (LAST.0, None));
    assert_eq!(entries[0].kind, EntryKind::ConfChange);
    let end = case.log.iter().rposition(|byte| *byte != 0).unwrap();
    let mut lengths = Vec::new();
    for length in (end - 300..end).rev() {
        let log = EtcdWal::read(&[segment(0, &case.log[..length])]).unwrap();
        let found = log.entries_after(LogIndex(0)).unwrap();
        assert_eq!(found, entries[..found.len()], "cut at {length}");
        lengths.push(found.len());
        // Some sectors at the end were never written.
        let mut zeros = case.log.clone();
        zeros[length / 512 * 512..].fill(0);
        let found = EtcdWal::read(&[segment(0, &zeros)]).unwrap().entries_after(LogIndex(0)).unwrap();
        assert_eq!(found, entries[..found.len()], "zeros from {length}");
    }
    assert!(lengths.is_sorted_by(|a, b| a >= b) && lengths[299] < lengths[0]);
    // Only the last file may end within a record.
    let segments = [segment(0, &case.log[..end - 5]), segment(1, &case.log)];
    let error = EtcdWal::read(&segments).unwrap_err().to_string();
    assert!(error.starts_with("0000000000000000-0000000000000000.wal: the record at byte "), "{error}");
    assert!(error.ends_with(" is truncated"), "{error}");
}

#[test]
fn a_corrupt_log_is_rejected() {
    let case = case!("3.7.3");
    let whole = EtcdSource::of_member(&case.files()).unwrap();
    let end = case.log.iter().rposition(|byte| *byte != 0).unwrap();
    let mut accepted = 0;
    for at in 0..end {
        let mut corrupt = case.clone();
        corrupt.log[at] ^= 4;
        // A record with a wrong length may look like an incomplete last record.
        if let Ok(found @ EtcdSource { early_wal_end: None, .. }) = EtcdSource::of_member(&corrupt.files()) {
            assert_eq!(found.entries, whole.entries[..found.entries.len()], "byte {at}");
            accepted += usize::from(found.entries.len() < whole.entries.len());
        }
    }
    assert!(accepted < 100, "{accepted} of {end}, in the last records");
    let record = |error| wal::EtcdWalError::Record { segment: segment(0, b"").name, offset: 80, error };
    let mut corrupt = case.log.clone();
    corrupt[100] ^= 4;
    assert_eq!(EtcdWal::read(&[segment(0, &corrupt)]).unwrap_err(), record(RecordError::Checksum));
    assert_eq!(EtcdWal::read(&[]).unwrap_err(), wal::EtcdWalError::Empty);
    let missing = EtcdWal::read(&[segment(0, &case.log), segment(2, &case.log)]).unwrap_err();
    assert_eq!(
        missing.to_string(),
        "0000000000000002-0000000000000000.wal does not follow the previous WAL file"
    );
}

#[test]
fn names_of_log_files_are_read() {
    let name = SegmentName::parse("0000000000000001-00000000000014f8.wal").unwrap();
    assert_eq!((name.sequence, name.index), (1, 0x14f8));
    assert_eq!(name.to_string(), "0000000000000001-00000000000014f8.wal");
    for other in [
        "0.tmp",
        "0000000000000001-00000000000014f8.wal.broken",
        "1-2.wal",
        "+000000000000001-00000000000014f8.wal",
    ] {
        assert_eq!(SegmentName::parse(other), None, "{other}");
    }
}

#[test]
fn a_member_goes_on_from_what_it_has() {
    // Up to 3.5 the members are read from the Raft snapshot, or from the beginning of the WAL.
    let case = case!("3.5.1");
    let whole = EtcdSource::of_member(&case.files()).unwrap();
    let mut files = case.files();
    files.snapshots[0] = Bytes::from_static(b"damaged");
    let replayed = EtcdSource::of_member(&files).unwrap();
    assert_eq!((&replayed.tables, &replayed.entries), (&whole.tables, &whole.entries));

    // The leader has sent a database that has not replaced the old one yet.
    let old = case!("3.7.3");
    let mut files = case.files();
    let empty = database(|_| Vec::new(), &["key", "meta"]);
    files.database = &empty;
    let behind = SourceError::Behind { database: LogIndex(0), snapshot: SNAPSHOT };
    assert_eq!(EtcdSource::of_member(&files).unwrap_err(), behind);
    files.received = vec![(LogIndex(1), &old.database), (SNAPSHOT, &case.database)];
    assert_eq!(EtcdSource::of_member(&files).unwrap().tables, whole.tables);
}

#[test]
fn a_snapshot_is_known_by_its_checksum() {
    use aws_lc_rs::digest::{SHA256, digest};
    let database = case!("3.7.3").database;
    let file = [database.clone(), digest(&SHA256, &database).as_ref().to_vec()].concat();
    assert_eq!(check_snapshot(&file).unwrap(), database);
    let source = EtcdSource::from_database(&database).unwrap();
    assert_eq!((source.member, source.entries.len(), source.applied.1), (None, 0, LogIndex(43)));
    assert_eq!(check_snapshot(&database).unwrap_err(), SourceError::NoChecksum);
    for at in [0, database.len() / 2, file.len() - 1] {
        let mut corrupt = file.clone();
        corrupt[at] ^= 1;
        assert_eq!(check_snapshot(&corrupt).unwrap_err(), SourceError::Checksum);
    }
}

/// Payloads that etcd 3.5.1 wrote.
#[test]
fn requests_that_etchd_does_not_know_are_reported_by_name() {
    let decode = |kind, payload: &[u8]| {
        let entry =
            Entry { term: Term(2), index: LogIndex(7), kind, payload: Bytes::copy_from_slice(payload) };
        entries::decode(&entry).map_err(|error| error.to_string())
    };
    let normal = |hex: &str| decode(EntryKind::Normal, &bytes(hex));
    let header = "a2060b 0884f2de83c2bfa8b39101";
    assert_eq!(normal(""), Ok(EntryContent::Nothing));
    assert_eq!(
        normal(&format!("{header} c23e00")),
        Ok(EntryContent::Operation(LogOperation::Auth(AuthOperation::Enable)))
    );
    assert_eq!(
        normal(&format!("{header} e24406 0a0175 120170")).unwrap_err(),
        "log entry 7 sets a password in the etcd 3.4 format: start etcd once more, so that it applies the entry to its database"
    );
    assert!(normal(&format!("{header} e2440a 0a0175 120170 1a020801")).is_ok(), "it needs none");
    assert_eq!(
        normal(&format!("{header} ba5100")).unwrap_err(),
        "log entry 7 contains a request that etchd does not support (field 1303 of InternalRaftRequest)"
    );
    assert_eq!(normal("ff").unwrap_err(), "log entry 7 cannot be decoded");
    assert!(decode(EntryKind::ConfChangeV2, b"").is_err());

    let v2 = |method: &str, path: &str, value: &str| {
        let mut payload = vec![8, 5];
        for (tag, text) in [(0x12, method), (0x1a, path), (0x22, value)] {
            payload.extend([tag, text.len() as u8]);
            payload.extend(text.bytes());
        }
        payload
    };
    let attributes = r#"{"name":"m1","clientURLs":["http://127.0.0.1:42371"]}"#;
    let attributes = v2("PUT", "/0/members/70ccd75877af4a1c/attributes", attributes);
    let expected = EntryContent::Operation(LogOperation::ClusterMemberAttrSet(MemberAttributes {
        member_id: 0x70cc_d758_77af_4a1c,
        name: "m1".to_owned(),
        client_urls: vec!["http://127.0.0.1:42371".to_owned()],
    }));
    assert_eq!(decode(EntryKind::Normal, &attributes), Ok(expected.clone()));
    let wrapped = [&[0x12, attributes.len() as u8][..], &attributes].concat();
    assert_eq!(decode(EntryKind::Normal, &wrapped), Ok(expected));
    let version = EntryContent::Operation(LogOperation::ClusterVersionSet("3.5.0".to_owned()));
    assert_eq!(decode(EntryKind::Normal, &v2("PUT", "/0/version", "3.5.0")), Ok(version));
    assert_eq!(decode(EntryKind::Normal, &v2("SYNC", "", "")), Ok(EntryContent::Nothing));
    assert_eq!(decode(EntryKind::Normal, &v2("PUT", "/1/key", "value")), Ok(EntryContent::Nothing));
}

#[test]
fn members_change_as_in_etcd() {
    let mut membership = EtcdMembership::default();
    let mut change = |kind, id: u64, context: &str| {
        let context = Bytes::copy_from_slice(context.as_bytes());
        membership.apply(&ConfChange { id: 0, kind, member: MemberId(id), context }).expect("readable");
        let shown = membership.members.iter().map(|member| {
            format!("{}{}{}", member.id, if member.is_learner { "?" } else { "" }, member.peer_urls.concat())
        });
        (shown.collect::<Vec<_>>().join(" "), membership.removed.clone())
    };
    use ConfChangeKind::{AddLearnerNode, AddNode, RemoveNode, UpdateNode};
    assert_eq!(change(AddNode, 5, r#"{"id":5,"peerURLs":["a"],"name":"m"}"#).0, "5a");
    assert_eq!(change(AddNode, 5, r#"{"id":5,"peerURLs":["b"]}"#).0, "5a", "it is there");
    assert_eq!(change(AddLearnerNode, 3, r#"{"id":3,"peerURLs":["a"],"isLearner":true}"#).0, "5a", "taken");
    assert_eq!(change(AddLearnerNode, 3, r#"{"id":3,"peerURLs":["c"],"isLearner":true}"#).0, "3?c 5a");
    assert_eq!(change(UpdateNode, 3, r#"{"id":3,"peerURLs":["d"]}"#).0, "3?d 5a");
    assert_eq!(change(AddNode, 3, r#"{"id":3,"peerURLs":null,"isPromote":true}"#).0, "3d 5a");
    assert_eq!(change(RemoveNode, 4, "").1, [0_u64; 0]);
    assert_eq!(change(RemoveNode, 3, ""), ("5a".to_owned(), vec![3]));
    assert_eq!(change(AddNode, 3, r#"{"id":3,"peerURLs":["c"]}"#).0, "5a", "it does not come back");
}

/// The requests in the entries of etchd's log.
fn requests(entries: &[Entry]) -> impl Iterator<Item = InternalRequest> {
    let some = entries.iter().filter(|entry| !entry.payload.is_empty());
    some.map(|entry| log_payload::decode(&entry.payload).unwrap())
}

/// A member that has started with the imported data.
struct Started {
    state: Applier,
    identity: WalIdentity,
    hard_state: HardState,
    applied: (Term, LogIndex),
}

fn options(import_as: ImportAs, revision_bump: i64) -> import::ImportOptions {
    import::ImportOptions { import_as, revision_bump, pages: PageSource::HEAP }
}

fn segments(import: &mut EtcdImport<'_>) -> Result<Vec<SealedSegment>, import::ImportError> {
    std::iter::from_fn(|| import.next_segment().transpose()).collect()
}

fn check(segment: &SealedSegment) -> CheckedImage {
    let (name, bytes) = (FileName::Records(segment.file), segment.image.len() as u64);
    check_segment(name, bytes, Arc::clone(&segment.image)).unwrap()
}

fn start(
    source: EtcdSource<'_>,
    import_as: ImportAs,
    revision_bump: i64,
) -> Result<Started, import::ImportError> {
    let mut import = EtcdImport::new(source, options(import_as, revision_bump))?;
    let segments = segments(&mut import)?;
    let ImportedState { manifest, replicated, hard_state, entries } = import.finish();

    let name = FileName::Manifest(1);
    let mut restore = CheckpointReader::new(name, &manifest.encode(), 1, PageSource::HEAP).unwrap();
    restore.add_state(&replicated.encode()).unwrap();
    for (nth, segment) in segments.iter().enumerate() {
        restore.add_segment(restore.scan(nth).finish(Arc::clone(&segment.image))).unwrap();
    }
    let restored = restore.finish(&[name], Workers::ALONE);
    let mut state = Applier::new(restored.store, restored.replicated, 2);
    for request in requests(&entries) {
        let caller = Caller { name: &request.username, revision: request.auth_revision };
        if state.begin(caller, request.operation).is_none() {
            while !matches!(state.step(&mut WorkBudget::new(u32::MAX)), SliceStep::Done(_)) {}
        }
    }
    let applied = entries.last().map_or(restored.applied, |last| (last.term, last.index));
    Ok(Started { state, identity: restored.identity.unwrap(), hard_state, applied })
}

fn hash_at(state: &mut Applier, revision: i64) -> u32 {
    let view = state.store_mut().view();
    match HashWalk::new(&view, revision).step(&view, &mut WorkBudget::new(u32::MAX)) {
        SliceStep::Done(hash) => hash,
        SliceStep::More => unreachable!("there was work enough"),
    }
}

/// The hashes are those that the members themselves returned for HashKV after a restart.
#[test]
fn an_imported_member_goes_on_as_it_would_have() {
    let cases = [
        (case!("3.5.1"), [2360583926, 1295925666, 580455375, 816201681], 0x6a6c_a284_4c3c_3630),
        (case!("3.7.3"), [2360583926, 1295925666, 249018174, 2404194698], 0x6a6c_a284_4c74_f653),
    ];
    for (case, hashes, lease) in cases {
        let source = EtcdSource::of_member(&case.files()).unwrap();
        let auth = source.tables.auth.clone();
        let Started { mut state, identity, hard_state, applied } =
            start(source, ImportAs::Itself, 0).unwrap();
        assert_eq!((identity.member_id, identity.cluster_id), (MEMBER.0, 2037210783374497686));
        assert_eq!(hard_state, HardState { term: Term(2), vote: MEMBER, commit: LAST });
        assert_eq!(applied, (Term(2), LAST));
        assert_eq!((state.store().revision(), state.store().compact_revision()), (35, 13));
        assert_eq!([14, 20, 31, 35].map(|revision| hash_at(&mut state, revision)), hashes);
        while state.store_mut().clean(13, true, &mut WorkBudget::new(1_000)) != SliceStep::Done(()) {}
        assert_eq!([14, 20, 31, 35].map(|revision| hash_at(&mut state, revision)), hashes, "after cleaning");

        let leases = state.leases();
        let keys = leases.get(lease).unwrap().keys.iter().map(|(key, _)| &key[..]);
        assert_eq!((leases.len(), keys.collect::<Vec<_>>()), (1, vec![&b"t3"[..]]));
        assert_eq!((state.members().len(), state.removed_members().ids.len()), (1, 1));
        assert_eq!((auth.revision, AuthTables::from(state.auth())), (5, auth));
    }
}

#[test]
fn a_snapshot_becomes_a_new_cluster() {
    let database = case!("3.7.3").database;
    let alarm = AlarmMember { member_id: MEMBER.0, alarm: 2 };
    let source = || {
        let mut source = EtcdSource::from_database(&database).unwrap();
        source.tables.alarms.push(alarm);
        source
    };
    assert_eq!(start(source(), ImportAs::Itself, 0).err(), Some(import::ImportError::NoMember));
    let member = Member { id: 7, name: "m".to_owned(), ..Member::default() };
    let import_as = ImportAs::New { own: MemberId(7), members: vec![member.clone()] };
    let Started { mut state, identity, hard_state, applied } = start(source(), import_as.clone(), 0).unwrap();
    assert_eq!((identity.member_id, identity.cluster_id), (7, cluster_id(&[7])));
    assert_eq!((hard_state.commit, applied), (LogIndex(1), (Term(1), LogIndex(1))));
    assert_eq!((state.members()[..].to_vec(), state.removed_members().ids.len()), (vec![member], 0));
    assert_eq!((hash_at(&mut state, 20), state.replicated().alarms), (1295925666, vec![alarm]));

    let mut bumped = start(source(), import_as.clone(), 1_000).unwrap().state;
    assert_eq!((bumped.store().revision(), bumped.store().compact_revision()), (1_032, 1_032));
    assert_eq!(bumped.store().live(b"last").map(|version| version.main), Some(31));
    // Another import keeps the marker record, and with it the hash.
    let hash = hash_at(&mut bumped, 1_032);
    let record = KeyRecord::decode(RevisionKey::new(1_032, 0, false).as_bytes(), b"").unwrap();
    assert_eq!((record.key, record.main), (&b""[..], 1_032));
    assert_ne!(hash, hash_at(&mut state, 32));
    assert_eq!(start(source(), import_as, i64::MAX).err(), Some(import::ImportError::RevisionBump));
}

/// The index, the term, the vote and the ids are those that `etcdutl snapshot restore` produces.
#[test]
fn a_snapshot_becomes_each_member_of_a_new_cluster() {
    let database = case!("3.7.3").database;
    let members = [9, 7, 8].map(|id| Member { id, ..Member::default() });
    let ids = [7, 8, 9];
    for own in ids {
        let import_as = ImportAs::New { own: MemberId(own), members: members.to_vec() };
        let started = start(EtcdSource::from_database(&database).unwrap(), import_as, 0).unwrap();
        assert_eq!(started.identity, WalIdentity { cluster_id: cluster_id(&ids), member_id: own });
        assert_eq!(started.applied, (Term(1), LogIndex(3)));
        assert_eq!(started.hard_state, HardState { term: Term(1), vote: MemberId(7), commit: LogIndex(3) });
        assert!(started.state.members().iter().map(|member| member.id).eq(ids), "as Raft's voters are");
    }
}

#[test]
fn who_needs_others_is_rejected() {
    let case = case!("3.5.1");
    let source = || EtcdSource::of_member(&case.files()).unwrap();
    let mut several = source();
    several.tables.membership.members.push(Member { id: 9, ..Member::default() });
    let rejected = start(several.clone(), ImportAs::Itself, 0).err().unwrap();
    assert_eq!(rejected.to_string(), "its cluster has 1 other members");
    let rejection = |version: &str, import_as| {
        let mut old = several.clone();
        old.tables.membership.cluster_version = Some(version.to_owned());
        EtcdImport::new(old, options(import_as, 0)).err()
    };
    let old = import::ImportError::OldCluster("3.4.0".to_owned());
    assert_eq!(rejection("3.4.0", ImportAs::ItselfInPlace), Some(old), "its members would end");
    assert_eq!(rejection("3.5.0", ImportAs::ItselfInPlace), None);
    assert_eq!(rejection("3.4.0", ImportAs::ItselfAlone), None);
    assert_eq!(
        rejection("3.8.0", ImportAs::ItselfInPlace),
        Some(import::ImportError::NewCluster("3.8.0".to_owned()))
    );
    let alone = start(several, ImportAs::ItselfAlone, 0).unwrap();
    assert_eq!(alone.identity.member_id, MEMBER.0);
    assert_eq!(alone.state.members().len(), 1);
    assert!(alone.state.removed_members().ids.contains(&9));
}

/// The ids of the members, with `?` after each learner.
fn votes(members: &[Member]) -> String {
    let shown =
        members.iter().map(|member| format!("{}{}", member.id, if member.is_learner { "?" } else { "" }));
    shown.collect::<Vec<_>>().join(" ")
}

fn listed(id: u64, is_learner: bool) -> Member {
    Member { id, is_learner, peer_urls: vec![format!("http://m:{id}")], ..Member::default() }
}

fn conf_state(voters: &[u64], learners: &[u64]) -> ConfState {
    let ids = |ids: &[u64]| ids.iter().copied().map(MemberId).collect();
    ConfState { voters: ids(voters), learners: ids(learners) }
}

#[test]
fn a_single_member_that_is_taken_over_may_keep_a_version_that_etchd_can_have() {
    let case = case!("3.5.1");
    for (version, import_as, kept) in [
        ("3.5.0", ImportAs::ItselfInPlace, Some("3.5.0")),
        ("3.4.0", ImportAs::ItselfInPlace, None),
        ("3.5.0", ImportAs::ItselfAlone, None),
    ] {
        let mut source = EtcdSource::of_member(&case.files()).unwrap();
        source.tables.membership.cluster_version = Some(version.to_owned());
        let imported = EtcdImport::new(source, options(import_as, 0)).unwrap().finish();
        assert_eq!(imported.replicated.cluster_version.as_deref(), kept);
    }
}

#[test]
fn a_member_that_is_not_in_its_own_list_does_not_go_on_alone() {
    let case = case!("3.5.1");
    let mut source = EtcdSource::of_member(&case.files()).unwrap();
    source.tables.membership.members = vec![listed(9, false)];
    source.members_before = source.tables.membership.clone();
    let import = |source| EtcdImport::new(source, options(ImportAs::ItselfInPlace, 0));
    assert_eq!(
        votes(&import(source.clone()).unwrap().finish().replicated.members),
        "9",
        "it has just joined"
    );
    source.tables.membership.removed.push(MEMBER.0);
    assert_eq!(import(source).err(), Some(import::ImportError::Removed));
}

#[test]
fn the_members_of_a_received_database_are_those_of_its_message() {
    let case = case!("3.5.1");
    let stored = vec![listed(1, true), listed(2, true), listed(3, false), listed(4, false)];
    let moved =
        Member { name: "moved".to_owned(), peer_urls: vec!["http://new:1".to_owned()], ..listed(1, false) };
    let reported = EtcdMembership {
        members: vec![moved.clone(), listed(2, false), listed(3, false)],
        removed: vec![4],
        cluster_version: None,
    };
    let installed = |membership| {
        let mut source = EtcdSource::from_database(&case.database).unwrap();
        source.tables.membership.members = stored.clone();
        source.tables.membership.removed = vec![2];
        let conf_state = Some(conf_state(&[1, 2, 5], &[3]));
        let metadata = wal::SnapshotMetadata { index: LogIndex(99), term: Term(7), conf_state };
        let (identity, message) =
            (WalIdentity { cluster_id: 8, member_id: 3 }, RaftSnapshot { metadata, membership });
        let mark = InstallMark {
            identity,
            term: Term(7),
            vote: MemberId(0),
            message: Some(message),
            keeps_wal: false,
        };
        mark.import(source, PageSource::HEAP).unwrap().finish()
    };
    let ImportedState { manifest, replicated, .. } = installed(Some(reported));
    assert_eq!((votes(&replicated.members), &replicated.members[0]), ("1 2 3? 5".to_owned(), &moved));
    assert_eq!((manifest.applied, &replicated.removed_members.ids[..]), ((Term(7), LogIndex(99)), &[4][..]));
    assert_eq!(replicated.cluster_version.as_deref(), Some("3.5.0"));
    // From 3.8 on, the message has only the configuration.
    let replicated = installed(None).replicated;
    assert_eq!(
        (votes(&replicated.members), replicated.removed_members.ids.len()),
        ("1 2 3? 5".to_owned(), 0)
    );
}

#[test]
fn a_take_over_corrects_the_members_by_the_configuration_of_raft() {
    for case in [case!("3.5.1"), case!("3.7.3")] {
        let wrong = vec![listed(9, false), listed(MEMBER.0, true)];
        let mut source = EtcdSource::from_database(&case.database).unwrap();
        let (mut snapshot, _) = RaftSnapshot::decode(&case.snapshot).unwrap();
        source.tables.membership.members.clone_from(&wrong);
        snapshot.membership.as_mut().unwrap().members = wrong;
        source.replay_log(&EtcdWal::read(&[segment(0, &case.log)]).unwrap(), Some(snapshot)).unwrap();
        assert_eq!(votes(&source.members_before.members), MEMBER.0.to_string());
    }
}

#[test]
fn the_list_shows_which_changes_of_the_configuration_were_rejected() {
    use ConfChangeKind::{AddLearnerNode, AddNode, RemoveNode, UpdateNode};
    let membership =
        EtcdMembership { members: [1, 3, 4].map(|id| listed(id, false)).into(), ..EtcdMembership::default() };
    let made = [(RemoveNode, 2), (AddLearnerNode, 3), (AddNode, 3), (AddLearnerNode, 4), (UpdateNode, 4)];
    let rejected = [(RemoveNode, 1), (AddLearnerNode, 3), (AddLearnerNode, 5), (AddNode, 6)];
    let change = |(kind, id)| ConfChange { kind, member: MemberId(id), ..ConfChange::default() };
    let changes = made.into_iter().chain(rejected).map(change);
    let after = changes.fold(conf_state(&[1, 2], &[]), |before, change| membership.replay(before, &change));
    assert_eq!(after, conf_state(&[1, 3], &[4]));
}

/// Builds a WAL file with records of these types and data, continuing from the checksum `sum`. Returns the file
/// and its checksum.
fn log_file(sum: u32, records: &[(u64, Vec<u8>)]) -> (Vec<u8>, u32) {
    let (mut file, mut writer) = (Vec::new(), EtcdWalWriter { sum });
    records.iter().for_each(|(kind, data)| writer.append_record(*kind, data, &mut file));
    (file, writer.sum)
}

/// An entry with this term and index, and with a payload that contains both.
fn entry(term: u64, index: u64) -> (u64, Vec<u8>) {
    let mut message = encode_varint_fields(&[0, term, index]);
    pb::put_bytes_field(&mut message, 4, format!("{term}.{index}").as_bytes());
    (2, message)
}

#[test]
fn what_a_leader_has_replaced_is_gone() {
    let (identity, head) = ((1, encode_varint_fields(&[7, 8])), (4, vec![]));
    let (first, sum) = log_file(
        0,
        &[
            head.clone(),
            identity.clone(),
            entry(1, 1),
            entry(1, 2),
            entry(1, 3),
            entry(2, 2),
            (3, encode_varint_fields(&[2, 7, 2])),
        ],
    );
    let (second, _) = log_file(sum, &[head.clone(), identity.clone(), entry(2, 3), entry(3, 3), entry(3, 4)]);
    let log = EtcdWal::read(&[segment(0, &first), segment(1, &second)]).unwrap();
    assert_eq!((log.member, log.cluster, log.last_index()), (MemberId(7), 8, LogIndex(4)));
    assert_eq!(log.hard_state, HardState { term: Term(2), vote: MemberId(7), commit: LogIndex(2) });
    let payloads = |after| {
        let entries = log.entries_after(LogIndex(after)).unwrap();
        entries.iter().map(|entry| String::from_utf8(entry.payload.to_vec()).unwrap()).collect::<Vec<_>>()
    };
    assert_eq!(payloads(0), ["1.1", "2.2", "3.3", "3.4"]);
    assert_eq!(payloads(2), ["3.3", "3.4"]);
    // The second file alone is a complete WAL that begins later.
    let log = EtcdWal::read(&[segment(1, &second)]).unwrap();
    assert_eq!(log.entries_after(LogIndex(0)).unwrap_err(), wal::EtcdWalError::Gap(LogIndex(0)));
    assert_eq!(log.entries_after(LogIndex(2)).unwrap().len(), 2);

    let strange = log_file(0, &[head.clone(), (1, encode_varint_fields(&[7, 9]))]).0;
    for (second, expected) in
        [(strange, RecordError::Checksum), (log_file(sum, &[head, (9, vec![])]).0, RecordError::Kind(9))]
    {
        let error = EtcdWal::read(&[segment(0, &first), segment(1, &second)]).unwrap_err();
        assert!(
            matches!(error, wal::EtcdWalError::Record { error: found, .. } if found == expected),
            "{error}"
        );
    }
}

#[test]
fn an_import_goes_on_behind_any_segment() {
    let import_as = ImportAs::New { own: MemberId(7), members: vec![Member { id: 7, ..Member::default() }] };
    let (database, other) = (long_database(1), long_database(2));
    let begin = |database| {
        EtcdImport::new(EtcdSource::from_database(database).unwrap(), options(import_as.clone(), 5)).unwrap()
    };
    let mut whole = begin(&database);
    let (mut segments, mut manifests) = (Vec::new(), Vec::new());
    while let Some(segment) = whole.next_segment().unwrap() {
        segments.push(segment);
        manifests.push(whole.manifest());
    }
    let manifest = whole.finish().manifest;
    assert!(segments.len() > 4 && manifest == manifests[segments.len() - 1], "{}", segments.len());
    assert_eq!((manifest.marks.revision, manifest.marks.keys), (4_004, 3_999));
    assert_eq!(manifests[0].segments.len(), 1);

    let last = segments.len() - 1;
    for at in 0..last {
        let mut rest = begin(&database);
        assert!(rest.resume(&manifests[at], &check(&segments[at])).unwrap());
        let (done, total) = rest.progress();
        assert!(0 < done && done < total, "{done} of {total}");
        for expected in &segments[at + 1..] {
            let found = rest.next_segment().unwrap().unwrap();
            assert_eq!(
                (found.file, found.image.bytes()),
                (expected.file, expected.image.bytes()),
                "after {at}"
            );
        }
        assert!(rest.next_segment().unwrap().is_none());
        assert_eq!(rest.finish().manifest, manifest, "after {at}");

        let mut another = begin(&other);
        assert!(!another.resume(&manifests[at], &check(&segments[at])).unwrap(), "other values");
        assert_eq!(another.next_segment().unwrap().unwrap().file, 1);
    }
    // The source does not contain the marker record of a revision bump.
    assert!(!begin(&database).resume(&manifests[last], &check(&segments[last])).unwrap());
}

#[test]
fn a_log_is_written_as_etcd_writes_it() {
    let case = case!("3.5.1");
    let log = EtcdWal::read(&[segment(0, &case.log)]).unwrap();
    let entries = log.entries_after(LogIndex(0)).unwrap();
    let state = |term, vote, commit| Some(HardState { term: Term(term), vote, commit: LogIndex(commit) });
    let mut file = Vec::new();
    let mut writer = EtcdWalWriter::begin(log.member, log.cluster, &mut file);
    writer.save(&entries[..1], state(1, MemberId(0), 1), &mut file);
    writer.save(&entries[1..2], state(2, MEMBER, 2), &mut file);
    writer.save(&entries[2..4], state(2, MEMBER, 4), &mut file);
    assert_eq!(file, case.log[..file.len()]);

    // A crash left half a record, and the next start continues before it.
    let whole = file.len();
    writer.save(&entries[4..5], None, &mut file);
    let cut = EtcdWal::read(&[segment(0, &file[..whole + 20])]).unwrap();
    assert_eq!((cut.end.offset, cut.last_index()), (whole as u64, LogIndex(4)));
    file.truncate(whole);
    EtcdWalWriter::resume(&cut).save(&entries[4..6], state(2, MEMBER, 5), &mut file);
    let log = EtcdWal::read(&[segment(0, &file)]).unwrap();
    assert_eq!((log.torn, log.end.offset), (None, file.len() as u64));
    assert_eq!(
        (log.entries_after(LogIndex(0)).unwrap(), log.hard_state.commit),
        (entries[..6].to_vec(), LogIndex(5))
    );
}
