//! The keys at one revision, and a snapshot of them in etcd's format.

use bytes::Bytes;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use prost::Message;

use crate::catalogue::{BackupPosition, RestorePoint};
use crate::changes::AuthVersion;
use crate::changes::{ChangeBatch, KeyValue};
use crate::names::{BackupObject, BackupTime};
use crate::ttls::LeaseTtls;
use etchd_sequencer::etcd::bolt::{BoltWriter, LayoutPlan};
use etchd_sequencer::etcd::schema::{BUCKETS, ChangeKind, EtcdTables, KeyRecord, RevisionKey, StoredLease};
use etchd_sequencer::etcd::source::EtcdSource;
use etchd_stdx::text::visible;
use etchd_stdx::types::{LeaseId, Revision};

/// The TTL in seconds for a lease that ended before the run could query it.
pub const UNKNOWN_TTL: i64 = 60;

/// The newest version of each key. Keys and values share the buffers of the base and the changes.
pub struct ReplayTable {
    /// Everything except keys and leases, unchanged from the base.
    tables: EtcdTables,
    keys: HashMap<Bytes, ReplayedVersion, FixedState>,
    pub(crate) ttls: LeaseTtls,
    /// The last applied revision, and a time by which it was committed.
    reached: BackupPosition,
    /// The upper bound of the base.
    base_last: Revision,
    /// The revision at which the base's snapshot was taken. Changes up to it are already in the keys.
    snapshot_revision: Revision,
    /// The revision and the key of the last delete that was read.
    tombstone: (Revision, Bytes),
}

struct ReplayedVersion {
    /// The main revision and the sub-revision.
    place: (Revision, i64),
    create_revision: Revision,
    version: i64,
    lease: LeaseId,
    /// An encoded [`KeyValue`], already validated.
    record: Bytes,
}

impl ReplayTable {
    /// Loads the database of a base. The table is correct once the changes up to the base's upper bound are
    /// applied. If `point` is a revision below that bound, later records are skipped.
    ///
    /// # Errors
    /// The database is corrupt, or is compacted beyond that revision.
    pub fn new(base: &BackupObject, database: &Bytes, point: RestorePoint) -> Result<ReplayTable, String> {
        let EtcdSource { mut tables, mut records, .. } =
            EtcdSource::from_database(database).map_err(|error| error.to_string())?;
        let until = match point {
            RestorePoint::Revision(revision) if revision < base.last => revision,
            _ => Revision::MAX,
        };
        let compaction = tables.scheduled_compaction.max(tables.finished_compaction);
        if compaction > Some(until) {
            return Err(format!("it is compacted beyond revision {until}"));
        }
        let leases = std::mem::take(&mut tables.leases);
        let mut table = ReplayTable {
            tables,
            keys: HashMap::default(),
            ttls: LeaseTtls::default(),
            reached: BackupPosition { revision: base.after.min(until), time: base.time },
            base_last: base.last,
            // A compaction can remove all records of the last revisions.
            snapshot_revision: compaction.unwrap_or(0),
            tombstone: (0, Bytes::new()),
        };
        while let Some((place, encoded)) = records.next().map_err(|error| error.to_string())? {
            let record = KeyRecord::decode(place, encoded).map_err(|error| error.to_string())?;
            table.snapshot_revision = table.snapshot_revision.max(record.main);
            if record.main <= until {
                table.apply_record(&record, &database.slice_ref(encoded));
            }
        }
        leases.into_iter().for_each(|lease| table.ttls.record_ttl(lease.into()));
        Ok(table)
    }

    /// Fails if an event contradicts its key's current state: it deletes an absent key, or puts the wrong version or
    /// create revision.
    fn check_event_follows_key(
        &self,
        &KeyRecord { main, key, change, .. }: &KeyRecord<'_>,
    ) -> Result<(), String> {
        let follows = match (change, self.keys.get(key)) {
            (ChangeKind::Delete, current) => current.is_some(),
            (ChangeKind::Put { create, version, .. }, None) => create == main && version == 1,
            (ChangeKind::Put { create, version, .. }, Some(current)) => {
                create == current.create_revision && version - 1 == current.version
            }
        };
        if follows {
            return Ok(());
        }
        Err(format!(
            "revision {main} contradicts the previous state of the key \"{}\". If the backup was taken \
             through grpc-proxy --namespace, only its base snapshots are correct",
            visible(key)
        ))
    }

