//! The store in a directory or an S3 bucket. Only this folder uses `object_store`.
//!
//! Objects are transferred in parts, so that memory is bounded and each request has a timeout. A download
//! times out only when no data arrives, because a slow link must not make a restore fail. A listing enters
//! only the directories that can hold objects, so that unrelated files cannot make it fail.

mod bucket;
mod directory;

use std::error::Error;
use std::fs::{self, File};
use std::io::Write;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use instar_config::ArchiveUrl;
use instar_config::logging::one_line;
use instar_env::Runtime;
use object_store::aws::AmazonS3;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{BackoffConfig, GetOptions, ObjectStore, ObjectStoreExt, RetryConfig};

use crate::limits;
use crate::object::Object;
use crate::store::{Store, StoreError};

/// How many times a member retries a request immediately. Few are enough, because the member also retries at
/// its next interval.
const MEMBER_RETRIES: usize = 3;
/// For how long a reader retries a request that makes no progress, and its longest pause. A failure
/// ends its whole work.
const READER_RETRY_TIMEOUT: Duration = Duration::from_secs(40);
const READER_BACKOFF_MAX: Duration = Duration::from_secs(2);
/// For how long a reader waits for the next byte before it repeats a request.
const READER_SILENCE: Duration = Duration::from_secs(15);
/// S3's limit on the parts of an object.
const PARTS_MAX: u64 = 10_000;

struct Backend {
    objects: Box<dyn ObjectStore>,
    root: Path,
    place: Place,
    runtime: Runtime,
}

enum Place {
    Directory(PathBuf),
    Bucket(AmazonS3),
}

/// See [`OpenStore`](crate::OpenStore). The store must not be used or dropped in a task.
pub fn open(url: &ArchiveUrl, instance_credentials: bool) -> Result<Arc<dyn Store>, StoreError> {
    let retry = RetryConfig { max_retries: MEMBER_RETRIES, ..RetryConfig::default() };
    open_with(url, instance_credentials, retry, None)
}

/// Like `open`, for a store that rides out a short outage.
pub fn open_for_reading(
    url: &ArchiveUrl,
    instance_credentials: bool,
) -> Result<Arc<dyn Store>, StoreError> {
    let backoff = BackoffConfig { max_backoff: READER_BACKOFF_MAX, ..BackoffConfig::default() };
    let retry =
        RetryConfig { backoff, max_retries: usize::MAX, retry_timeout: READER_RETRY_TIMEOUT };
    open_with(url, instance_credentials, retry, Some(READER_SILENCE))
}

fn open_with(
    url: &ArchiveUrl,
    instance_credentials: bool,
    retry: RetryConfig,
    silence: Option<Duration>,
) -> Result<Arc<dyn Store>, StoreError> {
    let (objects, root, place): (Box<dyn ObjectStore>, _, _) = match url {
        ArchiveUrl::Directory(path) => {
            let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path))?;
            (
                Box::new(LocalFileSystem::new().with_fsync(true)),
                Path::from_absolute_path(&path),
                Place::Directory(path),
            )
        }
        ArchiveUrl::S3 { bucket, prefix } => {
            let bucket = bucket::open(bucket, instance_credentials, retry, silence)?;
            (Box::new(bucket.clone()), Path::parse(prefix), Place::Bucket(bucket))
        }
    };
    let root = root.map_err(|error| StoreError::Failed(error.to_string()))?;
    Ok(Arc::new(Backend { objects, root, place, runtime: Runtime::new()? }))
}

impl From<object_store::Error> for StoreError {
    fn from(error: object_store::Error) -> Self {
        // Only the root cause says why a request failed.
        let causes = std::iter::successors(Some(&error as &dyn Error), |&cause| cause.source());
        let mut text = error.to_string();
        if let Some(cause) = causes.last().map(ToString::to_string)
            && !text.contains(&cause)
        {
            text = format!("{text}: {cause}");
        }
        Self::Failed(one_line(&text))
    }
}

impl Backend {
    fn path(&self, relative: &str) -> Path {
        self.root.parts().chain(Path::from(relative).parts()).collect()
    }

    async fn list_bucket(
        &self,
        directory: &str,
        after: Option<&Object>,
    ) -> Result<Vec<Object>, StoreError> {
        let path = self.path(directory);
        let mut found = match after {
            Some(after) => {
                self.objects.list_with_offset(Some(&path), &self.path(&after.to_string()))
            }
            None => self.objects.list(Some(&path)),
        };
        let mut objects = Vec::new();
        while let Some(found) = found.try_next().await? {
            let name = found.location.as_ref().strip_prefix(self.root.as_ref());
            let name = name.unwrap_or_default().trim_start_matches('/');
            objects.extend(Object::parse(name, found.size));
        }
        Ok(objects)
    }

