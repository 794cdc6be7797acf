//! The key prefixes under which etcd clients call and query modules.
//!
//! Invariants: no mount lies under another, and no key is stored under one. A disabled module keeps
//! its mount, so that a call is rejected instead of being stored as a key.

use instar_runtime::{Fault, Rejection, Written};
use proto::instar::log::ModuleSlot;

use crate::command::{FAILED_PRECONDITION, INVALID_ARGUMENT, reject};
use crate::limits::MODULE_PREFIX_BYTES;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    pub prefix: String,
    pub module: String,
}

/// How a client reaches a procedure, which decides whose permissions apply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Via {
    /// The Module service, with the roles in the module's settings.
    Service,
    /// A mount, with etcd's permissions for the key.
    Mount,
}

#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Mounts(Vec<Mount>);

impl Mounts {
    pub(super) fn of(slots: &[ModuleSlot]) -> Self {
        let mount = |slot: &ModuleSlot| {
            let prefix = slot.settings.as_ref()?.mount.clone()?;
            Some(Mount { prefix, module: slot.name.clone() })
        };
        Mounts(slots.iter().filter(|slot| !slot.removing).filter_map(mount).collect())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Mount> {
        self.0.iter()
    }

    /// The mount that a key lies under.
    pub fn find(&self, key: &[u8]) -> Option<&Mount> {
        self.0.iter().find(|mount| key.starts_with(mount.prefix.as_bytes()))
    }

    pub(super) fn of_module(&self, name: &str) -> Option<&Mount> {
        self.0.iter().find(|mount| mount.module == name)
    }

    /// Rejects one of these mounts if it overlaps another.
    pub(super) fn check_overlap(&self, new: &Mount) -> Result<(), Rejection> {
        let overlaps = |other: &&Mount| {
            other.module != new.module
                && (other.prefix.starts_with(&new.prefix) || new.prefix.starts_with(&other.prefix))
        };
        let Some(Mount { prefix, module }) = self.0.iter().find(overlaps) else { return Ok(()) };
        let message = format!(
            "cannot mount at {:?}: the module {module:?} is mounted at {prefix:?}",
            new.prefix
        );
        Err(reject(FAILED_PRECONDITION, message))
    }

    /// A module's grants may cover a mount, but it cannot store a key there.
    pub(super) fn check_writes(&self, written: &Written) -> Result<(), Fault> {
        let mut puts = written.keys.iter().filter(|(_, value)| value.is_some());
        match puts.find_map(|(key, _)| self.find(key)) {
            Some(Mount { prefix, .. }) => {
                Err(Fault::new(format!("it wrote a key under the mount {prefix:?}")))
            }
            None => Ok(()),
        }
    }
}

/// Validates the value of the setting. An empty one removes the mount.
pub(super) fn check_prefix(prefix: &str) -> Result<(), Rejection> {
    if prefix.is_empty() || (prefix.ends_with('/') && prefix.len() <= MODULE_PREFIX_BYTES) {
        return Ok(());
    }
    let message = format!(
        "--mount must end with a slash, as /rpc/queue/ does, and have at most \
         {MODULE_PREFIX_BYTES} bytes"
    );
    Err(reject(INVALID_ARGUMENT, message))
}
