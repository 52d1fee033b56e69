//! Backup storage under a path in an S3 bucket.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use object_store::aws::{AwsCredential, AwsCredentialProvider, Checksum};
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{CredentialProvider, Error, ObjectStore, ObjectStoreExt, PutPayload, Result, RetryConfig};

use super::settings::{BucketSettings, NOT_A_HEADER, is_header_value};
use super::transport::StorageConnector;
use super::{path, store_error};
use etchd_backup_core::names::BackupObject;

/// The part size of a multipart upload, unless S3's limit on the number of parts requires larger ones.
const PART_BYTES: u64 = 8 << 20;
const PARTS_MAX: u64 = 10_000;
/// S3's limit on objects per delete request.
const REMOVALS_MAX: usize = 1_000;

pub(super) struct BucketStorage {
    pub description: String,
    pub store: Box<dyn ObjectStore>,
    /// Retries requests that were rejected on `store`, with checksums and one delete per request. Object Lock
    /// requires checksums, which other services don't support, and some services have no bulk delete.
    fallback: Box<dyn ObjectStore>,
    needs_checksums: AtomicBool,
}

impl BucketStorage {
    /// Configures the clients for a bucket. Makes no request yet.
    pub(crate) fn open(settings: BucketSettings) -> Result<BucketStorage> {
        let BucketSettings { builder, prefix, description, timeout } = settings;
        let retry =
            RetryConfig { max_retries: 3, retry_timeout: Duration::from_secs(300), ..RetryConfig::default() };
        // Plain HTTP is allowed, because it is used only for an endpoint that the user has written with
        // http://.
        let builder = builder
            .with_allow_http(true)
            .with_retry(retry)
            .with_http_connector(StorageConnector::new(timeout));
        let credentials = CheckedCredentials(Arc::clone(builder.clone().build()?.credentials()));
        let builder = builder.with_credentials(Arc::new(credentials));
        let store = builder.clone().build()?;
        let fallback =
            builder.with_checksum_algorithm(Checksum::SHA256).with_disable_bulk_delete(true).build()?;
        let [store, fallback] = [store, fallback].map(|it| Box::new(PrefixStore::new(it, prefix.clone())));
        Ok(BucketStorage { description, store, fallback, needs_checksums: AtomicBool::new(false) })
    }

    /// Passes `take` every backup object and its size, optionally of one cluster only.
    pub(crate) async fn for_each_object(
        &self,
        cluster: Option<u64>,
        mut take: impl FnMut(BackupObject, u64),
    ) -> Result<()> {
        let prefix = cluster.map(|cluster| Path::from(format!("{cluster:016x}")));
        let mut listing = self.store.list(prefix.as_ref());
        while let Some(found) = listing.try_next().await? {
            if let Some(object) = BackupObject::parse(found.location.as_ref()) {
                take(object, found.size);
            }
        }
        Ok(())
    }

    /// The size of each object, or `None` if it is missing. All must belong to one chain. Sends a HEAD for the first,
    /// lists the others, and sends a HEAD for each that the listing lacks. Those HEADs stop at the first missing
    /// object, and the unchecked ones are `None` too.
    pub(crate) async fn sizes(&self, objects: &[BackupObject]) -> Result<Vec<Option<u64>>> {
        let mut unknown: BTreeSet<_> = objects.iter().map(path).collect();
        let Some(first) = unknown.first().cloned() else { return Ok(Vec::new()) };
        let (mut sizes, mut offset) = (BTreeMap::new(), first.to_string());
        // A listing starts after its offset, and rclone honours only an offset that is an existing key. So use a
        // HEAD for the first object.
        match self.size(&first).await {
            // A truncated name sorts just before the full one.
            Err(error) if is_denied(&error) => offset.truncate(offset.len() - 1),
            size => {
                unknown.remove(&first);
                sizes.insert(first, size?);
            }
        }
        let mut listing =
            self.store.list_with_offset(Some(&objects[0].chain.to_string().into()), &offset.into());
        // Not every service lists in name order, so a later name does not prove that an object is missing.
        while !unknown.is_empty()
            && let Some(found) = listing.try_next().await?
        {
            if unknown.remove(&found.location) {
                sizes.insert(found.location, Some(found.size));
            }
        }
        // A listing can lag behind the writes.
        for path in unknown {
            match self.size(&path).await {
                Ok(None) => break,
                Err(error) if is_denied(&error) => break,
                size => sizes.insert(path, size?),
            };
        }
        Ok(objects.iter().map(|object| sizes.get(&path(object)).copied().flatten()).collect())
    }

