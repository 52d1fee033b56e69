//! The place of a backup: a folder, or a path in S3-compatible storage. All calls wait for their results.
//!
//! Owns: the connections to the storage, and their timeouts.
//! Always true: an object is stored as a whole or not at all, a listing is whole or it fails, and no error
//! repeats a secret.
//! Not here: what is stored or removed, and when a failed write is repeated (`etchd_backup_core`).
//!
//! | file | job |
//! |---|---|
//! | `directory.rs` | lists, stores and removes files |
//! | `bucket.rs` | does the same in a bucket |
//! | `settings.rs` | reads the address of a bucket, its keys and the variables of AWS |
//! | `transport.rs` | sends requests, and chooses among the addresses of a name |
//! | `timeouts.rs` | decides how long the storage may be silent |
//! | `trust.rs` | verifies the certificate of the storage |
//! | `responses.rs` | takes foreign keys and secrets out of answers |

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

use self::bucket::Bucket;
use self::directory::Directory;
use self::settings::Settings;
use crate::commands::Failure;
use etchd_backup_core::names::Object;
use etchd_stdx::text::visible;
use etchd_tool::command_line::CommandLine;

/// Objects of changes that are fetched at once. A day has up to 86,400 of them.
const FETCHES: usize = 16;

/// A place. Its errors are texts that are safe in a terminal.
pub(crate) struct Place {
    storage: Storage,
    runtime: Runtime,
}

enum Storage {
    Directory(Directory),
    Bucket(Bucket),
}

impl Place {
    /// The place that `--to` or `--from` names. For `--to`, a folder is made if it is missing, and is cleared
    /// of the unfinished files of runs that were killed.
    ///
    /// # Errors
    /// The arguments are wrong, or the folder can't be used.
    pub(crate) fn of(line: &CommandLine, flag: &str) -> Result<Place, Failure> {
        let given = line
            .value(flag)
            .filter(|place| !place.as_encoded_bytes().trim_ascii().is_empty())
            .ok_or_else(|| format!("--{flag} must specify a directory or s3://BUCKET/PATH"))?;
        let storage = match given.to_str().and_then(|text| text.trim_start().split_once("://")) {
            Some(("s3", rest)) => {
                Storage::Bucket(Bucket::open(Settings::of(line, rest)?).map_err(|error| explain(&error))?)
            }
            Some((scheme, _)) => {
                return Err(format!(
                    "--{flag}: unsupported URL scheme {scheme:?}; use a directory or s3://BUCKET/PATH"
                )
                .into());
            }
            None => {
                let path = directory::meant(given.as_ref()).map_err(|why| format!("--{flag}: {why}"))?;
                let opened = if flag == "to" { Directory::open_for_run(path) } else { Directory::open(path) };
                Storage::Directory(opened.map_err(|error| {
                    Failure::Work(format!("the directory {path:?} can't be used: {}", explain(&error)))
                })?)
            }
        };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .max_blocking_threads(FETCHES)
            .enable_all()
            .build()
            .map_err(|error| Failure::Work(format!("failed to start a thread: {error}")))?;
        Ok(Place { storage, runtime })
    }

    /// Gives each object of all clusters, or of one, with its bytes, in no order. Other files are left out.
    ///
    /// # Errors
    /// The listing is not whole, so what was given must not be used.
    pub(crate) fn each(&self, cluster: Option<u64>, take: impl FnMut(Object, u64)) -> Result<(), String> {
        match &self.storage {
            Storage::Directory(directory) => directory.each(cluster, take),
            Storage::Bucket(bucket) => self.wait(bucket.each(cluster, take)),
        }
    }

    /// The stored bytes of each of some objects of one chain, or `None` if the place says that it is gone. Up
    /// to 1,000 neighbours in the order of names cost a HEAD and a page of a listing, and a single one only
    /// the HEAD. Only the first `None` is confirmed; later ones may be due to a listing that lags.
    ///
    /// # Errors
    /// The place is away, or gives no right to list. For a single object the right to read is enough.
    pub(crate) fn sizes(&self, objects: &[Object]) -> Result<Vec<Option<u64>>, String> {
        match &self.storage {
            Storage::Directory(directory) => directory.sizes(objects),
            Storage::Bucket(bucket) => self.wait(bucket.sizes(objects)),
        }
    }

