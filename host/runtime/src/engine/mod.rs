//! Wasmtime engine configuration. Settings that can affect a result are pinned by the
//! [`instar_config::Environment`].

pub(crate) mod address_space;
pub(crate) mod built_in;
pub(crate) mod cache;
pub(crate) mod compiler;
pub(crate) mod depth;
pub(crate) mod features;
pub(crate) mod fuel;
pub(crate) mod host_check;
pub(crate) mod meter;
mod ownership;
pub(crate) mod prices;
pub(crate) mod rewrite;
pub(crate) mod ruleset;
pub(crate) mod stack;
pub(crate) mod validate;

use depth::DepthLimit;
use features::features;
use fuel::Budgets;
use prices::Prices;
use rewrite::RewriteError;
use ruleset::Ruleset;
use wasmtime::component::Component;
use wasmtime::{
    CodeBuilder, Config, Enabled, Engine, InstanceAllocationStrategy, OptLevel,
    PoolingAllocationConfig, RegallocAlgorithm, Strategy, WasmFeatures,
};

use crate::limits::{
    MACHINE_INSTANCES, MACHINE_MEMORY_BYTES, MODULE_INSTANCES, MODULE_MEMORY_BYTES, TABLE_ELEMENTS,
};

/// The exact wasmtime version, which is part of the cache key. Wasmtime accepts compiled code from
/// any release with the same major version, although a patch release may generate different code.
pub(crate) const ENGINE_VERSION: &str = "48.0.12";
/// The version of the code that [`rewrite_component`] adds, which is part of the cache key too.
pub(crate) const REWRITE_VERSION: u32 = 2;

/// Whether guests run in wasmtime's interpreter, Pulley. Such a build only serves to show that
/// results do not depend on the engine.
pub(crate) const IS_INTERPRETED: bool = cfg!(feature = "pulley");

/// Instances of state machines that can be suspended at once under [`Ruleset::Bounded`], where
/// each has a large stack. Only those that apply entries are: about one per uploaded machine.
const SUSPENDED_INSTANCES: u32 = 32;

/// wit-component produces three core modules and two tables per component.
const COMPONENT_TABLES: u32 = 2;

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
    Engine::new(&config(kind, ruleset)?)
}

fn config(kind: GuestKind, ruleset: Ruleset) -> wasmtime::Result<Config> {
    let stack_bytes = match (ruleset, kind) {
        (Ruleset::Original, _) => address_space::original_stack_bytes(),
        (Ruleset::Bounded, GuestKind::InstrumentedModule) => DepthLimit::CORE_MODULE.native_bytes(),
        (Ruleset::Bounded, _) => DepthLimit::COMPONENT.native_bytes(),
    };
    let mut config = Config::new();
    config
        // An explicit target disables detection of CPU features, so all members of one architecture
        // run the same instructions with the same frame sizes.
        .target(if IS_INTERPRETED { "pulley64" } else { env!("INSTAR_TARGET") })?
        .strategy(Strategy::Cranelift)
        .cranelift_opt_level(OptLevel::Speed)
        .cranelift_regalloc_algorithm(RegallocAlgorithm::Backtracking)
        .cranelift_nan_canonicalization(true)
        .max_wasm_stack(stack_bytes)
        .async_stack_size(stack_bytes + stack::IMPORT_BYTES)
        .concurrency_support(false)
        .shared_memory(false)
        // Backtraces slow down every trap, and are useless once names are stripped.
        .wasm_backtrace_max_frames(None)
        .generate_address_map(false);
    keep_work_in_loops(&mut config);
    for (feature, enabled) in features() {
        config.wasm_features(feature, enabled);
    }
    // Only for added code: the instrumentation validates a guest without it.
    config.wasm_features(WasmFeatures::FUNCTION_REFERENCES, ruleset == Ruleset::Bounded);
    let stacks = if ruleset == Ruleset::Bounded { SUSPENDED_INSTANCES } else { MACHINE_INSTANCES };
    if kind == GuestKind::InstrumentedModule {
        config.wasm_features(WasmFeatures::MULTI_MEMORY, true);
    }
    match (kind, address_space::is_small()) {
        (GuestKind::Machine, false) => {
            config.allocation_strategy(pool(MACHINE_INSTANCES, stacks, MACHINE_MEMORY_BYTES))
        }
        (GuestKind::Module, false) => {
            config.allocation_strategy(pool(MODULE_INSTANCES, 0, MODULE_MEMORY_BYTES))
        }
        (GuestKind::InstrumentedModule, false) => &mut config,
        (GuestKind::Machine, true) => {
            address_space::reserve_little(&mut config, MACHINE_MEMORY_BYTES / 4)
        }
        (_, true) => address_space::reserve_little(&mut config, MODULE_MEMORY_BYTES),
    };
    Ok(config)
}

/// The optimiser would move work out of a branch in a loop to before the loop, where it runs even
/// if that branch is never taken and its fuel never charged.
#[expect(unsafe_code, reason = "Wasmtime has no safe setting for this.")]
fn keep_work_in_loops(config: &mut Config) {
    // SAFETY: this only turns an optimisation off, as wasmtime does for its own fuel.
    unsafe { config.cranelift_flag_set("enable_licm", "false") };
}

impl GuestKind {
    fn prices(self, ruleset: Ruleset) -> Prices {
        match self {
            GuestKind::Machine => Prices::of_machines(ruleset),
            GuestKind::Module | GuestKind::InstrumentedModule => Prices::of_modules(ruleset),
        }
    }
}

