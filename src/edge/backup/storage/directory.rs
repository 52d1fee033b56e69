//! Backup storage in a directory. `object_store` is used only to read it: its listing descends into unrelated
//! directories, and its unfinished files are indistinguishable from those of a killed run.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, ErrorKind, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use object_store::local::LocalFileSystem;

use super::explain;
use etchd_backup_core::names::BackupObject;
use etchd_platform::disk::sync_parent;
use etchd_platform::os::system::{try_lock, try_lock_shared};

/// Follows the object's name in the name of its unfinished file.
const UNFINISHED: char = '#';

pub(super) struct DirectoryStorage {
    /// The absolute path.
    pub root: PathBuf,
    pub store: LocalFileSystem,
}

/// Checks a directory argument. An existing directory is always accepted as is, because it may hold a backup. Any
/// other path is trimmed of whitespace.
///
/// # Errors
/// The argument looks like a typo.
pub(super) fn check_directory_argument(given: &Path) -> Result<&Path, &'static str> {
    if given.is_dir() {
        return Ok(given);
    }
    let text = given.to_string_lossy().trim().to_lowercase();
    if ["s3:", "s3;", "s3//"].iter().any(|start| text.starts_with(start)) {
        Err("write s3://BUCKET/PATH, or prefix the path with ./ if you mean a directory")
    } else if text.starts_with('~') {
        Err("the ~ was not expanded by a shell; use the full path, or prefix it with ./ if the ~ is part \
            of the directory name")
    } else {
        Ok(given.to_str().map_or(given, |text| Path::new(text.trim())))
    }
}

impl DirectoryStorage {
    pub(crate) fn open(path: &Path) -> io::Result<DirectoryStorage> {
        path.read_dir()?;
        let root = path.canonicalize()?;
        Ok(DirectoryStorage { store: LocalFileSystem::new_with_prefix(&root)?, root })
    }

    /// Opens the directory for writing: creates it if it is missing, and removes the unfinished files of killed backup
    /// processes. Each can be as large as a base snapshot.
    pub(crate) fn open_for_run(path: &Path) -> io::Result<DirectoryStorage> {
        ensure_directory(path, DirBuilder::new().recursive(true).mode(0o700))?;
        let directory = DirectoryStorage::open(path)?;
        // A run does not need read or delete permission, so failures are ignored.
        for cluster in directory.clusters().unwrap_or_default() {
            drop(directory.for_each_chain_file(&cluster, |name| {
                if name.split_once(UNFINISHED).is_some_and(|(name, _)| BackupObject::parse(name).is_some()) {
                    let path = directory.root.join(name);
                    if File::open(&path).and_then(|file| try_lock_shared(file.as_fd())).unwrap_or(false) {
                        drop(fs::remove_file(path));
                    }
                }
                Ok(())
            }));
        }
        Ok(directory)
    }

    /// Passes `take` every backup object and its size, optionally of one cluster only. Fails if the root is missing
    /// before or after the listing.
    pub(crate) fn for_each_object(
        &self,
        cluster: Option<u64>,
        mut take: impl FnMut(BackupObject, u64),
    ) -> Result<(), String> {
        self.check_root_exists()?;
        for cluster in cluster.map_or_else(|| self.clusters(), |id| Ok(vec![format!("{id:016x}")]))? {
            self.for_each_chain_file(&cluster, |name| {
                if let Some(object) = BackupObject::parse(name)
                    && let Some(bytes) = self.size(name)?
                {
                    take(object, bytes);
                }
                Ok(())
            })?;
        }
        self.check_root_exists()
    }

    /// The file size of each object, or `None` if it is missing. Fails if the root directory is missing.
    pub(crate) fn sizes(&self, objects: &[BackupObject]) -> Result<Vec<Option<u64>>, String> {
        self.check_root_exists()?;
        let sizes = objects.iter().map(|object| self.size(&object.to_string())).collect();
        self.check_root_exists().and(sizes)
    }

    /// Writes an object durably and atomically, creating its cluster's and its chain's directories. A missing root
    /// is not recreated, because its disk may have been unmounted.
    pub(crate) fn put(&self, object: &BackupObject, contents: impl Read) -> Result<(), String> {
        self.check_root_exists()?;
        let chain = self.root.join(object.chain.to_string());
        // A backup holds all of its cluster's secrets, so only the owner may enter its directory.
        ensure_directory(
            &self.root.join(format!("{:016x}", object.chain.cluster)),
            DirBuilder::new().mode(0o700),
        )
        .and_then(|()| ensure_directory(&chain, &DirBuilder::new()))
        .and_then(|()| write(&self.root.join(object.to_string()), contents))
        .map_err(error_at(&chain))
    }

    /// Durably removes objects in order, and any directories that this empties. A missing object counts as removed.
    pub(crate) fn remove(&self, objects: &[BackupObject]) -> Result<(), String> {
        for object in objects {
            let path = self.root.join(object.to_string());
            none_if_missing(fs::remove_file(&path).and_then(|()| sync_parent(&path)))
                .map_err(error_at(&path))?;
            // Remove the chain's and the cluster's directories once they are empty.
            drop(path.ancestors().skip(1).take(2).try_for_each(fs::remove_dir));
        }
        self.check_root_exists()
    }

