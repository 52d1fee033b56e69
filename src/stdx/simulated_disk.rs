//! A simulated disk. Its files consist of sectors that are durable only after a sync.
//!
//! Owns: one directory of files in two versions: the one that programs see, and the one on the medium.
//! Takes: creations, writes, syncs, renames and removals; faults for later operations; a power cut with a
//! choice for every sector.
//! Gives: contents, errors and a trace.
//! Always true: a synced sector changes only by a write to it. A power cut picks the outcome of each unsynced
//! sector separately (new, old or garbage), and keeps a prefix of the unsynced directory changes. A later sync
//! never repairs what a failed sync has lost.
//! Not here: the meaning of the files.

use std::collections::{BTreeMap, BTreeSet};

/// The size of a sector in bytes. A sector is the unit that becomes durable or is lost.
pub const SECTOR_BYTES: usize = 512;

/// A directory of simulated files. A clone continues independently of the original.
#[derive(Clone, Debug, Default)]
pub struct SimDisk {
    files: BTreeMap<u64, SimulatedFile>,
    names: BTreeMap<String, u64>,
    names_durable: BTreeMap<String, u64>,
    /// Directory changes since the last sync of the directory, in order.
    names_volatile: Vec<NameChange>,
    next_file: u64,
    writes: u64,
    syncs: u64,
    faults: DiskFaults,
    /// True if syncs report success and do nothing.
    is_lying: bool,
    trace: Vec<DiskOp>,
}

/// Faults to inject into later operations. Operations are counted from 1, across all files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskFaults {
    /// The write with this number fails after half of it is done.
    pub fail_write: Option<u64>,
    /// The write with this number is shorter by one sector and reports that.
    pub short_write: Option<u64>,
    /// The sync with this number fails; a write with a sync counts as one. The cache then forgets that its
    /// sectors are dirty, as real file systems do.
    pub fail_sync: Option<u64>,
    /// The maximum total size of all files. A creation beyond it gets [`DiskError::NoSpace`].
    pub capacity_bytes: Option<u64>,
}

/// Errors with the meaning that they have in a file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskError {
    /// EIO: a write or a sync failed.
    Io,
    /// ENOSPC: the disk is full.
    NoSpace,
    /// ENOENT: there is no such file.
    NotFound,
    /// EEXIST: a file with this name exists.
    Exists,
}

/// One operation in the trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskOp {
    /// A file was created and filled with zeros.
    Create {
        /// The name of the file.
        name: String,
        /// The size of the file in bytes.
        bytes: u64,
    },
    /// Bytes were written.
    Write {
        /// The name of the file.
        name: String,
        /// The offset from the start of the file, in bytes.
        offset: u64,
        /// The number of bytes.
        bytes: u64,
    },
    /// Part of a file was synced. A sync of the whole file has `u64::MAX` bytes.
    Sync {
        /// The name of the file.
        name: String,
        /// The offset of the first byte.
        offset: u64,
        /// The number of bytes.
        bytes: u64,
    },
    /// The directory was synced.
    SyncDirectory,
    /// A file or a directory was renamed.
    Rename {
        /// The old name.
        source: String,
        /// The new name. A file that had it before is replaced.
        target: String,
    },
    /// A file was removed.
    Remove {
        /// The name of the file.
        name: String,
    },
    /// The power was cut.
    PowerCut,
}

/// What the medium holds in an unsynced sector after a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SectorSurvival {
    /// The content of the last sync.
    Old,
    /// The content that was written.
    New,
    /// Neither of the two.
    Garbage,
}

/// An unsynced sector whose content differs from what the medium holds.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VolatileSector {
    /// The name of the file.
    pub name: String,
    /// The number of the sector within the file.
    pub sector: usize,
}

#[derive(Clone, Debug, Default)]
struct SimulatedFile {
    current: Vec<u8>,
    /// The content on the medium, as long as `current`. Parts that were never synced are zero.
    durable: Vec<u8>,
    /// Sectors that the next sync writes.
    dirty: BTreeSet<usize>,
}

#[derive(Clone, Debug)]
enum NameChange {
    Link(String, u64),
    Unlink(String),
    Rename(String, String),
    RenameDir(String, String),
}

