//! The store in a directory or an S3 bucket. Only this file uses `object_store`.
//!
//! Objects move in parts, so that memory is bounded and each request has a timeout.

use std::error::Error;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use instar_config::logging::one_line;
use instar_config::{ArchiveUrl, limits};
use instar_env::Runtime;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, RetryConfig};

use crate::object::Object;
use crate::store::{Store, StoreError};

/// How often a request is retried at once. The uploader tries again after its interval anyway.
const RETRIES: usize = 3;
/// S3's limit on the parts of an object.
const PARTS_MAX: u64 = 10_000;

struct Backend {
    objects: Box<dyn ObjectStore>,
    root: Path,
    /// The same root, if it is local.
    directory: Option<PathBuf>,
    runtime: Runtime,
}

/// See [`OpenStore`](crate::OpenStore). The store must not be used or dropped in a task.
pub fn open(url: &ArchiveUrl, instance_credentials: bool) -> Result<Arc<dyn Store>, StoreError> {
    let (objects, root, directory): (Box<dyn ObjectStore>, _, _) = match url {
        ArchiveUrl::Directory(path) => {
            let path = fs::canonicalize(path).or_else(|_| std::path::absolute(path))?;
            let files = LocalFileSystem::new().with_fsync(true);
            (Box::new(files), Path::from_absolute_path(&path), Some(path))
        }
        ArchiveUrl::S3 { bucket, prefix } => {
            let builder = AmazonS3Builder::from_env();
            if !instance_credentials && !has_credentials(&builder) {
                return Err(StoreError::NoCredentials);
            }
            instar_net::tls::install_default_provider();
            let retry = RetryConfig { max_retries: RETRIES, ..RetryConfig::default() };
            let bucket = builder.with_bucket_name(bucket).with_retry(retry).build()?;
            (Box::new(bucket), Path::parse(prefix), None)
        }
    };
    let root = root.map_err(|error| StoreError::Failed(error.to_string()))?;
    Ok(Arc::new(Backend { objects, root, directory, runtime: Runtime::new()? }))
}

/// Whether the builder has credentials that need no metadata service. With a key ID alone, it fails.
fn has_credentials(builder: &AmazonS3Builder) -> bool {
    let has = |key| builder.get_config_value(&key).is_some_and(|value| !value.is_empty());
    has(Key::AccessKeyId) || has(Key::WebIdentityTokenFile) && has(Key::RoleArn)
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

    /// Creates a local directory, which only its owner may read, and checks its free space.
    fn prepare_directory(&self, needed_bytes: u64) -> Result<(), StoreError> {
        let Some(directory) = &self.directory else { return Ok(()) };
        let failed = |error| StoreError::Failed(format!("{}: {error}", directory.display()));
        instar_storage::create_private_directory(directory).map_err(failed)?;
        let free_bytes = instar_storage::free_bytes(directory).map_err(failed)?;
        if free_bytes >= needed_bytes + limits::ARCHIVE_RESERVE_BYTES {
            Ok(())
        } else {
            Err(StoreError::Full { free_mib: free_bytes >> 20 })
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
        let path = self.path(directory);
        let found = self.runtime.block_on(self.objects.list_with_delimiter(Some(&path)))?;
        Ok(found.common_prefixes.iter().filter_map(Path::filename).map(str::to_owned).collect())
    }

    fn list(&self, directory: &str, after: Option<&Object>) -> Result<Vec<Object>, StoreError> {
        // Created outside the runtime, the stream reads a directory on this thread.
        let path = self.path(directory);
        let mut found = match after {
            Some(after) => {
                self.objects.list_with_offset(Some(&path), &self.path(&after.to_string()))
            }
            None => self.objects.list(Some(&path)),
        };
        self.runtime.block_on(async {
            let mut objects = Vec::new();
            while let Some(found) = found.try_next().await? {
                let name = found.location.as_ref().strip_prefix(self.root.as_ref());
                let name = name.unwrap_or_default().trim_start_matches('/');
                objects.extend(Object::parse(name, found.size));
            }
            Ok(objects)
        })
    }

    fn put(&self, object: &Object, content: &File) -> Result<(), StoreError> {
        let size = content.metadata()?.len();
        self.prepare_directory(size)?;
        self.runtime.block_on(self.upload(&self.path(&object.to_string()), content, size))
    }

    fn get(&self, object: &Object, mut content: &File) -> Result<(), StoreError> {
        let path = self.path(&object.to_string());
        for start in (0..object.bytes).step_by(limits::ARCHIVE_PART_BYTES) {
            let range = start..object.bytes.min(start + limits::ARCHIVE_PART_BYTES as u64);
            match self.runtime.block_on(self.objects.get_range(&path, range)) {
                Err(object_store::Error::NotFound { .. }) => {
                    return Err(StoreError::NotFound(object.to_string()));
                }
                part => content.write_all(&part?)?,
            }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_and_web_identities_count_as_credentials() {
        let has = |keys: &[Key]| {
            let set = |builder: AmazonS3Builder, key: &Key| builder.with_config(*key, "set");
            has_credentials(&keys.iter().fold(AmazonS3Builder::new(), set))
        };
        assert!(has(&[Key::AccessKeyId, Key::SecretAccessKey]));
        assert!(has(&[Key::WebIdentityTokenFile, Key::RoleArn]));
        assert!(!has(&[]) && !has(&[Key::RoleArn, Key::Endpoint, Key::Token]));
        assert!(!has(&[Key::ContainerCredentialsRelativeUri]));
    }
}