    /// Fails if the root directory is missing, as when its disk is unmounted. A missing file then does not mean that
    /// its object is lost.
    fn check_root_exists(&self) -> Result<(), String> {
        self.root.metadata().map(drop).map_err(error_at(&self.root))
    }

    /// The length of the file at a root-relative path; `None` if it is missing or not a regular file.
    fn size(&self, name: &str) -> Result<Option<u64>, String> {
        let path = self.root.join(name);
        let found = none_if_missing(path.metadata()).map_err(error_at(&path))?;
        Ok(found.filter(fs::Metadata::is_file).map(|file| file.len()))
    }

    /// The names in the root that look like cluster IDs.
    fn clusters(&self) -> Result<Vec<String>, String> {
        let mut clusters = Vec::new();
        self.for_each_name("", |name| {
            clusters.extend(is_lowercase_hex(name, 16).then(|| name.to_owned()));
            Ok(())
        })?;
        Ok(clusters)
    }

    /// Passes `take` the root-relative path of every entry in a cluster's chains.
    fn for_each_chain_file(
        &self,
        cluster: &str,
        mut take: impl FnMut(&str) -> Result<(), String>,
    ) -> Result<(), String> {
        self.for_each_name(cluster, |chain| match chain.split_once('-') {
            Some((began, random))
                if began.len() >= 13 && began.parse::<u64>().is_ok() && is_lowercase_hex(random, 8) =>
            {
                self.for_each_name(&format!("{cluster}/{chain}"), |file| {
                    take(&format!("{cluster}/{chain}/{file}"))
                })
            }
            _ => Ok(()),
        })
    }

    /// Passes `take` each name in a directory. A directory that a run has just removed counts as empty, but a
    /// dangling symlink is an error, because it may hide part of the backup.
    fn for_each_name(
        &self,
        directory: &str,
        mut take: impl FnMut(&str) -> Result<(), String>,
    ) -> Result<(), String> {
        let path = self.root.join(directory);
        let entries =
            if path.is_symlink() { path.read_dir().map(Some) } else { none_if_missing(path.read_dir()) };
        for entry in entries.map_err(error_at(&path))?.into_iter().flatten() {
            take(&entry.map_err(error_at(&path))?.file_name().to_string_lossy())?;
        }
        Ok(())
    }
}

/// Writes a file durably and atomically.
fn write(path: &Path, mut contents: impl Read) -> io::Result<()> {
    let (directory, name) = path.parent().zip(path.file_name()).expect("it is in the folder of a chain");
    let (mut file, unfinished) = tempfile::Builder::new()
        .prefix(&format!("{}{UNFINISHED}", name.display()))
        .permissions(Permissions::from_mode(0o666))
        .tempfile_in(directory)?
        .into_parts();
    // The lock keeps another run from removing the file. Where locks are unsupported, nothing is removed.
    drop(try_lock(file.as_fd()));
    io::copy(&mut contents, &mut file)?;
    file.sync_all()?;
    // Some network file systems upload a file only when it is closed.
    drop(file);
    unfinished.persist(path)?;
    sync_parent(path)
}

/// Creates a directory and syncs its parent, unless it exists.
fn ensure_directory(directory: &Path, builder: &DirBuilder) -> io::Result<()> {
    if directory.is_dir() {
        return Ok(());
    }
    match builder.create(directory) {
        // Another thread may have just created it.
        Err(error) if !directory.is_dir() => Err(error),
        _ => sync_parent(directory),
    }
}

fn is_lowercase_hex(name: &str, digits: usize) -> bool {
    name.len() == digits && name.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
}

/// Turns the error for a missing path into `None`.
fn none_if_missing<T>(done: io::Result<T>) -> io::Result<Option<T>> {
    match done {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        done => done.map(Some),
    }
}

/// Returns a closure for `map_err` that formats an I/O error with its path.
fn error_at(path: &Path) -> impl Fn(io::Error) -> String {
    move |error| format!("{path:?}: {}", explain(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "00000000000000ab/1798500000000-0000cdef/changes-0000000000000000007-0000000000000000009-1798500000123.gz";

    #[test]
    fn a_failed_write_leaves_nothing_and_a_missing_place_is_no_loss() {
        let (root, object) = (tempfile::tempdir().unwrap(), BackupObject::parse(NAME).unwrap());
        let (directory, other) =
            (DirectoryStorage::open(root.path()).unwrap(), BackupObject { time: 1, ..object });
        directory.put(&object, &b"whole"[..]).unwrap();
        // Reading a directory fails, which aborts the write midway.
        directory.put(&other, b"part".chain(File::open(&root).unwrap())).unwrap_err();
        assert_eq!(directory.sizes(&[object, other]), Ok(vec![Some(5), None]));
        directory.remove(&[other, object]).unwrap();
        fs::remove_dir(&root).expect("it is empty");
        directory.sizes(&[object]).unwrap_err();
        directory.for_each_object(Some(0xab), |_, _| ()).unwrap_err();
        directory.put(&object, io::empty()).unwrap_err();
    }
}
