//! Fuel costs and budgets. They are pinned, because every replica must run out of fuel on the same
//! entries.
//!
//! Fuel is a circuit breaker for guests that do not terminate. It appears in no response and no
//! digest. Nothing here may change without a new [`instar_config::Environment`].
//!
//! One unit is about one WebAssembly instruction; the engine executes 5 to 30 billion per second.
//! Host work is charged at its equivalent cost, so that a short guest loop cannot consume hours of
//! host CPU time. Charges depend on the data that a call returns, never on how it is stored.

use wasmtime::{OperatorCost, VariableOperatorCost};

/// Charged per call of an import.
pub(crate) const PER_IMPORT: u64 = 500;
/// Charged per row that an import reads, counts or removes.
pub const PER_ROW_READ: u64 = 1_000;
/// Charged per row that an import writes or removes.
pub(crate) const PER_ROW_WRITTEN: u64 = 5_000;
/// Charged to a version 2 module per question to the state machine, such as a read of keys.
pub const PER_KEY_READ: u64 = 10_000;
/// Charged to a version 2 module, after a call, per block of memory that the call wrote. The first
/// write may fault the page in, and the host must restore it.
pub(crate) const PER_DIRTY_BLOCK: u64 = 4_000;
/// Charged to a version 2 module per `memory.grow` that adds pages, if guests are bounded. The host
/// changes the protection of the pages, and changes it back after the call.
pub(crate) const PER_GROWTH: u64 = 10_000;
/// Charged to a version 2 module per lease that it grants or revokes.
pub(crate) const PER_LEASE: u64 = 50_000;

/// Resource limits for one call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget {
    /// In units of fuel.
    pub fuel: u64,
    /// Maximum linear memory, in bytes.
    pub memory_bytes: usize,
}

/// The budget for each kind of call.
///
/// Replicas batch entries differently, so an entry's limits must not depend on its batch. In a
/// shared instance, an entry therefore gets less than its full budget. If it fails there, it and
/// the entries that began with it are each rerun alone with the full budget, and only that run
/// counts. Anything that succeeds in a batch must also succeed alone: the gap between the two
/// budgets covers the initialisation of a fresh instance and any benefit left by earlier entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budgets {
    /// For an entry that shares its instance, or for several that begin together.
    pub shared: Budget,
    /// For an entry that is alone in its instance, and for one step of `rebuild`.
    pub alone: Budget,
    /// For an entry during probation, where each has its own instance. The budget is small, because
    /// the state machine has not yet shown that it terminates. It is raised for entries that are
    /// also expensive on the previous state machine ([`Self::PROBATION_FACTOR`]).
    pub probation: Budget,
    /// For one step of `migrate`, which blocks the apply thread.
    pub step: Budget,
    /// For a query, and for one step of `check`.
    pub query: Budget,
    /// For `describe`, `admit` and `next-task`.
    pub brief: Budget,
}

const MIB: usize = 1 << 20;

impl Budgets {
    /// On probation, a state machine may use this multiple of the fuel that its predecessor needs
    /// for the same request.
    pub const PROBATION_FACTOR: u64 = 8;

    /// Budgets that a test can exhaust in a few milliseconds.
    #[cfg(test)]
    pub const SMALL: Budgets = {
        const fn budget(fuel: u64, mebibytes: usize) -> Budget {
            Budget { fuel, memory_bytes: mebibytes << 20 }
        }
        Budgets {
            shared: budget(10_000_000, 16),
            alone: budget(300_000_000, 128),
            probation: budget(30_000_000, 128),
            step: budget(50_000_000, 32),
            query: budget(50_000_000, 32),
            brief: budget(10_000_000, 16),
        }
    };

    /// The production budgets. An entry that deletes a million keys uses about a fifth of its
    /// budget. An infinite loop is stopped after 7 to 40 s, or 0.1 to 0.5 s on probation; a
    /// migration step after 5 to 30 ms.
    pub const PINNED: Self = Self {
        shared: Budget { fuel: 20_000_000_000, memory_bytes: 256 * MIB },
        alone: Budget { fuel: 200_000_000_000, memory_bytes: 512 * MIB },
        probation: Budget { fuel: 2_000_000_000, memory_bytes: 512 * MIB },
        step: Budget { fuel: 150_000_000, memory_bytes: 512 * MIB },
        query: Budget { fuel: 200_000_000_000, memory_bytes: 512 * MIB },
        brief: Budget { fuel: 4_000_000_000, memory_bytes: 256 * MIB },
    };
}

/// Instruction costs for state machines, up to environment 6 (later: `prices.rs`). The default is one
/// unit, or zero for instructions that generate no code; exceptions are listed here. A test pins the
/// whole table, so that a wasmtime update cannot change it unnoticed.
pub(crate) fn operator_cost() -> OperatorCost {
    let mut cost = OperatorCost::new();
    cost.Call = 2;
    cost.CallIndirect = 4;
    cost.ReturnCall = 2;
    cost.ReturnCallIndirect = 4;
    cost.I32DivS = 4;
    cost.I32DivU = 4;
    cost.I32RemS = 4;
    cost.I32RemU = 4;
    cost.I64DivS = 8;
    cost.I64DivU = 8;
    cost.I64RemS = 8;
    cost.I64RemU = 8;
    cost.MemoryGrow = 200;
    cost.variable =
        VariableOperatorCost { memory_grow_per_page: 200, ..VariableOperatorCost::new() };
    cost
}

/// Instruction costs for modules, up to environment 6. Like those in `prices.rs`, they are about
/// nanoseconds: 100 for a load that misses the cache, and the full latency for a division or square
/// root. Most instructions on floats and vectors are too cheap.
pub(crate) fn module_operator_cost() -> OperatorCost {
    let mut cost = operator_cost();
    macro_rules! costs {
        ($units:literal: $($operator:ident),*) => {
            $(cost.$operator = $units;)*
        };
    }
    costs!(100:
        I32Load, I64Load, F32Load, F64Load, I32Load8S, I32Load8U, I32Load16S, I32Load16U, I64Load8S,
        I64Load8U, I64Load16S, I64Load16U, I64Load32S, I64Load32U, V128Load, V128Load8x8S, V128Load8x8U,
        V128Load16x4S, V128Load16x4U, V128Load32x2S, V128Load32x2U, V128Load8Splat, V128Load16Splat,
        V128Load32Splat, V128Load64Splat, V128Load32Zero, V128Load64Zero, V128Load8Lane, V128Load16Lane,
        V128Load32Lane, V128Load64Lane
    );
    costs!(8:
        I32Store, I64Store, F32Store, F64Store, I32Store8, I32Store16, I64Store8, I64Store16,
        I64Store32, V128Store, V128Store8Lane, V128Store16Lane, V128Store32Lane, V128Store64Lane, BrTable
    );
    costs!(12:
        I32DivS, I32DivU, I32RemS, I32RemU, I64DivS, I64DivU, I64RemS, I64RemU
    );
    costs!(16:
        F32Sqrt, F64Sqrt, F32Div, F64Div, F32x4Sqrt, F64x2Sqrt, F32x4Div, F64x2Div
    );
    cost
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn solo_budget_is_at_least_twice_the_shared_budget() {
        let Budgets { shared, alone, .. } = Budgets::PINNED;
        assert!(alone.fuel >= 2 * shared.fuel && alone.memory_bytes >= 2 * shared.memory_bytes);
    }
}