/// Adds the code that counts a component's stack and fuel.
pub(crate) fn rewrite_component(
    kind: GuestKind,
    ruleset: Ruleset,
    component: &[u8],
) -> Result<Vec<u8>, RewriteError> {
    let counted = match ruleset {
        Ruleset::Original => component,
        Ruleset::Bounded => &depth::instrument_component(component)?,
    };
    meter::meter_component(component, counted, &kind.prices(ruleset))
}

/// Compiles a state machine or a version 1 module. `engine` must be the one for `kind` and
/// `ruleset`. Only `sandbox::Instance` may instantiate the result.
#[expect(
    unsafe_code,
    reason = "The functions that access the fuel counter take native addresses. Host functions \
     would be safe, but a guest calls them around each of its own calls."
)]
pub(crate) fn compile_component(
    engine: &Engine,
    kind: GuestKind,
    ruleset: Ruleset,
    component: &[u8],
) -> wasmtime::Result<Component> {
    let mut builder = CodeBuilder::new(engine);
    builder.wasm_binary(rewrite_component(kind, ruleset, component)?, None)?;
    // SAFETY: only added code can call them (`meter/component.rs`). It accesses the first eight
    // bytes of the store's data, and `sandbox::Instance` checks that the counter is there.
    unsafe { builder.expose_unsafe_intrinsics(meter::HOST_IMPORT) };
    let compiled = builder.compile_component()?;
    check_fits_slot(&compiled)?;
    Ok(compiled)
}

/// Checks the totals of all instances, which `validate` cannot see before the compilation.
fn check_fits_slot(component: &Component) -> wasmtime::Result<()> {
    let Some(needs) = component.resources_required() else {
        wasmtime::bail!("it instantiates an imported module");
    };
    wasmtime::ensure!(
        needs.num_memories <= 1
            && needs.num_tables <= COMPONENT_TABLES
            && needs.max_initial_table_size.unwrap_or(0) <= TABLE_ELEMENTS as u64,
        "it may have one memory, and {COMPONENT_TABLES} tables of {TABLE_ELEMENTS} elements"
    );
    Ok(())
}

/// Preallocated instance slots. Taking one costs a few microseconds.
fn pool(instances: u32, stacks: u32, memory_bytes: usize) -> InstanceAllocationStrategy {
    let mut pool = PoolingAllocationConfig::new();
    let scanned = PoolingAllocationConfig::is_pagemap_scan_available();
    let keep = if scanned { KEEP_RESIDENT_BYTES } else { KEEP_RESIDENT_UNSCANNED_BYTES };
    // These reserve nothing. `validate` limits them for new components, and stored ones must run.
    pool.total_core_instances(u32::MAX)
        .max_core_instance_size(usize::MAX / 2)
        .max_component_instance_size(usize::MAX / 2)
        .max_tables_per_module(COMPONENT_TABLES);
    pool.total_component_instances(instances)
        .total_tables(COMPONENT_TABLES * instances)
        .total_memories(instances)
        .total_stacks(stacks)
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
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;
    use crate::Budget;
    use crate::limits::*;

    macro_rules! pinned {
        ($($value:expr => $pinned:expr,)*) => {
            $(assert_eq!($value, $pinned, "{} needs a new Environment", stringify!($value));)*
        };
    }

    fn digest(prices: Prices) -> String {
        format!("{:016x}", xxh3_64(format!("{:?}", prices.for_wasmtime()).as_bytes()))
    }

    #[test]
    fn engine_version_matches_cargo_lock() {
        let locked = format!("name = \"wasmtime\"\nversion = \"{ENGINE_VERSION}\"\n");
        assert!(include_str!("../../../../Cargo.lock").contains(&locked), "update ENGINE_VERSION");
    }

    /// Pins all values that replicated results depend on. Results also depend on code: the meter's,
    /// and that of the host's commands (`apply/src/host_commands.rs` and its callees). Changing any of
    /// these needs a value in the environment's `Rules`: released ones must keep the old behaviour.
    #[test]
    fn values_that_affect_results_are_pinned() {
        let enabled = features().into_iter().filter(|(_, is_enabled)| *is_enabled);
        let features: WasmFeatures = enabled.map(|(feature, _)| feature).collect();
        let budget = |fuel, mebibytes: usize| Budget { fuel, memory_bytes: mebibytes << 20 };
        pinned! {
            features => WasmFeatures::BULK_MEMORY | WasmFeatures::EXTENDED_CONST | WasmFeatures::MULTI_VALUE
                | WasmFeatures::SIGN_EXTENSION | WasmFeatures::SATURATING_FLOAT_TO_INT
                | WasmFeatures::SIMD | WasmFeatures::COMPONENT_MODEL,
            address_space::GUEST_STACK_BYTES => 512 << 10,
            TABLE_ELEMENTS => 20_000,

            digest(Prices::of_machines(Ruleset::Original)) => "c8a8ae857ce0a79d",
            digest(Prices::of_modules(Ruleset::Original)) => "a1035608295a92b4",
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
        let original = engine(GuestKind::Module, Ruleset::Original).expect("an engine");
        let limit = |it: DepthLimit| (it.bytes >> 20, it.frame_bytes >> 20);
        pinned! {
            features::guest_features() => original.get_wasm_features(),
            digest(Prices::of_machines(Ruleset::Bounded)) => "3dc051e8f29450c8",
            digest(Prices::of_modules(Ruleset::Bounded)) => "ad1dbc5eb2d73e7a",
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
