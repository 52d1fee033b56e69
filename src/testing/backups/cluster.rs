//! A model of a cluster. It can be restored, which the members of `world` never are.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use prost::Message;

use etchd_backup_core::changes::AuthVersion;
use etchd_backup_core::changes::{KeyEvent, KeyValue};
use etchd_backup_core::names::BackupTime;
use etchd_sequencer::etcd::bolt::{BoltWriter, LayoutPlan};
use etchd_sequencer::etcd::schema::{BUCKETS, EtcdTables, RevisionKey, StoredLease};
use etchd_stdx::prng::Prng;
use etchd_stdx::types::{LeaseId, Revision};

/// A revision with its true time, its events, and the keys after it.
#[derive(Default)]
pub(super) struct ModelRevision {
    pub at: BackupTime,
    pub events: Vec<KeyEvent>,
    pub keys: BTreeMap<Bytes, KeyValue>,
    /// The TTL of each lease. An id without keys is granted again on its next use, with a longer TTL.
    pub ttls: BTreeMap<LeaseId, i64>,
}

/// The revisions from 1 on, and the time from which the cluster had them.
pub(super) struct RevisionHistory {
    pub since: BackupTime,
    pub revisions: Vec<Rc<ModelRevision>>,
}

pub(super) struct ModelCluster {
    pub id: u64,
    /// Each restore begins a new one. The cluster keeps its id.
    pub histories: Vec<RevisionHistory>,
    pub compacted: Revision,
    /// The cluster is unreachable until this time.
    pub away_until: BackupTime,
    /// Each version of the users, with its time and the revision at that time.
    pub users: Vec<(BackupTime, Revision, AuthVersion)>,
}

impl RevisionHistory {
    /// When a revision with these keys was committed, if it was.
    pub(crate) fn committed_at(&self, revision: Revision, keys: &[KeyValue]) -> Option<BackupTime> {
        self.revisions.get(revision as usize - 1).filter(|it| it.keys.values().eq(keys)).map(|it| it.at)
    }
}

impl ModelCluster {
    /// Creates a cluster with one random write, so that no other cluster has the same keys.
    pub(crate) fn new(id: u64, prng: &mut Prng) -> ModelCluster {
        let histories = vec![RevisionHistory { since: 0, revisions: vec![Rc::default()] }];
        let users = vec![(0, 0, AuthVersion { revision: 1, enabled: false })];
        let mut cluster = ModelCluster { id, histories, compacted: 1, away_until: 0, users };
        cluster.commit_revision(prng, b'z'..=b'z', 0);
        cluster
    }

    /// The revisions of the current history, which the last restore began, from revision 1 on.
    pub(crate) fn revisions(&self) -> &[Rc<ModelRevision>] {
        &self.histories.last().expect("there is one").revisions
    }

    pub(crate) fn newest(&self) -> &ModelRevision {
        self.revisions().last().expect("it has revision 1")
    }

    pub(crate) fn revision(&self) -> Revision {
        self.revisions().len() as Revision
    }

    pub(crate) fn current_users(&self) -> AuthVersion {
        self.users.last().expect("there is one").2
    }

    /// Enables or disables authentication, or changes a user.
    pub(crate) fn change_users(&mut self, prng: &mut Prng, now: BackupTime) {
        let users = match (self.current_users(), prng.chance(1, 3)) {
            (AuthVersion { revision, enabled: false }, true) => AuthVersion { revision, enabled: true },
            (AuthVersion { revision, enabled }, toggles) => {
                AuthVersion { revision: revision + 1, enabled: enabled && !toggles }
            }
        };
        self.users.push((now, self.revision(), users));
    }

    /// The history that the cluster had at `time`, and its revision then.
    pub(crate) fn at(&self, time: BackupTime) -> (&RevisionHistory, Revision) {
        let history = self.histories.iter().rfind(|it| it.since <= time).expect("the first one is");
        (history, history.revisions.partition_point(|it| it.at <= time) as Revision)
    }

    /// Commits a revision with one to three random puts and deletes. Put values are unique, whereas identical deletes
    /// can recur.
    pub(crate) fn write(&mut self, prng: &mut Prng, now: BackupTime) {
        let first = b'a' + prng.below(6) as u8;
        let last = first + prng.below(3) as u8;
        self.commit_revision(prng, first..=last, now);
    }