impl NameChange {
    /// Applies this change to a directory's map from names to file ids.
    fn apply(&self, names: &mut BTreeMap<String, u64>) {
        match self {
            NameChange::Link(name, file) => {
                names.insert(name.clone(), *file);
            }
            NameChange::Unlink(name) => {
                names.remove(name);
            }
            NameChange::Rename(source, target) => {
                if let Some(file) = names.remove(source) {
                    names.insert(target.clone(), file);
                }
            }
            NameChange::RenameDir(source, target) => {
                let moved: Vec<String> = names_in(names.keys(), source).map(str::to_owned).collect();
                for name in moved {
                    let file = names.remove(&format!("{source}{name}")).expect("it was just seen");
                    names.insert(format!("{target}{name}"), file);
                }
            }
        }
    }
}

impl SimDisk {
    /// Replaces the faults to inject into later operations.
    pub fn set_faults(&mut self, faults: DiskFaults) {
        self.faults = faults;
    }

    /// With `true`, later syncs report success and do nothing, like those of a device with a volatile cache.
    /// With `false`, everything in that cache gets to the medium, and later syncs work again.
    pub fn set_lying(&mut self, is_lying: bool) {
        if self.is_lying && !is_lying {
            for file in self.files.values_mut() {
                for sector in std::mem::take(&mut file.dirty) {
                    let range = sector_range(sector, file.current.len());
                    file.durable[range.clone()].copy_from_slice(&file.current[range]);
                }
            }
            self.names_durable = self.names.clone();
            self.names_volatile.clear();
        }
        self.is_lying = is_lying;
    }

    /// A separate disk with the files as programs see them now, all of them durable.
    pub fn copy(&self) -> SimDisk {
        let mut copy = SimDisk { faults: DiskFaults::default(), trace: Vec::new(), ..self.clone() };
        copy.power_cut(usize::MAX, |_| SectorSurvival::New);
        copy
    }

    /// The number of writes and of syncs so far, as [`DiskFaults`] counts them.
    pub fn counts(&self) -> (u64, u64) {
        (self.writes, self.syncs)
    }

    /// All operations so far, in order.
    pub fn trace(&self) -> &[DiskOp] {
        &self.trace
    }

    /// Creates a file that is filled with zeros. Neither its content nor its name is durable yet.
    pub fn create(&mut self, name: &str, bytes: u64) -> Result<(), DiskError> {
        if self.names.contains_key(name) {
            return Err(DiskError::Exists);
        }
        let used: u64 = self.names.values().map(|file| self.files[file].current.len() as u64).sum();
        if self.faults.capacity_bytes.is_some_and(|capacity| used + bytes > capacity) {
            return Err(DiskError::NoSpace);
        }
        let size = usize::try_from(bytes).expect("simulated files are small");
        let file = SimulatedFile {
            current: vec![0; size],
            durable: vec![0; size],
            dirty: (0..size.div_ceil(SECTOR_BYTES)).collect(),
        };
        let id = self.next_file;
        self.next_file += 1;
        self.files.insert(id, file);
        self.change_names(NameChange::Link(name.to_owned(), id));
        self.trace.push(DiskOp::Create { name: name.to_owned(), bytes });
        Ok(())
    }

