//! The prefixes that recently stopped being mounts. A put under such a prefix is rejected: its
//! client means to call a module, and would mistake a successful put for a successful call.

use instar_runtime::Rejection;
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{Overlay, StorageError, Tables};
use prost::Message;
use proto::instar::log as pb;
use proto::instar::log::former_mounts::Mount;

use super::commands::{FORMER_MOUNTS_ROW, module_slots};
use super::mounts::Mounts;
use crate::command::{FAILED_PRECONDITION, reject};
use crate::host_table;
use crate::limits::{MODULE_FORMER_MOUNT_MS, MODULE_FORMER_MOUNTS};

#[derive(Debug, Default, Clone, PartialEq)]
pub(super) struct FormerMounts(Vec<Mount>);

impl FormerMounts {
    pub fn read(tables: &impl Tables) -> Result<Self, StorageError> {
        let row = host_table::row::<pb::FormerMounts>(tables, FORMER_MOUNTS_ROW)?;
        Ok(FormerMounts(row.unwrap_or_default().mounts))
    }

    /// Those that still reject puts at this replicated time.
    pub fn at(&self, now_ms: u64) -> impl Iterator<Item = &Mount> + Clone {
        self.0.iter().filter(move |mount| now_ms < mount.until_ms)
    }
}

/// The rejection of a put, if its key lies under one of `former`.
pub(super) fn rejection<'a>(
    mut former: impl Iterator<Item = &'a Mount>,
    key: &[u8],
) -> Option<Rejection> {
    let Mount { prefix, module, .. } = former.find(|it| key.starts_with(it.prefix.as_bytes()))?;
    let message = format!(
        "the module {module:?} was unmounted from {prefix:?}, so this put would not call it; keys \
         can be stored there {} minutes after that",
        MODULE_FORMER_MOUNT_MS / 60_000
    );
    Some(reject(FAILED_PRECONDITION, message))
}

/// Records the mounts that a command has removed. `unmounted` is the module whose mount the command was asked to
/// remove. If that module had no mount, its former mounts are forgotten, which allows puts there again.
pub(crate) fn record(
    before: &impl Tables,
    overlay: &mut Overlay,
    unmounted: Option<&str>,
    now_ms: u64,
) -> Result<(), StorageError> {
    let old = Mounts::of(&module_slots(before)?);
    let new = Mounts::of(&module_slots(overlay)?);
    let stored = FormerMounts::read(overlay)?;
    let freed = unmounted.filter(|module| old.of_module(module).is_none());
    let kept = stored.at(now_ms).filter(|it| Some(it.module.as_str()) != freed);
    let mut mounts = Vec::from_iter(kept.cloned());
    for ended in old.iter().filter(|it| new.of_module(&it.module) != Some(it)) {
        let until_ms = now_ms.saturating_add(MODULE_FORMER_MOUNT_MS);
        mounts.push(Mount { prefix: ended.prefix.clone(), module: ended.module.clone(), until_ms });
    }
    mounts.drain(..mounts.len().saturating_sub(MODULE_FORMER_MOUNTS));
    if mounts == stored.0 {
        Ok(())
    } else if mounts.is_empty() {
        overlay.delete(HOST_TABLE, FORMER_MOUNTS_ROW)
    } else {
        overlay.put(HOST_TABLE, FORMER_MOUNTS_ROW, &pb::FormerMounts { mounts }.encode_to_vec())
    }
}