    /// Applies a put or a delete to the keys and their leases. `record` is the encoded form, whose buffer is
    /// shared.
    fn apply_record(&mut self, &KeyRecord { main, sub, key, change }: &KeyRecord<'_>, record: &Bytes) {
        match change {
            // etcdutl bumps the revision with a record that has no key.
            _ if key.is_empty() => {}
            ChangeKind::Delete => {
                let former = self.keys.remove(key);
                self.ttls.move_key(former.map_or(0, |it| it.lease), 0, main);
                self.tombstone = (main, record.slice_ref(key));
            }
            ChangeKind::Put { create, version, lease, .. } => {
                let former = self.keys.insert(
                    record.slice_ref(key),
                    ReplayedVersion {
                        place: (main, sub),
                        create_revision: create,
                        version,
                        lease,
                        record: record.clone(),
                    },
                );
                self.ttls.move_key(former.map_or(0, |it| it.lease), lease, main);
            }
        }
    }

    /// Applies the next changes up to `point`. A time never stops this before the base snapshot's upper revision bound.
    /// Returns the earliest and latest commit time of the first revision not applied, or `None` if all were.
    ///
    /// # Errors
    /// An event is malformed, or contradicts the state of its key.
    pub fn apply_until(
        &mut self,
        changes: &ChangeBatch,
        point: RestorePoint,
    ) -> Result<Option<(BackupTime, BackupTime)>, String> {
        let (applied, mut next) = (self.reached.revision, None);
        for commit in changes.commits.iter().filter(|commit| commit.revision > applied) {
            let is_beyond = match point {
                RestorePoint::Newest => false,
                RestorePoint::Revision(revision) => commit.revision > revision,
                RestorePoint::Time(time) => commit.latest > time && commit.revision > self.base_last,
            };
            if is_beyond {
                next = Some((commit.earliest, commit.latest));
                break;
            }
            self.reached = BackupPosition { revision: commit.revision, time: commit.latest };
            for (event, sub) in commit.events.iter().zip(0..) {
                let place = RevisionKey::new(commit.revision, sub, event.is_delete);
                let record =
                    KeyRecord::decode(place.as_bytes(), &event.kv).map_err(|error| error.to_string())?;
                if commit.revision > self.snapshot_revision {
                    self.check_event_follows_key(&record)?;
                    self.apply_record(&record, &event.kv);
                } else if event.is_delete {
                    self.tombstone = (commit.revision, event.kv.slice_ref(record.key));
                }
            }
        }
        changes.leases.iter().for_each(|lease| self.ttls.record_ttl(*lease));
        Ok(next)
    }

    /// The version of the users and roles in the base.
    pub fn users(&self) -> AuthVersion {
        AuthVersion { revision: self.tables.auth.revision.max(1), enabled: self.tables.auth.is_enabled }
    }

    /// The revision of the table, and a time by which it was committed.
    pub fn reached(&self) -> BackupPosition {
        self.reached
    }

    /// The number of keys.
    pub fn key_count(&self) -> usize {
        self.keys.len()
    }

    /// The keys with a prefix, sorted.
    pub fn with_prefix(&self, prefix: &[u8]) -> Vec<KeyValue> {
        let found = self.keys.iter().filter(|(key, _)| key.starts_with(prefix));
        let mut found: Vec<KeyValue> = found.map(|(_, version)| version.key_value()).collect();
        found.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        found
    }

