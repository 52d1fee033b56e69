//! Keeps etchd out of RKE2's data directory.
//!
//! RKE2 opens `member/snap/db` itself whenever it starts, so it would work with etchd only until its next
//! restart. Keys cannot identify the directory, because an external datastore has the same ones.

use std::path::{Path, absolute};

use super::ImportFailure;
use etchd_platform::datadir::own_directory;

/// True if RKE2 or k3s manages this data directory. Their root directory is configurable, but the path below it and
/// the file `name` are not.
fn is_managed(data_dir: &Path) -> bool {
    absolute(data_dir).is_ok_and(|path| path.ends_with("server/db/etcd")) && data_dir.join("name").is_file()
}

/// Returns why etchd must not start here. A member that already has etchd data may keep running.
pub(super) fn rejection(data_dir: &Path) -> Option<ImportFailure> {
    (is_managed(data_dir) && !own_directory(data_dir).exists()).then(|| {
        ImportFailure::new(
            format!(
                "{} belongs to RKE2 or k3s, which reads etcd's files itself and could not restart with etchd's",
                data_dir.display()
            ),
            "Nothing was changed, so switch back to etcd. To use etchd, run it as an external datastore with \
             --datastore-endpoint",
        )
    })
}

/// Fails with [`rejection`], or only warns if the directory already has etchd data.
pub(super) fn check(data_dir: &Path) -> Result<(), ImportFailure> {
    rejection(data_dir).map_or(Ok(()), Err)?;
    if is_managed(data_dir) {
        tracing::warn!(
            data_dir = %data_dir.display(),
            what_to_do = "stop this member, convert its data with `etchd rollback`, and switch back to etcd",
            "RKE2 manages this data directory, and will fail at its next restart because it cannot read etchd's files"
        );
    }
    Ok(())
}
