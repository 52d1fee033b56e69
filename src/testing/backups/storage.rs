//! A model of backup storage.

use std::collections::BTreeMap;

use bytes::Bytes;

use etchd_backup_core::catalogue::BackupCatalogue;
use etchd_backup_core::changes::ChangeBatch;
use etchd_backup_core::names::{BackupObject, BackupTime};
use etchd_backup_core::replay::{ObjectSource, ReadError};

#[derive(Clone, Default)]
pub(super) struct SimBackupStorage {
    /// An object that was truncated to zero bytes has no contents.
    pub objects: BTreeMap<BackupObject, Option<Bytes>>,
    /// The capacity in objects, if it is limited.
    pub space: Option<usize>,
    /// The storage is unreachable until this time.
    pub away_until: BackupTime,
    /// True if no state can be loaded, as for the run of a large cluster.
    pub is_large: bool,
}

impl SimBackupStorage {
    /// An object's stored size, or `None` if it is missing. The envelope counts as one byte, so only a truncated object
    /// has size 0.
    pub(crate) fn length(&self, object: &BackupObject) -> Option<u64> {
        self.objects.get(object).map(|contents| contents.as_ref().map_or(0, |it| it.len() as u64 + 1))
    }

    /// A catalogue of the stored objects, without the truncated ones.
    pub(crate) fn catalogue(&self) -> BackupCatalogue {
        BackupCatalogue::new(
            self.objects.iter().filter(|(_, it)| it.is_some()).map(|(object, _)| *object).collect(),
        )
    }

    fn get(&self, object: &BackupObject) -> Result<Bytes, ReadError> {
        let found = self.objects.get(object).ok_or_else(|| ReadError::Other("it is gone".to_owned()))?;
        found.clone().ok_or_else(|| ReadError::corrupt(object)("it is empty".to_owned()))
    }
}

impl ObjectSource for SimBackupStorage {
    fn load(&self, base: &BackupObject, changes: &[BackupObject]) -> Result<(Bytes, Vec<Bytes>), ReadError> {
        if self.is_large {
            return Err(ReadError::Other("it is too large".to_owned()));
        }
        Ok((self.get(base)?, changes.iter().map(|object| self.get(object)).collect::<Result<_, _>>()?))
    }

    fn changes(&self, objects: &[BackupObject]) -> impl Iterator<Item = Result<ChangeBatch, ReadError>> {
        objects.iter().map(|object| {
            ChangeBatch::decode_object(object, self.get(object)?).map_err(ReadError::corrupt(object))
        })
    }
}
