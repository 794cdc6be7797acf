//! Wasmtime engine configuration. Settings that can affect a result are pinned by the
//! [`instar_config::Environment`].

pub(crate) mod built_in;
pub(crate) mod cache;
pub(crate) mod compiler;
pub(crate) mod depth;
pub(crate) mod features;
pub(crate) mod fuel;
mod ownership;
pub(crate) mod prices;
pub(crate) mod ruleset;
pub(crate) mod sections;
pub(crate) mod stack;
pub(crate) mod validate;

use instar_config::limits::{
    MACHINE_INSTANCES, MACHINE_MEMORY_BYTES, MODULE_INSTANCES, MODULE_MEMORY_BYTES,
};
use wasmtime::component::Component;
use wasmtime::{
    Config, Enabled, Engine, InstanceAllocationStrategy, OptLevel, PoolingAllocationConfig,
    RegallocAlgorithm, Strategy, WasmFeatures,
};

use depth::DepthLimit;
use features::features;
use fuel::Budgets;
use ruleset::Ruleset;

/// The exact wasmtime version, which is part of the cache key. Wasmtime accepts compiled code from
/// any release with the same major version, although a patch release may generate different code.
pub(crate) const ENGINE_VERSION: &str = "48.0.12";

/// Stack size for guest code under [`Ruleset::Original`], in bytes. The recursion depth that fits
/// depends on the generated code, and so on the engine version and the CPU architecture
/// ([`instar_config::Rules::pins_architecture`]), and slightly on the host's own frames.
const GUEST_STACK_BYTES: usize = 512 << 10;

/// Instances of state machines that can be suspended at once under [`Ruleset::Bounded`], where
/// each has a large stack. Only those that apply entries are: about one per uploaded machine.
const SUSPENDED_INSTANCES: u32 = 32;

/// Maximum size of a guest's function table, which holds its indirectly called functions.
const TABLE_ELEMENTS: usize = 20_000;

/// Bytes that a pool slot keeps resident between uses. Zeroing them is cheaper than faulting them
/// in again.
const KEEP_RESIDENT_BYTES: usize = 4 << 20;
/// The same limit for kernels that cannot report dirty pages, where all of it is zeroed every time.
const KEEP_RESIDENT_UNSCANNED_BYTES: usize = 256 << 10;

/// The kind of guest that an engine runs. A process has one engine per kind and ruleset.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum GuestKind {
    Machine,
    /// A module of interface version 1. It is third-party code that blocks the apply thread, so
    /// potentially slow instructions cost more fuel.
    Module,
    /// A module of version 2, after instrumentation has added a second memory. Its instances are
    /// long-lived and need no pool.
    InstrumentedModule,
}

pub(crate) fn engine(kind: GuestKind, ruleset: Ruleset) -> wasmtime::Result<Engine> {
    let (prices, stack_bytes) = match (ruleset, kind) {
        (Ruleset::Original, GuestKind::Machine) => (fuel::operator_cost(), GUEST_STACK_BYTES),
        (Ruleset::Original, _) => (fuel::module_operator_cost(), GUEST_STACK_BYTES),
        (Ruleset::Bounded, GuestKind::Machine) => {
            (prices::for_machines(), DepthLimit::COMPONENT.native_bytes())
        }
        (Ruleset::Bounded, GuestKind::Module) => {
            (prices::for_modules(), DepthLimit::COMPONENT.native_bytes())
        }
        (Ruleset::Bounded, GuestKind::InstrumentedModule) => {
            (prices::for_modules(), DepthLimit::CORE_MODULE.native_bytes())
        }
    };
    let mut config = Config::new();
    config
        // An explicit target disables detection of CPU features, so all members of one architecture
        // run the same instructions with the same frame sizes.
        .target(env!("INSTAR_TARGET"))?
        .strategy(Strategy::Cranelift)
        .cranelift_opt_level(OptLevel::Speed)
        .cranelift_regalloc_algorithm(RegallocAlgorithm::Backtracking)
        .cranelift_nan_canonicalization(true)
        .consume_fuel(true)
        .operator_cost(prices)
        .max_wasm_stack(stack_bytes)
        .async_stack_size(stack_bytes + stack::IMPORT_BYTES)
        .concurrency_support(false)
        .shared_memory(false)
        // Backtraces slow down every trap, and are useless once names are stripped.
        .wasm_backtrace_max_frames(None)
        .generate_address_map(false);
    for (feature, enabled) in features() {
        config.wasm_features(feature, enabled);
    }
    // Only for added code: the instrumentation validates a guest without it.
    config.wasm_features(WasmFeatures::FUNCTION_REFERENCES, ruleset == Ruleset::Bounded);
    let stacks = if ruleset == Ruleset::Bounded { SUSPENDED_INSTANCES } else { MACHINE_INSTANCES };
    match kind {
        GuestKind::Machine => {
            config.allocation_strategy(pool(MACHINE_INSTANCES, stacks, MACHINE_MEMORY_BYTES))
        }
        GuestKind::Module => {
            config.allocation_strategy(pool(MODULE_INSTANCES, 0, MODULE_MEMORY_BYTES))
        }
        GuestKind::InstrumentedModule => config.wasm_features(WasmFeatures::MULTI_MEMORY, true),
    };
    Engine::new(&config)
}