    /// An object's size from a HEAD request, or `None` if it is missing.
    async fn size(&self, path: &Path) -> Result<Option<u64>> {
        match self.store.head(path).await {
            Err(Error::NotFound { .. }) => Ok(None),
            found => Ok(Some(found?.size)),
        }
    }

    pub(crate) async fn put(&self, object: &BackupObject, contents: PutPayload) -> Result<()> {
        self.upload(async |store| store.put(&path(object), contents.clone()).await.map(drop)).await
    }

    /// Uploads a file, with a multipart upload if it exceeds the part size. Aborts such an upload if it fails.
    pub(crate) async fn put_file(&self, object: &BackupObject, file: &File) -> Result<()> {
        let length = file.metadata().map_err(store_error)?.len();
        let part_bytes = PART_BYTES.max(length.div_ceil(PARTS_MAX));
        let read = |at: u64| {
            let mut part = vec![0; part_bytes.min(length - at) as usize];
            file.read_exact_at(&mut part, at).map(|()| PutPayload::from(part)).map_err(store_error)
        };
        if length <= part_bytes {
            return self.put(object, read(0)?).await;
        }
        self.upload(async |store| {
            let mut upload = store.put_multipart(&path(object)).await?;
            let send = async {
                for at in (0..length).step_by(part_bytes as usize) {
                    upload.put_part(read(at)?).await?;
                }
                upload.complete().await
            };
            let sent = send.await;
            if sent.is_err() {
                // Abandoned parts would be billed. If the abort fails too, the first error is more useful.
                drop(upload.abort().await);
            }
            sent.map(drop)
        })
        .await
    }

    /// Runs `send` with the client that sends no checksums. If the storage demands checksums, retries with the fallback
    /// client, and uses that client for all later uploads.
    async fn upload(&self, send: impl AsyncFn(&dyn ObjectStore) -> Result<()>) -> Result<()> {
        let requests = |text: String| text.contains("content-md5") || text.contains("x-amz-checksum");
        if !self.needs_checksums.load(Relaxed) {
            match send(&self.store).await {
                Err(error) if requests(error.to_string().to_lowercase()) => {}
                sent => return sent,
            }
        }
        send(&self.fallback).await.inspect(|()| self.needs_checksums.store(true, Relaxed))
    }

    /// Deletes objects in batches. A batch that fails is retried with one request per object.
    pub(crate) async fn remove(&self, objects: &[BackupObject]) -> Result<()> {
        for batch in objects.chunks(REMOVALS_MAX) {
            if remove_with(&self.store, batch).await.is_err() {
                remove_with(&self.fallback, batch).await?;
            }
        }
        Ok(())
    }
}

/// Rejects credentials that would make signing panic. A role's credentials arrive only after the settings are
/// validated.
#[derive(Debug)]
struct CheckedCredentials(AwsCredentialProvider);

#[async_trait::async_trait]
impl CredentialProvider for CheckedCredentials {
    type Credential = AwsCredential;

    /// Fetches the credentials, and fails if the key ID or session token is invalid in an HTTP header.
    async fn get_credential(&self) -> Result<Arc<AwsCredential>> {
        let keys = self.0.get_credential().await?;
        if !is_header_value(&keys.key_id) || !keys.token.as_deref().is_none_or(is_header_value) {
            return Err(store_error(format!("the role's access key or session token {NOT_A_HEADER}")));
        }
        Ok(keys)
    }
}

fn is_denied(error: &Error) -> bool {
    matches!(error, Error::PermissionDenied { .. } | Error::Unauthenticated { .. })
}

/// Deletes objects through `store`. A missing object counts as removed.
async fn remove_with(store: &dyn ObjectStore, objects: &[BackupObject]) -> Result<()> {
    let paths: Vec<_> = objects.iter().map(|object| Ok(path(object))).collect();
    let mut results = store.delete_stream(stream::iter(paths).boxed());
    while let Some(result) = results.next().await {
        if !matches!(result, Err(Error::NotFound { .. })) {
            result?;
        }
    }
    Ok(())
}
