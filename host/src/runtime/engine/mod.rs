//! How WebAssembly is executed: the engine's settings. Those that can show in a result are pinned by the
//! [`super::Environment`].

pub(crate) mod cache;
pub(crate) mod compiler;
pub(crate) mod fuel;
pub(crate) mod validate;

use instar_config::limits::{
    MACHINE_INSTANCES, MACHINE_MEMORY_BYTES, MODULE_INSTANCES, MODULE_MEMORY_BYTES,
};
use wasmtime::{
    Config, Enabled, Engine, InstanceAllocationStrategy, OptLevel, PoolingAllocationConfig,
    RegallocAlgorithm, Strategy, WasmFeatures,
};

use fuel::Budgets;

/// The exact version of wasmtime. wasmtime itself accepts compiled code of any release with its major version, although a
/// patch release may generate other code, so the cache is keyed on this.
pub(crate) const ENGINE_VERSION: &str = "48.0.11";

/// The stack that guest code may use, in bytes. Whoever calls a machine does so on a thread with at least twice as
/// much left. How deep a recursion gets in it depends on the compiled code, and so on the engine's version and the
/// processor's architecture, but not on its model: code is generated for the architecture's baseline. All members
/// therefore have one architecture ([`super::Environment::pins_architecture`]).
const GUEST_STACK_BYTES: usize = 512 << 10;

/// Function tables of a guest hold its indirectly called functions.
const TABLE_ELEMENTS: usize = 20_000;

/// Memory that a slot of the pool keeps from one use to the next, in bytes: cheaper to clear than to fault in again.
const KEEP_RESIDENT_BYTES: usize = 4 << 20;
/// The same where the kernel cannot tell which pages were written, so that all of it is cleared every time.
const KEEP_RESIDENT_UNSCANNED_BYTES: usize = 256 << 10;

/// What runs on an engine. There is one of each kind a process.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Guests {
    Machines,
    /// Whoever wrote them, apply waits for them: what may take long costs them more.
    Modules,
}

pub(crate) fn engine(guests: Guests) -> wasmtime::Result<Engine> {
    let mut config = Config::new();
    config
        // Named, it is the architecture as such, without what this processor has beyond it: all members of one
        // architecture run the same instructions, in frames of the same size.
        .target(env!("INSTAR_TARGET"))?
        .strategy(Strategy::Cranelift)
        .cranelift_opt_level(OptLevel::Speed)
        .cranelift_regalloc_algorithm(RegallocAlgorithm::Backtracking)
        .cranelift_nan_canonicalization(true)
        .consume_fuel(true)
        .operator_cost(match guests {
            Guests::Machines => fuel::operator_cost(),
            Guests::Modules => fuel::module_operator_cost(),
        })
        .max_wasm_stack(GUEST_STACK_BYTES)
        .concurrency_support(false)
        .shared_memory(false)
        // A trace of frames costs time at every trap, and says nothing once names are stripped.
        .wasm_backtrace_max_frames(None)
        .generate_address_map(false)
        .allocation_strategy(InstanceAllocationStrategy::Pooling(pool(guests)));
    for (feature, enabled) in features() {
        config.wasm_features(feature, enabled);
    }
    Engine::new(&config)
}

/// What guests may use of WebAssembly, stated in full where an engine's default could change: nothing that is not
/// deterministic, and nothing that the engine's maintainers do not support in the first tier.
fn features() -> [(WasmFeatures, bool); 20] {
    [
        (WasmFeatures::BULK_MEMORY, true),
        (WasmFeatures::EXTENDED_CONST, true),
        (WasmFeatures::MULTI_VALUE, true),
        (WasmFeatures::SIGN_EXTENSION, true),
        (WasmFeatures::SATURATING_FLOAT_TO_INT, true),
        (WasmFeatures::SIMD, true),
        (WasmFeatures::COMPONENT_MODEL, true),
        (WasmFeatures::RELAXED_SIMD, false),
        (WasmFeatures::THREADS, false),
        (WasmFeatures::SHARED_EVERYTHING_THREADS, false),
        (WasmFeatures::MEMORY64, false),
        (WasmFeatures::MULTI_MEMORY, false),
        (WasmFeatures::CUSTOM_PAGE_SIZES, false),
        (WasmFeatures::GC, false),
        (WasmFeatures::GC_TYPES, false),
        (WasmFeatures::FUNCTION_REFERENCES, false),
        (WasmFeatures::EXCEPTIONS, false),
        (WasmFeatures::STACK_SWITCHING, false),
        (WasmFeatures::WIDE_ARITHMETIC, false),
        (WasmFeatures::CM_ASYNC, false),
    ]
}

/// Slots for instances, made once: taking one costs some microseconds.
fn pool(guests: Guests) -> PoolingAllocationConfig {
    let (instances, memory_bytes) = match guests {
        Guests::Machines => (MACHINE_INSTANCES, MACHINE_MEMORY_BYTES),
        Guests::Modules => (MODULE_INSTANCES, MODULE_MEMORY_BYTES),
    };
    let mut pool = PoolingAllocationConfig::new();
    let scanned = PoolingAllocationConfig::is_pagemap_scan_available();
    let keep = if scanned { KEEP_RESIDENT_BYTES } else { KEEP_RESIDENT_UNSCANNED_BYTES };
    pool.total_component_instances(instances)
        // A component as wit-component makes it is three core modules with two tables.
        .total_core_instances(3 * instances)
        .total_tables(2 * instances)
        .total_memories(instances)
        .total_stacks(instances)
        .max_memories_per_component(1)
        .max_core_instances_per_component(3)
        .max_tables_per_component(2)
        .table_elements(TABLE_ELEMENTS)
        .max_memory_size(memory_bytes)
        .linear_memory_keep_resident(keep)
        .table_keep_resident(4 << 10)
        .pagemap_scan(if scanned { Enabled::Yes } else { Enabled::No });
    pool
}

