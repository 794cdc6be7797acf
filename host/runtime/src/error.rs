//! Runtime errors, classified by whether they are deterministic.
//!
//! A [`Fault`] is the guest's failure: it happens identically on every replica, and may become a
//! response. A [`LocalFailure`] is specific to this member and must never become a response,
//! because other members would respond differently.
//!
//! Many of these messages reach replicated state, in a rejection or a readiness report. Do not
//! reword them.

use std::fmt;

use instar_config::Environment;
use instar_config::logging::shell_word;
use instar_storage::StorageError;

use crate::limits::{QUERY_RESPONSE_BYTES, REJECTION_MESSAGE_BYTES};

/// The guest trapped, exceeded a limit, or violated its WIT interface. The kind is the same on
/// every replica. So is the text, which must not be reworded while an environment without
/// [`instar_config::Rules::has_stable_codes`] is supported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    kind: FaultKind,
    reason: String,
}

/// The text of an out-of-fuel fault.
pub const OUT_OF_FUEL: &str = "it did not end within its limit on computing";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultKind {
    OutOfFuel,
    StackOverflow,
    Panic,
    MemoryLimit,
    /// It wrote a row that a restore would refuse.
    InvalidRow,
    /// Any other trap.
    Trap,
    /// Any other exceeded limit or interface violation.
    Contract,
}

impl FaultKind {
    const ALL: [Self; 7] = [
        Self::OutOfFuel,
        Self::StackOverflow,
        Self::Panic,
        Self::MemoryLimit,
        Self::InvalidRow,
        Self::Trap,
        Self::Contract,
    ];

