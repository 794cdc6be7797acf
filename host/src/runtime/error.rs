//! What can go wrong with a machine, divided by what it means.
//!
//! A [`Fault`] is the machine's own: it happens on every replica alike, and may become an answer. A [`LocalFailure`]
//! is this member's: it must never become an answer, because the others would give another one.

use std::fmt;

use instar_config::Environment;
use instar_storage::StorageError;

/// The machine trapped, exceeded a limit, or broke a rule of the contract. Its kind is the same on every replica. So is its
/// text, which must not be reworded while an environment without [`Environment::has_stable_codes`] is supported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    kind: FaultKind,
    reason: String,
}

/// Why a fault is one that more fuel might have spared.
pub const OUT_OF_FUEL: &str = "it did not end within its limit on computing";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultKind {
    OutOfFuel,
    StackOverflow,
    Panic,
    MemoryLimit,
    /// Any other trap.
    Trap,
    /// Any other limit or rule.
    Contract,
}

impl FaultKind {
    const ALL: [Self; 6] = [
        Self::OutOfFuel,
        Self::StackOverflow,
        Self::Panic,
        Self::MemoryLimit,
        Self::Trap,
        Self::Contract,
    ];

    /// Part of the replicated state: never to be changed.
    fn code(self) -> &'static str {
        match self {
            Self::OutOfFuel => "fault:out-of-fuel",
            Self::StackOverflow => "fault:stack-overflow",
            Self::Panic => "fault:panic",
            Self::MemoryLimit => "fault:memory-limit",
            Self::Trap => "fault:trap",
            Self::Contract => "fault:contract",
        }
    }

    fn text(self) -> &'static str {
        match self {
            Self::OutOfFuel => OUT_OF_FUEL,
            Self::StackOverflow => "it called itself too deeply",
            Self::Panic => "it panicked",
            Self::MemoryLimit => "it asked for more memory than it may have",
            Self::Trap => "it trapped; the server log names the trap",
            Self::Contract => {
                "it broke a limit or rule of its interface; the server log says which"
            }
        }
    }
}

impl From<FaultKind> for Fault {
    fn from(kind: FaultKind) -> Self {
        Fault { kind, reason: kind.text().to_owned() }
    }
}

impl Fault {
    /// The guest broke a limit or a rule of the contract.
    pub fn new(reason: impl Into<String>) -> Self {
        Fault { kind: FaultKind::Contract, reason: reason.into() }
    }

    pub(super) fn trap(reason: String) -> Self {
        Fault { kind: FaultKind::Trap, reason }
    }

    pub(super) fn out_of_fuel() -> Self {
        FaultKind::OutOfFuel.into()
    }

    /// Whether it might have come to an end with more fuel.
    pub fn is_out_of_fuel(&self) -> bool {
        self.kind == FaultKind::OutOfFuel
    }

    /// What a row of the replicated state holds of it.
    pub fn stored(&self, environment: Environment) -> &str {
        if environment.has_stable_codes() { self.kind.code() } else { &self.reason }
    }

    /// The text for what [`Self::stored`] gave. Anything that is not a code is its own text.
    pub fn explain(stored: &str) -> &str {
        let kind = FaultKind::ALL.into_iter().find(|kind| kind.code() == stored);
        kind.map_or(stored, |kind| kind.text())
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.reason)
    }
}

impl std::error::Error for Fault {}

/// This member cannot go on: its storage fails, or it lacks memory or instances.
#[derive(Debug, thiserror::Error)]
pub enum LocalFailure {
    #[error("the storage fails under the state machine: {0}")]
    Storage(#[from] StorageError),
    #[error("this member lacks the resources to run the state machine: {0}")]
    Resources(String),
    /// An invariant of this module does not hold. It is a defect of the server.
    #[error("the runtime lost track of its own state")]
    Broken,
}

/// How a call of a machine can fail.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("the state machine failed: {0}")]
    Fault(Fault),
    #[error(transparent)]
    Local(#[from] LocalFailure),
}

impl From<Fault> for CallError {
    fn from(fault: Fault) -> Self {
        CallError::Fault(fault)
    }
}

/// Applying stopped. The entries are committed, so this member has to stop applying too, and to say so.
#[derive(Debug, thiserror::Error)]
#[error("entry {index} cannot be applied by this member: {failure}")]
pub struct ApplyError {
    /// The entry's position in the log.
    pub index: u64,
    #[source]
    pub failure: LocalFailure,
}

/// A query that has no answer.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    /// The machine's answer is a refusal.
    #[error("{}", .0.message)]
    Rejected(super::Rejection),
    /// There is none; the request may be tried again elsewhere if the failure is this member's.
    #[error(transparent)]
    Failed(#[from] CallError),
}

/// Rebuilding, migrating or checking stopped.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    /// The machine's own words for the operator.
    #[error("the state machine refuses: {0}")]
    Refused(String),
    /// What a rehearsal has found out: members that run the machine would come to disagree. In words for the operator.
    #[error("{0}")]
    Unfit(String),
    #[error(transparent)]
    Failed(#[from] CallError),
}

/// A component that cannot become a machine of this host.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    #[error("the WebAssembly engine cannot be set up on this machine: {0}")]
    Engine(String),
    #[error(
        "the component has {bytes} bytes, more than the {} that are allowed",
        instar_config::limits::COMPONENT_BYTES
    )]
    TooLarge { bytes: usize },
    #[error(
        "the component has {functions} functions, more than the {} that are allowed",
        instar_config::limits::COMPONENT_FUNCTIONS
    )]
    TooManyFunctions { functions: u64 },
    #[error(
        "compiling the component, and those before it, takes more than the {seconds} s that are allowed: make it smaller, or try again later"
    )]
    CompileTime { seconds: u64 },
    #[error("this is no component that this host can run: {0}")]
    Invalid(String),
    #[error(
        "the component imports `{name}`; a machine may import only tables, answer, entries and log of instar:machine"
    )]
    Import { name: String },
    #[error(
        "the component is written for `{found}`; this host supports instar:machine@1.0.0 and 2.0.0"
    )]
    Contract { found: String },
    #[error(
        "the component imports interfaces of two versions of instar:machine: build all of it for one"
    )]
    MixedContracts,
    #[error("the component does not export `{name}` as instar:machine has it: {reason}")]
    Export { name: &'static str, reason: String },
    #[error(
        "the component imports `{name}`; a module may import only kv, store and log of instar:module@1.0.0"
    )]
    ModuleImport { name: String },
    #[error("the component does not export `{name}` as instar:module@1.0.0 has it: {reason}")]
    ModuleExport { name: &'static str, reason: String },
    #[error("the component's description of itself is not valid: {0}")]
    Description(String),
    #[error(transparent)]
    Call(#[from] CallError),
}

impl RuntimeError {
    /// Whether it says nothing against the component: another member may run it, and this one, too, later on.
    pub fn is_of_this_member(&self) -> bool {
        matches!(self, Self::Engine(_) | Self::CompileTime { .. } | Self::Call(CallError::Local(_)))
    }
}
