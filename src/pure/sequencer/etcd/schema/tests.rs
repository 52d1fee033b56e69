use super::*;
use crate::etcd::membership::EtcdMembership;
use crate::etcd::samples::database;
use etchd_consensus::cluster::Member;
use etchd_consensus::raft::{ConfState, MemberId};
use etchd_state::api::responses::AlarmMember;
use etchd_state::auth::{Role, User};
use etchd_stdx::types::{LogIndex, Term};

pub(crate) fn bytes(hex: &str) -> Vec<u8> {
    let digits: Vec<u8> = hex.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
    let pair = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    digits.chunks(2).map(pair).collect()
}

fn member(id: u64, name: &str, is_learner: bool) -> Member {
    let url = |port: u64| vec![format!("http://127.0.0.1:{port}")];
    let client_urls = if name.is_empty() { Vec::new() } else { url(2379) };
    Member { id, name: name.to_owned(), peer_urls: url(2380), client_urls, is_learner }
}

fn tables() -> EtcdTables {
    EtcdTables {
        consistent_index: LogIndex(17),
        term: Term(3),
        conf_state: Some(ConfState {
            voters: vec![MemberId(7), MemberId(0x9999_0000_0000_0001)],
            learners: vec![MemberId(8)],
        }),
        storage_version: Some("3.7.0".to_owned()),
        scheduled_compaction: Some(9),
        finished_compaction: Some(0),
        leases: vec![
            StoredLease { id: 1, ttl: 60, remaining_ttl: 0 },
            StoredLease { id: i64::MAX, ttl: 9_000_000_000, remaining_ttl: 12 },
            StoredLease { id: -5, ttl: 2, remaining_ttl: 0 },
        ],
        alarms: [1, 2].map(|alarm| AlarmMember { member_id: 7, alarm }).to_vec(),
        auth: AuthTables {
            is_enabled: true,
            revision: 4,
            users: vec![User::decode(b"root", b"\x0a\x04root\x1a\x04root\x22\x00").unwrap()],
            roles: vec![Role::decode(b"r1", &bytes("0a027231 1208 0802 120161 1a0163")).unwrap()],
        },
        membership: EtcdMembership {
            members: vec![member(7, "\"a\"", false), member(0x10, "", true)],
            removed: vec![9, 0x11],
            cluster_version: Some("3.7.0".to_owned()),
        },
        downgrade: Some(StoredDowngrade { target_version: "3.6.0".to_owned(), is_enabled: true }),
    }
}

fn pairs_of<'a>(tables: &'a EtcdTables, records: &'a [TablePair]) -> impl Fn(&str) -> Vec<TablePair> + 'a {
    move |name| match name {
        "lease" => tables.leases.iter().map(StoredLease::encode).collect(),
        "key" => records.to_vec(),
        name => tables.pairs(name),
    }
}

#[test]
fn what_is_written_is_read() {
    let record = (RevisionKey::new(2, 0, false).as_bytes().to_vec(), b"value".to_vec());
    for tables in [tables(), EtcdTables::default()] {
        let file = database(pairs_of(&tables, std::slice::from_ref(&record)), &BUCKETS);
        let (found, mut records) = read(&BoltDatabase::open(&file).unwrap()).unwrap();
        assert_eq!(found, tables);
        assert_eq!(records.next().unwrap(), Some((&record.0[..], &record.1[..])));
        assert_eq!(records.next().unwrap(), None);
    }
}

#[test]
fn the_least_that_etcd_opens_is_a_database() {
    let file = database(|_| Vec::new(), &["key", "meta", "test"]);
    assert_eq!(read(&BoltDatabase::open(&file).unwrap()).unwrap().0, EtcdTables::default());
    for (there, missing) in [("key", "meta"), ("meta", "key")] {
        let file = database(|_| Vec::new(), &[there]);
        assert_eq!(read(&BoltDatabase::open(&file).unwrap()).unwrap_err(), SchemaError::NoBucket(missing));
    }
}

