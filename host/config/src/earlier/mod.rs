//! The rules of earlier environments, by which a member replays the log entries of earlier releases.
//!
//! A log holds commands, not results, so only these rules reproduce what clients were told.
//!
//! Invariants:
//! - Only the crates that apply entries read a rule: `apply`, `runtime` and `offline`. A test of the
//!   source checks that. Nothing else depends on an earlier environment, because a cluster leaves it
//!   at the first opportunity.
//! - Each rule has a recorded log whose digest changes without the rule (`tests/releases`).
//! - A released row never changes.
//!
//! How guests ran in `wasmtime-48/3` and `wasmtime-48/6`, the environments of the first two releases:
//!
//! - Function calls cost less fuel, because the stack is not counted. Floats, vectors, bulk instructions and table
//!   elements are cheaper too, and a version 2 module can access all the memory of its budget. `wasmtime-48/3` stores
//!   the text of a fault instead of its code.
//! - A guest gets 512 KiB of native stack, and the depth at which it overflows differs between CPUs and builds. Endless
//!   recursion overflows everywhere. `docs/upgrading.md` has the consequences for operators.

mod rows;
mod rules;

pub use self::rules::{GuestRules, ModuleRules, ReactionPages, Rules, Ruleset};
use crate::environment::Environment;

impl Environment {
    pub fn rules(self) -> &'static Rules {
        match self {
            Self::V3 => &rows::V3,
            Self::V6 => &rows::V6,
            Self::V8 => &rows::V8,
            Self::V9 => &rows::V9,
            Self::V10 => &rows::V10,
            Self::V11 => &rows::V11,
            Self::V12 => &rows::V12,
            Self::V13 => &rows::CURRENT,
        }
    }
}

impl Ruleset {
    pub fn of(environment: Environment) -> Self {
        environment.rules().guests.ruleset
    }
}
