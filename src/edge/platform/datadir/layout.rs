//! Where etchd's files are in a data directory. Every command takes its paths from here.
//!
//! ```text
//! member/etchd/                 the lock, the WAL and the checkpoints
//! member/received-snapshot/     these exist while a snapshot is installed, or etcd's data is imported
//! member/unfinished-import/
//! member/unfinished-takeover/
//! member/to-be-removed/
//! etchd -> member/etchd         a symlink that releases up to 0.6 may have left
//! imported/member/              the data of the etcd that was taken over
//! ```
//!
//! Runbooks copy, replace or delete `member`, so everything that a member serves must be stored below it. If
//! `member/snap` or `member/wal` is a symlink or a mount point, it may be all that outlives a container. etchd's
//! directories are then in `member/snap`, and its WAL is in `member/wal`, where etcd would have its own.
//!
//! The *former layout* of releases up to 0.3 has etchd's directories directly in the data directory. `relocate`
//! migrates it.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf, absolute};

use crate::disk::names::{DATABASE, MEMBER, OWN, RECEIVED, RECEIVED_MARK, REPLACED, UNFINISHED_IMPORT};
use crate::disk::paths::{is_stored_separately, is_there};
use crate::disk::segments::{has_segments, wal_dir_in};
use etchd_sequencer::boot::DataDirPaths;

/// A data directory with its WAL directories.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataDirLayout {
    /// The value of `--data-dir`.
    pub data_dir: PathBuf,
    /// Where an etcd with the same flags has its WAL.
    pub etcd_wal_dir: PathBuf,
    /// Where etchd has its WAL, unless that is in its own directory.
    pub wal_dir: Option<PathBuf>,
    /// The data directory that would apply without the configuration file, if that file names none.
    pub ignored_data_dir: Option<PathBuf>,
}

impl DataDirLayout {
    /// Works out where the WAL is, without changing anything. `wal_dir_flag` is the value of `--wal-dir`. Normally,
    /// etchd uses etcd's WAL directory if that is outside `member`, is on another mount, or already has etchd's
    /// segments. Otherwise the WAL is in etchd's own directory.
    pub fn resolve(data_dir: &Path, wal_dir_flag: Option<&Path>) -> DataDirLayout {
        let member = data_dir.join(MEMBER);
        let wal = wal_dir_flag.map_or_else(|| default_wal_dir(data_dir), Path::to_owned);
        let is_named_outside =
            absolute(&wal).is_ok_and(|wal| !wal.starts_with(absolute(&member).unwrap_or_default()));
        // A WAL that exists stays where it is, unless the operator names a directory outside `member`.
        let is_separate = if has_segments(&wal_dir_in(&own_directory(data_dir))) {
            is_named_outside && is_stored_separately(&wal, &member)
                || wal_dir_flag.is_some() && has_segments(&wal)
        } else {
            is_stored_separately(&wal, &member) || has_segments(&wal)
        };
        DataDirLayout {
            data_dir: data_dir.to_owned(),
            wal_dir: is_separate.then(|| wal.clone()),
            etcd_wal_dir: wal,
            ignored_data_dir: None,
        }
    }

    /// Works out where the parts of the directory are now. A relocation changes that.
    pub fn paths(&self) -> DataDirPaths {
        let home = home(&self.data_dir);
        let own = home.join(OWN);
        DataDirPaths {
            data_dir: self.data_dir.clone(),
            member: self.data_dir.join(MEMBER),
            database: snap_dir(&self.data_dir).join(DATABASE),
            wal: self.wal_dir.clone().unwrap_or_else(|| wal_dir_in(&own)),
            has_separate_wal: self.wal_dir.is_some(),
            home,
            own,
        }
    }

    /// The directories that can have etcd's WAL. `etcdutl` restores to `member/wal` unless it gets `--wal-dir`.
    pub(super) fn etcd_wal_dirs(&self) -> Vec<PathBuf> {
        let default = default_wal_dir(&self.data_dir);
        let other = Some(default).filter(|default| !is_same_file(default, &self.etcd_wal_dir));
        std::iter::once(self.etcd_wal_dir.clone()).chain(other).collect()
    }
}

/// Returns `member/snap`.
pub fn snap_dir(data_dir: &Path) -> PathBuf {
    data_dir.join(MEMBER).join("snap")
}

/// Returns `member/wal`.
pub(super) fn default_wal_dir(data_dir: &Path) -> PathBuf {
    data_dir.join(MEMBER).join("wal")
}

