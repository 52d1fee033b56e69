//! Backup storage: a directory, or a path in S3-compatible storage. All calls block.
//!
//! Owns: the connections to the storage, and their timeouts.
//! Always true: an object is stored atomically, a listing is complete or fails, and no error reveals a secret.
//! Not here: what is stored or removed, and when a failed write is retried (`etchd_backup_core`).
//!
//! | file | job |
//! |---|---|
//! | `directory.rs` | lists, stores and removes files |
//! | `bucket.rs` | does the same in a bucket |
//! | `settings.rs` | reads the bucket's address, its credentials and the AWS environment variables |
//! | `transport.rs` | sends requests, and fails over between a host's addresses |
//! | `timeouts.rs` | adapts the idle timeout |
//! | `trust.rs` | verifies the storage's certificate |
//! | `responses.rs` | strips foreign keys and secrets from responses |

mod bucket;
mod directory;
mod responses;
mod settings;
mod timeouts;
mod transport;
mod trust;

use std::error::Error;
use std::fmt;
use std::fs::File;
use std::io::{self, Read, Seek};

use bytes::{Buf, Bytes};
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{GetOptions, GetRange, ObjectStore, ObjectStoreExt};
use tokio::runtime::Runtime;

use self::bucket::BucketStorage;
use self::directory::DirectoryStorage;
use self::settings::BucketSettings;
use crate::commands::CommandFailure;
use etchd_backup_core::names::BackupObject;
use etchd_stdx::text::visible;
use etchd_tool::command_line::CommandLine;

/// The number of change objects fetched concurrently. A day has up to 86,400 of them.
const FETCHES: usize = 16;

/// A handle to backup storage. Its errors are safe to print in a terminal.
pub(crate) struct BackupStorage {
    storage: AnyStorage,
    runtime: Runtime,
}

enum AnyStorage {
    Directory(DirectoryStorage),
    Bucket(BucketStorage),
}

impl BackupStorage {
    /// Opens the storage that `--to` or `--from` names. For `--to`, a missing directory is created, and unfinished
    /// files of killed runs are removed.
    ///
    /// # Errors
    /// The arguments are invalid, or the directory is unusable.
    pub(crate) fn from_flag(line: &CommandLine, flag: &str) -> Result<BackupStorage, CommandFailure> {
        let given = line
            .value(flag)
            .filter(|storage| !storage.as_encoded_bytes().trim_ascii().is_empty())
            .ok_or_else(|| format!("--{flag} must specify a directory or s3://BUCKET/PATH"))?;
        let storage = match given.to_str().and_then(|text| text.trim_start().split_once("://")) {
            Some(("s3", rest)) => AnyStorage::Bucket(
                BucketStorage::open(BucketSettings::of(line, rest)?).map_err(|error| explain(&error))?,
            ),
            Some((scheme, _)) => {
                return Err(format!(
                    "--{flag}: unsupported URL scheme {scheme:?}; use a directory or s3://BUCKET/PATH"
                )
                .into());
            }
            None => {
                let path = directory::check_directory_argument(given.as_ref())
                    .map_err(|why| format!("--{flag}: {why}"))?;
                let opened = if flag == "to" {
                    DirectoryStorage::open_for_run(path)
                } else {
                    DirectoryStorage::open(path)
                };
                AnyStorage::Directory(opened.map_err(|error| {
                    CommandFailure::Work(format!("the directory {path:?} can't be used: {}", explain(&error)))
                })?)
            }
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .max_blocking_threads(FETCHES)
            .enable_all()
            .build()
            .map_err(|error| CommandFailure::Work(format!("failed to start a thread: {error}")))?;
        Ok(BackupStorage { storage, runtime })
    }

    /// Passes `take` each object of one cluster or of all, with its size, in no particular order. Other files are
    /// skipped.
    ///
    /// # Errors
    /// The listing is incomplete, so the objects already passed must be discarded.
    pub(crate) fn for_each_object(
        &self,
        cluster: Option<u64>,
        take: impl FnMut(BackupObject, u64),
    ) -> Result<(), String> {
        match &self.storage {
            AnyStorage::Directory(directory) => directory.for_each_object(cluster, take),
            AnyStorage::Bucket(bucket) => self.run_blocking(bucket.for_each_object(cluster, take)),
        }
    }

    /// The stored size of each object, or `None` if it is missing. All must belong to one chain. Only the first `None`
    /// is confirmed; later ones may be due to a lagging listing. In S3, up to 1,000 objects that are adjacent in name
    /// order cost one HEAD and one listing page, and a single object only the HEAD.
    ///
    /// # Errors
    /// The storage is unavailable, or denies listing. For a single object, read permission is enough.
    pub(crate) fn sizes(&self, objects: &[BackupObject]) -> Result<Vec<Option<u64>>, String> {
        match &self.storage {
            AnyStorage::Directory(directory) => directory.sizes(objects),
            AnyStorage::Bucket(bucket) => self.run_blocking(bucket.sizes(objects)),
        }
    }

    /// Stores a small object atomically. After an error, it may or may not be stored.
    pub(crate) fn put(&self, object: &BackupObject, contents: Bytes) -> Result<(), String> {
        match &self.storage {
            AnyStorage::Directory(directory) => directory.put(object, &contents[..]),
            AnyStorage::Bucket(bucket) => self.run_blocking(bucket.put(object, contents.into())),
        }
    }

    /// Like [`BackupStorage::put`], with the contents of a file, which need not fit in memory.
    pub(crate) fn put_file(&self, object: &BackupObject, mut file: &File) -> Result<(), String> {
        match &self.storage {
            AnyStorage::Directory(directory) => {
                file.rewind().map_err(|error| explain(&error))?;
                directory.put(object, file)
            }
            AnyStorage::Bucket(bucket) => self.run_blocking(bucket.put_file(object, file)),
        }
    }

    /// Starts downloading a large object, and returns its length too.
    pub(crate) fn start_download(&self, object: &BackupObject) -> Result<(ObjectDownload<'_>, u64), String> {
        let path = path(object);
        let found = self.run_blocking(self.store().get(&path))?;
        let (length, parts) = (found.meta.size, found.into_stream());
        Ok((
            ObjectDownload { storage: self, path, parts, part: Bytes::new(), received: 0, failure: None },
            length,
        ))
    }

    /// The contents of small objects, in order, with prefetching.
    pub(crate) fn get_all<'a>(
        &self,
        objects: &'a [BackupObject],
    ) -> impl Iterator<Item = (&'a BackupObject, Result<Bytes, String>)> {
        let fetch = move |object| async move { self.store().get(&path(object)).await?.bytes().await };
        let mut fetched = stream::iter(objects).map(fetch).buffered(FETCHES);
        objects.iter().map(move |object| {
            (object, self.run_blocking(async { fetched.next().await.expect("each has a result") }))
        })
    }