    /// Writes without a sync and returns the number of bytes that were written. The file grows if necessary.
    pub fn write(&mut self, name: &str, offset: u64, bytes: &[u8]) -> Result<usize, DiskError> {
        let id = *self.names.get(name).ok_or(DiskError::NotFound)?;
        self.writes += 1;
        let (fails, short) =
            (self.faults.fail_write == Some(self.writes), self.faults.short_write == Some(self.writes));
        let done = match (fails, short) {
            (true, _) => bytes.len() / 2,
            (false, true) => bytes.len().saturating_sub(SECTOR_BYTES),
            (false, false) => bytes.len(),
        };
        let start = usize::try_from(offset).expect("simulated files are small");
        let file = self.files.get_mut(&id).expect("names lead to files");
        let end = start + done;
        if file.current.len() < end {
            file.current.resize(end, 0);
            file.durable.resize(end, 0);
        }
        file.current[start..end].copy_from_slice(&bytes[..done]);
        if done > 0 {
            file.dirty.extend(start / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES));
        }
        self.trace.push(DiskOp::Write { name: name.to_owned(), offset, bytes: done as u64 });
        if fails { Err(DiskError::Io) } else { Ok(done) }
    }

    /// Makes the content of a file durable.
    pub fn sync(&mut self, name: &str) -> Result<(), DiskError> {
        self.sync_range(name, 0, u64::MAX)
    }

    /// Syncs a file and empties the cache, so that later reads return what the medium holds.
    pub fn settle(&mut self, name: &str) -> Result<(), DiskError> {
        self.sync(name)?;
        if !self.is_lying {
            let file = self.files.get_mut(&self.names[name]).expect("names lead to files");
            file.current.clone_from(&file.durable);
        }
        Ok(())
    }

    /// Makes part of a file durable. This is the second half of a write with `RWF_DSYNC`.
    pub fn sync_range(&mut self, name: &str, offset: u64, bytes: u64) -> Result<(), DiskError> {
        let id = *self.names.get(name).ok_or(DiskError::NotFound)?;
        self.syncs += 1;
        let fails = self.faults.fail_sync == Some(self.syncs);
        let file = self.files.get_mut(&id).expect("names lead to files");
        let grain = SECTOR_BYTES as u64;
        let (first, end) = (offset / grain, offset.saturating_add(bytes).div_ceil(grain));
        let is_synced = |sector: &usize| !self.is_lying && (first..end).contains(&(*sector as u64));
        let sectors: Vec<usize> = file.dirty.iter().copied().filter(is_synced).collect();
        for sector in sectors {
            file.dirty.remove(&sector);
            if !fails {
                let range = sector_range(sector, file.current.len());
                file.durable[range.clone()].copy_from_slice(&file.current[range]);
            }
        }
        self.trace.push(DiskOp::Sync { name: name.to_owned(), offset, bytes });
        if fails { Err(DiskError::Io) } else { Ok(()) }
    }

    /// Makes all names in the directory durable.
    pub fn sync_directory(&mut self) -> Result<(), DiskError> {
        self.syncs += 1;
        self.trace.push(DiskOp::SyncDirectory);
        if self.faults.fail_sync == Some(self.syncs) {
            return Err(DiskError::Io);
        }
        if !self.is_lying {
            self.names_durable = self.names.clone();
            self.names_volatile.clear();
        }
        Ok(())
    }

    /// Renames a file. Another file that had the new name is removed.
    pub fn rename(&mut self, source: &str, target: &str) -> Result<(), DiskError> {
        if !self.names.contains_key(source) {
            return Err(DiskError::NotFound);
        }
        self.change_names(NameChange::Rename(source.to_owned(), target.to_owned()));
        self.trace.push(DiskOp::Rename { source: source.to_owned(), target: target.to_owned() });
        Ok(())
    }

    /// Moves all files of a directory to another one atomically. A directory's name is a prefix of its files'
    /// names, and ends with a slash. Files without such a prefix are in the directory with the empty name.
    pub fn rename_dir(&mut self, source: &str, target: &str) {
        self.change_names(NameChange::RenameDir(source.to_owned(), target.to_owned()));
        self.trace.push(DiskOp::Rename { source: source.to_owned(), target: target.to_owned() });
    }

    /// The names of all files in a directory, without the directory's prefix.
    pub fn names_in(&self, directory: &str) -> impl Iterator<Item = &str> {
        names_in(self.names.keys(), directory)
    }

    /// Removes a file.
    pub fn remove(&mut self, name: &str) -> Result<(), DiskError> {
        if !self.names.contains_key(name) {
            return Err(DiskError::NotFound);
        }
        self.change_names(NameChange::Unlink(name.to_owned()));
        self.trace.push(DiskOp::Remove { name: name.to_owned() });
        Ok(())
    }

    /// The names of all files.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.names.keys().map(String::as_str)
    }

    /// The content that a program reads.
    pub fn read(&self, name: &str) -> Result<&[u8], DiskError> {
        let id = self.names.get(name).ok_or(DiskError::NotFound)?;
        Ok(&self.files[id].current)
    }

    /// The sectors whose content a power cut could change, in order.
    pub fn volatile_sectors(&self) -> Vec<VolatileSector> {
        let mut all = Vec::new();
        for (name, id) in &self.names {
            let file = &self.files[id];
            // A sector that a failed sync has forgotten differs too, but nothing will ever write it to the
            // medium.
            let differs = file.dirty.iter().copied().filter(|sector| {
                let range = sector_range(*sector, file.current.len());
                file.current[range.clone()] != file.durable[range]
            });
            all.extend(differs.map(|sector| VolatileSector { name: name.clone(), sector }));
        }
        all
    }

    /// The number of directory changes that are not durable.
    pub fn volatile_name_changes(&self) -> usize {
        self.names_volatile.len()
    }

    /// Cuts the power. The first `names_kept` unsynced directory changes survive, and `choose` picks the outcome
    /// of each volatile sector. Afterwards programs see the content of the medium.
    pub fn power_cut(
        &mut self,
        names_kept: usize,
        mut choose: impl FnMut(&VolatileSector) -> SectorSurvival,
    ) {
        for place in self.volatile_sectors() {
            let file = self.files.get_mut(&self.names[&place.name]).expect("names lead to files");
            let range = sector_range(place.sector, file.current.len());
            match choose(&place) {
                SectorSurvival::Old => {}
                SectorSurvival::New => file.durable[range.clone()].copy_from_slice(&file.current[range]),
                SectorSurvival::Garbage => {
                    for (at, byte) in file.durable[range].iter_mut().enumerate() {
                        *byte = (at as u8).wrapping_mul(37) ^ 0xA5;
                    }
                }
            }
        }
        let kept = names_kept.min(self.names_volatile.len());
        for change in &self.names_volatile[..kept] {
            change.apply(&mut self.names_durable);
        }
        self.names_volatile.clear();
        self.names = self.names_durable.clone();
        let linked: BTreeSet<u64> = self.names.values().copied().collect();
        self.files.retain(|id, _| linked.contains(id));
        for file in self.files.values_mut() {
            file.current = file.durable.clone();
            file.dirty.clear();
        }
        self.trace.push(DiskOp::PowerCut);
    }

    /// Changes bytes on the medium and in the cache, as silent corruption does.
    pub fn corrupt(&mut self, name: &str, offset: usize, bytes: &[u8]) -> Result<(), DiskError> {
        let id = self.names.get(name).ok_or(DiskError::NotFound)?;
        let file = self.files.get_mut(id).expect("names lead to files");
        for content in [&mut file.current, &mut file.durable] {
            content[offset..offset + bytes.len()].copy_from_slice(bytes);
        }
        Ok(())
    }

    /// Simulates file system corruption: durably truncates a file to `bytes_left`, or removes it with `None`.
    /// Pending directory changes become durable too. A missing file is ignored.
    pub fn lose(&mut self, name: &str, bytes_left: Option<usize>) {
        let Some(&id) = self.names.get(name) else { return };
        self.names_durable = self.names.clone();
        self.names_volatile.clear();
        let Some(bytes) = bytes_left else {
            self.names.remove(name);
            self.names_durable.remove(name);
            return;
        };
        let file = self.files.get_mut(&id).expect("names lead to files");
        file.current.truncate(bytes);
        file.durable.truncate(bytes);
        file.dirty.retain(|sector| sector_range(*sector, usize::MAX).start < bytes);
    }

    /// Applies a directory change, which stays volatile until the directory is synced.
    fn change_names(&mut self, change: NameChange) {
        change.apply(&mut self.names);
        self.names_volatile.push(change);
    }
}