/// The two directories that [`home`] chooses from in the current layout: `member/snap` and `member`.
pub(super) fn home_candidates(data_dir: &Path) -> [PathBuf; 2] {
    [snap_dir(data_dir), data_dir.join(MEMBER)]
}

/// The directory that contains `etchd/` and its siblings, whether or not they exist yet. It is normally `member`.
/// It is `member/snap` if they are already there or that is on its own volume, and the data directory itself in the
/// layout of releases up to 0.3.
fn home(data_dir: &Path) -> PathBuf {
    if has_former_layout(data_dir) {
        return data_dir.to_owned();
    }
    let [snap, member] = home_candidates(data_dir);
    // A release up to 0.6 that was killed while it installed a snapshot can leave no `etchd` directory.
    let is_used =
        |home: &Path| is_there(&home.join(OWN)) || is_there(&home.join(RECEIVED).join(RECEIVED_MARK));
    if is_used(&snap) || !is_used(&member) && is_stored_separately(&snap, &member) { snap } else { member }
}

/// The `etchd` directory, which has the lock, the checkpoints and normally the WAL. It need not exist.
pub(super) fn own_directory(data_dir: &Path) -> PathBuf {
    home(data_dir).join(OWN)
}

/// True for the layout of releases up to 0.3, with etchd's data directly in the data directory instead of below
/// `member`.
fn has_former_layout(data_dir: &Path) -> bool {
    let former = data_dir.join(OWN);
    // An earlier release stores a received snapshot beside the link, and then replaces the link with it.
    let is_received = || {
        let directory = data_dir.join(RECEIVED);
        let has_member = former.exists() || is_there(&data_dir.join(UNFINISHED_IMPORT).join(REPLACED));
        !directory.is_symlink() && directory.join(RECEIVED_MARK).exists() && has_member
    };
    has_own_outside_member(data_dir) || is_received()
}

/// True if `etchd` in the data directory is more than another name of `member/etchd`.
pub(super) fn has_own_outside_member(data_dir: &Path) -> bool {
    let former = data_dir.join(OWN);
    is_there(&former)
        && !is_legacy_etchd_symlink(&former)
        && !is_same_file(&former, &data_dir.join(link_target()))
}

/// True if both paths exist and lead to the same inode.
fn is_same_file(one: &Path, other: &Path) -> bool {
    let identity = |path| fs::metadata(path).map(|metadata| (metadata.dev(), metadata.ino())).ok();
    identity(one).is_some_and(|one| Some(one) == identity(other))
}

/// The relative target of the `etchd` symlink that releases up to 0.6 created.
fn link_target() -> PathBuf {
    Path::new(MEMBER).join(OWN)
}

/// True for the `etchd` symlink of releases up to 0.6. It remains when `member` is deleted.
pub fn is_legacy_etchd_symlink(path: &Path) -> bool {
    fs::read_link(path).is_ok_and(|target| target == link_target())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::disk::ScratchDir;

    #[test]
    fn new_data_goes_where_etcd_would_keep_it_and_existing_data_stays() {
        let scratch = ScratchDir::new("layout");
        let (data, path) = (scratch.0.join("data"), |name: &str| scratch.0.join(name));
        let create = |name| fs::create_dir_all(path(name)).expect("creates");
        let resolve = |flag: Option<&str>| {
            (home(&data), DataDirLayout::resolve(&data, flag.map(path).as_deref()).wal_dir)
        };
        assert_eq!(resolve(None), (path("data/member"), None));
        assert_eq!(resolve(Some("wal")).1, Some(path("wal")));
        ["data/member", "snap", "wal"].into_iter().for_each(create);
        symlink(&data, path("link")).expect("links");
        assert_eq!(resolve(Some("link/member/wal")).1, None);

        for name in ["snap", "wal"] {
            symlink(path(name), data.join(MEMBER).join(name)).expect("links");
        }
        assert_eq!(resolve(None), (path("data/member/snap"), Some(path("data/member/wal"))));
        // 0.6.0 wrote beside the links.
        create("data/member/etchd/log");
        fs::write(path("data/member/etchd/log/0000000000000001.log"), "").expect("writes");
        assert_eq!(resolve(None), (path("data/member"), None));
        assert_eq!(resolve(Some("data/member/wal")).1, None);
        create("snap/etchd");
        assert_eq!(resolve(None).0, path("data/member/snap"));
    }
}
