//! The place of a backup: a folder, or a path in S3-compatible storage. All calls wait for their results.

use std::error::Error;
use std::fs::{DirBuilder, File};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::client::ClientConfigKey;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};
use tokio::runtime::Runtime;

use crate::commands::Failure;
use etchd_backup_core::catalogue::Catalogue;
use etchd_backup_core::names::Object;
use etchd_member::config::command_line::CommandLine;
use etchd_platform::disk::sync_parent;
use etchd_stdx::text::visible;

/// Bytes of a part of a long upload, unless S3's bound on the number of parts asks for more.
const PART_BYTES: u64 = 8 << 20;
const PARTS_MAX: u64 = 10_000;
/// Objects of changes that are fetched at once. A day has up to 86,400 of them.
const FETCHES: usize = 16;

/// A place. Its errors are texts that are safe in a terminal.
pub(crate) struct Place {
    store: Arc<dyn ObjectStore>,
    runtime: Runtime,
    /// The folder, if the place is one.
    folder: Option<PathBuf>,
}

impl Place {
    /// The place that `--to` or `--from` names. For `--to`, a folder is made if it is missing.
    ///
    /// # Errors
    /// The arguments are wrong, or the folder can't be used.
    pub fn of(line: &CommandLine, flag: &str) -> Result<Place, Failure> {
        let given = line
            .value(flag)
            .filter(|place| !place.is_empty())
            .ok_or_else(|| format!("--{flag} has to name a folder or s3://BUCKET/PATH"))?;
        let (store, folder): (Arc<dyn ObjectStore>, _) =
            match given.to_str().and_then(|text| text.split_once("://")) {
                Some(("s3", rest)) => (Arc::new(bucket(line, rest)?), None),
                Some((scheme, _)) => {
                    return Err(format!(
                        "--{flag}: {scheme:?} is no kind of place; write a folder or s3://BUCKET/PATH"
                    )
                    .into());
                }
                None if given.as_encoded_bytes().starts_with(b"s3:") => {
                    return Err(format!("--{flag}: write s3://BUCKET/PATH").into());
                }
                None => {
                    let folder = PathBuf::from(given);
                    let opened = if flag == "to" { make_folder(&folder) } else { Ok(()) }
                        .and_then(|()| folder.read_dir());
                    let store = opened.map_err(|error| explain(&error)).and_then(|_| {
                        LocalFileSystem::new_with_prefix(&folder).map_err(|error| explain(&error))
                    });
                    let store = store.map_err(|why| {
                        Failure::Work(format!("the folder {folder:?} can't be used: {why}"))
                    })?;
                    (Arc::new(store.with_fsync(true).with_automatic_cleanup(true)), Some(folder))
                }
            };
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .max_blocking_threads(FETCHES)
            .enable_all()
            .build();
        Ok(Place {
            store,
            runtime: runtime.map_err(|error| Failure::Work(format!("no thread can be started: {error}")))?,
            folder,
        })
    }

    /// The objects of all clusters, or of one. Other files are left out.
    pub fn list(&self, cluster: Option<u64>) -> Result<Catalogue, String> {
        let prefix = cluster.map(|cluster| Path::from(format!("{cluster:016x}")));
        let is_foreign =
            |found: &object_store::Result<_>| matches!(found, Err(object_store::Error::InvalidPath { .. }));
        let objects = self
            .store
            .list(prefix.as_ref())
            .filter(|found| std::future::ready(!is_foreign(found)))
            .try_filter_map(|file| std::future::ready(Ok(Object::parse(file.location.as_ref()))));
        self.wait(objects.try_collect()).map(Catalogue::new)
    }

    /// Gives each object of all clusters, or of one, with its bytes, in no order. After an error some may be missing.
    pub fn each(&self, cluster: Option<u64>, mut take: impl FnMut(Object, u64)) -> Result<(), String> {
        let prefix = cluster.map(|cluster| Path::from(format!("{cluster:016x}")));
        self.wait(async {
            let mut files = self.store.list(prefix.as_ref());
            while let Some(file) = files.try_next().await? {
                Object::parse(file.location.as_ref()).into_iter().for_each(|object| take(object, file.size));
            }
            Ok(())
        })
    }