const _: () = {
    let Budgets { shared, alone, probation, step, query, brief } = Budgets::PINNED;
    assert!(shared.memory_bytes <= MACHINE_MEMORY_BYTES);
    assert!(alone.memory_bytes <= MACHINE_MEMORY_BYTES);
    assert!(probation.memory_bytes <= MACHINE_MEMORY_BYTES);
    assert!(step.memory_bytes <= MACHINE_MEMORY_BYTES);
    assert!(query.memory_bytes <= MACHINE_MEMORY_BYTES);
    assert!(brief.memory_bytes <= MACHINE_MEMORY_BYTES);
};

#[cfg(test)]
mod tests {
    use wasmtime::OperatorCost;
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;
    use crate::runtime::Budget;
    use instar_config::Environment;
    use instar_config::limits::*;

    macro_rules! pinned {
        ($($value:expr => $pinned:expr,)*) => {
            $(assert_eq!($value, $pinned, "{} needs a new Environment", stringify!($value));)*
        };
    }

    #[test]
    fn the_engine_version_is_the_locked_one() {
        let locked = format!("name = \"wasmtime\"\nversion = \"{ENGINE_VERSION}\"\n");
        assert!(include_str!("../../../../Cargo.lock").contains(&locked), "update ENGINE_VERSION");
    }

    /// All values that replicated results depend on. What is not here is code: the engine's own, and that of the host's
    /// commands (`raft/machine_commands` and its kin), which decide answers, too. A change to any of it needs a
    /// new `Environment`, and keeps the old value for the environments that were released.
    #[test]
    fn results_depend_on_what_the_environment_names() {
        let enabled = features().into_iter().filter(|(_, is_enabled)| *is_enabled);
        let features: WasmFeatures = enabled.map(|(feature, _)| feature).collect();
        let budget = |fuel, mebibytes: usize| Budget { fuel, memory_bytes: mebibytes << 20 };
        let digest =
            |cost: OperatorCost| format!("{:016x}", xxh3_64(format!("{cost:?}").as_bytes()));
        pinned! {
            Environment::ALL.map(Environment::name) => ["wasmtime-48/3", "wasmtime-48/4"],
            features => WasmFeatures::BULK_MEMORY | WasmFeatures::EXTENDED_CONST | WasmFeatures::MULTI_VALUE
                | WasmFeatures::SIGN_EXTENSION | WasmFeatures::SATURATING_FLOAT_TO_INT
                | WasmFeatures::SIMD | WasmFeatures::COMPONENT_MODEL,
            GUEST_STACK_BYTES => 512 << 10,
            TABLE_ELEMENTS => 20_000,

            digest(fuel::operator_cost()) => "c8a8ae857ce0a79d",
            digest(fuel::module_operator_cost()) => "a1035608295a92b4",
            fuel::PER_IMPORT => 500,
            fuel::PER_ROW_READ => 1_000,
            fuel::PER_ROW_WRITTEN => 5_000,
            Budgets::PINNED.shared => budget(20_000_000_000, 256),
            Budgets::PINNED.alone => budget(200_000_000_000, 512),
            Budgets::PINNED.probation => budget(2_000_000_000, 512),
            Budgets::PINNED.step => budget(150_000_000, 512),
            Budgets::PINNED.query => budget(200_000_000_000, 512),
            Budgets::PINNED.brief => budget(4_000_000_000, 256),
            Budgets::PROBATION_FACTOR => 8,

            MACHINE_MEMORY_BYTES => 512 << 20,
            COMPONENT_BYTES => 16 << 20,
            MACHINE_TABLES => 64,
            STATE_TABLES => 65,
            HOST_TABLES_FROM => 0xffff_0000,
            MACHINE_BLOBS => 8,
            MACHINE_NAME_BYTES => 64,
            ROW_KEY_BYTES => 8 << 20,
            ROW_VALUE_BYTES => 64 << 20,
            ENTRY_WRITES => 16_000_000,
            ENTRY_WRITE_BYTES => 256 << 20,
            ENTRY_EVENTS => 4_000_000,
            RESPONSE_BYTES => 64 << 20,
            REJECTION_MESSAGE_BYTES => 4 << 10,
            MACHINE_CALL_BYTES => 512 << 20,
            ANSWER_BYTES => 512 << 20,
            CONTINUATION_BYTES => 16 << 20,
            PAGE_BYTES => 1 << 20,

            MODULE_FUEL => 40_000_000,
            MODULE_MEMORY_BYTES => 8 << 20,
            MODULE_WRITES => 1_000,
            MODULE_WRITE_BYTES => 4 << 20,
            MODULE_READ_ROWS => 1_000,
            MODULE_EVENTS => 1_000,
            MODULE_EVENT_BYTES => 2 << 20,
            MODULE_RESULT_BYTES => 2 << 20,
            MODULE_PREFIX_BYTES => 1 << 10,
            MODULE_PREFIXES => 16,
            MODULES => 32,
            MODULE_BLOBS => 64,
            MODULE_REMOVED_ROWS => 500,
            MODULE_REMOVED_BYTES => 4 << 20,
            MODULE_FAILURES => 10,
        }
    }
}
