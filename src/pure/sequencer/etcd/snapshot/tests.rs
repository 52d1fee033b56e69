use std::collections::BTreeMap;

use super::*;
use crate::etcd::bolt::BoltDatabase;
use crate::etcd::schema::{self, ChangeKind, KeyRecord};
use etchd_consensus::cluster::Member;
use etchd_consensus::raft::{ConfState, MemberId};
use etchd_stdx::prng::Prng;
use etchd_stdx::types::{LogIndex, Term};
use etchd_store::mvcc::{HashWalk, Store};

fn view(store: &mut Store, leases: &LeaseTable) -> View {
    let member = |id, is_learner| Member {
        id,
        name: format!("m{id}"),
        peer_urls: vec!["http://127.0.0.1:2380".to_owned()],
        client_urls: Vec::new(),
        is_learner,
    };
    View {
        generation: 0,
        install: Default::default(),
        kv: store.view(),
        leases: leases.clone(),
        members: Arc::new(vec![member(3, true), member(7, false)]),
        cluster_version: Some("3.7.0".into()),
        downgrade_target: None,
        auth: Default::default(),
        tokens: Default::default(),
        removed_members: Arc::default(),
        applied: LogIndex(40),
        committed: LogIndex(41),
        term: Term(2),
        leader: 7,
        is_learner: false,
        is_cleaning_awaited: false,
        full_disk: None,
        memory: None,
        spare_memory: u64::MAX,
        full_memory: None,
        request_budget: usize::MAX,
        local_read_ok: true,
        alarms: Default::default(),
        hashes: Default::default(),
        db_bytes: 0,
        db_bytes_in_use: 0,
        settings: crate::node::RuntimeSettings::STANDARD,
        others_wrote_at: None,
        marks: Default::default(),
        lock_rules: etchd_consensus::peers::LockRules::EntersAgain,
        verdict: None,
        keeps_version: false,
        availability: Default::default(),
        fresh_at: None,
    }
}

/// Changes some keys in transactions with up to four changes each.
fn change(store: &mut Store, random: &mut Prng) {
    for _ in 0..=random.below(3) {
        let key = [b'a' + random.below(12) as u8];
        if random.chance(1, 3) {
            store.delete(&key);
        } else {
            let length = if random.chance(1, 20) { 9_000 } else { random.below(90) as usize };
            store.put(&key, &vec![b'v'; length], 0);
        }
    }
    store.end_txn();
}

/// Generates the file slice by slice. Between slices, `meanwhile` may change the store and clean it up to the
/// pinned revision.
fn file(
    store: &mut Store,
    leases: &LeaseTable,
    units: u32,
    mut meanwhile: impl FnMut(&mut Store, Revision),
) -> Vec<u8> {
    let mut snapshot = SnapshotGenerator::new(&view(store, leases));
    let mut next_view = |store: &mut Store, pinned: Revision| {
        meanwhile(store, pinned);
        store.view()
    };
    let bytes = loop {
        let view = next_view(store, snapshot.pinned());
        if let SliceStep::Done(bytes) = snapshot.measure(&view, &mut WorkBudget::new(units)) {
            break bytes as usize;
        }
    };
    let mut file = Vec::new();
    while file.len() < bytes {
        let view = next_view(store, snapshot.pinned());
        let (before, bytes_max) = (file.len(), 1 + units as usize);
        let taken = snapshot.read(&view, &mut file, bytes_max, &mut WorkBudget::new(units));
        assert!(taken == file.len() - before && taken <= bytes_max);
    }
    assert_eq!(snapshot.read(&store.view(), &mut file, 1, &mut WorkBudget::new(units)), 0);
    file
}

/// Computes HashKV at a revision from the contents of the file, as etcd does.
fn hash_of_file(records: &[(Vec<u8>, Vec<u8>)], compacted: Revision, revision: Revision) -> u32 {
    let decoded = || records.iter().map(|(key, value)| (KeyRecord::decode(key, value).unwrap(), key, value));
    let mut newest = BTreeMap::new();
    for (record, ..) in decoded().filter(|(record, ..)| record.main <= revision) {
        newest.insert(record.key, record);
    }
    newest.retain(|_, record| record.change != ChangeKind::Delete);
    let is_hashed = |record: &KeyRecord<'_>| {
        let is_kept = newest.is_empty() || newest.get(record.key) == Some(record);
        let is_last_tombstone = record.main == compacted && record.change == ChangeKind::Delete;
        record.main <= revision && (record.main > compacted || is_kept) && !is_last_tombstone
    };
    decoded()
        .filter(|(record, ..)| is_hashed(record))
        .fold(crc32c::crc32c(b"key"), |hash, (_, key, value)| {
            crc32c::crc32c_append(crc32c::crc32c_append(hash, key), value)
        })
}