    /// `object_store` counts its retries from the start of a request. A new request after progress
    /// therefore gives a long download a new allowance.
    async fn download(&self, path: &Path, part: Range<u64>) -> object_store::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        loop {
            let before = bytes.len();
            let rest = GetOptions::new().with_range(Some(part.start + before as u64..part.end));
            let mut chunks = self.objects.get_opts(path, rest).await?.into_stream();
            loop {
                match chunks.try_next().await {
                    Ok(Some(chunk)) => bytes.extend_from_slice(&chunk),
                    Ok(None) => return Ok(bytes),
                    Err(_) if bytes.len() as u64 == part.end - part.start => return Ok(bytes),
                    Err(_) if bytes.len() > before => break,
                    Err(error) => return Err(error),
                }
            }
        }
    }

    async fn upload(&self, path: &Path, content: &File, size: u64) -> Result<(), StoreError> {
        let part_bytes = size.div_ceil(PARTS_MAX).max(limits::ARCHIVE_PART_BYTES as u64);
        let part = |offset: u64| {
            let mut bytes = vec![0; part_bytes.min(size - offset) as usize];
            content.read_exact_at(&mut bytes, offset).map(|()| bytes.into())
        };
        if size <= part_bytes {
            return Ok(self.objects.put(path, part(0)?).await.map(drop)?);
        }
        let mut upload = self.objects.put_multipart(path).await?;
        let all_parts = async {
            for offset in (0..size).step_by(part_bytes as usize) {
                upload.put_part(part(offset)?).await?;
            }
            Ok(upload.complete().await.map(drop)?)
        };
        let uploaded = all_parts.await;
        if uploaded.is_err() {
            // The first error is the cause, and usually makes this fail too.
            drop(upload.abort().await);
        }
        uploaded
    }
}

impl Store for Backend {
    fn directories(&self, directory: &str) -> Result<Vec<String>, StoreError> {
        if let Place::Directory(root) = &self.place {
            return directory::directories(root, directory);
        }
        let path = self.path(directory);
        let found = self.runtime.block_on(self.objects.list_with_delimiter(Some(&path)))?;
        Ok(found.common_prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    fn list(&self, directory: &str, after: Option<&Object>) -> Result<Vec<Object>, StoreError> {
        match &self.place {
            Place::Directory(root) => directory::list(root, directory, after),
            Place::Bucket(bucket) if directory.is_empty() => self.runtime.block_on(async {
                let mut objects = Vec::new();
                for cluster in bucket::clusters(bucket, &self.root).await? {
                    objects.extend(self.list_bucket(&cluster, after).await?);
                }
                Ok(objects)
            }),
            Place::Bucket(_) => self.runtime.block_on(self.list_bucket(directory, after)),
        }
    }

    fn put(&self, object: &Object, content: &File) -> Result<(), StoreError> {
        if let Place::Directory(root) = &self.place {
            return directory::put(root, object, content);
        }
        let size = content.metadata()?.len();
        self.runtime.block_on(self.upload(&self.path(&object.to_string()), content, size))
    }

    fn get(&self, object: &Object, mut content: &File) -> Result<(), StoreError> {
        let path = self.path(&object.to_string());
        let parts = (0..object.bytes).step_by(limits::ARCHIVE_PART_BYTES).map(|start| {
            let end = object.bytes.min(start + limits::ARCHIVE_PART_BYTES as u64);
            self.download(&path, start..end)
        });
        let mut parts = stream::iter(parts).buffered(limits::ARCHIVE_PARALLEL_PARTS);
        while let Some(part) = self.runtime.block_on(parts.next()) {
            if matches!(part, Err(object_store::Error::NotFound { .. })) {
                return Err(StoreError::NotFound(object.to_string()));
            }
            content.write_all(&part?)?;
        }
        Ok(())
    }

    fn delete(&self, objects: &[Object]) -> Result<(), StoreError> {
        let paths = Vec::from_iter(objects.iter().map(|it| Ok(self.path(&it.to_string()))));
        self.runtime.block_on(async {
            let mut results = self.objects.delete_stream(stream::iter(paths).boxed());
            while let Some(result) = results.next().await {
                if !matches!(result, Err(object_store::Error::NotFound { .. })) {
                    result?;
                }
            }
            Ok(())
        })
    }
}
