//! Reads and compares directory trees, apart from their lock files.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use crate::disk::names::LOCK;
use etchd_stdx::limits::import::SYNC_BYTES;

/// Returns the sorted names in a directory, except the lock file, which only names its last holder.
pub(super) fn names(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let names = fs::read_dir(directory)?.map(|entry| Ok(PathBuf::from(entry?.file_name())));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.retain(|name| name != Path::new(LOCK));
    names.sort_unstable();
    Ok(names)
}

/// Replaces the content of `part` by the next bytes of a file. Returns false at its end.
pub(super) fn read_part(file: &File, part: &mut Vec<u8>) -> io::Result<bool> {
    part.clear();
    Ok(file.take(SYNC_BYTES as u64).read_to_end(part)? > 0)
}

/// Returns true if two files or directory trees have identical contents, apart from lock files.
pub(super) fn are_equal(one: &Path, other: &Path) -> io::Result<bool> {
    let (of_one, of_other) = (fs::metadata(one)?, fs::metadata(other)?);
    if of_one.is_dir() && of_other.is_dir() {
        let names_of_one = names(one)?;
        if names_of_one != names(other)? {
            return Ok(false);
        }
        let is_equal = |name: &PathBuf| are_equal(&one.join(name), &other.join(name));
        return names_of_one.iter().try_fold(true, |so_far, name| Ok(so_far && is_equal(name)?));
    }
    if !of_one.is_file() || !of_other.is_file() || of_one.len() != of_other.len() {
        return Ok(false);
    }
    let (one, other) = (File::open(one)?, File::open(other)?);
    let (mut part, mut other_part) = (Vec::new(), Vec::new());
    while read_part(&one, &mut part)? {
        read_part(&other, &mut other_part)?;
        if part != other_part {
            return Ok(false);
        }
    }
    Ok(true)
}
