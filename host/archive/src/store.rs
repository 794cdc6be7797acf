//! The trait of an object store. The simulator has its own implementation.

use std::fs::File;
use std::sync::Arc;

use instar_config::ArchiveUrl;

use crate::object::Object;

/// Opens the store at a URL, without contacting it. The flag says whether credentials may come
/// from the cloud's metadata service.
pub type OpenStore = fn(&ArchiveUrl, bool) -> Result<Arc<dyn Store>, StoreError>;

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error(
        "there are no credentials for S3; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
         AWS_WEB_IDENTITY_TOKEN_FILE and AWS_ROLE_ARN, or allow the cloud's metadata service with \
         --archive-instance-credentials (for instarctl, --instance-credentials)"
    )]
    NoCredentials,
    #[error("{0} does not exist")]
    NotFound(String),
    #[error("cannot access the archive: {0}")]
    Failed(String),
}

/// Every method blocks. Paths are relative to the archive's URL, and have no slash at either end.
pub trait Store: Send + Sync {
    /// The names of the directories directly in `directory`.
    fn directories(&self, directory: &str) -> Result<Vec<String>, StoreError>;

    /// The objects at any depth below `directory` whose names sort after `after`, in any order.
    fn list(&self, directory: &str, after: Option<&Object>) -> Result<Vec<Object>, StoreError>;

    /// Like `list`, without the objects that are empty. A file system that has lost an object's
    /// content leaves its name, which a member must not take for an upload.
    fn list_nonempty(
        &self,
        directory: &str,
        after: Option<&Object>,
    ) -> Result<Vec<Object>, StoreError> {
        let mut objects = self.list(directory, after)?;
        objects.retain(|object| object.bytes > 0);
        Ok(objects)
    }

    /// Stores all of `content`. The object appears whole or not at all, also after an error.
    fn put(&self, object: &Object, content: &File) -> Result<(), StoreError>;

    /// Writes a listed object to `content`.
    fn get(&self, object: &Object, content: &File) -> Result<(), StoreError>;

    /// Objects that do not exist are skipped.
    fn delete(&self, objects: &[Object]) -> Result<(), StoreError>;
}

impl From<std::io::Error> for StoreError {
    fn from(error: std::io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}