    /// The stored bytes of each object, or `None` if the place says that it is gone.
    pub fn sizes(&self, objects: &[Object]) -> Result<Vec<Option<u64>>, String> {
        if let Some(folder) = &self.folder {
            folder.metadata().map_err(|error| format!("{folder:?}: {}", explain(&error)))?;
        }
        let size = |object: &Object| match self.runtime.block_on(self.store.head(&path(object))) {
            Ok(found) => Ok(Some(found.size)),
            Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) => Err(explain(&error)),
        };
        objects.iter().map(size).collect()
    }

    /// Stores a short object, as a whole or not at all.
    pub fn put(&self, object: &Object, contents: Vec<u8>) -> Result<(), String> {
        self.prepare(object)?;
        self.wait(self.store.put(&path(object), contents.into())).map(drop)
    }

    /// Stores a file in parts, as a whole or not at all.
    pub fn put_file(&self, object: &Object, file: &File) -> Result<(), String> {
        self.prepare(object)?;
        let length = file.metadata().map_err(|error| explain(&error))?.len();
        let part_bytes = PART_BYTES.max(length.div_ceil(PARTS_MAX));
        let read = |at: u64| {
            let mut part = vec![0; part_bytes.min(length - at) as usize];
            file.read_exact_at(&mut part, at).map(|()| part).map_err(|error| explain(&error))
        };
        if length <= part_bytes {
            return self.put(object, read(0)?);
        }
        let mut upload = self.wait(self.store.put_multipart(&path(object)))?;
        let send = |at| read(at).and_then(|part| self.wait(async { upload.put_part(part.into()).await }));
        let done = (0..length)
            .step_by(part_bytes as usize)
            .try_for_each(send)
            .and_then(|()| self.wait(upload.complete()));
        if done.is_err() {
            // The parts would be paid for. If this fails, too, the first error says more.
            drop(self.wait(upload.abort()));
        }
        done.map(drop)
    }

    /// A backup has all secrets of its cluster, so nobody else may enter its folder. A missing place is not made again, because
    /// its disk may have been unmounted.
    fn prepare(&self, object: &Object) -> Result<(), String> {
        let Some(folder) = &self.folder else { return Ok(()) };
        let made = folder
            .metadata()
            .and_then(|_| make_folder(&folder.join(format!("{:016x}", object.chain.cluster))));
        made.map_err(|error| format!("{folder:?}: {}", explain(&error)))
    }

    /// True if the place says that it lacks an object. One that gives no right to read says something else.
    pub fn lacks(&self, object: &Object) -> bool {
        matches!(
            self.runtime.block_on(self.store.head(&path(object))),
            Err(object_store::Error::NotFound { .. })
        )
    }

    /// Begins to read a long object, and gives its length.
    pub fn open(&self, object: &Object) -> Result<(Download<'_>, u64), String> {
        let found = self.wait(self.store.get(&path(object)))?;
        let length = found.meta.size;
        Ok((Download { place: self, parts: found.into_stream(), part: Bytes::new(), failure: None }, length))
    }

    /// The contents of short objects in their order. Some are fetched ahead.
    pub fn get_all<'a>(
        &'a self,
        objects: &'a [Object],
    ) -> impl Iterator<Item = (&'a Object, Result<Bytes, String>)> {
        let fetch = move |object| async move { self.store.get(&path(object)).await?.bytes().await };
        let mut fetched = stream::iter(objects).map(fetch).buffered(FETCHES);
        objects.iter().map(move |object| {
            (object, self.wait(async { fetched.next().await.expect("each has a result") }))
        })
    }

    /// Removes objects. One that is gone already counts as removed.
    pub fn remove(&self, objects: &[Object]) -> Result<(), String> {
        let paths: Vec<_> = objects.iter().map(|object| Ok(path(object))).collect();
        let is_failure = |done: &object_store::Result<Path>| {
            !matches!(done, Ok(_) | Err(object_store::Error::NotFound { .. }))
        };
        let mut failures = self
            .store
            .delete_stream(stream::iter(paths).boxed())
            .filter(|done| std::future::ready(is_failure(done)));
        self.wait(async { failures.next().await.transpose() }).map(drop)
    }

    fn wait<T>(&self, work: impl Future<Output = object_store::Result<T>>) -> Result<T, String> {
        self.runtime.block_on(work).map_err(|error| explain(&error))
    }
}

impl std::fmt::Display for Place {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.folder {
            Some(folder) => write!(formatter, "the folder {folder:?}"),
            None => write!(formatter, "{}", self.store),
        }
    }
}

/// The contents of an object as they arrive.
pub(crate) struct Download<'a> {
    place: &'a Place,
    parts: BoxStream<'static, object_store::Result<Bytes>>,
    part: Bytes,
    /// The error of the place, which says nothing about the object.
    pub failure: Option<String>,
}

impl Read for Download<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.part.is_empty() {
            match self.place.wait(self.parts.try_next()) {
                Ok(Some(part)) => self.part = part,
                Ok(None) => return Ok(0),
                Err(why) => return Err(io::Error::other(self.failure.insert(why).clone())),
            }
        }
        (&mut self.part).reader().read(buffer)
    }
}

fn path(object: &Object) -> Path {
    Path::from(object.to_string())
}

fn make_folder(folder: &std::path::Path) -> io::Result<()> {
    if folder.is_dir() {
        Ok(())
    } else {
        DirBuilder::new().recursive(true).mode(0o700).create(folder).and_then(|()| sync_parent(folder))
    }
}

/// Opens `BUCKET/PATH`.
fn bucket(line: &CommandLine, place: &str) -> Result<impl ObjectStore, String> {
    let (name, prefix) = place.split_once('/').unwrap_or((place, ""));
    let mut builder = AmazonS3Builder::from_env().with_bucket_name(name);
    // Without keys the library would ask the metadata address of the instance.
    if builder.get_config_value(&AmazonS3ConfigKey::AccessKeyId).is_none() && !line.is_set("instance-role")? {
        return Err("S3 needs the variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or --instance-role"
            .to_owned());
    }
    if let Some(endpoint) = line.text("s3-endpoint")? {
        if !endpoint.starts_with("http://") && !endpoint.starts_with("https://") {
            return Err(format!(
                "--s3-endpoint: {endpoint:?} is no URL such as https://storage.example:9000"
            ));
        }
        builder = builder.with_endpoint(endpoint).with_config(AmazonS3ConfigKey::S3Endpoint, endpoint);
    }
    // Whoever has named an endpoint without TLS has meant it. A slow link takes its time for a part.
    let retry =
        RetryConfig { max_retries: 3, retry_timeout: Duration::from_secs(300), ..RetryConfig::default() };
    builder = builder.with_allow_http(true).with_retry(retry);
    if std::env::var_os("AWS_TIMEOUT").is_none() {
        builder = builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::Timeout), "120s");
    }
    // This fails only if there is a provider already.
    drop(rustls::crypto::aws_lc_rs::default_provider().install_default());
    let prefix = Path::parse(prefix).map_err(|error| explain(&error))?;
    Ok(PrefixStore::new(builder.build().map_err(|error| explain(&error))?, prefix))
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