    /// A key that differs between the two tables, if any.
    pub fn difference(&self, other: &ReplayTable) -> Option<Bytes> {
        let differs = |(key, own): &(&Bytes, &ReplayedVersion)| {
            other.keys.get(*key).is_none_or(|it| it.key_value() != own.key_value())
        };
        let is_missing = |key: &&Bytes| !self.keys.contains_key(*key);
        self.keys
            .iter()
            .find(differs)
            .map(|(key, _)| key)
            .or_else(|| other.keys.keys().find(is_missing))
            .cloned()
    }

    /// The leases that have keys, each with its TTL if known, in snapshot order.
    pub fn leases(&self) -> Vec<(LeaseId, Option<i64>)> {
        self.ttls.in_use()
    }

    /// Streams an etcd snapshot database to `put` in chunks, passing the database's total length with each. The
    /// snapshot has `revision`, which must be at least the table's. It is compacted at that revision, because a day of
    /// history would exceed the quota.
    ///
    /// # Errors
    /// The first error of `put`.
    pub fn write<E>(
        &self,
        revision: Revision,
        mut put: impl FnMut(&[u8], u64) -> Result<(), E>,
    ) -> Result<(), E> {
        const PART_BYTES: usize = 1 << 20;
        // A cluster that was never written to is at revision 1, and has not been compacted.
        let compaction = Some(revision).filter(|revision| *revision > 1);
        let tables = EtcdTables {
            scheduled_compaction: compaction,
            finished_compaction: compaction,
            alarms: Vec::new(),
            ..self.tables.clone()
        };
        let mut records: Vec<((Revision, i64), &[u8])> =
            self.keys.values().map(|version| (version.place, &version.record[..])).collect();
        records.sort_unstable_by_key(|(place, _)| *place);
        // etcdutl takes a snapshot's revision from its last record. If there is no put or delete at that revision,
        // add a record without a key, as etcdutl itself does.
        let lacks_last = revision > records.last().map_or(1, |((main, _), _)| *main);
        let deleted = (lacks_last && self.tombstone.0 == revision).then(|| self.tombstone.1.clone());
        let last =
            KeyValue { key: deleted.clone().unwrap_or_default(), ..KeyValue::default() }.encode_to_vec();
        records.extend(lacks_last.then_some(((revision, 0), &last[..])));
        let lease = |(id, ttl): (LeaseId, Option<i64>)| {
            StoredLease { id, ttl: ttl.unwrap_or(UNKNOWN_TTL), remaining_ttl: 0 }.encode()
        };
        let small = BUCKETS.map(|name| match name {
            "key" => Vec::new(),
            "lease" => self.leases().into_iter().map(lease).collect(),
            name => tables.pairs(name),
        });
        let records_of = |name| if name == "key" { &records[..] } else { &[] };
        let key = |(main, sub)| RevisionKey::new(main, sub, main == revision && deleted.is_some());

        let mut plan = LayoutPlan::default();
        for (name, pairs) in BUCKETS.into_iter().zip(&small) {
            pairs.iter().for_each(|(key, value)| plan.pair(key.len(), value.len()));
            records_of(name)
                .iter()
                .for_each(|(place, record)| plan.pair(key(*place).as_bytes().len(), record.len()));
            plan.end_bucket(name.as_bytes());
        }
        let layout = plan.finish();
        let (mut writer, mut part) = (BoltWriter::<&[u8]>::new(layout), Vec::new());
        let mut drain = |writer: &mut BoltWriter<&[u8]>| {
            while !writer.is_empty() {
                writer.take(&mut part, PART_BYTES);
                if part.len() >= PART_BYTES || writer.is_done() {
                    put(&part, layout.file_bytes())?;
                    part.clear();
                }
            }
            Ok(())
        };
        for (name, pairs) in BUCKETS.into_iter().zip(&small) {
            pairs.iter().for_each(|(key, value)| writer.pair(key, value));
            for (place, record) in records_of(name) {
                writer.pair(key(*place).as_bytes(), record);
                drain(&mut writer)?;
            }
            writer.end_bucket(name.as_bytes());
        }
        writer.finish();
        drain(&mut writer)
    }
}