/// The names that are directly in `directory`, without its prefix.
fn names_in<'a>(names: impl Iterator<Item = &'a String>, directory: &str) -> impl Iterator<Item = &'a str> {
    names.filter_map(move |name| name.strip_prefix(directory)).filter(|name| !name.contains('/'))
}

/// The byte range of a sector, cut off at the end of the file.
fn sector_range(sector: usize, file_bytes: usize) -> std::ops::Range<usize> {
    let start = sector * SECTOR_BYTES;
    start..(start + SECTOR_BYTES).min(file_bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk_with_file() -> SimDisk {
        let mut disk = SimDisk::default();
        disk.create("a", 2_048).unwrap();
        disk.sync("a").unwrap();
        disk.sync_directory().unwrap();
        disk
    }

    #[test]
    fn a_power_cut_decides_each_unsynced_sector_alone() {
        let mut disk = disk_with_file();
        assert_eq!(disk.write("a", 0, &[1; 512]), Ok(512));
        disk.sync_range("a", 0, 512).unwrap();
        assert_eq!(disk.write("a", 512, &[2; 1_536]), Ok(1_536));
        assert_eq!(disk.volatile_sectors().len(), 3);
        disk.power_cut(0, |place| match place.sector {
            1 => SectorSurvival::New,
            2 => SectorSurvival::Old,
            _ => SectorSurvival::Garbage,
        });
        let content = disk.read("a").unwrap();
        assert_eq!((content[0], content[512], content[1_024]), (1, 2, 0));
        assert!(content[1_536] != 2 && content[1_536] != 0);
        assert_eq!(disk.volatile_sectors(), []);
    }

    #[test]
    fn unsynced_names_survive_as_a_prefix() {
        for kept in 0..=2 {
            let mut disk = disk_with_file();
            disk.create("b", 512).unwrap();
            disk.rename("b", "c").unwrap();
            assert_eq!(disk.volatile_name_changes(), 2);
            disk.power_cut(kept, |_| SectorSurvival::New);
            let names: Vec<&str> = disk.names().collect();
            assert_eq!(names, [&["a"][..], &["a", "b"], &["a", "c"]][kept]);
        }
    }

    #[test]
    fn a_dir_moves_as_a_whole() {
        for (kept, expected) in [(1, ["a", "new/b"]), (2, ["former/a", "new/b"]), (3, ["b", "former/a"])] {
            let mut disk = disk_with_file();
            disk.create("new/b", 512).unwrap();
            disk.rename_dir("", "former/");
            disk.rename_dir("new/", "");
            assert_eq!(disk.names_in("").collect::<Vec<_>>(), ["b"]);
            disk.power_cut(kept, |_| SectorSurvival::New);
            assert_eq!(disk.names().collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn a_failed_sync_is_not_made_good_by_the_next() {
        let mut disk = disk_with_file();
        let (_, syncs) = disk.counts();
        disk.set_faults(DiskFaults { fail_sync: Some(syncs + 1), ..DiskFaults::default() });
        assert_eq!(disk.write("a", 0, &[7; 512]), Ok(512));
        assert_eq!(disk.sync("a"), Err(DiskError::Io));
        assert_eq!(disk.sync("a"), Ok(()));
        assert_eq!(disk.read("a").unwrap()[0], 7, "the cache shows it all the same");
        disk.power_cut(0, |_| SectorSurvival::New);
        assert_eq!(disk.read("a").unwrap()[0], 0);
    }

    #[test]
    fn a_device_that_lies_loses_what_was_synced() {
        for is_cured in [false, true] {
            let mut disk = disk_with_file();
            disk.set_lying(true);
            disk.create("b", 512).unwrap();
            assert_eq!(disk.write("a", 0, &[7; 512]), Ok(512));
            disk.sync("a").unwrap();
            disk.sync_directory().unwrap();
            let mut copy = disk.copy();
            copy.power_cut(0, |_| SectorSurvival::Old);
            assert_eq!((copy.read("a").unwrap()[0], copy.names().count()), (7, 2), "a copy has it");
            if is_cured {
                disk.set_lying(false);
            }
            disk.power_cut(0, |_| SectorSurvival::Old);
            let expected = if is_cured { (7, 2) } else { (0, 1) };
            assert_eq!((disk.read("a").unwrap()[0], disk.names().count()), expected);
        }
    }

    #[test]
    fn failing_and_short_writes_and_a_full_disk() {
        let mut disk = disk_with_file();
        disk.set_faults(DiskFaults {
            fail_write: Some(1),
            short_write: Some(2),
            capacity_bytes: Some(4_096),
            ..DiskFaults::default()
        });
        assert_eq!(disk.write("a", 0, &[1; 1_024]), Err(DiskError::Io));
        assert_eq!(disk.write("a", 0, &[1; 1_024]), Ok(512));
        assert_eq!(disk.write("a", 0, &[1; 1_024]), Ok(1_024));
        assert_eq!(disk.create("a", 1), Err(DiskError::Exists));
        assert_eq!(disk.create("b", 4_096), Err(DiskError::NoSpace));
        assert_eq!(disk.create("b", 2_048), Ok(()));
        assert_eq!(disk.remove("c"), Err(DiskError::NotFound));
        assert_eq!(disk.trace().len(), 7);
    }
}
