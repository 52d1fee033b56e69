//! Synthetic etcd databases for tests.

use super::bolt::{BoltWriter, LayoutPlan};
use super::schema::{RevisionKey, TablePair};
use etchd_protocol::wire::protobuf as pb;

/// Builds a bbolt file with these buckets. `pairs` returns the contents of a bucket, given its name.
pub(super) fn database(pairs: impl Fn(&str) -> Vec<TablePair>, buckets: &[&str]) -> Vec<u8> {
    database_with(pairs, buckets, None)
}

/// Like [`database`], and announces the `key` bucket if it is given a compact revision for that.
fn database_with(
    pairs: impl Fn(&str) -> Vec<TablePair>,
    buckets: &[&str],
    announced: Option<i64>,
) -> Vec<u8> {
    let mut plan = LayoutPlan::default();
    for name in buckets {
        pairs(name).iter().for_each(|(key, value)| plan.pair(key.len(), value.len()));
        match announced.filter(|_| *name == "key") {
            Some(compacted) => plan.end_announced_bucket(name.as_bytes(), [compacted, 0]),
            None => plan.end_bucket(name.as_bytes()),
        }
    }
    let mut writer = BoltWriter::new(plan.finish());
    let mut file = Vec::new();
    for name in buckets {
        pairs(name).into_iter().for_each(|(key, value)| writer.pair(&key, value));
        writer.end_bucket(name.as_bytes());
    }
    writer.finish();
    writer.take(&mut file, usize::MAX);
    file
}

/// A database without keys that has applied the entries up to this index.
pub fn database_at(index: u64) -> Vec<u8> {
    let position = (b"consistent_index".to_vec(), index.to_be_bytes().to_vec());
    database(|bucket| if bucket == "meta" { vec![position.clone()] } else { Vec::new() }, &["key", "meta"])
}

/// A database large enough to fill several segments, with values made of the byte `value`. Every third transaction
/// also deletes a key.
pub fn long_database(value: u8) -> Vec<u8> {
    database_up_to(4_000, value, None)
}

/// The first `revisions` of [`long_database`], as etchd would send them to a peer. The database was never compacted,
/// but announces `compact_revision`.
pub fn announced_database(revisions: i64, compact_revision: i64) -> Vec<u8> {
    database_up_to(revisions, 1, Some(compact_revision))
}

fn database_up_to(revisions: i64, value: u8, announced: Option<i64>) -> Vec<u8> {
    let message = |key: &[u8], numbers: [i64; 3], bytes: usize| {
        let mut message = Vec::new();
        pb::put_bytes_field(&mut message, 1, key);
        for (field, number) in (2..).zip(numbers) {
            pb::put_uint_field(&mut message, field, number as u64);
        }
        pb::put_bytes_field(&mut message, 5, &vec![value; bytes]);
        message
    };
    let key = |main: i64| format!("key {value} {main}").into_bytes();
    let records = |main: i64| {
        let put = message(&key(main), [main, main, 1], main as usize % 7 * 400);
        let put = (RevisionKey::new(main, 0, false).as_bytes().to_vec(), put);
        let deleted = message(&key(main - 1), [0; 3], 0);
        let delete = (RevisionKey::new(main, 1, true).as_bytes().to_vec(), deleted);
        [Some(put), (main % 3 == 0).then_some(delete)].into_iter().flatten()
    };
    let pairs =
        |bucket: &str| if bucket == "key" { (2..revisions).flat_map(records).collect() } else { Vec::new() };
    database_with(pairs, &["key", "meta"], announced)
}
