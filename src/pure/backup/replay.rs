//! Rebuilds a state from the objects of one chain.

use bytes::Bytes;

use crate::catalogue::{BackupCatalogue, RestorePlan, RestorePoint};
use crate::changes::{ChangeBatch, LeaseTtl};
use crate::names::{BackupObject, BackupTime, ChainId};
use crate::table::ReplayTable;
use etchd_sequencer::etcd::source;

/// The search for TTLs stops after this many consecutive objects without a wanted one. A lease that ended
/// immediately is in no object.
const FRUITLESS_OBJECTS: usize = 300;

/// Why something could not be read.
#[derive(Clone, Debug)]
pub enum ReadError {
    /// An object is unusable. The text follows its name in messages, and `true` means that its whole chain is
    /// affected.
    Object(BackupObject, String, bool),
    /// Backup storage or the local machine failed.
    Other(String),
}

impl ReadError {
    /// Returns a closure for `map_err` that turns a reason into an "`object` is corrupt" error.
    pub fn corrupt(object: &BackupObject) -> impl Fn(String) -> ReadError {
        move |why| ReadError::Object(*object, format!("is corrupt: {why}"), false)
    }

    /// The error message.
    pub fn text(&self) -> String {
        match self {
            ReadError::Object(object, why, _) => format!("{object} {why}"),
            ReadError::Other(why) => why.clone(),
        }
    }

    /// Removes the affected objects from a catalogue.
    pub fn remove_from(&self, catalogue: &mut BackupCatalogue) {
        if let ReadError::Object(bad, _, is_of_chain) = self {
            catalogue.retain(|object| object != bad && !(*is_of_chain && object.chain == bad.chain));
        }
    }
}

/// Provides the contents of objects.
pub trait ObjectSource {
    /// Returns the etcd database in the snapshot `base`, and the encoded contents of each of `changes`. Together they
    /// may exceed memory.
    ///
    /// # Errors
    /// The first object that can't be read.
    fn load(&self, base: &BackupObject, changes: &[BackupObject]) -> Result<(Bytes, Vec<Bytes>), ReadError>;

    /// Reads change objects one at a time.
    fn changes(&self, objects: &[BackupObject]) -> impl Iterator<Item = Result<ChangeBatch, ReadError>>;
}

/// The keys at a point.
pub struct ReplayedState {
    /// The chain that they were restored from.
    pub chain: ChainId,
    /// The base, which supplies the users.
    pub base: BackupObject,
    /// The keys.
    pub table: ReplayTable,
    /// For a [`RestorePoint::Time`]: bounds on the steady time of the next revision. If the objects hold no next
    /// revision, the upper bound is the requested time itself.
    pub next: Option<(BackupTime, BackupTime)>,
}

/// Applies the objects of a plan up to a point.
///
/// # Errors
/// One of them can't be read.
pub fn replay(
    source: &impl ObjectSource,
    plan: RestorePlan<'_>,
    point: RestorePoint,
) -> Result<ReplayedState, ReadError> {
    let (database, contents) = source.load(&plan.base, plan.changes)?;
    let mut table = ReplayTable::new(&plan.base, &database, point).map_err(ReadError::corrupt(&plan.base))?;
    let (mut next, mut complete_until) = (None, None);
    for (object, contents) in plan.changes.iter().zip(contents) {
        let changes = ChangeBatch::decode_object(object, contents).map_err(ReadError::corrupt(object))?;
        next = next.or(table.apply_until(&changes, point).map_err(ReadError::corrupt(object))?);
        complete_until = changes.complete_until;
    }
    let next = match point {
        RestorePoint::Time(time) => next.or(complete_until.map(|until| (until, until.max(time)))),
        _ => None,
    };
    Ok(ReplayedState { chain: plan.base.chain, base: plan.base, table, next })
}