    /// Commits a revision that puts or deletes the one-letter key of each of `letters`.
    fn commit_revision(&mut self, prng: &mut Prng, letters: impl Iterator<Item = u8>, at: BackupTime) {
        let (revision, mut events) = (self.revision() + 1, Vec::new());
        let before = self.newest();
        let (mut keys, mut ttls) = (before.keys.clone(), before.ttls.clone());
        for key in letters.map(|letter| Bytes::from(vec![letter])) {
            let old = keys.remove(&key);
            let mut pair = KeyValue { key: key.clone(), mod_revision: revision, ..KeyValue::default() };
            let is_delete = old.is_some() && prng.chance(1, 2);
            if !is_delete {
                (pair.create_revision, pair.version) =
                    old.map_or((revision, 1), |old| (old.create_revision, old.version + 1));
                pair.value = prng.next_u64().to_string().into();
                pair.lease = prng.below(3).cast_signed();
                if pair.lease != 0 && before.keys.values().all(|it| it.lease != pair.lease) {
                    ttls.insert(pair.lease, 100 + revision);
                }
                keys.insert(key, pair.clone());
            }
            events.push(KeyEvent { is_delete, kv: pair.encode_to_vec().into() });
        }
        self.histories.last_mut().expect("there is one").revisions.push(Rc::new(ModelRevision {
            at,
            events,
            keys,
            ttls,
        }));
    }

    /// Simulates a restore from a snapshot: rolls back to an earlier revision, and then makes a few writes, which may
    /// pass the old revision before the backup process notices.
    pub(crate) fn restore(&mut self, prng: &mut Prng, now: BackupTime) {
        let most = if prng.chance(1, 3) { 60 } else { 5 };
        let kept = (self.revision() - prng.below(most).cast_signed()).max(2);
        self.histories
            .push(RevisionHistory { since: now, revisions: self.revisions()[..kept as usize].to_vec() });
        self.compacted = self.compacted.min(kept);
        let users = self.users.iter().rfind(|(_, revision, _)| *revision < kept).expect("the first one is").2;
        self.users.push((now, kept, users));
        (0..prng.below(8)).for_each(|_| self.write(prng, now));
    }

    /// The database of a snapshot, with the history since the last compaction.
    pub(crate) fn snapshot(&self) -> Bytes {
        let storage = |main, sub, is_delete| RevisionKey::new(main, sub, is_delete).as_bytes().to_vec();
        let (compacted, later) = self.revisions().split_at(self.compacted as usize);
        let keys = compacted.last().expect("it has revision 1").keys.values().zip(0..);
        let mut records: BTreeMap<Vec<u8>, Vec<u8>> =
            keys.map(|(pair, sub)| (storage(pair.mod_revision, sub, false), pair.encode_to_vec())).collect();
        for (made, main) in later.iter().zip(self.compacted + 1..) {
            let events = made.events.iter().zip(0..);
            records.extend(events.map(|(it, sub)| (storage(main, sub, it.is_delete), it.kv.to_vec())));
        }
        let mut tables = EtcdTables { scheduled_compaction: Some(self.compacted), ..EtcdTables::default() };
        AuthVersion { revision: tables.auth.revision, enabled: tables.auth.is_enabled } =
            self.current_users();
        let leases =
            self.newest().ttls.iter().map(|(&id, &ttl)| StoredLease { id, ttl, remaining_ttl: 0 }.encode());
        encode_bolt_file(
            &[
                ("auth", tables.pairs("auth")),
                ("lease", leases.collect()),
                ("key", records.into_iter().collect()),
                ("meta", tables.pairs("meta")),
            ]
            .into(),
        )
    }
}

type ModelPairs = Vec<(Vec<u8>, Vec<u8>)>;

fn encode_bolt_file(buckets: &BTreeMap<&str, ModelPairs>) -> Bytes {
    let pairs = |name| buckets.get(name).into_iter().flatten();
    let mut plan = LayoutPlan::default();
    for name in BUCKETS {
        pairs(name).for_each(|(key, value)| plan.pair(key.len(), value.len()));
        plan.end_bucket(name.as_bytes());
    }
    let (mut writer, mut file) = (BoltWriter::new(plan.finish()), Vec::new());
    for name in BUCKETS {
        pairs(name).for_each(|(key, value)| writer.pair(key, value));
        writer.end_bucket(name.as_bytes());
    }
    writer.finish();
    writer.take(&mut file, usize::MAX);
    file.into()
}
