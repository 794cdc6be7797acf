//! The prefixes that have stopped being mounts. A put under such a prefix is rejected: its
//! client means to call a module, and would mistake a successful put for a successful call.

use instar_config::ModuleRules;
use instar_runtime::Rejection;
use instar_storage::host_table::HOST_TABLE;
use instar_storage::{Overlay, StorageError, Tables};
use prost::Message;
use proto::instar::log as pb;
use proto::instar::log::former_mounts::Mount;

use super::commands::{FORMER_MOUNTS_ROW, module_slots};
use super::mounts::Mounts;
use crate::command::{FAILED_PRECONDITION, Failed, reject};
use crate::host_table;
use crate::limits::{MODULE_FORMER_MOUNT_MS, MODULE_FORMER_MOUNTS};

/// The `until_ms` of a former mount that only an operator ends.
const UNTIL_RELEASED: u64 = u64::MAX;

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
    let Mount { prefix, module, until_ms } =
        former.find(|it| key.starts_with(it.prefix.as_bytes()))?;
    let remedy = if *until_ms == UNTIL_RELEASED {
        "to store keys there, stop its callers, and run `instarctl module release` with that prefix"
            .to_owned()
    } else {
        format!("keys can be stored there {} minutes after that", MODULE_FORMER_MOUNT_MS / 60_000)
    };
    let message = format!(
        "the module {module:?} was unmounted from {prefix:?}, so this put would not call it; {remedy}"
    );
    Some(reject(FAILED_PRECONDITION, message))
}

/// Records the mounts that a command has removed. `unmounted` is the module whose mount the command was asked to
/// remove. In earlier environments, that forgets the former mounts of a module that had no mount.
pub(crate) fn record(
    before: &impl Tables,
    overlay: &mut Overlay,
    unmounted: Option<&str>,
    now_ms: u64,
    rules: &ModuleRules,
) -> Result<(), StorageError> {
    let old = Mounts::of(&module_slots(before)?);
    let new = Mounts::of(&module_slots(overlay)?);
    let stored = FormerMounts::read(overlay)?;
    let mut mounts = Vec::from_iter(stored.at(now_ms).cloned());
    let until_ms = if rules.keeps_former_mounts {
        mounts.retain(|former| new.iter().all(|mount| mount.prefix != former.prefix));
        UNTIL_RELEASED
    } else {
        let freed = unmounted.filter(|module| old.of_module(module).is_none());
        mounts.retain(|former| Some(former.module.as_str()) != freed);
        now_ms.saturating_add(MODULE_FORMER_MOUNT_MS)
    };
    for ended in old.iter().filter(|it| new.of_module(&it.module) != Some(it)) {
        mounts.push(Mount { prefix: ended.prefix.clone(), module: ended.module.clone(), until_ms });
    }
    if !rules.keeps_former_mounts {
        mounts.drain(..mounts.len().saturating_sub(MODULE_FORMER_MOUNTS));
    }
    if mounts == stored.0 { Ok(()) } else { write(overlay, mounts) }
}

/// Allows puts under a former mount. A prefix that allows them already is no error.
pub(crate) fn release(prefix: &str, overlay: &mut Overlay) -> Result<(), Failed> {
    let FormerMounts(mut mounts) = FormerMounts::read(overlay)?;
    mounts.retain(|former| former.prefix != prefix);
    let overlaps = |other: &str| other.starts_with(prefix) || prefix.starts_with(other);
    let is_unknown = mounts.len() == FormerMounts::read(overlay)?.0.len();
    if let Some(mount) = Mounts::of(&module_slots(overlay)?).find(prefix.as_bytes()) {
        let message = format!("the module {:?} is mounted there: unmount it first", mount.module);
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    if let Some(other) = mounts.iter().find(|former| is_unknown && overlaps(&former.prefix)) {
        let message = format!("the former mount is {:?}: name exactly that prefix", other.prefix);
        return Err(reject(FAILED_PRECONDITION, message).into());
    }
    Ok(write(overlay, mounts)?)
}

fn write(overlay: &mut Overlay, mounts: Vec<Mount>) -> Result<(), StorageError> {
    if mounts.is_empty() {
        overlay.delete(HOST_TABLE, FORMER_MOUNTS_ROW)
    } else {
        overlay.put(HOST_TABLE, FORMER_MOUNTS_ROW, &pb::FormerMounts { mounts }.encode_to_vec())
    }
}
