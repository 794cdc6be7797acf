//! Fuel costs and budgets. They are pinned, because every replica must run out of fuel on the same
//! entries.
//!
//! Fuel stops guests that do not terminate, and a module can read what it has left. Nothing here may
//! change without a new [`instar_config::Environment`].
//!
//! One unit is about one WebAssembly instruction; the engine executes 5 to 30 billion per second.
//! Host work is charged at its equivalent cost, so that a short guest loop cannot consume hours of
//! host CPU time. Charges depend on the data that a call returns, never on how it is stored.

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
    #[cfg(any(test, feature = "testing"))]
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn solo_budget_is_at_least_twice_the_shared_budget() {
        let Budgets { shared, alone, .. } = Budgets::PINNED;
        assert!(alone.fuel >= 2 * shared.fuel && alone.memory_bytes >= 2 * shared.memory_bytes);
    }
}