/// Pairs that etcd 3.5.1 wrote.
#[test]
fn etcds_own_pairs_are_written_and_read() {
    let mut found = EtcdTables::default();
    let pairs = [
        ("lease", bytes("6fbca1fc20778805"), bytes("088590de83c2bfa8de6f10b817")),
        ("meta", b"confState".to_vec(), br#"{"voters":[7874398002763722684],"auto_leave":false}"#.to_vec()),
        ("meta", b"finishedCompactRev".to_vec(), bytes("00000000000000035f0000000000000000")),
        (
            "members",
            b"6d477b435ec6efbc".to_vec(),
            br#"{"id":7874398002763722684,"peerURLs":["http://127.0.0.1:42382"],"name":"m2"}"#.to_vec(),
        ),
        ("authUsers", b"root".to_vec(), b"\x0a\x04root\x12\x07$2a$10$\x1a\x04root\x22\x00".to_vec()),
        ("authRoles", b"r1".to_vec(), bytes("0a027231 1208 0802 120161 1a0163 1203 120162")),
        ("alarm", bytes("08071001"), Vec::new()),
    ];
    for (bucket, key, value) in &pairs {
        found.read(bucket, key, value).unwrap();
    }
    assert_eq!(found.leases, [StoredLease { id: 0x6fbc_a1fc_2077_8805, ttl: 3_000, remaining_ttl: 0 }]);
    for (bucket, key, value) in &pairs {
        assert!(pairs_of(&found, &[])(bucket).contains(&(key.clone(), value.clone())), "{bucket}");
    }
}

#[test]
fn records_that_etcd_wrote_are_read() {
    let put = bytes("0a016b 1006 1806 2001 2a0176 308590de83c2bfa8de6f");
    let key = bytes("00000000000000065f0000000000000000");
    let record = KeyRecord::decode(&key, &put).unwrap();
    let change = ChangeKind::Put { create: 6, version: 1, value: b"v", lease: 0x6fbc_a1fc_2077_8805 };
    assert_eq!(record, KeyRecord { main: 6, sub: 0, key: b"k", change });
    assert_eq!(RevisionKey::new(6, 0, false).as_bytes(), key);

    let (key, delete) = (bytes("00000000000000055f000000000000000174"), bytes("0a03666f6f"));
    let record = KeyRecord::decode(&key, &delete).unwrap();
    assert_eq!(record, KeyRecord { main: 5, sub: 1, key: b"foo", change: ChangeKind::Delete });
    assert_eq!(RevisionKey::new(5, 1, true).as_bytes(), key);

    let wrong_revision = KeyRecord::decode(&bytes("00000000000000075f0000000000000000"), &put).unwrap_err();
    let text = r#"bucket "key": cannot decode the value of "\x00\x00\x00\x00\x00\x00\x00\x07_\x00\x00\x00\x00\x00\x00\x00\x00""#;
    assert_eq!(wrong_revision.to_string(), text);
    for key in [
        "",
        "00000000000000065f00000000000000",
        "00000000000000065e0000000000000000",
        "f0000000000000065f0000000000000000",
    ] {
        assert!(KeyRecord::decode(&bytes(key), &put).is_err(), "{key}");
    }
}

#[test]
fn pairs_that_say_nothing_are_rejected() {
    for (bucket, key, value) in [
        ("meta", &b"term"[..], &b"1234567"[..]),
        ("meta", b"confState", br#"{"voters":[1],"voters_outgoing":[2]}"#),
        ("meta", b"scheduledCompactRev", b"x"),
        ("lease", b"\0\0\0\0\0\0\0\x01", b"\x08\x02"),
        ("alarm", b"\x0a\x01x", b""),
        ("authUsers", b"a", b"\x0a\x01b"),
        ("members", b"7", br#"{"id":8,"peerURLs":[]}"#),
        ("members", b"x", br#"{"id":8,"peerURLs":[]}"#),
        ("members_removed", b"x", b"removed"),
        ("cluster", b"clusterVersion", b"\xff"),
    ] {
        let file = database(
            |name| if name == bucket { vec![(key.to_vec(), value.to_vec())] } else { Vec::new() },
            &BUCKETS,
        );
        let error = read(&BoltDatabase::open(&file).unwrap()).unwrap_err();
        assert_eq!(error, SchemaError::Pair { bucket, key: key.to_vec() }, "{bucket}");
    }
}
