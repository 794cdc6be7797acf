//! Execution environments: the versions of everything that the host decides about the result of an entry.
//!
//! An environment covers how guests run (`docs/contributing/execution.md`), limits, the host's own commands,
//! the inputs of the digest, and the formats that members write. The replicated state names the
//! cluster's environment (`apply/src/machine/environment.rs` in the server).
//!
//! - A released environment never changes. A release adds one only if a result of the host changes.
//! - A member serves in [`Environment::NEWEST`] and [`Environment::PREVIOUS`]. It replays the entries of
//!   older ones by the rules in `earlier`, and then leaves them.
//! - A name is only an identifier. The order of environments is that of the variants.
//!
//! What each environment adds to the log and the state. A *kind* is a kind of row in the host's table
//! (`apply/src/host_table.rs` in the server).
//!
//! - `wasmtime-48/3`, or empty: the first version.
//! - `wasmtime-48/6`: `Slots.architecture`, `ModuleSlot.failure_policy` and `.settings`, the kinds 18 to 20, and the
//!   commands `ConfigureModule` and `FireTimer`. Results depend on `Command.wall_time_ms` and `CallModule.identity`.
//!   `ModuleSlot.last_failure` and `Migration.failure` hold a fault code instead of a message.
//! - `wasmtime-48/8`: `ModuleSettings.mount`, `ActivateModule.has_activation_hook`, the kinds 21 to 23, and
//!   `Member.is_replica`, `.zone` and `.leader_priority`. The digest covers a response before its deferred reads run.
//! - `instar/9`: the command `BeginHistory`, `StoredMembership.history`, `CallRecord.time_ms`, `CallRecordSize.user`,
//!   the timer `instar.request-ids`, the users' rows of kind 23, and the kinds 24 and 25. `Slots.architecture` is
//!   empty.
//! - `instar/10`: the command `Repair`, `Rollback.for_query`, `Slots.rolled_back` and `.unchecked_rollback`,
//!   `Migration.step_limit`, `Ready.dry_run`, and the checksum of a range.
//! - `instar/11`: the command `DiscardUpload`, `Command.disks_are_full`, `Activate.without_voters`,
//!   `DryRun.migration_load`, the kind 26, and uploads for version 3 of the machine interface.
//! - `instar/12`: the command `AcknowledgeReactions`, `ActivateModule.is_rollback`, `ModuleSlot.rollback` and
//!   `.missed_reactions`, and `Blob.is_passed_over`. The host appends `ModuleLeases` to a module's writes.
//! - `instar/13`: the commands `RecordUpgrade`, `SignOut`, `ReleaseMount`, `SetLimits` and `SkipRevisions`, the kinds
//!   34 and 36, the effect of the kind 35, former mounts without an end, the timer `instar.enabled`, pages for `admit`,
//!   `Slots.upgrade`, `Settle.upgrade`, `Activate.is_upgrade`, `ActivateModule.replaces` and
//!   `expected_settings_version`, `Member.memory_mib` and `Command.least_memory_mib`.

use std::fmt;

/// The CPU architecture of this binary. It determines the size of stack frames, and therefore the
/// depth at which a guest overflows its stack in the two oldest environments.
pub const ARCHITECTURE: &str = std::env::consts::ARCH;

/// An execution environment that this binary supports. Later ones compare greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Environment {
    V3,
    V6,
    V8,
    V9,
    V10,
    V11,
    V12,
    /// Adds the record of an upgrade's progress, sign-outs, skipped revisions, and former mounts that last.
    V13,
}

impl Environment {
    /// Ordered from oldest to newest.
    pub const ALL: [Self; 8] =
        [Self::V3, Self::V6, Self::V8, Self::V9, Self::V10, Self::V11, Self::V12, Self::V13];
    /// Also the environment of a state that names none.
    pub const OLDEST: Self = Self::ALL[0];
    pub const NEWEST: Self = Self::ALL[Self::ALL.len() - 1];
    /// The newest environment of [`crate::release::PREVIOUS`].
    pub const PREVIOUS: Self = Self::V12;

    /// Its name in the log and in the state.
    pub fn name(self) -> &'static str {
        match self {
            Self::V3 => "wasmtime-48/3",
            Self::V6 => "wasmtime-48/6",
            Self::V8 => "wasmtime-48/8",
            Self::V9 => "instar/9",
            Self::V10 => "instar/10",
            Self::V11 => "instar/11",
            Self::V12 => "instar/12",
            Self::V13 => "instar/13",
        }
    }

    /// The names that this binary publishes in its membership record.
    pub fn supported_names() -> Vec<String> {
        Self::ALL.iter().map(ToString::to_string).collect()
    }

    /// Returns `None` if this binary does not support the environment.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|environment| environment.name() == name)
    }
}

impl fmt::Display for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The format of the state file. It is the version of the applied state, so a binary that lacks it
/// rejects both the file and snapshots of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum StateFormat {
    #[default]
    V1 = 1,
    /// Adds blocks for large values, and saved derived tables. Rows of format 1 stay valid.
    V2 = 2,
    /// Compresses the values in blocks. Those of format 2 stay valid.
    V3 = 3,
    /// Adds the list of deleted rows that are still in the file, and the CRCs of values in blocks.
    V4 = 4,
}

impl StateFormat {
    /// The format that members write. It changes the result of no entry.
    pub fn of(environment: Environment) -> Self {
        match environment {
            Environment::V3 => Self::V1,
            Environment::V6 | Environment::V8 => Self::V2,
            Environment::V9 => Self::V3,
            Environment::V10 | Environment::V11 | Environment::V12 | Environment::V13 => Self::V4,
        }
    }
}

/// Why this binary cannot run a cluster's state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unsupported {
    #[error(
        "the cluster runs its machines in the execution environment {0}, and this Instar has only {own}: start the \
         version that the other members run, or that has written the data",
        own = Environment::supported_names().join(", ")
    )]
    Environment(String),
    #[error(
        "the cluster runs on {0} CPUs and this member on {ARCHITECTURE}, which its execution environment does not \
         allow: run this member on {0}, or remove it, upgrade the other members, and add it again"
    )]
    Architecture(String),
}

/// Checks that this binary can run a cluster's state. An empty string means that the cluster has
/// not recorded a value yet.
pub fn check_support(environment: &str, architecture: &str) -> Result<(), Unsupported> {
    if !environment.is_empty() && Environment::parse(environment).is_none() {
        return Err(Unsupported::Environment(environment.to_owned()));
    }
    if !architecture.is_empty() && architecture != ARCHITECTURE {
        return Err(Unsupported::Architecture(architecture.to_owned()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The name of a released environment is never removed: data may hold it.
    #[test]
    fn environments_keep_their_names_and_order() {
        let earlier = [3, 6, 8].map(|number| format!("wasmtime-48/{number}")).into_iter();
        let names: Vec<_> =
            earlier.chain((9..=13).map(|number| format!("instar/{number}"))).collect();
        assert_eq!(Environment::supported_names(), names);
        let parsed: Vec<_> = names.iter().filter_map(|name| Environment::parse(name)).collect();
        assert_eq!(parsed, Environment::ALL);
        assert!(parsed.is_sorted());
    }
}