    /// Removes objects in order, and stops at the first failure. A missing object counts as removed. A bucket
    /// deletes in batches of 1,000, with no order within a batch.
    pub(crate) fn remove(&self, objects: &[BackupObject]) -> Result<(), String> {
        match &self.storage {
            AnyStorage::Directory(directory) => directory.remove(objects),
            AnyStorage::Bucket(bucket) => self.run_blocking(bucket.remove(objects)),
        }
    }

    /// The underlying `object_store` client, for downloads.
    fn store(&self) -> &dyn ObjectStore {
        match &self.storage {
            AnyStorage::Directory(directory) => &directory.store,
            AnyStorage::Bucket(bucket) => &bucket.store,
        }
    }

    fn run_blocking<T>(&self, work: impl Future<Output = object_store::Result<T>>) -> Result<T, String> {
        self.runtime.block_on(work).map_err(|error| explain(&error))
    }
}

impl fmt::Display for BackupStorage {
    /// Names the directory, or the bucket with its path and endpoint, without any secret.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.storage {
            AnyStorage::Directory(directory) => write!(formatter, "the directory {:?}", directory.root),
            AnyStorage::Bucket(bucket) => formatter.write_str(&bucket.description),
        }
    }
}

/// The contents of an object as they arrive.
pub(crate) struct ObjectDownload<'a> {
    storage: &'a BackupStorage,
    path: Path,
    parts: BoxStream<'static, object_store::Result<Bytes>>,
    part: Bytes,
    /// The number of bytes received so far.
    received: u64,
    /// A storage error, which does not mean that the object is corrupt.
    pub failure: Option<String>,
}

impl ObjectDownload<'_> {
    /// Returns the next chunk, or `None` at the end. After an error, resumes the download, for as long as each attempt
    /// makes progress. `object_store` itself resumes only a few times, and only in the first minutes.
    async fn next_part(&mut self) -> object_store::Result<Option<Bytes>> {
        if let Ok(part) = self.parts.try_next().await {
            return Ok(part);
        }
        let rest = GetOptions { range: Some(GetRange::Offset(self.received)), ..GetOptions::default() };
        self.parts = self.storage.store().get_opts(&self.path, rest).await?.into_stream();
        self.parts.try_next().await
    }
}

impl Read for ObjectDownload<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.part.is_empty() {
            match self.storage.run_blocking(self.next_part()) {
                Ok(Some(part)) => self.part = part,
                Ok(None) => return Ok(0),
                Err(why) => return Err(io::Error::other(self.failure.insert(why).clone())),
            }
            self.received += self.part.len() as u64;
        }
        (&mut self.part).reader().read(buffer)
    }
}

fn path(object: &BackupObject) -> Path {
    Path::from(object.to_string())
}

/// Wraps any error as an `object_store` error.
fn store_error(why: impl Into<Box<dyn Error + Send + Sync>>) -> object_store::Error {
    object_store::Error::Generic { store: "S3", source: why.into() }
}

/// Formats an error with its root cause, which the libraries often omit.
fn explain(error: &(dyn Error + 'static)) -> String {
    let (text, cause) = (
        error.to_string(),
        std::iter::successors(Some(error), |&error| error.source()).last().map(ToString::to_string),
    );
    visible(
        cause
            .filter(|cause| !text.contains(cause))
            .map_or_else(|| text.clone(), |cause| format!("{text}: {cause}")),
    )
}