    /// Stores a short object, as a whole or not at all. After an error it may be either.
    pub(crate) fn put(&self, object: &Object, contents: Bytes) -> Result<(), String> {
        match &self.storage {
            Storage::Directory(directory) => directory.put(object, &contents[..]),
            Storage::Bucket(bucket) => self.wait(bucket.put(object, contents.into())),
        }
    }

    /// Does the same with all of a file, which need not fit into memory.
    pub(crate) fn put_file(&self, object: &Object, mut file: &File) -> Result<(), String> {
        match &self.storage {
            Storage::Directory(directory) => {
                file.rewind().map_err(|error| explain(&error))?;
                directory.put(object, file)
            }
            Storage::Bucket(bucket) => self.wait(bucket.put_file(object, file)),
        }
    }

    /// Begins to read a long object, and gives its length.
    pub(crate) fn open(&self, object: &Object) -> Result<(Download<'_>, u64), String> {
        let path = path(object);
        let found = self.wait(self.store().get(&path))?;
        let (length, parts) = (found.meta.size, found.into_stream());
        Ok((Download { place: self, path, parts, part: Bytes::new(), received: 0, failure: None }, length))
    }

    /// The contents of short objects in their order. Some are fetched ahead.
    pub(crate) fn get_all<'a>(
        &self,
        objects: &'a [Object],
    ) -> impl Iterator<Item = (&'a Object, Result<Bytes, String>)> {
        let fetch = move |object| async move { self.store().get(&path(object)).await?.bytes().await };
        let mut fetched = stream::iter(objects).map(fetch).buffered(FETCHES);
        objects.iter().map(move |object| {
            (object, self.wait(async { fetched.next().await.expect("each has a result") }))
        })
    }

    /// Removes objects in their order, and stops at the first failure. One that is gone already counts as
    /// removed. A bucket takes them in batches of 1,000, within which there is no order.
    pub(crate) fn remove(&self, objects: &[Object]) -> Result<(), String> {
        match &self.storage {
            Storage::Directory(directory) => directory.remove(objects),
            Storage::Bucket(bucket) => self.wait(bucket.remove(objects)),
        }
    }

    fn store(&self) -> &dyn ObjectStore {
        match &self.storage {
            Storage::Directory(directory) => &directory.store,
            Storage::Bucket(bucket) => &bucket.store,
        }
    }

    fn wait<T>(&self, work: impl Future<Output = object_store::Result<T>>) -> Result<T, String> {
        self.runtime.block_on(work).map_err(|error| explain(&error))
    }
}

impl fmt::Display for Place {
    /// Says in words what was understood, without any secret.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.storage {
            Storage::Directory(directory) => write!(formatter, "the directory {:?}", directory.root),
            Storage::Bucket(bucket) => formatter.write_str(&bucket.description),
        }
    }
}

/// The contents of an object as they arrive.
pub(crate) struct Download<'a> {
    place: &'a Place,
    path: Path,
    parts: BoxStream<'static, object_store::Result<Bytes>>,
    part: Bytes,
    /// The bytes of all parts so far.
    received: u64,
    /// The error of the place, which says nothing about the object.
    pub failure: Option<String>,
}

impl Download<'_> {
    /// The library resumes a download only a few times, and only in its first minutes. This goes on while
    /// each attempt brings bytes.
    async fn next_part(&mut self) -> object_store::Result<Option<Bytes>> {
        if let Ok(part) = self.parts.try_next().await {
            return Ok(part);
        }
        let rest = GetOptions { range: Some(GetRange::Offset(self.received)), ..GetOptions::default() };
        self.parts = self.place.store().get_opts(&self.path, rest).await?.into_stream();
        self.parts.try_next().await
    }
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.part.is_empty() {
            match self.place.wait(self.next_part()) {
                Ok(Some(part)) => self.part = part,
                Ok(None) => return Ok(0),
                Err(why) => return Err(io::Error::other(self.failure.insert(why).clone())),
            }
            self.received += self.part.len() as u64;
        }
        (&mut self.part).reader().read(buffer)
    }
}

fn path(object: &Object) -> Path {
    Path::from(object.to_string())
}

/// Any error as one of the library.
fn store_error(why: impl Into<Box<dyn Error + Send + Sync>>) -> object_store::Error {
    object_store::Error::Generic { store: "S3", source: why.into() }
}

/// An error with its first cause, which the libraries often leave out.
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