/// Compiles a state machine or a version 1 module. `engine` must be one for `ruleset`.
pub(crate) fn compile_component(
    engine: &Engine,
    ruleset: Ruleset,
    component: &[u8],
) -> wasmtime::Result<Component> {
    match ruleset {
        Ruleset::Original => Component::from_binary(engine, component),
        Ruleset::Bounded => {
            Component::from_binary(engine, &depth::instrument_component(component)?)
        }
    }
}

/// Preallocated instance slots. Taking one costs a few microseconds.
fn pool(instances: u32, stacks: u32, memory_bytes: usize) -> InstanceAllocationStrategy {
    let mut pool = PoolingAllocationConfig::new();
    let scanned = PoolingAllocationConfig::is_pagemap_scan_available();
    let keep = if scanned { KEEP_RESIDENT_BYTES } else { KEEP_RESIDENT_UNSCANNED_BYTES };
    pool.total_component_instances(instances)
        // wit-component produces three core modules and two tables per component.
        .total_core_instances(DepthLimit::COMPONENT.instances * instances)
        .total_tables(2 * instances)
        .total_memories(instances)
        .total_stacks(stacks)
        .max_memories_per_component(1)
        .max_core_instances_per_component(DepthLimit::COMPONENT.instances)
        .max_tables_per_component(2)
        .table_elements(TABLE_ELEMENTS)
        .max_memory_size(memory_bytes)
        .linear_memory_keep_resident(keep)
        .table_keep_resident(4 << 10)
        .pagemap_scan(if scanned { Enabled::Yes } else { Enabled::No });
    InstanceAllocationStrategy::Pooling(pool)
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
    use instar_config::limits::*;

    macro_rules! pinned {
        ($($value:expr => $pinned:expr,)*) => {
            $(assert_eq!($value, $pinned, "{} needs a new Environment", stringify!($value));)*
        };
    }

    #[test]
    fn engine_version_matches_cargo_lock() {
        let locked = format!("name = \"wasmtime\"\nversion = \"{ENGINE_VERSION}\"\n");
        assert!(include_str!("../../../../Cargo.lock").contains(&locked), "update ENGINE_VERSION");
    }

    /// Pins all values that replicated results depend on. Results also depend on code: wasmtime's,
    /// and that of the host's commands (`apply/host_commands.rs` and its callees). Changing any of
    /// these needs a value in the environment's `Rules`: released ones must keep the old behaviour.
    #[test]
    fn values_that_affect_results_are_pinned() {
        let enabled = features().into_iter().filter(|(_, is_enabled)| *is_enabled);
        let features: WasmFeatures = enabled.map(|(feature, _)| feature).collect();
        let budget = |fuel, mebibytes: usize| Budget { fuel, memory_bytes: mebibytes << 20 };
        let digest =
            |cost: OperatorCost| format!("{:016x}", xxh3_64(format!("{cost:?}").as_bytes()));
        pinned! {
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
            fuel::PER_KEY_READ => 10_000,
            fuel::PER_LEASE => 50_000,
            fuel::PER_DIRTY_BLOCK => 4_000,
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
            ENTRY_PREFIX_EVENTS => 16,
            REMOVAL_WRITES => 8,
            REMOVAL_EXTRA_BYTES => 64,
            RESPONSE_BYTES => 64 << 20,
            REJECTION_MESSAGE_BYTES => 4 << 10,
            MACHINE_CALL_BYTES => 512 << 20,
            QUERY_RESPONSE_BYTES => 512 << 20,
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

    /// Like the test above, for bounded guests.
    #[test]
    fn values_that_affect_bounded_guests_are_pinned() {
        let digest =
            |cost: OperatorCost| format!("{:016x}", xxh3_64(format!("{cost:?}").as_bytes()));
        let original = engine(GuestKind::Module, Ruleset::Original).expect("an engine");
        let limit = |it: DepthLimit| (it.bytes >> 20, it.frame_bytes >> 20);
        pinned! {
            features::guest_features() => original.get_wasm_features(),
            digest(prices::for_machines()) => "3dc051e8f29450c8",
            digest(prices::for_modules()) => "ad1dbc5eb2d73e7a",
            fuel::PER_GROWTH => 10_000,
            limit(DepthLimit::COMPONENT) => (8, 8),
            limit(DepthLimit::CORE_MODULE) => (128, 32),
        }
    }

    /// Like the test above, for version 2 of the module interface.
    #[test]
    fn module_limits_that_affect_results_are_pinned() {
        pinned! {
            MODULE_DEFAULT_FUEL => 2_000_000_000,
            MODULE_MAX_FUEL => 20_000_000_000,
            MODULE_MAX_QUERY_FUEL => 200_000_000_000,
            MODULE_INIT_FUEL => 20_000_000_000,
            MODULE_DEFAULT_MEMORY_BYTES => 64 << 20,
            MODULE_MAX_MEMORY_BYTES => 512 << 20,
            MODULE_CONFIG_BYTES => 256 << 10,
            MODULE_PERMISSION_BYTES => 16 << 10,
            MODULE_V2_WRITES => 10_000,
            MODULE_V2_WRITE_BYTES => 8 << 20,
            MODULE_LEASES => 100,
            MODULE_V1_PAGE_EVENTS => 100,
            MODULE_REACTION_BYTES => 512 << 20,
            MODULE_TIMER_BYTES => 4 << 10,
            MODULE_TIMER_INTERVAL_MS => 10,
            MODULE_RANDOM_BYTES => 64 << 10,
            MACHINE_LOG_LINE_BYTES => 1 << 10,
            LOG_LINES_PER_CALL => 16,
        }
    }
}
