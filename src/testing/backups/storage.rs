//! A model of backup storage.

use std::collections::BTreeMap;

use bytes::Bytes;

use etchd_backup_core::catalogue::Catalogue;
use etchd_backup_core::changes::Changes;
use etchd_backup_core::names::{Object, Time};
use etchd_backup_core::replay::{Problem, Source};

#[derive(Clone, Default)]
pub(super) struct Storage {
    /// An object that was truncated to zero bytes has no contents.
    pub objects: BTreeMap<Object, Option<Bytes>>,
    /// The capacity in objects, if it is limited.
    pub space: Option<usize>,
    /// The storage is unreachable until this time.
    pub away_until: Time,
    /// True if no state can be loaded, as for the run of a large cluster.
    pub is_large: bool,
}

impl Storage {
    /// The length of an object, with one byte for its envelope.
    pub(crate) fn length(&self, object: &Object) -> Option<u64> {
        self.objects.get(object).map(|contents| contents.as_ref().map_or(0, |it| it.len() as u64 + 1))
    }

    /// The objects that have their contents.
    pub(crate) fn catalogue(&self) -> Catalogue {
        Catalogue::new(
            self.objects.iter().filter(|(_, it)| it.is_some()).map(|(object, _)| *object).collect(),
        )
    }

    fn get(&self, object: &Object) -> Result<Bytes, Problem> {
        let found = self.objects.get(object).ok_or_else(|| Problem::Other("it is gone".to_owned()))?;
        found.clone().ok_or_else(|| Problem::corrupt(object)("it is empty".to_owned()))
    }
}

impl Source for Storage {
    fn load(&self, base: &Object, changes: &[Object]) -> Result<(Bytes, Vec<Bytes>), Problem> {
        if self.is_large {
            return Err(Problem::Other("it is too large".to_owned()));
        }
        Ok((self.get(base)?, changes.iter().map(|object| self.get(object)).collect::<Result<_, _>>()?))
    }

    fn changes(&self, objects: &[Object]) -> impl Iterator<Item = Result<Changes, Problem>> {
        objects.iter().map(|object| Changes::of(object, self.get(object)?).map_err(Problem::corrupt(object)))
    }
}