    /// The stable code. It is stored in replicated state, so it must never change.
    fn code(self) -> &'static str {
        match self {
            Self::OutOfFuel => "fault:out-of-fuel",
            Self::StackOverflow => "fault:stack-overflow",
            Self::Panic => "fault:panic",
            Self::MemoryLimit => "fault:memory-limit",
            Self::InvalidRow => "fault:invalid-row",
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
            Self::InvalidRow => "it wrote an invalid row; the server log says which",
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
    /// The guest exceeded a limit or violated its interface.
    pub fn new(reason: impl Into<String>) -> Self {
        Fault { kind: FaultKind::Contract, reason: reason.into() }
    }

    pub fn invalid_row(reason: String) -> Self {
        Fault { kind: FaultKind::InvalidRow, reason }
    }

    pub(super) fn trap(reason: String) -> Self {
        Fault { kind: FaultKind::Trap, reason }
    }

    pub(super) fn out_of_fuel() -> Self {
        FaultKind::OutOfFuel.into()
    }

    pub fn answer_too_long() -> Self {
        Fault::new(format!("its answer is longer than {QUERY_RESPONSE_BYTES} bytes"))
    }

    pub(super) fn out_of_memory(wanted_bytes: u64, limit_bytes: u64) -> Self {
        let [wanted, limit] = [wanted_bytes, limit_bytes].map(|it| it as f64 / f64::from(1 << 20));
        let reason =
            format!("it needs at least {wanted:.1} MiB of memory, and its limit is {limit:.1} MiB");
        Fault { kind: FaultKind::MemoryLimit, reason }
    }

    /// The result of a module's read exceeds its memory.
    pub(super) fn read_too_much(limit_bytes: usize) -> Self {
        let limit = limit_bytes as f64 / f64::from(1 << 20);
        let reason = format!(
            "the result of one read does not fit in its memory, whose limit is {limit:.1} MiB"
        );
        Fault { kind: FaultKind::MemoryLimit, reason }
    }

    /// A guest called WASI's `proc_exit`, as Go does after a panic.
    pub(super) fn exited(status: u32) -> Self {
        Fault { kind: FaultKind::Panic, reason: format!("it exited with status {status}") }
    }

    /// For a version 2 module that ran out of memory, adds the command that raises the limit.
    pub fn with_memory_advice(mut self, module: &str) -> Self {
        if self.kind == FaultKind::MemoryLimit {
            let module = shell_word(module);
            self.reason +=
                &format!("; raise it with `instarctl module configure {module} --memory SIZE`");
        }
        self
    }

    /// For a version 2 module that exceeded a budget, names the limit and the command that raises
    /// it. `flag` is the one that sets `fuel`.
    pub fn with_budget_advice(mut self, module: &str, flag: &str, fuel: u64) -> Self {
        if self.kind == FaultKind::OutOfFuel {
            let module = shell_word(module);
            self.reason = format!(
                "it used up its limit of {fuel} units of fuel; raise it with `instarctl module \
                 configure {module} {flag} UNITS`"
            );
        }
        self.with_memory_advice(module)
    }

    /// Whether a request can cause it in a correct guest, by being too large.
    pub fn may_be_a_limit(&self) -> bool {
        matches!(self.kind, FaultKind::OutOfFuel | FaultKind::MemoryLimit | FaultKind::Contract)
    }

    /// Whether the call might have succeeded with more fuel.
    pub fn is_out_of_fuel(&self) -> bool {
        self.kind == FaultKind::OutOfFuel
    }

    /// Whether the call might have succeeded with more memory.
    pub fn is_out_of_memory(&self) -> bool {
        self.kind == FaultKind::MemoryLimit
    }

    /// Whether a query's response exceeded its limit.
    pub fn is_answer_too_long(&self) -> bool {
        *self == Self::answer_too_long()
    }

    /// The form in which the fault is stored in replicated state.
    pub fn stored(&self, environment: Environment) -> &str {
        if environment.rules().has_stable_codes { self.kind.code() } else { &self.reason }
    }

    /// Converts a value from [`Self::stored`] to readable text. Anything that is not a code is
    /// returned unchanged.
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

/// The gRPC codes other than `OK`.
const CODES: std::ops::RangeInclusive<u32> = 1..=16;

/// An error response. It is the same on every replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    /// A gRPC status code, 1 to 16.
    pub code: u32,
    pub message: String,
}

impl Rejection {
    /// Validates the code and length of a guest's rejection.
    pub(super) fn check(&self) -> Result<(), Fault> {
        if !CODES.contains(&self.code) {
            return Err(Fault::new(format!("it rejected with {}, no gRPC code", self.code)));
        }
        if self.message.len() > REJECTION_MESSAGE_BYTES {
            return Err(Fault::new(format!(
                "its rejection's message is longer than {REJECTION_MESSAGE_BYTES} bytes"
            )));
        }
        Ok(())
    }
}

/// This member cannot continue: its storage failed, or it ran out of memory or instance slots.
#[derive(Debug, thiserror::Error)]
pub enum LocalFailure {
    #[error("storage failed during a state machine call: {0}")]
    Storage(#[from] StorageError),
    #[error("this member lacks the resources to run the state machine: {0}")]
    Resources(String),
    /// An internal invariant of the runtime is violated. This is a bug in the server.
    #[error("the runtime lost track of its own state")]
    Broken,
}

/// The failure of a call into a guest.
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

/// Applying failed locally. The entries are committed and cannot be skipped, so this member must
/// stop applying and report it.
#[derive(Debug, thiserror::Error)]
#[error("entry {index} cannot be applied by this member: {failure}")]
pub struct ApplyError {
    /// The entry's log index.
    pub index: u64,
    #[source]
    pub failure: LocalFailure,
}

/// The failure of a query.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    /// The state machine rejected the request.
    #[error("{}", .0.message)]
    Rejected(Rejection),
    /// The call failed. If the failure is local, the request can be retried on another member.
    #[error(transparent)]
    Failed(#[from] CallError),
}

impl QueryError {
    /// For a query that must succeed: a rejection then counts as a fault.
    pub fn into_failure(self) -> CallError {
        match self {
            QueryError::Rejected(rejection) => Fault::new(rejection.message).into(),
            QueryError::Failed(error) => error,
        }
    }
}

/// The failure of a rebuild, migration or check.
#[derive(Debug, thiserror::Error)]
pub enum StepError {
    /// The state machine's own message for the operator.
    #[error("the state machine refuses: {0}")]
    Rejected(String),
    /// The caller ended it between two steps.
    #[error("it was interrupted")]
    Interrupted,
    #[error(transparent)]
    Failed(#[from] CallError),
}

/// The reason why a component cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    #[error("cannot create the WebAssembly engine on this host: {0}")]
    Engine(String),
    #[error(
        "the component has {bytes} bytes, more than the {} that are allowed",
        crate::limits::COMPONENT_BYTES
    )]
    TooLarge { bytes: usize },
    #[error("invalid component: it has {found} {what}, but the limit is {allowed}")]
    OverLimit { what: &'static str, found: u64, allowed: u64 },
    #[error(
        "the component defines {memories} linear memories, but only 1 is allowed: build it from a \
         single core module, without composing it with other components"
    )]
    TooManyMemories { memories: u64 },
    #[error("this member is busy compiling other components: retry later")]
    CompilerBusy,
    #[error("invalid module: {0}")]
    InvalidModule(String),
    #[error("invalid component: {0}")]
    Invalid(String),
    #[error(
        "the component imports `{name}`; a machine may import only tables, answer, entries and log of instar:machine"
    )]
    Import { name: String },
    #[error(
        "the component is written for `{found}`; this host supports instar:machine@1.0.0, 2.0.0 and 3.0.0"
    )]
    UnsupportedVersion { found: String },
    #[error(
        "the component imports interfaces of two versions of instar:machine: build it for a single version"
    )]
    MixedWitVersions,
    #[error("the component does not export `{name}` as instar:machine defines it: {reason}")]
    Export { name: &'static str, reason: String },
    #[error(
        "the component imports `{name}`; a module may import only kv, store and log of instar:module@1.0.0, \
         or be a core module for instar:module@2.0.0 and WASI preview 1"
    )]
    ModuleImport { name: String },
    #[error("the component does not export `{name}` as instar:module@1.0.0 defines it: {reason}")]
    ModuleExport { name: &'static str, reason: String },
    #[error("the component's `describe` returned an invalid result: {0}")]
    Description(String),
    #[error(transparent)]
    Call(#[from] CallError),
}

impl RuntimeError {
    /// Whether the error is local and says nothing about the component: another member, or this one
    /// later, may be able to run it.
    pub fn is_local(&self) -> bool {
        matches!(self, Self::Engine(_) | Self::CompilerBusy | Self::Call(CallError::Local(_)))
    }
}

impl From<LocalFailure> for QueryError {
    fn from(failure: LocalFailure) -> Self {
        QueryError::Failed(failure.into())
    }
}

impl From<Fault> for QueryError {
    fn from(fault: Fault) -> Self {
        QueryError::Failed(fault.into())
    }
}

impl From<StorageError> for QueryError {
    fn from(error: StorageError) -> Self {
        LocalFailure::Storage(error).into()
    }
}

impl From<Rejection> for QueryError {
    fn from(rejection: Rejection) -> Self {
        QueryError::Rejected(rejection)
    }
}

impl From<Fault> for StepError {
    fn from(fault: Fault) -> Self {
        StepError::Failed(fault.into())
    }
}

impl From<StorageError> for StepError {
    fn from(error: StorageError) -> Self {
        LocalFailure::Storage(error).into()
    }
}

impl From<LocalFailure> for StepError {
    fn from(failure: LocalFailure) -> Self {
        StepError::Failed(failure.into())
    }
}

impl From<LocalFailure> for RuntimeError {
    fn from(failure: LocalFailure) -> Self {
        RuntimeError::Call(failure.into())
    }
}
