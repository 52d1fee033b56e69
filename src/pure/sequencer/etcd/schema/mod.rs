//! The contents of etcd's database: its buckets, their keys and their values.
//!
//! Owns: the formats, in both directions between a database's pairs and the replicated state.
//! Always true: what is written is read back equal. A pair that etcd would not have written is rejected with the
//! name of its bucket and its key.
//! Not here: pages (`bolt`), and which records of the key space a snapshot has (`mvcc`).

mod records;
mod tables;
#[cfg(test)]
pub(super) mod tests;

use std::fmt;

pub use records::{ChangeKind, KeyRecord, RevisionKey};
pub use tables::{AuthTables, EtcdTables, StoredDowngrade, StoredLease, TablePair};

use super::bolt::{self, BoltDatabase, BucketPairs};

/// Names of the buckets that every etcd has, in the order in which the file has them.
pub const BUCKETS: [&str; 10] = [
    "alarm",
    "auth",
    "authRoles",
    "authUsers",
    "cluster",
    "key",
    "lease",
    "members",
    "members_removed",
    "meta",
];

/// Why a database is not etcd's, or is corrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SchemaError {
    /// The structure of the file is corrupt.
    Bolt(bolt::BoltError),
    /// A required bucket is missing.
    NoBucket(&'static str),
    /// A pair cannot be decoded, or has impossible values.
    Pair {
        /// The name of the bucket.
        bucket: &'static str,
        /// The key of the pair.
        key: Vec<u8>,
    },
}

impl From<bolt::BoltError> for SchemaError {
    fn from(error: bolt::BoltError) -> SchemaError {
        SchemaError::Bolt(error)
    }
}

impl fmt::Display for SchemaError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SchemaError::Bolt(error) => write!(f, "{error}"),
            SchemaError::NoBucket(name) => write!(f, "there is no bucket \"{name}\": not an etcd database"),
            SchemaError::Pair { bucket, key } => {
                write!(f, "bucket \"{bucket}\": cannot decode the value of \"{}\"", key.escape_ascii())
            }
        }
    }
}

impl std::error::Error for SchemaError {}

/// Decodes all buckets except `key` into tables. Also returns a cursor over the `key` bucket, each of whose pairs
/// is a [`KeyRecord`].
///
/// # Errors
/// The file is corrupt, or is not etcd's.
pub fn read<'a>(database: &BoltDatabase<'a>) -> Result<(EtcdTables, BucketPairs<'a>), SchemaError> {
    let mut key_space = None;
    let mut has_meta = false;
    let mut tables = EtcdTables::default();
    for (name, mut pairs) in database.buckets()? {
        // etcd ignores buckets that other programs have created, and so do we.
        let Some(bucket) = BUCKETS.into_iter().find(|bucket| bucket.as_bytes() == name) else { continue };
        if bucket == "key" {
            key_space = Some(pairs);
            continue;
        }
        has_meta |= bucket == "meta";
        while let Some((key, value)) = pairs.next()? {
            tables.read(bucket, key, value).ok_or_else(|| SchemaError::Pair { bucket, key: key.to_vec() })?;
        }
    }
    let key_space = key_space.ok_or(SchemaError::NoBucket("key"))?;
    if !has_meta {
        return Err(SchemaError::NoBucket("meta"));
    }
    // The keys are ids without leading zeros, so the order of the pairs is not that of the ids.
    tables.membership.members.sort_unstable_by_key(|member| member.id);
    tables.membership.removed.sort_unstable();
    Ok((tables, key_space))
}