impl ReplayedState {
    /// Fills in lease TTLs that are unknown or possibly outdated in this state. The backup process queries a TTL only
    /// after a key uses the lease, so this searches later change objects, and then the next chain's base snapshot. TTLs
    /// in unreadable objects stay unknown.
    pub fn find_ttls(&mut self, source: &impl ObjectSource, catalogue: &BackupCatalogue) {
        let (revision, changes) = (self.table.reached().revision, catalogue.chain(self.chain).changes);
        let mut later = source.changes(&changes[changes.partition_point(|object| object.after < revision)..]);
        let mut fruitless = 0;
        while self.table.ttls.unconfirmed_count() > 0 && fruitless < FRUITLESS_OBJECTS {
            let (found, is_end) = match later.next() {
                Some(changes) => (changes.map(|it| it.leases).unwrap_or_default(), false),
                None => (self.ttls_of_next_base(source, catalogue).unwrap_or_default(), true),
            };
            let before = self.table.ttls.unconfirmed_count();
            found.into_iter().for_each(|lease| self.table.ttls.record_ttl(lease));
            fruitless = if self.table.ttls.unconfirmed_count() < before { 0 } else { fruitless + 1 };
            if is_end {
                break;
            }
        }
    }

    /// The lease TTLs in the first base snapshot of the chain that continues this one after a gap. `None` if there is
    /// no such snapshot, or it can't be read.
    fn ttls_of_next_base(
        &self,
        source: &impl ObjectSource,
        catalogue: &BackupCatalogue,
    ) -> Option<Vec<LeaseTtl>> {
        let gap =
            catalogue.gaps().into_iter().find(|gap| gap.before.chain == self.chain && gap.is_filled())?;
        let (database, _) = source.load(catalogue.chain(gap.after.chain).bases.first()?, &[]).ok()?;
        let leases = source::EtcdSource::from_database(&database).ok()?.tables.leases;
        Some(leases.into_iter().map(LeaseTtl::from).collect())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::changes::{KeyValue, RevisionCommit};
    use crate::table::tests::{commit, database};
    use etchd_stdx::types::Revision;
    use prost::Message;

    /// Generates the contents of any object, for a cluster that puts the same key in each revision.
    #[derive(Clone, Copy, Debug, Default)]
    pub(crate) struct Storage {
        /// From this revision on, each chain has its own values.
        pub fork: Option<Revision>,
        pub is_too_large: bool,
        /// The time in the name of a corrupt base.
        pub corrupt: Option<BackupTime>,
    }

    impl Storage {
        pub(crate) fn forked_at(revision: Revision) -> Storage {
            Storage { fork: Some(revision), ..Storage::default() }
        }

        /// Generates the object's revisions, each with one put of `key`.
        fn contents(&self, object: &BackupObject) -> ChangeBatch {
            let put = |revision| {
                let writer = self.fork.filter(|fork| *fork <= revision).map_or(0, |_| object.chain.began);
                let pair = KeyValue {
                    key: "key".into(),
                    value: writer.to_string().into(),
                    create_revision: 2,
                    mod_revision: revision,
                    version: revision - 1,
                    lease: 0,
                };
                RevisionCommit { earliest: object.time, latest: object.time, ..commit(pair) }
            };
            ChangeBatch {
                commits: (object.after + 1..=object.last).map(put).collect(),
                ..ChangeBatch::default()
            }
        }
    }

    impl ObjectSource for Storage {
        fn load(
            &self,
            base: &BackupObject,
            changes: &[BackupObject],
        ) -> Result<(Bytes, Vec<Bytes>), ReadError> {
            if self.is_too_large {
                return Err(ReadError::Other("too large".to_owned()));
            }
            if self.corrupt == Some(base.time) {
                return Err(ReadError::corrupt(base)("bad checksum".to_owned()));
            }
            let changes = changes.iter().map(|it| self.contents(it).encode_to_vec().into()).collect();
            Ok((database(&self.contents(&BackupObject { after: 1, ..*base }).commits, None), changes))
        }

        fn changes(&self, objects: &[BackupObject]) -> impl Iterator<Item = Result<ChangeBatch, ReadError>> {
            objects.iter().map(|object| Ok(self.contents(object)))
        }
    }
}