fn hash_of_store(view: &KvView, revision: Revision) -> u32 {
    match HashWalk::new(view, revision).step(view, &mut WorkBudget::new(u32::MAX)) {
        SliceStep::Done(hash) => hash,
        SliceStep::More => unreachable!("there was work enough"),
    }
}

#[test]
fn a_snapshot_has_the_history_of_its_instant() {
    for seed in 0..30 {
        let mut random = Prng::new(seed);
        let (mut store, leases) = (Store::new(seed), LeaseTable::default());
        for _ in 0..random.below(120) {
            change(&mut store, &mut random);
            if random.chance(1, 30) && store.revision() > store.compact_revision() {
                let range = (store.revision() - store.compact_revision()) as u64;
                store.compact(store.compact_revision() + 1 + random.below(range) as i64);
            }
        }
        let quiet = file(&mut store, &leases, 10_000, |_, _| ());
        let (revision, compacted) = (store.revision(), store.compact_revision());
        let (tables, mut pairs) = schema::read(&BoltDatabase::open(&quiet).unwrap()).unwrap();
        assert_eq!(tables.finished_compaction, Some(compacted).filter(|revision| *revision >= 0));
        let mut records = Vec::new();
        while let Some((key, value)) = pairs.next().unwrap() {
            records.push((key.to_vec(), value.to_vec()));
        }
        for revision in compacted.max(1)..=revision {
            let expected = hash_of_store(&store.view(), revision);
            assert_eq!(
                hash_of_file(&records, compacted, revision),
                expected,
                "seed {seed}, revision {revision}"
            );
        }
        let busy = file(&mut store, &leases, 300, |store, pinned| {
            change(store, &mut random);
            if random.chance(1, 5) && store.revision() > store.compact_revision() {
                store.compact(store.revision());
            }
            let up_to = pinned.min(store.compact_revision());
            while store.clean(up_to, true, &mut WorkBudget::new(1_000)) != SliceStep::Done(()) {}
            drop(store.take_retired());
        });
        assert!(busy == quiet, "seed {seed}: what comes later leaves no trace");
    }
}

#[test]
fn everything_else_is_there_too() {
    let (mut store, mut leases) = (Store::new(1), LeaseTable::default());
    for id in [i64::MIN, -1, 1, 2, 77, i64::MAX] {
        leases.grant(id, 60);
    }
    leases.checkpoint(77, 5);
    let file = file(&mut store, &leases, 1, |_, _| ());
    let view = view(&mut store, &leases);
    let (tables, mut records) = schema::read(&BoltDatabase::open(&file).unwrap()).unwrap();
    assert_eq!(records.next().unwrap(), None);
    let ids: Vec<LeaseId> = tables.leases.iter().map(|lease| lease.id).collect();
    assert_eq!(ids, [1, 2, 77, i64::MAX, i64::MIN, -1]);
    assert_eq!(tables.leases[2], StoredLease { id: 77, ttl: 60, remaining_ttl: 5 });
    let expected = EtcdTables {
        consistent_index: LogIndex(40),
        term: Term(2),
        conf_state: Some(ConfState { voters: vec![MemberId(7)], learners: vec![MemberId(3)] }),
        storage_version: Some("3.7.0".to_owned()),
        leases: tables.leases.clone(),
        membership: EtcdMembership {
            members: view.members.to_vec(),
            removed: Vec::new(),
            cluster_version: Some("3.7.0".to_owned()),
        },
        auth: schema::AuthTables { revision: 1, ..Default::default() },
        ..EtcdTables::default()
    };
    assert_eq!(tables, expected);
}

#[test]
fn the_storage_version_is_that_of_the_cluster() {
    let mut store = Store::new(1);
    for (cluster, expected) in [(None, Some("3.7.0")), (Some("3.6.0"), Some("3.6.0")), (Some("3.5.0"), None)]
    {
        let view =
            View { cluster_version: cluster.map(Into::into), ..view(&mut store, &LeaseTable::default()) };
        assert_eq!(SnapshotPairs::new(&view).tables.storage_version.as_deref(), expected);
    }
}
