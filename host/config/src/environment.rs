//! Execution environments: the versions of everything that decides the result of applying an entry.
//!
//! An environment covers the engine and its settings, fuel costs, limits, the host's own commands,
//! the inputs of the digest, and the formats that members write. The replicated state names the
//! cluster's environment (`apply/machine/environment.rs` in the server).
//!
//! - A released environment never changes. New behaviour gets a new variant, and a method here that
//!   callers test.
//! - Every released environment stays supported. A cluster keeps its environment until an operator
//!   finalises an upgrade, so the state and log of any earlier release may name one.

use std::fmt;

/// The CPU architecture of this binary. It determines the size of stack frames, and therefore the
/// depth at which a guest overflows its stack.
pub const ARCHITECTURE: &str = std::env::consts::ARCH;

/// An execution environment that this binary supports. Later ones compare greater.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Environment {
    V3,
    V4,
    V5,
    V6,
    V7,
    V8,
}

impl Environment {
    /// Ordered from oldest to newest.
    pub const ALL: [Self; 6] = [Self::V3, Self::V4, Self::V5, Self::V6, Self::V7, Self::V8];
    /// Also the environment of a state that names none.
    pub const OLDEST: Self = Self::ALL[0];
    pub const NEWEST: Self = Self::ALL[Self::ALL.len() - 1];

    /// Its name in the log and in the state.
    pub fn name(self) -> &'static str {
        match self {
            Self::V3 => "wasmtime-48/3",
            Self::V4 => "wasmtime-48/4",
            Self::V5 => "wasmtime-48/5",
            Self::V6 => "wasmtime-48/6",
            Self::V7 => "wasmtime-48/7",
            Self::V8 => "wasmtime-48/8",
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

    /// Whether digests and rows hold the codes of rejections and faults instead of their texts.
    pub fn has_stable_codes(self) -> bool {
        self >= Self::V4
    }

    /// Whether a module is activated with a failure policy.
    pub fn has_failure_policies(self) -> bool {
        self >= Self::V4
    }

    /// Whether all members must have the [`ARCHITECTURE`] that the state names.
    pub fn pins_architecture(self) -> bool {
        self >= Self::V4
    }

    /// Whether a member that allows uploads only because it listens on loopback defers to members
    /// that deny them.
    pub fn shares_upload_denial(self) -> bool {
        self >= Self::V4
    }

    /// Whether there are modules of interface version 2, module settings and timers. A module of
    /// any version then also sees revision 1, not 0, in a store that was never written to.
    pub fn has_module_settings(self) -> bool {
        self >= Self::V5
    }

    /// Whether members write state format 2. It changes the result of no entry.
    pub fn has_state_format_2(self) -> bool {
        self >= Self::V6
    }

    /// Whether fuel bounds a guest's time and the host's memory, and the guest alone decides at
    /// which depth its stack overflows.
    pub fn has_bounded_guests(self) -> bool {
        self >= Self::V7
    }

    /// Whether one entry can delete any number of keys.
    pub fn has_unlimited_deletes(self) -> bool {
        self >= Self::V7
    }

    /// Whether `react` receives any number of changes, in pages. A reaction then also loses only
    /// the part that the state machine rejects, where its request cannot fail.
    pub fn has_complete_reactions(self) -> bool {
        self >= Self::V7
    }

    /// Whether `admit` sees the deletes that the revocation of a lease causes.
    pub fn admits_revocations(self) -> bool {
        self >= Self::V7
    }

    /// Whether a module can be mounted at a key prefix.
    pub fn has_mounts(self) -> bool {
        self >= Self::V7
    }

    /// Whether a call can have a request ID.
    pub fn has_request_ids(self) -> bool {
        self >= Self::V7
    }

    /// Whether the activation of a new version sets the timer of the module's hook.
    pub fn has_activation_hooks(self) -> bool {
        self >= Self::V7
    }

    /// Whether the membership records replicas, zones and leader priorities. It changes the result
    /// of no entry.
    pub fn has_placement(self) -> bool {
        self >= Self::V8
    }
}

impl fmt::Display for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Why this binary cannot run a cluster's state.
#[derive(Debug, thiserror::Error)]
pub enum Unsupported {
    #[error(
        "the cluster runs its machines in the execution environment {0}, and this Instar has only {own}: start the \
         version that the other members run",
        own = Environment::supported_names().join(", ")
    )]
    Environment(String),
    #[error(
        "the cluster runs on {0} CPUs and this member on {ARCHITECTURE}, where a machine or module could overflow its \
         stack at another depth: run this member on {0}, or restore a backup to move the whole cluster"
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

    /// A name is added here when it is released, and is never removed.
    #[test]
    fn every_released_environment_is_supported() {
        for name in ["wasmtime-48/3", "wasmtime-48/4", "wasmtime-48/5", "wasmtime-48/6"] {
            assert_eq!(Environment::parse(name).map(Environment::name), Some(name));
        }
    }
}
