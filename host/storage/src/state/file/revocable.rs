//! One redb instance's access to a file, which can be revoked when another instance takes it over.
//!
//! Invariant: once `revoke_writes` has returned, that instance neither changes the file nor closes it.

use std::io;
use std::sync::Arc;

use parking_lot::{RwLock, RwLockReadGuard};
use redb::{BackendError, StorageBackend};

use super::pages::VerifiedFile;
use crate::file::Backend;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    None,
    Read,
    Write,
}

/// Clones share the access.
#[derive(Debug, Clone)]
pub(crate) struct RevocableFile {
    pub(crate) pages: VerifiedFile,
    access: Arc<RwLock<Access>>,
}

impl RevocableFile {
    pub(crate) fn new(pages: VerifiedFile) -> Self {
        Self { pages, access: Arc::new(RwLock::new(Access::Write)) }
    }

    pub(crate) fn revoke_writes(&self) {
        *self.access.write() = Access::Read;
    }

    /// Call it before closing the instance. redb reads its internal tables when it closes, but the other
    /// instance may have reused their pages, which would look like damage.
    pub(crate) fn prepare_to_close(&self) {
        let mut access = self.access.write();
        if *access == Access::Read {
            *access = Access::None;
        }
    }

    fn require(&self, needed: Access) -> io::Result<RwLockReadGuard<'_, Access>> {
        let access = self.access.read();
        if *access < needed { Err(io::ErrorKind::PermissionDenied.into()) } else { Ok(access) }
    }
}

impl StorageBackend for RevocableFile {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.pages.len()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        drop(self.require(Access::Read)?);
        Ok(self.pages.read(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        let _access = self.require(Access::Write)?;
        Ok(self.pages.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        let _access = self.require(Access::Write)?;
        Ok(self.pages.sync_data()?)
    }

    /// A read may try to write a dirty page, to make room in the cache. redb ignores its failure.
    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        let _access = self.require(Access::Write)?;
        Ok(self.pages.write(offset, data)?)
    }

    fn close(&self) -> Result<(), BackendError> {
        let _access = self.require(Access::Write)?;
        Ok(self.pages.close()?)
    }
}