impl ReplayedVersion {
    fn key_value(&self) -> KeyValue {
        KeyValue::decode(self.record.clone()).expect("it was checked")
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::catalogue::tests::catalogue;
    use crate::changes::{KeyEvent, RevisionCommit};

    /// A revision with one event. Version 0 makes it a delete.
    pub(crate) fn commit(pair: KeyValue) -> RevisionCommit {
        let event = KeyEvent { is_delete: pair.version == 0, kv: pair.encode_to_vec().into() };
        RevisionCommit { revision: pair.mod_revision, events: vec![event], ..RevisionCommit::default() }
    }

    /// A base's database with the records of these single-event revisions.
    pub(crate) fn database(commits: &[RevisionCommit], compaction: Option<Revision>) -> Bytes {
        let record = |RevisionCommit { revision, events, .. }: &RevisionCommit| {
            (RevisionKey::new(*revision, 0, events[0].is_delete).as_bytes().to_vec(), events[0].kv.to_vec())
        };
        let buckets = BUCKETS.map(|name| match name {
            "key" => (name, commits.iter().map(record).collect()),
            "meta" => {
                (name, EtcdTables { scheduled_compaction: compaction, ..EtcdTables::default() }.pairs(name))
            }
            _ => (name, Vec::new()),
        });
        let mut plan = LayoutPlan::default();
        for (name, pairs) in &buckets {
            pairs.iter().for_each(|(key, value)| plan.pair(key.len(), value.len()));
            plan.end_bucket(name.as_bytes());
        }
        let (mut writer, mut file) = (BoltWriter::new(plan.finish()), Vec::new());
        for (name, pairs) in &buckets {
            pairs.iter().for_each(|(key, value)| writer.pair(key, value));
            writer.end_bucket(name.as_bytes());
        }
        writer.finish();
        writer.take(&mut file, usize::MAX);
        file.into()
    }

    /// Revisions from 2 on, each given as key, create revision and version.
    fn history(events: &[(&'static str, Revision, i64)]) -> Vec<RevisionCommit> {
        let pair = |(&(key, create_revision, version), mod_revision)| KeyValue {
            key: Bytes::from(key),
            create_revision,
            version,
            mod_revision,
            ..KeyValue::default()
        };
        events.iter().zip(2..).map(pair).map(commit).collect()
    }

    fn apply(base: &str, database: &Bytes, commits: Vec<RevisionCommit>) -> Result<ReplayTable, String> {
        let mut table = ReplayTable::new(&catalogue(base).objects()[0], database, RestorePoint::Newest)?;
        table
            .apply_until(&ChangeBatch { commits, ..ChangeBatch::default() }, RestorePoint::Newest)
            .map(|_| table)
    }

    #[test]
    fn an_event_has_to_follow_the_state_of_its_key() {
        for (event, is_valid) in [
            (("a", 2, 2), true),
            (("a", 0, 0), true),
            (("b", 3, 1), true),
            (("a", 2, 3), false),
            (("a", 1, 2), false),
            (("a", 3, 1), false),
            (("b", 2, 2), false),
            (("b", 2, 1), false),
            (("b", 0, 0), false),
        ] {
            for base in ["b1:2-2@1", "b1:1-3@1"] {
                let commits = history(&[("a", 2, 1), event]);
                assert_eq!(
                    apply(base, &database(&commits[..1], None), commits).is_ok(),
                    is_valid,
                    "{event:?}"
                );
            }
        }
    }

    #[test]
    fn changes_may_repeat_what_the_snapshot_has() {
        let commits = || history(&[("a", 2, 1), ("a", 2, 2), ("a", 0, 0), ("a", 5, 1)]);
        let uncompacted = (1..=4).map(|count| database(&commits()[..count], None));
        for database in uncompacted.chain([database(&[], Some(4))]) {
            let keys = apply("b1:2-5@1", &database, commits()).unwrap().with_prefix(b"");
            assert_eq!(keys, [commits()[3].events[0].key_value().unwrap()]);
        }
    }
}
